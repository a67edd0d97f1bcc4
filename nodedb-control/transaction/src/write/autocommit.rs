//! Runs a statement as a transaction of its own.
//!
//! Such a transaction waits for locks. If it is chosen as a deadlock victim, it is rolled back and runs again, because no
//! client has seen any of its results.

use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Result, SqlState};

use super::pause;
use crate::node::Counters;
use crate::transaction::{Command, StatementContext, Transaction};

/// Runs `statement` in a transaction of its own and commits if it succeeds. If the transaction is chosen as a deadlock
/// victim, `statement` is retried. Its last argument is the number of earlier attempts.
pub(super) async fn run<T>(
    context: &StatementContext,
    isolation: Isolation,
    mut statement: impl AsyncFnMut(&StatementContext, &Command, u32) -> Result<T>,
) -> Result<T> {
    let mut tries = 0;
    loop {
        let transaction = Transaction::new(&context.worker, isolation);
        let command = transaction.command(context.lock_timeouts);
        let _within = context.effects.locks.owner.within(transaction.id);
        let mut context = context.clone();
        context.command = Some(command.clone());
        // The new transaction has an empty read set.
        context.set_read_scope(context.read_scope);
        let failure = match statement(&context, &command, tries).await {
            Ok(done) => {
                transaction.commit(&context).await?;
                return Ok(done);
            }
            Err(failure) => failure,
        };
        transaction.roll_back().await;
        if failure.code() != SqlState::DeadlockDetected {
            return Err(failure);
        }
        tries += 1;
        Counters::add(&context.worker.node.counters.retries, 1);
        Box::pin(pause(&context, tries)).await?;
    }
}
