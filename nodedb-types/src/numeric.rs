//! Exact decimals of any precision, NaN and the infinities: the values of `NUMERIC`.
//!
//! The scale is what PostgreSQL calls the display scale: `1.0` and `1.00` print differently, yet they are one value, so
//! equality, order and hash go by value. NaN equals itself and is greater than all other values.
//!
//! A value of at most 38 digits is a *narrow* one: an `i128` and a scale. Any other finite value is *wide* and is kept as
//! its text. So everything that a core does with a value (compare, add, round, print, encode) takes linear time. Only
//! products and quotients of wide values convert to binary integers.
//!
//! Stored bytes:
//!
//! | first byte | value | rest |
//! |---|---|---|
//! | 0 to 38 | narrow, with this scale | the digits as a little-endian integer, in as few bytes of two's complement as hold it |
//! | `FC`, `FD`, `FE` | -Infinity, Infinity, NaN | nothing |
//! | `FF` | wide | its text |

mod arithmetic;
mod binary;
mod digits;
mod narrow;

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};

use arrow::datatypes::i256;

use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

pub(crate) use digits::Digits;
pub use narrow::{Narrow, Rounding, product};

/// The maximum total number of digits of a numeric that is held in an `i128` (a "narrow" numeric). Digits before and after
/// the decimal point both count.
pub const DIGITS_MAX: u8 = 38;

/// The value that represents NaN in an Arrow `Decimal128` array. It is greater than every 38-digit value, so Arrow sorts
/// NaN last, as SQL does.
pub const DECIMAL_NAN: i128 = i128::MAX;

const POW10: [i128; 39] = {
    let mut table = [1i128; 39];
    let mut i = 1;
    while i < table.len() {
        table[i] = table[i - 1] * 10;
        i += 1;
    }
    table
};

/// First magnitude that needs 39 digits.
const BOUND: i128 = POW10[DIGITS_MAX as usize];

const TAG_NEGATIVE_INFINITY: u8 = 0xfc;
const TAG_INFINITY: u8 = 0xfd;
const TAG_NAN: u8 = 0xfe;
const TAG_WIDE: u8 = 0xff;

/// A value that fits the narrow form always has it.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Form<T> {
    Narrow(i128, u8),
    Wide(T),
    NegativeInfinity,
    Infinity,
    NaN,
}

/// A SQL `numeric`: an exact decimal number. Comparisons ignore the scale, so `1.0` equals `1.00`.
#[derive(Clone, Debug)]
pub struct Numeric(Form<Box<str>>);

/// A [`Numeric`] that borrows its digits. It is compared by representation, so `1.0` differs from `1.00`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct NumericRef<'a>(Form<&'a str>);

/// Creates the 22003 error for a value beyond the limits of `numeric`.
pub fn overflow() -> Failure {
    Failure::new(
        SqlState::NumericOutOfRange,
        "value overflows numeric format",
    )
}

impl<'a> NumericRef<'a> {
    /// Decodes a numeric from its stored bytes. Fails with XX001 if they are malformed.
    #[inline]
    pub fn from_bytes(bytes: &'a [u8]) -> Result<NumericRef<'a>> {
        if let Some(narrow) = Narrow::from_bytes(bytes) {
            return Ok(NumericRef(Form::Narrow(narrow.digits(), narrow.scale())));
        }
        let malformed = || Failure::new(SqlState::DataCorrupted, "bytes that are no numeric");
        Ok(NumericRef(match bytes {
            [TAG_NEGATIVE_INFINITY] => Form::NegativeInfinity,
            [TAG_INFINITY] => Form::Infinity,
            [TAG_NAN] => Form::NaN,
            [TAG_WIDE, text @ ..] => Form::Wide(digits::wide_text(text).ok_or_else(malformed)?),
            _ => return Err(malformed()),
        }))
    }

    /// Appends the numeric in its stored form to `out`.
    #[inline]
    pub fn write(self, out: &mut Vec<u8>) {
        match self.0 {
            Form::Narrow(digits, scale) => Narrow { digits, scale }.write(out),
            Form::Wide(text) => {
                out.push(TAG_WIDE);
                out.extend_from_slice(text.as_bytes());
            }
            Form::NegativeInfinity => out.push(TAG_NEGATIVE_INFINITY),
            Form::Infinity => out.push(TAG_INFINITY),
            Form::NaN => out.push(TAG_NAN),
        }
    }

    #[inline]
    pub fn to_owned(self) -> Numeric {
        Numeric(match self.0 {
            Form::Narrow(unscaled, scale) => Form::Narrow(unscaled, scale),
            Form::Wide(text) => Form::Wide(text.into()),
            Form::NegativeInfinity => Form::NegativeInfinity,
            Form::Infinity => Form::Infinity,
            Form::NaN => Form::NaN,
        })
    }
}

#[inline]
fn is_narrow(unscaled: i128) -> bool {
    -BOUND < unscaled && unscaled < BOUND
}

impl Numeric {
    pub const ZERO: Numeric = Numeric(Form::Narrow(0, 0));
    pub const NAN: Numeric = Numeric(Form::NaN);
    pub const INFINITY: Numeric = Numeric(Form::Infinity);
    pub const NEGATIVE_INFINITY: Numeric = Numeric(Form::NegativeInfinity);

