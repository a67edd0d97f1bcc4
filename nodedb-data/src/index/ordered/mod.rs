//! The ordered index (`btree`) over one column: sorted values, each with the rows that hold it.
//! [`Composite`] covers several columns.
//!
//! Values are stored as canonical, order-preserving bytes (`nodedb_types::key`), so one tree serves
//! every type and equal values have equal bytes. Rows with NULL are kept in a separate set. They
//! are unknown to every predicate but `IS NULL`, and sort after all values.
//!
//! Some indexes accept a value that is too long for an entry. They only note its row ([`IndexMethod::unindexed`]).

mod build;
mod composite;
mod gather;
mod inverted;
mod node;
mod postings;
mod sort;
mod source;
#[cfg(test)]
mod tests;
mod values;

use std::task::Poll;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::plan::Direction;
use nodedb_types::row::RowView;
use nodedb_types::{Collection, DataType, Failure, Index, Result, Surrogate, Value, key};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::build::SortedBuild;
use self::values::{LEAF_BYTES, Values};
use super::codec::{Sets, read_set_entry, sets_part};
use super::pages::Pages;
use super::snapshot::read_header;
use super::step::{self, Step, Stop, pay};
use super::{Estimate, Hashes, IndexMethod, IndexSnapshot, LoadedPart, OrderPosition, Truth, mix};
use crate::pace::{Budget, INDEX_STEP, Turn};
use crate::row_set::{BlockSet, RowSet};
use crate::store::prefix_filter::PrefixFilters;

pub use self::inverted::Inverted;

pub use self::composite::Composite;
pub use self::source::OrderedSource;

const VERSION: u16 = 2;
/// Bytes of a branch that are read for a unit.
const BRANCH_BYTES_PER_UNIT: usize = 64;
/// Entries that are hashed in one piece.
const HASHED: usize = 128;

/// An ordered index (`btree`) over one column of one table on one shard.
pub struct Ordered {
    column: usize,
    data_type: DataType,
    content: Content,
    /// The order bytes of NULL.
    null: Box<[u8]>,
    /// Whether it stores [`key::digested`] keys, as a hash index does.
    is_digested: bool,
    /// Whether the exact values of the column can be decoded from their key bytes.
    is_decodable: bool,
}

/// What an index holds and a checkpoint writes.
struct Content {
    values: Values,
    /// Rows with NULL in the first column.
    nulls: RowSet,
    /// Rows whose entry would be too long. `None` if the index refuses them.
    long: Option<RowSet>,
    /// The id of both sets in snapshots; none once they have changed.
    nulls_id: Option<u64>,
    /// The sets of rows that have been read so far while a snapshot is being loaded.
    loader: Sets,
    build: Option<Box<SortedBuild>>,
}

impl Content {
    fn new(index: &Index, collection: &Collection, leaf_bytes: usize, pages: Pages) -> Content {
        let columns = index.columns.iter().enumerate().map(|(at, position)| {
            let data_type = collection.columns[*position].data_type;
            (data_type, index.walk_order(at).descending)
        });
        let mut values = Values::new(leaf_bytes, pages);
        values.filters = PrefixFilters::new(columns, values.pages.buffer_pool());
        Content {
            values,
            nulls: RowSet::new(),
            long: index.properties.takes_long_values.then(RowSet::new),
            nulls_id: None,
            loader: Sets::new(),
            build: None,
        }
    }

    /// Fails with 54000 if the index refuses an entry for its length.
    fn check(&self, entry: &[u8]) -> Result<()> {
        match self.long {
            Some(_) => Ok(()),
            None => key::check_length(entry),
        }
    }

    /// Moves a row from one entry to another.
    fn replace(
        &mut self,
        surrogate: u32,
        before: Option<&[u8]>,
        after: Option<&[u8]>,
    ) -> Result<()> {
        if let Some(build) = &mut self.build {
            build.changed.insert(surrogate);
        }
        if let Some(after) = after.filter(|entry| fits(entry)) {
            self.values.insert(after, surrogate)?;
        }
        if let Some(before) = before.filter(|entry| fits(entry) && before != after) {
            self.values.remove(before, surrogate)?;
        }
        let is_long = |entry: Option<&[u8]>| entry.is_some_and(|entry| !fits(entry));
        if let Some(long) = &mut self.long {
            let is_changed = if is_long(after) {
                long.insert(surrogate)
            } else {
                is_long(before) && long.remove(surrogate)
            };
            self.nulls_id = self.nulls_id.filter(|_| !is_changed);
        }
        Ok(())
    }

    fn unindexed(&self) -> Option<&RowSet> {
        self.long.as_ref().filter(|rows| !rows.is_empty())
    }

    fn insert_null(&mut self, surrogate: u32) {
        if self.nulls.insert(surrogate) {
            self.nulls_id = None;
        }
    }

