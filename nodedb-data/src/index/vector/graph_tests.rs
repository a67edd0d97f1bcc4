//! The graph under writes, page misses, short turns and snapshots: its invariants and its recall.

use std::collections::BTreeMap;
use std::task::Waker;

use nodedb_bridge::op::vector::{Rank, Search};
use nodedb_types::vector::distance;
use nodedb_types::{Value, row};

use super::*;
use crate::index::testing::{self, Driven};

const DIMENSIONS: usize = 8;
const K: usize = 5;

struct Model {
    index: Vectors,
    rows: BTreeMap<u32, Vec<f32>>,
    random: u64,
}

fn open(metric: Metric, pages: Pages) -> Vectors {
    let mut index = Vectors::new(0, metric, DIMENSIONS, 1024, pages);
    let options = Options {
        m: 6,
        ef_construction: 32,
    };
    let mut linker = Linker::new(index.pages.buffer_pool());
    linker.rows_min = 1;
    index.structure = Structure::Graph(Box::new(Graph::new(options, &index.pages)), linker);
    index
}

impl Model {
    fn new(metric: Metric, pages: Pages) -> Model {
        Model {
            index: open(metric, pages),
            rows: BTreeMap::new(),
            random: 0,
        }
    }

    fn graph(&self) -> &Graph {
        match &self.index.structure {
            Structure::Graph(graph, _) => graph,
            Structure::Lists(_) => unreachable!(),
        }
    }

    fn below(&mut self, end: u32) -> u32 {
        self.random += 1;
        (xxh3_64_with_seed(&[], self.random) % u64::from(end)) as u32
    }

    fn vector(&mut self) -> Vec<f32> {
        let element = |_| self.below(2001) as f32 / 1000.0 - 1.0;
        (0..DIMENSIONS).map(element).collect()
    }

    fn put(&mut self, id: u32, vector: Option<Vec<f32>>) {
        let value = vector.clone().map_or(Value::Null, Value::Vector);
        let row = row::encode(&[value], &[DataType::Vector(Some(DIMENSIONS as u16))]).unwrap();
        let (surrogate, row) = (Surrogate::new(id).unwrap(), RowView::new(&row).unwrap());
        self.index.write(surrogate, None, Some(&row)).unwrap();
        match vector {
            Some(vector) => self.rows.insert(id, vector),
            None => self.rows.remove(&id),
        };
    }

    fn fill(&mut self, rows: u32) {
        for id in 1..=rows {
            let vector = self.vector();
            self.put(id, Some(vector));
        }
        self.finish();
    }

    fn finish(&mut self) {
        testing::complete(500, |budget| self.index.work(budget)).unwrap();
        assert!(!self.index.is_behind());
    }

    /// Every row is covered, and links lead only to nodes and to stale ones.
    fn check(&self) {
        let (graph, sets) = (self.graph(), self.graph().sets());
        assert!(self.rows.keys().all(|row| sets.covers(*row)));
        assert!(sets.moved.iter().all(|row| sets.stale.contains(row)));
        for row in sets.nodes.iter() {
            assert!(self.rows.contains_key(&row) && !sets.stale.contains(row));
            for level in 0..=graph.level_of(row) {
                let links = testing::complete(500, |_| graph.links(level, row)).unwrap();
                assert_eq!(
                    links.iter().copied().collect::<RowSet>().len(),
                    links.len() as u64
                );
                for link in links {
                    assert!(link != row && graph.level_of(link) >= level);
                    assert!(sets.nodes.contains(link) || sets.stale.contains(link));
                }
            }
        }
    }

    fn rank(&self, query: &[f32], allowed: &RowSet, search: Search) -> Ranked {
        let rank = IndexRank::Vector(Rank {
            column: 0,
            metric: self.index.points.metric,
            query: query.into(),
            search,
        });
        let mut ranking = self.index.ranking(&rank).unwrap();
        loop {
            let turn = Turn {
                budget: &Budget::new(7),
                waker: Waker::noop(),
            };
            if let Poll::Ready(ranked) = self.index.poll_rank(&mut ranking, allowed, K, &turn) {
                return ranked.unwrap();
            }
        }
    }

