//! Delivers committed notifications to the sessions that listen.
//!
//! A transaction that notifies or changes its subscriptions takes a [`Ticket`] before it commits. Tickets are ordered by
//! timestamp: first the one at which they were taken, then the commit timestamp, which is higher. A ticket is published
//! when it is committed and first in that order. So listeners get notifications in commit order, and commits still run
//! concurrently.
//!
//! Nothing is durable. Unread notifications are limited to a part of the memory (B1). At the limit the listener
//! with the largest backlog is disconnected, so a stalled client never delays or fails a commit (P5), and no client
//! misses a notification without knowing it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Poll;

use futures::channel::oneshot;
use futures::task::AtomicWaker;
use nodedb_bridge::budget::process;
use nodedb_bridge::clock::Clock;
use nodedb_types::DatabaseId;
use nodedb_types::limits::{
    BACKLOG_SHARE_OF_PROCESS, NOTIFY_QUEUE_BYTES_MAX, NOTIFY_TRANSACTION_BYTES_MAX,
};
use nodedb_types::{CommitTs, Failure, SessionId, SqlState};

use super::cancel::Cancel;

fn queue_bytes_max() -> usize {
    let bounds = NOTIFY_TRANSACTION_BYTES_MAX..=NOTIFY_QUEUE_BYTES_MAX;
    process::part(BACKLOG_SHARE_OF_PROCESS, bounds)
}

/// What a notification takes beside its texts, in all collections that hold it.
const OVERHEAD_BYTES: usize = 128;
/// What an entry of a listener's backlog takes, with the spare capacity of the queue.
const ENTRY_BYTES: usize = 2 * size_of::<Arc<Batch>>();

#[derive(PartialEq, Eq, Hash, Debug)]
pub struct Notification {
    pub channel: String,
    pub payload: String,
}

impl Notification {
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.payload.len() + OVERHEAD_BYTES
    }
}

#[derive(Debug)]
pub enum Subscription {
    Listen(String),
    /// Stops listening on a channel, or on all channels if it is `None`.
    Unlisten(Option<String>),
}

/// The `NOTIFY`, `LISTEN` and `UNLISTEN` commands of one transaction, which take effect when it commits.
pub struct Publication {
    pub session: SessionId,
    /// The database in which `NOTIFY` ran. Only sessions that listen in the same database receive the notifications.
    pub database: DatabaseId,
    /// The transaction's `LISTEN` and `UNLISTEN` changes. They are applied first, so a session that listens and notifies in
    /// one transaction receives its own notifications.
    pub subscriptions: Vec<(Arc<Listener>, Subscription)>,
    pub notifications: Vec<Arc<Notification>>,
}

/// The notifications of one transaction, shared by their listeners.
struct Batch {
    process_id: u32,
    notifications: Vec<Arc<Notification>>,
    bytes: usize,
    /// The queue's counter, which includes `bytes` until the batch is dropped.
    used: Arc<AtomicUsize>,
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// One session's `LISTEN` state: the channels that it listens on, and the notifications that it has not yet read.
pub struct Listener {
    session: SessionId,
    database: DatabaseId,
    cancel: Arc<Cancel>,
    /// Whether it has a channel. A connection reads this for every message, so it is outside of the lock.
    is_listening: AtomicBool,
    inbox: Mutex<Inbox>,
    waker: AtomicWaker,
}

#[derive(Default)]
struct Inbox {
    channels: BTreeSet<String>,
    backlog: VecDeque<Arc<Batch>>,
    /// How many notifications of the first batch were read.
    position: usize,
    backlog_bytes: usize,
    has_overflowed: bool,
    /// The session has ended. A commit of it may still be under way.
    is_closed: bool,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Inbox {
    fn push(&mut self, batch: &Arc<Batch>) {
        batch.used.fetch_add(ENTRY_BYTES, Ordering::Relaxed);
        self.backlog_bytes += batch.bytes;
        self.backlog.push_back(batch.clone());
    }

    fn pop(&mut self) -> Option<()> {
        let batch = self.backlog.pop_front()?;
        batch.used.fetch_sub(ENTRY_BYTES, Ordering::Relaxed);
        self.backlog_bytes -= batch.bytes;
        self.position = 0;
        if self.backlog.len() < self.backlog.capacity() / 4 {
            self.backlog.shrink_to(self.backlog.len() * 2 + 4);
        }
        Some(())
    }

    fn clear(&mut self) {
        while self.pop().is_some() {}
    }
}

impl Listener {
    pub(super) fn new(
        session: SessionId,
        database: DatabaseId,
        cancel: Arc<Cancel>,
    ) -> Arc<Listener> {
        Arc::new(Listener {
            session,
            database,
            cancel,
            is_listening: AtomicBool::new(false),
            inbox: Mutex::default(),
            waker: AtomicWaker::new(),
        })
    }

