//! The quota of a database: the size from which it accepts only deletions.
//!
//! Every request to a core passes through the dispatcher of its database, so no kind of write avoids the quota. The use is
//! an estimate: the last measured size, the bytes written since, and those of open transactions.
//!
//! 1. A request is charged for the rows in it, and for their entries in [`indexes`]. Rows that a core computes are charged
//!    there ([`metered`]).
//! 2. The size is measured again before a request is refused, and when a part of the free room has been written. So
//!    deleted rows count no longer, and the estimates are replaced.
//!
//! A database without a quota pays one atomic load for each request. The same rows count against the [`budget`] of a login,
//! and against the disk space of their table's owner ([`roles`]). The rows that a client leaves in system tables, and its
//! definitions, count too ([`Dispatcher::admit_system`]).

mod budget;
mod indexes;
mod metered;
mod roles;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::plan::{CommandNumber, RowAction};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_bridge::space::SpaceReport;
use nodedb_types::{Collection, CollectionId, Failure, Index, IndexId, Result, SqlState, TxnId};

pub(super) use self::budget::Payments;
use self::indexes::{Costs, Indexes};
use self::metered::{Allowance, Payer};
use self::roles::Target;
pub use self::roles::{Disk, DiskSize, DiskSource, Owners};
use super::Dispatcher;
use super::collect::unexpected;

/// An estimate of what a stored row takes beside its key and its values.
const ROW_OVERHEAD_BYTES: usize = 16;
/// The size is measured again once the free room divided by this number has been written.
const ROOM_PARTS: u64 = 8;
/// The fewest written bytes that cause such a measurement.
const UNMEASURED_BYTES_MIN: u64 = 16 << 10;
/// How long a measurement of a full database holds for requests that may only delete, and for all if nothing has changed.
const FULL_RECHECK_NS: u64 = 100_000_000;

/// A write of a transaction with fewer bytes stays in memory until the commit, so the limits on memory bound it. They do not
/// bound index entries that exceed their rows.
const LARGE_WRITE_BYTES: u64 = 16 << 10;
/// The time between two measurements of an index that is being built, in nanoseconds.
const BUILD_RECHECK_NS: u64 = 1_000_000_000;

/// The small rows that a role has added to system tables beyond a limit. It needs some in order to free space or to lock
/// another role out.
#[derive(Debug, Default)]
struct Overdraft(AtomicU64);

impl Overdraft {
    const ROW_BYTES_MAX: u64 = 8 << 10;
    const BYTES_MAX: u64 = 256 << 10;

    /// Returns whether the bytes are allowed.
    fn take(&self, bytes: u64) -> bool {
        let next = |sum: u64| Some(sum + bytes).filter(|sum| *sum <= Self::BYTES_MAX);
        bytes <= Self::ROW_BYTES_MAX && self.0.try_update(Relaxed, Relaxed, next).is_ok()
    }

    fn clear(&self) {
        self.0.store(0, Relaxed);
    }
}

/// The quota of a database, and what counts against it.
#[derive(Debug, Default, PartialEq)]
pub struct Limit {
    pub database: String,
    pub bytes_max: u64,
    /// The tables, their histories, and the entries of their unique indexes.
    pub collections: BTreeSet<CollectionId>,
    pub indexes: Vec<IndexId>,
    /// A deletion adds a version to its table's history, so writes to these collections are never refused.
    pub histories: BTreeSet<CollectionId>,
}

impl Limit {
    fn size_in(&self, report: &SpaceReport, unlisted: &BTreeSet<CollectionId>) -> u64 {
        let rows = self
            .collections
            .union(unlisted)
            .flat_map(|id| [report.rows.get(id), report.keys.get(id)]);
        let indexes = self.indexes.iter().map(|id| report.indexes.get(id));
        rows.chain(indexes).flatten().map(|size| size.total()).sum()
    }

