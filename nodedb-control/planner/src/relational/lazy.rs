//! Rewrites for the lazy executor, which give an operator with effects only the rows that PostgreSQL would give it.
//!
//! * Conditions without effects move below those with effects, and into the sides of joins.
//! * A sort would read all rows. It moves below the effects if an index gives its order, and is dropped if its input has
//!   that order already.
//! * The side of a join that has the effects drives the join.
//!
//! [`prepared`] rewrites only the top of a tree. The executor calls it for each operator that it opens.
//!
//! The functions that move conditions recurse only into the inputs of the tree that they were given, and never into a
//! tree that they have built. So they visit each operator once (B1).

use std::collections::BTreeSet;

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::rel::lazy::Laziness;
use nodedb_expr::rel::recursion::is_in_recursion;
use nodedb_expr::rel::{JoinKind, Query, Rel, SortKey};

use super::graph::{Columns, filter, one_row, substituted, visible};

fn has_effects(rel: &Rel) -> bool {
    rel.laziness() != Laziness::Never
}

fn is_pure(e: &Expr) -> bool {
    e.laziness() == Laziness::Never
}

/// Whether a relation refers neither to an outer row nor to the working table of a recursion.
pub fn stands_alone(rel: &mut Rel) -> bool {
    rel.outer_columns().is_empty() && !is_in_recursion(rel, &mut Vec::new())
}

/// Returns the columns that expressions refer to, also from their subqueries.
pub fn used_by<'e>(expressions: impl IntoIterator<Item = &'e Expr>) -> BTreeSet<ColumnId> {
    let mut all = BTreeSet::new();
    for e in expressions {
        e.visit(&mut |part| match part {
            Expr::Column { id, .. } => {
                all.insert(*id);
            }
            Expr::Subquery(subquery) => {
                all.extend(subquery.rel.outer_columns().into_iter().map(|(id, _)| id));
            }
            _ => {}
        });
    }
    all
}

/// Returns those columns of `rel` that are in `wanted`, each once.
pub fn among(rel: &Rel, mut wanted: BTreeSet<ColumnId>) -> Columns {
    let mut columns = visible(rel);
    columns.retain(|(id, _)| wanted.remove(id));
    columns
}

/// Replaces columns by their `values` everywhere in a tree.
pub fn fill(rel: &mut Rel, values: &[(ColumnId, Expr)]) {
    let Ok(()) = rel.map_expressions::<!>(&mut |e| {
        Ok(match e {
            Expr::Column { .. } => substituted(e, values),
            other => other,
        })
    });
}

/// Replaces columns by their `values` in an expression and its subqueries.
pub fn filled(e: Expr, values: &[(ColumnId, Expr)]) -> Expr {
    let Ok(e) = e.transform::<!>(&mut |part| {
        Ok(match part {
            Expr::Column { .. } => substituted(part, values),
            Expr::Subquery(mut subquery) => {
                fill(&mut subquery.rel, values);
                Expr::Subquery(subquery)
            }
            other => other,
        })
    });
    e
}

/// Gives a locking query those of `terms` that it can test before it locks a row. They call its result columns `ids`.
pub fn narrow(query: &mut Query, ids: &[ColumnId], terms: Vec<Expr>) {
    let (mut volatile, mut pending) = (BTreeSet::new(), vec![&query.rel]);
    while let Some(rel) = pending.pop() {
        if let Rel::Project { expressions, .. } = rel {
            let own = expressions.iter().filter(|(_, e)| e.is_volatile());
            volatile.extend(own.map(|(id, _)| *id));
        }
        pending.extend(rel.inputs());
    }
    let columns = ids.iter().zip(&query.columns);
    let columns = columns.filter(|(_, (own, _))| !volatile.contains(own));
    let meanings = Vec::from_iter(
        columns.map(|(id, (own, column))| (*id, Expr::column(*own, column.data_type))),
    );
    let is_known = |(id, _): &(ColumnId, _)| meanings.iter().any(|(own, _)| own == id);
    let terms = terms
        .into_iter()
        .filter(|e| e.runs_on_cores() && e.columns().iter().all(is_known));
    let terms = terms.map(|e| substituted(e, &meanings)).collect();
    let unsorted = if matches!(query.rel, Rel::Sort { .. }) {
        query.rel.inputs_mut().swap_remove(0)
    } else {
        &mut query.rel
    };
    *unsorted = filter(std::mem::replace(unsorted, one_row()), terms);
}

