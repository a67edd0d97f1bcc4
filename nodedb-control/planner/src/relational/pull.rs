//! Decorrelation by pulling up: correlated conditions of a join's right side move into the join
//! condition.
//!
//! On its way up a condition passes projections (which keep the columns that it needs), inner joins,
//! the left side of other joins, and groupings and windows where it is an equality: these then have
//! the inner value as a further key. An aggregate without keys becomes one row per value of the
//! equalities, and its value for no rows (0 for a count, else NULL) comes from the outer join.
//!
//! A condition passes nothing that can raise a data error, which would then see the rows that the condition excludes.
//! The exception is a right side whose [`super::guards`] remove those rows.

use nodedb_expr::expr::{ColumnId, Expr};
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel, Scan};
use nodedb_types::DataType;

use super::graph::{
    Columns, Graph, Named, any_scan, column, extend, filter, join, kept, one_row, visible,
};
use super::raising::{operator_raises, plan_raises, raises, raises_on};
use super::unnest::count_or_zero;

/// The outcome of trying to decorrelate a dependent join by pulling up its conditions.
pub(super) enum Pulled {
    /// The decorrelated join. Its right side no longer refers to its left side.
    Done(Rel),
    /// Pulling up was not possible. This is the unchanged join.
    Not(Rel),
}

/// Tries to decorrelate a join by moving the correlated conditions of its right side into the join condition. A condition
/// is correlated if it refers to the `outer` columns. `is_guarded` says that the right side has exact guards.
pub(super) fn simple(graph: &mut Graph, rel: Rel, outer: &Columns, is_guarded: bool) -> Pulled {
    let ids: Named = outer.iter().copied().collect();
    let attempt = match &rel {
        Rel::Join {
            kind,
            left,
            right,
            on,
        } => of_join(graph, *kind, left, right, on, &ids, is_guarded),
        Rel::Mark {
            left,
            right,
            column,
            on,
            compare,
        } => {
            let mut pull = Pull {
                graph,
                outer: &ids,
                loose: true,
                any_row: compare.is_empty(),
                left,
                kind: JoinKind::Single,
                is_guarded,
                is_conditional: on.constant().is_none(),
            };
            pull.all(right).map(|(right, conditions)| {
                let mut on = on.clone().conjuncts();
                on.extend(conditions);
                Rel::Mark {
                    left: left.clone(),
                    right: Box::new(right),
                    column: *column,
                    on: Expr::all(on),
                    compare: compare.clone(),
                }
            })
        }
        _ => None,
    };
    match attempt {
        Some(done) => Pulled::Done(done),
        None => Pulled::Not(rel),
    }
}

fn of_join(
    graph: &mut Graph,
    kind: JoinKind,
    left: &Rel,
    right: &Rel,
    on: &Expr,
    outer: &Named,
    is_guarded: bool,
) -> Option<Rel> {
    let loose = matches!(kind, JoinKind::Semi | JoinKind::Anti);
    let mut pull = Pull {
        graph,
        outer,
        loose,
        any_row: loose && on.constant().is_some(),
        left,
        kind,
        is_guarded,
        is_conditional: !loose && on.constant().is_none(),
    };
    if let Some((right, conditions)) = pull.all(right) {
        let mut on = on.clone().conjuncts();
        on.extend(conditions);
        return Some(join(kind, left.clone(), right, on));
    }
    match kind {
        JoinKind::Single | JoinKind::Left => pull.aggregate(left, right, on),
        _ => None,
    }
}

struct Pull<'g> {
    graph: &'g mut Graph,
    outer: &'g Named,
    /// Whether the join only asks if there are rows, so that neither their order nor how often they
    /// come counts.
    loose: bool,
    /// Whether any row will do as well, so that a limit changes nothing. Not so for `IN` and `ANY`, nor
    /// below an operator that chooses among rows.
    any_row: bool,
    left: &'g Rel,
    /// The kind of the join. A mark join counts as a single join.
    kind: JoinKind,
    is_guarded: bool,
    /// Whether only some left rows reach the subquery, as in a branch of `CASE`.
    is_conditional: bool,
}

/// A relation, and the conditions that were in it.
type Without = (Rel, Vec<Expr>);

/// Inner values as keys under new ids, and what each must equal.
type Equalities = (Vec<(ColumnId, Expr)>, Vec<Expr>);

