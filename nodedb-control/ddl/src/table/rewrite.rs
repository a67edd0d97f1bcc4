//! Table rewrites: `TRUNCATE`, and the forms of `ALTER TABLE` that change every row.
//!
//! The new collection gets an id that no other session knows, and is filled in separate commits while readers use the old
//! one. The transaction's commit gives it the table's name. So memory does not grow with the number of rows, and a crash or
//! a rollback leaves the old table. A transaction with an older snapshot can see neither version completely, and fails
//! with 40001 if it uses the table, unless that is a materialized view which it has not read yet. Change streams move to
//! the new collection ([`stream_history`]).

pub(crate) mod cold;
pub(crate) mod online;

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::Int64Type;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::port::TableEvent;
use nodedb_expr::name::denied;
use nodedb_planner::plan::trigger::{Input, RowByRow};
use nodedb_planner::plan::{Folded, Plan, Sink, WriteSource};
use nodedb_query::CREATED_TABLE;
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::replication_history::Truncation;
use nodedb_transaction::catalog::{Snapshot, system};
use nodedb_transaction::execute::nested::{RunAs, reach_temporary};
use nodedb_transaction::execute::read;
use nodedb_transaction::node::job::Job;
use nodedb_transaction::persist::cores::everywhere;
use nodedb_transaction::persist::store;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::write::load::Load;
use nodedb_types::access::{Access, ObjectKind, Privilege};
use nodedb_types::failure::Object;
use nodedb_types::text::Formats;
use nodedb_types::{
    Collection, CollectionId, Failure, Index, IndexId, RelationName, Result, SqlState, Value,
};
use sqlparser::ast;

use super::{backfill, history, materialized, stored};
use crate::attempt::Definition;
use crate::change::{self, DdlContext, Outcome};
use crate::index::entries::{autocommit, not_unique};
use crate::index::{collated, placeholder};
use crate::stop::Stop;
use crate::{comment, object, sequence, stream_history};

/// The old collection's name in the private catalog of the copy. No name of a user has a NUL.
const SOURCE: &str = "\0the table before the rewrite";

/// The new column values for a table rewrite. Each pair has a column's position and the SQL expression that computes its
/// value from the old row. Columns that are not listed get their defaults.
pub type Values = Vec<(usize, Sql)>;

/// Builds the expressions with which a table rewrite copies `columns` unchanged from the old rows. Generated columns
/// are left out, so that the rewrite computes them again.
pub fn same(collection: &Collection, columns: impl Iterator<Item = usize>) -> Values {
    let value = |at: usize| (at, Sql::name(&collection.columns[at].name));
    let given = columns.filter(|at| !collection.columns[*at].is_generated);
    given.map(value).collect()
}

/// Rewrites a table: replaces `old` with a collection that has the definition `new` and a new id. `values` says how to
/// compute the new rows from the old ones. If it is `None`, the new table is empty.
///
/// The transaction must have exclusive access to `old`, and the columns must have the same positions in `old` and `new`.
pub async fn replace(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    new: Collection,
    values: Option<&Values>,
    stop: &mut Stop,
) -> Result<()> {
    let added = new.columns.get(old.columns.len());
    let owner = added.and_then(|column| backfill::context(ddl, old, column));
    let ddl = owner.as_deref().unwrap_or(ddl);
    rebuild(ddl, old, new, values.map_or(Rows::None, Rows::Copied), stop).await
}

/// Rewrites the table `old` with the definition `new`, copying the existing rows. Expressions such as generated columns
/// run with the privileges of the table's owner, as they do in PostgreSQL's `CREATE INDEX` (S3). See [`replace`].
pub async fn as_owner(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    new: Collection,
    stop: &mut Stop,
) -> Result<()> {
    replace(
        &owner_of(ddl, old),
        old,
        new,
        Some(&same(old, old.kept())),
        stop,
    )
    .await
}

