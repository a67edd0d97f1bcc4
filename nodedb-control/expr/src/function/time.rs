//! Times of day, with and without a time zone, the clock, and `OVERLAPS`.

use nodedb_types::datatype::table::{time, timetz};
use nodedb_types::datetime::{
    DAY_US, Interval, TimeZone, date_of_timestamp, is_finite_date, timestamp_of_date,
};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::compare::order;
use super::datetime::{
    add_interval, extract_interval, timestamp_at, unit_name, unknown_unit, whole,
};
use super::zone::{add_in, offset, session};
use super::{
    Argument, DATE, Function, INTERVAL, Kernel, NUMERIC_TYPE, Returns, TEXT, TIMESTAMP,
    TIMESTAMPTZ, arguments, row, stable, wrong_arguments,
};
use crate::catalog::environment::Environment;

const TS: DataType = DataType::Timestamp;
const TZ: DataType = DataType::TimestampTz;
const TIME: Argument = Argument::Is(time::TIME);
const TIMETZ: Argument = Argument::Is(timetz::TIMETZ);

/// The microseconds since midnight, and the offset of a `timetz`.
fn parts(value: &Value) -> Result<(i64, Option<i32>)> {
    if value.data_type_hint() == Some(time::TIME) {
        Ok((time::micros(value)?, None))
    } else {
        timetz::parts(value).map(|(micros, offset)| (micros, Some(offset)))
    }
}

/// A time has only the fields below a day.
fn extract(unit: &str, value: &Value) -> Result<Value> {
    let (micros, offset) = parts(value)?;
    let of = offset.map_or(time::TIME, |_| timetz::TIMETZ).plain_name();
    let offset = offset.map(i64::from);
    match (unit, offset) {
        ("epoch", _) => {
            let utc = micros - offset.unwrap_or(0) * 1_000_000;
            extract_interval(unit, time::interval(utc))
        }
        ("hour" | "minute" | "second" | "millisecond" | "microsecond", _) => {
            extract_interval(unit, time::interval(micros))
        }
        ("timezone", Some(offset)) => whole(offset),
        ("timezone_hour", Some(offset)) => whole(offset / 3600),
        ("timezone_minute", Some(offset)) => whole(offset % 3600 / 60),
        _ => Err(unknown_unit(unit, &of)),
    }
}

fn extract_exact(values: &[Value]) -> Result<Value> {
    arguments!(values, Value::Text(unit), time => extract(unit_name(unit), time))
}

fn extract_float(values: &[Value]) -> Result<Value> {
    extract_exact(values)?.coerce(&DataType::Float8)
}

/// A time that is later (`sign` is 1) or earlier (-1). It wraps around at midnight.
fn shift(value: &Value, by: &Interval, sign: i64) -> Result<Value> {
    let (micros, offset) = parts(value)?;
    let micros = (micros + sign * (by.micros % DAY_US)).rem_euclid(DAY_US);
    Ok(match offset {
        Some(offset) => timetz::from_parts(micros, offset)?,
        None => time::after_midnight(micros),
    })
}

fn later(values: &[Value]) -> Result<Value> {
    match values {
        [time, Value::Interval(by)] | [Value::Interval(by), time] => shift(time, by, 1),
        other => Err(wrong_arguments(other)),
    }
}

fn earlier(values: &[Value]) -> Result<Value> {
    arguments!(values, time, Value::Interval(by) => shift(time, by, -1))
}

fn on_day(values: &[Value]) -> Result<Value> {
    let ([Value::Date(date), time] | [time, Value::Date(date)]) = values else {
        return Err(wrong_arguments(values));
    };
    let (micros, offset) = parts(time)?;
    let utc = micros - i64::from(offset.unwrap_or(0)) * 1_000_000;
    let moment = if is_finite_date(*date) {
        timestamp_at((*date).into(), utc)?
    } else {
        timestamp_of_date(*date)?
    };
    Ok(match offset {
        Some(_) => Value::TimestampTz(moment),
        None => Value::Timestamp(moment),
    })
}

/// Converts a `timetz` to the UTC offset that `zone` has at `now_us`.
fn at_zone(time: &Value, zone: &TimeZone, now_us: i64) -> Result<Value> {
    let (micros, old) = timetz::parts(time)?;
    let new = zone.offset_at(now_us.div_euclid(1_000_000));
    let micros = micros + i64::from(new - old) * 1_000_000;
    timetz::from_parts(micros.rem_euclid(DAY_US), new)
}

