//! Tells whether a commit has moved a row to another key or partition.
//!
//! A core sees such a move as a deletion and an insertion. A query that locks rows on demand must skip a deleted row, but
//! not a moved one. So each commit marks the rows that it moves, from before they are visible until it has ended.
//!
//! The marks are a hash table of a fixed size without keys (B1). A row has two slots: its own and that of its table. A move
//! is never missed. A collision can report one for another row of a table whose rows have moved since the snapshot, which
//! costs a retry or a serialization failure. All workers share the table, and take no lock for it.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use nodedb_bridge::clock::Clock;
use nodedb_bridge::plan::{Expected, StagedRow};
use nodedb_types::{CollectionId, CommitTs, Surrogate};
use xxhash_rust::xxh3::xxh3_64;

/// The number of slots for rows. They take 256 KiB.
const ROW_SLOTS: usize = 16_384;
/// The number of slots for tables, which follow those for rows.
const TABLE_SLOTS: usize = 1024;

#[derive(Default)]
struct Slot {
    /// The number of running commits that have marked it.
    commits: AtomicU32,
    /// No commit that has marked it and ended has a later timestamp than this.
    ended: AtomicU64,
}

/// The marks of all commits of a node.
pub struct Moves(Box<[Slot]>);

/// The slots of the rows that one transaction moves.
#[derive(Default)]
pub struct Marks(BTreeSet<usize>);

/// Keeps the marks of a running commit. Drop it when the commit has ended.
pub struct MovesGuard<'a> {
    moves: &'a Moves,
    clock: &'a Clock,
    marks: Marks,
}

fn slots_of(table: CollectionId, row: Surrogate) -> [usize; 2] {
    let slot = |id: u64, slots: usize| (xxh3_64(&id.to_le_bytes()) % slots as u64) as usize;
    let table = u64::from(table.0);
    [
        slot((table << 32) | u64::from(row.get()), ROW_SLOTS),
        ROW_SLOTS + slot(table, TABLE_SLOTS),
    ]
}

impl Marks {
    /// Adds a row that leaves `table` for another partition, or gets another key.
    pub fn add(&mut self, table: CollectionId, row: Surrogate) {
        self.0.extend(slots_of(table, row));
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
    }
}

impl Default for Moves {
    fn default() -> Moves {
        let slots = std::iter::repeat_with(Slot::default);
        Moves(slots.take(ROW_SLOTS + TABLE_SLOTS).collect())
    }
}

impl Moves {
    /// Sets the marks of a commit. Call it before the commit can become visible.
    #[must_use]
    pub fn announce<'a>(&'a self, marks: Marks, clock: &'a Clock) -> MovesGuard<'a> {
        for at in &marks.0 {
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
        slots_of(table, row).into_iter().all(|at| {
            let slot = &self.0[at];
            // A commit sets `ended` before it leaves `commits`, so they are read in the opposite order.
            slot.commits.load(SeqCst) > 0 || slot.ended.load(SeqCst) > snapshot.0
        })
    }
}

impl Drop for MovesGuard<'_> {
    fn drop(&mut self) {
        for at in &self.marks.0 {
            let slot = &self.moves.0[*at];
            slot.ended.fetch_max(self.clock.now().0, SeqCst);
            let before = slot.commits.fetch_sub(1, SeqCst);
            assert!(before > 0, "a commit ends once");
        }
    }
}
