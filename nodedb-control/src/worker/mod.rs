//! Control workers and event workers: one thread, one current-thread Tokio runtime, its own rings.
//!
//! A worker runs the pump that turns doorbells into wake-ups, answers the cores' upcalls (the
//! listener only), and serves the sessions handed to it. Sessions never move between workers.
//! An idle worker sleeps in epoll on its eventfd and its sockets.

pub mod pool;
mod pump;
mod routing;

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::MemoryPool;
use nodedb_bridge::budget::fairness::Fairness;
use nodedb_bridge::budget::payer::{self, Payer};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::runtime::Runtime;
use nodedb_transaction::node::polls::Polls;
use nodedb_types::limits::WORKER_STALL_NS;

use routing::Avoidance;

pub use pump::pump;

pub use nodedb_types::limits::STACK_BYTES;

/// The length of the timer that a busy worker keeps. It is below the default of `deadlock_timeout`.
const KEPT_TIMER_NS: u64 = 50_000_000;
/// A worker is busy if it sets two timers within this time.
const BUSY_TIMERS_NS: u64 = 2_000_000;

/// Lets the worker's other tasks run, and waits while the login that the calling task serves has used up its CPU time. It is
/// for long work outside of a statement.
pub async fn pace() {
    match Payer::current().pause_ns() {
        // reason: the pause leaves the worker to other clients.
        Some(ns) => tokio::time::sleep(Duration::from_nanos(ns)).await,
        None => tokio::task::yield_now().await,
    }
}

/// An implementation of [`Runtime`] that uses the current thread's local Tokio runtime.
pub struct TokioRuntime {
    time: Arc<dyn TimeSource>,
    polls: Arc<Polls>,
    avoidance: Arc<Avoidance>,
    fairness: Rc<Fairness>,
    /// When the timer of [`TokioRuntime::keep_timer`] expires.
    kept_until_ns: Cell<u64>,
    /// When a task last set a timer.
    last_timer_ns: Cell<u64>,
}

impl TokioRuntime {
    fn new(
        time: Arc<dyn TimeSource>,
        polls: Arc<Polls>,
        avoidance: Arc<Avoidance>,
    ) -> Rc<TokioRuntime> {
        let fairness = Rc::default();
        Rc::new(TokioRuntime {
            time,
            polls,
            avoidance,
            fairness,
            kept_until_ns: Cell::new(0),
            last_timer_ns: Cell::new(0),
        })
    }

    /// Keeps an early timer running while tasks set later ones. Tokio wakes its own thread with a system call for each
    /// timer that becomes the earliest, and every write in a transaction sets one for deadlock detection.
    fn keep_timer(&self, now_ns: u64) {
        if self.kept_until_ns.get() <= now_ns {
            self.kept_until_ns.set(now_ns + KEPT_TIMER_NS);
            // reason: only the registration of this timer matters.
            tokio::spawn(tokio::time::sleep(Duration::from_nanos(KEPT_TIMER_NS)));
        }
    }
}

impl Runtime for TokioRuntime {
    fn spawn(&self, mut task: LocalBoxFuture<'static, ()>) {
        let (time, polls) = (self.time.clone(), self.polls.clone());
        let (fairness, avoidance) = (self.fairness.clone(), self.avoidance.clone());
        let mut role = fairness.role.get();
        let mut payer = Payer::current();
        tokio::task::spawn_local(poll_fn(move |cx| {
            if role.is_some_and(|role| fairness.holds(role, cx.waker())) {
                return Poll::Pending;
            }
            work_for(&fairness, role);
            let from_ns = time.monotonic_ns();
            let polled = payer.pay_for(|| task.as_mut().poll(cx));
            let until_ns = time.monotonic_ns();
            let poll_ns = until_ns.saturating_sub(from_ns);
            polls.record(poll_ns);
            if poll_ns >= WORKER_STALL_NS {
                avoidance.note_stall(until_ns);
            }
            role = work_for(&fairness, None);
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
        work_for(
            &self.fairness,
            match claimant {
                Claimant::Role(_) | Claimant::Subject(..) => Some(claimant),
                Claimant::Superuser | Claimant::Address(_) => None,
            },
        );
    }

    fn charge_to(&self, pool: &Arc<MemoryPool>) {
        payer::charge_to(pool);
    }

    fn sleep_until(&self, ns: u64) -> LocalBoxFuture<'static, ()> {
        let now_ns = self.time.monotonic_ns();
        let left = ns.saturating_sub(now_ns);
        // An idle worker sets few timers, and must not wake more often.
        if now_ns.saturating_sub(self.last_timer_ns.replace(now_ns)) < BUSY_TIMERS_NS
            && left > KEPT_TIMER_NS
        {
            self.keep_timer(now_ns);
        }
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

/// Sets the role of the running task, and returns the previous one.
fn work_for(fairness: &Fairness, role: Option<Claimant>) -> Option<Claimant> {
    nodedb_bridge::offload::attempt_for(role);
    fairness.work_for(role)
}
