//! The planner's statistics of tables: a row count that writes keep up to date, and the summary of a random sample.
//!
//! Statistics are shared by all threads, are kept only in memory, and never affect a result. A planner reaches them only
//! through the [`ScanStatistics`] of a scan, which the binder restricts if rows are hidden from the statement's role (S1).

mod column;
mod sample;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, PoisonError, RwLock};

use nodedb_types::CollectionId;

pub use column::ColumnStatistics;
pub use sample::{SAMPLE_ROWS, Sample, Sampler};

/// A table is sampled automatically only if it has at least this many rows. So the plans of smaller tables do not
/// depend on when a background job has run.
pub const SAMPLED_ROWS_MIN: u64 = 1000;
/// Most bytes of frequent values and histograms on a node. Later samples keep only null fractions and distinct counts.
const VALUE_BYTES_MAX: usize = 64 << 20;
/// A sample is ignored once its table has this many times as many rows.
const GROWTH_MAX: u64 = 16;
const NOT_COUNTED: i64 = i64::MIN;

/// The effect of some writes on a table's statistics.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Changes {
    /// The number of inserted rows minus the number of deleted rows.
    pub added: i64,
    /// The number of inserted, updated and deleted rows.
    pub written: u64,
}

/// The row count and the latest sample of one table.
pub struct TableStatistics {
    pub table: CollectionId,
    /// The last count, minus the value of `added` at that time.
    base: AtomicI64,
    /// The sums of all committed [`Changes`].
    added: AtomicI64,
    written: AtomicU64,
    /// The rows that open transactions have added.
    uncommitted: AtomicI64,
    /// The value of `written` when the table was last analyzed.
    analyzed: AtomicU64,
    is_used: AtomicBool,
    sample: RwLock<Option<Arc<Sample>>>,
    samples_taken: AtomicU64,
}

impl TableStatistics {
    pub fn new(table: CollectionId) -> Arc<TableStatistics> {
        Arc::new(TableStatistics {
            table,
            base: AtomicI64::new(NOT_COUNTED),
            added: AtomicI64::new(0),
            written: AtomicU64::new(0),
            uncommitted: AtomicI64::new(0),
            analyzed: AtomicU64::new(0),
            is_used: AtomicBool::new(false),
            sample: RwLock::new(None),
            samples_taken: AtomicU64::new(0),
        })
    }

    /// Estimates the number of committed rows. Returns `None` if the table has not been counted yet.
    pub fn committed_rows(&self) -> Option<u64> {
        let base = self.base.load(Relaxed);
        (base != NOT_COUNTED).then(|| (base + self.added.load(Relaxed)).max(0) as u64)
    }

    /// Estimates the number of rows, including those that open transactions have inserted. Returns `None` if the table
    /// has not been counted yet.
    pub fn rows(&self) -> Option<u64> {
        Some(self.committed_rows()? + self.uncommitted.load(Relaxed).max(0) as u64)
    }

    /// Records committed writes.
    pub fn add(&self, changes: Changes) {
        self.added.fetch_add(changes.added, Relaxed);
        self.written.fetch_add(changes.written, Relaxed);
    }

    /// Returns the sum of all committed writes that were recorded.
    pub fn changes(&self) -> Changes {
        Changes {
            added: self.added.load(Relaxed),
            written: self.written.load(Relaxed),
        }
    }

    /// Stores a count of the committed rows. `seen` is the value of [`TableStatistics::changes`] when the count began.
    pub fn set_count(&self, rows: u64, seen: Changes) {
        self.base.store(rows as i64 - seen.added, Relaxed);
    }

    /// Records that the statistics reflect the writes in `seen`, an earlier value of [`TableStatistics::changes`].
    pub fn set_analyzed(&self, seen: Changes) {
        self.analyzed.store(seen.written, Relaxed);
    }

    /// Whether a fifth of the rows, and at least [`SAMPLED_ROWS_MIN`], were written since the table was last analyzed.
    pub fn is_stale(&self) -> bool {
        let (written, analyzed) = (self.written.load(Relaxed), self.analyzed.load(Relaxed));
        let enough = SAMPLED_ROWS_MIN.max(self.committed_rows().unwrap_or(0) / 5);
        written.saturating_sub(analyzed) >= enough
    }

    /// Records that a statement has wanted these statistics, so that the background job checks them.
    pub fn note_use(&self) {
        if !self.is_used.load(Relaxed) {
            self.is_used.store(true, Relaxed);
        }
    }

    /// Returns whether [`TableStatistics::note_use`] was called since the last call of this method.
    pub fn take_use(&self) -> bool {
        self.is_used.load(Relaxed) && self.is_used.swap(false, Relaxed)
    }

    pub fn sample(&self) -> Option<Arc<Sample>> {
        let sample = self.sample.read();
        sample.unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn set_sample(&self, sample: Option<Sample>) {
        *self.sample.write().unwrap_or_else(PoisonError::into_inner) = sample.map(Arc::new);
        self.samples_taken.fetch_add(1, Relaxed);
    }

    /// The number of calls of [`TableStatistics::set_sample`]. A cached plan is outdated when this number changes.
    pub fn samples_taken(&self) -> u64 {
        self.samples_taken.load(Relaxed)
    }
}

/// What the statement's role may learn about a table.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Visible {
    Nothing,
    RowCount,
    Values,
}

