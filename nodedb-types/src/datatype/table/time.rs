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
        input,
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

/// The time that is `micros` after a midnight. Whole days are dropped.
pub fn after_midnight(micros: i64) -> Value {
    LOGICAL.value(Datum::Int8(micros.rem_euclid(DAY_US)))
}

/// The time that is `micros` after midnight. 22008 outside of the day.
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

/// The microseconds since midnight of a time. XX000 for any other value.
pub fn micros(time: &Value) -> Result<i64> {
    match time {
        Value::Logical(time) if time.data_type() == TIME => Ok(micros_of(time.datum())),
        other => Err(Cast::wrong_value(other)),
    }
}

/// The time since midnight as an interval.
pub fn interval(micros: i64) -> Interval {
    Interval {
        micros,
        ..Interval::default()
    }
}

fn micros_of(datum: Datum<&str>) -> i64 {
    match datum {
        Datum::Int8(micros) => micros,
        Datum::Text(_) => unreachable!("a time is stored as int8"),
    }
}

/// A cast that keeps the time of day of a timestamp or an interval.
const fn cast_from(from: DataType) -> Cast {
    Cast {
        from,
        to: TIME,
        is_implicit: false,
        convert: |value| match value {
            Value::Timestamp(micros)
            | Value::TimestampTz(micros)
            | Value::Interval(Interval { micros, .. }) => Ok(after_midnight(*micros)),
            other => Err(Cast::wrong_value(other)),
        },
    }
}

/// Reads the time with the parser of timestamps. A date and a zone are allowed and ignored.
fn input(text: &str) -> Result<Datum> {
    let time_of = |stamp: &str| -> Result<i64> {
        let midnight = datetime::timestamp_of_date(datetime::parse_date(stamp)?)?;
        Ok(datetime::parse_timestamp(stamp)? - midnight)
    };
    let word = text.trim().to_ascii_lowercase();
    let is_clock = |c: char| c.is_ascii_digit();
    let has_time = word.trim_start_matches('t').starts_with(is_clock) || word == "allballs";
    let has_date = word.split([':', '+']).next().is_some_and(|before| {
        before.matches(['-', '/']).count() > 1 || before.contains(char::is_whitespace)
    });
    let read = match (has_date && word.contains(':'), has_time) {
        (true, _) => time_of(text).map_err(|failure| failure.code()),
        (false, true) => time_of(&format!("2000-01-01 {text}")).map_err(|failure| failure.code()),
        (false, false) if word == "now" => {
            return Err(
                Failure::unsupported("\"now\" as a value of type time").with_hint("Use localtime.")
            );
        }
        (false, false) => Err(SqlState::DatetimeFormat),
    };
    read.map(Datum::Int8).map_err(|code| {
        let (code, what) = match code {
            SqlState::DatetimeOverflow => (code, "date/time field value out of range"),
            SqlState::InvalidTimeZoneDisplacement => (code, "time zone displacement out of range"),
            SqlState::InvalidParameterValue => (code, "time zone not recognized"),
            _ => (
                SqlState::DatetimeFormat,
                "invalid input syntax for type time",
            ),
        };
        Failure::new(code, format!("{what}: \"{text}\""))
    })
}

fn output(datum: Datum<&str>, out: &mut String) {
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
