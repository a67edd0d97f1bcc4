//! Scans the blocks of one shard's part and corrects each for the snapshot.
//!
//! It visits the blocks in which the expression may be true and the blocks with rows of U. U is
//! always read after the indexes, so a row that changes in between is in U and is not missed.
//!
//! A scan with a limit may test rows in the order of their ids, instead of collecting a long range of an index first.
//!
//! A set that the statement shares is evaluated by the first scan, and read by the others ([`super::shared`]).

use nodedb_bridge::plan::SetExpr;
use nodedb_types::Result;

use super::context::Context;
use super::evaluate::{EvaluatedState, Scope};
use super::part::{Form, Part};
use crate::pace::{BLOCK_OPERATION, ROW_READ};
use crate::row_set::{BlockSet, RowSet};

/// The fewest ids of a piece, and the most of a first one, where rows are evaluated one by one and few may be enough.
const PIECE_MIN: u64 = 8;
const FIRST_PIECE_MAX: u64 = 32;
/// The ids of a block.
const PIECE_MAX: u64 = 1 << 16;
/// If an index leaves at most this many rows, testing them all is cheaper than dividing blocks into pieces.
const UNDIVIDED_ROWS_MAX: u64 = 32;
/// By this factor, testing rows must be expected to cost less than collecting ranges. The estimate of matches is optimistic.
const DENSE_MARGIN: u64 = 4;

pub(super) struct Scan<'a> {
    part: &'a Part,
    cx: &'a Context,
    /// What the rows that have not changed must satisfy.
    set: &'a SetExpr,
    /// First surrogate of the next piece; 2^32 at the end.
    from: u64,
    /// Set if rows are evaluated one by one and a limit may stop the scan. Otherwise each piece is a whole block.
    goal: Option<Goal>,
    /// The set as an earlier query has evaluated it.
    stored: Option<&'a RowSet>,
    /// The rows so far, if the set is to be stored. Only a scan that tests the whole predicate may store it.
    found: Option<RowSet>,
}

/// How far a scan with a limit has come.
struct Goal {
    wanted: u64,
    found: u64,
    /// The ids of all pieces so far.
    tested: u64,
    /// Whether all blocks are visited, so that no index needs to collect its range ([`Part::is_dense`]).
    is_dense: bool,
}

impl Goal {
    /// The ids of the next piece: a little more than the matches so far predict, and at most four times those tested.
    fn next_piece(&self) -> u64 {
        let missing = self.wanted.saturating_sub(self.found).min(PIECE_MAX);
        let most = FIRST_PIECE_MAX.max(4 * self.tested).min(PIECE_MAX);
        let predicted = match self.found {
            0 if self.tested > 0 => most,
            found => (missing + missing.isqrt() + 1) * self.tested.max(1) / found.max(1),
        };
        // The least size grows too, so that matches which end early cannot keep the pieces small.
        predicted.max(PIECE_MIN + self.tested / 8).min(most)
    }
}

/// One chunk of a scan's result: rows of one block that satisfy the predicate at the snapshot.
pub(super) struct ScanChunk {
    pub(super) block: u16,
    /// The matching rows that have not changed since the snapshot.
    pub(super) steady: BlockSet,
    /// The rows that changed since the snapshot (the set U) and whose visible versions match.
    pub(super) changed: BlockSet,
}

impl ScanChunk {
    pub(super) fn len(&self) -> u64 {
        (self.steady.len() + self.changed.len()) as u64
    }

    /// Returns the positions of all its rows in the block, in ascending order.
    pub(super) fn positions(&self) -> Vec<u16> {
        let mut all = Vec::from_iter(self.steady.iter().chain(self.changed.iter()));
        all.sort();
        all
    }

    /// Returns all matching rows of the chunk, changed or not.
    pub(super) fn into_rows(self) -> BlockSet {
        let mut rows = self.steady;
        rows.union(&self.changed);
        rows
    }
}

