//! A planar shape as a list of segments under a tree of boxes.
//!
//! Neighbouring segments of a line lie close together, so the tree groups them in their order and is built in
//! one pass. The parts of a shape come in any order, so many parts are first arranged by their places.
//! Points are located and segments are compared by exact orientation tests. Every search counts its
//! work ([`budget`]), so it can be interrupted. Invalid shapes get an answer too: a point is inside a polygon if a
//! ray from it crosses the rings an odd number of times.

use std::cell::Cell;
use std::cmp::Ordering;
use std::ops::Range;

use ::geo::kernels::{Kernel, Orientation, RobustKernel};
use ::geo::{Coord, LineString, Polygon, Winding};

use super::bounds::{self, Bounds};
use super::{Geometry, Kind, Shape};
use crate::budget;
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// Largest size of a coordinate that can be measured: areas of it stay finite.
const COORDINATE_MAX: f64 = 1e140;
/// Children of a node of the tree.
const FANOUT: usize = 8;
/// The most points, lines and rings that the tree takes in their given order.
const UNARRANGED_MAX: u32 = 64;

/// Whether a point is in the interior, on the boundary or in the exterior of a shape. The variants are in the same
/// order as the rows of a DE-9IM intersection matrix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Location {
    Interior,
    Boundary,
    Exterior,
}

/// Whether a segment of a geometry represents a point, a part of a line, or an edge of a polygon. Cast to an integer,
/// it gives the dimension: 0, 1 or 2.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Role {
    Point,
    Line,
    /// The segment is an edge of a polygon. Seen from the segment's start towards its end, the polygon's interior is on the
    /// left.
    Ring,
}

/// One straight segment of a shape. Its length is zero only if it represents a point, or a line or ring collapsed to
/// a point.
#[derive(Clone, Copy, Debug)]
pub struct Segment {
    pub a: Coord,
    pub b: Coord,
    pub role: Role,
    /// Identifies the linestring or polygon ring that this segment belongs to. The points, linestrings and rings of a
    /// geometry are numbered together, from 0.
    pub chain: u32,
    /// Identifies the polygon that this segment is an edge of, among the polygons of its geometry. The value is the `chain`
    /// number of that polygon's outer ring, also for the edges of holes.
    pub polygon: u32,
}

/// Returns the side of the line from `a` to `b` on which `c` lies: positive for left, 0 for on the line, and negative for
/// right. The test has no rounding error.
#[inline]
pub fn side(a: Coord, b: Coord, c: Coord) -> i8 {
    match RobustKernel::orient2d(a, b, c) {
        Orientation::CounterClockwise => 1,
        Orientation::Clockwise => -1,
        Orientation::Collinear => 0,
    }
}

/// Compares two points by x and then by y. Positive and negative zero are equal.
pub fn by_position(a: &Coord, b: &Coord) -> Ordering {
    let order = |a: f64, b: f64| (a + 0.0).total_cmp(&(b + 0.0));
    order(a.x, b.x).then_with(|| order(a.y, b.y))
}

pub fn distance(a: Coord, b: Coord) -> f64 {
    (a.x - b.x).hypot(a.y - b.y)
}

/// Checks that a box's coordinates are small enough to multiply without overflow. Fails with 22003 otherwise.
pub fn check_range(bounds: &Bounds) -> Result<()> {
    let [x0, y0, x1, y1] = *bounds;
    if x0.min(y0) < -COORDINATE_MAX || x1.max(y1) > COORDINATE_MAX {
        let message = format!("coordinates beyond {COORDINATE_MAX:e} cannot be measured");
        return Err(Failure::new(SqlState::NumericOutOfRange, message));
    }
    Ok(())
}

impl Segment {
    #[inline]
    pub fn bounds(&self) -> Bounds {
        bounds::between(self.a, self.b)
    }

    pub fn has(&self, c: Coord) -> bool {
        bounds::has(&self.bounds(), c) && side(self.a, self.b, c) == 0
    }

    /// Whether two segments have a common point. The caller must have checked that their bounding boxes intersect.
    pub fn meets(&self, other: &Segment) -> bool {
        let straddles = |s: &Segment, t: &Segment| side(s.a, s.b, t.a) * side(s.a, s.b, t.b) <= 0;
        straddles(self, other) && straddles(other, self)
    }

    /// Whether `other`, which must be parallel to this segment, points in the same direction.
    pub fn has_direction_of(&self, other: &Segment) -> bool {
        by_position(&self.a, &self.b) == by_position(&other.a, &other.b)
    }

