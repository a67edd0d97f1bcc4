//! Finite decimals as strings of digits. All operations take linear time.

use std::cmp::Ordering;

use super::{DIGITS_MAX, Form, Numeric, overflow};
use crate::budget;
use crate::failure::Result;
use crate::limits::{NUMERIC_SCALE_MAX, NUMERIC_WHOLE_DIGITS_MAX};

/// A finite decimal held as a string of digits. Its magnitude is `digits / 10^scale`, and the scale may be negative.
pub(crate) struct Digits {
    pub is_negative: bool,
    /// The decimal digits in ASCII, without leading zeros. Empty for zero.
    pub digits: Vec<u8>,
    pub scale: i64,
}

impl Digits {
    pub(crate) fn new(is_negative: bool, digits: impl Iterator<Item = u8>, scale: i64) -> Digits {
        let digits: Vec<u8> = digits.skip_while(|digit| *digit == b'0').collect();
        budget::scan(digits.len());
        Digits {
            is_negative: is_negative && !digits.is_empty(),
            digits,
            scale,
        }
    }

    /// Creates the decimal `text / 10^scale` from the text of an integer.
    pub(super) fn of_integer(text: &str, scale: i64) -> Digits {
        let digits = text.trim_start_matches('-').bytes();
        Digits::new(text.starts_with('-'), digits, scale)
    }

    /// Converts the digits to a [`Numeric`] with a scale of at least 0. Fails with 22003 if there are too many digits.
    pub(crate) fn finish(mut self) -> Result<Numeric> {
        if self.scale > NUMERIC_SCALE_MAX.into() || self.weight() >= NUMERIC_WHOLE_DIGITS_MAX.into()
        {
            return Err(overflow());
        }
        self.extend_to(0);
        let (length, scale) = (self.digits.len(), self.scale as usize);
        if length.max(scale) <= usize::from(DIGITS_MAX) {
            let digits = self.digits.iter();
            let size = digits.fold(0, |n, digit| n * 10 + i128::from(digit - b'0'));
            let unscaled = if self.is_negative { -size } else { size };
            return Ok(Numeric(Form::Narrow(unscaled, scale as u8)));
        }
        let mut text = String::with_capacity(length.max(scale) + 3);
        text.extend(self.is_negative.then_some('-'));
        text.extend(std::iter::repeat_n('0', (scale + 1).saturating_sub(length)));
        text.extend(self.digits.iter().map(|digit| char::from(*digit)));
        if scale > 0 {
            text.insert(text.len() - scale, '.');
        }
        budget::scan(text.len());
        Ok(Numeric(Form::Wide(text.into())))
    }

    /// Returns the decimal exponent of the first digit, or 0 if the value is zero.
    pub(crate) fn weight(&self) -> i64 {
        match self.digits.len() {
            0 => 0,
            length => length as i64 - self.scale - 1,
        }
    }

    /// Appends zeros to the digits until the scale is at least `scale`.
    pub(super) fn extend_to(&mut self, scale: i64) {
        if scale > self.scale && !self.digits.is_empty() {
            let length = self.digits.len() + (scale - self.scale) as usize;
            self.digits.resize(length, b'0');
        }
        self.scale = self.scale.max(scale);
    }

    /// Removes trailing zeros, including those before the point, and lowers the scale to match.
    pub(crate) fn trimmed(mut self) -> Digits {
        while self.digits.pop_if(|digit| *digit == b'0').is_some() {
            self.scale -= 1;
        }
        if self.digits.is_empty() {
            self.scale = 0;
        }
        self
    }

    /// Changes the scale. Dropped digits are rounded half away from zero if `rounds` is true, and truncated otherwise.
    pub(super) fn cut(mut self, scale: i64, rounds: bool) -> Digits {
        self.extend_to(scale);
        let kept = self.digits.len().checked_sub((self.scale - scale) as usize);
        let first_dropped = kept.and_then(|kept| self.digits.get(kept));
        let is_up = rounds && first_dropped.is_some_and(|digit| *digit >= b'5');
        self.digits.truncate(kept.unwrap_or(0));
        let (is_negative, digits) = (self.is_negative, self.digits);
        let kept = Digits::new(is_negative, digits.into_iter(), scale);
        if is_up {
            kept.plus(Digits::new(is_negative, std::iter::once(b'1'), scale))
        } else {
            kept
        }
    }

    fn order_of_size(&self, other: &Digits) -> Ordering {
        let size = |n: &Digits| (!n.digits.is_empty(), n.weight());
        let digit = |n: &Digits, at| n.digits.get(at).copied().unwrap_or(b'0');
        size(self).cmp(&size(other)).then_with(|| {
            let all = 0..self.digits.len().max(other.digits.len());
            let own = all.clone().map(|at| digit(self, at));
            own.cmp(all.map(|at| digit(other, at)))
        })
    }

    pub(super) fn order(&self, other: &Digits) -> Ordering {
        match (self.is_negative, other.is_negative) {
            (false, false) => self.order_of_size(other),
            (true, true) => other.order_of_size(self),
            (own, others) => others.cmp(&own),
        }
    }

    pub(super) fn plus(self, other: Digits) -> Digits {
        let (mut large, mut small) = match self.order_of_size(&other) {
            Ordering::Less => (other, self),
            _ => (self, other),
        };
        large.extend_to(small.scale);
        small.extend_to(large.scale);
        let sign = if large.is_negative == small.is_negative {
            1
        } else {
            -1
        };
        let mut carry = 0;
        for digit in large.digits.iter_mut().rev() {
            let added = small.digits.pop().map_or(0, |digit| (digit - b'0') as i8);
            let sum = (*digit - b'0') as i8 + sign * added + carry;
            (*digit, carry) = (b'0' + sum.rem_euclid(10) as u8, sum.div_euclid(10));
        }
        let digits = (carry > 0).then_some(b'1').into_iter().chain(large.digits);
        Digits::new(large.is_negative, digits, large.scale)
    }
}

/// Validates the stored text of a wide numeric (one of more than 38 digits), as [`Digits::finish`] writes it. `None` if the
/// bytes are not such a text.
pub(super) fn wide_text(bytes: &[u8]) -> Option<&str> {
    let text = std::str::from_utf8(bytes).ok()?;
    let size = text.strip_prefix('-').unwrap_or(text);
    let (whole, fraction) = size.split_once('.').unwrap_or((size, ""));
    let all = || whole.bytes().chain(fraction.bytes());
    let is_valid = all().all(|b| b.is_ascii_digit())
        && !size.ends_with('.')
        && (whole == "0" || !whole.is_empty() && !whole.starts_with('0'))
        && whole.trim_start_matches('0').len() + fraction.len() > usize::from(DIGITS_MAX)
        && whole.len() <= NUMERIC_WHOLE_DIGITS_MAX as usize
        && fraction.len() <= NUMERIC_SCALE_MAX as usize
        && (size.len() == text.len() || all().any(|b| b != b'0'));
    is_valid.then_some(text)
}
