//! Keeps what the earlier rounds of a growing row goal have found, so that a later round reads only what is new.
//!
//! * A subplan is evaluated only for the outer values that its last evaluation did not have.
//! * An ordered read continues at the sort key of its last row.
//!
//! All rounds read at one snapshot, and a plan has no volatile calls. So a kept result equals a repeated one.

use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::{CompareOp, is_its_key};
use nodedb_expr::rel::SortKey;
use nodedb_planner::plan::small::{Read, Step, Subplan};
use nodedb_types::arrow_map::value_at;
use nodedb_types::key::{is_in_order, is_key_type};

use super::keys::Keys;
use super::read::Extent;
use super::rows::{Rows, Scope};
use super::shares::until_exhausted;
use super::{Outcome, ROWS_MAX, Run};
use crate::run::walk::key_map::Seed;

/// The largest goal of a read that can be continued. The rows beyond the goal must fit into one operator too.
const CONTINUED_GOAL_MAX: usize = ROWS_MAX / 4;
/// How many rows all cores together may send to such a read, in addition to twice its goal.
const SURPLUS_ROWS_MAX: usize = 64;

/// The results of earlier rounds, by the address of their part of the plan.
#[derive(Default)]
pub(super) struct Progress {
    goals: RefCell<BTreeMap<usize, usize>>,
    results: RefCell<BTreeMap<usize, Applied>>,
    prefixes: RefCell<BTreeMap<usize, Prefix>>,
}

/// The last evaluation of a subplan.
struct Applied {
    outer: Rows,
    goal: Option<usize>,
    rows: Rows,
}

/// The first rows of an ordered read.
struct Prefix {
    /// The read's lookups, with the values of the outer row.
    conditions: Vec<Expr>,
    rows: Rows,
    /// Whether the read has no further rows.
    is_whole: bool,
}

fn address<T>(of: &T) -> usize {
    std::ptr::from_ref(of).addr()
}

impl Progress {
    /// Returns the largest goal that a step has given its input, including `asked`. A step that is evaluated again thus
    /// does not repeat its first rounds.
    pub(super) fn largest_goal(&self, step: &Step, asked: usize) -> usize {
        let mut goals = self.goals.borrow_mut();
        let largest = goals.entry(address(step)).or_default();
        *largest = asked.max(*largest);
        *largest
    }
}

impl Applied {
    /// For each row of `outer`, returns the origin of its results if they are known up to `goal`.
    fn origins(&self, outer: &Rows, goal: Option<usize>) -> Outcome<Vec<Option<u32>>> {
        let is_enough = |origin: &u32| {
            self.goal.is_none_or(|had| {
                goal.is_some_and(|goal| goal <= had) || self.rows.range(*origin).len() < had
            })
        };
        let mut usable = (0..self.outer.len() as u32).filter(is_enough);
        if outer.columns.is_empty() {
            return Ok(vec![usable.next(); outer.len()]);
        }
        let (keys, wanted) = (Keys::of(&self.outer.arrays())?, Keys::of(&outer.arrays())?);
        let mut known = HashMap::with_capacity_and_hasher(self.outer.len(), Seed::default());
        for origin in usable {
            known.insert(keys.row(origin), origin);
        }
        let origins = (0..outer.len() as u32).map(|at| known.get(&wanted.row(at)).copied());
        Ok(origins.collect())
    }
}

/// Merges the sorted replies of cores that were asked for `share` rows each. Leaves out the rows that a row which was not
/// sent could precede. So the result has fewer than `share` rows only if there are no others.
pub(super) fn certain_rows(
    parts: &[Rows],
    share: usize,
    order: &[SortKey],
    scope: Scope<'_>,
) -> Outcome<Rows> {
    let all = Rows::concat(parts.to_vec())?;
    let mut first = scope.sorted(&all, order)?;
    if let Some(counts) = until_exhausted(parts, |at| parts[at].len() >= share, &first) {
        first.truncate(counts.iter().sum());
    }
    all.take(first)
}

