//! A sparse index from commit timestamps to log positions, built incrementally.
//!
//! Each chain is a list of **blocks**: runs of frames of about [`BLOCK_BYTES`] within one segment,
//! each with the range of its commit timestamps. A chain is only nearly in timestamp order, because
//! the outcome of a transaction is logged after later commits. So every block also has a
//! [`Block::bound`]: neither it nor a later block has a commit below that. A few hundred bytes
//! describe 256 KiB of log.
//!
//! **Completeness.** Segments are removed when no stream needs them. Records of single-core commits
//! and Prepare records are stamped with the clock when they are appended, so everything that was
//! removed is older than the first such record that is left. A chain is complete from that stamp
//! on, and the first stamp of a start does the same for all earlier starts. A transaction whose
//! Prepare is gone is incomplete too.
//!
//! **Gaps.** The index skips damaged frames and lost segments, and reports them. The same rule says from where on the log
//! is complete again: from the next stamp of that chain. A stamp behind a gap does not say where retention has ended, so a
//! gap at the beginning of the log is not taken for removed log.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_types::{CommitTs, Result};

use crate::io::IoHandle;
use crate::shard::payload::PreparedAt;
use crate::wal::retained::{LogGap, RetainedLog, consecutive, expected_segments};
use crate::wal::{
    Chain, ChainId, ChainReader, Frame, Position, RecordHeader, RecordKind, WalError,
    all_logged_ends, list_segments,
};

/// The approximate number of WAL bytes per entry of the sparse index that maps commit timestamps to WAL positions.
pub const BLOCK_BYTES: u64 = 256 << 10;

/// An entry of the sparse WAL index. It covers consecutive frames of one WAL segment, and records the range of their commit
/// timestamps.
#[derive(Clone, Copy, Debug)]
pub struct Block {
    pub from: Position,
    pub to: Position,
    pub bytes: u64,
    /// The newest commit timestamp in this stretch of the WAL. Only commits to user collections count, and it is 0 if there
    /// are none.
    pub max_ts: CommitTs,
    /// Of the smallest; `u64::MAX`: there is none.
    min_ts: CommitTs,
    /// A lower bound for all commit timestamps from this block to the end of its WAL chain (one core's log between two
    /// restarts).
    pub bound: CommitTs,
    /// Everything logged before the block in this chain, or in any chain of an earlier start, has
    /// a timestamp below this.
    stamp: Option<CommitTs>,
}

/// A sparse index from commit timestamps to positions in one WAL chain (one core's log between two restarts). It covers
/// the part of the chain that has been read so far.
pub struct ChainIndex {
    pub chain: Chain,
    indexed: Position,
    /// Everything up to the end that the chain has for good.
    finished: bool,
    /// The largest commit of what was released, if all of that had been looked through.
    lost: Option<CommitTs>,
    pub blocks: VecDeque<Block>,
    /// For each segment with Prepare records, of any chain: the newest outcome in this chain that needs it.
    needed_until: BTreeMap<(ChainId, u32), CommitTs>,
}

/// Frames of a chain that cannot be read.
struct Gap {
    chain: ChainId,
    from: Position,
    to: Position,
    /// All commits in these frames are below this timestamp. `None` until that is known.
    stamp: Option<CommitTs>,
    /// The newest commit whose Prepare is in these frames.
    outcome: CommitTs,
}

/// A sparse index from commit timestamps to positions in the WALs of all cores. Change streams use it to find where to
/// start reading.
pub struct LogIndex {
    io: Rc<IoHandle>,
    dir: PathBuf,
    database: u64,
    /// Number of this start.
    epoch: u32,
    pub chains: BTreeMap<ChainId, ChainIndex>,
    /// Every older chain that there was when this start began.
    ends: Option<BTreeMap<ChainId, Position>>,
    gaps: Vec<Gap>,
    retained: Arc<RetainedLog>,
}

