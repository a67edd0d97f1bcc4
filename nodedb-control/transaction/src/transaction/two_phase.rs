//! Two-phase commit over several cores.
//!
//! 1. The rows are staged on their cores.
//! 2. Every participant prepares: it checks, locks and logs its rows, and votes.
//! 3. Control takes the commit timestamp, and the lowest participating shard logs the decision. This is the commit
//!    point. In a small transaction that shard's core is asked last, and logs its rows and the decision in one frame.
//! 4. A background task sends the outcome. A participant's readers wait until it has applied it.
//!
//! Any failure before the decision aborts. So does a decision that was refused because the disk is full or the node is
//! read-only. If the fate of a decision is unknown, the process stops (`Node::fatal`), and recovery reads it from the
//! log.
//!
//! A statement that is a whole transaction can send its rows with step 2 (`one_shot`).

pub(crate) mod one_shot;

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::meter::CommitPermit;
use nodedb_bridge::plan::{
    CommitDecision, Expected, Finish, Outcome, Prepare, StageRows, StagedRow, TransactionRef,
    Validate,
};
use nodedb_bridge::request::{Op, Statement};
use nodedb_types::limits::LOAD_CHUNKS_MAX;
use nodedb_types::{
    CollectionId, CommitTs, CoreId, Failure, Result, ShardId, SqlState, TxnId, threshold,
};

use super::{StatementContext, admission, changed_meanwhile};
use crate::node::moves::Marks;
use nodedb_dispatch::Dispatcher;
use nodedb_dispatch::collect::Vote;
use nodedb_dispatch::route::into_requests;

/// The approximate size of a staged row in a request to a core, in bytes.
pub(crate) fn staged_bytes(row: &StagedRow) -> usize {
    let expected = match row.expected {
        Expected::Absent => 0,
        Expected::Version { .. } => 16,
    };
    row.key.len() + row.row.as_ref().map_or(0, |r| r.len()) + expected + 64
}

/// The most rows, and the most bytes, of a write that counts as small.
const FEW_ROWS_MAX: usize = 64;
const FEW_ROWS_BYTES_MAX: usize = 64 << 10;

/// Whether a write is so small that its round trips to the cores and its flushes cost more than its rows.
pub(crate) fn are_few(rows: &[StagedRow]) -> bool {
    rows.len() <= threshold(FEW_ROWS_MAX, 2)
        && rows.iter().map(staged_bytes).sum::<usize>() <= FEW_ROWS_BYTES_MAX
}

/// Orders the failures of several cores; the least is reported. That is one which a retry cannot cure. A duplicate key
/// comes last, because it may have been computed from a row that another core has found changed.
fn precedence(failure: &Failure) -> (bool, bool) {
    (failure.code() == SqlState::UniqueViolation, failure.retry())
}

/// Returns the error for a core that was allowed to commit for others and has failed. If it has broken, it may have logged
/// the commit.
fn of_last_vote(failure: Failure) -> Failure {
    match failure.code() {
        SqlState::Internal => Failure::new(SqlState::StatementCompletionUnknown, failure.message()),
        _ => failure,
    }
}

/// The only statement of a transaction that exists just on the cores.
fn only_statement(txn: TxnId, lock_timeout_ns: u64) -> Arc<TransactionRef> {
    Arc::new(TransactionRef {
        txn,
        command: 1,
        first: 1,
        points: Arc::default(),
        keeps_below: 0,
        keeps_snapshot: false,
        lock_timeout_ns: Some(lock_timeout_ns),
    })
}

/// How far a two-phase commit has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// Some participant has not voted to commit.
    Open,
    /// All participants have voted to commit, and no decision is known to be durable.
    Prepared,
    /// The decision to commit at this timestamp is durable.
    Committed(CommitTs),
}

