//! A copy-on-write table of numbered pages, which need not all be in memory.
//!
//! Index pages, chunks of location tables and segments of row logs are all pages. They are kept in
//! groups of [`GROUP`]. The live structure shares groups and pages with its snapshots, and copies
//! them before it changes them. So a snapshot clones one pointer per group. A changed page forgets
//! its extent, and so does its group; that is how a checkpoint finds what is dirty.
//!
//! A stored page may be evicted (see [`super::buffer_pool`]). The live structure and the snapshot
//! share one [`PageFrame`], and a checkpoint needs only its extent. A dirty page is always in
//! memory, and only pages in memory are changed.
//!
//! On disk a group is a table in an extent of its own, with 16 bytes for each page up to the last:
//! the page's extent (12, zeros if there is no page) and its note (4), a number that the page's
//! structure keeps with it.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::rc::Rc;

use nodedb_bridge::space::Size;
use nodedb_types::simd::cache::prefetch;

use super::buffer_pool::{BufferPool, PageKind, PageMiss, PageRead, PooledPage};
use super::extent::{Extent, OwnedExtent, PendingFreeList, bytes_of};

/// The number of consecutive page numbers that form a *page group*. A checkpoint stores one list of page locations per
/// group, and this size lets the list fit into one disk block.
pub const GROUP: usize = 512;
/// The size in bytes of one entry in a checkpoint's list of pages. An entry has the page's location in the shard's
/// file, and 4 bytes of metadata.
pub const ENTRY_BYTES: usize = Extent::ENCODED + 4;

const _: () = assert!(GROUP * ENTRY_BYTES <= super::extent::BLOCK_BYTES);

/// The content of a page, which can be written to disk as bytes and read back.
pub trait Pageable: Clone + 'static {
    /// Whether pages of this type are segments of the row store. Their rows are then delta-encoded when a page is
    /// compressed for the disk.
    const IS_SEGMENT: bool = false;

    /// Appends the page's on-disk form to `out`. It must have from 1 to [`super::extent::EXTENT_BYTES_MAX`] bytes.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a page from its on-disk form. Returns `None` if the bytes are invalid.
    fn of_bytes(bytes: &[u8]) -> Option<Self>;

    /// The memory that the page uses, in bytes.
    fn memory(&self) -> usize;
}

/// Where the list of page locations for one group of pages is stored in the shard's file. It holds `None` until that
/// list has been written.
#[derive(Default)]
pub struct GroupExtent(RefCell<Option<OwnedExtent>>);

impl GroupExtent {
    pub fn extent(&self) -> Option<Extent> {
        self.0.borrow().as_ref().map(OwnedExtent::extent)
    }

    pub fn set(&self, stored: OwnedExtent) {
        *self.0.borrow_mut() = Some(stored);
    }

    fn clear(&mut self) {
        self.0.get_mut().take();
    }
}

/// The buffer pool's handle for one page. It holds the page's content unless that is evicted, and the page's location
/// on disk unless the page is dirty.
pub struct PageFrame<L> {
    /// `None` only if the page is stored.
    content: RefCell<Option<L>>,
    /// In memory, and not hidden by fault injection.
    is_ready: Cell<bool>,
    /// Was read since the hand came by.
    is_used: Cell<bool>,
    /// Stays in memory: a write waits for other pages before it changes this one.
    is_pinned: Cell<bool>,
    /// Stands in the clock.
    is_entered: Cell<bool>,
    /// Bytes that are charged for it.
    charged: Cell<usize>,
    stored: RefCell<Option<OwnedExtent>>,
    load: RefCell<Option<Rc<PageRead>>>,
    buffer_pool: Rc<BufferPool>,
    kind: PageKind,
}

impl<L> PageFrame<L> {
    /// The extent that stores the page on disk, or `None` if the page is dirty.
    pub fn extent(&self) -> Option<Extent> {
        self.stored.borrow().as_ref().map(OwnedExtent::extent)
    }

