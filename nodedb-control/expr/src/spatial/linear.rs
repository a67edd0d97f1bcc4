//! Positions along lines (linear referencing), and joining and testing lines.

use std::collections::BTreeMap;

use geo::{Coord, MultiLineString};
use nodedb_types::geo::prepared::{Prepared, Role, by_position};
use nodedb_types::geo::split::{Meeting, meeting};
use nodedb_types::geo::{Dimensions, Geometry, Kind, Shape};
use nodedb_types::limits::GEOMETRY_SEGMENTS_MAX;
use nodedb_types::{Failure, Result, budget};

use super::clip::too_complex;
use super::elevation::key;
use super::tree::{Path, Tree, Vertex, flat_line, is_closed};
use super::{Parts, invalid};

/// Returns the vertices of a line. Fails with 22023 for any other kind of geometry.
pub(crate) fn path_of(geometry: &Geometry, function: &str) -> Result<Path> {
    match geometry.kind() {
        Kind::LineString => Ok(Tree::of(geometry).vertices().collect()),
        _ => Err(invalid(format!(
            "the first argument of {function} must be a line"
        ))),
    }
}

fn length(path: &[Vertex]) -> f64 {
    let pairs = budget::ticking(path.windows(2));
    pairs.fold(0.0, |sum, pair| sum + pair[0].distance(&pair[1]))
}

fn check_fraction(fraction: f64) -> Result<()> {
    if (0.0..=1.0).contains(&fraction) {
        Ok(())
    } else {
        Err(invalid("the fraction must be between 0 and 1"))
    }
}

/// Walks along a path that is not empty, to ever greater distances from its start.
struct Walk<'a> {
    path: &'a [Vertex],
    /// The last vertex that was reached, and its distance from the start.
    at: usize,
    passed: f64,
}

impl Walk<'_> {
    fn new(path: &[Vertex]) -> Walk<'_> {
        Walk {
            path,
            at: 0,
            passed: 0.0,
        }
    }

    fn to(&mut self, distance: f64) -> Vertex {
        while let [a, b, ..] = &self.path[self.at..] {
            budget::tick();
            let step = a.distance(b);
            if distance < self.passed + step {
                return a.towards(b, (distance - self.passed) / step);
            }
            (self.at, self.passed) = (self.at + 1, self.passed + step);
        }
        self.path[self.at]
    }
}

/// The point at a fraction of the length of a line. With `repeats`, the points at all multiples of the fraction.
pub(crate) fn interpolated(geometry: &Geometry, fraction: f64, repeats: bool) -> Result<Geometry> {
    let path = path_of(geometry, "ST_LineInterpolatePoint")?;
    check_fraction(fraction)?;
    Parts::measurable(geometry)?;
    let Some(first) = path.first() else {
        return Tree::empty(Kind::Point).like(geometry);
    };
    if fraction == 0.0 {
        return Tree::point(*first).like(geometry);
    }
    let count = if repeats {
        (1.0 / fraction) as usize
    } else {
        1
    };
    if count > GEOMETRY_SEGMENTS_MAX {
        return Err(too_complex());
    }
    let (whole, mut walk) = (length(&path), Walk::new(&path));
    let points = budget::ticking(1..=count).map(|step| walk.to(step as f64 * fraction * whole));
    Tree::simplest(points.map(Tree::point).collect()).like(geometry)
}

/// `ST_LineSubstring`: the part of a line or a multiline between two fractions of its length.
pub(crate) fn substring(geometry: &Geometry, from: f64, to: f64) -> Result<Option<Geometry>> {
    check_fraction(from).and(check_fraction(to))?;
    if from > to {
        return Err(invalid(
            "the first fraction must not be greater than the second",
        ));
    }
    if geometry.kind() != Kind::MultiLineString {
        path_of(geometry, "ST_LineSubstring")?;
    }
    Parts::measurable(geometry)?;
    let tree = Tree::of(geometry);
    let whole = tree.all_paths().fold(0.0, |sum, path| sum + length(path));
    let (mut from, mut to, mut pieces) = (from * whole, to * whole, Vec::new());
    for path in tree.all_paths() {
        let own = length(path);
        if from <= own && to >= 0.0 {
            let mut walk = Walk::new(path);
            let mut piece = vec![if from <= 0.0 { path[0] } else { walk.to(from) }];
            let after = if from <= 0.0 { 1 } else { walk.at + 1 };
            let end = walk.to(to);
            piece.extend(path.get(after..=walk.at).unwrap_or_default());
            piece.push(end);
            piece.dedup();
            pieces.push(match piece[..] {
                [only] => Tree::point(only),
                _ => Tree::line(piece),
            });
        }
        (from, to) = (from - own, to - own);
    }
    let result = match tree.kind {
        Kind::LineString => pieces.pop(),
        _ => Some(Tree::collected(pieces)),
    };
    result.map(|tree| tree.like(geometry)).transpose()
}

