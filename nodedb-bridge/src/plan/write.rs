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
    /// Each with the shard that its bytes hash to.
    pub keys: Vec<(ShardId, Box<[u8]>)>,
    /// Rows for which it is not true are left out.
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

/// Writes by full key, all on one core: all of them happen or none does, in one turn.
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
    /// Canonical key bytes; the hidden row id (8 bytes, big-endian) where there is no key.
    pub key: Box<[u8]>,
    pub action: RowAction,
}

impl RowWrite {
    /// Whether what becomes of it depends on the row that is there, beyond that there must be none.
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
    /// `row`: encoded by `nodedb_types::row`.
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
    /// 23505.
    Fail,
    Nothing,
    Rewrite(Arc<dyn RowRewrite>),
}

/// Number of a statement in its transaction, from 1 on. A statement sees what those with lower numbers
/// have written.
pub type CommandNumber = u32;

/// The open transaction that a statement belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionRef {
    pub txn: TxnId,
    pub command: CommandNumber,
    /// The number under which the statement reads. It is lower than `command` if routines have run statements since.
    pub first: CommandNumber,
    /// Numbers that savepoints and cursors refer to, ascending: what statements with them see is kept.
    pub points: Arc<[CommandNumber]>,
    /// The transaction reads at one snapshot. A row that was changed after it cannot be written
    /// (40001).
    pub keeps_snapshot: bool,
    /// Longest wait for the lock of one row.
    pub lock_timeout_ns: Option<u64>,
}

/// Takes back what statements of an open transaction from this number on have written.
#[derive(Debug, Clone, Copy)]
pub struct Undo {
    pub txn: TxnId,
    pub from: CommandNumber,
    /// Rows that they have locked stay locked: the statement is run again.
    pub keeps_locks: bool,
}

/// How firmly a transaction holds a row that it does not write, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    /// The row stays, with its key.
    KeyShare,
    /// It stays as it is.
    Share,
    /// Nobody else changes it.
    NoKeyUpdate,
    /// Nobody else locks it in any way.
    Update,
}

impl Lock {
    /// Whether two transactions can hold a row like this at one time.
    pub fn goes_with(self, other: Lock) -> bool {
        let (weaker, stronger) = (self.min(other), self.max(other));
        match weaker {
            Lock::KeyShare => stronger < Lock::Update,
            Lock::Share => stronger == Lock::Share,
            Lock::NoKeyUpdate | Lock::Update => false,
        }
    }
}

/// What happens at a row that another transaction holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockWaiting {
    Wait,
    /// 55P03.
    Fail,
    Skip,
}

/// Locks rows as they were read, all on one core, for an open transaction.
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
    /// Which version of it; `None` for whatever there is.
    pub read: Option<(Surrogate, CommitTs)>,
}

/// What has become of a row that was to be locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Locked {
    Held,
    /// Somebody else holds it.
    Skipped,
    /// It is held, and is another version than the one that was read: the query is to be run again. Or
    /// there is none.
    Changed,
}

/// A transaction that waits for the lock of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockWait {
    /// Another one for each wait on a core.
    pub id: u64,
    pub waiter: TxnId,
    pub holder: TxnId,
}

/// A chunk of a statement's new rows for one core. Staged rows have no timestamp and are invisible.
/// Those of an open transaction are locked at once; for the others nobody waits.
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

/// What Prepare must find, or it votes no.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// No row with this key; else 23505.
    Absent,
    /// The newest version is the one that was read; else 40001 with retry.
    Version {
        surrogate: Surrogate,
        version: CommitTs,
    },
}

/// New rows of a load, all on one core, for an open transaction. They are logged while more of them come,
/// and need not all be in memory.
#[derive(Debug, Clone)]
pub struct LoadRows {
    pub collection: CollectionId,
    /// The table that failures name.
    pub relation: Arc<str>,
    /// Each shard once.
    pub shards: Vec<(ShardId, RowList)>,
}

/// Says in which line of a COPY something is wrong.
pub fn at_line(failure: Failure, collection: &str, line: u64) -> Failure {
    let place = format!("COPY {collection}, line {line}");
    let detail = match failure.detail() {
        Some(detail) => format!("{detail} ({place})"),
        None => place,
    };
    failure.with_detail(detail)
}

/// Check, lock keys, log, flush, vote. Voting no discards what was staged there.
#[derive(Debug, Clone)]
pub struct Prepare {
    pub txn: TxnId,
    /// Every shard of the transaction; the lowest holds the decision.
    pub participants: Arc<[ShardId]>,
    /// No other core takes part, or all others have voted: an open transaction whose rows fit one frame is
    /// committed by this, and the frame has the decision for the others. Only for the core with the lowest
    /// shard. Fails with 40003 when it is not known whether the frame became durable.
    pub may_commit: bool,
}

/// Asks a core, between the votes and the decision, whether what a serializable transaction has read is
/// still so at its commit timestamp, the statement's snapshot. Fails with 40001 when it is not.
#[derive(Debug, Clone)]
pub struct Validate {
    pub txn: TxnId,
    /// The snapshot at which it has read.
    pub since: CommitTs,
    /// What it has read: the rows of each query's set.
    pub reads: Arc<[Arc<SetQuery>]>,
}

/// Makes the decision to commit durable. Sent to the core of the lowest participating shard.
#[derive(Debug, Clone)]
pub struct CommitDecision {
    pub txn: TxnId,
    pub commit_ts: CommitTs,
    pub participants: Arc<[ShardId]>,
    /// What the cores have logged of it under numbers of its own.
    pub chunks: Arc<[TxnId]>,
}

/// Tells a participating core how a transaction ended; it logs that for its shards.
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
