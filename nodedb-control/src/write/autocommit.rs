//! Runs a statement as a transaction of its own.
//!
//! Such a transaction waits for locks. If it is chosen as a deadlock victim, it is rolled back and runs again, because no
//! client has seen any of its results.

use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Result, SqlState};

use super::pause;
use crate::node::Counters;
use crate::transaction::{Command, StatementContext, Transaction};

/// Commits if `statement` succeeds. Its last argument is the number of earlier runs.
pub(super) async fn run<T>(
    caller: &StatementContext,
    isolation: Isolation,
    mut statement: impl AsyncFnMut(&StatementContext, &Command, u32) -> Result<T>,
) -> Result<T> {
    let mut tries = 0;
    loop {
        let open = Transaction::new(&caller.worker, isolation);
        let command = open.command(caller.patience);
        let _within = caller.locks.owner.within(open.id);
        let mut caller = caller.clone();
        caller.command = Some(command.clone());
        let failure = match statement(&caller, &command, tries).await {
            Ok(done) => {
                open.commit(&caller).await?;
                return Ok(done);
            }
            Err(failure) => failure,
        };
        open.roll_back().await;
        if failure.code() != SqlState::DeadlockDetected {
            return Err(failure);
        }
        tries += 1;
        Counters::add(&caller.worker.node.counters.retries, 1);
        Box::pin(pause(&caller, tries)).await?;
    }
}
