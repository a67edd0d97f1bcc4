//! EWKB, the stored form: WKB with the reference system in the header.
//!
//! ```text
//! u8   byte order, 1 = little-endian (stored geometries always are)
//! u32  kind, with flag 0x2000_0000 when an SRID follows, 0x8000_0000 for Z, 0x4000_0000 for M
//! u32  SRID, only with the flag, only in the outermost header of stored geometries
//! Point            f64 x, f64 y; both NaN when empty
//! LineString       u32 n, n × (x, y)
//! Polygon          u32 rings, each u32 n, n × (x, y)
//! Multi…, Collection   u32 n, n × a whole geometry
//! ```
//! Z and M follow each x and y, if the flags say so. All parts have the same of them.
//!
//! Reading also takes big-endian bytes, SRIDs in the parts, and ISO's kinds from 1001 on.
//! Counts are never trusted: space
//! is reserved for no more items than the bytes that are left could hold.

use ::geo::{Coord, LineString, MultiLineString, MultiPoint, MultiPolygon, Point, Polygon};

use super::{
    Dimensions, Extra, Geometry, Kind, Shape, check_line, check_ring, checked_srid, empty_point,
    rings,
};
use crate::budget;
use crate::failure::{Failure, Result};
use crate::limits::GEOMETRY_DEPTH_MAX;
use crate::sqlstate::SqlState;

const FLAG_Z: u32 = 0x8000_0000;
const FLAG_M: u32 = 0x4000_0000;
const FLAG_SRID: u32 = 0x2000_0000;
const FLAGS: u32 = FLAG_Z | FLAG_M | FLAG_SRID;
/// Bytes of the smallest whole geometry: order, kind, count.
const PART_BYTES_MIN: usize = 9;

/// How a geometry is written as well-known binary. The default is the stored form.
#[derive(Clone, Copy, Default)]
pub struct Format {
    /// ISO's form, which has no SRID and marks Z and M by the thousands of the kind.
    pub is_iso: bool,
    pub is_big_endian: bool,
}

/// Encodes a geometry as canonical EWKB.
pub fn encode(geometry: &Geometry) -> Vec<u8> {
    encode_as(geometry, Format::default())
}

/// Encodes a geometry as WKB or EWKB of either byte order.
pub fn encode_as(geometry: &Geometry, format: Format) -> Vec<u8> {
    let mut writer = Writer {
        out: Vec::with_capacity(25),
        format,
        dimensions: geometry.dimensions,
        extra: geometry.extra.iter(),
    };
    let srid = if format.is_iso { 0 } else { geometry.srid };
    writer.shape(srid, &geometry.shape);
    writer.out
}

struct Writer<'a> {
    out: Vec<u8>,
    format: Format,
    dimensions: Dimensions,
    /// Z and M of the vertices that are still to be written.
    extra: std::slice::Iter<'a, Extra>,
}

