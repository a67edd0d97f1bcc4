//! The operations of `ALTER TABLE` on constraints: adding, validating and dropping them.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::table::{Constraint, ConstraintKind};
use nodedb_sql::{name, sql};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::dependency::{self, Address};
use nodedb_transaction::execute::nested::{RunAs, as_stored};
use nodedb_transaction::transaction::StatementContext;
use nodedb_types::arrow_map::value_at;
use nodedb_types::failure::Object;
use nodedb_types::schema::{Check, Reference, ReferenceTiming};
use nodedb_types::{Collection, Failure, Index, RelationName, Result, SqlState, Value};

use super::super::{constraint, create, definition, exclusion, history, rename, rewrite};
use crate::cascade;
use crate::change::{self, DdlContext, Outcome};
use crate::index::collated;
use crate::stop::Stop;

pub(super) async fn add(
    ddl: &DdlContext,
    catalog: &Snapshot,
    collection: Arc<Collection>,
    added: Constraint,
    stop: &mut Stop,
) -> Result<Outcome> {
    match &added.kind {
        ConstraintKind::Check(condition) => {
            let mut changed = Collection::clone(&collection);
            if let Some(name) = &added.name {
                constraint::check_name_is_free(&collection, catalog, &name::fold(name)?)?;
            }
            let mut check = create::check_of(&collection, added.name.as_ref(), condition, catalog)?;
            check.is_valid = !added.attributes.is_not_valid;
            changed.checks.push(check);
            crate::literals::fix_table(ddl, &mut changed)?;
            ddl.check_definitions(&changed)?;
            if let Some(check) = changed.checks.last().filter(|check| check.is_valid) {
                holds(ddl, &collection, check).await?;
            }
            ddl.replace(changed).await?;
        }
        ConstraintKind::UsingIndex { index, is_primary } => {
            let index = collection.name.beside(name::fold(index)?);
            let name = added
                .name
                .as_ref()
                .map_or(Ok(index.to_string()), name::fold)?;
            using_index(ddl, &collection, (&index, name), *is_primary, stop).await?;
        }
        ConstraintKind::Unique(columns)
            if added.attributes.is_primary
                && added.attributes.timing == ReferenceTiming::Always =>
        {
            add_collated_key(ddl, &collection.name, &added, columns, stop).await?;
        }
        ConstraintKind::Unique(_) | ConstraintKind::ForeignKey(_) | ConstraintKind::Exclude(_) => {
            let (indexes, references) =
                constraint::constraints([&added].into_iter(), &collection, catalog)?;
            let name = collection.name.clone();
            enforce(ddl, collection, indexes, references, stop).await?;
            exclusion::add(ddl, &name, &added, stop).await?;
        }
        ConstraintKind::PrimaryKey(columns) => {
            let mut changed =
                definition::with_key(&collection, added.name.as_ref(), columns, catalog)?;
            if let Some(mut key) = collated::take_key(catalog, &mut changed) {
                key.attributes.options.clone_from(&added.attributes.options);
                add_collated_key(ddl, &collection.name, &key, columns, stop).await?;
            } else {
                change_key(ddl, &collection, changed, stop).await?;
            }
            history::add_with_key(ddl, &collection.name, &added.attributes.options, stop).await?;
        }
    }
    Ok(Outcome::Done)
}

/// Adds a primary key with a nondeterministic collation, in the form that [`collated::take_key`] gives it.
async fn add_collated_key(
    ddl: &DdlContext,
    table: &RelationName,
    key: &Constraint,
    columns: &[sqlparser::ast::Ident],
    stop: &mut Stop,
) -> Result<()> {
    Box::pin(exclusion::prepare_primary(ddl, table, columns, stop)).await?;
    let now = ddl.catalog().require(table)?.clone();
    let (indexes, _) = constraint::constraints([key].into_iter(), &now, &ddl.catalog())?;
    Box::pin(enforce(ddl, now, indexes, Vec::new(), stop)).await
}