/// One commit. Its participants are the cores that own the shards of its rows.
struct TwoPhaseCommit {
    dispatcher: Dispatcher,
    statement: Arc<Statement>,
    /// For the decision and the outcome: no deadline and no schema version may stop these.
    outcome: Arc<Statement>,
    txn: TxnId,
    shards: Arc<[ShardId]>,
    cores: Vec<CoreId>,
    /// The core with the lowest shard is asked when the others have voted, and commits.
    last_decides: bool,
    phase: Phase,
    /// The permit of a large commit under a budget. It ends when all participants have applied the outcome.
    permit: Option<CommitPermit>,
}

/// Stages the rows of an autocommit statement on their cores and commits them with two-phase commit.
pub fn commit(
    context: StatementContext,
    collection: CollectionId,
    mut rows: Vec<StagedRow>,
) -> LocalBoxFuture<'static, Result<()>> {
    Box::pin(async move {
        let mut shards: Vec<ShardId> = rows.iter().map(|row| row.shard).collect();
        shards.sort_unstable();
        shards.dedup();
        let (node, mut marks) = (&context.worker.node, Marks::default());
        marks.add_staged(collection, &rows);
        let _moves = node.moves.announce(marks, &node.clock);
        let txn = TxnId(node.clock.next_hidden().0);
        let mut transaction = TwoPhaseCommit::new(&context, txn, shards);
        let mut statement = transaction.statement.clone();
        if are_few(&rows) {
            // Only an open transaction can log its rows with the decision. It takes its rows in order, so deletions go first.
            rows.sort_by_key(|row| row.row.is_some());
            transaction.last_decides = true;
            statement = context.statement_of(Some(only_statement(txn, 0)));
        }
        let count = rows.len();
        let admitted = match transaction.stage(&statement, collection, rows).await {
            Ok(()) => admission::permit(&context, txn, count, 0).await,
            Err(failure) => Err(failure),
        };
        let outcome = match admitted {
            Ok(permit) => transaction
                .with_permit(permit)
                .finish(&context, None)
                .await
                .map(drop),
            Err(mut failure) => {
                if failure.code() == SqlState::LockNotAvailable {
                    failure = changed_meanwhile().retryable();
                }
                transaction.abort(&context, failure).await
            }
        };
        context.worker.dispatcher.end_writes(txn);
        outcome
    })
}

/// Commits an open transaction whose rows are already on the cores, and returns the commit timestamp. `shards` must be
/// ascending. `check` is the read set of a serializable transaction.
///
/// If `is_small` is set and there is no `check`, the core that logs the commit decision prepares last. It then logs its
/// rows together with the decision.
pub(super) async fn end(
    context: StatementContext,
    txn: TxnId,
    shards: Vec<ShardId>,
    check: Option<Validate>,
    is_small: bool,
    permit: Option<CommitPermit>,
) -> Result<CommitTs> {
    let mut transaction = TwoPhaseCommit::new(&context, txn, shards);
    transaction.last_decides = is_small && check.is_none();
    transaction
        .with_permit(permit)
        .finish(&context, check)
        .await
}

impl TwoPhaseCommit {
    /// `shards`: ascending, each once.
    fn new(context: &StatementContext, txn: TxnId, shards: Vec<ShardId>) -> TwoPhaseCommit {
        assert!(!shards.is_empty(), "a commit has a participant");
        assert!(
            shards.is_sorted_by(|a, b| a < b),
            "participants ascend, so the first one logs the decision"
        );
        let dispatcher = context.worker.dispatcher.clone();
        let cores = dispatcher.owners(shards.iter().copied());
        let mut outcome = context
            .worker
            .system_statement(context.worker.node.clock.now());
        if let Some(trace) = &context.deadline.trace
            && let Some(outcome) = Arc::get_mut(&mut outcome)
        {
            outcome.trace = Some(trace.clone());
        }
        TwoPhaseCommit {
            dispatcher,
            statement: context.write_statement(),
            outcome,
            txn,
            shards: shards.into(),
            cores,
            last_decides: false,
            phase: Phase::Open,
            permit: None,
        }
    }

