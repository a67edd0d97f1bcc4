//! Charges the budget of a client for what its transaction leaves to the server: system state and model calls (B2).
//!
//! A statement pays at once, so concurrent transactions cannot exceed a limit together. A rollback refunds the payment.
//! Otherwise a client that repeats a refused transaction would never have enough for it.

use nodedb_bridge::budget::share::Claimant;
use nodedb_types::role_budget::Limit;
use nodedb_types::{CollectionId, Result};

use super::StatementContext;
use crate::catalog::system::SYNC;
use crate::node::space::system_rows::{self, ROW_BYTES};

/// Counts `units` against a rate, unless the statement is rolled back. Fails with 53N01 if fewer are available.
pub(crate) fn pay(context: &StatementContext, limit: Limit, units: u64) -> Result<()> {
    let worker = &context.worker;
    if units > 0
        && context.deadline.claimant() != Claimant::Superuser
        && let Some(activity) = worker.node.sessions.activity(context.session)
        && let Some(allowance) = &activity.allowance
        && allowance.limit(limit).is_some()
    {
        let command = context.require_command()?;
        let payment = allowance.pay(limit, units, worker.runtime.now_ns())?;
        let mut all = command.transaction.deferred.payments.borrow_mut();
        all.push((command.transaction_ref.command, payment));
    }
    Ok(())
}

/// Counts the model calls that a schema change leaves to an `EMBED` column. `calls` is awaited only if they are limited.
pub async fn pay_for_model_calls(
    context: &StatementContext,
    calls: impl Future<Output = Result<u64>>,
) -> Result<()> {
    let limit = Limit::ModelCallsPerMinute;
    let activity = context.worker.node.sessions.activity(context.session);
    let most = activity.and_then(|own| own.allowance.as_ref()?.limit(limit));
    match most {
        Some(_) => pay(context, limit, calls.await?),
        None => Ok(()),
    }
}

/// Counts rows that the server stores for the client against `system_bytes_per_day`. `sizes` has the bytes of data of each
/// row. Fails with 53N01 if they do not fit.
pub fn pay_for_rows(
    context: &StatementContext,
    sizes: impl IntoIterator<Item = usize>,
) -> Result<()> {
    let bytes: usize = sizes.into_iter().map(|size| ROW_BYTES + size).sum();
    if let Some(command) = &context.command {
        let tried = &command.transaction.deferred.replay.system_bytes;
        tried.update(|sum| sum + bytes as u64);
    }
    pay(context, Limit::SystemBytesPerDay, bytes as u64)
}

/// Counts a value of another writer that a sync conflict keeps. Such values have a daily amount of their own, as large as
/// `written_bytes_per_day`. Fails with 53N01 if it is used up, and with 53100 as [`pay_for_new_row`] does.
pub async fn pay_for_lost_value(context: &StatementContext, bytes: usize) -> Result<()> {
    pay(context, Limit::WrittenBytesPerDay, bytes as u64)?;
    system_rows::admit(&context.worker, context.deadline.claimant(), SYNC, bytes).await
}

/// Like [`pay_for_rows`], for a row of `table` that the client could add without end. It must also fit the quota of the
/// database and the disk space of the role, or this fails with 53100.
pub async fn pay_for_new_row(
    context: &StatementContext,
    table: CollectionId,
    bytes: usize,
) -> Result<()> {
    pay_for_rows(context, [bytes])?;
    system_rows::admit(
        &context.worker,
        context.deadline.claimant(),
        table,
        ROW_BYTES + bytes,
    )
    .await
}
