//! Keeps a correlated subquery from failing on rows that the query excludes.
//!
//! A subquery that can raise a data error ([`super::raising`]) is computed only for its *domain*, the outer
//! values that it refers to, and not for all rows of its tables. This module narrows both sides:
//!
//! * **Outer rows.** Conditions move below dependent joins before the domain is taken ([`lower_conditions`]).
//! * **Inner rows.** A *guard* is a semi join of one of the subquery's tables with the domain, on the correlated
//!   conditions ([`add`]). It never changes a result, because those conditions also stay in their place. Predicate
//!   pushdown moves nothing that can raise below a guard.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::{JoinKind, Rel, SetKind};

use super::fail_closed::reads_safe_columns;
use super::graph::{Columns, Graph, column, filter, join, kept, one_row, substituted, visible};
use super::raising::{node_raises, tree_raises};

fn has(columns: &Columns, id: ColumnId) -> bool {
    columns.iter().any(|(known, _)| *known == id)
}

fn reads(e: &Expr, columns: &Columns) -> bool {
    e.columns().iter().any(|(id, _)| has(columns, *id))
}

/// Rewrites a condition on the rows of `rel` for its input at position `at`. Returns `None` if testing the condition there
/// could change the result. Columns of enclosing queries count as constants.
fn for_input(rel: &Rel, at: usize, term: &Expr) -> Option<Expr> {
    if rel.expressions().into_iter().any(Expr::is_volatile) {
        return None;
    }
    let input = rel.inputs()[at];
    let unchanged = || kept(&visible(input));
    let meanings = match rel {
        Rel::Project { expressions, .. } => expressions.clone(),
        Rel::Aggregate {
            keys, sets: None, ..
        } if !keys.is_empty() => keys.clone(),
        Rel::SetOperation {
            kind: SetKind::Union,
            all: true,
            columns,
            ..
        } => {
            let pairs = columns.iter().zip(input.columns());
            pairs.map(|((id, _), own)| (*id, column(&own))).collect()
        }
        Rel::Window { calls, .. } => {
            let mut keys = unchanged();
            keys.retain(|(_, key)| calls.iter().all(|(_, call)| call.partition.contains(key)));
            keys
        }
        Rel::Sort { .. } | Rel::Distinct { on: None, .. } | Rel::Expand { .. } => unchanged(),
        // A row policy stays directly above its scan.
        Rel::Filter { .. } if matches!(input, Rel::Scan(scan) if scan.allowed.is_some()) => {
            return None;
        }
        Rel::Filter { .. } if term.is_leakproof() => unchanged(),
        Rel::Limit { .. }
            if rel.is_barrier() && term.is_leakproof() && reads_safe_columns(input, term) =>
        {
            unchanged()
        }
        Rel::Mark { .. } if at == 0 => unchanged(),
        Rel::Join { kind, .. } => match (kind, at) {
            (JoinKind::Inner, _)
            | (JoinKind::Right, 1)
            | (JoinKind::Left | JoinKind::Single | JoinKind::Semi | JoinKind::Anti, 0) => {
                unchanged()
            }
            _ => return None,
        },
        _ => return None,
    };
    let own = visible(rel);
    let is_known = |id| !has(&own, id) || meanings.iter().any(|(known, _)| *known == id);
    let is_movable = term.columns().into_iter().all(|(id, _)| is_known(id));
    is_movable.then(|| substituted(term.clone(), &meanings))
}

/// Whether a tree has a join whose right side refers to other rows.
fn has_dependent_join(graph: &Graph, rel: &Rel) -> bool {
    let is_dependent = matches!(rel, Rel::Join { right, .. } | Rel::Mark { right, .. }
        if !graph.free(right).is_empty());
    let mut inputs = rel.inputs().into_iter();
    is_dependent || inputs.any(|input| has_dependent_join(graph, input))
}

/// Moves the conditions of a filter or an inner join one operator down, if there is a dependent join below them. Call this
/// from the top down and before decorrelation, because no condition enters a shared subplan afterwards.
pub(super) fn lower_conditions(graph: &Graph, rel: &mut Rel) {
    let (Rel::Filter { predicate: on, .. }
    | Rel::Join {
        kind: JoinKind::Inner,
        on,
        ..
    }) = &*rel
    else {
        return;
    };
    if on.constant().is_some() || !has_dependent_join(graph, rel) {
        return;
    }
    *rel = match std::mem::replace(rel, one_row()) {
        Rel::Filter { input, predicate } => {
            let (mut input, mut terms) = (*input, predicate.conjuncts());
            while let Rel::Filter {
                input: below,
                predicate,
            } = input
            {
                (input, terms) = (*below, [predicate.conjuncts(), terms].concat());
            }
            let rest = lower(graph, &mut input, terms);
            if rest.is_empty() {
                lower_conditions(graph, &mut input);
                input
            } else {
                filter(input, rest)
            }
        }
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => {
            let mut joined = join(kind, *left, *right, Vec::new());
            let rest = lower(graph, &mut joined, on.conjuncts());
            if let Rel::Join { on, .. } = &mut joined {
                *on = Expr::all(rest);
            }
            joined
        }
        other => other,
    };
}

