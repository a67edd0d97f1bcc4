//! Fills the leaves with the sorted entries of an index build, from left to right.
//!
//! The tree may have other entries, which writers have added meanwhile. So the sorted entries are merged into the leaves
//! that exist. A full leaf is split at the last sorted entry, so the leaves to its left stay full.

use super::super::node::{Key, LAST, Leaf, key_of};
use super::super::sort::{Merge, merge_units};
use super::Values;
use crate::index::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::RowSet;

/// One part in so many of a leaf stays free, so that the first inserts after a build split no leaves.
const FREE_PART: usize = 10;
/// Units for finding a leaf and splitting it.
const LEAF_UNITS: u32 = 20;

/// What one pass has done to a leaf.
struct Filled {
    rows: i32,
    /// If the leaf is full: the position of the last sorted entry.
    split_at: Option<usize>,
}

/// Moves entries into a leaf until they reach the key `end`, the leaf exceeds `bytes_max`, the merge needs a page, or the
/// budget is spent.
fn fill_leaf(
    leaf: &mut Leaf,
    (end, bytes_max): (Key<'_>, usize),
    merge: &mut Merge,
    skipped: &RowSet,
    budget: &Budget,
) -> Filled {
    let (mut rows, mut split_at, mut position) = (0, None, None);
    while let Some((value, row)) = merge.peek() {
        let (key, units) = (key_of(value, row), merge_units(value));
        if key >= end {
            break;
        }
        if !skipped.contains(row) {
            let from = position.unwrap_or_else(|| leaf.node.rank(key));
            let found = leaf.node.search_from(from, key);
            rows += i32::from(leaf.insert_at(found, key, row as u16));
            position = Some(found.unwrap_or_else(|at| at));
            split_at = position.filter(|_| leaf.bytes > bytes_max && leaf.node.len() > 1);
        }
        merge.advance();
        if !budget.spend(units) || split_at.is_some() {
            break;
        }
    }
    Filled { rows, split_at }
}

impl Values {
    /// The size in bytes at which a leaf is split.
    pub(in super::super) fn leaf_bytes(&self) -> usize {
        self.leaf_bytes
    }

    /// Adds the entries of `merge`, except those of the `skipped` rows. Writers may change the tree between two calls.
    pub(in super::super) fn fill(
        &mut self,
        merge: &mut Merge,
        skipped: &RowSet,
        budget: &Budget,
    ) -> Step<()> {
        self.filters.clear();
        let bytes_max = self.leaf_bytes - self.leaf_bytes / FREE_PART;
        loop {
            merge.read(&self.pages)?;
            let Some((value, row)) = merge.peek() else {
                return Ok(());
            };
            // The first leaf is created for an entry, so that it is never empty.
            if skipped.contains(row) {
                let units = merge_units(value);
                merge.advance();
                pay(budget, units)?;
                continue;
            }
            let key = key_of(value, row);
            let at = self.leaf_for(key);
            self.pages.get::<Leaf>(self.child(at).page)?;
            let at = self.merge_buffer(at, key)?;
            let page = self.child(at).page;
            let end = self.after(at).map_or(LAST, |next| self.lower_bound(next));
            let filled = self.pages.change(page, |leaf: &mut Leaf| {
                fill_leaf(leaf, (end, bytes_max), merge, skipped, budget)
            })?;
            self.note(at, filled.rows);
            if let Some(kept) = filled.split_at {
                let split = |leaf: &mut Leaf| leaf.split_keeping(kept);
                let (right, (value, block)) = self.pages.change(page, split)?;
                self.add_right(at, (&value, block), right);
            }
            pay(budget, LEAF_UNITS)?;
        }
    }
}
