//! Time zones: `AT TIME ZONE`, and what depends on the session's zone.
//!
//! Functions see no session. Where it has another zone than UTC, the binder calls the functions of
//! this table whose names begin with `session_`, and gives them the zone as their last argument
//! ([`counterpart`]). They are immutable like that.

use arrow::array::ArrayRef;
use nodedb_types::datetime::{DAY_US, Interval, TimeZone};
use nodedb_types::json::moment_in;
use nodedb_types::text::Style;
use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::datetime::{
    add_interval, exact_field, extract_all, extract_all_finite, extract_in, truncate, unit_name,
};
use super::typed::{constant, each};
use super::{
    Argument, Function, INTERVAL, NUMERIC_TYPE, TEXT, TEXT_TYPE, TIMESTAMP, TIMESTAMPTZ, arguments,
    row, template,
};
use crate::batch::Evaluated;

const TS: DataType = DataType::Timestamp;
const TZ: DataType = DataType::TimestampTz;
const MOMENTS_TYPE: DataType = DataType::Array(Element::TimestampTz);
const MOMENTS: Argument = Argument::Is(MOMENTS_TYPE);

/// Returns the name of the variant of a `timestamptz` function that uses the session's time zone, such as
/// `session_trunc` for `date_trunc`. Returns `None` if there is no such variant. The variant takes the zone's name as
/// an extra last argument. For `interval + timestamptz`, the caller must swap the operands.
pub fn counterpart(function: &Function) -> Option<&'static str> {
    if !function.arguments.contains(&TIMESTAMPTZ) {
        return None;
    }
    Some(match (function.name, function.arguments) {
        ("+", [_, _]) => "session_add",
        ("-", [TIMESTAMPTZ, INTERVAL]) => "session_subtract",
        ("extract", _) => "session_extract",
        ("date_part", _) => "session_part",
        ("date_trunc", [TEXT, TIMESTAMPTZ]) => "session_trunc",
        ("overlaps", _) if function.arguments.contains(&INTERVAL) => "session_overlaps",
        ("to_char", _) => "session_char",
        _ => return None,
    })
}

/// Looks up the session's time zone by the name that the binder passed as an argument.
pub(super) fn session(name: &str) -> Result<TimeZone> {
    TimeZone::named(name).ok_or_else(|| {
        let message = format!("time zone \"{name}\" not recognized");
        Failure::new(SqlState::InvalidParameterValue, message)
    })
}

/// Converts an interval that is given as a time zone into a fixed offset east of UTC.
pub(super) fn offset(interval: Interval) -> Result<TimeZone> {
    if interval.months != 0 || interval.days != 0 {
        let mut shown = String::new();
        nodedb_types::datetime::format_interval(interval, &mut shown);
        return Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("interval time zone \"{shown}\" must not include months or days"),
        ));
    }
    i32::try_from(interval.micros / 1_000_000)
        .ok()
        .filter(|seconds| i64::from(seconds.unsigned_abs()) < 7 * DAY_US / 1_000_000)
        .map(TimeZone::of_offset)
        .ok_or_else(|| {
            Failure::new(
                SqlState::InvalidTimeZoneDisplacement,
                "time zone displacement out of range",
            )
        })
}

/// Adds an interval to a `timestamptz`, or subtracts it if `sign` is -1. Months and days follow the calendar of `zone`, so
/// a day may have 23 hours. As in PostgreSQL, the months are added first and then the days, and a clock change can shift
/// the local time after each step.
pub fn add_in(zone: &TimeZone, moment: i64, interval: Interval, sign: i64) -> Result<i64> {
    let none = Interval {
        months: 0,
        days: 0,
        micros: 0,
    };
    let Interval {
        months,
        days,
        micros,
    } = interval;
    let mut moment = moment;
    for step in [Interval { months, ..none }, Interval { days, ..none }] {
        if step != none {
            moment = zone.moment(add_interval(zone.local(moment)?, step, sign)?)?;
        }
    }
    add_interval(moment, Interval { micros, ..none }, sign)
}

/// Units of less than a day are cut off the moment, since the local time of the result may come twice.
fn truncate_in(zone: &TimeZone, unit: &str, moment: i64) -> Result<i64> {
    let local = zone.local(moment)?;
    let cut = truncate(unit, local)?;
    let is_of_time = ["microsecond", "millisecond", "second", "minute", "hour"].contains(&unit);
    if is_of_time {
        Ok(moment - (local - cut))
    } else {
        zone.moment(cut)
    }
}

/// Returns the session's zone, if the argument at the position `at` is a constant that names it.
fn constant_zone(arguments: &[Evaluated], at: usize) -> Option<TimeZone> {
    TimeZone::named(constant(arguments, at)?)
}

/// The fast path of a conversion between local times and moments.
fn convert_all(
    times: &Evaluated,
    returns: &DataType,
    zone: &TimeZone,
    convert: fn(&TimeZone, i64) -> Result<i64>,
) -> Option<ArrayRef> {
    each(times, returns, |at: i64| convert(zone, at))
}

