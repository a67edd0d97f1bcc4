//! The table of types: one definition for each SQL type.
//!
//! Type names in SQL, `pg_type`, `information_schema`, the resolution of overloads and the reference
//! documentation all read [`TYPES`].
//!
//! To add a type, write a module under `table/` with a [`LogicalType`](super::LogicalType), its
//! [`Methods`] and its definition, and list the definition in [`TYPES`]. Its functions and operators
//! are entries of the function table in `nodedb-expr`.

pub mod bit;
pub mod box2d;
pub mod box3d;
pub mod bpchar;
pub mod citext;
pub mod counter;
pub mod geometric;
pub mod h3index;
pub mod halfvec;
pub mod hstore;
pub mod identifier;
pub mod json;
pub mod jsonpath;
pub mod ltree;
pub mod macaddr;
pub mod network;
pub mod numbers;
pub mod pseudo;
pub mod range;
pub mod refcursor;
pub mod regconfig;
pub mod snapshot;
pub mod sparsevec;
pub mod string;
pub mod tid;
pub mod time;
pub mod timetz;
pub mod tsquery;
pub mod tsvector;

use super::{DataType, Datum, Methods, oid};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// The definitions of all built-in SQL types. An array type has no entry of its own: it is described in the entry
/// of its element type.
pub static TYPES: &[&TypeDefinition] = &[
    &BOOL,
    &BYTEA,
    &INT8,
    &INT2,
    &INT4,
    &TEXT,
    &FLOAT4,
    &FLOAT8,
    &DATE,
    &TIMESTAMP,
    &TIMESTAMPTZ,
    &INTERVAL,
    &NUMERIC,
    &UUID,
    &JSONB,
    &VECTOR,
    &GEOMETRY,
    &GEOGRAPHY,
    &box2d::DEFINITION,
    &box3d::DEFINITION,
    &h3index::DEFINITION,
    &tid::DEFINITION,
    &bpchar::DEFINITION,
    &string::VARCHAR_DEFINITION,
    &time::DEFINITION,
    &timetz::DEFINITION,
    &json::DEFINITION,
    &jsonpath::DEFINITION,
    &tsvector::DEFINITION,
    &tsquery::DEFINITION,
    &regconfig::CONFIGURATION_DEFINITION,
    &regconfig::DICTIONARY_DEFINITION,
    &bit::BIT_DEFINITION,
    &bit::VARBIT_DEFINITION,
    &network::INET_DEFINITION,
    &network::CIDR_DEFINITION,
    &macaddr::MACADDR_DEFINITION,
    &macaddr::MACADDR8_DEFINITION,
    &citext::DEFINITION,
    &range::INT4[0],
    &range::INT4[1],
    &range::INT8[0],
    &range::INT8[1],
    &range::NUM[0],
    &range::NUM[1],
    &range::TS[0],
    &range::TS[1],
    &range::TSTZ[0],
    &range::TSTZ[1],
    &range::DATE[0],
    &range::DATE[1],
    &hstore::DEFINITION,
    &ltree::DEFINITION,
    &ltree::PATTERN_DEFINITION,
    &ltree::SEARCH_DEFINITION,
    &geometric::DEFINITIONS[0],
    &geometric::DEFINITIONS[1],
    &geometric::DEFINITIONS[2],
    &geometric::DEFINITIONS[3],
    &geometric::DEFINITIONS[4],
    &geometric::DEFINITIONS[5],
    &geometric::DEFINITIONS[6],
    &snapshot::DEFINITION,
    &snapshot::TXID_DEFINITION,
    &halfvec::DEFINITION,
    &sparsevec::DEFINITION,
    &pseudo::RECORD_DEFINITION,
    &pseudo::VOID_DEFINITION,
    &pseudo::TRIGGER_DEFINITION,
    &refcursor::DEFINITION,
    &string::NAME_DEFINITION,
    &string::CHAR_DEFINITION,
    &identifier::DEFINITIONS[0],
    &identifier::DEFINITIONS[1],
    &identifier::DEFINITIONS[2],
    &identifier::DEFINITIONS[3],
    &identifier::DEFINITIONS[4],
    &identifier::DEFINITIONS[5],
    &identifier::DEFINITIONS[6],
    &identifier::DEFINITIONS[7],
    &identifier::DEFINITIONS[8],
    &identifier::DEFINITIONS[9],
    &counter::DEFINITIONS[0],
    &counter::DEFINITIONS[1],
    &counter::DEFINITIONS[2],
    &counter::DEFINITIONS[3],
    &numbers::INT2_DEFINITION,
    &numbers::OID_DEFINITION,
    &string::ACLITEM_DEFINITION,
    &string::ANYARRAY_DEFINITION,
    &string::INTERNAL[0],
    &string::INTERNAL[1],
    &string::INTERNAL[2],
    &string::INTERNAL[3],
];

