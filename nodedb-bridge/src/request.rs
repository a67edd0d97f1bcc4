//! Requests: what a control worker puts into a core's ring.

use std::sync::Arc;

use nodedb_types::{ActorId, CollectionId, CommitTs, SchemaVersion, SessionId};

use crate::budget::account::MemoryAccount;
use crate::key_operation::Run;
use crate::op::IndexRank;
use crate::op::seek::{Seek, SeekRows};
use crate::plan::{
    ChangedRows, CommitDecision, Finish, Get, GetRow, Lease, LoadRows, Lock, LockRows, Prepare,
    SchemaStep, SetQuery, StageRows, TransactionRef, Undo, Validate, WriteBatch,
};
use crate::reply::ReplyWriter;
use crate::space::VacuumStep;
use crate::trace::Parent;

/// The context that all requests of one statement share.
#[derive(Debug)]
pub struct Statement {
    pub session: SessionId,
    pub actor: ActorId,
    /// The parent span, if the statement is traced.
    pub trace: Option<Arc<Parent>>,
    /// The deadline, in nanoseconds of `TimeSource::monotonic_ns`. After it, the work is cancelled with 57014.
    pub deadline_ns: Option<u64>,
    /// The MVCC snapshot at which the statement reads. Writes by key read the newest version instead.
    pub snapshot: CommitTs,
    /// The collections that the statement names, each with the schema version that the plan was made for. If a version has
    /// changed, the core fails with a retryable 40001, and the control plane plans the statement again.
    pub schema_versions: Arc<[(CollectionId, SchemaVersion)]>,
    pub account: Arc<MemoryAccount>,
    /// The open transaction that the statement belongs to. Reads see the transaction's own writes, and new writes become
    /// part of it.
    pub transaction_ref: Option<Arc<TransactionRef>>,
}

impl Statement {
    /// Links a commit timestamp to the statement's trace, just before the commit. Consumers of the commit's events, such as
    /// webhooks, can then continue that trace. Does nothing if the statement is not traced.
    pub fn note_commit(&self, commit_ts: CommitTs) {
        if let Some(trace) = &self.trace {
            trace.note_commit(commit_ts);
        }
    }
}

pub struct Request {
    pub statement: Arc<Statement>,
    pub op: Op,
    pub reply: ReplyWriter,
}

/// Several operations of an open transaction on one core, which cost one request.
#[derive(Debug)]
pub struct Steps {
    /// Each is an [`Op::Stage`], an [`Op::Write`] or an [`Op::Lock`]. They run in order, and the first failure ends the
    /// request. A row that cannot be locked as it was read is a failure too.
    pub ops: Vec<Op>,
    pub then: AfterSteps,
}

/// What becomes of a transaction on a core after its [`Steps`].
#[derive(Debug)]
pub enum AfterSteps {
    /// The transaction stays open.
    Continue,
    /// If all steps have succeeded, the request goes on as [`Op::Prepare`].
    Prepare(Prepare),
    /// The transaction ends with the lease, even if a step has failed. The steps must take only shared locks.
    Hold(Arc<Lease>),
}

/// An operation that control requests from a core. Each variant's comment names the reply frames that precede `End`.
#[derive(Debug)]
pub enum Op {
    /// Reads rows by key. Replies with any number of `Batch` frames.
    Get(Get),
    /// Reads one row by key. Replies with `Row` if the row exists.
    GetRow(GetRow),
    /// Reads a few rows from ranges of one index. Replies with `Found`, unless the core declines. The core writes its
    /// answer into the second field, which is empty and may have the buffers of an earlier answer.
    Seek(Arc<Seek>, SeekRows),
    /// Writes rows by key. Replies with `Batch` frames if rows are to be returned, and then with `Written`.
    Write(WriteBatch),
    /// Runs commands that read and write a few rows by key, such as Redis commands. Replies with `Answers`.
    Run(Run),
    /// Runs read-only commands on rows by key, such as a Redis `GET`. They read at the statement's snapshot and take no
    /// locks. Replies with `Answers`.
    Look(Run),
    /// Runs a set query. Replies with `Batch` frames or with `Count`.
    Query(Arc<SetQuery>),
    /// Collects document and term counts from this core's shards, before a BM25 ranking runs. The counts of all cores are
    /// summed, so that scores are comparable across shards. Replies with `Statistics`.
    RankStatistics {
        collection: CollectionId,
        index: nodedb_types::IndexId,
        rank: IndexRank,
    },
    /// Buffers a transaction's inserts, updates and deletes on this core until the transaction ends. Replies only with `End`.
    Stage(StageRows),
    /// Adds rows of a bulk load to a transaction, or commits them if there is none. Replies only with `End`.
    Load(LoadRows),
    /// Locks rows. Replies with `Locked`.
    Lock(LockRows),
    /// Tries rows in their order, and locks the first that is free and unchanged. Replies with `Locked`, which has the
    /// outcomes up to that row.
    LockFirst(LockRows),
    /// Locks rows by key, and replies with `Batch` frames of their newest versions. A row that another transaction holds
    /// is left out, like one that does not exist. The read must have no filter.
    GetLocked(Get, Lock),
    /// Writes and locks rows of several collections. Replies with `Batch` frames if rows are to be returned. When all steps
    /// have succeeded, it replies with `Written`, which counts the rows that those of the kind `Write` have changed.
    Steps(Steps),
    /// Rolls back statements of an open transaction. Replies only with `End`.
    Undo(Undo),
    /// Lists the transactions that wait for locks. Replies with `Waits`.
    Waits,
    /// Runs the first phase of two-phase commit on this core, and replies with `Vote`. If `Prepare::may_commit` is set, the
    /// core may instead commit at once and reply with `Committed`.
    Prepare(Prepare),
    /// Validates the reads of a serializable transaction. Replies only with `End`.
    Validate(Validate),
    /// Logs the decision to commit. Replies only with `End`, once the decision is durable.
    CommitDecision(CommitDecision),
    /// Tells this core that a transaction has committed or aborted. The only reply is `End`, which is sent once the outcome
    /// is applied and durable.
    Finish(Finish),
    /// Runs a step of a schema change. An index build replies with `Progress` frames. The step is durable when `End`
    /// arrives.
    Schema(SchemaStep),
    /// Reads the rows that have changed between two snapshots. Replies with any number of `Batch` frames.
    Changed(ChangedRows),
    /// Asks for the newest commit that has changed the rows of each collection since startup. The core first waits for the
    /// commits that the statement's snapshot sees. Replies with `NewestCommits`.
    NewestCommits(Arc<[CollectionId]>),
    /// Runs `CHECK COLLECTION` on this core's shards. Replies with `Batch` frames of findings, with the columns `shard
    /// int4, index text, problem text`. There are none if all is well.
    Check { collection: CollectionId },
    /// Measures what the core stores. Replies with `Space`.
    Space,
    /// Runs a step of `VACUUM`. Replies with `Retained`.
    Vacuum(VacuumStep),
    /// Asks for the core's state. Replies with `Report`.
    Report,
    /// Checkpoints the core's shards. Replies only with `End`, once each shard has a checkpoint that began after the
    /// request.
    Checkpoint,
    /// Waits until log readers can see all of this core's commits up to `until`. Replies only with `End`.
    WaitLogged { until: CommitTs },
}

