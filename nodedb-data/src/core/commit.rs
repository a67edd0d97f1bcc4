//! The commit pipeline: append, group commit, apply, reply, emit.
//!
//! A writer appends its records together with a [`Work`], in one turn. One task flushes the log
//! group by group. Another applies durable work in log order, unless one is slow
//! ([`super::overtaking`]). When a flush fails, its work is discarded: the write intents are
//! released and the LSNs are used again.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use nodedb_bridge::event::{EventBatch, EventOp, WriteEvent};
use nodedb_bridge::plan::Outcome;
use nodedb_bridge::upcall::Upcall;
use nodedb_types::limits::WAL_FRAME_BYTES_MAX;
use nodedb_types::{
    ActorId, CollectionId, CommitTs, Failure, Lsn, Result, SchemaVersion, ShardId, TxnId,
};

use super::config::PanicIn;
use super::read_only::outcome_unknown;
use super::state::State;
use super::throttle::throttled;
use super::transaction::Transaction;
use crate::executor::{Signal, first_of};
use crate::shard::apply::{Commit, units_of};
use crate::shard::effect::RowEffect;
use crate::shard::hints::PREFETCHED_MAX;
use crate::shard::insert::{Inserts, Run};
use crate::shard::intent::{IntentOwner, Phase};
use crate::shard::schema_codec::SchemaRecord;
use crate::shard::table::Table;
use crate::wal::codec::{FRAME_HEADER_BYTES, RECORD_HEADER_BYTES};
use crate::wal::reserve::Allowance;
use crate::wal::{
    ChainId, Durable, FlushFailed, Position, Record, RecordHeader, RecordKind, WalError,
};

/// Idle time after the last write before the log is sealed.
const SEAL_AFTER_NS: u64 = 20_000_000;

/// Time from a change of the file `synced` to its sync. A power loss can leave the file outdated by twice as much.
const SYNC_SYNCED_AFTER_NS: u64 = 1_000_000_000;

/// Longest time for which the flush of records is put off while nobody waits for them.
const LAZY_FLUSH_NS: u64 = 5_000_000;
/// Pause between two checks of a full disk for space.
const SPACE_AFTER_NS: u64 = 100_000_000;
/// Checks after which the first core tries again to release the logs of older starts.
const TRIES_PER_CHECKPOINT: u32 = 10;

/// Units for copying a loaded row for its event.
const EVENT_UNITS: u32 = 2;
/// The events of more rows are left to the log, because they are built in one turn (P2).
const EVENTS_MAX: usize = 1 << 16;

/// The maximum total size of the records in one WAL frame, in bytes.
pub const FRAME_RECORDS_BYTES_MAX: usize = WAL_FRAME_BYTES_MAX - FRAME_HEADER_BYTES;
/// The maximum total size in bytes of the records in one WAL append. The limit leaves room in the WAL frame for one more
/// record header, because a follower prepends an empty record.
pub const RECORDS_BYTES_MAX: usize = FRAME_RECORDS_BYTES_MAX - RECORD_HEADER_BYTES;

/// A handle for waiting on records that were appended to the WAL. It reports when their changes have been applied to
/// the tables, or the error if that has failed.
pub struct Ticket {
    /// The shard and the LSN of each appended record.
    pub lsns: Vec<(ShardId, Lsn)>,
    result: RefCell<Option<Result<()>>>,
    signal: Signal,
}

impl Ticket {
    pub async fn wait(&self) -> Result<()> {
        loop {
            let over = self.signal.wait();
            if let Some(result) = self.result.borrow().clone() {
                return result;
            }
            over.await;
        }
    }

    pub(super) fn finish(&self, result: Result<()>) {
        *self.result.borrow_mut() = Some(result);
        self.signal.notify();
    }
}

/// A WAL record that is not appended yet. It gets its LSN when it is appended.
pub struct Draft {
    pub kind: RecordKind,
    pub shard: ShardId,
    pub commit_ts: CommitTs,
    pub txn: TxnId,
    pub actor: ActorId,
    pub schema: SchemaVersion,
    pub collection: CollectionId,
    pub payload: Vec<u8>,
}

