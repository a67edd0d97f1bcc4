//! The history of a change stream's table: its `truncate` and `reset` events.
//!
//! Row events are read from the log, where they have a collection id and no column names. So for
//! each schema change that readers must know of, the catalog keeps the event and the table's
//! definition before it.
//!
//! 1. The statement writes a row of `sys.stream_history` in its transaction ([`record`]). A
//!    rollback, a crash or a restore to an earlier moment removes the row with the schema change.
//!    A transaction has one row per stream, however often it changes the table.
//! 2. The commit is announced before it gets its timestamp ([`announce`]). Readers wait for
//!    announced commits, so none passes a schema change that is durable but not published yet.
//! 3. The entry is published with the catalog. Its timestamp is that of the commit; a start reads
//!    it from the version of the row ([`load`]).
//! 4. A stream keeps its newest [`STREAM_TABLE_EVENTS_MAX`] entries, and fewer of a wide table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nodedb_bridge::port::TableEvent;
use nodedb_types::access::Policies;
use nodedb_types::limits::{STREAM_HISTORY_COLUMNS_MAX, STREAM_TABLE_EVENTS_MAX};
use nodedb_types::schema::Stream;
use nodedb_types::{
    Collection, CollectionId, CommitTs, DataType, Failure, Result, StreamId, Value,
};
use tokio::sync::watch;

use super::Snapshot;
use super::pending::{Change, Pending};
use super::system::{self, STREAM_HISTORY};
use crate::ddl::change::{DdlContext, emit_step, everywhere};
use crate::node::{Node, Worker};
use crate::persist::{boot, store};

/// Columns of `sys.stream_history`. The key is the stream's id times 2^32 plus the entry's number.
/// The columns after `event` are those of `sys.collections`.
pub(super) const COLUMNS: [(&str, DataType, bool); 8] = [
    ("id", DataType::Int8, true),
    ("event", DataType::Text(None), true),
    ("collection", DataType::Int8, true),
    ("name", DataType::Text(None), true),
    ("engine", DataType::Text(None), true),
    ("version", DataType::Int4, true),
    ("key_column", DataType::Int4, false),
    ("columns", DataType::Jsonb, true),
];

/// Number of a stream's first entry.
pub const FIRST_NUMBER: u32 = 1;

/// A committed change of a stream's table.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Entries of a stream are numbered without gaps.
    pub number: u32,
    pub event: TableEvent,
    pub commit_ts: CommitTs,
    /// The table before the transaction, with its privileges.
    pub before: Arc<Collection>,
}

/// The entries that a stream keeps, oldest first.
pub type History = Arc<[Entry]>;

/// An entry whose transaction has not committed.
#[derive(Clone, Debug)]
pub struct PendingEvent {
    /// With the collection that holds the rows after the change.
    pub stream: Arc<Stream>,
    number: u32,
    event: TableEvent,
    before: Arc<Collection>,
}

/// The number that the next entry gets.
pub fn next_number(history: &[Entry]) -> u32 {
    history.last().map_or(FIRST_NUMBER, |last| last.number + 1)
}

/// Whether events show the same columns under both definitions of one collection.
pub fn has_same_columns(old: &Collection, new: &Collection) -> bool {
    fn shown(table: &Collection) -> impl Iterator<Item = (usize, &str, DataType)> {
        let columns = table.kept().map(|at| (at, &table.columns[at]));
        columns.map(|(at, column)| (at, column.name.as_str(), column.data_type))
    }
    shown(old).eq(shown(new))
}

fn key(stream: StreamId, number: u32) -> Value {
    Value::Int8((i64::from(stream.0) << 32) | i64::from(number))
}

