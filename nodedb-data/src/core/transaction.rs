//! The participant's side of two-phase commit: stage, prepare, decide, finish.
//!
//! Control coordinates. *Staged* rows are only stored. *Prepare* checks them against the versions
//! that they were computed from, places write intents, logs the rows and votes. The rows stay
//! locked until *Finish* brings the outcome. The outcome is logged here too, and the effects are
//! applied and replayed at its position in the log.
//!
//! An open transaction has checked and locked its rows when it wrote them ([`super::open`]). Its
//! Prepare logs them. If no other core takes part and they fit one frame, it commits them in one
//! phase.

mod finish;
mod large;
mod load;
mod log;
mod recheck;
mod record;
mod replaced;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::event::EventOp;
use nodedb_bridge::plan::{
    CommandNumber, CommitDecision, Expected, Lock, Outcome, Prepare, StageRows, StagedRow,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::{
    ActorId, CollectionId, CommitTs, Failure, Lsn, Result, SchemaVersion, ShardId, SqlState,
    Surrogate, TxnId,
};

use super::commit::{Draft, Part, Ticket, WorkKind};
use super::config::PanicIn;
use super::full_disk::allowance_of_parts;
use super::gather::CheckedRow;
use super::memory::Growth;
use super::reply::Reply;
use super::state::{State, stale_schema};
use super::write::{check_key, row_effect};
use crate::chunks::{Chunks, SplitMap};
use crate::executor::{Critical, Signal};
use crate::shard::effect::RowEffect;
use crate::shard::intent::{
    Dependencies, IntentOwner, IntentRow, KeyState, NewestVersion, Phase, WritableRow,
};
use crate::shard::own::{OwnRows, Undone};
use crate::shard::payload::PreparedAt;
use crate::shard::table::Table;

use crate::store::row_log::pieces::Reservation;
use crate::wal::reserve::Allowance;
use crate::wal::{ChainId, Position, RecordKind};
use load::LoadState;
use recheck::IndexChecks;
use record::{decision_bytes, fits_a_frame, put_participants};

/// Units for checking a staged row.
const CHECK_UNITS: u32 = 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Staging,
    /// The check or the flush of a Prepare is under way.
    Preparing,
    Prepared,
}

/// The state of a transaction on one core.
pub struct Transaction {
    pub id: TxnId,
    pub owner: Rc<IntentOwner>,
    /// The author that is recorded with the transaction's writes. It may start as [`ActorId::SYSTEM`], and is then replaced
    /// by the author of the first statement that writes on this core.
    pub actor: Cell<ActorId>,
    stage: Cell<Stage>,
    /// The clock when it voted.
    prepare_ts: Cell<CommitTs>,
    staged: RefCell<Chunks<Staged>>,
    parts: RefCell<Rc<Vec<Part>>>,
    prepared_at: RefCell<Vec<PreparedAt>>,
    pub(super) account: Option<Arc<MemoryAccount>>,
    pub memory: super::memory::TransactionMemory,
    /// Whether a client writes to this transaction statement by statement, so that it must track the rows that it has
    /// locked and written. False, for example, for a transaction recovered from the WAL.
    pub is_open: bool,
    own: RefCell<BTreeMap<(ShardId, CollectionId), OwnTable>>,
    pub indexes: IndexChecks,
    /// Rows that it has locked and not written, until its outcome has taken effect.
    held: RefCell<Vec<HeldRow>>,
    /// What statements have loaded.
    loaded: LoadState,
    /// What waits for its Prepare records.
    tickets: RefCell<Vec<Rc<Ticket>>>,
    /// The out-of-line values of the rows that it has written.
    values: RefCell<Vec<Reservation>>,
    /// Its rows have left memory and are in the log.
    is_out: Cell<bool>,
    /// The number of requests that are currently writing for this transaction.
    pub busy: Cell<u32>,
    pub idle: Signal,
}

/// The statement that shares a row, and the row's table and key. Without a statement, the row has a write intent that
/// changes nothing.
type HeldRow = (Option<CommandNumber>, Rc<Table>, Arc<[u8]>);

