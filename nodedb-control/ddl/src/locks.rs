//! Locks on definitions and roles.
//!
//! The lock on a catalog row ends with the commit, but the new snapshot is published a moment later. These locks last until
//! then, so the next holder finds the new definition. They are table locks, under ids that no collection has.
//! [`DdlContext::lock`] takes those of definitions.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;

use futures::future::LocalBoxFuture;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::snapshot::{CREATE_FORK, RUN_REDIS_SCRIPTS};
use nodedb_transaction::node::Worker;
use nodedb_transaction::transaction::locks::table;
use nodedb_types::DatabaseId;
use nodedb_types::{
    CollectionId, Failure, NamespaceId, RelationName, Result, RoleId, SequenceId, SqlState,
};

use super::attempt::Definition;
use super::change::DdlContext;
use super::stop::Stop;

/// The cluster version that introduced the predefined roles, except `pg_run_redis_scripts` and `pg_create_fork`.
const PREDEFINED_ROLES_VERSION: u16 = 4;
/// The cluster version that introduced the role `pg_create_fork`.
const CREATE_FORK_VERSION: u16 = 8;

/// Ids from here on are no collections'.
const DEFINITIONS: u32 = table::OF_DEFINITIONS;
const SEQUENCES: u32 = DEFINITIONS | 1 << 28;
const SCHEMAS: u32 = DEFINITIONS | 2 << 28;
const ROUTINE_NAMES: u32 = DEFINITIONS | 3 << 28;
const ROLES: u32 = 2 << 30;
const EXISTING_ROLES: u32 = ROLES | 1 << 28;
const DATABASES: u32 = ROLES | 2 << 28;
const DATABASE_SCHEMAS: u32 = DATABASES | 1 << 27;
const DATABASE_SESSIONS: u32 = ROLES | 3 << 28;
const DATABASE_CONTENTS: u32 = DATABASE_SESSIONS | 1 << 27;
/// The lock on all entries of the directory of groups. No role has the id 0.
pub(super) const DIRECTORY: CollectionId = CollectionId(EXISTING_ROLES);
const ID_MASK: u32 = (1 << 28) - 1;

/// Returns the id of the lock on the definition of a collection or a view.
pub(super) fn relation(id: CollectionId) -> CollectionId {
    CollectionId(DEFINITIONS | id.0 & ID_MASK)
}

pub(super) fn sequence(id: SequenceId) -> CollectionId {
    CollectionId(SEQUENCES | id.0 & ID_MASK)
}

pub(super) fn schema(id: NamespaceId) -> CollectionId {
    CollectionId(SCHEMAS | id.0 & ID_MASK)
}

/// Returns the id of the lock that is needed to create a routine with this name. Two names may map to the same lock.
pub(super) fn routine_name(name: &RelationName) -> CollectionId {
    // A secret key keeps a role from choosing a name that has the lock of another role's.
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    let hash = KEY.hash_one(name);
    CollectionId(ROUTINE_NAMES | hash as u32 & ID_MASK)
}

/// Returns the id of the lock that is needed to create or drop the change stream with this name. A transaction that creates
/// a reader of the stream takes it in shared mode.
pub(super) fn stream_name(name: &str) -> CollectionId {
    routine_name(&RelationName::new("change stream", name))
}

/// Returns the id of the lock that is needed to create or drop a change stream on this table.
pub(super) fn streams_of(table: CollectionId) -> CollectionId {
    routine_name(&RelationName::new("change streams", table.0.to_string()))
}

/// Returns the id of the lock that is needed to add to the stream histories of a partitioned table. `table` is its first id.
pub(super) fn stream_history(table: CollectionId) -> CollectionId {
    routine_name(&RelationName::new("stream history", table.0.to_string()))
}

/// Like [`DdlContext::require_cluster_version`], for a statement that has no such context.
pub(super) fn require_cluster_version(worker: &Worker, version: u16, feature: &str) -> Result<()> {
    let cluster = worker.node.cluster();
    if cluster.is_none_or(|own| own.replica.active_version() >= version) {
        return Ok(());
    }
    let message = format!("{feature} needs cluster version {version}");
    let failure = Failure::new(SqlState::ObjectNotInPrerequisiteState, message);
    Err(failure.with_hint("Upgrade all nodes first."))
}

pub(super) fn role(id: RoleId) -> CollectionId {
    CollectionId(ROLES | id.0 & ID_MASK)
}

/// Returns the id of the lock on the definition of a database.
pub(super) fn database(id: DatabaseId) -> CollectionId {
    CollectionId(DATABASES | id.0 & ID_MASK)
}

/// Returns the id of the lock that keeps clients from connecting to a database while a transaction holds it.
pub fn sessions_of(id: DatabaseId) -> CollectionId {
    CollectionId(DATABASE_SESSIONS | id.0 & ID_MASK)
}

/// Returns the id of the lock on the contents of a database. Every schema change in the database takes this lock in shared
/// mode, and `DROP DATABASE` takes it exclusively.
pub(super) fn contents_of(id: DatabaseId) -> CollectionId {
    CollectionId(DATABASE_CONTENTS | id.0 & ID_MASK)
}

