//! Consumers: the objects that act on committed events in the background, and their feeds.
//!
//! The list of consumers is derived from the definitions in a snapshot, like the dependency graph. A consumer that reads
//! tables has a *feed* for each: a change stream that no statement can name. So it follows `TRUNCATE` and rewrites, and
//! decodes old events with the columns that they had.

use std::sync::Arc;

use nodedb_types::limits::STREAM_RETENTION_BYTES;
use nodedb_types::name::PUBLIC;
use nodedb_types::schema::Stream;
use nodedb_types::{CollectionId, CommitTs, DataType, RelationName, RoleId};

use super::Snapshot;

/// Columns of `sys.consumers`.
pub const COLUMNS: [(&str, DataType, bool); 7] = [
    ("id", DataType::Int8, true),
    ("commit_ts", DataType::Int8, true),
    ("number", DataType::Int8, true),
    ("offsets", DataType::Bytea, true),
    ("is_paused", DataType::Bool, true),
    ("last_letter", DataType::Int8, true),
    ("letters", DataType::Int8, true),
];

/// The columns of `sys.dead_letters`, the table of events that a consumer failed to process. Each tuple is a column's
/// name, its type, and whether it is `NOT NULL`.
pub const LETTER_COLUMNS: [(&str, DataType, bool); 8] = [
    ("id", DataType::Int8, true),
    ("commit_ts", DataType::Int8, true),
    ("failed_at", DataType::TimestampTz, true),
    ("attempts", DataType::Int8, true),
    ("sqlstate", DataType::Text(None), true),
    ("error", DataType::Text(None), true),
    ("event", DataType::Jsonb, false),
    ("payload", DataType::Text(None), true),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Trigger,
    View,
    Webhook,
    Schedule,
    Group,
    Embedding,
    /// A replication slot.
    Slot,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Trigger => "trigger",
            Kind::View => "view",
            Kind::Webhook => "webhook",
            Kind::Schedule => "schedule",
            Kind::Group => "group",
            Kind::Embedding => "embedding",
            Kind::Slot => "slot",
        }
    }

    /// Whether consumers of this kind run as a background task in `nodedb_services::consumer`. This is true for all kinds
    /// except schedules, consumer groups and slots. A statement can wait for a consumer only if it has such a task.
    pub fn has_task(self) -> bool {
        match self {
            Kind::Trigger | Kind::View | Kind::Webhook | Kind::Embedding => true,
            Kind::Schedule | Kind::Group | Kind::Slot => false,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Definition {
    /// The consumer's id, which is allocated from the collection ids. It never changes.
    pub id: CollectionId,
    pub kind: Kind,
    pub name: String,
    /// The role that the consumer runs as.
    pub owner: RoleId,
}

/// How far an event consumer has read. It has processed all commits before `commit_ts`. Within the commit at
/// `commit_ts`, it has processed the events numbered up to `number`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Position {
    pub commit_ts: CommitTs,
    pub number: u64,
    /// For a consumer of a topic, the next offset of each partition. An incremental view stores its own state in this field
    /// instead.
    pub offsets: Vec<i64>,
}

impl Position {
    /// Returns the position before the first event of this commit.
    pub fn at(commit_ts: CommitTs) -> Position {
        Position {
            commit_ts,
            ..Position::default()
        }
    }
}

/// Returns all event consumers that are defined in the catalog, such as async triggers and webhooks.
pub fn all(catalog: &Snapshot) -> Vec<Definition> {
    selected(catalog, |_| true)
}

fn selected(catalog: &Snapshot, is_wanted: impl Fn(CollectionId) -> bool) -> Vec<Definition> {
    let mut all = Vec::new();
    let mut add = |id, kind, owner, name: &dyn Fn() -> String| {
        if is_wanted(id) {
            let name = name();
            all.push(Definition {
                id,
                kind,
                name,
                owner,
            });
        }
    };
    for table in catalog.all_collections() {
        let owner = table.access.owner;
        for trigger in table.triggers.iter().filter(|trigger| trigger.is_async) {
            let name = || format!("{}.{}", shown(&table.name), trigger.name);
            add(trigger.id, Kind::Trigger, owner, &name);
        }
        for own in &table.properties.embeddings {
            let name = || format!("{}.{}", shown(&table.name), table.columns[own.column].name);
            add(own.id, Kind::Embedding, owner, &name);
        }
        if let Some(id) = table.consumer() {
            add(id, Kind::View, owner, &|| shown(&table.name));
        }
    }
    for own in catalog.all_schedules() {
        add(own.id, Kind::Schedule, own.access.owner, &|| {
            shown(&own.name)
        });
    }
    for own in catalog.all_webhooks() {
        add(own.id, Kind::Webhook, own.access.owner, &|| {
            own.name.to_string()
        });
    }
    for own in catalog.all_groups() {
        add(own.id, Kind::Group, own.access.owner, &|| {
            own.name.to_string()
        });
    }
    for own in catalog.all_slots() {
        add(own.id, Kind::Slot, own.access.owner, &|| {
            own.name.to_string()
        });
    }
    all
}

pub fn find(catalog: &Snapshot, id: CollectionId) -> Option<Definition> {
    selected(catalog, |known| known == id).pop()
}

/// Formats a relation's name for display. The schema is included unless it is `public`.
pub fn shown(name: &RelationName) -> String {
    match name.schema() {
        PUBLIC => name.to_string(),
        schema => format!("{schema}.{name}"),
    }
}

/// A placeholder for [`Stream::created`] that means "when the creating transaction commits". It is used for the
/// internal change streams of event consumers.
///
/// The commit replaces it with the real timestamp. After a restart, the commit timestamp of the stream's catalog row is
/// used.
pub const AT_COMMIT: CommitTs = CommitTs(0);

/// Returns the name of a consumer's feed (an internal change stream). The name contains NUL, so it cannot collide with an
/// identifier. The names of one consumer's feeds sort by `index`.
pub fn feed_name(consumer: CollectionId, index: usize) -> String {
    format!("{}{index:05}", feed_prefix(consumer))
}

fn feed_prefix(consumer: CollectionId) -> String {
    format!("\0{}.", consumer.0)
}

pub fn is_feed(stream: &Stream) -> bool {
    stream.name.starts_with('\0')
}

/// Returns the feeds of an event consumer. A feed is an internal change stream, and a consumer has one for each table
/// that it reads. They are in the same order as those tables.
pub fn feeds(catalog: &Snapshot, consumer: CollectionId) -> Vec<Arc<Stream>> {
    let prefix = feed_prefix(consumer);
    let feeds = catalog.all_feeds();
    feeds
        .filter(|feed| feed.name.starts_with(&prefix))
        .cloned()
        .collect()
}

impl Snapshot {
    /// Returns how many bytes of log are retained for a table's change streams, including the internal streams of
    /// consumers and the streams of the partitioned tables above it. A replication slot counts like a consumer.
    /// Returns `None` if nothing reads the table's events.
    pub fn retention_of(&self, table: CollectionId) -> Option<u64> {
        let above = std::iter::successors(self.collection_by_id(table), |own| self.parent(own));
        let tables = std::iter::once(table).chain(above.skip(1).map(|own| own.id));
        let replicated = self
            .collection_by_id(table)
            .filter(|own| self.is_replicated(own));
        (tables.flat_map(|id| self.streams_of(id)))
            .map(|stream| stream.retention_bytes)
            .chain(replicated.map(|_| STREAM_RETENTION_BYTES))
            .max()
    }
}

/// Sets `commit_ts` as the start of every consumer feed (internal change stream) that the committing transaction has
/// created. Returns the updated catalog.
pub(super) fn with_committed(catalog: Snapshot, commit_ts: CommitTs) -> Snapshot {
    let new = catalog.all_feeds().filter(|feed| feed.created == AT_COMMIT);
    new.fold(catalog.clone(), |next, feed| {
        next.with_stream(Arc::new(Stream {
            created: commit_ts,
            ..Stream::clone(feed)
        }))
    })
}
