//! Moves rows of a columnar table from the row log into row groups, and back when few rows of a
//! group are left.
//!
//! The rows of an id range are copied over many turns, while others read and change them. The row
//! group is then added without live rows, and its rows are *admitted* in steps. A row that has
//! changed since it was copied stays in the log. Each row is in exactly one place before and after
//! its step. So a checkpoint may come between any two steps, and replay is not affected (law W2).
//!
//! Only versions that every snapshot sees are converted. `crate::core::columnar` schedules and
//! paces the work.

use std::ops::Range;
use std::sync::Arc;

use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::row::stub::is_stub;
use nodedb_types::{Collection, CommitTs, Result, Surrogate, threshold};
use smallvec::SmallVec;

use super::table::{LoadedVersion, Table};
use crate::executor::Critical;
use crate::store::buffer_pool::PageMiss;
use crate::store::columns::build::{Encoder, RowGroupBuilder};
use crate::store::columns::column::PUSHED_MAX;
use crate::store::columns::keys;
use crate::store::row_log::{Location, Version};

/// An id range with fewer rows in the log than this part of its ids is left alone.
const ROWS_MIN_PART: u64 = 16;
/// While a table changes constantly, an id range is not converted to columns until the row log has at least one row for
/// every this many ids of the range.
const BUSY_ROWS_MIN_PART: u64 = 4;

/// Values that are copied in one step, unless one row has more (P2).
const COPIED_CELLS_MAX: usize = 1024;
/// Rows that are admitted in one step at the most, and searches for their keys (P2).
const ADMITTED_MAX: usize = 1024;
const SEARCHES_MAX: usize = 32;

/// The next action for a range of row ids: convert it to columnar storage, convert it back, or do nothing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RangeAction {
    Nothing,
    /// Convert only the rows whose ids come after the existing columnar row groups of this id range. They become an
    /// additional row group.
    Tail,
    /// Rebuild the columnar storage for this range of row ids: write all its rows into new row groups.
    All,
    /// Move the id range's remaining columnar rows back to the row log (the row store).
    ToRowLog,
}

/// A row that has been copied into a new columnar row group, together with the location that it was copied from.
#[derive(Clone, Copy, Debug)]
pub struct CopiedRow {
    surrogate: Surrogate,
    /// Where its newest version stood.
    from: Location,
    /// The commit timestamp of that version, and the location of its predecessor. Compaction changes neither. The
    /// predecessor tells two versions of one commit apart.
    identity: (CommitTs, Location),
    /// Its key, if it has a hidden one.
    key: Option<i64>,
}

/// The state of a running conversion to columnar storage. It copies rows from one range of row ids into a new row
/// group.
pub struct Conversion {
    id_range: u32,
    /// The first ordinal, the next one, and the end.
    first: u64,
    next: u64,
    end: u64,
    first_of_id_range: u64,
    collection: Arc<Collection>,
    builder: RowGroupBuilder,
    rows: Vec<CopiedRow>,
    /// Whether the conversion skipped rows because a snapshot still reads their older versions. These rows must be
    /// converted later.
    pub is_held_back: bool,
}

/// The result of one step of copying rows into a row group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyProgress {
    /// The number of column values that this step of a conversion to columnar storage has copied.
    pub cells: usize,
    pub bytes: usize,
    /// Whether the conversion to columnar storage has finished copying rows into this row group, because the group is full
    /// or no rows are left.
    pub is_last: bool,
}

impl Conversion {
    /// Makes the conversion store NULL in these columns.
    pub fn erase(&mut self, columns: &[usize]) {
        self.builder.erased = columns.to_vec();
    }

    pub fn rows(&self) -> &[CopiedRow] {
        &self.rows
    }

    /// The row at which this conversion to columnar storage began, as an index into the row ids that belong to the shard.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The row at which this conversion to columnar storage continues, as an index into the row ids that belong to the
    /// shard.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Takes the rows that this conversion to columnar storage has collected, and returns an encoder that turns them into a
    /// row group. Returns `None` if there are no rows.
    pub fn encode(&mut self) -> Option<Encoder> {
        let empty = RowGroupBuilder::new(&self.collection, 0, 0);
        let builder = std::mem::replace(&mut self.builder, empty);
        (builder.rows() > 0).then(|| builder.finish())
    }
}

