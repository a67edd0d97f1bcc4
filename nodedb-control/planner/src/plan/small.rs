//! Plans of the small executor, which runs queries that need few rows on the worker.
//!
//! A node is evaluated for a batch of *outer rows*, and returns rows for each of them. Its expressions may refer to the
//! columns of the outer row. The root has one outer row without columns. A node may be given a *row goal*, and then
//! returns only that many rows for each outer row. Plans may contain parameters.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock, RwLock};

use arrow::datatypes::SchemaRef;
use nodedb_bridge::plan::OutputColumn;
use nodedb_expr::batch::result_schema;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::walk::{Walk, WalkInput};
use nodedb_expr::rel::{AggregateCall, Query, Scan, SetCall, SortKey, VirtualRef, WindowCall};
use nodedb_types::DataType;

use super::kept::KeptQuery;
use super::seek::SeekCache;
use super::stamp::Stamp;

/// Above this work of the small executor, planning an execution adds little to its cost.
const CACHED_WORK_MAX: usize = 5000;
/// After a costly run of a cached plan, this many executions do not use it.
const CUSTOM_PLANS: u32 = 1000;
/// The work limit and the number of custom plans for a graph pattern, whose work varies with the degrees of its vertices.
const PATTERN_WORK_MAX: usize = 100_000;
const PATTERN_CUSTOM_PLANS: u32 = 4;

/// A plan with the statistics that it was made from.
type Slot = RwLock<Option<(Stamp, Option<Arc<Node>>)>>;

/// The value of the setting `small_executor`, which says when the small executor is tried, or of `seek_plans`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Off,
    /// The small executor is tried if indexes or limits restrict every read of the query.
    Auto,
    /// The small executor is tried for every query that it supports.
    On,
}

/// A bound query with its cached plan for the small executor. All executions of a prepared statement share it.
pub struct CachedQuery {
    pub query: Query,
    /// Set by the first execution, and again when statistics change much. The plan is `None` if
    /// the query cannot be planned without the values of its parameters.
    ///
    /// The second plan relies on foreign keys. Only a query with a graph pattern has one.
    pub(crate) plans: [Slot; 2],
    /// Whether the query has a graph walk or a vertex that a foreign key proves. Set before the first plan.
    pub(crate) has_pattern: OnceLock<bool>,
    pub(crate) seek: SeekCache,
    has_succeeded: AtomicBool,
    /// The number of executions that are still to be planned with their own values.
    custom_plans: AtomicU32,
    schema: OnceLock<SchemaRef>,
}

impl CachedQuery {
    pub fn new(query: Query) -> Arc<CachedQuery> {
        Arc::new(CachedQuery {
            query,
            plans: Default::default(),
            has_pattern: OnceLock::new(),
            seek: SeekCache::default(),
            has_succeeded: AtomicBool::new(false),
            custom_plans: AtomicU32::new(0),
            schema: OnceLock::new(),
        })
    }

    /// Whether `plan` is the plan that is cached for this query.
    pub fn has_plan(&self, plan: &Arc<Node>) -> bool {
        self.plans.iter().any(|slot| {
            matches!(slot.read().as_deref(), Ok(Some((_, Some(own)))) if Arc::ptr_eq(own, plan))})
    }

    /// Whether the last execution that tried the cached plan got its result from that plan at a low cost.
    pub fn has_succeeded(&self) -> bool {
        self.has_succeeded.load(Ordering::Relaxed)
    }

    /// Records an execution of the cached plan. `work` is the small executor's count, or `None` if it gave up. The cached
    /// plan guesses the values of parameters. So if it was costly, the next executions get plans for their own values.
    pub fn note_run(&self, work: Option<usize>, has_parameters: bool) {
        let (work_max, custom_plans) = match self.has_pattern.get() {
            Some(true) => (PATTERN_WORK_MAX, PATTERN_CUSTOM_PLANS),
            _ => (CACHED_WORK_MAX, CUSTOM_PLANS),
        };
        let is_doubtful = has_parameters && work.is_none_or(|work| work > work_max);
        self.has_succeeded
            .store(work.is_some() && !is_doubtful, Ordering::Relaxed);
        if is_doubtful {
            self.custom_plans.store(custom_plans, Ordering::Relaxed);
        }
    }

    /// Counts one execution, and returns whether it is to be planned with its own values.
    pub(crate) fn take_custom_plan(&self) -> bool {
        let left = self.custom_plans.load(Ordering::Relaxed);
        self.custom_plans
            .store(left.saturating_sub(1), Ordering::Relaxed);
        left > 0
    }

    /// Returns the Arrow schema of the query's result.
    pub fn schema(&self) -> SchemaRef {
        let columns = self.query.columns.iter().map(|(_, column)| column.clone());
        self.schema
            .get_or_init(|| result_schema(&Vec::from_iter(columns)))
            .clone()
    }
}

