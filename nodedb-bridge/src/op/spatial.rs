//! Contract of the spatial index (`rtree`, also `gist`): distance on the ellipsoid and planar
//! predicates.

use nodedb_types::geo::{self, Geometry};
use nodedb_types::schema::{Collection, Index};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Call, Contract, IndexOp, IndexOptions, IndexRank};

/// Characters of a shape that a predicate for people shows.
const SHAPE_CHARS_SHOWN: usize = 200;

/// A predicate between the indexed column and a constant shape (EWKB of the column's kind).
#[derive(Debug, Clone, PartialEq)]
pub enum Op {
    /// `ST_DWithin(col, shape, distance)`: metres for GEOGRAPHY, the plane's unit for GEOMETRY.
    DWithin { shape: Value, distance: f64 },
    /// `ST_Intersects(col, shape)`.
    Intersects { shape: Value },
    /// `ST_Within(col, shape)`: the column's value lies within the shape.
    Within { shape: Value },
    /// `ST_Contains(col, shape)`: the column's value contains the shape.
    Contains { shape: Value },
}

/// `ORDER BY column <-> shape`, or by `ST_Distance`: nearest first.
#[derive(Debug, Clone, PartialEq)]
pub struct Rank {
    /// EWKB of the column's kind.
    pub shape: Value,
    /// The order of the arguments: rounding may tell them apart.
    pub is_column_first: bool,
}

pub static CONTRACT: Contract = Contract {
    method: "rtree",
    aliases: &["gist"],
    sorts: false,
    check_index,
    predicate,
    both: |_, _| None,
    rank,
};

/// A shape as WKT, cut where it is long.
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
    /// As SQL says it, the shape as WKT.
    pub(super) fn show(&self, columns: &[&str]) -> String {
        let column = columns.join(", ");
        match self {
            Op::DWithin { shape, distance } => {
                format!("ST_DWithin({column}, {}, {distance})", shown(shape))
            }
            Op::Intersects { shape } => format!("ST_Intersects({column}, {})", shown(shape)),
            Op::Within { shape } => format!("ST_Within({column}, {})", shown(shape)),
            Op::Contains { shape } => format!("ST_Contains({column}, {})", shown(shape)),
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

fn rank(_: &Collection, index: &Index, call: &Call) -> Result<Option<IndexRank>> {
    if !matches!(call.name.as_str(), "<->" | "st_distance") {
        return Ok(None);
    }
    let found = shape_beside(index, call).filter(|(_, _, rest)| rest.is_empty());
    Ok(found.map(|(shape, is_first, _)| {
        IndexRank::Spatial(Rank {
            shape,
            is_column_first: !is_first,
        })
    }))
}

fn predicate(_: &Collection, index: &Index, call: &Call) -> Result<Option<IndexOp>> {
    // The column may be on either side; within and contains are swapped if it is on the right.
    let Some((shape, swapped, rest)) = shape_beside(index, call) else {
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