    fn remove_null(&mut self, surrogate: u32) {
        if self.nulls.remove(surrogate) {
            self.nulls_id = None;
        }
    }

    /// The parts are the sets of rows, and the branches.
    fn saved(&mut self) -> IndexSnapshot {
        let id = *self
            .nulls_id
            .get_or_insert_with(|| self.values.pages.part_id());
        let long = self.long.iter().map(|rows| (1, rows));
        let mut parts = vec![sets_part(id, [(0, &self.nulls)].into_iter().chain(long))];
        parts.extend(self.values.save());
        IndexSnapshot::new(VERSION, &[], parts)
    }

    fn load_part(&mut self, part: &mut LoadedPart<'_>, budget: &Budget) -> Step<()> {
        if part.number > 0 {
            budget.spend((part.reader.left() / BRANCH_BYTES_PER_UNIT) as u32);
            return Ok(self.values.load(part)?);
        }
        part.entries(budget, |reader| read_set_entry(reader, &mut self.loader))?;
        self.nulls = self.loader.remove(&0).unwrap_or_default();
        if let Some(long) = &mut self.long {
            *long = self.loader.remove(&1).unwrap_or_default();
        }
        self.nulls_id = Some(part.id);
        Ok(())
    }

    fn bytes(&self) -> usize {
        let long = self.long.as_ref().map_or(0, RowSet::heap_bytes);
        let changed = self
            .build
            .as_ref()
            .map_or(0, |own| own.changed.heap_bytes());
        self.values.heap_bytes() + self.nulls.heap_bytes() + long + changed
    }
}

/// Counts the leading columns of an index whose exact values a scan can decode. The last may be a simple array.
fn decodable_count(collection: &Collection, index: &Index) -> usize {
    use DataType::{Array, Int2, Int4, Int8, Text, Uuid};
    let readable = nodedb_bridge::op::ordered::readable_columns(collection, index);
    let is_simple = |column: &usize| match collection.columns[*column].data_type {
        Array(of) => matches!(DataType::from(of), Int2 | Int4 | Int8 | Text(None) | Uuid),
        _ => false,
    };
    let has_array = index.columns.get(readable).is_some_and(is_simple);
    readable + usize::from(has_array && !index.walk_order(readable).descending)
}

/// Whether a leaf can hold an entry.
fn fits(entry: &[u8]) -> bool {
    entry.len() <= nodedb_types::limits::KEY_BYTES_MAX
}

/// The sort key of a row in an ordered index: the order-preserving bytes of its value, or NULL.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Order {
    Value(Box<[u8]>),
    Null,
}

impl Order {
    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Order::Value(bytes) => Some(bytes),
            Order::Null => None,
        }
    }
}

impl Ordered {
    pub fn open(index: &Index, collection: &Collection, pages: Pages) -> Result<Ordered> {
        Ordered::with_leaves(index, collection, LEAF_BYTES, pages)
    }

    fn with_leaves(
        index: &Index,
        collection: &Collection,
        leaf_bytes: usize,
        pages: Pages,
    ) -> Result<Ordered> {
        let [column] = index.columns[..] else {
            return Err(Failure::internal("an ordered index has one column"));
        };
        Ok(Ordered {
            column,
            data_type: collection.columns[column].data_type,
            content: Content::new(index, collection, leaf_bytes, pages),
            null: key::of(&Value::Null)?.into_boxed_slice(),
            is_digested: index.method == nodedb_bridge::op::ordered::HASH.method,
            is_decodable: decodable_count(collection, index) > 0,
        })
    }

    fn order(&self, row: &RowView<'_>) -> Result<Order> {
        let value = row.column(self.column, &self.data_type)?.to_owned();
        if value.is_null() {
            return Ok(Order::Null);
        }
        let bytes = key::of(&value)?;
        Ok(Order::Value(if self.is_digested {
            key::digested(&bytes)
        } else {
            bytes.into_boxed_slice()
        }))
    }

    /// The order of a row that is to be added. Fails with 54000 if a leaf cannot hold it.
    fn checked_order(&self, row: &RowView<'_>) -> Result<Order> {
        let order = self.order(row)?;
        if let Order::Value(bytes) = &order {
            self.content.check(bytes)?;
        }
        Ok(order)
    }

    fn pin_entry(&self, surrogate: u32, order: &Order) {
        if let Order::Value(bytes) = order
            && fits(bytes)
        {
            self.content.values.pin(bytes, surrogate);
        }
    }

