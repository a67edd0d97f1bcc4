//! Scans for the relational executor. Its threads own no request ring, so a worker sends their requests.
//!
//! Each relational statement has a task on its worker that opens its scans and holds its snapshot. The executor reaches
//! the task over a bounded channel and reads the reply streams itself. The task ends when the query ends or is dropped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::RecordBatch;
use futures::channel::{mpsc, oneshot};
use futures::future::{BoxFuture, LocalBoxFuture};
use futures::stream::BoxStream;
use futures::{FutureExt, SinkExt, StreamExt};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::op::seek::{Seek, SeekRows};
use nodedb_bridge::plan::{Get, SetQuery};
use nodedb_bridge::reply::{Frame, ReplyReader};
use nodedb_bridge::request::Statement;
use nodedb_executor::{
    Host, Reports, RunContext, ScanItem, ScanStream, Scans, SmallContext, SmallResult, run_cached,
    run_seeks, run_small, run_small_parts,
};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::catalog::file_sets::{CountBytes, FileSets};
use nodedb_expr::statistics::ScanStatistics;
use nodedb_planner::plan::relational::{CachedPlan, RelationalPlan, one_row};
use nodedb_planner::plan::seek::SeekPlan;
use nodedb_planner::plan::small::Mode;
use nodedb_planner::small::Request;
use nodedb_types::role_budget::Limit;
use nodedb_types::row::EncodedRows;
use nodedb_types::{CollectionId, Failure, Result, SqlState, Value};

use super::read::{self, Rows};
use super::{analyze, lazy};
use crate::node::Counters;
use crate::node::cancel::Cancel;
use crate::transaction::{Command, StatementContext};
use nodedb_dispatch::collect::{broken_off, unexpected};

/// Most scan requests of one query that wait for the worker.
const ASKS: usize = 8;

enum Ask {
    Query(Box<SetQuery>),
    Get(Get),
    Count(Vec<ScanStatistics>),
}

type Answer = oneshot::Sender<Result<Vec<ReplyReader>>>;

/// The executor's end.
struct Port {
    asks: mpsc::Sender<(Ask, Answer)>,
    files: Option<Arc<dyn FileSets>>,
    /// Has the count of the bytes that the statement has fetched from a tablespace.
    statement: Arc<Cancel>,
    cold_bytes_max: Option<u64>,
}

impl Port {
    fn open(&self, ask: Ask) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        let mut asks = self.asks.clone();
        async move {
            let gone = || Failure::internal("the statement's worker is gone");
            let (tx, rx) = oneshot::channel();
            asks.send((ask, tx)).await.map_err(|_| gone())?;
            let readers = rx.await.map_err(|_| gone())??;
            let scan_stream = |reader| scan_stream(reader, asks.clone());
            Ok(readers.into_iter().map(scan_stream).collect())
        }
        .boxed()
    }
}

impl Scans for Port {
    fn file_sets(&self) -> Result<(Arc<dyn FileSets>, CountBytes)> {
        let files = self.files.clone();
        let files =
            files.ok_or_else(|| Failure::unsupported("a cold table on this kind of node"))?;
        let (statement, most) = (self.statement.clone(), self.cold_bytes_max);
        let asks = self.asks.clone();
        let count = move |bytes: u64| {
            // The open channel keeps the snapshot, which keeps the files from being deleted (H6).
            let _ = &asks;
            let total = statement.cold_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
            let exceeded = most.filter(|most| total > *most);
            exceeded.map_or(Ok(()), |most| Err(Limit::ColdBytes.exceeded(most)))
        };
        Ok((files, Arc::new(count)))
    }

    fn query(&self, query: SetQuery) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        self.open(Ask::Query(Box::new(query)))
    }

    fn get(&self, get: Get) -> BoxFuture<'static, Result<Vec<ScanStream>>> {
        self.open(Ask::Get(get))
    }

    fn count(&self, tables: Vec<ScanStatistics>) -> BoxFuture<'static, Result<()>> {
        self.open(Ask::Count(tables))
            .map(|done| done.map(drop))
            .boxed()
    }
}

