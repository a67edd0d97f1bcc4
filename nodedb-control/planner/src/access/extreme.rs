//! `max(c)` and `min(c)` over one collection, read from the first row of the primary key or of an ordered
//! index. Those of a range partition key are read from the first partition that has a row.
//!
//! The aggregate stays, so of no rows the answer is NULL as ever. Rows with NULL are left out.
//!
//! Several such in one query (`min(id), max(id), count(*)`) are one row each, put side by side, where
//! no condition can make each of the walks long.

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{AggregateCall, AggregateKind, ColumnId, JoinKind, Rel, SortKey};
use nodedb_types::{DataType, Value};

use super::expression_index::IndexedExpressions;
use super::order::Wanted;
use super::partitions::Branches;
use super::{Chain, chain_of, is_outside, keys_of};

/// A plan that reads more partitions twice would have too many operators.
const COPIED_PARTITIONS_MAX: usize = 2000;

/// Rewrites `min` and `max` aggregates to read only the first row of the primary key or of an ordered index, where
/// possible. Subqueries are included.
pub(crate) fn rewrite_extremes(rel: &mut Rel) {
    for input in rel.inputs_mut() {
        rewrite_extremes(input);
    }
    for slot in rel.expressions_mut() {
        if slot.has_subquery() {
            let taken = std::mem::replace(slot, Expr::bool(true));
            let Ok(done) = taken.transform::<!>(&mut |e| {
                Ok(match e {
                    Expr::Subquery(mut subquery) => {
                        rewrite_extremes(&mut subquery.rel);
                        Expr::Subquery(subquery)
                    }
                    other => other,
                })
            });
            *slot = done;
        }
    }
    if let Rel::Aggregate {
        input,
        keys,
        sets: None,
        aggregates,
    } = rel
        && keys.is_empty()
        && let Some(answered) = answered(input, aggregates)
    {
        *rel = answered;
    }
}

type Calls = Vec<(ColumnId, AggregateCall)>;

/// The calls over all rows of `input`, each by the first row of an order or by a count.
fn answered(input: &Rel, calls: &Calls) -> Option<Rel> {
    let mut groups: Vec<Calls> = Vec::new();
    for call in calls {
        let alike = |group: &&mut Calls| is_same(&group[0].1, &call.1);
        match groups.iter_mut().find(alike) {
            Some(group) => group.push(call.clone()),
            None => groups.push(vec![call.clone()]),
        }
    }
    let several = groups.len() > 1;
    groups.iter().find_map(|group| extreme_of(group))?;
    let one = |group| one_of(input, group, several);
    let mut answers = groups.into_iter().map(one).collect::<Option<Vec<_>>>()?;
    let mut beside = answers.pop()?;
    while let Some(left) = answers.pop() {
        beside = Rel::Join {
            kind: JoinKind::Inner,
            left: Box::new(left),
            right: Box::new(beside),
            on: Expr::bool(true),
        };
    }
    Some(beside)
}

/// Calls of one kind, of one column: all of them by one row.
fn one_of(input: &Rel, calls: Calls, several: bool) -> Option<Rel> {
    let over = |input: Rel| Rel::Aggregate {
        input: Box::new(input),
        keys: Vec::new(),
        sets: None,
        aggregates: calls.clone(),
    };
    match extreme_of(&calls) {
        Some((of, descending)) => first_of(input, of, descending, several).map(over),
        None if several => {
            let counted = over(input.clone());
            chain_of(&counted)?.count.is_some().then_some(counted)
        }
        None => None,
    }
}

fn is_same(a: &AggregateCall, b: &AggregateCall) -> bool {
    let same = |(a, b): (&Expr, &Expr)| a.is_equivalent(b);
    a.kind == b.kind
        && a.arguments.len() == b.arguments.len()
        && a.arguments.iter().zip(&b.arguments).all(same)
}

/// What all of the calls are the greatest or the least value of, and which.
fn extreme_of(calls: &[(ColumnId, AggregateCall)]) -> Option<(Expr, bool)> {
    let (_, first) = calls.first()?;
    let [of] = &first.arguments[..] else {
        return None;
    };
    let alike = |call: &AggregateCall| {
        let same = matches!(&call.arguments[..], [other] if other.is_equivalent(of));
        call.kind == first.kind
            && same
            && call.filter.is_none()
            && call.order.is_empty()
            && !is_outside(of)
    };
    let descending = match first.kind {
        AggregateKind::Max => true,
        AggregateKind::Min => false,
        _ => return None,
    };
    calls
        .iter()
        .all(|(_, call)| alike(call))
        .then(|| (of.clone(), descending))
}

/// The row of `all` with the least or greatest value of `of`, if the cores can find it without reading the others.
///
/// With `is_one_of_several`, the index must also answer all conditions. Few rows or none may meet another condition, and
/// each of the scans would then be long.
fn first_of(all: &Rel, of: Expr, descending: bool, is_one_of_several: bool) -> Option<Rel> {
    if let Some(id) = of.as_column()
        && let Some(found) = Branches::ordered_by(all, id)
        && (!is_one_of_several || found.leaves.len() <= COPIED_PARTITIONS_MAX)
        && all.outer_columns().is_empty()
        && !all.calls_routine()
    {
        return Some(first_row(without_nulls(all.clone(), &of), of, descending));
    }
    let chain = chain_of(all).filter(Chain::is_open)?;
    if keys_of(&chain.scan, chain.conjuncts.clone())
        .ok()?
        .is_some()
    {
        return None;
    }
    let mut rows = all.clone();
    if !chain.is_never_null(&chain.resolve(of.without_widening().clone())) {
        rows = without_nulls(rows, &of);
    }
    let key = |expr| SortKey {
        expr,
        descending,
        nulls_first: descending,
    };
    let chain = chain_of(&rows)?;
    let indexed = IndexedExpressions::of(&chain.scan, &chain.conjuncts);
    let conjuncts = Vec::from_iter(chain.conjuncts.iter().map(|e| indexed.term(e.clone())));
    let wanted = Wanted::new(
        &chain,
        &conjuncts,
        &[key(indexed.value(chain.resolve(of.clone())))],
    )?;
    if !wanted.is_any() {
        let path = wanted.best(Some(1)).ok()??.path;
        let is_answered = path.map_or(conjuncts.is_empty(), |path| !path.answered.contains(&false));
        if is_one_of_several && !is_answered {
            return None;
        }
    }
    Some(first_row(rows, of, descending))
}

fn without_nulls(rows: Rel, of: &Expr) -> Rel {
    Rel::Filter {
        input: Box::new(rows),
        predicate: Expr::IsNull(Box::new(of.clone())).negate(),
    }
}

/// The row with the least or greatest value of `of`, which must not be NULL in any of `rows`.
fn first_row(rows: Rel, of: Expr, descending: bool) -> Rel {
    let columns = of.columns().into_iter();
    Rel::Limit {
        input: Box::new(Rel::Sort {
            input: Box::new(Rel::Project {
                input: Box::new(rows),
                expressions: columns
                    .map(|(id, data_type)| (id, Expr::column(id, data_type)))
                    .collect(),
            }),
            keys: vec![SortKey {
                expr: of,
                descending,
                nulls_first: descending,
            }],
        }),
        limit: Some(Expr::Constant(Value::Int8(1), DataType::Int8)),
        offset: None,
    }
}
