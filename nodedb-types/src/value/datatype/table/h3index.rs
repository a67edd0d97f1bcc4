//! `h3index`: a cell of the H3 grid, 64 bits that are written in hexadecimal digits.
//!
//! Input takes any number. The functions check that it names a cell.

use super::{TypeDefinition, array};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 16451,
    storage: Storage::Int8,
};

pub const H3INDEX: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "a cell of the H3 grid",
    array: array(16452, "h3index[]", "_h3index"),
    length: 8,
    methods: Some(&Methods {
        input,
        output: |datum, out| out.push_str(&format!("{:x}", number_of(datum))),
        receive,
        send: |datum| number_of(datum).to_be_bytes().to_vec(),
        casts: &[
            Cast {
                from: H3INDEX,
                to: DataType::Int8,
                is_implicit: false,
                convert: |cell| bits(cell).map(|bits| Value::Int8(bits as i64)),
            },
            Cast {
                from: DataType::Int8,
                to: H3INDEX,
                is_implicit: false,
                convert: |number| match number {
                    Value::Int8(number) => Ok(value(*number as u64)),
                    other => Err(Cast::wrong_value(other)),
                },
            },
        ],
    }),
    ..TypeDefinition::new(H3INDEX, LOGICAL.oid, "h3index")
};

pub fn value(bits: u64) -> Value {
    LOGICAL.value(Datum::Int8(bits as i64))
}

/// Returns the 64 bits of an `h3index` value. Fails with XX000 for a value of another type.
pub fn bits(cell: &Value) -> Result<u64> {
    match cell {
        Value::Logical(cell) if cell.data_type() == H3INDEX => Ok(number_of(cell.datum()) as u64),
        other => Err(Cast::wrong_value(other)),
    }
}

fn number_of(datum: Datum<&str, &[u8]>) -> i64 {
    match datum {
        Datum::Int8(number) => number,
        _ => unreachable!("h3index is stored as int8"),
    }
}

fn input(text: &str) -> Result<Datum> {
    match u64::from_str_radix(text.trim(), 16) {
        Ok(bits) => Ok(Datum::Int8(bits as i64)),
        Err(_) => Err(Failure::new(
            SqlState::InvalidTextRepresentation,
            format!("invalid input syntax for type h3index: \"{text}\""),
        )),
    }
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    match bytes.try_into().map(i64::from_be_bytes) {
        Ok(number) => Ok(Datum::Int8(number)),
        Err(_) => Err(Failure::new(
            SqlState::InvalidBinaryRepresentation,
            "incorrect binary data format for type h3index",
        )),
    }
}