/// Returns a copy of the context that acts as the owner of `table`.
pub fn owner_of(ddl: &DdlContext, table: &Collection) -> DdlContext {
    ddl.with_info(|info| {
        reach_temporary(info, &table.name);
        let catalog = ddl.catalog();
        let role = catalog.role_by_id(catalog.role_of_rules(info.role, table));
        if let Some(role) = role.filter(|role| role.id != info.role) {
            let before = std::mem::replace(&mut info.user, role.name.to_string());
            info.role = role.id;
            info.acts_for.get_or_insert(before);
        }
    })
}

/// The source of the rows that fill the new collection in a table rewrite.
#[derive(Clone, Copy)]
pub(super) enum Rows<'v> {
    None,
    Copied(&'v Values),
    /// The rows come from the query of the materialized view.
    OfQuery,
}

/// Checks that `old` can be rewritten, and completes its new definition. Returns whether the new collection gets rows.
fn prepare(
    ddl: &DdlContext,
    old: &Collection,
    new: &mut Collection,
    rows: Rows<'_>,
) -> Result<bool> {
    // A deferred check would not find the collection that replaces this one.
    ddl.command.transaction.check_settled(old.id)?;
    super::sync::rewrite(old, new, !matches!(rows, Rows::None))?;
    ddl.fit_to_engine(new)?;
    super::mask::fit(ddl, new)?;
    let catalog = ddl.catalog();
    let has_rows = !matches!(rows, Rows::None) && !old.is_partitioned();
    if has_rows {
        check_snapshot(ddl)?;
    }
    crate::stream::check_key_is_shown(&catalog, old.id, new)?;
    let deferred = &ddl.command.transaction.deferred;
    if has_rows && deferred.has_async_events(old.id) {
        let what = format!(
            "rewriting table \"{}\" with pending events of an async trigger",
            old.name
        );
        return Err(Failure::unsupported(what).with_hint("Commit the writes to the table first."));
    }
    new.properties.first_id = Some(old.first_id());
    Ok(has_rows)
}

/// Registers the job that shows the progress of copying the rows of `table`.
fn start_job(ddl: &DdlContext, table: &Collection) -> Arc<Job> {
    let node = &ddl.worker().node;
    let (name, now) = (table.name.to_string(), node.clock.now());
    let owner = (ddl.context.info.role, ddl.database());
    node.jobs.start("rewrite table", name, now, owner, 1)
}

/// Rewrites a table like [`replace`], and fills the new collection as `rows` specifies.
pub(super) async fn rebuild(
    ddl: &DdlContext,
    old: &Arc<Collection>,
    mut new: Collection,
    rows: Rows<'_>,
    stop: &mut Stop,
) -> Result<()> {
    let has_rows = prepare(ddl, old, &mut new, rows)?;
    // A write after the copy would be lost, so this does not rely on the caller's lock.
    stop.unless(ddl.lock(Definition::Table(old.id))).await??;
    ddl.take(old.id, stop).await?;
    lock_referring(ddl, old.id, stop).await?;
    match rows {
        Rows::Copied(values) if old.is_cold() => {
            return Box::pin(cold::rewrite(ddl, old, new, values, stop)).await;
        }
        _ => new.properties.cold = None,
    }
    let catalog = ddl.catalog();
    if let Some(versioning) = &mut new.properties.versioning {
        if !has_rows {
            return Err(history::cannot_truncate(old));
        }
        versioning.history = object::new_id(ddl, stop).await?;
    }
    let indexes = collated::for_rewrite(&catalog, old, &mut new)?;
    let new = create_hidden(ddl, Collection { id: old.id, ..new }, stop).await?;
    if has_rows {
        let job = start_job(ddl, old);
        let filled = Box::pin(async {
            match rows {
                Rows::Copied(values) => fill(ddl, (old, &Sql::default()), &new, values, &job).await,
                _ => {
                    let report = |done| job.report(0, done, done);
                    materialized::fill(ddl, &new, report).await.map(drop)
                }
            }
        });
        let filled = async { stop.unless(filled).await.flatten() };
        let filled = placeholder::during(ddl, indexes.iter().collect(), &new, filled).await;
        job.finish(filled.as_ref().map(|_| ()));
        filled?;
        ddl.command.transaction.deferred.forget_writes(new.id);
        if let Rows::Copied(values) = rows {
            Box::pin(history::rewrite(ddl, old, &new, values, stop)).await?;
        }
    }
    let event = match rows {
        Rows::None => TableEvent::Truncate,
        _ => TableEvent::Reset,
    };
    stream_history::record(ddl, old.id, new.id, event).await?;
    put_in_place(ddl, old, &new, &indexes).await?;
    for index in &indexes {
        change::build_index(ddl, &new, index_for(&new, index), stop).await?;
    }
    move_dependents(ddl, &catalog, old, &new, stop).await
}

