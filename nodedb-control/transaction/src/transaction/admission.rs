//! Admits the large commits of a client at the rate of its limit `commit_time_per_second` (B2).
//!
//! A core applies the commits of a table in log order, and scans wait for those that they must see. So a large commit delays
//! other clients, and it cannot pause once it has begun. Instead it waits beforehand for a [`CommitPermit`], which it keeps until
//! all cores have applied and indexed its rows.

use nodedb_bridge::budget::meter::CommitPermit;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Result, TxnId};

use super::{Isolation, StatementContext, Transaction};

/// A commit with more rows and entries of unique indexes is large.
const SMALL_ROWS_MAX: usize = 256;
/// A commit with more bytes, as `transaction_bytes` counts them, is large.
const SMALL_BYTES_MAX: u64 = 128 << 10;
/// How often a waiting commit asks for its permit, in nanoseconds.
const RETRY_NS: u64 = 10_000_000;

/// The permission for a transaction to commit.
pub(super) struct Admission {
    /// Only a large commit has one.
    pub permit: Option<CommitPermit>,
}

/// Whether the statement's login may need a permit to commit so much.
pub fn is_large(context: &StatementContext, rows: usize, bytes: u64) -> bool {
    (rows > SMALL_ROWS_MAX || bytes > SMALL_BYTES_MAX) && context.deadline.write_meter().is_some()
}

/// Before the first write of a transaction, forgets the old rows of those that were rolled back.
pub(crate) fn begin_write(context: &StatementContext) {
    let mut open = context.command.iter();
    if let Some(meter) = context.deadline.write_meter()
        && open.all(|own| own.transaction.shards.borrow().writes == 0)
    {
        meter.take_replaced();
    }
}

/// Waits until a transaction that has written `rows` rows may commit. `other_bytes` counts its old rows and messages.
/// Returns `None` if it needs no permit.
///
/// Fails with 53N01 if the statement would time out first, and with 57014 if it is cancelled.
pub(super) async fn permit(
    context: &StatementContext,
    txn: TxnId,
    rows: usize,
    other_bytes: u64,
) -> Result<Option<CommitPermit>> {
    let (worker, deadline) = (&context.worker, &context.deadline);
    let bytes = worker.dispatcher.written_bytes(txn) + other_bytes;
    if !is_large(context, rows, bytes) {
        return Ok(None);
    }
    let activity = worker.node.sessions.activity(context.session);
    let allowance = activity.and_then(|own| own.allowance.clone());
    let Some(allowance) = allowance.filter(|own| own.limit(Limit::CommitTimePerSecond).is_some())
    else {
        return Ok(None);
    };
    loop {
        let next_ns = allowance
            .commit_due_ns()
            .max(worker.runtime.now_ns() + RETRY_NS);
        let is_last = deadline.deadline_ns.is_some_and(|ns| ns <= next_ns);
        match allowance.permit_commit(worker.node.clock.time()) {
            Err(_) if !is_last => deadline.guard(worker.runtime.sleep_until(next_ns)).await?,
            result => return result.map(Some),
        }
    }
}

/// Gets the [`permit`] of an open transaction. Only the first call can wait, so a commit calls it before it locks
/// something that all clients need.
pub async fn admit(context: &StatementContext, transaction: &Transaction) -> Result<()> {
    let (meter, deferred) = (context.deadline.write_meter(), &transaction.deferred);
    let Some(meter) = meter.filter(|_| deferred.admission.borrow().is_none()) else {
        return Ok(());
    };
    let (rows, old_bytes) = (
        transaction.shards.borrow().writes as usize,
        meter.take_replaced(),
    );
    let other_bytes = old_bytes + deferred.messages.bytes() as u64;
    let permit = Box::pin(permit(context, transaction.id, rows, other_bytes)).await?;
    // A client can make such a commit fail after its old rows were logged, and then repeat it.
    if transaction.isolation() == Isolation::Serializable {
        meter.take(
            old_bytes,
            context.worker.dispatcher.written_bytes(transaction.id),
        )?;
    }
    deferred.admission.replace(Some(Admission { permit }));
    Ok(())
}
