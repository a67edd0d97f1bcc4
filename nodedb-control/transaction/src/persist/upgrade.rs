//! Stores that the definitions of format 9 still have to be converted, as a row of `sys.counters`.
//!
//! The manifest cannot say that. A restore writes a new one, and the nodes of a cluster convert their shared catalog once.

use futures::future::LocalBoxFuture;
use nodedb_bridge::report::CoreReport;
use nodedb_types::{DatabaseId, Result, Value};

use super::store;
use crate::catalog::system::{self, COUNTERS, REPLIES};
use crate::node::Worker;

/// The value of the row from the first attempt on.
const BEGUN: i64 = 0;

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

/// The key of a row that the conversion of a database's texts deletes. A second one would change newer definitions.
pub fn texts_key(database: DatabaseId) -> Value {
    Value::Text(format!("unconverted_texts {}", database.0))
}

/// Returns whether a conversion is due. The first attempt gives each database its row of [`texts_key`].
pub fn begin(worker: &Worker) -> LocalBoxFuture<'_, Result<bool>> {
    Box::pin(async move {
        let Some(row) = store::get(worker, COUNTERS, &key()).await? else {
            return Ok(false);
        };
        if row[1] != Value::Int8(BEGUN) {
            let databases = worker.node.catalogs.snapshots().into_iter();
            let keys = databases.map(|own| texts_key(own.database_id()));
            let rows = keys.chain([key()]).map(|own| vec![own, Value::Int8(BEGUN)]);
            store::put_all(worker, COUNTERS, &Vec::from_iter(rows)).await?;
        }
        Ok(true)
    })
}

/// Stores that all definitions are converted.
pub fn finish(worker: &Worker) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move { store::delete(worker, COUNTERS, &key()).await })
}
