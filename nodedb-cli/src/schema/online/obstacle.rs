//! The reasons against a backfill that no rehearsal shows, or that it would explain poorly. Each completes the sentence
//! "no backfill, because …".

use std::collections::BTreeSet;

use anyhow::Result;
use tokio_postgres::Client;

use super::shadow::{Shadow, Table};
use super::{PART, TRIGGER, is_unfinished};
use crate::backfill::key::Key;
use crate::dump::item::{Catalog, Item, Kind};
use crate::dump::{COLD_TABLES, ask, literal};
use crate::schema::step::type_of;
use crate::words::{Words, bare, identifiers, qualifier};

/// The engines whose rows are written by protocols that refuse triggers, or that cannot add a column without a rewrite.
const ENGINES: [&str; 4] = ["document", "kv", "timeseries", "array"];
/// The sync subscriptions and their tables. Only a superuser sees them, and no other role can add a column to such a table.
const SUBSCRIBED: &str = "SELECT name, tables FROM ndb_subscriptions";
/// For a table: its owner, whether row policies apply to it, and a publication.
const OF_TABLE: &str = "SELECT quote_ident(r.rolname), \
    c.relrowsecurity AND c.relforcerowsecurity AND NOT (r.rolsuper OR r.rolbypassrls), \
    (SELECT min(pubname::text) FROM pg_publication_tables p \
    WHERE c.oid = ANY (partition_ancestors(format('%I.%I', schemaname, tablename)::regclass)) \
    OR c.oid = format('%I.%I', schemaname, tablename)::regclass) \
    FROM pg_class c JOIN pg_roles r ON r.oid = c.relowner WHERE c.oid = ";

/// Returns a reason that the definitions show.
pub fn in_schema(table: &Table<'_>) -> Option<String> {
    let (name, current) = (table.name, table.current);
    let has_engine = |engine: &&str| {
        table
            .parts()
            .any(|own| current.has_engine(&own.key, engine))
    };
    if let Some(engine) = ENGINES.into_iter().find(has_engine) {
        return Some(format!("{name} has the engine {engine}"));
    }
    let mut streams = current.of_kind(Kind::Stream);
    if let Some(stream) = streams.find(|own| own.sources.iter().any(|of| table.has(of))) {
        return Some(format!(
            "change stream {} would get an event for every row",
            stream.name
        ));
    }
    let has_new_column = table.shadows.iter().any(|own| own.old().is_none());
    if has_new_column && protections(table, current) != protections(table, table.wanted) {
        return Some(format!(
            "the new columns would be open to the old privileges, policies or triggers of {name}; change these first"
        ));
    }
    let names = |of: &str| {
        let columns = current
            .of_kind(Kind::Column)
            .filter(|own| own.table() == of);
        Vec::from_iter(columns.map(|own| &own.name))
    };
    if table.shadows.iter().any(|own| own.old().is_some())
        && let Some(partition) = table
            .parts()
            .find(|own| own.kind == Kind::Table && names(&own.key) != names(name))
    {
        return Some(format!(
            "partition {} has its own order of columns",
            partition.key
        ));
    }
    let mut routines = current.of_kind(Kind::Routine);
    let of_shadow = |own: &Shadow<'_>| of_column(table, own);
    (table.parts().find_map(of_part))
        .or_else(|| table.shadows.iter().find_map(of_shadow))
        .or_else(|| {
            let routine = routines.find(|own| copies_whole_rows(own, table))?;
            Some(format!(
                "{} may insert all columns of {name} elsewhere",
                routine.name
            ))
        })
}

/// The keys and bodies of the items of a schema that decide who can read and write a new column of the table.
fn protections<'c>(table: &Table<'_>, schema: &'c Catalog) -> BTreeSet<(&'c str, &'c str)> {
    let tables = table.parts().filter(|own| own.kind == Kind::Table);
    let mut endings = Vec::from_iter(tables.map(|own| format!(" ON {}", own.key)));
    endings.push(format!(" ON SCHEMA {}", qualifier(table.name)));
    let protects = |item: &&Item| {
        let is_of_kind = match item.kind {
            Kind::Privileges | Kind::Replaceable => true,
            Kind::Trigger | Kind::Setting => {
                !item.key.starts_with("COMMENT ") && !item.key.contains(TRIGGER)
            }
            _ => false,
        };
        is_of_kind && endings.iter().any(|own| item.key.ends_with(own))
    };
    let all = schema.items.iter().filter(protects);
    all.map(|own| (own.key.as_str(), own.body.as_str()))
        .collect()
}

/// The reason that a part of a table gives, whichever columns change.
fn of_part(item: &Item) -> Option<String> {
    let (name, table) = (&item.name, item.table());
    Some(match item.kind {
        Kind::Versioning => format!("{table} would get a new version of every row"),
        Kind::TableOption
            if name.starts_with("sync") || name == "audit" || name == "cold_after" =>
        {
            format!("{table} has the option {name}")
        }
        Kind::Trigger if Words::printed(&item.sql).through("ASYNC EXECUTE").is_some() => {
            format!("async trigger {name} would get an event for every row")
        }
        Kind::Trigger if bare(&Words::printed(name).name()?) > bare(TRIGGER) => {
            format!("trigger {name} would fire after the one that fills new rows")
        }
        Kind::Constraint
            if item.body.starts_with("CHECK")
                && item.body.ends_with(" NOT VALID")
                && !name.starts_with(PART) =>
        {
            format!("rows may violate the check {name}, which is not validated")
        }
        _ => return None,
    })
}

