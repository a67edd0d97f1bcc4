//! GeoJSON geometries (RFC 7946), as `ST_GeomFromGeoJSON` and `ST_AsGeoJSON` have them.
//!
//! Only geometries, not features. Without a `crs` the reference system is WGS 84; the older
//! `crs` member is understood where it names an EPSG code.

use ::geo::{
    Coord, GeometryCollection, LineString, MultiLineString, MultiPoint, MultiPolygon, Point,
    Polygon,
};
use serde_json::Value as Json;

use super::{
    Dimensions, Extra, Geometry, Kind, SRID_WGS84, Shape, check_line, check_ring, checked_srid,
    empty_point, invalid, number,
};
use crate::budget;
use crate::failure::{Failure, Result};
use crate::limits::GEOMETRY_DEPTH_MAX;
use crate::sqlstate::SqlState;

/// The default number of decimal places in the output of `ST_AsGeoJSON`. It gives a precision of a tenth of a millimetre on
/// the ground.
pub const DECIMALS: usize = 9;

/// Parses a GeoJSON geometry. Fails with 22023 if the text is not one. If any position has a third coordinate,
/// the geometry has Z, which is 0 for the other positions.
pub fn parse(text: &str) -> Result<Geometry> {
    // Two bytes of text can be an element of an array.
    budget::reserve(text.len().saturating_mul(size_of::<Json>() / 2));
    budget::spend(text.len());
    let json = crate::untrusted_json::parse(text).map_err(|e| bad(e.to_string()))?;
    let srid = reference_system(&json)?;
    let mut reader = Reader::default();
    let shape = reader.shape(&json, GEOMETRY_DEPTH_MAX)?;
    Geometry::new(srid, shape).with_extra(reader.dimensions, reader.extra)
}

fn bad(detail: impl Into<String>) -> Failure {
    invalid("invalid GeoJson representation").with_detail(detail)
}

fn reference_system(json: &Json) -> Result<i32> {
    let Some(crs) = json.get("crs").filter(|crs| !crs.is_null()) else {
        return Ok(SRID_WGS84);
    };
    let name = crs
        .pointer("/properties/name")
        .and_then(Json::as_str)
        .unwrap_or_default();
    if name == "urn:ogc:def:crs:OGC:1.3:CRS84" {
        return Ok(SRID_WGS84);
    }
    let code = name
        .strip_prefix("EPSG:")
        .or_else(|| name.strip_prefix("urn:ogc:def:crs:EPSG::"));
    match code.and_then(|code| code.parse().ok()) {
        Some(srid) => checked_srid(srid),
        None => Err(bad(format!("The crs \"{name}\" is not an EPSG code."))),
    }
}

#[derive(Default)]
struct Reader {
    dimensions: Dimensions,
    extra: Vec<Extra>,
}

impl Reader {
    fn shape(&mut self, json: &Json, depth: usize) -> Result<Shape> {
        // A multi-geometry needs a level for its parts in the stored form.
        if depth <= 1 {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                format!("geometries may be nested at most {GEOMETRY_DEPTH_MAX} deep"),
            ));
        }
        let name = json.get("type").and_then(Json::as_str);
        let Some(kind) = name.and_then(Kind::from_name) else {
            return Err(bad("The member \"type\" does not name a geometry."));
        };
        let member = member_of(kind);
        let Some(body) = json.get(member) else {
            return Err(bad(format!("The member \"{member}\" is missing.")));
        };
        Ok(match kind {
            Kind::Point => Shape::Point(self.point(body)?),
            Kind::LineString => Shape::LineString(self.line(body)?),
            Kind::Polygon => Shape::Polygon(self.polygon(body)?),
            Kind::MultiPoint => Shape::MultiPoint(MultiPoint::new(self.list(body, Self::point)?)),
            Kind::MultiLineString => {
                Shape::MultiLineString(MultiLineString::new(self.list(body, Self::line)?))
            }
            Kind::MultiPolygon => {
                Shape::MultiPolygon(MultiPolygon::new(self.list(body, Self::polygon)?))
            }
            Kind::GeometryCollection => {
                let parts = self.list(body, |reader, part| reader.shape(part, depth - 1))?;
                Shape::GeometryCollection(GeometryCollection::from(parts))
            }
        })
    }

    fn list<T>(
        &mut self,
        json: &Json,
        item: impl Fn(&mut Self, &Json) -> Result<T>,
    ) -> Result<Vec<T>> {
        match json {
            Json::Array(items) => items.iter().map(|json| item(self, json)).collect(),
            _ => Err(bad("The coordinates or geometries are not an array.")),
        }
    }

    fn point(&mut self, json: &Json) -> Result<Point> {
        match json {
            Json::Array(none) if none.is_empty() => Ok(empty_point()),
            json => Ok(Point(self.coord(json)?)),
        }
    }

    fn coord(&mut self, json: &Json) -> Result<Coord> {
        let Json::Array(items) = json else {
            return Err(bad("A position is not an array."));
        };
        let [x, y, rest @ ..] = items.as_slice() else {
            return Err(bad("A position has fewer than two coordinates."));
        };
        let number = |json: &Json| {
            let finite = json.as_f64().filter(|c| c.is_finite());
            finite.ok_or_else(|| bad("A coordinate is not a number."))
        };
        let z = match rest.first() {
            None => 0.0,
            Some(Json::Null) => f64::NAN,
            Some(z) => number(z)?,
        };
        self.dimensions.has_z |= !rest.is_empty();
        self.extra.push([z, 0.0]);
        Ok((number(x)?, number(y)?).into())
    }

    fn line(&mut self, json: &Json) -> Result<LineString> {
        let coords = self.list(json, Self::coord)?;
        check_line(coords.len()).map_err(invalid)?;
        Ok(LineString::new(coords))
    }

    fn polygon(&mut self, json: &Json) -> Result<Polygon> {
        let rings = self.list(json, |reader, ring| {
            let ring = reader.list(ring, Self::coord)?;
            check_ring(&ring).map_err(invalid)?;
            Ok(LineString::new(ring))
        })?;
        Ok(super::polygon(rings))
    }
}

