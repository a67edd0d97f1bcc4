//! `time_bucket` and `date_bin`: the start of the bucket in which a time lies.
//!
//! Buckets are equally wide, and one of them begins at the origin. Unless a call names another one, the origin is
//! Monday, 2000-01-03, and January 2000 for buckets of months. So weeks begin on Mondays, as in `date_trunc`.
//! Moments are bucketed in UTC unless a time zone is given: the same row is in the same bucket for every session.
//!
//! Where this differs from TimescaleDB: a result that can be represented is never refused because a step on the
//! way to it would be out of range, except for integers with an offset.

use arrow::array::AsArray;
use arrow::array::types::{
    Int16Type, Int32Type, Int64Type, IntervalMonthDayNanoType, TimestampMicrosecondType,
};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::datetime::{
    DAY_US, Interval, TimeZone, check_timestamp, civil_from_days, date_of_timestamp,
    days_from_civil, is_finite, timestamp_of_date,
};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::arithmetic::binary;
use super::datetime::add_interval;
use super::set::SetFunction;
use super::{
    Argument, DATE, FLOAT8, Function, INT2, INT4, INT8, INTERVAL, TEXT, TIMESTAMP, TIMESTAMPTZ,
    add_in, arguments, array, row, wrong_arguments,
};
use crate::batch::Evaluated;

/// Monday, 2000-01-03, in days.
const MONDAY: i64 = 10_959;
/// January 2000, in months since year 0.
const JANUARY: i64 = 2000 * 12;

/// How wide a bucket is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Width {
    Months(i64),
    Micros(i64),
}

fn invalid(message: &str) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn overflow() -> Failure {
    Failure::new(SqlState::DatetimeOverflow, "timestamp out of range")
}

impl Width {
    /// Fails with 22023 unless the interval is positive, and has either months or days and a time.
    pub fn of(interval: Interval) -> Result<Width> {
        let micros = i64::from(interval.days)
            .checked_mul(DAY_US)
            .and_then(|days| days.checked_add(interval.micros))
            .ok_or_else(overflow)?;
        let width = match (interval.months, micros) {
            (0, micros) => Width::Micros(micros),
            (months, 0) => Width::Months(i64::from(months)),
            _ => {
                return Err(invalid("month intervals cannot have day or time component"));
            }
        };
        match width {
            Width::Months(..=0) | Width::Micros(..=0) => {
                Err(invalid("period must be greater than 0"))
            }
            width => Ok(width),
        }
    }

    /// Of a bucket of dates.
    fn of_dates(interval: Interval) -> Result<Width> {
        match Width::of(interval)? {
            Width::Micros(micros) if micros < DAY_US => {
                Err(invalid("interval must not have sub-day precision"))
            }
            Width::Micros(micros) if micros % DAY_US != 0 => {
                Err(invalid("interval must be a multiple of a day"))
            }
            width => Ok(width),
        }
    }

    /// Returns the start of the bucket that contains the local time `at`.
    pub fn start(self, at: i64, origin: Option<i64>) -> Result<i64> {
        if !is_finite(at) {
            return Ok(at);
        }
        if origin.is_some_and(|origin| !is_finite(origin)) {
            return Err(Failure::new(
                SqlState::DatetimeOverflow,
                "origin out of range",
            ));
        }
        let start = match self {
            Width::Micros(width) => floor(at, width, origin.unwrap_or(MONDAY * DAY_US)),
            Width::Months(width) => {
                let origin = origin.map_or(JANUARY, month_of);
                let month = floor(month_of(at), width, origin).ok_or_else(overflow)?;
                let (year, month) = (month.div_euclid(12), month.rem_euclid(12) as u32 + 1);
                days_from_civil(year, month, 1).checked_mul(DAY_US)
            }
        };
        check_timestamp(start.ok_or_else(overflow)?)
    }

