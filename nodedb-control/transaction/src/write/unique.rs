//! The unique stage: keeps the entries of unique indexes in step with their table.
//!
//! A unique index has a hidden collection that maps the indexed values to the key of the row. A duplicate value fails as a
//! duplicate key of that collection.
//!
//! [`Entries`] says which entry a row has. Writes, loads, index builds and `CHECK COLLECTION` all use it (C1).

use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::{OnConflict, OutputColumn, RowAction, RowWrite, WriteBatch};
use nodedb_bridge::request::Op;
use nodedb_planner::plan::{Change, Watched};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{
    Collection, CollectionId, DataType, Failure, Index, Result, SqlState, Value, key, row, text,
};

use super::write_bytes;
use crate::persist::store;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::{Command, StatementContext};
use nodedb_dispatch::route::{Pace, into_requests};

/// Computes the entries of one unique index from the rows of its table.
pub struct Entries {
    index: Index,
    /// The hidden collection that stores the entries of the unique index.
    pub collection: Collection,
    types: Vec<DataType>,
    /// The positions of the table columns from which this unique index computes a row's index entry.
    pub columns: Vec<usize>,
    column_types: Vec<DataType>,
}

/// The entry of one row in a unique index.
pub struct Entry {
    pub key: Vec<u8>,
    pub row: Vec<u8>,
}

impl Entries {
    /// Creates the helper that computes the entries of a unique index. Returns `None` if the index is not unique.
    pub fn of(table: &Collection, index: &Index) -> Option<Entries> {
        let (collection, columns) = (index.entries(table)?, index.entry_columns());
        Some(Entries {
            index: index.clone(),
            types: collection.types(),
            collection,
            column_types: columns
                .iter()
                .map(|at| table.columns[*at].data_type)
                .collect(),
            columns,
        })
    }

    /// Computes the entry of one table row in this unique index. `values` are the row's values of [`Entries::columns`], and
    /// `row_key` is its key in the table. Returns `None` if the index leaves this row out. Fails with 54000 if the values
    /// are too long for an index key.
    pub fn entry(&self, values: Vec<Value>, row_key: &[u8]) -> Result<Option<Entry>> {
        let Some(mut values) = self.index.entry(values)? else {
            return Ok(None);
        };
        let key = key::of_all(&values)?;
        key::check_length(&key)?;
        values.push(Value::Bytea(row_key.to_vec()));
        let row = row::encode(&values, &self.types)?;
        Ok(Some(Entry { key, row }))
    }

    /// Returns the columns to read from the table in order to compute this unique index's entries with
    /// [`Entries::of_batch`]: the columns that the index uses, followed by the row's key.
    pub fn output(&self) -> Vec<OutputColumn> {
        let columns = self.columns.iter().copied().map(OutputColumn::Column);
        columns.chain([OutputColumn::Key]).collect()
    }

