//! Copies the write-ahead log into a backup, and continues an earlier copy.
//!
//! Frames are copied unchanged, one file for each copied part of a segment. A shard's LSNs have no
//! gaps over all chains, and every record is checked. So an incremental backup notices when records
//! are missing since the last one.

use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_types::{CoreId, Lsn, Result, ShardId};

use super::contents::{Contents, Name, Sum};
use super::file::NewFile;
use super::make::Source;
use super::{check_wanted, damaged};
use crate::io::IoHandle;
use crate::shard::manifest::Root;
use crate::wal::codec::FRAME_ALIGNMENT;
use crate::wal::{
    Chain, ChainId, ChainReader, Frame, Position, RecordKind, all_logged_ends, list_segments,
};

/// The progress of copying a gapless stretch of WAL (a run) into a backup.
pub struct LogCopy {
    pub run: u32,
    /// The position up to which each WAL chain has been copied into the backup. A chain is the log that one core writes
    /// during one run of the server. A newer chain that has no entry yet is copied from its beginning.
    pub ends: BTreeMap<ChainId, Position>,
    /// For each shard, the LSN of the last WAL record that the backup is known to cover, either by the WAL copied so far or
    /// by the checkpoints at which the copy started.
    pub lsns: BTreeMap<ShardId, Lsn>,
    /// The files that this copy has written, with their lengths and checksums.
    pub files: Vec<(Name, Sum)>,
}

/// The destination directory of a backup, with the flag that cancels the copy.
pub struct Target<'a> {
    pub io: &'a Rc<IoHandle>,
    pub dir: &'a Path,
    pub cancelled: &'a AtomicBool,
}

impl LogCopy {
    /// Prepares to continue copying the WAL from the point where an existing backup ends. `contents` is that backup's list
    /// of contents. Returns `None` if it lists no WAL to continue from.
    pub fn after(contents: &Contents) -> Option<LogCopy> {
        let run = contents.runs.last()?.number;
        let mut ends = BTreeMap::new();
        for (name, sum) in &contents.files {
            if let Name::Log {
                run: of,
                chain,
                from,
            } = name
                && *of == run
            {
                let end = Position::new(from.segment(), from.offset() + sum.bytes as u32);
                ends.entry(*chain)
                    .and_modify(|known: &mut Position| *known = end.max(*known))
                    .or_insert(end);
            }
        }
        Some(LogCopy {
            run,
            ends,
            lsns: contents.lsns.clone(),
            files: Vec::new(),
        })
    }

    /// Prepares to copy the WAL that follows a base backup, whose shard checkpoints are `roots`. Each core's WAL is copied
    /// from the first segment that recovery would read. `run` is the number of this WAL sequence within the backup.
    pub fn from_base(run: u32, roots: &[Root]) -> LogCopy {
        let mut ends = BTreeMap::new();
        for root in roots {
            let from = Position::new(root.from.segment(), 0);
            ends.entry(root.chain)
                .and_modify(|known: &mut Position| *known = from.min(*known))
                .or_insert(from);
        }
        LogCopy {
            run,
            ends,
            lsns: BTreeMap::new(),
            files: Vec::new(),
        }
    }

    /// Copies into the backup the WAL that is older than the backup's checkpoints but is still on disk. After a restore,
    /// change streams and consumers that were behind need it to catch up. Recovery does not need it, so it may have gaps.
    /// Panics if any WAL has been copied before.
    pub async fn copy_retained(&mut self, source: &Source, target: &Target<'_>) -> Result<()> {
        assert!(self.files.is_empty(), "nothing was copied before");
        let (io, wal) = (target.io, source.data_dir.join("wal"));
        let mut chains = list_segments(io, &wal).await?;
        let ends = all_logged_ends(io, &wal, source.database, &chains).await?;
        for (&id, segments) in &mut chains {
            let Some(&end) = self.ends.get(&id).or(ends.get(&id)) else {
                continue;
            };
            let mut first = end.segment();
            while first > 0 && segments.contains(&(first - 1)) {
                first -= 1;
            }
            let from = Position::new(first, 0);
            if let Some(start) = self.ends.get_mut(&id) {
                // `extend` copies it in one piece with the rest of this chain.
                *start = from;
            } else if from < end && segments.contains(&end.segment()) {
                let (segments, end) = (std::mem::take(segments), Some(end));
                let chain = Chain { id, segments, end };
                // Within one chain the records of a shard have no gaps.
                self.lsns.clear();
                if !self.copy_chain(source, target, &wal, chain, from).await? {
                    return Err(damaged(&wal, "records are missing in the log"));
                }
            }
        }
        self.lsns.clear();
        Ok(())
    }