/// Makes a unique index the primary key, or a constraint of this name.
async fn using_index(
    ddl: &DdlContext,
    table: &Arc<Collection>,
    (name, label): (&RelationName, String),
    is_primary: bool,
    stop: &mut Stop,
) -> Result<()> {
    let catalog = ddl.catalog();
    let index = catalog.index(name).ok_or_else(|| {
        Failure::new(
            SqlState::UndefinedObject,
            format!("index \"{name}\" does not exist"),
        )
    })?;
    let declared = || nodedb_expr::collation::declared_columns(table, &index.columns);
    let problem = if index.collection != table.id {
        Some((
            SqlState::ObjectNotInPrerequisiteState,
            "does not belong to the table",
        ))
    } else if index.is_constraint() {
        Some((
            SqlState::ObjectNotInPrerequisiteState,
            "is already associated with a constraint",
        ))
    } else if index.unique.is_none() {
        Some((SqlState::WrongObjectType, "is not a unique index"))
    } else if index.condition.is_some()
        || declared().iter().any(|at| table.columns[*at].is_hidden)
        || !index.orders.is_empty()
    {
        Some((
            SqlState::WrongObjectType,
            "has a condition, an expression or an order of its own",
        ))
    } else {
        None
    };
    if let Some((code, problem)) = problem {
        return Err(Failure::new(code, format!("index \"{name}\" {problem}")));
    }
    constraint::check_name_is_free(table, &catalog, &label)?;
    let name_of = |at: &usize| name::ident(&table.columns[*at].name);
    let columns = Vec::from_iter(declared().iter().map(name_of));
    // Unlike an index, a constraint cannot repeat a column.
    constraint::positions(table, &columns, "key")?;
    let is_collated_key = is_primary && declared() != index.columns;
    if is_collated_key {
        Box::pin(exclusion::prepare_primary(ddl, &table.name, &columns, stop)).await?;
    } else if is_primary {
        let changed = definition::with_key(table, Some(&name::ident(&label)), &columns, &catalog)?;
        // Foreign keys to these columns refer to the key from now on.
        change::delete_index(ddl, index).await?;
        ddl.unname(vec![name.clone()]).await?;
        return change_key(ddl, table, changed, stop).await;
    }
    let mut changed = Index::clone(index);
    changed.properties.is_collated_key = is_collated_key;
    changed
        .unique
        .iter_mut()
        .for_each(|unique| unique.is_constraint = true);
    ddl.replace_index(changed).await?;
    if label == **name {
        Ok(())
    } else {
        rename::index(ddl, name, label, false, stop)
            .await
            .map(|_| ())
    }
}

/// The error for a name that no constraint of the `wanted` kinds has.
pub(in crate::table) fn no_constraint(
    ddl: &DdlContext,
    table: &Collection,
    name: &str,
    wanted: &str,
) -> Failure {
    let what = format!("constraint \"{name}\" of relation \"{}\"", table.name);
    match constraint::check_name_is_free(table, &ddl.catalog(), name) {
        Ok(()) => Failure::new(SqlState::UndefinedObject, format!("{what} does not exist")),
        Err(_) => Failure::new(
            SqlState::WrongObjectType,
            format!("{what} is not a {wanted} constraint"),
        ),
    }
}

/// `VALIDATE CONSTRAINT`.
pub(super) async fn validate(ddl: &DdlContext, table: &Collection, name: &str) -> Result<Outcome> {
    let mut changed = table.clone();
    if let Some(check) = changed.checks.iter_mut().find(|check| check.name == name) {
        if !std::mem::replace(&mut check.is_valid, true) {
            holds(ddl, table, check).await?;
        }
    } else if let Some(key) = changed.references.iter_mut().find(|key| key.name == name) {
        if !std::mem::replace(&mut key.is_valid, true) {
            refers(ddl, table, key).await?;
        }
    } else {
        return Err(no_constraint(ddl, table, name, "foreign key or check"));
    }
    ddl.replace(changed).await.map(|()| Outcome::Done)
}

/// Builds a query that finds a row which violates a check constraint.
pub fn first_violation(of: &Collection, check: &Check) -> Result<Sql> {
    let (from, condition) = (Sql::relation(&of.name), Sql::stored(&check.condition)?);
    Ok(sql!(
        "SELECT 1 FROM {} WHERE NOT {} LIMIT 1",
        from,
        condition
    ))
}

