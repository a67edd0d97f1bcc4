//! Functions that make shapes, and that write them as text or bytes.

use geo::{Coord, LineString, Polygon};
use nodedb_types::geo::{Geometry, Kind, SRID_WGS84, Shape, bounds, geojson, wkt};
use nodedb_types::{DataType, Result, Value, budget};

use super::{Box2d, Encoded, Geography, Geometries, Jsonb, function, like};
use crate::function::{Function, GEOMETRY, row};
use crate::spatial::combine::Combination;
use crate::spatial::projection::{SRID_MERCATOR, tile};
use crate::spatial::{bounds_of, collected, invalid, is_single, mapped};

fn decimals(n: i32) -> Result<usize> {
    let n = usize::try_from(n).map_err(|_| invalid("negative number of digits"))?;
    Ok(n.min(15))
}

/// With coordinates that have at most so many decimals.
fn rounded(geometry: Geometry, digits: i32) -> Result<Geometry> {
    let digits = decimals(digits)?;
    let round = |x: f64| format!("{x:.digits$}").parse().unwrap_or(x) + 0.0;
    let shape = mapped(geometry.shape(), |c| Ok((round(c.x), round(c.y)).into()))?;
    like(&geometry, shape)
}

/// EWKT as PostGIS writes it: the points of a multipoint have no parentheses.
fn extended_text(geometry: &Geometry) -> String {
    let text = wkt::format_ewkt(geometry);
    let mut out = String::with_capacity(text.len());
    // A member without a name has no letter before it, and only a point has no comma.
    let mut is_named = true;
    for piece in budget::ticking(text.split_inclusive('(')) {
        match piece.split_once(')') {
            Some((point, rest)) if !is_named && !point.contains(',') => {
                out.pop();
                out.extend([point, rest]);
            }
            _ => out.push_str(piece),
        }
        is_named = piece.trim_end_matches('(').ends_with(char::is_alphabetic);
    }
    out
}

/// `None` for text of another kind.
fn of_kind(text: &str, srid: Option<i32>, kind: Kind) -> Result<Option<Geometry>> {
    let geometry = Geometry::from_text(text)?;
    let srid = srid.unwrap_or(geometry.srid());
    Ok(Some(geometry.with_srid(srid)?).filter(|g| g.kind() == kind))
}

fn ring(line: Geometry) -> Result<LineString> {
    match line.into_shape() {
        Shape::LineString(ring) if ring.0.len() < 4 => {
            Err(invalid("a ring must have at least 4 points"))
        }
        Shape::LineString(ring) if ring.is_closed() => Ok(ring),
        _ => Err(invalid("a ring must be a closed line")),
    }
}

fn polygon(shell: Geometry, holes: Vec<Value>) -> Result<Geometry> {
    let mut rings = Vec::new();
    for hole in holes {
        if let Value::Geometry(ewkb) = hole {
            let hole = Geometry::from_ewkb(&ewkb)?;
            shell.check_srid(&hole)?;
            rings.push(ring(hole)?);
        }
    }
    let srid = shell.srid();
    Geometry::of_shape(Shape::Polygon(Polygon::new(ring(shell)?, rings)), srid)
}

fn multi(geometry: Geometry) -> Result<Geometry> {
    let (kind, srid) = (geometry.kind(), geometry.srid());
    match is_single(geometry.shape()) {
        false => Ok(geometry),
        true if geometry.is_empty() => Ok(Geometry::empty(Kind::ALL[kind as usize + 2], srid)),
        true => Geometry::of_shape(collected(vec![geometry.into_shape()]), srid),
    }
}

fn corner(point: &Geometry) -> Result<Option<Coord>> {
    Ok(point.x()?.zip(point.y()?).map(Coord::from))
}

/// The box of a shape with margins, as a polygon.
fn expanded(geometry: Geometry, dx: f64, dy: f64) -> Result<Geometry> {
    match bounds_of(&geometry) {
        Some([x0, y0, x1, y1]) => {
            Geometry::rectangle([x0 - dx, y0 - dy, x1 + dx, y1 + dy], geometry.srid())
        }
        None => Ok(geometry),
    }
}

const SHAPE: DataType = DataType::Geometry(None);

