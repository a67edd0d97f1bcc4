//! A core of a cluster node: its records go through the Raft log before they reach the WAL (R1).
//!
//! A core begins as a **follower**: it logs and applies the committed records of its shards ([`follow`]). When its
//! node's tenure begins, it resolves what is in doubt as a start does, and then **leads**: an append becomes a
//! proposal, and goes to the WAL once it is committed. A core never follows again after that. Its node opens new
//! cores from disk instead, so pending rows and locks need no undoing.
//!
//! Committed records are never given up (R6). After a flush that found the disk full they are appended again, and any
//! other failed write stops the core.

mod digest;
mod follow;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use nodedb_bridge::replica::{CoreProgress, Delivery, FromCore, Replica, ReplicaEnds};
use nodedb_bridge::wake::Wake;
use nodedb_types::limits::REPLICA_UNAPPLIED_BYTES_MAX;
use nodedb_types::{CommitTs, CoreId, Failure, Lsn, Result, ShardId, SqlState, TxnId};

use super::commit::{Work, WorkKind};
use super::full_disk::allowance_of_followed;
use super::state::State;
use crate::executor::Signal;
use crate::wal::codec::{encode_records, records_of};
use crate::wal::{Record, RecordKind};

/// The bytes at the start of an outcome's payload that mean the same on every node: the LSN of the last Prepare.
const OUTCOME_LSN_BYTES: usize = 8;

/// A delivered entry that is not applied yet.
struct Unapplied {
    index: u64,
    /// It is applied when so many works are.
    works: u64,
    /// The transactions that it decides, on a follower.
    decisions: Vec<(TxnId, CommitTs)>,
}

/// One core's side of Raft replication: its rings to and from the Raft thread, and the WAL records that are proposed or
/// committed but not yet applied.
pub struct Replication {
    core: CoreId,
    shared: Arc<Replica>,
    deliveries: RefCell<rtrb::Consumer<Delivery>>,
    proposals: RefCell<rtrb::Producer<FromCore>>,
    raft_wake: Arc<Wake>,
    /// The Raft thread has not been woken for the last messages.
    has_sent: Cell<bool>,
    /// A task waits for this while the ring is empty.
    delivered: Signal,
    pub(super) is_leading: Cell<bool>,
    /// No more deliveries are taken: the tenure is over, or a follower stops.
    is_closed: Cell<bool>,
    proposed: RefCell<VecDeque<Work>>,
    /// Committed, and waiting for room in the WAL.
    committed: RefCell<VecDeque<Work>>,
    unapplied: RefCell<VecDeque<Unapplied>>,
    works_committed: Cell<u64>,
    works_applied: Cell<u64>,
    /// Bytes of records from their proposal or delivery until they are applied.
    unapplied_bytes: Cell<usize>,
    /// A work was applied, or the tenure is over.
    advanced: Signal,
    /// A transaction is in doubt whose Prepare is in the chain of an earlier start. A checkpoint cannot name that.
    has_inherited: Cell<bool>,
    /// The newest timestamp in the records that this core has seen.
    newest: Cell<CommitTs>,
}

impl Replication {
    pub fn new(core: CoreId, ends: ReplicaEnds) -> Replication {
        Replication {
            core,
            shared: ends.replica,
            deliveries: RefCell::new(ends.deliveries),
            proposals: RefCell::new(ends.proposals),
            raft_wake: ends.wake,
            has_sent: Cell::new(false),
            delivered: Signal::default(),
            is_leading: Cell::new(false),
            is_closed: Cell::new(false),
            proposed: RefCell::default(),
            committed: RefCell::default(),
            unapplied: RefCell::default(),
            works_committed: Cell::new(0),
            works_applied: Cell::new(0),
            unapplied_bytes: Cell::new(0),
            advanced: Signal::default(),
            has_inherited: Cell::new(false),
            newest: Cell::default(),
        }
    }

    pub fn progress(&self) -> &CoreProgress {
        &self.shared.cores[usize::from(self.core.0)]
    }

    /// Tells the Raft thread that a shard's records up to `lsn` are durable (R9).
    pub fn note_durable(&self, shard: ShardId, lsn: Lsn) {
        debug_assert!(
            lsn >= self.shared.durable_lsn(shard),
            "a durable LSN only rises"
        );
        self.shared.note_durable(shard, lsn);
    }

    pub fn newest(&self) -> CommitTs {
        self.newest.get()
    }

    pub fn has_inherited(&self) -> bool {
        self.has_inherited.get()
    }

    /// Whether the Raft thread has sent something that the core must handle in its next turn.
    pub fn has_news(&self) -> bool {
        let has_delivery = self.delivered.is_awaited() && !self.deliveries.borrow().is_empty();
        !self.is_closed.get() && (has_delivery || self.shared.is_over())
    }

    /// Wakes the Raft thread (rings its doorbell) if this core has sent it messages since the last call.
    pub fn ring(&self) {
        if self.has_sent.replace(false) {
            self.raft_wake.notify();
        }
    }

