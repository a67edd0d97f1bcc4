//! Predicates of the ordered index.
//!
//! One short range or rare value is collected at once. A few other values are read in place. A longer range or list is
//! first collected into one set, in steps. If the list is longer than the index, the index's values are looked up in the list.

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::op::ordered::Op;
use nodedb_bridge::plan::SortedKeys;
use nodedb_types::{Failure, Result, key, threshold};

use super::gather::{Gathered, LOOKUP, count, estimate};
use super::node::{BEHIND, FIRST, Key, LAST};
use super::postings::Postings;
use super::{Order, Ordered, fits};
use crate::index::step::Step;
use crate::index::{Estimate, Truth};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP};
use crate::row_set::{BlockSet, RowSet};

/// Up to this many values are looked up anew in each block.
const LOOKUPS_MAX: usize = 16;
/// Several values with at most so many rows each are collected in one pass, which saves the lookups in each block.
const COLLECTED_ROWS_MAX: u64 = 64;
/// The values of a longer list are not measured.
const MEASURED_MAX: usize = 1024;

/// The state for evaluating one predicate, such as `x < 5`, with a single-column `btree` index.
pub struct OrderedSource {
    pub(super) ranges: KeyRanges,
    /// The value of the predicate for a row with NULL.
    for_null: Option<bool>,
    /// Rows for which it is true, as of when the estimate was made.
    rows: u64,
    /// Values that are looked up to gather them all.
    lookups: u64,
    /// The values are few and not collected, and none of their leaves has caused a page miss.
    is_direct: bool,
    gathered: Gathered,
}

impl OrderedSource {
    pub(super) fn new(index: &Ordered, op: &IndexOp) -> Result<OrderedSource> {
        let IndexOp::Ordered(op) = op else {
            return Err(Failure::internal(
                "an ordered index was asked for another op",
            ));
        };
        let ranges = match op.ranges()? {
            ranges if !index.is_digested => ranges,
            KeyRanges::Prefixes(keys) => {
                let keys = keys.iter().map(|own| key::digested(&own));
                KeyRanges::Prefixes(SortedKeys::of_bytes(keys.collect()))
            }
            KeyRanges::Between(_) => {
                return Err(Failure::internal("a hash index was asked for a range"));
            }
        };
        let content = &index.content;
        let for_null =
            matches!(op, Op::IsNull | Op::Leading(_)).then(|| ranges.contains(&index.null));
        let gathered = Gathered::if_short(&content.values, &ranges);
        let mut rows = if gathered.is_done() {
            gathered.met
        } else {
            estimate(&content.values, &ranges)
        };
        if for_null == Some(true) {
            rows += content.nulls.len();
        }
        let lookups = (ranges.len() as u64).min(content.values.rows());
        Ok(OrderedSource {
            is_direct: !gathered.is_done()
                && matches!(&ranges, KeyRanges::Prefixes(list) if list.len() <= threshold(LOOKUPS_MAX, 1)),
            ranges,
            for_null,
            rows,
            lookups,
            gathered,
        })
    }

    /// Counts the index's rows that match the predicate. Returns `None` if counting would be expensive: the predicate lists
    /// many values, or it lists more than one and a leaf page would have to be read from disk.
    pub(super) fn count(&self, index: &Ordered) -> Step<Option<u64>> {
        let nulls = self.nulls(index).map_or(0, RowSet::len);
        Ok(count(&index.content.values, &self.ranges)?.map(|rows| rows + nulls))
    }

    /// Whether the predicate is known to be a list of values that all fit into an entry.
    pub(super) fn lists_short_values(&self) -> bool {
        self.for_null.is_none()
            && matches!(&self.ranges, KeyRanges::Prefixes(list) if list.len() <= MEASURED_MAX && list.iter().all(|value| fits(&value)))
    }