impl Table {
    pub fn has_columns(&self) -> bool {
        self.columns.is_some()
    }

    /// The number of rows whose newest version is in a row group.
    #[cfg(test)]
    pub fn columnar_row_count(&self) -> u64 {
        self.columns.as_ref().map_or(0, |c| c.borrow().newest())
    }

    /// Returns the ranges of row ids whose rows may need to move to or from columnar storage. The second value counts the
    /// table's row changes. By comparing it between calls, the caller sees whether the table is still being written.
    pub fn touched_id_ranges(&self) -> (Vec<u32>, u64) {
        let columns = self.columns.as_ref().map(|columns| columns.borrow());
        columns.map_or_else(Default::default, |c| (c.touched(), c.changes()))
    }

    /// Whether any row of the table has changed after `snapshot`.
    pub fn has_changed_since(&self, snapshot: CommitTs) -> bool {
        self.changes.borrow().next_block(snapshot, 0).is_some()
    }

    /// Returns the ordinal of the first row id in an id range. A shard numbers the row ids that it owns from 0, and these
    /// numbers are called ordinals.
    pub fn first_ordinal(&self, id_range: u32) -> u64 {
        u64::from(id_range) * self.ids.borrow().share.ids_per_range()
    }

    /// Marks or unmarks a range of row ids as changed ("touched"). Marked ranges are later checked to see whether their
    /// rows should move to or from columnar storage. Any change to a row in the range marks it again.
    pub fn set_touched(&self, id_range: u32, is_touched: bool) {
        if let Some(columns) = &self.columns {
            columns.borrow_mut().set_touched(id_range, is_touched);
        }
    }

    /// Decides whether the rows in a range of row ids should now move to columnar storage, move back to the row store, or
    /// stay where they are. `is_quiet` is true if no row of the table has changed for a while.
    pub fn due(&self, id_range: u32, is_quiet: bool) -> RangeAction {
        let Some(columns) = &self.columns else {
            return RangeAction::Nothing;
        };
        let ids = self.ids.borrow();
        let ids_per_range = ids.share.ids_per_range();
        let first = u64::from(id_range) * ids_per_range;
        let end = first + ids_per_range;
        let fill = columns.borrow().fill(id_range);
        let locations = self.locations.borrow();
        let logged = locations.used_in(first..end);
        let rows_min = threshold((ids_per_range / ROWS_MIN_PART).max(1), 1);
        if is_quiet && fill.rows > 0 {
            if fill.rows + logged < rows_min / 2 {
                return RangeAction::ToRowLog;
            }
            if fill.rows * 2 < fill.row_count {
                return RangeAction::All;
            }
        }
        let enough = if is_quiet {
            rows_min
        } else if (first..end).contains(&ids.next()) {
            // Ids of the id range are being given out.
            return RangeAction::Nothing;
        } else if self.is_loading(first..end) {
            // Rows that have ids of it are not applied yet.
            return RangeAction::Nothing;
        } else {
            (ids_per_range / BUSY_ROWS_MIN_PART).max(1)
        };
        let tail = locations.used_in(first + u64::from(fill.end)..end);
        match logged {
            _ if tail >= enough => RangeAction::Tail,
            _ if logged >= enough => RangeAction::All,
            _ => RangeAction::Nothing,
        }
    }

    /// Whether a load has given one of these ordinals, which are of one id range, to a row.
    fn is_loading(&self, ordinals: Range<u64>) -> bool {
        let Some(last) = self.share().id(ordinals.end - 1) else {
            return false;
        };
        let first = last.get() - (ordinals.end - 1 - ordinals.start) as u32;
        let named = self.intents.borrow().loads.next_named(first.checked_sub(1));
        named.is_some_and(|id| id <= last.get())
    }

