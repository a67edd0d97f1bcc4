//! Operators that cannot simply compare equality keys under a nondeterministic collation, because they return the text.
//!
//! Each is put in other terms here, so that nothing below the binder derives a collation. See [`super::collation`].

use nodedb_expr::expr::compiled::positioned;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::collation::RESPELLED;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{AggregateCall, AggregateKind, Rel, SetKind, WindowCall, WindowKind};
use nodedb_types::{DataType, Result, Value};

use super::collation::{equality_key, equate, nondeterministic_order};
use super::state::Statement;
use super::{Binder, record};

fn window(kind: WindowKind, arguments: Vec<Expr>, partition: Vec<Expr>) -> WindowCall {
    WindowCall {
        kind,
        arguments,
        filter: None,
        partition,
        order: Vec::new(),
        frame: None,
        returns: DataType::Int8,
    }
}

fn compare(op: CompareOp, column: ColumnId, other: Expr) -> Expr {
    let count = Expr::column(column, DataType::Int8);
    Expr::Compare(op, Box::new(count), Box::new(other))
}

fn number(value: i64) -> Expr {
    Expr::Constant(Value::Int8(value), DataType::Int8)
}

fn unchanged(columns: &[(ColumnId, DataType)]) -> Vec<(ColumnId, Expr)> {
    let each = columns.iter();
    each.map(|(id, of)| (*id, Expr::column(*id, *of))).collect()
}

/// Returns each expression, or its equality key if it has one. Returns `None` if none has one.
fn keys_of(statement: &Statement, all: &[Expr]) -> Result<Option<Vec<Expr>>> {
    let keys = all.iter().map(|e| equality_key(statement, e));
    let keys = keys.collect::<Result<Vec<_>>>()?;
    if keys.iter().all(Option::is_none) {
        return Ok(None);
    }
    let each = keys.into_iter().zip(all);
    Ok(Some(Vec::from_iter(
        each.map(|(key, e)| key.unwrap_or_else(|| e.clone())),
    )))
}

/// Builds a set operation whose result has `columns`.
pub(super) fn set_operation(
    binder: &mut Binder<'_>,
    (kind, all): (SetKind, bool),
    [left, right]: [Rel; 2],
    columns: Vec<(ColumnId, DataType)>,
) -> Result<Rel> {
    let plain = |kind, all, [left, right]: [Rel; 2], columns| Rel::SetOperation {
        kind,
        all,
        left: Box::new(left),
        right: Box::new(right),
        columns,
    };
    let values = Vec::from_iter(columns.iter().map(|(id, of)| Expr::column(*id, *of)));
    let keys = match (kind, all) {
        (SetKind::Union, true) => None,
        _ => keys_of(&binder.statement, &values)?,
    };
    let Some(keys) = keys else {
        return Ok(plain(kind, all, [left, right], columns));
    };
    if kind == SetKind::Union {
        let both = plain(kind, true, [left, right], columns);
        return Ok(
            super::collation::distinct(binder, both, &values, &[])?.unwrap_or_else(|same| same)
        );
    }
    // The rows of both sides are put together. Each left row learns its place among its equals, and how many equals the
    // right side has. The mark of a left row is NULL, so that `count` skips it.
    let sides = [(left, Value::Null), (right, Value::Bool(true))].map(|(side, mark)| {
        let mut expressions = unchanged(&side.columns());
        expressions.push((binder.column_id(), Expr::Constant(mark, DataType::Bool)));
        let input = Box::new(side);
        Rel::Project { input, expressions }
    });
    let [mark, place, others] = std::array::from_fn(|_| binder.column_id());
    let marked = [&columns[..], &[(mark, DataType::Bool)]].concat();
    let mark = Expr::column(mark, DataType::Bool);
    let by_side = [&keys[..], std::slice::from_ref(&mark)].concat();
    let count = WindowKind::Aggregate(AggregateKind::Count);
    let counted = Rel::Window {
        input: Box::new(plain(SetKind::Union, true, sides, marked)),
        calls: vec![
            (place, window(WindowKind::RowNumber, Vec::new(), by_side)),
            (others, window(count, vec![mark.clone()], keys)),
        ],
    };
    let op = match kind {
        SetKind::Intersect => CompareOp::LtEq,
        _ => CompareOp::Gt,
    };
    let mut terms = vec![
        Expr::IsNull(Box::new(mark)),
        compare(op, place, Expr::column(others, DataType::Int8)),
    ];
    terms.extend((!all).then(|| compare(CompareOp::Eq, place, number(1))));
    let kept = Rel::Filter {
        input: Box::new(counted),
        predicate: Expr::all(terms),
    };
    Ok(Rel::Project {
        input: Box::new(kept),
        expressions: unchanged(&columns),
    })
}

