//! Finds the first rows of an order from index entries alone, by merging the shards' entries.
//!
//! The entries show the applied state. So the result counts only if no row has changed since the snapshot.

use std::collections::VecDeque;

use nodedb_bridge::plan::{Direction, SetExpr, Ties};
use nodedb_types::Result;

use super::{STRETCH_MAX, STRETCH_MIN, Terms, WalkPlan};
use crate::index::OrderPosition;
use crate::set::context::Context;
use crate::set::keys::DESCENT;
use crate::set::ordered::OrderSource;
use crate::set::part::Part;

/// Each row of the result compares one entry of every shard, so their number is limited.
const SHARDS_MAX: usize = 16;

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

/// Returns the first `limit` rows as pairs of a part's position and a row id. Returns `None` if a condition or a tie needs
/// the rows, or if any row has changed since the snapshot.
pub(super) async fn first_rows(
    cx: &Context,
    parts: &[Part],
    ways: &[WalkPlan],
    by: OrderSource<'_>,
    limit: usize,
) -> Result<Option<Vec<(usize, u32)>>> {
    // If ties have an order, the entries must have only these columns, and one more entry must show that there is no tie.
    let untied = match by {
        OrderSource::Index { columns: 0, .. } => return Ok(None),
        OrderSource::Key
        | OrderSource::Index {
            ties: Ties::Any, ..
        } => None,
        OrderSource::Index { index: None, .. } => return Ok(None),
        OrderSource::Index { columns, .. } => Some(columns),
    };
    let is_unchanged = |part: &Part| matches!(part.next_changed_block(cx, 0), Ok(None));
    if parts.len() > SHARDS_MAX || limit > STRETCH_MAX || !parts.iter().all(is_unchanged) {
        return Ok(None);
    }
    let mut runs = Vec::with_capacity(parts.len());
    for (part, way) in parts.iter().zip(ways) {
        let Some(run) = Run::new(part, way)? else {
            return Ok(None);
        };
        runs.push(run);
    }
    let wanted = limit + usize::from(untied.is_some());
    let (mut rows, mut last) = (Vec::with_capacity(wanted), None);
    while rows.len() < wanted {
        for run in &mut runs {
            while run.entries.is_empty() && !run.is_over {
                run.read_more(cx, wanted - rows.len(), parts.len()).await?;
            }
        }
        let Some((at, (entry, row))) = take_first(&mut runs) else {
            break;
        };
        let is_tied = untied.is_some() && last.as_ref() == Some(&entry);
        if is_tied || !runs[at].terms.hold(&entry) {
            return Ok(None);
        }
        if let Some(columns) = untied.filter(|_| rows.is_empty())
            && !runs[at].is_whole_entry(cx, (&entry, row), columns).await?
        {
            return Ok(None);
        }
        rows.push((at, row));
        last = Some(entry);
        cx.spend(1 + runs.len() as u32 / 4).await?;
    }
    rows.truncate(limit);
    Ok(parts.iter().all(is_unchanged).then_some(rows))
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
    /// Returns `None` unless the entries decide all conditions and lie in at most one range.
    fn new(part: &'a Part, way: &'a WalkPlan) -> Result<Option<Run<'a>>> {
        let terms = Terms::new(part, way)?;
        let is_one_range = way.ranges.as_ref().is_none_or(|all| all.len() == 1);
        Ok((terms.rest == SetExpr::All && is_one_range).then(|| Run {
            part,
            way,
            terms,
            entries: VecDeque::new(),
            after: None,
            read: 0,
            is_over: false,
        }))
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
            read => STRETCH_MIN.max(read),
        };
        let length = most.min(missing).min(missing / shards + missing.isqrt());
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

    /// Whether the index entry of a row consists of only the first `columns` columns of the index.
    async fn is_whole_entry(
        &self,
        cx: &Context,
        (entry, row): (&[u8], u32),
        columns: usize,
    ) -> Result<bool> {
        let mut is_whole = false;
        if let Some(method) = &self.way.index {
            let read = self.part.read_each(cx, [row], 1, |_, row| {
                is_whole = *method.borrow().order_bytes(row, columns)? == *entry;
                Ok(())
            });
            read.await?;
        }
        Ok(is_whole)
    }
}
