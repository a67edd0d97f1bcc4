//! Sends schema steps to all cores, and removes what a commit or a rollback has left unused.

use std::num::NonZeroU64;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::SchemaStep;
use nodedb_bridge::request::Op;
use nodedb_types::schema::check_width;
use nodedb_types::{CollectionId, Result, SqlState};

use super::sequence;
use crate::catalog::Snapshot;
use crate::catalog::pending::Leftover;
use crate::node::Worker;

/// Sends one step of a schema change, such as creating a collection, to every core and waits until all have applied it.
/// A collection with too many columns, counting hidden ones, is refused first so that it never reaches the WAL (N1).
pub fn everywhere<'a>(worker: &'a Worker, step: &'a SchemaStep) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        if let SchemaStep::CreateCollection(collection) = step {
            check_width(collection.columns.len())?;
        }
        let statement = worker.system_statement(worker.node.clock.now());
        let readers = worker
            .dispatcher
            .broadcast(&statement, |_| Op::Schema(step.clone()))
            .await;
        worker.dispatcher.all_done(readers).await
    })
}

/// Pause before a sweep that found the disk full tries again, nanoseconds.
const SWEEP_AGAIN_NS: u64 = 1_000_000_000;

/// Sends all cores a cleanup `step`, such as removing a dropped table, after a schema change has committed or rolled
/// back. It returns no errors, because the next startup cleans up whatever remains. A removal that fails on a full disk
/// is also retried in the background.
pub fn sweep(worker: &Rc<Worker>, step: SchemaStep) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let full = |swept: Result<()>| swept.is_err_and(|f| f.code() == SqlState::DiskFull);
        // An old definition must not be applied after a newer one. The cores have it in memory even if they could not log it,
        // and an unused event does no harm. The next startup corrects both.
        let can_wait = !matches!(
            step,
            SchemaStep::CreateCollection(_) | SchemaStep::SetEmit { .. }
        );
        if !full(everywhere(worker, &step).await) || !can_wait {
            return;
        }
        let worker = worker.clone();
        let runtime = worker.runtime.clone();
        runtime.spawn(Box::pin(async move {
            loop {
                let at = worker.runtime.now_ns() + SWEEP_AGAIN_NS;
                worker.runtime.sleep_until(at).await;
                if !full(everywhere(&worker, &step).await) {
                    return;
                }
            }
        }));
    })
}

/// Builds the schema step that tells the cores how much log to retain for a collection's change streams. `None` means that
/// the collection has no streams.
pub fn emit_step(collection: CollectionId, retention_bytes: Option<u64>) -> SchemaStep {
    SchemaStep::SetEmit {
        collection,
        retention_bytes: retention_bytes.and_then(NonZeroU64::new),
    }
}

/// Makes a table and its partitions emit events only as far as the streams of `catalog` need them. Failures are not
/// reported.
pub async fn reset_events(worker: &Rc<Worker>, catalog: &Snapshot, table: CollectionId) {
    for id in catalog.tree_of(table) {
        sweep(worker, emit_step(id, catalog.retention_of(id))).await;
    }
}

/// Cleans up something that a finished transaction has left unused, such as a dropped object on the cores or a sequence's
/// reservation. Failures are not reported.
pub async fn remove(worker: &Rc<Worker>, leftover: Leftover) {
    match leftover {
        Leftover::OfCores(step) => sweep(worker, step).await,
        Leftover::Events(table) => reset_events(worker, &worker.catalog.load(), table).await,
        Leftover::Values(values) => sequence::delete(worker, &values).await,
    }
}