    /// With a permit, every participant gets the outcome in a request of its own, and that request has the client's account.
    /// A core then answers only after it has indexed the rows.
    fn with_permit(mut self, permit: Option<CommitPermit>) -> TwoPhaseCommit {
        if permit.is_some() {
            let outcome = Arc::get_mut(&mut self.outcome).expect("it was not sent yet");
            outcome.account = self.statement.account.clone();
            (self.last_decides, self.permit) = (false, permit);
        }
        self
    }

    /// The owner of the lowest shard, which logs the decision.
    fn coordinator(&self) -> Option<CoreId> {
        self.dispatcher.single_core(&self.shards[..1])
    }

    /// Prepares, logs the decision and sends the outcome.
    async fn finish(self, context: &StatementContext, check: Option<Validate>) -> Result<CommitTs> {
        // The last moment at which a client that went away, or ran out of time, stops it.
        if let Err(failure) = context.deadline.check() {
            return self.abort(context, failure).await;
        }
        self.dispatcher.settle_writes(self.txn);
        let vote = self.prepare(check.is_none() && self.permit.is_none()).await;
        self.after_votes(context, vote, check).await
    }

    /// Logs the decision that the votes allow, and sends the outcome.
    async fn after_votes(
        mut self,
        context: &StatementContext,
        vote: Result<Vote>,
        check: Option<Validate>,
    ) -> Result<CommitTs> {
        let (chunks, event_rows) = match vote {
            Ok(Vote::Committed(commit_ts)) => {
                assert!(check.is_none(), "reads are validated before the commit");
                self.set_committed(context, commit_ts);
                let committed = self.coordinator();
                self.cores.retain(|core| Some(*core) != committed);
                if !self.cores.is_empty() {
                    self.send_outcome_later(context, Outcome::Committed(commit_ts));
                }
                return Ok(commit_ts);
            }
            Err(failure) if failure.code() == SqlState::StatementCompletionUnknown => {
                (context.worker.node.fatal)(&failure);
                return Err(failure);
            }
            Ok(Vote::Ready(chunks, _)) if chunks.len() > LOAD_CHUNKS_MAX => {
                let message = "transaction has loaded too many rows";
                let failure = Failure::new(SqlState::ProgramLimitExceeded, message);
                return self.abort(context, failure).await;
            }
            Ok(Vote::Ready(chunks, event_rows)) => (chunks, event_rows),
            Err(failure) => return self.abort(context, failure).await,
        };
        self.phase = Phase::Prepared;
        let commit_ts = context.worker.node.clock.next_commit(event_rows, true);
        self.statement.note_commit(commit_ts);
        if let Some(check) = check
            && let Err(failure) = Box::pin(self.validate(context, check, commit_ts)).await
        {
            return self.abort(context, failure).await;
        }
        if let Err(failure) = self.decide(commit_ts, chunks).await {
            if [SqlState::DiskFull, SqlState::ReadOnly].contains(&failure.code()) {
                return self.abort(context, failure).await;
            }
            (context.worker.node.fatal)(&failure);
            return Err(failure);
        }
        self.set_committed(context, commit_ts);
        self.send_outcome_later(context, Outcome::Committed(commit_ts));
        Ok(commit_ts)
    }

    /// Records that the decision to commit is durable.
    fn set_committed(&mut self, context: &StatementContext, commit_ts: CommitTs) {
        self.phase = Phase::Committed(commit_ts);
        context.commits.record();
    }

