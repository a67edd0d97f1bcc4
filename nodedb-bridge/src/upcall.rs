//! Notifications that a core sends to control without a request.

use nodedb_types::{CoreId, Failure, IndexId, RelationName, Result, ShardId};

/// A notification from a core to control. Each core sends them to the listener over a separate ring.
#[derive(Debug)]
pub enum Upcall {
    /// A core has finished checkpointing its shards, or has failed to. `outcome` says which.
    Checkpointed {
        core: CoreId,
        /// On success, the pair (shards checkpointed, bytes written). Otherwise, the error that stopped the checkpoints.
        outcome: Result<(u64, u64)>,
        took_ns: u64,
    },
    /// Reports that a core has started (`is_full` is true) or stopped refusing writes because of a full disk. These reports
    /// arrive in order.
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
    /// A read has found a damaged page of a table. Sent once for each page.
    Damaged { table: String, why: String },
    /// Reports that a core refuses writes until restart, after a failed disk write or sync (W1). `why` is the error.
    ReadOnly { core: CoreId, why: Failure },
}
