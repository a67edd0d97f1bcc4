//! Dates, times and intervals: text in and out as PostgreSQL 15 does. `style.rs` has the output styles other than
//! the default ones.
//!
//! A date counts days, a timestamp microseconds since 1970-01-01; an [`Interval`] keeps months,
//! days and microseconds apart, because a month has no fixed length. `input.rs` reads dates and
//! timestamps, `interval.rs` has intervals, `zone.rs` time zones, [`calendar`] the arithmetic of days.
//!
//! The least and the greatest integer stand for `-infinity` and `infinity`. So comparisons, keys and
//! zone maps need no special case, but arithmetic does.
//!
//! Where this differs from PostgreSQL:
//! * Words that ask the clock (`now`, `today`, …) are refused with 0A000: nothing in this crate reads a
//!   clock. The binder replaces such literals.
//! * The epoch is 1970, so timestamps end in the year 294247 instead of 294276.

mod abbreviation;
pub mod calendar;
mod daylight;
mod input;
mod interval;
mod style;
mod zone;

use std::fmt::Write;

pub use calendar::{DAY_US, civil_from_days, days_from_civil, days_in_month};
pub use input::{
    CYCLE_DAYS, TimeOfDay, ZONE_SECONDS_MAX, parse_date, parse_date_as, parse_far_timestamp,
    parse_time, parse_time_as, parse_timestamp, parse_timestamp_as, parse_timestamptz,
    parse_timestamptz_as, parse_timestamptz_in,
};
pub use interval::{Interval, format_interval, parse_interval, parse_interval_as};
pub use style::{DateFormat, DateOrder, DateStyle, IntervalStyle};
pub use zone::TimeZone;

use crate::failure::{Failure, Result};
use crate::sqlstate::SqlState;

/// The earliest supported date, 4714-11-24 BC (Julian day 0), in days since 1970-01-01.
pub const DATE_MIN: i32 = -2_440_588;
/// The latest supported date, 5874897-12-31, in days since 1970-01-01.
pub const DATE_MAX: i32 = 2_145_042_905;
/// The earliest supported timestamp: midnight at the start of [`DATE_MIN`].
pub const TIMESTAMP_MIN: i64 = DATE_MIN as i64 * DAY_US;
/// The latest supported finite timestamp, in microseconds since 1970-01-01.
pub const TIMESTAMP_MAX: i64 = i64::MAX - 1;

/// Whether a timestamp is neither `infinity` nor `-infinity`.
pub const fn is_finite(micros: i64) -> bool {
    !matches!(micros, i64::MIN | i64::MAX)
}

/// Whether a date is neither `infinity` nor `-infinity`.
pub const fn is_finite_date(days: i32) -> bool {
    !matches!(days, i32::MIN | i32::MAX)
}

fn write_infinity(is_negative: bool, out: &mut String) {
    out.push_str(if is_negative { "-infinity" } else { "infinity" });
}

fn invalid(kind: &str, text: &str) -> Failure {
    Failure::new(
        SqlState::DatetimeFormat,
        format!("invalid input syntax for type {kind}: \"{text}\""),
    )
}

fn field_overflow(text: &str) -> Failure {
    Failure::new(
        SqlState::DatetimeOverflow,
        format!("date/time field value out of range: \"{text}\""),
    )
}

/// Checks the range of a computed timestamp. Fails with 22008 if it is infinite or outside the years that PostgreSQL
/// supports.
#[inline]
pub fn check_timestamp(micros: i64) -> Result<i64> {
    if !(TIMESTAMP_MIN..=TIMESTAMP_MAX).contains(&micros) {
        return Err(Failure::new(
            SqlState::DatetimeOverflow,
            "timestamp out of range",
        ));
    }
    Ok(micros)
}

/// Returns midnight of a date as a timestamp. Fails with 22008 if the date is outside the range of timestamps.
#[inline]
pub fn timestamp_of_date(days: i32) -> Result<i64> {
    if !is_finite_date(days) {
        return Ok(if days < 0 { i64::MIN } else { i64::MAX });
    }
    i64::from(days)
        .checked_mul(DAY_US)
        .filter(|us| *us >= TIMESTAMP_MIN)
        .ok_or_else(|| {
            Failure::new(
                SqlState::DatetimeOverflow,
                "date out of range for timestamp",
            )
        })
}

/// Returns the date part of a timestamp. It converts microseconds since 1970 to days since 1970.
#[inline]
pub fn date_of_timestamp(micros: i64) -> i32 {
    if !is_finite(micros) {
        return if micros < 0 { i32::MIN } else { i32::MAX };
    }
    i32::try_from(micros.div_euclid(DAY_US)).expect("i64 microseconds are fewer than i32 days")
}

