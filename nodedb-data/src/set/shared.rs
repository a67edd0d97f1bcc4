//! Sets that the queries of one statement share, such as its rankings and its facets.
//!
//! A stored set has the rows that match at the statement's snapshot, so it stays right while rows change. Which of them
//! are in U is looked up again for each query.

use nodedb_bridge::budget::account::Charge;
use nodedb_types::CommitTs;

use super::context::Context;
use super::part::Part;
use crate::row_set::RowSet;

struct Stored {
    rows: RowSet,
    snapshot: CommitTs,
    _memory: Charge,
}

impl Part {
    /// Returns this shard's matching rows, if an earlier query of the same statement has computed and cached them.
    pub(super) fn stored_set(&self, cx: &Context) -> Option<&RowSet> {
        let stored = self.hints.shared.as_ref()?.get(self.shard())?;
        let stored = stored.downcast_ref::<Stored>()?;
        (stored.snapshot == cx.snapshot()).then_some(&stored.rows)
    }

    /// Caches this shard's complete set of matching rows for later queries of the same statement. If there is not enough
    /// memory, nothing is cached, and those queries compute the set again.
    pub(super) fn store_set(&self, cx: &Context, rows: RowSet) {
        let mut memory = Charge::new(cx.statement().account.clone());
        if let Some(shared) = &self.hints.shared
            && memory.add(rows.heap_bytes()).is_ok()
        {
            let stored = Stored {
                rows,
                snapshot: cx.snapshot(),
                _memory: memory,
            };
            shared.store(self.shard(), Box::new(stored));
        }
    }
}
