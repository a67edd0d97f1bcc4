//! The output for Rust: a module that implements the traits of `nodedb_client::typed`.

use std::collections::HashSet;

use nodedb_client::DataType;
use nodedb_server::client_schema::Column;

use super::{NOTICE, Named, identifier, is_optional, quoted, schema_json, value_type};

/// The names that generated identifiers must avoid: Rust's keywords, and names that the generated code and its traits
/// already use.
#[rustfmt::skip]
pub(super) const RESERVED: &[&str] = &[
    "abstract", "as", "async", "await", "become", "box", "break", "columns", "connect", "const", "continue", "crate", "do",
    "dyn", "else", "enum", "extern", "false", "final", "fn", "for", "gen", "if", "impl", "in", "let", "loop", "macro",
    "match", "mod", "move", "mut", "override", "priv", "pub", "ref", "return", "self", "static", "struct", "super", "table",
    "trait", "true", "try", "type", "typeof", "unsafe", "unsized", "use", "virtual", "where", "while", "yield",
];

fn mapped(column: &Column) -> String {
    let (of, is_array) = value_type(column);
    let name = match of {
        DataType::Bool => "bool",
        DataType::Int2 => "i16",
        DataType::Int4 => "i32",
        DataType::Int8 => "i64",
        DataType::Float4 => "f32",
        DataType::Float8 => "f64",
        DataType::Bytea => "Vec<u8>",
        DataType::Vector(_) => "Vec<f32>",
        _ => "String",
    };
    let name = if is_array {
        format!("Vec<Option<{name}>>")
    } else {
        name.to_owned()
    };
    if column.nullable {
        format!("Option<{name}>")
    } else {
        name
    }
}

/// A column with the name of its field.
type Field<'a> = (&'a Column, String);

fn lines<'a>(
    fields: impl IntoIterator<Item = &'a Field<'a>>,
    line: impl Fn(&Column, &str) -> String,
) -> String {
    let all = fields.into_iter();
    all.map(|(column, field)| line(column, field) + "\n")
        .collect()
}

fn relation(named: &Named, fields: &[Field<'_>]) -> String {
    let (name, function, table) = (&named.pascal, &named.snake, named.quoted());
    let members = lines(fields, |c, field| {
        format!("    pub {field}: {},", mapped(c))
    });
    let constants = lines(fields, |column, field| {
        format!(
            "    pub const {}: typed::Column<Self, {}, {}> = typed::Column::new({:?});",
            field.to_uppercase(),
            mapped(column),
            !column.generated,
            quoted(&column.name)
        )
    });
    let columns = Vec::from_iter(fields.iter().map(|(column, _)| quoted(&column.name)));
    let reads = lines(fields, |_, f| format!("            {f}: cells.take()?,"));
    format!(
        "
pub fn {function}(channel: &Channel) -> typed::Table<'_, {name}Row> {{
    typed::Table::new(channel)
}}

#[derive(Clone, Debug, PartialEq)]
pub struct {name}Row {{
{members}}}

impl {name}Row {{
{constants}}}

impl typed::Relation for {name}Row {{
    const TABLE: &'static str = {table:?};
    const COLUMNS: &'static [&'static str] = &{columns:?};

    fn read(cells: &mut typed::Cells<'_>) -> Result<Self> {{
        Ok(Self {{
{reads}        }})
    }}
}}
"
    )
}

fn keyed(named: &Named, fields: &[Field<'_>]) -> String {
    let is_single = named.table.key.len() == 1;
    let types = Vec::from_iter(named.key().map(mapped)).join(", ");
    let key = if is_single {
        types
    } else {
        format!("({types})")
    };
    let terms = named.table.key.iter().enumerate().filter_map(|(at, name)| {
        let (_, field) = fields.iter().find(|(column, _)| column.name == *name)?;
        let part = if is_single {
            String::new()
        } else {
            format!(".{at}")
        };
        Some(format!(
            ".and(Self::{}.eq(key{part}))",
            field.to_uppercase()
        ))
    });
    let (name, terms) = (&named.pascal, terms.collect::<String>());
    format!(
        "
impl typed::Keyed for {name}Row {{
    type Key = {key};

    fn has_key(key: Self::Key) -> typed::Condition<Self> {{
        typed::Condition::all(){terms}
    }}
}}
"
    )
}

fn writable(named: &Named, fields: &[Field<'_>]) -> String {
    let name = &named.pascal;
    let fields = || fields.iter().filter(|(column, _)| !column.generated);
    let members = lines(fields(), |column, field| {
        if column.default {
            format!("    pub {field}: Option<{}>,", mapped(column))
        } else {
            format!("    pub {field}: {},", mapped(column))
        }
    });
    let assignments = lines(fields(), |column, field| {
        let set = format!("Self::{}.set", field.to_uppercase());
        if column.default {
            format!("            row.{field}.map(|value| {set}(value)),")
        } else {
            format!("            Some({set}(row.{field})),")
        }
    });
    // A default value for a required column would hide that it was forgotten.
    let has_default = fields().all(|(column, _)| is_optional(column));
    let default = if has_default { ", Default" } else { "" };
    format!(
        "
/// A column with a default gets it for `None`.
#[derive(Clone, Debug, PartialEq{default})]
pub struct {name}Insert {{
{members}}}

impl typed::Writable for {name}Row {{
    type Insert = {name}Insert;

    fn assignments(row: Self::Insert) -> Vec<Option<typed::Assignment<Self>>> {{
        vec![
{assignments}        ]
    }}
}}
"
    )
}

pub(super) fn code(tables: &[Named]) -> String {
    let mut code = format!(
        "// {NOTICE}

#![allow(dead_code, unused_variables, non_snake_case, clippy::all)]

use nodedb_client::{{Channel, Client, Result, typed}};

/// Connects and presents the schema. Fails with 55N02, and the column named, if the database no longer fits it.
pub async fn connect(url: &str) -> Result<Client> {{
    let client = Client::connect(url).await?;
    client.expect_schema(SCHEMA).await?;
    Ok(client)
}}
"
    );
    for named in tables {
        let mut taken = HashSet::new();
        let fields = named.table.columns.iter();
        let fields = fields.map(|column| (column, identifier(&column.name, RESERVED, &mut taken)));
        let fields: Vec<Field<'_>> = fields.collect();
        code += &relation(named, &fields);
        if !named.table.key.is_empty() {
            code += &keyed(named, &fields);
        }
        if !named.table.read_only {
            code += &writable(named, &fields);
        }
    }
    let schema = schema_json(tables);
    let schema: String = schema
        .lines()
        .map(|line| format!("    {line:?},\n"))
        .collect();
    code + &format!("\npub const SCHEMA: &str = concat!(\n{schema});\n")
}
