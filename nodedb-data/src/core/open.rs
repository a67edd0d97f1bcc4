//! Writes and row locks of open transactions on this core.
//!
//! A statement locks each row with a write intent on its key and keeps the new content in the
//! transaction ([`OwnRows`]). Nothing is logged before the commit ([`super::transaction`]). A
//! statement that meets a locked row waits and keeps its other locks, so deadlocks are possible.
//! Control finds wait-for cycles from the [`super::lock_waits`] of all cores.
//!
//! A write to a row is decided in the turn in which the row is found unlocked, and only when its
//! newest version is applied. So a transaction depends on nothing that the log could still lose.

mod lock;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::{
    CommandNumber, Expected, Lock, LockWaiting, OnConflict, RowAction, RowWrite, StageRows,
    StagedRow, TransactionRef, Undo, WriteBatch, changed_by_routine, changed_twice,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{AfterSteps, Op, Statement, Steps};
use nodedb_types::row::RowView;
use nodedb_types::{CommitTs, Failure, Result, SqlState, Surrogate, TxnId};

use super::lock_waits::{DEFERRALS_MAX, LockWaitGuard, Ticket};
use super::output::{Output, OutputRow};
use super::reply::Reply;
use super::state::State;
use super::transaction::Transaction;
use super::write::{check_key, decide};
use crate::executor::{first_of, next_turn};
use crate::offload::{Rewriter, Task, cancelled};
use crate::pace::ROW_READ;
use crate::rows::Rows;
use crate::shard::intent::{KeyState, NewestVersion, Phase, WritableRow};
use crate::shard::own::{OwnRows, Undone, View};
use crate::shard::table::Table;

/// Units for deciding on a row and keeping it.
const ROW_UNITS: u32 = 12;
/// Units for looking at ids that are in use.
const LOOK_UNITS: u32 = 10;
/// The memory overhead in bytes for each row that an open transaction holds, not counting the row's key and contents.
pub const ROW_BYTES: usize = 256;

/// A guard that is held while a request writes on behalf of a transaction. The transaction cannot end until the guard is
/// dropped.
pub struct BusyGuard(Rc<Transaction>);

impl BusyGuard {
    pub fn new(transaction: Rc<Transaction>) -> BusyGuard {
        let busy = &transaction.busy;
        busy.set(busy.get() + 1);
        BusyGuard(transaction)
    }
}

impl Drop for BusyGuard {
    fn drop(&mut self) {
        let BusyGuard(transaction) = self;
        transaction.busy.set(transaction.busy.get() - 1);
        transaction.idle.notify();
    }
}

/// Locks and writes rows on this core for one statement of an open transaction.
pub struct Writer<'a> {
    state: &'a State,
    busy: BusyGuard,
    transaction_ref: &'a TransactionRef,
    statement: &'a Statement,
    reply: &'a Reply,
}

/// A row that nobody else has locked.
struct LockableRow {
    newest: Option<NewestVersion>,
    /// The transaction holds it already.
    is_own: bool,
    /// This very statement has written it, or a routine that it called.
    is_again: bool,
}

impl LockableRow {
    fn committed(newest: Option<NewestVersion>) -> LockableRow {
        LockableRow {
            newest,
            is_own: false,
            is_again: false,
        }
    }
}

impl State {
    /// The rows that a transaction holds in a table, if it holds any.
    pub(super) fn own_rows(&self, txn: TxnId, table: &Table) -> Option<Rc<RefCell<OwnRows>>> {
        let open = self.open.borrow();
        open.get(&txn)?.own_rows(table)
    }

    /// Returns the rows of `table` for a statement to read: the committed rows, overlaid with the uncommitted writes of the
    /// statement's own transaction.
    pub fn view(&self, statement: &Statement, table: Rc<Table>) -> Rc<dyn Rows> {
        let Some(transaction_ref) = &statement.transaction_ref else {
            return table;
        };
        match self.own_rows(transaction_ref.txn, &table) {
            Some(own) => Rc::new(View::new(table, own, transaction_ref.command)),
            None => table,
        }
    }