/// Which comparison operators a SQL type supports: none, only equality, or also ordering.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Comparison {
    /// The type has no comparison operators. Its values cannot be compared, grouped, sorted or indexed.
    None,
    /// The type's values can be compared with `=` and `<>`, but they have no order.
    Equality,
    /// The type's values can be ordered, so it supports `=`, `<>`, `<`, `<=`, `>` and `>=`.
    Order,
}

/// The OID and the names of a built-in array type, such as `integer[]`. It is part of its element type's
/// definition.
#[derive(Clone, Copy, Debug)]
pub struct ArrayDefinition {
    pub oid: u32,
    pub name: &'static str,
    pub catalog_name: &'static str,
}

/// The rules for the declared length of a logical type that is stored as `bytea`, such as the 8 in `bit(8)`.
#[derive(Clone, Copy)]
pub struct LengthModifier {
    pub max: u32,
    /// Checks a value's stored bytes against the length that its type declares, such as the 8 in `bit(8)`. Fails if the
    /// value does not fit.
    pub check: fn(&[u8], usize) -> Result<()>,
}

/// A function that converts a value to the form in which it is compared, such as lower case for `citext`. Values
/// that are equal in SQL give identical results. See [`TypeDefinition::normal_form`].
pub type NormalForm = fn(Datum<&str, &[u8]>) -> Datum;

/// The definition of a type, independent of modifiers such as a length.
pub struct TypeDefinition {
    /// The type that this definition describes, without modifiers such as a precision.
    pub data_type: DataType,
    pub oid: u32,
    /// The name that PostgreSQL prints, such as `integer`.
    pub name: &'static str,
    /// The name in `pg_type`, such as `int4`.
    pub catalog_name: &'static str,
    /// Alternative SQL names of the type, such as `int` for `integer`.
    pub aliases: &'static [&'static str],
    /// A one-line description of the type, for the reference documentation.
    pub summary: &'static str,
    /// The type's array type. `None` if it has none.
    pub array: Option<ArrayDefinition>,
    /// `pg_type.typlen`: the size in PostgreSQL's memory, -1 if it varies.
    pub length: i16,
    /// The letter of the type's category, as in `pg_type.typcategory`: for example `N` for numbers and `S` for strings.
    pub category: &'static str,
    /// Whether this is a preferred type of its category. Overload resolution favours preferred types.
    pub is_preferred: bool,
    pub comparison: Comparison,
    /// The number of fractional digits of a second, for date and time types.
    pub datetime_precision: Option<u8>,
    /// Whether the type's text form is a JSON document. JSON output embeds such a value directly instead of quoting it as a
    /// string.
    pub is_json: bool,
    /// The functions that parse, format and cast values, if this is a logical type such as `bit` or `citext`. `None`
    /// for basic types such as `integer`, which the module `text` and the protocols convert directly.
    pub methods: Option<&'static Methods>,
    pub length_modifier: Option<LengthModifier>,
    /// Converts a value to a canonical form for comparing, grouping and indexing. It is set only for logical types whose
    /// equal values can be stored differently, such as `'A'` and `'a'` in `citext`.
    pub normal_form: Option<NormalForm>,
}

impl TypeDefinition {
    /// An ordered type of varying length without arrays.
    const fn new(data_type: DataType, oid: u32, name: &'static str) -> TypeDefinition {
        TypeDefinition {
            data_type,
            oid,
            name,
            catalog_name: name,
            aliases: &[],
            summary: "",
            array: None,
            length: -1,
            category: "U",
            is_preferred: false,
            comparison: Comparison::Order,
            datetime_precision: None,
            is_json: false,
            methods: None,
            length_modifier: None,
            normal_form: None,
        }
    }

