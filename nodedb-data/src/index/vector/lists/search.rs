//! A search of the lists for the candidates of a nearest-neighbour query.
//!
//! It scans the lists in the order of their centroids' distances, a page at a time. A code passes if its estimate, less
//! a *margin* of some standard errors, is within the k-th best distance so far. Only then is its row tested against
//! the allowed set, and measured by its 8-bit code. So imprecise codes cause more measuring, not a lower recall.
//!
//! The search ends when some lists in a row, its *patience*, have not improved the result. Lists count by their allowed
//! rows. So it goes on where the filter excludes the neighbourhood of the query, and where the vectors form no clusters.
//!
//! Rows that pass are collected over several lists, and measured with the most promising first. So fewer are measured,
//! and their cache misses overlap.
//!
//! The margin and the patience both grow with `ef`.

use std::collections::{BinaryHeap, VecDeque};

use nodedb_bridge::op::vector::{Effort, Search, filter_class};
use nodedb_types::simd::cache::prefetch;
use nodedb_types::vector::code::{CodeProbe, Scale};
use nodedb_types::vector::{Metric, Probe, squared_norm};

use super::Lists;
use super::codes::{CodePage, Estimator};
use super::order::ListOrder;
use crate::index::Walked;
use crate::index::candidate::Candidate;
use crate::index::step::{Step, pay};
use crate::index::top::Top;
use crate::index::vector::points::{COARSE, FINE, Points, SCALE};
use crate::index::vector::records::PREFETCHED;
use crate::pace::Budget;
use crate::row_set::RowSet;
use crate::simd::signs::{BLOCK_CODES, kernel};

