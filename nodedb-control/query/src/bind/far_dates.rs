//! Comparisons of dates and timestamps that lie beyond the range of timestamps. One operand is a constant.
//!
//! Dates reach further than timestamps, so the usual cast of the date can fail. PostgreSQL compares such a date as later than
//! every finite timestamp. Here the constant takes the type of the other operand instead.
//!
//! PostgreSQL's timestamps end 29 years later than ours. A *far timestamp* is a literal in these years. It has no value, so it
//! is bound as a cast of its text, which fails if it is evaluated. A comparison is restated without that cast.

use nodedb_expr::expr::{Expr, Unknown};
use nodedb_expr::function::compare::CompareOp::{self, Eq, Gt, GtEq, Lt, LtEq, NotEq};
use nodedb_types::datetime::{
    CYCLE_DAYS, DAY_US, DateOrder, TimeZone, date_of_timestamp, is_finite, parse_far_timestamp,
    timestamp_of_date,
};
use nodedb_types::text::Style;
use nodedb_types::{DataType, Failure, Result, SqlState, Value};
use sqlparser::ast;

use super::expression::string_value;
use super::shared::with_shared;
use super::state::{Source, Statement};
use super::{Binder, common_type_of, style, type_of, zone};

/// The first digits of the year of every far timestamp. Other texts need not be parsed.
const FAR_CENTURY: &str = "2942";

/// Whether comparisons in the text being bound may be restated. The rules for stored values look for the cast, which shows
/// that the time zone matters.
pub(super) fn applies(statement: &Statement, source: &Source) -> bool {
    let routines = &statement.routines;
    !(source.is_stored || routines.is_inlining() || routines.is_in_row_expression())
}

/// Returns the comparison `l op r` without a cast of a date, or `None` if it needs no such form. `zone` is `None` for UTC.
pub(super) fn compare(op: CompareOp, l: &Expr, r: &Expr, zone: Option<&TimeZone>) -> Option<Expr> {
    let rewritten = |op: CompareOp, e: &Expr, other: &Expr| {
        let of = type_of(e)?;
        let (op, limit) = restated(op, of.unrounded(), other.constant()?, zone)?;
        let limit = Expr::Constant(limit, of);
        Some(Expr::Compare(op, Box::new(e.clone()), Box::new(limit)))
    };
    rewritten(op, l, r).or_else(|| rewritten(op.flipped(), r, l))
}

/// Restates a comparison with `constant` as one with a value of the type `of`.
fn restated(
    op: CompareOp,
    of: DataType,
    constant: &Value,
    zone: Option<&TimeZone>,
) -> Option<(CompareOp, Value)> {
    let (micros, zone) = match (of, constant) {
        (DataType::Timestamp | DataType::TimestampTz, Value::Date(days))
            if *days > 0 && timestamp_of_date(*days).is_err() =>
        {
            return before_infinity(op, of);
        }
        (DataType::Date, Value::Timestamp(micros)) => (*micros, None),
        (DataType::Date, Value::TimestampTz(micros)) => (*micros, zone),
        _ => return None,
    };
    if !is_finite(micros) {
        return Some((op, Value::Date(date_of_timestamp(micros))));
    }
    let midnight = |day| {
        let local = timestamp_of_date(day).ok()?;
        zone.map_or(Some(local), |zone| zone.moment(local).ok())
    };
    let day = date_of_timestamp(zone.map_or(Some(micros), |zone| zone.local(micros).ok())?);
    let start = midnight(day)?;
    // A change of the clocks can repeat a midnight, or skip a day.
    if start > micros || midnight(day - 1)? == start {
        return None;
    }
    let (op, limit) = match op {
        _ if start == micros => (op, day),
        // The constant lies between two dates.
        Lt | LtEq => (LtEq, day),
        Gt | GtEq => (Gt, day),
        Eq => (Lt, i32::MIN),
        NotEq => (GtEq, i32::MIN),
    };
    Some((op, Value::Date(limit)))
}

/// Restates a comparison of a timestamp of the type `of` with a time between the last finite one and `infinity`.
fn before_infinity(op: CompareOp, of: DataType) -> Option<(CompareOp, Value)> {
    let (op, limit) = match op {
        Lt | LtEq => (Lt, i64::MAX),
        Gt | GtEq => (GtEq, i64::MAX),
        Eq => (Lt, i64::MIN),
        NotEq => (GtEq, i64::MIN),
    };
    Some((op, Value::Timestamp(limit).coerce(&of).ok()?))
}

/// Whether the text being bound is, or will be, a definition that every session must read in the same way.
fn is_definition(binder: &Binder<'_>) -> bool {
    !applies(&binder.statement, &binder.source)
        || binder.definition.is_row_expression()
        || binder.definition.is_resolving()
        || binder.is_in_resolved_body()
}

/// If `text` is a far timestamp of the type `of`, returns the time [`CYCLE_DAYS`] before it.
fn shifted(binder: &Binder<'_>, text: &str, of: DataType) -> Option<Value> {
    if !matches!(of, DataType::Timestamp | DataType::TimestampTz) || !text.contains(FAR_CENTURY) {
        return None;
    }
    let is_stored = is_definition(binder);
    let style = if is_stored {
        Style::default()
    } else {
        style::current(binder)
    };
    let zone = (of == DataType::TimestampTz).then_some(&style.zone);
    let micros = parse_far_timestamp(text, zone, style.formats.dates.order)?;
    if is_stored && parse_far_timestamp(text, zone, DateOrder::Dmy)? != micros {
        return None;
    }
    // A time zone can move the last timestamps past the first far ones.
    let is_near = micros < i64::MAX - i64::from(CYCLE_DAYS - 1) * DAY_US;
    if is_near && (is_stored || !style.zone.is_utc()) {
        return None;
    }
    Value::Timestamp(micros).coerce(&of).ok()
}