fn member_of(kind: Kind) -> &'static str {
    match kind {
        Kind::GeometryCollection => "geometries",
        _ => "coordinates",
    }
}

/// Formats a geometry as GeoJSON without spaces, with at most `decimals` digits after the point. The reference system is
/// included if it is known and is not WGS 84.
pub fn format(geometry: &Geometry, decimals: usize) -> String {
    format_as(geometry, decimals, WITH_FOREIGN_CRS)
}

/// Formats a geometry in stored EWKB as its cast to `json` does: with 15 decimals, and with any known reference system.
pub fn format_cast(ewkb: &[u8]) -> Result<String> {
    Ok(format_as(
        &Geometry::from_ewkb(ewkb)?,
        super::wkt::DECIMALS,
        WITH_SHORT_CRS,
    ))
}

// The bits of the options of `ST_AsGeoJSON`.
const WITH_BOX: i32 = 1;
const WITH_SHORT_CRS: i32 = 2;
const WITH_LONG_CRS: i32 = 4;
const WITH_FOREIGN_CRS: i32 = 8;

/// Formats a geometry as GeoJSON with the options of `ST_AsGeoJSON`. They are a sum of 1 for the bounding box, 2 for the
/// short name of the reference system, 4 for its long name, and 8 for the short name unless it is WGS 84. M is omitted.
pub fn format_as(geometry: &Geometry, decimals: usize, options: i32) -> String {
    let has = |option: i32| options & option != 0;
    let authority = match geometry.srid {
        0 => None,
        _ if has(WITH_LONG_CRS) => Some("urn:ogc:def:crs:EPSG:"),
        srid if has(WITH_SHORT_CRS) || has(WITH_FOREIGN_CRS) && srid != SRID_WGS84 => Some("EPSG"),
        _ => None,
    };
    let mut members = authority.map_or_else(String::new, |authority| {
        let name = format!("{authority}:{}", geometry.srid);
        format!("\"crs\":{{\"type\":\"name\",\"properties\":{{\"name\":\"{name}\"}}}},")
    });
    let has_z = geometry.dimensions.has_z;
    if has(WITH_BOX) {
        let [x0, y0, x1, y1] = super::bbox(&geometry.to_ewkb()).unwrap_or_default();
        let [[z0, _], [z1, _]] = geometry.extra_range();
        let corners = if has_z {
            vec![x0, y0, z0, x1, y1, z1]
        } else {
            vec![x0, y0, x1, y1]
        };
        let digits = decimals.min(BOX_DECIMALS_MAX);
        let corners: Vec<String> = corners.iter().map(|c| format!("{c:.digits$}")).collect();
        members.extend(["\"bbox\":[", &corners.join(","), "],"]);
    }
    let mut writer = Writer {
        out: String::new(),
        decimals,
        extra: if has_z {
            geometry.extra.iter()
        } else {
            [].iter()
        },
    };
    writer.shape(&geometry.shape, &members);
    writer.out
}

/// The corners of a box are padded with zeros, so their digits must be bounded.
const BOX_DECIMALS_MAX: usize = 30;

struct Writer<'a> {
    out: String,
    decimals: usize,
    /// Z of the vertices that are still to be written. Empty if the geometry has no Z.
    extra: std::slice::Iter<'a, Extra>,
}