/// Returns the `keys` of a [`Rel::Recursive`] with `UNION`.
pub(super) fn of_recursion(
    statement: &Statement,
    columns: &[(ColumnId, DataType)],
) -> Result<Vec<(usize, Expr)>> {
    let mut keys = Vec::new();
    for (at, (id, of)) in columns.iter().enumerate() {
        if let Some(key) = equality_key(statement, &Expr::column(*id, *of))? {
            keys.push((at, positioned(key, &mut |_| Some(at))?));
        }
    }
    Ok(keys)
}

/// Makes each aggregate with `DISTINCT` see only the first of the equal values in a group. `groups` are the grouping keys.
/// Returns the input of the aggregation. Fails with 0A000 for grouping sets, in which a row belongs to several groups.
pub(super) fn with_distinct_values(
    binder: &mut Binder<'_>,
    input: Rel,
    (groups, has_sets): (&[(ColumnId, Expr)], bool),
    aggregates: &mut [(ColumnId, AggregateCall)],
) -> Result<Rel> {
    let mut calls = Vec::new();
    for (_, call) in aggregates.iter_mut().filter(|(_, call)| call.distinct) {
        // These have keys as their arguments already.
        if let AggregateKind::Count | AggregateKind::Min | AggregateKind::Max = call.kind {
            continue;
        }
        if has_sets {
            let what = "this aggregate with DISTINCT in grouping sets";
            super::collation::refuse_nondeterministic(&binder.statement, what, &call.arguments)?;
        }
        let Some(keys) = keys_of(&binder.statement, &call.arguments)? else {
            continue;
        };
        let all = groups
            .iter()
            .map(|(_, e)| e)
            .chain(&keys)
            .chain(&call.filter);
        let partition = all.filter(|e| e.constant().is_none());
        let partition = partition.map(|e| binder.copy(e)).collect::<Result<_>>()?;
        let place = binder.column_id();
        calls.push((place, window(WindowKind::RowNumber, Vec::new(), partition)));
        let is_first = compare(CompareOp::Eq, place, number(1));
        let terms = call.filter.take().into_iter().chain([is_first]);
        call.filter = Some(Expr::all(terms.collect()));
    }
    if calls.is_empty() {
        return Ok(input);
    }
    let input = Box::new(input);
    Ok(Rel::Window { input, calls })
}

/// Makes a function that searches in an array follow the collation of its `arguments`. Returns true if they have got other
/// types, so that the function must be resolved again.
pub(super) fn search_in_array(
    binder: &mut Binder<'_>,
    name: &str,
    arguments: &mut [Expr],
) -> Result<bool> {
    let is_search = matches!(
        name,
        "@>" | "<@" | "&&" | "array_position" | "array_positions"
    );
    if !binder.statement.rows.collations.are_used
        || !is_search && !matches!(name, "array_remove" | "array_replace")
        || arguments.len() < 2
        || !matches!(arguments[0].data_type(), DataType::Array(_))
    {
        return Ok(false);
    }
    if is_search {
        return equate(&binder.statement, &mut arguments[..2]);
    }
    if let Some(order) = nondeterministic_order(&binder.statement, arguments)? {
        let array = std::mem::replace(&mut arguments[0], Expr::bool(true));
        let (of, wanted) = (array.data_type(), binder.copy(&arguments[1])?);
        let order = Expr::Constant(Value::Text(order), DataType::Text(None));
        arguments[0] = record::call(&RESPELLED, vec![array, wanted, order], of);
    }
    Ok(false)
}
