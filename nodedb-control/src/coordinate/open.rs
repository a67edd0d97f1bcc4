//! Transactions that clients begin and end.
//!
//! A statement of such a transaction writes at once: the cores lock its rows and keep what becomes of
//! them ([`Within`]). The commit prepares and decides as that of a statement over several cores does
//! ([`super::transaction`]); where one core has all rows, that core commits in one step.
//!
//! At READ COMMITTED a write by key is decided on the newest version in place. Any other write has
//! read first; when one of its rows was changed meanwhile, what it has written is taken back, its
//! locks stay, and it runs again at a new snapshot, of which the client sees nothing.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::account::Charge;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::plan::{
    CommandNumber, Conclude, Expected, Outcome, OutputColumn, RowWrite, SchemaStep, StageRows,
    StagedRow, Undo, Validate, Within, WriteBatch,
};
use nodedb_bridge::request::{Op, Statement};
use nodedb_query::plan::{WritePlan, WriteSource};
use nodedb_types::limits::STAGE_CHUNK_BYTES_MAX;
use nodedb_types::{
    CollectionId, CoreId, Failure, Result, SchemaVersion, ShardId, SqlState, TxnId,
};

use super::advisory;
use super::deadlock::unless_deadlocked;
use super::dependents::{Deferred, settle_deferred};
use super::lanes::{self, IN_TURN_ROWS_MAX, in_order};
use super::reads::Reads;
use super::relation::{self, Held};
use super::transaction::{self, cut, staged_bytes};
use super::{Done, Drained, Target, check_size, dependents, drain, pause, write_bytes};
use crate::catalog::pending::{Leftover, Pending};
use crate::catalog::{Snapshot, audit, stream_history};
use crate::node::{Counters, Worker};
use crate::session::Caller;
use crate::sql::transaction::Isolation;

/// Runs of a statement without a pause between them.
const QUICK_TRIES: u32 = 3;

/// Runs of a statement with ON CONFLICT that end at a unique key.
pub(super) const CONFLICT_TRIES: u32 = 3;

/// Rows that a transaction writes at most for its cores to log them one after the other, which saves a flush
/// and two messages. Larger ones are logged by all at once.
const SMALL_ROWS_MAX: u64 = 256;

/// How long a statement waits for a lock before it looks for a deadlock, unless the session says it.
const DEADLOCK_AFTER_NS: u64 = 100_000_000;

/// How long statements wait for locks.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// Then they fail.
    pub lock_timeout_ns: Option<u64>,
    /// Then they look for a deadlock; `None`: never.
    pub deadlock_after_ns: Option<u64>,
}

impl Default for Patience {
    fn default() -> Patience {
        Patience {
            lock_timeout_ns: None,
            deadlock_after_ns: Some(DEADLOCK_AFTER_NS),
        }
    }
}

struct Savepoint {
    name: String,
    /// The statement that followed it.
    command: CommandNumber,
}

/// A transaction that has begun and not ended.
pub struct Open {
    pub id: TxnId,
    worker: Rc<Worker>,
    isolation: Cell<Isolation>,
    /// Rows are locked by core and key. Set for a statement that runs again after a deadlock.
    sorts_locks: Cell<bool>,
    /// What all statements read at, from the first on, unless they read what is committed by then.
    snapshot: RefCell<Option<SnapshotGuard>>,
    /// The last statement's number.
    last: Cell<CommandNumber>,
    /// Statements whose rows are still being read, by number.
    reading: Rc<RefCell<BTreeMap<CommandNumber, u32>>>,
    savepoints: RefCell<Vec<Savepoint>>,
    /// Statements that were taken back, from one number to another.
    lost: Rc<RefCell<Vec<(CommandNumber, CommandNumber)>>>,
    /// Those with rows that it has locked.
    shards: RefCell<BTreeSet<ShardId>>,
    /// Rows that were written, some more than once.
    written: Cell<u64>,
    /// `now()` of all its statements, microseconds since 1970.
    pub now_us: i64,
    pub schema: Pending,
    pub deferred: Deferred,
    reads: Reads,
    /// Its table locks, by the statement that has taken them.
    relations: RefCell<Vec<(CommandNumber, Held)>>,
    /// Its advisory locks, by the statement that has taken them. They go with it.
    advisory: RefCell<Vec<(CommandNumber, advisory::Held)>>,
    /// It has rows of the audit log.
    is_audited: Cell<bool>,
}

