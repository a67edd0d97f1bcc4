//! What a core reports about its state.

use std::num::NonZeroU64;
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, Index};

/// A core's state, as asked for by `Op::Report`.
#[derive(Debug, Clone, Default)]
pub struct CoreReport {
    /// Collections that the core's shards know, with their schema.
    pub collections: Vec<Arc<Collection>>,
    pub indexes: Vec<Arc<Index>>,
    /// Each user collection with the number of log bytes that are retained for its change streams. The number is `None` if
    /// the collection emits no events. A collection has several entries only if the core's shards disagree.
    pub emitting: Vec<(CollectionId, Option<NonZeroU64>)>,
    /// The tables that are set aside (out of service) because a shard of the node cannot load or replay them. The core may
    /// have only a placeholder for their definitions.
    pub set_aside: Vec<CollectionId>,
    /// Live rows of user collections.
    pub rows: u64,
    /// A histogram of turns by CPU time. The buckets are up to 100, 250, 500, 1000 and 2000 microseconds, and longer.
    pub turns_cpu: [u64; 6],
    /// A histogram of turns by wall time, with the same buckets as `turns_cpu`.
    pub turns_wall: [u64; 6],
    /// The total CPU time of all turns, in nanoseconds.
    pub turns_cpu_ns: u64,
    pub turns_wall_ns: u64,
    /// The size of the existing WAL segments in bytes. It covers the log that a restart reads, the log that streams retain,
    /// and segments prepared in advance.
    pub wal_bytes: u64,
    /// The number of commits whose events did not fit into the event ring. A commit counts once per shard. Change streams
    /// read these events from the log instead.
    pub events_left_to_log: u64,
    /// The core's memory use, by purpose.
    pub memory: MemoryReport,
    pub pages: PageReport,
    pub checkpoints: CheckpointReport,
    /// Set when the core is read-only until restart.
    pub read_only: Option<nodedb_types::Failure>,
}

/// A core's memory use in bytes, by component. Evicted data is not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryReport {
    /// The bytes used by row versions.
    pub rows: u64,
    /// The bytes used by the keys and locations of rows.
    pub keys: u64,
    /// The bytes used by indexes.
    pub indexes: u64,
}

/// Statistics of a core's buffer pool. It caches pages of rows and indexes, which checkpoints write to disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PageReport {
    /// The bytes of pages in memory.
    pub bytes: u64,
    /// The bytes of dirty pages. They stay in memory until a checkpoint writes them.
    pub unwritten_bytes: u64,
    /// The capacity of the buffer pool, in bytes.
    pub bytes_max: u64,
    /// The number of pages read from the shards' files since startup.
    pub read: u64,
    /// The number of pages evicted since startup.
    pub evicted: u64,
}

/// Statistics of the checkpoints of a core's shards since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckpointReport {
    /// The number of finished checkpoints, counted per shard.
    pub ended: u64,
    /// The number of checkpoint rounds that were postponed for lack of space.
    pub abandoned: u64,
    /// The bytes that checkpoints have written.
    pub written_bytes: u64,
    /// The total size of the shards' files in bytes, including the space that is free for later checkpoints.
    pub store_bytes: u64,
    pub store_free_bytes: u64,
    /// The estimated time that a restart would spend replaying the log, in microseconds.
    pub replay_us: u64,
}