impl Draft {
    /// Creates a WAL record that is yet to be appended. Its transaction id, collection id, schema version and commit
    /// timestamp have default values. The caller sets those that the record needs.
    pub fn new(kind: RecordKind, shard: ShardId, payload: Vec<u8>) -> Draft {
        Draft {
            kind,
            shard,
            commit_ts: CommitTs::default(),
            txn: TxnId::default(),
            actor: ActorId::SYSTEM,
            schema: SchemaVersion::default(),
            collection: CollectionId::default(),
            payload,
        }
    }

    pub fn bytes(&self) -> usize {
        RECORD_HEADER_BYTES + self.payload.len()
    }

    /// Fails with XX000 if a replay could not read the record (N1). Release builds read back only schema steps.
    fn read_back(&self) -> Result<()> {
        if !cfg!(debug_assertions) && self.kind != RecordKind::Schema {
            return Ok(());
        }
        crate::shard::payload::check_readable(self.kind, &self.payload).map_err(|failure| {
            Failure::internal("the change was refused because its log record cannot be read back")
                .with_detail(format!("Decoding failed: {}.", failure.message()))
        })
    }
}

/// The row changes that one statement makes to one table.
pub struct Part {
    pub table: Rc<Table>,
    pub schema: SchemaVersion,
    pub effects: Vec<RowEffect>,
    /// The rows that a bulk load, such as `COPY`, inserts into the table. Empty for other writes, which put their row
    /// changes in `effects` instead.
    pub loaded: Vec<Inserts>,
    /// Whether any of the changed rows has values stored out of line, before or after the change.
    pub has_large: bool,
}

impl Part {
    pub fn new(table: Rc<Table>, schema: SchemaVersion) -> Part {
        Part {
            table,
            schema,
            effects: Vec::new(),
            loaded: Vec::new(),
            has_large: false,
        }
    }
}

/// Counts the rows for which a replication slot may send a change. Those of the catalog stand for `TRUNCATE`.
pub fn event_rows(parts: &[Part]) -> u64 {
    let has_events = |part: &&Part| part.table.emit.get().is_some() || part.table.id.is_system();
    let rows =
        |part: &Part| part.effects.len() + part.loaded.iter().map(Inserts::count).sum::<usize>();
    parts.iter().filter(has_events).map(rows).sum::<usize>() as u64
}

/// The action to take once appended WAL records are durable.
pub enum WorkKind {
    Rows {
        owner: Rc<IntentOwner>,
        actor: ActorId,
        parts: Vec<Part>,
        /// Set if the WAL frame with these records also holds the decision of a two-phase commit. It is the id of the
        /// transaction that was decided.
        decides: Option<TxnId>,
    },
    /// The appended records log one two-phase commit decision that applies to all of these transactions.
    Decision(Vec<TxnId>),
    /// The first phase of a two-phase commit: the WAL records are `Prepare` records with the rows that this transaction
    /// has written.
    Prepared(Rc<Transaction>),
    Finished(Rc<Transaction>, Outcome),
    Schema(Vec<ShardId>, SchemaRecord),
    /// This node is a follower and has received the records from the leader. They are applied directly, as in WAL replay.
    Followed,
}

impl WorkKind {
    /// The statement or transaction that ends with this action, if any.
    fn owner(&self) -> Option<&IntentOwner> {
        match self {
            WorkKind::Rows { owner, .. } => Some(owner),
            WorkKind::Finished(transaction, _) => Some(&transaction.owner),
            _ => None,
        }
    }
}

/// One append to the WAL, with the action to take once it is durable.
pub struct Work {
    pub(super) what: WorkKind,
    pub(super) ticket: Rc<Ticket>,
    /// The encoded WAL records. Only a cluster node keeps them, while it waits for Raft to commit them. They are never
    /// discarded.
    pub(super) records: Bytes,
    /// Whether a task is waiting for these records to be flushed.
    pub(super) is_urgent: bool,
    /// When the records became durable.
    pub(super) durable_ns: Cell<u64>,
}

