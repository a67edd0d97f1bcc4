//! Which expressions and operators can raise a data error, such as a failed cast or a division by zero.
//!
//! The planner does not evaluate these for rows that the query excludes ([`super::guards`], [`super::late`]). Everything
//! counts as raising unless it is listed here, so a missing entry only costs time. Limits of size and of the calendar are
//! ignored: this is not the test for security barriers, which is [`Expr::is_leakproof`].

use std::collections::BTreeSet;

use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateKind, JoinKind, Rel, Scan, SubqueryKind};
use nodedb_types::{DataType, Value};

use super::graph::{Graph, any_scan};

/// Functions and operators that have a result for all arguments.
const TOTAL: &str = "-> ->> #> #>> ? ?| ?& @> <@ && @@ ^@ InitPlan ROW btrim char_length collate collated_text \
    collation_key concat concat_ws equality_key greatest json_build_array jsonb_build_array jsonb_typeof least left length lower \
    ltrim md5 replace right row_field row_is_null row_to_json rtrim starts_with strpos to_json to_jsonb upper \
    col_description format_type obj_description pg_get_constraintdef pg_get_expr pg_get_indexdef pg_get_userbyid \
    pg_table_is_visible session_local session_moment";

/// Operators that fail only for a malformed pattern, which is their second operand.
const MATCHING: [&str; 4] = ["~~", "~~*", "~", "~*"];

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
    let is_constant = |e: &Expr| e.constant().is_some();
    match e {
        Expr::Call {
            function,
            arguments,
            returns,
        }
        | Expr::Access {
            function,
            arguments,
            returns,
            ..
        } => match function.name {
            "||" => !matches!(returns, DataType::Text(_)),
            "/" | "%" => !matches!(
                arguments.last().and_then(Expr::constant),
                Some(Value::Int2(1..) | Value::Int4(1..) | Value::Int8(1..))
            ),
            "json_build_object" | "jsonb_build_object" => {
                !arguments.iter().step_by(2).all(is_constant)
            }
            name if MATCHING.contains(&name) => !arguments.iter().skip(1).all(is_constant),
            name => !TOTAL.split(' ').any(|total| total == name),
        },
        Expr::Cast { operand, to, .. } => {
            let is_lossless = !std::ptr::eq(e.without_widening(), e);
            !is_lossless && !is_total_cast(operand.data_type(), *to)
        }
        Expr::Volatile { .. } | Expr::Routine { .. } => true,
        Expr::Subquery(subquery) => {
            subquery.kind == SubqueryKind::Scalar && !is_single_row(&subquery.rel)
                || tree_raises(&subquery.rel)
        }
        _ => false,
    }
}

fn is_total_cast(from: DataType, to: DataType) -> bool {
    match (from, to) {
        (_, DataType::Text(None))
        | (DataType::Numeric(_), DataType::Numeric(None))
        | (DataType::Date, DataType::Timestamp)
        | (DataType::Timestamp, DataType::Date)
        | (DataType::Float4, DataType::Float8) => true,
        (_, DataType::Numeric(None) | DataType::Float8) => is_integer(from),
        _ => false,
    }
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
