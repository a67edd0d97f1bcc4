//! Tells whether a commit has moved a row to another key or partition.
//!
//! A core sees such a move as a deletion and an insertion. A query that locks rows on demand must skip a deleted row, but
//! not a moved one. So each commit marks the rows that it moves, from before they are visible until it has ended.
//!
//! A deletion and an insertion of one key in one transaction look like an update. `WHERE CURRENT OF` must not take the new
//! row for the old one. So the commit also marks such keys, in slots of their own.
//!
//! The marks are a hash table of a fixed size without keys (B1). A row has two slots: its own and that of its table. A move
//! is never missed. A collision can report one for another row of a table whose rows have moved since the snapshot, which
//! costs a retry or a serialization failure. All workers share the table, and take no lock for it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use nodedb_bridge::clock::Clock;
use nodedb_bridge::plan::{Expected, RowWrite, StagedRow};
use nodedb_planner::plan::Command;
use nodedb_types::{CollectionId, CommitTs, Surrogate};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The number of slots for rows. They take 256 KiB.
const ROW_SLOTS: usize = 16_384;
/// The number of slots for tables, which follow those for rows.
const TABLE_SLOTS: usize = 1024;
/// The number of slots for moves. As many follow for reused keys.
const MOVE_SLOTS: usize = ROW_SLOTS + TABLE_SLOTS;

#[derive(Default)]
struct Slot {
    /// The number of running commits that have marked it.
    commits: AtomicU32,
    /// No commit that has marked it and ended has a later timestamp than this.
    ended: AtomicU64,
}

/// The marks of all commits of a node.
pub struct Moves(Box<[Slot]>);

/// The slots of the rows that one transaction moves, and of the keys that it reuses.
#[derive(Default)]
pub struct Marks {
    slots: BTreeSet<usize>,
    /// The slots of the keys that it has deleted. Only an insertion marks them.
    deleted: BTreeSet<[usize; 2]>,
}

/// Keeps the marks of a running commit. Drop it when the commit has ended.
pub struct MovesGuard<'a> {
    moves: &'a Moves,
    clock: &'a Clock,
    marks: Marks,
}

fn slot_of_table(table: CollectionId) -> usize {
    ROW_SLOTS + xxh3_64(&table.0.to_le_bytes()) as usize % TABLE_SLOTS
}

fn slots_of(table: CollectionId, row: Surrogate) -> [usize; 2] {
    let id = (u64::from(table.0) << 32) | u64::from(row.get());
    let own = xxh3_64(&id.to_le_bytes()) as usize % ROW_SLOTS;
    [own, slot_of_table(table)]
}

fn slots_of_key(table: CollectionId, key: &[u8]) -> [usize; 2] {
    let own = xxh3_64_with_seed(key, u64::from(table.0)) as usize % ROW_SLOTS;
    [own, slot_of_table(table)].map(|at| MOVE_SLOTS + at)
}

impl Marks {
    /// Adds a row that leaves `table` for another partition, or gets another key.
    pub fn add(&mut self, table: CollectionId, row: Surrogate) {
        self.slots.extend(slots_of(table, row));
    }

    /// Adds those rows of one write that change their keys. Each is a deletion followed by an insertion. A `MERGE` that
    /// deletes one row and inserts the next cannot be told from that.
    pub fn add_staged(&mut self, table: CollectionId, rows: &[StagedRow]) {
        for (old, new) in rows.iter().zip(rows.iter().skip(1)) {
            if let (None, Expected::Version { surrogate, .. }) = (&old.row, old.expected)
                && new.expected == Expected::Absent
            {
                self.add(table, surrogate);
            }
        }
        for row in rows {
            if row.row.is_none() {
                self.deleted.insert(slots_of_key(table, &row.key));
            } else if row.expected == Expected::Absent {
                self.add_insertion(table, &row.key);
            }
        }
    }

    /// Adds the rows of a write by key, on which the cores decide.
    pub fn add_keyed(&mut self, table: CollectionId, kind: Command, rows: &[RowWrite]) {
        for row in rows {
            match kind {
                Command::Delete => _ = self.deleted.insert(slots_of_key(table, &row.key)),
                Command::Update => {}
                _ => self.add_insertion(table, &row.key),
            }
        }
    }

    /// Adds a load, which may reuse any key that was deleted from `table`.
    pub fn add_load(&mut self, table: CollectionId) {
        let of_table = MOVE_SLOTS + slot_of_table(table);
        let deleted = self.deleted.iter().filter(|own| own[1] == of_table);
        self.slots.extend(deleted.flatten());
    }

    fn add_insertion(&mut self, table: CollectionId, key: &[u8]) {
        if !self.deleted.is_empty() {
            let reused = self.deleted.take(&slots_of_key(table, key));
            self.slots.extend(reused.into_iter().flatten());
        }
    }
}

impl Default for Moves {
    fn default() -> Moves {
        let slots = std::iter::repeat_with(Slot::default);
        Moves(slots.take(2 * MOVE_SLOTS).collect())
    }
}

impl Moves {
    /// Sets the marks of a commit. Call it before the commit can become visible.
    #[must_use]
    pub fn announce<'a>(&'a self, marks: Marks, clock: &'a Clock) -> MovesGuard<'a> {
        for at in &marks.slots {
            self.0[*at].commits.fetch_add(1, SeqCst);
        }
        MovesGuard {
            moves: self,
            clock,
            marks,
        }
    }

    /// Whether a commit that `snapshot` does not see may have moved a row that it sees.
    pub fn may_have_moved(&self, table: CollectionId, row: Surrogate, snapshot: CommitTs) -> bool {
        self.are_marked(slots_of(table, row), snapshot)
    }

    /// Whether a commit that `snapshot` does not see may have deleted the row with this key, and given the key to another.
    pub fn may_be_reused(&self, table: CollectionId, key: &[u8], snapshot: CommitTs) -> bool {
        self.are_marked(slots_of_key(table, key), snapshot)
    }

    fn are_marked(&self, slots: [usize; 2], snapshot: CommitTs) -> bool {
        slots.into_iter().all(|at| {
            let slot = &self.0[at];
            // A commit sets `ended` before it leaves `commits`, so they are read in the opposite order.
            slot.commits.load(SeqCst) > 0 || slot.ended.load(SeqCst) > snapshot.0
        })
    }
}

impl Drop for MovesGuard<'_> {
    fn drop(&mut self) {
        for at in &self.marks.slots {
            let slot = &self.moves.0[*at];
            slot.ended.fetch_max(self.clock.now().0, SeqCst);
            let before = slot.commits.fetch_sub(1, SeqCst);
            assert!(before > 0, "a commit ends once");
        }
    }
}