/// A statement of an open transaction.
#[derive(Clone)]
pub struct Command {
    pub open: Rc<Open>,
    pub within: Arc<Within>,
    pub(super) patience: Patience,
    /// It reads what is committed by now, whatever the isolation.
    is_newest: bool,
    /// All its parts read here.
    snapshot: Option<SnapshotGuard>,
}

/// Keeps what a statement sees for as long as its rows are read.
pub struct Cursor {
    reading: Rc<RefCell<BTreeMap<CommandNumber, u32>>>,
    lost: Rc<RefCell<Vec<(CommandNumber, CommandNumber)>>>,
    command: CommandNumber,
}

impl Cursor {
    /// Fails with 34000 once its statement was taken back, or the transaction has ended.
    pub fn check(&self) -> Result<()> {
        let lost = self.lost.borrow();
        let is_lost = |(from, to): &(_, _)| (*from..=*to).contains(&self.command);
        match lost.iter().any(is_lost) {
            false => Ok(()),
            true => Err(Failure::new(
                SqlState::InvalidCursorName,
                "the portal belongs to a transaction that is over",
            )),
        }
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        let mut reading = self.reading.borrow_mut();
        if let Some(count) = reading.get_mut(&self.command) {
            *count -= 1;
            if *count == 0 {
                reading.remove(&self.command);
            }
        }
    }
}

impl Open {
    pub fn new(worker: &Rc<Worker>, isolation: Isolation) -> Rc<Open> {
        let clock = &worker.node.clock;
        Rc::new(Open {
            id: TxnId(clock.next().0),
            worker: worker.clone(),
            isolation: Cell::new(isolation),
            sorts_locks: Cell::new(false),
            snapshot: RefCell::default(),
            last: Cell::new(0),
            reading: Rc::default(),
            savepoints: RefCell::default(),
            lost: Rc::default(),
            shards: RefCell::default(),
            written: Cell::new(0),
            now_us: clock.time().unix_ms() as i64 * 1000,
            schema: Pending::default(),
            deferred: Deferred::default(),
            reads: Reads::default(),
            relations: RefCell::default(),
            advisory: RefCell::default(),
            is_audited: Cell::new(false),
        })
    }

    /// The catalog as its statements see it.
    pub fn catalog(&self) -> Arc<Snapshot> {
        self.schema.catalog(&self.worker.node)
    }

    /// The version of that.
    pub fn catalog_version(&self) -> u64 {
        match self.schema.is_empty() {
            true => self.worker.node.catalog.version(),
            false => self.catalog().version(),
        }
    }

    pub(crate) fn has_relation(&self, collection: CollectionId, is_alone: bool) -> bool {
        let relations = self.relations.borrow();
        relations
            .iter()
            .any(|(_, held)| held.is_for(collection, is_alone))
    }

    pub(super) fn keep_relation(&self, command: CommandNumber, held: Held) {
        self.relations.borrow_mut().push((command, held));
    }

    /// Keeps advisory locks that its last statement has taken.
    pub fn keep_advisory(&self, locks: Vec<advisory::Held>) {
        let last = self.last.get();
        let locks = locks.into_iter().map(|held| (last, held));
        self.advisory.borrow_mut().extend(locks);
    }

    /// It has written a row of the audit log, which is to be sealed after the commit.
    pub fn note_audited(&self) {
        self.is_audited.set(true);
    }

    pub fn isolation(&self) -> Isolation {
        self.isolation.get()
    }

    /// The number of its last statement; 0 before the first.
    pub fn last_command(&self) -> CommandNumber {
        self.last.get()
    }

