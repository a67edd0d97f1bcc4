//! Shapes that are derived from the vertices of one shape: its hull, a simpler form, its boundary.

use geo::{Coord, GeometryCollection, LineString, MultiLineString, MultiPoint, Point, Polygon};
use nodedb_types::geo::prepared::{Prepared, by_position, check_range, side};
use nodedb_types::geo::{Geometry, Kind, Shape, bounds, is_empty, rings};
use nodedb_types::{Result, budget};

use super::{Parts, collected, is_single, members, vertices};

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

fn squared_distance(a: Coord, b: Coord, c: Coord) -> f64 {
    let dot = |u: Coord, v: Coord| u.x * v.x + u.y * v.y;
    let (along, to) = (b - a, c - a);
    match dot(to, along) {
        ..=0.0 => dot(to, to),
        reach if reach >= dot(along, along) => dot(c - b, c - b),
        _ => (to.x * along.y - to.y * along.x).powi(2) / dot(along, along),
    }
}

/// By Douglas and Peucker. At least `least` points stay, if there are so many.
fn thinned(points: &[Coord], tolerance: f64, least: usize) -> Vec<Coord> {
    let Some(first) = points.first().filter(|_| points.len() > least.max(2)) else {
        return points.to_vec();
    };
    let (mut kept, mut from, mut ends) = (vec![*first], 0, vec![points.len() - 1]);
    while let Some(&to) = ends.last() {
        budget::spend(to - from);
        let is_short = kept.len() + ends.len() < least;
        let mut farthest = (None, if is_short { -1.0 } else { tolerance.powi(2) });
        for at in from + 1..to {
            let squared = squared_distance(points[from], points[to], points[at]);
            if squared > farthest.1 {
                farthest = (Some(at), squared);
            }
        }
        match farthest.0 {
            Some(at) => ends.push(at),
            None => {
                kept.push(points[to]);
                from = to;
                ends.pop();
            }
        }
    }
    kept
}

/// Computes `ST_Simplify`. If the shape collapses to nothing, returns `None`. Set `keeps_collapsed` to keep a minimal shape
/// instead.
pub(crate) fn simplified(shape: Shape, tolerance: f64, keeps_collapsed: bool) -> Option<Shape> {
    match shape {
        _ if is_empty(&shape) => Some(shape),
        Shape::Point(_) | Shape::MultiPoint(_) => Some(shape),
        Shape::LineString(line) => {
            let kept = thinned(&line.0, tolerance, 2);
            let is_collapsed = matches!(kept[..], [a, b] if a == b);
            (keeps_collapsed || !is_collapsed).then(|| Shape::LineString(kept.into()))
        }
        Shape::Polygon(polygon) => {
            let ring = |ring: &LineString, least| {
                let kept = thinned(&ring.0, tolerance, least);
                (kept.len() >= 4).then_some(LineString(kept))
            };
            let shell = ring(polygon.exterior(), if keeps_collapsed { 4 } else { 0 })?;
            let holes = polygon.interiors().iter().filter_map(|hole| ring(hole, 0));
            Some(Shape::Polygon(Polygon::new(shell, holes.collect())))
        }
        several => {
            let is_collection = Kind::of(&several) == Kind::GeometryCollection;
            let kept = members(several).into_iter();
            let kept = kept.filter_map(|one| simplified(one, tolerance, keeps_collapsed));
            match kept.collect::<Vec<_>>() {
                kept if kept.is_empty() => None,
                kept if is_collection => Some(Shape::GeometryCollection(GeometryCollection(kept))),
                kept => Some(collected(kept)),
            }
        }
    }
}

/// Returns the boundary of a shape: the rings of its polygons and the end points of its lines.
pub(crate) fn boundary(shape: &Shape) -> Result<Shape> {
    let ends = |ends: Vec<Coord>| Shape::MultiPoint(MultiPoint::from(ends));
    Ok(match shape {
        Shape::LineString(line) if line.is_closed() => ends(Vec::new()),
        Shape::LineString(line) => ends(vec![line.0[0], line.0[line.0.len() - 1]]),
        Shape::MultiLineString(_) => ends(Prepared::of_shape(shape, 0)?.ends().to_vec()),
        Shape::Polygon(_) | Shape::MultiPolygon(_) => {
            let polygons = Parts::of(shape).polygons;
            let all = polygons.iter().flat_map(rings);
            let mut lines: Vec<LineString> = all.map(|ring| ring.to_vec().into()).collect();
            match lines.len() == 1 && is_single(shape) {
                true => Shape::LineString(lines.remove(0)),
                false => Shape::MultiLineString(MultiLineString(lines)),
            }
        }
        Shape::GeometryCollection(all) => {
            let mut parts = Parts::default();
            for one in all {
                parts.add(boundary(one)?);
            }
            parts.into_shape(0)
        }
        points => Geometry::empty(Kind::of(points), 0).into_shape(),
    })
}