/// Fails with 23514 if a row of the table violates the check constraint.
pub(in crate::table) async fn holds(
    ddl: &DdlContext,
    of: &Collection,
    check: &Check,
) -> Result<()> {
    let (table, name) = (&of.name, &check.name);
    let broken = first_violation(of, check)?;
    if ddl.first_row(table, &broken).await?.is_none() {
        return Ok(());
    }
    let message =
        format!("check constraint \"{name}\" of relation \"{table}\" is violated by some row");
    let object = Object {
        table: Some(table.clone()),
        column: None,
        constraint: Some(name.clone()),
    };
    Err(Failure::new(SqlState::CheckViolation, message).with_object(object))
}

/// Changes or removes the primary key of a collection. The table is rewritten, because a row's key decides where it is
/// stored.
pub(in crate::table) async fn change_key(
    ddl: &DdlContext,
    collection: &Arc<Collection>,
    changed: Collection,
    stop: &mut Stop,
) -> Result<()> {
    if collection.has_primary_key() {
        let name = collection.name.beside(collection.key_name());
        ddl.unname(vec![name]).await?;
    }
    if changed.has_primary_key() {
        let name = changed.name.beside(changed.key_name());
        ddl.name(vec![name], stop).await?;
    }
    let columns = changed.kept();
    let values = rewrite::same(
        collection,
        columns.filter(|at| *at < collection.columns.len()),
    );
    let rewritten = rewrite::replace(ddl, collection, changed, Some(&values), stop).await;
    rewritten.map_err(|failure| rewrite::nulls_in(collection, failure))
}

/// Adds unique indexes and foreign keys to a collection. Fails if existing rows violate them.
pub(in crate::table) async fn enforce(
    ddl: &DdlContext,
    collection: Arc<Collection>,
    mut indexes: Vec<Index>,
    mut references: Vec<Reference>,
    stop: &mut Stop,
) -> Result<()> {
    let collection = Box::pin(collated::prepare(
        ddl,
        collection,
        &mut indexes,
        &mut references,
        stop,
    ))
    .await?;
    for index in indexes {
        change::create_index(ddl, index, false, stop).await?;
    }
    if references.is_empty() {
        return Ok(());
    }
    let mut changed = Collection::clone(&collection);
    for reference in references {
        ddl.lock_referenced(&reference, stop).await?;
        if reference.is_valid {
            refers(ddl, &collection, &reference).await?;
        }
        changed.references.push(reference);
    }
    ddl.replace(changed).await
}

/// Builds the `FROM … WHERE …` clauses that select the rows which violate a foreign key of the table `of`. `from` is the
/// `FROM` item that supplies the rows, and must have the same name as that table.
pub(in crate::table) fn orphans(
    of: &Collection,
    from: &Sql,
    reference: &Reference,
    to: &Collection,
) -> Sql {
    // The table may refer to itself.
    let parent = Sql::name(if &*of.name == "parent" {
        "other"
    } else {
        "parent"
    });
    let own = |at: &usize| {
        sql!(
            "{}.{}",
            Sql::name(&of.name),
            Sql::name(&of.columns[*at].name)
        )
    };
    let known = reference
        .columns
        .iter()
        .map(|at| crate::table::columns::has_value(own(at), &of.columns[*at]));
    let pairs = reference.columns.iter().zip(&reference.to_columns);
    let same = pairs.map(|(at, other)| {
        sql!(
            "{}.{} = {}",
            parent,
            Sql::name(&to.columns[*other].name),
            nodedb_transaction::write::compared(own(at), &of.columns[*at], &to.columns[*other])
        )
    });
    // Under `MATCH FULL`, a key that is partly NULL needs a row too, and cannot have one.
    let known = if reference.is_match_full {
        Sql::join(" OR ", known)
    } else {
        Sql::join(" AND ", known)
    };
    sql!(
        "FROM {} WHERE ({}) AND NOT EXISTS (SELECT 1 FROM {} AS {} WHERE {})",
        from,
        known,
        Sql::relation(&to.name),
        parent,
        Sql::join(" AND ", same),
    )
}

