//! Ending a query in the midst of a computation.
//!
//! A query ends when nobody reads its rows any more. Mostly it notices between two polls. Some
//! operators compute for seconds within one, though, and none can be interrupted from outside. Since
//! each query has a thread of its own, whoever computes for long there may ask here whether it still
//! should: loops of ours do, and so does every request for memory.

use std::cell::RefCell;
use std::sync::Arc;

use nodedb_bridge::account::MemoryAccount;
pub(super) use nodedb_bridge::offload::Stop;
use nodedb_bridge::offload::Supervisor;
use nodedb_types::Result;
use nodedb_types::budget::Governed;

thread_local! {
    static CURRENT: RefCell<Option<Stop>> = const { RefCell::new(None) };
}

/// Makes `stop` and `account` those of the query that the calling thread runs, until the guard is dropped.
pub(super) fn watch(stop: Stop, account: Arc<MemoryAccount>) -> Watched {
    CURRENT.set(Some(stop.clone()));
    Watched {
        _governed: Supervisor::of_statement(stop, account),
    }
}

pub(super) struct Watched {
    _governed: Governed,
}

impl Drop for Watched {
    fn drop(&mut self) {
        CURRENT.set(None);
    }
}

/// Fails with 57014 when nobody waits for the thread's query any more.
pub(super) fn check() -> Result<()> {
    CURRENT.with_borrow(|stop| stop.as_ref().map_or(Ok(()), Stop::check))
}
