//! Guards what the quoted body of a function names while a check, a generated column or an index inlines it (C1).
//!
//! Such a body has no dependencies, as in PostgreSQL. But a table cannot be read unless its expressions bind. So the
//! definitions that call the function are bound before and after a statement that changes a name in the body.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_expr::routine::{Form, Language, Routine};
use nodedb_query::Derived;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::{Address, Part};
use nodedb_transaction::catalog::object::{KeyedRoutine, Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::routines::broken_callers;
use nodedb_transaction::catalog::uses::{Callees, Holder};
use nodedb_types::{CollectionId, Failure, RelationName, Result, SqlState};

use super::recorded;
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::stop::Stop;

fn is_quoted_sql(routine: &Routine) -> bool {
    routine.language == Language::Sql && routine.form == Form::Quoted
}

/// Locks the types that the bodies of these routines may refer to, so that the types do not change before the commit. The
/// statement starts over if such a type has changed since the catalog `before`.
pub(super) async fn hold_types(
    ddl: &DdlContext,
    before: &Snapshot,
    routines: &[&KeyedRoutine],
    stop: &mut Stop,
) -> Result<()> {
    let changes = recorded::changes(ddl);
    let quoted = Vec::from_iter(routines.iter().filter(|own| is_quoted_sql(&own.routine)));
    for old in before.all_types() {
        let changes_it = |change: &Change| matches!(change, Change::PutObject(own) | Change::DropObject(own) if own.header().id == old.id);
        if quoted.iter().any(|own| own.body.has(&old.name)) && !changes.iter().any(changes_it) {
            ddl.rely_on(Definition::Object(Kind::Type, old.name.clone()), stop)
                .await?;
            if ddl.catalog().type_by_id(old.id) != Some(old) {
                return Err(ddl.outdated());
            }
        }
    }
    Ok(())
}

/// The names that a statement has given or taken away. `None` if it has changed an extension, which has many.
fn changed_names(ddl: &DdlContext, before: &Snapshot) -> Option<BTreeSet<RelationName>> {
    let mut all = BTreeSet::new();
    for change in recorded::changes(ddl) {
        let table = |id| before.collection_by_id(id).map(|own| own.name.clone());
        let names = match &change {
            Change::PutObject(Object::Extension(_)) | Change::DropObject(Object::Extension(_)) => {
                return None;
            }
            // The statements of routines look for their callers themselves.
            Change::PutObject(Object::Routine(..)) | Change::DropObject(Object::Routine(..)) => {
                continue;
            }
            Change::PutObject(new) => {
                let old = before
                    .all_objects()
                    .find(|old| old.header().id == new.header().id);
                [old, Some(new)].map(|own| own.map(|own| own.header().name.clone()))
            }
            Change::DropObject(old) => [Some(old.header().name.clone()), None],
            Change::ChangeCollection(new) => [table(new.id), Some(new.name.clone())],
            Change::DropCollection(id) => [table(*id), None],
            _ => continue,
        };
        if names[0] != names[1] {
            all.extend(
                names
                    .into_iter()
                    .flatten()
                    .filter(|name| !name.is_temporary()),
            );
        }
    }
    Some(all)
}

/// Protects the functions that are inlined into a check, a generated column or an index. Fails with 2BP01 if the statement
/// has changed the meaning of a name in the body of such a function. `before` is the catalog at the start of the statement.
pub(super) fn refuse_broken(ddl: &DdlContext, before: &Snapshot) -> Result<()> {
    let now = ddl.catalog();
    let mut routines: Vec<_> = now
        .keyed_routines()
        .filter(|own| is_quoted_sql(&own.routine))
        .collect();
    if routines.is_empty() {
        return Ok(());
    }
    if let Some(names) = changed_names(ddl, before) {
        routines.retain(|own| names.iter().any(|name| own.body.has(name)));
    }
    if routines.is_empty() {
        return Ok(());
    }
    // Another transaction may have created or replaced one while the statement has waited for a lock.
    let newer = now
        .all_routines()
        .filter(|own| before.routine(&own.key()) != Some(*own));
    let before = Arc::new(newer.fold(before.clone(), |all, own| {
        all.with_object(Object::routine(own.clone()))
    }));
    let names: Vec<&str> = routines.iter().map(|own| &*own.routine.name).collect();
    let inlines = |caller: &Address| match caller {
        Address::Part(_, part, _) => !matches!(part, Part::Default | Part::Policy),
        Address::Table(_) | Address::OfType(..) => true,
        _ => false,
    };
    let broken = broken_callers(&now, &before, &names)
        .into_iter()
        .find(inlines);
    let user = match broken.or_else(|| computed_differently(ddl, &before, &names)) {
        None => return Ok(()),
        // The difference may come from the other transaction.
        Some(_) if ddl.has_catalog_changed() => return Err(ddl.outdated()),
        Some(user) => user,
    };
    let message = format!("{user} calls a function that depends on the object being changed");
    Err(Failure::new(SqlState::DependentObjectsStillExist, message)
        .with_hint("Replace the function first, or drop the object that calls it."))
}

/// A table whose stored values would be others than in `before`, because a name in the body of one of the functions `names`
/// means another type now.
fn computed_differently(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    names: &[&str],
) -> Option<Address> {
    let now = ddl.catalog();
    // No routine has this id.
    let callees = Callees::named(&now, CollectionId(0), names);
    let mut tables = now
        .all_collections()
        .filter(|table| callees.may_be_called_by(Holder::Table(table)));
    let found = tables.find(|table| {
        let differs = || -> Result<bool> {
            let old = ddl.bind_in(before, |context| Derived::of(table, context))?;
            let new = ddl.bind(|context| Derived::of(table, context))?;
            Ok(!new.changed_since(&old).is_empty())
        };
        table.columns.iter().any(|own| own.is_generated) && differs().unwrap_or(false)
    });
    found.map(|table| Address::Table(table.name.clone()))
}