/// The rows that an open transaction has locked or written in one table.
#[derive(Clone)]
pub struct OwnTable {
    pub table: Rc<Table>,
    /// When the first row was locked.
    schema: SchemaVersion,
    pub rows: Rc<RefCell<OwnRows>>,
}

struct Staged {
    table: Rc<Table>,
    schema: SchemaVersion,
    row: StagedRow,
}

/// A staged row that was checked and has a write intent.
struct Checked {
    table: Rc<Table>,
    schema: SchemaVersion,
    key: Arc<[u8]>,
    base: Option<NewestVersion>,
    after: Option<Arc<[u8]>>,
    surrogate: Option<Surrogate>,
}

/// Marks that the check or the flush of a Prepare is under way. After a panic the transaction
/// counts as one that has not voted.
struct Preparing<'a> {
    state: &'a State,
    transaction: &'a Transaction,
}

impl<'a> Preparing<'a> {
    fn new(state: &'a State, transaction: &'a Transaction) -> Preparing<'a> {
        let previous = transaction.stage.replace(Stage::Preparing);
        assert_eq!(previous, Stage::Staging, "a transaction is prepared once");
        Preparing { state, transaction }
    }
}

impl Drop for Preparing<'_> {
    fn drop(&mut self) {
        self.transaction.stage.set(Stage::Staging);
        self.state.changed.notify();
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if let Some(account) = &self.account {
            account.release(self.memory.charged.get());
        }
    }
}

impl OwnTable {
    /// Updates a row's write intent after the transaction has rolled back a write or a lock of that row. If the transaction
    /// still locks the row, the intent gets its earlier pending version back. Otherwise the intent is removed.
    pub fn give_back(&self, undone: Undone, owner: &Rc<IntentOwner>) {
        let mut intents = self.table.intents.borrow_mut();
        match undone {
            Undone::Nothing => {}
            Undone::Released(key) => intents.remove(&key, owner),
            Undone::Held(key, intent_row) => {
                // A new row's id is free again.
                intents.remove(&key, owner);
                intents.put(&key, owner, intent_row);
            }
        }
    }
}

impl Transaction {
    /// Whether a client is running this transaction. False for transactions recovered from the WAL. Also false for the
    /// internal transactions that log the chunks of a bulk load.
    pub fn has_client(&self) -> bool {
        self.account.is_some()
    }

    fn new(id: TxnId, actor: ActorId, account: Option<Arc<MemoryAccount>>) -> Transaction {
        let owner = IntentOwner::new(Some(id));
        *owner.payer.borrow_mut() = account.as_ref().and_then(|own| own.throttle().cloned());
        Transaction {
            id,
            owner,
            actor: Cell::new(actor),
            stage: Cell::new(Stage::Staging),
            prepare_ts: Cell::default(),
            staged: RefCell::default(),
            parts: RefCell::default(),
            prepared_at: RefCell::default(),
            account,
            memory: Default::default(),
            is_open: false,
            own: RefCell::default(),
            indexes: IndexChecks::default(),
            held: RefCell::default(),
            loaded: LoadState::default(),
            tickets: RefCell::default(),
            values: RefCell::default(),
            is_out: Cell::new(false),
            busy: Cell::new(0),
            idle: Signal::default(),
        }
    }

    /// Creates a client's open transaction. The memory of its rows is charged to `account`.
    pub fn open(id: TxnId, actor: ActorId, account: Arc<MemoryAccount>) -> Transaction {
        let mut transaction = Transaction::new(id, actor, Some(account));
        transaction.is_open = true;
        transaction
    }

    /// Returns the rows that the transaction has locked or written in a table, if any.
    pub fn own_rows(&self, table: &Table) -> Option<Rc<RefCell<OwnRows>>> {
        let own = self.own.borrow();
        own.get(&(table.shard, table.id))
            .map(|own| own.rows.clone())
    }

