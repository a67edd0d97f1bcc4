//! Powers and logarithms of numerics.
//!
//! They are computed in binary fixed point with far more digits than a numeric has, and rounded once.
//! A result shows as many digits as in PostgreSQL 15, or as many as fit into 38.

use std::sync::LazyLock;

use nodedb_types::numeric::{DIGITS_MAX, Numeric};
use nodedb_types::{Result, Value};
use num_bigint::{BigInt, Sign};

use super::arithmetic::division_by_zero;
use super::math::{check_logarithm, check_power};
use super::root::too_wide;
use super::{Function, NUMERIC, NUMERIC_TYPE, arguments, row};

/// Bits behind the point, about 96 digits: an exponent of 38 digits multiplies the error of a logarithm.
const FRACTION_BITS: u64 = 320;
/// Largest integer power that is computed exactly, bits. A larger one never ends in an exact half.
const EXACT_BITS_MAX: u64 = 8192;
/// Beyond this, `e^x` has more than 38 digits and `e^-x` rounds to zero.
const EXPONENT_MAX: f64 = 100.0;
/// Significant digits that a result has at least.
const DIGITS_MIN: i32 = 16;

static LN_2: LazyLock<BigInt> = LazyLock::new(|| ln_near_one(&(one() * 2)));

fn one() -> BigInt {
    BigInt::from(1) << FRACTION_BITS
}

fn ten_to(n: u8) -> BigInt {
    BigInt::from(10).pow(u32::from(n))
}

fn fixed(n: Numeric) -> BigInt {
    (BigInt::from(n.unscaled()) << FRACTION_BITS) / ten_to(n.scale())
}

/// The product in fixed point, rounded towards zero so that the terms of a series vanish.
fn times(a: &BigInt, b: &BigInt) -> BigInt {
    let (sign, size) = (a * b).into_parts();
    BigInt::from_biguint(sign, size >> FRACTION_BITS)
}

fn approximate(x: &BigInt) -> f64 {
    let dropped = x.bits().saturating_sub(62);
    let top = i64::try_from(x >> dropped).unwrap_or_default();
    top as f64 * (dropped as f64 - FRACTION_BITS as f64).exp2()
}

/// `ln x = 2 atanh((x - 1) / (x + 1))`.
fn ln_near_one(x: &BigInt) -> BigInt {
    let mut power: BigInt = ((x - one()) << FRACTION_BITS) / (x + one());
    let square = times(&power, &power);
    let (mut sum, mut odd) = (BigInt::ZERO, 1u32);
    while power.sign() != Sign::NoSign {
        sum += &power / odd;
        power = times(&power, &square);
        odd += 2;
    }
    sum * 2
}

/// `x * 2^bits`.
fn shifted(x: BigInt, bits: i32) -> BigInt {
    match bits {
        0.. => x << bits.unsigned_abs(),
        _ => x >> bits.unsigned_abs(),
    }
}

/// 2201E for a number that is not positive.
fn ln(n: Numeric) -> Result<BigInt> {
    check_logarithm(n.to_f64())?;
    let twos = n.to_f64().log2().round() as i32;
    Ok(ln_near_one(&shifted(fixed(n), -twos)) + &*LN_2 * twos)
}

fn exp(x: &BigInt) -> Result<BigInt> {
    let size = approximate(x);
    if size > EXPONENT_MAX {
        return Err(too_wide());
    }
    if size < -EXPONENT_MAX {
        return Ok(BigInt::ZERO);
    }
    let twos = (size / std::f64::consts::LN_2).round() as i32;
    let rest = x - &*LN_2 * twos;
    let (mut sum, mut term, mut n) = (BigInt::ZERO, one(), 0u32);
    while term.sign() != Sign::NoSign {
        sum += &term;
        n += 1;
        term = times(&term, &rest) / n;
    }
    Ok(shifted(sum, twos))
}

/// A quotient, rounded half away from zero. `weight`: its estimated power of ten. It shows at least as many
/// digits behind the point as any of `operands`.
fn rounded(above: &BigInt, below: &BigInt, weight: i32, operands: &[Numeric]) -> Result<Value> {
    let scales = operands.iter().map(|n| i32::from(n.scale()));
    let wanted = scales.fold(DIGITS_MIN - weight, i32::max);
    for scale in (0..=wanted.clamp(0, i32::from(DIGITS_MAX)) as u8).rev() {
        let doubled: BigInt = above * ten_to(scale) * 2 / below;
        let (sign, size) = doubled.into_parts();
        let unscaled = i128::try_from(BigInt::from_biguint(sign, (size + 1u32) >> 1u32));
        if let Some(n) = unscaled.ok().and_then(|n| Numeric::new(n, scale).ok()) {
            return Ok(Value::Numeric(n));
        }
    }
    Err(too_wide())
}