    /// Begins to stop replication. A follower accepts no more Raft entries, and a leader finishes those that it has
    /// proposed.
    pub fn stop(&self) {
        self.is_closed.update(|is| is || !self.is_leading.get());
    }

    /// Fails with 25006 unless this node leads.
    fn check_leading(&self) -> Result<()> {
        if self.is_leading.get() && !self.is_closed.get() {
            Ok(())
        } else {
            Err(not_leading())
        }
    }

    fn has_room(&self, bytes: usize) -> bool {
        self.unapplied_bytes.get() + bytes <= REPLICA_UNAPPLIED_BYTES_MAX
            && !self.proposals.borrow().is_full()
    }

    /// Makes room for further records, after `bytes` of them were applied.
    pub fn release(&self, bytes: usize) {
        self.unapplied_bytes.update(|all| all - bytes);
        self.advanced.notify();
    }

    /// Waits until there is room to propose `bytes` of records to the Raft log. The caller must propose them in the same
    /// turn.
    pub async fn reserve(&self, bytes: usize) -> Result<()> {
        loop {
            self.check_leading()?;
            if self.has_room(bytes) {
                return Ok(());
            }
            self.advanced.wait().await;
        }
    }

    /// Proposes WAL records to the Raft log. `work` says what to do once they are durable. The caller must have called
    /// `reserve` for them in this turn.
    pub fn propose(&self, records: &[Record<'_>], mut work: Work) {
        work.records = encode_records(records.iter().copied()).into();
        let portable = match work.what {
            WorkKind::Finished(..) => {
                let without_positions = records.iter().map(|record| Record {
                    header: record.header,
                    payload: &record.payload[..OUTCOME_LSN_BYTES],
                });
                encode_records(without_positions).into()
            }
            _ => work.records.clone(),
        };
        self.unapplied_bytes.update(|all| all + work.records.len());
        self.proposed.borrow_mut().push_back(work);
        let sent = self.send(FromCore::Proposal(portable));
        assert!(sent.is_ok(), "room was reserved");
    }

    fn send(&self, message: FromCore) -> Result<(), FromCore> {
        self.has_sent.set(true);
        let sent = self.proposals.borrow_mut().push(message);
        sent.map_err(|rtrb::PushError::Full(back)| back)
    }

    async fn next_delivery(&self) -> Delivery {
        loop {
            if !self.is_closed.get()
                && let Ok(delivery) = self.deliveries.borrow_mut().pop()
            {
                return delivery;
            }
            self.delivered.wait().await;
        }
    }

    fn push_committed(&self, work: Work) {
        self.works_committed.update(|works| works + 1);
        self.committed.borrow_mut().push_back(work);
    }

    /// Queues Raft-committed records to be written to the WAL again, in their original order. Called when the first write
    /// was abandoned because the disk was full.
    pub fn retry(&self, abandoned: Vec<Work>) {
        let mut committed = self.committed.borrow_mut();
        for work in abandoned.into_iter().rev() {
            committed.push_front(work);
        }
    }
}

fn not_leading() -> Failure {
    Failure::new(SqlState::ReadOnly, "this node is not the leader")
}

impl State {
    /// Checks for messages from the Raft thread, and for the end of the node's leadership. Called in each turn of the core.
    pub fn poll_replication(&self, replication: &Replication) {
        replication.progress().answer_probe();
        if !replication.has_news() {
            return;
        }
        if !replication.shared.is_over() {
            return replication.delivered.notify();
        }
        replication.is_closed.set(true);
        let proposed = replication.proposed.borrow();
        // Transactions that fail from now on are forgotten without a record, so no checkpoint may follow.
        if !proposed.is_empty() || !self.transactions.borrow().is_empty() {
            self.read_only.close(not_leading());
        }
        // Their write intents stay, so that nobody reads past them.
        for work in proposed.iter() {
            work.ticket.finish(Err(Failure::new(
                SqlState::StatementCompletionUnknown,
                "this node is no longer the leader; the write may or may not be committed",
            )));
        }
        replication.advanced.notify();
    }

    /// The core's background task that processes the messages from the Raft thread. It ends only on a failure.
    pub async fn replicate(self: Rc<State>) {
        let replication = self.replication.as_ref().expect("a cluster node");
        loop {
            let done = match replication.next_delivery().await {
                Delivery::Records { index, records } => {
                    self.follow(replication, index, records).await
                }
                Delivery::Committed { index, appends } => {
                    self.commit(replication, index, appends);
                    self.spend(appends).await;
                    Ok(())
                }
                Delivery::Promote => {
                    self.until_applied(replication).await;
                    self.clock.observe(replication.newest.get());
                    replication.is_leading.set(true);
                    self.spawner.spawn(self.clone().promote());
                    Ok(())
                }
                Delivery::Check { index } => self.send_digests(replication, index).await,
            };
            if let Err(failure) = done {
                return self.break_with(failure);
            }
        }
    }

