//! The rules for daylight saving of a time zone in POSIX form, such as `M3.5.0,M10.5.0/3`.

use super::calendar::{civil_from_days, days_from_civil, days_in_month};

const DAY_SECONDS: i64 = 86_400;
/// The rules of a zone that names none: those of the United States since 2007.
const DEFAULT: &str = ",M3.2.0,M11.1.0";

/// The rules of a POSIX time zone for when daylight saving time begins and ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Rules([Change; 2]);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Change {
    day: Day,
    /// Local time before the change.
    seconds: i32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Day {
    /// `Mm.w.d`: month, week from 1 to 5 (the last), weekday from Sunday.
    InMonth(u8, u8, u8),
    /// `Jn`: from 1, without 29 February.
    Julian(u16),
    /// `n`: from 0.
    InYear(u16),
}

impl Day {
    fn parse(text: &str) -> Option<Day> {
        if let Some(number) = text.strip_prefix('J') {
            return number
                .parse()
                .ok()
                .filter(|n| (1..=365).contains(n))
                .map(Day::Julian);
        }
        let Some(parts) = text.strip_prefix('M') else {
            return text.parse().ok().filter(|n| *n <= 365).map(Day::InYear);
        };
        let parts: Option<Vec<u8>> = parts.splitn(3, '.').map(|n| n.parse().ok()).collect();
        match parts?[..] {
            [month @ 1..=12, week @ 1..=5, day @ 0..=6] => Some(Day::InMonth(month, week, day)),
            _ => None,
        }
    }

    /// Days since 1970.
    fn in_year(self, year: i64) -> i64 {
        match self {
            Day::InYear(day) => days_from_civil(year, 1, 1) + i64::from(day),
            Day::Julian(day @ ..60) => days_from_civil(year, 1, 1) + i64::from(day) - 1,
            Day::Julian(day) => days_from_civil(year, 3, 1) + i64::from(day) - 60,
            Day::InMonth(month, week, weekday) => {
                let first = days_from_civil(year, month.into(), 1);
                let day = (i64::from(weekday) - first - 4).rem_euclid(7) + 7 * i64::from(week - 1);
                let is_beyond = day >= days_in_month(year, month.into()).into();
                first + day - 7 * i64::from(is_beyond)
            }
        }
    }
}

impl Rules {
    /// Parses the daylight saving rules of a POSIX time zone. `text` is the part after the offsets, starting at the comma.
    pub(super) fn parse(text: &str) -> Option<Rules> {
        let change = |text: &str| {
            let (day, time) = text.split_once('/').unwrap_or((text, "2"));
            let (day, seconds) = (Day::parse(day)?, super::zone::signed_seconds(time)?);
            Some(Change { day, seconds })
        };
        let text = if text.is_empty() { DEFAULT } else { text };
        let (start, end) = text.strip_prefix(',')?.split_once(',')?;
        Some(Rules([change(start)?, change(end)?]))
    }

    /// Whether daylight saving time is in effect at a moment. `offsets` are those of standard and of daylight time, in
    /// seconds east of UTC.
    pub(super) fn is_daylight(self, unix_seconds: i64, offsets: [i32; 2]) -> bool {
        // Beyond all timestamps, and far from an overflow.
        let unix_seconds = unix_seconds.clamp(-(1 << 50), 1 << 50);
        let year =
            civil_from_days((unix_seconds + i64::from(offsets[0])).div_euclid(DAY_SECONDS)).0;
        let [start, end] = [0, 1].map(|at| {
            let Change { day, seconds } = self.0[at];
            day.in_year(year) * DAY_SECONDS + i64::from(seconds - offsets[at])
        });
        if start <= end {
            (start..end).contains(&unix_seconds)
        } else {
            !(end..start).contains(&unix_seconds)
        }
    }
}
