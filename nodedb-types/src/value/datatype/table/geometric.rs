//! PostgreSQL's geometric types: `point`, `line`, `lseg`, `box`, `path`, `polygon` and `circle`.
//!
//! They are not the spatial type `geometry`: they have no SRID, and their coordinates may be infinite or NaN. A value is
//! stored in PostgreSQL's binary format, whose numbers are big-endian.
//!
//! | type | bytes |
//! |---|---|
//! | `point` | x and y, as `float8` |
//! | `line` | a, b and c of the equation ax + by + c = 0 |
//! | `lseg` | both ends |
//! | `box` | the upper right corner, then the lower left one |
//! | `circle` | the centre and the radius |
//! | `polygon` | the number of points in 4 bytes, and the points |
//! | `path` | 1 if it is closed, else 0; then as `polygon` |

pub mod arithmetic;
mod text;

use arithmetic::{div, exact_order, is_near, is_zero, mul, sub};

use super::{Comparison, TypeDefinition, array, bad_binary};
use crate::budget;
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

pub(crate) use text::write;

const fn of_oid(oid: u32) -> DataType {
    DataType::Logical(LogicalType::of_bytes(oid))
}

pub const POINT: DataType = of_oid(600);
pub const LSEG: DataType = of_oid(601);
pub const PATH: DataType = of_oid(602);
pub const BOX: DataType = of_oid(603);
pub const POLYGON: DataType = of_oid(604);
pub const LINE: DataType = of_oid(628);
pub const CIRCLE: DataType = of_oid(718);

pub fn is_geometric(of: DataType) -> bool {
    matches!(of, POINT | LSEG | PATH | BOX | POLYGON | LINE | CIRCLE)
}

macro_rules! definition {
    ($of:ident, $oid:literal, $name:literal, $array:literal, $length:literal, $casts:expr, $summary:literal) => {
        TypeDefinition {
            summary: $summary,
            array: array($array, concat!($name, "[]"), concat!("_", $name)),
            length: $length,
            category: "G",
            comparison: Comparison::None,
            methods: Some(&Methods {
                input: |text| text::parse($of, text).map(|shape| shape.datum()),
                output: |datum, out| {
                    let shape = Shape::decode($of, datum.bytes()).expect("a stored shape is valid");
                    write(&shape, out, crate::text::format_float8);
                },
                receive: |bytes| receive($of, bytes),
                send: |datum| datum.bytes().to_vec(),
                casts: $casts,
            }),
            ..TypeDefinition::new($of, $oid, $name)
        }
    };
}

#[rustfmt::skip]
pub(super) static DEFINITIONS: [TypeDefinition; 7] = [
    definition!(POINT, 600, "point", 1017, 16, &[cast(POINT, BOX)], "a point in the plane"),
    definition!(LINE, 628, "line", 629, 24, &[], "an infinite line"),
    definition!(LSEG, 601, "lseg", 1018, 32, &[], "a line segment"),
    definition!(BOX, 603, "box", 1020, 32, &[cast(BOX, POLYGON)], "a rectangle whose sides are parallel to the axes"),
    definition!(PATH, 602, "path", 1019, -1, &[cast(PATH, POLYGON)], "an open or closed sequence of points"),
    definition!(POLYGON, 604, "polygon", 1027, -1, &[cast(POLYGON, PATH)], "the area inside a closed sequence of points"),
    definition!(CIRCLE, 718, "circle", 719, 24, &[], "a centre and a radius"),
];

const fn cast(from: DataType, to: DataType) -> Cast {
    Cast {
        from,
        to,
        is_implicit: false,
        convert: assigned,
    }
}

