//! A search of the lists for the candidates of a nearest-neighbour query.
//!
//! It scans the lists in the order of their centroids' distances, a page at a time. A code passes if its estimate, less
//! a *margin* of some standard errors, is within the k-th best distance so far. Only then is its row tested against
//! the allowed set, and measured by its 8-bit code. So imprecise codes cause more measuring, not a lower recall.
//!
//! The search ends when some lists in a row, its *patience*, have not improved the result. Lists count by their allowed
//! rows. So it goes on where the filter excludes the neighbourhood of the query, and where the vectors form no clusters.
//!
//! The margin and the patience both grow with `ef`.

use std::collections::BinaryHeap;

use nodedb_bridge::op::vector::{Effort, Search, filter_class};
use nodedb_types::simd::cache::prefetch;
use nodedb_types::vector::code::{CodeProbe, Scale};
use nodedb_types::vector::{Metric, Probe, squared_norm};

use super::Lists;
use super::centroids::comparing_units;
use super::codes::{CodePage, Estimator};
use crate::index::Walked;
use crate::index::candidate::Candidate;
use crate::index::step::{Step, pay};
use crate::index::top::Top;
use crate::index::vector::points::{COARSE, Code, FINE, Points, SCALE};
use crate::pace::Budget;
use crate::row_set::RowSet;
use crate::simd::signs::{BLOCK_CODES, kernel};

/// With fewer allowed rows, or fewer for each row wanted, an exact scan is cheaper.
const ALLOWED_MIN: u64 = 512;
const ALLOWED_PER_WANTED_MIN: u64 = 16;
/// With more listed rows for each allowed one, an exact scan is cheaper.
const LISTED_PER_ALLOWED_MAX: u64 = 32;
/// A measured effort is not trusted after one change for so many rows, until recall has been sampled again.
const ROWS_PER_UNSAMPLED_CHANGE: u64 = 8;
/// The patience in lists, and the margin in standard errors, when `ef` is the number of rows wanted.
const PATIENCE: f32 = 3.0;
const MARGIN: f32 = 1.2;
/// What each doubling of `ef` adds to the margin.
const MARGIN_STEP: f32 = 0.35;
/// The margin of a search of all lists. It misses fewer than one row in 30,000.
const MARGIN_MAX: f32 = 4.0;
/// The patience grows with this power of the listed rows for each allowed one. That keeps the recall about the same.
const FILTER_EXPONENT: f32 = 0.2;
/// One list uses up at most so much patience, however long it is.
const LIST_WEIGHT_MAX: f32 = 2.0;
/// One of so many codes is tested to estimate the allowed rows of a list.
const SAMPLED_CODES: usize = 8;
/// Rows whose 8-bit codes are prefetched together.
const BATCH: usize = 8;
/// The likely error of a distance from an 8-bit code, as a share of it, above which the vector is read.
const TOLERANCE: f64 = 0.01;
/// Covers the relative rounding errors of the rotation and of exact distances.
const ROUNDING: f64 = 1e-6;

/// The allowed rows that have not been proposed yet, as plain bitmaps by block.
#[derive(Default)]
struct Eligible(Vec<(u16, Vec<u64>)>);

impl Eligible {
    fn fill(&mut self, allowed: &RowSet, budget: &Budget) -> Step<()> {
        for (block, ids) in allowed.blocks().skip(self.0.len()) {
            let mut words = vec![0; (1 << 16) / 64];
            ids.copy_words(0, &mut words);
            self.0.push((block, words));
            pay(budget, 16)?;
        }
        Ok(())
    }

    /// Whether a row is in the set. It is removed if `is_taken`.
    #[inline]
    fn test(&mut self, row: u32, is_taken: bool) -> bool {
        let Ok(at) = self
            .0
            .binary_search_by_key(&((row >> 16) as u16), |(block, _)| *block)
        else {
            return false;
        };
        let word = &mut self.0[at].1[usize::from(row as u16) / 64];
        let is_there = *word >> (row % 64) & 1 == 1;
        *word &= !(u64::from(is_taken) << (row % 64));
        is_there
    }
}

