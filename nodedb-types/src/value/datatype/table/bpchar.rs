//! `bpchar`: text that keeps its trailing blanks, and is compared without them.
//!
//! It shares its OID with `char(n)`, whose values are stored without blanks because `n` determines them. A `bpchar`
//! is the type of a column or a parameter without a length, and of a `CASE` or a `UNION` of different lengths.

use super::citext::{TEXT_METHODS, text_of};
use super::{TypeDefinition, array};
use crate::datatype::{DataType, Datum, LogicalType, Storage, oid};
use crate::value::Value;

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    catalog_name: "bpchar",
    aliases: &["char"],
    summary: "text that is padded with blanks to a fixed length",
    array: array(1014, "character[]", "_bpchar"),
    category: "S",
    methods: Some(&TEXT_METHODS),
    normal_form: Some(|datum| Datum::Text(text_of(datum).trim_end_matches(' ').to_owned())),
    ..TypeDefinition::new(DataType::BPCHAR, oid::BPCHAR, "character")
};

impl DataType {
    /// PostgreSQL's `bpchar` (blank-padded character) type: like `char(n)`, but without a length.
    pub const BPCHAR: DataType = DataType::Logical(LogicalType {
        oid: oid::BPCHAR,
        storage: Storage::Text,
    });

    /// Whether the type is `char(n)` or `bpchar`, whose comparisons ignore trailing blanks.
    pub fn is_blank_padded(self) -> bool {
        matches!(self, DataType::Char(_) | DataType::BPCHAR)
    }

    /// Whether the type is `text`, `varchar`, `char(n)`, `bpchar` or one of the [other string types](super::string).
    pub fn is_string(self) -> bool {
        matches!(self, DataType::Text(_)) || self.is_blank_padded()
    }
}

/// Returns the text of a `bpchar` with its trailing blanks. Returns `None` for a value of another type.
pub fn with_blanks(value: &Value) -> Option<&str> {
    match value {
        Value::Logical(own) if own.data_type() == DataType::BPCHAR => Some(text_of(own.datum())),
        _ => None,
    }
}

/// Converts a `bpchar` to a `text`, which removes its trailing blanks. Returns `None` for a value of another type.
pub fn trimmed(value: &Value) -> Option<Value> {
    Some(with_blanks(value)?.trim_end_matches(' ').into())
}