/// The casts that apply on assignment. Each type has at most one.
fn assigned(value: &Value) -> Result<Value> {
    let shape = match Shape::of(value)? {
        Shape::Point(point) => Shape::Box(Rectangle::between(point, point)),
        Shape::Box(own) => Shape::Polygon(own.corners().to_vec()),
        Shape::Path(path) if path.is_closed => Shape::Polygon(path.points),
        Shape::Path(_) => {
            let message = "open path cannot be converted to polygon";
            return Err(Failure::new(SqlState::InvalidParameterValue, message));
        }
        Shape::Polygon(points) => Shape::Path(Path {
            points,
            is_closed: true,
        }),
        _ => return Err(Cast::wrong_value(value)),
    };
    Ok(shape.into())
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Point {
    pub x: f64,
    pub y: f64,
}

impl Point {
    pub const fn new(x: f64, y: f64) -> Point {
        Point { x, y }
    }

    /// Whether the points are equal within the tolerance. With a NaN they must be exactly equal.
    pub fn is_same(self, other: Point) -> bool {
        if [self.x, self.y, other.x, other.y]
            .iter()
            .any(|c| c.is_nan())
        {
            return exact_order(self.x, other.x).is_eq() && exact_order(self.y, other.y).is_eq();
        }
        is_near(self.x, other.x) && is_near(self.y, other.y)
    }

    /// The slope of the line through both points. It is infinite for a vertical line.
    pub fn slope(self, other: Point) -> Result<f64> {
        if is_near(self.x, other.x) {
            Ok(f64::INFINITY)
        } else if is_near(self.y, other.y) {
            Ok(0.0)
        } else {
            div(sub(self.y, other.y)?, sub(self.x, other.x)?)
        }
    }
}

/// The points with ax + by + c = 0.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Line {
    pub a: f64,
    pub b: f64,
    pub c: f64,
}

impl Line {
    pub fn with_slope(point: Point, slope: f64) -> Result<Line> {
        let (a, b, c) = if slope.is_infinite() {
            (-1.0, 0.0, point.x)
        } else if slope == 0.0 {
            (0.0, -1.0, point.y)
        } else {
            // Adding zero turns -0 into 0.
            (slope, -1.0, sub(point.y, mul(slope, point.x)?)? + 0.0)
        };
        Ok(Line { a, b, c })
    }

    /// The line through two points. Fails with `code` if they are the same.
    pub fn through(p: Point, q: Point, code: SqlState) -> Result<Line> {
        if p.is_same(q) {
            let message = "invalid line specification: must be two distinct points";
            return Err(Failure::new(code, message));
        }
        Line::with_slope(p, p.slope(q)?)
    }

    fn checked(self, code: SqlState) -> Result<Line> {
        if is_zero(self.a) && is_zero(self.b) {
            let message = "invalid line specification: A and B cannot both be zero";
            return Err(Failure::new(code, message));
        }
        Ok(self)
    }
}

/// A `box`. NaN counts as greater than every number.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Rectangle {
    pub high: Point,
    pub low: Point,
}

impl Rectangle {
    /// The box with these opposite corners.
    pub fn between(p: Point, q: Point) -> Rectangle {
        let sorted = |a, b| {
            if exact_order(a, b).is_lt() {
                (b, a)
            } else {
                (a, b)
            }
        };
        let (x, y) = (sorted(p.x, q.x), sorted(p.y, q.y));
        let (high, low) = (Point::new(x.0, y.0), Point::new(x.1, y.1));
        Rectangle { high, low }
    }

    /// The smallest box that contains the points. There must be at least one.
    pub fn around(points: &[Point]) -> Rectangle {
        let (mut high, mut low) = (points[0], points[0]);
        for point in budget::ticking(points) {
            high = Rectangle::between(high, *point).high;
            low = Rectangle::between(*point, low).low;
        }
        Rectangle { high, low }
    }

