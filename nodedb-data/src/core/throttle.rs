//! Holds a query on a core to the CPU time that the budget of its login allows (B2).

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use nodedb_bridge::throttle::{QUANTUM_NS, Throttle};

use super::state::State;
use crate::executor::LocalFuture;
use crate::offload::Host;

/// The longest pause, in nanoseconds. Meanwhile the query notices no cancel, and does not finish the reads of pages that
/// other queries may wait for.
const PAUSE_NS_MAX: u64 = 50_000_000;

/// Wraps a task so that it charges its CPU time to `throttle`, and pauses between two polls if that is used up.
pub(super) fn throttled(
    state: Rc<State>,
    throttle: Arc<Throttle>,
    mut task: LocalFuture,
) -> LocalFuture {
    Box::pin(async move {
        let mut uncharged_ns = 0;
        loop {
            let pause = poll_fn(|cx| {
                let from_ns = state.cpu_ns();
                let is_done = task.as_mut().poll(cx).is_ready();
                uncharged_ns += state.cpu_ns().saturating_sub(from_ns);
                if !is_done && uncharged_ns < QUANTUM_NS {
                    return Poll::Pending;
                }
                match throttle.charge(std::mem::take(&mut uncharged_ns)) {
                    _ if is_done => Poll::Ready(None),
                    None => Poll::Pending,
                    until_ns => Poll::Ready(until_ns),
                }
            });
            let Some(until_ns) = pause.await else {
                return;
            };
            let latest_ns = state.timers.now_ns() + PAUSE_NS_MAX;
            state.timers.until(Some(until_ns.min(latest_ns))).await;
        }
    })
}
