//! Bulk loads: any number of new rows for an open transaction.
//!
//! Other writes of a transaction stay in memory until its commit. A load may be larger than memory,
//! so its rows are logged in *chunks* while more arrive. In the log each chunk is a transaction of
//! its own, prepared without a vote:
//!
//! 1. A row's key is locked and the row gets its id ([`crate::shard::load`]).
//! 2. A few megabytes of rows make a chunk, whose Prepare records are appended.
//! 3. When memory is short, the rows of durable chunks are dropped from it. Their keys stay.
//! 4. The transaction's vote names its chunks. One frame has the decisions for all of them, so a
//!    start finds all or none.
//! 5. The chunks are applied one after the other, read back from the log if necessary. Other
//!    commits come between them. Readers of the table wait until all are applied.
//!
//! Later statements of the transaction see the loaded rows. Before the first of them runs, the rows
//! become ordinary uncommitted rows ([`State::materialize_loads`]), which must fit in memory.
//!
//! A schema change fills its new collections with requests that have no transaction. Each of them
//! is a commit of its own ([`State::load_and_commit`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use nodedb_bridge::plan::{
    CommandNumber, LoadRow, LoadRows, OnConflict, Outcome, RowAction, RowList, RowWrite,
    TransactionRef, at_line,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_types::{ActorId, CollectionId, CommitTs, Failure, Result, ShardId, SqlState, TxnId};

use super::{Stage, Transaction};
use crate::core::commit::{Draft, Part, Ticket, WorkKind, event_rows};
use crate::core::memory::Growth;
use crate::core::open::{BusyGuard, ROW_BYTES as OPEN_ROW_BYTES, Writer};
use crate::core::queue::Queue;
use crate::core::reply::Reply;
use crate::core::state::{State, stale_schema};
use crate::core::write::{check_key, check_row};
use crate::executor::{Critical, first_of};
use crate::index::step::{self, Step, pay};
use crate::offload::cancelled;
use crate::pace::{Budget, Turn};
use crate::shard::insert::{Inserts, RUN_ROWS_MAX};
use crate::shard::intent::{Dependencies, IntentOwner, KeyState, Phase, WritableRow};
use crate::shard::table::Table;
use crate::store::ids::IdRun;
use crate::wal::RecordKind;
use crate::wal::reserve::Allowance;

const _: () = assert!(ROW_BYTES <= OPEN_ROW_BYTES);

/// Chunks of large loads grow with them, so that one frame has the decisions of all.
const CHUNKS_OF_A_SIZE: usize = 1024;
/// Units for locking and keeping a row.
const ROW_UNITS: u32 = 6;
/// Memory of a row beside its key and content, bytes; and of one whose content has left memory.
const ROW_BYTES: usize = 160;
const KEY_BYTES: usize = 64;
/// Replaces [`KEY_BYTES`] for a key that is above all earlier ones.
const ASCENDING_KEY_BYTES: usize = 6;
/// Rows leave memory once a load holds this many bytes, however much it may hold.
const KEPT_BYTES_MAX: usize = 512 << 20;
/// Units for dropping a part of a set of keys.
const DROP_UNITS: u32 = 100;

/// Tables with loaded rows.
type LoadedTables = BTreeMap<(ShardId, CollectionId), Rc<Table>>;

/// The state of a transaction's bulk load (such as `COPY`) on this core. A load may be larger than memory, so its rows
/// are written to the WAL in chunks before the commit.
#[derive(Default)]
pub struct LoadState {
    /// Rows that no chunk has yet.
    rows: RefCell<BTreeMap<(ShardId, CollectionId), Part>>,
    size: Cell<Size>,
    /// The statement that loads them.
    command: Cell<CommandNumber>,
    chunks: RefCell<Vec<LoadChunk>>,
    /// Bytes of rows that chunks have.
    logged_bytes: Cell<usize>,
    tables: RefCell<LoadedTables>,
    /// What the rows will add to indexes.
    growth: Cell<Growth>,
    /// Requests that load rows or materialize them.
    queue: Queue,
}