    /// Creates the numeric with the value `unscaled / 10^scale`.
    #[inline]
    pub fn new(unscaled: i128, scale: u8) -> Result<Numeric> {
        if scale <= DIGITS_MAX && is_narrow(unscaled) {
            Ok(Numeric(Form::Narrow(unscaled, scale)))
        } else {
            Numeric::new_wide(unscaled, scale)
        }
    }

    #[cold]
    fn new_wide(unscaled: i128, scale: u8) -> Result<Numeric> {
        Digits::of_integer(&unscaled.to_string(), scale.into()).finish()
    }

    #[inline]
    pub const fn from_i64(value: i64) -> Numeric {
        Numeric(Form::Narrow(value as i128, 0))
    }

    /// Converts an element of an Arrow `Decimal128` array to the numeric `unscaled / 10^scale`. The special value
    /// [`DECIMAL_NAN`] gives NaN.
    #[inline]
    pub fn from_decimal128(unscaled: i128, scale: u8) -> Result<Numeric> {
        match unscaled {
            DECIMAL_NAN => Ok(Numeric::NAN),
            _ => Numeric::new(unscaled, scale),
        }
    }

    /// Converts an Arrow `Decimal256` element to the numeric `unscaled / 10^scale`.
    pub fn from_decimal256(unscaled: i256, scale: i8) -> Result<Numeric> {
        match (unscaled.to_i128(), u8::try_from(scale)) {
            (Some(unscaled), Ok(scale)) => Numeric::new(unscaled, scale),
            _ => Digits::of_integer(&unscaled.to_string(), scale.into()).finish(),
        }
    }

    /// Converts a double as PostgreSQL's cast does: to 15 significant digits, without trailing zeros.
    pub fn from_f64(value: f64) -> Result<Numeric> {
        Numeric::from_float(value, 15)
    }

    /// Converts a `real` as PostgreSQL's cast does: to 6 significant digits.
    pub fn from_f32(value: f32) -> Result<Numeric> {
        Numeric::from_float(f64::from(value), 6)
    }

    fn from_float(value: f64, digits: usize) -> Result<Numeric> {
        Ok(Numeric::parse(&format!("{value:.*e}", digits - 1))?.normalized())
    }

    /// Parses PostgreSQL's input syntax: a decimal with optional sign, exponent and surrounding spaces, or NaN, or an
    /// infinity. Fails with 22P02 for other text, and with 22003 for too many digits.
    pub fn parse(text: &str) -> Result<Numeric> {
        let invalid = || {
            let message = format!("invalid input syntax for type numeric: \"{text}\"");
            Failure::new(SqlState::InvalidTextRepresentation, message)
        };
        let trimmed = text.trim_matches(|c: char| c.is_ascii_whitespace());
        let is_negative = trimmed.starts_with('-');
        let body = trimmed.strip_prefix(['+', '-']).unwrap_or(trimmed);
        if trimmed.eq_ignore_ascii_case("nan") {
            return Ok(Numeric::NAN);
        }
        if body.eq_ignore_ascii_case("inf") || body.eq_ignore_ascii_case("infinity") {
            return Ok(Numeric::infinity(is_negative));
        }
        let (mantissa, exponent) = match body.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, parse_exponent(exponent).ok_or_else(invalid)?),
            None => (body, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = || whole.bytes().chain(fraction.bytes());
        if digits().next().is_none() || !digits().all(|b| b.is_ascii_digit()) {
            return Err(invalid());
        }
        if exponent == 0 && whole.len() + fraction.len() <= usize::from(DIGITS_MAX) {
            let size = digits().fold(0, |n, digit| n * 10 + i128::from(digit - b'0'));
            return Numeric::new(if is_negative { -size } else { size }, fraction.len() as u8);
        }
        Digits::new(is_negative, digits(), fraction.len() as i64 - exponent).finish()
    }

