//! Finds the first rows of an order that is merged from several cores, or from the branches of a union.
//!
//! Each source is first asked only for its likely *share* of the row goal. A source is *short* if it has given its whole
//! share, and all of it lies within the goal: it may have more rows that belong there. If no source is short, the result is
//! the same as if each had been asked for the whole goal.
//!
//! A short branch continues with as many rows as the merge so far predicts. Range and list partitions often follow each
//! other in the order, so they begin with a *probe* of a few rows instead of a share.

use nodedb_expr::rel::SortKey;
use nodedb_planner::plan::small::{Node, Read, Step};
use nodedb_types::partition::Bound;
use nodedb_types::sharding::Sharding;
use nodedb_types::threshold;

use super::node::begins_with_values;
use super::progress::Progress;
use super::rows::{Rows, Scope};
use super::{Outcome, Run};

/// By how many standard deviations a share exceeds the mean.
const DEVIATIONS: f64 = 2.5;
/// The rows of a probe. By chance, so many first rows are rarely all of one partition.
const PROBE_ROWS: usize = 4;
/// The fewest rows of all branches that a probe must be able to save.
const PROBE_SAVING_MIN: usize = 24;
/// A branch with at most so many estimated rows is expected to be sorted by the cores.
const SORTED_ROWS_MAX: f64 = 256.0;
/// The most rows of a merge that one row predicts.
const PREDICTED_MAX: usize = 16;

/// The rows to ask of a source that has this fraction of all rows, at random places in the order.
fn share(goal: usize, fraction: f64) -> usize {
    let mean = goal as f64 * fraction;
    let spare = DEVIATIONS * (mean * (1.0 - fraction)).sqrt();
    (mean + threshold(spare, 0.0)).ceil() as usize + 1
}

/// The result of a merge.
pub(super) enum Merged {
    /// The first rows, up to the goal.
    Complete(Rows),
    /// A source is short. It has the number of rows of each part up to the last row of that source.
    Short(Vec<usize>),
}

/// Merges the sorted `parts` of one outer row. `is_cut` tells whether the part at a position may lack its last rows.
pub(super) fn merge(
    parts: &[Rows],
    is_cut: impl Fn(usize) -> bool,
    order: &[SortKey],
    scope: Scope<'_>,
    goal: usize,
) -> Outcome<Merged> {
    let all = Rows::concat(parts.to_vec())?;
    let mut first = scope.sorted(&all, order)?;
    first.truncate(goal);
    Ok(match until_exhausted(parts, is_cut, &first) {
        Some(counts) => Merged::Short(counts),
        None => Merged::Complete(all.take(first)?),
    })
}

/// Follows the `merged` positions in the concatenated `parts` until a part that is cut has given all its rows. Returns
/// how many each part has given by then, or `None` if that does not happen.
///
/// A core's last row need not be the last of its part in `merged`, because indexes have some arrays out of order.
pub(super) fn until_exhausted(
    parts: &[Rows],
    is_cut: impl Fn(usize) -> bool,
    merged: &[u32],
) -> Option<Vec<usize>> {
    let places = parts.iter().enumerate();
    let part_of = Vec::from_iter(places.flat_map(|(at, part)| std::iter::repeat_n(at, part.len())));
    let mut counts = vec![0; parts.len()];
    for row in merged {
        let at = part_of[*row as usize];
        counts[at] += 1;
        if counts[at] == parts[at].len() && is_cut(at) {
            return Some(counts);
        }
    }
    None
}

/// The rows that each branch is asked for first.
fn first_goal(goal: usize, branches: &[Node]) -> usize {
    let (probe, count) = (threshold(PROBE_ROWS, 1), branches.len());
    let is_uneven = |branch: &Node| {
        let table = leading_read(branch).map(|read| &read.scan.collection);
        let partition = table.and_then(|table| table.properties.partition.as_ref());
        partition.is_some_and(|own| !matches!(own.bound, Bound::Hash { .. }))
    };
    // The cores sort few rows instead of walking an index, and would sort them again in a second round.
    let is_sorted = |read: &Read| read.rows_each <= threshold(SORTED_ROWS_MAX, 0.0);
    if branches.iter().filter_map(leading_read).any(is_sorted) {
        return goal.min(share(goal, 1.0 / count as f64));
    }
    let saving = count * goal.saturating_sub(probe);
    if saving >= threshold(PROBE_SAVING_MIN, 1) && branches.iter().any(is_uneven) {
        return probe;
    }
    // The rows that the cores send beyond their shares are its margin.
    goal.min(probe.max(goal.div_ceil(count) + 1))
}

/// The read whose order a branch has.
pub(super) fn leading_read(branch: &Node) -> Option<&Read> {
    match branch {
        Node::Read(read) => Some(read),
        Node::Stage { input, step, .. } => match &**step {
            Step::Join { right, .. } if begins_with_values(input) => leading_read(&right.node),
            _ => leading_read(input),
        },
        _ => None,
    }
}

impl Run<'_> {
    /// Returns the share of each core in an ordered read, if the table's rows are spread evenly and it saves a quarter.
    pub(super) fn share_of_core(
        &self,
        read: &Read,
        scope: Scope<'_>,
        goal: usize,
    ) -> Option<usize> {
        let table = &read.scan.collection;
        let is_spread = table.has_primary_key() && table.properties.sharding == Sharding::Key;
        if !is_spread || read.order.is_empty() || read.policy.is_some() {
            return None;
        }
        let shards = scope.given.environment.shards.max(1);
        let most = shards.div_ceil(self.context.host.cores());
        let share = share(goal, f64::from(most) / f64::from(shards));
        (share + threshold(goal / 4, 1) <= goal).then_some(share)
    }

    /// Returns the first `goal` rows of branches that are sorted by `order`, for one outer row.
    pub(super) async fn first_of_branches(
        &self,
        branches: &[Node],
        order: &[SortKey],
        scope: Scope<'_>,
        goal: usize,
    ) -> Outcome<Rows> {
        let own = Progress::default();
        let progress = scope.progress.or(Some(&own));
        let scope = Scope { progress, ..scope };
        let first = first_goal(goal, branches);
        let mut asked = vec![first; branches.len()];
        let all = Vec::from_iter(branches.iter().map(|branch| (branch, Some(first))));
        let mut parts = self.branches(&all, scope).await?;
        // Each round asks a short branch for a fixed part more, so their number is small.
        loop {
            self.worked(parts.iter().map(Rows::len).sum()).await?;
            let is_cut = |at: usize| asked[at] < goal && parts[at].len() >= asked[at];
            let counts = match merge(&parts, is_cut, order, scope, goal)? {
                Merged::Complete(rows) => return Ok(rows),
                Merged::Short(counts) => counts,
            };
            let cut = Vec::from_iter((0..parts.len()).filter(|at| is_cut(*at)));
            let of_cut: usize = cut.iter().map(|at| counts[*at]).sum();
            let missing = goal - counts.iter().sum::<usize>();
            let ahead = missing.min(PREDICTED_MAX * of_cut);
            let (mut places, mut again) = (Vec::new(), Vec::new());
            for at in cut {
                // It needs no margin, because the cores send more rows than they are asked for, and those are kept.
                let wanted = counts[at] + (ahead * counts[at]).div_ceil(of_cut) + 1;
                if wanted > asked[at] {
                    asked[at] = goal.min(wanted.max(asked[at] + asked[at] / 8));
                    places.push(at);
                    again.push((&branches[at], Some(asked[at])));
                }
            }
            for (at, rows) in places.into_iter().zip(self.branches(&again, scope).await?) {
                parts[at] = rows;
            }
        }
    }
}