    /// Copies into the backup the WAL that has become durable since the previous copy. Returns false if the backup's WAL
    /// would be incomplete: a needed segment has already been deleted, or the WAL ends before the checkpoints in `roots`.
    pub async fn extend(
        &mut self,
        source: &Source,
        target: &Target<'_>,
        roots: &[Root],
    ) -> Result<bool> {
        let (io, wal) = (target.io, source.data_dir.join("wal"));
        let segments = list_segments(io, &wal).await?;
        let ends = all_logged_ends(io, &wal, source.database, &segments).await?;
        let last_epoch = self.ends.keys().map(|chain| chain.epoch).max().unwrap_or(0);
        for (id, mut segments) in segments
            .into_iter()
            .filter(|(id, _)| id.epoch >= last_epoch)
        {
            let end = match id.epoch == source.epoch {
                true => source.log_end(id.core),
                false => ends.get(&id).copied(),
            };
            let Some(end) = end else { return Ok(false) };
            let from = self.ends.get(&id).copied().unwrap_or(Position::START);
            if from >= end {
                continue;
            }
            if !segments.contains(&end.segment()) {
                // The core may have begun this segment while other chains were copied.
                segments = list_segments(io, &wal)
                    .await?
                    .remove(&id)
                    .unwrap_or_default();
            }
            let mut needed = from.segment()..=end.segment();
            if !needed.all(|segment| segments.contains(&segment)) {
                return Ok(false);
            }
            let chain = Chain {
                id,
                segments,
                end: Some(end),
            };
            if !self.copy_chain(source, target, &wal, chain, from).await? {
                return Ok(false);
            }
        }
        Ok(self.reaches(roots))
    }

    /// Copies a chain from a place up to its end. False when records are missing before it.
    async fn copy_chain(
        &mut self,
        source: &Source,
        target: &Target<'_>,
        wal: &Path,
        chain: Chain,
        from: Position,
    ) -> Result<bool> {
        let (id, database) = (chain.id, source.database);
        let mut reader = ChainReader::new(target.io.clone(), wal, database, &chain, Some(from));
        let mut open: Option<(Position, NewFile)> = None;
        while let Some(frame) = reader.next().await? {
            check_wanted(target.cancelled)?;
            if !self.follows(&frame) {
                return Ok(false);
            }
            let at = frame.position();
            assert!(at >= from, "no frame is copied twice");
            if let Some((from, file)) = open.take_if(|(from, _)| from.segment() != at.segment()) {
                self.finish(id, from, file).await?;
            }
            let (_, file) = match &mut open {
                Some(open) => open,
                None => {
                    let name = self.name(id, at).to_string();
                    let file = NewFile::create(target.io, &target.dir.join(name)).await?;
                    open.insert((at, file))
                }
            };
            file.put(&frame.to_bytes()).await?;
        }
        if let Some((from, file)) = open {
            self.finish(id, from, file).await?;
        }
        assert_eq!(
            Some(reader.end()),
            chain.end,
            "the chain is copied up to its end"
        );
        self.ends.insert(id, reader.end());
        Ok(true)
    }

    fn name(&self, chain: ChainId, from: Position) -> Name {
        Name::Log {
            run: self.run,
            chain,
            from,
        }
    }

    async fn finish(&mut self, chain: ChainId, from: Position, file: NewFile) -> Result<()> {
        let sum = file.finish().await?;
        assert!(
            sum.bytes > 0 && sum.bytes.is_multiple_of(FRAME_ALIGNMENT as u64),
            "a log file holds whole frames"
        );
        self.files.push((self.name(chain, from), sum));
        Ok(())
    }

    /// Whether the records of a frame are the next ones of their shards.
    fn follows(&mut self, frame: &Frame) -> bool {
        frame.records().all(|record| {
            let header = record.header;
            let is_numbered = !matches!(
                header.kind,
                RecordKind::Seal | RecordKind::ChainEnd | RecordKind::ManifestNote
            );
            if !is_numbered {
                return true;
            }
            let last = self.lsns.insert(header.shard, header.lsn);
            last.is_none_or(|last| header.lsn.0 == last.0 + 1)
        })
    }

    /// Whether every record that these checkpoints hold is in the run, or in its first base. What a
    /// shard without records in the run has is in that base.
    fn reaches(&mut self, roots: &[Root]) -> bool {
        roots.iter().all(|root| {
            let last = self.lsns.entry(root.shard).or_insert(root.lsn);
            *last >= root.lsn
        })
    }
}

impl Source {
    fn log_end(&self, core: CoreId) -> Option<Position> {
        let end = self.log_ends.get(usize::from(core.0))?;
        Some(Position::from_bits(end.load(Ordering::SeqCst)))
    }
}
