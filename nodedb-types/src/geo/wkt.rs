//! Well-known text, and EWKT with its leading `SRID=n;`.
//!
//! The parser is a plain recursive descent over the bytes; only collections nest, to a fixed
//! depth. Output is PostGIS's: upper-case kinds, no blanks but between coordinates, numbers of at
//! most fifteen decimals.

use ::geo::{
    Coord, GeometryCollection, LineString, MultiLineString, MultiPoint, MultiPolygon, Point,
    Polygon,
};

use super::{
    Dimensions, Extra, Geometry, Kind, Shape, check_line, check_ring, checked_srid, empty_point,
    number,
};
use crate::budget;
use crate::failure::{Failure, Result};
use crate::limits::GEOMETRY_DEPTH_MAX;
use crate::sqlstate::SqlState;

/// Decimals that PostGIS writes unless told otherwise.
pub const DECIMALS: usize = 15;
/// How much of the text before an error its hint repeats, bytes.
const HINT_BYTES: usize = 40;

/// Parses a geometry from well-known text (WKT or EWKT), such as `POINT(1 2)`. Fails with 22P02 for malformed text, and
/// with 0A000 for curves.
pub fn parse(text: &str) -> Result<Geometry> {
    let mut parser = Parser::new(text);
    let srid = parser.srid()?;
    let shape = parser.geometry(GEOMETRY_DEPTH_MAX)?;
    if parser.peek().is_some() {
        parser.at += 1;
        return Err(parser.bad("parse error - invalid geometry"));
    }
    Geometry::new(srid, shape).with_extra(parser.dimensions.unwrap_or_default(), parser.extra)
}

/// Parses the prefix `SRID=n;` of EWKT.
pub(super) fn parse_srid(text: &str) -> Result<i32> {
    let mut parser = Parser::new(text);
    let srid = parser.srid()?;
    match parser.peek() {
        Some(_) => Err(parser.bad("parse error - invalid geometry")),
        None => Ok(srid),
    }
}

/// Whether a name in upper case is that of a curve, a surface or a triangle, which only PostGIS has.
pub fn is_unsupported_kind(word: &str) -> bool {
    const FOREIGN: [&str; 8] = [
        "CIRCULARSTRING",
        "COMPOUNDCURVE",
        "CURVEPOLYGON",
        "MULTICURVE",
        "MULTISURFACE",
        "POLYHEDRALSURFACE",
        "TIN",
        "TRIANGLE",
    ];
    FOREIGN.iter().any(|name| word.starts_with(name))
}

