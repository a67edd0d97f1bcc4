//! The composite ordered index: one entry for each row, made of the order bytes of its columns.
//!
//! [`key_ranges`] defines the bytes of an entry.
//!
//! Rows with NULL in the first column are kept as a set, too: conditions on that column are unknown
//! for them.

mod entries;
mod source;
#[cfg(test)]
mod tests;

use std::task::{Poll, ready};

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::key_ranges::{self, KeyRanges, VALUE};
use nodedb_bridge::op::ordered::{Op, readable_columns};
use nodedb_bridge::plan::Direction;
use nodedb_types::row::RowView;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{Collection, DataType, Index, Result, Surrogate};

use super::values::LEAF_BYTES;
use super::{Content, VERSION, Visitor, WalkStart, add_hashes, entry_hash, fits, next_entries};
use crate::index::pages::Pages;
use crate::index::snapshot::read_header;
use crate::index::step::{self, Step};
use crate::index::{
    EntrySink, Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, OrderPosition, Truth, mix,
};
use crate::pace::{Budget, INDEX_STEP, Turn};
use crate::row_set::{BlockSet, RowSet};
use crate::store::prefix_filter::PrefixFilters;

pub use self::source::CompositeSource;

/// An ordered index over several columns of one table on one shard.
pub struct Composite {
    columns: Vec<Column>,
    /// So many of them, from the first on, can be decoded from the entries.
    readable: usize,
    /// Like `readable`, for an ordered scan, which also decodes arrays.
    decodable: usize,
    content: Content,
}

struct Column {
    position: usize,
    data_type: DataType,
    order: ColumnOrder,
}

/// Whether an entry has NULL in the first column.
fn begins_with_null(entry: &[u8]) -> bool {
    entry.first() != Some(&VALUE)
}

/// Appends the values of a row in these columns to an entry.
fn write_columns(columns: &[Column], row: &RowView<'_>, entry: &mut Vec<u8>) -> Result<()> {
    for column in columns {
        let value = row.column(column.position, &column.data_type)?.to_owned();
        key_ranges::encode(&value, column.order, entry)?;
    }
    Ok(())
}

impl Composite {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Composite {
        Composite::with_leaves(index, collection, LEAF_BYTES, pages)
    }

    fn with_leaves(
        index: &Index,
        collection: &Collection,
        leaf_bytes: usize,
        pages: Pages,
    ) -> Composite {
        let column = |(at, position): (usize, &usize)| Column {
            position: *position,
            data_type: collection.columns[*position].data_type,
            order: index.walk_order(at),
        };
        Composite {
            columns: index.columns.iter().enumerate().map(column).collect(),
            readable: readable_columns(collection, index),
            decodable: super::decodable_count(collection, index),
            content: Content::new(index, collection, leaf_bytes, pages),
        }
    }

    fn entry(&self, row: &RowView<'_>) -> Result<Box<[u8]>> {
        self.beginning(row, self.columns.len())
    }

    /// The entry of a row that is to be added. Fails with 54000 if a leaf cannot hold it.
    fn checked_entry(&self, row: &RowView<'_>) -> Result<Box<[u8]>> {
        let entry = self.entry(row)?;
        self.content.check(&entry)?;
        Ok(entry)
    }

    /// The pieces of the first columns.
    fn beginning(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        let mut entry = Vec::new();
        let first = &self.columns[..columns.min(self.columns.len())];
        write_columns(first, row, &mut entry)?;
        Ok(entry.into_boxed_slice())
    }
}

/// The position of the checksum scan that `CHECK COLLECTION` runs on a composite index. The scan visits the index entries
/// first, and then the rows with NULL in the first column.
#[derive(Default)]
pub struct CompositeHashScan {
    after: Option<OrderPosition>,
    nulls: bool,
    null: Option<u32>,
}

impl IndexMethod for Composite {
    type Source = CompositeSource;
    type Ranking = ();
    type HashScan = CompositeHashScan;

    fn pages(&self) -> &Pages {
        &self.content.values.pages
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let values = &self.content.values;
        if let Some(row) = before
            && let entry = self.entry(row)?
            && fits(&entry)
        {
            values.pin(&entry, surrogate.get());
        }
        if let Some(row) = after
            && let entry = self.entry(row)?
            && fits(&entry)
        {
            values.pin_for_new(&entry, surrogate.get());
        }
        Ok(())
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let before = before.map(|row| self.entry(row)).transpose()?;
        let after = after.map(|row| self.checked_entry(row)).transpose()?;
        let row = surrogate.get();
        let is_null = |entry: &Option<Box<[u8]>>| entry.as_deref().is_some_and(begins_with_null);
        match (is_null(&before), is_null(&after)) {
            (_, true) => self.content.insert_null(row),
            (true, false) => self.content.remove_null(row),
            (false, false) => {}
        }
        self.content
            .replace(row, before.as_deref(), after.as_deref())
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.checked_entry(row).map(drop)
    }

    fn is_built_by_sorting(&self) -> bool {
        true
    }

