//! One-shot transactions: all writes and locks are known beforehand, so each core gets them with its part of the commit.
//!
//! 1. All cores but that of the lowest written shard get their steps. Those that write also vote. Those that only lock
//!    referenced rows keep the locks under a [`Lease`].
//! 2. The last core gets its steps, and logs its rows together with the decision.
//! 3. The lease ends. The cores that have voted learn the outcome in the background.
//!
//! No step waits for an open transaction. If a step fails, the transaction is aborted, and its statement does the same work
//! in its own transaction, which reports the error or waits. That transaction holds the table locks all the time.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::plan::{Lease, Outcome, Prepare, TransactionRef};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::{AfterSteps, Op, Statement, Steps};
use nodedb_dispatch::collect::{Vote, unexpected};
use nodedb_types::{CoreId, Result, ShardId, TxnId, threshold};

use super::{TwoPhaseCommit, of_last_vote, only_statement, precedence, unhindered};
use crate::node::moves::Marks;
use crate::transaction::{Command, StatementContext, discard};

/// The work of a one-shot transaction.
pub(crate) struct OneShot {
    pub txn: TxnId,
    /// The operations of each core. A core that owns none of the written shards may only take shared locks.
    pub steps: BTreeMap<CoreId, Vec<Op>>,
    /// The rows that get other keys.
    pub moves: Marks,
    /// The written shards, ascending.
    shards: Vec<ShardId>,
}

/// What the steps of the kind [`Op::Write`] have changed.
#[derive(Default)]
pub(crate) struct Written {
    pub rows: u64,
    pub returning: Vec<RecordBatch>,
}

/// Whether a one-shot transaction can do the writes of `command`. Its own transaction must have nothing to commit with them.
pub(crate) fn is_possible(context: &StatementContext, command: &Command) -> bool {
    let (transaction, by) = (&command.transaction, &command.transaction_ref);
    let (deferred, calls) = (&transaction.deferred, context.sequences.as_ref());
    threshold(true, false)
        && !by.keeps_snapshot
        && by.lock_timeout_ns.is_none()
        && context.deadline.write_meter().is_none()
        && calls.is_none_or(|own| !own.notifications.is_open())
        && !transaction.has_row_locks()
        && transaction.assigned_id().is_none()
        && deferred.is_empty()
        && deferred.messages.is_empty()
        && deferred.payments.borrow().is_empty()
}

impl OneShot {
    /// Begins a transaction that writes rows of these shards. There must be at least one.
    pub fn new(context: &StatementContext, written: impl IntoIterator<Item = ShardId>) -> OneShot {
        let mut shards = Vec::from_iter(written);
        shards.sort_unstable();
        shards.dedup();
        OneShot {
            txn: TxnId(context.worker.node.clock.next_hidden().0),
            steps: BTreeMap::new(),
            moves: Marks::default(),
            shards,
        }
    }

    /// Runs the steps and commits. Returns `None` if a step has failed, in which case nothing is written or locked.
    pub async fn commit(self, context: &StatementContext) -> Result<Option<Written>> {
        unhindered(context, Box::pin(self.run(context.clone()))).await
    }

    async fn run(self, context: StatementContext) -> Result<Option<Written>> {
        let (txn, worker) = (self.txn, &context.worker);
        let _moves = worker.node.moves.announce(self.moves, &worker.node.clock);
        let commit = TwoPhaseCommit::new(&context, txn, self.shards);
        assert!(
            commit
                .cores
                .iter()
                .all(|core| self.steps.contains_key(core)),
            "every participant has steps"
        );
        let cores = self.steps.keys().copied();
        let leasing = Vec::from_iter(cores.filter(|core| !commit.cores.contains(core)));
        // Others wait for a transaction that has voted, and find no deadlock. So it must not wait for them on another core.
        let timeout_ns = match commit.cores.len() {
            1 => 0,
            _ => TransactionRef::DECIDED_ONLY,
        };
        let mut rounds = Rounds {
            statement: context.statement_of(Some(only_statement(txn, timeout_ns))),
            lease: Arc::default(),
            written: Written::default(),
            event_rows: 0,
        };
        let is_committed = match rounds.both(&context, &commit, self.steps).await.transpose() {
            Some(vote) => commit.after_votes(&context, vote, None).await.map(|_| true),
            None => {
                Box::pin(commit.send_outcome(Outcome::Aborted)).await;
                worker.dispatcher.refund_writes(txn, 0);
                Ok(false)
            }
        };
        // After the decision, so that the next holder of these locks sees the transaction's rows.
        if rounds.lease.end() {
            let released = Box::pin(discard(worker, txn, leasing)).await;
            let _ = worker.dispatcher.all_done(released).await;
        }
        worker.dispatcher.end_writes(txn);
        Ok(is_committed?.then_some(rounds.written))
    }
}