/// Rewrites the top of a tree. `is_partial`: its consumer may stop before the last row.
pub fn prepared(rel: Rel, is_partial: bool) -> Rel {
    if !rel.laziness().applies(is_partial) {
        return rel;
    }
    match normalized(rel) {
        Rel::Sort { input, keys } if is_partial => {
            match sunk((*input).clone(), keys.clone(), Place::Top) {
                Some(rel) => prepared(rel, is_partial),
                None => Rel::Sort { input, keys },
            }
        }
        other => other,
    }
}

/// Puts the conditions of a filter or a join in their place, and turns a computed limit into a plain one.
pub fn normalized(mut rel: Rel) -> Rel {
    super::calls::drop_unneeded(&mut rel);
    if let Some(limit) = rel.computed_limit() {
        return Rel::Limit {
            input: Box::new(sorted(limit.input.clone(), limit.order.to_vec())),
            limit: limit.limit.cloned(),
            offset: limit.offset.cloned(),
        };
    }
    let Rel::Filter { input, predicate } = rel else {
        return with_effects_driving(rel);
    };
    let terms = predicate.conjuncts();
    if terms.is_empty() && has_effects(&input) {
        return normalized(*input);
    }
    let (pure, others): (Vec<_>, Vec<_>) = terms.into_iter().partition(is_pure);
    let (input, left) = pushed(*input, vec![pure]);
    let left = Vec::from_iter(left.into_iter().flatten().chain(others));
    if left.is_empty() && has_effects(&input) {
        with_effects_driving(input)
    } else {
        filter(input, left)
    }
}

/// Chooses the left side of a join, and puts the conditions of an inner join in their place.
fn with_effects_driving(rel: Rel) -> Rel {
    match rel {
        Rel::Join {
            kind: JoinKind::Right,
            left,
            right,
            on,
        } => Rel::Join {
            kind: JoinKind::Left,
            left: right,
            right: left,
            on,
        },
        Rel::Join {
            kind: JoinKind::Inner,
            mut left,
            mut right,
            on,
        } => {
            if !has_effects(&left) && has_effects(&right) && stands_alone(&mut right) {
                std::mem::swap(&mut left, &mut right);
            }
            let (pure, others): (Vec<_>, Vec<_>) = on.conjuncts().into_iter().partition(is_pure);
            let join = Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                on: Expr::bool(true),
            };
            filter(filtered(join, vec![pure]), others)
        }
        other => other,
    }
}

/// The conditions of filters that stand above each other, the lowest filter first. A filter may hide rows from the later
/// ones (S1).
type Steps = Vec<Vec<Expr>>;

fn stacked(rel: Rel, steps: Steps) -> Rel {
    steps.into_iter().fold(rel, filter)
}

fn filtered(rel: Rel, steps: Steps) -> Rel {
    let (rel, left) = pushed(rel, steps);
    stacked(rel, left)
}

/// Returns the conditions that move below an operator, and those that stay above it. Only a leakproof condition passes one
/// of an earlier step.
fn split(steps: Steps, can_move: impl Fn(&Expr) -> bool) -> (Steps, Steps) {
    let (mut moved, mut left, mut is_behind) = (Steps::new(), Steps::new(), false);
    for step in steps {
        let moves = |e: &Expr| can_move(e) && (!is_behind || e.is_leakproof());
        let (below, above): (Vec<_>, Vec<_>) = step.into_iter().partition(moves);
        is_behind |= !above.is_empty();
        moved.push(below);
        left.push(above);
    }
    (moved, left)
}

