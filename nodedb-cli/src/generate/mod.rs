//! `ndb generate`: types and typed calls for the tables of a database.
//!
//! The server describes its tables. The output contains that description, which the program presents when it connects
//! (see `nodedb_protocol::client_schema`). Names from the database reach the output only as escaped strings, or as
//! identifiers that are reduced to ASCII letters, digits and underscores.

mod python;
mod rust;
mod typescript;

use std::collections::HashSet;
use std::io::Write;
use std::path::PathBuf;

use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use nodedb_client::{Client, DataType, Value};
use nodedb_server::client_schema::{Column, Table};
use nodedb_types::wire::Request;

use crate::embedded::Embedded;
use crate::exit::Exit;
use crate::key::KeyOptions;
use crate::{URL, login, not_connected};

/// The first line of the output, as a comment.
const NOTICE: &str = "Written by ndb generate. Do not edit it: run the command again.";

#[derive(Clone, Copy, ValueEnum)]
enum Language {
    /// TypeScript, for Node.js and browsers
    Ts,
    Python,
    Rust,
}

#[derive(Args)]
pub struct Generate {
    /// The language of the code
    #[arg(long, value_enum)]
    lang: Language,
    /// The file to write; otherwise standard output
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Only this table or view, as NAME or SCHEMA.NAME; may be repeated
    #[arg(long = "table", value_name = "NAME")]
    tables: Vec<String>,
    /// The server; by default that of NODEDB_URL, or ndb://127.0.0.1:6433
    #[arg(long)]
    url: Option<String>,
    /// A data directory that is not open, instead of a server
    #[arg(long, value_name = "DIR", conflicts_with = "url")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    key: KeyOptions,
}

/// A table with its names in the code.
struct Named {
    table: Table,
    /// Such as `order_items`.
    snake: String,
    /// Such as `OrderItems`. The names of types add a suffix.
    pascal: String,
}

impl Named {
    /// Its name in SQL.
    fn quoted(&self) -> String {
        format!(
            "{}.{}",
            quoted(&self.table.schema),
            quoted(&self.table.name)
        )
    }

    fn key(&self) -> impl Iterator<Item = &Column> {
        let names = self.table.key.iter();
        names.filter_map(|name| self.table.columns.iter().find(|c| c.name == *name))
    }

    fn writable(&self) -> impl Iterator<Item = &Column> {
        self.table.columns.iter().filter(|column| !column.generated)
    }
}

/// The type that the values of a column have in results, or its elements if it is an array, and whether it is one.
fn value_type(column: &Column) -> (DataType, bool) {
    let known = column.sent_as.as_deref().and_then(DataType::from_spelling);
    match known.unwrap_or(DataType::Text(None)) {
        DataType::Array(element) => (DataType::from(element).unrounded(), true),
        other => (other.unrounded(), false),
    }
}

