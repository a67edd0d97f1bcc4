//! Numbers: rounding, powers, logarithms, trigonometry, random numbers.

use nodedb_types::numeric::{Numeric, Rounding, overflow};
use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};
use num_bigint::BigInt;

use super::arithmetic::{out_of_range, sized, underflow};
use super::decimal;
use super::typed::typed;
use super::{
    FLOAT4, FLOAT8, Function, INT2, INT4, INT8, Kernel, NUMERIC, NUMERIC_TYPE, Returns, arguments,
    row,
};
use crate::coercion::digits;

fn no_power(message: &str) -> Failure {
    Failure::new(SqlState::InvalidPowerArgument, message)
}

/// Returns a float result that was computed from finite operands. Fails with 22003 if it has overflowed to infinity.
fn finite(value: f64) -> Result<f64> {
    if value.is_infinite() {
        return Err(Failure::new(
            SqlState::NumericOutOfRange,
            "value out of range: overflow",
        ));
    }
    Ok(value)
}

/// Applies a function that may be infinite only for an infinite operand.
#[inline]
pub(super) fn without_overflow(x: f64, f: impl Fn(f64) -> f64) -> Result<f64> {
    if x.is_infinite() {
        Ok(f(x))
    } else {
        finite(f(x))
    }
}

/// A function of one float.
macro_rules! float {
    ($name:literal, $f:expr, $summary:literal) => {
        typed!(
            $name,
            &[FLOAT8],
            F8,
            |x: f64| without_overflow(x, $f),
            $summary
        )
    };
}

pub(super) use float;

fn same_numeric(types: &[DataType]) -> DataType {
    types.first().copied().unwrap_or(NUMERIC_TYPE)
}

fn whole_numeric(types: &[DataType]) -> DataType {
    rounded_type(same_numeric(types), 0)
}

/// Returns the result type of rounding a numeric of type `of` to `scale` decimal places. The result has room for one
/// more digit before the point, because 9.99 can round to 10.0.
pub fn rounded_type(of: DataType, scale: u8) -> DataType {
    digits(of).map_or(NUMERIC_TYPE, |(all, own)| sized(all - own + 1, scale))
}

pub(super) fn floor(n: &Numeric) -> Result<Numeric> {
    match n.truncate(0)? {
        cut if cut > *n => cut.checked_sub(&Numeric::from_i64(1)),
        cut => Ok(cut),
    }
}

pub(super) fn ceiling(n: &Numeric) -> Result<Numeric> {
    Ok(floor(&n.negated())?.negated())
}

/// Its digits behind the point; NULL if it is not finite.
fn scale(n: &Numeric) -> Result<Value> {
    Ok(n.is_finite().then(|| n.scale()).into())
}

/// Fails with 2201F if `base` raised to `exponent` is undefined or not a real number. `is_whole` says whether the exponent
/// is an integer.
pub(super) fn check_power(base: f64, exponent: f64, is_whole: bool) -> Result<()> {
    if base == 0.0 && exponent < 0.0 {
        return Err(no_power("zero raised to a negative power is undefined"));
    }
    if base < 0.0 && !is_whole {
        return Err(no_power(
            "a negative number raised to a non-integer power yields a complex result",
        ));
    }
    Ok(())
}

/// The result of finite operands, which can be neither infinite nor zero.
fn finite_nonzero(value: f64) -> Result<f64> {
    if value == 0.0 {
        return Err(underflow());
    }
    finite(value)
}

fn power(x: f64, y: f64) -> Result<f64> {
    check_power(x, y, y.is_nan() || y.floor() == y)?;
    if x != 0.0 && x.is_finite() && y.is_finite() {
        finite_nonzero(x.powf(y))
    } else {
        Ok(x.powf(y))
    }
}

fn exponential(x: f64) -> Result<f64> {
    if x.is_finite() {
        finite_nonzero(x.exp())
    } else {
        Ok(x.exp())
    }
}

/// Fails with 2201E if `x` is zero or negative, and so has no logarithm.
pub(super) fn check_logarithm(x: f64) -> Result<()> {
    if x == 0.0 {
        return Err(Failure::new(
            SqlState::InvalidLogarithmArgument,
            "cannot take logarithm of zero",
        ));
    }
    if x < 0.0 {
        return Err(Failure::new(
            SqlState::InvalidLogarithmArgument,
            "cannot take logarithm of a negative number",
        ));
    }
    Ok(())
}

