//! Advisory locks: numbers that clients agree on, which stand for nothing in the database.
//!
//! A lock is a session's until it gives it back or ends, or its transaction's ([`Transaction::keep_advisory`]).
//! Expressions do not wait. A statement that finds another session in the way ends there, waits for the lock,
//! and runs again with all locks that it has by then ([`Taking`]). Who waits comes before those that ask
//! later.
//!
//! For deadlocks a session is one more name beside its transaction: who waits for a session waits for the
//! transaction that it is in.
//!
//! [`Transaction::keep_advisory`]: crate::transaction::Open::keep_advisory

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use nodedb_bridge::plan::LockWait;
use nodedb_query::catalog::{AdvisoryKey, AdvisoryLock, AdvisoryLocks};
use nodedb_types::limits::ADVISORY_LOCKS_PER_SESSION_MAX;
use nodedb_types::{Failure, Result, SessionId, SqlState, TxnId};

use super::table::patient;
use crate::node::Node;
use crate::session::StatementContext;
use crate::transaction::deadlock::unless_in_circle;

/// A session as locks know it.
#[derive(Debug)]
pub struct Owner {
    session: SessionId,
    /// The transaction that it is in; 0 for none.
    txn: AtomicU64,
    /// Locks that it holds.
    held: AtomicUsize,
}

impl Owner {
    /// Its name where transactions wait for one another. Those count up from 0 with the clock.
    fn name(&self) -> TxnId {
        TxnId(u64::MAX - self.session.0)
    }

    fn txn(&self) -> Option<TxnId> {
        let txn = self.txn.load(Ordering::Relaxed);
        (txn != 0).then_some(TxnId(txn))
    }

    pub fn set_txn(&self, txn: Option<TxnId>) {
        let txn = txn.map_or(0, |txn| txn.0);
        self.txn.store(txn, Ordering::Relaxed);
    }

    /// The same for a transaction of one statement, until what this gives is dropped.
    pub fn within(self: &Arc<Self>, txn: TxnId) -> WithinTxn {
        self.set_txn(Some(txn));
        WithinTxn(self.clone())
    }
}

/// See [`Owner::within`].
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
    /// Who was in the way when it looked last.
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
    /// Takes the lock, or says who is in the way. `turn`: of a waiter.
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
        // Who has it already need not queue for it again.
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

    /// All look again whether it is their turn.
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
    by_key: HashMap<AdvisoryKey, Lock>,
    turns: u64,
}

/// The advisory locks of a node that somebody has or waits for.
#[derive(Default)]
pub struct Advisory(Mutex<All>);

impl Advisory {
    fn lock(&self) -> MutexGuard<'_, All> {
        let Advisory(all) = self;
        all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Does something with a lock, which is forgotten when nobody has it or waits for it any more.
    fn with<T>(&self, key: AdvisoryKey, act: impl FnOnce(&mut Lock) -> T) -> T {
        let mut all = self.lock();
        let lock = all.by_key.entry(key).or_default();
        let done = act(lock);
        if lock.is_idle() {
            all.by_key.remove(&key);
        }
        done
    }

    /// Who waits for whom.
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

/// A lock that a session has once, until this is dropped.
pub struct Held {
    node: Arc<Node>,
    owner: Arc<Owner>,
    key: AdvisoryKey,
    is_shared: bool,
}

impl Held {
    fn new(node: Arc<Node>, owner: Arc<Owner>, key: AdvisoryKey, is_shared: bool) -> Held {
        owner.held.fetch_add(1, Ordering::Relaxed);
        Held {
            node,
            owner,
            key,
            is_shared,
        }
    }

