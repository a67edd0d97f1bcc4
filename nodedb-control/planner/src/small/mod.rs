//! Plans queries for the small executor ([`crate::plan::small`]), from the bound tree before decorrelation.
//!
//! Planning is one descent. Each operator gets a [`Demand`]: the conditions that it must apply, the columns that it must
//! return, and an order and a row goal that it may use. A join condition is a condition on the inner side that refers to
//! the outer row, so it reaches a table through views, groups and unions like any other.
//!
//! Estimates come from the schema, and from a table's sample if the scan may use one. They are optimistic: the
//! executor gives up if a read returns too many rows. Functions return `None` for a query that is not supported.

mod array_order;
mod barrier;
mod consecutive;
mod estimate;
mod grouping;
mod join;
mod operators;
mod partition_order;
mod parts;
mod ranking;
mod read;
mod request;
mod sampled;
mod seek;
mod set_operation;
mod subquery;
mod term;
mod vertex;
mod walk;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{Query, Rel, SetCallKind, SortKey};
use nodedb_expr::size::heap_bytes;
use nodedb_types::vector::Metric;

use crate::plan::kept::{PLAN_BYTES_MAX, if_small};
use crate::plan::relational::RelationalPlan;
use crate::plan::small::{CachedQuery, Mode, Needs, Node, Overflow, Ranking, Step};
use crate::plan::stamp::Stamp;
use crate::relational::fail_closed::needs_subplan;
use estimate::WEAK_ROWS;
pub use parts::{Part, parts};
pub use request::{Fetch, Request, Requests};
pub use sampled::PopularValues;
pub use seek::{is_supported as is_scalar_expression, seek_plan};
use term::{Ids, Term};

/// The estimated rows of a read that nothing restricts.
const UNBOUNDED: f64 = 1e15;
/// A plan above this cost has a read that nothing restricts.
const COST_MAX: f64 = 1e12;
/// The work of planning one query, counted in nodes of expressions.
const FUEL: usize = 40_000;
/// What planning one operator counts for.
const FUEL_PER_OPERATOR: usize = 32;
/// The deepest nesting of operators, which bounds the stack of the planner and of the executor.
const DEPTH_MAX: usize = 48;
/// The ids that are given here lie above those of the binder and of partitions.
const FIRST_ID: u32 = 1 << 30;

/// Returns the plan with which the small executor should try a query, or `None` if it should not. `overflows` are the
/// reads at which earlier plans of this execution gave up. `foreign_keys_hold` says that the plan may rely on foreign keys.
pub fn plan(
    of: &RelationalPlan,
    mode: Mode,
    overflows: &[Overflow],
    foreign_keys_hold: bool,
) -> Option<Arc<Node>> {
    if mode == Mode::Off {
        return None;
    }
    let cached = of.cached.as_deref().filter(|_| overflows.is_empty());
    cached
        .and_then(|cached| cached_plan(cached, foreign_keys_hold))
        .or_else(|| plan_query(&of.query, Planner::new(mode, overflows, foreign_keys_hold)))
}

/// Returns the small executor's plan for all values of a query's parameters, or `None` if there is no such plan. The first
/// call makes the plan.
pub fn cached_plan(cached: &CachedQuery, foreign_keys_hold: bool) -> Option<Arc<Node>> {
    let has_pattern = *cached
        .has_pattern
        .get_or_init(|| walk::has_pattern(&cached.query.rel));
    let foreign_keys_hold = foreign_keys_hold && has_pattern;
    let slot = &cached.plans[usize::from(foreign_keys_hold)];
    if let Some((stamp, plan)) = &*slot.read().unwrap_or_else(PoisonError::into_inner)
        && stamp.is_current()
    {
        return plan.clone();
    }
    // Planning may be interrupted, so it runs outside of the lock. Any thread's result is as good.
    let stamp = Stamp::of(&cached.query.rel);
    let plan = if_small(PLAN_BYTES_MAX, || {
        let planner = Planner {
            is_for_all_values: true,
            ..Planner::new(Mode::Auto, &[], foreign_keys_hold)
        };
        plan_query(&cached.query, planner)
    });
    *slot.write().unwrap_or_else(PoisonError::into_inner) = Some((stamp, plan.clone()));
    plan
}