    /// Returns the set of rows that the transaction has locked or written in a table, and creates the set if needed. Called
    /// before the transaction locks a row of the table.
    pub fn enter_table(&self, table: &Rc<Table>) -> Rc<RefCell<OwnRows>> {
        let mut own = self.own.borrow_mut();
        let new = || OwnTable {
            table: table.clone(),
            schema: table.collection().version,
            rows: Rc::default(),
        };
        let entry = own.entry((table.shard, table.id)).or_insert_with(new);
        entry.rows.clone()
    }

    /// Takes a shared lock on the row with this key. `command` is the statement's number within the transaction. It is
    /// recorded so that a rollback of that statement can release the lock.
    pub fn share(&self, table: &Rc<Table>, key: &Arc<[u8]>, lock: Lock, command: CommandNumber) {
        if table.intents.borrow_mut().share(key, &self.owner, lock) {
            let held = (Some(command), table.clone(), key.clone());
            self.held.borrow_mut().push(held);
        }
    }

    /// Releases the transaction's newest shared row lock as part of a rollback. `from` is the number of the first statement
    /// to roll back; locks of earlier statements are kept. Returns whether a lock was released.
    pub fn unshare_last(&self, from: CommandNumber) -> bool {
        let mut held = self.held.borrow_mut();
        let Some((_, table, key)) = held.pop_if(|(command, ..)| *command >= Some(from)) else {
            return false;
        };
        table.intents.borrow_mut().unshare(&key, &self.owner);
        true
    }

    pub fn own_tables(&self) -> Vec<OwnTable> {
        self.own.borrow().values().cloned().collect()
    }

    pub fn take_own_tables(&self) -> Vec<OwnTable> {
        self.own.take().into_values().collect()
    }

    /// Recreates a transaction whose Prepare records were found in the WAL. `parts` has its rows, or is `None` if they are
    /// too many to keep in memory.
    pub fn recovered(
        id: TxnId,
        actor: ActorId,
        parts: Option<Vec<Part>>,
        prepared_at: Vec<PreparedAt>,
    ) -> Rc<Transaction> {
        let transaction = Transaction::new(id, actor, None);
        transaction.stage.set(Stage::Prepared);
        transaction.reopen();
        transaction.is_out.set(parts.is_none());
        *transaction.parts.borrow_mut() = Rc::new(parts.unwrap_or_default());
        *transaction.prepared_at.borrow_mut() = prepared_at;
        Rc::new(transaction)
    }

    fn is_out(&self) -> bool {
        self.is_out.get()
    }

    /// The row changes that the transaction's commit makes on this core, by table.
    pub fn parts(&self) -> Rc<Vec<Part>> {
        self.parts.borrow().clone()
    }

    /// Marks the transaction as prepared: it has voted in two-phase commit, but its commit or abort is not in the WAL yet.
    /// It is also called to return to that state when logging the commit or abort has failed.
    pub fn reopen(&self) {
        let voted = Phase::Prepared(Some(self.prepare_ts.get()));
        self.owner.set_phase(voted);
    }

