//! Histograms of durations, for the metrics. All have the same buckets.

use std::sync::atomic::{AtomicU64, Ordering};

/// The upper bounds of the buckets, in microseconds. One more bucket counts the longer durations.
#[rustfmt::skip]
pub const BOUNDS_US: [u64; 18] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000,
    1_000_000, 2_500_000, 5_000_000, 10_000_000, 60_000_000,
];
const BUCKETS: usize = BOUNDS_US.len() + 1;

fn bucket(duration_us: u64) -> usize {
    BOUNDS_US.partition_point(|bound| duration_us > *bound)
}

/// A histogram of durations that has a single owner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// The number of durations in each bucket. The counts are not cumulative.
    pub counts: [u64; BUCKETS],
    pub sum_us: u64,
}

impl Latencies {
    pub fn record(&mut self, duration_us: u64) {
        self.counts[bucket(duration_us)] += 1;
        self.sum_us += duration_us;
    }

    /// The number of recorded durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// A histogram of durations that any thread can add to without a lock.
#[derive(Debug, Default)]
pub struct SharedLatencies {
    counts: [AtomicU64; BUCKETS],
    sum_us: AtomicU64,
}

impl SharedLatencies {
    pub fn record(&self, duration_us: u64) {
        self.counts[bucket(duration_us)].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(duration_us, Ordering::Relaxed);
    }

    /// Adds all durations of another histogram.
    pub fn merge(&self, other: &Latencies) {
        for (own, count) in self.counts.iter().zip(other.counts) {
            if count > 0 {
                own.fetch_add(count, Ordering::Relaxed);
            }
        }
        self.sum_us.fetch_add(other.sum_us, Ordering::Relaxed);
    }

    pub fn load(&self) -> Latencies {
        Latencies {
            counts: self.counts.each_ref().map(|n| n.load(Ordering::Relaxed)),
            sum_us: self.sum_us.load(Ordering::Relaxed),
        }
    }

    /// Starts to measure a duration with the monotonic clock `now_ns`.
    pub fn start<F: Fn() -> u64>(&self, now_ns: F) -> Stopwatch<'_, F> {
        Stopwatch {
            histogram: self,
            begun_ns: now_ns(),
            now_ns,
        }
    }
}

/// Records its own lifetime in a histogram when it is dropped, so that a wait also counts if it is cancelled.
pub struct Stopwatch<'a, F: Fn() -> u64> {
    histogram: &'a SharedLatencies,
    begun_ns: u64,
    now_ns: F,
}

impl<F: Fn() -> u64> Drop for Stopwatch<'_, F> {
    fn drop(&mut self) {
        let took_ns = (self.now_ns)().saturating_sub(self.begun_ns);
        self.histogram.record(took_ns / 1000);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_upper_bound() {
        let (mut own, shared) = (Latencies::default(), SharedLatencies::default());
        for duration_us in [0, 50, 51, 60_000_001] {
            own.record(duration_us);
        }
        assert_eq!([0, 1, BUCKETS - 1].map(|at| own.counts[at]), [2, 1, 1]);
        shared.merge(&own);
        assert_eq!(shared.load(), own);
    }
}