    /// Returns the distance from `c` to the segment, and the point of the segment that is nearest to `c`.
    pub fn nearest(&self, c: Coord) -> (f64, Coord) {
        if self.role == Role::Point {
            return (distance(c, self.a), self.a);
        }
        // A power of two keeps the squares from underflowing, and rounds nothing.
        let (along, to) = (self.b - self.a, c - self.a);
        let is_tiny = along.x.abs().max(along.y.abs()) < 1e-100;
        let scaled = along * if is_tiny { 2f64.powi(500) } else { 1.0 };
        let dot = |v: Coord| v.x * scaled.x + v.y * scaled.y;
        let foot = match dot(to) / dot(along) {
            share if share >= 1.0 => self.b,
            share if share > 0.0 => self.a + along * share,
            _ => self.a,
        };
        // Rounding must not take it below the bounds that indexes use.
        let least = bounds::gap(&self.bounds(), &bounds::between(c, c));
        (distance(c, foot).max(least), foot)
    }
}

/// A planar geometry with an index of its segments, which speeds up repeated intersection and distance tests. The index
/// is a tree of bounding boxes.
#[derive(Debug)]
pub struct Prepared {
    pub(super) srid: i32,
    pub(super) kind: Kind,
    bounds: Bounds,
    /// The least and the greatest role of its segments.
    roles: (Role, Role),
    segments: Vec<Segment>,
    /// For each leaf of the tree, its position in `segments`. Empty if both have the same order.
    leaves: Vec<u32>,
    /// The boxes of the tree, those above the segments first.
    levels: Vec<Vec<Bounds>>,
    /// The boundary of the lines: points at which an odd number of them end. Sorted.
    ends: Vec<Coord>,
}

#[derive(Default)]
struct Builder {
    segments: Vec<Segment>,
    ends: Vec<Coord>,
    chains: u32,
}

impl Builder {
    fn shape(&mut self, shape: &Shape) {
        match shape {
            Shape::Point(point) => self.point(point.0),
            Shape::MultiPoint(points) => {
                let from = self.segments.len();
                budget::spend(points.0.len() * 8);
                points.iter().for_each(|point| self.point(point.0));
                // Points come in any order. Sorted, they give the tree narrow boxes.
                self.segments[from..].sort_unstable_by(|s, t| by_position(&s.a, &t.a));
            }
            Shape::LineString(line) => self.line(line),
            Shape::MultiLineString(lines) => lines.iter().for_each(|line| self.line(line)),
            Shape::Polygon(polygon) => self.polygon(polygon),
            Shape::MultiPolygon(polygons) => polygons.iter().for_each(|p| self.polygon(p)),
            Shape::GeometryCollection(parts) => parts.iter().for_each(|part| self.shape(part)),
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => {}
        }
    }

    fn point(&mut self, c: Coord) {
        if !c.x.is_nan() {
            self.push(c, c, Role::Point, self.chains);
            self.chains += 1;
        }
    }

    fn push(&mut self, a: Coord, b: Coord, role: Role, polygon: u32) {
        self.segments.push(Segment {
            a,
            b,
            role,
            chain: self.chains,
            polygon,
        });
    }

    /// Gives the segments that were added, unless the chain has no length.
    fn chain(&mut self, points: &[Coord], role: Role, polygon: u32) -> &mut [Segment] {
        budget::spend(points.len());
        budget::reserve(points.len() * size_of::<Segment>());
        self.segments.reserve(points.len());
        let from = self.segments.len();
        for pair in points.windows(2).filter(|pair| pair[0] != pair[1]) {
            self.push(pair[0], pair[1], role, polygon);
        }
        let to = self.segments.len();
        match points.first() {
            Some(only) if from == to => self.point(*only),
            _ => self.chains += 1,
        }
        &mut self.segments[from..to]
    }

    fn line(&mut self, line: &LineString) {
        if !self.chain(&line.0, Role::Line, self.chains).is_empty() {
            self.ends.extend([line.0[0], line.0[line.0.len() - 1]]);
        }
    }

    fn polygon(&mut self, polygon: &Polygon) {
        let number = self.chains;
        let rings = std::iter::once(polygon.exterior()).chain(polygon.interiors());
        for (at, ring) in rings.enumerate() {
            let is_reversed = ring.is_cw() == (at == 0);
            let segments = self.chain(&ring.0, Role::Ring, number);
            if is_reversed {
                segments.reverse();
                segments.iter_mut().for_each(|s| (s.a, s.b) = (s.b, s.a));
            }
        }
    }
}

