//! Divides a thread's time among the connections that it serves outside of a session (B2).
//!
//! Tokio polls all ready tasks before it polls one again. So many busy connections make each round long, and accepting a
//! client takes several rounds. This module limits their part of a round, whatever they compute: TLS handshakes, signature
//! checks, HTTP requests or the copying of a relay.
//!
//! 1. Their polls use up a credit. Time in which the thread sleeps or runs other tasks restores it.
//! 2. While there is credit and no connection waits, a connection is polled at once.
//! 3. Otherwise it waits behind the other connections of its claimant.
//! 4. Each round adds a [`SLICE`] of credit for the waiting connections. It begins with the claimant after the one that ran last.
//!
//! Each thread has its own queue, and a task never leaves its thread.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use nodedb_bridge::budget::share::Claimant;

/// The credit that each round has at least.
const SLICE: Duration = Duration::from_millis(1);
/// The largest credit. It is the longest burst that runs without a queue.
const CREDIT_MAX: Duration = Duration::from_millis(20);
/// The connections that one round wakes. So many ordinary polls fit into a slice.
const WOKEN_MAX: usize = 32;

thread_local! {
    static QUEUE: RefCell<Queue> = RefCell::new(Queue::new());
}

/// A claimant, and the number of a wait.
type Key = (Claimant, u64);

struct Queue {
    waiting: BTreeMap<Key, Waiter>,
    last_number: u64,
    /// The claimant of the connection that has left the queue last.
    last_served: Claimant,
    round: u64,
    /// Whether a task runs [`dispatch`]. One does while any connection waits.
    is_dispatched: bool,
    credit: Duration,
    /// When the running poll began.
    running_since: Option<Instant>,
    /// When the previous poll ended.
    idle_since: Instant,
}

struct Waiter {
    waker: Waker,
    /// The round that has woken it. A wake-up by its socket does not let it overtake.
    woken_in: Cell<Option<u64>>,
}

impl Queue {
    fn new() -> Queue {
        Queue {
            waiting: BTreeMap::new(),
            last_number: 0,
            last_served: Claimant::Superuser,
            round: 0,
            is_dispatched: false,
            credit: CREDIT_MAX,
            running_since: None,
            idle_since: Instant::now(),
        }
    }

    /// Begins a poll and returns true if the connection may run now. `key` is its position if it waits.
    fn begin_poll(&mut self, key: &mut Option<Key>) -> bool {
        let is_next = match *key {
            Some(own) => self.waiting[&own].woken_in.get() == Some(self.round),
            None => self.waiting.is_empty(),
        };
        if !is_next || self.credit.is_zero() {
            return false;
        }
        if let Some(own) = key.take() {
            self.waiting.remove(&own);
            self.last_served = own.0;
        }
        let now = Instant::now();
        self.credit = CREDIT_MAX.min(self.credit + now.duration_since(self.idle_since));
        self.running_since = Some(now);
        true
    }

    fn end_poll(&mut self) {
        self.idle_since = Instant::now();
        if let Some(since) = self.running_since.take() {
            let spent = self.idle_since.duration_since(since);
            self.credit = self.credit.saturating_sub(spent);
        }
    }

    /// Queues a connection. One that waits already keeps its position. Returns whether the caller must start [`dispatch`].
    fn wait(&mut self, key: &mut Option<Key>, claimant: Claimant, waker: &Waker) -> bool {
        self.last_number += 1;
        let own = *key.get_or_insert((claimant, self.last_number));
        let waiter = Waiter {
            waker: waker.clone(),
            woken_in: Cell::new(None),
        };
        self.waiting.insert(own, waiter);
        !std::mem::replace(&mut self.is_dispatched, true)
    }

    /// Begins a round, and returns the connections to wake in their order. They stay in the queue until they run.
    fn next_round(&mut self) -> Vec<Waker> {
        self.round += 1;
        self.credit = self.credit.max(SLICE);
        self.is_dispatched = !self.waiting.is_empty();
        let start: Key = (self.last_served, u64::MAX);
        let in_order = self
            .waiting
            .range(start..)
            .chain(self.waiting.range(..start));
        let mut woken = Vec::new();
        for (_, waiter) in in_order.take(WOKEN_MAX) {
            waiter.woken_in.set(Some(self.round));
            woken.push(waiter.waker.clone());
        }
        woken
    }
}

