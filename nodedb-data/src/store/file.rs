//! A shard's file: two roots in its first blocks, extents in the others.
//!
//! A checkpoint writes its extents with an [`ExtentWriter`] and syncs. It then writes a root with
//! the next sequence number over the older root and syncs again (shadow paging). So the file always
//! has a valid root with valid extents, and a torn root leaves the previous one. The bytes are in
//! `docs/format/store.md`; `crate::shard::manifest` says what the extents mean.

mod ahead;
mod backup;
mod release;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use nodedb_types::{Failure, Result, ShardId, SqlState};

use self::ahead::EXTENTS_AHEAD;
use super::compression::{Compressor, decompress, decompress_units};
use super::extent::{
    BLOCK_BYTES, BlockAllocator, EXTENT_BYTES_MAX, Extent, FIRST_BLOCK, OwnedExtent,
    PendingFreeList, bytes_of,
};
use super::page_table::{ENTRY_BYTES, GROUP, Group, LoadedEntry, PageFrame, PageTable, Pageable};
use crate::io::buf::round_up;
use crate::io::{AlignedBuf, Create, FileId, IoError, IoErrorKind, IoHandle, OpenMode};
use crate::pace::Budget;

/// Bytes written or read at a time: neighbouring extents go together.
const WINDOW_BYTES: usize = 256 << 10;
/// Bytes that a unit pays for when they are copied and summed.
const BYTES_PER_UNIT: usize = 512;

/// Room is given back once so much of the file has become free: a quarter.
const FREE_PART: u64 = 4;
/// An idle shard returns free space to the file system once 1/32 of its file has been freed, but at least `FREED_BYTES_MIN`
/// bytes.
const FREE_PART_AT_REST: u64 = 32;
const FREED_BYTES_MIN: u64 = 256 << 10;
/// Shortest free run that is worth returning to the file system, in blocks. Tests return every run.
const LONG_RUN: u32 = if cfg!(test) { 1 } else { 32 };

/// Charges `budget` for the CPU work of copying and checksumming `bytes` bytes. Waits for the core's next turn if the
/// budget is used up.
pub async fn spend_bytes(budget: &Budget, bytes: usize) {
    if !budget.spend((bytes / BYTES_PER_UNIT) as u32 + 1) {
        budget.turn().await;
    }
}

/// Charges `budget` for the CPU work of reading and decompressing `extent`, a run of blocks in a shard's file. Waits
/// for the core's next turn if the budget is used up.
pub async fn spend_extent(budget: &Budget, extent: Extent) {
    if extent.compressed > 0 && !budget.spend(decompress_units(extent.bytes as usize)) {
        budget.turn().await;
    }
    spend_bytes(budget, extent.bytes as usize).await;
}

/// Creates the XX001 error for damage in a shard's file.
pub fn damaged(shard: ShardId, what: &str) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!("the store of shard {shard} is damaged: {what}"),
    )
}

/// A handle for reading a shard's file.
pub struct OpenFile {
    pub shard: ShardId,
    pub io: Rc<IoHandle>,
    file: FileId,
}

impl OpenFile {
    /// Opens a shard's file for reading only.
    pub async fn open(io: &Rc<IoHandle>, path: &Path, shard: ShardId) -> Result<OpenFile> {
        Ok(OpenFile {
            shard,
            io: io.clone(),
            file: io.open(path, OpenMode::READ).await?,
        })
    }

    /// Opens a shard's file for reading only. Returns `None` if it does not exist.
    pub async fn open_existing(
        io: &Rc<IoHandle>,
        path: &Path,
        shard: ShardId,
    ) -> Result<Option<OpenFile>> {
        match io.open(path, OpenMode::READ).await {
            Err(error) if error.kind == IoErrorKind::NotFound => Ok(None),
            file => Ok(Some(OpenFile {
                shard,
                io: io.clone(),
                file: file?,
            })),
        }
    }

    pub async fn close(self) -> Result<()> {
        Ok(self.io.close(self.file).await?)
    }