impl Writer<'_> {
    fn shape(&mut self, shape: &Shape, members: &str) {
        let kind = Kind::of(shape);
        let member = member_of(kind);
        self.out
            .push_str(&format!("{{\"type\":\"{kind}\",{members}\"{member}\":"));
        match shape {
            Shape::Point(p) => self.point(p),
            Shape::LineString(line) => self.coords(&line.0),
            Shape::Polygon(p) => self.polygon(p),
            Shape::MultiPoint(m) => self.list(m.0.iter(), Self::point),
            Shape::MultiLineString(m) => self.list(m.0.iter(), |w, line| w.coords(&line.0)),
            Shape::MultiPolygon(m) => self.list(m.0.iter(), Self::polygon),
            Shape::GeometryCollection(c) => self.list(c.0.iter(), |w, part| w.shape(part, "")),
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => {
                unreachable!("no reader builds lines, rectangles or triangles")
            }
        }
        self.out.push('}');
    }

    fn list<T>(&mut self, items: impl Iterator<Item = T>, put: impl Fn(&mut Self, T)) {
        self.out.push('[');
        for (i, item) in items.enumerate() {
            if i > 0 {
                self.out.push(',');
            }
            put(self, item);
        }
        self.out.push(']');
    }

    fn polygon(&mut self, polygon: &Polygon) {
        self.list(super::rings(polygon), Self::coords);
    }

    fn coords(&mut self, coords: &[Coord]) {
        self.list(coords.iter(), |w, c| w.coord(*c));
    }

    fn point(&mut self, point: &Point) {
        if point.x().is_nan() {
            self.out.push_str("[]");
        } else {
            self.coord(point.0);
        }
    }

    fn coord(&mut self, c: Coord) {
        budget::spend(16);
        self.out.push('[');
        number::push(c.x, self.decimals, &mut self.out);
        self.out.push(',');
        number::push(c.y, self.decimals, &mut self.out);
        match self.extra.next() {
            Some([z, _]) if z.is_nan() => self.out.push_str(",null"),
            Some([z, _]) => {
                self.out.push(',');
                number::push(*z, self.decimals, &mut self.out);
            }
            None => {}
        }
        self.out.push(']');
    }
}

#[cfg(test)]
mod tests {
    use super::super::wkt;
    use super::*;

    #[test]
    fn geojson_round_trips() {
        for (json, ewkt) in [
            (
                r#"{"type":"Point","coordinates":[13.4,52.5]}"#,
                "SRID=4326;POINT(13.4 52.5)",
            ),
            (
                r#"{"type":"Point","coordinates":[]}"#,
                "SRID=4326;POINT EMPTY",
            ),
            (
                r#"{"type":"LineString","coordinates":[[0,0],[1,1]]}"#,
                "SRID=4326;LINESTRING(0 0,1 1)",
            ),
            (
                r#"{"type":"Polygon","coordinates":[[[0,0],[1,0],[1,1],[0,0]]]}"#,
                "SRID=4326;POLYGON((0 0,1 0,1 1,0 0))",
            ),
            (
                r#"{"type":"MultiPolygon","coordinates":[[[[0,0],[1,0],[1,1],[0,0]]]]}"#,
                "SRID=4326;MULTIPOLYGON(((0 0,1 0,1 1,0 0)))",
            ),
            (
                r#"{"type":"MultiPoint","coordinates":[[1,2],[3,4]]}"#,
                "SRID=4326;MULTIPOINT(1 2,3 4)",
            ),
            (
                r#"{"type":"GeometryCollection","geometries":[{"type":"Point","coordinates":[1,2]}]}"#,
                "SRID=4326;GEOMETRYCOLLECTION(POINT(1 2))",
            ),
            (
                r#"{"type":"Point","crs":{"type":"name","properties":{"name":"EPSG:3857"}},"coordinates":[1,2]}"#,
                "SRID=3857;POINT(1 2)",
            ),
        ] {
            let geometry = parse(json).unwrap();
            assert_eq!(wkt::format_ewkt(&geometry), ewkt);
            assert_eq!(format(&geometry, DECIMALS), json);
        }
        let exact = parse(r#"{"type":"Point","coordinates":[13.404954123456789,0.1]}"#).unwrap();
        assert_eq!(exact.x().unwrap(), Some(13.404_954_123_456_79));
        assert_eq!(
            format(&exact, DECIMALS),
            r#"{"type":"Point","coordinates":[13.404954123,0.1]}"#
        );
    }

    #[test]
    fn other_json_is_refused() {
        for json in [
            "",
            "{",
            "[]",
            "{}",
            r#"{"type":"Feature","geometry":null}"#,
            r#"{"type":"Point"}"#,
            r#"{"type":"Point","coordinates":[1]}"#,
            r#"{"type":"Point","coordinates":["1","2"]}"#,
            r#"{"type":"LineString","coordinates":[[0,0]]}"#,
            r#"{"type":"Polygon","coordinates":[[[0,0],[1,0],[1,1],[0,1]]]}"#,
            r#"{"type":"Point","coordinates":[1,2],"crs":{"properties":{"name":"x"}}}"#,
        ] {
            assert_eq!(
                parse(json).unwrap_err().code(),
                SqlState::InvalidParameterValue,
                "{json}"
            );
        }
        let nested = r#"{"type":"GeometryCollection","geometries":["#.repeat(100_000);
        assert!(parse(&nested).is_err());
    }
}
