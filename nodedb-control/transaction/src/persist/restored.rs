//! Stores which jobs of a restored copy were resumed, as rows of `sys.counters`.
//!
//! A row's name has the id of the data directory. Each restore gives a new id, so a copy of a copy is held again.

use futures::future::LocalBoxFuture;
use nodedb_types::{CollectionId, Result, Value};

use super::store;
use crate::catalog::system::COUNTERS;
use crate::node::Worker;

fn prefix(database: u64) -> String {
    format!("resumed.{database:016x}.")
}

/// Builds the `sys.counters` row which records that a consumer was resumed after a restore. The id `node::restored::ALL`
/// stands for all jobs.
pub fn row(database: u64, id: CollectionId) -> Vec<Value> {
    let name = format!("{}{}", prefix(database), id.0);
    vec![Value::Text(name), Value::Int8(1)]
}

/// Releases the jobs of a restored node that the stored rows name.
pub(super) async fn read(worker: &Worker) -> Result<()> {
    let held = &worker.node.sessions.consumers.held;
    let Some(prefix) = held.database().map(prefix) else {
        return Ok(());
    };
    for row in store::scan(worker, COUNTERS).await? {
        if let Value::Text(name) = &row[0]
            && let Some(Ok(id)) = name.strip_prefix(&prefix).map(str::parse)
        {
            held.release(CollectionId(id));
        }
    }
    Ok(())
}

/// Releases the jobs of a restored node that were resumed before this startup. It logs a message if other jobs are still
/// held back.
pub(super) async fn load(worker: &Worker) -> Result<()> {
    read(worker).await?;
    if worker.node.sessions.consumers.held.database().is_some() {
        tracing::warn!(
            "this is a restored copy: schedules, webhooks, embeddings, subscriptions, peers, auth providers and retention are paused until RESUME JOBS"
        );
    }
    Ok(())
}

/// Allows the consumer `id` to run again in a database that was restored from a backup, where consumers start out
/// paused. The permission is stored, so it survives a restart.
pub fn resume(worker: &Worker, id: CollectionId) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let held = &worker.node.sessions.consumers.held;
        if let Some(database) = held.database() {
            store::put(worker, COUNTERS, row(database, id)).await?;
            held.release(id);
        }
        Ok(())
    })
}