/// Moves conditions without effects into `rel`. Also returns those that must be tested above it.
fn pushed(rel: Rel, mut steps: Steps) -> (Rel, Steps) {
    steps.retain(|step| !step.is_empty());
    if steps.is_empty() {
        return (rel, steps);
    }
    match rel {
        Rel::Sort { input, keys } => (sorted(filtered(*input, steps), keys), Vec::new()),
        rel if !has_effects(&rel) => (stacked(rel, steps), Vec::new()),
        rel if rel.computed_limit().is_some() => (rel, steps),
        mut rel if rel.is_barrier() => {
            let (moved, left) = split(steps, Expr::is_leakproof);
            let input = rel.inputs_mut().swap_remove(0);
            *input = filtered(std::mem::replace(input, one_row()), moved);
            (rel, left)
        }
        Rel::Filter { input, predicate } => {
            let (pure, others): (Vec<_>, Vec<_>) =
                predicate.conjuncts().into_iter().partition(is_pure);
            steps.insert(0, pure);
            (filter(filtered(*input, steps), others), Vec::new())
        }
        Rel::Project { input, expressions } => {
            let is_plain = |id: &ColumnId| {
                let meaning = expressions.iter().find(|(own, _)| own == id);
                meaning.is_some_and(|(_, e)| !e.is_volatile() && !e.has_subquery())
            };
            let moves = |term: &Expr| !term.has_subquery() && used_by([term]).iter().all(is_plain);
            let (moved, left) = split(steps, moves);
            let below = |step: Vec<Expr>| {
                Vec::from_iter(step.into_iter().map(|e| substituted(e, &expressions)))
            };
            let input = Box::new(filtered(*input, moved.into_iter().map(below).collect()));
            (Rel::Project { input, expressions }, left)
        }
        Rel::Join {
            kind: kind @ (JoinKind::Inner | JoinKind::Left),
            left,
            right,
            on,
        } => {
            let (mut of_left, mut of_right) = (Steps::new(), Steps::new());
            let (mut on, mut above) = (on.conjuncts(), Steps::new());
            for step in steps {
                let (own, others): (Vec<_>, Vec<_>) =
                    step.into_iter().partition(|e| is_within(e, &left));
                of_left.push(own);
                if kind == JoinKind::Inner {
                    on.extend(others);
                } else {
                    above.push(others);
                }
                let own = on.extract_if(.., |e| is_pure(e) && is_within(e, &right));
                of_right.push(own.collect());
            }
            let join = Rel::Join {
                kind,
                left: Box::new(filtered(*left, of_left)),
                right: Box::new(filtered(*right, of_right)),
                on: Expr::all(on),
            };
            (join, above)
        }
        other => (other, steps),
    }
}

fn is_within(e: &Expr, rel: &Rel) -> bool {
    let used = used_by([e]);
    !e.is_volatile() && used.len() == among(rel, used).len()
}

fn sorted(input: Rel, keys: Vec<SortKey>) -> Rel {
    if keys.is_empty() {
        input
    } else {
        let input = Box::new(input);
        Rel::Sort { input, keys }
    }
}

/// How far a sort has moved.
#[derive(Clone, Copy, PartialEq)]
enum Place {
    /// It stands above the select list of its query.
    Top,
    /// It has passed that select list, which is computed after the sort in any case.
    BelowList,
    /// It has passed conditions or joins. PostgreSQL reads their rows in order only through an index.
    BelowEffects,
}

