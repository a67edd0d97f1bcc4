//! The state of table locks: who holds each one, and who waits.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use nodedb_bridge::plan::LockWait;
use nodedb_types::{CollectionId, Result, SessionId, TxnId};

use super::view::{Request, Target};

/// The transaction id under which statements outside of a transaction hold table locks.
pub(crate) const NO_TRANSACTION: TxnId = TxnId(0);

#[derive(Default)]
struct TableLock {
    /// The holders of the shared lock, and how often each holds it.
    writers: BTreeMap<TxnId, u32>,
    /// The transaction that holds or awaits the exclusive lock.
    taken: Option<TxnId>,
    /// The sessions of those transactions.
    sessions: BTreeMap<TxnId, SessionId>,
}

#[derive(Default)]
struct All {
    by_id: HashMap<CollectionId, TableLock>,
    /// Waiters, which are woken when any lock is released.
    waiting: Vec<oneshot::Sender<()>>,
    waits: BTreeMap<u64, (TxnId, TxnId)>,
    /// What each waiter asks for: the table, for its session, and whether exclusively.
    awaited: BTreeMap<u64, (CollectionId, SessionId, bool)>,
    next: u64,
}

/// The table locks that are held or awaited.
#[derive(Default)]
pub struct TableLocks(Mutex<All>);

/// A handle for waiting until a conflicting table lock is released.
pub(crate) struct Waiting<'a> {
    relations: &'a TableLocks,
    /// Of the waits for single transactions.
    ids: Vec<u64>,
    /// Its key in `awaited`.
    request: u64,
    pub(crate) left: oneshot::Receiver<()>,
}

impl TableLock {
    /// Takes the lock, or returns the transactions that block it.
    fn enter(&mut self, who: TxnId, is_exclusive: bool) -> Result<(), Vec<TxnId>> {
        let is_inside = who != NO_TRANSACTION && self.writers.contains_key(&who);
        if let Some(taken) = self.taken.filter(|taken| *taken != who)
            && (is_exclusive || !is_inside)
        {
            return Err(vec![taken]);
        }
        if !is_exclusive {
            *self.writers.entry(who).or_default() += 1;
            return Ok(());
        }
        self.taken = Some(who);
        let others = self.writers.keys().copied();
        let others: Vec<TxnId> = others.filter(|writer| *writer != who).collect();
        if others.is_empty() {
            Ok(())
        } else {
            Err(others)
        }
    }

    fn leave(&mut self, who: TxnId, is_exclusive: bool) {
        if is_exclusive {
            self.taken = self.taken.filter(|taken| *taken != who);
        } else if let Some(count) = self.writers.get_mut(&who) {
            *count -= 1;
            if *count == 0 {
                self.writers.remove(&who);
            }
        }
        if !self.is_known(who) {
            self.sessions.remove(&who);
        }
    }

    fn is_known(&self, who: TxnId) -> bool {
        self.taken == Some(who) || self.writers.contains_key(&who)
    }
}

