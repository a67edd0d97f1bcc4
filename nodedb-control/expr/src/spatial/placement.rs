//! Points that are placed in or among shapes: the centre of the largest inner circle, the median, and random points.

use std::collections::BinaryHeap;

use geo::Coord;
use nodedb_types::geo::prepared::{Location, Prepared};
use nodedb_types::geo::{Dimensions, Geometry, Kind, Shape};
use nodedb_types::limits::GEOMETRY_SEGMENTS_MAX;
use nodedb_types::{Failure, Result, budget};

use super::clip::too_complex;
use super::tree::{Path, Tree, Vertex};
use super::{invalid, measure, repair};

/// The error of the radius of an inscribed circle, as a share of the longer side of the shape's box.
const RADIUS_SHARE: f64 = 1e-3;
/// The work of locating one point, in the units of [`budget`].
const PROBE_UNITS: usize = 64;

fn is_area(geometry: &Geometry) -> bool {
    matches!(geometry.kind(), Kind::Polygon | Kind::MultiPolygon)
}

/// `ST_MaximumInscribedCircle`: its centre, the nearest point of the boundary, and its radius. `None` for an empty shape.
/// Square cells are divided while they may hold a better centre (Agafonkin's "polylabel", 2016).
pub(crate) fn inscribed_circle(geometry: &Geometry) -> Result<Option<(Coord, Coord, f64)>> {
    if geometry.is_empty() {
        return Ok(None);
    }
    if !is_area(geometry) {
        return Err(Failure::unsupported(
            "the largest circle among points or lines",
        ));
    }
    let area = Prepared::new(geometry)?;
    let rings = repair::linework(&Tree::of(geometry));
    let rings = Prepared::of_shape(&Shape::MultiLineString(rings.into_iter().collect()), 0)?;
    // The radius is negative outside.
    let circle = |c: Coord| -> Result<(Coord, Coord, f64)> {
        budget::spend(PROBE_UNITS);
        let point = Prepared::of_shape(&Shape::Point(c.into()), 0)?;
        let (radius, _, nearest) = point.nearest(&rings, f64::INFINITY).unwrap_or((0.0, c, c));
        let is_outside = area.locate(c) == Location::Exterior;
        Ok((c, nearest, if is_outside { -radius } else { radius }))
    };
    let [x0, y0, x1, y1] = *area.bounds();
    let size = (x1 - x0).max(y1 - y0);
    let first = Tree::of(&measure::point_on_surface(geometry)?);
    let start = first.vertices().next().map_or((x0, y0).into(), |v| v.xy());
    let mut best = circle(start)?;
    // The bits of the greatest radius that a cell may have, which is positive, and the cell's place in `cells`.
    let mut pending = BinaryHeap::from([(f64::INFINITY.to_bits(), 0)]);
    let mut cells = vec![(Coord::from(((x0 + x1) / 2.0, (y0 + y1) / 2.0)), size / 2.0)];
    while let Some((bound, at)) = pending.pop()
        && f64::from_bits(bound) > best.2 + size * RADIUS_SHARE
    {
        let (middle, half) = (cells[at].0, cells[at].1 / 2.0);
        for step in [(-half, -half), (-half, half), (half, -half), (half, half)] {
            let own = circle(middle + Coord::from(step))?;
            best = if own.2 > best.2 { own } else { best };
            let bound = own.2 + half * std::f64::consts::SQRT_2;
            if bound > 0.0 {
                pending.push((bound.to_bits(), cells.len()));
                cells.push((own.0, half));
            }
        }
    }
    Ok(Some(best))
}

/// `ST_GeneratePoints`: `count` points that are drawn evenly from polygons. `None` if there is none to draw.
pub(crate) fn random_points(
    geometry: &Geometry,
    count: i32,
    seed: u64,
) -> Result<Option<Geometry>> {
    if !is_area(geometry) {
        return Err(invalid("ST_GeneratePoints takes only polygons"));
    }
    if geometry.is_empty() || count <= 0 {
        return Ok(None);
    }
    if measure::area(geometry)? <= 0.0 {
        return Err(invalid("the polygon has no area"));
    }
    if count as usize > GEOMETRY_SEGMENTS_MAX {
        return Err(too_complex());
    }
    let area = Prepared::new(geometry)?;
    let [x0, y0, x1, y1] = *area.bounds();
    let share = |step: u64| {
        budget::spend(PROBE_UNITS);
        let bits = xxhash_rust::xxh3::xxh3_64_with_seed(&step.to_le_bytes(), seed);
        (bits >> 11) as f64 / (1u64 << 53) as f64
    };
    let drawn = (0..u64::MAX / 2).map(|step| Coord {
        x: x0 + (x1 - x0) * share(2 * step),
        y: y0 + (y1 - y0) * share(2 * step + 1),
    });
    let inside = drawn.filter(|c| area.locate(*c) == Location::Interior);
    let points = inside.take(count as usize).map(Vertex::flat);
    let points = Tree::collection(Kind::MultiPoint, points.map(Tree::point).collect());
    points.geometry(geometry.srid(), Dimensions::XY).map(Some)
}

/// `ST_GeometricMedian`: the point with the least sum of distances to the given points, which are weighted by their M.
/// It uses Weiszfeld's iteration, with Vardi and Zhang's step for an estimate that meets a point.
pub(crate) fn median(geometry: &Geometry) -> Result<Geometry> {
    const ROUNDS_MAX: usize = 10_000;
    if !matches!(geometry.kind(), Kind::Point | Kind::MultiPoint) {
        return Err(invalid("ST_GeometricMedian takes only points"));
    }
    let Dimensions { has_z, has_m } = geometry.dimensions();
    let weighted = |v: Vertex| Vertex {
        m: if has_m { v.m } else { 1.0 },
        ..v
    };
    let mut points: Path = Tree::of(geometry).vertices().map(weighted).collect();
    if points.iter().any(|point| point.m < 0.0) {
        return Err(invalid("the weights of points must not be negative"));
    }
    points.retain(|point| point.m > 0.0);
    if points.is_empty() {
        return Ok(Geometry::empty(Kind::Point, geometry.srid()));
    }
    let between = |a: &Vertex, b: &Vertex| a.distance(b).hypot(a.z - b.z);
    // The weighted mean, with the sum of the weights as its M.
    let mean = |weight: &dyn Fn(&Vertex) -> f64| {
        budget::ticking(&points).fold(Vertex::default(), |mean, point| match weight(point) {
            own if own > 0.0 => Vertex {
                m: mean.m + own,
                ..mean.towards(point, own / (mean.m + own))
            },
            _ => mean,
        })
    };
    let mut estimate = mean(&|point| point.m);
    let reach = points.iter().map(|point| between(point, &estimate));
    let tolerance = reach.fold(0.0, f64::max) * 1e-13;
    for _ in 0..ROUNDS_MAX {
        let is_met = |point: &Vertex| between(point, &estimate) <= tolerance;
        let met: f64 = points.iter().filter(|p| is_met(p)).map(|p| p.m).sum();
        let next = mean(&|point| {
            if is_met(point) {
                0.0
            } else {
                point.m / between(point, &estimate)
            }
        });
        let step = between(&next, &estimate);
        if step * next.m <= met || step <= tolerance {
            break;
        }
        estimate = estimate.towards(&next, 1.0 - met / (step * next.m));
    }
    let dimensions = Dimensions {
        has_z,
        has_m: false,
    };
    Tree::point(estimate).geometry(geometry.srid(), dimensions)
}
