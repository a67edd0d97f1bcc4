//! Tells a session that one of its statements has committed.
//!
//! A client repeats a statement that has failed. So it must learn if the failure came after the commit. Only the code that
//! commits knows that, and it says so here. Nothing else may infer it.

use std::cell::Cell;
use std::rc::Rc;

/// Counts the commits of one session's SQL statements that have had an effect. Clones share the count.
#[derive(Clone, Default)]
pub struct CommitCounter(Rc<Cell<u64>>);

impl CommitCounter {
    /// Records that rows are committed, or notifications published.
    pub(crate) fn record(&self) {
        self.0.set(self.0.get() + 1);
    }

    /// Returns the number of commits so far. A statement has committed if it is higher than before the statement.
    pub fn count(&self) -> u64 {
        self.0.get()
    }
}
