//! Writes inside a transaction: sends rows to their cores, and retries a statement after a conflict.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::plan::{
    Expected, OutputColumn, RowAction, RowWrite, StageRows, StagedRow, TransactionRef, WriteBatch,
};
use nodedb_bridge::request::{Op, Statement};
use nodedb_planner::plan::{self, WritePlan, WriteSource};
use nodedb_types::limits::STAGE_CHUNK_BYTES_MAX;
use nodedb_types::{CollectionId, Failure, Result, ShardId, SqlState, threshold};

use super::{Done, Drained, Target, autocommit, check_size, drain, pause, pipeline, write_bytes};
use crate::catalog::system::{DEAD_LETTERS, GROUP_POSITIONS, SCHEDULE_RUNS, SYNC};
use crate::execute::nested::Replan;
use crate::node::Counters;
use crate::node::space::charge_bookkeeping;
use crate::persist::sync;
use crate::transaction::deadlock::unless_deadlocked;
use crate::transaction::two_phase::staged_bytes;
use crate::transaction::{Command, Cursor, StatementContext};
use nodedb_dispatch::route::{Pace, into_requests};

/// Runs of a statement without a pause between them.
const QUICK_TRIES: u32 = 3;

/// The maximum number of times that an `ON CONFLICT` statement is retried because another transaction has concurrently
/// inserted the same unique key.
pub(crate) const CONFLICT_TRIES: u32 = 3;

/// Whether the error is a unique violation against a row that is not visible in the transaction's snapshot.
pub(crate) fn is_unseen_duplicate(failure: &Failure) -> bool {
    failure.code() == SqlState::UniqueViolation && failure.retry()
}

/// Runs a write statement inside an open transaction, and retries it after a conflict where that is possible. `first`
/// is the plan for the first attempt. `again` builds the plan for each retry.
pub fn write<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    first: WritePlan,
    again: &'a dyn Replan,
) -> LocalBoxFuture<'a, Result<Done>> {
    write_with_retries(context, command, first, again, false)
}

/// Works like [`write()`]. `is_alone`: the transaction is made for this statement, and commits after it.
fn write_with_retries<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    first: WritePlan,
    again: &'a dyn Replan,
    is_alone: bool,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        let (mut context, mut command, mut plan) = (context.clone(), command.clone(), first);
        let mut tries = 0;
        let arbiters = plan.takes_conflicts_of();
        // A core that is asked to write by key decides on what is there then. What is staged for a unique key
        // may meet one that has come since.
        let mut conflicts =
            if !arbiters.is_empty() && plan.is_tracked() && !command.transaction_ref.keeps_snapshot
            {
                CONFLICT_TRIES
            } else {
                0
            };
        let mut came_between = |failure: &Failure| {
            let is_conflict = failure.code() == SqlState::UniqueViolation && conflicts > 0;
            conflicts -= u32::from(is_conflict);
            is_conflict
        };
        loop {
            context.deadline.check()?;
            let undo_point = command.cursor();
            let failure = match pipeline::run(&context, &command, plan, is_alone).await {
                Err(failure) if is_unseen_duplicate(&failure) => {
                    return Err(command.unseen_duplicate(failure, &arbiters));
                }
                Err(failure) if failure.retry() || came_between(&failure) => failure,
                other => return other,
            };
            tries += 1;
            Box::pin(try_again(
                &mut context,
                &mut command,
                undo_point,
                tries,
                failure,
            ))
            .await?;
            plan = again.plan().await?;
        }
    })
}

/// Undoes the writes of a failed attempt and begins a new command for the retry. `tries` is the number of attempts so far.
/// If the schema has changed, fails with `failure` instead, so that the session binds the statement again.
pub(crate) async fn try_again(
    context: &mut StatementContext,
    command: &mut Command,
    undo_point: Cursor,
    tries: u32,
    failure: Failure,
) -> Result<()> {
    let is_stale = context.stale() || failure.needs_new_plan();
    command.transaction.undo(&undo_point, !is_stale).await?;
    if is_stale {
        return Err(failure);
    }
    Counters::add(&context.worker.node.counters.retries, 1);
    if tries > QUICK_TRIES {
        Box::pin(pause(context, tries)).await?;
    }
    *command = command.again();
    context.command = Some(command.clone());
    if let Some(routines) = &context.routines {
        routines.read_as(command.clone());
    }
    Ok(())
}

