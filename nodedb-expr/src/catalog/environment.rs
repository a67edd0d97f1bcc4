//! What the values of a statement depend on besides its parameters.

use std::sync::Arc;

use super::{Sequences, SessionInfo, Sessions, VirtualTable};

/// The context that a statement's expressions may depend on besides its parameters, such as the time and the session.
#[derive(Clone)]
pub struct Environment {
    /// The value of `now()` for the whole statement, in microseconds since 1970-01-01 UTC.
    pub now_us: i64,
    /// The start time of the statement, in microseconds since 1970. In a transaction it is later than `now()`.
    pub statement_us: i64,
    /// Seed of `random()` in this statement.
    pub random_seed: u64,
    /// The seed for hashing row keys. Like `shards`, it comes from the data directory's manifest.
    pub key_seed: u64,
    pub shards: u16,
    /// The generator of hidden row ids. Each call returns ids that were never used before in this data directory.
    pub row_ids: RowIds,
    pub session: Arc<SessionInfo>,
    /// The interface through which SQL functions inspect and signal the sessions of the node.
    pub sessions: Arc<dyn Sessions>,
    /// The interface to sequences, if the statement calls sequence functions; see `nodedb_query::Bound::calls_sequences`.
    pub sequences: Option<Arc<dyn Sequences>>,
    /// The rows returned so far by earlier parts of the statement. There is one table per part, in order.
    pub written: Vec<Arc<dyn VirtualTable>>,
    /// The trigger nesting depth: the number of trigger function calls that enclose the statement.
    pub trigger_depth: usize,
}

/// A generator of hidden row ids, such as the commit clock. It reserves the given number of consecutive ids and returns the
/// first.
pub type RowIds = Arc<dyn Fn(u64) -> u64 + Send + Sync>;
