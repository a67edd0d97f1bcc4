//! Classifies the failure of a consumer as transient, or as caused by the event.
//!
//! A transient failure is retried without a limit. So no failure that one event can cause again and again may count as
//! transient, or the writer of that event could stop the consumer (B2).

use nodedb_bridge::budget::account::MemoryPool;
use nodedb_control::session::{Session, transient};
use nodedb_types::limits::CONSUMER_LOCK_WAIT_MS;
use nodedb_types::{Failure, SqlState};

/// Whether the state of the server has caused the failure of an attempt that took `took_ns`. The attempt must have
/// released its memory.
pub(super) fn is_transient(failure: &Failure, session: &Session, took_ns: u64) -> bool {
    let is_short = |pool: &MemoryPool| pool.used() > pool.limit() / 2;
    transient::is_transient(failure)
        && match failure.code() {
            // A function with `NOWAIT` or its own timeout does not wait until an end user's lock is taken away.
            SqlState::LockNotAvailable => took_ns >= CONSUMER_LOCK_WAIT_MS * 1_000_000,
            // Otherwise the event has filled the pool by itself.
            SqlState::OutOfMemory => {
                is_short(&session.worker().node.memory)
                    || session.deadline().pool.is_some_and(|pool| is_short(&pool))
            }
            SqlState::ConfigurationLimitExceeded => false,
            _ => true,
        }
}

/// Whether the event would also have failed without the earlier events of its transaction. Those can use up its memory,
/// or leave a temporary table or a key of `now()` behind.
pub(super) fn is_independent(failure: &Failure) -> bool {
    let code = failure.code();
    code == SqlState::QueryCanceled
        || code != SqlState::UniqueViolation
            && ["22", "23", "P0"].contains(&&failure.sqlstate()[..2])
}
