//! `time with time zone`: a time of day and an offset from UTC.
//!
//! Values are sorted by their time in UTC, which does not wrap around at midnight, and then by their
//! offset from east to west. Both are packed into an `int8` that sorts the same way:
//!
//! | bits | meaning |
//! |---|---|
//! | 63 to 21 | the time minus the offset, signed microseconds |
//! | 20 to 0 | 2^20 minus the offset in seconds east of UTC |

use super::time::{self, TIME};
use super::{TypeDefinition, array};
use crate::datatype::{Cast, DataType, Datum, LogicalType, Methods, Storage};
use crate::datetime::{self, DAY_US, DateOrder, TimeZone, ZONE_SECONDS_MAX};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

const LOGICAL: LogicalType = LogicalType {
    oid: 1266,
    storage: Storage::Int8,
};

pub const TIMETZ: DataType = DataType::Logical(LOGICAL);

const OFFSET_BITS: u32 = 21;
const OFFSET_BIAS: i64 = 1 << (OFFSET_BITS - 1);

pub(super) static DEFINITION: TypeDefinition = TypeDefinition {
    catalog_name: "timetz",
    summary: "a time of day with an offset from UTC",
    array: array(1270, "time with time zone[]", "_timetz"),
    length: 12,
    category: "D",
    datetime_precision: Some(6),
    methods: Some(&Methods {
        input: |text| read(text, &TimeZone::default(), DateOrder::default(), None),
        output,
        receive,
        send: |datum| {
            let (micros, offset) = unpacked(datum);
            [&micros.to_be_bytes()[..], &(-offset).to_be_bytes()].concat()
        },
        casts: &[
            Cast {
                from: TIME,
                to: TIMETZ,
                is_implicit: true,
                convert: |value| from_parts(time::micros(value)?, 0),
            },
            Cast {
                from: TIMETZ,
                to: TIME,
                is_implicit: false,
                convert: |value| time::from_micros(parts(value)?.0),
            },
            Cast {
                from: DataType::TimestampTz,
                to: TIMETZ,
                is_implicit: false,
                convert: |value| match value {
                    Value::TimestampTz(micros) => of_moment(*micros, &TimeZone::default()),
                    other => Err(Cast::wrong_value(other)),
                },
            },
        ],
    }),
    ..TypeDefinition::new(TIMETZ, LOGICAL.oid, "time with time zone")
};

/// Creates a `timetz` value from microseconds since midnight and an offset in seconds east of UTC. Fails with 22009 if the
/// offset has 16 hours or more, because the text of such a value could not be read again.
pub fn from_parts(micros: i64, offset: i32) -> Result<Value> {
    packed(micros, offset).map(|datum| LOGICAL.value(datum))
}

/// Splits a `timetz` value into microseconds since midnight and an offset in seconds east of UTC. Fails with XX000 for a
/// value of another type.
pub fn parts(value: &Value) -> Result<(i64, i32)> {
    match value {
        Value::Logical(time) if time.data_type() == TIMETZ => Ok(unpacked(time.datum())),
        other => Err(Cast::wrong_value(other)),
    }
}

/// Converts a `timestamptz` to its `timetz` in `zone`. An infinite timestamp gives NULL.
pub fn of_moment(micros: i64, zone: &TimeZone) -> Result<Value> {
    if !datetime::is_finite(micros) {
        return Ok(Value::Null);
    }
    let offset = zone.offset_at(micros.div_euclid(1_000_000));
    from_parts(zone.local(micros)?.rem_euclid(DAY_US), offset)
}

/// Parses a `timetz`. If the text names no time zone, `zone` is used.
///
/// A zone's UTC offset can depend on the date, as with daylight saving time. The date is taken from the text, or
/// else from the current time `now_us`. Fails with 0A000 if a date is needed and neither gives one.
pub fn parse_in(text: &str, zone: &TimeZone, now_us: Option<i64>) -> Result<Value> {
    parse_as(text, zone, DateOrder::default(), now_us)
}

/// Parses a `timetz` like [`parse_in`]. If the text includes an ambiguous date such as `01/02/03`, `order` says
/// which numbers are the year, the month and the day.
pub fn parse_as(
    text: &str,
    zone: &TimeZone,
    order: DateOrder,
    now_us: Option<i64>,
) -> Result<Value> {
    read(text, zone, order, now_us).map(|datum| LOGICAL.value(datum))
}

fn read(text: &str, zone: &TimeZone, order: DateOrder, now_us: Option<i64>) -> Result<Datum> {
    let time = datetime::parse_time_as(DEFINITION.name, text, order)?;
    let offset = match (time.offset.or(zone.fixed_offset()), time.midnight, now_us) {
        (Some(offset), ..) => offset,
        (None, Some(midnight), _) => zone.offset_of_local(midnight.saturating_add(time.micros))?,
        (None, None, Some(now_us)) => offset_today(time.micros, zone, now_us)?,
        (None, None, None) => {
            let what = "a parameter or a COPY field of type timetz without an offset";
            let hint = "Write the offset as well, or use a session time zone with a fixed offset.";
            return Err(Failure::unsupported(what).with_hint(hint));
        }
    };
    packed(time.micros, offset)
}

/// Returns the UTC offset that `zone` has today at the local time of day `micros`. `now_us` determines today's date.
pub fn offset_today(micros: i64, zone: &TimeZone, now_us: i64) -> Result<i32> {
    zone.offset_of_local(zone.local(now_us)?.div_euclid(DAY_US) * DAY_US + micros)
}

fn packed(micros: i64, offset: i32) -> Result<Datum> {
    let offset = i64::from(offset);
    if offset.abs() > ZONE_SECONDS_MAX {
        let message = "time zone displacement out of range";
        return Err(Failure::new(SqlState::InvalidTimeZoneDisplacement, message));
    }
    let utc = micros - offset * 1_000_000;
    Ok(Datum::Int8((utc << OFFSET_BITS) + OFFSET_BIAS - offset))
}

fn unpacked(datum: Datum<&str, &[u8]>) -> (i64, i32) {
    let Datum::Int8(number) = datum else {
        unreachable!("a timetz is stored as int8");
    };
    let offset = OFFSET_BIAS - (number & ((1 << OFFSET_BITS) - 1));
    ((number >> OFFSET_BITS) + offset * 1_000_000, offset as i32)
}

fn output(datum: Datum<&str, &[u8]>, out: &mut String) {
    let (micros, offset) = unpacked(datum);
    datetime::format_interval(time::interval(micros), out);
    datetime::format_offset(offset, false, out);
}

/// The binary form has the offset in seconds west of UTC.
fn receive(bytes: &[u8]) -> Result<Datum> {
    let (Some(micros), Some(west), 12) = (bytes.first_chunk(), bytes.last_chunk(), bytes.len())
    else {
        let message = "incorrect binary data format for type time with time zone";
        return Err(Failure::new(SqlState::InvalidBinaryRepresentation, message));
    };
    let (micros, west) = (i64::from_be_bytes(*micros), i32::from_be_bytes(*west));
    time::from_micros(micros)?;
    packed(micros, west.saturating_neg())
}
