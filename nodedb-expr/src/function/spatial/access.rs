//! Functions that tell the kind, the parts and the vertices of a shape.

use geo::{Coord, LineString, Point};
use nodedb_types::geo::{Geometry, Kind, Shape, is_empty, rings};
use nodedb_types::value::{Array, Element};
use nodedb_types::{Result, Value, budget};

use super::{FromSql, Geography, ToSql, function, like};
use crate::function::{Function, arguments};
use crate::spatial::{
    Parts, bounds_of, collected, dimension, invalid, is_single, members, vertices,
};

fn count(n: usize) -> i32 {
    n.try_into().unwrap_or(i32::MAX)
}

/// A position that counts from 1.
fn position(n: i32) -> Option<usize> {
    usize::try_from(n).ok()?.checked_sub(1)
}

fn point(model: &Geometry, c: Option<Coord>) -> Result<Option<Geometry>> {
    c.map(|c| like(model, Shape::Point(Point(c)))).transpose()
}

fn line_of(geometry: &Geometry) -> Option<&[Coord]> {
    match geometry.shape() {
        Shape::LineString(line) => Some(&line.0),
        _ => None,
    }
}

/// Negative numbers count from the end.
fn point_n(geometry: &Geometry, n: i32) -> Option<Coord> {
    let line = line_of(geometry)?;
    let at = position(n).or_else(|| line.len().checked_sub(n.unsigned_abs() as usize))?;
    line.get(at).copied()
}

fn ring_n(geometry: &Geometry, at: Option<usize>) -> Result<Option<Geometry>> {
    let ring: Option<&LineString> = match (geometry.shape(), at) {
        (Shape::Polygon(polygon), Some(0)) => Some(polygon.exterior()),
        (Shape::Polygon(polygon), Some(at)) => polygon.interiors().get(at - 1),
        _ => None,
    };
    let line = ring.map(|ring| like(geometry, Shape::LineString(ring.clone())));
    line.transpose()
}

fn member_n(geometry: &Geometry, n: i32) -> Result<Option<Geometry>> {
    let at = position(n).filter(|_| !geometry.is_empty());
    let member = at.and_then(|at| members(geometry.shape().clone()).into_iter().nth(at));
    member.map(|member| like(geometry, member)).transpose()
}

fn is_closed(shape: Shape) -> bool {
    match shape {
        _ if is_empty(&shape) => false,
        Shape::LineString(line) => line.is_closed(),
        _ if is_single(&shape) => true,
        several => members(several).into_iter().all(is_closed),
    }
}

/// The points (1), lines (2) or polygons (3) of a shape. 0 stands for the highest of these that it has.
fn extracted(geometry: Geometry, code: i32) -> Result<Geometry> {
    let code = match code {
        0 => dimension(geometry.shape()) as usize + 1,
        1..=3 => code as usize,
        _ => return Err(invalid("only points, lines and polygons can be extracted")),
    };
    let (parts, srid) = (Parts::of(geometry.shape()), geometry.srid());
    let wanted: Vec<Shape> = match code {
        1 => parts.points.into_iter().map(Shape::Point).collect(),
        2 => parts.lines.into_iter().map(Shape::LineString).collect(),
        _ => parts.polygons.into_iter().map(Shape::Polygon).collect(),
    };
    match (is_single(geometry.shape()), wanted.is_empty()) {
        (true, true) => Ok(Geometry::empty(Kind::ALL[code - 1], srid)),
        (true, false) => Ok(geometry),
        (false, true) => Ok(Geometry::empty(Kind::ALL[code + 2], srid)),
        (false, false) => Geometry::of_shape(collected(wanted), srid),
    }
}

type Visit<'a> = &'a mut dyn FnMut(&[Value], Shape) -> Result<()>;

fn walk(shape: Shape, path: &mut Vec<Value>, visit: Visit<'_>) -> Result<()> {
    budget::tick();
    if is_single(&shape) {
        return visit(path, shape);
    }
    for (number, member) in (1..).zip(members(shape)) {
        path.push(Value::Int4(number));
        walk(member, path, visit)?;
        path.pop();
    }
    Ok(())
}

