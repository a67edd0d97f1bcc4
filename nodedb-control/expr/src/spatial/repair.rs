//! Operations that rebuild a shape: making it valid, putting it on a grid, and cutting it into parts.

use geo::{Coord, LineString, MultiPolygon, Polygon};
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::prepared::{Location, Prepared, check_range};
use nodedb_types::geo::split::{Meeting, meeting};
use nodedb_types::geo::{Geometry, Kind, Shape};
use nodedb_types::{Result, budget};

use super::clip::{self, FillRule, OverlayRule};
use super::faces::Graph;
use super::tree::{Path, Tree, Vertex, flat_line};
use super::validity::defect;
use super::{Parts, bounds_of, edit, elevation, invalid, linear, measure, overlay};

/// How often a subdivision halves a box at most.
const HALVINGS_MAX: usize = 50;
/// How often polygons are rebuilt and put on a grid again before the vertices that are still off it are accepted.
const SNAPS_MAX: usize = 3;

/// The lines and rings of a shape.
pub(crate) fn linework(tree: &Tree) -> Vec<LineString> {
    let paths = tree.all_paths().filter(|path| path.len() > 1);
    paths.map(|path| flat_line(path)).collect()
}

pub(crate) fn polygon_trees(polygons: Vec<Polygon>) -> Vec<Tree> {
    Tree::of_shape(&Shape::MultiPolygon(MultiPolygon(polygons))).members
}

/// Converts a tree without Z to a geometry with the SRID of `source`, and with the Z that `source` has at each vertex.
pub(crate) fn elevated(tree: &Tree, source: &Geometry) -> Result<Geometry> {
    elevation::restored(Geometry::of_shape(tree.shape(), source.srid())?, &[source])
}

/// `ST_MakeValid`: rebuilds polygons from their edges by the even-odd rule. Every vertex stays, so edges that bound no area
/// become lines, and collapsed parts become points.
pub(crate) fn made_valid(geometry: &Geometry) -> Result<Geometry> {
    match defect(geometry.shape())? {
        None => Ok(geometry.clone()),
        Some(_) => elevated(&valid(Tree::of_shape(geometry.shape()))?, geometry),
    }
}

/// `ST_MakeValid` with options. The method `structure` unites what the outer rings enclose, and subtracts the holes.
pub(crate) fn made_valid_with(geometry: &Geometry, options: &str) -> Result<Geometry> {
    let (mut by_structure, mut keeps_collapsed) = (false, false);
    for option in options.to_ascii_lowercase().split_whitespace() {
        match option.split_once('=') {
            Some(("method", method @ ("linework" | "structure"))) => {
                by_structure = method == "structure"
            }
            Some(("keepcollapsed", keeps @ ("true" | "false"))) => {
                keeps_collapsed = keeps == "true"
            }
            _ => {
                return Err(invalid(
                    "the options are method=linework|structure and keepcollapsed=true|false",
                ));
            }
        }
    }
    if !by_structure || defect(geometry.shape())?.is_none() {
        return made_valid(geometry);
    }
    Parts::measurable(geometry)?;
    let repaired = structured(&Tree::of_shape(geometry.shape()), keeps_collapsed)?;
    elevated(&repaired, geometry)
}

