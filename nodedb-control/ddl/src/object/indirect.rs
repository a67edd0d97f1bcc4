//! Keeps the stored results of an immutable function right when a name in its body gets another meaning (C1).
//!
//! A quoted body has no dependencies. So a function, a text search configuration or a collation that it names can be dropped
//! and created again. While the object is missing, the body fails and the stored results stay. When its name means something
//! again, they are computed anew, and the constraints that call the function are tested.

use std::sync::Arc;

use nodedb_expr::routine::{Form, Routine};
use nodedb_query::RowRule;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::Address;
use nodedb_transaction::catalog::object::{KeyedRoutine, Kind, Object};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::routines::callers_of_routine;
use nodedb_types::name::{PUBLIC, Sought};
use nodedb_types::{Collection, CollectionId, Failure, RelationName, Result, SqlState, budget};

use crate::change::DdlContext;
use crate::stop::Stop;
use crate::table::derived::{derived, has_derived, immutable_callers, lock_domains, recompute};
use crate::table::{history, revalidate};

/// A name that means something else after a statement.
struct Name {
    kind: Kind,
    name: RelationName,
    /// Whether an object that stays has changed. Then an unquoted body is affected too.
    is_altered: bool,
}

impl Name {
    /// Returns the name to which a change gives another meaning. `CREATE OR REPLACE FUNCTION` looks for its callers itself.
    fn changed_by(change: &Change, before: &Snapshot, now: &Snapshot) -> Option<Name> {
        let (Change::PutObject(object) | Change::DropObject(object)) = change else {
            return None;
        };
        let (kind, key) = (object.header().kind, object.header().name);
        let name = match object {
            Object::Routine(own) => own.routine.name.clone(),
            Object::Collation(_) | Object::Configuration(_) => key.clone(),
            _ => return None,
        };
        let exists = |name: &RelationName| match kind {
            Kind::Routine => {
                now.routines_named(name).next().is_some() || nodedb_query::is_built_in(name)
            }
            _ => now.object(kind, name).is_some(),
        };
        let is_altered = match (before.object(kind, key), now.object(kind, key)) {
            (None, Some(_)) => false,
            // Another object takes its place.
            (Some(_), None) if exists(&name) || exists(&RelationName::from(&*name)) => false,
            (Some(Object::Configuration(old)), Some(Object::Configuration(new)))
                if old.mapping != new.mapping =>
            {
                true
            }
            _ => return None,
        };
        Some(Name {
            kind,
            name,
            is_altered,
        })
    }

    /// Whether a routine may have this name. Without a schema, that is looked for in the routine's own schema, in `public`
    /// and in the search path that the routine sets.
    fn is_in(&self, KeyedRoutine { routine, body, .. }: &KeyedRoutine) -> bool {
        let schema = self.name.schema();
        (routine.form == Form::Quoted || self.is_altered)
            && ([PUBLIC, routine.name.schema()].contains(&schema) || body.has(schema))
            && match self.kind {
                Kind::Routine => body.calls(&self.name),
                Kind::Collation => body.has(&self.name) && body.has("collate"),
                _ => body.has(&self.name),
            }
    }
}

