//! Hints of a set query. They save work or keep hidden rows secret, and never change which rows match.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, OnceLock};

use nodedb_types::schema::ColumnOrder;
use nodedb_types::{IndexId, ShardId};

use super::set_query::Operand;
use crate::expression::BatchExpression;

#[derive(Debug, Clone, Default)]
pub struct Hints {
    /// A cache for the ids of the rows that pass the query's filter. It is set if several queries of one statement have the
    /// same filter, so that they can reuse the result.
    pub shared: Option<SharedSet>,
    /// Whether the core may omit rows that have no score or a text score of 0. The receiver would discard them.
    pub is_scored_only: bool,
    /// Whether the query's order breaks ties by row id instead of by key. A query without an order then does not follow
    /// the key either.
    pub breaks_ties_by_id: bool,
    /// The only shards that can have matching rows, if the table's option `shard_by` or `shards` tells them.
    pub shards: Option<Vec<ShardId>>,
    /// The partial unique indexes whose `WHERE` conditions all matching rows satisfy.
    pub partial_indexes: Vec<IndexId>,
    /// The row policies, as a condition that all matching rows satisfy. A core tests it before it reads an out-of-line value
    /// for another condition, so hidden values cost the query neither time nor memory.
    pub policy: Option<Arc<dyn BatchExpression>>,
    /// Whether estimates must not decide which rows the query returns, or in which order. They count hidden rows too (S1).
    pub is_oblivious: bool,
    /// Set if the receiver sorts the rows of a query without an order, and keeps only the first.
    pub top: Option<Arc<Top>>,
}

/// The order and the limit that the receiver applies to the rows of a set query. A core may omit each row for which it
/// sends `rows` others that do not come later. The rows that it sends are in no order.
#[derive(Debug)]
pub struct Top {
    /// The values that the rows are sorted by. Except for floats, Arrow's order of their arrays must be SQL's order. Only
    /// columns may have values of varying length.
    pub terms: Vec<(Operand, ColumnOrder)>,
    /// Whether the ascending hidden key breaks ties. The table must then have no primary key.
    pub ends_with_hidden_key: bool,
    pub rows: usize,
}

/// The set of rows that passed a query's filter on one shard. It is `dyn Any` because only the data plane knows the
/// concrete type.
pub type ShardRows = dyn Any + Send + Sync;

/// Caches which rows pass a filter, for several set queries that have the same filter and snapshot.
///
/// The first query to evaluate the filter on a shard stores the result, and the others reuse it. Each shard has its own
/// entry, which only its core uses, so no thread waits. The cache is freed with the last query.
#[derive(Clone)]
pub struct SharedSet(Arc<[OnceLock<Box<ShardRows>>]>);

impl SharedSet {
    pub fn new(shards: u16) -> SharedSet {
        SharedSet((0..shards).map(|_| OnceLock::new()).collect())
    }

    pub fn get(&self, shard: ShardId) -> Option<&ShardRows> {
        Some(&**self.0.get(usize::from(shard.0))?.get()?)
    }

    /// Caches the set of rows that passed the filter on `shard`. Does nothing if another query has already cached it.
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
