//! The columns of the system's tables and views, read from `layouts.txt`.

use std::collections::HashMap;
use std::sync::LazyLock;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::user_type::Declared;
use nodedb_types::datatype::RowType;
use nodedb_types::datatype::table::numbers::{INT2VECTOR, OIDVECTOR};
use nodedb_types::{Column, DataType, RelationName, Value};

pub(super) struct Layout {
    pub name: RelationName,
    pub oid: i64,
    pub is_view: bool,
    /// The OID of its row type and that of the type's arrays, if it has one.
    pub row_type: Option<(i64, i64)>,
    pub columns: Vec<ResultColumn>,
    /// Whether each column is declared `NOT NULL`.
    pub required: Vec<bool>,
}

pub(super) static LAYOUTS: LazyLock<Vec<Layout>> = LazyLock::new(|| {
    let lines = include_str!("layouts.txt")
        .lines()
        .filter(|line| !line.starts_with('#'));
    lines
        .map(|line| Layout::read(line).expect("layouts.txt is well-formed"))
        .collect()
});

/// Iterates over the layouts of the relations that the catalog lists: the system's, and those of PostGIS if it is installed.
pub(super) fn listed(
    catalog: &dyn nodedb_expr::catalog::Catalog,
) -> impl Iterator<Item = &'static Layout> + use<> {
    LAYOUTS.iter().chain(super::postgis::layouts(catalog))
}

/// By name alone: no two schemas have the same.
static BY_NAME: LazyLock<HashMap<&str, &Layout>> = LazyLock::new(|| {
    LAYOUTS
        .iter()
        .map(|layout| (&*layout.name, layout))
        .collect()
});

impl Layout {
    /// Looks up the layout of a system table or view.
    pub fn find(schema: &str, name: &str) -> Option<&'static Layout> {
        let found = BY_NAME.get(name).copied();
        found.filter(|layout| layout.name.schema() == schema)
    }

    /// Returns the OID of a `pg_catalog` table. `pg_depend` and `pg_description` use it to identify the kind of an object.
    pub fn class(name: &str) -> i64 {
        BY_NAME.get(name).map_or(0, |layout| layout.oid)
    }

    /// Returns the type of its rows, if PostgreSQL has one for it.
    pub fn rows(&self) -> Option<RowType> {
        let (oid, _) = self.row_type?;
        let fields = self
            .columns
            .iter()
            .map(|own| (own.name.clone(), own.data_type));
        RowType::of_system(oid as u32, &self.name, fields).ok()
    }

    /// Returns the default of each column, for rows that omit it. It is NULL, or the type's zero value if the column is
    /// never NULL. A layout does not keep them: making a value can be interrupted, which would poison [`LAYOUTS`].
    pub fn defaults(&self) -> Vec<Value> {
        let default = |(column, is_required): (&ResultColumn, &bool)| match column.data_type {
            _ if !*is_required => Value::Null,
            DataType::Bool => Value::Bool(false),
            DataType::Text(_) => Value::from(""),
            of @ (INT2VECTOR | OIDVECTOR) => {
                nodedb_types::text::parse("", &of).unwrap_or(Value::Null)
            }
            of => Value::Int8(0).coerce(&of).unwrap_or(Value::Null),
        };
        self.columns
            .iter()
            .zip(&self.required)
            .map(default)
            .collect()
    }

    /// Returns the columns in the form that those of a table have.
    pub fn table_columns(&self) -> impl Iterator<Item = Column> {
        let all = self.columns.iter().zip(&self.required);
        all.map(|(own, required)| Column {
            not_null: *required,
            ..Column::of_declared(&*own.name, own.declared())
        })
    }

    pub fn read(line: &str) -> Option<Layout> {
        let (head, list) = line.split_once(": ")?;
        let words: Vec<&str> = head.split(' ').collect();
        let (name, oid, kind, row_type) = match words[..] {
            [name, oid, kind] => (name, oid, kind, None),
            [name, oid, kind, row, array] => {
                (name, oid, kind, row.parse().ok().zip(array.parse().ok()))
            }
            _ => return None,
        };
        let (schema, name) = name.split_once('.')?;
        let (mut columns, mut required) = (Vec::new(), Vec::new());
        for column in list.split(", ") {
            let (name, declared) = column.split_once(' ')?;
            let type_name = declared.trim_end_matches('!');
            let built_in = || DataType::from_spelling(type_name).map(Declared::from);
            let own = Declared::standard(type_name).or_else(built_in)?;
            let data_type = own.data_type.unrounded();
            required.push(declared != type_name);
            columns.push(ResultColumn::new(name.to_owned(), data_type, own));
        }
        Some(Layout {
            name: RelationName::new(schema, name),
            oid: oid.parse().ok()?,
            is_view: kind == "view",
            row_type,
            columns,
            required,
        })
    }
}
