//! Contract of the spatial index (`rtree`, also `gist`): distance on the ellipsoid and planar
//! predicates.
//!
//! The index tests rows within a turn of its core, so it answers only what takes one pass over a
//! shape: one side is a point. For all else it gives [`candidates`], and the condition is evaluated
//! on them as an expression, which a core can offload.

use nodedb_types::geo::bounds::{self, Bounds};
use nodedb_types::geo::geocentric::GeocentricBox;
use nodedb_types::geo::relate::Relation;
use nodedb_types::geo::sphere::Spherical;
use nodedb_types::geo::{self, Geometry, Kind};
use nodedb_types::schema::{Collection, Index};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Call, Contract, IndexOp, IndexOptions, IndexRank};

/// Characters of a shape that a predicate for people shows.
const SHAPE_CHARS_SHOWN: usize = 200;
/// Largest shape that the index compares with a column of points, bytes: some 1,000 vertices.
const SHAPE_BYTES_MAX: usize = 16 << 10;

/// A predicate that a spatial index answers. It compares the indexed column with a constant shape. The shape is encoded
/// as EWKB, and has the column's type: geometry or geography.
#[derive(Debug, Clone, PartialEq)]
pub enum Op {
    /// `ST_DWithin(col, shape, distance)`: the indexed column's value is at most `distance` away from `shape`. The distance
    /// is in metres for `GEOGRAPHY`, and in coordinate units for `GEOMETRY`.
    DWithin { shape: Value, distance: f64 },
    /// `ST_Intersects(col, shape)`: the indexed column's value has at least one point in common with `shape`.
    Intersects { shape: Value },
    /// `ST_Within(col, shape)`: the column's value lies within the shape.
    Within { shape: Value },
    /// `ST_Contains(col, shape)`: the column's value contains the shape.
    Contains { shape: Value },
    /// Selects the rows whose shapes may intersect one of the boxes. It also selects the rows that would raise an error
    /// when compared with a shape of SRID `srid`.
    Candidates { boxes: Vec<Bounds>, srid: i32 },
}

/// A nearest-first ranking of rows by their distance to a constant shape. It implements `ORDER BY column <-> shape` and
/// `ORDER BY ST_Distance(column, shape)`.
#[derive(Debug, Clone, PartialEq)]
pub struct Rank {
    /// The constant shape in `ORDER BY column <-> shape`, encoded as EWKB. It has the same type as the column: geometry or
    /// geography.
    pub shape: Value,
    /// True for `ST_Distance(column, shape)`, and false for `ST_Distance(shape, column)`. The order is kept because it can
    /// affect how the distance is rounded.
    pub is_column_first: bool,
}

pub static CONTRACT: Contract = Contract {
    method: "rtree",
    aliases: &[],
    sorts: false,
    check_index,
    predicate,
    both: |_, _| None,
    rank,
};

/// An operator class of PostGIS. All of them give the same index.
pub struct OperatorClass {
    pub method: &'static str,
    pub name: &'static str,
    /// Whether the class is for `geography`, and not for `geometry`.
    pub is_geodetic: bool,
    pub is_default: bool,
}

const fn class(
    method: &'static str,
    name: &'static str,
    is_geodetic: bool,
    is_default: bool,
) -> OperatorClass {
    OperatorClass {
        method,
        name,
        is_geodetic,
        is_default,
    }
}

pub static OPERATOR_CLASSES: [OperatorClass; 11] = [
    class("gist", "gist_geometry_ops_2d", false, true),
    class("gist", "gist_geometry_ops_nd", false, false),
    class("gist", "gist_geography_ops", true, true),
    class("spgist", "spgist_geometry_ops_2d", false, true),
    class("spgist", "spgist_geometry_ops_3d", false, false),
    class("spgist", "spgist_geometry_ops_nd", false, false),
    class("spgist", "spgist_geography_ops_nd", true, true),
    class("brin", "brin_geometry_inclusion_ops_2d", false, true),
    class("brin", "brin_geometry_inclusion_ops_3d", false, false),
    class("brin", "brin_geometry_inclusion_ops_4d", false, false),
    class("brin", "brin_geography_inclusion_ops", true, true),
];

