//! What the values of a statement depend on besides its parameters.

use std::sync::Arc;

use super::{Sequences, SessionInfo, Sessions, VirtualTable};

/// What a statement's values may depend on besides its parameters.
#[derive(Clone)]
pub struct Environment {
    /// Microseconds since 1970-01-01 UTC: `now()` of the whole statement.
    pub now_us: i64,
    /// When the statement began. In a transaction that is later than `now()`.
    pub statement_us: i64,
    /// Seed of `random()` in this statement.
    pub random_seed: u64,
    /// Seed of the key hash and number of shards, as the data directory's manifest says.
    pub key_seed: u64,
    pub shards: u16,
    /// Gives hidden row ids: each call others, never given before in this data directory.
    pub row_ids: RowIds,
    pub session: Arc<SessionInfo>,
    /// Those of the node.
    pub sessions: Arc<dyn Sessions>,
    /// For a statement that calls functions of sequences; see [`nodedb_query::Bound::calls_sequences`].
    pub sequences: Option<Arc<dyn Sequences>>,
    /// What the earlier parts of the statement have returned so far, in their order.
    pub written: Vec<Arc<dyn VirtualTable>>,
    /// The number of trigger functions that the statement runs inside.
    pub trigger_depth: usize,
}

/// A source of hidden row ids; the commit clock is one. It gives the first of so many neighbouring ones.
pub type RowIds = Arc<dyn Fn(u64) -> u64 + Send + Sync>;
