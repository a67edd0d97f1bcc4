//! The measured recall of vector indexes, from which searches get their effort.
//!
//! A sample gives the recall of one real query at every step of effort. So one set of samples serves every
//! `vector_recall`: a search takes the least effort whose mean recall, less a margin for chance, reaches the target.
//! Where no effort does, as before the first samples, the search is exact.
//!
//! Samples are kept apart by [`Kind`] and by the selectivity of the filter. They are taken often while there are few,
//! and lose weight as the index changes. They are kept in memory only.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nodedb_bridge::op::vector::{
    EFFORT_STEPS, Effort, FILTER_CLASSES, RecallSample, Search, ef_of_step,
};
use nodedb_types::IndexId;
use nodedb_types::limits::VECTOR_RECALL_KINDS_MAX;

/// The weight of all samples of a class. Beyond it, older ones fade.
const WEIGHT_MAX: f64 = 400.0;
/// A sample costs many searches. So the first queries are all sampled, until there are this many samples.
const FIRST_SAMPLES: f64 = 48.0;
/// After that, the queries between two samples are this multiple of the samples, up to the second number.
const GAP_PER_SAMPLE: f64 = 3.0;
const GAP_MAX: f64 = 400.0;
/// The gap is shorter while searches are exact, and after a sample that missed the target by far: (samples / this)².
const SAMPLES_PER_GAP: f64 = 20.0;
/// Most queries between two samples in which every shard scans.
const IDLE_GAP_MAX: u32 = 256;
/// After one change for so many indexed rows, a kind is sampled at its next query.
const ROWS_PER_CHANGE: u64 = 8;
/// The margin for chance, in standard errors of the mean recall.
const STANDARD_ERRORS: f64 = 2.0;
/// The margin also assumes that the next sample misses this share of its rows. Else a few perfect samples would pass.
const ASSUMED_MISS: f64 = 0.3;

/// A group of similar vector searches, for which recall (the fraction of the true nearest rows found) is measured
/// together. They use the same index, ask for about as many rows, and filter on the same columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Kind {
    index: IndexId,
    /// The binary logarithm of the rows wanted.
    size: u32,
    /// Stands for what the conditions read.
    filter: u64,
}

impl Kind {
    /// Returns the group in which the recall of a vector search for the `k` nearest rows is measured. Searches are in the
    /// same group if they agree in `index`, `filter` and `k.ilog2()`. `filter` is a hash of the indexes and columns that
    /// the search's conditions read. `k` must not be 0.
    pub fn new(index: IndexId, k: u64, filter: u64) -> Kind {
        let size = k.ilog2();
        Kind {
            index,
            size,
            filter,
        }
    }
}

/// Weighted sums of the samples' recalls and of their squares, by step of effort.
#[derive(Clone, Copy, Default)]
struct Samples {
    weight: f64,
    sums: [(f64, f64); EFFORT_STEPS],
}

impl Samples {
    fn fade(&mut self, factor: f64) {
        self.weight *= factor;
        for (sum, squares) in &mut self.sums {
            *sum *= factor;
            *squares *= factor;
        }
    }

    /// `steps`: for each of the exact best rows, the first step that found it.
    fn add(&mut self, steps: &[usize]) {
        if self.weight > WEIGHT_MAX - 1.0 {
            self.fade((WEIGHT_MAX - 1.0) / self.weight);
        }
        self.weight += 1.0;
        for (step, (sum, squares)) in self.sums.iter_mut().enumerate() {
            let found = steps.iter().filter(|first| **first <= step).count();
            let recall = found as f64 / steps.len() as f64;
            *sum += recall;
            *squares += recall * recall;
        }
    }

