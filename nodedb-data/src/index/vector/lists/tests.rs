//! The lists under hard distributions, filters, writes, page misses, short turns and snapshots.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};

use nodedb_bridge::op::IndexRank;
use nodedb_bridge::op::vector::{Effort, FILTER_CLASSES, Rank, Search};
use nodedb_types::row::RowView;
use nodedb_types::vector::{distance, squared_norm};
use nodedb_types::{DataType, Surrogate, Value, row};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::codes::{Code, Estimator};
use super::*;
use crate::index::testing::{self, Driven};
use crate::index::vector::{Structure, Vectors};
use crate::index::{Hashes, IndexMethod, Ranked, mix};
use crate::pace::{OVERDRAFT_MAX, Turn};
use crate::simd::signs::{BLOCK_CODES, kernel};

const DIMENSIONS: usize = 70;
const ROWS: u32 = 2400;
const K: usize = 10;

/// Makes the vector with a seed.
type Distribution = fn(u32) -> Vec<f32>;

fn noise(dimensions: usize, seed: u32) -> Vec<f32> {
    let random = |at: usize| xxh3_64_with_seed(&at.to_le_bytes(), seed.into());
    (0..dimensions)
        .map(|at| (random(at) % 2001) as f32 / 1000.0 - 1.0)
        .collect()
}

fn uniform(seed: u32) -> Vec<f32> {
    noise(DIMENSIONS, seed)
}

fn clustered(seed: u32) -> Vec<f32> {
    let both = uniform(!(seed % 31)).into_iter().zip(uniform(seed));
    both.map(|(centre, x)| centre + 0.7 * x).collect()
}

fn far(seed: u32) -> Vec<f32> {
    clustered(seed).iter().map(|x| x + 50.0).collect()
}

fn duplicated(seed: u32) -> Vec<f32> {
    clustered(seed % 2 * (seed % 97))
}

/// Zeros, and lengths whose squares underflow or overflow, among others.
fn extreme(seed: u32) -> Vec<f32> {
    let factor = [0.0, 1e-30, 1e15, 1e30].get(seed as usize % 400);
    let factor = factor.copied().unwrap_or(1.0 + (seed % 5) as f32);
    clustered(seed).iter().map(|x| x * factor).collect()
}

fn open(metric: Metric, pages: Pages) -> Vectors {
    Vectors::new(0, metric, DIMENSIONS, 8192, pages)
}