    /// Reads the file's two checkpoint root blocks without decoding them. If the file is too short, a block is truncated or
    /// empty.
    pub async fn read_roots(&self) -> Result<[Vec<u8>; 2]> {
        let mut roots = [Vec::new(), Vec::new()];
        let buf = self.io.buffer(2 * BLOCK_BYTES);
        let (read, buf) = self.io.read(self.file, 0, buf).await;
        let read = *read.as_ref().map_err(|e| *e)?;
        for (n, root) in roots.iter_mut().enumerate() {
            let from = (n * BLOCK_BYTES).min(read);
            root.extend_from_slice(&buf[from..((n + 1) * BLOCK_BYTES).min(read)]);
        }
        self.io.recycle(buf);
        Ok(roots)
    }

    /// Reads an extent into a buffer that begins with its content. Fails with XX001 if the extent is corrupt.
    pub async fn read(&self, extent: Extent) -> Result<AlignedBuf> {
        let buf = self.io.buffer(extent.blocks() as usize * BLOCK_BYTES);
        let offset = u64::from(extent.block) * BLOCK_BYTES as u64;
        let (read, buf) = self.io.read(self.file, offset, buf).await;
        let stored = extent.stored_bytes();
        let whole = match read {
            Ok(len) => len >= stored && extent.holds(&buf[..stored]),
            Err(error) => {
                self.io.recycle(buf);
                return Err(error.into());
            }
        };
        if whole && extent.compressed == 0 {
            return Ok(buf);
        }
        let mut content = self.io.buffer(extent.bytes as usize);
        let is_decompressed = whole && decompress(&buf[..stored], &mut content);
        self.io.recycle(buf);
        if is_decompressed {
            return Ok(content);
        }
        self.io.recycle(content);
        Err(not_written(self.shard, extent))
    }
}

/// Creates the error for an extent whose checksum is wrong.
pub fn not_written(shard: ShardId, extent: Extent) -> Failure {
    let what = format!("checksum mismatch in block {}", extent.block);
    damaged(shard, &what)
}

/// An open file of a shard.
pub struct StoreFile {
    pub shard: ShardId,
    io: Rc<IoHandle>,
    path: PathBuf,
    file: FileId,
    blocks: RefCell<BlockAllocator>,
    pending_free: Rc<PendingFreeList>,
    /// Extents were written since the last sync.
    is_unsynced: Cell<bool>,
    /// Bytes that were free when room was given back.
    given_back: Cell<u64>,
    /// Bytes that were freed since room was last given back at rest.
    freed: Cell<u64>,
    /// Whether blocks may have been freed since the last call of [`StoreFile::release_all`].
    has_unreleased: Cell<bool>,
    /// First blocks of the extents that were allocated since a root was last written.
    unnamed: RefCell<BTreeSet<u32>>,
    /// First blocks of the extents of tables and indexes that could not be loaded. They are not freed before the next start.
    kept: RefCell<BTreeSet<u32>>,
    held: RefCell<backup::HeldExtents>,
}

/// Returns the folder of the shards' files, `<data>/store`, and creates it durably if it is missing.
pub async fn open_dir(io: &IoHandle, data_dir: &Path) -> Result<PathBuf> {
    let dir = data_dir.join("store");
    match io.create_dir(&*dir).await {
        Ok(())
        | Err(IoError {
            kind: IoErrorKind::Exists,
            ..
        }) => {}
        Err(error) => return Err(error.into()),
    }
    io.sync_dir(data_dir).await?;
    Ok(dir)
}

/// Returns the path of a shard's file in the store folder `dir`.
pub fn path(dir: &Path, shard: ShardId) -> PathBuf {
    dir.join(format!("shard-{:03}.data", shard.0))
}

impl StoreFile {
    /// Creates the file for a shard that has none, and makes its directory entry durable.
    pub async fn create(io: &Rc<IoHandle>, dir: &Path, shard: ShardId) -> Result<StoreFile> {
        // A file that an earlier try made and nobody named a root in is taken over.
        let mode = OpenMode {
            create: Create::IfMissing,
            ..OpenMode::WRITE
        };
        let file = io.open(path(dir, shard), mode.direct()).await?;
        if let Err(error) = io.sync_dir(dir).await {
            io.close(file).await?;
            return Err(error.into());
        }
        Ok(StoreFile::new(io, dir, file, shard))
    }

