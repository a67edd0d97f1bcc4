//! One pass over sorted ranges of the primary key.
//!
//! The ranges and the tree have the same order. So the search for a range continues from the pages of the range before
//! it, and goes up only as far as it must. Between steps the position is a key, which stays valid while keys come and go.

use std::sync::Arc;

use nodedb_bridge::op::key_ranges::{KeyRange, KeyRanges};
use nodedb_bridge::plan::SortedCursor;

use super::KeyIndex;
use crate::store::buffer_pool::PageMiss;
use crate::store::key_page::{Page, PageId, PageStore};
use crate::store::node;
use crate::store::prefix_filter::{EXCLUDED_PER_UNIT, PrefixFilters};

/// A step ends when the prefix filters have excluded so many ranges.
const EXCLUDED_MAX: usize = 256;

/// A position in a list of ranges. It only moves forward.
pub struct RangeCursor {
    ranges: Remaining,
    /// The key at which the current range goes on, once a part of it has been read.
    from: Option<Vec<u8>>,
    /// The number of all ranges.
    len: usize,
}

enum Remaining {
    /// Ranges between two keys, and the number of those that are finished.
    Between(Arc<[KeyRange]>, usize),
    Prefixes(SortedCursor),
}

/// The limit and the work of one step of a pass.
pub struct RangeStep<'a> {
    /// The step ends after so many more rows and finished ranges.
    pub left: usize,
    /// The number of pages that the step has entered.
    pub pages: u32,
    /// Takes the key and the id of each row in the ranges.
    pub see: &'a mut dyn FnMut(&[u8], u32),
    /// The number of ranges that the prefix filters have excluded.
    excluded: usize,
}

impl<'a> RangeStep<'a> {
    pub fn new(left: usize, see: &'a mut dyn FnMut(&[u8], u32)) -> RangeStep<'a> {
        RangeStep {
            left,
            pages: 0,
            see,
            excluded: 0,
        }
    }

    /// The work units for the ranges that the prefix filters have excluded.
    pub fn filter_units(&self) -> u32 {
        self.excluded.div_ceil(EXCLUDED_PER_UNIT) as u32
    }
}

impl RangeCursor {
    pub fn new(ranges: &KeyRanges) -> RangeCursor {
        let len = ranges.len();
        let ranges = match ranges {
            KeyRanges::Between(ranges) => Remaining::Between(ranges.clone(), 0),
            KeyRanges::Prefixes(keys) => Remaining::Prefixes(keys.cursor()),
        };
        RangeCursor {
            ranges,
            from: None,
            len,
        }
    }

    /// The number of ranges that are finished.
    pub fn passed(&self) -> usize {
        match &self.ranges {
            Remaining::Between(_, passed) => *passed,
            Remaining::Prefixes(keys) => keys.passed(),
        }
    }

    /// Returns the least key that is still wanted, or `None` after the last range.
    pub fn low(&self) -> Option<&[u8]> {
        self.from.as_deref().or_else(|| match &self.ranges {
            Remaining::Between(ranges, passed) => Some(&*ranges.get(*passed)?.0),
            Remaining::Prefixes(keys) => keys.key(),
        })
    }

    /// Whether a key lies in the current range. It must not be below [`RangeCursor::low`].
    pub fn reaches(&self, key: &[u8]) -> bool {
        match &self.ranges {
            Remaining::Between(ranges, passed) => {
                let range = ranges.get(*passed);
                range.is_some_and(|range| node::compare(key, &range.1).is_lt())
            }
            Remaining::Prefixes(keys) => keys.key().is_some_and(|prefix| key.starts_with(prefix)),
        }
    }

    /// Finishes the current range.
    pub fn advance(&mut self) {
        debug_assert!(self.low().is_some(), "a range is left");
        self.from = None;
        match &mut self.ranges {
            Remaining::Between(_, passed) => *passed += 1,
            Remaining::Prefixes(keys) => keys.advance(),
        }
    }

    /// Finishes ranges that lie wholly below `key`. It must follow [`RangeCursor::advance`].
    fn pass_below(&mut self, key: &[u8]) {
        match &mut self.ranges {
            Remaining::Between(ranges, passed) => {
                *passed += ranges[*passed..].partition_point(|range| *range.1 <= *key);
            }
            Remaining::Prefixes(keys) => keys.skip_below(key),
        }
    }

