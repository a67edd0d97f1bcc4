//! Counts the bytes that each claimant holds of a resource that is divided into shares (B2).

use std::sync::{Mutex, MutexGuard, PoisonError};

use nodedb_bridge::budget::share::{Claimant, Holdings};

/// Tracks how many bytes of a shared resource each claimant (such as a role) holds.
#[derive(Debug, Default)]
pub struct ByteLedger(Mutex<Holdings>);

impl ByteLedger {
    fn lock(&self) -> MutexGuard<'_, Holdings> {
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
        let total = all.total();
        (bytes <= all.room(claimant, capacity(total))).then(|| {
            all.add_units(claimant, bytes);
            total
        })
    }

    pub fn release(&self, claimant: Claimant, bytes: usize) {
        self.lock().remove_units(claimant, bytes);
    }

    /// The number of bytes that all claimants hold together.
    pub fn total(&self) -> usize {
        self.lock().total()
    }
}
