//! Functions and operators of bounding boxes.

use nodedb_types::Result;
use nodedb_types::datatype::table::box3d;
use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::{Dimensions, Geometry, Kind};

use super::{Box2d, Box3d, Entry, function};
use crate::spatial::tree::{Tree, Vertex};
use crate::spatial::{bounds_of, invalid, projection};

/// The least and the greatest coordinates of a geometry. `None` if it is empty.
fn corners(geometry: &Geometry) -> Option<[Vertex; 2]> {
    let ([x0, y0, x1, y1], [low, high]) = (bounds_of(geometry)?, geometry.extra_range());
    Some([
        Vertex::new((x0, y0).into(), low),
        Vertex::new((x1, y1).into(), high),
    ])
}

fn corner(point: &Geometry) -> Result<Vertex> {
    let found = corners(point).filter(|_| point.kind() == Kind::Point);
    found
        .map(|[only, _]| only)
        .ok_or_else(|| invalid("the corners of a box must be points"))
}

/// Fails with 22023 unless all coordinates are finite.
fn finite<const N: usize>(coordinates: [f64; N]) -> Result<[f64; N]> {
    if coordinates.iter().all(|c| c.is_finite()) {
        Ok(coordinates)
    } else {
        Err(invalid("coordinates must be finite"))
    }
}

/// The box of a shape with margins, as a polygon.
fn expanded(geometry: Geometry, [dx, dy, dz, dm]: [f64; 4]) -> Result<Geometry> {
    let Some([low, high]) = corners(&geometry) else {
        return Ok(geometry);
    };
    let moved = |v: Vertex, sign: f64| Vertex {
        x: v.x + sign * dx,
        y: v.y + sign * dy,
        z: v.z + sign * dz,
        m: v.m + sign * dm,
    };
    let (low, high) = (moved(low, -1.0), moved(high, 1.0));
    let ring = vec![
        low,
        Vertex { y: high.y, ..low },
        high,
        Vertex { y: low.y, ..high },
        low,
    ];
    Tree::polygon(vec![ring]).like(&geometry)
}

fn expanded_2d(Box2d([x0, y0, x1, y1]): Box2d, dx: f64, dy: f64) -> Result<Box2d> {
    finite([x0 - dx, y0 - dy, x1 + dx, y1 + dy]).map(Box2d)
}

fn expanded_3d(Box3d([x0, y0, z0, x1, y1, z1]): Box3d, [dx, dy, dz]: [f64; 3]) -> Result<Box3d> {
    finite([x0 - dx, y0 - dy, z0 - dz, x1 + dx, y1 + dy, z1 + dz]).map(Box3d)
}

/// Compares the boxes of two geometries, rounded to single precision. An empty geometry fails every comparison.
fn compare(a: &Geometry, b: &Geometry, holds: fn(Bounds, Bounds) -> bool) -> bool {
    let [a, b] = [a, b].map(|one| bounds_of(one).map(bounds::single_precision));
    a.zip(b).is_some_and(|(a, b)| holds(a, b))
}

/// `<#>`: the distance between two boxes in single precision. An empty geometry is as far away as such a number can be.
fn box_distance(a: &Geometry, b: &Geometry) -> f64 {
    let [a, b] = [a, b].map(|one| bounds_of(one).map(bounds::single_precision));
    a.zip(b).map_or(f64::from(f32::MAX), |(a, b)| {
        let gap = |axis: usize| (a[axis] - b[axis + 2]).max(b[axis] - a[axis + 2]).max(0.0);
        gap(0).hypot(gap(1))
    })
}

/// `&&&`: whether two boxes meet on all axes that both have.
fn meet_on_all_axes(a: &Geometry, b: &Geometry) -> bool {
    let ranges = |one: &Geometry| {
        let [[z0, m0], [z1, m1]] = one.extra_range();
        bounds::single_precision([z0, m0, z1, m1])
    };
    let (ours, theirs) = (ranges(a), ranges(b));
    let meets = |axis: usize| ours[axis] <= theirs[axis + 2] && theirs[axis] <= ours[axis + 2];
    let both = Dimensions::from_code(a.dimensions().code() & b.dimensions().code());
    compare(a, b, |a, b| bounds::meet(&a, &b))
        && (!both.has_z || meets(0))
        && (!both.has_m || meets(1))
}

/// A line that has the given box.
fn diagonal(Box3d([x0, y0, z0, x1, y1, z1]): Box3d) -> Result<Geometry> {
    let ends = [(x0, y0, z0), (x1, y1, z1)].map(|(x, y, z)| Vertex { x, y, z, m: 0.0 });
    Tree::line(ends.into()).geometry(0, Dimensions::XYZ)
}

