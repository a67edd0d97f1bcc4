//! The part of the catalog that all databases of a node share: the roles, the list of databases, and the directory.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use nodedb_bridge::budget::share::Claimant;
use nodedb_types::access::Authority;
use nodedb_types::database::Database;
use nodedb_types::role::{Membership, OWNER, Right, Role};
use nodedb_types::{DatabaseId, Failure, Result, RoleId, SqlState};

use super::Snapshot;
use crate::catalog::directory::{Directory, Entry, Key};

/// The id of the predefined role `pg_run_redis_scripts`. Its members may run Lua scripts over the Redis protocol.
pub const RUN_REDIS_SCRIPTS: RoleId = RoleId(9001);
/// The id of the predefined role `pg_create_fork`. Its members may create forks that expire.
pub const CREATE_FORK: RoleId = RoleId(9002);

/// The roles that every node has without a row in its catalog, each with the roles that it is a member of. They cannot
/// log in, and cannot be changed or dropped.
#[rustfmt::skip]
const PREDEFINED: [(RoleId, &str, &[RoleId]); 8] = [
    (CREATE_FORK, "pg_create_fork", &[]),
    (RoleId::MONITOR, "pg_monitor", &[RoleId::READ_ALL_SETTINGS, RoleId::READ_ALL_STATS, RoleId::STAT_SCAN_TABLES]),
    (RoleId::READ_ALL_DATA, "pg_read_all_data", &[]),
    (RoleId::READ_ALL_SETTINGS, "pg_read_all_settings", &[]),
    (RoleId::READ_ALL_STATS, "pg_read_all_stats", &[]),
    (RUN_REDIS_SCRIPTS, "pg_run_redis_scripts", &[]),
    (RoleId::SIGNAL_BACKEND, "pg_signal_backend", &[]),
    (RoleId::STAT_SCAN_TABLES, "pg_stat_scan_tables", &[]),
];

#[derive(Clone, Debug)]
pub(super) struct Shared {
    /// The predefined roles and those that have a row in the catalog, by name.
    roles: BTreeMap<Arc<str>, Arc<Role>>,
    role_names: HashMap<RoleId, Arc<str>>,
    databases: BTreeMap<DatabaseId, Arc<Database>>,
    directory: Arc<Directory>,
}

impl Default for Shared {
    fn default() -> Shared {
        let membership = |&of: &RoleId| Membership {
            of,
            by: RoleId::OWNER,
            is_admin: false,
        };
        let roles = PREDEFINED.map(|(id, name, member_of)| {
            let role = Role {
                id,
                name: name.into(),
                rights: vec![Right::Inherit],
                member_of: member_of.iter().map(membership).collect(),
                ..Role::owner()
            };
            (role.name.clone(), Arc::new(role))
        });
        Shared {
            roles: roles.into(),
            role_names: PREDEFINED.map(|(id, name, _)| (id, Arc::from(name))).into(),
            databases: Database::built_in()
                .map(|known| (known.id, Arc::new(known)))
                .into(),
            directory: Arc::default(),
        }
    }
}

impl Snapshot {
    /// Looks up a role by name. The built-in superuser is found even if it has no catalog row.
    pub fn role(&self, name: &str) -> Option<Arc<Role>> {
        match name {
            OWNER => Some(self.owner()),
            _ => self.shared.roles.get(name).cloned(),
        }
    }

    /// Returns the built-in superuser role. It exists even if the catalog has no row for it.
    pub fn owner(&self) -> Arc<Role> {
        let known = self.shared.roles.get(OWNER).cloned();
        known.unwrap_or_else(|| Arc::new(Role::owner()))
    }

    pub fn role_by_id(&self, id: RoleId) -> Option<Arc<Role>> {
        match id {
            RoleId::OWNER => Some(self.owner()),
            id => self.role(self.shared.role_names.get(&id)?),
        }
    }

    /// Returns the role whose budget applies to the payer `id`. If there is none, because the role was dropped or has become a
    /// superuser, the defaults apply.
    pub fn budget_of(&self, id: RoleId) -> Option<Arc<Role>> {
        self.role_by_id(id).filter(|own| !own.has(Right::Superuser))
    }

    /// Returns who is charged for what a role owns or does.
    pub fn claimant(&self, id: RoleId) -> Claimant {
        (self.role_by_id(id)).map_or(Claimant::Role(id), |own| Claimant::of_role(&own))
    }

    /// Returns a role and all roles that it is a member of. If `inherited` is set, it includes only the roles whose
    /// privileges apply without `SET ROLE`.
    pub fn roles_of(&self, role: RoleId, inherited: bool) -> Vec<RoleId> {
        let (mut all, mut at) = (vec![role], 0);
        while let Some(id) = all.get(at) {
            at += 1;
            let Some(role) = self.role_by_id(*id) else {
                continue;
            };
            if inherited && !role.has(Right::Inherit) {
                continue;
            }
            for membership in &role.member_of {
                if !all.contains(&membership.of) {
                    all.push(membership.of);
                }
            }
        }
        all
    }

    /// Whether a role is `pg_run_redis_scripts` or one of its members. Scripts run in an interpreter that is written in C,
    /// so `CREATEROLE` is not enough to change such a role or to join it.
    pub fn runs_scripts(&self, role: RoleId) -> bool {
        self.roles_of(role, false).contains(&RUN_REDIS_SCRIPTS)
    }

