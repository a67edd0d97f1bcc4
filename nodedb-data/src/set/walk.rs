//! An ordered index scan with a limit: walks the key index or an ordered index and tests each row,
//! until no later row can be among the first. It skips the entries between the ranges of its conditions.
//!
//! The shards are walked in turns, and the best rows of all are kept. The index shows the applied
//! state, so the walk skips rows that are in U. These are placed by their visible versions: at the
//! start, and after each batch of entries for the rows that changed during it. A row is taken once:
//! either the walk met it before it changed, or it is taken from U.
//!
//! While many entries match, each row is read once: its [copy](super::copies) is tested, sorted and sent.

pub(super) mod covered;
mod entries;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

use nodedb_bridge::op::IndexOp;
use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::op::ordered::Op;
use nodedb_bridge::plan::{
    Direction, Order, Output, SetExpr, SetQuery, Source as SourcePlan, Ties,
};
use nodedb_types::{Result, threshold};

use super::context::Context;
use super::copies;
use super::evaluate::{EvaluatedState, Scope};
use super::keys::{DESCENT, before};
use super::ordered::{Gather, OrderSource};
use super::part::{Form, Part, index_of};
use crate::index::{OrderPosition, SharedIndex};
use crate::pace::ROW_READ;
use crate::row_set::{BlockSet, RowSet};
use crate::rows::{KeyCursor, Mark};

/// Largest limit for which a walk is thought of.
const LIMIT_MAX: u64 = super::sorter::RUN as u64;
/// A range of so many entries is short.
const STRETCH_MIN: usize = 32;
/// Entries of the longest stretch.
const STRETCH_MAX: usize = 1024;
/// A walk gives up beyond this many entries or this part of the rows: the guess was wrong.
const GIVE_UP_MIN: u64 = 256;
const GIVE_UP_PART: u64 = 4;
/// Largest limit for which the rows are copied, so a core holds at most about 1 MiB of copies.
const COPIED_LIMIT_MAX: u64 = 1024;
/// If fewer than one of so many entries match, the walk is sparse: most copies would be discarded.
const SPARSE: usize = 24;
/// Entries of the primary key that a query with a short limit reads in order to learn the size of a range.
const MEASURED_MAX: u64 = 128;
/// Replaces [`MEASURED_MAX`] before a walk that is likely to be short. A walk that proves sparse reads the others later.
const MEASURED_BEFORE_WALK_MAX: u64 = 8;

/// How many entries of a range of the primary key are worth reading before the query runs, to learn the range's size.
pub(super) fn keys_measured_first(query: &SetQuery, part: &Part) -> u64 {
    let Some(limit) = query.limit else {
        return u64::MAX;
    };
    let is_short_walk = || {
        let likely = part.likely_rows(&part.set);
        likely > 4 * MEASURED_MAX && is_worth_it(part.rows.rows_alive(), likely, limit)
    };
    let has_walk = match query.order {
        Order::Key(_) | Order::Index { .. } => true,
        Order::Any => !query.hints.is_oblivious && !query.hints.breaks_ties_by_id,
        Order::Rank(_) => false,
    };
    let is_walked = has_walk
        && matches!(query.output, Output::Rows(_))
        && part.keys().is_some()
        && !part.is_observable;
    if is_walked && limit <= threshold(MEASURED_MAX, 2) && is_short_walk() {
        MEASURED_BEFORE_WALK_MAX
    } else {
        MEASURED_MAX.max(limit)
    }
}

/// Whether a walk over `entries` index entries is expected to find `limit` rows sooner than a sort of all `likely` matches.
fn is_worth_it(entries: u64, likely: u64, limit: u64) -> bool {
    limit.saturating_mul(entries.max(1)) / likely < likely.saturating_mul(2)
}

