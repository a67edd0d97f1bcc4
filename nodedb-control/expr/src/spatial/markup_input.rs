//! Reads the geometries of GML 2 and 3 and of KML: points, lines, polygons and their collections.

use nodedb_types::geo::{Dimensions, Geometry, Kind, SRID_WGS84};
use nodedb_types::limits::GEOMETRY_DEPTH_MAX;
use nodedb_types::{Failure, Result, budget};

use super::invalid;
use super::reference_system::Definition;
use super::tree::{Path, Tree, Vertex};

/// An element of XML. Its name has no namespace prefix.
#[derive(Default)]
struct Element<'a> {
    name: &'a str,
    attributes: &'a str,
    /// The text before its first child.
    text: &'a str,
    children: Vec<Element<'a>>,
}

fn malformed() -> Failure {
    invalid("invalid GML or KML representation")
}

fn local(name: &str) -> &str {
    name.rsplit(':').next().unwrap_or(name)
}

fn parse(mut text: &str) -> Result<Element<'_>> {
    let mut open = vec![Element::default()];
    while let Some((before, rest)) = text.split_once('<') {
        budget::spend(16 + before.len() / 16);
        let end = if rest.starts_with("!--") { "-->" } else { ">" };
        let tag;
        (tag, text) = rest.split_once(end).ok_or_else(malformed)?;
        let current = open.last_mut().ok_or_else(malformed)?;
        if current.children.is_empty() && !before.trim().is_empty() {
            if !current.text.is_empty() {
                return Err(malformed());
            }
            current.text = before;
        }
        let closed = match tag.as_bytes().first() {
            Some(b'?' | b'!') => continue,
            Some(b'/') if local(tag[1..].trim()) != current.name => return Err(malformed()),
            Some(b'/') => true,
            _ => {
                let inner = tag.trim_end_matches('/');
                let (name, attributes) =
                    inner.split_once(char::is_whitespace).unwrap_or((inner, ""));
                open.push(Element {
                    name: local(name),
                    attributes,
                    ..Element::default()
                });
                tag.ends_with('/')
            }
        };
        if open.len() > GEOMETRY_DEPTH_MAX {
            return Err(malformed());
        }
        if closed {
            let done = open.pop().ok_or_else(malformed)?;
            open.last_mut().ok_or_else(malformed)?.children.push(done);
        }
    }
    match &mut open[..] {
        [root] if root.children.len() == 1 => Ok(root.children.remove(0)),
        _ => Err(malformed()),
    }
}

impl<'a> Element<'a> {
    fn attribute(&self, wanted: &str) -> Option<&'a str> {
        let mut rest = self.attributes;
        loop {
            budget::tick();
            let (name, after) = rest.split_once('=')?;
            let quote = after.trim_start().chars().next()?;
            let value;
            (value, rest) = after.trim_start().strip_prefix(quote)?.split_once(quote)?;
            if local(name.trim()) == wanted {
                return Some(value);
            }
        }
    }

    /// The children of those children whose name passes a test.
    fn inside(&self, is_wanted: impl Fn(&str) -> bool) -> impl Iterator<Item = &Element<'a>> {
        let own = self.children.iter().filter(move |own| is_wanted(own.name));
        own.flat_map(|own| &own.children)
    }
}

/// The state of reading one geometry.
struct Reader<'a> {
    /// The `srsName` of the outermost element.
    system: Option<&'a str>,
    /// Whether every vertex so far has a Z.
    has_z: bool,
}

