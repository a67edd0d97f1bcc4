//! Runs one query: plans it, makes its operators, and reads their rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion_execution::TaskContext;
use datafusion_execution::config::SessionConfig;
use datafusion_execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion_execution::runtime_env::RuntimeEnvBuilder;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_expr::batch::{batch_of, result_schema, rows_only};
use nodedb_expr::expr::{ColumnId, Expr, call, eval};
use nodedb_expr::rel::Rel;
use nodedb_planner::plan::Cost;
use nodedb_planner::plan::relational::{RelationalPlan, one_row};
use nodedb_planner::relational;
use nodedb_types::{Failure, Result, budget};

use super::call::Port;
use super::error::unwrap;
use super::memory::AccountPool;
use super::parallel::Workers;
use super::physical::Physical;
use super::temporary::TemporaryFiles;
use super::visible_rows::Evaluator;
use super::{Outline, Reports, RunContext, key_subquery, probe, unneeded};

/// Most memory that a sort keeps for merging what it has put aside: DataFusion's default.
const SORT_RESERVATION_BYTES_MAX: usize = 10 << 20;

/// Creates the DataFusion task context for a query's operators. Without `files` nothing can spill, and a query whose rows
/// do not fit into memory fails with 53200.
pub(super) fn task(
    account: &Arc<MemoryAccount>,
    files: Option<&TemporaryFiles>,
) -> datafusion_common::Result<Arc<TaskContext>> {
    unshared_task(account, files).map(Arc::new)
}

/// Creates the context of [`task`], which can still get extensions.
pub(super) fn unshared_task(
    account: &Arc<MemoryAccount>,
    files: Option<&TemporaryFiles>,
) -> datafusion_common::Result<TaskContext> {
    let mut config = SessionConfig::new()
        .with_extension(account.clone())
        .with_sort_spill_reservation_bytes((account.limit() / 8).min(SORT_RESERVATION_BYTES_MAX));
    let mode = match files {
        Some(files) => {
            config = config.with_extension(Arc::new(files.clone()));
            DiskManagerMode::Custom(Arc::new(files.clone()))
        }
        None => DiskManagerMode::Disabled,
    };
    let runtime = RuntimeEnvBuilder::new()
        .with_memory_pool(Arc::new(AccountPool::new(account.clone())))
        .with_disk_manager_builder(DiskManagerBuilder::default().with_mode(mode))
        .build_arc()?;
    let task = TaskContext::default().with_session_config(config);
    Ok(task.with_runtime(runtime))
}

/// Adds a value that operators find by its type, if there is one.
pub(super) fn extended<T: Send + Sync + 'static>(
    task: TaskContext,
    value: Option<T>,
) -> TaskContext {
    let Some(value) = value else {
        return task;
    };
    let config = task.session_config().clone();
    task.with_session_config(config.with_extension(Arc::new(value)))
}

async fn start(
    mut plan: RelationalPlan,
    context: RunContext,
    files: Option<TemporaryFiles>,
) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    if let Some((outline, mode)) = context.explain.as_ref().and_then(Reports::wanted_outline) {
        // It can be set only once, and only this code sets it.
        let _ = outline.set(Outline::new(plan, *mode, &context).await?);
        return Ok(stream::empty().boxed());
    }
    let columns = plan.columns();
    let (query, environment) = (&mut plan.query, &plan.environment);
    super::materialized::evaluate_all(&mut query.rel, environment, &context, files.as_ref())
        .await?;
    let mut policies = Evaluator::new(environment, &context, files.as_ref());
    Box::pin(policies.evaluate_all(&mut query.rel)).await?;
    let mut held = policies.charges;
    held.push(probe::evaluate_subqueries(query, environment, &context, files.as_ref()).await?);
    let keys = key_subquery::evaluate_all(&mut query.rel, environment, &context, files.as_ref());
    held.extend(keys.await?);
    budget::scope(|| relational::search::prepare(&mut query.rel, environment))?;
    let shown = plan.query.columns.iter();
    let shown = shown.map(|(id, column)| (*id, column.data_type)).collect();
    count_new_tables(&mut plan.query.rel, &context).await?;
    let rows = budget::scope(|| {
        let mut graph = relational::plan(plan.query.rel, context.foreign_keys_hold)?;
        graph.prepare_execution();
        let task = unshared_task(&context.account, files.as_ref()).map_err(unwrap)?;
        let task = extended(task, context.routines.clone().map(Port));
        let task = Arc::new(extended(task, Workers::of_plan(&graph, &context)));
        let physical = Physical::query(graph, &shown, context, plan.environment).map_err(unwrap)?;
        physical.execute(0, task).map_err(unwrap)
    })?;
    let schema = result_schema(&columns);
    let rows = rows.map(move |batch| {
        let _keys_are_charged = &held;
        let batch = batch.map_err(unwrap)?;
        let rows = batch.num_rows();
        batch_of(schema.clone(), batch.columns().to_vec(), rows)
    });
    // An operator that has failed may say so again and again.
    let mut failed = false;
    let rows = rows.take_while(move |batch| {
        let is_open = !failed;
        failed |= batch.is_err();
        std::future::ready(is_open)
    });
    Ok(rows.boxed())
}

