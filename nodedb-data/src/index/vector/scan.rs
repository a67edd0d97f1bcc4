//! Exact nearest-neighbour search over quantized codes.
//!
//! A code ([`nodedb_types::vector::code`]) gives lower bounds of a distance: its coarse half a
//! loose one, both halves a tight one. The scan computes the coarse bounds of a batch of rows.
//! It then always takes the row with the smallest bound: it tightens a coarse bound, or scores the
//! row. The batch is done when the smallest bound is above the k-th best score. So few rows are
//! scored, and the answer is the same as if all were.
//!
//! If the caller lets it, the scan takes an upper bound from the code in place of a score, and leaves the row to the
//! caller. So it usually reads no vector, and their pages need not be in memory.
//!
//! Only rows that may be among the best are sorted. In the first batch, a sample picks some rows
//! with small bounds, whose scores give the first threshold. A scan that is confined by a score
//! has a threshold from the start.

use std::collections::BinaryHeap;
use std::rc::Rc;

use nodedb_types::simd::cache::prefetch;
use nodedb_types::vector::Probe;
use nodedb_types::vector::code::{CodeProbe, Scale, half_bytes};

use super::points::{COARSE, FINE, Points, SCALE};
use super::records::{PREFETCHED, RecordPage};
use crate::index::step::{Step, paced, pay};
use crate::index::top::Top;
use crate::index::{Ranked, candidate};
use crate::pace::Turn;
use crate::row_set::RowSet;

/// Rows whose coarse bounds are taken before the nearest of them are scored.
const BATCH: usize = 2048;
/// Pages of codes that a batch holds in memory.
const BATCH_PAGES: usize = 128;
/// With a small buffer pool, a batch holds at most one in so many of its pages.
const POOL_SHARE: usize = 64;
/// Pages of codes that are read ahead after a page miss.
const PAGES_AHEAD: usize = 3;
/// Bytes of coarse halves that a unit of work reads: they are asked for ahead, and little is done with each.
const UNIT_CODE_BYTES: usize = 2048;
/// Rows whose products are taken before the bounds are made of them.
const CHUNK: usize = 64;
/// About how many rows with the least bounds, for each row wanted, make the first scores.
const FIRST: usize = 4;
/// One of so many bounds tells where those end.
const SAMPLED: usize = 8;
/// How many rows ahead of its use a coarse half is asked for.
const AHEAD: usize = 16;
const _: () = assert!(CHUNK.is_multiple_of(AHEAD));
/// Bounds that are made close together, so that their bytes arrive together.
const REFINED: usize = 8;
/// Scores are deferred only if at most so many rows are wanted.
const DEFERRING_WANTED_MAX: usize = 512;
/// The most deferred rows, for each row wanted and besides. More mean that the codes cannot tell the rows apart.
const DEFERRED_PER_WANTED: usize = 4;
const DEFERRED_BESIDES: usize = 64;

/// The state of a running exact nearest-neighbour scan.
pub(super) struct ExactScan {
    /// None where nothing can be said, or most rows are wanted, so that bounds would spare little.
    codes: Option<CodeProbe>,
    /// The surrogate to go on with; None when all were looked at.
    next: Option<u32>,
    /// Rows of the batch that may be among the best, the least bound on top.
    near: BinaryHeap<Candidate>,
    /// Rows of the batch with bounds above this are still to be lined up.
    cut: Option<f64>,
    /// Rows of the batch that are scored without a look at their bounds, the next one last.
    due: Vec<u32>,
    /// Room for the rows of a batch, and for those of them that have a code.
    batch: Vec<u32>,
    placed: Vec<CodePosition>,
    /// The pages of these codes.
    pages: Vec<Rc<RecordPage<3>>>,
    bounds: Vec<f64>,
    /// Rows with larger scores are not wanted.
    confined: Option<f64>,
    top: Option<Top>,
    defers_scores: bool,
    /// The rows whose scores are deferred, with their lower bounds, and how many there may be.
    deferred: Vec<(f64, u32)>,
    deferred_max: usize,
    seen: u64,
    scored: u64,
}

/// A row of a batch: the page of its code among those of the batch, and its slot there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct CodePosition {
    row: u32,
    page: u16,
    slot: u16,
}

