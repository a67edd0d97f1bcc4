//! Counts what roles and subjects use of their budgets (B2).
//!
//! Each subject has a meter, and so has each role as a whole. An [`Allowance`] pairs these two with the limits of one login.
//! The subject's meter is asked first, so a subject that is refused takes nothing from the others. A rate allows a burst of
//! one period.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use nodedb_types::limits::BUDGET_REFUSAL_PAUSE_MS;
use nodedb_types::role::{Role, Subject};
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, RoleId};

use super::account::MemoryPool;
use super::heap_limit::Group;
use super::rate::Rate;
use super::share::{Claimant, lock};
use super::throttle::{CpuLimit, Throttle};
use super::write_meter::{DAY_NS, DailyBytes, WriteMeter, Written};
use crate::clock::TimeSource;

const SECOND_NS: u64 = 1_000_000_000;
/// A meter that was unused for so long is discarded (B1), as soon as all of its daily rates are available again.
const MINUTE_NS: u64 = 60 * SECOND_NS;
/// The time between two refusals of a subject that has many clients, as far as [`REFUSAL_PAUSE_NS_MAX`] allows.
const REFUSAL_INTERVAL_NS: u64 = SECOND_NS / 20;
const REFUSAL_PAUSE_NS_MAX: u64 = 2 * SECOND_NS;
/// A subject whose CPU time is used up for longer than this gets no further requests.
const CPU_BACKLOG_NS_MAX: u64 = 10 * SECOND_NS;

/// Returns the rate of a limit whose value is `most`.
fn rate(limit: Limit, most: u64) -> Rate {
    let period_ns = match limit {
        Limit::RequestsPerSecond => SECOND_NS,
        Limit::SystemBytesPerDay | Limit::WrittenBytesPerDay => DAY_NS,
        _ => MINUTE_NS,
    };
    Rate {
        units: most,
        period_ns,
    }
}

/// Whose use a meter counts, within one role.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Scope {
    /// All sessions of the role.
    Total,
    /// One subject, or all logins that have none.
    Each(Option<Subject>),
    /// The logins that are not restricted and have no budget. They take nothing from the restricted ones without a subject.
    Defaults,
}

/// What one meter has counted.
#[derive(Clone, Default)]
pub struct Use {
    /// For a rate, the time at which all of it is available again. For any other limit, the units that are held.
    counts: BTreeMap<Limit, u64>,
    memory: Weak<MemoryPool>,
    /// Replaces `memory` if the budget is above the role's fair share.
    granted: Weak<MemoryPool>,
    pub measured: Arc<Group>,
    /// See [`CpuLimit::reserved_ns`].
    cpu_reserved_ns: Arc<AtomicU64>,
    written: Arc<Written>,
    /// Whether a [`CommitPermit`] of the subject exists.
    is_committing: bool,
    /// When the last refusal is due.
    refused_ns: u64,
    used_ns: u64,
    pub requests: u64,
    pub refusals: u64,
}

impl Use {
    /// The units of a limit, such as sessions, that are held now.
    pub fn held(&self, limit: Limit) -> u64 {
        self.counts.get(&limit).copied().unwrap_or(0)
    }

    pub fn memory_bytes(&self) -> usize {
        let pools = [&self.memory, &self.granted].map(Weak::upgrade);
        pools.iter().flatten().map(|pool| pool.used()).sum()
    }

    /// Returns the part of `parent` that the sessions of this meter share.
    fn pool(&mut self, parent: &Arc<MemoryPool>, most: Option<u64>) -> Arc<MemoryPool> {
        let limit = most
            .map_or(usize::MAX, |bytes| bytes as usize)
            .min(parent.limit());
        let known = self.memory.upgrade().filter(|pool| pool.limit() == limit);
        let pool = known.unwrap_or_else(|| parent.part(limit));
        self.memory = Arc::downgrade(&pool);
        pool
    }
}

type Meter = Arc<Mutex<Use>>;

/// The meters of a node.
#[derive(Default)]
pub struct Meters(Mutex<Table>);

#[derive(Default)]
struct Table {
    meters: BTreeMap<(RoleId, Scope), Meter>,
    /// When unused meters are discarded next.
    sweep_ns: u64,
}

