//! Steps of schema changes, as every shard's log records them.

use std::num::NonZeroU64;
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, CommitTs, Index, IndexId};

/// One step of a schema change, such as adding an index. A core logs the step for each of its shards, and replies once
/// those log records are durable.
#[derive(Debug, Clone)]
pub enum SchemaStep {
    /// Creates a collection, or installs a new schema version of an existing one.
    CreateCollection(Arc<Collection>),
    DropCollection(CollectionId),
    /// Adds an index. From this step on, writes maintain it.
    AddIndex(Arc<Index>),
    /// Indexes the rows that existed at `snapshot`, in short slices of work. The core replies with its progress.
    BuildIndex {
        index: IndexId,
        snapshot: CommitTs,
    },
    /// Makes a newly built index available to queries.
    PublishIndex(IndexId),
    DropIndex(IndexId),
    /// Turns change capture (CDC) on or off for a collection, and sets its log retention in bytes. While capture is on,
    /// each write also logs the old row and emits an event. Before it replies, the core waits for any running writes that
    /// do not log the old row.
    SetEmit {
        collection: CollectionId,
        retention_bytes: Option<NonZeroU64>,
    },
    /// Sets whether the collection emits write events for live queries. Events of writes that are already running may lack
    /// the old row. This step is not logged, because live queries do not survive a restart.
    Watch {
        collection: CollectionId,
        is_watched: bool,
        /// Orders the `Watch` requests, which turn a collection's events for live queries on or off. Requests from different
        /// control workers can arrive out of order, so a core ignores a number below the last one that it has seen.
        sequence: u64,
    },
}