/// Fails with 23503 if a row of the table violates the foreign key.
pub(in crate::table) async fn refers(
    ddl: &DdlContext,
    of: &Collection,
    reference: &Reference,
) -> Result<()> {
    let catalog = ddl.catalog();
    let to = catalog.collection_by_id(reference.to);
    let to = to.ok_or_else(|| Failure::internal("a foreign key refers to no collection"))?;
    let Some(row) = first_orphan(&ddl.reader(), of, to, reference).await? else {
        return Ok(());
    };
    let value = |(at, column): (usize, &usize)| {
        let data_type = &of.columns[*column].data_type;
        value_at(RecordBatch::column(&row, at), 0, data_type)
    };
    let values = reference.columns.iter().enumerate().map(value);
    let values = values.collect::<Result<Vec<_>>>()?;
    if values.iter().any(Value::is_null) {
        return Err(nodedb_transaction::write::mixes_nulls(of, reference));
    }
    Err(nodedb_transaction::write::not_present(
        of, reference, to, &values,
    ))
}

/// Finds a row of the table `of` whose foreign key `reference` has no match in the referenced table `to`. Returns the
/// row's foreign key columns, or `None` if no row violates the foreign key.
pub async fn first_orphan(
    context: &StatementContext,
    of: &Collection,
    to: &Collection,
    reference: &Reference,
) -> Result<Option<RecordBatch>> {
    let columns = reference.columns.iter().map(|at| &of.columns[*at]);
    let columns = Sql::list(columns.map(|own| as_stored(Sql::name(&own.name), own)));
    let query = sql!(
        "SELECT {} {} LIMIT 1",
        columns,
        orphans(of, &Sql::relation(&of.name), reference, to)
    );
    let run_as = RunAs::owner_of(of).with_table(&to.name);
    run_as.first_row(context, &query).await
}

/// Returns the foreign keys that reference the table `to` and satisfy the predicate `is_meant`.
pub(in crate::table) fn foreign_keys_to(
    ddl: &DdlContext,
    to: &Collection,
    is_meant: impl Fn(&Collection, &Reference) -> bool,
) -> Vec<Address> {
    let catalog = ddl.catalog();
    let keys = catalog
        .references_to(to.id)
        .filter(|(of, key)| is_meant(of, key));
    keys.map(|(of, key)| Address::part(&of.name, dependency::Part::Constraint, &key.name))
        .collect()
}

pub(super) async fn drop(
    ddl: &DdlContext,
    catalog: &Snapshot,
    collection: &Arc<Collection>,
    name: &str,
    if_exists: bool,
    cascade: bool,
    stop: &mut Stop,
) -> Result<Outcome> {
    let mut changed = Collection::clone(collection);
    changed.checks.retain(|check| check.name != name);
    changed
        .references
        .retain(|reference| reference.name != name);
    if changed != **collection {
        ddl.replace(changed).await?;
        return Ok(Outcome::Done);
    }
    let what = Address::part(&collection.name, dependency::Part::Constraint, name);
    if collection.has_primary_key() && name == collection.key_name() {
        let is_to_key = |_: &Collection, r: &Reference| r.is_to(&collection.key);
        let keys = || foreign_keys_to(ddl, collection, is_to_key);
        let notices = cascade::drop_dependents(ddl, &what, keys, cascade, stop).await?;
        let now = ddl.catalog().require(&collection.name)?.clone();
        let changed = Collection {
            key: Vec::new(),
            key_name: None,
            ..Collection::clone(&now)
        };
        change_key(ddl, &now, changed, stop).await?;
        return Ok(Outcome::noted(notices));
    }
    let index = catalog
        .index(&collection.name.beside(name))
        .filter(|index| {
            let is_constraint = index.is_constraint();
            index.collection == collection.id && is_constraint
        });
    if let Some(index) = index {
        let is_to_index = |_: &Collection, r: &Reference| {
            !r.is_to(&collection.key) && r.is_to_index(collection, index)
        };
        let keys = || foreign_keys_to(ddl, collection, is_to_index);
        let notices = cascade::drop_dependents(ddl, &what, keys, cascade, stop).await?;
        change::remove_index(ddl, &ddl.catalog(), index).await?;
        return Ok(Outcome::noted(notices));
    }
    change::missing(
        SqlState::UndefinedObject,
        &format!("constraint \"{name}\" of relation"),
        &collection.name,
        if_exists,
    )
}
