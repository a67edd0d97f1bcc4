//! Transactions, and the commands that run in them.
//!
//! A statement writes at once: the cores keep a write intent for each of its rows ([`TransactionRef`]). If one core has
//! all rows, it commits in one step. Otherwise the commit has two phases ([`two_phase`]).
//!
//! At READ COMMITTED, a write by key is computed from the newest version. Any other write reads first. If one of its
//! rows has changed since, the write is undone, keeps its locks, and runs again at a new snapshot.

pub(crate) mod admission;
mod command;
mod commits;
mod context;
pub(crate) mod counting;
pub mod deadlock;
pub mod deferred;
mod identity;
mod lock_set;
pub mod locks;
pub mod messages;
pub mod moved_rows;
pub mod notifications;
pub mod payments;
pub(crate) mod pinned;
mod preemption;
pub mod read_set;
mod refreshed;
mod replay;
mod replicated;
pub mod routine_calls;
pub mod sequence_calls;
mod shards;
pub mod two_phase;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::plan::{
    CommandNumber, Finish, Outcome, SchemaStep, TransactionRef, Undo, Validate,
};
use nodedb_bridge::reply::ReplyReader;
use nodedb_bridge::request::Op;
use nodedb_query::settings::lock_timeouts::LockTimeouts;
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{
    CollectionId, CommitTs, CoreId, Failure, Result, SchemaVersion, ShardId, SqlState, TxnId,
    threshold,
};

use self::lock_set::HeldLocks;
use crate::catalog::pending::{Leftover, Pending};
use crate::catalog::{Snapshot, stream_history};
use crate::node::locks::advisory;
use crate::node::notifications::Ticket;
use crate::node::{Worker, sync};
use crate::persist::{audit, cores};
use crate::transaction::locks::table::Held;
use deferred::Deferred;
use notifications::Outbox;
use read_set::Reads;
use shards::Shards;

pub use self::command::Command;
pub use self::commits::CommitCounter;

pub use context::{Nesting, ReadOptions, SchemaVersions, ShownSettings, StatementContext};

/// Up to this many rows, the last core logs its rows together with the decision, which saves a flush and two messages.
/// Larger transactions are logged by all cores in parallel.
const SMALL_ROWS_MAX: u64 = 256;

/// The most savepoints and cursors that a statement names to the cores, so that its cost does not grow with their number.
const POINTS_MAX: usize = 16;

struct Savepoint {
    name: String,
    /// The statement that followed it.
    command: CommandNumber,
}

/// The snapshots that a transaction keeps for all its statements. READ COMMITTED has none.
#[derive(Default)]
struct Snapshots {
    /// It is taken by the first statement.
    main: RefCell<Option<SnapshotGuard>>,
    views: refreshed::ReadViews,
}

/// A transaction that has begun and not ended.
pub struct Transaction {
    pub id: TxnId,
    worker: Rc<Worker>,
    isolation: Cell<Isolation>,
    /// If true, rows are locked in the order of their cores and keys. Set for a statement that is retried after a deadlock.
    pub(crate) sorts_locks: Cell<bool>,
    snapshots: Snapshots,
    /// The last statement's number.
    last: Cell<CommandNumber>,
    /// Statements whose rows are still being read, by number.
    reading: Rc<RefCell<BTreeMap<CommandNumber, u32>>>,
    savepoints: RefCell<Vec<Savepoint>>,
    /// Statements that were taken back, from one number to another.
    lost: Rc<RefCell<Vec<(CommandNumber, CommandNumber)>>>,
    shards: RefCell<Shards>,
    /// The value of `now()` in all statements of the transaction, in microseconds since 1970.
    pub now_us: i64,
    pub schema: Pending,
    pub deferred: Deferred,
    /// The tables of statements that are waiting for a routine.
    in_use: RefCell<Vec<Weak<[CollectionId]>>>,
    pub outbox: Outbox,
    pub moved_rows: moved_rows::MovedRows,
    reads: Reads,
    held: HeldLocks,
    /// It has rows of the audit log.
    is_audited: Cell<bool>,
    /// `None` until it gets a public id, or exports or imports a snapshot.
    identity: RefCell<Option<Box<identity::Identity>>>,
}

