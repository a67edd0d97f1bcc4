//! The writes of a transaction: sending rows to their cores, and running a statement again after a conflict.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::account::Charge;
use nodedb_bridge::plan::{
    Expected, OutputColumn, RowWrite, StageRows, StagedRow, TransactionRef, WriteBatch,
};
use nodedb_bridge::request::{Op, Statement};
use nodedb_query::plan::{WritePlan, WriteSource};
use nodedb_types::limits::STAGE_CHUNK_BYTES_MAX;
use nodedb_types::{CollectionId, CoreId, Failure, Result, ShardId, SqlState};

use super::core_parts::{self, IN_TURN_ROWS_MAX, in_order};
use super::{Done, Drained, Target, audit, check_size, drain, foreign_key, pause, write_bytes};
use crate::node::Counters;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::locks::table;
use crate::transaction::two_phase::{cut, staged_bytes};
use crate::transaction::{Command, StatementContext, Transaction};

/// Runs of a statement without a pause between them.
const QUICK_TRIES: u32 = 3;

/// Runs of a statement with ON CONFLICT that end at a unique key.
pub(crate) const CONFLICT_TRIES: u32 = 3;

/// Whether a write has failed on a key whose row the transaction's snapshot does not show.
pub(crate) fn is_unseen_duplicate(failure: &Failure) -> bool {
    failure.code() == SqlState::UniqueViolation && failure.retry()
}

/// Runs a write of an open transaction. `again` makes the plan anew for another try.
pub async fn write(
    caller: &StatementContext,
    command: &Command,
    first: WritePlan,
    again: impl AsyncFn() -> Result<WritePlan>,
) -> Result<Done> {
    let (mut caller, mut command, mut plan) = (caller.clone(), command.clone(), first);
    let mut tries = 0;
    let arbiters = plan.takes_conflicts_of();
    // A core that is asked to write by key decides on what is there then. What is staged for a unique key
    // may meet one that has come since.
    let mut conflicts = match !arbiters.is_empty() && !plan.watched.is_empty() {
        true if !command.within.keeps_snapshot => CONFLICT_TRIES,
        _ => 0,
    };
    let mut came_between = |failure: &Failure| {
        let is_conflict = failure.code() == SqlState::UniqueViolation && conflicts > 0;
        conflicts -= u32::from(is_conflict);
        is_conflict
    };
    loop {
        caller.limits.check()?;
        let failure = match attempt(&caller, &command, plan).await {
            Err(failure) if is_unseen_duplicate(&failure) => {
                return Err(command.unseen_duplicate(failure, &arbiters));
            }
            Err(failure) if failure.retry() || came_between(&failure) => failure,
            other => return other,
        };
        tries += 1;
        Box::pin(try_again(&mut caller, &mut command, tries, failure)).await?;
        plan = Box::pin(again()).await?;
    }
}

/// Takes back what a try has written, and makes the command for the next one. `tries`: so far. Gives back
/// `failure` where the schema has changed, which is the session's to deal with: it binds the statement again.
pub(crate) async fn try_again(
    caller: &mut StatementContext,
    command: &mut Command,
    tries: u32,
    failure: Failure,
) -> Result<()> {
    let is_stale = caller.stale();
    command.open.undo(command.within.command, !is_stale).await?;
    if is_stale {
        return Err(failure);
    }
    Counters::add(&caller.worker.node.counters.retries, 1);
    if tries > QUICK_TRIES {
        Box::pin(pause(caller, tries)).await?;
    }
    *command = command.again();
    caller.command = Some(command.clone());
    Ok(())
}

