//! Statements that take advisory locks.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::ResultColumn;
use nodedb_planner::plan::Plan;
use nodedb_transaction::execute::read;
use nodedb_transaction::transaction::StatementContext;
use nodedb_transaction::transaction::sequence_calls::Calls;
use nodedb_transaction::write;
use nodedb_types::Result;

use super::execution::{Execution, Tag};
use super::{Session, written_again};

/// Runs a statement that takes advisory locks. If another session holds one of them, the statement aborts, waits for the
/// lock and runs again. Because of this retry, all rows are buffered before the first is sent.
pub(super) async fn run_locking(
    session: &Session,
    mut context: StatementContext,
    mut plan: Plan,
    again: impl AsyncFn() -> Result<Plan>,
    columns: Option<Arc<[ResultColumn]>>,
    calls: &Arc<Calls>,
) -> Result<Execution> {
    let run = loop {
        let undo_point = context.command.as_ref().map(|command| command.cursor());
        let run = match plan {
            Plan::Lock(lock) => {
                session.check_writable("SELECT FOR UPDATE")?;
                let done = write::row_locks::select(&context, &lock).await;
                let columns = columns.clone().unwrap_or_else(|| [].into());
                done.map(|done| {
                    Execution::ready(columns, Tag::Rows("SELECT"), done.returning)
                        .with_memory(done.memory)
                })
            }
            Plan::Write(write) => {
                session.check_may_write(&write)?;
                let command = write.command;
                let again = async || written_again(again().await?);
                let done = write::write(&context, *write, &again).await;
                done.map(|done| session.written(command, columns.clone(), done))
            }
            plan => {
                let rows = read::collect(context.clone(), plan).await;
                rows.and_then(|rows| {
                    let mut memory = Charge::new(session.account());
                    let sizes = rows.iter().map(RecordBatch::get_array_memory_size);
                    memory.add(sizes.sum())?;
                    let columns = columns.clone().unwrap_or_else(|| [].into());
                    let execution = Execution::ready(columns, Tag::Rows("SELECT"), rows);
                    Ok(execution.with_memory(Some(memory)))
                })
            }
        };
        if run.is_ok() || !calls.locks.wait(&context).await? {
            break run;
        }
        if let Some((command, undo_point)) = context.command.as_ref().zip(undo_point) {
            let next = command.again();
            command.transaction.undo(&undo_point, false).await?;
            context.command = Some(next);
        }
        plan = again().await?;
    };
    // Locks stay, also when the statement has failed behind them.
    let of_transaction = calls.locks.finish();
    if let Some(transaction) = session.transaction() {
        transaction.keep_advisory(of_transaction);
    }
    let execution = run?;
    context.wait_for_sequences().await?;
    Ok(execution)
}