    /// Returns the authority of a role, including what it inherits through memberships. A dropped role has only the
    /// privileges of `PUBLIC`.
    pub fn authority(&self, id: RoleId) -> Authority {
        let mut authority = Authority::new(id, self.roles_of(id, true));
        if let Some(role) = self.role_by_id(id) {
            authority.is_superuser = role.has(Right::Superuser);
            authority.bypasses_policies = authority.is_superuser || role.has(Right::BypassRls);
        }
        authority
    }

    /// Whether `who` may cancel the statements and terminate the sessions of the role `of`.
    pub fn may_signal(&self, who: &Authority, of: RoleId) -> bool {
        let has_right = who.has_role(of) || who.has_role(RoleId::SIGNAL_BACKEND);
        who.is_superuser || has_right && !self.authority(of).is_superuser
    }

    /// Returns all roles, sorted by name.
    pub fn all_roles(&self) -> Vec<Arc<Role>> {
        let mut all: Vec<Arc<Role>> = self.shared.roles.values().cloned().collect();
        if !self.shared.roles.contains_key(OWNER) {
            all.push(self.owner());
            all.sort_by(|a, b| a.name.cmp(&b.name));
        }
        all
    }

    #[must_use]
    pub fn with_role(self, role: Arc<Role>) -> Snapshot {
        let mut next = self.next();
        let shared = Arc::make_mut(&mut next.shared);
        shared.role_names.insert(role.id, role.name.clone());
        shared.roles.insert(role.name.clone(), role);
        next
    }

    #[must_use]
    pub fn without_role(self, name: &str) -> Snapshot {
        let mut next = self.next();
        let shared = Arc::make_mut(&mut next.shared);
        if let Some(role) = shared.roles.remove(name) {
            shared.role_names.remove(&role.id);
        }
        next
    }

    /// The database that this catalog describes.
    pub fn database_id(&self) -> DatabaseId {
        self.database
    }

    /// Returns the definition of the database that this catalog describes. If that database was dropped or is still being
    /// created, returns a placeholder that has an empty name and allows no connections.
    pub fn database(&self) -> Arc<Database> {
        self.database_by_id(self.database)
            .cloned()
            .unwrap_or_else(|| {
                Arc::new(Database {
                    allows_connections: false,
                    ..Database::new(self.database, "", Default::default())
                })
            })
    }

    pub fn database_by_id(&self, id: DatabaseId) -> Option<&Arc<Database>> {
        self.shared.databases.get(&id)
    }

    /// Looks up a database by name. Fails with 3D000 if there is none.
    pub fn database_named(&self, name: &str) -> Result<&Arc<Database>> {
        self.all_databases()
            .find(|known| *known.name == *name)
            .ok_or_else(|| {
                let message = format!("database \"{name}\" does not exist");
                Failure::new(SqlState::InvalidCatalogName, message)
            })
    }

    /// Returns the databases of the cluster, whichever group has them.
    pub fn all_databases(&self) -> impl Iterator<Item = &Arc<Database>> {
        let all = self.stored_databases();
        all.filter(|own| !self.directory().placement(own.id).state.is_hidden())
    }

    /// Like [`Snapshot::all_databases`], with those that this group is creating or deleting for group 0.
    pub fn stored_databases(&self) -> impl Iterator<Item = &Arc<Database>> {
        self.shared.databases.values()
    }

    pub fn directory(&self) -> &Directory {
        &self.shared.directory
    }

    #[must_use]
    pub fn with_entry(self, entry: Entry) -> Snapshot {
        let mut next = self.next();
        Arc::make_mut(&mut Arc::make_mut(&mut next.shared).directory).put(entry);
        next
    }

    #[must_use]
    pub fn without_entry(self, key: Key) -> Snapshot {
        let mut next = self.next();
        Arc::make_mut(&mut Arc::make_mut(&mut next.shared).directory).remove(key);
        next
    }

    #[must_use]
    pub fn with_database(self, database: Arc<Database>) -> Snapshot {
        let mut next = self.next();
        Arc::make_mut(&mut next.shared)
            .databases
            .insert(database.id, database);
        next
    }

    #[must_use]
    pub fn without_database(self, id: DatabaseId) -> Snapshot {
        let mut next = self.next();
        Arc::make_mut(&mut next.shared).databases.remove(&id);
        next
    }

    /// Creates an empty catalog for `database`. It shares this snapshot's roles and list of databases.
    pub fn empty_beside(&self, database: DatabaseId) -> Snapshot {
        Snapshot {
            database,
            ..Snapshot::default().sharing_with(self)
        }
    }

    /// Returns this catalog snapshot with its roles and its list of databases replaced by those of `other`. Each database
    /// has its own catalog, but these two parts are common to all databases.
    #[must_use]
    pub fn sharing_with(mut self, other: &Snapshot) -> Snapshot {
        self.shared = other.shared.clone();
        self.cache = Arc::default();
        self
    }

    /// Whether this snapshot and `other` share the same version of the roles and the list of databases.
    pub fn shares_with(&self, other: &Snapshot) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }
}
