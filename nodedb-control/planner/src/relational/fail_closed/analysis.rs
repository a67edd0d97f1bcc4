//! Which parts of a bound condition can fail for one row and not for another.
//!
//! This refines [`super::super::raising`], which looks at plans whose constants are folded already.

use std::collections::BTreeSet;

use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::search::deferred;
use nodedb_expr::rel::{
    AggregateCall, AggregateKind, JoinKind, Rel, Scan, SetCallKind, SubqueryKind, WindowKind,
};
use nodedb_expr::volatility::Volatility;
use nodedb_types::{DataType, Value};

use crate::failing::{catches, fails_at_limits};
use crate::relational::graph::visible;
use crate::relational::raising::{node_raises, raises_by_itself};
use crate::relational::search::columns_used;

/// Whether evaluating an expression can fail, other than inside `try`.
pub(super) fn can_fail(e: &Expr) -> bool {
    !catches(e) && (node_can_fail(e) || e.children().any(can_fail))
}

/// Whether the top node of an expression can fail. Its operands are not considered.
pub(super) fn node_can_fail(e: &Expr) -> bool {
    match e {
        _ if fails_at_limits(e) => true,
        // Such a call is evaluated before any row is read.
        Expr::Call { function, .. } if function.volatility == Volatility::Stable => false,
        Expr::Subquery(own) => {
            own.kind == SubqueryKind::Scalar && !has_one_row(&own.rel) || tree_can_fail(&own.rel)
        }
        _ => deferred(e).is_none() && node_raises(e),
    }
}

pub(super) fn tree_can_fail(rel: &Rel) -> bool {
    let by_itself = match rel {
        Rel::Expand { calls, .. } => !calls.iter().all(|(_, call)| match call.kind {
            SetCallKind::Function(function) | SetCallKind::Redacted(function) => {
                function.name == "unnest"
            }
            SetCallKind::Ordinality => true,
            _ => false,
        }),
        Rel::Aggregate { aggregates, .. } => {
            raises_by_itself(rel) || !aggregates.iter().all(|(_, call)| is_total(call))
        }
        Rel::Window { calls, .. } => !calls.iter().all(|(_, call)| {
            use WindowKind::{DenseRank, Rank, RowNumber};
            matches!(call.kind, RowNumber | Rank | DenseRank)
        }),
        // A negative count fails.
        Rel::Limit { .. } => !rel.expressions().iter().all(|e| e.is_constant()),
        Rel::Algorithm { .. } => true,
        other => raises_by_itself(other),
    };
    by_itself
        || rel.expressions().into_iter().any(can_fail)
        || rel.inputs().into_iter().any(tree_can_fail)
}

/// Whether an aggregate has a result for all values.
fn is_total(call: &AggregateCall) -> bool {
    use AggregateKind as K;
    let is_exact =
        |e: &Expr| is_integer(e.data_type()) || matches!(e.data_type(), DataType::Numeric(Some(_)));
    match call.kind {
        K::CountStar | K::Count | K::Min | K::Max | K::BoolAnd | K::BoolOr | K::First | K::Last => {
            true
        }
        K::StringAgg | K::ArrayAgg | K::JsonAgg | K::JsonbAgg => true,
        K::Sum | K::Avg => call.arguments.iter().all(is_exact),
        _ => false,
    }
}

/// Whether an expression of the columns of `rel` may move into it, if `rel` is below a security barrier. It may not if it
/// reads a column whose computation can fail, because that would then be computed for hidden rows too.
pub(crate) fn reads_safe_columns(rel: &Rel, e: &Expr) -> bool {
    !any_can_fail(rel, &e.columns().into_iter().map(|(id, _)| id).collect())
}

