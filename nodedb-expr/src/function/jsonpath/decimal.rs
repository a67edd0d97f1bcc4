//! Exact arithmetic on the numbers of JSON, with the scales that `numeric` gives its results.

use nodedb_types::json::Json;
use nodedb_types::{Failure, Result, SqlState, budget};
use num_bigint::{BigInt, Sign};

/// Most digits of an operand. The library cannot be interrupted, and takes about a millisecond for these.
const DIGITS_MAX: usize = 10_000;
/// A quotient has at least so many significant digits, and at most so many places.
const QUOTIENT_DIGITS: i64 = 16;
const QUOTIENT_SCALE_MAX: i64 = 1000;

/// An exact decimal number with the value `unscaled / 10^scale`.
pub(super) struct Decimal {
    unscaled: BigInt,
    scale: usize,
}

fn power(exponent: usize) -> BigInt {
    BigInt::from(10).pow(exponent as u32)
}

impl Decimal {
    /// Parses the canonical text of a JSON number. Fails with 22003 if the text is too long.
    pub(super) fn parse(text: &str) -> Result<Decimal> {
        let overflow = || {
            Failure::new(
                SqlState::NumericOutOfRange,
                "value overflows numeric format",
            )
        };
        if text.len() > DIGITS_MAX {
            return Err(overflow());
        }
        budget::spend(16 * text.len());
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let unscaled = [whole, fraction].concat().parse().map_err(|_| overflow())?;
        Ok(Decimal {
            unscaled,
            scale: fraction.len(),
        })
    }

    pub(super) fn into_json(self) -> Json {
        let mut text = format!(
            "{:0>1$}",
            self.unscaled.magnitude().to_string(),
            self.scale + 1
        );
        if self.scale > 0 {
            text.insert(text.len() - self.scale, '.');
        }
        if self.unscaled.sign() == Sign::Minus {
            text.insert(0, '-');
        }
        Json::Number(text)
    }

    /// Rounds to an integer: up if `is_up` is set, and otherwise down.
    pub(super) fn whole(self, is_up: bool) -> Decimal {
        let unit = power(self.scale);
        let step = match ((&self.unscaled % &unit).sign(), is_up) {
            (Sign::Plus, true) => 1,
            (Sign::Minus, false) => -1,
            _ => 0,
        };
        Decimal {
            unscaled: self.unscaled / unit + step,
            scale: 0,
        }
    }

    /// Applies `operator`, which is one of `+ - * / %`. Fails with 22012 on division by zero.
    pub(super) fn compute(self, operator: char, other: Decimal) -> Result<Decimal> {
        let scale = self.scale.max(other.scale);
        let [a, b] = [&self, &other].map(|own| &own.unscaled * power(scale - own.scale));
        let (unscaled, scale) = match operator {
            '+' => (a + b, scale),
            '-' => (a - b, scale),
            '*' => (self.unscaled * other.unscaled, self.scale + other.scale),
            _ if b.sign() == Sign::NoSign => {
                return Err(Failure::new(SqlState::DivisionByZero, "division by zero"));
            }
            '%' => (a % b, scale),
            _ => {
                let ((own, first), (others, divisor)) = (self.leading(), other.leading());
                let weight = own - others - i64::from(first <= divisor);
                let scale = (QUOTIENT_DIGITS - 4 * weight)
                    .max(scale as i64)
                    .min(QUOTIENT_SCALE_MAX) as usize;
                let twice: BigInt = a * power(scale) * 2 / b;
                let away = if twice.sign() == Sign::Minus { -1 } else { 1 };
                ((twice + away) / 2, scale)
            }
        };
        Ok(Decimal { unscaled, scale })
    }

    /// The exponent and the value of the first digit in base 10,000.
    fn leading(&self) -> (i64, u32) {
        if self.unscaled.sign() == Sign::NoSign {
            return (0, 0);
        }
        let digits = self.unscaled.magnitude().to_string() + "000";
        let exponent = digits.len() as i64 - 4 - self.scale as i64;
        let first = digits[..=exponent.rem_euclid(4) as usize]
            .parse()
            .unwrap_or_default();
        (exponent.div_euclid(4), first)
    }
}