    fn exceeded(&self) -> Failure {
        Failure::new(
            SqlState::DiskFull,
            format!("database \"{}\" has reached its quota", self.database),
        )
        .with_detail(format!("The quota is {} bytes.", self.bytes_max))
        .with_hint("Delete rows, drop or truncate tables, or ask a superuser to raise the quota.")
    }
}

/// Tracks one database's use of its quota. All workers share it.
#[derive(Debug, Default)]
pub struct Quota {
    is_set: AtomicBool,
    /// All bytes that were charged for writes which have ended. It only grows.
    written: Arc<AtomicU64>,
    /// Whether a write was refused, and the database has not shrunk since.
    is_full: AtomicBool,
    /// The size of the database's dead letters. They count, but are never refused: that would stop their consumer.
    letter_bytes: AtomicU64,
    /// The size of what the database's clients have left in other system tables.
    system_bytes: AtomicU64,
    /// The size of the definitions that roles own in it.
    definition_bytes: AtomicU64,
    /// Budgets and owners need them too, so they are known without a quota.
    indexes: Indexes,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    limit: Arc<Limit>,
    measured: Option<Measured>,
    /// The bytes that each open transaction has written. No measurement includes them.
    open: HashMap<TxnId, Uncommitted>,
    /// The written collections that the catalog lacks. `CREATE TABLE AS` and rewrites commit their rows before their table.
    unlisted: BTreeSet<CollectionId>,
    /// Counts the events that can change the size.
    changes: u64,
    overdrafts: BTreeMap<Claimant, Overdraft>,
}

/// The bytes that an open transaction has written.
#[derive(Debug, Default)]
struct Uncommitted {
    bytes: Arc<AtomicU64>,
    /// What `bytes` was before the first write of each statement.
    before: BTreeMap<CommandNumber, u64>,
}

/// A size of the database, with the state of the quota's counters when the measuring began.
#[derive(Debug, Clone, Copy)]
struct Measured {
    bytes: u64,
    written: u64,
    changes: u64,
    ended_ns: u64,
}

impl Quota {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// Whether a table has a `fulltext` or `gin` index.
    pub fn is_inverted(&self, table: CollectionId) -> bool {
        let costs = self.indexes.costs(&[table]);
        costs.of(0).is_some_and(|own| own.is_inverted)
    }