impl Writer<'_> {
    fn shape(&mut self, srid: i32, shape: &Shape) {
        self.header(Kind::of(shape), srid);
        match shape {
            Shape::Point(p) => self.coord(p.0),
            Shape::LineString(line) => self.coords(&line.0),
            Shape::Polygon(p) => self.rings(p),
            Shape::MultiPoint(m) => self.parts(&m.0, Kind::Point, |w, p| w.coord(p.0)),
            Shape::MultiLineString(m) => self.parts(&m.0, Kind::LineString, |w, l| w.coords(&l.0)),
            Shape::MultiPolygon(m) => self.parts(&m.0, Kind::Polygon, Self::rings),
            Shape::GeometryCollection(c) => {
                self.count(c.0.len());
                c.0.iter().for_each(|part| self.shape(0, part));
            }
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => {
                unreachable!("no reader builds lines, rectangles or triangles")
            }
        }
    }

    fn header(&mut self, kind: Kind, srid: i32) {
        self.out.push(u8::from(!self.format.is_big_endian));
        let (z, m) = (self.dimensions.has_z, self.dimensions.has_m);
        let marks = if self.format.is_iso {
            u32::from(z) * 1000 + u32::from(m) * 2000
        } else {
            u32::from(z) * FLAG_Z + u32::from(m) * FLAG_M
        };
        self.u32(kind.code() + marks + u32::from(srid != 0) * FLAG_SRID);
        if srid != 0 {
            self.u32(srid as u32);
        }
    }

    fn parts<T>(&mut self, parts: &[T], kind: Kind, put: impl Fn(&mut Self, &T)) {
        self.count(parts.len());
        for part in parts {
            self.header(kind, 0);
            put(self, part);
        }
    }

    fn rings(&mut self, polygon: &Polygon) {
        let rings = rings(polygon);
        self.count(rings.len());
        rings.for_each(|ring| self.coords(ring));
    }

    fn coords(&mut self, coords: &[Coord]) {
        self.count(coords.len());
        coords.iter().for_each(|c| self.coord(*c));
    }

    fn coord(&mut self, c: Coord) {
        self.f64(c.x);
        self.f64(c.y);
        if self.dimensions != Dimensions::XY {
            let extra = if c.x.is_nan() {
                [f64::NAN; 2]
            } else {
                *self.extra.next().expect("each vertex has its Z and M")
            };
            self.dimensions.present(extra).for_each(|c| self.f64(c));
        }
    }

    fn count(&mut self, n: usize) {
        self.u32(u32::try_from(n).expect("a statement's bytes bound the number of points"));
    }

    fn u32(&mut self, n: u32) {
        self.out.extend(if self.format.is_big_endian {
            n.to_be_bytes()
        } else {
            n.to_le_bytes()
        });
    }

    fn f64(&mut self, c: f64) {
        self.out.extend(if self.format.is_big_endian {
            c.to_be_bytes()
        } else {
            c.to_le_bytes()
        });
    }
}

/// Decodes a geometry from EWKB, the binary format of PostGIS. Fails with 22P03 for malformed bytes, with 0A000 for
/// curves, and with 54001 if geometry collections are nested too deeply.
pub fn decode(bytes: &[u8]) -> Result<Geometry> {
    let mut reader = Reader {
        bytes,
        big: false,
        dimensions: Dimensions::XY,
        extra: Vec::new(),
    };
    let (srid, shape) = reader.geometry(None, GEOMETRY_DEPTH_MAX)?;
    if !reader.bytes.is_empty() {
        return Err(bad("unexpected bytes after the end of the geometry"));
    }
    Geometry::new(srid, shape).with_extra(reader.dimensions, reader.extra)
}

/// Decodes a geometry from EWKB in hexadecimal digits. Fails with 22P02 for malformed input.
pub fn from_hex(digits: &str) -> Result<Geometry> {
    match hex::decode(digits) {
        Ok(bytes) => decode(&bytes).map_err(|f| {
            // Read as a column's text, so the text is what is invalid.
            if f.code() != SqlState::InvalidBinaryRepresentation {
                return f;
            }
            Failure::new(SqlState::InvalidTextRepresentation, f.message())
        }),
        Err(_) => Err(Failure::new(
            SqlState::InvalidTextRepresentation,
            "parse error - invalid geometry",
        )
        .with_hint("Give WKT, EWKT, or EWKB in hexadecimal digits.")),
    }
}

fn bad(what: impl std::fmt::Display) -> Failure {
    Failure::new(
        SqlState::InvalidBinaryRepresentation,
        format!("invalid EWKB: {what}"),
    )
}

struct Reader<'a> {
    bytes: &'a [u8],
    big: bool,
    /// The dimensions of the outermost header.
    dimensions: Dimensions,
    extra: Vec<Extra>,
}