/// How much memory rows take.
#[derive(Clone, Copy, Default)]
struct Size {
    rows: usize,
    /// Keys and contents.
    bytes: usize,
    keys: usize,
    /// The rows whose key was above all earlier ones.
    ascending: usize,
    /// Out-of-line values, which are in pages.
    large: usize,
}

impl Size {
    fn of(rows: &RowList, large: usize) -> Size {
        Size {
            large,
            rows: rows.len(),
            bytes: rows.bytes(),
            keys: rows.key_bytes(),
            ascending: 0,
        }
    }

    fn add(self, other: Size) -> Size {
        Size {
            rows: self.rows + other.rows,
            bytes: self.bytes + other.bytes,
            keys: self.keys + other.keys,
            ascending: self.ascending + other.ascending,
            large: self.large + other.large,
        }
    }

    fn held(self) -> usize {
        self.bytes + self.rows * ROW_BYTES
    }

    /// The memory that these loaded rows take as ordinary uncommitted rows of the transaction, in bytes.
    fn materialized(self) -> usize {
        self.bytes + self.keys + self.rows * OPEN_ROW_BYTES
    }

    /// The memory that these loaded rows take when only their keys are kept, in bytes.
    fn kept(self) -> usize {
        self.keys + (self.rows - self.ascending) * KEY_BYTES + self.ascending * ASCENDING_KEY_BYTES
    }
}

/// Rows that are logged, or about to be.
struct LoadChunk {
    transaction: Rc<Transaction>,
    command: CommandNumber,
    size: Size,
}

impl LoadState {
    pub fn is_empty(&self) -> bool {
        self.tables.borrow().is_empty()
    }

    /// Waits until no request is working on the transaction's bulk-loaded rows. A request can still be running at commit
    /// time, because a query that has enough result rows ends without waiting for all cores.
    pub async fn until_idle(&self) {
        if !self.is_empty() {
            drop(self.queue.enter().await);
        }
    }

    /// Returns the transaction id of each chunk of this bulk load. A load is written to the WAL in chunks of a few
    /// megabytes, and each chunk is logged as a transaction of its own.
    pub fn chunks(&self) -> Box<[TxnId]> {
        let chunks = self.chunks.borrow();
        chunks.iter().map(|chunk| chunk.transaction.id).collect()
    }

    /// Returns an upper bound of the loaded rows that have events.
    pub fn event_rows(&self) -> u64 {
        let tables = self.tables.borrow();
        if tables.values().all(|table| table.emit.get().is_none()) {
            return 0;
        }
        let logged: usize = self.chunks.borrow().iter().map(|own| own.size.rows).sum();
        (logged + self.size.get().rows) as u64
    }

    fn all_chunks(&self) -> Vec<Rc<Transaction>> {
        let chunks = self.chunks.borrow();
        chunks.iter().map(|p| p.transaction.clone()).collect()
    }

    fn tables(&self) -> Vec<Rc<Table>> {
        let tables = self.tables.borrow();
        tables.values().cloned().collect()
    }

    /// Notes a table into which rows are about to be loaded.
    fn enter(&self, table: &Rc<Table>) {
        let mut tables = self.tables.borrow_mut();
        let new = || table.clone();
        tables.entry((table.shard, table.id)).or_insert_with(new);
    }

    fn keep(&self, table: &Rc<Table>, new: Inserts, has_large: bool) {
        let mut rows = self.rows.borrow_mut();
        let empty = || Part::new(table.clone(), table.collection().version);
        let part = rows.entry((table.shard, table.id)).or_insert_with(empty);
        part.loaded.push(new);
        part.has_large |= has_large;
    }

    /// Whether the rows that are not logged yet are enough for a chunk of at least `bytes_min`.
    fn is_chunk(&self, bytes_min: usize) -> bool {
        let grown = self.logged_bytes.get() / CHUNKS_OF_A_SIZE;
        self.size.get().bytes + self.size.get().large >= bytes_min.max(grown)
    }
}

