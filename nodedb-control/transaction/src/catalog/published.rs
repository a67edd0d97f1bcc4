//! The newest catalog of each database.
//!
//! All changes pass one lock. A change of a role or of the list of databases reaches every catalog before it is released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use nodedb_types::{DatabaseId, IndexId};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::Snapshot;
use super::directory::State;
use nodedb_dispatch::disk_quota::{Disk, Limit, Quota};

/// The newest catalog snapshot of one database.
#[derive(Debug)]
pub struct Published {
    pub database: DatabaseId,
    pub quota: Arc<Quota>,
    newest: RwLock<Arc<Snapshot>>,
    version: AtomicU64,
    changed: Notify,
}

impl Published {
    fn new(snapshot: Snapshot) -> Arc<Published> {
        let quota = Arc::new(Quota::default());
        set_quota(&quota, &snapshot);
        Arc::new(Published {
            quota,
            database: snapshot.database_id(),
            version: AtomicU64::new(snapshot.version()),
            newest: RwLock::new(Arc::new(snapshot)),
            changed: Notify::new(),
        })
    }

    pub fn load(&self) -> Arc<Snapshot> {
        self.newest
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns the version of the newest catalog snapshot, without loading the snapshot.
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Returns a future that completes at the first change of this database's catalog after the call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    fn store(&self, snapshot: Snapshot) {
        set_quota(&self.quota, &snapshot);
        let mut newest = self.newest.write().unwrap_or_else(PoisonError::into_inner);
        self.version.store(snapshot.version(), Ordering::Release);
        *newest = Arc::new(snapshot);
        drop(newest);
        self.changed.notify_waiters();
    }
}

/// Returns the quota of a catalog's database, if it has one.
fn limit_of(catalog: &Snapshot) -> Option<Limit> {
    let database = catalog.database();
    let mut limit = Limit {
        bytes_max: database.bytes_max?,
        database: database.name.to_string(),
        ..Limit::default()
    };
    for table in catalog.all_collections() {
        limit.collections.insert(table.id);
        limit
            .histories
            .extend(table.properties.versioning.iter().map(|own| own.history));
    }
    limit.collections.extend(&limit.histories);
    for index in catalog.all_indexes() {
        limit
            .indexes
            .extend([index.id].into_iter().chain(index.properties.history));
        limit
            .collections
            .extend(index.unique.map(|own| own.entries));
    }
    Some(limit)
}

fn set_quota(quota: &Quota, catalog: &Snapshot) {
    quota.set(
        limit_of(catalog),
        catalog.all_collections(),
        catalog.all_indexes(),
    );
}

/// The current catalogs of all databases on this node, one for each database.
#[derive(Debug)]
pub struct Catalogs {
    default: Arc<Published>,
    all: Mutex<All>,
    changed: Notify,
    /// The disk space of the owners in these catalogs.
    pub disk: Arc<Disk>,
}

#[derive(Debug)]
struct All {
    by_id: BTreeMap<DatabaseId, Arc<Published>>,
    last_version: u64,
    /// Every published catalog has this set.
    invalid_indexes: Arc<BTreeSet<IndexId>>,
}

impl All {
    fn numbered(&mut self, snapshot: Snapshot) -> Snapshot {
        self.last_version += 1;
        snapshot
            .with_version(self.last_version)
            .with_invalid_indexes(&self.invalid_indexes)
    }

    /// Keeps the catalogs of exactly the databases that `newest` lists, and gives them its roles and databases. A
    /// database of another group gets an empty catalog.
    fn follow(&mut self, newest: &Snapshot) {
        for known in self.by_id.clone().into_values() {
            let before = known.load();
            if !before.shares_with(newest) {
                known.store(self.numbered(Snapshot::clone(&before).sharing_with(newest)));
            }
        }
        self.by_id
            .retain(|id, _| newest.database_by_id(*id).is_some());
        for (&id, placement) in &newest.directory().placements {
            let is_missing = !self.by_id.contains_key(&id) && newest.database_by_id(id).is_some();
            if is_missing && placement.state == State::Elsewhere {
                let empty = Published::new(self.numbered(newest.empty_beside(id)));
                self.by_id.insert(id, empty);
            }
        }
    }
}

