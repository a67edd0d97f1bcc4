//! The state that the tasks of one core share.
//!
//! Everything here belongs to the core's thread. Tasks hold it as `Rc<State>` and borrow its parts
//! for the length of a call, never over an await.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::clock::{Clock, Snapshots};
use nodedb_bridge::offload::Offload;
use nodedb_bridge::request::Statement;
use nodedb_bridge::upcall::Upcall;
use nodedb_bridge::wake::Wake;
use nodedb_types::{
    Collection, CollectionId, CommitTs, CoreId, Failure, Result, ShardId, SqlState, TxnId,
};

use super::checkpoint::Checkpoint;
use super::commit::{Ticket, Work};
use super::config::CoreConfig;
use super::lock_waits::LockWaits;
use super::maintenance::Maintenance;
use super::memory::FixedMemory;
use super::queue::Queue;
use super::read_only::ReadOnlyFlag;
use super::recover::InDoubt;
use super::replica::Replication;
use super::reply::{Doorbells, Reply, Waiters};
use super::retention::Retention;
use super::transaction::Transaction;
use crate::emit::Emitter;
use crate::executor::{Signal, Spawner, Timers, first_of};
use crate::io::IoHandle;
use crate::offload::{Host, cancelled, timed_out};
use crate::pace::{Budget, Turn, UNITS_PER_TURN};
use crate::shard::Shard;
use crate::shard::hints::KeyHints;
use crate::shard::intent::IntentOwner;
use crate::shard::table::Table;
use crate::store::buffer_pool::BufferPool;
use crate::wal::Wal;
use crate::wal::synced::SyncedFile;
use crate::wal::watermarks::LogWatermarks;

pub struct State {
    pub config: CoreConfig,
    pub clock: Arc<Clock>,
    pub snapshots: Arc<Snapshots>,
    pub read_only: ReadOnlyFlag,
    pub watermarks: LogWatermarks,
    pub checkpoint: Checkpoint,
    pub io: Rc<IoHandle>,
    pub budget: Rc<Budget>,
    pub buffer_pool: Rc<BufferPool>,
    pub timers: Timers,
    pub spawner: Spawner,
    pub waiters: Rc<Waiters>,
    pub doorbells: Doorbells,
    pub emitter: Emitter,
    /// Tracks how much of the current WAL the change streams still need.
    pub retention: Retention,
    pub upcalls: RefCell<rtrb::Producer<Upcall>>,
    pub upcall_wake: Arc<Wake>,
    /// The messages to the control plane (upcalls) that are waiting for room in the ring.
    pub upcalls_waiting: RefCell<VecDeque<Upcall>>,
    pub shards: BTreeMap<ShardId, Shard>,
    pub catalog: RefCell<BTreeMap<CollectionId, Arc<Collection>>>,
    pub damage: super::damage::Damage,
    /// The timestamp at which an index was last added on this core. Pending rows validated before this time must be
    /// checked again, because the new index may reject them.
    pub index_added_ts: Cell<CommitTs>,
    /// The core's write-ahead log. It is set at the end of recovery.
    pub wal: OnceCell<Rc<Wal<Work>>>,
    /// The WAL appends that are durable but not applied yet, in log order. Each has a ticket that signals its completion.
    pub to_apply: RefCell<VecDeque<crate::wal::Durable<Work>>>,
    pub to_apply_signal: Signal,
    /// Signals that a WAL append was applied or discarded, a write intent was released, or a transaction's outcome was
    /// decided.
    pub changed: Signal,
    /// The statements and transactions that are committing but have not emitted their write events yet. The core tells the
    /// event plane that its events are complete only up to the oldest of them.
    pub active: RefCell<Vec<Rc<IntentOwner>>>,
    /// The transactions that are going through two-phase commit on this core. Each stays here until its commit or abort is
    /// logged.
    pub transactions: RefCell<BTreeMap<TxnId, Rc<Transaction>>>,
    /// The open transactions, in which clients may still write. They can last a long time.
    pub open: RefCell<BTreeMap<TxnId, Rc<Transaction>>>,
    /// Makes batches of key-value operations plan their writes one batch at a time. Two batches often share a key, so if
    /// they were planned concurrently, one would have to start over.
    pub batches: Queue,
    pub hints: KeyHints,
    pub lock_waits: LockWaits,
    pub maintenance: Maintenance,
    pub fixed_memory: FixedMemory,
    /// The number of committed bulk loads that this core is still applying. They hold memory until they finish, so a new
    /// load that is short of memory waits for them instead of failing.
    pub loads_applied: Cell<u32>,
    pub overtaking: super::overtaking::Overtaking,
    pub cpu_clock: Box<dyn Fn() -> u64>,
    /// The failure that has stopped the core, if any.
    pub broken: RefCell<Option<Failure>>,
    pub recovered: Cell<bool>,
    pub in_doubt: RefCell<InDoubt>,
    /// The core's replication state. `None` unless the node is part of a cluster.
    pub replication: Option<Replication>,
}

