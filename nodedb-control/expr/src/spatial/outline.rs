//! Shapes that are derived from the vertices of one shape: its hull and its boundary.

use geo::{Coord, Point, Polygon};
use nodedb_types::geo::prepared::{by_position, check_range, distance, side};
use nodedb_types::geo::{Geometry, Kind, Shape, bounds};
use nodedb_types::{Result, budget};

use super::tree::{Path, Tree};
use super::vertices;

/// Computes the convex hull with Andrew's monotone chain algorithm. As in PostGIS, the ring runs clockwise from the lowest
/// vertex.
pub(crate) fn convex_hull(geometry: &Geometry) -> Result<Geometry> {
    let mut points: Vec<Coord> = vertices(geometry.shape()).collect();
    check_range(&bounds::around(points.iter().copied()))?;
    let first = points.first().copied();
    budget::spend(points.len() * 8);
    let turned = |c: &Coord| Coord::from((c.y, c.x));
    points.sort_unstable_by(|a, b| by_position(&turned(a), &turned(b)));
    points.dedup();
    let chain = |points: &mut dyn Iterator<Item = &Coord>| {
        let mut chain: Vec<Coord> = Vec::new();
        for c in budget::ticking(points) {
            while matches!(chain[..], [.., a, b] if side(a, b, *c) >= 0) {
                chain.pop();
            }
            chain.push(*c);
        }
        chain
    };
    let mut ring = chain(&mut points.iter());
    ring.pop();
    ring.extend(chain(&mut points.iter().rev()));
    let shape = match ring[..] {
        [] => return Ok(geometry.clone()),
        [only] => Shape::Point(Point(only)),
        [a, b, _] if points.len() == 2 && first == Some(b) => Shape::LineString(vec![b, a].into()),
        [a, b, _] => Shape::LineString(vec![a, b].into()),
        _ => Shape::Polygon(Polygon::new(ring.into(), Vec::new())),
    };
    Geometry::of_shape(shape, geometry.srid())
}

/// Returns the boundary of a shape: the rings of its polygons, and the points at which an odd number of its lines end.
pub(crate) fn boundary(tree: &Tree) -> Tree {
    match tree.kind {
        Kind::Point | Kind::MultiPoint => Tree::empty(tree.kind),
        Kind::LineString | Kind::MultiLineString => {
            let mut ends: Path = tree
                .all_paths()
                .flat_map(|path| [path[0], path[path.len() - 1]])
                .collect();
            if !tree.is_single() {
                budget::spend(ends.len() * 8);
                ends.sort_by(|a, b| by_position(&a.xy(), &b.xy()).then(a.z.total_cmp(&b.z)));
            }
            let groups = ends.chunk_by(|a, b| a.xy() == b.xy() && a.z == b.z);
            let odd = groups.filter(|same| same.len() % 2 == 1);
            Tree::collection(
                Kind::MultiPoint,
                odd.map(|same| Tree::point(same[0])).collect(),
            )
        }
        Kind::Polygon if tree.paths.len() == 1 => Tree::line(tree.paths[0].clone()),
        Kind::Polygon | Kind::MultiPolygon => Tree::collection(
            Kind::MultiLineString,
            tree.all_paths().cloned().map(Tree::line).collect(),
        ),
        Kind::GeometryCollection => {
            let all = Tree::collection(tree.kind, tree.members.iter().map(boundary).collect());
            match [all.leaves_of(Kind::LineString), all.leaves_of(Kind::Point)].concat() {
                parts if parts.is_empty() => Tree::empty(Kind::Point),
                parts => Tree::simplest(parts),
            }
        }
    }
}

/// `ST_OrientedEnvelope`: the narrowest rectangle around a shape. One of its sides lies along an edge of the convex hull, so
/// it is found with rotating calipers.
pub(crate) fn narrowest_rectangle(geometry: &Geometry) -> Result<Geometry> {
    let hull = super::distance::hull(geometry)?;
    match hull.len() {
        0 => return Ok(Geometry::empty(Kind::Polygon, geometry.srid())),
        1..4 => return convex_hull(geometry),
        _ => {}
    }
    let dot = |a: Coord, b: Coord| a.x * b.x + a.y * b.y;
    let (count, mut far) = (hull.len() - 1, 1);
    let mut best = (f64::INFINITY, hull[0], Coord::zero());
    for (at, edge) in budget::ticking(hull.windows(2).enumerate()) {
        let along = (edge[1] - edge[0]) / distance(edge[0], edge[1]);
        let inward = Coord::from((along.y, -along.x));
        let width = |at: usize| dot(hull[at % count] - edge[0], inward);
        far = far.max(at + 1);
        while far < at + count && width(far + 1) >= width(far) {
            far += 1;
        }
        if width(far) < best.0 {
            best = (width(far), edge[0], along);
        }
    }
    let (width, origin, along) = best;
    let reaches = || hull.iter().map(|c| dot(*c - origin, along));
    let ends = [reaches().fold(0.0, f64::min), reaches().fold(0.0, f64::max)];
    let [from, to] = ends.map(|reach| origin + along * reach);
    let across = Coord::from((along.y, -along.x)) * width;
    let ring = vec![from, to, to + across, from + across, from];
    let shape = Shape::Polygon(Polygon::new(ring.into(), Vec::new()));
    Geometry::of_shape(shape, geometry.srid())
}
