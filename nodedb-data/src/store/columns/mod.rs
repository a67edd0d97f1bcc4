//! Columnar storage for rows that no longer change.
//!
//! A columnar table writes rows to the row log like any other. Later they are copied into a **row
//! group**: the rows of a run of ordinals (see [`super::ids`]), with one encoded [`column`] for
//! each column of the table. Such a row has no location and takes no room in the row log. Row
//! groups are immutable.
//!
//! **MVCC.** A row group has one bit for each ordinal: whether its version of the row may be read.
//! An update or deletion goes to the row log and gives the id a location, which takes precedence
//! over the bit. The new version names the old one by
//! [`Location::COLUMNS`](super::row_log::Location::COLUMNS), and the bit stays while a snapshot may
//! read it. An ordinal is in one row group at a time, so the id alone finds the version. A start
//! clears the bits of rows with a location, because no older snapshot exists.
//!
//! The *head* of an id range lists its row groups and stays in memory. The columns are pages of the
//! buffer pool. A row group's first page has a directory of its columns and holds the short ones;
//! each other column has a page of its own. None of this is logged. A start finds the row groups of
//! the last checkpoint, and later rows in the log.
//!
//! A head, for each row group:
//!
//! | size | field |
//! |---:|---|
//! | 4 | first ordinal, counted from the id range's first |
//! | 4 | number of ordinals |
//! | 4 | number of stored rows; the highest bit is set if hidden keys follow |
//! | 4, 4 | number of the first page, and how many there are |
//! | 8, 8 | with that bit only: the least and the largest [hidden key](keys) |
//! | | a bit for each ordinal, in words of 8 bytes |
//!
//! The first page of a row group has the number of columns (4) and of bitmap words (4). For each
//! column it has the page, counted from the first (4), and the offset there (4). If some ordinals
//! had no row, each 64 ordinals have the number of rows before them (4) and a bitmap (8). The first
//! three columns are the commit timestamps, the insert timestamps and the keys. Declared keys are
//! not stored; both fields are 0 then.

pub mod build;
pub mod column;
mod dictionary;
pub mod integers;
pub mod keys;
pub mod scan;

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use nodedb_types::row::{self, RowView};
use nodedb_types::{Collection, CommitTs, Surrogate, Value, key};

use super::buffer_pool::{BufferPool, PageKind, PageMiss};
use super::ids::ShardIds;
use super::page_table::{PageTable, Pageable};
use build::{Encoder, ROW_GROUP_BYTES_MAX};
use column::Column;

/// Columns that are not the table's.
const OWN: usize = 3;
const COMMIT: usize = 0;
const BIRTH: usize = 1;
const KEY: usize = 2;
/// Bytes of a key that rows without a declared one have.
const HIDDEN_KEY_BYTES: usize = 8;
/// Before the entries of the columns.
const DIRECTORY_BYTES: usize = 8;
const ENTRY_BYTES: usize = 8;
const WORD_BYTES: usize = 12;

/// A buffer pool page with encoded columns of a row group.
#[derive(Clone)]
pub struct ColumnPage(Vec<u8>);

impl Pageable for ColumnPage {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn of_bytes(bytes: &[u8]) -> Option<ColumnPage> {
        Some(ColumnPage(bytes.to_vec()))
    }

    fn memory(&self) -> usize {
        self.0.capacity()
    }
}

/// The rows of a run of ordinals.
#[derive(Clone, Debug)]
struct RowGroup {
    first: u32,
    ordinals: u32,
    /// Rows that it was made with.
    row_count: u32,
    page: u32,
    pages: u32,
    /// Of hidden keys; the other way round where there are none.
    least_key: i64,
    largest_key: i64,
    /// A bitmap of the ordinals whose version in this row group may still be read.
    rows: Vec<u64>,
    /// Number of them.
    used: u32,
}

impl RowGroup {
    fn split(&self, ordinal: u32) -> Option<(usize, u64)> {
        let at = ordinal
            .checked_sub(self.first)
            .filter(|at| *at < self.ordinals)?;
        Some((at as usize / 64, 1 << (at % 64)))
    }

    fn contains(&self, ordinal: u32) -> bool {
        self.split(ordinal)
            .is_some_and(|(word, bit)| self.rows[word] & bit != 0)
    }

