//! Dates, timestamps and intervals. These functions compute in UTC; [`super::zone`] has those that
//! depend on the session's time zone.

use std::sync::Arc;

use arrow::array::types::TimestampMicrosecondType;
use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray};
use nodedb_types::arrow_map::arrow_type;
use nodedb_types::datetime::{
    DATE_MAX, DATE_MIN, Interval, TimeZone, check_timestamp, civil_from_days, date_of_timestamp,
    days_from_civil, days_in_month, is_finite, is_finite_date, timestamp_of_date,
};
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{
    DATE, FLOAT8, Function, INT4, INTERVAL, NUMERIC_TYPE, TEXT, TIMESTAMP, TIMESTAMPTZ, arguments,
    array, row, stable, wrong_arguments,
};
use crate::batch::Evaluated;

const DAY_US: i64 = 86_400_000_000;
const HOUR_US: i64 = 3_600_000_000;
const MINUTE_US: i64 = 60_000_000;
const SECOND_US: i64 = 1_000_000;
pub(super) const JULIAN_DAY_OF_1970: i64 = 2_440_588;

fn overflow(what: &str) -> Failure {
    Failure::new(SqlState::DatetimeOverflow, format!("{what} out of range"))
}

/// Adds an interval to a timestamp if `sign` is 1, or subtracts it if `sign` is -1.
pub fn add_interval(micros: i64, interval: Interval, sign: i64) -> Result<i64> {
    if !is_finite(micros) {
        return Ok(micros);
    }
    let days = micros.div_euclid(DAY_US);
    let time = micros.rem_euclid(DAY_US);
    let (year, month, day) = civil_from_days(days);
    let months = year * 12 + i64::from(month) - 1 + sign * i64::from(interval.months);
    let (year, month) = (months.div_euclid(12), months.rem_euclid(12) as u32 + 1);
    let day = day.min(days_in_month(year, month));
    let days = days_from_civil(year, month, day) + sign * i64::from(interval.days);
    let start = timestamp_at(days, time)?;
    (interval.micros.checked_mul(sign))
        .and_then(|us| us.checked_add(start))
        .ok_or_else(|| overflow("timestamp"))
        .and_then(check_timestamp)
}

/// Builds a timestamp from a number of days since 1970 and a time of day in microseconds. Fails with 22008 if it is out of
/// range.
pub(super) fn timestamp_at(days: i64, time: i64) -> Result<i64> {
    let micros = days.checked_mul(DAY_US).and_then(|us| us.checked_add(time));
    check_timestamp(micros.ok_or_else(|| overflow("timestamp"))?)
}

fn add_days(date: i32, days: i64) -> Result<Value> {
    if !is_finite_date(date) {
        return Ok(Value::Date(date));
    }
    match i32::try_from(i64::from(date) + days) {
        Ok(date @ DATE_MIN..=DATE_MAX) => Ok(Value::Date(date)),
        _ => Err(overflow("date")),
    }
}

fn infinite_operand(what: &str) -> Failure {
    let message = format!("cannot subtract infinite {what}");
    Failure::new(SqlState::DatetimeOverflow, message)
}

fn days_between(a: i32, b: i32) -> Result<Value> {
    if !is_finite_date(a) || !is_finite_date(b) {
        return Err(infinite_operand("dates"));
    }
    let days = a.checked_sub(b).ok_or_else(|| overflow("date"))?;
    Ok(Value::Int4(days))
}

fn difference(a: i64, b: i64) -> Result<Value> {
    if !is_finite(a) || !is_finite(b) {
        return Err(infinite_operand("timestamps"));
    }
    let us = a.checked_sub(b).ok_or_else(|| overflow("interval"))?;
    Ok(Value::Interval(Interval {
        months: 0,
        days: (us / DAY_US) as i32,
        micros: us % DAY_US,
    }))
}

/// Adds two intervals if `sign` is 1, or subtracts `b` from `a` if `sign` is -1.
pub(crate) fn combine(a: Interval, b: Interval, sign: i32) -> Result<Interval> {
    let part = |x: i32, y: i32| y.checked_mul(sign).and_then(|y| x.checked_add(y));
    let micros = b
        .micros
        .checked_mul(i64::from(sign))
        .and_then(|y| a.micros.checked_add(y));
    match (part(a.months, b.months), part(a.days, b.days), micros) {
        (Some(months), Some(days), Some(micros)) => Ok(Interval {
            months,
            days,
            micros,
        }),
        _ => Err(overflow("interval")),
    }
}

