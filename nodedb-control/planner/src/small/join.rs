//! Joins as nested loops whose inner side is looked up, and the order of inner joins.
//!
//! An order starts with the cheapest relation, or with one that can stop at the row goal. It continues greedily with the
//! relation whose lookup is cheapest. If the others give one row, the last relation can provide the order and stop early.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_expr::rel::{JoinKind, Rel, SortKey};

use super::estimate::WEAK_ROWS;
use super::term::{self, Ids, Term, free, ids, keys_without, terms};
use super::walk::known_ends;
use super::{COST_MAX, Demand, Planned, Planner};
use crate::plan::small::{Mode, Needs, Node, Step, Subplan};
use crate::relational::pushdown::is_never_true_of_nulls;
use crate::relational::{constants, visible};

/// An input of neighbouring inner joins.
#[derive(Clone)]
pub(super) struct Member<'r> {
    pub rel: &'r Rel,
    pub own: Ids,
    pub free: Ids,
}

impl Planned {
    /// Joins each row with the rows that `right` returns for it. `right` refers to the columns `uses`.
    pub(super) fn join(mut self, mut right: Planned, uses: Ids, is_left: bool) -> Planned {
        super::consecutive::mark(&self.node, &mut right.node);
        self.startup += right.startup;
        self.total += self.rows * right.total;
        self.rows *= right.rows;
        self.is_guessed |= right.is_guessed;
        self.depth = self.depth.max(right.depth);
        let right = Subplan {
            node: Box::new(right.node),
            uses: uses.into_iter().collect(),
        };
        self.then(Needs::Rows, Step::Join { right, is_left })
    }

    /// Like an inner [`Planned::join`], for a result in `order`. `right` is sorted by a prefix of it, and can stop early.
    fn merge(self, right: Planned, uses: Ids, order: &[SortKey]) -> Planned {
        let mut joined = self.join(right.sort(order), uses, false);
        joined.sorted = order.len();
        joined.then(Needs::Merged, Step::Sort(order.to_vec()))
    }

    /// Runs this plan after `first`, which is one row with the results of any subqueries.
    pub(super) fn after(self, mut first: Planned, uses: Ids) -> Planned {
        if matches!(first.node, Node::Values { .. }) {
            return self;
        }
        (first.sorted, first.startup) = (self.sorted, first.total);
        first.join(self, uses, false)
    }
}

impl<'r> Member<'r> {
    fn new(rel: &'r Rel) -> Member<'r> {
        let (own, free) = (ids(rel), free(rel));
        Member { rel, own, free }
    }

    /// The equalities with constants in the member's own filter, such as a row policy.
    fn fixed(&self) -> Vec<Term> {
        let Rel::Filter { predicate, .. } = self.rel else {
            return Vec::new();
        };
        let mut all = terms(predicate);
        all.retain(|term| {
            term::sides(&term.expr, &self.own)
                .is_some_and(|(_, value)| value.is_constant() && value.runs_on_cores())
        });
        all
    }

    /// Whether the member can be planned under `terms`. A graph walk needs the key of one of its ends.
    fn can_start(&self, terms: &[Term]) -> bool {
        match self.rel {
            Rel::Walk(walk) => known_ends(walk, &mut terms.to_vec()).is_some(),
            _ => true,
        }
    }

    /// Whether a demand wants the first rows of an order by columns of this member.
    fn has_order_of(&self, demand: &Demand) -> bool {
        let is_own = |key: &SortKey| {
            key.expr
                .as_column()
                .is_some_and(|id| self.own.contains(&id))
        };
        demand.goal.is_some() && !demand.order.is_empty() && demand.order.iter().all(is_own)
    }

    /// The outer columns that the member's plan under `terms` refers to.
    fn uses(&self, terms: &[Term]) -> Ids {
        let of_terms = terms
            .iter()
            .flat_map(|term| term.uses.difference(&self.own));
        of_terms.chain(&self.free).copied().collect()
    }
}

impl Planner<'_> {
    /// Plans `rows` after the check of an `AS OF` moment, which fails or returns no row.
    pub(super) fn after_check(
        &mut self,
        rows: &Rel,
        check: &Rel,
        demand: Demand,
    ) -> Option<Planned> {
        let nothing = self.rel(check, Demand::of(Ids::new()))?;
        let mut first = Planned::one_row().join(nothing, free(check), true);
        first.rows = 1.0;
        let uses = Member::new(rows).uses(&demand.terms);
        Some(self.rel(rows, demand)?.after(first, uses))
    }
}

/// Collects the inputs and conditions of neighbouring inner joins. An outer join counts if `all` rejects its NULL rows.
fn gather<'r>(rel: &'r Rel, members: &mut Vec<Member<'r>>, all: &mut Vec<Term>) {
    if let Rel::Join {
        kind,
        left,
        right,
        on,
    } = rel
    {
        let rejects = |side: &Rel| {
            let columns = visible(side);
            all.iter()
                .any(|term| is_never_true_of_nulls(&term.expr, &columns))
        };
        let is_inner = match kind {
            JoinKind::Left => rejects(right),
            JoinKind::Right => rejects(left),
            other => *other == JoinKind::Inner,
        };
        if is_inner {
            all.splice(0..0, terms(on));
            gather(left, members, all);
            return gather(right, members, all);
        }
    }
    members.push(Member::new(rel));
}

