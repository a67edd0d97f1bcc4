//! Keeps right what is derived from the rows of a table: indexes, generated columns and partition keys (C1).
//!
//! * [`check`] sees each changed definition of a table before it is stored, whatever the statement.
//! * [`recomputing`] surrounds a change of a function. It computes the stored values again, or fails.
//! * [`after_configuration_change`] does the same for a text search configuration.
//! * [`crate::object::indirect`] covers what only the body of a called function names.
//! * [`refuse_other_fields`] guards the attributes of a composite type.
//!
//! The binder refuses expressions that depend on anything else.

use std::sync::Arc;

use nodedb_expr::routine::{Attributes, Routine};
use nodedb_expr::text_search::configuration::UserConfiguration;
use nodedb_expr::user_type::UserType;
use nodedb_query::{Derived, RowRule};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::{Address, edges_to};
use nodedb_transaction::catalog::object::KeyedRoutine;
use nodedb_transaction::catalog::routines::callers_of_routine;
use nodedb_transaction::write::exclusion;
use nodedb_types::datatype::table::regconfig::REGCONFIG;
use nodedb_types::{Collection, CollectionId, Failure, Index, Result, SqlState};

use super::{revalidate, rewrite};
use crate::change::DdlContext;
use crate::index::{self, collated};
use crate::object::configuration;
use crate::object::user_type;
use crate::stop::Stop;

/// Fails if the column changes from `old` to `changed` would break an index or a constraint of the table.
pub(super) fn check(ddl: &DdlContext, old: &Collection, changed: &Collection) -> Result<()> {
    if old.columns == changed.columns {
        return Ok(());
    }
    let catalog = ddl.catalog();
    for index in catalog.indexes_of(old.id) {
        let is_retyped = |at: &usize| old.columns[*at].data_type != changed.columns[*at].data_type;
        check_collations(ddl, (old, changed), index)?;
        if index.columns.iter().any(is_retyped) {
            let name = &index.name;
            index::check_fits(changed, &index.declared(), &catalog).map_err(|failure| {
                failure.with_detail(format!("Index \"{name}\" does not fit the new type."))
            })?;
        }
    }
    if changed.document().is_some() {
        let names = changed.shown().map(|(_, column)| &column.name);
        for name in names.filter(|name| old.column(name).is_none()) {
            check_field_is_unsought(ddl, changed, name)?;
        }
    }
    Ok(())
}

/// Fails with 0A000 if a column gets a nondeterministic collation while an expression of a unique index reads it. The index
/// would go on comparing the text itself.
fn check_collations(
    ddl: &DdlContext,
    (old, changed): (&Collection, &Collection),
    index: &Index,
) -> Result<()> {
    let catalog = ddl.catalog();
    for (at, (before, now)) in old.columns.iter().zip(&changed.columns).enumerate() {
        if !index.is_enforcing()
            || !collated::is_keyed(&catalog, now)
            || collated::is_keyed(&catalog, before)
        {
            continue;
        }
        let table = Arc::new(old.clone());
        let reads = ddl
            .bind(|context| nodedb_query::reads_of(&table, context))?
            .generated;
        let reads_it = |own: &usize| {
            old.columns[*own].is_hidden && reads.get(own).is_some_and(|all| all.contains(&at))
        };
        if index.columns.iter().any(reads_it) {
            let failure = collated::refused("keeping a unique index on an expression", now);
            return Err(failure.with_hint(format!(
                "Drop the index \"{}\", and create it again afterwards.",
                index.name
            )));
        }
    }
    Ok(())
}

/// Fails with 2BP01 if a constraint or a generated column looks in the documents for a field that becomes a column. It would
/// find NULL from now on.
fn check_field_is_unsought(ddl: &DdlContext, changed: &Collection, field: &str) -> Result<()> {
    let (catalog, table) = (ddl.catalog(), Arc::new(changed.clone()));
    let checks = table.checks.iter();
    let mut all = Vec::from_iter(checks.map(|own| ("constraint", &*own.name, &own.condition)));
    for (at, column) in table.columns.iter().enumerate() {
        let Some(text) = column.default.as_ref().filter(|_| column.is_generated) else {
            continue;
        };
        if !column.is_hidden && column.name != field {
            all.push(("generated column", &*column.name, text));
        }
        for own in table
            .properties
            .embeddings
            .iter()
            .filter(|own| own.source == at)
        {
            all.push((
                "embedding of column",
                &*table.columns[own.column].name,
                text,
            ));
        }
        let indexes = catalog.indexes_of(table.id);
        let over = indexes.filter(|own| own.is_enforcing() && own.entry_columns().contains(&at));
        all.extend(over.map(|own| ("unique index", &*own.name, text)));
    }
    for (kind, name, text) in all {
        if ddl.bind(|context| nodedb_query::seeks_in_document(&table, text, field, context))? {
            let message =
                format!("{kind} \"{name}\" reads field \"{field}\" from the column document");
            return Err(Failure::new(SqlState::DependentObjectsStillExist, message)
                .with_hint("Drop it first, and create it again over the new column."));
        }
    }
    Ok(())
}

