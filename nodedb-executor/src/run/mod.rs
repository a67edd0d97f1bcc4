//! The relational executor: physical operators on threads of their own.
//!
//! The planner's graph ([`nodedb_planner::relational`]) becomes operators of one partition each ([`physical`]).
//! Joins, windows, recursion and everything that evaluates expressions are ours; sorts and hash
//! aggregation are DataFusion's, over columns that are computed before ([`cell`]), so only our
//! evaluator knows what an expression means. Scans are set queries ([`scan`]) that control opens through
//! [`Scans`]. Subqueries that refer to nothing around them are evaluated first ([`probe`]). Each query
//! runs on one of the executor's threads; memory is charged to the statement's account ([`memory`]).
//! [`run_inline`] runs a query wherever it is polled, for the simulation.

mod aggregate;
mod algorithm;
mod at_time;
mod call;
mod cell;
mod centroid;
mod collect;
mod column;
mod constants;
mod cores;
mod distinct;
mod emitter;
mod error;
mod expand;
mod fold;
mod grouping;
mod join;
mod key;
mod key_filter;
mod key_set;
mod key_subquery;
mod memory;
mod operator;
pub(crate) mod outline;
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
mod sort;
mod stop;
mod stream;
mod temporary;
mod threads;
mod variance;
mod walk;
mod window;

use std::sync::{Arc, Mutex, OnceLock};

use arrow::array::RecordBatch;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use nodedb_bridge::account::MemoryAccount;
use nodedb_bridge::plan::{Get, ScanReport, SetQuery};
use nodedb_expr::routine::Routines;
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_types::Result;

pub(crate) use join::uses_tree;
pub use outline::Outline;
pub use temporary::{TemporaryFile, TemporaryFiles, TemporaryFilesConfig};
pub use threads::{Executor, ExecutorConfig, RowStream};

/// The interface through which the executor reads rows. The control plane implements it for one statement.
pub trait Scans: Send + Sync {
    /// Starts a set query on every core, and returns one stream per core. For a full-text ranking, the statistics are
    /// collected before the streams start.
    fn query(&self, query: SetQuery) -> BoxFuture<'static, Result<Vec<ScanStream>>>;

    /// Reads rows by key; missing keys give no row.
    fn get(&self, get: Get) -> BoxFuture<'static, Result<Vec<ScanStream>>>;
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
    /// The interface for calling routines, if the statement's session serves such calls.
    pub routines: Option<Arc<dyn Routines>>,
    /// The collector of reports for `EXPLAIN`, if they are wanted; see [`Reports`].
    pub explain: Option<Reports>,
    /// Whether the rows that the statement sees satisfy all non-deferrable foreign keys, so that a plan may rely on them.
    pub foreign_keys_hold: bool,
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
    /// Wraps a core's report for a plan that is a single set query.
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
    outline: Option<Arc<OnceLock<Outline>>>,
}

impl Reports {
    /// Creates a collector for `EXPLAIN` without `ANALYZE`. The query is planned but not run, and returns no rows.
    pub fn of_plan() -> Reports {
        Reports {
            outline: Some(Arc::default()),
            ..Reports::default()
        }
    }

    /// Returns the plan, which is available once the query's stream has ended. `None` if the query needs no plan.
    pub fn outline(&self) -> Option<&Outline> {
        self.outline.as_ref()?.get()
    }

    fn wanted_outline(&self) -> Option<&OnceLock<Outline>> {
        self.outline.as_deref()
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

/// Runs a query in the task that polls the stream: one partition, no thread, no spilling.
pub fn run_inline(
    plan: RelationalPlan,
    context: RunContext,
) -> BoxStream<'static, Result<RecordBatch>> {
    session::run(plan, context, None)
}
