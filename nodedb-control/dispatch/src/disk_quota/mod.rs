//! The quota of a database: the size from which it accepts only deletions.
//!
//! Every request to a core passes through the dispatcher of its database, so no kind of write avoids the quota. The use is
//! an estimate: the last measured size, the bytes written since, and those of open transactions.
//!
//! 1. A request is charged for the rows in it. Rows that a core computes are charged there ([`metered`]).
//! 2. The size is measured again before a request is refused, and when a part of the free room has been written. So
//!    deleted rows count no longer, and indexes count soon.
//!
//! A database without a quota pays one atomic load for each request. The same rows count against the [`budget`] of a login.

mod budget;
mod metered;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::plan::{CommandNumber, RowAction, RowWrite};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_bridge::space::SpaceReport;
use nodedb_types::{CollectionId, Failure, Index, IndexId, Result, SqlState, TxnId};

pub(super) use self::budget::Payments;
use self::metered::{Allowance, Payer};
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
    /// The tables with a `fulltext` or `gin` index. Budgets need them, so they are known without a quota too.
    inverted: BTreeSet<CollectionId>,
    /// Counts the events that can change the size.
    changes: u64,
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

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Relaxed)
    }

    /// Whether a table has a `fulltext` or `gin` index.
    pub fn is_inverted(&self, table: CollectionId) -> bool {
        self.lock().inverted.contains(&table)
    }

    /// Follows a new catalog of the database. `limit` is `None` if it has no quota. `inverted` has its tables with a
    /// `fulltext` or `gin` index.
    pub fn set(&self, limit: Option<Limit>, inverted: BTreeSet<CollectionId>) {
        let mut state = self.lock();
        self.is_set.store(limit.is_some(), Relaxed);
        if limit.is_none() {
            *state = State::default();
        }
        state.inverted = inverted;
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
        let used = stored + open + self.letter_bytes();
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

    /// Includes a written collection in the measurements, if the catalog lacks it.
    fn note_unlisted(&self, collection: CollectionId) {
        let mut state = self.lock();
        if self.is_set() && !state.limit.collections.contains(&collection) {
            state.unlisted.insert(collection);
            state.changes += 1;
        }
    }
}

fn row_bytes(key: &[u8], row: &[u8]) -> u64 {
    (key.len() + row.len() + ROW_OVERHEAD_BYTES) as u64
}

/// Returns the bytes that the new row of a write counts as. It is 0 if a core computes the row.
pub fn write_bytes(write: &RowWrite) -> u64 {
    match &write.action {
        RowAction::Insert { row, .. } | RowAction::Put { row } => row_bytes(&write.key, row),
        RowAction::Rewrite(_) => 0,
    }
}

/// If a request writes rows, returns their collection and the bytes of the new rows that it carries.
fn written_by(op: &Op) -> Option<(CollectionId, u64)> {
    Some(match op {
        Op::Write(batch) => (batch.collection, batch.rows.iter().map(write_bytes).sum()),
        Op::Stage(staged) => {
            let sizes = staged
                .rows
                .iter()
                .filter_map(|own| Some(row_bytes(&own.key, own.row.as_ref()?)));
            (staged.collection, sizes.sum())
        }
        Op::Load(load) => {
            let rows = load.shards.iter().flat_map(|(_, rows)| rows.iter());
            (
                load.collection,
                rows.map(|own| row_bytes(own.key, own.row)).sum(),
            )
        }
        Op::Run(run) => (*run.collections.first()?, 0),
        _ => return None,
    })
}

impl Dispatcher {
    /// Charges a request to the budget of its login, and to the quota of the dispatcher's database. Fails with 53N01 or
    /// 53100 if its rows do not fit.
    pub(super) async fn admit(&self, statement: &Arc<Statement>, op: &mut Op) -> Result<()> {
        let Some((collection, bytes)) = written_by(op).filter(|(id, _)| !id.is_system()) else {
            return Ok(());
        };
        // No measurement sees staged rows, so those of an autocommit statement count as a transaction too.
        let txn = match &*op {
            Op::Stage(staged) => Some(staged.txn),
            _ => statement.transaction_ref.as_ref().map(|own| own.txn),
        };
        let meter = statement.account.write_meter();
        let command = statement.transaction_ref.as_ref().map(|own| own.command);
        let by = txn.map(|txn| (txn, command.unwrap_or(0)));
        let paid = meter.map(|meter| {
            Arc::new(budget::Writer {
                paid: self.0.payments.of(by, meter),
                is_inverted: self.quota().is_inverted(collection),
            })
        });
        if let Some(paid) = &paid {
            paid.take(bytes)?;
            metered::wrap(op, &(paid.clone() as _));
        }
        if !self.quota().is_set() {
            return Ok(());
        }
        if self.quota().is_stale(bytes, self.runtime().now_ns()) {
            self.measure(statement).await?;
        }
        let allowance = self.quota().charge(by, collection, bytes);
        let allowance = allowance.inspect_err(|_| paid.iter().for_each(|own| own.refund(bytes)))?;
        metered::wrap(op, &(Arc::new(allowance) as _));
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
        self.quota().end(txn);
    }

    /// Charges a transaction for an index that it has built. Fails with 53100 if the index does not fit. That of an empty
    /// table always fits, because `TRUNCATE` builds one.
    pub async fn charge_index(
        &self,
        statement: &Arc<Statement>,
        txn: TxnId,
        index: &Index,
    ) -> Result<()> {
        if !self.quota().is_set() {
            return Ok(());
        }
        let report = self.measure(statement).await?;
        let has_rows = report
            .rows
            .get(&index.collection)
            .is_some_and(|size| size.total() > 0);
        let size = report.indexes.get(&index.id).filter(|_| has_rows);
        let command = statement
            .transaction_ref
            .as_ref()
            .map_or(0, |own| own.command);
        self.quota()
            .charge(
                Some((txn, command)),
                index.collection,
                size.map_or(0, |size| size.total()),
            )
            .map(drop)
    }

    /// Asks all cores for their sizes, and gives the size of the database to its quota.
    async fn measure(&self, statement: &Statement) -> Result<SpaceReport> {
        let statement = Arc::new(Statement {
            trace: None,
            schema_versions: [].into(),
            account: statement.account.clone(),
            transaction_ref: None,
            ..*statement
        });
        let quota = self.quota();
        let (changes, written) = (quota.lock().changes, quota.written.load(Relaxed));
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
