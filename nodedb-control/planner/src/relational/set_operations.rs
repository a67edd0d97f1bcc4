//! Set operations, `DISTINCT ON` and aggregates of distinct values in terms of other operators.
//!
//! | from | becomes |
//! |---|---|
//! | `UNION` | distinct rows of `UNION ALL` |
//! | `INTERSECT`, `EXCEPT` | distinct rows of the left side with or without an equal row on the right |
//! | `INTERSECT ALL`, `EXCEPT ALL` | the same with equal rows numbered on either side |
//! | `DISTINCT ON (keys)` | the first row of each group, by a row number |
//! | `count(DISTINCT x)`, where nothing else is computed of a group | `count(x)` of distinct rows |
//!
//! NULL equals NULL in all of them.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{AggregateCall, AggregateKind, JoinKind, Rel, SetKind};
use nodedb_types::{DataType, Value};

use super::graph::{Columns, Graph, column, filter, join, one_row, same};
use super::unnest::row_number;

pub(super) fn lower(graph: &mut Graph) {
    for part in 0..graph.parts.len() {
        let rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        graph.parts[part].rel = rewrite(graph, rel);
    }
    let root = std::mem::replace(&mut graph.root, one_row());
    graph.root = rewrite(graph, root);
}

fn rewrite(graph: &mut Graph, mut rel: Rel) -> Rel {
    for slot in rel.inputs_mut() {
        let input = std::mem::replace(slot, one_row());
        *slot = rewrite(graph, input);
    }
    super::operands::prepare(graph, &mut rel);
    match rel {
        Rel::SetOperation {
            kind,
            all,
            left,
            right,
            columns,
        } if kind != SetKind::Union || !all => {
            set_operation(graph, kind, all, *left, *right, columns)
        }
        Rel::Distinct {
            input,
            on: Some(on),
            order,
        } => {
            let number = graph.fresh();
            let numbered = Rel::Window {
                input,
                calls: vec![(number, row_number(on, order))],
            };
            let first = Expr::Compare(
                CompareOp::Eq,
                Box::new(Expr::column(number, DataType::Int8)),
                Box::new(Expr::Constant(Value::Int8(1), DataType::Int8)),
            );
            filter(numbered, vec![first])
        }
        Rel::Aggregate {
            input,
            keys,
            sets: None,
            aggregates,
        } if is_of_distinct(&aggregates) => of_distinct(graph, *input, keys, aggregates),
        other => other,
    }
}

/// Whether all calls are about the distinct values of one expression, and about nothing but these.
fn is_of_distinct(calls: &[(ColumnId, AggregateCall)]) -> bool {
    let Some((_, first)) = calls.first() else {
        return false;
    };
    let is_plain = |call: &AggregateCall| {
        let [e] = &call.arguments[..] else {
            return false;
        };
        let fits = match call.kind {
            AggregateKind::Count => !matches!(e.data_type(), DataType::Vector(_)),
            // Which of several equal values is summed shows in the digits of other types.
            AggregateKind::Sum | AggregateKind::Avg => {
                matches!(e.data_type(), DataType::Int8 | DataType::Numeric(Some(_)))
            }
            _ => false,
        };
        fits && call.distinct && call.filter.is_none() && call.order.is_empty()
    };
    let mut all = calls.iter().map(|(_, call)| call);
    all.all(|call| is_plain(call) && call.arguments == first.arguments)
}

fn of_distinct(
    graph: &mut Graph,
    input: Rel,
    keys: Vec<(ColumnId, Expr)>,
    mut calls: Vec<(ColumnId, AggregateCall)>,
) -> Rel {
    let mut expressions = Vec::with_capacity(keys.len() + 1);
    let keys = keys.into_iter().map(|(id, e)| {
        let below = (graph.fresh(), e.data_type());
        expressions.push((below.0, e));
        (id, column(&below))
    });
    let keys = keys.collect();
    for (at, (_, call)) in calls.iter_mut().enumerate() {
        call.distinct = false;
        let [argument] = &mut call.arguments[..] else {
            continue;
        };
        if at == 0 {
            expressions.push((graph.fresh(), argument.clone()));
        }
        if let Some((id, e)) = expressions.last() {
            *argument = Expr::column(*id, e.data_type());
        }
    }
    let rows = Rel::Project {
        input: Box::new(input),
        expressions,
    };
    Rel::Aggregate {
        input: Box::new(distinct(rows)),
        keys,
        sets: None,
        aggregates: calls,
    }
}

fn set_operation(
    graph: &mut Graph,
    kind: SetKind,
    all: bool,
    left: Rel,
    right: Rel,
    columns: Columns,
) -> Rel {
    let join_kind = match kind {
        SetKind::Union => {
            return distinct(Rel::SetOperation {
                kind,
                all: true,
                left: Box::new(left),
                right: Box::new(right),
                columns,
            });
        }
        SetKind::Intersect => JoinKind::Semi,
        SetKind::Except => JoinKind::Anti,
    };
    let others = graph.fresh_for(&columns);
    if kind == SetKind::Except {
        graph.subtracted.extend(others.iter().map(|(id, _)| *id));
    }
    let (left, right) = (renamed(left, &columns), renamed(right, &others));
    let on = same(&columns, &others);
    if !all {
        return join(join_kind, distinct(left), right, on);
    }
    let mut numbered = |rel: Rel, columns: &Columns| {
        let number = (graph.fresh(), DataType::Int8);
        let call = row_number(columns.iter().map(column).collect(), Vec::new());
        let rel = Rel::Window {
            input: Box::new(rel),
            calls: vec![(number.0, call)],
        };
        (rel, number)
    };
    let (left, of_left) = numbered(left, &columns);
    let (right, of_right) = numbered(right, &others);
    let mut on = on;
    on.extend(same(&vec![of_left], &vec![of_right]));
    let shown = columns.iter().map(|c| (c.0, column(c))).collect();
    Rel::Project {
        input: Box::new(join(join_kind, left, right, on)),
        expressions: shown,
    }
}

fn distinct(rel: Rel) -> Rel {
    Rel::Distinct {
        input: Box::new(rel),
        on: None,
        order: Vec::new(),
    }
}

/// The relation's columns under other ids, by position.
fn renamed(rel: Rel, columns: &Columns) -> Rel {
    let given = rel.columns();
    let pairs = columns.iter().zip(&given);
    Rel::Project {
        expressions: pairs.map(|((id, _), from)| (*id, column(from))).collect(),
        input: Box::new(rel),
    }
}
