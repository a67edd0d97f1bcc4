//! Finds the first rows of an order that is merged from several cores, or from the branches of a union.
//!
//! Each source is first asked only for its likely *share* of the row goal. A source is *short* if it has given its whole
//! share, and all of it lies within the goal: it may have more rows that belong there. If no source is short, the result is
//! the same as if each had been asked for the whole goal.
//!
//! Range partitions often follow each other in the order. So they are first *probed* for a few rows each. If these show one
//! partition ahead of all others, it is asked for the whole goal, and the others only if it has too few rows.

use nodedb_expr::rel::SortKey;
use nodedb_planner::plan::small::{Node, Read, Step};
use nodedb_types::partition::Bound;
use nodedb_types::sharding::Sharding;
use nodedb_types::threshold;

use super::node::begins_with_values;
use super::rows::{Rows, Scope};
use super::{Outcome, Run};

/// By how many standard deviations a share exceeds the mean.
const DEVIATIONS: f64 = 2.5;
/// The rows of a probe. By chance, so many first rows are rarely all of one partition.
const PROBE_ROWS: usize = 4;

/// The result of a merge.
pub(super) enum Merged {
    /// The first rows, up to the goal.
    Complete(Rows),
    /// The position of the source that falls short first.
    Short(usize),
}

/// The rows to ask of a source that has this fraction of all rows, at random places in the order.
fn share(goal: usize, fraction: f64) -> usize {
    let mean = goal as f64 * fraction;
    let spare = DEVIATIONS * (mean * (1.0 - fraction)).sqrt();
    (mean + threshold(spare, 0.0)).ceil() as usize + 1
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
    // For the last row of each part that is cut, the position of that part.
    let (mut ends, mut end) = (vec![None; all.len()], 0);
    for (at, part) in parts.iter().enumerate() {
        end += part.len();
        if is_cut(at) && !part.origins.is_empty() {
            ends[end - 1] = Some(at);
        }
    }
    Ok(match first.iter().find_map(|row| ends[*row as usize]) {
        Some(part) => Merged::Short(part),
        None => Merged::Complete(all.take(first)?),
    })
}

/// Returns the share of each branch, if the shares and one whole goal are no more than a goal for each. Otherwise returns
/// the goal if a probe is worth its round, or `None`.
pub(super) fn of_branch(goal: usize, branches: &[Node]) -> Option<usize> {
    let count = branches.len();
    let share = share(goal, 1.0 / count as f64);
    if count * share + goal <= count * goal {
        return Some(share);
    }
    let is_long = goal >= 4 * threshold(PROBE_ROWS, 1);
    (is_long && branches.iter().any(is_range_partition)).then_some(goal)
}

/// Whether the leading table of a branch is a range partition.
fn is_range_partition(branch: &Node) -> bool {
    match branch {
        Node::Read(read) => {
            let partition = read.scan.collection.properties.partition.as_ref();
            partition.is_some_and(|own| matches!(own.bound, Bound::Range(..)))
        }
        Node::Stage { input, step, .. } => match &**step {
            Step::Join { right, .. } if begins_with_values(input) => {
                is_range_partition(&right.node)
            }
            _ => is_range_partition(input),
        },
        _ => false,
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
        share: usize,
    ) -> Outcome<Rows> {
        let probe = threshold(PROBE_ROWS, 1);
        let is_probed = share >= 2 * probe && branches.iter().any(is_range_partition);
        let first = if is_probed { probe } else { share };
        let mut parts = self.branches(branches, scope, Some(first)).await?;
        let cut = |parts: &[Rows], asked: usize| {
            Vec::from_iter(parts.iter().map(|part| asked < goal && part.len() >= asked))
        };
        let mut is_cut = cut(&parts, first);
        if is_probed
            && is_cut.contains(&true)
            && matches!(
                merge(&parts, |at| is_cut[at], order, scope, probe)?,
                Merged::Complete(_)
            )
        {
            parts = self.branches(branches, scope, Some(share)).await?;
            is_cut = cut(&parts, share);
        }
        loop {
            self.worked(parts.iter().map(Rows::len).sum()).await?;
            match merge(&parts, |at| is_cut[at], order, scope, goal)? {
                Merged::Complete(rows) => return Ok(rows),
                // Its further rows may push the other branches beyond the goal, so only one is asked at a time.
                Merged::Short(at) => {
                    parts[at] = self.node(&branches[at], scope, Some(goal)).await?;
                    is_cut[at] = false;
                }
            }
        }
    }
}
