//! `pg_catalog` and `information_schema` over a catalog snapshot.
//!
//! [`layout`] has the columns of every table. A table that can have rows also has a line in [`TABLES`], with the function
//! that makes them from the snapshot. OIDs are made from ids, in a range for each kind of object ([`lookup`]).

/// A [`Row`] of these columns and values.
macro_rules! row {
    ($($column:ident: $value:expr),* $(,)?) => {
        vec![$((stringify!($column), nodedb_types::Value::from($value))),*]
    };
}

mod access;
mod built_in;
mod cache;
mod constraint;
mod definitions;
mod deparse;
mod depend;
mod description;
mod extended_statistics;
mod extension;
mod granted;
mod index;
mod indirect;
mod keys;
mod layout;
mod literal;
mod lookup;
mod monitoring;
mod names;
mod node_tree;
mod partition;
mod pg_class;
mod pg_other;
mod pg_stats;
mod pg_type;
mod postgis;
mod privilege;
mod publication;
mod routine;
mod rows;
mod schema;
mod search;
mod sequence;
mod shared_depend;
mod standard;
mod statistics;
mod stored;
mod text_search;
mod trigger;
mod type_input;
mod usage;
mod user_type;
mod visibility;

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_expr::catalog::{Catalog, ResultColumn, SessionInfo, VirtualTable};
use nodedb_types::access::{ObjectKind, Privilege};
use nodedb_types::arrow_map::BatchBuilder;
use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::identifier::REGPROC;
use nodedb_types::name::{NameResolver, SearchPath};
use nodedb_types::{DataType, Failure, Result, Value};

use keys::Keys;
use layout::Layout;

pub use deparse::{built_in_operands, has_built_in_cast};
pub use literal::ObjectLiteral;
pub use lookup::{namespace_names, relation_oid};
pub use monitoring::is_secret;
pub use pg_class::SYSTEM_COLUMNS;
pub use pg_stats::{ancestors, visible_statistics};
pub use privilege::Lookup;
pub use publication::publication_tables;
pub use routine::{RoutineName, routine_oid};
pub use search::{find_relation, is_system_relation};
pub use sequence::sequence_table;
pub use statistics::has_core_counters;
pub use stored::DefinitionBinder;

/// The catalog version, session and binder from which the rows of the system catalog tables are built.
#[derive(Clone)]
pub struct Snapshot {
    pub catalog: Arc<dyn Catalog>,
    pub session: SessionInfo,
    pub binder: &'static dyn DefinitionBinder,
}

impl Snapshot {
    /// Returns a copy of this snapshot that uses `path` as the session's search path.
    pub fn along(&self, path: &Arc<SearchPath>) -> Snapshot {
        let mut copy = self.clone();
        copy.session.inputs.path = path.clone();
        copy
    }

    /// Whether the current role has `USAGE` on a schema.
    fn uses(&self, schema: &str) -> bool {
        let (who, access) = (self.catalog.who(), self.schema_access(schema));
        let allowed = access.allows(ObjectKind::Schema, &who);
        allowed.has(Privilege::Usage) || self.session.inputs.path.is_own_temporary(schema)
    }

    /// Returns the resolver of the session's names. The names of a stored definition need no privileges.
    pub fn names(&self) -> NameResolver<'_, impl Fn(&str) -> bool> {
        let path = &self.session.inputs.path;
        path.resolver(move |schema| path.is_of_definitions() || self.uses(schema))
    }

    /// The collections that are no materialized views.
    fn plain_tables(&self) -> Vec<Arc<nodedb_types::Collection>> {
        let mut all = self.catalog.collections();
        all.retain(|table| table.materialized.is_none());
        all
    }

    fn database(&self) -> &str {
        &self.session.database
    }
}

