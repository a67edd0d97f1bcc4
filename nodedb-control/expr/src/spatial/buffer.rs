//! `ST_Buffer` in the plane.
//!
//! Each ring and line gets an offset curve, which may cross itself. The buffer is where the winding number of the
//! curves is positive (Chen and McMains, "Polygon Offsetting by Computing Winding Numbers", 2005). Arcs are divided as
//! in PostGIS, so the vertices are the same.

use std::f64::consts::{FRAC_PI_2, PI, TAU};

use geo::{Coord, CoordsIter, LineString, Polygon};
use nodedb_types::geo::prepared::{Prepared, Role, Segment, check_range, distance, side};
use nodedb_types::geo::{Dimensions, Geometry, Kind, Shape, bounds};
use nodedb_types::limits::GEOMETRY_SEGMENTS_MAX;
use nodedb_types::{Failure, Result, budget};

use super::clip::{self, FillRule, OverlayRule};
use super::tree::{Path, Tree, Vertex};
use super::{Parts, bounds_of, invalid, linear, overlay};

/// Dents of less than this share of the distance are left out before offsetting, as in PostGIS.
const DENT_SHARE: f64 = 0.01;
/// The ends of an arc are one vertex if they are closer than this share of the distance.
const ARC_SHARE_MIN: f64 = 1e-3;
/// An edge of a buffer belongs to an offset curve if it is nearer to it than this share of the distance.
const MATCH_SHARE: f64 = 1e-4;

#[derive(Clone, Copy, PartialEq)]
enum Cap {
    Round,
    Flat,
    Square,
}

#[derive(Clone, Copy, PartialEq)]
enum Join {
    Round,
    Mitre,
    Bevel,
}

#[derive(Clone, Copy)]
pub struct Style {
    /// Segments of a quarter of a circle.
    quarter: i32,
    cap: Cap,
    join: Join,
    mitre_limit: f64,
    /// For a buffer on one side of a line: whether that is the left one.
    is_left: Option<bool>,
}

impl Style {
    pub fn round(quarter: i32) -> Style {
        Style {
            quarter: quarter.max(1),
            cap: Cap::Round,
            join: Join::Round,
            mitre_limit: 5.0,
            is_left: None,
        }
    }

    /// Parses the style of `ST_Buffer` from settings such as `quad_segs=2 endcap=flat`.
    pub fn parse(text: &str) -> Result<Style> {
        let mut style = Style::round(8);
        for setting in budget::ticking(text.split_whitespace()) {
            let bad = || {
                invalid("invalid buffer parameter").with_hint(
                    "The parameters are quad_segs=n, endcap=round|flat|square, join=round|mitre|bevel, mitre_limit=x and side=both|left|right.",
                )
            };
            match setting.split_once('=').ok_or_else(bad)? {
                ("quad_segs", n) => style.quarter = n.parse::<i32>().map_err(|_| bad())?.max(1),
                ("endcap", "round") => style.cap = Cap::Round,
                ("endcap", "flat" | "butt") => style.cap = Cap::Flat,
                ("endcap", "square") => style.cap = Cap::Square,
                ("join", "round") => style.join = Join::Round,
                ("join", "mitre" | "miter") => style.join = Join::Mitre,
                ("join", "bevel") => style.join = Join::Bevel,
                ("mitre_limit" | "miter_limit", x) => {
                    let limit = x.parse().ok().filter(|x: &f64| x.is_finite());
                    style.mitre_limit = limit.ok_or_else(bad)?;
                }
                ("side", "both") => style.is_left = None,
                ("side", side @ ("left" | "right")) => style.is_left = Some(side == "left"),
                _ => return Err(bad()),
            }
        }
        Ok(style)
    }
}

fn direction(from: Coord, to: Coord) -> Coord {
    (to - from) / distance(from, to)
}

/// A curve at a distance to the right of a path.
struct Curve {
    style: Style,
    distance: f64,
    points: Vec<Coord>,
}

impl Curve {
    fn beside(&self, c: Coord, along: Coord) -> Coord {
        c + Coord::from((along.y, -along.x)) * self.distance
    }

    fn at_angle(&self, centre: Coord, angle: f64) -> Coord {
        centre + Coord::from((angle.cos(), angle.sin())) * self.distance
    }

