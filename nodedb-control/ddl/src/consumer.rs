//! Creates and deletes what a consumer has beside its definition: its row, its feeds and its dead letters.
//!
//! All of it is part of the schema change's transaction. A feed is created and dropped under the exclusive lock of its
//! table and of that table's partitions, so no other statement tells the cores meanwhile whether they emit events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::RowWrite;
use nodedb_transaction::catalog::consumer::{self, AT_COMMIT, Position};
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::{Snapshot, stream_history, system};
use nodedb_transaction::node::ids::Counter;
use nodedb_transaction::node::ledger::LAKE_VERSION;
use nodedb_transaction::persist::consumer::{Edit, Row, key, letter_keys};
use nodedb_transaction::persist::cores::{emit_step, everywhere};
use nodedb_transaction::persist::store;
use nodedb_transaction::transaction::locks::table;
use nodedb_types::limits::{CONSUMER_FEEDS_MAX, STREAM_RETENTION_BYTES};
use nodedb_types::schema::Stream;
use nodedb_types::{CollectionId, Failure, Result, RoleId, SqlState, StreamId, Value};

use super::attempt::Definition;
use super::change::DdlContext;
use super::stop::Stop;
use super::stream_history::start_events;

/// Rows that are deleted with one request.
const ROWS_AT_A_TIME: usize = 1024;

/// The point from which a new consumer receives events.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// The consumer receives only transactions that commit after its own creation has committed.
    AfterCommit,
    /// The consumer starts with the transaction that creates it. It receives all writes of that transaction, including
    /// those from before the consumer was created.
    Now,
}

/// Creates a consumer's catalog row, and a feed (a hidden change stream) for each of its tables.
pub async fn create(
    ddl: &DdlContext,
    id: CollectionId,
    tables: &[CollectionId],
    start: Start,
    stop: &mut Stop,
) -> Result<()> {
    let worker = ddl.worker();
    let catalog = ddl.catalog();
    let owner = |table| Some(catalog.collection_by_id(table)?.access.owner);
    let owners = catalog.all_feeds().map(|feed| owner(feed.collection));
    let own = tables.first().and_then(|table| owner(*table));
    if tables.len() > super::quota::room(ddl, CONSUMER_FEEDS_MAX, owners, own) {
        let message = format!(
            "all consumers together can read at most {CONSUMER_FEEDS_MAX} tables, and each role is limited to a share of them"
        );
        return Err(Failure::new(SqlState::ProgramLimitExceeded, message));
    }
    for (index, table) in tables.iter().enumerate() {
        let table = ddl.lock_exclusive(*table, stop).await?;
        if table.is_partitioned() {
            let feature = "an incremental view of a partitioned table";
            ddl.require_cluster_version(LAKE_VERSION, feature)?;
        }
        stop.unless(lock_partitions(ddl, table.id)).await??;
        if table.name.is_temporary() {
            return Err(Failure::unsupported("a consumer of a temporary table"));
        }

        let stream = StreamId(ddl.draw(Counter::Stream, 1).await?);

        let feed = Arc::new(Stream {
            id: stream,
            name: consumer::feed_name(id, index),
            collection: table.id,
            created: match start {
                Start::AfterCommit => AT_COMMIT,
                Start::Now => worker.node.clock.next(),
            },
            retention_bytes: STREAM_RETENTION_BYTES,
            options: Default::default(),
        });
        let before = ddl.catalog();
        ddl.note(Change::PutFeed {
            feed: feed.clone(),
            undo: Some(emit_step(table.id, before.retention_of(table.id))),
        });
        everywhere(
            worker,
            &emit_step(table.id, ddl.catalog().retention_of(table.id)),
        )
        .await?;
        for partition in before.partitions(&table) {
            start_events(ddl, &before, partition.id).await?;
        }
        let row = store::row_write(system::STREAMS, &system::stream_row(&feed))?;
        ddl.write(system::STREAMS, vec![row]).await?;
    }
    let row = store::row_write(system::CONSUMERS, &Row::default().values(key(id)))?;
    ddl.write(system::CONSUMERS, vec![row]).await.map(drop)
}

/// Locks all partitions below a locked table.
async fn lock_partitions(ddl: &DdlContext, table: CollectionId) -> Result<()> {
    let mut locked = BTreeSet::from([table]);
    loop {
        // A partition may be replaced, or get partitions, during a wait.
        let mut rest = ddl.catalog().tree_of(table);
        rest.retain(|id| !locked.contains(id));
        if rest.is_empty() {
            return Ok(());
        }
        for id in rest {
            table::take(&ddl.context, &ddl.command, id).await?;
            locked.insert(id);
        }
    }
}

