//! Functions that write shapes as text or bytes.

use nodedb_types::geo::ewkb::{self, Format};
use nodedb_types::geo::{Geometry, SRID_WGS84, geojson, wkt};
use nodedb_types::json::{quote, write_text};
use nodedb_types::value::Record;
use nodedb_types::{DataType, Result, Value};

use super::{Box2d, Entry, FromSql, Geography, function};
use crate::spatial::markup::{self, Dialect, Xml};
use crate::spatial::reference_system::transformed;
use crate::spatial::tree::Tree;
use crate::spatial::{invalid, vector_tile};

/// A negative number of digits counts as 0.
fn decimals(digits: i32) -> usize {
    digits.try_into().unwrap_or(0)
}

/// `order` is `XDR` for big-endian bytes. Anything else means little-endian.
fn binary(geometry: &Geometry, is_iso: bool, order: &str) -> Vec<u8> {
    let is_big_endian = order.eq_ignore_ascii_case("xdr");
    ewkb::encode_as(
        geometry,
        Format {
            is_iso,
            is_big_endian,
        },
    )
}

/// Writes a row as a GeoJSON feature. Its geometry is the column `name`, or the first spatial column if `name` is empty.
fn feature(row: &Record, name: &str, digits: i32, is_pretty: bool) -> Result<String> {
    let (mut geometry, mut properties) = (None, String::new());
    row.shown(|_, field, value| {
        let is_geometry = match name {
            "" => matches!(
                field.data_type,
                DataType::Geometry(_) | DataType::Geography(_)
            ),
            name => field.name == name,
        };
        if is_geometry && geometry.is_none() {
            geometry = Some(value);
            return;
        }
        if !properties.is_empty() {
            properties.push_str(if is_pretty { ",\n " } else { ", " });
        }
        quote(&field.name, &mut properties);
        properties.push_str(": ");
        write_text(&value, &mut properties);
    });
    let geometry = match geometry {
        Some(Value::Null) => "{\"type\": null}".to_owned(),
        Some(value @ (Value::Geometry(_) | Value::Geography(_))) => {
            geojson::format(&Geometry::read(&value)?, decimals(digits))
        }
        _ => return Err(invalid("geometry column is missing")),
    };
    Ok(format!(
        "{{\"type\": \"Feature\", \"geometry\": {geometry}, \"properties\": {{{properties}}}}}"
    ))
}

fn gml(
    version: i32,
    geometry: &Geometry,
    [digits, options]: [i32; 2],
    [prefix, id]: [&str; 2],
) -> Result<Option<String>> {
    let dialect = match version {
        2 => Dialect::Gml2,
        3 => Dialect::Gml3,
        _ => return Err(invalid("the version of GML must be 2 or 3")),
    };
    Xml {
        dialect,
        decimals: decimals(digits),
        options,
        prefix,
        id,
    }
    .write(geometry)
}

fn kml(geometry: &Geometry, digits: i32, prefix: &str) -> Result<Option<String>> {
    let format = Xml {
        dialect: Dialect::Kml,
        decimals: decimals(digits),
        options: 0,
        prefix,
        id: "",
    };
    format.write(&transformed(geometry, SRID_WGS84)?)
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Entry] = &[
    function!("st_astext", "well-known text with so many digits",
        |g: Geometry| [digits: i32 = 15] -> String { wkt::format_as(&g, false, decimals(digits)) }).or_geography(),
    function!("st_asewkt", "well-known text with the SRID and so many digits",
        |g: Geometry| [digits: i32 = 15] -> String { wkt::format_as(&g, true, decimals(digits)) }).or_geography(),
    function!("st_asbinary", "well-known binary in the byte order NDR or XDR",
        |g: Geometry| [order: String = String::new()] -> Vec<u8> { binary(&g, true, &order) }).or_geography(),
    function!("st_asewkb", "well-known binary with the SRID, in the byte order NDR or XDR",
        |g: Geometry| [order: String = String::new()] -> Vec<u8> { binary(&g, false, &order) }),
    function!("st_ashexewkb", "the same in hexadecimal digits",
        |g: Geometry| [order: String = String::new()] -> String { hex::encode_upper(binary(&g, false, &order)) }),
    function!("st_asgeojson", "GeoJSON with so many digits; options: 1 box, 2 short CRS, 4 long CRS, 8 CRS unless 4326",
        |g: Geometry| [digits: i32 = 9, options: i32 = 8] -> String { geojson::format_as(&g, decimals(digits), options) }),
    function!("st_asgeojson", "GeoJSON with so many digits and options",
        |g: Geography| [digits: i32 = 9, options: i32 = 0] -> String { geojson::format_as(&g.0, decimals(digits), options) }),
    function!("st_asgeojson", "GeoJSON of a shape that is given as text",
        |text: String| -> String { geojson::format(&Geometry::from_text(&text)?, geojson::DECIMALS) }),
    function!("st_asgeojson", "a row as a GeoJSON feature; the geometry's column, its digits, and whether to break lines",
        |row: Record| [column: String = String::new(), digits: i32 = 9, is_pretty: bool = false] -> String {
            feature(&row, &column, digits, is_pretty)?
        }),
    function!("st_asgml", "GML 2 with so many digits, options, a prefix and an id",
        |g: Geometry| [digits: i32 = 15, options: i32 = 0, prefix: String = "gml".to_owned(), id: String = String::new()] -> Option<String> {
            gml(2, &g, [digits, options], [&prefix, &id])?
        }).or_geography(),
    function!("st_asgml", "the same in the version 2 or 3",
        |version: i32, g: Geometry| [digits: i32 = 15, options: i32 = 0, prefix: String = "gml".to_owned(), id: String = String::new()] -> Option<String> {
            gml(version, &g, [digits, options], [&prefix, &id])?
        }).null_is_default().or_geography(),
    function!("st_askml", "KML in WGS 84 with so many digits and a prefix",
        |g: Geometry| [digits: i32 = 15, prefix: String = String::new()] -> Option<String> { kml(&g, digits, &prefix)? }).or_geography(),
    function!("st_assvg", "SVG path data; 1 for relative moves, and so many digits",
        |g: Geometry| [relative: i32 = 0, digits: i32 = 15] -> String { markup::svg(&Tree::of(&g), relative != 0, decimals(digits)) }).or_geography(),
    function!("st_asencodedpolyline", "an encoded polyline with so many digits",
        |g: Geometry| [digits: i32 = 5] -> String { markup::polyline(&g, digits)? }),
    function!("st_asmvtgeom", "in the coordinates of the vector tile with these bounds; its extent, a margin, and whether to clip",
        |g: Geometry, area: Box2d| [extent: i32 = vector_tile::EXTENT, margin: i32 = 256, clips: bool = true] -> Option<Geometry> {
            vector_tile::placed(&g, area.0, extent, clips.then_some(margin))?
        }).null_is_default(),
];