/// Returns the definition with which an index of a rewritten table is built on the `new` collection.
fn index_for(new: &Collection, index: &Index) -> Index {
    Index {
        id: IndexId(0),
        collection: new.id,
        ..index.clone()
    }
}

/// Creates an empty collection like `new` on the cores, under an id that no other session knows.
pub(crate) async fn create_hidden(
    ddl: &DdlContext,
    mut new: Collection,
    stop: &mut Stop,
) -> Result<Arc<Collection>> {
    let (worker, old) = (ddl.worker(), new.id);
    new.id = object::new_id(ddl, stop).await?;
    new.added = None;
    comment::prune(&mut new);
    let to_itself = new.references.iter_mut().filter(|r| r.to == old);
    to_itself.for_each(|reference| reference.to = new.id);
    let new = Arc::new(new);
    ddl.note(Change::MakeHidden(new.id));
    let step = SchemaStep::CreateCollection(Arc::new(new.of_cores()));
    everywhere(worker, &step).await?;
    Ok(new)
}

/// Copies the rows of the table `old` into `new`, as the transaction sees them. `rest` is the SQL to append after the old
/// table's name in the query that reads the rows.
pub(super) async fn fill(
    ddl: &DdlContext,
    (old, rest): (&Collection, &Sql),
    new: &Collection,
    values: &Values,
    job: &Job,
) -> Result<()> {
    let count = sql!("SELECT count(*) FROM {}", Sql::relation(&old.name));
    let counted = ddl.first_row(&old.name, &count).await?;
    let total = counted.map_or(0, |row| row.column(0).as_primitive::<Int64Type>().value(0));
    let (catalog, insert, _) = insert_from(ddl, (old, rest), new, values)?;
    let run_as = RunAs::role_of(&ddl.context);
    copy(ddl, &run_as, catalog, &insert, new, |done| {
        job.report(0, done, done.max(total as u64));
    })
    .await
    .map(drop)
}