    /// Follows a new catalog of the database. `limit` is `None` if it has no quota.
    pub fn set<'c>(
        &self,
        limit: Option<Limit>,
        tables: impl Iterator<Item = &'c Arc<Collection>>,
        indexes: impl Iterator<Item = &'c Arc<Index>>,
    ) {
        self.indexes.set(tables, indexes);
        let mut state = self.lock();
        self.is_set.store(limit.is_some(), Relaxed);
        if limit.is_none() {
            *state = State::default();
        }
        match limit {
            None => {}
            Some(limit) if limit == *state.limit => return,
            Some(limit) => {
                state.unlisted.retain(|id| !limit.collections.contains(id));
                (state.limit, state.measured) = (Arc::new(limit), None);
            }
        }
        self.is_full.store(false, Relaxed);
    }

    pub fn letter_bytes(&self) -> u64 {
        self.letter_bytes.load(Relaxed)
    }

    /// Follows the size of the database's dead letters, which no measurement of its tables includes.
    pub fn set_letter_bytes(&self, bytes: u64) {
        if self.letter_bytes.swap(bytes, Relaxed) > bytes {
            self.is_full.store(false, Relaxed);
        }
    }

    /// The bytes beside its tables and dead letters that count against the quota.
    pub fn other_bytes(&self) -> u64 {
        self.system_bytes.load(Relaxed) + self.definition_bytes.load(Relaxed)
    }

    pub fn set_system_bytes(&self, bytes: u64) {
        self.system_bytes.store(bytes, Relaxed);
    }

    pub fn set_definition_bytes(&self, bytes: u64) {
        self.definition_bytes.store(bytes, Relaxed);
    }

    /// Adds `bytes` that `by` stores outside of tables to `counter`. Fails with 53100 if they do not fit.
    fn charge_other(&self, counter: &AtomicU64, by: Claimant, bytes: u64) -> Result<()> {
        let mut state = self.lock();
        let room = self.room(&state);
        if room >= UNMEASURED_BYTES_MIN {
            state.overdrafts.clear();
        }
        if self.is_set() && bytes > room && !state.overdrafts.entry(by).or_default().take(bytes) {
            return Err(state.limit.exceeded());
        }
        counter.fetch_add(bytes, Relaxed);
        Ok(())
    }

    /// Notes that a transaction has ended. Its bytes count until the next measurement, also after a rollback.
    fn end(&self, txn: TxnId) {
        if !self.is_set() {
            return;
        }
        let mut state = self.lock();
        if let Some(open) = state.open.remove(&txn) {
            self.written.fetch_add(open.bytes.load(Relaxed), Relaxed);
            state.changes += 1;
        } else if !state.unlisted.is_empty() {
            state.changes += 1;
        }
    }

    /// Notes that the statements numbered `from` and later are rolled back. Their bytes count until the next measurement.
    fn undo(&self, txn: TxnId, from: CommandNumber) {
        if !self.is_set() {
            return;
        }
        let mut state = self.lock();
        if let Some(open) = state.open.get_mut(&txn)
            && let Some(kept) = open.before.split_off(&from).into_values().min()
        {
            let undone = open.bytes.fetch_min(kept, Relaxed).saturating_sub(kept);
            self.written.fetch_add(undone, Relaxed);
            state.changes += 1;
        }
    }

    /// Estimates how many more bytes fit.
    fn room(&self, state: &State) -> u64 {
        let open: u64 = state.open.values().map(|own| own.bytes.load(Relaxed)).sum();
        let stored = state.measured.map_or(0, |own| {
            own.bytes + (self.written.load(Relaxed) - own.written)
        });
        let used = stored + open + self.letter_bytes() + self.other_bytes();
        state.limit.bytes_max.saturating_sub(used)
    }

    /// Whether the size must be measured before a request with `bytes` of rows is decided.
    fn is_stale(&self, bytes: u64, now_ns: u64) -> bool {
        let state = self.lock();
        let Some(last) = state.measured else {
            return true;
        };
        let (room, unmeasured) = (self.room(&state), self.written.load(Relaxed) - last.written);
        unmeasured > UNMEASURED_BYTES_MIN.max(room / ROOM_PARTS)
            || bytes > room && last.changes != state.changes
            || (bytes >= room || self.is_full.load(Relaxed))
                && now_ns > last.ended_ns + FULL_RECHECK_NS
    }

    /// Charges `bytes` for a write to `collection`, and returns what the write may add beyond them. Fails with 53100 if
    /// they do not fit.
    fn charge(
        self: &Arc<Quota>,
        by: Option<(TxnId, CommandNumber)>,
        collection: CollectionId,
        bytes: u64,
    ) -> Result<Allowance> {
        let mut state = self.lock();
        let is_free = !self.is_set() || state.limit.histories.contains(&collection);
        let room = if is_free { u64::MAX } else { self.room(&state) };
        let account = match by.filter(|_| self.is_set()) {
            Some((txn, command)) if bytes <= room => {
                let open = state.open.entry(txn).or_default();
                (open.before.entry(command)).or_insert(open.bytes.load(Relaxed));
                open.bytes.clone()
            }
            _ => self.written.clone(),
        };
        let allowance = Allowance {
            quota: self.clone(),
            limit: state.limit.clone(),
            room: AtomicU64::new(room),
            account,
        };
        allowance.take(bytes)?;
        state.changes += 1;
        Ok(allowance)
    }

    /// Fails with 53100 if `bytes` more do not fit. Charges nothing.
    fn check(&self, bytes: u64) -> Result<()> {
        let state = self.lock();
        if self.is_set() && bytes > self.room(&state) {
            return Err(state.limit.exceeded());
        }
        Ok(())
    }

    /// Includes a written collection in the measurements, if the catalog lacks it.
    fn note_unlisted(&self, collection: CollectionId) {
        let mut state = self.lock();
        if self.is_set() && !state.limit.collections.contains(&collection) {
            state.unlisted.insert(collection);
            state.changes += 1;
        }
    }
}

