//! Measures how far a node's cores are behind the committed entries.
//!
//! Two things show lag. An entry has waited long since this node heard that it is committed: the cores are slow, or the
//! log arrives slowly. Or the unapplied entries took the leader long to make: the node was away. Neither compares the wall
//! clocks of two nodes.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Entries within so much time share a mark.
const RESOLUTION: Duration = Duration::from_millis(100);
/// Beyond so many marks, new entries join the last one. They then seem older than they are.
const MARKS_MAX: usize = 4096;
/// A leader makes an entry every second. In a longer pause the cluster had no leader, which does not count.
const PAUSE_MS_MAX: u64 = 1_000;

/// Consecutive entries.
struct Mark {
    last_index: u64,
    /// When the first of them was noted, and [`Backlog::made`] at that moment.
    noted: Instant,
    made: Duration,
}

/// Tracks the Raft entries that are committed but not yet applied, to measure replication lag.
#[derive(Default)]
pub struct Backlog {
    marks: VecDeque<Mark>,
    last_index: u64,
    /// The leader's clock at the newest entry, in milliseconds.
    leader_ms: u64,
    /// The time that the leaders took to make all noted entries.
    made: Duration,
}

impl Backlog {
    /// Records that the Raft entries up to `index` are committed as of `now`, for measuring replication lag. `leader_ms` is
    /// the time of that entry by the leader's clock, if known.
    pub fn note(&mut self, index: u64, leader_ms: Option<u64>, now: Instant) {
        if index <= self.last_index {
            return;
        }
        self.last_index = index;
        if let Some(leader_ms) = leader_ms.filter(|ms| *ms > self.leader_ms) {
            self.made += Duration::from_millis((leader_ms - self.leader_ms).min(PAUSE_MS_MAX));
            self.leader_ms = leader_ms;
        }
        let (made, is_full) = (self.made, self.marks.len() >= MARKS_MAX);
        match self.marks.back_mut() {
            Some(last) if is_full || (now - last.noted).max(made - last.made) < RESOLUTION => {
                last.last_index = index;
            }
            _ => self.marks.push_back(Mark {
                last_index: index,
                noted: now,
                made,
            }),
        }
        assert!(self.marks.len() <= MARKS_MAX, "the marks are bounded");
    }

    /// Returns the replication lag of this node's cores, given that they have applied the Raft entries up to `applied`.
    pub fn lag(&mut self, applied: u64, now: Instant) -> Duration {
        let passed = self.marks.partition_point(|m| m.last_index <= applied);
        self.marks.drain(..passed);
        let lag = |oldest: &Mark| (now - oldest.noted).max(self.made - oldest.made);
        self.marks.front().map_or(Duration::ZERO, lag)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_waiting_or_absence_but_not_a_time_without_a_leader() {
        let (start, seconds) = (Instant::now(), Duration::from_secs);
        let mut backlog = Backlog::default();
        // The entries of a minute arrive at once.
        for index in 1..=61 {
            backlog.note(index, Some(index * 1000), start);
        }
        assert_eq!(backlog.lag(0, start), seconds(60));
        assert_eq!(backlog.lag(58, start), seconds(2));
        assert_eq!(backlog.lag(58, start + seconds(9)), seconds(9));
        assert_eq!(backlog.lag(61, start + seconds(9)), seconds(0));
        let later = start + seconds(3600);
        backlog.note(62, None, later);
        backlog.note(63, Some(3_661_000), later);
        assert_eq!(backlog.lag(61, later), seconds(1));
    }
}
