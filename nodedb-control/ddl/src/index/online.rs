//! Builds a unique index while its table is written.
//!
//! Writers do not know the index before its transaction commits, so they write no entries for it.
//!
//! 1. The build locks only the table's definition, and loads the entries of the rows at one snapshot.
//! 2. It *catches up* to a newer snapshot: it deletes the entries of the rows that have changed between the two, and then
//!    inserts their new entries. So the entries always belong to one snapshot, and a duplicate among them is a real one.
//!    It repeats this until few rows have changed.
//! 3. It takes the exclusive lock of the table, and catches up once more. Writers wait only from here to the commit.
//!
//! A rewrite for an expression index takes the same steps for the rows themselves (`table/rewrite/online.rs`).

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::plan::{ChangedRows, OutputColumn, RowWrite, WriteBatch};
use nodedb_bridge::request::{Op, Statement};
use nodedb_dispatch::route::{Pace, into_chunks};
use nodedb_transaction::execute::analyze;
use nodedb_transaction::persist::store;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::write::{Entries, write_bytes};
use nodedb_types::{Collection, CollectionId, CommitTs, Result, SqlState, threshold};

use super::entries::{Requests, count_added, for_each_batch_of};
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::stop::Stop;

/// A table with fewer rows is locked for the whole build, which is short.
const ROWS_MIN: u64 = 10_000;
/// The build takes the lock after a round that has read at most so many row versions.
const LAST_ROUND_ROWS: usize = 1_000;
/// The most rounds without the lock. They end the build if the writers are faster than it is.
const ROUNDS_MAX: usize = 8;

/// Decides whether the writers of a table go on during a build. If so, returns the table, whose definition is locked.
///
/// The build takes no shared lock. It would deadlock with a `LOCK TABLE` that waits for that lock.
pub(crate) async fn table_of(
    ddl: &DdlContext,
    id: CollectionId,
    stop: &mut Stop,
) -> Result<Option<Arc<Collection>>> {
    let transaction = &ddl.command.transaction;
    // A transaction that has locked or written the table would make its writers wait anyway, or deadlock with them.
    let is_locked = |is_exclusive| transaction.has_table_lock(id, is_exclusive);
    if ddl.command.transaction_ref.keeps_snapshot || is_locked(false) || is_locked(true) {
        return Ok(None);
    }
    transaction.check_unused(id)?;
    stop.unless(ddl.lock(Definition::Table(id))).await??;
    let found = ddl.catalog().collection_by_id(id).cloned();
    let has_writers = |own: &Arc<Collection>| {
        own.materialized.is_none() && !own.is_partitioned() && !own.is_cold()
    };
    let Some(found) = found.filter(has_writers) else {
        return Ok(None);
    };
    let rows = stop.unless(analyze::count(ddl.worker(), id)).await??;
    Ok((rows >= threshold(ROWS_MIN, 2)).then_some(found))
}

/// Returns `built`, the outcome of a build beside the writers of a table. If that is 72000, the writers have replaced more
/// rows than the cores keep for a snapshot. The statement then runs again with the table locked.
pub(crate) async fn repeat_if_too_old<T>(
    ddl: &DdlContext,
    id: CollectionId,
    built: Result<T>,
    stop: &mut Stop,
) -> Result<T> {
    if matches!(&built, Err(failure) if failure.code() == SqlState::SnapshotTooOld) {
        ddl.take(id, stop).await?;
        ddl.repeat();
    }
    built
}

/// Brings what was built from the snapshot `loaded` of a table up to date, and locks the table exclusively. `catch_up`
/// applies the changes of one interval, and returns the number of row versions that it has read.
pub(crate) async fn finish(
    ddl: &DdlContext,
    id: CollectionId,
    mut loaded: SnapshotGuard,
    catch_up: impl AsyncFn(Interval) -> Result<usize>,
) -> Result<()> {
    let (mut rounds, mut is_locked) = (0, false);
    loop {
        let (until, guard) = ddl.reader().snapshot();
        let since = loaded.snapshot();
        let rows = catch_up(Interval { since, until }).await?;
        if is_locked {
            return Ok(());
        }
        loaded = guard;
        rounds += 1;
        if rows <= LAST_ROUND_ROWS || rounds == ROUNDS_MAX {
            table::take(&ddl.context, &ddl.command, id).await?;
            is_locked = true;
        }
    }
}

/// The commits after the snapshot `since`, up to the snapshot of `until`. Its creator holds both snapshots.
pub(crate) struct Interval {
    pub since: CommitTs,
    pub until: Arc<Statement>,
}

impl Interval {
    /// Calls `each` with the rows of `collection` that these commits have changed: as they were before if `are_old`, and
    /// else as they are afterwards. Returns the number of rows. Fails with 72000 if the cores have freed their versions.
    pub(crate) async fn for_each_batch(
        &self,
        context: &StatementContext,
        collection: CollectionId,
        are_old: bool,
        output: Vec<OutputColumn>,
        each: impl AsyncFnMut(RecordBatch) -> Result<()>,
    ) -> Result<usize> {
        let read = ChangedRows {
            collection,
            since: self.since,
            are_old,
            output: output.into(),
        };
        let dispatcher = &context.worker.dispatcher;
        let readers = dispatcher.broadcast(&self.until, |_| Op::Changed(read.clone()));
        for_each_batch_of(readers.await, each).await
    }

    /// Applies the changes of the rows of `collection` to their unique entries, and returns the number of row versions that
    /// it has read. Fails with 23505 for a duplicate.
    pub(crate) async fn update_entries(
        &self,
        context: &StatementContext,
        collection: CollectionId,
        entries: &Entries,
    ) -> Result<usize> {
        let hidden = &entries.collection;
        let remove = async |batch: RecordBatch| {
            let all = entries.of_batch(&batch)?.into_iter();
            let keys = all.map(|(entry, _)| entry.key.into_boxed_slice()).collect();
            delete(context, hidden, keys).await
        };
        let insert = async |batch: RecordBatch| {
            let mut requests = Requests::new(context);
            for (entry, _) in entries.of_batch(&batch)? {
                let shard = context.shard_of(hidden, &entry.key);
                requests.push(shard, &entry.key, &entry.row);
            }
            requests.commit(context, hidden.id).await
        };
        // All deletions come first, so that rows can exchange their values.
        let old = self.for_each_batch(context, collection, true, entries.output(), remove);
        let old = old.await?;
        let new = self.for_each_batch(context, collection, false, entries.output(), insert);
        Ok(old + new.await?)
    }
}

/// Deletes rows of a collection that no other session knows, outside the transaction.
pub(crate) async fn delete(
    context: &StatementContext,
    collection: &Collection,
    keys: Vec<Box<[u8]>>,
) -> Result<()> {
    count_added(context, collection.id, -(keys.len() as i64));
    let deletion = |key: Box<[u8]>| store::deletion(context.shard_of(collection, &key), key);
    let deletions: Vec<RowWrite> = keys.into_iter().map(deletion).collect();
    let (worker, dispatcher) = (&context.worker, &context.worker.dispatcher);
    let statement = &worker.system_statement(worker.node.clock.now());
    let all = dispatcher
        .scatter(deletions)
        .run(Pace::Parallel, async |core, rows| {
            for rows in into_chunks(rows, Requests::bytes_max(), write_bytes) {
                let op = Op::Write(WriteBatch {
                    collection: collection.id,
                    rows,
                    returning: None,
                });
                let reader = dispatcher.send(core, statement, op).await;
                dispatcher.written(reader).await?;
            }
            Ok(())
        });
    all.await.map(drop)
}
