//! Cancellation of a schema change.
//!
//! The change runs as a task of its own, and can be cancelled only where it awaits through [`Stop::unless`]. It is also stopped
//! when its statement is dropped, because the client has disconnected or the session was ended.

use std::pin::pin;

use futures::channel::oneshot;
use futures::future::{Either, FutureExt, Shared, select};
use nodedb_types::{Failure, Result, SqlState};

/// The handle with which a statement cancels its schema change. Dropping it stops the change too.
pub struct Stopper(oneshot::Sender<Failure>);

/// The handle through which a running schema change learns that it was cancelled.
#[derive(Clone)]
pub struct Stop {
    reason: Shared<oneshot::Receiver<Failure>>,
    steps: u32,
}

/// Steps of a change after which the worker's other tasks run.
const STEPS_PER_YIELD: u32 = 32;

pub fn pair() -> (Stopper, Stop) {
    let (sender, receiver) = oneshot::channel();
    (
        Stopper(sender),
        Stop {
            reason: receiver.shared(),
            steps: 0,
        },
    )
}

impl Stopper {
    /// Asks the schema change to stop and fail with `why`.
    pub fn stop(self, why: Failure) {
        // The change may have ended already.
        let _ = self.0.send(why);
    }
}

impl Stop {
    /// Awaits `work`. If the schema change is cancelled first, it drops `work` and fails.
    pub async fn unless<T>(&mut self, work: impl Future<Output = T>) -> Result<T> {
        self.step().await?;
        match select(pin!(work), self.reason.clone()).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right((why, _)) => Err(reason_of(why)),
        }
    }

    /// Call this once per iteration of a long loop in a schema change. Every few calls it yields to the worker's other
    /// tasks, so that the loop does not starve them (P5). It then also fails if the schema change was cancelled.
    pub async fn step(&mut self) -> Result<()> {
        self.steps = (self.steps + 1) % STEPS_PER_YIELD;
        if self.steps > 0 {
            return Ok(());
        }
        // Outside of Tokio, as in the simulation, it wakes its task at once.
        tokio::task::yield_now().await;
        self.reason
            .clone()
            .now_or_never()
            .map_or(Ok(()), |why| Err(reason_of(why)))
    }
}

fn reason_of(sent: Result<Failure, oneshot::Canceled>) -> Failure {
    let message = "canceling statement because its session has ended";
    sent.unwrap_or_else(|_| Failure::new(SqlState::QueryCanceled, message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;

    #[test]
    fn work_is_done_or_stopped() {
        let (stopper, mut stop) = pair();
        assert_eq!(block_on(stop.unless(async { 1 })), Ok(1));
        stopper.stop(Failure::new(SqlState::QueryCanceled, "late"));
        // What is ready is ready.
        assert_eq!(block_on(stop.unless(async { 2 })), Ok(2));
        let stopped = block_on(stop.unless(std::future::pending::<()>()));
        assert_eq!(stopped.map_err(|f| f.code()), Err(SqlState::QueryCanceled));
    }

    #[test]
    fn a_session_that_is_gone_stops_the_work() {
        let (stopper, mut stop) = pair();
        drop(stopper);
        let stopped = block_on(stop.unless(std::future::pending::<()>()));
        assert_eq!(stopped.map_err(|f| f.code()), Err(SqlState::QueryCanceled));
    }
}
