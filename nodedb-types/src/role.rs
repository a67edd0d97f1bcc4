//! Roles: login names and their attributes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{ObjectKind, Privileges};
use crate::access_token::AccessToken;
use crate::database::StoredSettings;
use crate::id::DatabaseId;
use crate::scram::Verifier;
use crate::{NamespaceId, RoleId};

impl RoleId {
    /// The superuser that always exists. Clients know the number from PostgreSQL.
    pub const OWNER: RoleId = RoleId(10);
    /// The first that a statement has made.
    pub const MADE_MIN: u32 = 16_384;
}

/// The name of [`RoleId::OWNER`].
pub const OWNER: &str = "nodedb";

/// Whether a role may do something, as `CREATE ROLE` says it.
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

    /// Its word in SQL, in lower case. With `no` in front it takes the right away.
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
    /// Each once.
    pub rights: Vec<Right>,
    /// Sessions that it may have at a time.
    pub connections_max: Option<u32>,
    /// Microseconds since 1970 after which its password, tokens and certificates do not count any more.
    pub valid_until: Option<i64>,
    pub password: Option<Verifier>,
    /// The roles that it belongs to.
    pub member_of: Vec<Membership>,
    /// What `ALTER DEFAULT PRIVILEGES` says of objects that it will make.
    pub defaults: Vec<DefaultGrant>,
    /// Of `ALTER ROLE … SET`, for one database or for all.
    pub settings: BTreeMap<Option<DatabaseId>, StoredSettings>,
    pub tokens: Vec<AccessToken>,
}

/// That a role belongs to another, whose rights it has if it inherits, or may take with `SET ROLE`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Membership {
    pub of: RoleId,
    pub by: RoleId,
    /// It may let others in.
    pub is_admin: bool,
}

/// Privileges on objects that do not exist yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DefaultGrant {
    pub database: DatabaseId,
    /// Only for those in this schema.
    pub schema: Option<NamespaceId>,
    pub kind: ObjectKind,
    pub to: RoleId,
    pub what: Privileges,
    pub passable: Privileges,
}

impl Role {
    /// Whether its new objects of this kind lack the privileges that everybody gets by default.
    pub fn withholds(&self, database: DatabaseId, kind: ObjectKind) -> bool {
        self.defaults_in(database)
            .any(|grant| grant.kind == kind && grant.what.is_empty())
    }

    /// Its default privileges in one database.
    pub fn defaults_in(&self, database: DatabaseId) -> impl Iterator<Item = &DefaultGrant> {
        self.defaults
            .iter()
            .filter(move |grant| grant.database == database)
    }

    /// [`RoleId::OWNER`] as a new database has it.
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
        }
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
