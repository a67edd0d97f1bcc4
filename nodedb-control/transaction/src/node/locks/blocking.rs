//! How long each end user may still block background jobs with its locks (B2).

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use nodedb_bridge::budget::time_budget::TimeBudget;
use nodedb_types::limits::{BLOCKING_MS_MAX, BLOCKING_PERIOD_MS};

use crate::node::principal::PrincipalId;

/// The budgets of the restricted logins that have blocked a job recently.
#[derive(Default)]
pub struct Blocking(Mutex<HashMap<PrincipalId, (TimeBudget, u64)>>);

impl Blocking {
    /// Charges a login for a job that has waited `waited_ns`. Returns false if its budget does not cover that.
    pub fn spend(&self, login: PrincipalId, waited_ns: u64, now_ns: u64) -> bool {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|_, (budget, _)| !budget.is_full(now_ns));
        let new = || (TimeBudget::new(BLOCKING_MS_MAX, BLOCKING_PERIOD_MS), 0);
        let (budget, charged_until_ns) = all.entry(login).or_insert_with(new);
        // Time in which several jobs wait counts once.
        let fits = budget.spend(
            waited_ns.min(now_ns.saturating_sub(*charged_until_ns)),
            now_ns,
        );
        if fits {
            *charged_until_ns = now_ns.max(*charged_until_ns);
        }
        fits
    }
}