/// An operator of the small executor, with its inputs.
pub enum Node {
    Read(Box<Read>),
    Ranking(Arc<Ranking>),
    Walk(Box<GraphWalk>),
    Values {
        columns: Vec<(ColumnId, DataType)>,
        rows: Vec<Vec<Expr>>,
    },
    /// Rows that are in memory already, such as the result of a write in `WITH`.
    Table(VirtualRef, Vec<ColumnId>),
    /// A reference to a CTE that is computed once. All nodes with the same `cte` return the same rows.
    Materialized {
        cte: u32,
        input: Box<Node>,
        columns: Vec<(ColumnId, DataType)>,
    },
    /// The working table of the innermost recursion, under these column ids.
    Working(Vec<ColumnId>),
    /// The rows of all branches, merged by `order`. Each branch is sorted by `order`, and all have the same columns.
    /// Without an order, the rows of each branch follow those of the branch before.
    Append {
        branches: Vec<Node>,
        order: Vec<SortKey>,
    },
    /// `WITH RECURSIVE`. Both `start` and `step` return exactly `columns`.
    Recursive {
        name: String,
        columns: Vec<(ColumnId, DataType)>,
        start: Box<Node>,
        step: Box<Node>,
        all: bool,
    },
    Limit {
        input: Box<Node>,
        limit: Option<Box<Expr>>,
        offset: Option<Box<Expr>>,
    },
    /// A hash join with the outer rows: returns the rows of the subplan that satisfy all equalities.
    Match(Subplan, Vec<Equality>),
    /// Applies `step` to the rows of `input`.
    Stage {
        input: Box<Node>,
        needs: Needs,
        step: Box<Step>,
    },
}

impl Node {
    /// Returns the operator's inputs and subplans.
    pub fn inputs(&self) -> Vec<&Node> {
        match self {
            Node::Read(read) => read.policy.iter().map(|plan| &*plan.node).collect(),
            Node::Ranking(_) | Node::Values { .. } | Node::Table(..) | Node::Working(_) => {
                Vec::new()
            }
            Node::Walk(walk) => walk.lookups.iter().map(|own| &*own.plan.node).collect(),
            Node::Append { branches, .. } => branches.iter().collect(),
            Node::Recursive { start, step, .. } => vec![start, step],
            Node::Limit { input, .. } | Node::Materialized { input, .. } => vec![input],
            Node::Match(plan, _) => vec![&plan.node],
            Node::Stage { input, step, .. } => match &**step {
                Step::Subquery { plan, .. } | Step::Join { right: plan, .. } => {
                    vec![input, &plan.node]
                }
                _ => vec![input],
            },
        }
    }
}

/// A plan whose outer rows are the rows of another operator. It is evaluated once for each distinct value of `uses`.
pub struct Subplan {
    pub node: Box<Node>,
    /// The columns of the outer rows that the plan refers to.
    pub uses: Vec<ColumnId>,
}

/// The paths of a quantified edge pattern, from or between the vertices that each outer row gives.
pub struct GraphWalk {
    pub walk: Walk,
    /// The output columns that are used. They include the keys in `ends`.
    pub wanted: BTreeSet<ColumnId>,
    /// For the left and the right end of the pattern, the value of each key column. Empty if that end is not known.
    pub ends: [Vec<Equality>; 2],
    pub lookups: Vec<FrontierRead>,
}

/// Reads edges or vertices for a [`GraphWalk`]. The outer rows of `plan` are the keys of the walk's frontier.
pub struct FrontierRead {
    pub input: WalkInput,
    pub plan: Subplan,
    pub columns: Vec<(ColumnId, DataType)>,
}

/// An equality between an expression over an operator's own columns and one over its outer row.
pub struct Equality {
    pub inner: Expr,
    pub outer: Expr,
}

/// How much of its input a step must see before a prefix of its output is final.
pub enum Needs {
    /// Any prefix of the input gives a prefix of the output.
    Rows,
    /// The step returns one row for each input row, and needs so many rows after it.
    Ahead(usize),
    /// The input is sorted by these expressions. The step needs all rows that have equal values of them.
    Runs(Vec<Expr>),
    /// The step is a filter that keeps only a prefix of its input, of about this many rows.
    Prefix(usize),
    /// The step sorts a join whose right side has that order already. It needs only a prefix of it for each left row.
    Merged,
    All,
}

/// A computation on the rows of one input. Every step except `Sort` keeps the order of the rows.
pub enum Step {
    Filter(Expr),
    Project(Vec<(ColumnId, Expr)>),
    /// Adds `column` with the result of a subquery. The subquery runs only for rows that satisfy `guard`.
    Subquery {
        column: ColumnId,
        plan: Subplan,
        /// The result column of a scalar subquery. `None` for `EXISTS`.
        value: Option<ColumnId>,
        guard: Option<Expr>,
    },
    /// A nested loop. The join conditions are part of `right`, whose reads may become hash joins.
    Join {
        right: Subplan,
        is_left: bool,
    },
    Sort(Vec<SortKey>),
    /// Keeps the first row for each value of the expressions.
    Distinct(Vec<Expr>),
    /// `INTERSECT` or `EXCEPT`. The input has the rows of the left side, and then those of the right side.
    SetOperation {
        keys: Vec<Expr>,
        is_right: Expr,
        rule: SetRule,
    },
    Aggregate {
        keys: Vec<(ColumnId, Expr)>,
        calls: Vec<(ColumnId, AggregateCall)>,
    },
    /// Window calls with the same partition and order, by which the input is sorted.
    Window(Vec<(ColumnId, WindowCall)>),
    Expand(Vec<(ColumnId, SetCall)>),
}