    fn steps(&self, turn: f64) -> Result<usize> {
        let steps = (turn / (FRAC_PI_2 / f64::from(self.style.quarter)) + 0.5) as usize;
        if self.points.len() + steps > GEOMETRY_SEGMENTS_MAX {
            return Err(clip::too_complex());
        }
        budget::spend(4 * steps);
        Ok(steps)
    }

    /// The inner vertices of an arc around `centre` that begins beside a path and turns left.
    fn arc(&mut self, centre: Coord, along: Coord, turn: f64) -> Result<()> {
        let (start, steps) = ((-along.x).atan2(along.y), self.steps(turn)?);
        for step in 1..steps {
            let angle = start + turn * step as f64 / steps as f64;
            self.points.push(self.at_angle(centre, angle));
        }
        Ok(())
    }

    fn corner(&mut self, before: Coord, c: Coord, after: Coord) -> Result<()> {
        budget::spend(8);
        let (u, v) = (direction(before, c), direction(c, after));
        let (from, to) = (self.beside(c, u), self.beside(c, v));
        let (sine, cosine) = ((u.x * v.y - u.y * v.x).abs(), u.x * v.x + u.y * v.y);
        // From the ends of the offset segments to where their lines cross.
        let reach = self.distance * sine / (1.0 + cosine);
        let turn = sine.atan2(cosine);
        match (side(before, c, after), self.style.join) {
            (0, _) if cosine > 0.0 => {}
            (-1, _) => {
                let room = distance(before, c).min(distance(c, after)) / 2.0;
                if (0.0..=room).contains(&reach) && self.distance * sine <= room {
                    self.points.push(from - u * reach)
                } else {
                    self.points.extend([from, c, to])
                }
            }
            _ if distance(from, to) < self.distance * ARC_SHARE_MIN => self.points.push(from),
            (_, Join::Round) => {
                self.points.push(from);
                self.arc(c, u, turn)?;
                self.points.push(to);
            }
            (1, Join::Mitre) if self.style.mitre_limit * (turn / 2.0).cos() >= 1.0 => {
                self.points.push(from + u * reach);
            }
            (1, Join::Mitre) => {
                let (sine, cosine) = (turn / 2.0).sin_cos();
                let reach = self.distance * (self.style.mitre_limit - cosine).max(0.0) / sine;
                self.points.extend([from + u * reach, to - v * reach]);
            }
            _ => self.points.extend([from, to]),
        }
        Ok(())
    }

    /// Along an open path and around its end.
    fn side_and_cap(&mut self, path: &[Coord]) -> Result<()> {
        let path = without_dents(path, self.distance);
        for three in path.windows(3) {
            self.corner(three[0], three[1], three[2])?;
        }
        let (before, end) = (path[path.len() - 2], path[path.len() - 1]);
        let along = direction(before, end);
        let (from, to) = (self.beside(end, along), self.beside(end, -along));
        let ahead = match self.style.cap {
            Cap::Square => along * self.distance,
            Cap::Round | Cap::Flat => Coord::zero(),
        };
        self.points.push(from + ahead);
        if self.style.cap == Cap::Round {
            self.arc(end, along, PI)?;
        }
        self.points.push(to + ahead);
        Ok(())
    }

    /// The whole curve beside an open path of at least two distinct points. It may cross itself.
    fn offset(&mut self, path: &[Coord]) -> Result<Vec<Coord>> {
        let path = without_dents(path, self.distance);
        let (before, end) = (path[path.len() - 2], path[path.len() - 1]);
        self.points = vec![self.beside(path[0], direction(path[0], path[1]))];
        for three in path.windows(3) {
            self.corner(three[0], three[1], three[2])?;
        }
        self.points.push(self.beside(end, direction(before, end)));
        Ok(std::mem::take(&mut self.points))
    }

    /// The area between a path and the curve on one of its sides.
    fn one_side(&mut self, mut path: Vec<Coord>, is_left: bool) -> Result<Vec<Polygon>> {
        path.dedup();
        if path.len() < 2 {
            return Ok(Vec::new());
        }
        if is_left {
            path.reverse();
        }
        self.points = self.offset(&path)?;
        self.points.extend(path.iter().rev());
        filled(vec![self.finish()])
    }

