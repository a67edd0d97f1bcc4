//! Finds transactions that wait for locks of one another, and has one of them give up.
//!
//! Whoever has waited for a while asks the cores, and the locks that control keeps, who waits for whom. When
//! it is part of a circle, it fails with 40P01.

use std::collections::BTreeSet;

use futures::future::{Either, select};
use nodedb_bridge::plan::LockWait;
use nodedb_bridge::request::Op;
use nodedb_types::{Failure, Result, SqlState, TxnId};

use super::{Command, LockTimeouts, StatementContext};

/// How much longer than the first time a transaction waits before it looks for a deadlock again.
/// Whoever closes a circle finds it; this is for circles that two close at a time.
const LATER_CHECKS: u64 = 10;

/// Awaits work that may wait for locks, within the statement's limits. Fails with 40P01 when its
/// transaction is in a circle of such waits that nobody else has given way in.
pub(crate) async fn unless_deadlocked<T>(
    caller: &StatementContext,
    command: &Command,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    unless_in_circle(caller, command.within.txn, command.patience, work).await
}

/// The same for `who`, which may be a session without a transaction.
pub(super) async fn unless_in_circle<T>(
    caller: &StatementContext,
    who: TxnId,
    patience: LockTimeouts,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let watched = async {
        let mut work = std::pin::pin!(work);
        let first = patience.deadlock_after_ns.unwrap_or(u64::MAX);
        let mut pause = first;
        loop {
            let at = caller.worker.runtime.now_ns().saturating_add(pause);
            let alarm = caller.worker.runtime.sleep_until(at);
            if let Either::Left((done, _)) = select(work.as_mut(), alarm).await {
                return done;
            }
            // Rarely needed, so on the heap: many futures hold this one.
            if let Some(circle) = Box::pin(circle(caller, who)).await?
                && caller.worker.node.victims.enter(who, &circle)
            {
                return Err(
                    Failure::new(SqlState::DeadlockDetected, "deadlock detected")
                        .with_detail(format!(
                            "{} transactions wait for locks of one another.",
                            circle.len()
                        ))
                        .with_hint("Run the transaction again."),
                );
            }
            pause = first.saturating_mul(LATER_CHECKS);
        }
    };
    caller.limits.guard(watched).await?
}

/// The transactions of a circle of waits through `txn`. All its waits are in two reports that follow
/// one another, so they were there at one time.
async fn circle(caller: &StatementContext, txn: TxnId) -> Result<Option<BTreeSet<TxnId>>> {
    let first = lock_waits(caller).await?;
    if find_circle(&first, txn).is_none() {
        return Ok(None);
    }
    let mut second = lock_waits(caller).await?;
    second.retain(|wait| first.contains(wait));
    Ok(find_circle(&second, txn))
}

async fn lock_waits(caller: &StatementContext) -> Result<Vec<(usize, LockWait)>> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = caller
        .worker
        .system_statement(caller.worker.node.clock.now());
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
    let relations = caller.worker.node.relations.waits();
    all.extend(relations.into_iter().map(|wait| (usize::MAX, wait)));
    let advisory = caller.worker.node.advisory.waits();
    all.extend(advisory.into_iter().map(|wait| (usize::MAX - 1, wait)));
    Ok(all)
}

fn find_circle(waits: &[(usize, LockWait)], txn: TxnId) -> Option<BTreeSet<TxnId>> {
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
    let circle: BTreeSet<_> = ahead.intersection(&behind).copied().collect();
    circle.contains(&txn).then_some(circle)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::locks::victims::Victims;

    #[test]
    fn circles_are_found_from_their_members_only() {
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
        let circle: BTreeSet<_> = [1, 2, 3].map(TxnId).into();
        for member in 1..=3 {
            assert_eq!(find_circle(&waits, TxnId(member)), Some(circle.clone()));
        }
        assert_eq!(find_circle(&waits, TxnId(4)), None);
        assert_eq!(find_circle(&waits, TxnId(5)), None);
        let victims = Victims::default();
        assert!(victims.enter(TxnId(2), &circle));
        assert!(!victims.enter(TxnId(3), &circle));
        victims.remove(TxnId(2));
        assert!(victims.enter(TxnId(3), &circle));
    }
}
