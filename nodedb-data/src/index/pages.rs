//! The pages of one index on one shard: all its data that may be evicted.
//!
//! A page ([`crate::store::page_table`]) holds a value of one of the index method's types. It is
//! read from the disk as bytes and decoded by its first reader. A reader gets a pointer, which
//! stays valid when the page is changed or evicted.
//!
//! 1. [`Pages::add`] makes a page. The index keeps its id in a directory, which stays in memory.
//! 2. A write [pins](Pages::pin) the pages that it will change and waits for all of them. So it is
//!    applied as a whole.
//! 3. A checkpoint writes all pages, also those of running merges, which no directory names yet.
//! 4. At a start the index [adopts](Pages::adopt) the pages that its directories name. The others
//!    are freed.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

use nodedb_types::{Failure, Result};

use super::codec::Reader;
use super::snapshot::malformed;
use super::step::{Step, pay};
use crate::pace::Budget;
use crate::row_set::RowSet;
use crate::simd::prefetch_shared;
use crate::store::buffer_pool::{BufferPool, PageKind, PageMiss};
use crate::store::page_table::{PageTable, Pageable};

pub use crate::store::key_page::PageId;

/// Units for freeing a page.
const FREE_UNITS: u32 = 10;
/// Bytes of a page that are decoded for a unit.
const DECODED_PER_UNIT: usize = 256;
/// Memory that a page takes wherever its content is, bytes.
const ENTRY_BYTES: usize = 160;
/// Pinned pages that are read at the same time.
const READS_MAX: usize = 16;

/// A type that can be stored in an index page.
pub trait Content: Any {
    /// Encodes the page and appends it to `out`. The encoding must be between 1 and
    /// [`crate::store::extent::EXTENT_BYTES_MAX`] bytes long.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a page that [`Content::encode`] wrote. Fails with XX001 for invalid bytes.
    fn decode(reader: &mut Reader<'_>) -> Result<Self>
    where
        Self: Sized;

    /// The bytes of memory that the decoded page uses.
    fn memory(&self) -> usize;
}

/// An index page in memory, either as its on-disk bytes or decoded.
#[derive(Clone)]
pub enum Page {
    Encoded(Rc<[u8]>),
    Decoded(Rc<dyn Content>),
}

impl Pageable for Page {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Page::Encoded(bytes) => out.extend_from_slice(bytes),
            Page::Decoded(content) => content.encode(out),
        }
    }

    fn of_bytes(bytes: &[u8]) -> Option<Page> {
        Some(Page::Encoded(bytes.into()))
    }

    fn memory(&self) -> usize {
        match self {
            Page::Encoded(bytes) => bytes.len(),
            Page::Decoded(content) => content.memory(),
        }
    }
}

/// The pages of an index. Clones share them.
#[derive(Clone)]
pub struct Pages(Rc<Shared>);

struct Shared {
    buffer_pool: Rc<BufferPool>,
    page_table: RefCell<PageTable<Page>>,
    /// Ids from here on have not been given.
    end: Cell<u32>,
    /// Ids to give again.
    free: RefCell<Vec<PageId>>,
    /// Pages that [`Pages::collect`] frees.
    released: RefCell<Vec<PageId>>,
    pinned: RefCell<Vec<PageId>>,
    /// Pages of a snapshot that no directory has named so far.
    unreferenced: RefCell<RowSet>,
    /// The largest id of a part of a snapshot.
    last_part: Cell<u64>,
}

impl Pages {
    pub fn new(buffer_pool: &Rc<BufferPool>) -> Pages {
        Pages(Rc::new(Shared {
            buffer_pool: buffer_pool.clone(),
            page_table: RefCell::new(PageTable::new(buffer_pool, PageKind::Indexes)),
            end: Cell::new(0),
            free: RefCell::default(),
            released: RefCell::default(),
            pinned: RefCell::default(),
            unreferenced: RefCell::default(),
            last_part: Cell::new(0),
        }))
    }

    pub fn buffer_pool(&self) -> &Rc<BufferPool> {
        &self.0.buffer_pool
    }

    pub fn add(&self, content: impl Content) -> PageId {
        let Shared {
            free,
            end,
            page_table,
            ..
        } = &*self.0;
        let id = free.borrow_mut().pop();
        let id = id.unwrap_or_else(|| PageId(end.replace(end.get() + 1)));
        page_table
            .borrow_mut()
            .put(id.0, Page::Decoded(Rc::new(content)), 0);
        id
    }

    /// Returns the decoded content of a page, or stops with a page miss if the page is not in memory.
    pub fn get<T: Content>(&self, id: PageId) -> Step<Rc<T>> {
        let page = self.0.page_table.borrow().read(id.0)?.clone();
        Ok(self.decoded(id, page)?)
    }

