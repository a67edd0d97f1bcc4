//! Answers a seek in one step, without sets of row ids and without Arrow.
//!
//! The shards are searched one after another. Each group keeps its best rows so far, so a later shard stops as soon as
//! its rows can no longer be among them. Indexes hold only the newest versions. So the entries of rows that changed
//! after the snapshot, or in the statement's transaction, are skipped, and their visible versions are tested instead.
//!
//! Rows are read a few at a time, also across ranges, so that their cache misses overlap.
//!
//! The step has a fixed limit of work (P2). Beyond it, at a page miss and at any failure, the seek is declined. A set
//! query then finds the rows or reports the failure.

use std::ops::Bound;
use std::task::Waker;

use nodedb_bridge::op::key_ranges;
use nodedb_bridge::op::seek::{
    ByteRange, FoundRow, SEEK_BYTES_MAX, SEEK_ROWS_MAX, Seek, SeekColumn, SeekRange, SeekRows,
};
use nodedb_bridge::plan::{CommandNumber, Direction};
use nodedb_types::row::RowView;
use nodedb_types::{CommitTs, Surrogate};

use crate::index::DynIndexMethod;
use crate::index::step::{Step, Stop, paced};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP, OVERDRAFT_MAX, ROW_READ, Turn};
use crate::rows::{PREFETCHED_ROWS, Rows, Version};
use crate::shard::own::OwnRows;
use crate::shard::table::Table;
use crate::store::buffer_pool::PendingRead;
use crate::store::node::compare;
use crate::store::row_log::Location;

/// The most work of one seek on one core.
const UNITS_MAX: u32 = 5000;
const _: () = assert!(UNITS_MAX < OVERDRAFT_MAX, "a seek is one step");
/// Units for finding the start of a range.
const SEARCH_UNITS: u32 = 5;
/// Units for reading a changed row and computing its index entry.
const CHANGED_UNITS: u32 = 8;
/// Bytes of a value that are copied for a unit, and that are encoded as a key.
const BYTES_PER_UNIT: usize = 128;
const KEY_BYTES_PER_UNIT: usize = 16;
/// Ranges that a changed row is compared with for a unit.
const RANGES_PER_UNIT: usize = 8;
/// The most rows of a range that are found before its first one is read.
const FIRST_AHEAD_MAX: u32 = 8;
/// The room that a reply begins with.
const FIRST_BYTES: usize = 2048;
const FIRST_ROWS: usize = 32;

/// Rows of one shard that were found in an index and are not read yet, in the order of their ranges.
#[derive(Default)]
struct Queue<'a> {
    ids: [u32; PREFETCHED_ROWS],
    ranges: [Option<&'a SeekRange>; PREFETCHED_ROWS],
    len: usize,
}

impl<'a> Queue<'a> {
    /// Adds a row. Returns true if the queue is full now.
    fn push(&mut self, range: &'a SeekRange, id: u32) -> bool {
        (self.ids[self.len], self.ranges[self.len]) = (id, Some(range));
        self.len += 1;
        self.len == PREFETCHED_ROWS
    }
}

/// The state of one seek on one core.
pub(super) struct Search<'a> {
    seek: &'a Seek,
    snapshot: CommitTs,
    pub found: SeekRows,
    /// The work so far.
    pub units: u32,
    /// The number of keys that were looked up, of index entries that were visited, and of rows that were read.
    pub examined: u64,
}