/// Runs rounds until no connection waits. Between two rounds the thread polls its sockets, its timers and its other tasks.
async fn dispatch() {
    loop {
        tokio::task::yield_now().await;
        let woken = QUEUE.with_borrow_mut(Queue::next_round);
        if woken.is_empty() {
            return;
        }
        woken.into_iter().for_each(Waker::wake);
    }
}

/// A connection's position in the queue, if it waits.
struct Position(Option<Key>);

impl Position {
    fn leave(&mut self) {
        if let Some(key) = self.0.take() {
            QUEUE.with_borrow_mut(|queue| queue.waiting.remove(&key));
        }
    }
}

impl Drop for Position {
    fn drop(&mut self) {
        self.leave();
    }
}

/// Ends a poll when it is dropped, also after a panic.
struct Polling;

impl Drop for Polling {
    fn drop(&mut self) {
        QUEUE.with_borrow_mut(Queue::end_poll);
    }
}

/// Runs the work of a connection. Each poll counts for the claimant that `claimant` returns then. With `None` it neither
/// counts nor waits. Calls must not be nested, and the task must poll this future whenever it is woken.
pub(crate) async fn run<F: Future + Unpin>(
    claimant: impl Fn() -> Option<Claimant>,
    mut work: F,
) -> F::Output {
    let mut position = Position(None);
    poll_fn(move |cx| {
        let Some(claimant) = claimant() else {
            position.leave();
            return Pin::new(&mut work).poll(cx);
        };
        let key = &mut position.0;
        if QUEUE.with_borrow_mut(|queue| queue.begin_poll(key)) {
            let _polling = Polling;
            return Pin::new(&mut work).poll(cx);
        }
        if QUEUE.with_borrow_mut(|queue| queue.wait(key, claimant, cx.waker())) {
            tokio::spawn(dispatch());
        }
        Poll::Pending
    })
    .await
}

/// Ends the running poll if that has taken a slice. A connection calls it before each request, because a client can send
/// many at once.
pub(crate) async fn yield_after_slice() {
    poll_fn(|cx| {
        let since = QUEUE.with_borrow(|queue| queue.running_since);
        if since.is_none_or(|at| at.elapsed() < SLICE) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::task::JoinHandle;

    use super::*;

    const BUSY: usize = 100;

    /// Starts a connection whose requests take a slice each. It returns how many requests of all came before its last one.
    fn connect(host: u8, requests: usize, served: &Arc<AtomicUsize>) -> JoinHandle<usize> {
        let served = served.clone();
        let work = Box::pin(async move {
            let mut before = 0;
            for _ in 0..requests {
                yield_after_slice().await;
                before = served.fetch_add(1, Ordering::Relaxed);
                let began = Instant::now();
                while began.elapsed() < SLICE {
                    std::hint::spin_loop();
                }
            }
            before
        });
        let claimant = Claimant::of_address(IpAddr::from([10, 0, 0, host]));
        tokio::spawn(run(move || Some(claimant), work))
    }

    #[tokio::test]
    async fn a_claimant_does_not_wait_for_all_connections_of_another() {
        let served = Arc::new(AtomicUsize::new(0));
        let busy = Vec::from_iter((0..BUSY).map(|_| connect(1, 2, &served)));
        let before = connect(2, 1, &served).await.expect("no panic");
        assert!(before < BUSY, "{before}");
        // A connection that is closed while it waits delays no other.
        let (closed, kept) = busy.split_at(BUSY / 2);
        closed.iter().for_each(JoinHandle::abort);
        while !kept.iter().all(JoinHandle::is_finished) {
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn a_claimant_does_not_wait_for_all_requests_of_a_connection() {
        let served = Arc::new(AtomicUsize::new(0));
        let busy = connect(1, BUSY, &served);
        let before = connect(2, 1, &served).await.expect("no panic");
        assert!(before < BUSY, "{before}");
        busy.await.expect("no panic");
        assert_eq!(served.load(Ordering::Relaxed), BUSY + 1);
    }

    #[tokio::test]
    async fn a_connection_of_an_idle_thread_runs_at_once() {
        let work = run(|| Some(Claimant::Superuser), std::future::ready(()));
        assert!(futures::FutureExt::now_or_never(work).is_some());
    }
}
