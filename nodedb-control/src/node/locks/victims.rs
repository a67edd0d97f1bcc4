//! The deadlock victims of a node, so that each wait-for cycle gets only one.

use std::collections::BTreeSet;

use nodedb_types::TxnId;

/// Transactions that have given way in a deadlock and hold their locks for a moment longer.
#[derive(Default)]
pub struct Victims(std::sync::Mutex<BTreeSet<TxnId>>);

impl Victims {
    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeSet<TxnId>> {
        let Victims(all) = self;
        all.lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// False when another of the circle gives way already.
    pub(crate) fn enter(&self, txn: TxnId, circle: &BTreeSet<TxnId>) -> bool {
        let mut all = self.lock();
        all.is_disjoint(circle) && all.insert(txn)
    }

    pub(crate) fn remove(&self, txn: TxnId) {
        self.lock().remove(&txn);
    }
}
