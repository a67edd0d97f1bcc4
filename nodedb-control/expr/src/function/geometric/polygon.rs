//! Paths and polygons. A polygon includes its boundary, and every point that the boundary winds around.

use nodedb_types::datatype::table::geometric::arithmetic::{
    add, div, is_at_most, is_less, is_zero, mul, sub,
};
use nodedb_types::datatype::table::geometric::{Circle, Point, Rectangle};
use nodedb_types::{Failure, Result, SqlState, budget};

use super::linear::{
    Nearest, Segment, any, box_contains, boxes_overlap, distance, middle, nearest, segment_has,
    segment_to_point, segment_to_segment, segments_cross,
};

/// The points of a path or a polygon, and whether the last is joined to the first.
#[derive(Clone, Copy)]
pub(super) struct Chain<'a>(pub &'a [Point], pub bool);

impl<'a> Chain<'a> {
    pub(super) fn edges(self) -> impl Iterator<Item = Segment> + use<'a> {
        let Chain(points, is_closed) = self;
        let closing = is_closed.then(|| [points[points.len() - 1], points[0]]);
        budget::ticking(
            closing
                .into_iter()
                .chain(points.windows(2).map(|pair| [pair[0], pair[1]])),
        )
    }

    fn pairs(self, other: Chain<'a>) -> impl Iterator<Item = (Segment, Segment)> + use<'a> {
        self.edges()
            .flat_map(move |own| other.edges().map(move |edge| (own, edge)))
    }

    pub(super) fn length(self) -> Result<f64> {
        self.edges()
            .try_fold(0.0, |sum, [p, q]| add(sum, distance(p, q)?))
    }

    pub(super) fn crosses(self, other: Chain<'a>) -> Result<bool> {
        Ok(
            boxes_overlap(Rectangle::around(self.0), Rectangle::around(other.0))
                && any(self.pairs(other), |(a, b)| {
                    Ok(segments_cross(a, b)?.is_some())
                })?,
        )
    }

    /// `None` if one of them has no edge.
    pub(super) fn distance(self, other: Chain<'a>) -> Result<Option<f64>> {
        let found = nearest(self.pairs(other).map(|(a, b)| segment_to_segment(a, b)))?;
        Ok(found.map(|found| found.1))
    }

    pub(super) fn distance_to(self, point: Point) -> Result<f64> {
        let found = nearest(self.edges().map(|edge| segment_to_point(edge, point)))?;
        Ok(found.map_or(0.0, |found: Nearest| found.1))
    }

    /// Whether the point is on an open chain, or on or inside a closed one.
    pub(super) fn has(self, point: Point) -> Result<bool> {
        if !self.1 {
            return any(self.edges(), |edge| segment_has(edge, point));
        }
        let relative =
            |p: Point| -> Result<Point> { Ok(Point::new(sub(p.x, point.x)?, sub(p.y, point.y)?)) };
        let spans_zero = |a: f64, b: f64| {
            is_at_most(a, 0.0) && is_at_most(0.0, b) || is_at_most(b, 0.0) && is_at_most(0.0, a)
        };
        let mut winding = 0;
        for [p, q] in self.edges() {
            let (p, q) = (relative(p)?, relative(q)?);
            if !spans_zero(p.y, q.y) {
                continue;
            }
            // It is positive if the point is on the left of the edge.
            let side = || sub(mul(sub(q.y, p.y)?, q.x)?, mul(sub(q.x, p.x)?, q.y)?);
            let is_level = is_zero(p.y) && is_zero(q.y);
            let is_at_end = [p, q].iter().any(|end| is_zero(end.x) && is_zero(end.y));
            if is_at_end || spans_zero(p.x, q.x) && (is_level || is_zero(side()?)) {
                return Ok(true);
            }
            // Counts the edges that cross the ray from the point to the right.
            let rise = i32::from(is_less(0.0, q.y)) - i32::from(is_less(0.0, p.y));
            let is_right = if spans_zero(p.x, q.x) {
                side()? * f64::from(rise) > 0.0
            } else {
                q.x > 0.0
            };
            winding += if is_right { rise } else { 0 };
        }
        Ok(winding != 0)
    }
}

