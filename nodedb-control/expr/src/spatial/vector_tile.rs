//! Mapbox vector tiles, version 2.1: `ST_AsMVTGeom` moves a geometry into a tile, and `ST_AsMVT` encodes rows as a layer.
//!
//! A tile is a protocol buffer. The numbers of its fields are those of the specification's `vector_tile.proto`.

use std::collections::BTreeMap;

use nodedb_types::geo::bounds::Bounds;
use nodedb_types::geo::{Geometry, Kind};
use nodedb_types::json::Json;
use nodedb_types::{DataType, Result, Value, budget, text};

use super::markup::zigzag;
use super::tree::{Tree, Vertex};
use super::{Parts, bounds_of, edit, invalid, repair, simplify};

/// The number of cells along a side of a tile, unless a call says otherwise.
pub(crate) const EXTENT: i32 = 4096;

// The commands of a geometry.
const MOVE_TO: u64 = 1;
const LINE_TO: u64 = 2;
const CLOSE_PATH: u64 = 7;

/// `ST_AsMVTGeom`: converts a geometry to the whole coordinates of the tile that covers `area`. With a `margin`, it is
/// clipped that many cells outside of the tile. Returns `None` if nothing is left.
pub(crate) fn placed(
    geometry: &Geometry,
    area: Bounds,
    extent: i32,
    margin: Option<i32>,
) -> Result<Option<Geometry>> {
    let ([x0, y0, x1, y1], cells) = (area, f64::from(extent));
    if x1 <= x0 || y1 <= y0 || extent <= 0 {
        return Err(invalid(
            "the bounds and the extent of a tile must not be empty",
        ));
    }
    let (fx, fy) = (cells / (x1 - x0), -cells / (y1 - y0));
    let mut tree = Tree::collected(Tree::of(geometry).highest_leaves());
    let is_visible = |[a, b, c, d]: Bounds| (c - a) * fx >= 0.5 || (d - b) * -fy >= 0.5;
    if tree.kind != Kind::MultiPoint && !bounds_of(geometry).is_some_and(is_visible) {
        return Ok(None);
    }
    let snap =
        |tree: &mut Tree| edit::snap(tree, Vertex::default(), Vertex::flat((1.0, 1.0).into()));
    tree.edit_vertices(|v| {
        Ok(Vertex {
            x: v.x * fx - x0 * fx,
            y: v.y * fy - y1 * fy,
            ..v
        })
    })?;
    snap(&mut tree)?;
    Parts::measurable(&tree.like(geometry)?)?;
    let Some(mut tree) = simplify::simplified(tree, 0.0, false) else {
        return Ok(None);
    };
    if let Some(margin) = margin.map(f64::from) {
        tree.members = repair::clipped(&tree, [-margin, -margin, cells + margin, cells + margin])?;
    }
    if tree.kind == Kind::MultiPolygon {
        tree.members = repair::polygons_on_grid(std::mem::take(&mut tree.members), 1.0)?;
        // The y axis points down, so these rings appear clockwise.
        edit::orient(&mut tree, false)?;
    }
    snap(&mut tree)?;
    if tree.is_empty() {
        return Ok(None);
    }
    let is_polygon = tree.kind == Kind::MultiPolygon;
    let result = Tree::simplest(tree.members);
    if is_polygon {
        Geometry::of_shape(result.shape(), geometry.srid()).map(Some)
    } else {
        result.like(geometry).map(Some)
    }
}

fn put_number(mut n: u64, out: &mut Vec<u8>) {
    while n >= 0x80 {
        out.push(n as u8 | 0x80);
        n >>= 7;
    }
    out.push(n as u8);
}

fn put_number_field(field: u64, n: u64, out: &mut Vec<u8>) {
    put_number(field << 3, out);
    put_number(n, out);
}

fn put_bytes_field(field: u64, bytes: &[u8], out: &mut Vec<u8>) {
    put_number(field << 3 | 2, out);
    put_number(bytes.len() as u64, out);
    out.extend(bytes);
}

/// The keys or the values of a layer. Features refer to them by position.
#[derive(Default)]
struct Dictionary {
    positions: BTreeMap<Vec<u8>, u64>,
    /// The entries, as fields of the layer.
    encoded: Vec<u8>,
}

