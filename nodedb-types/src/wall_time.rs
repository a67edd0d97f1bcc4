//! Converts between commit timestamps and wall time (T1).
//!
//! A commit timestamp usually is the wall time. But the commit clock never goes back, so it is ahead after the wall clock
//! was set back, and after a failover. It then runs at a quarter of the speed until the wall clock has caught up. So one
//! pair of both clocks describes a whole [`Period`], and commits in it keep their distances.
//!
//! A period begins with each start or tenure, and with each step of the wall clock. The periods are in the order of their
//! timestamps. Their wall times may overlap, and there are gaps between them.
//!
//! A crash can come before a step ahead is stored. The period then seems to last until the far timestamps after the step.
//! So each period records how far it was checked, and [`WallTimes::joined`] finds such a step from that.

use std::fmt;

use crate::datetime::format_timestamptz;
use crate::failure::{Failure, Result};
use crate::id::CommitTs;
use crate::sqlstate::SqlState;

/// A commit clock that is ahead runs so many times slower than the wall clock.
const SLOWDOWN: u64 = 4;
/// A lead that is gone within so many microseconds is short. A failover leaves one of less than 3 seconds.
pub const SHORT_LEAD_US_MAX: i64 = 5_000_000;
/// If the wall clock jumps ahead by more than so many microseconds, retention counts that only after as many have passed.
const JUMP_US: i64 = 3_600_000_000;
/// [`Period::checked`] is renewed when the commit clock has passed it by so many microseconds. Each renewal is a write.
const CHECK_US: i64 = 300_000_000;
/// A period may have lasted so many microseconds beyond its stored check. That leaves a minute for storing the next one.
const UNCHECKED_US_MAX: i64 = CHECK_US + 60_000_000;

/// The relation of the commit clock to the wall clock within one period. The default is a clock that is never ahead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Pace(pub u64);

impl Pace {
    /// The timestamp that is due at a wall time.
    #[inline]
    pub fn timestamp(self, unix_us: i64) -> CommitTs {
        let wall = CommitTs::at_unix_us(unix_us).0;
        CommitTs(wall.max(self.0.saturating_add(wall / SLOWDOWN)))
    }

    /// The wall time at which a timestamp is due, in microseconds since 1970.
    pub fn unix_us(self, timestamp: CommitTs) -> i64 {
        let slowed = timestamp.0.saturating_sub(self.0).saturating_mul(SLOWDOWN);
        CommitTs(timestamp.0.min(slowed)).unix_us()
    }
}

/// What precedes a period.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Beginning {
    /// A time during which no server ran.
    Start,
    /// A step of the wall clock.
    Step,
    /// Periods that are no longer known. The wall times of their commits are lost.
    Forgotten,
}

impl Beginning {
    const ALL: [Beginning; 3] = [Beginning::Start, Beginning::Step, Beginning::Forgotten];

    fn name(self) -> &'static str {
        match self {
            Beginning::Start => "start",
            Beginning::Step => "step",
            Beginning::Forgotten => "forgotten",
        }
    }
}

/// A time during which one server ran, and its wall clock made no step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Period {
    /// The commit clock at the beginning.
    pub first: CommitTs,
    /// The wall clock at the beginning, in microseconds since 1970.
    pub start_us: i64,
    /// The last timestamp of the period before. Only commits of forgotten periods are between it and `first`.
    pub previous: CommitTs,
    pub beginning: Beginning,
    /// Up to this timestamp, the wall clock is known to have made no step. It is at least `first`.
    pub checked: CommitTs,
}

impl Period {
    pub fn pace(&self) -> Pace {
        let wall = CommitTs::at_unix_us(self.start_us).0;
        Pace(self.first.0.saturating_sub(wall / SLOWDOWN))
    }

    /// The wall time from which the commit clock is no longer ahead.
    pub fn caught_up_us(&self) -> i64 {
        CommitTs((self.pace().0 / (SLOWDOWN - 1)).saturating_mul(SLOWDOWN)).unix_us()
    }

    /// Whether the commit clock begins with more than a short lead. The wall clock has been wrong then.
    pub fn is_far_ahead(&self) -> bool {
        self.caught_up_us() > self.start_us.saturating_add(SHORT_LEAD_US_MAX)
    }

