//! Simplification of lines and rings. The vertices that stay keep their Z and M.

use std::collections::BTreeSet;

use geo::{Coord, MultiLineString};
use nodedb_types::geo::prepared::{Prepared, Segment};
use nodedb_types::geo::split::{Meeting, meeting};
use nodedb_types::geo::{Geometry, Kind, Shape, bounds};
use nodedb_types::{Result, budget};

use super::edit::with_paths;
use super::tree::{Path, Tree, Vertex, flat_line, is_closed};

fn squared_distance(a: Coord, b: Coord, c: Coord) -> f64 {
    let dot = |u: Coord, v: Coord| u.x * v.x + u.y * v.y;
    let (along, to) = (b - a, c - a);
    match dot(to, along) {
        ..=0.0 => dot(to, to),
        reach if reach >= dot(along, along) => dot(c - b, c - b),
        _ => (to.x * along.y - to.y * along.x).powi(2) / dot(along, along),
    }
}

/// Returns the vertex between `from` and `to` that is farthest from the segment between them, with its squared distance.
fn farthest(path: &[Vertex], from: usize, to: usize) -> Option<(usize, f64)> {
    budget::spend(to - from);
    let apart = |at: usize| {
        (
            at,
            squared_distance(path[from].xy(), path[to].xy(), path[at].xy()),
        )
    };
    (from + 1..to)
        .map(apart)
        .reduce(|best, next| if next.1 > best.1 { next } else { best })
}

/// Simplifies a path by the algorithm of Douglas and Peucker. At least `least` vertices stay, if there are so many.
fn thinned(path: &[Vertex], tolerance: f64, least: usize) -> Path {
    if path.len() <= least.max(2) {
        return path.to_vec();
    }
    let (mut kept, mut from, mut ends) = (vec![path[0]], 0, vec![path.len() - 1]);
    while let Some(&to) = ends.last() {
        let is_short = kept.len() + ends.len() < least;
        match farthest(path, from, to) {
            Some((at, squared)) if is_short || squared > tolerance.powi(2) => ends.push(at),
            _ => {
                kept.push(path[to]);
                from = to;
                ends.pop();
            }
        }
    }
    kept
}

/// Computes `ST_Simplify`. If the shape collapses to nothing, returns `None`. Set `keeps_collapsed` to keep a minimal shape
/// instead.
pub(crate) fn simplified(mut tree: Tree, tolerance: f64, keeps_collapsed: bool) -> Option<Tree> {
    match tree.kind {
        _ if tree.is_empty() => Some(tree),
        Kind::Point | Kind::MultiPoint => Some(tree),
        Kind::LineString => {
            let kept = thinned(&tree.paths[0], tolerance, 2);
            let is_collapsed = kept.len() == 2 && is_closed(&kept);
            (keeps_collapsed || !is_collapsed).then(|| Tree::line(kept))
        }
        Kind::Polygon => {
            for (at, ring) in tree.paths.iter_mut().enumerate() {
                *ring = thinned(
                    ring,
                    tolerance,
                    if keeps_collapsed && at == 0 { 4 } else { 0 },
                );
            }
            tree.remove_collapsed();
            (!tree.is_empty()).then_some(tree)
        }
        kind => {
            let members = tree.members.into_iter();
            let kept = members.filter_map(|one| simplified(one, tolerance, keeps_collapsed));
            Some(Tree::collection(kind, kept.collect())).filter(|all| !all.members.is_empty())
        }
    }
}

/// Computes `ST_SimplifyPreserveTopology`: Douglas and Peucker's algorithm, but no new segment may cross or touch another,
/// and no ring collapses.
pub(crate) fn preserving_topology(geometry: &Geometry, tolerance: f64) -> Result<Geometry> {
    let distinct = |path: &[Vertex]| {
        let mut path = path.to_vec();
        path.dedup_by_key(|vertex| vertex.xy());
        path
    };
    let tree = Tree::of(geometry);
    let lines = tree.all_paths().map(|path| distinct(path));
    let lines = lines
        .filter(|path| path.len() > 1)
        .map(|path| flat_line(&path));
    let edges = Prepared::of_shape(&Shape::MultiLineString(MultiLineString(lines.collect())), 0)?;
    let mut state = Topology {
        current: edges.segments().to_vec(),
        edges: &edges,
        first: 0,
        tolerance: tolerance.max(0.0),
    };
    with_paths(geometry, |path, _| {
        let own = distinct(path);
        let kept = state.thinned(&own);
        state.first += own.len() - 1;
        let least = if is_closed(path) { 4 } else { 2 };
        Ok(if kept.len() < least {
            path.to_vec()
        } else {
            kept
        })
    })
}

