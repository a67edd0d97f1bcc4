//! Planar operations on large shapes, segment by segment, so that they can be interrupted.
//!
//! The library compares every segment of one shape with every segment of the other in a single call. Small
//! shapes are left to it.

use ::geo::{BoundingRect, CoordsIter, Distance, Euclidean, Intersects, Line, LinesIter, Rect};

use super::Shape;
use crate::budget;
use crate::failure::{Failure, Result};
use crate::limits::GEOMETRY_CROSSINGS_MAX;
use crate::sqlstate::SqlState;

/// Pairs of points up to which two shapes are compared in one call.
const PAIRS_MAX: usize = 1 << 16;
/// Memory and work of the library's graph for each segment and each crossing.
const NODE_BYTES: usize = 256;
const NODE_UNITS: usize = 32;

fn is_small(a: &Shape, b: &Shape) -> bool {
    let pairs = a.coords_count().saturating_mul(b.coords_count());
    budget::spend(pairs.min(PAIRS_MAX));
    pairs <= PAIRS_MAX
}

/// The segments of a shape. A point is a segment without length.
fn segments(shape: &Shape) -> Vec<Line> {
    budget::reserve(shape.coords_count() * size_of::<Line>());
    match shape {
        Shape::LineString(line) => line.lines_iter().collect(),
        Shape::MultiLineString(lines) => lines.lines_iter().collect(),
        Shape::Polygon(polygon) => polygon.lines_iter().collect(),
        Shape::MultiPolygon(polygons) => polygons.lines_iter().collect(),
        Shape::GeometryCollection(parts) => parts.iter().flat_map(segments).collect(),
        points => points.coords_iter().map(|c| Line::new(c, c)).collect(),
    }
}

/// The same as shapes, each paid for with one pass over `other`.
fn pieces(shape: &Shape, other: &Shape) -> impl Iterator<Item = Shape> {
    let units = other.coords_count();
    segments(shape).into_iter().map(move |segment| {
        budget::spend(units);
        match segment.start == segment.end {
            true => Shape::Point(segment.start.into()),
            false => Shape::Line(segment),
        }
    })
}

/// Shapes that meet have a common point on the outline of one of them.
pub(super) fn intersects(a: &Shape, b: &Shape) -> bool {
    if is_small(a, b) {
        return a.intersects(b);
    }
    let boxes = a.bounding_rect().zip(b.bounding_rect());
    let outline_meets = |a, b: &Shape| pieces(a, b).any(|piece| piece.intersects(b));
    boxes.is_some_and(|(a, b)| a.intersects(&b)) && (outline_meets(a, b) || outline_meets(b, a))
}

pub(super) fn distance(a: &Shape, b: &Shape) -> f64 {
    if is_small(a, b) {
        return Euclidean.distance(a, b);
    }
    if intersects(a, b) {
        return 0.0;
    }
    let distances = pieces(a, b).map(|piece| Euclidean.distance(&piece, b));
    distances.fold(f64::INFINITY, f64::min)
}

/// Charges the graph that relates two shapes. Fails with 54000 if their segments may cross too often.
pub(super) fn check_crossings(a: &Shape, b: &Shape) -> Result<()> {
    let all = [a, b].into_iter().flat_map(segments);
    let mut boxes: Vec<Rect> = all.map(|segment| segment.bounding_rect()).collect();
    boxes.sort_unstable_by(|a, b| a.min().x.total_cmp(&b.min().x));
    let mut pairs = 0;
    for (at, one) in boxes.iter().enumerate() {
        let later = &boxes[at + 1..];
        let near = &later[..later.partition_point(|other| other.min().x <= one.max().x)];
        budget::spend(1 + near.len() / 4);
        pairs += near.iter().filter(|other| one.intersects(*other)).count();
        if pairs > GEOMETRY_CROSSINGS_MAX {
            let message = "the geometries are too complex to be related";
            return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
        }
    }
    budget::reserve((boxes.len() + pairs) * NODE_BYTES);
    budget::spend((boxes.len() + pairs) * NODE_UNITS);
    Ok(())
}