    /// The blocks that the page takes on disk, or its memory if it is dirty.
    pub fn size(&self) -> Size {
        match self.extent() {
            Some(extent) => Size::on_disk(bytes_of(&[extent])),
            None => Size {
                stored: 0,
                unwritten: self.charged.get() as u64,
            },
        }
    }

    fn is_stored(&self) -> bool {
        self.stored.borrow().is_some()
    }

    /// Marks the page as clean: its current content has been written to the extent `stored`.
    pub fn set_stored(&self, stored: OwnedExtent) {
        if self.stored.replace(Some(stored)).is_none() {
            let buffer_pool = &self.buffer_pool;
            buffer_pool.note_dirty(self.kind, self.charged.get(), false);
        }
    }

    fn forget_stored(&self) {
        if self.stored.take().is_some() {
            let buffer_pool = &self.buffer_pool;
            buffer_pool.note_dirty(self.kind, self.charged.get(), true);
        }
    }

    fn charge(&self, bytes: usize) {
        let before = self.charged.replace(bytes);
        if self.is_pinned.get() {
            self.buffer_pool.note_pinned(before, bytes);
        }
        self.buffer_pool
            .charge(self.kind, before, bytes, !self.is_stored());
    }

    fn set_pinned(&self, is_pinned: bool) -> bool {
        let was_pinned = self.is_pinned.replace(is_pinned);
        let bytes = |is_pinned| usize::from(is_pinned) * self.charged.get();
        self.buffer_pool
            .note_pinned(bytes(was_pinned), bytes(is_pinned));
        was_pinned
    }

    /// Drops what is in memory; false when it is being read.
    fn drop_content(&self) -> bool {
        assert!(self.is_stored(), "a dirty page is never evicted");
        let Ok(mut content) = self.content.try_borrow_mut() else {
            return false;
        };
        if content.take().is_some() {
            self.is_ready.set(false);
            self.charge(0);
            self.buffer_pool.note_evicted();
        }
        true
    }
}

impl<L: Pageable> PageFrame<L> {
    fn new(
        page: Option<L>,
        stored: Option<OwnedExtent>,
        buffer_pool: &Rc<BufferPool>,
        kind: PageKind,
    ) -> Rc<PageFrame<L>> {
        assert!(
            page.is_some() || stored.is_some(),
            "a page is in memory or stored"
        );
        let memory = page.as_ref().map(L::memory);
        let frame = Rc::new(PageFrame {
            content: RefCell::new(page),
            is_ready: Cell::new(false),
            is_used: Cell::new(false),
            is_pinned: Cell::new(false),
            is_entered: Cell::new(false),
            charged: Cell::new(0),
            stored: RefCell::new(stored),
            load: RefCell::default(),
            buffer_pool: buffer_pool.clone(),
            kind,
        });
        if let Some(memory) = memory {
            frame.charge(memory);
            frame.make_ready();
        }
        frame
    }

    /// The page is in memory and may be read from now on.
    fn make_ready(self: &Rc<Self>) {
        self.is_ready.set(true);
        self.is_used.set(true);
        if !self.kind.is_evictable() {
            return;
        }
        if !self.is_entered.replace(true) {
            let page: Rc<dyn PooledPage> = self.clone();
            self.buffer_pool.enter(Rc::downgrade(&page));
        }
        self.buffer_pool.note_recent(self);
    }

    /// Appends the on-disk form of a dirty page to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let content = self.content.borrow();
        let page = content.as_ref();
        page.expect("what is not stored is in memory").encode(out);
    }

    fn read(self: &Rc<Self>) -> Result<Ref<'_, L>, PageMiss> {
        if !self.is_ready.get() {
            return Err(PageMiss::new(self.clone()));
        }
        self.is_used.set(true);
        self.buffer_pool.note_hit();
        let content = Ref::map(self.content.borrow(), |c| {
            c.as_ref().expect("a readable page is in memory")
        });
        Ok(content)
    }

    fn peek(&self) -> Option<Ref<'_, L>> {
        Ref::filter_map(self.content.borrow(), Option::as_ref).ok()
    }
}

