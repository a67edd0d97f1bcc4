//! The operations that several geometric types have. Each takes the combinations of types that the table declares.

use std::f64::consts::{PI, SQRT_2};

use nodedb_types::datatype::table::geometric::Shape::{self, Line, Polygon, Segment};
use nodedb_types::datatype::table::geometric::arithmetic::{
    add, div, is_at_most, is_less, is_near, is_zero, mul, sub,
};
use nodedb_types::datatype::table::geometric::{Circle, Path, Point, Rectangle};
use nodedb_types::{Failure, Result, budget};

use super::linear::{self, any, box_has, middle, norm};
use super::polygon::{self, Chain, outline};

fn undeclared<T>() -> Result<T> {
    Err(Failure::internal(
        "a geometric function met arguments of other types",
    ))
}

fn chain(path: &Path) -> Chain<'_> {
    Chain(&path.points, path.is_closed)
}

pub(super) fn points(shape: &Shape) -> Result<&[Point]> {
    match shape {
        Shape::Path(Path { points, .. }) | Polygon(points) => Ok(&points[..]),
        _ => undeclared(),
    }
}

pub(super) fn point(shape: &Shape) -> Result<Point> {
    match shape {
        Shape::Point(point) => Ok(*point),
        Segment([p, q]) | Shape::Box(Rectangle { high: p, low: q }) => middle(*p, *q),
        _ => Ok(circle(shape)?.center),
    }
}

pub(super) fn circle(shape: &Shape) -> Result<Circle> {
    match shape {
        Shape::Circle(own) => Ok(*own),
        Shape::Box(own) => {
            let center = point(shape)?;
            let radius = linear::distance(center, own.high)?;
            Ok(Circle { center, radius })
        }
        _ => polygon::mean_circle(points(shape)?),
    }
}

/// The bounding box, or the square inside a circle.
pub(super) fn rectangle(shape: &Shape) -> Result<Rectangle> {
    match shape {
        Shape::Box(own) => Ok(*own),
        Shape::Point(point) => Ok(Rectangle::between(*point, *point)),
        Shape::Circle(own) => {
            let half = div(own.radius, SQRT_2)?;
            let half = Point::new(half, half);
            Ok(Rectangle {
                high: plus(own.center, half)?,
                low: minus(own.center, half)?,
            })
        }
        _ => Ok(Rectangle::around(points(shape)?)),
    }
}

pub(super) fn is_closed(shape: &Shape) -> Result<bool> {
    Ok(matches!(shape, Shape::Path(path) if path.is_closed))
}

pub(super) fn width(shape: &Shape) -> Result<f64> {
    rectangle(shape).and_then(|own| sub(own.high.x, own.low.x))
}

pub(super) fn height(shape: &Shape) -> Result<f64> {
    rectangle(shape).and_then(|own| sub(own.high.y, own.low.y))
}

pub(super) fn length(shape: &Shape) -> Result<f64> {
    match shape {
        Segment([p, q]) => linear::distance(*p, *q),
        Shape::Path(path) => chain(path).length(),
        _ => undeclared(),
    }
}

/// `None` for an open path.
pub(super) fn area(shape: &Shape) -> Result<Option<f64>> {
    match shape {
        Shape::Path(path) => path
            .is_closed
            .then(|| polygon::area(&path.points))
            .transpose(),
        _ => size(shape).map(Some),
    }
}

/// What `<` and `>` compare: a length, a number of points, or an area.
pub(super) fn size(shape: &Shape) -> Result<f64> {
    match shape {
        Shape::Path(path) => Ok(path.points.len() as f64),
        Shape::Box(_) => mul(width(shape)?, height(shape)?),
        Shape::Circle(own) => mul(mul(own.radius, own.radius)?, PI),
        _ => length(shape),
    }
}

pub(super) fn equal(a: &Shape, b: &Shape) -> Result<bool> {
    match (a, b) {
        (Line(l), Line(m)) => linear::lines_are_equal(*l, *m),
        (Segment(_), _) => same(a, b),
        _ => Ok(is_near(size(a)?, size(b)?)),
    }
}

