//! Builds a row group: collects rows into columns and encodes them one after the other.

use nodedb_types::limits::ROW_BYTES_MAX;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, Result};
use smallvec::SmallVec;

use super::column::{ColumnBuilder, PUSHED_MAX};
use super::{BIRTH, COMMIT, ColumnPage, DIRECTORY_BYTES, ENTRY_BYTES, KEY, OWN, key_of, keys};
use crate::fields::malformed;
use crate::store::extent::EXTENT_BYTES_MAX;
use crate::store::row_log::Version;

/// Rows of a row group at the most.
const ROWS_MAX: usize = 1 << 16;
/// Bytes of a column's texts at the most. Numbers of all ordinals take less.
const COLUMN_BYTES_MAX: usize = EXTENT_BYTES_MAX - (64 << 10);
/// Bytes that are gathered for a row group.
const GATHERED_BYTES_MAX: usize = 8 << 20;
/// The size limit of a columnar row group, in bytes. It exists because reading one row needs its whole row group in
/// memory. Only a row group with very few rows may exceed it.
pub const ROW_GROUP_BYTES_MAX: usize = 2 << 20;
/// Columns up to this length are in the first page, as far as there is room.
const SHORT_BYTES: usize = 6 << 10;
const FIRST_BYTES_MAX: usize = 256 << 10;

const _: () = assert!(COLUMN_BYTES_MAX > ROW_BYTES_MAX + 7 && COLUMN_BYTES_MAX > ROWS_MAX * 9);

/// Collects rows into the columns of a new row group.
pub struct RowGroupBuilder {
    columns: Vec<ColumnBuilder>,
    has_key: bool,
    /// The ordinals of the rows, counted from the id range's first, ascending.
    ordinals: Vec<u32>,
    /// The least and the largest hidden key.
    hidden_keys: Option<(i64, i64)>,
    /// The positions of the columns that are stored as NULL, whatever the rows hold.
    pub erased: Vec<usize>,
    rows_max: usize,
    /// The most columns that a row was written with.
    width: usize,
    /// The longest column of texts, and all rows, bytes.
    largest: usize,
    gathered: usize,
}

impl RowGroupBuilder {
    /// Creates a builder for at most `rows_max` rows of the table. `rows` is the expected number of rows.
    pub fn new(collection: &Collection, rows: usize, rows_max: usize) -> RowGroupBuilder {
        let own = [DataType::Int8; OWN];
        let types = own
            .iter()
            .chain(collection.columns.iter().map(|c| &c.data_type));
        let rows_max = rows_max.min(ROWS_MAX);
        let fitting = GATHERED_BYTES_MAX / size_of::<i64>() / (OWN + collection.columns.len());
        let rows = rows.min(rows_max).min(fitting);
        RowGroupBuilder {
            columns: types.map(|t| ColumnBuilder::new(t, rows)).collect(),
            has_key: collection.has_key(),
            ordinals: Vec::with_capacity(rows),
            hidden_keys: None,
            erased: Vec::new(),
            rows_max,
            width: 0,
            largest: 0,
            gathered: 0,
        }
    }

    pub fn rows(&self) -> usize {
        self.ordinals.len()
    }

    /// Whether the row group has room for `rows` more rows with `bytes` bytes in total.
    pub fn has_room(&self, rows: usize, bytes: usize) -> bool {
        let all = self.rows() + rows;
        // A text takes up to 7 bytes beside its own.
        all <= self.rows_max
            && self.largest + bytes + 7 * rows < COLUMN_BYTES_MAX
            && (all == 1 || self.gathered + bytes < GATHERED_BYTES_MAX)
    }