impl Work {
    pub(super) fn new(what: WorkKind, lsns: Vec<(ShardId, Lsn)>) -> Work {
        let ticket = Rc::new(Ticket {
            lsns,
            result: RefCell::default(),
            signal: Signal::default(),
        });
        Work {
            what,
            ticket,
            records: Bytes::new(),
            is_urgent: false,
            durable_ns: Cell::new(0),
        }
    }

    /// Calls `visit` with the rows that the work applies or discards.
    pub(super) fn with_parts(&self, visit: impl FnOnce(&[Part])) {
        match &self.what {
            WorkKind::Rows { parts, .. } => visit(parts),
            WorkKind::Finished(transaction, _) => visit(&transaction.parts()),
            _ => {}
        }
    }
}

impl State {
    /// Returns the id of the WAL chain that this core writes. A chain is the log that one core writes between two restarts.
    pub fn chain(&self) -> ChainId {
        ChainId {
            epoch: self.config.epoch,
            core: self.config.core,
        }
    }

    /// Waits until the WAL's next group commit has room for `bytes` bytes of records. The caller must then append them
    /// without yielding first. Fails if they are too large for any group, if the node is read-only, or if the disk is full
    /// and `allowance` does not let them use the disk reserve.
    pub async fn reserve(&self, bytes: usize, allowance: Allowance) -> Result<()> {
        loop {
            self.reserve_outcome(bytes).await?;
            if self.may_use_reserve(allowance) {
                self.wal().allow_reserve(allowance);
                return Ok(());
            }
            if self.is_reserve_short() {
                Box::pin(self.require_reserve()).await?;
                continue;
            }
            if !self.wal().is_full() {
                return Ok(());
            }
            // Until the chain has begun, the next flush finds out.
            self.wal().space().await?;
            if !self.wal().has_begun() && self.wal().has_room(bytes) {
                return Ok(());
            }
        }
    }

    /// Waits until the WAL has room for `bytes` of records that log a transaction's commit or abort. Unlike `reserve`, it
    /// does not fail on a full disk, because the outcome must still be logged.
    pub async fn reserve_outcome(&self, bytes: usize) -> Result<()> {
        if bytes > RECORDS_BYTES_MAX {
            return Err(WalError::TooLarge { bytes }.into());
        }
        if let Some(replication) = &self.replication {
            return replication.reserve(bytes).await;
        }
        loop {
            self.read_only.check()?;
            if self.wal().has_room(bytes) {
                return Ok(());
            }
            self.wal().room(bytes).await;
        }
    }

    /// Appends records to the WAL, and returns a ticket to wait on. `what` says what to do once they are durable. The
    /// caller must have reserved WAL space for them earlier in the same turn.
    pub fn append(&self, drafts: &[Draft], what: WorkKind) -> Result<Rc<Ticket>> {
        self.append_work(drafts, what, true)
    }

    /// Appends WAL records without requesting a flush, because no client waits for them. They are flushed with the next
    /// records that a task waits for, or after [`LAZY_FLUSH_NS`] at the latest. Room for them must have been reserved in
    /// this turn.
    pub fn append_lazily(&self, drafts: &[Draft], what: WorkKind) -> Result<Rc<Ticket>> {
        self.append_work(drafts, what, false)
    }

    /// Whether any task is waiting for the WAL append that `what` describes to be applied.
    pub(super) fn is_awaited(&self, what: &WorkKind) -> bool {
        self.changed.is_awaited() || what.owner().is_some_and(|own| own.released.is_awaited())
    }

