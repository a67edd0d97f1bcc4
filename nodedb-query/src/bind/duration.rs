//! Fields and precision of interval literals and casts: the unit of bare numbers, and truncation.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::type_name::with_precision;
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, DateTimeField, IntervalFields, Spanned};

use super::Binder;

/// The fields of an interval, from the largest unit to the smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Field {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
}

impl Field {
    fn name(self) -> &'static str {
        match self {
            Field::Year => "year",
            Field::Month => "month",
            Field::Day => "day",
            Field::Hour => "hour",
            Field::Minute => "minute",
            Field::Second => "second",
        }
    }
}

fn field(field: &DateTimeField) -> Result<Field> {
    Ok(match field {
        DateTimeField::Year => Field::Year,
        DateTimeField::Month => Field::Month,
        DateTimeField::Day => Field::Day,
        DateTimeField::Hour => Field::Hour,
        DateTimeField::Minute => Field::Minute,
        DateTimeField::Second => Field::Second,
        other => {
            return Err(Failure::new(
                SqlState::SyntaxError,
                format!("syntax error at or near \"{other}\""),
            ));
        }
    })
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.parse::<f64>().is_ok() && !text.contains(['n', 'N', 'i', 'I'])
}

/// The text with its last bare number given the unit of the last field.
/// Fails with 42601 for fields that are no range.
fn spelled(text: &str, first: Field, last: Field) -> Result<String> {
    let is_range = match (first, last) {
        (a, b) if a == b => true,
        (Field::Year, Field::Month) => true,
        (Field::Year | Field::Month, _) => false,
        (a, b) => a < b,
    };
    if !is_range {
        return Err(Failure::new(
            SqlState::SyntaxError,
            format!("syntax error at or near \"{}\"", last.name().to_uppercase()),
        ));
    }
    let trimmed = text.trim();
    let (before, end) = match trimmed.rsplit_once(char::is_whitespace) {
        Some((before, end)) => (format!("{before} "), end),
        None => (String::new(), trimmed),
    };
    // A day and an hour: a bare number stands for each.
    if is_number(end) {
        let before = match before.trim() {
            days if is_number(days) && last == Field::Hour => format!("{days} days "),
            _ => before,
        };
        return Ok(format!("{before}{end} {}", last.name()));
    }
    // 1:30 is hours and minutes, unless minutes and seconds are asked for.
    let is_short = end.matches(':').count() == 1 && !end.contains('.');
    if is_short && first == Field::Minute && last == Field::Second {
        let (sign, digits) = match end.strip_prefix('-') {
            Some(rest) => ("-", rest),
            None => ("", end.trim_start_matches('+')),
        };
        return Ok(format!("{before}{sign}00:{digits}"));
    }
    Ok(trimmed.to_owned())
}

/// Returns the first and the last field of an interval qualifier such as `DAY TO SECOND`.
pub(super) fn range(fields: IntervalFields) -> (Field, Field) {
    use Field::{Day, Hour, Minute, Month, Second, Year};
    match fields {
        IntervalFields::Year => (Year, Year),
        IntervalFields::Month => (Month, Month),
        IntervalFields::Day => (Day, Day),
        IntervalFields::Hour => (Hour, Hour),
        IntervalFields::Minute => (Minute, Minute),
        IntervalFields::Second => (Second, Second),
        IntervalFields::YearToMonth => (Year, Month),
        IntervalFields::DayToHour => (Day, Hour),
        IntervalFields::DayToMinute => (Day, Minute),
        IntervalFields::DayToSecond => (Day, Second),
        IntervalFields::HourToMinute => (Hour, Minute),
        IntervalFields::HourToSecond => (Hour, Second),
        IntervalFields::MinuteToSecond => (Minute, Second),
    }
}

/// Binds an interval literal such as `INTERVAL '1 2' DAY TO HOUR`.
pub(super) fn interval(binder: &mut Binder<'_>, interval: &ast::Interval) -> Result<Expr> {
    match &*interval.value {
        ast::Expr::Value(value) => super::expression::string_value(&value.value)?,
        _ => return Err(Failure::unsupported("INTERVAL of an expression")),
    };
    let first = interval.leading_field.as_ref().map(field).transpose()?;
    let last = interval.last_field.as_ref().map(field).transpose()?;
    let digits = match (first, interval.leading_precision) {
        (Some(Field::Second), digits) => digits,
        (_, None) => interval.fractional_seconds_precision,
        (_, Some(_)) => {
            let message = "syntax error at or near \"(\"";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
    };
    interval_cast(binder, &interval.value, first.zip(last.or(first)), digits)
}

/// Binds a cast to `interval`. The cast drops units smaller than the last field and rounds seconds to `digits` decimal
/// places.
pub(super) fn interval_cast(
    binder: &mut Binder<'_>,
    e: &ast::Expr,
    fields: Option<(Field, Field)>,
    digits: Option<u64>,
) -> Result<Expr> {
    let span = e.span();
    let bound = match (binder.expr(e)?, fields) {
        (Expr::Unknown(Unknown::Text(text, position)), Some((first, last))) => {
            Expr::Unknown(Unknown::Text(spelled(&text, first, last)?, position))
        }
        (bound, _) => bound,
    };
    binder.check_cast(&bound, DataType::Interval, span)?;
    let mut value = binder.convert(bound, DataType::Interval, true)?;
    if let Some((_, last)) = fields.filter(|(_, last)| *last != Field::Second) {
        let unit = Expr::Constant(last.name().into(), DataType::Text(None));
        value = binder.call("date_trunc", vec![unit, value], span)?;
    }
    binder.convert(value, with_precision(DataType::Interval, digits), true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_numbers_are_of_the_last_field() {
        let of = |text, first, last| spelled(text, first, last).expect("a range");
        assert_eq!(of("1", Field::Year, Field::Year), "1 year");
        assert_eq!(of("1 2", Field::Day, Field::Hour), "1 days 2 hour");
        assert_eq!(of("1:30", Field::Minute, Field::Second), "00:1:30");
        assert_eq!(of("1 2:03", Field::Day, Field::Minute), "1 2:03");
        assert!(spelled("1", Field::Hour, Field::Day).is_err());
        assert!(spelled("1", Field::Year, Field::Second).is_err());
    }
}
