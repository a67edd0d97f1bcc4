//! Dates and times that depend on when they are read: `now`, `today`, `tomorrow` and `yesterday`.
//!
//! The input functions of types have no clock, and refuse these words. A caller that knows the time of the transaction replaces
//! them first. That also works for the elements of an array and the bounds of a range.

use nodedb_types::datatype::table::range::Kind;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::{TimeZone, date_of_timestamp, format_date};
use nodedb_types::text::{Style, format_in, parse_in};
use nodedb_types::{DataType, Result, Value};

use super::{Function, TEXT, TEXT_TYPE, stable};
use crate::catalog::environment::Environment;

const DAYS: [(&str, i32); 3] = [("yesterday", -1), ("today", 0), ("tomorrow", 1)];

/// The name of the SQL function that replaces the words in a text by the time of the transaction.
pub const ABSOLUTE: &str = "session_absolute";

/// Returns the type of an array's elements or a range's bounds, or else the type itself, without a precision.
pub fn innermost(of: DataType) -> DataType {
    let of = of.element_or_self();
    Kind::of_either(of).map_or(of.unrounded(), |kind| kind.subtype)
}

/// Whether values of a type consist of dates, times or timestamps.
pub fn is_temporal(of: DataType) -> bool {
    matches!(
        innermost(of),
        DataType::Date | DataType::Timestamp | DataType::TimestampTz | TIME | TIMETZ
    )
}

fn days_from_today(word: &str) -> Option<i32> {
    let found = DAYS
        .iter()
        .find(|(name, _)| word.eq_ignore_ascii_case(name));
    found.map(|(_, days)| *days)
}

/// Whether the value of `text` as type `of` depends on the current time.
pub fn is_relative(text: &str, of: DataType) -> bool {
    let has_date = || !matches!(innermost(of), TIME | TIMETZ);
    is_temporal(of)
        && text.split(|c: char| !c.is_ascii_alphabetic()).any(|word| {
            word.eq_ignore_ascii_case("now") || days_from_today(word).is_some() && has_date()
        })
}

/// Replaces `now`, `today`, `tomorrow` and `yesterday` in a text by their values at `now_us` in a time zone. Parentheses
/// after such a word are dropped, because PostgreSQL reads `now()` as `now`.
fn absolute(text: &str, now_us: i64, zone: &TimeZone) -> Result<String> {
    let (mut out, mut rest) = (String::new(), text);
    while let Some(start) = rest.find(|c: char| c.is_ascii_alphabetic()) {
        nodedb_types::budget::tick();
        out.push_str(&rest[..start]);
        rest = &rest[start..];
        let end = rest.find(|c: char| !c.is_ascii_alphabetic());
        let (word, after) = rest.split_at(end.unwrap_or(rest.len()));
        rest = after;
        if word.eq_ignore_ascii_case("now") {
            let style = Style::in_zone(zone.clone());
            format_in(&Value::TimestampTz(now_us), &style, &mut out);
        } else if let Some(days) = days_from_today(word) {
            format_date(date_of_timestamp(zone.local(now_us)?) + days, &mut out);
        } else {
            out.push_str(word);
            continue;
        }
        rest = rest.trim_start().strip_prefix("()").unwrap_or(rest);
    }
    out.push_str(rest);
    Ok(out)
}

/// Parses a value with a session's settings. `now_us` is the time that words such as `now` and `today` refer to.
pub fn parse_at(text: &str, of: &DataType, style: &Style, now_us: i64) -> Result<Value> {
    match parse_in(text, of, style) {
        Err(_) if is_relative(text, *of) => {
            parse_in(&absolute(text, now_us, &style.zone)?, of, style)
        }
        parsed => parsed,
    }
}

fn absolute_now(values: &[Value], environment: &Environment) -> Result<Value> {
    let [Value::Text(text)] = values else {
        return Ok(Value::Null);
    };
    absolute(
        text,
        environment.now_us,
        &environment.session.inputs.style.zone,
    )
    .map(Value::Text)
}

pub(super) static FUNCTIONS: &[Function] = &[stable(
    ABSOLUTE,
    &[TEXT],
    TEXT_TYPE,
    absolute_now,
    "a date or a time without words such as now and today",
)];
