//! The deadlock victims of a node, so that each wait-for cycle gets only one.

use std::collections::BTreeSet;

use nodedb_types::TxnId;

#[derive(Default)]
pub struct Victims(std::sync::Mutex<State>);

#[derive(Default)]
struct State {
    /// Victims that have not released their locks yet.
    present: BTreeSet<TxnId>,
    /// The number of those that have.
    departed: u64,
    /// See [`Victims::mark_yielding`].
    yielding: BTreeSet<TxnId>,
}

/// Keeps the mark of [`Victims::mark_yielding`] until it is dropped.
pub struct Yielding<'a>(&'a Victims, TxnId);

impl Drop for Yielding<'_> {
    fn drop(&mut self) {
        self.0.lock().yielding.remove(&self.1);
    }
}

impl Victims {
    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        let Victims(state) = self;
        state
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    /// Returns how many deadlock victims have released their locks so far. Read it before collecting the wait-for graph,
    /// and pass it to [`Victims::enter`].
    pub(crate) fn departed(&self) -> u64 {
        self.lock().departed
    }

    /// Tries to make `txn` the victim of a deadlock cycle. Returns false if the cycle already has a victim. Also returns
    /// false if any victim has released its locks since `departed` was read, because that may have broken the cycle.
    pub fn enter(&self, txn: TxnId, cycle: &BTreeSet<TxnId>, departed: u64) -> bool {
        let mut state = self.lock();
        state.departed == departed && state.present.is_disjoint(cycle) && state.present.insert(txn)
    }

    /// Marks a transaction that soon gives up each wait for a lock, and begins again. That breaks its cycles, so no other
    /// member of them has to fail.
    pub fn mark_yielding(&self, txn: TxnId) -> Yielding<'_> {
        self.lock().yielding.insert(txn);
        Yielding(self, txn)
    }

    /// Whether another member of the cycle than `txn` will break it by itself.
    pub(crate) fn has_yielding(&self, txn: TxnId, cycle: &BTreeSet<TxnId>) -> bool {
        let state = self.lock();
        !state.yielding.contains(&txn) && !state.yielding.is_disjoint(cycle)
    }

    pub fn remove(&self, txn: TxnId) {
        let mut state = self.lock();
        state.departed += u64::from(state.present.remove(&txn));
    }
}