    /// Fails with 25001 once a statement has run, and after a savepoint.
    pub fn set_isolation(&self, isolation: Isolation) -> Result<()> {
        let rule = match isolation == self.isolation() {
            false if self.last_command() > 0 => "must be called before any query",
            false if self.has_savepoints() => "must not be called in a subtransaction",
            _ => {
                self.isolation.set(isolation);
                return Ok(());
            }
        };
        let message = format!("SET TRANSACTION ISOLATION LEVEL {rule}");
        Err(Failure::new(SqlState::ActiveTransaction, message))
    }

    /// Begins its next statement.
    pub fn command(self: &Rc<Self>, patience: Patience) -> Command {
        let command = self.last.get() + 1;
        self.last.set(command);
        let savepoints = self.savepoints.borrow();
        let reading = self.reading.borrow();
        let points = savepoints.iter().map(|s| s.command);
        let points: BTreeSet<_> = points.chain(reading.keys().copied()).collect();
        let within = Within {
            txn: self.id,
            command,
            points: points.into_iter().collect(),
            keeps_snapshot: self.isolation() != Isolation::ReadCommitted,
            lock_timeout_ns: patience.lock_timeout_ns,
        };
        Command {
            open: self.clone(),
            within: Arc::new(within),
            patience,
            is_newest: false,
            snapshot: None,
        }
    }

    /// Where a statement reads.
    pub fn snapshot(&self) -> SnapshotGuard {
        if self.isolation() == Isolation::ReadCommitted {
            return self.worker.slot.acquire();
        }
        let mut snapshot = self.snapshot.borrow_mut();
        let guard = snapshot.get_or_insert_with(|| self.worker.slot.acquire());
        guard.clone()
    }

    /// Fails with 40001 when one of the collections got its rows since the snapshot that it keeps.
    pub fn check_filled(&self, pins: &[(CollectionId, SchemaVersion)]) -> Result<()> {
        if self.isolation() == Isolation::ReadCommitted {
            return Ok(());
        }
        let Some(snapshot) = self.snapshot.borrow().as_ref().map(SnapshotGuard::snapshot) else {
            return Ok(());
        };
        let catalog = self.catalog();
        let is_late = |(id, _): &&(CollectionId, _)| catalog.is_filled_after(*id, snapshot);
        let Some((id, _)) = pins.iter().find(is_late) else {
            return Ok(());
        };
        let name = catalog.collection_by_id(*id).map_or("", |c| &c.name);
        let message = format!(
            "could not serialize access: table \"{name}\" was written anew by a schema change"
        );
        Err(Failure::new(SqlState::SerializationFailure, message)
            .with_hint("The transaction might succeed if retried.")
            .without_retry())
    }

    /// Rows of this shard are about to be locked.
    pub(super) fn enter(&self, shard: ShardId) {
        self.shards.borrow_mut().insert(shard);
    }

    /// Rows of this shard are about to be written.
    pub(super) fn write(&self, shard: ShardId) {
        self.enter(shard);
        self.written.set(self.written.get() + 1);
    }

    pub fn savepoint(&self, name: String) {
        let command = self.last.get() + 1;
        let mut savepoints = self.savepoints.borrow_mut();
        savepoints.push(Savepoint { name, command });
    }

    /// Where the newest savepoint of this name stands; 3B001 when there is none.
    fn find(&self, name: &str) -> Result<usize> {
        let savepoints = self.savepoints.borrow();
        savepoints
            .iter()
            .rposition(|s| s.name == name)
            .ok_or_else(|| {
                Failure::new(
                    SqlState::InvalidSavepoint,
                    format!("savepoint \"{name}\" does not exist"),
                )
            })
    }

    /// Forgets a savepoint and those after it; what was done since stays.
    pub fn release(&self, name: &str) -> Result<()> {
        let at = self.find(name)?;
        self.savepoints.borrow_mut().truncate(at);
        Ok(())
    }

    /// Takes back what was done since the savepoint, which stays. Returns the number of the first statement after it.
    pub async fn roll_back_to(&self, name: &str) -> Result<CommandNumber> {
        let at = self.find(name)?;
        let from = {
            let mut savepoints = self.savepoints.borrow_mut();
            savepoints.truncate(at + 1);
            savepoints[at].command
        };
        self.lost.borrow_mut().push((from, self.last.get()));
        self.undo(from, false).await?;
        // It may have given way in a deadlock, and holds other locks still.
        self.worker.node.victims.remove(self.id);
        Ok(from)
    }