    fn append_work(&self, drafts: &[Draft], what: WorkKind, is_urgent: bool) -> Result<Rc<Ticket>> {
        if let Err(failure) = drafts.iter().try_for_each(Draft::read_back) {
            self.discard(&what);
            self.changed.notify();
            return Err(failure);
        }
        let lsns: Vec<(ShardId, Lsn)> = drafts
            .iter()
            .map(|d| (d.shard, self.shards[&d.shard].take_lsn()))
            .collect();
        let records: Vec<Record<'_>> = drafts
            .iter()
            .zip(&lsns)
            .map(|(draft, (shard, lsn))| Record {
                header: RecordHeader {
                    kind: draft.kind,
                    shard: *shard,
                    lsn: *lsn,
                    commit_ts: draft.commit_ts,
                    txn: draft.txn,
                    actor: draft.actor,
                    schema_version: draft.schema,
                    collection: draft.collection,
                },
                payload: &draft.payload,
            })
            .collect();
        let is_urgent = is_urgent || self.is_awaited(&what);
        let work = Work {
            is_urgent,
            ..Work::new(what, lsns)
        };
        let ticket = work.ticket.clone();
        if self.config.faults.acknowledge_early {
            ticket.finish(Ok(()));
        }
        if let Some(replication) = &self.replication {
            replication.propose(&records, work);
            return Ok(ticket);
        }
        let appended = match work.what {
            WorkKind::Finished(..) => self.wal().append_outcome(&records, work),
            _ => self.wal().append(&records, work),
        };
        if let Err(refused) = appended {
            // Room was reserved, so only a failed log refuses.
            for (shard, _) in refused.value.ticket.lsns.iter().rev() {
                self.shards[shard].return_lsn();
            }
            return Err(refused.error.into());
        }
        if is_urgent {
            self.wal().hurry();
        }
        Ok(ticket)
    }

    /// The core's background task that flushes the WAL. It runs until the WAL fails.
    pub async fn flush_loop(self: Rc<State>) {
        let wal = self.wal().clone();
        loop {
            let pause_ns = if wal.has_begun() {
                wal.needs_seal().then_some(SEAL_AFTER_NS)
            } else {
                Some(SPACE_AFTER_NS)
            };
            let idle_at = pause_ns.map(|pause| self.timers.now_ns() + pause);
            let flushed = if first_of(wal.ready(), self.timers.until(idle_at)).await {
                let latest = self.timers.now_ns() + LAZY_FLUSH_NS;
                first_of(wal.due(), self.timers.until(Some(latest))).await;
                self.timed(wal.flush()).await
            } else if wal.has_begun() {
                self.timed(wal.seal()).await
            } else {
                wal.try_begin().await;
                continue;
            };
            match (flushed, &self.replication) {
                (Ok(durable), _) => self.hand_over(durable),
                (Err(failed), Some(replication)) if matches!(failed.error, WalError::NoSpace) => {
                    replication.retry(failed.abandoned);
                    let next = self.timers.now_ns() + SPACE_AFTER_NS;
                    self.timers.until(Some(next)).await;
                }
                (Err(failed), _) => {
                    let is_fatal = matches!(failed.error, WalError::Failed(_));
                    self.discard_all(failed);
                    if is_fatal {
                        return;
                    }
                }
            }
            if let Some(replication) = &self.replication {
                self.log_committed(replication);
            }
        }
    }

    /// The core's background task that makes the file `synced` durable soon after it has changed. No commit waits for it.
    pub async fn synced_loop(self: Rc<State>) {
        loop {
            let change = self.synced().changed().await;
            let due = self.timers.now_ns() + SYNC_SYNCED_AFTER_NS;
            self.timers.until(Some(due)).await;
            if let Err(error) = self.synced().sync_after(change).await {
                return self.set_read_only(&error.into());
            }
        }
    }

    /// Awaits a flush and records its duration. A cluster node gives up the lead if it takes too long (R6).
    async fn timed<T>(&self, flush: impl Future<Output = T>) -> T {
        let note = |since_ns| {
            if let Some(replication) = &self.replication {
                let since = &replication.progress().flushing_since_ns;
                since.store(since_ns, Ordering::Relaxed);
            }
        };
        let (begun_ns, flushes) = (self.timers.now_ns(), self.wal().stats().flushes);
        note(begun_ns);
        let flushed = flush.await;
        note(0);
        if self.wal().stats().flushes > flushes {
            let took_ns = self.timers.now_ns().saturating_sub(begun_ns);
            self.wal().syncs.record(took_ns / 1000);
        }
        flushed
    }