pub(super) fn differ(a: &Shape, b: &Shape) -> Result<bool> {
    match a {
        Shape::Circle(_) => Ok(!equal(a, b)? && !size(a)?.is_nan() && !size(b)?.is_nan()),
        _ => Ok(!same(a, b)?),
    }
}

pub(super) fn same(a: &Shape, b: &Shape) -> Result<bool> {
    Ok(match (a, b) {
        (Shape::Point(p), Shape::Point(q)) => p.is_same(*q),
        (Segment(s), Segment(t)) => s[0].is_same(t[0]) && s[1].is_same(t[1]),
        (Shape::Box(a), Shape::Box(b)) => a.high.is_same(b.high) && a.low.is_same(b.low),
        (Shape::Circle(a), Shape::Circle(b)) => {
            (is_near(a.radius, b.radius) || a.radius.is_nan() && b.radius.is_nan())
                && a.center.is_same(b.center)
        }
        _ => polygon::are_same(points(a)?, points(b)?),
    })
}

/// A side of a bounding box.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Left,
    Right,
    Bottom,
    Top,
}

fn coordinate(shape: &Shape, side: Side) -> Result<f64> {
    let (own, radius) = match shape {
        Shape::Circle(own) => (Rectangle::between(own.center, own.center), own.radius),
        _ => (rectangle(shape)?, 0.0),
    };
    match side {
        Side::Left => sub(own.low.x, radius),
        Side::Right => add(own.high.x, radius),
        Side::Bottom => sub(own.low.y, radius),
        Side::Top => add(own.high.y, radius),
    }
}

/// Whether a side of `a` has a smaller coordinate than a side of `b`. Polygons are compared without a tolerance.
pub(super) fn before(a: &Shape, own: Side, b: &Shape, other: Side) -> Result<bool> {
    let (own, other) = (coordinate(a, own)?, coordinate(b, other)?);
    Ok(if matches!(a, Polygon(_)) {
        own < other
    } else {
        is_less(own, other)
    })
}

/// Like [`before`], but the coordinates may be equal.
pub(super) fn not_after(a: &Shape, own: Side, b: &Shape, other: Side) -> Result<bool> {
    let (own, other) = (coordinate(a, own)?, coordinate(b, other)?);
    Ok(if matches!(a, Polygon(_)) {
        own <= other
    } else {
        is_at_most(own, other)
    })
}

pub(super) fn contains(a: &Shape, b: &Shape) -> Result<bool> {
    match (a, b) {
        (Line(line), Shape::Point(p)) => linear::line_has(*line, *p),
        (Segment(own), Shape::Point(p)) => linear::segment_has(*own, *p),
        (Shape::Box(own), Shape::Point(p)) => Ok(box_has(*own, *p)),
        (Shape::Path(path), Shape::Point(p)) => chain(path).has(*p),
        (Polygon(own), Shape::Point(p)) => outline(own).has(*p),
        (Shape::Circle(own), Shape::Point(p)) => {
            Ok(linear::distance(own.center, *p)? <= own.radius)
        }
        (_, Segment([p, q])) => {
            Ok(contains(a, &Shape::Point(*p))? && contains(a, &Shape::Point(*q))?)
        }
        (Shape::Box(a), Shape::Box(b)) => Ok(linear::box_contains(*a, *b)),
        (Shape::Circle(a), Shape::Circle(b)) => Ok(is_at_most(
            linear::distance(a.center, b.center)?,
            sub(a.radius, b.radius)?,
        )),
        _ => polygon::contains(points(a)?, points(b)?),
    }
}

/// `&&` and `?#`.
pub(super) fn meet(a: &Shape, b: &Shape) -> Result<bool> {
    match (a, b) {
        (Segment(own), Line(line)) => Ok(linear::segment_crosses_line(*own, *line)?.is_some()),
        (Segment(own), Shape::Box(other)) => linear::segment_meets_box(*own, *other),
        (Line(_), Shape::Box(own)) => any(linear::sides(*own), |side| meet(&Segment(side), a)),
        (Shape::Path(a), Shape::Path(b)) => chain(a).crosses(chain(b)),
        (Polygon(a), Polygon(b)) => polygon::overlap(a, b),
        (Shape::Circle(a), Shape::Circle(b)) => Ok(is_at_most(
            linear::distance(a.center, b.center)?,
            add(a.radius, b.radius)?,
        )),
        _ => Ok(intersection(a, b)?.is_some()),
    }
}

