//! Distances and intersections of points, lines, segments and boxes.
//!
//! Everything is derived from one operation, the intersection of two lines. The nearest point of a line is where the
//! perpendicular crosses it.

use nodedb_types::datatype::table::geometric::arithmetic::{
    add, div, exact_order, in_range, is_at_most, is_near, is_zero, mul, sub,
};
use nodedb_types::datatype::table::geometric::{Line, Point, Rectangle};
use nodedb_types::{Result, budget};

pub(super) type Segment = [Point; 2];

/// The point of one shape that is nearest to another shape, and its distance.
pub(super) type Nearest = (Point, f64);

/// The length of a vector. Scaling by the longer side avoids an overflow of the squares.
pub(super) fn norm(x: f64, y: f64) -> Result<f64> {
    let (x, y) = (x.abs(), y.abs());
    if x.is_infinite() || y.is_infinite() {
        return Ok(f64::INFINITY);
    }
    let (long, short) = if x < y { (y, x) } else { (x, y) };
    if short == 0.0 {
        return Ok(long);
    }
    let ratio = short / long;
    in_range(long * (1.0 + ratio * ratio).sqrt(), false, false)
}

pub(super) fn distance(p: Point, q: Point) -> Result<f64> {
    budget::tick();
    norm(sub(p.x, q.x)?, sub(p.y, q.y)?)
}

pub(super) fn middle(p: Point, q: Point) -> Result<Point> {
    Ok(Point::new(
        div(add(p.x, q.x)?, 2.0)?,
        div(add(p.y, q.y)?, 2.0)?,
    ))
}

/// Returns the first of the nearest candidates.
pub(super) fn nearest(
    candidates: impl IntoIterator<Item = Result<Nearest>>,
) -> Result<Option<Nearest>> {
    let mut best: Option<Nearest> = None;
    for candidate in candidates {
        let candidate = candidate?;
        if best.is_none_or(|best| exact_order(candidate.1, best.1).is_lt()) {
            best = Some(candidate);
        }
    }
    Ok(best)
}

fn nearest_of_four(candidates: [Result<Nearest>; 4]) -> Result<Nearest> {
    Ok(nearest(candidates)?.expect("there are candidates"))
}