impl Reader<'_> {
    fn vertex(&mut self, numbers: &[&str]) -> Result<Vertex> {
        budget::spend(16);
        let numbers = numbers.iter().map(|word| word.trim().parse::<f64>());
        let numbers: std::result::Result<Vec<f64>, _> = numbers.collect();
        match numbers.map_err(|_| malformed())?[..] {
            [x, y, z] => Ok(Vertex { x, y, z, m: 0.0 }),
            [x, y] => {
                self.has_z = false;
                Ok(Vertex::flat((x, y).into()))
            }
            _ => Err(malformed()),
        }
    }

    fn path(&mut self, element: &Element<'_>) -> Result<Path> {
        let mut path = Path::new();
        for child in &element.children {
            let words: Vec<&str> = budget::ticking(child.text.split_whitespace()).collect();
            match child.name {
                "coordinates" => {
                    let separators = [("cs", ","), ("ts", " "), ("decimal", ".")];
                    if (separators.iter())
                        .any(|(name, own)| child.attribute(name).is_some_and(|s| s != *own))
                    {
                        return Err(Failure::unsupported("GML with other separators"));
                    }
                    let joined = words.join(" ").replace(", ", ",").replace(" ,", ",");
                    for tuple in joined.split_whitespace() {
                        path.push(self.vertex(&tuple.split(',').collect::<Vec<_>>())?);
                    }
                }
                "pos" => path.push(self.vertex(&words)?),
                "posList" => {
                    let count = child.attribute("srsDimension");
                    let count = count.or_else(|| child.attribute("dimension"));
                    for numbers in words.chunks(if count == Some("3") { 3 } else { 2 }) {
                        path.push(self.vertex(numbers)?);
                    }
                }
                "coord" => {
                    let numbers: Vec<&str> = child.children.iter().map(|own| own.text).collect();
                    path.push(self.vertex(&numbers)?);
                }
                "name" | "description" | "extrude" | "tessellate" | "altitudeMode" => {}
                other => return Err(unsupported(other)),
            }
        }
        Ok(path)
    }

    fn tree(&mut self, element: &Element<'_>) -> Result<Tree> {
        if element
            .attribute("srsName")
            .is_some_and(|own| Some(own) != self.system)
        {
            return Err(Failure::unsupported(
                "GML whose parts name their own reference system",
            ));
        }
        let kind = match element.name {
            "Point" => {
                let path = self.path(element)?;
                let is_single = path.len() <= 1;
                return (is_single.then(|| Tree::single(Kind::Point, vec![path])))
                    .ok_or_else(malformed);
            }
            "LineString" | "LineStringSegment" => return Ok(Tree::line(self.path(element)?)),
            "Curve" => {
                let mut path = Path::new();
                for segment in element.inside(|name| name == "segments") {
                    let own = self.tree(segment)?;
                    let repeated = usize::from(!path.is_empty());
                    path.extend(own.vertices().skip(repeated));
                }
                return Ok(Tree::line(path));
            }
            "Polygon" => {
                let outer = element.inside(|name| matches!(name, "exterior" | "outerBoundaryIs"));
                let inner = element.inside(|name| matches!(name, "interior" | "innerBoundaryIs"));
                let rings = outer.chain(inner).map(|ring| self.path(ring));
                return Ok(Tree::polygon(rings.collect::<Result<_>>()?));
            }
            "MultiPoint" => Kind::MultiPoint,
            "MultiLineString" | "MultiCurve" => Kind::MultiLineString,
            "MultiPolygon" | "MultiSurface" => Kind::MultiPolygon,
            "MultiGeometry" => Kind::GeometryCollection,
            other => return Err(unsupported(other)),
        };
        let mut members = Vec::new();
        for child in &element.children {
            // GML wraps each member in an element, and KML does not.
            let is_wrapper = child.name.trim_end_matches('s').ends_with("Member");
            let own = if !is_wrapper {
                std::slice::from_ref(child)
            } else if child.children.is_empty() {
                return Err(unsupported("xlink"));
            } else {
                &child.children[..]
            };
            for member in own {
                members.push(self.tree(member)?);
            }
        }
        Ok(Tree::collection(kind, members))
    }

    fn finish(&self, tree: &Tree, srid: i32) -> Result<Geometry> {
        let dimensions = Dimensions {
            has_z: self.has_z && !tree.is_empty(),
            has_m: false,
        };
        tree.geometry(srid, dimensions)
    }
}

fn unsupported(name: &str) -> Failure {
    Failure::unsupported(format_args!("the element \"{name:.40}\" in GML or KML"))
}

/// `ST_GeomFromKML`.
pub(crate) fn from_kml(text: &str) -> Result<Geometry> {
    let mut reader = Reader {
        system: None,
        has_z: true,
    };
    let tree = reader.tree(&parse(text)?)?;
    let parts = if tree.is_single() {
        tree
    } else {
        Tree::simplest(tree.members)
    };
    reader.finish(&parts, SRID_WGS84)
}

/// `ST_GeomFromGML`. `srid` is that of the result, or 0 for the one that the text names. A geographic system that is named by
/// a URN has its latitude first.
pub(crate) fn from_gml(text: &str, srid: i32) -> Result<Geometry> {
    let root = parse(text)?;
    let mut reader = Reader {
        system: root.attribute("srsName"),
        has_z: true,
    };
    let mut tree = reader.tree(&root)?;
    let Some(system) = reader.system else {
        return reader.finish(&tree, srid);
    };
    let named = system
        .rsplit([':', '#'])
        .next()
        .and_then(|n| n.parse::<i32>().ok());
    let Some((named, definition)) = named.and_then(|n| Some((n, Definition::find(n)?))) else {
        return Err(invalid("unknown spatial reference system"));
    };
    if srid > 0 && srid != named {
        return Err(Failure::unsupported(
            "GML in another reference system than the given one",
        ));
    }
    if system.starts_with("urn:") && definition.is_geographic() {
        tree.edit_vertices(|v| {
            Ok(Vertex {
                x: v.y,
                y: v.x,
                ..v
            })
        })?;
    }
    reader.finish(&tree, named)
}
