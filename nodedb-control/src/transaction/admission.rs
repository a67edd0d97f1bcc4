//! Admits the large commits of a client at the rate of its limit `commit_time_per_second` (B2).
//!
//! A core applies commits in log order, and scans wait for the commits that they must see. So a large commit delays other
//! clients, and it cannot pause once it has begun. Instead it waits beforehand for a [`CommitPermit`], which it keeps until
//! all cores have applied and indexed its rows.

use nodedb_bridge::meter::CommitPermit;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, TxnId};

use super::{StatementContext, Transaction};

/// A commit with more rows is large.
pub(crate) const FREE_ROWS_MAX: usize = 256;
/// A commit with more bytes, as `transaction_bytes` counts them, is large.
const FREE_BYTES_MAX: u64 = 128 << 10;
/// How often a waiting commit asks for its permit, in nanoseconds.
const RETRY_NS: u64 = 10_000_000;

/// Waits until a transaction that has written `rows` rows may commit. Returns `None` if it needs no permit. Fails with
/// 53N01 if the statement times out first, and with 57014 if it is cancelled.
pub(super) async fn permit(
    context: &StatementContext,
    txn: TxnId,
    rows: usize,
) -> Result<Option<CommitPermit>> {
    let (worker, deadline) = (&context.worker, &context.deadline);
    let Some(meter) = deadline.write_meter() else {
        return Ok(None);
    };
    let bytes = worker.dispatcher.written_bytes(txn) + meter.take_replaced();
    if rows <= FREE_ROWS_MAX && bytes <= FREE_BYTES_MAX {
        return Ok(None);
    }
    let activity = worker.node.sessions.activity(context.session);
    let allowance = activity.and_then(|own| own.allowance.clone());
    let Some(allowance) = allowance.filter(|own| own.limit(Limit::CommitTimePerSecond).is_some())
    else {
        return Ok(None);
    };
    loop {
        let next_ns = worker.runtime.now_ns() + RETRY_NS;
        let is_last = deadline.deadline_ns.is_some_and(|ns| ns <= next_ns);
        match allowance.permit_commit(worker.node.clock.time()) {
            Err(_) if !is_last => deadline.guard(worker.runtime.sleep_until(next_ns)).await?,
            result => return result.map(Some),
        }
    }
}

/// Gets the [`permit`] of an open transaction. Only the first call can wait, so a commit calls it before it locks
/// something that all clients need.
pub(crate) async fn admit(context: &StatementContext, transaction: &Transaction) -> Result<()> {
    if context.deadline.write_meter().is_some() && transaction.deferred.permit.borrow().is_none() {
        let rows = transaction.shards.borrow().writes as usize;
        let permit = Box::pin(permit(context, transaction.id, rows)).await?;
        transaction.deferred.permit.replace(Some(permit));
    }
    Ok(())
}