/// Runs one write as a transaction of its own, which waits for locks instead of failing at them. In a
/// deadlock it is rolled back and retried, since no client has seen any of its results.
pub async fn autocommit(
    caller: &StatementContext,
    first: WritePlan,
    again: impl AsyncFn() -> Result<WritePlan>,
) -> Result<Done> {
    let mut plan = first;
    let mut tries = 0;
    loop {
        let open = Transaction::new(&caller.worker, caller.isolation);
        open.sorts_locks.set(tries > 0);
        let command = open.command(caller.patience);
        let _within = caller.locks.owner.within(open.id);
        let mut caller = caller.clone();
        caller.command = Some(command.clone());
        let done = match table::enter_planned(&caller, plan.collection.id).await {
            Ok(_) => write(&caller, &command, plan, &again).await,
            Err(failure) => Err(failure),
        };
        let failure = match done {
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
        plan = Box::pin(again()).await?;
    }
}

async fn attempt(caller: &StatementContext, command: &Command, plan: WritePlan) -> Result<Done> {
    caller.settle_sequences().await?;
    if !plan.watched.is_empty() {
        return Box::pin(foreign_key::write(caller, command, plan)).await;
    }
    let audited = plan.collection.is_audited.then(|| plan.collection.clone());
    let target = Target {
        collection: plan.collection,
        returning: plan.returning,
    };
    let done = match plan.source {
        WriteSource::Keyed(rows) => keyed(caller, command, target, rows).await?,
        WriteSource::Read { read, sink } => match Box::pin(drain(caller, *read, &sink)).await? {
            Drained::Writes(rows) => keyed(caller, command, target, rows).await?,
            Drained::Staged { rows, done, .. } => {
                Box::pin(stage(caller, command, &target, rows)).await?;
                done
            }
        },
    };
    if let Some(table) = audited.filter(|_| done.affected > 0) {
        let written = audit::written(caller, command, &table, plan.command, done.affected);
        Box::pin(written).await?;
    }
    Ok(done)
}

/// Writes by full key: each core decides on its rows.
async fn keyed(
    caller: &StatementContext,
    command: &Command,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    if rows.is_empty() {
        return Ok(Done::default());
    }
    let bytes = rows.iter().map(write_bytes).sum();
    check_size(caller, bytes)?;
    let dispatcher = &caller.worker.dispatcher;
    let statement = caller.within_statement();
    if let Some(reads) = command.reads() {
        // A row that is not changed, or not there, is only read.
        let read = rows.iter().filter(|row| row.reads());
        let read = read.map(|row| (row.shard, &*row.key));
        reads.note_keys(target.collection.id, read);
    }
    rows.iter().for_each(|row| command.open.write(row.shard));
    let core = dispatcher.core_of(rows[0].shard);
    let is_one = rows.iter().all(|row| dispatcher.core_of(row.shard) == core);
    let is_plain = target.returning.is_none() && !command.open.sorts_locks.get();
    if !is_one || bytes > STAGE_CHUNK_BYTES_MAX || !is_plain {
        // Boxed, so that the future of the usual write stays small.
        return Box::pin(in_lanes(caller, command, &statement, target, rows)).await;
    }
    let written = pin!(async {
        let op = Op::Write(WriteBatch {
            collection: target.collection.id,
            rows,
            returning: None,
        });
        let reader = dispatcher.send(core, &statement, op).await;
        dispatcher.written(reader).await
    });
    let (_, affected) = unless_deadlocked(caller, command, written).await?;
    Ok(Done {
        affected,
        ..Done::default()
    })
}

/// The same for rows that take several requests, or are returned.
async fn in_lanes(
    caller: &StatementContext,
    command: &Command,
    statement: &Arc<Statement>,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    let dispatcher = &caller.worker.dispatcher;
    let mut by_core: BTreeMap<CoreId, Vec<RowWrite>> = BTreeMap::new();
    let mut order = Vec::new();
    let is_returning = target.returning.is_some();
    let is_sorted = command.open.sorts_locks.get();
    let in_turn = is_sorted || rows.len() <= IN_TURN_ROWS_MAX && rows.iter().any(RowWrite::reads);
    for row in rows {
        if is_returning {
            order.push(row.key.clone());
        }
        by_core
            .entry(dispatcher.core_of(row.shard))
            .or_default()
            .push(row);
    }
    for rows in by_core.values_mut().filter(|_| is_sorted) {
        rows.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let keeps_order = by_core.len() == 1 && !is_sorted;
    // Rows come back in the order in which they were given, which their keys tell.
    let returning = target.returning.as_ref().map(|returning| {
        let mut columns = returning.output.to_vec();
        if !keeps_order {
            columns.push(OutputColumn::Key);
        }
        columns.into()
    });
    let (returning, collection) = (&returning, target.collection.id);
    let lanes = by_core.into_iter().map(|(core, rows)| async move {
        let (mut batches, mut written) = (Vec::new(), 0);
        for rows in cut(rows, write_bytes) {
            let op = Op::Write(WriteBatch {
                collection,
                rows,
                returning: returning.clone(),
            });
            let reader = dispatcher.send(core, statement, op).await;
            let (some, count) = dispatcher.written(reader).await?;
            batches.extend(some);
            written += count;
        }
        Ok((batches, written))
    });
    let lanes = core_parts::run(lanes, in_turn);
    let parts: Vec<(Vec<RecordBatch>, u64)> = unless_deadlocked(caller, command, lanes).await?;
    let affected = parts.iter().map(|(_, rows)| rows).sum();
    let mut batches: Vec<RecordBatch> = parts.into_iter().flat_map(|(b, _)| b).collect();
    let mut memory = Charge::new(caller.worker.node.account());
    let mut shown = Vec::new();
    if let Some(returning) = &target.returning {
        if !keeps_order {
            batches = in_order(&batches, &order)?;
        }
        let computer = caller.computer();
        for batch in batches {
            let rows = computer.project(&returning.projection, batch).await?;
            memory.add(rows.get_array_memory_size())?;
            shown.push(rows);
        }
    }
    Ok(Done {
        affected,
        returning: shown,
        memory: Some(memory),
    })
}

/// Writes rows of a system collection as part of the transaction; gives the number of those that
/// changed. Whatever the isolation, the newest versions count.
pub async fn write_system(
    caller: &StatementContext,
    command: &Command,
    collection: CollectionId,
    rows: Vec<RowWrite>,
) -> Result<u64> {
    let dispatcher = &caller.worker.dispatcher;
    command.open.write(ShardId::CATALOG);
    let mut within = TransactionRef::clone(&command.within);
    within.keeps_snapshot = false;
    let statement = caller.worker.statement(
        caller.session,
        caller.worker.node.clock.now(),
        &caller.limits,
        [].into(),
        Some(Arc::new(within)),
    );
    let op = Op::Write(WriteBatch {
        collection,
        rows,
        returning: None,
    });
    let core = dispatcher.core_of(ShardId::CATALOG);
    let reader = dispatcher.send(core, &statement, op).await;
    let written = unless_deadlocked(caller, command, dispatcher.written(reader));
    Ok(written.await?.1)
}

/// Gives each core what was computed from the versions that were read.
pub(crate) async fn stage(
    caller: &StatementContext,
    command: &Command,
    target: &Target,
    rows: Vec<StagedRow>,
) -> Result<()> {
    let dispatcher = &caller.worker.dispatcher;
    let statement = caller.within_statement();
    let is_sorted = command.open.sorts_locks.get();
    let changes = |row: &StagedRow| row.expected != Expected::Absent;
    let in_turn = is_sorted || rows.len() <= IN_TURN_ROWS_MAX && rows.iter().any(changes);
    // Deletions go first: a statement may give a key to another row than the one that had it.
    let (deleted, written): (Vec<_>, Vec<_>) = rows.into_iter().partition(|r| r.row.is_none());
    let mut by_core: BTreeMap<CoreId, Vec<StagedRow>> = BTreeMap::new();
    for row in deleted.into_iter().chain(written) {
        command.open.write(row.shard);
        by_core
            .entry(dispatcher.core_of(row.shard))
            .or_default()
            .push(row);
    }
    // The sort is stable, so the deletion of a key stays before its write.
    for rows in by_core.values_mut().filter(|_| is_sorted) {
        rows.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let statement = &statement;
    let lanes = by_core.into_iter().map(|(core, rows)| async move {
        for rows in cut(rows, staged_bytes) {
            let op = Op::Stage(StageRows {
                txn: command.within.txn,
                collection: target.collection.id,
                rows,
            });
            let reader = dispatcher.send(core, statement, op).await;
            dispatcher.done(reader).await?;
        }
        Ok(())
    });
    unless_deadlocked(caller, command, core_parts::run(lanes, in_turn)).await?;
    Ok(())
}