/// A guard for a statement whose result is still being read. While it exists, the row versions that the statement sees
/// are kept, even if later statements of the same transaction change those rows.
pub struct Cursor {
    reading: Rc<RefCell<BTreeMap<CommandNumber, u32>>>,
    lost: Rc<RefCell<Vec<(CommandNumber, CommandNumber)>>>,
    command: CommandNumber,
}

impl Cursor {
    /// Fails with 34000 if the cursor's statement was rolled back, or the transaction has ended.
    pub fn check(&self) -> Result<()> {
        let lost = self.lost.borrow();
        let is_lost = |(from, to): &(_, _)| (*from..=*to).contains(&self.command);
        if lost.iter().any(is_lost) {
            Err(Failure::new(
                SqlState::InvalidCursorName,
                "the portal belongs to a transaction that has ended",
            ))
        } else {
            Ok(())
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

impl Transaction {
    pub fn new(worker: &Rc<Worker>, isolation: Isolation) -> Rc<Transaction> {
        let clock = &worker.node.clock;
        Rc::new(Transaction {
            id: TxnId(clock.next_hidden().0),
            worker: worker.clone(),
            isolation: Cell::new(isolation.effective()),
            sorts_locks: Cell::new(false),
            snapshots: Snapshots::default(),
            last: Cell::new(0),
            reading: Rc::default(),
            savepoints: RefCell::default(),
            lost: Rc::default(),
            shards: RefCell::default(),
            now_us: clock.time().unix_us(),
            schema: Pending::default(),
            deferred: Deferred::default(),
            in_use: RefCell::default(),
            outbox: Outbox::default(),
            moved_rows: Default::default(),
            reads: Reads::default(),
            held: HeldLocks::default(),
            is_audited: Cell::new(false),
            identity: RefCell::default(),
        })
    }

    /// Begins a transaction that can span several statements of a session, as after `BEGIN`. If it is serializable, it
    /// records what it reads, and the memory for that is charged to `account`.
    pub fn block(
        worker: &Rc<Worker>,
        isolation: Isolation,
        account: Arc<MemoryAccount>,
    ) -> Rc<Transaction> {
        let transaction = Transaction::new(worker, isolation);
        transaction.reads.charge_to(account);
        transaction
    }

    /// The catalog as the transaction sees it, including its own schema changes.
    pub fn catalog(&self) -> Arc<Snapshot> {
        self.schema
            .catalog(&self.worker.catalog, &self.worker.node.clock)
    }

    /// The version of [`Transaction::catalog`].
    pub fn catalog_version(&self) -> u64 {
        if self.schema.is_empty() {
            self.worker.catalog.version()
        } else {
            self.catalog().version()
        }
    }

    /// Marks tables as in use until the returned value is dropped. Routines cannot alter a table that is in use.
    #[must_use]
    pub fn use_tables(&self, tables: impl IntoIterator<Item = CollectionId>) -> Rc<[CollectionId]> {
        let (tables, mut all): (Rc<[_]>, _) =
            (tables.into_iter().collect(), self.in_use.borrow_mut());
        all.retain(|known| known.strong_count() > 0);
        all.push(Rc::downgrade(&tables));
        tables
    }

    /// Whether a statement of this transaction is in the middle of using tables while it waits for a function or trigger
    /// that it has called.
    pub fn has_tables_in_use(&self) -> bool {
        let all = self.in_use.borrow();
        all.iter()
            .filter_map(Weak::upgrade)
            .any(|tables| !tables.is_empty())
    }

    /// Fails with 55006 for a table that a running statement of this transaction reads or writes.
    pub fn check_unused(&self, id: CollectionId) -> Result<()> {
        if !self
            .in_use
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .any(|tables| tables.contains(&id))
        {
            return Ok(());
        }
        let catalog = self.catalog();
        let name = catalog.collection_by_id(id).map_or("", |table| &table.name);
        let message = format!(
            "cannot change table \"{name}\" because it is being used by active queries in this session"
        );
        Err(Failure::new(SqlState::ObjectInUse, message))
    }

    pub fn has_table_lock(&self, collection: CollectionId, is_exclusive: bool) -> bool {
        let relations = self.held.relations.borrow();
        relations
            .iter()
            .any(|(_, held)| held.is_for(collection, is_exclusive))
    }

    pub(super) fn keep_table_lock(&self, command: CommandNumber, held: Held) {
        self.held.relations.borrow_mut().push((command, held));
    }

    /// Stores the advisory locks that the last statement took with functions such as `pg_advisory_xact_lock`, so that the
    /// transaction keeps holding them after that statement.
    pub fn keep_advisory(&self, locks: Vec<advisory::Held>) {
        self.keep_advisory_of(self.last.get(), locks);
    }

    /// Like [`Transaction::keep_advisory`], for the statement with this number, such as the query of a cursor.
    pub fn keep_advisory_of(&self, number: CommandNumber, locks: Vec<advisory::Held>) {
        let locks = locks.into_iter().map(|held| (number, held));
        self.held.advisory.borrow_mut().extend(locks);
    }

    /// Notes that the transaction has written a row to the audit log. After the commit, that row must be added to the log's
    /// hash chain.
    pub fn note_audited(&self) {
        self.is_audited.set(true);
    }

    /// Records that the transaction has written these keys of a synced table. After the transaction has ended, sync
    /// replicas read these keys again when they pull changes.
    pub(crate) fn note_synced(&self, table: CollectionId, keys: sync::Keys) {
        let mut synced = self.deferred.synced.borrow_mut();
        let writing =
            synced.get_or_insert_with(|| sync::Writing::new(&self.worker.node, self.id.0));
        writing.add(table, keys);
    }

    pub fn has_row_locks(&self) -> bool {
        !self.shards.borrow().locked.is_empty()
    }

    pub fn isolation(&self) -> Isolation {
        self.isolation.get()
    }

    /// The number of the transaction's latest statement; 0 before the first.
    pub fn last_command(&self) -> CommandNumber {
        self.last.get()
    }

    /// Changes the isolation level. Fails with 25001 if a statement has already run or a savepoint is set.
    pub fn set_isolation(&self, isolation: Isolation) -> Result<()> {
        let isolation = isolation.effective();
        let is_change = isolation != self.isolation();
        let rule = if is_change && self.last_command() > 0 {
            "must be called before any query"
        } else if is_change && self.has_savepoints() {
            "must not be called in a subtransaction"
        } else {
            self.isolation.set(isolation);
            return Ok(());
        };
        let message = format!("SET TRANSACTION ISOLATION LEVEL {rule}");
        Err(Failure::new(SqlState::ActiveTransaction, message))
    }

    /// Begins the next statement of the transaction, by giving it the next command number. The statement reads and writes
    /// through the returned handle.
    pub fn command(self: &Rc<Self>, lock_timeouts: LockTimeouts) -> Command {
        let command = self.last.get() + 1;
        // A number that wrapped around would hide the transaction's own writes from it.
        assert!(
            command < CommandNumber::MAX,
            "too many commands in a transaction"
        );
        self.last.set(command);
        let savepoints = self.savepoints.borrow();
        let reading = self.reading.borrow();
        let most = threshold(POINTS_MAX, 2);
        let saved = savepoints.iter().rev().take(most + 1).map(|s| s.command);
        let mut points = Vec::from_iter(saved.chain(reading.keys().rev().take(most + 1).copied()));
        points.sort_unstable();
        let (older, newest) = points.split_at(points.len().saturating_sub(most));
        let transaction_ref = TransactionRef {
            txn: self.id,
            command,
            first: command,
            // An empty list needs no allocation.
            points: if newest.is_empty() {
                Arc::default()
            } else {
                newest.into()
            },
            keeps_below: older.last().copied().unwrap_or(0),
            keeps_snapshot: self.isolation() != Isolation::ReadCommitted,
            lock_timeout_ns: lock_timeouts.lock_timeout_ns,
        };
        Command {
            transaction: self.clone(),
            transaction_ref: Arc::new(transaction_ref),
            lock_timeouts,
            is_newest: false,
            snapshot: None,
            changed: None,
        }
    }

    /// Returns a guard that preserves the row versions visible to the statement numbered `command`. Dropping the guard
    /// releases them.
    pub fn cursor_at(&self, command: CommandNumber) -> Cursor {
        *self.reading.borrow_mut().entry(command).or_insert(0) += 1;
        Cursor {
            reading: self.reading.clone(),
            lost: self.lost.clone(),
            command,
        }
    }

    /// Returns the MVCC snapshot for a statement: a new one at `READ COMMITTED`, and the transaction's single snapshot
    /// otherwise.
    pub fn snapshot(&self) -> SnapshotGuard {
        if self.isolation() == Isolation::ReadCommitted {
            return self.worker.slot.acquire();
        }
        let mut snapshot = self.snapshots.main.borrow_mut();
        let guard = snapshot.get_or_insert_with(|| self.worker.slot.acquire());
        guard.clone()
    }

    /// Fails with 40001 if a schema change has rewritten or populated one of the collections since the transaction took its
    /// snapshot. The snapshot cannot see those rows. Never fails at `READ COMMITTED`.
    pub fn check_filled(&self, schema_versions: &[(CollectionId, SchemaVersion)]) -> Result<()> {
        if self.isolation() == Isolation::ReadCommitted {
            return Ok(());
        }
        let Some(snapshot) = self
            .snapshots
            .main
            .borrow()
            .as_ref()
            .map(SnapshotGuard::snapshot)
        else {
            return Ok(());
        };
        let catalog = self.catalog();
        let is_late = |(id, _): &&(CollectionId, _)| catalog.is_filled_after(*id, snapshot);
        let Some((id, _)) = schema_versions.iter().find(is_late) else {
            return Ok(());
        };
        Err(rewritten(&catalog, *id))
    }

    /// Records that the transaction is about to lock rows of this shard.
    pub(super) fn enter(&self, shard: ShardId) {
        let mut shards = self.shards.borrow_mut();
        shards.locked.insert(shard);
        shards.command_max = self.last.get();
    }

    /// Records that the transaction is about to write rows of `collection` on this shard.
    pub(super) fn write(&self, collection: CollectionId, shard: ShardId) {
        self.enter(shard);
        self.take_pinned();
        let mut shards = self.shards.borrow_mut();
        shards.written.insert(shard);
        shards.count_write(collection);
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

    /// Releases a savepoint and all later savepoints. The changes made since are kept.
    pub fn release(&self, name: &str) -> Result<()> {
        let at = self.find(name)?;
        self.savepoints.borrow_mut().truncate(at);
        Ok(())
    }

    /// Rolls back to a savepoint, and keeps the savepoint. Returns the number of the first statement after it.
    pub async fn roll_back_to(&self, name: &str) -> Result<CommandNumber> {
        let at = self.find(name)?;
        let from = {
            let mut savepoints = self.savepoints.borrow_mut();
            savepoints.truncate(at + 1);
            savepoints[at].command
        };
        self.lose(from);
        self.undo_from(from, false).await?;
        // It may have been a deadlock victim, and it still holds other locks.
        self.worker.node.victims.remove(self.id);
        Ok(from)
    }

    /// Ends the cursors of the statements from this number on. The list stays short in a loop that catches errors.
    fn lose(&self, from: CommandNumber) {
        let (reading, mut lost) = (self.reading.borrow(), self.lost.borrow_mut());
        lost.push((from, self.last.get()));
        lost.retain(|(from, to)| from <= to && reading.range(*from..=*to).next().is_some());
    }

    pub fn has_savepoints(&self) -> bool {
        !self.savepoints.borrow().is_empty()
    }

    fn cores(&self) -> Vec<CoreId> {
        let shards = self.shards.borrow();
        self.worker.dispatcher.owners(shards.locked.iter().copied())
    }

    /// Rolls back the statement that `point` belongs to, and all later statements. Create `point` before the statement
    /// writes anything: without a savepoint or a [`Cursor`], the cores do not keep the earlier row versions.
    pub async fn undo(&self, point: &Cursor, keeps_locks: bool) -> Result<()> {
        self.undo_from(point.command, keeps_locks).await
    }

    /// Whether the statement numbered `from`, or a later one, may have locked or written rows.
    pub(crate) fn has_rows_from(&self, from: CommandNumber) -> bool {
        self.shards.borrow().command_max >= from
    }

    /// Undoes the row writes of the statements numbered `from` and later, and releases their row locks unless
    /// `keeps_locks` is set. Their table locks, deferred checks and schema changes stay.
    pub(crate) async fn undo_rows(&self, from: CommandNumber, keeps_locks: bool) -> Result<()> {
        self.take_pinned();
        let dispatcher = &self.worker.dispatcher;
        dispatcher.refund_writes(self.id, from);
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
        dispatcher.all_done(readers).await
    }

    /// Undoes the statements from this number on. With `keeps_locks`, their rows stay locked.
    fn undo_from(&self, from: CommandNumber, keeps_locks: bool) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.undo_rows(from, keeps_locks).await?;
            self.deferred.undo(from);
            self.outbox.undo(from);
            self.moved_rows.undo(from);
            self.held.advisory.borrow_mut().retain(|(at, _)| *at < from);
            let leftovers = self.schema.undo(from);
            for leftover in &leftovers {
                match leftover {
                    Leftover::OfCores(SchemaStep::DropCollection(id)) => self.reads.forget(*id),
                    Leftover::OfCores(SchemaStep::CreateCollection(old)) => {
                        self.reads.widen(old.id)
                    }
                    Leftover::OfCores(SchemaStep::DropIndex(id)) => {
                        self.reads.widen_without(|index| index == *id)
                    }
                    _ => {}
                }
            }
            sweep(&self.worker, leftovers).await;
            if !keeps_locks {
                // Last, so that the next holder finds the table as it was.
                self.held.release_from(from);
            }
            Ok(())
        })
    }

    /// Completes what statements have left to the commit, as far as that can add rows.
    async fn settle(self: &Rc<Self>, context: &StatementContext) -> Result<()> {
        if !self.deferred.messages.is_empty() {
            Err(Failure::internal("a commit without its messages"))
        } else if self.schema.has_borrowed() {
            Box::pin(locks::borrowed::settle(context, self)).await
        } else {
            Ok(())
        }
    }

    /// Commits the transaction: all its writes become durable and visible, or none does. `context` is that of the statement
    /// that commits.
    pub fn commit<'a>(
        self: &'a Rc<Self>,
        context: &'a StatementContext,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.end_cursors();
            if let Err(failure) = self.settle(context).await {
                self.roll_back().await;
                return Err(failure);
            }
            if let Some(calls) = &context.sequences {
                let notifications = calls.notifications.take();
                self.outbox
                    .notify(self.last.get(), notifications, || context.account())?;
            }

            if self.shards.borrow().writes == 0 {
                self.commit_without_rows(context).await;
                return Ok(());
            }
            let ready = async {
                self.check_replicable()?;
                if !self.deferred.is_empty() {
                    Box::pin(deferred::check_all(context, self)).await?;
                }
                admission::admit(context, self).await
            };
            if let Err(failure) = ready.await {
                self.roll_back().await;
                return Err(failure);
            }
            for (_, mut payment) in self.deferred.payments.take() {
                payment.settle();
            }
            (self.deferred.synced.borrow().iter()).for_each(sync::Writing::begin_commit);
            let mut only_locking = self.cores();
            let Shards {
                written, writes, ..
            } = self.shards.take();
            let shards = Vec::from_iter(written);
            let writing = self.worker.dispatcher.owners(shards.iter().copied());
            only_locking.retain(|core| !writing.contains(core));
            // The commit goes on even if the session ends.
            let identity = self.identity.take();
            if shards.is_empty() {
                identity::end(identity, None);
                self.held.take_write_locks();
                return Ok(());
            }
            let (transaction, by) = (self.clone(), context.clone());
            let check = self.validate();
            let permit = self.deferred.admission.take().and_then(|own| own.permit);
            let task = async move {
                let is_small = writes <= threshold(SMALL_ROWS_MAX, 1);
                let node = &transaction.worker.node;
                let announced = stream_history::announce(
                    &node.stream_commits,
                    &node.clock,
                    &transaction.schema,
                );
                let tables = transaction.restricted_tables();
                let policies =
                    (!tables.is_empty()).then(|| node.policy_changes.announce(Some(tables)));
                let (ticket, session) = (
                    transaction.ticket(),
                    (by.session, transaction.worker.database()),
                );
                let moves = transaction.moved_rows.announce(node);
                let committed =
                    two_phase::end(by, transaction.id, shards, check, is_small, permit).await;
                if let Ok(commit_ts) = &committed {
                    identity::note_commit(identity.as_deref(), *commit_ts);
                }
                identity::end(identity, committed.as_ref().err());
                let steps = match &committed {
                    Ok(commit_ts) => transaction.publish(*commit_ts),
                    Err(_) => transaction.schema.undo(0),
                };
                drop((announced, policies, moves));
                // After the decision, so that the next holder of these locks sees the transaction's rows.
                let released = discard(&transaction.worker, transaction.id, only_locking).await;
                transaction.deferred.synced.take();
                transaction.deferred.messages.announce(&node.topics);
                if let (Some(ticket), Ok(commit_ts)) = (ticket, &committed) {
                    Box::pin(transaction.outbox.publish(ticket, *commit_ts, session)).await;
                }
                sweep(&transaction.worker, steps).await;
                transaction.worker.node.victims.remove(transaction.id);
                // Released after publishing, so that a waiter sees the new catalog.
                transaction.held.take_write_locks();
                if committed.is_ok() && transaction.is_audited.get() {
                    audit::seal_soon(&transaction.worker);
                }
                // A `NOWAIT` that follows the commit must find these rows free.
                let _ = transaction.worker.dispatcher.all_done(released).await;
                committed.map(drop)
            };
            two_phase::unhindered(context, Box::pin(task)).await
        })
    }

    /// Ends a transaction that has written no rows, and publishes its notifications.
    async fn commit_without_rows(&self, context: &StatementContext) {
        identity::end(self.identity.take(), None);
        // Its statement may have committed rows as a one-shot transaction.
        self.deferred.changes.take().commit();
        // Before its locks are released, so that the next holder's notifications come later.
        let (ticket, now) = (self.ticket(), self.worker.node.clock.now());
        self.roll_back().await;
        if let Some(ticket) = ticket {
            context.commits.record();
            let session = (context.session, self.worker.database());
            Box::pin(self.outbox.publish(ticket, now, session)).await;
        }
    }

    /// The tables in which an older plan could see rows that this transaction both writes and hides. It has locked every
    /// table that it writes.
    fn restricted_tables(&self) -> Vec<CollectionId> {
        if !self.schema.may_restrict(&self.worker.catalog) {
            return Vec::new();
        }
        let locks = self.held.relations.borrow();
        locks.iter().map(|(_, held)| held.collection()).collect()
    }

    /// Its place among the commits that publish notifications, if it has any.
    fn ticket(&self) -> Option<Ticket<'_>> {
        let node = &self.worker.node;
        (!self.outbox.is_empty()).then(|| node.sessions.notifications.ticket(&node.clock))
    }

    /// Publishes its schema changes, and ends the sessions of roles that may no longer log in.
    fn publish(&self, commit_ts: CommitTs) -> Vec<Leftover> {
        let node = &self.worker.node;
        self.deferred.changes.take().commit();
        let changes_roles = self.schema.changes_roles();
        let leftovers = self.schema.commit(
            (&node.catalogs, &self.worker.catalog),
            &node.clock,
            commit_ts,
        );
        if changes_roles {
            node.sessions.end_revoked(&node.catalogs.shared());
        }
        leftovers
    }

    fn end_cursors(&self) {
        self.lost.borrow_mut().push((0, CommandNumber::MAX));
    }

    /// The read set to validate at the commit.
    fn validate(&self) -> Option<Validate> {
        let snapshot = self.snapshots.main.borrow();
        let since = snapshot.as_ref()?.snapshot();
        let reads = match self.isolation() {
            Isolation::Serializable => self.reads.take(self.worker.node.config.shards),
            _ => return None,
        };
        (!reads.is_empty()).then(|| Validate {
            txn: self.id,
            since,
            reads: reads.into(),
        })
    }

    /// Rolls the transaction back.
    pub fn roll_back(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            self.deferred.payments.take();
            self.deferred.admission.take();
            if let Some(end) = self.abort() {
                Box::pin(end).await;
            }
        })
    }

    /// What is to be done to end it without an effect.
    fn abort(&self) -> Option<impl Future<Output = ()> + 'static> {
        self.end_cursors();
        self.identity.take();
        self.worker.dispatcher.refund_writes(self.id, 0);
        let cores = self.cores();
        self.shards.take();
        self.deferred.changes.take();
        let steps = self.schema.undo(0);
        let locks = self.held.take_write_locks();
        if cores.is_empty() && steps.is_empty() {
            drop(locks);
            self.worker.node.victims.remove(self.id);
            return None;
        }
        let (worker, txn) = (self.worker.clone(), self.id);
        Some(async move {
            abort(worker, txn, cores, steps).await;
            drop(locks);
        })
    }
}