fn structured(tree: &Tree, keeps_collapsed: bool) -> Result<Tree> {
    if tree.kind == Kind::GeometryCollection {
        let members = tree.members.iter();
        let members = members.map(|member| structured(member, keeps_collapsed));
        return Ok(Tree::collection(tree.kind, members.collect::<Result<_>>()?));
    }
    let inside = |ring: &Path| {
        let rings = vec![flat_line(ring)];
        clip::overlay(rings, Vec::new(), OverlayRule::Subject, FillRule::NonZero)
    };
    let of = |rule, a: &[Polygon], b: &[Polygon]| {
        clip::overlay(
            clip::oriented(a),
            clip::oriented(b),
            rule,
            FillRule::NonZero,
        )
    };
    let (mut polygons, mut others) = (Vec::new(), Vec::new());
    for leaf in tree.leaves() {
        let shell = match leaf.kind {
            Kind::Polygon => inside(&leaf.paths[0])?,
            _ => Vec::new(),
        };
        if shell.is_empty() {
            let mut path = leaf.paths[0].clone();
            path.dedup();
            let rest = match path[..] {
                [only] => Tree::point(only),
                _ => Tree::line(path),
            };
            others.extend((keeps_collapsed || rest.kind == leaf.kind).then_some(rest));
            continue;
        }
        let mut holes = Vec::new();
        for ring in &leaf.paths[1..] {
            let hole = inside(ring)?;
            // A hole that lies outside is a polygon of its own.
            if of(OverlayRule::Intersect, &shell, &hole)?.is_empty() {
                polygons.extend(hole)
            } else {
                holes.extend(hole)
            }
        }
        polygons.extend(of(OverlayRule::Difference, &shell, &holes)?);
    }
    let parts = [polygon_trees(overlay::merged(polygons)?), others].concat();
    Ok(if parts.is_empty() {
        Tree::empty(tree.kind)
    } else if tree.is_single() {
        Tree::simplest(parts)
    } else {
        Tree::collected(parts)
    })
}

fn valid(tree: Tree) -> Result<Tree> {
    if defect(&tree.shape())?.is_none() {
        return Ok(tree);
    }
    if tree.kind == Kind::GeometryCollection {
        let members = tree.members.into_iter().map(valid);
        return Ok(Tree::collection(tree.kind, members.collect::<Result<_>>()?));
    }
    let is_collapsed = |path: &&Path| path.iter().all(|vertex| vertex.xy() == path[0].xy());
    let (collapsed, paths): (Vec<&Path>, Vec<&Path>) = tree.all_paths().partition(is_collapsed);
    let mut points: Vec<Tree> = collapsed.iter().map(|path| Tree::point(path[0])).collect();
    let (mut polygons, mut lines) = (
        Vec::new(),
        paths.into_iter().cloned().collect::<Vec<Path>>(),
    );
    if matches!(tree.kind, Kind::Polygon | Kind::MultiPolygon) {
        let mut graph = Graph::new(&overlay::noded(&linework(&tree))?);
        polygons = polygon_trees(graph.take_area(true)?);
        lines = linear::merged(
            graph
                .segments()
                .map(|ends| ends.map(Vertex::flat).into())
                .collect(),
        );
        points.dedup_by(|a, b| a.paths == b.paths);
    }
    let groups = [
        polygons,
        lines.into_iter().map(Tree::line).collect(),
        points,
    ];
    let groups = groups.into_iter().filter(|group| !group.is_empty());
    let result = Tree::simplest(groups.map(Tree::simplest).collect());
    Ok(if result.is_single() && !tree.is_single() {
        Tree::collected(vec![result])
    } else {
        result
    })
}

/// Puts the vertices of polygons on a grid with cells of `size`, and keeps the polygons valid. What collapses is dropped.
pub(crate) fn polygons_on_grid(polygons: Vec<Tree>, size: f64) -> Result<Vec<Tree>> {
    let mut tree = Tree::collection(Kind::MultiPolygon, polygons);
    for _ in 0..SNAPS_MAX {
        edit::snap(
            &mut tree,
            Vertex::default(),
            Vertex::flat((size, size).into()),
        )?;
        let shape = tree.shape();
        if defect(&shape)?.is_none() {
            break;
        }
        let rings = clip::oriented(&Parts::of(&shape).polygons);
        let rebuilt = clip::overlay(rings, Vec::new(), OverlayRule::Subject, FillRule::NonZero)?;
        tree.members = polygon_trees(rebuilt);
    }
    Ok(tree.members)
}