/// Builds the `INSERT … SELECT` of [`fill`]. Returns its private catalog, the statement, and all values that it copies.
fn insert_from(
    ddl: &DdlContext,
    (old, rest): (&Collection, &Sql),
    new: &Collection,
    values: &Values,
) -> Result<(Arc<Snapshot>, ast::Statement, Values)> {
    // The role may read and write all of the table for this. Whatever else an expression needs is its own matter.
    let own = Access::of(ddl.context.info.role);
    // Keys that refer to others, or are referred to, stay; who changes them looks at them afterwards.
    let mut source = Collection {
        name: old.name.beside(SOURCE),
        key_name: Some(SOURCE.to_owned()),
        access: own.clone(),
        policies: Default::default(),
        materialized: None,
        triggers: Vec::new(),
        properties: old.placement(),
        ..old.clone()
    };
    source.properties.cold.clone_from(&old.properties.cold);
    // The expressions of its indexes may be qualified with the table's real name. The copy does not need them.
    for column in source
        .columns
        .iter_mut()
        .filter(|c| c.is_hidden && c.is_generated)
    {
        (column.is_generated, column.default) = (false, None);
    }
    let mut target = Collection {
        checks: new
            .checks
            .iter()
            .filter(|check| check.is_valid)
            .cloned()
            .collect(),
        references: Vec::new(),
        triggers: Vec::new(),
        access: own,
        policies: Default::default(),
        materialized: None,
        properties: new.placement(),
        ..new.clone()
    };
    let values = stored::keep(ddl, (old, new), values, &mut source, &mut target)?;
    let names = Vec::from_iter(
        values
            .iter()
            .map(|(at, _)| Sql::name(&target.columns[*at].name)),
    );
    let catalog = ddl.catalog();
    let catalog = Arc::unwrap_or_clone(catalog).without_collection(old.id);
    let catalog = backfill::with_new_sequences(ddl, catalog).with_collection(Arc::new(source));
    let catalog = Arc::new(catalog.with_collection(Arc::new(target)));
    let columns = if values.is_empty() {
        Sql::default()
    } else {
        sql!("({})", Sql::list(names))
    };
    let insert = sql!(
        "INSERT INTO {} {} OVERRIDING SYSTEM VALUE SELECT {} FROM {} AS {} {}",
        Sql::relation(&new.name),
        columns,
        Sql::list(values.iter().map(|(_, value)| value.clone())),
        Sql::relation(&old.name.beside(SOURCE)),
        Sql::name(&old.name),
        rest,
    );
    let insert = insert.tree()?;
    Ok((catalog, insert, values))
}

/// Plans an `INSERT … SELECT` into a collection that no other session can see yet. Returns the context in which it runs,
/// its query, and the sink that turns the query's rows into writes.
async fn plan_copy(
    ddl: &DdlContext,
    run_as: &RunAs,
    catalog: Arc<Snapshot>,
    insert: &ast::Statement,
    new: &Collection,
) -> Result<(StatementContext, Box<Plan>, Arc<Sink>)> {
    let mut context = ddl.reader();
    if new.consumer().is_some() {
        // Later changes of an incremental view are computed in the default formats.
        Arc::make_mut(&mut context.info).inputs.style.formats = Formats::default();
    }
    if let Some(routines) = &context.routines {
        routines.restrict_to(run_as.role());
    }
    let policies = context.worker.node.policy_changes.epoch();
    let with_files = run_as.clone().with_files(ddl.files());
    let planned = with_files
        .plan_query_over(catalog, &mut context, insert)
        .await;
    context.policies = policies;
    let Plan::Write(plan) = planned? else {
        return Err(Failure::internal("a write became a read"));
    };
    let (read, sink) = match plan.source {
        WriteSource::Read { read, sink } if plan.watched.is_empty() => (read, sink),
        // Routines see the old table, so the order of calls and writes does not matter.
        WriteSource::RowByRow(rows) if plan.watched.is_empty() => match *rows {
            RowByRow {
                input: Input::Read(read),
                sink,
                ..
            } => (read, sink.sink),
            _ => return Err(Failure::internal("a copy of a table without a query")),
        },
        _ => return Err(Failure::internal("a copy of a table that is no plain one")),
    };
    Ok((context, read, sink))
}