    /// The rows with NULL, if the predicate is true for them.
    fn nulls<'a>(&self, index: &'a Ordered) -> Option<&'a RowSet> {
        (self.for_null == Some(true)).then_some(&index.content.nulls)
    }

    pub(super) fn estimate(&self) -> Estimate {
        let left = self.rows.saturating_sub(self.gathered.met).max(1);
        Estimate {
            rows: self.rows,
            setup: if self.is_direct || self.gathered.is_done() {
                0
            } else {
                left * u64::from(INDEX_STEP) + self.lookups * u64::from(LOOKUP)
            },
            whole: 0,
            row: 1,
        }
    }

    /// Shows the first entry of each of a few values within some blocks. False when the rows must be gathered.
    fn look_up(
        &mut self,
        index: &Ordered,
        (from, to): (u32, u32),
        mut see: impl FnMut(u16, &Postings),
    ) -> bool {
        if self.lookups > 1 && self.rows <= self.lookups * COLLECTED_ROWS_MAX {
            return false;
        }
        if let KeyRanges::Prefixes(list) = &self.ranges
            && self.is_direct
        {
            let mut first = |(_, block): Key<'_>, rows: &Postings| {
                see(block as u16, rows);
                Ok(false)
            };
            let values = &index.content.values;
            self.is_direct = list.iter().all(|value| {
                values
                    .scan((&value, from), (&value, to), &mut first)
                    .is_ok()
            });
        }
        self.is_direct
    }

    pub(super) fn next_block(
        &mut self,
        index: &Ordered,
        from: u16,
        budget: &Budget,
    ) -> Step<Option<u16>> {
        let mut next: Option<u16> = None;
        let least = |block, _: &Postings| next = Some(next.unwrap_or(block).min(block));
        if !self.look_up(index, (u32::from(from), BEHIND), least) {
            next = self.gather(index, budget)?.next_block(from);
        }
        let with_null = self.nulls(index).and_then(|rows| rows.next_block(from));
        Ok(next.into_iter().chain(with_null).min())
    }

    pub(super) fn block(&mut self, index: &Ordered, block: u16, budget: &Budget) -> Step<Truth> {
        let of_block = |rows: &RowSet| rows.block(block).cloned().unwrap_or_default();
        let mut yes = BlockSet::new();
        let blocks = (u32::from(block), u32::from(block) + 1);
        let add = |_, rows: &Postings| {
            budget.examine(1);
            rows.add_to(&mut yes);
        };
        if !self.look_up(index, blocks, add) {
            yes = of_block(self.gather(index, budget)?);
        }
        // The block is answered; a spent budget stops the next call.
        budget.spend(BLOCK_OPERATION);
        let mut unknown = BlockSet::new();
        match self.for_null {
            Some(true) => yes.union(&of_block(&index.content.nulls)),
            Some(false) => {}
            None => unknown = of_block(&index.content.nulls),
        }
        // A row that got or lost its NULL while the set was gathered stands on one side only.
        unknown.subtract(&yes);
        Ok(Truth { yes, unknown })
    }

    /// All rows with a value for which it is true.
    fn gather<'a>(&'a mut self, index: &'a Ordered, budget: &Budget) -> Step<&'a RowSet> {
        let (gathered, values) = (&mut self.gathered, &index.content.values);
        match &self.ranges {
            KeyRanges::Prefixes(list) if list.len() as u64 > self.lookups => {
                if gathered.ranges == 0 {
                    gathered.add(values, (FIRST, LAST), |value| list.begins(value), budget)?;
                }
            }
            ranges => gathered.add_ranges(values, ranges, budget)?,
        }
        Ok(gathered.finish())
    }

    /// Evaluates the predicate for the sort key of a row. `None` means unknown.
    pub(super) fn matches(&self, order: &Order) -> Option<bool> {
        match order {
            Order::Null => self.for_null,
            Order::Value(bytes) => Some(self.ranges.contains(bytes)),
        }
    }
}