    /// Around a closed path without repeated points.
    fn around(&mut self, ring: &[Coord]) -> Result<LineString> {
        let ring = without_dents(ring, self.distance);
        self.corner(ring[ring.len() - 2], ring[0], ring[1])?;
        for three in ring.windows(3) {
            self.corner(three[0], three[1], three[2])?;
        }
        Ok(self.finish())
    }

    fn finish(&mut self) -> LineString {
        let mut ring = LineString(std::mem::take(&mut self.points));
        ring.close();
        ring
    }

    fn point(&mut self, c: Coord) -> Result<Vec<Polygon>> {
        match self.style.cap {
            Cap::Flat => return Ok(Vec::new()),
            Cap::Square => {
                let corners = [(1.0, 1.0), (1.0, -1.0), (-1.0, -1.0), (-1.0, 1.0)];
                self.points = corners.map(|to| c + Coord::from(to) * self.distance).into();
            }
            Cap::Round => {
                let steps = self.steps(TAU)?;
                let vertex = |step| self.at_angle(c, -(step as f64) * (TAU / steps as f64));
                self.points = (0..steps).map(vertex).collect();
            }
        }
        let mut ring = self.finish();
        ring.0.dedup();
        let is_visible = ring.0.len() >= 4;
        Ok(Vec::from_iter(
            is_visible.then(|| Polygon::new(ring, Vec::new())),
        ))
    }

    fn line(&mut self, mut path: Vec<Coord>) -> Result<Vec<Polygon>> {
        path.dedup();
        if let [only] = path[..] {
            return self.point(only);
        }
        if self.distance < 4.0 * clip::tolerance(&bounds::around(path.iter().copied())) {
            let what = "a buffer distance that is this small relative to the length of the line";
            return Err(Failure::unsupported(what));
        }
        let back: Vec<Coord> = path.iter().rev().copied().collect();
        if path.len() > 3 && path[0] == back[0] {
            return filled(vec![self.around(&path)?, self.around(&back)?]);
        }
        self.side_and_cap(&path)?;
        self.side_and_cap(&back)?;
        filled(vec![self.finish()])
    }

    fn polygon(&mut self, polygon: Polygon, shrinks: bool) -> Result<Vec<Polygon>> {
        let mut curves = Vec::new();
        for (at, mut ring) in clip::oriented(&[polygon]).into_iter().enumerate() {
            ring.0.dedup();
            let [x0, y0, x1, y1] = bounds::around(ring.coords_iter());
            let vanishes = shrinks == (at == 0) && (x1 - x0).min(y1 - y0) <= 2.0 * self.distance;
            match at {
                0 if vanishes => break,
                _ if vanishes => {}
                _ if self.distance == 0.0 => curves.push(ring),
                0 if ring.0.len() < 4 => return self.line(ring.0),
                _ if ring.0.len() < 4 => {}
                _ if shrinks => {
                    ring.0.reverse();
                    let mut curve = self.around(&ring.0)?;
                    curve.0.reverse();
                    curves.push(curve);
                }
                _ => curves.push(self.around(&ring.0)?),
            }
        }
        filled(curves)
    }
}

fn filled(curves: Vec<LineString>) -> Result<Vec<Polygon>> {
    let mut all = curves.iter().flat_map(|curve| &curve.0);
    if all.any(|c| !(c.x.is_finite() && c.y.is_finite())) {
        return Err(invalid("coordinates must be finite"));
    }
    clip::overlay(curves, Vec::new(), OverlayRule::Subject, FillRule::Positive)
}

/// A path without the shallow turns to the right. They would make many crossings and hardly change the buffer. The
/// first segment stays, since it gives the direction of a cap.
fn without_dents(path: &[Coord], distance: f64) -> Vec<Coord> {
    let is_dent = |from: usize, at: usize, to: usize| {
        let chord = Segment {
            a: path[from],
            b: path[to],
            role: Role::Line,
            chain: 0,
            polygon: 0,
        };
        let is_shallow = |at: usize| chord.nearest(path[at]).0 < distance * DENT_SHARE;
        let mut sample = (from..to).step_by(((to - from) / 10).max(1));
        side(chord.a, path[at], chord.b) < 0 && is_shallow(at) && sample.all(is_shallow)
    };
    let mut kept: Vec<usize> = (0..path.len()).collect();
    loop {
        budget::spend(kept.len() * 4);
        let (mut next, mut at) = (vec![0], 1);
        while at < kept.len() {
            next.push(kept[at]);
            let is_dropped = at + 2 < kept.len() && is_dent(kept[at], kept[at + 1], kept[at + 2]);
            at += 1 + usize::from(is_dropped);
        }
        if next.len() == kept.len() {
            return kept.into_iter().map(|at| path[at]).collect();
        }
        kept = next;
    }
}

