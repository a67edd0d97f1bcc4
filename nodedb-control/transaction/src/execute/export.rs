//! The rows of `COPY … TO`, in an order that does not depend on where they are stored.
//!
//! The order of a scan follows from the hash seed, the number of cores and the row ids, so it changes with a restore. An
//! export of one table is sorted by the primary key instead. Without one it is sorted by the hidden key, which ascends with
//! the inserts. So a restored database gives the same dump.
//!
//! A dump must not fail for lack of memory or temporary space. Rows beyond [`SORTED_EXPORT_BYTES_MAX`] are therefore not
//! spilled: the table is read again and sent in the order of its scan.

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::interleave_record_batch;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{Output, OutputColumn, SetQuery};
use nodedb_bridge::reply::Frame;
use nodedb_expr::catalog::ResultColumn;
use nodedb_planner::plan::{Plan, SetPlan};
use nodedb_types::limits::{FRAME_BYTES_MAX, SORTED_EXPORT_BYTES_MAX, SORTED_EXPORT_SHARE};
use nodedb_types::{Failure, Result, SqlState};

use super::compute::offload;
use super::read::{self, Rows};
use crate::transaction::StatementContext;
use nodedb_dispatch::collect::{Gathered, unexpected};
use nodedb_dispatch::route::into_chunks;

/// A batch, and a row in it.
type Position = (usize, usize);

/// Starts the query of a `COPY … TO`, whose result has these `columns`. A plain export of one table is sorted by key,
/// so that the same data gives the same dump. The sort is skipped if it does not fit in memory, or if the export omits
/// a primary key column.
pub fn start(
    context: StatementContext,
    plan: Plan,
    columns: &[ResultColumn],
) -> LocalBoxFuture<'_, Result<Rows>> {
    Box::pin(async move {
        if let Plan::Set(set) = &plan
            && let Some(query) = with_keys(set, columns)
        {
            match context.deadline.guard(sorted(&context, set, query)).await? {
                Err(failure) if failure.code() == SqlState::OutOfMemory => {}
                rows => return rows,
            }
        }
        read::start(context, plan).await
    })
}

/// The query with the key as a last column. `None` if its rows are not to be sorted.
fn with_keys(plan: &SetPlan, columns: &[ResultColumn]) -> Option<SetQuery> {
    let (Output::Rows(output), None, None, 0) =
        (&plan.query.output, &plan.merge, plan.limit, plan.offset)
    else {
        return None;
    };
    // The order must reveal nothing about a column that the role may not read.
    let is_shown = |at: &usize| {
        let mut sources = columns.iter().map(|column| column.source);
        plan.collection.columns[*at].is_hidden
            || sources.any(|source| usize::from(source.number) == at + 1)
    };
    plan.collection.key.iter().all(is_shown).then(|| SetQuery {
        output: Output::Rows([output, &[OutputColumn::Key][..]].concat()),
        ..SetQuery::clone(&plan.query)
    })
}

/// Fails with 53200 if the rows are too large to be sorted.
async fn sorted(context: &StatementContext, plan: &SetPlan, query: SetQuery) -> Result<Rows> {
    let (batches, memory) = gather(context, query).await?;
    let sort = move || Ok((chunks_by_key(&batches), batches));
    let (chunks, batches) = offload(&context.worker, &context.deadline, sort).await?;
    let (computer, projection) = (context.computer(), plan.projection.clone());
    let rows = futures::stream::iter(chunks.into_iter().filter(|chunk| !chunk.is_empty())).then(
        move |chunk| {
            // The rows stay charged as long as the stream lives.
            let _ = &memory;
            let (batch, computer, projection) =
                (take(&batches, &chunk), computer.clone(), projection.clone());
            async move {
                // All rows are ready, so nothing else lets other sessions run.
                tokio::task::yield_now().await;
                computer.project(&projection, batch?).await
            }
        },
    );
    Ok(rows.boxed_local())
}

async fn gather(context: &StatementContext, query: SetQuery) -> Result<(Vec<RecordBatch>, Charge)> {
    let (statement, _guard) = context.snapshot();
    let bytes_max = SORTED_EXPORT_BYTES_MAX.min(statement.account.limit() / SORTED_EXPORT_SHARE);
    let (mut batches, mut memory) = (Vec::new(), Charge::new(statement.account.clone()));
    let replies = Gathered::new(read::ask(context, &statement, &Arc::new(query)).await);
    let keep = |_, frame| {
        let Frame::Batch(batch) = frame else {
            return Err(unexpected(&frame));
        };
        memory.add(batch.get_array_memory_size() + batch.num_rows() * size_of::<Position>())?;
        batches.push(batch);
        if memory.bytes() <= bytes_max {
            Ok(())
        } else {
            Err(Failure::new(
                SqlState::OutOfMemory,
                "the export is too large to be sorted",
            ))
        }
    };
    replies.drain(keep).await?;
    Ok((batches, memory))
}

/// All rows in the order of their last column, in chunks of about a frame. A large row is a chunk by itself.
fn chunks_by_key(batches: &[RecordBatch]) -> Vec<Vec<Position>> {
    let (mut keys, mut row_bytes, mut positions) = (Vec::new(), Vec::new(), Vec::new());
    for (at, batch) in batches.iter().enumerate() {
        keys.push(batch.column(batch.num_columns() - 1).as_binary::<i32>());
        row_bytes.push(batch.get_array_memory_size() / batch.num_rows().max(1));
        positions.extend((0..batch.num_rows()).map(|row| (at, row)));
    }
    // Shards often send runs of ascending keys, which the stable sort only merges.
    positions.sort_by_key(|(batch, row)| keys[*batch].value(*row));
    into_chunks(positions, FRAME_BYTES_MAX, |(batch, _)| row_bytes[*batch])
}

fn take(batches: &[RecordBatch], rows: &[Position]) -> Result<RecordBatch> {
    match rows {
        [(batch, row)] => Ok(batches[*batch].slice(*row, 1)),
        _ => interleave_record_batch(&Vec::from_iter(batches), rows)
            .map_err(|error| Failure::internal(format!("sorting an export: {error}"))),
    }
}
