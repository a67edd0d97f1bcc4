//! Values and types as Arrow arrays: how rows travel between planes and through expressions.
//!
//! | type | Arrow | metadata |
//! |---|---|---|
//! | bool | Boolean | |
//! | int2, int4, int8 | Int16, Int32, Int64 | |
//! | float4, float8 | Float32, Float64 | |
//! | numeric(p, s) | Decimal128(p, s); NaN is [`DECIMAL_NAN`](crate::numeric::DECIMAL_NAN) | |
//! | numeric, also of more than 38 declared digits | LargeBinary, the bytes of [`crate::numeric`] | yes |
//! | text, varchar(n) | Utf8 | varchar only |
//! | bytea | Binary | |
//! | uuid | FixedSizeBinary(16) | yes |
//! | date | Date32 | |
//! | timestamp, timestamptz | Timestamp(µs), Timestamp(µs, UTC) | |
//! | interval | Interval(MonthDayNano) | |
//! | jsonb | Utf8, canonical text | yes |
//! | vector(n), vector | FixedSizeList(Float32, n), List(Float32) | yes |
//! | geometry, geography | Binary, EWKB | yes |
//! | array | Binary, the bytes of [`Array`](crate::value::Array) | yes |
//! | row | Binary, the bytes of [`Record`](crate::value::Record) | yes |
//! | logical types | that of the physical type | yes |
//!
//! Where Arrow cannot tell a type from another, the field's metadata carries its spelling under
//! [`TYPE_KEY`]. The microseconds of an interval beyond 292 years cannot be represented (22008).
//!
//! Arrow's decimals have one scale per column, while the scale of an open `numeric` is part of each
//! value (`1.50` is not shown as `1.5`). No other type travels as LargeBinary.
//!
//! [`BatchBuilder`] writes batches row by row, [`value_at`] reads cells, from what other engines
//! make of the arrays too (views, dictionaries, other units).

mod buffers;
mod builder;
mod portable;
mod read;
mod schemas;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, LargeBinaryArray};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::datatypes::{DataType as Arrow, Field, IntervalUnit, TimeUnit};

use crate::datatype::Physical;
use crate::failure::{Failure, Result};
use crate::numeric::{DIGITS_MAX, Numeric};
use crate::value::DataType;

pub use builder::{BatchBuilder, array_of_values};
pub use portable::{portable, portable_type, portable_value};
pub use read::{bytes, text, value_at};

/// The key under which an Arrow field's metadata stores the name of its SQL type.
pub const TYPE_KEY: &str = "nodedb.type";

/// The Arrow type for a `numeric` that has no fixed precision and scale (an "open" numeric).
pub const OPEN_NUMERIC: Arrow = Arrow::LargeBinary;
const NANOS_PER_MICRO: i64 = 1000;

/// The Arrow type of a value of `data_type`.
pub fn arrow_type(data_type: &DataType) -> Arrow {
    match data_type.physical() {
        Physical::Bool => Arrow::Boolean,
        Physical::Int2 => Arrow::Int16,
        Physical::Int4 => Arrow::Int32,
        Physical::Int8 => Arrow::Int64,
        Physical::Float4 => Arrow::Float32,
        Physical::Float8 => Arrow::Float64,
        Physical::Numeric(Some((precision, scale))) => Arrow::Decimal128(precision, scale as i8),
        Physical::Numeric(None) => OPEN_NUMERIC,
        Physical::Text | Physical::Jsonb => Arrow::Utf8,
        Physical::Bytea
        | Physical::Geometry
        | Physical::Geography
        | Physical::Array(_)
        | Physical::Record(_) => Arrow::Binary,
        Physical::Uuid => Arrow::FixedSizeBinary(16),
        Physical::Date => Arrow::Date32,
        Physical::Timestamp => Arrow::Timestamp(TimeUnit::Microsecond, None),
        Physical::TimestampTz => Arrow::Timestamp(TimeUnit::Microsecond, Some("UTC".into())),
        Physical::Interval => Arrow::Interval(IntervalUnit::MonthDayNano),
        Physical::Vector(Some(n)) => Arrow::FixedSizeList(item(), i32::from(n)),
        Physical::Vector(None) => Arrow::List(item()),
    }
}

/// Reads a non-NULL element of an array of open numerics (`numeric` without a fixed precision). Fails with XX001 if its
/// bytes are malformed.
#[inline]
pub fn open_numeric_at(array: &dyn Array, row: usize) -> Result<Numeric> {
    Numeric::from_bytes(array.as_binary::<i64>().value(row))
}

/// Builds an Arrow array of open numerics (`numeric` without a fixed precision). `value` is called for each row that is not
/// NULL.
pub fn open_numerics(
    rows: usize,
    nulls: Option<NullBuffer>,
    mut value: impl FnMut(usize) -> Result<Numeric>,
) -> Result<ArrayRef> {
    let (mut ends, mut bytes) = (Vec::with_capacity(rows + 1), Vec::with_capacity(8 * rows));
    ends.push(0);
    for row in 0..rows {
        if nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row)) {
            value(row)?.borrowed().write(&mut bytes);
        }
        ends.push(bytes.len() as i64);
    }
    let ends = OffsetBuffer::new(ends.into());
    Ok(Arc::new(LargeBinaryArray::new(ends, bytes.into(), nulls)))
}

