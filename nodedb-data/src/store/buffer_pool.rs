//! The buffer pool of a core: accounting, eviction and page misses.
//!
//! A *clean* page is stored in the shard's file (see [`super::page_table`]) and may be evicted. A
//! read is synchronous and returns the page or a [`PageMiss`]. [`PageMiss::fetch`] starts the I/O
//! or joins one that is under way, and the caller then repeats its step. So a step must change
//! nothing before it has read all its pages. A running read holds its page and its extent; if the
//! page is freed or changed meanwhile, the result is dropped with the last waiter.
//!
//! **Eviction** uses the clock algorithm over all evictable pages of the core. A read sets a page's
//! bit, the hand clears it, and a clean page without the bit is evicted. [`BufferPool::sweep`]
//! moves the hand in steps. *Dirty* pages stay until they are written. At half of the pool they
//! trigger a checkpoint, and at three quarters writers write them themselves (`core::memory`). A
//! quarter of the pool is always left to clean pages, so that a step finds all the pages that it
//! has read one by one.
//!
//! **Fault injection** (tests): every page but the last few that were read misses at its next read,
//! dirty ones too, and clean ones are evicted at once. So the tests run every path through a page
//! miss.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use nodedb_types::{Failure, Result, ShardId, SqlState};

use super::extent::{Extent, PendingFreeList};
use super::file::{damaged, spend_extent};
use super::row_log::Location;
use crate::executor::{LocalFuture, next_turn};
use crate::pace::Budget;

/// Bytes of clean pages that are kept whatever the limit: the longest version of a row and the
/// pages that lead to it, for a few steps.
const CLEAN_BYTES_MIN: usize = 1 << 20;
/// Pages that stay readable when faults are on: more than the steps under way need at once.
const RECENT_UNDER_FAULTS: usize = 32;
/// Entries of dropped pages that the clock tolerates before a sweep removes them.
const STALE_ENTRIES_MAX: usize = 1024;
/// With so many reads under way, no page is read ahead.
const READS_AHEAD_MAX: usize = 32;

/// A start preloads pages until it has read this many bytes for a core, which takes a second or two.
const PRELOAD_BYTES_MAX: usize = 768 << 20;
/// A read of a short page takes about as long as one of this many bytes.
const READ_BYTES_MIN: usize = 64 << 10;

/// The kind of data in a page, for memory accounting and eviction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PageKind {
    Rows,
    Keys,
    /// Pages of the map from a row id to the place where the row is stored, with 4 to 8 bytes per row. They are never evicted.
    Locations,
    Indexes,
}

impl PageKind {
    const ALL: [PageKind; 4] = [
        PageKind::Rows,
        PageKind::Keys,
        PageKind::Locations,
        PageKind::Indexes,
    ];

    pub fn is_evictable(self) -> bool {
        !matches!(self, PageKind::Locations)
    }
}

/// The counters of a buffer pool since startup.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BufferPoolStats {
    /// The number of pages that the buffer pool has read from disk.
    pub read: u64,
    /// Pages dropped from memory.
    pub evicted: u64,
    /// The number of times that a clean page became dirty.
    pub dirtied: u64,
}

/// Is told of a page that fails its checksum, and returns the result of the read. `Ok` makes the reader repeat its step.
pub type DamageHandler =
    Box<dyn Fn(ShardId, Extent, Failure) -> Pin<Box<dyn Future<Output = Result<()>>>>>;

/// Bytes of memory that count towards a total until this is dropped.
pub struct Loan {
    total: Rc<Cell<usize>>,
    bytes: usize,
}

