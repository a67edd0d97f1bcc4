//! Functions that move, add or remove the vertices of a shape. They keep its Z and M.

use nodedb_types::Result;
use nodedb_types::geo::{Dimensions, Geometry, Kind};

use super::{Entry, Geography, function};
use crate::spatial::edit::{self, affine, moved, with_dimensions};
use crate::spatial::reference_system::{System, transformed};
use crate::spatial::tree::{Path, Tree, Vertex};
use crate::spatial::{Parts, invalid, linear, measure, simplify};

fn vertex_of(point: &Geometry) -> Result<Vertex> {
    let first = Tree::of(point).vertices().next();
    first
        .filter(|_| point.kind() == Kind::Point)
        .ok_or_else(|| invalid("the argument must be a point that is not empty"))
}

fn translated(g: &Geometry, [dx, dy, dz]: [f64; 3]) -> Result<Geometry> {
    affine(
        g,
        [
            [1.0, 0.0, 0.0, dx],
            [0.0, 1.0, 0.0, dy],
            [0.0, 0.0, 1.0, dz],
        ],
    )
}

fn rotated(g: &Geometry, angle: f64, x: f64, y: f64) -> Result<Geometry> {
    let (sin, cos) = angle.sin_cos();
    let (dx, dy) = (x - cos * x + sin * y, y - sin * x - cos * y);
    affine(
        g,
        [
            [cos, -sin, 0.0, dx],
            [sin, cos, 0.0, dy],
            [0.0, 0.0, 1.0, 0.0],
        ],
    )
}

/// The coordinates of the point `factors` are the factors. One that it lacks is 1.
fn scaled(g: &Geometry, factors: &Geometry, origin: Option<Geometry>) -> Result<Geometry> {
    let (by, Dimensions { has_z, has_m }) = (vertex_of(factors)?, factors.dimensions());
    let origin = origin
        .as_ref()
        .map(vertex_of)
        .transpose()?
        .unwrap_or_default();
    moved(g, |v| Vertex {
        x: (v.x - origin.x) * by.x + origin.x,
        y: (v.y - origin.y) * by.y + origin.y,
        z: if has_z {
            (v.z - origin.z) * by.z + origin.z
        } else {
            v.z
        },
        m: if has_m { v.m * by.m } else { v.m },
    })
}

/// `names` has two of the letters x, y, z and m.
fn swapped(g: &Geometry, names: &str) -> Result<Geometry> {
    let exists = [true, true, g.dimensions().has_z, g.dimensions().has_m];
    let axis = |name: char| {
        "xyzm"
            .find(name.to_ascii_lowercase())
            .filter(|at| exists[*at])
    };
    let [Some(a), Some(b)] = names.chars().take(3).map(axis).collect::<Vec<_>>()[..] else {
        return Err(invalid(
            "name two of the geometry's coordinates, such as 'xy'",
        ));
    };
    moved(g, |v| {
        let mut all = [v.x, v.y, v.z, v.m];
        all.swap(a, b);
        Vertex::new((all[0], all[1]).into(), [all[2], all[3]])
    })
}

fn edited(g: &Geometry, change: impl FnOnce(&mut Tree) -> Result<()>) -> Result<Geometry> {
    let mut tree = Tree::of(g);
    change(&mut tree)?;
    tree.like(g)
}

fn snapped(g: &Geometry, [x, y]: [f64; 2], [width, height]: [f64; 2]) -> Result<Geometry> {
    edited(g, |tree| {
        edit::snap(
            tree,
            Vertex::flat((x, y).into()),
            Vertex::flat((width, height).into()),
        )
    })
}

/// Changes the vertices of a line. `change` returns `None` if its position is out of range.
fn with_path(
    line: &Geometry,
    function: &str,
    change: impl FnOnce(&mut Path) -> Option<()>,
) -> Result<Geometry> {
    let mut path = linear::path_of(line, function)?;
    change(&mut path).ok_or_else(|| invalid("the position is outside of the line"))?;
    Tree::line(path).like(line)
}

