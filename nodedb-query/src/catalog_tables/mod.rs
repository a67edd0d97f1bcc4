//! `pg_catalog` and `information_schema` over a catalog snapshot.
//!
//! A table is a line in [`TABLES`]: its columns and, unless it is always empty here, how its rows are
//! made from the snapshot. Arrays appear as their text. `oid`, `name` and
//! `"char"` are computed with as bigint and text but are shown to clients as what they are; the
//! reg* types are text. OIDs of
//! relations are made from ids, so they stay what they are: a collection's own, an index's, a
//! sequence's, and those of a primary key's index and constraint lie in ranges of their own.

mod access;
mod definitions;
mod description;
mod extension;
mod granted;
mod lookup;
mod pg_class;
mod pg_other;
mod privilege;
mod routine;
mod schema;
mod sequence;
mod trigger;
mod user_type;

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::{DataType, Result, Value};

use crate::catalog::{Catalog, CatalogType, ResultColumn, SessionInfo, VirtualTable};

pub use crate::function::quoted;
pub(crate) use description::descriptions;
pub(crate) use lookup::{
    INFORMATION_SCHEMA, PG_CATALOG, constraint_definitions, format_type, index_columns,
    index_definitions, namespace_names, relation_names, role_names, type_names, view_definitions,
};
pub use lookup::{
    collection_oid, index_definition, names_in, no_relation, qualified, relation_name, table_oid,
};
pub(crate) use privilege::{AccessLookup, Relation};
pub(crate) use routine::{RoutineName, routine_oid, routine_texts};
pub(crate) use sequence::{sequence_of_oid, sequence_table};
pub(crate) use trigger::trigger_definitions;
pub(crate) use user_type::named_types;

/// What a table's rows are made from.
struct Snapshot {
    catalog: Arc<dyn Catalog>,
    session: SessionInfo,
}

impl Snapshot {
    /// The collections that are no materialized views.
    fn plain_tables(&self) -> Vec<Arc<nodedb_types::Collection>> {
        let mut all = self.catalog.collections();
        all.retain(|table| table.materialized.is_none());
        all
    }
}

type Row = Vec<Value>;

/// A table of the catalog.
struct Table {
    schema: &'static str,
    name: &'static str,
    /// Names and types, as in `relname text, relnatts int2`.
    columns: &'static str,
    /// `None`: there is never a row.
    rows: Option<fn(&Snapshot) -> Vec<Row>>,
}

const fn table_of(
    schema: &'static str,
    name: &'static str,
    columns: &'static str,
    rows: fn(&Snapshot) -> Vec<Row>,
) -> Table {
    Table {
        schema,
        name,
        columns,
        rows: Some(rows),
    }
}

const fn empty(schema: &'static str, name: &'static str, columns: &'static str) -> Table {
    Table {
        schema,
        name,
        columns,
        rows: None,
    }
}

static TABLES: &[&[Table]] = &[
    pg_class::TABLES,
    pg_other::TABLES,
    access::TABLES,
    schema::TABLES,
    granted::TABLES,
    sequence::TABLES,
    routine::TABLES,
    definitions::TABLES,
    user_type::TABLES,
    trigger::TABLES,
    extension::TABLES,
];

impl Table {
    fn columns(&self) -> Vec<ResultColumn> {
        self.columns
            .split(',')
            .map(|column| {
                let mut words = column.split_whitespace();
                let name = words.next().unwrap_or_default().to_owned();
                let word = words.next();
                let shown_as = match word {
                    Some("oid") => Some(CatalogType::Oid),
                    Some("char") => Some(CatalogType::Char),
                    Some("name") => Some(CatalogType::Name),
                    Some("int2vector") => Some(CatalogType::Numbers(DataType::Int2)),
                    Some("oidvector") => Some(CatalogType::Numbers(DataType::Int8)),
                    _ => None,
                };
                let data_type = match shown_as {
                    Some(shown) => shown.computed_as(),
                    None => word
                        .and_then(DataType::from_spelling)
                        .unwrap_or(DataType::Text(None)),
                };
                ResultColumn {
                    name,
                    data_type,
                    shown_as,
                }
            })
            .collect()
    }
}

/// A table bound to a snapshot.
struct Bound {
    table: &'static Table,
    snapshot: Snapshot,
}

impl VirtualTable for Bound {
    fn columns(&self) -> Vec<ResultColumn> {
        self.table.columns()
    }

    fn rows(&self) -> Result<RecordBatch> {
        let columns = self.columns();
        let fields: Vec<(String, DataType)> = columns
            .iter()
            .map(|c| (c.name.clone(), c.data_type))
            .collect();
        let mut builder = BatchBuilder::new(&fields);
        let rows = self.table.rows.map_or_else(Vec::new, |f| f(&self.snapshot));
        for row in rows {
            debug_assert_eq!(row.len(), columns.len(), "{}", self.table.name);
            for (i, value) in row.into_iter().enumerate() {
                builder.push_value(i, &value.coerce(&columns[i].data_type)?)?;
            }
            builder.end_row();
        }
        builder.finish()
    }

    fn is_always_empty(&self) -> bool {
        self.table.rows.is_none()
    }
}

/// A table of the system catalog, if there is one of that name.
pub(crate) fn table(
    schema: &str,
    name: &str,
    catalog: &Arc<dyn Catalog>,
    session: &SessionInfo,
) -> Option<Arc<dyn VirtualTable>> {
    let table = TABLES
        .iter()
        .flat_map(|t| t.iter())
        .find(|t| t.schema == schema && t.name == name)?;
    Some(Arc::new(Bound {
        table,
        snapshot: Snapshot {
            catalog: catalog.clone(),
            session: session.clone(),
        },
    }))
}

fn text(s: impl Into<String>) -> Value {
    Value::Text(s.into())
}

fn oid(n: i64) -> Value {
    Value::Int8(n)
}

fn int(n: i32) -> Value {
    Value::Int4(n)
}

const NULL: Value = Value::Null;
const YES: Value = Value::Bool(true);
const NO: Value = Value::Bool(false);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_table_has_names_and_types() {
        for table in TABLES.iter().flat_map(|t| t.iter()) {
            let columns = table.columns();
            assert!(!columns.is_empty());
            for column in &columns {
                assert!(!column.name.is_empty(), "{}", table.name);
            }
        }
    }
}
