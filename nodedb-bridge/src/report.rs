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
    /// What bytes of log the core's shards keep for the streams of a user collection, `None` where
    /// they emit nothing; one entry when they agree.
    pub emitting: Vec<(CollectionId, Option<NonZeroU64>)>,
    /// The node's tables that are set aside. Their definition on the core may be a placeholder.
    pub set_aside: Vec<CollectionId>,
    /// Live rows of user collections.
    pub rows: u64,
    /// Turns by CPU time: counts of turns up to 100, 250, 500, 1000, 2000 microseconds, and longer.
    pub turns_cpu: [u64; 6],
    /// The same by wall time.
    pub turns_wall: [u64; 6],
    /// CPU time and wall time of all turns, nanoseconds.
    pub turns_cpu_ns: u64,
    pub turns_wall_ns: u64,
    /// Bytes of log that exist: what a restart reads, what streams keep, and what is prepared.
    pub wal_bytes: u64,
    /// Commits in one shard that found the event ring full: streams read them from the log.
    pub events_left_to_log: u64,
    /// Bytes of memory by what they are for.
    pub memory: MemoryReport,
    pub pages: PageReport,
    pub checkpoints: CheckpointReport,
    /// Set when the core is read-only until restart.
    pub read_only: Option<nodedb_types::Failure>,
}

/// Bytes of memory of a core, by owner. What was dropped from memory is not among them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MemoryReport {
    /// Versions of rows.
    pub rows: u64,
    /// Keys and locations of rows.
    pub keys: u64,
    /// Indexes.
    pub indexes: u64,
}

/// Rows and pages of indexes, which checkpoints write and which need not all be in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PageReport {
    /// Bytes of them in memory.
    pub bytes: u64,
    /// Bytes of those that no checkpoint has written yet, which therefore stay.
    pub unwritten_bytes: u64,
    /// Bytes of them that there is memory for.
    pub bytes_max: u64,
    /// Read back from the shards' files since the start.
    pub read: u64,
    /// Dropped from memory since the start.
    pub evicted: u64,
}

/// Checkpoints of a core's shards since the start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CheckpointReport {
    /// Checkpoints of single shards that ended.
    pub ended: u64,
    /// Rounds over the shards that were put off, for want of space.
    pub abandoned: u64,
    /// Bytes written by them.
    pub written_bytes: u64,
    /// Bytes of the shards' files, and how many of those are free for the next ones.
    pub store_bytes: u64,
    pub store_free_bytes: u64,
    /// What a start would spend on applying the log, estimated, microseconds.
    pub replay_us: u64,
}
