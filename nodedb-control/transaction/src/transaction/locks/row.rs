//! Asks the cores for row locks.

use nodedb_bridge::plan::{LockRow, LockRows, LockWaiting, Locked};
use nodedb_bridge::request::Op;
use nodedb_dispatch::route::Pace;
use nodedb_types::Result;

use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::{Command, StatementContext};

/// Rows that a query locks at a time where all are wanted.
pub(crate) const ROWS_PER_REQUEST: usize = 1024;

/// Asks the cores to lock rows. Returns the outcome for each row, in the order of the rows.
pub(crate) async fn lock_rows(
    context: &StatementContext,
    command: &Command,
    all: LockRows,
) -> Result<Vec<Locked>> {
    let LockRows {
        collection,
        rows,
        lock,
        waiting,
    } = all;
    let dispatcher = &context.worker.dispatcher;
    let statement = context.within_statement();
    rows.iter()
        .for_each(|row| command.transaction.enter(row.shard));
    let pace = if waiting == LockWaiting::Wait {
        Pace::for_locking(rows.len())
    } else {
        Pace::Parallel
    };
    let (parts, positions) = dispatcher.scatter_with_positions(rows);
    let statement = &statement;
    let all = parts.run(pace, async |core, rows| {
        let op = Op::Lock(LockRows {
            collection,
            rows,
            lock,
            waiting,
        });
        let reader = dispatcher.send(core, statement, op).await;
        dispatcher.locked(reader).await
    });
    Ok(positions.gather(unless_deadlocked(context, command, all).await?))
}

/// Locks the first free and unchanged row among those at the start of `all` that belong to one core. Returns the outcomes of
/// the rows that were tried, of which there is at least one. `all` must have a row, and must skip locked rows.
pub(crate) async fn lock_first(
    context: &StatementContext,
    command: &Command,
    mut all: LockRows,
) -> Result<Vec<Locked>> {
    assert_eq!(all.waiting, LockWaiting::Skip, "nothing detects a deadlock");
    let (dispatcher, shard) = (&context.worker.dispatcher, all.rows[0].shard);
    let is_elsewhere = |row: &LockRow| dispatcher.single_core(&[shard, row.shard]).is_none();
    if let Some(end) = all.rows.iter().position(is_elsewhere) {
        all.rows.truncate(end);
    }
    command.transaction.enter(shard);
    let statement = context.within_statement();
    let reader = dispatcher
        .send_to(shard, &statement, Op::LockFirst(all))
        .await;
    context.deadline.guard(dispatcher.locked(reader)).await?
}
