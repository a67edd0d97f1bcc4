//! `time without time zone`: microseconds since midnight, from 00:00:00 to 24:00:00 inclusive.

use super::{TypeDefinition, array};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::datetime::{self, DAY_US, Interval};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 1083,
    storage: Storage::Int8,
};

pub const TIME: DataType = DataType::Logical(LOGICAL);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    catalog_name: "time",
    summary: "a time of day",
    array: array(1183, "time without time zone[]", "_time"),
    length: 8,
    category: "D",
    datetime_precision: Some(6),
    methods: Some(&Methods {
        input: |text| Ok(Datum::Int8(datetime::parse_time("time", text)?.micros)),
        output,
        receive,
        send: |datum| micros_of(datum).to_be_bytes().to_vec(),
        casts: &[
            Cast {
                from: TIME,
                to: DataType::Interval,
                is_implicit: true,
                convert: |time| micros(time).map(|micros| Value::Interval(interval(micros))),
            },
            cast_from(DataType::Interval),
            cast_from(DataType::Timestamp),
            cast_from(DataType::TimestampTz),
        ],
    }),
    ..TypeDefinition::new(TIME, LOGICAL.oid, "time without time zone")
};

/// Creates a `time` value from microseconds since midnight, wrapping around at 24 hours.
pub fn after_midnight(micros: i64) -> Value {
    LOGICAL.value(Datum::Int8(micros.rem_euclid(DAY_US)))
}

/// Creates a `time` value from microseconds since midnight. Fails with 22008 if that is outside the day.
pub fn from_micros(micros: i64) -> Result<Value> {
    checked(micros).map(|datum| LOGICAL.value(datum))
}

fn checked(micros: i64) -> Result<Datum> {
    match micros {
        0..=DAY_US => Ok(Datum::Int8(micros)),
        _ => Err(Failure::new(
            SqlState::DatetimeOverflow,
            "time out of range",
        )),
    }
}

/// Returns the microseconds since midnight of a `time` value. Fails with XX000 for a value of another type.
pub fn micros(time: &Value) -> Result<i64> {
    match time {
        Value::Logical(time) if time.data_type() == TIME => Ok(micros_of(time.datum())),
        other => Err(Cast::wrong_value(other)),
    }
}

/// Converts a time of day, given in microseconds since midnight, to an `interval` of that length.
pub fn interval(micros: i64) -> Interval {
    Interval {
        micros,
        ..Interval::default()
    }
}

fn micros_of(datum: Datum<&str, &[u8]>) -> i64 {
    match datum {
        Datum::Int8(micros) => micros,
        _ => unreachable!("a time is stored as int8"),
    }
}

/// A cast that keeps the time of day of a timestamp or an interval. An infinite timestamp has none.
const fn cast_from(from: DataType) -> Cast {
    Cast {
        from,
        to: TIME,
        is_implicit: false,
        convert: |value| match value {
            Value::Timestamp(micros) | Value::TimestampTz(micros)
                if !datetime::is_finite(*micros) =>
            {
                Ok(Value::Null)
            }
            Value::Timestamp(micros)
            | Value::TimestampTz(micros)
            | Value::Interval(Interval { micros, .. }) => Ok(after_midnight(*micros)),
            other => Err(Cast::wrong_value(other)),
        },
    }
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    datetime::format_interval(interval(micros_of(datum)), out);
}

fn receive(bytes: &[u8]) -> Result<Datum> {
    match bytes.try_into().map(i64::from_be_bytes) {
        Ok(micros) => checked(micros),
        Err(_) => Err(Failure::new(
            SqlState::InvalidBinaryRepresentation,
            "incorrect binary data format for type time without time zone",
        )),
    }
}
