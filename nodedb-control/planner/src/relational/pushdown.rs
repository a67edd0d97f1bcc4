//! Predicate pushdown, and the ordering of inner joins.
//!
//! A condition goes down as far as every column that it refers to is known and the answer stays the
//! same: not into the side of an outer join that may be missing, not below a limit, below a grouping
//! or window only when it is about their keys. An outer join whose missing rows a condition drops
//! anyway becomes an inner one. Volatile conditions stay where they are, and only leakproof ones pass a
//! security barrier. A condition that can raise a data error stays in the join of its subquery, above a guard
//! ([`super::guards`]), or above an `EXCEPT`.
//!
//! Neighbouring inner joins are taken apart and put together by [`super::join_order`].

use std::slice::from_ref;

use nodedb_expr::expr::Expr;
use nodedb_expr::rel::{JoinKind, Rel};

use super::fail_closed::reads_safe_columns;
use super::graph::{Columns, Graph, Named, column, filter, join, one_row, substituted, visible};
use super::raising::raises_on;
use super::{constants, join_order, walk};
use crate::access::buckets;

pub(super) fn conditions(graph: &mut Graph) {
    for part in 0..graph.parts.len() {
        let rel = std::mem::replace(&mut graph.parts[part].rel, one_row());
        graph.parts[part].rel = push_down(graph, rel, Vec::new());
        graph.parts[part].rows = Some(graph.size(&graph.parts[part].rel));
    }
    let root = std::mem::replace(&mut graph.root, one_row());
    graph.root = push_down(graph, root, Vec::new());
}

/// What an expression refers to.
fn used(graph: &Graph, e: &Expr) -> Named {
    let mut used = Named::new();
    graph.used(e, &mut used);
    used
}

/// Whether everything that a condition refers to is among these columns.
fn is_within(graph: &Graph, e: &Expr, columns: &Columns) -> bool {
    let known = |id| columns.iter().any(|(c, _)| *c == id);
    used(graph, e).into_keys().all(known)
}

/// Conditions that hold for only one side, and the rest.
fn sided(graph: &Graph, terms: Vec<Expr>, side: &Columns) -> (Vec<Expr>, Vec<Expr>) {
    terms
        .into_iter()
        .partition(|e| !e.is_volatile() && is_within(graph, e, side))
}

/// Like [`sided`], but conditions that can raise are among the rest. Only leakproof conditions overtake those, since one of
/// them may be a row policy.
fn safely_sided(graph: &Graph, terms: Vec<Expr>, side: &Rel) -> (Vec<Expr>, Vec<Expr>) {
    let (columns, mut is_held) = (visible(side), false);
    terms.into_iter().partition(|e| {
        is_held |= raises_on(side, e);
        (!is_held || e.is_leakproof()) && is_within(graph, e, &columns)
    })
}

/// `(a AND b) OR (a AND c)` as `a`, `b OR c`.
fn factored(e: Expr) -> Vec<Expr> {
    let (Expr::Or(branches), false) = (&e, e.is_volatile()) else {
        return vec![e];
    };
    let branches: Vec<Vec<Expr>> = branches.iter().map(|b| b.clone().conjuncts()).collect();
    let Some((first, others)) = branches.split_first() else {
        return vec![e];
    };
    let is_common = |term: &&Expr| others.iter().all(|branch| branch.contains(term));
    let common: Vec<Expr> = first.iter().filter(is_common).cloned().collect();
    if common.is_empty() {
        return vec![e];
    }
    let rest: Vec<Expr> = branches
        .into_iter()
        .map(|branch| Expr::all(branch.into_iter().filter(|t| !common.contains(t)).collect()))
        .collect();
    let mut terms = common;
    if !rest.iter().any(|e| e.constant().is_some()) {
        terms.push(Expr::Or(rest));
    }
    terms
}

