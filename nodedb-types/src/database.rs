//! Databases: separate catalogs that share the node's cores, log and roles.

use std::sync::Arc;

use crate::access::Access;
use crate::id::DatabaseId;

/// The name of the default database, whose id is [`DatabaseId::DEFAULT`].
pub const DEFAULT_DATABASE: &str = "nodedb";

/// The `(name, value)` pairs from `ALTER DATABASE … SET` or `ALTER ROLE … SET`. New sessions start with these settings.
pub type StoredSettings = Vec<(String, String)>;

#[derive(Clone, PartialEq, Debug)]
pub struct Database {
    pub id: DatabaseId,
    pub name: Arc<str>,
    pub access: Access,
    pub comment: Option<String>,
    pub allows_connections: bool,
    /// The maximum number of concurrent sessions in this database, not counting superusers.
    pub connections_max: Option<u32>,
    /// The quota: the size from which the database accepts only deletions.
    pub bytes_max: Option<u64>,
    /// Whether the database is a template. Any role that may create databases can copy a template.
    pub is_template: bool,
    pub settings: StoredSettings,
    /// The settings of `ALTER ROLE ALL`, which apply to all databases. Only the default database has any.
    pub global_settings: StoredSettings,
}

impl Database {
    /// Creates the definition of a database that accepts any number of connections and is not a template. `access` holds
    /// its owner and grants.
    pub fn new(id: DatabaseId, name: &str, access: Access) -> Database {
        Database {
            id,
            name: name.into(),
            access,
            comment: None,
            allows_connections: true,
            connections_max: None,
            bytes_max: None,
            is_template: false,
            settings: Vec::new(),
            global_settings: Vec::new(),
        }
    }

    /// Returns the initial definitions of the four built-in databases: `nodedb`, `template1`, `template0` and `postgres`.
    pub fn built_in() -> [Database; 4] {
        let plain = |id, name| Database::new(id, name, Access::default());
        [
            plain(DatabaseId::DEFAULT, DEFAULT_DATABASE),
            Database {
                is_template: true,
                ..plain(DatabaseId::TEMPLATE1, "template1")
            },
            Database {
                is_template: true,
                allows_connections: false,
                ..plain(DatabaseId::TEMPLATE0, "template0")
            },
            plain(DatabaseId::POSTGRES, "postgres"),
        ]
    }

    /// Whether this is a built-in database ([`Database::built_in`]). Built-in databases cannot be dropped or renamed.
    pub fn is_built_in(&self) -> bool {
        self.id.0 < DatabaseId::CREATED_MIN
    }
}