    /// Returns the start of the time bucket that contains the instant `at`. Buckets follow the local time of `zone`. If a
    /// clock change makes the bucket's start time ambiguous, the result is never later than `at`.
    pub(crate) fn start_in(self, zone: &TimeZone, at: i64, origin: Option<i64>) -> Result<i64> {
        let origin = origin.map(|origin| zone.local(origin)).transpose()?;
        let local = zone.local(at)?;
        let start = self.start(local, origin)?;
        match zone.moment(start)? {
            moment if moment > at => Ok(at - (local - start)),
            moment => Ok(moment),
        }
    }
}

/// Months since year 0.
fn month_of(micros: i64) -> i64 {
    let (year, month, _) = civil_from_days(micros.div_euclid(DAY_US));
    year * 12 + i64::from(month) - 1
}

/// The last multiple of `width` from `origin` on that is not above `at`.
fn floor(at: i64, width: i64, origin: i64) -> Option<i64> {
    let (at, width, origin) = (i128::from(at), i128::from(width), i128::from(origin));
    i64::try_from(at - (at - origin).rem_euclid(width)).ok()
}

/// The bucket of an integer in the range of its type.
fn whole(width: i64, at: i64, offset: i64, (min, max): (i64, i64)) -> Result<i64> {
    if width <= 0 {
        return Err(invalid("period must be greater than 0"));
    }
    let range = i128::from(min)..=i128::from(max);
    let moved = i128::from(at) - i128::from(offset % width);
    floor(at, width, offset)
        .filter(|start| range.contains(&moved) && range.contains(&i128::from(*start)))
        .ok_or_else(overflow)
}

const OF_INT2: (i64, i64) = (i16::MIN as i64, i16::MAX as i64);
const OF_INT4: (i64, i64) = (i32::MIN as i64, i32::MAX as i64);
const OF_INT8: (i64, i64) = (i64::MIN, i64::MAX);

/// The buckets of many times.
fn timestamps(
    arguments: &[Evaluated],
    rows: usize,
    returns: &DataType,
) -> Result<arrow::array::ArrayRef> {
    type Times = TimestampMicrosecondType;
    let starts = binary::<IntervalMonthDayNanoType, Times, Times>(arguments, rows, |width, at| {
        let width = Interval {
            months: width.months,
            days: width.days,
            micros: width.nanoseconds / 1000,
        };
        Width::of(width)?.start(at, None)
    })?;
    let starts = starts.as_primitive::<Times>().clone();
    Ok(std::sync::Arc::new(
        starts.with_data_type(arrow_type(returns)),
    ))
}

/// Buckets that begin later by an interval.
fn moved(width: Interval, at: i64, offset: Interval) -> Result<i64> {
    let start = Width::of(width)?.start(add_interval(at, offset, -1)?, None)?;
    add_interval(start, offset, 1)
}

fn date(micros: i64) -> Result<Value> {
    Ok(Value::Date(date_of_timestamp(micros)))
}

fn date_moved(width: Interval, at: i32, offset: Interval) -> Result<Value> {
    if offset.micros % DAY_US != 0 {
        return Err(invalid("interval must not have sub-day precision"));
    }
    Width::of_dates(width)?;
    date(moved(width, timestamp_of_date(at)?, offset)?)
}

/// `values`: width, time, zone, and then an origin and an offset, which may be missing.
fn in_zone(values: &[Value]) -> Result<Value> {
    let (Some(Value::Interval(width)), Some(Value::TimestampTz(at)), Some(Value::Text(zone))) =
        (values.first(), values.get(1), values.get(2))
    else {
        return Ok(Value::Null);
    };
    let origin = match values.get(3) {
        Some(Value::TimestampTz(origin)) => Some(*origin),
        _ => None,
    };
    let (width, zone) = (Width::of(*width)?, TimeZone::of_operand(zone)?);
    let start = match values.get(4) {
        Some(Value::Interval(offset)) => {
            let start = width.start_in(&zone, add_in(&zone, *at, *offset, -1)?, origin)?;
            add_in(&zone, start, *offset, 1)?
        }
        _ => width.start_in(&zone, *at, origin)?,
    };
    Ok(Value::TimestampTz(start))
}