impl Loan {
    /// Creates a loan of 0 bytes.
    pub fn of(total: &Rc<Cell<usize>>) -> Loan {
        Loan {
            total: total.clone(),
            bytes: 0,
        }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn set(&mut self, bytes: usize) {
        self.total.update(|total| total - self.bytes + bytes);
        self.bytes = bytes;
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// Starts a task of the core.
type Spawn = Box<dyn Fn(LocalFuture)>;

/// The cost of examining one page of the buffer pool for eviction. It is in work units, which limit the length of a
/// core's turn.
pub const SWEEP_UNITS: u32 = 4;

/// The buffer pool of one core.
pub struct BufferPool {
    /// Most bytes of evictable pages.
    limit: Cell<usize>,
    /// With faults: how many pages stay readable.
    faults: Option<usize>,
    /// Bytes by [`PageKind`].
    held: [Cell<usize>; PageKind::ALL.len()],
    /// Bytes of dirty pages, which become evictable once they are written.
    dirty: Cell<usize>,
    /// Bytes of pinned pages. They do not take the room of those that the same write needs beside
    /// them.
    pinned: Cell<usize>,
    /// Bytes of pages that the vector graphs of this core need in memory. The graphs count them, to limit their growth.
    pub graph_bytes: Cell<usize>,
    /// Bytes that large transactions, the MVCC history and prefix filters use, and that no account is charged. The pool
    /// shrinks by as much.
    pub lent_bytes: Rc<Cell<usize>>,
    /// Bytes of index entries that wait for their pages. The ordered indexes count them, to limit their total.
    pub buffered_bytes: Rc<Cell<usize>>,
    /// The part of `lent_bytes` that prefix filters use.
    pub filter_bytes: Rc<Cell<usize>>,
    /// Set by a read after which an index of its table may need a prefix filter.
    pub wants_filters: Cell<bool>,
    pub on_damage: OnceCell<DamageHandler>,
    /// Bytes that the start has read ahead of their use.
    preloaded: Cell<usize>,
    /// Pages that are being read.
    reads: Cell<usize>,
    /// The clock: every evictable page in memory, and entries of dropped pages.
    hand: RefCell<VecDeque<Weak<dyn PooledPage>>>,
    /// Entries of the clock whose pages still exist.
    entries: Cell<usize>,
    /// With faults: the pages that are readable, oldest first.
    recent: RefCell<VecDeque<Weak<dyn PooledPage>>>,
    stats: Cell<BufferPoolStats>,
    /// Reads that have found their page in memory.
    hits: Cell<u64>,
    budget: Rc<Budget>,
    spawn: Spawn,
}

/// The operations that the buffer pool needs to evict a page and read it back, whatever the type of its content.
pub trait PooledPage {
    /// Returns where an evicted page can be read back from, or `None` if the page is in memory. The `Extent` is its
    /// position in the shard's file, and the `PendingFreeList` gives access to that file.
    fn stored_at(&self) -> Option<(Extent, Rc<PendingFreeList>)>;

    /// Restores the content of an evicted page from the `bytes` that were read from disk. Returns false if they are
    /// invalid.
    fn fill(&self, bytes: &[u8]) -> bool;

    /// Makes the page available to readers, after it has been read from disk.
    fn admit(self: Rc<Self>);

    /// For fault injection: makes the next read of the page a page miss.
    fn expire(&self);

    /// Offers the page for eviction. The buffer pool calls it when its clock algorithm passes the page in search of memory
    /// to free. Returns true if the page was evicted.
    fn pass(&self) -> bool;

    /// The disk read of this page that is in progress, or the last read if it failed.
    fn load(&self) -> &RefCell<Option<Rc<PageRead>>>;

    fn buffer_pool(&self) -> &Rc<BufferPool>;
}

impl BufferPool {
    /// Creates a buffer pool for at most `limit` bytes of evictable pages. `spawn` starts the tasks that read pages from
    /// disk. Reading and eviction charge their work to `budget`. `faults` is for tests: if it is set, reads cause page
    /// misses as often as possible.
    pub fn new(limit: usize, faults: bool, budget: Rc<Budget>, spawn: Spawn) -> Rc<BufferPool> {
        Rc::new(BufferPool {
            limit: Cell::new(limit),
            faults: faults.then_some(RECENT_UNDER_FAULTS),
            held: Default::default(),
            dirty: Cell::new(0),
            pinned: Cell::new(0),
            graph_bytes: Cell::new(0),
            lent_bytes: Rc::default(),
            buffered_bytes: Rc::default(),
            filter_bytes: Rc::default(),
            wants_filters: Cell::new(false),
            on_damage: OnceCell::new(),
            preloaded: Cell::new(0),
            reads: Cell::new(0),
            hand: RefCell::default(),
            entries: Cell::new(0),
            recent: RefCell::default(),
            stats: Cell::default(),
            hits: Cell::new(0),
            budget,
            spawn,
        })
    }

    /// The bytes of pages of this kind that are in memory.
    pub fn held(&self, kind: PageKind) -> usize {
        self.held[kind as usize].get()
    }

    /// The total size in bytes of the pages in memory that count against the buffer pool's limit.
    pub fn bytes(&self) -> usize {
        let owners = PageKind::ALL.into_iter().filter(|o| o.is_evictable());
        owners.map(|o| self.held(o)).sum()
    }

    /// The bytes of evictable pages that are dirty, which means not written to disk yet.
    pub fn dirty(&self) -> usize {
        self.dirty.get()
    }

    /// The most bytes of evictable pages while nothing is lent.
    pub fn limit(&self) -> usize {
        self.limit.get()
    }

    /// The most bytes of evictable pages now.
    pub fn capacity(&self) -> usize {
        self.limit()
            .saturating_sub(self.lent_bytes.get())
            .max(self.limit() / 4)
    }

    pub fn set_limit(&self, limit: usize) {
        self.limit.set(limit);
    }

    /// Whether another page may be prefetched from disk now. It is false if too many page reads are already running, and in
    /// tests that simulate page misses.
    pub fn may_read_ahead(&self) -> bool {
        self.faults.is_none() && self.reads.get() < READS_AHEAD_MAX
    }

    /// The work budget of the core's current turn.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    pub fn stats(&self) -> BufferPoolStats {
        self.stats.get()
    }

    /// The number of reads that have found their page in memory.
    pub fn hits(&self) -> u64 {
        self.hits.get()
    }

    #[inline]
    pub(super) fn note_hit(&self) {
        self.hits.set(self.hits.get().wrapping_add(1));
    }

    /// Whether dirty pages fill more than half of the pool, so that a checkpoint should write them.
    pub fn wants_checkpoint(&self) -> bool {
        self.dirty.get() > self.capacity() / 2
    }

    /// Decides whether a start reads a page of `bytes` bytes now, and counts it if so. Evictable pages are read while there
    /// is room, up to a fixed amount, so the time of a start does not grow with the memory.
    pub fn preloads(&self, kind: PageKind, bytes: usize) -> bool {
        if kind.is_evictable() {
            self.preloaded.update(|sum| sum + bytes.max(READ_BYTES_MIN));
        }
        self.is_preloading(kind)
    }

    /// Whether a start would read a further page of this kind now.
    pub fn is_preloading(&self, kind: PageKind) -> bool {
        !kind.is_evictable()
            || self.faults.is_none()
                && self.bytes() < self.limit()
                && self.preloaded.get() < PRELOAD_BYTES_MAX
    }

    /// Makes [`BufferPool::preloads`] refuse all further evictable pages.
    pub fn end_preload(&self) {
        self.preloaded.set(PRELOAD_BYTES_MAX);
    }

    /// Whether a start would have to read the pages that it replays changes into one by one.
    pub fn exceeds_preload(&self) -> bool {
        self.stats().read > 0 || self.entries.get() > PRELOAD_BYTES_MAX / READ_BYTES_MIN
    }

    fn is_over(&self) -> bool {
        let dirty = self.dirty.get();
        let limit = self.capacity();
        let room = limit.saturating_sub(dirty).max(limit / 4);
        (self.bytes() - dirty).saturating_sub(self.pinned.get()) > room.max(CLEAN_BYTES_MIN)
    }

    fn has_stale_entries(&self) -> bool {
        self.hand.borrow().len() > 2 * self.entries.get() + STALE_ENTRIES_MAX
    }

    /// Whether [`BufferPool::sweep`] should run: the pool is over its memory limit, or its eviction queue has many entries
    /// for pages that no longer exist.
    pub fn needs_sweep(&self) -> bool {
        self.is_over() || self.has_stale_entries()
    }

    /// Evicts pages with the clock algorithm until the pool is within its limit or `max` pages have been visited. Each
    /// visit costs [`SWEEP_UNITS`]. Returns true if the pool is still over its limit.
    ///
    /// No page is visited twice in one call, so a page that was just read stays in memory for this turn.
    pub fn sweep(&self, max: usize) -> bool {
        let entries = self.hand.borrow().len();
        assert!(
            self.entries.get() <= entries,
            "every counted page is in the clock"
        );
        for _ in 0..max.min(entries) {
            let is_over = self.is_over();
            if !is_over && !self.has_stale_entries() {
                return false;
            }
            let Some(entry) = self.hand.borrow_mut().pop_front() else {
                return false;
            };
            self.budget.spend(SWEEP_UNITS);
            let Some(page) = entry.upgrade() else {
                continue;
            };
            if is_over && page.pass() {
                self.entries.set(self.entries.get() - 1);
            } else {
                self.hand.borrow_mut().push_back(entry);
            }
        }
        self.needs_sweep()
    }

    /// Adds a page to the eviction clock. It must not be added again until it has been evicted or dropped.
    pub(super) fn enter(&self, page: Weak<dyn PooledPage>) {
        self.entries.set(self.entries.get() + 1);
        self.hand.borrow_mut().push_back(page);
    }

    /// Records that a page was dropped while it was on the list of the clock eviction algorithm.
    pub(super) fn leave(&self) {
        self.entries.set(self.entries.get() - 1);
    }

    /// Marks a page as recently read, for tests that inject page misses. In such tests, only the pages in a short list of
    /// recent pages can be read without a miss. If the list is full, its oldest page is removed from it.
    pub(super) fn note_recent(&self, page: &Rc<impl PooledPage + 'static>) {
        let Some(readable) = self.faults else {
            return;
        };
        let page: Rc<dyn PooledPage> = page.clone();
        let mut recent = self.recent.borrow_mut();
        recent.push_back(Rc::downgrade(&page));
        if recent.len() > readable
            && let Some(oldest) = recent.pop_front().and_then(|o| o.upgrade())
        {
            oldest.expire();
        }
    }

    /// Updates the memory accounting for a page whose size changed from `before` to `after` bytes.
    pub(super) fn charge(&self, kind: PageKind, before: usize, after: usize, is_dirty: bool) {
        let count = |cell: &Cell<usize>| cell.set(cell.get() - before + after);
        count(&self.held[kind as usize]);
        if is_dirty && kind.is_evictable() {
            count(&self.dirty);
        }
        debug_assert!(self.dirty() <= self.bytes(), "dirty pages are in memory");
    }

    /// Updates the total of pinned bytes for a page whose pinned size changed from `before` to `after`.
    pub(super) fn note_pinned(&self, before: usize, after: usize) {
        self.pinned.update(|pinned| pinned - before + after);
    }

    /// Updates the total of dirty bytes when a page becomes dirty or clean.
    pub(super) fn note_dirty(&self, kind: PageKind, bytes: usize, is_dirty: bool) {
        if kind.is_evictable() {
            let dirty = self.dirty.get();
            self.dirty.set(if is_dirty {
                dirty + bytes
            } else {
                dirty - bytes
            });
        }
        debug_assert!(self.dirty() <= self.bytes(), "dirty pages are in memory");
    }

    fn count(&self, change: impl FnOnce(&mut BufferPoolStats)) {
        let mut stats = self.stats.get();
        change(&mut stats);
        self.stats.set(stats);
    }

    pub(super) fn note_dirtied(&self) {
        self.count(|stats| stats.dirtied += 1);
    }

    pub(super) fn note_evicted(&self) {
        self.count(|stats| stats.evicted += 1);
    }
}

/// The error that a needed page is not in memory. The caller must load the page from disk through this value, and then
/// retry the operation.
#[derive(Clone)]
pub struct PageMiss(Rc<dyn PooledPage>);

impl fmt::Debug for PageMiss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Missing")
            .field(&self.0.stored_at().map(|(extent, _)| extent))
            .finish()
    }
}

