//! The small executor: runs a query that needs few rows in the session's task, on its worker.
//!
//! 1. [`nodedb_planner::small`] makes a plan of lookups, or declines.
//! 2. The plan is evaluated completely, within fixed limits of rows, memory and work (P5). It has no side effects.
//! 3. If a read returns too many rows, the query is planned again without relying on that read.
//! 4. If there is no other plan, a limit is reached or an expression fails, the caller runs the general executor at the
//!    same snapshot. So an error that only this order of evaluation raises never reaches a client.
//!
//! A cached plan whose reads are all seeks has a second form, which needs no Arrow ([`seek`]).

mod batched;
mod direct;
mod grouping;
mod keys;
mod node;
mod parts;
mod policy;
mod progress;
mod ranking;
mod read;
mod rows;
mod seek;
mod shares;
mod step;
mod turn;
mod walk;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use datafusion_common::DataFusionError;
use futures::future::LocalBoxFuture;
use futures::stream::{self, LocalBoxStream, StreamExt};
use nodedb_bridge::budget::account::{Charge, MemoryAccount};
use nodedb_bridge::op::seek::{Seek, SeekRows};
use nodedb_bridge::plan::SetQuery;
use nodedb_bridge::reply::ReplyReader;
use nodedb_expr::batch::{arrow_failure, batch_of, result_schema};
use nodedb_expr::expr::fold::Given;
use nodedb_expr::rel::Query;
use nodedb_expr::rel::hints::SharedSets;
use nodedb_planner::plan::relational::{CachedPlan, RelationalPlan};
use nodedb_planner::plan::small::{Mode, Node, Overflow};
use nodedb_planner::small::{self, Request};
use nodedb_types::{Failure, Result, budget};

use super::{Reports, ScanRun, error};
pub use parts::run_small_parts;
use rows::{Rows, Scope};
pub use seek::run_seeks;

/// Most rows that one operator returns.
const ROWS_MAX: usize = 8192;
/// Most bytes that one operator copies.
const BYTES_MAX: usize = 2 << 20;
/// Most bytes that a query reads and computes in all.
const TOTAL_BYTES_MAX: usize = 32 << 20;
/// The work of a query after which it is given up. A unit is one row in one operator, about 0.1 µs.
const WORK_MAX: usize = 400_000;
/// The work between two yields to the worker's other tasks.
const WORK_PER_TURN: usize = 4096;
/// The rows of one attempt, if a computation is too slow for all its rows at once.
const PIECE_ROWS: usize = 128;
/// Most plans that are tried for one execution.
const PLANS_MAX: usize = 3;

/// The interface through which the small executor uses its worker. The control plane implements it for one statement.
pub trait Host {
    /// Sends a request at the statement's snapshot, and returns the reply of each core that was asked.
    fn send(&self, request: Request) -> LocalBoxFuture<'_, Vec<ReplyReader>>;

    /// Like [`Host::send`], for a query that ranks its rows by distance or text score.
    fn send_ranked(&self, query: Arc<SetQuery>) -> LocalBoxFuture<'_, Result<Vec<ReplyReader>>>;

    /// Sends a seek at the statement's snapshot, and passes each core's answer to `take`. Returns false if a core has
    /// declined.
    fn seek<'a>(
        &'a self,
        seek: Arc<Seek>,
        take: &'a mut dyn FnMut(&SeekRows),
    ) -> LocalBoxFuture<'a, Result<bool>>;

    /// The number of cores.
    fn cores(&self) -> u16;

    /// Lets the worker's other tasks run.
    fn yield_now(&self) -> LocalBoxFuture<'_, ()>;
}

/// The context in which the small executor tries a query.
pub struct SmallContext<'a> {
    pub host: &'a dyn Host,
    pub account: &'a Arc<MemoryAccount>,
    pub mode: Mode,
    /// Whether the rows that the statement sees satisfy all foreign keys that cannot be deferred.
    pub foreign_keys_hold: bool,
    /// Collects the statistics of the reads for `EXPLAIN ANALYZE`.
    pub reports: Option<&'a Reports>,
}

