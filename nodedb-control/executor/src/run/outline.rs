//! A relational plan for `EXPLAIN`: the planner's graph and the set query of each scan. Only the sizes of
//! collections are read for it.

use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use nodedb_bridge::plan::{Get, SetQuery};
use nodedb_expr::catalog::environment::Environment;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::search::{Subplan, deferred, is_distance};
use nodedb_expr::rel::{Rel, Scan};
use nodedb_planner::access::grouped::grouped;
use nodedb_planner::plan::relational::RelationalPlan;
use nodedb_planner::plan::small::{Mode, Node};
use nodedb_planner::relational::{self, Columns, Graph, Wanted, of_parts, search};
use nodedb_types::{DataType, Result, Value};

use super::RunContext;
use super::probe::{self, ahead, folded};
use super::scan::{self, Read, ReadSource, Ready};
use super::session::count_new_tables;
use super::visible_rows::Evaluator;

/// The description of a relational plan that `EXPLAIN` shows.
pub struct Outline {
    pub(crate) query: Planned,
    /// The subqueries that are evaluated before the main query, in this order.
    pub(crate) ahead: Vec<Planned>,
    /// See [`probe::Apart`], one per subquery.
    likes: Vec<Option<(Value, DataType)>>,
    /// The searches that run for each row of another query.
    subplans: Vec<(Arc<Subplan>, Outline)>,
    pub(crate) environment: Environment,
    pub(crate) parameters: Vec<Value>,
    /// The plan with which the small executor tries the query first.
    pub(crate) small: Option<Arc<Node>>,
    /// Set once the query has run: the plan of the small executor that has produced the rows, if any.
    pub(crate) ran: OnceLock<Option<Arc<Node>>>,
}

pub(crate) struct Planned {
    pub graph: Graph,
    /// The columns that the root of the plan must produce. The field `parts` lists them for each shared subplan.
    pub wanted: Wanted,
    pub parts: Vec<Wanted>,
}

/// The description of a scan for `EXPLAIN`: the request to the cores, and the work that is left to the executor.
pub(crate) struct ScanOutline {
    pub asked: Asked,
    /// The scan's remaining conditions, which are not pushed down to the cores. The executor tests them on the returned
    /// rows.
    pub rest: Vec<Expr>,
    pub offset: u64,
    pub limit: Option<u64>,
    /// Whether `EXPLAIN` planned this scan with a dummy value in place of a subquery's result. That happens if the scan's
    /// sort order depends on a subquery that has not run yet.
    pub is_guessed: bool,
}

pub(crate) enum Asked {
    Query(Box<SetQuery>),
    Keys(Get),
}

/// Gives a search a dummy value for words or an outer vector that only a run would compute.
fn with_dummy_operand(mut e: Expr) -> Expr {
    let is_outer = |e: &Expr| matches!(e, Expr::Call { function, .. } if std::ptr::eq(*function, &probe::OUTER_VALUE));
    let (is_text, is_distance) = (deferred(&e).is_some(), is_distance(&e));
    if let (Expr::Call { arguments, .. }, true) = (&mut e, is_text || is_distance) {
        let dimensions = arguments.iter().find_map(probe::dimensions_of);
        for operand in arguments
            .iter_mut()
            .filter(|own| own.is_constant() && own.constant().is_none())
        {
            let dummy = if is_text {
                Some("<query>".into())
            } else {
                probe::like(operand.data_type(), dimensions).filter(|_| operand.any(is_outer))
            };
            if let Some(value) = dummy {
                *operand = Expr::Constant(value, operand.data_type());
            }
        }
    }
    e
}

impl Planned {
    fn subplans(&self) -> Vec<Arc<Subplan>> {
        let parts = self.graph.parts.iter().map(|part| &part.rel);
        let (mut pending, mut found) =
            (Vec::from_iter(parts.chain([&self.graph.root])), Vec::new());
        while let Some(rel) = pending.pop() {
            found.extend(rel.subplan().cloned());
            pending.extend(rel.inputs());
        }
        found
    }

    async fn new(
        mut rel: Rel,
        shown: &Columns,
        environment: &Environment,
        context: &RunContext,
    ) -> Result<Planned> {
        let Ok(()) = rel.map_expressions::<!>(&mut |e| Ok(with_dummy_operand(e)));
        search::prepare(&mut rel, environment)?;
        count_new_tables(&mut rel, context).await?;
        let graph = relational::plan(rel, context.foreign_keys_hold)?;
        let wanted: Wanted = shown.iter().map(|(id, _)| *id).collect();
        Ok(Planned {
            parts: of_parts(&graph, &wanted),
            wanted,
            graph,
        })
    }
}

impl Outline {
    /// Records for `EXPLAIN ANALYZE` which plan of the small executor has produced the rows, or `None` for the general
    /// executor.
    pub fn note_run(&self, plan: Option<Arc<Node>>) {
        self.ran.get_or_init(|| plan);
    }

    pub(super) async fn new(
        plan: RelationalPlan,
        mode: Mode,
        context: &RunContext,
    ) -> Result<Outline> {
        let small = super::small::plan(&plan, mode, &[], context.foreign_keys_hold);
        let mut rel = plan.query.rel;
        let (mut ahead, mut likes) = (Vec::new(), Vec::new());
        let environment = &plan.environment;
        let mut policies = Evaluator::new(environment, context, None);
        policies.explained = Some(Vec::new());
        Box::pin(policies.evaluate_all(&mut rel)).await?;
        for apart in probe::set_apart(&mut rel, policies.explained.unwrap_or_default())? {
            let data_type = apart.subquery.data_type();
            likes.push(apart.like.map(|like| (like, data_type)));
            let (rel, shown) = (apart.subquery.rel, &apart.subquery.columns);
            ahead.push(Planned::new(rel, shown, environment, context).await?);
        }
        let shown = plan.query.columns.iter();
        let shown = shown.map(|(id, column)| (*id, column.data_type)).collect();
        let query = Planned::new(rel, &shown, environment, context).await?;
        let mut subplans = Vec::new();
        for subplan in Vec::from_iter(ahead.iter().chain([&query]).flat_map(Planned::subplans)) {
            let outline = Outline::for_any_row(&subplan, environment, context).await?;
            subplans.push((subplan, outline));
        }
        Ok(Outline {
            query,
            subplans,
            ahead,
            likes,
            environment: plan.environment,
            parameters: plan.parameters,
            small,
            ran: OnceLock::new(),
        })
    }