    /// The wall time of one of its timestamps.
    fn unix_us(&self, timestamp: CommitTs) -> i64 {
        self.pace().unix_us(timestamp).max(self.start_us)
    }

    /// Notes that the wall clock has made no step up to the timestamp `last`. Returns whether that has changed the period.
    pub fn check(&mut self, last: CommitTs) -> bool {
        let is_due = self.unix_us(last) - self.unix_us(self.checked) > CHECK_US;
        if is_due {
            self.checked = last;
        }
        is_due
    }

    /// Limits the wall time at which the period seems to end. More of it may be a step that was not stored.
    fn trusted_end_us(&self, end_us: i64) -> i64 {
        end_us.min(self.unix_us(self.checked).saturating_add(UNCHECKED_US_MAX))
    }

    /// The period after a step ahead that was not stored, if the `later` periods show that there was one. It is taken to be
    /// as long as a period can go unchecked.
    fn lost_step(&self, later: &[Period]) -> Option<Period> {
        let last = later.first()?.previous;
        let (checked_us, start_us) = (
            self.unix_us(self.checked),
            self.unix_us(last) - UNCHECKED_US_MAX,
        );
        let is_inside = |own: &Period| checked_us < own.start_us && own.start_us < start_us;
        (checked_us < start_us && later.iter().any(is_inside)).then(|| Period {
            first: self.pace().timestamp(start_us),
            start_us,
            previous: self.checked,
            beginning: Beginning::Step,
            checked: last,
        })
    }

    /// The last timestamp that is due up to and including this microsecond.
    fn last_at(&self, unix_us: i64) -> CommitTs {
        let next = self.pace().timestamp(unix_us.saturating_add(1));
        CommitTs(next.0.saturating_sub(1))
    }

    /// Limits a timestamp to the unused ones before this period.
    fn in_gap(&self, timestamp: CommitTs) -> CommitTs {
        let last = CommitTs(self.first.0.saturating_sub(1));
        timestamp.max(self.previous).min(last)
    }

    /// Parses what [`fmt::Display`] has written.
    pub fn parse(text: &str) -> Option<Period> {
        let (kind, first, start_us, previous, checked) = match text.split(':').collect::<Vec<_>>()[..]
        {
            [kind, first, start_us, previous] => (kind, first, start_us, previous, first),
            [kind, first, start_us, previous, checked] => {
                (kind, first, start_us, previous, checked)
            }
            _ => return None,
        };
        Some(Period {
            first: CommitTs(first.parse().ok()?),
            start_us: start_us.parse().ok()?,
            previous: CommitTs(previous.parse().ok()?),
            beginning: Beginning::ALL.into_iter().find(|own| own.name() == kind)?,
            checked: CommitTs(checked.parse().ok()?),
        })
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.beginning.name();
        write!(
            f,
            "{kind}:{}:{}:{}",
            self.first, self.start_us, self.previous
        )?;
        if self.checked != self.first {
            write!(f, ":{}", self.checked)?;
        }
        Ok(())
    }
}

/// Which times without a running server count towards an age. A step of the wall clock never counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Downtime {
    /// No downtime counts. No wrong clock can make anything look older.
    Ignored,
    /// Downtime counts if the wall clock has never contradicted it. More than an hour of it counts only an hour later.
    Confirmed,
    /// Downtime counts if it is or was [`Downtime::Confirmed`]. So only downtime counts by which retention may have erased.
    ConfirmedSoFar,
    /// Downtime counts unless it was contradicted before it was [`Downtime::Confirmed`]. Retention may have gone by it.
    EverConfirmed,
}

/// The known periods of a database, oldest first. Before the first one, timestamps are wall times.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WallTimes(pub Vec<Period>);

/// The last timestamp of a microsecond, for a commit clock that is not ahead.
fn plain(unix_us: i64) -> CommitTs {
    let next = CommitTs::at_unix_us(unix_us.saturating_add(1));
    CommitTs(next.0.saturating_sub(1))
}

/// Formats a wall time in UTC.
pub fn shown(unix_us: i64) -> String {
    let mut text = String::new();
    format_timestamptz(unix_us, &mut text);
    text
}

/// The first of `spans` that begins or ends within the gap before the span `at`. One of their clocks was wrong.
fn contradiction(spans: &[(i64, i64)], at: usize) -> Option<usize> {
    let is_inside = |time: i64| spans[at - 1].1 < time && time < spans[at].0;
    (spans.iter()).position(|(start, end)| is_inside(*start) || is_inside(*end))
}

