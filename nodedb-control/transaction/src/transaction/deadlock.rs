//! Deadlock detection.
//!
//! A transaction that has waited for a while collects the wait-for graph from the cores and from the lock tables of
//! control. If it is part of a cycle, it becomes the victim and fails with 40P01. A background job also uses the
//! graph for [`super::preemption`].

use std::collections::BTreeSet;

use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::plan::LockWait;
use nodedb_bridge::request::Op;
use nodedb_query::settings::lock_timeouts::LockTimeouts;
use nodedb_types::{Failure, Result, SqlState, TxnId};

use super::preemption::{Waiter, preempt_until};
use super::{Command, StatementContext};
use crate::node::activity::RowLockWait;

/// Later checks are this many times further apart than the first. The transaction that closes a cycle finds it, so they
/// matter only when two close it at the same time.
const LATER_CHECKS: u64 = 10;

/// Where a wait is, if not on the core of that number.
const RANGES: usize = usize::MAX - 2;
const ADVISORY: usize = usize::MAX - 1;
const TABLES: usize = usize::MAX;

/// Awaits work that may wait for locks, until the deadline. Fails with 40P01 if the transaction is chosen as the victim
/// of a wait-for cycle.
pub(crate) async fn unless_deadlocked<T>(
    context: &StatementContext,
    command: &Command,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    unless_in_cycle(
        context,
        command.transaction_ref.txn,
        command.lock_timeouts,
        work,
    )
    .await
}

/// Awaits work that may wait for locks, and fails with 40P01 if `who` is chosen as a deadlock victim. `who` identifies a
/// transaction, or a session that is not in one.
pub(super) async fn unless_in_cycle<T>(
    context: &StatementContext,
    who: TxnId,
    lock_timeouts: LockTimeouts,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let checked = async {
        let mut work = std::pin::pin!(work);
        let first = lock_timeouts.deadlock_after_ns.unwrap_or(u64::MAX);
        let mut pause = first;
        let (mut shown, preempting) = (None, Waiter::of(context, who));
        loop {
            let at = context.worker.runtime.now_ns().saturating_add(pause);
            let alarm: LocalBoxFuture<'_, ()> = if let Some(waiter) = preempting {
                let graph = async || lock_waits(context).await;
                Box::pin(preempt_until(&context.worker, waiter, at, graph))
            } else {
                context.worker.runtime.sleep_until(at)
            };
            if let Either::Left((done, _)) = select(work.as_mut(), alarm).await {
                return done;
            }
            let victims = &context.worker.node.victims;
            let departed = victims.departed();
            // Rarely needed, so on the heap: many futures hold this one.
            let found = Box::pin(cycle(context, who, &mut shown)).await?;
            if (found.as_ref()).is_some_and(|cycle| victims.has_yielding(who, cycle)) {
                pause = first;
                continue;
            }
            if let Some(cycle) = found
                && victims.enter(who, &cycle, departed)
            {
                context.worker.database_counters().deadlocks.add(1);
                return Err(
                    Failure::new(SqlState::DeadlockDetected, "deadlock detected")
                        .with_detail(format!(
                            "{} transactions are waiting for each other's locks.",
                            cycle.len()
                        ))
                        .with_hint("Run the transaction again."),
                );
            }
            let is_conclusive = victims.departed() == departed;
            pause = first.saturating_mul(if is_conclusive { LATER_CHECKS } else { 1 });
        }
    };
    context.deadline.guard(checked).await?
}