    /// Starts to convert rows of an id range into a columnar row group. `from` is the first row to convert, given as an
    /// ordinal (the shard's own row number). If it is `None`, the conversion begins after the existing row groups.
    pub fn begin_conversion(&self, id_range: u32, from: Option<u64>) -> Conversion {
        let ids_per_range = self.ids.borrow().share.ids_per_range();
        let first_of_id_range = u64::from(id_range) * ids_per_range;
        let columns = self.columns.as_ref().expect("a table that stores columns");
        let behind = || first_of_id_range + u64::from(columns.borrow().fill(id_range).end);
        let collection = self.collection();
        let first = from.unwrap_or_else(behind);
        let end = first_of_id_range + ids_per_range;
        debug_assert!(
            (first_of_id_range..=end).contains(&first),
            "a conversion stays in its id range"
        );
        let rows = self.locations.borrow().used_in(first..end);
        let rows_max = columns.borrow().rows_fitting();
        Conversion {
            id_range,
            first,
            next: first,
            end,
            first_of_id_range,
            builder: RowGroupBuilder::new(&collection, rows as usize, rows_max),
            collection,
            rows: Vec::new(),
            is_held_back: false,
        }
    }

    /// Copies the next few rows into the columnar row group that `conversion` is building. `oldest` is the oldest snapshot
    /// in use. Rows that have changed after it are left out, because every snapshot must see the copied version.
    ///
    /// Fails if a row cannot be converted or the table's definition has changed. The caller must then discard the
    /// conversion.
    pub fn copy_some(
        &self,
        conversion: &mut Conversion,
        oldest: CommitTs,
    ) -> Result<Result<CopyProgress>, PageMiss> {
        let share = self.share();
        let (locations, log) = (self.locations.borrow(), self.log.borrow());
        let mut finder = locations.finder();
        let columns = self.columns.as_ref().expect("a table that stores columns");
        let columns = columns.borrow();
        let most =
            (COPIED_CELLS_MAX / (conversion.collection.columns.len() + 1)).clamp(1, PUSHED_MAX);
        let mut ordinals = conversion.next..conversion.end.min(conversion.next + most as u64);
        // The rows of one step stand in one segment of the log.
        let mut found: SmallVec<(u64, Surrogate, Location), PUSHED_MAX> = SmallVec::new();
        for ordinal in ordinals.clone() {
            let Some(id) = share.id(ordinal) else {
                continue;
            };
            let (location, is_in_row_group) = (finder.get(id), columns.contains(id));
            let is_elsewhere = |(_, _, first): &(_, _, Location)| !location.is_beside(*first);
            match (location.is_none(), is_in_row_group) {
                (true, false) => {}
                _ if location.is_deletion() => {}
                (false, true) => conversion.is_held_back = true,
                _ if found.first().is_some_and(is_elsewhere) => {
                    ordinals.end = ordinal;
                    break;
                }
                (true, true) => {
                    let held = LoadedVersion::Columnar(Box::new(
                        columns.read(id, &self.collection.borrow())?,
                    ));
                    let row = (ordinal, Location::COLUMNS, self.version(&held, id));
                    return Ok(self.copy(conversion, [row].into_iter(), ordinal + 1, oldest));
                }
                (false, false) => found.push((ordinal, id, location)),
            }
        }
        let segment = found.first().map(|(_, _, first)| log.segment(*first));
        let Some(segment) = segment.transpose()? else {
            return Ok(self.copy(conversion, std::iter::empty(), ordinals.end, oldest));
        };
        let rows = found.iter();
        let rows =
            rows.map(|&(ordinal, _, location)| (ordinal, location, segment.version(location)));
        Ok(self.copy(conversion, rows, ordinals.end, oldest))
    }

