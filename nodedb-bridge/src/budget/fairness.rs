//! Keeps the tasks of one role from taking all the time of a worker (B2).
//!
//! Tokio polls ready tasks in turn, so a role with many busy sessions makes each round long. A login needs several rounds.
//!
//! 1. A task works for the role of its session. It inherits the role of the task that has spawned it.
//! 2. Long polls add to the debt of that role. Time in which the role has no long poll pays the debt off.
//! 3. At [`DEBT_NS_MAX`] all tasks of the role pause, and the other tasks get many short rounds.
//!
//! Each end user counts as a role of its own.
//!
//! Superusers never pause. A role that keeps a worker busy with long polls loses a ninth of that time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::Waker;

use super::share::Claimant;

/// Shorter polls are not counted, nanoseconds. The steps of ordinary statements are shorter.
const LONG_POLL_NS: u64 = 250_000;
/// The debt at which a role pauses, nanoseconds.
const DEBT_NS_MAX: u64 = 50_000_000;
/// A pause lasts as long as the debt divided by this.
const DEBT_PER_PAUSE: u64 = 8;

/// The fair scheduling state of one worker. It tracks how much worker time each role has overused, and holds the tasks of
/// roles that are paused for it.
#[derive(Default)]
pub struct Fairness {
    /// The database role that is charged for the worker time of the task now running. `None` if that task works for a
    /// superuser, for the node itself, or for a client that has not logged in.
    pub role: Cell<Option<Claimant>>,
    /// For each role with a debt, the time at which it is paid off.
    paid_at_ns: RefCell<BTreeMap<Claimant, u64>>,
    /// For each role that pauses, its ready tasks in their order.
    paused: RefCell<BTreeMap<Claimant, Vec<Waker>>>,
}

impl Fairness {
    /// Sets the role of the running task, and returns the previous one.
    pub fn work_for(&self, role: Option<Claimant>) -> Option<Claimant> {
        self.role.replace(role)
    }

    /// Returns whether the role is paused for using too much of the worker's time. If so, registers `task`, which
    /// [`Fairness::resume`] will wake.
    pub fn holds(&self, role: Claimant, task: &Waker) -> bool {
        let mut paused = self.paused.borrow_mut();
        let tasks = paused.get_mut(&role);
        tasks.map(|tasks| tasks.push(task.clone())).is_some()
    }

    /// Charges `role` for the time from `from_ns` to `until_ns`, during which one of its tasks ran on this worker. If the
    /// role has now exceeded its fair share, returns how many nanoseconds its tasks must pause.
    pub fn count(&self, role: Claimant, from_ns: u64, until_ns: u64) -> Option<u64> {
        let poll_ns = until_ns.saturating_sub(from_ns);
        if poll_ns < LONG_POLL_NS {
            return None;
        }
        let mut paid_at_ns = self.paid_at_ns.borrow_mut();
        paid_at_ns.retain(|_, at_ns| *at_ns > from_ns);
        let debt_ns = paid_at_ns.remove(&role).map_or(0, |at_ns| at_ns - from_ns) + poll_ns;
        if debt_ns < DEBT_NS_MAX {
            paid_at_ns.insert(role, until_ns + debt_ns);
            return None;
        }
        self.paused.borrow_mut().entry(role).or_default();
        Some(debt_ns / DEBT_PER_PAUSE)
    }

    /// Wakes the tasks of a role that was paused for using more than its fair share of the worker's time.
    pub fn resume(&self, role: Claimant) {
        let tasks = self.paused.borrow_mut().remove(&role);
        tasks.into_iter().flatten().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;
    const EVE: Claimant = Claimant::Role(nodedb_types::RoleId(100));

    /// The first pause of a role that has a poll of a millisecond in each period.
    fn first_pause(fairness: &Fairness, period_ns: u64) -> Option<u64> {
        (0..1000).find_map(|at| fairness.count(EVE, at * period_ns, at * period_ns + MS))
    }

    #[test]
    fn only_a_role_that_takes_most_of_the_time_pauses() {
        assert_eq!(first_pause(&Fairness::default(), 2 * MS), None);
        let fairness = Fairness::default();
        assert_eq!(
            first_pause(&fairness, MS),
            Some(DEBT_NS_MAX / DEBT_PER_PAUSE)
        );
        assert!(
            fairness.holds(EVE, Waker::noop())
                && !fairness.holds(Claimant::Role(nodedb_types::RoleId(101)), Waker::noop())
        );
        fairness.resume(EVE);
        assert!(!fairness.holds(EVE, Waker::noop()));
    }
}