fn plan_query(query: &Query, mut planner: Planner<'_>) -> Option<Arc<Node>> {
    let mode = planner.mode;
    planner.check(&query.rel, 0)?;
    if mode == Mode::Auto && planner.tables == 0 {
        return None;
    }
    let demand = Demand::of(query.columns.iter().map(|(id, _)| *id).collect());
    let mut marked = query.rel.has_walk().then(|| query.rel.clone());
    marked.iter_mut().for_each(|rel| rel.mark_walks(false));
    let planned = planner.rel(marked.as_ref().unwrap_or(&query.rel), demand)?;
    let cost_max = if planner.lacks_values {
        WEAK_ROWS
    } else {
        COST_MAX
    };
    let is_wanted = mode == Mode::On || planned.total < cost_max;
    (is_wanted && planned.depth <= DEPTH_MAX).then(|| Arc::new(planned.node))
}

struct Planner<'a> {
    mode: Mode,
    overflows: &'a [Overflow],
    foreign_keys_hold: bool,
    /// Whether the query's parameters and stable calls have no values yet.
    is_for_all_values: bool,
    /// Whether a part was refused because these values would give it a better plan. The caller may have gone on without it.
    lacks_values: bool,
    fuel: usize,
    last_id: u32,
    /// The name of the innermost recursion around the current operator.
    recursion: Option<String>,
    /// The number of scans in the query.
    tables: usize,
    /// The ids of the scans below security barriers.
    fenced: BTreeSet<u32>,
    rankings: Vec<Arc<Ranking>>,
}

/// What an operator's parent asks of it.
#[derive(Clone, Default)]
struct Demand {
    terms: Vec<Term>,
    /// May include columns of other operators.
    columns: Ids,
    /// An order that would let the parent stop early. Its keys have no subqueries.
    order: Vec<SortKey>,
    /// The estimated number of rows that the parent reads.
    goal: Option<f64>,
}

impl Demand {
    fn of(columns: Ids) -> Demand {
        Demand {
            columns,
            ..Demand::default()
        }
    }

    /// The columns for the parent, the conditions and the order.
    fn all_columns(&self) -> Ids {
        let mut all = self.columns.clone();
        all.extend(self.terms.iter().flat_map(|term| &term.uses));
        for key in &self.order {
            term::add_uses(&key.expr, &mut all);
        }
        all
    }
}

/// A node with its estimates for one outer row. Costs are counted in rows that are read.
struct Planned {
    node: Node,
    rows: f64,
    /// The cost before the first row.
    startup: f64,
    total: f64,
    /// By how many leading keys of the demanded order the rows are sorted. This is a guarantee.
    sorted: usize,
    depth: usize,
    /// Whether `rows` rests on the form of a condition, because there is no sample or a bound is a parameter.
    is_guessed: bool,
}

impl Planned {
    fn leaf(node: Node, rows: f64) -> Planned {
        Planned {
            node,
            rows,
            startup: 0.0,
            total: rows,
            sorted: 0,
            depth: 1,
            is_guessed: false,
        }
    }

    fn one_row() -> Planned {
        let (columns, rows) = (Vec::new(), vec![Vec::new()]);
        Planned::leaf(Node::Values { columns, rows }, 1.0)
    }

    fn cost(&self, goal: Option<f64>) -> f64 {
        let share = goal.map_or(1.0, |goal| (goal / self.rows).min(1.0));
        self.startup + (self.total - self.startup) * share
    }

    /// The cost of meeting a demand, which may need a sort of all rows.
    fn cost_for(&self, demand: &Demand) -> f64 {
        let stops = demand.order.is_empty() || self.sorted > 0;
        self.cost(demand.goal.filter(|_| stops))
    }

    /// Whether the plan must be compared with its alternatives by the cost of all rows, whatever the row goal is.
    ///
    /// `first_rows` is the estimate for the relation that it starts with. If that is small, the executor soon notices a
    /// wrong guess. An alternative that waits for its goal may read a whole table if the rows are fewer than guessed.
    fn is_safer_than_stopping(&self, first_rows: f64) -> bool {
        self.is_guessed && first_rows < WEAK_ROWS && self.total < COST_MAX
    }

    fn then(mut self, needs: Needs, step: Step) -> Planned {
        if matches!(needs, Needs::All) {
            self.startup = self.total;
        }
        let (input, step) = (Box::new(self.node), Box::new(step));
        Planned {
            node: Node::Stage { input, needs, step },
            depth: self.depth + 1,
            ..self
        }
    }