impl LogIndex {
    pub fn new(
        io: Rc<IoHandle>,
        data_dir: &Path,
        database: u64,
        epoch: u32,
        retained: Arc<RetainedLog>,
    ) -> LogIndex {
        LogIndex {
            io,
            dir: data_dir.join("wal"),
            database,
            epoch,
            chains: BTreeMap::new(),
            ends: None,
            gaps: Vec::new(),
            retained,
        }
    }

    /// Forgets all that was read.
    pub fn clear(&mut self) {
        self.chains.clear();
        self.gaps.clear();
    }

    /// Extends this index of commit timestamps over newly written WAL, and forgets deleted WAL segments. It reads at most
    /// about `bytes_max` bytes. `log_end` returns the durable end of a given core's WAL.
    ///
    /// Returns the number of bytes read, and whether the index has caught up.
    pub async fn refresh(
        &mut self,
        log_end: impl Fn(u16) -> Option<Position>,
        bytes_max: u64,
    ) -> Result<(u64, bool)> {
        self.list().await?;
        let mut read = 0;
        let ids: Vec<ChainId> = self.chains.keys().copied().collect();
        for id in ids {
            let of_now = id.epoch == self.epoch;
            let known = self.chains.get_mut(&id).expect("it was listed");
            if of_now {
                known.chain.end = log_end(id.core.0);
            }
            if known.finished || of_now && known.chain.end.is_none_or(|e| e <= known.indexed) {
                continue;
            }
            if read >= bytes_max {
                return Ok((read, false));
            }
            let (more, complete) = self.extend(id, bytes_max - read).await?;
            read += more;
            if !complete {
                return Ok((read, false));
            }
        }
        Ok((read, true))
    }

    /// Updates the index's list of the WAL segments that exist on disk.
    pub async fn list(&mut self) -> Result<()> {
        let mut segments = expected_segments(&self.io, &self.dir).await?;
        segments.retain(|id, _| id.epoch <= self.epoch);
        if self.ends.is_none() {
            let ends = all_logged_ends(&self.io, &self.dir, self.database, &segments).await?;
            self.ends = Some(ends);
        }
        let ends = self.ends.as_ref().expect("they were just read");
        self.chains.retain(|id, _| segments.contains_key(id));
        for (id, segments) in segments {
            let segments = consecutive(&segments).to_vec();
            let first = Position::new(segments[0], 0);
            let known = self.chains.entry(id).or_insert_with(|| ChainIndex {
                chain: Chain {
                    id,
                    segments: Vec::new(),
                    end: ends.get(&id).copied(),
                },
                indexed: first,
                finished: false,
                lost: (first == Position::START).then_some(CommitTs(0)),
                blocks: VecDeque::new(),
                needed_until: BTreeMap::new(),
            });
            known.chain.segments = segments;
            known.release_before(first);
        }
        for gap in std::mem::take(&mut self.gaps) {
            match self.chains.get_mut(&gap.chain) {
                Some(known) if known.chain.segments[0] <= gap.to.segment() => self.gaps.push(gap),
                // The commits in the gap were never seen, so the released blocks do not say what is gone.
                Some(known) => known.lost = None,
                None => {}
            }
        }
        Ok(())
    }

    /// Takes up more of one chain; gives the bytes and whether its present end was reached.
    async fn extend(&mut self, id: ChainId, bytes_max: u64) -> Result<(u64, bool)> {
        let known = &self.chains[&id];
        let mut reader = self.reader(id, known.indexed);
        let mut read = 0;
        let complete = loop {
            if read >= bytes_max {
                break false;
            }
            let frame = match reader.next().await {
                Ok(Some(frame)) => frame,
                Ok(None) => break true,
                Err(damage @ WalError::Corrupt { .. }) => {
                    let goes_on = self.skip_gap(id, &mut reader, damage).await?;
                    if goes_on {
                        continue;
                    }
                    break true;
                }
                Err(error) => return Err(error.into()),
            };
            read += u64::from(frame.end().offset() - frame.position().offset());
            let known = self.chains.get_mut(&id).expect("it is being read");
            known.take(&frame, &mut self.gaps)?;
        };
        let known = self.chains.get_mut(&id).expect("it is being read");
        known.indexed = known.indexed.max(reader.end());
        known.finished = complete && id.epoch < self.epoch;
        let has_unknown_end = known.finished && known.chain.end.is_none();
        reader.close().await?;
        if has_unknown_end {
            self.check_last_segment(id).await?;
        }
        Ok((read, complete))
    }

