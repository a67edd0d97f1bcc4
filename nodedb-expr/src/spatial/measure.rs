//! Area, length and centroid in the plane, and positions along a line.

use geo::{Area, Centroid, Coord, LineString};
use nodedb_types::geo::prepared::{Prepared, Role, distance};
use nodedb_types::geo::{Geometry, Kind, Shape, rings};
use nodedb_types::{Result, budget};

use super::{Parts, invalid};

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
        None => Ok(Geometry::empty(Kind::Point, geometry.srid())),
    }
}

fn line_of<'a>(geometry: &'a Geometry, function: &str) -> Result<&'a LineString> {
    match geometry.shape() {
        Shape::LineString(line) => Ok(line),
        _ => Err(invalid(format!(
            "the first argument of {function} must be a line"
        ))),
    }
}

/// The point at a fraction of the length of a line.
pub(crate) fn interpolated(geometry: &Geometry, fraction: f64) -> Result<Geometry> {
    let line = line_of(geometry, "ST_LineInterpolatePoint")?;
    if !(0.0..=1.0).contains(&fraction) {
        return Err(invalid("the fraction must be between 0 and 1"));
    }
    let mut rest = fraction * length(geometry)?;
    let mut found = line.0.last().copied();
    for step in budget::ticking(line.lines()).filter(|_| fraction < 1.0) {
        let length = distance(step.start, step.end);
        if rest < length {
            found = Some(step.start + step.delta() * (rest / length));
            break;
        }
        rest -= length;
    }
    match found {
        Some(c) => Geometry::point(c.x, c.y, geometry.srid()),
        None => Ok(Geometry::empty(Kind::Point, geometry.srid())),
    }
}

/// Finds the place on `line` that is nearest to `point`, and returns it as a fraction of the line's length. `None` if
/// either geometry is empty.
pub(crate) fn located(line: &Geometry, point: &Geometry) -> Result<Option<f64>> {
    line_of(line, "ST_LineLocatePoint")?;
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