    /// Whether all of these ordinals are the row group's and their rows may be read.
    fn contains_all(&self, ordinals: Range<u32>) -> bool {
        let (Some((first, _)), Some((last, _))) =
            (self.split(ordinals.start), self.split(ordinals.end - 1))
        else {
            return false;
        };
        let (from, to) = (
            (ordinals.start - self.first) % 64,
            (ordinals.end - 1 - self.first) % 64,
        );
        (first..=last).all(|word| {
            let above = if word == first {
                u64::MAX << from
            } else {
                u64::MAX
            };
            let below = if word == last {
                u64::MAX >> (63 - to)
            } else {
                u64::MAX
            };
            let wanted = above & below;
            self.rows[word] & wanted == wanted
        })
    }

    /// Whether the keys of its rows are in it, and not in the key index.
    fn has_keys(&self) -> bool {
        self.least_key <= self.largest_key
    }

    fn insert(&mut self, ordinal: u32) {
        let (word, bit) = self.split(ordinal).expect("an ordinal of the row group");
        debug_assert!(self.rows[word] & bit == 0, "a row enters a row group once");
        self.rows[word] |= bit;
        self.used += 1;
    }

    /// Takes a row out that is there; true when it was the last one.
    fn remove(&mut self, ordinal: u32) -> bool {
        let (word, bit) = self.split(ordinal).expect("an ordinal of the row group");
        debug_assert!(self.rows[word] & bit != 0, "a row leaves a row group once");
        self.rows[word] &= !bit;
        self.used -= 1;
        self.used == 0
    }
}

/// The zone map of the hidden keys of a row group that has none.
const NO_KEYS: (i64, i64) = (0, -1);

/// The list of the columnar row groups in one range of row ids.
#[derive(Clone, Default)]
pub struct RangeHead(Vec<RowGroup>);

const ROW_GROUP_HEADER_BYTES: usize = 20;
const ROW_GROUP_KEYS_BYTES: usize = 16;
/// Set in the row count of a row group with hidden keys.
const HAS_KEYS: u32 = 1 << 31;

impl Pageable for RangeHead {
    fn encode(&self, out: &mut Vec<u8>) {
        for row_group in &self.0 {
            let has_keys = if row_group.has_keys() { HAS_KEYS } else { 0 };
            for field in [
                row_group.first,
                row_group.ordinals,
                row_group.row_count | has_keys,
                row_group.page,
                row_group.pages,
            ] {
                out.extend_from_slice(&field.to_le_bytes());
            }
            if row_group.has_keys() {
                out.extend_from_slice(&row_group.least_key.to_le_bytes());
                out.extend_from_slice(&row_group.largest_key.to_le_bytes());
            }
            row_group
                .rows
                .iter()
                .for_each(|word| out.extend_from_slice(&word.to_le_bytes()));
        }
    }

    fn of_bytes(mut bytes: &[u8]) -> Option<RangeHead> {
        let mut row_groups = Vec::new();
        while !bytes.is_empty() {
            let (header, mut rest) = bytes.split_first_chunk::<ROW_GROUP_HEADER_BYTES>()?;
            let (fields, _) = header.as_chunks::<4>();
            let [first, ordinals, row_count, page, pages] =
                std::array::from_fn(|n| u32::from_le_bytes(fields[n]));
            let (mut least_key, mut largest_key) = NO_KEYS;
            if row_count & HAS_KEYS != 0 {
                let (keys, behind) = rest.split_first_chunk::<ROW_GROUP_KEYS_BYTES>()?;
                let (keys, _) = keys.as_chunks::<8>();
                [least_key, largest_key] = std::array::from_fn(|n| i64::from_le_bytes(keys[n]));
                rest = behind;
            }
            let (rows, rest) = rest.split_at_checked(ordinals.div_ceil(64) as usize * 8)?;
            let (words, _) = rows.as_chunks();
            let rows: Vec<u64> = words.iter().map(|word| u64::from_le_bytes(*word)).collect();
            let used = rows.iter().map(|word| word.count_ones()).sum();
            row_groups.push(RowGroup {
                first,
                ordinals,
                row_count: row_count & !HAS_KEYS,
                page,
                pages,
                least_key,
                largest_key,
                rows,
                used,
            });
            bytes = rest;
        }
        Some(RangeHead(row_groups))
    }