/// The nearest rows so far, by their 8-bit codes.
struct Nearest {
    codes: CodeProbe,
    top: Top,
    confined: Option<f64>,
    /// Rows that may be among the best, each with a lower bound of its distance.
    rows: Vec<(f64, u32)>,
}

impl Nearest {
    /// The distance above which rows are not wanted.
    fn cutoff(&self) -> f64 {
        self.top.kth().or(self.confined).unwrap_or(f64::INFINITY)
    }

    /// Measures a row. Returns whether it improves the result.
    fn measure(
        &mut self,
        points: &Points,
        probe: &Probe,
        row: u32,
        (page, slot): &Code,
    ) -> Step<bool> {
        let (coarse, fine) = (page.field(COARSE, *slot), page.field(FINE, *slot));
        let (scale, cutoff) = (Scale::from_bytes(page.field(SCALE, *slot)), self.cutoff());
        let mut bound = self.codes.lower_bound(coarse, fine, &scale);
        if bound > cutoff {
            return Ok(false);
        }
        let estimate = self.codes.estimate(coarse, Some(fine), &scale, TOLERANCE);
        if estimate.is_none() {
            let vector = points.vectors.get(row)?;
            bound = vector.map_or(f64::NAN, |(page, slot)| probe.distance(page.field(0, slot)));
        }
        let distance = estimate.map_or(bound, |estimate| estimate.max(bound));
        if bound <= cutoff {
            self.top.offer(distance, row);
            self.rows.push((bound, row));
        }
        Ok(distance < cutoff)
    }
}

/// The list that is being scanned.
struct OpenList {
    list: usize,
    /// The squared distance from the query to its centroid.
    squares: f32,
    next_page: usize,
    /// The estimated number of its codes so far whose rows are allowed.
    allowed: usize,
    has_improved: bool,
}

/// The state of a running search of one shard's lists.
pub struct ListSearch {
    pub report: Walked,
    epoch: u64,
    estimator: Estimator,
    /// The factor by which the query was scaled, and its length after that.
    scale: f64,
    norm: f64,
    eligible: Eligible,
    is_filtered: bool,
    /// The lists that are left, the nearest last: what they are sorted by, and as in [`OpenList`].
    order: Vec<(f32, usize, f32)>,
    open: Option<OpenList>,
    /// The mean number of allowed codes in a list.
    list_codes: f32,
    patience: f32,
    /// The patience that has been used up since the last improvement.
    idle: f32,
    /// The rows of the last page that have passed, with the values of their codes.
    passed: BinaryHeap<Candidate<u32>>,
    batch: Vec<(u32, Code)>,
    nearest: Nearest,
    /// The result. It begins with the allowed rows that have no code.
    candidates: RowSet,
}

impl ListSearch {
    /// Begins a search, if `search` allows one and it is likely to cost less than an exact scan. Rows farther than
    /// `confined` are not wanted.
    pub fn plan(
        lists: &Lists,
        probe: &Probe,
        search: &Search,
        allowed: &RowSet,
        k: usize,
        confined: Option<f64>,
    ) -> Option<ListSearch> {
        let (current, rows) = (&lists.current, lists.listed_rows());
        let least = (k as u64).saturating_mul(ALLOWED_PER_WANTED_MIN);
        let least = least.max(ALLOWED_MIN).max(rows / LISTED_PER_ALLOWED_MAX);
        if *search == Search::Exact || rows.min(allowed.len()) < least {
            return None;
        }
        let mut listed = allowed.clone();
        listed.intersect(&lists.rows);
        listed.subtract(&current.waiting);
        if listed.len() < least {
            return None;
        }
        let class = filter_class(listed.len(), rows);
        let (effort, multiple) = effort_of(lists, search, class, k)?;
        let codes = CodeProbe::new(probe)?;
        let mut candidates = current.waiting.clone();
        candidates.union(&lists.irregular);
        candidates.intersect(allowed);
        let scale = scale_of(lists, probe);
        let vector = lists.space.rotate(probe.query(), scale);
        let norm = squared_norm(&vector).sqrt();
        let share = listed.len() as f32 / rows as f32;
        norm.is_normal().then(|| ListSearch {
            report: Walked::new(class, effort, candidates.len()),
            epoch: lists.epoch,
            order: order_of(lists, &vector, norm),
            estimator: Estimator::new(
                vector,
                MARGIN_MAX.min(MARGIN + MARGIN_STEP * multiple.log2()),
            ),
            scale: scale.into(),
            norm: norm.into(),
            eligible: Eligible::default(),
            is_filtered: listed.len() < rows,
            open: None,
            list_codes: share * current.codes as f32 / current.lists.len() as f32,
            patience: PATIENCE * multiple / share.powf(FILTER_EXPONENT),
            idle: 0.0,
            passed: BinaryHeap::new(),
            batch: Vec::with_capacity(BATCH),
            nearest: Nearest {
                codes,
                top: Top::new(k, confined),
                confined,
                rows: Vec::new(),
            },
            candidates,
        })
    }