    /// Iterates over the type's SQL name, its name in `pg_type` and its aliases, such as `integer`, `int4` and `int`.
    /// All are in lower case.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        let aliases = self.aliases.iter().copied();
        [self.name, self.catalog_name].into_iter().chain(aliases)
    }
}

const fn array(oid: u32, name: &'static str, catalog: &'static str) -> Option<ArrayDefinition> {
    Some(ArrayDefinition {
        oid,
        name,
        catalog_name: catalog,
    })
}

/// The error for bytes that are not the binary form of a value.
fn bad_binary(type_name: &str) -> Failure {
    let message = format!("incorrect binary data format for type {type_name}");
    Failure::new(SqlState::InvalidBinaryRepresentation, message)
}

impl DataType {
    /// Returns the definition of the type. For an array type, it returns the definition of the element type.
    pub fn definition(&self) -> &'static TypeDefinition {
        match self {
            DataType::Bool => &BOOL,
            DataType::Bytea => &BYTEA,
            DataType::Int8 => &INT8,
            DataType::Int2 => &INT2,
            DataType::Int4 => &INT4,
            DataType::Text(None) => &TEXT,
            DataType::Float4 => &FLOAT4,
            DataType::Float8 => &FLOAT8,
            DataType::Date => &DATE,
            DataType::Timestamp => &TIMESTAMP,
            DataType::TimestampTz => &TIMESTAMPTZ,
            DataType::Interval => &INTERVAL,
            DataType::Rounded(of, _) => of.data_type().definition(),
            DataType::Numeric(_) | DataType::WideNumeric(..) => &NUMERIC,
            DataType::Uuid => &UUID,
            DataType::Jsonb => &JSONB,
            DataType::Vector(_) => &VECTOR,
            DataType::Geometry(_) => &GEOMETRY,
            DataType::Geography(_) => &GEOGRAPHY,
            DataType::Char(_) => &bpchar::DEFINITION,
            DataType::Text(Some(_)) => string::definition(*self),
            DataType::Array(element) => DataType::from(*element).definition(),
            DataType::Logical(logical) => logical.definition(),
            DataType::Record(_) => &pseudo::RECORD_DEFINITION,
        }
    }
}

static BOOL: TypeDefinition = TypeDefinition {
    catalog_name: "bool",
    summary: "true or false",
    array: array(1000, "boolean[]", "_bool"),
    length: 1,
    category: "B",
    is_preferred: true,
    ..TypeDefinition::new(DataType::Bool, oid::BOOL, "boolean")
};

static BYTEA: TypeDefinition = TypeDefinition {
    summary: "a string of bytes",
    array: array(1001, "bytea[]", "_bytea"),
    ..TypeDefinition::new(DataType::Bytea, oid::BYTEA, "bytea")
};

static INT8: TypeDefinition = TypeDefinition {
    catalog_name: "int8",
    summary: "a 64-bit integer",
    array: array(1016, "bigint[]", "_int8"),
    length: 8,
    category: "N",
    ..TypeDefinition::new(DataType::Int8, oid::INT8, "bigint")
};

static INT2: TypeDefinition = TypeDefinition {
    catalog_name: "int2",
    summary: "a 16-bit integer",
    array: array(1005, "smallint[]", "_int2"),
    length: 2,
    category: "N",
    ..TypeDefinition::new(DataType::Int2, oid::INT2, "smallint")
};

static INT4: TypeDefinition = TypeDefinition {
    catalog_name: "int4",
    aliases: &["int"],
    summary: "a 32-bit integer",
    array: array(1007, "integer[]", "_int4"),
    length: 4,
    category: "N",
    ..TypeDefinition::new(DataType::Int4, oid::INT4, "integer")
};

static TEXT: TypeDefinition = TypeDefinition {
    summary: "UTF-8 text, sorted by code point",
    array: array(1009, "text[]", "_text"),
    category: "S",
    is_preferred: true,
    ..TypeDefinition::new(DataType::Text(None), oid::TEXT, "text")
};

static FLOAT4: TypeDefinition = TypeDefinition {
    catalog_name: "float4",
    summary: "a 32-bit floating-point number",
    array: array(1021, "real[]", "_float4"),
    length: 4,
    category: "N",
    ..TypeDefinition::new(DataType::Float4, oid::FLOAT4, "real")
};

