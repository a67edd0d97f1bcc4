//! Writes and loads the checkpoint of one shard.
//!
//! [`Shard::snapshot`] is called between two commits and clones a few pointers per table.
//! [`Shard::write_checkpoint`] writes that snapshot over many turns while the shard changes: first
//! the dirty pages, then the manifest, and after a sync the root. [`load()`] reads a shard from its
//! newest valid root.

mod load;
mod space;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::num::NonZeroU64;
use std::path::Path;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use nodedb_types::{Collection, CommitTs, Failure, Index, IndexId, Lsn, Result, SqlState, TxnId};

pub use self::load::{LoadedShard, load, read_manifest};
use super::Shard;
use super::manifest::{
    ColumnsEntry, IndexEntry, Manifest, Root, SetAsideMark, SnapshotEntry, TableEntry,
};
use super::set_aside::{damaged_table, is_of_table};
use super::table::{Table, TableIndex};
use crate::executor::Signal;
use crate::index::pages::Page;
use crate::index::snapshot::{SNAPSHOT_HEADER_BYTES_MAX, invalid_cause};
use crate::index::{IndexSnapshot, LoadedPart, SnapshotPart, step};
use crate::io::IoHandle;
use crate::pace::Budget;
use crate::store::buffer_pool::PageKind;
use crate::store::columns::{self, Columns};
use crate::store::extent::{Extent, OwnedExtent};
use crate::store::file::{ExtentReader, ExtentWriter, StoreFile, damaged, not_written};
use crate::store::key_index::KeyIndex;
use crate::store::key_page::{KeyPagesSnapshot, PageId, PageStore};
use crate::store::location::{Chunk, LocationTable};
use crate::store::page_table::PageTable;
use crate::store::row_log::{Location, RowLog, Segment};
use crate::wal::{ChainId, Position};

/// Bytes of a part that are gathered before they are written.
const PART_BYTES: usize = 256 << 10;
/// Extents freed in a row, and units for each.
const FREED_AT_A_TIME: usize = 128;
const FREE_UNITS: u32 = 2;

/// The on-disk state of a shard: its file and its last checkpoint.
#[derive(Default)]
pub struct Store {
    file: RefCell<Option<Rc<StoreFile>>>,
    sequence: Cell<u64>,
    /// From where a start replays the log over the last checkpoint.
    replay_from: Cell<Option<(ChainId, Position)>>,
    /// The manifest of the last checkpoint.
    manifest: RefCell<Vec<OwnedExtent>>,
    /// The parts of index snapshots that it names.
    parts: RefCell<Rc<Parts>>,
    /// The indexes that were rebuilt since the last snapshot. Their ids in `parts` mean other content now.
    rebuilt: RefCell<Vec<IndexId>>,
    is_written_to: Cell<bool>,
    written: Signal,
}

/// The exclusive right to write to a shard's file. Two writers could store one page in two extents.
struct WriteGuard<'a>(&'a Store);

impl Store {
    async fn begin_writing(&self) -> WriteGuard<'_> {
        while self.is_written_to.replace(true) {
            self.written.wait().await;
        }
        WriteGuard(self)
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.0.is_written_to.set(false);
        self.0.written.notify();
    }
}

type Parts = HashMap<IndexId, HashMap<u64, Rc<Vec<OwnedExtent>>>>;

/// The metadata of a checkpoint that is about to be written: the database, the commit clock and the WAL position.
#[derive(Clone, Copy, Debug)]
pub struct CheckpointInfo {
    pub database: u64,
    pub clock: CommitTs,
    pub chain: ChainId,
    /// The WAL position at which recovery from this checkpoint must start to read.
    pub from: Position,
}

/// The state of a shard, captured between two commits for a checkpoint.
pub struct ShardSnapshot {
    lsn: Lsn,
    open: Vec<TxnId>,
    segments: PageTable<Segment>,
    next_segment: u32,
    tables: Vec<TableSnapshot>,
    mark: CheckpointInfo,
}

struct TableSnapshot {
    collection: Arc<Collection>,
    emit: Option<NonZeroU64>,
    dropped: bool,
    set_aside: Option<SetAsideMark>,
    /// Written in place of the fields below, for a table that could not be loaded.
    unloaded: Option<Rc<TableEntry>>,
    next_id: u64,
    keys: (PageId, usize),
    pages: KeyPagesSnapshot,
    locations: PageTable<Chunk>,
    columns: Option<columns::ColumnsSnapshot>,
    indexes: Vec<(Arc<Index>, Option<IndexSnapshot>, PageTable<Page>)>,
    /// The pages of other copies of indexes. They are written only so that they can be evicted.
    copies: Vec<PageTable<Page>>,
}

