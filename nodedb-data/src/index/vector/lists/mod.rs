//! Lists of one-bit codes (an inverted file, IVF): how a shard finds candidates among wide vectors.
//!
//! k-means divides the vectors among [`centroids`]. Each centroid has a list with the [`codes`] of its vectors, and a
//! [`search`] scans the lists nearest to the query. A commit changes only sets of rows. Background work does the rest:
//!
//! 1. A new vector *waits*. Queries scan such rows.
//! 2. Its code is appended to the list of the nearest centroid, and another to a second list.
//! 3. When the vector is deleted or replaced, its code stays. That is harmless, because a code only proposes a row id,
//!    which a search then tests against the allowed set and measures by its present vector.
//! 4. After as many changes as there are rows, a new [`generation`] of centroids and lists is built beside the current
//!    one, and replaces it. That one rule covers growth, a changing distribution, and obsolete codes.
//!
//! A checkpoint saves the current generation only. After a crash, the next one is begun again.

mod centroids;
mod codes;
mod generation;
mod order;
mod search;
mod snapshot;
mod space;
#[cfg(test)]
mod tests;

use std::cell::Cell;

use nodedb_types::threshold;
use nodedb_types::vector::Metric;
use nodedb_types::vector::code::Scale;

use self::centroids::Training;
use self::codes::CodePage;
use self::generation::Generation;
use self::space::Space;
use super::points::Points;
use crate::index::pages::{PageList, Pages};
use crate::index::step::{Step, pay};
use crate::pace::{BLOCK_OPERATION, Budget};
use crate::row_set::{RowSet, RowSetBuilder};

pub(super) use self::search::ListSearch;
pub(super) use self::snapshot::PARTS;

/// With fewer dimensions, a bit for each says too little.
const DIMENSIONS_MIN: usize = 64;
/// A shard with fewer vectors gets no lists. It loses them again at half as many.
const ROWS_MIN: u64 = 2048;
/// Longer vectors get no code, because sums of their squares could overflow: 2⁸⁰.
const SQUARED_NORM_MAX: f32 = (1u128 << 80) as f32;
/// The further changes for which a new vector counts if it is far from its centroid. Its code is imprecise.
const FAR_DRIFT: u64 = 8;
/// While the next generation is built, the current one gets one of so many steps for its waiting rows.
const STEPS_PER_CURRENT: u64 = 4;
/// The steps of one [`Lists::catch_up`]. A generation takes fewer for each row.
const CATCH_UP_STEPS: u64 = 16;

/// The building of the next generation.
enum Rebuild {
    Training(Training),
    Encoding(Generation),
}

pub(super) struct Lists {
    space: Space,
    pages: Pages,
    /// The rows whose vectors can have a code.
    rows: RowSet,
    /// The rows whose vectors are too long or too short for a code. Every search scans them.
    irregular: RowSet,
    current: Generation,
    /// Counts the replacements of the current generation. Readers begin again when it changes.
    epoch: u64,
    rebuild: Option<Rebuild>,
    steps: u64,
    /// The number of vectors that were removed, or got a code in the current generation, since the server started.
    changes: u64,
    /// The value of `changes` when recall was last sampled.
    sampled_changes: Cell<u64>,
    /// The ids in snapshots of the centroids, and of the other parts; none once they have changed.
    centroids_id: Option<u64>,
    contents_ids: Option<[u64; 3]>,
}

/// The progress of `CHECK COLLECTION` while it collects the rows that a search of the lists can find.
#[derive(Default)]
pub(super) struct Coverage {
    epoch: Option<u64>,
    /// The next list, and the next page in it.
    next: (usize, usize),
    found: RowSetBuilder,
}

impl Lists {
    /// Whether one-bit codes can estimate the distances of an index.
    pub(super) fn suit(metric: Metric, dimensions: usize) -> bool {
        metric != Metric::L1 && dimensions >= DIMENSIONS_MIN
    }

    pub(super) fn new(metric: Metric, dimensions: usize, pages: &Pages) -> Lists {
        Lists {
            space: Space::new(metric, dimensions),
            pages: pages.clone(),
            rows: RowSet::new(),
            irregular: RowSet::new(),
            current: Generation::default(),
            epoch: 0,
            rebuild: None,
            steps: 0,
            changes: 0,
            sampled_changes: Cell::new(0),
            centroids_id: None,
            contents_ids: None,
        }
    }

    /// Records that a commit has changed the vector of a row. `scale` describes the new one, if searches should find it.
    pub(super) fn note_change(&mut self, row: u32, scale: Option<&Scale>) {
        let least = match self.space.metric {
            Metric::Cosine => f32::MIN_POSITIVE,
            _ => 0.0,
        };
        let needs_code =
            scale.is_some_and(|scale| (least..=SQUARED_NORM_MAX).contains(&scale.squared_norm()));
        let removed = u64::from(self.rows.remove(row));
        let changes = removed + u64::from(needs_code);
        self.irregular.remove(row);
        if needs_code {
            self.rows.insert(row);
        } else if scale.is_some() {
            self.irregular.insert(row);
        }
        self.current.note_change(row, needs_code, changes);
        match &mut self.rebuild {
            Some(Rebuild::Encoding(next)) => next.note_change(row, needs_code, changes),
            Some(Rebuild::Training(training)) => training.drift += changes,
            None => {}
        }
        self.changes += removed;
        self.contents_ids = None;
    }