impl WallTimes {
    /// Joins the stored periods of several starts or tenures, and adds the steps ahead that a crash kept from being stored.
    pub fn joined(stored: &[Period]) -> WallTimes {
        let mut all = Vec::with_capacity(stored.len());
        for (at, period) in stored.iter().enumerate() {
            all.push(*period);
            all.extend(period.lost_step(&stored[at + 1..]));
        }
        WallTimes(all)
    }

    /// The wall time at which a timestamp was taken, in microseconds since 1970.
    pub fn unix_us(&self, timestamp: CommitTs) -> i64 {
        let begun = self.0.partition_point(|period| period.first <= timestamp);
        match self.0[..begun].last() {
            Some(period) => period.unix_us(timestamp),
            None => timestamp.unix_us(),
        }
    }

    /// Like [`WallTimes::unix_us`], in milliseconds.
    pub fn unix_ms(&self, timestamp: CommitTs) -> u64 {
        self.unix_us(timestamp) as u64 / 1000
    }

    /// Whether every timestamp is its wall time.
    pub fn is_plain(&self) -> bool {
        self.0.iter().all(|period| {
            period.first <= CommitTs::at_unix_us(period.start_us)
                && period.beginning != Beginning::Forgotten
        })
    }

    /// Forgets the shortest periods until `count_max` are left, so a crash loop displaces only its own. The first and the
    /// last period stay. Where the wall clock was wrong, the times of a forgotten period are refused from then on.
    pub fn limit(&mut self, count_max: usize) {
        assert!(count_max >= 2, "the first and the last period stay");
        while self.0.len() > count_max {
            let spans = self.spans(0);
            let shortest = (1..spans.len() - 1).min_by_key(|at| spans[*at].1 - spans[*at].0);
            let at = shortest.expect("there are at least three");
            let was_wrong = self.0[at - 1..=at + 1].iter().any(Period::is_far_ahead);
            // If the clock was right, the previous period covers the timestamps of the removed one.
            let old = self.0.remove(at);
            if was_wrong || old.beginning == Beginning::Forgotten {
                self.0[at].previous = old.previous;
                self.0[at].beginning = Beginning::Forgotten;
            } else {
                self.0[at - 1].checked = old.checked;
            }
        }
    }

    /// The first and the last wall time of each period. The last period ends at `end_us`.
    fn spans(&self, end_us: i64) -> Vec<(i64, i64)> {
        let span = |(at, period): (usize, &Period)| {
            let next = self.0.get(at + 1);
            let end_us = next.map_or(end_us, |next| period.pace().unix_us(next.previous));
            (period.start_us, end_us.max(period.start_us))
        };
        self.0.iter().enumerate().map(span).collect()
    }

    /// For a time that only the period `at` has: a later period that began before it, if the clock of `at` may have been
    /// ahead. The time may then mean a moment after that later period, whose commits `at` lacks.
    fn rival(&self, spans: &[(i64, i64)], at: usize, unix_us: i64) -> Option<&Period> {
        let own = &self.0[at];
        let checked_us = own.unix_us(own.checked);
        let is_in_later_gap = at > 0 && spans.last().is_some_and(|(_, end)| unix_us < *end);
        let is_in_jump = |us: i64| is_in_later_gap && spans[at - 1].1 < us && us < own.start_us;
        let is_unchecked = |us: i64| checked_us < us && us <= unix_us;
        let mut later = self.0[at + 1..].iter();
        later.find(|next| is_unchecked(next.start_us) || is_in_jump(next.start_us))
    }

    /// The timestamp that separates the commits up to a wall time from the later ones. The time counts as one of the last
    /// period, or of its future.
    pub fn in_last_period(&self, unix_us: i64) -> CommitTs {
        let of_last = |period: &Period| period.last_at(unix_us.max(period.start_us));
        self.0.last().map_or(plain(unix_us), of_last)
    }