impl CodePosition {
    #[inline]
    fn field(self, field: usize, pages: &[Rc<RecordPage<3>>]) -> &[u8] {
        pages[usize::from(self.page)].field(field, self.slot)
    }
}

type Candidate = candidate::Candidate<BoundedRow>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct BoundedRow {
    at: CodePosition,
    /// Whether its bound is the tight one.
    is_close: bool,
}

impl ExactScan {
    pub(super) fn new(
        codes: Option<CodeProbe>,
        confined: Option<f64>,
        defers_scores: bool,
    ) -> ExactScan {
        ExactScan {
            codes,
            next: Some(0),
            near: BinaryHeap::new(),
            cut: None,
            due: Vec::new(),
            batch: Vec::new(),
            placed: Vec::new(),
            pages: Vec::new(),
            bounds: Vec::new(),
            confined,
            top: None,
            defers_scores,
            deferred: Vec::new(),
            deferred_max: 0,
            seen: 0,
            scored: 0,
        }
    }

    /// Creates an exact nearest-neighbour scan that finds the `k` nearest rows in `allowed`.
    pub(super) fn of_all(
        probe: &Probe,
        allowed: &RowSet,
        k: usize,
        confined: Option<f64>,
        defers_scores: bool,
    ) -> ExactScan {
        let is_selective =
            defers_scores && k <= DEFERRING_WANTED_MAX || (k as u64) < allowed.len() / 4;
        let codes = is_selective.then(|| CodeProbe::new(probe)).flatten();
        ExactScan::new(codes, confined, defers_scores)
    }

