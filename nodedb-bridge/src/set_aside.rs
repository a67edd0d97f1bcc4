//! The list of a node's tables that are set aside (N1).
//!
//! A core enters a table that it cannot use in one of its shards. All cores then refuse that table, and a node of a
//! cluster gives up the lead (R6). The list has no lock (P2), and costs one load while it has always been empty.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};

use nodedb_types::limits::SET_ASIDE_LISTED_MAX;
use nodedb_types::{CollectionId, ShardId};

/// The tables that are set aside (out of service) because a shard cannot use them. The cores and the Raft thread share this
/// list.
pub struct SetAsideList {
    /// A collection above 16 bits of its shard, or 0.
    slots: Box<[AtomicU64]>,
    /// No slot from this one on was ever used.
    used: AtomicUsize,
}

/// Marks the entry of a table that is still in use, although a read has found a damaged page.
const IN_USE: u64 = 1 << 63;

fn pack(collection: CollectionId, shard: ShardId) -> u64 {
    (u64::from(collection.0) << 16) | u64::from(shard.0)
}

impl Default for SetAsideList {
    fn default() -> SetAsideList {
        SetAsideList {
            slots: (0..SET_ASIDE_LISTED_MAX)
                .map(|_| AtomicU64::new(0))
                .collect(),
            used: AtomicUsize::new(0),
        }
    }
}

impl SetAsideList {
    /// Records that a user table is set aside (out of service) in one shard. Only the core of that shard calls this.
    pub fn add(&self, collection: CollectionId, shard: ShardId) {
        self.enter(pack(collection, shard));
    }

    /// Records that a read has found a damaged page of a table that stays in use. Call it once for a table and a shard.
    pub fn add_damaged(&self, collection: CollectionId, shard: ShardId) {
        self.enter(pack(collection, shard) | IN_USE);
    }

    fn enter(&self, entry: u64) {
        let takes = |slot: &AtomicU64| slot.compare_exchange(0, entry, SeqCst, SeqCst).is_ok();
        if let Some(at) = self.slots.iter().position(takes) {
            self.used.fetch_max(at + 1, SeqCst);
        }
    }

    /// Removes a shard's entry from the list of set-aside tables, after the shard has dropped the table. Only the core of
    /// that shard calls this.
    pub fn remove(&self, collection: CollectionId, shard: ShardId) {
        for slot in &self.slots[..self.used.load(SeqCst)] {
            if slot.load(SeqCst) & !IN_USE == pack(collection, shard) {
                slot.store(0, SeqCst);
            }
        }
    }

    /// Returns the tables that are set aside (out of service). A table appears once for each shard that cannot use it.
    pub fn collections(&self) -> impl Iterator<Item = CollectionId> {
        self.without(IN_USE)
    }

    /// Like [`SetAsideList::collections`], but includes the damaged tables that are still in use.
    pub fn all_damaged(&self) -> impl Iterator<Item = CollectionId> {
        self.without(0)
    }

    fn without(&self, flags: u64) -> impl Iterator<Item = CollectionId> {
        let entries = self.slots[..self.used.load(SeqCst)].iter();
        let entries = entries
            .map(|slot| slot.load(SeqCst))
            .filter(move |entry| *entry != 0 && entry & flags == 0);
        entries.map(|entry| CollectionId((entry >> 16) as u32))
    }

    pub fn contains(&self, collection: CollectionId) -> bool {
        self.collections().any(|listed| listed == collection)
    }
}
