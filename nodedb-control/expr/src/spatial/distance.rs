//! Distances other than the shortest one in the plane: in space, the greatest, Hausdorff's and Fréchet's.

use geo::Coord;
use nodedb_types::geo::prepared::{Prepared, distance};
use nodedb_types::geo::sphere::{Vector, added, dot};
use nodedb_types::geo::{Geometry, Kind, Shape, planar};
use nodedb_types::{Failure, Result, budget};

use super::tree::{Path, Tree, Vertex};
use super::{outline, repair, vertices};

/// The vertices of the convex hull, clockwise. The first is repeated if the hull is a polygon.
pub(super) fn hull(geometry: &Geometry) -> Result<Vec<Coord>> {
    Ok(vertices(outline::convex_hull(geometry)?.shape()).collect())
}

/// The points of two shapes that are farthest apart, or `None` if a shape is empty.
pub(crate) fn farthest(a: &Geometry, b: &Geometry) -> Result<Option<(Coord, Coord)>> {
    a.check_srid(b)?;
    let (ours, theirs) = (hull(a)?, hull(b)?);
    let pairs = ours
        .iter()
        .flat_map(|p| theirs.iter().map(move |q| (*p, *q)));
    Ok(budget::ticking(pairs).max_by(|s, t| distance(s.0, s.1).total_cmp(&distance(t.0, t.1))))
}

/// The greatest distance from a vertex of either shape to the points, lines and rings of the other.
pub(crate) fn hausdorff(a: &Geometry, b: &Geometry) -> Result<Option<f64>> {
    a.check_srid(b)?;
    if a.is_empty() || b.is_empty() {
        return Ok(None);
    }
    let mut most = 0.0f64;
    for (own, other) in [(a, b), (b, a)] {
        let tree = Tree::of(other);
        let lines = repair::linework(&tree).into_iter().map(Shape::LineString);
        let points = tree.leaves_of(Kind::Point);
        let all: Vec<Shape> = lines.chain(points.iter().map(Tree::shape)).collect();
        let other = Prepared::of_shape(&Shape::GeometryCollection(all.into()), 0)?;
        for c in vertices(own.shape()) {
            let point = Prepared::of_shape(&Shape::Point(c.into()), 0)?;
            most = most.max(
                point
                    .nearest(&other, f64::INFINITY)
                    .map_or(0.0, |found| found.0),
            );
        }
    }
    Ok(Some(most))
}

/// The discrete Fréchet distance between the vertices of two shapes.
pub(crate) fn frechet(a: &Geometry, b: &Geometry) -> Result<Option<f64>> {
    a.check_srid(b)?;
    let theirs: Vec<Coord> = vertices(b.shape()).collect();
    let mut row = vec![f64::INFINITY; theirs.len()];
    for (at, p) in vertices(a.shape()).enumerate() {
        budget::spend(theirs.len());
        let (mut diagonal, mut left) = (if at == 0 { 0.0 } else { f64::INFINITY }, f64::INFINITY);
        for (above, q) in row.iter_mut().zip(&theirs) {
            left = distance(p, *q).max(left.min(*above).min(diagonal));
            diagonal = std::mem::replace(above, left);
        }
    }
    Ok(row.last().copied().filter(|_| !a.is_empty()))
}

fn between(a: &Vertex, b: &Vertex) -> Vector {
    [b.x - a.x, b.y - a.y, b.z - a.z]
}

fn norm(v: Vector) -> f64 {
    dot(v, v).sqrt()
}

/// The length in space of the lines or of the rings of a geometry, as `kind` selects.
pub(crate) fn length_in_space(geometry: &Geometry, kind: Kind) -> f64 {
    let parts = Tree::of(geometry).leaves_of(kind);
    let pairs = parts
        .iter()
        .flat_map(|part| &part.paths)
        .flat_map(|path| path.windows(2));
    pairs.fold(0.0, |sum, pair| sum + norm(between(&pair[0], &pair[1])))
}