/// Moves conditions on the rows of `rel` into its inputs. Returns the conditions that must stay above it.
fn lower(graph: &Graph, rel: &mut Rel, terms: Vec<Expr>) -> Vec<Expr> {
    let is_join = matches!(rel, Rel::Join { .. });
    let is_wanted = |(at, input)| !is_join || at == 0 || has_dependent_join(graph, input);
    let wanted: Vec<bool> = rel
        .inputs()
        .into_iter()
        .enumerate()
        .map(is_wanted)
        .collect();
    let (own, raises) = (visible(rel), tree_raises(rel));
    let (mut moved, mut rest) = (vec![Vec::new(); wanted.len()], Vec::new());
    let mut follows_volatile = false;
    for term in terms {
        follows_volatile |= term.is_volatile();
        // A correlated condition is easier to pull up from where it is.
        let stays = follows_volatile && term.may_fail()
            || !raises && term.columns().iter().any(|(id, _)| !has(&own, *id));
        let mut is_moved = false;
        for at in (0..wanted.len()).filter(|at| wanted[*at] && !stays) {
            let below = for_input(rel, at, &term);
            is_moved |= below.is_some();
            moved[at].extend(below);
        }
        if !is_moved {
            rest.push(term);
        }
    }
    for (input, terms) in rel.inputs_mut().into_iter().zip(moved) {
        *input = filter(std::mem::replace(input, one_row()), terms);
    }
    rest
}

/// Adds guards below one filter or inner join, for its conditions that refer to the columns `outer`. The shared subplan
/// `domain` has the values of these columns.
///
/// Returns `None` if there are no such conditions. Otherwise says whether the guards are exact: each row that passes them
/// satisfies all those conditions for some outer row.
pub(super) fn add(
    graph: &mut Graph,
    rel: &mut Rel,
    domain: usize,
    outer: &Columns,
) -> Option<bool> {
    let (mut terms, rows) = match rel {
        Rel::Filter { input, predicate } => (predicate.clone().conjuncts(), &mut **input),
        Rel::Join {
            kind: JoinKind::Inner,
            on,
            ..
        } => (on.clone().conjuncts(), rel),
        _ => return None,
    };
    terms.retain(|e| reads(e, outer));
    (!terms.is_empty()).then(|| restrict(graph, rows, terms, domain, outer))
}

/// Adds guards to a whole query tree, and returns the results of [`add`].
pub(super) fn add_all(
    graph: &mut Graph,
    rel: &mut Rel,
    domain: usize,
    outer: &Columns,
) -> Vec<bool> {
    let mut are_exact = Vec::new();
    for input in rel.inputs_mut() {
        are_exact.extend(add_all(graph, input, domain, outer));
    }
    are_exact.extend(add(graph, rel, domain, outer));
    are_exact
}

/// Adds guards to `rel`, as far down as the conditions `terms` can go. Returns whether they are exact.
fn restrict(
    graph: &mut Graph,
    rel: &mut Rel,
    terms: Vec<Expr>,
    domain: usize,
    outer: &Columns,
) -> bool {
    let count = terms.len();
    let (mut moved, mut here) = (vec![Vec::new(); rel.inputs().len()], Vec::new());
    let own = visible(rel);
    for term in terms {
        if term.is_volatile()
            || term.calls_routine()
            || term.any(|part| node_raises(part) && reads(part, &own))
        {
            continue;
        }
        let mut is_moved = false;
        for (at, of_input) in moved.iter_mut().enumerate() {
            let below = for_input(rel, at, &term);
            is_moved |= below.is_some();
            of_input.extend(below);
        }
        // A condition on the outer row alone may protect the other conditions, so every guard gets it.
        if !is_moved || !reads(&term, &own) {
            here.push((term, is_moved));
        }
    }
    let mut are_exact = Vec::new();
    for (input, terms) in rel.inputs_mut().into_iter().zip(moved) {
        let has_all = terms.len() == count;
        are_exact
            .push(!terms.is_empty() && restrict(graph, input, terms, domain, outer) && has_all);
    }
    let is_known = |id| has(&own, id) || has(outer, id);
    here.retain(|(term, _)| term.columns().into_iter().all(|(id, _)| is_known(id)));
    // A guard above a join would keep computed join keys from reaching it.
    if matches!(rel, Rel::Join { .. }) {
        return are_exact.contains(&true);
    }
    if here.iter().all(|(_, is_moved)| *is_moved) {
        return !are_exact.is_empty() && !are_exact.contains(&false);
    }
    let is_exact = here.len() == count;
    let columns = graph.fresh_for(outer);
    let pairs = outer.iter().zip(&columns);
    let meanings: Vec<_> = pairs.map(|((id, _), own)| (*id, column(own))).collect();
    let on = here.into_iter().map(|(e, _)| substituted(e, &meanings));
    let values = Rel::Shared {
        part: domain,
        columns,
    };
    graph.guard_domains.insert(domain);
    let rows = std::mem::replace(rel, one_row());
    *rel = join(JoinKind::Semi, rows, values, on.collect());
    is_exact
}
