//! When a schedule is due. All times are seconds since 1970.
//!
//! `croner` parses a cron expression and matches it against local times. Changes of the zone's offset follow Debian's
//! cron. An expression whose minute and hour do not begin with `*` names fixed times: one that the clocks skip is due at
//! the end of the gap, and one that they show twice is due only the first time. Other expressions follow the clocks.

use chrono::DateTime;
use croner::parser::{CronParser, Seconds, Year};
use nodedb_types::datetime::{TimeZone, parse_interval};
use nodedb_types::{Failure, Result, SqlState};

const DAY: i64 = 86_400;
/// Far longer than any useful expression.
const EXPRESSION_BYTES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Debug)]
pub enum Timing {
    Cron(Box<Cron>),
    /// A fixed interval in seconds. The schedule is due whenever the Unix time is a multiple of it.
    Every(i64),
}

#[derive(Clone, Debug)]
pub struct Cron {
    pub expression: String,
    pub zone: TimeZone,
    pattern: croner::Cron,
    has_fixed_times: bool,
}

impl PartialEq for Cron {
    fn eq(&self, other: &Cron) -> bool {
        (&self.expression, &self.zone) == (&other.expression, &other.zone)
    }
}

fn invalid(message: String) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

impl Timing {
    /// Parses a cron expression with five fields, or six if the first gives the seconds. Fails with 22023 if the expression
    /// or the time zone is invalid.
    pub fn cron(expression: &str, zone: &str) -> Result<Timing> {
        let zone = TimeZone::named(zone)
            .ok_or_else(|| invalid(format!("time zone \"{zone}\" not recognized")))?;
        if expression.len() > EXPRESSION_BYTES_MAX || !expression.is_ascii() {
            return Err(invalid("invalid cron expression".to_owned()));
        }
        let fields: Vec<&str> = expression.split_whitespace().rev().collect();
        let has_star = |from_end: usize| {
            fields
                .get(from_end)
                .is_some_and(|field| field.starts_with('*'))
        };
        let parser = CronParser::builder()
            .seconds(Seconds::Optional)
            .year(Year::Disallowed)
            .sloppy_ranges(true)
            // If neither the day of the month nor that of the week begins with `*`, one of them is enough.
            .dom_and_dow(has_star(0) || has_star(2));
        let pattern = parser.build().parse(expression).map_err(|error| {
            invalid(format!("invalid cron expression \"{expression}\""))
                .with_detail(error.to_string())
                .with_hint(
                    "The fields are minute, hour, day of the month, month and day of the week.",
                )
        })?;
        let has_fixed_times = match fields[..] {
            [nickname] => !nickname.eq_ignore_ascii_case("@hourly"),
            _ => fields.len() == 5 && !has_star(3) && !has_star(4),
        };
        Ok(Timing::Cron(Box::new(Cron {
            expression: expression.to_owned(),
            zone,
            pattern,
            has_fixed_times,
        })))
    }

    /// Parses the interval of a periodic schedule. Fails with 22023 unless it is a positive number of whole seconds. A day
    /// is 24 hours.
    pub fn every(interval: &str) -> Result<Timing> {
        let parsed = parse_interval(interval)?;
        let (seconds, fraction) = (parsed.span() / 1_000_000, parsed.span() % 1_000_000);
        if parsed.months == 0 && fraction == 0 && (1..=i128::from(366 * DAY)).contains(&seconds) {
            Ok(Timing::Every(seconds as i64))
        } else {
            Err(
                invalid(format!("invalid interval for a schedule: \"{interval}\"")).with_hint(
                    "Use whole seconds, from 1 second to 366 days. For months, use CRON.",
                ),
            )
        }
    }

    /// Returns the first time later than `after` at which the schedule is due. Times are in seconds since 1970.
    pub fn next(&self, after: i64) -> Option<i64> {
        match self {
            Timing::Cron(cron) => cron.next(after),
            Timing::Every(seconds) => Some((after.div_euclid(*seconds) + 1) * seconds),
        }
    }

    /// Returns the most recent time, up to and including `now`, at which the schedule was due. The search starts at
    /// `first`, which must itself be a due time at or before `now`.
    pub fn latest(&self, first: i64, now: i64) -> i64 {
        let (mut due, mut none_after) = (first, now);
        while due < none_after {
            let middle = due + (none_after - due) / 2;
            match self.next(middle).filter(|later| *later <= now) {
                Some(later) => due = later,
                None => none_after = middle,
            }
        }
        due
    }
}

impl Cron {
    fn next(&self, after: i64) -> Option<i64> {
        let (mut from, mut offset) = (after + 1, self.offset(after));
        loop {
            let start = DateTime::from_timestamp(from + offset, 0)?.naive_utc();
            let local = self
                .pattern
                .find_next_occurrence(&start, true)
                .ok()?
                .and_utc()
                .timestamp();
            let due = local - offset;
            if let Some(change) = self.first_change(from, due, offset) {
                (from, offset) = (change, self.offset(change));
                if self.has_fixed_times && local < change + offset {
                    return Some(change);
                }
            } else if self.has_fixed_times && self.is_repeated(due) {
                from = due + 1;
            } else {
                return Some(due);
            }
        }
    }

    fn offset(&self, at: i64) -> i64 {
        self.zone.offset_at(at).into()
    }

    /// The first second of `from..=to` with another offset. No zone changes twice in a day.
    fn first_change(&self, from: i64, to: i64, offset: i64) -> Option<i64> {
        let mut days = (from..to).step_by(DAY as usize).chain([to]);
        let mut changed = days.find(|at| self.offset(*at) != offset)?;
        let mut same = (changed - DAY).max(from - 1);
        while same + 1 < changed {
            let middle = same.midpoint(changed);
            if self.offset(middle) == offset {
                same = middle;
            } else {
                changed = middle;
            }
        }
        Some(changed)
    }

    /// Whether the clocks have shown the same time before.
    fn is_repeated(&self, at: i64) -> bool {
        let (earlier, now) = (self.offset(at - DAY), self.offset(at));
        earlier > now && self.offset(at - (earlier - now)) == earlier
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 01:00 UTC on the last Sundays of March and October 2024, when Berlin's clocks changed.
    const SPRING: i64 = 1_711_846_800;
    const AUTUMN: i64 = 1_729_990_800;

    fn minutes_from(change: i64, expression: &str) -> Vec<i64> {
        let timing = Timing::cron(expression, "Europe/Berlin").expect("valid");
        let all = std::iter::successors(timing.next(change - 3601), |due| timing.next(*due));
        let near = all.take_while(|due| *due < change + 3600);
        near.map(|due| (due - change) / 60).collect()
    }

    #[test]
    fn fixed_times_are_due_once_when_the_clocks_change() {
        assert_eq!(minutes_from(SPRING, "15,30 2 * * *"), [0]);
        assert_eq!(minutes_from(AUTUMN, "15,30 2 * * *"), [-45, -30]);
        assert!(minutes_from(SPRING, "*/30 2 * * *").is_empty());
        assert_eq!(minutes_from(AUTUMN, "*/30 2 * * *"), [-60, -30, 0, 30]);
    }

    #[test]
    fn the_latest_due_time_is_found() {
        assert_eq!(Timing::Every(7).latest(7, 1_000_000), 999_999);
        assert_eq!(Timing::Every(7).latest(7, 13), 7);
    }
}