/// The requests of a one-shot transaction up to its last vote.
struct Rounds {
    statement: Arc<Statement>,
    lease: Arc<Lease>,
    written: Written,
    /// The sum in the votes so far.
    event_rows: u64,
}

impl Rounds {
    /// Asks all other cores, and then the one that decides. Returns `None` if a step has failed.
    async fn both(
        &mut self,
        context: &StatementContext,
        commit: &TwoPhaseCommit,
        mut steps: BTreeMap<CoreId, Vec<Op>>,
    ) -> Result<Option<Vote>> {
        let last = commit
            .coordinator()
            .and_then(|core| steps.remove_entry(&core));
        if self.ask(commit, steps, false).await?.is_none() {
            return Ok(None);
        }
        // The last moment at which a client that went away, or ran out of time, stops it.
        context.deadline.check()?;
        let vote = self.ask(commit, last, true).await;
        if commit.cores.len() > 1 {
            vote.map_err(of_last_vote)
        } else {
            vote
        }
    }

    /// Sends some cores their steps, and waits for all of them. Returns `None` if a step has failed, and an error if a core
    /// has failed after its steps.
    async fn ask(
        &mut self,
        commit: &TwoPhaseCommit,
        steps: impl IntoIterator<Item = (CoreId, Vec<Op>)>,
        may_commit: bool,
    ) -> Result<Option<Vote>> {
        let (dispatcher, mut readers) = (&commit.dispatcher, Vec::new());
        for (core, ops) in steps {
            let then = if commit.cores.contains(&core) {
                AfterSteps::Prepare(Prepare {
                    txn: commit.txn,
                    participants: commit.shards.clone(),
                    may_commit,
                    voted_event_rows: self.event_rows,
                })
            } else {
                AfterSteps::Hold(self.lease.clone())
            };
            let sent = dispatcher.send_steps(core, &self.statement, Steps { ops, then });
            readers.push(sent.await);
        }
        let (mut committed, mut is_refused, mut failures) = (None, false, Vec::new());
        for reader in readers {
            let (mut has_stepped, written) = (false, &mut self.written);
            let end = dispatcher.drain(reader, |frame| {
                match frame {
                    Frame::Batch(rows) => written.returning.push(rows),
                    Frame::Written(rows) => {
                        written.rows += rows;
                        has_stepped = true;
                    }
                    Frame::Vote {
                        chunks, event_rows, ..
                    } => {
                        assert!(chunks.is_empty(), "steps load nothing");
                        self.event_rows += event_rows;
                    }
                    Frame::Committed(commit_ts) => committed = Some(commit_ts),
                    other => return Err(unexpected(&other)),
                }
                Ok(())
            });
            let failure = end.await.err();
            is_refused |= !has_stepped;
            failures.extend(failure.filter(|_| has_stepped));
        }
        assert!(
            committed.is_none() || may_commit && !is_refused,
            "a core commits only if it was allowed to"
        );
        match failures.into_iter().min_by_key(precedence) {
            Some(failure) => Err(failure),
            None if is_refused => Ok(None),
            None => Ok(Some(
                committed.map_or(Vote::Ready(Vec::new(), self.event_rows), Vote::Committed),
            )),
        }
    }
}