/// Finds where a read can continue behind its sorted `rows`. Returns how many of these stay, and conditions for the rows
/// that follow them: equalities for the first sort keys, and a bound for the next. Further rows may follow those that
/// meet the conditions, such as rows with NULL. Without conditions, the read starts again.
fn continuation(order: &[SortKey], rows: &Rows, scope: Scope<'_>) -> Outcome<(usize, Vec<Expr>)> {
    let mut conditions = Vec::new();
    for (at, key) in order.iter().enumerate() {
        let (Expr::Column { id, data_type, .. }, Some(last)) =
            (&key.expr, rows.len().checked_sub(1))
        else {
            break;
        };
        let value = value_at(&scope.column(rows, *id)?, last, data_type)?;
        let has_range = is_key_type(data_type) && is_in_order(data_type) && is_its_key(*data_type);
        if value.is_null() || !has_range {
            break;
        }
        // The rows that tie with the last one are read again, so they must be few.
        let runs = scope.groups(order[..=at].iter().map(|key| &key.expr), rows)?;
        let kept = runs.firsts.last().map_or(0, |first| *first as usize);
        let is_bound = 4 * kept >= 3 * rows.len();
        let op = match (is_bound, key.descending) {
            (false, _) => CompareOp::Eq,
            (true, false) => CompareOp::GtEq,
            (true, true) => CompareOp::LtEq,
        };
        conditions.push(Expr::Compare(
            op,
            Box::new(Expr::column(*id, *data_type)),
            Box::new(Expr::Constant(value, *data_type)),
        ));
        if is_bound {
            return Ok((kept, conditions));
        }
    }
    Ok((0, Vec::new()))
}

impl Run<'_> {
    /// Evaluates a subplan for distinct outer rows, except those whose results an earlier round has found.
    pub(super) async fn apply_to_new(
        &self,
        progress: &Progress,
        plan: &Subplan,
        scope: Scope<'_>,
        goal: Option<usize>,
    ) -> Outcome<Rows> {
        let earlier = progress.results.borrow_mut().remove(&address(plan));
        let rows = if let Some(earlier) = earlier {
            let origins = earlier.origins(scope.outer, goal)?;
            let ranges = origins
                .iter()
                .map(|origin| origin.map_or(0..0, |origin| earlier.rows.range(origin)));
            let mut parts = vec![earlier.rows.pairs(ranges)?.cut(0, goal)?];
            let open = (0..origins.len() as u32).filter(|at| origins[*at as usize].is_none());
            let open = Vec::from_iter(open);
            if !open.is_empty() {
                parts.push(self.for_some(&plan.node, &open, scope, goal).await?);
            }
            self.hold(scope.sort(Rows::concat(parts)?, &[])?).await?
        } else {
            self.node(&plan.node, scope, goal).await?
        };
        let applied = Applied {
            outer: scope.outer.clone(),
            goal,
            rows: rows.clone(),
        };
        progress.results.borrow_mut().insert(address(plan), applied);
        Ok(rows)
    }

    /// Returns at least the first `goal` rows of an ordered read whose lookups are `conditions`. Returns `None` if the
    /// rows are too many to keep.
    pub(super) async fn continue_read(
        &self,
        progress: &Progress,
        read: &Read,
        conditions: Vec<Expr>,
        scope: Scope<'_>,
        goal: usize,
    ) -> Outcome<Option<Rows>> {
        let earlier = progress.prefixes.borrow_mut().remove(&address(read));
        let mut prefix = match earlier {
            Some(earlier) if earlier.conditions == conditions => earlier,
            _ => Prefix {
                conditions,
                rows: Rows::empty(&read.columns),
                is_whole: false,
            },
        };
        // The first request asks for shares, and the second for all missing rows. The last one starts again.
        let (mut may_share, mut may_continue) = (true, true);
        while prefix.rows.len() < goal && !prefix.is_whole {
            let order = if may_continue { &read.order[..] } else { &[] };
            let (kept, bounds) = continuation(order, &prefix.rows, scope)?;
            let (missing, is_from_start) = (goal - kept, bounds.is_empty());
            let share = self.share_of_core(read, scope, missing);
            let asked = share.filter(|_| may_share).unwrap_or(missing);
            let sent_max = asked * usize::from(self.context.host.cores());
            if goal > CONTINUED_GOAL_MAX || sent_max > 2 * goal + SURPLUS_ROWS_MAX {
                return Ok(None);
            }
            let extent = Extent {
                goal: None,
                share: Some(asked),
                rows_max: ROWS_MAX - kept,
                shards: None,
                is_bounded: false,
            };
            let list: Outcome<Vec<Expr>> = Ok([prefix.conditions.clone(), bounds].concat());
            let lists = std::iter::once(list);
            let Some(found) = self.fetch(read, lists, scope, &extent).await? else {
                return Ok(None);
            };
            (may_share, may_continue) = (false, found.len() >= asked);
            if is_from_start {
                (prefix.is_whole, prefix.rows) = (found.len() < asked, found);
            } else {
                let all = Rows::concat(vec![prefix.rows.cut(0, Some(kept))?, found])?;
                prefix.rows = self.hold(all).await?;
            }
        }
        let rows = prefix.rows.clone();
        progress.prefixes.borrow_mut().insert(address(read), prefix);
        Ok(Some(rows))
    }
}