pub(super) fn intersection(a: &Shape, b: &Shape) -> Result<Option<Shape>> {
    Ok(match (a, b) {
        (Line(l), Line(m)) => linear::lines_cross(*l, *m)?.map(Shape::Point),
        (Segment(s), Segment(t)) => linear::segments_cross(*s, *t)?.map(Shape::Point),
        (Shape::Box(a), Shape::Box(b)) => linear::boxes_overlap(*a, *b).then(|| {
            // Boxes that overlap only within the tolerance would give corners in the wrong order.
            let (high, low) = (
                Rectangle::between(a.high, b.high).low,
                Rectangle::between(b.low, a.low).high,
            );
            Shape::Box(Rectangle::between(high, low))
        }),
        _ => return undeclared(),
    })
}

pub(super) fn bounding_box(a: &Shape, b: &Shape) -> Result<Shape> {
    let (a, b) = (rectangle(a)?, rectangle(b)?);
    let (high, low) = (
        Rectangle::between(b.high, a.high).high,
        Rectangle::between(a.low, b.low).low,
    );
    Ok(Shape::Box(Rectangle { high, low }))
}

/// The point of `b` that is nearest to `a`, and its distance.
fn nearest(a: &Shape, b: &Shape) -> Result<linear::Nearest> {
    match (a, b) {
        (Shape::Point(p), Line(line)) => linear::line_to_point(*line, *p),
        (Shape::Point(p), Segment(own)) => linear::segment_to_point(*own, *p),
        (Shape::Point(p), Shape::Box(own)) => linear::box_to_point(*own, *p),
        (Line(line), Segment(own)) => linear::segment_to_line(*own, *line),
        (Segment(other), Segment(own)) => linear::segment_to_segment(*own, *other),
        (Segment(other), Shape::Box(own)) => linear::box_to_segment(*own, *other),
        _ => undeclared(),
    }
}

fn slope(shape: &Shape) -> Result<f64> {
    match shape {
        Line(line) => linear::slope(*line),
        Segment([p, q]) => p.slope(*q),
        _ => undeclared(),
    }
}

/// `##`. `None` for parallel shapes, and if the distance is NaN.
pub(super) fn closest(a: &Shape, b: &Shape) -> Result<Option<Shape>> {
    if matches!((a, b), (Line(_) | Segment(_), Segment(_))) && slope(a)? == slope(b)? {
        return Ok(None);
    }
    let (point, distance) = nearest(a, b)?;
    Ok((!distance.is_nan()).then_some(Shape::Point(point)))
}

/// `None` if a path has no edge.
pub(super) fn distance(a: &Shape, b: &Shape) -> Result<Option<f64>> {
    let beyond = |distance: f64, radius: f64| {
        sub(distance, radius).map(|gap| if gap < 0.0 { 0.0 } else { gap })
    };
    let found = match (a, b) {
        (Shape::Point(_), Shape::Point(_)) | (Shape::Box(_), Shape::Box(_)) => {
            linear::distance(point(a)?, point(b)?)
        }
        (Shape::Point(p), Shape::Path(path)) => chain(path).distance_to(*p),
        (Shape::Point(p), Polygon(own)) => polygon::distance_to(own, *p),
        (Shape::Point(p), Shape::Circle(own)) => {
            beyond(linear::distance(*p, own.center)?, own.radius)
        }
        (Polygon(own), Shape::Circle(other)) => {
            beyond(polygon::distance_to(own, other.center)?, other.radius)
        }
        (Shape::Circle(a), Shape::Circle(b)) => beyond(
            linear::distance(a.center, b.center)?,
            add(a.radius, b.radius)?,
        ),
        (Line(l), Line(m)) => linear::distance_of_lines(*l, *m),
        (Segment(s), Segment(t)) => linear::segment_to_segment(*s, *t).map(|found| found.1),
        (Shape::Path(a), Shape::Path(b)) => return chain(a).distance(chain(b)),
        (Polygon(a), Polygon(b)) if polygon::overlap(a, b)? => Ok(0.0),
        (Polygon(a), Polygon(b)) => return outline(a).distance(outline(b)),
        (_, Shape::Point(_))
        | (Shape::Circle(_), _)
        | (Segment(_), Line(_))
        | (Shape::Box(_), Segment(_)) => {
            return distance(b, a);
        }
        _ => nearest(a, b).map(|found| found.1),
    };
    found.map(Some)
}

