//! The arithmetic of rate limits: the generic cell rate algorithm (ITU-T I.371), which is equivalent to a token bucket.
//!
//! The whole state of a limit is one number, `full_ns`: the time of the monotonic clock at which everything that was
//! taken is available again. The caller stores it, so it can lie behind a lock or in an atomic.

/// A rate of `units` for each period. Up to one period's units can be taken at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rate {
    /// Not 0.
    pub units: u64,
    pub period_ns: u64,
}

impl Rate {
    /// A rate of time, whose units are nanoseconds.
    pub fn of_time(ms_per_second: u64) -> Rate {
        Rate {
            units: ms_per_second.saturating_mul(1_000_000),
            period_ns: 1_000_000_000,
        }
    }

    /// Returns the nanoseconds in which `units` become available again.
    pub fn cost_ns(self, units: u64) -> u64 {
        scale(units, self.period_ns, self.units)
    }

    /// Returns the units that become available in `ns` nanoseconds.
    pub fn units_in(self, ns: u64) -> u64 {
        scale(ns, self.units, self.period_ns)
    }

    /// Returns `full_ns` after `units` were taken, whether they were available or not.
    pub fn overdraw(self, full_ns: u64, units: u64, now_ns: u64) -> u64 {
        full_ns.max(now_ns).saturating_add(self.cost_ns(units))
    }

    /// Returns `full_ns` after `units` were taken, or `None` if fewer are available.
    pub fn take(self, full_ns: u64, units: u64, now_ns: u64) -> Option<u64> {
        let next_ns = self.overdraw(full_ns, units, now_ns);
        (next_ns - now_ns <= self.period_ns).then_some(next_ns)
    }

    /// Returns `full_ns` after `units` were given back.
    pub fn refund(self, full_ns: u64, units: u64) -> u64 {
        full_ns.saturating_sub(self.cost_ns(units))
    }
}

/// Returns `value * times / over`, rounded down, or the largest number if that is larger.
fn scale(value: u64, times: u64, over: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(times) / u128::from(over)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_period_can_be_taken_at_once_and_refills_evenly() {
        let rate = Rate {
            units: 10,
            period_ns: 100,
        };
        assert_eq!(rate.take(0, 11, 500), None);
        assert_eq!(rate.take(0, 10, 500), Some(600));
        assert_eq!(rate.take(600, 1, 509), None);
        assert_eq!(rate.take(600, 1, 510), Some(610));
        assert_eq!(rate.take(rate.refund(600, 3), 3, 500), Some(600));
        assert_eq!(rate.overdraw(600, 20, 500), 800);
        assert_eq!(rate.take(0, u64::MAX, 500), None);
    }
}