    /// Counts `bytes` of memory as used by the transaction, until it is dropped. They are charged to the memory account of
    /// the transaction's first statement that sent rows to this core.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        if let Some(account) = &self.account {
            account.charge(bytes)?;
            self.memory.charged.set(self.memory.charged.get() + bytes);
        }
        Ok(())
    }

    /// Releases `bytes` of the memory that was charged for this transaction.
    pub fn release(&self, bytes: usize) {
        if let Some(account) = &self.account {
            account.release(bytes);
            self.memory.charged.set(self.memory.charged.get() - bytes);
        }
    }

    /// Remembers where the transaction's Prepare records are, once they are durable. `chain` and `at` locate their WAL
    /// frame, and `lsns` gives their shards and LSNs.
    pub fn note_prepared(&self, lsns: &[(ShardId, Lsn)], chain: ChainId, at: Position) {
        let mut prepared_at = self.prepared_at.borrow_mut();
        for &(shard, lsn) in lsns {
            PreparedAt::note(&mut prepared_at, shard, lsn, chain, at);
        }
    }

    /// Records that the transaction's outcome is durable and applied on this core, so its Prepare records are no longer
    /// needed.
    pub fn note_finished(&self) {
        self.prepared_at.borrow_mut().clear();
    }

    /// Whether the transaction has Prepare records in this shard and has not yet committed or aborted there.
    pub fn is_prepared_in(&self, shard: ShardId) -> bool {
        self.prepared_at.borrow().iter().any(|p| p.shard == shard)
    }

    /// Returns the WAL position of the transaction's first Prepare record. Returns `None` if it has no Prepare records, or
    /// if its outcome is already applied.
    pub fn first_frame(&self) -> Option<Position> {
        let prepared = self.prepared_at.borrow();
        prepared
            .iter()
            .flat_map(|p| p.frames.first())
            .map(|(_, at)| *at)
            .min()
    }

    /// Builds the WAL records that mark the transaction as committed or aborted. There is one for each shard in which it
    /// has prepared rows.
    pub fn outcome_records(&self, outcome: Outcome) -> Vec<Draft> {
        let (kind, commit_ts) = match outcome {
            Outcome::Committed(ts) => (RecordKind::Decided, ts),
            Outcome::Aborted => (RecordKind::Abort, CommitTs::default()),
        };
        let draft = |prepared: &PreparedAt| {
            let mut payload = Vec::new();
            prepared.encode(&mut payload);
            Draft {
                commit_ts,
                txn: self.id,
                actor: self.actor.get(),
                ..Draft::new(kind, prepared.shard, payload)
            }
        };
        self.prepared_at.borrow().iter().map(draft).collect()
    }
}

impl State {
    /// Handles `Op::Stage`: buffers some of a transaction's row writes on this core, ahead of the prepare phase of
    /// two-phase commit.
    pub async fn stage(
        &self,
        statement: &Statement,
        chunk: StageRows,
        reply: &Reply,
    ) -> Result<()> {
        if let Some(transaction_ref) = &statement.transaction_ref {
            return self
                .stage_within(statement, transaction_ref, chunk, reply)
                .await;
        }
        self.read_only.check()?;
        self.check_schema_versions(statement)?;
        let transaction = {
            let mut all = self.transactions.borrow_mut();
            let new = || {
                let account = Some(statement.account.clone());
                Rc::new(Transaction::new(chunk.txn, statement.actor, account))
            };
            all.entry(chunk.txn).or_insert_with(new).clone()
        };
        if transaction.stage.get() != Stage::Staging {
            return Err(Failure::internal(
                "rows are staged for a transaction that is prepared",
            ));
        }
        for mut row in chunk.rows {
            let table = self.table(row.shard, chunk.collection)?;
            check_key(&row.key)?;
            if let Some(bytes) = &mut row.row {
                self.shrink(self.task(statement, reply), &transaction, &table, bytes)
                    .await?;
                transaction.check_row(&table, bytes)?;
            }
            let bytes = row.key.len() + row.row.as_ref().map_or(0, |r| r.len()) + 64;
            transaction.charge(bytes)?;
            self.lend_to(&transaction, super::memory::COMMIT_ROW_BYTES);
            let schema = table.collection().version;
            let staged = Staged { table, schema, row };
            transaction.staged.borrow_mut().push(staged);
            self.spend(CHECK_UNITS / 2).await;
        }
        Ok(())
    }

