//! The MVCC history: old row versions and tombstones, in the order in which they can be freed.
//!
//! Every applied version adds an entry. Timestamps only nearly ascend, because a transaction's may
//! be below that of a write applied before it. So each entry has the largest timestamp so far. When
//! no snapshot is below that maximum, the version that the entry superseded is released, and so is
//! a tombstone. Until then a deleted row is found by its key here, because the key index holds only
//! live rows.
//!
//! An entry has everything that its release needs, so no row is read for it.
//!
//! `crate::set` tracks which rows changed after a snapshot (U).

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_types::{CommitTs, Surrogate};

use super::row_log::Location;
use crate::chunks::Chunks;

/// An entry in the MVCC history, which records what to clean up after one row write.
///
/// It points to the replaced row version and, for a delete, to the tombstone. Both are released when no snapshot is
/// older than the write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The highest commit timestamp of this row change and all earlier ones in the MVCC history. It never decreases from
    /// entry to entry, even if commits are applied out of timestamp order.
    pub running_max: CommitTs,
    pub surrogate: Surrogate,
    /// The location of the superseded row version, or [`Location::NONE`] if there was none.
    pub older: Location,
    /// The marker of the row's deletion, if this history entry records a delete. It is `None` for an insert or update.
    pub tombstone: Option<Box<Tombstone>>,
}

/// Lets older snapshots find a deleted row. It has the row's key, and the location of the version that marks the
/// delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    pub key: Arc<[u8]>,
    /// The location of the version that marks the row as deleted.
    pub location: Location,
}

impl Entry {
    /// Bytes that go when the entry does.
    fn bytes(&self) -> usize {
        let tombstone = self.tombstone.as_ref();
        self.older.bytes() + tombstone.map_or(0, |g| g.location.bytes())
    }
}

#[derive(Default)]
pub struct History {
    entries: Chunks<Entry>,
    running_max: CommitTs,
    /// Entries dropped so far reached up to here: older snapshots cannot be read.
    floor: CommitTs,
    tombstones: BTreeMap<Arc<[u8]>, Vec<Surrogate>>,
    bytes: usize,
}

impl History {
    /// Starts an empty MVCC history after a checkpoint was loaded. `floor` is the checkpoint's timestamp. Snapshots older
    /// than that cannot be read.
    pub fn begin_at(&mut self, floor: CommitTs) {
        assert_eq!(
            self.entries.len(),
            0,
            "a checkpoint is loaded into an empty history"
        );
        self.floor = floor;
    }

    /// Records a committed change of a row, for the snapshots that are older than `commit_ts`. `older` is the location of
    /// the version that the change replaced.
    ///
    /// `tombstone` is given for a delete. It lets those snapshots still find the deleted row by its key.
    pub fn push(
        &mut self,
        commit_ts: CommitTs,
        surrogate: Surrogate,
        older: Location,
        tombstone: Option<Tombstone>,
    ) {
        debug_assert!(!older.is_deletion(), "a tombstone is a row's last version");
        self.running_max = self.running_max.max(commit_ts);
        if let Some(tombstone) = &tombstone {
            let rows = self.tombstones.entry(tombstone.key.clone()).or_default();
            rows.push(surrogate);
        }
        let entry = Entry {
            running_max: self.running_max,
            surrogate,
            older,
            tombstone: tombstone.map(Box::new),
        };
        self.bytes += entry.bytes();
        self.entries.push(entry);
    }

    /// Returns the ids of the deleted rows with this key that a snapshot may still read.
    pub fn tombstones_of(&self, key: &[u8]) -> &[Surrogate] {
        self.tombstones.get(key).map_or(&[], Vec::as_slice)
    }

    fn remove_tombstone(&mut self, key: &[u8], surrogate: Surrogate) {
        if let Some(rows) = self.tombstones.get_mut(key) {
            rows.retain(|&s| s != surrogate);
            if rows.is_empty() {
                self.tombstones.remove(key);
            }
        }
    }

