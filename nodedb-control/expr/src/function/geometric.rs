//! Operators and functions of the geometric types: `point`, `line`, `lseg`, `box`, `path`, `polygon` and `circle`.
//!
//! Their comparisons are functions too, because they have a tolerance, and most compare a size. A function with one
//! argument that has the name of a type is the cast to that type.

mod linear;
mod operation;
mod polygon;
pub(super) mod spatial;

use nodedb_types::datatype::table::geometric::arithmetic::{is_at_most, is_less, mul};
use nodedb_types::datatype::table::geometric::{
    BOX, CIRCLE, Circle, LINE, LSEG, Line, PATH, POINT, POLYGON, Path, Point, Rectangle, Shape,
};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::record::internal;
use super::{Argument, FLOAT8, Function, INT4, arguments, row};
use operation::Side::{Bottom, Left, Right, Top};
use operation::{
    MINUS, OVER, PLUS, TIMES, area, before, bounding_box, circle, closest, contains, differ,
    distance, equal, height, intersection, is_closed, is_horizontal, is_vertical, joined, length,
    meet, not_after, parallel, perpendicular, point, points, rectangle, same, segment, size, width,
};

const B: DataType = DataType::Bool;
const F: DataType = DataType::Float8;
const I: DataType = DataType::Int4;

/// The number of corners of `polygon(circle)`.
const DEFAULT_CORNERS: i32 = 12;

fn one<T: Into<Value>>(values: &[Value], compute: fn(&Shape) -> Result<T>) -> Result<Value> {
    compute(&Shape::of(&values[0])?).map(Into::into)
}

fn two<T: Into<Value>>(
    values: &[Value],
    compute: fn(&Shape, &Shape) -> Result<T>,
) -> Result<Value> {
    compute(&Shape::of(&values[0])?, &Shape::of(&values[1])?).map(Into::into)
}

/// `IS NOT DISTINCT FROM` between two shapes of a type that has `=`.
pub static NOT_DISTINCT: Function = internal(
    "not_distinct",
    &[Argument::Any, Argument::Any],
    |values, _| match values {
        [Value::Null, other] | [other, Value::Null] => Ok(Value::Bool(other.is_null())),
        _ => two(values, equal),
    },
)
.sees_null();

fn path(shape: &Shape, is_closed: bool) -> Result<Shape> {
    let points = points(shape)?.to_vec();
    Ok(Shape::Path(Path { points, is_closed }))
}

fn inscribed(corners: i32, shape: &Shape) -> Result<Shape> {
    polygon::inscribed(corners, circle(shape)?).map(Shape::Polygon)
}

fn diagonal(shape: &Shape) -> Result<Shape> {
    rectangle(shape).map(|own| Shape::Segment([own.high, own.low]))
}

/// PostgreSQL takes a negative radius here, but cannot read the circle's text again (C1).
fn new_circle(values: &[Value]) -> Result<Value> {
    arguments!(values, center, Value::Float8(radius) => {
        if *radius < 0.0 {
            return Err(Failure::new(SqlState::InvalidParameterValue, "the radius of a circle must not be negative"));
        }
        Ok(Shape::Circle(Circle { center: point(&Shape::of(center)?)?, radius: *radius }).into())
    })
}

/// The numbers of a `point` or a `line`, or the points of an `lseg` or a `box`, which subscripts count from 0.
fn parts(value: &Value) -> Result<Vec<Value>> {
    Ok(match Shape::of(value)? {
        Shape::Point(p) => vec![p.x.into(), p.y.into()],
        Shape::Line(line) => vec![line.a.into(), line.b.into(), line.c.into()],
        Shape::Segment([p, q]) | Shape::Box(Rectangle { high: p, low: q }) => {
            vec![Shape::Point(p).into(), Shape::Point(q).into()]
        }
        _ => Vec::new(),
    })
}

/// The type of `value[n]`. `None` unless `of` is a geometric type with subscripts.
pub fn part_type(of: DataType) -> Option<DataType> {
    match of {
        POINT | LINE => Some(F),
        LSEG | BOX => Some(POINT),
        _ => None,
    }
}

/// `value[n]`.
pub static PART: Function =
    super::record::internal("geometric_part", &[Argument::Any, INT4], |values, _| {
        arguments!(values, whole, Value::Int4(at) => {
            Ok(parts(whole)?.into_iter().nth(*at as usize).unwrap_or(Value::Null))
        })
    });

