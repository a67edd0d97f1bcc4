//! The output for Python: `TypedDict`s for the classes of `nodedb.typed`.

use nodedb_client::DataType;
use nodedb_server::client_schema::Column;

use super::{NOTICE, Named, is_optional, literal, schema_json, value_type};

#[rustfmt::skip]
pub(super) const RESERVED: &[&str] = &[
    "and", "as", "assert", "async", "await", "break", "class", "connection", "continue", "def", "del", "elif", "else",
    "except", "finally", "for", "from", "global", "if", "import", "in", "is", "lambda", "nonlocal", "not", "or", "pass",
    "raise", "return", "try", "while", "with", "yield",
];

fn mapped(column: &Column) -> String {
    let (of, is_array) = value_type(column);
    let name = match of {
        DataType::Bool => "bool",
        DataType::Int2 | DataType::Int4 | DataType::Int8 => "int",
        DataType::Float4 | DataType::Float8 => "float",
        DataType::Numeric(_) | DataType::WideNumeric(..) => "decimal.Decimal",
        DataType::Bytea => "bytes",
        DataType::Uuid => "uuid.UUID",
        DataType::Date => "datetime.date",
        DataType::Timestamp | DataType::TimestampTz => "datetime.datetime",
        DataType::Interval => "datetime.timedelta",
        _ if ["time", "timetz"].contains(&&*of.catalog_name()) => "datetime.time",
        _ if of.is_json() => "typing.Any",
        _ if of.is_dense_vector() => "list[float]",
        _ => "str",
    };
    let name = if is_array {
        format!("list[{name} | None]")
    } else {
        name.to_owned()
    };
    name + if column.nullable { " | None" } else { "" }
}

/// The functional form takes any name as a key.
fn typed_dict<'a>(
    name: String,
    columns: impl Iterator<Item = &'a Column>,
    of: fn(&Column) -> String,
) -> String {
    let items = columns.map(|column| format!("    {}: {},\n", literal(&column.name), of(column)));
    let items: String = items.collect();
    format!("\n{name} = typing.TypedDict(\"{name}\", {{\n{items}}})\n")
}

fn optional(column: &Column) -> String {
    format!("typing.NotRequired[{}]", mapped(column))
}

fn condition(column: &Column) -> String {
    let of = mapped(column);
    format!("typing.NotRequired[{of} | typed.Comparison[{of}]]")
}

fn inserted(column: &Column) -> String {
    if is_optional(column) {
        optional(column)
    } else {
        mapped(column)
    }
}

fn table_code(named: &Named) -> String {
    let (table, name) = (&named.table, &named.pascal);
    let mut code = typed_dict(format!("{name}Row"), table.columns.iter(), mapped);
    code += &typed_dict(format!("{name}Where"), table.columns.iter(), condition);
    let names = Vec::from_iter(table.columns.iter().map(|c| literal(&c.name))).join(", ");
    code += &format!("\n{name}Column = typing.Literal[{names}]\n");
    let mut bases = vec![format!("typed.Reads[{name}Row, {name}Where, {name}Column]")];
    if !table.key.is_empty() {
        code += &typed_dict(format!("{name}Key"), named.key(), mapped);
        bases.push(format!("typed.Gets[{name}Row, {name}Key]"));
    }
    if !table.read_only {
        code += &typed_dict(format!("{name}Insert"), named.writable(), inserted);
        bases.push(format!("typed.Inserts[{name}Row, {name}Insert]"));
    }
    if !table.read_only && !table.key.is_empty() {
        code += &typed_dict(format!("{name}Changes"), named.writable(), optional);
        bases.push(format!(
            "typed.Updates[{name}Row, {name}Key, {name}Changes]"
        ));
    }
    let bases = bases.join(",\n    ");
    code + &format!("\n\nclass {name}Table(\n    {bases},\n):\n    pass\n\n")
}

pub(super) fn code(tables: &[Named]) -> String {
    let types: String = tables.iter().map(table_code).collect();
    let members = tables.iter().enumerate().map(|(at, named)| {
        let (member, name) = (&named.snake, &named.pascal);
        format!("        self.{member} = {name}Table(connection, tables[{at}])\n")
    });
    let members: String = members.collect();
    let schema = schema_json(tables);
    let lines = schema
        .lines()
        .map(|line| format!("    {}\n", literal(line)));
    let schema: String = lines.collect();
    format!(
        r#"# {NOTICE}

import datetime
import decimal
import json
import typing
import uuid

import nodedb
from nodedb import typed
{types}
class Database:
    """Presents the schema. Raises nodedb.SchemaMismatch, with the column named, if the database no longer fits it."""

    def __init__(self, connection: nodedb.Connection) -> None:
        connection.expect_schema(SCHEMA)
        tables = json.loads(SCHEMA)["tables"]
        self.connection = connection
{members}

SCHEMA = (
{schema})
"#
    )
}
