//! A histogram of how long a worker polls one task. Its other sessions wait during that time.

use std::sync::atomic::{AtomicU64, Ordering};

/// Upper bounds of the classes, microseconds; the last class is above them all.
const BOUNDS_US: [u64; 5] = [100, 250, 500, 1000, 2000];

/// A histogram of how long async tasks run before they yield (the wall time of one poll), over all control-plane
/// workers.
#[derive(Debug, Default)]
pub struct Polls([AtomicU64; 6]);

impl Polls {
    pub fn record(&self, ns: u64) {
        let class = BOUNDS_US.partition_point(|bound| ns > bound * 1000);
        self.0[class].fetch_add(1, Ordering::Relaxed);
    }

    pub fn counts(&self) -> [u64; 6] {
        self.0.each_ref().map(|count| count.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_fall_into_their_classes() {
        let polls = Polls::default();
        for ns in [0, 100_000, 100_001, 2_000_000, 2_000_001] {
            polls.record(ns);
        }
        assert_eq!(polls.counts(), [2, 1, 0, 0, 1, 1]);
    }
}