/// The transactions of a wait-for cycle through `txn`. Each edge is in two consecutive reports, so all existed at the
/// same time. `shown` gets the wait for row or range locks that `pg_locks` shows.
async fn cycle(
    context: &StatementContext,
    txn: TxnId,
    shown: &mut Option<RowLockWait>,
) -> Result<Option<BTreeSet<TxnId>>> {
    let first = lock_waits(context).await?;
    if let Some(command) = &context.command
        && first.iter().any(|(_, wait)| wait.waiter == txn)
    {
        command.transaction.deferred.replay.has_waited.set(true);
    }
    let of_rows = first
        .iter()
        .filter(|(place, wait)| *place < ADVISORY && wait.waiter == txn);
    let holders: BTreeSet<TxnId> = of_rows.map(|(_, wait)| wait.holder).collect();
    drop(shown.take());
    let activity = context.worker.node.sessions.activity(context.session);
    *shown = activity.map(|activity| activity.wait_for_rows(holders.into_iter().collect()));
    if find_cycle(&first, txn).is_none() {
        return Ok(None);
    }
    let mut second = lock_waits(context).await?;
    second.retain(|wait| first.contains(wait));
    Ok(find_cycle(&second, txn))
}

async fn lock_waits(context: &StatementContext) -> Result<Vec<(usize, LockWait)>> {
    let dispatcher = &context.worker.dispatcher;
    let statement = context
        .worker
        .system_statement(context.worker.node.clock.now());
    let readers = dispatcher.broadcast(&statement, |_| Op::Waits).await;
    let waits = readers.into_iter().map(|r| dispatcher.lock_waits(r));
    let mut all = Vec::new();
    for (core, waits) in futures::future::join_all(waits)
        .await
        .into_iter()
        .enumerate()
    {
        all.extend(waits?.into_iter().map(|wait| (core, wait)));
    }
    let relations = context.worker.node.relations.waits();
    all.extend(relations.into_iter().map(|wait| (TABLES, wait)));
    let ranges = context.worker.node.ranges.waits();
    all.extend(ranges.into_iter().map(|wait| (RANGES, wait)));
    let advisory = context.worker.node.advisory.waits();
    all.extend(advisory.into_iter().map(|wait| (ADVISORY, wait)));
    Ok(all)
}

fn find_cycle(waits: &[(usize, LockWait)], txn: TxnId) -> Option<BTreeSet<TxnId>> {
    // Those from which `txn` can be reached, and those that can be reached from it.
    let closure = |next: &dyn Fn(&LockWait) -> (TxnId, TxnId)| {
        let mut found = BTreeSet::new();
        let mut left = vec![txn];
        while let Some(at) = left.pop() {
            for (_, wait) in waits {
                let (from, to) = next(wait);
                if from == at && found.insert(to) {
                    left.push(to);
                }
            }
        }
        found
    };
    let ahead = closure(&|wait| (wait.waiter, wait.holder));
    let behind = closure(&|wait| (wait.holder, wait.waiter));
    let cycle: BTreeSet<_> = ahead.intersection(&behind).copied().collect();
    cycle.contains(&txn).then_some(cycle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::locks::victims::Victims;

    #[test]
    fn cycles_are_found_from_their_members_only() {
        let wait = |id: u64, waiter: u64, holder: u64| {
            let (waiter, holder) = (TxnId(waiter), TxnId(holder));
            (0, LockWait { id, waiter, holder })
        };
        let waits = [
            wait(0, 1, 2),
            wait(1, 2, 3),
            wait(2, 3, 1),
            wait(3, 4, 1),
            wait(4, 3, 5),
        ];
        let cycle: BTreeSet<_> = [1, 2, 3].map(TxnId).into();
        for member in 1..=3 {
            assert_eq!(find_cycle(&waits, TxnId(member)), Some(cycle.clone()));
        }
        assert_eq!(find_cycle(&waits, TxnId(4)), None);
        assert_eq!(find_cycle(&waits, TxnId(5)), None);
        let victims = Victims::default();
        assert!(victims.enter(TxnId(2), &cycle, 0));
        assert!(!victims.enter(TxnId(3), &cycle, 0));
        victims.remove(TxnId(2));
        // It has read the graph before the first victim left.
        assert!(!victims.enter(TxnId(3), &cycle, 0));
        assert!(victims.enter(TxnId(3), &cycle, victims.departed()));
    }
}