    /// The timestamp of the oldest snapshot that can still read this table. Row versions for older snapshots may be gone.
    pub fn floor(&self) -> CommitTs {
        self.floor
    }

    /// The size in bytes of the old row versions that are kept for old snapshots.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory in bytes that the MVCC history uses: the row versions kept for old snapshots, plus the history's own
    /// entries.
    pub fn memory(&self) -> usize {
        self.bytes + self.entries.len() * size_of::<Entry>()
    }

    /// Returns the `running_max` timestamp of the oldest entry in the MVCC history, or `None` if the history is empty.
    /// That entry can be freed once no snapshot is older than this timestamp.
    pub fn oldest(&self) -> Option<CommitTs> {
        self.entries.front().map(|e| e.running_max)
    }

    /// Returns the oldest snapshot that would stay readable if the first `count` entries of the MVCC history were freed.
    /// This is the highest commit timestamp among them. Returns `None` if there are no such entries.
    pub fn end_of(&self, count: usize) -> Option<CommitTs> {
        let last = self.entries.len().min(count).checked_sub(1)?;
        Some(self.entries[last].running_max)
    }

    /// Removes and returns the first entry of the MVCC history, so that the caller can free the old row version it refers
    /// to. `oldest` is the oldest snapshot that must stay readable. Returns `None` if that snapshot may still need the
    /// entry, or if the history is empty.
    pub fn pop_below(&mut self, oldest: CommitTs) -> Option<Entry> {
        if self.entries.front()?.running_max > oldest {
            return None;
        }
        let entry = self.entries.pop_front()?;
        self.bytes -= entry.bytes();
        debug_assert!(
            self.oldest().is_none_or(|next| next >= entry.running_max),
            "running maxima ascend"
        );
        debug_assert!(
            self.oldest().is_some() || self.bytes == 0,
            "an empty history holds no bytes"
        );
        self.floor = self.floor.max(entry.running_max);
        if let Some(tombstone) = &entry.tombstone {
            self.remove_tombstone(&tombstone.key, entry.surrogate);
        }
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn surrogate(n: u32) -> Surrogate {
        Surrogate::new(n).unwrap()
    }

    #[test]
    fn entries_go_in_order_and_raise_the_floor() {
        let mut history = History::default();
        for (ts, s) in [(10, 1), (30, 2), (20, 3)] {
            history.push(
                CommitTs(ts),
                surrogate(s),
                Location::new(0, 0, 8, false),
                None,
            );
        }
        assert_eq!(history.bytes(), 24);
        assert_eq!(history.pop_below(CommitTs(9)), None);
        assert_eq!(
            history.pop_below(CommitTs(20)).unwrap().surrogate,
            surrogate(1)
        );
        assert_eq!(history.pop_below(CommitTs(20)), None, "20 stands behind 30");
        assert_eq!(
            (history.floor(), history.oldest()),
            (CommitTs(10), Some(CommitTs(30)))
        );
        assert_eq!(history.bytes(), 16);
        assert_eq!(history.end_of(1), Some(CommitTs(30)));
        assert_eq!(
            (history.end_of(9), history.end_of(0)),
            (Some(CommitTs(30)), None)
        );
    }

    #[test]
    fn a_key_leads_to_its_deleted_rows() {
        let mut history = History::default();
        for (ts, s) in [(5, 2), (6, 3)] {
            let tombstone = Tombstone {
                key: b"k"[..].into(),
                location: Location::new(0, 64, 56, true),
            };
            history.push(CommitTs(ts), surrogate(s), Location::NONE, Some(tombstone));
        }
        assert_eq!(history.tombstones_of(b"k"), [surrogate(2), surrogate(3)]);
        assert_eq!(history.bytes(), 112);
        history.pop_below(CommitTs(5)).unwrap();
        assert_eq!(history.tombstones_of(b"k"), [surrogate(3)]);
        history.pop_below(CommitTs(6)).unwrap();
        assert!(history.tombstones_of(b"k").is_empty() && history.bytes() == 0);
    }
}