    /// Moves a row from some places to others. Both lists ascend.
    fn change(&mut self, surrogate: u32, before: &[Order], after: &[Order]) -> Result<()> {
        for order in after {
            match order {
                Order::Value(bytes) => self.content.values.insert(bytes, surrogate)?,
                Order::Null => self.content.insert_null(surrogate),
            }
        }
        for order in before
            .iter()
            .filter(|order| after.binary_search(order).is_err())
        {
            match order {
                Order::Value(bytes) => self.content.values.remove(bytes, surrogate)?,
                Order::Null => self.content.remove_null(surrogate),
            }
        }
        Ok(())
    }

    /// [`Values::walk`] with the NULLs, which come last ascending and first descending.
    fn walk(&self, direction: Direction, after: WalkStart<'_>, see: Visitor<'_>) -> Step<bool> {
        let nulls = |after: Option<u32>, see: Visitor<'_>| {
            let next = |row: &u32| self.content.nulls.next_after(Some(*row));
            std::iter::successors(self.content.nulls.next_after(after), next)
                .all(|row| see(&self.null, row))
        };
        let values = |after, see: Visitor<'_>| self.content.values.walk(direction, after, see);
        // A position above the NULLs is the start of a descending walk.
        let after = after.filter(|(value, _)| **value <= *self.null);
        let in_nulls = after
            .filter(|(value, _)| **value == *self.null)
            .map(|(_, row)| row);
        Ok(match direction {
            Direction::Ascending => {
                (in_nulls.is_some() || values(after, see)?) && nulls(in_nulls, see)
            }
            Direction::Descending if after.is_some() && in_nulls.is_none() => values(after, see)?,
            Direction::Descending => nulls(in_nulls, see) && values(None, see)?,
        })
    }
}

/// The value and the row behind which a walk begins.
type WalkStart<'a> = Option<(&'a [u8], u32)>;
/// Is shown the entries of a walk, and says whether to go on.
type Visitor<'a> = &'a mut dyn FnMut(&[u8], u32) -> bool;

/// The next entries of a walk: at most `max`, and none only at its end.
fn next_entries(
    after: Option<&OrderPosition>,
    max: usize,
    budget: &Budget,
    walk: impl Fn(WalkStart<'_>, Visitor<'_>) -> Step<bool>,
) -> Step<Vec<OrderPosition>> {
    let mut entries = Vec::new();
    let walked = walk(
        after.map(|(value, row)| (&**value, *row)),
        &mut |value, row| {
            entries.extend((max > 0).then(|| (value.into(), row)));
            budget.examine(1);
            budget.spend(INDEX_STEP) && entries.len() < max
        },
    );
    match walked {
        Err(Stop::PageMiss(_)) if !entries.is_empty() => Ok(entries),
        walked => walked.map(|_| entries),
    }
}

/// Adds the hashes of the entries of a walk, which has come to `after`.
fn add_hashes(
    after: &mut Option<OrderPosition>,
    hashes: &mut Hashes,
    budget: &Budget,
    walk: impl Fn(WalkStart<'_>, Visitor<'_>) -> Step<bool>,
) -> Step<()> {
    loop {
        let mut entries = next_entries(after.as_ref(), HASHED, budget, &walk)?;
        if entries.is_empty() {
            return Ok(());
        }
        for (value, row) in &entries {
            mix(hashes, *row, entry_hash(*row, value));
        }
        *after = entries.pop();
        pay(budget, INDEX_STEP)?;
    }
}

/// The position of the hash scan that `CHECK COLLECTION` runs on an ordered index: the last entry that it has hashed.
#[derive(Default)]
pub struct OrderedHashScan {
    after: Option<OrderPosition>,
}

/// An entry that is too long is in no leaf, so it counts as 0.
fn entry_hash(surrogate: u32, order: &[u8]) -> u64 {
    if fits(order) {
        xxh3_64_with_seed(order, u64::from(surrogate))
    } else {
        0
    }
}

impl IndexMethod for Ordered {
    type Source = OrderedSource;
    type Ranking = ();
    type HashScan = OrderedHashScan;

    fn pages(&self) -> &Pages {
        &self.content.values.pages
    }

    fn pin(
        &self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        if let Some(row) = before {
            self.pin_entry(surrogate.get(), &self.order(row)?);
        }
        if let Some(row) = after
            && let Order::Value(bytes) = self.order(row)?
            && fits(&bytes)
        {
            self.content.values.pin_for_new(&bytes, surrogate.get());
        }
        Ok(())
    }

    fn apply(
        &mut self,
        surrogate: Surrogate,
        before: Option<&RowView<'_>>,
        after: Option<&RowView<'_>>,
    ) -> Result<()> {
        let before = before.map(|row| self.order(row)).transpose()?;
        let after = after.map(|row| self.checked_order(row)).transpose()?;
        let (before, after) = (before.as_ref(), after.as_ref());
        match (before, after) {
            (_, Some(Order::Null)) => self.content.insert_null(surrogate.get()),
            (Some(Order::Null), _) => self.content.remove_null(surrogate.get()),
            _ => {}
        }
        let (before, after) = (before.and_then(Order::bytes), after.and_then(Order::bytes));
        self.content.replace(surrogate.get(), before, after)
    }

