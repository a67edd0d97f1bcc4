//! Limits how often a role runs `VACUUM`, because each run makes all cores write checkpoints (B2).
//!
//! Each run adds to the role's *debt*, a time that shrinks as the clock advances. A run starts only while the debt is small.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use nodedb_bridge::budget::share::Claimant;

/// The debt for starting a run.
const START_NS: u64 = 10_000_000_000;
/// The most debt with which a run starts.
const DEBT_NS_MAX: u64 = 8 * START_NS;
/// The debt for the duration of a run is so many times that duration, up to a limit.
const DURATION_FACTOR: u64 = 4;
const DURATION_DEBT_NS_MAX: u64 = 30 * START_NS;

/// The time at which the debt of each role ends, in nanoseconds of the monotonic clock. Superusers have no limit.
#[derive(Default)]
pub struct VacuumPace(Mutex<BTreeMap<Claimant, u64>>);

impl VacuumPace {
    fn debts(&self, now_ns: u64) -> MutexGuard<'_, BTreeMap<Claimant, u64>> {
        let mut debts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        debts.retain(|claimant, end_ns| *claimant != Claimant::Superuser && *end_ns > now_ns);
        debts
    }

    /// Counts the start of a run. If it is too early for one, the error is the time at which to try again.
    pub fn start(&self, claimant: Claimant, now_ns: u64) -> Result<(), u64> {
        let mut debts = self.debts(now_ns);
        let end_ns = debts.entry(claimant).or_insert(now_ns);
        if *end_ns > now_ns + DEBT_NS_MAX {
            return Err(*end_ns - DEBT_NS_MAX);
        }
        *end_ns += START_NS;
        Ok(())
    }

    /// Counts the duration of a run that has ended, with or without success.
    pub fn end(&self, claimant: Claimant, started_ns: u64, now_ns: u64) {
        let debt_ns = now_ns.saturating_sub(started_ns) * DURATION_FACTOR;
        *self.debts(now_ns).entry(claimant).or_insert(now_ns) += debt_ns.min(DURATION_DEBT_NS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use nodedb_types::RoleId;

    use super::*;

    #[test]
    fn a_role_waits_after_many_runs_or_a_long_one() {
        let pace = VacuumPace::default();
        let [ada, bob] = [1, 2].map(|id| Claimant::Role(RoleId(id)));
        let started = |who| (0..20).filter(|_| pace.start(who, 0).is_ok()).count();
        assert_eq!((started(ada), started(Claimant::Superuser)), (9, 20));
        assert_eq!(pace.start(ada, 0), Err(START_NS));
        assert_eq!(pace.start(bob, 0), Ok(()));
        assert_eq!(pace.start(ada, START_NS), Ok(()));
        pace.end(bob, 0, 5 * START_NS);
        assert_eq!(pace.start(bob, 5 * START_NS), Err(17 * START_NS));
    }
}