impl<'a> Scan<'a> {
    /// Starts a scan for the query's matching rows on one shard. The caller may stop after `limit` rows.
    pub(super) fn new(part: &'a Part, cx: &'a Context, limit: Option<u64>) -> Scan<'a> {
        let may_stop = limit.filter(|_| !part.is_observable);
        let is_dense = may_stop.is_some_and(|limit| part.is_dense(limit));
        let wanted = may_stop.filter(|_| {
            is_dense || part.is_row_wise(&part.set) && !part.is_narrowed_to(UNDIVIDED_ROWS_MAX)
        });
        let stored = part.stored_set(cx);
        part.is_set_reused.set(stored.is_some());
        let is_first = part.hints.shared.is_some() && stored.is_none() && limit.is_none();
        Scan {
            stored,
            found: is_first.then(RowSet::new),
            part,
            cx,
            set: &part.set,
            from: 0,
            goal: wanted.map(|wanted| Goal {
                wanted,
                found: 0,
                tested: 0,
                is_dense,
            }),
        }
    }

    /// Starts a scan that tests only `set`, a part of the query's predicate, on rows that have not changed since the
    /// snapshot. The scan may therefore return too many rows, and the caller must test the rest of the predicate.
    pub(super) fn of_set(part: &'a Part, cx: &'a Context, set: &'a SetExpr) -> Scan<'a> {
        Scan {
            part,
            cx,
            set,
            from: 0,
            goal: None,
            stored: None,
            found: None,
        }
    }

    /// Returns the next non-empty chunk, in ascending row id order, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<ScanChunk>> {
        while self.from < 1 << 32 {
            let piece = match self.stored {
                Some(stored) => self.step_stored(stored).await?,
                None => self.step().await?,
            };
            let Some(piece) = piece else {
                self.from = 1 << 32;
                break;
            };
            if piece.len() > 0 {
                if let Some(goal) = &mut self.goal {
                    goal.found += piece.len();
                }
                if let Some(found) = &mut self.found {
                    found.union_block(piece.block, &piece.steady);
                    found.union_block(piece.block, &piece.changed);
                }
                return Ok(Some(piece));
            }
            self.cx.spend(BLOCK_OPERATION).await?;
        }
        if let Some(found) = self.found.take() {
            self.part.store_set(self.cx, found);
        }
        Ok(None)
    }

    async fn step_stored(&mut self, stored: &RowSet) -> Result<Option<ScanChunk>> {
        let Some(block) = stored.next_block((self.from >> 16) as u16) else {
            return Ok(None);
        };
        self.from = (u64::from(block) + 1) << 16;
        self.cx.spend(3 * BLOCK_OPERATION).await?;
        let mut steady = stored.block(block).cloned().unwrap_or_default();
        let mut changed = self.part.changed_since(self.cx, block)?;
        changed.intersect(&steady);
        steady.subtract(&changed);
        Ok(Some(ScanChunk {
            block,
            steady,
            changed,
        }))
    }

    async fn step(&mut self) -> Result<Option<ScanChunk>> {
        let (part, cx) = (self.part, self.cx);
        let from = (self.from >> 16) as u16;
        let dense = self.goal.as_ref().filter(|goal| goal.is_dense);
        if let Some((goal, keys)) = dense.zip(part.keys()) {
            // The size of the range is a guess. So one more key is read for each row that was tested in vain.
            let enough = goal.tested.saturating_sub(goal.found);
            cx.drive(|turn| keys.borrow_mut().poll_gather(&*part.rows, enough, turn))
                .await?;
        }
        let keys = part.short_key_range();
        let candidate = if dense.is_some() && keys.is_none() {
            part.rows.next_alive_block(from)
        } else {
            part.next_block(cx, keys.unwrap_or(self.set), from).await?
        };
        let changed = part.next_changed_block(cx, from)?;
        let Some(block) = candidate.into_iter().chain(changed).min() else {
            return Ok(None);
        };
        let range = self.take(block);
        let scope = Scope {
            block,
            of: EvaluatedState::Applied,
        };
        let mut steady = BlockSet::new();
        if candidate == Some(block) {
            let mut inside =
                range.map(|(low, high)| part.rows.alive_among(block, BlockSet::range(low, high)));
            if let Some(keys) = keys {
                let truth = part.evaluate_set(cx, keys, scope, inside.as_ref(), false);
                inside = Some(truth.await?.yes);
            }
            let truth = part
                .evaluate_set(cx, self.set, scope, inside.as_ref(), false)
                .await?;
            steady = truth.yes;
        }
        let mut changed = part.changed_since(cx, block)?;
        if let Some((low, high)) = range.filter(|_| !changed.is_empty()) {
            changed.intersect(&BlockSet::range(low, high));
        }
        steady.subtract(&changed);
        if !changed.is_empty() {
            changed = part.visible(cx, block, &changed).await?;
        }
        Ok(Some(ScanChunk {
            block,
            steady,
            changed,
        }))
    }

    /// Moves behind the next piece of `block` and gives its bounds, unless it is the whole block.
    fn take(&mut self, block: u16) -> Option<(u16, u16)> {
        let first = self.from.max(u64::from(block) << 16);
        let end = (u64::from(block) + 1) << 16;
        self.from = end.min(first + self.goal.as_ref().map_or(PIECE_MAX, Goal::next_piece));
        if let Some(goal) = &mut self.goal {
            goal.tested += self.from - first;
        }
        let whole = self.from - first == 1 << 16;
        (!whole).then_some((first as u16, (self.from - 1) as u16))
    }
}