impl PageMiss {
    pub(super) fn new(page: Rc<dyn PooledPage>) -> PageMiss {
        PageMiss(page)
    }

    /// Starts to read the page, or joins a read that is under way.
    pub fn fetch(self) -> Fetch {
        let PageMiss(page) = self;
        if let Some(load) = &*page.load().borrow()
            && load.result.borrow().is_none()
        {
            return Fetch(load.clone());
        }
        let load = Rc::new(PageRead::default());
        *page.load().borrow_mut() = Some(load.clone());
        let buffer_pool = page.buffer_pool().clone();
        buffer_pool.reads.update(|reads| reads + 1);
        (buffer_pool.spawn)(Box::pin(read_into_pool(page, load.clone())));
        Fetch(load)
    }

    /// Starts to read a page that will be needed soon, unless many reads are under way.
    pub fn fetch_ahead(self) {
        if self.0.buffer_pool().may_read_ahead() {
            drop(self.fetch());
        }
    }

    /// Starts to load the missing page from disk, unless that is already under way, and polls the load. Use it instead of
    /// [`PageMiss::fetch`] if you cannot keep a future between polls.
    ///
    /// If the load fails, the next poll for this page returns the error.
    pub fn poll(self, waker: &Waker) -> Poll<Result<()>> {
        let failed = self
            .0
            .load()
            .borrow_mut()
            .take_if(|load| load.result.borrow().is_some());
        let mut fetch = failed.map_or_else(|| self.fetch(), Fetch);
        Pin::new(&mut fetch).poll(&mut Context::from_waker(waker))
    }
}

