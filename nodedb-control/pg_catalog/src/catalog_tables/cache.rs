//! Keeps what was computed from one catalog snapshot: the rows of its larger tables, and the maps of its functions.
//!
//! The snapshot owns the cache, so nothing is ever invalidated. What a reader sees also depends on its rights, its
//! search path and its output settings, so each such combination has an entry. An entry is measured as it grows, and can be
//! evicted (B1).

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use arrow::array::RecordBatch;
use nodedb_bridge::budget::cache::Cached;
use nodedb_expr::catalog::CatalogCache;
use nodedb_types::access::Authority;
use nodedb_types::name::SearchPath;
use nodedb_types::text::Style;
use nodedb_types::{Result, budget};

use super::Snapshot;
use super::names::Maps;
use super::privilege::Relations;
use super::rows::Grouped;

/// The oldest entry makes room for a new one.
const READERS_MAX: usize = 8;

/// After this many lookups in one table, all its rows are computed and kept. A lookup still walks the list of objects, so
/// filtering kept rows is cheaper while the schema does not change.
const LOOKUPS_MAX: usize = 32;

/// Tables that depend on nothing but the snapshot and the reader, and grow with the number of objects.
const KEPT: &str = "columns key_column_usage pg_attrdef pg_attribute pg_class pg_constraint pg_depend pg_description \
    pg_index pg_indexes pg_inherits pg_opclass pg_operator pg_proc pg_rewrite pg_sequence pg_type table_constraints tables";

/// The entries of one snapshot, newest first.
#[derive(Default)]
struct Entries(Mutex<VecDeque<(Reader, Arc<Cached>)>>);

#[derive(PartialEq)]
struct Reader {
    who: Arc<Authority>,
    role: nodedb_types::RoleId,
    path: Arc<SearchPath>,
    /// The constants in definitions are printed in this style.
    style: Style,
    shows_stored_definitions: bool,
}

/// The cached catalog table rows and lookup maps for one combination of privileges and search path.
#[derive(Default)]
pub(super) struct Computed {
    tables: Mutex<HashMap<&'static str, RecordBatch>>,
    /// The number of lookups in each table whose rows are not kept yet.
    lookups: Mutex<HashMap<&'static str, usize>>,
    pub relations: OnceLock<Relations>,
    pub maps: Maps,
    pub grouped: Grouped,
    pub used: OnceLock<super::visibility::Used>,
    /// Where this is kept, if anywhere.
    home: Weak<Cached>,
}

impl Computed {
    /// Returns the cache of `pg_catalog` rows and lookup maps that were computed from this catalog snapshot. Each pair of
    /// role and search path has its own. If the snapshot does not support caching, returns a new, empty one.
    pub fn of(snapshot: &Snapshot) -> Arc<Computed> {
        let Some(cache) = snapshot
            .catalog
            .cache()
            .and_then(CatalogCache::get::<Entries>)
        else {
            return Arc::default();
        };
        let reader = Reader {
            who: snapshot.catalog.who(),
            role: snapshot.session.role,
            path: snapshot.session.inputs.path.clone(),
            style: snapshot.session.inputs.style.clone(),
            shows_stored_definitions: snapshot.session.shows_stored_definitions,
        };
        let mut all = cache.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.iter().find(|(own, _)| *own == reader);
        let home = known.map(|(_, home)| home.clone()).unwrap_or_else(|| {
            let new = Arc::<Cached>::default();
            all.truncate(READERS_MAX - 1);
            all.push_front((reader, new.clone()));
            new
        });
        drop(all);
        let new = || {
            Ok(Computed {
                home: Arc::downgrade(&home),
                ..Computed::default()
            })
        };
        home.get_or_try(new).unwrap_or_default()
    }

    /// Runs `make`, whose result the caller adds to this cache, and counts its memory.
    pub fn adding<T>(&self, make: impl FnOnce() -> T) -> T {
        let (made, bytes) = budget::measure(make);
        self.home.upgrade().inspect(|home| home.grow(bytes));
        made
    }

    /// Returns a part of this cache, which `make` computes at its first use.
    pub fn part<'a, T>(&self, part: &'a OnceLock<T>, make: impl FnOnce() -> T) -> &'a T {
        part.get_or_init(|| self.adding(make))
    }
}

/// Counts a lookup by key in a catalog table. Returns false if the reader should take all rows from the cache instead.
pub(super) fn admit_lookup(snapshot: &Snapshot, name: &'static str) -> bool {
    let computed = Computed::of(snapshot);
    let tables = computed
        .tables
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if tables.contains_key(name) {
        return false;
    }
    let mut lookups = computed
        .lookups
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    let count = lookups.entry(name).or_default();
    *count += 1;
    *count <= LOOKUPS_MAX
}

/// Returns the rows of a catalog table from the cache, or calls `compute` if they are not cached.
pub(super) fn rows(
    snapshot: &Snapshot,
    name: &'static str,
    compute: impl FnOnce() -> Result<RecordBatch>,
) -> Result<RecordBatch> {
    if name == super::postgis::REFERENCE_SYSTEMS {
        return super::postgis::all_reference_systems(compute);
    }
    if !KEPT.split_whitespace().any(|kept| kept == name) {
        return compute();
    }
    let computed = Computed::of(snapshot);
    let tables = || {
        computed
            .tables
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    };
    if let Some(known) = tables().get(name) {
        return Ok(known.clone());
    }
    let rows = computed.adding(compute)?;
    tables().insert(name, rows.clone());
    Ok(rows)
}
