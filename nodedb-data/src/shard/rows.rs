//! Implements the set queries' `Rows` interface for a table.

use std::cell::RefCell;
use std::ops::Bound;
use std::sync::Arc;
use std::task::{Poll, ready};

use nodedb_bridge::expression::Bounds;
use nodedb_bridge::plan::Direction;
use nodedb_types::{Collection, CommitTs, IndexId, Result, ShardId, Surrogate, row};

use super::table::Table;
use crate::index::SharedIndex;
use crate::pace::{BLOCK_OPERATION, CELLS_PER_UNIT, INDEX_STEP, ROW_SCANNED, Turn};
use crate::row_set::{BlockSet, RowSet};
use crate::rows::{KeyCursor, Mark, PREFETCHED_ROWS, Rows, Version, poll_next};
use crate::store::buffer_pool::PendingRead;
use crate::store::columns::scan::{ColumnBatch, ScanColumn, Zone};
use crate::store::key_index::{RangeCursor, RangeStep};
use crate::store::row_log::{Location, RowLog};

impl Rows for Table {
    fn shard(&self) -> ShardId {
        self.shard
    }

    fn collection(&self) -> Arc<Collection> {
        Table::collection(self)
    }

    fn row_log(&self) -> Option<&RefCell<RowLog>> {
        Some(&self.log)
    }

    fn index(&self, index: IndexId) -> Option<SharedIndex> {
        self.find_index(index).map(|i| i.method)
    }

    fn rows_alive(&self) -> u64 {
        self.rows()
    }

    fn alive(&self, block: u16) -> BlockSet {
        self.alive
            .borrow()
            .block(block)
            .cloned()
            .unwrap_or_default()
    }

    fn alive_among(&self, block: u16, mut rows: BlockSet) -> BlockSet {
        rows.intersect(self.alive.borrow().block(block).unwrap_or(&BlockSet::new()));
        rows
    }

    fn page_on_disk(&self, id: u32) -> Option<u32> {
        let location = self.locations.borrow().get(Surrogate::new(id)?);
        self.log.borrow().segment_on_disk(location)
    }

    fn prefetch(&self, ids: &[u32]) {
        if !matches!(ids, [first, .., last] if first.abs_diff(*last) as usize > 4 * ids.len()) {
            return;
        }
        let (locations, log) = (self.locations.borrow(), self.log.borrow());
        let rows = ids.iter().filter_map(|id| Surrogate::new(*id));
        rows.clone().for_each(|row| locations.prefetch(row));
        rows.for_each(|row| log.prefetch(locations.get(row)));
    }

    fn next_alive_block(&self, from: u16) -> Option<u16> {
        self.alive.borrow().next_block(from)
    }

    fn changed_since(&self, snapshot: CommitTs, block: u16) -> Result<BlockSet> {
        self.check_snapshot(snapshot)?;
        Ok(self.changes.borrow().since(snapshot, block))
    }

    fn next_changed_block(&self, snapshot: CommitTs, from: u16) -> Result<Option<u16>> {
        self.check_snapshot(snapshot)?;
        Ok(self.changes.borrow().next_block(snapshot, from))
    }

    fn mark(&self) -> Mark {
        self.changes.borrow().mark()
    }

    fn changed_after(&self, mark: Mark, snapshot: CommitTs) -> Result<RowSet> {
        self.check_snapshot(snapshot)?;
        Ok(self.changes.borrow().after(mark))
    }

    fn poll_read(
        &self,
        surrogate: Surrogate,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<()>,
    ) -> Poll<Result<bool>> {
        ready!(reading.poll(turn.waker))?;
        loop {
            self.check_snapshot(snapshot)?;
            let seen = self.visible_from(surrogate, snapshot, &mut reading.at, |version| {
                see(Version {
                    row: version.row,
                    key: version.key,
                    surrogate,
                    version: version.commit_ts,
                    birth: version.birth,
                })
            });
            match seen {
                Ok(Some(seen)) => return Poll::Ready(seen.map(|()| true)),
                Ok(None) => return Poll::Ready(Ok(false)),
                Err(miss) => ready!(reading.poll_fetch(miss, turn.waker))?,
            }
        }
    }