/// Computes `ST_Buffer`: the area within `distance` of a geometry. A negative distance shrinks polygons.
pub(crate) fn buffer(geometry: &Geometry, distance: f64, style: Style) -> Result<Geometry> {
    if !distance.is_finite() {
        return Err(invalid("the distance of a buffer must be finite"));
    }
    if let Some(own) = bounds_of(geometry) {
        check_range(&bounds::widened(own, distance.abs()))?;
    }
    let mut parts = Parts::of(geometry.shape());
    if distance < 0.0 && geometry.kind() == Kind::GeometryCollection {
        parts.polygons = overlay::merged(parts.polygons)?;
    }
    let mut curve = Curve {
        style,
        distance: distance.abs(),
        points: Vec::new(),
    };
    let mut polygons = Vec::new();
    if let Some(is_left) = style.is_left {
        if !parts.points.is_empty() || !parts.polygons.is_empty() {
            return Err(Failure::unsupported(
                "a buffer on one side of a point or a polygon",
            ));
        }
        for line in std::mem::take(&mut parts.lines) {
            polygons.extend(curve.one_side(line.0, is_left == (distance > 0.0))?);
        }
    }
    if distance > 0.0 {
        for point in parts.points {
            polygons.extend(curve.point(point.0)?);
        }
        for line in parts.lines {
            polygons.extend(curve.line(line.0)?);
        }
    }
    for polygon in parts.polygons {
        polygons.extend(curve.polygon(polygon, distance < 0.0)?);
    }
    let parts = Parts {
        polygons: overlay::merged(polygons)?,
        ..Parts::default()
    };
    Geometry::of_shape(parts.into_shape(2), geometry.srid())
}

/// Computes `ST_OffsetCurve`: those edges of each line's buffer that lie on its left, or for a negative distance on its
/// right. They have the direction of the line.
pub(crate) fn offset_curve(geometry: &Geometry, distance: f64, style: Style) -> Result<Geometry> {
    let parts = Parts::measurable(geometry)?;
    if !parts.points.is_empty() || !parts.polygons.is_empty() || !distance.is_finite() {
        return Err(invalid("ST_OffsetCurve takes lines and a finite distance"));
    }
    let mut curve = Curve {
        style: Style {
            cap: Cap::Round,
            ..style
        },
        distance: distance.abs(),
        points: Vec::new(),
    };
    let mut found: Vec<Path> = Vec::new();
    for LineString(mut path) in parts.lines {
        path.dedup();
        if distance == 0.0 || path.len() < 2 {
            found.extend(
                (path.len() > 1).then(|| path.into_iter().map(Vertex::flat).collect::<Path>()),
            );
            continue;
        }
        if distance > 0.0 {
            path.reverse();
        }
        let whole = Prepared::of_shape(&Shape::LineString(curve.offset(&path)?.into()), 0)?;
        let reach = curve.distance * MATCH_SHARE;
        let is_on_curve = |a: Coord, b: Coord| {
            [a, b, (a + b) / 2.0].into_iter().all(|c| {
                let area = bounds::widened(bounds::between(c, c), reach);
                whole.near(&area, |_, s| s.nearest(c).0 < reach)
            })
        };
        // The rings have the buffer on their left, so on the right of a path they have its direction.
        let rings = clip::oriented(&curve.line(path)?);
        let edges = budget::ticking(rings.iter().flat_map(LineString::lines));
        let edges = edges.filter(|edge| is_on_curve(edge.start, edge.end));
        let edges = edges.map(|edge| {
            if distance > 0.0 {
                [edge.end, edge.start]
            } else {
                [edge.start, edge.end]
            }
        });
        let edges: Vec<Path> = edges.map(|ends| ends.map(Vertex::flat).into()).collect();
        found.extend(linear::merged(edges));
    }
    let lines = if found.is_empty() {
        Tree::empty(Kind::LineString)
    } else {
        Tree::simplest(found.into_iter().map(Tree::line).collect())
    };
    lines.geometry(geometry.srid(), Dimensions::XY)
}
