//! Finds the shards that have the rows of a set query.
//!
//! If the query fixes the columns of a unique index, the index's hidden collection is read first, at the query's snapshot.
//! It has the keys of the rows, and so tells their shards. The query itself stays as it is, with its row policies and its
//! place in the read set of a serializable transaction.

use std::sync::Arc;

use arrow::array::AsArray;
use nodedb_bridge::plan::{Get, OutputColumn, SetQuery};
use nodedb_bridge::request::{Op, Statement};
use nodedb_planner::access::routing::{index_lookups, unique_entries};
use nodedb_types::{Collection, ShardId, threshold};

use crate::transaction::StatementContext;
use nodedb_dispatch::route::Pace;

/// Returns at least one shard, and among them all that can have rows of `query`. `None` stands for all shards.
pub(super) async fn shards(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &SetQuery,
) -> Option<Vec<ShardId>> {
    let planned = query.shards();
    // A key costs two requests, and they must be fewer than one for each core.
    let keys_max = threshold(usize::from(context.worker.node.config.cores - 1) / 2, 4);
    if planned.is_some() || keys_max == 0 || index_lookups(query).next().is_none() {
        return planned;
    }
    Box::pin(by_unique_index(context, statement, query, keys_max)).await
}

async fn by_unique_index(
    context: &StatementContext,
    statement: &Arc<Statement>,
    query: &SetQuery,
    keys_max: usize,
) -> Option<Vec<ShardId>> {
    // This catalog is newer than the snapshot, so none of its indexes was dropped before the snapshot.
    let catalog = context.worker.catalog.load();
    let table = catalog.collection_by_id(query.collection)?;
    let indexes = catalog.indexes_of(table.id).map(|index| &**index);
    let indexes = Vec::from_iter(indexes.filter(|index| !catalog.is_invalid(index)));
    let (index, keys) = unique_entries(query, &indexes, keys_max)?;
    let entries = index.entries(table)?;
    if catalog.is_filled_after(entries.id, statement.snapshot) || may_lack_entries(context, table) {
        return None;
    }
    let first = context.shard_of(&entries, keys.first()?);
    let placed = |key: Box<[u8]>| (context.shard_of(&entries, &key), key);
    let dispatcher = &context.worker.dispatcher;
    let parts = dispatcher.scatter(keys.into_iter().map(placed));
    let found = parts.run(Pace::Parallel, async |core, keys| {
        let get = Op::Get(Get {
            collection: entries.id,
            keys,
            filter: None,
            output: [OutputColumn::Column(entries.columns.len() - 1)].into(),
        });
        let reader = dispatcher.send(core, statement, get).await;
        dispatcher.batches(reader).await
    });
    let mut shards = Vec::new();
    // If a failure concerns the query too, such as a timeout, the query reports it.
    for batch in found.await.ok()?.iter().flatten() {
        let keys = batch.column(0).as_binary::<i32>().iter().flatten();
        shards.extend(keys.map(|key| context.shard_of(table, key)));
    }
    shards.extend(shards.is_empty().then_some(first));
    Some(shards)
}

/// Whether the transaction's own changes can make the statement see a row of `table` without its unique entries.
fn may_lack_entries(context: &StatementContext, table: &Collection) -> bool {
    let Some(command) = &context.command else {
        return false;
    };
    let transaction = &command.transaction;
    let is_locked = |is_exclusive| transaction.has_table_lock(table.id, is_exclusive);
    let may_be_written = is_locked(false) || is_locked(true) || table.bound().is_some();
    // A write stores its rows before their entries.
    let is_within_write = context.nesting.statements > 0
        || transaction.has_tables_in_use()
        || transaction.deferred.replay.is_relaxed.get();
    // An old snapshot can show a deleted row beside an own row that has taken over its entry.
    let is_old = command.transaction_ref.keeps_snapshot;
    may_be_written && (is_within_write || is_old || !transaction.schema.is_empty())
}