/// `ST_ReducePrecision`: puts a shape on a grid with cells of `size`, and keeps it valid. Fails with 22003 if the
/// cells are too small or too large to compute with.
pub(crate) fn on_grid(geometry: &Geometry, size: f64) -> Result<Geometry> {
    if size.is_nan() || size <= 0.0 || geometry.is_empty() {
        return Ok(geometry.clone());
    }
    Parts::measurable(geometry)?;
    // Dividing by the inverse gives the number nearest to a decimal such as 0.3.
    let (mut tree, scale) = (Tree::of_shape(geometry.shape()), 1.0 / size);
    let cell = |c: f64| (c * scale + 0.5).floor();
    check_range(&[0.0, 0.0, scale, size])?;
    tree.edit_vertices(|v| {
        let (x, y) = (cell(v.x), cell(v.y));
        check_range(&[x, y, x, y])?;
        Ok(Vertex::flat((x, y).into()))
    })?;
    let mut parts = polygons_on_grid(tree.leaves_of(Kind::Polygon), 1.0)?;
    edit::snap(&mut tree, Vertex::default(), Vertex::default())?;
    parts.extend(tree.leaves_of(Kind::LineString));
    parts.extend(tree.leaves_of(Kind::Point));
    let mut result = if parts.is_empty() {
        Tree::empty(tree.kind)
    } else {
        Tree::simplest(parts)
    };
    let position = |v: Vertex| Vertex {
        x: v.x / scale,
        y: v.y / scale,
        ..v
    };
    result.edit_vertices(|v| Ok(position(v)))?;
    let source = edit::moved(geometry, |v| {
        position(Vertex {
            x: cell(v.x),
            y: cell(v.y),
            ..v
        })
    })?;
    elevated(&result, &source)
}

/// Returns the parts of a shape that lie in a box. They have the dimension of the part that they come from. Points and lines
/// keep their Z and M.
pub(crate) fn clipped(tree: &Tree, area: Bounds) -> Result<Vec<Tree>> {
    let mut found = Vec::new();
    for leaf in tree.leaves() {
        let own = bounds::around(leaf.vertices().map(|vertex| vertex.xy()));
        if bounds::covers(&area, &own) {
            found.push(leaf.clone());
        } else if leaf.kind == Kind::LineString {
            found.extend(
                clipped_path(&leaf.paths[0], area)
                    .into_iter()
                    .map(Tree::line),
            );
        } else if bounds::meet(&area, &own) {
            // The window is no larger than the polygon, so that the overlay's grid stays fine.
            let [x0, y0, x1, y1] = area;
            let window = [
                x0.max(own[0]),
                y0.max(own[1]),
                x1.min(own[2]),
                y1.min(own[3]),
            ];
            let window = linework(&Tree::of(&Geometry::rectangle(window, 0)?));
            let inside = clip::overlay(
                linework(leaf),
                window,
                OverlayRule::Intersect,
                FillRule::EvenOdd,
            )?;
            found.extend(polygon_trees(inside));
        }
    }
    Ok(found)
}

/// Returns the parts of a path that lie inside a rectangle, by the algorithm of Liang and Barsky.
fn clipped_path(path: &[Vertex], [x0, y0, x1, y1]: Bounds) -> Vec<Path> {
    let (mut pieces, mut goes_on): (Vec<Path>, bool) = (Vec::new(), false);
    for pair in budget::ticking(path.windows(2)) {
        let (a, b) = (&pair[0], &pair[1]);
        let (mut enters, mut leaves) = (0.0f64, 1.0f64);
        for (from, to, low, high) in [(a.x, b.x, x0, x1), (a.y, b.y, y0, y1)] {
            if from != to {
                let [p, q] = [low, high].map(|side| (side - from) / (to - from));
                (enters, leaves) = (enters.max(p.min(q)), leaves.min(p.max(q)));
            } else if from < low || from > high {
                leaves = -1.0;
            }
        }
        let at = |share: f64| {
            let v = a.towards(b, share);
            Vertex {
                x: v.x.max(x0).min(x1),
                y: v.y.max(y0).min(y1),
                ..v
            }
        };
        match pieces.last_mut() {
            _ if enters >= leaves => {}
            Some(piece) if goes_on && enters == 0.0 => piece.push(at(leaves)),
            _ => pieces.push(vec![at(enters), at(leaves)]),
        }
        goes_on = enters < leaves && leaves == 1.0;
    }
    pieces
}