impl Table {
    fn snapshot(&self) -> TableSnapshot {
        let dropped = self.is_dropped();
        debug_assert!(
            dropped || self.has_columns() || self.keys.borrow().len() as u64 == self.rows(),
            "the key index has one entry for each live row"
        );
        let (mut indexes, mut copies) = (Vec::new(), Vec::new());
        for index in self.indexes.borrow().iter().filter(|_| !dropped) {
            if !index.is_current() {
                copies.push(index.method.borrow().pages().save());
                continue;
            }
            // One that is not public yet becomes so by a record behind this checkpoint, or goes.
            let index_snapshot = if index.is_complete() {
                index.method.borrow_mut().save()
            } else {
                None
            };
            let pages = index.method.borrow().pages().save();
            indexes.push((index.definition.clone(), index_snapshot, pages));
        }
        let set_aside = self.set_aside.borrow();
        let set_aside = set_aside.as_ref().filter(|_| !dropped);
        TableSnapshot {
            set_aside: set_aside.map(|state| state.mark.clone()),
            unloaded: set_aside.and_then(|state| state.unloaded.clone()),
            collection: self.collection(),
            emit: self.emit.get(),
            dropped,
            next_id: self.ids.borrow().next(),
            keys: self.keys.borrow().parts(),
            pages: self.pages.borrow().snapshot(),
            locations: self.locations.borrow().snapshot(),
            columns: self
                .columns
                .as_ref()
                .map(|columns| columns.borrow().snapshot()),
            indexes,
            copies,
        }
    }
}

impl Shard {
    /// Captures the current state of the shard for a checkpoint. Do not call it while a commit is half applied.
    ///
    /// `mark` has the checkpoint's metadata, such as the WAL position for recovery. `open` lists the transactions that are
    /// prepared for two-phase commit but not finished.
    pub fn snapshot(&self, mark: CheckpointInfo, open: Vec<TxnId>) -> ShardSnapshot {
        assert!(
            self.applied_lsn.get() <= self.durable_lsn.get(),
            "a checkpoint holds only durable records"
        );
        self.forget_rebuilt_parts();
        let (segments, next_segment) = self.log.borrow().snapshot();
        let mut dropping = self.dropping.borrow_mut();
        dropping.retain(|table| table.strong_count() > 0);
        let dropped: Vec<_> = dropping.iter().filter_map(Weak::upgrade).collect();
        let live = self.tables();
        let tables = live.iter().chain(&dropped).map(|t| t.snapshot());
        ShardSnapshot {
            lsn: self.applied_lsn.get(),
            open,
            segments,
            next_segment,
            tables: tables.collect(),
            mark,
        }
    }

    /// Returns the sequence number of the last checkpoint, and the WAL position at which recovery from it starts.
    pub fn last_checkpoint(&self) -> (u64, Option<(ChainId, Position)>) {
        (self.store.sequence.get(), self.store.replay_from.get())
    }

    /// Returns the size of the shard's file in bytes, and how many of these bytes are free.
    pub fn store_bytes(&self) -> (u64, u64) {
        let file = self.store.file.borrow();
        file.as_ref().map_or((0, 0), |f| f.bytes())
    }

    /// The bytes of the shard's file that the next checkpoint frees.
    pub fn pending_free_bytes(&self) -> u64 {
        let file = self.store.file.borrow();
        file.as_ref().map_or(0, |file| file.pending_free_bytes())
    }

    /// The shard's file, made when there is none.
    async fn store_file(&self, io: &Rc<IoHandle>, dir: &Path) -> Result<Rc<StoreFile>> {
        if let Some(file) = &*self.store.file.borrow() {
            return Ok(file.clone());
        }
        let file = Rc::new(StoreFile::create(io, dir, self.id).await?);
        *self.store.file.borrow_mut() = Some(file.clone());
        Ok(file)
    }

    /// Empties an index, so that startup rebuilds it from the rows.
    pub fn reset_index(&self, table: &Table, id: IndexId) {
        Rc::make_mut(&mut self.store.parts.borrow_mut()).remove(&id);
        table.reset_index(id);
    }

