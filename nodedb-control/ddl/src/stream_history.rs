//! Records schema changes in the history of change streams. [`nodedb_transaction::catalog::stream_history`] describes the history.
//!
//! The streams of a partitioned table read its leaves. So a change of the leaves gives an entry to the streams of all
//! tables above, and [`record_leaves`] adds to the entries which leaves have changed.

use std::sync::Arc;

use nodedb_bridge::port::TableEvent;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::consumer::AT_COMMIT;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::stream_history::{
    Effect, Entry, PendingEvent, key, next_number, row, surplus,
};
use nodedb_transaction::catalog::system::{self, STREAM_HISTORY};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::cores::{emit_step, everywhere};
use nodedb_transaction::persist::store;
use nodedb_transaction::transaction::locks::table;
use nodedb_types::access::Policies;
use nodedb_types::properties::TableProperties;
use nodedb_types::schema::Stream;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Result, StreamId};

use super::change::DdlContext;
use super::locks;
use super::table::incremental;

const RESET: Effect = Effect::Table(TableEvent::Reset);
const TRUNCATE: Effect = Effect::Table(TableEvent::Truncate);

/// Whether two definitions of a table have the same column names, types and positions, so that its change stream events
/// have the same layout under both.
pub fn has_same_columns(old: &Collection, new: &Collection) -> bool {
    fn shown(table: &Collection) -> impl Iterator<Item = (usize, &str, DataType)> {
        let columns = table.kept().map(|at| (at, &table.columns[at]));
        columns.map(|(at, column)| (at, column.name.as_str(), column.data_type))
    }
    shown(old).eq(shown(new))
}

/// Adds `event` to the history of each change stream on the collection `old`. If `new` is a different collection, the
/// streams move to it, and those of the partitioned tables above it are reset. The transaction must hold the table's
/// exclusive lock.
pub async fn record(
    ddl: &DdlContext,
    old: CollectionId,
    new: CollectionId,
    event: TableEvent,
) -> Result<()> {
    Box::pin(record_replaced(ddl, old, new, Effect::Table(event))).await
}

/// Like [`record`], for a table whose rows are the same in `old` and `new`. Its readers get no event for that.
pub(crate) async fn record_move(
    ddl: &DdlContext,
    old: CollectionId,
    new: CollectionId,
) -> Result<()> {
    // The events of this transaction's commit are read from `new`, so they would lack its writes to `old`.
    let has_written = ddl.command.transaction.has_table_lock(old, false);
    let effect = if has_written { RESET } else { Effect::None };
    Box::pin(record_replaced(ddl, old, new, effect)).await
}

async fn record_replaced(
    ddl: &DdlContext,
    old: CollectionId,
    new: CollectionId,
    effect: Effect,
) -> Result<()> {
    let catalog = ddl.catalog();
    let retention_bytes = catalog.retention_of(old);
    if new != old && retention_bytes.is_some() {
        // This also waits until earlier commits to the old collection have been emitted.
        everywhere(ddl.worker(), &emit_step(new, retention_bytes)).await?;
    }
    add(ddl, old, new, |earlier| earlier.then(effect)).await?;
    let leaf = catalog.collection_by_id(old);
    let leaf = leaf.filter(|table| new != old && !table.is_partitioned());
    let above = |earlier: Effect| match effect {
        Effect::None => earlier,
        // The `TRUNCATE` of a partitioned table reaches its partitions afterwards.
        TRUNCATE if earlier == TRUNCATE => earlier,
        _ => RESET,
    };
    for table in leaf.into_iter().flat_map(|leaf| ancestors(&catalog, leaf)) {
        add(ddl, table.id, table.id, above).await?;
    }
    Ok(())
}

fn ancestors<'c>(catalog: &'c Snapshot, table: &Collection) -> Vec<&'c Arc<Collection>> {
    std::iter::successors(catalog.parent(table), |own| catalog.parent(own)).collect()
}