    /// Continues the exact nearest-neighbour scan until the turn's budget is used up. Once all allowed rows are ranked,
    /// returns the best rows in sorted order.
    pub(super) fn run(
        &mut self,
        (index, probe): (&Points, &Probe),
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Step<Ranked> {
        if self.top.is_none() && self.defers_scores && k <= DEFERRING_WANTED_MAX {
            self.deferred_max = DEFERRED_PER_WANTED * k + DEFERRED_BESIDES;
        }
        let begin = || Top::new(k, self.confined);
        let mut top = self.top.take().unwrap_or_else(begin);
        let scored = self.score_all((index, probe), allowed, k, &mut top, turn);
        let sorted = scored.and_then(|()| paced(top.poll_sorted(turn)));
        self.top = Some(top);
        sorted.map(|rows| Ranked {
            rows,
            deferred: std::mem::take(&mut self.deferred),
            how: "scan",
            seen: self.seen,
            scored: self.scored,
            walked: None,
        })
    }

    fn score_all(
        &mut self,
        (index, probe): (&Points, &Probe),
        allowed: &RowSet,
        k: usize,
        top: &mut Top,
        turn: &Turn<'_>,
    ) -> Step<()> {
        loop {
            while let Some(units) = self.step(index, probe, top)? {
                pay(turn.budget, units)?;
            }
            let affordable =
                turn.budget.left() as usize * UNIT_CODE_BYTES / half_bytes(index.dimensions).max(1);
            // Scattered rows fill the pages of a batch long before its rows.
            let likely = BATCH.min(BATCH_PAGES + 2 * self.batch.len());
            self.next_rows(allowed, affordable.clamp(1, likely));
            if self.batch.is_empty() {
                self.deferred.retain(|(bound, _)| !top.is_beyond(*bound));
                self.deferred.sort_unstable_by_key(|(_, row)| *row);
                return Ok(());
            }
            if self.codes.is_some() {
                self.place_rows(index, allowed)?;
                self.take_batch(k, top);
            } else {
                self.due.extend(self.batch.iter().rev());
            }
            self.next = self.batch.last().and_then(|last| last.checked_add(1));
            pay(
                turn.budget,
                code_units(index, self.batch.len()) + self.pages.len() as u32,
            )?;
        }
    }

    /// Goes on with the row that may be the nearest of the batch; gives the units that it took,
    /// and None when the batch is done.
    fn step(&mut self, index: &Points, probe: &Probe, top: &mut Top) -> Step<Option<u32>> {
        if let Some(&row) = self.due.last() {
            if self.due.len().is_multiple_of(PREFETCHED) {
                index.vectors.prefetch(self.due.iter().rev().copied(), &[]);
            }
            self.score(index, probe, row, top)?;
            self.due.pop();
            // Without codes, every row that has a vector is scored.
            self.seen = self.scored;
            return Ok(Some(index.units()));
        }
        if self
            .near
            .peek()
            .is_none_or(|near| top.is_beyond(near.bound))
        {
            self.near.clear();
            // They may have lesser bounds than some that were made close.
            if let Some(cut) = self.cut.take() {
                self.line_up(Some(cut), top);
            }
        }
        let Some(nearest) = self.near.peek() else {
            return Ok(None);
        };
        if !nearest.item.is_close {
            self.refine(top);
            return Ok(Some(code_units(index, REFINED * 2)));
        }
        let (bound, at) = (nearest.bound, nearest.item.at);
        if !self.defer(bound, at, top) {
            self.score(index, probe, at.row, top)?;
        }
        self.near.pop();
        Ok(Some(index.units()))
    }

    /// Tries to defer the score of a row whose distance is at least `bound`.
    fn defer(&mut self, bound: f64, at: CodePosition, top: &mut Top) -> bool {
        if self.deferred.len() == self.deferred_max {
            self.deferred.retain(|(bound, _)| !top.is_beyond(*bound));
            if 4 * self.deferred.len() > 3 * self.deferred_max {
                self.deferred_max = 0;
            }
        }
        let Some(codes) = self
            .codes
            .as_ref()
            .filter(|_| self.deferred_max > 0 && bound.is_finite())
        else {
            return false;
        };
        let field = |field| at.field(field, &self.pages);
        top.offer(
            codes.upper_bound(field(COARSE), field(FINE), &Scale::from_bytes(field(SCALE))),
            at.row,
        );
        self.deferred.push((bound, at.row));
        true
    }

    fn score(&mut self, index: &Points, probe: &Probe, row: u32, top: &mut Top) -> Step<()> {
        // A row that has changed since its bound was taken is none of the allowed.
        if let Some((page, slot)) = index.vectors.get(row)? {
            let vector = page.field(0, slot);
            prefetch(vector);
            top.offer(probe.distance(vector), row);
            self.scored += 1;
        }
        Ok(())
    }

    /// Makes the bounds of the next rows close.
    fn refine(&mut self, top: &Top) {
        let Some(codes) = &self.codes else {
            return;
        };
        let mut rows = [None; REFINED];
        for row in &mut rows {
            let is_due = |near: &&Candidate| !near.item.is_close && !top.is_beyond(near.bound);
            let Some(near) = self.near.peek().filter(is_due) else {
                break;
            };
            prefetch(near.item.at.field(FINE, &self.pages));
            *row = self.near.pop().map(|near| near.item.at);
        }
        for at in rows.into_iter().flatten() {
            let field = |field| at.field(field, &self.pages);
            let bound =
                codes.lower_bound(field(COARSE), field(FINE), &Scale::from_bytes(field(SCALE)));
            if !top.is_beyond(bound) {
                self.near.push(Candidate {
                    bound,
                    item: BoundedRow { at, is_close: true },
                });
            }
        }
    }

    /// Begins a batch with the next allowed rows; none at the end.
    fn next_rows(&mut self, allowed: &RowSet, rows: usize) {
        self.batch.clear();
        self.placed.clear();
        self.pages.clear();
        let mut next = self.next;
        while self.batch.len() < rows
            && let Some(from) = next.and_then(|from| allowed.next_after(from.checked_sub(1)))
        {
            let block = (from >> 16) as u16;
            if let Some(ids) = allowed.block(block) {
                ids.surrogates_from(block, from as u16, rows - self.batch.len(), &mut self.batch);
            }
            next = block.checked_add(1).map(|block| u32::from(block) << 16);
        }
    }

    /// Finds the codes of the batch. The batch ends early at a page miss, or when it has too many
    /// pages.
    fn place_rows(&mut self, index: &Points, allowed: &RowSet) -> Step<()> {
        let mut taken = 0;
        let pages_max = (index.codes.pool_pages() / POOL_SHARE).clamp(PREFETCHED, BATCH_PAGES);
        while self.pages.len() < pages_max
            && let Some(&row) = self.batch.get(taken)
        {
            if self.pages.len().is_multiple_of(PREFETCHED / 2) {
                index
                    .codes
                    .prefetch(self.batch[taken..].iter().copied(), &[]);
            }
            let found = match index.codes.page(row) {
                Ok(found) => found,
                Err(_) if taken > 0 => break,
                Err(stop) => {
                    index.codes.read_ahead(row, allowed, PAGES_AHEAD);
                    return Err(stop);
                }
            };
            let (first, page) = (index.codes.first_of(row), self.pages.len() as u16);
            let rest = self.batch[taken..].iter();
            for &row in rest.take_while(|row| **row - first < index.codes.page_rows()) {
                if let Some(slot) = found.as_ref().and_then(|found| found.slot(row - first)) {
                    self.placed.push(CodePosition { row, page, slot });
                }
                taken += 1;
            }
            self.pages.extend(found);
        }
        self.batch.truncate(taken);
        self.seen += self.placed.len() as u64;
        Ok(())
    }

    /// Takes the bounds of the batch and lines up what comes first.
    fn take_batch(&mut self, k: usize, top: &Top) {
        let Some(codes) = &self.codes else {
            return;
        };
        take_bounds(&self.pages, codes, &self.placed, &mut self.bounds);
        let first = k.saturating_mul(FIRST);
        if top.has_bound() || first >= self.placed.len() {
            return self.line_up(None, top);
        }
        let mut sample: Vec<f64> = self.bounds.iter().copied().step_by(SAMPLED).collect();
        let cut = *sample
            .select_nth_unstable_by(first / SAMPLED, f64::total_cmp)
            .1;
        self.near
            .extend(nearer(&self.placed, &self.bounds, |bound| bound <= cut));
        self.cut = Some(cut);
    }

    /// Lines up those rows of the batch that may be among the best; those with bounds up to
    /// `above` have been.
    fn line_up(&mut self, above: Option<f64>, top: &Top) {
        let is_due = |bound| above.is_none_or(|cut| bound > cut) && !top.is_beyond(bound);
        self.near.extend(nearer(&self.placed, &self.bounds, is_due));
    }
}

/// Rows with their coarse bounds, where these are as wanted.
fn nearer<'a>(
    placed: &'a [CodePosition],
    bounds: &'a [f64],
    is_wanted: impl Fn(f64) -> bool + 'a,
) -> impl Iterator<Item = Candidate> + 'a {
    let both = placed.iter().zip(bounds);
    both.filter(move |(_, bound)| is_wanted(**bound))
        .map(|(at, bound)| Candidate {
            bound: *bound,
            item: BoundedRow {
                at: *at,
                is_close: false,
            },
        })
}