fn logarithm(x: f64, f: fn(f64) -> f64) -> Result<f64> {
    check_logarithm(x).map(|()| f(x))
}

fn square_root(x: f64) -> Result<f64> {
    if x < 0.0 {
        return Err(no_power("cannot take square root of a negative number"));
    }
    Ok(x.sqrt())
}

/// Euclid's algorithm; the result may not fit the type when an operand is the least number of it.
fn gcd(a: i128, b: i128) -> i128 {
    let (mut a, mut b) = (a.abs(), b.abs());
    while b != 0 {
        (a, b) = (b, a % b);
    }
    a
}

fn lcm(a: i128, b: i128) -> Option<i128> {
    match (a, b) {
        (0, _) | (_, 0) => Some(0),
        _ => (a / gcd(a, b)).checked_mul(b).map(i128::abs),
    }
}

fn as_int4(n: Option<i128>) -> Result<i32> {
    let n = n.and_then(|n| i32::try_from(n).ok());
    n.ok_or_else(|| out_of_range("integer"))
}

fn as_int8(n: Option<i128>) -> Result<i64> {
    let n = n.and_then(|n| i64::try_from(n).ok());
    n.ok_or_else(|| out_of_range("bigint"))
}

fn big_gcd(mut a: BigInt, mut b: BigInt) -> BigInt {
    while b != BigInt::ZERO {
        budget::scan(a.bits() as usize / 4);
        (a, b) = (b.clone(), a % b);
    }
    a
}

fn big_lcm(a: BigInt, b: BigInt) -> BigInt {
    if a == BigInt::ZERO {
        a
    } else {
        &a / big_gcd(a.clone(), b.clone()) * b
    }
}

/// Of two numerics: in units of the finer scale. NaN unless both are finite.
fn of_numerics(a: &Numeric, b: &Numeric, f: fn(BigInt, BigInt) -> BigInt) -> Result<Value> {
    if !a.is_finite() || !b.is_finite() {
        return Ok(Numeric::NAN.into());
    }
    let (a, b, scale) = a.aligned_big(b);
    Ok(Numeric::from_big(&f(a, b), scale)?.abs().into())
}

/// The largest number whose factorial is a numeric.
const FACTORIAL_MAX: i64 = 32_177;

fn factorial(n: i64) -> Result<Value> {
    if n < 0 {
        return Err(Failure::new(
            SqlState::NumericOutOfRange,
            "factorial of a negative number is undefined",
        ));
    }
    if n > FACTORIAL_MAX {
        return Err(overflow());
    }
    let mut product = BigInt::from(1);
    for factor in 2..=n {
        budget::scan(product.bits() as usize / 8);
        product *= factor;
    }
    Numeric::from_big(&product, 0).map(Value::Numeric)
}

/// Hashes a secret counter into a pseudorandom number with SipHash-2-4 (Aumasson, Bernstein 2012). It cannot be inverted,
/// so one result of `random()` does not tell the others of its statement, such as the default of a hidden column (S1).
#[expect(deprecated, reason = "the algorithm of its successor can change")]
fn mixed(counter: u64) -> u64 {
    use std::hash::{Hasher, SipHasher};
    let mut hasher = SipHasher::new();
    hasher.write_u64(counter);
    hasher.finish()
}

const F8: DataType = DataType::Float8;

