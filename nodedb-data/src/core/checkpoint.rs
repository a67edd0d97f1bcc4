//! Schedules the checkpoints of a core's shards and truncates the log after them.
//!
//! One task writes them, one shard after the other. A round begins when replaying the log since the
//! last one would take too long, when dirty pages take too much memory, and when the core stops.
//! The apply task takes the shard's snapshot between two commits. The rest runs in steps within the
//! budget of each turn (P2), and writers never wait for it.
//!
//! A checkpoint names the position from which a start must read the core's chain. It is the
//! earliest of the last applied record, the first Prepare without an outcome, and the first
//! decision that another core may still look up. The log is removed up to the earliest position of
//! all shards.
//!
//! A full disk abandons the round, which is tried again later. Any other failed write makes the
//! node read-only (W1).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::rc::Rc;

use nodedb_bridge::report::CheckpointReport;
use nodedb_bridge::upcall::Upcall;
use nodedb_types::{Result, ShardId, SqlState, TxnId};

use super::reply::Reply;
use super::state::State;
use crate::executor::{Signal, first_of};
use crate::offload::cancelled;
use crate::shard::Shard;
use crate::shard::checkpoint::{CheckpointInfo, ShardSnapshot};
use crate::wal::Position;

/// A unit is about 100 ns.
const UNITS_PER_US: u64 = 10;
/// Pause before a round is tried again, and between two looks at the other cores' recovery.
const RETRY_NS: u64 = 100_000_000;

/// A replay reads pages one after the other. So many take a second or two on an SSD.
const REPLAY_READS_MAX: u64 = 8192;

/// With less log than this no checkpoint is made for want of space, bytes.
const LOG_BYTES_MIN: u64 = 1 << 20;

/// So many bytes of the files are worth a checkpoint that frees them.
const PENDING_FREE_BYTES_MIN: u64 = 1 << 20;

/// Tracks checkpointing on one core: whether a checkpoint is due or running, and how the last one ended.
#[derive(Default)]
pub struct Checkpoint {
    /// Bytes that the log had then.
    log_bytes: Cell<u64>,
    replay: ReplayCost,
    is_wanted: Cell<bool>,
    is_running: Cell<bool>,
    wanted: Signal,
    /// Rounds begun so far, and how the last one that ended did so.
    begun: Cell<u64>,
    ended: RefCell<Option<(u64, Result<()>)>>,
    /// A round has ended, or there will be none.
    over: Signal,
    /// The shard of which a snapshot is wanted, and then the result.
    to_snapshot: Cell<Option<ShardId>>,
    snapshot: RefCell<Option<Result<ShardSnapshot>>>,
    snapshot_taken: Signal,
    /// Where the frame of the last applied record begins.
    applied_at: Cell<Position>,
    /// Decisions in this core's chain that a start may have to look up.
    decisions: RefCell<VecDeque<(TxnId, Position)>>,
    /// The directory that holds the shard files, to which checkpoints are written.
    pub store_dir: RefCell<PathBuf>,
    /// `VACUUM FULL` wants the segments of the current WAL chain with lower numbers to be removed.
    pub switched_at: Cell<u32>,
    /// The values of `switched_at` before which segments may still exist.
    pub switches: RefCell<Vec<u32>>,
    /// Every shard here has a checkpoint of this start.
    is_checkpointed: Cell<bool>,
    pub stats: Cell<CheckpointStats>,
}

/// What a replay of the log since the last round began would cost.
#[derive(Default)]
struct ReplayCost {
    /// Units that applying took.
    units: Cell<u64>,
    /// Rows that were updated or deleted. About every second one makes a replay read a page.
    rewritten: Cell<u64>,
    /// The buffer pool's count of pages that had become dirty when the round began.
    dirtied: Cell<u64>,
}

/// A core's checkpoint counters since the server started.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CheckpointStats {
    /// The number of completed shard checkpoints.
    pub ended: u64,
    /// The number of checkpoint rounds that were abandoned because the disk was full.
    pub abandoned: u64,
    /// The number of bytes that checkpoints have written.
    pub bytes: u64,
    /// The number of indexes that were loaded from a saved copy at startup, instead of being rebuilt from the table's rows.
    pub index_snapshots: u64,
}

impl Checkpoint {
    /// Records the WAL position of the frame that was applied last.
    pub fn note_applied(&self, at: Position) {
        self.applied_at.set(at);
    }