/// Finds the query's first `limit` rows across all shards by scanning an index in order. Returns `None` if it is better to
/// find the matching rows first and then sort them.
pub(super) async fn best<'a>(
    cx: &'a Context,
    parts: &[Part],
    by: OrderSource<'a>,
    direction: Direction,
    limit: Option<u64>,
) -> Result<Option<Gather<'a>>> {
    let Some(limit) = limit.filter(|limit| *limit <= threshold(LIMIT_MAX, 2)) else {
        return Ok(None);
    };
    if parts.iter().any(|part| part.is_observable) {
        return Ok(None);
    }
    let ways = parts.iter().map(|part| WalkPlan::new(part, by, direction));
    let ways = ways.collect::<Result<Vec<_>>>()?;
    let mut gather = Gather::new(cx, by, direction, Some(limit));
    if entries::first_rows(cx, parts, &ways, by, &mut gather, limit as usize).await? {
        return Ok(Some(gather));
    }
    let is_complete = walk_all(cx, parts, ways, &mut gather, limit).await?;
    Ok(is_complete.then_some(gather))
}

/// Like [`best`], for a query that wants only the sort keys of its rows. These can be many more.
pub(super) async fn best_keys<'a>(
    cx: &'a Context,
    parts: &[Part],
    by: OrderSource<'a>,
    direction: Direction,
    limit: u64,
) -> Result<Option<Gather<'a>>> {
    if parts.iter().any(|part| part.is_observable) {
        return Ok(None);
    }
    let ways = parts.iter().map(|part| WalkPlan::new(part, by, direction));
    let ways = ways.collect::<Result<Vec<_>>>()?;
    let mut gather = Gather::new(cx, by, direction, Some(limit));
    let is_complete = if entries::have_sort_keys(parts, &ways, by) {
        entries::add_first(cx, parts, &ways, &mut gather, limit).await?
    } else {
        limit <= threshold(LIMIT_MAX, 2) && walk_all(cx, parts, ways, &mut gather, limit).await?
    };
    Ok(is_complete.then_some(gather))
}

/// The number of entries after which the walk of a shard with `likely` matching rows gives up.
fn entries_max(part: &Part, likely: u64, limit: u64) -> u64 {
    let sort_units = likely.saturating_mul(u64::from(ROW_READ));
    let give_up = sort_units.min(part.rows.rows_alive() / GIVE_UP_PART);
    give_up.max(GIVE_UP_MIN) + limit
}

/// Walks the shards in turns, and adds the rows that may be among the first `limit`. Returns false if it gives up.
async fn walk_all(
    cx: &Context,
    parts: &[Part],
    ways: Vec<WalkPlan>,
    gather: &mut Gather<'_>,
    limit: u64,
) -> Result<bool> {
    // One entry more than a shard's share shows whether the last row has ties.
    let first = STRETCH_MAX.min((limit as usize).div_ceil(parts.len().max(1)) + 1);
    let mut walks = VecDeque::with_capacity(parts.len());
    let mut sorted = Vec::new();
    for (at, (part, way)) in parts.iter().zip(ways).enumerate() {
        let likely = part.likely_rows(&part.set).max(1);
        // The estimates know only committed rows.
        let is_mostly_own = part.has_many_own_rows() && way.entries <= STRETCH_MIN as u64;
        if !is_mostly_own && !is_worth_it(way.entries, likely, limit) {
            sorted.push(at);
            continue;
        }
        let mut walk = Walk {
            after: None,
            in_range: 0,
            read: 0,
            matched: 0,
            may_copy: limit <= COPIED_LIMIT_MAX && !part.collection.engine.has_columns(),
            entries_left: entries_max(part, likely, limit),
            cx,
            at,
            part,
            terms: Terms::new(part, &way)?,
            taken: RowSet::new(),
            mark: part.rows.mark(),
        };
        if part.has_many_own_rows() {
            Box::pin(walk.take_own(gather, &way, limit)).await?;
        }
        walk.take_changed(gather).await?;
        walks.push_back((walk, way));
    }
    if sorted.len() == parts.len() {
        return Ok(false);
    }
    // Shards can be very uneven. Those with few matching rows give all of them.
    for at in sorted {
        gather.add_all(at, &parts[at], &RowSet::new()).await?;
    }
    while let Some((mut walk, way)) = walks.pop_front() {
        if !way.seek(&mut walk.after) {
            continue;
        }
        if walk.entries_left == 0 {
            return Ok(false);
        }
        if walk.is_sparse() && Box::pin(walk.has_few_keys(&way, limit)).await? {
            Box::pin(gather.add_all(walk.at, walk.part, &walk.taken)).await?;
        } else if walk.advance(gather, &way, first, walks.len() + 1).await? {
            walks.push_back((walk, way));
        }
    }
    Ok(true)
}

