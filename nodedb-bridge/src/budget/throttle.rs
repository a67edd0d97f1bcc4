//! Limits the CPU time of a subject or a role, by making its long computations pause (B2).
//!
//! A low priority does not protect the other clients, because their queries have the same one. So every thread
//! charges the time that it uses to a [`Throttle`]. Each charge reserves the next free interval, so the computations of
//! one subject run in turn.
//!
//! Queries pause for as long as the throttle says. Work that others may wait for, such as a commit, does not pause. It
//! leaves a backlog, which delays the next statements of its login.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::rate::Rate;
use crate::clock::TimeSource;

/// The CPU time that a computation uses between two charges, in nanoseconds.
pub const QUANTUM_NS: u64 = 500_000;
/// How far the reserved time may be ahead of the clock without a pause, in nanoseconds.
const BURST_NS: u64 = 50_000_000;
/// How far the reserved time can be ahead of the clock at all, in nanoseconds (B1).
const BACKLOG_NS_MAX: u64 = 60_000_000_000;
/// The part of a subject's backlog that also counts against the total of its role, in nanoseconds. Without this bound, one
/// subject could use up the total with work that does not pause.
const SHARED_BACKLOG_NS_MAX: u64 = 1_000_000_000;

/// One limit on CPU time.
#[derive(Clone, Debug)]
pub(crate) struct CpuLimit {
    /// In nanoseconds of CPU time.
    pub rate: Rate,
    /// The time of the monotonic clock until which the rate is used up. All sessions under the limit share it.
    pub reserved_ns: Arc<AtomicU64>,
}

impl CpuLimit {
    /// Returns the CPU time that fits into the shared part of the backlog, in nanoseconds.
    fn shared_room_ns(&self, now_ns: u64) -> u64 {
        let from_ns = self.reserved_ns.load(Ordering::Relaxed).max(now_ns);
        let room_ns = (now_ns + SHARED_BACKLOG_NS_MAX).saturating_sub(from_ns);
        self.rate.units_in(room_ns)
    }

    /// Returns the nanoseconds for which a computation must pause that has used `cpu_ns`.
    fn charge(&self, cpu_ns: u64, now_ns: u64) -> u64 {
        let backlog = |reserved_ns| {
            (self.rate.overdraw(reserved_ns, cpu_ns, now_ns) - now_ns).min(BACKLOG_NS_MAX)
        };
        let next = |reserved_ns| Some(now_ns + backlog(reserved_ns));
        let (Ok(before_ns) | Err(before_ns)) =
            self.reserved_ns
                .try_update(Ordering::Relaxed, Ordering::Relaxed, next);
        backlog(before_ns).saturating_sub(BURST_NS)
    }
}

/// The limits on the CPU time of one login. It takes no lock, so a core can use it. Clones share the limits.
#[derive(Clone)]
pub struct Throttle {
    /// The limits that apply. That of the subject comes before the total of its role.
    pub(crate) rates: Vec<CpuLimit>,
    pub time: Arc<dyn TimeSource>,
}

impl std::fmt::Debug for Throttle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.rates.fmt(f)
    }
}

impl Throttle {
    /// Counts CPU time that a computation has used. If it must pause, returns the time of the monotonic clock at which it
    /// may continue. All times are in nanoseconds.
    pub fn charge(&self, cpu_ns: u64) -> Option<u64> {
        let now_ns = self.time.monotonic_ns();
        let pause_ns = charge_all(&self.rates, cpu_ns, now_ns);
        (pause_ns > 0).then_some(now_ns + pause_ns)
    }

    /// If the CPU time is used up, returns the time of the monotonic clock at which new work may begin, in nanoseconds.
    pub fn paused_until_ns(&self) -> Option<u64> {
        self.charge(0)
    }
}

/// Returns the longest pause that one of `rates` asks for, in nanoseconds.
fn charge_all(rates: &[CpuLimit], mut cpu_ns: u64, now_ns: u64) -> u64 {
    let mut pause_ns = 0;
    for rate in rates {
        let shared_ns = cpu_ns.min(rate.shared_room_ns(now_ns));
        pause_ns = pause_ns.max(rate.charge(cpu_ns, now_ns));
        cpu_ns = shared_ns;
    }
    pause_ns
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds of CPU time that busy threads get in ten seconds.
    fn granted_ms(ms_per_second: u64, threads: usize) -> u64 {
        let rate = CpuLimit {
            rate: Rate::of_time(ms_per_second),
            reserved_ns: Arc::default(),
        };
        let (mut clocks, mut used_ns) = (vec![0; threads], 0);
        while let Some(now_ns) = clocks.iter_mut().min().filter(|ns| **ns < 10_000_000_000) {
            used_ns += QUANTUM_NS;
            *now_ns += QUANTUM_NS + rate.charge(QUANTUM_NS, *now_ns + QUANTUM_NS);
        }
        used_ns / 1_000_000
    }

    #[test]
    fn a_long_step_delays_its_subject_and_not_the_role() {
        const SECOND_NS: u64 = 1_000_000_000;
        let rates = [10, 500].map(|ms_per_second| CpuLimit {
            rate: Rate::of_time(ms_per_second),
            reserved_ns: Arc::default(),
        });
        let pause_ns = charge_all(&rates, SECOND_NS / 5, 0);
        assert_eq!(pause_ns, 20 * SECOND_NS - BURST_NS);
        assert_eq!(charge_all(&rates[1..], 0, 0), 0);
    }

    #[test]
    fn any_number_of_threads_shares_the_rate() {
        assert_eq!(granted_ms(1000, 1), 10_000);
        for (ms_per_second, threads) in [(100, 1), (100, 16), (1000, 16), (3000, 16)] {
            let granted = granted_ms(ms_per_second, threads);
            assert!(
                granted.abs_diff(10 * ms_per_second) <= ms_per_second / 5,
                "{granted}"
            );
        }
    }
}
