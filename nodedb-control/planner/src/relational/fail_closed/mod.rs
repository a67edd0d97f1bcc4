//! Rewrites a condition that hides rows, so that it rejects a row instead of failing (S1).
//!
//! A client's leakproof conditions run before a row policy, so that indexes can answer them. An error of the policy would
//! therefore show that a hidden row satisfies those conditions. After the rewrite, a part that fails is unknown, as NULL is
//! in SQL's three-valued logic. So a failure never grants access.
//!
//! | the part that can fail is | it becomes |
//! |---|---|
//! | an operand of a comparison, `AND`, `OR` or `NOT` | `try(operand)`, so that indexes answer the rest |
//! | a condition in `EXISTS` or `IN`, where fewer rows grant less | rewritten in its place |
//! | a scalar subquery that may have several rows | an aggregate that is NULL for several rows |
//! | an uncorrelated subquery | a scalar subquery inside `try`, which is evaluated once |
//! | the same for all rows of another correlated subquery | `try(part)`, and one more condition that it succeeds |
//! | anything else | `try(whole term)`, which [`super::search`] runs as a subplan if it has a subquery |
//!
//! Decision 0074 has the reasons.

mod analysis;

use std::sync::Arc;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::caught::REDACTED;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::search::is_distance;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, JoinKind, OnError, Rel, SetCallKind, SetKind, Subquery,
    SubqueryKind,
};
use nodedb_expr::routine::{CallOrigin, Callee};
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Value, key};

use super::graph::{any_scan, for_subqueries, one_row};
use analysis::{can_fail, has_one_row, is_fixed, node_can_fail, tree_can_fail};

pub(crate) use analysis::{needs_subplan, reads_safe_columns};

/// Rewrites conditions that hide rows. Its function returns column ids that the statement does not use yet.
pub struct FailClosed<'a>(pub &'a mut dyn FnMut() -> ColumnId);

fn take(slot: &mut Expr) -> Expr {
    std::mem::replace(slot, Expr::bool(true))
}

