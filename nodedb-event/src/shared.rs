//! The state that the tasks of the event plane share.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use nodedb_types::CommitTs;
use nodedb_types::limits::STREAM_LOG_STALL_MS_MAX;
use tokio::sync::{Notify, Semaphore};

use crate::bus::Bus;
use crate::log::{LogClient, LogPermit};

/// Whether the plane must be woken by each commit.
#[derive(Default)]
pub struct Demand {
    exists: Cell<bool>,
    begun: Notify,
}

impl Demand {
    /// Whether there is a watch.
    pub fn exists(&self) -> bool {
        self.exists.get()
    }

    /// Completes when the first watch is registered.
    pub async fn begun(&self) {
        self.begun.notified().await;
    }

    pub(crate) fn set(&self, exists: bool) {
        if !self.exists.replace(exists) && exists {
            self.begun.notify_one();
        }
    }
}

/// What the readers of a plane share.
pub struct Shared {
    pub bus: RefCell<Bus>,
    /// More is final than before.
    pub news: Notify,
    pub log: LogClient,
    /// Permits to hold a page of the log.
    pub(crate) permits: Arc<Semaphore>,
    /// Reads that wait for a permit.
    pub(crate) waiting: Cell<usize>,
    /// One more waits.
    pub(crate) wanted: Notify,
    /// Requests of consumers that are being served.
    pub(crate) feed_requests: Cell<usize>,
    pub(crate) feed_requested_at: Cell<CommitTs>,
    pub live: Demand,
}

impl Shared {
    /// Takes what is in the rings and tells the readers; true when more is final than before.
    pub fn drain(&self) -> bool {
        let advanced = self.bus.borrow_mut().drain();
        if advanced {
            self.news.notify_waiters();
        }
        advanced
    }

    /// A permit to read back from the log, in the order of asking. Each read asks for one page at a
    /// time and waits behind all others for the next, so all go on at the same pace however many
    /// they are; their number is limited, and so is the time for which a permit is kept.
    pub async fn permit(&self) -> LogPermit {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return permit;
        }
        let _waits = Counted::new(&self.waiting);
        self.wanted.notify_waiters();
        let permit = self.permits.clone().acquire_owned().await;
        permit.expect("nobody closes the permits")
    }

    /// Ready once others have waited for a permit for so long that one whose reader takes nothing
    /// gives its own back.
    pub async fn wanted(&self) {
        loop {
            // Taken before the look, so that one who comes in between is not missed.
            let wanted = self.wanted.notified();
            if self.waiting.get() == 0 {
                wanted.await;
            }
            // reason: a reader on a slow line takes its piece within this time.
            tokio::time::sleep(Duration::from_millis(STREAM_LOG_STALL_MS_MAX)).await;
            if self.waiting.get() > 0 {
                return;
            }
        }
    }
}

/// Adds one to a count for as long as it lives.
pub(crate) struct Counted<'a>(&'a Cell<usize>);

impl<'a> Counted<'a> {
    pub(crate) fn new(count: &'a Cell<usize>) -> Counted<'a> {
        count.set(count.get() + 1);
        Counted(count)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}
