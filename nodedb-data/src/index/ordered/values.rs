//! The values of an ordered index with their rows: a B+tree of three levels.
//!
//! The leaves ([`super::node`]) are pages. The branches and their list stay in memory, so a value
//! is found with one read. For each leaf a branch has a lower bound of its keys and its number of
//! rows. So counting the rows between two keys reads two leaves. A leaf splits when it is full, and
//! merges with the next one when both are small and in memory.
//!
//! Each branch is a part of the snapshot. For each leaf it has the length of the key's value (2
//! bytes), the value, the block (2), the page (4) and the rows (4). Each entry of the leaf's insert [`buffer`]
//! follows in the same form, with the page 2^32 − 1 and its row id in place of the rows.

mod buffer;
mod fill;
mod listed;

use std::cell::OnceCell;
use std::rc::Rc;

use nodedb_bridge::plan::Direction;
use nodedb_types::Result;

use self::buffer::InsertBuffer;
pub(super) use self::listed::{ListWalk, Visit};
use super::node::{BEHIND, FIRST, Key, LAST, Leaf, Node, key_of, read_value, write_value};
use super::postings::Postings;
use crate::index::pages::{PageId, Pages};
use crate::index::snapshot::{LoadedPart, SnapshotPart, malformed};
use crate::index::step::Step;
use crate::store::buffer_pool::Loan;
use crate::store::extent::BLOCK_BYTES;
use crate::store::prefix_filter::PrefixFilters;

/// The maximum size of a B+tree leaf, in bytes. A leaf with a single entry may be larger.
pub(super) const LEAF_BYTES: usize = BLOCK_BYTES;
/// A branch has a leaf for so many bytes of a leaf.
const BYTES_PER_CHILD: usize = 32;

/// Marks a buffered entry in a snapshot.
const NO_PAGE: u32 = u32::MAX;

/// Sums of the first of many numbers, in logarithmic time (Fenwick, 1994). Place i has the sum of as many
/// numbers up to its own as its lowest bit says; places count from 1.
struct Sums(Vec<u64>);

impl Sums {
    fn new(numbers: &[u64]) -> Sums {
        let mut sums = numbers.to_vec();
        for at in 1..=sums.len() {
            let next = at + at.isolate_lowest_one();
            if next <= sums.len() {
                sums[next - 1] += sums[at - 1];
            }
        }
        Sums(sums)
    }

    fn before(&self, mut end: usize) -> u64 {
        let mut sum = 0;
        while end > 0 {
            sum += self.0[end - 1];
            end &= end - 1;
        }
        sum
    }

    /// One of the numbers, which stands at `at` from 0 on, changes.
    fn change(&mut self, at: usize, change: impl Fn(&mut u64)) {
        let mut at = at + 1;
        while at <= self.0.len() {
            change(&mut self.0[at - 1]);
            at += at.isolate_lowest_one();
        }
    }
}

#[derive(Clone)]
struct Child {
    page: PageId,
    /// The rows of the leaf and of its buffer.
    rows: u32,
    buffer: InsertBuffer,
}

#[derive(Default)]
struct Branch {
    /// Never empty. A checkpoint shares them.
    leaves: Rc<Node<Child>>,
    rows: u64,
    /// Its id in snapshots; none once it has changed.
    id: Option<u64>,
}

impl Branch {
    fn new(leaves: Node<Child>, id: Option<u64>) -> Branch {
        let mut branch = Branch {
            leaves: Rc::new(leaves),
            rows: 0,
            id,
        };
        branch.rows = branch.rows_before(branch.leaves.len());
        branch
    }

    fn rows_before(&self, leaf: usize) -> u64 {
        (0..leaf)
            .map(|at| u64::from(self.leaves.item(at).rows))
            .sum()
    }

    fn change(&mut self) -> &mut Node<Child> {
        self.id = None;
        Rc::make_mut(&mut self.leaves)
    }
}

/// Where a leaf is.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Position {
    branch: usize,
    leaf: usize,
}

