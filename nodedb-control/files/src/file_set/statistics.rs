//! What a list says about the values of one column, in a row group or in a file.

use arrow::array::{Array, AsArray};
use arrow::datatypes::{Float32Type, Float64Type};
use bytes::Bytes;
use nodedb_expr::catalog::pruning::Bounds;
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Value};
use parquet::basic::Type as Physical;
use parquet::file::metadata::ColumnChunkMetaData;

use super::types::{Primitive, Stored};

/// Longer bounds of texts and byte strings are truncated, and the upper one is rounded up.
pub(super) const BOUND_BYTES_MAX: usize = 64;

#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Statistics {
    /// The rows that are not NULL.
    pub values: u64,
    pub nulls: u64,
    pub nans: u64,
    /// A lower and an upper bound, in Iceberg's binary form of single values. Lists, and floats with a NaN, have none.
    pub bounds: Option<(Bytes, Bytes)>,
}

impl Statistics {
    /// Counts the rows of a stored array.
    pub fn count(&mut self, array: &dyn Array) {
        self.nulls += array.null_count() as u64;
        self.values += (array.len() - array.null_count()) as u64;
        if let Some(floats) = array.as_primitive_opt::<Float32Type>() {
            self.nans += floats.iter().flatten().filter(|n| n.is_nan()).count() as u64;
        }
        if let Some(floats) = array.as_primitive_opt::<Float64Type>() {
            self.nans += floats.iter().flatten().filter(|n| n.is_nan()).count() as u64;
        }
    }

    /// Takes the bounds that Parquet's encoder has found for the rows that were counted.
    pub fn take_bounds(&mut self, chunk: &ColumnChunkMetaData, stored: Stored) {
        let bound = |plain: Option<&[u8]>| {
            // An upper bound that cannot be rounded up has its full length.
            let mut bytes = plain.filter(|b| b.len() <= BOUND_BYTES_MAX)?.to_vec();
            if let Primitive::Decimal(..) = stored.primitive {
                if chunk.column_type() != Physical::FIXED_LEN_BYTE_ARRAY {
                    bytes.reverse();
                }
                let is_padding = |pair: &&[u8]| matches!(pair, [0, 0..=0x7f] | [0xff, 0x80..=0xff]);
                let padding = bytes.windows(2).take_while(is_padding).count();
                bytes.drain(..padding);
            }
            Some(Bytes::from(bytes))
        };
        let found = chunk.statistics();
        let found = found.filter(|_| !stored.is_list && self.nans == 0);
        self.bounds =
            found.and_then(|own| bound(own.min_bytes_opt()).zip(bound(own.max_bytes_opt())));
    }

    /// Adds the statistics of further rows.
    pub fn merge(&mut self, other: &Statistics, of: Primitive) {
        if self.values == 0 {
            self.bounds = other.bounds.clone();
        } else if other.values > 0 {
            let both = self.bounds.take().zip(other.bounds.clone());
            self.bounds = both.map(|((a, b), (c, d))| {
                let order = |a: &Bytes, b: &Bytes| sort_key(a, of).cmp(&sort_key(b, of));
                (std::cmp::min_by(a, c, order), std::cmp::max_by(b, d, order))
            });
        }
        self.values += other.values;
        self.nulls += other.nulls;
        self.nans += other.nans;
    }

    /// Returns the statistics as a scan prunes by them. A type whose order is not that of its stored form gets no range.
    pub fn for_pruning(&self, of: DataType) -> Bounds {
        let range = self.bounds.as_ref();
        Bounds {
            range: range.and_then(|(lower, upper)| value(lower, of).zip(value(upper, of))),
            has_no_nulls: self.nulls == 0,
            has_only_nulls: self.values == 0,
        }
    }
}

/// Reads a signed integer of at most 16 bytes, from its most significant byte on.
fn integer<'a>(mut bytes: impl Iterator<Item = &'a u8>) -> i128 {
    let first = bytes.next().map_or(0, |byte| i128::from(*byte as i8));
    bytes.fold(first, |high, byte| high << 8 | i128::from(*byte))
}

fn sort_key(bound: &[u8], of: Primitive) -> (i128, &[u8]) {
    let number = match of {
        Primitive::String | Primitive::Uuid | Primitive::Binary => return (0, bound),
        Primitive::Decimal(..) => return (integer(bound.iter()), &[]),
        _ => integer(bound.iter().rev()),
    };
    // A float is a sign and a magnitude.
    match of {
        Primitive::Float if number < 0 => (number ^ i128::from(i32::MAX), &[]),
        Primitive::Double if number < 0 => (number ^ i128::from(i64::MAX), &[]),
        _ => (number, &[]),
    }
}

fn value(bound: &[u8], of: DataType) -> Option<Value> {
    let int = || bound.try_into().ok().map(i32::from_le_bytes);
    let long = || bound.try_into().ok().map(i64::from_le_bytes);
    Some(match of.unrounded() {
        DataType::Bool => Value::Bool(bound != [0]),
        DataType::Int2 | DataType::Int4 => Value::Int4(int()?),
        DataType::Int8 => Value::Int8(long()?),
        DataType::Float4 => Value::Float4(f32::from_le_bytes(bound.try_into().ok()?)),
        DataType::Float8 => Value::Float8(f64::from_le_bytes(bound.try_into().ok()?)),
        DataType::Numeric(Some((_, scale))) => {
            Value::Numeric(Numeric::from_decimal128(integer(bound.iter()), scale).ok()?)
        }
        DataType::Date => Value::Date(int()?),
        DataType::Timestamp => Value::Timestamp(long()?),
        DataType::TimestampTz => Value::TimestampTz(long()?),
        DataType::Text(_) => Value::Text(str::from_utf8(bound).ok()?.to_owned()),
        DataType::Uuid => Value::Uuid(bound.try_into().ok()?),
        _ => return None,
    })
}