/// The reason against one shadow.
fn of_column(table: &Table<'_>, shadow: &Shadow<'_>) -> Option<String> {
    let (column, wanted) = (shadow.column, table.wanted);
    let namesake = table
        .current
        .get(&format!("{}.{}", table.name, shadow.name));
    if let Some(taken) = namesake.filter(|own| !is_unfinished(own, table.current)) {
        return Some(format!("{} has the name of a shadow column", taken.key));
    }
    let has = |what| {
        table
            .schemas()
            .iter()
            .any(|all| all.property(what, &column.key).is_some())
    };
    let is_named_by = |kinds: &[Kind]| {
        let mut parts = table.parts().filter(|own| kinds.contains(&own.kind));
        // An option has its columns in a string.
        let names = |own: &Item| match own.kind {
            Kind::TableOption => identifiers(own.body.trim_matches('\'')),
            _ => identifiers(&own.body),
        };
        parts.any(|own| names(own).contains(&bare(&column.name)))
    };
    let is_domain = |of| wanted.get(of).is_some_and(|own| own.kind == Kind::Domain);
    let is_in_new_key = wanted
        .primary_key(table.name)
        .map(|own| identifiers(&own.body));
    let what = match shadow.old() {
        _ if has("EXPRESSION") => "is a generated column",
        _ if has("MASK") => "has a mask",
        _ if is_domain(type_of(column)) => "has a domain as its type",
        _ if is_in_new_key.is_some_and(|own| own.contains(&bare(&column.name))) => {
            "is in the primary key"
        }
        None => return None,
        _ if has("IDENTITY") => "is an identity column",
        _ if is_named_by(&[Kind::PrimaryKey]) => "is in the primary key",
        _ if is_named_by(&[Kind::Table]) => "is in the partition key",
        _ if is_named_by(&[Kind::Generated]) => "is read by a generated column",
        _ if has("EMBED") || is_named_by(&[Kind::Embedding]) => "belongs to an embedding",
        _ if is_named_by(&[Kind::Period, Kind::TableOption]) => "is named by a period or an option",
        _ => return None,
    };
    let moves = match &shadow.plain {
        Some(step) if step.has_job => "",
        _ => ", which must be copied to keep the order of the columns,",
    };
    Some(format!("{}{moves} {what}", column.key))
}

/// Whether a routine may insert whole rows of the table into another one, which would fail while it has shadows.
fn copies_whole_rows(routine: &Item, table: &Table<'_>) -> bool {
    let text = String::from_iter(routine.sql.to_lowercase().split_whitespace());
    let mut triggers = table.parts().filter(|own| own.kind == Kind::Trigger);
    let is_related = text.contains(&bare(table.name).to_lowercase())
        && text.contains("select*from")
        || triggers.any(|own| identifiers(&own.sql).contains(&bare(&routine.name)));
    let forms = ["select*from", "new.*", "old.*", ").*"];
    is_related && text.contains("insertinto") && forms.iter().any(|own| text.contains(own))
}

/// Returns the owner of the table as SQL, or a reason that only a server knows. `copy` is the rehearsal, and `real` the database.
pub async fn in_database(
    table: &Table<'_>,
    copy: &Client,
    real: &Client,
) -> Result<Result<String, String>> {
    let name = table.name;
    if Key::find(copy, name, &BTreeSet::new()).await?.is_none() {
        return Ok(Err(format!(
            "{name} has no primary key, and no unique index on NOT NULL columns"
        )));
    }
    if let Some(cold) = ask(real, COLD_TABLES)
        .await?
        .iter()
        .find(|own| table.has(own.text(0)))
    {
        return Ok(Err(format!("{} is a cold table", cold.text(0))));
    }
    for subscription in ask(real, SUBSCRIBED).await? {
        // The list has names without quotes, and without the schema `public`.
        let listed = format!(", {}, ", subscription.text(1));
        let is_listed = |own: &Item| match (bare(qualifier(&own.key)), bare(&own.key)) {
            (schema, name) if schema == "public" => listed.contains(&format!(", {name}, ")),
            (schema, name) => listed.contains(&format!(", {schema}.{name}, ")),
        };
        if table
            .parts()
            .any(|own| own.kind == Kind::Table && is_listed(own))
        {
            return Ok(Err(format!(
                "subscription {} would send the new columns to its server",
                subscription.text(0)
            )));
        }
    }
    let rows = ask(copy, &format!("{OF_TABLE}{}::regclass", literal(name))).await?;
    Ok(match rows.first() {
        None => Err(format!("{name} is not a table")),
        Some(row) if row.text(1) == "t" => {
            Err(format!("the row policies of {name} apply to its owner"))
        }
        Some(row) if let Some(publication) = row.field(2) => Err(format!(
            "the subscribers of publication {publication} would get the new columns"
        )),
        Some(row) => Ok(row.text(0).to_owned()),
    })
}
