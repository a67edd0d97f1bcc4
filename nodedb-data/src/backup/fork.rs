//! Makes the files of a fork: a base and its restore in one step, without a backup in between (F1).
//!
//! 1. The checkpoints and the log are held as for a base.
//! 2. The log is written to the new directory, and cut at the fork's timestamp as in a restore. If much log is retained
//!    that checkpoints have passed, only the part that consumers need is copied.
//! 3. Each shard's file shares its blocks with the source if the file system can, and is copied otherwise. No page is
//!    checked here, because that would read everything. The fork checks each page when it reads it.
//!
//! Segments of the log are never shared: a commit must be able to overwrite them without new space.

use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;

use nodedb_types::{CommitTs, Result, ShardId};

use super::base::{self, HeldBase};
use super::file::{UNSYNCED_BYTES_MAX, WINDOW_BYTES};
use super::log::{FrameSink, LogCopy};
use super::make::{Cores, Cut, Source, put_root};
use super::restore::{Segment, cut, stream_retention};
use super::{Wanted, damaged};
use crate::inventory;
use crate::io::{FileId, IoHandle, OpenMode};
use crate::shard::manifest::Root;
use crate::store::extent::BLOCK_BYTES;
use crate::store::file::{open_dir as open_store, path as shard_path};
use crate::verify::{self, Depth, Directory};
use crate::wal::retained::{CONSUMED_BYTES_KEPT, note_left_out};
use crate::wal::{ChainId, Frame, open_dir as open_wal, scan_chains};

/// A fork copies all retained log up to this size, also if no consumer needs it.
const COPIED_LOG_BYTES_MAX: u64 = 64 << 20;

/// The source and the destination of a fork.
pub struct ForkTask<'a> {
    pub source: &'a Source,
    pub cores: &'a dyn Cores,
    pub cancelled: &'a AtomicBool,
    pub wanted: Wanted<'a>,
    /// The new data directory, which must be empty.
    pub target: &'a Path,
    /// The id of the new data directory.
    pub database: u64,
    /// Returns how many of the newest bytes of all logs the consumers of the fork may still read, or `None` if they may
    /// need all retained log. It is called after the fork's timestamp has been taken.
    pub unread_bytes: &'a dyn Fn() -> Option<u64>,
    /// Makes the second file, which is empty, share the blocks of the first one up to the given length. Returns the length
    /// of the beginning that is shared, which is 0 if the file system cannot do that.
    pub share: &'a dyn Fn(&Path, &Path, u64) -> Result<u64>,
}

/// What [`make`] has made.
#[derive(Clone, Copy, Debug)]
pub struct Forked {
    pub cut: Cut,
    /// Whether most blocks of the store are shared with the source.
    pub is_cloned: bool,
}

/// Creates the folders `store`, `wal` and `inventory` and the file `synced` of a fork, with all commits up to now. After a
/// failure the caller must remove them.
pub async fn make(io: &Rc<IoHandle>, task: &ForkTask<'_>) -> Result<Forked> {
    let source = task.source;
    assert_ne!(task.database, source.database, "a fork has its own id");
    source.check_manifest(io).await?;
    inventory::create(io, task.target).await?;
    let attempt = async |avoids_damage| with_log(io, task, avoids_damage).await;
    let held = base::despite_damage(source, attempt).await?;
    drop(held.log_hold);

    let store = open_store(io, task.target).await?;
    let (mut all_bytes, mut shared_bytes) = (0, 0);
    assert_eq!(held.roots.len(), held.extents.len(), "each root is held");
    for (root, (size, hold)) in held.roots.iter().zip(held.extents) {
        // A write that has met a full disk may have left a part of a block.
        let size = size - size % BLOCK_BYTES as u64;
        let path = shard_path(&store, root.shard);
        shared_bytes += make_shard(io, task, root, size, &path).await?;
        all_bytes += size;
        drop(hold);
        inventory::add(io, &path).await?;
    }
    io.sync_dir(store).await?;
    // The holds end with the cores that know them. This fails if those have stopped, as at the end of a tenure.
    task.cores.cut(task.cancelled, true)?;

    let directory = Directory {
        path: task.target.to_owned(),
        database: task.database,
        shards: source.shards,
        is_replica: false,
        has_synced: true,
    };
    verify::finish_new(io, directory, Depth::Start).await?;
    Ok(Forked {
        cut: held.cut,
        is_cloned: shared_bytes > all_bytes / 2,
    })
}

