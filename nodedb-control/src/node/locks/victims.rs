//! The deadlock victims of a node, so that each wait-for cycle gets only one.

use std::collections::BTreeSet;

use nodedb_types::TxnId;

/// Deadlock victims that have not released their locks yet.
#[derive(Default)]
pub struct Victims(std::sync::Mutex<BTreeSet<TxnId>>);

impl Victims {
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeSet<TxnId>> {
        let Victims(all) = self;
        all.lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Makes `txn` the victim of a cycle. Returns false if the cycle has one already.
    pub(crate) fn enter(&self, txn: TxnId, cycle: &BTreeSet<TxnId>) -> bool {
        let mut all = self.lock();
        all.is_disjoint(cycle) && all.insert(txn)
    }

    pub(crate) fn remove(&self, txn: TxnId) {
        self.lock().remove(&txn);
    }
}
