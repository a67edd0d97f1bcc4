//! Changes to the vertices of a geometry that keep its structure, its Z and its M.

use geo::Winding;
use nodedb_types::geo::prepared::{Role, Segment};
use nodedb_types::geo::sphere;
use nodedb_types::geo::{Dimensions, Geometry, Kind};
use nodedb_types::limits::GEOMETRY_SEGMENTS_MAX;
use nodedb_types::{Result, budget};

use super::clip::too_complex;
use super::geodesic::RADIUS;
use super::invalid;
use super::tree::{Path, Tree, Vertex, flat_line, is_closed};

/// Returns a copy of the geometry with `to` applied to every vertex.
pub(crate) fn moved(geometry: &Geometry, to: impl Fn(Vertex) -> Vertex) -> Result<Geometry> {
    let mut tree = Tree::of(geometry);
    tree.edit_vertices(|vertex| Ok(to(vertex)))?;
    tree.like(geometry)
}

/// Applies an affine transformation. Each row has the factors of x, y and z, and then an offset.
pub(crate) fn affine(geometry: &Geometry, rows: [[f64; 4]; 3]) -> Result<Geometry> {
    moved(geometry, |v| {
        // A Z that is NaN must not spread to x and y.
        let of_z = |factor: f64| if factor == 0.0 { 0.0 } else { factor * v.z };
        let [x, y, z] = rows.map(|[a, b, c, offset]| a * v.x + b * v.y + of_z(c) + offset);
        Vertex { x, y, z, m: v.m }
    })
}

/// Returns the geometry with other dimensions. `z` and `m` are the values of the coordinates that are added.
pub(crate) fn with_dimensions(
    geometry: &Geometry,
    to: Dimensions,
    z: f64,
    m: f64,
) -> Result<Geometry> {
    let (mut tree, had) = (Tree::of(geometry), geometry.dimensions());
    tree.edit_vertices(|vertex| {
        Ok(Vertex {
            z: if had.has_z { vertex.z } else { z },
            m: if had.has_m { vertex.m } else { m },
            ..vertex
        })
    })?;
    tree.geometry(geometry.srid(), to)
}

/// Returns a copy of the geometry in which `to` has replaced the path of each line and each ring.
pub(crate) fn with_paths(
    geometry: &Geometry,
    mut to: impl FnMut(&[Vertex], Kind) -> Result<Path>,
) -> Result<Geometry> {
    let mut tree = Tree::of(geometry);
    tree.edit(&mut |leaf| {
        let kind = leaf.kind;
        for path in leaf.paths.iter_mut().filter(|_| kind != Kind::Point) {
            *path = to(path, kind)?;
        }
        Ok(())
    })?;
    tree.like(geometry)
}

/// Whether the ring at position `at` of a polygon runs against the direction that `is_clockwise` asks of the outer ring.
fn is_misdirected(at: usize, ring: &[Vertex], is_clockwise: bool) -> bool {
    flat_line(ring).is_ccw() == (is_clockwise == (at == 0))
}

/// Makes the outer rings of all polygons run in one direction, and their holes in the other.
pub(crate) fn orient(tree: &mut Tree, is_clockwise: bool) -> Result<()> {
    tree.edit(&mut |leaf| {
        let is_polygon = leaf.kind == Kind::Polygon;
        for (at, ring) in leaf.paths.iter_mut().enumerate() {
            if is_polygon && is_misdirected(at, ring, is_clockwise) {
                ring.reverse();
            }
        }
        Ok(())
    })
}

/// Whether [`orient`] would change nothing.
pub(crate) fn is_oriented(geometry: &Geometry, is_clockwise: bool) -> bool {
    let polygons = Tree::of(geometry).leaves_of(Kind::Polygon);
    let mut rings = polygons.iter().flat_map(|one| one.paths.iter().enumerate());
    !rings.any(|(at, ring)| is_misdirected(at, ring, is_clockwise))
}

/// Moves each vertex to the nearest point of a grid, and removes what collapses. A size of 0 leaves its axis unchanged.
pub(crate) fn snap(tree: &mut Tree, origin: Vertex, size: Vertex) -> Result<()> {
    let along = |c: f64, origin: f64, size: f64| {
        if size > 0.0 {
            ((c - origin) / size).round_ties_even() * size + origin
        } else {
            c
        }
    };
    tree.edit(&mut |leaf| {
        for path in &mut leaf.paths {
            for v in path.iter_mut() {
                (v.x, v.y) = (along(v.x, origin.x, size.x), along(v.y, origin.y, size.y));
                (v.z, v.m) = (along(v.z, origin.z, size.z), along(v.m, origin.m, size.m));
            }
            path.dedup();
        }
        Ok(())
    })?;
    tree.remove_collapsed();
    Ok(())
}

