//! Refuses values that their column would change (W4). Every import of a file passes its values through here.
//!
//! SQL's casts round and cut in silence: to the scale of a `numeric`, the precision of a time, the day of a `date`. Only the
//! fraction of a float is rounded here too, because these types are approximate.

use nodedb_types::datatype::table::{time::TIME, timetz::TIMETZ};
use nodedb_types::value::Element;
use nodedb_types::{DataType, Failure, Result, SqlState, Value, text};

/// Characters of a value that a message shows.
const SHOWN_MAX: usize = 60;

/// Parses a text as a value of type `to`. Fails with 22000 if the type would round or truncate the value.
pub fn parse(written: &str, to: &DataType) -> Result<Value> {
    check_order_of_date(written, to)?;
    let value = text::parse(written, to)?;
    match loss(written, &value, to) {
        None => Ok(value),
        Some(lost) => Err(changed(&to.name(), lost, written)),
    }
}

/// Fails with 22000 for a date of three numbers that does not begin with its year. `25/07/2001` fails too, so that a file is
/// refused at its first date, and not after some rows were read with day and month swapped.
fn check_order_of_date(written: &str, to: &DataType) -> Result<()> {
    use DataType::{Date, Timestamp, TimestampTz};
    let element = to.element_or_self();
    let single = bound_of(&element).unwrap_or(element).unrounded();
    if !matches!(single, Date | Timestamp | TimestampTz) {
        return Ok(());
    }
    let is_ambiguous = |value: &str| {
        let words = value.split([' ', '\t', 'T']);
        let mut numbers = words
            .filter(|word| !word.contains(':') && !word.starts_with('-'))
            .flat_map(|word| word.split(['/', '.', '-', ',']))
            .filter(|part| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit()));
        numbers.next().is_some_and(|first| first.len() <= 2) && numbers.nth(1).is_some()
    };
    let is_list = single != to.unrounded();
    let mut values = written.split(|c| is_list && "{}[](),\"".contains(c));
    let Some(date) = values.find(|value| is_ambiguous(value)) else {
        return Ok(());
    };
    let message = format!("the order of day and month in \"{date:.SHOWN_MAX$}\" is not known");
    Err(Failure::new(SqlState::DataException, message).with_hint(
        "Give the format of the dates, as in --date-format DD/MM/YYYY or MM/DD/YYYY. An upload takes it as date_format.",
    ))
}

/// Creates the 22000 error for an imported value that its column's type would round or truncate. `written` is the value's
/// text, and `lost` names the part that would be lost.
pub(super) fn changed(type_name: &str, lost: &str, written: &str) -> Failure {
    let shown: String = written.chars().take(SHOWN_MAX).collect();
    let message = format!("type {type_name} cannot hold {lost} of \"{shown}\"");
    Failure::new(SqlState::DataException, message)
        .with_hint("Use a type that holds the value, or COPY, which converts it as a cast does.")
}

/// Whether parsing text as the type `to` can silently round or truncate the value, as `numeric(5,2)` does with `1.234`.
pub fn may_change(to: &DataType) -> bool {
    use DataType::{Array, Float4, Float8, Jsonb, Numeric, Text, WideNumeric};
    match to {
        Array(element) => may_change(&(*element).into()),
        Float4 | Float8 | Jsonb | Numeric(Some(_)) | WideNumeric(..) => true,
        Text(_) => to.characters().is_some(),
        other => is_temporal(other) || bound_of(other).is_some(),
    }
}

/// Checks that converting `written` to the type `to` loses no data. Fails like [`parse`] if it would be rounded or
/// truncated. Malformed text passes, because the later cast reports it.
pub fn check(written: &str, to: &DataType) -> Result<()> {
    // `now` and its like are not supported here, and the other reader may take them.
    let refusals = [SqlState::DataException, SqlState::FeatureNotSupported];
    match may_change(to).then(|| parse(written, to)) {
        Some(Err(failure)) if refusals.contains(&failure.code()) => Err(failure),
        _ => Ok(()),
    }
}

