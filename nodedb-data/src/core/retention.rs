//! A core's part in the retention of log: it measures segments, and removes those that `wal::retained` does not keep.
//!
//! A stream retains the newest bytes of log, counted over all cores. A checkpointed segment can be removed once that many
//! bytes were logged, by any core, after its own core moved on to the next segment. A segment counts with all that it has
//! allocated, however early it was left.
//!
//! Core 0 also looks after the chains of earlier starts. It returns their unused space to the file system, so a start
//! leaves only the frames that it has written.
//!
//! A stream's retention is logged in its collection's shards (`SchemaStep::SetEmit`), so it survives a restart. A reader
//! finds out from the remaining segments what is complete (`emit::log`).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_types::{CoreId, Result};

use super::commit::{Ticket, Work, WorkKind};
use crate::core::state::State;
use crate::wal::reserve::{Allowance, PIECES};
use crate::wal::retained::{Limits, LogGap, Measured};
use crate::wal::{Chain, Position, Record, RecordHeader, RecordKind, file_bytes, spare_name};

/// Lack of space never reduces the log that is retained for backups below this, in bytes.
const BACKUP_LOG_BYTES_MIN: u64 = 8 << 20;
/// Each start with a number that is a multiple of this makes checkpoints, if so many earlier starts have left log.
const STARTS_PER_CHECKPOINT: u32 = 8;
/// How many pauses core 0 then waits for the checkpoints of the other cores.
const PAUSES_MAX: usize = 20;

/// The segments that one core is responsible for.
#[derive(Default)]
pub struct Retention {
    /// Bytes that the logs of all cores have taken since the start.
    logged: Arc<AtomicU64>,
    /// The end of this core's chain, as far as it is counted in `logged`.
    counted: Cell<Position>,
    closed: RefCell<VecDeque<Closed>>,
    /// The requests for a new segment that this core has served.
    switches: Cell<u32>,
    /// The folder of the log, and the chains that earlier starts have left in it.
    pub older: RefCell<(PathBuf, Vec<Chain>)>,
    /// On core 0, the bytes that the files of earlier starts take.
    pub older_bytes: Cell<u64>,
    /// Whether the file system has taken back the unused space of all these chains. `None` before the first try.
    is_shrunk: Cell<Option<bool>>,
    /// Whether this start makes checkpoints only in order to release them.
    pub is_overdue: Cell<bool>,
}

/// A segment behind which the core has gone on.
struct Closed {
    segment: u32,
    /// [`Retention::logged`] at that moment.
    at: u64,
    /// [`Retention::logged`] at the last commit with rows in it. That of a bulk load can be much later.
    committed_at: u64,
}

impl Retention {
    pub fn new(logged: Arc<AtomicU64>) -> Retention {
        Retention {
            logged,
            ..Retention::default()
        }
    }

    /// Records that this core's chain is durable up to `end`. `bytes_of` returns the length of a segment.
    pub fn note(&self, end: Position, bytes_of: impl Fn(u32) -> u64) {
        let before = self.counted.replace(end);
        if before == end {
            return;
        }
        let closed = before.segment()..end.segment();
        let whole = closed.clone().map(bytes_of).sum::<u64>() + u64::from(end.offset());
        let more = whole.saturating_sub(u64::from(before.offset()));
        let logged = self.logged.fetch_add(more, Ordering::Relaxed) + more;
        for segment in closed {
            self.closed.borrow_mut().push_back(Closed {
                segment,
                at: logged,
                committed_at: logged,
            });
        }
    }

    /// Records the commit of a transaction whose first rows are at `first`.
    pub fn note_committed(&self, first: Position) {
        let mut closed = self.closed.borrow_mut();
        if let Ok(at) = closed.binary_search_by_key(&first.segment(), |own| own.segment) {
            closed[at].committed_at = self.logged();
        }
    }

