//! Programs: commands that read and write some rows by their keys, and answer.
//!
//! A core runs a program under the locks of all rows that it names. So nothing comes between what a program reads
//! and what it writes. All programs of one request take effect together, or none does. Programs that only read need
//! no locks: they see the rows as of a snapshot.

use std::fmt::Debug;
use std::sync::Arc;

use nodedb_types::{CollectionId, CommitTs, Failure, ShardId};

/// A command. Its outcome depends on the rows and on the time alone, since it may run several times.
pub trait KeyOperation: Send + Sync + Debug {
    /// Gives the answer for the client.
    fn run(&self, rows: &mut dyn KeyRows) -> Result<Box<[u8]>, Stop>;

    /// The key of a row of the first table that it will read. A hint: the core loads the rows of several programs
    /// into the processor's cache at once.
    fn first_key(&self) -> Option<&[u8]> {
        None
    }
}

/// Why a program has ended early.
#[derive(Debug)]
pub enum Stop {
    /// Rows were not read yet. The program runs again when they are.
    Unread,
    /// It answers, and nothing that it has written counts.
    Refused(Box<[u8]>),
    /// The whole request fails.
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// A row that a program has read.
#[derive(Debug, Clone)]
pub struct KeyRow {
    /// Encoded by `nodedb_types::row`.
    pub row: Arc<[u8]>,
    /// Another one with each commit that writes the row. 0: the request itself has written it.
    pub version: CommitTs,
    /// Nobody else sees it any more.
    pub is_expired: bool,
}

/// Rows that a program can list. A core reads so many in a turn.
pub const LISTED_MAX: usize = 2048;

/// A row with the bytes of its key.
pub type ListedRow = (Arc<[u8]>, KeyRow);

/// The rows that a program works on. All of them are on one shard.
pub trait KeyRows {
    /// Microseconds since 1970.
    fn now_us(&self) -> i64;

    /// Says which rows the program will ask for, so that they are read together.
    fn expect(&mut self, table: usize, keys: &[Vec<u8>]) -> Result<(), Stop>;

    /// The row under a key; `None` when there is none. `table`: a position in [`Run::collections`].
    fn get(&mut self, table: usize, key: &[u8]) -> Result<Option<KeyRow>, Stop>;

    /// The rows whose keys begin like this, in the order of their keys; at most [`LISTED_MAX`], or the request
    /// fails. The program must have read a row that all who write these rows write with them.
    fn list(&mut self, table: usize, prefix: &[u8]) -> Result<Arc<[ListedRow]>, Stop>;

    /// Makes, replaces or deletes the row under a key. Fails where the programs only read.
    fn put(&mut self, table: usize, key: &[u8], row: Option<Vec<u8>>) -> Result<(), Stop>;
}

/// Programs for one core, in their order.
#[derive(Debug, Clone)]
pub struct Run {
    pub collections: Arc<[CollectionId]>,
    pub operations: Vec<PlacedOperation>,
    /// Answers need not be durable: a crash may lose what was written last. Reads see it all the same.
    pub is_lazy: bool,
    /// The programs are of several clients, which send them again one by one if the request fails without an effect.
    pub is_batch: bool,
}

#[derive(Debug, Clone)]
pub struct PlacedOperation {
    /// Of all its rows.
    pub shard: ShardId,
    pub operation: Arc<dyn KeyOperation>,
}
