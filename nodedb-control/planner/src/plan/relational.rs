//! A query that the relational executor runs.

use std::sync::Arc;

use nodedb_expr::catalog::ResultColumn;
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Query, Rel};
use nodedb_expr::size::heap_bytes;
use nodedb_types::Value;

use super::lazy::LazyQuery;
use super::small::CachedQuery;

/// Most bytes of parameters with which a cached plan is used. Larger values, such as long lists, may need another plan.
const PARAMETER_BYTES_MAX: usize = 4 << 10;

pub(crate) fn are_small(parameters: &[Value]) -> bool {
    // The length of a vector does not affect the plan.
    let others = parameters
        .iter()
        .filter(|value| !matches!(value, Value::Vector(_)));
    others.map(heap_bytes).sum::<usize>() <= PARAMETER_BYTES_MAX
}

/// One execution of a query with its cached plan for the small executor. The query is planned again only if the small
/// executor gives up.
pub struct CachedPlan {
    pub query: Arc<CachedQuery>,
    pub parameters: Vec<Value>,
    pub environment: Environment,
}

/// The settings that say how many threads the relational executor may use for a query. The default is one thread.
#[derive(Clone, Copy, Debug, Default)]
pub struct Parallelism {
    /// The most threads beside the query's own: `max_parallel_workers_per_gather`.
    pub workers_max: usize,
    /// Whether they are used even for a few rows and on a busy machine: `force_parallel_mode`.
    pub is_forced: bool,
}

/// The plan of a query that the relational executor runs. Parameters such as `$1` are already replaced by their values.
pub struct RelationalPlan {
    pub query: Query,
    pub environment: Environment,
    /// The prepared statement's query, if its cached plan for the small executor may be used.
    pub cached: Option<Arc<CachedQuery>>,
    /// The values of the parameters in a cached plan for the small executor.
    pub parameters: Vec<Value>,
    /// Set if the lazy executor must run the query. `query` is then only for `EXPLAIN`.
    pub lazy: Option<Box<LazyQuery>>,
}

impl RelationalPlan {
    pub fn new(query: Query, environment: Environment) -> RelationalPlan {
        RelationalPlan {
            query,
            environment,
            cached: None,
            parameters: Vec::new(),
            lazy: None,
        }
    }

    /// Lets the small executor use the plan that is cached with `query`, from which this plan was made.
    pub fn use_cache(&mut self, query: &Arc<CachedQuery>, parameters: &[Value]) {
        if are_small(parameters) && !query.take_custom_plan() {
            self.cached = Some(query.clone());
            self.parameters = parameters.to_vec();
        }
    }

    pub fn calls_routines(&self) -> bool {
        self.query.rel.calls_routine()
    }

    /// Whether the query only calls user-defined functions, as `SELECT f(1)` does: it has no `FROM`, and its other
    /// expressions are cheap. Such a query can run without an executor thread.
    pub fn is_only_calls(&self) -> bool {
        let expressions = one_row(self).unwrap_or_default();
        let mut all = expressions.iter().map(|(_, e)| e);
        all.clone().any(nodedb_expr::expr::Expr::calls_routine)
            && all.all(nodedb_expr::expr::call::is_light)
    }

    pub fn columns(&self) -> Vec<ResultColumn> {
        self.query.columns.iter().map(|(_, c)| c.clone()).collect()
    }
}

/// Returns the expressions of a query that is only a select list, without `FROM` and without subqueries. `None` for other
/// queries.
pub fn one_row(plan: &RelationalPlan) -> Option<&[(ColumnId, Expr)]> {
    let Rel::Project { input, expressions } = &plan.query.rel else {
        return None;
    };
    let one_row =
        matches!(&**input, Rel::Values { columns, rows } if columns.is_empty() && rows.len() == 1);
    if !one_row || expressions.iter().any(|(_, e)| e.has_subquery()) {
        return None;
    }
    Some(expressions)
}
