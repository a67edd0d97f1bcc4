//! Requests that read and write by key: single-core writes, row locks, and the messages of
//! two-phase commit.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_types::{CollectionId, CommitTs, Failure, ShardId, SqlState, Surrogate, TxnId};

use super::RowList;
use crate::expression::{BatchExpression, RowRewrite};
use crate::plan::{OutputColumn, SetQuery};

/// A request to read rows by primary key on one core. The rows come back in the order of `keys`. A key that has no row
/// is skipped.
#[derive(Debug, Clone)]
pub struct Get {
    pub collection: CollectionId,
    /// The encoded keys, each with the shard that it hashes to.
    pub keys: Vec<(ShardId, Box<[u8]>)>,
    /// An optional predicate. Only rows for which it is true are returned.
    pub filter: Option<Arc<dyn BatchExpression>>,
    pub output: Arc<[OutputColumn]>,
}

/// A request for the rows of one core that were inserted, updated or deleted after the snapshot `since`, up to the
/// statement's snapshot. It reads only committed rows, and fails with 72000 if the versions of `since` were freed.
#[derive(Debug, Clone)]
pub struct ChangedRows {
    pub collection: CollectionId,
    pub since: CommitTs,
    /// Whether the rows are returned as they were at `since`, and not as the statement sees them.
    pub are_old: bool,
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
    /// The columns to send back for each changed row, as for `RETURNING`. Inserts and updates return the new values, and
    /// deletes return the old ones.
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
    /// Whether the outcome of this write depends on the existing row. It is true for updates, deletes and `ON CONFLICT`.
    /// It is false for `Put`, and for a plain insert despite its check for a duplicate key.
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
    /// Inserts `row`, which is encoded by `nodedb_types::row`. `on_conflict` decides what happens if the key already
    /// exists.
    Insert {
        row: Box<[u8]>,
        on_conflict: OnConflict,
    },
    /// Inserts `row`, replacing any existing row with the same key.
    Put { row: Box<[u8]> },
    /// Passes the existing row to a callback, which decides whether to update, delete or keep it. Does nothing if no row
    /// has the key.
    Rewrite(Arc<dyn RowRewrite>),
}

#[derive(Debug, Clone)]
pub enum OnConflict {
    /// The insert fails with 23505 (unique violation) if a row with its key exists.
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
    /// The statement's original command number, which decides what its reads see. If the statement calls a routine that
    /// runs nested statements, `command` advances but this number does not.
    pub first: CommandNumber,
    /// The statement numbers at which the transaction's savepoints and cursors were created, in ascending order. The core
    /// keeps the row versions that were visible at these points, because a rollback or a fetch may need them.
    pub points: Arc<[CommandNumber]>,
    /// The core also keeps all row versions that statements below this number have written. It is 0 unless the transaction
    /// has so many savepoints and cursors that `points` lists only the newest.
    pub keeps_below: CommandNumber,
    /// Whether the whole transaction reads at one snapshot. If so, writing a row that has changed since that snapshot fails
    /// with 40001.
    pub keeps_snapshot: bool,
    /// The setting `lock_timeout`: how long the statement may wait for one row lock, in nanoseconds. `None` means no limit.
    ///
    /// With zero, the statement waits only for transactions that are committing, so it cannot be part of a deadlock.
    /// [`TransactionRef::DECIDED_ONLY`] is stricter still.
    pub lock_timeout_ns: Option<u64>,
}

impl TransactionRef {
    /// A value of `lock_timeout_ns` for a transaction that may have voted on another core. Others wait for it there, so it
    /// waits only for commits that have their timestamp. These wait for no lock.
    pub const DECIDED_ONLY: u64 = 1;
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
    /// `FOR KEY SHARE`: other transactions cannot delete the row or change its key.
    KeyShare,
    /// `FOR SHARE`: other transactions cannot update or delete the row.
    Share,
    /// `FOR NO KEY UPDATE`: other transactions cannot change the row, and can lock it only `FOR KEY SHARE`.
    NoKeyUpdate,
    /// `FOR UPDATE`: other transactions can neither change the row nor lock it in any mode.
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
    /// `NOWAIT`: fails with 55P03 instead of waiting for the row lock. It does wait for a commit that may have been
    /// acknowledged, because a client gets its answer before all cores have released the rows.
    Fail,
    Skip,
    /// Like `Skip`, but waits for a commit that may have been acknowledged. A cursor needs this, because its fetch can
    /// follow commits that its snapshot has not waited for.
    SkipUncommitted,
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
    /// The row id and commit timestamp that the row had when the statement read it. They let the core detect a change since
    /// then. `None` locks the current version without that check.
    pub read: Option<(Surrogate, CommitTs)>,
}

/// Lets control release the shared row locks of a transaction without a request. A core ignores these locks from the moment
/// at which the lease ends, and removes them soon after.
#[derive(Debug, Default)]
pub struct Lease {
    is_over: AtomicBool,
    is_awaited: AtomicBool,
}