impl FailClosed<'_> {
    /// Returns a condition that cannot fail. It is true where `e` is true whatever the values of its failing parts.
    pub fn condition(&mut self, e: Expr) -> Expr {
        match e {
            e if !can_fail(&e) => e,
            Expr::And(terms) => Expr::And(self.conditions(terms)),
            Expr::Or(terms) => Expr::Or(self.conditions(terms)),
            Expr::Case {
                mut branches,
                otherwise,
                data_type,
            } if !branches.iter().any(|(test, _)| can_fail(test)) => {
                for (_, result) in &mut branches {
                    *result = self.condition(take(result));
                }
                Expr::Case {
                    branches,
                    otherwise: Box::new(self.condition(*otherwise)),
                    data_type,
                }
            }
            e => self.search(&e).unwrap_or_else(|| self.term(e)),
        }
    }

    fn conditions(&mut self, terms: Vec<Expr>) -> Vec<Expr> {
        terms.into_iter().map(|e| self.condition(e)).collect()
    }

    /// Rewrites the conditions of a view's query. Returns false if the query can still fail for a row that it leaves out.
    /// The caller must then keep the statement's conditions out of it. In any case its errors quote no values.
    pub fn view(&mut self, rel: &mut Rel) -> bool {
        let is_safe = self.shown_rows(rel);
        redact(rel);
        mark_calls(rel, CallOrigin::View);
        is_safe
    }

    /// Rewrites a column of a view that a statement writes through, as [`FailClosed::view`] does for a read.
    pub fn view_column(&mut self, e: Expr) -> Expr {
        let mut rel = Rel::Project {
            input: Box::new(one_row()),
            expressions: vec![((self.0)(), e)],
        };
        redact(&mut rel);
        mark_calls(&mut rel, CallOrigin::View);
        let slot = rel.expressions_mut().into_iter().next();
        take(slot.expect("the projection has one expression"))
    }

    fn shown_rows(&mut self, rel: &mut Rel) -> bool {
        match rel {
            // No condition passes a fusion or a facet.
            _ if any_scan(rel, &|scan| scan.hints.is_copied) => true,
            // These compute only with the rows that the view shows, because of `reads_safe_columns`.
            Rel::Project { input, .. }
            | Rel::Sort { input, .. }
            | Rel::Distinct {
                input, on: None, ..
            } => self.shown_rows(input),
            Rel::SetOperation {
                kind: SetKind::Union,
                left,
                right,
                ..
            } => self.shown_rows(left) & self.shown_rows(right),
            // So do these. But without a row that fails they would return other rows, and not just fewer.
            Rel::Aggregate { input, .. } | Rel::Window { input, .. } => !tree_can_fail(input),
            _ => {
                self.rows(rel);
                !tree_can_fail(rel)
            }
        }
    }

    /// Rewrites the conditions of a query whose failure can only remove rows from its result.
    fn rows(&mut self, rel: &mut Rel) {
        match rel {
            Rel::Scan(scan) => scan.allowed = scan.allowed.take().map(|e| self.condition(e)),
            Rel::Filter { input, predicate } => {
                *predicate = self.condition(take(predicate));
                self.rows(input);
            }
            Rel::Join {
                kind: JoinKind::Inner | JoinKind::Semi,
                left,
                right,
                on,
            } => {
                *on = self.condition(take(on));
                self.rows(left);
                self.rows(right);
            }
            Rel::Join {
                kind: JoinKind::Left,
                left: preserved,
                ..
            }
            | Rel::Join {
                kind: JoinKind::Right,
                right: preserved,
                ..
            } => self.rows(preserved),
            Rel::Limit { .. } if !rel.is_barrier() => {}
            Rel::Limit { .. }
            | Rel::Project { .. }
            | Rel::Sort { .. }
            | Rel::Distinct { on: None, .. }
            | Rel::SetOperation {
                kind: SetKind::Union,
                ..
            } => rel.inputs_mut().into_iter().for_each(|own| self.rows(own)),
            _ => {}
        }
    }

    /// Like [`FailClosed::rows`], and a value of the select list that fails becomes NULL. Returns `None` if the query can
    /// still fail.
    fn query(&mut self, subquery: &Subquery) -> Option<Rel> {
        let mut rel = subquery.rel.clone();
        let top = match &mut rel {
            Rel::Limit {
                input,
                offset: None,
                ..
            } if subquery.kind == SubqueryKind::Exists => input,
            other => other,
        };
        self.rows(top);
        if let Rel::Project { expressions, .. } = top {
            for (_, e) in expressions {
                *e = self.value(take(e));
            }
        }
        (!tree_can_fail(&rel)).then_some(rel)
    }

    /// Rewrites `EXISTS`, `IN` or `ANY` as a term of a condition. It stays a subquery, so it can become a semi join.
    fn search(&mut self, e: &Expr) -> Option<Expr> {
        match e {
            Expr::Subquery(own)
                if !matches!(own.kind, SubqueryKind::Scalar | SubqueryKind::All(_)) =>
            {
                Some(Expr::Subquery(Box::new(Subquery {
                    kind: own.kind,
                    rel: self.query(own)?,
                    columns: own.columns.clone(),
                    operand: own.operand.clone().map(|e| self.value(e)),
                })))
            }
            _ => None,
        }
    }

    /// Rewrites any other term of a condition.
    fn term(&mut self, e: Expr) -> Expr {
        let plain = self.value(e.clone());
        if !plain.any(needs_subplan) {
            return plain;
        }
        let mut succeeded = Vec::new();
        let rest = self.without_fixed_parts(e, &mut succeeded);
        let rest = self.value(rest);
        if rest.any(needs_subplan) {
            plain
        } else {
            Expr::all([succeeded, vec![rest]].concat())
        }
    }

    /// Makes the parts of `e` that are the same for all rows NULL if they fail, also in its subqueries. `succeeded` gets a
    /// condition for each, which is true if the part does not fail.
    fn without_fixed_parts(&mut self, e: Expr, succeeded: &mut Vec<Expr>) -> Expr {
        if !can_fail(&e) {
            return e;
        }
        if is_fixed(&e) {
            let outcome = self.whole(Expr::IsNull(Box::new(e.clone())));
            succeeded.push(Expr::IsNull(Box::new(outcome)).negate());
            return self.whole(e);
        }
        // A part that a guard keeps from being evaluated need not succeed.
        let has_guard = match &e {
            Expr::And(terms) | Expr::Or(terms) => terms.iter().any(is_fixed),
            other => matches!(other, Expr::Case { .. } | Expr::Coalesce(..)),
        };
        if has_guard {
            return e;
        }
        let Ok(mut e) =
            e.map_children::<!>(&mut |own| Ok(self.without_fixed_parts(own, succeeded)));
        if let Expr::Subquery(subquery) = &mut e {
            let mut pending = vec![&mut subquery.rel];
            while let Some(rel) = pending.pop() {
                for slot in rel.expressions_mut() {
                    *slot = self.without_fixed_parts(take(slot), succeeded);
                }
                if let Rel::Scan(scan) = rel
                    && let Some(allowed) = &mut scan.allowed
                {
                    *allowed = self.without_fixed_parts(take(allowed), &mut Vec::new());
                }
                pending.extend(rel.inputs_mut());
            }
        }
        e
    }

    /// Returns an expression that has the value of `e`, or NULL if that is unknown because a part fails.
    fn value(&mut self, e: Expr) -> Expr {
        let passes_null = match &e {
            _ if !can_fail(&e) => return e,
            _ if is_fixed(&e) => false,
            Expr::Subquery(own) => {
                let found = match own.kind {
                    SubqueryKind::Scalar => self.scalar(own),
                    _ => self.in_array(own),
                };
                return found.unwrap_or_else(|| self.whole(e));
            }
            Expr::Compare(..) | Expr::And(_) | Expr::Or(_) | Expr::Not(_) => true,
            Expr::InList(..) | Expr::InSet(..) | Expr::InArray(..) => true,
            // An expression of columns stays whole, because an index may have it.
            Expr::Call { function, .. } => {
                function.strict
                    && !node_can_fail(&e)
                    && e.children().all(|own| !can_fail(own) || is_fixed(own))
            }
            Expr::Cast { operand, .. } => !node_can_fail(&e) && operand.has_subquery(),
            _ => false,
        };
        if !passes_null {
            return self.whole(e);
        }
        let Ok(e) = e.map_children::<!>(&mut |own| Ok(self.value(own)));
        e
    }

    /// Rewrites a correlated scalar subquery, so that it is NULL if it fails or has several rows.
    fn scalar(&mut self, subquery: &Subquery) -> Option<Expr> {
        let (rel, &(id, data_type)) = (self.query(subquery)?, subquery.columns.first()?);
        if has_one_row(&rel) {
            return Some(scalar(rel, id, data_type));
        }
        // A row that fails could have been a second one.
        if tree_can_fail(&subquery.rel) {
            return None;
        }
        let any_time = Expr::Constant(Value::TimestampTz(0), DataType::TimestampTz);
        let arguments = vec![Expr::column(id, data_type), any_time];
        let (count, first) = ((self.0)(), (self.0)());
        let counted = Rel::Aggregate {
            input: Box::new(rel),
            keys: Vec::new(),
            sets: None,
            aggregates: vec![
                (
                    count,
                    aggregate(AggregateKind::CountStar, Vec::new(), DataType::Int8),
                ),
                (first, aggregate(AggregateKind::First, arguments, data_type)),
            ],
        };
        let is_single = Expr::Compare(
            CompareOp::Eq,
            Box::new(Expr::column(count, DataType::Int8)),
            Box::new(Expr::Constant(Value::Int8(1), DataType::Int8)),
        );
        let only = Expr::Case {
            branches: vec![(is_single, Expr::column(first, data_type))],
            otherwise: Box::new(Expr::Constant(Value::Null, data_type)),
            data_type,
        };
        Some(self.selected(counted, only))
    }

    /// Turns `x IN (uncorrelated subquery)` into `x = ANY (try(ARRAY(subquery)))`.
    fn in_array(&mut self, subquery: &Subquery) -> Option<Expr> {
        let (operand, &(id, data_type)) = (subquery.operand.as_ref()?, subquery.columns.first()?);
        let is_in = matches!(
            subquery.kind,
            SubqueryKind::In | SubqueryKind::Any(CompareOp::Eq)
        );
        if !is_in || operand.data_type() != data_type || !key::is_key_type(&data_type) {
            return None;
        }
        let element = Element::of(data_type)?;
        let (returns, all) = (DataType::Array(element), (self.0)());
        let arguments = vec![Expr::column(id, data_type)];
        let collected = Rel::Aggregate {
            input: Box::new(subquery.rel.clone()),
            keys: Vec::new(),
            sets: None,
            aggregates: vec![(all, aggregate(AggregateKind::ArrayAgg, arguments, returns))],
        };
        let empty = Expr::Constant(Value::Array(Array::new(element, &[]).ok()?), returns);
        let array = Expr::Coalesce(vec![Expr::column(all, returns), empty], returns);
        let array = Some(self.selected(collected, array)).filter(is_fixed)?;
        let operand = self.value(operand.clone());
        Some(Expr::InArray(Box::new(operand), Box::new(tried(array))))
    }

    /// Returns `try(e)`. An uncorrelated `EXISTS` or `IN` gets a scalar subquery around it, so that it is evaluated first.
    fn whole(&mut self, e: Expr) -> Expr {
        let is_search =
            |part: &Expr| matches!(part, Expr::Subquery(own) if own.kind != SubqueryKind::Scalar);
        if is_fixed(&e) && e.any(is_search) {
            tried(self.selected(one_row(), e))
        } else {
            tried(e)
        }
    }

    /// Returns the scalar subquery that computes `e` from the only row of `input`.
    fn selected(&mut self, input: Rel, e: Expr) -> Expr {
        let (id, data_type) = ((self.0)(), e.data_type());
        let rel = Rel::Project {
            input: Box::new(input),
            expressions: vec![(id, e)],
        };
        scalar(rel, id, data_type)
    }
}