/// Finds any `limit` rows of a query without an order by scanning its most selective range. Returns `None` if it is
/// better to collect the range.
pub(super) async fn any<'a>(
    cx: &'a Context,
    query: &'a SetQuery,
    parts: &[Part],
) -> Result<Option<Gather<'a>>> {
    let largest = parts.iter().max_by_key(|part| part.rows.rows_alive());
    let (Some(part), Some(limit), false) = (largest, query.limit, query.hints.is_oblivious) else {
        return Ok(None);
    };
    // The cheapest set may have most rows, as for `IS NOT NULL`. A range of the key may be far shorter than its guess.
    let keys = part.key_term().filter(|(term, keys)| {
        keys.borrow().is_size_unknown()
            && !query.hints.breaks_ties_by_id
            && part.likely_rows(term) <= part.likely_rows(&part.set)
    });
    let term = keys.map(|(term, _)| term).or(part.set.terms().first());
    let Some(SetExpr::Source(at)) = term else {
        return Ok(None);
    };
    let (index, within) = match &query.sources[*at] {
        // Growing limits would list the rows in the order of a key that the role may not read (S1).
        SourcePlan::Keys(op) if !query.hints.breaks_ties_by_id => (None, op),
        SourcePlan::Index {
            index,
            op: IndexOp::Ordered(op),
        } if *op != Op::IsNull => (Some(*index), op),
        _ => return Ok(None),
    };
    if let Form::Keys(keys) = part.leaf(*at)?.form()
        && keys.borrow().is_size_unknown()
    {
        // A short range is complete after this, so its set costs nothing more.
        cx.drive(|turn| keys.borrow_mut().poll_gather(&*part.rows, limit, turn))
            .await?;
    }
    let setup = part.leaf(*at)?.estimate(part.rows.rows_alive()).setup;
    if setup / u64::from(ROW_READ) < threshold(limit.max(STRETCH_MIN as u64), 0) {
        return Ok(None);
    }
    let by = OrderSource::Index {
        index,
        columns: 0,
        within: Some(within),
        ties: &Ties::Any,
    };
    Box::pin(best(cx, parts, by, Direction::Ascending, query.limit)).await
}

/// What a walk goes along.
struct WalkPlan {
    direction: Direction,
    /// `None` is the primary key.
    index: Option<SharedIndex>,
    /// The entries that can be in the set. `None` is all.
    ranges: Option<KeyRanges>,
    /// An estimate of the number of these entries.
    entries: u64,
}

impl WalkPlan {
    fn new(part: &Part, by: OrderSource<'_>, direction: Direction) -> Result<WalkPlan> {
        let mut plan = WalkPlan {
            direction,
            index: None,
            ranges: None,
            entries: part.rows.rows_alive(),
        };
        if let OrderSource::Index {
            index: Some(index),
            within,
            ..
        } = by
        {
            let method = plan.index.insert(index_of(&*part.rows, index)?).borrow();
            if let Some(op) = within {
                let describe = |source: &_| (method.estimate(source).rows, method.ranges(source));
                let (entries, ranges) = match part.within.map(|at| part.leaves[at].form()) {
                    Some(Form::Index { source, .. }) => describe(&source.borrow()),
                    _ => describe(&method.source(&IndexOp::Ordered(op.clone()))?),
                };
                plan.entries = entries;
                plan.ranges = Some(ranges.map_or_else(|| op.ranges(), Ok)?);
            }
        } else if let Some(keys) = part.keys() {
            plan.entries = keys.borrow().estimate(plan.entries).rows;
            plan.ranges = Some(keys.borrow().ranges.clone());
        }
        Ok(plan)
    }

    /// Whether the entries have no columns beyond the first `columns` of an ordered index.
    fn ends_with(&self, columns: usize) -> bool {
        let index = self.index.as_ref();
        index.is_some_and(|method| method.borrow().order_columns() <= columns)
    }

    fn is_one_range(&self) -> bool {
        self.ranges.as_ref().is_none_or(|all| all.len() == 1)
    }