/// Applies `scale` to each part of an interval. A fraction of a month is carried into days, at 30 days per month, and a
/// fraction of a day into the time.
pub(crate) fn scaled(a: Interval, scale: impl Fn(f64) -> f64) -> Result<Interval> {
    let to_micros = |x: f64| (x * 1e6).round_ties_even() / 1e6;
    let (months, days) = (scale(a.months.into()), scale(a.days.into()));
    let month_days = to_micros(months.fract() * 30.0);
    let seconds = to_micros((days.fract() + month_days - month_days.trunc()) * 86_400.0);
    let days = days.trunc() + month_days.trunc() + (seconds / 86_400.0).trunc();
    let micros = (scale(a.micros as f64) + seconds % 86_400.0 * 1e6).round_ties_even();
    let fits = |x: f64, bits: i32| (-(2f64.powi(bits))..2f64.powi(bits)).contains(&x.trunc());
    if !(fits(months, 31) && fits(days, 31) && fits(micros, 63)) {
        return Err(overflow("interval"));
    }
    Ok(Interval {
        months: months as i32,
        days: days as i32,
        micros: micros as i64,
    })
}

/// The spellings of each field of a date or a time. The first is the one that the functions test for.
const UNIT_SPELLINGS: [&str; 22] = [
    "year years y yr yrs",
    "month months mon mons",
    "day days d",
    "hour hours h hr hrs",
    "minute minutes m min mins mm",
    "second seconds s sec secs",
    "epoch",
    "week weeks w",
    "quarter qtr",
    "millisecond milliseconds ms msec msecs msecond mseconds millisecon",
    "microsecond microseconds us usec usecs usecond useconds microsecon",
    "decade decades dec decs",
    "century centuries c cent",
    "millennium millennia mil mils millenium",
    "dow",
    "doy",
    "isodow",
    "isoyear",
    "julian j jd",
    "timezone",
    "timezone_hour timezone_h",
    "timezone_minute timezone_m",
];

fn known_unit(unit: &str) -> Option<&'static str> {
    let is_meant = |all: &&str| all.split(' ').any(|known| known.eq_ignore_ascii_case(unit));
    UNIT_SPELLINGS.into_iter().find(is_meant)?.split(' ').next()
}

/// Returns the usual name of a field that may be abbreviated or in the plural, such as `month` for `Mons`.
pub(super) fn unit_name(unit: &str) -> &str {
    known_unit(unit).unwrap_or(unit)
}

/// The error for a field that the type `of` does not have: 0A000 if another type has it, and 22023 otherwise.
pub(super) fn unknown_unit(unit: &str, of: &str) -> Failure {
    if known_unit(unit).is_some() {
        let message = format!("unit \"{unit}\" not supported for type {of}");
        return Failure::new(SqlState::FeatureNotSupported, message);
    }
    unrecognized_unit(unit, of)
}

/// The error for a unit that `date_trunc` cannot use. Fields such as `dow` are not units at all.
pub(super) fn unknown_truncation(unit: &str, of: &str) -> Failure {
    match unit_name(unit) {
        "epoch" | "dow" | "doy" | "isodow" | "isoyear" | "julian" => unrecognized_unit(unit, of),
        _ => unknown_unit(unit, of),
    }
}

fn unrecognized_unit(unit: &str, of: &str) -> Failure {
    Failure::new(
        SqlState::InvalidParameterValue,
        format!("unit \"{unit}\" not recognized for type {of}"),
    )
}

fn decimal(micros: i128, scale: u8) -> Result<Value> {
    Numeric::new(micros, scale).map(Value::Numeric)
}

pub(super) fn whole(n: i64) -> Result<Value> {
    Ok(Value::Numeric(Numeric::from_i64(n)))
}

/// Monday of the first ISO week of a year, in days.
fn iso_year_start(year: i64) -> i64 {
    let fourth = days_from_civil(year, 1, 4);
    fourth - (fourth + 3).rem_euclid(7)
}

fn iso_week(days: i64) -> (i64, i64) {
    let (year, ..) = civil_from_days(days);
    let year = [year + 1, year, year - 1]
        .into_iter()
        .find(|y| days >= iso_year_start(*y))
        .unwrap_or(year);
    (year, (days - iso_year_start(year)) / 7 + 1)
}