    /// Looks up a key among the uncommitted writes of the statement's transaction. If the row is there, passes it to `see`
    /// and returns `Some(true)`. Returns `Some(false)` if the transaction has deleted the row, and `None` if it has not
    /// written the key.
    pub fn find_own(
        &self,
        table: &Table,
        key: &[u8],
        statement: &Statement,
        see: &mut impl FnMut(&OutputRow<'_>) -> Result<()>,
    ) -> Result<Option<bool>> {
        let Some(transaction_ref) = &statement.transaction_ref else {
            return Ok(None);
        };
        let Some(own) = self.own_rows(transaction_ref.txn, table) else {
            return Ok(None);
        };
        let own = own.borrow();
        let Some(seen) = own.by_key(key, transaction_ref.command) else {
            return Ok(None);
        };
        let Some(seen) = seen else {
            return Ok(Some(false));
        };
        see(&OutputRow {
            shard: table.shard,
            surrogate: seen.surrogate,
            version: CommitTs::default(),
            key,
            row: seen.row,
        })?;
        Ok(Some(true))
    }

    /// Whether a client's transaction has begun its commit on this core. It waits for no open transaction then.
    fn is_committing(&self, txn: TxnId) -> bool {
        let all = self.transactions.borrow();
        all.get(&txn).is_some_and(|found| found.has_client())
    }

    /// Whether a transaction has its commit timestamp, and only waits for this core's log.
    fn is_decided(&self, txn: TxnId) -> bool {
        let all = self.transactions.borrow();
        all.get(&txn)
            .is_some_and(|found| found.owner.commit_ts().is_some())
    }

    /// Whether there are `holders`, and the clients of all may have been told that they have committed.
    fn may_be_acknowledged(&self, holders: &[TxnId]) -> bool {
        let (all, visible) = (self.transactions.borrow(), self.clock.visible());
        let may_be = |txn| all.get(txn).is_some_and(|own| own.owner.delays(visible));
        !holders.is_empty() && holders.iter().all(may_be)
    }

    /// The open transaction of this name, which begins here when it is new.
    fn know(&self, txn: TxnId, statement: &Statement) -> Rc<Transaction> {
        let mut open = self.open.borrow_mut();
        let new = || {
            let account = statement.account.clone();
            Rc::new(Transaction::open(txn, statement.actor, account))
        };
        let transaction = open.entry(txn).or_insert_with(new);
        if transaction.actor.get() == nodedb_types::ActorId::SYSTEM {
            transaction.actor.set(statement.actor);
        }
        transaction.clone()
    }

    pub fn writer<'a>(
        &'a self,
        statement: &'a Statement,
        transaction_ref: &'a TransactionRef,
        reply: &'a Reply,
    ) -> Writer<'a> {
        Writer {
            state: self,
            busy: BusyGuard::new(self.know(transaction_ref.txn, statement)),
            transaction_ref,
            statement,
            reply,
        }
    }

    /// Handles `Op::Steps`: writes and locks rows of several collections for an open transaction.
    pub async fn run_steps(
        self: &Rc<State>,
        statement: &Statement,
        steps: Steps,
        reply: &Reply,
    ) -> Result<()> {
        let Some(by) = &statement.transaction_ref else {
            return Err(Failure::internal("steps outside of a transaction"));
        };
        let writer = self.writer(statement, by, reply);
        if let AfterSteps::Hold(lease) = &steps.then {
            self.lease(&writer, lease);
        }
        let mut written = 0;
        for op in steps.ops {
            // After an abort, the step would begin the transaction again.
            writer.check()?;
            match op {
                Op::Stage(rows) => self.stage_within(statement, by, rows, reply).await?,
                Op::Write(mut batch) => {
                    written +=
                        Box::pin(self.write_within(statement, by, &mut batch, reply)).await?;
                }
                Op::Lock(lock) => {
                    let outcomes = self.lock_each(statement, &lock, false, reply).await?;
                    if !outcomes.iter().all(|outcome| outcome.is_held()) {
                        return Err(changed(true));
                    }
                }
                _ => return Err(Failure::internal("the operation cannot be a step")),
            }
        }
        reply.send(Frame::Written(written)).await?;
        let AfterSteps::Prepare(prepare) = &steps.then else {
            return Ok(());
        };
        writer.check()?;
        drop(writer);
        Box::pin(self.prepare(statement, prepare, reply)).await
    }

    /// Handles `Op::Write` inside an open transaction: locks and writes rows by key. Returns the number of changed rows.
    pub async fn write_within(
        &self,
        statement: &Statement,
        transaction_ref: &TransactionRef,
        batch: &mut WriteBatch,
        reply: &Reply,
    ) -> Result<u64> {
        // Control counts on it that this core knows the transaction from now on.
        let writer = self.writer(statement, transaction_ref, reply);
        self.read_only.check()?;
        self.check_schema_versions(statement)?;
        let mut output = None;
        let mut written = 0;
        for row in &mut batch.rows {
            let table = self.table(row.shard, batch.collection)?;
            if let RowAction::Insert { row, .. } | RowAction::Put { row } = &mut row.action {
                self.shrink(writer.task(), writer.transaction(), &table, row)
                    .await?;
            }
            if let Some(columns) = &batch.returning
                && output.is_none()
            {
                output = Some(Output::new(table.collection(), columns.clone())?);
            }
            if writer.write(&table, row, output.as_mut()).await? {
                written += 1;
            }
            if let Some(output) = &mut output
                && output.is_full()
            {
                output.send(self, statement, reply).await?;
            }
            self.spend(ROW_UNITS).await;
        }
        if let Some(output) = &mut output {
            output.send(self, statement, reply).await?;
        }
        Ok(written)
    }

    /// Handles `Op::Stage` inside an open transaction: locks and stores rows that the control plane has computed.
    pub async fn stage_within(
        &self,
        statement: &Statement,
        transaction_ref: &TransactionRef,
        chunk: StageRows,
        reply: &Reply,
    ) -> Result<()> {
        let writer = self.writer(statement, transaction_ref, reply);
        self.read_only.check()?;
        self.check_schema_versions(statement)?;
        for mut row in chunk.rows {
            let table = self.table(row.shard, chunk.collection)?;
            if let Some(row) = &mut row.row {
                self.shrink(writer.task(), writer.transaction(), &table, row)
                    .await?;
            }
            writer.stage(&table, row).await?;
            self.spend(ROW_UNITS).await;
        }
        Ok(())
    }

    /// Handles `Op::Undo`: rolls back what an open transaction has written on this core from statement `undo.from` on.
    /// The core may not know the transaction yet, if its first request was cancelled before it ran. The core then registers
    /// the transaction, because it will still be asked to take part in the commit.
    pub async fn undo(&self, statement: &Statement, undo: Undo) {
        let transaction = self.know(undo.txn, statement);
        self.until_idle(&transaction).await;
        transaction.indexes.replaced.undo(undo.from);
        for own in transaction.own_tables() {
            let mut at = own.rows.borrow().steps_from(undo.from);
            loop {
                let undone = if undo.keeps_locks {
                    own.rows.borrow_mut().undo_at(at, undo.from)
                } else {
                    own.rows.borrow_mut().undo_last(undo.from)
                };
                let Some((undone, bytes)) = undone else {
                    break;
                };
                transaction.release(bytes);
                if matches!(undone, Undone::Released(_)) {
                    transaction.repay(super::memory::COMMIT_ROW_BYTES - ROW_BYTES);
                }
                at += 1;
                own.give_back(undone, &transaction.owner);
                self.spend(2).await;
            }
        }
        while !undo.keeps_locks && transaction.unshare_last(undo.from) {
            self.spend(1).await;
        }
        self.abort_loads(&transaction, undo.from).await;
        self.changed.notify();
    }

    /// Waits until all requests that are writing on behalf of the transaction have finished.
    pub async fn until_idle(&self, transaction: &Transaction) {
        loop {
            let idle = transaction.idle.wait();
            if transaction.busy.get() == 0 {
                return;
            }
            idle.await;
        }
    }

    /// Aborts a transaction that was never prepared, and discards all its writes.
    pub async fn abort_open(&self, txn: TxnId) {
        let found = self.open.borrow_mut().remove(&txn);
        let Some(transaction) = found else {
            return;
        };
        // Its running requests see this, and so do the waiters for its locks.
        transaction.owner.set_phase(Phase::Aborted);
        self.changed.notify();
        self.until_idle(&transaction).await;
        self.abort_loads(&transaction, 0).await;
        self.release_own(&transaction).await;
        self.release_held(&transaction).await;
    }

    /// Releases the write intents of a transaction.
    pub async fn release_own(&self, transaction: &Transaction) {
        for own in transaction.take_own_tables() {
            loop {
                let Some(next) = own.rows.borrow_mut().take_next() else {
                    break;
                };
                if let Some((key, _)) = next {
                    let mut intents = own.table.intents.borrow_mut();
                    intents.remove(&key, &transaction.owner);
                }
                self.spend(2).await;
            }
        }
        self.changed.notify();
    }
}