/// Returns the positions of `segments` in an order in which parts that lie close together are neighbours. The segments of a
/// chain keep their order, and the rings of a polygon stay together.
fn arranged(segments: &[Segment]) -> Vec<u32> {
    budget::reserve(segments.len() * size_of::<u32>());
    let (mut chains, mut start) = (Vec::new(), 0);
    for chain in budget::ticking(segments.chunk_by(|s, t| s.chain == t.chain)) {
        chains.push(start..start + chain.len() as u32);
        start += chain.len() as u32;
    }
    let first = |chain: &Range<u32>| &segments[chain.start as usize];
    // A ring without length is a point between the other rings of its polygon.
    chains.sort_by_key(|chain| first(chain).polygon);
    let parts = chains.chunk_by_mut(|a, b| first(a).polygon == first(b).polygon);
    let mut parts: Vec<_> = parts.collect();
    arrange(&mut parts, &|part| first(&part[0]).a);
    for rings in &mut parts {
        arrange(&mut rings[1..], &|ring| first(ring).a);
    }
    parts
        .iter()
        .flat_map(|part| part.iter().cloned().flatten())
        .collect()
}

/// Orders items like the leaves of a k-d tree: each half lies on one side of a cut across the longer axis.
fn arrange<T>(items: &mut [T], place: &impl Fn(&T) -> Coord) {
    if items.len() > 2 {
        budget::spend(items.len());
        let [x0, y0, x1, y1] = bounds::around(items.iter().map(place));
        let key = |c: Coord| if x1 - x0 >= y1 - y0 { c.x } else { c.y };
        let half = items.len().next_power_of_two() / 2;
        items.select_nth_unstable_by(half, |a, b| key(place(a)).total_cmp(&key(place(b))));
        let (lower, upper) = items.split_at_mut(half);
        arrange(lower, place);
        arrange(upper, place);
    }
}

impl Prepared {
    /// Indexes boxes, which must not be empty. A search reports each by its position among them, as its diagonal.
    pub fn of_boxes(boxes: impl Iterator<Item = Bounds>) -> Result<Prepared> {
        let diagonal = |[x0, y0, x1, y1]: Bounds| LineString::from(vec![(x0, y0), (x1, y1)]);
        Prepared::of_shape(&Shape::MultiLineString(boxes.map(diagonal).collect()), 0)
    }

    /// Indexes the segments of a geometry. Fails with 22003 for coordinates that are too large.
    pub fn new(geometry: &Geometry) -> Result<Prepared> {
        Prepared::of_shape(geometry.shape(), geometry.srid())
    }

    pub fn of_shape(shape: &Shape, srid: i32) -> Result<Prepared> {
        let mut builder = Builder::default();
        builder.shape(shape);
        let (segments, mut ends) = (builder.segments, builder.ends);
        ends.sort_unstable_by(by_position);
        let odd = ends
            .chunk_by(|a, b| a == b)
            .filter(|same| same.len() % 2 == 1);
        let all = |group: &[Segment]| {
            let boxes = group.iter().map(Segment::bounds);
            boxes.fold(bounds::EMPTY, bounds::union)
        };
        let above = |group: &[Bounds]| group.iter().copied().fold(bounds::EMPTY, bounds::union);
        let mut levels: Vec<Vec<Bounds>> = Vec::new();
        let mut leaves = Vec::new();
        if segments.len() > FANOUT && builder.chains > crate::threshold(UNARRANGED_MAX, 1) {
            leaves = arranged(&segments);
            let groups = leaves.chunks(FANOUT).map(|group| {
                let boxes = group.iter().map(|at| segments[*at as usize].bounds());
                boxes.fold(bounds::EMPTY, bounds::union)
            });
            levels.push(groups.collect());
        } else if segments.len() > FANOUT {
            levels.push(segments.chunks(FANOUT).map(all).collect());
        }
        while let Some(top) = levels.last().filter(|top| top.len() > FANOUT) {
            levels.push(top.chunks(FANOUT).map(above).collect());
        }
        let bounds = levels
            .last()
            .map_or_else(|| all(&segments), |top| above(top));
        check_range(&bounds)?;
        let widen = |(low, high): (Role, Role), s: &Segment| (low.min(s.role), high.max(s.role));
        Ok(Prepared {
            srid,
            kind: Kind::of(shape),
            bounds,
            roles: segments.iter().fold((Role::Ring, Role::Point), widen),
            ends: odd.map(|same| same[0]).collect(),
            segments,
            leaves,
            levels,
        })
    }