/// A core's reply as the executor reads it. It keeps the channel to the worker open, and so the snapshot: the executor
/// drops its plan once the last scan is open.
fn scan_stream(reader: ReplyReader, asks: mpsc::Sender<(Ask, Answer)>) -> ScanStream {
    let items = futures::stream::unfold(Some((reader, asks)), |state| async move {
        let (mut reader, asks) = state?;
        let item = match reader.next().await {
            Some(Frame::Batch(batch)) => Ok(ScanItem::Batch(batch)),
            Some(Frame::Count(count)) => Ok(ScanItem::Count(count)),
            Some(Frame::End(Some(report))) => return Some((Ok(ScanItem::Report(report)), None)),
            Some(Frame::End(None)) => return None,
            Some(Frame::Failed(failure)) => Err(failure),
            Some(other) => Err(unexpected(&other)),
            None => Err(broken_off()),
        };
        let rest = item.is_ok().then_some((reader, asks));
        Some((item, rest))
    });
    items.boxed()
}

/// The small executor runs on the worker, so it sends its requests directly.
struct Direct<'a>(&'a StatementContext, &'a Arc<Statement>);

impl Host for Direct<'_> {
    fn send(&self, request: Request) -> LocalBoxFuture<'_, Vec<ReplyReader>> {
        Box::pin(async move {
            match request {
                Request::Get(get) => read::ask_keys(self.0, self.1, get).await,
                Request::Query(query) => read::ask(self.0, self.1, &query).await,
            }
        })
    }

    fn send_ranked(&self, query: Arc<SetQuery>) -> LocalBoxFuture<'_, Result<Vec<ReplyReader>>> {
        Box::pin(async move { read::ask_ranked(self.0, self.1, &query).await })
    }

    fn seek<'a>(
        &'a self,
        seek: Arc<Seek>,
        take: &'a mut dyn FnMut(&SeekRows),
    ) -> LocalBoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let (context, table) = (self.0, seek.shape.collection);
            context.count_seek(table, seek.shape.index);
            let statement = context.reading_of(self.1, table);
            let dispatcher = &context.worker.dispatcher;
            dispatcher.seek(&statement, seek, take).await
        })
    }

    fn cores(&self) -> u16 {
        self.0.worker.dispatcher.cores()
    }

    fn yield_now(&self) -> LocalBoxFuture<'_, ()> {
        // The guard around the whole query reports a timeout or a cancel.
        Box::pin(self.0.deadline.yield_now().map(drop))
    }
}

fn foreign_keys_hold(context: &StatementContext) -> bool {
    (context.command.as_ref()).is_none_or(Command::sees_foreign_keys_hold)
}

/// Runs a query with its seek plan, and returns its rows with their memory. Returns `None` if the query must be planned in
/// the ordinary way. `mode` is the setting `seek_plans`.
pub fn seeks<'a>(
    context: &'a StatementContext,
    plan: &'a SeekPlan,
    parameters: &'a [Value],
    environment: &'a Environment,
    mode: Mode,
) -> LocalBoxFuture<'a, Result<Option<(EncodedRows, Charge)>>> {
    Box::pin(async move {
        // A read set keeps set queries with all their conditions. And from three cores on, a unique index finds the shard.
        let is_located = plan.has_unique_lookup && context.worker.node.config.cores > 2;
        if context.reads().is_some() || is_located && mode != Mode::On {
            return Ok(None);
        }
        if plan.needs_foreign_keys && !foreign_keys_hold(context) {
            return Ok(None);
        }
        let (statement, _guard) = context.snapshot();
        context.check_policies()?;
        let small = SmallContext {
            host: &Direct(context, &statement),
            account: &statement.account,
            mode,
            foreign_keys_hold: plan.needs_foreign_keys,
            reports: None,
        };
        let run = std::pin::pin!(run_seeks(plan, parameters, environment, &small));
        let found = context.deadline.guard(run).await??;
        let counters = &context.worker.node.counters;
        let counter = match found {
            Some(_) => &counters.seek_plan_runs,
            None => &counters.seek_plan_fallbacks,
        };
        Counters::add(counter, 1);
        Ok(found)
    })
}