    /// Opens the file of a shard; `None` when there is none.
    pub async fn open(io: &Rc<IoHandle>, dir: &Path, shard: ShardId) -> Result<Option<StoreFile>> {
        match io.open(path(dir, shard), OpenMode::WRITE.direct()).await {
            Ok(file) => Ok(Some(StoreFile::new(io, dir, file, shard))),
            Err(IoError {
                kind: IoErrorKind::NotFound,
                ..
            }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    fn new(io: &Rc<IoHandle>, dir: &Path, file: FileId, shard: ShardId) -> StoreFile {
        StoreFile {
            shard,
            io: io.clone(),
            path: path(dir, shard),
            file,
            blocks: RefCell::default(),
            pending_free: Rc::new(PendingFreeList::of(OpenFile {
                shard,
                io: io.clone(),
                file,
            })),
            is_unsynced: Cell::new(false),
            given_back: Cell::new(0),
            freed: Cell::new(0),
            has_unreleased: Cell::new(true),
            unnamed: RefCell::default(),
            kept: RefCell::default(),
            held: RefCell::default(),
        }
    }

    pub async fn close(self) -> Result<()> {
        Ok(self.io.close(self.file).await?)
    }

    /// Reads the file's two checkpoint root blocks without decoding them. See [`OpenFile::read_roots`].
    pub async fn read_roots(&self) -> Result<[Vec<u8>; 2]> {
        let file = self
            .pending_free
            .file()
            .expect("the pending-free list holds the open file");
        file.read_roots().await
    }

    /// Writes the root block of checkpoint number `sequence`, from which recovery finds the checkpoint, and syncs it. The
    /// file has two root blocks. Checkpoints alternate between them, so the previous root survives a failed write.
    /// The other block then gets a copy, so that one damaged block loses no checkpoint.
    pub async fn write_root(&self, sequence: u64, root: &[u8]) -> Result<(), IoError> {
        assert!(!self.is_unsynced.get(), "a root names what is durable");
        assert!(root.len() <= BLOCK_BYTES, "a root fits one block");
        self.unnamed.take();
        let mut buf = self.io.buffer(BLOCK_BYTES);
        buf.fill(0);
        buf[..root.len()].copy_from_slice(root);
        let offset = sequence % 2 * BLOCK_BYTES as u64;
        let (mut written, mut buf) = self.io.write_synced(self.file, offset, buf).await;
        if written.is_ok() {
            (written, buf) = self
                .io
                .write(self.file, BLOCK_BYTES as u64 - offset, buf)
                .await;
            // The checkpoint counts without its copy, and the next root goes to this block first.
            if matches!(written, Err(error) if error.kind == IoErrorKind::NoSpace) {
                written = Ok(());
            }
        }
        self.io.recycle(buf);
        written
    }

    /// Adds the shard's file to the inventory (the list of files that must exist in the data directory). The file must be
    /// synced and not empty.
    pub async fn add_to_inventory(&self) -> Result<(), IoError> {
        crate::inventory::add(&self.io, &self.path).await
    }

    /// Makes all that was written durable.
    pub async fn sync(&self) -> Result<(), IoError> {
        self.io.sync(self.file).await?;
        self.is_unsynced.set(false);
        Ok(())
    }

    /// Marks the file blocks that the loaded checkpoint occupies as in use, so that they are not allocated again. Fails if
    /// two of the `extents` overlap.
    pub fn occupy(&self, extents: Vec<Extent>) -> Result<()> {
        let map = BlockAllocator::around(extents);
        *self.blocks.borrow_mut() =
            map.ok_or_else(|| damaged(self.shard, "two extents overlap"))?;
        Ok(())
    }

    /// Wraps an extent (a run of blocks in the shard's file) of the loaded checkpoint in an owning handle. Dropping the
    /// handle queues the blocks to be freed.
    pub fn own(&self, extent: Extent) -> OwnedExtent {
        OwnedExtent::new(extent, &self.pending_free)
    }

    /// Takes the extents that have become unused since the previous checkpoint began. Call it at the start of a checkpoint.
    pub fn take_pending_free(&self) -> Vec<Extent> {
        self.pending_free.take()
    }

    /// Removes and returns the unused extents (runs of file blocks) that no checkpoint refers to, so the caller may free
    /// them at once. They arise when a dirty page is written between two checkpoints and then becomes outdated.
    ///
    /// A failed checkpoint leaves such extents too. Do not call this during a checkpoint.
    pub fn take_unnamed(&self) -> Vec<Extent> {
        let mut unnamed = self.unnamed.borrow_mut();
        let (taken, named) = self
            .pending_free
            .take()
            .into_iter()
            .partition(|extent| unnamed.remove(&extent.block));
        self.pending_free.put_back(named);
        taken
    }

    /// Queues unused runs of file blocks again, so that a later checkpoint frees them. Call it if the checkpoint that was
    /// going to free them did not complete.
    pub fn put_back(&self, extents: Vec<Extent>) {
        self.pending_free.put_back(extents);
    }

    /// Whether the file keeps extents of a table or index that could not be loaded.
    pub fn has_kept(&self) -> bool {
        !self.kept.borrow().is_empty()
    }

    /// Frees these extents for reuse. No durable checkpoint may still refer to them.
    pub fn free(&self, extents: &[Extent]) {
        self.freed.update(|freed| freed + bytes_of(extents));
        self.has_unreleased.set(true);
        let mut blocks = self.blocks.borrow_mut();
        let kept = self.kept.borrow();
        let unused = extents
            .iter()
            .filter(|extent| !kept.contains(&extent.block));
        unused.for_each(|&p| blocks.release(p));
    }

    /// Returns unused space in the shard's file to the file system, if enough has become free since this was last done.
    /// Normally only long runs of free blocks are returned. `is_at_rest` means that no writes will reuse the space soon, so
    /// short runs may be returned too.
    pub async fn give_back(&self, budget: &Budget, is_at_rest: bool) {
        let (end, free) = self.bytes();
        let free_before = self.given_back.get().min(free);
        let enough_at_rest = (end / FREE_PART_AT_REST).max(FREED_BYTES_MIN);
        let run_min = if is_at_rest && self.freed.get() >= enough_at_rest {
            self.freed.set(0);
            1
        } else if free - free_before >= end / FREE_PART {
            LONG_RUN
        } else {
            self.given_back.set(free_before);
            return;
        };
        self.given_back.set(free);
        let mut from = 0;
        loop {
            // Nobody gets the blocks meanwhile.
            let run = self.blocks.borrow_mut().take_run(from);
            let Some((first, len)) = run else {
                break;
            };
            assert!(first >= FIRST_BLOCK, "the roots keep their room");
            from = first + len;
            if len >= run_min {
                let bytes = |blocks: u32| u64::from(blocks) * BLOCK_BYTES as u64;
                let released = self.io.release(self.file, bytes(first), bytes(len)).await;
                if released.is_err() {
                    // Some file systems do not know how. The room is used again anyway.
                    from = u32::MAX;
                }
            }
            self.blocks.borrow_mut().put_back(first, len);
            if !budget.spend(1) {
                budget.turn().await;
            }
        }
    }

    /// The size in bytes of the unused extents that the next checkpoint will free.
    pub fn pending_free_bytes(&self) -> u64 {
        self.pending_free.bytes()
    }

    /// Returns the size of the file in bytes up to the end of its last extent, and how many of these bytes are free.
    pub fn bytes(&self) -> (u64, u64) {
        let blocks = self.blocks.borrow();
        let bytes = |blocks: u64| blocks * BLOCK_BYTES as u64;
        (bytes(u64::from(blocks.end())), bytes(blocks.free()))
    }

    /// A place for so many bytes of content that are stored as these. `compressed`: see [`Extent`].
    fn allocate(&self, bytes: usize, stored: &[u8], compressed: u8) -> Result<OwnedExtent> {
        let mut extent = Extent {
            block: 0,
            bytes: bytes as u32,
            compressed,
            crc: crc32c::crc32c(stored),
        };
        assert_eq!(
            extent.stored_bytes(),
            stored.len(),
            "the checksum covers what a reader reads"
        );
        let block = self.blocks.borrow_mut().allocate(extent.blocks());
        extent.block = block.ok_or_else(|| {
            Failure::new(SqlState::ProgramLimitExceeded, "a shard's file is full")
        })?;
        self.unnamed.borrow_mut().insert(extent.block);
        self.held.borrow_mut().note_allocated(extent.block);
        Ok(OwnedExtent::new(extent, &self.pending_free))
    }
}

/// Writes extents to a shard's file, and combines adjacent extents into one I/O operation. Pages stay dirty until
/// [`ExtentWriter::flush`] succeeds, so after a failure they are written again.
pub struct ExtentWriter<'a> {
    file: &'a StoreFile,
    budget: &'a Budget,
    buf: AlignedBuf,
    /// The block at which the buffer begins, and how many it holds.
    first: u32,
    count: u32,
    /// The page that is being put.
    page: Vec<u8>,
    compressor: Compressor,
    /// What is told once the buffer is written.
    then: Vec<Box<dyn FnOnce() + 'a>>,
    /// Bytes stored so far.
    written: u64,
}

impl<'a> ExtentWriter<'a> {
    pub fn new(file: &'a StoreFile, budget: &'a Budget) -> ExtentWriter<'a> {
        ExtentWriter {
            file,
            budget,
            buf: file.io.buffer(WINDOW_BYTES),
            first: 0,
            count: 0,
            page: Vec::new(),
            compressor: Compressor::default(),
            then: Vec::new(),
            written: 0,
        }
    }

    pub fn budget(&self) -> &'a Budget {
        self.budget
    }

