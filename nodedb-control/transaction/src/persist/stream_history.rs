//! Reads the histories of change streams at startup.

use std::collections::BTreeMap;
use std::sync::Arc;

use nodedb_types::{CommitTs, Result, StreamId};

use super::boot;
use super::scope::Scope;
use crate::catalog::Snapshot;
use crate::catalog::stream_history::{Effect, Entry, read_leaf_changes, read_table};
use crate::catalog::system::{self, STREAM_HISTORY};
use crate::node::Worker;

/// Loads the histories of change streams into the catalogs at startup. It deletes the rows of dropped streams.
pub(super) async fn load(worker: &Worker, scope: &Scope, catalogs: &mut [Snapshot]) -> Result<()> {
    let corrupt = || system::corrupt("sys.stream_history");
    let streams_of = |catalog: &Snapshot| -> Vec<StreamId> {
        catalog
            .all_streams()
            .chain(catalog.all_feeds())
            .map(|stream| stream.id)
            .collect()
    };
    let streams = catalogs.iter().flat_map(streams_of);
    let mut histories: BTreeMap<StreamId, Vec<Entry>> =
        streams.map(|id| (id, Vec::new())).collect();
    for row in scope.scan_with_commits(worker, STREAM_HISTORY).await? {
        let [key, event, table @ .., commit_ts] = &row[..] else {
            return Err(corrupt());
        };
        let id = system::integer(key)?;
        let Some(history) = histories.get_mut(&StreamId((id >> 32) as u32)) else {
            boot::forget(worker, STREAM_HISTORY, key).await?;
            continue;
        };
        let name = system::text(event)?;
        let (before, types) = read_table(table)?;
        history.push(Entry {
            number: id as u32,
            effect: Effect::parse(name).ok_or_else(corrupt)?,
            leaf_changes: Arc::new(read_leaf_changes(table.last().ok_or_else(corrupt)?)?),
            commit_ts: CommitTs(system::integer(commit_ts)? as u64),
            before,
            types,
        });
    }
    for catalog in catalogs {
        for stream in streams_of(catalog) {
            let history = histories.remove(&stream).unwrap_or_default();
            *catalog = std::mem::take(catalog).with_history(stream, history.into());
        }
    }
    Ok(())
}
