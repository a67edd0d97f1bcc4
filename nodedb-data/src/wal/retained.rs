//! The owner of retained log: the log that checkpoints have passed, and that is kept only for its readers (W5).
//!
//! Recovery does not need this log. Three kinds of readers have a claim on it:
//!
//! * **Change streams** keep the newest bytes, up to the largest retention of any stream.
//! * **Consumers** that are behind add their lag to that, up to a limit. Without streams, they give up what they have read.
//! * **The next backup or the archive** keeps what it has not copied, up to a limit. One that is running holds all.
//!
//! [`RetainedLog`] turns the claims into the first position that a chain keeps. Bytes count as the disk has allocated them.
//! The cores measure their segments and remove them (`core::retention`).
//!
//! Damage or loss in retained log stops nothing. The reader that finds it reports a [`LogGap`]. A stream then refuses
//! to read across the gap, and a backup goes on with a new base. A copy that leaves out log because of a gap lists those
//! segments in its inventory, so it has a gap too.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use nodedb_types::CoreId;
use nodedb_types::limits::{CONSUMER_LOG_BYTES_MAX, RETAINED_CHAINS_MAX};

use super::{ChainId, Position, WalError, list_segments, parse_segment_name, segment_name};
use crate::inventory;
use crate::io::IoHandle;

/// The bytes that stay of the consumed log. A reader must see from the segments before its position that nothing is missing.
pub(crate) const CONSUMED_BYTES_KEPT: u64 = 16 << 20;

/// A position in each of some chains.
pub type Ends = BTreeMap<ChainId, Position>;

/// A part of a chain that cannot be read. It lies within the segments `first` to `last`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogGap {
    pub chain: ChainId,
    pub first: u32,
    pub last: u32,
}

impl LogGap {
    /// The gap between the end of the last valid frame, and the position at which valid frames go on or the chain ends.
    pub fn between(chain: ChainId, from: Position, to: Position) -> LogGap {
        assert!(from <= to, "a gap ends after its beginning");
        let (first, last) = (from.segment(), to.segment());
        LogGap { chain, first, last }
    }

    /// The gap that a missing file leaves. `None` if it is no segment.
    pub fn of_file(path: &Path) -> Option<LogGap> {
        let (chain, segment) = parse_segment_name(path.file_name()?.to_str()?)?;
        Some(LogGap::of_segment(chain, segment))
    }

    /// The gap that one missing segment leaves.
    pub fn of_segment(chain: ChainId, segment: u32) -> LogGap {
        let (first, last) = (segment, segment);
        LogGap { chain, first, last }
    }

    /// The file names of its segments.
    pub fn names(self) -> impl Iterator<Item = String> {
        (self.first..=self.last).map(move |segment| segment_name(self.chain, segment))
    }
}

impl fmt::Display for LogGap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "wal/{}", segment_name(self.chain, self.first))?;
        if self.last > self.first {
            write!(f, " to wal/{}", segment_name(self.chain, self.last))?;
        }
        Ok(())
    }
}

/// Records in the inventory of a data directory that it lacks the segments of these gaps, which no start needs.
pub async fn note_left_out(
    io: &IoHandle,
    data_dir: &Path,
    gaps: &[LogGap],
) -> Result<(), WalError> {
    for name in gaps.iter().flat_map(|gap| gap.names()) {
        inventory::add(io, &inventory::left_out(data_dir, &name)).await?;
    }
    Ok(())
}

/// Returns a gap for each segment that the inventory lists as left out.
pub async fn left_out(io: &IoHandle, data_dir: &Path) -> Result<Vec<LogGap>, WalError> {
    let listed = inventory::list_of(io, data_dir, &[inventory::LEFT_OUT]).await?;
    let gaps = listed.iter().filter_map(|path| LogGap::of_file(path));
    Ok(gaps.collect())
}

