//! The recently changed rows of a table, called U in the set algebra.
//!
//! Indexes hold only the latest applied version. A reader at snapshot `s` asks which rows have a
//! version above `s`, removes them from the answers of indexes, and tests their visible versions.
//! The versions of a row have ascending timestamps, so its newest one decides. A ranking that runs
//! over several turns asks which rows changed since a [`Mark`].

use std::collections::BTreeMap;

use nodedb_types::{CommitTs, Surrogate};

use crate::chunks::Chunks;
use crate::row_set::{BlockSet, RowSet};
use crate::store::ids::IdRun;

/// A position in a table's sequence of row changes. A reader uses it to ask which rows have changed since then.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Mark(u64);

/// A change of neighbouring rows of a block, mostly of one.
#[derive(Clone, Copy)]
struct Change {
    commit: CommitTs,
    /// The highest commit up to here, so that a reader finds where its changes begin although
    /// transactions over several shards may be applied after later ones.
    ceiling: CommitTs,
    mark: Mark,
    ids: IdRun,
}

/// Above this many changes a block keeps only the newest of each row.
const BLOCK_CHANGES: usize = 1 << 16;

/// Tracks the rows of a table that have changed since the oldest snapshot that is still in use.
#[derive(Default)]
pub struct Changes {
    /// In the order of recording.
    blocks: BTreeMap<u16, Chunks<Change>>,
    /// All of them in the order of recording; positions count from `first`.
    log: Chunks<(CommitTs, IdRun)>,
    first: u64,
    /// No change above this is known, so most readers need not look.
    newest: CommitTs,
    /// The newest change that was forgotten: it is unknown to readers below.
    floor: CommitTs,
}

impl Changes {
    /// Records that a row is written or deleted at `commit`. Call it before the row's versions or index entries change.
    pub fn record(&mut self, commit: CommitTs, surrogate: Surrogate) {
        self.record_run(commit, IdRun::one(surrogate));
    }

    /// Records that the commit at `commit` writes or deletes a run of rows with consecutive ids. The whole run takes only
    /// one entry in the list of changes.
    pub fn record_run(&mut self, commit: CommitTs, ids: IdRun) {
        let mark = self.mark();
        self.log.push((commit, ids));
        self.newest = self.newest.max(commit);
        let block = self.blocks.entry(ids.block()).or_default();
        push(block, commit, mark, ids);
        // Each change has a row of its own afterwards, so this happens every so many changes at most.
        if block.len() >= 2 * BLOCK_CHANGES {
            keep_newest(block);
        }
    }

    /// Returns a bookmark at the current end of the table's list of row changes. Pass it to `after` later to learn which
    /// rows have changed since.
    pub fn mark(&self) -> Mark {
        Mark(self.first + self.log.len() as u64)
    }

    /// Returns the rows of a block that were written or deleted after `snapshot`.
    pub fn since(&self, snapshot: CommitTs, block: u16) -> BlockSet {
        if self.newest <= snapshot {
            return BlockSet::new();
        }
        let Some(changes) = self.blocks.get(&block) else {
            return BlockSet::new();
        };
        let begin = changes.partition_point(|change| change.ceiling <= snapshot);
        let above = changes
            .iter_from(begin)
            .filter(|change| change.commit > snapshot);
        above.flat_map(|change| change.ids.lows()).collect()
    }

    /// Returns the number of the first block of 65,536 row ids that has a row written or deleted after `snapshot`. The
    /// search starts at block `from`.
    pub fn next_block(&self, snapshot: CommitTs, from: u16) -> Option<u16> {
        if self.newest <= snapshot {
            return None;
        }
        let above = |changes: &Chunks<Change>| {
            changes
                .back()
                .is_some_and(|change| change.ceiling > snapshot)
        };
        let mut blocks = self.blocks.range(from..);
        blocks
            .find(|(_, changes)| above(changes))
            .map(|(block, _)| *block)
    }

