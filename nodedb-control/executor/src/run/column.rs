//! Columns in a form whose bits are equal exactly where SQL's `=` holds.
//!
//! | type | form | order of the form |
//! |---|---|---|
//! | bool, integers, dates, timestamps | `i64` | the type's |
//! | floats | `i64` that is greater for a greater float; one NaN, one zero | the type's |
//! | numeric(p, s), interval as its length, uuid | `i128` | the type's |

//! | text, bytea, geometry, geography | their bytes | the type's |
//! | vector | four bytes for each element, ordered like floats; one zero | the type's |
//! | numeric, array, types with a normal form | its key, [`nodedb_types::key`] | the type's |
//! | jsonb | its text without the zeros that end fractions | none |
//!
//! This is the equality of `Expr::Compare` (`function::compare`): 1.0 is 1.00 in jsonb, a month is
//! 30 days. Values of NULLs are arbitrary unless [`Column::cleared`] was called.

use std::cmp::Ordering;

use arrow::array::types::{
    ArrowPrimitiveType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, TimestampMicrosecondType,
};
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::buffer::{Buffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use nodedb_expr::batch::array_of;
use nodedb_expr::function::compare::{is_compared_by_key, order, sortable};
use nodedb_types::arrow_map::{arrow_type, value_at};
use nodedb_types::datatype::Physical;
use nodedb_types::value::one_nan_f64;
use nodedb_types::{DataType, Result, Value};
use xxhash_rust::xxh3::xxh3_64;

#[derive(Clone)]
pub(super) enum Column {
    Word(ScalarBuffer<i64>),
    Wide(ScalarBuffer<i128>),

    Bytes(OffsetBuffer<i32>, Buffer),
}

impl Column {
    pub(super) fn new(array: &ArrayRef, data_type: DataType) -> Result<Column> {
        let array = &natural(array, data_type)?;
        Ok(match data_type.physical() {
            _ if data_type.has_normal_form() => {
                Column::new(&super::key::of(array, &data_type), DataType::Bytea)?
            }
            Physical::Bool => Column::Word(
                array
                    .as_boolean()
                    .values()
                    .iter()
                    .map(i64::from)
                    .collect::<Vec<_>>()
                    .into(),
            ),
            Physical::Int2 => widened::<Int16Type>(array, i64::from),
            Physical::Int4 => widened::<Int32Type>(array, i64::from),
            Physical::Date => widened::<Date32Type>(array, i64::from),
            Physical::Int8 => Column::Word(array.as_primitive::<Int64Type>().values().clone()),
            Physical::Timestamp | Physical::TimestampTz => {
                let values = array.as_primitive::<TimestampMicrosecondType>().values();
                Column::Word(values.clone())
            }
            Physical::Float4 => widened::<Float32Type>(array, |v| rank(f64::from(v))),
            Physical::Float8 => widened::<Float64Type>(array, rank),
            Physical::Numeric(Some(_)) => {
                Column::Wide(array.as_primitive::<Decimal128Type>().values().clone())
            }

            Physical::Interval => {
                let spans = sortable(array);
                Column::Wide(spans.as_primitive::<Decimal128Type>().values().clone())
            }
            Physical::Uuid => Column::Wide(uuids(array)),
            Physical::Text => {
                let (offsets, values, _) = array.as_string::<i32>().clone().into_parts();
                Column::Bytes(offsets, values)
            }
            Physical::Bytea | Physical::Geometry | Physical::Geography => {
                let (offsets, values, _) = array.as_binary::<i32>().clone().into_parts();
                Column::Bytes(offsets, values)
            }
            Physical::Vector(_) => vectors(array, data_type)?,
            Physical::Jsonb => documents(array),
            Physical::Numeric(None) | Physical::Array(_) | Physical::Record(_) => {
                Column::new(&super::key::of(array, &data_type), DataType::Bytea)?
            }
        })
    }

    /// Creates a column from an array that [`super::key::of`] has already converted to comparison keys.
    pub(super) fn of_keys(array: &ArrayRef, data_type: DataType) -> Result<Column> {
        match data_type {
            DataType::Interval => Ok(Column::Wide(
                array.as_primitive::<Decimal128Type>().values().clone(),
            )),
            _ if is_compared_by_key(&data_type) => Column::new(array, DataType::Bytea),
            _ => Column::new(array, data_type),
        }
    }

    /// Creates a column that has 1 for each NULL row and 0 for each other row.
    pub(super) fn of_nulls(nulls: Option<&NullBuffer>, rows: usize) -> Column {
        let is_null = |row| i64::from(nulls.is_some_and(|nulls| nulls.is_null(row)));
        Column::Word((0..rows).map(is_null).collect::<Vec<_>>().into())
    }

    /// Sets all NULL rows to the same value, so that they compare and hash as equal.
    pub(super) fn cleared(self, nulls: Option<&NullBuffer>) -> Column {
        let Some(nulls) = nulls else { return self };
        fn clear<T: Copy + Default>(values: &[T], nulls: &NullBuffer) -> Vec<T> {
            let cleared = |(value, valid): (&T, bool)| if valid { *value } else { T::default() };
            values.iter().zip(nulls.iter()).map(cleared).collect()
        }
        match self {
            Column::Word(values) => Column::Word(clear(&values, nulls).into()),
            Column::Wide(values) => Column::Wide(clear(&values, nulls).into()),

            Column::Bytes(offsets, values) => {
                let mut bytes = BytesBuilder::new(nulls.len(), values.len());
                for (row, valid) in nulls.iter().enumerate() {
                    if valid {
                        bytes
                            .values
                            .extend_from_slice(slice(&offsets, &values, row));
                    }
                    bytes.end();
                }
                bytes.finish()
            }
        }
    }

    /// The size of the column's values, in bytes.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Column::Word(values) => values.len() * size_of::<i64>(),
            Column::Wide(values) => values.len() * size_of::<i128>(),

            Column::Bytes(offsets, _) => {
                let last = offsets.len() - 1;
                offsets.len() * size_of::<i32>() + (offsets[last] - offsets[0]) as usize
            }
        }
    }

    /// Whether the column shares its buffer with `array`, and so needs no memory of its own.
    pub(super) fn is_shared_with(&self, array: &ArrayRef) -> bool {
        let own = match self {
            Column::Word(values) => values.inner(),
            Column::Wide(values) => values.inner(),

            Column::Bytes(_, values) => values,
        };
        let data = array.to_data();
        data.buffers()
            .iter()
            .any(|b| b.data_ptr() == own.data_ptr())
    }

    /// Mixes each row's value into that row's hash.
    pub(super) fn mix_into(&self, hashes: &mut [u64]) {
        match self {
            Column::Word(values) => {
                for (hash, value) in hashes.iter_mut().zip(values.iter()) {
                    *hash = mixed(*hash, *value as u64);
                }
            }
            Column::Wide(values) => {
                for (hash, value) in hashes.iter_mut().zip(values.iter()) {
                    *hash = mixed_wide(*hash, *value as u128);
                }
            }

            Column::Bytes(offsets, values) => {
                for (row, hash) in hashes.iter_mut().enumerate() {
                    *hash = mixed(*hash, xxh3_64(slice(offsets, values, row)));
                }
            }
        }
    }

    /// Whether two values of one type are equal.
    pub(super) fn is_equal(&self, row: usize, other: &Column, other_row: usize) -> bool {
        match (self, other) {
            (Column::Word(l), Column::Word(r)) => l[row] == r[other_row],
            (Column::Wide(l), Column::Wide(r)) => l[row] == r[other_row],

            (Column::Bytes(lo, l), Column::Bytes(ro, r)) => {
                slice(lo, l, row) == slice(ro, r, other_row)
            }
            _ => false,
        }
    }

    /// Compares the value at `row` with the value of `other` at `other_row`. Both have the type `data_type`.
    pub(super) fn order(
        &self,
        row: usize,
        other: &Column,
        other_row: usize,
        data_type: DataType,
    ) -> Result<Ordering> {
        Ok(match (self, other) {
            (Column::Word(l), Column::Word(r)) => l[row].cmp(&r[other_row]),
            (Column::Wide(l), Column::Wide(r)) => l[row].cmp(&r[other_row]),

            (Column::Bytes(lo, l), Column::Bytes(ro, r)) => {
                let (l, r) = (slice(lo, l, row), slice(ro, r, other_row));
                if data_type == DataType::Jsonb {
                    let document =
                        |bytes| Value::Jsonb(String::from_utf8_lossy(bytes).into_owned());
                    return order(&document(l), &document(r));
                }
                l.cmp(r)
            }
            _ => {
                let what = "columns of different types were compared";
                return Err(nodedb_types::Failure::internal(what));
            }
        })
    }
}