    /// Ends the start. Its records are proposals, so this runs beside [`State::replicate`].
    async fn promote(self: Rc<State>) {
        let replication = self.replication.as_ref().expect("a cluster node");
        match super::recover::resolve(&self).await {
            // The next leader does it again.
            _ if replication.is_closed.get() => {}
            Ok(()) => {
                replication.has_inherited.set(false);
                let progress = replication.progress();
                progress.needed_from.store(u64::MAX, Ordering::SeqCst);
                progress.is_promoted.store(true, Ordering::SeqCst);
            }
            Err(failure) => self.break_with(failure),
        }
    }

    fn commit(&self, replication: &Replication, index: u64, appends: u32) {
        assert!(replication.is_leading.get(), "only a leader has proposals");
        for _ in 0..appends {
            let work = replication.proposed.borrow_mut().pop_front();
            let mut work = work.expect("only proposals are committed");
            // A majority has it, so the client need not wait for this WAL. Readers of these rows do.
            if matches!(work.what, WorkKind::Rows { .. } | WorkKind::Decision(_)) {
                work.ticket.finish(Ok(()));
                work.is_urgent = false;
            }
            replication.push_committed(work);
        }
        self.end_entry(replication, index, Vec::new());
    }

    /// All work of an entry is among the committed.
    fn end_entry(&self, replication: &Replication, index: u64, decisions: Vec<(TxnId, CommitTs)>) {
        let previous = replication.unapplied.borrow().back().map(|last| last.index);
        assert!(previous <= Some(index), "entries are delivered in order");
        replication.unapplied.borrow_mut().push_back(Unapplied {
            index,
            works: replication.works_committed.get(),
            decisions,
        });
        self.log_committed(replication);
        self.publish_applied(replication);
    }

    /// Appends Raft-committed records to the WAL, as many as there is room for.
    pub fn log_committed(&self, replication: &Replication) {
        let wal = self.wal();
        let mut committed = replication.committed.borrow_mut();
        while let Some(work) = committed.pop_front_if(|work| wal.has_room(work.records.len())) {
            let is_urgent = work.is_urgent || self.is_awaited(&work.what);
            let bytes = work.records.clone();
            let records: Vec<Record<'_>> = records_of(&bytes).collect();
            // A leader has checked its own disk before it proposed the records.
            let is_followed = matches!(work.what, WorkKind::Followed);
            let followed = records.iter().filter(|_| is_followed);
            let appended = match followed
                .filter_map(|own| allowance_of_followed(&own.header))
                .max()
            {
                Some(allowance) => {
                    wal.allow_reserve(allowance);
                    wal.append(&records, work)
                }
                None => wal.append_outcome(&records, work),
            };
            if let Err(refused) = appended {
                return self.break_with(refused.error.into());
            }
            if is_urgent {
                wal.hurry();
            }
        }
    }

    /// Updates the replication progress after the next `count` WAL appends were applied.
    pub fn note_works_applied(&self, replication: &Replication, count: u64) {
        replication.works_applied.update(|works| works + count);
        assert!(
            replication.works_applied.get() <= replication.works_committed.get(),
            "only committed records are applied"
        );
        self.publish_applied(replication);
        replication.advanced.notify();
    }

    fn publish_applied(&self, replication: &Replication) {
        let works = replication.works_applied.get();
        let mut unapplied = replication.unapplied.borrow_mut();
        let mut last = None;
        while let Some(entry) = unapplied.pop_front_if(|entry| entry.works <= works) {
            for (txn, commit_ts) in entry.decisions {
                let mut in_doubt = self.in_doubt.borrow_mut();
                in_doubt.note_decision(txn, commit_ts, entry.index);
            }
            last = Some(entry.index);
        }
        let Some(index) = last else { return };
        let progress = replication.progress();
        if !replication.is_leading.get() {
            let in_doubt = self.in_doubt.borrow();
            let needed_from = if self.config.faults.release_decisions_early {
                u64::MAX
            } else {
                in_doubt.first_decision_entry()
            };
            progress.needed_from.store(needed_from, Ordering::SeqCst);
            let has_inherited = |had| had && in_doubt.is_prepared_before(self.chain());
            replication.has_inherited.update(has_inherited);
        }
        let previous = progress.applied.swap(index, Ordering::SeqCst);
        assert!(previous <= index, "the applied index only advances");
    }

    /// Waits until all committed work is applied.
    async fn until_applied(&self, replication: &Replication) {
        while replication.works_applied.get() < replication.works_committed.get() {
            self.until_advanced(replication).await;
        }
    }

    async fn until_advanced(&self, replication: &Replication) {
        self.wal().hurry();
        replication.advanced.wait().await;
    }
}

/// Whether a record says what became of a prepared transaction.
fn is_outcome(kind: RecordKind) -> bool {
    matches!(kind, RecordKind::Decided | RecordKind::Abort)
}

/// Work of a follower: records that are applied as a replay would.
fn followed(records: Vec<u8>) -> Work {
    let records = Bytes::from(records);
    let numbered = records_of(&records).filter(|record| record.header.kind != RecordKind::Seal);
    let lsns = numbered.map(|record| (record.header.shard, record.header.lsn));
    Work {
        records: records.clone(),
        ..Work::new(WorkKind::Followed, lsns.collect())
    }
}