    /// Handles `Op::Prepare`, the first phase of two-phase commit. Replies with a vote, or fails with the reason for voting
    /// no.
    pub async fn prepare(
        &self,
        statement: &Statement,
        prepare: &Prepare,
        reply: &Reply,
    ) -> Result<()> {
        let open = self.open.borrow_mut().remove(&prepare.txn);
        if let Some(transaction) = open {
            let mut transactions = self.transactions.borrow_mut();
            transactions.insert(prepare.txn, transaction);
        }
        let found = self.transactions.borrow().get(&prepare.txn).cloned();
        let Some(transaction) = found.filter(|t| t.stage.get() == Stage::Staging) else {
            return Err(Failure::internal("nothing is staged for the transaction"));
        };
        let preparing = Preparing::new(self, &transaction);
        let mut dependencies = Dependencies::default();
        let logged = self
            .try_prepare(&transaction, &mut dependencies, statement, prepare)
            .await;
        drop(preparing);
        match logged {
            Ok(Some(commit_ts)) => {
                self.transactions.borrow_mut().remove(&transaction.id);
                self.release_held(&transaction).await;
                reply.send(Frame::Committed(commit_ts)).await
            }
            Ok(None) => {
                // The clock is read after `low` was held below it.
                self.emitter.hold_low(self.clock.now());
                let prepare_ts = self.clock.now();
                transaction.prepare_ts.set(prepare_ts);
                transaction.reopen();
                transaction.stage.set(Stage::Prepared);
                self.changed.notify();
                let vote = transaction.vote(prepare_ts);
                // Once it has voted, another core may decide, and forget that.
                self.publish_open();
                reply.send(vote).await
            }
            Err(failure) => {
                self.forget(&transaction).await;
                // What it says of a row must not come from one that the disk did not take.
                let is_final = !failure.retry();
                if is_final && !self.are_durable(&dependencies, statement, reply).await? {
                    return Err(locked());
                }
                Err(failure)
            }
        }
    }

    /// Drops a transaction that has not voted, with its intents.
    async fn forget(&self, transaction: &Rc<Transaction>) {
        // A single node leaves Prepare records without a vote to its next start. Followers would keep them for ever.
        if self.replication.is_some() && self.flushed(transaction).await.is_ok() {
            self.abort_logged(transaction).await;
        }
        transaction.owner.set_phase(Phase::Aborted);
        self.leave(&transaction.owner);
        self.transactions.borrow_mut().remove(&transaction.id);
        self.changed.notify();
        let mut staged = transaction.staged.take();
        while let Some(one) = staged.pop() {
            one.table
                .intents
                .borrow_mut()
                .remove(&one.row.key, &transaction.owner);
            self.spend(1).await;
        }
        self.abort_loads(transaction, 0).await;
        self.release_own(transaction).await;
        self.release_held(transaction).await;
        self.release_intents(&transaction.owner, &transaction.parts())
            .await;
    }

    /// Logs the rows of a transaction; gives the timestamp when they are committed by that.
    async fn try_prepare(
        &self,
        transaction: &Rc<Transaction>,
        dependencies: &mut Dependencies,
        statement: &Statement,
        prepare: &Prepare,
    ) -> Result<Option<CommitTs>> {
        transaction.loaded.until_idle().await;
        self.read_only.check()?;
        let checked = if transaction.is_open {
            self.own_rows_of(transaction).await
        } else {
            let mut checked = self.check_staged(transaction, dependencies).await?;
            self.give_surrogates(&mut checked, &transaction.owner)
                .await?;
            checked
        };
        assert!(
            self.config.faults.panics_in != Some(PanicIn::Prepare),
            "a fault that a test asked for"
        );
        let parts = Rc::new(self.parts_of(&checked).await);
        *transaction.parts.borrow_mut() = parts.clone();
        let mut staged = transaction.staged.take();
        while staged.pop().is_some() {
            self.spend(1).await;
        }
        self.drop_rows(checked).await;
        self.check_memory_in_turns(&parts, &mut Growth::default(), transaction.claimant())
            .await?;
        self.check_schema_versions(statement)?;
        self.recheck(transaction, &parts).await?;
        if transaction.is_open {
            let is_plain = transaction.loaded.is_empty();
            let fits = || fits_a_frame(&parts, prepare.participants.len());
            if prepare.may_commit && is_plain && fits() {
                drop(parts);
                let committed = self.commit_at_once(transaction, statement, prepare);
                return committed.await.map(Some);
            }
        }
        check_before_images(&parts)?;
        self.check_parts_usable(&parts)?;
        for part in parts.iter() {
            part.table.intents.borrow_mut().enter(&transaction.owner);
        }
        self.prepare_loads(transaction).await?;
        transaction.owner.set_phase(Phase::Prepared(None));
        self.enter(&transaction.owner);
        self.log_prepare(transaction, dependencies, &parts, &prepare.participants)
            .await?;
        self.flushed(transaction).await?;
        assert_eq!(
            transaction.stage.get(),
            Stage::Preparing,
            "no other request changes the stage during a Prepare"
        );
        Ok(None)
    }