    /// Writes dirty pages to the shard's file between checkpoints, so that they can be evicted.
    ///
    /// It is safe to call while a commit is half applied. The pages go to free blocks, which recovery ignores until the
    /// next checkpoint. Fails with the same errors as a checkpoint.
    pub async fn write_out(&self, io: &Rc<IoHandle>, dir: &Path, budget: &Budget) -> Result<()> {
        let _writing = self.store.begin_writing().await;
        let file = self.store_file(io, dir).await?;
        free(&file, &file.take_unnamed(), budget).await;
        let mut writer = ExtentWriter::new(&file, budget);
        let (segments, _) = self.log.borrow().snapshot();
        writer.put_pages(&segments).await?;
        for table in self.tables() {
            let keys = table.pages.borrow().snapshot();
            writer.put_pages(&keys.0).await?;
            if let Some(columns) = table
                .columns
                .as_ref()
                .map(|columns| columns.borrow().snapshot())
            {
                writer.put_pages(&columns.parts).await?;
            }
            for index in table.indexes() {
                let pages = index.method.borrow().pages().save();
                writer.put_pages(&pages).await?;
            }
        }
        writer.flush().await
    }

    /// Writes `snapshot` as the shard's new checkpoint, and returns the number of bytes written.
    ///
    /// `held` returns the number of the newest checkpoint that a backup may be reading. Its disk space is kept. `is_at_rest`
    /// returns true if nothing has been logged for a while. More free space is then returned to the file system.
    ///
    /// Fails with 53100 if the disk is full, and with 58030 on an I/O error. The previous checkpoint then stays valid.
    pub async fn write_checkpoint(
        &self,
        snapshot: ShardSnapshot,
        io: &Rc<IoHandle>,
        dir: &Path,
        budget: &Budget,
        held: impl Fn() -> Option<u64>,
        is_at_rest: impl Fn() -> bool,
    ) -> Result<u64> {
        assert!(
            snapshot.lsn <= self.applied_lsn.get(),
            "the snapshot is of this shard's past"
        );
        let _writing = self.store.begin_writing().await;
        let file = self.store_file(io, dir).await?;
        file.note_held(held(), self.store.sequence.get());
        let freed = file.take_pending_free();
        let written = self.write_extents(&file, &snapshot, budget).await;
        drop(snapshot);
        match written {
            Ok(bytes) => {
                free(&file, &file.without_held(freed, held()), budget).await;
                file.give_back(budget, is_at_rest()).await;
                Ok(bytes)
            }
            Err(failure) => {
                file.put_back(freed);
                Err(failure)
            }
        }
    }

    async fn write_extents(
        &self,
        file: &StoreFile,
        snapshot: &ShardSnapshot,
        budget: &Budget,
    ) -> Result<u64> {
        let mut writer = ExtentWriter::new(file, budget);
        let old = self.store.parts.borrow().clone();
        let mut parts = Parts::new();
        let manifest = write_manifest(&mut writer, snapshot, &old, &mut parts).await?;
        self.write_root(file, snapshot, &manifest).await?;
        *self.store.parts.borrow_mut() = Rc::new(parts);
        *self.store.manifest.borrow_mut() = manifest;
        Ok(writer.written())
    }

    async fn write_root(
        &self,
        file: &StoreFile,
        snapshot: &ShardSnapshot,
        manifest: &[OwnedExtent],
    ) -> Result<()> {
        assert!(
            self.store.is_written_to.get(),
            "a root is written under the write guard"
        );
        assert!(!manifest.is_empty(), "a root names a manifest");
        let mark = &snapshot.mark;
        let sequence = self.store.sequence.get() + 1;
        let root = Root {
            database: mark.database,
            shard: self.id,
            sequence,
            lsn: snapshot.lsn,
            clock: mark.clock,
            chain: mark.chain,
            from: mark.from,
            manifest: manifest.iter().map(OwnedExtent::extent).collect(),
        };
        let root = root.encode()?;
        debug_assert!(
            Root::decode(&root, mark.database, self.id)
                .is_some_and(|read| read.lsn == snapshot.lsn),
            "a root reads back"
        );
        file.sync().await?;
        if sequence == 1 {
            file.add_to_inventory().await?;
        }
        file.write_root(sequence, &root).await?;
        self.store.sequence.set(sequence);
        self.store.replay_from.set(Some((mark.chain, mark.from)));
        Ok(())
    }
}

async fn free(file: &StoreFile, extents: &[Extent], budget: &Budget) {
    for extents in extents.chunks(FREED_AT_A_TIME) {
        file.free(extents);
        if !budget.spend(FREED_AT_A_TIME as u32 * FREE_UNITS) {
            budget.turn().await;
        }
    }
}

