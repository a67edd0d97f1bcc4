//! Finds the first rows of an order from index entries alone, by merging the shards' entries.
//!
//! The entries show the applied state. So [`first_rows`] has a result only if no row has changed since the snapshot.
//! [`add_first`] skips the entries of rows in U, and in the end adds the visible versions of those that it has not met.

use std::collections::VecDeque;

use nodedb_bridge::plan::{Direction, SetExpr, Ties};
use nodedb_types::Result;

use super::{STRETCH_MAX, STRETCH_MIN, Terms, WalkPlan, entries_max, is_worth_it};
use crate::index::OrderPosition;
use crate::row_set::RowSet;
use crate::set::context::Context;
use crate::set::keys::DESCENT;
use crate::set::ordered::{Gather, OrderSource};
use crate::set::part::Part;

/// Each row of the result compares one entry of every shard, so their number is limited.
const SHARDS_MAX: usize = 16;
/// The most rows beyond the limit that [`first_rows`] collects, because they tie with the last one.
const TIES_MAX: usize = 64;

/// The scan of one shard.
struct Run<'a> {
    part: &'a Part,
    way: &'a WalkPlan,
    terms: Terms<'a>,
    /// Entries of the range that are read and not merged yet.
    entries: VecDeque<OrderPosition>,
    after: Option<OrderPosition>,
    read: usize,
    is_over: bool,
}

/// Puts the first `limit` rows into `gather`. Returns false and leaves `gather` empty if a condition needs the rows, or if
/// any row has changed since the snapshot.
pub(super) async fn first_rows(
    cx: &Context,
    parts: &[Part],
    ways: &[WalkPlan],
    by: OrderSource<'_>,
    gather: &mut Gather<'_>,
    limit: usize,
) -> Result<bool> {
    // If ties have an order, the entries must have only these columns, and one more entry must show where the last tie ends.
    let sorts_ties = match by {
        OrderSource::Index { columns: 0, .. } => return Ok(false),
        OrderSource::Key
        | OrderSource::Index {
            ties: Ties::Any, ..
        } => false,
        OrderSource::Index { columns, .. } if ways.iter().all(|way| way.ends_with(columns)) => true,
        OrderSource::Index { .. } => return Ok(false),
    };
    if limit > STRETCH_MAX {
        return Ok(false);
    }
    let Some(mut runs) = unfiltered_runs(cx, parts, ways)? else {
        return Ok(false);
    };
    let wanted = limit + usize::from(sorts_ties);
    let (mut rows, mut last, mut has_ties) = (Vec::with_capacity(wanted), None, false);
    while sorts_ties || rows.len() < limit {
        // Beyond the limit, the stretches grow with the last tie.
        let missing = wanted.abs_diff(rows.len()).max(1);
        for run in &mut runs {
            while run.entries.is_empty() && !run.is_over {
                run.read_more(cx, missing, parts.len()).await?;
            }
        }
        let Some((at, (entry, row))) = take_first(&mut runs) else {
            break;
        };
        let is_tied = sorts_ties && last.as_ref() == Some(&entry);
        if rows.len() >= limit && !is_tied {
            break;
        }
        if rows.len() > limit + TIES_MAX || !runs[at].terms.hold(&entry) {
            return Ok(false);
        }
        rows.push((at, row));
        (last, has_ties) = (Some(entry), has_ties || is_tied);
        cx.spend(1 + runs.len() as u32 / 4).await?;
    }
    if !are_unchanged(cx, parts) {
        return Ok(false);
    }
    if has_ties {
        Box::pin(sort(cx, parts, &rows, gather)).await?;
    } else {
        gather.presorted = rows;
    }
    Ok(true)
}

/// Passes the entries of the matching rows to `take` in order, until it returns false. `limit` is the most that it takes.
/// Returns false if a condition needs the rows, or if any row has changed since the snapshot. The entries are void then.
pub(super) async fn merge(
    cx: &Context,
    parts: &[Part],
    ways: &[WalkPlan],
    limit: usize,
    take: &mut dyn FnMut(&OrderPosition) -> Result<bool>,
) -> Result<bool> {
    let Some(mut runs) = unfiltered_runs(cx, parts, ways)? else {
        return Ok(false);
    };
    for missing in (1..=limit).rev() {
        for run in &mut runs {
            while run.entries.is_empty() && !run.is_over {
                run.read_more(cx, missing, parts.len()).await?;
            }
        }
        let Some((at, entry)) = take_first(&mut runs) else {
            break;
        };
        if !runs[at].terms.hold(&entry.0) {
            return Ok(false);
        }
        if !take(&entry)? {
            break;
        }
        cx.spend(2 + runs.len() as u32 / 4).await?;
    }
    Ok(are_unchanged(cx, parts))
}