    /// Brings every row to its core; one chunk a core is under way at a time.
    async fn stage(
        &self,
        statement: &Arc<Statement>,
        collection: CollectionId,
        rows: Vec<StagedRow>,
    ) -> Result<()> {
        // Not `Scattered::run`: after a failure, the other requests must end before the abort is sent.
        let parts = self.dispatcher.scatter(rows).into_iter();
        let parts = parts.map(|(core, rows)| async move {
            assert!(
                rows.is_empty() || self.cores.contains(&core),
                "rows are staged only on participants"
            );
            for rows in into_requests(rows, staged_bytes) {
                let op = Op::Stage(StageRows {
                    txn: self.txn,
                    collection,
                    rows,
                });
                let reader = self.dispatcher.send(core, statement, op).await;
                self.dispatcher.done(reader).await?;
            }
            Ok(())
        });
        let results: Vec<Result<()>> = futures::future::join_all(parts).await;
        let failures = results.into_iter().filter_map(Result::err);
        failures.min_by_key(precedence).map_or(Ok(()), Err)
    }

    /// Asks for every vote. `may_commit`: what was read need not be looked at again.
    async fn prepare(&self, may_commit: bool) -> Result<Vote> {
        assert!(
            may_commit || !self.last_decides,
            "a transaction with reads to validate or a permit has a separate decision"
        );
        let last = self.coordinator();
        if !self.last_decides || self.cores.len() == 1 {
            let may_commit = may_commit && self.cores.len() == 1;
            return self.votes(self.cores.iter().copied(), may_commit, 0).await;
        }
        let others = self
            .cores
            .iter()
            .copied()
            .filter(|core| Some(*core) != last);
        let Vote::Ready(mut chunks, event_rows) = self.votes(others, false, 0).await? else {
            return Err(Failure::internal(
                "a core has committed before others have voted",
            ));
        };
        let may_commit = chunks.is_empty();
        let vote = self.votes(last.into_iter(), may_commit, event_rows).await;
        let mut vote = if may_commit {
            vote.map_err(of_last_vote)?
        } else {
            vote?
        };
        if let Vote::Ready(more, _) = &mut vote {
            more.append(&mut chunks);
        }
        Ok(vote)
    }

    /// Collects the votes of some cores. It waits for all, so that none is in flight when the outcome is sent.
    /// `event_rows` is the sum in the earlier votes.
    async fn votes(
        &self,
        cores: impl Iterator<Item = CoreId>,
        may_commit: bool,
        mut event_rows: u64,
    ) -> Result<Vote> {
        let mut readers = Vec::new();
        for core in cores {
            assert!(
                !may_commit || Some(core) == self.coordinator(),
                "only the core of the lowest shard commits"
            );
            let op = Op::Prepare(Prepare {
                txn: self.txn,
                participants: self.shards.clone(),
                may_commit,
                voted_event_rows: event_rows,
            });
            readers.push(self.dispatcher.send(core, &self.statement, op).await);
        }
        let mut chunks = Vec::new();
        let mut committed = None;
        let mut failures = Vec::new();
        for reader in readers {
            match self.dispatcher.vote(reader).await {
                Ok(Vote::Ready(more, rows)) => {
                    chunks.extend(more);
                    event_rows += rows;
                }
                Ok(Vote::Committed(commit_ts)) => committed = Some(commit_ts),
                Err(failure) => failures.push(failure),
            }
        }
        assert!(
            may_commit || committed.is_none(),
            "a core commits only if it was allowed to"
        );
        match (failures.into_iter().min_by_key(precedence), committed) {
            (Some(failure), _) => Err(failure),
            (None, Some(commit_ts)) => Ok(Vote::Committed(commit_ts)),
            (None, None) => Ok(Vote::Ready(chunks, event_rows)),
        }
    }

    /// Asks every core whether what was read is still so at the commit.
    async fn validate(
        &self,
        context: &StatementContext,
        check: Validate,
        commit_ts: CommitTs,
    ) -> Result<()> {
        assert_eq!(
            self.phase,
            Phase::Prepared,
            "reads are validated after all votes"
        );
        let deadline = &context.deadline;
        let statement = context.worker.statement(
            context.session,
            context.actor,
            commit_ts,
            deadline,
            [].into(),
            None,
        );
        let readers = self
            .dispatcher
            .broadcast(&statement, |_| Op::Validate(check.clone()))
            .await;
        self.dispatcher.all_done(readers).await
    }

