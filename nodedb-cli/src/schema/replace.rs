//! The items that must be dropped and created again because of a change in another item.
//!
//! A rehearsal cannot find these. It has no rows, and it drops only what follows from its definition.

use nodedb_types::quote::quoted;

use super::step::{Rows, Step};
use super::verdict::Verdict;
use crate::dump::item::{Catalog, Item, Kind};
use crate::words::{Words, identifiers, list};

/// The options that an array keeps from its creation.
const SHAPE: [&str; 3] = ["bounds", "tile_extents", "dense"];
/// The options of a model that decide which vector a text gets.
const OF_VECTORS: [&str; 3] = ["provider", "model", "dimensions"];

/// Whether an item of the schema `current` cannot stay, even if its own definition does.
pub fn is_needed(item: &Item, current: &Catalog, wanted: &Catalog) -> bool {
    let (both, table) = ([current, wanted], item.table());
    let differ =
        |[old, new]: [Option<&Item>; 2]| old.map(|own| &own.body) != new.map(|own| &own.body);
    let changes = |what: &str, of: &str| differ(both.map(|all| all.property(what, of)));
    let changes_key = || differ(both.map(|all| all.primary_key(table)));
    let changes_type_in = |key: &Item| {
        let names = identifiers(key.body.split_once('(').map_or("", |(_, rest)| rest));
        names
            .iter()
            .any(|name| differ(both.map(|all| all.get(&format!("{table}.{}", quoted(name))))))
    };
    match item.kind {
        // Only a new column can get a generation expression.
        Kind::Column => {
            wanted.property("EXPRESSION", &item.key).is_some() && changes("EXPRESSION", &item.key)
        }
        Kind::Table if current.has_engine(table, "array") => {
            SHAPE.iter().any(|option| changes(option, table))
                || changes_key()
                || current.primary_key(table).is_some_and(changes_type_in)
        }
        // The body of a table has its partition key.
        Kind::Table => current.is_partitioned(table) && changes_type_in(item),
        // Old versions and replicas identify a row by its key.
        Kind::Versioning => changes_key(),
        Kind::TableOption if item.name.starts_with("sync") => changes_key(),
        // A column that a filter reads cannot get another type.
        Kind::Stream => {
            let names = identifiers(item.sql.split_once(" WHERE ").map_or("", |(_, rest)| rest));
            item.sources.iter().any(|source| {
                names.iter().any(|name| {
                    let key = format!("{source}.{}", quoted(name));
                    current.get(&key).is_some() && differ(both.map(|all| all.get(&key)))
                })
            })
        }
        Kind::Embedding => vector_options(item, current) != vector_options(item, wanted),
        // A row that refers to a partition would keep it from being detached.
        Kind::Constraint => referenced(item).is_some_and(|parent| {
            current.of_kind(Kind::Attachment).any(|own| {
                let partition = own.parent.as_deref().unwrap_or_default();
                current.tables_above(partition).contains(&parent.as_str())
                    && is_detached(own, current, wanted)
            })
        }),
        _ => false,
    }
}

/// Whether an attachment ends, at least for a while: it changes, or one of its two tables is dropped.
fn is_detached(attachment: &Item, current: &Catalog, wanted: &Catalog) -> bool {
    let tables = attachment.parent.iter().chain(&attachment.sources);
    tables
        .filter_map(|key| current.get(key))
        .chain([attachment])
        .any(|old| {
            wanted.get(&old.key).is_none_or(|new| new.body != old.body)
                || is_needed(old, current, wanted)
        })
}

/// The table that a foreign key refers to.
pub fn referenced(constraint: &Item) -> Option<String> {
    let mut words = Words::printed(&constraint.body);
    words.through("REFERENCES")?;
    words.name()
}

/// The options [`OF_VECTORS`] that the model of an embedding has in a schema.
fn vector_options<'a>(embedding: &Item, schema: &'a Catalog) -> Option<Vec<&'a str>> {
    let mut words = Words::printed(&embedding.body);
    words.through("USING")?;
    let mut options = list(&schema.get(&format!("MODEL {}", words.name()?))?.body);
    options.retain(|own| Words::printed(own).sees_any(&OF_VECTORS));
    Some(options)
}

/// The step that follows the removal of an embedding which is replaced. The vectors of the old text or model would stay.
pub fn clearing(old: &Item, wanted: &Catalog) -> Option<Step> {
    wanted
        .get(&old.key)
        .filter(|_| old.kind == Kind::Embedding)?;
    let (table, name) = (old.table(), &old.name);
    let (key, rows) = (format!("{table}.{name}"), Rows::with_value(name));
    let verdict = Verdict::losing("the vectors", &key, Some(rows));
    let mut step = Step::on(old, format!("UPDATE {table} SET {name} = NULL"), verdict).slow();
    step.assignment = Some((name.clone(), "NULL".to_owned()));
    Some(step)
}
