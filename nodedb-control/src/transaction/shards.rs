//! The shards on which a transaction has locked or written rows.

use std::collections::BTreeSet;

use nodedb_bridge::plan::CommandNumber;
use nodedb_types::ShardId;

/// The shards that an open transaction has used. A rollback to a savepoint removes none.
#[derive(Default)]
pub(super) struct Shards {
    /// The shards on which the transaction has locked or written rows.
    pub locked: BTreeSet<ShardId>,
    /// The shards on which the transaction has written rows. Only these take part in its commit.
    pub written: BTreeSet<ShardId>,
    /// The number of row writes. A row can count more than once.
    pub writes: u64,
    /// No statement with a higher number has locked or written a row.
    pub command_max: CommandNumber,
}