/// `ST_AddMeasure`: gives lines an M that grows from `first` to `last` with the distance along them.
pub(crate) fn with_measures(geometry: &Geometry, first: f64, last: f64) -> Result<Geometry> {
    if geometry.kind() != Kind::MultiLineString {
        path_of(geometry, "ST_AddMeasure")?;
    }
    let mut tree = Tree::of(geometry);
    let (whole, mut passed) = (tree.all_paths().map(|path| length(path)).sum::<f64>(), 0.0);
    tree.edit(&mut |line| {
        let (mut previous, steps) = (line.paths[0][0], line.paths[0].len() - 1);
        for (at, vertex) in line.paths[0].iter_mut().enumerate() {
            passed += previous.distance(vertex);
            previous = *vertex;
            let share = if whole > 0.0 {
                passed / whole
            } else {
                at as f64 / steps as f64
            };
            vertex.m = first + (last - first) * share;
        }
        Ok(())
    })?;
    tree.geometry(
        geometry.srid(),
        geometry.dimensions().union(Dimensions::XYM),
    )
}

fn require_measures(geometry: &Geometry) -> Result<()> {
    if geometry.dimensions().has_m {
        Ok(())
    } else {
        Err(invalid("the geometry has no M coordinate"))
    }
}

/// `ST_LocateAlong`: the points at which M equals `measure`, moved to the left of their line by `offset`.
pub(crate) fn located_along(geometry: &Geometry, measure: f64, offset: f64) -> Result<Geometry> {
    require_measures(geometry)?;
    let (tree, mut found) = (Tree::of(geometry), Vec::new());
    for leaf in tree.leaves() {
        if leaf.kind == Kind::Polygon {
            return Err(invalid("ST_LocateAlong takes only points and lines"));
        }
        let path = &leaf.paths[0];
        let mut own: Path = path
            .iter()
            .copied()
            .filter(|v| path.len() == 1 && v.m == measure)
            .collect();
        for pair in budget::ticking(path.windows(2)) {
            let (a, b) = (&pair[0], &pair[1]);
            if a.m.min(b.m) <= measure && measure <= a.m.max(b.m) {
                let share = if a.m == b.m {
                    0.5
                } else {
                    (measure - a.m) / (b.m - a.m)
                };
                let (mut point, angle) = (a.towards(b, share), (b.y - a.y).atan2(b.x - a.x));
                (point.x, point.y) = (
                    point.x - angle.sin() * offset,
                    point.y + angle.cos() * offset,
                );
                own.push(Vertex {
                    m: measure,
                    ..point
                });
            }
        }
        own.dedup();
        found.extend(own.into_iter().map(Tree::point));
    }
    Tree::collection(Kind::MultiPoint, found).like(geometry)
}

/// `ST_LocateBetween`: the parts of points and lines whose M, or with `uses_z` whose Z, is in a range.
pub(crate) fn located_between(
    geometry: &Geometry,
    ends: [f64; 2],
    uses_z: bool,
) -> Result<Geometry> {
    if !uses_z {
        require_measures(geometry)?;
    } else if !geometry.dimensions().has_z {
        return Err(invalid("the geometry has no Z coordinate"));
    }
    let (low, high) = (ends[0].min(ends[1]), ends[0].max(ends[1]));
    let level = |v: &Vertex| if uses_z { v.z } else { v.m };
    let is_inside = |v: &Vertex| (low..=high).contains(&level(v));
    let (tree, mut pieces) = (Tree::of(geometry), Vec::<Path>::new());
    for leaf in tree.leaves() {
        if leaf.kind == Kind::Polygon {
            return Err(Failure::unsupported("the part of a polygon in a range"));
        }
        let path = &leaf.paths[0];
        pieces.extend(is_inside(&path[0]).then(|| vec![path[0]]));
        for pair in budget::ticking(path.windows(2)) {
            let (a, b) = (&pair[0], &pair[1]);
            if !(level(a).max(level(b)) >= low && level(a).min(level(b)) <= high) {
                continue;
            }
            let cut = |v: &Vertex| match level(v).max(low).min(high) {
                _ if is_inside(v) => *v,
                own => a.towards(b, (own - level(a)) / (level(b) - level(a))),
            };
            pieces.extend((!is_inside(a)).then(|| vec![cut(a)]));
            if let Some(piece) = pieces.last_mut()
                && piece.last() != Some(&cut(b))
            {
                piece.push(cut(b));
            }
        }
    }
    let part = |piece: Path| match piece[..] {
        [only] => Tree::point(only),
        _ => Tree::line(piece),
    };
    let parts: Vec<Tree> = pieces.into_iter().map(part).collect();
    let all = |kind: Kind| parts.iter().all(|part| part.kind == kind);
    let kind = match tree.kind {
        Kind::Point | Kind::MultiPoint => Kind::MultiPoint,
        Kind::LineString | Kind::MultiLineString if all(Kind::LineString) => Kind::MultiLineString,
        _ => Kind::GeometryCollection,
    };
    Tree::collection(kind, parts).like(geometry)
}