    pub fn written(&self) -> u64 {
        self.written
    }

    /// Writes content (1 to [`EXTENT_BYTES_MAX`] bytes) as an extent, compressed where that saves
    /// blocks.
    pub async fn put(&mut self, content: &[u8]) -> Result<OwnedExtent> {
        self.put_as(content, false).await
    }

    async fn put_as(&mut self, content: &[u8], is_segment: bool) -> Result<OwnedExtent> {
        assert!(
            (1..=EXTENT_BYTES_MAX).contains(&content.len()),
            "a reader accepts the extent's length"
        );
        spend_bytes(self.budget, content.len()).await;
        let compressed = self
            .compressor
            .compress(content, is_segment, self.budget)
            .await;
        let Some(compressed) = compressed else {
            return self.put_stored(content.len(), content, 0).await;
        };
        assert!(
            compressed.len().is_multiple_of(BLOCK_BYTES) && compressed.len() < content.len(),
            "compression saves whole blocks"
        );
        let blocks = (compressed.len() / BLOCK_BYTES) as u8;
        let stored = self.put_stored(content.len(), &compressed, blocks).await;
        self.compressor.recycle(compressed);
        stored
    }

    async fn put_stored(
        &mut self,
        content: usize,
        bytes: &[u8],
        compressed: u8,
    ) -> Result<OwnedExtent> {
        let stored = self.file.allocate(content, bytes, compressed)?;
        let extent = stored.extent();
        let used = self.count as usize * BLOCK_BYTES;
        let padded = extent.blocks() as usize * BLOCK_BYTES;
        let follows = self.count > 0 && self.first + self.count == extent.block;
        let (at, end) = if follows && used + padded <= self.buf.capacity() {
            (used, used + padded)
        } else {
            self.flush().await?;
            self.first = extent.block;
            if padded > self.buf.capacity() {
                let small = std::mem::replace(&mut self.buf, self.file.io.buffer(padded));
                self.file.io.recycle(small);
            }
            (0, padded)
        };
        self.buf.set_len(end);
        self.buf[at..at + bytes.len()].copy_from_slice(bytes);
        self.buf[at + bytes.len()..].fill(0);
        self.count = extent.block + extent.blocks() - self.first;
        self.written += bytes.len() as u64;
        Ok(stored)
    }