/// Returns the bytes that a new row counts as.
pub fn row_bytes(key: &[u8], row: &[u8]) -> u64 {
    (key.len() + row.len() + ROW_OVERHEAD_BYTES) as u64
}

/// If a request writes the rows of a user, returns their collections. The first one is charged.
fn collections_of(op: &Op) -> Option<&[CollectionId]> {
    let all = match op {
        Op::Write(batch) => std::slice::from_ref(&batch.collection),
        Op::Stage(staged) => std::slice::from_ref(&staged.collection),
        Op::Load(load) => std::slice::from_ref(&load.collection),
        Op::Run(run) => &run.collections[..],
        _ => return None,
    };
    (!all.first()?.is_system()).then_some(all)
}

/// The key and the encoded row of each new row that a request carries.
fn rows_of(op: &Op) -> impl Iterator<Item = (&[u8], &[u8])> {
    let (mut writes, mut staged, mut loaded) = (None, None, None);
    match op {
        Op::Write(own) => writes = Some(own.rows.iter()),
        Op::Stage(own) => staged = Some(own.rows.iter()),
        Op::Load(own) => loaded = Some(own.shards.iter()),
        _ => {}
    }
    let writes = writes
        .into_iter()
        .flatten()
        .filter_map(|own| match &own.action {
            RowAction::Insert { row, .. } | RowAction::Put { row } => {
                Some((&own.key[..], &row[..]))
            }
            RowAction::Rewrite(_) => None,
        });
    let staged = staged
        .into_iter()
        .flatten()
        .filter_map(|own| Some((&own.key[..], own.row.as_deref()?)));
    let loaded = loaded
        .into_iter()
        .flatten()
        .flat_map(|(_, rows)| rows.iter());
    writes
        .chain(staged)
        .chain(loaded.map(|own| (own.key, own.row)))
}

/// What a request writes.
struct Written {
    collection: CollectionId,
    /// The bytes of the new rows that it carries.
    bytes: u64,
    /// The bytes of the index entries of these rows.
    entry_bytes: u64,
    costs: Costs,
}

impl Written {
    /// `None` unless the request writes the rows of a user.
    fn by(op: &Op, indexes: &Indexes) -> Option<Written> {
        let collections = collections_of(op)?;
        let mut all = Written {
            collection: collections[0],
            bytes: 0,
            entry_bytes: 0,
            costs: indexes.costs(collections),
        };
        rows_of(op).for_each(|(key, row)| {
            all.bytes += row_bytes(key, row);
            all.entry_bytes += all.costs.entry_bytes(0, row);
        });
        Some(all)
    }
}

/// The size of an index in a report. That of an empty table counts as 0, because `TRUNCATE` builds one.
fn index_bytes(report: &SpaceReport, index: &Index) -> u64 {
    let has_rows = (report.rows.get(&index.collection)).is_some_and(|size| size.total() > 0);
    let size = report.indexes.get(&index.id).filter(|_| has_rows);
    size.map_or(0, |size| size.total())
}

/// The transaction of a write. No measurement sees staged rows, so an autocommit statement that has some counts as one too.
fn transaction_of(statement: &Statement, op: &Op) -> Option<TxnId> {
    match op {
        Op::Stage(staged) => Some(staged.txn),
        _ => statement.transaction_ref.as_ref().map(|own| own.txn),
    }
}