/// Units of looking at half of so many codes.
fn code_units(index: &Points, codes: usize) -> u32 {
    1 + (codes * half_bytes(index.dimensions) / UNIT_CODE_BYTES) as u32
}

/// The coarse bounds of some rows.
fn take_bounds(
    pages: &[Rc<RecordPage<3>>],
    codes: &CodeProbe,
    placed: &[CodePosition],
    bounds: &mut Vec<f64>,
) {
    bounds.clear();
    bounds.reserve(placed.len());
    let mut products = [0; CHUNK];
    let mut scales = [Scale::default(); CHUNK];
    let mut ahead = placed.iter().map(|at| {
        let (scale, coarse) = (at.field(SCALE, pages), at.field(COARSE, pages));
        prefetch(scale);
        prefetch(coarse);
        (scale, coarse)
    });
    // What has been asked for and not been used, in a ring.
    let mut waiting: [_; AHEAD] = std::array::from_fn(|_| ahead.next().unwrap_or_default());
    for chunk in placed.chunks(CHUNK) {
        for at in 0..chunk.len() {
            let (scale, coarse) =
                std::mem::replace(&mut waiting[at % AHEAD], ahead.next().unwrap_or_default());
            (products[at], scales[at]) = (codes.coarse_product(coarse), Scale::from_bytes(scale));
        }
        codes.coarse_bounds(&products[..chunk.len()], &scales[..chunk.len()], bounds);
    }
}