async fn read_into_pool(page: Rc<dyn PooledPage>, load: Rc<PageRead>) {
    let result = match page.stored_at() {
        None => {
            next_turn().await;
            Ok(())
        }
        Some((extent, pending_free)) => read(&*page, extent, &pending_free).await,
    };
    page.buffer_pool().reads.update(|reads| reads - 1);
    if result.is_ok() {
        page.load().borrow_mut().take();
        page.admit();
    }
    load.finish(result);
}

async fn read(page: &dyn PooledPage, extent: Extent, pending_free: &PendingFreeList) -> Result<()> {
    let buffer_pool = page.buffer_pool();
    spend_extent(&buffer_pool.budget, extent).await;
    let file = pending_free.file().expect("what is stored is in a file");
    let buf = match (file.read(extent).await, buffer_pool.on_damage.get()) {
        (Err(cause), Some(handler)) if cause.code() == SqlState::DataCorrupted => {
            return handler(file.shard, extent, cause).await;
        }
        (read, _) => read?,
    };
    let right = page.fill(&buf[..extent.bytes as usize]);
    file.io.recycle(buf);
    buffer_pool.count(|stats| stats.read += 1);
    if right {
        Ok(())
    } else {
        Err(damaged(file.shard, "a page has the wrong format"))
    }
}

