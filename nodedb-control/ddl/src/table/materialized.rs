//! Materialized views: collections that only `REFRESH` writes, or the consumer of an [`incremental`] one.
//!
//! A plain refresh is a table rewrite from the view's query. A concurrent one fills a hidden collection in the same way,
//! then deletes and inserts the rows that differ in its own transaction. Readers take no locks, so neither blocks them.
//! The query always runs as the view's owner (S2).

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::collation::declared_columns;
use nodedb_planner::plan::Plan;
use nodedb_query::Incremental;
use nodedb_sql::build::Sql;
use nodedb_sql::statement::alter_table::{ColumnChange, Operation};
use nodedb_sql::statement::table::CreateTable;
use nodedb_sql::statement::view::{CreateMaterializedView, Refresh};
use nodedb_sql::{name, sql};
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::Object;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::execute::nested::RunAs;
use nodedb_transaction::execute::read;
use nodedb_transaction::write::staged;
use nodedb_types::access::{Access, ObjectKind};
use nodedb_types::schema::View;
use nodedb_types::view::Materialized;
use nodedb_types::{Collection, DataType, Failure, Index, RelationName, Result, SqlState};

use super::rewrite::{self, Rows};
use super::{create, incremental, property};
use crate::change::{self, DdlContext, Outcome, duplicate, exists};
use crate::lake::iceberg::option as iceberg;
use crate::stop::Stop;

/// Names in the private catalogs of a refresh. No name of a user has a NUL.
const QUERY: &str = "\0the query of the materialized view";
const NEW_ROWS: &str = "\0the new rows of the materialized view";

/// Runs `CREATE MATERIALIZED VIEW`. Also returns the view's row count, which is `None` for `WITH NO DATA` or if
/// `IF NOT EXISTS` skipped the statement. `is_loading` is true while a superuser loads a dump.
pub fn create<'a>(
    ddl: &'a DdlContext,
    statement: &'a CreateMaterializedView,
    is_loading: bool,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<(Outcome, Option<u64>)>> {
    Box::pin(async move {
        let name = ddl.catalog().new_relation(&statement.name)?;
        let names = statement.columns.iter().map(name::fold);
        let names = names.collect::<Result<Vec<_>>>()?;
        let bind = || {
            ddl.bind_as(ddl.who(), |context| {
                nodedb_query::view_of(name.clone(), &statement.query, &names, context)
            })
        };
        let is_incremental = incremental::is_wanted(&statement.options)?;
        let has_written = is_incremental && incremental::may_have_written(ddl, &bind()?.reads);
        let reads = || Ok(bind()?.reads.into_iter().map(|(name, _)| name).collect());
        ddl.lock_reads(reads, stop).await?;
        let (view, skip) = (bind()?, statement.if_not_exists);
        if ddl.catalog().has_relation(&name) {
            let failure = duplicate(SqlState::DuplicateTable, "relation", &name);
            return Ok((exists(failure, skip)?, None));
        }
        if name.is_temporary() || view.reads.iter().any(|(read, _)| read.is_temporary()) {
            let message = "materialized views must not use temporary tables or views";
            return Err(Failure::new(SqlState::FeatureNotSupported, message));
        }
        if statement.with_data {
            rewrite::check_snapshot(ddl)?;
        }
        let (mut collection, before) = (collection_of(ddl, statement, view)?, ddl.catalog());
        if is_incremental {
            let is_restored = is_loading && !statement.with_data;
            let consumer =
                incremental::create_consumer(ddl, &collection, is_restored, stop).await?;
            if let Some(materialized) = &mut collection.materialized {
                Arc::make_mut(materialized).consumer = Some(consumer);
            }
            incremental::restart(ddl, &collection, has_written).await?;
        } else {
            for (name, value) in statement
                .options
                .iter()
                .filter(|own| property::is_of_tables(&own.0))
            {
                property::set(&mut collection.properties.storage, name, Some(value))?;
            }
        }
        let made = change::create_collection(ddl, collection, Vec::new(), skip, stop).await?;
        crate::object::hold_used(ddl, &before, stop).await?;
        if made != Outcome::Done || !statement.with_data {
            return Ok((made, None));
        }
        let new = ddl.catalog().require(&name)?.clone();
        ddl.note(Change::FillCollection(new.id));
        let rows = stop.unless(fill(ddl, &new, |_| {})).await??;
        Ok((made, Some(rows)))
    })
}