/// `ST_ClipByBox2D`.
pub(crate) fn clipped_by_box(geometry: &Geometry, area: Bounds) -> Result<Geometry> {
    Parts::measurable(geometry)?;
    if bounds_of(geometry).is_none_or(|own| bounds::covers(&area, &own)) {
        return Ok(geometry.clone());
    }
    match clipped(&Tree::of_shape(geometry.shape()), area)? {
        parts if parts.is_empty() => Tree::empty(geometry.kind()).like(geometry),
        parts => elevated(&Tree::simplest(parts), geometry),
    }
}

/// `ST_Subdivide`: halves the parts of a shape until none has more than `vertices_max` vertices.
pub(crate) fn subdivided(geometry: &Geometry, vertices_max: i32) -> Result<Vec<Geometry>> {
    if vertices_max < 5 {
        return Err(invalid("a part must be allowed at least 5 vertices"));
    }
    Parts::measurable(geometry)?;
    let (tree, mut found) = (Tree::of(geometry), Vec::new());
    let mut pending: Vec<(Tree, usize)> = match tree.kind {
        Kind::MultiPoint if !tree.is_empty() => vec![(tree, 0)],
        _ => tree
            .highest_leaves()
            .into_iter()
            .rev()
            .map(|leaf| (leaf, 0))
            .collect(),
    };
    while let Some((part, depth)) = pending.pop() {
        let points: Vec<Coord> = part.vertices().map(|vertex| vertex.xy()).collect();
        if points.len() <= vertices_max as usize || depth == HALVINGS_MAX {
            found.push((part, depth));
            continue;
        }
        let whole = bounds::around(points.iter().copied());
        let axis = usize::from(whole[3] - whole[1] >= whole[2] - whole[0]);
        let along = |c: Coord| [c.x, c.y][axis];
        let middle = (whole[axis] + whole[axis + 2]) / 2.0;
        // A cut through a vertex adds fewer new ones.
        let inner = points
            .iter()
            .map(|c| along(*c))
            .filter(|c| whole[axis] < *c && *c < whole[axis + 2]);
        let nearest = inner.min_by(|a, b| (a - middle).abs().total_cmp(&(b - middle).abs()));
        let (mut low, mut high, cut) = (whole, whole, nearest.unwrap_or(middle));
        (low[axis + 2], high[axis]) = (cut, cut);
        for (half, is_high) in [(high, true), (low, false)] {
            let mut pieces = clipped(&part, half)?;
            // What lies on the cut belongs to the lower half only.
            pieces.retain(|piece| !is_high || piece.vertices().any(|v| along(v.xy()) > cut));
            if part.kind == Kind::MultiPoint && !pieces.is_empty() {
                pieces = vec![Tree::collection(Kind::MultiPoint, pieces)];
            }
            pending.extend(pieces.into_iter().map(|piece| (piece, depth + 1)));
        }
    }
    // Polygons lose their Z when they are cut. All get it back together, because that indexes the whole geometry.
    let is_cut = |(part, depth): &(Tree, usize)| part.kind == Kind::Polygon && *depth > 0;
    let cut = found
        .iter()
        .filter(|own| is_cut(own))
        .map(|(part, _)| part.clone());
    let cut = elevated(
        &Tree::collection(Kind::MultiPolygon, cut.collect()),
        geometry,
    )?;
    let mut restored = Tree::of(&cut).members.into_iter();
    let finished = |own: &(Tree, usize)| match is_cut(own).then(|| restored.next()).flatten() {
        Some(part) => part.like(&cut),
        None => own.0.like(geometry),
    };
    found.iter().map(finished).collect()
}

