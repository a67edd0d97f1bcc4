//! The stamps of a table that is shared with peers: what a local write adds to them, and how a merge replaces them.
//!
//! Every local write of a row changes its stamps in the same transaction. A merge stores stamps only if they are still
//! those that it has read. So it notices each concurrent write, also of a key that has no row to lock.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::LocalBoxFuture;
use nodedb_bridge::expression::{Rewrite, RowRewrite};
use nodedb_bridge::plan::OnConflict;
use nodedb_planner::plan::Watched;
use nodedb_sync::Op;
use nodedb_sync::peer::{Addition, RUNS_KEPT, RUNS_KEPT_UNSYNCED, Write, Writer, writer_id};
use nodedb_types::{Collection, CommitTs, Failure, Result, Value};
use xxhash_rust::xxh3::xxh3_64;

use super::tracked::formatted;
use super::{write_bytes, write_system};
use crate::catalog::peer::CounterType;
use crate::catalog::system::SYNC;
use crate::node::Worker;
use crate::persist::store;
use crate::persist::sync::Entry;
use crate::transaction::{StatementContext, changed_meanwhile};
use nodedb_dispatch::route::into_requests;

/// Returns the id under which this node writes a table.
///
/// Peers keep only the latest sum of each writer. So the id must change whenever this node may have lost its sums: in a
/// restored or copied database, after commits were undone, in a table that is created or shared again, and in a counter
/// whose column is added again. A rollback of the disk cannot be detected, so a part of the id changes at each start.
pub(super) fn writer(worker: &Worker, table: &Collection) -> Writer {
    let origin = worker.node.sync.origin();
    let mut parts = vec![origin.directory, worker.database().0.into()];
    parts.extend(worker.node.lineage.last_undone().map(|own| own.resumed.0));
    if let Some(own) = &table.properties.synced {
        parts.push(own.epoch);
        parts.extend(own.counters.iter().map(|at| *at as u64));
    }
    let bytes = Vec::from_iter(parts.into_iter().flat_map(u64::to_le_bytes));
    writer_id(xxh3_64(&bytes), origin.run)
}

/// Returns the time for a local write. It is later than every tombstone that has lost its key, whatever the clock says.
pub(super) fn now_us(worker: &Worker) -> u64 {
    let erased_us = worker.node.sync.erased_until_us.load(Ordering::SeqCst);
    crate::persist::sync::now_us(worker).max(erased_us + 1)
}

/// Returns how many of its runs this node leaves uncompacted in a counter. It may have lost sums in a rollback of its disk,
/// until this run has pulled the table from all its peers.
pub(super) fn runs_kept(worker: &Worker, table: &Collection) -> usize {
    let synced = table.properties.synced.as_ref();
    if synced.is_none_or(|own| !own.has_peers || own.counters.is_empty()) {
        return RUNS_KEPT;
    }
    let (catalog, statuses) = (worker.catalog.load(), worker.node.sync.peers());
    let peers = (catalog.all_peers()).filter(|own| own.tables.contains(&table.first_id()));
    let has_pulled = peers.map(|own| {
        let task = statuses.get(&own.id).map(|status| &status.task);
        task.is_some_and(|task| task.synced_us.is_some() && task.last_error.is_none())
    });
    match has_pulled.min() {
        Some(true) => RUNS_KEPT,
        _ => RUNS_KEPT_UNSYNCED,
    }
}

/// Describes a local write for the peers. `columns` are the shared columns that have a new value in `row`. Returns `None`
/// for an update without any.
pub(super) fn local_write(
    table: &Collection,
    (writer, CommitTs(now), runs_kept): (Writer, CommitTs, usize),
    op: Op,
    (old, row): (Option<&Watched>, &Watched),
    columns: impl Iterator<Item = usize>,
) -> Result<Option<Write>> {
    let mut write = Write {
        op,
        writer,
        fields: Vec::new(),
        additions: Vec::new(),
        key: Vec::new(),
    };
    if op == Op::Delete {
        write.key = Vec::from_iter(table.key.iter().map(|at| formatted(&row.values[*at])));
    }
    // The epoch is the commit timestamp at which the table got the option.
    let epoch = table.properties.synced.as_ref().map_or(0, |own| own.epoch);
    let mut is_write = op != Op::Update;
    for at in columns {
        is_write = true;
        let Some(counter) = CounterType::of(table, at) else {
            write.fields.push(at);
            continue;
        };
        let before = counter.units(old.map_or(&Value::Null, |old| &old.values[at]))?;
        let after = counter.units(&row.values[at])?;
        if before.is_some() && after.is_none() {
            let what = format!("setting the counter \"{}\" to NULL", table.columns[at].name);
            return Err(Failure::unsupported(what).with_hint("Set it to 0."));
        }
        let amount = after.unwrap_or(0) - before.unwrap_or(0);
        // An inserted 0 must win over the default that a peer fills in when it adds the column.
        let is_addition = amount != 0 || before.is_none() && after.is_some();
        write.additions.extend(is_addition.then_some(Addition {
            field: at,
            amount,
            value_max: counter.value_max,
            now,
            runs_kept,
            since: if before.unwrap_or(0) == 0 { now } else { epoch },
        }));
    }
    Ok(is_write.then_some(write))
}

/// The new stamps of one row that a merge has changed.
pub struct Merged {
    pub key: Vec<Value>,
    /// The data of the stamps that the merge has read, if the row had any.
    pub read: Option<Vec<u8>>,
    pub stamps: Entry,
}

#[derive(Debug)]
struct Exchange {
    from: Vec<u8>,
    to: Vec<u8>,
}

impl RowRewrite for Exchange {
    fn rewrite(&self, current: &[u8], _proposed: Option<&[u8]>) -> Result<Rewrite> {
        Ok(if Entry::decode(current)?.data == self.from {
            Rewrite::Replace(self.to.clone())
        } else {
            Rewrite::Keep
        })
    }
}

/// Stores the stamps of merged rows, and notes their keys for the pulls of others. Fails with 40001 if another transaction
/// has written one of the rows since its stamps were read.
pub fn store_merged<'a>(
    context: &'a StatementContext,
    table: &'a Collection,
    merged: Vec<Merged>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let command = context.require_command()?;
        let (mut keys, mut inserts, mut exchanges) = (Vec::new(), Vec::new(), Vec::new());
        for Merged { key, read, stamps } in merged {
            keys.push(key);
            let Some(from) = read else {
                inserts.push(stamps.insert(OnConflict::Nothing)?);
                continue;
            };
            let (key, to) = (Value::Bytea(stamps.key.clone()), stamps.encode()?);
            exchanges.push(store::row_rewrite(&key, Arc::new(Exchange { from, to }))?);
        }
        let requests = [inserts, exchanges].map(|rows| into_requests(rows, write_bytes));
        for rows in requests.into_iter().flatten() {
            let count = rows.len() as u64;
            if count > 0 && write_system(context, command, SYNC, rows).await? != count {
                return Err(changed_meanwhile());
            }
        }
        command.transaction.note_synced(table.id, Some(keys));
        Ok(())
    })
}