    /// Adds the CPU work of applying one WAL record to the total since the last checkpoint. The total estimates the cost of
    /// crash recovery, and triggers a checkpoint when it gets too large.
    pub fn note_units(&self, units: u32) {
        let so_far = self.replay.units.get();
        self.replay.units.set(so_far + u64::from(units));
    }

    /// Counts an applied update or deletion.
    pub fn note_rewritten(&self) {
        self.replay.rewritten.update(|rows| rows + 1);
    }

    /// Returns the estimated CPU work of replaying the WAL since the last checkpoints, in pace units.
    pub fn replay_units(&self) -> u64 {
        self.replay.units.get()
    }

    /// Remembers that the two-phase commit decision for `txn` is durable in this core's WAL, in the frame at position `at`.
    /// Recovery may have to look the decision up there.
    pub fn note_decision(&self, txn: TxnId, at: Position) {
        self.decisions.borrow_mut().push_back((txn, at));
    }

    /// Whether a checkpoint waits for a moment between two commits.
    pub fn waits_for_snapshot(&self) -> bool {
        self.to_snapshot.get().is_some()
    }

    /// True when no checkpoint is under way or asked for.
    pub fn is_idle(&self) -> bool {
        !self.is_wanted.get() && !self.is_running.get()
    }
}

impl State {
    /// Requests a round of checkpoints if recovery would have too much WAL to replay, or if dirty pages take too much
    /// memory.
    pub fn checkpoint_if_due(&self) {
        let checkpoint = &self.checkpoint;
        let log_bytes = self.wal().stats().bytes - checkpoint.log_bytes.get();
        // On a small disk the log must be released before it takes the space that checkpoints need.
        let share = (self.wal().free_bytes() / 4).max(LOG_BYTES_MIN);
        let reads = checkpoint.replay.rewritten.get() / 2 + self.buffer_pool.stats().dirtied
            - checkpoint.replay.dirtied.get();
        let due = reads >= REPLAY_READS_MAX && self.buffer_pool.exceeds_preload()
            || checkpoint.replay.units.get() >= self.config.checkpoint_units
            || log_bytes >= self.config.checkpoint_log_bytes.min(share)
            || self.buffer_pool.wants_checkpoint();
        if due {
            self.want_checkpoint();
        }
    }

    /// Requests a checkpoint after a bulk load, if that would free much space in the WAL or in the shard files. Called when
    /// the loaded rows have been converted to columnar storage.
    pub fn checkpoint_after_load(&self) {
        let log_bytes = self.wal().stats().bytes - self.checkpoint.log_bytes.get();
        let pending_free: u64 = self.shards.values().map(Shard::pending_free_bytes).sum();
        if log_bytes >= self.config.checkpoint_log_bytes / 8
            || pending_free >= PENDING_FREE_BYTES_MIN
        {
            self.want_checkpoint();
        }
    }

    /// Requests a round of checkpoints of this core's shards. Does nothing on a read-only node.
    pub fn want_checkpoint(&self) {
        if self.read_only.why().is_none() && !self.checkpoint.is_wanted.replace(true) {
            self.checkpoint.wanted.notify();
        }
    }

    /// Requests a final round of checkpoints when the core stops, if anything has changed since the last one.
    pub fn checkpoint_at_stop(&self) {
        let changed =
            self.checkpoint.replay.units.get() > 0 || self.maintenance.has_caught_up.get();
        // Where the log could not be begun for want of space, nobody makes checkpoints.
        if (changed || self.retention.is_overdue.get())
            && self.may_checkpoint()
            && self.wal().has_begun()
        {
            self.want_checkpoint();
        }
    }

    fn may_checkpoint(&self) -> bool {
        let has_inherited = self.replication.as_ref().is_some_and(|r| r.has_inherited());
        self.watermarks.all_recovered() && !has_inherited
    }

    /// Requests new checkpoints of the core's shards and waits until they are written, or returns their error. If
    /// checkpoints are already in progress, it waits for the next ones.
    pub async fn await_checkpoint(&self, reply: &Reply) -> Result<()> {
        let wanted = self.checkpoint.begun.get() + 1;
        self.want_checkpoint();
        loop {
            let over = self.checkpoint.over.wait();
            self.read_only.check()?;
            if let Some((round, result)) = &*self.checkpoint.ended.borrow()
                && *round >= wanted
            {
                return result.clone();
            }
            if !first_of(over, reply.cancelled()).await {
                return Err(cancelled());
            }
        }
    }

