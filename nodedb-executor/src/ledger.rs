//! Counts the bytes that each claimant holds of a resource that is divided into shares (B2).

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nodedb_bridge::share::{Claimant, allowance};

/// Tracks how many bytes of a shared resource each claimant (such as a role) holds.
#[derive(Debug, Default)]
pub struct ByteLedger(Mutex<BTreeMap<Claimant, usize>>);

impl ByteLedger {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Claimant, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reserves `bytes` of the shared resource for a claimant (such as a role). Returns the total that all claimants held
    /// before this call. Returns `None` and reserves nothing if the claimant would exceed its fair share.
    ///
    /// `capacity` is called with that total, and must return the size of the whole resource in bytes.
    pub fn take(
        &self,
        claimant: Claimant,
        bytes: usize,
        capacity: impl FnOnce(usize) -> usize,
    ) -> Option<usize> {
        let mut all = self.lock();
        let (own, total) = (all.get(&claimant).copied().unwrap_or(0), all.values().sum());
        (bytes <= allowance(claimant, capacity(total), total, own)).then(|| {
            all.insert(claimant, own + bytes);
            total
        })
    }

    pub fn release(&self, claimant: Claimant, bytes: usize) {
        let mut all = self.lock();
        let own = all.remove(&claimant).unwrap_or(0) - bytes;
        all.extend((own > 0).then_some((claimant, own)));
    }

    /// The number of bytes that all claimants hold together.
    pub fn total(&self) -> usize {
        self.lock().values().sum()
    }
}