/// Returns the last segments of a chain that have consecutive numbers. An earlier one may stay for the ends that it names.
pub fn consecutive(segments: &[u32]) -> &[u32] {
    let hole = segments.windows(2).rposition(|pair| pair[0] + 1 < pair[1]);
    &segments[hole.map_or(0, |at| at + 1)..]
}

/// Lists the segments of each chain that exist, must exist or were left out. So a reader takes a lost one for damage, and
/// not for one that retention has removed.
pub async fn expected_segments(
    io: &Rc<IoHandle>,
    wal: &Path,
) -> Result<BTreeMap<ChainId, Vec<u32>>, WalError> {
    let mut all = list_segments(io, wal).await?;
    let folders = ["wal", inventory::LEFT_OUT];
    let listed = inventory::list_of(io, wal.parent().unwrap_or(wal), &folders).await?;
    for lost in listed.iter().filter_map(|path| LogGap::of_file(path)) {
        let segments = all.entry(lost.chain).or_default();
        if let Err(at) = segments.binary_search(&lost.first) {
            segments.insert(at, lost.first);
        }
    }
    Ok(all)
}

/// How many of the newest bytes of all logs each kind of reader may keep.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// For change streams and consumers. See [`RetainedLog::with_consumers`].
    pub streams: u64,
    pub backups: u64,
}

/// The segments of a chain of an earlier start, each with its allocated bytes.
pub type Measured = (ChainId, Vec<(u32, u64)>);

/// Remembers the gaps that were found, and announces the new ones. Calls may block.
pub trait GapList: Send + Sync {
    fn add(&self, gap: &LogGap);

    /// Returns each gap with the Unix time in milliseconds at which it was found.
    fn all(&self) -> Vec<(LogGap, u64)>;
}

/// The claims on the retained log of one start. All threads share it.
pub struct RetainedLog {
    /// What the last backup before this start has copied. It is empty without one.
    backed_up_before: OnceLock<Ends>,
    /// By core: what the last backup has copied of the chain of this start.
    backed_up: Box<[AtomicU64]>,
    /// There was a backup in this start. It has all chains of the earlier ones.
    has_new_backup: AtomicBool,
    /// See [`RetainedLog::consumers_from`].
    consumers_from: Arc<AtomicU64>,
    /// See [`RetainedLog::consumed`].
    consumed: Arc<AtomicU64>,
    /// Backups and snapshots under way that need all there is of the log.
    pub(super) holds: AtomicU32,
    is_older_gone: AtomicBool,
    switches: AtomicU32,
    gaps: OnceLock<Box<dyn GapList>>,
}

impl fmt::Debug for RetainedLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetainedLog").finish_non_exhaustive()
    }
}

impl RetainedLog {
    pub fn new(cores: u16) -> RetainedLog {
        RetainedLog {
            backed_up_before: OnceLock::new(),
            backed_up: (0..cores).map(|_| AtomicU64::new(0)).collect(),
            has_new_backup: AtomicBool::new(false),
            consumers_from: Arc::new(AtomicU64::new(u64::MAX)),
            consumed: Arc::default(),
            holds: AtomicU32::new(0),
            is_older_gone: AtomicBool::new(false),
            switches: AtomicU32::new(0),
            gaps: OnceLock::new(),
        }
    }

    /// Sets what the last backup has copied of earlier starts. Call it before the cores start.
    pub fn set_backed_up_before(&self, ends: Ends) {
        assert!(self.backed_up_before.set(ends).is_ok(), "it is set once");
    }

    /// Sets the list that gets the reported gaps. Call it before the cores start.
    pub fn set_gap_list(&self, gaps: Box<dyn GapList>) {
        assert!(self.gaps.set(gaps).is_ok(), "it is set once");
    }

    /// The position of the slowest consumer, which the control plane keeps up to date. It counts the bytes that all cores
    /// have logged. It is 0 for a position from before this start, and `u64::MAX` if there is no consumer.
    pub fn consumers_from(&self) -> &Arc<AtomicU64> {
        &self.consumers_from
    }