/// Runs a query with its cached plan for the small executor. Returns `None` if the query must be planned again.
pub async fn cached(context: &StatementContext, plan: &CachedPlan) -> Result<Option<Rows>> {
    let mode = context.reading.small_executor;
    if mode == Mode::Off || context.reading.explained.is_some() {
        return Ok(None);
    }
    let (statement, _guard) = context.snapshot();
    context.check_policies()?;
    let small = SmallContext {
        host: &Direct(context, &statement),
        account: &statement.account,
        mode,
        foreign_keys_hold: foreign_keys_hold(context),
        reports: None,
    };
    Ok(Box::pin(run_cached(plan, &small))
        .await?
        .map(SmallResult::into_stream))
}

/// Returns the partitions among a query's tables, if the query was planned for the catalog that its snapshot belongs to.
/// Otherwise the cores must check all tables at each request. They cannot do that for a cold table, whose files would lack
/// commits that the snapshot has. So this fails with 40001 (retry) if one has been replaced.
fn pinned_partitions(
    context: &StatementContext,
    plan: &mut RelationalPlan,
) -> Result<BTreeSet<CollectionId>> {
    if context.schema_versions.is_empty() {
        return Ok(BTreeSet::new());
    }
    let catalog = match &context.command {
        Some(command) => command.transaction.catalog(),
        None => context.worker.catalog.load(),
    };
    if catalog.version() == context.catalog_version {
        let tables = context.schema_versions.iter();
        let tables = tables.filter_map(|(id, _)| catalog.collection_by_id(*id));
        return Ok(tables
            .filter(|own| own.bound().is_some())
            .map(|own| own.id)
            .collect());
    }
    let mut is_replaced = false;
    plan.query.rel.scans_mut(&mut |scan| {
        let tree = scan.partitions.iter().flat_map(|tree| &tree.leaves);
        let mut tables = tree
            .map(|leaf| &leaf.scan.collection)
            .chain([&scan.collection]);
        is_replaced |=
            tables.any(|own| own.is_cold() && catalog.collection_by_id(own.id).is_none());
    });
    if is_replaced {
        let message = "the schema has changed since the statement was planned";
        return Err(Failure::new(SqlState::SerializationFailure, message));
    }
    Ok(BTreeSet::new())
}

/// Returns the description of a query for its scan of `table`. It names none of the other `partitions`, so that a long
/// query survives when one that it does not read any more is moved or dropped.
fn of_scan(
    statement: &Arc<Statement>,
    partitions: &BTreeSet<CollectionId>,
    table: CollectionId,
) -> Arc<Statement> {
    if partitions.is_empty() {
        return statement.clone();
    }
    let versions = statement.schema_versions.iter().copied();
    Arc::new(Statement {
        schema_versions: versions
            .filter(|(id, _)| *id == table || !partitions.contains(id))
            .collect(),
        trace: statement.trace.clone(),
        account: statement.account.clone(),
        transaction_ref: statement.transaction_ref.clone(),
        ..**statement
    })
}

/// Sends the cores what the executor asks for. `partitions` is the result of [`pinned_partitions`].
async fn open(
    context: &StatementContext,
    statement: &Arc<Statement>,
    partitions: &BTreeSet<CollectionId>,
    ask: Ask,
) -> Result<Vec<ReplyReader>> {
    match ask {
        Ask::Query(query) => {
            let statement = of_scan(statement, partitions, query.collection);
            read::ask_ranked(context, &statement, &(*query).into()).await
        }
        Ask::Count(tables) => {
            // If a table cannot be read, its scan reports that.
            let count = async |id| analyze::count(&context.worker, id).await.ok();
            futures::future::join_all(tables.iter().map(|own| own.recount(&count))).await;
            Ok(Vec::new())
        }
        Ask::Get(get) => {
            let statement = of_scan(statement, partitions, get.collection);
            Ok(read::ask_keys(context, &statement, get).await)
        }
    }
}

