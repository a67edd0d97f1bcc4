//! The four basic operations and rounding, with the result scales of PostgreSQL 15.
//!
//! All of them fail with 22003 for a result of too many digits. NaN and the infinities behave as in IEEE 754, except that
//! a division by zero fails with 22012.

use num_bigint::{BigInt, Sign};

use super::{Digits, Form, Narrow, Numeric, POW10, Rounding};
use crate::budget;
use crate::failure::{Failure, Result};
use crate::limits::{NUMERIC_PRECISION_MAX, NUMERIC_SCALE_MAX, NUMERIC_WHOLE_DIGITS_MAX};
use crate::sqlstate::SqlState;

/// Significant digits that an inexact result has at least.
const SIGNIFICANT_DIGITS_MIN: i32 = 16;

fn division_by_zero() -> Failure {
    Failure::new(SqlState::DivisionByZero, "division by zero")
}

/// Counts a conversion, product or quotient of integers with so many digits.
fn pay(digits: usize) {
    budget::spend((digits / 32).pow(2));
}

fn ten_to(power: i32) -> BigInt {
    pay(power.unsigned_abs() as usize);
    BigInt::from(10).pow(power.unsigned_abs())
}

impl Numeric {
    /// Returns the digits of a finite value as an integer, without the decimal point: 12.34 gives 1234. [`Numeric::scale`]
    /// says how many of the digits were after the point.
    pub fn to_big(&self) -> BigInt {
        if let Some((unscaled, _)) = self.narrow() {
            return unscaled.into();
        }
        let all = self.digits();
        pay(all.digits.len());
        let size = BigInt::parse_bytes(&all.digits, 10).unwrap_or_default();
        if all.is_negative { -size } else { size }
    }

    /// Creates the numeric `unscaled / 10^scale`. Fails with 22003 if it has too many digits.
    pub fn from_big(unscaled: &BigInt, scale: i32) -> Result<Numeric> {
        match (i128::try_from(unscaled), u8::try_from(scale)) {
            (Ok(unscaled), Ok(scale)) => Numeric::new(unscaled, scale),
            _ => digits_of(unscaled, scale).finish(),
        }
    }

    /// Divides `above` by `below`, and rounds half away from zero to `scale` digits after the point. `scale` must not be
    /// negative.
    pub fn from_ratio(above: &BigInt, below: &BigInt, scale: i32) -> Result<Numeric> {
        if below.sign() == Sign::NoSign {
            return Err(division_by_zero());
        }
        pay(above.bits() as usize / 3);
        let doubled: BigInt = above * ten_to(scale) * 2 / below;
        let (sign, size) = doubled.into_parts();
        Numeric::from_big(&BigInt::from_biguint(sign, (size + 1u32) >> 1u32), scale)
    }

    /// Chooses how many digits to keep after the decimal point in a result that must be rounded, such as a quotient. It
    /// aims for at least 16 significant digits, and at least the scale of each operand. `weight` estimates the power of ten
    /// of the result's first digit.
    pub fn result_scale(weight: i32, operands: &[&Numeric]) -> i32 {
        let scales = operands.iter().map(|operand| operand.scale());
        let wanted = scales.fold(SIGNIFICANT_DIGITS_MIN - weight, i32::max);
        wanted.clamp(0, NUMERIC_PRECISION_MAX.into())
    }

    /// Rescales both values to a common scale. Returns the two unscaled integers and that scale. `None` if a value is not
    /// finite or has more than 38 digits, or if a rescaled integer does not fit an `i128`.
    #[inline]
    pub(super) fn aligned(&self, other: &Numeric) -> Option<(i128, i128, u8)> {
        self.to_narrow()?.aligned(other.to_narrow()?)
    }

    /// The result of `operation`, if both values and the result are narrow.
    #[inline(always)]
    fn narrow_result(
        &self,
        other: &Numeric,
        operation: impl Fn(Narrow, Narrow) -> Option<Narrow>,
    ) -> Option<Numeric> {
        operation(self.to_narrow()?, other.to_narrow()?).map(Numeric::from)
    }