/// The relation under conditions, each of them as far down as it may go.
fn push_down(graph: &mut Graph, rel: Rel, conditions: Vec<Expr>) -> Rel {
    match rel {
        Rel::Filter { input, predicate } => {
            let mut all = predicate.conjuncts();
            all.extend(conditions);
            let Some(first) = all.iter().position(Expr::is_volatile) else {
                return push_down(graph, *input, all);
            };
            // A later condition that may fail stays where it is: the volatile one may be its guard.
            let (safe, here) = all
                .split_off(first)
                .into_iter()
                .partition::<Vec<_>, _>(|e| !e.may_fail());
            all.extend(safe);
            filter(push_down(graph, *input, all), here)
        }
        Rel::Project { input, expressions } => {
            let (down, here): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().partition(|e| {
                used(graph, e).into_keys().all(|id| {
                    let found = expressions.iter().find(|(known, _)| *known == id);
                    found.is_some_and(|(_, e)| !e.is_volatile())
                })
            });
            let down = down
                .into_iter()
                .map(|e| substituted(e, &expressions))
                .collect();
            let rel = Rel::Project {
                input: Box::new(push_down(graph, *input, down)),
                expressions,
            };
            filter(rel, here)
        }
        mut barrier if barrier.is_barrier() => {
            let passes = |e: &Expr| e.is_leakproof() && reads_safe_columns(&barrier, e);
            let (mut down, here): (Vec<Expr>, Vec<Expr>) = conditions.into_iter().partition(passes);
            for slot in barrier.inputs_mut() {
                let input = std::mem::replace(slot, one_row());
                *slot = push_down(graph, input, std::mem::take(&mut down));
            }
            filter(barrier, here)
        }
        Rel::Sort { input, keys } => Rel::Sort {
            input: Box::new(push_down(graph, *input, conditions)),
            keys,
        },
        Rel::Distinct {
            input,
            on: None,
            order,
        } => Rel::Distinct {
            input: Box::new(push_down(graph, *input, conditions)),
            on: None,
            order,
        },
        Rel::Aggregate {
            input,
            keys,
            sets: None,
            aggregates,
        } if !keys.is_empty() => {
            let of_keys = |id| keys.iter().any(|(key, _)| *key == id);
            let (down, here): (Vec<Expr>, Vec<Expr>) = conditions
                .into_iter()
                .partition(|e| used(graph, e).into_keys().all(of_keys));
            let down = down.into_iter().map(|e| substituted(e, &keys)).collect();
            let rel = Rel::Aggregate {
                input: Box::new(push_down(graph, *input, down)),
                keys,
                sets: None,
                aggregates,
            };
            filter(rel, here)
        }
        Rel::Window { input, calls } => {
            // All rows of a partition go or none does.
            let is_key = |id| {
                let column = |e: &Expr| matches!(e, Expr::Column { id: key, .. } if *key == id);
                calls
                    .iter()
                    .all(|(_, call)| call.partition.iter().any(column))
            };
            let (down, here): (Vec<Expr>, Vec<Expr>) = conditions
                .into_iter()
                .partition(|e| used(graph, e).into_keys().all(is_key));
            let rel = Rel::Window {
                input: Box::new(push_down(graph, *input, down)),
                calls,
            };
            filter(rel, here)
        }
        Rel::SetOperation {
            kind,
            all,
            left,
            right,
            columns,
        } => {
            let to = |side: &Rel| -> Vec<Expr> {
                let own = side.columns();
                let meaning = |part: &Expr| match part {
                    Expr::Column { id, .. } => {
                        let at = columns.iter().position(|(known, _)| known == id)?;
                        Some(column(&own[at]))
                    }
                    _ => None,
                };
                conditions
                    .iter()
                    .map(|e| e.clone().replace(&meaning))
                    .collect()
            };
            let (of_left, of_right) = (to(&left), to(&right));
            Rel::SetOperation {
                kind,
                all,
                left: Box::new(push_down(graph, *left, of_left)),
                right: Box::new(push_down(graph, *right, of_right)),
                columns,
            }
        }
        Rel::Join {
            kind: JoinKind::Inner,
            ..
        } => inner(graph, rel, conditions),
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => outer(graph, kind, *left, *right, on, conditions),
        Rel::Mark {
            left,
            right,
            column,
            on,
            compare,
        } => {
            let (to_left, here) = sided(graph, conditions, &visible(&left));
            let (mut to_right, on) = safely_sided(graph, on.conjuncts(), &right);
            to_right.extend(of_matches(graph, &left, &to_left, &on, &right));
            let rel = Rel::Mark {
                left: Box::new(push_down(graph, *left, to_left)),
                right: Box::new(push_down(graph, *right, to_right)),
                column,
                on: Expr::all(on),
                compare,
            };
            filter(rel, here)
        }
        scan @ Rel::Scan(_) => {
            let ranges = conditions.iter().filter_map(buckets::implied).flatten();
            let mut all: Vec<Expr> = ranges.collect();
            all.extend(conditions);
            filter(scan, all)
        }
        other => opaque(graph, other, conditions),
    }
}