impl Lease {
    /// Ends the lease. Returns true if a request waits for one of its locks. Only [`Finish`] wakes that request at once.
    #[must_use]
    pub fn end(&self) -> bool {
        self.is_over.store(true, Ordering::SeqCst);
        self.is_awaited.load(Ordering::SeqCst)
    }

    /// Whether the locks are released.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Records that a request waits for one of the locks.
    pub fn note_waiter(&self) {
        self.is_awaited.store(true, Ordering::SeqCst);
    }
}

/// The result of trying to lock one row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Locked {
    Held,
    /// The transaction holds the lock, because this statement or a routine that it called has written or deleted the row.
    Rewritten,
    /// The row was not locked, because another transaction holds its lock and the statement has `SKIP LOCKED`.
    Skipped,
    /// Another transaction has updated or deleted the row since the query read it. If it was updated, the lock is taken
    /// anyway, and the query must run again to see the new version.
    Changed,
}

impl Locked {
    /// Whether the row is locked, and no other transaction has changed it.
    pub fn is_held(self) -> bool {
        matches!(self, Locked::Held | Locked::Rewritten)
    }
}

/// Returns the 21000 error for a row that two parts of a statement change.
pub fn changed_twice() -> Failure {
    Failure::new(
        SqlState::CardinalityViolation,
        "one statement cannot change a row twice",
    )
    .with_hint(
        "A row can be changed by only one part of a statement with a data-modifying WITH clause.",
    )
}

/// Returns the 27000 error for a row that a routine has changed before its statement came to update or delete it.
pub fn changed_by_routine(is_delete: bool) -> Failure {
    let verb = if is_delete { "deleted" } else { "updated" };
    let message = format!(
        "tuple to be {verb} was already modified by an operation triggered by the current command"
    );
    Failure::new(SqlState::TriggeredDataChangeViolation, message).with_hint(
        "Consider using an AFTER trigger instead of a BEFORE trigger to propagate changes to other rows.",
    )
}

/// A transaction that waits for the lock of a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LockWait {
    /// Distinguishes this wait for a row lock from all other waits on the same core.
    pub id: u64,
    pub waiter: TxnId,
    pub holder: TxnId,
}

/// A request to buffer (stage) some of a statement's inserts, updates and deletes on one core until the commit.
/// Staged rows are invisible and have no commit timestamp.
///
/// Inside an open transaction, staging locks the rows at once. Otherwise it blocks no other writer.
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

/// What a buffered write expects to find under its primary key: for example no row, or the version that it read. The
/// core checks this in the first phase of two-phase commit, and votes to abort if it does not hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expected {
    /// The key must be unused, as for an insert. If a row has it, preparing the transaction fails with 23505.
    Absent,
    /// The row must be unchanged since the statement read it: it still has this row id and commit timestamp. Otherwise
    /// preparing the transaction fails with a retryable 40001.
    Version {
        surrogate: Surrogate,
        version: CommitTs,
    },
}

/// A request that adds rows of a bulk load to an open transaction, on one core. The rows are logged as they arrive, so the
/// whole load need not fit in memory.
///
/// Without a transaction the request is a commit of its own. Its rows must then fit one frame of the log, and the collection
/// must have no other writer.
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
    // The load of an `INSERT` gives no name, because its rows have no lines.
    if collection.is_empty() {
        return failure;
    }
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
    /// Whether the core may commit an open transaction at once, instead of voting.
    ///
    /// It is set only for the core with the lowest shard, after all other participants have voted. The core commits if its
    /// rows fit into one WAL frame. That frame also serves as the commit decision. If the frame's durability is unknown,
    /// the request fails with 40003.
    pub may_commit: bool,
    /// The sum of `event_rows` in the votes of the other participants, if the core may commit.
    pub voted_event_rows: u64,
}

/// A request to check a serializable transaction's reads at commit. Fails with 40001 if the data has changed.
///
/// In two-phase commit, it is sent after the votes and before the decision. The request's snapshot is the commit
/// timestamp.
#[derive(Debug, Clone)]
pub struct Validate {
    pub txn: TxnId,
    /// The MVCC snapshot that the transaction read from. Validation looks for changes that were committed after it.
    pub since: CommitTs,
    /// The transaction's read set: the rows that each of these queries selects.
    pub reads: Arc<[Arc<SetQuery>]>,
}

/// A request to durably log the commit decision of a two-phase commit. It goes to the core that owns the transaction's
/// lowest-numbered shard.
#[derive(Debug, Clone)]
pub struct CommitDecision {
    pub txn: TxnId,
    pub commit_ts: CommitTs,
    pub participants: Arc<[ShardId]>,
    /// The additional transaction ids that this decision commits. A bulk load logs its rows in chunks, under ids that
    /// differ from `txn`.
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
