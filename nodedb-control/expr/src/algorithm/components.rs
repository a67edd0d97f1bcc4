//! Weakly and strongly connected components. Each is named by its first vertex.

use nodedb_types::Result;

use super::adjacency::{Adjacency, Direction};
use super::{Answer, Edges, NO_VERTEX, Options, Vertex, filled, named_by_first, numbered};

/// Finds the weakly connected components by union-find with path halving. A parent's number is never greater than its
/// child's.
pub(super) fn weak(edges: &Edges, _: &Options) -> Result<Answer> {
    fn root(parents: &mut [Vertex], mut vertex: usize) -> usize {
        while parents[vertex] as usize != vertex {
            parents[vertex] = parents[parents[vertex] as usize];
            vertex = parents[vertex] as usize;
        }
        vertex
    }
    let mut parents = numbered(edges.vertices);
    edges.for_each(|from, to, _| {
        let (a, b) = (root(&mut parents, from), root(&mut parents, to));
        parents[a.max(b)] = a.min(b) as Vertex;
    });
    for vertex in 0..edges.vertices {
        parents[vertex] = parents[parents[vertex] as usize];
    }
    Ok(Answer::of_all([named_by_first(parents)]))
}

/// Finds the strongly connected components with Tarjan's algorithm, using an explicit stack instead of recursion.
pub(super) fn strong(edges: &Edges, _: &Options) -> Result<Answer> {
    let graph = Adjacency::of(edges, Direction::Out);
    // When each vertex was found, and the earliest open vertex that it is known to reach.
    let [mut found, mut earliest, mut components] =
        [NO_VERTEX; 3].map(|none| filled(edges.vertices, none));
    // The vertices that have no component yet, and the path with the number of neighbours tried at each vertex.
    let (mut open, mut path, mut time) = (Vec::new(), Vec::new(), 0);
    for start in 0..edges.vertices {
        path.extend((found[start] == NO_VERTEX).then_some((start, 0)));
        while let Some((vertex, tried)) = path.pop() {
            if tried == 0 {
                (found[vertex], earliest[vertex]) = (time, time);
                time += 1;
                open.push(vertex);
            }
            if let Some(next) = graph.neighbour(vertex, tried) {
                path.push((vertex, tried + 1));
                if found[next] == NO_VERTEX {
                    path.push((next, 0));
                } else if components[next] == NO_VERTEX {
                    earliest[vertex] = earliest[vertex].min(found[next]);
                }
            } else if earliest[vertex] == found[vertex] {
                while let Some(member) = open.pop_if(|member| found[*member] >= found[vertex]) {
                    components[member] = vertex as Vertex;
                }
            } else if let Some(&(parent, _)) = path.last() {
                earliest[parent] = earliest[parent].min(earliest[vertex]);
            }
        }
    }
    Ok(Answer::of_all([named_by_first(components)]))
}
