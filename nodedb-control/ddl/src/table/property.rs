//! Changes of tables and indexes that only the catalog shows: `SET LOGGED`, `REPLICA IDENTITY`, `CLUSTER ON` and storage
//! parameters. None of them can change an answer (Q1).

use nodedb_sql::name::fold;
use nodedb_sql::statement::alter_table::Operation;
use nodedb_types::properties::{ReplicaIdentity, StorageParameters};
use nodedb_types::{Collection, Failure, Index, RelationName, Result, SqlState};

use super::rename;
use crate::change::{DdlContext, Outcome};
use crate::stop::Stop;

/// PostgreSQL's parameters of tables. Each may also begin with `toast.`.
const OF_TABLES: [&str; 23] = [
    "autovacuum_analyze_scale_factor",
    "autovacuum_analyze_threshold",
    "autovacuum_enabled",
    "autovacuum_freeze_max_age",
    "autovacuum_freeze_min_age",
    "autovacuum_freeze_table_age",
    "autovacuum_multixact_freeze_max_age",
    "autovacuum_multixact_freeze_min_age",
    "autovacuum_multixact_freeze_table_age",
    "autovacuum_vacuum_cost_delay",
    "autovacuum_vacuum_cost_limit",
    "autovacuum_vacuum_insert_scale_factor",
    "autovacuum_vacuum_insert_threshold",
    "autovacuum_vacuum_max_threshold",
    "autovacuum_vacuum_scale_factor",
    "autovacuum_vacuum_threshold",
    "fillfactor",
    "log_autovacuum_min_duration",
    "parallel_workers",
    "toast_tuple_target",
    "user_catalog_table",
    "vacuum_index_cleanup",
    "vacuum_truncate",
];

const OF_INDEXES: [&str; 8] = [
    "autosummarize",
    "buffering",
    "deduplicate_items",
    "fastupdate",
    "fillfactor",
    "gin_pending_list_limit",
    "pages_per_range",
    "vacuum_cleanup_index_scale_factor",
];

pub(super) fn is_of_tables(name: &str) -> bool {
    let name = name.strip_prefix("toast.").unwrap_or(name);
    OF_TABLES.contains(&name)
}

pub(crate) fn is_of_indexes(name: &str) -> bool {
    OF_INDEXES.contains(&name)
}

/// Gives a storage parameter a value, or removes it. Fails with 22023 for a value that PostgreSQL cannot read.
pub(crate) fn set(all: &mut StorageParameters, name: &str, value: Option<&str>) -> Result<()> {
    all.retain(|(known, _)| known != name);
    let Some(value) = value else {
        return Ok(());
    };
    let invalid = |message| Failure::new(SqlState::InvalidParameterValue, message);
    if name == "fillfactor"
        && !value
            .parse()
            .is_ok_and(|percent: f64| (10.0..=100.0).contains(&percent))
    {
        let message = format!("value {value} out of bounds for option \"fillfactor\"");
        return Err(invalid(message).with_detail("Valid values are between \"10\" and \"100\"."));
    }
    let words = ["true", "false", "on", "off", "yes", "no", "auto"];
    if value.parse::<f64>().is_err() && !words.contains(&&*value.to_lowercase()) {
        return Err(invalid(format!(
            "invalid value for option \"{name}\": {value}"
        )));
    }
    all.push((name.to_owned(), value.to_owned()));
    Ok(())
}

