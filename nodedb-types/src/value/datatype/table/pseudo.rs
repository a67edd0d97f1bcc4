//! The pseudo-types `void`, `trigger` and `record`, and what all enums and all row types have in common.

use super::{Comparison, TypeDefinition, array};
use crate::datatype::{DataType, Datum, LogicalType, Methods, RowType, Storage, oid};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const VOID_TYPE: LogicalType = LogicalType {
    oid: 2278,
    storage: Storage::Text,
};
const TRIGGER_TYPE: LogicalType = LogicalType {
    oid: 2279,
    storage: Storage::Text,
};

pub const VOID: DataType = DataType::Logical(VOID_TYPE);
pub const TRIGGER: DataType = DataType::Logical(TRIGGER_TYPE);
pub const RECORD: DataType = DataType::Record(RowType::ANY);

/// The only value of `void`. Its text is empty.
pub fn void() -> Value {
    VOID_TYPE.value(Datum::Text(String::new()))
}

pub(super) static VOID_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the result of a function that returns nothing",
    length: 4,
    category: "P",
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: |_| Ok(Datum::Text(String::new())),
        output: |_, _| {},
        receive: |_| Ok(Datum::Text(String::new())),
        send: |_| Vec::new(),
        casts: &[],
    }),
    ..TypeDefinition::new(VOID, VOID_TYPE.oid, "void")
};

pub(super) static TRIGGER_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the result of a trigger function",
    length: 4,
    category: "P",
    comparison: Comparison::None,
    methods: Some(&Methods {
        input: |_| no_trigger_value(),
        output: |_, _| {},
        receive: |_| no_trigger_value(),
        send: |_| Vec::new(),
        casts: &[],
    }),
    ..TypeDefinition::new(TRIGGER, TRIGGER_TYPE.oid, "trigger")
};

pub(super) static RECORD_DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a row with any fields",
    array: array(2287, "record[]", "_record"),
    category: "P",
    ..TypeDefinition::new(RECORD, oid::RECORD, "record")
};

/// The type definition that all enums share. It is not in the table of types.
pub(in crate::value::datatype) static ENUM_DEFINITION: TypeDefinition = TypeDefinition {
    array: array(2277, "anyarray", "anyarray"),
    length: 4,
    category: "E",
    ..TypeDefinition::new(DataType::Int8, 3500, "anyenum")
};

fn no_trigger_value() -> Result<Datum> {
    let message = "cannot accept a value of type trigger";
    Err(Failure::new(SqlState::FeatureNotSupported, message))
}