/// Whether the top node of an expression reads what a restricted session cannot read itself.
fn may_be_hidden(e: &Expr) -> bool {
    match e {
        Expr::Subquery(_) | Expr::Routine { .. } | Expr::Access { .. } => true,
        Expr::Call { function, .. } => function.name == "current_setting",
        _ => false,
    }
}

fn has_any_srid(e: &Expr) -> bool {
    matches!(e, Expr::Column { data_type: DataType::Geometry(of), .. } if of.is_none_or(|own| own.srid() == 0))
}

/// Keeps the errors of a query from quoting the values of its rows.
fn redact(rel: &mut Rel) {
    let redacted = |part: &Expr| match part {
        _ if !can_fail(part) || is_fixed(part) && !part.any(may_be_hidden) => Some(part.clone()),
        // A subquery is redacted in its place, and a routine by the session.
        Expr::Subquery(_) | Expr::Routine { .. } => None,
        // An index can rank by a distance, whose errors quote only what its columns declare.
        _ if !node_can_fail(part) || is_distance(part) && !part.any(has_any_srid) => None,
        _ => Some(Expr::Call {
            function: &REDACTED,
            arguments: vec![part.clone()],
            returns: part.data_type(),
        }),
    };
    for slot in rel.expressions_mut() {
        *slot = take(slot).replace(&redacted);
    }
    match rel {
        Rel::Scan(scan) => scan.allowed = scan.allowed.take().map(|e| e.replace(&redacted)),
        Rel::Expand { calls, .. } => {
            for (_, call) in calls {
                if let SetCallKind::Function(function) = call.kind {
                    call.kind = SetCallKind::Redacted(function);
                }
            }
        }
        _ => {}
    }
    for_subqueries(rel, &mut |own| redact(&mut own.rel));
    rel.inputs_mut().into_iter().for_each(redact);
}

