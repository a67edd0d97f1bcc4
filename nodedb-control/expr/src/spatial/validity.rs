//! `ST_IsValid`: the rules of the OGC for lines and polygons, with the reasons that PostGIS gives.

use geo::{Coord, Polygon};
use nodedb_types::geo::prepared::{Location, Prepared, Segment, by_position, distance};
use nodedb_types::geo::split::{Meeting, meeting};
use nodedb_types::geo::{Shape, rings};
use nodedb_types::{Result, budget};

/// The reason why a shape is invalid, and the location of the defect.
pub(crate) type Defect = (&'static str, Coord);

const SELF_INTERSECTION: &str = "Self-intersection";

/// Fails with 0A000 unless the flags of `ST_IsValid` ask for the rules of the OGC.
pub(crate) fn check_flags(flags: i32) -> Result<()> {
    match flags {
        0 => Ok(()),
        _ => Err(nodedb_types::Failure::unsupported(
            "validity by the rules of ESRI",
        )),
    }
}

/// Returns the first reason why a shape is invalid, or `None` if it is valid. The members of a geometry collection are
/// checked separately.
pub(crate) fn defect(shape: &Shape) -> Result<Option<Defect>> {
    let of_rings = |polygon: &Polygon| rings(polygon).find_map(|ring| too_few(ring, 4));
    let short = match shape {
        Shape::LineString(line) => return Ok(too_few(&line.0, 2)),
        Shape::MultiLineString(all) => return Ok(all.iter().find_map(|l| too_few(&l.0, 2))),
        Shape::GeometryCollection(all) => {
            return all.iter().find_map(|s| defect(s).transpose()).transpose();
        }
        Shape::Polygon(polygon) => of_rings(polygon),
        Shape::MultiPolygon(all) => all.iter().find_map(of_rings),
        _ => return Ok(None),
    };
    match short {
        Some(defect) => Ok(Some(defect)),
        None => Ok(check_area(&Prepared::of_shape(shape, 0)?).err()),
    }
}

fn too_few(points: &[Coord], least: usize) -> Option<Defect> {
    budget::spend(1 + points.len() / 4);
    let distinct = points.chunk_by(|a, b| a == b).count();
    let first = points.first().filter(|_| distinct < least)?;
    Some(("Too few points in geometry component", *first))
}

/// A point where a segment touches another ring.
struct Touch {
    segment: usize,
    at: Coord,
}

fn check_area(area: &Prepared) -> Result<(), Defect> {
    let segments = area.segments();
    let touches = touches(area)?;
    if segments.last().is_none_or(|last| last.chain == 0) {
        return Ok(());
    }
    // A ring can change sides only where it touches another.
    let mut rest = &touches[..];
    for (at, s) in budget::ticking(segments).enumerate() {
        let own;
        (own, rest) = rest.split_at(rest.partition_point(|touch| touch.segment == at));
        if own.is_empty() {
            if at == 0 || segments[at - 1].chain != s.chain {
                check_nesting(area, s, s.a).map_err(|reason| (reason, s.a))?;
            }
            continue;
        }
        let mut cuts: Vec<Coord> = own.iter().map(|t| t.at).chain([s.a, s.b]).collect();
        cuts.sort_by(|a, b| distance(s.a, *a).total_cmp(&distance(s.a, *b)));
        cuts.dedup();
        for pair in cuts.windows(2) {
            let middle = (pair[0] + pair[1]) / 2.0;
            check_nesting(area, s, middle).map_err(|reason| (reason, pair[0]))?;
        }
    }
    check_connected(segments, &touches)
}

/// Where rings touch each other, by segment. Fails where they cross or overlap, or a ring touches itself.
fn touches(area: &Prepared) -> Result<Vec<Touch>, Defect> {
    let segments = area.segments();
    let is_first = |at: usize| at == 0 || segments[at - 1].chain != segments[at].chain;
    let is_last = |at: usize| at + 1 == segments.len() || is_first(at + 1);
    let follows = |a: usize, b: usize| b == a + 1 || is_last(a) && is_first(b);
    let (mut touches, mut defect) = (Vec::new(), None);
    for (segment, s) in segments.iter().enumerate() {
        area.near(&s.bounds(), |other, t| {
            let is_new = other > segment || s.chain != t.chain;
            match is_new.then(|| meeting(s, t)).flatten() {
                None => {}
                Some(Meeting::Crossing(at) | Meeting::Overlap(at, _)) => {
                    defect = Some((SELF_INTERSECTION, at));
                }
                Some(Meeting::Touch(at)) if s.chain != t.chain => {
                    touches.push(Touch { segment, at });
                }
                Some(Meeting::Touch(_)) if follows(segment, other) || follows(other, segment) => {}
                Some(Meeting::Touch(at)) => defect = Some(("Ring Self-intersection", at)),
            }
            defect.is_some()
        });
        if let Some(defect) = defect {
            return Err(defect);
        }
    }
    Ok(touches)
}

/// For a point `c` of a segment that is on no other ring.
fn check_nesting(area: &Prepared, s: &Segment, c: Coord) -> Result<(), &'static str> {
    let locate = |counts: &dyn Fn(&Segment) -> bool| area.locate_in_area(c, counts);
    if s.chain != s.polygon {
        if locate(&|t| t.chain == s.polygon) == Location::Exterior {
            return Err("Hole lies outside shell");
        }
        let is_other_hole =
            |t: &Segment| t.polygon == s.polygon && t.chain != s.polygon && t.chain != s.chain;
        if locate(&is_other_hole) == Location::Interior {
            return Err("Holes are nested");
        }
    }
    match locate(&|t| t.polygon != s.polygon) {
        Location::Interior => Err("Nested shells"),
        Location::Boundary | Location::Exterior => Ok(()),
    }
}

/// Rings of a polygon that touch in a cycle cut its interior in two.
fn check_connected(segments: &[Segment], touches: &[Touch]) -> Result<(), Defect> {
    budget::spend(touches.len() * 8);
    let ring_at = |t: &Touch| (segments[t.segment].polygon, t.at, segments[t.segment].chain);
    let mut all: Vec<(u32, Coord, u32)> = touches.iter().map(ring_at).collect();
    all.sort_by(|a, b| (a.0.cmp(&b.0).then(by_position(&a.1, &b.1))).then(a.2.cmp(&b.2)));
    all.dedup();
    let rings = segments.last().map_or(0, |last| last.chain + 1);
    let mut parents: Vec<u32> = (0..rings).collect();
    let root = |parents: &mut [u32], mut ring: u32| {
        while parents[ring as usize] != ring {
            parents[ring as usize] = parents[parents[ring as usize] as usize];
            ring = parents[ring as usize];
        }
        ring
    };
    for pair in all.windows(2) {
        let ((polygon, at, a), (other, other_at, b)) = (pair[0], pair[1]);
        if (polygon, at) == (other, other_at) {
            let (a, b) = (root(&mut parents, a), root(&mut parents, b));
            if a == b {
                return Err(("Interior is disconnected", at));
            }
            parents[a as usize] = b;
        }
    }
    Ok(())
}