fn with_point(line: &Geometry, point: &Geometry, at: i32) -> Result<Geometry> {
    let vertex = vertex_of(point)?;
    with_path(line, "ST_AddPoint", |path| {
        let at = if at == -1 {
            path.len()
        } else {
            at.try_into().ok()?
        };
        (at <= path.len()).then(|| path.insert(at, vertex))
    })
}

fn with_point_set(line: &Geometry, at: i32, point: &Geometry) -> Result<Geometry> {
    let vertex = vertex_of(point)?;
    with_path(line, "ST_SetPoint", |path| {
        let from_end = || path.len().checked_sub(at.unsigned_abs() as usize);
        let at = usize::try_from(at).ok().or_else(from_end)?;
        path.get_mut(at).map(|old| *old = vertex)
    })
}

fn without_point(line: &Geometry, at: i32) -> Result<Geometry> {
    with_path(line, "ST_RemovePoint", |path| {
        path.remove(usize::try_from(at).ok().filter(|at| *at < path.len())?);
        Some(())
    })
}

fn simplified(g: &Geometry, tolerance: f64, keeps_collapsed: bool) -> Result<Option<Geometry>> {
    Parts::measurable(g)?;
    let tree = simplify::simplified(Tree::of(g), tolerance, keeps_collapsed);
    tree.map(|tree| tree.like(g)).transpose()
}

