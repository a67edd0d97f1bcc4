//! The walk operator: the paths of a quantified edge pattern.
//!
//! A hop is one lookup of the frontier's keys in each edge table, which a [`Reader`] runs. So snapshots, own
//! writes, row policies and `SERIALIZABLE` work as for any scan. [`adjacency`] keeps the edges that were read until the
//! operator ends, with vertices as dense numbers. The searches run on these numbers:
//!
//! | paths | search |
//! |---|---|
//! | shortest, or only their ends | breadth first, from both ends if both are known ([`search`]) |
//! | cheapest | relaxes one frontier at a time ([`search`]) |
//! | all | depth first ([`listing`]) |
//!
//! Rows that were found are emitted before the next hop, so a `LIMIT` stops the walk. All memory is charged to the
//! statement and nothing spills: a walk that does not fit fails with 53200.

mod adjacency;
pub(super) mod key_map;
mod listing;
pub(super) mod lookup;
mod output;
mod plan;
mod search;

use arrow::array::{ArrayRef, RecordBatch};
use datafusion_common::Result;
use futures::{Stream, TryStreamExt};
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::rel::walk::{PathMode, Selector};

use super::emitter::Emitter;
use super::error::wrap;
use adjacency::Adjacency;
use output::Paths;
use plan::EdgeRead;
pub(super) use plan::{WalkPlan, positions_of};
use search::Tree;

/// No vertex, node or link.
const NONE: u32 = u32::MAX;
/// Steps of a search between two yields. Rows that wait are emitted then, too.
const STEPS_PER_TURN: usize = 50_000;
/// The most start vertices whose edges are read together.
const GROUP_MAX: usize = 4096;
/// With no more targets than this, each one is searched for from both ends.
const TWO_SIDED_TARGETS_MAX: usize = 4;

/// The interface through which a graph walk reads its inputs. Each executor implements it.
pub(super) trait Reader {
    type Rows: Stream<Item = Result<RecordBatch>> + Unpin;
    /// Whether the walk runs on a worker, and so must give up on slow computations.
    const IS_ON_WORKER: bool = false;

    /// Reads the keys of the start vertices that the seed at this position in [`WalkPlan::seeds`] supplies.
    fn seed(&self, seed: usize) -> Result<Self::Rows>;

    /// Runs the lookup at this position for some keys, which are given by column. It may also return rows with other keys.
    fn look_up(&self, lookup: usize, keys: Vec<ArrayRef>) -> Result<Self::Rows>;

    /// Reports steps of a search. An error ends the walk.
    fn spend(&self, _steps: usize) -> Result<()> {
        Ok(())
    }
}

/// Runs a graph walk, and hands its paths to `emitter`.
pub(super) async fn run<R: Reader>(plan: &WalkPlan, reader: R, emitter: &Emitter) -> Result<()> {
    Walker::new(plan, reader, emitter)?.run().await
}

fn columns_at(batch: &RecordBatch, positions: &[usize]) -> Vec<ArrayRef> {
    let column = |at: &usize| batch.column(*at).clone();
    positions.iter().map(column).collect()
}

/// Raises a charge to `bytes`. Buffers are reused, so it never falls.
fn hold(charge: &mut Charge, bytes: usize) -> Result<()> {
    match bytes.saturating_sub(charge.bytes()) {
        0 => Ok(()),
        more => charge.add(more).map_err(wrap),
    }
}

fn bytes_of<T>(items: &Vec<T>) -> usize {
    items.capacity() * size_of::<T>()
}

/// The vertices at which the paths of a search may end, ascending. `None`: any of the end's table.
type Targets<'a> = Option<&'a [u32]>;

/// The searches of a walk.
struct Starts {
    side: usize,
    /// Each start vertex with its range of `targets`.
    sources: Vec<(u32, std::ops::Range<usize>)>,
    targets: Option<Vec<u32>>,
}

impl Starts {
    /// Searches for given pairs of ends, from the side with fewer vertices.
    fn of_pairs(mut pairs: Vec<[u32; 2]>) -> Starts {
        let mut distinct = |side: usize| {
            pairs.sort_unstable_by_key(|pair| pair[side]);
            pairs.chunk_by(|a, b| a[side] == b[side]).count()
        };
        let side = usize::from(distinct(1) < distinct(0));
        pairs.sort_unstable_by_key(|pair| (pair[side], pair[1 - side]));
        pairs.dedup();
        let mut end = 0;
        let sources = pairs.chunk_by(|a, b| a[side] == b[side]).map(|group| {
            end += group.len();
            (group[0][side], end - group.len()..end)
        });
        Starts {
            side,
            sources: sources.collect(),
            targets: Some(pairs.iter().map(|pair| pair[1 - side]).collect()),
        }
    }