    /// Tells control and Raft that one reason to refuse writes for lack of space has begun or ended.
    pub(super) fn report_disk(&self, is_full: bool) {
        let core = self.config.core;
        self.upcall(Upcall::DiskFull { core, is_full });
        if let Some(replication) = &self.replication {
            let flag = &replication.progress().is_disk_full;
            let is_short = core.0 == 0 && self.is_reserve_short();
            flag.store(
                is_full || is_short || self.wal().is_full(),
                Ordering::Relaxed,
            );
        }
    }

    /// The core's background task that tells the control plane when the disk is full and when there is space again. While
    /// the disk is full, it keeps checking for space.
    pub async fn space_loop(self: Rc<State>) {
        let wal = self.wal().clone();
        let core = self.config.core;
        loop {
            wal.until_full(true).await;
            if wal.failure().is_some() {
                return;
            }
            self.report_disk(true);
            let mut is_asked = false;
            for tries in 0_u32.. {
                if !wal.is_full() {
                    break;
                }
                // A checkpoint releases log segments, which may be what fills the disk. Core 0 releases
                // those of older starts, once every core has made one.
                let is_first = core.0 == 0 && !self.watermarks.retained().is_older_gone();
                let is_due = !is_asked || is_first && tries.is_multiple_of(TRIES_PER_CHECKPOINT);
                if is_due && wal.has_begun() {
                    is_asked = true;
                    self.want_checkpoint();
                }
                let next = self.timers.now_ns() + SPACE_AFTER_NS;
                let pause = self.timers.until(Some(next));
                if first_of(wal.until_full(false), pause).await {
                    break;
                }
                // The result is in `is_full`.
                let _ = wal.space().await;
            }
            if wal.failure().is_some() {
                return;
            }
            self.report_disk(false);
        }
    }

    fn hand_over(&self, durable: Vec<Durable<Work>>) {
        if durable.is_empty() {
            return;
        }
        for work in &durable {
            work.value().durable_ns.set(self.timers.now_ns());
            for (shard, lsn) in &work.value().ticket.lsns {
                let follows = self.shards[shard].advance(*lsn);
                assert!(follows, "LSNs of a shard become durable in order");
                if let Some(replication) = &self.replication {
                    replication.note_durable(*shard, *lsn);
                }
            }
        }
        let lsns = durable.iter().flat_map(|work| &work.value().ticket.lsns);
        self.synced()
            .note_flush(self.wal().durable_end(), lsns.copied());
        self.to_apply.borrow_mut().extend(durable);
        self.to_apply_signal.notify();
    }

    /// Nothing of a failed flush took effect, as far as this run is concerned.
    fn discard_all(&self, failed: FlushFailed<Work>) {
        let no_space = matches!(failed.error, WalError::NoSpace);
        let why = Failure::from(failed.error);
        if !no_space {
            self.set_read_only(&why);
        }
        let failure = if no_space { why } else { outcome_unknown(&why) };
        for shard in self.shards.values() {
            shard.rewind();
        }
        for work in failed.abandoned {
            self.discard(&work.what);
            work.ticket.finish(Err(failure.clone()));
        }
        self.changed.notify();
    }

    fn discard(&self, what: &WorkKind) {
        match what {
            WorkKind::Rows { owner, parts, .. } => {
                owner.set_phase(Phase::Aborted);
                for part in parts {
                    let mut intents = part.table.intents.borrow_mut();
                    part.effects
                        .iter()
                        .for_each(|e| intents.remove(&e.key, owner));
                    intents.leave(owner);
                }
                self.leave(owner);
            }
            // Its own task logs the outcome again. Until then nobody may build on its rows.
            WorkKind::Finished(transaction, _) => transaction.reopen(),
            // The transaction's own task sees the failure and gives up.
            WorkKind::Decision(_) | WorkKind::Prepared(_) => {}
            WorkKind::Schema(..) | WorkKind::Followed => {}
        }
    }