impl Transaction {
    /// Rolls the transaction back in a background task, without waiting for the result.
    pub fn abort_later(&self) {
        if let Some(end) = self.abort() {
            self.worker.runtime.spawn(Box::pin(end));
        }
    }
}

impl Drop for Transaction {
    /// Its client has gone.
    fn drop(&mut self) {
        self.abort_later();
        self.worker.dispatcher.end_writes(self.id);
    }
}

async fn sweep(worker: &Rc<Worker>, leftovers: Vec<Leftover>) {
    for leftover in leftovers {
        Box::pin(cores::remove(worker, leftover)).await;
    }
}

/// Tells cores to discard what they hold of a transaction that they have not prepared.
async fn discard(worker: &Worker, txn: TxnId, cores: Vec<CoreId>) -> Vec<ReplyReader> {
    if cores.is_empty() {
        return Vec::new();
    }
    let statement = worker.system_statement(worker.node.clock.now());
    let mut readers = Vec::new();
    for core in cores {
        let outcome = Outcome::Aborted;
        let op = Op::Finish(Finish { txn, outcome });
        readers.push(worker.dispatcher.send(core, &statement, op).await);
    }
    readers
}

async fn abort(worker: Rc<Worker>, txn: TxnId, cores: Vec<CoreId>, steps: Vec<Leftover>) {
    let readers = discard(&worker, txn, cores).await;
    // Nothing was logged, so nothing can be left of it.
    let _ = worker.dispatcher.all_done(readers).await;
    worker.node.victims.remove(txn);
    sweep(&worker, steps).await;
}

/// The 40001 error for a row that has changed since the snapshot of the transaction.
pub fn changed_meanwhile() -> Failure {
    Failure::new(
        SqlState::SerializationFailure,
        "could not serialize access due to concurrent update",
    )
    .without_retry()
}

/// The error for reading a table at a snapshot from before the schema change that has copied its rows.
fn rewritten(catalog: &Snapshot, id: CollectionId) -> Failure {
    let name = catalog.collection_by_id(id).map_or("", |c| &c.name);
    let message =
        format!("could not serialize access: table \"{name}\" was rewritten by a schema change");
    Failure::new(SqlState::SerializationFailure, message)
        .with_hint("The transaction might succeed if retried.")
        .without_retry()
}