    /// Decodes a numeric from its stored bytes. Fails with XX001 if they are malformed.
    #[inline]
    pub fn from_bytes(bytes: &[u8]) -> Result<Numeric> {
        NumericRef::from_bytes(bytes).map(NumericRef::to_owned)
    }

    /// Encodes the value in its stored form. Arrow arrays of numerics without a fixed precision use the same bytes.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.bytes_max());
        self.borrowed().write(&mut bytes);
        bytes
    }

    /// An upper bound on the length of the stored form, in bytes.
    pub fn bytes_max(&self) -> usize {
        1 + self.heap_bytes().max(size_of::<i128>())
    }

    /// The heap memory that the value owns, in bytes.
    #[inline]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Wide(text) => text.len(),
            _ => 0,
        }
    }

    #[inline]
    pub fn borrowed(&self) -> NumericRef<'_> {
        NumericRef(match &self.0 {
            Form::Narrow(unscaled, scale) => Form::Narrow(*unscaled, *scale),
            Form::Wide(text) => Form::Wide(text),
            Form::NegativeInfinity => Form::NegativeInfinity,
            Form::Infinity => Form::Infinity,
            Form::NaN => Form::NaN,
        })
    }

    pub fn infinity(is_negative: bool) -> Numeric {
        if is_negative {
            Numeric::NEGATIVE_INFINITY
        } else {
            Numeric::INFINITY
        }
    }

    /// Returns the value as `(digits, scale)`, such as `(1234, 2)` for 12.34. `None` for NaN, an infinity, or a value with
    /// more than 38 digits.
    #[inline]
    pub fn narrow(&self) -> Option<(i128, u8)> {
        match self.0 {
            Form::Narrow(unscaled, scale) => Some((unscaled, scale)),
            _ => None,
        }
    }

    /// The number of digits that are displayed after the decimal point. Zero for NaN and the infinities.
    #[inline]
    pub fn scale(&self) -> i32 {
        match &self.0 {
            Form::Narrow(_, scale) => i32::from(*scale),
            Form::Wide(text) => text.split_once('.').map_or(0, |(_, f)| f.len() as i32),
            _ => 0,
        }
    }

    pub fn is_finite(&self) -> bool {
        matches!(self.0, Form::Narrow(..) | Form::Wide(_))
    }

    pub fn is_nan(&self) -> bool {
        matches!(self.0, Form::NaN)
    }

    pub fn is_infinite(&self) -> bool {
        matches!(self.0, Form::Infinity | Form::NegativeInfinity)
    }

    #[inline]
    pub fn is_negative(&self) -> bool {
        match &self.0 {
            Form::Narrow(unscaled, _) => *unscaled < 0,
            Form::Wide(text) => text.starts_with('-'),
            other => matches!(other, Form::NegativeInfinity),
        }
    }

    #[inline]
    pub fn is_zero(&self) -> bool {
        match &self.0 {
            Form::Narrow(unscaled, _) => *unscaled == 0,
            Form::Wide(text) => text.bytes().all(|b| matches!(b, b'0' | b'.')),
            _ => false,
        }
    }

    /// Returns the decimal digits of the value. NaN and the infinities give zero.
    pub(crate) fn digits(&self) -> Digits {
        match &self.0 {
            Form::Narrow(unscaled, scale) => {
                Digits::of_integer(&unscaled.to_string(), (*scale).into())
            }
            Form::Wide(text) => {
                let digits = text.bytes().filter(u8::is_ascii_digit);
                Digits::new(self.is_negative(), digits, self.scale().into())
            }
            _ => Digits::of_integer("0", 0),
        }
    }

    /// Converts the value to `numeric(precision, scale)`, rounding half away from zero. Fails with 22003 if it is too
    /// large.
    #[inline]
    pub fn rescale(&self, precision: u16, scale: i16) -> Result<Numeric> {
        let rounded = self.round(scale.into())?;
        let whole = i32::from(precision) - i32::from(scale);
        let fits = match rounded.0 {
            Form::Narrow(unscaled, own) if i16::from(own) == scale => {
                let bound = POW10.get(usize::from(precision));
                bound.is_none_or(|bound| unscaled.abs() < *bound)
            }
            Form::NaN => true,
            Form::Infinity | Form::NegativeInfinity => false,
            _ => rounded.is_zero() || rounded.weight() < whole,
        };
        if fits {
            Ok(rounded)
        } else {
            Err(field_overflow(precision, scale, self.is_infinite()))
        }
    }

    /// Converts the value to an element of an Arrow `Decimal128(precision, scale)` array. Fails with 22003 if it is too
    /// large.
    #[inline]
    pub fn to_decimal128(&self, precision: u8, scale: u8) -> Result<i128> {
        if let Some(digits) = (self.to_narrow()).and_then(|own| own.to_decimal128(precision, scale))
        {
            return Ok(digits);
        }
        let sized = self.rescale(precision.into(), scale.into())?;
        Ok(sized.narrow().map_or(DECIMAL_NAN, |(unscaled, _)| unscaled))
    }

    /// Returns the power of ten of the first non-zero digit: 2 for 123.4, and -2 for 0.05. Returns 0 for zero, NaN and the
    /// infinities.
    pub fn weight(&self) -> i32 {
        match self.0 {
            Form::Narrow(0, _) => 0,
            Form::Narrow(unscaled, scale) => {
                unscaled.unsigned_abs().ilog10() as i32 - i32::from(scale)
            }
            _ => self.digits().weight() as i32,
        }
    }

    /// Approximates the base-10 logarithm of the absolute value. The value must be finite and not zero.
    pub fn approximate_log10(&self) -> f64 {
        let all = self.digits();
        let leading = all.digits.iter().take(17).rev();
        let mantissa = leading.fold(0.0, |n, digit| n / 10.0 + f64::from(digit - b'0'));
        mantissa.log10() + all.weight() as f64
    }

    /// Rounds to the nearest integer, half away from zero. The result saturates at the bounds of `i128`.
    pub fn round_to_integer(&self) -> i128 {
        match self.round(0).ok().and_then(|whole| whole.narrow()) {
            Some((whole, _)) => whole,
            None if self.is_negative() => i128::MIN,
            None => i128::MAX,
        }
    }

    /// Converts to the nearest double. Overflow gives an infinity, and underflow gives zero.
    pub fn to_f64(&self) -> f64 {
        let exact = self.to_narrow().and_then(Narrow::to_f64);
        exact.unwrap_or_else(|| (self.to_string().parse()).expect("our own spelling is a number"))
    }

    /// Returns the value with the smallest possible scale, without trailing zeros after the point.
    #[must_use]
    pub fn normalized(&self) -> Numeric {
        match self.0 {
            Form::Narrow(mut unscaled, mut scale) => {
                while scale > 0 && unscaled % 10 == 0 {
                    unscaled /= 10;
                    scale -= 1;
                }
                Numeric(Form::Narrow(unscaled, scale))
            }
            Form::Wide(_) => (self.digits().trimmed().finish()).expect("it has no more digits"),
            _ => self.clone(),
        }
    }

    #[inline(never)]
    fn order_of_any(&self, other: &Numeric) -> Ordering {
        if self.is_finite() && other.is_finite() {
            self.digits().order(&other.digits())
        } else {
            self.rank().cmp(&other.rank())
        }
    }

    /// The order of the kinds of values.
    fn rank(&self) -> u8 {
        match self.0 {
            Form::NegativeInfinity => 0,
            Form::Narrow(..) | Form::Wide(_) => 1,
            Form::Infinity => 2,
            Form::NaN => 3,
        }
    }
}