    /// Returns where this core's rows begin for a reader of the commits from `from` on. Both count like `logged`.
    fn first_row(&self, from: u64) -> u64 {
        let closed = self.closed.borrow();
        let needed = closed.iter().find(|own| own.committed_at >= from);
        needed.map_or(from, |own| own.at.min(from))
    }

    fn logged(&self) -> u64 {
        self.logged.load(Ordering::Relaxed)
    }

    /// The first segment that holds something of the newest `kept` bytes.
    fn first_needed(&self, kept: u64) -> u32 {
        let (logged, closed) = (self.logged(), self.closed.borrow());
        let needed = closed.iter().find(|own| logged - own.at < kept);
        needed.map_or(self.counted.get().segment(), |own| own.segment)
    }

    /// Forgets the segments before `segment`, which have been removed.
    fn forget_before(&self, segment: u32) {
        let mut closed = self.closed.borrow_mut();
        while closed.front().is_some_and(|first| first.segment < segment) {
            closed.pop_front();
        }
    }
}

impl State {
    /// The bytes of log that are retained for the change streams on this core's tables and for their consumers. It is 0
    /// without streams.
    pub fn kept_for_streams(&self) -> u64 {
        let tables = self.shards.values().flat_map(|shard| shard.tables());
        let largest = tables.filter_map(|table| table.emit.get()).max();
        let (logged, free_bytes) = (self.retention.logged(), self.wal().free_bytes());
        (self.watermarks.retained()).with_consumers(
            largest.map_or(0, NonZeroU64::get),
            logged,
            free_bytes,
            |from| self.retention.first_row(from),
        )
    }

    /// The most bytes of log that wait for the next backup. Others need the disk, too.
    ///
    /// A full disk still retains half the size of its reserve, so that a working archive gets no gap. That is less than
    /// deletions may take from the reserve.
    fn kept_for_backups(&self) -> u64 {
        let wal = self.wal();
        let reserved = wal
            .reserve()
            .map_or(0, |reserve| reserve.piece_bytes * PIECES as u64);
        let floor = BACKUP_LOG_BYTES_MIN.max(reserved / 2);
        self.config
            .backup_log_bytes
            .min(floor.max(wal.free_bytes() / 4))
    }

    fn log_limits(&self) -> Limits {
        Limits {
            streams: self.kept_for_streams(),
            backups: self.kept_for_backups(),
        }
    }

    /// Whether a backup is running, or log is kept for the next one.
    pub(super) fn keeps_log_for_backups(&self) -> bool {
        let retained = self.watermarks.retained();
        retained.backed_up(self.config.core).is_some() || retained.is_held()
    }

    /// The earliest position in this core's chain that is retained.
    pub fn log_kept_from(&self) -> Position {
        let newest = |bytes| Position::new(self.retention.first_needed(bytes), 0);
        (self.watermarks.retained()).kept_from(self.config.core, self.log_limits(), newest)
    }

    /// Takes over the chains of earlier starts, at the end of recovery. Their `lost` segments stay in the inventory until
    /// retention would have removed them, so that readers know of the gap.
    pub(super) async fn inherit_log(
        &self,
        dir: PathBuf,
        mut chains: Vec<Chain>,
        lost: &[LogGap],
    ) -> Result<()> {
        let epoch = self.config.epoch;
        for gap in lost {
            let at = chains.binary_search_by_key(&gap.chain, |chain| chain.id);
            let at = at.unwrap_or_else(|at| {
                chains.insert(
                    at,
                    Chain {
                        id: gap.chain,
                        segments: Vec::new(),
                        end: None,
                    },
                );
                at
            });
            if let Err(place) = chains[at].segments.binary_search(&gap.first) {
                chains[at].segments.insert(place, gap.first);
            }
        }
        // Other cores may still be looking for the ends of the last start's chains.
        if self.config.core.0 == 0 && self.wal().has_begun() {
            let is_final = |chain: &&mut Chain| chain.end.is_some() && chain.id.epoch + 1 < epoch;
            for chain in chains.iter_mut().filter(is_final) {
                chain.trim(&self.io, &dir).await?;
                if chain.id.epoch + 2 == epoch {
                    chain.shrink(&self.io, &dir).await;
                }
            }
        }
        // Without it, a server that starts often and writes little would never release its log.
        let starts = chains.chunk_by(|a, b| a.id.epoch == b.id.epoch).count() as u32;
        let is_due =
            epoch.is_multiple_of(STARTS_PER_CHECKPOINT) && starts + 1 >= STARTS_PER_CHECKPOINT;
        let is_overdue = is_due && self.wal().reserve().is_some();
        self.retention.is_overdue.set(is_overdue);
        *self.retention.older.borrow_mut() = (dir, chains);
        Ok(())
    }