/// PostgreSQL's own function, which knows no months.
fn bin(stride: Interval, at: i64, origin: i64) -> Result<i64> {
    if stride.months != 0 {
        let what = "timestamps cannot be binned into intervals containing months or years";
        return Err(Failure::new(SqlState::FeatureNotSupported, what));
    }
    match Width::of(stride) {
        Ok(width) => width.start(at, Some(origin)),
        Err(_) => Err(Failure::new(
            SqlState::DatetimeOverflow,
            "stride must be greater than zero",
        )),
    }
}

/// Most buckets that are added between two rows.
const FILLED_MAX: usize = 1 << 20;
const HOUR_US: i64 = 3_600_000_000;

/// How buckets follow one another.
enum Steps {
    Whole(i64),
    Times(Width, Option<TimeZone>),
}

impl Steps {
    fn start(&self, at: i64) -> Result<i64> {
        match self {
            Steps::Whole(width) => whole(*width, at, 0, OF_INT8),
            Steps::Times(width, None) => width.start(at, None),
            Steps::Times(width, Some(zone)) => width.start_in(zone, at, None),
        }
    }

    /// The bucket behind the one that begins at `start`.
    fn next(&self, start: i64) -> Result<i64> {
        let later = |by: i64| start.checked_add(by).ok_or_else(overflow);
        let months = |months: i64| Interval {
            months: months as i32,
            days: 0,
            micros: 0,
        };
        match self {
            Steps::Whole(width) | Steps::Times(Width::Micros(width), None) => later(*width),
            Steps::Times(Width::Months(width), None) => add_interval(start, months(*width), 1),
            Steps::Times(Width::Months(width), Some(zone)) => {
                add_in(zone, start, months(*width), 1)
            }
            // Where the clocks go back, a bucket is longer than its width.
            Steps::Times(Width::Micros(width), Some(_)) => {
                for longer in 0..=24 {
                    let next = self.start(later(width + longer * HOUR_US)?)?;
                    if next > start {
                        return Ok(next);
                    }
                }
                Err(overflow())
            }
        }
    }
}

/// A time or an integer as a number, and back.
fn place(value: &Value) -> Result<i64> {
    Ok(match value {
        // No gap next to an infinite time can be filled.
        Value::Timestamp(at) | Value::TimestampTz(at) => check_timestamp(*at)?,
        Value::Date(day) => check_timestamp(timestamp_of_date(*day)?)?,
        Value::Int8(at) => *at,
        Value::Int4(at) => i64::from(*at),
        Value::Int2(at) => i64::from(*at),
        _ => {
            let message = "a time must be a timestamp, a date or an integer";
            return Err(Failure::new(SqlState::DatatypeMismatch, message));
        }
    })
}

fn at_position(place: i64, like: &Value) -> Result<Value> {
    let narrow = |_| overflow();
    Ok(match like {
        Value::Timestamp(_) => Value::Timestamp(place),
        Value::TimestampTz(_) => Value::TimestampTz(place),
        Value::Date(_) => return date(place),
        Value::Int4(_) => Value::Int4(place.try_into().map_err(narrow)?),
        Value::Int2(_) => Value::Int2(place.try_into().map_err(narrow)?),
        _ => Value::Int8(place),
    })
}