struct Parser<'a> {
    text: &'a str,
    at: usize,
    /// Known after the first vertex, or the first `Z`, `M` or `ZM`.
    dimensions: Option<Dimensions>,
    extra: Vec<Extra>,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Parser<'a> {
        Parser {
            text,
            at: 0,
            dimensions: None,
            extra: Vec::new(),
        }
    }

    /// Fails unless all parts so far have these dimensions.
    fn require(&mut self, dimensions: Dimensions) -> Result<()> {
        if *self.dimensions.get_or_insert(dimensions) == dimensions {
            Ok(())
        } else {
            Err(self.bad("can not mix dimensionality in a geometry"))
        }
    }

    /// A failure that points at what was read so far, as PostGIS's hints do.
    fn bad(&self, message: &str) -> Failure {
        let end = (self.at.min(self.text.len())..=self.text.len())
            .find(|&i| self.text.is_char_boundary(i))
            .unwrap_or(self.text.len());
        let start = (end.saturating_sub(HINT_BYTES)..=end)
            .find(|&i| self.text.is_char_boundary(i))
            .unwrap_or(end);
        let dots = if start > 0 { "..." } else { "" };
        let read = &self.text[start..end];
        Failure::new(SqlState::InvalidTextRepresentation, message).with_hint(format!(
            "\"{dots}{read}\" <-- parse error at position {end} within geometry"
        ))
    }

    /// The next byte that is no blank, which is not consumed.
    fn peek(&mut self) -> Option<u8> {
        let bytes = self.text.as_bytes();
        while bytes.get(self.at).is_some_and(u8::is_ascii_whitespace) {
            self.at += 1;
        }
        bytes.get(self.at).copied()
    }

    fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        self.at += usize::from(found);
        found
    }

    fn expect(&mut self, byte: u8) -> Result<()> {
        if self.eat(byte) {
            return Ok(());
        }
        self.at = (self.at + 1).min(self.text.len());
        Err(self.bad("parse error - invalid geometry"))
    }

    /// The run of bytes that satisfy `f`, after blanks.
    fn run(&mut self, f: impl Fn(u8) -> bool) -> &'a str {
        self.peek();
        let start = self.at;
        while self.text.as_bytes().get(self.at).is_some_and(|b| f(*b)) {
            self.at += 1;
        }
        &self.text[start..self.at]
    }

    fn word(&mut self) -> &'a str {
        self.run(|b| b.is_ascii_alphabetic())
    }

    /// Consumes the word if it is next.
    fn eat_word(&mut self, word: &str) -> bool {
        let before = self.at;
        let found = self.word().eq_ignore_ascii_case(word);
        if !found {
            self.at = before;
        }
        found
    }

    fn srid(&mut self) -> Result<i32> {
        if !self.eat_word("SRID") {
            return Ok(0);
        }
        self.expect(b'=')?;
        let digits = self.run(|b| b.is_ascii_digit() || b == b'-');
        let srid: i64 = digits
            .parse()
            .map_err(|_| self.bad("parse error - invalid geometry"))?;
        self.expect(b';')?;
        checked_srid(srid)
    }

    fn geometry(&mut self, depth: usize) -> Result<Shape> {
        budget::tick();
        if depth == 0 {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                format!("geometries may be nested at most {GEOMETRY_DEPTH_MAX} deep"),
            ));
        }
        let kind = self.kind()?;
        if self.eat_word("EMPTY") {
            return Ok(empty(kind));
        }
        self.expect(b'(')?;
        let shape = match kind {
            Kind::Point => {
                let c = self.coord()?;
                self.expect(b')')?;
                Shape::Point(Point(c))
            }
            Kind::LineString => Shape::LineString(self.line()?),
            Kind::Polygon => Shape::Polygon(self.polygon()?),
            Kind::MultiPoint => Shape::MultiPoint(MultiPoint::new(self.list(Self::part_point)?)),
            Kind::MultiLineString => {
                let empty = || LineString::new(Vec::new());
                let part = |p: &mut Self| p.part(empty, Self::line);
                Shape::MultiLineString(MultiLineString::new(self.list(part)?))
            }
            Kind::MultiPolygon => {
                let empty = || super::polygon(Vec::new());
                let part = |p: &mut Self| p.part(empty, Self::polygon);
                Shape::MultiPolygon(MultiPolygon::new(self.list(part)?))
            }
            Kind::GeometryCollection => {
                let part = |p: &mut Self| p.geometry(depth - 1);
                Shape::GeometryCollection(GeometryCollection::from(self.list(part)?))
            }
        };
        Ok(shape)
    }

    /// The word that names a kind; a `Z`, `M` or `ZM` may follow, with or without a blank.
    fn kind(&mut self) -> Result<Kind> {
        let word = self.word().to_ascii_uppercase();
        if is_unsupported_kind(&word) {
            return Err(Failure::unsupported(format_args!(
                "a geometry of type {word}"
            )));
        }
        let (name, attached) = Dimensions::split(&word);
        let kind =
            Kind::from_name(name).ok_or_else(|| self.bad("parse error - invalid geometry"))?;
        let marked = [Dimensions::XYZ, Dimensions::XYM, Dimensions::XYZM];
        let dimensions = match attached {
            Dimensions::XY => marked.into_iter().find(|one| self.eat_word(one.suffix())),
            attached => Some(attached),
        };
        if let Some(dimensions) = dimensions {
            self.require(dimensions)?;
        }
        Ok(kind)
    }

    /// Items separated by commas up to the closing parenthesis.
    fn list<T>(&mut self, mut item: impl FnMut(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.eat(b',') {
            items.push(item(self)?);
        }
        self.expect(b')')?;
        Ok(items)
    }

    /// A part of a multi-geometry: `EMPTY` or a parenthesis.
    fn part<T>(&mut self, empty: fn() -> T, read: fn(&mut Self) -> Result<T>) -> Result<T> {
        if self.eat_word("EMPTY") {
            return Ok(empty());
        }
        self.expect(b'(')?;
        read(self)
    }

    /// A point of a `MULTIPOINT`: `EMPTY`, `1 2` or `(1 2)`.
    fn part_point(&mut self) -> Result<Point> {
        if self.eat_word("EMPTY") {
            return Ok(empty_point());
        }
        let inner = self.eat(b'(');
        let point = Point(self.coord()?);
        if inner {
            self.expect(b')')?;
        }
        Ok(point)
    }

    fn line(&mut self) -> Result<LineString> {
        let coords = self.list(Self::coord)?;
        check_line(coords.len()).map_err(|message| self.bad(message))?;
        Ok(LineString::new(coords))
    }

    fn polygon(&mut self) -> Result<Polygon> {
        let rings = self.list(|p| {
            p.expect(b'(')?;
            let ring = p.list(Self::coord)?;
            check_ring(&ring).map_err(|message| p.bad(message))?;
            Ok(LineString::new(ring))
        })?;
        Ok(super::polygon(rings))
    }

    fn coord(&mut self) -> Result<Coord> {
        budget::tick();
        let (x, y) = (self.number()?, self.number()?);
        let (z, m) = (self.optional_number()?, self.optional_number()?);
        let (dimensions, extra) = match (z, m) {
            (Some(z), Some(m)) => (Dimensions::XYZM, Some([z, m])),
            (Some(m), None) if self.dimensions == Some(Dimensions::XYM) => {
                (Dimensions::XYM, Some([0.0, m]))
            }
            (Some(z), None) => (Dimensions::XYZ, Some([z, 0.0])),
            (None, _) => (Dimensions::XY, None),
        };
        self.require(dimensions)?;
        self.extra.extend(extra);
        Ok(Coord { x, y })
    }

    /// A third or fourth coordinate, which may be `NaN`.
    fn optional_number(&mut self) -> Result<Option<f64>> {
        match self.peek() {
            Some(b'0'..=b'9' | b'-' | b'+' | b'.') => self.number().map(Some),
            Some(b'N' | b'n') if self.eat_word("NaN") => Ok(Some(f64::NAN)),
            _ => Ok(None),
        }
    }

    fn number(&mut self) -> Result<f64> {
        let digits =
            self.run(|b| b.is_ascii_digit() || matches!(b, b'-' | b'+' | b'.' | b'e' | b'E'));
        match digits.parse::<f64>() {
            Ok(x) if x.is_finite() => Ok(x),
            Ok(_) | Err(_) => {
                self.at = (self.at + usize::from(digits.is_empty())).min(self.text.len());
                Err(self.bad("parse error - invalid geometry"))
            }
        }
    }
}

