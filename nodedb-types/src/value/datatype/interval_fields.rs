//! The fields of an interval type, as in `interval hour to minute`.
//!
//! The last field is the unit of a bare number in the input, and smaller units are dropped from a value.

use crate::datetime::Interval;

/// A field of an interval. The order is from the largest unit to the smallest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum IntervalField {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
}

use IntervalField::{Day, Hour, Minute, Month, Second, Year};

impl IntervalField {
    /// Each field with its name and its bit in PostgreSQL's type modifier.
    const ALL: [(IntervalField, &str, u8); 6] = [
        (Year, "year", 2),
        (Month, "month", 1),
        (Day, "day", 3),
        (Hour, "hour", 10),
        (Minute, "minute", 11),
        (Second, "second", 12),
    ];

    pub fn name(self) -> &'static str {
        IntervalField::ALL[self as usize].1
    }
}

/// The first and the last field of an interval type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IntervalFields(pub IntervalField, pub IntervalField);

impl IntervalFields {
    /// The valid ranges. Stored types have a position in this list, so add none in between.
    #[rustfmt::skip]
    pub(super) const ALL: [IntervalFields; 13] = [
        Self(Year, Year), Self(Month, Month), Self(Day, Day), Self(Hour, Hour), Self(Minute, Minute), Self(Second, Second),
        Self(Year, Month), Self(Day, Hour), Self(Day, Minute), Self(Day, Second), Self(Hour, Minute), Self(Hour, Second),
        Self(Minute, Second),
    ];

    /// The fields as SQL writes them, such as `day to second`.
    pub fn name(self) -> String {
        if self.0 == self.1 {
            self.0.name().to_owned()
        } else {
            [self.0.name(), self.1.name()].join(" to ")
        }
    }

    /// The upper half of PostgreSQL's type modifier.
    pub(super) fn mask(self) -> i32 {
        let all = IntervalField::ALL.iter();
        all.filter(|own| (self.0..=self.1).contains(&own.0))
            .map(|own| 1_i32 << own.2)
            .sum()
    }

    /// Drops the units of an interval that are smaller than the last field.
    pub(super) fn truncated(self, of: Interval) -> Interval {
        let cut = |step: i64| of.micros / step * step;
        let (months, days, micros) = match self.1 {
            Year => (of.months / 12 * 12, 0, 0),
            Month => (of.months, 0, 0),
            Day => (of.months, of.days, 0),
            Hour => (of.months, of.days, cut(3_600_000_000)),
            Minute => (of.months, of.days, cut(60_000_000)),
            Second => (of.months, of.days, of.micros),
        };
        Interval {
            months,
            days,
            micros,
        }
    }

    /// Returns the input of an interval with its last bare number given the unit of the last field.
    pub fn spelled(self, text: &str) -> String {
        let (IntervalFields(first, last), trimmed) = (self, text.trim());
        let (before, end) = match trimmed.rsplit_once(char::is_whitespace) {
            Some((before, end)) => (format!("{before} "), end),
            None => (String::new(), trimmed),
        };
        // A day and an hour: a bare number stands for each.
        if is_number(end) {
            let before = match before.trim() {
                days if is_number(days) && last == Hour => format!("{days} days "),
                _ => before,
            };
            return format!("{before}{end} {}", last.name());
        }
        // 1:30 is hours and minutes, unless minutes and seconds are asked for.
        let is_short = end.matches(':').count() == 1 && !end.contains('.');
        if is_short && first == Minute && last == Second {
            let (sign, digits) = match end.strip_prefix('-') {
                Some(rest) => ("-", rest),
                None => ("", end.trim_start_matches('+')),
            };
            return format!("{before}{sign}00:{digits}");
        }
        trimmed.to_owned()
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.parse::<f64>().is_ok() && !text.contains(['n', 'N', 'i', 'I'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_numbers_are_of_the_last_field() {
        let of = |text, first, last| IntervalFields(first, last).spelled(text);
        assert_eq!(of("1", Year, Year), "1 year");
        assert_eq!(of("1 2", Day, Hour), "1 days 2 hour");
        assert_eq!(of("1:30", Minute, Second), "00:1:30");
        assert_eq!(of("1 2:03", Day, Minute), "1 2:03");
    }
}