    /// Calls `see` for those of some pages that are decoded and in memory, each with the value beside its id.
    ///
    /// Finding a page takes several dependent cache misses. This follows all pages level by level, so their misses
    /// overlap. Use it to prefetch before calls of [`Pages::get`].
    pub fn peek_each<T: Content, V: Copy>(
        &self,
        pages: &[(PageId, V)],
        mut see: impl FnMut(&T, V),
    ) {
        let table = self.0.page_table.borrow();
        pages.iter().for_each(|(id, _)| table.prefetch(id.0));
        for is_last_pass in [false, true] {
            for (id, value) in pages {
                if let Some(page) = table.peek(id.0)
                    && let Page::Decoded(content) = &*page
                    && let Some(content) = (&**content as &dyn Any).downcast_ref::<T>()
                {
                    if is_last_pass {
                        see(content, *value)
                    } else {
                        prefetch_shared(content)
                    }
                }
            }
        }
    }

    pub fn is_in_memory(&self, id: PageId) -> bool {
        self.0.page_table.borrow().peek(id.0).is_some()
    }

    /// Replaces a page in memory without making it dirty. After an eviction it has its stored content again.
    pub fn replace_until_evicted(&self, id: PageId, content: Rc<impl Content>) {
        self.0
            .page_table
            .borrow()
            .convert(id.0, Page::Decoded(content));
    }

    /// Begins to read a page that will be asked for soon.
    pub fn read_ahead(&self, id: PageId) {
        let miss = self.0.page_table.borrow().read(id.0).err();
        if let Some(miss) = miss.filter(|_| self.0.buffer_pool.may_read_ahead()) {
            drop(miss.fetch());
        }
    }

    fn decoded<T: Content>(&self, id: PageId, page: Page) -> Result<Rc<T>> {
        match page {
            Page::Decoded(content) => {
                let content: Rc<dyn Any> = content;
                content
                    .downcast()
                    .map_err(|_| malformed("a page is of another kind"))
            }
            Page::Encoded(bytes) => {
                let mut reader = Reader::new(&bytes);
                let content = Rc::new(T::decode(&mut reader)?);
                reader.end()?;
                self.0
                    .buffer_pool
                    .budget()
                    .spend((bytes.len() / DECODED_PER_UNIT) as u32);
                self.0
                    .page_table
                    .borrow()
                    .convert(id.0, Page::Decoded(content.clone()));
                Ok(content)
            }
        }
    }

    /// Pins a page: after it has been read into memory, it is not evicted until [`Pages::unpin`].
    pub fn pin(&self, id: PageId) {
        if !self.0.page_table.borrow().set_pinned(id.0, true) {
            self.0.pinned.borrow_mut().push(id);
        }
    }

    /// Checks that all index pages requested with `pin` have been loaded into memory. If not, starts to read a few of the
    /// missing ones, and returns a `PageMiss` to wait on.
    pub fn check_pinned(&self) -> Result<(), PageMiss> {
        let (pinned, page_table) = (self.0.pinned.borrow(), self.0.page_table.borrow());
        let in_use = pinned.iter().filter(|id| page_table.contains(id.0));
        let mut last = Ok(());
        for miss in in_use
            .filter_map(|id| page_table.read(id.0).err())
            .take(READS_MAX)
        {
            drop(miss.clone().fetch());
            last = Err(miss);
        }
        last
    }

    pub fn unpin(&self) {
        let page_table = self.0.page_table.borrow();
        for id in self.0.pinned.borrow_mut().drain(..) {
            page_table.set_pinned(id.0, false);
        }
    }

    /// Returns the content of a page without reading from disk. The page must be pinned, or have been added or read in this
    /// turn.
    pub fn pinned<T: Content>(&self, id: PageId) -> Result<Rc<T>> {
        let page = self
            .0
            .page_table
            .borrow()
            .peek(id.0)
            .map(|page| page.clone());
        let page = page.ok_or_else(|| Failure::internal("a page of an index was not pinned"))?;
        self.decoded(id, page)
    }

    /// Calls `change` to modify an index page. If a query or a checkpoint still uses the page, a copy is modified
    /// (copy-on-write).
    ///
    /// It never reads from disk, so the page must be pinned, or have been added or read in this turn.
    pub fn change<T: Content + Clone, R>(
        &self,
        id: PageId,
        change: impl FnOnce(&mut T) -> R,
    ) -> Result<R> {
        let mut content = self.pinned::<T>(id)?;
        let mut page_table = self.0.page_table.borrow_mut();
        let mut page = page_table.change(id.0);
        // The page's own pointer must not count as that of a reader.
        *page = Page::Encoded(Rc::default());
        let result = change(Rc::make_mut(&mut content));
        *page = Page::Decoded(content);
        drop(page);
        page_table.recharge(id.0);
        Ok(result)
    }