/// The fast path of `AT TIME ZONE` with a constant zone.
fn at_zone_all(
    arguments: &[Evaluated],
    returns: &DataType,
    convert: fn(&TimeZone, i64) -> Result<i64>,
) -> Option<ArrayRef> {
    let zone = TimeZone::of_operand(constant(arguments, 0)?).ok()?;
    convert_all(&arguments[1], returns, &zone, convert)
}

/// The fast path of `extract` and `date_part` in the session's zone.
fn extract_all_in(arguments: &[Evaluated], returns: &DataType) -> Option<ArrayRef> {
    let zone = constant_zone(arguments, 2)?;
    let any = |unit: &str, at: i64| extract_in(&zone, unit, at);
    extract_all_finite(arguments, returns, |at| zone.local(at))
        .or_else(|| extract_all(arguments, returns, any))
}

/// The fast path of `date_trunc` with a constant unit, in a zone.
fn truncate_all_in(
    arguments: &[Evaluated],
    returns: &DataType,
    zone: &TimeZone,
) -> Option<ArrayRef> {
    let unit = unit_name(constant(arguments, 0)?);
    each(&arguments[1], returns, |at: i64| {
        truncate_in(zone, unit, at)
    })
}

/// An array of texts for one of moments.
fn texts_of(moments: &Array, show: impl Fn(&Value) -> Result<String>) -> Result<Value> {
    let show = |item: Value| match item {
        Value::Null => Ok(Value::Null),
        moment => show(&moment).map(Value::Text),
    };
    moments
        .map(nodedb_types::value::Element::Text(None), show)
        .map(Value::Array)
}

fn shown(value: &Value, zone: &TimeZone) -> String {
    let mut out = String::new();
    nodedb_types::text::format_in(value, &Style::in_zone(zone.clone()), &mut out);
    out
}

