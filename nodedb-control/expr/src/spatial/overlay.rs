//! Intersection, union and difference of shapes of all kinds.
//!
//! Polygons are overlaid by [`clip`]. Lines are cut where they meet each other or the other operand, and the wanted
//! pieces are joined again. A result has no part that lies in a part of a higher dimension.

use geo::{Coord, CoordsIter, LineString, MultiLineString, MultiPolygon, Point, Polygon};
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::prepared::{Location, Prepared, Role, by_position};
use nodedb_types::geo::split::{Cover, Splitter};
use nodedb_types::geo::{Geometry, Kind, Shape, planar};
use nodedb_types::{Result, budget};

use super::clip::{self, FillRule, OverlayRule};
use super::{Parts, dimension};

fn prepared_lines(lines: &[LineString]) -> Result<Prepared> {
    Prepared::of_shape(&Shape::MultiLineString(MultiLineString(lines.to_vec())), 0)
}

fn prepared_polygons(polygons: &[Polygon]) -> Result<Prepared> {
    Prepared::of_shape(&Shape::MultiPolygon(MultiPolygon(polygons.to_vec())), 0)
}

/// Lines, and the polygons among the shapes that cover them.
fn prepared_collection(lines: &[LineString], polygons: &[Polygon]) -> Result<Prepared> {
    let lines = Shape::MultiLineString(MultiLineString(lines.to_vec()));
    let polygons = Shape::MultiPolygon(MultiPolygon(polygons.to_vec()));
    Prepared::of_shape(&Shape::GeometryCollection(vec![lines, polygons].into()), 0)
}

fn box_of(polygons: &[Polygon]) -> Bounds {
    let shells = polygons.iter().flat_map(|p| p.exterior().coords_iter());
    bounds::around(budget::ticking(shells))
}

/// Polygons of one side that are far from the other side do not go through the grid.
fn overlay(a: Vec<Polygon>, b: Vec<Polygon>, rule: OverlayRule) -> Result<Vec<Polygon>> {
    let (box_a, box_b) = (box_of(&a), box_of(&b));
    let apart = |own: Vec<Polygon>, other: &Bounds| -> (Vec<Polygon>, Vec<Polygon>) {
        let is_near = |p: &Polygon| bounds::meet(&box_of(std::slice::from_ref(p)), other);
        own.into_iter().partition(is_near)
    };
    let ((mut a, mut far_a), (mut b, mut far_b)) = (apart(a, &box_b), apart(b, &box_a));
    let mut result = Vec::new();
    if a.is_empty() || b.is_empty() {
        far_a.append(&mut a);
        far_b.append(&mut b);
    } else {
        let (a, b) = (clip::oriented(&a), clip::oriented(&b));
        result = clip::overlay(a, b, rule, FillRule::NonZero)?;
    }
    if rule != OverlayRule::Intersect {
        result.append(&mut far_a);
    }
    if matches!(rule, OverlayRule::Union | OverlayRule::Xor) {
        result.append(&mut far_b);
    }
    Ok(result)
}

/// The union of many polygons. Neighbours are merged first, so inner edges vanish early.
pub(super) fn merged(polygons: Vec<Polygon>) -> Result<Vec<Polygon>> {
    fn merge(mut all: Vec<(Coord, Polygon)>) -> Result<Vec<Polygon>> {
        if all.len() < 2 {
            return Ok(all.into_iter().map(|(_, polygon)| polygon).collect());
        }
        budget::spend(all.len() * 4);
        let [x0, y0, x1, y1] = bounds::around(all.iter().map(|(centre, _)| *centre));
        let key = |c: &Coord| if x1 - x0 >= y1 - y0 { c.x } else { c.y };
        let half = all.len() / 2;
        all.select_nth_unstable_by(half, |a, b| key(&a.0).total_cmp(&key(&b.0)));
        let upper = all.split_off(half);
        overlay(merge(all)?, merge(upper)?, OverlayRule::Union)
    }
    let with_centre = |polygon: Polygon| {
        let [x0, y0, x1, y1] = box_of(std::slice::from_ref(&polygon));
        (Coord::from((x0 + x1, y0 + y1)) / 2.0, polygon)
    };
    merge(polygons.into_iter().map(with_centre).collect())
}

/// The parts of an operand. Its polygons do not overlap.
fn parts_of(geometry: &Geometry) -> Result<Parts> {
    let mut parts = Parts::measurable(geometry)?;
    if geometry.kind() == Kind::GeometryCollection {
        parts.polygons = merged(parts.polygons)?;
    }
    Ok(parts)
}