#[cold]
fn field_overflow(precision: u16, scale: i16, is_infinite: bool) -> Failure {
    let rule = match i32::from(precision) - i32::from(scale) {
        _ if is_infinite => "cannot hold an infinite value".to_owned(),
        0 => "must round to an absolute value less than 1".to_owned(),
        whole => format!("must round to an absolute value less than 10^{whole}"),
    };
    Failure::new(SqlState::NumericOutOfRange, "numeric field overflow").with_detail(format!(
        "A field with precision {precision}, scale {scale} {rule}."
    ))
}

fn parse_exponent(text: &str) -> Option<i64> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    // Beyond what an i32 holds, only the sign matters.
    let size = i64::from(digits.parse().unwrap_or(i32::MAX));
    Some(if text.starts_with('-') { -size } else { size })
}

impl Default for Numeric {
    fn default() -> Numeric {
        Numeric::ZERO
    }
}

impl fmt::Display for Numeric {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Form::Narrow(unscaled, 0) => write!(f, "{unscaled}"),
            Form::Narrow(unscaled, scale) => {
                let sign = if *unscaled < 0 { "-" } else { "" };
                let (size, width) = (unscaled.unsigned_abs(), usize::from(*scale));
                let unit = POW10[width] as u128;
                write!(f, "{sign}{}.{:0width$}", size / unit, size % unit)
            }
            Form::Wide(text) => f.write_str(text),
            Form::NegativeInfinity => f.write_str("-Infinity"),
            Form::Infinity => f.write_str("Infinity"),
            Form::NaN => f.write_str("NaN"),
        }
    }
}