pub(super) fn any<T>(
    items: impl IntoIterator<Item = T>,
    mut test: impl FnMut(T) -> Result<bool>,
) -> Result<bool> {
    for item in budget::ticking(items) {
        if test(item)? {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn slope(line: Line) -> Result<f64> {
    match (is_zero(line.a), is_zero(line.b)) {
        (true, _) => Ok(0.0),
        (_, true) => Ok(f64::INFINITY),
        _ => div(line.a, -line.b),
    }
}

/// The slope of the lines that are perpendicular to a segment.
pub(super) fn normal_slope([p, q]: Segment) -> Result<f64> {
    match (is_near(p.x, q.x), is_near(p.y, q.y)) {
        (true, _) => Ok(0.0),
        (_, true) => Ok(f64::INFINITY),
        _ => div(sub(p.x, q.x)?, sub(q.y, p.y)?),
    }
}

fn line_of([p, q]: Segment) -> Result<Line> {
    Line::with_slope(p, p.slope(q)?)
}

/// The intersection of two lines, by Cramer's rule. `None` if they are parallel.
pub(super) fn lines_cross(one: Line, other: Line) -> Result<Option<Point>> {
    let (l, m) = if is_zero(one.b) {
        (other, one)
    } else {
        (one, other)
    };
    if is_zero(l.b) || is_near(m.a, mul(l.a, div(m.b, l.b)?)?) {
        return Ok(None);
    }
    let x = div(
        sub(mul(l.b, m.c)?, mul(m.b, l.c)?)?,
        sub(mul(l.a, m.b)?, mul(m.a, l.b)?)?,
    )?;
    let y = div(-add(mul(l.a, x)?, l.c)?, l.b)?;
    // Adding zero turns -0 into 0.
    Ok(Some(Point::new(x + 0.0, y + 0.0)))
}

/// The factor between the coefficients of two parallel lines, from the first pair that `is_usable`.
fn scale(pairs: &[(f64, f64)], is_usable: fn(f64, f64) -> bool) -> Result<f64> {
    let pair = pairs.iter().find(|(a, b)| is_usable(*a, *b));
    pair.map_or(Ok(1.0), |(a, b)| div(*a, *b))
}

pub(super) fn lines_are_equal(l: Line, m: Line) -> Result<bool> {
    let pairs = [(l.a, m.a), (l.b, m.b), (l.c, m.c)];
    if pairs.iter().any(|(a, b)| a.is_nan() || b.is_nan()) {
        return Ok(pairs.iter().all(|(a, b)| exact_order(*a, *b).is_eq()));
    }
    let factor = scale(&pairs, |_, b| !is_zero(b))?;
    Ok(!any(pairs, |(a, b)| Ok(!is_near(a, mul(factor, b)?)))?)
}

pub(super) fn lines_are_perpendicular(l: Line, m: Line) -> Result<bool> {
    let pairs = [(l.a, m.b), (m.a, l.b), (l.b, m.a), (m.b, l.a)];
    match pairs.into_iter().find(|pair| is_zero(pair.0)) {
        Some((_, other)) => Ok(is_zero(other)),
        None => Ok(is_near(div(mul(l.a, m.a)?, mul(l.b, m.b)?)?, -1.0)),
    }
}

pub(super) fn distance_of_lines(l: Line, m: Line) -> Result<f64> {
    if lines_cross(l, m)?.is_some() {
        return Ok(0.0);
    }
    let is_usable = |a: f64, b: f64| [a, b].iter().all(|own| !is_zero(*own) && !own.is_nan());
    let factor = scale(&[(l.a, m.a), (l.b, m.b)], is_usable)?;
    div(sub(l.c, mul(factor, m.c)?)?.abs(), norm(l.a, l.b)?)
}

pub(super) fn line_has(line: Line, p: Point) -> Result<bool> {
    Ok(is_zero(add(
        add(mul(line.a, p.x)?, mul(line.b, p.y)?)?,
        line.c,
    )?))
}

/// A point is on a segment if the way through it is no detour.
pub(super) fn segment_has([p, q]: Segment, point: Point) -> Result<bool> {
    Ok(is_near(
        distance(point, p)? + distance(point, q)?,
        distance(p, q)?,
    ))
}

/// Unlike the other tests, this one has no tolerance.
pub(super) fn box_has(own: Rectangle, p: Point) -> bool {
    (own.low.x..=own.high.x).contains(&p.x) && (own.low.y..=own.high.y).contains(&p.y)
}

/// Whether `high` is not below or left of `low`.
fn reaches(high: Point, low: Point) -> bool {
    is_at_most(low.x, high.x) && is_at_most(low.y, high.y)
}

pub(super) fn boxes_overlap(a: Rectangle, b: Rectangle) -> bool {
    reaches(a.high, b.low) && reaches(b.high, a.low)
}

pub(super) fn box_contains(a: Rectangle, b: Rectangle) -> bool {
    reaches(a.high, b.high) && reaches(b.low, a.low)
}

pub(super) fn sides(own: Rectangle) -> [Segment; 4] {
    let [low, upper_left, high, lower_right] = own.corners();
    [
        [low, upper_left],
        [high, upper_left],
        [low, lower_right],
        [high, lower_right],
    ]
}

pub(super) fn segment_crosses_line(own: Segment, line: Line) -> Result<Option<Point>> {
    match lines_cross(line_of(own)?, line)? {
        Some(point) if segment_has(own, point)? => {
            // An end has no rounding errors.
            Ok(own
                .into_iter()
                .find(|end| end.is_same(point))
                .or(Some(point)))
        }
        _ => Ok(None),
    }
}

pub(super) fn segments_cross(own: Segment, other: Segment) -> Result<Option<Point>> {
    match segment_crosses_line(own, line_of(other)?)? {
        Some(point) if segment_has(other, point)? => Ok(Some(point)),
        _ => Ok(None),
    }
}

pub(super) fn segment_meets_box(segment: Segment, own: Rectangle) -> Result<bool> {
    let [p, q] = segment;
    Ok(boxes_overlap(Rectangle::between(p, q), own)
        && (box_has(own, p)
            || box_has(own, q)
            || any(sides(own), |side| {
                Ok(segments_cross(side, segment)?.is_some())
            })?))
}

pub(super) fn line_to_point(line: Line, point: Point) -> Result<Nearest> {
    let normal = match (is_zero(line.a), is_zero(line.b)) {
        (true, _) => f64::INFINITY,
        (_, true) => 0.0,
        _ => div(line.b, line.a)?,
    };
    match lines_cross(Line::with_slope(point, normal)?, line)? {
        Some(foot) => Ok((foot, distance(foot, point)?)),
        None => Ok((point, f64::NAN)),
    }
}

pub(super) fn segment_to_line(own: Segment, line: Line) -> Result<Nearest> {
    if let Some(point) = segment_crosses_line(own, line)? {
        return Ok((point, 0.0));
    }
    let (first, second) = (
        line_to_point(line, own[0])?.1,
        line_to_point(line, own[1])?.1,
    );
    Ok(if first < second {
        (own[0], first)
    } else {
        (own[1], second)
    })
}

pub(super) fn segment_to_point(own: Segment, point: Point) -> Result<Nearest> {
    let (foot, _) = segment_to_line(own, Line::with_slope(point, normal_slope(own)?)?)?;
    Ok((foot, distance(foot, point)?))
}

/// Segments that do not cross are nearest at an end of one of them.
pub(super) fn segment_to_segment(own: Segment, other: Segment) -> Result<Nearest> {
    if let Some(point) = segments_cross(own, other)? {
        return Ok((point, 0.0));
    }
    let [a, b] = other.map(|end| segment_to_point(own, end));
    let [c, d] = own.map(|end| segment_to_point(other, end).map(|found| (end, found.1)));
    nearest_of_four([a, b, c, d])
}

pub(super) fn box_to_point(own: Rectangle, point: Point) -> Result<Nearest> {
    if box_has(own, point) {
        return Ok((point, 0.0));
    }
    nearest_of_four(sides(own).map(|side| segment_to_point(side, point)))
}

/// If they meet, the result is the point of the segment that is nearest to the centre of the box.
pub(super) fn box_to_segment(own: Rectangle, segment: Segment) -> Result<Nearest> {
    if segment_meets_box(segment, own)? {
        return Ok((
            segment_to_point(segment, middle(own.high, own.low)?)?.0,
            0.0,
        ));
    }
    nearest_of_four(sides(own).map(|side| segment_to_segment(side, segment)))
}