    /// Waits until the Prepare records that were appended are durable.
    async fn flushed(&self, transaction: &Transaction) -> Result<()> {
        let tickets = transaction.tickets.borrow().clone();
        for ticket in tickets {
            self.finished(&ticket).await?;
        }
        Ok(())
    }

    /// What an open transaction has changed here. Rows that it has only locked are free from now on.
    async fn own_rows_of(&self, transaction: &Rc<Transaction>) -> Vec<Checked> {
        let mut checked = Vec::new();
        for own in transaction.take_own_tables() {
            let OwnTable {
                table,
                schema,
                rows,
            } = own;
            checked.reserve(rows.borrow().rows_max());
            loop {
                let Some(next) = rows.borrow_mut().take_next() else {
                    break;
                };
                let Some((key, row)) = next else {
                    self.spend(1).await;
                    continue;
                };
                let after = row.content();
                if row.is_changed() && (row.base.is_some() || after.is_some()) {
                    checked.push(Checked {
                        table: table.clone(),
                        schema,
                        key,
                        surrogate: row.surrogate,
                        base: row.base,
                        after,
                    });
                } else {
                    // A waiter for this row must see what the transaction has done on other cores.
                    let mut held = transaction.held.borrow_mut();
                    held.push((None, table.clone(), key));
                }
                self.spend(CHECK_UNITS / 2).await;
            }
        }
        checked
    }

    /// Releases the locks on the rows that a finished transaction has locked but not written.
    pub async fn release_held(&self, transaction: &Transaction) {
        let held = transaction.held.take();
        let owner = &transaction.owner;
        for (shared_by, table, key) in held {
            // A shared row may also be written. In a cluster that write can be acknowledged and still pending.
            match shared_by {
                Some(_) if matches!(owner.phase(), Phase::Logged(_)) => {
                    table.intents.borrow_mut().unshare(&key, owner)
                }
                _ => table.intents.borrow_mut().release(&key, owner),
            }
            self.spend(1).await;
        }
        self.changed.notify();
    }

    /// Commits a transaction whose rows here are in one frame, with the decision for other cores.
    async fn commit_at_once(
        &self,
        transaction: &Rc<Transaction>,
        statement: &Statement,
        prepare: &Prepare,
    ) -> Result<CommitTs> {
        let parts = transaction.parts();
        let is_here = |shard| self.shards.contains_key(shard);
        let is_alone = prepare.participants.iter().all(is_here);
        if is_alone && parts.iter().all(|part| part.effects.is_empty()) {
            transaction.owner.set_phase(Phase::Aborted);
            return Ok(self.clock.now());
        }
        if self.delays_checkpoint(&parts) {
            Box::pin(self.let_checkpoint_pass(&parts)).await;
        }
        let mut drafts = self.drafts(&parts, statement).await;
        if !is_alone {
            drafts.push(self.decision(
                prepare.txn,
                &prepare.participants,
                transaction.actor.get(),
            )?);
        }
        self.reserve(
            drafts.iter().map(Draft::bytes).sum(),
            allowance_of_parts(&parts),
        )
        .await?;
        // From here to the append one turn.
        check_before_images(&parts)?;
        self.check_parts_usable(&parts)?;
        if let Some(part) = parts.iter().find(|part| part.table.is_dropped()) {
            return Err(stale_schema(part.table.id));
        }
        drop(parts);
        let parts = Rc::into_inner(transaction.parts.take())
            .ok_or_else(|| Failure::internal("the rows of a transaction are in use"))?;
        let _whole = Critical;
        let rows = super::commit::event_rows(&parts) + prepare.voted_event_rows;
        let commit_ts = self.next_ts(rows, false);
        statement.note_commit(commit_ts);
        for draft in &mut drafts {
            draft.commit_ts = commit_ts;
        }
        let owner = &transaction.owner;
        for part in &parts {
            part.table.intents.borrow_mut().enter(owner);
        }
        self.enter(owner);
        let what = WorkKind::Rows {
            owner: owner.clone(),
            actor: transaction.actor.get(),
            parts,
            decides: (!is_alone).then_some(prepare.txn),
        };
        let ticket = self.append(&drafts, what)?;
        owner.set_phase(Phase::Logged(commit_ts));
        match self.finished(&ticket).await {
            Ok(()) => Ok(commit_ts),
            // A frame that the disk had no space for is not in the log.
            Err(failure) if is_alone || failure.code() == SqlState::DiskFull => Err(failure),
            Err(failure) => Err(Failure::new(
                SqlState::StatementCompletionUnknown,
                failure.message().to_owned(),
            )),
        }
    }

