//! Removes the traces of deleted keys from a key index, in place and one leaf at a time.
//!
//! A deleted key can remain as the separator in an inner page, or in a gap of a page. Neighbouring leaves that fit into
//! one page are merged on the way.

use super::{KeyIndex, Path, put};
use crate::store::buffer_pool::PageMiss;
use crate::store::key_page::{Page, PageId, PageStore};
use crate::store::node;

impl KeyIndex {
    /// Does one step of rewriting the leaf that `from` belongs to. Start with an empty key. Returns the key for the next
    /// step, or `None` after the last leaf. The index is valid after each step, and after a page miss.
    pub fn rewrite_leaf(
        &mut self,
        store: &mut PageStore,
        from: &[u8],
    ) -> Result<Option<Vec<u8>>, PageMiss> {
        self.finger = None;
        let (path, leaf) = self.descend(store, from)?;
        for id in path.iter().map(|(id, _)| *id).chain([leaf]) {
            let has_gaps = node::has_gaps(&store.read(id)?);
            if has_gaps {
                node::compact(&mut store.change(id));
            }
        }
        if path.is_empty() {
            return Ok(None);
        }
        let first = node::key(&store.read(leaf)?, 0).to_vec();
        if self.set_separator(store, &path, &first)? || self.merge_next(store, &path, leaf)? {
            return Ok(Some(first));
        }
        for &(id, taken) in path.iter().rev() {
            let page = store.read(id)?;
            if taken < node::count(&page) {
                return Ok(Some(node::key(&page, taken).to_vec()));
            }
        }
        Ok(None)
    }

    /// Makes `first`, the least key of the leaf at the end of `path`, the separator before that leaf. Returns whether
    /// the tree has changed.
    fn set_separator(
        &mut self,
        store: &mut PageStore,
        path: &Path,
        first: &[u8],
    ) -> Result<bool, PageMiss> {
        let Some(depth) = path.iter().rposition(|(_, taken)| *taken > 0) else {
            return Ok(false);
        };
        let (id, slot) = (path[depth].0, path[depth].1 - 1);
        let page = store.read(id)?;
        assert!(
            node::key(&page, slot) <= first,
            "a separator is not above its keys"
        );
        if node::key(&page, slot) == first {
            return Ok(false);
        }
        let child = node::value(&page, slot);
        drop(page);
        node::remove(&mut store.change(id), slot);
        self.insert_cell(store, path[..depth].to_vec(), id, slot, first, child);
        Ok(true)
    }

    /// Moves the keys of the next leaf under the same parent into `leaf`, if they all fit. Returns whether they did.
    fn merge_next(
        &mut self,
        store: &mut PageStore,
        path: &Path,
        leaf: PageId,
    ) -> Result<bool, PageMiss> {
        let (parent, taken) = path[path.len() - 1];
        if taken == node::count(&store.read(parent)?) {
            return Ok(false);
        }
        let next = PageId(node::value(&store.read(parent)?, taken));
        let moved: Box<Page> = (&*store.read(next)?).into();
        if !node::fit_together(&store.read(leaf)?, &moved) {
            return Ok(false);
        }
        let cells = node::count(&store.read(leaf)?);
        for slot in 0..node::count(&moved) {
            let (key, value) = (node::key(&moved, slot), node::value(&moved, slot));
            let fits = put(store, leaf, cells + slot, key, value);
            assert!(fits, "the cells were measured");
        }
        store.release(next);
        node::remove(&mut store.change(parent), taken);
        self.shrink_root(store);
        Ok(true)
    }
}