/// Which rows `INTERSECT` or `EXCEPT` keeps.
#[derive(Clone, Copy)]
pub struct SetRule {
    pub is_except: bool,
    pub all: bool,
}

impl SetRule {
    /// Returns how many copies of a row the result has, given its copies on each side. That is never more than `left`.
    pub fn copies(self, left: usize, right: usize) -> usize {
        let left = if self.all { left } else { left.min(1) };
        if self.is_except {
            left.saturating_sub(right)
        } else {
            left.min(right)
        }
    }
}

/// The best rows of one table by a distance or a text score. It refers to no outer row, and runs once in an execution.
pub struct Ranking {
    /// Identifies its rows in an execution. It differs from the numbers of CTEs.
    pub number: u32,
    pub scan: Scan,
    /// The limit, with the order and the conditions below it.
    pub query: Query,
}

impl Ranking {
    /// The largest limit of a ranking, including its offset.
    pub const ROWS_MAX: usize = 1024;
}

/// A read of one table. Its access path is chosen when the values of the outer rows are known.
pub struct Read {
    pub scan: Scan,
    pub columns: Vec<(ColumnId, DataType)>,
    /// The conditions that do not depend on the outer row.
    pub conditions: Vec<Expr>,
    /// The conditions that depend on the outer row. An equality can be looked up for many outer rows in one request.
    pub lookups: Vec<(Expr, Option<Equality>)>,
    /// Conditions that a filter above the read tests. The cores test them too if there is only one outer row.
    pub optional: Vec<Expr>,
    /// Tests the conditions of a row policy or a security barrier view that the cores cannot test. Its outer rows are the
    /// table's rows, and it returns a row for each visible one.
    pub policy: Option<Subplan>,
    /// Whether an index serves `lookups`, so that one request for each outer row is affordable.
    pub is_seek: bool,
    /// Whether each outer row is expected to have so few rows that reading them all is cheaper than a request with a limit.
    pub has_few_rows: bool,
    /// The estimated number of rows that indexes find for one outer row.
    pub rows_each: f64,
    /// For each of `lookups`, the estimate of `rows_each` without it. Empty if the read cannot become a hash join.
    pub rows_without: Vec<f64>,
    /// The position in `lookups` of an equality whose outer values are expected to have no gaps. Their range may be read.
    pub consecutive: Option<usize>,
    pub order: Vec<SortKey>,
    /// Whether no result depends on the order of the rows that are equal in `order`, or on which of the last ones are read.
    pub(crate) ignores_ties: bool,
    pub(crate) kept: KeptFetches,
    pub(crate) kept_get: OnceLock<KeptGet>,
}

/// The first set query of one form of request. It is `None` if later requests cannot reuse it.
type FirstFetch = OnceLock<Option<Box<KeptFetch>>>;

/// The set queries that later requests of a read reuse. Each pair has one without a row goal, and then one with it.
#[derive(Default)]
pub(crate) struct KeptFetches {
    /// For requests with one condition for each of [`Read::lookups`].
    pub lookups: [FirstFetch; 2],
    /// For requests with more conditions, such as the bounds of a range.
    pub narrowed: [FirstFetch; 2],
    /// For a hash join, which leaves out one lookup.
    pub hashed: FirstFetch,
}

impl Read {
    /// Most rows of a read that has no row goal and no lookups. A large query wastes this read, so the limit is low.
    pub const LEADING_ROWS_MAX: usize = 1000;

    /// Creates a read of all columns, without conditions or an order.
    pub(crate) fn new(scan: Scan, rows_each: f64) -> Read {
        Read {
            columns: scan.visible(),
            scan,
            conditions: Vec::new(),
            lookups: Vec::new(),
            optional: Vec::new(),
            policy: None,
            is_seek: false,
            has_few_rows: false,
            rows_each,
            rows_without: Vec::new(),
            consecutive: None,
            order: Vec::new(),
            ignores_ties: false,
            kept: Default::default(),
            kept_get: Default::default(),
        }
    }
}

/// The output of a [`Read`] by primary key, and the expressions that compute the read's columns from it.
pub(crate) type KeptGet = (Arc<[OutputColumn]>, Arc<[Expr]>);

/// A request of a [`Read`] without its values.
pub(crate) struct KeptFetch {
    pub query: KeptQuery,
    /// Computes the read's columns from a batch of a reply.
    pub expressions: Arc<[Expr]>,
}

/// Identifies a read that has returned too many rows, so that the next plan can avoid it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Overflow {
    pub scan: u32,
    /// The value of [`Read::is_seek`].
    pub is_seek: bool,
    /// Whether the read had a row goal.
    pub had_goal: bool,
}
