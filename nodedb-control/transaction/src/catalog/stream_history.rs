//! The history of a change stream's table: its `truncate` and `reset` events.
//!
//! Row events are read from the log, where they have a collection id and no column names. So for
//! each schema change that readers must know of, the catalog keeps the event and the table's
//! definition before it.
//!
//! 1. The statement writes a row of `sys.stream_history` in its transaction (`ddl::stream_history`). A
//!    rollback, a crash or a restore to an earlier moment removes the row with the schema change.
//!    A transaction has one row per stream, however often it changes the table.
//! 2. The commit is announced before it gets its timestamp ([`announce`]). Readers wait for
//!    announced commits, so none passes a schema change that is durable but not published yet.
//! 3. The entry is published with the catalog. Its timestamp is that of the commit; a start reads
//!    it from the version of the row (`persist::stream_history`).
//!    For a partitioned table, the entry also lists the leaves that the transaction has added and removed.
//! 4. A stream keeps its newest [`STREAM_TABLE_EVENTS_MAX`] entries, and fewer of a wide table.

use std::collections::BTreeSet;
use std::sync::Arc;

use nodedb_bridge::clock::Clock;
use nodedb_bridge::leaf_set::{Leaf, LeafChanges, LeafSet};
use nodedb_bridge::port::TableEvent;
use nodedb_expr::user_type::UserType;
use nodedb_types::limits::{STREAM_HISTORY_COLUMNS_MAX, STREAM_TABLE_EVENTS_MAX};
use nodedb_types::name::RelationName;
use nodedb_types::schema::Stream;
use nodedb_types::{
    Collection, CollectionId, CommitTs, DataType, DatabaseId, Result, StreamId, Value,
};
use serde_json::{Value as Json, json};
use tokio::sync::watch;

use super::object::Object;
use super::pending::Pending;
use super::{Snapshot, system};

/// The columns of `sys.stream_history`. The key is `stream id * 2^32 + entry number`. The columns after `event` hold the
/// table's definition as `sys.collections` does, plus the user-defined `types` that the table uses.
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

/// The number of the first schema change in a change stream's history. Later schema changes are numbered upwards from
/// it.
pub const FIRST_NUMBER: u32 = 1;

/// What a schema change has done to the rows of a table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Effect {
    /// The rows are the same, but other collections hold them: after a move, or with a new partition.
    None,
    /// Partitions were dropped whose rows are all older than the table's retention, and than this time in microseconds.
    Expired(i64),
    Table(TableEvent),
}

impl Effect {
    /// What a change stream shows of it.
    pub fn event(self) -> Option<TableEvent> {
        match self {
            Effect::None => None,
            Effect::Expired(_) => Some(TableEvent::Reset),
            Effect::Table(event) => Some(event),
        }
    }

    /// The effect of two changes in one transaction.
    #[must_use]
    pub fn then(self, next: Effect) -> Effect {
        match (self, next) {
            (Effect::None, one) | (one, Effect::None) => one,
            (Effect::Expired(one), Effect::Expired(other)) => Effect::Expired(one.max(other)),
            _ if self == next => self,
            _ => Effect::Table(TableEvent::Reset),
        }
    }

    /// The column `event` of `sys.stream_history`.
    fn text(self) -> String {
        match self {
            Effect::None => "none".to_owned(),
            Effect::Expired(before_us) => format!("expired {before_us}"),
            Effect::Table(event) => event.name().to_owned(),
        }
    }

    pub(crate) fn parse(text: &str) -> Option<Effect> {
        if let Some(before_us) = text.strip_prefix("expired ") {
            return before_us.parse().ok().map(Effect::Expired);
        }
        let all = TableEvent::ALL.map(Effect::Table).into_iter();
        all.chain([Effect::None]).find(|own| own.text() == text)
    }
}

/// An entry in a change stream's history: one committed schema change of the stream's table.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The sequence number of this schema change within the change stream's history. The numbers are consecutive.
    pub number: u32,
    pub effect: Effect,
    pub leaf_changes: Arc<LeafChanges>,
    pub commit_ts: CommitTs,
    /// The table's definition and privileges before the transaction that changed it.
    pub before: Arc<Collection>,
    /// The definitions of the user-defined types that the table's columns had before this schema change. The entry keeps
    /// its own copy, because the types may be altered or dropped later.
    pub types: Vec<Arc<UserType>>,
}

