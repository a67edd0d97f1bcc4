//! Key operations: commands that read and write a few rows by key and return an answer.
//!
//! A core runs an operation under the locks of all rows that it names, so no write comes between
//! its reads and its writes. All operations of one request take effect together, or none does.
//! Read-only operations take no locks: they read at a snapshot.

use std::fmt::Debug;
use std::sync::Arc;

use nodedb_types::{CollectionId, CommitTs, Failure, ShardId, SqlState};

/// A command that a core runs on a few rows by key, such as a Redis `INCR`. The core may restart it, for example after
/// loading a row from disk. So its result must depend only on the rows and on `KeyRows::now_us`.
pub trait KeyOperation: Send + Sync + Debug {
    /// Runs the operation, such as a Redis command, reading and writing through `rows`. Returns the encoded answer for the
    /// client.
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop>;

    /// A prefetch hint: the key of a row that this operation will read from the first table in `Run::collections`. The core
    /// uses the hints of several operations to load their rows into the CPU cache together.
    fn first_key(&self) -> Option<&[u8]> {
        None
    }

    /// Whether the operation can turn small rows into a write larger than `ROW_BYTES_MAX`. If so, the core runs the
    /// operation on another thread.
    fn is_large(&self) -> bool {
        false
    }
}

/// The reason why a `KeyOperation`, such as a Redis command, did not run to completion.
#[derive(Debug)]
pub enum Stop {
    /// The operation needs rows that are not loaded yet. It runs again when they are.
    Unread,
    /// The operation has rejected the client's command, and its writes are discarded. The bytes are the encoded answer for
    /// the client.
    Refused(Box<[u8]>),
    /// The operation hit an error. The whole request fails, so none of the operations in it takes effect.
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

const NEEDS_TRANSACTION: &str = "a large row must be written in a transaction";

/// Creates the error that tells the caller to retry an autocommit write inside a transaction. A large row needs this,
/// because it may not fit into one WAL frame.
pub fn needs_transaction() -> Failure {
    Failure::new(SqlState::SerializationFailure, NEEDS_TRANSACTION).retryable()
}

/// Whether this error tells the caller to retry an autocommit write inside a transaction, because a row is large.
/// [`needs_transaction`] creates such errors.
pub fn asks_for_transaction(failure: &Failure) -> bool {
    failure.retry() && failure.message() == NEEDS_TRANSACTION
}

/// A stored row and its version, as returned to a command that reads by key, such as a Redis `GET`.
#[derive(Debug, Clone)]
pub struct KeyRow {
    /// The row, encoded by `nodedb_types::row`.
    pub row: Arc<[u8]>,
    /// The row's version, which changes with each commit that writes the row. It is 0 if the current request has written
    /// the row.
    pub version: CommitTs,
    /// Whether the row's time to live has run out. Key operations, such as Redis commands, still get such a row, but SQL
    /// queries no longer see it.
    pub is_expired: bool,
}

/// The maximum number of rows that one prefix scan (`KeyRows::list`) may return. It is small enough for a core to read
/// them in one turn.
pub const LISTED_MAX: usize = 2048;

/// One result of a prefix scan with `KeyRows::list`: the encoded primary key, and the row.
pub type ListedRow = (Arc<[u8]>, KeyRow);

/// The interface through which a key operation, such as a Redis command, reads and writes rows. All rows of one
/// operation are on the same shard.
pub trait KeyRows {
    /// The current time, in microseconds since 1970.
    fn now_us(&self) -> i64;

    /// Announces the keys that the operation is about to read, so that the core can load their rows together. `table` is a
    /// position in `Run::collections`.
    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop>;

    /// Returns the row with this key, or `None` if there is none. `table` is a position in [`Run::collections`].
    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop>;

    /// Returns the rows whose keys start with `prefix`, in key order. `table` is a position in `Run::collections`. The
    /// request fails if there are more than [`LISTED_MAX`] rows.
    ///
    /// This does not lock the key range. To exclude concurrent writers, choose one row to act as its lock: read that row
    /// before this call, and have every writer of the range write it too.
    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop>;

    /// Inserts or replaces the row with this key, or deletes it if `row` is `None`. `table` is a position in
    /// `Run::collections`. Fails in a read-only request.
    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop>;
}

/// A request to run a sequence of key operations, such as Redis commands, on one core. An operation that ends with
/// `Stop::Refused` loses only its own writes. `Stop::Failed` fails the whole request.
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
