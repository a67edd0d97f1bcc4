//! What a core reports about its state.

use std::num::NonZeroU64;
use std::sync::Arc;

use nodedb_types::{Collection, CollectionId, Index};

use crate::latency::Latencies;

/// A core's state, as asked for by `Op::Report`.
#[derive(Debug, Clone, Default)]
pub struct CoreReport {
    /// The definitions of the collections that exist on this core's shards.
    pub collections: Vec<Arc<Collection>>,
    pub indexes: Vec<Arc<Index>>,
    /// The log retention of each user collection for change streams, in bytes. `None` means that the collection emits no
    /// events. A collection appears more than once only if the core's shards disagree.
    pub emitting: Vec<(CollectionId, Option<NonZeroU64>)>,
    /// The tables that are set aside (out of service) because a shard of the node cannot load or replay them. The core may
    /// have only a placeholder for their definitions.
    pub set_aside: Vec<CollectionId>,
    /// The tables of the node that are set aside, or in which a read has found a damaged page.
    pub damaged: Vec<CollectionId>,
    /// The number of rows in user collections on this core, not counting deleted rows.
    pub rows: u64,
    /// The number of requests that the core has received, except those for a report.
    pub requests: u64,
    /// A histogram of turns by CPU time. The buckets are up to 100, 250, 500, 1000 and 2000 microseconds, and longer.
    pub turns_cpu: [u64; 6],
    /// A histogram of turns by wall time, with the same buckets as `turns_cpu`.
    pub turns_wall: [u64; 6],
    /// The total CPU time of all turns, in nanoseconds.
    pub turns_cpu_ns: u64,
    pub turns_wall_ns: u64,
    pub activity: ActivityReport,
    /// The size of the existing WAL segments in bytes. It covers the log that a restart reads, the log that streams retain,
    /// and segments prepared in advance.
    pub wal_bytes: u64,
    /// The number of commits whose events were not sent to the event plane, because the ring was full. Change streams read
    /// those events from the WAL instead. A commit counts once for each shard.
    pub events_left_to_log: u64,
    /// The core's memory use, by purpose.
    pub memory: MemoryReport,
    pub pages: PageReport,
    pub checkpoints: CheckpointReport,
    /// The error that has made the core read-only until restart, if there was one.
    pub read_only: Option<nodedb_types::Failure>,
}

/// What a core has logged since startup, and how long its requests have waited for the disk and for locks.
#[derive(Debug, Clone, Default)]
pub struct ActivityReport {
    pub wal_records: u64,
    /// The bytes written to the WAL, including padding.
    pub wal_written_bytes: u64,
    /// The time to write and sync each commit group.
    pub wal_syncs: Latencies,
    pub row_lock_waits: Latencies,
}

/// A core's memory use in bytes, by component. Evicted data is not counted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryReport {
    /// The bytes used by row versions.
    pub rows: u64,
    /// The bytes used to hold each row's primary key and the location where the row is stored.
    pub keys: u64,
    /// The bytes used by indexes.
    pub indexes: u64,
}

/// Statistics of a core's buffer pool. It caches pages of rows and indexes, which checkpoints write to disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PageReport {
    /// The current size of all pages in the core's buffer pool, in bytes.
    pub bytes: u64,
    /// The bytes of dirty pages. They stay in memory until a checkpoint writes them.
    pub unwritten_bytes: u64,
    /// The capacity of the buffer pool, in bytes.
    pub bytes_max: u64,
    /// The number of pages read from the shards' files since startup.
    pub read: u64,
    /// The number of times since startup that a read has found its page in memory.
    pub hits: u64,
    /// The number of pages evicted since startup.
    pub evicted: u64,
}

/// Statistics of the checkpoints of a core's shards since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckpointReport {
    /// The number of checkpoints that have finished since startup. Each shard's checkpoint counts as one.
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