    /// Describes a subplan, with placeholders for the values of the outer row.
    fn for_any_row<'a>(
        plan: &'a Subplan,
        environment: &'a Environment,
        context: &'a RunContext,
    ) -> BoxFuture<'a, Result<Outline>> {
        let values = Vec::from_iter(plan.parameters.iter().map(|(_, returns)| Expr::Call {
            function: &probe::OUTER_VALUE,
            arguments: Vec::new(),
            returns: *returns,
        }));
        Box::pin(async move {
            let query = search::instantiate(plan, &plan.columns, &values, environment)?;
            Outline::new(
                RelationalPlan::new(query, environment.clone()),
                Mode::Off,
                context,
            )
            .await
        })
    }

    /// Returns the description of one of the plan's subplans.
    pub(crate) fn of_subplan(&self, plan: &Arc<Subplan>) -> Option<&Outline> {
        let found = self.subplans.iter().find(|(own, _)| Arc::ptr_eq(own, plan));
        found.map(|(_, outline)| outline)
    }

    /// The relation with values in place of those that are not known yet, where an index may rank by
    /// them, and whether there were any.
    fn with_likes(&self, rel: &Rel) -> (Rel, bool) {
        let (mut rel, mut any) = (rel.clone(), false);
        let Ok(()) = rel.map_expressions::<!>(&mut |e| {
            let like = ahead(&e).and_then(|number| self.likes.get(number - 1)?.clone());
            any |= like.is_some();
            Ok(match like {
                Some((value, data_type)) => Expr::Constant(value, data_type),
                None => folded(e),
            })
        });
        (rel, any)
    }

    /// Describes a relation that runs entirely as one set query, and returns its scan. `None` for any other relation.
    pub(crate) fn whole<'r>(&self, rel: &'r Rel) -> Result<Option<(&'r Scan, ScanOutline)>> {
        let Some(scan) = scan_below(rel) else {
            return Ok(None);
        };
        let (known, is_guessed) = self.with_likes(rel);
        let ready = Ready::new(&known)?;
        Ok(ready.map(|(ready, _)| {
            let scan_outline = ScanOutline {
                asked: Asked::Query(Box::new(ready.query)),
                rest: Vec::new(),
                offset: ready.offset,
                limit: ready.limit,
                is_guessed,
            };
            (scan, scan_outline)
        }))
    }

    /// If `rel` is an aggregation that the cores compute in part, returns its scan and the scan's description for
    /// `EXPLAIN`. Otherwise returns `None`.
    pub(crate) fn groups<'r>(
        &self,
        rel: &'r Rel,
        wanted: &Wanted,
    ) -> Result<Option<(&'r Scan, ScanOutline)>> {
        let (input, keys, sets, calls) = match rel {
            Rel::Aggregate {
                input,
                keys,
                sets,
                aggregates,
            } => {
                let calls = aggregates.iter().filter(|(id, _)| wanted.contains(id));
                let calls: Vec<_> = calls.map(|(_, call)| call.clone()).collect();
                let keys = keys.iter().map(|(_, e)| e.clone()).collect();
                (input, keys, sets.as_deref(), calls)
            }
            Rel::Distinct { input, .. } => {
                let own = input.columns().into_iter();
                let keys: Vec<Expr> = own.map(|(id, t)| Expr::column(id, t)).collect();
                (input, keys, None, Vec::new())
            }
            _ => return Ok(None),
        };
        if keys.is_empty() && calls.is_empty() {
            return Ok(None);
        }
        let Some(scan) = scan_below(input) else {
            return Ok(None);
        };
        let grouped = grouped(input, &keys, sets, &calls, &self.environment)?;
        Ok(grouped.map(|grouped| {
            let scan_outline = ScanOutline {
                asked: Asked::Query(Box::new(grouped.query)),
                rest: Vec::new(),
                offset: 0,
                limit: None,
                is_guessed: false,
            };
            (scan, scan_outline)
        }))
    }

    /// Describes a scan with `conditions`, which are split between the cores and the executor.
    pub(crate) fn scan_outline(
        &self,
        scan: &Scan,
        conditions: Vec<Expr>,
        wanted: &Wanted,
    ) -> Result<ScanOutline> {
        let (inside, rest, columns) = scan::split(scan, conditions, wanted);
        let read = Read::new(scan, inside, &columns, &self.environment)?;
        Ok(ScanOutline {
            asked: match read.source {
                ReadSource::Query(query) => Asked::Query(Box::new(query)),
                ReadSource::Get(get) => Asked::Keys(get),
            },
            rest,
            offset: 0,
            limit: None,
            is_guessed: false,
        })
    }
}

/// The scan that a chain of operators reads.
fn scan_below(rel: &Rel) -> Option<&Scan> {
    match rel {
        Rel::Scan(scan) => Some(scan),
        Rel::Filter { input, .. }
        | Rel::Project { input, .. }
        | Rel::Sort { input, .. }
        | Rel::Limit { input, .. }
        | Rel::Aggregate { input, .. } => scan_below(input),
        _ => None,
    }
}