/// The bucket of a row and those that are missing around it. `values`: the width, where the buckets before the row
/// begin (the row itself when there are none), the row's bucket, the one of the next row, the span that is to be full,
/// and perhaps a time zone.
fn filled(values: &[Value]) -> Result<Vec<Value>> {
    let [width, from, row, until, start, end, zone @ ..] = values else {
        return Err(wrong_arguments(values));
    };
    let steps = match (width, zone) {
        (Value::Interval(width), []) => Steps::Times(Width::of(*width)?, None),
        (Value::Interval(width), [Value::Text(zone)]) => {
            Steps::Times(Width::of(*width)?, Some(TimeZone::of_operand(zone)?))
        }
        (width, _) => Steps::Whole(place(width)?),
    };
    let (at, end) = (place(row)?, place(end)?);
    let first = steps.start(place(start)?)?;
    let mut buckets = Vec::new();
    let fill = |mut next: i64, until: i64, buckets: &mut Vec<Value>| -> Result<()> {
        while next < until.min(end) {
            if buckets.len() >= FILLED_MAX {
                let message =
                    format!("more than {FILLED_MAX} buckets are missing between two rows");
                return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
            }
            buckets.push(at_position(next, row)?);
            next = steps.next(next)?;
        }
        Ok(())
    };
    if place(from)? < at {
        fill(first, at, &mut buckets)?;
    }
    buckets.push(row.clone());
    if at < end {
        fill(steps.next(at)?.max(first), place(until)?, &mut buckets)?;
    }
    Ok(buckets)
}

/// The set-returning function that `time_bucket_gapfill` calls for each row to add the missing buckets. Its argument and
/// result types are determined by each call.
pub static FILLED: SetFunction = SetFunction {
    is_strict: true,
    name: "time_bucket_gapfill",
    arguments: &[],
    returns: DataType::TimestampTz,
    kernel: filled,
};

/// The value at a time on the line between two others.
fn interpolated(values: &[Value]) -> Result<Value> {
    let [Value::Float8(first), Value::Float8(second), at, from, to] = values else {
        return Err(wrong_arguments(values));
    };
    let (at, from, to) = (place(at)?, place(from)?, place(to)?);
    let part =
        (i128::from(at) - i128::from(from)) as f64 / (i128::from(to) - i128::from(from)) as f64;
    Ok(Value::Float8(first + (second - first) * part))
}

const D: DataType = DataType::Date;
const TS: DataType = DataType::Timestamp;
const TZ: DataType = DataType::TimestampTz;

const BUCKET: &str = "start of the bucket of a time";
const FROM_ORIGIN: &str = "start of the bucket of a time, from an origin on";
const WITH_OFFSET: &str = "start of the bucket of a time, moved by an offset";
const IN_ZONE: &str =
    "start of the bucket of a moment in a time zone, with an origin and an offset";