    fn memory(&self) -> usize {
        let row_groups = self
            .0
            .iter()
            .map(|b| size_of::<RowGroup>() + b.rows.capacity() * 8);
        row_groups.sum()
    }
}

/// The state of a table's columnar storage at one moment.
#[derive(Clone)]
pub struct ColumnsSnapshot {
    pub heads: PageTable<RangeHead>,
    pub parts: PageTable<ColumnPage>,
    /// The number to give to the next new page of column data in this table's columnar storage.
    pub next: u32,
}

/// A row that was reassembled from the columns of a row group.
pub struct DecodedRow {
    pub commit_ts: CommitTs,
    pub birth: CommitTs,
    pub key: Vec<u8>,
    pub row: Vec<u8>,
}

/// The table that the first page of a row group begins with.
#[derive(Clone, Copy)]
struct Directory<'a>(&'a [u8]);

impl<'a> Directory<'a> {
    /// Columns, with the [`OWN`] ones.
    fn len(&self) -> usize {
        u32_at(self.0, 0)
    }

    /// The number of the stored row at an ordinal, counted from the row group's first.
    fn row(&self, ordinal: usize) -> usize {
        if u32_at(self.0, 4) == 0 {
            return ordinal;
        }
        let word = DIRECTORY_BYTES + self.len() * ENTRY_BYTES + ordinal / 64 * WORD_BYTES;
        let bits = self.0[word + 4..].first_chunk().expect("8 bytes");
        let below = u64::from_le_bytes(*bits) & ((1 << (ordinal % 64)) - 1);
        u32_at(self.0, word) + below.count_ones() as usize
    }

    /// The ordinal of a stored row, counted from the row group's first: the inverse of
    /// [`Directory::row`].
    fn ordinal(&self, row: usize) -> usize {
        let words = u32_at(self.0, 4);
        if words == 0 {
            return row;
        }
        let at = DIRECTORY_BYTES + self.len() * ENTRY_BYTES;
        let (words, _) = self.0[at..at + words * WORD_BYTES].as_chunks::<WORD_BYTES>();
        // The last word with no more rows before it. Empty ones have as many as the one behind them.
        let word = words.partition_point(|word| u32_at(word, 0) <= row) - 1;
        let bits = words[word][4..].first_chunk().expect("8 bytes");
        let mut bits = u64::from_le_bytes(*bits);
        (u32_at(&words[word], 0)..row).for_each(|_| bits &= bits - 1);
        word * 64 + bits.trailing_zeros() as usize
    }

    /// The page of a column, counted from the first one, and where it begins there.
    fn entry(&self, column: usize) -> (usize, usize) {
        let entry = DIRECTORY_BYTES + column * ENTRY_BYTES;
        (u32_at(self.0, entry), u32_at(self.0, entry + 4))
    }