impl Dispatcher {
    /// Charges a request to the disk space of its table's owner. With `now_ns`, returns `None` and charges nothing if the
    /// disk must be measured first.
    fn charge_owner(
        &self,
        statement: &Statement,
        op: &mut Op,
        written: &Written,
        now_ns: Option<u64>,
    ) -> Option<Result<()>> {
        let Some(disk) = self.disk() else {
            return Some(Ok(()));
        };
        // The writes to a history are never refused, so those to its table pay for them.
        let has_history = written.costs.of(0).is_some_and(|own| own.has_history);
        let bytes = (written.bytes + written.entry_bytes) * (1 + u64::from(has_history));
        let target = Target::Rows(written.collection, statement.account.claimant().group());
        let Some((holder, account)) = disk.account(target, bytes, now_ns)? else {
            return Some(Ok(()));
        };
        Some(account.take(bytes).map(|()| {
            let is_large = bytes >= LARGE_WRITE_BYTES
                || written.entry_bytes > written.bytes
                || matches!(op, Op::Load(_));
            if let Some(txn) = transaction_of(statement, op).filter(|_| is_large) {
                disk.note_open(txn, holder, bytes);
            }
            metered::wrap(op, &(account as _), &written.costs);
        }))
    }

    /// Adds the rows of a request to what its transaction has written, for the indexes that are created before its commit.
    fn tally(&self, statement: &Statement, op: &mut Op) {
        let (Some(own), Some(&[table, ..])) = (&statement.transaction_ref, collections_of(op))
        else {
            return;
        };
        let tally = self.quota().indexes.tally(own.txn, table);
        tally.add(rows_of(op).map(|(_, row)| row));
        metered::wrap(op, &(tally as _), &Costs::default());
    }

    /// Whether a request can be sent as it is, or has been charged here for all that limits it. Most requests end here.
    pub(super) fn admits_at_once(&self, statement: &Statement, op: &mut Op) -> bool {
        let is_superuser = statement.account.claimant() == Claimant::Superuser;
        if !is_superuser {
            self.tally(statement, op);
        }
        if self.quota().is_set() || statement.account.write_meter().is_some() {
            return false;
        }
        is_superuser
            || Written::by(op, &self.quota().indexes).is_none_or(|written| {
                let now_ns = Some(self.runtime().now_ns());
                matches!(
                    self.charge_owner(statement, op, &written, now_ns),
                    Some(Ok(()))
                )
            })
    }

    fn disk(&self) -> Option<&Disk> {
        self.0.disk.get().map(Arc::as_ref).filter(|own| own.is_on())
    }

    /// Returns the account that pays for `bytes`, after a measurement if one is due. `None` if they are free.
    async fn account(
        &self,
        statement: &Statement,
        target: Target,
        bytes: u64,
    ) -> Result<Option<(Claimant, Arc<roles::Account>)>> {
        let (Target::Rows(_, by) | Target::Holder(by)) = target;
        let Some(disk) = self.disk().filter(|_| by != Claimant::Superuser) else {
            return Ok(None);
        };
        if let Some(known) = disk.account(target, bytes, Some(self.runtime().now_ns())) {
            return Ok(known);
        }
        self.measure_disk(statement).await?;
        Ok(disk.account(target, bytes, None).flatten())
    }

    /// Charges the owner of a collection for `bytes` that the server writes to it for `by`. Fails with 53100 if they do not fit.
    pub async fn admit_rows(
        &self,
        statement: &Statement,
        by: Claimant,
        collection: CollectionId,
        bytes: u64,
    ) -> Result<()> {
        let found = self
            .account(statement, Target::Rows(collection, by.group()), bytes)
            .await?;
        found.map_or(Ok(()), |(_, account)| account.take(bytes))
    }

    /// Charges `by` and the dispatcher's database for `bytes` in a system table. Fails with 53100 if they do not fit.
    pub async fn admit_system(
        &self,
        statement: &Statement,
        by: Claimant,
        bytes: u64,
    ) -> Result<()> {
        if let Some((_, account)) = self
            .account(statement, Target::Holder(by.group()), bytes)
            .await?
        {
            account.take_system(bytes)?;
        }
        self.admit_other(statement, &self.quota().system_bytes, by, bytes)
            .await
    }

    /// Charges the dispatcher's database for `bytes` more of definitions. Fails with 53100 if they do not fit.
    pub async fn admit_definitions(&self, statement: &Statement, bytes: u64) -> Result<()> {
        let (counter, by) = (&self.quota().definition_bytes, statement.account.claimant());
        self.admit_other(statement, counter, by, bytes).await
    }

