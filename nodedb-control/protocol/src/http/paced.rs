//! Stops reading from a client whose CPU time is used up (B2).
//!
//! One message can arrive in any number of empty frames or tiny chunks. The limits on requests and sizes do not count them.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use nodedb_bridge::budget::throttle::Throttle;

/// Runs `read`, but does not poll it while `throttle` asks for a pause. It is as cancel-safe as `read`.
pub(super) async fn paced<T>(throttle: Option<&Throttle>, read: impl Future<Output = T>) -> T {
    let Some(throttle) = throttle else {
        return read.await;
    };
    let mut read = std::pin::pin!(read);
    loop {
        let step = poll_fn(|cx| match throttle.paused_until_ns() {
            Some(until_ns) => Poll::Ready(Err(until_ns)),
            None => read.as_mut().poll(cx).map(Ok),
        });
        match step.await {
            Ok(output) => return output,
            Err(until_ns) => {
                let pause_ns = until_ns.saturating_sub(throttle.time.monotonic_ns());
                // reason: the pause leaves the processor to other clients.
                tokio::time::sleep(Duration::from_nanos(pause_ns)).await;
            }
        }
    }
}
