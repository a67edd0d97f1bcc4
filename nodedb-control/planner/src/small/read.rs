//! The read of one table: which conditions go to the cores, and whether a subquery supplies its keys.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::history::SUBQUERY_BEFORE_ROWS;
use nodedb_expr::rel::{Scan, SortKey};

use super::estimate::{Paths, WEAK_ROWS};
use super::term::{self, Ids, Term, add_uses};
use super::{COST_MAX, Demand, Planned, Planner, UNBOUNDED};
use crate::access::expression_index::partial;
use crate::access::selectivity::Basis;
use crate::plan::small::{Mode, Node, Read, Subplan};

/// Reading this many rows costs less than one more request.
const FEW_ROWS_MAX: f64 = 8.0;
/// The most lookups of a read that can become a hash join. Each needs an estimate of its own.
const HASHED_LOOKUPS_MAX: usize = 3;

fn outer_columns(demand: &Demand, own: &Ids) -> Ids {
    let mut all: Ids = demand
        .terms
        .iter()
        .flat_map(|term| &term.uses)
        .copied()
        .collect();
    demand
        .order
        .iter()
        .for_each(|key| add_uses(&key.expr, &mut all));
    &all - own
}

/// Clears the marks of outer references, which mean nothing once a condition has moved, and decides `IS NULL` for
/// key columns. An old snapshot may have NULLs in other `NOT NULL` columns.
fn normalized(e: &Expr, scan: &Scan) -> Expr {
    let is_key = |e: &Expr| {
        let position = e.as_column().and_then(|id| scan.position(id));
        position.is_some_and(|at| scan.collection.is_key(at))
    };
    e.clone().replace(&|part| match part {
        Expr::Column { id, data_type, .. } => Some(Expr::column(*id, *data_type)),
        Expr::IsNull(operand) if is_key(operand) => Some(Expr::bool(false)),
        _ => None,
    })
}

/// Whether the value of a parameter decides if a partial index applies, as in `state = $1` for an index `WHERE state = 'new'`.
fn depends_on_values(scan: &Scan, conditions: &[Expr]) -> bool {
    let open = conditions
        .iter()
        .filter(|e| e.any(|part| matches!(part, Expr::Parameter(..))));
    let columns: Vec<_> = open.flat_map(Expr::columns).collect();
    let predicates = scan.computed.iter().filter_map(|(_, e)| partial(e));
    predicates
        .flat_map(|(predicate, _)| predicate.clone().conjuncts())
        .any(|term| {
            term.any(|part| part.constant().is_some())
                && term.columns().iter().any(|own| columns.contains(own))
        })
}