impl Reader<'_> {
    /// One geometry with its header; `only` is what the container around it allows.
    fn geometry(&mut self, only: Option<Kind>, depth: usize) -> Result<(i32, Shape)> {
        budget::tick();
        if depth == 0 {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                format!("geometries may be nested at most {GEOMETRY_DEPTH_MAX} deep"),
            ));
        }
        self.big = match self.take::<1>()?[0] {
            0 => true,
            1 => false,
            order => return Err(bad(format_args!("byte order {order}"))),
        };
        let big = self.big;
        let code = self.u32()?;
        let srid = if code & FLAG_SRID == 0 {
            0
        } else {
            self.u32()? as i32
        };
        let (kind, dimensions) = kind(code)?;
        if depth == GEOMETRY_DEPTH_MAX {
            self.dimensions = dimensions;
        } else if dimensions != self.dimensions {
            return Err(bad("a part has other dimensions than its collection"));
        }
        if only.is_some_and(|only| only != kind) {
            return Err(bad(format_args!("a {kind} among parts of another kind")));
        }
        let mut parts = |only| -> Result<Vec<Shape>> {
            let mut parts = self.list(PART_BYTES_MIN)?;
            for _ in 0..parts.0 {
                parts.1.push(self.geometry(only, depth - 1)?.1);
                self.big = big;
            }
            Ok(parts.1)
        };
        let shape = match kind {
            Kind::Point => Shape::Point(self.point()?),
            Kind::LineString => Shape::LineString(LineString::new(self.line()?)),
            Kind::Polygon => Shape::Polygon(self.polygon()?),
            Kind::MultiPoint => Shape::MultiPoint(MultiPoint::new(
                parts(Some(Kind::Point))?
                    .into_iter()
                    .filter_map(|p| Point::try_from(p).ok())
                    .collect(),
            )),
            Kind::MultiLineString => Shape::MultiLineString(MultiLineString::new(
                parts(Some(Kind::LineString))?
                    .into_iter()
                    .filter_map(|p| LineString::try_from(p).ok())
                    .collect(),
            )),
            Kind::MultiPolygon => Shape::MultiPolygon(MultiPolygon::new(
                parts(Some(Kind::Polygon))?
                    .into_iter()
                    .filter_map(|p| Polygon::try_from(p).ok())
                    .collect(),
            )),
            Kind::GeometryCollection => Shape::GeometryCollection(parts(None)?.into()),
        };
        Ok((checked_srid(i64::from(srid))?, shape))
    }

    fn point(&mut self) -> Result<Point> {
        let (x, y) = (self.f64()?, self.f64()?);
        self.read_extra()?;
        if x.is_nan() && y.is_nan() {
            self.extra.pop();
            return Ok(empty_point());
        }
        finite(x, y).map(Point)
    }

    fn coords(&mut self) -> Result<Vec<Coord>> {
        let (count, mut coords) = self.list(16)?;
        for _ in 0..count {
            let (x, y) = (self.f64()?, self.f64()?);
            coords.push(finite(x, y)?);
            self.read_extra()?;
        }
        Ok(coords)
    }

    /// Reads Z and M of a vertex, if the geometry has either.
    fn read_extra(&mut self) -> Result<()> {
        let Dimensions { has_z, has_m } = self.dimensions;
        if has_z || has_m {
            let z = if has_z { self.f64()? } else { 0.0 };
            let m = if has_m { self.f64()? } else { 0.0 };
            self.extra.push([z, m]);
        }
        Ok(())
    }

    fn line(&mut self) -> Result<Vec<Coord>> {
        let coords = self.coords()?;
        check_line(coords.len()).map_err(bad)?;
        Ok(coords)
    }

    fn polygon(&mut self) -> Result<Polygon> {
        let (count, mut rings) = self.list(4)?;
        for _ in 0..count {
            let ring = self.coords()?;
            check_ring(&ring).map_err(bad)?;
            rings.push(LineString::new(ring));
        }
        Ok(super::polygon(rings))
    }

    /// A count and room for as many items, at most what is left of the bytes.
    fn list<T>(&mut self, item_bytes: usize) -> Result<(usize, Vec<T>)> {
        let count = self.u32()? as usize;
        if count > self.bytes.len() / item_bytes {
            return Err(bad("unexpected end of data"));
        }
        // A part may be much larger in memory than in the bytes, so grow as they are read.
        Ok((count, Vec::with_capacity(count.min(1024))))
    }

    fn u32(&mut self) -> Result<u32> {
        let bytes = self.take()?;
        Ok(if self.big {
            u32::from_be_bytes(bytes)
        } else {
            u32::from_le_bytes(bytes)
        })
    }

    fn f64(&mut self) -> Result<f64> {
        let bytes = self.take()?;
        Ok(if self.big {
            f64::from_be_bytes(bytes)
        } else {
            f64::from_le_bytes(bytes)
        })
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N]> {
        let (taken, rest) = self
            .bytes
            .split_first_chunk()
            .ok_or_else(|| bad("unexpected end of data"))?;
        self.bytes = rest;
        Ok(*taken)
    }
}