/// `SET column[n] = part`. Its arguments are the column, the part and the subscript. A NULL changes nothing.
pub static WITH_PART: Function = super::record::internal(
    "with_geometric_part",
    &[Argument::Any, Argument::Any, INT4],
    with_part,
)
.sees_null();

/// Computes [`WITH_PART`] for a value of the type `of`.
pub fn with_part(values: &[Value], of: &DataType) -> Result<Value> {
    let (whole, part, at) = match values {
        [_, _, Value::Null] => {
            return Err(Failure::new(
                SqlState::NullValueNotAllowed,
                "array subscript in assignment must not be null",
            ));
        }
        [whole, part, Value::Int4(at)] if !whole.is_null() && !part.is_null() => {
            (whole, part, *at as usize)
        }
        _ => return Ok(values[0].clone()),
    };
    let mut parts = parts(whole)?;
    let out_of_range = || {
        Failure::new(
            SqlState::ArraySubscriptError,
            "array subscript out of range",
        )
    };
    *parts.get_mut(at).ok_or_else(out_of_range)? = part.clone();
    let mut bytes = Vec::new();
    for part in parts {
        match part {
            Value::Float8(number) => bytes.extend(number.to_be_bytes()),
            Value::Logical(point) => bytes.extend(point.send()),
            _ => return Err(super::wrong_arguments(values)),
        }
    }
    // The binary input sorts the corners of a box, and checks a line.
    match of {
        DataType::Logical(of) => of.receive(&bytes),
        _ => Err(super::wrong_arguments(values)),
    }
}

/// Each entry defines the overloads of one name: `name [operands > result, …] caller(computation) summary;`.
macro_rules! overloads {
    ($($name:literal [$($($operand:ident)+ > $returns:ident),+] $caller:ident($compute:expr) $summary:literal;)*) => {
        &[$($(row($name, &[$(Argument::Is($operand)),+], $returns, |v| $caller(v, $compute), $summary),)+)*]
    };
}