pub(super) fn slice<'a>(offsets: &OffsetBuffer<i32>, values: &'a Buffer, row: usize) -> &'a [u8] {
    &values[offsets[row] as usize..offsets[row + 1] as usize]
}

/// The array as the type travels; operators of other makes may give another Arrow type.
fn natural(array: &ArrayRef, data_type: DataType) -> Result<ArrayRef> {
    if matches!(data_type, DataType::Vector(_)) || *array.data_type() == arrow_type(&data_type) {
        return Ok(array.clone());
    }
    let rows = 0..array.len();
    let values = rows.map(|row| value_at(array, row, &data_type));
    array_of(&data_type, &values.collect::<Result<Vec<Value>>>()?)
}

fn widened<T: ArrowPrimitiveType>(array: &ArrayRef, widen: impl Fn(T::Native) -> i64) -> Column {
    let values = array.as_primitive::<T>().values();
    Column::Word(values.iter().map(|v| widen(*v)).collect::<Vec<_>>().into())
}

/// Maps a float to an integer with the same sort order. For a negative float, all bits but the sign are inverted.
pub(super) fn rank(v: f64) -> i64 {
    // Minus zero plus zero is zero.
    let bits = (one_nan_f64(v) + 0.0).to_bits() as i64;
    bits ^ ((bits >> 63) & i64::MAX)
}