/// Returns `rel` in the order of `keys`, with no sort above its effects. `None` if all effects must come first.
fn sunk(rel: Rel, keys: Vec<SortKey>, place: Place) -> Option<Rel> {
    if !keys.iter().all(|key| is_pure(&key.expr)) {
        return None;
    }
    if !has_effects(&rel) {
        let is_cheap = place != Place::BelowEffects || is_indexed(&rel, &keys.first()?.expr);
        return is_cheap.then(|| sorted(rel, keys));
    }
    let rel = normalized(rel);
    if has_order(&rel, &keys) {
        return Some(rel);
    }
    match rel {
        Rel::Project { input, expressions } => {
            // The binder has moved the other calls above the sort. Those that are left belong to a subquery in FROM.
            let is_late = |e: &Expr| is_pure(e) || place == Place::Top && e.has_subquery();
            if !expressions.iter().all(|(_, e)| is_late(e)) {
                return None;
            }
            let keys = keys_below(keys, &expressions)?;
            let place = if place == Place::Top {
                Place::BelowList
            } else {
                place
            };
            let input = Box::new(sunk(*input, keys, place)?);
            Some(Rel::Project { input, expressions })
        }
        Rel::Filter { input, predicate } => {
            let input = Box::new(sunk(*input, keys, Place::BelowEffects)?);
            Some(Rel::Filter { input, predicate })
        }
        Rel::Join {
            kind: kind @ (JoinKind::Inner | JoinKind::Left),
            left,
            right,
            on,
        } if keys.iter().all(|key| is_within(&key.expr, &left)) => {
            let left = Box::new(sunk(*left, keys, Place::BelowEffects)?);
            Some(Rel::Join {
                kind,
                left,
                right,
                on,
            })
        }
        _ => None,
    }
}

/// Returns sort keys in terms of the input of a projection. `None` if one of them cannot be computed twice.
fn keys_below(keys: Vec<SortKey>, expressions: &[(ColumnId, Expr)]) -> Option<Vec<SortKey>> {
    let below = |key: SortKey| {
        let expr = substituted(key.expr, expressions);
        (!expr.is_volatile() && !expr.has_subquery()).then_some(SortKey { expr, ..key })
    };
    keys.into_iter().map(below).collect()
}

/// Whether the rows of `rel` come in the order of `keys`.
fn has_order(rel: &Rel, keys: &[SortKey]) -> bool {
    let begins = |own: &[SortKey]| {
        let is_same = |(a, b): (&SortKey, &SortKey)| {
            (a.descending, a.nulls_first) == (b.descending, b.nulls_first) && a.expr == b.expr
        };
        keys.len() <= own.len() && keys.iter().zip(own).all(is_same)
    };
    // The executors turn a subquery into a join, which loses the order.
    let has_subquery = rel.expressions().into_iter().any(Expr::has_subquery);
    match rel {
        Rel::Sort { keys: own, .. } => begins(own),
        // PostgreSQL knows the order neither of a `WITH` query nor of locked rows.
        Rel::Limit { input, .. } => !rel.is_fence() && has_order(input, keys),
        Rel::Filter { input, .. } => !has_subquery && has_order(input, keys),
        Rel::Project { input, expressions } => {
            let below = keys_below(keys.to_vec(), expressions);
            !has_subquery && below.is_some_and(|keys| has_order(input, &keys))
        }
        _ => false,
    }
}

/// Whether an index or a sort in `rel` has `key`, so that PostgreSQL can return the first rows without reading the others.
fn is_indexed(rel: &Rel, key: &Expr) -> bool {
    match rel {
        Rel::Scan(scan) => {
            let position = key.as_column().and_then(|id| scan.position(id));
            let has_index = |at: usize| {
                let mut indexes = scan.indexes.iter();
                scan.collection.is_key(at)
                    || indexes.any(|own| own.method == "btree" && own.columns.contains(&at))
            };
            position.is_some_and(has_index)
                || scan.computed.iter().any(|(_, e)| e.is_equivalent(key))
        }
        Rel::Sort { keys, .. } => keys.first().is_some_and(|own| own.expr == *key),
        Rel::Project { input, expressions } => {
            is_indexed(input, &substituted(key.clone(), expressions))
        }
        Rel::Filter { .. } | Rel::Limit { .. } | Rel::Join { .. } => {
            rel.inputs().into_iter().any(|input| is_indexed(input, key))
        }
        _ => false,
    }
}
