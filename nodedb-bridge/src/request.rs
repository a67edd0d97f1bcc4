//! Requests: what a control worker puts into a core's ring.

use std::sync::Arc;

use nodedb_types::{ActorId, CollectionId, CommitTs, SchemaVersion, SessionId};

use crate::account::MemoryAccount;
use crate::key_operation::Run;
use crate::op::IndexRank;
use crate::plan::{
    CommitDecision, Finish, Get, GetRow, LoadRows, LockRows, Prepare, SchemaStep, SetQuery,
    StageRows, TransactionRef, Undo, Validate, WriteBatch,
};
use crate::reply::ReplyWriter;
use crate::trace::Parent;

/// What all requests of one statement share.
#[derive(Debug)]
pub struct Statement {
    pub session: SessionId,
    pub actor: ActorId,
    /// Set if it is traced.
    pub trace: Option<Arc<Parent>>,
    /// In nanoseconds of `TimeSource::monotonic_ns`; later the work is dropped with 57014.
    pub deadline_ns: Option<u64>,
    /// The statement reads as of this; writes by key read the newest.
    pub snapshot: CommitTs,
    /// Collections it names, each with the schema version it was planned for. A core refuses
    /// with 40001 (retry) when one of them has changed, and control plans again.
    pub schema_versions: Arc<[(CollectionId, SchemaVersion)]>,
    pub account: Arc<MemoryAccount>,
    /// The open transaction that it belongs to. Reads see what that has written; writes stay with it.
    pub transaction_ref: Option<Arc<TransactionRef>>,
}

impl Statement {
    /// It is about to commit at this timestamp.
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

/// What a core can be asked to do. The comment names the frames before `End`.
#[derive(Debug)]
pub enum Op {
    /// `Batch*`.
    Get(Get),
    /// `Row` if there is one.
    GetRow(GetRow),
    /// `Batch*` if rows are to be returned, then `Written`.
    Write(WriteBatch),
    /// `Answers`.
    Run(Run),
    /// `Answers` of key operations that only read, as of the statement's snapshot.
    Look(Run),
    /// `Batch*` or `Count`.
    Query(Arc<SetQuery>),
    /// The first round of a ranking by text: `Statistics` over this core's shards.
    RankStatistics {
        collection: CollectionId,
        index: nodedb_types::IndexId,
        rank: IndexRank,
    },
    /// Nothing.
    Stage(StageRows),
    /// Nothing.
    Load(LoadRows),
    /// `Locked`.
    Lock(LockRows),
    /// Nothing.
    Undo(Undo),
    /// `Waits`.
    Waits,
    /// `Vote`, or `Written` where an open transaction is committed at once.
    Prepare(Prepare),
    /// Nothing.
    Validate(Validate),
    /// Nothing: the decision is durable.
    CommitDecision(CommitDecision),
    /// Nothing: logged, applied, and durable.
    Finish(Finish),
    /// `Progress*` for a build; durable at the end.
    Schema(SchemaStep),
    /// `CHECK COLLECTION` over this core's shards: `Batch*` of findings, with columns
    /// `shard int4, index text, problem text`; none when all is well.
    Check { collection: CollectionId },
    /// `Report`.
    Report,
    /// Nothing: each shard of the core has a checkpoint that was begun after the request.
    Checkpoint,
    /// Nothing: every commit up to this one is in the core's log, whose end is published.
    WaitLogged { until: CommitTs },
}

impl Op {
    /// For traces.
    pub fn name(&self) -> &'static str {
        match self {
            Op::Get(_) | Op::GetRow(_) => "get",
            Op::Write(_) => "write",
            Op::Run(_) | Op::Look(_) => "key operations",
            Op::Query(_) => "set query",
            Op::RankStatistics { .. } => "rank statistics",
            Op::Stage(_) => "stage",
            Op::Load(_) => "load",
            Op::Lock(_) => "lock",
            Op::Undo(_) => "undo",
            Op::Waits => "waits",
            Op::Prepare(_) => "prepare",
            Op::Validate(_) => "validate",
            Op::CommitDecision(_) => "commit decision",
            Op::Finish(_) => "finish",
            Op::Schema(_) => "schema step",
            Op::Check { .. } => "check",
            Op::Report => "report",
            Op::Checkpoint => "checkpoint",
            Op::WaitLogged { .. } => "wait for log",
        }
    }

    /// The one collection whose rows it reads or writes for a transaction.
    pub fn collection(&self) -> Option<CollectionId> {
        match self {
            Op::Get(get) => Some(get.collection),
            Op::GetRow(get) => Some(get.collection),
            Op::Write(batch) => Some(batch.collection),
            Op::Query(query) => Some(query.collection),
            Op::RankStatistics { collection, .. } | Op::Check { collection } => Some(*collection),
            Op::Stage(rows) => Some(rows.collection),
            Op::Lock(lock) => Some(lock.collection),
            Op::Load(_)
            | Op::Run(_)
            | Op::Look(_)
            | Op::Undo(_)
            | Op::Waits
            | Op::Prepare(_)
            | Op::Validate(_)
            | Op::CommitDecision(_)
            | Op::Finish(_)
            | Op::Schema(_)
            | Op::Report
            | Op::Checkpoint
            | Op::WaitLogged { .. } => None,
        }
    }
}