    /// Searches between all vertices of the ends that are known, from the smaller end.
    fn of_ends(mut ends: [Option<Vec<u32>>; 2]) -> Starts {
        for vertices in ends.iter_mut().flatten() {
            vertices.sort_unstable();
            vertices.dedup();
        }
        let size = |side: usize| ends[side].as_ref().map_or(usize::MAX, Vec::len);
        let side = usize::from(size(1) < size(0));
        let targets = ends[1 - side].take();
        let all = 0..targets.as_ref().map_or(0, Vec::len);
        let sources = ends[side].iter().flatten();
        Starts {
            side,
            sources: sources.map(|source| (*source, all.clone())).collect(),
            targets,
        }
    }

    fn targets(&self, range: &std::ops::Range<usize>) -> Targets<'_> {
        self.targets.as_ref().map(|all| &all[range.clone()])
    }
}

/// A walk that is running.
struct Walker<'a, R> {
    plan: &'a WalkPlan,
    emitter: &'a Emitter,
    graph: Adjacency<'a, R>,
    trees: [Tree; 2],
    found: Paths,
    /// The vertices or edges on the path of a depth-first search.
    is_used: Vec<bool>,
    /// Steps since the last yield.
    steps: usize,
    charge: Charge,
}

impl<'a, R: Reader> Walker<'a, R> {
    fn new(plan: &'a WalkPlan, reader: R, emitter: &'a Emitter) -> Result<Self> {
        Ok(Walker {
            plan,
            emitter,
            graph: Adjacency::new(plan, reader)?,
            trees: Default::default(),
            found: Paths::new(plan),
            is_used: Vec::new(),
            steps: 0,
            charge: Charge::new(plan.account.clone()),
        })
    }

    async fn run(mut self) -> Result<()> {
        let mut charge = Charge::new(self.plan.account.clone());
        let starts = self.starts(&mut charge).await?;
        let (mut rest, mut size) = (&starts.sources[..], 1);
        while !rest.is_empty() {
            // Groups grow, so that a limit needs few reads and all vertices need few round trips.
            let group;
            (group, rest) = rest.split_at(size.min(rest.len()));
            size = GROUP_MAX.min(size * 8);
            let is_one_sided = |(_, range): &&(u32, _)| !self.is_two_sided(starts.targets(range));
            let sources: Vec<u32> = group.iter().filter(is_one_sided).map(|s| s.0).collect();
            if sources.len() > 1 {
                self.load_within_reach(starts.side, sources).await?;
            }
            for (source, range) in group {
                self.search(starts.side, *source, starts.targets(range))
                    .await?;
                if self.is_due(1) {
                    self.pause().await?;
                }
            }
        }
        self.flush().await
    }

    async fn starts(&mut self, charge: &mut Charge) -> Result<Starts> {
        /// A vertex, its place among the sources, and room to grow.
        const BYTES_PER_ROW: usize = 48;
        let mut ends = [None, None];
        for (seed, keys) in self.plan.seeds.iter().enumerate() {
            let mut rows = self.graph.reader.seed(seed)?;
            let mut vertices = [Vec::new(), Vec::new()];
            while let Some(batch) = rows.try_next().await? {
                charge.add(batch.num_rows() * BYTES_PER_ROW).map_err(wrap)?;
                for side in (0..2).filter(|side| !keys[*side].is_empty()) {
                    let keys = columns_at(&batch, &keys[side]);
                    vertices[side].extend(self.graph.add_seeds(self.plan.ends[side], &keys)?);
                }
            }
            let Some(side) = keys.iter().position(Vec::is_empty).map(|other| 1 - other) else {
                let pairs = vertices[0].iter().zip(&vertices[1]).map(|(a, b)| [*a, *b]);
                let pairs = pairs.filter(|pair| !pair.contains(&NONE));
                return Ok(Starts::of_pairs(pairs.collect()));
            };
            vertices[side].retain(|vertex| *vertex != NONE);
            ends[side] = Some(std::mem::take(&mut vertices[side]));
        }
        Ok(Starts::of_ends(ends))
    }