impl Writer<'_> {
    pub fn transaction(&self) -> &Rc<Transaction> {
        &self.busy.0
    }

    pub fn task(&self) -> Task<'_> {
        self.state.task(self.statement, self.reply)
    }

    /// Returns the number of the statement within its transaction.
    pub fn command(&self) -> CommandNumber {
        self.transaction_ref.command
    }

    /// Fails if the transaction has ended or the request was cancelled.
    pub fn check(&self) -> Result<()> {
        let is_over = self.transaction().owner.phase() != Phase::Planning;
        if is_over || self.reply.is_cancelled() {
            Err(cancelled())
        } else {
            Ok(())
        }
    }

    /// Waits until nobody else holds the row in a way that does not go with this lock. What this gives is
    /// true in this turn. `None`: somebody holds it, and nobody waits for that.
    async fn free(
        &self,
        table: &Rc<Table>,
        key: &Arc<[u8]>,
        lock: Lock,
        waiting_for: LockWaiting,
    ) -> Result<Option<LockableRow>> {
        let (state, transaction) = (self.state, self.transaction());
        let mut waiting: Vec<LockWaitGuard<'_>> = Vec::new();
        let (mut late_at, mut ticket, mut timer) = (None, None, None);
        loop {
            // Many may wait for one row and be woken together.
            state.spend(LOOK_UNITS).await;
            if waiting_for == LockWaiting::Wait {
                self.let_earlier_go(table, key, lock, ticket.as_ref()).await;
            }
            let changed = state.changed.wait();
            self.check()?;
            let held_by = || {
                table
                    .intents
                    .borrow()
                    .holders(key, &transaction.owner, lock)
            };
            let is_known =
                |holders: &[TxnId]| waiting.iter().map(|w| w.holder).eq(holders.iter().copied());
            // Most changes are of other rows.
            let is_held = !table.intents.borrow().admits(key, lock);
            if waiting.is_empty() || !is_held || !is_known(&held_by()) {
                if table.intents.borrow().loads.is_of(key, &transaction.owner) {
                    return Err(table.collection().duplicate_key(key));
                }
                match table.paged(|t| t.newest(key, &transaction.owner)).await? {
                    KeyState::Applied => return Err(Failure::internal("resolved by the table")),
                    _ if self.is_shared_against(table, key, lock) => {}
                    KeyState::Own(_) => return Ok(Some(self.own(table, key))),
                    KeyState::Row(WritableRow {
                        newest,
                        owner: None,
                    }) => return Ok(Some(LockableRow::committed(newest))),
                    KeyState::Locked if table.intents.borrow().admits(key, lock) => {
                        let newest = table.paged(|t| t.applied(key)).await?;
                        if table.intents.borrow().admits(key, lock) {
                            return Ok(Some(LockableRow::committed(newest)));
                        }
                    }
                    KeyState::Row(_) | KeyState::Locked => {}
                }
                match waiting_for {
                    LockWaiting::Wait => {}
                    LockWaiting::Fail | LockWaiting::SkipUncommitted
                        if state.may_be_acknowledged(&held_by()) => {}
                    LockWaiting::Skip | LockWaiting::SkipUncommitted => return Ok(None),
                    LockWaiting::Fail => {
                        let name = &table.collection().name;
                        let message =
                            format!("could not obtain lock on row in relation \"{name}\"");
                        return Err(Failure::new(SqlState::LockNotAvailable, message));
                    }
                }
                let enter = |holder: &TxnId| state.begin_wait(transaction.id, *holder);
                waiting = held_by().iter().map(enter).collect();
                ticket.get_or_insert_with(|| state.lock_waits.join(table.collection().id, key));
            }
            if self.is_late(held_by, &mut late_at) {
                let message = "canceling statement due to lock timeout";
                return Err(Failure::new(SqlState::LockNotAvailable, message));
            }
            timer.get_or_insert_with(|| state.lock_waits.durations.start(|| state.timers.now_ns()));
            // One owner is in the way as a rule, and changes of other rows need not wake this task.
            let holder = table.intents.borrow().sole_owner(key);
            let holder = holder.filter(|_| !table.intents.borrow().admits(key, lock));
            if holder
                .as_ref()
                .is_none_or(|holder| holder.commit_ts().is_some())
            {
                state.wal().hurry();
            }
            // The transaction may have ended while the row was read.
            self.check()?;
            let released = async {
                match &holder {
                    Some(holder) => {
                        first_of(holder.released.wait(), transaction.owner.released.wait()).await;
                    }
                    None => changed.await,
                }
            };
            let event = async {
                first_of(released, state.timers.until(late_at)).await;
            };
            state
                .wait_unhurried(event, self.statement, self.reply)
                .await?;
        }
    }

    /// Whether the statement must not wait any longer for a row's holders. A timeout sets `late_at` at the first call.
    fn is_late(&self, held_by: impl Fn() -> Vec<TxnId>, late_at: &mut Option<u64>) -> bool {
        let (state, now) = (self.state, self.state.timers.now_ns());
        match self.transaction_ref.lock_timeout_ns {
            None => false,
            Some(0) => !held_by().iter().all(|txn| state.is_committing(*txn)),
            Some(TransactionRef::DECIDED_ONLY) => {
                !held_by().iter().all(|txn| state.is_decided(*txn))
            }
            Some(timeout) => *late_at.get_or_insert(now.saturating_add(timeout)) <= now,
        }
    }

    /// Yields while a row is free and a request that has waited longer for it has not run yet.
    async fn let_earlier_go(
        &self,
        table: &Table,
        key: &Arc<[u8]>,
        lock: Lock,
        own: Option<&Ticket<'_>>,
    ) {
        let waits = &self.state.lock_waits;
        for _ in 0..DEFERRALS_MAX {
            if waits.is_empty()
                || !table.intents.borrow().admits(key, lock)
                || !waits.has_earlier(table.collection().id, key, own)
            {
                return;
            }
            next_turn().await;
        }
    }

    /// [`Writer::free`] for a row that is to be written. Fails with 40001 when the transaction reads at one snapshot
    /// and still sees a row with the key that others have deleted: it would see two.
    async fn free_for(
        &self,
        table: &Rc<Table>,
        key: &Arc<[u8]>,
        lock: Lock,
    ) -> Result<LockableRow> {
        let mut is_unseen = !self.transaction_ref.keeps_snapshot;
        loop {
            let free = self.free(table, key, lock, LockWaiting::Wait).await?;
            let free =
                free.ok_or_else(|| Failure::internal("a waiting lock request was skipped"))?;
            if is_unseen || free.is_own || free.newest.is_some() || !table.was_deleted(key) {
                return Ok(free);
            }
            if self.is_visible(table, key).await? {
                return Err(changed(false));
            }
            // That stays so, while others may have locked the key meanwhile.
            is_unseen = true;
        }
    }

    /// Whether others share the row in a way that stands against the lock.
    fn is_shared_against(&self, table: &Table, key: &[u8], lock: Lock) -> bool {
        let intents = table.intents.borrow();
        intents.is_shared_with(key, &self.transaction().owner, lock)
    }

    /// A row that the transaction holds, as it has left it.
    fn own(&self, table: &Table, key: &[u8]) -> LockableRow {
        let rows = self.transaction().own_rows(table);
        let held = rows.as_ref().map(|rows| rows.borrow());
        let row = held.as_ref().and_then(|rows| rows.get(key));
        let newest = row.and_then(|row| {
            let base = row.base.as_ref();
            if !row.is_changed() {
                return base.cloned();
            }
            Some(NewestVersion {
                surrogate: row.surrogate?,
                version: CommitTs::default(),
                birth: base.map_or(CommitTs::default(), |base| base.birth),
                row: row.content()?,
            })
        });
        LockableRow {
            newest,
            is_own: row.is_some_and(|row| row.is_changed()),
            is_again: row.is_some_and(|row| {
                if self.transaction_ref.first < self.transaction_ref.command {
                    row.is_written_since(self.transaction_ref.first)
                } else {
                    row.is_written_by(self.transaction_ref.command)
                }
            }),
        }
    }

    /// Locks a row, without changing it. `is_whole`: nobody else may lock it in any way.
    fn lock(
        &self,
        table: &Rc<Table>,
        key: &Arc<[u8]>,
        newest: Option<NewestVersion>,
        is_whole: bool,
    ) -> Result<()> {
        let bytes = 2 * key.len() + newest.as_ref().map_or(0, |n| n.row.len()) + ROW_BYTES;
        let transaction = self.transaction();
        let rows = transaction.enter_table(table);
        let mut rows = rows.borrow_mut();
        if rows.get(key).is_none() {
            transaction.charge(bytes)?;
            self.state
                .lend_to(transaction, super::memory::COMMIT_ROW_BYTES - ROW_BYTES);
            rows.lock(key, newest, self.transaction_ref.command);
        }
        if is_whole {
            rows.hold_whole(key);
        }
        if let Some(row) = rows.get(key) {
            let mut intents = table.intents.borrow_mut();
            intents.put(key, &transaction.owner, row.intent_row());
        }
        Ok(())
    }

    /// Locks the row with this key for update, and returns its newest version, including the transaction's own writes.
    /// Returns `None` if there is no such row. Key operations, such as Redis commands, use this inside a transaction.
    pub async fn read_locked(
        &self,
        table: &Rc<Table>,
        key: &Arc<[u8]>,
    ) -> Result<Option<NewestVersion>> {
        let free = self.free_for(table, key, Lock::Update).await?;
        let newest = free.newest;
        let is_new = |newest: &NewestVersion| newest.version > self.statement.snapshot;
        if self.transaction_ref.keeps_snapshot
            && !free.is_own
            && newest.as_ref().is_some_and(is_new)
        {
            return Err(changed(false));
        }
        self.lock(table, key, newest.clone(), true)?;
        Ok(newest)
    }

    /// Stores `after` as the transaction's uncommitted version of a row, and returns the row id. `None` deletes the row.
    /// `newest` is the version that it replaces. The transaction must already hold the row's lock, or must have found the
    /// row unlocked in the current turn.
    pub async fn put(
        &self,
        table: &Rc<Table>,
        key: &Arc<[u8]>,
        newest: Option<NewestVersion>,
        after: Option<Arc<[u8]>>,
    ) -> Result<Surrogate> {
        if let (Some(meter), Some(old)) = (self.statement.account.write_meter(), &newest)
            && !table.id.is_system()
        {
            let bytes = old.row.len() + RowView::new(&old.row)?.out_of_line_bytes();
            let counted = meter.add_replaced(bytes as u64, table.has_inverted_index());
            let replaced = &self.transaction().indexes.replaced;
            meter.check_replaced(replaced.add(self.command(), counted))?;
            let is_committed = old.version != CommitTs::default();
            if is_committed && self.state.maintenance.is_history_half_full.get() {
                meter.take_kept(bytes as u64)?;
            }
        }
        self.lock(table, key, newest, false)?;
        let transaction = self.transaction();
        transaction.charge(after.as_ref().map_or(0, |row| row.len()))?;
        let rows = transaction.enter_table(table);
        let known = rows.borrow().get(key).and_then(|row| row.surrogate);
        let surrogate = match known {
            Some(id) => id,
            None => self.take_id(table).await?,
        };
        let mut rows = rows.borrow_mut();
        transaction.release(rows.write(
            key,
            surrogate,
            after,
            self.command(),
            self.transaction_ref,
        ));
        if let Some(row) = rows.get(key) {
            let mut intents = table.intents.borrow_mut();
            intents.put(key, &transaction.owner, row.intent_row());
        }
        Ok(surrogate)
    }

    pub async fn take_id(&self, table: &Rc<Table>) -> Result<Surrogate> {
        Ok(self.state.take_ids(table, 1).await?.first())
    }

    /// Inserts, updates or deletes the row with the key `row.key`, within the open transaction. It locks the row and works
    /// on its newest version. `output` receives the row for `RETURNING`. Returns whether the row was changed.
    pub async fn write(
        &self,
        table: &Rc<Table>,
        row: &RowWrite,
        output: Option<&mut Output>,
    ) -> Result<bool> {
        check_key(&row.key)?;
        let key: Arc<[u8]> = row.key.as_ref().into();
        // What becomes of it says how firmly it has to be held.
        let mut lock = Lock::NoKeyUpdate;
        let mut rewriter = Rewriter::default();
        let (free, after) = loop {
            let free = self.free_for(table, &key, lock).await?;
            if self.transaction_ref.keeps_snapshot && !free.is_own {
                self.check_seen(row, free.newest.as_ref())?;
            }
            let now_us = self.state.now_us();
            let newest = free.newest.as_ref();
            let decided = decide(table, row, newest, free.is_again, now_us, &mut rewriter);
            if rewriter.is_pending() {
                // The row has changed during the first computation. The lock makes the second one the last.
                if rewriter.has_offloaded() {
                    self.lock(table, &key, free.newest, false)?;
                }
                Box::pin(
                    self.state
                        .resolve(self.task(), self.transaction(), table, &mut rewriter),
                )
                .await?;
                continue;
            }
            let Some(after) = decided.map_err(|failure| self.noted(failure, &free))? else {
                // As in PostgreSQL, an upsert keeps the row locked even if its condition is false.
                let is_upsert = matches!(
                    row.action,
                    RowAction::Insert {
                        on_conflict: OnConflict::Rewrite(_),
                        ..
                    }
                );
                if is_upsert && free.newest.is_some() {
                    self.lock(table, &key, free.newest, false)?;
                }
                return Ok(false);
            };
            if lock == Lock::Update || after.is_some() && free.newest.is_some() {
                break (free, after);
            }
            lock = Lock::Update;
        };
        if let Some(new) = &after {
            self.transaction().check_row(table, new)?;
        }
        let shown = after
            .clone()
            .or(free.newest.as_ref().map(|n| n.row.clone()));
        let surrogate = self.put(table, &key, free.newest, after).await?;
        if let Some(output) = output
            && let Some(shown) = shown
        {
            output.push(&OutputRow {
                shard: table.shard,
                surrogate,
                version: CommitTs::default(),
                key: &key,
                row: &shown,
            })?;
            self.state.spend(ROW_READ).await;
        }
        Ok(true)
    }

    /// Fails with 40001 when the transaction reads at one snapshot and the row is another one by now.
    /// An INSERT without ON CONFLICT says that the key is there.
    fn check_seen(&self, row: &RowWrite, newest: Option<&NewestVersion>) -> Result<()> {
        let snapshot = self.statement.snapshot;
        let fails_anyway = matches!(
            row.action,
            RowAction::Insert {
                on_conflict: OnConflict::Fail,
                ..
            }
        );
        match newest {
            Some(newest) if newest.version > snapshot && !fails_anyway => Err(changed(false)),
            _ => Ok(()),
        }
    }

    /// Marks the 23505 of a key that has come since the snapshot: an ON CONFLICT would have taken its row.
    fn noted(&self, failure: Failure, free: &LockableRow) -> Failure {
        let snapshot = self.statement.snapshot;
        let is_new = free
            .newest
            .as_ref()
            .is_some_and(|row| row.version > snapshot);
        if failure.code() == SqlState::UniqueViolation
            && self.transaction_ref.keeps_snapshot
            && is_new
        {
            failure.retryable()
        } else {
            failure
        }
    }

    /// Whether the snapshot sees a row with the key.
    async fn is_visible(&self, table: &Rc<Table>, key: &[u8]) -> Result<bool> {
        let snapshot = self.statement.snapshot;
        for id in table.paged(|t| t.surrogates_of(key)).await? {
            let same = table.visible(id, snapshot, |version| version.key == key);
            if same.await?.unwrap_or(false) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Takes over what a statement has computed from the version that it has read.
    async fn stage(&self, table: &Rc<Table>, row: StagedRow) -> Result<()> {
        check_key(&row.key)?;
        let key: Arc<[u8]> = row.key.as_ref().into();
        let lock = match row.row {
            Some(_) => Lock::NoKeyUpdate,
            None => Lock::Update,
        };
        let free = self.free_for(table, &key, lock).await?;
        match (row.expected, &free.newest) {
            (Expected::Absent, None) => {}
            (Expected::Absent, Some(newest))
                if table.is_expired(&newest.row, self.state.now_us())? => {}
            (Expected::Absent, Some(_)) => {
                return Err(self.noted(table.collection().duplicate_key(&key), &free));
            }
            (Expected::Version { .. }, _)
                if free.is_again && self.transaction_ref.first < self.transaction_ref.command =>
            {
                return Err(changed_by_routine(row.row.is_none()));
            }
            // Parts of one statement see the row as it was before all of them.
            (Expected::Version { .. }, _) if free.is_again => return Err(changed_twice()),
            // The transaction may have given the key of a row that it still sees to another.
            (Expected::Version { surrogate, .. }, Some(newest))
                if free.is_own && newest.surrogate == surrogate => {}
            (Expected::Version { surrogate, version }, Some(newest))
                if newest.surrogate == surrogate && newest.version == version => {}
            (Expected::Version { .. }, newest) => {
                let is_again = !self.transaction_ref.keeps_snapshot;
                // The statement is run again, and finds the row locked for it.
                if is_again && newest.is_some() {
                    self.lock(table, &key, free.newest, false)?;
                }
                return Err(changed(is_again));
            }
        }
        let after: Option<Arc<[u8]>> = row.row.as_deref().map(Arc::from);
        if let Some(new) = &after {
            self.transaction().check_row(table, new)?;
        }
        self.put(table, &key, free.newest, after).await?;
        Ok(())
    }
}

/// Another transaction has changed a row since it was read. `is_again`: the statement can be run again.
fn changed(is_again: bool) -> Failure {
    let failure = Failure::new(
        SqlState::SerializationFailure,
        "could not serialize access due to concurrent update",
    );
    if is_again {
        failure
    } else {
        failure.without_retry()
    }
}
