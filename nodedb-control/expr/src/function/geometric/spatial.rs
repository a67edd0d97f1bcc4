//! PostGIS's casts between `geometry` and a `point`, `box`, `path` or `polygon`.

use geo::Coord;
use nodedb_types::datatype::table::geometric::{
    BOX, PATH, POINT, POLYGON, Path, Point, Rectangle, Shape,
};
use nodedb_types::geo::{Dimensions, Geometry, Kind, bbox};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::operation::points;
use crate::function::{Function, GEOMETRY, row, wrong_arguments};
use crate::spatial::tree::{Tree, Vertex};

/// The result has no SRID. A closed path becomes a line that is not closed, as in PostGIS.
pub(in crate::function) fn to_geometry(values: &[Value]) -> Result<Value> {
    let vertex = |p: &Point| Vertex::flat(Coord { x: p.x, y: p.y });
    let tree = match Shape::of(&values[0])? {
        Shape::Point(point) => Tree::point(vertex(&point)),
        Shape::Polygon(mut ring) => {
            if ring.last() != ring.first() {
                ring.push(ring[0]);
            }
            Tree::polygon(vec![ring.iter().map(vertex).collect()])
        }
        path => Tree::line(points(&path)?.iter().map(vertex).collect()),
    };
    Ok(Value::Geometry(tree.geometry(0, Dimensions::XY)?.to_ewkb()))
}

/// Returns NULL for an empty geometry. A polygon loses its holes.
fn from_geometry(values: &[Value], kind: Kind, to: DataType) -> Result<Value> {
    let [Value::Geometry(ewkb)] = values else {
        return Err(wrong_arguments(values));
    };
    let geometry = Geometry::from_ewkb(ewkb)?;
    if geometry.kind() != kind {
        let message = format!("this kind of geometry cannot be converted to {}", to.name());
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    let outer = Tree::of(&geometry).paths.into_iter().take(1).flatten();
    let points: Vec<Point> = outer.map(|at| Point::new(at.x, at.y)).collect();
    let is_closed = false;
    Ok(match (points.first().copied(), to) {
        (None, _) => Value::Null,
        (Some(point), POINT) => Shape::Point(point).into(),
        (_, PATH) => Shape::Path(Path { points, is_closed }).into(),
        _ => Shape::Polygon(points).into(),
    })
}

/// Returns NULL for an empty geometry.
fn bounding_box(values: &[Value]) -> Result<Value> {
    let [Value::Geometry(ewkb)] = values else {
        return Err(wrong_arguments(values));
    };
    Ok(bbox(ewkb).map_or(Value::Null, |[x0, y0, x1, y1]| {
        Shape::Box(Rectangle::between(Point::new(x0, y0), Point::new(x1, y1))).into()
    }))
}

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    row("box", &[GEOMETRY], BOX, bounding_box, "the bounding box"),
    row("point", &[GEOMETRY], POINT, |v| from_geometry(v, Kind::Point, POINT), "the same point"),
    row("path", &[GEOMETRY], PATH, |v| from_geometry(v, Kind::LineString, PATH), "the open path with the points of a line"),
    row("polygon", &[GEOMETRY], POLYGON, |v| from_geometry(v, Kind::Polygon, POLYGON), "the outer ring of a polygon"),
];