    /// A column of a row group with these pages; `None` for keys that are not stored.
    fn column(&self, column: usize, pages: &[&'a [u8]]) -> Option<Column<'a>> {
        let (page, at) = self.entry(column);
        (at != 0 || page != 0).then(|| Column::new(&pages[page][at..]))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("4 bytes")) as usize
}

/// The row groups of one table on one shard.
pub struct Columns {
    share: ShardIds,
    state: ColumnsSnapshot,
    /// Rows whose newest version is here.
    newest: u64,
    /// Id ranges whose rows have changed since they were last converted or checked.
    touched: BTreeSet<u32>,
    /// Changes of rows.
    changes: u64,
    /// The number of rows that probably fit a row group, judged by those that were encoded since the start.
    rows_fitting: usize,
}

impl Columns {
    pub fn new(buffer_pool: &Rc<BufferPool>, share: ShardIds) -> Columns {
        let state = ColumnsSnapshot {
            heads: PageTable::new(buffer_pool, PageKind::Locations),
            parts: PageTable::new(buffer_pool, PageKind::Rows),
            next: 0,
        };
        Columns::from_snapshot(state, share)
    }

    /// Restores a table's columnar row groups from a checkpoint. Before any row is read, the caller must call
    /// [`Columns::note_location`] for each row that is stored in the row log.
    pub fn from_snapshot(state: ColumnsSnapshot, share: ShardIds) -> Columns {
        let mut columns = Columns {
            share,
            state,
            newest: 0,
            touched: BTreeSet::new(),
            changes: 0,
            rows_fitting: usize::MAX,
        };
        let id_ranges: Vec<u32> = columns.state.heads.numbers().collect();
        for id_range in id_ranges {
            columns.drop_empty(id_range);
            columns.newest += columns.fill(id_range).rows;
        }
        columns
    }

    pub fn snapshot(&self) -> ColumnsSnapshot {
        self.state.clone()
    }

    /// The number of the table's rows on this shard whose newest version is in columnar storage, not in the row store.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    fn ordinal(&self, surrogate: Surrogate) -> Option<(u32, u32)> {
        let (ordinal, ids) = (self.share.ordinal(surrogate)?, self.share.ids_per_range());
        Some(((ordinal / ids) as u32, (ordinal % ids) as u32))
    }

    /// The ordinal, of a row that belongs to the shard.
    fn own_ordinal(&self, surrogate: Surrogate) -> (u32, u32) {
        self.ordinal(surrogate)
            .expect("rows have ids of their shard")
    }

    /// Records that a row has changed. Its id range is marked, so that it will be checked for a conversion to or from
    /// columnar storage.
    pub fn touch(&mut self, surrogate: Surrogate) {
        let (id_range, _) = self.own_ordinal(surrogate);
        self.changes += 1;
        self.touched.insert(id_range);
    }

    /// A counter that grows with each change to a row of the table. If it stays the same between two calls, the table is
    /// idle, which is a good time to convert rows to columnar storage.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Returns the ranges of row ids that are marked as changed ("touched"). Their rows may now need to move to or from
    /// columnar storage.
    pub fn touched(&self) -> Vec<u32> {
        self.touched.iter().copied().collect()
    }

    /// Marks or unmarks a range of row ids as changed ("touched"). Marked ranges are later checked to see whether their
    /// rows should move to or from columnar storage. Any change to a row in the range marks it again.
    pub fn set_touched(&mut self, id_range: u32, is_touched: bool) {
        if is_touched {
            self.touched.insert(id_range);
        } else {
            self.touched.remove(&id_range);
        };
    }

    /// Whether columnar storage holds a version of this row that readers may still need.
    pub fn contains(&self, surrogate: Surrogate) -> bool {
        self.row_group_of(surrogate).is_some()
    }

    /// Returns the first page of the row group that holds a version of this row.
    pub fn row_group_of(&self, surrogate: Surrogate) -> Option<u32> {
        let (id_range, ordinal) = self.ordinal(surrogate)?;
        let head = self.state.heads.peek(id_range)?;
        Some(
            head.0
                .iter()
                .find(|row_group| row_group.contains(ordinal))?
                .page,
        )
    }

    /// Whether a lookup by key must find this row in columnar storage, because it has no entry in the key index. This
    /// applies only to the generated keys of a table without a primary key. The row's newest version must be in columnar
    /// storage.
    pub fn has_key_of(&self, surrogate: Surrogate) -> bool {
        let (id_range, ordinal) = self.own_ordinal(surrogate);
        let head = self.state.heads.peek(id_range);
        let mut row_groups = head.iter().flat_map(|head| &head.0);
        row_groups.any(|row_group| row_group.has_keys() && row_group.contains(ordinal))
    }

    /// Whether the columnar row groups cover any row id that is higher than `surrogate` and lies in the same id range.
    pub fn reach_beyond(&self, surrogate: Surrogate) -> bool {
        let (id_range, ordinal) = self.own_ordinal(surrogate);
        self.fill(id_range).end > ordinal + 1
    }

    /// Whether the id range has the row group whose first page is `page`.
    pub fn holds_row_group(&self, id_range: u32, page: u32) -> bool {
        let head = self.state.heads.peek(id_range);
        let mut row_groups = head.iter().flat_map(|head| &head.0);
        row_groups.any(|row_group| row_group.page == page)
    }

    /// Returns the first pages of an id range's row groups, which identify them.
    pub fn row_groups(&self, id_range: u32) -> Vec<u32> {
        let head = self.state.heads.peek(id_range);
        let row_groups = head.iter().flat_map(|head| &head.0);
        row_groups.map(|row_group| row_group.page).collect()
    }

    /// Returns how full the columnar row groups for a range of row ids are: how many rows they store, how many of those are
    /// still needed, and where they end.
    pub fn fill(&self, id_range: u32) -> RangeUsage {
        let head = self.state.heads.peek(id_range);
        let row_groups = head.iter().flat_map(|head| &head.0);
        row_groups.fold(RangeUsage::default(), |fill, row_group| RangeUsage {
            rows: fill.rows + u64::from(row_group.used),
            row_count: fill.row_count + u64::from(row_group.row_count),
            end: fill.end.max(row_group.first + row_group.ordinals),
        })
    }

    /// Returns one past the highest row id that a columnar row group covers, or 0 if there are no row groups. The result is
    /// an index into the ids that belong to this shard, not a row id itself.
    pub fn end(&self) -> u64 {
        let Some(id_range) = self.state.heads.numbers().last() else {
            return 0;
        };
        u64::from(id_range) * self.share.ids_per_range() + u64::from(self.fill(id_range).end)
    }

    /// The first id range at or above `from` that has row groups.
    pub fn next_id_range(&self, from: u32) -> Option<u32> {
        let (id_range, _) = self.state.heads.iter_from(from).next()?;
        Some(id_range)
    }

    /// Calls `visit` with the id of each row in the id range `id_range` that has a version in columnar storage. This
    /// includes outdated versions that a snapshot may still read.
    pub fn walk(&self, id_range: u32, mut visit: impl FnMut(Surrogate)) {
        let head = self.state.heads.peek(id_range);
        let first = u64::from(id_range) * self.share.ids_per_range();
        for row_group in head.iter().flat_map(|head| &head.0) {
            for (word, bits) in row_group.rows.iter().enumerate() {
                let mut left = *bits;
                while left != 0 {
                    let at = word as u64 * 64 + u64::from(left.trailing_zeros());
                    left &= left - 1;
                    let ordinal = first + u64::from(row_group.first) + at;
                    self.share.id(ordinal).into_iter().for_each(&mut visit);
                }
            }
        }
    }

    /// Reads and decodes the version of a row that is stored in a row group.
    pub fn read(
        &self,
        surrogate: Surrogate,
        collection: &Collection,
    ) -> Result<DecodedRow, PageMiss> {
        let (id_range, ordinal) = self.own_ordinal(surrogate);
        let head = self.state.heads.peek(id_range);
        let mut row_groups = head.iter().flat_map(|head| &head.0);
        let row_group = row_groups.find(|row_group| row_group.contains(ordinal));
        let row_group = row_group.expect("a row without a location is in a row group");
        let (mut pages, mut miss) = (Vec::new(), None);
        for number in row_group.page..row_group.page + row_group.pages {
            match self.state.parts.read(number) {
                Ok(page) => pages.push(page),
                Err(first) if miss.is_none() => miss = Some(first),
                // It is read at the same time.
                Err(other) => drop(other.fetch()),
            }
        }
        if let Some(miss) = miss {
            return Err(miss);
        }
        let pages: Vec<&[u8]> = pages.iter().map(|page| &page.0[..]).collect();
        Ok(found(
            &pages,
            (ordinal - row_group.first) as usize,
            collection,
        ))
    }

    /// Decrements the count of rows whose newest version is in columnar storage. Call it when such a row gets a newer
    /// version in the row log (the shard's row store).
    pub fn supersede(&mut self) {
        debug_assert!(self.newest > 0, "a row is superseded once");
        self.newest -= 1;
    }

    /// Records at startup that a row is stored in the row log. If a columnar row group also has a version of the row, that
    /// older version is released.
    pub fn note_location(&mut self, surrogate: Surrogate) {
        let (id_range, _) = self.own_ordinal(surrogate);
        self.touched.insert(id_range);
        if self.contains(surrogate) {
            self.supersede();
            self.release(surrogate);
        }
    }

    /// Releases a row's old version in columnar storage, after a newer version was written to the row log. Call it when no
    /// snapshot reads the old version any more.
    pub fn release(&mut self, surrogate: Surrogate) {
        let (id_range, ordinal) = self.own_ordinal(surrogate);
        let mut head = self.state.heads.change(id_range);
        let mut row_groups = head.0.iter_mut();
        let row_group = row_groups.find(|row_group| row_group.contains(ordinal));
        let row_group = row_group.expect("a version is released once");
        let is_last = row_group.remove(ordinal);
        let page = row_group.page;
        drop(head);
        if is_last {
            self.drop_row_group(id_range, page);
        }
    }

    /// The number of rows that probably fit the next row group.
    pub fn rows_fitting(&self) -> usize {
        self.rows_fitting
    }

    /// Learns from an encoded row group how many rows fit one. Returns whether it is small enough to be stored. If not,
    /// the next one gets fewer rows.
    pub fn check_size(&mut self, encoded: &Encoder) -> bool {
        let (rows, bytes) = (encoded.rows as usize, encoded.bytes());
        let fits = bytes <= ROW_GROUP_BYTES_MAX || rows == 1;
        let estimate = (rows * (ROW_GROUP_BYTES_MAX / 8 * 7) / bytes).max(1);
        assert!(fits || estimate < rows, "another attempt has fewer rows");
        // The headers of a small row group make its rows seem large, so one that fits never lowers the number.
        if !fits || estimate > self.rows_fitting {
            self.rows_fitting = estimate;
        }
        fits
    }

    /// Stores a new columnar row group for the range of row ids `id_range`. Returns the number of its first page, which
    /// identifies the row group. The caller must then switch each row over to the row group with [`Columns::admit`].
    pub fn put(&mut self, id_range: u32, encoded: Encoder) -> u32 {
        let page = self.state.next;
        let (first, ordinals, row_count) = (encoded.first, encoded.ordinals, encoded.rows);
        assert!(
            (1..=ordinals).contains(&row_count),
            "each stored row has an ordinal"
        );
        assert!(
            u64::from(first + ordinals) <= self.share.ids_per_range(),
            "a row group lies in one id range"
        );
        let (least_key, largest_key) = encoded.hidden_keys.unwrap_or(NO_KEYS);
        let pages = encoded.into_pages();
        let row_group = RowGroup {
            first,
            ordinals,
            row_count,
            page,
            pages: pages.len() as u32,
            least_key,
            largest_key,
            rows: vec![0; ordinals.div_ceil(64) as usize],
            used: 0,
        };
        for part in pages {
            self.state.parts.put(self.state.next, part, 0);
            let next = self.state.next.checked_add(1);
            self.state.next = next.expect("pages have 32-bit numbers");
        }
        let heads = &mut self.state.heads;
        if !heads.contains(id_range) {
            heads.put(id_range, RangeHead::default(), 0);
        }
        heads.change(id_range).0.push(row_group);
        heads.recharge(id_range);
        page
    }

    /// Records that the newest version of the row `surrogate` is now stored in a columnar row group, and removes the row
    /// from any other row group. `page` identifies the new row group by the number of its first page.
    pub fn admit(&mut self, surrogate: Surrogate, page: u32) {
        let (id_range, ordinal) = self.own_ordinal(surrogate);
        let mut head = self.state.heads.change(id_range);
        let mut before = None;
        for row_group in &mut head.0 {
            if row_group.page == page {
                row_group.insert(ordinal);
            } else if row_group.contains(ordinal) {
                before = Some(row_group.page);
            }
        }
        let Some(before) = before else {
            self.newest += 1;
            return;
        };
        let mut row_groups = head.0.iter_mut();
        let old = row_groups.find(|row_group| row_group.page == before);
        let is_last = old.is_some_and(|old| old.remove(ordinal));
        drop(head);
        if is_last {
            self.drop_row_group(id_range, before);
        }
    }

    /// Records that the newest versions of `rows` are now stored in a columnar row group. `page` is the first page of that
    /// row group. The rows must have ids in the range `id_range`, and must not be in any row group yet.
    pub fn admit_new(&mut self, id_range: u32, page: u32, rows: impl Iterator<Item = Surrogate>) {
        let mut head = self.state.heads.change(id_range);
        let row_group = head.0.iter_mut().find(|row_group| row_group.page == page);
        let row_group = row_group.expect("the row group exists");
        let last_ordinal = self.share.ids_per_range() as u32 - 1;
        for surrogate in rows {
            debug_assert_eq!(
                self.share
                    .ordinal(surrogate)
                    .map(|ordinal| ordinal / self.share.ids_per_range()),
                Some(u64::from(id_range)),
                "the row belongs to the id range"
            );
            row_group.insert(surrogate.get() & last_ordinal);
            self.newest += 1;
        }
    }

    /// Drops a row group and its pages.
    fn drop_row_group(&mut self, id_range: u32, page: u32) {
        let mut head = self.state.heads.change(id_range);
        let at = head.0.iter().position(|row_group| row_group.page == page);
        let row_group = head.0.remove(at.expect("the row group exists"));
        assert_eq!(row_group.used, 0, "a dropped row group has no readable row");
        let is_empty = head.0.is_empty();
        drop(head);
        if is_empty {
            self.state.heads.remove(id_range);
        } else {
            self.state.heads.recharge(id_range);
        }
        for number in row_group.page..row_group.page + row_group.pages {
            self.state.parts.remove(number);
        }
    }

    /// Drops the columnar row groups in which no row is in use any more. Looks only at the range of row ids `id_range`.
    pub fn drop_empty(&mut self, id_range: u32) {
        let head = self.state.heads.peek(id_range);
        let row_groups = head.iter().flat_map(|head| &head.0);
        let empty = row_groups
            .filter(|row_group| row_group.used == 0)
            .map(|row_group| row_group.page);
        let empty: Vec<u32> = empty.collect();
        drop(head);
        for page in empty {
            self.drop_row_group(id_range, page);
        }
    }

    /// Frees up to `max` columnar pages of a dropped table. Returns true if more pages may be left.
    pub fn free_some(&mut self, max: usize) -> bool {
        let numbers: Vec<u32> = self.state.parts.numbers().take(max).collect();
        numbers
            .iter()
            .for_each(|&number| self.state.parts.remove(number));
        numbers.len() == max
    }
}

/// How full the columnar row groups for one range of row ids are. It is used to decide when to rewrite them, or to move
/// their rows back to the row store.
#[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
pub struct RangeUsage {
    /// The number of rows that are still needed in the columnar row groups of this range of row ids. These are the current
    /// versions, and the old ones that a snapshot may still read.
    pub rows: u64,
    /// The number of rows originally written to the columnar row groups of this range of row ids. Unlike `rows`, it still
    /// counts rows that have since become dead.
    pub row_count: u64,
    /// One past the last row id that the columnar row groups of this id range cover, counted from the start of the range.
    pub end: u32,
}

/// Puts the row at an ordinal of a row group together.
fn found(pages: &[&[u8]], ordinal: usize, collection: &Collection) -> DecodedRow {
    let directory = Directory(pages[0]);
    let at = directory.row(ordinal);
    let column = |n: usize| directory.column(n, pages);
    let time = |n: usize| {
        let times = column(n).expect("a row group has timestamps");
        CommitTs(times.integer(at) as u64)
    };
    let (mut bytes, mut ends) = (Vec::with_capacity(256), Vec::new());
    for n in OWN..directory.len() {
        let values = column(n).expect("a row group has the table's columns");
        let is_there = values.get(at, &mut bytes);
        ends.push((bytes.len(), is_there));
    }
    let mut start = 0;
    let cells = ends.iter().map(|&(end, is_there)| {
        let cell = &bytes[start..end];
        start = end;
        is_there.then_some(cell)
    });
    let cells: Vec<Option<&[u8]>> = cells.collect();
    let row = row::of_cells(&cells).expect("cells of a row");
    let key = match column(KEY) {
        Some(keys) => {
            let mut key = Vec::with_capacity(HIDDEN_KEY_BYTES);
            keys.get(at, &mut key);
            key.reverse();
            key
        }
        None => key_of(&row, collection).expect("it was checked when the row was converted"),
    };
    DecodedRow {
        commit_ts: time(COMMIT),
        birth: time(BIRTH),
        key,
        row,
    }
}

/// The declared key of a row.
fn key_of(row: &[u8], collection: &Collection) -> nodedb_types::Result<Vec<u8>> {
    let view = RowView::new(row)?;
    let value = |&at: &usize| {
        let value = view.column(at, &collection.columns[at].data_type)?;
        Ok(value.to_owned())
    };
    let values: Vec<Value> = collection
        .key
        .iter()
        .map(value)
        .collect::<nodedb_types::Result<_>>()?;
    key::of_all(&values)
}