    /// Appends up to [`PUSHED_MAX`] rows to the row group. Each row comes with its position in the id range, and these
    /// positions must keep ascending. `added` has the values for columns that were added to the table after a row was
    /// written.
    ///
    /// Fails with XX001 if a row does not match the table's definition. The builder is then unusable.
    pub fn push(
        &mut self,
        rows: &[(u32, Version<'_>)],
        added: Option<&[u8]>,
        collection: &Collection,
    ) -> Result<()> {
        assert!(rows.len() <= PUSHED_MAX, "rows are pushed in small steps");
        let added = added.map(RowView::new).transpose()?;
        let mut views: SmallVec<RowView<'_>, PUSHED_MAX> = SmallVec::new();
        for (ordinal, version) in rows {
            let view = RowView::new(version.row)?;
            if OWN + view.columns() > self.columns.len() {
                return Err(malformed("a row with more columns than its table"));
            }
            self.width = self.width.max(view.columns());
            views.push(view);
            self.push_key(version, collection)?;
            debug_assert!(self.ordinals.last() < Some(ordinal), "ordinals ascend");
            self.ordinals.push(*ordinal);
            self.gathered += version.row.len();
        }
        let versions = || rows.iter().map(|(_, version)| version);
        self.columns[COMMIT].push_numbers(versions().map(|v| v.commit_ts.0 as i64));
        self.columns[BIRTH].push_numbers(versions().map(|v| v.birth.0 as i64));
        let mut cells = [None; PUSHED_MAX];
        for (at, column) in self.columns[OWN..].iter_mut().enumerate() {
            let is_erased = self.erased.contains(&at);
            for (cell, view) in cells.iter_mut().zip(&views) {
                *cell = match &added {
                    _ if is_erased => None,
                    Some(added) if at >= view.columns() => added.column_bytes(at)?,
                    _ => view.column_bytes(at)?,
                };
            }
            column.push(&cells[..views.len()])?;
            self.largest = self.largest.max(column.text_bytes_max());
        }
        Ok(())
    }

    /// Keeps a hidden key, and checks a declared one.
    fn push_key(&mut self, version: &Version<'_>, collection: &Collection) -> Result<()> {
        if self.has_key {
            return if key_of(version.row, collection)? == version.key {
                Ok(())
            } else {
                Err(malformed("a row whose key differs from its key columns"))
            };
        }
        let hidden = keys::number(version.key);
        let hidden = hidden.ok_or_else(|| malformed("a hidden key that is not a number"))?;
        let (least, largest) = self.hidden_keys.unwrap_or((hidden, hidden));
        self.hidden_keys = Some((least.min(hidden), largest.max(hidden)));
        self.columns[KEY].push_numbers(std::iter::once(hidden));
        Ok(())
    }

    /// Ends the collecting of rows for a columnar row group, and returns the encoder that turns them into pages. At least
    /// one row must have been added.
    pub fn finish(mut self) -> Encoder {
        // A column that no row was written with may belong to an `ALTER TABLE` that is rolled back later.
        self.columns.truncate(OWN + self.width);
        assert!(self.rows() <= ROWS_MAX, "the caller checked for room");
        assert!(
            self.columns[OWN..]
                .iter()
                .all(|column| column.rows() == self.rows()),
            "every column has a value for every row"
        );
        let columns = self.columns.len();
        let (base, last) = (self.ordinals[0], self.ordinals[self.ordinals.len() - 1]);
        let ordinals = last - base + 1;
        let mut first = vec![0; DIRECTORY_BYTES + columns * ENTRY_BYTES];
        first[..4].copy_from_slice(&(columns as u32).to_le_bytes());
        if ordinals as usize != self.ordinals.len() {
            let words = put_ordinals(&self.ordinals, &mut first);
            first[4..8].copy_from_slice(&words.to_le_bytes());
        }
        Encoder {
            first: base,
            ordinals,
            rows: self.ordinals.len() as u32,
            hidden_keys: self.hidden_keys,
            columns: self.columns.into_iter().enumerate(),
            has_key: self.has_key,
            pages: vec![first],
        }
    }
}

/// Appends which ordinals have rows, and for each word how many there are before it. Gives the
/// number of words.
fn put_ordinals(ordinals: &[u32], out: &mut Vec<u8>) -> u32 {
    let mut words = 0;
    let (mut left, mut before) = (ordinals, 0u32);
    while !left.is_empty() {
        let base = ordinals[0] + words * 64;
        let len = left
            .iter()
            .take_while(|ordinal| **ordinal - base < 64)
            .count();
        let (inside, behind) = left.split_at(len);
        let bits = inside
            .iter()
            .fold(0u64, |bits, ordinal| bits | 1 << (ordinal - base));
        out.extend_from_slice(&before.to_le_bytes());
        out.extend_from_slice(&bits.to_le_bytes());
        (left, before, words) = (behind, before + len as u32, words + 1);
    }
    words
}

/// Encodes a row group column by column.
pub struct Encoder {
    /// The position of the row group's first row within its id range.
    pub(super) first: u32,
    pub(super) ordinals: u32,
    pub(super) rows: u32,
    pub(super) hidden_keys: Option<(i64, i64)>,
    columns: std::iter::Enumerate<std::vec::IntoIter<ColumnBuilder>>,
    has_key: bool,
    pages: Vec<Vec<u8>>,
}

impl Encoder {
    /// Encodes the next column of the row group. Returns false if no column is left.
    pub fn step(&mut self) -> bool {
        let Some((number, column)) = self.columns.next() else {
            return false;
        };
        if number == KEY && self.has_key {
            return true;
        }
        let mut bytes = Vec::new();
        column.finish(&mut bytes);
        let first = &mut self.pages[0];
        let (page, at) =
            if bytes.len() <= SHORT_BYTES && first.len() + bytes.len() <= FIRST_BYTES_MAX {
                let at = first.len();
                first.extend_from_slice(&bytes);
                (0, at)
            } else {
                bytes.shrink_to_fit();
                self.pages.push(bytes);
                (self.pages.len() - 1, 0)
            };
        let entry = &mut self.pages[0][DIRECTORY_BYTES + number * ENTRY_BYTES..][..ENTRY_BYTES];
        entry[..4].copy_from_slice(&(page as u32).to_le_bytes());
        entry[4..].copy_from_slice(&(at as u32).to_le_bytes());
        true
    }

    /// The number of bytes encoded so far.
    pub fn bytes(&self) -> usize {
        self.pages.iter().map(Vec::len).sum()
    }

    /// The pages of the row group.
    pub(super) fn into_pages(self) -> impl ExactSizeIterator<Item = ColumnPage> {
        assert_eq!(self.columns.len(), 0, "all columns are encoded");
        self.pages.into_iter().map(ColumnPage)
    }
}