/// Elements of a vector are never NULL.
fn item() -> Arc<Field> {
    Arc::new(Field::new("item", Arrow::Float32, false))
}

/// Creates the Arrow field for a column. [`data_type_of`] recovers the SQL type from it.
pub fn field(name: &str, data_type: &DataType, nullable: bool) -> Field {
    let field = Field::new(name, arrow_type(data_type), nullable);
    let needs_metadata = matches!(
        data_type,
        DataType::Text(Some(_))
            | DataType::Char(_)
            | DataType::Rounded(..)
            | DataType::Numeric(None)
            | DataType::WideNumeric(..)
            | DataType::Uuid
            | DataType::Jsonb
            | DataType::Vector(_)
            | DataType::Geometry(_)
            | DataType::Geography(_)
            | DataType::Array(_)
            | DataType::Logical(_)
            | DataType::Record(_)
    );
    if !needs_metadata {
        return field;
    }
    field.with_metadata([(TYPE_KEY, data_type.unrounded().spelling())])
}

/// Returns the SQL type of an Arrow field. It is read from the field's metadata if present, and otherwise inferred from
/// the Arrow type. Fails with XX000 if no SQL type maps to that Arrow type.
pub fn data_type_of(field: &Field) -> Result<DataType> {
    let spelling = field.metadata().get(TYPE_KEY);
    match spelling.and_then(|spelling| DataType::from_spelling(spelling)) {
        Some(data_type) => Ok(data_type),
        None => natural(field.data_type()),
    }
}

fn natural(arrow: &Arrow) -> Result<DataType> {
    Ok(match arrow {
        Arrow::Boolean => DataType::Bool,
        Arrow::Int8 | Arrow::UInt8 | Arrow::Int16 => DataType::Int2,
        Arrow::UInt16 | Arrow::Int32 => DataType::Int4,
        Arrow::UInt32 | Arrow::Int64 | Arrow::UInt64 => DataType::Int8,
        Arrow::Float32 => DataType::Float4,
        Arrow::Float64 => DataType::Float8,
        Arrow::Decimal128(precision, scale) | Arrow::Decimal256(precision, scale)
            if (1..=DIGITS_MAX).contains(precision) && (0..=*precision as i8).contains(scale) =>
        {
            DataType::Numeric(Some((*precision, *scale as u8)))
        }
        Arrow::Decimal128(..) | Arrow::Decimal256(..) => DataType::Numeric(None),
        Arrow::Utf8 | Arrow::LargeUtf8 | Arrow::Utf8View | Arrow::Null => DataType::Text(None),
        Arrow::Binary | Arrow::LargeBinary | Arrow::BinaryView => DataType::Bytea,
        Arrow::FixedSizeBinary(16) => DataType::Uuid,

        Arrow::Date32 => DataType::Date,
        Arrow::Timestamp(_, None) => DataType::Timestamp,
        Arrow::Timestamp(_, Some(_)) => DataType::TimestampTz,
        Arrow::Interval(_) | Arrow::Duration(_) => DataType::Interval,
        Arrow::FixedSizeList(item, n) if *item.data_type() == Arrow::Float32 => {
            DataType::Vector(u16::try_from(*n).ok())
        }
        Arrow::List(item) if *item.data_type() == Arrow::Float32 => DataType::Vector(None),
        Arrow::Dictionary(_, values) => return natural(values),
        other => return Err(Failure::internal(format!("no SQL type travels as {other}"))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::ALL_TYPES;

    #[test]
    fn fields_tell_every_type() {
        for data_type in ALL_TYPES {
            let field = field("c", &data_type, true);
            assert_eq!(data_type_of(&field).unwrap(), data_type, "{field}");
        }
    }

    #[test]
    fn plain_arrow_types_have_a_natural_type() {
        for (arrow, data_type) in [
            (Arrow::UInt64, DataType::Int8),
            (Arrow::Utf8View, DataType::Text(None)),
            (Arrow::Null, DataType::Text(None)),
            (Arrow::Decimal128(38, 10), DataType::Numeric(Some((38, 10)))),
            (Arrow::Decimal128(5, -2), DataType::Numeric(None)),
            (Arrow::Decimal256(50, 4), DataType::Numeric(None)),
            (
                Arrow::Dictionary(Box::new(Arrow::Int32), Box::new(Arrow::LargeUtf8)),
                DataType::Text(None),
            ),
            (
                Arrow::Timestamp(TimeUnit::Nanosecond, Some("+00:00".into())),
                DataType::TimestampTz,
            ),
        ] {
            let field = Field::new("c", arrow, true);
            assert_eq!(data_type_of(&field).unwrap(), data_type);
        }
        let list = Field::new("c", Arrow::new_list(Arrow::Int32, true), true);
        assert_eq!(data_type_of(&list).unwrap_err().code().code(), "XX000");
    }
}