pub(super) static FUNCTIONS: &[Function] = &[
    array(
        "time_bucket",
        &[INTERVAL, TIMESTAMP],
        TS,
        timestamps,
        BUCKET,
    ),
    array(
        "time_bucket",
        &[INTERVAL, TIMESTAMPTZ],
        TZ,
        timestamps,
        BUCKET,
    ),
    row(
        "time_bucket",
        &[INTERVAL, DATE],
        D,
        |v| arguments!(v, Value::Interval(w), Value::Date(d) => date(Width::of_dates(*w)?.start(timestamp_of_date(*d)?, None)?)),
        BUCKET,
    ),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMP, TIMESTAMP],
        TS,
        |v| arguments!(v, Value::Interval(w), Value::Timestamp(t), Value::Timestamp(o) => Width::of(*w)?.start(*t, Some(*o)).map(Value::Timestamp)),
        FROM_ORIGIN,
    ),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ],
        TZ,
        |v| arguments!(v, Value::Interval(w), Value::TimestampTz(t), Value::TimestampTz(o) => Width::of(*w)?.start(*t, Some(*o)).map(Value::TimestampTz)),
        FROM_ORIGIN,
    ),
    row(
        "time_bucket",
        &[INTERVAL, DATE, DATE],
        D,
        |v| arguments!(v, Value::Interval(w), Value::Date(d), Value::Date(o) => date(Width::of_dates(*w)?.start(timestamp_of_date(*d)?, Some(timestamp_of_date(*o)?))?)),
        FROM_ORIGIN,
    ),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMP, INTERVAL],
        TS,
        |v| arguments!(v, Value::Interval(w), Value::Timestamp(t), Value::Interval(o) => moved(*w, *t, *o).map(Value::Timestamp)),
        WITH_OFFSET,
    ),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMPTZ, INTERVAL],
        TZ,
        |v| arguments!(v, Value::Interval(w), Value::TimestampTz(t), Value::Interval(o) => moved(*w, *t, *o).map(Value::TimestampTz)),
        WITH_OFFSET,
    ),
    row(
        "time_bucket",
        &[INTERVAL, DATE, INTERVAL],
        D,
        |v| arguments!(v, Value::Interval(w), Value::Date(d), Value::Interval(o) => date_moved(*w, *d, *o)),
        WITH_OFFSET,
    ),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMPTZ, TEXT],
        TZ,
        in_zone,
        IN_ZONE,
    ),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMPTZ, TEXT, TIMESTAMPTZ],
        TZ,
        in_zone,
        IN_ZONE,
    )
    .sees_null(),
    row(
        "time_bucket",
        &[INTERVAL, TIMESTAMPTZ, TEXT, TIMESTAMPTZ, INTERVAL],
        TZ,
        in_zone,
        IN_ZONE,
    )
    .sees_null(),
    array(
        "time_bucket",
        &[INT2, INT2],
        DataType::Int2,
        |a, rows, _| {
            binary::<Int16Type, Int16Type, Int16Type>(a, rows, |w, t| {
                whole(i64::from(w), i64::from(t), 0, OF_INT2).map(|start| start as i16)
            })
        },
        BUCKET,
    ),
    array(
        "time_bucket",
        &[INT4, INT4],
        DataType::Int4,
        |a, rows, _| {
            binary::<Int32Type, Int32Type, Int32Type>(a, rows, |w, t| {
                whole(i64::from(w), i64::from(t), 0, OF_INT4).map(|start| start as i32)
            })
        },
        BUCKET,
    ),
    array(
        "time_bucket",
        &[INT8, INT8],
        DataType::Int8,
        |a, rows, _| {
            binary::<Int64Type, Int64Type, Int64Type>(a, rows, |w, t| whole(w, t, 0, OF_INT8))
        },
        BUCKET,
    ),
    row(
        "time_bucket",
        &[INT2, INT2, INT2],
        DataType::Int2,
        |v| arguments!(v, Value::Int2(w), Value::Int2(t), Value::Int2(o) => whole(i64::from(*w), i64::from(*t), i64::from(*o), OF_INT2).map(|start| Value::Int2(start as i16))),
        WITH_OFFSET,
    ),
    row(
        "time_bucket",
        &[INT4, INT4, INT4],
        DataType::Int4,
        |v| arguments!(v, Value::Int4(w), Value::Int4(t), Value::Int4(o) => whole(i64::from(*w), i64::from(*t), i64::from(*o), OF_INT4).map(|start| Value::Int4(start as i32))),
        WITH_OFFSET,
    ),
    row(
        "time_bucket",
        &[INT8, INT8, INT8],
        DataType::Int8,
        |v| arguments!(v, Value::Int8(w), Value::Int8(t), Value::Int8(o) => whole(*w, *t, *o, OF_INT8).map(Value::Int8)),
        WITH_OFFSET,
    ),
    row(
        "interpolated",
        &[FLOAT8, FLOAT8, Argument::Any, Argument::Any, Argument::Any],
        DataType::Float8,
        interpolated,
        "the value at a time between two others: the values, the time, and the times of the values",
    ),
    row(
        "date_bin",
        &[INTERVAL, TIMESTAMP, TIMESTAMP],
        TS,
        |v| arguments!(v, Value::Interval(w), Value::Timestamp(t), Value::Timestamp(o) => bin(*w, *t, *o).map(Value::Timestamp)),
        FROM_ORIGIN,
    ),
    row(
        "date_bin",
        &[INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ],
        TZ,
        |v| arguments!(v, Value::Interval(w), Value::TimestampTz(t), Value::TimestampTz(o) => bin(*w, *t, *o).map(Value::TimestampTz)),
        FROM_ORIGIN,
    ),
];