impl PartialEq for Numeric {
    #[inline]
    fn eq(&self, other: &Numeric) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Numeric {}

impl PartialOrd for Numeric {
    #[inline]
    fn partial_cmp(&self, other: &Numeric) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Numeric {
    #[inline]
    fn cmp(&self, other: &Numeric) -> Ordering {
        match self.aligned(other) {
            Some((a, b, _)) => a.cmp(&b),
            None => self.order_of_any(other),
        }
    }
}

impl Hash for Numeric {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.normalized().to_bytes().hash(state);
    }
}

#[cfg(test)]
mod tests {
    use num_bigint::BigInt;
    use proptest::prelude::*;

    use super::*;

    fn n(text: &str) -> Numeric {
        Numeric::parse(text).unwrap()
    }

    #[test]
    fn text_keeps_the_display_scale() {
        for (input, output) in [
            ("1.00", "1.00"),
            (" -0.5\n", "-0.5"),
            ("+.5", "0.5"),
            ("5.", "5"),
            ("1e3", "1000"),
            ("1.5e-3", "0.0015"),
            ("0e99", "0"),
            ("-0.00", "0.00"),
            ("00012", "12"),
            ("nan", "NaN"),
            ("-inf", "-Infinity"),
        ] {
            assert_eq!(n(input).to_string(), output, "{input}");
        }
        assert_eq!(n("1e-39").to_string(), format!("0.{}1", "0".repeat(38)));
    }

    #[test]
    fn bad_text_is_told_from_big_numbers() {
        let code = |text| Numeric::parse(text).unwrap_err().code().code();
        for bad in ["", "x", "1x", "--1", "1e", ".", "1.2.3", "1 2", "-nan"] {
            assert_eq!(code(bad), "22P02", "{bad}");
        }
        for big in ["1e131072", "1e-16384", "1e999999999999"] {
            assert_eq!(code(big), "22003", "{big}");
        }
    }

    #[test]
    fn rescale_rounds_half_away_from_zero() {
        for (input, scale, output) in [
            ("0.125", 2, "0.13"),
            ("-0.125", 2, "-0.13"),
            ("7", 3, "7.000"),
            ("1500", -3, "2000"),
            ("NaN", 2, "NaN"),
        ] {
            assert_eq!(n(input).rescale(10, scale).unwrap().to_string(), output);
        }
        assert!(n("99.995").rescale(4, 2).is_err());
        assert!(n("inf").rescale(4, 2).is_err());
    }

    #[test]
    fn floats_go_both_ways() {
        for value in [0.1, -1.5e20, 1e-300, 1e300, f64::INFINITY] {
            assert_eq!(Numeric::from_f64(value).unwrap().to_f64(), value);
        }
        assert_eq!(Numeric::from_f32(0.1).unwrap().to_string(), "0.1");
    }

    fn any_finite() -> impl Strategy<Value = Numeric> {
        "-?[019]{1,45}e-?[0-9]{1,2}".prop_map(|text| n(&text))
    }

    fn at_scale(value: &Numeric, scale: i32) -> BigInt {
        value.round(scale).unwrap().to_big()
    }

    proptest! {
        #[test]
        fn sums_and_order_are_those_of_integers(a in any_finite(), b in any_finite()) {
            let scale = a.scale().max(b.scale());
            let (x, y) = (at_scale(&a, scale), at_scale(&b, scale));
            prop_assert_eq!(a.cmp(&b), x.cmp(&y));
            let key = |value: &Numeric| crate::key::of(&value.clone().into()).unwrap();
            prop_assert_eq!(key(&a).cmp(&key(&b)), x.cmp(&y));
            prop_assert_eq!(a.checked_add(&b).unwrap().to_big(), x + y);
        }

        #[test]
        fn encodings_give_the_value_back(a in any_finite()) {
            prop_assert_eq!(Numeric::from_bytes(&a.to_bytes()).unwrap().to_string(), a.to_string());
            prop_assert_eq!(Numeric::receive(&a.send()).unwrap().to_string(), a.to_string());
        }
    }
}