fn finite(x: f64, y: f64) -> Result<Coord> {
    if x.is_finite() && y.is_finite() {
        return Ok(Coord { x, y });
    }
    Err(bad("a coordinate is not finite"))
}

/// The kind of a WKB header, which says extra dimensions by flags or by thousands.
fn kind(code: u32) -> Result<(Kind, Dimensions)> {
    let (thousands, plain) = ((code & !FLAGS) / 1000, (code & !FLAGS) % 1000);
    let dimensions = Dimensions {
        has_z: code & FLAG_Z != 0 || thousands & 1 != 0,
        has_m: code & FLAG_M != 0 || thousands & 2 != 0,
    };
    match Kind::from_code(plain) {
        Some(kind) if thousands < 4 => Ok((kind, dimensions)),
        None if thousands < 4 && matches!(plain, 8..=17) => {
            Err(Failure::unsupported("a curve, surface or triangle"))
        }
        _ => Err(bad(format_args!("kind {code}"))),
    }
}

/// Returns the coordinates of a point in stored EWKB. `None` for an empty point and for other kinds of geometry.
pub fn point_of(ewkb: &[u8]) -> Option<(f64, f64)> {
    let (code, _, body) = stored_header(ewkb)?;
    if code != Kind::Point.code() {
        return None;
    }
    let (x, rest) = stored_f64(body)?;
    let (y, _) = stored_f64(rest)?;
    (!x.is_nan()).then_some((x, y))
}

/// Returns the kind and the SRID of stored EWKB, or `None` if the bytes are not a geometry.
pub fn kind_of(ewkb: &[u8]) -> Option<(Kind, i32)> {
    let (code, _) = stored_u32(ewkb.strip_prefix(&[1])?)?;
    let kind = Kind::from_code(code & !FLAGS)?;
    if code & FLAG_SRID == 0 {
        return Some((kind, 0));
    }
    let (srid, _) = stored_u32(ewkb.get(5..)?)?;
    Some((kind, i32::try_from(srid).ok()?))
}

/// Returns the bounding box `[min x, min y, max x, max y]` of a geometry in stored EWKB. `None` if the geometry is empty.
pub fn bbox(ewkb: &[u8]) -> Option<[f64; 4]> {
    let mut bounds = [
        f64::INFINITY,
        f64::INFINITY,
        f64::NEG_INFINITY,
        f64::NEG_INFINITY,
    ];
    extend_bbox(ewkb, GEOMETRY_DEPTH_MAX, &mut bounds)?;
    (bounds[0] <= bounds[2]).then_some(bounds)
}

