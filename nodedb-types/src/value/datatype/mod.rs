//! SQL data types.
//!
//! A [`DataType`] is the declared type of a column or an expression. [`TYPES`] has the definition of
//! each type: names, OIDs, category and comparison operators.
//!
//! Every type has a [`Physical`] type, which decides how its values are encoded in rows, keys, Arrow
//! arrays and column segments. A [`LogicalType`] reuses the encoding of a physical type and takes its
//! text form, binary form and casts from its definition. So it needs no change to any codec.
//!
//! Enums and row types have their definitions in a registry, where a handle in the `DataType` finds them.

mod declared;
mod describe;
mod enumeration;
mod interval_fields;
mod logical;
mod physical;
mod registry;
mod rounded;
pub(crate) mod row_type;
pub mod table;
mod user;

pub use declared::{Declared, STANDARD_DOMAINS};
pub use describe::oid;
#[cfg(test)]
pub(crate) use describe::tests::ALL as ALL_TYPES;
pub use enumeration::{Enum, Label};
pub use interval_fields::{IntervalField, IntervalFields};
pub use logical::{Cast, Datum, LogicalType, LogicalValue, Methods, Storage};
pub use physical::Physical;
pub use registry::{Pin, PinCollector};
pub use rounded::{PRECISION_MAX, Temporal};
pub(crate) use row_type::too_deep;
pub use row_type::{Field, RowType};
pub use table::identifier::Registry;
pub use table::{Comparison, TYPES, TypeDefinition};

use crate::value::Element;

/// The type of a column or an expression.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum DataType {
    Bool,
    Int2,
    Int4,
    Int8,
    Float4,
    Float8,
    /// `NUMERIC`, or `NUMERIC(precision, scale)` with a precision of at most 38 digits.
    Numeric(Option<(u8, u8)>),
    /// A `NUMERIC(precision, scale)` that the `Numeric` variant cannot represent: it has more than 38 digits, a
    /// negative scale, or a scale above its precision. It appears only in declarations and as the target of a cast. The
    /// values themselves have the type `NUMERIC` without modifiers.
    WideNumeric(u16, i16),
    /// `TEXT`, `VARCHAR(n)` with its limit in characters, or one of the [other string types](table::string), such as `name`.
    /// Read the limit with [`DataType::characters`].
    Text(Option<u32>),
    /// `CHAR(n)`: text whose trailing blanks are not significant. Values are stored without them, and
    /// results are padded to n characters. Without a length it is [`DataType::BPCHAR`].
    Char(u32),
    Bytea,
    Uuid,
    Date,
    Timestamp,
    TimestampTz,
    Interval,
    /// A time type with a declared number of fractional digits of a second, such as `timestamp(3)`. It appears only in
    /// declarations and as the target of a cast. Values and expressions have the plain type, such as `timestamp`.
    Rounded(Temporal, u8),
    Jsonb,
    /// `VECTOR(n)`; `None` for an expression whose dimension is not known.
    Vector(Option<u16>),
    /// `GEOMETRY`: a shape in a plane. It holds the required subtype if one is declared, as in `geometry(point)`.
    Geometry(Option<crate::geo::Subtype>),
    /// `GEOGRAPHY`: a shape on the WGS 84 ellipsoid. It holds the required subtype if one is declared, as in
    /// `geography(point)`.
    Geography(Option<crate::geo::Subtype>),
    Array(Element),
    /// A type that has its own OID but is stored as `int8`, `text` or `bytea`. Examples are enums, `bit` and `citext`.
    Logical(LogicalType),
    Record(RowType),
}

impl DataType {
    /// `numeric(precision, scale)`. `None` if one of them is out of range.
    pub fn numeric(precision: i64, scale: i64) -> Option<DataType> {
        let max = i64::from(crate::limits::NUMERIC_PRECISION_MAX);
        if precision <= crate::numeric::DIGITS_MAX.into() && precision >= scale.max(1) && scale >= 0
        {
            return Some(DataType::Numeric(Some((precision as u8, scale as u8))));
        }
        let is_valid = (1..=max).contains(&precision) && (-max..=max).contains(&scale);
        is_valid.then_some(DataType::WideNumeric(precision as u16, scale as i16))
    }

    /// Whether values are converted to a [normal form](TypeDefinition::normal_form) before they are compared. For
    /// example, `citext` is compared in lower case.
    pub fn has_normal_form(&self) -> bool {
        matches!(self, DataType::Logical(_)) && self.definition().normal_form.is_some()
    }
}