pub(crate) fn derived(ddl: &DdlContext, table: &Arc<Collection>) -> Result<Derived> {
    ddl.bind(|context| Derived::of(table, context))
}

pub(crate) fn has_derived(table: &Collection) -> bool {
    table.columns.iter().any(|column| column.is_generated)
}

/// Whether two definitions of a routine can give different results.
fn may_differ(old: &Routine, new: &Routine) -> bool {
    let relevant = |own: &Attributes| {
        (
            own.volatility,
            own.is_strict,
            own.is_security_definer,
            own.settings.clone(),
        )
    };
    (old.language, &old.source, &old.parameters) != (new.language, &new.source, &new.parameters)
        || relevant(&old.attributes) != relevant(&new.attributes)
}

/// Returns the immutable routines whose bodies may call `routine`, also through others.
pub(crate) fn immutable_callers(catalog: &Snapshot, routine: &Routine) -> Vec<Arc<Routine>> {
    let (mut names, mut all) = (vec![(routine.id, routine.name.clone())], Vec::new());
    let mut others = Vec::from_iter(
        catalog
            .keyed_routines()
            .filter(|own| own.routine.id != routine.id),
    );
    while let Some((id, name)) = names.pop() {
        let may_call = |own: &mut &KeyedRoutine| {
            own.body.has(&name) || own.routine.requires.routines.contains(&id)
        };
        for caller in others.extract_if(.., may_call).map(|own| &own.routine) {
            names.push((caller.id, caller.name.clone()));
            all.extend(caller.is_immutable().then(|| caller.clone()));
        }
    }
    all
}

/// Runs `change`, which redefines a locked routine as `new`, and then updates what depends on the routine. Tables whose stored
/// values would now differ are rewritten. Checks and domains that call the routine are revalidated.
///
/// The role must own the affected tables, because an error message can show their rows.
pub(crate) async fn recomputing(
    ddl: &DdlContext,
    (routine, new): (&Routine, &Routine),
    change: impl Future<Output = Result<()>>,
    stop: &mut Stop,
) -> Result<()> {
    let mut callers = callers_of_routine(&ddl.catalog(), routine);
    // The routines whose results may change. Binding shows that only for those that are inlined.
    let mut changed: Vec<CollectionId> = Vec::new();
    if may_differ(routine, new) {
        changed.push(routine.id);
        let catalog = ddl.catalog();
        for other in nodedb_types::budget::scope(|| Ok(immutable_callers(&catalog, routine)))? {
            changed.push(other.id);
            let mut more = callers_of_routine(&catalog, &other);
            more.retain(|caller| !callers.contains(caller));
            callers.extend(more);
        }
    }
    let has_domains = lock_domains(ddl, &callers, stop).await?;
    let catalog = ddl.catalog();
    let mut before: Vec<(Arc<Collection>, Derived)> = Vec::new();
    for caller in &callers {
        if let Address::Table(name) | Address::Part(name, ..) = caller
            && let Some(table) = catalog.collection(name).filter(|table| has_derived(table))
            && before.iter().all(|(known, _)| known.id != table.id)
        {
            before.push((
                table.clone(),
                derived(ddl, table)?.without_calls_of(&changed),
            ));
        }
    }
    change.await?;
    if routine.is_immutable() && !new.is_immutable() {
        check_predicates(ddl, &callers)?;
    }
    if has_domains {
        Box::pin(revalidate::changed_domains(ddl, &catalog, &changed, stop)).await?;
    }
    for (old, values) in before {
        if derived(ddl, &old)?.changed_since(&values).is_empty() {
            continue;
        }
        let owns = |table: &Collection| ddl.owns(&table.access, "table", &table.name);
        let table = ddl.table(&old.name, owns, stop).await?;
        if table.first_id() != old.first_id() || table.columns != old.columns {
            let message = format!(
                "table \"{}\" was changed by a concurrent transaction",
                old.name
            );
            return Err(Failure::new(SqlState::SerializationFailure, message));
        }
        let columns = derived(ddl, &table)?.changed_since(&values);
        Box::pin(recompute(ddl, &table, &columns, stop)).await?;
    }
    Box::pin(revalidate::after_function_change(
        ddl, &catalog, &callers, &changed, stop,
    ))
    .await
}