/// Extends the bounds by the geometry at the start of the bytes; gives the bytes behind it.
fn extend_bbox<'a>(bytes: &'a [u8], depth: usize, bounds: &mut [f64; 4]) -> Option<&'a [u8]> {
    let (code, width, mut rest) = stored_header(bytes)?;
    match Kind::from_code(code)? {
        Kind::Point => extend_coord(rest, width, bounds),
        Kind::LineString => extend_coords(rest, width, bounds),
        Kind::Polygon => {
            let count;
            (count, rest) = stored_u32(rest)?;
            for _ in 0..count {
                rest = extend_coords(rest, width, bounds)?;
            }
            Some(rest)
        }
        Kind::MultiPoint
        | Kind::MultiLineString
        | Kind::MultiPolygon
        | Kind::GeometryCollection => {
            let deeper = depth.checked_sub(1)?;
            let count;
            (count, rest) = stored_u32(rest)?;
            for _ in 0..count {
                rest = extend_bbox(rest, deeper, bounds)?;
            }
            Some(rest)
        }
    }
}

fn extend_coords<'a>(bytes: &'a [u8], width: usize, bounds: &mut [f64; 4]) -> Option<&'a [u8]> {
    let (count, mut rest) = stored_u32(bytes)?;
    for _ in 0..count {
        rest = extend_coord(rest, width, bounds)?;
    }
    Some(rest)
}

fn extend_coord<'a>(bytes: &'a [u8], width: usize, b: &mut [f64; 4]) -> Option<&'a [u8]> {
    let (x, rest) = stored_f64(bytes)?;
    let (y, _) = stored_f64(rest)?;
    // min and max pass over the NaN of an empty point.
    *b = [b[0].min(x), b[1].min(y), b[2].max(x), b[3].max(y)];
    bytes.get(width..)
}

/// Returns the kind's code, the bytes of one vertex, and the bytes behind the header.
fn stored_header(bytes: &[u8]) -> Option<(u32, usize, &[u8])> {
    let (code, rest) = stored_u32(bytes.strip_prefix(&[1])?)?;
    let width = 16 + 8 * (code & (FLAG_Z | FLAG_M)).count_ones() as usize;
    let srid_bytes = if code & FLAG_SRID == 0 { 0 } else { 4 };
    Some((code & !FLAGS, width, rest.get(srid_bytes..)?))
}

fn stored_u32(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (taken, rest) = bytes.split_first_chunk()?;
    Some((u32::from_le_bytes(*taken), rest))
}

