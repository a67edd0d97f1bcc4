//! Top-k from the [postings](super::postings) by MaxScore with block maxima: Turtle and Flood, "Query
//! Evaluation: Strategies and Optimizations" (1995), and Ding and Suel, "Faster Top-k Document
//! Retrieval Using Block-Max Indexes" (2011).
//!
//! The parts are ranked one after the other, each window by window. In a window the terms are sorted
//! by their bounds, the largest first, and each in turn *leads*:
//!
//! 1. If the bounds of the leader and the terms behind it do not reach the k-th score, the window is done.
//! 2. A block of the leader is skipped if its bound and those of the terms behind it do not.
//! 3. For each other posting that may, the row is looked up in the terms behind the leader, until its
//!    bound falls below the k-th score. A row that passes them all gets its exact score.
//!
//! Unlike the papers, no lists are merged. A row of an earlier leader was either scored, and is then
//! marked, or is below the k-th score, and then its later terms alone are too.
//!
//! If all terms are required, only the shortest list leads. If the allowed rows are far fewer than
//! the postings, they lead instead. Only rows strictly below the k-th score are skipped, because
//! ties are ordered by key.

use std::rc::Rc;

use nodedb_types::simd::words::count_ones;

use super::bm25::{Curve, Weights};
use super::corpus::Corpus;
use super::part::Part;
use super::postings::{self, BLOCK, List, WINDOW_ROWS};
use super::table::Record;
use crate::index::step::{Step, pay};
use crate::index::top::Top;
use crate::pace::{BLOCK_OPERATION, Budget};
use crate::row_set::RowSet;

/// Bounds and exact scores are rounded differently, by far less than this part.
const MARGIN: f64 = 1e-9;
/// Looking a row up costs about as much as testing so many postings of a leader.
const POSTINGS_PER_LOOKUP: usize = 12;
/// Look-ups for a unit.
const LOOKUPS_PER_UNIT: u32 = 8;
/// Look-ups between two payments.
const LOOKUPS_PER_PAYMENT: u32 = 128;

type Bits = [u64; WINDOW_ROWS / 64];

/// Collects the highest-scoring rows that a full-text ranking has found so far.
pub(super) struct Best {
    /// The best rows so far. Their scores are negated, because `Top` keeps the smallest.
    pub(super) top: Top,
    /// A row with a lower bound cannot be among them.
    threshold: f64,
    /// Whether a row with the score 0 is kept. Otherwise the caller adds all of these together.
    keeps_zero: bool,
    /// The number of rows whose exact score was computed.
    pub(super) scored: u64,
}

impl Best {
    /// Creates a collector for the best `k` rows. Rows that score below `floor` are left out.
    pub(super) fn new(k: usize, floor: Option<f64>, keeps_zero: bool) -> Best {
        let floor = floor.filter(|floor| *floor > 0.0);
        Best {
            top: Top::new(k, floor.map(|floor| -floor)),
            threshold: floor.unwrap_or(0.0) * (1.0 - MARGIN),
            keeps_zero,
            scored: 0,
        }
    }

    pub(super) fn offer(&mut self, score: f64, row: u32) {
        self.scored += 1;
        if score > 0.0 || self.keeps_zero {
            self.top.offer(-score, row);
            if let Some(kth) = self.top.kth() {
                self.threshold = -kth * (1.0 - MARGIN);
            }
        }
    }
}

/// The inputs of a top-k full-text ranking with the MaxScore algorithm: the search terms, their weights and the rows that
/// may be returned.
pub(super) struct Request<'a> {
    /// The [key prefixes](postings::key_prefix) under which the postings of the scored terms are stored.
    pub(super) keys: &'a [Vec<u8>],
    pub(super) weights: &'a Weights,
    pub(super) allowed: &'a RowSet,
    /// Whether a row must contain all terms to be ranked.
    pub(super) needs_all: bool,
}

/// The state of a running top-k full-text ranking with the MaxScore algorithm.
pub(super) struct MaxScore {
    /// The parts that are left; the last one is under way.
    parts: Vec<Rc<Part>>,
    /// By scored term.
    heads: Vec<Head>,
    /// The heads before this one are loaded.
    loaded: usize,
    window: Window,
}

/// A term's first record in the part that is not ranked yet.
#[derive(Clone, Default)]
struct Head {
    record: Option<Record>,
    /// Otherwise the record behind this one must be read.
    is_current: bool,
}

impl Head {
    fn first_row(&self) -> Option<u32> {
        Some(postings::split_key(self.record.as_ref()?.key()).1)
    }
}

/// A term in a window.
struct Cursor {
    scored: usize,
    curve: Curve,
    postings: usize,
    bound: f64,
    /// The sum of the bounds of the terms behind it.
    rest: f64,
    /// The block of the last look-up.
    block: usize,
}