fn are_unchanged(cx: &Context, parts: &[Part]) -> bool {
    let is_unchanged = |part: &Part| matches!(part.next_changed_block(cx, 0), Ok(None));
    parts.iter().all(is_unchanged)
}

/// Prepares the scan of each shard. Returns `None` unless the entries of one range tell which rows match.
fn unfiltered_runs<'a>(
    cx: &Context,
    parts: &'a [Part],
    ways: &'a [WalkPlan],
) -> Result<Option<Vec<Run<'a>>>> {
    if parts.len() > SHARDS_MAX || !are_unchanged(cx, parts) {
        return Ok(None);
    }
    let mut runs = Vec::with_capacity(parts.len());
    for (part, way) in parts.iter().zip(ways) {
        let run = Run::new(part, way)?;
        if run.is_filtered() || !way.is_one_range() {
            return Ok(None);
        }
        runs.push(run);
    }
    Ok(Some(runs))
}

/// Adds rows to the sort of `gather`. Each is the position of a part and a row id.
async fn sort(
    cx: &Context,
    parts: &[Part],
    rows: &[(usize, u32)],
    gather: &mut Gather<'_>,
) -> Result<()> {
    for (at, part) in parts.iter().enumerate() {
        let own = rows.iter().filter(|row| row.0 == at);
        let own = RowSet::from_iter(own.map(|row| row.1));
        for (block, rows) in own.blocks() {
            let copied = part.copy(cx, block, rows).await?;
            gather.add_copies(at, part, copied.matches).await?;
            gather.add(at, part, block, &copied.long).await?;
        }
    }
    Ok(())
}

/// Whether [`add_first`] can take the sort keys of the rows from their index entries.
pub(super) fn have_sort_keys(parts: &[Part], ways: &[WalkPlan], by: OrderSource<'_>) -> bool {
    let is_sort_key = |way: &WalkPlan| match by {
        OrderSource::Key => true,
        OrderSource::Index { columns, .. } => way.ends_with(columns),
    };
    parts.len() <= SHARDS_MAX
        && !parts.iter().any(Part::has_many_own_rows)
        && ways
            .iter()
            .all(|way| way.is_one_range() && is_sort_key(way))
}

/// Adds the first `limit` rows to `gather`, and maybe some more. It reads a row only to test a condition, or if the row is
/// in U. Returns false if it gives up, because too few entries meet the conditions.
pub(super) async fn add_first(
    cx: &Context,
    parts: &[Part],
    ways: &[WalkPlan],
    gather: &mut Gather<'_>,
    limit: u64,
) -> Result<bool> {
    // For each run: the position of its part, the most entries that it may read, and the rows that it has given.
    let (mut runs, mut states) = (Vec::new(), Vec::<(usize, u64, Vec<u32>)>::new());
    for (at, (part, way)) in parts.iter().zip(ways).enumerate() {
        let (run, likely) = (Run::new(part, way)?, part.likely_rows(&part.set).max(1));
        if run.is_filtered() && !is_worth_it(way.entries, likely, limit) {
            gather.add_all(at, part, &RowSet::new()).await?;
        } else {
            states.push((at, entries_max(part, likely, limit), Vec::new()));
            runs.push(run);
        }
    }
    let shards = runs.len();
    for missing in (1..=limit as usize).rev() {
        for (run, (_, read_max, _)) in runs.iter_mut().zip(&states) {
            while run.entries.is_empty() && !run.is_over {
                if run.is_filtered() && run.read as u64 > *read_max {
                    return Ok(false);
                }
                // Testing a condition has a fixed cost for each stretch.
                let least = usize::from(run.is_filtered()) * STRETCH_MIN * shards;
                run.read_more(cx, missing.max(least), shards).await?;
                run.sift(cx).await?;
            }
        }
        let Some((first, entry)) = take_first(&mut runs) else {
            break;
        };
        let (at, _, taken) = &mut states[first];
        taken.push(entry.1);
        gather.add_entry(*at, entry)?;
        cx.spend(1 + shards as u32 / 4).await?;
    }
    for (at, _, taken) in states {
        add_changed(cx, at, &parts[at], &taken, gather).await?;
    }
    Ok(true)
}

