//! The DE-9IM matrix of two planar shapes, and the predicates that are defined by it.
//!
//! Each shape is cut by the other ([`Splitter`]). The places where they meet give the entries of dimension 0, the
//! pieces those of dimension 1, and the two sides of the pieces of rings those of dimension 2. A collection counts
//! as the union of its parts.

use std::fmt;

use ::geo::Coord;

use super::prepared::Location::{Boundary, Exterior, Interior};
use super::prepared::{Location, Prepared, Role, Segment};
use super::split::{Cover, Meeting, Splitter, meeting};
use super::{bounds, invalid, mixed_srids};
use crate::budget;
use crate::failure::Result;

/// Describes how two shapes relate, as a 3×3 DE-9IM matrix. The rows are the interior, boundary and exterior of the
/// first shape, and the columns those of the second. Each cell is the dimension of their intersection, or -1 if it is
/// empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Matrix([[i8; 3]; 3]);

impl Matrix {
    /// Computes how the interiors, boundaries and exteriors of two shapes intersect (their DE-9IM matrix). Fails with 22023
    /// if their SRIDs differ.
    pub fn of(a: &Prepared, b: &Prepared) -> Result<Matrix> {
        check_srids(a, b)?;
        let mut cells = [[-1, -1, -1], [-1, -1, -1], [-1, -1, 2]];
        let mut note = |row: Location, column: Location, dimension: i8| {
            let cell = &mut cells[row as usize][column as usize];
            *cell = dimension.max(*cell);
        };
        walk(a, b, &mut note);
        walk(b, a, &mut |row, column, n| note(column, row, n));
        Ok(Matrix(cells))
    }

    fn matches(&self, pattern: &str) -> bool {
        symbols_match(&self.symbols(), pattern.as_bytes())
    }

    fn symbols(&self) -> [u8; 9] {
        std::array::from_fn(|at| b"F012"[(self.0[at / 3][at % 3] + 1) as usize])
    }
}

impl fmt::Display for Matrix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(&self.symbols()))
    }
}

fn symbols_match(matrix: &[u8], pattern: &[u8]) -> bool {
    matrix.iter().zip(pattern).all(|(is, wanted)| match wanted {
        b'*' => true,
        b'T' => *is != b'F',
        _ => is == wanted,
    })
}

/// Whether a DE-9IM matrix matches a pattern (`ST_RelateMatch`). Fails with 22023 unless both have nine symbols.
pub fn matches(matrix: &str, pattern: &str) -> Result<bool> {
    let checked = |text: &str| {
        let is_symbol = |c: u8| b"TF*012".contains(&c.to_ascii_uppercase());
        if text.len() == 9 && text.bytes().all(is_symbol) {
            Ok(text.to_ascii_uppercase())
        } else {
            Err(invalid("invalid intersection matrix")
                .with_hint("A matrix has nine of the symbols T, F, *, 0, 1 and 2."))
        }
    };
    let (matrix, pattern) = (checked(matrix)?, checked(pattern)?);
    Ok(symbols_match(matrix.as_bytes(), pattern.as_bytes()))
}

/// Checks that two shapes have the same SRID (spatial reference id), and fails with 22023 otherwise.
pub fn check_srids(a: &Prepared, b: &Prepared) -> Result<()> {
    if a.srid == b.srid {
        Ok(())
    } else {
        Err(mixed_srids((a.kind, a.srid), (b.kind, b.srid)))
    }
}

type Note<'a> = &'a mut dyn FnMut(Location, Location, i8);

/// Notes where the points, lines and rings of `own` are in `other`.
fn walk(own: &Prepared, other: &Prepared, note: Note<'_>) {
    for end in budget::ticking(own.ends()) {
        note(own.locate(*end), other.locate(*end), 0);
    }
    if own.is_mixed() {
        let mut splitter = Splitter::new([other, own]);
        for s in own.segments() {
            visit(own, other, s, &mut splitter, note);
        }
        return;
    }
    let (mut splitter, mut visited) = (Splitter::new([other]), 0);
    own.near(other.bounds(), |_, s| {
        visit(own, other, s, &mut splitter, note);
        visited += 1;
        false
    });
    if visited < own.segments().len() {
        note(Interior, Exterior, own.role() as i8);
        if own.role() == Role::Ring {
            note(Boundary, Exterior, 1);
        }
    }
}