pub(super) fn empty(kind: Kind) -> Shape {
    match kind {
        Kind::Point => Shape::Point(empty_point()),
        Kind::LineString => Shape::LineString(LineString::new(Vec::new())),
        Kind::Polygon => Shape::Polygon(super::polygon(Vec::new())),
        Kind::MultiPoint => Shape::MultiPoint(MultiPoint::new(Vec::new())),
        Kind::MultiLineString => Shape::MultiLineString(MultiLineString::new(Vec::new())),
        Kind::MultiPolygon => Shape::MultiPolygon(MultiPolygon::new(Vec::new())),
        Kind::GeometryCollection => Shape::GeometryCollection(GeometryCollection(Vec::new())),
    }
}

/// Formats a geometry as WKT with at most fifteen decimals (`ST_AsText`).
pub fn format(geometry: &Geometry) -> String {
    format_as(geometry, false, DECIMALS)
}

/// `ST_AsEWKT`: formats a geometry as EWKT, with the prefix `SRID=n;` if its reference system is known.
pub fn format_ewkt(geometry: &Geometry) -> String {
    format_as(geometry, true, DECIMALS)
}

/// Formats a geometry as ISO's WKT, or with `is_extended` as PostGIS's EWKT. EWKT has the SRID, marks only an M without a
/// Z, and writes the points of a multipoint without parentheses.
pub fn format_as(geometry: &Geometry, is_extended: bool, decimals: usize) -> String {
    let mut writer = Writer {
        out: match geometry.srid {
            srid @ 1.. if is_extended => format!("SRID={srid};"),
            _ => String::new(),
        },
        is_extended,
        decimals,
        dimensions: geometry.dimensions,
        extra: geometry.extra.iter(),
    };
    writer.shape(&geometry.shape);
    writer.out
}

const EMPTY: &str = "EMPTY";

struct Writer<'a> {
    out: String,
    is_extended: bool,
    decimals: usize,
    dimensions: Dimensions,
    /// Z and M of the vertices that are still to be written.
    extra: std::slice::Iter<'a, Extra>,
}