impl Op {
    /// The operation's name in traces.
    pub fn name(&self) -> &'static str {
        match self {
            Op::Get(_) | Op::GetRow(_) => "get",
            Op::Seek(..) => "seek",
            Op::Write(_) | Op::Steps(_) => "write",
            Op::Run(_) | Op::Look(_) => "key operations",
            Op::Query(_) => "set query",
            Op::RankStatistics { .. } => "rank statistics",
            Op::Stage(_) => "stage",
            Op::Load(_) => "load",
            Op::Lock(_) | Op::LockFirst(_) | Op::GetLocked(..) => "lock",
            Op::Undo(_) => "undo",
            Op::Waits => "waits",
            Op::Prepare(_) => "prepare",
            Op::Validate(_) => "validate",
            Op::CommitDecision(_) => "commit decision",
            Op::Finish(_) => "finish",
            Op::Schema(_) => "schema step",
            Op::Changed(_) => "changed rows",
            Op::NewestCommits(_) => "newest commits",
            Op::Check { .. } => "check",
            Op::Space => "space",
            Op::Vacuum(_) => "vacuum",
            Op::Report => "report",
            Op::Checkpoint => "checkpoint",
            Op::WaitLogged { .. } => "wait for log",
        }
    }

    /// Whether the operation stages or locks rows for a transaction.
    pub fn stages_or_locks(&self) -> bool {
        matches!(
            self,
            Op::Stage(_) | Op::Steps(_) | Op::Lock(_) | Op::LockFirst(_) | Op::GetLocked(..)
        )
    }

    /// The number of rows that the operation writes or locks by key.
    pub fn rows_written_or_locked(&self) -> usize {
        match self {
            Op::Write(batch) => batch.rows.len(),
            Op::Stage(staged) => staged.rows.len(),
            Op::Lock(lock) => lock.rows.len(),
            Op::LockFirst(_) => 1,
            Op::GetLocked(get, _) => get.keys.len(),
            Op::Steps(steps) => steps.ops.iter().map(Op::rows_written_or_locked).sum(),
            _ => 0,
        }
    }

    /// The collection whose rows the operation reads or writes for a transaction, if there is exactly one.
    pub fn collection(&self) -> Option<CollectionId> {
        match self {
            Op::Get(get) | Op::GetLocked(get, _) => Some(get.collection),
            Op::GetRow(get) => Some(get.collection),
            Op::Seek(seek, _) => Some(seek.shape.collection),
            Op::Write(batch) => Some(batch.collection),
            Op::Query(query) => Some(query.collection),
            Op::RankStatistics { collection, .. } | Op::Check { collection } => Some(*collection),
            Op::Stage(rows) => Some(rows.collection),
            Op::Lock(lock) | Op::LockFirst(lock) => Some(lock.collection),
            Op::Load(_)
            | Op::Run(_)
            | Op::Look(_)
            | Op::Steps(_)
            | Op::Undo(_)
            | Op::Waits
            | Op::Prepare(_)
            | Op::Validate(_)
            | Op::CommitDecision(_)
            | Op::Finish(_)
            | Op::Schema(_)
            | Op::Changed(_)
            | Op::NewestCommits(_)
            | Op::Space
            | Op::Vacuum(_)
            | Op::Report
            | Op::Checkpoint
            | Op::WaitLogged { .. } => None,
        }
    }
}