pub(super) static FUNCTIONS: &[Function] = &[
    typed!(
        "abs",
        &[INT2],
        DataType::Int2,
        |x: i16| x.checked_abs().ok_or_else(|| out_of_range("smallint")),
        "absolute value"
    ),
    typed!(
        "abs",
        &[INT4],
        DataType::Int4,
        |x: i32| x.checked_abs().ok_or_else(|| out_of_range("integer")),
        "absolute value"
    ),
    typed!(
        "abs",
        &[INT8],
        DataType::Int8,
        |x: i64| x.checked_abs().ok_or_else(|| out_of_range("bigint")),
        "absolute value"
    ),
    typed!(
        "abs",
        &[NUMERIC],
        NUMERIC_TYPE,
        |x: Numeric| Ok(x.abs()),
        "absolute value"
    )
    .with_fast_path(decimal::abs)
    .returning(same_numeric),
    typed!(
        "abs",
        &[FLOAT4],
        DataType::Float4,
        |x: f32| Ok(x.abs()),
        "absolute value"
    ),
    float!("abs", f64::abs, "absolute value"),
    typed!(
        "round",
        &[NUMERIC],
        NUMERIC_TYPE,
        |x: Numeric| x.round(0),
        "nearest whole number, halves away from zero"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::HalfAwayFromZero))
    .returning(whole_numeric),
    typed!(
        "round",
        &[NUMERIC, INT4],
        NUMERIC_TYPE,
        |x: Numeric, scale: i32| x.round(scale),
        "rounded to so many digits behind the point"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::HalfAwayFromZero)),
    float!(
        "round",
        f64::round_ties_even,
        "nearest whole number, halves to even"
    ),
    typed!(
        "trunc",
        &[NUMERIC],
        NUMERIC_TYPE,
        |x: Numeric| x.truncate(0),
        "towards zero"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::TowardsZero))
    .returning(whole_numeric),
    typed!(
        "trunc",
        &[NUMERIC, INT4],
        NUMERIC_TYPE,
        |x: Numeric, scale: i32| x.truncate(scale),
        "cut to so many digits behind the point"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::TowardsZero)),
    float!("trunc", f64::trunc, "towards zero"),
    typed!(
        "floor",
        &[NUMERIC],
        NUMERIC_TYPE,
        |x: Numeric| floor(&x),
        "nearest whole number not above"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::Down))
    .returning(whole_numeric),
    float!("floor", f64::floor, "nearest whole number not above"),
    typed!(
        "ceil",
        &[NUMERIC],
        NUMERIC_TYPE,
        |x: Numeric| ceiling(&x),
        "nearest whole number not below"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::Up))
    .returning(whole_numeric),
    float!("ceil", f64::ceil, "nearest whole number not below"),
    typed!(
        "ceiling",
        &[NUMERIC],
        NUMERIC_TYPE,
        |x: Numeric| ceiling(&x),
        "nearest whole number not below"
    )
    .with_fast_path(|a, to| decimal::round(a, to, Rounding::Up))
    .returning(whole_numeric),
    float!("ceiling", f64::ceil, "nearest whole number not below"),
    float!(
        "sign",
        |x| if x == 0.0 || x.is_nan() {
            0.0
        } else {
            x.signum()
        },
        "-1, 0 or 1"
    ),
    typed!(
        "sqrt",
        &[FLOAT8],
        F8,
        |x: f64| square_root(x),
        "square root"
    ),
    float!("cbrt", f64::cbrt, "cube root"),
    typed!(
        "exp",
        &[FLOAT8],
        F8,
        |x: f64| exponential(x),
        "e to a power"
    ),
    typed!(
        "ln",
        &[FLOAT8],
        F8,
        |x: f64| logarithm(x, f64::ln),
        "natural logarithm"
    ),
    typed!(
        "log",
        &[FLOAT8],
        F8,
        |x: f64| logarithm(x, f64::log10),
        "logarithm to base 10"
    ),
    typed!(
        "log10",
        &[FLOAT8],
        F8,
        |x: f64| logarithm(x, f64::log10),
        "logarithm to base 10"
    ),
    typed!(
        "^",
        &[FLOAT8, FLOAT8],
        F8,
        |x: f64, y: f64| power(x, y),
        "power"
    ),
    typed!(
        "power",
        &[FLOAT8, FLOAT8],
        F8,
        |x: f64, y: f64| power(x, y),
        "power"
    ),
    typed!(
        "pow",
        &[FLOAT8, FLOAT8],
        F8,
        |x: f64, y: f64| power(x, y),
        "power"
    ),
    row(
        "div",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x), Value::Numeric(y) => x.whole_quotient(y).map(Value::Numeric)),
        "whole part of a quotient",
    ),
    typed!(
        "gcd",
        &[INT4, INT4],
        DataType::Int4,
        |x: i32, y: i32| as_int4(Some(gcd(x.into(), y.into()))),
        "greatest common divisor"
    )
    .quick(false),
    typed!(
        "gcd",
        &[INT8, INT8],
        DataType::Int8,
        |x: i64, y: i64| as_int8(Some(gcd(x.into(), y.into()))),
        "greatest common divisor"
    )
    .quick(false),
    row(
        "gcd",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x), Value::Numeric(y) => of_numerics(x, y, big_gcd)),
        "greatest common divisor",
    ),
    typed!(
        "lcm",
        &[INT4, INT4],
        DataType::Int4,
        |x: i32, y: i32| as_int4(lcm(x.into(), y.into())),
        "least common multiple"
    )
    .quick(false),
    typed!(
        "lcm",
        &[INT8, INT8],
        DataType::Int8,
        |x: i64, y: i64| as_int8(lcm(x.into(), y.into())),
        "least common multiple"
    )
    .quick(false),
    row(
        "lcm",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x), Value::Numeric(y) => of_numerics(x, y, big_lcm)),
        "least common multiple",
    ),
    row(
        "factorial",
        &[INT8],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Int8(n) => factorial(*n)),
        "product of the numbers up to this one",
    ),
    Function::new(
        "sign",
        &[NUMERIC],
        Returns::Of(whole_numeric),
        Kernel::Row(
            |v| arguments!(v, Value::Numeric(x) => Ok(if x.is_nan() { x.clone() } else { Numeric::from_i64(x.cmp(&Numeric::ZERO) as i64) }.into())),
        ),
        "-1, 0 or 1",
    ),
    row(
        "scale",
        &[NUMERIC],
        DataType::Int4,
        |v| arguments!(v, Value::Numeric(x) => scale(x)),
        "digits behind the point",
    ),
    row(
        "min_scale",
        &[NUMERIC],
        DataType::Int4,
        |v| arguments!(v, Value::Numeric(x) => scale(&x.normalized())),
        "digits behind the point that are needed",
    ),
    row(
        "trim_scale",
        &[NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x) => Ok(Value::Numeric(x.normalized()))),
        "without zeros at the end",
    ),
    row(
        "pi",
        &[],
        F8,
        |_| Ok(Value::Float8(std::f64::consts::PI)),
        "π",
    ),
    typed!(
        "width_bucket",
        &[FLOAT8, FLOAT8, FLOAT8, INT4],
        DataType::Int4,
        |x: f64, low: f64, high: f64, n: i32| float_bucket(x, low, high, n),
        "number of the equal bucket"
    ),
    typed!(
        "width_bucket",
        &[NUMERIC, NUMERIC, NUMERIC, INT4],
        DataType::Int4,
        |x: Numeric, low: Numeric, high: Numeric, n: i32| exact_bucket(&x, &low, &high, n),
        "number of the equal bucket"
    )
    .quick(false),
    Function::new(
        "random",
        &[],
        Returns::Is(F8),
        Kernel::Volatile(|n| Value::Float8((mixed(n) >> 11) as f64 / (1u64 << 53) as f64)),
        "a number in [0, 1)",
    ),
];

