//! Functions that measure shapes, and that compute shapes from others.

use std::f64::consts::{FRAC_PI_2, TAU};

use geo::{Coord, Polygon};
use nodedb_types::geo::sphere::{self, Spherical};
use nodedb_types::geo::{
    Dimensions, Geometry, Kind, SRID_WGS84, Shape, geography, planar, prepared,
};
use nodedb_types::limits::GEOMETRY_SEGMENTS_MAX;
use nodedb_types::{Failure, Result, budget};

use super::{Box2d, Encoded, Entry, Geography, Geometries, function, like, sets};
use crate::spatial::buffer::{Style, buffer};
use crate::spatial::combine::Combination;
use crate::spatial::elevation::restored;
use crate::spatial::faces::Graph;
use crate::spatial::geodesic::{Earth, RADIUS};
use crate::spatial::projection::Local;
use crate::spatial::reference_system::Definition;
use crate::spatial::tree::Tree;
use crate::spatial::{
    Parts, distance, invalid, linear, mapped, measure, outline, overlay, repair, vertices,
};

fn nearest_on_globe(
    a: &Geometry,
    b: &Geometry,
) -> Result<Option<(sphere::Vector, sphere::Vector)>> {
    Ok(Spherical::new(a)?.nearest(&Spherical::new(b)?))
}

fn on_sphere(a: &Geometry, b: &Geometry, radius: f64) -> Result<Option<f64>> {
    Ok(nearest_on_globe(a, b)?.map(|(a, b)| (sphere::angle(a, b) * radius * 1e8).round() / 1e8))
}

pub(super) fn on_globe(a: &Geometry, b: &Geometry, is_ellipsoid: bool) -> Result<Option<f64>> {
    if is_ellipsoid {
        geography::distance(a, b)
    } else {
        on_sphere(a, b, RADIUS)
    }
}

/// Reads two geometries of one reference system as longitudes and latitudes.
fn in_degrees(a: Geometry, b: Geometry) -> Result<(Geometry, Geometry)> {
    a.check_srid(&b)?;
    if a.srid() != 0 && !Definition::find(a.srid()).is_some_and(|found| found.is_geographic()) {
        return Err(invalid("the coordinates must be longitudes and latitudes"));
    }
    Ok((
        a.with_srid(0)?.into_geography()?,
        b.with_srid(0)?.into_geography()?,
    ))
}

fn on_spheroid(a: Geometry, b: Geometry, spheroid: Option<String>) -> Result<Option<f64>> {
    let (a, b) = in_degrees(a, b)?;
    let Some(spheroid) = spheroid else {
        return geography::distance(&a, &b);
    };
    let earth = Earth::parse(&spheroid)?;
    Ok(nearest_on_globe(&a, &b)?
        .map(|(a, b)| earth.course(sphere::degrees(a), sphere::degrees(b)).0))
}

/// The nearest points of two shapes, as `make` joins them.
fn nearest(
    a: &Geometry,
    b: &Geometry,
    make: fn(Coord, Coord) -> Shape,
) -> Result<Option<Geometry>> {
    let (own, other) = planar::prepared(a, b)?;
    let found = own.nearest(&other, f64::INFINITY);
    found.map(|(_, p, q)| like(a, make(p, q))).transpose()
}

fn line(p: Coord, q: Coord) -> Shape {
    Shape::LineString(vec![p, q].into())
}

pub(super) fn greatest_distance(a: &Geometry, b: &Geometry) -> Result<Option<f64>> {
    Ok(distance::farthest(a, b)?.map(|(p, q)| prepared::distance(p, q)))
}

/// Two points that differ.
fn course(a: &Geometry, b: &Geometry) -> Result<Option<(Coord, Coord)>> {
    a.check_srid(b)?;
    let point = |g: &Geometry| Ok::<_, Failure>(g.x()?.zip(g.y()?).map(Coord::from));
    Ok(point(a)?.zip(point(b)?).filter(|(a, b)| a != b))
}

fn azimuth((a, b): (Coord, Coord)) -> f64 {
    (b.x - a.x).atan2(b.y - a.y).rem_euclid(TAU)
}