    /// Writes `bytes` to the shard's file, split into as many extents (runs of blocks) as their length requires. Returns
    /// the extents in order.
    pub async fn put_all(&mut self, bytes: &[u8]) -> Result<Vec<OwnedExtent>> {
        let mut all = Vec::new();
        for part in bytes.chunks(WINDOW_BYTES) {
            all.push(self.put(part).await?);
        }
        Ok(all)
    }

    /// Writes the buffered extents to the file. They are not durable before [`StoreFile::sync`].
    pub async fn flush(&mut self) -> Result<()> {
        if self.count == 0 {
            return Ok(());
        }
        assert!(self.first >= FIRST_BLOCK, "extents never overwrite a root");
        assert_eq!(
            self.buf.len(),
            self.count as usize * BLOCK_BYTES,
            "a write covers exactly its blocks"
        );
        let buf = std::mem::take(&mut self.buf);
        self.file.is_unsynced.set(true);
        let offset = u64::from(self.first) * BLOCK_BYTES as u64;
        let (written, buf) = self.file.io.write(self.file.file, offset, buf).await;
        self.buf = buf;
        self.count = 0;
        let then = std::mem::take(&mut self.then);
        written?;
        then.into_iter().for_each(|tell| tell());
        Ok(())
    }

    /// Writes the dirty pages of `page_table` to the shard's file. The pages are divided into numbered groups, and a list
    /// of the pages' locations is stored for each group. Returns each group's number with the location of its list.
    pub async fn put_pages<L: Pageable>(
        &mut self,
        page_table: &PageTable<L>,
    ) -> Result<Vec<(u32, Extent)>> {
        let mut tables = Vec::new();
        for (number, group) in page_table.groups() {
            let extent = match group.mark.extent() {
                Some(extent) => extent,
                None => self.put_group(group).await?,
            };
            tables.push((number, extent));
            if !self.budget.spend(1) {
                self.budget.turn().await;
            }
        }
        Ok(tables)
    }