fn no_bucket(message: &str) -> Failure {
    Failure::new(SqlState::InvalidWidthBucketArgument, message)
}

fn check_bounds(has_nan: bool, has_infinite_bound: bool) -> Result<()> {
    match (has_nan, has_infinite_bound) {
        (true, _) => Err(no_bucket(
            "operand, lower bound, and upper bound cannot be NaN",
        )),
        (_, true) => Err(no_bucket("lower and upper bounds must be finite")),
        _ => Ok(()),
    }
}

fn float_bucket(x: f64, low: f64, high: f64, count: i32) -> Result<i32> {
    check_bounds(
        x.is_nan() || low.is_nan() || high.is_nan(),
        low.is_infinite() || high.is_infinite(),
    )?;
    let place = f64::from(count) * (x - low) / (high - low);
    bucket([x, low, high], count, || Ok(place as i32))
}

fn exact_bucket(x: &Numeric, low: &Numeric, high: &Numeric, count: i32) -> Result<i32> {
    check_bounds(
        x.is_nan() || low.is_nan() || high.is_nan(),
        low.is_infinite() || high.is_infinite(),
    )?;
    bucket([x, low, high], count, || {
        let (part, all, _) = x.checked_sub(low)?.aligned_big(&high.checked_sub(low)?);
        Ok(i32::try_from(part * count / all).unwrap_or(count))
    })
}

/// `place`: the bucket, from 0, of an operand between the bounds.
fn bucket<T: PartialOrd>(
    [x, low, high]: [T; 3],
    count: i32,
    place: impl Fn() -> Result<i32>,
) -> Result<i32> {
    if count <= 0 {
        return Err(no_bucket("count must be greater than zero"));
    }
    if low == high {
        return Err(no_bucket("lower bound cannot equal upper bound"));
    }
    // Bounds may fall as well as rise.
    let is_before = if low < high { x < low } else { x > low };
    let is_behind = if low < high { x >= high } else { x <= high };
    as_int4(Some(match (is_before, is_behind) {
        (true, _) => 0,
        (_, true) => i128::from(count) + 1,
        _ => i128::from(place()?.min(count - 1)) + 1,
    }))
}