    /// Computes the unique index entries for a batch of rows, and returns each entry with the key of its row. The batch
    /// must have the columns of [`Entries::output`].
    pub fn of_batch<'b>(&self, batch: &'b RecordBatch) -> Result<Vec<(Entry, &'b [u8])>> {
        let keys = batch.column(self.columns.len()).as_binary::<i32>();
        let mut all = Vec::with_capacity(batch.num_rows());
        for at in 0..batch.num_rows() {
            let columns = batch.columns().iter().zip(&self.column_types);
            let values = columns.map(|(column, data_type)| value_at(column, at, data_type));
            let entry = self.entry(values.collect::<Result<_>>()?, keys.value(at))?;
            all.extend(entry.map(|entry| (entry, keys.value(at))));
        }
        Ok(all)
    }

    /// Rewrites a duplicate key error (23505) so that it names this unique index and `table`. The original error names the
    /// hidden table that stores the index's entries. Other errors are returned unchanged.
    pub fn failure(&self, table: &Collection, failure: Failure) -> Failure {
        if failure.code() != SqlState::UniqueViolation {
            return failure;
        }
        let mut duplicate = table.duplicate(self.index.name.to_string());
        if failure.retry() {
            duplicate = duplicate.retryable();
        }
        // The key of an entry with NULLs is not that of the columns.
        // Nor is an equality key.
        let has_keys =
            nodedb_expr::collation::declared_columns(table, &self.columns) != self.columns;
        let is_readable = self.index.unique.is_some_and(|own| !own.nulls_are_equal) && !has_keys;
        match failure.detail().filter(|_| is_readable) {
            Some(detail) => duplicate.with_detail(detail),
            None => duplicate,
        }
    }

    /// Like [`Entries::failure`], for the entries of `changes`. An equality key cannot be shown, so the `DETAIL` has the
    /// values of the last changed row with the duplicate key.
    fn failure_among(
        &self,
        (table, watched): (&Collection, &[usize]),
        changes: &[Change],
        failure: Failure,
    ) -> Failure {
        let hidden = failure.detail().map(str::to_owned);
        let failure = self.failure(table, failure);
        if failure.code() != SqlState::UniqueViolation
            || failure.detail().is_some()
            || hidden.is_none()
            || self.index.unique.is_some_and(|own| own.nulls_are_equal)
        {
            return failure;
        }
        let is_duplicate = |row: &&Watched| {
            let entry = self.entry(row.of(watched, &self.columns), &row.key);
            entry.ok().flatten().is_some_and(|entry| {
                self.collection.duplicate_key(&entry.key).detail() == hidden.as_deref()
            })
        };
        let declared = nodedb_expr::collation::declared_columns(table, &self.index.columns);
        let mut rows = changes.iter().filter_map(|change| change.after.as_ref());
        let row = rows.rfind(is_duplicate);
        let Some(values) = row.and_then(|row| row.known(watched, &declared)) else {
            return failure;
        };
        let mut shown = String::new();
        for (at, value) in values.into_iter().enumerate() {
            shown.push_str(if at > 0 { ", " } else { "" });
            text::format(value, &mut shown);
        }
        let names = table.names_of(&declared);
        failure.with_detail(format!("Key ({names})=({shown}) already exists."))
    }
}

impl Entry {
    pub fn insertion(self, context: &StatementContext, entries: &Entries) -> RowWrite {
        RowWrite {
            shard: context.shard_of(&entries.collection, &self.key),
            key: self.key.into(),
            action: RowAction::Insert {
                row: self.row.into(),
                on_conflict: OnConflict::Fail,
            },
        }
    }
}

/// Updates all unique indexes of a table for the changed rows. `changes` holds values only for the columns listed in
/// `watched`.
pub(super) async fn update_all(
    context: &StatementContext,
    command: &Command,
    (table, watched): (&Collection, &[usize]),
    changes: &[Change],
) -> Result<()> {
    let catalog = command.transaction.catalog();
    // A deletion is allowed: it may remove the row that keeps REINDEX from succeeding.
    if changes.iter().any(|change| change.after.is_some()) {
        catalog.check_enforcing_indexes(table.id)?;
    }
    for index in catalog.indexes_of(table.id).filter(|_| !changes.is_empty()) {
        if let Some(entries) = Entries::of(table, index) {
            let writes = entry_writes(context, command, (table, watched), changes, &entries)?;
            let written = Box::pin(write_entries(context, command, &entries, writes)).await;
            written.map_err(|own| entries.failure_among((table, watched), changes, own))?;
        }
    }
    Ok(())
}