    pub fn bounds(&self) -> &Bounds {
        &self.bounds
    }

    pub fn segments(&self) -> &[Segment] {
        &self.segments
    }

    /// Returns the end points that form the boundary of the shape's linestrings. A point counts only if an odd number of
    /// line ends lie on it. So a closed line has none.
    pub fn ends(&self) -> &[Coord] {
        &self.ends
    }

    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// The highest dimension among the shape's parts, as a [`Role`].
    pub(super) fn role(&self) -> Role {
        self.roles.1
    }

    /// Whether the shape is a collection or has parts of different dimensions, so that its parts may overlap.
    pub(super) fn is_mixed(&self) -> bool {
        self.kind == Kind::GeometryCollection || self.roles.0 < self.roles.1
    }

    /// Returns the coordinates of the shape if it is a single point.
    pub(super) fn point(&self) -> Option<Coord> {
        match &self.segments[..] {
            [only] if only.role == Role::Point => Some(only.a),
            _ => None,
        }
    }

    pub(super) fn is_end(&self, c: Coord) -> bool {
        let found = self.ends.binary_search_by(|end| by_position(end, &c));
        found.is_ok()
    }

    /// Calls `visit` with the index and the value of each segment whose bounding box satisfies `is_wanted`. Stops
    /// and returns true as soon as `visit` returns true. The segments of a chain come in their order, and those of a
    /// polygon come together.
    ///
    /// `is_wanted` also prunes the tree of bounding boxes. So if it accepts a box, it must accept every enclosing box.
    pub fn search(
        &self,
        is_wanted: impl Fn(&Bounds) -> bool,
        mut visit: impl FnMut(usize, &Segment) -> bool,
    ) -> bool {
        is_wanted(&self.bounds)
            && self.descend(self.levels.len(), 0..FANOUT, &is_wanted, &mut visit)
    }

    fn descend(
        &self,
        level: usize,
        nodes: Range<usize>,
        is_wanted: &impl Fn(&Bounds) -> bool,
        visit: &mut impl FnMut(usize, &Segment) -> bool,
    ) -> bool {
        budget::spend(FANOUT / 2);
        let Some(below) = level.checked_sub(1) else {
            return (nodes.start..nodes.end.min(self.segments.len())).any(|leaf| {
                let at = self.leaves.get(leaf).map_or(leaf, |at| *at as usize);
                is_wanted(&self.segments[at].bounds()) && visit(at, &self.segments[at])
            });
        };
        let mut boxes = nodes.clone().zip(&self.levels[below][nodes.start..]);
        boxes.any(|(at, bounds)| {
            let children = at * FANOUT..(at + 1) * FANOUT;
            is_wanted(bounds) && self.descend(below, children, is_wanted, visit)
        })
    }

    /// Calls `visit` for each segment whose bounding box intersects `area`. As in [`Prepared::search`], it stops and
    /// returns true as soon as `visit` returns true.
    pub fn near(&self, area: &Bounds, visit: impl FnMut(usize, &Segment) -> bool) -> bool {
        self.search(|bounds| bounds::meet(bounds, area), visit)
    }

    /// Returns whether the point `c` is inside, on the boundary of, or outside the area that the shape's polygons cover.
    /// Polygon edges for which `counts` returns false are ignored.
    pub fn locate_in_area(&self, c: Coord, counts: impl Fn(&Segment) -> bool) -> Location {
        if self.role() != Role::Ring || !bounds::has(&self.bounds, c) {
            return Location::Exterior;
        }
        let (mut polygon, mut is_odd, mut is_on) = (u32::MAX, false, false);
        let mut boundaries = 0;
        let is_on_ray = |b: &Bounds| b[1] <= c.y && c.y <= b[3] && c.x <= b[2];
        self.search(is_on_ray, |_, s| {
            if s.role != Role::Ring || !counts(s) {
                return false;
            }
            if s.polygon != polygon {
                if is_odd && !is_on {
                    return true;
                }
                (polygon, is_odd, is_on) = (s.polygon, false, false);
            }
            let is_upward = s.b.y > c.y;
            let straddles = (s.a.y > c.y) != is_upward;
            if c.x < s.a.x.min(s.b.x) {
                is_odd ^= straddles;
                return false;
            }
            match side(s.a, s.b, c) {
                0 => boundaries += usize::from(!std::mem::replace(&mut is_on, true)),
                side => is_odd ^= straddles && (side > 0) == is_upward,
            }
            false
        });
        match boundaries {
            _ if is_odd && !is_on => Location::Interior,
            0 => Location::Exterior,
            2.. if self.is_mixed() && self.is_enclosed(c) => Location::Interior,
            _ => Location::Boundary,
        }
    }

