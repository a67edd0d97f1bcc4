//! The shards on which a transaction has locked or written rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_bridge::plan::CommandNumber;
use nodedb_expr::catalog::environment::Environment;
use nodedb_types::{CollectionId, ShardId, key};

use super::Transaction;
use super::pinned::PinnedRows;

/// A transaction with more writes spreads its rows over the shards as usual.
const COLOCATED_WRITES_MAX: u64 = 4;
/// Hidden keys that are tried for each shard of the node. One of them fits in 98 % of all cases.
const TRIES_PER_SHARD: usize = 4;

/// The shards that an open transaction has used. A rollback to a savepoint removes none.
#[derive(Default)]
pub(super) struct Shards {
    /// The shards on which the transaction has locked or written rows.
    pub locked: BTreeSet<ShardId>,
    /// The shards on which the transaction has written rows. Only these take part in its commit.
    pub written: BTreeSet<ShardId>,
    /// The number of row writes. A row can count more than once.
    pub writes: u64,
    /// The collection of the last write.
    last_collection: Option<CollectionId>,
    /// What `writes` was after the last write to each of the other collections.
    earlier_collections: BTreeMap<CollectionId, u64>,
    /// No statement with a higher number has locked or written a row.
    pub command_max: CommandNumber,
    /// Some of the rows that the transaction has locked on these shards.
    pub pinned: PinnedRows,
}

impl Shards {
    pub fn count_write(&mut self, collection: CollectionId) {
        let last = self.last_collection.replace(collection);
        if let Some(last) = last.filter(|last| *last != collection) {
            self.earlier_collections.insert(last, self.writes);
        }
        self.writes += 1;
    }

    /// Returns each collection that was written, with what `writes` was after its last write.
    pub fn collections(&self) -> BTreeMap<CollectionId, u64> {
        let mut all = self.earlier_collections.clone();
        all.extend(self.last_collection.map(|id| (id, self.writes)));
        all
    }
}

impl Transaction {
    /// If the transaction has written a few rows on one shard, makes the first hidden key of a statement hash to that shard.
    /// The row that an audit trigger inserts then needs no two-phase commit.
    pub fn colocate_hidden_key(&self, environment: &mut Environment) {
        let used = self.shards.borrow();
        let is_small = used.written.len() == 1 && used.writes <= COLOCATED_WRITES_MAX;
        let Some(&shard) = used.written.first().filter(|_| is_small) else {
            return;
        };
        let (seed, shards) = (environment.key_seed, environment.shards);
        let (reserve, is_first) = (environment.row_ids.clone(), AtomicBool::new(true));
        environment.row_ids = Arc::new(move |count| {
            if count > 1 || !is_first.swap(false, Ordering::Relaxed) {
                return reserve(count);
            }
            std::iter::repeat_with(|| reserve(1))
                .take(TRIES_PER_SHARD * usize::from(shards))
                .find(|id| key::shard_of(&id.to_be_bytes(), seed, shards) == shard)
                .unwrap_or_else(|| reserve(1))
        });
    }
}