/// Returns the id of the lock that keeps the schema of a database as it is. Every schema change in the database takes it in
/// shared mode, and `CREATE DATABASE` takes that of its template exclusively.
pub(super) fn schema_changes_in(id: DatabaseId) -> CollectionId {
    CollectionId(DATABASE_SCHEMAS | id.0 & ID_MASK)
}

/// Fails with 3D000 if the worker's database is gone, or if `DROP DATABASE` has begun to empty it.
pub fn check_not_dropped(worker: &Worker) -> Result<()> {
    let (node, id) = (&worker.node, worker.database());
    if node.relations.is_taken(contents_of(id)) {
        Err(dropped_database())
    } else {
        check_exists(worker)
    }
}

fn check_exists(worker: &Worker) -> Result<()> {
    let shared = worker.node.catalogs.shared();
    let found = shared.database_by_id(worker.database());
    found.map(drop).ok_or_else(dropped_database)
}

fn dropped_database() -> Failure {
    Failure::new(SqlState::InvalidCatalogName, "the database was dropped")
}

impl DdlContext {
    /// Keeps the session's database from being dropped or copied until the transaction ends. Fails with 3D000 if it is gone.
    pub(super) fn keep_database<'a>(
        &'a self,
        stop: &'a mut Stop,
    ) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let session = self.worker().node.sessions.activity(self.context.session);
            // `CREATE DATABASE` and `DROP DATABASE` run in a database that is not their session's.
            if session.is_some_and(|session| session.database != self.database()) {
                return Ok(());
            }
            self.share(contents_of(self.database()), stop).await?;
            self.share(schema_changes_in(self.database()), stop).await?;
            check_exists(self.worker())
        })
    }

    /// Locks the relations that a new definition refers to, so that they are not changed or dropped before the commit.
    ///
    /// `reads` binds the definition and returns the names of these relations. It is called again after each round of
    /// locking, because names can resolve differently after a wait. Once this function returns, the names keep their
    /// meaning.
    pub(super) async fn lock_reads(
        &self,
        reads: impl Fn() -> Result<Vec<RelationName>>,
        stop: &mut Stop,
    ) -> Result<()> {
        let mut locked = BTreeSet::new();
        loop {
            let (catalog, count) = (self.catalog(), locked.len());
            for name in reads()? {
                if let Some(found) = catalog.relation_object(&name).map(Object::header)
                    && locked.insert(found.id)
                {
                    self.refer_to(Definition::Object(found.kind, name), stop)
                        .await?;
                } else if catalog
                    .sequence(&name)
                    .is_some_and(|found| locked.insert(sequence(found.definition.id)))
                {
                    self.refer_to(Definition::Sequence(name), stop).await?;
                } else if let Some(table) = catalog
                    .collection(&name)
                    .filter(|table| locked.insert(table.id))
                {
                    self.refer_to(Definition::Table(table.id), stop).await?;
                }
            }
            if locked.len() == count {
                return Ok(());
            }
        }
    }

    /// Fails with 55000 while the cluster may have a node that lacks `version`, and so does not know `feature` (R8).
    pub(super) fn require_cluster_version(&self, version: u16, feature: &str) -> Result<()> {
        require_cluster_version(self.worker(), version, feature)
    }

    /// Keeps a role from being dropped until the transaction ends. Call it before giving the role an object or a privilege.
    /// Fails with 55000 while the cluster may have a node that does not know the role (R8).
    pub(super) async fn keep_role(&self, id: RoleId, stop: &mut Stop) -> Result<()> {
        if [RoleId::PUBLIC, RoleId::OWNER].contains(&id) {
            return Ok(());
        }
        if id.is_predefined()
            && id != RUN_REDIS_SCRIPTS
            && let Some(role) = self.catalog().role_by_id(id)
        {
            let version = match id {
                CREATE_FORK => CREATE_FORK_VERSION,
                _ => PREDEFINED_ROLES_VERSION,
            };
            self.require_cluster_version(version, &format!("role \"{}\"", role.name))?;
        }
        self.check_not_dropping(id)?;
        let (lock, is_entitled) = (
            CollectionId(EXISTING_ROLES | id.0 & ID_MASK),
            self.who().has_role(id) || self.may_hold_role(id),
        );
        self.keep(
            lock,
            is_entitled,
            move |now| now.role_by_id(id).is_some() && !now.directory().is_dropping_role(id.0),
            stop,
        )
        .await?;
        match self.catalog().role_by_id(id) {
            Some(_) => self.check_not_dropping(id),
            None => Err(Failure::new(
                SqlState::UndefinedObject,
                "the role was dropped concurrently",
            )),
        }
    }

    /// Fails with 55006 while group 0 asks this group whether the role can be dropped.
    fn check_not_dropping(&self, id: RoleId) -> Result<()> {
        let catalog = self.worker().node.catalogs.shared();
        match catalog.role_by_id(id) {
            Some(role) if catalog.directory().is_dropping_role(id.0) => {
                let message = format!("role \"{}\" is being dropped", role.name);
                Err(Failure::new(SqlState::ObjectInUse, message))
            }
            _ => Ok(()),
        }
    }

    /// Locks a role in order to drop it. This waits for transactions that grant something to the role, and blocks new ones.
    pub(super) async fn end_role(&self, id: RoleId, stop: &mut Stop) -> Result<()> {
        let id = CollectionId(EXISTING_ROLES | id.0 & ID_MASK);
        self.take(id, stop).await
    }
}
