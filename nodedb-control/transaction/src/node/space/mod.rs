//! The sizes of stored objects, for the size functions and the view `ndb_space`.
//!
//! A statement that shows sizes measures them before it is planned (`execute::space`). A size reveals how many rows
//! exist, so a role sees it only if it may read all of them (S1).

mod budgets;
mod file_sets;
mod owners;
mod pace;
pub mod system_rows;
mod view;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::space::{Size, SpaceReport};
use nodedb_expr::catalog::{Counted, Fields};
use nodedb_types::access::{Authority, ObjectKind, Privilege};
use nodedb_types::{Collection, CollectionId, Failure, Index, Result, SqlState, Value};

use super::Node;
use super::statistics::hides_totals;
use crate::catalog::file_set::Entry;
use crate::catalog::{Snapshot, directory};

pub(super) use budgets::BudgetTable;
pub(super) use file_sets::FileSetTable;
pub use file_sets::{Copied, default_keep_seconds, needed_seconds};
pub use nodedb_dispatch::disk_quota::DiskSize;
pub use owners::divide_disk;
pub(super) use view::SpaceTable;
pub use view::log_readers;

/// The bytes that a role may add to the system tables while the disk is full. They come from the disk reserve.
const RESERVE_BYTES_PER_ROLE: usize = 1 << 20;
/// The bytes of bookkeeping that all roles together may add while the disk is full. The smallest default reserve has 16 MB.
const BOOKKEEPING_BYTES_MAX: usize = 3 << 20;
/// An estimate of what any statement adds, such as its row in the audit log.
const STATEMENT_BYTES: usize = 8 << 10;

/// What a node knows about its disk space.
#[derive(Default)]
pub struct State {
    /// The server sets it at startup.
    pub data_dir: OnceLock<PathBuf>,
    /// The server sets it at startup if that is a copy of the directory of a node of a cluster.
    pub copied: OnceLock<Copied>,
    /// The lock is held while this node of a cluster runs `VACUUM FULL`.
    pub vacuuming: futures::lock::Mutex<VacuumProgress>,
    pub vacuum_pace: pace::VacuumPace,
    pub system_rows: system_rows::SystemRows,
    vacuum_turns: Mutex<BTreeMap<Claimant, Arc<futures::lock::Mutex<()>>>>,
    reserve_used: Mutex<ReserveUsed>,
    latest: Mutex<Arc<Measurement>>,
}

/// The bytes that each role was charged since the disk became full. There are two accounts, so that a role's background
/// jobs cannot keep it from dropping a table.
#[derive(Default)]
struct ReserveUsed {
    statements: BTreeMap<Claimant, usize>,
    bookkeeping: BTreeMap<Claimant, usize>,
}

/// How far a node of a cluster has come with the requests for `VACUUM FULL`.
#[derive(Default)]
pub struct VacuumProgress {
    /// The timestamp of the last request that was carried out, if it is known.
    pub done: Option<i64>,
    /// The timestamp of the last request for which transactions have retained values.
    pub postponed: Option<i64>,
    /// The looks to skip before that request is tried again, and those skipped so far.
    pub looks_to_skip: u32,
    pub skipped_looks: u32,
}

/// The sizes of everything that a node stores.
#[derive(Default)]
pub struct Measurement {
    /// When the measuring began, in nanoseconds of the monotonic clock.
    pub begun_ns: u64,
    pub cores: SpaceReport,
    /// The allocated bytes of each file and folder in the data directory.
    pub files: BTreeMap<String, u64>,
    /// The folders in tablespaces whose files are not deleted.
    pub file_sets: Vec<Entry>,
}

impl State {
    /// Returns the lock that a claimant holds during `VACUUM FULL`. So it has one place in the queues of the cores (B2).
    pub fn vacuum_turn(&self, claimant: Claimant) -> Arc<futures::lock::Mutex<()>> {
        let mut turns = self
            .vacuum_turns
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        turns.entry(claimant).or_default().clone()
    }

    fn reserve_used(&self) -> MutexGuard<'_, ReserveUsed> {
        self.reserve_used
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Forgets the charges of [`charge_reserve`] and [`charge_bookkeeping`], because the disk has space again.
    pub(super) fn renew_reserve(&self) {
        *self.reserve_used() = ReserveUsed::default();
    }

    /// Keeps a measurement, unless a later one has finished first.
    pub fn publish(&self, measurement: Measurement) {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        if latest.begun_ns <= measurement.begun_ns {
            *latest = Arc::new(measurement);
        }
    }

