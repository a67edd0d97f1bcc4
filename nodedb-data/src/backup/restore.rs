//! Point-in-time restore: makes the files of a data directory from a backup.
//!
//! The checkpoints are copied unchanged. In the log, records of later commits become void, and
//! outcomes of later transactions become aborts. All records keep their positions and LSNs, so
//! recovery needs no special case.
//!
//! Log from before the checkpoints is restored too, as far as change streams retain it. What the base lacks of that log is
//! a gap in the restored directory (W5).
//!
//! The restored database gets a new id. Its history differs from here on, so its logs and backups
//! must not be mistaken for those of the original.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_types::{CommitTs, Failure, Result, ShardId};

use super::contents::{Base, Contents, Listed, LogFile, LogPart};
use super::damaged;
use super::file::{self, NewFile};
use super::log::read_frames;
use super::make::put_root;
use super::name::Name;
use super::objects::{self, Objects, find_unlisted, read_contents, read_pieces, read_sublist};
use crate::inventory;
use crate::io::{Create, IoHandle, OpenMode};
use crate::shard::manifest::{Manifest, Root};
use crate::store::extent::BLOCK_BYTES;
use crate::store::file::{OpenFile, open_dir as open_store, path as shard_path};
use crate::verify::{self, Depth, Directory};
use crate::wal::codec::{FRAME_ALIGNMENT, FrameHeader, revise_frame};
use crate::wal::retained::note_left_out;
use crate::wal::{ChainId, Position, RecordHeader, RecordKind, open_dir as open_wal, segment_name};

/// A backup that is to be restored.
pub struct Backup {
    pub objects: Arc<dyn Objects>,
    pub contents: Contents,
    /// Why one of the two main lists is not used.
    pub problem: Option<Failure>,
    /// The error if later backups may have been made than `contents` knows.
    pub outdated: Option<Failure>,
}

/// Where the restored part of each chain begins.
type ChainStarts = BTreeMap<ChainId, Position>;

impl Backup {
    /// Opens a backup by reading its main list. Returns `None` if there is no complete backup.
    pub fn open(objects: Arc<dyn Objects>) -> Result<Option<Backup>> {
        let names = objects.list()?;
        let Some(list) = read_contents(&*objects)? else {
            return find_unlisted(&*objects, &names, 1)?.map_or(Ok(None), Err);
        };
        // An unfinished backup leaves files with the next number. Without a second list, it may have been a complete one.
        let sequence_max = list.contents.sequence + u64::from(list.problem.is_none());
        Ok(Some(Backup {
            outdated: find_unlisted(&*objects, &names, sequence_max)?,
            objects,
            contents: list.contents,
            problem: list.problem,
        }))
    }

    /// Reads the manifest of the data directory that was backed up.
    pub fn manifest(&self) -> Result<Vec<u8>> {
        let file = self.contents.manifest();
        let file =
            file.ok_or_else(|| damaged(self.objects.location(), "the backup has no manifest"))?;
        objects::read(&*self.objects, file)
    }

    /// Reads the list of the tables that were cold at the newest moment. It is empty if there were none.
    pub fn cold_tables(&self) -> Result<Vec<u8>> {
        let file = self.contents.cold_tables();
        file.map_or(Ok(Vec::new()), |file| objects::read(&*self.objects, file))
    }

    /// Restores the backup into `data_dir`, with all commits up to the timestamp `until`. It creates the folders `store`,
    /// `wal` and `inventory` and the file `synced`, and verifies them.
    /// `database` is the id of the new data directory, which is written into the restored files.
    /// Panics unless `base` covers `until`.
    pub async fn restore(
        &self,
        io: &Rc<IoHandle>,
        data_dir: &Path,
        shards: u16,
        database: u64,
        base: Base,
        until: CommitTs,
    ) -> Result<()> {
        assert!(
            self.contents.bases_for(until).any(|own| own == base),
            "the moment is covered"
        );
        assert!(base.since <= until, "the base holds no later commit");
        let (files, log) = files_for(&*self.objects, &self.contents, base, until)?;
        let store = open_store(io, data_dir).await?;
        inventory::create(io, data_dir).await?;
        let mut needed = ChainStarts::new();
        let mut retention_bytes = 0;
        for shard in (0..shards).map(ShardId) {
            let to = shard_path(&store, shard);
            let root = self.restore_shard(io, &files, shard, &to, database).await?;
            inventory::add(io, &to).await?;
            let from = needed.entry(root.chain).or_insert(root.from);
            *from = root.from.min(*from);
            // Every collection has a table in every shard.
            if shard == ShardId::CATALOG {
                retention_bytes = stream_retention(io, &to, &root).await?;
            }
        }
        add_stream_log(&log, retention_bytes, &mut needed);
        io.sync_dir(store).await?;
        let wal = open_wal(io, data_dir).await?;
        self.restore_log(io, &log, &needed, &wal, database, until)
            .await?;
        io.sync_dir(wal).await?;
        if let Some(list) = base.list {
            let gaps = read_sublist(&*self.objects, list)?.gaps;
            note_left_out(io, data_dir, &gaps).await?;
        }
        let directory = Directory {
            path: data_dir.to_owned(),
            database,
            shards,
            is_replica: false,
            has_synced: true,
        };
        verify::finish_new(io, directory, Depth::Pages).await
    }