/// A field of an infinite timestamp: an infinite float if the field grows with time, else NULL.
fn extract_infinite(unit: &str, micros: i64, of: &str) -> Result<Value> {
    extract_timestamp(unit, 0, WITH).map_err(|_| unknown_unit(unit, of))?;
    let grows = [
        "epoch",
        "julian",
        "isoyear",
        "year",
        "decade",
        "century",
        "millennium",
    ];
    Ok(if grows.contains(&unit) {
        Value::Float8(f64::INFINITY.copysign(micros as f64))
    } else {
        Value::Null
    })
}

/// Converts the value of a date or time field to the `numeric` that `extract` returns.
pub(super) fn exact_field(field: Value) -> Result<Value> {
    match field {
        Value::Float8(infinite) => Numeric::from_f64(infinite).map(Value::Numeric),
        exact => Ok(exact),
    }
}

/// A field of a date, a timestamp or an interval. It is a numeric, or an infinite float.
fn field(values: &[Value]) -> Result<Value> {
    let [Value::Text(unit), value] = values else {
        return Err(wrong_arguments(values));
    };
    let unit = unit_name(unit);
    match value {
        Value::Timestamp(micros) => extract_timestamp(unit, *micros, WITHOUT),
        Value::TimestampTz(micros) => extract_timestamp(unit, *micros, WITH),
        Value::Date(date) => extract_date(unit, *date),
        Value::Interval(interval) => extract_interval(unit, *interval),
        _ => Err(wrong_arguments(values)),
    }
}

fn extract(values: &[Value]) -> Result<Value> {
    exact_field(field(values)?)
}

fn date_part(values: &[Value]) -> Result<Value> {
    field(values)?.coerce(&DataType::Float8)
}

fn extract_timestamp(unit: &str, micros: i64, of: &str) -> Result<Value> {
    if !is_finite(micros) {
        return extract_infinite(unit, micros, of);
    }
    let days = micros.div_euclid(DAY_US);
    let time = micros.rem_euclid(DAY_US);
    let (year, month, day) = civil_from_days(days);
    // There is no year 0: 1 BC is -1.
    let shown = |year: i64| if year > 0 { year } else { year - 1 };
    match unit {
        "year" => whole(shown(year)),
        "month" => whole(i64::from(month)),
        "day" => whole(i64::from(day)),
        "hour" => whole(time / HOUR_US),
        "minute" => whole(time % HOUR_US / MINUTE_US),
        "second" => decimal(i128::from(time % MINUTE_US), 6),
        "millisecond" => decimal(i128::from(time % MINUTE_US), 3),
        "microsecond" => whole(time % MINUTE_US),
        "epoch" => decimal(i128::from(micros), 6),
        "dow" => whole((days + 4).rem_euclid(7)),
        "isodow" => whole((days + 3).rem_euclid(7) + 1),
        "doy" => whole(days - days_from_civil(year, 1, 1) + 1),
        "week" => whole(iso_week(days).1),
        "isoyear" => whole(shown(iso_week(days).0)),
        "quarter" => whole((i64::from(month) - 1) / 3 + 1),
        "decade" => whole(year.div_euclid(10)),
        "century" => whole(if year > 0 {
            (year + 99) / 100
        } else {
            -((99 - (year - 1)) / 100)
        }),
        "millennium" => whole(if year > 0 {
            (year + 999) / 1000
        } else {
            -((999 - (year - 1)) / 1000)
        }),
        "julian" => Numeric::from_i64(time)
            .checked_div(&Numeric::from_i64(DAY_US))?
            .checked_add(&Numeric::from_i64(days + JULIAN_DAY_OF_1970))
            .map(Value::Numeric),
        "timezone" | "timezone_hour" | "timezone_minute" if of.ends_with("with time zone") => {
            whole(0)
        }
        other => Err(unknown_unit(other, of)),
    }
}

/// Extracts the field `unit` from a timestamp, in the time zone `zone`.
pub(super) fn extract_in(zone: &TimeZone, unit: &str, micros: i64) -> Result<Value> {
    let offset = i64::from(zone.offset_at(micros.div_euclid(SECOND_US)));
    match unit {
        _ if unit == "epoch" || !is_finite(micros) => extract_timestamp(unit, micros, WITH),
        "timezone" => whole(offset),
        "timezone_hour" => whole(offset / 3600),
        "timezone_minute" => whole(offset % 3600 / 60),
        unit => extract_timestamp(unit, zone.local(micros)?, WITH),
    }
}