static FLOAT8: TypeDefinition = TypeDefinition {
    catalog_name: "float8",
    aliases: &["float"],
    summary: "a 64-bit floating-point number",
    array: array(1022, "double precision[]", "_float8"),
    length: 8,
    category: "N",
    is_preferred: true,
    ..TypeDefinition::new(DataType::Float8, oid::FLOAT8, "double precision")
};

static DATE: TypeDefinition = TypeDefinition {
    summary: "a calendar date",
    array: array(1182, "date[]", "_date"),
    length: 4,
    category: "D",
    datetime_precision: Some(0),
    ..TypeDefinition::new(DataType::Date, oid::DATE, "date")
};

static TIMESTAMP: TypeDefinition = TypeDefinition {
    catalog_name: "timestamp",
    summary: "a date and a time of day",
    array: array(1115, "timestamp without time zone[]", "_timestamp"),
    length: 8,
    category: "D",
    datetime_precision: Some(6),
    ..TypeDefinition::new(
        DataType::Timestamp,
        oid::TIMESTAMP,
        "timestamp without time zone",
    )
};

static TIMESTAMPTZ: TypeDefinition = TypeDefinition {
    catalog_name: "timestamptz",
    summary: "a point in time, shown in the session's time zone",
    array: array(1185, "timestamp with time zone[]", "_timestamptz"),
    length: 8,
    category: "D",
    is_preferred: true,
    datetime_precision: Some(6),
    ..TypeDefinition::new(
        DataType::TimestampTz,
        oid::TIMESTAMPTZ,
        "timestamp with time zone",
    )
};

static INTERVAL: TypeDefinition = TypeDefinition {
    summary: "a duration in months, days and microseconds",
    array: array(1187, "interval[]", "_interval"),
    length: 16,
    category: "T",
    datetime_precision: Some(6),
    ..TypeDefinition::new(DataType::Interval, oid::INTERVAL, "interval")
};

static NUMERIC: TypeDefinition = TypeDefinition {
    aliases: &["decimal"],
    summary: "an exact decimal of any precision",
    array: array(1231, "numeric[]", "_numeric"),
    category: "N",
    ..TypeDefinition::new(DataType::Numeric(None), oid::NUMERIC, "numeric")
};

static UUID: TypeDefinition = TypeDefinition {
    summary: "a universally unique identifier",
    array: array(2951, "uuid[]", "_uuid"),
    length: 16,
    ..TypeDefinition::new(DataType::Uuid, oid::UUID, "uuid")
};

static JSONB: TypeDefinition = TypeDefinition {
    summary: "a JSON document with sorted, unique keys",
    array: array(3807, "jsonb[]", "_jsonb"),
    is_json: true,
    ..TypeDefinition::new(DataType::Jsonb, oid::JSONB, "jsonb")
};

static VECTOR: TypeDefinition = TypeDefinition {
    summary: "a vector of 32-bit floating-point numbers",
    array: array(16388, "vector[]", "_vector"),
    ..TypeDefinition::new(DataType::Vector(None), oid::VECTOR, "vector")
};

static GEOMETRY: TypeDefinition = TypeDefinition {
    summary: "a shape in the plane",
    array: array(16389, "geometry[]", "_geometry"),
    ..TypeDefinition::new(DataType::Geometry(None), oid::GEOMETRY, "geometry")
};

static GEOGRAPHY: TypeDefinition = TypeDefinition {
    summary: "a shape on the WGS 84 ellipsoid",
    array: array(16390, "geography[]", "_geography"),
    ..TypeDefinition::new(DataType::Geography(None), oid::GEOGRAPHY, "geography")
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::Element;

    #[test]
    fn definitions_are_consistent() {
        for (at, definition) in TYPES.iter().enumerate() {
            let data_type = definition.data_type;
            assert!(std::ptr::eq(data_type.definition(), *definition));
            assert!(!definition.summary.is_empty());
            let element = Element::of(data_type).map(DataType::from);
            assert_eq!(element == Some(data_type), definition.array.is_some());
            assert_eq!(
                matches!(data_type, DataType::Logical(_)),
                definition.methods.is_some()
            );
            assert_eq!(
                DataType::from_spelling(&data_type.spelling()),
                Some(data_type)
            );
            for other in &TYPES[..at] {
                assert_ne!(definition.oid, other.oid);
                assert!(
                    definition
                        .names()
                        .all(|name| name == "char" || other.names().all(|n| n != name))
                );
            }
        }
    }
}
