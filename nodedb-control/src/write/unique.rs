//! The unique stage: keeps the entries of unique indexes in step with their table.
//!
//! A unique index has a hidden collection that maps the indexed values to the key of the row. A duplicate value fails as a
//! duplicate key of that collection.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::{OnConflict, OutputColumn, RowAction, RowWrite, WriteBatch};
use nodedb_bridge::request::Op;
use nodedb_query::plan::{Change, Watched};
use nodedb_types::{Collection, CollectionId, Index, Result, ShardId, SqlState, Value, key, row};

use super::write_bytes;
use crate::dispatch::route::{Pace, into_requests};
use crate::persist::store;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::{Command, StatementContext};

pub(super) fn shard_of(caller: &StatementContext, key: &[u8]) -> ShardId {
    let facts = &caller.worker.node.facts;
    key::shard_of(key, facts.key_seed, facts.shards)
}

/// Writes the entries of all unique indexes of a table. `watched`: the columns that `changes` have.
pub(super) async fn update_all(
    caller: &StatementContext,
    command: &Command,
    (table, watched): (&Collection, &[usize]),
    changes: &[Change],
) -> Result<()> {
    for index in command
        .open
        .catalog()
        .indexes_of(table.id)
        .filter(|_| !changes.is_empty())
    {
        Box::pin(update(caller, command, (table, watched), changes, index)).await?;
    }
    Ok(())
}

/// Writes the entries of a unique index: those that go before those that come, so that rows can
/// exchange their values.
async fn update(
    caller: &StatementContext,
    command: &Command,
    (table, watched): (&Collection, &[usize]),
    changes: &[Change],
    index: &Index,
) -> Result<()> {
    let Some(entries) = index.entries(table) else {
        return Ok(());
    };
    let columns = index.entry_columns();
    let types: Vec<_> = entries.columns.iter().map(|c| c.data_type).collect();
    let (mut old, mut new) = (Vec::new(), Vec::new());
    let entry = |row: &Option<Watched>| -> Result<Option<(Box<[u8]>, _)>> {
        let values = row
            .as_ref()
            .map(|row| index.entry(row.of(watched, &columns)))
            .transpose()?;
        values
            .flatten()
            .map(|values| Ok((key::of_all(&values)?.into(), values)))
            .transpose()
    };
    let (replay, number) = (&command.open.deferred.replay, command.within.command);
    // A trigger may count on the failure of its own statement.
    let postpones = replay.is_relaxed.get() && caller.trigger_depth == 0;
    let named =
        |entry: &[u8], row: &Watched| (table.id, index.id, entry.into(), row.key[..].into());
    for change in changes {
        let (before, after) = (entry(&change.before)?, entry(&change.after)?);
        let key = |row: &Option<Watched>| row.as_ref().map(|row| row.key.clone());
        if before.as_ref().map(|(key, _)| key) == after.as_ref().map(|(key, _)| key)
            && key(&change.before) == key(&change.after)
        {
            continue;
        }
        if let (Some((before, _)), Some(row)) = (before, &change.before)
            && !replay.withdraw(number, || named(&before, row))
        {
            old.push(store::deletion(shard_of(caller, &before), before));
        }
        if let (Some((after, mut values)), Some(row)) = (after, &change.after) {
            key::check_length(&after)?;
            values.push(Value::Bytea(row.key.to_vec()));
            let insert = RowWrite {
                shard: shard_of(caller, &after),
                key: after,
                action: RowAction::Insert {
                    row: row::encode(&values, &types)?.into(),
                    on_conflict: OnConflict::Fail,
                },
            };
            match postpones {
                true => replay.postpone(number, named(&insert.key, row), insert),
                false => new.push(insert),
            }
        }
    }
    write_entries(caller, command, (table, index, &entries), [old, new]).await
}

/// Ends a relaxed replay, and inserts the entries that it has postponed.
pub(crate) async fn write_postponed(caller: &StatementContext, command: &Command) -> Result<()> {
    let catalog = command.open.catalog();
    for ((table, id), new) in command.open.deferred.replay.finish() {
        // A trigger may have dropped the index.
        if let Some(table) = catalog.collection_by_id(table)
            && let Some(index) = catalog.indexes_of(table.id).find(|index| index.id == id)
            && let Some(entries) = index.entries(table)
        {
            write_entries(caller, command, (table, index, &entries), [Vec::new(), new]).await?;
        }
    }
    Ok(())
}

/// Deletes entries and then inserts others. Fails with 23505 for a duplicate.
async fn write_entries(
    caller: &StatementContext,
    command: &Command,
    (table, index, entries): (&Collection, &Index, &Collection),
    old_and_new: [Vec<RowWrite>; 2],
) -> Result<()> {
    let columns = index.entry_columns();
    for writes in old_and_new {
        let written = put(caller, command, entries.id, writes).await;
        written.map_err(|failure| match failure.code() {
            SqlState::UniqueViolation => {
                let mut duplicate = table.duplicate(index.name.to_string());
                if failure.retry() {
                    duplicate = duplicate.retryable();
                }
                // The key of an entry with NULLs is not that of the columns.
                match failure.detail().filter(|_| {
                    entries.key.len() == columns.len() && !entries.columns[0].name.is_empty()
                }) {
                    Some(detail) => duplicate.with_detail(detail),
                    None => duplicate,
                }
            }
            _ => failure,
        })?;
    }
    Ok(())
}

/// Writes rows of a hidden collection by their keys.
pub(crate) async fn put(
    caller: &StatementContext,
    command: &Command,
    collection: CollectionId,
    writes: Vec<RowWrite>,
) -> Result<()> {
    put_returning(caller, command, collection, writes, None)
        .await
        .map(drop)
}

/// The same, and returns these columns of the written rows in any order.
pub(super) async fn put_returning(
    caller: &StatementContext,
    command: &Command,
    collection: CollectionId,
    writes: Vec<RowWrite>,
    returning: Option<Arc<[OutputColumn]>>,
) -> Result<Vec<RecordBatch>> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = &caller.within_statement();
    writes
        .iter()
        .for_each(|write| command.open.write(write.shard));
    let parts = dispatcher.scatter(writes);
    let all = parts.run(Pace::Parallel, async |core, rows| {
        let mut batches = Vec::new();
        for rows in into_requests(rows, write_bytes) {
            let op = Op::Write(WriteBatch {
                collection,
                rows,
                returning: returning.clone(),
            });
            let reader = dispatcher.send(core, statement, op).await;
            batches.extend(dispatcher.written(reader).await?.0);
        }
        Ok(batches)
    });
    Ok(unless_deadlocked(caller, command, all).await?.concat())
}
