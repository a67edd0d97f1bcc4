//! Computes how much of the logs change streams and backups still need.
//!
//! Streams have no storage but the logs. A stream retains the newest bytes of log, counted over all
//! cores. A checkpointed segment can be removed once that many bytes were logged, by any core,
//! after its own core moved on to the next segment.
//!
//! [`Retention`] counts this for the current chain. For a chain of an earlier start, only bytes
//! that certainly came later count: its own later segments, all later starts, and this start.
//!
//! Backups need the log that the last one has not copied (`core::watermarks`), up to a limit.
//! Beyond it, the next backup begins with checkpoints.
//!
//! A stream's retention is logged in its collection's shards (`SchemaStep::SetEmit`), so it
//! survives a restart. A reader finds out from the remaining segments what is complete
//! (`emit::log`).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_types::limits::CONSUMER_LOG_BYTES_MAX;

use crate::core::state::State;
use crate::wal::reserve::PIECES;
use crate::wal::{Chain, Position};

/// Lack of space never reduces the log that is retained for backups below this, in bytes.
const BACKUP_LOG_BYTES_MIN: u64 = 8 << 20;

/// Tracks how much of a core's current WAL chain the change streams still need.
pub struct Retention {
    /// Bytes that all cores have logged since the start.
    logged: Arc<AtomicU64>,
    /// Bytes of this core in `logged`.
    counted: Cell<u64>,
    /// The segment that is being written.
    segment: Cell<u32>,
    /// Segments behind which the core has gone on, with `logged` at that moment.
    closed: RefCell<VecDeque<(u32, u64)>>,
}

impl Retention {
    pub fn new(logged: Arc<AtomicU64>) -> Retention {
        Retention {
            logged,
            counted: Cell::new(0),
            segment: Cell::new(0),
            closed: RefCell::default(),
        }
    }

    /// Records how far this core's WAL has grown. `end` is its durable end, and `bytes` is the total that the core has
    /// logged since the server started.
    pub fn note(&self, end: Position, bytes: u64) {
        let more = bytes - self.counted.replace(bytes);
        let logged = match more {
            0 => return,
            _ => self.logged.fetch_add(more, Ordering::Relaxed) + more,
        };
        for segment in self.segment.get()..end.segment() {
            self.closed.borrow_mut().push_back((segment, logged));
        }
        self.segment.set(end.segment());
    }

    /// The first segment that holds something of the newest `kept` bytes.
    fn first_needed(&self, kept: u64) -> u32 {
        let logged = self.logged.load(Ordering::Relaxed);
        let closed = self.closed.borrow();
        let needed = closed.iter().find(|(_, at)| logged - at < kept);
        needed.map_or(self.segment.get(), |(segment, _)| *segment)
    }

    /// Forgets the WAL segments before `segment`, which have been removed.
    pub fn forget_before(&self, segment: u32) {
        let mut closed = self.closed.borrow_mut();
        while closed.front().is_some_and(|(first, _)| *first < segment) {
            closed.pop_front();
        }
    }
}

impl State {
    /// Returns how many bytes of WAL to retain for change streams. This is the largest retention setting of any stream on
    /// this core's tables, or 0 if there are no streams. More is retained for lagging consumers, up to a limit.
    pub fn kept_for_streams(&self) -> u64 {
        let tables = self.shards.values().flat_map(|shard| shard.tables());
        let kept = tables.filter_map(|table| table.emit.get());
        let kept = kept.max().map_or(0, NonZeroU64::get);
        let behind = match self.watermarks.consumers_from().load(Ordering::Relaxed) {
            from if from == u64::MAX || kept == 0 => return kept,
            0 => u64::MAX,
            from => self
                .retention
                .logged
                .load(Ordering::Relaxed)
                .saturating_sub(from),
        };
        kept.saturating_add(
            behind
                .min(CONSUMER_LOG_BYTES_MAX)
                .min(self.wal().free_bytes() / 4),
        )
    }

    /// Returns the oldest position in this core's current WAL that any change stream of the node still needs.
    pub fn streams_need_from(&self) -> Position {
        let first = self.retention.first_needed(self.kept_for_streams());
        Position::new(first, 0)
    }

    /// Where the part of this core's present chain begins that the next backup is to copy. `None`
    /// where there was no backup, which then begins with checkpoints.
    fn backup_needs_from(&self) -> Option<Position> {
        let copied = self.watermarks.backed_up(self.config.core)?;
        let kept = self.retention.first_needed(self.kept_for_backups());
        Some(copied.max(Position::new(kept, 0)))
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

    /// Returns the earliest position in this core's current WAL chain that change streams or backups still need.
    pub fn log_kept_from(&self) -> Position {
        let streams = self.streams_need_from();
        self.backup_needs_from()
            .map_or(streams, |from| streams.min(from))
    }

    /// For each WAL chain left from before the last restart, returns the earliest position that change streams or backups
    /// still need. `chains` lists the existing chains of all cores, with the size of each segment in bytes.
    pub fn older_log_kept_from(&self, chains: &[(Chain, Vec<u64>)]) -> Vec<Position> {
        let streams = self.newest_of_older(chains, self.kept_for_streams());
        let backups = self.newest_of_older(chains, self.kept_for_backups());
        let both = streams.into_iter().zip(backups).zip(chains);
        let from = |((streams, backups), (chain, _)): ((Position, Position), &(Chain, _))| {
            let copied = self.watermarks.backed_up_of_older(chain.id);
            copied.map_or(streams, |copied| streams.min(backups.max(copied)))
        };
        both.map(from).collect()
    }

    /// Where the newest `kept` bytes of all logs begin in each of these chains.
    fn newest_of_older(&self, chains: &[(Chain, Vec<u64>)], kept: u64) -> Vec<Position> {
        let logged = self.retention.logged.load(Ordering::Relaxed);
        let needed = |(chain, used): &(Chain, Vec<u64>)| {
            let later = chains.iter().filter(|(c, _)| c.id.epoch > chain.id.epoch);
            let mut after = logged + later.flat_map(|(_, used)| used).sum::<u64>();
            for (&segment, bytes) in chain.segments.iter().zip(used).rev() {
                if after >= kept {
                    return Position::new(segment + 1, 0);
                }
                after += bytes;
            }
            Position::START
        };
        chains.iter().map(needed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_needed_until_enough_was_logged_after_it_by_any_core() {
        let logged = Arc::new(AtomicU64::new(0));
        let one = Retention::new(logged.clone());
        let other = Retention::new(logged);
        one.note(Position::new(0, 4096), 1000);
        assert_eq!(one.first_needed(0), 0, "it is being written");
        one.note(Position::new(1, 4096), 1500);
        assert_eq!(one.first_needed(600), 0);
        other.note(Position::new(0, 8192), 600);
        assert_eq!(one.first_needed(601), 0);
        assert_eq!(one.first_needed(600), 1);
        one.note(Position::new(3, 0), 2000);
        assert_eq!((one.first_needed(1), one.first_needed(0)), (1, 3));
        one.forget_before(3);
        assert_eq!(one.first_needed(u64::MAX), 3);
        assert_eq!(other.first_needed(10), 0);
    }
}