/// The complete result of a query that the small executor has run.
pub struct SmallResult {
    rows: RecordBatch,
    /// Counts the rows against the statement's memory until it is dropped.
    charge: Charge,
    /// The plan that has produced the rows.
    pub plan: Arc<Node>,
}

impl SmallResult {
    /// Returns the rows as a stream of at most one batch.
    pub fn into_stream(self) -> LocalBoxStream<'static, Result<RecordBatch>> {
        let SmallResult { rows, charge, .. } = self;
        let batches = stream::iter((rows.num_rows() > 0).then_some(rows));
        batches
            .map(move |batch| {
                let _is_charged = &charge;
                Ok(batch)
            })
            .boxed_local()
    }
}

/// Why an evaluation ended without a result.
enum Abort {
    Overflow(Overflow),
    TooLarge,
    Failed(Failure),
}

type Outcome<T> = std::result::Result<T, Abort>;

impl From<Failure> for Abort {
    fn from(failure: Failure) -> Abort {
        Abort::Failed(failure)
    }
}

impl From<ArrowError> for Abort {
    fn from(error: ArrowError) -> Abort {
        Abort::Failed(arrow_failure(error))
    }
}

impl From<DataFusionError> for Abort {
    fn from(cause: DataFusionError) -> Abort {
        Abort::Failed(error::unwrap(cause))
    }
}

fn within(amount: usize, most: usize) -> Outcome<()> {
    (amount <= most).then_some(()).ok_or(Abort::TooLarge)
}

/// Runs a computation whose time the number of its rows does not bound, and gives up if it is slow.
fn attempt<T>(work: impl FnOnce() -> Outcome<T>) -> Outcome<T> {
    let (done, units) = budget::count_units(|| budget::attempt(|| Ok(work())));
    turn::add(units);
    done.ok_or(Abort::TooLarge)??
}

/// Whether a failure does not depend on the plan: a conflict, a cancellation, or a fault of the system.
/// An internal error may be one of this executor, so it is reported only if the executor is forced.
fn is_final(failure: &Failure, mode: Mode) -> bool {
    match failure.code().code() {
        "XX000" => mode == Mode::On,
        code => matches!(&code[..2], "40" | "57" | "58" | "XX"),
    }
}

/// The state of one execution.
struct Run<'a> {
    context: &'a SmallContext<'a>,
    work: Cell<usize>,
    memory: RefCell<Charge>,
    scans: RefCell<Vec<ScanRun>>,
    /// The columns and the number of rows of each materialized CTE and each ranking.
    ctes: RefCell<BTreeMap<u32, (Vec<ArrayRef>, usize)>>,
    sets: SharedSets,
}

impl<'a> Run<'a> {
    fn new(context: &'a SmallContext<'a>) -> Run<'a> {
        Run {
            context,
            work: Cell::new(0),
            memory: RefCell::new(Charge::new(context.account.clone())),
            scans: RefCell::default(),
            ctes: RefCell::default(),
            sets: SharedSets::default(),
        }
    }

    async fn worked(&self, units: usize) -> Outcome<()> {
        let before = self.work.replace(self.work.get() + units);
        within(before + units, WORK_MAX)?;
        if before % WORK_PER_TURN + units >= WORK_PER_TURN {
            self.context.host.yield_now().await;
        }
        // After a yield, another branch of the query may be the first to spend the new turn.
        while turn::is_spent() {
            self.context.host.yield_now().await;
        }
        Ok(())
    }

    /// Charges new rows until the execution ends.
    async fn hold(&self, rows: Rows) -> Outcome<Rows> {
        self.charge(rows.bytes()).await.map(|()| rows)
    }

    async fn charge(&self, bytes: usize) -> Outcome<()> {
        within(self.memory.borrow().bytes() + bytes, TOTAL_BYTES_MAX)?;
        self.memory.borrow_mut().add(bytes)?;
        self.worked(bytes / 1024).await
    }

    async fn query(
        &self,
        of: &Query,
        schema: SchemaRef,
        given: &Given<'_>,
        plan: Arc<Node>,
    ) -> Outcome<SmallResult> {
        let scope = Scope {
            given,
            outer: &Rows::new(vec![0]),
            working: None,
            progress: None,
        };
        let rows = turn::counted(self.node(&plan, scope, None)).await?;
        let arrays = of.columns.iter().map(|(id, _)| scope.column(&rows, *id));
        let arrays: Vec<_> = arrays.collect::<Outcome<_>>()?;
        let mut charge = Charge::new(self.context.account.clone());
        charge.add(rows.bytes())?;
        let rows = batch_of(schema, arrays, rows.len())?;
        Ok(SmallResult { rows, charge, plan })
    }
}

