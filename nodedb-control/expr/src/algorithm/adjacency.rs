//! A graph in memory: the list of its edges, and compressed sparse rows built from it.

use std::ops::Range;

use nodedb_types::budget;

use super::{Vertex, filled};

/// The input of a graph algorithm, as an unordered list of edges. Edges whose source or destination vertex does not
/// exist are left out.
pub struct Edges {
    pub vertices: usize,
    pub is_weighted: bool,
    pub chunks: Vec<Chunk>,
}

/// A part of a graph's edge list: the edges that were read from one batch of an edge table's rows.
#[derive(Default)]
pub struct Chunk {
    /// The source and the destination of each edge.
    pub ends: Vec<[Vertex; 2]>,
    /// The weight of each edge, which is finite and not negative. Empty in a graph without weights.
    pub weights: Vec<f64>,
}

impl Edges {
    /// Calls `visit` with the source, the destination and the weight of each edge. In a graph without weights, the weight
    /// is 1.
    pub(super) fn for_each(&self, mut visit: impl FnMut(usize, usize, f64)) {
        for chunk in &self.chunks {
            budget::spend(chunk.ends.len());
            for (at, [from, to]) in chunk.ends.iter().enumerate() {
                let weight = chunk.weights.get(at).copied().unwrap_or(1.0);
                visit(*from as usize, *to as usize, weight);
            }
        }
    }

    /// Calls `visit` with the start, the end and the weight of each edge, once for each way in which `direction` allows
    /// following it. A self-loop is visited once.
    fn for_each_step(&self, direction: Direction, mut visit: impl FnMut(usize, usize, f64)) {
        self.for_each(|from, to, weight| {
            if direction != Direction::In {
                visit(from, to, weight);
            }
            if direction == Direction::In || direction == Direction::Both && from != to {
                visit(to, from, weight);
            }
        });
    }
}

/// Which edges of a vertex are followed.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Direction {
    #[default]
    Out,
    In,
    Both,
}

impl Direction {
    pub fn named(word: &str) -> Option<Direction> {
        match &*word.to_lowercase() {
            "out" => Some(Direction::Out),
            "in" => Some(Direction::In),
            "both" => Some(Direction::Both),
            _ => None,
        }
    }

    pub fn reversed(self) -> Direction {
        match self {
            Direction::Out => Direction::In,
            Direction::In => Direction::Out,
            Direction::Both => Direction::Both,
        }
    }
}

/// The neighbours of each vertex, in ascending order. Parallel edges are in the order of their weights.
pub(super) struct Adjacency {
    /// Where the neighbours of each vertex begin, and where the last ones end.
    offsets: Vec<usize>,
    targets: Vec<Vertex>,
    /// One for each target, or none.
    weights: Vec<f64>,
}

impl Adjacency {
    pub fn of(edges: &Edges, direction: Direction) -> Adjacency {
        // A counting sort. Each offset starts at the end of its list and moves to its beginning.
        let mut offsets = filled(edges.vertices + 1, 0);
        edges.for_each_step(direction, |from, _, _| offsets[from] += 1);
        let mut count = 0;
        for offset in &mut offsets {
            count += *offset;
            *offset = count;
        }
        let mut targets = filled(count, 0);
        let mut weights = filled(if edges.is_weighted { count } else { 0 }, 0.0);
        edges.for_each_step(direction, |from, to, weight| {
            offsets[from] -= 1;
            targets[offsets[from]] = to as Vertex;
            if let Some(slot) = weights.get_mut(offsets[from]) {
                *slot = weight;
            }
        });
        let mut adjacency = Adjacency {
            offsets,
            targets,
            weights,
        };
        adjacency.sort();
        adjacency
    }

    fn sort(&mut self) {
        let mut pairs = Vec::new();
        for vertex in 0..self.vertices() {
            let range = self.range(vertex);
            let targets = &mut self.targets[range.clone()];
            if self.weights.is_empty() {
                targets.sort_unstable();
                continue;
            }
            let weights = &mut self.weights[range];
            pairs.clear();
            pairs.extend(targets.iter().copied().zip(weights.iter().copied()));
            pairs.sort_unstable_by(|a, b| a.0.cmp(&b.0).then(a.1.total_cmp(&b.1)));
            for (at, pair) in pairs.iter().enumerate() {
                (targets[at], weights[at]) = *pair;
            }
        }
    }

    /// Makes the graph weighted. Edges without a weight get the weight 1.
    pub fn weighted(mut self) -> Adjacency {
        if self.weights.is_empty() {
            self.weights = filled(self.targets.len(), 1.0);
        }
        self
    }

    /// Removes self-loops. Of each set of parallel edges, keeps only the one with the lowest weight.
    pub fn simple(self) -> Adjacency {
        self.merged(f64::min)
    }

    /// Removes self-loops, and merges parallel edges into one edge whose weight is computed by `combine`.
    pub fn merged(mut self, combine: fn(f64, f64) -> f64) -> Adjacency {
        let (mut kept, is_weighted) = (0, self.is_weighted());
        for vertex in 0..self.vertices() {
            let (range, start) = (self.range(vertex), kept);
            self.offsets[vertex] = start;
            for at in range {
                let target = self.targets[at];
                if kept > start && self.targets[kept - 1] == target {
                    if is_weighted {
                        self.weights[kept - 1] = combine(self.weights[kept - 1], self.weights[at]);
                    }
                } else if target as usize != vertex {
                    self.targets[kept] = target;
                    if is_weighted {
                        self.weights[kept] = self.weights[at];
                    }
                    kept += 1;
                }
            }
        }
        let last = self.vertices();
        self.offsets[last] = kept;
        self.targets.truncate(kept);
        self.weights.truncate(kept);
        self
    }

    pub fn vertices(&self) -> usize {
        self.offsets.len() - 1
    }

    pub fn is_weighted(&self) -> bool {
        !self.weights.is_empty()
    }

    pub fn degree(&self, vertex: usize) -> usize {
        self.offsets[vertex + 1] - self.offsets[vertex]
    }

    /// Counts one pass over the range as work, so every loop over neighbours can be cancelled.
    fn range(&self, vertex: usize) -> Range<usize> {
        let range = self.offsets[vertex]..self.offsets[vertex + 1];
        budget::spend(1 + range.len() / 4);
        range
    }

    pub fn neighbours(&self, vertex: usize) -> &[Vertex] {
        &self.targets[self.range(vertex)]
    }

    /// Returns the neighbour of `vertex` at position `at`, or `None` past the last neighbour.
    pub fn neighbour(&self, vertex: usize, at: usize) -> Option<usize> {
        budget::tick();
        (at < self.degree(vertex)).then(|| self.targets[self.offsets[vertex] + at] as usize)
    }

    pub fn has_edge(&self, from: usize, to: usize) -> bool {
        let targets = &self.targets[self.offsets[from]..self.offsets[from + 1]];
        targets.binary_search(&(to as Vertex)).is_ok()
    }

    /// Iterates over the neighbours of `vertex`, each with the weight of the edge that leads to it.
    pub fn steps(&self, vertex: usize) -> impl Iterator<Item = (usize, f64)> {
        self.range(vertex).map(|at| {
            let weight = self.weights.get(at).copied().unwrap_or(1.0);
            (self.targets[at] as usize, weight)
        })
    }
}