    pub fn is_listening(&self) -> bool {
        self.is_listening.load(Ordering::Acquire)
    }

    pub fn channel_count(&self) -> usize {
        locked(&self.inbox).channels.len()
    }

    pub fn has_channel(&self, channel: &str) -> bool {
        locked(&self.inbox).channels.contains(channel)
    }

    /// Passes each unread notification and its sender's process id to `send`. It stops when `send` returns false.
    pub fn read(&self, mut send: impl FnMut(u32, &Notification) -> bool) {
        let inbox = &mut *locked(&self.inbox);
        while let Some(batch) = inbox.backlog.front() {
            for notification in &batch.notifications[inbox.position..] {
                inbox.position += 1;
                if inbox.channels.contains(&notification.channel)
                    && !send(batch.process_id, notification)
                {
                    return;
                }
            }
            inbox.pop();
        }
    }

    /// Waits until the listener has unread notifications. Only one task may wait at a time.
    pub async fn arrived(&self) {
        poll_fn(|cx| {
            self.waker.register(cx.waker());
            if locked(&self.inbox).backlog.is_empty() {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        })
        .await;
    }

    /// Returns an error if the listener has accumulated too many unread notifications, and `None` otherwise. The error
    /// terminates the session.
    pub fn overflow(&self) -> Option<Failure> {
        locked(&self.inbox).has_overflowed.then(|| {
            let message = "terminating connection because it has too many unread notifications";
            Failure::new(SqlState::ProgramLimitExceeded, message)
                .with_hint("Read notifications as they arrive, and do not stay in a transaction.")
        })
    }
}

/// The node-wide queue that delivers `NOTIFY` messages to the sessions that `LISTEN` for them, in commit order.
#[derive(Default)]
pub struct Queue {
    state: Mutex<State>,
    /// Bytes of unread notifications.
    used: Arc<AtomicUsize>,
}

#[derive(Default)]
struct State {
    /// The listeners that are subscribed to at least one channel, by session.
    listeners: BTreeMap<SessionId, Arc<Listener>>,
    /// By their timestamp, then by the one at which they were taken. `None` while the commit is under way.
    tickets: BTreeMap<(CommitTs, CommitTs), Option<Waiting>>,
}

/// The notifications of a commit, and the signal that they are delivered.
type Waiting = (Publication, oneshot::Sender<()>);

/// A committing transaction's reserved place in the `NOTIFY` queue, which keeps notifications in commit order. Dropping
/// the ticket without calling `commit` gives up the place and sends nothing.
pub struct Ticket<'q> {
    queue: &'q Queue,
    taken: CommitTs,
    is_committed: bool,
}

impl Queue {
    /// Reserves a place in the `NOTIFY` queue for a transaction that is about to commit, so that notifications are
    /// delivered in commit order. Call it before the commit gets its timestamp.
    pub fn ticket(&self, clock: &Clock) -> Ticket<'_> {
        let mut state = locked(&self.state);
        let taken = clock.next();
        state.tickets.insert((taken, taken), None);
        Ticket {
            queue: self,
            taken,
            is_committed: false,
        }
    }

    /// The fraction of the notification queue's size limit that is in use.
    pub fn usage(&self) -> f64 {
        self.used.load(Ordering::Relaxed) as f64 / queue_bytes_max() as f64
    }

    pub fn channels(&self, session: SessionId) -> Vec<String> {
        let listener = locked(&self.state).listeners.get(&session).cloned();
        let channels = listener.map(|listener| locked(&listener.inbox).channels.clone());
        channels.into_iter().flatten().collect()
    }

