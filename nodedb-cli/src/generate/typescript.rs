//! The output for TypeScript: one file without imports, which begins with `prelude.ts`.

use nodedb_client::DataType;
use nodedb_server::client_schema::Column;

use super::{NOTICE, Named, is_optional, literal, schema_json, value_type};

/// The type in TypeScript, and the name of its codec in the prelude.
fn mapped(column: &Column) -> (String, &'static str) {
    let (of, is_array) = value_type(column);
    let (name, codec) = match of {
        DataType::Bool => ("boolean", "plain"),
        DataType::Int2 | DataType::Int4 => ("number", "plain"),
        DataType::Int8 => ("bigint", "bigint"),
        DataType::Float4 | DataType::Float8 => ("number", "float"),
        DataType::Bytea => ("Uint8Array", "bytes"),
        // A row is sent as an object, not as JSON text.
        _ if of.is_json()
            && !["json", "jsonb"].contains(&column.type_name.trim_end_matches("[]")) =>
        {
            ("Json", "plain")
        }
        _ if of.is_json() => ("Json | typeof JSON_NULL", "json"),
        _ if of.is_dense_vector() => ("number[]", "plain"),
        _ => ("string", "plain"),
    };
    let name = if is_array {
        format!("({name} | null)[]")
    } else {
        name.to_owned()
    };
    let or_null = if column.nullable { " | null" } else { "" };
    (name + or_null, codec)
}

fn interface<'a>(
    name: String,
    columns: impl Iterator<Item = &'a Column>,
    may_lack: fn(&Column) -> bool,
) -> String {
    let members = columns.map(|column| {
        let mark = if may_lack(column) { "?" } else { "" };
        format!("  {}{mark}: {};\n", literal(&column.name), mapped(column).0)
    });
    match members.collect::<String>() {
        none if none.is_empty() => format!("\nexport type {name} = Record<string, never>;\n"),
        members => format!("\nexport interface {name} {{\n{members}}}\n"),
    }
}

pub(super) fn code(tables: &[Named]) -> String {
    let mut code = format!("// {NOTICE}\n\n{}", include_str!("prelude.ts"));
    let (mut members, mut values) = (String::new(), String::new());
    for named in tables {
        let (table, name, member) = (&named.table, &named.pascal, &named.snake);
        code += &interface(format!("{name}Row"), table.columns.iter(), |_| false);
        let mut calls = vec![format!("Reads<{name}Row>")];
        if !table.key.is_empty() {
            code += &interface(format!("{name}Key"), named.key(), |_| false);
            calls.push(format!("Gets<{name}Row, {name}Key>"));
        }
        if !table.read_only {
            code += &interface(format!("{name}Insert"), named.writable(), is_optional);
            calls.push(format!("Inserts<{name}Row, {name}Insert>"));
        }
        if !table.read_only && !table.key.is_empty() {
            calls.push(format!("Updates<{name}Row, {name}Key, {name}Insert>"));
        }
        members += &format!("  {member}: {};\n", calls.join(" & "));
        let columns = table.columns.iter().map(|column| {
            let (codec, is_array) = (mapped(column).1, value_type(column).1);
            format!(
                "      [{}, \"{codec}\", {is_array}],\n",
                literal(&column.name)
            )
        });
        values += &format!(
            "    {member}: calls(driver, {}, {}, [\n{}    ]),\n",
            literal(&named.quoted()),
            serde_json::json!(table.key),
            columns.collect::<String>()
        );
    }
    let schema = schema_json(tables);
    code + &format!(
        "
export interface Database {{
{members}}}

/** The typed calls, without presenting the schema: for a transaction of a client that has presented it. */
export function tables(driver: Driver): Database {{
  return {{
{values}  }};
}}

export const SCHEMA = {schema};
"
    )
}