/// Adds `b = value` for `a = b AND a = value`, where `a` and `b` are among the columns `own`. With `widens` it also follows
/// a lossless cast of `a`, as in a join of `integer` with `bigint`.
fn propagate(all: &mut Vec<Term>, own: &Ids, widens: bool) {
    let given = all.len();
    for at in 0..2 * given {
        let Some(fixing) = all.get(at).cloned() else {
            return;
        };
        let Some((fixed, value)) = term::sides(&fixing.expr, own) else {
            continue;
        };
        for link in 0..given {
            let (one, other) = match &all[link].expr {
                Expr::Compare(CompareOp::Eq, one, other)
                | Expr::Compare(CompareOp::Eq, other, one)
                    if **one == *fixed || widens && one.without_widening() == fixed =>
                {
                    (one, other)
                }
                _ => continue,
            };
            if other.as_column().is_some_and(|id| own.contains(&id)) {
                let value = (**one)
                    .clone()
                    .replace(&|e| (e == fixed).then(|| value.clone()));
                let implied = term::equal((**other).clone(), value);
                if all.iter().all(|term| term.expr != implied) {
                    all.push(term::term(implied));
                }
            }
        }
    }
}

/// Returns an upper bound for the estimated rows of a join that begins with `start`.
///
/// The bound matters if `start` is a whole table, its partner is partitioned, and a limit has no order. A lookup is
/// estimated at two rows or more in each partition, although most find none. So the limit would seem to be reached at once.
fn expected_rows_max(start: &Planned, members: &[Member<'_>], demand: &Demand) -> f64 {
    let is_union = |member: &Member<'_>| matches!(member.rel, Rel::SetOperation { .. });
    let is_whole = matches!(&start.node, Node::Read(read) if read.conditions.is_empty())
        && start.rows >= COST_MAX;
    let is_any = demand.goal.is_some() && demand.order.is_empty();
    if is_any && is_whole && members.len() == 2 && members.iter().any(is_union) {
        start.rows
    } else {
        f64::INFINITY
    }
}

impl Planner<'_> {
    pub(super) fn join(&mut self, rel: &Rel, mut demand: Demand) -> Option<Planned> {
        let mut members = Vec::new();
        gather(rel, &mut members, &mut demand.terms);
        if members.len() > 1 {
            let reduced = self.without_vertices(&members, &demand);
            return reduced.or_else(|| self.inner(&members, demand));
        }
        let (Rel::Join {
            kind: JoinKind::Left,
            left,
            right,
            on,
        }
        | Rel::Join {
            kind: JoinKind::Right,
            left: right,
            right: left,
            on,
        }) = rel
        else {
            return None;
        };
        let right = Member::new(right);
        if !right.own.is_disjoint(&ids(left)) {
            return None;
        }
        let above = demand.retain(|term| term.uses.is_disjoint(&right.own));
        let mut inner = Demand::of(demand.columns.clone());
        inner.terms = terms(on);
        let uses = right.uses(&inner.terms);
        demand.columns.extend(&uses);
        demand.order = keys_without(&demand.order, &right.own);
        let (left, right) = (self.ordered(left, demand)?, self.rel(right.rel, inner)?);
        self.filter(left.join(right, uses, true), &above)
    }

    pub(super) fn inner(&mut self, members: &[Member<'_>], mut demand: Demand) -> Option<Planned> {
        let all: Ids = members
            .iter()
            .flat_map(|member| &member.own)
            .copied()
            .collect();
        if all.len() != members.iter().map(|member| member.own.len()).sum::<usize>() {
            return None;
        }
        // The members apply their row policies themselves, but a value that one fixes also holds for its partners.
        let policies = Vec::from_iter(members.iter().flat_map(Member::fixed));
        let borrowed = policies.len();
        demand.terms.splice(0..0, policies);
        self.spend(demand.terms.len().pow(2))?;
        let widens = |own: &Member<'_>| {
            matches!(own.rel, Rel::Walk(_)) || constants::are_wanted(std::slice::from_ref(own.rel))
        };
        propagate(&mut demand.terms, &all, members.iter().any(widens));
        demand.terms.drain(..borrowed);
        for term in &demand.terms {
            let touched = members
                .iter()
                .filter(|member| !term.uses.is_disjoint(&member.own));
            if touched.count() > 1 {
                demand.columns.extend(&term.uses);
            }
        }
        demand
            .columns
            .extend(members.iter().flat_map(|member| &member.free));
        let mut starts = Vec::new();
        for (at, member) in members.iter().enumerate() {
            if member.free.is_disjoint(&all) {
                let others = &all - &member.own;
                let mut own = demand.clone();
                own.terms.retain(|term| term.uses.is_disjoint(&others));
                own.order = keys_without(&demand.order, &others);
                if member.can_start(&own.terms) {
                    starts.push((at, self.ordered(member.rel, own)?));
                }
            }
        }
        starts.sort_by(|(_, a), (_, b)| a.total.total_cmp(&b.total));
        let (mut best, mut rows_max): (Option<Planned>, f64) = (None, f64::INFINITY);
        let (mut depends_on_values, mut ignores_goal) = (false, false);
        let cost = |planned: &Planned, ignores_goal: bool| {
            if ignores_goal {
                planned.total
            } else {
                planned.cost_for(&demand)
            }
        };
        for (at, start) in starts {
            let first_rows = start.rows;
            let is_whole = ignores_goal || start.is_safer_than_stopping(first_rows);
            let is_hopeless = self.mode == Mode::Auto && cost(&start, is_whole) >= COST_MAX;
            let is_worse = |best: &Planned| cost(&start, is_whole) >= cost(best, is_whole);
            if best
                .as_ref()
                .is_some_and(|best| is_hopeless || is_worse(best))
            {
                continue;
            }
            let is_doubtful = demand.goal.is_some()
                && !demand.order.is_empty()
                && super::sampled::is_large_on_average(&start.node);
            let own_max = expected_rows_max(&start, members, &demand);
            let mut planned = self.extend(start, at, members, &all, &demand)?;
            // Every order returns the same rows. If they are few, a large start reads long before it has enough.
            planned.rows = planned.rows.min(rows_max).min(own_max);
            if first_rows < WEAK_ROWS && planned.total < COST_MAX {
                rows_max = planned.rows;
            }
            ignores_goal |= planned.is_safer_than_stopping(first_rows);
            let is_better =
                |best: &Planned| cost(&planned, ignores_goal) < cost(best, ignores_goal);
            if best.as_ref().is_none_or(is_better) {
                (best, depends_on_values) = (Some(planned), is_doubtful);
            }
        }
        if depends_on_values {
            // The best plan reads all rows of a parameter's value before it sorts them, which suits only rare values.
            // Without fuel, no other plan is cached either. So each execution is planned with its own values.
            self.fuel = 0;
            return None;
        }
        best
    }

    /// Joins the other members to `planned`, which is the plan of the member `first`.
    fn extend(
        &mut self,
        mut planned: Planned,
        first: usize,
        members: &[Member<'_>],
        all: &Ids,
        demand: &Demand,
    ) -> Option<Planned> {
        let mut missing = all - &members[first].own;
        let mut rest: Vec<&Member<'_>> = members.iter().collect();
        rest.remove(first);
        while !rest.is_empty() {
            let mut candidates = Vec::new();
            for (at, member) in rest.iter().enumerate() {
                let is_ready = |term: &&Term| {
                    !term.uses.is_disjoint(&member.own)
                        && term
                            .uses
                            .intersection(&missing)
                            .all(|id| member.own.contains(id))
                };
                if member.free.is_disjoint(&missing) {
                    let terms: Vec<Term> = demand.terms.iter().filter(is_ready).cloned().collect();
                    if member.can_start(&terms) {
                        candidates.push((at, member.uses(&terms), terms));
                    }
                }
            }
            // A search for the best paths ends much earlier if both of its ends are read first.
            let is_search =
                |own: &&Member<'_>| matches!(own.rel, Rel::Walk(walk) if walk.selector.is_some());
            if !rest.iter().any(is_search)
                && candidates.iter().any(|(_, uses, _)| !uses.is_disjoint(all))
            {
                candidates.retain(|(_, uses, _)| !uses.is_disjoint(all));
            }
            let is_ordered = rest.len() == 1 && planned.rows <= 1.0 && rest[0].has_order_of(demand);
            let mut best: Option<(usize, Ids, Planned)> = None;
            for (at, uses, terms) in candidates {
                let mut own = Demand {
                    terms,
                    ..Demand::of(demand.columns.clone())
                };
                if is_ordered {
                    (own.order, own.goal) = (demand.order.clone(), demand.goal);
                    let keys = demand.order.iter();
                    own.columns
                        .extend(keys.filter_map(|key| key.expr.as_column()));
                }
                let right = self.rel(rest[at].rel, own)?;
                let is_unique = right.total <= 1.0;
                if best
                    .as_ref()
                    .is_none_or(|(.., best)| right.total < best.total)
                {
                    best = Some((at, uses, right));
                }
                if is_unique {
                    break;
                }
            }
            let (at, uses, right) = best?;
            missing = &missing - &rest.remove(at).own;
            planned = if is_ordered && right.sorted > 0 {
                planned.merge(right, uses, &demand.order)
            } else {
                planned.join(right, uses, false)
            };
        }
        Some(planned)
    }
}
