//! Reads the ledger `sys.file_sets`.

use std::collections::BTreeMap;

use futures::future::LocalBoxFuture;
use nodedb_types::Result;

use super::store;
use crate::catalog::file_set::{Entry, KEEP_PREFIX};
use crate::catalog::system::{COUNTERS, FILE_SETS, integer, text};
use crate::node::Worker;
use crate::node::ledger::LAKE_VERSION;

/// Reads the `keep` of each tablespace that was altered, by the name of its row.
pub async fn altered_keeps(worker: &Worker) -> Result<BTreeMap<String, Option<u64>>> {
    let mut all = BTreeMap::new();
    for row in store::scan(worker, COUNTERS).await? {
        let name = text(&row[0])?;
        if name.starts_with(KEEP_PREFIX) {
            all.insert(name.to_owned(), u64::try_from(integer(&row[1])?).ok());
        }
    }
    Ok(all)
}

/// Reads all entries at a new snapshot. Each has the latest `keep` of its tablespace.
pub fn read_all(worker: &Worker) -> LocalBoxFuture<'_, Result<Vec<Entry>>> {
    Box::pin(async move {
        // The leader of an earlier release has not created the table.
        let cluster = worker.node.cluster();
        if cluster.is_some_and(|own| own.replica.active_version() < LAKE_VERSION) {
            return Ok(Vec::new());
        }
        let rows = store::scan(worker, FILE_SETS).await?;
        if rows.is_empty() {
            return Ok(Vec::new());
        }
        let keeps = altered_keeps(worker).await?;
        let read = |row: &Vec<_>| Entry::with_keep(row, |name| keeps.get(name).copied());
        rows.iter().map(read).collect()
    })
}