    async fn admit_other(
        &self,
        statement: &Statement,
        counter: &AtomicU64,
        by: Claimant,
        bytes: u64,
    ) -> Result<()> {
        if !self.quota().is_set() {
            return Ok(());
        }
        if self.quota().is_stale(bytes, self.runtime().now_ns()) {
            self.measure(statement).await?;
        }
        self.quota().charge_other(counter, by.group(), bytes)
    }

    /// Charges a request to the owner of its table, to the budget of its login, and to the quota of the dispatcher's
    /// database. Fails with 53N01 or 53100 if its rows do not fit.
    pub(super) async fn admit(&self, statement: &Arc<Statement>, op: &mut Op) -> Result<()> {
        let Some(written) = Written::by(op, &self.quota().indexes) else {
            return Ok(());
        };
        let (collection, costs) = (written.collection, &written.costs);
        let (bytes, entry_bytes) = (written.bytes, written.entry_bytes);
        if statement.account.claimant() != Claimant::Superuser {
            let now_ns = self.runtime().now_ns();
            let mut charged = self.charge_owner(statement, op, &written, Some(now_ns));
            if charged.is_none() {
                self.measure_disk(statement).await?;
                charged = self.charge_owner(statement, op, &written, None);
            }
            charged.transpose()?;
        }
        let txn = transaction_of(statement, op);
        let meter = statement.account.write_meter();
        let command = statement.transaction_ref.as_ref().map(|own| own.command);
        let by = txn.map(|txn| (txn, command.unwrap_or(0)));
        let paid = meter.map(|meter| {
            Arc::new(budget::Writer {
                paid: self.0.payments.of(by, meter),
                is_inverted: costs.of(0).is_some_and(|own| own.is_inverted),
            })
        });
        if let Some(paid) = &paid {
            paid.take_indexed(bytes, entry_bytes)?;
            metered::wrap(op, &(paid.clone() as _), costs);
        }
        if !self.quota().is_set() {
            return Ok(());
        }
        if self
            .quota()
            .is_stale(bytes + entry_bytes, self.runtime().now_ns())
        {
            self.measure(statement).await?;
        }
        let allowance = self.quota().charge(by, collection, bytes + entry_bytes);
        let allowance = allowance
            .inspect_err(|_| paid.iter().for_each(|own| own.refund(bytes, entry_bytes)))?;
        metered::wrap(op, &(Arc::new(allowance) as _), costs);
        if txn.is_none() || matches!(op, Op::Stage(_)) {
            self.quota().note_unlisted(collection);
        }
        Ok(())
    }

    /// Gives the bytes that the statements numbered `from` and later have written back to the budget and the quota. Call it
    /// when they are rolled back.
    pub fn refund_writes(&self, txn: TxnId, from: CommandNumber) {
        self.0.payments.refund(txn, from);
        self.quota().undo(txn, from);
    }

    /// The bytes that a transaction has written, as the budget of its login counts them. It is 0 without a budget.
    pub fn written_bytes(&self, txn: TxnId) -> u64 {
        self.0.payments.total(txn)
    }

    /// Keeps the bytes that a transaction has written from being refunded. Call it before its rows are logged.
    pub fn settle_writes(&self, txn: TxnId) {
        self.0.payments.settle(txn);
    }

    /// Notes that a transaction has ended, and refunds what was not settled.
    pub fn end_writes(&self, txn: TxnId) {
        self.0.payments.refund(txn, 0);
        // First, so that no new index charges the transaction afterwards.
        self.quota().indexes.end(txn);
        self.quota().end(txn);
        self.disk().inspect(|disk| disk.end(txn));
    }