fn stored_f64(bytes: &[u8]) -> Option<(f64, &[u8])> {
    let (taken, rest) = bytes.split_first_chunk()?;
    Some((f64::from_le_bytes(*taken), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHAPES: &[&str] = &[
        "POINT(13.4 52.5)",
        "LINESTRING(0 0,1 2,-3 4)",
        "POLYGON((0 0,4 0,4 4,0 4,0 0),(1 1,2 1,2 2,1 1))",
        "MULTIPOINT(1 2,EMPTY,3 4)",
        "MULTILINESTRING((0 0,1 1),(5 5,6 7))",
        "MULTIPOLYGON(((0 0,1 0,1 1,0 0)),((5 5,6 5,6 6,5 5)))",
        "GEOMETRYCOLLECTION(POINT(1 2),GEOMETRYCOLLECTION(LINESTRING(0 0,9 -9)),POINT EMPTY)",
        "POLYGON EMPTY",
        "LINESTRING EMPTY",
        "GEOMETRYCOLLECTION EMPTY",
        "MULTILINESTRINGM((0 0 1,1 1 2),EMPTY)",
        "GEOMETRYCOLLECTION(POINT EMPTY,LINESTRING(0 0 1 2,3 4 5 6))",
    ];

    fn bytes(text: &str) -> Vec<u8> {
        Geometry::from_text(text).unwrap().to_ewkb()
    }

    #[test]
    fn every_kind_round_trips() {
        for text in SHAPES {
            for srid in ["", "SRID=3857;"] {
                let text = format!("{srid}{text}");
                let stored = bytes(&text);
                let again = decode(&stored).unwrap();
                assert_eq!(again.to_ewkb(), stored, "{text}");
                assert_eq!(super::super::wkt::format_ewkt(&again), text);
            }
        }
    }

    #[test]
    fn quick_readers_agree_with_the_shape() {
        assert_eq!(
            point_of(&bytes("SRID=4326;POINT(13.4 52.5)")),
            Some((13.4, 52.5))
        );
        assert_eq!(point_of(&bytes("POINT EMPTY")), None);
        assert_eq!(point_of(&bytes("LINESTRING(0 0,1 1)")), None);
        for (text, want) in [
            (SHAPES[0], Some([13.4, 52.5, 13.4, 52.5])),
            (SHAPES[1], Some([-3., 0., 1., 4.])),
            (SHAPES[2], Some([0., 0., 4., 4.])),
            (SHAPES[3], Some([1., 2., 3., 4.])),
            (SHAPES[6], Some([0., -9., 9., 2.])),
            (SHAPES[7], None),
            ("POINT EMPTY", None),
        ] {
            assert_eq!(bbox(&bytes(text)), want, "{text}");
            assert_eq!(bbox(&bytes(&format!("SRID=4326;{text}"))), want, "{text}");
        }
    }

    #[test]
    fn damaged_bytes_are_refused() {
        for text in SHAPES {
            let whole = bytes(text);
            for end in 0..whole.len() {
                assert!(decode(&whole[..end]).is_err());
                assert_eq!(point_of(&whole[..end]), None);
                let _ = bbox(&whole[..end]);
            }
            let mut longer = whole.clone();
            longer.push(0);
            assert!(decode(&longer).is_err());
            for at in 0..whole.len() {
                for bit in 0..8 {
                    let mut flipped = whole.clone();
                    flipped[at] ^= 1 << bit;
                    if let Ok(g) = decode(&flipped) {
                        let _ = g.to_ewkb();
                    }
                    let _ = (bbox(&flipped), point_of(&flipped));
                }
            }
        }
        // A count of four thousand million points in thirteen bytes.
        let huge = [1, 2, 0, 0, 0, 255, 255, 255, 255, 0, 0, 0, 0];
        assert_eq!(
            decode(&huge).unwrap_err().code(),
            SqlState::InvalidBinaryRepresentation
        );
    }

    #[test]
    fn depth_and_curves_are_refused() {
        let nested = |n: usize| {
            let mut b = [1u8, 7, 0, 0, 0, 1, 0, 0, 0].repeat(n);
            b.extend([1, 7, 0, 0, 0, 0, 0, 0, 0]);
            b
        };
        assert!(decode(&nested(GEOMETRY_DEPTH_MAX - 1)).is_ok());
        let f = decode(&nested(100_000)).unwrap_err();
        assert_eq!(f.code(), SqlState::StatementTooComplex);
        assert_eq!(bbox(&nested(100_000)), None);
        for code in [0x8000_0008u32, 1009, 8] {
            let mut b = vec![1];
            b.extend(code.to_le_bytes());
            b.extend([0; 24]);
            assert_eq!(
                decode(&b).unwrap_err().code(),
                SqlState::FeatureNotSupported
            );
        }
        assert_eq!(
            from_hex("01010").unwrap_err().code(),
            SqlState::InvalidTextRepresentation
        );
        assert_eq!(
            from_hex("0101é0").unwrap_err().code(),
            SqlState::InvalidTextRepresentation
        );
        assert_eq!(
            from_hex("0109").unwrap_err().code(),
            SqlState::InvalidTextRepresentation
        );
    }

    #[test]
    fn headers_tell_kind_and_system() {
        for text in SHAPES {
            let geometry = Geometry::from_text(text).unwrap();
            let (kind, plain) = (geometry.kind(), geometry.to_ewkb());
            assert_eq!(kind_of(&plain), Some((kind, 0)));
            let on_globe = geometry.with_srid(4326).unwrap().to_ewkb();
            assert_eq!(kind_of(&on_globe), Some((kind, 4326)));
            assert_eq!(kind_of(&on_globe[..8]), None);
        }
        assert_eq!(kind_of(&[]), None);
    }
}