struct Topology<'a> {
    edges: &'a Prepared,
    /// For each segment of `edges`, the segment that stands for it in the result so far.
    current: Vec<Segment>,
    /// The position in `edges` of the first segment of the path that is being simplified.
    first: usize,
    tolerance: f64,
}

impl Topology<'_> {
    fn thinned(&mut self, path: &[Vertex]) -> Path {
        let least = if is_closed(path) { 4 } else { 2 };
        let (mut kept, mut sections) = (vec![path[0]], vec![(0, path.len() - 1, 1)]);
        while let Some((from, to, depth)) = sections.pop() {
            let is_short = kept.len() < least && depth + 1 < least;
            match farthest(path, from, to) {
                Some((at, squared))
                    if is_short || squared > self.tolerance.powi(2) || !self.join(from, to) =>
                {
                    sections.extend([(at, to, depth + 1), (from, at, depth + 1)]);
                }
                _ => kept.push(path[to]),
            }
        }
        kept
    }

    /// Replaces the segments between two vertices by one, unless that one would meet another away from their ends.
    fn join(&mut self, from: usize, to: usize) -> bool {
        let section = self.first + from..self.first + to;
        let new = Segment {
            b: self.current[section.end - 1].b,
            ..self.current[section.start]
        };
        // A replacement lies within the tolerance of the segments that it stands for.
        let around = bounds::widened(new.bounds(), self.tolerance);
        let is_blocked = new.a == new.b
            || self.edges.near(&around, |at, _| {
                let other = &self.current[at];
                !section.contains(&at)
                    && bounds::meet(&new.bounds(), &other.bounds())
                    && match meeting(&new, other) {
                        Some(Meeting::Touch(c)) => {
                            ![&new, other].iter().all(|s| s.a == c || s.b == c)
                        }
                        met => met.is_some(),
                    }
            });
        if !is_blocked {
            self.current[section].fill(new);
        }
        !is_blocked
    }
}

/// Computes `ST_SimplifyVW`, by Visvalingam and Whyatt: removes vertices whose triangle with their neighbours has less than
/// `area`, the smallest first.
pub(crate) fn by_area(geometry: &Geometry, area: f64) -> Result<Geometry> {
    let mut tree = Tree::of(geometry);
    tree.edit(&mut |leaf| {
        let is_polygon = leaf.kind == Kind::Polygon;
        for (at, path) in leaf.paths.iter_mut().enumerate() {
            *path = without_small_triangles(path, area, if is_polygon && at == 0 { 4 } else { 2 });
        }
        leaf.remove_collapsed();
        Ok(())
    })?;
    tree.like(geometry)
}

fn without_small_triangles(path: &[Vertex], area: f64, least: usize) -> Path {
    let mut links: Vec<[usize; 2]> = (0..path.len())
        .map(|at| [at.saturating_sub(1), at + 1])
        .collect();
    // The bits of a number that is not negative are ordered like the number.
    let entry = |at: usize, [before, after]: [usize; 2]| {
        let side = |v: &Vertex| [v.x - path[at].x, v.y - path[at].y, v.z - path[at].z];
        let [x, y, z] = nodedb_types::geo::sphere::cross(side(&path[before]), side(&path[after]));
        ((x.hypot(y).hypot(z) / 2.0).to_bits(), at)
    };
    let inner = 1..path.len() - 1;
    let mut queue: BTreeSet<_> = budget::ticking(inner.clone())
        .map(|at| entry(at, links[at]))
        .collect();
    let mut is_kept = vec![true; path.len()];
    while queue.len() + 2 > least
        && let Some((bits, at)) = queue.pop_first()
        && f64::from_bits(bits) < area
    {
        budget::spend(32);
        is_kept[at] = false;
        let [before, after] = links[at];
        for (neighbour, side, other) in [(before, 1, after), (after, 0, before)] {
            if inner.contains(&neighbour) {
                queue.remove(&entry(neighbour, links[neighbour]));
                links[neighbour][side] = other;
                queue.insert(entry(neighbour, links[neighbour]));
            }
        }
    }
    let kept = path.iter().zip(is_kept).filter(|(_, is_kept)| *is_kept);
    kept.map(|(vertex, _)| *vertex).collect()
}
