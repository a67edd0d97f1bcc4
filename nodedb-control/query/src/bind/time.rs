//! Precisions of date and time types, interval literals, `OVERLAPS`, and literals that depend on when a statement runs.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::relative_time;
use nodedb_expr::type_name::{interval_type, with_precision};
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datatype::{IntervalField as Field, IntervalFields, PRECISION_MAX};
use nodedb_types::datetime::parse_time;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast::{self, DateTimeField};
use sqlparser::tokenizer::Span;

use super::row::row_of;
use super::{Binder, zone};

/// Converts a value to a date or time type that has a precision, such as `timestamp(3)`. The value is converted in the
/// session's time zone, and then its seconds are rounded.
pub(super) fn round_seconds(
    binder: &mut Binder<'_>,
    e: Expr,
    to: DataType,
    explicit: bool,
) -> Result<Expr> {
    let e = match (e, to.interval_fields()) {
        (Expr::Unknown(Unknown::Text(text, at)), Some(fields)) => {
            Expr::Unknown(Unknown::Text(fields.spelled(&text), at))
        }
        (e, _) => e,
    };
    Ok(match binder.convert(e, to.unrounded(), explicit)? {
        e if matches!(to, DataType::Rounded(_, PRECISION_MAX)) => e,
        Expr::Constant(value, _) => super::sized_constant(value.coerce(&to)?, to.unrounded()),
        e => Expr::Cast {
            operand: Box::new(e),
            to,
            explicit,
        },
    })
}

/// Binds `current_timestamp(n)` or a similar function that takes a precision.
pub(super) fn rounded_now(binder: &mut Binder<'_>, name: &str, digits: &ast::Expr) -> Result<Expr> {
    let (ast::Expr::Value(_), Expr::Constant(Value::Int4(digits), _)) =
        (digits, binder.expr(digits)?)
    else {
        let message = format!("syntax error at or near \"{digits}\"");
        return Err(Failure::new(SqlState::SyntaxError, message));
    };
    let now = binder.call(name, Vec::new(), Span::empty())?;
    let to = with_precision(now.data_type(), u64::try_from(digits).ok());
    binder.convert(now, to, true)
}

/// Binds `(start, end) OVERLAPS (start, end)`.
pub(super) fn overlaps(
    binder: &mut Binder<'_>,
    left: &ast::Expr,
    right: &ast::Expr,
    span: Span,
) -> Result<Expr> {
    let mut arguments = Vec::new();
    for (side, period) in [("left", left), ("right", right)] {
        let Some(period) = row_of(period).filter(|period| period.len() == 2) else {
            let message =
                format!("wrong number of parameters on {side} side of OVERLAPS expression");
            return Err(binder.at(Failure::new(SqlState::SyntaxError, message), span));
        };
        arguments.extend(period);
    }
    binder.function_of("overlaps", &arguments, span)
}

/// Binds a literal whose value depends on the current time, such as `'now'` or `'today'`. This includes a `timetz` without
/// an offset, which takes today's offset of the session's zone. Returns `None` for other literals.
pub(super) fn named_moment(
    binder: &mut Binder<'_>,
    text: &str,
    to: DataType,
) -> Result<Option<Expr>> {
    let constant = || Expr::Constant(text.into(), DataType::Text(None));
    if relative_time::is_relative(text, to) {
        return relative_cast(binder, constant(), to).map(Some);
    }
    let needs_offset = to == TIMETZ
        && zone::of_session(binder).is_some()
        && parse_time("", text).is_ok_and(|time| time.offset.is_none());
    if needs_offset {
        binder.convert(constant(), to, true).map(Some)
    } else {
        Ok(None)
    }
}

/// Binds the cast of a text constant such as `'now'::text` to a date or a time. It has a new value in each transaction, also
/// in a default.
pub(super) fn relative_cast(binder: &mut Binder<'_>, text: Expr, to: DataType) -> Result<Expr> {
    let absolute = binder.call(relative_time::ABSOLUTE, vec![text], Span::empty())?;
    binder.convert(absolute, to, true)
}

/// Whether an expression is a text constant whose value as type `to` depends on the current time.
pub(super) fn is_relative_text(e: &Expr, to: DataType) -> bool {
    matches!(e, Expr::Constant(Value::Text(text), _) if relative_time::is_relative(text, to))
}

fn interval_field(field: &DateTimeField) -> Result<Field> {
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

/// Binds an interval literal such as `INTERVAL '1 2' DAY TO HOUR`.
pub(super) fn interval(binder: &mut Binder<'_>, interval: &ast::Interval) -> Result<Expr> {
    match &*interval.value {
        ast::Expr::Value(value) => super::expression::string_value(&value.value)?,
        _ => return Err(Failure::unsupported("INTERVAL of an expression")),
    };
    let first = interval
        .leading_field
        .as_ref()
        .map(interval_field)
        .transpose()?;
    let last = interval
        .last_field
        .as_ref()
        .map(interval_field)
        .transpose()?;
    let digits = match (first, interval.leading_precision) {
        (Some(Field::Second), digits) => digits,
        (_, None) => interval.fractional_seconds_precision,
        (_, Some(_)) => {
            let message = "syntax error at or near \"(\"";
            return Err(Failure::new(SqlState::SyntaxError, message));
        }
    };
    let to = match first.zip(last.or(first)) {
        Some((first, last)) => interval_type(IntervalFields(first, last), digits)?,
        None => with_precision(DataType::Interval, digits),
    };
    let literal = binder.expr(&interval.value)?;
    binder.convert(literal, to, true)
}