impl State {
    pub fn wal(&self) -> &Rc<Wal<Work>> {
        self.wal
            .get()
            .expect("the log is open once the recovery is over")
    }

    pub fn synced(&self) -> &SyncedFile {
        self.wal().synced.get().expect("it is opened with the log")
    }

    /// Returns a shard of this core. Fails with an internal error if the core does not own it, which means that the request
    /// was misrouted.
    pub fn shard(&self, id: ShardId) -> Result<&Shard> {
        self.shards.get(&id).ok_or_else(|| {
            Failure::internal(format!("shard {id} is not on core {}", self.config.core))
        })
    }

    /// Returns a collection's table in one shard. Fails with XX001 if the table was taken out of service (set aside) after
    /// a failure. Fails with 55000 for a cold table, so that no request takes it for empty (H1).
    pub fn table(&self, shard: ShardId, collection: CollectionId) -> Result<Rc<Table>> {
        let table = self.shard(shard)?.table(collection);
        let table = table.ok_or_else(|| stale_schema(collection))?;
        self.check_not_set_aside(collection)?;
        table.check_usable()?;
        if table.is_cold {
            return Err(table.collection().read_only());
        }
        Ok(table)
    }

    /// Returns a collection's table in each shard of this core, or only in the shard `only`.
    pub fn tables(
        &self,
        collection: CollectionId,
        only: Option<ShardId>,
    ) -> Result<Vec<Rc<Table>>> {
        match only {
            Some(shard) => Ok(vec![self.table(shard, collection)?]),
            None => self
                .shards
                .keys()
                .map(|&s| self.table(s, collection))
                .collect(),
        }
    }

    /// Checks that the statement was planned for the current schema of each collection that it uses. Fails with 40001
    /// (retry) if one has been altered or dropped since.
    pub fn check_schema_versions(&self, statement: &Statement) -> Result<()> {
        let catalog = self.catalog.borrow();
        for (id, version) in &*statement.schema_versions {
            if catalog.get(id).is_none_or(|c| c.version != *version) {
                self.check_not_set_aside(*id)?;
                return Err(stale_schema(*id));
            }
        }
        Ok(())
    }

    /// Takes a new commit timestamp from the clock. It first holds back the progress that this core reports to the event
    /// plane, so that the new commit is not mistaken for one whose events were already sent.
    ///
    /// The commit stays hidden from searches until it is applied, unless it can be acknowledged earlier: with `is_lazy`, or
    /// in a cluster.
    pub fn next_ts(&self, event_rows: u64, is_lazy: bool) -> CommitTs {
        self.emitter.hold_low(self.clock.now());
        let is_visible = is_lazy || self.replication.is_some();
        self.clock.next_commit(event_rows, is_visible)
    }

    /// Waits for `event`. It also asks for an early WAL flush, because the event may depend on unflushed records. Fails if
    /// the request is cancelled or the statement's deadline passes first.
    pub async fn wait_for(
        &self,
        event: impl Future<Output = ()>,
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        // The event may depend on records that are not flushed yet.
        self.wal().hurry();
        self.wait_unhurried(event, statement, reply).await
    }

    /// Waits for the future `event`. Unlike `wait_for`, it does not ask for an early WAL flush, so `event` must not depend
    /// on unflushed records. Fails if the request is cancelled or the statement's deadline passes first.
    pub async fn wait_unhurried(
        &self,
        event: impl Future<Output = ()>,
        statement: &Statement,
        reply: &Reply,
    ) -> Result<()> {
        let end = async {
            first_of(reply.cancelled(), self.timers.until(statement.deadline_ns)).await;
        };
        if !first_of(event, end).await {
            return Err(if reply.is_cancelled() {
                cancelled()
            } else {
                timed_out()
            });
        }
        Ok(())
    }

    /// Sends a message (an upcall) to the control plane, or queues it until the ring has room.
    pub fn upcall(&self, upcall: Upcall) {
        self.upcalls_waiting.borrow_mut().push_back(upcall);
        self.send_upcalls();
    }

    pub fn send_upcalls(&self) {
        let mut waiting = self.upcalls_waiting.borrow_mut();
        let mut ring = self.upcalls.borrow_mut();
        let mut sent = false;
        while let Some(upcall) = waiting.pop_front() {
            if let Err(rtrb::PushError::Full(back)) = ring.push(upcall) {
                waiting.push_front(back);
                break;
            }
            sent = true;
        }
        if sent {
            self.upcall_wake.notify();
        }
    }

