//! `VACUUM` on one core (decision 0065).
//!
//! It works in place, beside readers and writers, and logs no rows. After a crash the last checkpoint holds a part of
//! the work, and the same rows. An erased value leaves the files in three steps:
//!
//! 1. [`rewrite`] replaces every page that may hold it.
//! 2. The WAL continues in a new segment, and a checkpoint removes the earlier ones.
//! 3. The blocks that no checkpoint names any more are returned to the file system.
//!
//! What a transaction, a stream or a backup still needs is kept, and reported as a [`Retainer`].

mod columns;
mod rewrite;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use nodedb_bridge::reply::Frame;
use nodedb_bridge::space::{Retainer, VacuumStep};
use nodedb_types::{CommitTs, Result, SqlState};

use super::queue::{Queue, QueueGuard};
use super::reply::Reply;
use super::state::State;
use crate::executor::first_of;
use crate::offload::cancelled;
use crate::shard::Shard;
use crate::wal::WalError;
use crate::wal::reserve::PIECES;

/// The pause between two looks at a condition.
const POLL_NS: u64 = 5_000_000;
/// The longest wait for other transactions. After one such wait has been in vain, the step waits no more.
const PATIENCE_NS: u64 = 3_000_000_000;
/// Further checkpoints that may remove WAL which a short transaction has needed.
const LOG_RETRIES: usize = 3;
/// The most WAL segments that were ended early and are retained. A retention counts only their used bytes (B2).
const RETAINED_SWITCHES_MAX: usize = 8;
/// Units for freeing a piece of a large value.
const FREE_UNITS: u32 = 50;

/// One running step of `VACUUM`.
struct Vacuum<'a> {
    state: &'a Rc<State>,
    reply: &'a Reply,
    has_timed_out: Cell<bool>,
    retainers: RefCell<BTreeSet<Retainer>>,
}

/// Handles `Op::Vacuum`.
pub(super) async fn run(state: &Rc<State>, step: &VacuumStep, reply: &Reply) -> Result<()> {
    let vacuum = Vacuum {
        state,
        reply,
        has_timed_out: Cell::new(false),
        retainers: RefCell::default(),
    };
    // A start on a full disk makes no checkpoints until its WAL has a segment.
    if !vacuum.within_patience(|| state.wal().has_begun()).await? {
        return Err(WalError::NoSpace.into());
    }
    match step {
        VacuumStep::Compact => vacuum.compact().await?,
        VacuumStep::Rewrite { targets, since } => vacuum.rewrite(targets, *since).await?,
        VacuumStep::SwitchLog => vacuum.switch_log().await?,
        VacuumStep::Release { .. } => {}
    }
    // A backup that ends during the checkpoint may have kept it from freeing blocks.
    let was_held = state.held_shards() > 0;
    vacuum.checkpoint().await?;
    if let VacuumStep::Release { erases } = step {
        if was_held || state.held_shards() > 0 {
            vacuum.report(Retainer::Backup);
        }
        vacuum.release(*erases).await?;
    }
    let retainers = Vec::from_iter(vacuum.retainers.take());
    reply.send(Frame::Retained(retainers)).await
}

async fn poll_pause(state: &State) {
    state
        .timers
        .until(Some(state.timers.now_ns() + POLL_NS))
        .await;
}