/// Starts executing a relational plan, and returns once its first rows are ready. A query with `FROM` tries the small
/// executor first.
pub fn relational(
    statement_context: StatementContext,
    mut plan: RelationalPlan,
    explain: Option<Reports>,
) -> LocalBoxFuture<'static, Result<Rows>> {
    let is_run = !explain.as_ref().is_some_and(Reports::is_of_plan);
    if let Some(query) = plan.lazy.take().filter(|_| is_run) {
        return lazy::start(statement_context, *query);
    }
    Box::pin(async move {
        let (statement, guard) = statement_context.snapshot();
        // After the first row the statement could not run again.
        statement_context.check_policies()?;
        let small = SmallContext {
            host: &Direct(&statement_context, &statement),
            account: &statement.account,
            mode: statement_context.reading.small_executor,
            foreign_keys_hold: foreign_keys_hold(&statement_context),
            reports: explain.as_ref(),
        };
        // A select list alone needs no lookups.
        let is_constant = one_row(&plan).is_some();
        let is_tried =
            !is_constant || small.mode == Mode::On || statement_context.reading.explained.is_some();
        if is_tried && is_run {
            let result = Box::pin(run_small(&plan, &small)).await?;
            let outline = statement_context
                .reading
                .explained
                .as_ref()
                .and_then(Reports::outline);
            if let Some(outline) = outline.filter(|_| statement_context.nesting.statements == 0) {
                outline.note_run(result.as_ref().map(|result| result.plan.clone()));
            }
            if let Some(result) = result {
                return Ok(result.into_stream());
            }
        }
        let partitions = pinned_partitions(&statement_context, &mut plan)?;
        let (asks, mut waiting) = mpsc::channel(ASKS);
        let routines = statement_context
            .routines
            .as_ref()
            .filter(|_| plan.calls_routines());
        if let (Some(routines), Some(command)) = (routines, &statement_context.command) {
            routines.read_as(command.clone().at(guard.clone()));
        }
        let is_inline = routines.is_some() && explain.is_none() && plan.is_only_calls();
        let role = statement_context.nested_role();
        let context = RunContext {
            routines: routines.map(|routines| routines.port(role)),
            scans: Arc::new(Port {
                asks,
                files: statement_context.worker.node.file_sets.get().cloned(),
                statement: statement_context.deadline.cancel.clone(),
                cold_bytes_max: statement.account.cold_bytes_max(),
            }),
            account: statement.account.clone(),
            explain: explain.clone(),
            foreign_keys_hold: small.foreign_keys_hold,
            parallelism: statement_context.reading.parallelism,
        };
        if !is_inline
            && is_tried
            && let Some(result) = run_small_parts(&mut plan, &small, &context).await?
        {
            return Ok(result.into_stream());
        }
        let worker = statement_context.worker.clone();
        let runtime = worker.runtime.clone();
        let open_scans = async move {
            // The snapshot stays readable while scans can be opened or read.
            let _guard = guard;
            while let Some((ask, answer)) = waiting.next().await {
                let opened = open(&statement_context, &statement, &partitions, ask).await;
                // A query that ended meanwhile does not want it any more.
                let _ = answer.send(opened);
            }
        };
        if !is_constant {
            runtime.spawn(Box::pin(open_scans));
        }
        let mut rows: BoxStream<'static, Result<RecordBatch>> = match &worker.node.executor {
            Some(executor) if !is_inline => executor.run(plan, context)?.boxed(),
            _ => nodedb_executor::run_inline(plan, context),
        };
        let first = rows.next().await.transpose()?;
        let first = futures::stream::iter(first.map(Ok));
        Ok(first.chain(rows).boxed_local())
    })
}