    /// Checks every staged row against the newest version and places a write intent on its key.
    /// Deletions go first, because a statement may move a key from one row to another.
    async fn check_staged(
        &self,
        transaction: &Rc<Transaction>,
        dependencies: &mut Dependencies,
    ) -> Result<Vec<Checked>> {
        let count = transaction.staged.borrow().len();
        let mut checked: Vec<Checked> = Vec::with_capacity(count);
        let mut by_key: SplitMap<(ShardId, Arc<[u8]>), usize> = SplitMap::default();
        for deletions in [true, false] {
            for n in 0..count {
                let (table, schema, row) = {
                    let staged = transaction.staged.borrow();
                    let one = &staged[n];
                    if one.row.row.is_none() != deletions {
                        continue;
                    }
                    (one.table.clone(), one.schema, one.row.clone())
                };
                let key: Arc<[u8]> = row.key.as_ref().into();
                let found = table.paged(|t| t.newest(&key, &transaction.owner)).await?;
                let place = (table.shard, key.clone());
                let after = row.row.as_deref().map(Arc::from);
                let at = match found {
                    KeyState::Locked => return Err(locked()),
                    KeyState::Applied => unreachable!("resolved by the table"),
                    KeyState::Own(_) => {
                        let at = *by_key
                            .get(&place)
                            .expect("the owner's intent belongs to a checked row");
                        // Only a deleted row's key can be given to a new one.
                        if checked[at].after.is_some() || row.expected != Expected::Absent {
                            return Err(table.collection().duplicate_key(&key));
                        }
                        checked[at].after = after;
                        at
                    }
                    KeyState::Row(WritableRow { newest, owner }) => {
                        dependencies.add(owner);
                        let now_us = self.now_us();
                        check_expected(&table, &key, row.expected, newest.as_ref(), now_us)?;
                        by_key.insert(place, checked.len());
                        checked.push(Checked {
                            table,
                            schema,
                            key,
                            surrogate: newest.as_ref().map(|n| n.surrogate),
                            base: newest,
                            after,
                        });
                        checked.len() - 1
                    }
                };
                if checked[at].is_held_by_others(&transaction.owner) {
                    return Err(locked());
                }
                checked[at].put_intent(&transaction.owner);
                self.spend(CHECK_UNITS).await;
            }
        }
        self.drop_map(by_key).await;
        Ok(checked)
    }

    /// The record that a transaction is committed; its timestamp is still to be set.
    fn decision(&self, txn: TxnId, participants: &[ShardId], actor: ActorId) -> Result<Draft> {
        let lowest = participants.iter().min().copied();
        let shard = lowest.ok_or_else(|| Failure::internal("a decision without participants"))?;
        self.shard(shard)?;
        let mut payload = Vec::with_capacity(decision_bytes(participants.len()));
        put_participants(&mut payload, participants);
        // The other cores have voted, so a start that finds this record must find their Prepare records too.
        let synced = self.watermarks.synced();
        payload.extend((participants.iter()).flat_map(|own| synced.lsn(*own).0.to_le_bytes()));
        Ok(Draft {
            txn,
            actor,
            ..Draft::new(RecordKind::Decision, shard, payload)
        })
    }