/// Whether the key has neither a row nor a write intent.
async fn is_free(table: &Table, key: &[u8], writer: &Rc<IntentOwner>) -> Result<bool> {
    let found = table.paged(|t| t.newest(key, writer)).await?;
    let is_absent = matches!(
        found,
        KeyState::Row(WritableRow {
            newest: None,
            owner: None
        })
    );
    Ok(is_absent && !table.intents.borrow().is_shared(key))
}

/// Checks the rows from the position `done` on and locks their keys. Fails with 23505 if a key has a row or a write intent.
fn lock_absent_keys(
    table: &Table,
    rows: &RowList,
    done: &mut usize,
    owner: &Rc<IntentOwner>,
    budget: &Budget,
) -> Step<()> {
    // Keys above the greatest one need no search. No other row ever gets the same hidden key.
    let (has_key, mut greatest) = (table.has_key(), Vec::new());
    if has_key {
        table.scan(Bound::Unbounded, false, 1, &mut greatest)?;
    }
    while *done < rows.len() {
        let LoadRow { key, row, .. } = rows.get(*done);
        check_key(key)?;
        check_row(table, row)?;
        let may_exist = greatest.first().is_some_and(|last| key <= &last.0[..]);
        let has_row = may_exist && table.surrogate_of(key)?.is_some();
        let mut intents = table.intents.borrow_mut();
        if has_row || has_key && !matches!(intents.find(key, owner), KeyState::Applied) {
            return Err(table.collection().duplicate_key(key).into());
        }
        let is_above = intents.loads.put_intent(key, owner, 0);
        *done += 1;
        let is_cheap = is_above && !may_exist && !table.is_indexed();
        pay(budget, if is_cheap { 1 } else { ROW_UNITS })?;
    }
    Ok(())
}

/// Writes a row in the usual way: the transaction has written its key before, or others have locked it.
async fn write_row(writer: &Writer<'_>, table: &Rc<Table>, row: LoadRow<'_>) -> Result<()> {
    let write = RowWrite {
        shard: table.shard,
        key: row.key.into(),
        action: RowAction::Insert {
            row: row.row.into(),
            on_conflict: OnConflict::Fail,
        },
    };
    writer.write(table, &write, None).await.map(drop)
}

impl Transaction {
    /// Returns the vote for a commit. It names the chunks, and counts their rows with the others.
    pub(super) fn vote(&self, prepare_ts: CommitTs) -> Frame {
        Frame::Vote {
            prepare_ts,
            chunks: self.loaded.chunks(),
            event_rows: event_rows(&self.parts()) + self.loaded.event_rows(),
        }
    }

    /// Rows of a load that are logged under a number of their own.
    fn chunk(id: TxnId, actor: ActorId, parts: Vec<Part>) -> Transaction {
        let chunk = Transaction::new(id, actor, None);
        chunk.stage.set(Stage::Prepared);
        *chunk.parts.borrow_mut() = Rc::new(parts);
        chunk
    }

    /// Returns copies of the transaction's per-table parts without their rows, which remain in the WAL.
    fn without_rows(&self) -> Vec<Part> {
        let parts = self.parts();
        let empty = |part: &Part| Part::new(part.table.clone(), part.schema);
        parts.iter().map(empty).collect()
    }
}

