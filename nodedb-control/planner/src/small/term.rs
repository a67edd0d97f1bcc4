//! Conditions and sort keys, the columns that they use, and how they pass through a projection.

use std::collections::BTreeSet;
use std::rc::Rc;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{Rel, SortKey};
use nodedb_types::{DataType, Value};

use super::{Demand, Planner};
use crate::plan::small::Equality;
use crate::relational::visible;

pub(super) type Ids = BTreeSet<ColumnId>;
pub(super) type Term = Rc<Condition>;

/// One conjunct of a condition. NULL counts as false.
pub(super) struct Condition {
    pub expr: Expr,
    pub uses: Ids,
    pub has_subquery: bool,
}

pub(super) fn term(expr: Expr) -> Term {
    Rc::new(Condition {
        uses: uses(&expr),
        has_subquery: expr.has_subquery(),
        expr,
    })
}

pub(super) fn terms(condition: &Expr) -> Vec<Term> {
    let all = simplified(condition.clone()).conjuncts();
    all.into_iter().map(term).collect()
}

/// Removes the parts of a condition that are never true. The result may be false where the condition is NULL.
pub(super) fn simplified(e: Expr) -> Expr {
    let is_null = |e: &Expr| e.constant().is_some_and(Value::is_null);
    match e {
        Expr::And(all) => {
            let all: Vec<Expr> = all.into_iter().map(simplified).collect();
            if all.iter().any(is_false) {
                Expr::bool(false)
            } else {
                Expr::And(all)
            }
        }
        Expr::Or(any) => {
            let any = any.into_iter().map(simplified);
            let mut any: Vec<Expr> = any.filter(|e| !is_false(e)).collect();
            match any.len() {
                0 | 1 => any.pop().unwrap_or(Expr::bool(false)),
                _ => Expr::Or(any),
            }
        }
        Expr::Compare(..) if e.children().any(is_null) => Expr::bool(false),
        Expr::Call { function, .. } if function.strict && e.children().any(is_null) => {
            Expr::bool(false)
        }
        Expr::Constant(Value::Null, _) => Expr::bool(false),
        other => other,
    }
}

pub(super) fn is_false(e: &Expr) -> bool {
    e.constant() == Some(&Value::Bool(false))
}

pub(super) fn ids(rel: &Rel) -> Ids {
    visible(rel).into_iter().map(|(id, _)| id).collect()
}

pub(super) fn uses(e: &Expr) -> Ids {
    let mut all = Ids::new();
    add_uses(e, &mut all);
    all
}

/// Adds the columns that an expression refers to, including the outer references of its subqueries.
pub(super) fn add_uses(e: &Expr, all: &mut Ids) {
    e.visit(&mut |part| match part {
        Expr::Column { id, .. } => all.extend([*id]),
        Expr::Subquery(subquery) => all.extend(free(&subquery.rel)),
        _ => {}
    });
}

/// Returns the columns that a relation uses but does not produce.
pub(super) fn free(rel: &Rel) -> Ids {
    let inputs = rel.inputs();
    let mut all: Ids = inputs.iter().flat_map(|input| free(input)).collect();
    for e in rel.expressions() {
        add_uses(e, &mut all);
    }
    for (id, _) in inputs.into_iter().flat_map(visible) {
        all.remove(&id);
    }
    all
}

/// Whether an expression has one value for all rows of an operator with the columns `own`.
pub(super) fn is_known(e: &Expr, own: &Ids) -> bool {
    !e.any(|part| match part {
        Expr::Column { id, .. } => own.contains(id),
        other => matches!(other, Expr::Subquery(_) | Expr::Shared(_)),
    })
}

/// Whether an expression is leakproof for all values of its parameters. Even a part without columns must not fail,
/// because a hidden row may decide whether it is evaluated.
pub(super) fn is_leakproof(e: &Expr) -> bool {
    let is_safe_array = |array: &Expr| match array {
        // `ARRAY(SELECT …)` is bound as the subquery's array, or else an empty one.
        Expr::Coalesce(list, _) => list.iter().all(is_leakproof),
        other => is_leakproof(other),
    };
    let filled = |part: &Expr| match part {
        // An interval can be too long for a batch.
        Expr::Parameter(_, of) if of.element_or_self() == DataType::Interval => None,
        Expr::Parameter(_, data_type) => Some(Expr::column(ColumnId(0), *data_type)),
        Expr::InArray(operand, array) if is_safe_array(array) => {
            Some(Expr::InList(operand.clone(), Vec::new()))
        }
        _ => None,
    };
    e.clone().replace(&filled).is_leakproof()
}