/// Converts an integer from [`rank`] back to its float.
pub(super) fn ranked(rank: i64) -> f64 {
    f64::from_bits((rank ^ ((rank >> 63) & i64::MAX)) as u64)
}

fn uuids(array: &ArrayRef) -> ScalarBuffer<i128> {
    let ids = array.as_fixed_size_binary();
    let number = |row| {
        let bytes = ids.value(row).first_chunk().copied().unwrap_or_default();
        // Signed numbers in the order of unsigned ones.
        i128::from_be_bytes(bytes) ^ i128::MIN
    };
    (0..ids.len()).map(number).collect::<Vec<_>>().into()
}

struct BytesBuilder {
    lengths: Vec<usize>,
    values: Vec<u8>,
    begun: usize,
}

impl BytesBuilder {
    fn new(rows: usize, bytes: usize) -> BytesBuilder {
        BytesBuilder {
            lengths: Vec::with_capacity(rows),
            values: Vec::with_capacity(bytes),
            begun: 0,
        }
    }

    /// Ends a row's value.
    fn end(&mut self) {
        self.lengths.push(self.values.len() - self.begun);
        self.begun = self.values.len();
    }

    fn finish(self) -> Column {
        let offsets = OffsetBuffer::from_lengths(self.lengths);
        Column::Bytes(offsets, self.values.into())
    }
}

fn vectors(array: &ArrayRef, data_type: DataType) -> Result<Column> {
    let mut bytes = BytesBuilder::new(array.len(), 0);
    for row in 0..array.len() {
        if let Value::Vector(elements) = value_at(array, row, &data_type)? {
            for element in elements {
                let bits = (element + 0.0).to_bits() as i32;
                let ranked = bits ^ ((bits >> 31) & i32::MAX);
                let ordered = (ranked ^ i32::MIN).to_be_bytes();
                bytes.values.extend_from_slice(&ordered);
            }
        }
        bytes.end();
    }
    Ok(bytes.finish())
}

fn documents(array: &ArrayRef) -> Column {
    let (offsets, values, _) = array.as_string::<i32>().clone().into_parts();
    let range = offsets[0] as usize..offsets[offsets.len() - 1] as usize;
    if !values[range.clone()].contains(&b'.') {
        return Column::Bytes(offsets, values);
    }
    let mut bytes = BytesBuilder::new(array.len(), range.len());
    for row in 0..array.len() {
        push_document(slice(&offsets, &values, row), &mut bytes.values);
        bytes.end();
    }
    bytes.finish()
}

/// Appends canonical jsonb text without the zeros that end its numbers' fractions, in which alone
/// equal documents differ.
fn push_document(text: &[u8], out: &mut Vec<u8>) {
    let (mut in_string, mut at) = (false, 0);
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' if in_string => {
                out.push(*byte);
                at += 1;
            }
            b'.' if !in_string => {
                let rest = &text[at + 1..];
                let digits = rest.iter().take_while(|b| b.is_ascii_digit()).count();
                let zeros = rest[..digits].iter().rev().take_while(|b| **b == b'0');
                let kept = digits - zeros.count();
                if kept > 0 {
                    out.extend_from_slice(&text[at..=at + kept]);
                }
                at += 1 + digits;
                continue;
            }
            _ => {}
        }
        out.extend(text.get(at));
        at += 1;
    }
}

/// The initial value of every row hash.
pub(super) const SEED: u64 = 0x9e37_79b9_7f4a_7c15;

/// Mixes a value into a hash, by combining the two halves of a 128-bit product with XOR, as wyhash does.
pub(super) fn mixed(hash: u64, value: u64) -> u64 {
    let product = u128::from(hash ^ value) * 0xe703_7ed1_a0b4_28db;
    (product as u64) ^ (product >> 64) as u64
}

fn mixed_wide(hash: u64, value: u128) -> u64 {
    mixed(mixed(hash, value as u64), (value >> 64) as u64)
}
