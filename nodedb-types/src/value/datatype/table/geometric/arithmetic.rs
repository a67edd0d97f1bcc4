//! The arithmetic of the geometric types. It fails as that of `float8` does, and its comparisons have a tolerance.

use std::cmp::Ordering;

use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// Coordinates that differ by at most this are equal, as in PostgreSQL.
pub const TOLERANCE: f64 = 1e-6;

pub fn is_zero(a: f64) -> bool {
    a.abs() <= TOLERANCE
}

pub fn is_near(a: f64, b: f64) -> bool {
    a == b || is_zero(a - b)
}

/// Whether `a` is less than `b` by more than the tolerance.
pub fn is_less(a: f64, b: f64) -> bool {
    a + TOLERANCE < b
}

/// Whether `a` is less than `b`, or near it.
pub fn is_at_most(a: f64, b: f64) -> bool {
    a <= b + TOLERANCE
}

/// Compares without a tolerance. NaN equals itself, and is greater than every number.
pub fn exact_order(a: f64, b: f64) -> Ordering {
    let of_nan = || a.is_nan().cmp(&b.is_nan());
    a.partial_cmp(&b).unwrap_or_else(of_nan)
}

/// Fails with 22003 if a result has become infinite or zero, although its operands do not explain that.
pub fn in_range(result: f64, may_be_infinite: bool, may_be_zero: bool) -> Result<f64> {
    let message = if result.is_infinite() && !may_be_infinite {
        "value out of range: overflow"
    } else if result == 0.0 && !may_be_zero {
        "value out of range: underflow"
    } else {
        return Ok(result);
    };
    Err(Failure::new(SqlState::NumericOutOfRange, message))
}

pub fn add(a: f64, b: f64) -> Result<f64> {
    in_range(a + b, a.is_infinite() || b.is_infinite(), true)
}

pub fn sub(a: f64, b: f64) -> Result<f64> {
    in_range(a - b, a.is_infinite() || b.is_infinite(), true)
}

pub fn mul(a: f64, b: f64) -> Result<f64> {
    in_range(
        a * b,
        a.is_infinite() || b.is_infinite(),
        a == 0.0 || b == 0.0,
    )
}

pub fn div(a: f64, b: f64) -> Result<f64> {
    if b == 0.0 && !a.is_nan() {
        return Err(Failure::new(SqlState::DivisionByZero, "division by zero"));
    }
    in_range(a / b, a.is_infinite(), a == 0.0 || b.is_infinite())
}