/// Runs one write statement in a transaction of its own, and commits it. `first` is the plan for the first attempt.
/// `again` builds a new plan for each retry after a conflict.
pub fn autocommit<'a>(
    context: &'a StatementContext,
    first: WritePlan,
    again: &'a dyn Replan,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        let mut first = Some(first);
        autocommit::run(
            context,
            context.isolation,
            async |context, command, tries| {
                let plan = match first.take() {
                    Some(plan) => plan,
                    None => again.plan().await?,
                };
                command.transaction.sorts_locks.set(tries > 0);
                super::enter(context, &plan).await?;
                write_with_retries(context, command, plan, again, true).await
            },
        )
        .await
    })
}

/// Writes the rows of a plan without tracking their old and new values. Used when no later stage of the write pipeline
/// needs those values.
pub(super) async fn write_in_place(
    context: &StatementContext,
    command: &Command,
    plan: WritePlan,
) -> Result<Done> {
    let target = Target {
        collection: plan.collection,
        returning: plan.returning,
    };
    let rows = match plan.source {
        WriteSource::Keyed(rows) => rows,
        WriteSource::RowByRow(_) | WriteSource::Ready { .. } | WriteSource::Partitions(_) => {
            return Err(Failure::internal("a tracked write in place"));
        }
        WriteSource::Read { read, sink } => match Box::pin(drain(context, *read, &sink)).await? {
            Drained::Writes(rows) => rows,
            Drained::Staged { rows, done, .. } => {
                command.record_moves(&target.collection, plan.command, &rows);
                Box::pin(stage(context, command, &target, rows)).await?;
                return Ok(done);
            }
        },
    };
    let marks = &command.transaction.moved_rows.marks;
    (marks.borrow_mut()).add_keyed(target.collection.id, plan.command, &rows);
    let mut pinned = command.transaction.take_pinned();
    let updated = match (&rows[..], plan.command) {
        ([row], plan::Command::Update) => Some((target.collection.id, row.key.clone())),
        _ => None,
    };
    let done = keyed(context, command, target, rows).await?;
    // A later statement may insert a row that refers to it.
    if let Some((collection, key)) = updated.filter(|_| done.affected == 1) {
        pinned.insert(collection, &key);
    }
    if matches!(plan.command, plan::Command::Insert | plan::Command::Update) {
        command.transaction.set_pinned(pinned);
    }
    Ok(done)
}

/// The pace of a write of so many rows. `may_wait`: some of them exist, so another transaction may have locked them.
fn pace(command: &Command, rows: usize, may_wait: bool) -> Pace {
    match (command.transaction.sorts_locks.get(), may_wait) {
        (true, _) => Pace::CoreByCore,
        (false, true) => Pace::for_locking(rows),
        (false, false) => Pace::Parallel,
    }
}

/// Writes by full key: each core decides on its rows.
async fn keyed(
    context: &StatementContext,
    command: &Command,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    if rows.is_empty() {
        return Ok(Done::default());
    }
    let bytes = rows.iter().map(write_bytes).sum();
    check_size(context, bytes)?;
    let dispatcher = &context.worker.dispatcher;
    let statement = context.within_statement();
    if let Some(reads) = command.reads() {
        // A row that is not changed, or not there, is only read.
        let read = rows.iter().filter(|row| row.reads());
        let read = read.map(|row| (row.shard, &*row.key));
        reads.note_keys(target.collection.id, read);
    }
    rows.iter()
        .for_each(|row| command.transaction.write(target.collection.id, row.shard));
    let is_plain = !command.transaction.sorts_locks.get();
    let core = dispatcher.single_core(&rows);
    let Some(core) = core.filter(|_| is_plain && bytes <= threshold(STAGE_CHUNK_BYTES_MAX, 128))
    else {
        // Boxed, so that the future of the usual write stays small.
        return Box::pin(in_parts(context, command, &statement, target, rows)).await;
    };
    let written = pin!(async {
        let op = Op::Write(WriteBatch {
            collection: target.collection.id,
            rows,
            returning: target.returning.as_ref().map(|own| own.output.clone()),
        });
        let reader = dispatcher.send(core, &statement, op).await;
        dispatcher.written(reader).await
    });
    let (batches, affected) = unless_deadlocked(context, command, written).await?;
    if target.returning.is_some() {
        return Box::pin(returned(context, &target, batches, affected)).await;
    }
    Ok(Done {
        affected,
        ..Done::default()
    })
}

