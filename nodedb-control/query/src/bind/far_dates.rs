//! Comparisons of a date with a timestamp, of which one is a constant.
//!
//! Dates reach further than timestamps, so the usual cast of the date can fail. PostgreSQL compares such a date as later than
//! every finite timestamp. Here the constant takes the type of the other operand instead.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp::{self, Eq, Gt, GtEq, Lt, LtEq, NotEq};
use nodedb_types::datetime::{TimeZone, date_of_timestamp, is_finite, timestamp_of_date};
use nodedb_types::{DataType, Value};

use super::state::{Source, Statement};
use super::type_of;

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
            let (op, limit) = match op {
                Lt | LtEq => (Lt, i64::MAX),
                Gt | GtEq => (GtEq, i64::MAX),
                Eq => (Lt, i64::MIN),
                NotEq => (GtEq, i64::MIN),
            };
            return Some((op, Value::Timestamp(limit).coerce(&of).ok()?));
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
