//! Physical types: the encodings that rows, keys, Arrow arrays and column segments know.

use super::{DataType, RowType, Storage, Temporal};
use crate::value::Element;

/// The storage encoding of a SQL type. Several types can share one: `text` and `varchar(10)` are both `Text`. A
/// modifier is included only if it affects the encoding, as the precision of a `numeric` does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Physical {
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    /// A `numeric`, with its precision and scale if they are declared.
    Numeric(Option<(u8, u8)>),
    Text,
    Bytea,
    Uuid,
    Date,
    Timestamp,
    TimestampTz,
    Interval,
    Jsonb,
    /// A `vector`, with its number of dimensions if that is declared.
    Vector(Option<u16>),
    Geometry,
    Geography,
    Array(Element),
    Record(RowType),
}

impl DataType {
    /// Returns the physical type, which determines how values of this type are encoded. It needs no catalog lookup, so
    /// cores can call it for any type.
    #[inline(always)]
    pub fn physical(&self) -> Physical {
        match *self {
            DataType::Bool => Physical::Bool,
            DataType::Int2 => Physical::Int2,
            DataType::Int4 => Physical::Int4,
            DataType::Int8 | DataType::Rounded(Temporal::Time | Temporal::TimeTz, _) => {
                Physical::Int8
            }
            DataType::Float4 => Physical::Float4,
            DataType::Float8 => Physical::Float8,
            DataType::Numeric(size) => Physical::Numeric(size),
            DataType::WideNumeric(..) => Physical::Numeric(None),
            DataType::Text(_) | DataType::Char(_) => Physical::Text,
            DataType::Bytea => Physical::Bytea,
            DataType::Uuid => Physical::Uuid,
            DataType::Date => Physical::Date,
            DataType::Timestamp | DataType::Rounded(Temporal::Timestamp, _) => Physical::Timestamp,
            DataType::TimestampTz | DataType::Rounded(Temporal::TimestampTz, _) => {
                Physical::TimestampTz
            }
            DataType::Interval | DataType::Rounded(Temporal::Interval, _) => Physical::Interval,
            DataType::Jsonb => Physical::Jsonb,
            DataType::Vector(dimensions) => Physical::Vector(dimensions),
            DataType::Geometry(_) => Physical::Geometry,
            DataType::Geography(_) => Physical::Geography,
            DataType::Array(element) => Physical::Array(element),
            DataType::Record(row) => Physical::Record(row),
            DataType::Logical(logical) => match logical.storage {
                Storage::Int8 | Storage::Enum(_) => Physical::Int8,
                Storage::Text => Physical::Text,
                Storage::Bytes(_) => Physical::Bytea,
            },
        }
    }

    /// Whether values of this type can be stored out of line when their row is too large.
    pub fn can_be_out_of_line(&self) -> bool {
        match self {
            DataType::Geometry(of) | DataType::Geography(of) => {
                of.and_then(|of| of.kind()) != Some(crate::geo::Kind::Point)
            }
            _ => matches!(
                self.physical(),
                Physical::Text | Physical::Jsonb | Physical::Bytea | Physical::Array(_)
            ),
        }
    }
}
