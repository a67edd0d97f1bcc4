//! How closely the neighbours of a vertex are connected: triangles, the local clustering coefficient and k-cores.
//!
//! Loops and parallel edges do not count.

use nodedb_types::{Result, budget};

use super::adjacency::{Adjacency, Direction};
use super::{Answer, Column, Edges, Options, Vertex, filled, numbered};

fn undirected(edges: &Edges) -> Adjacency {
    Adjacency::of(edges, Direction::Both).simple()
}

/// For each vertex, the sum over its triangles of `value` of the opposite edge, which is not 0.
///
/// Edges point to the vertex of the higher degree. So each triangle is found once, in O(m^1.5) steps for m edges.
fn triangle_sums(graph: &Adjacency, value: impl Fn(usize, usize) -> u8) -> Vec<i64> {
    let count = graph.vertices();
    let rank = |vertex: usize| (graph.degree(vertex), vertex);
    budget::reserve((0..count).map(|v| graph.degree(v)).sum::<usize>() * size_of::<Vertex>());
    let (mut offsets, mut forward) = (filled(count + 1, 0), Vec::new());
    for vertex in 0..count {
        let all = graph.neighbours(vertex).iter();
        let higher = all.filter(|next| rank(**next as usize) > rank(vertex));
        forward.extend(higher.map(|next| (*next, value(vertex, *next as usize))));
        offsets[vertex + 1] = forward.len();
    }
    let higher = |vertex: usize| {
        let list: &[(Vertex, u8)] = &forward[offsets[vertex]..offsets[vertex + 1]];
        budget::spend(1 + list.len() / 4);
        list.iter().map(|(next, value)| (*next as usize, *value))
    };
    let (mut sums, mut marks) = (filled(count, 0), filled(count, 0));
    for a in 0..count {
        higher(a).for_each(|(c, value)| marks[c] = value);
        for (b, ab) in higher(a) {
            for (c, bc) in higher(b).filter(|(c, _)| marks[*c] != 0) {
                sums[a] += i64::from(bc);
                sums[b] += i64::from(marks[c]);
                sums[c] += i64::from(ab);
            }
        }
        higher(a).for_each(|(c, _)| marks[c] = 0);
    }
    sums
}

pub(super) fn triangles(edges: &Edges, _: &Options) -> Result<Answer> {
    let counts = triangle_sums(&undirected(edges), |_, _| 1);
    Ok(Answer::of_all([Column::Integers(counts)]))
}

/// Computes the local clustering coefficient of each vertex, as LDBC Graphalytics defines it. The coefficient is the
/// fraction of ordered pairs of the vertex's neighbours that are connected by an edge.
pub(super) fn clustering(edges: &Edges, options: &Options) -> Result<Answer> {
    let graph = undirected(edges);
    let links = match options.direction {
        Direction::Both => triangle_sums(&graph, |_, _| 2),
        direction => {
            let directed = Adjacency::of(edges, direction);
            let has = |from, to| u8::from(directed.has_edge(from, to));
            triangle_sums(&graph, |a, b| has(a, b) + has(b, a))
        }
    };
    let coefficient = |(vertex, links): (usize, i64)| match graph.degree(vertex) {
        0 | 1 => 0.0,
        degree => links as f64 / (degree as f64 * (degree - 1) as f64),
    };
    let all = links.into_iter().enumerate().map(coefficient);
    Ok(Answer::of_all([Column::Floats(all.collect())]))
}

/// Computes the k-core number of each vertex by peeling. Round k removes vertices with at most k neighbours until no such
/// vertex is left.
pub(super) fn cores(edges: &Edges, _: &Options) -> Result<Answer> {
    let graph = undirected(edges);
    // The number of neighbours that are left. It does not fall below the round, so it ends as the core number.
    let mut cores = filled(edges.vertices, 0);
    for (vertex, core) in cores.iter_mut().enumerate() {
        *core = graph.degree(vertex) as i64;
    }
    let (mut left, mut round) = (numbered(edges.vertices), 0);
    let mut removed: Vec<Vertex> = Vec::new();
    while !left.is_empty() {
        budget::spend(left.len());
        removed.extend(left.iter().filter(|at| cores[**at as usize] == round));
        while let Some(vertex) = removed.pop() {
            for &next in graph.neighbours(vertex as usize) {
                let core = &mut cores[next as usize];
                if *core > round {
                    *core -= 1;
                    removed.extend((*core == round).then_some(next));
                }
            }
        }
        left.retain(|at| cores[*at as usize] > round);
        round += 1;
    }
    Ok(Answer::of_all([Column::Integers(cores)]))
}