impl Meters {
    /// Returns the allowance of a login. `role` has its budget. `now_ns` is from the monotonic clock.
    pub fn allowance(
        &self,
        role: &Arc<Role>,
        subject: Option<&Subject>,
        is_restricted: bool,
        now_ns: u64,
    ) -> Allowance {
        let mut table = lock(&self.0);
        if now_ns >= table.sweep_ns {
            table.sweep_ns = now_ns + MINUTE_NS;
            table.meters.retain(|_, meter| {
                let is_shared = Arc::strong_count(meter) > 1;
                let own = lock(meter);
                let written_ns = own.written.full_ns.load(Ordering::Relaxed);
                let full_ns = own.held(Limit::SystemBytesPerDay).max(written_ns);
                is_shared || now_ns < full_ns.max(own.used_ns + MINUTE_NS)
            });
        }
        let own = if is_restricted || !role.budget.is_empty() {
            Scope::Each(subject.cloned())
        } else {
            Scope::Defaults
        };
        let scopes = [own, Scope::Total];
        Allowance {
            meters: scopes.map(|scope| {
                table
                    .meters
                    .entry((role.payer(), scope))
                    .or_default()
                    .clone()
            }),
            role: role.clone(),
            is_restricted,
            limits_writes: true,
        }
    }

    /// Returns the use of the meters for which `is_wanted` returns true.
    pub fn uses(&self, is_wanted: impl Fn(RoleId, &Scope) -> bool) -> Vec<(RoleId, Scope, Use)> {
        let table = lock(&self.0);
        let wanted = table
            .meters
            .iter()
            .filter(|((role, scope), _)| is_wanted(*role, scope));
        wanted
            .map(|((role, scope), meter)| (*role, scope.clone(), lock(meter).clone()))
            .collect()
    }
}

/// The budget of one login, with the meters of its subject and its role.
#[derive(Clone)]
pub struct Allowance {
    role: Arc<Role>,
    is_restricted: bool,
    limits_writes: bool,
    meters: [Meter; 2],
}

/// One unit of a limit, such as a session. Dropping it releases the unit.
pub struct Held {
    meters: [Meter; 2],
    limit: Limit,
}

impl Drop for Held {
    fn drop(&mut self) {
        for meter in &self.meters {
            *lock(meter).counts.entry(self.limit).or_insert(1) -= 1;
        }
    }
}

/// Units of a rate that were spent on work which can still be rolled back. Dropping it refunds them.
pub struct Payment {
    allowance: Allowance,
    limit: Limit,
    units: u64,
}

impl Payment {
    /// Makes the payment final, so that dropping it refunds nothing.
    pub fn settle(&mut self) {
        self.units = 0;
    }
}

impl Drop for Payment {
    fn drop(&mut self) {
        let (limit, units) = (self.limit, self.units);
        // A refund is never refused.
        let _ = self.allowance.advance(limit, |full_ns, most| {
            Some(rate(limit, most).refund(full_ns, units))
        });
    }
}

/// The permission for one large commit. The time for which it exists counts against [`Limit::CommitTimePerSecond`].
pub struct CommitPermit {
    allowance: Allowance,
    time: Arc<dyn TimeSource>,
    from_ns: u64,
}

impl Drop for CommitPermit {
    fn drop(&mut self) {
        let now_ns = self.time.monotonic_ns();
        let mut used_ns = now_ns.saturating_sub(self.from_ns);
        let limit = Limit::CommitTimePerSecond;
        for (meter, most) in self
            .allowance
            .meters
            .iter()
            .zip(self.allowance.values(limit))
        {
            let mut own = lock(meter);
            (own.is_committing, own.used_ns) = (false, now_ns);
            if let Some(ms_per_second) = most {
                let rate = Rate::of_time(ms_per_second);
                // A commit costs a minute at most, and the role pays for no more than the subject does.
                used_ns = used_ns.min(rate.units_in(MINUTE_NS));
                let full_ns = rate.overdraw(own.held(limit), used_ns, self.from_ns);
                own.counts.insert(limit, full_ns.min(now_ns + MINUTE_NS));
            }
        }
    }
}

impl Allowance {
    /// Lifts the limits on how much and how fast the login writes.
    #[must_use]
    pub fn writing_freely(self) -> Allowance {
        Allowance {
            limits_writes: false,
            ..self
        }
    }

    /// Whether each statement and request must be counted. The defaults of a login that is not restricted bound only what
    /// it holds, so its everyday statements take no lock of the meters.
    pub fn counts_requests(&self) -> bool {
        self.is_restricted || !self.role.budget.is_empty()
    }

    /// Returns the time of the monotonic clock before which no large commit is permitted, in nanoseconds.
    pub fn commit_due_ns(&self) -> u64 {
        let limit = Limit::CommitTimePerSecond;
        let limited = self.meters.iter().zip(self.values(limit));
        let full_ns = limited.filter_map(|(meter, most)| most.map(|_| lock(meter).held(limit)));
        full_ns.max().unwrap_or(0).saturating_sub(SECOND_NS)
    }