    /// Moves a position that lies outside the ranges to the start of the next one. Returns false if none is left.
    fn seek(&self, after: &mut Option<OrderPosition>) -> bool {
        let last = after.as_ref().map(|(entry, _)| &**entry);
        let is_outside = |ranges: &&KeyRanges| last.is_none_or(|last| !ranges.contains(last));
        let Some(ranges) = self.ranges.as_ref().filter(is_outside) else {
            return true;
        };
        let below = last.map(|last| ranges.count_below(last));
        let next = match self.direction {
            Direction::Ascending => Some(below.unwrap_or(0)),
            Direction::Descending => below.unwrap_or(ranges.len()).checked_sub(1),
        };
        let Some((low, high)) = next.and_then(|at| ranges.get(at)).map(Cow::into_owned) else {
            return false;
        };
        *after = match (self.direction, &self.index) {
            (Direction::Descending, _) => Some((high, u32::MAX)),
            (Direction::Ascending, Some(_)) => Some((low, 0)),
            (Direction::Ascending, None) => after.take().max(Some((before(&low), 0))),
        };
        true
    }

    /// At most `max` entries that follow a position; none at the end of the index.
    async fn read(
        &self,
        cx: &Context,
        part: &Part,
        after: Option<OrderPosition>,
        max: usize,
    ) -> Result<Vec<OrderPosition>> {
        if let Some(method) = &self.index {
            let (direction, after) = (self.direction, after.as_ref());
            return cx
                .drive(|turn| method.borrow().poll_walk(direction, after, max, turn))
                .await;
        }
        let (mut cursor, mut keys) = (KeyCursor::new(self.direction), Vec::new());
        cursor.after = after.map(|(key, _)| key);
        cx.drive(|turn| part.rows.poll_keys(&mut cursor, max, &mut keys, turn))
            .await?;
        Ok(Vec::from_iter(
            keys.into_iter().map(|(key, row)| (key, row.get())),
        ))
    }
}

/// The set that a walk is about, divided: the entries of its index tell which conditions on that index are true, so
/// the rows of these need not be gathered.
struct Terms<'a> {
    by_entry: Vec<&'a Form>,
    rest: SetExpr,
}

impl<'a> Terms<'a> {
    fn new(part: &'a Part, way: &WalkPlan) -> Result<Terms<'a>> {
        let is_walked = |form: &Form| match (form, &way.index) {
            (Form::Keys(_), None) => true,
            (Form::Index { method, source }, Some(walked)) => {
                std::ptr::addr_eq(Rc::as_ptr(method), Rc::as_ptr(walked))
                    && method.borrow().holds(&source.borrow(), &[]).is_some()
            }
            _ => false,
        };
        let (mut by_entry, mut terms) = (Vec::new(), Vec::new());
        for term in part.set.terms() {
            match term {
                SetExpr::Source(at) if is_walked(part.leaf(*at)?.form()) => {
                    by_entry.push(part.leaf(*at)?.form())
                }
                term => terms.push(term.clone()),
            }
        }
        let rest = match terms.len() {
            0 => SetExpr::All,
            1 => terms.remove(0),
            _ => SetExpr::And(terms),
        };
        Ok(Terms { by_entry, rest })
    }

    fn hold(&self, order: &[u8]) -> bool {
        self.by_entry.iter().all(|form| match form {
            Form::Index { method, source } => {
                method.borrow().holds(&source.borrow(), order) == Some(true)
            }
            Form::Keys(keys) => keys.borrow().holds(order),
            Form::RowIds(_) | Form::Expression(_) => false,
        })
    }

    /// Returns those of a block's `rows` that meet the other conditions and are not in U.
    async fn steady_matches(
        &self,
        cx: &Context,
        part: &Part,
        block: u16,
        rows: &BlockSet,
    ) -> Result<BlockSet> {
        let scope = Scope {
            block,
            of: EvaluatedState::Applied,
        };
        let truth = part
            .evaluate_set(cx, &self.rest, scope, Some(rows), false)
            .await?;
        let mut met = truth.yes;
        met.subtract(&part.changed_since(cx, block)?);
        Ok(met)
    }
}

struct Walk<'a> {
    cx: &'a Context,
    at: usize,
    part: &'a Part,
    terms: Terms<'a>,
    /// Rows that have been decided: met before they changed, or looked at as changed.
    taken: RowSet,
    /// Changes before this have been looked at.
    mark: Mark,
    /// The position behind which the next stretch begins.
    after: Option<OrderPosition>,
    /// The number of entries that were read in the current range.
    in_range: usize,
    /// The number of entries that were read in all, and of those whose rows have met the conditions.
    read: usize,
    matched: usize,
    /// False if the limit is too large for copies, the rows are stored in columns, or a row was too long.
    may_copy: bool,
    /// The walk gives up after so many more entries.
    entries_left: u64,
}

