//! Terminates a restricted session whose subject holds far more memory than its budget (B2).
//!
//! Accounts know only what code charges to them. This limit reads the allocator's count instead ([`nodedb_types::heap`]), so
//! it also covers what nobody has charged. It cannot tell what holds the memory, and only the end of the session frees all
//! of it.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::{self, ThreadId};

use nodedb_types::heap::{self, Counter, Counting};
use nodedb_types::limits::PLAN_CACHE_BYTES;
use nodedb_types::{Failure, Result, SqlState};

use super::share::lock;

/// A subject may hold this multiple of its budget, because tables double and values are copied before they are charged.
const BUDGET_FACTOR: usize = 3;
/// What it may hold besides, for each worker. A session's count includes its buffers, and what it has added to its worker's caches.
const EXTRA_BYTES: usize = 2 * PLAN_CACHE_BYTES;
/// The sessions of a subject are added up whenever one has grown by this much.
const STEP_BYTES: usize = 1 << 20;

thread_local! {
    static CURRENT: RefCell<Option<Arc<HeapLimit>>> = const { RefCell::new(None) };
}

/// The sessions of one subject.
pub(crate) type Sessions = Arc<Mutex<Vec<Weak<HeapLimit>>>>;

/// The measured memory of one session. It counts for the session's subject until this is dropped.
pub struct HeapLimit {
    counter: Arc<Counter>,
    /// The least count since the sessions were last added up.
    checked_bytes: AtomicUsize,
    sessions: Sessions,
    budget_bytes: usize,
    worker: ThreadId,
    terminate: Box<dyn Fn(Failure) + Send + Sync>,
}

impl HeapLimit {
    pub(crate) fn new(
        sessions: &Sessions,
        budget_bytes: usize,
        terminate: impl Fn(Failure) + Send + Sync + 'static,
    ) -> Arc<HeapLimit> {
        let own = Arc::new(HeapLimit {
            counter: Arc::default(),
            checked_bytes: AtomicUsize::new(0),
            sessions: sessions.clone(),
            budget_bytes,
            worker: thread::current().id(),
            terminate: Box::new(terminate),
        });
        let mut sessions = lock(sessions);
        sessions.retain(|other| other.strong_count() > 0);
        sessions.push(Arc::downgrade(&own));
        own
    }

    /// Counts what the calling thread allocates for this session, until the guard is dropped.
    pub(crate) fn enter(self: Arc<Self>) -> Entered {
        Entered {
            _counting: heap::count_for(Some(self.counter.clone())),
            outer: CURRENT.replace(Some(self)),
        }
    }

    fn check(&self) -> Result<()> {
        let bytes = self.counter.bytes();
        if bytes < self.checked_bytes.fetch_min(bytes, Ordering::Relaxed) + STEP_BYTES {
            return Ok(());
        }
        let all = Vec::from_iter(lock(&self.sessions).iter().filter_map(Weak::upgrade));
        let workers: HashSet<_> = all.iter().map(|own| own.worker).collect();
        let total: usize = all.iter().map(|own| own.counter.bytes()).sum();
        if total.saturating_sub(workers.len() * EXTRA_BYTES) / BUDGET_FACTOR <= self.budget_bytes {
            self.checked_bytes.store(bytes, Ordering::Relaxed);
            return Ok(());
        }
        let message =
            "terminating connection because its login holds far more memory than its budget";
        let failure = Failure::new(SqlState::AdminShutdown, message);
        (self.terminate)(failure.clone());
        Err(failure)
    }
}

/// The guard that [`HeapLimit::enter`] returns. Dropping it checks the limit once more.
pub(crate) struct Entered {
    _counting: Counting,
    outer: Option<Arc<HeapLimit>>,
}

impl Drop for Entered {
    fn drop(&mut self) {
        // At the end of a thread, `CURRENT` may be gone.
        if let Ok(Some(limit)) = CURRENT.try_with(|own| own.replace(self.outer.take())) {
            // The client learns of a failure from the termination.
            let _ = limit.check();
        }
    }
}

/// Terminates the session for which the calling thread works, and fails with 57P01, if it has grown beyond its limit.
pub fn check() -> Result<()> {
    CURRENT.with_borrow(|limit| limit.as_deref().map_or(Ok(()), HeapLimit::check))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_session_that_passes_the_limit_of_its_subject_ends() {
        let (sessions, (ended, ends)) = (Sessions::default(), std::sync::mpsc::channel());
        let [first, second, third] = [1, 2, 3].map(|number| {
            let ended = ended.clone();
            HeapLimit::new(&sessions, 8 << 20, move |_| {
                ended.send(number).expect("it listens")
            })
        });
        let grow = |session: &Arc<HeapLimit>, megabytes: usize| {
            let _entered = session.clone().enter();
            heap::allocated(std::ptr::without_provenance_mut(megabytes), megabytes << 20);
        };
        grow(&first, 100);
        grow(&second, 60);
        drop(first.clone().enter());
        drop(second);
        grow(&third, 50);
        assert_eq!(Vec::from_iter(ends.try_iter()), [2]);
    }
}
