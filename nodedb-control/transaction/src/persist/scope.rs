//! Finds the databases whose catalogs a follower must read again.
//!
//! A follower remembers the commit and the owner of each row of the catalog ([`CatalogRows`]). After a schema change it
//! reads the keys and commits of the system tables that have changed, and compares them. The owners of the rows that differ
//! are the [`Scope`] of the next read. Other databases keep their catalogs, and so their cached plans.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_bridge::plan::Source;
use nodedb_types::{CollectionId, DatabaseId, NamespaceId, Result, Value};

use super::store;
use crate::catalog::{database, directory, system};
use crate::node::Worker;
use crate::node::cluster::{CatalogRows, RowOwner};

/// The system collections whose rows each belong to one database.
pub(super) const OF_DATABASES: [CollectionId; 8] = [
    system::COLLECTIONS,
    system::INDEXES,
    system::STREAMS,
    system::STREAM_OPTIONS,
    system::STREAM_HISTORY,
    system::SEQUENCES,
    system::OBJECTS,
    system::NAMESPACES,
];

/// The part of the catalog to read: all of it, or only the databases that have changed.
pub(super) enum Scope {
    All,
    Changed {
        /// Whether a role or the list of databases has changed.
        shared: bool,
        databases: BTreeSet<DatabaseId>,
        /// The keys of the catalog rows to read, by system collection. They cover all rows of the changed `databases`. If
        /// `shared` is set, they also cover the list of databases.
        keys: BTreeMap<CollectionId, Vec<Value>>,
    },
}

impl Scope {
    pub fn has_shared(&self) -> bool {
        !matches!(self, Scope::Changed { shared: false, .. })
    }

    pub fn has(&self, database: DatabaseId) -> bool {
        match self {
            Scope::All => true,
            Scope::Changed { databases, .. } => databases.contains(&database),
        }
    }

    /// Reads catalog rows from the system table `id`: all rows for `Scope::All`, and otherwise only the rows of the
    /// databases that have changed. `id` must be listed in [`OF_DATABASES`].
    pub async fn scan(&self, worker: &Worker, id: CollectionId) -> Result<Vec<Vec<Value>>> {
        store::read(worker, id, self.condition(worker, id)?, usize::MAX, None).await
    }

    /// Reads the rows of the system table `id` for the databases that this scope selects: all, or only the changed ones.
    /// Each row gets its commit timestamp as an extra last column.
    pub async fn scan_with_commits(
        &self,
        worker: &Worker,
        id: CollectionId,
    ) -> Result<Vec<Vec<Value>>> {
        store::read_with_commits(worker, id, self.condition(worker, id)?, usize::MAX).await
    }

    fn condition(&self, worker: &Worker, id: CollectionId) -> Result<Option<Source>> {
        let Scope::Changed { keys, .. } = self else {
            return Ok(None);
        };
        store::with_keys(worker, keys.get(&id).map_or(&[], Vec::as_slice)).map(Some)
    }
}

fn owner_of(id: CollectionId, row: &[Value]) -> Result<RowOwner> {
    let key = system::integer(&row[0])?;
    Ok(match id {
        system::COLLECTIONS | system::SEQUENCES => RowOwner::Database(database::of_row(row)?),
        system::INDEXES | system::STREAMS => {
            RowOwner::Row(system::COLLECTIONS, system::integer(&row[2])?)
        }
        system::STREAM_OPTIONS => RowOwner::Row(system::STREAMS, key),
        system::STREAM_HISTORY => RowOwner::Row(system::STREAMS, key >> 32),
        _ => RowOwner::Database(database::split_key(&row[0])?.0),
    })
}

/// The database of a row. `None` if the row is unknown, or is left from a dropped table or stream.
fn database_of(rows: &CatalogRows, id: CollectionId, key: i64) -> Option<DatabaseId> {
    match rows.get(&(id, key))?.1 {
        RowOwner::Database(database) => Some(database),
        RowOwner::Row(id, key) => database_of(rows, id, key),
    }
}

/// Whether this row is an entry of the list of databases, or of the directory.
fn is_database(id: CollectionId, key: i64) -> bool {
    id == system::NAMESPACES && (key as u32 == NamespaceId::DATABASE.0 || directory::is_entry(key))
}

/// Updates `rows`, a follower's overview of the catalog rows, and returns the part of the catalog that must be read again.
/// It reads only the system collections for which `has_changed` returns true. After a failure, `rows` must be discarded.
pub(super) async fn of_changes(
    worker: &Worker,
    rows: &mut CatalogRows,
    has_changed: impl Fn(CollectionId) -> bool,
) -> Result<Scope> {
    let (mut written, mut deleted) = (Vec::new(), Vec::new());
    for id in OF_DATABASES.into_iter().filter(|id| has_changed(*id)) {
        let known = rows.range((id, i64::MIN)..=(id, i64::MAX));
        let mut known: BTreeMap<i64, i64> = known.map(|((_, key), row)| (*key, row.0)).collect();
        let mut keys = Vec::new();
        for row in store::read_with_commits(worker, id, None, 1).await? {
            let (key, commit) = (system::integer(&row[0])?, system::integer(&row[1])?);
            if known.remove(&key) != Some(commit) {
                keys.push(Value::Int8(key));
            }
        }
        deleted.extend(known.into_keys().map(|key| (id, key)));
        let keys = Some(store::with_keys(worker, &keys)?);
        for mut row in store::read_with_commits(worker, id, keys, usize::MAX).await? {
            let commit = system::integer(&row.pop().unwrap_or(Value::Null))?;
            let key = system::integer(&row[0])?;
            written.push(((id, key), (commit, owner_of(id, &row)?)));
        }
    }
    let mut changed: Vec<_> = written.iter().map(|(place, _)| *place).collect();
    changed.extend(&deleted);
    // A deleted row has an owner only before the change, and a new row only after it.
    let owners = |rows: &CatalogRows| -> BTreeSet<DatabaseId> {
        let owners = changed.iter().map(|(id, key)| database_of(rows, *id, *key));
        owners.flatten().collect()
    };
    let mut databases = owners(rows);
    for place in &deleted {
        rows.remove(place);
    }
    rows.extend(written);
    databases.extend(owners(rows));
    let shared =
        has_changed(system::ROLES) || changed.iter().any(|(id, key)| is_database(*id, *key));
    let mut keys: BTreeMap<CollectionId, Vec<Value>> = BTreeMap::new();
    for &(id, key) in rows.keys() {
        let is_read = if is_database(id, key) {
            shared
        } else {
            database_of(rows, id, key).is_some_and(|of| databases.contains(&of))
        };
        if is_read {
            keys.entry(id).or_default().push(Value::Int8(key));
        }
    }
    Ok(Scope::Changed {
        shared,
        databases,
        keys,
    })
}