    /// Frees an index page immediately, and makes its id available for reuse.
    pub fn remove(&self, id: PageId) {
        self.0.page_table.borrow_mut().remove(id.0);
        self.0.free.borrow_mut().push(id);
    }

    /// Frees the index pages of [`PageList`]s that have been dropped. It stops when `budget` is used up, and the next call
    /// continues.
    pub fn collect(&self, budget: &Budget) -> Step<()> {
        while let Some(id) = self.0.released.borrow_mut().pop() {
            self.remove(id);
            pay(budget, FREE_UNITS)?;
        }
        Ok(())
    }

    /// Frees all pages of an index that no query uses any more. It stops when `budget` is used up, and the next call
    /// continues.
    pub fn dismantle(&self, budget: &Budget) -> Step<()> {
        while let Some(last) = self.0.end.get().checked_sub(1) {
            self.0.end.set(last);
            self.0.page_table.borrow_mut().remove(last);
            pay(budget, FREE_UNITS)?;
        }
        Ok(())
    }

    /// The number of pages in use.
    pub fn count(&self) -> usize {
        (self.0.end.get() as usize).saturating_sub(self.0.free.borrow().len())
    }

    /// The bytes of memory used to keep track of the index's pages. The contents of the pages are not counted.
    pub fn bytes(&self) -> usize {
        self.count() * ENTRY_BYTES
    }

    /// Allocates an id for a new or changed part of the index's snapshot. A checkpoint skips parts whose id it has already
    /// written, so changed data needs a new id.
    pub fn part_id(&self) -> u64 {
        self.0.last_part.update(|last| last + 1);
        self.0.last_part.get()
    }

    /// Returns a copy-on-write snapshot of the index's pages, for a checkpoint to write.
    pub fn save(&self) -> PageTable<Page> {
        self.0.page_table.borrow().clone()
    }

    /// Installs the pages of an index that is being loaded from a checkpoint. The index must not have any pages yet.
    /// `parts` lists the ids of the loaded snapshot's parts, so that new parts get higher ids.
    pub fn load(&self, page_table: PageTable<Page>, parts: impl Iterator<Item = u64>) {
        let end = page_table.numbers().last().map_or(0, |id| id + 1);
        let free = (0..end).filter(|id| !page_table.contains(*id));
        self.0.end.set(end);
        self.0.free.replace(free.map(PageId).collect());
        self.0.unreferenced.replace(page_table.numbers().collect());
        self.0.page_table.replace(page_table);
        self.0.last_part.set(parts.max().unwrap_or(0));
    }

    /// Reads a 4-byte page id from the index snapshot that is being loaded, and marks that page as in use. Unmarked pages
    /// are freed after the load. Fails with XX001 if the page does not exist or is already marked.
    pub fn adopt(&self, reader: &mut Reader<'_>) -> Result<PageId> {
        self.adopt_id(reader.u32()?)
    }

    /// Like [`Pages::adopt`], for an id that has been read.
    pub fn adopt_id(&self, id: u32) -> Result<PageId> {
        if self.0.unreferenced.borrow_mut().remove(id) {
            Ok(PageId(id))
        } else {
            Err(malformed("a directory names a page that is not there"))
        }
    }

    /// Frees the pages that were loaded from a checkpoint but that the index has not claimed with `adopt`. Call it after
    /// the index has read all its page ids.
    pub fn release_unreferenced(&self) {
        let unreferenced = self.0.unreferenced.take();
        self.0
            .released
            .borrow_mut()
            .extend(unreferenced.iter().map(PageId));
    }
}

/// An ordered list of the pages of an immutable index structure, such as a sorted run. Dropping the list releases the
/// pages.
pub struct PageList {
    pages: Pages,
    ids: Vec<PageId>,
}

impl PageList {
    pub fn new(pages: &Pages) -> PageList {
        PageList {
            pages: pages.clone(),
            ids: Vec::new(),
        }
    }

    pub fn ids(&self) -> &[PageId] {
        &self.ids
    }

    pub fn push(&mut self, content: impl Content) {
        self.ids.push(self.pages.add(content));
    }

    /// Reads a page id from the index snapshot that is being loaded, marks that page as in use, and appends it to this
    /// list. Fails with XX001 if the page is missing or already in use.
    pub fn adopt(&mut self, reader: &mut Reader<'_>) -> Result<()> {
        self.ids.push(self.pages.adopt(reader)?);
        Ok(())
    }

    pub fn get<T: Content>(&self, at: usize) -> Step<Rc<T>> {
        self.pages.get(self.ids[at])
    }

    pub fn pin(&self, at: usize) {
        self.pages.pin(self.ids[at]);
    }
}

impl Drop for PageList {
    fn drop(&mut self) {
        self.pages.0.released.borrow_mut().append(&mut self.ids);
    }
}
