//! Notifications that a core sends to control without a request.

use nodedb_types::{CoreId, Failure, IndexId, RelationName, Result, ShardId};

/// A notification from a core to control. Each core sends them to the first control worker over a separate ring.
#[derive(Debug)]
pub enum Upcall {
    /// A round of checkpoints has ended.
    Checkpointed {
        core: CoreId,
        /// The number of shards and the number of bytes that were written, or the error that ended the checkpoint round.
        outcome: Result<(u64, u64)>,
        took_ns: u64,
    },
    /// Whether the core refuses writes because the disk is full. Sent at each change, in order.
    DiskFull { core: CoreId, is_full: bool },
    /// An index has failed on a shard and is invalid until `REINDEX` (N1). Sent again after each start.
    IndexInvalid {
        index: IndexId,
        name: RelationName,
        why: Failure,
    },
    /// A table is set aside (out of service), because a shard cannot load it or apply a log record to it (N1). Sent again
    /// at each start.
    SetAside {
        shard: ShardId,
        table: String,
        why: String,
    },
    /// The core is read-only until restart (W1).
    ReadOnly { core: CoreId, why: Failure },
}
