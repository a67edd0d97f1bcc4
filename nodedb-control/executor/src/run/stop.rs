//! Cancels or throttles a query during a long computation.
//!
//! A query ends when its reader is dropped. Usually it notices that between two polls, but some operators
//! compute for seconds within one poll. Each query has its own thread, so such code checks a flag of the
//! thread. Every request for memory does that, and so does [`budget::tick`], because each poll is [`supervised`].

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::MemoryAccount;
pub(super) use nodedb_bridge::offload::Stop;
use nodedb_bridge::offload::{Pacer, Supervisor};
use nodedb_types::Result;
use nodedb_types::budget::{self, Governed};

use super::heap;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Pacer>>> = const { RefCell::new(None) };
}

/// Sets the cancellation flag and the memory account of the query that runs on this thread. They apply until the returned
/// guard is dropped.
pub(super) fn watch(stop: Stop, account: Arc<MemoryAccount>) -> Watched {
    let pacer = Pacer::new(stop, account.throttle());
    CURRENT.set(Some(pacer.clone()));
    Watched {
        _governed: Supervisor::of_statement(pacer, account),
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

/// Fails with 57014 if this thread's query was cancelled, which happens when its reader is dropped. May sleep, as
/// [`Pacer::check`] does.
pub(super) fn check() -> Result<()> {
    CURRENT.with_borrow(|pacer| pacer.as_deref().map_or(Ok(()), Pacer::check))
}

/// Runs one poll of this thread's query. It is interrupted with 57014 if the query is cancelled, and with 53200 if the thread
/// holds too much memory ([`heap`]). The query must not be polled again then.
pub(super) fn supervised<T>(poll: impl FnOnce() -> T) -> Result<T> {
    let review = |more_bytes| check().and_then(|()| heap::check(more_bytes));
    review(0)?;
    budget::supervise(review, poll)
}