/// Formats a shape as WKT, truncated if it is long.
pub(super) fn shown(shape: &Value) -> String {
    let geometry = match shape {
        Value::Geometry(bytes) | Value::Geography(bytes) => Geometry::from_ewkb(bytes).ok(),
        _ => None,
    };
    let text = geometry.map(|g| geo::wkt::format(&g)).unwrap_or_default();
    match text.char_indices().nth(SHAPE_CHARS_SHOWN) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

impl Op {
    /// Formats the predicate as SQL, with the shape as WKT.
    pub(super) fn show(&self, columns: &[&str]) -> String {
        let column = columns.join(", ");
        match self {
            Op::DWithin { shape, distance } => {
                format!("ST_DWithin({column}, {}, {distance})", shown(shape))
            }
            Op::Intersects { shape } => format!("ST_Intersects({column}, {})", shown(shape)),
            Op::Within { shape } => format!("ST_Within({column}, {})", shown(shape)),
            Op::Contains { shape } => format!("ST_Contains({column}, {})", shown(shape)),
            Op::Candidates { boxes, .. } => {
                let show = |b: &Bounds| {
                    let [x0, y0, x1, y1] = b.map(|c| (c * 1e4).round() / 1e4 + 0.0);
                    format!("{column} && BOX({x0} {y0},{x1} {y1})")
                };
                boxes.iter().map(show).collect::<Vec<_>>().join(" OR ")
            }
        }
    }
}

fn check_index(collection: &Collection, index: &Index) -> Result<IndexOptions> {
    let [column] = index.columns[..] else {
        return Err(Failure::unsupported("an rtree index over several columns"));
    };
    let column = &collection.columns[column];
    if !matches!(
        column.data_type,
        DataType::Geometry(_) | DataType::Geography(_)
    ) {
        return Err(Failure::new(
            SqlState::UndefinedObject,
            format!(
                "data type {} has no default operator class for access method \"rtree\"",
                column.data_type.name()
            ),
        ));
    }
    if let Some(class) = &index.operator_class {
        return Err(Failure::unsupported(format!(
            "operator class \"{class}\" of an rtree index"
        )));
    }
    if let Some((name, _)) = index.options.first() {
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("unrecognized parameter \"{name}\""),
        ));
    }
    Ok(Vec::new())
}

/// The shape beside the indexed column, whether it comes first, and what stands behind both.
fn shape_beside<'a>(index: &Index, call: &'a Call) -> Option<(Value, bool, &'a [Argument])> {
    let is_column = |a: &Argument| matches!(a, Argument::Column(c) if index.columns == [*c]);
    let [first, second, rest @ ..] = &call.arguments[..] else {
        return None;
    };
    let (shape, is_first) = match (first, second) {
        (column, Argument::Constant(shape)) if is_column(column) => (shape, false),
        (Argument::Constant(shape), column) if is_column(column) => (shape, true),
        _ => return None,
    };
    let is_shape = matches!(shape, Value::Geometry(_) | Value::Geography(_));
    is_shape.then(|| (shape.clone(), is_first, rest))
}

/// Whether the index can compare each row with the shape in a short time.
fn is_cheap(collection: &Collection, index: &Index, shape: &Value) -> bool {
    let (Value::Geometry(ewkb) | Value::Geography(ewkb)) = shape else {
        return false;
    };
    let has_points = matches!(
        collection.columns[index.columns[0]].data_type,
        DataType::Geometry(Some(subtype)) if subtype.kind() == Some(Kind::Point)
    );
    matches!(geo::kind_of(ewkb), Some((Kind::Point, _)))
        || has_points && ewkb.len() <= SHAPE_BYTES_MAX
}