/// A date has no time of day.
fn extract_date(unit: &str, date: i32) -> Result<Value> {
    let of_time = [
        "hour",
        "minute",
        "second",
        "millisecond",
        "microsecond",
        "timezone",
        "timezone_hour",
        "timezone_minute",
    ];
    if of_time.contains(&unit) {
        return Err(unknown_unit(unit, "date"));
    }
    match unit {
        "epoch" if is_finite_date(date) => whole(i64::from(date) * (DAY_US / SECOND_US)),
        "julian" if is_finite_date(date) => whole(i64::from(date) + JULIAN_DAY_OF_1970),
        _ => extract_timestamp(unit, timestamp_of_date(date)?, "date"),
    }
}

pub(super) fn extract_interval(unit: &str, i: Interval) -> Result<Value> {
    let time = i.micros;
    match unit {
        "year" => whole(i64::from(i.months / 12)),
        "month" => whole(i64::from(i.months % 12)),
        "quarter" => whole(i64::from(i.months % 12 / 3 + 1)),
        "decade" => whole(i64::from(i.months / 120)),
        "century" => whole(i64::from(i.months / 1200)),
        "millennium" => whole(i64::from(i.months / 12_000)),
        "day" => whole(i64::from(i.days)),
        "hour" => whole(time / HOUR_US),
        "minute" => whole(time % HOUR_US / MINUTE_US),
        "second" => decimal(i128::from(time % MINUTE_US), 6),
        "millisecond" => decimal(i128::from(time % MINUTE_US), 3),
        "microsecond" => whole(time % MINUTE_US),
        "epoch" => {
            // A year has 365.25 days here, a month of the rest 30.
            let days = i128::from(i.months % 12) * 30 + i128::from(i.days);
            let years = i128::from(i.months / 12) * 36_525 * i128::from(DAY_US) / 100;
            decimal(years + days * i128::from(DAY_US) + i128::from(time), 6)
        }
        other => Err(unknown_unit(other, "interval")),
    }
}

pub(super) fn truncate(unit: &str, micros: i64) -> Result<i64> {
    if !is_finite(micros) {
        return Ok(micros);
    }
    let days = micros.div_euclid(DAY_US);
    let time = |step: i64| micros - micros.rem_euclid(step);
    Ok(match unit {
        "microsecond" => micros,
        "millisecond" => time(1000),
        "second" => time(SECOND_US),
        "minute" => time(MINUTE_US),
        "hour" => time(HOUR_US),
        "day" => days * DAY_US,
        "week" => (days - (days + 3).rem_euclid(7)) * DAY_US,
        _ => return truncate_date(unit, days),
    })
}

/// [`truncate`] for units that are no number of days.
fn truncate_date(unit: &str, days: i64) -> Result<i64> {
    let (year, month, _) = civil_from_days(days);
    let start = |year: i64, month: u32| days_from_civil(year, month, 1) * DAY_US;
    check_timestamp(match unit {
        "month" => start(year, month),
        "quarter" => start(year, (month - 1) / 3 * 3 + 1),
        "year" => start(year, 1),
        "decade" => start(year.div_euclid(10) * 10, 1),
        "century" => start((year - 1).div_euclid(100) * 100 + 1, 1),
        "millennium" => start((year - 1).div_euclid(1000) * 1000 + 1, 1),
        other => return Err(unknown_truncation(other, "timestamp without time zone")),
    })
}

/// `date_trunc` of many times.
fn truncate_all(arguments: &[Evaluated], rows: usize, returns: &DataType) -> Result<ArrayRef> {
    truncate_by(arguments, rows, returns, |_| Ok(truncate))
}