    pub fn has_savepoints(&self) -> bool {
        !self.savepoints.borrow().is_empty()
    }

    fn cores(&self) -> BTreeSet<CoreId> {
        let shards = self.shards.borrow();
        let dispatcher = &self.worker.dispatcher;
        shards.iter().map(|s| dispatcher.core_of(*s)).collect()
    }

    /// Takes back what statements from this number on have done. `keeps_locks`: of the rows that they
    /// have written.
    pub async fn undo(&self, from: CommandNumber, keeps_locks: bool) -> Result<()> {
        let dispatcher = &self.worker.dispatcher;
        let statement = self.worker.system_statement(self.worker.node.clock.now());
        let mut readers = Vec::new();
        for core in self.cores() {
            let op = Op::Undo(Undo {
                txn: self.id,
                from,
                keeps_locks,
            });
            readers.push(dispatcher.send(core, &statement, op).await);
        }
        dispatcher.all_done(readers).await?;
        self.deferred.undo(from);
        self.advisory
            .borrow_mut()
            .retain(|(taken, _)| *taken < from);
        let leftovers = self.schema.undo(from);
        for leftover in &leftovers {
            if let Leftover::OfCores(SchemaStep::DropCollection(id)) = leftover {
                self.reads.forget(*id);
            }
        }
        sweep(&self.worker, leftovers).await;
        if !keeps_locks {
            // Last, so that the next holder finds the table as it was.
            self.relations
                .borrow_mut()
                .retain(|(taken, _)| *taken < from);
        }
        Ok(())
    }

    /// Makes all of it durable and visible, or nothing. `caller`: of the statement that ends it.
    pub async fn commit(self: &Rc<Self>, caller: &Caller) -> Result<()> {
        self.end_cursors();
        if self.written.get() == 0 {
            Box::pin(self.roll_back()).await;
            return Ok(());
        }
        if !self.deferred.is_empty()
            && let Err(failure) = Box::pin(settle_deferred(caller, self)).await
        {
            Box::pin(self.roll_back()).await;
            return Err(failure);
        }
        let shards: Vec<ShardId> = self.shards.take().into_iter().collect();
        if shards.is_empty() {
            self.relations.take();
            return Ok(());
        }
        let (open, by) = (self.clone(), caller.clone());
        let check = self.validate();
        let task = async move {
            let is_small = open.written.get() <= SMALL_ROWS_MAX;
            let announced = stream_history::announce(&open.worker.node, &open.schema);
            let committed = transaction::end(by, open.id, shards, check, is_small).await;
            let steps = match &committed {
                Ok(commit_ts) => open.schema.commit(&open.worker.node, *commit_ts),
                Err(_) => open.schema.undo(0),
            };
            drop(announced);
            sweep(&open.worker, steps).await;
            open.worker.node.victims.remove(open.id);
            // Whoever waits for one of them finds the catalog changed.
            open.relations.take();
            if committed.is_ok() && open.is_audited.get() {
                audit::seal_soon(&open.worker);
            }
            committed.map(drop)
        };
        super::unhindered(caller, Box::pin(task)).await
    }

    fn end_cursors(&self) {
        self.lost.borrow_mut().push((0, CommandNumber::MAX));
    }

    /// What must still be so at the commit.
    fn validate(&self) -> Option<Validate> {
        let snapshot = self.snapshot.borrow();
        let since = snapshot.as_ref()?.snapshot();
        let reads = match self.isolation() {
            Isolation::Serializable => self.reads.take(self.worker.node.facts.shards),
            Isolation::ReadCommitted | Isolation::RepeatableRead => return None,
        };
        (!reads.is_empty()).then(|| Validate {
            txn: self.id,
            since,
            reads: reads.into(),
        })
    }

    /// Ends it without an effect.
    pub async fn roll_back(&self) {
        if let Some(end) = self.abort() {
            Box::pin(end).await;
        }
    }