    /// Completes the order that was demanded, with an incremental sort if a prefix of it holds.
    fn sort(mut self, order: &[SortKey]) -> Planned {
        match std::mem::replace(&mut self.sorted, order.len()) {
            sorted if sorted >= order.len() => self,
            sorted => self.then(runs(&order[..sorted]), Step::Sort(order.to_vec())),
        }
    }
}

/// The work of planning one node of an expression.
fn fuel_of(e: &Expr) -> usize {
    1 + match e {
        Expr::Constant(value, _) => heap_bytes(value) / 16,
        Expr::InSet(_, set) => 4 * set.values().len(),
        _ => 0,
    }
}

fn runs(sorted_by: &[SortKey]) -> Needs {
    match sorted_by {
        [] => Needs::All,
        keys => Needs::Runs(keys.iter().map(|key| key.expr.clone()).collect()),
    }
}

impl<'a> Planner<'a> {
    fn new(mode: Mode, overflows: &'a [Overflow], foreign_keys_hold: bool) -> Planner<'a> {
        Planner {
            mode,
            overflows,
            foreign_keys_hold,
            is_for_all_values: false,
            lacks_values: false,
            fuel: FUEL,
            last_id: FIRST_ID,
            recursion: None,
            tables: 0,
            fenced: BTreeSet::new(),
            rankings: Vec::new(),
        }
    }

    fn fresh(&mut self) -> ColumnId {
        self.last_id += 1;
        ColumnId(self.last_id)
    }

    fn spend(&mut self, fuel: usize) -> Option<()> {
        self.fuel = self.fuel.saturating_sub(fuel);
        (self.fuel > 0).then_some(())
    }

    /// Refuses large trees, searches other than [`ranking`] supports, and calls that must not be repeated.
    fn check(&mut self, rel: &Rel, depth: usize) -> Option<()> {
        self.spend(FUEL_PER_OPERATOR)?;
        let is_supported = match rel {
            Rel::Limit { .. } if ranking::ranked_scan(rel).is_some() => {
                self.tables += 1;
                return self.check_size(rel);
            }
            Rel::Scan(scan) => {
                self.tables += 1;
                (scan.extras.is_empty() || scan.hints.is_copied)
                    && !scan.collection.is_partitioned()
                    && !scan.collection.is_cold()
            }
            Rel::Values { rows, .. } => self.spend(4 * rows.len()).is_some(),
            // Copies of a correlated CTE can get different constants, and must not share their rows.
            Rel::Materialized { input, .. } => term::free(input).is_empty(),
            Rel::Expand { calls, .. } => calls
                .iter()
                .all(|(_, call)| !matches!(call.kind, SetCallKind::Routine(_))),
            _ => true,
        };
        if !is_supported || depth > DEPTH_MAX {
            return None;
        }
        for input in rel.inputs() {
            self.check(input, depth + 1)?;
        }
        let mut expressions = rel.expressions().into_iter();
        expressions.try_for_each(|e| self.check_expression(e, depth))
    }

    /// Spends the fuel for a ranking, whose expressions the cores evaluate.
    fn check_size(&mut self, rel: &Rel) -> Option<()> {
        let mut fuel = FUEL_PER_OPERATOR;
        for e in rel.expressions() {
            e.visit(&mut |part| fuel += fuel_of(part));
        }
        self.spend(fuel)?;
        rel.inputs()
            .into_iter()
            .try_for_each(|input| self.check_size(input))
    }

    fn check_expression(&mut self, e: &Expr, depth: usize) -> Option<()> {
        self.spend(fuel_of(e))?;
        match e {
            _ if depth > 2 * DEPTH_MAX => return None,
            Expr::Volatile { .. } | Expr::Routine { .. } => return None,
            // Its failure for a hidden row would make the executor give up.
            _ if needs_subplan(e) => return None,
            // The general executor ranks by distance through an index.
            Expr::Call { function, .. } if Metric::from_operator(function.name).is_some() => {
                return None;
            }
            Expr::Subquery(subquery) => self.check(&subquery.rel, depth + 1)?,
            _ => {}
        }
        e.children()
            .try_for_each(|child| self.check_expression(child, depth + 1))
    }

    /// Plans a relation whose rows must be in the demanded order.
    fn ordered(&mut self, rel: &Rel, mut demand: Demand) -> Option<Planned> {
        let order = demand.order.clone();
        for key in &order {
            term::add_uses(&key.expr, &mut demand.columns);
        }
        if demand.goal.is_none() {
            demand.order.clear();
        }
        Some(self.rel(rel, demand)?.sort(&order))
    }
}
