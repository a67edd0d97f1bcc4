//! The counters of `pg_stat_database`, `pg_stat_user_tables` and `pg_stat_user_indexes`, and [`statements`].
//!
//! Counters are atomics in memory, and begin at zero with each start. A worker finds those of a table in its own
//! [`Cache`], so counting takes no lock, except for an index other than the primary key.

pub mod statements;

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_expr::catalog::Fields;
use nodedb_types::access::Authority;
use nodedb_types::{Collection, CollectionId, DatabaseId, IndexId, Value};

use crate::catalog::{Catalogs, Snapshot};

/// Tables in a worker's cache. At the limit it is emptied.
const CACHED_MAX: usize = 4096;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the policies or masks of any table in a database restrict a role. Such a role sees no counts of examined rows,
/// because its statements can reach hidden rows without naming their table, as through a foreign key.
pub fn has_hidden_data(who: &Authority, catalog: &Snapshot) -> bool {
    let mut tables = catalog.all_collections();
    tables.any(|table| table.policies.hold_for(&table.access, who) || table.masks_any(who))
}

/// Whether a role must not see the totals of a database, because they count rows that policies hide from it (S1).
pub(super) fn hides_totals(who: &Authority, catalog: &Snapshot) -> bool {
    !who.reads_all_stats() && has_hidden_data(who, catalog)
}

/// An atomic counter for the statistics views.
#[derive(Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn add(&self, events: u64) {
        self.0.fetch_add(events, Ordering::Relaxed);
    }

    pub fn set(&self, events: u64) {
        self.0.store(events, Ordering::Relaxed);
    }

    /// Sets the counter to `events` unless it is higher already.
    pub fn raise(&self, events: u64) {
        self.0.fetch_max(events, Ordering::Relaxed);
    }

    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed) as i64
    }

    /// The value of a counter of microseconds, in milliseconds.
    pub(super) fn milliseconds(&self) -> Value {
        Value::Float8(self.get() as f64 / 1e3)
    }

    pub(super) fn value(&self) -> Value {
        self.get().into()
    }
}

/// Statistics counters for inserted, updated and deleted rows. Writes count even if their transaction does not commit.
#[derive(Default)]
pub struct Written {
    pub inserted: Counter,
    pub updated: Counter,
    pub deleted: Counter,
}

/// Statistics for `VACUUM` or for `ANALYZE` on one table: the number of runs, and the time of the last run.
#[derive(Default)]
pub struct Runs {
    count: Counter,
    last_us: AtomicI64,
}

impl Runs {
    pub fn add(&self, now_us: i64) {
        self.last_us.store(now_us, Ordering::Relaxed);
        self.count.add(1);
    }

    fn last(&self) -> Value {
        let last = Value::TimestampTz(self.last_us.load(Ordering::Relaxed));
        if self.count.get() > 0 {
            last
        } else {
            Value::Null
        }
    }
}

#[derive(Default)]
pub struct DatabaseCounters {
    pub commits: Counter,
    pub rollbacks: Counter,
    pub deadlocks: Counter,
    pub sessions: Counter,
    /// The rows that queries have returned to clients.
    pub returned: Counter,
    /// The time that the sessions of clients have lasted, in microseconds.
    pub session_us: Counter,
    pub active_us: Counter,
    pub idle_in_transaction_us: Counter,
    pub written: Written,
    /// By the id that a table was created with.
    tables: Mutex<HashMap<CollectionId, Arc<TableCounters>>>,
}

#[derive(Default)]
pub struct TableCounters {
    pub scans: Counter,
    pub key_lookups: Counter,
    index_scans: Mutex<BTreeMap<IndexId, u64>>,
    pub written: Written,
    /// The table's row count for the statistics views. Writes do not update it: the rows are counted again when a query
    /// asks for this statistic.
    pub rows: Counter,
    pub vacuums: Runs,
    pub analyses: Runs,
    pub automatic_analyses: Runs,
}

impl DatabaseCounters {
    /// Returns the counters of a table in `catalog`, creating them if needed. Whenever the number of tracked tables
    /// doubles, the counters of dropped tables are discarded.
    pub fn table(&self, table: &Collection, catalog: &Snapshot) -> Arc<TableCounters> {
        let mut tables = lock(&self.tables);
        if !tables.contains_key(&table.first_id()) && tables.len() == tables.capacity() {
            let known: std::collections::HashSet<_> = catalog
                .all_collections()
                .map(|own| own.first_id())
                .collect();
            // A worker may count for a table that is not committed yet.
            tables.retain(|id, counters| known.contains(id) || Arc::strong_count(counters) > 1);
            let kept = tables.len();
            tables.reserve(kept);
        }
        tables.entry(table.first_id()).or_default().clone()
    }