    /// Permits a large commit. Fails with 53N01 while the subject has another one, or has used up its time for them.
    pub fn permit_commit(&self, time: &Arc<dyn TimeSource>) -> Result<CommitPermit> {
        let (limit, now_ns) = (Limit::CommitTimePerSecond, time.monotonic_ns());
        let mut uses = self.meters.each_ref().map(|meter| lock(meter));
        for (own, most) in uses.iter().zip(self.values(limit)) {
            if let Some(most) = most
                && (uses[0].is_committing || own.held(limit) > now_ns + SECOND_NS)
            {
                return Err(limit.exceeded(most));
            }
        }
        uses[0].is_committing = true;
        Ok(CommitPermit {
            allowance: self.clone(),
            time: time.clone(),
            from_ns: now_ns,
        })
    }

    /// Fails with 53N01 if the subject is so far beyond its CPU time that a request would only add to that.
    fn check_cpu_backlog(&self, now_ns: u64) -> Result<()> {
        let reserved_ns = || {
            lock(&self.meters[0])
                .cpu_reserved_ns
                .load(Ordering::Relaxed)
        };
        match self.values(Limit::CpuPerSecond) {
            [Some(most), _] if reserved_ns() > now_ns + CPU_BACKLOG_NS_MAX => {
                Err(Limit::CpuPerSecond.exceeded(most))
            }
            _ => Ok(()),
        }
    }

    /// Returns the lower of the subject's and the role's value of a limit, or `None` if it is unlimited.
    pub fn limit(&self, limit: Limit) -> Option<u64> {
        self.values(limit).into_iter().flatten().min()
    }

    fn values(&self, limit: Limit) -> [Option<u64>; 2] {
        use Limit::{
            CommitTimePerSecond, ModelCallsPerMinute, SystemBytesPerDay, TransactionBytes,
            WrittenBytesPerDay,
        };
        const OF_WRITES: [Limit; 5] = [
            TransactionBytes,
            CommitTimePerSecond,
            WrittenBytesPerDay,
            SystemBytesPerDay,
            ModelCallsPerMinute,
        ];
        if !self.limits_writes && OF_WRITES.contains(&limit) {
            return [None; 2];
        }
        let budget = &self.role.budget;
        [
            budget.of_each(limit, self.is_restricted),
            budget.of_total(limit),
        ]
    }

    /// Replaces the count of a limit on both meters, or on neither. `next` gets a count and the value of its limit, and
    /// returns `None` to refuse.
    fn advance(&self, limit: Limit, next: impl Fn(u64, u64) -> Option<u64>) -> Result<()> {
        let mut uses = self.meters.each_ref().map(|meter| lock(meter));
        let mut counts = [0; 2];
        for (at, most) in self.values(limit).into_iter().enumerate() {
            let most = most.unwrap_or(u64::MAX);
            counts[at] = next(uses[at].held(limit), most).ok_or_else(|| limit.exceeded(most))?;
        }
        for (own, count) in uses.iter_mut().zip(counts) {
            own.counts.insert(limit, count);
        }
        Ok(())
    }

    /// Takes one unit of a limit. Fails with 53N01 if all are held.
    pub fn take(&self, limit: Limit) -> Result<Held> {
        self.advance(limit, |held, most| (held < most).then_some(held + 1))?;
        let meters = self.meters.clone();
        Ok(Held { meters, limit })
    }

    /// Counts one event against a rate. Fails with 53N01 if it comes too early.
    pub fn spend(&self, limit: Limit, now_ns: u64) -> Result<()> {
        self.spend_units(limit, 1, now_ns)
    }

    /// Counts `units` against a rate until the payment is dropped. Fails with 53N01 if fewer are available.
    pub fn pay(&self, limit: Limit, units: u64, now_ns: u64) -> Result<Payment> {
        self.spend_units(limit, units, now_ns)?;
        Ok(Payment {
            allowance: self.clone(),
            limit,
            units,
        })
    }

    /// Whether at least half of a rate's burst would be left after `units` more.
    pub fn leaves_half(&self, limit: Limit, units: u64, now_ns: u64) -> bool {
        let mut meters = self.meters.iter().zip(self.values(limit));
        meters.all(|(meter, most)| {
            most.map(|most| rate(limit, most)).is_none_or(|rate| {
                rate.overdraw(lock(meter).held(limit), units, now_ns) - now_ns <= rate.period_ns / 2
            })
        })
    }