impl<L: Pageable> PooledPage for PageFrame<L> {
    fn stored_at(&self) -> Option<(Extent, Rc<PendingFreeList>)> {
        if self.content.borrow().is_some() {
            return None;
        }
        let stored = self.stored.borrow();
        let stored = stored.as_ref().expect("what is not in memory is stored");
        Some((stored.extent(), stored.pending_free().clone()))
    }

    fn fill(&self, bytes: &[u8]) -> bool {
        assert!(self.is_stored(), "a page does not change while it is read");
        let Some(page) = L::of_bytes(bytes) else {
            return false;
        };
        let memory = page.memory();
        *self.content.borrow_mut() = Some(page);
        self.charge(memory);
        true
    }

    fn admit(self: Rc<Self>) {
        // With faults, one that was in memory may have gone meanwhile; then it is read.
        if self.content.borrow().is_some() {
            self.make_ready();
        }
    }

    fn expire(&self) {
        if self.is_pinned.get() {
            return;
        }
        self.is_ready.set(false);
        if self.is_stored() {
            self.drop_content();
        }
    }

    fn pass(&self) -> bool {
        let is_needed = self.is_used.replace(false) || self.is_pinned.get();
        if is_needed || !self.is_stored() || !self.drop_content() {
            return false;
        }
        self.is_entered.set(false);
        true
    }

    fn load(&self) -> &RefCell<Option<Rc<PageRead>>> {
        &self.load
    }

    fn buffer_pool(&self) -> &Rc<BufferPool> {
        &self.buffer_pool
    }
}

impl<L> Drop for PageFrame<L> {
    fn drop(&mut self) {
        self.charge(0);
        if self.is_entered.get() {
            self.buffer_pool.leave();
        }
    }
}

/// A group of consecutively numbered pages in a page table. A checkpoint writes one list of page locations per group,
/// and the group remembers where that list is on disk.
pub struct Group<L> {
    entries: Vec<Option<PageEntry<L>>>,
    pub mark: GroupExtent,
}

struct PageEntry<L> {
    frame: Rc<PageFrame<L>>,
    note: u32,
}

impl<L> Clone for PageEntry<L> {
    fn clone(&self) -> PageEntry<L> {
        PageEntry {
            frame: self.frame.clone(),
            note: self.note,
        }
    }
}

impl<L> Group<L> {
    /// Iterates over the group's page slots, up to the last occupied one.
    ///
    /// Yields each page with its caller-defined metadata (its note), or `None` for an empty slot.
    pub fn entries(&self) -> impl Iterator<Item = Option<(&Rc<PageFrame<L>>, u32)>> {
        let last = self.entries.iter().rposition(Option::is_some);
        let used = &self.entries[..last.map_or(0, |l| l + 1)];
        used.iter().map(|s| s.as_ref().map(|s| (&s.frame, s.note)))
    }
}

/// A table that maps page numbers to pages. Cloning it takes a copy-on-write snapshot.
pub struct PageTable<L> {
    groups: Vec<Option<Rc<Group<L>>>>,
    buffer_pool: Rc<BufferPool>,
    kind: PageKind,
}

impl<L> Clone for PageTable<L> {
    fn clone(&self) -> PageTable<L> {
        PageTable {
            groups: self.groups.clone(),
            buffer_pool: self.buffer_pool.clone(),
            kind: self.kind,
        }
    }
}

/// One page as it is restored from a checkpoint, or `None` for an unused page number. The `u32` is metadata that the
/// page's owner has stored with it, such as a byte count.
pub type LoadedEntry<L> = Option<(Rc<PageFrame<L>>, u32)>;

fn split(number: u32) -> (usize, usize) {
    (number as usize / GROUP, number as usize % GROUP)
}

impl<L> PageTable<L> {
    pub fn new(buffer_pool: &Rc<BufferPool>, kind: PageKind) -> PageTable<L> {
        PageTable {
            groups: Vec::new(),
            buffer_pool: buffer_pool.clone(),
            kind,
        }
    }

