//! Stores that the definitions of format 9 still have to be converted, as a row of `sys.counters`.
//!
//! The manifest cannot say that. A restore writes a new one, and the nodes of a cluster convert their shared catalog once.

use futures::future::LocalBoxFuture;
use nodedb_bridge::report::CoreReport;
use nodedb_types::{Result, Value};

use super::store;
use crate::catalog::system::{self, COUNTERS, REPLIES};
use crate::node::Worker;

fn key() -> Value {
    Value::Text("unconverted_format".to_owned())
}

/// Writes the row if the cores have the system tables of format 9, in which `sys.replies` has fewer columns. Call it before
/// these tables are changed.
pub(super) async fn note(worker: &Worker, reports: &[CoreReport]) -> Result<()> {
    let width = system::collection(REPLIES).columns.len();
    let mut known = reports.iter().flat_map(|own| &own.collections);
    if known.any(|own| own.id == REPLIES && own.columns.len() < width) {
        store::put(worker, COUNTERS, vec![key(), Value::Int8(9)]).await?;
    }
    Ok(())
}

/// Whether the definitions have to be converted.
pub fn is_due(worker: &Worker) -> LocalBoxFuture<'_, Result<bool>> {
    Box::pin(async move { Ok(store::get(worker, COUNTERS, &key()).await?.is_some()) })
}

/// Stores that all definitions are converted.
pub fn finish(worker: &Worker) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move { store::delete(worker, COUNTERS, &key()).await })
}
