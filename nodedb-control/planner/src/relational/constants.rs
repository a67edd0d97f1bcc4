//! Constant propagation across joins: `a.t = b.t AND a.t = 7` implies `b.t = 7`.
//!
//! It is done for joins with a table that has `shard_by`. Each scan then asks only the core of that value, whichever side is
//! read first. Other joins rely on runtime filters.

use std::collections::BTreeMap;

use nodedb_bridge::op::ordered::exact;
use nodedb_expr::coercion::is_integer;
use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel};
use nodedb_types::budget;

/// Columns, each with a constant that it equals in all rows.
type Fixed = BTreeMap<ColumnId, Expr>;

/// Whether constants are propagated into these inputs of a join. A graph walk chooses its own start.
pub(crate) fn are_wanted(inputs: &[Rel]) -> bool {
    fn has(rel: &Rel, test: fn(&Rel) -> bool) -> bool {
        test(rel) || rel.inputs().into_iter().any(|input| has(input, test))
    }
    let any = |test: fn(&Rel) -> bool| inputs.iter().any(|rel| has(rel, test));
    any(|rel| matches!(rel, Rel::Scan(scan) if !scan.collection.shard_columns().is_empty()))
        && !any(|rel| matches!(rel, Rel::Walk { .. }))
}

/// Returns new conditions `column = constant` that hold where rows of `inputs` satisfy all `terms`.
pub(super) fn implied(inputs: &[Rel], terms: &[Expr]) -> Vec<Expr> {
    propagate(&mut inputs.iter().flat_map(fixed_in).collect(), terms)
}

fn fixed_in(rel: &Rel) -> Fixed {
    match rel {
        Rel::Filter { predicate: on, .. }
        | Rel::Join {
            kind: JoinKind::Inner,
            on,
            ..
        } => {
            let mut fixed = rel.inputs().into_iter().flat_map(fixed_in).collect();
            propagate(&mut fixed, &on.clone().conjuncts());
            fixed
        }
        Rel::Join {
            kind: JoinKind::Left | JoinKind::Single | JoinKind::Semi | JoinKind::Anti,
            left,
            ..
        }
        | Rel::Mark { left, .. } => fixed_in(left),
        Rel::Project {
            input,
            expressions: list,
        }
        | Rel::Aggregate {
            input,
            keys: list,
            sets: None,
            ..
        } => {
            let below = fixed_in(input);
            let renamed = |(id, e): &(ColumnId, Expr)| match e {
                Expr::Column { id: source, .. } => Some((*id, below.get(source)?.clone())),
                _ => None,
            };
            list.iter().filter_map(renamed).collect()
        }
        _ => Fixed::new(),
    }
}

/// Adds the columns that `terms` fix, and returns the conditions that this has derived.
fn propagate(fixed: &mut Fixed, terms: &[Expr]) -> Vec<Expr> {
    let equalities = terms.iter().filter_map(|term| match term {
        Expr::Compare(CompareOp::Eq, left, right) => Some([(left, right), (right, left)]),
        _ => None,
    });
    let mut links = Vec::new();
    for (side, other) in equalities.flatten() {
        match (side.as_column(), other.as_column()) {
            (Some(column), Some(source)) => links.push((column, side, source)),
            (Some(column), None) if other.constant().is_some() => {
                fixed.insert(column, Expr::clone(other));
            }
            _ => {}
        }
    }
    let mut derived = Vec::new();
    loop {
        let before = derived.len();
        for &(column, side, source) in &links {
            budget::tick();
            let known = fixed.get(&source).filter(|_| !fixed.contains_key(&column));
            if let Some(constant) = known.and_then(|constant| typed_like(constant, side)) {
                fixed.insert(column, constant.clone());
                derived.push(Expr::Compare(
                    CompareOp::Eq,
                    side.clone(),
                    Box::new(constant),
                ));
            }
        }
        if derived.len() == before {
            return derived;
        }
    }
}

/// A constant in the type of `side`. Only integers are converted, because other types can differ in what is equal.
fn typed_like(constant: &Expr, side: &Expr) -> Option<Expr> {
    match (constant.data_type(), side.data_type()) {
        (from, to) if from == to => Some(constant.clone()),
        (from, to) if is_integer(from) && is_integer(to) => {
            Some(Expr::Constant(exact(constant.constant()?, &to)?, to))
        }
        _ => None,
    }
}
