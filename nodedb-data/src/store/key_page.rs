//! The pages of a key index, addressed by id. A page has 8 KiB, or less while it holds little.
//!
//! A read returns the page or a [`PageMiss`]. After a miss the caller waits for [`PageMiss::fetch`]
//! and repeats its step. [`super::buffer_pool`] decides which pages are in memory.
//!
//! **Checkpoints.** [`PageStore::snapshot`] clones one pointer for each 512 pages, and from then on
//! a page is copied before it is changed. The checkpoint writes the dirty pages, and
//! [`PageStore::from_snapshot`] restores the store with the same ids.

use std::cell::{Ref, RefMut};
use std::rc::Rc;

use super::buffer_pool::{BufferPool, PageKind, PageMiss};
use super::extent::BLOCK_BYTES;
use super::page_table::{PageTable, Pageable};

/// The maximum size in bytes of a page of the key index (the B+tree from row keys to row ids). Such a page holds
/// several keys of the maximum length.
pub const PAGE_BYTES: usize = 8192;
/// The minimum size in bytes of a page of the key index (the B+tree from row keys to row ids). It is small because most
/// tables have few or no rows on a shard.
pub const PAGE_BYTES_MIN: usize = 64;

const _: () = assert!(PAGE_BYTES == BLOCK_BYTES);
const _: () = assert!(PAGE_BYTES.is_power_of_two() && PAGE_BYTES_MIN.is_power_of_two());

/// The number of a page within one key index (the B+tree from row keys to row ids). It is reused after the page is
/// freed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct PageId(pub u32);

/// The bytes of one page of the key index (the B+tree from row keys to row ids). The length is a power of two. The
/// first four bytes are reserved and zero.
pub type Page = [u8];

fn is_page_size(bytes: usize) -> bool {
    bytes.is_power_of_two() && (PAGE_BYTES_MIN..=PAGE_BYTES).contains(&bytes)
}

impl Pageable for Box<Page> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn of_bytes(bytes: &[u8]) -> Option<Box<Page>> {
        is_page_size(bytes.len()).then(|| bytes.into())
    }

    fn memory(&self) -> usize {
        self.len()
    }
}

/// A copy-on-write snapshot of the pages of a key index (the B+tree from row keys to row ids). A checkpoint writes it
/// to disk while the index continues to change.
#[derive(Clone)]
pub struct KeyPagesSnapshot(pub(crate) PageTable<Box<Page>>);

/// The pages of one key index, addressed by id.
pub struct PageStore {
    pages: PageTable<Box<Page>>,
    free: Vec<PageId>,
    /// Ids from here on have not been given.
    next: u32,
}

impl PageStore {
    pub fn new(buffer_pool: &Rc<BufferPool>, kind: PageKind) -> PageStore {
        PageStore {
            pages: PageTable::new(buffer_pool, kind),
            free: Vec::new(),
            next: 0,
        }
    }

    /// Restores a page store from a snapshot, with the same page ids.
    pub fn from_snapshot(snapshot: KeyPagesSnapshot) -> PageStore {
        let pages = snapshot.0;
        let next = pages.numbers().last().map_or(0, |id| id + 1);
        let free = (0..next).filter(|&id| !pages.contains(id));
        PageStore {
            free: free.map(PageId).collect(),
            next,
            pages,
        }
    }

    /// Takes a copy-on-write snapshot of the key index's pages, for a checkpoint. Later changes to the index do not affect
    /// it.
    pub fn snapshot(&self) -> KeyPagesSnapshot {
        KeyPagesSnapshot(self.pages.clone())
    }

    /// Allocates a zeroed page of `bytes` bytes and returns its id.
    pub fn allocate(&mut self, bytes: usize) -> PageId {
        assert!(is_page_size(bytes), "a reader accepts the page's size");
        let id = self.free.pop().unwrap_or_else(|| {
            let id = PageId(self.next);
            self.next = self.next.checked_add(1).expect("page ids are 32 bits");
            id
        });
        assert!(!self.pages.contains(id.0), "a page id is given once");
        self.pages.put(id.0, vec![0; bytes].into(), 0);
        id
    }

    /// Frees a page. Its id may be reused.
    pub fn release(&mut self, id: PageId) {
        assert!(self.pages.contains(id.0), "a page is freed once");
        self.pages.remove(id.0);
        self.free.push(id);
    }

    /// Frees up to `max` pages of a dropped table's key index. Returns false if there were none to free. It spares `kept`,
    /// the root page, because a checkpoint may still refer to it.
    pub fn release_some(&mut self, kept: PageId, max: usize) -> bool {
        let others = self.pages.numbers().filter(|id| *id != kept.0);
        let gone: Vec<u32> = others.take(max).collect();
        for id in &gone {
            self.release(PageId(*id));
        }
        !gone.is_empty()
    }

    /// Whether the store has a page with this id.
    pub fn holds(&self, id: PageId) -> bool {
        self.pages.contains(id.0)
    }

    pub fn read(&self, id: PageId) -> Result<Ref<'_, Page>, PageMiss> {
        Ok(Ref::map(self.pages.read(id.0)?, |page| &**page))
    }

    /// Replaces the content of the key index page `id`. The caller must have read the page earlier in the same turn, which
    /// ensures that it is in memory.
    pub fn replace(&mut self, id: PageId, page: Box<Page>) {
        assert!(is_page_size(page.len()), "a reader accepts the page's size");
        *self.pages.change(id.0) = page;
        self.pages.recharge(id.0);
    }

    /// Borrows a page of the key index mutably. The caller must have read or allocated the page earlier in the same turn,
    /// which ensures that it is in memory.
    pub fn change(&mut self, id: PageId) -> RefMut<'_, Page> {
        RefMut::map(self.pages.change(id.0), |page| &mut **page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_reused_and_faults_make_old_ones_missing() {
        let buffer_pool = BufferPool::alone(usize::MAX, true);
        let mut store = PageStore::new(&buffer_pool, PageKind::Keys);
        let first = store.allocate(PAGE_BYTES);
        store.change(first)[100] = 7;
        for _ in 0..100 {
            store.allocate(PAGE_BYTES_MIN);
        }
        let miss = store.read(first).unwrap_err();
        drop(miss.fetch());
        assert_eq!(store.read(first).unwrap()[100], 7);
        store.release(first);
        assert_eq!(store.allocate(PAGE_BYTES), first);
        assert_eq!(store.read(first).unwrap()[100], 0);
    }

    #[test]
    fn a_loaded_store_is_the_snapshot_one() {
        let buffer_pool = BufferPool::alone(usize::MAX, false);
        let mut store = PageStore::new(&buffer_pool, PageKind::Keys);
        let ids: Vec<PageId> = (0..4).map(|_| store.allocate(PAGE_BYTES)).collect();
        store.change(ids[2])[9] = 1;
        store.release(ids[1]);
        let snapshot = store.snapshot();
        store.change(ids[2])[9] = 2;
        store.release(ids[3]);
        let mut again = PageStore::from_snapshot(snapshot);
        assert_eq!(again.read(ids[2]).unwrap()[9], 1);
        assert!(again.holds(ids[3]) && !again.holds(ids[1]));
        assert_eq!(again.allocate(64), ids[1], "free ids are found again");
        assert_eq!(again.allocate(64), PageId(4));
    }
}