#[rustfmt::skip]
pub(in crate::function) static FUNCTIONS: &[Function] = &[
    function!("st_point", "a point from x (longitude) and y (latitude)",
        |x: f64, y: f64| -> Geometry { Geometry::point(x, y, 0)? }),
    function!("st_point", "a point with an SRID",
        |x: f64, y: f64, srid: i32| -> Geometry { Geometry::point(x, y, srid)? }),
    function!("st_makepoint", "a point from x and y",
        |x: f64, y: f64| -> Geometry { Geometry::point(x, y, 0)? }),
    function!("st_makeenvelope", "a rectangle from its least and greatest x and y",
        |x0: f64, y0: f64, x1: f64, y1: f64| -> Geometry { Geometry::rectangle([x0, y0, x1, y1], 0)? }),
    function!("st_makeenvelope", "a rectangle with an SRID",
        |x0: f64, y0: f64, x1: f64, y1: f64, srid: i32| -> Geometry { Geometry::rectangle([x0, y0, x1, y1], srid)? }),
    function!("st_tileenvelope", "the rectangle of the map tile at zoom, x and y, in SRID 3857",
        |zoom: i32, x: i32, y: i32| -> Geometry { Geometry::rectangle(tile(zoom, x, y)?, SRID_MERCATOR)? }),
    function!("st_makebox2d", "the box between two points", |a: Geometry, b: Geometry| -> Option<Box2d> {
        a.check_srid(&b)?;
        corner(&a)?.zip(corner(&b)?).map(|(a, b)| Box2d(bounds::between(a, b)))
    }),
    function!("box2d", "the bounding box", |g: Geometry| -> Option<Box2d> { bounds_of(&g).map(Box2d) }),
    function!("st_envelope", "the bounding box as a shape", |g: Geometry| -> Geometry {
        match bounds_of(&g) {
            Some(bounds) => Geometry::envelope(bounds, g.srid())?,
            None => g,
        }
    }),
    function!("st_expand", "the bounding box with a margin", |g: Geometry, d: f64| -> Geometry { expanded(g, d, d)? }),
    function!("st_expand", "the bounding box with margins in x and y",
        |g: Geometry, dx: f64, dy: f64| -> Geometry { expanded(g, dx, dy)? }),
    function!("st_makepolygon", "a polygon from a closed line", |shell: Geometry| -> Geometry { polygon(shell, Vec::new())? }),
    function!("st_makepolygon", "a polygon with holes", |shell: Geometry, holes: Geometries| -> Geometry {
        match holes.0 {
            Value::Array(holes) => polygon(shell, holes.items()?)?,
            _ => polygon(shell, Vec::new())?,
        }
    }),
    row("st_makeline", &[GEOMETRY, GEOMETRY], SHAPE, |both| Combination::Line.of(both), "a line through two points or lines"),
    function!("st_makeline", "a line through the points and lines of an array",
        |all: Geometries| -> Encoded { Encoded(Combination::Line.of([&all.0])?) }),
    row("st_collect", &[GEOMETRY, GEOMETRY], SHAPE, |both| match both {
        [Value::Null, only] | [only, Value::Null] => Ok(only.clone()),
        both => Combination::Collect.of(both),
    }, "a multi-geometry or collection of both").sees_null(),
    function!("st_collect", "a multi-geometry or collection of the elements",
        |all: Geometries| -> Encoded { Encoded(Combination::Collect.of([&all.0])?) }),
    function!("st_multi", "as a multi-geometry", |g: Geometry| -> Geometry { multi(g)? }),
    function!("st_setsrid", "with another SRID, coordinates unchanged",
        |g: Geometry, srid: i32| -> Geometry { g.with_srid(srid)? }),
    function!("geography", "the cast to geography", |g: Geography| -> Geography { g }),
    function!("geometry", "the cast to geometry", |g: Geography| -> Geometry { g.0 }),
    function!("geometry", "the cast to geometry", |g: Geometry| -> Geometry { g }),

    function!("st_geomfromtext", "a shape from its well-known text",
        |text: String| -> Geometry { Geometry::from_text(&text)? }),
    function!("st_geomfromtext", "a shape with an SRID from its well-known text",
        |text: String, srid: i32| -> Geometry { Geometry::from_text(&text)?.with_srid(srid)? }),
    function!("st_geomfromewkt", "a shape from well-known text with an SRID",
        |text: String| -> Geometry { Geometry::from_text(&text)? }),
    function!("st_pointfromtext", "a point from well-known text; NULL for another kind",
        |text: String| -> Option<Geometry> { of_kind(&text, None, Kind::Point)? }),
    function!("st_pointfromtext", "the same with an SRID",
        |text: String, srid: i32| -> Option<Geometry> { of_kind(&text, Some(srid), Kind::Point)? }),
    function!("st_linefromtext", "a line from well-known text; NULL for another kind",
        |text: String| -> Option<Geometry> { of_kind(&text, None, Kind::LineString)? }),
    function!("st_linefromtext", "the same with an SRID",
        |text: String, srid: i32| -> Option<Geometry> { of_kind(&text, Some(srid), Kind::LineString)? }),
    function!("st_polygonfromtext", "a polygon from well-known text; NULL for another kind",
        |text: String| -> Option<Geometry> { of_kind(&text, None, Kind::Polygon)? }),
    function!("st_polygonfromtext", "the same with an SRID",
        |text: String, srid: i32| -> Option<Geometry> { of_kind(&text, Some(srid), Kind::Polygon)? }),
    function!("st_geogfromtext", "a geography from well-known text",
        |text: String| -> Geography { Geography(Geometry::from_text(&text)?.into_geography()?) }),
    function!("st_geographyfromtext", "a geography from well-known text",
        |text: String| -> Geography { Geography(Geometry::from_text(&text)?.into_geography()?) }),
    function!("st_geomfromwkb", "a shape from well-known binary", |wkb: Vec<u8>| -> Geometry { Geometry::from_ewkb(&wkb)? }),
    function!("st_geomfromwkb", "a shape with an SRID from well-known binary",
        |wkb: Vec<u8>, srid: i32| -> Geometry { Geometry::from_ewkb(&wkb)?.with_srid(srid)? }),
    function!("st_geomfromewkb", "a shape from well-known binary with an SRID",
        |wkb: Vec<u8>| -> Geometry { Geometry::from_ewkb(&wkb)? }),
    function!("st_geogfromwkb", "a geography from well-known binary",
        |wkb: Vec<u8>| -> Geography { Geography(Geometry::from_ewkb(&wkb)?.into_geography()?) }),
    function!("st_geomfromgeojson", "a shape from GeoJSON", |text: String| -> Geometry { geojson::parse(&text)? }),
    function!("st_geomfromgeojson", "a shape from GeoJSON", |json: Jsonb| -> Geometry { geojson::parse(&json.0)? }),

    function!("st_astext", "well-known text", |g: Geometry| -> String { wkt::format(&g) }),
    function!("st_astext", "well-known text", |g: Geography| -> String { wkt::format(&g.0) }),
    function!("st_astext", "well-known text with so many digits",
        |g: Geometry, digits: i32| -> String { wkt::format(&rounded(g, digits)?) }),
    function!("st_astext", "well-known text with so many digits",
        |g: Geography, digits: i32| -> String { wkt::format(&rounded(g.0, digits)?) }),
    function!("st_asewkt", "well-known text with the SRID", |g: Geometry| -> String { extended_text(&g) }),
    function!("st_asewkt", "well-known text with the SRID", |g: Geography| -> String { extended_text(&g.0) }),
    function!("st_asewkt", "well-known text with the SRID and so many digits",
        |g: Geometry, digits: i32| -> String { extended_text(&rounded(g, digits)?) }),
    function!("st_asbinary", "well-known binary", |g: Geometry| -> Vec<u8> { g.with_srid(0)?.to_ewkb() }),
    function!("st_asbinary", "well-known binary", |g: Geography| -> Vec<u8> { g.0.with_srid(0)?.to_ewkb() }),
    function!("st_asewkb", "well-known binary with the SRID", |g: Geometry| -> Vec<u8> { g.to_ewkb() }),
    function!("st_asgeojson", "GeoJSON", |g: Geometry| -> String { geojson::format(&g, 9) }),
    function!("st_asgeojson", "GeoJSON", |g: Geography| -> String { geojson::format(&g.0, 9) }),
    function!("st_asgeojson", "GeoJSON with so many digits",
        |g: Geometry, digits: i32| -> String { geojson::format(&g, decimals(digits)?) }),
    function!("st_asgeojson", "GeoJSON with so many digits",
        |g: Geography, digits: i32| -> String { geojson::format(&g.0, decimals(digits)?) }),
    function!("st_srid", "the SRID", |g: Geometry| -> i32 { g.srid() }),
    function!("st_srid", "the SRID", |_g: Geography| -> i32 { SRID_WGS84 }),
];