pub(super) fn equal(left: Expr, right: Expr) -> Expr {
    Expr::Compare(CompareOp::Eq, Box::new(left), Box::new(right))
}

/// Returns the sides of an equality between an expression over only the columns `own` and a known value.
pub(super) fn sides<'e>(e: &'e Expr, own: &Ids) -> Option<(&'e Expr, &'e Expr)> {
    let Expr::Compare(CompareOp::Eq, l, r) = e else {
        return None;
    };
    let (inner, outer) = if is_known(l, own) { (r, l) } else { (l, r) };
    let is_split = is_known(outer, own) && !is_known(inner, own) && !inner.has_subquery();
    (is_split && uses(inner).is_subset(own)).then_some((inner, outer))
}

/// Like [`sides`], for an equality with the outer row whose sides can be matched by hashing.
pub(super) fn equality(e: &Expr, own: &Ids) -> Option<Equality> {
    let (inner, outer) = sides(e, own)?;
    let is_one_type = match (inner.data_type(), outer.data_type()) {
        (DataType::Text(_), DataType::Text(_)) => true,
        // Equal vectors can differ in the sign of a zero.
        (one, other) => one == other && !one.is_dense_vector(),
    };
    (is_one_type && !uses(outer).is_empty()).then(|| Equality {
        inner: inner.clone(),
        outer: outer.clone(),
    })
}

pub(super) fn sort_key(expr: Expr, descending: bool) -> SortKey {
    SortKey {
        expr,
        descending,
        nulls_first: descending,
    }
}

/// Counts the leading keys that two orders share.
pub(super) fn common_prefix(one: &[SortKey], other: &[SortKey]) -> usize {
    let is_same = |(a, b): &(&SortKey, &SortKey)| {
        (a.descending, a.nulls_first) == (b.descending, b.nulls_first) && a.expr == b.expr
    };
    one.iter().zip(other).take_while(is_same).count()
}

/// Returns the leading keys of an order that use none of the columns `others`.
pub(super) fn keys_without(order: &[SortKey], others: &Ids) -> Vec<SortKey> {
    let own = order
        .iter()
        .take_while(|key| uses(&key.expr).is_disjoint(others));
    own.cloned().collect()
}

impl Planner<'_> {
    /// Translates a demand on an operator that computes `definitions` from `input` into a demand on `input`. The
    /// operator's columns `opaque` have no definition. Also returns the terms that must stay above the operator.
    pub(super) fn translate(
        &mut self,
        demand: &Demand,
        definitions: &[(ColumnId, Expr)],
        mut opaque: Ids,
        input: &Rel,
    ) -> Option<(Demand, Vec<Term>)> {
        let mut below = Demand {
            goal: demand.goal,
            ..Demand::default()
        };
        if demand.terms.is_empty() && demand.order.is_empty() {
            return Some((below, Vec::new()));
        }
        // Copies of a relation share their ids, so a column of the input could capture a reference to the outer row.
        opaque.extend(ids(input));
        for (id, e) in definitions {
            if e.has_subquery() {
                opaque.insert(*id);
            } else {
                opaque.remove(id);
            };
        }
        let mut above = Vec::new();
        for own in &demand.terms {
            if own.uses.is_disjoint(&opaque) {
                below
                    .terms
                    .extend(terms(&self.inlined(&own.expr, definitions)?))
            } else {
                above.push(own.clone())
            }
        }
        for key in keys_without(&demand.order, &opaque) {
            let expr = self.inlined(&key.expr, definitions)?;
            below.order.push(SortKey { expr, ..key });
        }
        Some((below, above))
    }

    /// Replaces columns by their definitions, also inside subqueries.
    fn inlined(&mut self, e: &Expr, definitions: &[(ColumnId, Expr)]) -> Option<Expr> {
        self.check_expression(e, 0)?;
        let mut defined = |e: Expr| -> Result<Expr, ()> {
            let Expr::Column { id, .. } = e else {
                return Ok(e);
            };
            let Some((_, definition)) = definitions.iter().find(|(own, _)| *own == id) else {
                return Ok(e);
            };
            self.check_expression(definition, 0).ok_or(())?;
            Ok(definition.clone())
        };
        let done = e.clone().transform::<()>(&mut |part| {
            let Expr::Subquery(mut subquery) = part else {
                return defined(part);
            };
            let outer = free(&subquery.rel);
            subquery.rel.map_expressions::<()>(&mut |e| match e {
                Expr::Column { id, .. } if outer.contains(&id) => defined(e),
                other => Ok(other),
            })?;
            Ok(Expr::Subquery(subquery))
        });
        done.ok()
    }
}