/// Tells the streams above `table` that it has become a partition. `before` is the catalog in which it was none. If it
/// `is_new`, it has no rows. It must be locked with its partitions.
pub(crate) async fn record_attached(
    ddl: &DdlContext,
    before: &Snapshot,
    table: &Collection,
    is_new: bool,
) -> Result<()> {
    let catalog = ddl.catalog();
    start_events(ddl, before, table.id).await?;
    let effect = if is_new { Effect::None } else { RESET };
    for above in ancestors(&catalog, table) {
        add(ddl, above.id, above.id, |earlier| earlier.then(effect)).await?;
    }
    Ok(())
}

/// Tells the streams of `parent`, and those above it, that `table` is no longer its partition.
pub(crate) async fn record_detached(
    ddl: &DdlContext,
    parent: &Arc<Collection>,
    table: CollectionId,
) -> Result<()> {
    let catalog = ddl.catalog();
    if catalog.retention_of(parent.id).is_some() {
        ddl.note(Change::StopEvents(table));
    }
    for above in std::iter::once(parent).chain(ancestors(&catalog, parent)) {
        add(ddl, above.id, above.id, |_| RESET).await?;
    }
    Ok(())
}

/// Tells the streams above `table` that it is dropped. The catalog must still have it.
pub(crate) async fn record_dropped(ddl: &DdlContext, table: &Collection) -> Result<()> {
    let catalog = ddl.catalog();
    let mut partition = table;
    for above in ancestors(&catalog, table) {
        let end_us = incremental::expired_end_us(ddl.worker(), above, partition)?;
        let effect = end_us.map_or(RESET, Effect::Expired);
        add(ddl, above.id, above.id, |earlier| earlier.then(effect)).await?;
        partition = above;
    }
    Ok(())
}

/// Makes a locked table and its partitions emit the events that their streams need now, and did not need in `before`.
pub(crate) async fn start_events(
    ddl: &DdlContext,
    before: &Snapshot,
    table: CollectionId,
) -> Result<()> {
    let catalog = ddl.catalog();
    for id in catalog.tree_of(table) {
        let (old, new) = (before.retention_of(id), catalog.retention_of(id));
        if old != new {
            ddl.note(Change::StartEvents(emit_step(id, old)));
            everywhere(ddl.worker(), &emit_step(id, new)).await?;
        }
    }
    Ok(())
}

/// Completes the transaction's entries at the end of a statement: each gets the difference between its table's published
/// leaves and the present ones. The lock of the history keeps other transactions from changing the published leaves.
pub(crate) async fn record_leaves(ddl: &DdlContext) -> Result<()> {
    let entries = ddl.command.transaction.schema.stream_events();
    for entry in entries.iter().filter(|own| own.before.is_partitioned()) {
        let leaves = |catalog: Arc<Snapshot>| {
            let table = catalog.stream(&entry.stream.name)?.collection;
            Some(catalog.leaves_of(catalog.collection_by_id(table)?))
        };
        // Otherwise the stream begins or ends in this transaction.
        if let Some(old) = leaves(ddl.worker().catalog.load())
            && let Some(new) = leaves(ddl.catalog())
            && let leaf_changes = Arc::new(old.changes_to(&new))
            && leaf_changes != entry.leaf_changes
        {
            let entry = PendingEvent {
                leaf_changes,
                ..entry.clone()
            };
            let row = store::row_replace(STREAM_HISTORY, &row(&entry)?)?;
            ddl.write(STREAM_HISTORY, vec![row]).await?;
            ddl.note(Change::Stream(entry));
        }
    }
    Ok(())
}

