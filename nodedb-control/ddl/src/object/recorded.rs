//! Stores with each table, view and domain that a statement has changed what it uses (`catalog::uses`).
//!
//! This is the only place that writes these records. Every schema change ends here, so no statement can forget one.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::user_type::Body;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::uses::Holder;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::persist::store;
use nodedb_types::properties::Uses;
use nodedb_types::{Collection, Result};

use crate::change::DdlContext;
use crate::stop::Stop;

/// Returns the changes of the current statement.
pub(super) fn changes(ddl: &DdlContext) -> Vec<Change> {
    let command = &ddl.command;
    (command.transaction.schema).since(command.transaction_ref.command)
}

/// Returns the definitions that `changes` have created or changed, as the catalog `now` has them.
pub(super) fn holders<'a>(changes: &[Change], now: &'a Snapshot) -> Vec<Holder<'a>> {
    let mut seen = BTreeSet::new();
    let holder = |change: &Change| {
        let id = match change {
            Change::MakeCollection(table) | Change::ChangeCollection(table) => table.id,
            Change::MakeIndex(index) | Change::ChangeIndex(index) if index.condition.is_some() => {
                index.collection
            }
            Change::PutObject(object) => {
                let header = object.header();
                let found = now.object(header.kind, header.name);
                return match found.filter(|own| seen.insert(own.header().id))? {
                    Object::Type(own) => Some(Holder::Type(own)),
                    Object::Routine(own) => Some(Holder::Routine(own)),
                    other => other.stored_query().map(|view| Holder::View(view)),
                };
            }
            _ => return None,
        };
        now.collection_by_id(id)
            .filter(|_| seen.insert(id))
            .map(Holder::Table)
    };
    changes.iter().filter_map(holder).collect()
}

/// Updates the records of the locked definitions that the statement has changed. It starts over if another transaction has
/// changed what they mean since `before`, the catalog at its start.
pub(super) async fn store(ddl: &DdlContext, before: &Snapshot, stop: &mut Stop) -> Result<()> {
    let (changes, now) = (changes(ddl), ddl.catalog());
    let with_own = || {
        changes
            .iter()
            .fold(before.clone(), |all, change| change.apply(all))
    };
    let alone = ddl.has_catalog_changed().then(with_own);
    for holder in holders(&changes, &now) {
        stop.step().await?;
        let Some(stored) = holder.uses() else {
            continue;
        };
        let used = holder.find_used(&now);
        if alone
            .as_ref()
            .is_some_and(|alone| holder.find_used(alone) != used)
        {
            return Err(ddl.outdated());
        }
        if stored.0.as_deref() != used.as_ref() {
            write(ddl, holder, Uses(used.map(Arc::new))).await?;
        }
    }
    Ok(())
}

/// Makes the records of all definitions that have SQL and no record.
pub(super) async fn store_missing(ddl: &DdlContext) -> Result<()> {
    let now = ddl.catalog();
    let tables = now.all_collections().map(Holder::Table);
    let views = now.stored_queries().map(|own| Holder::View(own));
    let types = now.all_types().map(|own| Holder::Type(own));
    for holder in tables.chain(views).chain(types) {
        if holder.uses().is_some_and(|uses| uses.0.is_none())
            && let Some(used) = holder.find_used(&now)
        {
            write(ddl, holder, Uses(Some(Arc::new(used)))).await?;
        }
    }
    Ok(())
}

async fn write(ddl: &DdlContext, holder: Holder<'_>, uses: Uses) -> Result<()> {
    match holder {
        Holder::Table(table) => {
            let mut new = Collection::clone(table);
            new.properties.uses = uses;
            let row = system::collection_row(&new, ddl.database())?;
            let row = store::row_replace(system::COLLECTIONS, &row)?;
            ddl.write(system::COLLECTIONS, vec![row]).await?;
            ddl.note(Change::ChangeCollection(Arc::new(new)));
            Ok(())
        }
        Holder::View(view) => {
            let mut new = view.clone();
            new.uses = uses;
            super::view::replace(ddl, new).await
        }
        Holder::Type(own) => {
            let mut new = own.clone();
            if let Body::Domain(domain) = &mut new.body {
                domain.uses = uses;
            }
            super::user_type::replace(ddl, new).await
        }
        Holder::Routine(_) => Ok(()),
    }
}
