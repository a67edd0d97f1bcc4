//! Numbers of bytes as text with a unit: `pg_size_pretty` and `pg_size_bytes`.

use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Function, INT8, NUMERIC, TEXT, TEXT_TYPE, arguments, row, wrong_arguments};

/// Each is 1,024 times the one before.
const UNITS: [&str; 6] = ["bytes", "kB", "MB", "GB", "TB", "PB"];

fn pretty(values: &[Value]) -> Result<Value> {
    let number = Numeric::from_i64;
    let (mut count, mut unit) = match values {
        [Value::Int8(bytes)] => (number(*bytes), 0),
        [Value::Numeric(bytes)] => (bytes.clone(), 0),
        other => return Err(wrong_arguments(other)),
    };
    if !count.is_finite() {
        unit = UNITS.len() - 1;
    } else if count.abs() >= number(10 * 1024) {
        // Counted in halves of the unit, so that there is only one rounding.
        (count, unit) = (count.whole_quotient(&number(512))?, 1);
        while count.abs() >= number(20 * 1024 - 1) && unit + 1 < UNITS.len() {
            (count, unit) = (count.whole_quotient(&number(1024))?, unit + 1);
        }
        let sign = number(if count.is_negative() { -1 } else { 1 });
        count = count.checked_add(&sign)?.whole_quotient(&number(2))?;
    }
    let mut text = String::new();
    nodedb_types::text::format(&Value::Numeric(count), &mut text);
    Ok(Value::Text(format!("{text} {}", UNITS[unit])))
}

/// Parses a size such as `10 MB` into a `bigint`, as `pg_size_bytes` does.
pub fn bytes(text: &str) -> Result<Value> {
    let invalid = || {
        let failure = Failure::new(
            SqlState::InvalidParameterValue,
            format!("invalid size: \"{text}\""),
        );
        failure.with_hint("Write a number, and one of the units bytes, kB, MB, GB, TB and PB.")
    };
    let trimmed = text.trim();
    let (number, unit) = trimmed.split_at(trimmed.trim_end_matches(char::is_alphabetic).len());
    let power = UNITS
        .iter()
        .position(|known| unit.is_empty() || known.eq_ignore_ascii_case(unit));
    let factor = Numeric::from_i64(1 << (10 * power.ok_or_else(invalid)?));
    let number = Numeric::parse(number.trim()).map_err(|failure| match failure.code() {
        SqlState::InvalidTextRepresentation => invalid(),
        _ => failure,
    })?;
    Value::Numeric(number.checked_mul(&factor)?).coerce(&DataType::Int8)
}

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("pg_size_pretty", &[INT8], TEXT_TYPE, pretty, "bytes in readable units"),
    row("pg_size_pretty", &[NUMERIC], TEXT_TYPE, pretty, "bytes in readable units"),
    row("pg_size_bytes", &[TEXT], DataType::Int8, |v| arguments!(v, Value::Text(text) => bytes(text)), "the bytes that a text such as `1.5 GB` means"),
];