/// The angle from one direction to another, clockwise.
fn angle(from: Option<(Coord, Coord)>, to: Option<(Coord, Coord)>) -> Option<f64> {
    Some((azimuth(to?) - azimuth(from?)).rem_euclid(TAU))
}

fn ends(line: &Geometry) -> Option<(Coord, Coord)> {
    let both = vertices(line.shape())
        .next()
        .zip(vertices(line.shape()).last());
    both.filter(|(a, b)| line.kind() == Kind::LineString && a != b)
}

fn projected(from: &Geometry, metres: f64, azimuth: f64) -> Result<Option<Geography>> {
    let Some(from) = from.x()?.zip(from.y()?) else {
        return Ok(None);
    };
    if !(metres.is_finite() && azimuth.is_finite()) {
        return Err(invalid("the distance and the azimuth must be finite"));
    }
    let to = Earth::new(true).destination(from.into(), metres, azimuth.to_degrees());
    Ok(Some(Geography(Geometry::point(to.x, to.y, SRID_WGS84)?)))
}

/// A buffer of width 0 is a common way to repair polygons. It has their vertices, and so keeps their Z.
fn buffered(g: &Geometry, width: f64, style: Style) -> Result<Geometry> {
    let flat = buffer(g, width, style)?;
    if width == 0.0 {
        restored(flat, &[g])
    } else {
        Ok(flat)
    }
}

fn buffer_on_globe(g: &Geometry, metres: f64, style: Style) -> Result<Geography> {
    let local = Local::around(&[g], metres)?;
    let flat = buffer(&local.flat(g)?, metres, style)?;
    local.on_globe(&flat).map(Geography)
}

/// Computes an overlay, such as a union. With a positive `grid`, operands and result are put on a grid of that size.
fn overlaid(
    a: &Geometry,
    b: &Geometry,
    grid: f64,
    operation: fn(&Geometry, &Geometry) -> Result<Geometry>,
) -> Result<Geometry> {
    if grid > 0.0 {
        let (a, b) = (repair::on_grid(a, grid)?, repair::on_grid(b, grid)?);
        return repair::on_grid(&overlaid(&a, &b, 0.0, operation)?, grid);
    }
    match operation(a, b)? {
        operand if a.is_empty() || b.is_empty() => Ok(operand),
        result => restored(result, &[a, b]),
    }
}

fn merged(g: &Geometry) -> Result<Geometry> {
    if g.is_empty() {
        return Ok(g.clone());
    }
    let lines = Tree::of(g).leaves_of(Kind::LineString).into_iter();
    let lines = linear::merged(lines.flat_map(|line| line.paths).collect());
    let dimensions = Dimensions {
        has_m: false,
        ..g.dimensions()
    };
    Tree::simplest(lines.into_iter().map(Tree::line).collect()).geometry(g.srid(), dimensions)
}

fn noded(g: &Geometry) -> Result<Geometry> {
    if crate::spatial::dimension(g.shape()) != 1 {
        return Err(invalid("ST_Node takes only lines"));
    }
    let lines = overlay::noded(&Parts::measurable(g)?.lines)?;
    restored(
        like(g, Shape::MultiLineString(lines.into_iter().collect()))?,
        &[g],
    )
}

fn built_area(g: &Geometry) -> Result<Option<Geometry>> {
    if g.is_empty() {
        return Tree::empty(Kind::Polygon).like(g).map(Some);
    }
    Parts::measurable(g)?;
    let polygons = Graph::new(&repair::linework(&Tree::of(g))).take_area(false)?;
    let area = Tree::simplest(repair::polygon_trees(polygons));
    (!area.is_empty())
        .then(|| repair::elevated(&area, g))
        .transpose()
}