    /// Copies the versions that were found at the ordinals up to `end`, as far as the row group has
    /// room.
    fn copy<'a>(
        &self,
        conversion: &mut Conversion,
        found: impl Iterator<Item = (u64, Location, Version<'a>)>,
        end: u64,
        oldest: CommitTs,
    ) -> Result<CopyProgress> {
        let added = self.added.borrow();
        let has_key = conversion.collection.has_key();
        let mut rows: SmallVec<(u32, Version<'a>), PUSHED_MAX> = SmallVec::new();
        let (mut bytes, mut next) = (0, end);
        for (ordinal, from, version) in found {
            debug_assert!(!version.deleted, "tombstones stay in the row log");
            // Large rows stay in the row log.
            if is_stub(version.row) {
                continue;
            }
            if version.commit_ts > oldest {
                conversion.is_held_back = true;
                continue;
            }
            let added_bytes = added.as_ref().map_or(0, |added| added.len());
            let own = (version.row.len() + added_bytes).min(ROW_BYTES_MAX);
            if !conversion.builder.has_room(rows.len() + 1, bytes + own) {
                next = ordinal;
                break;
            }
            bytes += own;
            rows.push(((ordinal - conversion.first_of_id_range) as u32, version));
            conversion.rows.push(CopiedRow {
                surrogate: version.surrogate,
                from,
                identity: (version.commit_ts, version.older),
                key: keys::number(version.key).filter(|_| !has_key),
            });
        }
        let builder = &mut conversion.builder;
        builder.push(&rows, added.as_deref(), &conversion.collection)?;
        assert!(
            (conversion.next..=conversion.end).contains(&next),
            "a conversion moves forward"
        );
        assert_eq!(
            builder.rows(),
            conversion.rows.len(),
            "each copied row is remembered"
        );
        conversion.next = next;
        Ok(CopyProgress {
            cells: rows.len() * conversion.collection.columns.len(),
            bytes,
            is_last: next == conversion.end || next < end && rows.is_empty(),
        })
    }

    /// Whether a running conversion of rows to columnar storage may continue. It may not if the table was dropped or
    /// altered after the conversion began.
    pub fn is_convertible(&self, conversion: &Conversion) -> bool {
        !self.is_dropped() && Arc::ptr_eq(&conversion.collection, &self.collection.borrow())
    }

    /// Whether an encoded row group is small enough to be stored. If not, the next conversion takes fewer rows.
    pub fn check_row_group_size(&self, encoded: &Encoder) -> bool {
        let columns = self.columns.as_ref().expect("a table that stores columns");
        columns.borrow_mut().check_size(encoded)
    }

    /// Adds an encoded row group to the table and returns its number. Readers keep using the old copies of the rows until
    /// [`Table::admit_some`] switches them over to the row group.
    pub fn put_row_group(&self, conversion: &Conversion, encoded: Encoder) -> u32 {
        assert!(
            self.is_convertible(conversion),
            "the table has the copied columns"
        );
        let columns = self.columns.as_ref().expect("a table that stores columns");
        columns.borrow_mut().put(conversion.id_range, encoded)
    }

    /// Does one step of finishing a conversion to columnar storage: makes reads of the first few `rows` use their copies in
    /// the new `row_group`. A row that has changed since it was copied is skipped.
    ///
    /// Returns how many rows were handled, including skipped ones. Returns `None` if the row group has meanwhile lost all
    /// its rows and was dropped.
    pub fn admit_some(
        &self,
        conversion: &Conversion,
        row_group: u32,
        rows: &[CopiedRow],
    ) -> Result<Option<usize>, PageMiss> {
        let columns = self.columns.as_ref().expect("a table that stores columns");
        if !columns
            .borrow()
            .holds_row_group(conversion.id_range, row_group)
        {
            return Ok(None);
        }
        let Some(from) = self.copied_version(&rows[0])? else {
            return Ok(Some(1));
        };
        let first = CopiedRow { from, ..rows[0] };
        let rows = if from == rows[0].from {
            rows
        } else {
            std::slice::from_ref(&first)
        };
        let _whole = Critical;
        if first.from == Location::COLUMNS {
            if !columns.borrow().has_key_of(first.surrogate) {
                self.remove_hidden_keys(&[first])?;
            }
            columns.borrow_mut().admit(first.surrogate, row_group);
            return Ok(Some(1));
        }
        // A segment goes in one step where that is possible, so compaction does not find it half
        // empty.
        let unchanged = {
            let locations = self.locations.borrow();
            let mut finder = locations.finder();
            let rows = rows.iter().take(ADMITTED_MAX);
            let rows = rows.take_while(|row| row.from.is_beside(first.from));
            rows.take_while(|row| finder.get(row.surrogate) == row.from)
                .count()
        };
        assert!(unchanged > 0, "the first row was found unchanged");
        let rows = &rows[..self.remove_hidden_keys(&rows[..unchanged])?];
        let ids = || rows.iter().map(|row| row.surrogate);
        columns
            .borrow_mut()
            .admit_new(conversion.id_range, row_group, ids());
        let bytes = rows.iter().map(|row| row.from.bytes()).sum();
        self.log.borrow_mut().discard(first.from, bytes);
        let mut locations = self.locations.borrow_mut();
        locations.set_all(ids().map(|id| (id, Location::NONE)));
        Ok(Some(rows.len()))
    }

    /// Returns the current location of the version that was copied, or `None` if it is no longer the row's newest.
    ///
    /// A segment that holds the end of one row group and the start of the next is sparse once the first group is admitted.
    /// So compaction regularly moves rows while they are copied.
    fn copied_version(&self, row: &CopiedRow) -> Result<Option<Location>, PageMiss> {
        let now = self.newest_location(row.surrogate);
        if now == row.from {
            return Ok(Some(now));
        }
        if now.is_none() || now.is_deletion() || [now, row.from].contains(&Location::COLUMNS) {
            return Ok(None);
        }
        let log = self.log.borrow();
        let stored = log.read(now)?;
        let version = stored.version();
        debug_assert_eq!(
            version.surrogate, row.surrogate,
            "a location names its own row"
        );
        Ok(((version.commit_ts, version.older) == row.identity).then_some(now))
    }

    /// Takes the hidden keys of the first rows out of the key index; returns the number of these rows, at least one.
    fn remove_hidden_keys(&self, rows: &[CopiedRow]) -> Result<usize, PageMiss> {
        if rows[0].key.is_none() {
            return Ok(rows.len());
        }
        let entries = |from: usize| {
            let entry = |row: &CopiedRow| Some((keys::bytes(row.key?), row.surrogate.get()));
            rows[from..].iter().map_while(entry)
        };
        let (mut index, mut pages) = (self.keys.borrow_mut(), self.pages.borrow_mut());
        let mut done = index.remove_some(&mut pages, entries(0))?;
        for _ in 1..SEARCHES_MAX {
            match index.remove_some(&mut pages, entries(done)) {
                Ok(more @ 1..) => done += more,
                Ok(0) | Err(_) => break,
            }
        }
        Ok(done)
    }

    /// Ends the columnar conversion of an id range, and drops the row groups that received no live rows.
    pub fn end_conversion(&self, id_range: u32) {
        if let Some(columns) = &self.columns {
            columns.borrow_mut().drop_empty(id_range);
        }
    }

    /// Returns the rows of an id range that are stored in columnar row groups.
    pub fn columnar_rows(&self, id_range: u32) -> Vec<Surrogate> {
        let mut rows = Vec::new();
        if let Some(columns) = &self.columns {
            columns
                .borrow()
                .walk(id_range, |surrogate| rows.push(surrogate));
        }
        rows
    }

    /// Moves a row from columnar storage back to the row log (the shard's row store). Does nothing if it is already there.
    /// A row that `ADD COLUMN` has since made too large for the row log stays in columnar storage.
    pub fn move_to_row_log(&self, surrogate: Surrogate) -> Result<(), PageMiss> {
        if self.newest_location(surrogate) != Location::COLUMNS {
            return Ok(());
        }
        let columns = self.columns.as_ref().expect("a table that stores columns");
        let found = columns
            .borrow()
            .read(surrogate, &self.collection.borrow())?;
        if found.row.len() > ROW_BYTES_MAX {
            return Ok(());
        }
        let _whole = Critical;
        if columns.borrow().has_key_of(surrogate) {
            let mut keys = self.keys.borrow_mut();
            keys.insert(&mut self.pages.borrow_mut(), &found.key, surrogate.get())?;
        }
        let held = LoadedVersion::Columnar(Box::new(found));
        let location = self
            .log
            .borrow_mut()
            .append(&self.version(&held, surrogate));
        self.locations.borrow_mut().set(surrogate, location);
        let mut columns = columns.borrow_mut();
        columns.supersede();
        columns.release(surrogate);
        Ok(())
    }
}