impl Vacuum<'_> {
    fn report(&self, retainer: Retainer) {
        self.retainers.borrow_mut().insert(retainer);
    }

    /// Turns the error for a damaged page into a retainer, so that the other tables are still vacuumed (N1).
    fn pass_damage(&self, result: Result<()>) -> Result<()> {
        match result {
            Err(failure) if failure.code() == SqlState::DataCorrupted => {
                self.report(Retainer::SetAside);
                Ok(())
            }
            other => other,
        }
    }

    /// Waits for its turn in `queue`. The task ahead may wait for a checkpoint, so this fails if none can be made.
    async fn enter<'q>(&self, queue: &'q Queue) -> Result<QueueGuard<'q>> {
        let (mut entering, mut place) = (std::pin::pin!(queue.enter()), None);
        loop {
            let entered = async { place = Some(entering.as_mut().await) };
            first_of(entered, self.state.pause()).await;
            match place.take() {
                Some(place) => return Ok(place),
                None => self.pace(1).await?,
            }
        }
    }

    fn check(&self) -> Result<()> {
        if self.reply.is_cancelled() {
            Err(cancelled())
        } else {
            self.state.read_only.check()
        }
    }

    /// Waits for a condition that the core's own work will bring about.
    async fn until(&self, mut is_done: impl FnMut() -> bool) -> Result<()> {
        while !is_done() {
            self.check()?;
            poll_pause(self.state).await;
        }
        Ok(())
    }

    /// Waits a limited time for a condition that depends on others, and returns whether it holds.
    async fn within_patience(&self, mut is_done: impl FnMut() -> bool) -> Result<bool> {
        let timers = &self.state.timers;
        let end = timers.now_ns() + PATIENCE_NS;
        self.until(|| is_done() || self.has_timed_out.get() || timers.now_ns() >= end)
            .await?;
        let is_done = is_done();
        self.has_timed_out.update(|has| has || !is_done);
        Ok(is_done)
    }

    /// Charges `units` of work, and writes the dirty pages before they outgrow the memory or the free disk space.
    async fn pace(&self, units: u32) -> Result<()> {
        let state = self.state;
        state.spend_large(units).await;
        if state.buffer_pool.wants_checkpoint() || state.has_too_much_for_disk() {
            self.checkpoint().await?;
        }
        self.check()
    }

    /// Waits for a checkpoint. On a full disk each failed attempt frees a part of the reserve for the next one.
    async fn checkpoint(&self) -> Result<()> {
        for _ in 0..PIECES {
            match self.state.await_checkpoint(self.reply).await {
                Err(failure) if failure.code() == SqlState::DiskFull => {}
                ended => return ended,
            }
        }
        self.state.await_checkpoint(self.reply).await
    }

    /// Applies the commits up to `since`, and frees what they have deleted or dropped unless it is still read.
    async fn free_unused(&self, since: CommitTs) -> Result<()> {
        let state = self.state;
        self.until(|| !state.is_open_until(since)).await?;
        for table in state.shards.values().flat_map(Shard::tables) {
            while table.has_history_until(since) && state.release_some(&table).await {
                self.check()?;
            }
            state.spend(1).await;
        }
        state.maintenance.released.notify();
        self.until(|| !state.maintenance.is_freeing()).await?;
        for shard in state.shards.values() {
            while shard.log.borrow_mut().free_piece() {
                state.spend(FREE_UNITS).await;
            }
        }
        Ok(())
    }

    async fn compact(&self) -> Result<()> {
        self.free_unused(self.state.clock.now()).await?;
        for shard in self.state.shards.values() {
            let end = shard.log.borrow().end();
            while let Some(segment) = shard.take_sparse() {
                self.pass_damage(self.state.compact(shard, segment).await)?;
                self.pace(1).await?;
                // Concurrent writes would keep this going.
                if segment >= end {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Reports the streams and backups if they retain too many segments that were ended early. Returns whether they do.
    fn report_retained_switches(&self) -> bool {
        let state = self.state;
        let mut switches = state.checkpoint.switches.borrow_mut();
        switches.retain(|first| state.wal().bytes_before(*first) > 0);
        // On a full disk the new segment would come from the reserve, and the old one would stay.
        if switches.len() < RETAINED_SWITCHES_MAX && !state.is_out_of_space() {
            return false;
        }
        let has_streams = state.kept_for_streams() > 0;
        let has_backup = state.keeps_log_for_backups();
        if has_streams {
            self.report(Retainer::Streams);
        }
        if has_backup {
            self.report(Retainer::Backup);
        }
        has_streams || has_backup
    }

    /// Logs an empty record in a new segment. The next checkpoint then needs no earlier segment.
    async fn switch_log(&self) -> Result<()> {
        let state = self.state;
        self.until(|| state.can_switch_segment()).await?;
        if self.report_retained_switches() {
            return Ok(());
        }
        let (first, ticket) = state.switch_segment();
        state.checkpoint.switched_at.set(first);
        state.checkpoint.switches.borrow_mut().push(first);
        match ticket?.wait().await {
            // The earlier segments would stay anyway, which is reported.
            Err(failure)
                if failure.code() == SqlState::DiskFull && state.kept_for_streams() > 0 =>
            {
                Ok(())
            }
            logged => logged,
        }
    }

    async fn release(&self, erases: bool) -> Result<()> {
        let state = self.state;
        if erases {
            self.report_old_log().await?;
        }
        for shard in state.shards.values() {
            if shard.has_unloaded_blocks() {
                self.report(Retainer::Unloaded);
            }
            let released = shard.release_free_blocks(&state.budget, erases).await;
            // A failed sync may have lost pages that were written since the checkpoint (W1).
            if let Err(failure) = &released
                && failure.code() == SqlState::IoError
            {
                state.set_read_only(failure);
            }
            released?;
        }
        Ok(())
    }

    /// Reports why WAL from before [`Vacuum::switch_log`] still exists, if it does.
    async fn report_old_log(&self) -> Result<()> {
        let (state, first) = (self.state, self.state.checkpoint.switched_at.get());
        for _ in 0..LOG_RETRIES {
            if state.first_replayed_segment() < first {
                state.pause().await;
                self.checkpoint().await?;
            }
        }
        if state.keeps_log_for_backups() {
            self.report(Retainer::Backup);
        }
        if state.watermarks.retained().is_older_gone() && state.wal().bytes_before(first) == 0 {
            return Ok(());
        }
        let (has_streams, is_replayed) = (
            state.kept_for_streams() > 0,
            state.first_replayed_segment() < first,
        );
        if has_streams {
            self.report(Retainer::Streams);
        }
        if is_replayed && state.wal().durable_end().segment() >= first {
            self.report(Retainer::Transaction);
        }
        if !has_streams && !is_replayed {
            self.report(Retainer::Backup);
        }
        Ok(())
    }
}
