//! Validates a serializable transaction: its reads must still hold at its commit timestamp.
//!
//! The transaction has read at its snapshot and has prepared its writes. So of two transactions
//! that each read what the other writes, at least one sees the conflict. Validation fails if a
//! commit up to the transaction's own timestamp has touched what it read. Transactions that pass
//! are equivalent to a serial run in timestamp order (optimistic concurrency control with backward
//! validation: Kung and Robinson, "On Optimistic Methods for Concurrency Control", 1981).
//!
//! The outcome of another prepared transaction may be unknown. Then the younger of the two fails
//! and the older waits, so there is no wait-for cycle.
//!
//! Readers wait for prepared writes, and the conditions of a read can be as slow as the client
//! likes. So for a login with a limit on CPU time, a slow validation counts as a conflict (B2).

use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::plan::Validate;
use nodedb_bridge::request::Statement;
use nodedb_types::limits::LIMITED_VALIDATION_MS_MAX;
use nodedb_types::{CommitTs, Failure, Result, SqlState, TxnId};

use super::reply::Reply;
use super::state::State;
use crate::offload::Host;
use crate::rows::Rows;
use crate::set::{self, Context};
use crate::shard::intent::Phase;
use crate::shard::table::Table;

impl State {
    /// Handles `Op::Validate`, the commit check of a serializable transaction. Fails if other commits may have changed the
    /// result of one of its reads, between its snapshot and its commit timestamp.
    pub async fn validate(
        self: &Rc<State>,
        statement: &Arc<Statement>,
        validate: &Validate,
        reply: &Reply,
    ) -> Result<()> {
        let at = |snapshot: CommitTs, deadline_ns| {
            let statement = Statement {
                session: statement.session,
                actor: statement.actor,
                trace: statement.trace.clone(),
                deadline_ns,
                snapshot,
                schema_versions: statement.schema_versions.clone(),
                account: statement.account.clone(),
                transaction_ref: None,
            };
            Context::new(Arc::new(statement), self.clone(), reply.sink())
        };
        let is_limited = statement.account.throttle().is_some();
        let mut left_ns = LIMITED_VALIDATION_MS_MAX * 1_000_000;
        for query in &*validate.reads {
            // A collection that was dropped since has other rows than it had.
            let tables = self.tables(query.collection, query.shard);
            let tables = tables.map_err(|_| conflict())?;
            for table in &tables {
                self.await_others(table, statement, validate.txn, reply)
                    .await?;
            }
            let rows = tables.into_iter().map(|t| t as Rc<dyn Rows>).collect();
            let began_ns = self.monotonic_ns();
            let limit_ns = is_limited.then_some(began_ns + left_ns);
            let deadline_ns = statement.deadline_ns.into_iter().chain(limit_ns).min();
            let (before, after) = (
                at(validate.since, deadline_ns),
                at(statement.snapshot, deadline_ns),
            );
            let changed = set::has_changed(query, rows, &before, &after).await;
            left_ns = left_ns.saturating_sub(self.monotonic_ns() - began_ns);
            // If a condition fails on a changed row, the query's outcome has changed.
            let is_conflict =
                |failure: &Failure| failure.is_data_exception() || (is_limited && left_ns == 0);
            if changed.as_ref().is_err_and(is_conflict) || changed? {
                return Err(conflict());
            }
        }
        Ok(())
    }

    /// Waits until what others have committed in the table up to the statement's snapshot is applied.
    async fn await_others(
        &self,
        table: &Rc<Table>,
        statement: &Statement,
        own: TxnId,
        reply: &Reply,
    ) -> Result<()> {
        loop {
            let changed = self.changed.wait();
            let mut is_waiting = false;
            for owner in table.intents.borrow().owners() {
                if owner.txn() == Some(own) {
                    continue;
                }
                match owner.phase() {
                    Phase::Logged(ts) | Phase::Decided(ts) => {
                        is_waiting |= ts <= statement.snapshot;
                    }
                    Phase::Prepared(voted) => {
                        if voted.is_some_and(|ts| ts > statement.snapshot) {
                            continue;
                        }
                        if owner.txn().is_some_and(|txn| self.gives_way(own, txn)) {
                            return Err(conflict());
                        }
                        is_waiting = true;
                    }
                    Phase::Planning | Phase::Applied | Phase::Aborted => {}
                }
            }
            if !is_waiting {
                return Ok(());
            }
            self.wait_for(changed, statement, reply).await?;
        }
    }

    /// Whether a transaction must not wait for the outcome of another, which may wait for its own.
    fn gives_way(&self, own: TxnId, other: TxnId) -> bool {
        let transactions = self.transactions.borrow();
        other < own && transactions.get(&other).is_some_and(|t| t.is_open)
    }
}

fn conflict() -> Failure {
    Failure::new(
        SqlState::SerializationFailure,
        "could not serialize access due to read/write dependencies among transactions",
    )
    .with_hint("The transaction might succeed if retried.")
    .without_retry()
}
