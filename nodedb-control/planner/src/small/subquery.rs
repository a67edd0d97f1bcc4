//! Subqueries become steps that add a column, and run only for the rows that need their value.
//!
//! `IN`, `ANY` and `ALL` are expressed by `EXISTS`, so their comparison can reach an index of the subquery. A subquery in
//! a condition may also be read first, to give the keys by which the outer table is looked up.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Rel, Subquery, SubqueryKind};
use nodedb_types::{DataType, Value};

use super::term::{self, Ids, Term, free, ids, term, uses};
use super::{DEPTH_MAX, Demand, Planned, Planner};
use crate::plan::small::{Needs, Step, Subplan};

/// The planned subqueries of an expression, in the order of their evaluation.
type Lifted = Vec<Pending>;

struct Pending {
    step: Step,
    cost: f64,
    depth: usize,
}

fn is_null(e: &Expr) -> Expr {
    Expr::IsNull(Box::new(e.clone()))
}

fn is_not(e: &Expr, value: bool) -> Expr {
    Expr::Same(Box::new(e.clone()), Box::new(Expr::bool(value))).negate()
}

fn has_shared(e: &Expr) -> bool {
    e.any(|part| matches!(part, Expr::Shared(_)))
}

fn exists(rel: &Rel, predicate: Expr) -> Expr {
    let input = Box::new(rel.clone());
    Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Exists,
        rel: Rel::Filter { input, predicate },
        columns: Vec::new(),
        operand: None,
    }))
}

/// Rewrites `IN`, `ANY` or `ALL` with `EXISTS`. With `is_condition`, the result may be false instead of NULL.
fn quantified(subquery: &Subquery, is_condition: bool) -> Option<Expr> {
    let (rel, operand) = (&subquery.rel, subquery.operand.as_ref()?);
    if has_shared(operand) || !uses(operand).is_disjoint(&ids(rel)) {
        return None;
    }
    let (id, data_type) = subquery.columns.first()?;
    let value = Expr::column(*id, *data_type);
    let compare = |op| Expr::Compare(op, Box::new(operand.clone()), Box::new(value.clone()));
    let (deciding, is_all) = match subquery.kind {
        SubqueryKind::Any(op) => (compare(op), false),
        SubqueryKind::All(CompareOp::NotEq) => (compare(CompareOp::Eq), true),
        SubqueryKind::All(op) => (compare(op).negate(), true),
        _ => (compare(CompareOp::Eq), false),
    };
    let found = exists(rel, deciding);
    if is_condition && !is_all {
        return Some(found);
    }
    let unknown = Expr::Or(vec![
        Expr::And(vec![is_null(operand), exists(rel, Expr::bool(true))]),
        exists(rel, is_null(&value)),
    ]);
    let null = Expr::Constant(Value::Null, DataType::Bool);
    let any = Expr::Or(vec![found, Expr::And(vec![unknown, null])]);
    Some(if is_all { any.negate() } else { any })
}

/// Rewrites the `IN` and `ANY` subqueries of a condition for which NULL counts as false.
fn as_condition(e: &Expr) -> Option<Expr> {
    let all = |list: &[Expr]| list.iter().map(as_condition).collect::<Option<_>>();
    match e {
        Expr::Subquery(subquery) if subquery.operand.is_some() => quantified(subquery, true),
        Expr::And(list) => all(list).map(Expr::And),
        Expr::Or(list) => all(list).map(Expr::Or),
        other => Some(other.clone()),
    }
}