    /// The mean recall of walks.
    fn recall(&mut self) -> f64 {
        let allowed: RowSet = self.rows.keys().copied().collect();
        let mut found = 0;
        for _ in 0..40 {
            let query = self.vector();
            let walked = self.rank(&query, &allowed, Search::with_ef(24));
            assert_eq!(walked.how, "walk");
            let kth = self.rank(&query, &allowed, Search::Exact).rows[K - 1].0;
            for (score, row) in &walked.rows[..K] {
                assert_eq!(
                    *score,
                    distance(self.index.points.metric, &query, &self.rows[row])
                );
                found += usize::from(*score <= kth);
            }
        }
        found as f64 / (40 * K) as f64
    }
}

#[test]
fn walks_find_the_nearest_rows_by_every_metric() {
    for metric in nodedb_testing::sample(Metric::ALL) {
        let mut model = Model::new(metric, testing::resident_pages());
        model.fill(1700);
        model.check();
        let recall = model.recall();
        assert!(recall > 0.85, "{metric:?} {recall}");
    }
}

#[test]
fn the_graph_survives_writes_and_restarts_at_any_step() {
    let mut model = Model::new(Metric::L2, testing::pages());
    model.fill(1800);
    for round in 0..nodedb_testing::by_level(600, 1500) {
        let id = match model.below(200) {
            0 => model.graph().entry,
            _ => 1 + model.below(1800),
        };
        let vector = (model.below(10) > 0).then(|| model.vector());
        model.put(id, vector);
        for _ in 0..model.below(600) {
            let budget = Budget::new(1 + model.below(60));
            model.index.maintenance(&budget).unwrap();
        }
        if round % 250 == 0 {
            let saved = testing::write(&model.index.snapshot(), None, 500);
            model.index = testing::load(open(Metric::L2, testing::pages()), &saved, 500).unwrap();
            model.check();
        }
    }
    model.finish();
    model.check();
    let recall = model.recall();
    assert!(recall > 0.85, "{recall}");
    (1..=1800).for_each(|id| model.put(id, None));
    model.finish();
    assert_eq!(model.index.pages.count(), 0);
}

#[test]
fn graphs_share_the_buffer_pool() {
    let buffer_pool = testing::resident_pages().buffer_pool().clone();
    // Room for 400 nodes.
    buffer_pool.set_limit(400 * (DIMENSIONS + 8 * 6 + 32));
    let models = [300, 100].map(|nodes| {
        let mut model = Model::new(Metric::L2, Pages::new(&buffer_pool));
        model.fill(400);
        assert_eq!(model.graph().sets().nodes.len(), nodes);
        model
    });
    drop(models);
    assert_eq!(buffer_pool.graph_bytes.get(), 0);
}

#[test]
fn new_rows_are_found_and_a_far_filter_ends_in_a_scan() {
    let mut model = Model::new(Metric::L1, testing::resident_pages());
    model.fill(3000);
    let query = vec![0.0; DIMENSIONS];
    // About half of the rows.
    let is_far = |id: &u32| distance(Metric::L1, &query, &model.rows[id]) > 4.0;
    let far: RowSet = (1..=3000).filter(is_far).collect();
    let ranked = model.rank(&query, &far, Search::with_ef(K as u32));
    assert_eq!(ranked.how, "abandoned walk and scan");
    assert_eq!(ranked.rows, model.rank(&query, &far, Search::Exact).rows);

    model.put(7, Some(query.clone()));
    model.put(3001, Some(query.clone()));
    let ranked = model.rank(&query, &(1..=3001).collect(), Search::with_ef(10));
    assert_eq!((ranked.how, ranked.rows[1].0), ("walk", 0.0));
}

#[test]
fn copies_of_one_vector_hide_no_nearer_row() {
    let mut model = Model::new(Metric::L2, testing::resident_pages());
    for id in 1..=2000 {
        let vector = model.vector();
        model.put(
            id,
            Some(if id % 4 == 0 {
                vec![0.3; DIMENSIONS]
            } else {
                vector
            }),
        );
    }
    model.finish();
    let allowed: RowSet = (1..=2000).collect();
    for _ in 0..20 {
        let query = Vec::from_iter(model.vector().iter().map(|own| 0.3 + own / 8.0));
        let exact = model.rank(&query, &allowed, Search::Exact);
        let found = model.rank(&query, &allowed, Search::with_ef(24));
        assert_eq!(found.rows[..K], exact.rows[..K]);
    }
}