    /// Returns the rows whose changes were recorded since `mark` was taken, whatever their commit timestamps. Changes that
    /// [`Changes::trim`] has discarded are left out. A reader whose snapshot is still valid does not need them.
    pub fn after(&self, mark: Mark) -> RowSet {
        let skip = (mark.0.saturating_sub(self.first) as usize).min(self.log.len());
        let rows = self.log.iter_from(skip);
        let rows = rows.flat_map(|(_, ids)| ids.iter());
        rows.map(Surrogate::get).collect()
    }

    /// The newest commit that has been recorded, even if it was forgotten since.
    pub fn newest(&self) -> CommitTs {
        self.newest
    }

    /// The number of entries in the table's list of recent row changes. `trim` reduces it.
    pub fn remembered(&self) -> usize {
        self.log.len()
    }

    /// The oldest snapshot for which this tracker can still tell which rows have changed since. Earlier changes have been
    /// discarded.
    pub fn floor(&self) -> CommitTs {
        self.floor
    }

    /// Forgets up to `max` row changes that were committed at or before `oldest`. Returns true if more may be left. It
    /// raises [`Changes::floor`], so that a query that would need a forgotten change fails.
    pub fn trim(&mut self, oldest: CommitTs, max: usize) -> bool {
        for _ in 0..max {
            match self.log.front() {
                Some((commit, ids)) if *commit <= oldest => {
                    let block = ids.block();
                    self.floor = self.floor.max(*commit);
                    self.log.pop_front();
                    self.forget(block, Mark(self.first));
                    self.first += 1;
                }
                _ => return false,
            }
        }
        true
    }

    /// Takes the change at `mark` out of its block, where it is the oldest if it is still there.
    fn forget(&mut self, block: u16, mark: Mark) {
        let Some(changes) = self.blocks.get_mut(&block) else {
            return;
        };
        if changes.front().is_some_and(|change| change.mark == mark) {
            changes.pop_front();
        }
        if changes.is_empty() {
            self.blocks.remove(&block);
        }
    }

    /// Bytes held on the heap, roughly.
    pub fn heap_bytes(&self) -> usize {
        let each = size_of::<(CommitTs, IdRun)>() + size_of::<Change>();
        self.log.len() * each
    }
}

fn push(block: &mut Chunks<Change>, commit: CommitTs, mark: Mark, ids: IdRun) {
    let ceiling = block.back().map_or(commit, |last| last.ceiling.max(commit));
    block.push(Change {
        commit,
        ceiling,
        mark,
        ids,
    });
}