    /// The cost of [`ListSearch::plan`], in work units.
    pub fn planning_units(lists: &Lists) -> u32 {
        2 * (comparing_units(&lists.space, &lists.current.centroids) + lists.set_units())
    }

    /// The query, prepared for 8-bit codes.
    pub fn code_probe(&self) -> CodeProbe {
        self.nearest.codes.clone()
    }

    /// Continues the search, and returns the candidates. Returns `None` if the lists have been replaced meanwhile.
    pub fn run(
        &mut self,
        lists: &Lists,
        points: &Points,
        probe: &Probe,
        allowed: &RowSet,
        budget: &Budget,
    ) -> Step<Option<RowSet>> {
        if self.epoch != lists.epoch {
            return Ok(None);
        }
        self.eligible.fill(allowed, budget)?;
        loop {
            self.measure_passed(points, probe, budget)?;
            let units = match &mut self.open {
                Some(open) if open.next_page < lists.current.lists[open.list].ids().len() => {
                    let page = lists.current.lists[open.list].get(open.next_page)?;
                    open.next_page += 1;
                    self.scan(&page, probe.metric())
                }
                _ => match self.open_next(lists) {
                    true => 2 * points.units(),
                    false => break,
                },
            };
            pay(budget, units)?;
        }
        while let Some((bound, row)) = self.nearest.rows.pop() {
            if bound <= self.nearest.cutoff() {
                self.candidates.insert(row);
            }
            pay(budget, 1)?;
        }
        Ok(Some(std::mem::take(&mut self.candidates)))
    }

    /// Goes on to the next list. Returns false if the search is over.
    fn open_next(&mut self, lists: &Lists) -> bool {
        match self.open.take() {
            Some(done) if done.has_improved || !self.nearest.top.has_bound() => self.idle = 0.0,
            Some(done) => self.idle += LIST_WEIGHT_MAX.min(done.allowed as f32 / self.list_codes),
            None => {}
        }
        let Some((_, list, squares)) = self.order.pop().filter(|_| self.idle < self.patience)
        else {
            return false;
        };
        self.estimator
            .aim(&lists.current.centroids[list].mean, squares);
        self.open = Some(OpenList {
            list,
            squares,
            next_page: 0,
            allowed: 0,
            has_improved: false,
        });
        self.report.lists += 1;
        true
    }

    /// The largest value of a code of the open list whose row may be among the best.
    fn limit(&self, metric: Metric) -> f64 {
        let cutoff = self.nearest.cutoff();
        let squares = match metric {
            Metric::Cosine => 2.0 * (cutoff + ROUNDING),
            Metric::NegativeInner => {
                self.norm.powi(2) * (1.0 + 4.0 * ROUNDING) + 2.0 * self.scale * cutoff
            }
            Metric::L2 | Metric::L1 => (cutoff + ROUNDING * self.norm).powi(2),
        };
        let centroid = self.open.as_ref().map_or(0.0, |open| open.squares);
        squares + 4.0 * ROUNDING * squares.abs() - f64::from(centroid)
    }

