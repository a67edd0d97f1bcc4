//! Orders rows by the key or by an ordered index.
//!
//! Usually the rows are found first and then sorted by the order bytes of their visible versions.
//! If few of many rows are wanted, [`super::walk`] scans the index in order instead.
//!
//! Order bytes are complemented for a descending order. No key is a prefix of another, so this
//! reverses the order, and one comparison serves both directions.

use std::borrow::Cow;

use nodedb_bridge::op::key_ranges;
use nodedb_bridge::op::ordered::Op;
use nodedb_bridge::plan::{Direction, Order, SetQuery, Ties};
use nodedb_bridge::reply::Frame;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::limits::FRAME_BYTES_MAX;
use nodedb_types::row::{RowView, ValueRef};
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{DataType, Failure, IndexId, Result};

use super::context::Context;
use super::copies::{self, Lookup, RowCopy};
use super::part::{Part, index_of};
use super::scan::Scan;
use super::send::{MemoryCharge, Sender};
use super::sorter::{Sorted, Sorter};
use super::walk;
use crate::index::{OrderPosition, SharedIndex};
use crate::row_set::{BlockSet, RowSet};
use crate::rows::{PREFETCHED_ROWS, Version};

/// The source of a query's sort order: the primary key or an ordered index.
#[derive(Clone, Copy)]
pub(super) enum OrderSource<'q> {
    Key,
    /// Orders by the first `columns` columns of an index, or of the primary key if `index` is `None`.
    Index {
        index: Option<IndexId>,
        columns: usize,
        /// A predicate on this index that all of the query's result rows satisfy, if the query has one.
        within: Option<&'q Op>,
        ties: &'q Ties,
    },
}

impl<'q> OrderSource<'q> {
    pub(super) fn of(order: &'q Order) -> Result<(OrderSource<'q>, Direction)> {
        match order {
            Order::Key(direction) => Ok((OrderSource::Key, *direction)),
            Order::Index {
                index,
                columns,
                direction,
                within,
                ties,
            } => {
                let by = OrderSource::Index {
                    index: *index,
                    columns: *columns,
                    within: within.as_ref(),
                    ties,
                };
                Ok((by, *direction))
            }
            Order::Any | Order::Rank(_) => Err(Failure::internal("the order has no sort key")),
        }
    }
}

/// Encodes some columns of a row, so that the bytes sort as the columns do.
fn sort_key(
    part: &Part,
    row: &RowView<'_>,
    columns: impl Iterator<Item = (usize, ColumnOrder)>,
) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    for (at, order) in columns {
        let value = row.column(at, &part.collection.columns[at].data_type)?;
        key_ranges::encode(&value.to_owned(), order, &mut bytes)?;
    }
    Ok(bytes)
}

/// Returns the bytes that order a row among rows that are equal otherwise.
pub(super) fn tie_bytes<'v>(part: &Part, version: &Version<'v>) -> Cow<'v, [u8]> {
    if part.hints.breaks_ties_by_id {
        Cow::Owned(version.surrogate.get().to_be_bytes().into())
    } else {
        Cow::Borrowed(version.key)
    }
}

/// A row in its place: order bytes, bytes that break ties, position of its part, surrogate, and maybe its copy.
type Entry = (Box<[u8]>, Box<[u8]>, usize, u32, Option<Box<RowCopy>>);

const ENTRY_BYTES: usize = size_of::<Entry>() + 32;

fn size(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.0.len() + entry.1.len() + entry.4.as_deref().map_or(0, RowCopy::size)
}