    fn entry(&self, number: u32) -> Option<&PageEntry<L>> {
        let (group, at) = split(number);
        self.groups.get(group)?.as_ref()?.entries.get(at)?.as_ref()
    }

    /// Asks the processor to load a page's frame into its cache.
    pub fn prefetch(&self, number: u32) {
        if let Some(entry) = self.entry(number) {
            prefetch(std::slice::from_ref(&entry.frame.content));
            prefetch(std::slice::from_ref(&entry.frame.is_used));
        }
    }

    pub fn contains(&self, number: u32) -> bool {
        self.entry(number).is_some()
    }

    /// Returns a page's note: a caller-defined number, such as a byte count, that is stored with the page.
    pub fn note(&self, number: u32) -> Option<u32> {
        Some(self.entry(number)?.note)
    }

    /// Returns the extent that stores a page on disk, or `None` if the page is dirty or does not exist.
    pub fn extent(&self, number: u32) -> Option<Extent> {
        self.entry(number)?.frame.extent()
    }

    /// Returns the number of the page that is stored at `extent`. It searches all pages.
    pub fn number_at(&self, extent: Extent) -> Option<u32> {
        let mut entries = self.entries_from(0);
        Some(
            entries
                .find(|(_, entry)| entry.frame.extent() == Some(extent))?
                .0,
        )
    }

    /// Returns the size of a page, which is zero if the page does not exist.
    pub fn size(&self, number: u32) -> Size {
        self.entry(number)
            .map_or(Size::default(), |entry| entry.frame.size())
    }

    /// Returns the lowest page number that is `from` or higher.
    pub fn next_number(&self, from: u32) -> Option<u32> {
        self.entries_from(from).next().map(|(number, _)| number)
    }

    /// Iterates over the non-empty page groups with their numbers, in ascending order.
    pub fn groups(&self) -> impl Iterator<Item = (u32, &Rc<Group<L>>)> {
        let numbered = self.groups.iter().enumerate();
        numbered.filter_map(|(n, group)| Some((n as u32, group.as_ref()?)))
    }

    /// The numbers of the pages, ascending.
    pub fn numbers(&self) -> impl Iterator<Item = u32> {
        self.entries_from(0).map(|(number, _)| number)
    }

    fn entries_from(&self, from: u32) -> impl Iterator<Item = (u32, &PageEntry<L>)> {
        let (first_group, first_at) = split(from);
        let groups = self.groups.iter().enumerate().skip(first_group);
        groups.flat_map(move |(n, group)| {
            let skipped = if n == first_group { first_at } else { 0 };
            let entries = group.iter().flat_map(|g| g.entries.iter().enumerate());
            entries
                .skip(skipped)
                .filter_map(move |(at, entry)| Some(((n * GROUP + at) as u32, entry.as_ref()?)))
        })
    }

    fn entry_mut(&mut self, number: u32) -> &mut Option<PageEntry<L>> {
        let (group, at) = split(number);
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, || None);
        }
        let group = self.groups[group].get_or_insert_with(|| {
            Rc::new(Group {
                entries: Vec::new(),
                mark: GroupExtent::default(),
            })
        });
        if Rc::get_mut(group).is_none() {
            *group = Rc::new(Group {
                entries: group.entries.clone(),
                mark: GroupExtent::default(),
            });
        }
        let group = Rc::get_mut(group).expect("it was made to be owned alone");
        group.mark.clear();
        if group.entries.len() <= at {
            group.entries.resize_with(at + 1, || None);
        }
        &mut group.entries[at]
    }

    /// Removes the page `number` from this page table.
    pub fn remove(&mut self, number: u32) {
        *self.entry_mut(number) = None;
        let (group, _) = split(number);
        let entry_or_none = &mut self.groups[group];
        if entry_or_none
            .as_ref()
            .is_some_and(|g| g.entries.iter().all(Option::is_none))
        {
            *entry_or_none = None;
        }
    }

    /// Sets the note of an existing page. A note is a caller-defined number, such as a byte count.
    pub fn set_note(&mut self, number: u32, note: u32) {
        let entry = self.entry_mut(number).as_mut();
        entry.expect("a page in use exists").note = note;
    }
}