pub(super) struct Values {
    leaf_bytes: usize,
    pub(super) pages: Pages,
    branches: Vec<Branch>,
    /// Of the rows of the branches, until one comes or goes.
    sums: OnceCell<Sums>,
    /// Memory of the branches, until a leaf comes or goes.
    bytes: OnceCell<usize>,
    rows: u64,
    /// Memory of the insert buffers.
    buffered: Loan,
    pub(super) filters: PrefixFilters,
}

impl Values {
    pub(super) fn new(leaf_bytes: usize, pages: Pages) -> Values {
        Values {
            leaf_bytes,
            buffered: Loan::of(&pages.buffer_pool().buffered_bytes),
            pages,
            branches: Vec::new(),
            sums: OnceCell::new(),
            bytes: OnceCell::new(),
            rows: 0,
            filters: PrefixFilters::default(),
        }
    }

    /// The total number of rows over all values.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.buffered.bytes()
            + *self.bytes.get_or_init(|| {
                self.branches
                    .iter()
                    .map(|branch| branch.leaves.heap_bytes())
                    .sum()
            })
    }

    /// The leaf in which a key is or would be; `None` when there are no leaves.
    fn locate(&self, key: Key<'_>) -> Option<Position> {
        let behind = self
            .branches
            .partition_point(|branch| branch.leaves.key(0) <= key);
        let branch = behind.saturating_sub(1);
        let found = self.branches.get(branch)?.leaves.search(key);
        Some(Position {
            branch,
            leaf: found.unwrap_or_else(|at| at.saturating_sub(1)),
        })
    }

    fn child(&self, at: Position) -> &Child {
        self.branches[at.branch].leaves.item(at.leaf)
    }

    fn lower_bound(&self, at: Position) -> Key<'_> {
        self.branches[at.branch].leaves.key(at.leaf)
    }

    fn leaf(&self, at: Position) -> Step<Rc<Leaf>> {
        Ok(self.with_buffered(at, self.pages.get(self.child(at).page)?))
    }

    fn after(&self, Position { branch, leaf }: Position) -> Option<Position> {
        if leaf + 1 < self.branches[branch].leaves.len() {
            return Some(Position {
                branch,
                leaf: leaf + 1,
            });
        }
        (branch + 1 < self.branches.len()).then_some(Position {
            branch: branch + 1,
            leaf: 0,
        })
    }

    fn before(&self, Position { branch, leaf }: Position) -> Option<Position> {
        if let Some(leaf) = leaf.checked_sub(1) {
            return Some(Position { branch, leaf });
        }
        let branch = branch.checked_sub(1)?;
        Some(Position {
            branch,
            leaf: self.branches[branch].leaves.len() - 1,
        })
    }

    /// Calls `see` for each entry from `low` (inclusive) to `high` (exclusive), until it returns false. Returns true if all
    /// entries were visited.
    pub(super) fn scan(
        &self,
        low: Key<'_>,
        high: Key<'_>,
        mut see: impl FnMut(Key<'_>, &Postings) -> Step<bool>,
    ) -> Step<bool> {
        let mut next = self.locate(low);
        while let Some(at) = next.filter(|at| self.lower_bound(*at) < high) {
            let node = &self.leaf(at)?.node;
            let first = node.rank(low);
            // A walk usually ends long before its leaf does.
            let end = if high == LAST {
                node.len()
            } else {
                node.rank_from(first, high)
            };
            for entry in first..end {
                if !see(node.key(entry), node.item(entry))? {
                    return Ok(false);
                }
            }
            next = self.after(at);
        }
        Ok(true)
    }

    /// The leaf of the last key below this one, and its place there.
    fn last_below(&self, key: Key<'_>) -> Step<Option<(Rc<Leaf>, usize)>> {
        let mut next = self.locate(key);
        while let Some(at) = next {
            let leaf = self.leaf(at)?;
            if let Some(entry) = leaf.node.rank(key).checked_sub(1) {
                return Ok(Some((leaf, entry)));
            }
            next = self.before(at);
        }
        Ok(None)
    }

    /// Scans the index in the given direction, starting after the position `after`. Calls `see` with each value and row id
    /// until it returns false. Rows with equal values come in ascending row id order in both directions. Returns true if
    /// the scan reached the end.
    pub(super) fn walk(
        &self,
        direction: Direction,
        after: Option<(&[u8], u32)>,
        mut see: impl FnMut(&[u8], u32) -> bool,
    ) -> Step<bool> {
        let mut show = |key: Key<'_>, rows: &Postings| {
            let mut from = match after {
                Some((value, row)) if key_of(value, row) == key => (row as u16).checked_add(1),
                _ => Some(0),
            };
            while let Some(low) = from.and_then(|from| rows.next(from)) {
                if !see(key.0, key.1 << 16 | u32::from(low)) {
                    return Ok(false);
                }
                from = low.checked_add(1);
            }
            Ok(true)
        };
        let from = after.map(|(value, row)| key_of(value, row));
        if direction == Direction::Ascending {
            return self.scan(from.unwrap_or(FIRST), LAST, show);
        }
        if let Some(from) = from
            && after.is_some_and(|(_, row)| row < u32::MAX)
            && !self.scan(from, (from.0, BEHIND), &mut show)?
        {
            return Ok(false);
        }
        let mut next = self.last_below(from.map_or(LAST, |(value, _)| (value, 0)))?;
        while let Some((leaf, at)) = next {
            let (key, rows) = (leaf.node.key(at), leaf.node.item(at));
            let is_only_entry = at > 0 && leaf.node.key(at - 1).0 != key.0;
            next = if is_only_entry && show(key, rows)? {
                Some((leaf.clone(), at - 1))
            } else if !is_only_entry && self.scan((key.0, 0), (key.0, BEHIND), &mut show)? {
                self.last_below((key.0, 0))?
            } else {
                return Ok(false);
            };
        }
        Ok(true)
    }

    /// Rows of all leaves before one.
    fn rows_before(&self, at: Position) -> u64 {
        let rows = || {
            self.branches
                .iter()
                .map(|branch| branch.rows)
                .collect::<Vec<_>>()
        };
        let sums = self.sums.get_or_init(|| Sums::new(&rows()));
        sums.before(at.branch) + self.branches[at.branch].rows_before(at.leaf)
    }

    /// Counts the rows with keys from `low` (inclusive) to `high` (exclusive). `high` must not be smaller than `low`.
    pub(super) fn count(&self, low: Key<'_>, high: Key<'_>) -> Step<u64> {
        let Some(first) = self.locate(low) else {
            return Ok(0);
        };
        if self
            .after(first)
            .is_none_or(|next| high < self.lower_bound(next))
        {
            return Ok(self.leaf(first)?.rows(low, high));
        }
        let last = self.locate(high).unwrap_or(first);
        let below = self.rows_before(first) + self.leaf(first)?.rows(FIRST, low);
        Ok(self.rows_before(last) + self.leaf(last)?.rows(FIRST, high) - below)
    }

    /// Estimates the number of rows with keys from `low` (inclusive) to `high` (exclusive), without reading from disk. The
    /// result may be off by the rows of one leaf at each end.
    pub(super) fn estimate(&self, low: Key<'_>, high: Key<'_>) -> u64 {
        let before = |key| self.locate(key).map_or(0, |at| self.rows_before(at));
        self.count(low, high)
            .unwrap_or_else(|_| 1 + before(high) - before(low))
    }

    pub(super) fn pin(&self, value: &[u8], row: u32) {
        if let Some(at) = self.locate(key_of(value, row)) {
            self.pages.pin(self.child(at).page);
        }
    }

    /// A leaf has got rows, or lost one (-1).
    fn note(&mut self, at: Position, change: i32) {
        let add = |rows: &mut u64| *rows = rows.strict_add_signed(i64::from(change));
        let branch = &mut self.branches[at.branch];
        let child = branch.change().item_mut(at.leaf);
        child.rows = child.rows.strict_add_signed(change);
        add(&mut branch.rows);
        add(&mut self.rows);
        if let Some(sums) = self.sums.get_mut() {
            sums.change(at.branch, add);
        }
    }

    /// Returns the leaf that takes a new key. An empty tree gets its first leaf.
    fn leaf_for(&mut self, key: Key<'_>) -> Position {
        let at = self.locate(key).unwrap_or_else(|| {
            self.branches.push(Branch::default());
            self.sums.take();
            self.add_leaf(Position::default(), FIRST, Leaf::default());
            Position::default()
        });
        if key < self.lower_bound(at) {
            let leaves = self.branches[0].change();
            let first = leaves.remove(0);
            leaves.insert(0, FIRST, first);
        }
        at
    }

    /// Adds an index entry. The caller has called [`Values::pin`] or [`Values::pin_for_new`] for it.
    ///
    /// A row change must insert its new entries before it removes the old ones. A removal may delete a leaf, and that
    /// leaf's key range then passes to a leaf that is not pinned.
    pub(super) fn insert(&mut self, value: &[u8], row: u32) -> Result<()> {
        self.filters.add(value);
        let key = key_of(value, row);
        let at = self.leaf_for(key);
        if self.pages.is_in_memory(self.child(at).page) {
            let at = self.merge_buffer(at, key)?;
            let insert = |leaf: &mut Leaf| (leaf.insert(key, row as u16), leaf.bytes);
            let (is_new, bytes) = self.pages.change(self.child(at).page, insert)?;
            self.note(at, i32::from(is_new));
            if bytes > self.leaf_bytes {
                self.split_if_full(at, key)?;
            }
        } else {
            self.buffer(at, value, row);
        }
        Ok(())
    }

    /// Makes a leaf dirty, and splits it if it is too large. `grown` is the key whose entry has just grown.
    fn split_if_full(&mut self, at: Position, grown: Key<'_>) -> Result<()> {
        let is_last = self.after(at).is_none();
        let right = self.pages.change(self.child(at).page, |leaf: &mut Leaf| {
            let is_full = leaf.bytes > self.leaf_bytes && leaf.node.len() > 1;
            is_full.then(|| leaf.split(grown, is_last))
        })?;
        if let Some((right, (value, block))) = right {
            self.add_right(at, (&value, block), right);
        }
        Ok(())
    }

    /// Adds the leaf `right`, which was split off the leaf at `at` and has the lower bound `key`.
    fn add_right(&mut self, at: Position, key: Key<'_>, right: Leaf) {
        self.branches[at.branch].change().item_mut(at.leaf).rows -= right.rows(FIRST, LAST) as u32;
        let leaf = at.leaf + 1;
        self.add_leaf(Position { leaf, ..at }, key, right);
    }

    /// Adds a leaf whose rows its branch has counted, and splits the branch when it is full.
    fn add_leaf(&mut self, at: Position, key: Key<'_>, leaf: Leaf) {
        self.bytes.take();
        let child = Child {
            rows: leaf.rows(FIRST, LAST) as u32,
            page: self.pages.add(leaf),
            buffer: InsertBuffer::default(),
        };
        let branch = &mut self.branches[at.branch];
        let leaves = branch.change();
        leaves.insert(at.leaf, key, child);
        if leaves.len() > self.leaf_bytes / BYTES_PER_CHILD {
            let right = Branch::new(leaves.split_off(leaves.len() / 2), None);
            branch.rows -= right.rows;
            self.branches.insert(at.branch + 1, right);
            self.sums.take();
        }
    }

    /// Removes an entry if it exists. Its leaf must be pinned.
    pub(super) fn remove(&mut self, value: &[u8], row: u32) -> Result<()> {
        let key = key_of(value, row);
        let Some(at) = self.locate(key) else {
            return Ok(());
        };
        let at = self.merge_buffer(at, key)?;
        let page = self.child(at).page;
        let remove = |leaf: &mut Leaf| (leaf.remove(key, row as u16), leaf.bytes);
        let (was_there, bytes) = self.pages.change(page, remove)?;
        self.note(at, -i32::from(was_there));
        if bytes == 0 {
            self.remove_leaf(at);
        } else if bytes < self.leaf_bytes / 4
            && let Some(next) = self.after(at).filter(|next| next.branch == at.branch)
            && let Some(small) = self
                .leaf(next)
                .ok()
                .filter(|leaf| leaf.bytes < self.leaf_bytes / 2)
        {
            self.pages
                .change(page, |leaf: &mut Leaf| leaf.append(&small))?;
            let rows = self.child(next).rows;
            self.branches[at.branch].change().item_mut(at.leaf).rows += rows;
            self.remove_leaf(next);
        }
        Ok(())
    }

    fn remove_leaf(&mut self, at: Position) {
        self.bytes.take();
        let leaves = self.branches[at.branch].change();
        let child = leaves.remove(at.leaf);
        self.pages.remove(child.page);
        self.buffered
            .set(self.buffered.bytes() - child.buffer.memory());
        if leaves.len() == 0 {
            self.branches.remove(at.branch);
            self.sums.take();
        }
    }

    pub(super) fn save(&mut self) -> impl Iterator<Item = SnapshotPart> {
        self.branches.iter_mut().map(|branch| {
            let id = *branch.id.get_or_insert_with(|| self.pages.part_id());
            let leaves = branch.leaves.clone();
            SnapshotPart::list(id, leaves.len(), move |at, out| {
                let ((value, block), child) = (leaves.key(at), leaves.item(at));
                write_value(value, out);
                out.extend((block as u16).to_le_bytes());
                out.extend(child.page.0.to_le_bytes());
                out.extend(child.rows.to_le_bytes());
                for (value, row) in child.buffer.entries() {
                    write_value(value, out);
                    out.extend([0; 2]);
                    out.extend(NO_PAGE.to_le_bytes());
                    out.extend(row.to_le_bytes());
                }
            })
        })
    }

    /// Loads one branch from a snapshot and appends it after all other branches.
    pub(super) fn load(&mut self, part: &mut LoadedPart<'_>) -> Result<()> {
        let (reader, mut leaves) = (&mut part.reader, Node::<Child>::default());
        while leaves.len() == 0 || !reader.is_at_end() {
            let key = (read_value(reader)?, u32::from(reader.u16()?));
            let (page, rows) = (reader.u32()?, reader.u32()?);
            if page == NO_PAGE
                && let Some(last) = leaves.len().checked_sub(1)
            {
                leaves
                    .item_mut(last)
                    .buffer
                    .push(key.0, rows, &mut self.buffered);
                continue;
            }
            if !leaves.is_before(key)
                || self
                    .branches
                    .last()
                    .is_some_and(|last| !last.leaves.is_before(key))
            {
                return Err(malformed("the leaves are not in order"));
            }
            let child = Child {
                page: self.pages.adopt_id(page)?,
                rows,
                buffer: InsertBuffer::default(),
            };
            leaves.insert(leaves.len(), key, child);
        }
        let branch = Branch::new(leaves, Some(part.id));
        self.rows += branch.rows;
        self.branches.push(branch);
        self.bytes.take();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::index::testing::{complete, pages};
    use crate::io::sim::Rng;

    #[test]
    fn counts_are_those_of_the_ranges() {
        let (mut values, mut model) = (Values::new(64, pages()), BTreeSet::new());
        let mut rng = Rng::new(7);
        for step in 0..8000 {
            let (value, row) = (
                [rng.below(60) as u8],
                (rng.below(3) << 16 | rng.below(3)) as u32,
            );
            values.pin(&value, row);
            while values.pages.check_pinned().is_err() {}
            // It grows and shrinks in turn.
            if rng.chance(1, 16) == (step / 2000 % 2 == 0) {
                values.remove(&value, row).unwrap();
                model.remove(&(value, row));
            } else {
                values.insert(&value, row).unwrap();
                model.insert((value, row));
            }
            values.pages.unpin();
            let other = [rng.below(60) as u8];
            let (low, high) = (value.min(other), value.max(other));
            let count = complete(1, |_| values.count((&low, 0), (&high, BEHIND))).unwrap();
            assert_eq!(
                count,
                model.range((low, 0)..(high, u32::MAX)).count() as u64
            );
        }
    }
}
