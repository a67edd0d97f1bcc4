//! An `INSERT … SELECT` that becomes a load if its query returns many rows.
//!
//! The rows are kept in memory at first. If the query ends soon, they are written like those of any other `INSERT`. Otherwise
//! they and all further rows go to the cores while the query runs ([`super::load`]).

use std::sync::Arc;

use futures::StreamExt;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{OnConflict, RowWrite};
use nodedb_planner::plan::{Folded, Sink, SinkKind, WritePlan, WriteSource};
use nodedb_types::{Failure, Result, SqlState, threshold};

use super::load::Load;
use super::{check_size, write_bytes};
use crate::execute::read::{self, Rows};
use crate::transaction::{StatementContext, changed_meanwhile};

/// A load begins when the rows take more bytes.
const KEPT_BYTES_MAX: usize = 64 << 20;
/// It also begins when they take more than the statement's memory divided by this. A transaction needs several times their
/// size for them.
const KEPT_SHARE: usize = 8;

/// Whether a write is an `INSERT … SELECT` whose rows no later stage and no routine needs.
pub(super) fn can_load(context: &StatementContext, plan: &WritePlan) -> bool {
    let WriteSource::Read { sink, .. } = &plan.source else {
        return false;
    };
    let table = &plan.collection;
    let only_inserts = matches!(
        sink.kind,
        SinkKind::Insert {
            on_conflict: OnConflict::Fail,
            has_arbiters: false
        }
    );
    only_inserts
        && plan.returning.is_none()
        && plan.triggers.is_none()
        && plan.check_queries.is_none()
        && context.routines.is_none()
        && !context.info.inputs.is_restricted
        && !table.is_partitioned()
        && table.materialized.is_none()
        && table.properties.versioning.is_none()
        && !table.properties.takes_part_in_sync()
}

/// Runs the query of a write for which [`can_load`] is true. Returns the number of rows if they were loaded, which completes
/// the statement. Otherwise nothing is written, and `plan` has the rows in place of its query.
pub(super) async fn run(context: &StatementContext, plan: &mut WritePlan) -> Result<Option<u64>> {
    let source = std::mem::replace(&mut plan.source, WriteSource::Keyed(Vec::new()));
    let WriteSource::Read { read, sink } = source else {
        return Err(Failure::internal("a load without a query"));
    };
    let mut query = Query {
        batches: read::start(context.clone(), *read).await?,
        sink,
    };
    let account = context.account();
    let mut kept_max = threshold(KEPT_BYTES_MAX, 4096).min(account.limit() / KEPT_SHARE);
    let (mut kept, mut memory) = (Vec::new(), Charge::new(account));
    while let Some(rows) = query.next(context).await? {
        let more: usize = rows.iter().map(write_bytes).sum();
        kept.push(rows);
        if memory.bytes() + more > kept_max {
            let begun = Load::of_insert(context, &plan.collection).await;
            match begun.map_err(|failure| explained(context, failure))? {
                Some(load) => {
                    let loaded = query.load(context, load, kept, memory).await;
                    return loaded
                        .map(Some)
                        .map_err(|failure| explained(context, failure));
                }
                // A constraint of the table needs all rows at once.
                None => kept_max = usize::MAX,
            }
        }
        check_size(context, memory.bytes() + more)?;
        memory.add(more)?;
    }
    context.wait_for_sequences().await?;
    let rows = kept.into_iter().flatten().collect();
    plan.source = WriteSource::Keyed(query.sink.check_distinct(rows)?);
    Ok(None)
}

/// Outside of a transaction a load does not wait for locks. The statement then runs again, as after any other conflict.
fn explained(context: &StatementContext, failure: Failure) -> Failure {
    if context.command.is_none() && failure.code() == SqlState::LockNotAvailable {
        changed_meanwhile().retryable()
    } else {
        failure
    }
}

/// The running query of an `INSERT`.
struct Query {
    batches: Rows,
    sink: Arc<Sink>,
}

impl Query {
    /// Returns the writes for the next batch of rows.
    async fn next(&mut self, context: &StatementContext) -> Result<Option<Vec<RowWrite>>> {
        let Some(batch) = context.deadline.guard(self.batches.next()).await? else {
            return Ok(None);
        };
        match context.fold(&self.sink, batch?).await? {
            Folded::Writes(rows) => Ok(Some(rows)),
            Folded::Staged(_) => Err(Failure::internal("an insertion that changes rows")),
        }
    }

    /// Loads the rows in `kept`, which `memory` counts, and then the rest. Returns their number.
    async fn load(
        mut self,
        context: &StatementContext,
        mut load: Load,
        kept: Vec<Vec<RowWrite>>,
        memory: Charge,
    ) -> Result<u64> {
        let pushed: Result<()> = async {
            for rows in kept {
                load.push_all(&rows).await?;
                context.deadline.yield_now().await?;
            }
            drop(memory);
            while let Some(rows) = self.next(context).await? {
                load.push_all(&rows).await?;
                load.send_full().await?;
            }
            Ok(())
        }
        .await;
        drop(self);
        match pushed {
            Ok(()) => load.finish().await,
            Err(failure) => Err(load.give_up(failure).await),
        }
    }
}