/// The statistics that the planner may use for one scan.
#[derive(Clone)]
pub struct ScanStatistics {
    table: Arc<TableStatistics>,
    visible: Visible,
    /// Whether every write of the table is recorded.
    is_tracked: bool,
}

/// Equal subqueries are recognized by their debug text, so it must not show numbers that change.
impl fmt::Debug for ScanStatistics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScanStatistics")
    }
}

impl ScanStatistics {
    /// Gives access to all statistics of a table. `is_tracked` says that every write of the table is recorded in them.
    pub fn new(table: Arc<TableStatistics>, is_tracked: bool) -> ScanStatistics {
        ScanStatistics {
            table,
            visible: Visible::Values,
            is_tracked,
        }
    }

    /// Removes the access to the sample, which leaves the row count.
    pub fn without_values(mut self) -> ScanStatistics {
        self.visible = self.visible.min(Visible::RowCount);
        self
    }

    /// Removes the access to the sample and the row count, for a table that has hidden rows.
    pub fn hidden(mut self) -> ScanStatistics {
        self.visible = Visible::Nothing;
        self
    }

    /// For a table that has hidden rows, returns its row count rounded up to a power of 4, and at least 64. The result must
    /// not affect anything that `EXPLAIN` shows.
    pub fn hidden_magnitude(&self) -> Option<u64> {
        let rows = self
            .table
            .rows()
            .filter(|_| self.visible == Visible::Nothing)?;
        Some(4u64.pow(rows.max(16).ilog(4) + 1))
    }

    /// Estimates the table's number of rows. Returns `None` if the table has hidden rows or has not been counted yet.
    pub fn rows(&self) -> Option<u64> {
        self.table.note_use();
        self.table
            .rows()
            .filter(|_| self.visible > Visible::Nothing)
    }

    /// Whether the table must be counted before [`ScanStatistics::rows`] is useful.
    pub fn needs_count(&self) -> bool {
        !self.is_tracked || self.table.committed_rows().is_none()
    }

    /// Stores the result of `count`, which counts the committed rows of the table with the given id. A count of `None`
    /// changes nothing.
    pub async fn recount(&self, count: impl AsyncFnOnce(CollectionId) -> Option<u64>) {
        let seen = self.table.changes();
        if let Some(rows) = count(self.table.table).await {
            self.table.set_count(rows, seen);
        }
    }

    /// Returns the table's sample, unless the role may not read it or the table has outgrown it.
    pub fn sample(&self) -> Option<Arc<Sample>> {
        let rows = self.rows().filter(|_| self.visible == Visible::Values)?;
        let is_useful = |own: &Arc<Sample>| rows <= own.table_rows * GROWTH_MAX + SAMPLED_ROWS_MIN;
        self.table.sample().filter(is_useful)
    }

    /// Returns a value that changes when the table gets a new sample, or when a sampled table grows or shrinks about
    /// fourfold. A cached plan is made again then.
    pub fn version(&self) -> (u64, u32) {
        match (self.rows(), self.table.samples_taken()) {
            (Some(rows), taken @ 1..) => (taken, rows.max(SAMPLED_ROWS_MIN).ilog2() / 2),
            _ => (0, 0),
        }
    }
}

/// The writes of one open transaction. Its new rows count for the planner at once. Dropping this value removes them again.
#[derive(Default)]
pub struct UncommittedChanges(BTreeMap<CollectionId, (Arc<TableStatistics>, Changes)>);

impl UncommittedChanges {
    pub fn add(&mut self, table: Arc<TableStatistics>, changes: Changes) {
        let entry = self.0.entry(table.table);
        let (table, sum) = entry.or_insert((table, Changes::default()));
        // Other transactions still see the rows that this one has deleted.
        let more = (sum.added + changes.added).max(0) - sum.added.max(0);
        table.uncommitted.fetch_add(more, Relaxed);
        sum.added += changes.added;
        sum.written += changes.written;
    }

    /// Records the writes as committed.
    pub fn commit(self) {
        self.0.values().for_each(|(table, sum)| table.add(*sum));
    }
}

impl Drop for UncommittedChanges {
    fn drop(&mut self) {
        for (table, sum) in self.0.values() {
            table.uncommitted.fetch_sub(sum.added.max(0), Relaxed);
        }
    }
}

/// The statistics of all tables that a node has used since its start.
#[derive(Default)]
pub struct NodeStatistics {
    tables: RwLock<BTreeMap<CollectionId, Arc<TableStatistics>>>,
    /// The bytes of the values in all samples.
    value_bytes: Arc<AtomicUsize>,
}

impl NodeStatistics {
    /// Returns the statistics of a table, creating them if needed.
    pub fn of(&self, table: CollectionId) -> Arc<TableStatistics> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = tables.get(&table) {
            return known.clone();
        }
        drop(tables);
        let mut tables = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        let entry = tables.entry(table);
        entry.or_insert_with(|| TableStatistics::new(table)).clone()
    }

    pub fn all(&self) -> Vec<Arc<TableStatistics>> {
        let tables = self.tables.read().unwrap_or_else(PoisonError::into_inner);
        tables.values().cloned().collect()
    }

    /// Discards the statistics of a table that is in no committed catalog. They stay while a plan or a transaction
    /// holds them, because the table may be new.
    pub fn forget(&self, table: Arc<TableStatistics>) {
        table.set_sample(None);
        let mut tables = self.tables.write().unwrap_or_else(PoisonError::into_inner);
        if Arc::strong_count(&table) == 2 {
            tables.remove(&table.table);
        }
    }
}