/// `ST_3DDistance` of points and lines. If a shape has no Z, it is the distance in the plane.
pub(crate) fn in_space(a: &Geometry, b: &Geometry) -> Result<Option<f64>> {
    let flat = planar::distance(a, b)?;
    if flat.is_none() || !a.dimensions().has_z || !b.dimensions().has_z {
        return Ok(flat);
    }
    let segments = |geometry: &Geometry| {
        let tree = Tree::of(geometry);
        if !tree.leaves_of(Kind::Polygon).is_empty() {
            return Err(Failure::unsupported("the distance of a polygon in space"));
        }
        let of_path = |path: &Path| match path[..] {
            [only] => vec![[only, only]],
            _ => path.windows(2).map(|pair| [pair[0], pair[1]]).collect(),
        };
        Ok(tree.all_paths().flat_map(of_path).collect::<Vec<_>>())
    };
    let (ours, theirs) = (segments(a)?, segments(b)?);
    let pairs = ours
        .iter()
        .flat_map(|s| theirs.iter().map(move |t| segment_distance(s, t)));
    Ok(pairs.reduce(f64::min))
}

fn segment_distance([a, b]: &[Vertex; 2], [c, d]: &[Vertex; 2]) -> f64 {
    budget::spend(8);
    let (u, v, w) = (between(a, b), between(c, d), between(c, a));
    let share = |over: f64, under: f64| {
        if under > 0.0 {
            (over / under).clamp(0.0, 1.0)
        } else {
            0.0
        }
    };
    let (uu, uv, vv) = (dot(u, u), dot(u, v), dot(v, v));
    // The nearest point of the first line, then the nearest to that on the second segment, and back.
    let s = share(uv * dot(v, w) - vv * dot(u, w), uu * vv - uv * uv);
    let t = share(uv * s + dot(v, w), vv);
    let s = share(uv * t - dot(u, w), uu);
    norm(added(added(w, u, s), v, -t))
}

/// The centre and the radius of the smallest circle around a shape, by Welzl's incremental algorithm. `None` if the shape
/// is empty.
pub(crate) fn bounding_circle(geometry: &Geometry) -> Result<Option<(Coord, f64)>> {
    let mut points = hull(geometry)?;
    // The order of the hull is the worst case, so the points are shuffled.
    points.sort_by_cached_key(|c| {
        xxhash_rust::xxh3::xxh3_64(&[c.x.to_le_bytes(), c.y.to_le_bytes()].concat())
    });
    let Some(mut circle) = points.first().map(|first| (*first, 0.0)) else {
        return Ok(None);
    };
    let is_outside = |c: Coord, (centre, radius): (Coord, f64)| {
        budget::tick();
        distance(c, centre) > radius * (1.0 + 1e-12)
    };
    for (i, a) in points.iter().copied().enumerate() {
        if !is_outside(a, circle) {
            continue;
        }
        circle = (a, 0.0);
        for (j, b) in points[..i].iter().copied().enumerate() {
            if !is_outside(b, circle) {
                continue;
            }
            circle = ((a + b) / 2.0, distance(a, b) / 2.0);
            for c in points[..j].iter().copied() {
                if is_outside(c, circle) {
                    circle = circle_through(a, b, c).unwrap_or(circle);
                }
            }
        }
    }
    Ok(Some(circle))
}

/// The centre and the radius of the circle through three points. `None` if they lie on a straight line.
pub(super) fn circle_through(a: Coord, b: Coord, c: Coord) -> Option<(Coord, f64)> {
    let (u, v) = (b - a, c - a);
    let (uu, vv) = (u.x * u.x + u.y * u.y, v.x * v.x + v.y * v.y);
    let offset =
        Coord::from((v.y * uu - u.y * vv, u.x * vv - v.x * uu)) / (2.0 * (u.x * v.y - u.y * v.x));
    let radius = offset.x.hypot(offset.y);
    radius.is_finite().then_some((a + offset, radius))
}