    /// Collects the allowed rows of a page whose codes pass. Returns the units of work.
    fn scan(&mut self, page: &CodePage, metric: Metric) -> u32 {
        self.estimator.query.limit = self.limit(metric) as f32;
        let (kernel, mut values) = (kernel(), [0.0; BLOCK_CODES]);
        let mut passed = std::mem::take(&mut self.passed).into_vec();
        let (mut sampled, mut tested) = (0, 0);
        for (rows, block) in page.blocks() {
            prefetch(rows);
            prefetch(block.offsets);
            prefetch(block.factors);
            let mut mask = kernel(&self.estimator.query, &block, &mut values);
            if self.is_filtered {
                for row in rows.iter().step_by(SAMPLED_CODES) {
                    sampled += usize::from(self.eligible.test(u32::from_le_bytes(*row), false));
                }
            }
            while mask != 0 {
                let at = mask.trailing_zeros() as usize;
                let (bound, item) = (values[at].into(), u32::from_le_bytes(rows[at]));
                if self.eligible.test(item, false) {
                    passed.push(Candidate { bound, item });
                }
                (mask, tested) = (mask & (mask - 1), tested + 1);
            }
        }
        if let Some(open) = &mut self.open {
            open.allowed += if self.is_filtered {
                sampled * SAMPLED_CODES
            } else {
                page.codes()
            };
        }
        self.passed = passed.into();
        self.report.codes += page.codes() as u64;
        page.units() + tested / 8
    }

    /// Measures the rows that have passed, the most promising first, as long as they may be among the best.
    fn measure_passed(&mut self, points: &Points, probe: &Probe, budget: &Budget) -> Step<()> {
        loop {
            while let Some((row, code)) = self.batch.last() {
                if self.nearest.measure(points, probe, *row, code)?
                    && let Some(open) = &mut self.open
                {
                    open.has_improved = true;
                }
                self.batch.pop();
                self.report.visits += 1;
                pay(budget, 1 + points.units())?;
            }
            let limit = self.limit(probe.metric());
            while self.batch.len() < BATCH
                && let Some(next) = self.passed.peek().filter(|next| next.bound <= limit)
            {
                // A row may have obsolete codes too, and is measured once.
                if let Some(code) = points.codes.get(next.item)?
                    && self.eligible.test(next.item, true)
                {
                    self.batch.push((next.item, code));
                }
                self.passed.pop();
            }
            if self.batch.is_empty() {
                self.passed.clear();
                return Ok(());
            }
            for (_, (page, slot)) in &self.batch {
                for field in [SCALE, COARSE, FINE] {
                    prefetch(page.field(field, *slot));
                }
            }
            self.batch.reverse();
        }
    }
}

/// Returns the effort of a search, and its `ef` as a multiple of the rows wanted. An infinite one reads all lists.
fn effort_of(lists: &Lists, search: &Search, class: usize, k: usize) -> Option<(Effort, f32)> {
    let Search::Walk(efforts) = search else {
        return Some((
            Effort {
                ef: 0,
                recall: None,
            },
            f32::INFINITY,
        ));
    };
    let effort = efforts[class]?;
    let unsampled = lists.changes - lists.sampled_changes.get();
    if effort.recall.is_some() && unsampled * ROWS_PER_UNSAMPLED_CHANGE > lists.rows.len() {
        return Some((
            Effort {
                recall: None,
                ..effort
            },
            f32::INFINITY,
        ));
    }
    Some((effort, (effort.ef as f32 / k.max(8) as f32).max(1.0)))
}

/// The factor that makes a query as long as the listed vectors, where the metric allows it. Estimates are best then.
fn scale_of(lists: &Lists, probe: &Probe) -> f32 {
    let (centroids, norm) = (&lists.current.centroids, squared_norm(probe.query()).sqrt());
    let lengths = centroids.iter().map(|centroid| centroid.length);
    match probe.metric() {
        Metric::Cosine => 1.0 / norm,
        Metric::NegativeInner => lengths.sum::<f32>() / centroids.len() as f32 / norm,
        Metric::L2 | Metric::L1 => 1.0,
    }
}

/// Sorts the lists for a rotated query of length `norm`, the most promising last.
fn order_of(lists: &Lists, vector: &[f32], norm: f32) -> Vec<(f32, usize, f32)> {
    let mut order = Vec::with_capacity(lists.current.lists.len());
    for (list, centroid) in lists.current.centroids.iter().enumerate() {
        let (mut distance, squares) = centroid.distances(vector, norm);
        if lists.space.metric == Metric::NegativeInner {
            distance -= centroid.length.powi(2);
        }
        order.push((distance, list, squares));
    }
    order.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
    order
}