/// Runs an `INSERT … SELECT` into a collection that no other session can see yet, and returns the number of rows. The rows
/// are written in separate commits, outside of the transaction. Those of `CREATE TABLE AS` are a load within it if a replication
/// slot must send them.
pub(super) async fn copy(
    ddl: &DdlContext,
    run_as: &RunAs,
    catalog: Arc<Snapshot>,
    insert: &ast::Statement,
    new: &Collection,
    report: impl Fn(u64),
) -> Result<u64> {
    let own = ddl.catalog();
    let replicated = own
        .collection_by_id(new.id)
        .filter(|table| own.is_replicated(table));
    let (context, read, sink) = plan_copy(ddl, run_as, catalog, insert, new).await?;
    // The sink's table is a stand-in that the current role owns.
    let rules = context.testing(new);
    let mut load = match replicated {
        Some(table) => {
            let context = StatementContext {
                catalog_version: ddl.command.transaction.catalog_version(),
                ..context.clone()
            };
            let load = Box::pin(Load::of_insert(&context, table)).await?;
            Some(load.ok_or_else(|| Failure::internal("a new table with constraints"))?)
        }
        None => None,
    };
    let mut done = 0;
    let mut batches = read::start(context.clone(), *read).await?;
    while let Some(batch) = batches.next().await {
        let folded = rules.fold(&sink, batch?).await?;
        let Folded::Writes(rows) = folded else {
            return Err(Failure::internal("a copy that changes rows"));
        };
        done += rows.len() as u64;
        context.wait_for_sequences().await?;
        let rows = history::write_pending(&context, new, rows).await?;
        let written = match &mut load {
            Some(load) => load.push_all(&rows).await,
            None => autocommit(&context, new.id, rows).await,
        };
        written.map_err(|failure| not_unique(&new.key_name(), failure))?;
        report(done);
    }
    if let Some(load) = load {
        load.finish().await?;
    }
    // The query of another role leaves no locks in this session (S2).
    let is_own = ddl.context.info.acts_for.is_none() && run_as.role() == ddl.context.info.role;
    if let Some(calls) = context.sequences.as_ref().filter(|_| is_own) {
        ddl.command.transaction.keep_advisory(calls.locks.finish());
    }
    Ok(done)
}

/// Runs `CREATE TABLE … AS`: creates a collection and fills it from a query. Returns the outcome and the number of rows.
pub fn create_as<'a>(
    ddl: &'a DdlContext,
    collection: Collection,
    query: Option<Box<ast::Query>>,
    if_not_exists: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<(Outcome, u64)>> {
    Box::pin(async move {
        check_snapshot(ddl)?;
        let name = collection.name.clone();
        let (schema, kind) = (collection.name.schema(), ObjectKind::Table);
        let collection = Collection {
            access: ddl.access_of_new(kind, schema),
            ..collection
        };
        let before = ddl.catalog();
        // The session has bound the query before this attempt began.
        let mut types = collection
            .columns
            .iter()
            .filter_map(|own| own.data_type.user_oid());
        if types.any(|oid| before.type_of_oid(oid).is_none()) {
            let message = "a type that the statement uses was dropped meanwhile";
            return Err(Failure::new(SqlState::UndefinedObject, message));
        }
        let made = change::create_collection(ddl, collection, Vec::new(), if_not_exists, stop);
        let made = made.await?;
        object::hold_used(ddl, &before, stop).await?;
        let Some(query) = query.filter(|_| made == Outcome::Done) else {
            return Ok((made, 0));
        };
        let insert = insert_of(&name, query)?;
        let catalog = ddl.catalog();
        let new = catalog.require(&name)?.clone();
        ddl.note(Change::FillCollection(new.id));
        // Its query reads what the role may read.
        let run_as = RunAs::role_of(&ddl.context);
        let copied = copy(ddl, &run_as, catalog, &insert, &new, |_| {});
        Ok((made, stop.unless(copied).await??))
    })
}

/// Builds an `INSERT` statement that writes the rows of `query` into `table`, which the statement has just created.
pub fn insert_of(table: &RelationName, query: Box<ast::Query>) -> Result<ast::Statement> {
    let (table, alias) = (Sql::relation(table), Sql::name(CREATED_TABLE));
    let mut insert = sql!("INSERT INTO {} AS {} SELECT 1", table, alias).tree()?;
    if let ast::Statement::Insert(insert) = &mut insert
        && let Some(source) = &mut insert.source
    {
        // In parentheses, VALUES is a query like any other and not a list of writes by key.
        *source.body = ast::SetExpr::Query(query);
    }
    Ok(insert)
}

/// Fails with 0A000 if the transaction uses one snapshot for all its statements. Such a transaction would not see the rows
/// that a table rewrite writes in separate commits.
pub(super) fn check_snapshot(ddl: &DdlContext) -> Result<()> {
    if ddl.command.transaction_ref.keeps_snapshot {
        Err(Failure::unsupported(
            "rewriting a table in a REPEATABLE READ or SERIALIZABLE transaction",
        )
        .with_hint("Use a transaction at READ COMMITTED."))
    } else {
        Ok(())
    }
}