/// Computes one column of `ST_Dump`: the component shapes of a geometry, or their paths if `wants_paths` is set.
pub(in crate::function) fn dump(values: &[Value], wants_paths: bool) -> Result<Vec<Value>> {
    let geometry = arguments!(values, only => Geometry::read(only))?;
    let (srid, mut found) = (geometry.srid(), Vec::new());
    if !geometry.is_empty() {
        walk(
            geometry.into_shape(),
            &mut Vec::new(),
            &mut |path, shape| {
                found.push(match wants_paths {
                    true => Value::Array(Array::new(Element::Int4, path)?),
                    false => Geometry::of_shape(shape, srid)?.value(),
                });
                Ok(())
            },
        )?;
    }
    Ok(found)
}

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    function!("geometrytype", "the kind, such as POINT", |g: Geometry| -> String { g.kind().name().to_ascii_uppercase() }),
    function!("geometrytype", "the kind, such as POINT", |g: Geography| -> String { g.0.kind().name().to_ascii_uppercase() }),
    function!("st_geometrytype", "the kind, such as ST_Point", |g: Geometry| -> String { format!("ST_{}", g.kind()) }),
    function!("st_dimension", "0 for points, 1 for lines, 2 for polygons", |g: Geometry| -> i32 { dimension(g.shape()) }),
    function!("st_ndims", "the number of coordinates of a point: 2", |_g: Geometry| -> i32 { 2 }),
    function!("st_isempty", "whether it has no point", |g: Geometry| -> bool { g.is_empty() }),
    function!("st_iscollection", "whether it is a multi-geometry or a collection", |g: Geometry| -> bool { !is_single(g.shape()) }),
    function!("st_isclosed", "whether its lines end where they begin", |g: Geometry| -> bool { is_closed(g.into_shape()) }),
    function!("st_x", "x of a point", |g: Geometry| -> Option<f64> { g.x()? }),
    function!("st_y", "y of a point", |g: Geometry| -> Option<f64> { g.y()? }),
    function!("st_xmin", "the least x", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[0]) }),
    function!("st_ymin", "the least y", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[1]) }),
    function!("st_xmax", "the greatest x", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[2]) }),
    function!("st_ymax", "the greatest y", |g: Geometry| -> Option<f64> { bounds_of(&g).map(|b| b[3]) }),
    function!("st_npoints", "the number of vertices", |g: Geometry| -> i32 { count(vertices(g.shape()).count()) }),
    function!("st_numpoints", "the number of vertices of a line", |g: Geometry| -> Option<i32> { line_of(&g).map(|line| count(line.len())) }),
    function!("st_pointn", "a vertex of a line, from 1, or from -1 at the end",
        |g: Geometry, n: i32| -> Option<Geometry> { point(&g, point_n(&g, n))? }),
    function!("st_startpoint", "the first vertex", |g: Geometry| -> Option<Geometry> { point(&g, vertices(g.shape()).next())? }),
    function!("st_endpoint", "the last vertex of a line", |g: Geometry| -> Option<Geometry> { point(&g, point_n(&g, -1))? }),
    function!("st_numgeometries", "the number of members",
        |g: Geometry| -> i32 { if g.is_empty() { 0 } else { count(members(g.into_shape()).len()) } }),
    function!("st_geometryn", "a member, from 1", |g: Geometry, n: i32| -> Option<Geometry> { member_n(&g, n)? }),
    function!("st_nrings", "the number of rings",
        |g: Geometry| -> i32 { count(Parts::of(g.shape()).polygons.iter().flat_map(rings).count()) }),
    function!("st_numinteriorrings", "the number of holes of a polygon", |g: Geometry| -> Option<i32> {
        match g.shape() {
            Shape::Polygon(polygon) => Some(count(polygon.interiors().len())),
            _ => None,
        }
    }),
    function!("st_exteriorring", "the outer ring of a polygon", |g: Geometry| -> Option<Geometry> { ring_n(&g, Some(0))? }),
    function!("st_interiorringn", "a hole of a polygon, from 1",
        |g: Geometry, n: i32| -> Option<Geometry> { ring_n(&g, position(n).map(|at| at + 1))? }),
    function!("st_collectionextract", "the members of the highest dimension", |g: Geometry| -> Geometry { extracted(g, 0)? }),
    function!("st_collectionextract", "the points (1), lines (2) or polygons (3)",
        |g: Geometry, code: i32| -> Geometry { extracted(g, code)? }),
];