impl Dictionary {
    fn position(&mut self, field: u64, entry: &[u8]) -> u64 {
        budget::spend(16);
        if let Some(known) = self.positions.get(entry) {
            return *known;
        }
        let position = self.positions.len() as u64;
        self.positions.insert(entry.to_vec(), position);
        put_bytes_field(field, entry, &mut self.encoded);
        position
    }
}

#[derive(Default)]
struct Layer {
    features: Vec<u8>,
    keys: Dictionary,
    values: Dictionary,
}

/// Computes the aggregate `ST_AsMVT`. Each of `rows` has the call's arguments: a row value, and optionally the layer's name,
/// its extent, and the names of the geometry column and of the id column. The other columns become properties.
pub fn layer(rows: &[&[Value]], arguments: usize) -> Result<Value> {
    let option = |at: usize| rows.first().and_then(|row| row[..arguments].get(at));
    let name = |at: usize| match option(at) {
        Some(Value::Text(name)) => Some(name.as_str()),
        _ => None,
    };
    let extent = match option(2) {
        Some(Value::Int4(extent @ 1..)) => *extent,
        Some(Value::Int4(_)) => return Err(invalid("the extent of a tile must be positive")),
        _ => EXTENT,
    };
    let mut layer = Layer::default();
    for row in budget::ticking(rows) {
        if let Value::Record(record) = &row[0] {
            let fields = record.fields();
            let columns = fields.iter().map(|field| (&*field.name, field.data_type));
            layer.add(columns.collect(), &record.values()?, name(3), name(4))?;
        }
    }
    let (mut body, mut tile) = (Vec::new(), Vec::new());
    if !layer.features.is_empty() {
        put_bytes_field(1, name(1).unwrap_or("default").as_bytes(), &mut body);
        body.extend([layer.features, layer.keys.encoded, layer.values.encoded].concat());
        put_number_field(5, extent as u64, &mut body);
        put_number_field(15, 2, &mut body);
        put_bytes_field(3, &body, &mut tile);
    }
    Ok(Value::Bytea(tile))
}

impl Layer {
    fn add(
        &mut self,
        columns: Vec<(&str, DataType)>,
        values: &[Value],
        shape_name: Option<&str>,
        id_name: Option<&str>,
    ) -> Result<()> {
        let is_shape = |(name, of): &(&str, DataType)| {
            matches!(of, DataType::Geometry(_)) && shape_name.is_none_or(|wanted| wanted == *name)
        };
        let is_id = |(name, of): &(&str, DataType)| {
            Some(*name) == id_name && crate::coercion::is_integer(*of)
        };
        let (shape_at, id_at) = (
            columns.iter().position(is_shape),
            columns.iter().position(is_id),
        );
        let shape_at = shape_at.ok_or_else(|| invalid("the row has no such geometry column"))?;
        if let (Some(name), None) = (id_name, id_at) {
            return Err(invalid(format!(
                "the row has no column \"{name}\" of an integer type"
            )));
        }
        let Value::Geometry(ewkb) = &values[shape_at] else {
            return Ok(());
        };
        let properties = || {
            let all = columns.iter().zip(values).enumerate();
            all.filter(|(at, _)| *at != shape_at && Some(*at) != id_at)
                .map(|(_, property)| property)
        };
        if self.features.is_empty() {
            for ((name, _), _) in properties().filter(|((_, of), _)| *of != DataType::Jsonb) {
                self.keys.position(3, name.as_bytes());
            }
        }
        let (mut feature, mut tags) = (Vec::new(), Vec::new());
        for ((name, of), value) in properties() {
            match value {
                Value::Jsonb(document) => self.tag_members(document, &mut tags)?,
                value => self.tag(name, &value.clone().padded(of), &mut tags),
            }
        }
        if let Some(id) = id_at
            .and_then(|at| integer(&values[at]))
            .filter(|id| *id >= 0)
        {
            put_number_field(1, id as u64, &mut feature);
        }
        if !tags.is_empty() {
            put_bytes_field(2, &tags, &mut feature);
        }
        let tree = Tree::of(&Geometry::from_ewkb(ewkb)?);
        if tree.kind == Kind::GeometryCollection && !tree.is_empty() {
            return Err(
                invalid("a feature of a tile cannot be a geometry collection")
                    .with_hint("Convert it with ST_AsMVTGeom, or split it with ST_Dump."),
            );
        }
        let leaves = tree.highest_leaves();
        if let Some(first) = leaves.first() {
            put_number_field(3, first.kind.code().into(), &mut feature);
            put_bytes_field(4, &commands(&leaves), &mut feature);
            put_bytes_field(2, &feature, &mut self.features);
        }
        Ok(())
    }