    /// Removes the write intents of a finished statement or transaction (`owner`) from the tables. The work is spread over
    /// several turns.
    pub async fn release_intents(&self, owner: &Rc<IntentOwner>, parts: &[Part]) {
        for part in parts {
            part.table.intents.borrow_mut().leave(owner);
            for effect in &part.effects {
                part.table.intents.borrow_mut().remove(&effect.key, owner);
                self.spend(1).await;
            }
        }
    }

    /// The core's background task that applies durable WAL records, those of each collection in log order.
    pub async fn apply_loop(self: Rc<State>) {
        loop {
            if self.overtaking.is_open() {
                Box::pin(self.end_episode()).await;
            }
            let more = self.to_apply_signal.wait();
            self.snapshot_if_asked();
            let next = self.to_apply.borrow_mut().pop_front();
            let Some(durable) = next else {
                more.await;
                continue;
            };
            let at = durable.position();
            let work = durable.into_value();
            let applied = {
                let (mut applying, mut applied) = (pin!(self.apply(&work, at)), Ok(()));
                // A follower applies records without knowing their tables beforehand.
                let is_followed = matches!(work.what, WorkKind::Followed);
                let overdue_ns = (!is_followed).then(|| self.overtaking.overdue_ns(&work));
                let in_time = async { applied = applying.as_mut().await };
                if first_of(in_time, self.timers.until(overdue_ns)).await {
                    if applied.is_ok() {
                        self.note_applied(work.ticket.lsns.iter().copied(), at, 1);
                    }
                    self.answer_work(&work, applied)
                } else {
                    Box::pin(self.begin_episode((&work, at), applying)).await
                }
            };
            if applied.is_err() {
                return;
            }
            if let WorkKind::Rows { parts, .. } = work.what {
                self.drop_parts(parts).await;
            }
        }
    }

    /// Records that the log is applied up to these LSNs and the frame `at`, which adds `works` to the applied ones.
    pub(super) fn note_applied(
        &self,
        lsns: impl IntoIterator<Item = (ShardId, Lsn)>,
        at: Position,
        works: u64,
    ) {
        for (shard, lsn) in lsns {
            self.shards[&shard].note_applied(lsn);
        }
        self.checkpoint.note_applied(at);
        if let Some(replication) = &self.replication {
            self.note_works_applied(replication, works);
        }
    }

    /// Tells those who wait for a work that it is applied. If that has failed, the core stops, because the work is durable.
    pub(super) fn answer_work(&self, work: &Work, applied: Result<()>) -> Result<()> {
        work.ticket.finish(applied.clone());
        applied.inspect_err(|failure| self.break_with(failure.clone()))?;
        self.checkpoint_if_due();
        if let Some(replication) = &self.replication {
            replication.release(work.records.len());
        }
        self.changed.notify();
        Ok(())
    }

    /// Applies a work at the cost of its login.
    pub(super) async fn apply(self: &Rc<State>, work: &Work, at: Position) -> Result<()> {
        match work.what.owner().and_then(|owner| owner.payer.take()) {
            Some(payer) => {
                let applying = self.carry_out(work, at);
                Box::pin(throttled(self.clone(), payer, None, applying)).await
            }
            None => self.carry_out(work, at).await,
        }
    }