/// Sends the matching rows of all shards in sorted order. Returns the number of matching rows, ignoring the limit, or
/// `None` if the scan stopped before it found them all.
pub(super) async fn send(
    cx: &Context,
    parts: &[Part],
    order: &Order,
    sender: &mut Sender<'_>,
) -> Result<Option<u64>> {
    let (by, direction) = OrderSource::of(order)?;
    if let Some(best) = Box::pin(walk::best(cx, parts, by, direction, sender.limit())).await? {
        best.send(parts, sender).await?;
        return Ok(None);
    }
    let mut gather = Gather::new(cx, by, direction, sender.limit());
    let found = gather.add_parts(parts).await?;
    gather.send(parts, sender).await?;
    Ok(Some(found))
}

/// Like [`send`], but sends the sort key, the id and the shard of each row instead of its columns.
pub(super) async fn send_sort_keys(
    cx: &Context,
    query: &SetQuery,
    parts: &[Part],
) -> Result<Option<u64>> {
    let (by, direction) = OrderSource::of(&query.order)?;
    let Some(limit @ 1..) = query.limit else {
        return Err(Failure::internal("sort keys need a limit"));
    };
    if let Some(best) = walk::best_keys(cx, parts, by, direction, limit).await? {
        best.send_sort_keys(parts, limit).await?;
        return Ok(None);
    }
    let mut gather = Gather::new(cx, by, direction, Some(limit));
    let found = gather.add_parts(parts).await?;
    gather.send_sort_keys(parts, limit).await?;
    Ok(Some(found))
}

/// Finishes a sort and returns all items in order. The cost of the remaining sorting work is charged first.
pub(super) async fn finish<T: Ord>(cx: &Context, sorter: Sorter<T>) -> Result<Sorted<T>> {
    cx.spend(sorter.finish_units()).await?;
    Ok(sorter.finish())
}

/// Collects rows with their sort keys for a top-k sort. If the query has a limit, it keeps only that many of the first rows
/// in sort order.
pub(super) struct Gather<'a> {
    cx: &'a Context,
    by: OrderSource<'a>,
    direction: Direction,
    sorter: Sorter<Entry>,
    /// The number of rows that the sort lacks to reach its limit.
    pub(super) missing: u64,
    /// The result if it needed no sort: the position of each row's part, and its id.
    pub(super) presorted: Vec<(usize, u32)>,
    /// Rows that came in order, from index entries. Only [`Gather::send_sort_keys`] sends them.
    merged: Vec<Entry>,
    held: MemoryCharge<'a>,
}

/// Turns the order of places around where it is descending.
fn turn(mut order: Box<[u8]>, direction: Direction) -> Box<[u8]> {
    if direction == Direction::Descending {
        order.iter_mut().for_each(|byte| *byte = !*byte);
    }
    order
}