fn any_can_fail(rel: &Rel, ids: &BTreeSet<ColumnId>) -> bool {
    match rel {
        _ if ids.is_empty() => false,
        Rel::Project { input, expressions }
        | Rel::Aggregate {
            input,
            keys: expressions,
            ..
        } => {
            let own = || expressions.iter().filter(|(id, _)| ids.contains(id));
            let below = own().flat_map(|(_, e)| e.columns()).map(|(id, _)| id);
            own().any(|(_, e)| can_fail(e)) || any_can_fail(input, &below.collect())
        }
        Rel::SetOperation { columns, .. } => rel.inputs().into_iter().any(|input| {
            let pairs = columns.iter().zip(input.columns());
            let below = pairs.filter_map(|((id, _), (own, _))| ids.contains(id).then_some(own));
            any_can_fail(input, &below.collect())
        }),
        _ => rel.inputs().into_iter().any(|own| any_can_fail(own, ids)),
    }
}

/// Whether an expression has one value for a whole statement.
pub(super) fn is_fixed(e: &Expr) -> bool {
    !e.is_volatile() && !e.any(|part| matches!(part, Expr::Shared(_))) && columns_used(e).is_empty()
}

/// Whether `e` is `try` of an expression with a subquery that cannot be evaluated ahead. A join cannot catch its error.
pub(crate) fn needs_subplan(e: &Expr) -> bool {
    let is_joined = |part: &Expr| matches!(part, Expr::Subquery(own) if own.kind != SubqueryKind::Scalar || !columns_used(part).is_empty());
    e.tried().is_some_and(|inner| inner.any(is_joined))
}

/// Whether a query has at most one row for each outer row.
pub(super) fn has_one_row(rel: &Rel) -> bool {
    is_unique(rel, &[], &[])
}

/// `terms` hold for the rows of `rel`. The columns `open` can still have several values.
fn is_unique(rel: &Rel, terms: &[Expr], open: &[ColumnId]) -> bool {
    let with = |more: &Expr| [terms, &more.clone().conjuncts()].concat();
    match rel {
        Rel::Aggregate { keys, sets, .. } => keys.is_empty() && sets.is_none(),
        Rel::Values { rows, .. } => rows.len() <= 1,
        Rel::Limit {
            limit: Some(limit), ..
        } if let Some(Value::Int4(..=1) | Value::Int8(..=1)) =
            limit.without_widening().constant() =>
        {
            true
        }
        Rel::Limit { input, .. } if rel.is_barrier() => is_unique(input, terms, open),
        // The terms above may refer to its results, which need not be the same for all rows.
        Rel::Project { input, .. } | Rel::Sort { input, .. } | Rel::Distinct { input, .. } => {
            is_unique(input, &[], open)
        }
        Rel::Filter { input, predicate } => is_unique(input, &with(predicate), open),
        Rel::Join {
            kind: kind @ (JoinKind::Inner | JoinKind::Left),
            left,
            right,
            on,
        } => {
            let later = visible(right).into_iter().map(|(id, _)| id);
            let later = Vec::from_iter(later.chain(open.iter().copied()));
            let of_left = match kind {
                JoinKind::Inner => with(on),
                _ => terms.to_vec(),
            };
            is_unique(left, &of_left, &later) && is_unique(right, &with(on), open)
        }
        Rel::Scan(scan) => has_fixed_key(scan, terms, open),
        _ => false,
    }
}

/// Whether `terms` fix all columns of the primary key or of a unique index.
fn has_fixed_key(scan: &Scan, terms: &[Expr], open: &[ColumnId]) -> bool {
    let own = scan.visible();
    let is_known = |e: &Expr| {
        let varies = |used: &_| own.contains(used) || open.contains(&used.0);
        !e.is_volatile() && !columns_used(e).iter().any(varies)
    };
    let is_fixed = |at: &usize| {
        let fixes = |a: &Expr, b: &Expr| a.as_column() == Some(scan.columns[*at]) && is_known(b);
        terms
            .iter()
            .any(|e| matches!(e, Expr::Compare(CompareOp::Eq, a, b) if fixes(a, b) || fixes(b, a)))
    };
    let is_whole = |index: &&_| {
        let index: &nodedb_types::Index = index;
        index.unique.is_some_and(|unique| unique.guard.is_none())
    };
    let indexes = scan.indexes.iter().map(|index| &**index).filter(is_whole);
    let primary = scan
        .collection
        .has_primary_key()
        .then_some(&scan.collection.key);
    indexes
        .map(|index| &index.columns)
        .chain(primary)
        .any(|key| key.iter().all(is_fixed))
}