    async fn carry_out(self: &Rc<State>, work: &Work, at: Position) -> Result<()> {
        let panics = self.config.faults.panics_in == Some(PanicIn::Apply);
        assert!(
            !panics || !matches!(work.what, WorkKind::Rows { .. }),
            "a fault that a test asked for"
        );
        let lsns = &work.ticket.lsns;
        match &work.what {
            WorkKind::Rows {
                owner,
                actor,
                parts,
                decides,
            } => {
                if let Some(txn) = decides {
                    self.checkpoint.note_decision(*txn, at);
                }
                self.apply_rows(owner, *actor, parts, lsns).await
            }
            WorkKind::Finished(transaction, Outcome::Committed(_)) => {
                let parts = transaction.parts();
                let (owner, actor) = (&transaction.owner, transaction.actor.get());
                self.apply_rows(owner, actor, &parts, lsns).await?;
                if let Some(first) = transaction.first_frame() {
                    self.retention.note_committed(first);
                }
                transaction.note_finished();
                Ok(())
            }
            WorkKind::Finished(transaction, Outcome::Aborted) => {
                transaction.owner.set_phase(Phase::Aborted);
                self.leave(&transaction.owner);
                self.changed.notify();
                self.release_intents(&transaction.owner, &transaction.parts())
                    .await;
                transaction.note_finished();
                Ok(())
            }
            WorkKind::Schema(shards, record) => self.apply_schema(shards, record),
            WorkKind::Followed => self.apply_followed(&work.records, at).await,
            WorkKind::Prepared(transaction) => {
                transaction.note_prepared(&work.ticket.lsns, self.chain(), at);
                Ok(())
            }
            WorkKind::Decision(all) => {
                for txn in all {
                    self.checkpoint.note_decision(*txn, at);
                }
                Ok(())
            }
        }
    }

    /// Applies the rows of one commit to the store and the indexes, and emits their write events. `owner` is the statement
    /// or transaction that holds the rows' write intents. It is marked as finished at the end.
    pub async fn apply_rows(
        &self,
        owner: &Rc<IntentOwner>,
        actor: ActorId,
        parts: &[Part],
        lsns: &[(ShardId, Lsn)],
    ) -> Result<()> {
        let commit_ts = owner
            .commit_ts()
            .expect("rows that are applied have a timestamp");
        self.clock.reveal(commit_ts);
        for part in parts {
            let loses_updates = self.config.faults.drop_index_updates;
            part.table.loses_updates.set(loses_updates);
            part.table.index_fault.set(self.config.faults.in_index);
            let commit = Commit {
                commit_ts,
                actor,
                schema: part.schema,
            };
            let table = &*part.table;
            // The rows of a table that is set aside may not have been read back.
            table.skips_record();
            for effects in part.effects.chunks(PREFETCHED_MAX) {
                table.prefetch_effects(effects);
                for effect in effects {
                    let units = self.apply_or_skip(table, effect, commit).await?;
                    // In the same turn: the id of a new row counts once, here or there.
                    table.intents.borrow_mut().remove(&effect.key, owner);
                    self.spend_large(units).await;
                }
            }
            for run in part.loaded.iter().flat_map(Inserts::runs) {
                self.apply_run(table, run, commit).await?;
            }
            if self.config.faults.slow_commits {
                Box::pin(self.planted_pause(commit_ts)).await;
            }
        }
        let loaded = self.loaded_events(parts).await;
        owner.set_phase(Phase::Applied);
        let mut copies = loaded.iter().peekable();
        for part in parts {
            part.table.intents.borrow_mut().leave(owner);
            let copy = copies.next_if(|copy| Rc::ptr_eq(&copy.table, &part.table));
            self.emit(copy.unwrap_or(part), commit_ts, actor, lsns);
            self.maintenance.changed(&part.table);
            self.report_invalid(&part.table);
            if !part.loaded.is_empty() && part.table.has_columns() {
                self.maintenance.loaded.notify();
            }
        }
        self.leave(owner);
        self.drop_parts(loaded).await;
        Ok(())
    }

    /// The parts whose loaded rows become events, with these rows as effects. Copying them takes many turns (P2).
    async fn loaded_events(&self, parts: &[Part]) -> Vec<Part> {
        let mut copies = Vec::new();
        let has_events = |part: &&Part| !part.loaded.is_empty() && part.table.emits();
        for part in parts.iter().filter(has_events) {
            let mut copy = Part::new(part.table.clone(), part.schema);
            copy.has_large = part.has_large;
            copy.effects.clone_from(&part.effects);
            copy.effects
                .reserve(part.loaded.iter().map(Inserts::count).sum());
            for effect in part.loaded.iter().flat_map(Inserts::effects) {
                let units = units_of(0, effect.after.len()) + EVENT_UNITS;
                copy.effects.push(effect);
                self.spend_large(units).await;
            }
            copies.push(copy);
        }
        copies
    }