fn collection_of(
    ddl: &DdlContext,
    statement: &CreateMaterializedView,
    view: View,
) -> Result<Collection> {
    let columns = view.columns.iter().enumerate();
    let columns = columns.map(|(at, (name, of))| ResultColumn {
        collation: view.collations.get(&at).cloned(),
        ..ResultColumn::new(name.clone(), *of, view.declared(at))
    });
    let table = CreateTable::new(statement.name.clone());
    let mut table = create::collection_as(table, &columns.collect::<Vec<_>>(), &ddl.catalog())?;
    let published = (statement.options.iter()).rfind(|(name, _)| name == iceberg::OPTION);
    table.properties.iceberg = iceberg::parse(published.map(|(_, value)| &**value))?;
    Ok(Collection {
        access: ddl.access_of_new(ObjectKind::Table, table.name.schema()),
        materialized: Some(Arc::new(Materialized {
            query: view.query,
            reads: view.reads,
            is_populated: statement.with_data,
            consumer: None,
        })),
        ..table
    })
}

/// Wraps the query of the materialized view `of` in an ordinary view, so that a refresh can select from it. Returns a
/// private copy of the catalog that contains this helper view, and the helper view's name.
pub fn with_query(catalog: &Snapshot, of: &Collection) -> Result<(Snapshot, Sql)> {
    let query = View {
        name: of.name.beside(QUERY),
        access: Access::of(of.access.owner),
        ..of.defining_view()
            .ok_or_else(|| not_materialized(&of.name))?
    };
    let name = Sql::relation(&query.name);
    Ok((
        catalog.clone().with_object(Object::View(Arc::new(query))),
        name,
    ))
}

/// Like [`with_query`], for the tolerant form of an incremental view's query ([`Incremental::TOLERANT`]). Also returns the
/// names of its errors: one for each column, and then that of the row.
pub fn with_tolerant_query(
    catalog: &Snapshot,
    of: &Collection,
) -> Result<(Snapshot, Sql, Vec<Sql>)> {
    let query = of.defining_view();
    let mut query = query.ok_or_else(|| not_materialized(&of.name))?;
    query.name = of.name.beside(Incremental::TOLERANT);
    query.access = Access::of(of.access.owner);
    let errors = Vec::from_iter((0..=query.columns.len()).map(|at| format!("\0error {at}")));
    let names = errors.iter().map(|name| Sql::name(name)).collect();
    let errors = errors.into_iter().map(|name| (name, DataType::Text(None)));
    query.columns.extend(errors);
    let name = Sql::relation(&query.name);
    let catalog = catalog.clone().with_object(Object::View(Arc::new(query)));
    Ok((catalog, name, names))
}

/// Runs a materialized view's query, writes the rows to `new`, and returns their number. `new` has the view's definition,
/// and no other session sees it yet. For an incremental view, frozen time buckets (those older than the source's retention)
/// are copied, not recomputed.
pub(super) async fn fill(ddl: &DdlContext, new: &Collection, report: impl Fn(u64)) -> Result<u64> {
    let old = ddl.catalog().collection(&new.name).cloned();
    let kept = match old.filter(|old| old.id != new.id) {
        Some(old) => incremental::kept_by_refresh(ddl, &old).await?,
        None => None,
    };
    let target = Collection {
        name: new.name.beside(NEW_ROWS),
        ..new.clone()
    };
    let (catalog, from) = with_query(&ddl.catalog(), new)?;
    let mut insert = sql!(
        "INSERT INTO {} SELECT * FROM {}",
        Sql::relation(&target.name),
        from
    );
    if let Some(kept) = kept {
        let old = Sql::relation(&new.name);
        insert.push(sql!(
            " WHERE NOT ({}) UNION ALL SELECT * FROM {} WHERE {}",
            kept,
            old,
            kept
        ));
    }
    let (insert, run_as) = (
        insert.tree()?,
        RunAs::owner_of(&target).with_table(&new.name),
    );
    let catalog = Arc::new(catalog.with_collection(Arc::new(target)));
    rewrite::copy(ddl, &run_as, catalog, &insert, new, report).await
}