    /// What is to be done to end it without an effect.
    fn abort(&self) -> Option<impl Future<Output = ()> + 'static> {
        self.end_cursors();
        let cores = self.cores();
        self.shards.take();
        let steps = self.schema.undo(0);
        let relations = self.relations.take();
        let is_empty = cores.is_empty() && steps.is_empty();
        let (worker, txn) = (self.worker.clone(), self.id);
        (!is_empty).then_some(async move {
            abort(worker, txn, cores, steps).await;
            drop(relations);
        })
    }
}

impl Open {
    /// The same, without waiting for it.
    pub fn abort_later(&self) {
        if let Some(end) = self.abort() {
            self.worker.runtime.spawn(Box::pin(end));
        }
    }
}

impl Drop for Open {
    /// Its client has gone.
    fn drop(&mut self) {
        self.abort_later();
    }
}

async fn sweep(worker: &Rc<Worker>, leftovers: Vec<Leftover>) {
    for leftover in leftovers {
        Box::pin(leftover.sweep(worker)).await;
    }
}

async fn abort(worker: Rc<Worker>, txn: TxnId, cores: BTreeSet<CoreId>, steps: Vec<Leftover>) {
    let statement = worker.system_statement(worker.node.clock.now());
    let mut readers = Vec::new();
    for core in cores {
        let outcome = Outcome::Aborted;
        let op = Op::Conclude(Conclude { txn, outcome });
        readers.push(worker.dispatcher.send(core, &statement, op).await);
    }
    // Nothing was logged, so nothing can be left of it.
    let _ = worker.dispatcher.all_done(readers).await;
    worker.node.victims.remove(txn);
    sweep(&worker, steps).await;
}

impl Command {
    /// Keeps what it sees until the result is dropped.
    pub fn cursor(&self) -> Cursor {
        let (reading, command) = (self.open.reading.clone(), self.within.command);
        *reading.borrow_mut().entry(command).or_insert(0) += 1;
        Cursor {
            reading,
            lost: self.open.lost.clone(),
            command,
        }
    }

    /// What it has read, where that matters.
    pub fn reads(&self) -> Option<&Reads> {
        let is_serializable = self.open.isolation() == Isolation::Serializable;
        (is_serializable && !self.is_newest).then_some(&self.open.reads)
    }

    /// The same, reading what is committed by now.
    pub(crate) fn at_newest(mut self) -> Command {
        self.is_newest = true;
        self
    }

    /// The same for a statement of several parts: each reads what the first one does.
    pub(super) fn at_one_snapshot(mut self) -> Command {
        self.snapshot = Some(self.snapshot());
        self
    }

    /// Where it reads.
    pub fn snapshot(&self) -> SnapshotGuard {
        match &self.snapshot {
            Some(snapshot) => snapshot.clone(),
            None if self.is_newest => self.open.worker.slot.acquire(),
            None => self.open.snapshot(),
        }
    }

    /// Fails with 40001 when a transaction that reads at one snapshot is about to change a row that it
    /// does not see.
    pub(super) fn check_seen(&self, rows: &[StagedRow]) -> Result<()> {
        if !self.is_newest || !self.within.keeps_snapshot {
            return Ok(());
        }
        let snapshot = self.open.snapshot().snapshot();
        let is_seen = |row: &StagedRow| match row.expected {
            Expected::Version { version, .. } => version <= snapshot,
            Expected::Absent => true,
        };
        match rows.iter().all(is_seen) {
            true => Ok(()),
            false => Err(changed_meanwhile()),
        }
    }

    /// The error for a key that another transaction has inserted since the snapshot. It is 40001 where 23505 would
    /// contradict what the statement says or the transaction has seen: the statement has an `ON CONFLICT` on one of
    /// `arbiters`, or a serializable transaction has read the table without that row.
    pub(super) fn unseen_duplicate(&self, failure: Failure, arbiters: &[String]) -> Failure {
        let object = failure.object();
        let is_arbiter = object
            .constraint
            .as_ref()
            .is_some_and(|name| arbiters.contains(name));
        let catalog = self.open.catalog();
        let table = object
            .table
            .as_ref()
            .and_then(|name| catalog.collection(name));
        let is_read = table.is_some_and(|table| self.open.reads.has_read(table.id));
        match is_arbiter || is_read {
            true => changed_meanwhile(),
            false => failure.without_retry(),
        }
    }