    /// Records a gap if the last segment of a chain is lost. A reader cannot notice that unless it knows the chain's end.
    async fn check_last_segment(&mut self, id: ChainId) -> Result<()> {
        let known = &self.chains[&id];
        let last = *known.chain.segments.last().expect("a chain has a segment");
        let from = known.indexed;
        let has_it =
            |all: BTreeMap<ChainId, Vec<u32>>| all.get(&id).is_some_and(|own| own.contains(&last));
        // In this order, because retention removes an entry of the inventory before its file.
        if !has_it(list_segments(&self.io, &self.dir).await?)
            && has_it(expected_segments(&self.io, &self.dir).await?)
        {
            self.add_gap(id, from, from.max(Position::new(last, u32::MAX)));
        }
        Ok(())
    }

    /// Records and reports the gap at which `reader` has failed. Returns whether valid frames follow it.
    async fn skip_gap(
        &mut self,
        id: ChainId,
        reader: &mut ChainReader,
        damage: WalError,
    ) -> Result<bool> {
        let from = reader.end();
        let goes_on = reader.skip_damage().await?;
        let listed = expected_segments(&self.io, &self.dir).await?;
        if !(listed.get(&id)).is_some_and(|segments| segments.contains(&from.segment())) {
            // Retention has removed it meanwhile. The caller retries with the remaining log.
            return Err(damage.into());
        }
        let known = self.chains.get_mut(&id).expect("it is being read");
        let to = known
            .chain
            .end
            .filter(|_| !goes_on)
            .unwrap_or_default()
            .max(reader.end());
        known.indexed = to;
        self.add_gap(id, from, to);
        Ok(goes_on)
    }

    fn add_gap(&mut self, chain: ChainId, from: Position, to: Position) {
        debug_assert!(
            self.chains.contains_key(&chain),
            "a gap is in a known chain"
        );
        self.retained.report(&LogGap::between(chain, from, to));
        self.gaps.push(Gap {
            chain,
            from,
            to,
            stamp: None,
            outcome: CommitTs(0),
        });
    }

    /// Returns the gap with the newest commits, and the timestamp from which no commit is in any gap. All commits below
    /// `before` are in the part of the log that was indexed.
    pub fn last_gap(&mut self, before: CommitTs) -> Option<(LogGap, CommitTs)> {
        for at in 0..self.gaps.len() {
            if self.gaps[at].stamp.is_none() {
                let later = self.gaps[at].chain.epoch + 1;
                let of_later_start = self.first_stamp_from(later, |known| known.stamped()?.stamp);
                self.gaps[at].stamp = Some(of_later_start.min(before));
            }
        }
        let whole_from = |gap: &Gap| gap.stamp.unwrap_or(before).max(CommitTs(gap.outcome.0 + 1));
        let last = self.gaps.iter().max_by_key(|gap| whole_from(gap))?;
        Some((
            LogGap::between(last.chain, last.from, last.to),
            whole_from(last),
        ))
    }

    /// Creates a reader for the WAL chain `id`, starting at the frame at position `from`.
    pub fn reader(&self, id: ChainId, from: Position) -> ChainReader {
        let chain = &self.chains[&id].chain;
        let io = self.io.clone();
        ChainReader::new(io, &self.dir, self.database, chain, Some(from))
    }

