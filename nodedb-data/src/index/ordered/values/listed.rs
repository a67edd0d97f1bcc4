//! One pass over the entries that begin with the keys of a sorted list.
//!
//! The list and the tree have the same order. So a key that lies in the current leaf needs no descent, and each leaf is
//! fetched once. Between steps the position is a key, which stays valid while entries come and go.

use nodedb_bridge::plan::{SortedCursor, SortedKeys};
use nodedb_types::Result;

use super::Values;
use crate::index::ordered::gather::LOOKUP;
use crate::index::ordered::node::{Key, Node};
use crate::index::ordered::postings::Postings;
use crate::index::step::{Step, pay};
use crate::pace::{Budget, INDEX_STEP};
use crate::store::node::compare;

pub(in crate::index::ordered) struct ListWalk {
    keys: SortedCursor,
    /// Where the entries of the current key go on: the value, the block, and the first row in that block.
    from: Option<(Vec<u8>, u32, u16)>,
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
        }
    }

    /// The number of keys that the scan has finished. A key is finished when all its index entries have been visited.
    pub(in crate::index::ordered) fn passed(&self) -> usize {
        self.keys.passed()
    }

    fn next_key(&mut self) {
        self.keys.advance();
        self.from = None;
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
                let from = std::mem::take(&mut first_row);
                if let Visit::StopAt(row) = see((value, block), node.item(at), from)? {
                    self.from = Some((value.to_vec(), block + (row >> 16), row as u16));
                    return Ok(LeafEnd::Stopped);
                }
                at += 1;
                continue;
            }
            self.next_key();
            self.keys.skip_below(value);
            budget.examine(1);
            pay(budget, INDEX_STEP)?;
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
        while let Some(at) = walk.low().and_then(|low| self.locate(low)) {
            match walk.scan_leaf(&self.leaf(at)?.node, budget, &mut see)? {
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
                        walk.next_key()
                    }
                }
            }
            pay(budget, LOOKUP)?;
        }
        Ok(true)
    }
}