    /// Makes the node read-only after the disk failure `why`. In a cluster the node stops instead, so that the other nodes
    /// continue without it (R6).
    pub fn set_read_only(&self, why: &Failure) {
        if self.replication.is_some() {
            self.break_with(why.clone());
        }
        if self.read_only.set(why.clone()) {
            self.upcall(Upcall::ReadOnly {
                core: self.config.core,
                why: why.clone(),
            });
        }
    }

    /// Stops the core with this failure. An earlier failure takes precedence.
    pub fn break_with(&self, failure: Failure) {
        self.broken.borrow_mut().get_or_insert(failure);
    }

    /// Adds a statement or transaction to the list of commits in progress. Until `leave` removes it, the core does not tell
    /// the event plane that its events are complete past that commit.
    pub fn enter(&self, owner: &Rc<IntentOwner>) {
        self.active.borrow_mut().push(owner.clone());
    }

    /// Removes a statement or transaction from the list of commits in progress, once its write events are emitted or it has
    /// aborted. The core can then tell the event plane that its events are complete past that commit.
    pub fn leave(&self, owner: &Rc<IntentOwner>) {
        self.active.borrow_mut().retain(|o| !Rc::ptr_eq(o, owner));
    }

    /// Publishes the id of this core's oldest unfinished transaction. The other cores use the id to tell which two-phase
    /// commit decisions this core may still need.
    pub fn publish_open(&self) {
        let transactions = self.transactions.borrow();
        let oldest = transactions.keys().next().copied();
        self.watermarks.publish_open(self.config.core, oldest);
    }

    /// Tells the event plane how far this core's WAL is durable, and publishes the core's watermark `low`. The core has
    /// emitted the write events of all commits with a timestamp below `low`.
    pub fn publish_low(&self) {
        let active = self.active.borrow();
        let low = active.iter().filter_map(|o| o.lower_bound()).min();
        let low = low.unwrap_or(CommitTs(u64::MAX));
        let end = self.wal().durable_end();
        let wal = self.wal();
        let length = |segment| wal.bytes_before(segment + 1) - wal.bytes_before(segment);
        self.retention.note(end, length);
        self.emitter.publish(low, end);
    }

    /// Waits until the WAL append that `ticket` tracks has been applied. Returns an error if the append has failed.
    pub async fn finished(&self, ticket: &Rc<Ticket>) -> Result<()> {
        ticket.wait().await
    }

    /// Waits until this core may apply commits to a table. `CHECK COLLECTION` holds them back, so that rows and indexes do
    /// not change while it compares them.
    pub async fn apply_allowed(&self, table: &Table) {
        while self.overtaking.paused.borrow().contains(&table.id) {
            self.overtaking.resumed.wait().await;
        }
    }

    /// Applies backpressure before another row is applied. Writes out dirty pages if there are too many, and waits until
    /// each index of the table can accept a row.
    pub async fn indexes_ready(&self, table: &Table) {
        if self.has_too_much_unwritten() {
            self.measure(table);
            Box::pin(self.write_out()).await;
        }
        for index in table.indexes() {
            let ready = |turn: &Turn<'_>| index.method.borrow_mut().poll_ready(turn);
            self.budget.drive(ready).await;
        }
    }

    /// Charges `units` of estimated CPU work to the current turn. Yields until the next turn if the budget is used up.
    pub async fn spend(&self, units: u32) {
        if !self.budget.spend(units) {
            self.budget.turn().await;
        }
    }

    /// The current time in microseconds since 1970, used to decide whether rows have expired.
    pub fn now_us(&self) -> i64 {
        self.clock.time().unix_us()
    }

    /// Charges `units` of estimated CPU work for an operation that cannot be cancelled. A large amount is spread over
    /// several turns.
    pub async fn spend_large(&self, mut units: u32) {
        while units > UNITS_PER_TURN {
            self.spend(UNITS_PER_TURN).await;
            units -= UNITS_PER_TURN;
        }
        self.spend(units).await;
    }
}

impl Host for State {
    fn core(&self) -> CoreId {
        self.config.core
    }

    fn budget(&self) -> &Budget {
        &self.budget
    }

    fn monotonic_ns(&self) -> u64 {
        self.clock.time().monotonic_ns()
    }

    fn cpu_ns(&self) -> u64 {
        (self.cpu_clock)()
    }

    fn offload(&self) -> Option<&Offload> {
        self.config.offload.as_deref()
    }

    fn sleep_until(&self, at_ns: u64) -> Pin<Box<dyn Future<Output = ()> + '_>> {
        Box::pin(self.timers.until(Some(at_ns)))
    }
}

/// The retryable 40001 error for a plan that was made for another schema version. The control plane then plans the
/// statement again.
pub fn stale_schema(collection: CollectionId) -> Failure {
    Failure::new(
        SqlState::SerializationFailure,
        "the schema changed while the statement ran",
    )
    .with_detail(format!("Collection {collection} has a new schema version."))
    .retryable()
}
