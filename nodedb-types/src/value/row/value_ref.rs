//! A value that borrows its bytes from where it is stored.

use crate::datatype::{LogicalValue, Physical};
use crate::datetime::Interval;
use crate::failure::Result;
use crate::numeric::NumericRef;
use crate::simd::distance::bytes_of;
use crate::value::{ArrayView, DataType, RecordView, Value};

use super::malformed;

/// A single SQL value that borrows its text or bytes, for example from an encoded row. [`Value`] is the owned form.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum ValueRef<'a> {
    Null,
    Bool(bool),
    Int2(i16),
    Int4(i32),
    Int8(i64),
    Float4(f32),
    Float8(f64),
    Numeric(NumericRef<'a>),
    Text(&'a str),
    Bytea(&'a [u8]),
    Uuid([u8; 16]),
    Date(i32),
    Timestamp(i64),
    TimestampTz(i64),
    Interval(Interval),
    Jsonb(&'a str),
    Vector(VectorRef<'a>),
    /// A planar geometry, as EWKB bytes.
    Geometry(&'a [u8]),
    /// A geography, as EWKB bytes.
    Geography(&'a [u8]),
    Array(ArrayView<'a>),
    Logical(LogicalValue<&'a str, &'a [u8]>),
    Record(RecordView<'a>),
}

/// A borrowed vector, held as little-endian bytes that need not be aligned. Equality is bitwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct VectorRef<'a> {
    bytes: &'a [u8],
}

impl<'a> VectorRef<'a> {
    /// Wraps the stored bytes of a vector. `None` if their length is not a multiple of four.
    pub fn new(bytes: &'a [u8]) -> Option<VectorRef<'a>> {
        bytes
            .len()
            .is_multiple_of(size_of::<f32>())
            .then_some(VectorRef { bytes })
    }

    /// The number of dimensions.
    pub fn len(&self) -> usize {
        self.bytes.len() / size_of::<f32>()
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The elements as little-endian bytes, the form that the kernels of [`crate::vector`] take.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = f32> + use<'a> {
        let (elements, _) = self.bytes.as_chunks::<4>();
        elements.iter().map(|element| f32::from_le_bytes(*element))
    }

    /// Copies the elements into `out`. Panics unless `out` has [`VectorRef::len`] elements.
    pub fn copy_to(&self, out: &mut [f32]) {
        assert_eq!(out.len(), self.len(), "the target has other dimensions");
        for (target, element) in out.iter_mut().zip(self.iter()) {
            *target = element;
        }
    }

    pub fn to_vec(&self) -> Vec<f32> {
        self.iter().collect()
    }
}

impl<'a> From<&'a [f32]> for VectorRef<'a> {
    fn from(elements: &'a [f32]) -> VectorRef<'a> {
        VectorRef {
            bytes: bytes_of(elements),
        }
    }
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    fn from(value: &'a Value) -> ValueRef<'a> {
        match value {
            Value::Null => ValueRef::Null,
            Value::Bool(v) => ValueRef::Bool(*v),
            Value::Int2(v) => ValueRef::Int2(*v),
            Value::Int4(v) => ValueRef::Int4(*v),
            Value::Int8(v) => ValueRef::Int8(*v),
            Value::Float4(v) => ValueRef::Float4(*v),
            Value::Float8(v) => ValueRef::Float8(*v),
            Value::Numeric(v) => ValueRef::Numeric(v.borrowed()),
            Value::Text(v) => ValueRef::Text(v),
            Value::Bytea(v) => ValueRef::Bytea(v),
            Value::Uuid(v) => ValueRef::Uuid(*v),
            Value::Date(v) => ValueRef::Date(*v),
            Value::Timestamp(v) => ValueRef::Timestamp(*v),
            Value::TimestampTz(v) => ValueRef::TimestampTz(*v),
            Value::Interval(v) => ValueRef::Interval(*v),
            Value::Jsonb(v) => ValueRef::Jsonb(v),
            Value::Vector(v) => ValueRef::Vector(VectorRef::from(v.as_slice())),
            Value::Geometry(v) => ValueRef::Geometry(v),
            Value::Geography(v) => ValueRef::Geography(v),
            Value::Array(v) => ValueRef::Array(v.view()),
            Value::Logical(v) => ValueRef::Logical(v.borrowed()),
            Value::Record(v) => ValueRef::Record(v.view()),
        }
    }
}

impl<'a> ValueRef<'a> {
    pub fn is_null(&self) -> bool {
        matches!(self, ValueRef::Null)
    }

    /// Copies the borrowed value into an owned [`Value`].
    pub fn to_owned(&self) -> Value {
        match *self {
            ValueRef::Null => Value::Null,
            ValueRef::Bool(v) => Value::Bool(v),
            ValueRef::Int2(v) => Value::Int2(v),
            ValueRef::Int4(v) => Value::Int4(v),
            ValueRef::Int8(v) => Value::Int8(v),
            ValueRef::Float4(v) => Value::Float4(v),
            ValueRef::Float8(v) => Value::Float8(v),
            ValueRef::Numeric(v) => Value::Numeric(v.to_owned()),
            ValueRef::Text(v) => Value::Text(v.to_string()),
            ValueRef::Bytea(v) => Value::Bytea(v.to_vec()),
            ValueRef::Uuid(v) => Value::Uuid(v),
            ValueRef::Date(v) => Value::Date(v),
            ValueRef::Timestamp(v) => Value::Timestamp(v),
            ValueRef::TimestampTz(v) => Value::TimestampTz(v),
            ValueRef::Interval(v) => Value::Interval(v),
            ValueRef::Jsonb(v) => Value::Jsonb(v.to_string()),
            ValueRef::Vector(v) => Value::Vector(v.to_vec()),
            ValueRef::Geometry(v) => Value::Geometry(v.to_vec()),
            ValueRef::Geography(v) => Value::Geography(v.to_vec()),
            ValueRef::Array(v) => Value::Array(v.to_owned()),
            ValueRef::Logical(v) => v.to_value(),
            ValueRef::Record(v) => Value::Record(v.to_owned()),
        }
    }

    /// Decodes a value of `data_type` from the bytes of a stored, non-NULL column.
    pub fn read(bytes: &'a [u8], data_type: &DataType) -> Result<ValueRef<'a>> {
        Ok(match data_type.physical() {
            Physical::Bool => match bytes {
                [bit @ 0..=1] => ValueRef::Bool(*bit == 1),
                _ => return Err(malformed("not a boolean")),
            },
            Physical::Int2 => ValueRef::Int2(i16::from_le_bytes(exactly(bytes)?)),
            Physical::Int4 => ValueRef::Int4(i32::from_le_bytes(exactly(bytes)?)),
            Physical::Int8 => {
                ValueRef::Int8(i64::from_le_bytes(exactly(bytes)?)).with_type(data_type)
            }
            Physical::Float4 => ValueRef::Float4(f32::from_le_bytes(exactly(bytes)?)),
            Physical::Float8 => ValueRef::Float8(f64::from_le_bytes(exactly(bytes)?)),
            Physical::Numeric(_) => ValueRef::Numeric(NumericRef::from_bytes(bytes)?),
            Physical::Text => ValueRef::Text(utf8(bytes)?).with_type(data_type),
            Physical::Bytea => ValueRef::Bytea(bytes).with_type(data_type),
            Physical::Uuid => ValueRef::Uuid(exactly(bytes)?),
            Physical::Date => ValueRef::Date(i32::from_le_bytes(exactly(bytes)?)),
            Physical::Timestamp => ValueRef::Timestamp(i64::from_le_bytes(exactly(bytes)?)),
            Physical::TimestampTz => ValueRef::TimestampTz(i64::from_le_bytes(exactly(bytes)?)),
            Physical::Interval => {
                let bytes: [u8; 16] = exactly(bytes)?;
                ValueRef::Interval(Interval {
                    months: i32::from_le_bytes(exactly(&bytes[..4])?),
                    days: i32::from_le_bytes(exactly(&bytes[4..8])?),
                    micros: i64::from_le_bytes(exactly(&bytes[8..])?),
                })
            }
            Physical::Jsonb => ValueRef::Jsonb(utf8(bytes)?),
            Physical::Vector(_) => {
                let elements = VectorRef::new(bytes);
                ValueRef::Vector(elements.ok_or_else(|| malformed("not whole floats"))?)
            }
            Physical::Geometry => ValueRef::Geometry(bytes),
            Physical::Geography => ValueRef::Geography(bytes),
            Physical::Array(element) => ValueRef::Array(ArrayView::new(element, bytes)?),
            Physical::Record(of) => RecordView::read(of, bytes)?,
        })
    }
}

fn exactly<const N: usize>(bytes: &[u8]) -> Result<[u8; N]> {
    bytes
        .try_into()
        .map_err(|_| malformed("a column of another length than its type"))
}

fn utf8(bytes: &[u8]) -> Result<&str> {
    std::str::from_utf8(bytes).map_err(|_| malformed("text that is not UTF-8"))
}