fn write_date(days: i64, out: &mut String) -> bool {
    let (year, month, day) = civil_from_days(days);
    let before_christ = year <= 0;
    let shown = if before_christ { 1 - year } else { year };
    write!(out, "{shown:04}-{month:02}-{day:02}").expect("a string takes all");
    before_christ
}

/// `HH:MM:SS[.ffffff]` without trailing zeros; `micros` is not negative.
fn write_time(micros: u64, out: &mut String) {
    let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
    let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
    write!(out, "{hours:02}:{minutes:02}:{:02}", seconds % 60).expect("a string takes all");
    if fraction != 0 {
        let digits = format!(".{fraction:06}");
        out.push_str(digits.trim_end_matches('0'));
    }
}

/// Appends a date as `YYYY-MM-DD`. Dates earlier than the year 1 get the suffix ` BC`.
pub fn format_date(days: i32, out: &mut String) {
    if !is_finite_date(days) {
        write_infinity(days < 0, out);
    } else if write_date(i64::from(days), out) {
        out.push_str(" BC");
    }
}

/// Appends a timestamp, given in microseconds since 1970, to `out` as `YYYY-MM-DD HH:MM:SS[.ffffff]`.
pub fn format_timestamp(micros: i64, out: &mut String) {
    write_timestamp(micros, "", out);
}

/// Appends the timestamp in UTC: `YYYY-MM-DD HH:MM:SS[.ffffff]+00`.
pub fn format_timestamptz(micros: i64, out: &mut String) {
    write_timestamp(micros, "+00", out);
}

/// Appends a timestamp as local time in `zone`, followed by the UTC offset: `YYYY-MM-DD HH:MM:SS[.ffffff]+HH[:MM[:SS]]`.
pub fn format_timestamptz_in(micros: i64, zone: &TimeZone, out: &mut String) {
    if !is_finite(micros) {
        return write_infinity(micros < 0, out);
    }
    let seconds = zone.offset_at(micros.div_euclid(1_000_000));
    let mut offset = String::new();
    format_offset(seconds, false, &mut offset);
    // Beyond the last microsecond of the type there is still a time to show.
    let local = i128::from(micros) + i128::from(seconds) * 1_000_000;
    let days = local.div_euclid(i128::from(DAY_US)) as i64;
    let time = local.rem_euclid(i128::from(DAY_US)) as u64;
    write_moment(days, time, &offset, out);
}

/// Appends a UTC offset as `+HH[:MM[:SS]]`. If `minutes` is true, the minutes are written even when they are zero.
pub fn format_offset(seconds: i32, minutes: bool, out: &mut String) {
    let sign = if seconds < 0 { '-' } else { '+' };
    let size = seconds.unsigned_abs();
    write!(out, "{sign}{:02}", size / 3600).expect("a string takes all");
    if minutes || !size.is_multiple_of(3600) {
        write!(out, ":{:02}", size / 60 % 60).expect("a string takes all");
    }
    if !size.is_multiple_of(60) {
        write!(out, ":{:02}", size % 60).expect("a string takes all");
    }
}

fn write_timestamp(micros: i64, zone: &str, out: &mut String) {
    if !is_finite(micros) {
        return write_infinity(micros < 0, out);
    }
    let (days, time) = (micros.div_euclid(DAY_US), micros.rem_euclid(DAY_US));
    write_moment(days, time as u64, zone, out);
}

/// `time`: microseconds of the day.
fn write_moment(days: i64, time: u64, zone: &str, out: &mut String) {
    let before_christ = write_date(days, out);
    out.push(' ');
    write_time(time, out);
    out.push_str(zone);
    if before_christ {
        out.push_str(" BC");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_are_the_calendars() {
        assert_eq!(days_from_civil(-4713, 11, 24), i64::from(DATE_MIN));
        assert_eq!(days_from_civil(5_874_897, 12, 31), i64::from(DATE_MAX));
    }

    #[test]
    fn output_has_no_needless_digits() {
        let show = |us| {
            let mut out = String::new();
            format_timestamptz(us, &mut out);
            out
        };
        assert_eq!(show(0), "1970-01-01 00:00:00+00");
        assert_eq!(show(-1), "1969-12-31 23:59:59.999999+00");
        assert_eq!(show(1_500_000), "1970-01-01 00:00:01.5+00");
        assert_eq!(
            show(days_from_civil(-43, 3, 15) * DAY_US),
            "0044-03-15 00:00:00+00 BC"
        );
        assert_eq!(show(TIMESTAMP_MAX), "294247-01-10 04:00:54.775806+00");
        assert_eq!(show(i64::MAX), "infinity");
    }
}