fn turn<T>(units: u32, step: impl FnOnce(&Turn<'_>) -> Poll<nodedb_types::Result<T>>) -> Option<T> {
    let budget = &Budget::new(units);
    let polled = step(&Turn {
        budget,
        waker: Waker::noop(),
    });
    assert!(budget.overdrawn() <= OVERDRAFT_MAX);
    match polled {
        Poll::Ready(result) => Some(result.unwrap()),
        Poll::Pending => None,
    }
}

fn drive<T>(mut step: impl FnMut(&Turn<'_>) -> Poll<nodedb_types::Result<T>>) -> T {
    std::iter::repeat_with(|| turn(7, &mut step))
        .flatten()
        .next()
        .unwrap()
}

struct Model {
    index: Vectors,
    /// The vector of each row, and its hash for `CHECK COLLECTION`.
    rows: BTreeMap<u32, (Vec<f32>, u64)>,
}

impl Model {
    fn new(metric: Metric, pages: Pages, distribution: Distribution) -> Model {
        let mut model = Model {
            index: open(metric, pages),
            rows: BTreeMap::new(),
        };
        (1..=ROWS).for_each(|number| model.put(number, Some(distribution(number))));
        model.finish();
        model
    }

    fn lists(&mut self) -> &mut Lists {
        match &mut self.index.structure {
            Structure::Lists(lists) => lists,
            Structure::Graph(..) => unreachable!(),
        }
    }

    /// The row ids lie in two blocks.
    fn put(&mut self, number: u32, vector: Option<Vec<f32>>) {
        let (id, value) = (
            number + 64_000,
            vector.clone().map_or(Value::Null, Value::Vector),
        );
        let row = row::encode(&[value], &[DataType::Vector(Some(DIMENSIONS as u16))]).unwrap();
        let (surrogate, row) = (Surrogate::new(id).unwrap(), RowView::new(&row).unwrap());
        self.index.write(surrogate, None, Some(&row)).unwrap();
        match vector {
            Some(vector) => self
                .rows
                .insert(id, (vector, self.index.row_hash(surrogate, &row).unwrap())),
            None => self.rows.remove(&id),
        };
    }

    fn finish(&mut self) {
        while self.index.maintenance(&Budget::new(500)).unwrap() {}
        assert!(!self.index.is_behind());
    }

    fn is_consistent(&self) -> bool {
        let (mut scan, mut found, mut want) = (Default::default(), Hashes::new(), Hashes::new());
        drive(|turn| self.index.poll_hashes(&mut scan, &mut found, turn));
        for (id, (_, hash)) in &self.rows {
            mix(&mut want, *id, *hash);
        }
        found == want
    }

    fn all(&self) -> RowSet {
        self.rows.keys().copied().collect()
    }

    fn ranking(&self, query: &[f32], search: Search) -> <Vectors as IndexMethod>::Ranking {
        let rank = Rank {
            column: 0,
            metric: self.index.points.metric,
            query: query.into(),
            search,
        };
        self.index.ranking(&IndexRank::Vector(rank)).unwrap()
    }

    fn rank(&self, query: &[f32], allowed: &RowSet, search: Search) -> Ranked {
        let mut ranking = self.ranking(query, search);
        drive(|turn| self.index.poll_rank(&mut ranking, allowed, K, turn))
    }

    /// The mean recall of ten queries, by brute force.
    fn recall(&self, queries: Distribution, allowed: &RowSet, search: &Search) -> f64 {
        let mut found = 0;
        for query in (100_010..100_020).map(queries) {
            let exact = |row| distance(self.index.points.metric, &query, &self.rows[&row].0);
            let mut all: Vec<f64> = allowed.iter().map(exact).filter(|x| !x.is_nan()).collect();
            let kth = *all.select_nth_unstable_by(K - 1, f64::total_cmp).1;
            let ranked = self.rank(&query, allowed, search.clone());
            assert_eq!(ranked.how, "list search");
            let mut unused = allowed.clone();
            for (score, row) in &ranked.rows[..K] {
                assert!(unused.remove(*row) && *score == exact(*row));
                found += usize::from(*score <= kth);
            }
        }
        found as f64 / (10 * K) as f64
    }
}

/// Vectors with a single element are the worst case for the rotation.
#[test]
fn estimates_have_the_expected_error() {
    for dimensions in [64, 70, 384, 1536, 16_000] {
        let space = Space::new(Metric::L2, dimensions);
        let axis = |at| {
            (0..dimensions)
                .map(|own| f32::from(own == at))
                .collect::<Vec<_>>()
        };
        let (origin, mut page) = (vec![0.0; space.width], CodePage::new(space.width));
        for at in 0..BLOCK_CODES {
            let rotated = space.rotate(&axis(at), 1.0);
            assert!((squared_norm(&rotated) - 1.0).abs() < 1e-5);
            page.push(1, &Code::new(Metric::L2, &rotated, &origin));
        }
        let (mut values, mut squares) = ([0.0; BLOCK_CODES], 0.0);
        for query in 0..8 {
            let mut estimator = Estimator::new(space.rotate(&axis(query), 1.0), 0.0);
            estimator.aim(&origin, 1.0);
            kernel()(
                &estimator.query,
                &page.blocks().next().unwrap().1,
                &mut values,
            );
            for (at, value) in values.iter().enumerate() {
                squares += (1.0 + value - 2.0 * f32::from(at != query)).powi(2) / 256.0;
            }
        }
        let error = (squares * space.width as f32).sqrt() / 2.0;
        assert!((0.6..0.87).contains(&error), "{dimensions}: {error}");
    }
}

/// Each distribution under each metric, or at the quick level a sample of these pairs.
fn with_metrics(distributions: &[Distribution]) -> impl Iterator<Item = (Metric, Distribution)> {
    let metrics = [Metric::L2, Metric::Cosine, Metric::NegativeInner];
    let pairs = distributions
        .iter()
        .flat_map(move |own| metrics.map(|metric| (metric, *own)));
    nodedb_testing::sample(pairs)
}

#[test]
fn searches_find_the_nearest_rows_of_hard_distributions() {
    let distributions: [Distribution; 5] = [uniform, clustered, far, duplicated, extreme];
    for (at, (metric, distribution)) in with_metrics(&distributions).enumerate() {
        let model = Model::new(metric, testing::resident_pages(), distribution);
        assert!(model.is_consistent());
        // The second filter leaves out whole clusters.
        for modulus in [1, 31, 29] {
            let allowed = model.all().iter().filter(|id| id % modulus < 9).collect();
            for (search, least) in [(Search::with_ef(40), 0.93), (Search::Sample, 1.0)] {
                let recall = model.recall(distribution, &allowed, &search);
                assert!(
                    recall >= least,
                    "{metric:?} {at} {modulus} {search:?}: {recall}"
                );
            }
        }
    }
}

#[test]
fn the_lists_follow_another_distribution_across_restarts() {
    let mut model = Model::new(Metric::L2, testing::pages(), clustered);
    let mut last = None;
    for number in 1..=ROWS {
        model.put(number, (!number.is_multiple_of(10)).then(|| far(number)));
        for _ in 0..8 {
            model
                .index
                .maintenance(&Budget::new(1 + number % 90))
                .unwrap();
        }
        if number % 500 == 1 {
            let saved = testing::write(&model.index.snapshot(), last.as_ref(), 500);
            model.index = testing::load(open(Metric::L2, testing::pages()), &saved, 50).unwrap();
            assert!(testing::write(&model.index.snapshot(), Some(&saved), 500) == saved);
            last = Some(saved);
            assert!(model.is_consistent());
            assert_eq!(model.recall(far, &model.all(), &Search::Sample), 1.0);
        }
    }
    testing::refuses_damage(
        || open(Metric::L2, testing::resident_pages()),
        &last.unwrap(),
    );
    model.finish();
    assert!(model.recall(far, &model.all(), &Search::with_ef(20)) > 0.95);
    let report = model
        .rank(&far(0), &model.all(), Search::with_ef(10))
        .walked
        .unwrap();
    assert!(report.visits < 200 && report.codes < 1500, "{report:?}");
    (1..=ROWS).for_each(|number| model.put(number, None));
    model.finish();
    assert_eq!(model.index.pages.count(), 0);
}

#[test]
fn a_search_finds_new_rows_and_survives_a_new_generation() {
    let mut model = Model::new(Metric::Cosine, testing::resident_pages(), clustered);
    let query = clustered(0);
    model.put(7, Some(query.clone()));
    model.put(ROWS + 1, Some(query.clone()));
    let (all, search) = (model.all(), Search::with_ef(80));
    let exact = model.rank(&query, &all, Search::Exact).rows;
    assert_eq!(model.rank(&query, &all, search.clone()).rows, exact);

    let mut ranking = model.ranking(&query, search);
    assert!(
        turn(100, |turn| model.index.poll_rank(
            &mut ranking,
            &all,
            K,
            turn
        ))
        .is_none()
    );
    model.lists().current.drift = u64::from(2 * ROWS);
    model.finish();
    assert_eq!(
        drive(|turn| model.index.poll_rank(&mut ranking, &all, K, turn)).rows,
        exact
    );
}

#[test]
fn an_effort_from_before_many_changes_reads_all_lists() {
    let model = Model::new(Metric::L2, testing::resident_pages(), clustered);
    let search = Search::Walk(Arc::new(
        [Some(Effort {
            ef: 10,
            recall: Some(0.9),
        }); FILTER_CLASSES],
    ));
    let codes = || {
        model
            .rank(&clustered(0), &model.all(), search.clone())
            .walked
            .unwrap()
            .codes
    };
    assert!(codes() > u64::from(ROWS));
    model.index.begin_sample();
    assert!(codes() < u64::from(ROWS / 2));
}

#[test]
fn a_load_that_outruns_the_training_gets_lists_for_all_its_rows() {
    let mut model = Model::new(Metric::L2, testing::resident_pages(), clustered);
    model.lists().current.drift = u64::from(2 * ROWS);
    model.index.maintenance(&Budget::new(1)).unwrap();
    (ROWS..3 * ROWS).for_each(|number| model.put(number, Some(clustered(number))));
    model.finish();
    assert!(model.lists().current.lists.len() > 90);
}

#[test]
fn deferred_scores_enclose_the_nearest_rows() {
    let distributions: [Distribution; 4] = [clustered, far, duplicated, extreme];
    for (metric, distribution) in with_metrics(&distributions) {
        let (model, query) = (
            Model::new(metric, testing::resident_pages(), distribution),
            distribution(100_010),
        );
        let (mut ranking, all) = (model.ranking(&query, Search::Exact), model.all());
        model.index.defer_scores(&mut ranking);
        let found = drive(|turn| model.index.poll_rank(&mut ranking, &all, K, turn));
        assert!(found.deferred.len() <= 4 * K + 64);
        for (score, row) in model.rank(&query, &all, Search::Exact).rows {
            let is_deferred = found
                .deferred
                .iter()
                .any(|own| own.1 == row && own.0 <= score);
            assert!(
                is_deferred || found.rows.contains(&(score, row)),
                "{metric:?} {row}"
            );
            assert!(score <= found.rows[K - 1].0, "{metric:?} {row}");
        }
    }
}

#[test]
fn the_check_finds_lost_codes() {
    let mut model = Model::new(Metric::L2, testing::resident_pages(), clustered);
    let lists = model.lists();
    lists.current.lists[..20].fill_with(|| PageList::new(&lists.pages));
    assert!(!model.is_consistent());
}