impl Planner<'_> {
    /// Applies conditions to the rows of a plan. Those with subqueries come last, one after another.
    pub(super) fn filter(&mut self, mut planned: Planned, terms: &[Term]) -> Option<Planned> {
        let plain = terms.iter().filter(|term| !term.has_subquery);
        let plain: Vec<Expr> = plain.map(|term| term.expr.clone()).collect();
        if !plain.is_empty() {
            planned = planned.then(Needs::Rows, Step::Filter(Expr::all(plain)));
        }
        for term in terms.iter().filter(|term| term.has_subquery) {
            let mut e = as_condition(&term.expr)?;
            planned = self
                .lift(planned, &mut e)?
                .then(Needs::Rows, Step::Filter(e));
        }
        Some(planned)
    }

    /// Replaces the subqueries of `e` by columns, and adds the steps that compute these columns to the plan.
    pub(super) fn lift(&mut self, mut planned: Planned, e: &mut Expr) -> Option<Planned> {
        let mut lifted = Lifted::new();
        *e = self.lifted(std::mem::replace(e, Expr::bool(true)), &[], &mut lifted)?;
        for Pending {
            mut step,
            cost,
            depth,
        } in lifted
        {
            if let Step::Subquery { plan, .. } = &mut step {
                super::consecutive::mark(&planned.node, &mut plan.node);
            }
            planned.startup += cost;
            planned.total += planned.rows * cost;
            planned.depth = planned.depth.max(depth);
            planned = planned.then(Needs::Rows, step);
        }
        (planned.depth <= DEPTH_MAX).then_some(planned)
    }

    /// The value of `e` matters only for rows that satisfy all of `guard`.
    fn lifted(&mut self, e: Expr, guard: &[Expr], lifted: &mut Lifted) -> Option<Expr> {
        if !e.has_subquery() {
            return Some(e);
        }
        guard.iter().try_for_each(|e| self.check_expression(e, 0))?;
        let mut guard = guard.to_vec();
        self.spend(8 * guard.len())?;
        let undecided: Option<fn(&Expr) -> Expr> = match e {
            Expr::Subquery(subquery) => return self.subquery(&subquery, guard, lifted),
            Expr::Case {
                branches,
                otherwise,
                data_type,
            } => {
                let mut done = Vec::new();
                for (condition, result) in branches {
                    let condition = self.lifted(condition, &guard, lifted)?;
                    guard.push(condition.clone());
                    let result = self.lifted(result, &guard, lifted)?;
                    guard.pop();
                    guard.push(is_not(&condition, true));
                    done.push((condition, result));
                }
                let otherwise = Box::new(self.lifted(*otherwise, &guard, lifted)?);
                return Some(Expr::Case {
                    branches: done,
                    otherwise,
                    data_type,
                });
            }
            Expr::And(_) => Some(|e| is_not(e, false)),
            Expr::Or(_) => Some(|e| is_not(e, true)),
            Expr::Coalesce(..) => Some(is_null),
            _ => None,
        };
        let done = e.map_children::<()>(&mut |child| {
            let child = self.lifted(child, &guard, lifted).ok_or(())?;
            guard.extend(undecided.map(|test| test(&child)));
            Ok(child)
        });
        done.ok()
    }

    fn subquery(
        &mut self,
        subquery: &Subquery,
        mut guard: Vec<Expr>,
        lifted: &mut Lifted,
    ) -> Option<Expr> {
        let (value, goal) = match subquery.kind {
            SubqueryKind::Scalar => (Some(subquery.columns.first()?.0), None),
            SubqueryKind::Exists => (None, Some(1.0)),
            _ => return self.lifted(quantified(subquery, false)?, &guard, lifted),
        };
        let demand = Demand {
            goal,
            ..Demand::of(Ids::from_iter(value))
        };
        let planned = self.rel(&subquery.rel, demand)?;
        let column = self.fresh();
        guard.retain(|e| !has_shared(e));
        lifted.push(Pending {
            cost: planned.cost(goal.or(Some(2.0))),
            depth: planned.depth,
            step: Step::Subquery {
                column,
                plan: Subplan {
                    node: Box::new(planned.node),
                    uses: free(&subquery.rel).into_iter().collect(),
                },
                value,
                guard: (!guard.is_empty()).then(|| Expr::all(guard)),
            },
        });
        Some(Expr::column(column, subquery.data_type()))
    }

    /// Replaces the scalar subqueries in `terms` that use none of the columns `own`, so that an index can use their
    /// values. Returns the plan of one row with these values.
    pub(super) fn lift_known(&mut self, terms: &mut [Term], own: &Ids) -> Option<Planned> {
        let mut first = Some(Planned::one_row());
        for slot in terms.iter_mut().filter(|term| term.has_subquery) {
            let done = slot.expr.clone().transform::<()>(&mut |mut e| {
                let is_scalar = matches!(&e, Expr::Subquery(s) if s.kind == SubqueryKind::Scalar);
                if is_scalar && uses(&e).is_disjoint(own) {
                    first = self.lift(first.take().ok_or(())?, &mut e);
                }
                Ok(e)
            });
            *slot = term(done.ok()?);
        }
        first
    }

    /// Turns a semi-join around. `condition` must be an `IN` or `EXISTS` that refers to the columns `own` only through
    /// equalities. Returns the plan of the subquery's distinct keys, and the equalities with these keys.
    pub(super) fn driver(&mut self, condition: &Expr, own: &Ids) -> Option<(Planned, Vec<Term>)> {
        let Expr::Subquery(subquery) = as_condition(condition)? else {
            return None;
        };
        let mut rel = (subquery.kind == SubqueryKind::Exists).then_some(&subquery.rel)?;
        let (input, predicate) = loop {
            rel = match rel {
                Rel::Project { input, .. } => input,
                Rel::Limit {
                    input,
                    limit: Some(Expr::Constant(Value::Int8(1..), _)),
                    offset: None,
                } => input,
                Rel::Filter { input, predicate } => break (input, predicate),
                _ => return None,
            };
        };
        let inner = ids(input);
        if !free(input).is_disjoint(own) || !inner.is_disjoint(own) {
            return None;
        }
        let (mut demand, mut links) = (Demand::default(), Vec::new());
        let mut keys: Vec<(ColumnId, Expr)> = Vec::new();
        for part in term::terms(predicate) {
            if part.uses.is_disjoint(own) {
                demand.terms.push(part);
                continue;
            }
            let (key, id) = (term::equality(&part.expr, &inner)?, self.fresh());
            term::add_uses(&key.inner, &mut demand.columns);
            links.push(term(term::equal(
                key.outer,
                Expr::column(id, key.inner.data_type()),
            )));
            keys.push((id, key.inner));
        }
        let distinct = Step::Distinct(keys.iter().map(|(_, e)| e.clone()).collect());
        let planned = self.rel(input, demand)?.then(Needs::Rows, distinct);
        Some((planned.then(Needs::Rows, Step::Project(keys)), links))
    }
}
