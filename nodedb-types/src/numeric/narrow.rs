//! Numerics of at most 38 digits, as plain integers.
//!
//! A [`Numeric`] may own memory, so the compiler keeps it on the stack and copies it. A loop over [`Narrow`] values stays in
//! registers, and is several times faster. Each operation returns `None` where only [`Numeric`] has the answer.

use super::{DIGITS_MAX, Form, Numeric, POW10, is_narrow};

/// A finite numeric with the value `digits / 10^scale`. It has at most 38 digits, and a scale of at most 38.
#[derive(Clone, Copy, Debug)]
pub struct Narrow {
    pub(super) digits: i128,
    pub(super) scale: u8,
}

/// How the digits that are cut off change the last one that stays.
#[derive(Clone, Copy, Debug)]
pub enum Rounding {
    HalfAwayFromZero,
    TowardsZero,
    Down,
    Up,
}

/// Multiplies the digits of two numerics. Returns `None` if the product does not fit.
#[inline(always)]
pub fn product(a: i128, b: i128) -> Option<i128> {
    match (i64::try_from(a), i64::try_from(b)) {
        (Ok(a), Ok(b)) => Some(i128::from(a) * i128::from(b)),
        _ => a.checked_mul(b),
    }
}

impl Narrow {
    /// Returns `None` if the digits or the scale exceed 38 places.
    #[inline(always)]
    pub fn new(digits: i128, scale: u8) -> Option<Narrow> {
        (scale <= DIGITS_MAX && is_narrow(digits)).then_some(Narrow { digits, scale })
    }

    /// The value as an integer, in units of its last decimal place.
    #[inline(always)]
    pub fn digits(self) -> i128 {
        self.digits
    }

    /// The number of digits behind the point.
    #[inline(always)]
    pub fn scale(self) -> u8 {
        self.scale
    }

    /// Decodes the stored bytes of a numeric. Returns `None` if they are not those of a narrow one.
    #[inline(always)]
    pub fn from_bytes(bytes: &[u8]) -> Option<Narrow> {
        let [scale @ ..=DIGITS_MAX, digits @ ..] = bytes else {
            return None;
        };
        // The loads overlap, so that few branches depend on the length.
        let (len, byte) = (digits.len(), |at: usize| u64::from(digits[at]) << (8 * at));
        let word = match len {
            0 => return Narrow::new(0, *scale),
            1..4 => byte(0) | byte(len / 2) | byte(len - 1),
            4..=8 => {
                let low = u64::from(u32::from_le_bytes(*digits.first_chunk()?));
                low | u64::from(u32::from_le_bytes(*digits.last_chunk()?)) << (8 * (len - 4))
            }
            9..=16 => {
                let low = i128::from(u64::from_le_bytes(*digits.first_chunk()?));
                let high = i128::from(i64::from_le_bytes(*digits.last_chunk()?));
                return Narrow::new(low | high << (8 * (len - 8)), *scale);
            }
            _ => return None,
        };
        let unused = 64 - 8 * len;
        Some(Narrow {
            digits: ((word << unused) as i64 >> unused).into(),
            scale: *scale,
        })
    }

    /// Appends the value in its stored form to `out`.
    #[inline(always)]
    pub fn write(self, out: &mut Vec<u8>) {
        let bits = 128 - (self.digits ^ (self.digits >> 127)).leading_zeros() as usize;
        let length = if self.digits == 0 { 0 } else { bits / 8 + 1 };
        out.push(self.scale);
        if out.capacity() - out.len() < size_of::<i128>() {
            return out.extend_from_slice(&self.digits.to_le_bytes()[..length]);
        }
        // A copy of a fixed length needs no call.
        out.extend_from_slice(&self.digits.to_le_bytes());
        out.truncate(out.len() - size_of::<i128>() + length);
    }

    /// Returns the digits of both values at their common scale, and that scale.
    #[inline(always)]
    pub fn aligned(self, other: Narrow) -> Option<(i128, i128, u8)> {
        if self.scale == other.scale {
            return Some((self.digits, other.digits, self.scale));
        }
        let scale = self.scale.max(other.scale);
        let widened = |own: Narrow| product(own.digits, POW10[usize::from(scale - own.scale)]);
        Some((widened(self)?, widened(other)?, scale))
    }

    #[inline(always)]
    pub fn checked_add(self, other: Narrow) -> Option<Narrow> {
        let (a, b, scale) = self.aligned(other)?;
        Narrow::new(a.checked_add(b)?, scale)
    }

    #[inline(always)]
    pub fn checked_sub(self, other: Narrow) -> Option<Narrow> {
        let (a, b, scale) = self.aligned(other)?;
        Narrow::new(a.checked_sub(b)?, scale)
    }