/// Computes the stored values again, and tests the constraints, whose functions name an object that the statement has created,
/// renamed or changed. `before` is the catalog at the start of the statement. The role must own the affected tables.
pub(crate) async fn after_statement(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    stop: &mut Stop,
) -> Result<()> {
    // Only the statements of these objects can call routines. A cascade, or the renaming of a schema, computes nothing.
    if ddl.context.routines.is_none() {
        return Ok(());
    }
    let now = ddl.catalog();
    let changes = ddl
        .command
        .transaction
        .schema
        .since(ddl.command.transaction_ref.command);
    let names = Vec::from_iter(
        changes
            .iter()
            .filter_map(|own| Name::changed_by(own, before, &now)),
    );
    if names.is_empty() {
        return Ok(());
    }
    let routines = budget::scope(|| Ok(affected(before, &now, &names)))?;
    let changed = Vec::from_iter(routines.iter().map(|own| own.id));
    let mut callers = Vec::from_iter(
        routines
            .iter()
            .flat_map(|own| callers_of_routine(&now, own)),
    );
    callers.sort();
    callers.dedup();
    let is_computed = |outcome: Result<()>| match outcome {
        Err(failure) if lacks_object(ddl, &failure, &names) => Ok(false),
        other => other.map(|()| true),
    };
    if lock_domains(ddl, &callers, stop).await? {
        is_computed(revalidate::changed_domains(ddl, before, &changed, stop).await)?;
    }
    for table in now.all_collections().filter(|own| has_derived(own)) {
        let is_it = |caller: &Address| matches!(caller, Address::Table(name) | Address::Part(name, ..) if *name == table.name);
        if callers.iter().any(is_it) {
            Box::pin(update(ddl, table, &changed, &is_computed, stop)).await?;
        }
    }
    for caller in callers.chunks(1) {
        is_computed(revalidate::after_function_change(ddl, before, caller, &changed, stop).await)?;
    }
    Ok(())
}

/// Returns the immutable routines whose results may depend on one of `names`.
fn affected(before: &Snapshot, now: &Snapshot, names: &[Name]) -> Vec<Arc<Routine>> {
    let mut all = Vec::new();
    for keyed in now.keyed_routines() {
        let routine = &keyed.routine;
        // A role must not block the statements of another one by naming objects that it cannot use.
        let may_use = |own: &Name| {
            let seen = now.along(&Arc::default(), routine.access.owner);
            seen.check_uses(Some(own.name.schema())).is_ok()
        };
        if names.iter().any(|own| own.is_in(keyed) && may_use(own))
            && before.routine(&routine.key()).is_some()
        {
            all.extend(routine.is_immutable().then(|| routine.clone()));
            all.extend(immutable_callers(now, routine));
        }
    }
    all.sort_by_key(|own| own.id);
    all.dedup_by_key(|own| own.id);
    all
}

/// Whether a body has failed because it needs an object that a later statement may create. That is not so if the session's
/// search path merely does not find one of `names`.
fn lacks_object(ddl: &DdlContext, failure: &Failure, names: &[Name]) -> bool {
    let catalog = ddl.catalog();
    let is_out_of_sight = |own: &Name| {
        let mut words = failure.message().split([' ', '(', '"']);
        words.any(|word| word == &*own.name)
            && !catalog.names().searches(Sought::Other, own.name.schema())
    };
    matches!(
        failure.code(),
        SqlState::UndefinedFunction | SqlState::UndefinedObject | SqlState::InvalidSchemaName
    ) && !names.iter().any(is_out_of_sight)
}

/// Computes the columns of a table again that call one of `routines`. `is_computed` judges a trial of each column.
async fn update(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    routines: &[CollectionId],
    is_computed: &dyn Fn(Result<()>) -> Result<bool>,
    stop: &mut Stop,
) -> Result<()> {
    let calling =
        derived(ddl, table)?.changed_since(&derived(ddl, table)?.without_calls_of(routines));
    if calling.is_empty() {
        return Ok(());
    }
    let owns = |table: &Collection| ddl.owns(&table.access, "table", &table.name);
    let table = ddl.table(&table.name, owns, stop).await?;
    // A dump may create a function after the table that needs it, but does so before its rows.
    let any = sql!("SELECT 1 FROM {} LIMIT 1", history::all_versions(&table));
    if ddl.first_row(&table.name, &any).await?.is_none() {
        return Ok(());
    }
    let mut columns = Vec::new();
    for at in calling {
        let trial = revalidate::test_as_author(ddl, &table, vec![RowRule::Generated(at)], stop);
        columns.extend(is_computed(trial.await)?.then_some(at));
    }
    if columns.is_empty() {
        Ok(())
    } else {
        recompute(ddl, &table, &columns, stop).await
    }
}
