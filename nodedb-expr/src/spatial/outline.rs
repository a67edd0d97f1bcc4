//! Shapes that are derived from the vertices of one shape: its hull and its boundary.

use geo::{Coord, Point, Polygon};
use nodedb_types::geo::prepared::{by_position, check_range, side};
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
