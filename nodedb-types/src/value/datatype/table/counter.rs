//! The unsigned counters of PostgreSQL's catalog and system columns: `xid`, `cid`, `xid8` and `pg_lsn`.
//!
//! Each can be converted from and to `bigint` by assignment. A counter of 64 bits is stored with its top bit inverted, so
//! that it sorts as an unsigned number.

use super::{Comparison, TypeDefinition, array, bad_binary};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const fn of_oid(oid: u32) -> DataType {
    let storage = Storage::Int8;
    DataType::Logical(LogicalType { oid, storage })
}

pub const XID: DataType = of_oid(28);
pub const CID: DataType = of_oid(29);
pub const XID8: DataType = of_oid(5069);
pub const PG_LSN: DataType = of_oid(3220);

/// Whether a type is `xid`, `cid`, `xid8` or `pg_lsn`.
pub fn is_counter(of: DataType) -> bool {
    matches!(of, XID | CID | XID8 | PG_LSN)
}

fn is_wide(of: DataType) -> bool {
    matches!(of, XID8 | PG_LSN)
}

fn stored(of: DataType, count: u64) -> Datum {
    Datum::Int8(if is_wide(of) {
        count.cast_signed() ^ i64::MIN
    } else {
        i64::from(count as u32)
    })
}

fn count(of: DataType, datum: Datum<&str, &[u8]>) -> u64 {
    match datum {
        Datum::Int8(number) if is_wide(of) => (number ^ i64::MIN).cast_unsigned(),
        Datum::Int8(number) => number.cast_unsigned(),
        _ => unreachable!("a counter is stored as int8"),
    }
}

fn input(of: DataType, text: &str) -> Result<Datum> {
    let half = |digits: &str| u32::from_str_radix(digits, 16).ok().map(u64::from);
    let read = || match of {
        PG_LSN => {
            let (high, low) = text.split_once('/')?;
            Some(half(high)? << 32 | half(low)?)
        }
        _ => text.trim().parse::<i128>().ok().map(|count| count as u64),
    };
    read().map(|count| stored(of, count)).ok_or_else(|| {
        let message = format!("invalid input syntax for type {}: \"{text}\"", of.name());
        Failure::new(SqlState::InvalidTextRepresentation, message)
    })
}

fn output(of: DataType, datum: Datum<&str, &[u8]>, out: &mut String) {
    let count = count(of, datum);
    out.push_str(&match of {
        PG_LSN => format!("{:X}/{:X}", count >> 32, count as u32),
        _ => count.to_string(),
    });
}

fn width(of: DataType) -> usize {
    if is_wide(of) { 8 } else { 4 }
}

fn receive(of: DataType, bytes: &[u8]) -> Result<Datum> {
    if bytes.len() != width(of) {
        return Err(bad_binary(&of.name()));
    }
    let count = bytes
        .iter()
        .fold(0, |all, byte| all << 8 | u64::from(*byte));
    Ok(stored(of, count))
}

fn converted(value: &Value, to: DataType) -> Result<Value> {
    let number = match value {
        Value::Int4(number) => i64::from(*number).cast_unsigned(),
        Value::Int8(number) => number.cast_unsigned(),
        Value::Logical(own) => count(own.data_type(), own.datum()),
        other => return Err(Cast::wrong_value(other)),
    };
    Ok(match to {
        DataType::Logical(own) => own.value(stored(to, number)),
        _ => Value::Int8(number.cast_signed()),
    })
}

macro_rules! cast {
    ($from:expr, $to:expr, $is_implicit:literal) => {
        Cast {
            from: $from,
            to: $to,
            is_implicit: $is_implicit,
            convert: |value| converted(value, $to),
        }
    };
}

macro_rules! definition {
    ($of:ident, $oid:literal, $name:literal, $array:literal, $length:literal, $summary:literal $(, $cast:expr)*) => {
        TypeDefinition {
            summary: $summary,
            array: array($array, concat!($name, "[]"), concat!("_", $name)),
            length: $length,
            comparison: match $length {
                8 => Comparison::Order,
                _ => Comparison::Equality,
            },
            methods: Some(&Methods {
                input: |text| input($of, text),
                output: |datum, out| output($of, datum, out),
                receive: |bytes| receive($of, bytes),
                send: |datum| count($of, datum).to_be_bytes()[8 - width($of)..].to_vec(),
                casts: &[
                    cast!(DataType::Int8, $of, false),
                    cast!($of, DataType::Int8, false),
                    $($cast,)*
                ],
            }),
            ..TypeDefinition::new($of, $oid, $name)
        }
    };
}

#[rustfmt::skip]
pub(super) static DEFINITIONS: [TypeDefinition; 4] = [
    // The implicit cast stands for PostgreSQL's comparisons with an integer, as in `xmax = 0`.
    definition!(XID, 28, "xid", 1011, 4, "a transaction number of 32 bits", cast!(DataType::Int4, XID, true)),
    definition!(CID, 29, "cid", 1012, 4, "the number of a command in its transaction"),
    definition!(XID8, 5069, "xid8", 271, 8, "a transaction number of 64 bits", cast!(XID8, XID, false)),
    definition!(PG_LSN, 3220, "pg_lsn", 3221, 8, "a position in a log"),
];
