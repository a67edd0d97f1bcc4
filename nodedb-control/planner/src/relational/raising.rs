//! Which expressions and operators can raise a data error, such as a failed cast or a division by zero.
//!
//! The planner does not evaluate these for rows that the query excludes ([`super::guards`], [`super::late`]). Everything
//! counts as raising unless [`crate::failing`] lists it, so a missing entry only costs time. Limits of size and of the calendar are
//! ignored: this is not the test for security barriers, which is [`Expr::is_leakproof`].

use std::collections::BTreeSet;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateKind, JoinKind, Rel, Scan, Subquery, SubqueryKind};
use nodedb_types::DataType;

use super::graph::{Graph, any_scan};
use crate::failing::operation_raises;

/// Whether evaluating an expression, including its subqueries, can raise a data error.
pub(super) fn raises(e: &Expr) -> bool {
    e.any(node_raises)
}

/// Whether evaluating an expression on the rows of `rel` can raise a data error. The expression of an index cannot, because
/// it was computed for every row.
pub(super) fn raises_on(rel: &Rel, e: &Expr) -> bool {
    let stored = |part: &Expr| {
        let is_indexed = |scan: &Scan| scan.computed.iter().any(|(_, own)| own.is_equivalent(part));
        any_scan(rel, &is_indexed).then(|| Expr::Shared(part.data_type()))
    };
    raises(e) && raises(&e.clone().replace(&stored))
}

/// Whether the top node of an expression can raise a data error. Its operands are not considered.
pub(super) fn node_raises(e: &Expr) -> bool {
    match e {
        Expr::Subquery(subquery) => {
            subquery.kind == SubqueryKind::Scalar && !is_single_row(&subquery.rel)
                || tree_raises(&subquery.rel)
        }
        _ => operation_raises(e),
    }
}

/// Whether a subquery is an uncorrelated `IN`, `ANY` or `EXISTS` that can raise a data error. Its join reads it even if no
/// row needs it.
pub fn may_fail_unneeded(subquery: &Subquery) -> bool {
    subquery.kind != SubqueryKind::Scalar
        && tree_raises(&subquery.rel)
        && subquery.rel.outer_columns().is_empty()
}

/// Whether a relation is known to have at most one row.
fn is_single_row(rel: &Rel) -> bool {
    match rel {
        Rel::Project { input, .. } | Rel::Filter { input, .. } => is_single_row(input),
        Rel::Aggregate { keys, sets, .. } => keys.is_empty() && sets.is_none(),
        Rel::Values { rows, .. } => rows.len() <= 1,
        _ => false,
    }
}

/// Whether an operator can raise a data error. Its inputs are not considered.
pub(super) fn operator_raises(rel: &Rel) -> bool {
    raises_by_itself(rel) || rel.expressions().into_iter().any(raises)
}

/// Whether an operator can raise a data error although its expressions do not.
pub(super) fn raises_by_itself(rel: &Rel) -> bool {
    match rel {
        Rel::Join { kind, right, .. } => *kind == JoinKind::Single && !is_single_row(right),
        Rel::Expand { .. } | Rel::Series { .. } => {
            !rel.expressions().iter().all(|e| e.is_constant())
        }
        Rel::Aggregate { aggregates, .. } => aggregates.iter().any(|(_, call)| match call.kind {
            // A key may be NULL.
            AggregateKind::JsonObjectAgg | AggregateKind::JsonbObjectAgg => true,
            // Arrays may differ in their dimensions.
            AggregateKind::ArrayAgg => {
                let is_array = |e: &Expr| matches!(e.data_type(), DataType::Array(_));
                call.arguments.iter().any(is_array)
            }
            _ => false,
        }),
        _ => false,
    }
}

/// Whether an operator of a query tree can raise a data error. Shared subplans are not considered.
pub(super) fn tree_raises(rel: &Rel) -> bool {
    operator_raises(rel) || rel.inputs().into_iter().any(tree_raises)
}

/// Whether a query tree, or a shared subplan that it reads, can raise a data error.
pub(super) fn plan_raises(graph: &Graph, rel: &Rel) -> bool {
    let (mut seen, mut pending) = (BTreeSet::new(), vec![rel]);
    while let Some(rel) = pending.pop() {
        match rel {
            Rel::Shared { part, .. } if seen.insert(*part) => pending.push(&graph.parts[*part].rel),
            other if operator_raises(other) => return true,
            other => pending.extend(other.inputs()),
        }
    }
    false
}