    fn spend_units(&self, limit: Limit, units: u64, now_ns: u64) -> Result<()> {
        let is_request = limit == Limit::RequestsPerSecond;
        if is_request {
            self.check_cpu_backlog(now_ns)?;
        }
        self.advance(limit, |full_ns, most| {
            rate(limit, most).take(full_ns, units, now_ns)
        })?;
        for meter in &self.meters {
            let mut own = lock(meter);
            own.used_ns = now_ns;
            own.requests += u64::from(is_request);
        }
        Ok(())
    }

    /// Counts a refusal by the budget. Returns the nanoseconds to wait before the client is told. They grow with the
    /// number of the subject's clients that wait, so that more connections do not give it more attempts.
    pub fn refuse(&self, now_ns: u64) -> u64 {
        let [mut own, mut all] = self.meters.each_ref().map(|meter| lock(meter));
        own.refusals += 1;
        all.refusals += 1;
        let backlog_ns =
            (own.refused_ns.saturating_sub(now_ns) + REFUSAL_INTERVAL_NS).min(REFUSAL_PAUSE_NS_MAX);
        own.refused_ns = now_ns + backlog_ns;
        backlog_ns.max(BUDGET_REFUSAL_PAUSE_MS * 1_000_000)
    }

    /// Returns the limits on the CPU time of the login, or `None` if it has none.
    pub fn throttle(&self, time: &Arc<dyn TimeSource>) -> Option<Throttle> {
        let limits = self.meters.iter().zip(self.values(Limit::CpuPerSecond));
        let rates = Vec::from_iter(limits.filter_map(|(meter, most)| {
            Some(CpuLimit {
                rate: Rate::of_time(most?),
                reserved_ns: lock(meter).cpu_reserved_ns.clone(),
            })
        }));
        (!rates.is_empty()).then(|| Throttle {
            rates,
            time: time.clone(),
        })
    }

    fn write_meter(&self, time: &Arc<dyn TimeSource>) -> Option<WriteMeter> {
        let limits = self
            .meters
            .iter()
            .zip(self.values(Limit::WrittenBytesPerDay));
        let limits = Vec::from_iter(limits.filter_map(|(meter, most)| {
            Some(DailyBytes {
                rate: rate(Limit::WrittenBytesPerDay, most?),
                written: lock(meter).written.clone(),
            })
        }));
        let transaction_bytes_max = self.limit(Limit::TransactionBytes);
        let others = transaction_bytes_max.or(self.limit(Limit::CommitTimePerSecond));
        (!limits.is_empty() || others.is_some()).then(|| WriteMeter {
            transaction_bytes_max,
            replaced_bytes: AtomicU64::new(0),
            limits,
            time: time.clone(),
        })
    }

    /// Returns the sessions whose measured memory is added to that of this login.
    pub fn group(&self) -> Arc<Group> {
        lock(&self.meters[0]).measured.clone()
    }

    /// Returns the pool of a login that is not restricted, if its budget gives it more than `share`.
    fn granted(&self, node: &Arc<MemoryPool>, share: &MemoryPool) -> Option<Arc<MemoryPool>> {
        let set = self.role.budget.set_value(Limit::Memory)? as usize;
        let limit = set.min(node.limit_of_roles());
        (!self.is_restricted && limit > share.limit()).then(|| {
            let mut own = lock(&self.meters[0]);
            let known = own.granted.upgrade().filter(|pool| pool.limit() == limit);
            let pool = known.unwrap_or_else(|| node.grant(share.claimant(), limit));
            own.granted = Arc::downgrade(&pool);
            pool
        })
    }

    /// Returns the pool for the statements of the login. `node` is the pool of all statements. A subject gets a fair
    /// share of what its role has.
    pub fn memory(
        &self,
        node: &Arc<MemoryPool>,
        claimant: Claimant,
        time: &Arc<dyn TimeSource>,
    ) -> Arc<MemoryPool> {
        let ([own, all], [each, total]) = (&self.meters, self.values(Limit::Memory));
        let share = node.share_of(claimant.group());
        let pool = self.granted(node, &share).unwrap_or_else(|| {
            let of_role = lock(all).pool(&share, total);
            lock(own).pool(&of_role.share_of(claimant), each)
        });
        let files = super::account::FileLimits {
            temporary_bytes: self.limit(Limit::TemporaryBytes),
            cold_bytes: self.limit(Limit::ColdBytes),
        };
        pool.with_limits(files, self.throttle(time), self.write_meter(time))
    }
}
