//! The state that the tasks of the event plane share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::port::{LogPage, LogQuery};
use nodedb_types::limits::STREAM_LOG_STALL_MS_MAX;
use nodedb_types::{CommitTs, Result};
use tokio::sync::{Notify, Semaphore};

use crate::bus::Bus;
use crate::log::{LogClient, LogPermit};

/// Tracks whether any live query exists. If so, each commit must wake the event plane.
#[derive(Default)]
pub struct Demand {
    exists: Cell<bool>,
    begun: Notify,
}

impl Demand {
    /// Whether any live query is subscribed to changes.
    pub fn exists(&self) -> bool {
        self.exists.get()
    }

    /// Waits until the first live query subscribes to changes.
    pub async fn begun(&self) {
        self.begun.notified().await;
    }

    pub(crate) fn set(&self, exists: bool) {
        if !self.exists.replace(exists) && exists {
            self.begun.notify_one();
        }
    }
}

/// The state that the tasks of the event plane share.
pub struct Shared {
    pub bus: RefCell<Bus>,
    /// Notified when more commits have become final, which means that all their events have arrived from the cores.
    pub news: Notify,
    pub log: LogClient,
    /// The permits that readers need in order to hold a page of the WAL in memory.
    pub(crate) permits: Arc<Semaphore>,
    /// For each claimant, the queue in which its readers wait to ask for a page.
    pub(crate) queues: RefCell<BTreeMap<Claimant, Weak<Semaphore>>>,
    /// The number of readers that are waiting for a permit to read the WAL.
    pub(crate) waiting: Cell<usize>,
    /// Notified when another reader starts to wait for a permit to read the WAL.
    pub(crate) wanted: Notify,
    /// The number of consumer requests that are being served.
    pub(crate) feed_requests: Cell<usize>,
    pub(crate) feed_requested_at: Cell<CommitTs>,
    pub live: Demand,
}

impl Shared {
    /// Drains the cores' event rings. If this makes more commits final (all their events have arrived), it wakes the change
    /// stream readers and returns true.
    pub fn drain(&self) -> bool {
        let advanced = self.bus.borrow_mut().drain();
        if advanced {
            self.news.notify_waiters();
        }
        advanced
    }

    /// Waits for a permit to read one page of the WAL. Permits are granted in request order, and a reader queues again for
    /// each page, so all readers advance at the same pace.
    ///
    /// The wait is bounded, because there is a limit on the number of readers and on how long each may hold a permit.
    pub async fn permit(&self) -> LogPermit {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return permit;
        }
        let _waits = Counted::new(&self.waiting);
        self.wanted.notify_waiters();
        let permit = self.permits.clone().acquire_owned().await;
        permit.expect("nobody closes the permits")
    }

    /// Reads a page of the WAL for a client, within the CPU time of its `account`. The readers of one end user ask one at a
    /// time, so many of them delay others no more than one does (B2).
    pub async fn page_for(
        &self,
        account: &MemoryAccount,
        query: LogQuery,
    ) -> Result<(LogPage, LogPermit)> {
        let queue = self.queue_of(account.claimant());
        let _turn = queue.acquire().await;
        if let Some(throttle) = account.throttle()
            && let Some(until_ns) = throttle.paused_until_ns()
        {
            let pause_ns = until_ns.saturating_sub(throttle.time.monotonic_ns());
            // reason: the pause leaves the WAL to other clients.
            tokio::time::sleep(Duration::from_nanos(pause_ns)).await;
        }
        let permit = self.permit().await;
        self.log
            .page(query, permit, account.throttle().cloned())
            .await
    }

    fn queue_of(&self, claimant: Claimant) -> Rc<Semaphore> {
        let mut queues = self.queues.borrow_mut();
        queues
            .get(&claimant)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| {
                let queue = Rc::new(Semaphore::new(match claimant {
                    Claimant::Subject(..) => 1,
                    _ => Semaphore::MAX_PERMITS,
                }));
                queues.retain(|_, other| other.strong_count() > 0);
                queues.insert(claimant, Rc::downgrade(&queue));
                queue
            })
    }

    /// Completes when change stream readers or consumers have waited too long for one of the limited permits to read the
    /// WAL. A reader that holds a permit while its client is stalled awaits this, and then gives up the permit.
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

/// A guard that increments a counter, and decrements it when dropped.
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
