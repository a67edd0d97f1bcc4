//! A nearest-neighbour search on one shard: an exact scan, or a search of the lists or the graph if that costs less.
//!
//! These two only choose candidates. An exact [scan](super::scan) then ranks the candidates together with the allowed
//! rows that background work has not reached yet. So distances are exact, and new rows are found at once.
//!
//! The size of the allowed set gives both costs beforehand. A filter that is correlated with the vectors can make a
//! walk much longer, so it has a limit. After the limit, with fewer than k rows, or among many copies of one vector, all
//! allowed rows are scanned.

use nodedb_bridge::op::vector::{Effort, Search, filter_class};
use nodedb_types::limits::VECTOR_WALK_VISITS_MAX;
use nodedb_types::vector::{Metric, Probe};

use super::Structure;
use super::graph::Graph;
use super::lists::ListSearch;
use super::points::{Points, Ruler};
use super::scan::ExactScan;
use super::walk::{Goal, Walk};
use crate::index::step::{Step, pay};
use crate::index::{Ranked, Walked};
use crate::pace::Turn;
use crate::row_set::RowSet;

/// Rows that a scan passes in the time in which a walk visits a node. A scan reads its codes in order.
/// Measured with 384 dimensions.
const ROWS_PER_VISIT: u64 = 10;
/// The number of rows that a scan covers while a graph search visits one node, if both read full vectors instead of codes.
const ROWS_PER_VISIT_WITHOUT_CODES: u64 = 2;
/// With one stale node for so many others, the graph is not used until a sweep has repaired it.
const NODES_PER_STALE_MIN: u64 = 4;
/// So many nodes at one distance are no coincidence.
const COPIES_MIN: usize = 8;

/// The state of a running nearest-neighbour search on one shard.
pub struct VectorRanking {
    probe: Probe,
    search: Search,
    /// Rows with larger scores are not wanted.
    confined: Option<f64>,
    pub(super) defers_scores: bool,
    stage: Stage,
    walked: Option<Walked>,
}

enum Stage {
    /// A ranking may be made to score single rows only.
    New,
    Walk(Box<Walking>),
    Lists(Box<ListSearch>),
    /// Of these candidates, or of all allowed rows.
    Scan(Box<ExactScan>, Option<RowSet>),
}

struct Walking {
    walk: Walk,
    ruler: Ruler,
    visits_max: u64,
    /// The allowed rows that were not in the graph at the beginning.
    unlinked: RowSet,
    report: Walked,
}

impl VectorRanking {
    pub(super) fn new(probe: Probe, search: Search) -> VectorRanking {
        VectorRanking {
            probe,
            search,
            confined: None,
            defers_scores: false,
            stage: Stage::New,
            walked: None,
        }
    }

    /// Sets an upper bound on the score, so that the vector ranking may leave out rows that score above it. A search of the
    /// HNSW graph ignores the bound, because it must pass through such rows to reach the nearest ones.
    pub(super) fn confine(&mut self, score: f64) {
        self.confined = Some(score);
    }

    pub(super) fn probe(&self) -> &Probe {
        &self.probe
    }

