//! Runs key operations (`nodedb_bridge::key_operation`). All operations of a request take effect,
//! or none does.
//!
//! [`rows`] runs one operation. A read-only one gets its rows from a [`snapshot`], any other by
//! [`locking`] them.

mod detached;
mod list;
mod locking;
mod rows;
mod snapshot;

use nodedb_bridge::key_operation::Run;
use nodedb_bridge::plan::TransactionRef;
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Statement;
use nodedb_types::{Failure, Result, SqlState};

use super::reply::Reply;
use super::state::State;
use crate::store::buffer_pool::PageMiss;
use locking::{InTransaction, Planning};
use rows::run_all;
use snapshot::Snapshot;

/// Commits that may be answered and not yet applied (B1). Beyond that an answer waits for its commit, so that
/// clients cannot write faster than the core applies.
const LAZY_COMMITS_MAX: usize = 128;

impl State {
    /// Handles `Op::Run`: atomically runs a request's key operations, such as Redis commands.
    pub async fn run_operations(
        &self,
        statement: &Statement,
        run: &Run,
        reply: &Reply,
    ) -> Result<()> {
        if let Some(transaction_ref) = &statement.transaction_ref {
            return Box::pin(self.run_within(statement, transaction_ref, run, reply)).await;
        }
        loop {
            // Two batches often have a key in common. Side by side, one would have to begin again.
            let place = if run.is_batch {
                Some(self.batches.enter().await)
            } else {
                None
            };
            self.read_only.check()?;
            self.check_schema_versions(statement)?;
            let mut planning = Planning::new(self, run);
            let answers = run_all(self, self.task(statement, reply), run, &mut planning).await;
            let (plan, dependencies) = (planning.plan, planning.dependencies);
            if answers.is_ok() && plan.changes() {
                let Some(logged) = self.log_plan(plan, &dependencies, statement).await? else {
                    continue;
                };
                drop(place);
                let pending = self.active.borrow().len();
                if pending > LAZY_COMMITS_MAX / 2 {
                    self.wal().hurry();
                }
                if !run.is_lazy || pending > LAZY_COMMITS_MAX {
                    self.finished(&logged.ticket).await?;
                }
                return reply.send(Frame::Answers(answers?)).await;
            }
            drop((plan, place));
            if planning.may_wait {
                self.wait_for(self.changed.wait(), statement, reply).await?;
                continue;
            }
            // What was read may still be lost.
            if run.is_lazy || self.are_durable(&dependencies, statement, reply).await? {
                return reply.send(Frame::Answers(answers?)).await;
            }
        }
    }

    /// Runs the key operations of an `Op::Run` request inside an open transaction.
    async fn run_within(
        &self,
        statement: &Statement,
        transaction_ref: &TransactionRef,
        run: &Run,
        reply: &Reply,
    ) -> Result<()> {
        // Control counts on it that this core knows the transaction from now on.
        let writer = self.writer(statement, transaction_ref, reply);
        self.read_only.check()?;
        self.check_schema_versions(statement)?;
        let mut source = InTransaction {
            state: self,
            writer,
        };
        let answers = run_all(self, self.task(statement, reply), run, &mut source).await?;
        reply.send(Frame::Answers(answers)).await
    }

    /// Handles `Op::Look`: runs read-only key operations, such as Redis `GET`, at the statement's MVCC snapshot.
    pub async fn look(&self, statement: &Statement, run: &Run, reply: &Reply) -> Result<()> {
        self.check_schema_versions(statement)?;
        let mut source = Snapshot {
            state: self,
            statement,
            run,
            reply,
        };
        let answers = run_all(self, self.task(statement, reply), run, &mut source).await?;
        reply.send(Frame::Answers(answers)).await
    }
}

/// Reads a page from the disk. A batch fails instead: its clients then ask one by one, and read in
/// parallel.
async fn fetch(run: &Run, miss: PageMiss) -> Result<()> {
    if run.is_batch {
        let message = "a row of the batch is not in memory";
        return Err(Failure::new(SqlState::SerializationFailure, message));
    }
    miss.fetch().await
}