    /// Whether the segment file that holds position `at` of the WAL chain `id` still exists.
    pub fn holds(&self, id: ChainId, at: Position) -> bool {
        let chain = self.chains.get(&id);
        chain.is_some_and(|c| c.chain.segments.contains(&at.segment()))
    }

    /// Returns the oldest commit timestamp from which retention has removed no commit. If a gap hides that timestamp, the
    /// result is lower, and the caller must refuse what is before the end of [`LogIndex::last_gap`].
    pub fn complete_from(&self) -> CommitTs {
        let stamp_of = |known: &ChainIndex| self.stamp_before_gaps(known);
        let mut from = CommitTs(0);
        let oldest = self.chains.keys().next().map_or(1, |id| id.epoch);
        if oldest > 1 {
            from = from.max(self.first_stamp_from(oldest, stamp_of));
        }
        for (id, known) in &self.chains {
            let after_lost = || match known.lost {
                Some(CommitTs(0)) => CommitTs(0),
                Some(lost) => CommitTs(lost.0 + 1),
                None => {
                    stamp_of(known).unwrap_or_else(|| self.first_stamp_from(id.epoch + 1, stamp_of))
                }
            };
            from = from.max(after_lost());
            for (&(id, segment), outcome) in &known.needed_until {
                if !self.holds(id, Position::new(segment, 0)) {
                    from = from.max(CommitTs(outcome.0 + 1));
                }
            }
        }
        let ends = self.ends.iter().flatten();
        // A chain without frames is removed by the next start.
        for (id, _) in ends.filter(|(id, end)| id.epoch >= oldest && **end > Position::START) {
            if !self.chains.contains_key(id) {
                from = from.max(self.first_stamp_from(id.epoch + 1, stamp_of));
            }
        }
        from
    }

    /// The first stamp of a chain. It is 0 if a gap comes first, because that may have had any earlier stamp.
    fn stamp_before_gaps(&self, known: &ChainIndex) -> Option<CommitTs> {
        let first = known.stamped();
        let comes_first = |gap: &Gap| {
            gap.chain == known.chain.id && first.is_none_or(|block| gap.from <= block.from)
        };
        if self.gaps.iter().any(comes_first) {
            Some(CommitTs(0))
        } else {
            first?.stamp
        }
    }

    /// The first stamp of the starts from `epoch` on, above which nothing of an earlier one is. `stamp_of` returns the first
    /// stamp of a chain.
    fn first_stamp_from(
        &self,
        epoch: u32,
        stamp_of: impl Fn(&ChainIndex) -> Option<CommitTs>,
    ) -> CommitTs {
        let first = ChainId {
            epoch,
            core: nodedb_types::CoreId(0),
        };
        let later = self.chains.range(first..);
        let found = later.filter_map(|(id, known)| Some((id.epoch, stamp_of(known)?)));
        found.min().map_or(CommitTs(u64::MAX), |(_, stamp)| stamp)
    }

    /// Returns the oldest commit timestamp that would remain if the WAL were cut to its newest `bytes` bytes. Returns 0 if
    /// the whole WAL is within that size.
    pub fn kept_from(&self, bytes: u64) -> CommitTs {
        let blocks = || self.chains.values().flat_map(|c| &c.blocks);
        if blocks().map(|b| b.bytes).sum::<u64>() <= bytes {
            return CommitTs(0);
        }
        let mut newest_first: Vec<&Block> = blocks().collect();
        newest_first.sort_unstable_by_key(|b| std::cmp::Reverse(b.max_ts));
        let mut total = 0;
        for block in newest_first {
            total += block.bytes;
            if total > bytes && block.max_ts > CommitTs(0) {
                return CommitTs(block.max_ts.0 + 1);
            }
        }
        CommitTs(0)
    }
}

impl ChainIndex {
    /// The first block that has a stamp.
    fn stamped(&self) -> Option<&Block> {
        self.blocks.iter().find(|block| block.stamp.is_some())
    }