    /// The position before which no stream or consumer will ever read, as far as the control plane knows one. It counts like
    /// [`RetainedLog::consumers_from`], but 0 says nothing.
    pub fn consumed(&self) -> &Arc<AtomicU64> {
        &self.consumed
    }

    /// Adds the lag of the consumers to the `retention` of the streams, and leaves out what is consumed. All cores have
    /// logged `logged` bytes since the start. `first_row` maps a position to that of the first row which commits from there on.
    pub fn with_consumers(
        &self,
        retention: u64,
        logged: u64,
        free_bytes: u64,
        first_row: impl FnOnce(u64) -> u64,
    ) -> u64 {
        let behind = match self.consumers_from.load(Ordering::Relaxed) {
            from if from == u64::MAX || retention == 0 => 0,
            0 => u64::MAX,
            from => logged.saturating_sub(first_row(from)),
        };
        let unread = match self.consumed.load(Ordering::Relaxed) {
            0 => u64::MAX,
            consumed => logged.saturating_sub(consumed) + CONSUMED_BYTES_KEPT,
        };
        let behind = behind.min(CONSUMER_LOG_BYTES_MAX).min(free_bytes / 4);
        retention.saturating_add(behind).min(unread)
    }

    /// Records that a backup has copied the chains of this start up to `ends`, and all earlier ones.
    pub fn note_backed_up(&self, ends: &Ends) {
        for (chain, end) in ends {
            self.backed_up[usize::from(chain.core.0)].store(end.to_bits(), Ordering::SeqCst);
        }
        self.has_new_backup.store(true, Ordering::SeqCst);
    }

    /// How far the last backup has copied a core's chain of this start. `None` if there is no backup.
    pub fn backed_up(&self, core: CoreId) -> Option<Position> {
        let has_old = (self.backed_up_before.get()).is_some_and(|ends| !ends.is_empty());
        let end = &self.backed_up[usize::from(core.0)];
        (has_old || self.has_new_backup.load(Ordering::SeqCst))
            .then(|| Position::from_bits(end.load(Ordering::SeqCst)))
    }

    /// How far the last backup has copied a chain of an earlier start. `None` if the next backup needs nothing of it.
    fn backed_up_of_older(&self, chain: ChainId) -> Option<Position> {
        let ends = self.backed_up_before.get()?;
        let is_needed = chain.epoch >= ends.keys().next_back()?.epoch
            && !self.has_new_backup.load(Ordering::SeqCst);
        is_needed.then(|| ends.get(&chain).copied().unwrap_or(Position::START))
    }

    /// The first position that is kept of a core's chain of this start. `newest` says where so many of the newest bytes of
    /// all logs begin in that chain.
    pub fn kept_from(
        &self,
        core: CoreId,
        limits: Limits,
        newest: impl Fn(u64) -> Position,
    ) -> Position {
        first_claimed(limits, self.backed_up(core), newest)
    }

    /// The first position that is kept of each chain of an earlier start. All cores have logged `logged` bytes since.
    ///
    /// Only bytes that certainly came later count against a segment: those of its own chain, and of later starts.
    pub fn older_kept_from(
        &self,
        chains: &[Measured],
        limits: Limits,
        logged: u64,
    ) -> Vec<Position> {
        debug_assert!(chains.is_sorted(), "the chains are oldest first");
        let (mut later_bytes, mut later_chains, mut kept) = (logged, 0, Vec::new());
        for start in chains.chunk_by(|a, b| a.0.epoch == b.0.epoch).rev() {
            later_chains += start.len();
            for (id, segments) in start.iter().rev() {
                let newest = |bytes: u64| {
                    let mut after = later_bytes;
                    for (segment, own) in segments.iter().rev() {
                        if after >= bytes || later_chains > RETAINED_CHAINS_MAX {
                            return Position::new(segment + 1, 0);
                        }
                        after += own;
                    }
                    Position::START
                };
                kept.push(first_claimed(limits, self.backed_up_of_older(*id), newest));
            }
            let segments = start.iter().flat_map(|(_, segments)| segments);
            later_bytes += segments.map(|(_, bytes)| bytes).sum::<u64>();
        }
        kept.reverse();
        kept
    }