/// The shapes of the splitter are `other` and, if its parts may overlap, `own`.
fn visit<const N: usize>(
    own: &Prepared,
    other: &Prepared,
    s: &Segment,
    splitter: &mut Splitter<'_, N>,
    note: Note<'_>,
) {
    if s.role == Role::Point {
        let location = if N > 1 { own.locate(s.a) } else { Interior };
        return note(location, other.locate(s.a), 0);
    }
    splitter.split(s);
    for contact in splitter.contacts.iter().filter(|c| c.shape == 0) {
        let t = &other.segments()[contact.segment];
        let at = |shape, segment| locate_on(shape, segment, contact.at, contact.is_crossing);
        note(at(own, s), at(other, t), 0);
    }
    let alone = Cover {
        left: s.role == Role::Ring,
        right: false,
        line: Some(0),
    };
    let area = |is_inside| if is_inside { Interior } else { Exterior };
    for piece in &splitter.pieces {
        let (theirs, ours) = (piece.covers[0], *piece.covers.get(1).unwrap_or(&alone));
        note(ours.location(), theirs.location(), 1);
        note(area(ours.left), area(theirs.left), 2);
        note(area(ours.right), area(theirs.right), 2);
    }
}

/// Where a point of a segment is in its shape. `is_rounded`: it may be slightly off the segment.
fn locate_on(shape: &Prepared, s: &Segment, c: Coord, is_rounded: bool) -> Location {
    if shape.is_mixed() && !is_rounded {
        return shape.locate(c);
    }
    if shape.is_mixed() {
        // Whether rings that run along the segment there have their area on its left, and on its right.
        let (mut left, mut right) = (false, false);
        let mut bordering = Vec::new();
        shape.near(&s.bounds(), |_, t| {
            if t.role == Role::Ring
                && let Some(Meeting::Overlap(p, q)) = meeting(s, t)
                && bounds::has(&bounds::between(p, q), c)
            {
                left |= s.has_direction_of(t);
                right |= !s.has_direction_of(t);
                bordering.push(t.polygon);
            }
            false
        });
        bordering.sort_unstable();
        match shape.locate_in_area(c, |t| bordering.binary_search(&t.polygon).is_err()) {
            _ if left && right => return Interior,
            Exterior if left || right => return Boundary,
            Exterior => {}
            location => return location,
        }
    }
    if s.role == Role::Ring || shape.is_end(c) {
        Boundary
    } else {
        Interior
    }
}

/// A spatial predicate on two shapes. Each variant stands for a SQL function, such as `Contains` for `ST_Contains`.
/// Shapes with no common point satisfy only `Disjoint`, except that two empty shapes also satisfy `Equals`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Relation {
    Intersects,
    Disjoint,
    Contains,
    Within,
    ContainsProperly,
    Covers,
    CoveredBy,
    Equals,
    Touches,
    Crosses,
    Overlaps,
}

impl Relation {
    /// Returns the spatial relation that a SQL function tests, such as `Within` for `st_within`.
    pub fn named(function: &str) -> Option<Relation> {
        Some(match function {
            "st_intersects" => Relation::Intersects,
            "st_disjoint" => Relation::Disjoint,
            "st_contains" => Relation::Contains,
            "st_within" => Relation::Within,
            "st_containsproperly" => Relation::ContainsProperly,
            "st_covers" => Relation::Covers,
            "st_coveredby" => Relation::CoveredBy,
            "st_equals" => Relation::Equals,
            "st_touches" => Relation::Touches,
            "st_crosses" => Relation::Crosses,
            "st_overlaps" => Relation::Overlaps,
            _ => return None,
        })
    }

    /// Whether the relation holds between `a` and `b`. Fails with 22023 if their reference systems differ.
    pub fn holds(self, a: &Prepared, b: &Prepared) -> Result<bool> {
        use Relation::*;
        check_srids(a, b)?;
        let is = |pattern| Matrix::of(a, b).map(|matrix| matrix.matches(pattern));
        let (role, other_role) = (a.role(), b.role());
        match self {
            Intersects => Ok(a.intersects(b)),
            Disjoint => Ok(!a.intersects(b)),
            Equals if a.is_empty() && b.is_empty() => Ok(true),
            _ if !bounds::meet(a.bounds(), b.bounds()) => Ok(false),
            Within => Contains.holds(b, a),
            CoveredBy => Covers.holds(b, a),
            Contains | ContainsProperly | Covers | Equals
                if !bounds::covers(a.bounds(), b.bounds()) =>
            {
                Ok(false)
            }
            Contains | ContainsProperly if let Some(c) = b.point() => Ok(a.locate(c) == Interior),
            Covers if let Some(c) = b.point() => Ok(a.locate(c) != Exterior),
            Contains => is("T*****FF*"),
            ContainsProperly => is("T**FF*FF*"),
            Covers => is("******FF*"),
            Equals => is("T*F**FFF*"),
            Touches => Ok(a.intersects(b) && is("F********")?),
            Crosses if role < other_role => is("T*T******"),
            Crosses if role > other_role => is("T*****T**"),
            Crosses => Ok(role == Role::Line && is("0********")?),
            Overlaps if role != other_role => Ok(false),
            Overlaps if role == Role::Line => is("1*T***T**"),
            Overlaps => is("T*T***T**"),
        }
    }
}
