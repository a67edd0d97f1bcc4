//! Functions that tell the kind, the parts and the vertices of a shape.

use nodedb_types::Result;
use nodedb_types::geo::{Dimensions, Geometry, Kind};

use super::{Entry, function};
use crate::spatial::tree::{Path, Tree, Vertex, multi_of};
use crate::spatial::{dimension, edit, invalid, is_single, linear, vertices};

fn count(n: usize) -> i32 {
    n.try_into().unwrap_or(i32::MAX)
}

/// A position that counts from 1.
fn position(n: i32) -> Option<usize> {
    usize::try_from(n).ok()?.checked_sub(1)
}

fn point(model: &Geometry, vertex: Option<Vertex>) -> Result<Option<Geometry>> {
    vertex
        .map(|vertex| Tree::point(vertex).like(model))
        .transpose()
}

fn line_of(geometry: &Geometry) -> Option<Path> {
    linear::path_of(geometry, "").ok()
}

/// Negative numbers count from the end.
fn point_n(geometry: &Geometry, n: i32) -> Option<Vertex> {
    let line = line_of(geometry)?;
    let at = position(n).or_else(|| line.len().checked_sub(n.unsigned_abs() as usize))?;
    line.get(at).copied()
}

fn rings_of(geometry: &Geometry) -> Option<Vec<Path>> {
    (geometry.kind() == Kind::Polygon).then(|| Tree::of(geometry).paths)
}

fn ring_n(geometry: &Geometry, at: Option<usize>) -> Result<Option<Geometry>> {
    let ring = rings_of(geometry).zip(at).and_then(|(rings, at)| {
        // The outer ring of an empty polygon is an empty line.
        rings.into_iter().nth(at).or((at == 0).then(Path::new))
    });
    ring.map(|ring| Tree::line(ring).like(geometry)).transpose()
}

fn members(geometry: &Geometry) -> Vec<Tree> {
    if geometry.is_empty() {
        Vec::new()
    } else {
        Tree::of(geometry).into_members()
    }
}

fn member_n(geometry: &Geometry, n: i32) -> Result<Option<Geometry>> {
    let member = position(n).and_then(|at| members(geometry).into_iter().nth(at));
    member.map(|member| member.like(geometry)).transpose()
}

/// Z counts, and M does not.
fn is_closed(tree: &Tree) -> bool {
    let place = |v: &Vertex| [v.x, v.y, v.z];
    !tree.is_empty()
        && tree
            .paths
            .iter()
            .all(|path| path.first().map(place) == path.last().map(place))
        && tree.members.iter().all(is_closed)
}

fn is_ring(geometry: &Geometry) -> Result<bool> {
    if geometry.is_empty() {
        return Ok(false);
    }
    let path = linear::path_of(geometry, "ST_IsRing")?;
    Ok(crate::spatial::tree::is_closed(&path) && linear::is_simple(&Tree::line(path))?)
}

/// The points (1), lines (2) or polygons (3) of a shape. 0 stands for the highest of these that it has.
fn extracted(geometry: Geometry, code: i32) -> Result<Geometry> {
    let kind = match code {
        0 => Kind::ALL[dimension(geometry.shape()) as usize],
        1..=3 => Kind::ALL[code as usize - 1],
        _ => return Err(invalid("only points, lines and polygons can be extracted")),
    };
    if !is_single(geometry.shape()) {
        Tree::collection(multi_of(kind), Tree::of(&geometry).leaves_of(kind)).like(&geometry)
    } else if geometry.kind() == kind {
        Ok(geometry)
    } else {
        Tree::empty(kind).like(&geometry)
    }
}

/// Z (0) or M (1) of a point.
fn extra(point: &Geometry, axis: usize) -> Result<Option<f64>> {
    if point.kind() != Kind::Point {
        let name = ["ST_Z", "ST_M"][axis];
        return Err(invalid(format!(
            "Argument to {name}() must have type POINT"
        )));
    }
    let is_present = [point.dimensions().has_z, point.dimensions().has_m][axis];
    Ok(point
        .extra()
        .first()
        .filter(|_| is_present)
        .map(|extra| extra[axis]))
}