/// A polygon around the smallest circle that encloses a shape.
fn bounding_circle(g: &Geometry, quarter: i32) -> Result<Geometry> {
    let Some((centre, radius)) = distance::bounding_circle(g)? else {
        return Ok(Geometry::empty(Kind::Point, g.srid()));
    };
    if radius == 0.0 {
        return like(g, Shape::Point(centre.into()));
    }
    if !(1..=GEOMETRY_SEGMENTS_MAX as i32 / 4).contains(&quarter) {
        return Err(invalid("the number of segments is out of range"));
    }
    let step = FRAC_PI_2 / f64::from(quarter);
    let corner = |at: i32| {
        centre + Coord::from((step * f64::from(at)).sin_cos()) * (radius / (step / 2.0).cos())
    };
    let ring = budget::ticking(0..4 * quarter).map(corner).collect();
    like(g, Shape::Polygon(Polygon::new(ring, Vec::new())))
}

fn grid_cell(
    is_hexagon: bool,
    size: f64,
    position: [i32; 2],
    origin: Option<Geometry>,
) -> Result<Geometry> {
    let origin = origin.map_or_else(|| Geometry::point(0.0, 0.0, 0), Ok)?;
    let at = origin
        .x()?
        .zip(origin.y()?)
        .ok_or_else(|| invalid("the origin must not be empty"))?;
    let cell = sets::cell(is_hexagon, size, position.map(f64::from));
    like(&origin, mapped(&cell, |c| Ok(c + Coord::from(at)))?)
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("st_distance <->", "distance in the plane", |a: Geometry, b: Geometry| -> Option<f64> { planar::distance(&a, &b)? }),
    function!("st_distance", "distance in metres on the ellipsoid, or with false on a sphere",
        |a: Geography, b: Geography| [is_ellipsoid: bool = true] -> Option<f64> { on_globe(&a.0, &b.0, is_ellipsoid)? }),
    function!("<->", "distance on the ellipsoid, metres", |a: Geography, b: Geography| -> Option<f64> { geography::distance(&a.0, &b.0)? }),
    function!("st_distancesphere", "distance of shapes in degrees on a sphere with the earth's radius or another, metres",
        |a: Geometry, b: Geometry| [radius: f64 = RADIUS] -> Option<f64> { in_degrees(a, b).and_then(|(a, b)| on_sphere(&a, &b, radius))? }),
    function!("st_distancespheroid", "distance of shapes in degrees on WGS 84 or a SPHEROID[…], metres",
        |a: Geometry, b: Geometry| [spheroid: Option<String> = None] -> Option<f64> { on_spheroid(a, b, spheroid)? }),
    function!("st_3ddistance", "distance of points and lines in space", |a: Geometry, b: Geometry| -> Option<f64> { distance::in_space(&a, &b)? }),
    function!("st_maxdistance", "the greatest distance between their points", |a: Geometry, b: Geometry| -> Option<f64> { greatest_distance(&a, &b)? }),
    function!("st_hausdorffdistance", "the greatest distance from a vertex of either to the other",
        |a: Geometry, b: Geometry| -> Option<f64> { distance::hausdorff(&a, &b)? }),
    function!("st_frechetdistance", "the discrete Fréchet distance", |a: Geometry, b: Geometry| -> Option<f64> { distance::frechet(&a, &b)? }),
    function!("st_area st_area2d", "the area of the polygons", |g: Geometry| -> f64 { measure::area(&g)? }),
    function!("st_area", "the area in square metres on the ellipsoid, or with false on a sphere",
        |g: Geography| [is_ellipsoid: bool = true] -> f64 { Earth::new(is_ellipsoid).area(&g.0) }),
    function!("st_length st_length2d", "the length of the lines", |g: Geometry| -> f64 { measure::length(&g)? }),
    function!("st_length", "the length in metres on the ellipsoid, or with false on a sphere",
        |g: Geography| [is_ellipsoid: bool = true] -> f64 { Earth::new(is_ellipsoid).length(&g.0, Kind::LineString) }),
    function!("st_perimeter st_perimeter2d", "the length of the rings", |g: Geometry| -> f64 { measure::perimeter(&g)? }),
    function!("st_perimeter", "the length of the rings in metres on the ellipsoid, or with false on a sphere",
        |g: Geography| [is_ellipsoid: bool = true] -> f64 { Earth::new(is_ellipsoid).length(&g.0, Kind::Polygon) }),
    function!("st_3dlength", "the length of the lines in space", |g: Geometry| -> f64 { distance::length_in_space(&g, Kind::LineString) }),
    function!("st_3dperimeter", "the length of the rings in space", |g: Geometry| -> f64 { distance::length_in_space(&g, Kind::Polygon) }),
    function!("st_lengthspheroid", "the length of lines and rings in degrees on a SPHEROID[…], metres",
        |g: Geometry, spheroid: String| -> f64 { Earth::parse(&spheroid)?.whole_length(&g) }),
    function!("st_length2dspheroid", "the same without Z",
        |g: Geometry, spheroid: String| -> f64 { Earth::parse(&spheroid)?.whole_length(&g.with_extra(Dimensions::XY, Vec::new())?) }),
    function!("st_azimuth", "the direction from one point to another, radians clockwise from north",
        |a: Geometry, b: Geometry| -> Option<f64> { course(&a, &b)?.map(azimuth) }),
    function!("st_azimuth", "the direction on the ellipsoid, radians clockwise from north",
        |a: Geography, b: Geography| -> Option<f64> {
            course(&a.0, &b.0)?.map(|(a, b)| Earth::new(true).course(a, b).1.to_radians().rem_euclid(TAU))
        }),
    function!("st_angle", "the angle between two lines, radians clockwise", |a: Geometry, b: Geometry| -> Option<f64> { angle(ends(&a), ends(&b)) }),
    function!("st_angle", "the angle at the second of three points",
        |a: Geometry, b: Geometry, c: Geometry| -> Option<f64> { angle(course(&b, &a)?, course(&b, &c)?) }),
    function!("st_angle", "the angle between the directions of two pairs of points",
        |a: Geometry, b: Geometry, c: Geometry, d: Geometry| -> Option<f64> { angle(course(&a, &b)?, course(&c, &d)?) }),
    function!("st_project", "the point at so many metres in a direction",
        |g: Geography, metres: f64, azimuth: f64| -> Option<Geography> { projected(&g.0, metres, azimuth)? }),
    function!("st_centroid", "the centre of mass", |g: Geometry| -> Geometry { measure::centroid(&g)? }),
    function!("st_centroid", "the centre of mass on the ellipsoid, or with false on a sphere",
        |g: Geography| [is_ellipsoid: bool = true] -> Geography { Geography(Earth::new(is_ellipsoid).centroid(&g.0)?) }),
    function!("st_pointonsurface", "a point that lies in it", |g: Geometry| -> Geometry { measure::point_on_surface(&g)? }),
    function!("st_closestpoint", "the point of the first that is nearest to the second",
        |a: Geometry, b: Geometry| -> Option<Geometry> { nearest(&a, &b, |p, _| Shape::Point(p.into()))? }),
    function!("st_shortestline", "the shortest line from the first to the second", |a: Geometry, b: Geometry| -> Option<Geometry> { nearest(&a, &b, line)? }),
    function!("st_longestline", "the longest line from the first to the second",
        |a: Geometry, b: Geometry| -> Option<Geometry> { distance::farthest(&a, &b)?.map(|(p, q)| like(&a, line(p, q))).transpose()? }),

    function!("st_buffer", "all points within a distance, with so many segments for a quarter of a circle",
        |g: Geometry, d: f64| [quarter: i32 = 8] -> Geometry { buffered(&g, d, Style::round(quarter))? }),
    function!("st_buffer", "the same with a style: quad_segs, endcap, join, mitre_limit",
        |g: Geometry, d: f64, style: String| -> Geometry { buffered(&g, d, Style::parse(&style)?)? }),
    function!("st_buffer", "all points within so many metres, with so many segments for a quarter of a circle",
        |g: Geography, d: f64| [quarter: i32 = 8] -> Geography { buffer_on_globe(&g.0, d, Style::round(quarter))? }),
    function!("st_buffer", "the same with a style: quad_segs, endcap, join, mitre_limit",
        |g: Geography, d: f64, style: String| -> Geography { buffer_on_globe(&g.0, d, Style::parse(&style)?)? }),
    function!("st_convexhull", "the least convex shape around it", |g: Geometry| -> Geometry { restored(outline::convex_hull(&g)?, &[&g])? }),
    function!("st_minimumboundingcircle", "the least circle around it, with so many segments for a quarter",
        |g: Geometry| [quarter: i32 = 48] -> Geometry { bounding_circle(&g, quarter)? }),
    function!("st_boundary", "the rings of polygons and the ends of lines", |g: Geometry| -> Geometry { outline::boundary(&Tree::of(&g)).like(&g)? }),
    function!("st_intersection", "the points of both, on a grid of a size",
        |a: Geometry, b: Geometry| [grid: f64 = 0.0] -> Geometry { overlaid(&a, &b, grid, overlay::intersection)? }),
    function!("st_intersection", "the points of both", |a: Geography, b: Geography| -> Geography {
        let local = Local::around(&[&a.0, &b.0], 0.0)?;
        Geography(local.on_globe(&overlaid(&local.flat(&a.0)?, &local.flat(&b.0)?, 0.0, overlay::intersection)?)?)
    }),
    function!("st_union", "the points of either, on a grid of a size",
        |a: Geometry, b: Geometry| [grid: f64 = 0.0] -> Geometry { overlaid(&a, &b, grid, overlay::union)? }),
    function!("st_union", "the points of any element", |all: Geometries| -> Encoded { Encoded(Combination::Union.of([&all.0])?) }),
    function!("st_unaryunion", "the union of its members, on a grid of a size",
        |g: Geometry| [grid: f64 = 0.0] -> Geometry { repair::on_grid(&restored(overlay::dissolved(&g)?, &[&g])?, grid)? }),
    function!("st_difference", "the points of the first that are not in the second, on a grid of a size",
        |a: Geometry, b: Geometry| [grid: f64 = 0.0] -> Geometry { overlaid(&a, &b, grid, overlay::difference)? }),
    function!("st_symdifference st_symmetricdifference", "the points of only one of them, on a grid of a size",
        |a: Geometry, b: Geometry| [grid: f64 = 0.0] -> Geometry { overlaid(&a, &b, grid, overlay::symmetric_difference)? }),
    function!("st_clipbybox2d", "the parts inside of a box", |g: Geometry, area: Box2d| -> Geometry { repair::clipped_by_box(&g, area.0)? }),
    function!("st_split", "a collection of the pieces into which the second cuts the first",
        |g: Geometry, blade: Geometry| -> Geometry { repair::split(&g, &blade)? }),
    function!("st_makevalid", "a valid shape with all its vertices", |g: Geometry| -> Geometry { repair::made_valid(&g)? }),
    function!("st_makevalid", "a valid shape, with options: method=linework|structure, keepcollapsed=true|false",
        |g: Geometry, options: String| -> Geometry { repair::made_valid_with(&g, &options)? }),
    function!("st_reduceprecision", "a valid shape on a grid of a size", |g: Geometry, size: f64| -> Geometry { repair::on_grid(&g, size)? }),
    function!("st_linemerge", "its lines, joined where two of them end", |g: Geometry| -> Geometry { merged(&g)? }),
    function!("st_node", "its lines, cut where they meet", |g: Geometry| -> Geometry { noded(&g)? }),
    function!("st_buildarea", "the area that its lines enclose", |g: Geometry| -> Option<Geometry> { built_area(&g)? }),
    function!("st_polygonize", "the polygons that the lines of the elements enclose",
        |all: Geometries| -> Encoded { Encoded(Combination::Polygons.of([&all.0])?) }),
    function!("st_square", "the cell of a size at a column and a row of a square grid with an origin",
        |size: f64, i: i32, j: i32| [origin: Option<Geometry> = None] -> Geometry { grid_cell(false, size, [i, j], origin)? }),
    function!("st_hexagon", "the cell of a size at a column and a row of a hexagonal grid with an origin",
        |size: f64, i: i32, j: i32| [origin: Option<Geometry> = None] -> Geometry { grid_cell(true, size, [i, j], origin)? }),
];