    /// Puts a shard's file together from its pieces among `files`, and returns its root.
    async fn restore_shard(
        &self,
        io: &Rc<IoHandle>,
        files: &[Listed],
        shard: ShardId,
        to: &Path,
        database: u64,
    ) -> Result<Root> {
        let without_root = || {
            let what = format!("shard {shard} has no valid checkpoint header");
            damaged(self.objects.location(), what)
        };
        let is_own =
            |file: &&Listed| matches!(file.name, Name::Shard { shard: of, .. } if of == shard);
        let (mut file, mut root) = (NewFile::create(io, to).await?, None);
        let pieces = files.iter().filter(is_own);
        for bytes in pieces.flat_map(|piece| read_pieces(&*self.objects, *piece)) {
            let mut bytes = bytes?;
            if root.is_none() {
                let blocks = [0, 1].map(|n| {
                    let block = bytes.get(n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES);
                    block.unwrap_or_default().to_vec()
                });
                let old = Root::newest(&blocks, self.contents.database, shard);
                let old = old.ok_or_else(without_root)?;
                put_root(&mut bytes, root.insert(Root { database, ..old }))?;
            }
            file.put(&bytes).await?;
        }
        file.pad(0).await?;
        file.finish().await?;
        root.ok_or_else(without_root)
    }

    async fn restore_log(
        &self,
        io: &IoHandle,
        log: &[LogFile],
        needed: &ChainStarts,
        wal: &Path,
        database: u64,
        until: CommitTs,
    ) -> Result<()> {
        // Chains of later starts are needed whole, other chains only if they are listed.
        let is_needed = |part: &LogPart| match needed.get(&part.chain) {
            Some(first) => part.from.segment() >= first.segment(),
            None => needed.keys().all(|known| known.epoch < part.chain.epoch),
        };
        let mut segments: BTreeMap<ChainId, Segment> = BTreeMap::new();
        for log in log.iter().filter(|log| log.parts.iter().any(is_needed)) {
            let path = self.objects.location().join(log.file.file_name());
            let (mut frames, mut at) = (read_frames(&*self.objects, log)?, 0);
            for part in &log.parts {
                let bytes = &mut frames[at..][..part.bytes as usize];
                at += bytes.len();
                let (chain, number) = (part.chain, part.from.segment());
                // The log of the run overlaps with the base's own copy.
                let end = segments.get(&chain).map(|open| open.end);
                if !is_needed(part) || end >= Some(part.end()) {
                    continue;
                }
                cut(&path, bytes, part.from, database, until)?;
                if end.map(Position::segment) != Some(number) {
                    let next = Segment::create(io, wal, chain, number).await?;
                    if let Some(over) = segments.insert(chain, next) {
                        over.finish(io).await?;
                    }
                }
                let open = segments.get_mut(&chain).expect("it was created");
                let Some(known) = open.end.offset().checked_sub(part.from.offset()) else {
                    return Err(damaged(&path, "the preceding part of the log is missing"));
                };
                open.put(io, &bytes[known as usize..]).await?;
                assert_eq!(open.end, part.end(), "frames keep their positions");
            }
        }
        if let Some(chain) = needed.keys().find(|chain| !segments.contains_key(*chain)) {
            return Err(damaged(
                self.objects.location(),
                format!("the log {chain} is missing"),
            ));
        }
        for last in segments.into_values() {
            last.finish(io).await?;
        }
        Ok(())
    }
}

/// Returns the pieces of a base's shards, and the log files that bring the base to `until`, in their order.
pub(super) fn files_for(
    objects: &dyn Objects,
    contents: &Contents,
    base: Base,
    until: CommitTs,
) -> Result<(Vec<Listed>, Vec<LogFile>)> {
    let (mut files, mut log) = match base.list {
        Some(list) => read_sublist(objects, list).map(|own| (own.files, own.log))?,
        None => (contents.files.clone(), Vec::new()),
    };
    files.retain(|file| file.name.base() == Some(base.number));
    let is_within =
        |file: Listed, after: CommitTs| file.name.sequence() >= base.sequence && after < until;
    let is_needed = |log: &LogFile| log.run == base.run && is_within(log.file, log.after);
    for list in &contents.log_lists {
        if is_within(list.file, list.after) {
            let listed = read_sublist(objects, list.file)?.log;
            log.extend(listed.into_iter().filter(is_needed));
        }
    }
    log.extend(contents.log.iter().filter(|log| is_needed(log)).cloned());
    Ok((files, log))
}