    /// Converts `self` and `other`, which must be finite, to integers with a common scale. Returns `(self, other, scale)`.
    /// For example, 1.5 and 2.25 give `(150, 225, 2)`.
    pub fn aligned_big(&self, other: &Numeric) -> (BigInt, BigInt, i32) {
        let scale = self.scale().max(other.scale());
        let integer = |n: &Numeric| n.to_big() * ten_to(scale - n.scale());
        (integer(self), integer(other), scale)
    }

    #[inline]
    #[must_use]
    pub fn negated(&self) -> Numeric {
        Numeric(match &self.0 {
            Form::Narrow(unscaled, scale) => Form::Narrow(-unscaled, *scale),
            Form::Wide(_) if self.is_zero() => self.0.clone(),
            Form::Wide(text) => Form::Wide(match text.strip_prefix('-') {
                Some(size) => size.into(),
                None => ["-", text].concat().into(),
            }),
            Form::NegativeInfinity => Form::Infinity,
            Form::Infinity => Form::NegativeInfinity,
            Form::NaN => Form::NaN,
        })
    }

    #[inline]
    #[must_use]
    pub fn abs(&self) -> Numeric {
        match self.0 {
            Form::Narrow(unscaled, scale) => Numeric(Form::Narrow(unscaled.abs(), scale)),
            _ if self.is_negative() => self.negated(),
            _ => self.clone(),
        }
    }

    pub fn checked_add(&self, other: &Numeric) -> Result<Numeric> {
        if let Some(sum) = self.narrow_result(other, Narrow::checked_add) {
            return Ok(sum);
        }
        match (self.is_finite(), other.is_finite()) {
            (true, true) => self.digits().plus(other.digits()).finish(),
            (true, false) => Ok(other.clone()),
            (false, false) if self != other => Ok(Numeric::NAN),
            (false, _) => Ok(self.clone()),
        }
    }

    pub fn checked_sub(&self, other: &Numeric) -> Result<Numeric> {
        self.checked_add(&other.negated())
    }

    pub fn checked_mul(&self, other: &Numeric) -> Result<Numeric> {
        if let Some(product) = self.narrow_result(other, Narrow::checked_mul) {
            return Ok(product);
        }
        if !self.is_finite() || !other.is_finite() {
            return Ok(if [self, other].iter().any(|n| n.is_nan() || n.is_zero()) {
                Numeric::NAN
            } else {
                Numeric::infinity(self.is_negative() != other.is_negative())
            });
        }
        let scale = self.scale() + other.scale();
        let product = digits_of(&(self.to_big() * other.to_big()), scale);
        let rounded = product.cut(scale.min(NUMERIC_SCALE_MAX).into(), true);
        rounded.finish()
    }

    /// The quotient if an operand is not finite. Fails for a divisor of zero.
    fn special_quotient(&self, other: &Numeric) -> Result<Option<Numeric>> {
        Ok(match (self.is_infinite(), other.is_infinite()) {
            _ if self.is_nan() || other.is_nan() => Some(Numeric::NAN),
            _ if other.is_zero() => return Err(division_by_zero()),
            (true, true) => Some(Numeric::NAN),
            (true, false) => Some(Numeric::infinity(self.is_negative() != other.is_negative())),
            (false, true) => Some(Numeric::ZERO),
            (false, false) => None,
        })
    }

    /// The position and the value of the first group of four digits, with groups counted from the point.
    fn leading_group(&self) -> (i32, i128) {
        let weight = self.weight();
        let length = weight.rem_euclid(4) as usize + 1;
        let group = match self.narrow() {
            Some((0, _)) => 0,
            Some((unscaled, _)) => {
                let own = unscaled.abs().ilog10() as usize + 1;
                unscaled.abs() / POW10[own.saturating_sub(length)]
                    * POW10[length.saturating_sub(own)]
            }
            None => {
                let digits = self.digits().digits.into_iter().chain([b'0'; 4]);
                let digits = digits.take(length);
                digits.fold(0, |n, digit| n * 10 + i128::from(digit - b'0'))
            }
        };
        (weight.div_euclid(4), group)
    }