/// Returns the name of a geometry's type. Only an M without a Z is part of the name.
fn type_name(geometry: &Geometry) -> String {
    let suffix = if geometry.dimensions() == Dimensions::XYM {
        "M"
    } else {
        ""
    };
    geometry.kind().name().to_ascii_uppercase() + suffix
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("geometrytype", "the kind, such as POINT", |g: Geometry| -> String { type_name(&g) }).or_geography(),
    function!("st_geometrytype", "the kind, such as ST_Point", |g: Geometry| -> String { format!("ST_{}", g.kind()) }),
    function!("st_srid", "the SRID", |g: Geometry| -> i32 { g.srid() }).or_geography(),
    function!("st_dimension", "0 for points, 1 for lines, 2 for polygons", |g: Geometry| -> i32 { dimension(g.shape()) }),
    function!("st_ndims st_coorddim", "the number of coordinates of a vertex: 2, 3 or 4", |g: Geometry| -> i16 { g.dimensions().count() as i16 }),
    function!("st_zmflag", "0 without Z and M, 1 with M, 2 with Z, 3 with both", |g: Geometry| -> i16 { g.dimensions().code() as i16 }),
    function!("st_memsize", "the bytes of its stored form", |g: Geometry| -> i32 { count(g.to_ewkb().len()) }),
    function!("st_hasarc", "whether it has a curve; no geometry does", |_g: Geometry| -> bool { false }),
    function!("st_isempty", "whether it has no point", |g: Geometry| -> bool { g.is_empty() }),
    function!("st_iscollection", "whether it is a multi-geometry or a collection", |g: Geometry| -> bool { !is_single(g.shape()) }),
    function!("st_isclosed", "whether its lines end where they begin", |g: Geometry| -> bool { is_closed(&Tree::of(&g)) }),
    function!("st_issimple", "whether its lines meet only at their ends", |g: Geometry| -> bool { linear::is_simple(&Tree::of(&g))? }),
    function!("st_isring", "whether a line is closed and simple", |g: Geometry| -> bool { is_ring(&g)? }),
    function!("st_ispolygoncw", "whether outer rings run clockwise, and holes the other way", |g: Geometry| -> bool { edit::is_oriented(&g, true) }),
    function!("st_ispolygonccw", "whether outer rings run counterclockwise, and holes the other way",
        |g: Geometry| -> bool { edit::is_oriented(&g, false) }),
    function!("st_x", "x of a point", |g: Geometry| -> Option<f64> { g.x()? }),
    function!("st_y", "y of a point", |g: Geometry| -> Option<f64> { g.y()? }),
    function!("st_z", "Z of a point", |g: Geometry| -> Option<f64> { extra(&g, 0)? }),
    function!("st_m", "M of a point", |g: Geometry| -> Option<f64> { extra(&g, 1)? }),
    function!("st_npoints", "the number of vertices", |g: Geometry| -> i32 { count(vertices(g.shape()).count()) }),
    function!("st_numpoints", "the number of vertices of a line", |g: Geometry| -> Option<i32> { line_of(&g).map(|line| count(line.len())) }),
    function!("st_pointn", "a vertex of a line, from 1, or from -1 at the end",
        |g: Geometry, n: i32| -> Option<Geometry> { point(&g, point_n(&g, n))? }),
    function!("st_startpoint", "the first vertex", |g: Geometry| -> Option<Geometry> {
        let first = Tree::of(&g).vertices().next();
        point(&g, first)?
    }),
    function!("st_endpoint", "the last vertex of a line", |g: Geometry| -> Option<Geometry> { point(&g, point_n(&g, -1))? }),
    function!("st_points", "all vertices as a multipoint", |g: Geometry| -> Geometry {
        let points = Tree::of(&g).vertices().map(Tree::point).collect();
        Tree::collection(Kind::MultiPoint, points).like(&g)?
    }),
    function!("st_numgeometries", "the number of members", |g: Geometry| -> i32 { count(members(&g).len()) }),
    function!("st_geometryn", "a member, from 1", |g: Geometry, n: i32| -> Option<Geometry> { member_n(&g, n)? }),
    function!("st_nrings", "the number of rings",
        |g: Geometry| -> i32 { count(Tree::of(&g).leaves_of(Kind::Polygon).iter().map(|one| one.paths.len()).sum()) }),
    function!("st_numinteriorrings st_numinteriorring", "the number of holes of a polygon",
        |g: Geometry| -> Option<i32> { rings_of(&g).map(|rings| count(rings.len().saturating_sub(1))) }),
    function!("st_exteriorring", "the outer ring of a polygon", |g: Geometry| -> Option<Geometry> { ring_n(&g, Some(0))? }),
    function!("st_interiorringn", "a hole of a polygon, from 1",
        |g: Geometry, n: i32| -> Option<Geometry> { ring_n(&g, position(n).map(|at| at + 1))? }),
    function!("st_collectionextract", "the points (1), lines (2) or polygons (3); by default those of the highest dimension",
        |g: Geometry| [code: i32 = 0] -> Geometry { extracted(g, code)? }),
];