    /// The columns of `pg_stat_database`. Blocks and temporary files are not counted by database. Their columns are 0,
    /// because postgres_exporter skips a row in which they are NULL.
    pub(super) fn fields(&self, connected: usize, started_us: i64) -> Fields {
        vec![
            ("numbackends", Value::Int4(connected as i32)),
            ("xact_commit", self.commits.value()),
            ("xact_rollback", self.rollbacks.value()),
            ("blks_read", Value::Int8(0)),
            ("blks_hit", Value::Int8(0)),
            ("tup_returned", self.returned.value()),
            ("tup_fetched", self.returned.value()),
            ("tup_inserted", self.written.inserted.value()),
            ("tup_updated", self.written.updated.value()),
            ("tup_deleted", self.written.deleted.value()),
            ("conflicts", Value::Int8(0)),
            ("temp_files", Value::Int8(0)),
            ("temp_bytes", Value::Int8(0)),
            ("deadlocks", self.deadlocks.value()),
            ("blk_read_time", Value::Float8(0.0)),
            ("blk_write_time", Value::Float8(0.0)),
            ("session_time", self.session_us.milliseconds()),
            ("active_time", self.active_us.milliseconds()),
            (
                "idle_in_transaction_time",
                self.idle_in_transaction_us.milliseconds(),
            ),
            ("sessions", self.sessions.value()),
            ("stats_reset", Value::TimestampTz(started_us)),
        ]
    }
}

impl TableCounters {
    /// Counts a scan of an index. When an index is scanned for the first time, this also discards the counters of dropped
    /// indexes, for which `exists` returns false.
    pub fn scan_index(&self, index: IndexId, exists: impl Fn(IndexId) -> bool) {
        let mut scans = lock(&self.index_scans);
        if !scans.contains_key(&index) {
            scans.retain(|known, _| exists(*known));
        }
        *scans.entry(index).or_default() += 1;
    }

    /// Returns the columns of `pg_stat_user_indexes` for an index, or for the primary key if `index` is `None`.
    pub(super) fn index_fields(&self, index: Option<IndexId>) -> Fields {
        let scans = match index {
            Some(index) => lock(&self.index_scans).get(&index).map_or(0, |n| *n as i64),
            None => self.key_lookups.get(),
        };
        vec![("idx_scan", scans.into())]
    }

    /// The columns of `pg_stat_user_tables`.
    pub(super) fn fields(&self, has_index: bool) -> Fields {
        let index_scans = lock(&self.index_scans).values().sum::<u64>() as i64;
        vec![
            ("seq_scan", self.scans.value()),
            (
                "idx_scan",
                has_index
                    .then(|| index_scans + self.key_lookups.get())
                    .into(),
            ),
            ("n_tup_ins", self.written.inserted.value()),
            ("n_tup_upd", self.written.updated.value()),
            ("n_tup_del", self.written.deleted.value()),
            ("n_tup_hot_upd", Value::Int8(0)),
            ("n_live_tup", self.rows.value()),
            // Compaction removes old row versions, so none waits for `VACUUM`.
            ("n_dead_tup", Value::Int8(0)),
            ("last_vacuum", self.vacuums.last()),
            ("last_analyze", self.analyses.last()),
            ("last_autoanalyze", self.automatic_analyses.last()),
            ("vacuum_count", self.vacuums.count.value()),
            ("autovacuum_count", Value::Int8(0)),
            ("analyze_count", self.analyses.count.value()),
            ("autoanalyze_count", self.automatic_analyses.count.value()),
        ]
    }
}

/// The node's usage counters for databases, tables and statements, which the `pg_stat_*` views show.
#[derive(Default)]
pub struct Statistics {
    databases: Mutex<HashMap<DatabaseId, Arc<DatabaseCounters>>>,
    pub statements: statements::Statements,
}

impl Statistics {
    /// Returns the counters of a database, creating them if needed. Creating them also discards the counters of dropped
    /// databases.
    pub fn database(&self, id: DatabaseId, catalogs: &Catalogs) -> Arc<DatabaseCounters> {
        let mut databases = lock(&self.databases);
        if !databases.contains_key(&id) {
            databases.retain(|known, _| catalogs.get(*known).is_some());
        }
        databases.entry(id).or_default().clone()
    }
}

/// The counters of a table and of its database.
pub type TableAndDatabase = (Arc<TableCounters>, Arc<DatabaseCounters>);

/// A worker's cache of the table counters that it has used. The entry is `None` for a collection that is not a user table.
#[derive(Default)]
pub struct Cache(RefCell<HashMap<CollectionId, Option<TableAndDatabase>>>);

impl Cache {
    /// Calls `count` with the counters of a table and its database. On a cache miss, `find` looks them up.
    pub fn with(
        &self,
        id: CollectionId,
        find: impl FnOnce() -> Option<TableAndDatabase>,
        count: impl FnOnce(&TableCounters, &DatabaseCounters),
    ) {
        let mut cached = self.0.borrow_mut();
        if cached.len() >= CACHED_MAX {
            cached.clear();
        }
        if let Some((table, database)) = cached.entry(id).or_insert_with(find) {
            count(table, database);
        }
    }
}
