//! Roles: login names and their attributes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{ObjectKind, Privileges};
use crate::access_token::AccessToken;
use crate::database::StoredSettings;
use crate::id::DatabaseId;
use crate::role_budget::Budget;
use crate::scram::Verifier;
use crate::{NamespaceId, RoleId};

impl RoleId {
    /// The id of the built-in superuser, which always exists. It is the same number as in PostgreSQL, because clients know
    /// it.
    pub const OWNER: RoleId = RoleId(10);
    /// The lowest id of a role that a user creates.
    pub const MADE_MIN: u32 = 16_384;

    /// The predefined role `pg_monitor`, a member of the next three. These ids are the same as in PostgreSQL.
    pub const MONITOR: RoleId = RoleId(3373);
    /// The predefined role `pg_read_all_settings`, which may read the settings of the server.
    pub const READ_ALL_SETTINGS: RoleId = RoleId(3374);
    /// The predefined role `pg_read_all_stats`, which may read the metrics and the statistics of all roles and databases.
    pub const READ_ALL_STATS: RoleId = RoleId(3375);
    /// The predefined role `pg_stat_scan_tables`. No function of NodeDB requires it.
    pub const STAT_SCAN_TABLES: RoleId = RoleId(3377);
    /// The predefined role `pg_signal_backend`, which may cancel and terminate the sessions of all but superusers.
    pub const SIGNAL_BACKEND: RoleId = RoleId(4200);
    /// The predefined role `pg_read_all_data`, which has `SELECT` on all relations and `USAGE` on all schemas.
    pub const READ_ALL_DATA: RoleId = RoleId(6181);

    /// Whether this is one of the roles `pg_…` that every node has.
    pub fn is_predefined(self) -> bool {
        (RoleId::MONITOR.0..RoleId::MADE_MIN).contains(&self.0)
    }
}

/// The name of the built-in superuser, whose id is [`RoleId::OWNER`].
pub const OWNER: &str = "nodedb";

/// A role attribute that `CREATE ROLE` can set, such as `LOGIN` or `SUPERUSER`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Right {
    Superuser,
    Inherit,
    CreateRole,
    CreateDb,
    Login,
    Replication,
    BypassRls,
}

impl Right {
    pub const ALL: [Right; 7] = [
        Right::Superuser,
        Right::Inherit,
        Right::CreateRole,
        Right::CreateDb,
        Right::Login,
        Right::Replication,
        Right::BypassRls,
    ];

    /// Returns the keyword for this attribute in `CREATE ROLE`, in lower case, such as `login`. Its negation has the prefix
    /// `no`, as in `nologin`.
    pub fn word(self) -> &'static str {
        match self {
            Right::Superuser => "superuser",
            Right::Inherit => "inherit",
            Right::CreateRole => "createrole",
            Right::CreateDb => "createdb",
            Right::Login => "login",
            Right::Replication => "replication",
            Right::BypassRls => "bypassrls",
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Role {
    pub id: RoleId,
    pub name: Arc<str>,
    /// The role's attributes, such as `LOGIN` or `SUPERUSER`, without duplicates.
    pub rights: Vec<Right>,
    /// The maximum number of concurrent sessions of the role.
    pub connections_max: Option<u32>,
    /// The time at which the role's password, tokens and certificates expire, in microseconds since 1970.
    pub valid_until: Option<i64>,
    pub password: Option<Verifier>,
    /// The role's memberships in other roles.
    pub member_of: Vec<Membership>,
    /// The grants that `ALTER DEFAULT PRIVILEGES` defines for objects that the role creates in the future.
    pub defaults: Vec<DefaultGrant>,
    /// The settings from `ALTER ROLE … SET`, by database. The key `None` stands for all databases.
    pub settings: BTreeMap<Option<DatabaseId>, StoredSettings>,
    pub tokens: Vec<AccessToken>,
    pub budget: Budget,
    pub comment: Option<String>,
}

/// A role's membership in another role. The member can switch to that role with `SET ROLE`. A member with `INHERIT` also
/// has the role's privileges without switching.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Membership {
    pub of: RoleId,
    pub by: RoleId,
    /// Whether the member may grant the membership to other roles (`WITH ADMIN OPTION`).
    pub is_admin: bool,
}

/// A default grant from `ALTER DEFAULT PRIVILEGES`, which applies to objects that are created later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultGrant {
    pub database: DatabaseId,
    /// If set, the grant applies only to new objects in this schema.
    pub schema: Option<NamespaceId>,
    pub kind: ObjectKind,
    pub to: RoleId,
    pub what: Privileges,
    pub passable: Privileges,
}

impl Role {
    /// Whether objects of `kind` that this role creates in `database` get no automatic grants to `PUBLIC`. True after
    /// `ALTER DEFAULT PRIVILEGES … REVOKE … FROM PUBLIC`.
    pub fn withholds(&self, database: DatabaseId, kind: ObjectKind) -> bool {
        self.defaults_in(database)
            .any(|grant| grant.kind == kind && grant.what.is_empty())
    }

    /// Iterates over the role's default grants (`ALTER DEFAULT PRIVILEGES`) in one database.
    pub fn defaults_in(&self, database: DatabaseId) -> impl Iterator<Item = &DefaultGrant> {
        self.defaults
            .iter()
            .filter(move |grant| grant.database == database)
    }

    /// The initial definition of the built-in superuser, [`RoleId::OWNER`].
    pub fn owner() -> Role {
        Role {
            id: RoleId::OWNER,
            name: OWNER.into(),
            rights: Right::ALL.to_vec(),
            connections_max: None,
            valid_until: None,
            password: None,
            member_of: Vec::new(),
            defaults: Vec::new(),
            settings: BTreeMap::new(),
            tokens: Vec::new(),
            budget: Budget::default(),
            comment: None,
        }
    }

    /// Returns the role whose budget and fair shares this role uses. So creating roles multiplies nothing (B2).
    pub fn payer(&self) -> RoleId {
        self.budget.payer.unwrap_or(self.id)
    }

    pub fn has(&self, right: Right) -> bool {
        self.rights.contains(&right)
    }

    pub fn set(&mut self, right: Right, is_given: bool) {
        self.rights.retain(|known| *known != right);
        if is_given {
            self.rights.push(right);
        }
    }
}

/// An end user, as an identity provider has named it. Many subjects share one role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Subject {
    /// The claim `sub`.
    pub name: Arc<str>,
    /// A collision-resistant hash of the issuer and the name. What belongs to the subject is stored under it.
    pub id: u128,
}

impl Subject {
    pub fn new(issuer: &str, name: &str) -> Subject {
        let hash = crate::access_token::hash(&format!("{}:{issuer}{name}", issuer.len()));
        Subject {
            name: name.into(),
            id: u128::from_le_bytes(std::array::from_fn(|at| hash[at])),
        }
    }
}