    async fn put_group<L: Pageable>(&mut self, group: &Rc<Group<L>>) -> Result<Extent> {
        let mut table = Vec::new();
        for entry_or_none in group.entries() {
            let Some((frame, note)) = entry_or_none else {
                table.extend_from_slice(&[0; ENTRY_BYTES]);
                continue;
            };
            let extent = match frame.extent() {
                Some(extent) => extent,
                None => self.put_page(frame).await?,
            };
            extent.encode(&mut table);
            table.extend_from_slice(&note.to_le_bytes());
        }
        assert!(
            table.len() <= GROUP * ENTRY_BYTES,
            "a reader accepts the table's length"
        );
        let stored = self.put(&table).await?;
        let extent = stored.extent();
        let group = group.clone();
        self.then.push(Box::new(move || group.mark.set(stored)));
        Ok(extent)
    }

    async fn put_page<L: Pageable>(&mut self, frame: &Rc<PageFrame<L>>) -> Result<Extent> {
        let mut bytes = std::mem::take(&mut self.page);
        bytes.clear();
        frame.encode(&mut bytes);
        let stored = self.put_as(&bytes, L::IS_SEGMENT).await;
        self.page = bytes;
        let stored = stored?;
        let extent = stored.extent();
        let frame = frame.clone();
        self.then.push(Box::new(move || frame.set_stored(stored)));
        Ok(extent)
    }
}

impl Drop for ExtentWriter<'_> {
    fn drop(&mut self) {
        self.file.io.recycle(std::mem::take(&mut self.buf));
    }
}

/// Reads extents and verifies their checksums.
pub struct ExtentReader<'a> {
    file: &'a StoreFile,
    budget: &'a Budget,
    window: AlignedBuf,
    /// Where the window begins in the file.
    start: u64,
    /// What [`ExtentReader::read_ahead`] has read, by offset in the file.
    ahead: BTreeMap<u64, AlignedBuf>,
    /// The content of the last extent that was compressed.
    decompressed: Vec<u8>,
    /// All that was read, for [`StoreFile::occupy`].
    seen: Vec<Extent>,
    /// During [`ExtentReader::get_shared_pages`]: the pages that do not hold what was written.
    damaged: Option<Vec<Extent>>,
}