impl Default for Catalogs {
    fn default() -> Catalogs {
        let default = Published::new(Snapshot::default());
        let by_id = [(default.database, default.clone())].into();
        Catalogs {
            default,
            all: Mutex::new(All {
                by_id,
                last_version: 0,
                invalid_indexes: Arc::default(),
            }),
            changed: Notify::new(),
            disk: Arc::default(),
        }
    }
}

impl Catalogs {
    fn lock(&self) -> MutexGuard<'_, All> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The catalog of the default database, [`DatabaseId::DEFAULT`].
    pub fn default_database(&self) -> &Arc<Published> {
        &self.default
    }

    /// Returns a catalog snapshot for looking up roles and databases, which are the same in all catalogs of the node.
    pub fn shared(&self) -> Arc<Snapshot> {
        self.default.load()
    }

    pub fn get(&self, id: DatabaseId) -> Option<Arc<Published>> {
        self.lock().by_id.get(&id).cloned()
    }

    /// The catalogs of all databases, also of closed ones. Jobs use `Node::open_catalogs`.
    pub fn all(&self) -> Vec<Arc<Published>> {
        self.lock().by_id.values().cloned().collect()
    }

    /// The newest snapshot of every database.
    pub fn snapshots(&self) -> Vec<Arc<Snapshot>> {
        self.lock()
            .by_id
            .values()
            .map(|catalog| catalog.load())
            .collect()
    }

    /// Returns a future that completes at the first change of any database's catalog after the call.
    pub fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// Creates the empty catalog of a new database for `CREATE DATABASE`. The catalog is not yet added to `Catalogs`. That
    /// happens when the new database is published at commit.
    pub fn unlisted(&self, id: DatabaseId) -> Arc<Published> {
        Published::new(self.lock().numbered(self.shared().empty_beside(id)))
    }

    /// Changes the catalog of one database, `of`. `next` gets its current snapshot and returns the new one to publish.
    pub fn change(&self, of: &Arc<Published>, next: impl FnOnce(Snapshot) -> Snapshot) {
        let (mut all, shared) = (self.lock(), self.shared());
        // A catalog that is not listed has missed the changes of roles.
        let next = all.numbered(next(Snapshot::clone(&of.load()).sharing_with(&shared)));
        of.store(next.clone());
        self.disk.note_change(!next.shares_with(&shared));
        if !next.shares_with(&shared) {
            all.by_id.entry(of.database).or_insert_with(|| of.clone());
            all.follow(&next);
        }
        self.changed.notify_waiters();
    }

    /// Marks an index as invalid in the catalogs of all databases. Cached statements are then planned again, without the
    /// index. Returns false if it was already invalid.
    pub fn invalidate_index(&self, id: IndexId) -> bool {
        let mut all = self.lock();
        if all.invalid_indexes.contains(&id) {
            return false;
        }
        Arc::make_mut(&mut all.invalid_indexes).insert(id);
        for known in all.by_id.clone().into_values() {
            known.store(all.numbered(Snapshot::clone(&known.load())));
        }
        self.changed.notify_waiters();
        true
    }

    /// Replaces the catalogs of databases with the reloaded snapshots in `read`, one per database. What is published is the
    /// result of `succeed(new, old)`, which lets the caller carry state over from the old snapshot.
    pub fn replace(&self, read: Vec<Snapshot>, succeed: impl Fn(Snapshot, &Snapshot) -> Snapshot) {
        let (mut all, first) = (self.lock(), read.first().cloned());
        for snapshot in read {
            let id = snapshot.database_id();
            let empty = || Published::new(snapshot.empty_beside(id));
            let published = all.by_id.entry(id).or_insert_with(empty).clone();
            published.store(all.numbered(succeed(snapshot, &published.load())));
        }
        first.inspect(|first| all.follow(first));
        self.changed.notify_waiters();
    }
}
