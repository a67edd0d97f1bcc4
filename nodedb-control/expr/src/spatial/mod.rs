//! Operations on shapes, behind the SQL functions of `function/spatial/`.
//!
//! What indexes need too (locating points, relations, distances) is in [`nodedb_types::geo`]. Every loop here counts
//! its work, so a core offloads it and a statement can be cancelled. The one step that cannot be interrupted is the
//! overlay of polygons, whose size [`clip`] limits.

pub(crate) mod buffer;
mod clip;
pub mod cluster;
pub(crate) mod combine;
pub(crate) mod distance;
pub(crate) mod edit;
pub(crate) mod elevation;
pub(crate) mod faces;
pub(crate) mod geodesic;
pub(crate) mod geohash;
pub(crate) mod linear;
pub(crate) mod markup;
pub(crate) mod markup_input;
pub(crate) mod measure;
pub(crate) mod normal_form;
pub(crate) mod outline;
pub(crate) mod overlay;
pub(crate) mod placement;
pub mod predicate;
pub(crate) mod projection;
pub mod reference_system;
pub(crate) mod repair;
pub(crate) mod simplify;
pub(crate) mod tree;
pub(crate) mod triangulation;
pub(crate) mod validity;
pub mod vector_tile;

use geo::{Coord, CoordsIter, GeometryCollection, LineString, MapCoords, Point, Polygon};
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::prepared::check_range;
use nodedb_types::geo::{Geometry, Kind, Shape, is_empty};
use nodedb_types::{Failure, Result, SqlState, budget};

pub(crate) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// The vertices of a shape. An empty point has none.
pub(crate) fn vertices(shape: &Shape) -> impl Iterator<Item = Coord> {
    budget::ticking(shape.coords_iter()).filter(|c| !c.x.is_nan())
}

/// Returns the bounding box of a geometry, or `None` if it is empty.
pub(crate) fn bounds_of(geometry: &Geometry) -> Option<Bounds> {
    (!geometry.is_empty()).then(|| bounds::around(vertices(geometry.shape())))
}

/// Returns a copy of the shape with `to` applied to every vertex.
pub(crate) fn mapped(shape: &Shape, to: impl Fn(Coord) -> Result<Coord>) -> Result<Shape> {
    shape.try_map_coords(|c| {
        budget::tick();
        if c.x.is_nan() {
            return Ok(c);
        }
        let moved = to(c)?;
        if moved.x.is_finite() && moved.y.is_finite() {
            Ok(moved)
        } else {
            Err(invalid("coordinates must be finite"))
        }
    })
}

/// Returns the highest dimension among a shape's parts: 0 for points, 1 for lines, 2 for polygons. Empty parts count.
pub(crate) fn dimension(shape: &Shape) -> i32 {
    match shape {
        Shape::LineString(_) | Shape::MultiLineString(_) => 1,
        Shape::Polygon(_) | Shape::MultiPolygon(_) => 2,
        Shape::GeometryCollection(parts) => parts.iter().map(dimension).max().unwrap_or(0),
        _ => 0,
    }
}

/// Returns the direct members of a geometry collection or multi-geometry. Any other shape is returned as the only member.
pub(crate) fn members(shape: Shape) -> Vec<Shape> {
    match shape {
        Shape::MultiPoint(all) => all.into_iter().map(Shape::Point).collect(),
        Shape::MultiLineString(all) => all.into_iter().map(Shape::LineString).collect(),
        Shape::MultiPolygon(all) => all.into_iter().map(Shape::Polygon).collect(),
        Shape::GeometryCollection(all) => all.0,
        single => vec![single],
    }
}

pub(crate) fn is_single(shape: &Shape) -> bool {
    Kind::of(shape) <= Kind::Polygon
}

/// The non-empty parts of a shape, sorted into points, lines and polygons.
#[derive(Default, Clone)]
pub(crate) struct Parts {
    pub points: Vec<Point>,
    pub lines: Vec<LineString>,
    pub polygons: Vec<Polygon>,
}

impl Parts {
    pub(crate) fn of(shape: &Shape) -> Parts {
        let mut parts = Parts::default();
        parts.add(shape.clone());
        parts
    }

    /// Splits a geometry into its non-empty parts. Fails with 22003 for coordinates that are too large to compute with.
    pub(crate) fn measurable(geometry: &Geometry) -> Result<Parts> {
        check_range(&bounds::around(vertices(geometry.shape())))?;
        Ok(Parts::of(geometry.shape()))
    }

    pub(crate) fn add(&mut self, shape: Shape) {
        budget::tick();
        match shape {
            _ if is_empty(&shape) => {}
            Shape::Point(point) => self.points.push(point),
            Shape::LineString(line) => self.lines.push(line),
            Shape::Polygon(polygon) => self.polygons.push(polygon),
            several => members(several).into_iter().for_each(|one| self.add(one)),
        }
    }

    /// Combines the parts into the simplest shape that holds them all. Without parts, returns an empty shape of the given
    /// dimension.
    pub(crate) fn into_shape(self, dimension: i32) -> Shape {
        let all: Vec<Shape> = (self.polygons.into_iter().map(Shape::Polygon))
            .chain(self.lines.into_iter().map(Shape::LineString))
            .chain(self.points.into_iter().map(Shape::Point))
            .collect();
        match <[Shape; 1]>::try_from(all) {
            Ok([only]) => only,
            Err(all) if all.is_empty() => {
                Geometry::empty(Kind::ALL[dimension as usize], 0).into_shape()
            }
            Err(all) => collected(all),
        }
    }
}

/// Collects shapes into a multi-geometry if all are single shapes of the same kind, and otherwise into a geometry
/// collection.
pub(crate) fn collected(all: Vec<Shape>) -> Shape {
    let kind = all.first().map(Kind::of);
    let is_uniform = all.iter().all(|one| Some(Kind::of(one)) == kind);
    let all = all.into_iter();
    match kind.filter(|_| is_uniform) {
        Some(Kind::Point) => Shape::MultiPoint(all.flat_map(Point::try_from).collect()),
        Some(Kind::LineString) => {
            Shape::MultiLineString(all.flat_map(LineString::try_from).collect())
        }
        Some(Kind::Polygon) => Shape::MultiPolygon(all.flat_map(Polygon::try_from).collect()),
        _ => Shape::GeometryCollection(GeometryCollection(all.collect())),
    }
}