    fn check_row(&self, row: &RowView<'_>) -> Result<()> {
        self.checked_order(row).map(drop)
    }

    fn is_built_by_sorting(&self) -> bool {
        true
    }

    fn collect(&mut self, surrogate: Surrogate, row: &RowView<'_>, budget: &Budget) -> Result<()> {
        let value = row.column(self.column, &self.data_type)?.to_owned();
        if value.is_null() {
            self.content.insert_null(surrogate.get());
            return Ok(());
        }
        let is_digested = self.is_digested;
        self.content.collect(surrogate.get(), budget, |entry| {
            key::encode(&value, entry)?;
            if is_digested {
                *entry = key::digested(entry).into_vec();
            }
            Ok(())
        })
    }

    fn has_collected(&self) -> bool {
        self.content.build.is_some()
    }

    fn store_collected(&mut self, budget: &Budget) -> Step<()> {
        self.content.store_collected(budget)
    }

    fn source(&self, op: &IndexOp) -> Result<OrderedSource> {
        OrderedSource::new(self, op)
    }

    fn estimate(&self, source: &OrderedSource) -> Estimate {
        source.estimate()
    }

    fn count(&self, source: &OrderedSource) -> Step<Option<u64>> {
        match self.unindexed(Some(source)) {
            Some(_) => Ok(None),
            None => source.count(self),
        }
    }

    fn unindexed(&self, source: Option<&OrderedSource>) -> Option<&RowSet> {
        let rows = self.content.unindexed();
        rows.filter(|_| !source.is_some_and(OrderedSource::lists_short_values))
    }

    fn poll_next_block(
        &self,
        source: &mut OrderedSource,
        from: u16,
        turn: &Turn<'_>,
    ) -> Poll<Result<Option<u16>>> {
        step::poll(turn, || source.next_block(self, from, turn.budget))
    }

    fn poll_block(
        &self,
        source: &mut OrderedSource,
        block: u16,
        _: Option<&BlockSet>,
        turn: &Turn<'_>,
    ) -> Poll<Result<Truth>> {
        step::poll(turn, || source.block(self, block, turn.budget))
    }

    fn matches(&self, source: &OrderedSource, row: &RowView<'_>) -> Result<Option<bool>> {
        Ok(source.matches(&self.order(row)?))
    }

    fn poll_walk(
        &self,
        direction: Direction,
        after: Option<&OrderPosition>,
        max: usize,
        turn: &Turn<'_>,
    ) -> Poll<Result<Vec<OrderPosition>>> {
        let walk = |after: WalkStart<'_>, see: Visitor<'_>| self.walk(direction, after, see);
        step::poll(turn, || next_entries(after, max, turn.budget, walk))
    }

    fn walk_from(
        &self,
        direction: Direction,
        after: (&[u8], u32),
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Step<()> {
        self.walk(direction, Some(after), see).map(drop)
    }

    fn prefix_filters(&self) -> Option<&PrefixFilters> {
        Some(&self.content.values.filters)
    }

    fn work(&mut self, budget: &Budget) -> Step<()> {
        self.content.values.build_filters(budget)
    }

    fn holds(&self, source: &OrderedSource, order: &[u8]) -> Option<bool> {
        let order = if *order == *self.null {
            Order::Null
        } else {
            Order::Value(order.into())
        };
        Some(source.matches(&order) == Some(true))
    }

    fn ranges(&self, source: &OrderedSource) -> Option<KeyRanges> {
        Some(source.ranges.clone())
    }

    fn decodable_columns(&self) -> Vec<usize> {
        Vec::from_iter((self.is_decodable && !self.is_digested).then_some(self.column))
    }

    fn order_bytes(&self, row: &RowView<'_>, _: usize) -> Result<Box<[u8]>> {
        Ok(match self.order(row)? {
            Order::Value(bytes) => bytes,
            Order::Null => self.null.clone(),
        })
    }

    fn row_hash(&self, surrogate: Surrogate, row: &RowView<'_>) -> Result<u64> {
        Ok(entry_hash(surrogate.get(), &self.order_bytes(row, 1)?))
    }

    fn poll_hashes(
        &self,
        hash_scan: &mut OrderedHashScan,
        hashes: &mut Hashes,
        turn: &Turn<'_>,
    ) -> Poll<Result<()>> {
        let walk =
            |after: WalkStart<'_>, see: Visitor<'_>| self.walk(Direction::Ascending, after, see);
        step::poll(turn, || {
            add_hashes(&mut hash_scan.after, hashes, turn.budget, walk)
        })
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