/// Adds the rows of U whose visible versions match, except those in `taken`. These were met before they changed.
async fn add_changed(
    cx: &Context,
    at: usize,
    part: &Part,
    taken: &[u32],
    gather: &mut Gather<'_>,
) -> Result<()> {
    let (mut next, mut known) = (part.next_changed_block(cx, 0)?, RowSet::new());
    if next.is_none() {
        return Ok(());
    }
    for row in taken {
        known.insert(*row);
        cx.spend(1).await?;
    }
    while let Some(block) = next {
        let mut changed = part.changed_since(cx, block)?;
        if let Some(known) = known.block(block) {
            changed.subtract(known);
        }
        let visible = part.visible(cx, block, &changed).await?;
        gather.add(at, part, block, &visible).await?;
        next = match block.checked_add(1) {
            Some(from) => part.next_changed_block(cx, from)?,
            None => None,
        };
    }
    Ok(())
}

/// Removes the entry that comes first in the order of the scan, and returns it with the position of its run.
fn take_first(runs: &mut [Run<'_>]) -> Option<(usize, OrderPosition)> {
    let direction = runs.first()?.way.direction;
    let heads = runs.iter().enumerate();
    let heads = heads.filter_map(|(at, run)| Some((at, &run.entries.front()?.0)));
    let (at, _) = heads.min_by(|(_, a), (_, b)| match direction {
        Direction::Ascending => a.cmp(b),
        Direction::Descending => b.cmp(a),
    })?;
    Some((at, runs[at].entries.pop_front()?))
}

impl<'a> Run<'a> {
    /// Prepares the scan. The entries of `way` must lie in one range before it reads any.
    fn new(part: &'a Part, way: &'a WalkPlan) -> Result<Run<'a>> {
        Ok(Run {
            part,
            way,
            terms: Terms::new(part, way)?,
            entries: VecDeque::new(),
            after: None,
            read: 0,
            is_over: false,
        })
    }

    /// Whether there are conditions that the entries do not decide.
    fn is_filtered(&self) -> bool {
        self.terms.rest != SetExpr::All
    }

    /// Reads about this shard's share of the `missing` rows.
    async fn read_more(&mut self, cx: &Context, missing: usize, shards: usize) -> Result<()> {
        self.is_over = !self.way.seek(&mut self.after);
        if self.is_over {
            return Ok(());
        }
        // The range may be much shorter than the limit. One more entry shows its end.
        let most = match self.read {
            0 => STRETCH_MIN.min(self.way.entries as usize + 1),
            read => read.clamp(STRETCH_MIN, STRETCH_MAX),
        };
        let length = most.min(missing).min(missing.div_ceil(shards) + 1);
        let mut entries = self
            .way
            .read(cx, self.part, self.after.take(), length)
            .await?;
        cx.spend(DESCENT).await?;
        self.read += entries.len();
        self.after = entries.last().cloned();
        self.is_over = entries.is_empty();
        if let (Some(ranges), Some(first), Some(last)) =
            (&self.way.ranges, entries.first(), entries.last())
            && !(ranges.contains(&first.0) && ranges.contains(&last.0))
        {
            entries.retain(|(entry, _)| ranges.contains(entry));
        }
        self.entries = entries.into();
        Ok(())
    }

    /// Removes the entries of the rows that do not meet the conditions, or that are in U.
    async fn sift(&mut self, cx: &Context) -> Result<()> {
        let (part, terms) = (self.part, &self.terms);
        self.entries.retain(|(entry, _)| terms.hold(entry));
        if !self.is_filtered() && part.next_changed_block(cx, 0)?.is_none() {
            return Ok(());
        }
        let all = RowSet::from_iter(self.entries.iter().map(|(_, row)| *row));
        cx.spend(self.entries.len() as u32 / 2).await?;
        let mut met = RowSet::new();
        for (block, rows) in all.blocks() {
            met.union_block(block, &terms.steady_matches(cx, part, block, rows).await?);
        }
        self.entries.retain(|(_, row)| met.contains(*row));
        Ok(())
    }
}