impl Writer<'_> {
    fn shape(&mut self, shape: &Shape) {
        self.out
            .push_str(&Kind::of(shape).name().to_ascii_uppercase());
        match (self.dimensions, self.is_extended) {
            (Dimensions::XYM, true) => self.out.push('M'),
            (Dimensions::XY, _) | (_, true) => {}
            (marked, false) => self.out.extend([" ", marked.suffix(), " "]),
        }
        let body = self.out.len();
        match shape {
            Shape::Point(p) => self.point(p),
            Shape::LineString(line) => self.coords(&line.0),
            Shape::Polygon(p) => self.polygon(p),
            Shape::MultiPoint(m) => self.list(m.0.iter(), |w, p| {
                if w.is_extended && !p.x().is_nan() {
                    w.coord(&p.0)
                } else {
                    w.point(p)
                }
            }),
            Shape::MultiLineString(m) => self.list(m.0.iter(), |w, line| w.coords(&line.0)),
            Shape::MultiPolygon(m) => self.list(m.0.iter(), Self::polygon),
            Shape::GeometryCollection(c) => self.list(c.0.iter(), Self::shape),
            Shape::Line(_) | Shape::Rect(_) | Shape::Triangle(_) => {
                unreachable!("no reader builds lines, rectangles or triangles")
            }
        }
        if self.out[body..] == *EMPTY && !self.out[..body].ends_with(' ') {
            self.out.insert(body, ' ');
        }
    }

    fn list<T>(&mut self, items: impl ExactSizeIterator<Item = T>, put: impl Fn(&mut Self, T)) {
        if items.len() == 0 {
            return self.out.push_str(EMPTY);
        }
        for (i, item) in items.enumerate() {
            self.out.push(if i == 0 { '(' } else { ',' });
            put(self, item);
        }
        self.out.push(')');
    }

    fn polygon(&mut self, polygon: &Polygon) {
        self.list(super::rings(polygon), Self::coords);
    }

    fn coords(&mut self, coords: &[Coord]) {
        self.list(coords.iter(), Self::coord);
    }

    fn point(&mut self, point: &Point) {
        if point.x().is_nan() {
            self.coords(&[])
        } else {
            self.coords(&[point.0])
        }
    }

    fn coord(&mut self, c: &Coord) {
        budget::spend(16);
        number::push(c.x, self.decimals, &mut self.out);
        let extra = self.extra.next().copied().unwrap_or_default();
        for next in [c.y].into_iter().chain(self.dimensions.present(extra)) {
            self.out.push(' ');
            number::push(next, self.decimals, &mut self.out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_leniently_and_written_canonically() {
        for (text, want) in [
            ("point(13.4 52.5)", "POINT(13.4 52.5)"),
            ("  POINT ( -1.50  +2e1 ) ", "POINT(-1.5 20)"),
            ("SRID=4326;POINT(1 2)", "SRID=4326;POINT(1 2)"),
            ("srid = 0; POINT EMPTY", "POINT EMPTY"),
            ("MULTIPOINT(1 2, 3 4)", "MULTIPOINT(1 2,3 4)"),
            ("MultiPoint((1 2), empty)", "MULTIPOINT(1 2,EMPTY)"),
            (
                "POINT(0.3333333333333333 1e-9)",
                "POINT(0.333333333333333 1e-9)",
            ),
            (
                "MULTIPOLYGON(EMPTY,((0 0,1 0,1 1,0 0)))",
                "MULTIPOLYGON(EMPTY,((0 0,1 0,1 1,0 0)))",
            ),
            (
                "GEOMETRYCOLLECTION(POINT EMPTY)",
                "GEOMETRYCOLLECTION(POINT EMPTY)",
            ),
            ("MULTILINESTRING EMPTY", "MULTILINESTRING EMPTY"),
        ] {
            assert_eq!(format_ewkt(&parse(text).unwrap()), want);
        }
    }

    #[test]
    fn what_is_not_wkt_is_refused_with_its_place() {
        for text in [
            "",
            "POINT",
            "POINT(",
            "POINT()",
            "POINT(1)",
            "POINT(1 2",
            "POINT(1 2))",
            "POINT(1,2)",
            "POINT(a b)",
            "POINT(1 2) x",
            "POINT(1e999 0)",
            "POINT(nan 0)",
            "POINTS(1 2)",
            "é",
            "POINT(1 é)",
            "LINESTRING(0 0)",
            "LINESTRING(0 0,)",
            "POLYGON((0 0,1 1,0 0))",
            "POLYGON((0 0,1 0,1 1,2 2))",
            "POLYGON(0 0,1 0,1 1,0 0)",
            "SRID=;POINT(1 2)",
            "SRID=4326 POINT(1 2)",
            "MULTIPOINT(,)",
            "GEOMETRYCOLLECTION(1 2)",
        ] {
            let f = parse(text).unwrap_err();
            assert_eq!(f.code(), SqlState::InvalidTextRepresentation, "{text}");
            assert!(
                f.hint().unwrap().contains("<-- parse error at position"),
                "{text}"
            );
        }
        let f = parse("POINT(1 x)").unwrap_err();
        assert_eq!(f.message(), "parse error - invalid geometry");
        assert_eq!(
            f.hint(),
            Some("\"POINT(1 x\" <-- parse error at position 9 within geometry")
        );
        let f = parse("POLYGON((0 0,1 0,1 1,2 2))").unwrap_err();
        assert_eq!(f.message(), "geometry contains non-closed rings");
    }

    #[test]
    fn what_is_not_supported_says_so() {
        for text in ["CIRCULARSTRING(0 0,1 1,2 0)", "TIN EMPTY"] {
            assert_eq!(
                parse(text).unwrap_err().code(),
                SqlState::FeatureNotSupported,
                "{text}"
            );
        }
        let deep = "GEOMETRYCOLLECTION(".repeat(100_000);
        assert_eq!(
            parse(&deep).unwrap_err().code(),
            SqlState::StatementTooComplex
        );
    }
}