    fn collect(&mut self, surrogate: Surrogate, row: &RowView<'_>, budget: &Budget) -> Result<()> {
        let (columns, mut is_null) = (&self.columns, false);
        self.content.collect(surrogate.get(), budget, |entry| {
            write_columns(columns, row, entry)?;
            is_null = begins_with_null(entry);
            Ok(())
        })?;
        if is_null {
            self.content.insert_null(surrogate.get());
        }
        Ok(())
    }

    fn has_collected(&self) -> bool {
        self.content.build.is_some()
    }

    fn store_collected(&mut self, budget: &Budget) -> Step<()> {
        self.content.store_collected(budget)
    }

    fn source(&self, op: &IndexOp) -> Result<CompositeSource> {
        CompositeSource::new(self, op)
    }

    fn estimate(&self, source: &CompositeSource) -> Estimate {
        source.estimate(self)
    }

    fn count(&self, source: &CompositeSource) -> Step<Option<u64>> {
        match self.content.unindexed() {
            Some(_) => Ok(None),
            None => source.count(self),
        }
    }

    fn unindexed(&self, _: Option<&CompositeSource>) -> Option<&RowSet> {
        self.content.unindexed()
    }

    fn poll_next_block(
        &self,
        source: &mut CompositeSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        step::poll(turn, || {
            Ok(source.gather(self, turn.budget)?.next_block(from))
        })
    }

    fn poll_block(
        &self,
        source: &mut CompositeSource,
        block: u16,
        _: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        step::poll(turn, || source.block(self, block, turn.budget))
    }

    fn matches(&self, source: &CompositeSource, row: &RowView<'_>) -> Result<Option<bool>> {
        Ok(source.matches(&self.entry(row)?))
    }

    fn covers(&self, op: &IndexOp, columns: &[usize]) -> bool {
        let is_list = match op {
            IndexOp::Ordered(Op::Leading(leading)) => {
                matches!(leading.ranges, KeyRanges::Prefixes(_))
            }
            IndexOp::Ordered(Op::In(_) | Op::Listed(_)) => true,
            _ => false,
        };
        is_list && self.has_values_of(columns)
    }

    fn read_entries(
        &self,
        source: &mut CompositeSource,
        sink: &mut EntrySink,
        budget: &Budget,
    ) -> Step<bool> {
        self.decode_entries(source.walk()?, sink, budget)
    }

    fn poll_walk(
        &self,
        direction: Direction,
        after: Option<&OrderPosition>,
        max: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<OrderPosition>>> {
        let walk = |after: WalkStart<'_>, see: Visitor<'_>| {
            self.content.values.walk(direction, after, see)
        };
        step::poll(turn, || next_entries(after, max, turn.budget, walk))
    }

    fn walk_from(
        &self,
        direction: Direction,
        after: (&[u8], u32),
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Step<()> {
        let values = &self.content.values;
        values.walk(direction, Some(after), see).map(drop)
    }

    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        Some(&self.content.values.filters)
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.content.values.build_filters(budget)
    }

    fn holds(&self, source: &CompositeSource, order: &[u8]) -> Option<bool> {
        Some(source.matches(order) == Some(true))
    }

    fn ranges(&self, source: &CompositeSource) -> Option<KeyRanges> {
        source.ranges().cloned()
    }

    fn order_bytes(&self, row: &RowView<'_>, columns: usize) -> Result<Box<[u8]>> {
        self.beginning(row, columns)
    }

    fn decodable_columns(&self) -> Vec<usize> {
        let columns = self.columns[..self.decodable].iter();
        columns.map(|column| column.position).collect()
    }

    fn order_columns(&self) -> usize {
        self.columns.len()
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        let entry = self.entry(row)?;
        let null = if begins_with_null(&entry) {
            entry_hash(surrogate.get(), &[])
        } else {
            0
        };
        Ok(entry_hash(surrogate.get(), &entry) ^ null)
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut CompositeHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        if !hash_scan.nulls {
            let walk = |after: WalkStart<'_>, see: Visitor<'_>| {
                self.content.values.walk(Direction::Ascending, after, see)
            };
            let add = || add_hashes(&mut hash_scan.after, hashes, turn.budget, walk);
            ready!(step::poll(turn, add))?;
            hash_scan.nulls = true;
        }
        while let Some(row) = self.content.nulls.next_after(hash_scan.null) {
            mix(hashes, row, entry_hash(row, &[]));
            hash_scan.null = Some(row);
            if !turn.spend(INDEX_STEP) {
                return Poll::Pending;
            }
        }
        Poll::Ready(Ok(()))
    }

    fn snapshot_version(&self) -> u16 {
        VERSION
    }

    fn save(&mut self) -> Result<Option<IndexSnapshot>> {
        Ok(Some(self.content.saved()))
    }

    fn load(&mut self, header: &[u8], parts: usize) -> Result<()> {
        read_header(header, VERSION, parts).map(|[]| ())
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        self.content.load_part(part, budget)
    }

    fn bytes(&self) -> usize {
        self.content.bytes()
    }
}
