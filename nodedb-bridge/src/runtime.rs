//! Tasks and timers for sessions and services, so that they do not depend on Tokio.
//!
//! In the server, a worker's Tokio runtime implements [`Runtime`] (`nodedb_control::worker`). The simulation has its own
//! executor with virtual time. A session awaits only channels, reply streams and timers.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;

use futures::future::{Either, LocalBoxFuture, select};

use crate::budget::account::MemoryPool;
use crate::budget::share::Claimant;

/// Spawns tasks and provides timers. Each worker has its own, which is never shared between threads.
pub trait Runtime {
    /// Spawns a task on this thread. It runs to its end even if the caller is dropped.
    fn spawn(&self, task: LocalBoxFuture<'static, ()>);

    /// Counts the calling task's running time against this claimant's fair share (B2). Tasks that it spawns later inherit
    /// the claimant.
    fn work_for(&self, _claimant: Claimant) {}

    /// Charges the memory of the calling task's computations to `pool`, and its CPU time to the pool's throttle. That holds
    /// from now on, for as long as the pool exists. Tasks that it spawns later inherit the pool.
    fn charge_to(&self, _pool: &Arc<MemoryPool>) {}

    /// Returns a future that completes when the monotonic clock (`TimeSource::monotonic_ns`) reaches `ns`.
    fn sleep_until(&self, ns: u64) -> LocalBoxFuture<'static, ()>;

    /// Returns the current time of the monotonic clock, in nanoseconds.
    fn now_ns(&self) -> u64;

    /// Returns a future that completes after the other tasks of this thread have had a chance to run.
    fn yield_now(&self) -> LocalBoxFuture<'static, ()> {
        self.sleep_until(self.now_ns() + 1)
    }
}

/// Awaits `task` with a deadline. Returns `None` if the clock reaches `deadline_ns` first.
pub async fn until<F: Future>(
    runtime: &dyn Runtime,
    deadline_ns: Option<u64>,
    task: F,
) -> Option<F::Output> {
    let Some(deadline) = deadline_ns else {
        return Some(task.await);
    };
    let task = std::pin::pin!(task);
    match select(task, runtime.sleep_until(deadline)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(((), _)) => None,
    }
}

/// A handle for awaiting the result of a spawned task. Dropping it does not stop the task.
pub struct Spawned<T>(futures::channel::oneshot::Receiver<T>);

/// Spawns `task`, and returns a handle to its result. The handle may be awaited or dropped.
pub fn spawn<T: 'static>(
    runtime: &dyn Runtime,
    task: impl Future<Output = T> + 'static,
) -> Spawned<T> {
    let (tx, rx) = futures::channel::oneshot::channel();
    runtime.spawn(Box::pin(async move {
        // Nobody may be left to hear it.
        let _ = tx.send(task.await);
    }));
    Spawned(rx)
}

impl<T> Future for Spawned<T> {
    /// `None` when the task was torn down with its runtime before it ended.
    type Output = Option<T>;

    fn poll(
        mut self: Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<T>> {
        Pin::new(&mut self.0).poll(cx).map(Result::ok)
    }
}
