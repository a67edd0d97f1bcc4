//! Shares the threads of local models among their callers (B2).
//!
//! A claimant has at most one pass for each thread in the queue. So however many calls it makes, another claimant waits
//! only for one pass. The CPU time of a pass counts against `cpu_per_second`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::budget::throttle::Throttle;
use nodedb_bridge::schedule::thread_cpu_ns;
use nodedb_transaction::node::model::Requester;
use nodedb_types::{Failure, Result};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(super) struct Turns {
    threads: usize,
    /// The queues of the claimants that have a call now.
    queues: Mutex<BTreeMap<Claimant, Weak<Semaphore>>>,
}

/// The right to queue one pass.
pub(super) struct Turn {
    _permit: OwnedSemaphorePermit,
    throttle: Option<Arc<Throttle>>,
}

impl Turns {
    pub(super) fn new(threads: usize) -> Turns {
        let queues = Mutex::default();
        Turns { threads, queues }
    }

    /// Waits for the caller's earlier passes, and then while its CPU time is used up.
    pub(super) async fn take(&self, requester: &Requester) -> Result<Turn> {
        let permit = self.queue_of(requester.claimant).acquire_owned().await;
        let _permit = permit.map_err(|_| Failure::internal("the queue of a model is closed"))?;
        let throttle = requester.throttle.clone();
        if let Some(throttle) = &throttle
            && let Some(until_ns) = throttle.paused_until_ns()
        {
            let left_ns = until_ns.saturating_sub(throttle.time.monotonic_ns());
            // reason: the pause leaves the processor to other clients.
            tokio::time::sleep(Duration::from_nanos(left_ns)).await;
        }
        Ok(Turn { _permit, throttle })
    }

    fn queue_of(&self, claimant: Claimant) -> Arc<Semaphore> {
        let mut queues = self.queues.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(queue) = queues.get(&claimant).and_then(Weak::upgrade) {
            return queue;
        }
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = Arc::new(Semaphore::new(self.threads));
        queues.insert(claimant, Arc::downgrade(&queue));
        queue
    }
}

impl Turn {
    /// Runs `work` on this thread and charges its CPU time, also if the call was cancelled meanwhile.
    pub(super) fn run<T>(self, work: impl FnOnce() -> T) -> T {
        let started_ns = thread_cpu_ns();
        let result = work();
        if let Some(throttle) = &self.throttle {
            throttle.charge(thread_cpu_ns() - started_ns);
        }
        result
    }
}
