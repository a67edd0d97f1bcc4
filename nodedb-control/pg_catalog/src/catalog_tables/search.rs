//! The relations of the system, and their part in the search for a name (S3).

use nodedb_expr::name::{INFORMATION_SCHEMA, PG_CATALOG};
use nodedb_expr::routine::is_listing;
use nodedb_types::RelationName;
use nodedb_types::name::{NameResolver, Sought};

use super::layout::Layout;
use super::monitoring;

/// The relations of `pg_catalog` that the control plane provides.
const PROVIDED: &[&str] = &[
    "ndb_audit",
    "ndb_backups",
    "ndb_consumers",
    "ndb_database_budgets",
    "ndb_databases",
    "ndb_file_sets",
    "ndb_forks",
    "ndb_groups",
    "ndb_load",
    "ndb_nodes",
    "ndb_space",
    "ndb_vector_recall",
    "pg_stat_activity",
    "pg_stat_ssl",
];

/// Whether `schema.name` is a table or view of `pg_catalog` or `information_schema`.
pub fn is_system_relation(schema: &str, name: &str) -> bool {
    let has_layout = || Layout::find(schema, name).is_some();
    match schema {
        PG_CATALOG => {
            has_layout()
                || PROVIDED.contains(&name)
                || is_listing(name)
                || monitoring::is_extension_view(name)
        }
        INFORMATION_SCHEMA => has_layout(),
        _ => false,
    }
}

/// Resolves the name of a relation, which may be one of the system. `exists` tells whether a user's relation exists. A
/// name is returned even if nothing matches, so the caller must look it up.
pub fn find_relation(
    names: &NameResolver<'_, impl Fn(&str) -> bool>,
    schema: Option<&str>,
    name: &str,
    exists: impl Fn(&RelationName) -> bool,
) -> RelationName {
    names.find(Sought::RelationOrType, schema, name, |found| {
        is_system_relation(found.schema(), name) || exists(found)
    })
}