    /// The timestamp that separates the commits up to a wall time from the later ones. The last period ends at `end_us`.
    ///
    /// Fails with 22023 if the clock has shown that time twice, or has skipped it while it was wrong, or if its period is
    /// forgotten.
    pub fn commit_at(&self, unix_us: i64, end_us: i64) -> Result<CommitTs> {
        let spans = self.spans(end_us);
        let within = |at: usize| {
            let last = self.0[at].last_at(unix_us);
            (self.0.get(at + 1)).map_or(last, |next| last.min(next.previous))
        };
        let has = |at: &usize| (spans[*at].0..=spans[*at].1).contains(&unix_us);
        match (0..spans.len()).filter(has).collect::<Vec<_>>()[..] {
            [] => {}
            [at] => {
                let Some(rival) = self.rival(&spans, at, unix_us) else {
                    return Ok(within(at));
                };
                let (own, start) = (within(at), shown(rival.start_us));
                return Err(unclear(unix_us, "is ambiguous, because the clock was set back")
                    .with_detail(format!(
                        "The clock showed this time at commit {own}, and was set back to {start} at commit {}.",
                        rival.first
                    )));
            }
            [first, .., last] => {
                let (first, last) = (within(first), within(last));
                return Err(unclear(unix_us, "is ambiguous, because the clock was set back")
                    .with_detail(format!(
                        "The clock showed this time at commit {first}, and again at commit {last}."
                    )));
            }
        }
        if spans.last().is_some_and(|(_, end)| *end < unix_us) {
            return Ok(self.in_last_period(unix_us));
        }
        // A wrong clock makes a wide gap, which may contain the gaps between correct ones.
        let gaps = (1..spans.len()).filter(|at| (spans[at - 1].1..spans[*at].0).contains(&unix_us));
        let Some(at) = gaps.min_by_key(|at| spans[*at].0 - spans[at - 1].1) else {
            return Ok(plain(unix_us));
        };
        let next = &self.0[at];
        let (from, to) = (shown(spans[at - 1].1), shown(next.start_us));
        if next.beginning == Beginning::Forgotten {
            return Err(unclear(unix_us, "is unknown, because the clock was wrong")
                .with_detail(format!(
                    "The times between commit {} at {from} and commit {} at {to} are no longer known.",
                    next.previous, next.first
                )));
        }
        if contradiction(&spans, at).is_some() {
            return Err(unclear(unix_us, "is unknown, because the clock was wrong")
                .with_detail(format!(
                    "After commit {} the clock jumped from {from} to {to}. It has shown times in between before or since.",
                    next.previous
                )));
        }
        Ok(next.in_gap(plain(unix_us)))
    }

    /// The last timestamp that is `age_us` old at the wall time `now_us`. Retention may remove what is older.
    pub fn aged(&self, age_us: i64, now_us: i64, downtime: Downtime) -> CommitTs {
        let (spans, mut left) = (self.spans(now_us), age_us);
        for (at, period) in self.0.iter().enumerate().rev() {
            let (start, mut end) = spans[at];
            if at + 1 < spans.len() && matches!(downtime, Downtime::Ignored | Downtime::Confirmed) {
                end = period.trusted_end_us(end);
            }
            if left <= end - start {
                return period.last_at(end - left);
            }
            left -= end - start;
            if at == 0 {
                return plain(start.saturating_sub(left));
            }
            let gap = (start - spans[at - 1].1).max(0);
            let is_settled = |until_us: i64| gap <= JUMP_US || until_us - start >= JUMP_US;
            let was_settled = |by: usize| (at..by).any(|before| is_settled(spans[before].1));
            let counts = match downtime {
                Downtime::Ignored => false,
                Downtime::Confirmed => is_settled(now_us) && contradiction(&spans, at).is_none(),
                Downtime::ConfirmedSoFar => {
                    contradiction(&spans, at).map_or(is_settled(now_us), was_settled)
                }
                Downtime::EverConfirmed => contradiction(&spans, at).is_none_or(was_settled),
            };
            if counts && period.beginning == Beginning::Start {
                if left <= gap {
                    return period.in_gap(plain(start - left));
                }
                left -= gap;
            }
        }
        plain(now_us.saturating_sub(age_us))
    }

