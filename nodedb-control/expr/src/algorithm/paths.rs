//! Shortest paths from a set of sources: breadth-first search without weights, and Dijkstra's algorithm with them.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use nodedb_types::Result;

use super::adjacency::Adjacency;
use super::{Answer, Column, Edges, NO_VERTEX, Options, Vertex, filled};

/// The state of a shortest-path search. It can be reused cheaply, because only the vertices that the last search reached
/// are reset.
pub(super) struct Search<'a> {
    graph: &'a Adjacency,
    /// For each vertex, the length of the shortest path from any start vertex of the search. It is infinite for a vertex
    /// that was not reached.
    pub distances: Vec<f64>,
    /// The previous vertex of a shortest path.
    parents: Vec<Vertex>,
    /// The vertices that the shortest-path search has reached, in order of their distance from its start vertices.
    pub reached: Vec<Vertex>,
    /// The bits of a float that is not negative have its order.
    queue: BinaryHeap<Reverse<(u64, Vertex)>>,
}

impl<'a> Search<'a> {
    pub fn new(graph: &'a Adjacency) -> Search<'a> {
        Search {
            graph,
            distances: filled(graph.vertices(), f64::INFINITY),
            parents: filled(graph.vertices(), NO_VERTEX),
            reached: Vec::new(),
            queue: BinaryHeap::new(),
        }
    }

    /// Finds the shortest paths from the vertices `sources`, replacing the results of the previous search. In an unweighted
    /// graph, paths have at most `depth_max` edges. In a weighted graph, `depth_max` is ignored.
    pub fn run(&mut self, sources: &[Vertex], depth_max: f64) {
        for vertex in self.reached.drain(..) {
            self.distances[vertex as usize] = f64::INFINITY;
        }
        for source in sources {
            self.distances[*source as usize] = 0.0;
            self.parents[*source as usize] = NO_VERTEX;
        }
        if self.graph.is_weighted() {
            self.by_weight(sources)
        } else {
            self.by_depth(sources, depth_max)
        }
    }

    fn by_depth(&mut self, sources: &[Vertex], depth_max: f64) {
        self.reached.extend(sources);
        let mut at = 0;
        while let Some(&vertex) = self.reached.get(at) {
            at += 1;
            let depth = self.distances[vertex as usize] + 1.0;
            if depth > depth_max {
                return;
            }
            for &next in self.graph.neighbours(vertex as usize) {
                if depth < self.distances[next as usize] {
                    self.distances[next as usize] = depth;
                    self.parents[next as usize] = vertex;
                    self.reached.push(next);
                }
            }
        }
    }

    fn by_weight(&mut self, sources: &[Vertex]) {
        let starts = sources.iter().map(|source| Reverse((0, *source)));
        self.queue.extend(starts);
        while let Some(Reverse((bits, vertex))) = self.queue.pop() {
            let own = f64::from_bits(bits);
            if own > self.distances[vertex as usize] {
                continue;
            }
            self.reached.push(vertex);
            for (next, weight) in self.graph.steps(vertex as usize) {
                let distance = own + weight;
                if distance < self.distances[next] {
                    self.distances[next] = distance;
                    self.parents[next] = vertex;
                    self.queue
                        .push(Reverse((distance.to_bits(), next as Vertex)));
                }
            }
        }
    }
}

/// The reached vertices with their distances, as `column` makes them, and their parents.
fn paths(edges: &Edges, options: &Options, column: fn(Vec<f64>) -> Column) -> Answer {
    let graph = Adjacency::of(edges, options.direction);
    let mut search = Search::new(&graph);
    let depth_max = options.max_depth.map_or(f64::INFINITY, |most| most as f64);
    search.run(options.sources.as_deref().unwrap_or_default(), depth_max);
    let reached = search.reached.iter().map(|vertex| *vertex as usize);
    let distances = column(reached.clone().map(|at| search.distances[at]).collect());
    let parents = Column::Vertices(reached.map(|at| search.parents[at]).collect());
    Answer::of(search.reached, [distances, parents])
}

pub(super) fn bfs(edges: &Edges, options: &Options) -> Result<Answer> {
    let depths = |all: Vec<f64>| Column::Integers(all.into_iter().map(|n| n as i64).collect());
    Ok(paths(edges, options, depths))
}

pub(super) fn sssp(edges: &Edges, options: &Options) -> Result<Answer> {
    Ok(paths(edges, options, Column::Floats))
}
