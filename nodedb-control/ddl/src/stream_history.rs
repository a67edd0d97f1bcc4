//! Records schema changes in the history of change streams. [`nodedb_transaction::catalog::stream_history`] describes the history.

use std::sync::Arc;

use nodedb_bridge::port::TableEvent;
use nodedb_transaction::catalog::consumer::AT_COMMIT;
use nodedb_transaction::catalog::pending::Change;
use nodedb_transaction::catalog::stream_history::{
    Entry, PendingEvent, key, next_number, row, surplus,
};
use nodedb_transaction::catalog::system::{self, STREAM_HISTORY};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::cores::{emit_step, everywhere};
use nodedb_transaction::persist::store;
use nodedb_types::access::Policies;
use nodedb_types::schema::Stream;
use nodedb_types::{Collection, CollectionId, DataType, Failure, Result, StreamId};

use super::change::DdlContext;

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
/// streams move to it. The transaction must hold the table's exclusive lock.
pub async fn record(
    ddl: &DdlContext,
    old: CollectionId,
    new: CollectionId,
    event: TableEvent,
) -> Result<()> {
    let catalog = ddl.catalog();
    let retention_bytes = catalog.streams_of(old).map(|s| s.retention_bytes).max();
    if new != old && retention_bytes.is_some() {
        // This also waits until earlier commits to the old collection have been emitted.
        everywhere(ddl.worker(), &emit_step(new, retention_bytes)).await?;
    }
    let pending = ddl.command.transaction.schema.stream_events();
    for stream in catalog.streams_of(old) {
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
            Some(earlier) => extend(ddl, earlier, stream, event).await?,
            None => append(ddl, old, stream, event).await?,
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
    event: TableEvent,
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
        event,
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

/// Merges a further change into the transaction's entry. It remains a `truncate` only if all
/// changes are.
async fn extend(
    ddl: &DdlContext,
    earlier: &PendingEvent,
    stream: Arc<Stream>,
    event: TableEvent,
) -> Result<PendingEvent> {
    let mut pending = PendingEvent {
        stream,
        ..earlier.clone()
    };
    if event != pending.event {
        pending.event = TableEvent::Reset;
        let row = store::row_replace(STREAM_HISTORY, &row(&pending)?)?;
        ddl.write(STREAM_HISTORY, vec![row]).await?;
    }
    Ok(pending)
}

/// A definition without the parts that readers of old events do not need.
fn for_readers(table: &Collection) -> Collection {
    Collection {
        checks: Vec::new(),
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