/// `ST_Segmentize`: adds vertices so that no segment is longer than `longest`. With `is_geodetic` the length is in metres,
/// and segments are halved along their great circles.
pub(crate) fn segmentized(
    geometry: &Geometry,
    longest: f64,
    is_geodetic: bool,
) -> Result<Geometry> {
    if longest.is_nan() || longest <= 0.0 {
        return Err(invalid("the length of a segment must be positive"));
    }
    let mut added = 0.0;
    with_paths(geometry, |path, kind| {
        let mut dense = vec![path[0]];
        for pair in path.windows(2) {
            let (a, b) = (&pair[0], &pair[1]);
            let count = if !is_geodetic {
                (a.distance(b) / longest).ceil()
            } else if arc(a, b) > std::f64::consts::PI - 1e-14 {
                return Err(invalid("an edge between antipodal points has no direction"));
            } else {
                (arc(a, b) * RADIUS / longest).log2().ceil().exp2()
            };
            added += count;
            if added > GEOMETRY_SEGMENTS_MAX as f64 {
                return Err(too_complex());
            }
            dense.extend(budget::ticking(1..count as usize).map(|step| {
                if is_geodetic {
                    along_arc(a, b, step as f64 / count)
                } else {
                    a.towards(b, step as f64 / count)
                }
            }));
            dense.push(*b);
        }
        dense.dedup();
        if dense.len() < if kind == Kind::Polygon { 4 } else { 2 } {
            return Ok(path.to_vec());
        }
        Ok(dense)
    })
}

fn arc(a: &Vertex, b: &Vertex) -> f64 {
    sphere::angle(sphere::vector(a.xy()), sphere::vector(b.xy()))
}

fn along_arc(a: &Vertex, b: &Vertex, share: f64) -> Vertex {
    let (angle, linear) = (arc(a, b), a.towards(b, share));
    let from = sphere::vector(a.xy()).map(|c| c * ((1.0 - share) * angle).sin());
    let sum = sphere::added(from, sphere::vector(b.xy()), (share * angle).sin());
    sphere::unit(sum).map_or(linear, |at| {
        Vertex::new(sphere::degrees(at), [linear.z, linear.m])
    })
}

/// `ST_RemoveRepeatedPoints`: removes vertices that are within `tolerance` of the previous one, and the repeated points of
/// multipoints. The ends of a path stay.
pub(crate) fn without_repeats(geometry: &Geometry, tolerance: f64) -> Result<Geometry> {
    let thinned = with_paths(geometry, |path, kind| {
        let least = if kind == Kind::Polygon { 4 } else { 2 };
        let mut kept = vec![path[0]];
        for (at, vertex) in path.iter().enumerate().skip(1) {
            let (last, is_end) = (kept[kept.len() - 1], at + 1 == path.len());
            let is_repeated = if tolerance > 0.0 {
                last.distance(vertex) <= tolerance
            } else {
                last == *vertex
            };
            if is_repeated && kept.len() + path.len() - at > least {
                if !is_end || tolerance <= 0.0 {
                    continue;
                }
                kept.truncate((kept.len() - 1).max(1));
            }
            kept.push(*vertex);
        }
        Ok(kept)
    })?;
    let mut tree = Tree::of(&thinned);
    distinct_points(&mut tree, tolerance);
    tree.like(geometry)
}

fn distinct_points(tree: &mut Tree, tolerance: f64) {
    if tree.kind != Kind::MultiPoint {
        let members = tree.members.iter_mut();
        return members.for_each(|member| distinct_points(member, tolerance));
    }
    let mut points: Path = tree.vertices().collect();
    budget::spend(points.len() * 8);
    points.sort_by(|a, b| a.x.total_cmp(&b.x).then(a.y.total_cmp(&b.y)));
    let mut kept = Path::new();
    for point in points {
        let earlier = budget::ticking(kept.iter().rev());
        let is_new = earlier
            .take_while(|other| point.x - other.x <= tolerance)
            .all(|other| other.distance(&point) > tolerance);
        kept.extend(is_new.then_some(point));
    }
    tree.members = kept.into_iter().map(Tree::point).collect();
}

