//! Copies the write-ahead log into a backup, and continues an earlier copy.
//!
//! Frames are copied unchanged, and those of all cores share compressed files. A shard's LSNs have no
//! gaps over all chains, and every record is checked. So an incremental backup notices when records
//! are missing since the last one. Damage in the log is reported as a gap, and counts as missing records too (W5).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use nodedb_types::{CommitTs, CoreId, Failure, Result};

use super::contents::{Listed, LogEnd, LogFile, LogPart};
use super::make::Source;
use super::mark::Ends;
use super::name::Name;
use super::objects::{self, Objects, Upload, piece_bytes};
use super::{Wanted, damaged};
use crate::io::IoHandle;
use crate::shard::manifest::Root;
use crate::wal::codec::FRAME_ALIGNMENT;
use crate::wal::retained::{LogGap, consecutive, expected_segments};
use crate::wal::{
    Chain, ChainId, ChainReader, Frame, Position, RecordKind, WalError, all_logged_ends,
    file_bytes, list_segments, segment_name,
};

/// Receives the frames that are copied, in the order of each chain.
pub trait FrameSink {
    fn add(&mut self, chain: ChainId, frame: &Frame) -> impl Future<Output = Result<()>>;
}

/// Gathers frames into the log files of a backup.
pub(super) struct LogFiles<'a> {
    upload: &'a mut Upload,
    /// Names the file with the given number.
    name: &'a dyn Fn(u32) -> Name,
    wanted: Wanted<'a>,
    /// The frames that are not stored yet, and where they come from.
    frames: Vec<u8>,
    parts: Vec<LogPart>,
    stored: Vec<(Listed, Vec<LogPart>)>,
}

impl<'a> LogFiles<'a> {
    pub fn new(
        upload: &'a mut Upload,
        name: &'a dyn Fn(u32) -> Name,
        wanted: Wanted<'a>,
    ) -> LogFiles<'a> {
        LogFiles {
            upload,
            name,
            wanted,
            frames: Vec::new(),
            parts: Vec::new(),
            stored: Vec::new(),
        }
    }

    fn flush(&mut self) -> Result<()> {
        assert!(
            self.frames.len().is_multiple_of(FRAME_ALIGNMENT),
            "a log file holds whole frames"
        );
        if !self.frames.is_empty() {
            // The frame of a small commit is mostly padding.
            let bytes = snap::raw::Encoder::new().compress_vec(&std::mem::take(&mut self.frames));
            let bytes = bytes.map_err(|error| Failure::internal(error.to_string()))?;
            let file = self
                .upload
                .put((self.name)(self.stored.len() as u32), bytes)?;
            self.stored.push((file, std::mem::take(&mut self.parts)));
        }
        Ok(())
    }

    /// Stores the remaining frames, and returns all files as a list names them.
    pub fn finish(mut self, run: u32, after: CommitTs) -> Result<Vec<LogFile>> {
        self.flush()?;
        let listed = |(file, parts)| LogFile {
            file,
            run,
            after,
            parts,
        };
        Ok(self.stored.into_iter().map(listed).collect())
    }
}

impl FrameSink for LogFiles<'_> {
    async fn add(&mut self, chain: ChainId, frame: &Frame) -> Result<()> {
        (self.wanted)()?;
        let (from, frame) = (frame.position(), frame.to_bytes());
        if self.frames.len() + frame.len() > piece_bytes() {
            self.flush()?;
        }
        let bytes = frame.len() as u32;
        match self.parts.last_mut() {
            Some(last) if (last.chain, last.end()) == (chain, from) => last.bytes += bytes,
            _ => self.parts.push(LogPart { chain, from, bytes }),
        }
        self.frames.extend_from_slice(&frame);
        Ok(())
    }
}

/// Reads the frames of all parts of a log file.
pub(super) fn read_frames(objects: &dyn Objects, log: &LogFile) -> Result<Vec<u8>> {
    let bytes = objects::read(objects, log.file)?;
    let frames = match log.file.name {
        Name::PlainLog { .. } => Some(bytes),
        _ => snap::raw::Decoder::new().decompress_vec(&bytes).ok(),
    };
    let frames = frames.filter(|frames| frames.len() as u64 == log.frame_bytes());
    let path = objects.location().join(log.file.file_name());
    frames.ok_or_else(|| damaged(&path, "it does not hold the listed parts of the log"))
}

