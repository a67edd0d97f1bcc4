//! Turns a condition on a bucket of time into a range of the time itself, which zone maps and indexes can answer.

use nodedb_expr::expr::Expr;
use nodedb_expr::function::compare::CompareOp;
use nodedb_types::{DataType, Value};

const DAY_US: i64 = 86_400_000_000;
/// Covers time zones, and offsets in months of different lengths.
const MARGIN_US: i64 = 4 * DAY_US;
/// Times and widths beyond this are left alone, so that no sum overflows and none is infinite.
const MICROS_MAX: i64 = 1 << 57;

/// Derives range conditions on a time column `t` from a comparison of `time_bucket(width, t)` or `date_trunc(unit, t)` with
/// a constant.
pub(crate) fn implied(condition: &Expr) -> Option<Vec<Expr>> {
    let Expr::Compare(op, bucket, bound) = condition else {
        return None;
    };
    let (
        Expr::Call {
            function,
            arguments,
            ..
        },
        Expr::Constant(Value::Timestamp(bound) | Value::TimestampTz(bound), data_type),
    ) = (&**bucket, &**bound)
    else {
        return None;
    };
    let [width, time @ Expr::Column { .. }, more @ ..] = &arguments[..] else {
        return None;
    };
    let width_us = match (function.name, width.constant()?) {
        ("time_bucket", Value::Interval(width)) => {
            i64::try_from(width.span() + i128::from(width.months) * i128::from(DAY_US)).ok()?
        }
        ("date_trunc", Value::Text(unit)) => match unit.as_str() {
            "second" | "minute" | "hour" => DAY_US / 24,
            "day" => DAY_US,
            "week" | "month" => 31 * DAY_US,
            _ => return None,
        },
        _ => return None,
    };
    let is_usual =
        (1..MICROS_MAX).contains(&width_us) && (-MICROS_MAX / 8..MICROS_MAX).contains(bound);
    if !is_usual || time.data_type() != *data_type {
        return None;
    }
    let margin_us = if more.is_empty() { 0 } else { MARGIN_US };
    let compare = |op, us| {
        let value = match data_type {
            DataType::Timestamp => Value::Timestamp(us),
            _ => Value::TimestampTz(us),
        };
        let value = Expr::Constant(value, *data_type);
        Expr::Compare(op, Box::new(time.clone()), Box::new(value))
    };
    let low = compare(CompareOp::GtEq, bound - margin_us);
    let high = compare(CompareOp::Lt, bound + width_us + margin_us);
    match op {
        CompareOp::Eq => Some(vec![low, high]),
        CompareOp::Gt | CompareOp::GtEq => Some(vec![low]),
        CompareOp::Lt | CompareOp::LtEq => Some(vec![high]),
        CompareOp::NotEq => None,
    }
}