/// Truncates each timestamp of an array to the start of a unit, such as a day. `arguments` are the units, the timestamps
/// and an optional time zone name.
///
/// `cut` receives the zone name and returns the function that truncates. If the unit and the zone are the same for all
/// rows, `cut` is called only once.
pub(super) fn truncate_by<C: Fn(&str, i64) -> Result<i64>>(
    arguments: &[Evaluated],
    rows: usize,
    returns: &DataType,
    cut: impl Fn(Option<&str>) -> Result<C>,
) -> Result<ArrayRef> {
    let text = |argument: &Evaluated, row: usize| -> Result<Option<String>> {
        let value = argument.value(row, &DataType::Text(None))?;
        Ok(match value {
            Value::Text(text) => Some(text),
            _ => None,
        })
    };
    let with = |row: usize| -> Result<Option<(String, C)>> {
        let unit = text(&arguments[0], row)?.map(|unit| unit_name(&unit).to_owned());
        let more = arguments
            .get(2)
            .map(|argument| text(argument, row))
            .transpose()?;
        match (unit, more) {
            (None, _) | (_, Some(None)) => Ok(None),
            (Some(unit), more) => Ok(Some((unit, cut(more.flatten().as_deref())?))),
        }
    };
    let times = arguments[1]
        .array
        .as_primitive::<TimestampMicrosecondType>();
    let time = |row: usize| {
        let row = if arguments[1].scalar { 0 } else { row };
        times.is_valid(row).then(|| times.value(row))
    };
    let mut starts = Vec::with_capacity(rows);
    let is_same = arguments
        .iter()
        .enumerate()
        .all(|(at, a)| at == 1 || a.scalar);
    let mut known = None;
    for row in 0..rows {
        let Some(at) = time(row) else {
            starts.push(None);
            continue;
        };
        if known.is_none() || !is_same {
            known = Some(with(row)?);
        }
        let start = known.as_ref().and_then(|known| known.as_ref());
        starts.push(start.map(|(unit, cut)| cut(unit, at)).transpose()?);
    }
    let starts: PrimitiveArray<TimestampMicrosecondType> = starts.into_iter().collect();
    Ok(Arc::new(starts.with_data_type(arrow_type(returns))))
}

/// Years, months and days between two timestamps, as a person counts them.
fn age(later: i64, earlier: i64) -> Result<Value> {
    if !is_finite(later) || !is_finite(earlier) {
        return Err(overflow("timestamp"));
    }
    if later < earlier {
        let Value::Interval(i) = age(earlier, later)? else {
            return Ok(Value::Null);
        };
        return Ok(Value::Interval(Interval {
            months: -i.months,
            days: -i.days,
            micros: -i.micros,
        }));
    }
    let (y1, m1, d1) = civil_from_days(later.div_euclid(DAY_US));
    let (y2, m2, d2) = civil_from_days(earlier.div_euclid(DAY_US));
    let mut months = (y1 - y2) * 12 + i64::from(m1) - i64::from(m2);
    let mut days = i64::from(d1) - i64::from(d2);
    let mut micros = later.rem_euclid(DAY_US) - earlier.rem_euclid(DAY_US);
    if micros < 0 {
        micros += DAY_US;
        days -= 1;
    }
    if days < 0 {
        // The earlier date's month decides how long a month is.
        days += i64::from(days_in_month(y2, m2));
        months -= 1;
    }
    Ok(Value::Interval(Interval {
        months: i32::try_from(months).map_err(|_| overflow("interval"))?,
        days: days as i32,
        micros,
    }))
}

fn make_date(year: i32, month: i32, day: i32) -> Result<Value> {
    let bad = || {
        Failure::new(
            SqlState::DatetimeOverflow,
            format!("date field value out of range: {year}-{month:02}-{day:02}"),
        )
    };
    let (y, m) = (i64::from(year), u32::try_from(month).map_err(|_| bad())?);
    let y = if y < 0 { y + 1 } else { y };
    let d = u32::try_from(day).map_err(|_| bad())?;
    if year == 0 || !(1..=12).contains(&m) || d == 0 || d > days_in_month(y, m) {
        return Err(bad());
    }
    add_days(0, days_from_civil(y, m, d))
}

fn of_epoch(seconds: f64) -> Result<Value> {
    if seconds.is_infinite() {
        return Ok(Value::TimestampTz(if seconds < 0.0 {
            i64::MIN
        } else {
            i64::MAX
        }));
    }
    let micros = seconds * SECOND_US as f64;
    if !micros.is_finite() || micros.abs() > 9.2e18 {
        return Err(overflow("timestamp"));
    }
    check_timestamp(micros.round() as i64).map(Value::TimestampTz)
}

