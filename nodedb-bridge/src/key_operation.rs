//! Key operations: commands that read and write a few rows by key and return an answer.
//!
//! A core runs an operation under the locks of all rows that it names, so no write comes between
//! its reads and its writes. All operations of one request take effect together, or none does.
//! Read-only operations take no locks: they read at a snapshot.

use std::fmt::Debug;
use std::sync::Arc;

use nodedb_types::{CollectionId, CommitTs, Failure, ShardId, SqlState};

/// A command that reads and writes a few rows by key. Its result must depend only on the rows and the time, because it may
/// run several times.
pub trait KeyOperation: Send + Sync + Debug {
    /// Runs the operation and returns the answer for the client.
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop>;

    /// The key of a row that the operation will read from its first table. This is a prefetch hint: the core loads the rows
    /// of several operations into the processor's cache at once.
    fn first_key(&self) -> Option<&[u8]> {
        None
    }

    /// Whether the operation may write more than `ROW_BYTES_MAX` even if the rows that it reads are small. A core then runs
    /// it on another thread.
    fn is_large(&self) -> bool {
        false
    }
}

/// Why a key operation has ended early.
#[derive(Debug)]
pub enum Stop {
    /// The operation needs rows that are not loaded yet. It runs again when they are.
    Unread,
    /// The operation returns this answer, and its writes are discarded.
    Refused(Box<[u8]>),
    /// The whole request fails.
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

const NEEDS_TRANSACTION: &str = "a large row must be written in a transaction";

/// Returns the retryable error which says that an autocommit write needs a transaction. It is used for a large row, which
/// may not fit into one WAL frame.
pub fn needs_transaction() -> Failure {
    Failure::new(SqlState::SerializationFailure, NEEDS_TRANSACTION).retryable()
}

/// Whether the failure is [`needs_transaction`].
pub fn asks_for_transaction(failure: &Failure) -> bool {
    failure.retry() && failure.message() == NEEDS_TRANSACTION
}

/// A row that a key operation has read.
#[derive(Debug, Clone)]
pub struct KeyRow {
    /// The row, encoded by `nodedb_types::row`.
    pub row: Arc<[u8]>,
    /// The row's version, which changes with each commit that writes the row. It is 0 if the current request has written
    /// the row.
    pub version: CommitTs,
    /// Whether the row has expired, so that other readers no longer see it.
    pub is_expired: bool,
}

/// The maximum number of rows that a key operation can list. A core reads that many in one turn.
pub const LISTED_MAX: usize = 2048;

/// A row with the bytes of its key.
pub type ListedRow = (Arc<[u8]>, KeyRow);

/// The rows that a key operation works on. All of them are on one shard.
pub trait KeyRows {
    /// The current time, in microseconds since 1970.
    fn now_us(&self) -> i64;

    /// Announces the keys that the operation will read, so that their rows can be loaded together.
    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop>;

    /// Returns the row with this key, or `None` if there is none. `table` is a position in [`Run::collections`].
    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop>;

    /// Returns the rows whose keys have this prefix, in key order. The request fails if there are more than [`LISTED_MAX`].
    ///
    /// The operation must first read a guard row. That is a row which is also written whenever any of the listed rows is
    /// written.
    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop>;

    /// Inserts, replaces or deletes the row under a key. Fails in a read-only request.
    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop>;
}

/// A request to run a sequence of key operations on one core.
#[derive(Debug, Clone)]
pub struct Run {
    pub collections: Arc<[CollectionId]>,
    pub operations: Vec<PlacedOperation>,
    /// Whether the core may answer before the writes are durable. A crash may then lose the latest writes, although reads
    /// have seen them.
    pub is_lazy: bool,
    /// Whether the request combines the operations of several clients. If it fails without any effect, each client's
    /// operations are sent again separately.
    pub is_batch: bool,
}

#[derive(Debug, Clone)]
pub struct PlacedOperation {
    /// The shard that holds all rows of the operation.
    pub shard: ShardId,
    pub operation: Arc<dyn KeyOperation>,
}