impl<'a> Gather<'a> {
    pub(super) fn new(
        cx: &'a Context,
        by: OrderSource<'a>,
        direction: Direction,
        limit: Option<u64>,
    ) -> Gather<'a> {
        Gather {
            cx,
            by,
            direction,
            sorter: Sorter::new(limit),
            missing: limit.unwrap_or(u64::MAX),
            presorted: Vec::new(),
            merged: Vec::new(),
            held: MemoryCharge::new(cx),
        }
    }

    /// Whether an ordered index scan should continue at the index key `order`, because it may still find rows for the top-k
    /// result. `order` includes all columns of the index, even if the query sorts by only the leading ones.
    pub(super) fn wants_from(&self, order: &[u8]) -> bool {
        self.sorter.wants(|worst| {
            let order = turn(order.into(), self.direction);
            let beginning = &order[..order.len().min(worst.0.len())];
            (beginning, &[][..]).cmp(&(&*worst.0, &*worst.1))
        })
    }

    pub(super) async fn send(self, parts: &[Part], sender: &mut Sender<'_>) -> Result<()> {
        for some in self.presorted.chunks(PREFETCHED_ROWS) {
            for (at, part) in parts.iter().enumerate() {
                let own = some.iter().filter(|row| row.0 == at);
                part.rows.prefetch(&Vec::from_iter(own.map(|row| row.1)));
            }
            for (at, id) in some {
                sender.row(&parts[*at], *id, None).await?;
            }
        }
        for (_, _, at, id, copy) in finish(self.cx, self.sorter).await? {
            sender
                .row_or_copy(&parts[at], id, copy.as_deref(), None)
                .await?;
        }
        Ok(())
    }

    async fn send_sort_keys(self, parts: &[Part], limit: u64) -> Result<()> {
        debug_assert!(self.presorted.is_empty(), "such rows have no sort keys");
        let cx = self.cx;
        let mut merged = self.merged.into_iter().peekable();
        let mut sorted = finish(cx, self.sorter).await?.peekable();
        let mut batch = BatchBuilder::named(&[
            ("sort key", DataType::Bytea),
            ("surrogate", DataType::Int8),
            ("shard", DataType::Int4),
        ]);
        for _ in 0..limit {
            let next = sorted.next_if(|own| merged.peek().is_none_or(|other| own.0 < other.0));
            let Some((key, _, at, id, _)) = next.or_else(|| merged.next()) else {
                break;
            };
            if batch.rows() > 0 && batch.bytes() + ENTRY_BYTES + key.len() > FRAME_BYTES_MAX {
                cx.send(Frame::Batch(batch.finish()?)).await?;
            }
            batch.push(0, ValueRef::Bytea(&key))?;
            batch.push(1, ValueRef::Int8(i64::from(id)))?;
            batch.push(2, ValueRef::Int4(i32::from(parts[at].shard().0)))?;
            batch.end_row();
            cx.spend(1).await?;
        }
        if batch.rows() > 0 {
            cx.send(Frame::Batch(batch.finish()?)).await?;
        }
        Ok(())
    }

    /// Adds a row without reading it. Its index entry must be its sort key, and must follow the entries added before.
    pub(super) fn add_entry(&mut self, at: usize, (key, id): OrderPosition) -> Result<()> {
        let entry: Entry = (turn(key, self.direction), Box::default(), at, id, None);
        debug_assert!(self.merged.last().is_none_or(|last| last.0 <= entry.0));
        self.held.add(size(&entry))?;
        self.merged.push(entry);
        Ok(())
    }

    /// Adds all matching rows of all shards to the sort, and returns their number.
    async fn add_parts(&mut self, parts: &[Part]) -> Result<u64> {
        let mut found = 0;
        for (at, part) in parts.iter().enumerate() {
            found += self.add_all(at, part, &RowSet::new()).await?;
        }
        Ok(found)
    }

    /// Adds all matching rows of a shard to the sort, except those in `taken`. Returns the number of matching rows.
    pub(super) async fn add_all(&mut self, at: usize, part: &Part, taken: &RowSet) -> Result<u64> {
        if let Some(lookup) = Lookup::of(part).filter(|_| taken.is_empty()) {
            return Box::pin(self.add_lookup(at, part, &lookup)).await;
        }
        let (mut scan, mut found) = (Scan::new(part, self.cx, None), 0);
        while let Some(piece) = scan.next().await? {
            found += piece.len();
            let block = piece.block;
            let mut rows = piece.into_rows();
            if let Some(taken) = taken.block(block) {
                rows.subtract(taken);
            }
            self.add(at, part, block, &rows).await?;
        }
        Ok(found)
    }

    /// Like [`Gather::add_all`], but reads each row once.
    async fn add_lookup(&mut self, at: usize, part: &Part, lookup: &Lookup<'_>) -> Result<u64> {
        let (mut scan, mut found) = (lookup.scan(self.cx), 0);
        while let Some(chunk) = scan.next().await? {
            for some in chunk.positions().chunks(copies::ROWS_MAX) {
                let matches = lookup.matches(self.cx, chunk.block, some, &chunk.changed);
                let (copies, others) = matches.await?;
                found += (copies.len() + others.len()) as u64;
                self.add_copies(at, part, copies).await?;
                self.add(at, part, chunk.block, &others).await?;
            }
        }
        Ok(found)
    }

    /// Adds the given rows of a block to the sort, each with its sort key and its primary key.
    pub(super) async fn add(
        &mut self,
        at: usize,
        part: &Part,
        block: u16,
        rows: &BlockSet,
    ) -> Result<()> {
        let (cx, method, units) = (self.cx, self.index(part)?, self.units_per_row());
        part.examined.set(part.examined.get() + rows.len() as u64);
        if (2..=4 * PREFETCHED_ROWS).contains(&rows.len()) {
            part.rows.prefetch(&rows.to_surrogates(block));
        }
        part.read_each(
            cx,
            rows.surrogates(block),
            units,
            |version, row| match self.entry(at, part, method.as_ref(), &version, row)? {
                Some(entry) => self.push(entry),
                None => Ok(()),
            },
        )
        .await
    }

    /// Like [`Gather::add`], for rows that have been read. The sort keeps their copies until it sends them.
    pub(super) async fn add_copies(
        &mut self,
        at: usize,
        part: &Part,
        copies: Vec<RowCopy>,
    ) -> Result<()> {
        let (method, units) = (self.index(part)?, self.units_per_row());
        for copy in copies {
            let version = copy.version();
            let entry = self.entry(
                at,
                part,
                method.as_ref(),
                &version,
                &RowView::new(version.row)?,
            )?;
            if let Some(mut entry) = entry {
                entry.4 = Some(Box::new(copy));
                self.push(entry)?;
            }
            self.cx.spend(units).await?;
        }
        Ok(())
    }

    /// The shard's ordered index that gives the order, if one does.
    fn index(&self, part: &Part) -> Result<Option<SharedIndex>> {
        match self.by {
            OrderSource::Index {
                index: Some(index), ..
            } => index_of(&*part.rows, index).map(Some),
            OrderSource::Key | OrderSource::Index { .. } => Ok(None),
        }
    }

    fn units_per_row(&self) -> u32 {
        match self.by {
            OrderSource::Index {
                ties: Ties::By(columns),
                ..
            } => 2 + columns.len() as u32,
            OrderSource::Key | OrderSource::Index { .. } => 2,
        }
    }

    /// Computes the place of a row. Returns `None` if the row is not among the first. `method` is [`Gather::index`].
    fn entry(
        &self,
        at: usize,
        part: &Part,
        method: Option<&SharedIndex>,
        version: &Version<'_>,
        row: &RowView<'_>,
    ) -> Result<Option<Entry>> {
        let order: Box<[u8]> = match (self.by, method) {
            (OrderSource::Key, _) => version.key.into(),
            (OrderSource::Index { columns, .. }, Some(method)) => {
                method.borrow().order_bytes(row, columns)?
            }
            (OrderSource::Index { columns, .. }, None) => {
                let leading = part.collection.key.iter().take(columns);
                sort_key(part, row, leading.map(|at| (*at, ColumnOrder::default())))?.into()
            }
        };
        let mut tie = Vec::new();
        if let OrderSource::Index {
            ties: Ties::By(columns),
            ..
        } = self.by
        {
            tie = sort_key(part, row, columns.iter().copied())?;
            tie.extend_from_slice(&tie_bytes(part, version));
        }
        let order = turn(order, self.direction);
        if !self
            .sorter
            .wants(|worst| (&*order, &*tie).cmp(&(&*worst.0, &*worst.1)))
        {
            return Ok(None);
        }
        Ok(Some((order, tie.into(), at, version.surrogate.get(), None)))
    }

    fn push(&mut self, entry: Entry) -> Result<()> {
        self.held.add(size(&entry))?;
        self.missing = self.missing.saturating_sub(1);
        let (units, dropped) = self.sorter.push(entry);
        self.cx.budget().spend(units);
        match dropped {
            Some(entry) => self.held.remove(size(&entry)),
            None => Ok(()),
        }
    }
}
