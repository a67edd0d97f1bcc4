//! Functions that make shapes from coordinates, from other shapes, and from text or bytes.

use nodedb_types::geo::{Dimensions, Geometry, Kind, geojson};
use nodedb_types::{DataType, Result, Value};

use super::{Encoded, Entry, Geography, Geometries, Json, Jsonb, function};
use crate::function::{GEOMETRY, row};
use crate::spatial::combine::Combination;
use crate::spatial::tree::{Path, Tree, Vertex, is_closed, multi_of};
use crate::spatial::{invalid, markup};

fn with_srid(geometry: Geometry, srid: Option<i32>) -> Result<Geometry> {
    let srid = srid.unwrap_or(geometry.srid());
    geometry.with_srid(srid)
}

fn point([x, y, z, m]: [f64; 4], dimensions: Dimensions, srid: i32) -> Result<Geometry> {
    Geometry::point(x, y, srid)?.with_extra(dimensions, vec![[z, m]])
}

fn ring(line: &Geometry) -> Result<Path> {
    let path: Path = Tree::of(line).vertices().collect();
    match line.kind() {
        Kind::LineString if path.len() < 4 => Err(invalid("a ring must have at least 4 points")),
        Kind::LineString if is_closed(&path) => Ok(path),
        _ => Err(invalid("a ring must be a closed line")),
    }
}

fn polygon(shell: &Geometry, holes: Option<Geometries>) -> Result<Geometry> {
    let mut rings = vec![ring(shell)?];
    let holes = match holes {
        Some(Geometries(Value::Array(holes))) => holes.items()?,
        _ => Vec::new(),
    };
    for hole in holes {
        if let Value::Geometry(ewkb) = hole {
            let hole = Geometry::from_ewkb(&ewkb)?;
            shell.check_srid(&hole)?;
            if hole.dimensions() != shell.dimensions() {
                return Err(invalid(
                    "the rings of a polygon must have the same dimensions",
                ));
            }
            rings.push(ring(&hole)?);
        }
    }
    Tree::polygon(rings).like(shell)
}

fn multi(geometry: Geometry) -> Result<Geometry> {
    match Tree::of(&geometry) {
        tree if !tree.is_single() => Ok(geometry),
        tree if tree.is_empty() => Tree::empty(multi_of(tree.kind)).like(&geometry),
        tree => Tree::collected(vec![tree]).like(&geometry),
    }
}

fn line_through(points: &Geometry) -> Result<Geometry> {
    if points.kind() != Kind::MultiPoint {
        return Err(invalid(
            "the argument of ST_LineFromMultiPoint must be a multipoint",
        ));
    }
    let path: Vec<Vertex> = Tree::of(points).vertices().collect();
    Tree::line(path).like(points)
}

/// An entry for a function that reads only one kind of geometry, and returns NULL for another.
macro_rules! reader {
    ($names:literal, text, $kind:ident) => {
        function!($names, "a shape of one kind from well-known text, with an SRID; NULL for another kind",
            |text: String| [srid: Option<i32> = None] -> Option<Geometry> {
                Some(with_srid(Geometry::from_text(&text)?, srid)?).filter(|g| g.kind() == Kind::$kind)
            })
    };
    ($names:literal, bytes, $kind:ident) => {
        function!($names, "a shape of one kind from well-known binary, with an SRID; NULL for another kind",
            |wkb: Vec<u8>| [srid: Option<i32> = None] -> Option<Geometry> {
                Some(with_srid(Geometry::from_ewkb(&wkb)?, srid)?).filter(|g| g.kind() == Kind::$kind)
            })
    };
}