/// Reports arguments of other types as the caller's error. The binder passes only times, but SQL can call by name.
fn of_times(result: Result<Value>) -> Result<Value> {
    result.map_err(|failure| match failure.code() {
        SqlState::Internal => {
            Failure::new(SqlState::DatatypeMismatch, "the arguments must be times")
        }
        _ => failure,
    })
}

/// The casts to `timetz` that depend on the session's time zone.
fn in_session(value: &Value, now_us: i64, zone: &TimeZone) -> Result<Value> {
    match value {
        Value::Text(text) => timetz::parse_in(text, zone, Some(now_us)),
        Value::TimestampTz(moment) => timetz::of_moment(*moment, zone),
        time => {
            let micros = time::micros(time)?;
            let offset = timetz::offset_today(micros, zone, now_us)?;
            timetz::from_parts(micros, offset)
        }
    }
}

/// The start and the end of a period that is given by two times, or by a time and a length. An end that
/// is NULL comes second.
fn period(from: &Value, to: &Value, zone: &TimeZone) -> Result<[Value; 2]> {
    let to = match (from, to) {
        (Value::Null, Value::Interval(_)) => Value::Null,
        (Value::Timestamp(at), Value::Interval(by)) => Value::Timestamp(add_interval(*at, *by, 1)?),
        (Value::TimestampTz(at), Value::Interval(by)) => {
            Value::TimestampTz(add_in(zone, *at, *by, 1)?)
        }
        (time, Value::Interval(by)) => shift(time, by, 1)?,
        (_, to) => to.clone(),
    };
    let is_reversed = from.is_null() || !to.is_null() && order(from, &to)?.is_gt();
    Ok(if is_reversed {
        [to, from.clone()]
    } else {
        [from.clone(), to]
    })
}

/// Whether two half-open periods have a time in common. A period without a length is its start.
fn overlaps(values: &[Value], zone: &TimeZone) -> Result<Value> {
    let [a, b, c, d] = values else {
        return Err(wrong_arguments(values));
    };
    let (mut first, mut second) = (period(a, b, zone)?, period(c, d, zone)?);
    if first[0].is_null() || second[0].is_null() {
        return Ok(Value::Null);
    }
    let starts = order(&first[0], &second[0])?;
    if starts.is_gt() {
        std::mem::swap(&mut first, &mut second);
    }
    let is_inside = starts.is_ne() && !first[1].is_null() && order(&second[0], &first[1])?.is_lt();
    Ok(
        if (first[1].is_null() || second[1].is_null()) && !is_inside {
            Value::Null
        } else {
            Value::Bool(is_inside || starts.is_eq())
        },
    )
}

const fn overlap(arguments: &'static [Argument]) -> Function {
    let kernel = |values: &[Value]| overlaps(values, &TimeZone::default());
    row(
        "overlaps",
        arguments,
        DataType::Bool,
        kernel,
        "whether two periods overlap",
    )
    .sees_null()
}

const fn session_overlap(arguments: &'static [Argument]) -> Function {
    row(
        "session_overlaps",
        arguments,
        DataType::Bool,
        |v| arguments!(v, _, _, _, _, Value::Text(zone) => of_times(overlaps(&v[..4], &session(zone)?))),
        "whether two periods overlap in the session's zone",
    )
    .sees_null()
}

const BEGUN: &str = "when the transaction began";

fn now(_: &[Value], environment: &Environment) -> Result<Value> {
    Ok(Value::TimestampTz(environment.now_us))
}

fn local_now(environment: &Environment) -> Result<i64> {
    environment
        .session
        .inputs
        .style
        .zone
        .local(environment.now_us)
}

