//! Steps: units of an index's work that may stop early and are then repeated.
//!
//! A step keeps its progress in state that its caller holds. It changes nothing for an entry before
//! it has read that entry's pages. So it can return at any `?`.

use std::task::{Poll, ready};

use nodedb_types::{Failure, Result};

use crate::pace::{Budget, Turn};
use crate::store::buffer_pool::PageMiss;

/// The reason why a step of index work stopped before it was finished.
#[derive(Debug)]
pub enum Stop {
    /// The turn's budget of work units is used up.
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

/// Charges `units` for finished work. Returns [`Stop::Spent`] if the budget is used up.
pub fn pay(budget: &Budget, units: u32) -> Step<()> {
    match budget.spend(units) {
        true => Ok(()),
        false => Err(Stop::Spent),
    }
}

/// Converts a `Poll` to a `Step`, for work that is pending only when the budget is used up.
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

/// Discards the result of a step of index work that no task waits for. If the step needed a page that is not in memory,
/// starts reading that page for the next try. A read error is reported to the page's next reader.
pub fn leave<T>(step: Step<T>) {
    if let Err(Stop::PageMiss(miss)) = step {
        drop(miss.fetch());
    }
}