    /// Forgets what lies before `first`, where the segments that are left begin.
    fn release_before(&mut self, first: Position) {
        while let Some(block) = self.blocks.front().filter(|b| b.from < first) {
            self.lost = self.lost.map(|lost| lost.max(block.max_ts));
            self.blocks.pop_front();
        }
        let oldest = self
            .blocks
            .front()
            .map_or(CommitTs(u64::MAX), |block| block.bound);
        self.needed_until.retain(|_, outcome| *outcome >= oldest);
        if self.indexed < first {
            self.lost = None;
        }
        self.indexed = self.indexed.max(first);
    }

    /// Adds a frame to the last block, or begins another. Notes what the frame says about the `gaps`.
    fn take(&mut self, frame: &Frame, gaps: &mut [Gap]) -> Result<()> {
        let at = frame.position();
        let open = self.blocks.back();
        let fits = |b: &Block| b.bytes < BLOCK_BYTES && b.to == at;
        if !open.is_some_and(fits) {
            self.blocks.push_back(Block {
                from: at,
                to: at,
                bytes: 0,
                max_ts: CommitTs(0),
                min_ts: CommitTs(u64::MAX),
                bound: CommitTs(u64::MAX),
                stamp: None,
            });
        }
        let block = self.blocks.back_mut().expect("there is one");
        block.to = frame.end();
        block.bytes += u64::from(frame.end().offset() - at.offset());
        for record in frame.records() {
            let header = &record.header;
            block.stamp = block.stamp.or(stamp(header));
            for gap in gaps.iter_mut().filter(|gap| gap.chain == self.chain.id) {
                gap.stamp = gap.stamp.or(stamp(header));
            }
            if is_event(header) {
                block.min_ts = block.min_ts.min(header.commit_ts);
                block.max_ts = block.max_ts.max(header.commit_ts);
            }
            if header.kind == RecordKind::Decided {
                let prepared = PreparedAt::decode(header.shard, record.payload)?;
                for (chain, at) in prepared.frames {
                    let has_it =
                        |gap: &&mut Gap| gap.chain == chain && (gap.from..gap.to).contains(&at);
                    for gap in gaps.iter_mut().filter(has_it) {
                        gap.outcome = gap.outcome.max(header.commit_ts);
                    }
                    let until = self
                        .needed_until
                        .entry((chain, at.segment()))
                        .or_insert(header.commit_ts);
                    *until = header.commit_ts.max(*until);
                }
            }
        }
        let mut bound = block.min_ts;
        for block in self.blocks.iter_mut().rev() {
            if block.bound <= bound {
                break;
            }
            block.bound = bound;
            bound = bound.min(block.min_ts);
        }
        Ok(())
    }

    /// Returns the index entry (block) that covers the WAL position `position`, or else the next entry after that position.
    pub fn block_after(&self, position: Position) -> Option<&Block> {
        self.blocks
            .get(self.blocks.partition_point(|b| b.to <= position))
    }
}

/// Whether a WAL record may hold change events: rows of a user collection, or the commit of a prepared transaction.
pub fn is_event(header: &RecordHeader) -> bool {
    match header.kind {
        RecordKind::Rows => !header.collection.is_system(),
        RecordKind::Decided => true,
        _ => false,
    }
}

/// What everything logged before the record is below.
fn stamp(header: &RecordHeader) -> Option<CommitTs> {
    match header.kind {
        // Taken for this record alone, in the turn in which it was appended.
        RecordKind::Rows => Some(header.commit_ts),
        // The clock of that turn, which may have been given to a commit before. A follower's frames begin with a
        // Seal that has the newest timestamp so far.
        RecordKind::Prepare | RecordKind::Seal if header.commit_ts > CommitTs(0) => {
            Some(CommitTs(header.commit_ts.0 + 1))
        }
        _ => None,
    }
}