/// The shared state of a disk read that loads one page: its result, and the tasks that wait for it.
#[derive(Default)]
pub struct PageRead {
    result: RefCell<Option<Result<()>>>,
    waiting: RefCell<Vec<Waker>>,
}

impl PageRead {
    fn finish(&self, result: Result<()>) {
        assert!(self.result.borrow().is_none(), "a read ends once");
        *self.result.borrow_mut() = Some(result);
        self.waiting.take().into_iter().for_each(Waker::wake);
    }
}

/// A future that completes when a page is in memory. Fails with XX001 if the page's checksum is wrong, and with 58030 on an
/// I/O error. Dropping the future does not stop the read.
#[derive(Clone)]
pub struct Fetch(Rc<PageRead>);

impl Future for Fetch {
    type Output = Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Result<()>> {
        if let Some(result) = &*self.0.result.borrow() {
            return Poll::Ready(result.clone());
        }
        let mut waiting = self.0.waiting.borrow_mut();
        if !waiting.iter().any(|w| w.will_wake(context.waker())) {
            waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Fetch").field(&self.0.result).finish()
    }
}

/// The saved state of a row read, so that it can resume after a page has been loaded from disk.
#[derive(Clone, Default, Debug)]
pub struct PendingRead {
    /// Where the read resumes in the row's chain of versions, once the missing page is loaded. [`Location::NONE`] means at
    /// the newest version. The location stays valid as long as the row versions for the read's snapshot are kept.
    pub at: Location,
    fetch: Option<Fetch>,
}

impl PendingRead {
    /// Polls the page read that is in progress. It is ready at once if there is none.
    pub fn poll(&mut self, waker: &Waker) -> Poll<Result<()>> {
        let Some(fetch) = &mut self.fetch else {
            return Poll::Ready(Ok(()));
        };
        let polled = Pin::new(fetch).poll(&mut Context::from_waker(waker));
        if polled.is_ready() {
            self.fetch = None;
        }
        polled
    }

    /// Starts to load the page that caused `miss` from disk. Returns `Poll::Pending` if the page has not arrived yet, and
    /// wakes `waker` when it has.
    pub fn poll_fetch(&mut self, miss: PageMiss, waker: &Waker) -> Poll<Result<()>> {
        self.fetch = Some(miss.fetch());
        self.poll(waker)
    }
}

#[cfg(test)]
impl BufferPool {
    /// Creates a buffer pool for tests without a core. Its page reads run synchronously.
    pub fn alone(limit: usize, faults: bool) -> Rc<BufferPool> {
        let spawn = |mut task: LocalFuture| {
            let mut context = Context::from_waker(Waker::noop());
            while task.as_mut().poll(&mut context).is_pending() {}
        };
        let budget = Rc::new(Budget::new(u32::MAX));
        BufferPool::new(limit, faults, budget, Box::new(spawn))
    }

    /// Creates a test buffer pool that keeps only the `readable` most recently loaded pages. Reading any other page causes
    /// a page miss.
    pub fn forgetful(readable: usize) -> Rc<BufferPool> {
        let mut buffer_pool = BufferPool::alone(usize::MAX, true);
        Rc::get_mut(&mut buffer_pool).unwrap().faults = Some(readable);
        buffer_pool
    }

    /// Evicts every page that can be evicted now.
    pub fn drop_clean(&self) {
        let entries = self.hand.borrow().len();
        for _ in 0..2 * entries {
            let Some(entry) = self.hand.borrow_mut().pop_front() else {
                return;
            };
            match entry.upgrade() {
                Some(page) if page.pass() => self.leave(),
                _ => self.hand.borrow_mut().push_back(entry),
            }
        }
    }
}