    /// Removes the log that neither a start needs nor a reader claims. A start needs this core's chain from `passed` on, and
    /// the chains of earlier starts until every shard of every core has a checkpoint of this one.
    pub(super) async fn release_log(&self, passed: Position) -> Result<()> {
        let (watermarks, retained) = (&self.watermarks, self.watermarks.retained());
        let is_first = self.config.core.0 == 0;
        if self.retention.is_overdue.take() && is_first {
            for _ in (0..PAUSES_MAX).take_while(|_| !watermarks.all_checkpointed()) {
                self.pause().await;
            }
        }
        if retained.is_held() {
            return Ok(());
        }
        if is_first && watermarks.all_checkpointed() && !retained.is_older_gone() {
            let (dir, mut chains) = self.retention.older.take();
            let released = self.release_older(&dir, &mut chains).await;
            chains.retain(|chain| !chain.segments.is_empty());
            if chains.is_empty() {
                retained.note_older_gone();
            }
            *self.retention.older.borrow_mut() = (dir, chains);
            released?;
        }
        if retained.is_older_gone() {
            self.wal().older_chains_released();
        }
        let needed = passed.min(self.log_kept_from());
        self.wal().release_before(needed).await?;
        self.retention.forget_before(needed.segment());
        Ok(())
    }

    /// Removes what is not retained of older chains, oldest first. The first segment of a chain names the ends of those
    /// before it, and stays as long as there is one.
    async fn release_older(&self, dir: &Path, chains: &mut [Chain]) -> Result<()> {
        let is_shrunk = self.retention.is_shrunk.get();
        let mut measured: Vec<Measured> = Vec::with_capacity(chains.len());
        for chain in chains.iter_mut() {
            if chain.end.is_some() {
                chain.trim(&self.io, dir).await?;
            }
            let segments = chain.allocated(&self.io, dir, is_shrunk != Some(false));
            measured.push((chain.id, segments.await?));
        }
        let (limits, logged) = (self.log_limits(), self.retention.logged());
        let kept = (self.watermarks.retained()).older_kept_from(&measured, limits, logged);
        let (mut oldest_left, mut all_shrunk) = (u32::MAX, true);
        for (chain, from) in chains.iter_mut().zip(kept) {
            let names_ends = oldest_left < chain.id.epoch;
            chain
                .release_before(&self.io, dir, from, names_ends)
                .await?;
            if !chain.segments.is_empty() {
                oldest_left = oldest_left.min(chain.id.epoch);
            }
            if is_shrunk.is_none() {
                all_shrunk &= chain.shrink(&self.io, dir).await;
            }
        }
        self.retention.is_shrunk.set(is_shrunk.or(Some(all_shrunk)));
        Ok(())
    }