/// Columns with their values. The others have their [`Layout::defaults`]. A column of the type `regproc` may get the
/// name of a built-in function.
type Row = Vec<(&'static str, Value)>;
/// The values of a row, in the order of a list of columns.
type Values = Vec<Value>;

/// A table that can have rows.
struct Table {
    name: &'static str,
    rows: Rows,
}

type KeyedRows = fn(&Snapshot, &Keys<'_>) -> Vec<Row>;

enum Rows {
    Named(fn(&Snapshot) -> Vec<Row>),
    /// With the columns by which rows can be looked up. The function may leave out the rows that have none of the keys.
    Keyed(&'static [&'static str], KeyedRows),
    /// With the names of the columns, separated by commas.
    Listed(&'static str, fn(&Snapshot) -> Vec<Values>),
}

const fn named(name: &'static str, rows: fn(&Snapshot) -> Vec<Row>) -> Table {
    Table {
        name,
        rows: Rows::Named(rows),
    }
}

const fn keyed(name: &'static str, columns: &'static [&'static str], rows: KeyedRows) -> Table {
    Table {
        name,
        rows: Rows::Keyed(columns, rows),
    }
}

const fn table_of(
    name: &'static str,
    columns: &'static str,
    rows: fn(&Snapshot) -> Vec<Values>,
) -> Table {
    Table {
        name,
        rows: Rows::Listed(columns, rows),
    }
}

static TABLES: &[&[Table]] = &[
    access::TABLES,
    built_in::TABLES,
    constraint::TABLES,
    definitions::TABLES,
    depend::TABLES,
    description::TABLES,
    extended_statistics::TABLES,
    extension::TABLES,
    granted::TABLES,
    index::TABLES,
    indirect::TABLES,
    monitoring::TABLES,
    partition::TABLES,
    pg_class::TABLES,
    pg_other::TABLES,
    pg_stats::TABLES,
    pg_type::TABLES,
    postgis::TABLES,
    publication::TABLES,
    routine::TABLES,
    schema::TABLES,
    sequence::TABLES,
    shared_depend::TABLES,
    standard::TABLES,
    statistics::TABLES,
    text_search::TABLES,
    trigger::TABLES,
    usage::TABLES,
    user_type::TABLES,
];

impl Rows {
    fn of(&self, snapshot: &Snapshot, keys: &Keys<'_>) -> Vec<Row> {
        match self {
            Rows::Named(rows) => rows(snapshot),
            Rows::Keyed(_, rows) => rows(snapshot, keys),
            Rows::Listed(columns, rows) => rows(snapshot)
                .into_iter()
                .map(|values| listed(columns, values))
                .collect(),
        }
    }
}

/// Computes all rows of a table.
fn rows_of(name: &str, snapshot: &Snapshot) -> Vec<Row> {
    visibility::filter(name, snapshot, unfiltered_rows(name, snapshot))
}

/// Computes the rows of a table, with those of the extensions that are not installed.
fn unfiltered_rows(name: &str, snapshot: &Snapshot) -> Vec<Row> {
    let mut all = TABLES.iter().copied().flatten();
    let found = all.find(|table| table.name == name);
    found.map_or_else(Vec::new, |table| table.rows.of(snapshot, &Keys::All))
}

fn listed(columns: &'static str, values: Values) -> Row {
    debug_assert_eq!(columns.split(',').count(), values.len(), "{columns}");
    columns.split(',').map(str::trim).zip(values).collect()
}

/// A table bound to a snapshot.
struct Bound {
    layout: &'static Layout,
    rows: Option<&'static Rows>,
    snapshot: Snapshot,
}

impl VirtualTable for Bound {
    fn columns(&self) -> Vec<ResultColumn> {
        self.layout.columns.clone()
    }

    fn rows(&self) -> Result<RecordBatch> {
        cache::rows(&self.snapshot, &self.layout.name, || {
            self.compute(&Keys::All)
        })
    }

    fn has_lookup(&self, column: usize) -> bool {
        let name = self.layout.columns[column].name.as_str();
        matches!(self.rows, Some(Rows::Keyed(columns, _)) if columns.contains(&name))
    }

    fn rows_where(&self, column: usize, keys: &[Value]) -> Result<RecordBatch> {
        match Keys::of(keys).filter(|_| self.has_lookup(column)) {
            Some(keys) if cache::admit_lookup(&self.snapshot, &self.layout.name) => {
                self.compute(&keys)
            }
            _ => self.rows(),
        }
    }

    fn is_always_empty(&self) -> bool {
        self.rows.is_none()
    }

    fn oid(&self) -> Option<i64> {
        Some(self.layout.oid)
    }
}

impl Bound {
    fn compute(&self, keys: &Keys<'_>) -> Result<RecordBatch> {
        let columns = &self.layout.columns;
        let fields: Vec<(String, DataType)> = columns
            .iter()
            .map(|c| (c.name.clone(), c.data_type))
            .collect();
        let mut builder = BatchBuilder::new(&fields);
        let defaults = self.layout.defaults();
        let mut given: Vec<Option<Value>> = vec![None; columns.len()];
        let rows = self
            .rows
            .map_or_else(Vec::new, |rows| rows.of(&self.snapshot, keys));
        for row in visibility::filter(&self.layout.name, &self.snapshot, rows) {
            let mut next = 0;
            for (name, value) in row {
                // Rows list their columns mostly in order.
                let at = (next..columns.len())
                    .chain(0..next)
                    .find(|at| columns[*at].name == name);
                let at = at.ok_or_else(|| {
                    Failure::internal(format!("{} has no column {name}", self.layout.name))
                })?;
                next = at + 1;
                given[at] = Some(of_column(value, columns[at].data_type)?);
            }
            for (at, value) in given.iter_mut().enumerate() {
                builder.push_value(at, value.take().as_ref().unwrap_or(&defaults[at]))?;
            }
            builder.end_row();
        }
        builder.finish()
    }
}

/// Converts the value that a row gives for a column to the column's type.
fn of_column(value: Value, to: DataType) -> Result<Value> {
    match (value, to) {
        (Value::Text(name), REGPROC) => oid(built_in::oid_of(&name)).coerce(&to),
        (Value::Text(text), DataType::Logical(_)) => nodedb_types::text::parse(&text, &to),
        (value, _) => value.coerce(&to),
    }
}

/// Returns the OID of a table or view of the system.
pub fn system_oid(name: &str) -> Option<i64> {
    Some(Layout::class(name)).filter(|oid| *oid != 0)
}

/// Returns the row type of a table or view of the system.
pub fn system_row_type(name: &nodedb_types::RelationName) -> Option<RowType> {
    Layout::find(name.schema(), name)?.rows()
}

/// Returns the row type of the table or view of the system that has this OID.
pub fn system_row_type_of(relation: u32) -> Option<RowType> {
    let mut all = layout::LAYOUTS.iter();
    all.find(|own| own.oid == i64::from(relation))?.rows()
}

/// Returns the system catalog table with this name, if there is one.
pub fn table(
    schema: &str,
    name: &str,
    catalog: &dyn Catalog,
    snapshot: impl FnOnce() -> Snapshot,
) -> Option<Arc<dyn VirtualTable>> {
    let of_extension = || {
        monitoring::extension_view(schema, name, catalog)
            .or_else(|| postgis::layout(schema, name, catalog))
    };
    let layout = Layout::find(schema, name).or_else(of_extension)?;
    let table = TABLES
        .iter()
        .copied()
        .flatten()
        .find(|table| table.name == name);
    Some(Arc::new(Bound {
        layout,
        rows: table.map(|table| &table.rows),
        snapshot: snapshot(),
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

fn yes_or_no(is_so: bool) -> Value {
    text(if is_so { "YES" } else { "NO" })
}

/// An array, or NULL instead of an empty one.
fn list_or_null<T>(items: impl IntoIterator<Item = T>) -> Value
where
    Vec<T>: Into<Value>,
{
    let items: Vec<T> = items.into_iter().collect();
    if items.is_empty() { NULL } else { items.into() }
}

/// An `int2vector` or an `oidvector`.
fn numbers<T: ToString>(items: impl IntoIterator<Item = T>) -> Value {
    text(
        items
            .into_iter()
            .map(|item| item.to_string())
            .collect::<Vec<_>>()
            .join(" "),
    )
}

const NULL: Value = Value::Null;
const YES: Value = Value::Bool(true);
const NO: Value = Value::Bool(false);