    fn is_two_sided(&self, targets: Targets<'_>) -> bool {
        use Selector::{AllShortest, AnyShortest};
        matches!(self.plan.selector, Some(AnyShortest | AllShortest))
            && self.plan.min <= 1
            && targets.is_some_and(|targets| targets.len() <= TWO_SIDED_TARGETS_MAX)
    }

    /// Finds the paths from one vertex.
    async fn search(&mut self, side: usize, source: u32, targets: Targets<'_>) -> Result<()> {
        let Some(few) = targets.filter(|_| self.is_two_sided(targets)) else {
            return self.search_one_side(side, source, targets).await;
        };
        for target in few {
            let ends = in_order(side, source, *target);
            if source == *target {
                self.search_one_side(side, source, Some(&ends[..1])).await?
            } else {
                self.search_both_sides(ends).await?
            }
        }
        Ok(())
    }

    async fn search_one_side(
        &mut self,
        side: usize,
        source: u32,
        targets: Targets<'_>,
    ) -> Result<()> {
        let plan = self.plan;
        // A best walk repeats nothing, unless it has to be long or can return along its first edge.
        let may_repeat = match (plan.mode, plan.min) {
            (PathMode::Walk, _) | (_, 0) | (PathMode::Acyclic, 1) => false,
            (PathMode::Trail, 1) => plan.is_undirected && self.is_target(side, source, targets),
            _ => true,
        };
        match plan.selector {
            Some(selector) if !may_repeat => {
                self.search_best(side, source, targets, selector).await
            }
            _ => self.list(side, source, targets).await,
        }
    }

    fn is_target(&self, side: usize, vertex: u32, targets: Targets<'_>) -> bool {
        match targets {
            Some(targets) => targets.binary_search(&vertex).is_ok(),
            None => self.graph.table_of(vertex) == self.plan.ends[1 - side],
        }
    }

    /// Reads the edges of these vertices, unless they are known.
    async fn load(&mut self, side: usize, mut vertices: Vec<u32>) -> Result<()> {
        vertices.retain(|vertex| !self.graph.is_loaded(side, *vertex));
        if !vertices.is_empty() {
            self.flush().await?;
            self.graph.load(side, vertices).await?;
        }
        Ok(())
    }

    /// Reads all edges that paths from these vertices can have, with one hop for each level.
    async fn load_within_reach(&mut self, side: usize, mut frontier: Vec<u32>) -> Result<()> {
        let mut is_seen = Vec::new();
        for depth in 1..=self.plan.max {
            self.load(side, frontier.clone()).await?;
            if depth == self.plan.max || frontier.is_empty() {
                break;
            }
            is_seen.resize(self.graph.len(), false);
            for vertex in std::mem::take(&mut frontier) {
                let edges = self.graph.edges(side, vertex);
                let steps = edges.len();
                let reached = edges.map(|edge| self.graph.target(edge));
                let is_new = |v: &u32| !std::mem::replace(&mut is_seen[*v as usize], true);
                frontier.extend(reached.filter(is_new));
                if self.is_due(steps) {
                    self.pause().await?;
                }
            }
        }
        Ok(())
    }

    /// Counts steps, and tells whether it is time for [`Walker::pause`].
    fn is_due(&mut self, steps: usize) -> bool {
        self.steps += steps;
        self.steps >= STEPS_PER_TURN || self.found.is_full()
    }

    /// Charges the memory of the searches, emits rows, and lets the statement be cancelled.
    async fn pause(&mut self) -> Result<()> {
        self.flush().await?;
        self.graph.reader.spend(self.steps)?;
        self.emitter.worked(std::mem::take(&mut self.steps)).await;
        Ok(())
    }

    async fn flush(&mut self) -> Result<()> {
        let trees = self.trees.iter().map(Tree::bytes).sum::<usize>();
        hold(&mut self.charge, trees + bytes_of(&self.is_used))?;
        if let Some(batch) = self.found.take(self.plan, &self.graph)? {
            self.emitter.emit(batch).await;
        }
        Ok(())
    }
}

/// The ends of a path from left to right, given the side at which its search began.
fn in_order(side: usize, source: u32, target: u32) -> [u32; 2] {
    match side {
        0 => [source, target],
        _ => [target, source],
    }
}
