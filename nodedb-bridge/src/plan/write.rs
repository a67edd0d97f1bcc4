//! Requests that read and write by key: single-core writes, row locks, and the messages of
//! two-phase commit.

use std::sync::Arc;

use nodedb_types::{CollectionId, CommitTs, Failure, ShardId, Surrogate, TxnId};

use super::RowList;
use crate::expression::{BatchExpression, RowRewrite};
use crate::plan::{OutputColumn, SetQuery};

/// Reads rows by key on one core. Missing keys give no row; order follows `keys`.
#[derive(Debug, Clone)]
pub struct Get {
    pub collection: CollectionId,
    /// The encoded keys, each with the shard that it hashes to.
    pub keys: Vec<(ShardId, Box<[u8]>)>,
    /// An optional predicate. Only rows for which it is true are returned.
    pub filter: Option<Arc<dyn BatchExpression>>,
    pub output: Arc<[OutputColumn]>,
}

/// Reads one row by its key and returns it in its stored encoding.
#[derive(Debug, Clone)]
pub struct GetRow {
    pub collection: CollectionId,
    /// The shard that the key's bytes hash to.
    pub shard: ShardId,
    pub key: Box<[u8]>,
    /// Positions of the wanted columns in the collection.
    pub columns: Arc<[usize]>,
}

/// A batch of writes by full primary key, all on one core. The core applies it atomically in one turn.
#[derive(Debug, Clone)]
pub struct WriteBatch {
    pub collection: CollectionId,
    pub rows: Vec<RowWrite>,
    /// Columns of the changed rows to send back: the new row, or the old one of a delete.
    pub returning: Option<Arc<[OutputColumn]>>,
}

#[derive(Debug, Clone)]
pub struct RowWrite {
    pub shard: ShardId,
    /// The row's encoded primary key. In a table without a primary key, it is the hidden row id (8 bytes, big-endian).
    pub key: Box<[u8]>,
    pub action: RowAction,
}

impl RowWrite {
    /// Whether the outcome of the write depends on the existing row. It is false for a plain insert, even though that
    /// checks for a duplicate key.
    pub fn reads(&self) -> bool {
        match &self.action {
            RowAction::Insert { on_conflict, .. } => !matches!(on_conflict, OnConflict::Fail),
            RowAction::Put { .. } => false,
            RowAction::Rewrite(_) => true,
        }
    }
}

#[derive(Debug, Clone)]
pub enum RowAction {
    /// Inserts `row`, which is encoded by `nodedb_types::row`.
    Insert {
        row: Box<[u8]>,
        on_conflict: OnConflict,
    },
    /// Insert or replace.
    Put { row: Box<[u8]> },
    /// Update or delete the row if there is one.
    Rewrite(Arc<dyn RowRewrite>),
}

#[derive(Debug, Clone)]
pub enum OnConflict {
    /// Fails with 23505 (unique violation).
    Fail,
    Nothing,
    Rewrite(Arc<dyn RowRewrite>),
}

/// The number of a statement within its transaction, starting at 1. A statement sees the writes of the statements with
/// lower numbers.
pub type CommandNumber = u32;

/// The open transaction that a statement belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionRef {
    pub txn: TxnId,
    pub command: CommandNumber,
    /// The command number at which the statement reads. It is lower than `command` if routines have run nested statements
    /// since the statement began.
    pub first: CommandNumber,
    /// The command numbers of savepoints and cursors, in ascending order. The row versions that are visible at these
    /// numbers are kept.
    pub points: Arc<[CommandNumber]>,
    /// Whether the whole transaction reads at one snapshot. If so, writing a row that has changed since that snapshot fails
    /// with 40001.
    pub keeps_snapshot: bool,
    /// Longest wait for the lock of one row.
    pub lock_timeout_ns: Option<u64>,
}

/// A request to roll back the writes of an open transaction, from the statement `from` on.
#[derive(Debug, Clone, Copy)]
pub struct Undo {
    pub txn: TxnId,
    pub from: CommandNumber,
    /// Whether to keep the row locks that the undone statements have taken. It is set when the statement will be retried.
    pub keeps_locks: bool,
}

/// The mode in which a transaction locks a row without writing it. The variants go from weakest to strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    /// Other transactions cannot delete the row or change its key.
    KeyShare,
    /// Other transactions cannot change the row.
    Share,
    /// Other transactions cannot change the row, and can lock it only with `KeyShare`.
    NoKeyUpdate,
    /// Other transactions cannot lock the row in any mode.
    Update,
}

impl Lock {
    /// Whether two transactions can hold these two lock modes on one row at the same time.
    pub fn goes_with(self, other: Lock) -> bool {
        let (weaker, stronger) = (self.min(other), self.max(other));
        match weaker {
            Lock::KeyShare => stronger < Lock::Update,
            Lock::Share => stronger == Lock::Share,
            Lock::NoKeyUpdate | Lock::Update => false,
        }
    }
}