impl<'a> Search<'a> {
    /// Begins a search whose rows go into `found`, which must be empty.
    pub(super) fn new(seek: &'a Seek, snapshot: CommitTs, found: SeekRows) -> Search<'a> {
        assert!(found.rows.is_empty(), "an answer begins without rows");
        Search {
            seek,
            snapshot,
            found,
            units: 0,
            examined: 0,
        }
    }

    fn pay(&mut self, units: usize) -> Step<()> {
        if self.units as usize + units > UNITS_MAX as usize {
            return Err(Stop::Spent);
        }
        self.units += units as u32;
        Ok(())
    }

    /// Looks up whole primary keys in one shard. `own` has the rows of the statement's transaction, and the number of
    /// the statement.
    pub(super) fn keys(
        &mut self,
        table: &Table,
        own: Option<(&OwnRows, CommandNumber)>,
    ) -> Step<()> {
        let seek = self.seek;
        table.check_snapshot(self.snapshot)?;
        let mut queue = Queue::default();
        for range in seek.ranges_of(table.shard) {
            self.pay(SEARCH_UNITS as usize)?;
            self.examined += 1;
            let key = seek.low(range.bounds);
            if let Some(written) = own.and_then(|(rows, command)| rows.by_key(key, command)) {
                if let Some(version) = written {
                    self.offer(range, version.surrogate, key, version.row)?;
                }
            } else if table.was_deleted(key) {
                for id in table.surrogates_of(key)? {
                    if self.read(table, range, id)?.is_some() {
                        break;
                    }
                }
            } else if let Some(id) = table.surrogate_of(key)?
                && queue.push(range, id.get())
            {
                self.read_queued(table, &mut queue)?;
            }
        }
        self.read_queued(table, &mut queue).map(drop)
    }

    /// Reads the ranges in one shard. `view` is the table as the statement sees it.
    pub(super) fn ranges(&mut self, table: &Table, view: &dyn Rows, budget: &Budget) -> Step<()> {
        let seek = self.seek;
        let index = match seek.shape.index {
            Some(id) => Some(table.find_index(id).ok_or(Stop::Spent)?.method),
            None => None,
        };
        let borrowed = index.as_ref().map(|index| index.borrow());
        let method: Option<&dyn DynIndexMethod> = match &borrowed {
            Some(method) if method.unindexed(None).is_some() => return Err(Stop::Spent),
            Some(method) => Some(&**method),
            None => None,
        };
        let changed = self.changed(view)?;
        for id in changed.iter().filter_map(|id| Surrogate::new(*id)) {
            self.pay(seek.ranges.len() / RANGES_PER_UNIT)?;
            let turn = Turn {
                budget,
                waker: Waker::noop(),
            };
            let (snapshot, mut reading, mut tested) =
                (self.snapshot, PendingRead::default(), Ok(()));
            let polled = view.poll_read(id, snapshot, &mut reading, &turn, &mut |version| {
                tested = self.test_changed(table, method, &version);
                Ok(())
            });
            paced(polled)??;
            tested?;
        }
        let mut queue = Queue::default();
        let key_filters = table.key_filters();
        let filters = method.map_or(Some(&*key_filters), |method| method.prefix_filters());
        for range in seek.ranges_of(table.shard) {
            let (low, high) = (seek.low(range.bounds), seek.high(range.bounds));
            let common = low.iter().zip(high).take_while(|(a, b)| a == b).count();
            if filters.is_some_and(|filters| filters.excludes(&low[..common])) {
                self.pay(INDEX_STEP as usize)?;
            } else if !self.has_enough(range)
                && !self.walk(table, method, range, &changed, &mut queue)?
                && let Some(filters) = filters.filter(|_| common == low.len())
            {
                filters.note_miss(low);
            }
        }
        self.read_queued(table, &mut queue).map(drop)
    }

    /// Returns the ascending ids of the rows whose index entries may not be those of their visible versions.
    fn changed(&mut self, view: &dyn Rows) -> Step<Vec<u32>> {
        let (mut ids, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next
            && let Some(block) = view.next_changed_block(self.snapshot, from)?
        {
            let rows = view.changed_since(self.snapshot, block)?;
            self.pay(BLOCK_OPERATION as usize + rows.len() * CHANGED_UNITS as usize)?;
            ids.extend(rows.surrogates(block));
            next = block.checked_add(1);
        }
        Ok(ids)
    }

    /// Offers the visible version of a changed row to each range that has it.
    fn test_changed(
        &mut self,
        table: &Table,
        method: Option<&dyn DynIndexMethod>,
        version: &Version<'_>,
    ) -> Step<()> {
        let seek = self.seek;
        let entry = match method {
            Some(method) => Some(method.order_bytes(&RowView::new(version.row)?, usize::MAX)?),
            None => None,
        };
        let entry = entry.as_deref().unwrap_or(version.key);
        self.pay(entry.len() / KEY_BYTES_PER_UNIT)?;
        for range in seek.ranges_of(table.shard) {
            if seek.contains(range.bounds, entry) {
                self.offer(range, version.surrogate, version.key, version.row)?;
            }
        }
        Ok(())
    }

    /// Offers the rows of one range in index order, except those in `changed`. The last ones may stay in the queue.
    /// Returns whether the range has an entry.
    fn walk(
        &mut self,
        table: &Table,
        method: Option<&dyn DynIndexMethod>,
        range: &'a SeekRange,
        changed: &[u32],
        queue: &mut Queue<'a>,
    ) -> Step<bool> {
        self.pay(SEARCH_UNITS as usize)?;
        let (seek, mut outcome, mut has_entry) = (self.seek, Ok(true), false);
        let (low, high) = (seek.low(range.bounds), seek.high(range.bounds));
        // The row behind the limit shows that the range has no more ties.
        let (mut queued, mut ahead) = (0, range.limit.saturating_add(1).min(FIRST_AHEAD_MAX));
        let mut see = |entry: &[u8], id: u32| {
            self.examined += 1;
            let is_inside = compare(entry, low).is_ge() && compare(entry, high).is_lt();
            has_entry |= is_inside;
            outcome = if !is_inside {
                Ok(false)
            } else if id == 0 || changed.binary_search(&id).is_ok() {
                self.pay(INDEX_STEP as usize).map(|()| true)
            } else if queue.push(range, id) || queued + 1 >= ahead {
                (queued, ahead) = (0, ahead.saturating_mul(2));
                self.read_queued(table, queue)
            } else {
                queued += 1;
                Ok(true)
            };
            matches!(outcome, Ok(true))
        };
        let direction = seek.shape.direction;
        // No row has the id 0, and none has an id above the largest.
        match (method, direction == Direction::Ascending) {
            (Some(method), true) => method.walk_from(direction, (low, 0), &mut see)?,
            (Some(method), false) => method.walk_from(direction, (high, u32::MAX), &mut see)?,
            (None, true) => table.walk_keys(Bound::Included(low), true, &mut see)?,
            (None, false) => table.walk_keys(Bound::Excluded(high), false, &mut see)?,
        }
        outcome.map(|_| has_entry)
    }

    /// Offers the rows in the queue, and empties it. Returns false if the range of the last one needs no more rows.
    fn read_queued(&mut self, table: &Table, queue: &mut Queue<'a>) -> Step<bool> {
        let ids = &queue.ids[..std::mem::take(&mut queue.len)];
        Rows::prefetch(table, ids);
        let (mut last, mut goes_on) = (None, true);
        for (id, range) in ids.iter().zip(queue.ranges.into_iter().flatten()) {
            let is_same = last
                .replace(range)
                .is_some_and(|last| std::ptr::eq(last, range));
            goes_on |= !is_same;
            if goes_on && let Some(id) = Surrogate::new(*id) {
                goes_on = self.read(table, range, id)?.unwrap_or(true);
            }
        }
        Ok(goes_on)
    }

    /// Offers the visible version of a row. Returns `None` if it has none.
    fn read(&mut self, table: &Table, range: &SeekRange, id: Surrogate) -> Step<Option<bool>> {
        self.pay((INDEX_STEP + ROW_READ) as usize)?;
        let (snapshot, mut at) = (self.snapshot, Location::NONE);
        let offered = table.visible_from(id, snapshot, &mut at, |version| {
            self.offer(range, id, version.key, version.row)
        });
        offered?.transpose()
    }

    /// Where the rows of a range's group begin and end.
    fn group(&self, range: &SeekRange) -> (usize, usize) {
        let rows = &self.found.rows;
        if rows.last().is_none_or(|last| last.group < range.group) {
            return (rows.len(), rows.len());
        }
        if rows[0].group == range.group && rows[rows.len() - 1].group == range.group {
            return (0, rows.len());
        }
        (
            rows.partition_point(|row| row.group < range.group),
            rows.partition_point(|row| row.group <= range.group),
        )
    }

    /// Whether any rows will do, and the range's group has as many as it needs.
    fn has_enough(&self, range: &SeekRange) -> bool {
        let (shape, limit) = (&self.seek.shape, range.limit as usize);
        shape.order.is_empty() && !shape.is_by_id && self.found.rows.len() >= limit && {
            let (first, end) = self.group(range);
            end - first >= limit
        }
    }

    /// Appends the key bytes of one column to the reply's buffer.
    fn encode(&mut self, row: &RowView<'_>, column: &SeekColumn) -> Step<()> {
        let bytes = row.column_bytes(column.position)?.map_or(0, <[u8]>::len);
        self.pay(1 + bytes / KEY_BYTES_PER_UNIT)?;
        let value = row.column(column.position, &column.data_type)?;
        key_ranges::encode_ref(value, column.order, &mut self.found.bytes)?;
        Ok(())
    }

    fn passes(&mut self, row: &RowView<'_>) -> Step<bool> {
        let (seek, start) = (self.seek, self.found.bytes.len());
        for (column, bounds) in seek.shape.tested.iter().zip(&seek.tests) {
            self.encode(row, column)?;
            let holds = seek.contains(*bounds, &self.found.bytes[start..]);
            self.found.bytes.truncate(start);
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Keeps a row if it passes the tests and is among the best of its group. Returns false if the rows that follow it
    /// in its range are not needed.
    fn offer(&mut self, range: &SeekRange, id: Surrogate, key: &[u8], row: &[u8]) -> Step<bool> {
        let (seek, row) = (self.seek, RowView::new(row)?);
        let shape = &*seek.shape;
        self.examined += 1;
        if self.found.bytes.capacity() == 0 {
            self.found.bytes.reserve(FIRST_BYTES);
            self.found.rows.reserve(FIRST_ROWS);
        }
        let (first, end) = self.group(range);
        let is_full = end - first >= range.limit as usize;
        let start = self.found.bytes.len();
        let mut walked = start;
        for (at, column) in shape.order.iter().enumerate() {
            self.encode(&row, column)?;
            if at < shape.walked {
                walked = self.found.bytes.len();
            }
        }
        let SeekRows { rows, bytes } = &self.found;
        let is_behind = is_full && {
            let (own, last) = (&bytes[start..walked], rows[end - 1].key.of(bytes));
            compare(own, last).is_gt() || shape.takes_any_ties && last.starts_with(own)
        };
        if is_behind || !self.passes(&row)? {
            self.found.bytes.truncate(start);
            return Ok(!is_behind);
        }
        let SeekRows { rows, bytes } = &mut self.found;
        if shape.is_by_id {
            bytes.extend_from_slice(&id.get().to_be_bytes());
        } else {
            bytes.extend_from_slice(key);
        }
        let key = ByteRange::new(start, bytes.len());
        let is_before = |other: &FoundRow| compare(other.key.of(bytes), key.of(bytes)).is_lt();
        let place = if rows[first..end].last().is_none_or(is_before) {
            end
        } else {
            first + rows[first..end - 1].partition_point(is_before)
        };
        if is_full && place == end {
            bytes.truncate(start);
            return Ok(true);
        }
        if is_full {
            rows.remove(end - 1);
        }
        let group = range.group;
        rows.insert(place, FoundRow { group, key });
        for column in &shape.columns {
            let value = row.column_bytes(*column)?;
            self.pay(value.map_or(0, <[u8]>::len) / BYTES_PER_UNIT)?;
            self.found.push_value(value);
        }
        self.pay(shape.columns.len() / 8)?;
        if self.found.rows.len() > SEEK_ROWS_MAX || self.found.bytes.len() > SEEK_BYTES_MAX {
            return Err(Stop::Spent);
        }
        Ok(!self.has_enough(range))
    }
}
