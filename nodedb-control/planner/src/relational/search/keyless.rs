//! Text searches of a union or a grouping whose query differs between the rows of a join.
//!
//! Such rows have no key by which [`super::joined`] could find them. So the searched side of the join computes the search
//! itself. That makes it a correlated query, which [`super::lateral`] runs for each row of the other side.

use std::collections::BTreeMap;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::search::deferred;
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_types::{Failure, Result};

use super::{is_repeatable_under_policies, is_within, project, reads};
use crate::relational::graph::{filter, for_subqueries, kept, one_row, substituted, visible};

/// Moves each search for which `has_key` is false into the side of the join that it searches. Returns whether there was
/// one. Fails with 0A000 if a search has no such join.
pub(super) fn correlate(rel: &mut Rel, has_key: &dyn Fn(ColumnId) -> bool) -> Result<bool> {
    let mut calls = BTreeMap::new();
    let Ok(()) = rel.map_expressions::<!>(&mut |e| {
        let Some((id, _)) = deferred(&e).filter(|(id, _)| !has_key(*id)) else {
            return Ok(e);
        };
        let result = Expr::column(id, e.data_type());
        calls.insert(id, e);
        Ok(result)
    });
    if calls.values().all(|call| place(rel, call, false)) {
        return Ok(!calls.is_empty());
    }
    let what = "this text search of a set operation or a grouping with a query that differs from row to row";
    Err(Failure::unsupported(what).with_hint("Search in a LATERAL subquery."))
}

/// Computes `call` below each join of its rows with its query. Returns whether there is such a join. `is_required` says
/// that an operator above `rel` discards the rows for which the call is not true.
fn place(rel: &mut Rel, call: &Expr, is_required: bool) -> bool {
    let Some((id, query)) = deferred(call) else {
        return false;
    };
    let result = Expr::column(id, call.data_type());
    let requires = |condition: &Expr| condition.clone().conjuncts().contains(&result);
    let is_required = match &*rel {
        Rel::Filter { predicate: on, .. }
        | Rel::Join {
            kind: JoinKind::Inner,
            on,
            ..
        } => is_required || requires(on),
        _ => false,
    };
    let mut is_placed = false;
    for_subqueries(rel, &mut |own| {
        is_placed |= place(&mut own.rel, call, false)
    });
    if let Rel::Join {
        kind,
        left,
        right,
        on,
    } = rel
    {
        let fits = |asking: &Rel, searched: &Rel| {
            is_within(query, &visible(asking))
                && reads(&result, &visible(searched))
                && is_repeatable_under_policies(searched)
        };
        let is_lateral = |left: &Rel, right: &Rel| {
            right
                .outer_columns()
                .iter()
                .any(|own| visible(left).contains(own))
        };
        if matches!(kind, JoinKind::Inner | JoinKind::Right)
            && fits(right, left)
            && !is_lateral(left, right)
        {
            std::mem::swap(left, right);
            if *kind == JoinKind::Right {
                *kind = JoinKind::Left;
            }
        }
        if matches!(kind, JoinKind::Inner | JoinKind::Left) && fits(left, right) {
            let rows = std::mem::replace(&mut **right, one_row());
            let shown = kept(&visible(&rows))
                .into_iter()
                .map(|(own, e)| (own, substituted(e, &[(id, call.clone())])));
            let terms = Vec::from_iter((is_required || requires(on)).then(|| call.clone()));
            **right = project(filter(rows, terms), shown.collect());
            return true;
        }
    }
    for input in rel.inputs_mut() {
        is_placed |= place(input, call, is_required);
    }
    is_placed
}