    /// Notes that recall is being sampled. Returns the number of rows in the lists, and of changes since the start.
    pub(super) fn begin_sample(&self) -> (u64, u64) {
        self.sampled_changes.set(self.changes);
        (self.listed_rows(), self.changes)
    }

    fn listed_rows(&self) -> u64 {
        if self.current.exists() {
            self.rows.len().saturating_sub(self.current.waiting.len())
        } else {
            0
        }
    }

    /// The cost of one operation on a set of all rows, in work units.
    fn set_units(&self) -> u32 {
        BLOCK_OPERATION * (1 + self.rows.blocks().count() as u32)
    }

    fn wants_lists(&self) -> bool {
        self.rows.len() >= threshold(ROWS_MIN, 2) >> u32::from(self.current.exists())
    }

    fn is_outdated(&self) -> bool {
        let current = &self.current;
        self.wants_lists() != current.exists()
            || current.exists() && current.drift > current.trained_rows.min(self.rows.len())
    }

    pub(super) fn has_work(&self) -> bool {
        self.rebuild.is_some() || !self.current.waiting.is_empty() || self.is_outdated()
    }

    /// Takes a few steps of background work. Returns false if none is left.
    pub(super) fn catch_up(&mut self, points: &Points, budget: &Budget) -> Step<bool> {
        // The count goes on after an interruption, so a call ends even if each step takes a whole turn.
        while self.has_work() {
            self.steps += 1;
            if self.steps.is_multiple_of(CATCH_UP_STEPS + 1) {
                return Ok(true);
            }
            self.step(points, budget)?;
        }
        Ok(false)
    }

    fn step(&mut self, points: &Points, budget: &Budget) -> Step<()> {
        if !self.wants_lists() {
            return self.replace_current(Generation::default(), budget);
        }
        // A load can outrun the training, whose result would then be outdated at once.
        self.rebuild.take_if(
            |rebuild| matches!(rebuild, Rebuild::Training(old) if 2 * old.rows < self.rows.len()),
        );
        if self.rebuild.is_none() && self.is_outdated() {
            self.rebuild = Some(Rebuild::Training(Training::new(
                &self.space,
                self.rows.len(),
            )));
        }
        let waiting = self.current.waiting.len();
        let is_current_due = waiting > 0 && self.steps.is_multiple_of(STEPS_PER_CURRENT);
        match self.rebuild.as_mut().filter(|_| !is_current_due) {
            None => {
                let is_far = self
                    .current
                    .encode_next(&self.space, points, &self.pages, budget)?;
                self.current.drift += u64::from(is_far) * FAR_DRIFT;
                self.changes += 1;
                self.contents_ids = None;
                pay(budget, 3 * self.space.units())
            }
            Some(Rebuild::Training(training)) => {
                if training.step(&self.space, points, &self.rows, budget)? {
                    return Ok(());
                }
                let next = Generation::new(training, &self.rows);
                self.rebuild = next.exists().then_some(Rebuild::Encoding(next));
                pay(budget, self.set_units())
            }
            Some(Rebuild::Encoding(next)) if next.lists.len() < next.centroids.len() => {
                next.push_list(PageList::new(&self.pages));
                pay(budget, self.space.units())
            }
            Some(Rebuild::Encoding(next)) if next.waiting.len() > waiting => {
                next.encode_next(&self.space, points, &self.pages, budget)?;
                pay(budget, 3 * self.space.units())
            }
            Some(Rebuild::Encoding(next)) => {
                let next = std::mem::take(next);
                self.replace_current(next, budget)
            }
        }
    }

    fn replace_current(&mut self, next: Generation, budget: &Budget) -> Step<()> {
        let old = std::mem::replace(&mut self.current, next);
        (self.rebuild, self.centroids_id, self.contents_ids) = (None, None, None);
        self.epoch += 1;
        self.changes += self.rows.len();
        pay(budget, 1 + old.lists.len() as u32)
    }

    /// Reads all lists, and returns the rows that a search can find: those with a code, and those that it scans.
    pub(super) fn covered(&self, coverage: &mut Coverage, budget: &Budget) -> Step<RowSet> {
        if coverage.epoch != Some(self.epoch) {
            *coverage = Coverage {
                epoch: Some(self.epoch),
                ..Coverage::default()
            };
            coverage.found.union(if self.current.exists() {
                &self.current.waiting
            } else {
                &self.rows
            });
            pay(budget, self.set_units())?;
        }
        while let Some(list) = self.current.lists.get(coverage.next.0) {
            while coverage.next.1 < list.ids().len() {
                let page = list.get::<CodePage>(coverage.next.1)?;
                page.rows().for_each(|row| coverage.found.insert(row));
                coverage.next.1 += 1;
                pay(budget, 1 + page.codes() as u32 / 8)?;
            }
            coverage.next = (coverage.next.0 + 1, 0);
        }
        let mut rows = coverage.found.finish();
        rows.intersect(&self.rows);
        rows.union(&self.irregular);
        budget.spend(self.set_units());
        Ok(rows)
    }

    /// The bytes of memory outside of pages.
    pub(super) fn bytes(&self) -> usize {
        let centroids = self.current.centroids.len()
            + match &self.rebuild {
                None => 0,
                Some(Rebuild::Training(training)) => 2 * training.centroids.len(),
                Some(Rebuild::Encoding(next)) => next.centroids.len(),
            };
        let sets = [&self.rows, &self.irregular, &self.current.waiting];
        4 * self.space.width * centroids + sets.map(RowSet::heap_bytes).iter().sum::<usize>()
    }
}