impl State {
    /// Handles `Op::Load`: adds new rows of a bulk load to an open transaction. Without a transaction it commits them.
    pub async fn load(&self, statement: &Statement, load: LoadRows, reply: &Reply) -> Result<()> {
        let Some(transaction_ref) = &statement.transaction_ref else {
            return Box::pin(self.load_and_commit(statement, load, reply)).await;
        };
        // Control counts on it that this core knows the transaction from now on.
        let writer = self.writer(statement, transaction_ref, reply);
        let transaction = writer.transaction().clone();
        let loaded = &transaction.loaded;
        let _place = loaded.queue.enter().await;
        writer.check()?;
        self.read_only.check()?;
        self.check_schema_versions(statement)?;
        if loaded.command.get() != transaction_ref.command {
            self.seal(&transaction).await?;
            loaded.command.set(transaction_ref.command);
        }
        let relation = &load.relation;
        for (shard, rows) in load.shards {
            let table = self.table(shard, load.collection)?;
            let (rows, large) = self
                .shrink_all(writer.task(), (&transaction, &table), relation, rows)
                .await?;
            let size = Size::of(&rows, large);
            self.make_room(&transaction, size.held()).await?;
            self.await_earlier_loads(&transaction, reply).await?;
            transaction.charge(size.held())?;
            loaded.enter(&table);
            let (accepted, ascending) = self.lock_new_rows(&writer, &table, relation, rows).await?;
            loaded.keep(&table, accepted, large > 0);
            loaded
                .size
                .set(loaded.size.get().add(Size { ascending, ..size }));
        }
        // What all cores hold of rows that are not logged is a small part of what the statement may hold.
        let account = transaction.account.as_ref();
        let share = account.map_or(usize::MAX, |account| account.limit() / 16);
        let share = share / usize::from(self.config.cores);
        if loaded.is_chunk(self.config.load_chunk_bytes_min.min(share)) {
            self.seal(&transaction).await
        } else {
            Ok(())
        }
    }