/// Extends `needed` back over the newest `retention_bytes` of log before the checkpoints. As in
/// a running node, a segment is left out only if that much certainly came after it: in its own
/// chain, or in chains of later starts.
fn add_stream_log(log: &[LogFile], retention_bytes: u64, needed: &mut ChainStarts) {
    let epoch = needed.keys().map(|chain| chain.epoch).max();
    let mut segments: BTreeMap<(ChainId, u32), u64> = BTreeMap::new();
    // Only the base's own copy, and the files of version 1, have the beginnings of these segments.
    let whole = log.iter().filter(|log| log.file.name.sequence() == 0);
    for &LogPart { chain, from, bytes } in whole.flat_map(|log| &log.parts) {
        let first = needed.get(&chain);
        if Some(chain.epoch) <= epoch && first.is_none_or(|first| from.segment() < first.segment())
        {
            *segments.entry((chain, from.segment())).or_default() += u64::from(bytes);
        }
    }
    let mut kept: BTreeMap<ChainId, u64> = BTreeMap::new();
    for (&(chain, segment), bytes) in segments.iter().rev() {
        let later = kept
            .iter()
            .filter(|(id, _)| **id == chain || id.epoch > chain.epoch);
        if later.map(|(_, bytes)| bytes).sum::<u64>() < retention_bytes {
            *kept.entry(chain).or_default() += bytes;
            needed.insert(chain, Position::new(segment, 0));
        }
    }
}

/// Returns the largest WAL retention setting, in bytes, among the change streams recorded in a shard's checkpoint.
pub(super) async fn stream_retention(io: &Rc<IoHandle>, path: &Path, root: &Root) -> Result<u64> {
    let file = OpenFile::open(io, path, root.shard).await?;
    let mut bytes = Vec::new();
    for &extent in &root.manifest {
        bytes.extend_from_slice(&file.read(extent).await?[..extent.bytes as usize]);
    }
    file.close().await?;
    let tables = Manifest::decode(&bytes)?.tables;
    let kept = tables.iter().filter_map(|table| table.emit).max();
    Ok(kept.map_or(0, NonZeroU64::get))
}

/// A segment of the log that is being put together. Its file is open only during a write, because a run may have thousands
/// of chains.
pub(super) struct Segment {
    path: PathBuf,
    pub end: Position,
}

impl Segment {
    pub async fn create(io: &IoHandle, wal: &Path, chain: ChainId, number: u32) -> Result<Segment> {
        let mode = OpenMode {
            create: Create::New,
            ..OpenMode::WRITE
        };
        let path = wal.join(segment_name(chain, number));
        let file = io.open(&*path, mode).await?;
        io.close(file).await?;
        // No start looks at the entry before the manifest is written.
        inventory::add(io, &path).await?;
        let end = Position::new(number, 0);
        Ok(Segment { path, end })
    }

    pub async fn put(&mut self, io: &IoHandle, bytes: &[u8]) -> Result<()> {
        assert!(
            bytes.len().is_multiple_of(FRAME_ALIGNMENT),
            "the frames were checked when they were cut"
        );
        let file = io.open(&*self.path, OpenMode::WRITE).await?;
        for part in bytes.chunks(file::WINDOW_BYTES) {
            let mut buf = io.buffer(part.len());
            buf.copy_from_slice(part);
            let (written, buf) = io.write(file, u64::from(self.end.offset()), buf).await;
            io.recycle(buf);
            written?;
            self.end = Position::new(self.end.segment(), self.end.offset() + part.len() as u32);
        }
        Ok(io.close(file).await?)
    }

    pub async fn finish(self, io: &IoHandle) -> Result<()> {
        assert!(self.end.offset() > 0, "a restored segment has frames");
        let file = io.open(&*self.path, OpenMode::WRITE).await?;
        io.sync(file).await?;
        Ok(io.close(file).await?)
    }
}

/// Takes back what was committed after `until` from frames of the log, which begin at `from`.
pub(crate) fn cut(
    path: &Path,
    bytes: &mut [u8],
    from: Position,
    database: u64,
    until: CommitTs,
) -> Result<()> {
    let kind = |header: &RecordHeader| match header.kind {
        kind if header.commit_ts <= until => kind,
        RecordKind::Rows | RecordKind::Prepare | RecordKind::Decision | RecordKind::Schema => {
            RecordKind::Void
        }
        RecordKind::Decided => RecordKind::Abort,
        kind => kind,
    };
    let mut at = 0;
    while at < bytes.len() {
        let header = revise_frame(&mut bytes[at..], database, kind);
        let place = Position::new(from.segment(), from.offset() + at as u32);
        let header = header.filter(|header| header.position == place);
        let header = header.ok_or_else(|| damaged(path, format!("no frame at byte {at}")))?;
        debug_assert!(
            FrameHeader::parse(&bytes[at..]).is_some_and(|revised| revised.database == database),
            "the frame belongs to the new database"
        );
        at += header.frame_bytes();
    }
    Ok(())
}
