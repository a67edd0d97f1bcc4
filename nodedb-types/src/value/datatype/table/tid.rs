//! `tid`: the position of a row, as the system column `ctid` has it.
//!
//! It is a block and an offset in that block. They are stored as one number that sorts like the pair.

use super::{TypeDefinition, array};
use crate::datatype::{DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 27,
    storage: Storage::Int8,
};

pub const TID: DataType = DataType::Logical(LOGICAL);

/// The number of row ids per block in the system column `ctid`, which presents a row id as PostgreSQL's
/// `(block, offset)` pair.
pub const ROWS_PER_BLOCK: i64 = 128;

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    summary: "the position of a row",
    array: array(1010, "tid[]", "_tid"),
    length: 6,
    methods: Some(&Methods {
        input,
        output: |datum, out| {
            out.push_str(&format!(
                "({},{})",
                number_of(datum) >> 16,
                number_of(datum) & 0xFFFF
            ))
        },
        receive,
        send: |datum| number_of(datum).to_be_bytes()[2..].to_vec(),
        casts: &[],
    }),
    ..TypeDefinition::new(TID, LOGICAL.oid, "tid")
};

/// Converts a row id to a `tid` value: a block number and an offset. Offsets count from 1.
pub fn of_row_id(id: i64) -> Value {
    LOGICAL.value(Datum::Int8(
        (id / ROWS_PER_BLOCK) << 16 | (id % ROWS_PER_BLOCK + 1),
    ))
}

/// Converts a `tid` value back to a row id. Returns `None` for NULL, and for a position that no row can have.
pub fn row_id(value: &Value) -> Option<u32> {
    let Value::Logical(value) = value else {
        return None;
    };
    let number = value.number()?;
    let (block, offset) = (number >> 16, number & 0xFFFF);
    let id = u32::try_from(block * ROWS_PER_BLOCK + offset - 1).ok();
    id.filter(|_| (1..=ROWS_PER_BLOCK).contains(&offset))
}

fn number_of(datum: Datum<&str, &[u8]>) -> i64 {
    match datum {
        Datum::Int8(number) => number,
        _ => unreachable!("tid is stored as int8"),
    }
}

fn input(text: &str) -> Result<Datum> {
    let read = || {
        // As in PostgreSQL, text around the parentheses is ignored. DuckDB sends quotes there.
        let (block, offset) = text.split_once('(')?.1.split_once(')')?.0.split_once(',')?;
        let (block, offset) = (
            block.trim().parse::<u32>().ok()?,
            offset.trim().parse::<u16>().ok()?,
        );
        Some(Datum::Int8(i64::from(block) << 16 | i64::from(offset)))
    };
    read().ok_or_else(|| {
        let message = format!("invalid input syntax for type tid: \"{text}\"");
        Failure::new(SqlState::InvalidTextRepresentation, message)
    })
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    if bytes.len() != 6 {
        let message = "incorrect binary data format for type tid";
        return Err(Failure::new(SqlState::InvalidBinaryRepresentation, message));
    }
    Ok(Datum::Int8(
        bytes
            .iter()
            .fold(0, |number, byte| number << 8 | i64::from(*byte)),
    ))
}