/// The progress of copying a gapless stretch of WAL (a run) into a backup.
pub struct LogCopy<'a> {
    io: &'a Rc<IoHandle>,
    source: &'a Source,
    pub end: LogEnd,
}

impl<'a> LogCopy<'a> {
    /// Prepares to continue copying the WAL from the point where an existing backup ends.
    pub fn after(io: &'a Rc<IoHandle>, source: &'a Source, end: LogEnd) -> LogCopy<'a> {
        LogCopy { io, source, end }
    }

    /// Prepares to copy the WAL that follows a base backup, whose shard checkpoints are `roots`. Each core's WAL is copied
    /// from the first segment that recovery would read.
    pub fn from_base(io: &'a Rc<IoHandle>, source: &'a Source, roots: &[Root]) -> LogCopy<'a> {
        let mut end = LogEnd::default();
        for root in roots {
            let from = Position::new(root.from.segment(), 0);
            let known = end.chains.entry(root.chain).or_insert(from);
            *known = from.min(*known);
        }
        LogCopy { io, source, end }
    }

    /// Returns the size of the segments before those at which the copy begins.
    pub async fn retained_bytes(&self) -> Result<u64> {
        let (wal, mut bytes) = (self.source.data_dir.join("wal"), 0);
        for (id, segments) in list_segments(self.io, &wal).await? {
            let first = self
                .end
                .chains
                .get(&id)
                .map_or(u32::MAX, |own| own.segment());
            for segment in segments.into_iter().filter(|own| *own < first) {
                // Retention may have been removing it.
                let size = file_bytes(self.io, wal.join(segment_name(id, segment))).await;
                bytes += size.unwrap_or(0);
            }
        }
        Ok(bytes)
    }

    /// Makes the copy of each chain of this start begin at least `bytes` earlier, as far as those segments exist. Panics if
    /// any WAL has been copied before.
    pub async fn reach_back(&mut self, bytes: u64) -> Result<()> {
        assert!(self.end.lsns.is_empty(), "nothing was copied before");
        let wal = self.source.data_dir.join("wal");
        let all = list_segments(self.io, &wal).await?;
        for (id, start) in &mut self.end.chains {
            let exists = |segment| all.get(id).is_some_and(|own| own.contains(&segment));
            let (mut first, mut added) = (start.segment(), 0);
            while added < bytes && first > 0 && exists(first - 1) {
                first -= 1;
                added += file_bytes(self.io, wal.join(segment_name(*id, first))).await?;
            }
            *start = Position::new(first, 0);
        }
        Ok(())
    }

    /// Copies into the backup the WAL that is older than the backup's checkpoints but is still on disk. After a restore,
    /// change streams and consumers that were behind need it to catch up. Recovery does not need it, so it may have gaps.
    /// Panics if any WAL has been copied before.
    ///
    /// Returns the retained log that it has left out, or `None` if it meets damage. With `avoids_damage` it reads each chain
    /// first, and begins behind the last damage.
    pub async fn copy_retained(
        &mut self,
        sink: &mut impl FrameSink,
        avoids_damage: bool,
    ) -> Result<Option<Vec<LogGap>>> {
        assert!(self.end.lsns.is_empty(), "nothing was copied before");
        let (io, source) = (self.io, self.source);
        let wal = source.data_dir.join("wal");
        let mut chains = list_segments(io, &wal).await?;
        let ends = all_logged_ends(io, &wal, source.database, &chains).await?;
        // A chain without a known end may have lost its last frames. It is left out, and so are the earlier ones.
        let is_unknown = |id: &&ChainId| id.epoch < source.epoch && !ends.contains_key(*id);
        let unknown = chains.keys().rfind(is_unknown).map(|id| id.epoch);
        let mut copied_from = BTreeMap::new();
        for (&id, segments) in chains.iter_mut().filter(|(id, _)| Some(id.epoch) > unknown) {
            let Some(&end) = self.end.chains.get(&id).or(ends.get(&id)) else {
                continue;
            };
            let mut first = end.segment();
            while first > 0 && segments.contains(&(first - 1)) {
                first -= 1;
            }
            if avoids_damage {
                let end = ends.get(&id).copied().or(source.log_end(id.core));
                let segments = segments.clone();
                first = self
                    .behind_damage(&Chain { id, segments, end }, first)
                    .await?;
            }
            let from = Position::new(first, 0);
            if let Some(start) = self.end.chains.get_mut(&id) {
                // `extend` copies it in one piece with the rest of this chain.
                *start = from.min(end);
                copied_from.insert(id, *start);
            } else if from < end && segments.contains(&end.segment()) {
                let (segments, end) = (std::mem::take(segments), Some(end));
                let chain = Chain { id, segments, end };
                // Within one chain the records of a shard have no gaps.
                self.end.lsns.clear();
                if !self.copy_chain(sink, chain, from).await? {
                    return Ok(None);
                }
                copied_from.insert(id, from);
            }
        }
        self.end.lsns.clear();
        self.left_out(&copied_from, &ends).await.map(Some)
    }

    /// Returns the retained segments before the positions from which the chains are copied. A chain of an earlier start without
    /// such a position is left out up to its end.
    async fn left_out(&self, copied_from: &Ends, ends: &Ends) -> Result<Vec<LogGap>> {
        let mut gaps = Vec::new();
        // They are listed last, because retention may have been removing segments when the backup began to hold the log.
        let expected = expected_segments(self.io, &self.source.data_dir.join("wal")).await?;
        for (chain, segments) in expected {
            let limit = copied_from.get(&chain).or(ends.get(&chain));
            let is_left_out = |segment: &u32| match limit {
                Some(limit) => Position::new(*segment, 0) < *limit,
                None => chain.epoch < self.source.epoch,
            };
            let mut own = consecutive(&segments).iter().copied().filter(is_left_out);
            if let Some(first) = own.next() {
                let last = own.next_back().unwrap_or(first);
                gaps.push(LogGap { chain, first, last });
            }
        }
        Ok(gaps)
    }

    fn reader(&self, chain: &Chain, from: Position) -> ChainReader {
        let (wal, database) = (self.source.data_dir.join("wal"), self.source.database);
        ChainReader::new(self.io.clone(), &wal, database, chain, Some(from))
    }

    /// Reads a chain from the segment `first` on. Returns the first segment from which it is whole.
    async fn behind_damage(&self, chain: &Chain, mut first: u32) -> Result<u32> {
        let mut reader = self.reader(chain, Position::new(first, 0));
        loop {
            match reader.next().await {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(first),
                Err(WalError::Corrupt { .. }) => {
                    let (gap, goes_on) = self.report_gap(chain, &mut reader).await?;
                    assert!(gap.last + 1 >= first, "gaps are found in their order");
                    first = gap.last + 1;
                    if !goes_on {
                        reader.close().await?;
                        return Ok(first);
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Reports the gap at which `reader` has failed, and moves behind it. Also returns whether valid frames follow.
    async fn report_gap(&self, chain: &Chain, reader: &mut ChainReader) -> Result<(LogGap, bool)> {
        let from = reader.end();
        let goes_on = reader.skip_damage().await?;
        let to = chain
            .end
            .filter(|_| !goes_on)
            .unwrap_or_default()
            .max(reader.end());
        let gap = LogGap::between(chain.id, from, to);
        // The archive holds no log, so retention may have removed the segment meanwhile.
        let listed = expected_segments(self.io, &self.source.data_dir.join("wal")).await?;
        if (listed.get(&chain.id)).is_some_and(|segments| segments.contains(&gap.first)) {
            self.source.watermarks.retained().report(&gap);
        }
        Ok((gap, goes_on))
    }

    /// Copies into the backup the WAL that has become durable since the previous copy. Returns false if the backup's WAL
    /// would be incomplete: a needed segment is gone or damaged, or the WAL ends before the checkpoints in `roots`.
    pub async fn extend(&mut self, sink: &mut impl FrameSink, roots: &[Root]) -> Result<bool> {
        let (io, source) = (self.io, self.source);
        let wal = source.data_dir.join("wal");
        // The ends are read from segments that the backup may not need any more.
        let hold = source.watermarks.hold_log();
        let mut segments = expected_segments(io, &wal).await?;
        // On a full disk, a segment may lack its entry in the inventory.
        for core in (0..source.log_ends.len() as u16).map(CoreId) {
            let epoch = source.epoch;
            segments.entry(ChainId { epoch, core }).or_default();
        }
        let last_epoch = self.last_epoch();
        let ends = match last_epoch.cmp(&source.epoch) {
            std::cmp::Ordering::Less => {
                all_logged_ends(io, &wal, source.database, &segments).await?
            }
            std::cmp::Ordering::Equal => Default::default(),
            std::cmp::Ordering::Greater => return Ok(false),
        };
        drop(hold);
        if self.has_diverged(&ends, roots) {
            return Ok(false);
        }
        for (id, mut segments) in segments
            .into_iter()
            .filter(|(id, _)| id.epoch >= last_epoch)
        {
            let end = if id.epoch == source.epoch {
                source.log_end(id.core)
            } else {
                ends.get(&id).copied()
            };
            let Some(end) = end else { return Ok(false) };
            let from = self.end.chains.get(&id).copied().unwrap_or(Position::START);
            if from > end {
                // The data directory is an older copy of the one that was backed up.
                return Ok(false);
            }
            if from == end {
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
            if !self.copy_chain(sink, chain, from).await? {
                return Ok(false);
            }
        }
        let last_epoch = self.last_epoch();
        self.end.chains.retain(|chain, _| chain.epoch == last_epoch);
        Ok(self.reaches(roots))
    }

    /// Whether the run has log of an earlier start that this data directory never had, because it is an older copy of the one
    /// that was backed up. `ends` says where the chains of earlier starts end, also those that have been removed.
    fn has_diverged(&self, ends: &Ends, roots: &[Root]) -> bool {
        let epoch = self.last_epoch();
        let mut last = self.end.chains.iter().filter(|(id, _)| id.epoch == epoch);
        let mut later = roots.iter().filter(|root| root.chain.epoch > epoch);
        last.any(|(id, copied)| ends.get(id).is_some_and(|end| end < copied))
            || later.any(|root| self.end.is_beyond(root))
    }

    fn last_epoch(&self) -> u32 {
        self.end
            .chains
            .keys()
            .next_back()
            .map_or(0, |chain| chain.epoch)
    }

    /// Copies a chain from a place up to its end. False when records are missing before it.
    async fn copy_chain(
        &mut self,
        sink: &mut impl FrameSink,
        chain: Chain,
        from: Position,
    ) -> Result<bool> {
        let (id, mut reader) = (chain.id, self.reader(&chain, from));
        loop {
            let frame = match reader.next().await {
                Ok(Some(frame)) if self.follows(&frame) => frame,
                Ok(None) => break,
                Ok(Some(_)) => return Ok(reader.close().await.map(|()| false)?),
                Err(WalError::Corrupt { .. }) => {
                    self.report_gap(&chain, &mut reader).await?;
                    return Ok(reader.close().await.map(|()| false)?);
                }
                Err(error) => return Err(error.into()),
            };
            assert!(frame.position() >= from, "no frame is copied twice");
            sink.add(id, &frame).await?;
        }
        assert_eq!(
            Some(reader.end()),
            chain.end,
            "the chain is copied up to its end"
        );
        self.end.chains.insert(id, reader.end());
        Ok(true)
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
            let last = self.end.lsns.insert(header.shard, header.lsn);
            last.is_none_or(|last| header.lsn.0 == last.0 + 1)
        })
    }

    /// Whether every record that these checkpoints hold is in the run, or in its first base. What a
    /// shard without records in the run has is in that base.
    fn reaches(&mut self, roots: &[Root]) -> bool {
        roots.iter().all(|root| {
            let last = self.end.lsns.entry(root.shard).or_insert(root.lsn);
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
