//! Control workers and event workers: one thread, one current-thread Tokio runtime, its own rings.
//!
//! A worker runs the pump that turns doorbells into wake-ups, answers the cores' upcalls (the
//! first worker only), and serves the sessions handed to it. Sessions never move between workers.
//! An idle worker sleeps in epoll on its eventfd and its sockets.

mod fairness;
pub mod pool;
mod pump;

use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::runtime::Runtime;
use nodedb_bridge::share::Claimant;

use self::fairness::Fairness;
use crate::node::polls::Polls;

pub use pump::pump;

pub use nodedb_types::limits::STACK_BYTES;

/// An implementation of [`Runtime`] that uses the current thread's local Tokio runtime.
pub struct TokioRuntime {
    time: Arc<dyn TimeSource>,
    polls: Arc<Polls>,
    fairness: Rc<Fairness>,
}

impl TokioRuntime {
    pub fn new(time: Arc<dyn TimeSource>, polls: Arc<Polls>) -> Rc<TokioRuntime> {
        let fairness = Rc::default();
        Rc::new(TokioRuntime {
            time,
            polls,
            fairness,
        })
    }
}

impl Runtime for TokioRuntime {
    fn spawn(&self, mut task: LocalBoxFuture<'static, ()>) {
        let (time, polls) = (self.time.clone(), self.polls.clone());
        let fairness = self.fairness.clone();
        let mut role = fairness.role.get();
        tokio::task::spawn_local(poll_fn(move |cx| {
            if role.is_some_and(|role| fairness.holds(role, cx.waker())) {
                return Poll::Pending;
            }
            fairness.role.set(role);
            let from_ns = time.monotonic_ns();
            let polled = task.as_mut().poll(cx);
            let until_ns = time.monotonic_ns();
            polls.record(until_ns.saturating_sub(from_ns));
            role = fairness.role.take();
            if let Some(role) = role
                && let Some(pause_ns) = fairness.count(role, from_ns, until_ns)
            {
                let fairness = fairness.clone();
                tokio::task::spawn_local(async move {
                    // reason: the role pauses for this time.
                    tokio::time::sleep(Duration::from_nanos(pause_ns)).await;
                    fairness.resume(role);
                });
            }
            polled
        }));
    }

    fn work_for(&self, claimant: Claimant) {
        self.fairness.role.set(match claimant {
            Claimant::Role(role) => Some(role),
            Claimant::Superuser | Claimant::Address(_) => None,
        });
    }

    fn sleep_until(&self, ns: u64) -> LocalBoxFuture<'static, ()> {
        let left = ns.saturating_sub(self.time.monotonic_ns());
        // reason: this is how a worker sleeps until a deadline.
        Box::pin(tokio::time::sleep(Duration::from_nanos(left)))
    }

    fn now_ns(&self) -> u64 {
        self.time.monotonic_ns()
    }

    fn yield_now(&self) -> LocalBoxFuture<'static, ()> {
        Box::pin(tokio::task::yield_now())
    }
}