impl Pull<'_> {
    fn refers(&self, e: &Expr) -> bool {
        let mut used = Named::new();
        self.graph.used(e, &mut used);
        self.outer.keys().any(|id| used.contains_key(id))
    }

    fn is_free(&self, rel: &Rel) -> bool {
        let free = self.graph.free(rel);
        !self.outer.keys().any(|id| free.contains_key(id))
    }

    /// Takes out every condition that refers outside; `None` when something else does, too.
    fn all(&mut self, rel: &Rel) -> Option<Without> {
        let (rel, conditions) = self.rel(rel.clone())?;
        self.is_free(&rel).then_some((rel, conditions))
    }

    fn split(&self, terms: Vec<Expr>) -> (Vec<Expr>, Vec<Expr>) {
        terms.into_iter().partition(|e| self.refers(e))
    }

    fn rel(&mut self, rel: Rel) -> Option<Without> {
        if self.is_free(&rel) {
            return (self.is_guarded || !plan_raises(self.graph, &rel))
                .then_some((rel, Vec::new()));
        }
        if !self.is_guarded && !matches!(rel, Rel::Filter { .. }) && operator_raises(&rel) {
            return None;
        }
        let above = (self.loose, self.any_row);
        match rel {
            Rel::Project { .. } | Rel::Sort { .. } | Rel::Distinct { .. } | Rel::Limit { .. } => {}
            Rel::Aggregate { .. } => (self.loose, self.any_row) = (false, false),
            _ => self.any_row = false,
        }
        let pulled = self.operator(rel);
        (self.loose, self.any_row) = above;
        pulled
    }

    /// Pulls the correlated terms out of a filter. Terms that can raise are tested after the others.
    fn filter(&mut self, input: Rel, predicate: Expr) -> Option<Without> {
        let (mut input, mut conditions) = self.rel(input)?;
        let terms = predicate.conjuncts().into_iter();
        let (raising, safe): (Vec<_>, _) = terms.partition(|e| raises_on(&input, e));
        let (outside, mut own) = self.split(safe);
        conditions.extend(outside);
        // Without a key, a guard would compare all pairs of rows.
        let is_keyless = matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
            && !conditions
                .iter()
                .chain(&raising)
                .any(|e| is_equality(e) && self.refers(e));
        if self.is_guarded || is_keyless || raising.iter().all(|e| self.refers(e)) {
            let (outside, inside) = self.split(raising);
            conditions.extend(outside);
            if self.is_guarded || inside.is_empty() || !inside.iter().all(can_be_tried) {
                own.extend(inside);
            } else {
                input = self.with_errors_kept(
                    filter(input, std::mem::take(&mut own)),
                    inside,
                    &mut conditions,
                );
            }
        } else if self.can_test_pairs(&input, &conditions) {
            conditions.extend(raising);
        } else {
            return None;
        }
        self.are_keys_safe(&input, &conditions)
            .then(|| (filter(input, own), conditions))
    }

    /// Filters `input` by `terms`, but keeps the rows for which they fail. The join gets a last condition that raises
    /// the error for such a row, if it satisfies the other `conditions`.
    fn with_errors_kept(
        &mut self,
        input: Rel,
        terms: Vec<Expr>,
        conditions: &mut Vec<Expr>,
    ) -> Rel {
        let unless = |branches: Vec<(Expr, Expr)>, otherwise| Expr::Case {
            branches,
            otherwise: Box::new(otherwise),
            data_type: DataType::Bool,
        };
        let is_true = |term| Expr::Same(Box::new(term), Box::new(Expr::bool(true)));
        let rejects = |term| (is_true(term).negate(), Expr::bool(false));
        let holds = unless(terms.into_iter().map(rejects).collect(), Expr::bool(true));
        let id = self.graph.fresh();
        let outcome = Expr::column(id, DataType::Bool);
        let rows = extend(input, vec![(id, holds.clone().into_try())]);
        conditions.push(unless(vec![(outcome.clone(), Expr::bool(true))], holds));
        filter(
            rows,
            vec![Expr::Coalesce(
                vec![outcome, Expr::bool(true)],
                DataType::Bool,
            )],
        )
    }

    /// Whether terms on the rows of `input` can be tested in the join instead, at about the same cost. That needs a join by
    /// a primary key, whose condition predicate pushdown leaves alone.
    fn can_test_pairs(&self, input: &Rel, conditions: &[Expr]) -> bool {
        let pairs = conditions.iter().filter_map(Expr::equated);
        let keys: Vec<ColumnId> = pairs.flat_map(|(a, b)| [a, b]).collect();
        let is_unique = |scan: &Scan| {
            let key = &scan.collection.key;
            !key.is_empty() && key.iter().all(|at| keys.contains(&scan.columns[*at]))
        };
        matches!(
            self.kind,
            JoinKind::Semi | JoinKind::Anti | JoinKind::Single
        ) && !has_inner_join(input)
            && (any_scan(input, &is_unique) || any_scan(self.left, &is_unique))
    }

    /// A join computes its keys for all rows before it tests anything. So a key that can raise must not depend on another
    /// condition to exclude rows of its side.
    fn are_keys_safe(&self, input: &Rel, conditions: &[Expr]) -> bool {
        let is_outer = |e: &Expr| {
            self.inner_columns(std::slice::from_ref(e), input)
                .is_empty()
        };
        let keys = conditions
            .iter()
            .filter(|e| is_equality(e) && self.refers(e));
        let mut operands = keys.flat_map(Expr::children).filter(|e| raises(e));
        operands.all(|e| {
            if is_outer(e) {
                !self.is_conditional && !conditions.iter().any(is_outer)
            } else {
                conditions.len() == 1 || self.refers(e)
            }
        })
    }

    fn operator(&mut self, rel: Rel) -> Option<Without> {
        match rel {
            Rel::Filter { input, predicate } => self.filter(*input, predicate),
            Rel::Project {
                input,
                mut expressions,
            } => {
                if expressions.iter().any(|(_, e)| self.refers(e)) {
                    return None;
                }
                let (input, conditions) = self.rel(*input)?;
                for (id, data_type) in self.inner_columns(&conditions, &input) {
                    match expressions.iter().find(|(known, _)| *known == id) {
                        Some((_, Expr::Column { id: same, .. })) if *same == id => {}
                        Some(_) => return None,
                        None => expressions.push((id, Expr::column(id, data_type))),
                    }
                }
                let rel = Rel::Project {
                    input: Box::new(input),
                    expressions,
                };
                Some((rel, conditions))
            }
            Rel::Sort { input, .. } if self.loose => self.rel(*input),
            // An aggregate above may collect the rows in this order.
            Rel::Sort { input, keys } => {
                let (input, conditions) = self.rel(*input)?;
                let input = Box::new(input);
                Some((Rel::Sort { input, keys }, conditions))
            }
            Rel::Distinct {
                input, on: None, ..
            } if self.loose => self.rel(*input),
            Rel::Limit {
                input,
                limit,
                offset: None,
            } if self.any_row && limit.as_ref().is_none_or(is_positive) => self.rel(*input),
            Rel::Join {
                kind: JoinKind::Inner,
                left,
                right,
                on,
            } => {
                let (left, mut conditions) = self.rel(*left)?;
                let (right, more) = self.rel(*right)?;
                conditions.extend(more);
                let (outside, own) = self.split(on.conjuncts());
                conditions.extend(outside);
                Some((join(JoinKind::Inner, left, right, own), conditions))
            }
            Rel::Join {
                kind: kind @ (JoinKind::Left | JoinKind::Semi | JoinKind::Anti | JoinKind::Single),
                left,
                right,
                on,
            } => {
                let (left, conditions) = self.rel(*left)?;
                Some((join(kind, left, *right, on.conjuncts()), conditions))
            }
            Rel::Mark {
                left,
                right,
                column,
                on,
                compare,
            } => {
                let (left, conditions) = self.rel(*left)?;
                let rel = Rel::Mark {
                    left: Box::new(left),
                    right,
                    column,
                    on,
                    compare,
                };
                Some((rel, conditions))
            }
            Rel::Aggregate {
                input,
                mut keys,
                sets: None,
                aggregates,
            } if !keys.is_empty() => {
                let (input, conditions) = self.rel(*input)?;
                let (inner, conditions) = self.equalities(conditions, &input)?;
                keys.extend(inner);
                let rel = Rel::Aggregate {
                    input: Box::new(input),
                    keys,
                    sets: None,
                    aggregates,
                };
                Some((rel, conditions))
            }
            _ => None,
        }
    }

    /// Columns of a relation that conditions refer to.
    fn inner_columns(&self, conditions: &[Expr], rel: &Rel) -> Named {
        let mut used = Named::new();
        for e in conditions {
            self.graph.used(e, &mut used);
        }
        let inner: Named = visible(rel).into_iter().collect();
        used.retain(|id, _| inner.contains_key(id));
        used
    }

    /// Conditions that are all `inner = outer`: the inner sides under new ids, and the equalities of
    /// these. `rel`: what the inner sides are computed from.
    fn equalities(&mut self, conditions: Vec<Expr>, rel: &Rel) -> Option<Equalities> {
        let mut keys = Vec::new();
        let mut equal = Vec::new();
        for e in conditions {
            let (l, r, exact) = match e {
                Expr::Compare(CompareOp::Eq, l, r) => (*l, *r, false),
                Expr::Same(l, r) => (*l, *r, true),
                _ => return None,
            };
            let (inner, outer) = match (self.refers(&l), self.refers(&r)) {
                (false, true) => (l, r),
                (true, false) => (r, l),
                _ => return None,
            };
            // The outer side must be a value of the row around alone.
            if !self
                .inner_columns(std::slice::from_ref(&outer), rel)
                .is_empty()
            {
                return None;
            }
            let id = self.graph.fresh();
            let key = Box::new(Expr::column(id, inner.data_type()));
            keys.push((id, inner));
            equal.push(if exact {
                Expr::Same(key, Box::new(outer))
            } else {
                Expr::Compare(CompareOp::Eq, key, Box::new(outer))
            });
        }
        Some((keys, equal))
    }

    /// `left` with the value of an aggregate without keys, below projections.
    fn aggregate(&mut self, left: &Rel, right: &Rel, on: &Expr) -> Option<Rel> {
        // Under any other condition the row of the aggregate may be missing.
        on.constant()
            .filter(|value| **value == nodedb_types::Value::Bool(true))?;
        let mut projections = Vec::new();
        let mut below = right.clone();
        while let Rel::Project { input, expressions } = below {
            projections.push(expressions);
            below = *input;
        }
        if !self.is_guarded && operator_raises(&below) {
            return None;
        }
        let Rel::Aggregate {
            input,
            keys,
            sets: None,
            aggregates,
        } = below
        else {
            return None;
        };
        if !keys.is_empty() {
            return None;
        }
        let (input, conditions) = self.all(&input)?;
        let (keys, equal) = self.equalities(conditions, &input)?;
        let values: Columns = aggregates.iter().map(|(id, a)| (*id, a.returns)).collect();
        let counts: Vec<ColumnId> = aggregates
            .iter()
            .filter(|(_, call)| call.kind.is_count())
            .map(|(id, _)| *id)
            .collect();
        let grouped = Rel::Aggregate {
            input: Box::new(input),
            keys,
            sets: None,
            aggregates,
        };
        if !self.is_free(&grouped) {
            return None;
        }
        let around = visible(left);
        let mut rel = join(JoinKind::Left, left.clone(), grouped, equal);
        let mut expressions = kept(&around);
        expressions.extend(values.iter().map(|value| {
            let e = if counts.contains(&value.0) {
                count_or_zero(value)
            } else {
                column(value)
            };
            (value.0, e)
        }));
        rel = Rel::Project {
            input: Box::new(rel),
            expressions,
        };
        for shown in projections.into_iter().rev() {
            let mut expressions = kept(&around);
            let known = |id: &ColumnId| around.iter().any(|(known, _)| known == id);
            expressions.extend(shown.into_iter().filter(|(id, _)| !known(id)));
            let input = std::mem::replace(&mut rel, one_row());
            rel = Rel::Project {
                input: Box::new(input),
                expressions,
            };
        }
        Some(rel)
    }
}

/// Whether the error of a term can be caught, and be raised later by evaluating it again.
fn can_be_tried(term: &Expr) -> bool {
    !term.is_volatile() && !term.calls_routine()
}

fn is_equality(e: &Expr) -> bool {
    matches!(e, Expr::Compare(CompareOp::Eq, ..) | Expr::Same(..))
}

fn has_inner_join(rel: &Rel) -> bool {
    matches!(rel, Rel::Join { kind, .. } if *kind == JoinKind::Inner)
        || rel.inputs().first().copied().is_some_and(has_inner_join)
}

/// A limit that leaves a row where there is one.
fn is_positive(limit: &Expr) -> bool {
    match limit {
        Expr::Constant(nodedb_types::Value::Int8(n), DataType::Int8) => *n > 0,
        Expr::Constant(nodedb_types::Value::Null, _) => true,
        _ => false,
    }
}