    /// Applies one effect, or sets its table aside. Returns the units that it took.
    async fn apply_or_skip(
        &self,
        table: &Table,
        effect: &RowEffect,
        commit: Commit,
    ) -> Result<u32> {
        if table.skips_record() {
            return Ok(1);
        }
        let applied = match self.planted_failure(table, std::slice::from_ref(effect)) {
            Ok(()) => self.apply_row(table, effect, commit).await,
            Err(failure) => Err(failure),
        };
        applied.or_else(|failure| self.set_table_aside(table, failure).map(|()| 1))
    }

    /// Applies one effect in the turn in which everything that it needs is in memory and no check
    /// holds the rows still. Returns the units that it took.
    async fn apply_row(&self, table: &Table, effect: &RowEffect, commit: Commit) -> Result<u32> {
        if table.is_dropped() {
            return Ok(1);
        }
        if effect.op != EventOp::Insert {
            self.checkpoint.note_rewritten();
        }
        self.indexes_ready(table).await;
        loop {
            self.apply_allowed(table).await;
            match table.try_apply(effect, commit) {
                Ok(units) => return units.inspect(|units| self.checkpoint.note_units(*units)),
                Err(miss) => {
                    if let Err(failure) = miss.fetch().await
                        && !Box::pin(self.give_up_damaged_indexes(table)).await?
                    {
                        return Err(failure);
                    }
                }
            }
        }
    }

    /// Applies new rows of a load: several at a time, if the table allows it.
    async fn apply_run(&self, table: &Table, run: Run<'_>, commit: Commit) -> Result<()> {
        let mut done = 0;
        while let Some(rest) = run.part(done..run.ids.len()) {
            if table.takes_runs() {
                self.indexes_ready(table).await;
                self.apply_allowed(table).await;
            }
            let (rows, units) = if !table.takes_runs() || table.is_dropped() || table.is_set_aside()
            {
                let effect = rest.first_effect();
                (1, self.apply_or_skip(table, &effect, commit).await?)
            } else {
                match table.try_insert(rest, commit) {
                    Ok(inserted) => {
                        // A start replays them one by one.
                        let replay_units = units_of(inserted.rows, inserted.bytes);
                        self.checkpoint.note_units(replay_units);
                        (inserted.rows, inserted.units)
                    }
                    Err(miss) => {
                        let fetched = miss.fetch().await;
                        fetched.or_else(|failure| self.set_table_aside(table, failure))?;
                        continue;
                    }
                }
            };
            // In the same turn: the id of a new row counts once, here or there.
            let ids = rest.ids.part(0..rows).expect("a row was applied");
            table.intents.borrow_mut().loads.applied(ids);
            done += rows;
            self.spend_large(units).await;
        }
        Ok(())
    }

    fn emit(&self, part: &Part, commit_ts: CommitTs, actor: ActorId, lsns: &[(ShardId, Lsn)]) {
        let table = &part.table;
        // Also for a dropped table: after a rewrite its stream continues with another collection.
        if !table.emits() || table.id.is_system() {
            return;
        }
        // Only the log has large values in a form that other threads can read.
        if part.has_large || part.effects.len() > EVENTS_MAX {
            return self.emitter.leave_to_log(commit_ts);
        }
        let lsn = lsns.iter().find(|(shard, _)| *shard == table.shard);
        let events = part.effects.iter().map(|effect| WriteEvent {
            collection: table.id,
            surrogate: effect.surrogate,
            birth: effect.birth.unwrap_or(commit_ts),
            op: effect.op,
            key: effect.key.clone(),
            before: effect.before.clone(),
            after: (effect.op != EventOp::Delete).then(|| effect.after.clone()),
            commit_ts,
            actor,
        });
        self.emitter.emit(EventBatch {
            shard: table.shard,
            lsn: lsn.map_or(Lsn::default(), |(_, lsn)| *lsn),
            part: 0,
            commit_ts,
            events: events.collect(),
            memory: Default::default(),
        });
    }
}
