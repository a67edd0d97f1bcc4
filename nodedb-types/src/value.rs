//! Values of SQL types.
//!
//! A [`Value`] is one cell, and a [`DataType`] is what its column declares. The text form of values is
//! in [`crate::text`], sortable bytes in [`crate::key`], stored bytes in [`crate::row`], Arrow arrays
//! in [`crate::arrow_map`], and assignment casts in `value/coerce.rs`.

mod array;
mod coerce;
pub mod datatype;
pub mod json;
pub mod key;
mod record;
pub mod row;
pub mod text;
pub mod vector;

#[cfg(test)]
pub(crate) use crate::datatype::ALL_TYPES;
pub use crate::datatype::{DataType, oid};
pub use array::{Array, ArrayView, Dimension, Element};
pub use record::{Record, RecordView};

use crate::datatype::LogicalValue;
use crate::datetime::Interval;
use crate::numeric::Numeric;

/// A single SQL value. Dates are held as days since 1970-01-01, and timestamps as microseconds since then.
#[derive(Clone, PartialEq, Debug)]
pub enum Value {
    Null,
    Bool(bool),
    Int2(i16),
    Int4(i32),
    Int8(i64),
    Float4(f32),
    Float8(f64),
    Numeric(Numeric),
    Text(String),
    Bytea(Vec<u8>),
    Uuid([u8; 16]),
    /// Days since 1970-01-01.
    Date(i32),
    /// Microseconds since 1970-01-01 00:00, no zone.
    Timestamp(i64),
    /// Microseconds since 1970-01-01 00:00 UTC.
    TimestampTz(i64),
    Interval(Interval),
    /// A `jsonb` document as canonical text. Object keys are sorted as in PostgreSQL, and only the last of duplicate keys
    /// is kept.
    Jsonb(String),
    Vector(Vec<f32>),
    /// EWKB bytes of a planar geometry.
    Geometry(Vec<u8>),
    /// A `geography` value: a shape in WGS 84 longitude and latitude (SRID 4326), in PostGIS's binary format EWKB.
    Geography(Vec<u8>),
    Array(Array),
    Logical(LogicalValue),
    Record(Record),
}

impl Value {
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// Returns the type that can be inferred from the value alone, without length, precision or subtype. `None` for NULL.
    pub fn data_type_hint(&self) -> Option<DataType> {
        Some(match self {
            Value::Null => return None,
            Value::Bool(_) => DataType::Bool,
            Value::Int2(_) => DataType::Int2,
            Value::Int4(_) => DataType::Int4,
            Value::Int8(_) => DataType::Int8,
            Value::Float4(_) => DataType::Float4,
            Value::Float8(_) => DataType::Float8,
            Value::Numeric(_) => DataType::Numeric(None),
            Value::Text(_) => DataType::Text(None),
            Value::Bytea(_) => DataType::Bytea,
            Value::Uuid(_) => DataType::Uuid,
            Value::Date(_) => DataType::Date,
            Value::Timestamp(_) => DataType::Timestamp,
            Value::TimestampTz(_) => DataType::TimestampTz,
            Value::Interval(_) => DataType::Interval,
            Value::Jsonb(_) => DataType::Jsonb,
            Value::Vector(elements) => DataType::Vector(u16::try_from(elements.len()).ok()),
            Value::Geometry(_) => DataType::Geometry(None),
            Value::Geography(_) => DataType::Geography(None),
            Value::Array(array) => DataType::Array(array.element()),
            Value::Logical(value) => value.data_type(),
            Value::Record(record) => DataType::Record(record.row_type()),
        })
    }

    /// Returns the name of the value's inferred type ([`Value::data_type_hint`]), for error messages.
    pub fn type_name(&self) -> std::borrow::Cow<'static, str> {
        let of = self.data_type_hint();
        of.map_or("unknown".into(), |of| of.plain_name())
    }

    /// If the type `of` is `char(n)`, pads the text with blanks to `n` characters. Such values are stored without
    /// trailing blanks, but are output with them. Other values are returned unchanged.
    #[must_use]
    pub fn padded(self, of: &DataType) -> Value {
        match (self, *of) {
            (Value::Text(mut text), DataType::Char(length)) => {
                let missing = (length as usize).saturating_sub(text.chars().count());
                crate::budget::reserve(missing);
                text.extend(std::iter::repeat_n(' ', missing));
                Value::Text(text)
            }
            (value, _) => value,
        }
    }
}

/// Replaces any NaN with the positive quiet NaN. Processors produce NaNs of either sign (on x86, `inf - inf` is negative),
/// but SQL has only one NaN.
pub fn one_nan_f64(v: f64) -> f64 {
    if v.is_nan() { f64::NAN.abs() } else { v }
}

/// Like [`one_nan_f64`], but for a `float4`: replaces any NaN with the positive quiet NaN.
pub fn one_nan_f32(v: f32) -> f32 {
    if v.is_nan() { f32::NAN.abs() } else { v }
}

macro_rules! value_from {
    ($($from:ty => $variant:ident),* $(,)?) => {$(
        impl From<$from> for Value {
            fn from(v: $from) -> Value {
                Value::$variant(v.into())
            }
        }
    )*};
}

value_from! {
    bool => Bool, i16 => Int2, i32 => Int4, i64 => Int8, f32 => Float4, f64 => Float8,
    String => Text, &str => Text, Vec<u8> => Bytea, Vec<f32> => Vector, Numeric => Numeric,
}

/// Arrays, such as for `= ANY ($1)`.
macro_rules! array_from {
    ($($from:ty => $element:expr),* $(,)?) => {$(
        impl From<Vec<$from>> for Value {
            fn from(items: Vec<$from>) -> Value {
                let items: Vec<Value> = items.into_iter().map(Value::from).collect();
                Value::Array(Array::new($element, &items).expect("values of its type"))
            }
        }
    )*};
}

array_from! {
    i16 => Element::Int2, i32 => Element::Int4, i64 => Element::Int8, f64 => Element::Float8, String => Element::Text(None),
    &str => Element::Text(None),
}

impl<T: Into<Value>> From<Option<T>> for Value {
    fn from(v: Option<T>) -> Value {
        v.map_or(Value::Null, Into::into)
    }
}
