//! Predicates of the composite index. Their ranges of entries are collected into one set: one short range at once, and
//! others in steps.

use std::cell::OnceCell;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::op::ordered::Op;
use nodedb_types::{Failure, Result};

use super::{Composite, begins_with_null};
use crate::index::ordered::gather::{Gathered, LOOKUP, count, estimate};
use crate::index::ordered::values::ListWalk;
use crate::index::step::Step;
use crate::index::{Estimate, Truth};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP};
use crate::row_set::{BlockSet, RowSet};

/// The state for evaluating one predicate with an ordered index over several columns.
pub struct CompositeSource {
    predicate: Predicate,
    /// Whether it is unknown for rows with NULL in the first column.
    has_unknown: bool,
    /// Rows for which it is true, as of when the estimate was made.
    rows: OnceCell<u64>,
    gathered: Gathered,
    /// Where an index-only read stands.
    walk: Option<ListWalk>,
}

enum Predicate {
    /// NULL in the first column, as the set of these rows says.
    IsNull,
    /// Entries in these places of the order.
    InRanges(KeyRanges),
}

impl CompositeSource {
    pub(super) fn new(index: &Composite, op: &IndexOp) -> Result<CompositeSource> {
        let IndexOp::Ordered(op) = op else {
            return Err(Failure::internal(
                "an ordered index was asked for another op",
            ));
        };
        let predicate = match op {
            Op::IsNull => Predicate::IsNull,
            op => Predicate::InRanges(op.ranges()?),
        };
        let gathered = match &predicate {
            Predicate::IsNull => Gathered::default(),
            Predicate::InRanges(ranges) => Gathered::if_short(&index.content.values, ranges),
        };
        Ok(CompositeSource {
            predicate,
            has_unknown: !matches!(op, Op::IsNull | Op::Leading(_)),
            rows: OnceCell::new(),
            gathered,
            walk: None,
        })
    }

    /// Returns the cursor of an index-only read. Fails unless the predicate is a list of keys.
    pub(super) fn walk(&mut self) -> Result<&mut ListWalk> {
        let Predicate::InRanges(KeyRanges::Prefixes(list)) = &self.predicate else {
            return Err(Failure::internal("entries are read for lists only"));
        };
        Ok(self.walk.get_or_insert_with(|| ListWalk::new(list)))
    }

    fn likely_rows(&self, index: &Composite) -> u64 {
        let Predicate::InRanges(ranges) = &self.predicate else {
            return index.content.nulls.len();
        };
        if self.gathered.is_done() {
            self.gathered.met
        } else {
            estimate(&index.content.values, ranges)
        }
    }

    /// Counts the index's rows that match the predicate. Returns `None` if counting would be expensive: the predicate lists
    /// many keys, or it lists more than one and a leaf page would have to be read from disk.
    pub(super) fn count(&self, index: &Composite) -> Step<Option<u64>> {
        let Predicate::InRanges(ranges) = &self.predicate else {
            return Ok(Some(index.content.nulls.len()));
        };
        count(&index.content.values, ranges)
    }

    pub(super) fn estimate(&self, index: &Composite) -> Estimate {
        let rows = *self.rows.get_or_init(|| self.likely_rows(index));
        let setup = match &self.predicate {
            Predicate::InRanges(ranges) if !self.gathered.is_done() => {
                let left = rows.saturating_sub(self.gathered.met).max(1);
                let lookups = (ranges.len() - self.gathered.ranges) as u64;
                left * u64::from(INDEX_STEP) + lookups * u64::from(LOOKUP)
            }
            Predicate::InRanges(_) | Predicate::IsNull => 0,
        };
        Estimate {
            rows,
            setup,
            whole: 0,
            row: 1,
        }
    }

    pub(super) fn block(&mut self, index: &Composite, block: u16, budget: &Budget) -> Step<Truth> {
        let of_block = |rows: &RowSet| rows.block(block).cloned().unwrap_or_default();
        let yes = of_block(self.gather(index, budget)?);
        let mut unknown = if self.has_unknown {
            of_block(&index.content.nulls)
        } else {
            BlockSet::new()
        };
        // The block is answered; a spent budget stops the next call.
        budget.spend(BLOCK_OPERATION);
        // A row that got or lost its NULL while the set was gathered stands on one side only.
        unknown.subtract(&yes);
        Ok(Truth { yes, unknown })
    }

    /// Collects all rows that match the predicate into one set, in steps.
    pub(super) fn gather<'a>(
        &'a mut self,
        index: &'a Composite,
        budget: &Budget,
    ) -> Step<&'a RowSet> {
        let gathered = &mut self.gathered;
        let Predicate::InRanges(ranges) = &self.predicate else {
            return Ok(&index.content.nulls);
        };
        gathered.add_ranges(&index.content.values, ranges, budget)?;
        Ok(gathered.finish())
    }

    /// Returns the ranges of the matching entries, unless the predicate is `IS NULL` on the first column.
    pub(super) fn ranges(&self) -> Option<&KeyRanges> {
        match &self.predicate {
            Predicate::IsNull => None,
            Predicate::InRanges(ranges) => Some(ranges),
        }
    }

    /// Evaluates the predicate for the index entry of a row. `None` means unknown.
    pub(super) fn matches(&self, entry: &[u8]) -> Option<bool> {
        let is_null = begins_with_null(entry);
        match &self.predicate {
            Predicate::IsNull => Some(is_null),
            Predicate::InRanges(_) if is_null && self.has_unknown => None,
            Predicate::InRanges(ranges) => Some(ranges.contains(entry)),
        }
    }
}