impl Part {
    /// Whether testing rows in the order of their ids is expected to find `limit` matches much sooner than the indexes
    /// collect their ranges. It is false for an oblivious query, because the answer decides where batches end.
    fn is_dense(&self, limit: u64) -> bool {
        if self.hints.is_oblivious
            || self.collection.engine.has_columns()
            || self.leaves.iter().any(|leaf| leaf.counts_matches)
        {
            return false;
        }
        let all = self.rows.rows_alive();
        let setup: u64 = self
            .leaves
            .iter()
            .map(|leaf| leaf.estimate(all).setup)
            .sum();
        let tested = limit.saturating_mul(all) / self.likely_rows(&self.set).max(1);
        let units = tested
            .max(PIECE_MIN)
            .saturating_mul(u64::from(ROW_READ + 1));
        units.saturating_mul(DENSE_MARGIN) < setup
    }

    /// Returns the query's condition on the primary key if it has proved smaller than the term that is evaluated first.
    /// The terms were arranged while its size was unknown.
    fn short_key_range(&self) -> Option<&SetExpr> {
        let first = self.set.terms().first()?;
        let (term, keys) = self.key_term().filter(|(term, _)| *term != first)?;
        let is_short =
            keys.borrow().was_measured() && self.likely_rows(term) < self.likely_rows(first);
        is_short.then_some(term)
    }

    /// Whether an index is estimated to leave at most `rows` rows for the other predicates. It is false for an oblivious
    /// query, because the answer decides where batches end.
    pub(super) fn is_narrowed_to(&self, rows: u64) -> bool {
        let first = self.set.terms().first();
        let Some(SetExpr::Source(at)) = first.filter(|_| !self.hints.is_oblivious) else {
            return false;
        };
        self.leaf(*at).is_ok_and(|leaf| {
            !leaf.is_expression() && leaf.estimate(self.rows.rows_alive()).rows <= rows
        })
    }

    /// Returns the rows of `changed` that satisfy the query's whole predicate in the version that the snapshot sees. The
    /// rows of `changed` belong to one block and have changed since the snapshot (the set U).
    pub(super) async fn visible(
        &self,
        cx: &Context,
        block: u16,
        changed: &BlockSet,
    ) -> Result<BlockSet> {
        if !changed.is_empty()
            && self.has_many_own_rows()
            && let Some(mismatches) = Box::pin(self.own_mismatches(cx)).await?.block(block)
        {
            let mut rest = changed.clone();
            rest.subtract(mismatches);
            return self.test_visible(cx, block, &rest).await;
        }
        self.test_visible(cx, block, changed).await
    }

    /// Returns the result of [`Part::visible`] by reading every row of `changed`.
    pub(super) async fn test_visible(
        &self,
        cx: &Context,
        block: u16,
        changed: &BlockSet,
    ) -> Result<BlockSet> {
        let mut there = Vec::new();
        self.read_each(cx, changed.surrogates(block), 0, |version, _| {
            there.push(version.surrogate.get() as u16);
            Ok(())
        })
        .await?;
        let there = BlockSet::from_sorted(there);
        if there.is_empty() {
            return Ok(there);
        }
        let scope = Scope {
            block,
            of: EvaluatedState::Visible(&there),
        };
        let truth = self
            .evaluate_set(cx, &self.set, scope, Some(&there), false)
            .await?;
        Ok(truth.yes)
    }

    /// The first block at or above `from` in which `set` may be true for a row of the applied
    /// state.
    async fn next_block(&self, cx: &Context, set: &SetExpr, from: u16) -> Result<Option<u16>> {
        match set {
            SetExpr::Nothing => Ok(None),
            SetExpr::All | SetExpr::Not(_) | SetExpr::IsUnknown(_) => {
                Ok(self.rows.next_alive_block(from))
            }
            SetExpr::Source(at) => {
                let (leaf, from_ns) = (self.leaf(*at)?, cx.metered_ns());
                let next = match leaf.form() {
                    Form::Index { method, source } => {
                        cx.drive(|turn| {
                            let source = &mut source.borrow_mut();
                            method.borrow().poll_next_block(source, from, turn)
                        })
                        .await
                    }
                    Form::Keys(keys) => {
                        cx.drive(|turn| {
                            let keys = &mut keys.borrow_mut();
                            keys.poll_next_block(&*self.rows, from, turn)
                        })
                        .await
                    }
                    Form::RowIds(ids) => Ok(ids.next_block(from)),
                    Form::Expression(_) => Ok(self.rows.next_alive_block(from)),
                };
                leaf.add_time(cx, from_ns);
                next
            }
            // The cheapest drives; the others are not asked before it has found something.
            SetExpr::And(terms) => match terms.first() {
                Some(first) => Box::pin(self.next_block(cx, first, from)).await,
                None => Ok(self.rows.next_alive_block(from)),
            },
            SetExpr::Or(terms) => {
                let mut next = None;
                for term in terms {
                    let of = Box::pin(self.next_block(cx, term, from)).await?;
                    next = next.into_iter().chain(of).min();
                }
                Ok(next)
            }
        }
    }
}