#[rustfmt::skip]
pub(super) static OVERLOADS: &[Function] = overloads! {
    "+" [POINT POINT > POINT, BOX POINT > BOX, PATH POINT > PATH, CIRCLE POINT > CIRCLE] two(|a, b| PLUS.apply(a, b)) "moved by a point";
    "+" [PATH PATH > PATH] two(joined) "two open paths joined";
    "-" [POINT POINT > POINT, BOX POINT > BOX, PATH POINT > PATH, CIRCLE POINT > CIRCLE] two(|a, b| MINUS.apply(a, b)) "moved back by a point";
    "*" [POINT POINT > POINT, BOX POINT > BOX, PATH POINT > PATH, CIRCLE POINT > CIRCLE] two(|a, b| TIMES.apply(a, b)) "multiplied by a point as a complex number";
    "/" [POINT POINT > POINT, BOX POINT > BOX, PATH POINT > PATH, CIRCLE POINT > CIRCLE] two(|a, b| OVER.apply(a, b)) "divided by a point as a complex number";
    "@-@" [LSEG > F, PATH > F] one(length) "the length";
    "@@" [LSEG > POINT, BOX > POINT, POLYGON > POINT, CIRCLE > POINT] one(|a| point(a).map(Shape::Point)) "the centre";
    "#" [PATH > I, POLYGON > I] one(|a| Ok(points(a)?.len() as i32)) "the number of points";
    "#" [LSEG LSEG > POINT, LINE LINE > POINT, BOX BOX > BOX] two(intersection) "the intersection, or NULL";
    "##" [POINT LSEG > POINT, POINT BOX > POINT, POINT LINE > POINT, LSEG LSEG > POINT, LSEG BOX > POINT, LINE LSEG > POINT]
        two(closest) "the point of the second that is nearest to the first";
    "<->" [POINT POINT > F, POINT LSEG > F, POINT LINE > F, POINT BOX > F, POINT PATH > F, POINT POLYGON > F, POINT CIRCLE > F,
        LSEG POINT > F, LSEG LSEG > F, LSEG LINE > F, LSEG BOX > F, LINE POINT > F, LINE LSEG > F, LINE LINE > F, BOX POINT > F,
        BOX LSEG > F, PATH POINT > F, PATH PATH > F, POLYGON POINT > F, POLYGON POLYGON > F, POLYGON CIRCLE > F,
        CIRCLE POINT > F, CIRCLE POLYGON > F, CIRCLE CIRCLE > F] two(distance) "the distance";
    "<->" [BOX BOX > F] two(distance) "the distance of the centres";
    "@>" [BOX POINT > B, BOX BOX > B, PATH POINT > B, POLYGON POINT > B, POLYGON POLYGON > B, CIRCLE POINT > B, CIRCLE CIRCLE > B]
        two(contains) "contains";
    "<@" [POINT LSEG > B, POINT LINE > B, POINT BOX > B, POINT PATH > B, POINT POLYGON > B, POINT CIRCLE > B, LSEG LINE > B,
        LSEG BOX > B, BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| contains(b, a)) "is in or on";
    "&&" [BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(meet) "overlaps";
    "?#" [LSEG LSEG > B, LSEG LINE > B, LSEG BOX > B, LINE LINE > B, LINE BOX > B, BOX BOX > B, PATH PATH > B] two(meet) "intersects";
    "~=" [POINT POINT > B, BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(same) "is the same shape";
    "<<" [POINT POINT > B, BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| before(a, Right, b, Left)) "is strictly left of";
    ">>" [POINT POINT > B, BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| before(b, Right, a, Left)) "is strictly right of";
    "<<|" [POINT POINT > B, BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| before(a, Top, b, Bottom)) "is strictly below";
    "|>>" [POINT POINT > B, BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| before(b, Top, a, Bottom)) "is strictly above";
    "&<" [BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| not_after(a, Right, b, Right)) "does not extend to the right of";
    "&>" [BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| not_after(b, Left, a, Left)) "does not extend to the left of";
    "&<|" [BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| not_after(a, Top, b, Top)) "does not extend above";
    "|&>" [BOX BOX > B, POLYGON POLYGON > B, CIRCLE CIRCLE > B] two(|a, b| not_after(b, Bottom, a, Bottom)) "does not extend below";
    "<^" [POINT POINT > B] two(|a, b| before(a, Top, b, Bottom)) "is strictly below";
    ">^" [POINT POINT > B] two(|a, b| before(b, Top, a, Bottom)) "is strictly above";
    "<^" [BOX BOX > B] two(|a, b| not_after(a, Top, b, Bottom)) "is below, and may touch";
    ">^" [BOX BOX > B] two(|a, b| not_after(b, Top, a, Bottom)) "is above, and may touch";
    "?-" [LSEG > B, LINE > B] one(is_horizontal) "is horizontal";
    "?|" [LSEG > B, LINE > B] one(is_vertical) "is vertical";
    "?-" [POINT POINT > B] two(|a, b| is_horizontal(&segment(a, b)?)) "have the same y";
    "?|" [POINT POINT > B] two(|a, b| is_vertical(&segment(a, b)?)) "have the same x";
    "?-|" [LSEG LSEG > B, LINE LINE > B] two(perpendicular) "are perpendicular";
    "?||" [LSEG LSEG > B, LINE LINE > B] two(parallel) "are parallel";
    "=" [LSEG LSEG > B, LINE LINE > B] two(equal) "is the same shape";
    "=" [BOX BOX > B, CIRCLE CIRCLE > B, PATH PATH > B] two(equal) "has the same area, or as many points";
    "<>" [POINT POINT > B, LSEG LSEG > B, CIRCLE CIRCLE > B] two(differ) "is another shape, or a circle of another area";
    "<" [LSEG LSEG > B, BOX BOX > B, CIRCLE CIRCLE > B, PATH PATH > B] two(|a, b| Ok(is_less(size(a)?, size(b)?))) "compares lengths, areas or numbers of points";
    "<=" [LSEG LSEG > B, BOX BOX > B, CIRCLE CIRCLE > B, PATH PATH > B] two(|a, b| Ok(is_at_most(size(a)?, size(b)?))) "compares lengths, areas or numbers of points";
    ">" [LSEG LSEG > B, BOX BOX > B, CIRCLE CIRCLE > B, PATH PATH > B] two(|a, b| Ok(is_less(size(b)?, size(a)?))) "compares lengths, areas or numbers of points";
    ">=" [LSEG LSEG > B, BOX BOX > B, CIRCLE CIRCLE > B, PATH PATH > B] two(|a, b| Ok(is_at_most(size(b)?, size(a)?))) "compares lengths, areas or numbers of points";
    "area" [BOX > F, CIRCLE > F, PATH > F] one(area) "the area; NULL for an open path";
    "center" [BOX > POINT, CIRCLE > POINT] one(|a| point(a).map(Shape::Point)) "the centre";
    "diagonal" [BOX > LSEG] one(diagonal) "the diagonal";
    "diameter" [CIRCLE > F] one(|a| mul(circle(a)?.radius, 2.0)) "the diameter";
    "radius" [CIRCLE > F] one(|a| Ok(circle(a)?.radius)) "the radius";
    "height" [BOX > F] one(height) "the vertical size";
    "width" [BOX > F] one(width) "the horizontal size";
    "length" [LSEG > F, PATH > F] one(length) "the length";
    "npoints" [PATH > I, POLYGON > I] one(|a| Ok(points(a)?.len() as i32)) "the number of points";
    "isclosed" [PATH > B] one(is_closed) "whether it is closed";
    "isopen" [PATH > B] one(|a| Ok(!is_closed(a)?)) "whether it is open";
    "pclose" [PATH > PATH] one(|a| path(a, true)) "the closed form";
    "popen" [PATH > PATH] one(|a| path(a, false)) "the open form";
    "ishorizontal" [LSEG > B, LINE > B] one(is_horizontal) "whether it is horizontal";
    "isvertical" [LSEG > B, LINE > B] one(is_vertical) "whether it is vertical";
    "ishorizontal" [POINT POINT > B] two(|a, b| is_horizontal(&segment(a, b)?)) "whether they have the same y";
    "isvertical" [POINT POINT > B] two(|a, b| is_vertical(&segment(a, b)?)) "whether they have the same x";
    "isparallel" [LSEG LSEG > B, LINE LINE > B] two(parallel) "whether they are parallel";
    "isperp" [LSEG LSEG > B, LINE LINE > B] two(perpendicular) "whether they are perpendicular";
    "slope" [POINT POINT > F] two(|a, b| point(a)?.slope(point(b)?)) "the slope of the line through both";
    "bound_box" [BOX BOX > BOX] two(bounding_box) "the smallest box that contains both";
    "box" [POINT > BOX, POLYGON > BOX] one(|a| rectangle(a).map(Shape::Box)) "the bounding box";
    "box" [CIRCLE > BOX] one(|a| rectangle(a).map(Shape::Box)) "the square inside the circle";
    "box" [POINT POINT > BOX] two(|a, b| Ok(Shape::Box(Rectangle::between(point(b)?, point(a)?)))) "the box with these corners";
    "circle" [BOX > CIRCLE, POLYGON > CIRCLE] one(|a| circle(a).map(Shape::Circle)) "the mean of the corners, with their mean distance from it";
    "line" [POINT POINT > LINE] two(|a, b| Line::through(point(a)?, point(b)?, SqlState::InvalidParameterValue).map(Shape::Line)) "the line through both";
    "lseg" [BOX > LSEG] one(diagonal) "the diagonal";
    "lseg" [POINT POINT > LSEG] two(segment) "the segment with these ends";
    "path" [POLYGON > PATH] one(|a| path(a, true)) "the closed path with the same points";
    "point" [LSEG > POINT, BOX > POINT, POLYGON > POINT, CIRCLE > POINT] one(|a| point(a).map(Shape::Point)) "the centre";
    "polygon" [BOX > POLYGON, PATH > POLYGON] one(|a| Value::from(a.clone()).coerce(&POLYGON)) "the polygon with the same corners";
    "polygon" [CIRCLE > POLYGON] one(|a| inscribed(DEFAULT_CORNERS, a)) "a regular polygon with 12 corners";
};

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("point", &[FLOAT8, FLOAT8], POINT, |v| arguments!(v, Value::Float8(x), Value::Float8(y) => Ok(Shape::Point(Point::new(*x, *y)).into())), "the point with these coordinates"),
    row("circle", &[Argument::Is(POINT), FLOAT8], CIRCLE, new_circle, "the circle with this centre and radius"),
    row("polygon", &[INT4, Argument::Is(CIRCLE)], POLYGON, |v| arguments!(v, Value::Int4(corners), own => inscribed(*corners, &Shape::of(own)?).map(Value::from)), "a regular polygon with so many corners"),
];
