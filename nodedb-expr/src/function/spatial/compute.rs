//! Functions that measure shapes, and that compute shapes from others.

use std::f64::consts::TAU;

use geo::Coord;
use nodedb_types::Result;
use nodedb_types::geo::sphere::{self, Spherical};
use nodedb_types::geo::{Geometry, SRID_WGS84, Shape, geography, planar};

use super::{Encoded, Geography, Geometries, function, like};
use crate::function::Function;
use crate::spatial::buffer::{Style, buffer};
use crate::spatial::combine::Combination;
use crate::spatial::geodesic::{Earth, RADIUS};
use crate::spatial::projection::{Local, transformed};
use crate::spatial::{Parts, invalid, mapped, measure, outline, overlay};

fn on_globe(a: &Geometry, b: &Geometry, is_ellipsoid: bool) -> Result<Option<f64>> {
    if is_ellipsoid {
        return geography::distance(a, b);
    }
    let nearest = Spherical::new(a)?.nearest(&Spherical::new(b)?);
    Ok(nearest.map(|(a, b)| (sphere::angle(a, b) * RADIUS * 1e8).round() / 1e8))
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

/// Two points that differ.
fn course(a: &Geometry, b: &Geometry) -> Result<Option<(Coord, Coord)>> {
    a.check_srid(b)?;
    let point = |g: &Geometry| Ok::<_, nodedb_types::Failure>(g.x()?.zip(g.y()?).map(Coord::from));
    Ok(point(a)?.zip(point(b)?).filter(|(a, b)| a != b))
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

fn buffer_on_globe(g: &Geometry, metres: f64, style: Style) -> Result<Geography> {
    let local = Local::around(&[g], metres)?;
    let flat = buffer(&local.flat(g)?, metres, style)?;
    local.on_globe(&flat).map(Geography)
}

fn simplified(g: Geometry, tolerance: f64, keeps_collapsed: bool) -> Result<Option<Geometry>> {
    Parts::measurable(&g)?;
    let srid = g.srid();
    let shape = outline::simplified(g.into_shape(), tolerance, keeps_collapsed);
    shape.map(|s| Geometry::of_shape(s, srid)).transpose()
}

fn moved(g: &Geometry, to: impl Fn(f64, f64) -> (f64, f64)) -> Result<Geometry> {
    like(g, mapped(g.shape(), |c| Ok(to(c.x, c.y).into()))?)
}

fn reverse(shape: &mut Shape) {
    let polygon = |polygon: &mut geo::Polygon| {
        polygon.exterior_mut(|ring| ring.0.reverse());
        polygon.interiors_mut(|holes| holes.iter_mut().for_each(|ring| ring.0.reverse()));
    };
    match shape {
        Shape::LineString(line) => line.0.reverse(),
        Shape::MultiLineString(all) => all.iter_mut().for_each(|line| line.0.reverse()),
        Shape::Polygon(one) => polygon(one),
        Shape::MultiPolygon(all) => all.iter_mut().for_each(polygon),
        Shape::GeometryCollection(all) => all.iter_mut().for_each(reverse),
        _ => {}
    }
}

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    function!("st_distance", "distance in the plane", |a: Geometry, b: Geometry| -> Option<f64> { planar::distance(&a, &b)? }),
    function!("st_distance", "distance on the ellipsoid, metres",
        |a: Geography, b: Geography| -> Option<f64> { geography::distance(&a.0, &b.0)? }),
    function!("st_distance", "distance on the ellipsoid (true) or a sphere (false), metres",
        |a: Geography, b: Geography, is_ellipsoid: bool| -> Option<f64> { on_globe(&a.0, &b.0, is_ellipsoid)? }),
    function!("<->", "distance in the plane", |a: Geometry, b: Geometry| -> Option<f64> { planar::distance(&a, &b)? }),
    function!("<->", "distance on the ellipsoid, metres",
        |a: Geography, b: Geography| -> Option<f64> { geography::distance(&a.0, &b.0)? }),
    function!("st_distancesphere", "distance of shapes in degrees on a sphere, metres",
        |a: Geometry, b: Geometry| -> Option<f64> { on_globe(&a.into_geography()?, &b.into_geography()?, false)? }),
    function!("st_distancespheroid", "distance of shapes in degrees on the ellipsoid, metres",
        |a: Geometry, b: Geometry| -> Option<f64> { on_globe(&a.into_geography()?, &b.into_geography()?, true)? }),
    function!("st_area", "the area of the polygons", |g: Geometry| -> f64 { measure::area(&g)? }),
    function!("st_area", "the area on the ellipsoid, square metres", |g: Geography| -> f64 { Earth::new(true).area(&g.0) }),
    function!("st_area", "the area on the ellipsoid (true) or a sphere (false)",
        |g: Geography, is_ellipsoid: bool| -> f64 { Earth::new(is_ellipsoid).area(&g.0) }),
    function!("st_length", "the length of the lines", |g: Geometry| -> f64 { measure::length(&g)? }),
    function!("st_length", "the length on the ellipsoid, metres", |g: Geography| -> f64 { Earth::new(true).length(&g.0) }),
    function!("st_length", "the length on the ellipsoid (true) or a sphere (false)",
        |g: Geography, is_ellipsoid: bool| -> f64 { Earth::new(is_ellipsoid).length(&g.0) }),
    function!("st_perimeter", "the length of the rings", |g: Geometry| -> f64 { measure::perimeter(&g)? }),
    function!("st_perimeter", "the length of the rings on the ellipsoid, metres",
        |g: Geography| -> f64 { Earth::new(true).perimeter(&g.0) }),
    function!("st_perimeter", "the length of the rings on the ellipsoid (true) or a sphere (false)",
        |g: Geography, is_ellipsoid: bool| -> f64 { Earth::new(is_ellipsoid).perimeter(&g.0) }),
    function!("st_azimuth", "the direction from one point to another, radians clockwise from north",
        |a: Geometry, b: Geometry| -> Option<f64> {
            course(&a, &b)?.map(|(a, b)| (b.x - a.x).atan2(b.y - a.y).rem_euclid(TAU))
        }),
    function!("st_azimuth", "the direction on the ellipsoid, radians clockwise from north",
        |a: Geography, b: Geography| -> Option<f64> {
            course(&a.0, &b.0)?.map(|(a, b)| Earth::new(true).course(a, b).1.to_radians().rem_euclid(TAU))
        }),
    function!("st_project", "the point at so many metres in a direction",
        |g: Geography, metres: f64, azimuth: f64| -> Option<Geography> { projected(&g.0, metres, azimuth)? }),
    function!("st_centroid", "the centre of mass", |g: Geometry| -> Geometry { measure::centroid(&g)? }),
    function!("st_centroid", "the centre of mass on the globe",
        |g: Geography| -> Geography { Geography(Earth::new(true).centroid(&g.0)?) }),
    function!("st_closestpoint", "the point of the first that is nearest to the second",
        |a: Geometry, b: Geometry| -> Option<Geometry> { nearest(&a, &b, |p, _| Shape::Point(p.into()))? }),
    function!("st_shortestline", "the shortest line from the first to the second",
        |a: Geometry, b: Geometry| -> Option<Geometry> { nearest(&a, &b, |p, q| Shape::LineString(vec![p, q].into()))? }),
    function!("st_lineinterpolatepoint", "the point at a fraction of a line's length",
        |line: Geometry, fraction: f64| -> Geometry { measure::interpolated(&line, fraction)? }),
    function!("st_linelocatepoint", "the fraction of a line's length at which it is nearest to a point",
        |line: Geometry, point: Geometry| -> Option<f64> { measure::located(&line, &point)? }),

    function!("st_buffer", "all points within a distance", |g: Geometry, d: f64| -> Geometry { buffer(&g, d, Style::round(8))? }),
    function!("st_buffer", "the same with so many segments for a quarter of a circle",
        |g: Geometry, d: f64, quarter: i32| -> Geometry { buffer(&g, d, Style::round(quarter))? }),
    function!("st_buffer", "the same with a style: quad_segs, endcap, join, mitre_limit",
        |g: Geometry, d: f64, style: String| -> Geometry { buffer(&g, d, Style::parse(&style)?)? }),
    function!("st_buffer", "all points within so many metres",
        |g: Geography, d: f64| -> Geography { buffer_on_globe(&g.0, d, Style::round(8))? }),
    function!("st_buffer", "the same with so many segments for a quarter of a circle",
        |g: Geography, d: f64, quarter: i32| -> Geography { buffer_on_globe(&g.0, d, Style::round(quarter))? }),
    function!("st_buffer", "the same with a style: quad_segs, endcap, join, mitre_limit",
        |g: Geography, d: f64, style: String| -> Geography { buffer_on_globe(&g.0, d, Style::parse(&style)?)? }),
    function!("st_convexhull", "the least convex shape around it", |g: Geometry| -> Geometry { outline::convex_hull(&g)? }),
    function!("st_simplify", "without the vertices that are within a tolerance of the rest",
        |g: Geometry, tolerance: f64| -> Option<Geometry> { simplified(g, tolerance, false)? }),
    function!("st_simplify", "the same; with true, small parts are kept",
        |g: Geometry, tolerance: f64, keeps: bool| -> Option<Geometry> { simplified(g, tolerance, keeps)? }),
    function!("st_boundary", "the rings of polygons and the ends of lines",
        |g: Geometry| -> Geometry { like(&g, outline::boundary(g.shape())?)? }),
    function!("st_intersection", "the points of both", |a: Geometry, b: Geometry| -> Geometry { overlay::intersection(&a, &b)? }),
    function!("st_intersection", "the points of both", |a: Geography, b: Geography| -> Geography {
        let local = Local::around(&[&a.0, &b.0], 0.0)?;
        Geography(local.on_globe(&overlay::intersection(&local.flat(&a.0)?, &local.flat(&b.0)?)?)?)
    }),
    function!("st_union", "the points of either", |a: Geometry, b: Geometry| -> Geometry { overlay::union(&a, &b)? }),
    function!("st_union", "the points of any element", |all: Geometries| -> Encoded { Encoded(Combination::Union.of([&all.0])?) }),
    function!("st_unaryunion", "the union of its members", |g: Geometry| -> Geometry { overlay::dissolved(&g)? }),
    function!("st_difference", "the points of the first that are not in the second",
        |a: Geometry, b: Geometry| -> Geometry { overlay::difference(&a, &b)? }),
    function!("st_symdifference", "the points of only one of them",
        |a: Geometry, b: Geometry| -> Geometry { overlay::symmetric_difference(&a, &b)? }),

    function!("st_transform", "in another reference system: 4326 or 3857",
        |g: Geometry, srid: i32| -> Geometry { transformed(&g, srid)? }),
    function!("st_translate", "moved in x and y", |g: Geometry, dx: f64, dy: f64| -> Geometry { moved(&g, |x, y| (x + dx, y + dy))? }),
    function!("st_scale", "scaled in x and y", |g: Geometry, fx: f64, fy: f64| -> Geometry { moved(&g, |x, y| (x * fx, y * fy))? }),
    function!("st_rotate", "turned about the origin, radians counterclockwise", |g: Geometry, angle: f64| -> Geometry {
        let (sine, cosine) = angle.sin_cos();
        moved(&g, |x, y| (x * cosine - y * sine, x * sine + y * cosine))?
    }),
    function!("st_flipcoordinates", "with x and y swapped", |g: Geometry| -> Geometry { moved(&g, |x, y| (y, x))? }),
    function!("st_reverse", "with the vertices in reverse order", |g: Geometry| -> Geometry {
        let mut shape = g.shape().clone();
        reverse(&mut shape);
        like(&g, shape)?
    }),
];