    /// Whether all edges at a point are shared by two polygons, as between the tiles of a collection.
    fn is_enclosed(&self, c: Coord) -> bool {
        let mut rays: Vec<(Coord, bool)> = Vec::new();
        self.near(&bounds::between(c, c), |_, s| {
            if s.role == Role::Ring && s.has(c) {
                let both = [(s.a, false), (s.b, true)];
                rays.extend(both.into_iter().filter(|(end, _)| *end != c));
            }
            false
        });
        rays.iter().all(|(end, is_outgoing)| {
            budget::ticking(&rays).any(|(other, is_other_outgoing)| {
                is_outgoing != is_other_outgoing
                    && by_position(&c, end) == by_position(&c, other)
                    && side(c, *end, *other) == 0
            })
        })
    }

    pub fn locate(&self, c: Coord) -> Location {
        let in_area = self.locate_in_area(c, |_| true);
        if in_area != Location::Exterior || self.roles.0 == Role::Ring {
            return in_area;
        }
        if self.is_end(c) {
            return Location::Boundary;
        }
        if self.near(&bounds::between(c, c), |_, s| s.has(c)) {
            Location::Interior
        } else {
            Location::Exterior
        }
    }

    /// Whether a line or ring of `other` begins in the area of this shape, or a point lies there.
    fn holds_start_of(&self, other: &Prepared) -> Option<Coord> {
        if self.role() != Role::Ring {
            return None;
        }
        let mut chain = u32::MAX;
        let mut found = None;
        other.near(&self.bounds, |_, s| {
            let is_new = std::mem::replace(&mut chain, s.chain) != s.chain;
            let is_inside = is_new && self.locate_in_area(s.a, |_| true) != Location::Exterior;
            found = is_inside.then_some(s.a);
            is_inside
        });
        found
    }

    /// A common point, if there is one.
    fn common_point(&self, other: &Prepared) -> Option<Coord> {
        if self.segments.len() < other.segments.len() {
            return other.common_point(self);
        }
        if let Some(c) = other.point() {
            return (self.locate(c) != Location::Exterior).then_some(c);
        }
        let mut found = None;
        other.near(&self.bounds, |_, s| {
            self.near(&s.bounds(), |_, t| {
                found = s.meets(t).then(|| super::split::common_point(s, t));
                found.is_some()
            })
        });
        // The outlines do not meet, so each line and ring is on one side as a whole.
        found
            .or_else(|| self.holds_start_of(other))
            .or_else(|| other.holds_start_of(self))
    }

    pub fn intersects(&self, other: &Prepared) -> bool {
        bounds::meet(&self.bounds, &other.bounds) && self.common_point(other).is_some()
    }

    /// Returns the distance between two shapes and the nearest point on each. `None` if a shape is empty, or the distance
    /// is above `most`.
    pub fn nearest(&self, other: &Prepared, most: f64) -> Option<(f64, Coord, Coord)> {
        if self.segments.len() < other.segments.len() {
            return other.nearest(self, most).map(|(d, a, b)| (d, b, a));
        }
        if let Some(c) = self.common_point(other) {
            return Some((0.0, c, c));
        }
        let (least, mut found) = (Cell::new(most), None);
        for s in &other.segments {
            budget::tick();
            let area = s.bounds();
            let is_wanted = |bounds: &Bounds| bounds::gap(bounds, &area) <= least.get();
            self.search(is_wanted, |_, t| {
                let mut offer = |distance: f64, own: Coord, others: Coord| {
                    if distance < least.get() || distance == most && found.is_none() {
                        least.set(distance);
                        found = Some((distance, own, others));
                    }
                };
                budget::spend(8);
                let ends = if s.role == Role::Point { 1 } else { 2 };
                for c in [s.a, s.b].into_iter().take(ends) {
                    let (distance, own) = t.nearest(c);
                    offer(distance, own, c);
                }
                for c in [t.a, t.b].into_iter().filter(|_| s.role != Role::Point) {
                    let (distance, others) = s.nearest(c);
                    offer(distance, c, others);
                }
                false
            });
        }
        found
    }
}