/// Gives each stream of the collection `old` an entry of this transaction, and moves it to `new`. `effect` gets the effect
/// of the transaction's earlier changes, and returns that of all.
async fn add(
    ddl: &DdlContext,
    old: CollectionId,
    new: CollectionId,
    effect: impl Fn(Effect) -> Effect,
) -> Result<()> {
    let catalog = ddl.catalog();
    let shared = catalog.collection_by_id(old);
    let shared = shared.filter(|own| own.is_partitioned());
    if let Some(shared) = shared.filter(|_| catalog.streams_of(old).next().is_some()) {
        // Changes of different partitions have no other lock in common.
        let history = locks::stream_history(shared.first_id());
        table::take(&ddl.context, &ddl.command, history).await?;
    }
    let pending = ddl.command.transaction.schema.stream_events();
    for stream in ddl.catalog().streams_of(old) {
        let stream = Arc::new(Stream {
            collection: new,
            ..Stream::clone(stream)
        });
        if new != old {
            let row = store::row_replace(system::STREAMS, &system::stream_row(&stream))?;
            ddl.write(system::STREAMS, vec![row]).await?;
        }
        if stream.created == AT_COMMIT {
            // It has no events from before this transaction.
            ddl.note(Change::PutFeed {
                feed: stream,
                undo: None,
            });
            continue;
        }
        let earlier = pending.iter().find(|p| p.stream.id == stream.id);
        let recorded = match earlier {
            Some(earlier) => extend(ddl, earlier, stream, effect(earlier.effect)).await?,
            None => append(ddl, old, stream, effect(Effect::None)).await?,
        };
        ddl.note(Change::Stream(recorded));
    }
    Ok(())
}

/// Writes the entry for the transaction's first change of the table, and deletes the oldest one
/// if there are too many.
async fn append(
    ddl: &DdlContext,
    table: CollectionId,
    stream: Arc<Stream>,
    effect: Effect,
) -> Result<PendingEvent> {
    let published = ddl.worker().catalog.load();
    let own = ddl.catalog();
    // A feed can be created in the same transaction as its table.
    let table = published
        .collection_by_id(table)
        .or(own.collection_by_id(table));
    let table = table.ok_or_else(|| Failure::internal("a change stream without its table"))?;
    let history = published.history(stream.id);
    let pending = PendingEvent {
        number: next_number(&history),
        effect,
        leaf_changes: Arc::default(),
        before: Arc::new(for_readers(table)),
        types: nodedb_transaction::catalog::type_use::needed_by(&published, table),
        stream,
    };
    let mut rows = vec![store::row_write(STREAM_HISTORY, &row(&pending)?)?];
    for entry in &history[..surplus(&history)] {
        rows.push(store::row_delete(&key(pending.stream.id, entry.number))?);
    }
    ddl.write(STREAM_HISTORY, rows).await?;
    Ok(pending)
}

/// Updates the transaction's entry after a further change.
async fn extend(
    ddl: &DdlContext,
    earlier: &PendingEvent,
    stream: Arc<Stream>,
    effect: Effect,
) -> Result<PendingEvent> {
    let pending = PendingEvent {
        stream,
        effect,
        ..earlier.clone()
    };
    if effect != earlier.effect {
        let row = store::row_replace(STREAM_HISTORY, &row(&pending)?)?;
        ddl.write(STREAM_HISTORY, vec![row]).await?;
    }
    Ok(pending)
}

/// A definition without the parts that readers of old events do not need.
pub(crate) fn for_readers(table: &Collection) -> Collection {
    Collection {
        checks: Vec::new(),
        properties: TableProperties {
            cold: None,
            ..table.properties.clone()
        },
        references: Vec::new(),
        comments: Default::default(),
        policies: Policies {
            all: Vec::new(),
            ..table.policies.clone()
        },
        ..table.clone()
    }
}

/// Deletes the history rows of a dropped stream. If that fails, the next startup deletes them.
pub(crate) async fn delete(worker: &Worker, stream: StreamId, history: &[Entry]) {
    let rows = history
        .iter()
        .map(|entry| store::row_delete(&key(stream, entry.number)));
    if let Ok(rows) = rows.collect::<Result<Vec<_>>>()
        && !rows.is_empty()
    {
        let _ = store::write(worker, STREAM_HISTORY, rows).await;
    }
}