/// If `e` is a far timestamp, returns the time [`CYCLE_DAYS`] before it. A string without a type has the type `beside`.
fn far(binder: &Binder<'_>, e: &Expr, beside: Option<DataType>) -> Option<Value> {
    match e {
        Expr::Unknown(Unknown::Text(text, _)) => shifted(binder, text, beside?.unrounded()),
        Expr::Cast { operand, to, .. } => match operand.constant()? {
            Value::Text(text) => shifted(binder, text, *to),
            _ => None,
        },
        _ => None,
    }
}

fn unevaluated(text: String, to: DataType) -> Expr {
    let text = Expr::Constant(Value::Text(text), DataType::Text(None));
    Expr::Cast {
        operand: Box::new(text),
        to,
        explicit: true,
    }
}

/// Binds an operand of a comparison, which can be a far timestamp.
pub(super) fn operand(binder: &mut Binder<'_>, e: &ast::Expr) -> Result<Expr> {
    if let Some((text, written)) = typed_literal(e).filter(|own| own.0.contains(FAR_CENTURY))
        && let Ok(declared) = binder.declared_type(written)
        && declared.domain.is_none()
        && shifted(binder, &text, declared.data_type).is_some()
    {
        return Ok(unevaluated(text, declared.data_type));
    }
    binder.expr(e)
}

/// Returns the text and the type of `type 'text'` or `'text'::type`.
fn typed_literal(mut e: &ast::Expr) -> Option<(String, &ast::DataType)> {
    while let ast::Expr::Nested(inner) = e {
        e = inner;
    }
    let (literal, of) = match e {
        ast::Expr::TypedString(typed) => (&typed.value, &typed.data_type),
        ast::Expr::Cast {
            kind: ast::CastKind::Cast | ast::CastKind::DoubleColon,
            expr,
            data_type,
            format: None,
        } if let ast::Expr::Value(literal) = &**expr => (literal, data_type),
        _ => return None,
    };
    let is_string = matches!(literal.value, ast::Value::SingleQuotedString(_));
    Some((is_string.then(|| string_value(&literal.value))?.ok()?, of))
}

/// Returns the comparison `l op r` without its far timestamps, or `None` if it has none.
pub(super) fn compare_far(
    binder: &mut Binder<'_>,
    op: CompareOp,
    l: &Expr,
    r: &Expr,
) -> Result<Option<Expr>> {
    let type_of_value = |own: &Value| own.data_type_hint().unwrap_or(DataType::Timestamp);
    let (op, e, constant) = match (far(binder, l, type_of(r)), far(binder, r, type_of(l))) {
        (None, None) => return Ok(None),
        (None, Some(constant)) => (op, l, constant),
        (Some(constant), None) => (op.flipped(), r, constant),
        (Some(l), Some(r)) => {
            let [l, r] = [l, r].map(|own| Expr::Constant(own.clone(), type_of_value(&own)));
            return binder.compare(op, l, r).map(Some);
        }
    };
    let e = match type_of(e) {
        Some(_) => e.clone(),
        None => binder.coerce(e.clone(), type_of_value(&constant))?,
    };
    let of = e.data_type();
    let restated = match of.unrounded() {
        own @ (DataType::Timestamp | DataType::TimestampTz) => before_infinity(op, own),
        // The date of a moment depends on the time zone of the session.
        DataType::Date if is_definition(binder) && matches!(constant, Value::TimestampTz(_)) => {
            None
        }
        DataType::Date => {
            restated(op, of, &constant, zone::of_session(binder)).map(|(op, limit)| match limit {
                Value::Date(day) if day != i32::MIN => (op, Value::Date(day + CYCLE_DAYS)),
                other => (op, other),
            })
        }
        _ => return Ok(None),
    };
    let (op, limit) = restated
        .ok_or_else(|| Failure::new(SqlState::DatetimeOverflow, "timestamp out of range"))?;
    let limit = Box::new(Expr::Constant(limit, of));
    Ok(Some(Expr::Compare(op, Box::new(e), limit)))
}

/// Returns `operand IN (items)` as single comparisons if one of them is a far timestamp, and otherwise `None`.
pub(super) fn in_list(
    binder: &mut Binder<'_>,
    operand: &Expr,
    items: &[Expr],
) -> Result<Option<Expr>> {
    let all = || std::iter::once(operand).chain(items);
    let may_be_far = |e: &Expr| {
        far(binder, e, Some(DataType::TimestampTz)).is_some()
            || far(binder, e, Some(DataType::Timestamp)).is_some()
    };
    if !all().any(may_be_far) {
        return Ok(None);
    }
    let common = common_type_of("IN", all()).ok().map(|of| of.unrounded());
    let Some(common) = common.filter(|of| all().any(|e| far(binder, e, Some(*of)).is_some()))
    else {
        return Ok(None);
    };
    let typed = |binder: &mut Binder<'_>, e: &Expr| match e {
        Expr::Unknown(Unknown::Text(text, _)) if shifted(binder, text, common).is_some() => {
            Ok(unevaluated(text.clone(), common))
        }
        Expr::Unknown(_) => binder.coerce(e.clone(), common),
        _ => Ok(e.clone()),
    };
    let operand = typed(binder, operand)?;
    let (operand, shared) = binder.share(operand);
    let mut terms = Vec::with_capacity(items.len());
    for item in items {
        let (operand, item) = (binder.copy(&operand)?, typed(binder, item)?);
        terms.push(binder.compare(Eq, operand, item)?);
    }
    Ok(Some(with_shared(shared, Expr::Or(terms))))
}
