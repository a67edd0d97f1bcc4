//! The table option `iceberg`: the names of published tables, who may publish them, and who may see them (H7).

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::name::denied;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::shown;
use nodedb_transaction::catalog::pending::Change;
use nodedb_types::access::{Authority, ObjectKind, Part, Privilege};
use nodedb_types::file_set::Tablespace;
use nodedb_types::limits::NAME_BYTES_MAX;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use crate::change::DdlContext;
use crate::lake::export;
use crate::locks;
use crate::stop::Stop;

pub const OPTION: &str = "iceberg";

/// Converts a value of the option to `TableProperties::iceberg`. `None` stands for `RESET`.
pub fn parse(value: Option<&str>) -> Result<Option<String>> {
    match value.map(str::to_lowercase).as_deref() {
        None | Some("false" | "off" | "no" | "0") => Ok(None),
        Some("true" | "on" | "yes" | "1") => Ok(Some(String::new())),
        Some(name) => check_name(name).map(|()| Some(name.to_owned())),
    }
}

/// Readers put a name into URLs, split it at dots, and take `$` for the beginning of a metadata table.
fn check_name(name: &str) -> Result<()> {
    let is_plain = name.starts_with(|first: char| !first.is_numeric())
        && name.chars().all(|own| own.is_alphanumeric() || own == '_');
    if is_plain && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    let message = format!("invalid name for an Iceberg table: \"{name}\"");
    Err(Failure::new(SqlState::InvalidParameterValue, message)
        .with_detail("A name has up to 63 bytes of letters, digits and underscores, and does not begin with a digit.")
        .with_hint("Choose one with iceberg = 'name'."))
}

/// Returns the name under which a table is published. It is in lower case, because Trino asks for no other.
pub fn name_of(table: &Collection) -> Option<String> {
    Some(match table.properties.iceberg.as_deref()? {
        "" => table.name.to_lowercase(),
        name => name.to_owned(),
    })
}

/// Iterates over the tables that have the option.
pub fn published(catalog: &Snapshot) -> impl Iterator<Item = &Arc<Collection>> {
    let all = catalog.all_collections();
    all.filter(|table| table.properties.iceberg.is_some())
}

/// Returns the published tables whose rows and columns `who` may all read in SQL, by their Iceberg names.
pub fn readable<'c>(
    catalog: &'c Snapshot,
    who: &Authority,
) -> BTreeMap<String, &'c Arc<Collection>> {
    let tables = published(catalog).filter(|table| reads_whole(catalog, table, who));
    let named = tables.filter_map(|table| Some((name_of(table)?, table)));
    named.collect()
}

fn reads_whole(catalog: &Snapshot, table: &Collection, who: &Authority) -> bool {
    let (access, schema) = (&table.access, catalog.schema(table.name.schema()));
    let on_schema = schema.map(|own| own.access.allows(ObjectKind::Schema, who));
    let of_column = |at| access.allows_part(Part::Column(at), who);
    let selects = access.allows(ObjectKind::Table, who).has(Privilege::Select)
        || table.shown().next().is_some()
            && export::columns(table).all(|at| of_column(at).has(Privilege::Select));
    selects
        && on_schema.is_some_and(|own| own.has(Privilege::Usage))
        && !who.is_restricted
        && !table.policies.hold_for(access, who)
        && !table.masks_any(who)
}

/// Counts what hides rows or values of a table from some roles.
fn protections(table: &Collection) -> usize {
    let policies = &table.policies;
    usize::from(policies.is_enabled) + policies.all.len() + table.declared_masks().count()
}

/// Iterates over the other tables that show rows of `table`: those above it, and the partitions below it.
fn relatives<'c>(
    catalog: &'c Snapshot,
    table: &Collection,
) -> impl Iterator<Item = &'c Arc<Collection>> + use<'c> {
    catalog.ancestors(table).chain(catalog.descendants(table))
}

/// Whether the table or one of its relatives hides rows or values from some roles.
fn is_protected(catalog: &Snapshot, table: &Collection) -> bool {
    protections(table) > 0 || relatives(catalog, table).any(|own| protections(own) > 0)
}

fn needs_superuser(table: &Collection) -> Failure {
    let name = &table.name;
    let message = format!(
        "must be superuser to publish table \"{name}\" with row policies or masks to Iceberg"
    );
    Failure::new(SqlState::InsufficientPrivilege, message)
        .with_detail("Other engines read its files, to which policies and masks do not apply. Those of its partitions and parents count too.")
        .with_hint("Remove the table's option with RESET (iceberg), or ask a superuser.")
}

/// Fails with 42501 unless `who` owns the table. A table with row policies or masks needs a superuser.
pub(super) fn may_publish(catalog: &Snapshot, table: &Collection, who: &Authority) -> Result<()> {
    if !table.access.is_owned_by(who) {
        let message = format!("must be owner of {} {}", table.kind_name(), table.name);
        Err(
            Failure::new(SqlState::InsufficientPrivilege, message).with_detail(
                "A refresh publishes every table of the database that has the option iceberg.",
            ),
        )
    } else if !who.is_superuser && is_protected(catalog, table) {
        Err(needs_superuser(table))
    } else {
        Ok(())
    }
}

