//! Dates, timestamps and intervals. These functions compute in UTC; [`super::zone`] has those that
//! depend on the session's time zone.

use arrow::array::ArrayRef;
use nodedb_types::datetime::{
    DATE_MAX, DATE_MIN, Interval, TimeZone, check_timestamp, civil_from_days, date_of_timestamp,
    days_from_civil, days_in_month, is_finite, is_finite_date, timestamp_of_date,
};
use nodedb_types::numeric::{Narrow, Numeric};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::typed::{Operand, constant, each, narrow, typed};
use super::{
    DATE, FLOAT8, Function, INT4, INTERVAL, NUMERIC_TYPE, TEXT, TIMESTAMP, TIMESTAMPTZ, arguments,
    row, stable, wrong_arguments,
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
    let mut days = micros.div_euclid(DAY_US);
    let time = micros.rem_euclid(DAY_US);
    if interval.months != 0 {
        let (year, month, day) = civil_from_days(days);
        let months = year * 12 + i64::from(month) - 1 + sign * i64::from(interval.months);
        let (year, month) = (months.div_euclid(12), months.rem_euclid(12) as u32 + 1);
        days = days_from_civil(year, month, day.min(days_in_month(year, month)));
    }
    days += sign * i64::from(interval.days);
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

fn add_days(date: i32, days: i64) -> Result<i32> {
    if !is_finite_date(date) {
        return Ok(date);
    }
    match i32::try_from(i64::from(date) + days) {
        Ok(date @ DATE_MIN..=DATE_MAX) => Ok(date),
        _ => Err(overflow("date")),
    }
}

fn infinite_operand(what: &str) -> Failure {
    let message = format!("cannot subtract infinite {what}");
    Failure::new(SqlState::DatetimeOverflow, message)
}

fn days_between(a: i32, b: i32) -> Result<i32> {
    if !is_finite_date(a) || !is_finite_date(b) {
        return Err(infinite_operand("dates"));
    }
    a.checked_sub(b).ok_or_else(|| overflow("date"))
}

fn difference(a: i64, b: i64) -> Result<Interval> {
    if !is_finite(a) || !is_finite(b) {
        return Err(infinite_operand("timestamps"));
    }
    let us = a.checked_sub(b).ok_or_else(|| overflow("interval"))?;
    Ok(Interval {
        months: 0,
        days: (us / DAY_US) as i32,
        micros: us % DAY_US,
    })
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

/// The fast path of `extract` and `date_part` with a constant unit. `field` computes the field of one value.
pub(super) fn extract_all<'a, T: Operand<'a>>(
    arguments: &'a [Evaluated],
    returns: &DataType,
    field: impl Fn(&str, T) -> Result<Value>,
) -> Option<ArrayRef> {
    let (unit, values) = (known_unit(constant(arguments, 0)?)?, arguments.get(1)?);
    if *returns == DataType::Float8 {
        return each(values, returns, |value: T| {
            Ok(match field(unit, value)? {
                Value::Numeric(number) => Some(number.to_f64()),
                Value::Float8(infinite) => Some(infinite),
                _ => None,
            })
        });
    }
    each(values, returns, |value: T| {
        Ok(match exact_field(field(unit, value)?)? {
            Value::Numeric(number) => Some(number),
            _ => None,
        })
    })
}

/// A field of midnight of a date. Unlike `extract`, `date_part` gives a date a time of day.
fn part_of_date(unit: &str, date: i32) -> Result<Value> {
    extract_timestamp(unit, timestamp_of_date(date)?, "date")
}

/// Returns the function that computes the field `unit` from days since 1970, if that field depends only on the date.
fn field_of_day(unit: &str) -> Option<fn(i64) -> i64> {
    /// There is no year 0: 1 BC is -1.
    fn shown(year: i64) -> i64 {
        if year > 0 { year } else { year - 1 }
    }
    fn period(days: i64, years: i64) -> i64 {
        shown((civil_from_days(days).0 + years - 1).div_euclid(years))
    }
    Some(match unit {
        "year" => |days| shown(civil_from_days(days).0),
        "month" => |days| civil_from_days(days).1.into(),
        "day" => |days| civil_from_days(days).2.into(),
        "dow" => |days| (days + 4).rem_euclid(7),
        "isodow" => |days| (days + 3).rem_euclid(7) + 1,
        "doy" => |days| days - days_from_civil(civil_from_days(days).0, 1, 1) + 1,
        "week" => |days| iso_week(days).1,
        "isoyear" => |days| shown(iso_week(days).0),
        "quarter" => |days| ((civil_from_days(days).1 - 1) / 3 + 1).into(),
        "decade" => |days| civil_from_days(days).0.div_euclid(10),
        "century" => |days| period(days, 100),
        "millennium" => |days| period(days, 1000),
        _ => return None,
    })
}

/// A function that computes the digits of a field from microseconds since 1970, and the scale of the field.
type TimeField = (fn(i64) -> i64, u8);

/// Returns the field `unit` if it depends on the time of day.
fn field_of_time(unit: &str) -> Option<TimeField> {
    Some(match unit {
        "hour" => (|micros| micros.rem_euclid(DAY_US) / HOUR_US, 0),
        "minute" => (|micros| micros.rem_euclid(HOUR_US) / MINUTE_US, 0),
        "second" => (|micros| micros.rem_euclid(MINUTE_US), 6),
        "millisecond" => (|micros| micros.rem_euclid(MINUTE_US), 3),
        "microsecond" => (|micros| micros.rem_euclid(MINUTE_US), 0),
        "epoch" => (|micros| micros, 6),
        _ => return None,
    })
}

/// Computes a numeric or a float, as `returns` says, from the digits that `field` gives for each value.
fn each_field<'a, T: Operand<'a>>(
    values: &'a Evaluated,
    returns: &DataType,
    scale: u8,
    field: impl Fn(T) -> Result<i64>,
) -> Option<ArrayRef> {
    let number = |value: T| narrow(Narrow::new(field(value)?.into(), scale));
    if *returns == DataType::Float8 {
        each(values, returns, |value| narrow(number(value)?.to_f64()))
    } else {
        each(values, returns, number)
    }
}

/// The fast path for the usual fields of finite timestamps, which looks the unit up once. `local` converts a timestamp to
/// the local time.
pub(super) fn extract_all_finite(
    arguments: &[Evaluated],
    returns: &DataType,
    local: impl Fn(i64) -> Result<i64>,
) -> Option<ArrayRef> {
    let (unit, values) = (known_unit(constant(arguments, 0)?)?, arguments.get(1)?);
    let is_absolute = unit == "epoch";
    let local = |at: i64| match at {
        _ if !is_finite(at) => Err(overflow("timestamp")),
        _ if is_absolute => Ok(at),
        _ => local(at),
    };
    if let Some((field, scale)) = field_of_time(unit) {
        return each_field(values, returns, scale, |at| local(at).map(field));
    }
    let field = field_of_day(unit)?;
    each_field(values, returns, 0, |at| {
        Ok(field(local(at)?.div_euclid(DAY_US)))
    })
}

/// The fast path of `extract` and `date_part` for timestamps in UTC. `of` is the name of their type.
fn extract_all_times(arguments: &[Evaluated], returns: &DataType, of: &str) -> Option<ArrayRef> {
    let any = |unit: &str, at: i64| extract_timestamp(unit, at, of);
    extract_all_finite(arguments, returns, Ok).or_else(|| extract_all(arguments, returns, any))
}

/// The fast path of `extract` and `date_part` for dates. `any` computes a field of one date.
fn extract_all_dates(
    arguments: &[Evaluated],
    returns: &DataType,
    any: fn(&str, i32) -> Result<Value>,
) -> Option<ArrayRef> {
    let of_finite = field_of_day(known_unit(constant(arguments, 0)?)?).and_then(|field| {
        each_field(arguments.get(1)?, returns, 0, |date: i32| {
            check_timestamp(timestamp_of_date(date)?).map(|_| field(date.into()))
        })
    });
    of_finite.or_else(|| extract_all(arguments, returns, any))
}

fn extract_timestamp(unit: &str, micros: i64, of: &str) -> Result<Value> {
    if !is_finite(micros) {
        return extract_infinite(unit, micros, of);
    }
    let days = micros.div_euclid(DAY_US);
    let time = micros.rem_euclid(DAY_US);
    if let Some(field) = field_of_day(unit) {
        return whole(field(days));
    }
    if let Some((field, scale)) = field_of_time(unit) {
        return decimal(field(micros).into(), scale);
    }
    match unit {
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
        _ => part_of_date(unit, date),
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

#[inline]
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

/// The fast path of `date_trunc` with a constant unit.
fn truncate_all(arguments: &[Evaluated], returns: &DataType) -> Option<ArrayRef> {
    let unit = known_unit(constant(arguments, 0)?)?;
    each(arguments.get(1)?, returns, |at: i64| truncate(unit, at))
}

/// Years, months and days between two timestamps, as a person counts them.
fn age(later: i64, earlier: i64) -> Result<Interval> {
    if !is_finite(later) || !is_finite(earlier) {
        return Err(overflow("timestamp"));
    }
    if later < earlier {
        let i = age(earlier, later)?;
        return Ok(Interval {
            months: -i.months,
            days: -i.days,
            micros: -i.micros,
        });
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
    Ok(Interval {
        months: i32::try_from(months).map_err(|_| overflow("interval"))?,
        days: days as i32,
        micros,
    })
}

fn make_date(year: i32, month: i32, day: i32) -> Result<i32> {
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

fn of_epoch(seconds: f64) -> Result<i64> {
    if seconds.is_infinite() {
        return Ok(if seconds < 0.0 { i64::MIN } else { i64::MAX });
    }
    let micros = seconds * SECOND_US as f64;
    if !micros.is_finite() || micros.abs() > 9.2e18 {
        return Err(overflow("timestamp"));
    }
    check_timestamp(micros.round() as i64)
}

const TS: DataType = DataType::Timestamp;
const TZ: DataType = DataType::TimestampTz;
const IV: DataType = DataType::Interval;
const D: DataType = DataType::Date;
const SINCE: &str = "years, months and days until the beginning of today";
const WITHOUT: &str = "timestamp without time zone";
const WITH: &str = "timestamp with time zone";

pub(super) static FUNCTIONS: &[Function] = &[
    typed!("+", &[DATE, INT4], D, |date: i32, n: i32| add_days(date, i64::from(n)), "days later"),
    typed!("+", &[INT4, DATE], D, |n: i32, date: i32| add_days(date, i64::from(n)), "days later"),
    typed!(
        "-",
        &[DATE, INT4],
        D,
        |date: i32, n: i32| add_days(date, -i64::from(n)),
        "days earlier",
    ),
    typed!("-", &[DATE, DATE], DataType::Int4, |a: i32, b: i32| days_between(a, b), "days between"),
    typed!(
        "+",
        &[DATE, INTERVAL],
        TS,
        |date: i32, i: Interval| add_interval(timestamp_of_date(date)?, i, 1),
        "later",
    ),
    typed!(
        "-",
        &[DATE, INTERVAL],
        TS,
        |date: i32, i: Interval| add_interval(timestamp_of_date(date)?, i, -1),
        "earlier",
    ),
    typed!(
        "+",
        &[INTERVAL, DATE],
        TS,
        |i: Interval, date: i32| add_interval(timestamp_of_date(date)?, i, 1),
        "later",
    ),
    typed!("+", &[TIMESTAMP, INTERVAL], TS, |at: i64, i: Interval| add_interval(at, i, 1), "later"),
    typed!("+", &[INTERVAL, TIMESTAMP], TS, |i: Interval, at: i64| add_interval(at, i, 1), "later"),
    typed!(
        "-",
        &[TIMESTAMP, INTERVAL],
        TS,
        |at: i64, i: Interval| add_interval(at, i, -1),
        "earlier",
    ),
    typed!(
        "+",
        &[TIMESTAMPTZ, INTERVAL],
        TZ,
        |at: i64, i: Interval| add_interval(at, i, 1),
        "later",
    ),
    typed!(
        "+",
        &[INTERVAL, TIMESTAMPTZ],
        TZ,
        |i: Interval, at: i64| add_interval(at, i, 1),
        "later",
    ),
    typed!(
        "-",
        &[TIMESTAMPTZ, INTERVAL],
        TZ,
        |at: i64, i: Interval| add_interval(at, i, -1),
        "earlier",
    ),
    typed!("-", &[TIMESTAMP, TIMESTAMP], IV, |a: i64, b: i64| difference(a, b), "time between"),
    typed!("-", &[TIMESTAMPTZ, TIMESTAMPTZ], IV, |a: i64, b: i64| difference(a, b), "time between"),
    typed!("+", &[INTERVAL, INTERVAL], IV, |a: Interval, b: Interval| combine(a, b, 1), "sum"),
    typed!(
        "-",
        &[INTERVAL, INTERVAL],
        IV,
        |a: Interval, b: Interval| combine(a, b, -1),
        "difference",
    ),
    row(
        "-",
        &[INTERVAL],
        IV,
        |v| arguments!(v, Value::Interval(a) => combine(Interval::default(), *a, -1).map(Value::Interval)),
        "negation",
    ),
    typed!(
        "*",
        &[INTERVAL, FLOAT8],
        IV,
        |a: Interval, x: f64| scaled(a, |part| part * x),
        "multiple",
    ),
    typed!(
        "*",
        &[FLOAT8, INTERVAL],
        IV,
        |x: f64, a: Interval| scaled(a, |part| part * x),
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
    )
    .with_fast_path(|a, returns| extract_all_times(a, returns, WITHOUT))
    .quick(true),
    row(
        "extract",
        &[TEXT, TIMESTAMPTZ],
        NUMERIC_TYPE,
        extract,
        "a field of a timestamp",
    )
    .with_fast_path(|a, returns| extract_all_times(a, returns, WITH))
    .quick(true),
    row(
        "extract",
        &[TEXT, DATE],
        NUMERIC_TYPE,
        extract,
        "a field of a date",
    )
    .with_fast_path(|a, returns| extract_all_dates(a, returns, extract_date))
    .quick(true),
    row(
        "extract",
        &[TEXT, INTERVAL],
        NUMERIC_TYPE,
        extract,
        "a field of an interval",
    )
    .with_fast_path(|a, returns| extract_all(a, returns, extract_interval))
    .quick(true),
    row(
        "date_part",
        &[TEXT, TIMESTAMP],
        DataType::Float8,
        date_part,
        "a field of a timestamp",
    )
    .with_fast_path(|a, returns| extract_all_times(a, returns, WITHOUT))
    .quick(true),
    row(
        "date_part",
        &[TEXT, TIMESTAMPTZ],
        DataType::Float8,
        date_part,
        "a field of a timestamp",
    )
    .with_fast_path(|a, returns| extract_all_times(a, returns, WITH))
    .quick(true),
    row(
        "date_part",
        &[TEXT, DATE],
        DataType::Float8,
        |v| arguments!(v, Value::Text(u), Value::Date(d) => part_of_date(unit_name(u), *d)?.coerce(&DataType::Float8)),
        "a field of a date",
    )
    .with_fast_path(|a, returns| extract_all_dates(a, returns, part_of_date))
    .quick(true),
    row(
        "date_part",
        &[TEXT, INTERVAL],
        DataType::Float8,
        date_part,
        "a field of an interval",
    )
    .with_fast_path(|a, returns| extract_all(a, returns, extract_interval))
    .quick(true),
    row(
        "date_trunc",
        &[TEXT, TIMESTAMP],
        TS,
        |v| arguments!(v, Value::Text(u), Value::Timestamp(t) => truncate(unit_name(u), *t).map(Value::Timestamp)),
        "start of the unit",
    )
    .with_fast_path(truncate_all)
    .quick(true),
    row(
        "date_trunc",
        &[TEXT, TIMESTAMPTZ],
        TZ,
        |v| arguments!(v, Value::Text(u), Value::TimestampTz(t) => truncate(unit_name(u), *t).map(Value::TimestampTz)),
        "start of the unit",
    )
    .with_fast_path(truncate_all)
    .quick(true),
    typed!(
        "age",
        &[TIMESTAMP, TIMESTAMP],
        IV,
        |a: i64, b: i64| age(a, b),
        "years, months and days between",
    ),
    typed!(
        "age",
        &[TIMESTAMPTZ, TIMESTAMPTZ],
        IV,
        |a: i64, b: i64| age(a, b),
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
    typed!(
        "make_date",
        &[INT4, INT4, INT4],
        D,
        |year: i32, month: i32, day: i32| make_date(year, month, day),
        "a date from its parts",
    ),
    typed!(
        "to_timestamp",
        &[FLOAT8],
        TZ,
        |seconds: f64| of_epoch(seconds),
        "a timestamp from seconds since 1970",
    ),
    typed!("date", &[TIMESTAMP], D, |at: i64| Ok(date_of_timestamp(at)), "the day"),
    typed!("date", &[TIMESTAMPTZ], D, |at: i64| Ok(date_of_timestamp(at)), "the day"),
];
