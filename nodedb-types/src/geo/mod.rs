//! Spatial types: planar geometries and geometries on the WGS 84 ellipsoid, as in PostGIS.
//!
//! Rows and indexes hold canonical EWKB ([`ewkb`]): little-endian, two to four coordinates, the SRID in
//! the outermost header when it is not 0. A [`Geometry`] is that, parsed; it is built by the
//! readers ([`wkt`], [`ewkb`], [`geojson`]), which check that x and y are finite, rings are
//! closed and lines have two points. An empty point is a point at (NaN, NaN), as in EWKB. Otherwise
//! only Z and M can be NaN.
//!
//! Measuring is in [`planar`] for `GEOMETRY` and in [`geography`] for `GEOGRAPHY`. Many questions
//! about one shape go to its [`prepared`] or [`sphere`] form. All of these see only x and y: Z and M
//! are kept in a list beside the [`Shape`]. Curves are refused (0A000).

use std::fmt;

use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

mod bands;
pub mod bounds;
mod dimensions;
pub mod ewkb;
pub mod geocentric;
pub mod geography;
pub mod geojson;
pub mod least;
pub mod number;
pub mod planar;
pub mod prepared;
pub mod relate;
pub mod sphere;
pub mod split;
mod subtype;
pub mod wkt;

pub use dimensions::{Dimensions, Extra};
pub use ewkb::{bbox, kind_of, point_of};
pub use subtype::Subtype;

/// The shape of a geometry, without its SRID. The variants `Line`, `Rect` and `Triangle` never occur in a [`Geometry`].
pub type Shape = ::geo::Geometry<f64>;

/// The SRID of WGS 84 (longitude and latitude in degrees), the only reference system for geographies.
pub const SRID_WGS84: i32 = 4326;
/// The largest SRID that PostGIS allows users to use.
pub const SRID_MAX: i32 = 999_999;

/// A kind of geometry, such as point or polygon. A spatial column can be restricted to one kind.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Kind {
    Point = 1,
    LineString = 2,
    Polygon = 3,
    MultiPoint = 4,
    MultiLineString = 5,
    MultiPolygon = 6,
    GeometryCollection = 7,
}

