//! An ordered index scan with a limit: walks the key index or an ordered index and tests each row,
//! until no later row can be among the first.
//!
//! Each shard is walked separately, and the best rows of all are kept. The index shows the applied
//! state, so the walk skips rows that are in U. These are placed by their visible versions: at the
//! start, and after each batch of entries for the rows that changed during it. A row is taken once:
//! either the walk met it before it changed, or it is taken from U.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use nodedb_bridge::plan::{Direction, SetExpr};
use nodedb_types::{Result, threshold};

use super::context::Context;
use super::evaluate::{EvaluatedState, Scope};
use super::keys::Keys;
use super::ordered::{Gather, OrderSource};
use super::part::{Form, Part, index_of};
use crate::index::{OrderPosition, SharedIndex, Source};
use crate::row_set::{BlockSet, RowSet};
use crate::rows::{KeyCursor, Mark};

/// Largest limit for which a walk is thought of.
const LIMIT_MAX: u64 = 1024;
/// Entries of the first stretch, and of the longest.
const STRETCH_MIN: usize = 32;
const STRETCH_MAX: usize = 1024;
/// A walk gives up beyond this many entries or this part of the rows: the guess was wrong.
const GIVE_UP_MIN: u64 = 256;
const GIVE_UP_PART: u64 = 4;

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
    let mut gather = Gather::new(cx, by, direction, Some(limit));
    for (at, part) in parts.iter().enumerate() {
        let way = WalkPlan::new(part, by, direction)?;
        if !way.is_worth_it(part, limit) {
            return Ok(None);
        }
        let mut walk = Walk {
            cx,
            at,
            part,
            terms: Terms::new(part, &way.along)?,
            taken: RowSet::new(),
            mark: part.rows.mark(),
        };
        walk.take_changed(&mut gather).await?;
        if !walk.go(&mut gather, way).await? {
            return Ok(None);
        }
    }
    Ok(Some(gather))
}

/// What a walk goes along, and where it may begin and end.
struct WalkPlan<'a> {
    direction: Direction,
    along: WalkIndex<'a>,
}

enum WalkIndex<'a> {
    /// With the condition on it that all rows meet.
    Key(Option<&'a RefCell<Keys>>),
    Index(SharedIndex, Option<Source>),
}

impl<'a> WalkPlan<'a> {
    fn new(part: &'a Part, by: OrderSource<'_>, direction: Direction) -> Result<WalkPlan<'a>> {
        let along = match by {
            OrderSource::Key => WalkIndex::Key(part.keys()),
            OrderSource::Index { index, within, .. } => {
                let method = index_of(&*part.rows, index)?;
                let source = within.map(|op| method.borrow().source(op)).transpose()?;
                WalkIndex::Index(method, source)
            }
        };
        Ok(WalkPlan { direction, along })
    }

    /// Weighs the entries that the walk will meet against the rows that a sort has to read.
    fn is_worth_it(&self, part: &Part, limit: u64) -> bool {
        let alive = part.rows.rows_alive();
        let all = match &self.along {
            WalkIndex::Key(Some(keys)) => keys.borrow().estimate(alive).rows.max(1),
            WalkIndex::Index(method, Some(source)) => method.borrow().estimate(source).rows.max(1),
            WalkIndex::Key(None) | WalkIndex::Index(_, None) => alive,
        };
        let likely = part.likely_rows(&part.set).max(1);
        limit.saturating_mul(all) / likely < likely.saturating_mul(2)
    }

    /// Whether no row from the last one met on can be in the set.
    fn is_over(&self, last: &[u8]) -> bool {
        match &self.along {
            WalkIndex::Key(keys) => keys.is_some_and(|k| k.borrow().is_over(last, self.direction)),
            WalkIndex::Index(method, source) => source
                .as_ref()
                .is_some_and(|source| method.borrow().is_over(source, last, self.direction)),
        }
    }
}

/// The set that a walk is about, divided: the entries of its index tell which conditions on that index are true, so
/// the rows of these need not be gathered.
struct Terms<'a> {
    by_entry: Vec<(SharedIndex, &'a RefCell<Source>)>,
    rest: SetExpr,
}