impl TableLocks {
    fn lock(&self) -> MutexGuard<'_, All> {
        let TableLocks(all) = self;
        all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tries to take a table lock. On a conflict, the error holds a handle with which the caller can wait for the next
    /// release.
    pub(crate) fn enter(
        &self,
        collection: CollectionId,
        (who, session): (TxnId, SessionId),
        is_exclusive: bool,
    ) -> Result<(), Waiting<'_>> {
        let mut all = self.lock();
        let relation = all.by_id.entry(collection).or_default();
        let entered = relation.enter(who, is_exclusive);
        if who != NO_TRANSACTION && relation.is_known(who) {
            relation.sessions.insert(who, session);
        }
        let Err(holders) = entered else {
            return Ok(());
        };
        let request = all.next;
        all.next += 1;
        all.awaited
            .insert(request, (collection, session, is_exclusive));
        let (sender, left) = oneshot::channel();
        all.waiting.push(sender);
        let mut ids = Vec::new();
        for holder in holders
            .into_iter()
            .filter(|holder| *holder != NO_TRANSACTION)
        {
            let id = all.next;
            all.next += 1;
            all.waits.insert(id, (who, holder));
            ids.push(id);
        }
        Err(Waiting {
            relations: self,
            ids,
            request,
            left,
        })
    }

    pub fn leave(&self, collection: CollectionId, who: TxnId, is_exclusive: bool) {
        let mut all = self.lock();
        if let Some(relation) = all.by_id.get_mut(&collection) {
            relation.leave(who, is_exclusive);
            if relation.writers.is_empty() && relation.taken.is_none() {
                all.by_id.remove(&collection);
            }
        }
        for waiting in all.waiting.drain(..) {
            // Some have given up.
            let _ = waiting.send(());
        }
    }

    /// Whether any transaction holds or awaits the exclusive lock on this table.
    pub fn is_taken(&self, collection: CollectionId) -> bool {
        self.lock()
            .by_id
            .get(&collection)
            .is_some_and(|lock| lock.taken.is_some())
    }

    /// Returns the transactions that hold this lock in shared mode.
    pub(crate) fn sharers(&self, collection: CollectionId) -> BTreeSet<TxnId> {
        let all = self.lock();
        let lock = all.by_id.get(&collection).into_iter();
        lock.flat_map(|own| own.writers.keys()).copied().collect()
    }

    /// Returns the transactions that hold or await a table lock. They include all that have written rows or changed a table.
    pub(crate) fn holders(&self) -> BTreeSet<TxnId> {
        let all = self.lock();
        let each = all.by_id.values().flat_map(|lock| lock.sessions.keys());
        each.copied().collect()
    }

    /// Returns the session of a transaction that holds or awaits a table lock. Any transaction with row locks holds one.
    pub(crate) fn session_of(&self, txn: TxnId) -> Option<SessionId> {
        let all = self.lock();
        let mut locks = all.by_id.values();
        locks.find_map(|lock| lock.sessions.get(&txn).copied())
    }

    /// Lists the held and the awaited table locks for `pg_locks`. Each transaction also appears as the holder of a lock on
    /// its own id.
    pub(super) fn requests(&self) -> Vec<Request> {
        let request = |target, session, is_exclusive, is_granted| Request {
            target,
            session,
            is_exclusive,
            is_granted,
        };
        let (all, mut found, mut transactions) = (self.lock(), Vec::new(), BTreeMap::new());
        for (id, lock) in &all.by_id {
            for (txn, session) in &lock.sessions {
                transactions.insert(*txn, *session);
                if lock.writers.contains_key(txn) {
                    found.push(request(Target::Table(*id), *session, false, true));
                }
                if lock.taken == Some(*txn) && lock.writers.keys().all(|writer| writer == txn) {
                    found.push(request(Target::Table(*id), *session, true, true));
                }
            }
        }
        for (txn, session) in transactions {
            found.push(request(Target::Transaction(txn), session, true, true));
        }
        for (id, session, is_exclusive) in all.awaited.values() {
            found.push(request(Target::Table(*id), *session, *is_exclusive, false));
        }
        found
    }

    /// Returns the edges that table locks add to the wait-for graph.
    pub fn waits(&self) -> Vec<LockWait> {
        let all = self.lock();
        let wait = |(&id, &(waiter, holder))| LockWait { id, waiter, holder };
        all.waits.iter().map(wait).collect()
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut all = self.relations.lock();
        all.awaited.remove(&self.request);
        for id in &self.ids {
            all.waits.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exclusive_lock_waits_for_writers_and_blocks_new_ones() {
        let mut relation = TableLock::default();
        let (a, b, c) = (TxnId(1), TxnId(2), TxnId(3));
        assert_eq!(relation.enter(NO_TRANSACTION, false), Ok(()));
        assert_eq!(relation.enter(a, false), Ok(()));
        // It waits for those that are inside, and keeps others out.
        assert_eq!(relation.enter(b, true), Err(vec![NO_TRANSACTION, a]));
        assert_eq!(relation.enter(NO_TRANSACTION, false), Err(vec![b]));
        assert_eq!(relation.enter(c, true), Err(vec![b]));
        assert_eq!(relation.enter(a, false), Ok(()));
        relation.leave(c, true);
        relation.leave(NO_TRANSACTION, false);
        relation.leave(a, false);
        assert_eq!(relation.enter(b, true), Err(vec![a]));
        relation.leave(a, false);
        assert_eq!(relation.enter(b, true), Ok(()));
        assert_eq!(relation.enter(b, false), Ok(()));
        assert_eq!(relation.enter(a, false), Err(vec![b]));
        relation.leave(b, false);
        relation.leave(b, true);
        assert_eq!(relation.enter(a, false), Ok(()));
    }
}