/// The wanted pieces of lines, each once. They end where they meet another line or `other`.
fn cut(
    lines: &[LineString],
    other: &Prepared,
    is_wanted: impl Fn(&Cover) -> bool,
) -> Result<Vec<LineString>> {
    let own = prepared_lines(lines)?;
    let mut splitter = Splitter::new([other, &own]);
    let mut found: Vec<LineString> = Vec::new();
    // The line whose last piece was kept and may go on.
    let mut open = None;
    for (at, s) in own.segments().iter().enumerate() {
        if s.role == Role::Point {
            continue;
        }
        splitter.split(s);
        let is_node = splitter.contacts.iter().any(|contact| {
            let is_neighbour = contact.shape == 1 && contact.segment.abs_diff(at) <= 1;
            contact.at == s.a && !is_neighbour
        });
        for piece in &splitter.pieces {
            let is_kept = piece.covers[1].line == Some(at) && is_wanted(&piece.covers[0]);
            let goes_on = open == Some(s.chain) && piece.a == s.a && !is_node;
            match found.last_mut() {
                _ if !is_kept => {}
                Some(line) if goes_on => line.0.push(piece.b),
                _ => found.push(LineString(vec![piece.a, piece.b])),
            }
            open = is_kept.then_some(s.chain);
        }
    }
    Ok(found)
}

/// Cuts lines where they meet, and keeps each piece once.
pub(crate) fn noded(lines: &[LineString]) -> Result<Vec<LineString>> {
    cut(lines, &prepared_lines(&[])?, |_| true)
}

fn is_outside(cover: &Cover) -> bool {
    cover.location() == Location::Exterior
}

/// The wanted points, each once.
fn distinct(mut points: Vec<Point>, is_wanted: impl Fn(Coord) -> bool) -> Vec<Point> {
    budget::spend(points.len() * 8);
    points.sort_unstable_by(|a, b| by_position(&a.0, &b.0));
    points.dedup();
    budget::ticking(points).filter(|p| is_wanted(p.0)).collect()
}

pub(crate) fn intersection(a: &Geometry, b: &Geometry) -> Result<Geometry> {
    let (whole_a, whole_b) = planar::prepared(a, b)?;
    if let Some(empty) = [b, a].into_iter().find(|operand| operand.is_empty()) {
        return Ok(empty.clone());
    }
    let (ours, theirs) = (parts_of(a)?, parts_of(b)?);
    let (area_a, area_b) = (
        prepared_polygons(&ours.polygons)?,
        prepared_polygons(&theirs.polygons)?,
    );
    // Lines of both that are in the other, and borders with one polygon on each side.
    let mut lines = cut(&ours.lines, &whole_b, |cover| !is_outside(cover))?;
    lines.extend(cut(&theirs.lines, &whole_a, |c| {
        c.line.is_none() && !is_outside(c)
    })?);
    let mut splitter = Splitter::new([&area_b]);
    area_a.near(area_b.bounds(), |_, s| {
        if s.role == Role::Ring {
            splitter.split(s);
            let pieces = splitter.pieces.iter();
            let borders = pieces.filter(|p| p.covers[0].right && !p.covers[0].left);
            lines.extend(borders.map(|piece| LineString(vec![piece.a, piece.b])));
        }
        false
    });
    let polygons = overlay(ours.polygons, theirs.polygons, OverlayRule::Intersect)?;
    if [a, b].iter().any(|g| g.kind() == Kind::GeometryCollection) {
        lines = cut(&lines, &prepared_polygons(&polygons)?, is_outside)?;
    }
    let covered = prepared_collection(&lines, &polygons)?;
    let tolerance = if polygons.is_empty() {
        0.0
    } else {
        clip::tolerance(&bounds::union(*whole_a.bounds(), *whole_b.bounds()))
    };
    let is_apart = |c: Coord| {
        let around = bounds::widened(bounds::between(c, c), tolerance);
        covered.locate(c) == Location::Exterior
            && !covered.near(&around, |_, s| s.nearest(c).0 <= tolerance + rounding(c))
    };
    let parts = Parts {
        points: distinct(common_points(&whole_a, &whole_b), is_apart),
        lines,
        polygons,
    };
    let least = dimension(a.shape()).min(dimension(b.shape()));
    Geometry::of_shape(parts.into_shape(least), a.srid())
}

/// What rounding may have moved a crossing by.
fn rounding(c: Coord) -> f64 {
    (c.x.abs() + c.y.abs()) * 1e-14
}

/// The common points of two shapes that may be apart from their common lines and areas.
fn common_points(a: &Prepared, b: &Prepared) -> Vec<Point> {
    let mut points = Vec::new();
    for (own, other) in [(a, b), (b, a)] {
        own.near(other.bounds(), |_, s| {
            if s.role == Role::Point && other.locate(s.a) != Location::Exterior {
                points.push(Point(s.a));
            }
            false
        });
    }
    let mut splitter = Splitter::new([b]);
    a.near(b.bounds(), |_, s| {
        if s.role != Role::Point {
            splitter.split(s);
            // What crosses a ring goes on inside of it.
            let is_line = |at: usize| s.role == Role::Line && b.segments()[at].role == Role::Line;
            let contacts = splitter.contacts.iter();
            let single = contacts.filter(|c| !c.is_crossing || is_line(c.segment));
            points.extend(single.map(|contact| Point(contact.at)));
        }
        false
    });
    points
}

