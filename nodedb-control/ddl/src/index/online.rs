//! Builds a unique index while its table is written.
//!
//! Writers do not know the index before its transaction commits, so they write no entries for it.
//!
//! 1. The build locks only the table's definition, and loads the entries of the rows at one snapshot.
//! 2. It *catches up* to a newer snapshot: it deletes the entries of the rows that have changed between the two, and then
//!    inserts their new entries. So the entries always belong to one snapshot, and a duplicate among them is a real one.
//! 3. It takes the exclusive lock of the table, and catches up once more. Writers wait only from here to the commit.

use std::sync::Arc;

use nodedb_bridge::clock::SnapshotGuard;
use nodedb_bridge::plan::{ChangedRows, RowWrite, WriteBatch};
use nodedb_bridge::request::{Op, Statement};
use nodedb_dispatch::route::{Pace, into_chunks};
use nodedb_transaction::execute::analyze;
use nodedb_transaction::persist::store;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::transaction::locks::table;
use nodedb_transaction::write::{Entries, write_bytes};
use nodedb_types::{Collection, CollectionId, CommitTs, Index, Result, threshold};

use super::entries::{Requests, for_each_batch_of};
use crate::attempt::Definition;
use crate::change::DdlContext;
use crate::stop::Stop;

/// A table with fewer rows is locked for the whole build, which is short.
const ROWS_MIN: u64 = 10_000;

/// Decides whether a new index is built as this module describes. If so, returns its table, whose definition is locked.
///
/// The build takes no shared lock. It would deadlock with a `LOCK TABLE` that waits for that lock.
pub(crate) async fn table_of(
    ddl: &DdlContext,
    index: &Index,
    stop: &mut Stop,
) -> Result<Option<Arc<Collection>>> {
    let (id, transaction) = (index.collection, &ddl.command.transaction);
    // A transaction that has locked or written the table would make its writers wait anyway, or deadlock with them.
    let is_locked = |is_exclusive| transaction.has_table_lock(id, is_exclusive);
    let is_possible = index.unique.is_some() && !ddl.command.transaction_ref.keeps_snapshot;
    if !is_possible || is_locked(false) || is_locked(true) {
        return Ok(None);
    }
    transaction.check_unused(id)?;
    stop.unless(ddl.lock(Definition::Table(id))).await??;
    let found = ddl.catalog().collection_by_id(id).cloned();
    let Some(found) = found.filter(|own| own.materialized.is_none() && !own.is_partitioned())
    else {
        return Ok(None);
    };
    let rows = stop.unless(analyze::count(ddl.worker(), id)).await??;
    Ok((rows >= threshold(ROWS_MIN, 2)).then_some(found))
}

/// Brings entries that were loaded at the snapshot `loaded` up to date, and locks their table exclusively. Fails with 23505
/// for a duplicate, and with 72000 if the cores have freed the row versions of a snapshot.
pub(super) async fn finish(
    ddl: &DdlContext,
    id: CollectionId,
    entries: &Entries,
    mut loaded: SnapshotGuard,
) -> Result<()> {
    for is_last in [false, true] {
        if is_last {
            table::take(&ddl.context, &ddl.command, id).await?;
        }
        let (statement, guard) = ddl.reader().snapshot();
        catch_up(&ddl.context, id, entries, loaded.snapshot(), &statement).await?;
        loaded = guard;
    }
    Ok(())
}

/// Moves the entries from the snapshot `since` to that of `statement`.
async fn catch_up(
    context: &StatementContext,
    collection: CollectionId,
    entries: &Entries,
    since: CommitTs,
    statement: &Arc<Statement>,
) -> Result<()> {
    let (dispatcher, hidden) = (&context.worker.dispatcher, &entries.collection);
    let changed = |are_old: bool| {
        Op::Changed(ChangedRows {
            collection,
            since,
            are_old,
            output: entries.output().into(),
        })
    };
    // All deletions come first, so that rows can exchange their values.
    let old = dispatcher.broadcast(statement, |_| changed(true)).await;
    for_each_batch_of(old, async |batch| {
        let mut deletions = Vec::new();
        for (entry, _) in entries.of_batch(&batch)? {
            let shard = context.shard_of(hidden, &entry.key);
            deletions.push(store::deletion(shard, entry.key.into()));
        }
        delete(context, hidden.id, deletions).await
    })
    .await?;
    let new = dispatcher.broadcast(statement, |_| changed(false)).await;
    for_each_batch_of(new, async |batch| {
        let mut requests = Requests::new(context);
        for (entry, _) in entries.of_batch(&batch)? {
            let shard = context.shard_of(hidden, &entry.key);
            requests.push(shard, &entry.key, &entry.row);
        }
        requests.commit(context, hidden.id).await
    })
    .await
}

/// Commits deletions outside the transaction.
async fn delete(
    context: &StatementContext,
    collection: CollectionId,
    deletions: Vec<RowWrite>,
) -> Result<()> {
    let (worker, dispatcher) = (&context.worker, &context.worker.dispatcher);
    let statement = &worker.system_statement(worker.node.clock.now());
    let all = dispatcher
        .scatter(deletions)
        .run(Pace::Parallel, async |core, rows| {
            for rows in into_chunks(rows, Requests::bytes_max(), write_bytes) {
                let op = Op::Write(WriteBatch {
                    collection,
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