    /// Measures the files of earlier starts, unless they are still as `known` describes them.
    pub(super) async fn measure_older_log(&self, known: &mut Option<(usize, Option<bool>)>) {
        let (dir, chains) = self.retention.older.borrow().clone();
        let is_shrunk = self.retention.is_shrunk.get();
        let now = (
            chains.iter().map(|chain| chain.segments.len()).sum(),
            is_shrunk,
        );
        // The list is absent during recovery, and while a checkpoint removes segments.
        if dir.as_os_str().is_empty() || known.replace(now) == Some(now) {
            return;
        }
        let mut bytes = 0;
        for chain in &chains {
            let is_shrunk = is_shrunk.unwrap_or(chain.id.epoch + 1 < self.config.epoch);
            let segments = chain.allocated(&self.io, &dir, is_shrunk).await;
            bytes += segments.iter().flatten().map(|(_, own)| own).sum::<u64>();
        }
        for core in self.config.cores..self.config.shards {
            let spare = dir.join(spare_name(CoreId(core)));
            bytes += file_bytes(&self.io, spare).await.unwrap_or(0);
        }
        self.retention.older_bytes.set(bytes);
    }

    /// Whether the log has room for the record of [`State::switch_segment`].
    pub(super) fn can_switch_segment(&self) -> bool {
        self.wal().has_room(seal().encoded_bytes())
    }

    /// Logs an empty record in a new segment, so that the next checkpoint needs no earlier one. Returns the number of that
    /// segment, and the ticket of the record.
    pub(super) fn switch_segment(&self) -> (u32, Result<Rc<Ticket>>) {
        let (wal, mut record) = (self.wal(), seal());
        // Change streams learn from the timestamp that the log is complete from here on.
        let followed = self.replication.as_ref().map(|own| own.newest());
        record.header.commit_ts = self.clock.now().max(followed.unwrap_or_default());
        let first = wal.switch_segment();
        let ticket = match &self.replication {
            Some(replication) => Ok(self.append_local(replication, &record)),
            None => {
                let work = Work::new(WorkKind::Followed, Vec::new());
                let ticket = work.ticket.clone();
                wal.allow_reserve(Allowance::Checkpoint);
                let appended = wal.append(&[record], work);
                appended
                    .map(|()| ticket)
                    .map_err(|refused| refused.error.into())
            }
        };
        wal.hurry();
        (first, ticket)
    }

    /// Begins a new segment if a backup has asked for that since the last call, because it has found damage.
    pub(super) async fn switch_if_requested(&self) -> Result<()> {
        let requested = self.watermarks.retained().requested_switches();
        if self.retention.switches.replace(requested) == requested {
            return Ok(());
        }
        while !self.can_switch_segment() {
            self.read_only.check()?;
            self.pause().await;
        }
        self.switch_segment().1?.wait().await
    }
}

fn seal() -> Record<'static> {
    Record {
        header: RecordHeader::of_log(RecordKind::Seal),
        payload: &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_needed_until_enough_was_allocated_after_it_by_any_core() {
        let logged = Arc::new(AtomicU64::new(0));
        let one = Retention::new(logged.clone());
        let other = Retention::new(logged);
        let length = |_| 1 << 20;
        one.note(Position::new(0, 4096), length);
        assert_eq!(one.first_needed(0), 0, "it is being written");
        one.note(Position::new(1, 4096), length);
        assert_eq!(one.logged(), (1 << 20) + 4096, "the unused rest counts");
        assert_eq!(one.first_needed(600), 0);
        other.note(Position::new(0, 8192), length);
        assert_eq!((one.first_needed(8193), one.first_needed(8192)), (0, 1));
        one.note(Position::new(3, 0), length);
        assert_eq!((one.first_needed(1), one.first_needed(0)), (1, 3));
        one.forget_before(3);
        assert_eq!(one.first_needed(u64::MAX), 3);
        assert_eq!(other.first_needed(10), 0);
    }

    #[test]
    fn a_reader_needs_the_rows_of_a_load_until_it_has_passed_its_commit() {
        let retention = Retention::default();
        let log_up_to = |segments: std::ops::RangeInclusive<u32>| {
            segments.for_each(|segment| retention.note(Position::new(segment, 0), |_| 100));
        };
        log_up_to(1..=9);
        assert_eq!(retention.first_row(850), 850);
        retention.note_committed(Position::new(2, 0));
        log_up_to(10..=12);
        assert_eq!(retention.first_row(850), 300);
        assert_eq!(retention.first_row(901), 901);
    }
}