pub fn refresh<'a>(
    ddl: &'a DdlContext,
    statement: &'a Refresh,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Outcome>> {
    Box::pin(async move {
        let name = ddl.catalog().relation(&statement.name)?;
        let may = |view: &Collection| {
            ddl.owns(&view.access, view.kind_name(), &name)?;
            match view.materialized {
                Some(_) => Ok(()),
                None => Err(Failure::new(
                    SqlState::FeatureNotSupported,
                    not_materialized(&name).message(),
                )),
            }
        };
        let old = ddl.table(&name, may, stop).await?;
        if statement.is_concurrent {
            create::refuse(
                old.consumer().is_some(),
                "a concurrent refresh of an incremental view",
            )?;
            refresh_concurrently(ddl, &old, statement.with_data, stop).await?;
            return Ok(Outcome::Done);
        }
        let mut new = Collection::clone(&old);
        if let Some(materialized) = &mut new.materialized {
            Arc::make_mut(materialized).is_populated = statement.with_data;
        }
        let has_written =
            |view: &Arc<Materialized>| incremental::may_have_written(ddl, &view.reads);
        incremental::restart(
            ddl,
            &new,
            new.materialized.as_ref().is_some_and(has_written),
        )
        .await?;
        let rows = if statement.with_data {
            Rows::OfQuery
        } else {
            Rows::None
        };
        rewrite::rebuild(ddl, &old, new, rows, stop).await?;
        Ok(Outcome::Done)
    })
}