const TS: DataType = DataType::Timestamp;
const TZ: DataType = DataType::TimestampTz;
const IV: DataType = DataType::Interval;
const D: DataType = DataType::Date;
const SINCE: &str = "years, months and days until the beginning of today";
const WITHOUT: &str = "timestamp without time zone";
const WITH: &str = "timestamp with time zone";

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "+",
        &[DATE, INT4],
        D,
        |v| arguments!(v, Value::Date(d), Value::Int4(n) => add_days(*d, i64::from(*n))),
        "days later",
    ),
    row(
        "+",
        &[INT4, DATE],
        D,
        |v| arguments!(v, Value::Int4(n), Value::Date(d) => add_days(*d, i64::from(*n))),
        "days later",
    ),
    row(
        "-",
        &[DATE, INT4],
        D,
        |v| arguments!(v, Value::Date(d), Value::Int4(n) => add_days(*d, -i64::from(*n))),
        "days earlier",
    ),
    row(
        "-",
        &[DATE, DATE],
        DataType::Int4,
        |v| arguments!(v, Value::Date(a), Value::Date(b) => days_between(*a, *b)),
        "days between",
    ),
    row(
        "+",
        &[DATE, INTERVAL],
        TS,
        |v| arguments!(v, Value::Date(d), Value::Interval(i) => add_interval(timestamp_of_date(*d)?, *i, 1).map(Value::Timestamp)),
        "later",
    ),
    row(
        "-",
        &[DATE, INTERVAL],
        TS,
        |v| arguments!(v, Value::Date(d), Value::Interval(i) => add_interval(timestamp_of_date(*d)?, *i, -1).map(Value::Timestamp)),
        "earlier",
    ),
    row(
        "+",
        &[INTERVAL, DATE],
        TS,
        |v| arguments!(v, Value::Interval(i), Value::Date(d) => add_interval(timestamp_of_date(*d)?, *i, 1).map(Value::Timestamp)),
        "later",
    ),
    row(
        "+",
        &[TIMESTAMP, INTERVAL],
        TS,
        |v| arguments!(v, Value::Timestamp(t), Value::Interval(i) => add_interval(*t, *i, 1).map(Value::Timestamp)),
        "later",
    ),
    row(
        "+",
        &[INTERVAL, TIMESTAMP],
        TS,
        |v| arguments!(v, Value::Interval(i), Value::Timestamp(t) => add_interval(*t, *i, 1).map(Value::Timestamp)),
        "later",
    ),
    row(
        "-",
        &[TIMESTAMP, INTERVAL],
        TS,
        |v| arguments!(v, Value::Timestamp(t), Value::Interval(i) => add_interval(*t, *i, -1).map(Value::Timestamp)),
        "earlier",
    ),
    row(
        "+",
        &[TIMESTAMPTZ, INTERVAL],
        TZ,
        |v| arguments!(v, Value::TimestampTz(t), Value::Interval(i) => add_interval(*t, *i, 1).map(Value::TimestampTz)),
        "later",
    ),
    row(
        "+",
        &[INTERVAL, TIMESTAMPTZ],
        TZ,
        |v| arguments!(v, Value::Interval(i), Value::TimestampTz(t) => add_interval(*t, *i, 1).map(Value::TimestampTz)),
        "later",
    ),
    row(
        "-",
        &[TIMESTAMPTZ, INTERVAL],
        TZ,
        |v| arguments!(v, Value::TimestampTz(t), Value::Interval(i) => add_interval(*t, *i, -1).map(Value::TimestampTz)),
        "earlier",
    ),
    row(
        "-",
        &[TIMESTAMP, TIMESTAMP],
        IV,
        |v| arguments!(v, Value::Timestamp(a), Value::Timestamp(b) => difference(*a, *b)),
        "time between",
    ),
    row(
        "-",
        &[TIMESTAMPTZ, TIMESTAMPTZ],
        IV,
        |v| arguments!(v, Value::TimestampTz(a), Value::TimestampTz(b) => difference(*a, *b)),
        "time between",
    ),
    row(
        "+",
        &[INTERVAL, INTERVAL],
        IV,
        |v| arguments!(v, Value::Interval(a), Value::Interval(b) => combine(*a, *b, 1).map(Value::Interval)),
        "sum",
    ),
    row(
        "-",
        &[INTERVAL, INTERVAL],
        IV,
        |v| arguments!(v, Value::Interval(a), Value::Interval(b) => combine(*a, *b, -1).map(Value::Interval)),
        "difference",
    ),
    row(
        "-",
        &[INTERVAL],
        IV,
        |v| arguments!(v, Value::Interval(a) => combine(Interval::default(), *a, -1).map(Value::Interval)),
        "negation",
    ),
    row(
        "*",
        &[INTERVAL, FLOAT8],
        IV,
        |v| arguments!(v, Value::Interval(a), Value::Float8(x) => scaled(*a, |part| part * x).map(Value::Interval)),
        "multiple",
    ),
    row(
        "*",
        &[FLOAT8, INTERVAL],
        IV,
        |v| arguments!(v, Value::Float8(x), Value::Interval(a) => scaled(*a, |part| part * x).map(Value::Interval)),
        "multiple",
    ),
    row(
        "/",
        &[INTERVAL, FLOAT8],
        IV,
        |v| arguments!(v, Value::Interval(a), Value::Float8(x) => if *x == 0.0 { Err(super::arithmetic::division_by_zero()) } else { scaled(*a, |part| part / x).map(Value::Interval) }),
        "part",
    ),
    row(
        "extract",
        &[TEXT, TIMESTAMP],
        NUMERIC_TYPE,
        extract,
        "a field of a timestamp",
    ),
    row(
        "extract",
        &[TEXT, TIMESTAMPTZ],
        NUMERIC_TYPE,
        extract,
        "a field of a timestamp",
    ),
    row(
        "extract",
        &[TEXT, DATE],
        NUMERIC_TYPE,
        extract,
        "a field of a date",
    ),
    row(
        "extract",
        &[TEXT, INTERVAL],
        NUMERIC_TYPE,
        extract,
        "a field of an interval",
    ),
    row(
        "date_part",
        &[TEXT, TIMESTAMP],
        DataType::Float8,
        date_part,
        "a field of a timestamp",
    ),
    row(
        "date_part",
        &[TEXT, TIMESTAMPTZ],
        DataType::Float8,
        date_part,
        "a field of a timestamp",
    ),
    row(
        "date_part",
        &[TEXT, DATE],
        DataType::Float8,
        |v| arguments!(v, Value::Text(u), Value::Date(d) => extract_timestamp(unit_name(u), timestamp_of_date(*d)?, "date")?.coerce(&DataType::Float8)),
        "a field of a date",
    ),
    row(
        "date_part",
        &[TEXT, INTERVAL],
        DataType::Float8,
        date_part,
        "a field of an interval",
    ),
    array(
        "date_trunc",
        &[TEXT, TIMESTAMP],
        TS,
        truncate_all,
        "start of the unit",
    ),
    array(
        "date_trunc",
        &[TEXT, TIMESTAMPTZ],
        TZ,
        truncate_all,
        "start of the unit",
    ),
    row(
        "age",
        &[TIMESTAMP, TIMESTAMP],
        IV,
        |v| arguments!(v, Value::Timestamp(a), Value::Timestamp(b) => age(*a, *b)),
        "years, months and days between",
    ),
    row(
        "age",
        &[TIMESTAMPTZ, TIMESTAMPTZ],
        IV,
        |v| arguments!(v, Value::TimestampTz(a), Value::TimestampTz(b) => age(*a, *b)),
        "years, months and days between",
    ),
    // The binder adds the first argument.
    stable(
        "age",
        &[TIMESTAMP],
        IV,
        |v, _| Err(wrong_arguments(v)),
        SINCE,
    ),
    stable(
        "age",
        &[TIMESTAMPTZ],
        IV,
        |v, _| Err(wrong_arguments(v)),
        SINCE,
    ),
    row(
        "make_date",
        &[INT4, INT4, INT4],
        D,
        |v| arguments!(v, Value::Int4(y), Value::Int4(m), Value::Int4(d) => make_date(*y, *m, *d)),
        "a date from its parts",
    ),
    row(
        "to_timestamp",
        &[FLOAT8],
        TZ,
        |v| arguments!(v, Value::Float8(s) => of_epoch(*s)),
        "a timestamp from seconds since 1970",
    ),
    row(
        "date",
        &[TIMESTAMP],
        D,
        |v| arguments!(v, Value::Timestamp(t) => Ok(Value::Date(date_of_timestamp(*t)))),
        "the day",
    ),
    row(
        "date",
        &[TIMESTAMPTZ],
        D,
        |v| arguments!(v, Value::TimestampTz(t) => Ok(Value::Date(date_of_timestamp(*t)))),
        "the day",
    ),
];
