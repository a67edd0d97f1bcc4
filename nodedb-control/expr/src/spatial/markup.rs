//! Geometries as GML, KML, SVG paths and encoded polylines, written as PostGIS writes them.

use nodedb_types::geo::{Dimensions, Geometry, Kind, SRID_WGS84, number};
use nodedb_types::{Failure, Result, budget};

use super::invalid;
use super::tree::{Path, Tree, Vertex};

// The bits of the options of `ST_AsGML`.
const LONG_CRS: i32 = 1;
const WITHOUT_DIMENSION: i32 = 2;
const SHORT_LINES: i32 = 4;
const LATITUDE_FIRST: i32 = 16;
const ONLY_BOX: i32 = 32;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Dialect {
    Gml2,
    Gml3,
    Kml,
}

/// How a geometry is written as XML.
pub(crate) struct Xml<'a> {
    pub dialect: Dialect,
    pub decimals: usize,
    /// The options of `ST_AsGML`.
    pub options: i32,
    /// The namespace prefix of all elements, without its colon.
    pub prefix: &'a str,
    /// The `gml:id` of the outermost element in GML 3, unless it is empty.
    pub id: &'a str,
}

struct Writer<'a> {
    format: &'a Xml<'a>,
    has_z: bool,
    out: String,
}

impl Xml<'_> {
    /// Returns the XML of a geometry, or `None` if the geometry is empty.
    pub(crate) fn write(&self, geometry: &Geometry) -> Result<Option<String>> {
        if self.has(ONLY_BOX) {
            return Err(Failure::unsupported("the option 32 of ST_AsGML"));
        }
        if geometry.is_empty() {
            return Ok(None);
        }
        if self.dialect == Dialect::Kml && geometry.kind() == Kind::GeometryCollection {
            return Err(invalid("a geometry collection cannot be written as KML"));
        }
        let mut attributes = match geometry.srid() {
            srid if srid == 0 || self.dialect == Dialect::Kml => String::new(),
            srid if self.has(LONG_CRS) => format!(" srsName=\"urn:ogc:def:crs:EPSG::{srid}\""),
            srid => format!(" srsName=\"EPSG:{srid}\""),
        };
        if self.dialect == Dialect::Gml3 && !self.id.is_empty() {
            attributes.extend([" ", self.prefix, self.colon(), "id=\"", self.id, "\""]);
        }
        let mut writer = Writer {
            format: self,
            has_z: geometry.dimensions().has_z,
            out: String::new(),
        };
        writer.shape(&Tree::of(geometry), &attributes);
        Ok(Some(writer.out))
    }

    fn has(&self, option: i32) -> bool {
        self.options & option != 0
    }

    fn colon(&self) -> &'static str {
        if self.prefix.is_empty() { "" } else { ":" }
    }
}

impl Writer<'_> {
    /// Writes nested elements around `content`. The outermost has the attributes.
    fn within(&mut self, names: &[&str], attributes: &str, content: impl FnOnce(&mut Self)) {
        let (prefix, colon) = (self.format.prefix, self.format.colon());
        budget::reserve(2 * names.len() * prefix.len());
        for (at, name) in names.iter().enumerate() {
            self.out.extend([
                "<",
                prefix,
                colon,
                name,
                if at == 0 { attributes } else { "" },
                ">",
            ]);
        }
        content(self);
        for name in names.iter().rev() {
            self.out.extend(["</", prefix, colon, name, ">"]);
        }
    }

    fn shape(&mut self, tree: &Tree, attributes: &str) {
        let (dialect, is_new) = (self.format.dialect, self.format.dialect == Dialect::Gml3);
        let (names, member): (&[&str], &[&str]) = match tree.kind {
            Kind::LineString if is_new && !self.format.has(SHORT_LINES) => {
                (&["Curve", "segments", "LineStringSegment"], &[])
            }
            Kind::Point => (&["Point"], &[]),
            Kind::LineString => (&["LineString"], &[]),
            Kind::Polygon => (&["Polygon"], &[]),
            _ if dialect == Dialect::Kml => (&["MultiGeometry"], &[]),
            Kind::MultiPoint => (&["MultiPoint"], &["pointMember"]),
            Kind::MultiLineString if is_new => (&["MultiCurve"], &["curveMember"]),
            Kind::MultiLineString => (&["MultiLineString"], &["lineStringMember"]),
            Kind::MultiPolygon if is_new => (&["MultiSurface"], &["surfaceMember"]),
            Kind::MultiPolygon => (&["MultiPolygon"], &["polygonMember"]),
            Kind::GeometryCollection => (&["MultiGeometry"], &["geometryMember"]),
        };
        self.within(names, attributes, |w| {
            for (at, path) in tree.paths.iter().enumerate() {
                let ring: &[&str] = match (at, is_new) {
                    _ if tree.kind != Kind::Polygon => &[],
                    (0, true) => &["exterior", "LinearRing"],
                    (_, true) => &["interior", "LinearRing"],
                    (0, false) => &["outerBoundaryIs", "LinearRing"],
                    (_, false) => &["innerBoundaryIs", "LinearRing"],
                };
                w.within(ring, "", |w| w.path(path));
            }
            for one in tree.members.iter().filter(|one| !one.is_empty()) {
                w.within(member, "", |w| w.shape(one, ""));
            }
        });
    }

    fn path(&mut self, path: &[Vertex]) {
        let (format, is_new) = (self.format, self.format.dialect == Dialect::Gml3);
        let (name, separator) = match (is_new, path.len()) {
            (false, _) => ("coordinates", ','),
            (true, 1) => ("pos", ' '),
            (true, _) => ("posList", ' '),
        };
        let attribute = if !is_new || format.has(WITHOUT_DIMENSION) {
            ""
        } else if self.has_z {
            " srsDimension=\"3\""
        } else {
            " srsDimension=\"2\""
        };
        self.within(&[name], attribute, |w| {
            for (at, v) in path.iter().enumerate() {
                budget::spend(16);
                let swaps = is_new && format.has(LATITUDE_FIRST);
                let all = if swaps {
                    [v.y, v.x, v.z]
                } else {
                    [v.x, v.y, v.z]
                };
                w.out.extend((at > 0).then_some(' '));
                for (axis, c) in all[..2 + usize::from(w.has_z)].iter().enumerate() {
                    w.out.extend((axis > 0).then_some(separator));
                    number::push(*c, format.decimals, &mut w.out);
                }
            }
        });
    }
}

