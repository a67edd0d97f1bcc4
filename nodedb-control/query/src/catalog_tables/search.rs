//! Finds the relation that a name means along a search path, the relations of the system included (S3).
//!
//! The order is that of PostgreSQL: the session's temporary relations, `pg_catalog`, and then the schemas of the path. A
//! path that names `pg_temp` or `pg_catalog` gives it that place instead.

use nodedb_expr::name::{INFORMATION_SCHEMA, PG_CATALOG};
use nodedb_expr::routine::is_listing;
use nodedb_types::RelationName;
use nodedb_types::name::{OWN_TEMPORARY, SearchPath};

use super::layout::Layout;
use super::monitoring;

/// The relations of `pg_catalog` that the control plane provides.
const PROVIDED: &[&str] = &[
    "ndb_audit",
    "ndb_consumers",
    "ndb_database_budgets",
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

/// Resolves the name of a table or view to a schema-qualified name, searching `path` if `schema` is `None`. `exists`
/// tells whether a user relation exists. A name is returned even if nothing matches, so the caller must look it up.
pub fn find_relation(
    path: &SearchPath,
    schema: Option<&str>,
    name: &str,
    exists: impl Fn(&RelationName) -> bool,
) -> RelationName {
    if schema.is_some() {
        return path.find(schema, name, exists);
    }
    let named = path.schemas.iter().map(|schema| &**schema);
    let implied = [OWN_TEMPORARY, PG_CATALOG].into_iter();
    let implied = implied.filter(|schema| named.clone().all(|own| own != *schema));
    implied
        .chain(named.clone())
        .filter_map(|schema| match schema {
            OWN_TEMPORARY => path.temporary.as_deref(),
            schema => Some(schema),
        })
        .map(|schema| RelationName::new(schema, name))
        .find(|found| is_system_relation(found.schema(), name) || exists(found))
        .unwrap_or_else(|| path.find(None, name, |_| false))
}
