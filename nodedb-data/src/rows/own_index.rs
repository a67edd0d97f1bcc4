//! An in-memory index over the rows that one open transaction has written in one table on one shard.
//!
//! The table's indexes have only committed rows. Without this one, each query would test every row that its transaction
//! has written. It mirrors the primary key or one ordered index. The first query that can use it builds it. A write only
//! marks its row as stale, and the next query indexes that row again.
//!
//! A *covered* row has an entry for its committed version and for each uncommitted one, so the index serves all statements
//! and cursors of the transaction. It only rules rows out: a covered row with no entry in a range does not match that
//! range. All other rows are tested as usual, so any row may stay uncovered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::plan::Direction;
use nodedb_types::CommitTs;

use crate::row_set::RowSet;

/// The memory of an entry in addition to its key, in bytes.
const ENTRY_BYTES: usize = 128;

/// An entry of an [`OwnIndex`]: an encoded key and a row id.
pub type OwnEntry = (Rc<[u8]>, u32);

/// An index over the rows that an open transaction has written. It lets a query skip most of these rows.
pub struct OwnIndex {
    entries: BTreeSet<OwnEntry>,
    by_row: BTreeMap<u32, Vec<Rc<[u8]>>>,
    covered: RowSet,
    /// The rows that were written or rolled back since they were indexed.
    stale: RowSet,
    /// The latest commit timestamp of an indexed version. An older snapshot may see a version that has no entry.
    committed_max: CommitTs,
    generation: u64,
    bytes: usize,
    account: Arc<MemoryAccount>,
    /// The peak of `bytes`.
    memory: Charge,
}

fn bytes_of(keys: &[Rc<[u8]>]) -> usize {
    keys.iter().map(|key| key.len() + ENTRY_BYTES).sum()
}

impl OwnIndex {
    /// Creates an empty index in which the `stale` rows wait to be indexed. Its memory is charged to `account`.
    pub fn new(stale: RowSet, account: &Arc<MemoryAccount>) -> OwnIndex {
        OwnIndex {
            entries: BTreeSet::new(),
            by_row: BTreeMap::new(),
            covered: RowSet::new(),
            stale,
            committed_max: CommitTs::default(),
            generation: 0,
            bytes: 0,
            account: account.clone(),
            memory: Charge::new(account.clone()),
        }
    }

    /// A number that changes whenever the index does. A search over several turns is valid only if it stays the same.
    pub fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the rows whose visible version is sure to have an entry. Returns `None` if `snapshot` is too old for that.
    pub fn covered(&self, snapshot: CommitTs) -> Option<&RowSet> {
        (self.committed_max <= snapshot).then_some(&self.covered)
    }

    /// Records that the versions of a row have changed.
    pub fn mark_stale(&mut self, id: u32) {
        self.generation += 1;
        self.covered.remove(id);
        self.stale.insert(id);
    }

    /// Removes the entries of one stale row and returns its id. The row stays uncovered unless it is inserted again.
    pub fn take_stale(&mut self) -> Option<u32> {
        let id = self.stale.next_after(None)?;
        self.stale.remove(id);
        self.remove(id);
        Some(id)
    }

    fn remove(&mut self, id: u32) {
        self.generation += 1;
        self.covered.remove(id);
        let keys = self.by_row.remove(&id).unwrap_or_default();
        self.bytes -= bytes_of(&keys);
        for key in keys {
            self.entries.remove(&(key, id));
        }
    }

    /// Adds the keys of all versions of a row. `committed` is the timestamp of its committed version. The row is left out
    /// if the index would take more than an eighth of the free memory, which the statements need more urgently.
    pub fn insert(&mut self, id: u32, mut keys: Vec<Rc<[u8]>>, committed: CommitTs) {
        keys.dedup();
        let bytes = self.bytes + bytes_of(&keys);
        let more = bytes.saturating_sub(self.memory.bytes());
        if bytes > self.account.free() / 8 || self.memory.add(more).is_err() {
            return;
        }
        self.generation += 1;
        self.bytes = bytes;
        self.committed_max = self.committed_max.max(committed);
        self.covered.insert(id);
        self.entries
            .extend(keys.iter().map(|key| (key.clone(), id)));
        let before = self.by_row.insert(id, keys);
        debug_assert!(before.is_none(), "a row is taken out before it is indexed");
    }

    /// Removes the entries of one row, so that a large index can be freed in steps. Returns false if the index is empty.
    pub fn drop_some(&mut self) -> bool {
        let last = self.by_row.last_key_value().map(|(id, _)| *id);
        last.inspect(|id| self.remove(*id)).is_some()
    }

    /// Iterates over the entries in the given direction, starting at `from`.
    pub fn walk(
        &self,
        from: Bound<OwnEntry>,
        direction: Direction,
    ) -> impl Iterator<Item = &OwnEntry> {
        let mut range = self.entries.range(match direction {
            Direction::Ascending => (from, Bound::Unbounded),
            Direction::Descending => (Bound::Unbounded, from),
        });
        std::iter::from_fn(move || match direction {
            Direction::Ascending => range.next(),
            Direction::Descending => range.next_back(),
        })
    }
}