/// Locks the domains among the callers of a routine, and the types that are based on them. Returns whether there are any.
pub(crate) async fn lock_domains(
    ddl: &DdlContext,
    callers: &[Address],
    stop: &mut Stop,
) -> Result<bool> {
    let mut has_domains = false;
    for caller in callers {
        if let Address::OfType(name, ..) = caller
            && let Some(domain) = user_type::lock(ddl, name, stop).await?
        {
            user_type::domain::lock_family(ddl, &domain, stop).await?;
            has_domains = true;
        }
    }
    Ok(has_domains)
}

/// Computes the stored values again that depend on the mapping of a locked text search configuration, and tests the checks
/// that name it. `before` is the catalog with `old`, its former definition. The role must own the affected tables.
pub(crate) async fn after_configuration_change(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    old: &UserConfiguration,
    stop: &mut Stop,
) -> Result<()> {
    for found in before.all_collections().filter(|table| has_derived(table)) {
        let values = ddl.bind_in(before, |context| Derived::of(found, context))?;
        let [mut columns, by_row] = values.using_configuration(old);
        if columns.is_empty() && by_row.is_empty() {
            continue;
        }
        let owns = |table: &Collection| ddl.owns(&table.access, "table", &table.name);
        // Any role can create a configuration, so a table of another role is not locked for this look at its rows.
        if columns.is_empty() && owns(found).is_err() && !has_value(ddl, found, old).await? {
            continue;
        }
        let table = ddl.table(&found.name, owns, stop).await?;
        if !columns.is_empty() || has_value(ddl, &table, old).await? {
            columns.extend(by_row);
        }
        if !columns.is_empty() {
            Box::pin(recompute(ddl, &table, &columns, stop)).await?;
        }
    }
    let edges = edges_to(before, &configuration::address(old));
    let users = Vec::from_iter(edges.into_iter().map(|edge| edge.dependent));
    if users.iter().any(|user| matches!(user, Address::OfType(..))) {
        revalidate::after_domain_change(ddl, before, stop).await?;
    }
    revalidate::after_function_change(ddl, before, &users, &[], stop).await
}

