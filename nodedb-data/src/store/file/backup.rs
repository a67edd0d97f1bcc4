//! Keeps the extents of a checkpoint from being reused while a backup copies it.
//!
//! Extents that only later checkpoints name are freed as usual. So a backup holds about one checkpoint's size at most,
//! however long it takes.

use super::StoreFile;
use crate::store::extent::Extent;

/// Tells the extents that a backup may read from those that were allocated after its checkpoint.
#[derive(Default)]
pub(super) struct HeldExtents {
    /// No root up to this sequence number names an extent in `later`. `None` while allocations are not recorded.
    after: Option<u64>,
    /// A bitmap of first blocks. No bit needs to be cleared, because the next extent at that block is later still.
    later: Vec<u64>,
    /// The extents that only backups still need.
    waiting: Vec<Extent>,
}

impl HeldExtents {
    pub fn note_allocated(&mut self, block: u32) {
        if self.after.is_some() {
            let word = block as usize / 64;
            self.later.resize(self.later.len().max(word + 1), 0);
            self.later[word] |= 1 << (block % 64);
        }
    }

    /// Whether `extent` is known to have been allocated after the root number `sequence` was written.
    fn is_after(&self, extent: Extent, sequence: u64) -> bool {
        let word = self.later.get(extent.block as usize / 64);
        self.after >= Some(sequence)
            && word.is_some_and(|word| word & (1 << (extent.block % 64)) != 0)
    }
}

impl StoreFile {
    /// Begins to record allocations if a backup has chosen a new root. Call it at the start of a checkpoint. `newest_held`
    /// is the number of the newest root that a backup may read, and `written` that of the file's last root.
    pub fn note_held(&self, newest_held: Option<u64>, written: u64) {
        let mut held = self.held.borrow_mut();
        assert!(held.after <= Some(written), "the numbers of roots increase");
        if newest_held > held.after {
            held.after = Some(written);
            held.later.clear();
            for &block in self.unnamed.borrow().iter() {
                held.note_allocated(block);
            }
        }
    }

    /// Returns the extents that can be freed now, given `unused` ones that the last root does not name. Those that a root
    /// up to `newest_held` may name are kept, and returned by the first call without a backup.
    pub fn without_held(&self, mut unused: Vec<Extent>, newest_held: Option<u64>) -> Vec<Extent> {
        let Some(sequence) = newest_held else {
            unused.extend(self.held.take().waiting);
            return unused;
        };
        let mut held = self.held.borrow_mut();
        let (free, kept): (Vec<_>, Vec<_>) = unused
            .into_iter()
            .partition(|extent| held.is_after(*extent, sequence));
        held.waiting.extend(kept);
        free
    }
}
