//! The primary key index of a table: a B+tree from canonical key bytes to surrogates.
//!
//! Every operation runs within one turn. It reads the pages of its path first, and a [`PageMiss`]
//! leaves the tree unchanged. Leaves are not chained: a scan continues by asking for the keys after
//! its last one, so it holds no position that a split could move. A leaf is removed when it is
//! empty, and only `VACUUM FULL` merges pages. Keys are mostly added, and such B-trees stay well filled
//! under random deletes.

mod ranges;
mod rewrite;
mod walk;

use std::cell::Ref;
use std::cmp::Ordering;
use std::ops::Bound;

pub use self::ranges::{RangeCursor, RangeStep};
use super::buffer_pool::PageMiss;
use super::key_page::{PAGE_BYTES, PAGE_BYTES_MIN, Page, PageId, PageStore};
use super::node;
use super::prefix_filter::PrefixFilters;

/// Deepest tree: with at least two cells a page, 2^32 keys need no more; usual ones have four.
const DEPTH_MAX: usize = 40;

/// An entry of the primary key index: a key and its row id.
pub type KeyEntry = (Box<[u8]>, u32);

pub struct KeyIndex {
    root: PageId,
    len: usize,
    /// Cleared before a leaf is split or emptied.
    finger: Option<Finger>,
    pub filters: PrefixFilters,
}

/// The leaf that was changed last. Loads and columnar conversion change neighbouring keys, which
/// then need no descent.
#[derive(Clone, Copy)]
struct Finger {
    leaf: PageId,
    /// Keys above all others belong to it.
    is_last: bool,
}

/// An entry on its way down: the page and the child taken.
type Path = Vec<(PageId, usize)>;

/// A leaf, what [`node::search`] finds there, and its number of cells.
type KeyPosition = (PageId, Result<usize, usize>, usize);

impl KeyIndex {
    pub fn new(store: &mut PageStore) -> KeyIndex {
        let empty = node::empty();
        let root = store.allocate(empty.len());
        store.replace(root, empty);
        KeyIndex::at(root, 0)
    }

    /// Opens a key index in existing pages, given its root page and its number of keys.
    pub fn at(root: PageId, len: usize) -> KeyIndex {
        KeyIndex {
            root,
            len,
            finger: None,
            filters: PrefixFilters::default(),
        }
    }

    /// Returns the root page and the number of keys, from which [`KeyIndex::at`] reopens the index.
    pub fn parts(&self) -> (PageId, usize) {
        (self.root, self.len)
    }

