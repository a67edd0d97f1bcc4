//! Infers the type of a text file's column from its values.
//!
//! A value is a number, a Boolean or a time only if that type loses nothing of its text. So these stay text: `007`,
//! `+49`, `12E3`, `01/02/2024`, numbers with too many digits, and times with nanoseconds or a zone name.

use nodedb_types::{DataType, text};

/// The types that a column can get beside `text` and `jsonb`; the first one that fits counts.
const TRIED: [DataType; 6] = [
    DataType::Int8,
    DataType::Float8,
    DataType::Bool,
    DataType::Date,
    DataType::Timestamp,
    DataType::TimestampTz,
];

/// Up to here a double holds every integer.
const EXACT_INTEGER_MAX: u64 = 1 << 53;
/// Significant digits that every double in its normal range keeps.
const EXACT_DIGITS_MAX: usize = 15;

/// Digits after the decimal point that an amount of money may have.
const AMOUNT_SCALE_MAX: usize = 4;

/// The syntactic form of a value in a text file: a CSV field, or a kind of JSON value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// The sampled value is a CSV field. CSV has no types, so the type must be guessed from the text alone.
    Field,
    /// A JSON string.
    String,
    Number,
    Bool,
    Nested,
}

impl Written {
    /// Determines whether the raw text of a non-null JSON value is a string, a number, a boolean, or nested (an array or
    /// object). Also returns the text, without the quotes if it is a string.
    pub fn of_json(value: &str) -> (Written, &str) {
        match value.as_bytes() {
            [b'"', .., b'"'] => (Written::String, &value[1..value.len() - 1]),
            b"true" | b"false" => (Written::Bool, value),
            [b'-' | b'0'..=b'9', ..] => (Written::Number, value),
            _ => (Written::Nested, value),
        }
    }

    /// Whether `data_type` is a possible column type for the value `text` when an import infers types. The value must have
    /// the type's syntax and convert without loss. Whether it lies in the type's range is not checked.
    pub fn suits(self, text: &str, data_type: &DataType) -> bool {
        use Written::{Bool, Field, Number, String};
        match (data_type, self) {
            (DataType::Text(_) | DataType::Jsonb, _) => true,
            (DataType::Int8, Field | Number) => is_integer(text) && text != "-0",
            (DataType::Float8, Field) => is_double(text) && !is_code(text),
            (DataType::Float8, Number) => is_double(text),
            (DataType::Bool, Field | Bool) => {
                text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false")
            }
            (DataType::Date, Field | String) => after_date(text) == Some(""),
            (DataType::Timestamp, Field | String) => {
                after_date(text) == Some("") || after_time(text) == Some("")
            }
            (DataType::TimestampTz, Field | String) => after_time(text).is_some_and(is_zone),
            _ => false,
        }
    }
}

/// The state of type inference for one column, based on the values seen so far.
#[derive(Default)]
pub(super) struct Guess {
    /// `None` before the first value. Values of several kinds count as nested.
    written: Option<Written>,
    /// For each type of [`TRIED`], whether some value is not of it.
    is_excluded: [bool; TRIED.len()],
    /// Whether some value is not written like an amount of money.
    has_other_than_amounts: bool,
}

impl Guess {
    pub(super) fn see(&mut self, written: Written, text: &str) {
        let is_alike = self.written.is_none_or(|known| known == written);
        self.written = Some(if is_alike { written } else { Written::Nested });
        self.has_other_than_amounts = self.has_other_than_amounts || !is_amount(text);
        for (data_type, is_excluded) in TRIED.iter().zip(&mut self.is_excluded) {
            *is_excluded = *is_excluded
                || !written.suits(text, data_type)
                || text::parse(text, data_type).is_err();
        }
    }

    /// The type for a column of a new table. Amounts are `numeric` there, so that their sums are exact.
    pub(super) fn stored_type(&self) -> DataType {
        match self.data_type() {
            DataType::Float8 if !self.has_other_than_amounts => DataType::Numeric(None),
            other => other,
        }
    }

    pub(super) fn data_type(&self) -> DataType {
        let first = self.is_excluded.iter().position(|is_it| !is_it);
        match (self.written, first) {
            (Some(Written::Nested), _) => DataType::Jsonb,
            (Some(_), Some(at)) => TRIED[at],
            _ => DataType::Text(None),
        }
    }
}

fn are_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Without a plus sign and without leading zeros.
fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    are_digits(digits) && (digits == "0" || !digits.starts_with('0'))
}