/// The retained schema changes of a change stream's table, oldest first.
pub type History = Arc<[Entry]>;

/// An uncommitted schema change of a table that has a change stream. On commit it is added to the stream's history of
/// schema changes.
#[derive(Clone, Debug)]
pub struct PendingEvent {
    /// The change stream of the altered table, as it is after the schema change. If the table was rewritten and so got a
    /// new collection id, the stream has that new id.
    pub stream: Arc<Stream>,
    pub number: u32,
    pub effect: Effect,
    pub leaf_changes: Arc<LeafChanges>,
    pub before: Arc<Collection>,
    pub types: Vec<Arc<UserType>>,
}

/// Returns the number for the next entry in a change stream's history.
pub fn next_number(history: &[Entry]) -> u32 {
    history.last().map_or(FIRST_NUMBER, |last| last.number + 1)
}

/// Returns the leaves that a table had before the `later` entries of its history, given its `present` ones.
pub fn leaves_before(present: LeafSet, later: &[Entry]) -> LeafSet {
    let undo = |leaves: LeafSet, entry: &Entry| leaves.before(&entry.leaf_changes, &entry.before);
    later.iter().rev().fold(present, undo)
}

pub fn key(stream: StreamId, number: u32) -> Value {
    Value::Int8((i64::from(stream.0) << 32) | i64::from(number))
}

/// Returns how many of the oldest entries must be deleted from a stream's history when a new entry is added.
pub fn surplus(history: &[Entry]) -> usize {
    let mut columns = 0;
    let newest_first = history.iter().rev().take(STREAM_TABLE_EVENTS_MAX - 1);
    let kept = newest_first.take_while(|entry| {
        let leaves = (entry.leaf_changes.added.iter()).chain(&entry.leaf_changes.removed);
        let width = |leaf: &Leaf| 1 + leaf.positions.as_ref().map_or(0, |all| all.len() / 8);
        columns += entry.before.columns.len() + leaves.map(width).sum::<usize>();
        columns <= STREAM_HISTORY_COLUMNS_MAX
    });
    history.len() - kept.count()
}

pub fn row(pending: &PendingEvent) -> Result<Vec<Value>> {
    let mut row = vec![
        key(pending.stream.id, pending.number),
        Value::Text(pending.effect.text()),
    ];
    let list = |leaves: &[Leaf]| -> Json {
        let stored = |leaf: &Leaf| json!([leaf.id.0, leaf.positions.as_deref()]);
        leaves.iter().map(stored).collect()
    };
    let mut leaves = Vec::new();
    if pending.before.is_partitioned() {
        leaves.push(("added_leaves", list(&pending.leaf_changes.added)));
        leaves.push(("removed_leaves", list(&pending.leaf_changes.removed)));
    }
    row.extend(table_values(&pending.before, &pending.types, leaves)?);
    Ok(row)
}

/// Encodes a table's definition and its types for [`read_table`]. The JSON in the last value also gets the `members`.
pub(super) fn table_values(
    table: &Collection,
    types: &[Arc<UserType>],
    members: Vec<(&str, Json)>,
) -> Result<Vec<Value>> {
    let mut row = system::collection_row(table, DatabaseId::DEFAULT)?;
    let has_more = !types.is_empty() || !members.is_empty();
    if let Some(definition) = row.last_mut().filter(|_| has_more) {
        let mut all = match system::json_of(definition)? {
            columns @ Json::Array(_) => json!({ "columns": columns }),
            all => all,
        };
        let stored = |own: &Arc<UserType>| {
            let row = Object::Type(own.clone()).row(DatabaseId::DEFAULT)?;
            let definition = system::json_of(&row[3])?;
            Ok(json!([own.id.0, own.name.schema(), &*own.name, definition]))
        };
        all["types"] = types.iter().map(stored).collect::<Result<_>>()?;
        for (name, value) in members {
            all[name] = value;
        }
        *definition = system::jsonb(all)?;
    }
    Ok(row)
}