    /// Number of keys.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get(&self, store: &PageStore, key: &[u8]) -> Result<Option<u32>, PageMiss> {
        let (_, page) = self.leaf(store, key)?;
        let slot = node::search(&page, key).ok();
        Ok(slot.map(|slot| node::value(&page, slot)))
    }

    /// The leaf where the key stands or would stand.
    fn leaf<'a>(
        &self,
        store: &'a PageStore,
        key: &[u8],
    ) -> Result<(Finger, Ref<'a, Page>), PageMiss> {
        let (mut leaf, mut is_last) = (self.root, true);
        let mut page = store.read(leaf)?;
        while node::level(&page) > 0 {
            let slot = node::child_slot(&page, key);
            is_last &= slot == node::count(&page);
            leaf = PageId(node::child(&page, slot));
            page = store.read(leaf)?;
        }
        Ok((Finger { leaf, is_last }, page))
    }

    /// Where a key that is to be changed stands or would stand.
    fn place(&mut self, store: &PageStore, key: &[u8]) -> Result<KeyPosition, PageMiss> {
        if let Some(finger) = self.finger
            && let Ok(page) = store.read(finger.leaf)
            && let cells @ 1.. = node::count(&page)
        {
            let slot = match node::compare(key, node::key(&page, 0)) {
                Ordering::Less => None,
                Ordering::Equal => Some(Ok(0)),
                Ordering::Greater => Some(node::search(&page, key)),
            };
            if let Some(slot) = slot.filter(|slot| finger.is_last || *slot != Err(cells)) {
                return Ok((finger.leaf, slot, cells));
            }
        }
        let (finger, page) = self.leaf(store, key)?;
        self.finger = Some(finger);
        Ok((finger.leaf, node::search(&page, key), node::count(&page)))
    }

    /// Inserts a key or replaces its value. Returns the previous value, if any.
    pub fn insert(
        &mut self,
        store: &mut PageStore,
        key: &[u8],
        value: u32,
    ) -> Result<Option<u32>, PageMiss> {
        assert!(
            key.len() <= node::KEY_MAX,
            "keys are bounded before they come here"
        );
        let (leaf, place, _) = self.place(store, key)?;
        match place {
            Ok(slot) => {
                let mut page = store.change(leaf);
                let before = node::value(&page, slot);
                node::set_value(&mut page, slot, value);
                Ok(Some(before))
            }
            Err(slot) => {
                // The way down is only noted where the page is full and has to be split.
                if !put(store, leaf, slot, key, value) {
                    self.finger = None;
                    let (path, leaf) = self.descend(store, key)?;
                    self.insert_cell(store, path, leaf, slot, key, value);
                }
                self.len += 1;
                self.filters.add(key);
                Ok(None)
            }
        }
    }

    /// Inserts one or more of the leading key-value pairs of `entries`, and returns how many. The keys must not be in the
    /// index yet. It inserts more than one pair only if the keys ascend and go next to each other in one B+tree leaf.
    pub fn insert_some(
        &mut self,
        store: &mut PageStore,
        entries: &[(&[u8], u32)],
    ) -> Result<usize, PageMiss> {
        let (first, value) = entries[0];
        let replaced = self.insert(store, first, value)?;
        assert!(replaced.is_none(), "a key is given to one row at a time");
        let ascends = |pair: &[(&[u8], u32)]| node::compare(pair[0].0, pair[1].0).is_lt();
        // The way down costs as much as some keys.
        if !entries
            .get(..4)
            .is_some_and(|some| some.windows(2).all(ascends))
        {
            return Ok(1);
        }
        let Ok((leaf, mut slot, next)) = self.gap_behind(store, first) else {
            return Ok(1);
        };
        let page = &mut *store.change(leaf);
        let mut done = 1;
        for pair in entries.windows(2) {
            let (key, value) = pair[1];
            let is_inside = next
                .as_ref()
                .is_none_or(|next| node::compare(key, next).is_lt());
            let fits = ascends(pair) && is_inside && key.len() <= node::KEY_MAX;
            if !fits || !node::insert(page, slot, key, value) {
                break;
            }
            self.filters.add(key);
            (slot, done) = (slot + 1, done + 1);
        }
        self.len += done - 1;
        Ok(done)
    }

    /// The place behind a key that is there: its leaf, the next slot, and the least key that belongs further on.
    fn gap_behind(
        &self,
        store: &PageStore,
        key: &[u8],
    ) -> Result<(PageId, usize, Option<Vec<u8>>), PageMiss> {
        let (mut id, mut next) = (self.root, None);
        loop {
            let page = &*store.read(id)?;
            let slot = node::child_slot(page, key);
            if slot < node::count(page) {
                next = Some(node::key(page, slot).to_vec());
            }
            if node::level(page) == 0 {
                return Ok((id, slot, next));
            }
            id = PageId(node::child(page, slot));
        }
    }

    /// Removes one or more of the leading key-value pairs of `entries` from the index, and returns how many. They must all
    /// be in the index. It removes more than one pair only if they are next to each other in one B+tree leaf.
    pub fn remove_some<K: AsRef<[u8]>>(
        &mut self,
        store: &mut PageStore,
        mut entries: impl Iterator<Item = (K, u32)>,
    ) -> Result<usize, PageMiss> {
        let Some((first, value)) = entries.next() else {
            return Ok(0);
        };
        let (leaf, place, cells) = self.place(store, first.as_ref())?;
        let slot = place.expect("the entry is there");
        if cells == 1 {
            let removed = self.remove(store, first.as_ref())?;
            assert_eq!(removed, Some(value), "the entry is there");
            return Ok(1);
        }
        let page = &mut *store.change(leaf);
        assert_eq!(node::value(page, slot), value, "the entry is there");
        // The last cell of a leaf goes alone, with the leaf.
        let slots = slot + 1..cells - usize::from(slot == 0);
        let following = slots.zip(entries).take_while(|(slot, (key, value))| {
            node::compare(node::key(page, *slot), key.as_ref()).is_eq()
                && node::value(page, *slot) == *value
        });
        let done = 1 + following.count();
        node::remove_all(page, slot..slot + done);
        self.len -= done;
        Ok(done)
    }

    /// Removes a key and returns its value, or `None` if the key is absent.
    pub fn remove(&mut self, store: &mut PageStore, key: &[u8]) -> Result<Option<u32>, PageMiss> {
        let (leaf, place, cells) = self.place(store, key)?;
        let Ok(slot) = place else {
            return Ok(None);
        };
        // The way down is only needed where the leaf becomes empty.
        let mut path = Path::new();
        if cells == 1 {
            self.finger = None;
            path = self.descend(store, key)?.0;
        }
        let (before, mut empty) = {
            let mut page = store.change(leaf);
            let before = node::value(&page, slot);
            node::remove(&mut page, slot);
            (before, node::count(&page) == 0)
        };
        self.len -= 1;
        let mut child = leaf;
        while empty && let Some((parent, taken)) = path.pop() {
            store.release(child);
            let page = &mut *store.change(parent);
            empty = false;
            match taken {
                0 if node::count(page) == 0 => empty = true,
                0 => {
                    let next = node::value(page, 0);
                    node::set_first_child(page, next);
                    node::remove(page, 0);
                }
                n => node::remove(page, n - 1),
            }
            child = parent;
        }
        if empty && child == self.root {
            store.replace(self.root, node::empty());
        }
        self.shrink_root(store);
        Ok(Some(before))
    }

    /// Appends up to `max` entries to `out`, starting at `from`, in ascending or descending key order. It appends fewer
    /// only at the end of the index.
    pub fn scan(
        &self,
        store: &PageStore,
        from: Bound<&[u8]>,
        ascending: bool,
        max: usize,
        out: &mut Vec<KeyEntry>,
    ) -> Result<(), PageMiss> {
        if max == 0 {
            return Ok(());
        }
        let before = out.len();
        let done = self.walk(store, from, ascending, &mut |key: &[u8], id: u32| {
            out.push((key.into(), id));
            out.len() - before < max
        });
        if done.is_err() {
            out.truncate(before);
        }
        debug_assert!(
            out[before..].is_sorted_by(|a, b| (a.0 < b.0) == ascending),
            "a scan returns keys in order"
        );
        done
    }

    fn descend(&self, store: &PageStore, key: &[u8]) -> Result<(Path, PageId), PageMiss> {
        let mut path = Vec::new();
        let mut id = self.root;
        loop {
            let page = &*store.read(id)?;
            if node::level(page) == 0 {
                return Ok((path, id));
            }
            assert!(path.len() < DEPTH_MAX, "a cycle in the key index");
            let slot = node::child_slot(page, key);
            path.push((id, slot));
            id = PageId(node::child(page, slot));
        }
    }

    /// Puts a cell into a page that the path leads to, splitting upwards as needed.
    fn insert_cell(
        &mut self,
        store: &mut PageStore,
        mut path: Path,
        mut id: PageId,
        mut slot: usize,
        key: &[u8],
        value: u32,
    ) {
        let (mut key, mut value) = (key.to_vec(), value);
        while !put(store, id, slot, &key, value) {
            let (separator, right) = split(store, id, slot, &key, value);
            (key, value) = (separator, right.0);
            match path.pop() {
                Some((parent, taken)) => (id, slot) = (parent, taken),
                None => {
                    let level = node::level(&store.change(id)) + 1;
                    self.root = store.allocate(PAGE_BYTES_MIN);
                    node::init(&mut store.change(self.root), level, id.0);
                    (id, slot) = (self.root, 0);
                }
            }
        }
    }

    /// A root with one child gives its place to it.
    fn shrink_root(&mut self, store: &mut PageStore) {
        loop {
            // The new root may be a child off the path that is not in memory; then a later remove
            // does it.
            let Ok(page) = store.read(self.root) else {
                return;
            };
            if node::level(&page) == 0 || node::count(&page) > 0 {
                return;
            }
            let child = PageId(node::first_child(&page));
            drop(page);
            store.release(self.root);
            self.root = child;
        }
    }
}