    /// Fails with 53100 once an index that `by` is building no longer fits. Run it beside the build: it never succeeds.
    pub async fn watch_index(
        &self,
        statement: &Statement,
        by: Claimant,
        index: &Index,
    ) -> Result<!> {
        let target = Target::Rows(index.collection, by.group());
        loop {
            let due_ns = self.runtime().now_ns() + BUILD_RECHECK_NS;
            self.runtime().sleep_until(due_ns).await;
            if let Some((_, account)) = self.account(statement, target, 0).await? {
                account.check(index_bytes(&self.measure_disk(statement).await?, index))?;
            }
            if self.quota().is_set() {
                let bytes = index_bytes(&self.measure(statement).await?, index);
                self.quota().check(bytes)?;
            }
        }
    }

    /// Charges a transaction of `by` for an index that it has built, and all open transactions for the entries that their rows
    /// will get in it. Fails with 53100 if these do not fit. Later writes pay for their entries themselves.
    pub async fn charge_index(
        &self,
        statement: &Arc<Statement>,
        (by, txn): (Claimant, TxnId),
        index: &Index,
    ) -> Result<()> {
        let (quota, table) = (self.quota(), index.collection);
        let found = self
            .account(statement, Target::Rows(table, by.group()), 0)
            .await?;
        let owner = found.zip(self.disk());
        if let Some(((holder, account), disk)) = &owner
            && disk.note_index(txn, *holder, index.id)
        {
            let bytes = index_bytes(&self.measure_disk(statement).await?, index);
            account.take(bytes)?;
            disk.note_open(txn, *holder, bytes);
        }
        if quota.is_set() {
            let bytes = index_bytes(&self.measure(statement).await?, index);
            let command = (statement.transaction_ref.as_ref()).map_or(0, |own| own.command);
            quota.charge(Some((txn, command)), table, bytes)?;
        }
        quota.indexes.add(txn, index, |writer, bytes| {
            if let Some(((holder, account), disk)) = &owner {
                account.take(bytes)?;
                disk.note_open(writer, *holder, bytes);
            }
            quota.charge(Some((writer, 0)), table, bytes).map(drop)
        })
    }

    /// Asks all cores for their sizes.
    async fn sizes(&self, statement: &Statement) -> Result<SpaceReport> {
        let statement = Arc::new(Statement {
            trace: None,
            schema_versions: [].into(),
            account: statement.account.clone(),
            transaction_ref: None,
            ..*statement
        });
        let mut report = SpaceReport::default();
        let mut take = |frame| match frame {
            Frame::Space(own) => {
                report.merge(*own);
                Ok(())
            }
            other => Err(unexpected(&other)),
        };
        let mut readers = Vec::new();
        for core in self.all_cores() {
            readers.push(self.send_within(core, &statement, Op::Space, None).await);
        }
        for reader in readers {
            self.drain(reader, &mut take).await?;
        }
        Ok(report)
    }

    /// Measures what each owner holds.
    async fn measure_disk(&self, statement: &Statement) -> Result<SpaceReport> {
        let begun = self
            .disk()
            .map(|disk| (disk, disk.begin_measuring(self.runtime().now_ns())));
        let report = self.sizes(statement).await?;
        if let Some((disk, begun)) = begun {
            disk.end_measuring(begun, &report, self.runtime().now_ns());
        }
        Ok(report)
    }

    /// Measures the size of the database, and gives it to its quota.
    async fn measure(&self, statement: &Statement) -> Result<SpaceReport> {
        let quota = self.quota();
        let (changes, written) = (quota.lock().changes, quota.written.load(Relaxed));
        let report = self.sizes(statement).await?;
        let mut state = quota.lock();
        if state.changes == changes {
            state.unlisted.retain(|id| report.rows.contains_key(id));
        }

        let (bytes, ended_ns) = (
            state.limit.size_in(&report, &state.unlisted),
            self.runtime().now_ns(),
        );
        if state.measured.is_none_or(|last| last.changes <= changes) {
            let last = state.measured.replace(Measured {
                bytes,
                written,
                changes,
                ended_ns,
            });
            quota
                .is_full
                .fetch_and(last.is_some_and(|last| last.bytes <= bytes), Relaxed);
        }
        Ok(report)
    }
}