    pub(super) fn run(
        &mut self,
        points: &Points,
        structure: &Structure,
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Step<Ranked> {
        loop {
            match (&mut self.stage, structure) {
                (Stage::New, Structure::Lists(lists)) => {
                    match ListSearch::plan(
                        lists,
                        &self.probe,
                        &self.search,
                        allowed,
                        k,
                        self.confined,
                    ) {
                        Some(search) => {
                            self.stage = Stage::Lists(Box::new(search));
                            pay(turn.budget, ListSearch::planning_units(lists))?;
                        }
                        None => self.scan_all(allowed, k),
                    }
                }
                (Stage::Lists(search), Structure::Lists(lists)) => {
                    let candidates =
                        search.run(lists, points, &self.probe, allowed, turn.budget)?;
                    self.walked = Some(search.report);
                    if candidates.is_some() {
                        let scan = ExactScan::new(
                            Some(search.code_probe()),
                            self.confined,
                            self.defers_scores,
                        );
                        self.stage = Stage::Scan(Box::new(scan), candidates);
                    } else {
                        self.scan_all(allowed, k);
                    }
                }
                (Stage::New, Structure::Graph(graph, _)) => match self.plan(graph, allowed, k) {
                    Some(walking) => {
                        self.stage = Stage::Walk(Box::new(walking));
                        pay(turn.budget, points.ruler_units() + graph.sets().units())?;
                    }
                    None => self.scan_all(allowed, k),
                },
                (Stage::Walk(walking), Structure::Graph(graph, _)) => {
                    let candidates = walking.run((points, graph), allowed, k, turn)?;
                    self.walked = Some(walking.report);
                    if candidates.is_some() {
                        let scan = ExactScan::new(
                            walking.ruler.codes.take(),
                            self.confined,
                            self.defers_scores,
                        );
                        self.stage = Stage::Scan(Box::new(scan), candidates);
                    } else {
                        self.scan_all(allowed, k);
                    }
                }
                (Stage::Walk(_) | Stage::Lists(_), _) => {
                    unreachable!("an index keeps its structure")
                }
                (Stage::Scan(scan, candidates), _) => {
                    let (how, abandoned) = match structure {
                        Structure::Graph(..) => ("walk", "abandoned walk and scan"),
                        Structure::Lists(_) => ("list search", "abandoned list search and scan"),
                    };
                    let rows = candidates.as_ref().unwrap_or(allowed);

                    let mut ranked = scan.run((points, &self.probe), rows, k, turn)?;
                    ranked.walked = self.walked;
                    match candidates {
                        None if self.walked.is_some() => ranked.how = abandoned,
                        None => {}
                        // Candidates were deleted meanwhile. The caller would take a short answer for all rows.
                        Some(_) if ranked.seen < k as u64 && self.confined.is_none() => {
                            self.scan_all(allowed, k);
                            continue;
                        }
                        Some(_) => (ranked.how, ranked.seen) = (how, allowed.len()),
                    }
                    return Ok(ranked);
                }
            }
        }
    }

    fn scan_all(&mut self, allowed: &RowSet, k: usize) {
        let scan = ExactScan::of_all(&self.probe, allowed, k, self.confined, self.defers_scores);
        self.stage = Stage::Scan(Box::new(scan), None);
        if let Some(walked) = &mut self.walked {
            walked.is_abandoned = true;
        }
    }

    /// A walk, if one is wanted and likely to cost less than a scan.
    fn plan(&self, graph: &Graph, allowed: &RowSet, k: usize) -> Option<Walking> {
        let Search::Walk(efforts) = &self.search else {
            return None;
        };
        let sets = graph.sets();
        let nodes = sets.nodes.len();
        if !graph.has_entry() || sets.stale.len() * NODES_PER_STALE_MIN > nodes {
            return None;
        }
        let unlinked = unlinked_among(graph, allowed);
        let linked = (allowed.len() - unlinked.len()).min(nodes);
        let class = filter_class(linked, nodes);
        let Effort { ef, recall } = efforts[class]?;
        let ef = ef.max(u32::try_from(k).ok()?);
        // To keep `ef` allowed nodes, a walk goes as far as one without a filter that keeps this many.
        let reach = (u64::from(ef) * nodes).checked_div(linked)?;
        let visits = graph.options.m as u64 * (10 + reach * 2 / 3);
        let is_manhattan = self.probe.metric() == Metric::L1;
        let scan = if is_manhattan {
            linked / ROWS_PER_VISIT_WITHOUT_CODES
        } else {
            linked / ROWS_PER_VISIT
        };
        // Under a filter, an abandoned walk adds at most 40 % to the scan. Without one, walks differ little.
        let (expected_max, visits_max) = match class {
            0 => (scan, 2 * scan),
            _ => (scan / 4, scan * 2 / 5),
        };
        if visits > expected_max.min(VECTOR_WALK_VISITS_MAX / 2) {
            return None;
        }
        let ruler = Ruler::new(self.probe.clone());
        // A query without codes is zero or out of range, so all its distances may be alike.
        (is_manhattan || ruler.codes.is_some()).then(|| Walking {
            walk: Walk::new(graph),
            ruler,
            visits_max: visits_max.min(VECTOR_WALK_VISITS_MAX),
            report: Walked::new(class, Effort { ef, recall }, unlinked.len()),
            unlinked,
        })
    }
}

/// The allowed rows that a walk may not find.
fn unlinked_among(graph: &Graph, allowed: &RowSet) -> RowSet {
    let mut rows = graph.sets().unlinked.clone();
    rows.union(&graph.sets().moved);
    rows.intersect(allowed);
    rows
}

/// Whether many copies of one vector have ended a walk. They take the places of the nodes through which nearer ones are reached,
/// and each page of a result would get other copies.
fn is_full_of_copies(walk: &Walk, k: usize) -> bool {
    let found = walk.found();
    let Some(farthest) = found.iter().max() else {
        return false;
    };
    let copies = found
        .iter()
        .filter(|own| own.is_as_far_as(*farthest))
        .count();
    copies >= COPIES_MIN && found.len() - copies < k.max(found.len() / 2)
}

impl Walking {
    /// Gives the candidates, or `None` if the walk is abandoned.
    fn run(
        &mut self,
        index: (&Points, &Graph),
        allowed: &RowSet,
        k: usize,
        turn: &Turn<'_>,
    ) -> Step<Option<RowSet>> {
        let walk = &mut self.walk;
        loop {
            let is_lowest = walk.level == 0;
            let goal = Goal {
                ef: if is_lowest {
                    self.report.effort.ef as usize
                } else {
                    1
                },
                accepts: |row| !is_lowest || allowed.contains(row),
            };
            while walk.visits <= self.visits_max
                && let Some(units) = walk.step(index, &self.ruler, &goal)?
            {
                pay(turn.budget, units)?;
            }
            if is_lowest || walk.visits > self.visits_max {
                break;
            }
            walk.descend();
        }
        self.report.visits = walk.visits;
        if walk.visits > self.visits_max || walk.found().len() < k || is_full_of_copies(walk, k) {
            return Ok(None);
        }
        // Nodes may have left the graph during the walk.
        let mut candidates = unlinked_among(index.1, allowed);
        candidates.union(&self.unlinked);
        for near in walk.found() {
            candidates.insert(near.row());
        }
        let units = index.1.sets().units() + walk.found().len() as u32 / 4;
        turn.budget.spend(units);
        Ok(Some(candidates))
    }
}