/// Whether a segment of `line` runs along a segment of `other`.
fn runs_along(line: &Prepared, other: &Prepared) -> bool {
    line.near(other.bounds(), |_, s| {
        other.near(&s.bounds(), |_, t| {
            s.a != s.b && t.a != t.b && matches!(meeting(s, t), Some(Meeting::Overlap(..)))
        })
    })
}

/// `ST_Split`: cuts lines at points, lines or the rings of polygons, and polygons along lines.
pub(crate) fn split(geometry: &Geometry, blade: &Geometry) -> Result<Geometry> {
    geometry.check_srid(blade)?;
    let (tree, mut pieces) = (Tree::of(geometry), Vec::new());
    let cuts = linework(&Tree::of(blade));
    let by_points = matches!(blade.kind(), Kind::Point | Kind::MultiPoint);
    let by_lines = matches!(blade.kind(), Kind::LineString | Kind::MultiLineString);
    let edges = Prepared::new(blade)?;
    for leaf in tree.leaves() {
        match leaf.kind {
            Kind::LineString if by_points => {
                pieces.extend(split_at(&leaf.paths[0], &edges).into_iter().map(Tree::line));
            }
            Kind::LineString if blade.kind() != Kind::GeometryCollection => {
                if runs_along(&Prepared::of_shape(&leaf.shape(), 0)?, &edges) {
                    return Err(invalid(
                        "a line cannot be split by a shape that runs along it",
                    ));
                }
                let cuts =
                    Geometry::of_shape(Shape::MultiLineString(cuts.iter().cloned().collect()), 0)?;
                let rest = overlay::difference(&Geometry::of_shape(leaf.shape(), 0)?, &cuts)?;
                pieces.extend(Tree::of(&rest).leaves_of(Kind::LineString));
            }
            Kind::Polygon if by_lines => {
                let own = Prepared::of_shape(&leaf.shape(), 0)?;
                let graph = Graph::new(&overlay::noded(&[linework(leaf), cuts.clone()].concat())?);
                let is_inside =
                    |face: &Tree| own.locate(measure::inner_point(face).1) == Location::Interior;
                pieces.extend(
                    polygon_trees(graph.polygons()?)
                        .into_iter()
                        .filter(is_inside),
                );
            }
            kind => {
                return Err(invalid(format!(
                    "a {kind} cannot be split by a {}",
                    blade.kind()
                )));
            }
        }
    }
    let all = Tree::collection(Kind::GeometryCollection, pieces);
    if by_points {
        all.like(geometry)
    } else {
        elevated(&all, geometry)
    }
}

/// Cuts a path at the points that lie on it.
fn split_at(path: &[Vertex], points: &Prepared) -> Vec<Path> {
    let (mut pieces, mut open) = (Vec::new(), vec![path[0]]);
    for pair in path.windows(2) {
        let (a, b, length) = (&pair[0], &pair[1], pair[0].distance(&pair[1]));
        let on_segment = |c: &Coord| {
            let share = a.distance(&Vertex::flat(*c)) / length;
            let foot = a.towards(b, share);
            let is_on = share <= 1.0 && foot.distance(&Vertex::flat(*c)) <= length * 1e-14;
            is_on.then_some((share, Vertex::new(*c, [foot.z, foot.m])))
        };
        let around = bounds::widened(bounds::between(a.xy(), b.xy()), length * 1e-14);
        let mut cuts: Vec<(f64, Vertex)> = Vec::new();
        points.near(&around, |_, point| {
            cuts.extend(on_segment(&point.a));
            false
        });
        cuts.sort_by(|a, b| a.0.total_cmp(&b.0));
        for (_, cut) in cuts {
            open.push(cut);
            pieces.push(std::mem::replace(&mut open, vec![cut]));
        }
        open.push(*b);
    }
    pieces.push(open);
    pieces
        .iter_mut()
        .for_each(|piece| piece.dedup_by_key(|vertex| vertex.xy()));
    pieces.retain(|piece| piece.len() > 1);
    pieces
}
