//! Point-in-time restore: makes the files of a data directory from a backup.
//!
//! The checkpoints are copied unchanged. In the log, records of later commits become void, and
//! outcomes of later transactions become aborts. All records keep their positions and LSNs, so
//! recovery needs no special case.
//!
//! Log from before the checkpoints is restored too, as far as change streams retain it.
//!
//! The restored database gets a new id. Its history differs from here on, so its logs and backups
//! must not be mistaken for those of the original.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::Path;
use std::rc::Rc;

use nodedb_types::datetime::format_timestamptz;
use nodedb_types::{CommitTs, Failure, Result, ShardId, SqlState};

use super::contents::{Base, CONTENTS, Contents, Name, Sum};
use super::damaged;
use super::file::{self, NewFile, Reader, compare};
use super::make::put_root;
use crate::inventory;
use crate::io::{Create, FileId, IoHandle, OpenMode};
use crate::shard::manifest::{Manifest, Root};
use crate::store::extent::BLOCK_BYTES;
use crate::store::file::{OpenFile, open_dir as open_store, path as shard_path};
use crate::wal::codec::{FRAME_ALIGNMENT, FrameHeader, revise_frame};
use crate::wal::{ChainId, Position, RecordHeader, RecordKind, open_dir as open_wal, segment_name};

/// A backup that is to be restored.
pub struct Backup<'a> {
    io: &'a Rc<IoHandle>,
    dir: &'a Path,
    contents: Contents,
}

/// Where the restored part of each chain begins.
type ChainStarts = BTreeMap<ChainId, Position>;