/// An operator that keeps conditions above it. Only an expansion passes on those about its input, so that its functions are
/// not called for rows that the query excludes.
fn opaque(graph: &mut Graph, mut rel: Rel, conditions: Vec<Expr>) -> Rel {
    let (mut down, here) = match rel.subplan() {
        Some(_) => safely_sided(graph, conditions, rel.inputs()[0]),
        None if matches!(rel, Rel::Expand { .. }) && !conditions.iter().any(Expr::is_volatile) => {
            safely_sided(graph, conditions, rel.inputs()[0])
        }
        None => (Vec::new(), conditions),
    };
    for slot in rel.inputs_mut() {
        let input = std::mem::replace(slot, one_row());
        *slot = push_down(graph, input, std::mem::take(&mut down));
    }
    filter(rel, here)
}

fn outer(
    graph: &mut Graph,
    kind: JoinKind,
    left: Rel,
    right: Rel,
    on: Expr,
    conditions: Vec<Expr>,
) -> Rel {
    let (of_left, of_right) = (visible(&left), visible(&right));
    let drops = |missing: &Columns| {
        conditions
            .iter()
            .any(|e| !e.is_volatile() && is_never_true_of_nulls(e, missing))
    };
    let kind = match kind {
        JoinKind::Left if drops(&of_right) => JoinKind::Inner,
        JoinKind::Right if drops(&of_left) => JoinKind::Inner,
        JoinKind::Full => match (drops(&of_left), drops(&of_right)) {
            (true, true) => JoinKind::Inner,
            (true, false) => JoinKind::Left,
            (false, true) => JoinKind::Right,
            (false, false) => JoinKind::Full,
        },
        other => other,
    };
    if kind == JoinKind::Inner {
        return inner(graph, join(kind, left, right, on.conjuncts()), conditions);
    }
    let terms: Vec<Expr> = on.conjuncts().into_iter().flat_map(factored).collect();
    let (to_left, to_right, on, here) = match kind {
        JoinKind::Full | JoinKind::Inner => {
            let implied = conditions.iter().filter_map(|e| of_merged(e, &terms));
            let (to_left, to_right) = implied
                .filter(|(a, b)| is_within(graph, a, &of_left) && is_within(graph, b, &of_right))
                .unzip();
            (to_left, to_right, terms, conditions)
        }
        JoinKind::Right => {
            let (to_right, here) = sided(graph, conditions, &of_right);
            let (mut to_left, on) = sided(graph, terms, &of_left);
            to_left.extend(of_matches(graph, &right, &to_right, &on, &left));
            (to_left, to_right, on, here)
        }
        JoinKind::Semi if graph.is_guard(kind, &right) => {
            let (to_left, here) = safely_sided(graph, conditions, &left);
            let (to_right, on) = sided(graph, terms, &of_right);
            (to_left, to_right, on, here)
        }
        JoinKind::Left | JoinKind::Single | JoinKind::Anti | JoinKind::Semi => {
            let (mut to_left, here) = if graph.is_except(&terms) {
                safely_sided(graph, conditions, &left)
            } else {
                sided(graph, conditions, &of_left)
            };
            let (mut to_right, mut on) = match kind {
                JoinKind::Left => sided(graph, terms, &of_right),
                _ => safely_sided(graph, terms, &right),
            };
            if kind == JoinKind::Semi {
                let (more, rest) = sided(graph, on, &of_left);
                to_left.extend(more);
                on = rest;
            }
            to_right.extend(of_matches(graph, &left, &to_left, &on, &right));
            (to_left, to_right, on, here)
        }
    };
    let left = push_down(graph, left, to_left);
    let right = push_down(graph, right, to_right);
    filter(join(kind, left, right, on), here)
}

/// If `e` compares `COALESCE(a, b)` with constants and a full join's conditions `on` have `a = b`, returns that
/// comparison for `a` and for `b`. Rows that match have equal values, so both are kept or neither is.
fn of_merged(e: &Expr, on: &[Expr]) -> Option<(Expr, Expr)> {
    if !matches!(e, Expr::Compare(..) | Expr::InList(..) | Expr::InSet(..)) {
        return None;
    }
    let mut open = e.children().filter(|operand| operand.constant().is_none());
    let (merged @ Expr::Coalesce(sides, _), None) = (open.next()?.without_widening(), open.next())
    else {
        return None;
    };
    let is_joined = |term: &Expr| term.equated().is_some() && term.children().eq(sides);
    let of = |side: &Expr| {
        e.clone()
            .replace(&|part| (part == merged).then(|| side.clone()))
    };
    on.iter()
        .any(is_joined)
        .then(|| (of(&sides[0]), of(&sides[1])))
}