/// Returns the database's tablespace. Fails with 55000 if there is none, and with 42501 unless `who` may write to it.
pub(super) fn writable<'c>(catalog: &'c Snapshot, who: &Authority) -> Result<&'c Arc<Tablespace>> {
    let Some(tablespace) = catalog.tablespace() else {
        let message = "the database has no tablespace for Iceberg tables";
        return Err(
            Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
                .with_hint("Create one with CREATE TABLESPACE name LOCATION 's3://bucket/prefix'."),
        );
    };
    let may = tablespace.access.allows(ObjectKind::Tablespace, who);
    if may.has(Privilege::Create) {
        Ok(tablespace)
    } else {
        Err(denied("tablespace", &tablespace.name))
    }
}

/// Checks the published tables that a statement has created or changed, in whatever way. `before` is the catalog at its
/// beginning.
pub(crate) async fn check_statement(
    ddl: &DdlContext,
    before: &Snapshot,
    stop: &mut Stop,
) -> Result<()> {
    let command = &ddl.command;
    let changes = (command.transaction.schema).since(command.transaction_ref.command);
    let mut in_trees = Vec::new();
    for change in changes {
        let (Change::MakeCollection(table) | Change::ChangeCollection(table)) = change else {
            continue;
        };
        if table.properties.iceberg.is_some() {
            check_change(ddl, earlier(before, &table), &table, stop).await?;
        }
        if table.is_partitioned() || table.properties.partition.is_some() {
            in_trees.push(table);
        }
    }
    if in_trees.is_empty() || ddl.who().is_superuser {
        return Ok(());
    }
    // A published table can also become protected through a relative, or by being attached.
    let catalog = ddl.catalog();
    let affected = in_trees
        .iter()
        .flat_map(|own| relatives(&catalog, own).chain([own]));
    let affected = affected.filter(|own| own.properties.iceberg.is_some());
    for table in BTreeMap::from_iter(affected.map(|own| (own.id, own))).into_values() {
        if is_protected(&catalog, table)
            && !earlier(before, table).is_some_and(|old| is_protected(before, old))
        {
            return Err(needs_superuser(table));
        }
    }
    Ok(())
}

/// Returns the definition of `table` in the catalog `before`, if it was published then.
fn earlier<'c>(before: &'c Snapshot, table: &Collection) -> Option<&'c Collection> {
    let old = published(before).find(|old| old.first_id() == table.first_id());
    old.map(|old| &**old)
}

/// `old` is the table's earlier definition, if it was published.
async fn check_change(
    ddl: &DdlContext,
    old: Option<&Collection>,
    table: &Collection,
    stop: &mut Stop,
) -> Result<()> {
    let who = ddl.who();
    match old {
        None if table.name.is_temporary() => {
            return Err(Failure::unsupported("a temporary Iceberg table"));
        }
        // A superuser needs no tablespace yet, so that a dump of a database without one loads (C1).
        None if who.is_superuser => {}
        None => {
            writable(&ddl.catalog(), &who)?;
            may_publish(&ddl.catalog(), table, &who)?;
        }
        Some(old) if protections(table) > protections(old) && !who.is_superuser => {
            return Err(needs_superuser(table));
        }
        Some(_) => {}
    }
    let Some(name) = name_of(table).filter(|name| old.and_then(name_of).as_ref() != Some(name))
    else {
        return Ok(());
    };
    check_name(&name)?;
    let lock = locks::routine_name(&RelationName::new("iceberg table", &*name));
    ddl.take(lock, stop).await?;
    let catalog = ddl.catalog();
    let is_rival = |other: &&Arc<Collection>| {
        other.first_id() != table.first_id() && name_of(other).as_ref() == Some(&name)
    };
    let Some(rival) = published(&catalog).find(is_rival) else {
        return Ok(());
    };
    let message = format!("Iceberg table \"{name}\" already exists");
    Err(Failure::new(SqlState::DuplicateObject, message)
        .with_detail(format!("Table {} has that name.", shown(&rival.name)))
        .with_hint("Choose another one with iceberg = 'name'."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_a_boolean_or_a_plain_name() {
        let parsed = |value| parse(Some(value)).map_err(|failure| failure.code().code());
        assert_eq!(parsed("ON"), Ok(Some(String::new())));
        assert_eq!(parsed("off"), Ok(None));
        assert_eq!(parsed("Größen_2"), Ok(Some("größen_2".to_owned())));
        for name in ["", "2nd", "a.b", "a b", "t$files", &"x".repeat(64)] {
            assert_eq!(parsed(name), Err("22023"), "{name}");
        }
    }
}