struct Window {
    first_row: u32,
    /// In the order in which they lead. Empty between two windows.
    cursors: Vec<Cursor>,
    /// The rows that are allowed, live, and not scored yet.
    open: Box<Bits>,
    /// A position in `cursors`, or none if the open rows lead.
    leader: Option<usize>,
    /// The leader's next block, or the next word of `open`.
    next: usize,
    /// The candidates that are left of the block or word before it.
    pending: u64,
    /// Of the candidate, by scored term.
    frequencies: Vec<u32>,
}

impl MaxScore {
    pub(super) fn new(corpus: &Corpus, terms: usize) -> MaxScore {
        MaxScore {
            // The oldest part is mostly the largest, and raises the threshold most.
            parts: corpus.parts_with_documents().rev().cloned().collect(),
            heads: vec![Head::default(); terms],
            loaded: 0,
            window: Window {
                first_row: 0,
                cursors: Vec::with_capacity(terms),
                open: Box::new([0; _]),
                leader: None,
                next: 0,
                pending: 0,
                frequencies: vec![0; terms],
            },
        }
    }

    /// Continues the ranking until every row that may be in the top k has been offered to `best`.
    pub(super) fn advance(
        &mut self,
        request: &Request<'_>,
        best: &mut Best,
        budget: &Budget,
    ) -> Step<()> {
        while let Some(part) = self.parts.last() {
            if !self.window.cursors.is_empty() {
                self.window.rank(&self.heads, request, best, budget)?;
                self.window.cursors.clear();
            }
            let mut is_done = false;
            while let Some(head) = self.heads.get_mut(self.loaded).filter(|_| !is_done) {
                let mut units = 0;
                if !head.is_current {
                    head.record =
                        part.postings(&request.keys[self.loaded], head.record.as_ref())?;
                    head.is_current = true;
                    units = part.postings_units(head.record.as_ref());
                }
                is_done = request.needs_all && head.record.is_none();
                self.loaded += usize::from(!is_done);
                if units > 0 {
                    pay(budget, units)?;
                }
            }
            self.loaded = 0;
            let first_row = self.heads.iter().filter_map(Head::first_row).min();
            match first_row.filter(|_| !is_done) {
                Some(first_row) => {
                    self.window.first_row = first_row;
                    let units = self.window.begin(part, &mut self.heads, request, best)?;
                    pay(budget, units)?;
                }
                None => {
                    self.parts.pop();
                    self.heads.fill(Head::default());
                }
            }
        }
        Ok(())
    }
}

fn list_of(head: &Head) -> Step<List<'_>> {
    Ok(List::new(head.record.as_ref().map_or(&[], Record::value))?)
}

impl Window {
    /// Takes the heads that are in the window. It has no cursors afterwards if it can be skipped.
    /// Returns the units that it took.
    fn begin(
        &mut self,
        part: &Part,
        heads: &mut [Head],
        request: &Request<'_>,
        best: &Best,
    ) -> Step<u32> {
        let mut blocks = 0;
        let allowed = request.allowed.block((self.first_row >> 16) as u16);
        for (scored, head) in heads.iter_mut().enumerate() {
            if head.first_row() != Some(self.first_row) {
                continue;
            }
            head.is_current = false;
            let (list, curve) = (list_of(head)?, request.weights.curve(scored));
            if allowed.is_some() && list.len() > 0 {
                let bounds = (0..list.blocks()).map(|block| curve.bound(list.extremes(block)));
                blocks += list.blocks();
                self.cursors.push(Cursor {
                    scored,
                    curve,
                    postings: list.len(),
                    bound: bounds.fold(0.0, f64::max),
                    rest: 0.0,
                    block: 0,
                });
            }
        }
        let units = 1 + ((heads.len() + blocks) / 16) as u32;
        if request.needs_all {
            self.cursors.sort_unstable_by_key(|cursor| cursor.postings);
        } else {
            self.cursors
                .sort_unstable_by(|a, b| b.bound.total_cmp(&a.bound));
        }
        let mut total = 0.0;
        for cursor in self.cursors.iter_mut().rev() {
            cursor.rest = total;
            total += cursor.bound;
        }
        let is_incomplete = request.needs_all && self.cursors.len() < heads.len();
        let Some(allowed) = allowed.filter(|_| !is_incomplete && total >= best.threshold) else {
            self.cursors.clear();
            return Ok(units);
        };
        let first_word = usize::from(self.first_row as u16) / 64;
        allowed.copy_words(first_word, &mut *self.open);
        if part.may_have_dead_rows() {
            let mut live: Bits = [0; _];
            if let Some(rows) = part.live.borrow().block((self.first_row >> 16) as u16) {
                rows.copy_words(first_word, &mut live);
            }
            let words = self.open.iter_mut().zip(live);
            words.for_each(|(open, live)| *open &= live);
        }
        let leaders = self.cursors.iter();
        let leaders = leaders.take(if request.needs_all { 1 } else { usize::MAX });
        let leaders = leaders.take_while(|cursor| cursor.bound + cursor.rest >= best.threshold);
        let postings: usize = leaders.map(|cursor| cursor.postings).sum();
        let lookups = count_ones(&*self.open) as usize * self.cursors.len();
        self.leader = (lookups * POSTINGS_PER_LOOKUP >= postings).then_some(0);
        (self.next, self.pending) = (0, 0);
        self.frequencies.fill(0);
        Ok(units + BLOCK_OPERATION)
    }