/// Holds new checkpoints, and writes the fork's log. Returns `None` and leaves no segment if the log is damaged.
async fn with_log(
    io: &Rc<IoHandle>,
    task: &ForkTask<'_>,
    avoids_damage: bool,
) -> Result<Option<HeldBase>> {
    let source = task.source;
    let held = base::hold(io, source, task.cores, task.cancelled).await?;
    let wal = open_wal(io, task.target).await?;
    let mut log = NewLog {
        io,
        wal: &wal,
        task,
        until: held.cut.until,
        segment: None,
        frames: Vec::new(),
    };
    let mut copy = LogCopy::from_base(io, source, &held.roots);
    let catalog = source.shard_path(ShardId::CATALOG);
    let mut gaps = Some(Vec::new());
    if stream_retention(io, &catalog, &held.roots[0]).await? > 0 {
        let is_long = copy.retained_bytes().await? > COPIED_LOG_BYTES_MAX;
        match (task.unread_bytes)().filter(|_| is_long && !avoids_damage) {
            Some(bytes) => copy.reach_back(bytes + CONSUMED_BYTES_KEPT).await?,
            None => gaps = copy.copy_retained(&mut log, avoids_damage).await?,
        }
    }
    if let Some(gaps) = gaps
        && copy.extend(&mut log, &held.roots).await?
    {
        log.end_segment().await?;
        io.sync_dir(&*wal).await?;
        note_left_out(io, task.target, &gaps).await?;
        return Ok(Some(held));
    }
    for mut chain in scan_chains(io, &wal, task.database).await? {
        chain.release(io, &wal).await?;
    }
    Ok(None)
}

/// Writes frames to the segments of the fork's log. It gets one chain after the other.
struct NewLog<'a> {
    io: &'a IoHandle,
    wal: &'a Path,
    task: &'a ForkTask<'a>,
    until: CommitTs,
    /// The segment that is being written, with its chain and its number.
    segment: Option<((ChainId, u32), Segment)>,
    /// The frames of that segment that are not written yet.
    frames: Vec<u8>,
}

impl NewLog<'_> {
    async fn flush(&mut self) -> Result<()> {
        (self.task.wanted)()?;
        if let Some((_, segment)) = &mut self.segment {
            segment.put(self.io, &self.frames).await?;
        }
        self.frames.clear();
        Ok(())
    }

    async fn end_segment(&mut self) -> Result<()> {
        self.flush().await?;
        match self.segment.take() {
            Some((_, segment)) => segment.finish(self.io).await,
            None => Ok(()),
        }
    }
}

impl FrameSink for NewLog<'_> {
    async fn add(&mut self, chain: ChainId, frame: &Frame) -> Result<()> {
        let (at, mut bytes) = (frame.position(), frame.to_bytes());
        let id = (chain, at.segment());
        if self.segment.as_ref().is_none_or(|(known, _)| *known != id) {
            self.end_segment().await?;
            let segment = Segment::create(self.io, self.wal, chain, at.segment()).await?;
            self.segment = Some((id, segment));
        }
        let written = self.segment.as_ref().map_or(0, |(_, own)| own.end.offset());
        assert_eq!(
            written as usize + self.frames.len(),
            at.offset() as usize,
            "frames keep their positions"
        );
        cut(self.wal, &mut bytes, at, self.task.database, self.until)?;
        self.frames.extend_from_slice(&bytes);
        if self.frames.len() >= WINDOW_BYTES {
            self.flush().await?;
        }
        Ok(())
    }
}

/// Makes the file `to` from the first `size` bytes of a shard's file, with this root alone. Returns the shared bytes.
async fn make_shard(
    io: &IoHandle,
    task: &ForkTask<'_>,
    root: &Root,
    size: u64,
    to: &Path,
) -> Result<u64> {
    let from = task.source.shard_path(root.shard);
    let file = io.open(to, OpenMode::CREATE_NEW.direct()).await?;
    let shared = (task.share)(&from, to, size)?;
    assert!(
        shared <= size && shared.is_multiple_of(BLOCK_BYTES as u64),
        "whole blocks are shared"
    );
    copy_range(io, &from, file, shared..size, task.wanted).await?;
    let root = Root {
        database: task.database,
        ..root.clone()
    };
    let mut blocks = io.buffer(2 * BLOCK_BYTES);
    put_root(&mut blocks, &root)?;
    let (written, blocks) = io.write(file, 0, blocks).await;
    io.recycle(blocks);
    written?;
    io.sync(file).await?;
    io.close(file).await?;
    Ok(shared)
}

/// Copies a range to the same offsets of a file that has nothing there. Long runs of zeros become holes.
async fn copy_range(
    io: &IoHandle,
    from: &Path,
    to: FileId,
    range: std::ops::Range<u64>,
    wanted: Wanted<'_>,
) -> Result<()> {
    let (file, mut unsynced_bytes) = (io.open(from, OpenMode::READ.direct()).await?, 0);
    for offset in range.clone().step_by(WINDOW_BYTES) {
        wanted()?;
        let bytes = (range.end - offset).min(WINDOW_BYTES as u64);
        let (read, buf) = io.read(file, offset, io.buffer(bytes as usize)).await;
        if read? as u64 != bytes {
            return Err(damaged(from, "the file has become shorter"));
        }
        // The last piece gives the file its length.
        if offset + bytes < range.end && buf.iter().all(|byte| *byte == 0) {
            io.recycle(buf);
            continue;
        }
        let (written, buf) = io.write(to, offset, buf).await;
        io.recycle(buf);
        written?;
        unsynced_bytes += bytes;
        if unsynced_bytes >= UNSYNCED_BYTES_MAX {
            io.sync(to).await?;
            unsynced_bytes = 0;
        }
    }
    Ok(io.close(file).await?)
}
