//! The relational executor: physical operators on threads of their own.
//!
//! The planner's graph ([`nodedb_planner::relational`]) becomes operators of one partition each ([`physical`]).
//! Joins, windows, recursion and everything that evaluates expressions are ours; sorts and hash
//! aggregation are DataFusion's, over columns that are computed before ([`cell`]), so only our
//! evaluator knows what an expression means. Scans are set queries ([`scan`]) that control opens through
//! [`Scans`]. Subqueries that refer to nothing around them are evaluated first ([`probe`]). Each query
//! runs on one of the executor's threads, and large joins and groupings use further ones ([`parallel`]).
//! Memory is charged to the statement's account ([`memory`]).
//! [`run_inline`] runs a query wherever it is polled, for the simulation.

mod aggregate;
mod algorithm;
mod at_time;
mod barrier;
mod call;
mod caught;
mod cell;
mod centroid;
mod collect;
mod column;
mod constants;
mod copy;
mod cores;
mod distinct;
mod emitter;
mod error;
mod expand;
mod fold;
mod grouping;
mod groups;
mod heap;
mod join;
mod key;
mod key_filter;
mod key_set;
mod key_subquery;
mod materialized;
mod memory;
mod operator;
pub(crate) mod outline;
mod parallel;
mod partial;
mod physical;
pub(crate) mod probe;
mod recursion;
mod row_file;
pub mod scan;
mod series;
mod session;
mod shared;
mod size;
mod sketch;
#[allow(
    clippy::disallowed_methods,
    reason = "it has its own limit on copied bytes"
)]
mod small;
mod sort;
mod stop;
mod stream;
mod subplan;
mod temporary;
mod threads;
mod top;
mod unneeded;
mod variance;
mod visible_rows;
mod walk;
mod window;

use std::sync::{Arc, Mutex, OnceLock};

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::plan::{Get, ScanReport, SetQuery};
use nodedb_expr::catalog::file_sets::{CountBytes, FileSets};
use nodedb_expr::expr::call::Routines;
use nodedb_expr::statistics::ScanStatistics;
use nodedb_planner::plan::relational::{Parallelism, RelationalPlan};
use nodedb_planner::plan::small::Mode;
use nodedb_types::Result;

pub(crate) use join::uses_tree;
pub use outline::Outline;
pub use small::{
    Host, SmallContext, SmallResult, run_cached, run_seeks, run_small, run_small_parts,
};
pub use temporary::{TemporaryFile, TemporaryFiles, TemporaryFilesConfig};
pub use threads::{Executor, ExecutorConfig, RowStream, Waiting, pause};

/// The interface through which the executor reads rows. The control plane implements it for one statement.
pub trait Scans: Send + Sync {
    /// Starts a set query on every core, and returns one reply stream per core. If the query ranks by full-text score, it
    /// first collects the text statistics that scoring needs.
    fn query(&self, query: SetQuery) -> BoxFuture<'static, Result<Vec<ScanStream>>>;

    /// Reads rows by key; missing keys give no row.
    fn get(&self, get: Get) -> BoxFuture<'static, Result<Vec<ScanStream>>>;

    /// Returns the reader of cold tables, and what counts the bytes that it fetches against the statement's budget.
    fn file_sets(&self) -> Result<(Arc<dyn FileSets>, CountBytes)> {
        Err(nodedb_types::Failure::unsupported(
            "a cold table in this query",
        ))
    }

    /// Counts the committed rows of some tables, and stores the counts in their statistics.
    fn count(&self, _tables: Vec<ScanStatistics>) -> BoxFuture<'static, Result<()>> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// The stream of one core's replies to a scan. It ends after the last item or with a failure.
pub type ScanStream = BoxStream<'static, Result<ScanItem>>;

#[derive(Debug)]
pub enum ScanItem {
    Batch(RecordBatch),
    Count(u64),
    Report(Box<ScanReport>),
}

/// The context in which a plan runs, including the source of its rows and its memory account.
#[derive(Clone)]
pub struct RunContext {
    pub scans: Arc<dyn Scans>,
    pub account: Arc<MemoryAccount>,
    /// Lets the plan call user-defined functions, which the statement's session runs. `None` if the session does not run
    /// them for this plan.
    pub routines: Option<Arc<dyn Routines>>,
    /// Collects the plan or the scan statistics for `EXPLAIN`. `None` if the query is not being explained.
    pub explain: Option<Reports>,
    /// Whether the rows that the statement sees satisfy all non-deferrable foreign keys, so that a plan may rely on them.
    pub foreign_keys_hold: bool,
    /// How many threads the plan may use.
    pub parallelism: Parallelism,
}

/// The statistics that one core reports for one scan, for `EXPLAIN ANALYZE`.
#[derive(Debug, Clone)]
pub struct ScanRun {
    /// The id of the scan, which is unique within the plan. `None` if the whole plan is one set query.
    pub(crate) scan_id: Option<u32>,
    /// The set query that was sent to the core. `None` for a read by key.
    pub(crate) query: Option<Arc<SetQuery>>,
    pub report: ScanReport,
}

impl ScanRun {
    /// Wraps one core's scan statistics for `EXPLAIN ANALYZE`, when the whole plan is a single set query. Such a plan has
    /// only one scan, so no scan id is recorded.
    pub fn of_plan(report: ScanReport) -> ScanRun {
        ScanRun {
            scan_id: None,
            query: None,
            report,
        }
    }
}

/// Collects the information for `EXPLAIN`: the query's plan, or with `ANALYZE` the reports of its scans.
#[derive(Clone, Default)]
pub struct Reports {
    runs: Arc<Mutex<Vec<ScanRun>>>,
    outline: Option<(Arc<OnceLock<Outline>>, Mode)>,
}

impl Reports {
    /// Creates a collector for `EXPLAIN` without `ANALYZE`. The query is planned but not run, and returns no rows.
    /// `mode` is the setting `small_executor`.
    pub fn of_plan(mode: Mode) -> Reports {
        Reports {
            outline: Some((Arc::default(), mode)),
            ..Reports::default()
        }
    }

    /// Returns the description of the plan for `EXPLAIN`. It is available once the query's result stream has ended. `None`
    /// before that, or if the query needs no relational plan.
    pub fn outline(&self) -> Option<&Outline> {
        self.outline.as_ref()?.0.get()
    }

    /// Whether the query is only planned and not run.
    pub fn is_of_plan(&self) -> bool {
        self.outline.is_some()
    }

    fn wanted_outline(&self) -> Option<&(Arc<OnceLock<Outline>>, Mode)> {
        self.outline.as_ref()
    }

    fn push(&self, run: ScanRun) {
        if let Ok(mut runs) = self.runs.lock() {
            runs.push(run);
        }
    }

    /// Removes and returns the scan reports collected so far, in the order of their arrival.
    pub fn take(&self) -> Vec<ScanRun> {
        self.runs
            .lock()
            .map(|mut r| std::mem::take(&mut *r))
            .unwrap_or_default()
    }
}

/// Runs a plan directly in the task that polls the returned stream, instead of on an executor thread. The plan runs
/// without parallelism and cannot spill to disk.
pub fn run_inline(
    plan: RelationalPlan,
    context: RunContext,
) -> BoxStream<'static, Result<RecordBatch>> {
    session::run(plan, context, None)
}