/// Of the changes of one row only the newest is needed: a row is in U when that lies above the
/// snapshot.
fn keep_newest(block: &mut Chunks<Change>) {
    let mut seen = BlockSet::new();
    let mut kept = Vec::new();
    while let Some(change) = block.pop() {
        let before = seen.len();
        change.ids.lows().for_each(|low| _ = seen.insert(low));
        if seen.len() > before {
            kept.push(change);
        }
    }
    for change in kept.into_iter().rev() {
        push(block, change.commit, change.mark, change.ids);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn row(raw: u32) -> Surrogate {
        Surrogate::new(raw).unwrap()
    }

    fn ids(set: &BlockSet) -> Vec<u16> {
        set.iter().collect()
    }

    #[test]
    fn readers_see_what_lies_above_their_snapshot() {
        let mut changes = Changes::default();
        changes.record(CommitTs(10), row(1));
        // A transaction over several shards may be applied after a later one.
        changes.record(CommitTs(8), row(2));
        changes.record(CommitTs(12), row(0x2_0001));
        assert_eq!(ids(&changes.since(CommitTs(9), 0)), [1]);
        assert_eq!(ids(&changes.since(CommitTs(7), 0)), [1, 2]);
        assert!(changes.since(CommitTs(12), 2).is_empty());
        assert_eq!(changes.next_block(CommitTs(10), 0), Some(2));
        assert_eq!(changes.next_block(CommitTs(7), 0), Some(0));
        assert_eq!(changes.next_block(CommitTs(7), 1), Some(2));
        assert_eq!(changes.next_block(CommitTs(7), 3), None);
    }

    #[test]
    fn marks_and_trims() {
        let mut changes = Changes::default();
        changes.record(CommitTs(1), row(1));
        let mark = changes.mark();
        changes.record(CommitTs(2), row(2));
        changes.record(CommitTs(3), row(1));
        assert!(changes.after(mark).iter().eq([1, 2]));
        assert!(!changes.trim(CommitTs(2), 10));
        // The newer change of row 1 outlives its older one.
        assert_eq!(ids(&changes.since(CommitTs(0), 0)), [1]);
        assert!(changes.after(mark).iter().eq([1]));
        assert_eq!(changes.floor(), CommitTs(2));
        assert!(changes.trim(CommitTs(3), 1));
        assert!(!changes.trim(CommitTs(3), 1));
        assert_eq!(changes.next_block(CommitTs(0), 0), None);
        assert!(changes.after(changes.mark()).is_empty());
    }
    proptest! {
        #[test]
        fn equal_to_a_plain_list(
            steps in prop::collection::vec((1u64..60, 1u32..9, 0u32..3, 0u16..3), 1..80),
            trims in prop::collection::vec((0u64..60, 0usize..20), 0..4),
            compact in any::<bool>(),
            mark in 0usize..80,
        ) {
            let mut changes = Changes::default();
            let mut list: Vec<(u64, u32)> = Vec::new();
            let mut at = None;
            for (n, (commit, low, block, more)) in steps.into_iter().enumerate() {
                if n == mark {
                    at = Some((changes.mark(), list.len()));
                }
                let ids = IdRun::new(row(block << 16 | low), more);
                // Versions of one row ascend.
                let newest = list.iter().filter(|(_, id)| ids.iter().any(|own| own.get() == *id)).map(|(ts, _)| *ts).max();
                let commit = commit.max(newest.unwrap_or(0) + 1);
                changes.record_run(CommitTs(commit), ids);
                list.extend(ids.iter().map(|id| (commit, id.get())));
            }
            if let Some((mark, from)) = at {
                let after: RowSet = list[from..].iter().map(|(_, id)| *id).collect();
                prop_assert_eq!(changes.after(mark), after);
            }
            if compact {
                changes.blocks.values_mut().for_each(keep_newest);
            }
            let mut oldest = 0;
            for (ts, max) in trims {
                oldest = oldest.max(ts);
                changes.trim(CommitTs(oldest), max);
            }
            for snapshot in oldest..62 {
                for block in 0..3u16 {
                    let above = list.iter().filter(|(ts, id)| *ts > snapshot && (id >> 16) as u16 == block);
                    let above: BlockSet = above.map(|(_, id)| *id as u16).collect();
                    let next = list.iter().filter(|(ts, id)| *ts > snapshot && (id >> 16) as u16 >= block);
                    let next = next.map(|(_, id)| (id >> 16) as u16).min();
                    prop_assert_eq!(changes.since(CommitTs(snapshot), block), above);
                    prop_assert_eq!(changes.next_block(CommitTs(snapshot), block), next);
                }
            }
        }
    }

    #[test]
    fn a_row_written_again_and_again_takes_bounded_room() {
        let mut changes = Changes::default();
        for ts in 1..=(2 * BLOCK_CHANGES as u64 + 10) {
            changes.record(CommitTs(ts), row(7));
        }
        assert!(changes.blocks[&0].len() <= 11);
        assert_eq!(ids(&changes.since(CommitTs(5), 0)), [7]);
        changes.trim(CommitTs(u64::MAX), usize::MAX);
        assert!(changes.blocks.is_empty() && changes.log.is_empty());
    }
}