/// Whether a row of a table has a text search configuration in a column.
async fn has_value(ddl: &DdlContext, table: &Collection, own: &UserConfiguration) -> Result<bool> {
    for (_, column) in table
        .shown()
        .filter(|(_, column)| column.data_type == REGCONFIG)
    {
        let (from, oid) = (
            super::history::all_versions(table),
            Sql::string(&own.oid().to_string()),
        );
        let query = sql!(
            "SELECT 1 FROM {} WHERE {} = {} LIMIT 1",
            from,
            Sql::name(&column.name),
            oid
        );
        if ddl.first_row(&table.name, &query).await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Fails with 42P17 if the condition of a partial index among `callers` is no longer immutable.
fn check_predicates(ddl: &DdlContext, callers: &[Address]) -> Result<()> {
    let catalog = ddl.catalog();
    for caller in callers {
        if let Address::Table(name) | Address::Part(name, ..) = caller
            && let Some(table) = catalog.collection(name)
        {
            for condition in catalog
                .indexes_of(table.id)
                .filter_map(|own| own.condition.as_ref())
            {
                ddl.bind(|context| nodedb_query::check_predicate(table, condition, context))?;
            }
        }
    }
    Ok(())
}

/// Computes the values of a locked table's `indexes` again if routines have computed them, and builds all of its indexes.
/// Returns false, and does nothing, if there are no such values.
pub(crate) async fn reindex(
    ddl: &DdlContext,
    table: &Collection,
    indexes: &[&Arc<Index>],
    stop: &mut Stop,
) -> Result<bool> {
    if !has_derived(table) || table.is_partitioned() || !ddl.catalog().has_routines() {
        return Ok(false);
    }
    let table = Arc::new(table.clone());
    let indexed = Vec::from_iter(indexes.iter().flat_map(|own| own.entry_columns()));
    let rules = ddl.bind(|context| nodedb_query::calling_rules(&table, context))?;
    let columns = Vec::from_iter(rules.iter().filter_map(|(rule, _)| match *rule {
        RowRule::Generated(at) if table.columns[at].is_hidden && indexed.contains(&at) => Some(at),
        _ => None,
    }));
    if !columns.is_empty() {
        Box::pin(recompute(ddl, &table, &columns, stop)).await?;
    }
    Ok(!columns.is_empty())
}

/// Returns one of `columns` that is part of a primary key, a foreign key or a partition key.
pub(crate) fn key_among(
    catalog: &Snapshot,
    table: &Collection,
    columns: &[usize],
) -> Option<usize> {
    let referring = table.references.iter().flat_map(|own| &own.columns);
    let referenced = catalog
        .references_to(table.id)
        .flat_map(|(_, own)| &own.to_columns);
    let own = table.key.iter().chain(table.partition_key());
    let mut keys = own.chain(referring).chain(referenced).copied();
    keys.find(|at| columns.contains(at))
}

/// Writes a locked table again, because these columns get other values.
pub(crate) async fn recompute(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    columns: &[usize],
    stop: &mut Stop,
) -> Result<()> {
    if key_among(&ddl.catalog(), table, columns).is_some() {
        let what = format!(
            "changing a function that computes a key of table \"{}\"",
            table.name
        );
        return Err(Failure::unsupported(what)
            .with_detail("Primary keys, foreign keys and partition keys are not computed again."));
    }
    ddl.command.transaction.check_settled(table.id)?;
    // The texts of these columns are the same, but their meaning is new.
    let mut unchanged = Collection::clone(table);
    for at in columns {
        unchanged.columns[*at].default = None;
    }
    ddl.bind(|context| nodedb_query::check_definitions(table, Some(&unchanged), context))?;
    // The vectors of texts that are computed again become NULL.
    let is_outdated = |at: &usize| {
        let mut all = table.properties.embeddings.iter();
        all.any(|own| own.column == *at && columns.contains(&own.source))
    };
    let values = rewrite::same(table, table.kept().filter(|at| !is_outdated(at)));
    let (owner, new) = (rewrite::owner_of(ddl, table), Collection::clone(table));
    rewrite::replace(&owner, &Arc::new(unchanged), new, Some(&values), stop).await?;
    for at in Vec::from_iter(table.kept().filter(is_outdated)) {
        super::embedding::pay_for_backfill(&owner, &table.name, &table.columns[at].name).await?;
    }
    let catalog = ddl.catalog();
    let now = catalog.require(&table.name)?;
    for index in catalog.indexes_of(now.id).filter(|_| !now.is_partitioned()) {
        exclusion::check_all(&ddl.reader(), now, index).await?;
    }
    Ok(())
}

/// Fails with 0A000 if adding or dropping an attribute of a composite type would change a stored value, such as a generated
/// column. `dropped` has the positions of the dropped attributes. `before` is a catalog in which the type has its old
/// attributes.
pub(crate) fn refuse_other_fields(
    ddl: &DdlContext,
    before: &Arc<Snapshot>,
    of: &UserType,
    dropped: &[usize],
) -> Result<()> {
    let now = ddl.catalog();
    for table in before.all_collections().filter(|table| has_derived(table)) {
        let is_kept = |at: &&usize| {
            let kept = now
                .collection(&table.name)
                .and_then(|own| own.columns.get(**at));
            kept.is_some_and(|column| column.is_generated)
        };
        let values = ddl.bind_in(before, |context| Derived::of(table, context))?;
        let changed = [
            values.testing_all_fields(of.oid()),
            values.reading_fields(of.oid(), dropped),
        ];
        if let Some(at) = changed.concat().iter().find(is_kept) {
            let text = table.columns[*at].default.as_deref().unwrap_or_default();
            let what = format!("changing type {} in this way", of.name);
            return Err(Failure::unsupported(what)
                .with_detail(format!(
                    "Table \"{}\" stores the value of {text}.",
                    table.name
                ))
                .with_hint(
                    "Drop the index or the generated column, and create it again afterwards.",
                ));
        }
    }
    Ok(())
}
