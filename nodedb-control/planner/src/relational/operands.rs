//! The operands of groupings and windows are evaluated once per row, and only for rows that pass `FILTER`.
//!
//! Operators and cores compute arguments for all rows and apply the filter afterwards. An argument that may
//! fail or has effects therefore becomes `CASE WHEN filter THEN argument END`. They may also compute one
//! expression in several forms, so a volatile one becomes a column of their input.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::Rel;

use super::graph::{Graph, extend, one_row, only_if};

/// Rewrites a grouping or window operator so that its operands are evaluated once per row, and only for rows that pass
/// `FILTER`. Other operators are left unchanged.
pub(super) fn prepare(graph: &mut Graph, rel: &mut Rel) {
    let mut calls: Vec<(&mut Option<Expr>, Vec<&mut Expr>)> = Vec::new();
    match rel {
        Rel::Aggregate { aggregates, .. } => {
            for (_, call) in aggregates {
                let order = call.order.iter_mut().map(|key| &mut key.expr);
                let operands = call.arguments.iter_mut().chain(order);
                calls.push((&mut call.filter, operands.collect()));
            }
        }
        Rel::Window { calls: windows, .. } => {
            for (_, call) in windows {
                calls.push((&mut call.filter, call.arguments.iter_mut().collect()));
            }
        }
        _ => return,
    }
    let mut filters = Vec::new();
    for (filter, operands) in calls {
        if let Some(filter) = filter {
            filters.extend(hoist(graph, filter));
            operands.into_iter().for_each(|e| guard(filter, e));
        }
    }
    add_columns(rel, filters);
    let operands = rel.expressions_mut().into_iter();
    let columns = operands.filter_map(|e| hoist(graph, e)).collect();
    add_columns(rel, columns);
}

fn guard(filter: &Expr, operand: &mut Expr) {
    if operand.without_widening().may_fail() {
        only_if(filter.clone(), operand);
    }
}

/// Replaces a volatile expression by a new column, and returns that column's definition.
fn hoist(graph: &mut Graph, e: &mut Expr) -> Option<(ColumnId, Expr)> {
    (e.is_volatile() || e.calls_routine()).then(|| {
        let id = graph.fresh();
        let column = Expr::column(id, e.data_type());
        (id, std::mem::replace(e, column))
    })
}

fn add_columns(rel: &mut Rel, columns: Vec<(ColumnId, Expr)>) {
    if let Some(input) = rel.inputs_mut().pop().filter(|_| !columns.is_empty()) {
        *input = extend(std::mem::replace(input, one_row()), columns);
    }
}
