//! Powers, roots and logarithms of numerics.
//!
//! They are computed in fixed point with more digits than the result shows, and rounded once. A result shows as many
//! digits as in PostgreSQL 15.

use std::f64::consts::{LN_2, LN_10, LOG2_10, LOG10_E};

use nodedb_types::limits::{NUMERIC_PRECISION_MAX, NUMERIC_WHOLE_DIGITS_MAX};
use nodedb_types::numeric::{Narrow, Numeric, overflow};
use nodedb_types::{Failure, Result, SqlState, Value, budget};
use num_bigint::{BigInt, Sign};

use super::math::{check_logarithm, check_power};
use super::{Function, NUMERIC, NUMERIC_TYPE, arguments, row};

/// Digits that are computed beyond those of the result. They absorb the rounding of each step.
const GUARD_DIGITS: i32 = 24;
/// Beyond this, `e^x` overflows and `e^-x` is zero, as in PostgreSQL.
const EXPONENT_MAX: f64 = 6000.0;

const ONE: Numeric = Numeric::from_i64(1);

fn ten_to(power: i32) -> BigInt {
    budget::spend((power as usize / 32).pow(2));
    BigInt::from(10).pow(power.unsigned_abs())
}

fn product(a: &BigInt, b: &BigInt) -> BigInt {
    budget::spend(1 + (a.bits() / 256 * (b.bits() / 256)) as usize);
    a * b
}

/// `x * 2^bits`.
fn shifted(x: BigInt, bits: i64) -> BigInt {
    match bits {
        0.. => x << bits.unsigned_abs(),
        _ => x >> bits.unsigned_abs(),
    }
}

/// Binary fixed point with so many bits behind the point.
#[derive(Clone, Copy)]
struct Fixed(i64);

impl Fixed {
    /// For a result with so many decimal digits.
    fn with_digits(digits: i32) -> Fixed {
        Fixed((f64::from(digits.max(0) + GUARD_DIGITS) * LOG2_10) as i64)
    }

    fn one(self) -> BigInt {
        shifted(1.into(), self.0)
    }

    /// `n * 2^twos`.
    fn of(self, n: &Numeric, twos: i64) -> BigInt {
        shifted(n.to_big(), self.0 + twos) / ten_to(n.scale())
    }

    /// The product, rounded towards zero so that the terms of a series vanish.
    fn times(self, a: &BigInt, b: &BigInt) -> BigInt {
        let (sign, size) = product(a, b).into_parts();
        BigInt::from_biguint(sign, size >> self.0)
    }

    fn approximate(self, x: &BigInt) -> f64 {
        let dropped = x.bits().saturating_sub(62);
        let top = i64::try_from(x >> dropped).unwrap_or_default();
        top as f64 * (dropped as f64 - self.0 as f64).exp2()
    }

    /// `ln x = 2 atanh((x - 1) / (x + 1))`.
    fn ln_near_one(self, x: &BigInt) -> BigInt {
        let mut power: BigInt = shifted(x - self.one(), self.0) / (x + self.one());
        let square = self.times(&power, &power);
        let (mut sum, mut odd) = (BigInt::ZERO, 1u32);
        while power.sign() != Sign::NoSign {
            sum += &power / odd;
            power = self.times(&power, &square);
            odd += 2;
        }
        sum * 2
    }

    /// `twos * ln 2`, by the same series. Its terms need only short divisions.
    fn ln_of_twos(self, twos: i64) -> BigInt {
        let (mut sum, mut power, mut odd) = (BigInt::ZERO, self.one() * twos / 3u32, 1u32);
        while power.sign() != Sign::NoSign {
            budget::scan(power.bits() as usize / 4);
            sum += &power / odd;
            power /= 9u32;
            odd += 2;
        }
        sum * 2
    }

    /// Of a number that is finite and positive.
    fn ln(self, n: &Numeric) -> BigInt {
        let twos = (n.approximate_log10() * LOG2_10).round() as i64;
        self.ln_near_one(&self.of(n, -twos)) + self.ln_of_twos(twos)
    }

    fn exp(self, x: &BigInt) -> BigInt {
        let twos = (self.approximate(x) / LN_2).round() as i64;
        let rest = x - self.ln_of_twos(twos);
        let (mut sum, mut term, mut n) = (BigInt::ZERO, self.one(), 0u32);
        while term.sign() != Sign::NoSign {
            sum += &term;
            n += 1;
            term = self.times(&term, &rest) / n;
        }
        shifted(sum, twos)
    }

    fn rounded(self, x: &BigInt, scale: i32) -> Result<Numeric> {
        Numeric::from_ratio(x, &self.one(), scale)
    }
}