    fn latest(&self) -> Arc<Measurement> {
        self.latest
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// On a full disk, charges a role for a statement that adds `bytes` to the system tables. `None` stands for any amount.
/// Fails with 53100 beyond the role's share, so that a superuser can still free the disk (B2).
pub fn charge_reserve(node: &Node, claimant: Claimant, bytes: Option<usize>) -> Result<()> {
    if claimant == Claimant::Superuser || node.counters.disk_full.load(Ordering::Relaxed) == 0 {
        return Ok(());
    }
    let mut all = node.space.reserve_used();
    let used = all.statements.entry(claimant.group()).or_default();
    let total = *used + STATEMENT_BYTES + bytes.unwrap_or(RESERVE_BYTES_PER_ROLE);
    if total > RESERVE_BYTES_PER_ROLE {
        return Err(Failure::new(SqlState::DiskFull, "the disk is full")
            .with_hint("Until there is space, only a superuser can run this statement."));
    }
    *used = total;
    Ok(())
}

/// On a full disk, charges a role for a write of `bytes` to the system tables that frees nothing, such as the row of a
/// schedule's run. Fails with 53100 beyond the role's share. Superusers have a share too, because their jobs recur (B2).
pub fn charge_bookkeeping(node: &Node, claimant: Claimant, bytes: usize) -> Result<()> {
    if node.counters.disk_full.load(Ordering::Relaxed) == 0 {
        return Ok(());
    }
    let (mut all, bytes) = (node.space.reserve_used(), STATEMENT_BYTES + bytes);
    let of_all: usize = all.bookkeeping.values().sum();
    let used = all.bookkeeping.entry(claimant.group()).or_default();
    if *used + bytes > RESERVE_BYTES_PER_ROLE || of_all + bytes > BOOKKEEPING_BYTES_MAX {
        return Err(Failure::new(SqlState::DiskFull, "the disk is full")
            .with_hint("Free some disk space, for example with DROP or TRUNCATE."));
    }
    *used += bytes;
    Ok(())
}

/// Whether a role may see the sizes of all objects in all databases, and those of the node's own files.
pub fn sees_all_sizes(who: &Authority) -> bool {
    who.reads_all_stats()
}

/// Whether a role may see the sizes of a table and its indexes. A partition follows the tables above it too.
fn sees_size_of(table: &Collection, catalog: &Snapshot, who: &Authority) -> bool {
    let tables = || std::iter::successors(Some(table), |own| Some(&**catalog.parent(own)?));
    let may_read = |own: &Collection| {
        own.access
            .allows(ObjectKind::Table, who)
            .has(Privilege::Select)
    };
    sees_all_sizes(who)
        || tables().any(may_read)
            && !tables().any(|own| own.policies.hold_for(&own.access, who) || own.masks_any(who))
}

impl Measurement {
    fn keys(&self, id: CollectionId) -> Size {
        self.cores.keys.get(&id).copied().unwrap_or_default()
    }

    /// The rows and the keys of a collection.
    fn collection(&self, id: CollectionId) -> Size {
        self.cores.collection(id)
    }

    fn primary_key(&self, table: &Collection) -> Size {
        if table.has_primary_key() {
            self.keys(table.id)
        } else {
            Size::default()
        }
    }

    /// The rows of a table. Hidden keys count as part of them.
    fn rows(&self, table: &Collection) -> Size {
        self.collection(table.id)
            .saturating_sub(self.primary_key(table))
    }

    fn history(&self, table: &Collection) -> Size {
        table
            .properties
            .versioning
            .iter()
            .map(|own| self.collection(own.history))
            .sum()
    }

    /// An index, with its counterpart on the history and the entries that enforce uniqueness.
    fn index(&self, index: &Index) -> Size {
        let ids = [index.id].into_iter().chain(index.properties.history);
        let pages = ids.filter_map(|id| self.cores.indexes.get(&id).copied());
        pages
            .chain(index.unique.map(|own| self.collection(own.entries)))
            .sum()
    }

    fn indexes(&self, table: &Collection, catalog: &Snapshot) -> Size {
        let others = catalog.indexes_of(table.id).map(|index| self.index(index));
        self.primary_key(table) + others.sum::<Size>()
    }

    fn database(&self, catalog: &Snapshot) -> Size {
        let tables = catalog.all_collections();
        tables
            .map(|own| self.rows(own) + self.history(own) + self.indexes(own, catalog))
            .sum()
    }
}

/// Returns the sizes of an object as [`Counted::Space`] describes them. `catalog` is the one that the reader sees.
pub(super) fn sizes(node: &Node, of: Counted<'_>, catalog: &Snapshot, who: &Authority) -> Fields {
    let (all, none) = (node.space.latest(), Size::default());
    let owns = |id| {
        catalog
            .database_by_id(id)
            .is_some_and(|own| own.access.is_owned_by(who))
    };
    let is_elsewhere = |id| catalog.directory().placement(id).state == directory::State::Elsewhere;
    let (relation, history, indexes) = match of {
        // Only its own group knows the size.
        Counted::Database(id) if is_elsewhere(id) => return Fields::new(),
        Counted::Database(id) if sees_all_sizes(who) || owns(id) => {
            let visible = |own: &Snapshot| (!hides_totals(who, own)).then(|| all.database(own));
            let size = match node.catalogs.get(id) {
                _ if id == catalog.database_id() => visible(catalog),
                other => other.map_or(Some(none), |own| visible(&own.load())),
            };
            let Some(size) = size else {
                return Fields::new();
            };
            let letters = node.catalogs.get(id).map(|own| own.quota.letter_bytes());
            (size + Size::on_disk(letters.unwrap_or(0)), none, none)
        }
        // Its rows are in its partitions.
        Counted::Table(table) | Counted::Index(table, _) if table.is_partitioned() => {
            (none, none, none)
        }
        Counted::Table(table) if sees_size_of(table, catalog, who) => (
            all.rows(table),
            all.history(table),
            all.indexes(table, catalog),
        ),
        Counted::Index(table, id) if sees_size_of(table, catalog, who) => {
            let index = catalog.indexes_of(table.id).find(|own| Some(own.id) == id);
            (
                index.map_or(all.primary_key(table), |own| all.index(own)),
                none,
                none,
            )
        }
        _ => return Fields::new(),
    };
    let fields = [
        ("relation", relation),
        ("table", relation + history),
        ("indexes", indexes),
    ];
    fields
        .map(|(name, size)| (name, Value::Int8(size.total() as i64)))
        .into()
}
