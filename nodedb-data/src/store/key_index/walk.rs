//! Shows the keys of the primary key index in order, without copying them.

use std::ops::Bound;

use super::{KeyIndex, leaf_range};
use crate::store::buffer_pool::PageMiss;
use crate::store::key_page::{PageId, PageStore};
use crate::store::node;

impl KeyIndex {
    /// Calls `see` with each key and its row id, starting at `from`, until it returns false.
    pub fn walk(
        &self,
        store: &PageStore,
        from: Bound<&[u8]>,
        ascending: bool,
        see: &mut dyn FnMut(&[u8], u32) -> bool,
    ) -> Result<(), PageMiss> {
        walk_page(store, self.root, from, ascending, see).map(drop)
    }

    /// Does one step of building a prefix filter. Returns false if none is needed.
    pub fn build_filter(&mut self, store: &PageStore) -> Result<bool, PageMiss> {
        self.filters.build(self.len as u64, |from, see| {
            let from = Bound::Included(from);
            walk_page(store, self.root, from, true, &mut |key, _| see(key)).map(drop)
        })
    }
}

/// Returns false if `see` has ended the walk.
fn walk_page(
    store: &PageStore,
    id: PageId,
    from: Bound<&[u8]>,
    ascending: bool,
    see: &mut dyn FnMut(&[u8], u32) -> bool,
) -> Result<bool, PageMiss> {
    let page = &*store.read(id)?;
    let (cells, is_leaf) = (node::count(page), node::level(page) == 0);
    let (start, stop) = match from {
        _ if is_leaf => leaf_range(page, from, ascending),
        Bound::Unbounded => (0, cells + 1),
        Bound::Included(key) | Bound::Excluded(key) if ascending => {
            (node::child_slot(page, key), cells + 1)
        }
        Bound::Included(key) | Bound::Excluded(key) => (0, node::child_slot(page, key) + 1),
    };
    debug_assert!(start <= stop && stop <= cells + 1, "the slots exist");
    for step in 0..stop - start {
        let slot = if ascending {
            start + step
        } else {
            stop - 1 - step
        };
        let goes_on = if is_leaf {
            see(node::key(page, slot), node::value(page, slot))
        } else {
            walk_page(store, PageId(node::child(page, slot)), from, ascending, see)?
        };
        if !goes_on {
            return Ok(false);
        }
    }
    Ok(true)
}
