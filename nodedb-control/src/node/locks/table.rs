//! The state of table locks: who holds each one, and who waits.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::channel::oneshot;
use nodedb_bridge::plan::LockWait;
use nodedb_types::{CollectionId, Result, TxnId};

/// Stands for all statements that are no part of a transaction.
pub(crate) const NOBODY: TxnId = TxnId(0);

#[derive(Default)]
struct Relation {
    /// Who writes it, and how often each has entered.
    writers: BTreeMap<TxnId, u32>,
    /// Who has it alone, or waits until it does.
    taken: Option<TxnId>,
}

#[derive(Default)]
struct All {
    by_id: HashMap<CollectionId, Relation>,
    /// To be woken when somebody leaves.
    waiting: Vec<oneshot::Sender<()>>,
    waits: BTreeMap<u64, (TxnId, TxnId)>,
    next: u64,
}

/// The collections of a node that somebody writes or changes.
#[derive(Default)]
pub struct Relations(Mutex<All>);

/// A wait for others to leave.
pub(crate) struct Waiting<'a> {
    relations: &'a Relations,
    /// Of the waits for single transactions.
    ids: Vec<u64>,
    pub(crate) left: oneshot::Receiver<()>,
}

impl Relation {
    /// Enters, or says who is in the way.
    fn enter(&mut self, who: TxnId, is_alone: bool) -> Result<(), Vec<TxnId>> {
        let is_inside = who != NOBODY && self.writers.contains_key(&who);
        if let Some(taken) = self.taken.filter(|taken| *taken != who)
            && (is_alone || !is_inside)
        {
            return Err(vec![taken]);
        }
        if !is_alone {
            *self.writers.entry(who).or_default() += 1;
            return Ok(());
        }
        self.taken = Some(who);
        let others = self.writers.keys().copied();
        let others: Vec<TxnId> = others.filter(|writer| *writer != who).collect();
        match others.is_empty() {
            true => Ok(()),
            false => Err(others),
        }
    }

    fn leave(&mut self, who: TxnId, is_alone: bool) {
        if is_alone {
            self.taken = self.taken.filter(|taken| *taken != who);
        } else if let Some(count) = self.writers.get_mut(&who) {
            *count -= 1;
            if *count == 0 {
                self.writers.remove(&who);
            }
        }
    }
}

impl Relations {
    fn lock(&self) -> MutexGuard<'_, All> {
        let Relations(all) = self;
        all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Enters, or gives a wait for the next that leaves.
    pub(crate) fn enter(
        &self,
        collection: CollectionId,
        who: TxnId,
        is_alone: bool,
    ) -> Result<(), Waiting<'_>> {
        let mut all = self.lock();
        let relation = all.by_id.entry(collection).or_default();
        let Err(holders) = relation.enter(who, is_alone) else {
            return Ok(());
        };
        let (sender, left) = oneshot::channel();
        all.waiting.push(sender);
        let mut ids = Vec::new();
        for holder in holders.into_iter().filter(|holder| *holder != NOBODY) {
            let id = all.next;
            all.next += 1;
            all.waits.insert(id, (who, holder));
            ids.push(id);
        }
        Err(Waiting {
            relations: self,
            ids,
            left,
        })
    }

    pub(crate) fn leave(&self, collection: CollectionId, who: TxnId, is_alone: bool) {
        let mut all = self.lock();
        if let Some(relation) = all.by_id.get_mut(&collection) {
            relation.leave(who, is_alone);
            if relation.writers.is_empty() && relation.taken.is_none() {
                all.by_id.remove(&collection);
            }
        }
        for waiting in all.waiting.drain(..) {
            // Some have given up.
            let _ = waiting.send(());
        }
    }

    /// Transactions that wait for each other here.
    pub fn waits(&self) -> Vec<LockWait> {
        let all = self.lock();
        let wait = |(&id, &(waiter, holder))| LockWait { id, waiter, holder };
        all.waits.iter().map(wait).collect()
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut all = self.relations.lock();
        for id in &self.ids {
            all.waits.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_share_and_a_change_is_alone() {
        let mut relation = Relation::default();
        let (a, b, c) = (TxnId(1), TxnId(2), TxnId(3));
        assert_eq!(relation.enter(NOBODY, false), Ok(()));
        assert_eq!(relation.enter(a, false), Ok(()));
        // It waits for those that are inside, and keeps others out.
        assert_eq!(relation.enter(b, true), Err(vec![NOBODY, a]));
        assert_eq!(relation.enter(NOBODY, false), Err(vec![b]));
        assert_eq!(relation.enter(c, true), Err(vec![b]));
        assert_eq!(relation.enter(a, false), Ok(()));
        relation.leave(c, true);
        relation.leave(NOBODY, false);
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
