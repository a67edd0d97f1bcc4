//! Keeps a restricted session from undoing a call that commits by itself (S4). [`super::trusted_writes`] finds these calls.
//!
//! A routine may write only for some of its results, as one does that counts wrong guesses. A client that could make that
//! write fail would learn the result for free. So a call is refused before it begins, or it runs to its end:
//!
//! | the client | the call |
//! |---|---|
//! | cancels, disconnects, or lets its own timeout pass | runs under a shield, with the `statement_timeout` of the budget |
//! | holds a lock in another session | ignores the client's `lock_timeout`, and preempts that session |
//! | causes a serialization failure or a deadlock | runs again |
//! | spends `written_bytes_per_day` meanwhile | runs again, on a [`Reserve`] that it took before it began |

use std::sync::Arc;

use nodedb_bridge::budget::account::MemoryPool;
use nodedb_bridge::budget::meter::Meters;
use nodedb_bridge::budget::write_meter::WriteMeter;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::principal::Principal;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, SqlState};

/// What must be left of a daily limit before a call, in bytes, unless a quarter of that limit is less.
pub(super) const RESERVE_BYTES: u64 = 64 << 10;

/// Bytes of `written_bytes_per_day` that the client's other sessions cannot spend. Dropping it refunds them.
pub(super) struct Reserve {
    pub meter: Arc<WriteMeter>,
    pub bytes: u64,
}

impl Drop for Reserve {
    fn drop(&mut self) {
        self.meter.refund(self.bytes);
    }
}

impl Reserve {
    /// Returns a pool whose statements can write the reserved bytes, and no more.
    pub fn pool(&self, node: &Node, principal: &Principal) -> Arc<MemoryPool> {
        let time = node.clock.time();
        let mut role = Arc::unwrap_or_clone(principal.payer(node));
        (role.budget.each).insert(Limit::WrittenBytesPerDay, self.bytes);
        let own = Meters::default().allowance(&Arc::new(role), None, true, time.monotonic_ns());
        own.memory(&node.memory, principal.claimant(), time)
    }
}

/// Whether another transaction has caused a failure. A routine that raises such a code itself has other words.
pub(super) fn is_conflict(failure: &Failure) -> bool {
    match failure.code() {
        SqlState::SerializationFailure => failure.message().starts_with("could not serialize"),
        SqlState::DeadlockDetected => failure.message() == "deadlock detected",
        _ => false,
    }
}
