//! A day of intervals, each with the work that the node has done in it.
//!
//! The newest [`RECENT_MAX`] intervals stay as they were measured. Older ones are merged until each lasts a minute, and are
//! discarded after a day. So there are at most about 1,800 (B1).

use std::collections::VecDeque;

const MINUTE_NS: u64 = 60_000_000_000;
const DAY_NS: u64 = 24 * 60 * MINUTE_NS;
/// The number of intervals that are not merged. They cover at least an hour.
const RECENT_MAX: usize = 360;
/// The cores count as idle while they work for less than one part in so many of the time.
const IDLE_PARTS: u64 = 100;

/// A reading of both clocks. Durations come from the monotonic one, so a step of the wall clock distorts no rate.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    pub monotonic_ns: u64,
    pub unix_us: i64,
}

/// The node's counters, or their growth.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Counts {
    pub statements: u64,
    pub rows_written: u64,
    pub client_statements: u64,
    pub client_statement_us: u64,
    /// The mean CPU time of the cores.
    pub core_ns: u64,
}

impl Counts {
    fn combine(self, other: Counts, by: fn(u64, u64) -> u64) -> Counts {
        Counts {
            statements: by(self.statements, other.statements),
            rows_written: by(self.rows_written, other.rows_written),
            client_statements: by(self.client_statements, other.client_statements),
            client_statement_us: by(self.client_statement_us, other.client_statement_us),
            core_ns: by(self.core_ns, other.core_ns),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Interval {
    pub end: Moment,
    /// It is never 0.
    pub duration_ns: u64,
    pub counts: Counts,
}

#[derive(Default)]
pub(super) struct History {
    merged: VecDeque<Interval>,
    recent: VecDeque<Interval>,
    /// The last sample: the end of the newest interval, and the counters at that time.
    last: Option<(Moment, Counts)>,
    /// When a sample was last skipped, if none has been taken since.
    skipped: Option<Moment>,
}

impl History {
    /// Iterates over the intervals, oldest first. They have no gaps.
    pub fn intervals(&self) -> impl Iterator<Item = &Interval> {
        self.merged.iter().chain(&self.recent)
    }

    /// Skips the sample that is due, and returns true, if the node is idle and the last sample is less than a minute old.
    /// `statements` is the present value of that counter.
    pub fn skip_if_idle(&mut self, now: Moment, statements: u64) -> bool {
        let is_busy = |own: &Interval| own.counts.core_ns > own.duration_ns / IDLE_PARTS;
        let skips = !self.recent.back().is_some_and(is_busy)
            && self.last.is_some_and(|(at, totals)| {
                totals.statements == statements && now.monotonic_ns < at.monotonic_ns + MINUTE_NS
            });
        if skips {
            self.skipped = Some(now);
        }
        skips
    }

    /// Adds a sample of the counters. The first sample only begins the first interval.
    pub fn add(&mut self, now: Moment, totals: Counts) {
        // The statements that end an idle period are not spread over that period.
        if let Some((skipped, (_, before))) = self.skipped.take().zip(self.last)
            && before.statements != totals.statements
        {
            self.end_interval(skipped, before);
        }
        self.end_interval(now, totals);
        let is_expired = |own: &Interval| own.end.monotonic_ns + DAY_NS <= now.monotonic_ns;
        for intervals in [&mut self.merged, &mut self.recent] {
            while intervals.front().is_some_and(is_expired) {
                intervals.pop_front();
            }
        }
    }

    fn end_interval(&mut self, end: Moment, totals: Counts) {
        match self.last {
            Some((start, _)) if end.monotonic_ns <= start.monotonic_ns => return,
            Some((start, before)) => self.recent.push_back(Interval {
                end,
                duration_ns: end.monotonic_ns - start.monotonic_ns,
                counts: totals.combine(before, u64::saturating_sub),
            }),
            None => {}
        }
        self.last = Some((end, totals));
        if self.recent.len() > RECENT_MAX
            && let Some(oldest) = self.recent.pop_front()
        {
            self.merge(oldest);
        }
    }

    fn merge(&mut self, next: Interval) {
        match self.merged.back_mut() {
            Some(last) if last.duration_ns < MINUTE_NS => {
                last.end = next.end;
                last.duration_ns += next.duration_ns;
                last.counts = last.counts.combine(next.counts, u64::saturating_add);
            }
            _ => self.merged.push_back(next),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_NS: u64 = 1_000_000_000;

    /// Does what the background job does at a second. Returns whether it has taken a sample.
    fn run(history: &mut History, second: u64, statements: u64, core_ns: u64) -> bool {
        let now = Moment {
            monotonic_ns: second * SECOND_NS,
            unix_us: 0,
        };
        let is_taken = !history.skip_if_idle(now, statements);
        if is_taken {
            let totals = Counts {
                statements,
                core_ns,
                ..Counts::default()
            };
            history.add(now, totals);
        }
        is_taken
    }

    /// The seconds and the statements of each interval.
    fn listed(history: &History) -> Vec<(u64, u64)> {
        let pair = |own: &Interval| (own.duration_ns / SECOND_NS, own.counts.statements);
        history.intervals().map(pair).collect()
    }

    #[test]
    fn a_day_is_kept_and_merging_loses_nothing() {
        let mut history = History::default();
        for second in (0..=3 * 86_400).step_by(10) {
            assert!(run(&mut history, second, 7 * second, 0));
        }
        let expected = [vec![(60, 420); 23 * 60], vec![(10, 70); 360]];
        assert_eq!(listed(&history), expected.concat());
    }

    #[test]
    fn an_idle_node_is_sampled_once_a_minute() {
        let mut history = History::default();
        let seconds = (0..=150).step_by(10);
        let taken = Vec::from_iter(seconds.filter(|second| run(&mut history, *second, 0, 0)));
        assert_eq!(taken, [0, 60, 120]);
        assert!(run(&mut history, 160, 5, 0));
        assert_eq!(listed(&history), [(60, 0), (60, 0), (30, 0), (10, 5)]);
    }

    #[test]
    fn cores_that_work_without_new_statements_are_not_idle() {
        let mut history = History::default();
        assert!(run(&mut history, 0, 0, 0));
        assert!(run(&mut history, 10, 1, SECOND_NS));
        assert!(run(&mut history, 20, 1, 2 * SECOND_NS));
        assert!(run(&mut history, 30, 1, 2 * SECOND_NS));
        assert!(!run(&mut history, 40, 1, 2 * SECOND_NS));
    }
}