    /// The statement that runs in its place, at a new snapshot.
    pub(crate) fn again(&self) -> Command {
        self.open.command(self.patience)
    }
}

/// Of a row that a transaction which reads at one snapshot does not see as it is now.
pub(super) fn changed_meanwhile() -> Failure {
    Failure::new(
        SqlState::SerializationFailure,
        "could not serialize access due to concurrent update",
    )
    .without_retry()
}

/// Whether a write has failed on a key whose row the transaction's snapshot does not show.
pub(super) fn is_unseen_duplicate(failure: &Failure) -> bool {
    failure.code() == SqlState::UniqueViolation && failure.retry()
}

/// Runs a write of an open transaction. `again` makes the plan anew for another try.
pub async fn write(
    caller: &Caller,
    command: &Command,
    first: WritePlan,
    again: impl AsyncFn() -> Result<WritePlan>,
) -> Result<Done> {
    let (mut caller, mut command, mut plan) = (caller.clone(), command.clone(), first);
    let mut tries = 0;
    let arbiters = plan.takes_conflicts_of();
    // A core that is asked to write by key decides on what is there then. What is staged for a unique key
    // may meet one that has come since.
    let mut conflicts = match !arbiters.is_empty() && !plan.watched.is_empty() {
        true if !command.within.keeps_snapshot => CONFLICT_TRIES,
        _ => 0,
    };
    let mut came_between = |failure: &Failure| {
        let is_conflict = failure.code() == SqlState::UniqueViolation && conflicts > 0;
        conflicts -= u32::from(is_conflict);
        is_conflict
    };
    loop {
        caller.limits.check()?;
        let failure = match attempt(&caller, &command, plan).await {
            Err(failure) if is_unseen_duplicate(&failure) => {
                return Err(command.unseen_duplicate(failure, &arbiters));
            }
            Err(failure) if failure.retry() || came_between(&failure) => failure,
            other => return other,
        };
        tries += 1;
        Box::pin(try_again(&mut caller, &mut command, tries, failure)).await?;
        plan = Box::pin(again()).await?;
    }
}

/// Takes back what a try has written, and makes the command for the next one. `tries`: so far. Gives back
/// `failure` where the schema has changed, which is the session's to deal with: it binds the statement again.
pub(super) async fn try_again(
    caller: &mut Caller,
    command: &mut Command,
    tries: u32,
    failure: Failure,
) -> Result<()> {
    let is_stale = caller.stale();
    command.open.undo(command.within.command, !is_stale).await?;
    if is_stale {
        return Err(failure);
    }
    Counters::add(&caller.worker.node.counters.retries, 1);
    if tries > QUICK_TRIES {
        Box::pin(pause(caller, tries)).await?;
    }
    *command = command.again();
    caller.command = Some(command.clone());
    Ok(())
}

/// Runs one write as a transaction of its own, which waits for locks instead of failing at them. In a
/// deadlock it gives way and begins again, since nobody has seen anything of it.
pub async fn write_alone(
    caller: &Caller,
    first: WritePlan,
    again: impl AsyncFn() -> Result<WritePlan>,
) -> Result<Done> {
    let mut plan = first;
    let mut tries = 0;
    loop {
        let open = Open::new(&caller.worker, caller.isolation);
        open.sorts_locks.set(tries > 0);
        let command = open.command(caller.patience);
        let _within = caller.locks.owner.within(open.id);
        let mut caller = caller.clone();
        caller.command = Some(command.clone());
        let done = match relation::enter_planned(&caller, plan.collection.id).await {
            Ok(_) => write(&caller, &command, plan, &again).await,
            Err(failure) => Err(failure),
        };
        let failure = match done {
            Ok(done) => {
                open.commit(&caller).await?;
                return Ok(done);
            }
            Err(failure) => failure,
        };
        open.roll_back().await;
        if failure.code() != SqlState::DeadlockDetected {
            return Err(failure);
        }
        tries += 1;
        Counters::add(&caller.worker.node.counters.retries, 1);
        Box::pin(pause(&caller, tries)).await?;
        plan = Box::pin(again()).await?;
    }
}