/// Sets the position from which a consumer reads events. If the consumer is processing a batch at that time, the batch
/// fails to commit.
pub async fn set_position(ddl: &DdlContext, id: CollectionId, to: Position) -> Result<()> {
    let row = Edit::MoveTo(to).of(id)?;
    ddl.write(system::CONSUMERS, vec![row]).await.map(drop)
}

/// Deletes the dead letters of a consumer whose row the transaction has locked.
pub async fn delete_letters(ddl: &DdlContext, id: CollectionId) -> Result<()> {
    let keys = letter_keys(ddl.worker(), id).await?;
    if keys.is_empty() {
        return Ok(());
    }
    let forget = Edit::ForgetAll.of(id)?;
    delete_all(ddl, system::DEAD_LETTERS, keys).await?;
    ddl.write(system::CONSUMERS, vec![forget]).await.map(drop)
}

/// Cleans up after the event consumers that a statement has dropped. It deletes their stored state, their hidden change
/// streams and their failed events (dead letters). `before` is the catalog at the start of the statement.
pub fn forget_dropped<'a>(
    ddl: &'a DdlContext,
    before: &'a Snapshot,
) -> LocalBoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let mut gone = consumer::all(before);
        if gone.is_empty() {
            return Ok(());
        }
        let present: BTreeSet<_> = consumer::all(&ddl.catalog())
            .iter()
            .map(|known| known.id)
            .collect();
        gone.retain(|old| !present.contains(&old.id));
        for old in gone {
            for feed in consumer::feeds(before, old.id) {
                // A dropped table has taken its feeds out of the catalog.
                while let Some(table) = ddl.catalog().stream(&feed.name).map(|now| now.collection) {
                    ddl.lock(Definition::Table(table)).await?;
                    table::take(&ddl.context, &ddl.command, table).await?;
                    lock_partitions(ddl, table).await?;
                    let now = ddl.catalog().stream(&feed.name).cloned();
                    if let Some(now) = now.filter(|now| now.collection == table) {
                        ddl.note(Change::DropFeed(now));
                    }
                }
                ddl.delete(system::STREAMS, Value::Int8(i64::from(feed.id.0)))
                    .await?;
                let history = before.history(feed.id);
                let keys = history
                    .iter()
                    .map(|entry| stream_history::key(feed.id, entry.number));
                delete_all(ddl, system::STREAM_HISTORY, keys.collect()).await?;
            }
            // First, so that no batch adds a dead letter afterwards.
            ddl.delete(system::CONSUMERS, key(old.id)).await?;
            let keys = letter_keys(ddl.worker(), old.id).await?;
            delete_all(ddl, system::DEAD_LETTERS, keys).await?;
        }
        Ok(())
    })
}

/// Pauses the consumers whose owner the statement has changed, and returns a notice for each. This keeps the old
/// owner's code from running with the new owner's privileges (S2). It skips consumer groups, and consumers whose old
/// owner was a superuser.
pub fn pause_reassigned<'a>(
    ddl: &'a DdlContext,
    before: &'a Snapshot,
) -> LocalBoxFuture<'a, Result<Vec<Failure>>> {
    Box::pin(async move {
        let mut owners = BTreeMap::new();
        owners.extend(consumer::all(before).iter().map(|old| (old.id, old.owner)));
        let mut notices = Vec::new();
        if owners.is_empty() {
            return Ok(notices);
        }
        for new in consumer::all(&ddl.catalog()) {
            let gains = |old: &RoleId| *old != new.owner && !before.authority(*old).is_superuser;
            if new.kind != consumer::Kind::Group && owners.get(&new.id).is_some_and(gains) {
                ddl.write(system::CONSUMERS, vec![Edit::Pause(true).of(new.id)?])
                    .await?;
                let message = format!("consumer {} has a new owner and is paused", new.name);
                let notice = Failure::new(SqlState::SuccessfulCompletion, message);
                notices.push(
                    notice.with_hint("Check what it runs, then use ALTER CONSUMER ... RESUME."),
                );
            }
        }
        Ok(notices)
    })
}

async fn delete_all(ddl: &DdlContext, collection: CollectionId, keys: Vec<Value>) -> Result<()> {
    for keys in keys.chunks(ROWS_AT_A_TIME) {
        let rows: Result<Vec<RowWrite>> = keys.iter().map(store::row_delete).collect();
        ddl.write(collection, rows?).await?;
    }
    Ok(())
}