async fn refresh_concurrently(
    ddl: &DdlContext,
    view: &Collection,
    with_data: bool,
    stop: &mut Stop,
) -> Result<()> {
    if !view.materialized.as_ref().is_some_and(|m| m.is_populated) {
        let message = "CONCURRENTLY cannot be used when the materialized view is not populated";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    if !with_data {
        let message = "CONCURRENTLY and WITH NO DATA options cannot be used together";
        return Err(Failure::new(SqlState::SyntaxError, message));
    }
    let key = unique_index(&ddl.catalog(), view)?;
    rewrite::check_snapshot(ddl)?;
    let new = rewrite::create_hidden(ddl, view.clone(), stop).await?;
    ddl.note(Change::DropHidden(new.id));
    stop.unless(fill(ddl, &new, |_| {})).await??;
    let new = Collection {
        name: view.name.beside(NEW_ROWS),
        ..Collection::clone(&new)
    };
    apply_difference(ddl, view, new, &declared_columns(view, &key.columns)).await
}

/// A unique index over plain columns and all rows. Fails with 55000 if there is none.
fn unique_index(catalog: &Snapshot, view: &Collection) -> Result<Arc<Index>> {
    let is_plain = |index: &Index| {
        declared_columns(view, &index.columns)
            .iter()
            .all(|at| !view.columns[*at].is_hidden)
    };
    let mut indexes = catalog.indexes_of(view.id);
    let found = indexes.find(|index| index.is_key() && is_plain(index));
    found.cloned().ok_or_else(|| {
        let name = format!("{}.{}", view.name.schema(), view.name);
        let message = format!("cannot refresh materialized view \"{name}\" concurrently");
        Failure::new(SqlState::ObjectNotInPrerequisiteState, message).with_hint(
            "Create a unique index with no WHERE clause on one or more columns of the materialized view.",
        )
    })
}

/// Makes the rows of `view` those of `new`. A row stays if `new` has one with the same `key` and the same text in all
/// columns: equal values can differ, such as 1.0 and 1.00, and some types have no equality. A row with a NULL in its key
/// is always replaced.
async fn apply_difference(
    ddl: &DdlContext,
    view: &Collection,
    new: Collection,
    key: &[usize],
) -> Result<()> {
    let column = |at: usize| Sql::name(&view.columns[at].name);
    let keys = || key.iter().map(|at| column(*at));
    let all = || view.shown().map(|(at, _)| column(at));
    let equal = keys().map(|c| sql!("o.{} = n.{}", c, c));
    let same = all().map(|c| {
        sql!(
            "o.{}::text COLLATE ucs_basic IS NOT DISTINCT FROM n.{}::text",
            c,
            c
        )
    });
    let same = Sql::join(" AND ", equal.chain(same));
    let (old_rows, new_rows) = (Sql::relation(&view.name), Sql::relation(&new.name));
    let run_as = RunAs::owner_of(view).with_table(&new.name);
    let catalog = Arc::new(Snapshot::clone(&ddl.catalog()).with_collection(Arc::new(new)));
    let plan = |statement: &Sql| {
        let mut context = ddl.reader();
        let plan = run_as.plan_over(
            catalog.clone(),
            &mut context,
            &statement.tree()?,
            Vec::new(),
        );
        plan.map(|plan| (context, plan))
    };
    // Both of two identical rows would match the existing one, and the unique index would not notice them.
    let (context, duplicates) = plan(&sql!(
        "SELECT 1 FROM {} WHERE {} GROUP BY {} HAVING count(*) > 1 LIMIT 1",
        new_rows,
        Sql::join(
            " AND ",
            key.iter()
                .map(|at| super::columns::has_value(column(*at), &view.columns[*at]))
        ),
        Sql::list(all().map(|c| sql!("{}::text COLLATE ucs_basic", c))),
    ))?;
    let duplicates = read::collect(context, duplicates).await?;
    if duplicates.iter().any(|batch| batch.num_rows() > 0) {
        let message = format!(
            "new data for materialized view \"{}\" contains duplicate rows without any null columns",
            view.name
        );
        return Err(Failure::new(SqlState::CardinalityViolation, message));
    }
    let delete = sql!(
        "DELETE FROM {} AS o WHERE NOT EXISTS (SELECT 1 FROM {} AS n WHERE {})",
        old_rows,
        new_rows,
        same,
    );
    let insert = sql!(
        "INSERT INTO {} SELECT * FROM {} AS n WHERE NOT EXISTS (SELECT 1 FROM {} AS o WHERE {})",
        old_rows,
        new_rows,
        old_rows,
        same,
    );
    for statement in [delete, insert] {
        let planned = || match plan(&statement)? {
            (context, Plan::Write(plan)) => Ok((context, *plan)),
            _ => Err(Failure::internal("a write became a read")),
        };
        let (context, first) = planned()?;
        let again = async || planned().map(|(_, plan)| plan);
        let command = context.require_command()?;
        staged::write(&context, command, first, &again).await?;
    }
    Ok(())
}

pub(crate) fn not_materialized(name: &RelationName) -> Failure {
    let message = format!("\"{name}\" is not a materialized view");
    Failure::new(SqlState::WrongObjectType, message)
}

/// Fails if the collection is a materialized view and `ALTER` does not allow the operation on it. It allows moving or renaming the
/// view, renaming its columns, the option `iceberg`, and storage parameters and `CLUSTER ON` unless the view is incremental.
pub(super) fn check_operation(of: &Collection, operation: &Operation) -> Result<()> {
    let is_allowed = |name: &str| {
        name == iceberg::OPTION || property::is_of_tables(name) && of.consumer().is_none()
    };
    match operation {
        _ if of.materialized.is_none() => Ok(()),
        Operation::Rename(_)
        | Operation::RenameColumn { .. }
        | Operation::SetSchema(_)
        | Operation::Keep => Ok(()),
        Operation::AlterColumn {
            change: ColumnChange::SetMask(_) | ColumnChange::DropMask { .. } | ColumnChange::Tune,
            ..
        } => Ok(()),
        Operation::ClusterOn(_) if of.consumer().is_none() => Ok(()),
        Operation::SetOptions(all) if all.iter().all(|(name, _)| is_allowed(name)) => Ok(()),
        Operation::ResetOptions(all) if all.iter().all(|name| is_allowed(name)) => Ok(()),
        Operation::SetOptions(_) | Operation::ResetOptions(_) => {
            Err(Failure::unsupported("an option of a materialized view"))
        }
        _ => Err(Failure::new(
            SqlState::WrongObjectType,
            format!(
                "this ALTER action cannot be performed on relation \"{}\"",
                of.name
            ),
        )
        .with_detail("This operation is not supported for materialized views.")),
    }
}