    /// The present for deleting things that are `age_us` old, as it was at the timestamp `at` and the wall time `now_us`.
    /// It is `now_us` without the jumps ahead of the last hour, because a wrong clock may still be corrected. A shorter age
    /// waits only for its own length. For the actual present, use `Clock::settled_us`.
    pub fn settled_us(&self, age_us: i128, at: CommitTs, now_us: i64) -> i64 {
        let begun = self.0.partition_point(|period| period.first <= at);
        let (wait_us, mut settled_us) = (age_us.clamp(0, JUMP_US.into()) as i64, now_us);
        for pair in self.0[..begun].windows(2).rev() {
            let (end, start) = (pair[0].unix_us(pair[1].previous), pair[1].start_us);
            if !(0..wait_us).contains(&(settled_us - start)) {
                break;
            }
            let jump_us = start - pair[0].trusted_end_us(end);
            if jump_us > JUMP_US {
                settled_us -= jump_us;
            }
        }
        settled_us
    }

    /// Parses what [`fmt::Display`] has written.
    pub fn parse(text: &str) -> Option<WallTimes> {
        let periods = text.split_whitespace().map(Period::parse);
        periods.collect::<Option<_>>().map(WallTimes)
    }
}

impl fmt::Display for WallTimes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let periods: Vec<String> = self.0.iter().map(Period::to_string).collect();
        f.write_str(&periods.join(" "))
    }
}

