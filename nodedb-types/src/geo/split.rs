//! Cuts a segment where it meets other shapes, and tells how each piece lies in them.
//!
//! Relations, overlays of lines and the test of validity are built on this. Whether segments cross, touch or
//! overlap is decided exactly. Only the point of a crossing is rounded.

use ::geo::line_intersection::{LineIntersection, line_intersection};
use ::geo::{Coord, Line};

use super::prepared::{Location, Prepared, Role, Segment, by_position};
use crate::budget;

/// The intersection of two segments.
#[derive(Clone, Copy, Debug)]
pub enum Meeting {
    /// The two segments cross at this point, which is not an end point of either. The coordinates are computed, so they may
    /// have a rounding error.
    Crossing(Coord),
    /// The segments touch at an end point of one of them.
    Touch(Coord),
    Overlap(Coord, Coord),
}

/// Returns where the segments `s` and `t` cross, touch or overlap, or `None` if they do not meet. Both must be edges of
/// lines or polygons, not points. Swapping or reversing them does not change the result.
pub fn meeting(s: &Segment, t: &Segment) -> Option<Meeting> {
    budget::spend(4);
    let line = |s: &Segment| {
        if by_position(&s.a, &s.b).is_le() {
            Line::new(s.a, s.b)
        } else {
            Line::new(s.b, s.a)
        }
    };
    let (p, q) = (line(s), line(t));
    let order = by_position(&p.start, &q.start).then_with(|| by_position(&p.end, &q.end));
    let (p, q) = if order.is_le() { (p, q) } else { (q, p) };
    Some(match line_intersection(p, q)? {
        LineIntersection::SinglePoint {
            intersection,
            is_proper: true,
        } => Meeting::Crossing(on_axes(intersection, [p, q])),
        LineIntersection::SinglePoint { intersection, .. } => Meeting::Touch(intersection),
        LineIntersection::Collinear { intersection: both } if both.start == both.end => {
            Meeting::Touch(both.start)
        }
        LineIntersection::Collinear { intersection: both } => {
            Meeting::Overlap(both.start, both.end)
        }
    })
}

/// A crossing with a horizontal or vertical line has that line's coordinate exactly.
fn on_axes(mut c: Coord, lines: [Line; 2]) -> Coord {
    for Line { start, end } in lines {
        c.x = if start.x == end.x { start.x } else { c.x };
        c.y = if start.y == end.y { start.y } else { c.y };
    }
    c + Coord::zero()
}

/// Returns a common point of two segments that are known to intersect.
pub(super) fn common_point(s: &Segment, t: &Segment) -> Coord {
    match (s.role, t.role) {
        (Role::Point, _) => s.a,
        (_, Role::Point) => t.a,
        _ => match meeting(s, t) {
            Some(Meeting::Crossing(c) | Meeting::Touch(c) | Meeting::Overlap(c, _)) => c,
            None => s.a,
        },
    }
}

/// Describes where a piece of a line segment lies relative to a shape. The piece is inside a polygon if the interior is
/// on both its `left` and its `right`, and on the boundary if it is on one side only. `line` is set if the piece runs
/// along a linestring.
#[derive(Clone, Copy, Default, Debug)]
pub struct Cover {
    /// Whether the interior of a polygon lies directly to the left of the segment piece that this `Cover` describes.
    /// `right` says the same for the other side.
    pub left: bool,
    pub right: bool,
    /// Set if the segment piece that this `Cover` describes runs along a linestring of the shape. The value is the index,
    /// among the shape's segments, of the first one that the piece overlaps.
    pub line: Option<usize>,
}

impl Cover {
    pub fn location(&self) -> Location {
        match (self.left, self.right, self.line) {
            (true, true, _) | (false, false, Some(_)) => Location::Interior,
            (false, false, None) => Location::Exterior,
            _ => Location::Boundary,
        }
    }
}

/// A part of a line segment, after the segment was cut at every point where it meets one of `N` shapes. So no edge of
/// these shapes crosses the piece.
#[derive(Clone, Copy, Debug)]
pub struct Piece<const N: usize> {
    pub a: Coord,
    pub b: Coord,
    /// For each of the `N` shapes that the segment was cut against: whether this piece lies inside it, outside it or on its
    /// boundary.
    pub covers: [Cover; N],
}

/// A point where the line segment that a `Splitter` is cutting touches or crosses a shape.
#[derive(Clone, Copy, Debug)]
pub struct Contact {
    pub at: Coord,
    pub is_crossing: bool,
    pub shape: usize,
    pub segment: usize,
}

/// A stretch along which a segment runs with one of a shape, by positions on it.
struct Overlap {
    from: f64,
    to: f64,
    shape: usize,
    segment: usize,
}

/// Cuts a line segment into pieces wherever it meets one of `N` shapes. Also finds whether each piece lies inside,
/// outside or on the boundary of each shape. Spatial predicates and overlays, such as intersections, use this.
pub struct Splitter<'a, const N: usize> {
    shapes: [&'a Prepared; N],
    /// The output of the last call of `split`: the pieces into which it cut the segment, from the segment's start to its
    /// end.
    pub pieces: Vec<Piece<N>>,
    /// The points where the segment from the last `split` call touches or crosses one of the `N` shapes.
    pub contacts: Vec<Contact>,
    overlaps: Vec<Overlap>,
    cuts: Vec<Coord>,
    /// For each shape, the last vertex that was located off its rings, and whether it is inside.
    located: [Option<(Coord, bool)>; N],
}