    /// The least effort that reaches the target.
    fn effort(&self, k: u64, target: f32) -> Option<Effort> {
        if self.weight < 1.0 {
            return None;
        }
        let mut steps = self.sums.iter().enumerate();
        steps.find_map(|(step, (sum, squares))| {
            let mean = sum / self.weight;
            let variance = (squares / self.weight - mean * mean).max(0.0);
            let margin =
                STANDARD_ERRORS * (variance / self.weight).sqrt() + ASSUMED_MISS / self.weight;
            (mean - margin >= f64::from(target)).then(|| Effort {
                ef: ef_of_step(k, step),
                recall: Some(mean as f32),
            })
        })
    }
}

/// What is known of one [`Kind`].
#[derive(Default)]
struct Measured {
    classes: [Samples; FILTER_CLASSES],
    /// [`RecallSample::changes`] of the last sample.
    changes: u64,
    /// Queries between two samples, and those left before the next.
    gap: u32,
    left: u32,
    /// The rows wanted and the target of the last query.
    last: (u64, f32),
    /// [`Kinds::queries`] at that time.
    used: u64,
}

#[derive(Default)]
struct Kinds {
    measured: BTreeMap<Kind, Measured>,
    queries: u64,
}

/// A row of `ndb_vector_recall`.
pub struct Line {
    pub index: IndexId,
    pub k: u64,
    pub class: usize,
    pub target: f32,
    pub samples: f64,
    pub effort: Option<Effort>,
}

/// The recall samples of all vector indexes on a node.
#[derive(Default)]
pub struct Recalls(Mutex<Kinds>);

impl Recalls {
    fn kinds(&self) -> MutexGuard<'_, Kinds> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Decides whether a vector search should also measure its recall, the fraction of the true nearest rows that it finds.
    /// Only every nth search of each `kind` is measured. Call it once per search, because it advances that count.
    pub fn is_sample_due(&self, kind: Kind) -> bool {
        let Kinds { measured, queries } = &mut *self.kinds();
        if measured.len() >= VECTOR_RECALL_KINDS_MAX
            && !measured.contains_key(&kind)
            && let Some((&oldest, _)) = measured.iter().min_by_key(|(_, of)| of.used)
        {
            measured.remove(&oldest);
        }
        *queries += 1;
        let of = measured.entry(kind).or_default();
        of.used = *queries;
        let is_due = of.left == 0;
        of.left = if is_due { of.gap } else { of.left - 1 };
        is_due
    }

    /// Records a measurement of how many of the true `k` nearest rows a vector search found (its recall). Later searches of
    /// the same `kind` use such samples to decide how much of the index to search.
    pub fn record(&self, kind: Kind, k: u64, mut sample: RecallSample) {
        sample.rows.retain(|(distance, _)| !distance.is_nan());
        sample
            .rows
            .sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        let best = sample.rows.iter().take(k as usize);
        let steps: Vec<usize> = best.map(|(_, step)| *step).collect();

        let mut kinds = self.kinds();
        // Shards distrust old efforts only until the next sample of any kind. So the other kinds must follow at once.
        for (other, of) in &mut kinds.measured {
            let changes = sample.changes.saturating_sub(of.changes);
            if other.index == kind.index && changes * ROWS_PER_CHANGE > sample.nodes {
                of.left = 0;
            }
        }
        let Some(of) = kinds.measured.get_mut(&kind) else {
            return;
        };
        let changes = sample.changes.saturating_sub(of.changes);
        of.changes += changes;
        // When half of the index is new, the old samples say nothing.
        let kept = (1.0 - 2.0 * changes as f64 / sample.nodes.max(1) as f64).max(0.0);
        let (mut least, mut is_settled, target) = (None::<f64>, true, of.last.1);
        for (samples, is_walked) in of.classes.iter_mut().zip(sample.classes) {
            samples.fade(kept);
            if is_walked && !steps.is_empty() {
                samples.add(&steps);
                let ef = samples.effort(k, target).map_or(0, |effort| effort.ef);
                let found = steps
                    .iter()
                    .filter(|step| ef_of_step(k, **step) <= ef)
                    .count();
                is_settled &= ef > 0
                    && found as f64 / steps.len() as f64 > f64::from(target) - ASSUMED_MISS / 3.0;
                least = Some(least.map_or(samples.weight, |least| least.min(samples.weight)));
            }
        }
        of.gap = match least {
            Some(..FIRST_SAMPLES) => 0,
            Some(weight) if is_settled => GAP_MAX.min(GAP_PER_SAMPLE * weight) as u32,
            Some(weight) => (weight / SAMPLES_PER_GAP).powi(2) as u32,
            None => (2 * of.gap + 1).min(IDLE_GAP_MAX),
        };
        of.left = of.gap;
    }