    /// The core's background task that writes checkpoints whenever they are requested.
    pub async fn checkpoint_loop(self: Rc<State>) {
        let checkpoint = &self.checkpoint;
        // It lasts from a round that finds the disk full until the end of the next round.
        let mut _claim = None;
        // A core cannot stop while it wants a round, so it asks only for one that can begin.
        while self.retention.is_overdue.get() && checkpoint.is_idle() {
            if self.may_checkpoint() || self.read_only.why().is_some() {
                self.want_checkpoint();
                break;
            }
            self.pause().await;
        }
        loop {
            let asked = checkpoint.wanted.wait();
            if !checkpoint.is_wanted.get() {
                asked.await;
                continue;
            }
            if self.read_only.why().is_some() {
                checkpoint.is_wanted.set(false);
                checkpoint.over.notify();
                return;
            }
            if !self.may_checkpoint() {
                self.pause().await;
                continue;
            }
            checkpoint.is_running.set(true);
            checkpoint.is_wanted.set(false);
            let round = checkpoint.begun.get() + 1;
            checkpoint.begun.set(round);
            let units = checkpoint.replay.units.replace(0);
            checkpoint.replay.rewritten.set(0);
            checkpoint
                .replay
                .dirtied
                .set(self.buffer_pool.stats().dirtied);
            let log_bytes = checkpoint.log_bytes.replace(self.wal().stats().bytes);
            let (before, began_ns) = (checkpoint.stats.get(), self.timers.now_ns());
            let ended = self.checkpoint_round().await;
            _claim = match &ended {
                Err(why) if why.code() == SqlState::DiskFull => {
                    self.make_room_for_checkpoint().await
                }
                _ => None,
            };
            self.note_written();
            let after = checkpoint.stats.get();
            // A former leader leaves its files as a crash would. That is no failure to report.
            if ended.is_ok() || !self.read_only.is_closed() {
                self.upcall(Upcall::Checkpointed {
                    core: self.config.core,
                    outcome: ended
                        .clone()
                        .map(|()| (after.ended - before.ended, after.bytes - before.bytes)),
                    took_ns: self.timers.now_ns().saturating_sub(began_ns),
                });
            }
            checkpoint.is_running.set(false);
            if ended.is_err() {
                checkpoint
                    .replay
                    .units
                    .set(checkpoint.replay.units.get() + units);
                checkpoint.log_bytes.set(log_bytes);
            }
            if let Err(failure) = &ended
                && failure.code() == SqlState::IoError
            {
                self.set_read_only(failure);
            }
            *checkpoint.ended.borrow_mut() = Some((round, ended.clone()));
            checkpoint.over.notify();
            match ended {
                Ok(()) => {}
                Err(_) if self.read_only.why().is_some() => return,
                // Short of space, or of memory: the state before counts, and the log still has
                // everything since.
                Err(_) => {
                    self.count(|stats| stats.abandoned += 1);
                    self.pause().await;
                    checkpoint.is_wanted.set(true);
                }
            }
        }
    }

    /// Returns the core's checkpoint statistics for `Op::Report`.
    pub fn checkpoint_report(&self) -> CheckpointReport {
        let stats = self.checkpoint.stats.get();
        let mut report = CheckpointReport {
            ended: stats.ended,
            abandoned: stats.abandoned,
            written_bytes: stats.bytes,
            replay_us: self.checkpoint.replay.units.get() / UNITS_PER_US,
            ..CheckpointReport::default()
        };
        for shard in self.shards.values() {
            let (bytes, free) = shard.store_bytes();
            report.store_bytes += bytes;
            report.store_free_bytes += free;
        }
        report
    }

    pub async fn pause(&self) {
        let until = self.timers.now_ns() + RETRY_NS;
        self.timers.until(Some(until)).await;
    }

    pub fn count(&self, change: impl FnOnce(&mut CheckpointStats)) {
        let mut stats = self.checkpoint.stats.get();
        change(&mut stats);
        self.checkpoint.stats.set(stats);
    }