/// Whether a spatial predicate can raise an error for some row. The cause can be the row's SRID, its coordinates or its
/// extent on the globe.
pub fn may_fail(collection: &Collection, index: &Index, op: &IndexOp) -> bool {
    let IndexOp::Spatial(op) = op else {
        return false;
    };
    let has_places = matches!(
        collection.columns[index.columns[0]].data_type,
        DataType::Geography(Some(subtype)) if subtype.kind() == Some(Kind::Point)
    );
    !has_places && !matches!(op, Op::Candidates { .. })
}

/// Builds a bounding-box prefilter on a spatial index, for a call such as `ST_DWithin(col, shape, 10)`. It selects at
/// least the rows for which the call is true or raises an error, and is unknown where `col` is NULL. Returns `None` if
/// the index cannot help.
pub fn candidates(index: &Index, call: &Call) -> Option<IndexOp> {
    let (shape, _, rest) = shape_beside(index, call)?;
    let distance = match (call.name.as_str(), rest) {
        (
            "st_dwithin" | "st_3ddwithin" | "st_dfullywithin",
            [Argument::Constant(Value::Float8(d))],
        ) if *d >= 0.0 => *d,
        // A distance on the sphere differs from that on the ellipsoid by less than 1 %.
        ("st_dwithin", [Argument::Constant(Value::Float8(d)), _]) if *d >= 0.0 => *d * 1.01,
        ("&&" | "&&&" | "~" | "@" | "~=" | "st_3dintersects", []) => 0.0,
        (name, []) if Relation::named(name)? != Relation::Disjoint => 0.0,
        _ => return None,
    };
    let (boxes, ewkb) = match &shape {
        Value::Geometry(ewkb) => {
            let exact = bounds::widened(geo::bbox(ewkb)?, distance);
            (vec![bounds::for_single_precision(exact)], ewkb)
        }
        Value::Geography(ewkb) if call.name == "&&" => {
            let around = GeocentricBox::of(&Geometry::from_ewkb(ewkb).ok()?)?;
            (around.in_degrees().ok()?, ewkb)
        }
        Value::Geography(ewkb) => {
            let shape = Spherical::new(&Geometry::from_ewkb(ewkb).ok()?).ok()?;
            (shape.boxes(distance).ok()?, ewkb)
        }
        _ => return None,
    };
    let (_, srid) = geo::kind_of(ewkb)?;
    (!boxes.is_empty()).then_some(IndexOp::Spatial(Op::Candidates { boxes, srid }))
}

fn rank(collection: &Collection, index: &Index, call: &Call) -> Result<Option<IndexRank>> {
    if !matches!(call.name.as_str(), "<->" | "st_distance") {
        return Ok(None);
    }
    let found = shape_beside(index, call)
        .filter(|(shape, _, rest)| rest.is_empty() && is_cheap(collection, index, shape));
    Ok(found.map(|(shape, is_first, _)| {
        IndexRank::Spatial(Rank {
            shape,
            is_column_first: !is_first,
        })
    }))
}

fn predicate(collection: &Collection, index: &Index, call: &Call) -> Result<Option<IndexOp>> {
    // The column may be on either side; within and contains are swapped if it is on the right.
    let found = shape_beside(index, call).filter(|(shape, ..)| is_cheap(collection, index, shape));
    let Some((shape, swapped, rest)) = found else {
        return Ok(None);
    };
    let op = match (call.name.as_str(), rest) {
        ("st_dwithin", [Argument::Constant(Value::Float8(distance))]) => Op::DWithin {
            shape,
            distance: *distance,
        },
        ("st_intersects", []) => Op::Intersects { shape },
        ("st_within", []) if !swapped => Op::Within { shape },
        ("st_contains", []) if swapped => Op::Within { shape },
        ("st_contains", []) => Op::Contains { shape },
        ("st_within", []) => Op::Contains { shape },
        _ => return Ok(None),
    };
    Ok(Some(IndexOp::Spatial(op)))
}
