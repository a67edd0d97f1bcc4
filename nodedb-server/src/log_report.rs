//! Counts the lines of the log that were suppressed, for a report at most every few seconds.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The time from the first suppressed line to the report, and the least time between two reports.
const DELAY: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_secs(10);
/// The authors that one report names. The lines of further ones are counted together.
const AUTHORS_MAX: usize = 16;
const OTHERS: &str = "others";

pub(crate) struct Suppressed {
    lines: BTreeMap<String, u64>,
    due: Option<Instant>,
    reported: Option<Instant>,
}

impl Suppressed {
    pub const fn new() -> Suppressed {
        Suppressed {
            lines: BTreeMap::new(),
            due: None,
            reported: None,
        }
    }

    /// Counts a line of an author. Returns true if it is the first since the last report.
    pub fn count(&mut self, author: String, now: Instant) -> bool {
        let is_named = self.lines.len() < AUTHORS_MAX || self.lines.contains_key(&author);
        let name = if is_named { author } else { OTHERS.to_owned() };
        *self.lines.entry(name).or_default() += 1;
        let is_first = self.due.is_none();
        let earliest = self.reported.map_or(now, |last| last + INTERVAL);
        self.due.get_or_insert(earliest.max(now + DELAY));
        is_first
    }

    /// When the next report is due, if there is anything to report.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the counts since the last report, by author.
    pub fn take(&mut self, now: Instant) -> BTreeMap<String, u64> {
        if self.due.take().is_some() {
            self.reported = Some(now);
        }
        std::mem::take(&mut self.lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_is_short_and_counts_every_line() {
        let (mut suppressed, now) = (Suppressed::new(), Instant::now());
        for number in 0..1000 {
            let is_first = suppressed.count(format!("client {}", number % 100), now);
            assert_eq!(is_first, number == 0);
        }
        assert_eq!(suppressed.due(), Some(now + DELAY));
        let report = suppressed.take(now);
        assert_eq!(report.len(), AUTHORS_MAX + 1);
        assert_eq!(report.values().sum::<u64>(), 1000);
        suppressed.count("client".to_owned(), now);
        assert_eq!(suppressed.due(), Some(now + INTERVAL));
    }
}
