//! Keeps the locks of end users from stalling background jobs (B2), and from making a trusted call time out (S4).
//!
//! While a job waits for a lock, it reads the wait-for graph at short intervals, and charges the time to the restricted
//! logins that it waits for. A session whose login has used up its budget is terminated, which releases its locks. So an
//! ordinary short transaction is never affected, and a client that blocks jobs again and again is stopped at once.
//!
//! The session ends with 57P01 and not with 40001, because its commit may already be under way.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_bridge::plan::LockWait;
use nodedb_types::limits::BLOCKING_CHECK_MS;
use nodedb_types::{Failure, Result, SqlState, TxnId};

use super::StatementContext;
use crate::node::locks::advisory::Owner;
use crate::node::{Node, Worker};

const CHECK_NS: u64 = BLOCKING_CHECK_MS * 1_000_000;
/// The interval doubles up to this while no end user blocks the job.
const CHECK_NS_MAX: u64 = 16 * CHECK_NS;
/// The most that one check charges. The holder may have got the lock late in a long interval.
const CHARGE_NS_MAX: u64 = 4 * CHECK_NS;

/// How long a trusted call waits before it charges anybody. Many calls can wait for the same short transactions.
const CALL_GRACE_NS: u64 = 1_000_000_000;

/// A transaction that preempts the end users for which it waits.
#[derive(Clone, Copy)]
pub(super) struct Waiter {
    txn: TxnId,
    /// When it begins to charge them, in nanoseconds of the monotonic clock.
    from_ns: u64,
    /// Whether it is a trusted call. It then does not charge for the locks of other such calls.
    is_call: bool,
}

impl Waiter {
    /// Returns the waiter for a wait that begins now, or `None` if the statement preempts nobody.
    pub(super) fn of(context: &StatementContext, txn: TxnId) -> Option<Waiter> {
        let is_call = context.deadline.cancel.is_of_call;
        (is_call || context.lock_timeouts.preempts).then(|| Waiter {
            txn,
            from_ns: context.worker.runtime.now_ns() + if is_call { CALL_GRACE_NS } else { 0 },
            is_call,
        })
    }
}

/// Sleeps until `end_ns`, and meanwhile preempts the end users that block `waiter`. `graph` reads the wait-for graph.
pub(super) async fn preempt_until(
    worker: &Worker,
    waiter: Waiter,
    end_ns: u64,
    graph: impl AsyncFn() -> Result<Vec<(usize, LockWait)>>,
) {
    let (runtime, mut pause_ns) = (&worker.runtime, CHECK_NS);
    if waiter.is_call {
        runtime.sleep_until(end_ns.min(waiter.from_ns)).await;
    }
    loop {
        let began_ns = runtime.now_ns();
        runtime.sleep_until(end_ns.min(began_ns + pause_ns)).await;
        if runtime.now_ns() >= end_ns {
            return;
        }
        // The next check for a deadlock reports a failure.
        let waits = graph().await.unwrap_or_default();
        let waited_ns = (runtime.now_ns() - began_ns).min(CHARGE_NS_MAX);
        pause_ns = if charge(&worker.node, &waits, waiter, waited_ns) {
            CHECK_NS
        } else {
            (2 * pause_ns).min(CHECK_NS_MAX)
        };
    }
}

/// Charges the restricted logins that `waiter` waits for, directly or not. Returns false if there are none.
fn charge(node: &Node, waits: &[(usize, LockWait)], waiter: Waiter, waited_ns: u64) -> bool {
    let restricted = |txn: TxnId| {
        let session = Owner::session_named(txn).or_else(|| node.relations.session_of(txn))?;
        if waiter.is_call && node.sessions.is_shielded(session) {
            return None;
        }
        Some((txn, (session, node.sessions.activity(session)?.restricted?)))
    };
    let all: BTreeMap<_, _> = awaited(waits, waiter.txn)
        .into_iter()
        .filter_map(restricted)
        .collect();
    // One that waits for another end user is not at fault, unless they wait for each other.
    let is_waiting = |txn: &TxnId| {
        let mut own = waits.iter().filter(|(_, wait)| wait.waiter == *txn);
        own.any(|(_, wait)| all.contains_key(&wait.holder))
    };
    let are_all_waiting = all.keys().all(is_waiting);
    let now_ns = node.clock.time().monotonic_ns();
    for (txn, (session, login)) in &all {
        if (are_all_waiting || !is_waiting(txn))
            && !node.sessions.blocking.spend(*login, waited_ns, now_ns)
        {
            node.sessions.terminate(*session, has_blocked());
        }
    }
    !all.is_empty()
}

/// Returns the transactions that can be reached from `waiter` in the wait-for graph.
fn awaited(waits: &[(usize, LockWait)], waiter: TxnId) -> BTreeSet<TxnId> {
    let (mut found, mut left) = (BTreeSet::new(), vec![waiter]);
    while let Some(at) = left.pop() {
        let holders = waits.iter().filter(|(_, wait)| wait.waiter == at);
        let holders = holders.map(|(_, wait)| wait.holder);
        left.extend(holders.filter(|holder| found.insert(*holder)));
    }
    found
}

fn has_blocked() -> Failure {
    let message = "terminating connection because its locks have blocked background work";
    Failure::new(SqlState::AdminShutdown, message)
        .with_hint("Connect again, and keep transactions short.")
}