impl Kind {
    pub const ALL: [Kind; 7] = [
        Kind::Point,
        Kind::LineString,
        Kind::Polygon,
        Kind::MultiPoint,
        Kind::MultiLineString,
        Kind::MultiPolygon,
        Kind::GeometryCollection,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Kind::Point => "Point",
            Kind::LineString => "LineString",
            Kind::Polygon => "Polygon",
            Kind::MultiPoint => "MultiPoint",
            Kind::MultiLineString => "MultiLineString",
            Kind::MultiPolygon => "MultiPolygon",
            Kind::GeometryCollection => "GeometryCollection",
        }
    }

    /// Looks up a kind of geometry by its name, ignoring case.
    pub fn from_name(name: &str) -> Option<Kind> {
        Kind::ALL
            .into_iter()
            .find(|k| k.name().eq_ignore_ascii_case(name))
    }

    /// Returns the WKB type code of this kind of geometry.
    pub fn code(self) -> u32 {
        self as u32
    }

    pub fn from_code(code: u32) -> Option<Kind> {
        Kind::ALL.into_iter().find(|k| k.code() == code)
    }

    pub fn of(shape: &Shape) -> Kind {
        match shape {
            Shape::Point(_) => Kind::Point,
            Shape::LineString(_) => Kind::LineString,
            Shape::Polygon(_) => Kind::Polygon,
            Shape::MultiPoint(_) => Kind::MultiPoint,
            Shape::MultiLineString(_) => Kind::MultiLineString,
            Shape::MultiPolygon(_) => Kind::MultiPolygon,
            Shape::GeometryCollection(_) => Kind::GeometryCollection,
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => {
                unreachable!("no reader builds lines, rectangles or triangles")
            }
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A shape with its spatial reference id (SRID). An SRID of 0 means unknown.
#[derive(Clone, Debug)]
pub struct Geometry {
    srid: i32,
    shape: Shape,
    dimensions: Dimensions,
    /// One entry for each vertex, in the order of WKB. An empty point has none. Empty if there is neither Z nor M.
    extra: Vec<Extra>,
}

impl Geometry {
    /// `shape` must be one that the readers of this module could have built.
    fn new(srid: i32, shape: Shape) -> Geometry {
        Geometry {
            srid,
            shape,
            dimensions: Dimensions::XY,
            extra: Vec::new(),
        }
    }

    /// Replaces the Z and M coordinates. `extra` must have one entry for each vertex, in the order of WKB, unless
    /// `dimensions` has neither Z nor M. Fails with 22023 for an infinite coordinate.
    pub fn with_extra(mut self, dimensions: Dimensions, mut extra: Vec<Extra>) -> Result<Geometry> {
        if dimensions == Dimensions::XY {
            extra = Vec::new();
        }
        for [z, m] in &mut extra {
            *z = if dimensions.has_z { *z } else { 0.0 };
            *m = if dimensions.has_m { *m } else { 0.0 };
            if z.is_infinite() || m.is_infinite() {
                return Err(invalid("coordinates must be finite"));
            }
        }
        (self.dimensions, self.extra) = (dimensions, extra);
        Ok(self)
    }

    pub fn dimensions(&self) -> Dimensions {
        self.dimensions
    }

    /// Returns Z and M of each vertex, in the order of WKB. The list is empty if the geometry has neither.
    pub fn extra(&self) -> &[Extra] {
        &self.extra
    }

    /// Returns the least Z and M, and then the greatest. They are 0 if no vertex has a number there.
    pub fn extra_range(&self) -> [Extra; 2] {
        [f64::min, f64::max].map(|pick: fn(f64, f64) -> f64| {
            [0, 1].map(|axis| {
                let all = self.extra.iter().map(|extra| extra[axis]);
                all.filter(|c| !c.is_nan()).reduce(pick).unwrap_or(0.0)
            })
        })
    }

    /// Creates a geometry from a computed shape. Fails with 22023 if a coordinate is not finite, or a line or ring has too
    /// few points.
    pub fn of_shape(shape: Shape, srid: i32) -> Result<Geometry> {
        check_shape(&shape, crate::limits::GEOMETRY_DEPTH_MAX)?;
        Geometry::new(0, shape).with_srid(srid)
    }

    /// Converts a bounding box to a polygon, or to a line or a point if the box has no area.
    pub fn envelope(bounds: bounds::Bounds, srid: i32) -> Result<Geometry> {
        let [x0, y0, x1, y1] = bounds;
        match (x0 == x1, y0 == y1) {
            (true, true) => Geometry::point(x0, y0, srid),
            (false, false) => Geometry::rectangle(bounds, srid),
            _ => Geometry::of_shape(Shape::LineString(vec![(x0, y0), (x1, y1)].into()), srid),
        }
    }

    /// Converts a bounding box to a rectangular polygon.
    pub fn rectangle([x0, y0, x1, y1]: bounds::Bounds, srid: i32) -> Result<Geometry> {
        let ring = vec![(x0, y0), (x0, y1), (x1, y1), (x1, y0), (x0, y0)];
        Geometry::of_shape(Shape::Polygon(polygon(vec![ring.into()])), srid)
    }

    pub fn empty(kind: Kind, srid: i32) -> Geometry {
        Geometry::new(srid, wkt::empty(kind))
    }

    pub fn into_shape(self) -> Shape {
        self.shape
    }

    /// Checks that this geometry and `other` have the same SRID (spatial reference id), and fails with 22023 otherwise.
    pub fn check_srid(&self, other: &Geometry) -> Result<()> {
        let system = |of: &Geometry| (of.kind(), of.srid);
        if self.srid == other.srid {
            Ok(())
        } else {
            Err(mixed_srids(system(self), system(other)))
        }
    }

    /// Creates a point. Fails with 22023 unless both coordinates are finite.
    pub fn point(x: f64, y: f64, srid: i32) -> Result<Geometry> {
        if !(x.is_finite() && y.is_finite()) {
            let message = format!("coordinates must be finite, not ({x}, {y})");
            return Err(invalid(message));
        }
        Geometry::new(0, Shape::Point(::geo::Point::new(x, y))).with_srid(srid)
    }

    pub fn srid(&self) -> i32 {
        self.srid
    }

    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    pub fn kind(&self) -> Kind {
        Kind::of(&self.shape)
    }

    /// Whether the geometry has no coordinates in any of its parts.
    pub fn is_empty(&self) -> bool {
        is_empty(&self.shape)
    }

    /// Sets the SRID without transforming the coordinates. A negative SRID means unknown, as in PostGIS. Fails with 22023
    /// above [`SRID_MAX`].
    pub fn with_srid(mut self, srid: i32) -> Result<Geometry> {
        self.srid = checked_srid(i64::from(srid))?;
        Ok(self)
    }

    /// Parses the text input of a spatial column: WKT, EWKT, GeoJSON, or EWKB in hexadecimal digits. The digits may
    /// follow `SRID=n;`.
    pub fn from_text(text: &str) -> Result<Geometry> {
        let trimmed = text.trim();
        match trimmed.as_bytes().first() {
            Some(b'0' | b'1') => ewkb::from_hex(trimmed),
            Some(b'{') => geojson::parse(trimmed),
            Some(b'S' | b's')
                if let Some((prefix, digits)) = trimmed.split_once(';')
                    && digits.starts_with('0') =>
            {
                ewkb::from_hex(digits)?.with_srid(wkt::parse_srid(&trimmed[..=prefix.len()])?)
            }
            _ => wkt::parse(text),
        }
    }

    /// Encodes the geometry as canonical EWKB, which is its stored form.
    pub fn to_ewkb(&self) -> Vec<u8> {
        ewkb::encode(self)
    }

    /// Decodes EWKB or WKB of either byte order. Fails with 22P03 for malformed bytes.
    pub fn from_ewkb(bytes: &[u8]) -> Result<Geometry> {
        ewkb::decode(bytes)
    }

    /// Returns the X coordinate of a point, or `None` if the point is empty. Fails with 22023 for other kinds of geometry.
    pub fn x(&self) -> Result<Option<f64>> {
        self.ordinate("ST_X", |p| p.x())
    }

    /// Returns the Y coordinate of a point, or `None` if the point is empty. Fails with 22023 for other kinds of geometry.
    pub fn y(&self) -> Result<Option<f64>> {
        self.ordinate("ST_Y", |p| p.y())
    }

    fn ordinate(&self, function: &str, f: fn(&::geo::Point<f64>) -> f64) -> Result<Option<f64>> {
        match &self.shape {
            Shape::Point(p) => Ok((!is_empty(&self.shape)).then(|| f(p))),
            _ => Err(invalid(format!(
                "Argument to {function}() must have type POINT"
            ))),
        }
    }

    /// Casts the geometry to `geography`, whose coordinates are degrees on WGS 84. An unknown SRID is taken as WGS 84.
    /// Fails with 0A000 for any other reference system. Out-of-range coordinates are normalised.
    pub fn into_geography(self) -> Result<Geometry> {
        match self.srid {
            0 | SRID_WGS84 => Ok(Geometry {
                srid: SRID_WGS84,
                shape: geography::onto_globe(self.shape),
                ..self
            }),
            srid => Err(Failure::unsupported(format_args!(
                "geography in the reference system {srid}"
            ))
            .with_hint("Geographies are in SRID 4326.")),
        }
    }
}

/// Parses the text of a `geometry` value, or of a `geography` value if `geography` is set. Returns the EWKB to store.
/// `subtype` is the type modifier of the column.
///
/// Fails with 22P02 for malformed text, and with 22023 if the modifier does not allow the shape. Fails with
/// 0A000 for curves, and for a geography that is not in WGS 84.
pub fn parse_text(text: &str, geography: bool, subtype: Option<Subtype>) -> Result<Vec<u8>> {
    let mut geometry = Geometry::from_text(text)?;
    if geography {
        geometry = geometry.into_geography()?;
    }
    Ok(Subtype::fit(subtype, geometry)?.to_ewkb())
}

/// Appends stored EWKB as upper-case hexadecimal digits. This is the text output format of a spatial column.
pub fn push_hex(ewkb: &[u8], out: &mut String) {
    out.push_str(&hex::encode_upper(ewkb));
}

fn mixed_srids((a, a_srid): (Kind, i32), (b, b_srid): (Kind, i32)) -> Failure {
    invalid(format!(
        "Operation on mixed SRID geometries ({a}, {a_srid}) != ({b}, {b_srid})"
    ))
}

/// Checks what the readers check, so that a computed shape can be stored and read again.
fn check_shape(shape: &Shape, depth: usize) -> Result<()> {
    let finite = |points: &[::geo::Coord]| {
        crate::budget::spend(1 + points.len() / 4);
        if points.iter().all(|c| c.x.is_finite() && c.y.is_finite()) {
            Ok(())
        } else {
            Err("coordinates must be finite")
        }
    };
    let point = |p: &::geo::Point| {
        if p.x().is_nan() && p.y().is_nan() {
            Ok(())
        } else {
            finite(&[p.0])
        }
    };
    let line = |line: &::geo::LineString| finite(&line.0).and(check_line(line.0.len()));
    let polygon = |polygon: &::geo::Polygon| {
        let mut all = std::iter::once(polygon.exterior()).chain(polygon.interiors());
        if polygon.exterior().0.is_empty() && polygon.interiors().is_empty() {
            Ok(())
        } else {
            all.try_for_each(|ring| finite(&ring.0).and(check_ring(&ring.0)))
        }
    };
    let is_single = matches!(
        shape,
        Shape::Point(_) | Shape::LineString(_) | Shape::Polygon(_)
    );
    if depth <= usize::from(!is_single) {
        return Err(Failure::new(
            SqlState::StatementTooComplex,
            "the geometry is nested too deeply",
        ));
    }
    let checked = match shape {
        Shape::Point(one) => point(one),
        Shape::LineString(one) => line(one),
        Shape::Polygon(one) => polygon(one),
        Shape::MultiPoint(all) => all.iter().try_for_each(point),
        Shape::MultiLineString(all) => all.iter().try_for_each(line),
        Shape::MultiPolygon(all) => all.iter().try_for_each(polygon),
        Shape::GeometryCollection(all) => {
            return all.iter().try_for_each(|part| check_shape(part, depth - 1));
        }
        Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => Err("unknown geometry type"),
    };
    checked.map_err(invalid)
}

fn checked_srid(srid: i64) -> Result<i32> {
    match i32::try_from(srid.max(0)) {
        Ok(srid) if srid <= SRID_MAX => Ok(srid),
        _ => Err(invalid(format!(
            "SRID {srid} exceeds the maximum of {SRID_MAX}"
        ))),
    }
}

/// Whether the shape has no coordinates in any of its parts.
pub fn is_empty(shape: &Shape) -> bool {
    match shape {
        Shape::Point(p) => p.x().is_nan(),
        Shape::LineString(line) => line.0.is_empty(),
        Shape::Polygon(polygon) => polygon.exterior().0.is_empty(),
        Shape::MultiPoint(m) => m.0.iter().all(|p| p.x().is_nan()),
        Shape::MultiLineString(m) => m.0.iter().all(|line| line.0.is_empty()),
        Shape::MultiPolygon(m) => m.0.iter().all(|p| p.exterior().0.is_empty()),
        Shape::GeometryCollection(c) => c.0.iter().all(is_empty),
        Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => false,
    }
}

fn empty_point() -> ::geo::Point<f64> {
    ::geo::Point::new(f64::NAN, f64::NAN)
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

/// What is wrong with a line or ring, in PostGIS's words. Readers add where it is.
fn check_line(points: usize) -> Result<(), &'static str> {
    if points == 1 {
        Err("geometry requires more points")
    } else {
        Ok(())
    }
}

fn check_ring(ring: &[::geo::Coord<f64>]) -> Result<(), &'static str> {
    match ring {
        [first, .., last] if first != last => Err("geometry contains non-closed rings"),
        ring if ring.len() < 4 => Err("geometry requires more points"),
        _ => Ok(()),
    }
}

fn polygon(mut rings: Vec<::geo::LineString<f64>>) -> ::geo::Polygon<f64> {
    if rings.is_empty() {
        return ::geo::Polygon::new(::geo::LineString::new(Vec::new()), Vec::new());
    }
    let exterior = rings.remove(0);
    ::geo::Polygon::new(exterior, rings)
}

/// Iterates over the rings of a polygon, the outer ring first. An empty polygon has no rings.
pub fn rings(polygon: &::geo::Polygon<f64>) -> impl ExactSizeIterator<Item = &[::geo::Coord<f64>]> {
    let all: Vec<&[_]> = std::iter::once(polygon.exterior())
        .chain(polygon.interiors())
        .map(|ring| ring.0.as_slice())
        .filter(|ring| !ring.is_empty())
        .collect();
    all.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    const POINT: Subtype = Subtype::of_kind(Kind::Point).on_globe();

    #[test]
    fn columns_take_text_and_keep_ewkb() {
        let hex = |text: &str, geography, kind| {
            let mut out = String::new();
            push_hex(&parse_text(text, geography, kind).unwrap(), &mut out);
            out
        };
        // As PostGIS prints 'POINT(1 2)'::geometry and ::geography.
        let plain = "0101000000000000000000F03F0000000000000040";
        let wgs84 = "0101000020E6100000000000000000F03F0000000000000040";
        assert_eq!(hex("POINT(1 2)", false, None), plain);
        assert_eq!(hex("POINT(1 2)", true, Some(POINT)), wgs84);
        assert_eq!(hex("SRID=4326;POINT(1 2)", false, None), wgs84);
        assert_eq!(hex(plain, true, None), wgs84);
        assert_eq!(
            hex(
                " 0000000001 3FF0000000000000 4000000000000000 "
                    .replace(' ', "")
                    .as_str(),
                false,
                None
            ),
            plain
        );
        let empty = "0101000000000000000000F87F000000000000F87F";
        assert_eq!(hex("POINT EMPTY", false, None), empty);
        assert_eq!(hex(empty, false, None), empty);

        let fail = |text, geography, kind| parse_text(text, geography, kind).unwrap_err();
        assert_eq!(
            fail("POLYGON((0 0,1 0,1 1,0 0))", true, Some(POINT)).to_string(),
            "Geometry type (Polygon) does not match column type (Point) (22023)"
        );
        let foreign = fail("SRID=3857;POINT(1 2)", true, None);
        assert_eq!(foreign.code(), SqlState::FeatureNotSupported);
        assert_eq!(
            fail("", false, None).code(),
            SqlState::InvalidTextRepresentation
        );
        assert_eq!(
            fail("SRID=1000000;POINT(1 2)", false, None).code(),
            SqlState::InvalidParameterValue
        );
    }

    #[test]
    fn ordinates_are_of_points_only() {
        let x = |text| Geometry::from_text(text).unwrap().x();
        assert_eq!(x("POINT(13.4 52.5)").unwrap(), Some(13.4));
        assert_eq!(x("POINT EMPTY").unwrap(), None);
        let f = x("LINESTRING(0 0,1 1)").unwrap_err();
        assert_eq!(
            f.to_string(),
            "Argument to ST_X() must have type POINT (22023)"
        );
        assert!(Geometry::point(f64::NAN, 0.0, 0).is_err());
        assert_eq!(Geometry::point(1.0, 2.0, -5).unwrap().srid(), 0);
    }

    #[test]
    fn kinds_have_names_and_codes() {
        for kind in Kind::ALL {
            assert_eq!(Kind::from_name(&kind.name().to_uppercase()), Some(kind));
            assert_eq!(Kind::from_code(kind.code()), Some(kind));
        }
        assert_eq!(Kind::from_name("POINTZ"), None);
        assert_eq!(Kind::from_code(0), None);
    }
}
