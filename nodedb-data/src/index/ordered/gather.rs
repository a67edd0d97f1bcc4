//! Counts the rows of key ranges, or collects them into one set in steps.

use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::plan::SortedKeys;
use nodedb_types::threshold;

use super::node::Key;
use super::postings::Postings;
use super::values::{ListWalk, Values, Visit};
use crate::index::step::{Step, Stop, pay};
use crate::pace::{BLOCK_OPERATION, Budget, INDEX_STEP};
use crate::row_set::{RowSet, RowSetBuilder};

/// The cost of looking up one value in the index, in work units.
pub(super) const LOOKUP: u32 = 3 * INDEX_STEP;

/// The number of ranges that are sampled for an estimate.
const SAMPLE: usize = 32;

/// A range with at most so many rows is collected instead of counted, which saves a second descent.
const SHORT_ROWS_MAX: u64 = 16;

/// Estimates the number of rows in some ranges of an index, without reading from disk.
pub(super) fn estimate(values: &Values, ranges: &KeyRanges) -> u64 {
    let sample = ranges.iter().take(SAMPLE);
    let found = sample.map(|range| values.estimate((&range.0, 0), (&range.1, 0)));
    found.sum::<u64>() * ranges.len() as u64 / ranges.len().clamp(1, SAMPLE) as u64
}

/// Counts the rows in some ranges of an index. Returns `None` if the ranges are many, or if there are several and a
/// leaf page would have to be read from disk.
pub(super) fn count(values: &Values, ranges: &KeyRanges) -> Step<Option<u64>> {
    if ranges.len() > SAMPLE {
        return Ok(None);
    }
    let counts = ranges
        .iter()
        .map(|range| values.count((&range.0, 0), (&range.1, 0)));
    match counts.sum::<Step<u64>>() {
        Err(_) if ranges.len() > 1 => Ok(None),
        count => count.map(Some),
    }
}

#[derive(Default)]
pub(super) struct Gathered {
    builder: RowSetBuilder,
    /// The number of rows collected so far.
    pub(super) met: u64,
    /// The number of key ranges that are completely collected.
    pub(super) ranges: usize,
    /// Where the next one goes on. A key stays a good position whatever is inserted or removed.
    from: Option<(Vec<u8>, u32)>,
    listed: Option<ListWalk>,
    rows: Option<RowSet>,
    /// Entries that were read without a budget, and do not count as examined yet.
    unreported: u64,
}

impl Gathered {
    /// Collects the rows at once if they are one short range whose leaves are in memory. Otherwise collects nothing.
    pub(super) fn if_short(values: &Values, ranges: &KeyRanges) -> Gathered {
        let (mut all, Some(range)) = (Gathered::default(), ranges.only()) else {
            return Gathered::default();
        };
        let scanned = values.scan((&range.0, 0), (&range.1, 0), |(_, block), rows| {
            all.met += rows.len() as u64;
            all.unreported += 1;
            let is_short = all.met <= threshold(SHORT_ROWS_MAX, 1);
            if is_short {
                add(&mut all.builder, block, rows);
            }
            Ok(is_short)
        });
        if !matches!(scanned, Ok(true)) {
            return Gathered::default();
        }
        all.ranges = 1;
        all.finish();
        all
    }

    pub(super) fn is_done(&self) -> bool {
        self.rows.is_some()
    }

    /// Collects the rows of the next key range, from `low` (inclusive) to `high` (exclusive). Skips the indexed values for
    /// which `is_wanted` returns false.
    pub(super) fn add(
        &mut self,
        values: &Values,
        (low, high): (Key<'_>, Key<'_>),
        is_wanted: impl Fn(&[u8]) -> bool,
        budget: &Budget,
    ) -> Step<()> {
        let from = self.from.clone();
        let low = from.as_ref().map_or(low, |(value, block)| (value, *block));
        values.scan(low, high, |(value, block), rows| {
            budget.examine(1);
            let mut units = INDEX_STEP;
            if is_wanted(value) {
                self.met += rows.len() as u64;
                units += add(&mut self.builder, block, rows);
            }
            let next = self.from.get_or_insert_default();
            value.clone_into(&mut next.0);
            next.1 = block + 1;
            pay(budget, units).map(|()| true)
        })?;
        self.from = None;
        self.ranges += 1;
        pay(budget, LOOKUP)
    }

    /// Collects the rows of all `ranges`. A call that was interrupted continues where it stopped.
    pub(super) fn add_ranges(
        &mut self,
        values: &Values,
        ranges: &KeyRanges,
        budget: &Budget,
    ) -> Step<()> {
        if self.is_done() {
            budget.examine(std::mem::take(&mut self.unreported));
            return Ok(());
        }
        if let KeyRanges::Prefixes(keys) = ranges {
            return self.add_listed(values, keys, budget);
        }
        while let Some(range) = ranges.get(self.ranges) {
            self.add(values, ((&range.0, 0), (&range.1, 0)), |_| true, budget)?;
        }
        Ok(())
    }

    /// Collects the rows of all index entries that begin with one of `keys`. Each key counts as one collected range.
    fn add_listed(&mut self, values: &Values, keys: &SortedKeys, budget: &Budget) -> Step<()> {
        let walk = self.listed.get_or_insert_with(|| ListWalk::new(keys));
        let scanned = values.scan_listed(walk, budget, |(_, block), rows, _| {
            self.met += rows.len() as u64;
            budget.examine(1);
            let units = INDEX_STEP + add(&mut self.builder, block, rows);
            Ok(if budget.spend(units) {
                Visit::Next
            } else {
                Visit::STOP
            })
        });
        self.ranges = walk.passed();
        scanned?.then_some(()).ok_or(Stop::Spent)
    }

    /// Returns the set of collected rows. Call it after all ranges are added.
    pub(super) fn finish(&mut self) -> &RowSet {
        self.rows.get_or_insert_with(|| self.builder.finish())
    }
}

/// Adds the rows of an entry, and returns the units that this takes beyond finding it.
fn add(builder: &mut RowSetBuilder, block: u32, rows: &Postings) -> u32 {
    match rows {
        Postings::Few(..) => {
            let block = builder.block(block as u16);
            rows.inline().iter().for_each(|row| block.insert(*row));
            0
        }
        Postings::Many(rows) => {
            builder.block(block as u16).union(rows);
            BLOCK_OPERATION
        }
    }
}