impl<'a> Backup<'a> {
    /// Opens a backup by reading its list of contents. Fails with 55000 if the directory holds no complete backup.
    pub async fn open(io: &'a Rc<IoHandle>, dir: &'a Path) -> Result<Backup<'a>> {
        let list = dir.join(CONTENTS);
        let Some(bytes) = file::read(io, &list).await? else {
            let message = format!(
                "{} is not a backup, or the backup is incomplete",
                dir.display()
            );
            return Err(Failure::new(
                SqlState::ObjectNotInPrerequisiteState,
                message,
            ));
        };
        let contents = Contents::decode(&list, &bytes)?;
        Ok(Backup { io, dir, contents })
    }

    /// The earliest and the latest point in time that the backup can be restored to.
    pub fn range(&self) -> Result<(CommitTs, CommitTs)> {
        let range = self.contents.range();
        range.ok_or_else(|| damaged(self.dir, "the backup contains no checkpoint"))
    }

    /// Reads the manifest of the data directory that was backed up.
    pub async fn manifest(&self) -> Result<Vec<u8>> {
        let (path, sum) = self.listed(Name::Manifest)?;
        file::read_listed(self.io, &path, sum).await
    }

    /// Returns the newest base backup from which replaying the WAL can reach the time `moment`. Fails with 22023 if there
    /// is none.
    pub fn base_for(&self, moment: CommitTs) -> Result<Base> {
        self.contents.base_for(moment).ok_or_else(|| {
            let range =
                |(since, until)| format!("from {} to {}", with_time(since), with_time(until));
            let ranges: Vec<String> = self.contents.ranges().into_iter().map(range).collect();
            let message = "the backup does not cover the requested point in time";
            Failure::new(SqlState::InvalidParameterValue, message).with_detail(format!(
                "The backup covers the time {}.",
                ranges.join(", and ")
            ))
        })
    }

    /// Restores the backup into `data_dir`, with all commits up to the timestamp `until`. It creates the folders `store`,
    /// `wal` and `inventory`. `database` is the id of the new data directory, which is written into the restored files.
    pub async fn restore(
        &self,
        data_dir: &Path,
        shards: u16,
        database: u64,
        until: CommitTs,
    ) -> Result<()> {
        let base = self.base_for(until)?;
        assert!(base.since <= until, "the base holds no later commit");
        let store = open_store(self.io, data_dir).await?;
        inventory::create(self.io, data_dir).await?;
        let mut needed = ChainStarts::new();
        let mut retention_bytes = 0;
        for shard in (0..shards).map(ShardId) {
            let to = shard_path(&store, shard);
            let root = self.restore_shard(base, shard, &to, database).await?;
            inventory::add(self.io, &to).await?;
            let from = needed.entry(root.chain).or_insert(root.from);
            *from = root.from.min(*from);
            // Every collection has a table in every shard.
            if shard == ShardId::CATALOG {
                retention_bytes = stream_retention(self.io, &to, &root).await?;
            }
        }
        self.add_stream_log(base, retention_bytes, &mut needed);
        self.io.sync_dir(store).await?;
        let wal = open_wal(self.io, data_dir).await?;
        self.restore_log(base, &needed, &wal, database, until)
            .await?;
        Ok(self.io.sync_dir(wal).await?)
    }

    fn listed(&self, name: Name) -> Result<(std::path::PathBuf, Sum)> {
        let path = self.dir.join(name.to_string());
        let sum = self.contents.files.get(&name).copied();
        let sum = sum.ok_or_else(|| damaged(&path, "the backup does not list the file"))?;
        Ok((path, sum))
    }

    /// Copies a shard's file; gives its root.
    async fn restore_shard(
        &self,
        base: Base,
        shard: ShardId,
        to: &Path,
        database: u64,
    ) -> Result<Root> {
        let name = Name::Shard {
            base: base.number,
            shard,
        };
        let (path, sum) = self.listed(name)?;
        let reader = Reader::open(self.io, &path).await?;
        let mut reader = reader.ok_or_else(|| damaged(&path, "the file is missing"))?;
        let mut file = NewFile::create(self.io, to).await?;
        let (mut found, mut root) = (Sum { bytes: 0, crc: 0 }, None);
        loop {
            let bytes = reader.next().await?;
            if bytes.is_empty() {
                break;
            }
            found.add(bytes);
            if root.is_none() {
                let blocks = [0, 1].map(|n| {
                    let block = bytes.get(n * BLOCK_BYTES..(n + 1) * BLOCK_BYTES);
                    block.unwrap_or_default().to_vec()
                });
                let old = Root::newest(&blocks, self.contents.database, shard);
                let old =
                    old.ok_or_else(|| damaged(&path, "the file has no valid checkpoint header"))?;
                put_root(
                    bytes,
                    &Root {
                        database,
                        ..old.clone()
                    },
                )?;
                root = Some(old);
            }
            file.put(bytes).await?;
        }
        reader.close().await?;
        compare(&path, sum, found)?;
        file.finish().await?;
        root.ok_or_else(|| damaged(&path, "the file is empty"))
    }

    /// Extends `needed` back over the newest `retention_bytes` of log before the checkpoints. As in
    /// a running node, a segment is left out only if that much certainly came after it: in its own
    /// chain, or in chains of later starts.
    fn add_stream_log(&self, base: Base, retention_bytes: u64, needed: &mut ChainStarts) {
        let epoch = needed.keys().map(|chain| chain.epoch).max();
        let mut segments: BTreeMap<(ChainId, u32), u64> = BTreeMap::new();
        for (&name, sum) in &self.contents.files {
            if let Name::Log { run, chain, from } = name
                && run == base.run
                && Some(chain.epoch) <= epoch
                && needed
                    .get(&chain)
                    .is_none_or(|first| from.segment() < first.segment())
            {
                *segments.entry((chain, from.segment())).or_default() += sum.bytes;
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

    async fn restore_log(
        &self,
        base: Base,
        needed: &ChainStarts,
        wal: &Path,
        database: u64,
        until: CommitTs,
    ) -> Result<()> {
        let mut segment: Option<Segment> = None;
        let mut chains_left: Vec<ChainId> = needed.keys().copied().collect();
        for (&name, &sum) in &self.contents.files {
            let Name::Log { run, chain, from } = name else {
                continue;
            };
            // Chains of later starts are needed whole, other chains only if they are listed.
            let first = needed.get(&chain).map(|from| from.segment());
            let is_later = needed.keys().all(|known| known.epoch < chain.epoch);
            let is_needed = is_later || first.is_some_and(|first| from.segment() >= first);
            if run != base.run || !is_needed {
                continue;
            }
            chains_left.retain(|left| *left != chain);
            let path = self.dir.join(name.to_string());
            let mut bytes = file::read_listed(self.io, &path, sum).await?;
            cut(&path, &mut bytes, from, database, until)?;
            let is_same = |s: &mut Segment| s.chain == chain && s.number == from.segment();
            let mut open = match segment.take_if(is_same) {
                Some(open) => open,
                None => {
                    if let Some(over) = segment.take() {
                        over.finish(self.io).await?;
                    }
                    Segment::create(self.io, wal, chain, from.segment()).await?
                }
            };
            if open.end != u64::from(from.offset()) {
                return Err(damaged(&path, "the preceding part of the log is missing"));
            }
            open.put(self.io, &bytes).await?;
            segment = Some(open);
        }
        if let Some(over) = segment {
            over.finish(self.io).await?;
        }
        match chains_left.first() {
            None => Ok(()),
            Some(chain) => Err(damaged(self.dir, format!("the log {chain} is missing"))),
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

/// A segment of the log that is being put together.
struct Segment {
    chain: ChainId,
    number: u32,
    file: FileId,
    end: u64,
}

impl Segment {
    async fn create(io: &IoHandle, wal: &Path, chain: ChainId, number: u32) -> Result<Segment> {
        let mode = OpenMode {
            create: Create::New,
            ..OpenMode::WRITE
        };
        let path = wal.join(segment_name(chain, number));
        let file = io.open(&*path, mode).await?;
        // No start looks at the entry before the manifest is written.
        inventory::add(io, &path).await?;
        Ok(Segment {
            chain,
            number,
            file,
            end: 0,
        })
    }

    async fn put(&mut self, io: &IoHandle, bytes: &[u8]) -> Result<()> {
        assert!(
            bytes.len().is_multiple_of(FRAME_ALIGNMENT),
            "the frames were checked when they were cut"
        );
        for part in bytes.chunks(file::WINDOW_BYTES) {
            let mut buf = io.buffer(part.len());
            buf.copy_from_slice(part);
            let (written, buf) = io.write(self.file, self.end, buf).await;
            io.recycle(buf);
            written?;
            self.end += part.len() as u64;
        }
        Ok(())
    }

    async fn finish(self, io: &IoHandle) -> Result<()> {
        io.sync(self.file).await?;
        Ok(io.close(self.file).await?)
    }
}

/// A commit timestamp with the time at which it was given.
fn with_time(commit: CommitTs) -> String {
    let mut text = format!("commit {commit} at ");
    format_timestamptz(commit.unix_ms() as i64 * 1000, &mut text);
    text
}

/// Takes back what was committed after `until` from frames of the log, which begin at `from`.
fn cut(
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
