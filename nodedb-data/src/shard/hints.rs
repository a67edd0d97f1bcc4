//! A core's cache from keys to row ids, for the hot keys of key operations.
//!
//! A search in the key index is a chain of a dozen reads, each of which may wait for memory. With a hint there are
//! three: the hint, the row's location and its newest version. A hint counts only if that version has the key. So
//! nothing invalidates hints, and no answer depends on them (P4).
//!
//! The three reads of several keys are begun together, so that their waits overlap (group prefetching: Chen, Ailamaki,
//! Gibbons and Mowry, "Improving Hash Join Performance through Prefetching", 2004).

use std::cell::{Cell, OnceCell};

use nodedb_types::Surrogate;
use nodedb_types::simd::cache::prefetch;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::effect::RowEffect;
use super::table::Table;
use crate::store::buffer_pool::PageMiss;

/// The maximum number of rows that are prefetched together. A processor can load about this many cache lines at once.
pub const PREFETCHED_MAX: usize = 12;
/// Bytes of an effect's row that are prefetched. The processor goes on by itself from there.
const ROW_BYTES_MAX: usize = 256;
/// 2 MiB of a core's buffers, for some 200,000 keys (B1). A new hint replaces the oldest one of its bucket.
const BUCKETS: usize = 1 << 16;

/// Four hints, the newest first. Each has the high half of its key's hash and a row id; zero is none.
type Bucket = [Cell<u64>; 4];

const ID: u64 = u32::MAX as u64;

/// A core's cache of the row ids of frequently read keys. It allocates its memory when the first entry is added.
#[derive(Default)]
pub struct KeyHints(OnceCell<Box<[Bucket]>>);

fn hash_of(table: &Table, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, u64::from(table.id.0))
}

impl KeyHints {
    fn bucket(&self, hash: u64) -> &[Cell<u64>] {
        let buckets = self.0.get();
        buckets.map_or(&[], |buckets| &buckets[hash as usize % BUCKETS])
    }

    fn get(&self, hash: u64) -> Option<Surrogate> {
        let mut hints = self.bucket(hash).iter().map(Cell::get);
        Surrogate::new(hints.find(|hint| (hint ^ hash) & !ID == 0)? as u32)
    }

    fn put(&self, hash: u64, id: Surrogate) {
        let empty = || vec![Bucket::default(); BUCKETS].into();
        let mut hint = hash & !ID | u64::from(id.get());
        for place in &self.0.get_or_init(empty)[hash as usize % BUCKETS] {
            hint = place.replace(hint);
            // An older hint for the same key goes first.
            if (hint ^ hash) & !ID == 0 {
                break;
            }
        }
    }

    /// Looks up the row id of a key like [`Table::surrogate_of`], but tries the cache first.
    pub fn surrogate_of(&self, table: &Table, key: &[u8]) -> Result<Option<Surrogate>, PageMiss> {
        let hash = hash_of(table, key);
        if let Some(id) = self.get(hash).filter(|id| table.has_key_at(*id, key)) {
            return Ok(Some(id));
        }
        let found = table.surrogate_of(key)?;
        found.into_iter().for_each(|id| self.put(hash, id));
        Ok(found)
    }

    /// Prefetches into the CPU cache what a lookup of these keys will read: the cached row id, the row's location and its
    /// newest version. It reads nothing from disk.
    pub fn prefetch<'a>(&self, rows: impl Iterator<Item = (&'a Table, &'a [u8])>) {
        let mut hashed: SmallVec<_, PREFETCHED_MAX> = SmallVec::new();
        for (table, key) in rows {
            let hash = hash_of(table, key);
            prefetch(self.bucket(hash));
            hashed.push((table, hash));
        }
        let hinted = || {
            let hashed = hashed.iter();
            hashed.filter_map(|(table, hash)| Some((table, self.get(*hash)?)))
        };
        hinted().for_each(|(table, id)| table.locations.borrow().prefetch(id));
        for (table, id) in hinted() {
            let location = table.locations.borrow().get(id);
            table.log.borrow().prefetch(location);
        }
    }
}

impl Table {
    /// Whether the row with an id is alive and has this key. False when its version is not in memory.
    fn has_key_at(&self, id: Surrogate, key: &[u8]) -> bool {
        let location = self.locations.borrow().get(id);
        if location.is_none() || location.is_deletion() {
            return false;
        }
        let log = self.log.borrow();
        log.read(location)
            .is_ok_and(|held| held.version().key == key)
    }

    /// Prefetches memory into the CPU cache, so that applying these row changes is faster.
    pub fn prefetch_effects(&self, effects: &[RowEffect]) {
        if effects.len() < 2 {
            return;
        }
        let locations = self.locations.borrow();
        for effect in effects {
            prefetch(&effect.key[..effect.key.len().min(ROW_BYTES_MAX)]);
            prefetch(&effect.after[..effect.after.len().min(ROW_BYTES_MAX)]);
            locations.prefetch(effect.surrogate);
        }
    }
}