fn cuboid(geometry: &Geometry) -> Result<Option<Box3d>> {
    Ok(box3d::around(&geometry.to_ewkb())?.map(Box3d))
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("box2d", "the bounding box", |g: Geometry| -> Option<Box2d> { bounds_of(&g).map(Box2d) }),
    function!("box2d", "the box without Z", |b: Box3d| -> Box2d { Box2d([b.0[0], b.0[1], b.0[3], b.0[4]]) }),
    function!("box3d", "the bounding box in space", |g: Geometry| -> Option<Box3d> { cuboid(&g)? }),
    function!("box3d", "the box with a Z of 0", |b: Box2d| -> Box3d { Box3d([b.0[0], b.0[1], 0.0, b.0[2], b.0[3], 0.0]) }),
    function!("st_makebox2d", "the box between two points", |a: Geometry, b: Geometry| -> Box2d {
        a.check_srid(&b)?;
        Box2d(bounds::between(corner(&a)?.xy(), corner(&b)?.xy()))
    }),
    function!("st_3dmakebox", "the box in space between two points", |a: Geometry, b: Geometry| -> Box3d {
        a.check_srid(&b)?;
        let (a, b) = (corner(&a)?, corner(&b)?);
        Box3d([a.x.min(b.x), a.y.min(b.y), a.z.min(b.z), a.x.max(b.x), a.y.max(b.y), a.z.max(b.z)])
    }),
    function!("st_makeenvelope", "a rectangle from its least and greatest x and y, and an SRID",
        |x0: f64, y0: f64, x1: f64, y1: f64| [srid: i32 = 0] -> Geometry { Geometry::rectangle([x0, y0, x1, y1], srid)? }),
    function!("st_tileenvelope", "the rectangle of the map tile at zoom, x and y; the world's bounds (SRID 3857), and a margin in tiles",
        |zoom: i32, x: i32, y: i32| [world: Option<Geometry> = None, margin: f64 = 0.0] -> Geometry {
            projection::tile(zoom, [x, y], world.as_ref(), margin)?
        }),
    function!("st_envelope", "the bounding box as a shape", |g: Geometry| -> Geometry {
        match bounds_of(&g) {
            Some(bounds) => Geometry::envelope(bounds, g.srid())?,
            None => g,
        }
    }),
    function!("st_boundingdiagonal", "the line from the least to the greatest coordinates",
        |g: Geometry| [_fits: bool = false] -> Geometry { Tree::line(corners(&g).into_iter().flatten().collect()).like(&g)? }),
    function!("st_expand", "the bounding box with a margin", |g: Geometry, d: f64| -> Geometry { expanded(g, [d; 4])? }),
    function!("st_expand", "the bounding box with margins in x, y, Z and M",
        |g: Geometry, dx: f64, dy: f64| [dz: f64 = 0.0, dm: f64 = 0.0] -> Geometry { expanded(g, [dx, dy, dz, dm])? }),
    function!("st_expand", "the box with a margin, or with margins in x and y",
        |b: Box2d, dx: f64| [dy: f64 = dx] -> Box2d { expanded_2d(b, dx, dy)? }),
    function!("st_expand", "the box with a margin", |b: Box3d, d: f64| -> Box3d { expanded_3d(b, [d; 3])? }),
    function!("st_expand", "the box with margins in x, y and Z",
        |b: Box3d, dx: f64, dy: f64| [dz: f64 = 0.0] -> Box3d { expanded_3d(b, [dx, dy, dz])? }),

    function!("st_xmin", "the least x", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[0]) }),
    function!("st_ymin", "the least y", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[1]) }),
    function!("st_zmin", "the least Z", |g: Geometry| -> Option<f64> { corners(&g).map(|[low, _]| low.z) }),
    function!("st_xmax", "the greatest x", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[2]) }),
    function!("st_ymax", "the greatest y", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[3]) }),
    function!("st_zmax", "the greatest Z", |g: Geometry| -> Option<f64> { corners(&g).map(|[_, high]| high.z) }),
    function!("st_xmin", "the least x", |b: Box2d| -> f64 { b.0[0] }),
    function!("st_ymin", "the least y", |b: Box2d| -> f64 { b.0[1] }),
    function!("st_xmax", "the greatest x", |b: Box2d| -> f64 { b.0[2] }),
    function!("st_ymax", "the greatest y", |b: Box2d| -> f64 { b.0[3] }),
    function!("st_zmin st_zmax", "0, because the box is flat", |_b: Box2d| -> f64 { 0.0 }),
    function!("st_xmin", "the least x", |b: Box3d| -> f64 { b.0[0] }),
    function!("st_ymin", "the least y", |b: Box3d| -> f64 { b.0[1] }),
    function!("st_zmin", "the least Z", |b: Box3d| -> f64 { b.0[2] }),
    function!("st_xmax", "the greatest x", |b: Box3d| -> f64 { b.0[3] }),
    function!("st_ymax", "the greatest y", |b: Box3d| -> f64 { b.0[4] }),
    function!("st_zmax", "the greatest Z", |b: Box3d| -> f64 { b.0[5] }),

    function!("~", "the first's box contains the second's", |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| bounds::covers(&a, &b)) }),
    function!("@", "the first's box lies in the second's", |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| bounds::covers(&b, &a)) }),
    function!("~=", "their boxes are the same",
        |a: Geometry, b: Geometry| -> bool { a.is_empty() && b.is_empty() || compare(&a, &b, |a, b| a == b) }),
    function!("<<", "the first's box is left of the second's", |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[2] < b[0]) }),
    function!(">>", "the first's box is right of the second's", |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[0] > b[2]) }),
    function!("<<|", "the first's box is below the second's", |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[3] < b[1]) }),
    function!("|>>", "the first's box is above the second's", |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[1] > b[3]) }),
    function!("&<", "the first's box does not extend to the right of the second's",
        |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[2] <= b[2]) }),
    function!("&>", "the first's box does not extend to the left of the second's",
        |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[0] >= b[0]) }),
    function!("&<|", "the first's box does not extend above the second's",
        |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[3] <= b[3]) }),
    function!("|&>", "the first's box does not extend below the second's",
        |a: Geometry, b: Geometry| -> bool { compare(&a, &b, |a, b| a[1] >= b[1]) }),
    function!("<#>", "the distance between their boxes", |a: Geometry, b: Geometry| -> f64 { box_distance(&a, &b) }),
    function!("&&&", "their boxes meet, also in Z and M", |a: Geometry, b: Geometry| -> bool { meet_on_all_axes(&a, &b) }),
    function!("&&&", "the boxes meet, also in Z", |a: Geometry, b: Box3d| -> bool { meet_on_all_axes(&a, &diagonal(b)?) }),
];