/// `ST_AsSVG`: the path data of lines and polygons, and the attributes of points. The y axis points down.
pub(crate) fn svg(tree: &Tree, is_relative: bool, decimals: usize) -> String {
    let text = |c: f64| {
        budget::spend(8);
        let mut out = String::new();
        number::push(c, decimals, &mut out);
        out
    };
    // Relative steps are taken between rounded positions, so that errors do not add up.
    let scale = 10f64.powi(decimals.min(15) as i32);
    let rounded = |c: f64| {
        if decimals < 15 {
            (c * scale).round() / scale
        } else {
            c
        }
    };
    let path = |path: &Path| {
        let (is_ring, first) = (tree.kind == Kind::Polygon, path[0]);
        if tree.kind == Kind::Point {
            let name = if is_relative { "" } else { "c" };
            return format!(
                "{name}x=\"{}\" {name}y=\"{}\"",
                text(first.x),
                text(-first.y)
            );
        }
        let command = if is_relative { "l" } else { "L" };
        let mut out = format!("M {} {} {command}", text(first.x), text(-first.y));
        for pair in path[..path.len() - usize::from(is_ring)].windows(2) {
            let [x, y] = if is_relative {
                [
                    rounded(pair[1].x) - rounded(pair[0].x),
                    rounded(pair[1].y) - rounded(pair[0].y),
                ]
            } else {
                [pair[1].x, pair[1].y]
            };
            out.extend([" ", &text(x), " ", &text(-y)]);
        }
        out.extend(is_ring.then_some(if is_relative { " z" } else { " Z" }));
        out
    };
    let members = tree.members.iter().filter(|one| !one.is_empty());
    let members = members.map(|one| svg(one, is_relative, decimals));
    let all: Vec<String> = tree.paths.iter().map(path).chain(members).collect();
    all.join(match tree.kind {
        Kind::MultiPoint => ",",
        Kind::GeometryCollection => ";",
        _ => " ",
    })
}

fn polyline_scale(digits: i32) -> f64 {
    10f64.powi(if digits < 0 { 5 } else { digits })
}

/// `ST_AsEncodedPolyline`: Google's text form of a line or a multipoint in WGS 84.
pub(crate) fn polyline(geometry: &Geometry, digits: i32) -> Result<String> {
    if geometry.srid() != SRID_WGS84
        || !matches!(geometry.kind(), Kind::LineString | Kind::MultiPoint)
    {
        return Err(invalid(
            "a polyline is made of a line or a multipoint in SRID 4326",
        ));
    }
    let (mut out, mut previous) = (String::new(), [0i32; 2]);
    for vertex in Tree::of(geometry).vertices() {
        for (c, before) in [vertex.y, vertex.x].into_iter().zip(&mut previous) {
            let own = (c * polyline_scale(digits)).round() as i32;
            let mut bits = zigzag(own.wrapping_sub(std::mem::replace(before, own)));
            while bits >= 32 {
                out.push(char::from((bits & 31) as u8 + 32 + 63));
                bits >>= 5;
            }
            out.push(char::from(bits as u8 + 63));
        }
    }
    Ok(out)
}

/// Maps 0, -1, 1, -2, … to 0, 1, 2, 3, ….
pub(super) fn zigzag(n: i32) -> u32 {
    (n << 1 ^ n >> 31) as u32
}

/// `ST_LineFromEncodedPolyline`: the inverse of [`polyline`].
pub(crate) fn from_polyline(text: &str, digits: i32) -> Result<Geometry> {
    let malformed = || invalid("invalid encoded polyline");
    let (mut steps, mut bits, mut shift) = (Vec::new(), 0u32, 0);
    for byte in budget::ticking(text.bytes()) {
        let chunk = byte
            .checked_sub(63)
            .filter(|chunk| *chunk < 64 && shift < 32);
        let chunk = u32::from(chunk.ok_or_else(malformed)?);
        (bits, shift) = (bits | (chunk & 31) << shift, shift + 5);
        if chunk < 32 {
            steps.push((bits >> 1) as i32 ^ -((bits & 1) as i32));
            (bits, shift) = (0, 0);
        }
    }
    let (pairs, []) = steps.as_chunks::<2>() else {
        return Err(malformed());
    };
    let (mut x, mut y, scale) = (0.0, 0.0, polyline_scale(digits));
    let path = pairs.iter().map(|[north, east]| {
        (x, y) = (x + f64::from(*east), y + f64::from(*north));
        Vertex::flat((x / scale, y / scale).into())
    });
    let mut path: Vec<Vertex> = path.collect();
    if path.iter().any(|vertex| *vertex != path[0]) {
        path.dedup();
    }
    Tree::line(path).geometry(SRID_WGS84, Dimensions::XY)
}