    /// Handles `Op::CommitDecision`: logs the decision to commit a transaction, and waits until it is durable.
    pub async fn decide(&self, statement: &Statement, decide: &CommitDecision) -> Result<()> {
        let first = self.decision(decide.txn, &decide.participants, statement.actor)?;
        let mut none = Vec::new();
        put_participants(&mut none, &[]);
        let chunk = |txn: &TxnId| Draft {
            txn: *txn,
            actor: statement.actor,
            ..Draft::new(first.kind, first.shard, none.clone())
        };
        // One frame has them all.
        let mut drafts: Vec<Draft> = decide.chunks.iter().map(chunk).collect();
        drafts.insert(0, first);
        for draft in &mut drafts {
            draft.commit_ts = decide.commit_ts;
        }
        self.reserve(drafts.iter().map(Draft::bytes).sum(), Allowance::Everything)
            .await?;
        let decided = drafts.iter().map(|draft| draft.txn).collect();
        let ticket = self.append(&drafts, WorkKind::Decision(decided))?;
        self.finished(&ticket).await
    }
}

impl CheckedRow for Checked {
    fn table(&self) -> &Rc<Table> {
        &self.table
    }

    fn schema(&self) -> SchemaVersion {
        self.schema
    }

    fn surrogate(&self) -> Option<Surrogate> {
        self.surrogate
    }

    fn name(&mut self, surrogate: Surrogate, owner: &Rc<IntentOwner>) {
        self.surrogate = Some(surrogate);
        self.put_intent(owner);
    }

    fn effect(&self) -> RowEffect {
        row_effect(
            &self.table,
            &self.key,
            self.base.as_ref(),
            self.after.as_ref(),
            self.surrogate,
        )
    }
}

impl Checked {
    fn intent_row(&self) -> IntentRow {
        IntentRow {
            surrogate: self.surrogate,
            birth: self.base.as_ref().map(|b| b.birth),
            row: self.after.clone(),
            is_whole: false,
        }
    }

    fn is_held_by_others(&self, owner: &Rc<IntentOwner>) -> bool {
        let intents = self.table.intents.borrow();
        intents.is_shared_against(&self.key, owner, &self.intent_row())
    }

    fn put_intent(&self, owner: &Rc<IntentOwner>) {
        let mut intents = self.table.intents.borrow_mut();
        intents.put(&self.key, owner, self.intent_row());
    }
}

pub fn locked() -> Failure {
    Failure::new(
        SqlState::SerializationFailure,
        "could not serialize access: a row is being changed by another statement",
    )
    .retryable()
}

/// Checks that updates and deletes include the old row, if a change stream needs it. Fails with 40001 (retry)
/// otherwise. That happens if the stream started while the WAL records were being built.
pub fn check_before_images(parts: &[Part]) -> Result<()> {
    let lacks = |e: &RowEffect| e.op != EventOp::Insert && e.before.is_none();
    let incomplete = |p: &&Part| p.table.emit.get().is_some() && p.effects.iter().any(lacks);
    match parts.iter().find(incomplete) {
        Some(part) => Err(stale_schema(part.table.id)),
        None => Ok(()),
    }
}

fn check_expected(
    table: &Table,
    key: &[u8],
    expected: Expected,
    newest: Option<&NewestVersion>,
    now_us: i64,
) -> Result<()> {
    match (expected, newest) {
        (Expected::Absent, None) => Ok(()),
        (Expected::Absent, Some(newest)) if table.is_expired(&newest.row, now_us)? => Ok(()),
        (Expected::Absent, Some(_)) => Err(table.collection().duplicate_key(key)),
        (Expected::Version { surrogate, version }, Some(newest))
            if newest.surrogate == surrogate && newest.version == version =>
        {
            Ok(())
        }
        (Expected::Version { .. }, _) => Err(Failure::new(
            SqlState::SerializationFailure,
            "could not serialize access due to concurrent update",
        )
        .retryable()),
    }
}