const SHAPE: DataType = DataType::Geometry(None);

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("st_point", "a point from x (longitude), y (latitude) and an SRID",
        |x: f64, y: f64| [srid: i32 = 0] -> Geometry { Geometry::point(x, y, srid)? }),
    function!("st_makepoint", "a point from x, y, Z and M", |x: f64, y: f64| [z: Option<f64> = None, m: Option<f64> = None] -> Geometry {
        point([x, y, z.unwrap_or(0.0), m.unwrap_or(0.0)], Dimensions { has_z: z.is_some(), has_m: m.is_some() }, 0)?
    }),
    function!("st_makepointm", "a point from x, y and M", |x: f64, y: f64, m: f64| -> Geometry { point([x, y, 0.0, m], Dimensions::XYM, 0)? }),
    function!("st_pointz", "a point from x, y, Z and an SRID",
        |x: f64, y: f64, z: f64| [srid: i32 = 0] -> Geometry { point([x, y, z, 0.0], Dimensions::XYZ, srid)? }),
    function!("st_pointm", "a point from x, y, M and an SRID",
        |x: f64, y: f64, m: f64| [srid: i32 = 0] -> Geometry { point([x, y, 0.0, m], Dimensions::XYM, srid)? }),
    function!("st_pointzm", "a point from x, y, Z, M and an SRID",
        |x: f64, y: f64, z: f64, m: f64| [srid: i32 = 0] -> Geometry { point([x, y, z, m], Dimensions::XYZM, srid)? }),
    function!("st_makepolygon", "a polygon from a closed line, with holes",
        |shell: Geometry| [holes: Option<Geometries> = None] -> Geometry { polygon(&shell, holes)? }),
    function!("st_polygon", "a polygon from a closed line and an SRID",
        |shell: Geometry, srid: i32| -> Geometry { polygon(&shell, None)?.with_srid(srid)? }),
    Entry::of(row("st_makeline", &[GEOMETRY, GEOMETRY], SHAPE, |both| Combination::Line.of(both), "a line through two points or lines")),
    function!("st_makeline", "a line through the points and lines of an array",
        |all: Geometries| -> Encoded { Encoded(Combination::Line.of([&all.0])?) }),
    function!("st_linefrommultipoint", "a line through the points of a multipoint", |g: Geometry| -> Geometry { line_through(&g)? }),
    Entry::of(row("st_collect", &[GEOMETRY, GEOMETRY], SHAPE, |both| match both {
        [Value::Null, only] | [only, Value::Null] => Ok(only.clone()),
        both => Combination::Collect.of(both),
    }, "a multi-geometry or collection of both").sees_null()),
    function!("st_collect", "a multi-geometry or collection of the elements",
        |all: Geometries| -> Encoded { Encoded(Combination::Collect.of([&all.0])?) }),
    function!("st_multi", "as a multi-geometry", |g: Geometry| -> Geometry { multi(g)? }),
    function!("st_setsrid", "with another SRID, coordinates unchanged", |g: Geometry, srid: i32| -> Geometry { g.with_srid(srid)? }),
    function!("st_setsrid", "with another SRID, which must be 4326",
        |g: Geography, srid: i32| -> Geography { Geography(g.0.with_srid(srid)?.into_geography()?) }),
    function!("geography", "the cast to geography", |g: Geography| -> Geography { g }),
    function!("geometry", "the cast to geometry", |g: Geometry| -> Geometry { g }).or_geography(),

    function!("st_geomfromtext st_geometryfromtext", "a shape from well-known text, with an SRID",
        |text: String| [srid: Option<i32> = None] -> Geometry { with_srid(Geometry::from_text(&text)?, srid)? }),
    function!("st_geomfromewkt geomfromewkt st_wkttosql", "a shape from well-known text that may have an SRID",
        |text: String| -> Geometry { Geometry::from_text(&text)? }),
    function!("st_geogfromtext st_geographyfromtext", "a geography from well-known text",
        |text: String| -> Geography { Geography(Geometry::from_text(&text)?.into_geography()?) }),
    function!("st_geomfromwkb", "a shape from well-known binary, with an SRID",
        |wkb: Vec<u8>| [srid: Option<i32> = None] -> Geometry { with_srid(Geometry::from_ewkb(&wkb)?, srid)? }),
    function!("st_geomfromewkb geomfromewkb st_wkbtosql", "a shape from well-known binary that may have an SRID",
        |wkb: Vec<u8>| -> Geometry { Geometry::from_ewkb(&wkb)? }),
    function!("st_geogfromwkb", "a geography from well-known binary",
        |wkb: Vec<u8>| -> Geography { Geography(Geometry::from_ewkb(&wkb)?.into_geography()?) }),
    function!("st_geomfromgeojson", "a shape from GeoJSON", |text: String| -> Geometry { geojson::parse(&text)? }),
    function!("st_geomfromgeojson", "a shape from GeoJSON", |json: Json| -> Geometry { geojson::parse(&json.0)? }),
    function!("st_geomfromgeojson", "a shape from GeoJSON", |json: Jsonb| -> Geometry { geojson::parse(&json.0)? }),
    function!("st_linefromencodedpolyline", "a line from an encoded polyline with so many digits",
        |text: String| [digits: i32 = 5] -> Geometry { markup::from_polyline(&text, digits)? }),
    reader!("st_pointfromtext", text, Point),
    reader!("st_linefromtext", text, LineString),
    reader!("st_polygonfromtext st_polyfromtext", text, Polygon),
    reader!("st_mpointfromtext st_multipointfromtext", text, MultiPoint),
    reader!("st_mlinefromtext st_multilinestringfromtext", text, MultiLineString),
    reader!("st_mpolyfromtext st_multipolygonfromtext", text, MultiPolygon),
    reader!("st_geomcollfromtext", text, GeometryCollection),
    reader!("st_pointfromwkb", bytes, Point),
    reader!("st_linefromwkb st_linestringfromwkb", bytes, LineString),
    reader!("st_polygonfromwkb st_polyfromwkb", bytes, Polygon),
    reader!("st_mpointfromwkb st_multipointfromwkb", bytes, MultiPoint),
    reader!("st_mlinefromwkb st_multilinefromwkb", bytes, MultiLineString),
    reader!("st_mpolyfromwkb st_multipolyfromwkb", bytes, MultiPolygon),
    reader!("st_geomcollfromwkb", bytes, GeometryCollection),
];