async fn attempt(caller: &Caller, command: &Command, plan: WritePlan) -> Result<Done> {
    caller.settle_sequences().await?;
    if !plan.watched.is_empty() {
        return Box::pin(dependents::write(caller, command, plan)).await;
    }
    let audited = plan.collection.is_audited.then(|| plan.collection.clone());
    let target = Target {
        collection: plan.collection,
        returning: plan.returning,
    };
    let done = match plan.source {
        WriteSource::Keyed(rows) => keyed(caller, command, target, rows).await?,
        WriteSource::Read { read, sink } => match Box::pin(drain(caller, *read, &sink)).await? {
            Drained::Writes(rows) => keyed(caller, command, target, rows).await?,
            Drained::Staged { rows, done, .. } => {
                Box::pin(stage(caller, command, &target, rows)).await?;
                done
            }
        },
    };
    if let Some(table) = audited.filter(|_| done.affected > 0) {
        let written = audit::written(caller, command, &table, plan.command, done.affected);
        Box::pin(written).await?;
    }
    Ok(done)
}

/// Writes by full key: each core decides on its rows.
async fn keyed(
    caller: &Caller,
    command: &Command,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    if rows.is_empty() {
        return Ok(Done::default());
    }
    let bytes = rows.iter().map(write_bytes).sum();
    check_size(caller, bytes)?;
    let dispatcher = &caller.worker.dispatcher;
    let statement = caller.within_statement();
    if let Some(reads) = command.reads() {
        // A row that is not changed, or not there, is only read.
        let read = rows.iter().filter(|row| row.reads());
        let read = read.map(|row| (row.shard, &*row.key));
        reads.note_keys(target.collection.id, read);
    }
    rows.iter().for_each(|row| command.open.write(row.shard));
    let core = dispatcher.core_of(rows[0].shard);
    let is_one = rows.iter().all(|row| dispatcher.core_of(row.shard) == core);
    let is_plain = target.returning.is_none() && !command.open.sorts_locks.get();
    if !is_one || bytes > STAGE_CHUNK_BYTES_MAX || !is_plain {
        // Boxed, so that the future of the usual write stays small.
        return Box::pin(in_lanes(caller, command, &statement, target, rows)).await;
    }
    let written = pin!(async {
        let op = Op::Write(WriteBatch {
            collection: target.collection.id,
            rows,
            returning: None,
        });
        let reader = dispatcher.send(core, &statement, op).await;
        dispatcher.written(reader).await
    });
    let (_, affected) = unless_deadlocked(caller, command, written).await?;
    Ok(Done {
        affected,
        ..Done::default()
    })
}