async fn write_manifest(
    writer: &mut ExtentWriter<'_>,
    snapshot: &ShardSnapshot,
    old: &Parts,
    parts: &mut Parts,
) -> Result<Vec<OwnedExtent>> {
    let mut manifest = Manifest {
        open: snapshot.open.clone(),
        segments: writer.put_pages(&snapshot.segments).await?,
        next_segment: snapshot.next_segment,
        tables: Vec::new(),
    };
    for table in &snapshot.tables {
        if let Some(entry) = &table.unloaded {
            manifest.tables.push(TableEntry {
                collection: table.collection.clone(),
                emit: table.emit,
                set_aside: table.set_aside.clone(),
                ..TableEntry::clone(entry)
            });
            continue;
        }
        let mut indexes = Vec::new();
        for (definition, index_snapshot, pages) in &table.indexes {
            // Those of an index that is being built are written only to leave memory.
            let pages = writer.put_pages(pages).await?;
            let kept = parts.entry(definition.id).or_default();
            let index_snapshot = match index_snapshot {
                Some(index_snapshot) => Some(
                    write_index_snapshot(
                        writer,
                        index_snapshot,
                        pages,
                        old.get(&definition.id),
                        kept,
                    )
                    .await?,
                ),
                None => None,
            };
            indexes.push(IndexEntry {
                definition: definition.clone(),
                index_snapshot,
            });
        }
        for pages in &table.copies {
            writer.put_pages(pages).await?;
        }
        let columns = match &table.columns {
            None => None,
            Some(columns) => Some(ColumnsEntry {
                heads: writer.put_pages(&columns.heads).await?,
                parts: writer.put_pages(&columns.parts).await?,
                next: columns.next,
            }),
        };
        manifest.tables.push(TableEntry {
            columns,
            collection: table.collection.clone(),
            emit: table.emit,
            dropped: table.dropped,
            set_aside: table.set_aside.clone(),
            next_id: table.next_id,
            keys_root: table.keys.0.0,
            keys_len: table.keys.1 as u64,
            pages: writer.put_pages(&table.pages.0).await?,
            locations: writer.put_pages(&table.locations).await?,
            indexes,
        });
    }
    debug_assert!(
        Manifest::decode(&manifest.encode()).is_ok(),
        "a manifest reads back"
    );
    let stored = writer.put_all(&manifest.encode()).await?;
    writer.flush().await?;
    Ok(stored)
}

async fn write_index_snapshot(
    writer: &mut ExtentWriter<'_>,
    index_snapshot: &IndexSnapshot,
    pages: Vec<(u32, Extent)>,
    old: Option<&HashMap<u64, Rc<Vec<OwnedExtent>>>>,
    kept: &mut HashMap<u64, Rc<Vec<OwnedExtent>>>,
) -> Result<SnapshotEntry> {
    assert!(
        index_snapshot.header.len() <= SNAPSHOT_HEADER_BYTES_MAX,
        "an index snapshot has a short header"
    );
    let header = index_snapshot.header.clone();
    #[cfg(test)]
    let header = crate::index::snapshot::of_other_version(header);
    let (mut entries, mut bytes) = (Vec::new(), Vec::new());
    for part in &index_snapshot.parts {
        let id = part.id;
        let stored = match old.and_then(|o| o.get(&id)) {
            Some(stored) => stored.clone(),
            None => Rc::new(write_part(writer, part, &mut bytes).await?),
        };
        entries.push((id, stored.iter().map(OwnedExtent::extent).collect()));
        let new = kept.insert(id, stored).is_none();
        assert!(new, "parts of an index snapshot have different ids");
        if !writer.budget().spend(1) {
            writer.budget().turn().await;
        }
    }
    Ok(SnapshotEntry {
        header,
        pages: Some(pages),
        parts: entries,
    })
}

/// `bytes` is room that is kept from part to part.
async fn write_part(
    writer: &mut ExtentWriter<'_>,
    part: &SnapshotPart,
    bytes: &mut Vec<u8>,
) -> Result<Vec<OwnedExtent>> {
    let (mut cursor, mut stored) = (0, Vec::new());
    bytes.clear();
    loop {
        let budget = writer.budget();
        let more = budget
            .drive(|turn| step::poll(turn, || part.write(&mut cursor, bytes, PART_BYTES, budget)));
        let more = more.await?;
        if bytes.len() >= PART_BYTES || !more && !bytes.is_empty() {
            stored.extend(writer.put_all(bytes).await?);
            bytes.clear();
        }
        if !more {
            return Ok(stored);
        }
    }
}