impl Walk<'_> {
    fn is_sparse(&self) -> bool {
        self.read >= SPARSE * (self.matched + 1)
    }

    /// Whether a range of the primary key, which is not walked and had an unknown size, proves short enough to be sorted.
    /// Measuring it may cost as much as the walk has so far.
    async fn has_few_keys(&self, way: &WalkPlan, limit: u64) -> Result<bool> {
        let part = self.part;
        let Some(keys) = part.keys().filter(|_| way.index.is_some()) else {
            return Ok(false);
        };
        if !keys.borrow().is_size_unknown() {
            return Ok(false);
        }
        let enough = MEASURED_MAX.max(self.read as u64 * u64::from(ROW_READ));
        self.cx
            .drive(|turn| keys.borrow_mut().poll_gather(&*part.rows, enough, turn))
            .await?;
        let likely = part.likely_rows(&part.set);
        let is_few = likely <= MEASURED_MAX || !is_worth_it(way.entries, likely, limit);
        Ok(is_few && !keys.borrow().is_size_unknown())
    }

    /// Looks at the first rows that the query's own transaction has written, in the order of the walk. If these show that
    /// no later one is wanted, the later ones are decided too.
    async fn take_own(
        &mut self,
        gather: &mut Gather<'_>,
        way: &WalkPlan,
        limit: u64,
    ) -> Result<()> {
        let (part, cx, mut start) = (self.part, self.cx, None);
        if !way.seek(&mut start) {
            return Ok(());
        }
        let Some(index) = part.own_index(cx, way.index.as_ref()).await? else {
            return Ok(());
        };
        let Some(covered) = index.borrow().covered(cx.snapshot()).cloned() else {
            return Ok(());
        };
        // An updated row also has entries of its older versions.
        let length = STRETCH_MAX.min(2 * limit as usize + 2);
        // No row has the id 0, so this includes a range's lower end and excludes its upper end.
        let start = start.map_or(Bound::Unbounded, |(key, _)| {
            Bound::Excluded((key.into(), 0))
        });
        let entries = Vec::from_iter(
            index
                .borrow()
                .walk(start, way.direction)
                .take(length)
                .cloned(),
        );
        cx.examine(entries.len() as u64);
        cx.spend(DESCENT + entries.len() as u32).await?;
        let first = RowSet::from_iter(entries.iter().map(|(_, row)| *row));
        for (block, rows) in first.blocks() {
            let visible = part.test_visible(cx, block, rows).await?;
            gather.add(self.at, part, block, &visible).await?;
        }
        let wants_more = entries.get(length - 1).is_some_and(|(last, row)| {
            gather.wants_from(last) && way.seek(&mut Some((Box::from(&**last), *row)))
        });
        self.taken = if wants_more { first } else { covered };
        Ok(())
    }

    /// Looks at the undecided rows of U as they are now.
    async fn take_changed(&mut self, gather: &mut Gather<'_>) -> Result<()> {
        let part = self.part;
        let mut from = Some(0);
        while let Some(first) = from {
            let Some(block) = part.next_changed_block(self.cx, first)? else {
                break;
            };
            let mut changed = part.changed_since(self.cx, block)?;
            if let Some(taken) = self.taken.block(block) {
                changed.subtract(taken);
            }
            self.take_visible(gather, block, &changed).await?;
            from = block.checked_add(1);
        }
        Ok(())
    }

    async fn take_visible(
        &mut self,
        gather: &mut Gather<'_>,
        block: u16,
        changed: &BlockSet,
    ) -> Result<()> {
        self.taken.union_block(block, changed);
        let visible = self.part.visible(self.cx, block, changed).await?;
        gather.add(self.at, self.part, block, &visible).await
    }

    /// Reads one stretch of entries. Returns whether a later row can be among the first. `share` is the number of rows
    /// that this shard is expected to give, and `walks` the number of shards that are still walked.
    async fn advance(
        &mut self,
        gather: &mut Gather<'_>,
        way: &WalkPlan,
        share: usize,
        walks: usize,
    ) -> Result<bool> {
        let length = match (self.in_range, gather.missing as usize) {
            (0, _) => share.min(STRETCH_MIN),
            // Only better rows and ties are missing.
            (read, 0) => read / 8 + 2,
            // The matches so far predict the entries that are needed. The walk at most doubles for that.
            (read, missing) => {
                let wanted = missing
                    .div_ceil(walks)
                    .max(share.saturating_sub(self.matched));
                (wanted * (self.read + 1) / (self.matched + 1)).clamp(wanted, read.max(wanted))
            }
        };
        let (after, length) = (self.after.take(), length.min(STRETCH_MAX));
        let mut entries = way.read(self.cx, self.part, after, length).await?;
        self.entries_left = self.entries_left.saturating_sub(entries.len() as u64);
        self.in_range += entries.len();
        let read = entries.len();
        self.after = entries.last().cloned();
        let is_inside = |entry: &[u8]| way.ranges.as_ref().is_none_or(|all| all.contains(entry));
        entries.truncate(entries.partition_point(|(entry, _)| gather.wants_from(entry)));
        entries.retain(|(entry, _)| is_inside(entry));
        self.cx.spend(DESCENT).await?;
        // Also without entries: rows that were not met may have left the index, or moved behind the walk.
        self.take(gather, &entries).await?;
        self.read += read;
        let Some((last, _)) = &self.after else {
            return Ok(false);
        };
        if !is_inside(last) {
            self.in_range = 0;
        }
        Ok(gather.wants_from(last))
    }

    /// Decides about some rows of a block by their copies. Returns those that are left, because a row was too long.
    async fn take_copies(
        &mut self,
        gather: &mut Gather<'_>,
        block: u16,
        rows: &[u16],
    ) -> Result<Vec<u16>> {
        let (part, mut left) = (self.part, Vec::new());
        for some in rows.chunks(copies::ROWS_MAX) {
            if !self.may_copy {
                left.extend_from_slice(some);
                continue;
            }
            let some: BlockSet = some.iter().copied().collect();
            let terms = self.terms.rest.terms();
            let copied = part.copy_matches(self.cx, terms, block, some).await?;
            self.may_copy = copied.long.is_empty();
            left.extend(copied.long.iter());
            self.matched += copied.matches.len();
            for copy in &copied.matches {
                self.taken.insert(copy.version().surrogate.get());
            }
            gather.add_copies(self.at, part, copied.matches).await?;
        }
        Ok(left)
    }

    /// Decides about the rows of a stretch, and then about those that changed since the last.
    async fn take(&mut self, gather: &mut Gather<'_>, entries: &[OrderPosition]) -> Result<()> {
        let (part, cx) = (self.part, self.cx);
        let mut blocks: BTreeMap<u16, Vec<u16>> = BTreeMap::new();
        for (_, row) in entries.iter().filter(|(order, _)| self.terms.hold(order)) {
            blocks
                .entry((row >> 16) as u16)
                .or_default()
                .push(*row as u16);
        }
        for (block, mut rows) in blocks {
            if self.may_copy && !self.is_sparse() {
                rows = self.take_copies(gather, block, &rows).await?;
            }
            if rows.is_empty() {
                continue;
            }
            let rows: BlockSet = rows.into_iter().collect();
            let met = self.terms.steady_matches(cx, part, block, &rows).await?;
            self.matched += met.len();
            self.taken.union_block(block, &met);
            gather.add(self.at, part, block, &met).await?;
        }
        let mut late = part.rows.changed_after(self.mark, cx.snapshot())?;
        self.mark = part.rows.mark();
        late.subtract(&self.taken);
        for (block, changed) in late.blocks() {
            self.take_visible(gather, block, changed).await?;
        }
        Ok(())
    }
}
