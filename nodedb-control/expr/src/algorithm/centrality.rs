//! How central each vertex is: PageRank, betweenness, closeness and degree. The definitions are those of NetworkX.

use nodedb_types::{Failure, Result, SqlState, budget};

use super::adjacency::{Adjacency, Direction};
use super::paths::Search;
use super::{Answer, Column, Edges, Options, Vertex, filled};

const DAMPING: f64 = 0.85;
/// PageRank ends when one iteration changes all ranks together by less.
const TOLERANCE: f64 = 1e-8;
/// With the default damping, every graph reaches the default tolerance in fewer.
const ITERATIONS: u64 = 200;

/// Computes PageRank by power iteration. A vertex without outgoing edges distributes its rank like a random jump: over the
/// source vertices, or over all vertices if no sources are given.
pub(super) fn pagerank(edges: &Edges, options: &Options) -> Result<Answer> {
    let count = edges.vertices;
    let jumps = match options.sources.as_deref() {
        None => filled(count, 1.0 / count as f64),
        Some([]) => return Ok(Answer::of_all([Column::Floats(Vec::new())])),
        Some(sources) => {
            let mut jumps = filled(count, 0.0);
            for source in sources {
                jumps[*source as usize] = 1.0 / sources.len() as f64;
            }
            jumps
        }
    };
    let graph = Adjacency::of(edges, options.direction);
    let mut totals = filled(count, 0.0);
    for (vertex, total) in totals.iter_mut().enumerate() {
        *total = graph.steps(vertex).map(|(_, weight)| weight).sum();
    }
    let damping = options.damping.unwrap_or(DAMPING);
    let (mut ranks, mut received) = (jumps.clone(), filled(count, 0.0));
    for _ in 0..options.iterations.unwrap_or(ITERATIONS) {
        budget::spend(1 + count);
        let stranded = spread(&graph, &totals, &ranks, &mut received);
        let (jumping, mut change) = (1.0 - damping + damping * stranded, 0.0);
        for ((rank, received), jump) in ranks.iter_mut().zip(&mut received).zip(&jumps) {
            let new = damping * std::mem::take(received) + jumping * jump;
            change += (new - std::mem::replace(rank, new)).abs();
        }
        if change < options.tolerance.unwrap_or(TOLERANCE) {
            break;
        }
    }
    Ok(Answer::of_all([Column::Floats(ranks)]))
}

/// Divides the rank of each vertex among its neighbours. Returns the rank of the vertices that have none.
fn spread(graph: &Adjacency, totals: &[f64], ranks: &[f64], received: &mut [f64]) -> f64 {
    let mut stranded = 0.0;
    for (vertex, (rank, total)) in ranks.iter().zip(totals).enumerate() {
        if *total == 0.0 {
            stranded += rank;
        } else if graph.is_weighted() {
            for (next, weight) in graph.steps(vertex) {
                received[next] += rank * (weight / total);
            }
        } else {
            let share = rank / total;
            for next in graph.neighbours(vertex) {
                received[*next as usize] += share;
            }
        }
    }
    stranded
}

/// Computes betweenness centrality with Brandes' algorithm. If it samples, it picks source vertices at even intervals in
/// key order.
pub(super) fn betweenness(edges: &Edges, options: &Options) -> Result<Answer> {
    if edges
        .chunks
        .iter()
        .any(|chunk| chunk.weights.contains(&0.0))
    {
        // A cycle of such edges gives infinitely many shortest paths.
        let message = "betweenness needs weights that are greater than zero";
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    let (graph, count) = (
        Adjacency::of(edges, options.direction).simple(),
        edges.vertices,
    );
    let samples = options.samples.unwrap_or(u64::MAX).min(count as u64);
    let (mut search, mut scores) = (Search::new(&graph), filled(count, 0.0));
    // The number of shortest paths to a vertex, and (1 + its dependency) / that number.
    let (mut paths, mut shares) = (filled(count, 0.0), filled(count, 0.0));
    for sample in 0..samples {
        let source = (sample * count as u64 / samples) as usize;
        search.run(&[source as Vertex], f64::INFINITY);
        let (reached, distances) = (&search.reached, &search.distances);
        let successors = |vertex: usize| {
            let steps = graph.steps(vertex);
            steps.filter_map(move |(next, weight)| {
                let (own, other) = (distances[vertex], distances[next]);
                (other == own + weight && other > own).then_some(next)
            })
        };
        paths[source] = 1.0;
        for vertex in reached.iter().map(|vertex| *vertex as usize) {
            successors(vertex).for_each(|next| paths[next] += paths[vertex]);
        }
        for vertex in reached[1..].iter().rev().map(|vertex| *vertex as usize) {
            let onward: f64 = successors(vertex).map(|next| shares[next]).sum();
            let own: f64 = std::mem::take(&mut paths[vertex]);
            scores[vertex] += own * onward;
            shares[vertex] = 1.0 / own.max(1.0) + onward;
        }
        paths[source] = 0.0;
    }
    let is_normalized = options.normalized.unwrap_or(true);
    let scale = if is_normalized && count > 2 {
        1.0 / ((count - 1) as f64 * (count - 2) as f64)
    } else if !is_normalized && options.direction == Direction::Both {
        // Each path was found from both of its ends.
        0.5
    } else {
        1.0
    };
    let scale = scale * (count as f64 / samples as f64);
    scores.iter_mut().for_each(|score| *score *= scale);
    Ok(Answer::of_all([Column::Floats(scores)]))
}

/// Computes the closeness centrality of each vertex, as Wasserman and Faust define it. If `r` of the `n - 1` other vertices
/// can reach the vertex, at a mean distance `d`, the score is `(1 / d) * r / (n - 1)`.
pub(super) fn closeness(edges: &Edges, options: &Options) -> Result<Answer> {
    let graph = Adjacency::of(edges, options.direction.reversed()).simple();
    let (mut search, mut scores) = (Search::new(&graph), filled(edges.vertices, 0.0));
    for (vertex, score) in scores.iter_mut().enumerate() {
        search.run(&[vertex as Vertex], f64::INFINITY);
        let reached = search.reached.iter();
        let total: f64 = reached.map(|at| search.distances[*at as usize]).sum();
        if total > 0.0 {
            let others = (search.reached.len() - 1) as f64;
            *score = others / total * (others / (edges.vertices - 1) as f64);
        }
    }
    Ok(Answer::of_all([Column::Floats(scores)]))
}

pub(super) fn degree(edges: &Edges, _: &Options) -> Result<Answer> {
    let [mut incoming, mut outgoing] = [0, 0].map(|zero| filled(edges.vertices, zero));
    edges.for_each(|from, to, _| {
        outgoing[from] += 1;
        incoming[to] += 1;
    });
    let both = incoming.iter().zip(&outgoing).map(|(a, b)| a + b).collect();
    Ok(Answer::of_all(
        [incoming, outgoing, both].map(Column::Integers),
    ))
}