/// The union of some points and lines with polygons that do not overlap. `areas`: what these were made of.
fn united(parts: Parts, areas: &[Polygon]) -> Result<Parts> {
    if parts.points.is_empty() && parts.lines.is_empty() {
        return Ok(parts);
    }
    let covered = prepared_collection(&parts.lines, areas)?;
    let mut points = parts.points;
    let collapsed = covered.segments().iter().filter(|s| s.role == Role::Point);
    points.extend(collapsed.map(|s| Point(s.a)));
    let is_apart = |c: Coord| {
        covered.locate_in_area(c, |_| true) == Location::Exterior
            && !covered.near(&bounds::between(c, c), |_, s| {
                s.role != Role::Point && s.has(c)
            })
    };
    Ok(Parts {
        points: distinct(points, is_apart),
        lines: cut(&parts.lines, &prepared_collection(&[], areas)?, is_outside)?,
        polygons: parts.polygons,
    })
}

pub(crate) fn union(a: &Geometry, b: &Geometry) -> Result<Geometry> {
    a.check_srid(b)?;
    if a.is_empty() || b.is_empty() {
        return Ok(if a.is_empty() { b } else { a }.clone());
    }
    let (ours, theirs) = (parts_of(a)?, parts_of(b)?);
    let areas = [&ours.polygons[..], &theirs.polygons[..]].concat();
    let parts = Parts {
        points: [ours.points, theirs.points].concat(),
        lines: [ours.lines, theirs.lines].concat(),
        polygons: overlay(ours.polygons, theirs.polygons, OverlayRule::Union)?,
    };
    Geometry::of_shape(united(parts, &areas)?.into_shape(2), a.srid())
}

/// `ST_UnaryUnion`: the union of the parts of one shape.
pub(crate) fn dissolved(geometry: &Geometry) -> Result<Geometry> {
    if geometry.is_empty() {
        return Ok(geometry.clone());
    }
    let mut parts = Parts::measurable(geometry)?;
    let areas = if parts.points.is_empty() && parts.lines.is_empty() {
        Vec::new()
    } else {
        parts.polygons.clone()
    };
    parts.polygons = merged(parts.polygons)?;
    Geometry::of_shape(united(parts, &areas)?.into_shape(2), geometry.srid())
}

/// The points and lines of `parts` that are not in `other`.
fn outside(parts: &Parts, other: &Prepared) -> Result<Parts> {
    let is_apart = |c| other.locate(c) == Location::Exterior;
    Ok(Parts {
        points: distinct(parts.points.clone(), is_apart),
        lines: cut(&parts.lines, other, is_outside)?,
        polygons: Vec::new(),
    })
}

pub(crate) fn difference(a: &Geometry, b: &Geometry) -> Result<Geometry> {
    a.check_srid(b)?;
    if a.is_empty() || b.is_empty() {
        return Ok(a.clone());
    }
    let (ours, theirs) = (parts_of(a)?, parts_of(b)?);
    let mut parts = outside(&ours, &Prepared::new(b)?)?;
    if a.kind() == Kind::GeometryCollection {
        parts = united(parts, &ours.polygons)?;
    }
    parts.polygons = overlay(ours.polygons, theirs.polygons, OverlayRule::Difference)?;
    Geometry::of_shape(parts.into_shape(dimension(a.shape())), a.srid())
}

pub(crate) fn symmetric_difference(a: &Geometry, b: &Geometry) -> Result<Geometry> {
    let (whole_a, whole_b) = planar::prepared(a, b)?;
    if a.is_empty() || b.is_empty() {
        return Ok(if b.is_empty() { a } else { b }.clone());
    }
    let (ours, theirs) = (parts_of(a)?, parts_of(b)?);
    let (left, right) = (outside(&ours, &whole_b)?, outside(&theirs, &whole_a)?);
    let mut parts = Parts {
        points: [left.points, right.points].concat(),
        lines: [left.lines, right.lines].concat(),
        polygons: Vec::new(),
    };
    let polygons = overlay(ours.polygons, theirs.polygons, OverlayRule::Xor)?;
    if [a, b].iter().any(|g| g.kind() == Kind::GeometryCollection) {
        parts = united(parts, &polygons)?;
    }
    parts.polygons = polygons;
    let greatest = dimension(a.shape()).max(dimension(b.shape()));
    Geometry::of_shape(parts.into_shape(greatest), a.srid())
}