fn text(value: impl Into<String>) -> Result<Value> {
    Ok(Value::Text(value.into()))
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "timezone",
        &[TEXT, TIMESTAMP],
        TZ,
        |v| arguments!(v, Value::Text(z), Value::Timestamp(t) => TimeZone::of_operand(z)?.moment(*t).map(Value::TimestampTz)),
        "the moment of a local time",
    )
    .with_fast_path(|a, returns| at_zone_all(a, returns, TimeZone::moment)),
    row(
        "timezone",
        &[TEXT, TIMESTAMPTZ],
        TS,
        |v| arguments!(v, Value::Text(z), Value::TimestampTz(t) => TimeZone::of_operand(z)?.local(*t).map(Value::Timestamp)),
        "the local time of a moment",
    )
    .with_fast_path(|a, returns| at_zone_all(a, returns, TimeZone::local)),
    row(
        "timezone",
        &[INTERVAL, TIMESTAMP],
        TZ,
        |v| arguments!(v, Value::Interval(z), Value::Timestamp(t) => offset(*z)?.moment(*t).map(Value::TimestampTz)),
        "the moment of a local time",
    ),
    row(
        "timezone",
        &[INTERVAL, TIMESTAMPTZ],
        TS,
        |v| arguments!(v, Value::Interval(z), Value::TimestampTz(t) => offset(*z)?.local(*t).map(Value::Timestamp)),
        "the local time of a moment",
    ),
    row(
        "date_trunc",
        &[TEXT, TIMESTAMPTZ, TEXT],
        TZ,
        |v| arguments!(v, Value::Text(u), Value::TimestampTz(t), Value::Text(z) => truncate_in(&TimeZone::of_operand(z)?, unit_name(u), *t).map(Value::TimestampTz)),
        "start of the unit in a time zone",
    )
    .with_fast_path(|a, returns| truncate_all_in(a, returns, &TimeZone::of_operand(constant(a, 2)?).ok()?)),
    row(
        "session_local",
        &[TIMESTAMPTZ, TEXT],
        TS,
        |v| arguments!(v, Value::TimestampTz(t), Value::Text(z) => session(z)?.local(*t).map(Value::Timestamp)),
        "the cast to timestamp in the session's zone",
    )
    .with_fast_path(|a, returns| convert_all(&a[0], returns, &constant_zone(a, 1)?, TimeZone::local)),
    row(
        "session_moment",
        &[TIMESTAMP, TEXT],
        TZ,
        |v| arguments!(v, Value::Timestamp(t), Value::Text(z) => session(z)?.moment(*t).map(Value::TimestampTz)),
        "the cast to timestamptz in the session's zone",
    )
    .with_fast_path(|a, returns| convert_all(&a[0], returns, &constant_zone(a, 1)?, TimeZone::moment)),
    row(
        "session_text",
        &[TIMESTAMPTZ, TEXT],
        TEXT_TYPE,
        |v| arguments!(v, value, Value::Text(z) => text(shown(value, &session(z)?))),
        "the cast to text in the session's zone",
    ),
    row(
        "session_text",
        &[MOMENTS, TEXT],
        TEXT_TYPE,
        |v| arguments!(v, value, Value::Text(z) => text(shown(value, &session(z)?))),
        "the cast to text in the session's zone",
    ),
    row(
        "session_texts",
        &[MOMENTS, TEXT],
        super::array::TEXTS,
        |v| arguments!(v, Value::Array(a), Value::Text(z) => { let zone = session(z)?; texts_of(a, |moment| Ok(shown(moment, &zone))) }),
        "the texts of moments in the session's zone",
    ),
    row(
        "session_json",
        &[TIMESTAMPTZ, TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::TimestampTz(t), Value::Text(z) => text(moment_in(*t, &session(z)?)?)),
        "a moment's text in JSON in the session's zone",
    ),
    row(
        "session_json",
        &[MOMENTS, TEXT],
        super::array::TEXTS,
        |v| {
            arguments!(v, Value::Array(a), Value::Text(z) => {
                let zone = session(z)?;
                texts_of(a, |moment| match moment {
                    Value::TimestampTz(t) => moment_in(*t, &zone),
                    other => Ok(shown(other, &zone)),
                })
            })
        },
        "the texts of moments in JSON in the session's zone",
    ),
    row(
        "session_read",
        &[TEXT, TEXT],
        TZ,
        |v| arguments!(v, Value::Text(t), Value::Text(z) => nodedb_types::text::parse_in(t, &TZ, &Style::in_zone(session(z)?))),
        "the cast of text to timestamptz in the session's zone",
    ),
    row(
        "session_elements",
        &[TEXT, TEXT],
        MOMENTS_TYPE,
        |v| arguments!(v, Value::Text(a), Value::Text(z) => nodedb_types::text::parse_in(a, &MOMENTS_TYPE, &Style::in_zone(session(z)?))),
        "the cast of text to timestamptz[] in the session's zone",
    ),
    row(
        "session_add",
        &[TIMESTAMPTZ, INTERVAL, TEXT],
        TZ,
        |v| arguments!(v, Value::TimestampTz(t), Value::Interval(i), Value::Text(z) => add_in(&session(z)?, *t, *i, 1).map(Value::TimestampTz)),
        "later in the session's zone",
    ),
    row(
        "session_subtract",
        &[TIMESTAMPTZ, INTERVAL, TEXT],
        TZ,
        |v| arguments!(v, Value::TimestampTz(t), Value::Interval(i), Value::Text(z) => add_in(&session(z)?, *t, *i, -1).map(Value::TimestampTz)),
        "earlier in the session's zone",
    ),
    row(
        "session_extract",
        &[TEXT, TIMESTAMPTZ, TEXT],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Text(u), Value::TimestampTz(t), Value::Text(z) => extract_in(&session(z)?, unit_name(u), *t).and_then(exact_field)),
        "a field of a timestamp in the session's zone",
    )
    .with_fast_path(extract_all_in),
    row(
        "session_part",
        &[TEXT, TIMESTAMPTZ, TEXT],
        DataType::Float8,
        |v| arguments!(v, Value::Text(u), Value::TimestampTz(t), Value::Text(z) => extract_in(&session(z)?, unit_name(u), *t)?.coerce(&DataType::Float8)),
        "a field of a timestamp in the session's zone",
    )
    .with_fast_path(extract_all_in),
    row(
        "session_trunc",
        &[TEXT, TIMESTAMPTZ, TEXT],
        TZ,
        |v| arguments!(v, Value::Text(u), Value::TimestampTz(t), Value::Text(z) => truncate_in(&session(z)?, unit_name(u), *t).map(Value::TimestampTz)),
        "start of the unit in the session's zone",
    )
    .with_fast_path(|a, returns| truncate_all_in(a, returns, &constant_zone(a, 2)?))
    .quick(true),
    row(
        "session_char",
        &[TIMESTAMPTZ, TEXT, TEXT],
        TEXT_TYPE,
        |v| arguments!(v, Value::TimestampTz(t), Value::Text(p), Value::Text(z) => template::print_in(&session(z)?, *t, p)),
        "printed by a template in the session's zone",
    )
    .with_fast_path(|a, returns| template::print_all(a, returns, Some(&constant_zone(a, 2)?))),
];

/// Returns the name of the function that converts `timestamptz` arguments of `function` to the session's time zone:
/// `session_text` or `session_json`. Only functions that turn arbitrary values into text or JSON need this, such as
/// `row_to_json`. Returns `None` for all others.
pub fn shown_for(function: &Function) -> Option<&'static str> {
    use super::Returns::Is;
    let is_any = |a: &Argument| matches!(a, Argument::Any | Argument::Array);
    let takes_any = function.arguments.iter().any(is_any);
    match function.returns {
        _ if matches!(function.name, "row_to_json" | "st_asgeojson") => Some("session_json"),
        _ if !takes_any => None,
        Is(DataType::Text(_)) => Some("session_text"),
        Is(returns) if returns.is_json() => Some("session_json"),
        _ => None,
    }
}