pub(super) fn parallel(a: &Shape, b: &Shape) -> Result<bool> {
    match a {
        Line(_) => Ok(!meet(a, b)?),
        _ => Ok(is_near(slope(a)?, slope(b)?)),
    }
}

pub(super) fn perpendicular(a: &Shape, b: &Shape) -> Result<bool> {
    match (a, b) {
        (Line(l), Line(m)) => linear::lines_are_perpendicular(*l, *m),
        (_, Segment(other)) => Ok(is_near(slope(a)?, linear::normal_slope(*other)?)),
        _ => undeclared(),
    }
}

pub(super) fn is_horizontal(shape: &Shape) -> Result<bool> {
    match shape {
        Line(line) => Ok(is_zero(line.a)),
        Segment([p, q]) => Ok(is_near(p.y, q.y)),
        _ => undeclared(),
    }
}

pub(super) fn is_vertical(shape: &Shape) -> Result<bool> {
    match shape {
        Line(line) => Ok(is_zero(line.b)),
        Segment([p, q]) => Ok(is_near(p.x, q.x)),
        _ => undeclared(),
    }
}

pub(super) fn segment(a: &Shape, b: &Shape) -> Result<Shape> {
    Ok(Segment([point(a)?, point(b)?]))
}

/// Joins two paths. `None` if one is closed.
pub(super) fn joined(a: &Shape, b: &Shape) -> Result<Option<Shape>> {
    let (points, is_closed) = (
        [points(a)?, points(b)?].concat(),
        is_closed(a)? || is_closed(b)?,
    );
    Ok((!is_closed).then_some(Shape::Path(Path { points, is_closed })))
}

fn plus(p: Point, q: Point) -> Result<Point> {
    Ok(Point::new(add(p.x, q.x)?, add(p.y, q.y)?))
}

fn minus(p: Point, q: Point) -> Result<Point> {
    Ok(Point::new(sub(p.x, q.x)?, sub(p.y, q.y)?))
}

fn times(p: Point, q: Point) -> Result<Point> {
    Ok(Point::new(
        sub(mul(p.x, q.x)?, mul(p.y, q.y)?)?,
        add(mul(p.x, q.y)?, mul(p.y, q.x)?)?,
    ))
}

fn over(p: Point, q: Point) -> Result<Point> {
    let square = add(mul(q.x, q.x)?, mul(q.y, q.y)?)?;
    let product = times(p, Point::new(q.x, -q.y))?;
    Ok(Point::new(div(product.x, square)?, div(product.y, square)?))
}

/// Arithmetic with points as complex numbers: what it does to a point, and to a radius.
pub(super) struct Transform(
    fn(Point, Point) -> Result<Point>,
    fn(f64, Point) -> Result<f64>,
);

pub(super) const PLUS: Transform = Transform(plus, |radius, _| Ok(radius));
pub(super) const MINUS: Transform = Transform(minus, |radius, _| Ok(radius));
pub(super) const TIMES: Transform = Transform(times, |radius, by| mul(radius, norm(by.x, by.y)?));
pub(super) const OVER: Transform = Transform(over, |radius, by| div(radius, norm(by.x, by.y)?));

impl Transform {
    pub(super) fn apply(&self, shape: &Shape, by: &Shape) -> Result<Shape> {
        let by = point(by)?;
        let moved = |point: &Point| (self.0)(*point, by);
        Ok(match shape {
            Shape::Point(point) => Shape::Point(moved(point)?),
            Shape::Box(own) => Shape::Box(Rectangle::between(moved(&own.low)?, moved(&own.high)?)),
            Shape::Circle(own) => Shape::Circle(Circle {
                center: moved(&own.center)?,
                radius: (self.1)(own.radius, by)?,
            }),
            Shape::Path(path) => Shape::Path(Path {
                points: budget::ticking(&path.points)
                    .map(moved)
                    .collect::<Result<_>>()?,
                is_closed: path.is_closed,
            }),
            _ => return undeclared(),
        })
    }
}
