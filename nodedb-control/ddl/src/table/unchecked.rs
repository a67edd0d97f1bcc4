//! `DISABLE TRIGGER ALL` and `ENABLE TRIGGER ALL`, as far as they concern foreign keys.
//!
//! While a table ignores its foreign keys, or a session is a replica, rows can come to violate a valid foreign key. As in
//! PostgreSQL, nothing checks them afterwards. Only the walks of property graphs rely on foreign keys. So such writes are
//! refused for the tables of a graph, and a new graph checks the foreign keys between its tables.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_transaction::transaction::locks::table;
use nodedb_types::schema::ReferenceTiming;
use nodedb_types::trigger::Timing;
use nodedb_types::{Collection, Failure, RelationName, Result, SqlState};

use super::alter::{first_orphan, no_constraint};
use crate::change::DdlContext;
use crate::stop::Stop;

/// Switches the foreign keys of a locked table on or off, and returns its new definition. Fails with 42501 if the table
/// has or is the target of a foreign key, and the role is no superuser.
pub(crate) async fn switch(
    ddl: &DdlContext,
    table: Arc<Collection>,
    is_on: bool,
) -> Result<Arc<Collection>> {
    let catalog = ddl.catalog();
    let has_keys =
        !table.references.is_empty() || catalog.references_reaching(&table).next().is_some();
    if has_keys && !ddl.who().is_superuser {
        let message = format!(
            "permission denied: only a superuser can switch the foreign keys of table \"{}\"",
            table.name
        );
        return Err(Failure::new(SqlState::InsufficientPrivilege, message)
            .with_hint("To switch only the triggers, write USER in place of ALL."));
    }
    // A foreign key that is added later is in force.
    let ignores = has_keys && !is_on;
    if table.properties.ignores_foreign_keys == ignores {
        return Ok(table);
    }
    let mut changed = Collection::clone(&table);
    changed.properties.ignores_foreign_keys = ignores;
    ddl.replace(changed).await?;
    ddl.catalog().require(&table.name).cloned()
}

/// `ALTER CONSTRAINT` on a locked table. A graph relies on a foreign key once it cannot be deferred, so the key is checked.
pub(super) async fn set_timing(
    ddl: &DdlContext,
    table: &Collection,
    name: &str,
    timing: ReferenceTiming,
    stop: &mut Stop,
) -> Result<()> {
    let (mut changed, catalog) = (table.clone(), ddl.catalog());
    let key = changed.references.iter_mut().find(|key| key.name == name);
    let key = key.ok_or_else(|| no_constraint(ddl, table, name, "foreign key"))?;
    key.timing = timing;
    let to = catalog.collection_by_id(key.to);
    ddl.replace(changed).await?;
    if let Some(to) = to.filter(|_| catalog.is_in_graph(&table.name)) {
        let tables = [table.name.clone(), to.name.clone()];
        stop.unless(Box::pin(check_between(ddl, &tables))).await??;
    }
    Ok(())
}

/// Whether a trigger of the table can skip a cascade. A graph does not rely on the foreign keys of such a table.
pub(crate) fn may_skip_rows(table: &Collection) -> bool {
    let mut triggers = table.triggers.iter();
    triggers.any(|own| own.timing == Timing::Before && own.is_per_row)
}

/// Fails with 23503 if a locked table of a graph has a row that violates a valid foreign key to a table of a graph.
pub(crate) async fn check_edges(ddl: &DdlContext, table: &Collection) -> Result<()> {
    let catalog = ddl.catalog();
    if !catalog.is_in_graph(&table.name) {
        return Ok(());
    }
    let targets = table.references.iter().map(|key| key.to);
    let targets = BTreeSet::from_iter(targets.chain([table.id]));
    let tables = targets
        .iter()
        .filter_map(|id| catalog.collection_by_id(*id));
    let mut names = Vec::from_iter(tables.map(|own| own.name.clone()));
    names.retain(|name| catalog.is_in_graph(name));
    check_between(ddl, &names).await
}

/// Fails with 23503 if a row of one of `tables` violates a valid foreign key to one of them. It first waits for the
/// transactions that have written to them without foreign keys.
pub(crate) async fn check_between(ddl: &DdlContext, tables: &[RelationName]) -> Result<()> {
    let catalog = ddl.catalog();
    for of in tables.iter().filter_map(|name| catalog.collection(name)) {
        table::take(&ddl.context, &ddl.command, table::unchecked_writes(of.id)).await?;
    }
    for of in tables.iter().filter_map(|name| catalog.collection(name)) {
        for key in of.references.iter().filter(|key| key.is_valid) {
            if let Some(to) = catalog.collection_by_id(key.to)
                && tables.contains(&to.name)
                && key.timing == ReferenceTiming::Always
                && first_orphan(&ddl.reader(), of, to, key).await?.is_some()
            {
                let message = format!(
                    "a row of table \"{}\" violates foreign key constraint \"{}\"",
                    of.name, key.name
                );
                return Err(Failure::new(SqlState::ForeignKeyViolation, message)
                    .with_hint("Repair the rows, or add the constraint again as NOT VALID."));
            }
        }
    }
    Ok(())
}
