//! The size of a backfill's next range, and the pause before it.
//!
//! A writer that needs a row of the current range waits until that range commits. So ranges are sized by their time.

use std::num::NonZeroU64;
use std::time::Duration;

/// The time that a range should take. Shorter ones would spend much of it on the commit.
const RANGE_TIME: Duration = Duration::from_millis(100);
/// The time that it may take instead, if even the smallest range is slow. Most of that is then not spent on its rows.
const SLOW_RANGE_TIME: Duration = Duration::from_millis(300);
/// A range that takes longer is cancelled, and tried again with fewer rows.
const RANGE_TIME_MAX: Duration = Duration::from_millis(500);
/// Slowness alone makes no range smaller than this. Its cause is then rather the statement or the machine than the rows.
const ROWS_MIN: u64 = 32;
/// Ranges in which few rows match are quick. This limits the first one in which many do.
const ROWS_MAX: u64 = 20_000;

pub struct Pace {
    rows: u64,
    /// The time that a range should take.
    target: Duration,
    /// The most rows to update in a second.
    rate: Option<NonZeroU64>,
}

impl Pace {
    pub fn new(rate: Option<NonZeroU64>) -> Pace {
        Pace {
            rows: ROWS_MIN,
            target: RANGE_TIME,
            rate,
        }
    }

    /// The number of rows of the next range.
    pub fn rows(&self) -> u64 {
        let allowed = |rate: NonZeroU64| (rate.get() as f64 * RANGE_TIME.as_secs_f64()) as u64;
        self.rows.min(self.rate.map_or(ROWS_MAX, allowed)).max(1)
    }

    /// The `statement_timeout` of the next range. Zero means none.
    pub fn timeout(&self) -> Duration {
        if self.rows() > ROWS_MIN {
            RANGE_TIME_MAX
        } else {
            Duration::ZERO
        }
    }

    /// Learns from a range that has committed, and whose rows have taken `time`.
    pub fn succeed(&mut self, time: Duration) {
        let rows = self.rows();
        if rows <= ROWS_MIN {
            self.target = (time * 4).clamp(RANGE_TIME, SLOW_RANGE_TIME);
        }
        let factor = self.target.div_duration_f64(time).min(2.0);
        let least = ROWS_MIN.min(rows * 2);
        self.rows = ((rows as f64 * factor) as u64).clamp(least, ROWS_MAX);
    }

    /// Learns from a range that was rolled back. It ends up as the one row that another transaction holds.
    pub fn fail(&mut self) {
        self.rows = self.rows().div_ceil(4);
    }

    /// How long to pause after updating `rows` rows in `time`, to keep the rate.
    pub fn pause(&self, rows: u64, time: Duration) -> Duration {
        let due = |rate: NonZeroU64| Duration::from_secs_f64(rows as f64 / rate.get() as f64);
        self.rate.map_or(Duration::ZERO, due).saturating_sub(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_follow_their_time_and_the_rate() {
        let mut pace = Pace::new(None);
        for _ in 0..20 {
            pace.succeed(Duration::from_micros(pace.rows() * 100));
        }
        assert!((990..=1_000).contains(&pace.rows()));
        (0..9).for_each(|_| pace.fail());
        assert_eq!((pace.rows(), pace.timeout()), (1, Duration::ZERO));
        let pace = Pace::new(NonZeroU64::new(50));
        assert_eq!(pace.rows(), 5);
        assert_eq!(pace.pause(50, RANGE_TIME), Duration::from_millis(900));
    }
}