impl<'a> Terms<'a> {
    fn new(part: &'a Part, along: &WalkIndex<'_>) -> Result<Terms<'a>> {
        let mut terms = match &part.set {
            SetExpr::And(terms) => terms.clone(),
            one => vec![one.clone()],
        };
        let mut by_entry = Vec::new();
        if let WalkIndex::Index(walked, _) = along {
            for at in (0..terms.len()).rev() {
                if let SetExpr::Source(leaf) = &terms[at]
                    && let Form::Index { method, source } = part.leaf(*leaf)?.form()
                    && std::ptr::addr_eq(Rc::as_ptr(method), Rc::as_ptr(walked))
                    && method.borrow().holds(&source.borrow(), &[]).is_some()
                {
                    by_entry.push((method.clone(), source));
                    terms.remove(at);
                }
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
        let mut each = self.by_entry.iter();
        each.all(|(method, source)| method.borrow().holds(&source.borrow(), order) == Some(true))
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
}

impl Walk<'_> {
    /// Looks at the rows of U as they are now.
    async fn take_changed(&mut self, gather: &mut Gather<'_>) -> Result<()> {
        let (part, snapshot) = (self.part, self.cx.snapshot());
        let mut from = Some(0);
        while let Some(first) = from {
            let Some(block) = part.rows.next_changed_block(snapshot, first)? else {
                break;
            };
            let changed = part.rows.changed_since(snapshot, block)?;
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

    /// Walks until no later row can be among the first; false when it gave up.
    async fn go(&mut self, gather: &mut Gather<'_>, way: WalkPlan<'_>) -> Result<bool> {
        let mut stretches = EntryBatches::new(self.part, &way);
        let give_up = GIVE_UP_MIN.max(self.part.rows.rows_alive() / GIVE_UP_PART);
        let (mut walked, mut length) = (0, STRETCH_MIN);
        loop {
            if walked > give_up {
                return Ok(false);
            }
            let entries = stretches.next(self.cx, length).await?;
            let Some((last, _)) = entries.last() else {
                // Rows that were not met have left the index, or moved behind the walk, meanwhile.
                self.take(gather, &[]).await?;
                return Ok(true);
            };
            self.take(gather, &entries).await?;
            if way.is_over(last) || !gather.wants_from(last) {
                return Ok(true);
            }
            walked += entries.len() as u64;
            length = (length * 2).min(STRETCH_MAX);
        }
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
        for (block, rows) in blocks {
            let rows: BlockSet = rows.into_iter().collect();
            let scope = Scope {
                block,
                of: EvaluatedState::Applied,
            };
            let truth = part
                .evaluate_set(cx, &self.terms.rest, scope, Some(&rows), false)
                .await?;
            let mut met = truth.yes;
            met.subtract(&part.rows.changed_since(cx.snapshot(), block)?);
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

/// The entries of an order, a stretch at a time.
enum EntryBatches<'a> {
    Key(&'a Part, KeyCursor),
    Index(crate::index::SharedIndex, Direction, Option<OrderPosition>),
}

impl<'a> EntryBatches<'a> {
    fn new(part: &'a Part, way: &WalkPlan<'_>) -> EntryBatches<'a> {
        let direction = way.direction;
        match &way.along {
            WalkIndex::Key(keys) => {
                let mut cursor = KeyCursor::new(direction);
                cursor.after = keys.and_then(|k| k.borrow().walk_from(direction));
                EntryBatches::Key(part, cursor)
            }
            WalkIndex::Index(method, source) => {
                let source = source.as_ref();
                let from = source.and_then(|s| method.borrow().walk_from(s, direction));
                EntryBatches::Index(method.clone(), direction, from)
            }
        }
    }

    /// At most `max` entries; none at the end.
    async fn next(&mut self, cx: &Context, max: usize) -> Result<Vec<OrderPosition>> {
        match self {
            EntryBatches::Key(part, cursor) => {
                let mut keys = Vec::new();
                cx.drive(|turn| part.rows.poll_keys(cursor, max, &mut keys, turn))
                    .await?;
                Ok(keys
                    .into_iter()
                    .map(|(key, row)| (key, row.get()))
                    .collect())
            }
            EntryBatches::Index(method, direction, after) => {
                let walk = cx.drive(|turn| {
                    method
                        .borrow()
                        .poll_walk(*direction, after.as_ref(), max, turn)
                });
                let entries = walk.await?;
                *after = entries.last().cloned();
                Ok(entries)
            }
        }
    }
}