    /// Locks the keys of new rows and gives the rows their ids. Also returns how many keys were above all earlier ones.
    async fn lock_new_rows(
        &self,
        writer: &Writer<'_>,
        table: &Rc<Table>,
        relation: &str,
        rows: RowList,
    ) -> Result<(Inserts, usize)> {
        let placed = |failure: Failure, row: LoadRow<'_>| match failure.code() {
            SqlState::UniqueViolation | SqlState::ProgramLimitExceeded => {
                at_line(failure, relation, row.line)
            }
            _ => failure,
        };
        let (owner, command) = (&writer.transaction().owner, writer.command());
        let (has_key, mut ascending) = (table.has_key(), 0);
        // The rows that the load has locked. `None` as long as that is all of them.
        let mut accepted: Option<RowList> = None;
        for (at, row) in rows.iter().enumerate() {
            let checked =
                check_key(row.key).and_then(|()| writer.transaction().check_row(table, row.row));
            checked.map_err(|failure| placed(failure, row))?;
            // No other row ever gets the same hidden key.
            if !has_key || is_free(table, row.key, owner).await? {
                let intents = &table.intents;
                let is_above = intents
                    .borrow_mut()
                    .loads
                    .put_intent(row.key, owner, command);
                ascending += usize::from(is_above);
                accepted.iter_mut().for_each(|accepted| accepted.push(row));
            } else {
                let written = Box::pin(write_row(writer, table, row)).await;
                written.map_err(|failure| placed(failure, row))?;
                accepted.get_or_insert_with(|| rows.iter().take(at).collect());
            }
            let is_cheap = !has_key && !table.is_indexed();
            self.spend(if is_cheap { 1 } else { ROW_UNITS }).await;
        }
        let rows = accepted.unwrap_or(rows);
        let inserts = self.name_rows(table, rows, owner, command, placed).await?;
        Ok((inserts, ascending))
    }

    /// Gives ids to rows whose keys are locked. If the table is full, `placed` adds the row to the failure.
    async fn name_rows(
        &self,
        table: &Table,
        rows: RowList,
        owner: &Rc<IntentOwner>,
        command: CommandNumber,
        placed: impl Fn(Failure, LoadRow<'_>) -> Failure,
    ) -> Result<Inserts> {
        let (mut ids, mut named) = (Vec::new(), 0);
        while named < rows.len() {
            let most = (rows.len() - named).min(RUN_ROWS_MAX as usize);
            let run = self.take_ids(table, most as u32).await;
            let run = run.map_err(|failure| placed(failure, rows.get(named)))?;
            table.intents.borrow_mut().loads.name(run, owner, command);
            named += run.len();
            ids.push(run);
            self.spend(ROW_UNITS + run.len() as u32 / 8).await;
        }
        Ok(Inserts::new(rows, ids))
    }

    /// Inserts rows in one commit, and returns when they are applied. They must fit one frame of the log.
    ///
    /// It is for a collection that has no other writer. So it waits for no lock, and a locked key counts as a duplicate.
    async fn load_and_commit(
        &self,
        statement: &Statement,
        load: LoadRows,
        reply: &Reply,
    ) -> Result<()> {
        self.read_only.check()?;
        let (mut tables, mut lists) = (Vec::new(), Vec::new());
        for (shard, rows) in load.shards {
            tables.push(self.table(shard, load.collection)?);
            lists.push(rows);
        }
        // A cluster acknowledges a deletion before it is applied. Until then its key would count as a duplicate.
        self.wait_applied(&tables, statement, reply).await?;
        let owner = IntentOwner::new(None);
        let committed = match self.log_new_rows(statement, &tables, lists, &owner).await {
            Ok(ticket) => self.finished(&ticket).await,
            Err(failure) => {
                owner.set_phase(Phase::Aborted);
                self.leave(&owner);
                Err(failure)
            }
        };
        // A cluster also acknowledges these rows before they are applied. Their locks must stay, so that readers wait for them.
        while owner.commit_ts().is_some() {
            // After the end of the tenure, the rows may or may not be committed.
            committed.clone()?;
            self.wal().hurry();
            owner.released.wait().await;
        }
        for table in &tables {
            table.intents.borrow_mut().leave(&owner);
            while table.intents.borrow_mut().loads.release_some(&owner, 0) {
                self.spend(DROP_UNITS).await;
            }
        }
        self.changed.notify();
        committed
    }

    /// Locks a list of new rows in each table, and appends them to the log.
    async fn log_new_rows(
        &self,
        statement: &Statement,
        tables: &[Rc<Table>],
        lists: Vec<RowList>,
        owner: &Rc<IntentOwner>,
    ) -> Result<Rc<Ticket>> {
        let (mut parts, mut drafts) = (Vec::new(), Vec::new());
        for (table, rows) in tables.iter().zip(lists) {
            let mut done = 0;
            let lock = |turn: &Turn<'_>| {
                step::poll(turn, || {
                    lock_absent_keys(table, &rows, &mut done, owner, turn.budget)
                })
            };
            self.budget.drive(lock).await?;
            let inserts = self.name_rows(table, rows, owner, 0, |failure, _| failure);
            let inserts = inserts.await?;
            let payload = self.encode_inserts(&inserts).await;
            let mut part = Part::new(table.clone(), table.collection().version);
            drafts.push(Draft {
                actor: statement.actor,
                schema: part.schema,
                collection: table.id,
                ..Draft::new(RecordKind::Rows, table.shard, payload)
            });
            part.loaded.push(inserts);
            parts.push(part);
        }
        let writer = statement.account.claimant();
        self.check_memory_in_turns(&parts, &mut Growth::default(), writer)
            .await?;
        self.let_checkpoint_pass(&parts).await;
        let bytes = drafts.iter().map(Draft::bytes).sum();
        self.reserve(bytes, Allowance::Nothing).await?;
        // From here to the append one turn.
        self.check_parts_usable(&parts)?;
        if let Some(table) = tables.iter().find(|table| table.is_dropped()) {
            return Err(stale_schema(table.id));
        }
        let _whole = Critical;
        let commit_ts = self.next_ts(event_rows(&parts), false);
        for (draft, table) in drafts.iter_mut().zip(tables) {
            draft.commit_ts = commit_ts;
            table.intents.borrow_mut().enter(owner);
        }
        self.enter(owner);
        let what = WorkKind::Rows {
            owner: owner.clone(),
            actor: statement.actor,
            parts,
            decides: None,
        };
        let ticket = self.append(&drafts, what)?;
        owner.set_phase(Phase::Logged(commit_ts));
        Ok(ticket)
    }

    /// Lets rows leave memory that are in the log, while the statement holds much of what it may, or little
    /// is left to all.
    async fn make_room(&self, transaction: &Rc<Transaction>, bytes: usize) -> Result<()> {
        let Some(account) = &transaction.account else {
            return Ok(());
        };
        let loaded = &transaction.loaded;
        let mut at = 0;
        let is_much = || {
            account.free() < account.limit() / 2 + bytes || account.used() + bytes > KEPT_BYTES_MAX
        };
        while self.config.page_faults || is_much() {
            let next = {
                let chunks = loaded.chunks.borrow();
                let place = chunks.iter().skip(at).position(|p| !p.transaction.is_out());
                at += place.unwrap_or(chunks.len());
                chunks.get(at).map(|p| (p.transaction.clone(), p.size))
            };
            let Some((chunk, size)) = next else {
                return Ok(());
            };
            self.flushed(&chunk).await?;
            let empty = Rc::new(chunk.without_rows());
            let parts = chunk.parts.replace(empty);
            chunk.is_out.set(true);
            if let Some(parts) = Rc::into_inner(parts) {
                self.drop_parts(parts).await;
            }
            transaction.release(size.held() - size.kept());
        }
        Ok(())
    }

    /// A load is acknowledged before it is applied, and holds memory until then. When little is left, the next
    /// one waits instead of failing.
    async fn await_earlier_loads(&self, transaction: &Transaction, reply: &Reply) -> Result<()> {
        while self.loads_applied.get() > 0
            && transaction
                .account
                .as_ref()
                .is_some_and(|account| account.free() < account.limit() / 3)
        {
            if !first_of(self.changed.wait(), reply.cancelled()).await {
                return Err(cancelled());
            }
        }
        Ok(())
    }

    /// Logs the rows that no chunk has yet.
    async fn seal(&self, transaction: &Rc<Transaction>) -> Result<()> {
        let loaded = &transaction.loaded;
        let parts: Vec<Part> = loaded.rows.take().into_values().collect();
        if parts.is_empty() {
            return Ok(());
        }
        let size = loaded.size.take();
        let id = TxnId(self.clock.next().0);
        let chunk = Rc::new(Transaction::chunk(id, transaction.actor.get(), parts));
        self.transactions.borrow_mut().insert(id, chunk.clone());
        loaded.chunks.borrow_mut().push(LoadChunk {
            transaction: chunk.clone(),
            command: loaded.command.get(),
            size,
        });
        let logged = loaded.logged_bytes.get() + size.bytes + size.large;
        loaded.logged_bytes.set(logged);
        let parts = chunk.parts();
        let mut growth = loaded.growth.get();
        self.check_memory_in_turns(&parts, &mut growth, transaction.claimant())
            .await?;
        loaded.growth.set(growth);
        let dependencies = Dependencies::default();
        self.log_prepare(&chunk, &dependencies, &parts, &[]).await
    }

    /// Logs the remaining rows of a transaction's bulk loads, and waits until all their chunks are durable.
    pub(super) async fn prepare_loads(&self, transaction: &Rc<Transaction>) -> Result<()> {
        let loaded = &transaction.loaded;
        if loaded.is_empty() {
            return Ok(());
        }
        self.seal(transaction).await?;
        let tables = loaded.tables();
        for chunk in loaded.all_chunks() {
            self.flushed(&chunk).await?;
            let parts = if tables
                .iter()
                .all(|table| transaction.has_seen_indexes(table))
            {
                chunk.parts()
            } else {
                self.rows_of(&chunk).await?
            };
            self.recheck(transaction, &parts).await?;
        }
        for table in &tables {
            table.intents.borrow_mut().enter(&transaction.owner);
        }
        Ok(())
    }

    /// The rows of a chunk, from memory or from the log.
    async fn rows_of(&self, chunk: &Rc<Transaction>) -> Result<Rc<Vec<Part>>> {
        if chunk.is_out() {
            Ok(Rc::new(self.read_back(chunk).await?))
        } else {
            Ok(chunk.parts())
        }
    }

    /// Reloads a committed transaction's rows from the WAL so that they can be applied. Does nothing if they are still in
    /// memory. A failed read stops the core.
    pub async fn bring_back(&self, transaction: &Transaction) -> Result<()> {
        if transaction.is_out() {
            let read = self.read_back(transaction).await;
            // The next start tries again.
            let parts = read.inspect_err(|failure| self.break_with(failure.clone()))?;
            *transaction.parts.borrow_mut() = Rc::new(parts);
            transaction.is_out.set(false);
        }
        Ok(())
    }

    /// Applies the bulk-loaded rows of a committed transaction chunk by chunk, or discards them if it was aborted.
    pub(super) async fn finish_loads(
        &self,
        transaction: &Transaction,
        outcome: Outcome,
    ) -> Result<()> {
        if outcome == Outcome::Aborted {
            self.abort_loads(transaction, 0).await;
            return Ok(());
        }
        self.loads_applied.update(|loads| loads + 1);
        let applied = self.apply_chunks(transaction, outcome).await;
        self.loads_applied.update(|loads| loads - 1);
        applied
    }

    async fn apply_chunks(&self, transaction: &Transaction, outcome: Outcome) -> Result<()> {
        for LoadChunk {
            transaction: chunk, ..
        } in transaction.loaded.chunks.take()
        {
            self.bring_back(&chunk).await?;
            self.end_chunk(&chunk, outcome).await?;
        }
        Ok(())
    }

    async fn end_chunk(&self, chunk: &Rc<Transaction>, outcome: Outcome) -> Result<()> {
        let is_logged = !chunk.prepared_at.borrow().is_empty();
        let logged = if is_logged {
            self.log_outcome(chunk, outcome).await
        } else {
            Ok(())
        };
        self.transactions.borrow_mut().remove(&chunk.id);
        if let Some(parts) = Rc::into_inner(chunk.parts.take()) {
            self.drop_parts(parts).await;
        }
        logged
    }

    /// Releases the write intents of the finished bulk loads that the transaction made in the statements numbered `from`
    /// and later.
    pub(super) async fn release_loads(&self, transaction: &Transaction, from: CommandNumber) {
        let loaded = &transaction.loaded;
        for table in loaded.tables() {
            while table
                .intents
                .borrow_mut()
                .loads
                .release_some(&transaction.owner, from)
            {
                self.spend(DROP_UNITS).await;
            }
        }
        if from == 0 {
            for table in loaded.tables.take().into_values() {
                table.intents.borrow_mut().leave(&transaction.owner);
            }
        }
        self.changed.notify();
    }

    /// Rolls back the transaction's bulk loads, starting with its statement number `from`. Rows that earlier statements
    /// loaded are kept.
    pub async fn abort_loads(&self, transaction: &Transaction, from: CommandNumber) {
        let loaded = &transaction.loaded;
        if loaded.is_empty() {
            return;
        }
        if loaded.command.get() >= from {
            transaction.release(loaded.size.take().held());
            let parts = loaded.rows.take().into_values().collect();
            self.drop_parts(parts).await;
        }
        loop {
            let last = loaded.chunks.borrow_mut().pop_if(|p| p.command >= from);
            let Some(chunk) = last else {
                break;
            };
            self.abort_chunk(transaction, &chunk).await;
        }
        self.release_loads(transaction, from).await;
    }

    async fn abort_chunk(&self, transaction: &Transaction, chunk: &LoadChunk) {
        let (size, rows) = (chunk.size, &chunk.transaction);
        transaction.release(if rows.is_out() {
            size.kept()
        } else {
            size.held()
        });
        // What did not get into the log needs no outcome there.
        let _ = self.flushed(rows).await;
        let parts = rows.parts.take();
        if let Some(parts) = Rc::into_inner(parts) {
            self.drop_parts(parts).await;
        }
        // Without the record, the next start aborts it.
        let _ = self.end_chunk(rows, Outcome::Aborted).await;
    }

    /// Whether `op` accesses a collection with bulk-loaded rows that the statement's own transaction cannot see yet. If so,
    /// `materialize_loads` must make them visible before `op` runs.
    pub fn has_loaded_rows(&self, statement: &Statement, op: &Op) -> bool {
        let Some(transaction_ref) = &statement.transaction_ref else {
            return false;
        };
        let open = self.open.borrow();
        let loaded = open
            .get(&transaction_ref.txn)
            .map(|t| t.loaded.tables.borrow());
        let ops = match op {
            Op::Steps(steps) => &steps.ops[..],
            op => std::slice::from_ref(op),
        };
        let is_used = |id: CollectionId| ops.iter().any(|op| op.collection() == Some(id));
        loaded.is_some_and(|tables| tables.keys().any(|(_, id)| is_used(*id)))
    }

    /// Converts the transaction's bulk-loaded rows to ordinary uncommitted rows, so that its later statements see them.
    pub async fn materialize_loads(&self, statement: &Statement) -> Result<()> {
        let Some(transaction_ref) = &statement.transaction_ref else {
            return Ok(());
        };
        let found = self.open.borrow().get(&transaction_ref.txn).cloned();
        let Some(transaction) = found else {
            return Ok(());
        };
        let _busy = BusyGuard::new(transaction.clone());
        let loaded = &transaction.loaded;
        let _place = loaded.queue.enter().await;
        if loaded.is_empty() {
            return Ok(());
        }
        let more = |size: Size, is_out: bool| {
            let held = if is_out { size.kept() } else { size.held() };
            size.materialized() - held
        };
        let bytes = {
            let chunks = loaded.chunks.borrow();
            let all = chunks.iter().map(|p| more(p.size, p.transaction.is_out()));
            all.sum::<usize>() + more(loaded.size.get(), false)
        };
        // All of it now, so that nothing is changed when it does not fit.
        transaction.charge(bytes).map_err(|failure| {
            failure.with_hint(
                "Commit after a large COPY or INSERT. Loaded rows that the same transaction reads again must fit in memory.",
            )
        })?;
        loop {
            let first = loaded
                .chunks
                .borrow()
                .first()
                .map(|p| p.transaction.clone());
            let Some(chunk) = first else {
                break;
            };
            let parts = self.rows_of(&chunk).await?;
            transaction.values.borrow_mut().extend(chunk.values.take());
            let command = loaded.chunks.borrow()[0].command;
            self.materialize_rows(&transaction, &parts, command, transaction_ref)
                .await;
            drop(parts);
            loaded.chunks.borrow_mut().remove(0);
            // Its rows are logged again when the transaction commits.
            let _ = self.flushed(&chunk).await;
            let _ = self.end_chunk(&chunk, Outcome::Aborted).await;
        }
        let rest: Vec<Part> = loaded.rows.take().into_values().collect();
        loaded.size.take();
        let command = loaded.command.get();
        self.materialize_rows(&transaction, &rest, command, transaction_ref)
            .await;
        self.drop_parts(rest).await;
        self.release_loads(&transaction, 0).await;
        Ok(())
    }

    async fn materialize_rows(
        &self,
        transaction: &Rc<Transaction>,
        parts: &[Part],
        command: CommandNumber,
        transaction_ref: &TransactionRef,
    ) {
        for part in parts {
            let own = transaction.enter_table(&part.table);
            for effect in part.loaded.iter().flat_map(Inserts::effects) {
                {
                    let (key, id) = (&effect.key, effect.surrogate);
                    let mut rows = own.borrow_mut();
                    rows.lock(key, None, command);
                    rows.write(
                        key,
                        id,
                        Some(effect.after.clone()),
                        command,
                        transaction_ref,
                    );
                    if let Some(row) = rows.get(key) {
                        let mut intents = part.table.intents.borrow_mut();
                        // The id counts once.
                        intents.loads.applied(IdRun::one(id));
                        intents.put(key, &transaction.owner, row.intent_row());
                    }
                }
                self.spend(ROW_UNITS).await;
            }
        }
    }
}
