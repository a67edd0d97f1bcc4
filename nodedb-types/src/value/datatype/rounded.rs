//! Date and time types with a precision, such as `timestamp(3)`.
//!
//! A precision rounds a value when it is assigned or cast. After that the value is one of the type
//! without a precision, in every codec and every operator.
//!
//! The precision of an interval also has its fields, if the type names any. The low 3 bits are then the digits, or 7 if there
//! are none. The others are a position in [`IntervalFields::ALL`], plus 1.

use super::table::{time, timetz};
use super::{DataType, IntervalFields};
use crate::datetime::{self, Interval};
use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;
use crate::value::Value;

/// The maximum precision of a time type, in fractional digits of a second.
pub const PRECISION_MAX: u8 = 6;

/// The bits of a precision that are its digits. All are set if an interval has only fields.
const DIGITS: u8 = 7;

/// The interval fields in a precision.
fn fields_in(precision: u8) -> Option<IntervalFields> {
    IntervalFields::ALL
        .get(usize::from(precision >> 3).checked_sub(1)?)
        .copied()
}

/// The digits in a precision, if it has any.
fn digits_in(precision: u8) -> Option<u8> {
    Some(precision & DIGITS).filter(|digits| *digits != DIGITS)
}

/// 2000-01-01. Halves of timestamps are rounded away from it, as in PostgreSQL.
const YEAR_2000_US: i64 = 10_957 * datetime::DAY_US;

/// The date and time types that can declare a precision.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Temporal {
    Time,
    TimeTz,
    Timestamp,
    TimestampTz,
    Interval,
}

impl Temporal {
    const ALL: [Temporal; 5] = [
        Temporal::Time,
        Temporal::TimeTz,
        Temporal::Timestamp,
        Temporal::TimestampTz,
        Temporal::Interval,
    ];

    #[inline]
    pub const fn data_type(self) -> DataType {
        match self {
            Temporal::Time => time::TIME,
            Temporal::TimeTz => timetz::TIMETZ,
            Temporal::Timestamp => DataType::Timestamp,
            Temporal::TimestampTz => DataType::TimestampTz,
            Temporal::Interval => DataType::Interval,
        }
    }

    /// Returns the type's name with the precision after its first word, such as `time(3) with time zone`.
    pub(super) fn name(self, digits: u8) -> String {
        let name = self.data_type().plain_name();
        if let Some(fields) = fields_in(digits) {
            let digits = digits_in(digits).map(|digits| format!("({digits})"));
            return format!("{name} {}{}", fields.name(), digits.unwrap_or_default());
        }
        let (first, rest) = name.split_at(name.find(' ').unwrap_or(name.len()));
        format!("{first}({digits}){rest}")
    }

    /// Returns the `atttypmod` for this precision. For an interval it also contains the field mask.
    pub(super) fn modifier(self, digits: u8) -> i32 {
        match self {
            Temporal::Interval => {
                fields_in(digits).map_or(0x7FFF, IntervalFields::mask) << 16
                    | digits_in(digits).map_or(0xFFFF, i32::from)
            }
            _ => i32::from(digits),
        }
    }
}

impl DataType {
    /// Returns this time type with a precision of `digits` fractional digits of a second, such as `timestamp(3)`.
    /// `None` if the type takes no such precision, or if `digits` is above 6.
    pub fn with_precision(self, digits: u8) -> Option<DataType> {
        let mut all = Temporal::ALL.into_iter();
        let of = all.find(|of| of.data_type() == self.unrounded())?;
        let has_fields = of == Temporal::Interval && fields_in(digits).is_some();
        (digits <= PRECISION_MAX || has_fields).then_some(DataType::Rounded(of, digits))
    }

    /// Returns the interval type with these fields, and optionally with at most 6 fractional digits. `None` if the fields
    /// are no valid range.
    pub fn interval_of(fields: IntervalFields, digits: Option<u8>) -> Option<DataType> {
        let place = IntervalFields::ALL.iter().position(|own| *own == fields)? as u8 + 1;
        let digits = digits.map_or(DIGITS, |digits| digits.min(PRECISION_MAX));
        Some(DataType::Rounded(Temporal::Interval, place << 3 | digits))
    }

    /// Returns the interval type with this type modifier, if the modifier names fields.
    pub fn interval_with_modifier(modifier: i32) -> Option<DataType> {
        let fields = IntervalFields::ALL
            .into_iter()
            .find(|own| own.mask() == modifier >> 16)?;
        DataType::interval_of(fields, u8::try_from(modifier & 0xFFFF).ok())
    }

    /// The fields of a type such as `interval hour to minute`. `None` for other types.
    pub fn interval_fields(self) -> Option<IntervalFields> {
        match self {
            DataType::Rounded(Temporal::Interval, precision) => fields_in(precision),
            _ => None,
        }
    }

    /// The fractional digits of a second that a type such as `timestamp(3)` declares.
    pub fn fractional_digits(self) -> Option<u8> {
        match self {
            DataType::Rounded(_, precision) => digits_in(precision),
            _ => None,
        }
    }

    /// Returns the type that values have when they are declared with this type. A time type loses its precision, so
    /// `timestamp(3)` becomes `timestamp`. A [`DataType::WideNumeric`] becomes plain `numeric`. Other types are
    /// unchanged.
    #[inline]
    pub const fn unrounded(self) -> DataType {
        match self {
            DataType::Rounded(of, _) => of.data_type(),
            DataType::WideNumeric(..) => DataType::Numeric(None),
            other => other,
        }
    }
}

impl Value {
    /// Rounds a time, timestamp or interval to the precision of a [`DataType::Rounded`].
    pub(crate) fn rounded(self, precision: u8) -> Result<Value> {
        let digits = digits_in(precision).unwrap_or(PRECISION_MAX);
        let of_timestamp = |micros: i64| {
            if datetime::is_finite(micros) {
                nearest(micros - YEAR_2000_US, digits)
                    .and_then(|micros| micros.checked_add(YEAR_2000_US))
                    .ok_or_else(|| overflow("timestamp"))
                    .and_then(datetime::check_timestamp)
            } else {
                Ok(micros)
            }
        };
        let of_time = |micros: i64| nearest(micros, digits).ok_or_else(|| overflow("interval"));
        Ok(match self {
            Value::Timestamp(micros) => Value::Timestamp(of_timestamp(micros)?),
            Value::TimestampTz(micros) => Value::TimestampTz(of_timestamp(micros)?),
            Value::Interval(interval) => {
                let interval = fields_in(precision).map_or(interval, |own| own.truncated(interval));
                Value::Interval(Interval {
                    micros: of_time(interval.micros)?,
                    ..interval
                })
            }
            Value::Logical(ref value) if value.data_type() == time::TIME => {
                time::from_micros(of_time(time::micros(&self)?)?)?
            }
            Value::Logical(_) => {
                let (micros, offset) = timetz::parts(&self)?;
                timetz::from_parts(of_time(micros)?, offset)?
            }
            other => other,
        })
    }
}

/// Rounds halves away from zero.
fn nearest(micros: i64, digits: u8) -> Option<i64> {
    let step = 10i64.pow(PRECISION_MAX.saturating_sub(digits).into());
    Some(micros.checked_add(micros.signum() * (step / 2))? / step * step)
}

fn overflow(what: &str) -> Failure {
    Failure::new(SqlState::DatetimeOverflow, format!("{what} out of range"))
}