/// Returns the writes that `changes` cause in one unique index, as three lists that must be written in turn: postponed
/// insertions that are now due, deletions, and insertions. The deletions come early, so that rows can exchange their values.
///
/// A relaxed replay of a sync replica postpones the insertions. In a restricted session, a row cannot escape that check by
/// giving its value up again (S1).
pub(super) fn entry_writes(
    context: &StatementContext,
    command: &Command,
    (table, watched): (&Collection, &[usize]),
    changes: &[Change],
    entries: &Entries,
) -> Result<[Vec<RowWrite>; 3]> {
    let index = &entries.index;
    let (mut due, mut old, mut new) = (Vec::new(), Vec::new(), Vec::new());
    let is_restricted = context.info.inputs.is_restricted;
    let entry = |row: &Option<Watched>| match row {
        Some(row) => entries.entry(row.of(watched, &entries.columns), &row.key),
        None => Ok(None),
    };
    let (replay, number) = (
        &command.transaction.deferred.replay,
        command.transaction_ref.command,
    );
    // A trigger may count on the failure of its own statement.
    let postpones = replay.is_relaxed.get() && context.nesting.triggers == 0;
    let named =
        |entry: &[u8], row: &Watched| (table.id, index.id, entry.into(), row.key[..].into());
    for change in changes {
        let (before, after) = (entry(&change.before)?, entry(&change.after)?);
        let is_same_row =
            change.before.as_ref().map(|row| &row.key) == change.after.as_ref().map(|row| &row.key);
        if is_same_row && before.as_ref().map(|own| &own.key) == after.as_ref().map(|own| &own.key)
        {
            continue;
        }
        if let (Some(Entry { key, .. }), Some(row)) = (before, &change.before) {
            let postponed = replay.withdraw(number, || named(&key, row));
            if postponed.is_none() || is_restricted {
                due.extend(postponed);
                let shard = context.shard_of(&entries.collection, &key);
                old.push(store::deletion(shard, key.into()));
            }
        }
        if let (Some(entry), Some(row)) = (after, &change.after) {
            let insert = entry.insertion(context, entries);
            if postpones {
                replay.postpone(number, named(&insert.key, row), insert)
            } else {
                new.push(insert)
            }
        }
    }
    Ok([due, old, new])
}

/// Inserts the unique index entries that were postponed while the changes from a sync replica were applied. After this
/// call, constraint checks are no longer postponed.
pub fn write_postponed<'a>(
    context: &'a StatementContext,
    command: &'a Command,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let catalog = command.transaction.catalog();
        for ((table, id), new) in command.transaction.deferred.replay.finish() {
            // A trigger may have dropped the index.
            if let Some(table) = catalog.collection_by_id(table)
                && let Some(index) = catalog.indexes_of(table.id).find(|index| index.id == id)
                && let Some(entries) = Entries::of(table, index)
            {
                let written = write_entries(context, command, &entries, [new]).await;
                written.map_err(|failure| entries.failure(table, failure))?;
            }
        }
        Ok(())
    })
}

/// Writes lists of entries in turn. Fails with 23505 for a duplicate, in the name of the hidden collection.
async fn write_entries(
    context: &StatementContext,
    command: &Command,
    entries: &Entries,
    lists: impl IntoIterator<Item = Vec<RowWrite>>,
) -> Result<()> {
    for writes in lists.into_iter().filter(|own| !own.is_empty()) {
        put(context, command, entries.collection.id, writes).await?;
    }
    Ok(())
}

/// Writes rows of a hidden collection by their keys.
pub fn put<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    collection: CollectionId,
    writes: Vec<RowWrite>,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        put_returning(context, command, collection, writes, None)
            .await
            .map(drop)
    })
}

/// Writes rows of a hidden collection by their keys, and returns the `returning` columns of the written rows, in any order.
pub(super) async fn put_returning(
    context: &StatementContext,
    command: &Command,
    collection: CollectionId,
    writes: Vec<RowWrite>,
    returning: Option<Arc<[OutputColumn]>>,
) -> Result<Vec<RecordBatch>> {
    let dispatcher = &context.worker.dispatcher;
    let statement = &context.within_statement();
    writes
        .iter()
        .for_each(|write| command.transaction.write(collection, write.shard));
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
    Ok(unless_deadlocked(context, command, all).await?.concat())
}