    /// Chooses how much of a vector index to search, so that on average the fraction `target` of the true `k` nearest rows
    /// is found. It uses the recall measured for earlier queries of this `kind`. If these measurements do not show that an
    /// approximate search reaches `target`, it chooses an exact search.
    pub fn search(&self, kind: Kind, k: u64, target: f32) -> Search {
        let mut kinds = self.kinds();
        let Some(of) = kinds.measured.get_mut(&kind) else {
            return Search::Exact;
        };
        of.last = (k, target);
        let efforts = of.classes.each_ref().map(|class| class.effort(k, target));
        if efforts.iter().any(Option::is_some) {
            Search::Walk(Arc::new(efforts))
        } else {
            Search::Exact
        }
    }

    /// Discards the samples of indexes that were built anew.
    pub fn forget_rebuilt(&self, indexes: &[IndexId]) {
        self.kinds()
            .measured
            .retain(|kind, _| !indexes.contains(&kind.index));
    }

    /// Returns the rows of `ndb_vector_recall`. The samples are grouped by kind of query and by filter selectivity, and
    /// each group gives one row. The row shows the search effort for the most recent query of its kind.
    pub fn lines(&self) -> Vec<Line> {
        let mut lines = Vec::new();
        for (kind, of) in &self.kinds().measured {
            let (k, target) = of.last;
            let classes = of.classes.iter().enumerate();
            for (class, samples) in classes.filter(|(_, samples)| samples.weight >= 1.0) {
                lines.push(Line {
                    index: kind.index,
                    k,
                    class,
                    target,
                    samples: samples.weight,
                    effort: samples.effort(k, target),
                });
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_effort_that_reaches_the_target_is_taken() {
        let (recalls, kind) = (Recalls::default(), Kind::new(IndexId(1), 10, 0));
        let sample = |changes| RecallSample {
            // The tenth row needs step 3. The eleventh is not among the best.
            rows: (0..11)
                .map(|at| (at as f64, [0, 3, 9][at.max(8) - 8]))
                .collect(),
            classes: [true, false, false, false],
            nodes: 1000,
            changes,
        };
        let ef = |target| match recalls.search(kind, 10, target) {
            Search::Walk(efforts) => efforts.map(|effort| effort.map(|effort| effort.ef)),
            _ => [None; FILTER_CLASSES],
        };
        assert_eq!(ef(0.5)[0], None);
        let mut sampled = 0;
        for _ in 0..10_000 {
            if recalls.is_sample_due(kind) {
                recalls.record(kind, 10, sample(1000));
                sampled += 1;
            }
        }
        assert!((60..120).contains(&sampled), "{sampled}");
        assert_eq!(ef(0.85), [Some(10), None, None, None]);
        assert_eq!(ef(0.98)[0], Some(ef_of_step(10, 3)));
        assert_eq!(ef(0.9999)[0], None);
        recalls.record(kind, 10, sample(1000));
        assert!(!recalls.is_sample_due(kind));
        recalls.record(Kind::new(IndexId(1), 10, 1), 10, sample(1600));
        assert!(recalls.is_sample_due(kind), "another kind has seen changes");
        recalls.record(kind, 10, sample(1600));
        assert_eq!(ef(0.98)[0], None, "the graph has changed");
    }
}