    fn tag(&mut self, name: &str, value: &Value, tags: &mut Vec<u8>) {
        let (key, mut encoded) = (self.keys.position(3, name.as_bytes()), Vec::new());
        match (value, integer(value)) {
            (Value::Null, _) => return,
            (_, Some(n @ 0..)) => put_number_field(5, n as u64, &mut encoded),
            (_, Some(n)) => put_number_field(6, (n << 1 ^ n >> 63) as u64, &mut encoded),
            (Value::Bool(flag), _) => put_number_field(7, (*flag).into(), &mut encoded),
            (Value::Float4(x), _) => {
                encoded.extend([2 << 3 | 5].into_iter().chain(x.to_le_bytes()))
            }
            (Value::Float8(x), _) => {
                encoded.extend([3 << 3 | 1].into_iter().chain(x.to_le_bytes()))
            }
            (other, _) => {
                let mut shown = String::new();
                text::format(other, &mut shown);
                put_bytes_field(1, shown.as_bytes(), &mut encoded);
            }
        }
        put_number(key, tags);
        put_number(self.values.position(4, &encoded), tags);
    }

    /// The strings, numbers and booleans of a JSON object are properties too.
    fn tag_members(&mut self, document: &str, tags: &mut Vec<u8>) -> Result<()> {
        let Json::Object(members) = Json::parse(document)? else {
            return Ok(());
        };
        for (name, member) in members {
            let value = match member {
                Json::String(string) => Value::Text(string),
                Json::Bool(flag) => Value::Bool(flag),
                Json::Number(digits) => match (digits.parse(), digits.parse::<f64>()) {
                    (Ok(n), _) => Value::Int8(n),
                    (_, Ok(x)) if x == (x as i64) as f64 => Value::Int8(x as i64),
                    (_, x) => x.map_or(Value::Null, Value::Float8),
                },
                _ => Value::Null,
            };
            self.tag(&name, &value, tags);
        }
        Ok(())
    }
}

fn integer(value: &Value) -> Option<i64> {
    match value {
        Value::Int2(n) => Some((*n).into()),
        Value::Int4(n) => Some((*n).into()),
        Value::Int8(n) => Some(*n),
        _ => None,
    }
}

/// Encodes shapes of one kind as drawing commands. Each position is relative to the previous one.
fn commands(leaves: &[Tree]) -> Vec<u8> {
    let (mut out, mut cursor) = (Vec::new(), [0i32; 2]);
    let mut draw = |command: u64, vertices: &[Vertex]| {
        put_number((vertices.len().max(1) as u64) << 3 | command, &mut out);
        for vertex in budget::ticking(vertices) {
            for (c, before) in [vertex.x as i32, vertex.y as i32]
                .into_iter()
                .zip(&mut cursor)
            {
                put_number(
                    zigzag(c.wrapping_sub(std::mem::replace(before, c))).into(),
                    &mut out,
                );
            }
        }
    };
    let paths = leaves.iter().flat_map(|leaf| &leaf.paths);
    match leaves[0].kind {
        Kind::Point => draw(MOVE_TO, &paths.flatten().copied().collect::<Vec<_>>()),
        kind => {
            for path in paths {
                let is_ring = kind == Kind::Polygon;
                draw(MOVE_TO, &path[..1]);
                draw(LINE_TO, &path[1..path.len() - usize::from(is_ring)]);
                if is_ring {
                    draw(CLOSE_PATH, &[]);
                }
            }
        }
    }
    out
}