/// -1, 0, 1 or NaN, for the checks that floats share.
fn sign(n: &Numeric) -> f64 {
    if n.is_nan() {
        f64::NAN
    } else {
        f64::from(n.cmp(&Numeric::ZERO) as i8)
    }
}

/// Returns the square root of a finite, non-negative number, rounded to `scale` digits after the point.
pub fn square_root(n: &Numeric, scale: i32) -> Result<Numeric> {
    // √(u / 10^s) · 10^scale = √(u · 10^(2·scale - s)), with one digit more to round by.
    if let Some(narrow) = n.to_narrow()
        && let Ok(scale) = u8::try_from(scale)
        && let Some(shift) = (2 * (u32::from(scale) + 1)).checked_sub(narrow.scale().into())
        && let Some(square) = 10_i128
            .checked_pow(shift)
            .and_then(|unit| unit.checked_mul(narrow.digits()))
        && let Some(root) = square
            .checked_isqrt()
            .and_then(|own| Narrow::new((own + 5) / 10, scale))
    {
        return Ok(root.into());
    }
    let square = product(&n.to_big(), &ten_to(2 * (scale + 1))) / ten_to(n.scale());
    Numeric::from_big(&((square.sqrt() + 5) / 10), scale)
}

fn sqrt(n: &Numeric) -> Result<Numeric> {
    if n.is_negative() {
        let message = "cannot take square root of a negative number";
        return Err(Failure::new(SqlState::InvalidPowerArgument, message));
    }
    if n.is_finite() {
        // PostgreSQL estimates the size in groups of four digits.
        square_root(
            n,
            Numeric::result_scale(n.weight().div_euclid(4) * 2 + 1, &[n]),
        )
    } else {
        Ok(n.clone())
    }
}

/// The power of ten of `ln n`, as PostgreSQL estimates it.
fn logarithm_weight(n: &Numeric) -> Result<i32> {
    Ok(
        if (Numeric::new(9, 1)?..=Numeric::new(11, 1)?).contains(n) {
            n.checked_sub(&ONE)?.weight()
        } else {
            (n.approximate_log10() * LN_10).abs().log10() as i32
        },
    )
}

fn ln(n: &Numeric) -> Result<Numeric> {
    check_logarithm(sign(n))?;
    if !n.is_finite() {
        return Ok(n.clone());
    }
    let scale = Numeric::result_scale(logarithm_weight(n)?, &[n]);
    let fixed = Fixed::with_digits(scale);
    fixed.rounded(&fixed.ln(n), scale)
}

fn logarithm(base: &Numeric, x: &Numeric) -> Result<Numeric> {
    if base.is_nan() || x.is_nan() {
        return Ok(Numeric::NAN);
    }
    check_logarithm(sign(base))?;
    check_logarithm(sign(x))?;
    match (base.is_infinite(), x.is_infinite()) {
        (true, true) => return Ok(Numeric::NAN),
        (true, false) => return Ok(Numeric::ZERO),
        (false, true) => return Ok(Numeric::INFINITY),
        (false, false) => {}
    }
    let below = logarithm_weight(base)?;
    let scale = Numeric::result_scale(logarithm_weight(x)? - below, &[base, x]);
    // A small divisor magnifies the errors of both logarithms.
    let fixed = Fixed::with_digits(scale - 2 * below.min(0));
    Numeric::from_ratio(&fixed.ln(x), &fixed.ln(base), scale)
}

fn exp(x: &Numeric) -> Result<Numeric> {
    if !x.is_finite() {
        return Ok(x.max(&Numeric::ZERO).clone());
    }
    let size = x.to_f64();
    let weight = (size.clamp(-EXPONENT_MAX, EXPONENT_MAX) * LOG10_E) as i32;
    let scale = Numeric::result_scale(weight, &[x]);
    match (size.abs() >= EXPONENT_MAX, x.is_negative()) {
        (true, false) => Err(overflow()),
        (true, true) => Numeric::ZERO.round(scale),
        (false, _) => {
            let fixed = Fixed::with_digits(scale + weight.max(0));
            fixed.rounded(&fixed.exp(&fixed.of(x, 0)), scale)
        }
    }
}

