//! What the values of a statement depend on besides its parameters.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nodedb_types::Value;

use super::{Sequences, SessionInfo, Sessions, VirtualTable};
use crate::routine::Callee;

/// The context that a statement's expressions may depend on besides its parameters, such as the time and the session.
#[derive(Clone)]
pub struct Environment {
    /// The value of `now()` for the whole statement, in microseconds since 1970-01-01 UTC.
    pub now_us: i64,
    /// The start time of the statement, in microseconds since 1970. In a transaction it is later than `now()`.
    pub statement_us: i64,
    pub random: RandomCounter,
    /// The seed of the hash function that maps a row's key to its shard. It is fixed for a data directory.
    pub key_seed: u64,
    pub shards: u16,
    /// Generates the hidden keys for rows of tables that have no primary key. It never returns the same number twice in one
    /// data directory. These are not the 32-bit row ids that indexes use.
    pub row_ids: RowIds,
    pub session: Arc<SessionInfo>,
    /// The interface through which SQL functions inspect and signal the sessions of the node.
    pub sessions: Arc<dyn Sessions>,
    /// The interface to sequences, if the statement calls sequence functions; see `nodedb_query::Bound::calls_sequences`.
    pub sequences: Option<Arc<dyn Sequences>>,
    /// The results of the sub-statements that run before the main statement, such as writes in a `WITH` clause. There is
    /// one table for each that has run so far, in order.
    pub written: Vec<Arc<dyn VirtualTable>>,
    /// The trigger nesting depth: the number of trigger function calls that enclose the statement.
    pub trigger_depth: usize,
    /// The id of the statement's transaction, or 0 if it has none.
    pub transaction_id: u64,
    /// The positions of the session's cursors, for `WHERE CURRENT OF`.
    pub cursors: Vec<Arc<CursorPosition>>,
}

/// The counter from which `random()` and similar functions derive their values. Its clones share it, so no two calls in a
/// statement draw the same, however many plans the statement has.
#[derive(Clone)]
pub struct RandomCounter(Arc<AtomicU64>);

impl RandomCounter {
    /// Starts a counter. Those of consecutive seeds begin far apart.
    pub fn new(seed: u64) -> RandomCounter {
        // An odd number near 2^64 divided by the golden ratio: its multiples are spread evenly.
        const APART: u64 = 0x9E37_79B9_7F4A_7C15;
        RandomCounter(Arc::new(AtomicU64::new(seed.wrapping_mul(APART))))
    }

    /// Returns the next number of the counter.
    pub fn draw(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed)
    }
}

/// The rows of tables that a cursor is on.
pub struct CursorPosition {
    pub name: Arc<str>,
    /// One for each table of the cursor's query. Empty if the query's rows are not rows of tables.
    pub rows: Vec<CursorRow>,
}

/// The row of one table that a cursor is on.
#[derive(Clone)]
pub struct CursorRow {
    /// The OID of the table.
    pub table: i64,
    /// The row's encoded key. NULL if the cursor is not on a row.
    pub key: Value,
    /// The OID of the table or partition that stores the row.
    pub stored_in: Value,
    pub state: RowState,
    /// `None` if the cursor locks its rows, or if a write of a row that has changed fails anyway.
    pub may_have_left: Option<DepartureTest>,
}

/// Tells whether another transaction may have given a cursor's row another key, or its key to another row. The arguments
/// are the OID of the table or partition, the row's key and its id.
pub type DepartureTest = Arc<dyn Fn(i64, &[u8], i64) -> bool + Send + Sync>;

/// What the cursor's transaction has done with the row that a cursor is on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum RowState {
    /// It has kept the key under which the cursor has read it. The value is its row id.
    Read(i64),
    /// It has got another key. The transaction has locked that key, so the key alone identifies the row.
    Moved,
    Deleted,
    /// It has left its key, and its new one is not known.
    Lost,
}

/// A function that generates the hidden keys for rows of tables that have no primary key. Called with `n`, it reserves
/// `n` consecutive numbers and returns the first. These are not the 32-bit row ids that indexes use.
pub type RowIds = Arc<dyn Fn(u64) -> u64 + Send + Sync>;

impl Callee {
    /// For a call from [`Callee::of_locking_subquery`], returns the position of its part in the statement.
    pub fn locking_part(&self) -> Option<usize> {
        self.part::<Arc<dyn VirtualTable>>()?.written_by()
    }
}