fn scalar(rel: Rel, id: ColumnId, data_type: DataType) -> Expr {
    Expr::Subquery(Box::new(Subquery {
        kind: SubqueryKind::Scalar,
        rel,
        columns: vec![(id, data_type)],
        operand: None,
    }))
}

fn aggregate(kind: AggregateKind, arguments: Vec<Expr>, returns: DataType) -> AggregateCall {
    AggregateCall {
        kind,
        arguments,
        distinct: false,
        filter: None,
        order: Vec::new(),
        returns,
        on_error: OnError::Fail,
    }
}

/// Returns `try(e)`, and marks the calls of routines in it, so that the session undoes one that fails.
fn tried(e: Expr) -> Expr {
    marked(e, CallOrigin::HidingCondition).into_try()
}

fn mark(callee: &mut Arc<Callee>, origin: CallOrigin) {
    if ![origin, CallOrigin::HidingCondition].contains(&callee.origin) {
        *callee = Arc::new(Callee {
            origin,
            compiled: callee.compiled.shared(),
            ..Callee::clone(callee)
        });
    }
}

/// Gives `origin` to the calls of routines in a query and its subqueries.
fn mark_calls(rel: &mut Rel, origin: CallOrigin) {
    if let Rel::Expand { calls, .. } = rel {
        for (_, call) in calls {
            if let SetCallKind::Routine(callee) = &mut call.kind {
                mark(callee, origin);
            }
        }
    }
    for slot in rel.expressions_mut() {
        *slot = marked(take(slot), origin);
    }
    for input in rel.inputs_mut() {
        mark_calls(input, origin);
    }
}

fn marked(e: Expr, origin: CallOrigin) -> Expr {
    let Ok(e) = e.transform::<!>(&mut |mut part| {
        match &mut part {
            Expr::Routine { callee, .. } => mark(callee, origin),
            Expr::Subquery(own) => mark_calls(&mut own.rel, origin),
            _ => {}
        }
        Ok(part)
    });
    e
}