/// Replaces the old collection with the new one in the catalog, and deletes the `indexes` of the old one.
async fn put_in_place(
    ddl: &DdlContext,
    old: &Collection,
    new: &Arc<Collection>,
    indexes: &[Arc<Index>],
) -> Result<()> {
    let key = |id: u32| Value::Int8(i64::from(id));
    if ddl.delete(system::COLLECTIONS, key(old.id.0)).await? == 0 {
        return Err(change::dropped());
    }
    let row = store::row_write(
        system::COLLECTIONS,
        &system::collection_row(new, ddl.database())?,
    )?;
    ddl.write(system::COLLECTIONS, vec![row]).await?;
    ddl.note(Change::DropCollection(old.id));
    ddl.note(Change::MakeCollection(new.clone()));
    ddl.note(Change::FillCollection(new.id));
    for index in indexes {
        ddl.delete(system::INDEXES, key(index.id.0)).await?;
        if let Some(unique) = index.unique {
            ddl.note(Change::DropHidden(unique.entries));
        }
    }
    Ok(())
}

/// Points the foreign keys to a rewritten table, and its sequences, at the new collection. `catalog` still has the old one.
async fn move_dependents(
    ddl: &DdlContext,
    catalog: &Snapshot,
    old: &Collection,
    new: &Collection,
    stop: &mut Stop,
) -> Result<()> {
    for (of, _) in catalog.references_to(old.id) {
        if of.id == old.id {
            continue;
        }
        // Another of its foreign keys may have been changed already.
        let now = ddl.catalog();
        let Some(of) = now.collection_by_id(of.id) else {
            continue;
        };
        let mut changed = Collection::clone(of);
        let references = changed.references.iter_mut().filter(|r| r.to == old.id);
        references.for_each(|reference| reference.to = new.id);
        ddl.replace(changed).await?;
    }
    sequence::follow(ddl, old.id, new.id, stop).await
}

/// Rewords a not-null violation as the "contains null values" error of `ADD PRIMARY KEY`. Other failures are returned
/// unchanged.
pub fn nulls_in(collection: &Collection, failure: Failure) -> Failure {
    let column = failure.object().column.clone();
    let Some(column) = column.filter(|_| failure.code() == SqlState::NotNullViolation) else {
        return failure;
    };
    let table = &collection.name;
    let message = format!("column \"{column}\" of relation \"{table}\" contains null values");
    Failure::new(SqlState::NotNullViolation, message).with_object(Object {
        table: Some(table.clone()),
        column: Some(column),
        constraint: None,
    })
}

/// Runs `TRUNCATE`, which replaces each table with an empty one. `restart` stands for `RESTART IDENTITY`.
pub fn truncate<'a>(
    ddl: &'a DdlContext,
    names: Vec<RelationName>,
    restart: bool,
    cascade: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let (tables, notices) = lock_to_truncate(ddl, &names, cascade, stop).await?;
        for id in tables {
            let catalog = ddl.catalog();
            let Some(old) = catalog.collection_by_id(id) else {
                continue;
            };
            if restart {
                sequence::restart_owned(ddl, id, stop).await?;
            }
            let how = Truncation {
                cascades: cascade,
                restarts_identity: restart,
            };
            crate::replication_history::truncated(ddl, old, how).await?;
            replace(ddl, old, Collection::clone(old), None, stop).await?;
        }
        Ok(Outcome::noted(notices))
    })
}

