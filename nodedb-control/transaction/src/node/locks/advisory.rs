//! The state of advisory locks: the holders of each one, and its queue of waiters.
//!
//! A waiter is served before later requests. In the wait-for graph a session is a node of its own, which waits for the
//! session's current transaction.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::LockWait;
use nodedb_expr::catalog::AdvisoryKey;
use nodedb_types::{DatabaseId, Result, SessionId, TxnId};

use super::view::{Request, Target};
use crate::node::Node;

/// Identifies an advisory lock. It includes the database, because each database has its own advisory locks.
pub type Key = (DatabaseId, AdvisoryKey);

/// The state of a session as a holder of advisory locks.
#[derive(Debug)]
pub struct Owner {
    session: SessionId,
    /// The transaction that it is in; 0 for none.
    txn: AtomicU64,
    /// Locks that it holds.
    held: AtomicUsize,
    /// Each lock that it holds is charged here.
    account: Arc<MemoryAccount>,
}

/// The memory of one lock that is held, with its entry in the table of locks.
const LOCK_BYTES: usize = 256;

impl Owner {
    pub fn new(session: SessionId, account: Arc<MemoryAccount>) -> Arc<Owner> {
        Arc::new(Owner {
            session,
            txn: AtomicU64::new(0),
            held: AtomicUsize::new(0),
            account,
        })
    }

    /// The number of advisory locks that the session holds.
    pub fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    /// Fails with 53200 if the session's role has no memory left for one more lock.
    pub(crate) fn check_memory(&self) -> nodedb_types::Result<()> {
        Charge::new(self.account.clone()).add(LOCK_BYTES)
    }

    /// Returns the pseudo transaction id that represents the session in the wait-for graph. These ids count down from the
    /// maximum, so they do not collide with real transaction ids, which count up from 0.
    pub fn name(&self) -> TxnId {
        TxnId(u64::MAX - self.session.0)
    }

    /// The inverse of [`Owner::name`]. `None` for the id of a real transaction.
    pub(crate) fn session_named(name: TxnId) -> Option<SessionId> {
        let session = u64::MAX - name.0;
        (session < name.0).then_some(SessionId(session))
    }

    pub(crate) fn txn(&self) -> Option<TxnId> {
        let txn = self.txn.load(Ordering::Relaxed);
        (txn != 0).then_some(TxnId(txn))
    }

    pub fn set_txn(&self, txn: Option<TxnId>) {
        let txn = txn.map_or(0, |txn| txn.0);
        self.txn.store(txn, Ordering::Relaxed);
    }

    /// Tells the advisory lock manager that this session is running the transaction `txn`, until the returned guard is
    /// dropped. Use it for a transaction that lasts for one statement.
    pub fn within(self: &Arc<Self>, txn: TxnId) -> WithinTxn {
        self.set_txn(Some(txn));
        WithinTxn(self.clone())
    }
}

/// A guard that tells the advisory lock manager which transaction a session is running. Dropping it records that the
/// session has no transaction. [`Owner::within`] creates it.
pub struct WithinTxn(Arc<Owner>);

impl Drop for WithinTxn {
    fn drop(&mut self) {
        self.0.set_txn(None);
    }
}

struct Holder {
    owner: Arc<Owner>,
    is_shared: bool,
    count: u32,
}

struct Waiter {
    owner: Arc<Owner>,
    is_shared: bool,
    /// The sessions that blocked its last attempt.
    blockers: Vec<Arc<Owner>>,
    wake: Option<oneshot::Sender<()>>,
}

#[derive(Default)]
struct Lock {
    holders: Vec<Holder>,
    /// By their turns.
    queue: BTreeMap<u64, Waiter>,
}

