//! Names, OIDs and definitions as catalog functions give them.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::name::{INFORMATION_SCHEMA, PG_CATALOG};
use nodedb_expr::oid::{
    INFORMATION_SCHEMA_OID, PG_CATALOG_OID, PUBLIC_OID, collection_oid, namespace_oid,
    sequence_oid, table_oid,
};
use nodedb_expr::type_name::absent;
use nodedb_expr::user_type::Body;
use nodedb_types::name::PUBLIC;
use nodedb_types::quote::quoted;
use nodedb_types::{Collection, DataType, NamespaceId, RelationName};

use super::layout::Layout;

/// Returns the quoted names of the given columns, separated by commas.
pub fn quoted_columns(collection: &Collection, columns: &[usize]) -> String {
    let names = columns.iter().map(|c| quoted(&collection.columns[*c].name));
    names.collect::<Vec<_>>().join(", ")
}

/// The OID of the relation of this name.
pub fn relation_oid(catalog: &Arc<dyn Catalog>, name: &RelationName) -> Option<i64> {
    if let Some(table) = catalog.collection(name) {
        return Some(table_oid(&table));
    }
    if let Some(layout) = Layout::find(name.schema(), name) {
        return Some(layout.oid);
    }
    if let Some(layout) = super::postgis::layout(name.schema(), name, &**catalog) {
        return Some(layout.oid);
    }
    if !catalog.has_relation(name) {
        let found = catalog.user_type(name);
        let composite = found.filter(|own| matches!(own.body, Body::Composite(_)));
        return composite.map(|own| collection_oid(own.id));
    }
    if let Some(sequence) = catalog.sequence(name) {
        return Some(sequence_oid(&sequence));
    }
    let found = super::privilege::relations(catalog)
        .into_iter()
        .find(|(_, known)| known.name == *name);
    found.map(|(oid, _)| oid)
}

pub fn namespace_names(catalog: &Arc<dyn Catalog>) -> Vec<(i64, String)> {
    let mut names = vec![
        (PG_CATALOG_OID, PG_CATALOG.to_owned()),
        (INFORMATION_SCHEMA_OID, INFORMATION_SCHEMA.to_owned()),
    ];
    names.extend(
        catalog
            .schema_access(PUBLIC)
            .map(|_| (PUBLIC_OID, PUBLIC.to_owned())),
    );
    let made = catalog.namespaces().into_iter();
    names.extend(
        made.filter(|made| made.id != NamespaceId::PUBLIC)
            .map(|made| (namespace_oid(&made), made.name.to_string())),
    );
    names
}

/// Returns the OID and name of every role.
pub fn role_names(catalog: &Arc<dyn Catalog>) -> Vec<(i64, String)> {
    let roles = catalog.roles().into_iter();
    roles
        .map(|role| (i64::from(role.id.0), role.name.to_string()))
        .collect()
}

/// The OID of the schema that a relation is in.
pub(super) fn namespace_of(catalog: &Arc<dyn Catalog>, name: &RelationName) -> i64 {
    match name.schema() {
        PG_CATALOG => return PG_CATALOG_OID,
        INFORMATION_SCHEMA => return INFORMATION_SCHEMA_OID,
        _ => {}
    }
    let mut all = catalog.namespaces().into_iter();
    let found = all.find(|known| &*known.name == name.schema());
    found.map_or(
        if name.schema() == PUBLIC {
            PUBLIC_OID
        } else {
            0
        },
        |known| namespace_oid(&known),
    )
}

/// Formats a type's name from its OID and modifier, as PostgreSQL does. Returns `???` for an unknown OID.
pub fn format_type(oid: i64, modifier: i32) -> String {
    let known = u32::try_from(oid).ok().and_then(DataType::from_oid);
    match (oid, known) {
        (0, _) => "-".to_owned(),

        (_, Some(of)) if of.element_or_self() == DataType::BPCHAR && modifier < 0 => {
            of.plain_name().into()
        }
        (_, None) if let Some(own) = u32::try_from(oid).ok().and_then(absent::of_oid) => {
            let brackets = if i64::from(own.oid) == oid { "" } else { "[]" };
            quoted(own.name) + brackets
        }
        (_, Some(data_type)) => data_type.with_modifier(modifier).name(),
        (_, None) => UNKNOWN_TYPE.to_owned(),
    }
}

/// What `format_type` shows for an OID that no type has.
pub(super) const UNKNOWN_TYPE: &str = "???";