/// Whether an insert may leave it out.
fn is_optional(column: &Column) -> bool {
    column.nullable || column.default
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// A string literal of JSON, which is also one of TypeScript and of Python.
fn literal(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// The schema that the program presents, as JSON with one line for each column.
fn schema_json(tables: &[Named]) -> String {
    let tables = tables.iter().map(|named| {
        let mut table = named.table.clone();
        let columns = table.columns.drain(..).map(|mut column| {
            column.sent_as = None;
            format!("\n    {}", serde_json::json!(column))
        });
        let columns = format!("\"columns\":[{}]", columns.collect::<Vec<_>>().join(","));
        // Quotes inside of names are escaped, so this finds only the member.
        let head = serde_json::json!(table).to_string();
        format!("\n  {}", head.replace("\"columns\":[]", &columns))
    });
    format!(
        "{{\"tables\":[{}\n]}}",
        tables.collect::<Vec<_>>().join(",")
    )
}

/// A name in lower case that begins with a letter, and is none of `reserved` or `taken`. It is added to `taken`.
fn identifier(name: &str, reserved: &[&str], taken: &mut HashSet<String>) -> String {
    let (mut spaced, mut was_lower) = (String::new(), false);
    let has_letters = name.contains(|c: char| c.is_ascii_alphanumeric());
    for c in name.chars() {
        if was_lower && c.is_ascii_uppercase() {
            spaced.push(' ');
        }
        was_lower = c.is_ascii_lowercase();
        if has_letters {
            spaced.push(c.to_ascii_lowercase())
        } else {
            // A number instead would change with the other names.
            spaced.push_str(&format!(" u{:x} ", u32::from(c)))
        }
    }
    let words = spaced.split(|c: char| !c.is_ascii_alphanumeric());
    let mut base = Vec::from_iter(words.filter(|word| !word.is_empty())).join("_");
    if !base.starts_with(|c: char| c.is_ascii_alphabetic()) {
        base.insert(0, 'n');
    }
    if reserved.contains(&&*base) {
        base.push('_');
    }
    let mut candidate = base.clone();
    // Without underscores, so that the names of types differ too.
    for number in 2.. {
        if taken.insert(candidate.replace('_', "")) {
            break;
        }
        candidate = format!("{base}{number}");
    }
    candidate
}

fn with_names(tables: Vec<Table>, reserved: &[&str]) -> Vec<Named> {
    let names = Vec::from_iter(tables.iter().map(|table| match &*table.schema {
        "public" => table.name.clone(),
        schema => format!("{schema}_{}", table.name),
    }));
    // Tables whose names are identifiers already choose first, so that no other table takes them.
    let mut order = Vec::from_iter(0..tables.len());
    order.sort_by_cached_key(|&at| {
        identifier(&names[at], reserved, &mut HashSet::new()) != tables[at].name
    });
    let (mut snakes, mut taken) = (vec![String::new(); tables.len()], HashSet::new());
    for at in order {
        snakes[at] = identifier(&names[at], reserved, &mut taken);
    }
    let named = tables.into_iter().zip(snakes).map(|(table, snake)| {
        let words = snake.split('_').filter(|word| !word.is_empty());
        let pascal = words.map(|word| word[..1].to_ascii_uppercase() + &word[1..]);
        Named {
            table,
            pascal: pascal.collect(),
            snake,
        }
    });
    named.collect()
}

async fn describe(client: &Client) -> Result<Vec<Table>> {
    let rows = client.request(&Request::DescribeSchema).await?;
    let rows = rows.collect().await?;
    let tables = rows.iter().map(|row| match row.values() {
        [Value::Text(json)] => Ok(serde_json::from_str(json)?),
        _ => bail!("the server has not described a table"),
    });
    tables.collect()
}

fn chosen(mut tables: Vec<Table>, names: &[String]) -> Result<Vec<Table>> {
    let is_meant = |table: &Table, name: &String| {
        *name == format!("{}.{}", table.schema, table.name)
            || table.schema == "public" && *name == table.name
    };
    let is_missing = |name: &&String| !tables.iter().any(|table| is_meant(table, name));
    if let Some(missing) = names.iter().find(is_missing) {
        bail!("relation \"{missing}\" does not exist");
    }
    tables.retain(|table| names.is_empty() || names.iter().any(|name| is_meant(table, name)));
    tables.retain(|table| !table.columns.is_empty());
    if tables.is_empty() {
        bail!("the database has no tables with columns");
    }
    Ok(tables)
}

pub async fn run(wanted: &Generate) -> Result<Exit> {
    let url = login::chosen_url(wanted.url.as_deref());
    let tables = match &wanted.data_dir {
        Some(dir) if !dir.is_dir() => bail!("{} is not a data directory", dir.display()),
        Some(dir) => {
            let node = Embedded::open(dir, wanted.key.secret(dir)?).await?;
            let tables = describe(node.client()).await;
            node.close()?;
            tables?
        }
        None => match login::connect(url.as_deref().unwrap_or(URL)).await {
            Ok(client) => describe(&client).await?,
            Err(failure) => return Ok(not_connected(&failure)),
        },
    };
    let tables = chosen(tables, &wanted.tables)?;
    let code = match wanted.lang {
        Language::Ts => typescript::code(&with_names(tables, &[])),
        Language::Python => python::code(&with_names(tables, python::RESERVED)),
        Language::Rust => rust::code(&with_names(tables, rust::RESERVED)),
    };
    match &wanted.output {
        Some(path) => std::fs::write(path, code)
            .with_context(|| format!("cannot write {}", path.display()))?,
        None => std::io::stdout().write_all(code.as_bytes())?,
    }
    Ok(Exit::Good)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_keeps_its_own_name() {
        let tables = ["UserData", "user_data"].map(|name| Table {
            schema: "public".into(),
            name: name.into(),
            key: Vec::new(),
            columns: Vec::new(),
            read_only: false,
        });
        let named = with_names(tables.into(), &[]);
        assert_eq!(
            [&named[0].snake, &named[1].snake],
            ["user_data2", "user_data"]
        );
    }

    #[test]
    fn any_names_become_distinct_identifiers() {
        let mut taken = HashSet::new();
        let names = ["orderItems", "order items", "type", "1st", "é", "*/ x", "ñ"];
        assert_eq!(
            names.map(|name| identifier(name, &["type"], &mut taken)),
            [
                "order_items",
                "order_items2",
                "type_",
                "n1st",
                "ue9",
                "x",
                "uf1"
            ]
        );
    }
}