impl Lock {
    /// Takes the lock, or returns the sessions that block it. `turn`: the position of a waiter in the queue.
    fn take(
        &mut self,
        owner: &Arc<Owner>,
        is_shared: bool,
        turn: Option<u64>,
    ) -> Result<(), Vec<Arc<Owner>>> {
        let is_own = |other: &Arc<Owner>| other.session == owner.session;
        let excludes = |other: &Arc<Owner>, shares: bool| !(is_own(other) || (is_shared && shares));
        let holders = self
            .holders
            .iter()
            .filter(|h| excludes(&h.owner, h.is_shared));
        let mut blockers: Vec<_> = holders.map(|h| h.owner.clone()).collect();
        // A holder does not queue again.
        if !self.holders.iter().any(|h| is_own(&h.owner)) {
            let ahead = self.queue.range(..turn.unwrap_or(u64::MAX));
            let ahead = ahead.filter(|(_, w)| excludes(&w.owner, w.is_shared));
            blockers.extend(ahead.map(|(_, w)| w.owner.clone()));
        }
        if !blockers.is_empty() {
            return Err(blockers);
        }
        let mut known = self.holders.iter_mut();
        match known.find(|h| is_own(&h.owner) && h.is_shared == is_shared) {
            Some(holder) => holder.count += 1,
            None => self.holders.push(Holder {
                owner: owner.clone(),
                is_shared,
                count: 1,
            }),
        }
        Ok(())
    }

    fn release(&mut self, owner: &Owner, is_shared: bool) {
        self.holders.retain_mut(|h| {
            let is_it = h.owner.session == owner.session && h.is_shared == is_shared;
            h.count -= u32::from(is_it);
            h.count > 0
        });
        self.wake();
    }

    /// Wakes all waiters for another attempt.
    fn wake(&mut self) {
        for waiter in self.queue.values_mut() {
            if let Some(wake) = waiter.wake.take() {
                // It may have given up.
                let _ = wake.send(());
            }
        }
    }

    fn is_idle(&self) -> bool {
        self.holders.is_empty() && self.queue.is_empty()
    }
}

#[derive(Default)]
struct All {
    by_key: HashMap<Key, Lock>,
    turns: u64,
}

/// The advisory locks that are held or awaited.
#[derive(Default)]
pub struct Advisory(Mutex<All>);

impl Advisory {
    fn lock(&self) -> MutexGuard<'_, All> {
        let Advisory(all) = self;
        all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `act` on a lock, and removes the lock if it has no holder or waiter afterwards.
    fn with<T>(&self, key: Key, act: impl FnOnce(&mut Lock) -> T) -> T {
        let mut all = self.lock();
        let lock = all.by_key.entry(key).or_default();
        let done = act(lock);
        if lock.is_idle() {
            all.by_key.remove(&key);
        }
        done
    }

    /// Lists the advisory locks that are held or awaited.
    pub(super) fn requests(&self) -> Vec<Request> {
        let mut all = Vec::new();
        for (key, lock) in &self.lock().by_key {
            let held = lock.holders.iter().map(|h| (&h.owner, h.is_shared, true));
            let awaited = lock.queue.values().map(|w| (&w.owner, w.is_shared, false));
            all.extend(
                held.chain(awaited)
                    .map(|(owner, is_shared, is_granted)| Request {
                        target: Target::Advisory(*key),
                        session: owner.session,
                        is_exclusive: !is_shared,
                        is_granted,
                    }),
            );
        }
        all
    }

    /// Returns the edges that advisory locks add to the wait-for graph.
    pub fn waits(&self) -> Vec<LockWait> {
        let all = self.lock();
        let mut waits = Vec::new();
        for (turn, waiter) in all.by_key.values().flat_map(|lock| &lock.queue) {
            let name = waiter.owner.txn().unwrap_or(waiter.owner.name());
            for blocker in &waiter.blockers {
                let holder = blocker.name();
                waits.push(LockWait {
                    id: *turn,
                    waiter: name,
                    holder,
                });
                // A session goes on when its transaction does.
                waits.extend(blocker.txn().map(|txn| LockWait {
                    id: holder.0,
                    waiter: holder,
                    holder: txn,
                }));
            }
        }
        waits
    }
}

/// A guard for an advisory lock that a session holds. A session can take the same lock several times, and holds it
/// until all of its guards are dropped.
pub struct Held {
    node: Arc<Node>,
    owner: Arc<Owner>,
    key: Key,
    is_shared: bool,
}

