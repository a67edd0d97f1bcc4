//! Records schema changes for replication slots, and makes new tables emit events for them.
//! [`nodedb_transaction::catalog::replication_history`] describes the records.
//!
//! Nothing happens in a database without slots. The first slot waits for the transactions that have missed it
//! ([`crate::slot`]).

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_expr::publication::is_publishable;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::replication_history::{Record, Truncation, Version};
use nodedb_transaction::catalog::system::REPLICATION_HISTORY;
use nodedb_transaction::persist::cores::{emit_step, everywhere};
use nodedb_transaction::persist::store;
use nodedb_types::{Collection, CollectionId, Result};

use super::change::DdlContext;
use super::stream_history::for_readers;

/// A table before and after a statement. `None` if it does not exist then.
type Changed = (Option<Arc<Collection>>, Option<Arc<Collection>>);

fn changes(ddl: &DdlContext) -> Vec<Change> {
    let statement = ddl.command.transaction_ref.command;
    ddl.command.transaction.schema.since(statement)
}

/// Returns the tables whose definitions or indexes the statement has changed, by their first ids. `before` is the catalog at
/// its beginning.
pub(crate) fn changed_tables(
    ddl: &DdlContext,
    before: &Snapshot,
) -> BTreeMap<CollectionId, Changed> {
    let (after, mut all) = (ddl.catalog(), BTreeMap::<_, Changed>::new());
    for change in changes(ddl) {
        let id = match change {
            Change::MakeCollection(table) | Change::ChangeCollection(table) => table.id,
            Change::DropCollection(id) => id,
            Change::MakeIndex(index) | Change::ChangeIndex(index) => index.collection,
            Change::DropIndex(id) => match before.all_indexes().find(|own| own.id == id) {
                Some(index) => index.collection,
                None => continue,
            },
            _ => continue,
        };
        if let Some(old) = before.collection_by_id(id) {
            all.entry(old.first_id()).or_default().0 = Some(old.clone());
        }
        if let Some(new) = after.collection_by_id(id) {
            all.entry(new.first_id()).or_default().1 = Some(new.clone());
        }
    }
    all
}

/// Returns what a record keeps of a table. No reader needs a default, which can be long.
fn recorded(catalog: &Snapshot, table: &Collection) -> Option<Version> {
    let mut table = for_readers(table);
    for column in table.columns.iter_mut().filter(|own| !own.is_generated) {
        column.default = None;
    }
    Version::of(catalog, &Arc::new(table))
}

async fn write(ddl: &DdlContext, object: CollectionId, record: Record) -> Result<()> {
    let row = record.row(ddl.worker().node.clock.next(), ddl.database(), object)?;
    let row = store::row_write(REPLICATION_HISTORY, &row)?;
    ddl.write(REPLICATION_HISTORY, vec![row]).await.map(drop)
}

/// Records that the statement empties a table.
pub(crate) async fn truncated(ddl: &DdlContext, table: &Collection, how: Truncation) -> Result<()> {
    if is_publishable(table) && ddl.catalog().has_live_slots() {
        write(ddl, table.first_id(), Record::Truncated(how)).await?;
    }
    Ok(())
}

/// Records a locked table as it is, before the statement changes a type that it uses.
pub(crate) async fn before_type_change(ddl: &DdlContext, table: &Collection) -> Result<()> {
    let catalog = ddl.catalog();
    let version = recorded(&catalog, table);
    if let Some(version) = version.filter(|_| catalog.has_live_slots()) {
        write(
            ddl,
            table.first_id(),
            Record::Table(Some(Arc::new(version))),
        )
        .await?;
    }
    Ok(())
}

/// Records what a statement has changed. All of that must be locked.
pub(crate) async fn after_statement(ddl: &DdlContext, before: &Snapshot) -> Result<()> {
    let after = ddl.catalog();
    if !after.has_live_slots() {
        return Ok(());
    }
    let version =
        |catalog: &Snapshot, table: &Option<Arc<Collection>>| recorded(catalog, table.as_ref()?);
    let mut tables = BTreeMap::new();
    for (id, (old, new)) in changed_tables(ddl, before) {
        let earlier = version(before, &old);
        if let Some(new) = new.as_ref().filter(|own| after.is_replicated(own))
            && earlier.is_none()
        {
            everywhere(ddl.worker(), &emit_step(new.id, after.retention_of(new.id))).await?;
        }
        if earlier != version(&after, &new) {
            tables.insert(id, earlier);
        }
    }
    let mut publications = BTreeMap::new();
    for change in changes(ddl) {
        if let Change::PutObject(Object::Publication(own))
        | Change::DropObject(Object::Publication(own)) = change
        {
            let old = before.all_publications().find(|old| old.id == own.id);
            publications.insert(own.id, old.cloned());
        }
    }
    for written in ddl.command.transaction.newly_written(before) {
        let mut ids = written.lineage.iter().map(|own| own.first_id());
        if !publications.is_empty() || ids.any(|id| tables.contains_key(&id)) {
            write(ddl, written.lineage[0].first_id(), Record::Written).await?;
            ddl.note(Change::Written(written));
        }
    }
    for (id, old) in tables {
        write(ddl, id, Record::Table(old.map(Arc::new))).await?;
    }
    for (id, old) in publications {
        write(ddl, id, Record::Publication(old)).await?;
    }
    Ok(())
}
