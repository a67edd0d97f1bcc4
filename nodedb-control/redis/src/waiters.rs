//! The clients that wait for keys in blocking commands.
//!
//! A client registers before it tries its command, and a writer signals after its commit, so no write is missed. Of the
//! clients that pop from a key only the first is woken. It wakes the next one when it leaves, which serves them in the
//! order of their arrival. Readers of a stream are all woken. While nobody waits, a write pays one atomic load.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

use super::keys::Kind;

/// A database, a key, and the kind of value that is waited for.
type Place = (usize, Bytes, Kind);
/// The clients that wait at one place, by their tickets.
type Queue = BTreeMap<u64, Arc<Notify>>;

#[derive(Default)]
pub struct Waiters {
    queues: Mutex<HashMap<Place, Queue>>,
    /// The length of `queues`.
    count: AtomicUsize,
    last_ticket: AtomicU64,
}

/// The registration of one client that waits for keys in a blocking command. Dropping it unregisters the client.
pub struct Waiter {
    waiters: Arc<Waiters>,
    places: Vec<Place>,
    ticket: u64,
    pub signal: Arc<Notify>,
}

impl Waiters {
    fn queues(&self) -> MutexGuard<'_, HashMap<Place, Queue>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn register(
        self: &Arc<Self>,
        database: usize,
        keys: &[Bytes],
        kind: Kind,
    ) -> Waiter {
        let places = keys.iter().map(|key| (database, key.clone(), kind));
        let waiter = Waiter {
            waiters: self.clone(),
            places: places.collect(),
            ticket: self.last_ticket.fetch_add(1, Ordering::Relaxed),
            signal: Arc::default(),
        };
        let mut queues = self.queues();
        for place in &waiter.places {
            let queue = queues.entry(place.clone()).or_default();
            queue.insert(waiter.ticket, waiter.signal.clone());
        }
        self.count.store(queues.len(), Ordering::SeqCst);
        waiter
    }

    /// Wakes the blocked clients that are waiting for one of `keys`. Call it after the writes to them have committed.
    pub(super) fn signal<'a>(&self, database: usize, keys: impl IntoIterator<Item = &'a Bytes>) {
        if self.count.load(Ordering::SeqCst) == 0 {
            return;
        }
        for key in keys {
            let queues = self.queues();
            for (kind, most) in [
                (Kind::List, 1),
                (Kind::Sorted, 1),
                (Kind::Stream, usize::MAX),
            ] {
                let queue = queues.get(&(database, key.clone(), kind));
                let first = queue.into_iter().flat_map(Queue::values).take(most);
                first.for_each(|signal| signal.notify_one());
            }
        }
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let mut queues = self.waiters.queues();
        for place in &self.places {
            let Some(queue) = queues.get_mut(place) else {
                continue;
            };
            queue.remove(&self.ticket);
            match queue.values().next() {
                Some(_) if place.2 == Kind::Stream => {}
                Some(next) => next.notify_one(),
                None => drop(queues.remove(place)),
            }
        }
        self.waiters.count.store(queues.len(), Ordering::SeqCst);
    }
}

/// Returns the keys that blocked clients must look at again after a command on single keys. The command may have added
/// items to them, or may have deleted the stream that a consumer group reads.
pub(super) fn signalled_keys(words: &[Bytes]) -> &[Bytes] {
    let is_in = |names: &[&str]| names.iter().any(|own| super::words::is(&words[0], own));
    match words.len() {
        ..2 => &[],
        _ if is_in(&["lpush", "rpush", "xadd", "zadd", "zincrby"]) => &words[1..2],
        _ if is_in(&["del", "unlink"]) => &words[1..],
        _ => &[],
    }
}
