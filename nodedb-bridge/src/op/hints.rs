//! Hints of a set query. They save work, and a core that ignores them still answers correctly.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use nodedb_types::ShardId;

#[derive(Debug, Clone, Default)]
pub struct Hints {
    /// A cache for the evaluated row set, if other queries of the statement need the same set.
    pub shared: Option<SharedSet>,
    /// Whether the receiver needs only rows that have a score. If so, it discards rows without a score and rows with a text
    /// score of 0.
    pub is_scored_only: bool,
}

/// A shard's evaluated row set. Its concrete type is known only to the data plane.
pub type ShardRows = dyn Any + Send + Sync;

/// A cache for the row set of several queries that have the same conditions and the same snapshot.
///
/// The first query that evaluates the set on a shard stores it, and the others read it. Only the shard's core uses its
/// slot, so no thread waits for another. The sets are freed with the last query.
#[derive(Clone)]
pub struct SharedSet(Arc<[OnceLock<Box<ShardRows>>]>);

impl SharedSet {
    pub fn new(shards: u16) -> SharedSet {
        SharedSet((0..shards).map(|_| OnceLock::new()).collect())
    }

    pub fn get(&self, shard: ShardId) -> Option<&ShardRows> {
        Some(&**self.0.get(usize::from(shard.0))?.get()?)
    }

    /// Stores a shard's rows, unless another query has done so.
    pub fn store(&self, shard: ShardId, rows: Box<ShardRows>) {
        if let Some(slot) = self.0.get(usize::from(shard.0)) {
            slot.get_or_init(|| rows);
        }
    }
}

impl fmt::Debug for SharedSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SharedSet")
    }
}
