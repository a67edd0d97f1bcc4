//! Interval literals with fields or a precision.

use nodedb_expr::expr::Expr;
use nodedb_expr::type_name::{interval_type, with_precision};
use nodedb_types::datatype::{IntervalField as Field, IntervalFields};
use nodedb_types::{DataType, Failure, Result, SqlState};
use sqlparser::ast::{self, DateTimeField};

use super::Binder;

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
    let to = match first.zip(last.or(first)) {
        Some((first, last)) => interval_type(IntervalFields(first, last), digits)?,
        None => with_precision(DataType::Interval, digits),
    };
    let literal = binder.expr(&interval.value)?;
    binder.convert(literal, to, true)
}