pub(super) fn outline(points: &[Point]) -> Chain<'_> {
    Chain(points, true)
}

pub(super) fn distance_to(points: &[Point], point: Point) -> Result<f64> {
    if outline(points).has(point)? {
        return Ok(0.0);
    }
    outline(points).distance_to(point)
}

pub(super) fn overlap(a: &[Point], b: &[Point]) -> Result<bool> {
    Ok(boxes_overlap(Rectangle::around(a), Rectangle::around(b))
        && (outline(a).crosses(outline(b))? || outline(b).has(a[0])? || outline(a).has(b[0])?))
}

/// Cuts each edge of `inner` where it meets the boundary of `outer`. Each piece is then inside if its middle is.
pub(super) fn contains(outer: &[Point], inner: &[Point]) -> Result<bool> {
    if !box_contains(Rectangle::around(outer), Rectangle::around(inner)) {
        return Ok(false);
    }
    let outer = outline(outer);
    let leaves = |edge: Segment| {
        let mut cuts = vec![(0.0, edge[0]), (distance(edge[0], edge[1])?, edge[1])];
        for side in outer.edges() {
            let corner = segment_has(edge, side[0])?.then_some(side[0]);
            for cut in corner.into_iter().chain(segments_cross(edge, side)?) {
                cuts.push((distance(edge[0], cut)?, cut));
            }
        }
        cuts.sort_by(|a, b| f64::total_cmp(&a.0, &b.0));
        cuts.dedup_by(|a, b| a.1.is_same(b.1));
        let is_outside = |piece: &[(f64, Point)]| Ok(!outer.has(middle(piece[0].1, piece[1].1)?)?);
        Ok(!outer.has(edge[0])? || any(cuts.windows(2), is_outside)?)
    };
    Ok(!any(outline(inner).edges(), leaves)?)
}

/// Whether both have the same points, from any start and in either direction.
pub(super) fn are_same(a: &[Point], b: &[Point]) -> bool {
    let count = a.len();
    let agree = |start: usize, step: usize| {
        budget::ticking(0..count).all(|at| a[at].is_same(b[(start + at * step) % count]))
    };
    count == b.len() && (0..count).any(|start| agree(start, 1) || agree(start, count - 1))
}

/// The shoelace formula.
pub(super) fn area(points: &[Point]) -> Result<f64> {
    let mut sum = 0.0;
    for (p, q) in budget::ticking(points.iter().zip(points.iter().cycle().skip(1))) {
        sum = sub(add(sum, mul(p.x, q.y)?)?, mul(p.y, q.x)?)?;
    }
    div(sum.abs(), 2.0)
}

/// The mean of the points, with their mean distance from it.
pub(super) fn mean_circle(points: &[Point]) -> Result<Circle> {
    let mean = |term: &dyn Fn(Point) -> Result<f64>| {
        let sum = budget::ticking(points).try_fold(0.0, |sum, p| add(sum, term(*p)?))?;
        div(sum, points.len() as f64)
    };
    let center = Point::new(mean(&|p| Ok(p.x))?, mean(&|p| Ok(p.y))?);
    let radius = mean(&|p| distance(p, center))?;
    Ok(Circle { center, radius })
}

/// The corners of a regular polygon, clockwise from the leftmost point of the circle.
pub(super) fn inscribed(count: i32, Circle { center, radius }: Circle) -> Result<Vec<Point>> {
    if is_zero(radius) {
        let message = "cannot convert circle with radius zero to polygon";
        return Err(Failure::new(SqlState::FeatureNotSupported, message));
    }
    if count < 2 {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            "must request at least 2 points",
        ));
    }
    if count.checked_mul(size_of::<Point>() as i32).is_none() {
        return Err(Failure::new(
            SqlState::ProgramLimitExceeded,
            "too many points requested",
        ));
    }
    budget::reserve(2 * count as usize * size_of::<Point>());
    let step = std::f64::consts::TAU / f64::from(count);
    let corner = |at: i32| {
        let angle = step * f64::from(at);
        Ok(Point::new(
            sub(center.x, mul(radius, angle.cos())?)?,
            add(center.y, mul(radius, angle.sin())?)?,
        ))
    };
    budget::ticking(0..count).map(corner).collect()
}