    /// Returns the prefix of the current range, if it has one and none of its keys has been read.
    fn unread_prefix(&self) -> Option<&[u8]> {
        match &self.ranges {
            Remaining::Prefixes(keys) if self.from.is_none() => keys.key(),
            _ => None,
        }
    }

    /// Finishes the next ranges that `filters` exclude. Returns false if that has ended the step.
    fn pass_excluded(&mut self, filters: Option<&PrefixFilters>, step: &mut RangeStep<'_>) -> bool {
        while step.excluded < EXCLUDED_MAX {
            match (self.unread_prefix(), filters) {
                (Some(prefix), Some(filters)) if filters.excludes(prefix) => self.advance(),
                _ => return true,
            }
            step.excluded += 1;
        }
        false
    }

    /// Skips the keys of the current range that are below `key`.
    pub fn skip_to(&mut self, key: &[u8]) {
        debug_assert!(self.reaches(key), "the key is in the current range");
        key.clone_into(self.from.get_or_insert_default());
    }

    /// Returns the least wanted key if it is below `fence`. `None` stands for a fence above all keys.
    fn low_within(&self, fence: Option<&[u8]>) -> Option<&[u8]> {
        let is_below = |low: &&[u8]| fence.is_none_or(|fence| node::compare(low, fence).is_lt());
        self.low().filter(is_below)
    }
}

impl KeyIndex {
    /// Shows the next rows in the ranges of `cursor`, in ascending key order. After a page miss, `cursor` and `step` are
    /// behind the rows that were shown, so the call can be repeated.
    pub fn scan_ranges(
        &self,
        store: &PageStore,
        cursor: &mut RangeCursor,
        step: &mut RangeStep<'_>,
    ) -> Result<(), PageMiss> {
        // A list that is longer than the index is passed faster by the index's keys.
        let filters = (cursor.len <= self.len).then_some(&self.filters);
        scan_page(store, filters, self.root, None, cursor, step)
    }
}

/// Scans a subtree whose keys are below `fence`.
fn scan_page(
    store: &PageStore,
    filters: Option<&PrefixFilters>,
    id: PageId,
    fence: Option<&[u8]>,
    cursor: &mut RangeCursor,
    step: &mut RangeStep<'_>,
) -> Result<(), PageMiss> {
    let page = &*store.read(id)?;
    step.pages += 1;
    while step.left > 0
        && cursor.pass_excluded(filters, step)
        && let Some(low) = cursor.low_within(fence)
    {
        if node::level(page) == 0 {
            let (Ok(slot) | Err(slot)) = node::search(page, low);
            let next = if slot < node::count(page) {
                Some(node::key(page, slot))
            } else {
                fence
            };
            if let (Some(filters), Some(prefix)) = (filters, cursor.unread_prefix())
                && next.is_none_or(|next| !next.starts_with(prefix))
            {
                filters.note_miss(prefix);
            }
            scan_leaf(page, slot, fence, cursor, step);
        } else {
            let slot = node::child_slot(page, low);
            let next = (slot < node::count(page)).then(|| node::key(page, slot));
            let child = PageId(node::child(page, slot));
            scan_page(store, filters, child, next.or(fence), cursor, step)?;
        }
    }
    Ok(())
}

/// Shows the rows of the current range in one leaf, from the slot `first` on.
fn scan_leaf(
    page: &Page,
    first: usize,
    fence: Option<&[u8]>,
    cursor: &mut RangeCursor,
    step: &mut RangeStep<'_>,
) {
    debug_assert!(step.left > 0, "each call moves the cursor");
    let (mut slot, cells) = (first, node::count(page));
    while slot < cells && cursor.reaches(node::key(page, slot)) {
        if step.left == 0 {
            cursor.skip_to(node::key(page, slot));
            return;
        }
        (step.see)(node::key(page, slot), node::value(page, slot));
        (slot, step.left) = (slot + 1, step.left - 1);
    }
    match fence.filter(|fence| slot == cells && cursor.reaches(fence)) {
        Some(fence) => cursor.skip_to(fence),
        None => {
            cursor.advance();
            if let Some(next) = (slot < cells).then(|| node::key(page, slot)).or(fence) {
                cursor.pass_below(next);
            }
            step.left = step.left.saturating_sub(1);
        }
    }
}
