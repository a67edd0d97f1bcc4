//! Holds the work on a core to the CPU time that the budget of its login allows (B2).
//!
//! All requests and commits are charged. Only queries pause, because other statements may wait for the rest.

use std::future::poll_fn;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nodedb_bridge::budget::throttle::{QUANTUM_NS, Throttle};

use crate::offload::Host;
use crate::set::Sink;

/// How often a query that pauses checks whether it is still wanted, in nanoseconds.
const PAUSE_STEP_NS: u64 = 50_000_000;

/// What ends the pauses of a query, so that it can fail.
pub(super) struct Pausable {
    pub sink: Box<dyn Sink>,
    pub deadline_ns: Option<u64>,
}

impl Pausable {
    async fn pause(&self, host: &impl Host, until_ns: u64) {
        let until_ns = until_ns.min(self.deadline_ns.unwrap_or(u64::MAX));
        while host.monotonic_ns() < until_ns && !self.sink.is_cancelled() {
            let step_ns = host.monotonic_ns() + PAUSE_STEP_NS;
            host.sleep_until(until_ns.min(step_ns)).await;
        }
    }
}

/// Runs `task`, and charges its CPU time to `throttle`. With `pausable`, the task pauses between two polls while that time
/// is used up.
pub(super) async fn throttled<T>(
    host: Rc<impl Host>,
    throttle: Arc<Throttle>,
    pausable: Option<Pausable>,
    task: impl Future<Output = T>,
) -> T {
    let (mut task, mut uncharged_ns) = (std::pin::pin!(task), 0);
    loop {
        let next = poll_fn(|cx| {
            let from_ns = host.cpu_ns();
            let polled = task.as_mut().poll(cx);
            uncharged_ns += host.cpu_ns().saturating_sub(from_ns);
            if polled.is_pending() && uncharged_ns < QUANTUM_NS {
                return Poll::Pending;
            }
            let until_ns = throttle.charge(std::mem::take(&mut uncharged_ns));
            let pause = pausable.as_ref().zip(until_ns);
            match (polled, pause) {
                (Poll::Ready(output), _) => Poll::Ready(ControlFlow::Break(output)),
                (Poll::Pending, Some(pause)) => Poll::Ready(ControlFlow::Continue(pause)),
                (Poll::Pending, None) => Poll::Pending,
            }
        });
        match next.await {
            ControlFlow::Break(output) => return output,
            ControlFlow::Continue((query, until_ns)) => query.pause(&*host, until_ns).await,
        }
    }
}