/// With fewer allowed rows, or fewer for each row wanted, an exact scan is cheaper.
const ALLOWED_MIN: u64 = 512;
const ALLOWED_PER_WANTED_MIN: u64 = 16;
/// With more listed rows for each allowed one, an exact scan is cheaper.
const LISTED_PER_ALLOWED_MAX: u64 = 32;
/// Below this share of allowed rows, the costs of both ways are compared. They are counted in scanned one-bit codes: that
/// of opening a list, and that of one row in an exact scan.
const SCANNED_SHARE_MAX: f32 = 0.2;
const OPENING_CODES: f32 = 300.0;
const SCANNING_CODES: f32 = 8.0;
/// The usual number of lists that a search opens, as a multiple of its patience.
const OPENED_PER_PATIENCE: f32 = 1.5;
/// A measured effort is not trusted after one change for so many rows, until recall has been sampled again.
const ROWS_PER_UNSAMPLED_CHANGE: u64 = 8;
/// The patience in lists, and the margin in standard errors, when `ef` is the number of rows wanted.
const PATIENCE: f32 = 4.0;
const MARGIN: f32 = 0.9;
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
/// Lists whose first pages are prefetched together.
const LISTS_AHEAD: usize = 4;
/// The rows that have passed are measured when they are so many times the rows wanted, within the second limit.
const PASSED_PER_WANTED: usize = 16;
const PASSED_MAX: usize = 2048;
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
    fn measure(&mut self, points: &Points, probe: &Probe, row: u32) -> Step<bool> {
        let Some((page, slot)) = &points.codes.get(row)? else {
            return Ok(false);
        };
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
    /// The position of the search that this list can reach at most.
    end: f32,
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
    order: ListOrder,
    /// The next lists, with their squared distances.
    ahead: VecDeque<(usize, f32)>,
    open: Option<OpenList>,
    /// The mean number of allowed codes in a list.
    list_codes: f32,
    patience: f32,
    /// The *position*: the allowed codes so far, in mean lists. The second is that of the last row that improved the result.
    position: f32,
    improved_at: f32,
    /// The rows that have passed, by the likely lower bounds of their squared distances, with the bits of their positions.
    passed: BinaryHeap<Candidate<(u32, u32)>>,
    passed_max: usize,
    /// Whether the rows that have passed are being measured, and those of them that are prefetched, the next one last.
    is_measuring: bool,
    batch: Vec<(u32, u32)>,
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
        let share = listed.len() as f32 / rows as f32;
        let patience = PATIENCE * multiple / share.powf(FILTER_EXPONENT);
        let opened = (OPENED_PER_PATIENCE * patience).min(current.lists.len() as f32);
        let cost = opened * (OPENING_CODES + current.codes as f32 / current.lists.len() as f32);
        if share < SCANNED_SHARE_MAX && cost > SCANNING_CODES * listed.len() as f32 {
            return None;
        }
        let codes = CodeProbe::new(probe)?;
        let mut candidates = current.waiting.clone();
        candidates.union(&lists.irregular);
        candidates.intersect(allowed);
        let scale = scale_of(lists, probe);
        let vector = lists.space.rotate(probe.query(), scale);
        let norm = squared_norm(&vector).sqrt();
        norm.is_normal().then(|| ListSearch {
            report: Walked::new(class, effort, candidates.len()),
            epoch: lists.epoch,
            order: ListOrder::new(&current.centroid_codes, vector.clone(), probe.metric()),
            ahead: VecDeque::new(),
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
            patience,
            position: 0.0,
            improved_at: 0.0,
            passed_max: PASSED_MAX.min(k * PASSED_PER_WANTED),
            is_measuring: false,
            passed: BinaryHeap::new(),
            batch: Vec::with_capacity(PREFETCHED),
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
        lists.current.centroid_codes.units() + 2 * (lists.space.units() + lists.set_units())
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
            self.is_measuring |= self.passed.len() >= self.passed_max;
            if self.is_measuring {
                self.measure_passed(points, probe, budget)?;
            }
            let reads = self.order.reads;
            let units = match &mut self.open {
                Some(open) if open.next_page < lists.current.lists[open.list].ids().len() => {
                    let page = lists.current.lists[open.list].get(open.next_page)?;
                    open.next_page += 1;
                    self.scan(&page, probe.metric())
                }
                _ => {
                    if self.open_next(lists) {
                        (2 + self.order.reads - reads) * points.units()
                    } else if self.passed.is_empty() {
                        break;
                    } else {
                        self.is_measuring = true;
                        1
                    }
                }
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

    /// Goes on to the next list. Returns false if none is left, or if the patience is used up.
    fn open_next(&mut self, lists: &Lists) -> bool {
        let has_rows = self.nearest.top.has_bound() || !self.passed.is_empty();
        if has_rows && self.position >= self.improved_at + self.patience {
            return false;
        }
        if self.ahead.is_empty() {
            let next = std::iter::from_fn(|| self.order.take(&lists.current.centroids));
            self.ahead.extend(next.take(LISTS_AHEAD));
            let pages = self
                .ahead
                .iter()
                .flat_map(|(list, _)| lists.current.lists[*list].ids().iter().take(2));
            let pages = Vec::from_iter(pages.map(|id| (*id, ())));
            lists
                .pages
                .peek_each(&pages, |page: &CodePage, ()| page.prefetch());
        }
        let Some((list, squares)) = self.ahead.pop_front() else {
            return false;
        };
        self.estimator
            .aim(&lists.current.centroids[list].mean, squares);
        self.open = Some(OpenList {
            list,
            squares,
            next_page: 0,
            end: self.position + LIST_WEIGHT_MAX,
        });
        self.report.lists += 1;
        true
    }

    /// The largest squared distance, as codes estimate it, of a row that may be among the best.
    fn limit(&self, metric: Metric) -> f64 {
        let cutoff = self.nearest.cutoff();
        let squares = match metric {
            Metric::Cosine => 2.0 * (cutoff + ROUNDING),
            Metric::NegativeInner => {
                self.norm.powi(2) * (1.0 + 4.0 * ROUNDING) + 2.0 * self.scale * cutoff
            }
            Metric::L2 | Metric::L1 => (cutoff + ROUNDING * self.norm).powi(2),
        };

        squares + 4.0 * ROUNDING * squares.abs()
    }

    /// Collects the allowed rows of a page whose codes pass. Returns the units of work.
    fn scan(&mut self, page: &CodePage, metric: Metric) -> u32 {
        let (squares, end): (f64, f32) = self
            .open
            .as_ref()
            .map_or((0.0, 0.0), |open| (open.squares.into(), open.end));
        self.estimator.query.limit = (self.limit(metric) - squares) as f32;
        let (kernel, mut values) = (kernel(), [0.0; BLOCK_CODES]);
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
                let row = u32::from_le_bytes(rows[at]);
                if self.eligible.test(row, false) {
                    self.passed.push(Candidate {
                        bound: squares + f64::from(values[at]),
                        item: (row, self.position.to_bits()),
                    });
                }
                (mask, tested) = (mask & (mask - 1), tested + 1);
            }
        }
        let allowed = if self.is_filtered {
            sampled * SAMPLED_CODES
        } else {
            page.codes()
        };
        self.position = end.min(self.position + allowed as f32 / self.list_codes);
        self.report.codes += page.codes() as u64;
        page.units() + tested / 4
    }

    /// Measures the rows that have passed, the most promising first, as long as they may be among the best.
    fn measure_passed(&mut self, points: &Points, probe: &Probe, budget: &Budget) -> Step<()> {
        loop {
            while let Some(&(row, position)) = self.batch.last() {
                if self.nearest.measure(points, probe, row)? {
                    self.improved_at = self.improved_at.max(f32::from_bits(position));
                }
                self.batch.pop();
                self.report.visits += 1;
                pay(budget, 1 + points.units())?;
            }
            let limit = self.limit(probe.metric());
            while self.batch.len() < PREFETCHED
                && let Some(next) = self.passed.peek().filter(|next| next.bound <= limit)
            {
                // A row may have several codes, and is measured once.
                if self.eligible.test(next.item.0, true) {
                    self.batch.push(next.item);
                }
                self.passed.pop();
            }
            if self.batch.is_empty() {
                self.passed.clear();
                self.is_measuring = false;
                return Ok(());
            }
            points.codes.prefetch(
                self.batch.iter().map(|(row, _)| *row),
                &[SCALE, COARSE, FINE],
            );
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
    let norm = squared_norm(probe.query()).sqrt();
    match probe.metric() {
        Metric::Cosine => 1.0 / norm,
        Metric::NegativeInner => lists.current.centroid_codes.length() / norm,
        Metric::L2 | Metric::L1 => 1.0,
    }
}
