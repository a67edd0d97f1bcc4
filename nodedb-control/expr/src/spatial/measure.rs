//! Area, length and centroid in the plane, a point inside of a shape, and the position of a point along a line.

use geo::{Area, Centroid, Coord};
use nodedb_types::geo::prepared::{Prepared, Role, distance};
use nodedb_types::geo::{Dimensions, Geometry, Kind, bounds, rings};
use nodedb_types::{Result, budget};

use super::tree::{Tree, Vertex};
use super::{Parts, linear};

fn path_length(points: &[Coord]) -> f64 {
    let pairs = budget::ticking(points.windows(2));
    pairs.fold(0.0, |sum, pair| sum + distance(pair[0], pair[1]))
}

pub(crate) fn area(geometry: &Geometry) -> Result<f64> {
    let polygons = Parts::measurable(geometry)?.polygons;
    let ring = |ring: &[Coord]| geo::Polygon::new(ring.to_vec().into(), Vec::new()).unsigned_area();
    let signed = |(at, points)| if at == 0 { ring(points) } else { -ring(points) };
    let all = polygons.iter().flat_map(|p| rings(p).enumerate());
    Ok(all.map(signed).fold(0.0, |sum, area| sum + area))
}

pub(crate) fn length(geometry: &Geometry) -> Result<f64> {
    let lines = Parts::measurable(geometry)?.lines;
    Ok(lines.iter().fold(0.0, |sum, l| sum + path_length(&l.0)))
}

pub(crate) fn perimeter(geometry: &Geometry) -> Result<f64> {
    let polygons = Parts::measurable(geometry)?.polygons;
    let all = polygons.iter().flat_map(rings);
    Ok(all.fold(0.0, |sum, ring| sum + path_length(ring)))
}

/// Returns the centre of mass of a geometry's highest-dimensional parts.
pub(crate) fn centroid(geometry: &Geometry) -> Result<Geometry> {
    match Parts::measurable(geometry)?.into_shape(1).centroid() {
        Some(c) => Geometry::point(c.x() + 0.0, c.y() + 0.0, geometry.srid()),
        None => Tree::empty(Kind::Point).like(geometry),
    }
}

/// `ST_PointOnSurface`: the middle of the widest stretch of the polygons on their scan lines. Without polygons, the vertex
/// that is nearest to the centroid; the ends of lines come last.
pub(crate) fn point_on_surface(geometry: &Geometry) -> Result<Geometry> {
    let centre = centroid(geometry)?;
    let (parts, srid) = (Tree::of(geometry).highest_leaves(), geometry.srid());
    let Some(centre) = centre.x()?.zip(centre.y()?).map(Coord::from) else {
        return Tree::empty(Kind::Point).like(geometry);
    };
    let polygons = parts.iter().filter(|part| part.kind == Kind::Polygon);
    let widest = polygons
        .map(inner_point)
        .reduce(|best, next| if next.0 > best.0 { next } else { best });
    if let Some((_, c)) = widest {
        return Geometry::point(c.x, c.y, srid);
    }
    let ranked = parts.iter().flat_map(|part| {
        let path = &part.paths[0];
        let rank = move |(at, v): (usize, &Vertex)| {
            (
                (at == 0 || at + 1 == path.len(), distance(v.xy(), centre)),
                *v,
            )
        };
        path.iter().enumerate().map(rank)
    });
    let nearest =
        budget::ticking(ranked).reduce(|best, next| if next.0 < best.0 { next } else { best });
    let point = nearest.map_or_else(
        || Tree::empty(Kind::Point),
        |(_, vertex)| Tree::point(vertex),
    );
    point.geometry(
        srid,
        Dimensions {
            has_m: false,
            ..geometry.dimensions()
        },
    )
}

/// Returns the width and the middle of the widest stretch of a polygon on its scan line. That is a horizontal line near the
/// polygon's middle that passes no vertex. The polygon must not be empty.
pub(crate) fn inner_point(polygon: &Tree) -> (f64, Coord) {
    let [_, mut below, _, mut above] = bounds::around(polygon.paths[0].iter().map(Vertex::xy));
    let middle = (below + above) / 2.0;
    for Vertex { y, .. } in polygon.vertices() {
        if y <= middle {
            below = below.max(y);
        } else {
            above = above.min(y);
        }
    }
    let y = (below + above) / 2.0;
    let edges = polygon.paths.iter().flat_map(|ring| ring.windows(2));
    let mut crossings: Vec<f64> = edges
        .filter(|edge| (edge[0].y > y) != (edge[1].y > y))
        .map(|edge| {
            edge[0]
                .towards(&edge[1], (y - edge[0].y) / (edge[1].y - edge[0].y))
                .x
        })
        .collect();
    crossings.sort_unstable_by(f64::total_cmp);
    let stretches = crossings
        .as_chunks()
        .0
        .iter()
        .map(|[a, b]| (b - a, Coord::from(((a + b) / 2.0, y))));
    stretches.fold((0.0, polygon.paths[0][0].xy()), |best, next| {
        if next.0 > best.0 { next } else { best }
    })
}

/// Finds the place on `line` that is nearest to `point`, and returns it as a fraction of the line's length. `None` if
/// either geometry is empty.
pub(crate) fn located(line: &Geometry, point: &Geometry) -> Result<Option<f64>> {
    linear::path_of(line, "ST_LineLocatePoint")?;
    line.check_srid(point)?;
    let Some(c) = point.x()?.zip(point.y()?).map(Coord::from) else {
        return Ok(None);
    };
    let (mut passed, mut best) = (0.0, None);
    for s in budget::ticking(Prepared::new(line)?.segments()) {
        let (apart, foot) = s.nearest(c);
        if best.is_none_or(|(least, _)| apart < least) {
            best = Some((apart, passed + distance(s.a, foot)));
        }
        if s.role == Role::Line {
            passed += distance(s.a, s.b);
        }
    }
    let share = |along: f64| if passed > 0.0 { along / passed } else { 0.0 };
    Ok(best.map(|(_, along)| share(along).min(1.0)))
}