/// The constants that the rows of `other` have if they match, by `on`, a row of `kept` that satisfies `conditions`.
fn of_matches(
    graph: &Graph,
    kept: &Rel,
    conditions: &[Expr],
    on: &[Expr],
    other: &Rel,
) -> Vec<Expr> {
    if !constants::are_wanted(from_ref(other)) {
        return Vec::new();
    }
    let implied = constants::implied(from_ref(kept), &[conditions, on].concat());
    sided(graph, implied, &visible(other)).0
}

/// Whether a condition is false or unknown for every row in which these columns are NULL.
pub(crate) fn is_never_true_of_nulls(e: &Expr, columns: &Columns) -> bool {
    match e {
        Expr::Compare(_, l, r) => is_null_of_nulls(l, columns) || is_null_of_nulls(r, columns),
        Expr::And(terms) => terms.iter().any(|e| is_never_true_of_nulls(e, columns)),
        Expr::Or(terms) => terms.iter().all(|e| is_never_true_of_nulls(e, columns)),
        Expr::Not(inner) => match &**inner {
            Expr::IsNull(e) => is_null_of_nulls(e, columns),
            other => is_null_of_nulls(other, columns),
        },
        Expr::InList(operand, _) | Expr::InSet(operand, _) => is_null_of_nulls(operand, columns),
        other => is_null_of_nulls(other, columns),
    }
}

/// Whether an expression is NULL for every row in which these columns are NULL.
fn is_null_of_nulls(e: &Expr, columns: &Columns) -> bool {
    match e {
        Expr::Column { id, .. } => columns.iter().any(|(known, _)| known == id),
        Expr::Cast { operand, .. } => is_null_of_nulls(operand, columns),
        Expr::Call {
            function,
            arguments,
            ..
        } => function.strict && arguments.iter().any(|e| is_null_of_nulls(e, columns)),
        Expr::Compare(_, l, r) => is_null_of_nulls(l, columns) || is_null_of_nulls(r, columns),
        Expr::Not(e) => is_null_of_nulls(e, columns),
        _ => false,
    }
}

/// Neighbouring inner joins with their conditions, in an order of their own.
fn inner(graph: &mut Graph, rel: Rel, conditions: Vec<Expr>) -> Rel {
    let (mut relations, mut terms) = (Vec::new(), Vec::new());
    // Those from below come first: among them are row policies.
    gather(rel, &mut relations, &mut terms);
    terms.extend(conditions);
    if let Some(lifted) = walk::lift_projection(&mut relations) {
        return push_down(graph, filter(lifted, terms), Vec::new());
    }
    let terms: Vec<Expr> = terms.into_iter().flat_map(factored).collect();
    let (volatile, mut terms): (Vec<Expr>, Vec<Expr>) =
        terms.into_iter().partition(Expr::is_volatile);
    if constants::are_wanted(&relations) {
        terms.extend(constants::implied(&relations, &terms));
    }
    let mut placed = Vec::with_capacity(relations.len());
    for relation in relations {
        let columns = visible(&relation);
        let (mut own, rest) = sided(graph, terms, &columns);
        own.extend(rest.iter().filter_map(|e| implied(graph, e, &columns)));
        terms = rest;
        placed.push(push_down(graph, relation, own));
    }
    let placed = walk::seed(graph, placed, &mut terms);
    filter(join_order::joins(graph, placed, terms), volatile)
}

/// What an OR over several relations says of one: `(a AND x) OR (b AND y)` implies `a OR b`. Terms that may
/// fail are left out, since they would be computed for more rows.
fn implied(graph: &Graph, e: &Expr, columns: &Columns) -> Option<Expr> {
    let Expr::Or(branches) = e else {
        return None;
    };
    let own = branches.iter().map(|branch| {
        let mut terms = branch.clone().conjuncts();
        terms.retain(|term| is_within(graph, term, columns) && term.is_leakproof());
        (!terms.is_empty()).then(|| Expr::all(terms))
    });
    own.collect::<Option<_>>().map(Expr::Or)
}

fn gather(rel: Rel, relations: &mut Vec<Rel>, terms: &mut Vec<Expr>) {
    match rel {
        Rel::Join {
            kind: JoinKind::Inner,
            left,
            right,
            on,
        } => {
            gather(*left, relations, terms);
            gather(*right, relations, terms);
            terms.extend(on.conjuncts());
        }
        Rel::Filter { input, predicate } if !predicate.is_volatile() => {
            gather(*input, relations, terms);
            terms.extend(predicate.conjuncts());
        }
        other => relations.push(other),
    }
}