/// Decodes the table definition and its types from a row of `sys.stream_history`. `row` holds the columns after `event`.
pub(crate) fn read_table(row: &[Value]) -> Result<(Arc<Collection>, Vec<Arc<UserType>>)> {
    let table = Arc::new(system::read_collection(row)?);
    let definition = row
        .last()
        .map(system::json_of)
        .transpose()?
        .unwrap_or_default();
    let mut types = Snapshot::default();
    for stored in definition["types"].as_array().into_iter().flatten() {
        let part = |at: usize| stored[at].as_str().unwrap_or_default();
        let name = RelationName::new(part(1), part(2)).spelling();
        let (id, definition) = (stored[0].as_i64(), system::jsonb(stored[3].clone())?);
        let row = [id.into(), name.into(), "".into(), definition];
        types = types.with_object(Object::from_row(&row)?.1);
    }
    Ok((
        types.linked_table(table),
        types.all_types().cloned().collect(),
    ))
}

/// Decodes the changes of the leaves from the last column of a row of `sys.stream_history`.
pub(crate) fn read_leaf_changes(definition: &Value) -> Result<LeafChanges> {
    type Stored = Option<Vec<(u32, Option<Vec<Option<usize>>>)>>;
    let definition = system::json_of(definition)?;
    let list = |name: &str| -> Result<Vec<Leaf>> {
        let stored = serde_json::from_value::<Stored>(definition[name].clone());
        let stored = stored.map_err(|_| system::corrupt("sys.stream_history"))?;
        let leaves = stored.into_iter().flatten().map(|(id, positions)| Leaf {
            id: CollectionId(id),
            positions: positions.map(Arc::from),
        });
        Ok(leaves.collect())
    };
    Ok(LeafChanges {
        added: list("added_leaves")?,
        removed: list("removed_leaves")?,
    })
}

/// Adds the events of a committed transaction to the stream histories of `catalog`, and returns it.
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
            effect: pending.effect,
            leaf_changes: pending.leaf_changes,
            commit_ts,
            before: pending.before,
            types: pending.types,
        };
        catalog = catalog.with_history(pending.stream.id, kept.chain([entry]).collect());
    }
    catalog
}

/// A wildcard id for waiting in [`Commits`] on all schema changes, not only those of one change stream. Live queries
/// wait on it, so that they never show rows from a transaction that also revoked access to those rows.
pub const ANY_STREAM: StreamId = StreamId(u32::MAX);

/// Tracks schema changes that are committing but not yet visible in the catalog. Readers of change streams wait for
/// them. Each entry holds the affected stream and a lower bound of the commit timestamp.
#[derive(Default)]
pub struct Commits(watch::Sender<BTreeSet<(StreamId, CommitTs)>>);

impl Commits {
    /// Waits until the catalog has the stream's history entries (`truncate` and `reset`) that committed up to `until`. They
    /// reach the catalog only after their commit. With [`ANY_STREAM`], waits for all schema changes.
    pub async fn published(&self, stream: StreamId, until: CommitTs) {
        let earlier = (stream, CommitTs(0))..(stream, until);
        let mut commits = self.0.subscribe();
        let waited = commits.wait_for(|all| all.range(earlier.clone()).next().is_none());
        // It fails only without a sender, and `self` is the sender.
        let _ = waited.await;
    }
}

/// A guard that keeps a commit listed in [`Commits`]. Drop the guard once the commit is published or has failed.
pub struct Announced<'a> {
    commits: &'a Commits,
    keys: Vec<(StreamId, CommitTs)>,
}

/// Records in [`Commits`] that a transaction is committing schema changes, so that readers of change streams wait for
/// the new catalog. Call it before taking the commit timestamp. Returns `None` if `changes` is empty.
pub fn announce<'a>(
    commits: &'a Commits,
    clock: &Clock,
    changes: &Pending,
) -> Option<Announced<'a>> {
    if changes.is_empty() {
        return None;
    }
    let events = changes.stream_events();
    let now = clock.next();
    let streams = events.iter().map(|event| event.stream.id);
    let keys: Vec<_> = streams.chain([ANY_STREAM]).map(|id| (id, now)).collect();
    commits.0.send_modify(|all| all.extend(&keys));
    Some(Announced { commits, keys })
}

impl Drop for Announced<'_> {
    fn drop(&mut self) {
        let remove = |all: &mut BTreeSet<_>| all.retain(|key| !self.keys.contains(key));
        self.commits.0.send_modify(remove);
    }
}
