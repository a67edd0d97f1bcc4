//! Functions behind `CREATE ARRAY` and `array_cells`. Those of PostgreSQL's array types are in [`super::array`].

use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Function, INT8, TEXT, arguments, row};
use crate::array::{Dimension, TILE_FUNCTION, integer, tile_number};

pub const CORNER_FUNCTION: &str = "ndb_corner";
pub const CORNER_TYPE: DataType = DataType::Array(Element::Int8);

fn dimension(low: i64, high: i64, extent: i64) -> Dimension {
    Dimension {
        column: 0,
        low,
        high,
        extent,
    }
}

fn tile(values: &[Value]) -> Result<Value> {
    let (groups, []) = values.as_chunks::<4>() else {
        let message = format!("{TILE_FUNCTION} needs four arguments for each dimension");
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    };
    let cell = groups.iter().map(|group| {
        let [coordinate, low, high, extent] = group.each_ref().map(|n| integer(n).unwrap_or(0));
        (dimension(low, high, extent), coordinate)
    });
    Ok(tile_number(cell).map_or(Value::Null, Value::Int8))
}

fn corner(values: &[Value]) -> Result<Value> {
    use Value::{Array, Int8, Text};
    arguments!(values, Array(corner), Int8(at), Int8(count), Text(name), Int8(low), Int8(high) => {
            let items = corner.items()?;
            let item = usize::try_from(*at).ok().and_then(|at| items.get(at));
            let Some(coordinate) = item.and_then(integer).filter(|_| items.len() as i64 == *count) else {
                let message = "a corner must have one coordinate for each dimension";
                return Err(Failure::new(SqlState::ArraySubscriptError, message));
            };
            let dimension = dimension(*low, *high, 1);
            if dimension.contains(coordinate) {
    Ok(Int8(coordinate))
    } else {
    Err(dimension.outside(SqlState::ArraySubscriptError, coordinate, name))
    }
        })
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        TILE_FUNCTION,
        &[INT8],
        DataType::Int8,
        tile,
        "the number of an array's tile, from the coordinate, both bounds and the extent of each dimension",
    )
    .variadic(),
    row(
        CORNER_FUNCTION,
        &[Argument::Is(CORNER_TYPE), INT8, INT8, TEXT, INT8, INT8],
        DataType::Int8,
        corner,
        "one coordinate of a corner of `array_cells`, checked against the bounds of its dimension",
    ),
];