pub(super) static FUNCTIONS: &[Function] = &[
    stable("now", &[], TZ, now, BEGUN),
    stable("current_timestamp", &[], TZ, now, BEGUN),
    stable("transaction_timestamp", &[], TZ, now, BEGUN),
    stable(
        "statement_timestamp",
        &[],
        TZ,
        |_, e| Ok(Value::TimestampTz(e.statement_us)),
        "when the statement began",
    ),
    Function::new(
        "clock_timestamp",
        &[],
        Returns::Is(TZ),
        Kernel::PerRow(|_, node| Ok(Value::TimestampTz(node.now_us()))),
        "the time of the call",
    ),
    stable(
        "localtimestamp",
        &[],
        TS,
        |_, e| local_now(e).map(Value::Timestamp),
        BEGUN,
    ),
    stable(
        "current_date",
        &[],
        DataType::Date,
        |_, e| local_now(e).map(date_of_timestamp).map(Value::Date),
        BEGUN,
    ),
    stable(
        "localtime",
        &[],
        time::TIME,
        |_, e| local_now(e).map(time::after_midnight),
        BEGUN,
    ),
    stable(
        "current_time",
        &[],
        timetz::TIMETZ,
        |_, e| timetz::of_moment(e.now_us, &e.session.inputs.style.zone),
        BEGUN,
    ),
    row("+", &[TIME, INTERVAL], time::TIME, later, "later"),
    row("+", &[INTERVAL, TIME], time::TIME, later, "later"),
    row("-", &[TIME, INTERVAL], time::TIME, earlier, "earlier"),
    row("+", &[TIMETZ, INTERVAL], timetz::TIMETZ, later, "later"),
    row("+", &[INTERVAL, TIMETZ], timetz::TIMETZ, later, "later"),
    row("-", &[TIMETZ, INTERVAL], timetz::TIMETZ, earlier, "earlier"),
    row(
        "-",
        &[TIME, TIME],
        DataType::Interval,
        |v| arguments!(v, a, b => Ok(Value::Interval(time::interval(time::micros(a)? - time::micros(b)?)))),
        "time between",
    ),
    row("+", &[DATE, TIME], TS, on_day, "the time on that day"),
    row("+", &[TIME, DATE], TS, on_day, "the time on that day"),
    row("+", &[DATE, TIMETZ], TZ, on_day, "the time on that day"),
    row("+", &[TIMETZ, DATE], TZ, on_day, "the time on that day"),
    row(
        "extract",
        &[TEXT, TIME],
        NUMERIC_TYPE,
        extract_exact,
        "a field of a time",
    ),
    row(
        "extract",
        &[TEXT, TIMETZ],
        NUMERIC_TYPE,
        extract_exact,
        "a field of a time",
    ),
    row(
        "date_part",
        &[TEXT, TIME],
        DataType::Float8,
        extract_float,
        "a field of a time",
    ),
    row(
        "date_part",
        &[TEXT, TIMETZ],
        DataType::Float8,
        extract_float,
        "a field of a time",
    ),
    // The binder calls `session_at_zone` instead, which also takes columns.
    stable(
        "timezone",
        &[TEXT, TIMETZ],
        timetz::TIMETZ,
        |v, e| arguments!(v, Value::Text(zone), time => at_zone(time, &TimeZone::of_operand(zone)?, e.now_us)),
        "the same time in another zone",
    ),
    row(
        "timezone",
        &[INTERVAL, TIMETZ],
        timetz::TIMETZ,
        |v| arguments!(v, Value::Interval(zone), time => at_zone(time, &offset(*zone)?, 0)),
        "the same time with another offset",
    ),
    row(
        "session_at_zone",
        &[TEXT, TIMETZ, TIMESTAMPTZ],
        timetz::TIMETZ,
        |v| arguments!(v, Value::Text(zone), time, Value::TimestampTz(now) => at_zone(time, &TimeZone::of_operand(zone)?, *now)),
        "the same time with the offset that a zone has at a moment",
    ),
    row(
        "session_timetz",
        &[Argument::Any, TIMESTAMPTZ, TEXT],
        timetz::TIMETZ,
        |v| arguments!(v, value, Value::TimestampTz(now), Value::Text(zone) => of_times(in_session(value, *now, &session(zone)?))),
        "the cast to timetz in the session's zone",
    ),
    session_overlap(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, INTERVAL, TEXT]),
    session_overlap(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ, TEXT]),
    session_overlap(&[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL, TEXT]),
    overlap(&[TIME; 4]),
    overlap(&[TIME, INTERVAL, TIME, INTERVAL]),
    overlap(&[TIME, TIME, TIME, INTERVAL]),
    overlap(&[TIME, INTERVAL, TIME, TIME]),
    overlap(&[TIMETZ; 4]),
    overlap(&[TIMESTAMP; 4]),
    overlap(&[TIMESTAMP, INTERVAL, TIMESTAMP, INTERVAL]),
    overlap(&[TIMESTAMP, TIMESTAMP, TIMESTAMP, INTERVAL]),
    overlap(&[TIMESTAMP, INTERVAL, TIMESTAMP, TIMESTAMP]),
    overlap(&[TIMESTAMPTZ; 4]),
    overlap(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, INTERVAL]),
    overlap(&[TIMESTAMPTZ, TIMESTAMPTZ, TIMESTAMPTZ, INTERVAL]),
    overlap(&[TIMESTAMPTZ, INTERVAL, TIMESTAMPTZ, TIMESTAMPTZ]),
];