/// Runs `SET LOGGED`, `REPLICA IDENTITY` or `CLUSTER ON` on a locked table.
pub(super) async fn alter(
    ddl: &DdlContext,
    table: &Collection,
    operation: Operation,
) -> Result<Outcome> {
    let own_index = |name: String| match ddl.catalog().table_of_index(&table.name.beside(&*name)) {
        Some(of) if of.id == table.id => Ok(name),
        _ => Err(Failure::new(
            SqlState::UndefinedObject,
            format!(
                "index \"{name}\" for table \"{}\" does not exist",
                table.name
            ),
        )),
    };
    let mut changed = table.clone();
    let properties = &mut changed.properties;
    match operation {
        Operation::SetLogged(_) if table.name.is_temporary() => {
            let message = format!(
                "cannot change logged status of table \"{}\" because it is temporary",
                table.name
            );
            return Err(Failure::new(SqlState::InvalidTableDefinition, message));
        }
        Operation::SetLogged(is_logged) => properties.is_unlogged = !is_logged,
        Operation::ReplicaIdentity(ReplicaIdentity::Index(name)) => {
            properties.replica_identity = ReplicaIdentity::Index(own_index(name)?)
        }
        Operation::ReplicaIdentity(identity) => properties.replica_identity = identity,
        Operation::ClusterOn(index) => {
            properties.clustered_on = index.map(|index| own_index(fold(&index)?)).transpose()?
        }
        _ => {}
    }
    if changed != *table {
        ddl.replace(changed).await?;
    }
    Ok(Outcome::Done)
}

/// Updates the table properties that name an index when that index is renamed to `new`, or dropped (`None`).
pub(crate) async fn follow_index(ddl: &DdlContext, index: &Index, new: Option<&str>) -> Result<()> {
    let Some(table) = ddl.catalog().collection_by_id(index.collection).cloned() else {
        return Ok(());
    };
    let mut changed = Collection::clone(&table);
    rename_index(&mut changed, &index.name, new);
    if changed == *table {
        Ok(())
    } else {
        ddl.replace(changed).await
    }
}

pub(super) fn rename_index(table: &mut Collection, old: &str, new: Option<&str>) {
    let properties = &mut table.properties;
    if properties.clustered_on.as_deref() == Some(old) {
        properties.clustered_on = new.map(str::to_owned);
    }
    if properties.replica_identity == ReplicaIdentity::Index(old.to_owned()) {
        properties.replica_identity = new.map_or(ReplicaIdentity::Nothing, |new| {
            ReplicaIdentity::Index(new.to_owned())
        });
    }
}

/// Runs `ALTER INDEX`, or an `ALTER TABLE` that names an index.
pub async fn alter_index(
    ddl: &DdlContext,
    name: &RelationName,
    operation: Operation,
    stop: &mut Stop,
) -> Result<Outcome> {
    let parameters: Vec<(String, Option<String>)> = match operation {
        Operation::Rename(to) => return rename::index(ddl, name, fold(&to)?, false, stop).await,
        Operation::SetOptions(options) => options
            .into_iter()
            .map(|(name, value)| (name, Some(value)))
            .collect(),
        Operation::ResetOptions(names) => names.into_iter().map(|name| (name, None)).collect(),
        Operation::SetTablespace(to)
            if fold(&to)? != nodedb_types::file_set::DEFAULT_TABLESPACE =>
        {
            return Err(Failure::unsupported("an index in a tablespace"));
        }
        Operation::Keep | Operation::SetTablespace(_) => Vec::new(),
        _ => {
            return Err(Failure::new(
                SqlState::WrongObjectType,
                format!("this operation cannot be performed on index \"{name}\""),
            ));
        }
    };
    let table = ddl
        .catalog()
        .table_of_index(name)
        .map_or_else(|| name.clone(), |table| table.name.clone());
    ddl.table(&table, |table| ddl.owns(&table.access, "index", name), stop)
        .await?;
    // The index of a primary key keeps no parameters.
    let mut index = ddl.catalog().index(name).map(|index| Index::clone(index));
    let mut storage = index
        .as_ref()
        .map_or_else(Vec::new, |index| index.properties.storage.clone());
    for (parameter, value) in &parameters {
        if !is_of_indexes(parameter) {
            return Err(Failure::unsupported(format!(
                "changing the parameter \"{parameter}\" of an index"
            ))
            .with_hint("Create the index again."));
        }
        set(&mut storage, parameter, value.as_deref())?;
    }
    if let Some(mut index) = index.take() {
        index.properties.storage = storage;
        ddl.replace_index(index).await?;
    }
    Ok(Outcome::Done)
}