/// Starts a plan, and starts it again if it has failed in a subquery that its rows may not need.
async fn start_or_repeat(
    plan: RelationalPlan,
    context: RunContext,
    files: Option<TemporaryFiles>,
) -> Result<BoxStream<'static, Result<RecordBatch>>> {
    let Some(mut spare) = budget::scope(|| Ok(unneeded::spare(&plan, &context)))? else {
        return start(plan, context, files).await;
    };
    let failure = match start(plan, context.clone(), files.clone()).await {
        Ok(mut rows) => loop {
            match rows.next().await {
                Some(Ok(batch)) if batch.num_rows() == 0 => {}
                Some(Ok(batch)) => return Ok(stream::iter([Ok(batch)]).chain(rows).boxed()),
                Some(Err(failure)) => break failure,
                None => return Ok(stream::empty().boxed()),
            }
        },
        Err(failure) => failure,
    };
    if failure.is_of_values()
        && unneeded::defer_errors(&mut spare, &context, files.as_ref()).await?
    {
        start(spare, context, files).await
    } else {
        Err(failure)
    }
}

/// Counts the tables of a query whose statistics have no row count yet. Nothing is counted for a query with fewer than two
/// scans. The working table of a recursive query counts as a scan.
pub(super) async fn count_new_tables(rel: &mut Rel, context: &RunContext) -> Result<()> {
    let (mut tables, mut scans) = (BTreeMap::new(), 0);
    rel.leaves_mut(&mut |leaf| {
        if let Rel::Scan(scan) = leaf {
            let new = scan.hints.statistics.iter().filter(|own| own.needs_count());
            tables.extend(new.map(|own| (scan.collection.id, own.clone())));
        }
        scans += usize::from(matches!(leaf, Rel::Scan(_) | Rel::Working { .. }));
    });
    if scans < 2 || tables.is_empty() {
        return Ok(());
    }
    context.scans.count(tables.into_values().collect()).await
}

/// Computes the single result row of a query that reads no table, directly on the worker thread. Returns `None` if the
/// query has another form, or if computing it here would delay other sessions.
pub(super) fn short_constant(
    plan: &RelationalPlan,
    context: &RunContext,
) -> Option<Result<RecordBatch>> {
    let expressions = constant(plan, context).filter(|_| !plan.calls_routines())?;
    let row = || constant_row(plan, expressions);
    match Cost::of(expressions.iter().map(|(_, e)| e)) {
        Cost::Small => Some(budget::scope(row)),
        Cost::Unknown => budget::attempt(row),
        Cost::UnknownWithEffects => None,
    }
}

/// The expressions of a query that reads nothing, such as `SELECT 1`; it needs no plan. `None` where the
/// plan is all that is wanted: its functions may do something.
fn constant<'p>(plan: &'p RelationalPlan, context: &RunContext) -> Option<&'p [(ColumnId, Expr)]> {
    let reports = context.explain.as_ref();
    if reports.is_some_and(Reports::is_of_plan) {
        return None;
    }
    one_row(plan)
}

fn constant_row(plan: &RelationalPlan, expressions: &[(ColumnId, Expr)]) -> Result<RecordBatch> {
    let row = rows_only(1)?;
    let mut arrays = Vec::with_capacity(plan.query.columns.len());
    for (id, _) in &plan.query.columns {
        let found = expressions.iter().find(|(known, _)| known == id);
        let (_, e) = found.ok_or_else(|| Failure::internal(format!("{id:?} is not computed")))?;
        arrays.push(eval::evaluate(e, &row)?);
    }
    batch_of(result_schema(&plan.columns()), arrays, 1)
}

/// Computes the only row of a query that reads no table and whose expressions call routines.
async fn called_row(plan: RelationalPlan, port: Port) -> Result<RecordBatch> {
    let (ids, expressions): (Vec<_>, Vec<_>) =
        one_row(&plan).unwrap_or_default().iter().cloned().unzip();
    let values = call::evaluate_all(&expressions, &rows_only(1)?, &port).await?;
    let shown = plan.query.columns.iter().map(|(id, _)| {
        let at = ids.iter().position(|known| known == id);
        at.map(|at| values[at].clone())
            .ok_or_else(|| Failure::internal(format!("{id:?} is not computed")))
    });
    batch_of(
        result_schema(&plan.columns()),
        shown.collect::<Result<_>>()?,
        1,
    )
}

/// Runs a plan and returns the stream of its rows. The work is done on the thread that polls the stream.
pub(super) fn run(
    plan: RelationalPlan,
    context: RunContext,
    files: Option<TemporaryFiles>,
) -> BoxStream<'static, Result<RecordBatch>> {
    if let Some(expressions) = constant(&plan, &context) {
        if let Some(routines) = context.routines.clone().filter(|_| plan.calls_routines()) {
            return stream::once(called_row(plan, Port(routines))).boxed();
        }
        let row = budget::scope(|| constant_row(&plan, expressions));
        return stream::once(async move { row }).boxed();
    }
    let files = files.map(|all| all.for_query(context.account.temporary_bytes_max()));
    start_or_repeat(plan, context, files)
        .map(|started| match started {
            Ok(rows) => rows,
            Err(failure) => stream::once(async move { Err(failure) }).boxed(),
        })
        .flatten_stream()
        .boxed()
}
