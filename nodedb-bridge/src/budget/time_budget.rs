//! A token bucket of time. It bounds the share of its time that background work loses to one cause.

use super::rate::Rate;

/// An amount of time that refills at a constant rate. It begins full.
#[derive(Clone, Copy, Debug)]
pub struct TimeBudget {
    rate: Rate,
    /// When all of the amount is available again, in nanoseconds of the monotonic clock.
    full_ns: u64,
}

impl TimeBudget {
    /// Creates a budget of `amount_ms`, which takes `period_ms` to refill.
    pub fn new(amount_ms: u64, period_ms: u64) -> TimeBudget {
        TimeBudget {
            rate: Rate {
                units: amount_ms * 1_000_000,
                period_ns: period_ms * 1_000_000,
            },
            full_ns: 0,
        }
    }

    /// Takes `ns` from the budget. Returns false, and takes nothing, if less is left.
    pub fn spend(&mut self, ns: u64, now_ns: u64) -> bool {
        let next_ns = self.rate.take(self.full_ns, ns, now_ns);
        self.full_ns = next_ns.unwrap_or(self.full_ns);
        next_ns.is_some()
    }

    pub fn is_full(&self, now_ns: u64) -> bool {
        self.full_ns <= now_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_budget_refills_over_its_period() {
        const MS: u64 = 1_000_000;
        let mut budget = TimeBudget::new(10, 100);
        assert!(!budget.spend(11 * MS, 0) && budget.is_full(0));
        assert!(budget.spend(10 * MS, 0));
        assert!(!budget.spend(MS, 9 * MS));
        assert!(budget.spend(MS, 10 * MS));
        assert!(!budget.is_full(109 * MS) && budget.is_full(110 * MS));
    }
}
