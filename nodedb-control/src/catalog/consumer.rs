//! Consumers: the objects that act on committed events in the background, and their feeds.
//!
//! The list of consumers is derived from the definitions in a snapshot, like the dependency graph. A consumer that reads
//! tables has a *feed* for each: a change stream that no statement can name. So it follows `TRUNCATE` and rewrites, and
//! decodes old events with the columns that they had.

use std::sync::Arc;

use nodedb_types::name::PUBLIC;
use nodedb_types::schema::Stream;
use nodedb_types::{CollectionId, CommitTs, DataType, RelationName, RoleId};

use super::Snapshot;

/// Columns of `sys.consumers`.
pub(crate) const COLUMNS: [(&str, DataType, bool); 7] = [
    ("id", DataType::Int8, true),
    ("commit_ts", DataType::Int8, true),
    ("number", DataType::Int8, true),
    ("offsets", DataType::Bytea, true),
    ("is_paused", DataType::Bool, true),
    ("last_letter", DataType::Int8, true),
    ("letters", DataType::Int8, true),
];

/// Columns of `sys.dead_letters`.
pub(crate) const LETTER_COLUMNS: [(&str, DataType, bool); 8] = [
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
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Trigger => "trigger",
            Kind::View => "view",
            Kind::Webhook => "webhook",
            Kind::Schedule => "schedule",
            Kind::Group => "group",
        }
    }

    /// Whether a task of `session::consumer` runs it. Only then can a statement wait for it.
    pub fn has_task(self) -> bool {
        match self {
            Kind::Trigger | Kind::View | Kind::Webhook => true,
            Kind::Schedule | Kind::Group => false,
        }
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Definition {
    /// Drawn from the ids of collections. It never changes.
    pub id: CollectionId,
    pub kind: Kind,
    pub name: String,
    /// The role that it runs as.
    pub owner: RoleId,
}

/// The next event of a consumer: all earlier commits are done, and `number` events of this one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Position {
    pub commit_ts: CommitTs,
    pub number: u64,
    /// For a consumer of a topic, the next offset of each partition. An incremental view keeps its state here.
    pub offsets: Vec<i64>,
}

impl Position {
    /// Before the first event of this commit.
    pub fn at(commit_ts: CommitTs) -> Position {
        Position {
            commit_ts,
            ..Position::default()
        }
    }
}

/// Every consumer of the catalog.
pub fn all(catalog: &Snapshot) -> Vec<Definition> {
    let mut all = Vec::new();
    for table in catalog.all_collections() {
        let triggers = table.triggers.iter().filter(|trigger| trigger.is_async);
        all.extend(triggers.map(|trigger| Definition {
            id: trigger.id,
            kind: Kind::Trigger,
            name: format!("{}.{}", shown(&table.name), trigger.name),
            owner: table.access.owner,
        }));
        all.extend(table.consumer().map(|id| Definition {
            id,
            kind: Kind::View,
            name: shown(&table.name),
            owner: table.access.owner,
        }));
    }
    all.extend(catalog.all_schedules().map(|schedule| Definition {
        id: schedule.id,
        kind: Kind::Schedule,
        name: shown(&schedule.name),
        owner: schedule.access.owner,
    }));
    all.extend(catalog.all_webhooks().map(|webhook| Definition {
        id: webhook.id,
        kind: Kind::Webhook,
        name: webhook.name.to_string(),
        owner: webhook.access.owner,
    }));
    all.extend(catalog.all_groups().map(|group| Definition {
        id: group.id,
        kind: Kind::Group,
        name: group.name.to_string(),
        owner: group.access.owner,
    }));
    all
}

pub fn find(catalog: &Snapshot, id: CollectionId) -> Option<Definition> {
    all(catalog).into_iter().find(|known| known.id == id)
}

/// A relation's name, with its schema unless that is `public`.
pub fn shown(name: &RelationName) -> String {
    match name.schema() {
        PUBLIC => name.to_string(),
        schema => format!("{schema}.{name}"),
    }
}

/// [`Stream::created`] of a feed that begins after the transaction that creates it. The commit's timestamp replaces it in
/// the catalog. A start reads that from the version of the row.
pub const AT_COMMIT: CommitTs = CommitTs(0);

/// No identifier contains NUL. The names sort by `index`.
pub fn feed_name(consumer: CollectionId, index: usize) -> String {
    format!("{}{index:05}", feed_prefix(consumer))
}

fn feed_prefix(consumer: CollectionId) -> String {
    format!("\0{}.", consumer.0)
}

pub fn is_feed(stream: &Stream) -> bool {
    stream.name.starts_with('\0')
}

/// The feeds of a consumer, in the order of its tables.
pub fn feeds(catalog: &Snapshot, consumer: CollectionId) -> Vec<Arc<Stream>> {
    let prefix = feed_prefix(consumer);
    let feeds = catalog.all_feeds();
    feeds
        .filter(|feed| feed.name.starts_with(&prefix))
        .cloned()
        .collect()
}

impl Snapshot {
    /// The bytes of log that the streams and feeds of a table keep; `None` if it has none.
    pub fn retention_of(&self, table: CollectionId) -> Option<u64> {
        self.streams_of(table)
            .map(|stream| stream.retention_bytes)
            .max()
    }
}

/// The catalog in which the new feeds of a transaction begin after its commit.
pub(super) fn with_committed(catalog: Snapshot, commit_ts: CommitTs) -> Snapshot {
    let new = catalog.all_feeds().filter(|feed| feed.created == AT_COMMIT);
    new.fold(catalog.clone(), |next, feed| {
        next.with_stream(Arc::new(Stream {
            created: commit_ts,
            ..Stream::clone(feed)
        }))
    })
}
