//! Precisions of date and time types, `OVERLAPS`, and literals that depend on when a statement runs.

use nodedb_expr::expr::Expr;
use nodedb_expr::type_name::with_precision;
use nodedb_types::datatype::PRECISION_MAX;
use nodedb_types::datatype::table::time::TIME;
use nodedb_types::datatype::table::timetz::TIMETZ;
use nodedb_types::datetime::parse_time;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;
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
    Ok(match binder.convert(e, to.unrounded(), explicit)? {
        e if matches!(to, DataType::Rounded(_, PRECISION_MAX)) => e,
        Expr::Constant(value, of) => Expr::Constant(value.coerce(&to)?, of),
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
    let has_date = match to {
        DataType::Date | DataType::Timestamp | DataType::TimestampTz => true,
        TIME | TIMETZ => false,
        _ => return Ok(None),
    };
    let span = Span::empty();
    let lower = text.trim().to_lowercase();
    if let Some((days, time)) = named_day(&lower).filter(|_| has_date) {
        return on_day(binder, days, time, to).map(Some);
    }
    match lower.as_str() {
        "now" => {
            let now = binder.call("now", Vec::new(), span)?;
            binder.convert(now, to, true).map(Some)
        }
        _ if to == TIMETZ
            && zone::of_session(binder.context).is_some()
            && parse_time("", text).is_ok_and(|time| time.offset.is_none()) =>
        {
            let text = Expr::Constant(text.into(), DataType::Text(None));
            binder.convert(text, to, true).map(Some)
        }
        _ => Ok(None),
    }
}

/// So many days from today. `time`: the rest of the literal, such as a time of day and a zone.
fn on_day(binder: &mut Binder<'_>, days: i32, time: String, to: DataType) -> Result<Expr> {
    let (span, text) = (Span::empty(), DataType::Text(None));
    let today = binder.call("current_date", Vec::new(), span)?;
    let days = Expr::Constant(Value::Int4(days), DataType::Int4);
    let mut day = binder.call("+", vec![today, days], span)?;
    if !time.is_empty() {
        let date = binder.call(
            "to_char",
            vec![day, Expr::Constant("YYYY-MM-DD ".into(), text)],
            span,
        )?;
        day = binder.call("||", vec![date, Expr::Constant(time.into(), text)], span)?;
    }
    binder.convert(day, to, true)
}

/// Finds `yesterday`, `today` or `tomorrow` in a lower-case literal. Returns its offset from today in days, and the rest of
/// the literal.
pub(super) fn named_day(literal: &str) -> Option<(i32, String)> {
    let mut names = (-1..).zip(["yesterday", "today", "tomorrow"]);
    let (days, name) =
        names.find(|(_, name)| literal.split_whitespace().any(|word| word == *name))?;
    Some((days, literal.replacen(name, "", 1).trim().to_owned()))
}
