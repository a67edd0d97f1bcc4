//! Bounding boxes in the plane, as `[min x, min y, max x, max y]`.

use ::geo::Coord;

pub type Bounds = [f64; 4];

/// The empty bounding box. It intersects no box.
pub const EMPTY: Bounds = [
    f64::INFINITY,
    f64::INFINITY,
    f64::NEG_INFINITY,
    f64::NEG_INFINITY,
];

/// The box that has two opposite corners at `a` and `b`.
#[inline]
pub fn between(a: Coord, b: Coord) -> Bounds {
    [a.x.min(b.x), a.y.min(b.y), a.x.max(b.x), a.y.max(b.y)]
}

#[inline]
pub fn union(a: Bounds, b: Bounds) -> Bounds {
    [
        a[0].min(b[0]),
        a[1].min(b[1]),
        a[2].max(b[2]),
        a[3].max(b[3]),
    ]
}

/// Returns the bounding box of the points.
pub fn around(points: impl IntoIterator<Item = Coord>) -> Bounds {
    let boxes = points.into_iter().map(|c| between(c, c));
    boxes.fold(EMPTY, union)
}

#[inline]
pub fn meet(a: &Bounds, b: &Bounds) -> bool {
    a[0] <= b[2] && b[0] <= a[2] && a[1] <= b[3] && b[1] <= a[3]
}

#[inline]
pub fn covers(a: &Bounds, b: &Bounds) -> bool {
    a[0] <= b[0] && a[1] <= b[1] && a[2] >= b[2] && a[3] >= b[3]
}

#[inline]
pub fn has(a: &Bounds, c: Coord) -> bool {
    a[0] <= c.x && c.x <= a[2] && a[1] <= c.y && c.y <= a[3]
}

/// Returns a lower bound of the distance between two boxes: the larger of their horizontal and vertical gaps.
#[inline]
pub fn gap(a: &Bounds, b: &Bounds) -> f64 {
    let (x, y) = (
        (a[0] - b[2]).max(b[0] - a[2]),
        (a[1] - b[3]).max(b[1] - a[3]),
    );
    x.max(y).max(0.0)
}

/// Expands a box so that it contains every point within `distance` of it, with a margin for rounding errors.
pub fn widened([x0, y0, x1, y1]: Bounds, distance: f64) -> Bounds {
    let by = |c: f64| distance + (c.abs() + distance) * 1e-12;
    [x0 - by(x0), y0 - by(y0), x1 + by(x1), y1 + by(y1)]
}

/// Rounds a box outwards to single precision. PostGIS's operator `&&` compares boxes that are rounded this way.
pub fn single_precision([x0, y0, x1, y1]: Bounds) -> Bounds {
    let down = |c: f64| match c as f32 {
        near if f64::from(near) > c => f64::from(near.next_down()),
        near => f64::from(near),
    };
    [down(x0), down(y0), -down(-x1), -down(-y1)]
}

/// Slightly expands the search box of a spatial index lookup, so that the lookup finds every match of the `&&`
/// operator. `&&` first rounds both boxes outwards to `f32`, so it can match boxes that do not quite intersect.
pub fn for_single_precision(bounds: Bounds) -> Bounds {
    let [x0, y0, x1, y1] = single_precision(bounds);
    let down = |c: f64| f64::from((c as f32).next_down());
    [down(x0), down(y0), -down(-x1), -down(-y1)]
}