    /// Whether a backup or a snapshot is running, so that no log may be removed.
    pub fn is_held(&self) -> bool {
        self.holds.load(Ordering::SeqCst) > 0
    }

    /// Records that the chains of all earlier starts have been removed.
    pub fn note_older_gone(&self) {
        self.is_older_gone.store(true, Ordering::Release);
    }

    pub fn is_older_gone(&self) -> bool {
        self.is_older_gone.load(Ordering::Acquire)
    }

    /// Asks each core to begin a new segment before its next checkpoint for a backup. That base needs no earlier segment.
    pub fn request_switch(&self) {
        self.switches.fetch_add(1, Ordering::SeqCst);
    }

    /// How often a new segment has been requested.
    pub fn requested_switches(&self) -> u32 {
        self.switches.load(Ordering::SeqCst)
    }

    /// Reports damage or loss. That may block, so cores do not call it.
    pub fn report(&self, gap: &LogGap) {
        assert!(gap.first <= gap.last, "a gap has a segment");
        if let Some(gaps) = self.gaps.get() {
            gaps.add(gap);
        }
    }

    /// The gaps that were reported since the start, as [`GapList::all`] returns them.
    pub fn gaps(&self) -> Vec<(LogGap, u64)> {
        self.gaps.get().map(|gaps| gaps.all()).unwrap_or_default()
    }
}

/// The earliest position in a chain that any reader claims. The last backup has copied the chain up to `copied`.
fn first_claimed(
    limits: Limits,
    copied: Option<Position>,
    newest: impl Fn(u64) -> Position,
) -> Position {
    let streams = newest(limits.streams);
    copied.map_or(streams, |copied| {
        streams.min(copied.max(newest(limits.backups)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(epoch: u32, core: u16) -> ChainId {
        let core = CoreId(core);
        ChainId { epoch, core }
    }

    /// The first kept segment of each chain. Every chain has two segments of 10 bytes.
    fn kept(retained: &RetainedLog, chains: &[ChainId], streams: u64, backups: u64) -> Vec<u32> {
        let measured: Vec<Measured> = chains
            .iter()
            .map(|id| (*id, vec![(0, 10), (1, 10)]))
            .collect();
        let from = retained.older_kept_from(&measured, Limits { streams, backups }, 5);
        from.into_iter().map(Position::segment).collect()
    }

    #[test]
    fn streams_and_backups_keep_the_newest_bytes() {
        let chains = [chain(2, 0), chain(3, 0), chain(3, 1), chain(4, 0)];
        let retained = RetainedLog::new(2);
        assert_eq!(retained.backed_up(CoreId(1)), None);
        assert_eq!(kept(&retained, &chains, 0, 999), [2, 2, 2, 2]);
        assert_eq!(kept(&retained, &chains, 30, 999), [2, 1, 1, 0]);
        retained.set_backed_up_before([(chain(3, 0), Position::new(1, 4096))].into());
        assert_eq!(retained.backed_up(CoreId(1)), Some(Position::START));
        assert_eq!(kept(&retained, &chains, 0, 999), [2, 1, 0, 0]);
        assert_eq!(kept(&retained, &chains, 0, 10), [2, 2, 2, 1]);
        retained.note_backed_up(&[(chain(5, 1), Position::new(7, 0))].into());
        assert_eq!(retained.backed_up(CoreId(1)), Some(Position::new(7, 0)));
        assert_eq!(kept(&retained, &chains, 0, 999), [2, 2, 2, 2]);
    }

    #[test]
    fn the_number_of_chains_is_bounded() {
        let chains: Vec<ChainId> = (0..=RETAINED_CHAINS_MAX as u32)
            .map(|n| chain(n, 0))
            .collect();
        assert_eq!(
            kept(&RetainedLog::new(1), &chains, u64::MAX, 0)[..2],
            [2, 0]
        );
    }
}