    async fn decide(&self, commit_ts: CommitTs, chunks: Vec<TxnId>) -> Result<()> {
        assert_eq!(self.phase, Phase::Prepared, "a decision needs all votes");
        assert!(chunks.len() <= LOAD_CHUNKS_MAX, "a decision fits one frame");
        let op = Op::CommitDecision(CommitDecision {
            txn: self.txn,
            commit_ts,
            participants: self.shards.clone(),
            chunks: chunks.into(),
        });
        let reader = self
            .dispatcher
            .send_to(self.shards[0], &self.outcome, op)
            .await;
        self.dispatcher.done(reader).await
    }

    /// Aborts and gives the failure that was the reason. While the disk is full a participant that
    /// has voted cannot log the outcome; the statement's end does not wait for that.
    async fn abort<T>(self, context: &StatementContext, why: Failure) -> Result<T> {
        match why.code() {
            SqlState::DiskFull => self.send_outcome_later(context, Outcome::Aborted),
            _ => Box::pin(self.send_outcome(Outcome::Aborted)).await,
        }
        Err(why)
    }

    /// Tells every participant in a task of its own.
    fn send_outcome_later(self, context: &StatementContext, outcome: Outcome) {
        let runtime = context.worker.runtime.clone();
        runtime.spawn(Box::pin(async move {
            self.send_outcome(outcome).await;
        }));
    }

    /// Tells every participant. One that cannot log the outcome is read-only from then on and
    /// learns it from the log at its next start.
    async fn send_outcome(&self, outcome: Outcome) {
        let decided = match self.phase {
            Phase::Committed(commit_ts) => Outcome::Committed(commit_ts),
            Phase::Open | Phase::Prepared => Outcome::Aborted,
        };
        assert_eq!(outcome, decided, "the outcome is what was decided");
        let mut readers = Vec::new();
        for core in &self.cores {
            let op = Op::Finish(Finish {
                txn: self.txn,
                outcome,
            });
            readers.push(self.dispatcher.send(*core, &self.outcome, op).await);
        }
        let _ = self.dispatcher.all_done(readers).await;
    }
}

/// Runs a commit in a separate task, so that a disconnecting client cannot interrupt it after the first Prepare request.
pub async fn unhindered<T: 'static>(
    context: &StatementContext,
    task: impl Future<Output = Result<T>> + 'static,
) -> Result<T> {
    nodedb_bridge::runtime::spawn(&*context.worker.runtime, task)
        .await
        .unwrap_or_else(|| {
            Err(Failure::new(
                SqlState::AdminShutdown,
                "terminating connection due to administrator command",
            ))
        })
}

#[cfg(test)]
mod tests {
    use nodedb_types::limits::STAGE_CHUNK_BYTES_MAX;

    use super::*;

    #[test]
    fn chunks_keep_order_and_size() {
        let row = |n: u8, size: usize| StagedRow {
            shard: ShardId(0),
            key: vec![n].into(),
            expected: Expected::Absent,
            row: Some(vec![n; size].into()),
        };
        let rows: Vec<_> = (0..10).map(|n| row(n, 300 << 10)).collect();
        let chunks = into_requests(rows, staged_bytes);
        assert_eq!(
            chunks.iter().map(Vec::len).collect::<Vec<_>>(),
            [3, 3, 3, 1]
        );
        for chunk in &chunks {
            assert!(chunk.iter().map(staged_bytes).sum::<usize>() <= STAGE_CHUNK_BYTES_MAX);
        }
        let order: Vec<u8> = chunks.iter().flatten().map(|r| r.key[0]).collect();
        assert_eq!(order, (0..10).collect::<Vec<_>>());
        // A row above the chunk's size still goes, alone.
        assert_eq!(
            into_requests(vec![row(0, 2 << 20), row(1, 1)], staged_bytes).len(),
            2
        );
    }
}