/// Gives the streams of collection `old` an event, and moves them to `new` if that is another
/// collection. The transaction has locked the table exclusively.
pub(crate) async fn record(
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
    let pending = ddl.command.open.schema.stream_events();
    for stream in catalog.streams_of(old) {
        let stream = Arc::new(Stream {
            collection: new,
            ..Stream::clone(stream)
        });
        if new != old {
            let row = store::row_replace(system::STREAMS, &system::stream_row(&stream))?;
            ddl.write(system::STREAMS, vec![row]).await?;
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
    let published = ddl.worker().node.catalog.load();
    let table = published.collection_by_id(table);
    let table = table.ok_or_else(|| Failure::internal("a change stream without its table"))?;
    let history = published.history(stream.id);
    let pending = PendingEvent {
        number: next_number(&history),
        event,
        before: Arc::new(for_readers(table)),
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

/// How many old entries are deleted when one is added.
fn surplus(history: &[Entry]) -> usize {
    let mut columns = 0;
    let newest_first = history.iter().rev().take(STREAM_TABLE_EVENTS_MAX - 1);
    let kept = newest_first.take_while(|entry| {
        columns += entry.before.columns.len();
        columns <= STREAM_HISTORY_COLUMNS_MAX
    });
    history.len() - kept.count()
}

/// A definition without the parts that readers of old events do not need.
fn for_readers(table: &Collection) -> Collection {
    Collection {
        checks: Vec::new(),
        references: Vec::new(),
        comments: Default::default(),
        policies: Policies {
            all: Vec::new(),
            ..table.policies
        },
        ..table.clone()
    }
}

fn row(pending: &PendingEvent) -> Result<Vec<Value>> {
    let mut row = vec![
        key(pending.stream.id, pending.number),
        Value::Text(pending.event.name().to_owned()),
    ];
    row.extend(system::collection_row(&pending.before)?);
    Ok(row)
}

/// The catalog with the entries of a transaction that has committed.
pub(super) fn with_committed(
    mut catalog: Snapshot,
    events: Vec<PendingEvent>,
    commit_ts: CommitTs,
) -> Snapshot {
    for pending in events {
        // The transaction may have dropped the table afterwards.
        if catalog.stream(&pending.stream.name).is_none() {
            continue;
        }
        let history = catalog.history(pending.stream.id);
        let kept = history[surplus(&history)..].iter().cloned();
        let entry = Entry {
            number: pending.number,
            event: pending.event,
            commit_ts,
            before: pending.before,
        };
        catalog = catalog.with_history(pending.stream.id, kept.chain([entry]).collect());
    }
    catalog
}

/// Adds the histories to the catalog at a start. Rows of dropped streams are deleted.
pub(super) async fn load(worker: &Worker, mut catalog: Snapshot) -> Result<Snapshot> {
    let corrupt = || system::corrupt("sys.stream_history");
    let streams = catalog.all_streams().map(|stream| (stream.id, Vec::new()));
    let mut histories: BTreeMap<StreamId, Vec<Entry>> = streams.collect();
    for row in store::scan_with_commits(worker, STREAM_HISTORY).await? {
        let [key, event, table @ .., commit_ts] = &row[..] else {
            return Err(corrupt());
        };
        let id = system::integer(key)?;
        let Some(history) = histories.get_mut(&StreamId((id >> 32) as u32)) else {
            boot::forget(worker, STREAM_HISTORY, key).await?;
            continue;
        };
        let name = system::text(event)?;
        let event = TableEvent::ALL.into_iter().find(|e| e.name() == name);
        history.push(Entry {
            number: id as u32,
            event: event.ok_or_else(corrupt)?,
            commit_ts: CommitTs(system::integer(commit_ts)? as u64),
            before: Arc::new(system::read_collection(table)?),
        });
    }
    for (stream, history) in histories {
        catalog = catalog.with_history(stream, history.into());
    }
    Ok(catalog)
}

/// Deletes the rows of a dropped stream. After a failure the next start deletes them.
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

/// Commits with entries that are not published yet: the stream, and a timestamp below the commit's.
#[derive(Default)]
pub struct Commits(watch::Sender<BTreeSet<(StreamId, CommitTs)>>);

impl Commits {
    /// Waits until every entry of the stream with a timestamp up to `until` is in the catalog.
    pub async fn published(&self, stream: StreamId, until: CommitTs) {
        let earlier = (stream, CommitTs(0))..(stream, until);
        let mut commits = self.0.subscribe();
        let waited = commits.wait_for(|all| all.range(earlier.clone()).next().is_none());
        // It fails only without a sender, and `self` is the sender.
        let _ = waited.await;
    }
}

/// An announced commit. Drop it when the commit is published or has failed.
pub struct Announced<'a> {
    commits: &'a Commits,
    keys: Vec<(StreamId, CommitTs)>,
}

/// Announces the commit of a transaction, if it has entries. Called before the commit timestamp is taken.
pub fn announce<'a>(node: &'a Node, changes: &Pending) -> Option<Announced<'a>> {
    let events = changes.stream_events();
    if events.is_empty() {
        return None;
    }
    let (commits, now) = (&node.stream_commits, node.clock.next());
    let keys: Vec<_> = events.iter().map(|event| (event.stream.id, now)).collect();
    commits.0.send_modify(|all| all.extend(&keys));
    Some(Announced { commits, keys })
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        let remove = |all: &mut BTreeSet<_>| all.retain(|key| !self.keys.contains(key));
        self.commits.0.send_modify(remove);
    }
}
