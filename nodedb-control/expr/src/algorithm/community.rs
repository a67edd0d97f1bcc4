//! Communities: label propagation and the Louvain method. Both ignore the direction of edges, and use no random numbers.

use nodedb_types::{Result, budget};

use super::adjacency::{Adjacency, Chunk, Direction};
use super::{Answer, Column, Edges, NO_VERTEX, Options, Vertex, filled, named_by_first, numbered};

const PROPAGATION_ITERATIONS: u64 = 10;
/// Passes over the vertices in one level of the Louvain method.
const PASSES_MAX: usize = 64;
/// A level ends after a pass that has raised the modularity by less.
const PASS_GAIN_MIN: f64 = 1e-7;

/// Sums of weights by group, for the neighbours of one vertex.
struct Tally {
    /// Negative for a group that has no entry.
    sums: Vec<f64>,
    groups: Vec<usize>,
}

impl Tally {
    fn new(groups: usize) -> Tally {
        Tally {
            sums: filled(groups, -1.0),
            groups: Vec::new(),
        }
    }

    fn count(&mut self, graph: &Adjacency, vertex: usize, groups: &[Vertex]) {
        for group in self.groups.drain(..) {
            self.sums[group] = -1.0;
        }
        for (next, weight) in graph.steps(vertex) {
            let group = groups[next] as usize;
            if self.sums[group] < 0.0 {
                self.sums[group] = 0.0;
                self.groups.push(group);
            }
            self.sums[group] += weight;
        }
    }
}

/// Finds communities by label propagation, as LDBC Graphalytics defines it. In each round, all vertices simultaneously take
/// the most frequent label of their neighbours. The smallest label wins a tie.
pub(super) fn label_propagation(edges: &Edges, options: &Options) -> Result<Answer> {
    let graph = Adjacency::of(edges, Direction::Both);
    let (mut labels, mut next) = (numbered(edges.vertices), numbered(edges.vertices));
    let mut tally = Tally::new(edges.vertices);
    for _ in 0..options.iterations.unwrap_or(PROPAGATION_ITERATIONS) {
        for (vertex, label) in next.iter_mut().enumerate() {
            tally.count(&graph, vertex, &labels);
            let order = |a: &usize, b: &usize| tally.sums[*a].total_cmp(&tally.sums[*b]);
            let best = tally
                .groups
                .iter()
                .max_by(|a, b| order(a, b).then(b.cmp(a)));
            *label = best.map_or(labels[vertex], |best| *best as Vertex);
        }
        std::mem::swap(&mut labels, &mut next);
        if labels == next {
            break;
        }
    }
    Ok(Answer::of_all([Column::Vertices(labels)]))
}

/// A graph whose vertices are the communities of the level below.
struct Level {
    /// Without loops.
    graph: Adjacency,
    /// The weights of all edge ends at each vertex, those of loops included.
    strengths: Vec<f64>,
}

/// Finds communities with the Louvain method (Blondel, Guillaume, Lambiotte and Lefebvre, "Fast unfolding of communities in
/// large networks").
pub(super) fn louvain(edges: &Edges, options: &Options) -> Result<Answer> {
    let graph = Adjacency::of(edges, Direction::Both).weighted();
    let mut strengths = filled(edges.vertices, 0.0);
    for (vertex, strength) in strengths.iter_mut().enumerate() {
        let ends = |(next, weight)| if next == vertex { 2.0 * weight } else { weight };
        *strength = graph.steps(vertex).map(ends).sum();
    }
    let mut level = Level {
        graph: graph.merged(|a, b| a + b),
        strengths,
    };
    let mut communities = numbered(edges.vertices);
    loop {
        let mut groups = level.move_vertices(options.resolution.unwrap_or(1.0));
        let count = renumber(&mut groups);
        if count == groups.len() {
            return Ok(Answer::of_all([named_by_first(communities)]));
        }
        for community in &mut communities {
            *community = groups[*community as usize];
        }
        level = level.contracted(&groups, count);
    }
}

/// Numbers the groups from 0 without gaps, and returns their count.
fn renumber(groups: &mut [Vertex]) -> usize {
    let (mut numbers, mut count) = (filled(groups.len(), NO_VERTEX), 0);
    for group in groups {
        let number = &mut numbers[*group as usize];
        if *number == NO_VERTEX {
            (*number, count) = (count, count + 1);
        }
        *group = *number;
    }
    count as usize
}

impl Level {
    /// Moves each vertex to the neighbouring group that raises the modularity most. Returns the group of each.
    fn move_vertices(&self, resolution: f64) -> Vec<Vertex> {
        let (count, total) = (self.strengths.len(), self.strengths.iter().sum::<f64>());
        let (mut groups, mut sizes) = (numbered(count), self.strengths.clone());
        let mut tally = Tally::new(count);
        for _ in 0..PASSES_MAX {
            let mut raised = 0.0;
            for (vertex, strength) in self.strengths.iter().enumerate() {
                tally.count(&self.graph, vertex, &groups);
                let own = groups[vertex] as usize;
                sizes[own] -= strength;
                let expected = resolution * strength / total;
                let gain = |group: usize| tally.sums[group].max(0.0) - expected * sizes[group];
                let mut best = (own, gain(own));
                for group in &tally.groups {
                    if gain(*group) > best.1 {
                        best = (*group, gain(*group));
                    }
                }
                raised += best.1 - gain(own);
                sizes[best.0] += strength;
                groups[vertex] = best.0 as Vertex;
            }
            // NaN in a graph whose weights are all zero.
            let modularity = 2.0 * raised / total;
            if modularity.is_nan() || modularity < PASS_GAIN_MIN {
                break;
            }
        }
        groups
    }

    /// The level whose vertices are these groups.
    fn contracted(self, groups: &[Vertex], count: usize) -> Level {
        let steps: usize = (0..groups.len()).map(|v| self.graph.degree(v)).sum();
        budget::reserve(steps / 2 * size_of::<([Vertex; 2], f64)>());
        let (mut strengths, mut between) = (filled(count, 0.0), Chunk::default());
        for (vertex, own) in groups.iter().enumerate() {
            strengths[*own as usize] += self.strengths[vertex];
            for (next, weight) in self.graph.steps(vertex) {
                if *own < groups[next] {
                    between.ends.push([*own, groups[next]]);
                    between.weights.push(weight);
                }
            }
        }
        drop(self);
        let edges = Edges {
            vertices: count,
            is_weighted: true,
            chunks: vec![between],
        };
        Level {
            graph: Adjacency::of(&edges, Direction::Both).merged(|a, b| a + b),
            strengths,
        }
    }
}
