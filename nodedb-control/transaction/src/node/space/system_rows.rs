//! What clients have left in the system tables, by database and role (B2).
//!
//! All databases share these tables, so no core knows whose rows they hold. The counts are kept here:
//!
//! 1. [`admit`] checks a new row against the quota of its database and the disk space of its role, and adds it.
//! 2. `persist::census` reads a table and replaces its counts: after a start, when an eighth of its rows has changed, and
//!    after a refusal. So rows that were rolled back, replaced or deleted count no longer.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::Claimant;
use nodedb_types::{CollectionId, DatabaseId, Result};

use crate::catalog::system::{
    AUDIT, GROUP_POSITIONS, REPLIES, SCHEDULE_RUNS, STREAM_HISTORY, SYNC,
};
use crate::node::Worker;

/// The system tables that can grow while the catalog does not. Consumers count their dead letters themselves.
pub const TABLES: [CollectionId; 6] = [
    REPLIES,
    AUDIT,
    SYNC,
    SCHEDULE_RUNS,
    GROUP_POSITIONS,
    STREAM_HISTORY,
];
/// What a stored row counts beside its data, in bytes.
pub const ROW_BYTES: usize = 128;
/// A table is read again when the number of its rows divided by this has changed.
const RECOUNT_PARTS: u64 = 8;

/// The bytes of one table's rows. Those of a database that no longer exists have none.
pub type Counts = BTreeMap<(Option<DatabaseId>, Claimant), u64>;

#[derive(Default)]
struct Table {
    /// The number of rows that the last census has read, and their bytes.
    counted: Option<(u64, Counts)>,
    /// What was added before the running census began, and since then.
    added: [Counts; 2],
}

#[derive(Default)]
pub struct SystemRows {
    tables: Mutex<[Table; TABLES.len()]>,
    /// The rows of each table that were written or deleted since its last census began.
    changed: [AtomicU64; TABLES.len()],
    was_refused: AtomicBool,
}

fn position(table: CollectionId) -> Option<usize> {
    TABLES.iter().position(|own| *own == table)
}

impl SystemRows {
    fn lock(&self) -> MutexGuard<'_, [Table; TABLES.len()]> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes a write of `rows` rows to any system table.
    pub fn note_write(&self, table: CollectionId, rows: usize) {
        if let Some(at) = position(table) {
            self.changed[at].fetch_add(rows as u64, Relaxed);
        }
    }

    /// Returns the tables that need a census.
    pub fn due(&self) -> Vec<CollectionId> {
        let (tables, was_refused) = (self.lock(), self.was_refused.swap(false, Relaxed));
        let is_due = |at: &usize| {
            let changed = self.changed[*at].load(Relaxed);
            let is_worn =
                |rows: u64| changed > 0 && (was_refused || changed > rows / RECOUNT_PARTS);
            let has_failed = !tables[*at].added[0].is_empty();
            has_failed
                || tables[*at]
                    .counted
                    .as_ref()
                    .is_none_or(|(rows, _)| is_worn(*rows))
        };
        (0..TABLES.len())
            .filter(is_due)
            .map(|at| TABLES[at])
            .collect()
    }

    pub fn begin_census(&self, table: CollectionId) {
        if let Some(at) = position(table) {
            self.changed[at].store(0, Relaxed);
            let [earlier, later] = &mut self.lock()[at].added;
            for (of, bytes) in std::mem::take(later) {
                *earlier.entry(of).or_default() += bytes;
            }
        }
    }

    pub fn end_census(&self, table: CollectionId, rows: u64, counts: Counts) {
        if let Some(at) = position(table) {
            let own = &mut self.lock()[at];
            own.counted = Some((rows, counts));
            own.added[0].clear();
        }
    }

    fn sums<K: Ord>(&self, key: impl Fn(Option<DatabaseId>, Claimant) -> K) -> BTreeMap<K, u64> {
        let mut sums = BTreeMap::<K, u64>::new();
        for table in self.lock().iter() {
            let counted = table.counted.iter().map(|(_, counts)| counts);
            for ((database, holder), bytes) in counted.chain(&table.added).flatten() {
                *sums.entry(key(*database, *holder)).or_default() += bytes;
            }
        }
        sums
    }

    pub fn by_holder(&self) -> BTreeMap<Claimant, u64> {
        self.sums(|_, holder| holder)
    }

    pub fn by_database(&self) -> BTreeMap<Option<DatabaseId>, u64> {
        self.sums(|database, _| database)
    }
}

/// Counts `bytes` that `by` is about to add to `table` in the worker's database. Fails with 53100 if they do not fit.
pub fn admit(
    worker: &Worker,
    by: Claimant,
    table: CollectionId,
    bytes: usize,
) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let (node, dispatcher) = (&worker.node, &worker.dispatcher);
        let is_limited = by != Claimant::Superuser || dispatcher.quota().is_set();
        let Some(at) = position(table).filter(|_| is_limited) else {
            return Ok(());
        };
        let (rows, statement) = (
            &node.space.system_rows,
            worker.system_statement(node.clock.now()),
        );
        let admitted = dispatcher.admit_system(&statement, by, bytes as u64).await;
        admitted.inspect_err(|_| rows.was_refused.store(true, Relaxed))?;
        // The row may never be written, and the next census must correct that too.
        rows.note_write(table, 1);
        let of = (Some(worker.database()), by.group());
        *rows.lock()[at].added[1].entry(of).or_default() += bytes as u64;
        Ok(())
    })
}