fn is_amount(text: &str) -> bool {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    is_integer(whole) && are_digits(fraction) && fraction.len() <= AMOUNT_SCALE_MAX
}

/// Whether the nearest double is shown with the same digits.
fn is_double(text: &str) -> bool {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    if is_integer(text) {
        return unsigned.parse().is_ok_and(|n: u64| n <= EXACT_INTEGER_MAX);
    }
    let mantissa = unsigned.split(['e', 'E']).next().unwrap_or(unsigned);
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let has_form = (whole.is_empty() || is_integer(whole)) && are_digits(fraction);
    let (true, Ok(number)) = (has_form, unsigned.parse::<f64>()) else {
        return false;
    };
    if mantissa.len() <= EXACT_DIGITS_MAX && number.is_normal() {
        return true;
    }
    let digits = |mantissa: &str| mantissa.replace('.', "").trim_matches('0').to_owned();
    let shortest = format!("{number:e}");
    shortest.split('e').next().map(digits) == Some(digits(mantissa))
}

/// Programs write an exponent with a sign, or behind a decimal point. `12E3` is more likely the name of a part.
fn is_code(text: &str) -> bool {
    let parts = text.split_once(['e', 'E']);
    parts.is_some_and(|(mantissa, exponent)| !mantissa.contains('.') && are_digits(exponent))
}

/// The text behind a number of so many digits that is below a bound.
fn after_number(text: &str, digits: usize, bound: u32) -> Option<&str> {
    let (number, rest) = text.split_at_checked(digits)?;
    (are_digits(number) && number.parse().is_ok_and(|n: u32| n < bound)).then_some(rest)
}

/// The text behind a date whose year comes first.
pub(super) fn after_date(text: &str) -> Option<&str> {
    let month = after_number(text, 4, 10_000)?.strip_prefix(['-', '/'])?;
    let day = after_number(month, 2, 13)?.strip_prefix(['-', '/'])?;
    after_number(day, 2, 32)
}

/// The text behind a date and a time of day that ends at microseconds.
fn after_time(text: &str) -> Option<&str> {
    let hours = after_date(text)?.strip_prefix([' ', 'T'])?;
    let rest = after_number(after_number(hours, 2, 24)?.strip_prefix(':')?, 2, 60)?;
    let Some(seconds) = rest.strip_prefix(':') else {
        return Some(rest);
    };
    let rest = after_number(seconds, 2, 60)?;
    let Some(fraction) = rest.strip_prefix('.') else {
        return Some(rest);
    };
    let rest = fraction.trim_start_matches(|c: char| c.is_ascii_digit());
    let digits = fraction[..fraction.len() - rest.len()].trim_end_matches('0');
    (digits.len() <= 6).then_some(rest)
}

/// Whether it says a distance from UTC.
fn is_zone(text: &str) -> bool {
    let text = text.trim_start();
    let offset = text.strip_prefix(['+', '-']);
    ["Z", "z", "UTC"].contains(&text) || offset.is_some_and(|o| o.split(':').all(are_digits))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inferred(fields: &str) -> DataType {
        let mut guess = Guess::default();
        for field in fields.split('|') {
            guess.see(Written::Field, field);
        }
        guess.data_type()
    }

    #[test]
    fn values_that_keep_their_digits_have_types() {
        for (fields, expected) in [
            ("0|-2|9223372036854775807", DataType::Int8),
            (
                "1|0.50|-.5|1e-05|1.5E10|0.30000000000000004",
                DataType::Float8,
            ),
            ("true|FALSE", DataType::Bool),
            ("2024-01-31|2024/02/01", DataType::Date),
            (
                "2024-01-31|2024-01-31T10:00:00.123456000",
                DataType::Timestamp,
            ),
            (
                "2024-01-31T10:00Z|2024-01-31 10:00:00+02:30",
                DataType::TimestampTz,
            ),
        ] {
            assert_eq!(inferred(fields), expected, "{fields}");
        }
    }

    #[test]
    fn values_that_would_change_are_text() {
        for fields in [
            "007",
            "01020304",
            "00.5",
            "+49",
            "+1.5",
            "9223372036854775808",
            "9007199254740993|0.5",
            "0.12345678901234567890",
            "1e-400",
            "12E3",
            "5.",
            "t",
            "01/02/2024",
            "2024-02-30",
            "2024-01-31 10:00:00.123456789",
            "2024-01-31 10:00:00 EST",
            "2024-01-31 10:00|2024-01-31 10:00Z",
        ] {
            assert_eq!(inferred(fields), DataType::Text(None), "{fields}");
        }
    }
}