impl<L: Pageable> PageTable<L> {
    /// Borrows a page, which must exist. Fails with a page miss if it is not in memory.
    pub fn read(&self, number: u32) -> Result<Ref<'_, L>, PageMiss> {
        let entry = self.entry(number);
        entry.expect("a page in use exists").frame.read()
    }

    /// Borrows the page `number`, or returns `None` if it does not exist or is not in memory. It never causes a page miss,
    /// not even in tests that simulate them.
    pub fn peek(&self, number: u32) -> Option<Ref<'_, L>> {
        self.entry(number)?.frame.peek()
    }

    /// Iterates over the pages whose numbers are `from` or higher, in ascending order. It cannot read from disk, so it
    /// panics if this page table holds a kind of page that the buffer pool may evict.
    pub fn iter_from(&self, from: u32) -> impl Iterator<Item = (u32, Ref<'_, L>)> {
        assert!(
            !self.kind.is_evictable(),
            "these pages are always in memory"
        );
        self.entries_from(from).map(|(number, entry)| {
            let page = entry.frame.peek();
            (number, page.expect("they are always in memory"))
        })
    }

    /// Inserts a new page under `number`. `note` is caller-defined metadata to store with the page.
    pub fn put(&mut self, number: u32, page: L, note: u32) {
        let frame = PageFrame::new(Some(page), None, &self.buffer_pool, self.kind);
        *self.entry_mut(number) = Some(PageEntry { frame, note });
    }

    /// Borrows a page mutably. It must be in memory. If its size changes, the caller must [recharge](PageTable::recharge)
    /// it afterwards.
    pub fn change(&mut self, number: u32) -> RefMut<'_, L> {
        let entry = self
            .entry_mut(number)
            .as_mut()
            .expect("a page in use exists");
        if entry.frame.is_stored() && entry.frame.kind.is_evictable() {
            entry.frame.buffer_pool.note_dirtied();
        }
        if Rc::strong_count(&entry.frame) > 1 {
            let old = &entry.frame;
            old.set_pinned(false);
            let copy = old.peek().as_deref().cloned();
            entry.frame = PageFrame::new(copy, None, &old.buffer_pool, old.kind);
        }
        entry.frame.forget_stored();
        entry.frame.is_used.set(true);
        RefMut::map(entry.frame.content.borrow_mut(), |content| {
            content.as_mut().expect("what is changed is in memory")
        })
    }

    /// Replaces the page `number` in memory with another form of the same content, such as its decoded form. The page does
    /// not become dirty, so the caller must be able to derive `page` from the stored bytes again.
    pub fn convert(&self, number: u32, page: L) {
        let frame = &self.entry(number).expect("a page in use exists").frame;
        debug_assert!(
            frame.peek().is_some(),
            "only a page in memory changes its form"
        );
        frame.charge(page.memory());
        frame.content.replace(Some(page));
    }

    /// Pins the page `number` so that it cannot be evicted, or unpins it if `is_pinned` is false. Returns whether it was
    /// pinned before. Returns false if the page does not exist.
    pub fn set_pinned(&self, number: u32, is_pinned: bool) -> bool {
        self.entry(number)
            .is_some_and(|entry| entry.frame.set_pinned(is_pinned))
    }

    /// Updates the buffer pool's memory accounting after the size of a page has changed.
    pub fn recharge(&self, number: u32) {
        let entry = self.entry(number).expect("a page in use exists");
        let memory = entry.frame.peek().map(|page| page.memory());
        entry.frame.charge(memory.unwrap_or(0));
    }

    /// Whether a start would read a further page of this table now.
    pub fn is_preloading(&self) -> bool {
        self.buffer_pool.is_preloading(self.kind)
    }

    /// Decides whether a start reads the page at `extent` now, or leaves it on disk. See [`BufferPool::preloads`].
    pub fn preloads(&self, extent: Extent) -> bool {
        self.buffer_pool.preloads(self.kind, extent.bytes as usize)
    }

    /// Creates a clean [`PageFrame`] for a checkpointed page, for use with [`PageTable::restore`].
    ///
    /// `stored` is the page's location on disk. If `page` is `None`, the content is read on demand.
    pub fn stored(&self, page: Option<L>, stored: OwnedExtent) -> Rc<PageFrame<L>> {
        PageFrame::new(page, Some(stored), &self.buffer_pool, self.kind)
    }

    /// Restores a page group from a checkpoint. `loaded` has the group's pages, and `table` is the extent that lists them
    /// on disk.
    pub fn restore(&mut self, number: u32, table: OwnedExtent, loaded: Vec<LoadedEntry<L>>) {
        assert!(loaded.len() <= GROUP, "the table's length was checked");
        let entries = loaded.into_iter();
        let entries = entries
            .map(|entry_or_none| entry_or_none.map(|(frame, note)| PageEntry { frame, note }));
        let group = Group {
            entries: entries.collect(),
            mark: GroupExtent::default(),
        };
        group.mark.set(table);
        let at = number as usize;
        if self.groups.len() <= at {
            self.groups.resize_with(at + 1, || None);
        }
        self.groups[at] = Some(Rc::new(group));
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// The size of a test page, in bytes. The buffer pool always keeps a minimum amount of clean data, and two test pages
    /// exceed that minimum.
    pub const BYTES: usize = 600 << 10;

    impl Pageable for u32 {
        fn encode(&self, out: &mut Vec<u8>) {
            out.extend_from_slice(&self.to_le_bytes());
        }

        fn of_bytes(bytes: &[u8]) -> Option<u32> {
            Some(u32::from_le_bytes(bytes.try_into().ok()?))
        }

        fn memory(&self) -> usize {
            BYTES
        }
    }

    fn stored(pending_free: &Rc<PendingFreeList>, block: u32) -> OwnedExtent {
        let extent = Extent {
            block,
            bytes: 4,
            compressed: 0,
            crc: 0,
        };
        OwnedExtent::new(extent, pending_free)
    }

    fn all(page_table: &PageTable<u32>) -> Vec<(u32, u32)> {
        let numbers = page_table.numbers();
        numbers.map(|n| (n, *page_table.peek(n).unwrap())).collect()
    }

    #[test]
    fn a_snapshot_state_stays_and_a_change_forgets_where_it_was_stored() {
        let pending_free = Rc::new(PendingFreeList::default());
        let buffer_pool = BufferPool::alone(usize::MAX, false);
        let mut live = PageTable::new(&buffer_pool, PageKind::Rows);
        for n in [0u32, 1, 600] {
            live.put(n, n, n * 2);
        }
        assert_eq!(
            (buffer_pool.bytes(), buffer_pool.dirty()),
            (3 * BYTES, 3 * BYTES)
        );
        for (n, group) in live.groups() {
            group.mark.set(stored(&pending_free, 100 + n));
            for (frame, _) in group.entries().flatten() {
                let page = *frame.peek().unwrap();
                frame.set_stored(stored(&pending_free, 200 + page));
            }
        }
        assert_eq!((buffer_pool.bytes(), buffer_pool.dirty()), (3 * BYTES, 0));
        let snapshot = live.clone();
        *live.change(1) = 77;
        live.set_note(0, 5);
        live.remove(600);
        assert_eq!(
            (buffer_pool.bytes(), buffer_pool.dirty()),
            (4 * BYTES, BYTES)
        );
        assert_eq!(all(&live), [(0, 0), (1, 77)]);
        assert_eq!(all(&snapshot), [(0, 0), (1, 1), (600, 600)]);
        assert_eq!((live.note(0), snapshot.note(0)), (Some(5), Some(0)));
        let marks = |page_table: &PageTable<u32>| -> Vec<_> {
            let group = page_table.groups().next().unwrap().1;
            let inner = group.entries().flatten().map(|(k, _)| k.extent());
            std::iter::once(group.mark.extent())
                .chain(inner)
                .map(|p| p.map(|p| p.block))
                .collect()
        };
        assert_eq!(marks(&live), [None, Some(200), None]);
        assert_eq!(marks(&snapshot), [Some(100), Some(200), Some(201)]);
        assert!(
            pending_free.take().is_empty(),
            "the snapshot still needs them"
        );
        drop(snapshot);
        let mut left: Vec<u32> = pending_free.take().iter().map(|p| p.block).collect();
        left.sort_unstable();
        assert_eq!(left, [100, 101, 201, 800]);
        assert_eq!(
            (buffer_pool.bytes(), buffer_pool.dirty()),
            (2 * BYTES, BYTES)
        );
        drop(live);
        assert_eq!((buffer_pool.bytes(), buffer_pool.dirty()), (0, 0));
    }

    #[test]
    fn the_hand_takes_what_is_stored_and_was_not_read() {
        let pending_free = Rc::new(PendingFreeList::default());
        let buffer_pool = BufferPool::alone(5 * BYTES / 2, false);
        let mut page_table = PageTable::new(&buffer_pool, PageKind::Rows);
        (0..5u32).for_each(|n| page_table.put(n, n, 0));
        assert!(!buffer_pool.sweep(100), "dirty pages stay");
        assert!(buffer_pool.wants_checkpoint());
        let snapshot = page_table.clone();
        for (frame, _) in snapshot.groups().next().unwrap().1.entries().flatten() {
            let page = *frame.peek().unwrap();
            if page != 1 {
                frame.set_stored(stored(&pending_free, page));
            }
        }
        // The first round takes the bits away.
        assert!(buffer_pool.sweep(5));
        assert_eq!(buffer_pool.stats().evicted, 0);
        assert_eq!(*page_table.read(2).unwrap(), 2);
        assert!(!buffer_pool.sweep(5), "a page is passed once");
        assert_eq!(all_there(&page_table), [1, 2]);
        assert_eq!(all_there(&snapshot), [1, 2], "it is gone for both");
        assert_eq!(
            (buffer_pool.bytes(), buffer_pool.stats().evicted),
            (2 * BYTES, 3)
        );
        assert!(page_table.read(0).is_err() && page_table.contains(0));
        // What is not in memory can be freed; its place is free once nobody refers to it.
        page_table.remove(0);
        assert!(pending_free.take().is_empty());
        drop(snapshot);
        assert_eq!(pending_free.take().len(), 1);
    }

    fn all_there(page_table: &PageTable<u32>) -> Vec<u32> {
        let numbers = page_table.numbers();
        numbers.filter(|&n| page_table.peek(n).is_some()).collect()
    }

    #[test]
    fn what_is_gone_does_not_fill_the_clock() {
        let buffer_pool = BufferPool::alone(usize::MAX, false);
        let mut page_table = PageTable::new(&buffer_pool, PageKind::Keys);
        page_table.put(7, 7, 0);
        for n in 0..3000u32 {
            page_table.put(0, n, 0);
        }
        assert!(buffer_pool.needs_sweep());
        while buffer_pool.sweep(100) {}
        assert!(!buffer_pool.needs_sweep());
        assert_eq!(buffer_pool.bytes(), 2 * BYTES);
        assert_eq!(all(&page_table), [(0, 2999), (7, 7)]);
    }

    #[test]
    fn with_faults_every_page_pends_once_stored_or_not() {
        let buffer_pool = BufferPool::alone(usize::MAX, true);
        let mut page_table = PageTable::new(&buffer_pool, PageKind::Keys);
        for n in 0..100u32 {
            page_table.put(n, n, 0);
        }
        let miss = page_table.read(3).unwrap_err();
        assert!(page_table.read(99).is_ok());
        drop(miss.fetch());
        assert_eq!(*page_table.read(3).unwrap(), 3);
        *page_table.change(3) = 4;
        assert_eq!(*page_table.read(3).unwrap(), 4);
    }
}