/// The slots of a leaf on the asked side of `from`.
fn leaf_range(page: &Page, from: Bound<&[u8]>, ascending: bool) -> (usize, usize) {
    let cells = node::count(page);
    let (key, included) = match from {
        Bound::Unbounded => return (0, cells),
        Bound::Included(key) => (key, true),
        Bound::Excluded(key) => (key, false),
    };
    match (node::search(page, key), ascending) {
        (Ok(slot), true) => (slot + usize::from(!included), cells),
        (Ok(slot), false) => (0, slot + usize::from(included)),
        (Err(slot), true) => (slot, cells),
        (Err(slot), false) => (0, slot),
    }
}

/// Puts a cell before `slot`, in a larger page if need be; false when the page is full.
fn put(store: &mut PageStore, id: PageId, slot: usize, key: &[u8], value: u32) -> bool {
    loop {
        let mut page = store.change(id);
        if node::insert(&mut page, slot, key, value) {
            return true;
        }
        let Some(larger) = node::enlarged(&page) else {
            return false;
        };
        drop(page);
        store.replace(id, larger);
    }
}

/// Splits a full page and puts the cell into the half it belongs to. Gives the separator and the
/// new right page; of an inner page the separator's cell moves up.
fn split(
    store: &mut PageStore,
    id: PageId,
    slot: usize,
    key: &[u8],
    value: u32,
) -> (Vec<u8>, PageId) {
    let right = store.allocate(PAGE_BYTES);
    let mut left_page: Box<Page> = (&*store.change(id)).into();
    let level = node::level(&left_page);
    let kept = node::split_point(&left_page, slot, key.len());
    let mut right_page: Box<Page> = vec![0; PAGE_BYTES].into();
    node::init(&mut right_page, level, 0);
    let moved_from = kept - usize::from(slot < kept);
    node::split_off(&mut left_page, moved_from, &mut right_page);
    let fits = match slot.checked_sub(kept) {
        Some(beyond) => node::insert(&mut right_page, beyond, key, value),
        None => node::insert(&mut left_page, slot, key, value),
    };
    assert!(fits, "a cell fits half a page");
    let separator = node::key(&right_page, 0).to_vec();
    if level > 0 {
        let first = node::value(&right_page, 0);
        node::set_first_child(&mut right_page, first);
        node::remove(&mut right_page, 0);
    }
    debug_assert!(
        (0..node::count(&left_page)).all(|slot| node::key(&left_page, slot) < &separator[..]),
        "the separator is above all keys on its left"
    );
    store.replace(id, left_page);
    store.replace(right, right_page);
    (separator, right)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeMap;
    use std::future::Future;
    use std::task::{Context, Waker};

    use nodedb_bridge::op::key_ranges::KeyRanges;
    use nodedb_bridge::plan::SortedKeys;
    use proptest::prelude::*;

    use super::*;
    use crate::store::buffer_pool::{BufferPool, PageKind};

    fn store(faults: bool) -> PageStore {
        PageStore::new(&BufferPool::alone(usize::MAX, faults), PageKind::Keys)
    }

    /// Repeats an operation as a core would, loading what is missing.
    fn retry<T>(
        store: &RefCell<PageStore>,
        mut operation: impl FnMut(&mut PageStore) -> Result<T, PageMiss>,
    ) -> T {
        for _ in 0..10_000 {
            let result = operation(&mut store.borrow_mut());
            match result {
                Ok(value) => return value,
                Err(miss) => {
                    let fetch = std::pin::pin!(miss.fetch());
                    let mut context = Context::from_waker(Waker::noop());
                    assert!(fetch.poll(&mut context).is_ready());
                }
            }
        }
        panic!("the operation never found its pages");
    }

    fn key_strategy() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            4 => prop::collection::vec(0u8..4, 1..4),
            2 => (0u8..20, 200usize..1024).prop_map(|(b, n)| vec![b; n]),
            2 => (0u32..3000).prop_map(|n| n.to_be_bytes().to_vec()),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn equals_a_map(ops in prop::collection::vec((key_strategy(), 0u8..3), 1..600), faults: bool) {
            let store = RefCell::new(store(faults));
            let mut index = KeyIndex::new(&mut store.borrow_mut());
            let mut model = BTreeMap::new();
            for (n, (key, kind)) in ops.iter().enumerate() {
                if *kind == 0 {
                    let removed = retry(&store, |s| index.remove(s, key));
                    prop_assert_eq!(removed, model.remove(key));
                } else {
                    let before = retry(&store, |s| index.insert(s, key, n as u32));
                    prop_assert_eq!(before, model.insert(key.clone(), n as u32));
                }
                prop_assert_eq!(index.len(), model.len());
            }
            for (key, _) in &ops {
                prop_assert_eq!(retry(&store, |s| index.get(s, key)), model.get(key).copied());
            }
            if !faults {
                check_scans(&index, &store.borrow(), &model);
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn a_pass_has_the_keys_in_its_ranges(
            keys in prop::collection::btree_set((0u8..40, 0u8..30), 0..700),
            ends in prop::collection::btree_set(0u8..44, 0..30),
            removed in 0u8..40,
            step_max in 1usize..70,
            faults: bool,
        ) {
            let store = RefCell::new(store(faults));
            let mut index = KeyIndex::new(&mut store.borrow_mut());
            // Long keys give the tree three levels.
            let key = |(a, b): (u8, u8)| [&[a, b][..], &[0; 600]].concat();
            let mut model = Vec::from_iter(keys.into_iter().zip(1u32..));
            for (pair, id) in &model {
                retry(&store, |s| index.insert(s, &key(*pair), *id));
            }
            for (pair, _) in model.extract_if(.., |((a, _), _)| a.abs_diff(removed) < 2) {
                retry(&store, |s| index.remove(s, &key(pair)));
            }
            let ends = Vec::from_iter(ends.into_iter().map(|a| Box::<[u8]>::from([a])));
            let between = ends.as_chunks::<2>().0.iter().map(|[low, high]| (low.clone(), high.clone()));
            let between = KeyRanges::Between(between.collect());
            for ranges in [between, KeyRanges::Prefixes(SortedKeys::of_bytes(ends))] {
                let (mut cursor, mut seen) = (RangeCursor::new(&ranges), Vec::new());
                while cursor.low().is_some() {
                    let see = &mut |_: &[u8], id: u32| seen.push(id);
                    let mut step = RangeStep::new(step_max, see);
                    retry(&store, |s| index.scan_ranges(s, &mut cursor, &mut step));
                }
                let wanted = model.iter().filter(|(pair, _)| ranges.contains(&key(*pair)));
                prop_assert_eq!(seen, Vec::from_iter(wanted.map(|(_, id)| *id)));
                prop_assert_eq!(cursor.passed(), ranges.len());
            }
        }
    }

    /// Runs of neighbouring keys are changed without a descent, across splits and released leaves.
    #[test]
    fn runs_of_keys_equal_a_map() {
        let mut store = store(false);
        let mut index = KeyIndex::new(&mut store);
        let mut model = BTreeMap::new();
        let key = |n: u32| [&n.to_be_bytes()[..], &[0; 300]].concat();
        for run in 0..300_u32 {
            let first = run * 7919 % 2000;
            for n in (first..first + 200).step_by(1 + run as usize % 3) {
                let (found, wanted) = match run % 5 {
                    1 | 3 => (index.remove(&mut store, &key(n)), model.remove(&key(n))),
                    _ => (
                        index.insert(&mut store, &key(n), run),
                        model.insert(key(n), run),
                    ),
                };
                assert_eq!(found.unwrap(), wanted);
            }
        }
        check_scans(&index, &store, &model);
        for (key, value) in &model {
            assert_eq!(index.get(&store, key).unwrap(), Some(*value));
        }
    }

    /// Runs fill gaps between other keys and end at them.
    #[test]
    fn several_keys_at_a_time_equal_a_map() {
        for faults in [false, true] {
            let store = RefCell::new(store(faults));
            let mut index = KeyIndex::new(&mut store.borrow_mut());
            let mut model = BTreeMap::new();
            let key = |n: u32| [&n.to_be_bytes()[..], &[0; 200]].concat();
            let (mut calls, mut changed) = (0, 0);
            for run in 0..200_u32 {
                let (first, removes) = (run * 7919 % 3000, run % 3 == 1);
                let numbers = (first..first + 300).step_by(1 + run as usize % 7 / 5);
                let mut keys: Vec<Vec<u8>> = numbers.map(key).collect();
                keys.swap(20, 20 + run as usize % 4);
                keys.retain(|key| model.contains_key(key) == removes);
                let value = |key| model.get(key).copied().unwrap_or(run);
                let entries: Vec<(&[u8], u32)> = keys.iter().map(|k| (&k[..], value(k))).collect();
                let mut rest = &entries[..];
                while !rest.is_empty() {
                    let done = retry(&store, |store| {
                        if removes {
                            index.remove_some(store, rest.iter().copied())
                        } else {
                            index.insert_some(store, rest)
                        }
                    });
                    (rest, calls, changed) = (&rest[done..], calls + 1, changed + done);
                }
                for key in keys {
                    if removes {
                        model.remove(&key);
                    } else {
                        model.insert(key, run);
                    };
                }
                assert_eq!(index.len(), model.len());
            }
            for key in (0..3300).map(key) {
                let found = retry(&store, |store| index.get(store, &key));
                assert_eq!(found, model.get(&key).copied());
            }
            if !faults {
                assert!(calls * 2 < changed, "{calls} calls for {changed} keys");
                check_scans(&index, &store.borrow(), &model);
            }
        }
    }

    fn check_scans(index: &KeyIndex, store: &PageStore, model: &BTreeMap<Vec<u8>, u32>) {
        for ascending in [true, false] {
            let mut expected: Vec<_> = model
                .iter()
                .map(|(k, v)| (k.clone().into_boxed_slice(), *v))
                .collect();
            if !ascending {
                expected.reverse();
            }
            let mut seen: Vec<(Box<[u8]>, u32)> = Vec::new();
            loop {
                let last = seen.last().map(|(k, _)| k.clone());
                let from = last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
                let before = seen.len();
                index.scan(store, from, ascending, 7, &mut seen).unwrap();
                if seen.len() == before {
                    break;
                }
            }
            assert_eq!(seen, expected);
            if let Some((middle, _)) = expected.get(expected.len() / 2) {
                let mut walked: Vec<KeyEntry> = Vec::new();
                let mut see = |key: &[u8], id: u32| {
                    walked.push((key.into(), id));
                    true
                };
                let from = Bound::Excluded(&middle[..]);
                index.walk(store, from, ascending, &mut see).unwrap();
                assert_eq!(walked, expected[expected.len() / 2 + 1..]);
            }
            if let Some((middle, _)) = expected.get(expected.len() / 2) {
                let mut from = Vec::new();
                index
                    .scan(store, Bound::Included(middle), ascending, 3, &mut from)
                    .unwrap();
                let tail = &expected[expected.len() / 2..];
                assert_eq!(from, tail[..tail.len().min(3)]);
            }
        }
    }

    #[test]
    fn ascending_keys_fill_their_pages_and_all_can_go() {
        let buffer_pool = BufferPool::alone(usize::MAX, false);
        let mut store = PageStore::new(&buffer_pool, PageKind::Keys);
        let mut index = KeyIndex::new(&mut store);
        // 12 bytes a key with its slot, 8,176 a page; one page doubles until it has 8 KiB.
        for n in 0u32..20_000 {
            index.insert(&mut store, &n.to_be_bytes(), n).unwrap();
            if n < 600 {
                let needed = 16 + 12 * (n as usize + 1);
                assert_eq!(buffer_pool.bytes(), needed.next_power_of_two().max(64));
            }
        }
        let bytes = buffer_pool.bytes();
        assert!(bytes < 20_000 * 12 * 11 / 10 + 4 * 8192, "{bytes}");
        for n in 0u32..20_000 {
            assert_eq!(index.remove(&mut store, &n.to_be_bytes()).unwrap(), Some(n));
        }
        assert!(index.is_empty());
        assert_eq!(buffer_pool.bytes(), PAGE_BYTES_MIN);
    }
}
