//! Counts and samples the committed rows of a table, for the planner's statistics.
//!
//! The requests belong to no transaction and take no lock. So they delay no schema change, and are in no read set.

use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{SetExpr, SetQuery};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{Op, Statement};
use nodedb_expr::statistics::{SAMPLE_ROWS, Sampler};
use nodedb_types::{Collection, CollectionId, CoreId, Failure, Result, SqlState};

use super::compute::offload;
use crate::node::Worker;
use crate::node::cancel::Deadline;
use nodedb_dispatch::collect::{broken_off, unexpected};

/// Most bytes of the rows of a sample. A sample that exceeds them is taken again with an eighth of the rows.
const SAMPLE_BYTES_MAX: usize = 16 << 20;

/// Counts the committed rows of a table.
pub fn count(worker: &Worker, table: CollectionId) -> LocalBoxFuture<'_, Result<u64>> {
    Box::pin(async move {
        let catalog = worker.catalog.load();
        let listed = catalog.collection_by_id(table);
        if let Some(cold) = listed.and_then(|own| own.properties.cold.as_ref()) {
            return Ok(cold.set.rows);
        }
        let snapshot = worker.slot.acquire();
        count_at(worker, &worker.system_statement(snapshot.snapshot()), table).await
    })
}

async fn count_at(worker: &Worker, statement: &Arc<Statement>, table: CollectionId) -> Result<u64> {
    let query = Arc::new(SetQuery::count(table, Vec::new(), SetExpr::All));
    let gathered = worker
        .dispatcher
        .gather(statement, |_| Op::Query(query.clone()));
    gathered.await.count().await
}

/// Replaces the row count and the sample of a committed table. Does nothing if the table is dropped or changed meanwhile.
pub fn analyze<'a>(
    worker: &'a Worker,
    table: &'a Arc<Collection>,
    deadline: &'a Deadline,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let outcome = deadline.guard(sample(worker, table, deadline)).await?;
        match worker.catalog.load().collection_by_id(table.id) {
            Some(now) if now.version == table.version => outcome,
            _ => Ok(()),
        }
    })
}

async fn sample(worker: &Worker, table: &Arc<Collection>, deadline: &Deadline) -> Result<()> {
    let (all, catalog) = (&worker.node.sessions.tables, worker.catalog.load());
    let statistics = all.of(table.id);
    let (seen, snapshot) = (statistics.changes(), worker.slot.acquire());
    if let Some(cold) = &table.properties.cold {
        // A sample would fetch files.
        statistics.set_count(cold.set.rows, seen);
        statistics.set_analyzed(seen);
        return Ok(());
    }
    let statement = worker.statement_for(deadline.claimant(), snapshot.snapshot());
    let rows = count_at(worker, &statement, table.id).await?;
    drop(snapshot);
    statistics.set_count(rows, seen);
    let ordered = catalog
        .indexes_of(table.id)
        .filter(|index| index.method == "btree");
    let indexed = Vec::from_iter(ordered.flat_map(|index| index.columns.clone()));
    let sampler = Sampler::new(all, table.clone(), rows, &indexed);
    let (mut wanted, mut sample) = (SAMPLE_ROWS.min(rows), None);
    while wanted > 0 {
        match fetch(worker, deadline, &sampler, wanted).await {
            Err(failure) if failure.code() == SqlState::OutOfMemory => wanted /= 8,
            fetched => {
                let (batches, _memory) = fetched?;
                sample = offload(worker, deadline, move || sampler.summarize(&batches)).await?;
                break;
            }
        }
    }
    statistics.set_sample(sample);
    statistics.set_analyzed(seen);
    Ok(())
}

/// Reads about `wanted` random rows. Fails with 53200 if they are too large.
async fn fetch(
    worker: &Worker,
    deadline: &Deadline,
    sampler: &Sampler,
    wanted: u64,
) -> Result<(Vec<RecordBatch>, Charge)> {
    let query = |core: CoreId| Op::Query(Arc::new(sampler.query(wanted, core.0)));
    let (mut batches, mut memory) = (
        Vec::new(),
        Charge::new(worker.node.account(deadline.claimant())),
    );
    // One core at a time, so that the others stay free and few replies wait in memory.
    for core in worker.dispatcher.all_cores() {
        // A sample of a table on disk takes long, and a snapshot keeps the history of all writes meanwhile.
        let snapshot = worker.slot.acquire();
        let statement = worker.statement_for(deadline.claimant(), snapshot.snapshot());
        let mut reader = worker.dispatcher.send(core, &statement, query(core)).await;
        loop {
            match reader.next().await.ok_or_else(broken_off)? {
                Frame::Batch(batch) => {
                    memory.add(batch.get_array_memory_size())?;
                    batches.push(batch);
                }
                Frame::End(_) => break,
                Frame::Failed(failure) => return Err(failure),
                other => return Err(unexpected(&other)),
            }
            if memory.bytes() > SAMPLE_BYTES_MAX {
                return Err(Failure::new(
                    SqlState::OutOfMemory,
                    "the sample is too large",
                ));
            }
        }
    }
    Ok((batches, memory))
}