    /// The corners, clockwise from the lower left one.
    pub fn corners(self) -> [Point; 4] {
        let Rectangle { high, low } = self;
        [
            low,
            Point::new(low.x, high.y),
            high,
            Point::new(high.x, low.y),
        ]
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Circle {
    pub center: Point,
    pub radius: f64,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Path {
    pub points: Vec<Point>,
    pub is_closed: bool,
}

/// A value of a geometric type. A path or a polygon has at least one point.
#[derive(Clone, PartialEq, Debug)]
pub enum Shape {
    Point(Point),
    Line(Line),
    Segment([Point; 2]),
    Box(Rectangle),
    Path(Path),
    Polygon(Vec<Point>),
    Circle(Circle),
}

impl Shape {
    /// Fails with XX000 for a value of another type.
    pub fn of(value: &Value) -> Result<Shape> {
        let shape = match value {
            Value::Logical(own) if is_geometric(own.data_type()) => {
                Shape::decode(own.data_type(), own.datum().bytes())
            }
            _ => None,
        };
        shape.ok_or_else(|| Cast::wrong_value(value))
    }

    pub fn data_type(&self) -> DataType {
        match self {
            Shape::Point(_) => POINT,
            Shape::Line(_) => LINE,
            Shape::Segment(_) => LSEG,
            Shape::Box(_) => BOX,
            Shape::Path(_) => PATH,
            Shape::Polygon(_) => POLYGON,
            Shape::Circle(_) => CIRCLE,
        }
    }

    fn decode(of: DataType, bytes: &[u8]) -> Option<Shape> {
        budget::scan(bytes.len());
        let number = |at: usize| Some(f64::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let point = |at: usize| Some(Point::new(number(at)?, number(at + 8)?));
        let points = |at: usize| -> Option<Vec<Point>> {
            let count = u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?) as usize;
            let fits = count > 0 && count.checked_mul(16)? == bytes.len() - at - 4;
            fits.then(|| (0..count).map(|n| point(at + 4 + 16 * n)).collect())?
        };
        Some(match (of, bytes.len()) {
            (POINT, 16) => Shape::Point(point(0)?),
            (LINE, 24) => Shape::Line(Line {
                a: number(0)?,
                b: number(8)?,
                c: number(16)?,
            }),
            (LSEG, 32) => Shape::Segment([point(0)?, point(16)?]),
            (BOX, 32) => Shape::Box(Rectangle {
                high: point(0)?,
                low: point(16)?,
            }),
            (CIRCLE, 24) => Shape::Circle(Circle {
                center: point(0)?,
                radius: number(16)?,
            }),
            (PATH, _) => Shape::Path(Path {
                points: points(1)?,
                is_closed: bytes[0] != 0,
            }),
            (POLYGON, _) => Shape::Polygon(points(0)?),
            _ => return None,
        })
    }

    fn datum(&self) -> Datum {
        let numbers =
            |all: &[f64]| -> Vec<u8> { all.iter().flat_map(|n| n.to_be_bytes()).collect() };
        let counted = |mut bytes: Vec<u8>, points: &[Point]| {
            bytes.extend((points.len() as u32).to_be_bytes());
            let coordinates = budget::ticking(points).flat_map(|p| [p.x, p.y]);
            bytes.extend(coordinates.flat_map(f64::to_be_bytes));
            bytes
        };
        let bytes = match self {
            Shape::Point(p) => numbers(&[p.x, p.y]),
            Shape::Line(own) => numbers(&[own.a, own.b, own.c]),
            Shape::Segment([p, q]) | Shape::Box(Rectangle { high: p, low: q }) => {
                numbers(&[p.x, p.y, q.x, q.y])
            }
            Shape::Circle(own) => numbers(&[own.center.x, own.center.y, own.radius]),
            Shape::Path(path) => counted(vec![path.is_closed.into()], &path.points),
            Shape::Polygon(points) => counted(Vec::new(), points),
        };
        Datum::Bytes(bytes.into())
    }
}

impl From<Shape> for Value {
    fn from(shape: Shape) -> Value {
        match shape.data_type() {
            DataType::Logical(of) => of.value(shape.datum()),
            _ => unreachable!("the geometric types are logical types"),
        }
    }
}

fn receive(of: DataType, bytes: &[u8]) -> Result<Datum> {
    let shape = match Shape::decode(of, bytes) {
        Some(Shape::Box(own)) => Shape::Box(Rectangle::between(own.high, own.low)),
        Some(Shape::Line(line)) => {
            Shape::Line(line.checked(SqlState::InvalidBinaryRepresentation)?)
        }
        Some(Shape::Circle(own)) if own.radius < 0.0 => return Err(bad_binary("circle")),
        Some(shape) => shape,
        None => return Err(bad_binary(of.definition().name)),
    };
    Ok(shape.datum())
}
