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
    /// The core's current turn has used up its CPU budget. The index operation continues in a later turn.
    Spent,
    /// The index operation needs a page that is not in memory. It can be repeated once the page has been read from disk.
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

/// Deducts `units` of estimated CPU work from the turn's budget. Returns [`Stop::Spent`] if that uses it up, so that
/// `?` pauses the index operation.
pub fn pay(budget: &Budget, units: u32) -> Step<()> {
    if budget.spend(units) {
        Ok(())
    } else {
        Err(Stop::Spent)
    }
}

/// Converts a `Poll` to a `Step`, the result of resumable index work. `Pending` becomes `Stop::Spent`, so use it only
/// for work that pauses because the turn's budget is used up.
pub fn paced<T>(polled: Poll<T>) -> Step<T> {
    match polled {
        Poll::Ready(value) => Ok(value),
        Poll::Pending => Err(Stop::Spent),
    }
}

/// Runs `step`, a resumable piece of index work. If it needs a page from disk, reads the page and runs it again.
/// Returns `Pending` during the read, or when the turn's budget is used up. Fails with XX001 or 58030 if a page cannot
/// be read.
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

/// Discards the result of a step of background index work, without waiting. If the step needed a page that is not in
/// memory, starts to read it for the next attempt. If that read fails, the next user of the page gets the error.
pub fn leave<T>(step: Step<T>) {
    if let Err(Stop::PageMiss(miss)) = step {
        drop(miss.fetch());
    }
}