/// Runs the untracked write stage for rows that need several requests, or are locked in order.
async fn in_parts(
    context: &StatementContext,
    command: &Command,
    statement: &Arc<Statement>,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    let dispatcher = &context.worker.dispatcher;
    let is_sorted = command.transaction.sorts_locks.get();
    let pace = pace(command, rows.len(), rows.iter().any(RowWrite::reads));
    let order: Vec<_> = match target.returning {
        Some(_) => rows.iter().map(|row| row.key.clone()).collect(),
        None => Vec::new(),
    };
    let mut parts = dispatcher.scatter(rows);
    if is_sorted {
        parts.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let keeps_order = parts.cores() == 1 && !is_sorted;
    // Rows come back in the order in which they were given, which their keys tell.
    let returning = target.returning.as_ref().map(|returning| {
        let mut columns = returning.output.to_vec();
        if !keeps_order {
            columns.push(OutputColumn::Key);
        }
        columns.into()
    });
    let (returning, collection) = (&returning, target.collection.id);
    let all = parts.run(pace, async |core, rows| {
        let (mut batches, mut written) = (Vec::new(), 0);
        for rows in into_requests(rows, write_bytes) {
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
    let parts: Vec<(Vec<RecordBatch>, u64)> = unless_deadlocked(context, command, all).await?;
    let affected = parts.iter().map(|(_, rows)| rows).sum();
    let mut batches: Vec<RecordBatch> = parts.into_iter().flat_map(|(b, _)| b).collect();
    if !keeps_order {
        batches = in_order(&batches, &order)?;
    }
    returned(context, &target, batches, affected).await
}

/// Computes the `RETURNING` list from the changed rows that the cores have sent.
async fn returned(
    context: &StatementContext,
    target: &Target,
    batches: Vec<RecordBatch>,
    affected: u64,
) -> Result<Done> {
    let mut memory = Charge::new(context.account());
    let mut shown = Vec::new();
    if let Some(returning) = &target.returning {
        let computer = context.computer();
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

/// Charges the role for rows of the system tables that it can make the server write again and again on a full disk.
fn charge_recurring(
    context: &StatementContext,
    collection: CollectionId,
    rows: &[RowWrite],
) -> Result<()> {
    let claimant = context.deadline.claimant();
    let is_new = |row: &RowWrite| !matches!(row.action, RowAction::Rewrite(_));
    let recurs = match collection {
        GROUP_POSITIONS | SCHEDULE_RUNS => true,
        DEAD_LETTERS => rows.iter().any(is_new),
        // A superuser must be able to delete from a synced table.
        SYNC => claimant != Claimant::Superuser,
        _ => false,
    };
    // A schema change was charged as a whole.
    if !recurs || context.info.inputs.schema_change_us.is_some() {
        return Ok(());
    }
    charge_bookkeeping(
        &context.worker.node,
        claimant,
        rows.iter().map(write_bytes).sum(),
    )
}

/// Writes rows to a system table within the transaction, and returns the number of changed rows. At every isolation
/// level it changes the newest version of a row, even one that the transaction's snapshot cannot see.
pub fn write_system<'a>(
    context: &'a StatementContext,
    command: &'a Command,
    collection: CollectionId,
    mut rows: Vec<RowWrite>,
) -> LocalBoxFuture<'a, Result<u64>> {
    Box::pin(async move {
        charge_recurring(context, collection, &rows)?;
        (context.worker.node.space.system_rows).note_write(collection, rows.len());
        if collection != SYNC {
            return write_system_part(context, command, collection, rows).await;
        }
        for row in &mut rows {
            sync::place(&context.worker, row)?;
        }
        let mut changed = 0;
        for (_, rows) in context.worker.dispatcher.scatter(rows) {
            changed += write_system_part(context, command, collection, rows).await?;
        }
        Ok(changed)
    })
}

/// Writes rows of a system collection that belong to one core.
async fn write_system_part(
    context: &StatementContext,
    command: &Command,
    collection: CollectionId,
    rows: Vec<RowWrite>,
) -> Result<u64> {
    let dispatcher = &context.worker.dispatcher;
    let shard = rows.first().map_or(ShardId::CATALOG, |row| row.shard);
    command.transaction.write(collection, shard);
    rows.iter()
        .for_each(|row| command.transaction.write(collection, row.shard));
    let mut transaction_ref = TransactionRef::clone(&command.transaction_ref);
    transaction_ref.keeps_snapshot = false;
    let statement = context.worker.statement(
        context.session,
        context.actor,
        context.worker.node.clock.now(),
        &context.deadline,
        [].into(),
        Some(Arc::new(transaction_ref)),
    );
    let op = Op::Write(WriteBatch {
        collection,
        rows,
        returning: None,
    });
    let reader = dispatcher.send_to(shard, &statement, op).await;
    let written = unless_deadlocked(context, command, dispatcher.written(reader));
    Ok(written.await?.1)
}

/// Sends computed rows to the cores that own them, as uncommitted writes. The rows were computed from the row versions that
/// the statement has read.
pub(crate) async fn stage(
    context: &StatementContext,
    command: &Command,
    target: &Target,
    mut rows: Vec<StagedRow>,
) -> Result<()> {
    let is_new = |row: &StagedRow| row.expected == Expected::Absent;
    if rows.iter().any(|row| row.row.is_none()) && rows.iter().any(is_new) {
        // Keys may move. A new key is a duplicate only if it is still taken after the deletions, and if the row that it
        // was computed from is current. So all cores take the existing rows first.
        let existing;
        (rows, existing) = rows.into_iter().partition(is_new);
        Box::pin(send_staged(context, command, target, existing)).await?;
    }
    send_staged(context, command, target, rows).await
}

async fn send_staged(
    context: &StatementContext,
    command: &Command,
    target: &Target,
    rows: Vec<StagedRow>,
) -> Result<()> {
    let dispatcher = &context.worker.dispatcher;
    let statement = context.within_statement();
    let changes = |row: &StagedRow| row.expected != Expected::Absent;
    let pace = pace(command, rows.len(), rows.iter().any(changes));
    rows.iter()
        .for_each(|row| command.transaction.write(target.collection.id, row.shard));
    let mut parts = dispatcher.scatter(rows);
    if command.transaction.sorts_locks.get() {
        parts.sort_by(|a, b| a.key.cmp(&b.key));
    }
    let statement = &statement;
    // On the heap, because the futures of all callers would grow by twice its size.
    let all = Box::pin(parts.run(pace, async |core, rows| {
        for rows in into_requests(rows, staged_bytes) {
            let op = Op::Stage(StageRows {
                txn: command.transaction_ref.txn,
                collection: target.collection.id,
                rows,
            });
            let reader = dispatcher.send(core, statement, op).await;
            dispatcher.done(reader).await?;
        }
        Ok(())
    }));
    unless_deadlocked(context, command, all).await?;
    Ok(())
}

/// Puts rows whose last column is their key into the order of `keys`.
fn in_order(batches: &[RecordBatch], keys: &[Box<[u8]>]) -> Result<Vec<RecordBatch>> {
    let Some(first) = batches.first() else {
        return Ok(Vec::new());
    };
    let internal = |error: arrow::error::ArrowError| Failure::internal(error.to_string());
    let all = concat_batches(&first.schema(), batches).map_err(internal)?;
    let place: BTreeMap<&[u8], usize> = keys.iter().enumerate().map(|(n, k)| (&**k, n)).collect();
    let found = all.column(all.num_columns() - 1).as_binary::<i32>();
    let mut rows: Vec<u32> = (0..all.num_rows() as u32).collect();
    rows.sort_by_key(|row| place.get(found.value(*row as usize)));
    let sorted = take_record_batch(&all, &UInt32Array::from(rows)).map_err(internal)?;
    Ok(vec![sorted])
}
