//! The size functions, such as `pg_total_relation_size`. A size that the role may not see is NULL.

use nodedb_types::datatype::table::identifier::{OID, REGCLASS};
use nodedb_types::datatype::table::string::NAME;
use nodedb_types::row::{self as encoding, RowView};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::look;
use crate::catalog::lookup::{CatalogLookup, CatalogRow};
use crate::function::{Argument, Function, arguments, row};

const RELATION: &[Argument] = &[Argument::Is(REGCLASS)];
const FORK: &[Argument] = &[Argument::Is(REGCLASS), Argument::Is(DataType::Text(None))];
const BYTES: DataType = DataType::Int8;
const OF_DATABASE: &str = "the bytes of a database's tables and indexes";
const OF_TABLESPACE: &str = "the bytes of all databases, for `pg_default`";

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    look("pg_relation_size", RELATION, BYTES, |v, l| of_relation(&["relation"], v, l), "the bytes of a table's rows, or of an index"),
    look("pg_relation_size", FORK, BYTES, of_fork, "the bytes of a relation for the fork `main`, and 0 for other forks"),
    look("pg_relation_filenode", RELATION, OID, file_number, "`pg_class.relfilenode`, which is the OID of a relation with stored rows; no file has this name"),
    look("pg_table_size", RELATION, BYTES, |v, l| of_relation(&["table"], v, l), "the bytes of a table with its history, without indexes"),
    look("pg_indexes_size", RELATION, BYTES, |v, l| of_relation(&["indexes"], v, l), "the bytes of a table's indexes"),
    look("pg_total_relation_size", RELATION, BYTES, |v, l| of_relation(&["table", "indexes"], v, l), "the bytes of a table with its history and its indexes"),
    look("pg_database_size", &[Argument::Is(NAME)], BYTES, of_named_database, OF_DATABASE),
    look("pg_database_size", &[Argument::Is(OID)], BYTES, of_database, OF_DATABASE),
    look("pg_tablespace_size", &[Argument::Is(NAME)], BYTES, of_named_tablespace, OF_TABLESPACE),
    look("pg_tablespace_size", &[Argument::Is(OID)], BYTES, of_tablespace, OF_TABLESPACE),
    row("pg_column_size", &[Argument::Any], DataType::Int4, of_value, "the bytes of a value in a row, before compression"),
];

/// Whether this is a size function. The sizes must be measured before a statement calls one that reads the catalog.
pub fn shows_size(name: &str) -> bool {
    name.ends_with("_size") && FUNCTIONS.iter().any(|function| function.name == name)
}

fn file_number(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => {
        let number = lookup.row("pg_class", *oid).map(|row| row.number("relfilenode"));
        Ok(number.filter(|number| *number != 0).map_or(Value::Null, Value::Int8))
    })
}

/// Returns the sum of these `parts` of a relation's size. A relation without storage, such as a view, has the size 0.
fn of_relation(parts: &[&str], values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => {
        let Some(sizes) = lookup.relation_sizes(*oid) else {
            return Ok(lookup.row("pg_class", *oid).map_or(Value::Null, |_| Value::Int8(0)));
        };
        let bytes = |(name, value): &(&str, Value)| match value {
            Value::Int8(bytes) if parts.contains(name) => *bytes,
            _ => 0,
        };
        Ok(sizes.iter().map(bytes).reduce(|a, b| a + b).map_or(Value::Null, Value::Int8))
    })
}

fn of_fork(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    match &*CatalogRow::key(&values[1]) {
        "main" => of_relation(&["relation"], &values[..1], lookup),
        "fsm" | "vm" | "init" => of_relation(&[], &values[..1], lookup),
        _ => Err(
            Failure::new(SqlState::InvalidParameterValue, "invalid fork name")
                .with_hint("Valid fork names are \"main\", \"fsm\", \"vm\", and \"init\"."),
        ),
    }
}

fn missing(code: SqlState, what: &str, name: &Value) -> Failure {
    Failure::new(
        code,
        format!("{what} \"{}\" does not exist", CatalogRow::key(name)),
    )
}

fn of_named_database(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let found = lookup.rows("pg_database", "datname", &values[0]).pop();
    let found =
        found.ok_or_else(|| missing(SqlState::InvalidCatalogName, "database", &values[0]))?;
    of_database(&[Value::Int8(found.number("oid"))], lookup)
}

fn of_database(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    arguments!(values, Value::Int8(oid) => Ok(lookup.database_size(*oid).map_or(Value::Null, Value::Int8)))
}

fn of_named_tablespace(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let found = lookup.rows("pg_tablespace", "spcname", &values[0]).pop();
    let found =
        found.ok_or_else(|| missing(SqlState::UndefinedObject, "tablespace", &values[0]))?;
    of_tablespace(&[Value::Int8(found.number("oid"))], lookup)
}

fn of_tablespace(values: &[Value], lookup: &dyn CatalogLookup) -> Result<Value> {
    let databases = lookup.rows("pg_database", "dattablespace", &values[0]);
    let bytes: Option<i64> = databases
        .iter()
        .map(|own| lookup.database_size(own.number("oid")))
        .sum();
    Ok(bytes
        .filter(|_| !databases.is_empty())
        .map_or(Value::Null, Value::Int8))
}

fn of_value(values: &[Value]) -> Result<Value> {
    let Some(data_type) = values[0].data_type_hint() else {
        return Ok(Value::Null);
    };
    let encoded = encoding::encode(values, &[data_type])?;
    let bytes = RowView::new(&encoded)?.column_bytes(0)?;
    Ok(bytes.map_or(Value::Null, |bytes| Value::Int4(bytes.len() as i32)))
}