impl<'a> ExtentReader<'a> {
    pub fn new(file: &'a StoreFile, budget: &'a Budget) -> ExtentReader<'a> {
        ExtentReader {
            file,
            budget,
            window: AlignedBuf::default(),
            start: 0,
            ahead: BTreeMap::new(),
            decompressed: Vec::new(),
            seen: Vec::new(),
            damaged: None,
        }
    }

    /// Ends the loading of a checkpoint. Marks all file blocks that this reader has read or skipped as in use, so that they
    /// are not allocated again.
    pub fn finish(mut self) -> Result<()> {
        self.file.occupy(std::mem::take(&mut self.seen))
    }

    /// Records that the checkpoint being loaded occupies the file blocks `extent`, without reading them. This keeps them
    /// from being allocated again.
    pub fn skip(&mut self, extent: Extent) {
        self.seen.push(extent);
    }

    /// The number of extents (runs of file blocks) that this reader has read or skipped so far. Save it before loading a
    /// table or index. If the load fails, [`ExtentReader::keep`] uses it to find the extents that the load has read.
    pub fn count(&self) -> usize {
        self.seen.len()
    }

    /// Keeps the disk space of a table or index from being reused after it has failed to load. It protects these extents
    /// (runs of blocks in the shard's file):
    ///
    /// * All that the failed load has read. `count` is the value of [`ExtentReader::count`] before that load.
    /// * The extents in `groups`, each of which holds a list of pages. The listed pages too, unless the list is corrupt.
    /// * The extents in `kept`.
    pub async fn keep(
        &mut self,
        count: usize,
        groups: &[(u32, Extent)],
        mut kept: Vec<Extent>,
    ) -> Result<()> {
        for &(_, table) in groups {
            match self.get(table).await {
                Ok(entries) => {
                    let entries = entries.as_chunks::<ENTRY_BYTES>().0.iter();
                    kept.extend(entries.filter_map(|e| Extent::decode(&e[..Extent::ENCODED])));
                }
                Err(failure) if failure.code() == SqlState::DataCorrupted => {}
                Err(failure) => return Err(failure),
            }
        }
        kept.extend(self.seen.drain(count..));
        let mut blocks = BTreeSet::new();
        kept.retain(|extent| blocks.insert(extent.block));
        self.file.kept.borrow_mut().extend(blocks);
        self.seen.extend(kept);
        Ok(())
    }

    /// Loads pages like [`ExtentReader::get_pages`], but returns the extents of damaged pages instead of failing.
    ///
    /// Use it for evictable pages that several tables share. A damaged page is read again on demand, so it fails only the
    /// queries that need it.
    pub async fn get_shared_pages<L: Pageable>(
        &mut self,
        tables: &[(u32, Extent)],
        page_table: PageTable<L>,
    ) -> Result<(PageTable<L>, Vec<Extent>)> {
        self.damaged = Some(Vec::new());
        let pages = self.get_pages(tables, page_table).await;
        let damaged = self.damaged.take().unwrap_or_default();
        Ok((pages?, damaged))
    }

    /// Reads the content of an extent. Fails with XX001 if the extent is corrupt.
    pub async fn get(&mut self, extent: Extent) -> Result<&[u8]> {
        spend_extent(self.budget, extent).await;
        self.seen.push(extent);
        let len = extent.stored_bytes();
        let offset = u64::from(extent.block) * BLOCK_BYTES as u64;
        self.use_ahead(offset);
        let loaded = self.start..self.start + self.window.len() as u64;
        if !(loaded.contains(&offset) && offset + len as u64 <= loaded.end) {
            // Reading ahead pays only while the extents follow each other.
            let is_sequential = (loaded.start..=loaded.end).contains(&offset);
            let ahead = if is_sequential {
                2 * self.window.len()
            } else {
                0
            };
            self.fill(
                offset,
                (extent.blocks() as usize * BLOCK_BYTES).max(ahead.min(WINDOW_BYTES)),
            )
            .await?;
        }
        let at = (offset - self.start) as usize;
        let stored = self.window.get(at..at + len).filter(|b| extent.holds(b));
        let stored = stored.ok_or_else(|| not_written(self.file.shard, extent))?;
        if extent.compressed == 0 {
            return Ok(stored);
        }
        self.decompressed.resize(extent.bytes as usize, 0);
        if decompress(stored, &mut self.decompressed) {
            Ok(&self.decompressed)
        } else {
            Err(not_written(self.file.shard, extent))
        }
    }

    async fn fill(&mut self, offset: u64, len: usize) -> Result<()> {
        let len = round_up(len);
        let mut buf = std::mem::take(&mut self.window);
        if buf.capacity() < len {
            self.file.io.recycle(buf);
            buf = self.file.io.buffer(len);
        }
        buf.set_len(len);
        let (read, mut buf) = self.file.io.read(self.file.file, offset, buf).await;
        buf.set_len(*read.as_ref().unwrap_or(&0));
        self.window = buf;
        self.start = offset;
        read?;
        Ok(())
    }

    /// Reads several extents and concatenates their contents.
    pub async fn get_all(&mut self, extents: &[Extent]) -> Result<Vec<u8>> {
        let mut all = Vec::new();
        for &extent in extents {
            all.extend_from_slice(self.get(extent).await?);
        }
        Ok(all)
    }

    /// Restores the pages of `page_table` from a checkpoint. A checkpoint lists pages in numbered groups. Each pair in
    /// `tables` is a group's number and the file location of its list.
    ///
    /// Evictable pages are read only while the buffer pool has room, and the rest stay on disk until they are needed. Pages
    /// that cannot be evicted are all read.
    pub async fn get_pages<L: Pageable>(
        &mut self,
        tables: &[(u32, Extent)],
        mut page_table: PageTable<L>,
    ) -> Result<PageTable<L>> {
        for &(number, table) in tables {
            let entries = self.get(table).await?.to_vec();
            let (entries, rest) = entries.as_chunks::<ENTRY_BYTES>();
            if !rest.is_empty() || entries.len() > GROUP {
                return Err(damaged(
                    self.file.shard,
                    "a page table has an invalid length",
                ));
            }
            let mut loaded = Vec::with_capacity(entries.len());
            for entries in entries.chunks(EXTENTS_AHEAD) {
                if page_table.is_preloading() {
                    let extents = entries
                        .iter()
                        .filter_map(|entry| Extent::decode(&entry[..Extent::ENCODED]));
                    self.read_ahead(extents).await?;
                }
                for entry in entries {
                    loaded.push(self.get_page(entry, &page_table).await?);
                }
            }
            page_table.restore(number, self.file.own(table), loaded);
        }
        Ok(page_table)
    }

    async fn get_page<L: Pageable>(
        &mut self,
        entry: &[u8; ENTRY_BYTES],
        page_table: &PageTable<L>,
    ) -> Result<LoadedEntry<L>> {
        if *entry == [0; ENTRY_BYTES] {
            return Ok(None);
        }
        let (extent, note) = entry.split_at(Extent::ENCODED);
        let shard = self.file.shard;
        let nonsense = || damaged(shard, "a page table has an invalid entry");
        let extent = Extent::decode(extent).ok_or_else(nonsense)?;
        let note = u32::from_le_bytes(note.try_into().expect("four bytes are left"));
        let page = if page_table.preloads(extent) {
            let page = self.get(extent).await;
            let page = page.and_then(|bytes| L::of_bytes(bytes).ok_or_else(nonsense));
            match (page, &mut self.damaged) {
                (Err(failure), Some(damaged)) if failure.code() == SqlState::DataCorrupted => {
                    damaged.push(extent);
                    None
                }
                (page, _) => Some(page?),
            }
        } else {
            self.skip(extent);
            if !self.budget.spend(1) {
                self.budget.turn().await;
            }
            None
        };
        Ok(Some((page_table.stored(page, self.file.own(extent)), note)))
    }
}

impl Drop for ExtentReader<'_> {
    fn drop(&mut self) {
        self.file.io.recycle(std::mem::take(&mut self.window));
    }
}