/// `ST_ChaikinSmoothing`: cuts each corner `rounds` times. With `keeps_ends`, the first vertex of a ring stays.
pub(crate) fn smoothed(geometry: &Geometry, rounds: i32, keeps_ends: bool) -> Result<Geometry> {
    if !(1..=5).contains(&rounds) {
        return Err(invalid("the number of iterations must be between 1 and 5"));
    }
    with_paths(geometry, |path, kind| {
        budget::reserve(size_of_val(path) << rounds);
        let mut path = path.to_vec();
        for _ in 0..rounds {
            let cuts = |pair: &[Vertex]| [0.25, 0.75].map(|share| pair[0].towards(&pair[1], share));
            let mut cut: Path = budget::ticking(path.windows(2)).flat_map(cuts).collect();
            let end = cut.len() - 1;
            if keeps_ends || kind == Kind::LineString {
                (cut[0], cut[end]) = (path[0], path[path.len() - 1]);
            } else {
                cut.push(cut[0]);
            }
            path = cut;
        }
        Ok(path)
    })
}

/// `ST_CollectionHomogenize`: the simplest shape with the same points, lines and polygons.
pub(crate) fn homogenized(geometry: &Geometry) -> Result<Geometry> {
    let tree = Tree::of(geometry);
    if tree.is_empty() {
        return Tree::empty(tree.kind).like(geometry);
    }
    let groups = Kind::ALL[..3].iter().map(|kind| tree.leaves_of(*kind));
    let groups = groups.filter(|group| !group.is_empty()).map(Tree::simplest);
    Tree::simplest(groups.collect()).like(geometry)
}

/// `ST_Snap`: for each vertex of `to`, moves the nearest vertex of a path onto it. If none is within `tolerance`, the
/// vertex is inserted into the nearest segment that is.
pub(crate) fn snapped_to(geometry: &Geometry, to: &Geometry, tolerance: f64) -> Result<Geometry> {
    geometry.check_srid(to)?;
    let targets: Vec<Vertex> = Tree::of(to).vertices().collect();
    let nearest = |distances: &mut dyn Iterator<Item = f64>| {
        let near = budget::ticking(distances).enumerate();
        let near = near.filter(|(_, distance)| *distance < tolerance);
        near.min_by(|a, b| a.1.total_cmp(&b.1)).map(|(at, _)| at)
    };
    let mut tree = Tree::of(geometry);
    tree.edit(&mut |leaf| {
        for path in &mut leaf.paths {
            let is_ring = path.len() > 1 && is_closed(path);
            let last = path.len() - 1;
            for target in &targets {
                let own = &path[..path.len() - usize::from(is_ring)];
                if let Some(at) = nearest(&mut own.iter().map(|vertex| vertex.distance(target))) {
                    path[at] = *target;
                    if is_ring && at == 0 {
                        path[last] = *target;
                    }
                }
            }
            for target in &targets {
                let to_segment = |pair: &[Vertex]| {
                    let segment = Segment {
                        a: pair[0].xy(),
                        b: pair[1].xy(),
                        role: Role::Line,
                        chain: 0,
                        polygon: 0,
                    };
                    segment.nearest(target.xy()).0
                };
                if let Some(at) = nearest(&mut path.windows(2).map(to_segment))
                    && path.iter().all(|vertex| vertex.xy() != target.xy())
                {
                    path.insert(at + 1, *target);
                }
            }
        }
        Ok(())
    })?;
    let dimensions = Dimensions {
        has_m: false,
        ..geometry.dimensions().union(to.dimensions())
    };
    tree.geometry(geometry.srid(), dimensions)
}

/// `ST_Scroll`: a closed line that begins at its vertex `start`.
pub(crate) fn scrolled(line: &Geometry, start: &Geometry) -> Result<Geometry> {
    let mut path = super::linear::path_of(line, "ST_Scroll")?;
    if path.is_empty() || !is_closed(&path) {
        return Err(invalid("the first argument of ST_Scroll must be closed"));
    }
    let start = start.x()?.zip(start.y()?);
    let found = path.iter().position(|v| Some((v.x, v.y)) == start);
    let at = found.ok_or_else(|| invalid("the point is not a vertex of the line"))?;
    path.pop();
    path.rotate_left(at);
    path.push(path[0]);
    Tree::line(path).like(line)
}
