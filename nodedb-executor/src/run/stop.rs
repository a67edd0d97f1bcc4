//! Cancels a query during a long computation.
//!
//! A query ends when its reader is dropped. Usually it notices that between two polls, but some operators
//! compute for seconds within one poll. Each query has its own thread, so such code checks a flag of the
//! thread. Our loops do that, and so does every request for memory.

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

/// Sets the cancellation flag and the memory account of the query that runs on this thread. They apply until the returned
/// guard is dropped.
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

/// Fails with 57014 if this thread's query was cancelled, which happens when its reader is dropped.
pub(super) fn check() -> Result<()> {
    CURRENT.with_borrow(|stop| stop.as_ref().map_or(Ok(()), Stop::check))
}