/// The action to take when another transaction has locked the row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockWaiting {
    Wait,
    /// Fails with 55P03 instead of waiting.
    Fail,
    Skip,
}

/// A request to lock rows that an open transaction has read, all on one core.
#[derive(Debug, Clone)]
pub struct LockRows {
    pub collection: CollectionId,
    pub rows: Vec<LockRow>,
    pub lock: Lock,
    pub waiting: LockWaiting,
}

#[derive(Debug, Clone)]
pub struct LockRow {
    pub shard: ShardId,
    pub key: Box<[u8]>,
    /// The row id and version that were read. `None` locks the current version, whichever it is.
    pub read: Option<(Surrogate, CommitTs)>,
}

/// The result of trying to lock one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Locked {
    Held,
    /// The row was skipped, because another transaction has locked it.
    Skipped,
    /// The row was deleted or updated after it was read. An updated row is now locked, and the query must run again.
    Changed,
}

/// A transaction that waits for the lock of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockWait {
    /// The id of the wait, unique on its core.
    pub id: u64,
    pub waiter: TxnId,
    pub holder: TxnId,
}

/// A request to stage a chunk of a statement's new rows on one core. Staged rows have no commit timestamp and are
/// invisible. Rows that are staged in an open transaction are locked at once. Rows that are staged outside of one block no
/// other writer.
#[derive(Debug, Clone)]
pub struct StageRows {
    pub txn: TxnId,
    pub collection: CollectionId,
    pub rows: Vec<StagedRow>,
}

#[derive(Debug, Clone)]
pub struct StagedRow {
    pub shard: ShardId,
    pub key: Box<[u8]>,
    pub expected: Expected,
    /// The new encoded row; `None` deletes.
    pub row: Option<Box<[u8]>>,
}

/// A precondition on the key of a staged row, which is checked when the transaction prepares. If it does not hold, the core
/// votes no.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// No row may have this key. Otherwise Prepare fails with 23505.
    Absent,
    /// The newest version must be the one that was read. Otherwise Prepare fails with a retryable 40001.
    Version {
        surrogate: Surrogate,
        version: CommitTs,
    },
}

/// A request that adds rows of a bulk load to an open transaction, on one core. The rows are logged as they arrive, so the
/// whole load need not fit in memory.
#[derive(Debug, Clone)]
pub struct LoadRows {
    pub collection: CollectionId,
    /// The table name to use in error messages.
    pub relation: Arc<str>,
    /// The rows, grouped by shard. Each shard occurs at most once.
    pub shards: Vec<(ShardId, RowList)>,
}

/// Adds the table and the line number of a `COPY` to the detail of an error.
pub fn at_line(failure: Failure, collection: &str, line: u64) -> Failure {
    let place = format!("COPY {collection}, line {line}");
    let detail = match failure.detail() {
        Some(detail) => format!("{detail} ({place})"),
        None => place,
    };
    failure.with_detail(detail)
}

/// The first phase of two-phase commit. The core checks the staged rows, locks their keys, logs them, flushes the log and
/// votes. A vote of no discards the rows staged on that core.
#[derive(Debug, Clone)]
pub struct Prepare {
    pub txn: TxnId,
    /// All shards that take part in the transaction. The commit decision is logged in the lowest of them.
    pub participants: Arc<[ShardId]>,
    /// Whether the core may commit right after preparing. It is set only for the core with the lowest shard, after any
    /// other participating cores have voted.
    ///
    /// The core then commits an open transaction at once if its rows fit into one WAL frame. That frame also records the
    /// commit decision for the other cores. The request fails with 40003 if it is unknown whether the frame became durable.
    pub may_commit: bool,
}

/// A request to check, at commit, that the data read by a serializable transaction is still unchanged. Fails with 40001 if
/// the data has changed.
///
/// The request is sent between the votes and the commit decision. It carries the commit timestamp as its statement's
/// snapshot.
#[derive(Debug, Clone)]
pub struct Validate {
    pub txn: TxnId,
    /// The snapshot at which the transaction has read.
    pub since: CommitTs,
    /// The transaction's read set: the rows that each of these queries selects.
    pub reads: Arc<[Arc<SetQuery>]>,
}

/// Makes the decision to commit durable. Sent to the core of the lowest participating shard.
#[derive(Debug, Clone)]
pub struct CommitDecision {
    pub txn: TxnId,
    pub commit_ts: CommitTs,
    pub participants: Arc<[ShardId]>,
    /// The additional transaction ids under which the cores have logged chunks of this transaction's bulk loads.
    pub chunks: Arc<[TxnId]>,
}

/// A request that tells a participating core how a transaction ended. The core logs the outcome for its shards.
#[derive(Debug, Clone, Copy)]
pub struct Finish {
    pub txn: TxnId,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Committed(CommitTs),
    Aborted,
}
