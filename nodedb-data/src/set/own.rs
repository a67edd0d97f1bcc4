//! Rules out rows that the query's own transaction has written, without reading them.
//!
//! These rows are in U, and a long transaction has many. A predicate on the key or on an ordered index is looked up in an
//! [`OwnIndex`]. Of the operands of an AND, only a selective one is worth a search. So all are tried with a small limit on
//! their entries, and the limit grows until one search ends.

use std::cell::RefCell;
use std::ops::Bound;
use std::rc::Rc;
use std::task::Poll;

use nodedb_bridge::op::key_ranges::KeyRanges;
use nodedb_bridge::plan::{Direction, SetExpr};
use nodedb_types::{Result, threshold};

use super::context::Context;
use super::part::{Form, Part};
use crate::index::SharedIndex;
use crate::pace::{BLOCK_OPERATION, INDEX_STEP};
use crate::row_set::RowSet;
use crate::rows::OwnIndex;

/// Fewer own rows on a shard are simply tested.
const ROWS_MIN: u64 = 16;
/// The first limit on the entries of a search, and the factor by which it grows.
const GROWTH: u64 = 8;
/// Units for finding the start of a range.
const SEEK: u32 = 4 * INDEX_STEP;

impl Part {
    /// Whether the query's transaction has written enough rows of this shard to make an index over them worthwhile.
    pub(super) fn has_many_own_rows(&self) -> bool {
        self.rows.own_rows() >= threshold(ROWS_MIN, 1)
    }

    /// Returns the index over the transaction's own rows that mirrors the ordered index `method`, or else the primary key.
    pub(super) async fn own_index(
        &self,
        cx: &Context,
        method: Option<&SharedIndex>,
    ) -> Result<Option<Rc<RefCell<OwnIndex>>>> {
        let account = &cx.statement().account;
        cx.drive(|turn| self.rows.poll_own_index(method, account, turn).map(Ok))
            .await
    }

    /// Returns rows that the query's transaction has written and for which the query's predicate is not true. There may be
    /// more such rows.
    pub(super) async fn own_mismatches(&self, cx: &Context) -> Result<&RowSet> {
        if let Some(known) = self.mismatches.get() {
            return Ok(known);
        }
        let (mut found, mut limit) = (None, 1);
        while found.is_none() && limit <= self.rows.own_rows() {
            limit *= GROWTH;
            found = self.rule_out(cx, &self.set, limit).await?;
        }
        Ok(self.mismatches.get_or_init(|| found.unwrap_or_default()))
    }

    /// Own rows for which `set` is not true. `None` if no index tells, or if a search meets more than `limit` entries.
    async fn rule_out(&self, cx: &Context, set: &SetExpr, limit: u64) -> Result<Option<RowSet>> {
        cx.spend(INDEX_STEP).await?;
        match set {
            SetExpr::All | SetExpr::Nothing | SetExpr::Not(_) | SetExpr::IsUnknown(_) => Ok(None),
            SetExpr::And(terms) => {
                for term in terms {
                    if let Some(rows) = Box::pin(self.rule_out(cx, term, limit)).await? {
                        return Ok(Some(rows));
                    }
                }
                Ok(None)
            }
            SetExpr::Or(terms) => {
                let mut common = None;
                for term in terms {
                    let Some(mut rows) = Box::pin(self.rule_out(cx, term, limit)).await? else {
                        return Ok(None);
                    };
                    if let Some(earlier) = &common {
                        rows.intersect(earlier);
                    }
                    common = Some(rows);
                }
                Ok(common)
            }
            SetExpr::Source(at) => {
                let (method, ranges) = match self.leaf(*at)?.form() {
                    Form::Index { method, source } => {
                        (Some(method), method.borrow().ranges(&source.borrow()))
                    }
                    Form::Keys(keys) => (None, Some(keys.borrow().ranges.clone())),
                    Form::RowIds(_) | Form::Expression(_) => (None, None),
                };
                // With more ranges than rows, it is cheaper to test the rows.
                let Some(ranges) = ranges.filter(|all| all.len() as u64 <= self.rows.own_rows())
                else {
                    return Ok(None);
                };
                match self.own_index(cx, method).await? {
                    Some(index) => outside(cx, &index, &ranges, limit).await,
                    None => Ok(None),
                }
            }
        }
    }
}

/// The covered rows that have no entry in the ranges. `None` if the ranges have more than `limit` entries.
async fn outside(
    cx: &Context,
    index: &RefCell<OwnIndex>,
    ranges: &KeyRanges,
    mut limit: u64,
) -> Result<Option<RowSet>> {
    let generation = index.borrow().generation();
    let (mut inside, mut at, mut after) = (RowSet::new(), 0, None);
    cx.drive(|turn| {
        let index = index.borrow();
        // A cursor's query runs beside later statements of its transaction.
        if index.generation() != generation {
            return Poll::Ready(Ok(None));
        }
        while let Some(range) = ranges.get(at) {
            let (low, high) = &*range;
            let start = || Bound::Included((Rc::from(&**low), 0));
            let from = after.take().map_or_else(start, Bound::Excluded);
            let entries = index.walk(from, Direction::Ascending);
            for entry in entries.take_while(|(key, _)| **key < **high) {
                if limit == 0 {
                    return Poll::Ready(Ok(None));
                }
                limit -= 1;
                inside.insert(entry.1);
                cx.examine(1);
                if !turn.spend(INDEX_STEP) {
                    after = Some(entry.clone());
                    return Poll::Pending;
                }
            }
            at += 1;
            if !turn.spend(SEEK) {
                return Poll::Pending;
            }
        }
        let mut rows = index.covered(cx.snapshot()).cloned();
        if let Some(rows) = &mut rows {
            turn.budget
                .spend(rows.blocks().count() as u32 * BLOCK_OPERATION);
            rows.subtract(&inside);
        }
        Poll::Ready(Ok(rows))
    })
    .await
}
