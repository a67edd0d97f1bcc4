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
use nodedb_bridge::plan::{Direction, Ties};
use nodedb_types::row::RowView;
use nodedb_types::schema::ColumnOrder;
use nodedb_types::{IndexId, Result};

use super::context::Context;
use super::part::{Part, index_of};
use super::scan::Scan;
use super::send::{MemoryCharge, Sender};
use super::sorter::{Sorted, Sorter};
use super::walk;
use crate::row_set::BlockSet;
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

/// A row in its place: order bytes, bytes that break ties, position of its part, surrogate.
type Entry = (Box<[u8]>, Box<[u8]>, usize, u32);

const ENTRY_BYTES: usize = size_of::<Entry>() + 32;

fn size(entry: &Entry) -> usize {
    ENTRY_BYTES + entry.0.len() + entry.1.len()
}

/// Sends the matching rows of all shards in sorted order. Returns the number of matching rows, ignoring the limit, or
/// `None` if the scan stopped before it found them all.
pub(super) async fn send(
    cx: &Context,
    parts: &[Part],
    by: OrderSource<'_>,
    direction: Direction,
    sender: &mut Sender<'_>,
) -> Result<Option<u64>> {
    if let Some(best) = Box::pin(walk::best(cx, parts, by, direction, sender.limit())).await? {
        best.send(parts, sender).await?;
        return Ok(None);
    }
    let mut gather = Gather::new(cx, by, direction, sender.limit());
    let mut found = 0;
    for (at, part) in parts.iter().enumerate() {
        found += gather.add_all(at, part).await?;
    }
    gather.send(parts, sender).await?;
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
    /// The result if it needed no sort: the position of each row's part, and its id.
    pub(super) presorted: Vec<(usize, u32)>,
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
            presorted: Vec::new(),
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

    /// Whether the sort has as many rows as the limit allows.
    pub(super) fn is_full(&self) -> bool {
        !self.sorter.wants(|_| std::cmp::Ordering::Greater)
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
        for (_, _, at, id) in finish(self.cx, self.sorter).await? {
            sender.row(&parts[at], id, None).await?;
        }
        Ok(())
    }

    /// Adds all matching rows of a shard to the sort, and returns their number.
    pub(super) async fn add_all(&mut self, at: usize, part: &Part) -> Result<u64> {
        let (mut scan, mut found) = (Scan::new(part, self.cx, false), 0);
        while let Some(piece) = scan.next().await? {
            found += piece.len();
            self.add(at, part, piece.block, &piece.into_rows()).await?;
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
        let method = match self.by {
            OrderSource::Index {
                index: Some(index), ..
            } => Some(index_of(&*part.rows, index)?),
            OrderSource::Key | OrderSource::Index { .. } => None,
        };
        part.examined.set(part.examined.get() + rows.len() as u64);
        let (cx, by, direction) = (self.cx, self.by, self.direction);
        let (sorter, held) = (&mut self.sorter, &mut self.held);
        let units = match by {
            OrderSource::Index {
                ties: Ties::By(columns),
                ..
            } => 2 + columns.len() as u32,
            OrderSource::Key | OrderSource::Index { .. } => 2,
        };
        if (2..=4 * PREFETCHED_ROWS).contains(&rows.len()) {
            part.rows.prefetch(&rows.to_surrogates(block));
        }
        part.read_each(cx, rows.surrogates(block), units, |version, row| {
            let order: Box<[u8]> = match (by, &method) {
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
            } = by
            {
                tie = sort_key(part, row, columns.iter().copied())?;
                tie.extend_from_slice(&tie_bytes(part, &version));
            }
            let order = turn(order, direction);
            if !sorter.wants(|worst| (&*order, &*tie).cmp(&(&*worst.0, &*worst.1))) {
                return Ok(());
            }
            let entry = (order, tie.into(), at, version.surrogate.get());
            held.add(size(&entry))?;
            let (units, dropped) = sorter.push(entry);
            cx.budget().spend(units);
            match dropped {
                Some(entry) => held.remove(size(&entry)),
                None => Ok(()),
            }
        })
        .await
    }
}