    fn poll_each(
        &self,
        ids: &[u32],
        done: &mut usize,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<bool>,
    ) -> Poll<Result<()>> {
        ready!(reading.poll(turn.waker))?;
        loop {
            // Otherwise it is in the middle of a row's history.
            if reading.at.is_none() {
                match self.see_newest(ids, done, snapshot, turn, see)? {
                    WalkEnd::Over => return Poll::Ready(Ok(())),
                    WalkEnd::Paused => return Poll::Pending,
                    WalkEnd::Stopped => {}
                }
            }
            let goes_on = ready!(poll_next(self, ids[*done], snapshot, reading, turn, see))?;
            *done += 1;
            if !goes_on {
                return Poll::Ready(Ok(()));
            }
            if !turn.spend(ROW_SCANNED) {
                return Poll::Pending;
            }
        }
    }

    fn poll_columns(
        &self,
        ids: &[u32],
        wanted: &mut [ScanColumn],
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<ColumnBatch>>> {
        let Some(columns) = &self.columns else {
            return Poll::Ready(Ok(None));
        };
        ready!(reading.poll(turn.waker))?;
        loop {
            self.check_snapshot(snapshot)?;
            let found = columns.borrow().read_many(
                ids,
                wanted,
                &self.locations.borrow(),
                self.added.borrow().as_deref(),
            );
            match found {
                Ok(Ok(stretch)) => {
                    let cells = stretch
                        .iter()
                        .map(|stretch| stretch.rows * (1 + wanted.len()));
                    turn.budget
                        .spend(1 + (cells.sum::<usize>() / CELLS_PER_UNIT) as u32);
                    return Poll::Ready(Ok(stretch));
                }
                Ok(Err(failure)) => return Poll::Ready(Err(failure)),
                Err(miss) => ready!(reading.poll_fetch(miss, turn.waker))?,
            }
        }
    }

    fn poll_pruned(
        &self,
        ids: &[u32],
        bounds: &[Bounds],
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<usize>> {
        let Some(columns) = &self.columns else {
            return Poll::Ready(Ok(0));
        };
        ready!(reading.poll(turn.waker))?;
        loop {
            self.check_snapshot(snapshot)?;
            let locations = self.locations.borrow();
            let counted = columns.borrow().count_pruned(ids, bounds, &locations);
            drop(locations);
            match counted {
                Ok(rows) => {
                    turn.budget.spend(BLOCK_OPERATION);
                    return Poll::Ready(Ok(rows));
                }
                Err(miss) => ready!(reading.poll_fetch(miss, turn.waker))?,
            }
        }
    }

    fn poll_zones(
        &self,
        ids: &[u32],
        column: usize,
        snapshot: CommitTs,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<Zone>>> {
        let Some(columns) = &self.columns else {
            return Poll::Ready(Ok(vec![Zone::unknown(ids.len())]));
        };
        ready!(reading.poll(turn.waker))?;
        loop {
            self.check_snapshot(snapshot)?;
            let found = columns
                .borrow()
                .zones(ids, column, &self.locations.borrow());
            match found {
                Ok(zones) => {
                    debug_assert!(!zones.is_empty(), "the first row is in a zone");
                    turn.budget.spend(BLOCK_OPERATION * zones.len() as u32);
                    return Poll::Ready(Ok(zones));
                }
                Err(miss) => ready!(reading.poll_fetch(miss, turn.waker))?,
            }
        }
    }

    fn poll_find(
        &self,
        key: &[u8],
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<Surrogate>>> {
        ready!(reading.poll(turn.waker))?;
        loop {
            match self.surrogate_of(key) {
                Ok(found) => {
                    turn.budget.examine(1);
                    return Poll::Ready(Ok(found));
                }
                Err(miss) => ready!(reading.poll_fetch(miss, turn.waker))?,
            }
        }
    }

    fn poll_ranges(
        &self,
        cursor: &mut RangeCursor,
        step: &mut RangeStep<'_>,
        reading: &mut PendingRead,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        debug_assert!(self.has_key(), "the key index has all rows");
        ready!(reading.poll(turn.waker))?;
        loop {
            let keys = self.keys.borrow();
            let scanned = keys.scan_ranges(&self.pages.borrow(), cursor, step);
            drop(keys);
            match scanned {
                Ok(()) => return Poll::Ready(Ok(())),
                Err(miss) => ready!(reading.poll_fetch(miss, turn.waker))?,
            }
        }
    }

    fn poll_keys(
        &self,
        cursor: &mut KeyCursor,
        max: usize,
        entries: &mut Vec<(Box<[u8]>, Surrogate)>,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        ready!(cursor.reading.poll(turn.waker))?;
        let ascending = cursor.direction == Direction::Ascending;
        let mut found = Vec::new();
        loop {
            let from = cursor
                .after
                .as_deref()
                .map_or(Bound::Unbounded, Bound::Excluded);
            let scanned = self.scan(from, ascending, max, &mut found);
            match scanned {
                Ok(()) => break,
                Err(miss) => ready!(cursor.reading.poll_fetch(miss, turn.waker))?,
            }
        }
        if let Some((last, _)) = found.last() {
            cursor.after = Some(last.clone());
        }
        turn.budget.examine(found.len() as u64);
        turn.budget.spend(INDEX_STEP * found.len() as u32);
        entries.extend(
            found
                .into_iter()
                .filter_map(|(key, id)| Some((key, Surrogate::new(id)?))),
        );
        Poll::Ready(Ok(()))
    }
}

/// Why a walk over newest versions has ended.
enum WalkEnd {
    /// All rows were seen, or no more are wanted.
    Over,
    /// The turn is.
    Paused,
    /// The next row needs more than its newest version, or that is not in memory.
    Stopped,
}

impl Table {
    /// Shows the newest versions of rows as long as the snapshot sees them and they are in memory.
    fn see_newest(
        &self,
        ids: &[u32],
        done: &mut usize,
        snapshot: CommitTs,
        turn: &Turn<'_>,
        see: &mut dyn FnMut(Version<'_>) -> Result<bool>,
    ) -> Result<WalkEnd> {
        self.check_snapshot(snapshot)?;
        let (locations, log) = (self.locations.borrow(), self.log.borrow());
        let (mut finder, mut reader) = (locations.finder(), log.reader());
        let added = self.added.borrow();
        for id in ids.iter().skip(*done) {
            if done.is_multiple_of(PREFETCHED_ROWS) {
                Rows::prefetch(self, &ids[*done..ids.len().min(*done + PREFETCHED_ROWS)]);
            }
            let surrogate = Surrogate::new(*id);
            let location = surrogate.map_or(Location::NONE, |surrogate| finder.get(surrogate));
            if location.is_none() || location.is_deletion() {
                return Ok(WalkEnd::Stopped);
            }
            let Ok(version) = reader.read(location) else {
                return Ok(WalkEnd::Stopped);
            };
            debug_assert_eq!(version.surrogate.get(), *id, "a location names its own row");
            if version.commit_ts > snapshot {
                return Ok(WalkEnd::Stopped);
            }
            let seen = Version {
                row: version.row,
                key: version.key,
                surrogate: version.surrogate,
                version: version.commit_ts,
                birth: version.birth,
            };
            let goes_on = match &*added {
                None => see(seen)?,
                Some(added) => see(Version {
                    row: &row::extended(seen.row, added),
                    ..seen
                })?,
            };
            *done += 1;
            if !goes_on {
                return Ok(WalkEnd::Over);
            }
            if !turn.spend(ROW_SCANNED) {
                return Ok(WalkEnd::Paused);
            }
        }
        Ok(WalkEnd::Over)
    }
}