    /// Makes a session stop listening on all channels, like `UNLISTEN *`. It takes effect immediately, not at commit.
    pub fn unlisten_all(&self, listener: &Arc<Listener>) {
        locked(&self.state).subscribe(listener, Subscription::Unlisten(None));
    }

    /// Closes the listener of a session that is ending, and removes all of its subscriptions.
    pub(super) fn close(&self, listener: &Arc<Listener>) {
        locked(&listener.inbox).is_closed = true;
        self.unlisten_all(listener);
    }

    /// Publishes the committed tickets that no commit under way can precede.
    fn advance(&self, state: &mut State) {
        while let Some(first) = state.tickets.first_entry()
            && first.get().is_some()
            && let Some((publication, published)) = first.remove()
        {
            for (listener, subscription) in publication.subscriptions {
                state.subscribe(&listener, subscription);
            }
            self.deliver(
                state,
                (publication.session, publication.database),
                publication.notifications,
            );
            // The sender may have gone.
            let _ = published.send(());
        }
    }

    fn deliver(
        &self,
        state: &mut State,
        (from, database): (SessionId, DatabaseId),
        notifications: Vec<Arc<Notification>>,
    ) {
        let bytes = notifications.iter().map(|one| one.bytes()).sum();
        self.used.fetch_add(bytes, Ordering::Relaxed);
        let batch = Arc::new(Batch {
            process_id: from.0 as u32,
            notifications,
            bytes,
            used: self.used.clone(),
        });
        let channels: BTreeSet<&str> = batch.notifications.iter().map(|n| &*n.channel).collect();
        for listener in state.listeners.values() {
            let mut inbox = locked(&listener.inbox);
            let is_wanted = if channels.len() < inbox.channels.len() {
                channels.iter().any(|name| inbox.channels.contains(*name))
            } else {
                inbox.channels.iter().any(|name| channels.contains(&**name))
            };
            if is_wanted && listener.database == database {
                inbox.push(&batch);
                listener.waker.wake();
            }
        }
        drop(batch);
        while self.used.load(Ordering::Relaxed) > queue_bytes_max() {
            let backlog = |listener: &&Arc<Listener>| locked(&listener.inbox).backlog_bytes;
            let Some(slowest) = state.listeners.values().max_by_key(backlog).cloned() else {
                return;
            };
            locked(&slowest.inbox).has_overflowed = true;
            state.subscribe(&slowest, Subscription::Unlisten(None));
            slowest.cancel.terminate();
        }
    }
}

impl State {
    fn subscribe(&mut self, listener: &Arc<Listener>, subscription: Subscription) {
        let mut inbox = locked(&listener.inbox);
        match subscription {
            Subscription::Listen(_) if inbox.is_closed => {}
            Subscription::Listen(channel) => {
                inbox.channels.insert(channel);
            }
            Subscription::Unlisten(Some(channel)) => {
                inbox.channels.remove(&channel);
            }
            Subscription::Unlisten(None) => inbox.channels.clear(),
        }
        let is_listening = !inbox.channels.is_empty();
        listener.is_listening.store(is_listening, Ordering::Release);
        if is_listening {
            self.listeners.insert(listener.session, listener.clone());
        } else {
            inbox.clear();
            self.listeners.remove(&listener.session);
        }
    }
}

impl Ticket<'_> {
    /// Publishes the `NOTIFY` messages of a transaction that committed at `at`. To keep commit order, they may wait for
    /// commits that began earlier. The returned receiver completes once they have reached the listening sessions.
    pub fn commit(mut self, at: CommitTs, publication: Publication) -> oneshot::Receiver<()> {
        let (published, receiver) = oneshot::channel();
        self.is_committed = true;
        let mut state = locked(&self.queue.state);
        state.tickets.remove(&(self.taken, self.taken));
        let place = (at.max(self.taken), self.taken);
        state.tickets.insert(place, Some((publication, published)));
        self.queue.advance(&mut state);
        receiver
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        if !self.is_committed {
            let mut state = locked(&self.queue.state);
            state.tickets.remove(&(self.taken, self.taken));
            self.queue.advance(&mut state);
        }
    }
}