    /// A checkpoint of every shard here; then what they all have passed of the log goes.
    async fn checkpoint_round(&self) -> Result<()> {
        let checkpoint = &self.checkpoint;
        let dir = checkpoint.store_dir.borrow().clone();
        let mut passed: Option<Position> = None;
        for (&id, shard) in &self.shards {
            self.prepare_index_snapshots(shard).await;
            let from = self.needed_from();
            let snapshot = self.snapshot_between_commits(id).await?;
            self.copy_out_skipped(shard).await?;
            // The checkpoint may hold a commit whose other parts are only in the log.
            self.synced().sync().await?;
            let held = || self.watermarks.newest_held(id);
            let is_at_rest = || self.wal().stats().bytes == checkpoint.log_bytes.get();
            let written = shard
                .write_checkpoint(snapshot, &self.io, &dir, &self.budget, held, is_at_rest)
                .await;
            // An index can fail while it prepares or makes its snapshot.
            for table in shard.tables() {
                self.report_invalid(&table);
            }
            let written = written?;
            self.synced().note_checkpoint(id, shard.last_checkpoint().0);
            if self.is_out_of_space() {
                shard.release_free_blocks(&self.budget, false).await?;
            }
            // Indexes may now merge what was sealed for their snapshots, and free what the
            // snapshots shared.
            for table in shard.tables() {
                self.maintenance.changed(&table);
                self.measure(&table);
            }
            self.count(|stats| {
                stats.ended += 1;
                stats.bytes += written;
            });
            passed = Some(passed.map_or(from, |p| p.min(from)));
        }
        if !checkpoint.is_checkpointed.replace(true) {
            self.watermarks.note_checkpointed();
        }
        match passed {
            Some(position) => self.release_log(position).await,
            None => Ok(()),
        }
    }

    async fn prepare_index_snapshots(&self, shard: &Shard) {
        for table in shard.tables() {
            for index in table.indexes() {
                let prepared = self
                    .budget
                    .drive(|turn| index.method.borrow_mut().poll_prepare_save(turn));
                prepared.await;
            }
        }
    }

    async fn snapshot_between_commits(&self, shard: ShardId) -> Result<ShardSnapshot> {
        self.checkpoint.to_snapshot.set(Some(shard));
        self.to_apply_signal.notify();
        loop {
            let snapshot_taken = self.checkpoint.snapshot_taken.wait();
            if let Some(snapshot) = self.checkpoint.snapshot.take() {
                return snapshot;
            }
            snapshot_taken.await;
        }
    }

    /// Captures a shard's current state for a checkpoint, if the checkpoint task is waiting for that. The task that applies
    /// commits calls this between two commits, so that the captured state has no half-applied commit.
    pub fn snapshot_if_asked(&self) {
        let Some(shard) = self.checkpoint.to_snapshot.take() else {
            return;
        };
        let snapshot = self.snapshot(shard);
        *self.checkpoint.snapshot.borrow_mut() = Some(snapshot);
        self.checkpoint.snapshot_taken.notify();
    }

    fn snapshot(&self, id: ShardId) -> Result<ShardSnapshot> {
        // A read-only node applies effects that are not in its log.
        self.read_only.check()?;
        let shard = self.shard(id)?;
        let followed = self.replication.as_ref().map(|r| r.newest());
        let mark = CheckpointInfo {
            database: self.config.database,
            clock: self.clock.now().max(followed.unwrap_or_default()),
            chain: self.chain(),
            from: self.needed_from(),
        };
        let open = self.transactions.borrow();
        let open = open.values().filter(|t| t.is_prepared_in(id)).map(|t| t.id);
        let in_doubt = self.in_doubt.borrow();
        Ok(shard.snapshot(mark, open.chain(in_doubt.of_shard(id)).collect()))
    }

    /// Where a start has to read this core's chain from.
    fn needed_from(&self) -> Position {
        let transactions = self.transactions.borrow();
        let prepared = transactions.values().filter_map(|t| t.first_frame());
        let mut decisions = self.checkpoint.decisions.borrow_mut();
        let oldest = self.watermarks.oldest_open();
        decisions.retain(|(txn, _)| *txn >= oldest);
        let decided = decisions.iter().map(|(_, at)| *at);
        let applied = self.checkpoint.applied_at.get();
        let in_doubt = self.in_doubt.borrow();
        let followed = in_doubt.first_frames().map(|(_, at)| at);
        prepared
            .chain(followed)
            .chain(decided)
            .fold(applied, Position::min)
    }
}