impl Planner<'_> {
    pub(super) fn table(&mut self, scan: &Scan, demand: Demand) -> Option<Planned> {
        // This executor evaluates a subquery only when a row needs it.
        let is_early = |e: &Expr| matches!(e, Expr::Call { function, .. } if std::ptr::eq(*function, &SUBQUERY_BEFORE_ROWS));
        if demand.terms.iter().any(|term| term.expr.any(is_early)) {
            return None;
        }
        let own: Ids = scan.columns.iter().chain(&scan.identity).copied().collect();
        // Only leakproof conditions have passed a barrier, so these are its own.
        let hides = |term: &&Term| self.fenced.contains(&scan.id) && !term.expr.runs_on_cores();
        let policy = Vec::from_iter(demand.terms.iter().filter(hides).cloned());
        self.with_subqueries(&own, &Ids::new(), demand, &|planner, demand| {
            if scan.hints.is_copied {
                return planner
                    .fused_rows(scan, &own, demand)
                    .filter(|_| policy.is_empty());
            }
            let (planned, above) = if policy.is_empty() {
                planner.read(scan, &own, demand)?
            } else {
                planner.read_visible(scan, &own, demand.clone(), &policy)?
            };
            planner.filter(planned.with_arrays_sorted(), &above)
        })
    }

    /// Like [`Planner::read`], for a read that tests the conditions `policy` itself.
    fn read_visible(
        &mut self,
        scan: &Scan,
        own: &Ids,
        mut demand: Demand,
        policy: &[Term],
    ) -> Option<(Planned, Vec<Term>)> {
        let uses: Ids = policy.iter().flat_map(|term| &term.uses).copied().collect();
        demand.terms.retain(|term| term.expr.runs_on_cores());
        demand.columns.extend(&uses);
        let ((mut planned, above), test) =
            (self.read(scan, own, &demand)?, self.policy(policy, own)?);
        let Node::Read(read) = &mut planned.node else {
            return None;
        };
        read.rows_without.clear();
        read.policy = Some(Subplan {
            node: Box::new(test.node),
            uses: uses.into_iter().collect(),
        });
        planned.startup += test.total;
        planned.total += planned.rows * test.total;
        planned.depth += test.depth + 1;
        // The general executor gives such a policy to the cores.
        if planned.rows >= WEAK_ROWS && scan.hints.has_policy_of_sets {
            (planned.startup, planned.total) = (UNBOUNDED, UNBOUNDED);
        }
        Some((planned, above))
    }

    /// Plans a relation with the columns `own` by calling `plan`. Subqueries of the conditions run first if they give
    /// values to look up. `free` has the outer columns that the relation refers to.
    pub(super) fn with_subqueries(
        &mut self,
        own: &Ids,
        free: &Ids,
        mut demand: Demand,
        plan: &dyn Fn(&mut Self, &Demand) -> Option<Planned>,
    ) -> Option<Planned> {
        if !demand.terms.iter().any(|term| term.has_subquery) {
            return plan(self, &demand);
        }
        let first = self.lift_known(&mut demand.terms, own)?;
        let mut best = plan(self, &demand)?;
        for (at, term) in demand.terms.iter().enumerate() {
            if term.has_subquery
                && best.rows > 1.0
                && let Some((keys, links)) = self.driver(&term.expr, own)
            {
                let mut inner = Demand::of(demand.columns.clone());
                inner.terms.clone_from(&demand.terms);
                inner.terms.splice(at..=at, links);
                let first_rows = keys.rows;
                let lookup = plan(self, &inner)?;
                let mut driven = keys.join(lookup, &outer_columns(&inner, own) | free, false);
                // Both plans return the same rows. If these are few, most keys give none.
                driven.rows = driven.rows.min(best.rows);
                if first_rows < WEAK_ROWS && driven.total < COST_MAX {
                    best.rows = best.rows.min(driven.rows);
                }
                let is_safer =
                    driven.is_safer_than_stopping(first_rows) && driven.total < best.total;
                if is_safer || driven.cost_for(&demand) < best.cost_for(&demand) {
                    best = driven;
                }
            }
        }
        Some(best.after(first, &outer_columns(&demand, own) | free))
    }

    /// Plans a read. Also returns the conditions that a filter above it must test.
    fn read(&mut self, scan: &Scan, own: &Ids, demand: &Demand) -> Option<(Planned, Vec<Term>)> {
        let is_for_cores = |term: &Term| {
            !term.has_subquery
                && !scan.identity.iter().any(|id| term.uses.contains(id))
                && !term.expr.any(|e| matches!(e, Expr::Access { .. }))
        };
        let (inside, mut above): (Vec<Term>, Vec<Term>) =
            demand.terms.iter().cloned().partition(is_for_cores);
        let conditions: Vec<Expr> = inside
            .iter()
            .map(|term| normalized(&term.expr, scan))
            .collect();
        if depends_on_values(scan, &conditions) {
            // No other plan is tried either. Each execution plans the query with its values.
            self.fuel = 0;
        }
        let mut nodes = 1;
        conditions.iter().for_each(|e| e.visit(&mut |_| nodes += 1));
        // Each branch of an OR is estimated together with all other conditions.
        let ors = conditions.iter().filter(|e| matches!(e, Expr::Or(_)));
        let tests: usize = nodes + ors.flat_map(|e| e.children()).count() * conditions.len();
        self.spend((tests * (1 + scan.indexes.len()) + scan.columns.len()) / 4)?;
        let paths = Paths::new(scan, own, &conditions);
        let (guessed, served) = paths.estimate(&conditions);
        let (mut rows, basis) = super::sampled::rows(scan, &conditions, &served, guessed);
        let is_correlated = |term: &Term| !term.uses.is_subset(own);
        let is_seek = served.iter().any(|at| is_correlated(&inside[*at]));
        let (sorted, order) = if rows > 1.0 {
            ordering(&paths, &conditions, &demand.order, own)
        } else {
            (0, Vec::new())
        };
        let mut wanted = demand.columns.clone();
        order
            .iter()
            .for_each(|key| add_uses(&key.expr, &mut wanted));
        let mut read = Read {
            is_seek,
            has_few_rows: rows <= FEW_ROWS_MAX,
            order,
            ..Read::new(scan.clone(), rows)
        };
        for (at, (term, e)) in inside.into_iter().zip(conditions).enumerate() {
            if !is_correlated(&term) {
                read.conditions.push(e);
                continue;
            }
            let key = term::equality(&e, own);
            // Without an index, one equality still makes the read a hash join.
            if served.contains(&at) || !is_seek && read.lookups.is_empty() && key.is_some() {
                key.iter().for_each(|key| add_uses(&key.inner, &mut wanted));
                read.lookups.push((e, key));
            } else {
                read.optional.push(e);
                above.push(term);
            }
        }
        read.rows_without = rows_without(&read, &paths);
        wanted.extend(above.iter().flat_map(|term| &term.uses));
        read.columns.retain(|(id, _)| wanted.contains(id));
        let mut can_stop = is_seek || read.lookups.is_empty() && read.optional.is_empty();
        let is_whole = demand.goal.is_none() || sorted == 0 && !demand.order.is_empty();
        let is_leading = read.lookups.is_empty() && read.optional.is_empty();
        if self.mode == Mode::Auto && is_whole && is_leading && super::sampled::is_too_large(&read)
        {
            rows = UNBOUNDED;
        }
        for overflow in self.overflows {
            if (overflow.scan, overflow.is_seek) == (scan.id, is_seek) {
                rows = UNBOUNDED;
                can_stop &= !overflow.had_goal;
            }
        }
        // The general executor is faster on columnar storage, except for single rows.
        if scan.collection.engine.has_columns() && rows > 1.0 {
            (rows, can_stop) = (UNBOUNDED, false);
        }
        let mut planned = Planned::leaf(Node::Read(Box::new(read)), rows);
        planned.sorted = sorted;
        planned.is_guessed = basis == Basis::Guess && rows > 1.0;
        planned.startup = if can_stop { 0.0 } else { rows };
        Some((planned, above))
    }
}