impl<'a, const N: usize> Splitter<'a, N> {
    pub fn new(shapes: [&'a Prepared; N]) -> Self {
        Splitter {
            shapes,
            pieces: Vec::new(),
            contacts: Vec::new(),
            overlaps: Vec::new(),
            cuts: Vec::new(),
            located: [None; N],
        }
    }

    /// Cuts the line or polygon edge `s` wherever it meets one of the splitter's `N` shapes. Stores the resulting parts in
    /// `self.pieces`, and the meeting points in `self.contacts`.
    pub fn split(&mut self, s: &Segment) {
        let along = s.b - s.a;
        let position = |c: Coord| {
            if along.x.abs() >= along.y.abs() {
                c.x * along.x.signum() + 0.0
            } else {
                c.y * along.y.signum() + 0.0
            }
        };
        self.find_contacts(s, position);
        let (start, end) = (position(s.a), position(s.b));
        self.cuts.clear();
        // Of cuts at one position the first is kept, so exact ones come before rounded ones.
        for is_crossing in [false, true] {
            let contacts = self
                .contacts
                .iter()
                .filter(|c| c.is_crossing == is_crossing);
            let inner = contacts.filter(|c| start < position(c.at) && position(c.at) < end);
            self.cuts.extend(inner.map(|c| c.at));
        }
        self.cuts.extend([s.a, s.b]);
        self.cuts
            .sort_by(|a, b| position(*a).total_cmp(&position(*b)));
        self.cuts.dedup_by_key(|c| position(*c));
        let is_free = |shape: usize, vertex: Coord| {
            let mut own = self.contacts.iter().filter(|c| c.shape == shape);
            !own.any(|c| position(c.at) == position(vertex))
        };
        let free: [_; N] = std::array::from_fn(|at| [is_free(at, s.a), is_free(at, s.b)]);
        self.pieces.clear();
        for at in 1..self.cuts.len() {
            let (a, b) = (self.cuts[at - 1], self.cuts[at]);
            let covers = std::array::from_fn(|shape| {
                let vertices = [
                    (a == s.a && free[shape][0]).then_some(a),
                    (b == s.b && free[shape][1]).then_some(b),
                ];
                self.cover(
                    shape,
                    s,
                    [position(a), position(b)],
                    vertices,
                    (a + b) / 2.0,
                )
            });
            self.pieces.push(Piece { a, b, covers });
        }
    }

    fn find_contacts(&mut self, s: &Segment, position: impl Fn(Coord) -> f64) {
        self.contacts.clear();
        self.overlaps.clear();
        for (shape, prepared) in self.shapes.into_iter().enumerate() {
            prepared.near(&s.bounds(), |segment, t| {
                let contact = |at, is_crossing| Contact {
                    at,
                    is_crossing,
                    shape,
                    segment,
                };
                match (t.role != Role::Point).then(|| meeting(s, t)).flatten() {
                    None => {}
                    Some(Meeting::Crossing(c)) => self.contacts.push(contact(c, true)),
                    Some(Meeting::Touch(c)) => self.contacts.push(contact(c, false)),
                    Some(Meeting::Overlap(p, q)) => {
                        self.contacts.extend([contact(p, false), contact(q, false)]);
                        self.overlaps.push(Overlap {
                            from: position(p).min(position(q)),
                            to: position(p).max(position(q)),
                            shape,
                            segment,
                        });
                    }
                }
                false
            });
        }
        // `cover` takes the first line, and searches among the numbers of polygons.
        self.overlaps
            .sort_unstable_by_key(|overlap| overlap.segment);
    }

    /// `vertices`: the ends of the piece that are exact and touch nothing of the shape. They tell where the piece
    /// is better than its middle, which is rounded.
    fn cover(
        &mut self,
        shape: usize,
        s: &Segment,
        [from, to]: [f64; 2],
        vertices: [Option<Coord>; 2],
        middle: Coord,
    ) -> Cover {
        let prepared = self.shapes[shape];
        let mut cover = Cover::default();
        let mut bordering = Vec::new();
        budget::spend(1 + self.overlaps.len());
        let is_along = |o: &&Overlap| o.shape == shape && o.from <= from && to <= o.to;
        for overlap in self.overlaps.iter().filter(is_along) {
            let t = &prepared.segments()[overlap.segment];
            if t.role == Role::Line {
                cover.line = cover.line.or(Some(overlap.segment));
                continue;
            }
            if s.has_direction_of(t) {
                cover.left = true;
            } else {
                cover.right = true;
            }
            bordering.push(t.polygon);
        }
        let known = self.located[shape].filter(|(c, _)| vertices[0] == Some(*c));
        let is_inside = match known {
            Some((_, is_inside)) => is_inside,
            None if !bordering.is_empty() && !prepared.is_mixed() => false,
            None => {
                let c = vertices[0].or(vertices[1]).unwrap_or(middle);
                // The overlaps are sorted by segment, so this list is sorted too.
                let counts = |t: &Segment| bordering.binary_search(&t.polygon).is_err();
                prepared.locate_in_area(c, counts) != Location::Exterior
            }
        };
        self.located[shape] = vertices[1].map(|c| (c, is_inside));
        cover.left |= is_inside;
        cover.right |= is_inside;
        cover
    }
}