/// Resolves the table names of a `TRUNCATE`. The flag beside each name says whether it was written with `ONLY`. Fails
/// with 42809 if `ONLY` is used with a partitioned table.
pub fn truncated(
    catalog: &Snapshot,
    tables: &[(ast::ObjectName, bool)],
) -> Result<Vec<RelationName>> {
    let name = |(table, is_only): &(ast::ObjectName, bool)| {
        let name = catalog.relation(table)?;
        if *is_only
            && catalog
                .collection(&name)
                .is_some_and(|own| own.is_partitioned())
        {
            Err(Failure::new(
                SqlState::WrongObjectType,
                "cannot truncate only a partitioned table",
            ))
        } else {
            Ok(name)
        }
    };
    tables.iter().map(name).collect()
}

/// Locks the tables that a `TRUNCATE` empties. Returns their ids, and a notice for each table that `CASCADE` has added.
pub fn lock_to_truncate<'a>(
    ddl: &'a DdlContext,
    names: &'a [RelationName],
    cascade: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<(Vec<CollectionId>, Vec<Failure>)>> {
    Box::pin(async move {
        let mut notices = Vec::new();
        let mut tables: Vec<CollectionId> = Vec::new();
        let may = |table: &Collection| {
            table.require_table()?;
            if table.properties.versioning.is_some() {
                return Err(history::cannot_truncate(table));
            }
            let who = ddl.who();
            ddl.context.info.inputs.check_subscriber(table, &who)?;
            let may = table.access.allows(ObjectKind::Table, &who);
            if may.has(Privilege::Truncate) {
                Ok(())
            } else {
                Err(denied("table", &table.name))
            }
        };
        for name in names {
            let id = ddl.table(name, may, stop).await?.id;
            if !tables.contains(&id) {
                tables.push(id);
            }
        }
        let mut at = 0;
        while at < tables.len() {
            ddl.command.transaction.check_settled(tables[at])?;
            let catalog = ddl.catalog();
            let partitions = catalog
                .collection_by_id(tables[at])
                .into_iter()
                .flat_map(|table| catalog.descendants(table));
            if let Some(partition) = partitions.map(|own| own.id).find(|id| !tables.contains(id)) {
                // They need no privilege of their own.
                tables.push(ddl.lock_exclusive(partition, stop).await?.id);
            } else if let Some((of, _)) = catalog
                .collection_by_id(tables[at])
                .into_iter()
                .flat_map(|table| catalog.references_reaching(table))
                .find(|(of, _)| !tables.contains(&of.id))
            {
                if !cascade {
                    let to = catalog.collection_by_id(tables[at]);
                    let to = to.map_or("", |to| &to.name);
                    return Err(Failure::new(
                        SqlState::FeatureNotSupported,
                        "cannot truncate a table referenced in a foreign key constraint",
                    )
                    .with_detail(format!("Table \"{}\" references \"{to}\".", of.name))
                    .with_hint(format!(
                        "Truncate table \"{}\" at the same time, or use TRUNCATE ... CASCADE.",
                        of.name
                    )));
                }
                may(of)?;
                tables.push(ddl.lock_exclusive(of.id, stop).await?.id);
                let notice = format!("truncate cascades to table \"{}\"", of.name);
                notices.push(Failure::new(SqlState::SuccessfulCompletion, notice));
            } else {
                at += 1;
            }
        }
        Ok((tables, notices))
    })
}

/// Waits for the writers of the tables that refer to a locked table, and keeps them out. Their locks on its rows and unique
/// entries are lost when these are replaced.
pub(crate) async fn lock_referring(
    ddl: &DdlContext,
    table: CollectionId,
    stop: &mut Stop,
) -> Result<()> {
    let mut locked = BTreeSet::from([table]);
    // A referring table may be replaced during the wait.
    let referring = || {
        let catalog = ddl.catalog();
        let keys = catalog
            .collection_by_id(table)
            .into_iter()
            .flat_map(|own| catalog.references_reaching(own));
        Vec::from_iter(keys.map(|(of, _)| of.id))
    };
    while let Some(id) = referring().into_iter().find(|id| !locked.contains(id)) {
        ddl.lock_exclusive(id, stop).await?;
        locked.insert(id);
    }
    Ok(())
}
