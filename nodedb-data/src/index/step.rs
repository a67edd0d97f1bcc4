//! Steps: units of an index's work that may stop early and are then repeated.
//!
//! A step keeps its progress in state that its caller holds. It changes nothing for an entry before
//! it has read that entry's pages. So it can return at any `?`.

use std::task::{Poll, ready};

use nodedb_types::{Failure, Result};

use crate::pace::{Budget, Turn};
use crate::store::buffer_pool::PageMiss;

/// Why a step has not come to its end.
#[derive(Debug)]
pub enum Stop {
    /// The units of the turn are spent.
    Spent,
    /// A page must be read first.
    PageMiss(PageMiss),
    Failed(Failure),
}

pub type Step<T> = Result<T, Stop>;

impl From<PageMiss> for Stop {
    fn from(miss: PageMiss) -> Stop {
        Stop::PageMiss(miss)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Spends units for work that is done, and stops when none are left.
pub fn pay(budget: &Budget, units: u32) -> Step<()> {
    match budget.spend(units) {
        true => Ok(()),
        false => Err(Stop::Spent),
    }
}

/// The result of work that is pending only when the units are spent.
pub fn paced<T>(polled: Poll<T>) -> Step<T> {
    match polled {
        Poll::Ready(value) => Ok(value),
        Poll::Pending => Err(Stop::Spent),
    }
}

/// Runs a step and reads the pages that it misses. Fails with XX001 or 58030 when one cannot be read.
pub fn poll<T>(turn: &Turn<'_>, mut step: impl FnMut() -> Step<T>) -> Poll<Result<T>> {
    loop {
        match step() {
            Ok(value) => return Poll::Ready(Ok(value)),
            Err(Stop::Spent) => return Poll::Pending,
            Err(Stop::Failed(failure)) => return Poll::Ready(Err(failure)),
            Err(Stop::PageMiss(miss)) => ready!(miss.poll(turn.waker))?,
        }
    }
}

/// Ends a step that nobody waits for: a page that it misses is read for the next try. A failure is left to
/// the next reader of that page.
pub fn leave<T>(step: Step<T>) {
    if let Err(Stop::PageMiss(miss)) = step {
        drop(miss.fetch());
    }
}