/// `ST_InterpolatePoint`: the M of a line at the fraction `fraction` of its length.
pub(crate) fn measure_at(line: &Geometry, fraction: f64) -> Result<Option<f64>> {
    require_measures(line)?;
    let point = interpolated(line, fraction, false)?;
    Ok(point.extra().first().map(|[_, m]| *m))
}

/// `ST_LineMerge`: joins lines where exactly two of them end. A joined line has the direction of most of its parts.
pub(crate) fn merged(mut lines: Vec<Path>) -> Vec<Path> {
    lines
        .iter_mut()
        .for_each(|line| line.dedup_by_key(|vertex| vertex.xy()));
    lines.retain(|line| line.len() > 1);
    // For each point: the lines that begin (true) or end there.
    let mut ends: BTreeMap<_, Vec<(usize, bool)>> = BTreeMap::new();
    let mut starts = Vec::new();
    for (at, line) in budget::ticking(lines.iter().enumerate()) {
        for (end, is_forward) in [(line[0], true), (line[line.len() - 1], false)] {
            budget::spend(16);
            ends.entry(key(end.xy()))
                .or_default()
                .push((at, is_forward));
            starts.push((end.xy(), at, is_forward));
        }
    }
    // Closed chains come last.
    let is_joint = |c: &Coord| ends[&key(*c)].len() == 2;
    starts.sort_by(|(a, ..), (b, ..)| is_joint(a).cmp(&is_joint(b)).then(by_position(a, b)));
    let (mut is_used, mut found) = (vec![false; lines.len()], Vec::new());
    for (_, mut at, mut is_forward) in starts {
        let (mut path, mut balance) = (Path::new(), 0);
        while !std::mem::replace(&mut is_used[at], true) {
            budget::spend(16 + lines[at].len());
            let mut part = lines[at].clone();
            if !is_forward {
                part.reverse();
            }
            balance += if is_forward { 1 } else { -1 };
            path.extend(&part[usize::from(!path.is_empty())..]);
            if let [a, b] = ends[&key(path[path.len() - 1].xy())][..] {
                (at, is_forward) = if a == (at, !is_forward) { b } else { a };
            }
        }
        if balance < 0 {
            path.reverse();
        }
        found.extend((!path.is_empty()).then_some(path));
    }
    found
}

/// `ST_IsSimple`: whether no point is repeated, and lines meet only at their ends.
pub(crate) fn is_simple(tree: &Tree) -> Result<bool> {
    let all = |results: Result<Vec<bool>>| results.map(|all| !all.contains(&false));
    match tree.kind {
        Kind::Point | Kind::MultiPoint => {
            let mut seen = std::collections::BTreeSet::new();
            Ok(tree.vertices().all(|point| seen.insert(key(point.xy()))))
        }
        Kind::LineString | Kind::MultiLineString => meet_only_at_ends(tree.all_paths().collect()),
        Kind::Polygon | Kind::MultiPolygon => all(tree
            .all_paths()
            .map(|ring| meet_only_at_ends(vec![ring]))
            .collect()),
        Kind::GeometryCollection => all(tree.members.iter().map(is_simple).collect()),
    }
}

fn meet_only_at_ends(paths: Vec<&Path>) -> Result<bool> {
    let (mut lines, mut owners) = (Vec::new(), Vec::new());
    for path in paths {
        let mut line = flat_line(path);
        line.0.dedup();
        if line.0.len() > 1 {
            // For each segment: the positions of its line's first and last segments, and whether the line is closed.
            let owner = (
                owners.len(),
                owners.len() + line.0.len() - 2,
                is_closed(path),
            );
            owners.resize(owner.1 + 1, owner);
            lines.push(line);
        }
    }
    let prepared = Prepared::of_shape(&Shape::MultiLineString(MultiLineString(lines)), 0)?;
    let segments = prepared.segments();
    let is_end = |at: usize, c: Coord| {
        at == owners[at].0 && segments[at].a == c || at == owners[at].1 && segments[at].b == c
    };
    let is_allowed = |i: usize, j: usize| match meeting(&segments[i], &segments[j]) {
        Some(Meeting::Touch(c)) if owners[i] == owners[j] => {
            j == i + 1 || is_end(i, c) && is_end(j, c)
        }
        Some(Meeting::Touch(c)) => is_end(i, c) && is_end(j, c) && !owners[i].2 && !owners[j].2,
        met => met.is_none(),
    };
    let mut all = segments
        .iter()
        .enumerate()
        .filter(|(_, s)| s.role == Role::Line);
    Ok(!all.any(|(i, s)| prepared.near(&s.bounds(), |j, _| j > i && !is_allowed(i, j))))
}