/// The power of ten of `ln n`, as PostgreSQL estimates it.
fn logarithm_weight(n: Numeric) -> i32 {
    let size = n.to_f64();
    if !(0.9..=1.1).contains(&size) {
        return size.ln().abs().log10() as i32;
    }
    let distance = n.unscaled() - 10i128.pow(u32::from(n.scale()));
    let digits = distance.unsigned_abs().checked_ilog10();
    digits.map_or(0, |digits| digits as i32 - i32::from(n.scale()))
}

/// `e^x`, where `x` was computed from `operands`.
fn exponential(x: &BigInt, is_negative: bool, operands: &[Numeric]) -> Result<Value> {
    let weight = (approximate(x) * std::f64::consts::LOG10_E).max(-EXPONENT_MAX) as i32;
    let sign = if is_negative { -1 } else { 1 };
    rounded(&(exp(x)? * sign), &one(), weight, operands)
}

fn logarithm(base: Numeric, x: Numeric) -> Result<Value> {
    let (below, above) = (ln(base)?, ln(x)?);
    if below.sign() == Sign::NoSign {
        return Err(division_by_zero());
    }
    let weight = logarithm_weight(x) - logarithm_weight(base);
    rounded(&above, &below, weight, &[base, x])
}

fn power(base: Numeric, exponent: Numeric) -> Result<Value> {
    let whole = Some(exponent.normalized()).filter(|n| n.scale() == 0);
    let whole = whole.map(Numeric::unscaled);
    check_power(base.to_f64(), exponent.to_f64(), whole.is_some())?;
    let small = whole.and_then(|n| i32::try_from(n).ok());
    let (digits, unit) = (BigInt::from(base.unscaled()), ten_to(base.scale()));
    if let Some(n) = small
        && digits.bits().max(unit.bits()) * u64::from(n.unsigned_abs()) <= EXACT_BITS_MAX
    {
        let (digits, unit) = (digits.pow(n.unsigned_abs()), unit.pow(n.unsigned_abs()));
        return match n {
            0.. => rounded(&digits, &unit, 0, &[base]),
            _ => rounded(&unit, &digits, 0, &[base]),
        };
    }
    if base.unscaled() == 0 {
        return rounded(&digits, &unit, 0, &[]);
    }
    let size = Numeric::new(base.unscaled().abs(), base.scale())?;
    let x = times(&ln(size)?, &fixed(exponent));
    let is_negative = base.unscaled() < 0 && whole.is_some_and(|n| n % 2 != 0);
    match small {
        Some(_) => {
            let sign = if is_negative { -1 } else { 1 };
            rounded(&(exp(&x)? * sign), &one(), 0, &[base])
        }
        None => exponential(&x, is_negative, &[base, exponent]),
    }
}

const fn power_called(name: &'static str) -> Function {
    row(
        name,
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x), Value::Numeric(y) => power(*x, *y)),
        "power",
    )
}

const fn decimal_logarithm_called(name: &'static str) -> Function {
    row(
        name,
        &[NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x) => logarithm(Numeric::from_i64(10), *x)),
        "logarithm to base 10",
    )
}

pub(super) static FUNCTIONS: &[Function] = &[
    power_called("^"),
    power_called("power"),
    power_called("pow"),
    decimal_logarithm_called("log"),
    decimal_logarithm_called("log10"),
    row(
        "log",
        &[NUMERIC, NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(base), Value::Numeric(x) => logarithm(*base, *x)),
        "logarithm to a base",
    ),
    row(
        "ln",
        &[NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x) => rounded(&ln(*x)?, &one(), logarithm_weight(*x), &[*x])),
        "natural logarithm",
    ),
    row(
        "exp",
        &[NUMERIC],
        NUMERIC_TYPE,
        |v| arguments!(v, Value::Numeric(x) => exponential(&fixed(*x), false, &[*x])),
        "e to a power",
    ),
];
