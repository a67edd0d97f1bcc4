//! Ends a transaction on this core: logs and applies its outcome.

use std::rc::Rc;

use nodedb_bridge::event::EventOp;
use nodedb_bridge::plan::{Finish, Outcome};
use nodedb_bridge::request::Statement;
use nodedb_types::{Result, SqlState};

use super::{Stage, Transaction};
use crate::core::commit::{Draft, WorkKind};
use crate::core::state::State;
use crate::pace::Turn;
use crate::shard::intent::{IntentRow, Phase};

/// Pause before an outcome is logged again that found the disk full.
const RETRY_NS: u64 = 50_000_000;

impl State {
    /// Handles `Op::Finish`. If `statement` has limits on its writes, the request also does the index work that the commit
    /// would leave to the next reader. So that work counts as time of the commit (B2).
    pub async fn finish_and_index(&self, statement: &Statement, finish: Finish) -> Result<()> {
        let mut indexes = Vec::new();
        if statement.account.write_meter().is_some()
            && let Some(transaction) = self.transactions.borrow().get(&finish.txn)
        {
            let parts = transaction.parts();
            indexes.extend(parts.iter().flat_map(|part| part.table.indexes()));
        }
        self.finish_transaction(finish).await?;
        for index in indexes {
            let drained = |turn: &Turn<'_>| index.method.borrow_mut().poll_drained(turn);
            self.budget.drive(drained).await;
        }
        Ok(())
    }

    /// Logs and applies the outcome of a transaction. Does nothing for a transaction that this core does not know.
    pub async fn finish_transaction(&self, finish: Finish) -> Result<()> {
        let transaction = loop {
            let changed = self.changed.wait();
            let found = self.transactions.borrow().get(&finish.txn).cloned();
            let Some(transaction) = found else {
                self.abort_open(finish.txn).await;
                return Ok(());
            };
            match transaction.stage.get() {
                Stage::Preparing => changed.await,
                Stage::Staging => {
                    self.forget(&transaction).await;
                    return Ok(());
                }
                Stage::Prepared => break transaction,
            }
        };
        if finish.outcome != Outcome::Aborted {
            self.bring_back(&transaction).await?;
        }
        let loads = self.finish_loads(&transaction, finish.outcome).await;
        let result = self.log_outcome(&transaction, finish.outcome).await;
        self.release_loads(&transaction, 0).await;
        self.release_held(&transaction).await;
        self.transactions.borrow_mut().remove(&finish.txn);
        if let Some(parts) = Rc::into_inner(transaction.parts.take()) {
            self.drop_parts(parts).await;
        }
        loads.and(result)
    }

    /// Logs and applies the outcome of a transaction. If the disk is full, the call waits instead of failing, because a
    /// commit decision must take effect.
    ///
    /// On a read-only node the outcome is applied without being logged. That is safe because the decision is already
    /// durable, and the next start logs the outcome.
    pub(super) async fn log_outcome(
        &self,
        transaction: &Rc<Transaction>,
        outcome: Outcome,
    ) -> Result<()> {
        if outcome != Outcome::Aborted && self.overtaking.is_open() {
            Box::pin(self.let_checkpoint_pass(&transaction.parts())).await;
        }
        loop {
            let drafts = transaction.outcome_records(outcome);
            let bytes = drafts.iter().map(Draft::bytes).sum();
            let logged = match self.reserve_outcome(bytes).await {
                Ok(()) => {
                    let what = WorkKind::Finished(transaction.clone(), outcome);
                    // The client has its answer, and the commit of another transaction will flush the log soon.
                    let is_lazy = transaction.is_open
                        && outcome != Outcome::Aborted
                        && !self.open.borrow().is_empty();
                    let appended = if is_lazy {
                        self.append_lazily(&drafts, what)
                    } else {
                        self.append(&drafts, what)
                    };
                    appended.inspect(|_| {
                        if let Outcome::Committed(ts) = outcome {
                            transaction.owner.set_phase(Phase::Decided(ts));
                        }
                    })
                }
                Err(failure) => Err(failure),
            };
            let result = match logged {
                Ok(ticket) => self.finished(&ticket).await,
                Err(failure) => Err(failure),
            };
            let Err(failure) = result else {
                return Ok(());
            };
            // The tenure is over, and the next leader logs the outcome.
            if self.replication.is_some() {
                return Err(failure);
            }
            // Without a record it is aborted as well.
            if outcome == Outcome::Aborted || failure.code() != SqlState::DiskFull {
                return self.finish_unlogged(transaction, outcome).await;
            }
            self.timers
                .until(Some(self.timers.now_ns() + RETRY_NS))
                .await;
        }
    }

    /// Logs an abort for a transaction that has written Prepare records but has not voted. Does nothing if there are no
    /// such records.
    pub(super) async fn abort_logged(&self, transaction: &Rc<Transaction>) {
        if transaction.first_frame().is_some() {
            // It fails only when the tenure is over.
            let _ = self.log_outcome(transaction, Outcome::Aborted).await;
        }
    }

    /// Locks the rows of a recovered transaction with write intents, so that readers and writers of those rows wait until
    /// the transaction ends.
    pub fn hold(&self, transaction: &Rc<Transaction>) {
        let owner = &transaction.owner;
        self.enter(owner);
        let mut parts = transaction.parts.borrow_mut();
        for part in Rc::get_mut(&mut parts).expect("nothing has begun to apply them") {
            // No load locks these rows any more, so they need ordinary write intents.
            for rows in std::mem::take(&mut part.loaded) {
                part.effects.extend(rows.effects());
            }
            let mut intents = part.table.intents.borrow_mut();
            intents.enter(owner);
            for effect in &part.effects {
                let intent_row = IntentRow {
                    surrogate: Some(effect.surrogate),
                    birth: effect.birth,
                    row: (effect.op != EventOp::Delete).then(|| effect.after.clone()),
                    is_whole: false,
                };
                intents.put(&effect.key, owner, intent_row);
            }
        }
    }

    async fn finish_unlogged(&self, transaction: &Rc<Transaction>, outcome: Outcome) -> Result<()> {
        let parts = transaction.parts();
        match outcome {
            Outcome::Committed(ts) => {
                transaction.owner.set_phase(Phase::Decided(ts));
                let (owner, actor) = (&transaction.owner, transaction.actor.get());
                self.apply_rows(owner, actor, &parts, &[]).await?;
            }
            Outcome::Aborted => {
                transaction.owner.set_phase(Phase::Aborted);
                self.leave(&transaction.owner);
                self.changed.notify();
                self.release_intents(&transaction.owner, &parts).await;
            }
        }
        self.changed.notify();
        Ok(())
    }
}