fn is_temporal(of: &DataType) -> bool {
    use DataType::{Date, Interval, Timestamp, TimestampTz};
    [Date, Interval, TIME, TIMETZ, Timestamp, TimestampTz].contains(&of.unrounded())
}

/// The type of the bounds of a range or multirange of dates or times.
pub(super) fn bound_of(of: &DataType) -> Option<DataType> {
    let name = matches!(of, DataType::Logical(_)).then(|| of.plain_name())?;
    match name.strip_suffix("range")?.trim_end_matches("multi") {
        "date" => Some(DataType::Date),
        "ts" => Some(DataType::Timestamp),
        "tstz" => Some(DataType::TimestampTz),
        _ => None,
    }
}

/// What `value` lacks of the text from which it was read.
fn loss(written: &str, value: &Value, to: &DataType) -> Option<&'static str> {
    let differs = |wider: DataType| text::parse(written, &wider).is_ok_and(|all| all != *value);
    let is_other_integer = |held: f64, shown: &dyn ToString| {
        let whole = written.trim().parse::<i128>();
        whole.is_ok_and(|whole| held as i128 != whole && shown.to_string() != whole.to_string())
    };
    match (to, value) {
        (DataType::Array(element), _) if may_change(to) => {
            let texts = text::parse(written, &DataType::Array(Element::Text(None)));
            let Ok(Value::Array(texts)) = texts else {
                return None;
            };
            let of = DataType::from(*element);
            texts.items().ok()?.iter().find_map(|item| match item {
                Value::Text(item) => loss(item, &text::parse(item, &of).ok()?, &of),
                _ => None,
            })
        }
        (DataType::Numeric(Some(_)) | DataType::WideNumeric(..), _) => {
            differs(DataType::Numeric(None)).then_some("all digits")
        }
        (_, Value::Float4(held)) => is_other_integer((*held).into(), held).then_some("all digits"),
        (_, Value::Float8(held)) => is_other_integer(*held, held).then_some("all digits"),
        (DataType::Text(Some(_)), Value::Text(held)) => (held != written).then_some("all spaces"),
        (_, Value::Jsonb(held)) => (members(held) < members(written)).then_some("a repeated key"),
        (DataType::Rounded(..), _) if differs(to.unrounded()) => Some("all digits"),
        _ if is_temporal(to) => loss_of_time(written, value, to.unrounded()),
        _ => {
            let of = bound_of(to)?;
            let mut bounds = written.split(['[', ']', '(', ')', '{', '}', ',', '"']);
            bounds.find_map(|bound| loss(bound, &text::parse(bound, &of).ok()?, &of))
        }
    }
}

fn loss_of_time(written: &str, value: &Value, to: DataType) -> Option<&'static str> {
    let is_finer = |fraction: &str| {
        let digits = fraction.bytes().take_while(u8::is_ascii_digit);
        digits.skip(6).any(|digit| digit != b'0')
    };
    let instant = || match text::parse(written, &DataType::TimestampTz) {
        Ok(Value::TimestampTz(instant)) => Some(Value::Timestamp(instant)),
        _ => None,
    };
    let is_other_instant = || {
        let held = value.clone().coerce(&DataType::Timestamp).ok();
        instant().zip(held).is_some_and(|(all, held)| all != held)
    };
    match to {
        _ if written.split('.').skip(1).any(is_finer) => Some("the nanoseconds"),
        DataType::Interval => None,
        _ if written
            .split(':')
            .nth(2)
            .is_some_and(|rest| rest.starts_with("60")) =>
        {
            Some("the leap second")
        }
        DataType::Date if is_other_instant() => Some("the time of day"),
        DataType::Timestamp if is_other_instant() => Some("the time zone"),
        TIME | TIMETZ if instant().is_some() => Some("the date"),
        TIME if written.contains(['+', '-']) => Some("the time zone"),
        _ => None,
    }
}

/// The number of members of all objects in a JSON text.
fn members(json: &str) -> usize {
    let (mut count, mut is_quoted, mut bytes) = (0, false, json.bytes());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_quoted = !is_quoted,
            b':' if !is_quoted => count += 1,
            _ => {}
        }
    }
    count
}