    #[inline(always)]
    pub fn checked_mul(self, other: Narrow) -> Option<Narrow> {
        Narrow::new(
            product(self.digits, other.digits)?,
            self.scale + other.scale,
        )
    }

    #[inline(always)]
    #[must_use]
    pub fn abs(self) -> Narrow {
        Narrow {
            digits: self.digits.abs(),
            ..self
        }
    }

    /// Returns the value with `scale` digits behind the point.
    #[inline(always)]
    pub fn round(self, scale: i32, rounding: Rounding) -> Option<Narrow> {
        let scale = u8::try_from(scale).ok().filter(|own| *own <= DIGITS_MAX)?;
        let unit = POW10[usize::from(scale.abs_diff(self.scale))];
        if scale >= self.scale {
            return Narrow::new(product(self.digits, unit)?, scale);
        }
        let (is_negative, unit) = (self.digits < 0, unit as u128);
        let size = self.digits.unsigned_abs()
            + match rounding {
                Rounding::HalfAwayFromZero => unit / 2,
                Rounding::Down if is_negative => unit - 1,
                Rounding::Up if !is_negative => unit - 1,
                Rounding::TowardsZero | Rounding::Down | Rounding::Up => 0,
            };
        // A division of 128 bits is a call, and many times slower.
        let size = match (u64::try_from(size), u64::try_from(unit)) {
            (Ok(size), Ok(unit)) => i128::from(size / unit),
            _ => (size / unit) as i128,
        };
        Narrow::new(if is_negative { -size } else { size }, scale)
    }

    /// Converts the value to an element of an Arrow `Decimal128(precision, scale)` array.
    #[inline(always)]
    pub fn to_decimal128(self, precision: u8, scale: u8) -> Option<i128> {
        let digits = if scale == self.scale {
            self.digits
        } else {
            self.round(scale.into(), Rounding::HalfAwayFromZero)?.digits
        };
        (digits.abs() < *POW10.get(usize::from(precision))?).then_some(digits)
    }

    /// Converts to the nearest double, if one division gives it.
    #[inline(always)]
    pub fn to_f64(self) -> Option<f64> {
        // Both operands are exact doubles, so the quotient is rounded once.
        let is_exact = self.scale <= 18 && self.digits.unsigned_abs() < 1 << 53;
        is_exact.then(|| self.digits as i64 as f64 / POW10[usize::from(self.scale)] as i64 as f64)
    }
}

impl From<Narrow> for Numeric {
    #[inline]
    fn from(value: Narrow) -> Numeric {
        Numeric(Form::Narrow(value.digits, value.scale))
    }
}

impl Numeric {
    /// Returns `None` for NaN, an infinity, or a value with more than 38 digits.
    #[inline(always)]
    pub fn to_narrow(&self) -> Option<Narrow> {
        self.narrow()
            .map(|(digits, scale)| Narrow { digits, scale })
    }

    /// Replaces a narrow value by what `change` makes of it. Returns false, and changes nothing, if there is no such value.
    #[inline(always)]
    pub fn update_narrow(&mut self, change: impl FnOnce(Narrow) -> Option<Narrow>) -> bool {
        let Form::Narrow(digits, scale) = &mut self.0 else {
            return false;
        };
        let own = Narrow {
            digits: *digits,
            scale: *scale,
        };
        change(own).is_some_and(|new| {
            (*digits, *scale) = (new.digits, new.scale);
            true
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn any_narrow() -> impl Strategy<Value = Narrow> {
        (any::<i128>(), 0usize..=38, 0u8..=38)
            .prop_map(|(digits, places, scale)| Narrow::new(digits % POW10[places], scale).unwrap())
    }

    proptest! {
        #[test]
        fn bytes_come_back(value in any_narrow(), room in 0usize..40) {
            let mut bytes = Vec::with_capacity(room);
            value.write(&mut bytes);
            let found = Narrow::from_bytes(&bytes).unwrap();
            prop_assert_eq!((found.digits, found.scale), (value.digits, value.scale));
        }

        #[test]
        fn rounding_agrees_with_the_text(value in any_narrow(), scale in 0..=38) {
            let (all, near) = (Numeric::from(value), |how| value.round(scale, how).map(Numeric::from));
            for (how, rounds) in [(Rounding::HalfAwayFromZero, true), (Rounding::TowardsZero, false)] {
                let wanted = all.digits().cut(scale.into(), rounds).finish().unwrap();
                prop_assert_eq!(near(how).and_then(|own| own.narrow()), wanted.narrow());
            }
            if let (Some(down), Some(up)) = (near(Rounding::Down), near(Rounding::Up)) {
                let unit = Numeric::new(i128::from(down != all), scale as u8).unwrap();
                prop_assert!(down <= all && all <= up);
                prop_assert_eq!(down.checked_add(&unit).unwrap(), up);
            }
        }
    }
}