impl Held {
    fn new(node: Arc<Node>, owner: Arc<Owner>, key: Key, is_shared: bool) -> Held {
        owner.held.fetch_add(1, Ordering::Relaxed);
        owner.account.force(LOCK_BYTES);
        Held {
            node,
            owner,
            key,
            is_shared,
        }
    }

    pub fn is(&self, key: Key, is_shared: bool) -> bool {
        self.key == key && self.is_shared == is_shared
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.owner.held.fetch_sub(1, Ordering::Relaxed);
        self.owner.account.release(LOCK_BYTES);
        let (owner, is_shared) = (&self.owner, self.is_shared);
        let locks = &self.node.advisory;
        locks.with(self.key, |lock| lock.release(owner, is_shared));
    }
}

/// A place in the queue for a lock.
struct Queued<'a> {
    locks: &'a Advisory,
    key: Key,
    turn: u64,
}

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.locks.with(self.key, |lock| {
            lock.queue.remove(&self.turn);
            lock.wake();
        });
    }
}

/// Tries to acquire an advisory lock without waiting. Returns `None` if the lock is not available.
pub(crate) fn try_lock(
    node: &Arc<Node>,
    owner: &Arc<Owner>,
    key: Key,
    is_shared: bool,
) -> Option<Held> {
    let taken = node.advisory.with(key, |l| l.take(owner, is_shared, None));
    taken
        .is_ok()
        .then(|| Held::new(node.clone(), owner.clone(), key, is_shared))
}

/// Waits for an advisory lock and acquires it. Waiters are served in the order of arrival.
pub async fn wait(node: Arc<Node>, owner: Arc<Owner>, key: Key, is_shared: bool) -> Held {
    let turn = {
        let mut all = node.advisory.lock();
        all.turns += 1;
        all.turns
    };
    let queued = Queued {
        locks: &node.advisory,
        key,
        turn,
    };
    loop {
        let (wake, woken) = oneshot::channel();
        let is_taken = queued.locks.with(key, |lock| {
            let taken = lock.take(&owner, is_shared, Some(turn));
            let is_taken = taken.is_ok();
            let waiter = Waiter {
                owner: owner.clone(),
                is_shared,
                blockers: taken.err().unwrap_or_default(),
                wake: Some(wake),
            };
            lock.queue.insert(turn, waiter);
            is_taken
        });
        if is_taken {
            drop(queued);
            return Held::new(node, owner, key, is_shared);
        }
        // Nobody else drops the other end.
        let _ = woken.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_comes_before_who_asks_later() {
        let owner = |session| Owner::new(SessionId(session), Arc::new(MemoryAccount::new(0)));
        let (a, b, c) = (owner(1), owner(2), owner(3));
        let names = |taken: Result<(), Vec<Arc<Owner>>>| -> Vec<u64> {
            let blockers = taken.err().unwrap_or_default();
            blockers.iter().map(|o| o.session.0).collect()
        };
        let mut lock = Lock::default();
        assert!(names(lock.take(&a, true, None)).is_empty());
        assert!(names(lock.take(&b, true, None)).is_empty());
        assert_eq!(names(lock.take(&c, false, Some(1))), [1, 2]);
        let waiter = Waiter {
            owner: c.clone(),
            is_shared: false,
            blockers: Vec::new(),
            wake: None,
        };
        lock.queue.insert(1, waiter);
        // Only who has it already shares it now.
        assert!(names(lock.take(&a, true, None)).is_empty());
        let d = owner(4);
        assert_eq!(names(lock.take(&d, true, None)), [3]);
        lock.release(&a, true);
        lock.release(&b, true);
        assert_eq!(names(lock.take(&c, false, Some(1))), [1]);
        lock.release(&a, true);
        assert!(names(lock.take(&c, false, Some(1))).is_empty());
        lock.queue.clear();
        assert_eq!(names(lock.take(&d, true, None)), [3]);
        assert!(names(lock.take(&c, true, None)).is_empty());
        lock.release(&c, false);
        assert!(names(lock.take(&d, true, None)).is_empty());
    }
}