fn shifted(v: Vertex) -> Vertex {
    let turn = match v.x {
        ..0.0 => 360.0,
        x if x > 180.0 => -360.0,
        _ => 0.0,
    };
    Vertex { x: v.x + turn, ..v }
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("st_force2d", "without Z and M", |g: Geometry| -> Geometry { g.with_extra(Dimensions::XY, Vec::new())? }),
    function!("st_force3d st_force3dz", "with Z and without M; the Z to add",
        |g: Geometry| [z: f64 = 0.0] -> Geometry { with_dimensions(&g, Dimensions::XYZ, z, 0.0)? }),
    function!("st_force3dm", "with M and without Z; the M to add",
        |g: Geometry| [m: f64 = 0.0] -> Geometry { with_dimensions(&g, Dimensions::XYM, 0.0, m)? }),
    function!("st_force4d", "with Z and M; the Z and the M to add",
        |g: Geometry| [z: f64 = 0.0, m: f64 = 0.0] -> Geometry { with_dimensions(&g, Dimensions::XYZM, z, m)? }),
    function!("st_forcecollection", "as a geometry collection",
        |g: Geometry| -> Geometry { Tree::collection(Kind::GeometryCollection, Tree::of(&g).into_members()).like(&g)? }),
    function!("st_collectionhomogenize", "the simplest shape with the same members", |g: Geometry| -> Geometry { edit::homogenized(&g)? }),
    function!("st_forcepolygoncw st_forcerhr", "with outer rings clockwise and holes counterclockwise",
        |g: Geometry| -> Geometry { edited(&g, |tree| edit::orient(tree, true))? }),
    function!("st_forcepolygonccw", "with outer rings counterclockwise and holes clockwise",
        |g: Geometry| -> Geometry { edited(&g, |tree| edit::orient(tree, false))? }),
    function!("st_forcesfs", "without curves, so unchanged", |g: Geometry| [_version: String = String::new()] -> Geometry { g }),
    function!("st_curvetoline", "without curves, so unchanged",
        |g: Geometry| [_tolerance: f64 = 0.0, _kind: i32 = 0, _flags: i32 = 0] -> Geometry { g }),
    function!("st_reverse", "with the vertices in reverse order",
        |g: Geometry| -> Geometry { edit::with_paths(&g, |path, _| Ok(path.iter().rev().copied().collect()))? }),

    function!("st_transform", "in the reference system with this SRID", |g: Geometry, srid: i32| -> Geometry { transformed(&g, srid)? }),
    function!("st_transform", "in the system of a PROJ string",
        |g: Geometry, to: String| -> Geometry { System::of(&g)?.transform(&g, &*System::of_text(&to)?, 0)? }),
    function!("st_transform", "from the system of one PROJ string to that of another",
        |g: Geometry, from: String, to: String| -> Geometry { System::of_text(&from)?.transform(&g, &*System::of_text(&to)?, 0)? }),
    function!("st_transform", "from the system of a PROJ string to that with this SRID",
        |g: Geometry, from: String, srid: i32| -> Geometry { System::of_text(&from)?.transform(&g, &*System::of_srid(srid)?, srid)? }),
    function!("st_affine", "transformed by a matrix of two rows (a, b, d, e) and offsets",
        |g: Geometry, a: f64, b: f64, d: f64, e: f64, dx: f64, dy: f64| -> Geometry { affine(&g, [[a, b, 0.0, dx], [d, e, 0.0, dy], [0.0, 0.0, 1.0, 0.0]])? }),
    function!("st_affine", "transformed by a matrix of three rows and offsets",
        |shape: Geometry, a: f64, b: f64, c: f64, d: f64, e: f64, f: f64, g: f64, h: f64, i: f64, dx: f64, dy: f64, dz: f64| -> Geometry {
            affine(&shape, [[a, b, c, dx], [d, e, f, dy], [g, h, i, dz]])?
        }),
    function!("st_translate", "moved in x, y and Z", |g: Geometry, dx: f64, dy: f64| [dz: f64 = 0.0] -> Geometry { translated(&g, [dx, dy, dz])? }),
    function!("st_scale", "scaled in x, y and Z",
        |g: Geometry, fx: f64, fy: f64| [fz: f64 = 1.0] -> Geometry { moved(&g, |v| Vertex { x: v.x * fx, y: v.y * fy, z: v.z * fz, ..v })? }),
    function!("st_scale", "scaled by the coordinates of a point, about another",
        |g: Geometry, factors: Geometry| [origin: Option<Geometry> = None] -> Geometry { scaled(&g, &factors, origin)? }),
    function!("st_transscale", "moved, and then scaled", |g: Geometry, dx: f64, dy: f64, fx: f64, fy: f64| -> Geometry {
        affine(&g, [[fx, 0.0, 0.0, dx * fx], [0.0, fy, 0.0, dy * fy], [0.0, 0.0, 1.0, 0.0]])?
    }),
    function!("st_rotate st_rotatez", "turned about the origin, radians counterclockwise",
        |g: Geometry, angle: f64| -> Geometry { rotated(&g, angle, 0.0, 0.0)? }),
    function!("st_rotate", "turned about x and y", |g: Geometry, angle: f64, x: f64, y: f64| -> Geometry { rotated(&g, angle, x, y)? }),
    function!("st_rotate", "turned about a point", |g: Geometry, angle: f64, centre: Geometry| -> Geometry {
        let centre = vertex_of(&centre)?;
        rotated(&g, angle, centre.x, centre.y)?
    }),
    function!("st_rotatex", "turned about the x axis", |g: Geometry, angle: f64| -> Geometry {
        let (sin, cos) = angle.sin_cos();
        affine(&g, [[1.0, 0.0, 0.0, 0.0], [0.0, cos, -sin, 0.0], [0.0, sin, cos, 0.0]])?
    }),
    function!("st_rotatey", "turned about the y axis", |g: Geometry, angle: f64| -> Geometry {
        let (sin, cos) = angle.sin_cos();
        affine(&g, [[cos, 0.0, sin, 0.0], [0.0, 1.0, 0.0, 0.0], [-sin, 0.0, cos, 0.0]])?
    }),
    function!("st_flipcoordinates", "with x and y swapped", |g: Geometry| -> Geometry { swapped(&g, "xy")? }),
    function!("st_swapordinates", "with two coordinates swapped, such as 'xz'", |g: Geometry, names: String| -> Geometry { swapped(&g, &names)? }),
    function!("st_shiftlongitude", "with longitudes from 0 to 360 instead of -180 to 180, or the reverse",
        |g: Geometry| -> Geometry { moved(&g, shifted)? }),
    function!("st_snaptogrid", "on a grid with cells of a size, or of a width and a height",
        |g: Geometry, width: f64| [height: f64 = width] -> Geometry { snapped(&g, [0.0; 2], [width, height])? }),
    function!("st_snaptogrid", "on a grid with an origin, a width and a height",
        |g: Geometry, x: f64, y: f64, width: f64, height: f64| -> Geometry { snapped(&g, [x, y], [width, height])? }),
    function!("st_snaptogrid", "on a grid with a point as its origin, and sizes in x, y, Z and M",
        |g: Geometry, origin: Geometry, x: f64, y: f64, z: f64, m: f64| -> Geometry {
            edited(&g, |tree| edit::snap(tree, vertex_of(&origin)?, Vertex { x, y, z, m }))?
        }),

    function!("st_addpoint", "a line with a point inserted at a position from 0, or at the end",
        |line: Geometry, point: Geometry| [at: i32 = -1] -> Geometry { with_point(&line, &point, at)? }),
    function!("st_setpoint", "a line with the vertex at a position from 0 replaced",
        |line: Geometry, at: i32, point: Geometry| -> Geometry { with_point_set(&line, at, &point)? }),
    function!("st_removepoint", "a line without the vertex at a position from 0", |line: Geometry, at: i32| -> Geometry { without_point(&line, at)? }),
    function!("st_removerepeatedpoints", "without vertices that repeat the previous one, within a tolerance",
        |g: Geometry| [tolerance: f64 = 0.0] -> Geometry { edit::without_repeats(&g, tolerance)? }),
    function!("st_segmentize", "with no segment longer than a length", |g: Geometry, longest: f64| -> Geometry { edit::segmentized(&g, longest, false)? }),
    function!("st_segmentize", "with no segment longer than so many metres",
        |g: Geography, longest: f64| -> Geography { Geography(edit::segmentized(&g.0, longest, true)?) }),
    function!("st_simplify", "without the vertices that are within a tolerance of the rest; with true, small parts are kept",
        |g: Geometry, tolerance: f64| [keeps: bool = false] -> Option<Geometry> { simplified(&g, tolerance, keeps)? }),
    function!("st_simplifypreservetopology", "simplified without new crossings or collapsed rings",
        |g: Geometry, tolerance: f64| -> Geometry { simplify::preserving_topology(&g, tolerance)? }),
    function!("st_simplifyvw", "without the vertices that add less than an area", |g: Geometry, area: f64| -> Geometry { simplify::by_area(&g, area)? }),
    function!("st_chaikinsmoothing", "with its corners cut so many times; with true, rings keep their first vertex",
        |g: Geometry| [rounds: i32 = 1, keeps: bool = false] -> Geometry { edit::smoothed(&g, rounds, keeps)? }),

    function!("st_lineinterpolatepoint", "the point at a fraction of a line's length",
        |line: Geometry, fraction: f64| -> Geometry { linear::interpolated(&line, fraction, false)? }),
    function!("st_lineinterpolatepoints", "the points at all multiples of a fraction; with false, only the first",
        |line: Geometry, fraction: f64| [repeats: bool = true] -> Geometry { linear::interpolated(&line, fraction, repeats)? }),
    function!("st_linelocatepoint", "the fraction of a line's length at which it is nearest to a point",
        |line: Geometry, point: Geometry| -> Option<f64> { measure::located(&line, &point)? }),
    function!("st_linesubstring", "the part of a line between two fractions of its length",
        |line: Geometry, from: f64, to: f64| -> Option<Geometry> { linear::substring(&line, from, to)? }),
    function!("st_addmeasure", "lines with an M that grows from one value to another",
        |line: Geometry, first: f64, last: f64| -> Geometry { linear::with_measures(&line, first, last)? }),
    function!("st_locatealong", "the points that have this M, moved to the left by an offset",
        |g: Geometry, m: f64| [offset: f64 = 0.0] -> Geometry { linear::located_along(&g, m, offset)? }),
    function!("st_interpolatepoint", "the M of a line where it is nearest to a point", |line: Geometry, point: Geometry| -> Option<f64> {
        measure::located(&line, &point)?.map(|fraction| linear::measure_at(&line, fraction)).transpose()?.flatten()
    }),
];
