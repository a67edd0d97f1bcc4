//! One pass over the entries that begin with the keys of a sorted list.
//!
//! The list and the tree have the same order. So a key that lies in the current leaf needs no descent, and each leaf is
//! fetched once. Between steps the position is a key, which stays valid while entries come and go. Keys that the
//! tree's prefix filters exclude are not searched.

use nodedb_bridge::plan::{SortedCursor, SortedKeys};
use nodedb_types::Result;

use super::Values;
use crate::index::ordered::gather::LOOKUP;
use crate::index::ordered::node::{Key, LAST, Node};
use crate::index::ordered::postings::Postings;
use crate::index::step::{Step, pay};
use crate::pace::{Budget, INDEX_STEP};
use crate::store::node::compare;
use crate::store::prefix_filter::{BUILD_UNITS, EXCLUDED_PER_UNIT, PrefixFilters};

pub(in crate::index::ordered) struct ListWalk {
    keys: SortedCursor,
    /// Where the entries of the current key go on: the value, the block, and the first row in that block.
    from: Option<(Vec<u8>, u32, u16)>,
    /// Whether an entry of the current key has been shown.
    has_entries: bool,
    /// The number of all keys.
    len: usize,
}

/// The value that a scan's callback returns after each entry, to say how the scan continues.
pub(in crate::index::ordered) enum Visit {
    Next,
    /// It has seen the entry's rows below this one. [`Visit::STOP`] if that is all of them.
    StopAt(u32),
}

impl Visit {
    pub(in crate::index::ordered) const STOP: Visit = Visit::StopAt(1 << 16);
}

/// Why the pass has left a leaf.
enum LeafEnd {
    Stopped,
    /// The next key, if there is one, lies behind the leaf's entries.
    BeforeKey,
    /// The current key may have more entries in the next leaf.
    InKey,
}

impl ListWalk {
    pub(in crate::index::ordered) fn new(keys: &SortedKeys) -> ListWalk {
        ListWalk {
            keys: keys.cursor(),
            from: None,
            has_entries: false,
            len: keys.len(),
        }
    }

    /// The number of keys that the scan has finished. A key is finished when all its index entries have been visited.
    pub(in crate::index::ordered) fn passed(&self) -> usize {
        self.keys.passed()
    }

    /// Finishes a key that was searched.
    fn next_key(&mut self, filters: Option<&PrefixFilters>) {
        if let (false, Some(filters), Some(key)) = (self.has_entries, filters, self.keys.key()) {
            filters.note_miss(key);
        }
        self.keys.advance();
        (self.from, self.has_entries) = (None, false);
    }

    /// Finishes the next keys that `filters` exclude.
    fn pass_excluded(&mut self, filters: Option<&PrefixFilters>, budget: &Budget) -> Step<()> {
        while let (None, Some(filters), Some(key)) = (&self.from, filters, self.keys.key())
            && filters.excludes(key)
        {
            self.keys.advance();
            if self.keys.passed().is_multiple_of(EXCLUDED_PER_UNIT) {
                pay(budget, INDEX_STEP)?;
            }
        }
        Ok(())
    }

    /// The least entry that has not been shown.
    fn low(&self) -> Option<Key<'_>> {
        match &self.from {
            Some((value, block, _)) => Some((value, *block)),
            None => Some((self.keys.key()?, 0)),
        }
    }

    fn scan_leaf(
        &mut self,
        node: &Node<Postings>,
        filters: Option<&PrefixFilters>,
        budget: &Budget,
        see: &mut impl FnMut(Key<'_>, &Postings, u16) -> Result<Visit>,
    ) -> Step<LeafEnd> {
        let Some(low) = self.low() else {
            return Ok(LeafEnd::BeforeKey);
        };
        let mut at = node.rank_from(0, low);
        let mut first_row = match &self.from {
            Some((_, _, row)) if at < node.len() && node.key(at) == low => *row,
            _ => 0,
        };
        while at < node.len() {
            let (value, block) = node.key(at);
            let begins_it = |key: &[u8]| {
                value
                    .get(..key.len())
                    .is_some_and(|own| compare(own, key).is_eq())
            };
            if self.keys.key().is_some_and(begins_it) {
                self.has_entries = true;
                let from = std::mem::take(&mut first_row);
                if let Visit::StopAt(row) = see((value, block), node.item(at), from)? {
                    self.from = Some((value.to_vec(), block + (row >> 16), row as u16));
                    return Ok(LeafEnd::Stopped);
                }
                at += 1;
                continue;
            }
            self.next_key(filters);
            self.keys.skip_below(value);
            budget.examine(1);
            pay(budget, INDEX_STEP)?;
            self.pass_excluded(filters, budget)?;
            match self.keys.key() {
                Some(key) if compare(key, value).is_le() => {}
                Some(key) if !node.is_before((key, 0)) => at = node.rank_from(at, (key, 0)),
                _ => return Ok(LeafEnd::BeforeKey),
            }
        }
        Ok(LeafEnd::InKey)
    }
}

impl Values {
    /// Calls `see` for each index entry that begins with one of the keys in `walk`. Returns true at the end, and false if
    /// `see` stopped the scan.
    ///
    /// An entry can hold many rows, so the last argument of `see` is the row at which to resume. `see` must charge the
    /// budget for the entries that it visits.
    pub(in crate::index::ordered) fn scan_listed(
        &self,
        walk: &mut ListWalk,
        budget: &Budget,
        mut see: impl FnMut(Key<'_>, &Postings, u16) -> Result<Visit>,
    ) -> Step<bool> {
        // A list that is longer than the index is passed faster by the index's entries.
        let filters = (walk.len as u64 <= self.rows).then_some(&self.filters);
        walk.pass_excluded(filters, budget)?;
        while let Some(at) = walk.low().and_then(|low| self.locate(low)) {
            match walk.scan_leaf(&self.leaf(at)?.node, filters, budget, &mut see)? {
                LeafEnd::Stopped => return Ok(false),
                LeafEnd::BeforeKey => {}
                LeafEnd::InKey => {
                    let Some((value, block)) = self.after(at).map(|next| self.lower_bound(next))
                    else {
                        break;
                    };
                    if walk.keys.key().is_some_and(|key| value.starts_with(key)) {
                        walk.from = Some((value.to_vec(), block, 0));
                    } else {
                        walk.next_key(filters);
                        walk.pass_excluded(filters, budget)?;
                    }
                }
            }
            pay(budget, LOOKUP)?;
        }
        Ok(true)
    }

    /// Builds the prefix filters that the searches have asked for.
    pub(in crate::index::ordered) fn build_filters(&mut self, budget: &Budget) -> Step<()> {
        loop {
            let mut filters = std::mem::take(&mut self.filters);
            let built = filters.build(self.rows, |from, see| {
                let scanned = self.scan((from, 0), LAST, |(value, _), _| Ok(see(value)));
                scanned.map(drop)
            });
            self.filters = filters;
            if !built? {
                return Ok(());
            }
            pay(budget, BUILD_UNITS)?;
        }
    }
}