    fn is(&self, key: AdvisoryKey, is_shared: bool) -> bool {
        self.key == key && self.is_shared == is_shared
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.owner.held.fetch_sub(1, Ordering::Relaxed);
        let (owner, is_shared) = (&self.owner, self.is_shared);
        let locks = &self.node.advisory;
        locks.with(self.key, |lock| lock.release(owner, is_shared));
    }
}

/// A place in the queue for a lock.
struct Queued<'a> {
    locks: &'a Advisory,
    key: AdvisoryKey,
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

async fn wait(node: Arc<Node>, owner: Arc<Owner>, key: AdvisoryKey, is_shared: bool) -> Held {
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

/// The advisory locks of a session.
pub struct SessionLocks {
    node: Arc<Node>,
    pub owner: Arc<Owner>,
    held: Mutex<Vec<Held>>,
}

impl SessionLocks {
    pub fn new(node: Arc<Node>, session: SessionId) -> Arc<SessionLocks> {
        let txn = AtomicU64::new(0);
        Arc::new(SessionLocks {
            node,
            owner: Arc::new(Owner {
                session,
                txn,
                held: AtomicUsize::new(0),
            }),
            held: Mutex::default(),
        })
    }

    fn held(&self) -> MutexGuard<'_, Vec<Held>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `pg_advisory_unlock_all`, and what `DISCARD ALL` does.
    pub fn unlock_all(&self) {
        // Not while the list is locked.
        let held = std::mem::take(&mut *self.held());
        drop(held);
    }
}

/// What a statement has done with locks.
#[derive(Default)]
struct Done {
    /// Those that it has taken, and whether they are the transaction's.
    taken: Vec<(Held, bool)>,
    /// Taken by an earlier run, for this one to find.
    kept: Vec<Held>,
    /// Given back by an earlier run.
    returned: Vec<(AdvisoryKey, bool)>,
    /// The same by this one.
    returning: Vec<(AdvisoryKey, bool)>,
    /// What the run has ended at.
    missing: Option<AdvisoryLock>,
}

/// The advisory locks of a session, as one statement takes them.
pub struct Taking {
    mine: Arc<SessionLocks>,
    /// The statement is only explained: nobody is to notice what it does.
    is_trial: bool,
    done: Mutex<Done>,
}

/// Takes the first for which a condition holds out of a list.
fn take_first<T>(all: &mut Vec<T>, is_it: impl Fn(&T) -> bool) -> Option<T> {
    let at = all.iter().position(is_it)?;
    Some(all.swap_remove(at))
}

impl Taking {
    pub fn new(mine: Arc<SessionLocks>, is_trial: bool) -> Taking {
        Taking {
            mine,
            is_trial,
            done: Mutex::default(),
        }
    }

    fn done(&self) -> MutexGuard<'_, Done> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The statement runs again: it finds what it has taken, and what it has given back.
    pub fn begin_again(&self) {
        let mut done = self.done();
        let done = &mut *done;
        done.kept.extend(done.taken.drain(..).map(|(held, _)| held));
        done.returned.append(&mut done.returning);
    }

    /// After a run that has failed: waits for the lock that it has ended at. False if it was not for a
    /// lock; else the statement is to run again.
    pub async fn wait(&self, caller: &StatementContext) -> Result<bool> {
        let Some(missing) = self.done().missing.take() else {
            return Ok(false);
        };
        let owner = &self.mine.owner;
        let name = owner.txn().unwrap_or(owner.name());
        let (node, key) = (self.mine.node.clone(), missing.key);
        let work = wait(node, owner.clone(), key, missing.is_shared);
        let work = patient(caller, async { Ok(work.await) });
        let held = unless_in_circle(caller, name, caller.patience, work).await;
        if name == owner.name() {
            // It waits no longer, and there is no transaction that would end.
            self.mine.node.victims.remove(name);
        }
        self.done().kept.push(held?);
        Ok(true)
    }

    /// The statement has ended: the session has its locks now. Gives those of the transaction.
    pub fn settle(&self) -> Vec<Held> {
        let Done { taken, kept, .. } = std::mem::take(&mut *self.done());
        // The last run has not asked for these.
        drop(kept);
        let (of_transaction, of_session): (Vec<_>, Vec<_>) = taken
            .into_iter()
            .partition(|(_, is_of_transaction)| *is_of_transaction);
        let of_session = of_session.into_iter().map(|(held, _)| held);
        self.mine.held().extend(of_session);
        of_transaction.into_iter().map(|(held, _)| held).collect()
    }
}

impl AdvisoryLocks for Taking {
    fn lock(&self, lock: AdvisoryLock, waits: bool) -> Result<bool> {
        if self.is_trial {
            return Ok(true);
        }
        let AdvisoryLock {
            key,
            is_shared,
            is_of_transaction,
        } = lock;
        let SessionLocks { node, owner, .. } = &*self.mine;
        let mut done = self.done();
        if let Some(held) = take_first(&mut done.kept, |held| held.is(key, is_shared)) {
            done.taken.push((held, is_of_transaction));
            return Ok(true);
        }
        if owner.held.load(Ordering::Relaxed) >= ADVISORY_LOCKS_PER_SESSION_MAX {
            let message =
                format!("a session holds at most {ADVISORY_LOCKS_PER_SESSION_MAX} advisory locks");
            return Err(Failure::new(SqlState::OutOfMemory, message));
        }
        let taken = node.advisory.with(key, |l| l.take(owner, is_shared, None));
        if taken.is_ok() {
            let held = Held::new(node.clone(), owner.clone(), key, is_shared);
            done.taken.push((held, is_of_transaction));
            return Ok(true);
        }
        if waits {
            done.missing = Some(lock);
            return Err(Failure::new(
                SqlState::LockNotAvailable,
                "another session has the advisory lock",
            ));
        }
        Ok(false)
    }

    fn unlock(&self, key: AdvisoryKey, is_shared: bool) -> bool {
        if self.is_trial {
            return true;
        }
        let mut done = self.done();
        let is_known = |known: &(AdvisoryKey, bool)| *known == (key, is_shared);
        if take_first(&mut done.returned, is_known).is_some() {
            done.returning.push((key, is_shared));
            return true;
        }
        let is_it = |(held, is_of_transaction): &(Held, bool)| {
            held.is(key, is_shared) && !is_of_transaction
        };
        let taken = take_first(&mut done.taken, is_it).map(|(held, _)| held);
        let found = taken.or_else(|| {
            let mut held = self.mine.held();
            take_first(&mut held, |held| held.is(key, is_shared))
        });
        let is_found = found.is_some();
        if is_found {
            done.returning.push((key, is_shared));
        }
        is_found
    }

    fn unlock_all(&self) {
        if !self.is_trial {
            self.done()
                .taken
                .retain(|(_, is_of_transaction)| *is_of_transaction);
            self.mine.unlock_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_comes_before_who_asks_later() {
        let owner = |session| {
            Arc::new(Owner {
                session: SessionId(session),
                txn: AtomicU64::new(0),
                held: AtomicUsize::new(0),
            })
        };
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