fn unclear(unix_us: i64, what: &str) -> Failure {
    let message = format!("the time {} {what}", shown(unix_us));
    Failure::new(SqlState::InvalidParameterValue, message)
        .with_hint("Specify a commit timestamp instead of a time.")
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000;

    /// The periods of servers that ran from the first to the second of each pair of seconds.
    fn runs(all: &[(i64, i64)]) -> WallTimes {
        let (mut times, mut previous) = (WallTimes::default(), CommitTs(0));
        for (start, end) in all {
            let first = CommitTs::at_unix_us(start * SECOND).max(CommitTs(previous.0 + 1));
            let mut period = Period {
                first,
                checked: first,
                start_us: start * SECOND,
                previous,
                beginning: Beginning::Start,
            };
            previous = period.pace().timestamp(end * SECOND);
            period.checked = previous;
            times.0.push(period);
        }
        times
    }

    /// The second of the commit that a second is converted to, or the reason for the refusal.
    fn back(times: &WallTimes, second: i64, end: i64) -> std::result::Result<i64, bool> {
        let found = times.commit_at(second * SECOND, end * SECOND);
        let found = found.map_err(|failure| failure.message().contains("ambiguous"))?;
        Ok((times.unix_us(found) + SECOND / 2) / SECOND)
    }

    #[test]
    fn a_right_clock_changes_no_time() {
        let times = runs(&[(100, 200), (300, 400)]);
        assert!(times.is_plain());
        assert_eq!(WallTimes::parse(&times.to_string()).as_ref(), Some(&times));
        for us in [50, 150, 250, 350, 450].map(|second| second * SECOND + 7) {
            assert_eq!(times.commit_at(us, 400 * SECOND), Ok(plain(us)));
            let aged = times.aged(500 * SECOND - us, 500 * SECOND, Downtime::Confirmed);
            assert!(aged.unix_us().abs_diff(us) <= 1, "{us}");
        }
    }

    #[test]
    fn times_after_a_clock_that_was_ahead_are_found() {
        let times = runs(&[(100, 200), (7400, 7410), (220, 300), (320, 9000)]);
        assert!(!times.is_plain());
        for second in [150, 250, 330, 7000, 8000] {
            assert_eq!(back(&times, second, 9000), Ok(second));
        }
        assert_eq!(back(&times, 310, 9000), Ok(300), "no server ran");
        assert_eq!(back(&times, 205, 9000), Err(false));
        assert_eq!(back(&times, 7405, 9000), Err(true));
    }

    #[test]
    fn times_that_a_late_clock_has_repeated_are_refused() {
        let times = runs(&[(100, 200), (150, 160), (220, 300)]);
        assert_eq!(back(&times, 155, 300), Err(true));
        assert_eq!(back(&times, 170, 300), Ok(170));
        assert_eq!(back(&times, 210, 300), Err(false));
    }

    /// Like [`runs`], but the first period is checked only up to the second 150. Its end is after a step ahead.
    fn after_a_lost_step(all: &[(i64, i64)]) -> WallTimes {
        let mut times = runs(all);
        times.0[0].checked = CommitTs::at_unix_us(150 * SECOND);
        WallTimes::joined(&times.0)
    }

    #[test]
    fn a_step_ahead_that_was_not_stored_spoils_no_later_time() {
        let corrected = [(100, 90_000), (220, 300), (320, 400)];
        let corrected_later = [(100, 90_000), (90_010, 90_020), (220, 300), (320, 400)];
        for all in [&corrected[..], &corrected_later[..]] {
            let times = after_a_lost_step(all);
            for second in [120, 250, 350, 500] {
                assert_eq!(back(&times, second, 400), Ok(second));
            }
            assert_eq!(back(&times, 310, 400), Ok(300), "no server ran");
            assert_eq!(back(&times, 200, 400), Err(false));
        }
        // Without a later clock that contradicts it, the period may have been idle. But it makes nothing older.
        let (times, age) = (after_a_lost_step(&corrected_later[..2]), 5000 * SECOND);
        assert_eq!(back(&times, 5000, 90_020), Ok(5000));
        assert!(times.aged(age, 90_020 * SECOND, Downtime::Confirmed) < times.0[0].first);
        let settled_us = times.settled_us(age.into(), CommitTs(u64::MAX), 90_020 * SECOND);
        assert!(settled_us < 600 * SECOND);
    }

    #[test]
    fn a_clock_that_was_ahead_hides_no_later_commits() {
        let times = after_a_lost_step(&[(100, 340), (220, 300), (320, 400)]);
        assert_eq!(back(&times, 310, 400), Err(true));
        assert_eq!(back(&times, 350, 400), Ok(350));
        let times = runs(&[(100, 200), (7400, 7410), (220, 7000), (8000, 9000)]);
        assert_eq!(back(&times, 7405, 9000), Err(true));
    }

    #[test]
    fn a_crash_loop_displaces_only_its_own_periods() {
        let crashes = |from: i64| (0..20).map(move |n| (from + 3 * n, from + 3 * n + 2));
        let mut all = vec![(100, 200), (7400, 7410), (220, 300)];
        all.extend(crashes(310).chain([(400, 20_000), (20_010, 20_100)]));
        all.extend(crashes(20_110).chain([(20_200, 20_300)]));
        let mut times = runs(&all);
        times.limit(7);
        assert_eq!(WallTimes::parse(&times.to_string()).as_ref(), Some(&times));
        for second in [150, 250, 500, 20_050, 20_141, 20_250] {
            assert_eq!(back(&times, second, 20_300), Ok(second));
        }
        assert_eq!(back(&times, 341, 20_300), Err(false));
    }

    #[test]
    fn a_wrong_clock_makes_nothing_older() {
        for wrong in [(7400, 7410), (5, 15)] {
            let times = runs(&[(100, 200), wrong, (220, 300)]);
            for downtime in [
                Downtime::Ignored,
                Downtime::Confirmed,
                Downtime::EverConfirmed,
            ] {
                let aged = times.aged(140 * SECOND, 300 * SECOND, downtime);
                assert_eq!((times.unix_us(aged) + 10) / SECOND, 150);
            }
        }
        // This clock was ahead for so long that retention has gone by it.
        let times = runs(&[(100, 200), (7400, 12_000), (220, 300)]);
        let aged = times.aged(4740 * SECOND, 300 * SECOND, Downtime::EverConfirmed);
        assert!(aged >= times.0[1].previous);
    }

    #[test]
    fn a_jump_ahead_counts_after_an_hour() {
        let (times, age) = (runs(&[(100, 200), (90_000, 90_010)]), 5000 * SECOND);
        let aged = |now: i64| times.aged(age, now * SECOND, Downtime::Confirmed);
        assert!(aged(93_599) < times.0[0].first && aged(93_600) >= times.0[1].previous);
        let so_far = |now: i64| times.aged(age, now * SECOND, Downtime::ConfirmedSoFar);
        assert!(so_far(93_599) == aged(93_599) && so_far(93_600) == aged(93_600));
        let last = CommitTs(u64::MAX);
        let settled =
            |age: i64, now: i64| times.settled_us(age.into(), last, now * SECOND) / SECOND;
        assert_eq!([settled(age, 90_010), settled(age, 93_600)], [210, 93_600]);
        assert_eq!(settled(5 * SECOND, 90_010), 90_010);
        // A commit under the wrong clock keeps its present after the correction.
        let times = runs(&[(100, 200), (90_000, 90_010), (220, 300)]);
        let then = times.settled_us(age.into(), times.0[2].previous, 90_010 * SECOND);
        assert_eq!(then / SECOND, 210);
    }
}
