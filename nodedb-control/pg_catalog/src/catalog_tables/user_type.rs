//! The labels of enums, and the names of all types of the catalog.

use std::sync::Arc;

use nodedb_expr::catalog::Catalog;
use nodedb_expr::oid::label_oid;
use nodedb_expr::user_type::Body;
use nodedb_types::datatype::oid::of_type;
use nodedb_types::{RelationName, Value};

use super::{Snapshot, Table, Values, oid, table_of, text};

pub(super) static TABLES: &[Table] = &[table_of(
    "pg_enum",
    "oid, enumtypid, enumsortorder, enumlabel",
    labels,
)];

/// Returns the OID and name of every user-defined type, including the row types of tables and views.
pub fn named_types(catalog: &Arc<dyn Catalog>) -> Vec<(i64, RelationName)> {
    let entry = |id, name: &RelationName| (i64::from(of_type(id)), name.clone());
    let mut all: Vec<_> = catalog
        .user_types()
        .iter()
        .map(|t| entry(t.id, &t.name))
        .collect();
    all.extend(catalog.collections().iter().map(|t| entry(t.id, &t.name)));
    all.extend(catalog.views().iter().map(|v| entry(v.id, &v.name)));
    all
}

fn labels(snapshot: &Snapshot) -> Vec<Values> {
    let mut rows = Vec::new();
    for own in snapshot.catalog.user_types() {
        let Body::Enum(labels) = &own.body else {
            continue;
        };
        rows.extend(labels.labels().iter().zip(0i16..).map(|(label, at)| {
            let order = Value::Float4(f32::from(at + 1));
            vec![
                oid(label_oid(own.id, at as usize)),
                oid(own.oid().into()),
                order,
                text(&*label.text),
            ]
        }));
    }
    rows
}
