//! Steps of schema changes, as every shard's log records them.

use std::num::NonZeroU64;
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, CommitTs, Index, IndexId};

/// One step of a schema change. A core logs it for each of its shards and answers when durable.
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
    /// Makes the index available to readers.
    PublishIndex(IndexId),
    DropIndex(IndexId),
    /// Turns change capture for a collection on or off, and sets how many bytes of log its change streams retain. While
    /// capture is on, writes are logged with before images and emitted as events. The core replies after all running writes
    /// that lack a before image have ended.
    SetEmit {
        collection: CollectionId,
        retention_bytes: Option<NonZeroU64>,
    },
    /// Sets whether live queries read the collection. If they do, its writes are emitted as events, although writes already
    /// in progress may lack their before images. This step is not logged, because live queries end with the process.
    Watch {
        collection: CollectionId,
        is_watched: bool,
        /// A sequence number that orders the `Watch` steps of different workers. A core ignores a step that is older than
        /// the last one it has seen.
        sequence: u64,
    },
}