/// Computes [`Read::rows_without`], from which the executor decides between lookups and a hash join. A hash join has
/// no filter, which would test rows that no outer row needs.
fn rows_without(read: &Read, paths: &Paths<'_>) -> Vec<f64> {
    let (scan, count) = (&read.scan, read.lookups.len());
    // Under a policy there are no statistics, and hidden rows would be read without counting towards a limit.
    let is_plain =
        scan.allowed.is_none() && !scan.is_fenced && !scan.collection.engine.has_columns();
    let has_others = count + read.conditions.len() > 1;
    if !(is_plain && read.is_seek && has_others && count <= HASHED_LOOKUPS_MAX) {
        return Vec::new();
    }
    let without = |place: usize| {
        let others = read.lookups.iter().map(|(e, _)| e);
        let mut rest = Vec::from_iter(others.chain(&read.conditions).cloned());
        rest.remove(place);
        let (rows, served) = paths.estimate(&rest);
        if (0..rest.len()).all(|at| served.contains(&at)) {
            super::sampled::rows(scan, &rest, &served, rows).0
        } else {
            UNBOUNDED
        }
    };
    (0..count).map(without).collect()
}

/// Returns how many leading keys of `order` an index provides, and those among them that the conditions do not fix.
fn ordering(
    paths: &Paths<'_>,
    conditions: &[Expr],
    order: &[SortKey],
    own: &Ids,
) -> (usize, Vec<SortKey>) {
    let varies = |(_, key): &(usize, &SortKey)| {
        let mut fixed = conditions.iter().filter_map(|e| term::sides(e, own));
        !term::is_known(&key.expr, own) && !fixed.any(|(e, _)| *e.without_widening() == key.expr)
    };
    let (places, keys): (Vec<usize>, Vec<&SortKey>) =
        order.iter().enumerate().filter(varies).unzip();
    let count = paths.sorted(conditions, &keys);
    match count.min(super::array_order::keys_max(&keys)) {
        0 if !keys.is_empty() => (0, Vec::new()),
        count => {
            let sorted = places.get(count).copied().unwrap_or(order.len());
            (sorted, keys.into_iter().take(count).cloned().collect())
        }
    }
}