    fn rank(
        &mut self,
        heads: &[Head],
        request: &Request<'_>,
        best: &mut Best,
        budget: &Budget,
    ) -> Step<()> {
        let mut lists = Vec::with_capacity(self.cursors.len());
        for cursor in &self.cursors {
            lists.push(list_of(&heads[cursor.scored])?);
        }
        let mut lookups = 0;
        loop {
            if self.pending != 0 {
                let at = (self.next - 1) * BLOCK + self.pending.trailing_zeros() as usize;
                self.pending &= self.pending - 1;
                lookups += self.examine(at, &lists, request, best);
            } else if let Some(cost) = self.next_candidates(&lists, request, best.threshold) {
                lookups += cost;
            } else {
                // The window is done; a spent budget stops the next step.
                budget.spend(lookups / LOOKUPS_PER_UNIT);
                return Ok(());
            }
            if lookups >= LOOKUPS_PER_PAYMENT {
                pay(budget, std::mem::take(&mut lookups) / LOOKUPS_PER_UNIT)?;
            }
        }
    }

    /// Moves to the next block, word or leader. Returns its cost in look-ups, or none at the end.
    #[inline]
    fn next_candidates(
        &mut self,
        lists: &[List<'_>],
        request: &Request<'_>,
        threshold: f64,
    ) -> Option<u32> {
        let Some(leader) = self.leader else {
            self.next += self.open[self.next..].iter().position(|word| *word != 0)? + 1;
            self.pending = self.open[self.next - 1];
            return Some(1);
        };
        let (cursor, list) = (self.cursors.get(leader)?, lists.get(leader)?);
        let needed = threshold - cursor.rest;
        if cursor.bound < needed {
            return None;
        }
        let from = self.next;
        let reaches = |block: &usize| cursor.curve.bound(list.extremes(*block)) >= needed;
        if let Some(block) = (from..list.blocks()).find(reaches) {
            self.pending = list.select(block, cursor.curve.reaches(needed.max(0.0)));
            self.next = block + 1;
            return Some((1 + (BLOCK + block - from) / POSTINGS_PER_LOOKUP) as u32);
        }
        if request.needs_all {
            return None;
        }
        self.frequencies[cursor.scored] = 0;
        self.cursors.iter_mut().for_each(|cursor| cursor.block = 0);
        (self.leader, self.next) = (Some(leader + 1), 0);
        Some(1 + (self.cursors.len() / POSTINGS_PER_LOOKUP) as u32)
    }

    /// Scores a candidate unless a bound excludes it. `at` is its position in the leader's list, or its
    /// offset if the open rows lead. Returns the look-ups that it took.
    #[inline]
    fn examine(
        &mut self,
        at: usize,
        lists: &[List<'_>],
        request: &Request<'_>,
        best: &mut Best,
    ) -> u32 {
        let offset = self
            .leader
            .map_or(at as u16, |leader| lists[leader].offset(at));
        let (word, bit) = (usize::from(offset) / 64, 1 << (offset % 64));
        if self.open[word] & bit == 0 {
            return 1;
        }
        // A document with a term is not empty, so a length of 0 means that none was found.
        let (mut sum, mut length, mut behind) = (0.0, 0, 0);
        if let Some(leader) = self.leader {
            let (cursor, frequency);
            (cursor, (frequency, length)) = (&self.cursors[leader], lists[leader].get(at));
            self.frequencies[cursor.scored] = frequency;
            (sum, behind) = (cursor.curve.at(frequency, length), leader + 1);
        }
        let mut lookups = 1;
        for (cursor, list) in self.cursors[behind..].iter_mut().zip(&lists[behind..]) {
            lookups += 1;
            while cursor.block + 1 < list.blocks() && list.last(cursor.block) < offset {
                cursor.block += 1;
            }
            let bound = cursor.curve.bound(list.extremes(cursor.block));
            if sum + bound + cursor.rest < best.threshold {
                return lookups;
            }
            self.frequencies[cursor.scored] = match list.find(cursor.block, offset) {
                Some(at) => {
                    let frequency;
                    (frequency, length) = list.get(at);
                    sum += cursor.curve.at(frequency, length);
                    frequency
                }
                None if request.needs_all => return lookups,
                None => 0,
            };
        }
        if length == 0 || sum < best.threshold {
            return lookups;
        }
        self.open[word] &= !bit;
        let score = request
            .weights
            .score(length, self.frequencies.iter().copied());
        best.offer(score, self.first_row + u32::from(offset));
        lookups + 4 + self.frequencies.len() as u32 / 4
    }
}