    /// Divides by `other`. The quotient has at least 16 significant digits, and at least the scale of either operand. As in
    /// PostgreSQL, the scale is chosen by estimating the quotient's magnitude in groups of four digits.
    pub fn checked_div(&self, other: &Numeric) -> Result<Numeric> {
        if let Some(special) = self.special_quotient(other)? {
            return Ok(special);
        }
        let ((own, first), (others, others_first)) = (self.leading_group(), other.leading_group());
        let groups = own - others - i32::from(first <= others_first);
        let scale = Numeric::result_scale(groups * 4, &[self, other]);
        if let Some((a, b, _)) = self.aligned(other)
            && let Some(a) = POW10
                .get(scale as usize)
                .and_then(|unit| a.checked_mul(*unit))
        {
            return Numeric::new(divide_rounding(a, b), scale as u8);
        }
        let (a, b, _) = self.aligned_big(other);
        Numeric::from_ratio(&a, &b, scale)
    }

    /// Divides by `other`, and truncates the quotient towards zero to an integer.
    pub fn whole_quotient(&self, other: &Numeric) -> Result<Numeric> {
        if let Some(special) = self.special_quotient(other)? {
            return Ok(special);
        }
        let (a, b, _) = self.aligned_big(other);
        Numeric::from_big(&(a / b), 0)
    }

    /// Returns the remainder of `self` divided by `other`. It has the sign of `self`.
    pub fn checked_rem(&self, other: &Numeric) -> Result<Numeric> {
        match (self.special_quotient(other)?, self.aligned(other)) {
            (Some(special), _) if special.is_finite() => Ok(self.clone()),
            (Some(_), _) => Ok(Numeric::NAN),
            (None, Some((a, b, scale))) => Numeric::new(a % b, scale),
            (None, None) => {
                let (a, b, scale) = self.aligned_big(other);
                Numeric::from_big(&(a % b), scale)
            }
        }
    }

    /// Rounds to `scale` digits after the decimal point, half away from zero. A negative scale rounds to tens, hundreds and
    /// so on.
    #[inline]
    pub fn round(&self, scale: i32) -> Result<Numeric> {
        match self.0 {
            Form::Narrow(_, own) if i32::from(own) == scale => Ok(self.clone()),
            _ => self.cut(scale, true),
        }
    }

    /// Truncates towards zero to `scale` digits after the decimal point. A negative scale truncates to tens, hundreds and
    /// so on: 1299 with scale -2 gives 1200.
    #[inline]
    pub fn truncate(&self, scale: i32) -> Result<Numeric> {
        self.cut(scale, false)
    }

    fn cut(&self, scale: i32, rounds: bool) -> Result<Numeric> {
        let rounding = if rounds {
            Rounding::HalfAwayFromZero
        } else {
            Rounding::TowardsZero
        };
        if let Some(rounded) = self.to_narrow().and_then(|own| own.round(scale, rounding)) {
            return Ok(rounded.into());
        }
        let scale = scale.clamp(-NUMERIC_WHOLE_DIGITS_MAX - 1, NUMERIC_SCALE_MAX);
        if self.is_finite() {
            self.digits().cut(scale.into(), rounds).finish()
        } else {
            Ok(self.clone())
        }
    }
}

fn digits_of(unscaled: &BigInt, scale: i32) -> Digits {
    pay(unscaled.bits() as usize / 3);
    Digits::of_integer(&unscaled.to_string(), scale.into())
}

/// `a / b`, half away from zero.
fn divide_rounding(a: i128, b: i128) -> i128 {
    let is_up = (a % b).unsigned_abs() >= b.unsigned_abs().div_ceil(2);
    a / b + i128::from(is_up) * a.signum() * b.signum()
}
