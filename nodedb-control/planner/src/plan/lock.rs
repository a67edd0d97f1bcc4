//! A query whose rows are locked.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use nodedb_bridge::plan::{Expected, Lock, LockRow, LockWaiting};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::rel::Query;
use nodedb_types::{Collection, CollectionId, Failure, Result, Value};

use super::lazy::LazyQuery;
use super::write::Identity;
use super::{GetPlan, Plan};

/// A table whose rows are locked by `SELECT … FOR UPDATE` or a similar query.
#[derive(Clone)]
pub struct LockTarget {
    pub collection: Arc<Collection>,
    /// For a partitioned table, maps the OID of each partition to its collection.
    pub partitions: BTreeMap<i64, CollectionId>,
    /// The position of the first output column that identifies this table's row. A locking query returns such extra columns
    /// for each table whose rows it locks.
    pub first: usize,
    pub lock: Lock,
    pub waiting: LockWaiting,
}

/// The plan of a locking query such as `SELECT … FOR UPDATE`. It reads rows, locks them in order, and returns the locked
/// rows after applying `offset` and `limit`.
pub struct LockPlan {
    pub query: Arc<Query>,
    /// Set if the query only reads one row by its primary key. This plan returns just the columns that the client selected.
    pub by_key: Option<GetPlan>,
    /// The plan that reads the first [`LockPlan::first_read`] rows, if it was made ahead.
    pub first: Cell<Option<Plan>>,
    pub parameters: Vec<Value>,
    pub environment: Environment,
    pub limit: Option<u64>,
    pub offset: u64,
    pub shown: usize,
    pub targets: Vec<LockTarget>,
    /// Set if the query has other effects than its locks, which must not run for rows that are read ahead or read again.
    pub lazy: Cell<Option<Box<LazyQuery>>>,
    /// For `SKIP LOCKED`: how many rows this execution reads beyond its limit, and the source of that number.
    pub read_ahead: Option<(u64, Arc<ReadAhead>)>,
}

/// Predicts how many rows a query with `SKIP LOCKED` must read beyond its limit, because other workers of a queue hold the
/// first ones. It follows the recent maximum of the rows that the query has skipped.
#[derive(Default)]
pub struct ReadAhead {
    skipped: AtomicU64,
    /// Set once the query's statement is known to do more than write the row that it locks.
    needs_own_lock: AtomicBool,
}

impl ReadAhead {
    const ROWS_MIN: u64 = 2;
    const ROWS_MAX: u64 = 256;
    /// The prediction falls by one row in this many executions.
    const EXECUTIONS_PER_ROW: u64 = 16;

    /// Returns the number of extra rows to read.
    pub fn rows(&self) -> u64 {
        Self::ROWS_MIN + self.skipped.load(Relaxed) / Self::EXECUTIONS_PER_ROW
    }

    /// Records how many rows an execution has skipped.
    pub fn record(&self, skipped: u64) {
        let needed = skipped.min(Self::ROWS_MAX) * Self::EXECUTIONS_PER_ROW;
        let earlier = self.skipped.load(Relaxed).saturating_sub(1);
        self.skipped.store(needed.max(earlier), Relaxed);
    }

    /// Whether the lock of the first row should be sent with the statement's write. That row has been free recently.
    pub fn locks_with_write(&self) -> bool {
        self.skipped.load(Relaxed) == 0 && !self.needs_own_lock.load(Relaxed)
    }

    /// Records that the statement's write cannot be sent with the lock.
    pub fn note_own_lock(&self) {
        self.needs_own_lock.store(true, Relaxed);
    }
}

impl LockPlan {
    /// Returns how many rows the query has to lock, or `None` for all of its rows.
    pub fn wanted(&self) -> Option<u64> {
        self.limit.map(|limit| limit.saturating_add(self.offset))
    }

    /// Returns how many rows a locking query should read at first, or `None` for all. With `SKIP LOCKED` these are more
    /// than it has to lock, because other transactions may have locked some rows.
    pub fn first_read(&self) -> Option<u64> {
        let ahead = self.read_ahead.as_ref().map_or(0, |(rows, _)| *rows);
        Some(self.wanted()?.saturating_add(ahead))
    }

    /// Removes the extra columns that were read only to lock the rows, and returns the columns that the client selected.
    pub fn shown(&self, batch: &RecordBatch) -> Result<RecordBatch> {
        let columns: Vec<usize> = (0..self.shown).collect();
        batch
            .project(&columns)
            .map_err(nodedb_expr::batch::arrow_failure)
    }
}

impl LockTarget {
    /// Returns the ids of the locked table and of its partitions.
    pub fn collections(&self) -> impl Iterator<Item = CollectionId> {
        std::iter::once(self.collection.id).chain(self.partitions.values().copied())
    }

    /// Groups the given rows of a batch by the table or partition that stores them.
    pub fn by_collection(
        &self,
        batch: &RecordBatch,
        rows: impl IntoIterator<Item = usize>,
    ) -> BTreeMap<CollectionId, Vec<usize>> {
        let oids = self
            .collection
            .is_partitioned()
            .then(|| batch.column(self.first + 4).as_primitive::<Int64Type>());
        let mut all = BTreeMap::<_, Vec<_>>::new();
        for row in rows {
            let collection =
                oids.map_or(self.collection.id, |oids| self.partitions[&oids.value(row)]);
            all.entry(collection).or_default().push(row);
        }
        all
    }

    /// Returns lock requests for the given rows of a batch, each with the row version that was read.
    pub fn rows(&self, batch: &RecordBatch, rows: &[usize]) -> Result<Vec<LockRow>> {
        let columns: Vec<usize> = (self.first..self.first + 4).collect();
        let identity = batch
            .project(&columns)
            .map_err(nodedb_expr::batch::arrow_failure)?;
        let identity = Identity::of(&identity)?;
        let row = |at| {
            let staged = identity.staged(at, None)?;
            match staged.expected {
                Expected::Version { surrogate, version } => Ok(LockRow {
                    shard: staged.shard,
                    key: staged.key,
                    read: Some((surrogate, version)),
                }),
                Expected::Absent => Err(Failure::internal("a row without an identity")),
            }
        };
        rows.iter().copied().map(row).collect()
    }
}