/// Plans a query for the small executor. A query whose planning exceeds the worker's limits has no such plan.
pub(super) fn plan(
    of: &RelationalPlan,
    mode: Mode,
    overflows: &[Overflow],
    foreign_keys_hold: bool,
) -> Option<Arc<Node>> {
    budget::scope(|| Ok(small::plan(of, mode, overflows, foreign_keys_hold))).ok()?
}

/// Tries to run a query with the small executor. Returns `None` if the general executor must run it; nothing but reads
/// has happened then. The caller must drop the future when the statement is cancelled.
pub async fn run_small(
    of: &RelationalPlan,
    context: &SmallContext<'_>,
) -> Result<Option<SmallResult>> {
    let run = Run::new(context);
    let (mut overflows, mut mode) = (Vec::new(), context.mode);
    while overflows.len() < PLANS_MAX
        && let Some(plan) = plan(of, mode, &overflows, context.foreign_keys_hold)
    {
        let cached = of.cached.as_ref().filter(|cached| cached.has_plan(&plan));
        let given = Given::new(&of.parameters, &of.environment);
        let outcome = run
            .query(&of.query, result_schema(&of.columns()), &given, plan)
            .await;
        if let Some(cached) = cached.filter(|_| context.reports.is_none()) {
            cached.note_run(
                outcome.is_ok().then(|| run.work.get()),
                !of.parameters.is_empty(),
            );
        }
        let scans = run.scans.take();
        // The next plan numbers its rankings anew.
        run.ctes.take();
        match outcome {
            Ok(result) => {
                if let Some(reports) = context.reports {
                    scans.into_iter().for_each(|scan| reports.push(scan));
                }
                return Ok(Some(result));
            }
            Err(Abort::Overflow(overflow)) if !overflows.contains(&overflow) => {
                overflows.push(overflow);
                mode = Mode::Auto;
            }
            Err(Abort::Failed(failure)) if is_final(&failure, context.mode) => return Err(failure),
            Err(_) => break,
        }
    }
    Ok(None)
}

/// Tries to run a query with its cached plan for the small executor. Returns `None` if the query must be planned again;
/// nothing but reads has happened then. The caller must drop the future when the statement is cancelled.
pub async fn run_cached(
    of: &CachedPlan,
    context: &SmallContext<'_>,
) -> Result<Option<SmallResult>> {
    let cached = &of.query;
    if let Ok(Some(plan)) =
        budget::scope(|| Ok(small::cached_plan(cached, context.foreign_keys_hold)))
    {
        let (run, given) = (
            Run::new(context),
            Given::new(&of.parameters, &of.environment),
        );
        match run
            .query(&cached.query, cached.schema(), &given, plan)
            .await
        {
            Ok(result) => {
                cached.note_run(Some(run.work.get()), !of.parameters.is_empty());
                return Ok(Some(result));
            }
            Err(Abort::Failed(failure)) if is_final(&failure, context.mode) => return Err(failure),
            Err(_) => {}
        }
    }
    cached.note_run(None, !of.parameters.is_empty());
    Ok(None)
}