/// By repeated squaring, in decimal fixed point. So a result that ends within the guard digits is exact.
fn integer_power(base: &Numeric, exponent: i32) -> Result<Numeric> {
    let scale = Numeric::result_scale(0, &[base]);
    let weight = if exponent == 0 {
        return ONE.round(scale);
    } else if base.is_zero() {
        f64::NEG_INFINITY
    } else {
        base.approximate_log10() * f64::from(exponent)
    };
    if weight > f64::from(NUMERIC_WHOLE_DIGITS_MAX + 1) {
        return Err(overflow());
    }
    if weight < f64::from(-scale - 2) {
        return Numeric::ZERO.round(scale);
    }
    if let (0, Ok(exponent)) = (base.scale(), u32::try_from(exponent)) {
        budget::spend((weight as usize / 32).pow(2));
        return Numeric::from_big(&base.to_big().pow(exponent), 0)?.round(scale);
    }
    let one = ten_to(scale + weight.max(0.0) as i32 + GUARD_DIGITS);
    let (digits, unit) = (base.to_big(), ten_to(base.scale()));
    let factor = match exponent {
        0.. => product(&digits, &one) / unit,
        _ => product(&unit, &one) / digits,
    };
    let mut result = factor.clone();
    for bit in (0..exponent.unsigned_abs().ilog2()).rev() {
        result = product(&result, &result) / &one;
        if exponent.unsigned_abs() >> bit & 1 == 1 {
            result = product(&result, &factor) / &one;
        }
    }
    Numeric::from_ratio(&result, &one, scale)
}

/// Of a base that is positive, both finite.
fn real_power(base: &Numeric, exponent: &Numeric) -> Result<Numeric> {
    let rough = Fixed::with_digits(-logarithm_weight(base)?);
    let ln = rough.rounded(&rough.ln(base), 12 - logarithm_weight(base)?.min(0))?;
    let size = ln.checked_mul(exponent).map_or_else(
        |_| f64::INFINITY * sign(&ln) * sign(exponent),
        |x| x.to_f64(),
    );
    if size.abs() > EXPONENT_MAX {
        return if size > 0.0 {
            Err(overflow())
        } else {
            Numeric::ZERO.round(NUMERIC_PRECISION_MAX.into())
        };
    }
    let weight = (size * LOG10_E) as i32;
    let scale = Numeric::result_scale(weight, &[base, exponent]);
    if *base == ONE {
        return ONE.round(scale);
    }
    // The exponent magnifies the error of the logarithm.
    let fixed = Fixed::with_digits(scale + weight.max(0) + exponent.weight().max(0));
    let x = fixed.times(&fixed.ln(base), &fixed.of(exponent, 0));
    fixed.rounded(&fixed.exp(&x), scale)
}

/// NaN and the infinities follow `pow` of POSIX.
fn power(base: &Numeric, exponent: &Numeric) -> Result<Numeric> {
    if base.is_nan() || exponent.is_nan() {
        let is_one = *base == ONE || exponent.is_zero();
        return Ok(if is_one { ONE } else { Numeric::NAN });
    }
    let is_whole = exponent.normalized().scale() == 0;
    check_power(sign(base), sign(exponent), is_whole)?;
    let size = base.abs();
    let result = match i32::try_from(exponent.round_to_integer()) {
        _ if base.is_infinite() || exponent.is_infinite() => {
            if size == ONE || exponent.is_zero() {
                ONE
            } else if (size > ONE) == exponent.is_negative() {
                Numeric::ZERO
            } else {
                Numeric::INFINITY
            }
        }
        Ok(exponent) if is_whole => integer_power(&size, exponent)?,
        _ if base.is_zero() => Numeric::ZERO.round(Numeric::result_scale(0, &[]))?,
        _ => real_power(&size, exponent)?,
    };
    let is_odd = exponent.is_finite() && exponent.normalized().to_big().bit(0);
    Ok(if base.is_negative() && is_odd {
        result.negated()
    } else {
        result
    })
}

macro_rules! unary {
    ($name:literal, $f:expr, $summary:literal) => {
        row($name, &[NUMERIC], NUMERIC_TYPE, |v| arguments!(v, Value::Numeric(x) => $f(x).map(Value::Numeric)), $summary)
    };
}

macro_rules! binary {
    ($name:literal, $f:expr, $summary:literal) => {
        row($name, &[NUMERIC, NUMERIC], NUMERIC_TYPE, |v| arguments!(v, Value::Numeric(x), Value::Numeric(y) => $f(x, y).map(Value::Numeric)), $summary)
    };
}

fn log10(x: &Numeric) -> Result<Numeric> {
    logarithm(&Numeric::from_i64(10), x)
}

pub(super) static FUNCTIONS: &[Function] = &[
    binary!("^", power, "power"),
    binary!("power", power, "power"),
    binary!("pow", power, "power"),
    unary!("sqrt", sqrt, "square root"),
    unary!("log", log10, "logarithm to base 10"),
    unary!("log10", log10, "logarithm to base 10"),
    binary!("log", logarithm, "logarithm to a base"),
    unary!("ln", ln, "natural logarithm"),
    unary!("exp", exp, "e to a power"),
    unary!("numeric_inc", |x: &Numeric| x.checked_add(&ONE), "one more"),
];