/// The same for rows that take several requests, or are returned.
async fn in_lanes(
    caller: &Caller,
    command: &Command,
    statement: &Arc<Statement>,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    let dispatcher = &caller.worker.dispatcher;
    let mut by_core: BTreeMap<CoreId, Vec<RowWrite>> = BTreeMap::new();
    let mut order = Vec::new();
    let is_returning = target.returning.is_some();
    let is_sorted = command.open.sorts_locks.get();
    let in_turn = is_sorted || rows.len() <= IN_TURN_ROWS_MAX && rows.iter().any(RowWrite::reads);
    for row in rows {
        if is_returning {
            order.push(row.key.clone());
        }
        by_core
            .entry(dispatcher.core_of(row.shard))
            .or_default()
            .push(row);
    }
    for rows in by_core.values_mut().filter(|_| is_sorted) {
        rows.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let keeps_order = by_core.len() == 1 && !is_sorted;
    // Rows come back in the order in which they were given, which their keys tell.
    let returning = target.returning.as_ref().map(|returning| {
        let mut columns = returning.output.to_vec();
        if !keeps_order {
            columns.push(OutputColumn::Key);
        }
        columns.into()
    });
    let (returning, collection) = (&returning, target.collection.id);
    let lanes = by_core.into_iter().map(|(core, rows)| async move {
        let (mut batches, mut written) = (Vec::new(), 0);
        for rows in cut(rows, write_bytes) {
            let op = Op::Write(WriteBatch {
                collection,
                rows,
                returning: returning.clone(),
            });
            let reader = dispatcher.send(core, statement, op).await;
            let (some, count) = dispatcher.written(reader).await?;
            batches.extend(some);
            written += count;
        }
        Ok((batches, written))
    });
    let lanes = lanes::run(lanes, in_turn);
    let parts: Vec<(Vec<RecordBatch>, u64)> = unless_deadlocked(caller, command, lanes).await?;
    let affected = parts.iter().map(|(_, rows)| rows).sum();
    let mut batches: Vec<RecordBatch> = parts.into_iter().flat_map(|(b, _)| b).collect();
    let mut memory = Charge::new(caller.worker.node.account());
    let mut shown = Vec::new();
    if let Some(returning) = &target.returning {
        if !keeps_order {
            batches = in_order(&batches, &order)?;
        }
        let computer = caller.computer();
        for batch in batches {
            let rows = computer.project(&returning.projection, batch).await?;
            memory.add(rows.get_array_memory_size())?;
            shown.push(rows);
        }
    }
    Ok(Done {
        affected,
        returning: shown,
        memory: Some(memory),
    })
}

/// Writes rows of a system collection as part of the transaction; gives the number of those that
/// changed. Whatever the isolation, the newest versions count.
pub async fn write_system(
    caller: &Caller,
    command: &Command,
    collection: CollectionId,
    rows: Vec<RowWrite>,
) -> Result<u64> {
    let dispatcher = &caller.worker.dispatcher;
    command.open.write(ShardId::CATALOG);
    let mut within = Within::clone(&command.within);
    within.keeps_snapshot = false;
    let statement = caller.worker.statement(
        caller.session,
        caller.worker.node.clock.now(),
        &caller.limits,
        [].into(),
        Some(Arc::new(within)),
    );
    let op = Op::Write(WriteBatch {
        collection,
        rows,
        returning: None,
    });
    let core = dispatcher.core_of(ShardId::CATALOG);
    let reader = dispatcher.send(core, &statement, op).await;
    let written = unless_deadlocked(caller, command, dispatcher.written(reader));
    Ok(written.await?.1)
}

/// Gives each core what was computed from the versions that were read.
pub(super) async fn stage(
    caller: &Caller,
    command: &Command,
    target: &Target,
    rows: Vec<StagedRow>,
) -> Result<()> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = caller.within_statement();
    let is_sorted = command.open.sorts_locks.get();
    let changes = |row: &StagedRow| row.expected != Expected::Absent;
    let in_turn = is_sorted || rows.len() <= IN_TURN_ROWS_MAX && rows.iter().any(changes);
    // Deletions go first: a statement may give a key to another row than the one that had it.
    let (deleted, written): (Vec<_>, Vec<_>) = rows.into_iter().partition(|r| r.row.is_none());
    let mut by_core: BTreeMap<CoreId, Vec<StagedRow>> = BTreeMap::new();
    for row in deleted.into_iter().chain(written) {
        command.open.write(row.shard);
        by_core
            .entry(dispatcher.core_of(row.shard))
            .or_default()
            .push(row);
    }
    // The sort is stable, so the deletion of a key stays before its write.
    for rows in by_core.values_mut().filter(|_| is_sorted) {
        rows.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let statement = &statement;
    let lanes = by_core.into_iter().map(|(core, rows)| async move {
        for rows in cut(rows, staged_bytes) {
            let op = Op::Stage(StageRows {
                txn: command.within.txn,
                collection: target.collection.id,
                rows,
            });
            let reader = dispatcher.send(core, statement, op).await;
            dispatcher.done(reader).await?;
        }
        Ok(())
    });
    unless_deadlocked(caller, command, lanes::run(lanes, in_turn)).await?;
    Ok(())
}
