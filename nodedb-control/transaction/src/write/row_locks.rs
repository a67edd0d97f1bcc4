//! `SELECT … FOR UPDATE` and its variants: reads rows, locks them in order, and returns those that are locked.
//!
//! If a row has changed since it was read, it stays locked and the query runs again at a new snapshot. With a limit,
//! only the wanted rows are read, and more if some were skipped.
//!
//! `SKIP LOCKED` passes over a changed row without locking it. Only if it then has too few rows, it locks such rows and
//! runs again.
//!
//! A query with other effects, or whose consumer may stop early, is left to the lazy executor ([`lazy`]).

use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{Lock, LockRows, LockWaiting, Locked};
use nodedb_bridge::request::Op;
use nodedb_planner::plan::lazy::LazyQuery;
use nodedb_planner::plan::{GetPlan, LockPlan, LockTarget};
use nodedb_sql::statement::transaction::Isolation;
use nodedb_types::{Failure, Result};

use super::Done;
use super::staged::try_again;
use crate::execute::{lazy, read};
use crate::node::Counters;
use crate::transaction::locks::row::{ROWS_PER_REQUEST, lock_rows};
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext, Transaction, changed_meanwhile};

/// Runs `SELECT … FOR UPDATE` or one of its variants. The session's transaction keeps the row locks; outside of a
/// transaction they end with the statement.
pub fn select<'a>(
    context: &'a StatementContext,
    plan: &'a LockPlan,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        if let Some(command) = &context.command {
            return rows(context, command.clone(), plan).await;
        }
        let transaction = Transaction::new(&context.worker, Isolation::ReadCommitted);
        let command = transaction.command(context.lock_timeouts);
        let mut context = context.clone();
        context.command = Some(command.clone());
        let done = rows(&context, command, plan).await;
        transaction.roll_back().await;
        done
    })
}

async fn rows(context: &StatementContext, command: Command, plan: &LockPlan) -> Result<Done> {
    if let Some(query) = plan.lazy.take() {
        return Box::pin(lazily_with_retries(context, command, *query)).await;
    }
    let mut most = begin(context, plan).await?;
    if let Some(done) = by_key(context, &command, plan).await? {
        return Ok(done);
    }
    let (mut context, mut command) = (context.clone(), command);
    loop {
        match attempt(&context, &command, plan, most).await? {
            Attempt::Done(done) => return Ok(done),
            Attempt::TooFew => most = more_than(most),
            Attempt::Changed => {}
        }
        Counters::add(&context.worker.node.counters.retries, 1);
        command = command.again();
        context.command = Some(command.clone());
    }
}

/// Locks and reads one row in one request. At READ COMMITTED the answer is the newest version, so it needs no snapshot.
/// Returns `None` if that does not apply, if the row does not exist, or if another transaction holds it.
async fn by_key(
    context: &StatementContext,
    command: &Command,
    plan: &LockPlan,
) -> Result<Option<Done>> {
    let by = &command.transaction_ref;
    let [LockTarget { lock, .. }] = plan.targets[..] else {
        return Ok(None);
    };
    // `FOR KEY SHARE` would not notice an update that is committed and not applied yet.
    let applies = lock >= Lock::Share
        && !by.keeps_snapshot
        && by.command == command.transaction.last_command()
        && plan.offset == 0
        && plan.limit != Some(0);
    let Some(GetPlan {
        get, projection, ..
    }) = plan.by_key.as_ref().filter(|_| applies)
    else {
        return Ok(None);
    };
    let (&[(shard, _)], None) = (&get.keys[..], &get.filter) else {
        return Ok(None);
    };
    let (dispatcher, statement) = (&context.worker.dispatcher, context.within_statement());
    command.transaction.enter(shard);
    let op = Op::GetLocked(get.clone(), lock);
    let reader = dispatcher.send_to(shard, &statement, op).await;
    let Some(row) = context
        .deadline
        .guard(dispatcher.batches(reader))
        .await??
        .pop()
    else {
        return Ok(None);
    };
    // The row may be newer than the statement, and so may a policy that hides it.
    context.check_policies()?;
    command.transaction.pin(get.collection, &get.keys[0].1);
    context.count_key_lookup(get.collection);
    let row = context.computer().project(projection, row).await?;
    super::done_of(context, 0, Some(row)).map(Some)
}

/// Runs a row-locking query as part of a larger statement, at that statement's snapshot. If a row has changed since the
/// snapshot, the query fails with an error that restarts the whole statement.
pub(super) async fn part(
    context: &StatementContext,
    command: &Command,
    plan: &LockPlan,
) -> Result<Done> {
    if let Some(query) = plan.lazy.take() {
        return Box::pin(lazily(context, *query)).await;
    }
    let mut most = begin(context, plan).await?;
    loop {
        match attempt(context, command, plan, most).await? {
            Attempt::Done(done) => return Ok(done),
            Attempt::TooFew => most = more_than(most),
            Attempt::Changed => return Err(changed_meanwhile().retryable()),
        }
    }
}

/// Runs a lazy query that is a whole statement. After a conflict, the writes of its routines are undone and it runs again.
async fn lazily_with_retries(
    context: &StatementContext,
    mut command: Command,
    query: LazyQuery,
) -> Result<Done> {
    let (mut context, mut tries) = (context.clone(), 0);
    loop {
        context.deadline.check()?;
        let undo_point = command.cursor();
        let failure = match lazily(&context, query.clone()).await {
            Err(failure) if failure.retry() => failure,
            other => return other,
        };
        tries += 1;
        try_again(&mut context, &mut command, undo_point, tries, failure).await?;
        if let Some(calls) = &context.sequences {
            calls.begin_again();
        }
    }
}

async fn lazily(context: &StatementContext, query: LazyQuery) -> Result<Done> {
    let mut rows = lazy::LazyRows::open(context.clone(), query).await?;
    let (mut returning, mut memory) = (Vec::new(), Charge::new(context.account()));
    while let Some(batch) = rows.next(lazy::ALL).await? {
        memory.add(lazy::bytes_of(&batch))?;
        returning.push(batch);
    }
    Ok(Done {
        affected: 0,
        returning,
        memory: Some(memory),
    })
}

/// Takes the table locks, which the transaction keeps. Returns how many rows to read first; `None`: all.
async fn begin(context: &StatementContext, plan: &LockPlan) -> Result<Option<u64>> {
    for collection in plan.targets.iter().flat_map(|target| target.collections()) {
        table::enter_planned(context, collection).await?;
    }
    Ok(plan.first_read())
}

fn more_than(most: Option<u64>) -> Option<u64> {
    most.map(|most| most.saturating_mul(4).max(16))
}

enum Attempt {
    Done(Done),
    /// So many rows were skipped that more must be read.
    TooFew,
    /// A row has a newer version than the one that was read.
    Changed,
}

/// Reads the first `most` rows, and locks as many as are wanted.
async fn attempt(
    context: &StatementContext,
    command: &Command,
    plan: &LockPlan,
    most: Option<u64>,
) -> Result<Attempt> {
    context.deadline.check()?;
    let mut memory = Charge::new(context.account());
    let mut batches = Vec::new();
    let mut read = 0;
    let mut stream = read::start(context.clone(), plan.read(most)?).await?;
    while let Some(batch) = context.deadline.guard(stream.next()).await? {
        let batch = batch?;
        memory.add(batch.get_array_memory_size())?;
        read += batch.num_rows() as u64;
        batches.push(batch);
    }
    drop(stream);
    let mut left = plan.wanted().unwrap_or(u64::MAX);
    let (mut shown, mut changed) = (Vec::new(), Vec::new());
    let mut skipped = 0;
    for batch in &batches {
        let Some(held) = hold(context, command, plan, batch, &mut left, &mut changed).await? else {
            return Ok(Attempt::Changed);
        };
        let last = held.iter().rposition(|held| *held).unwrap_or(0);
        let tried = if left > 0 { &held[..] } else { &held[..last] };
        skipped += tried.iter().filter(|held| !**held).count() as u64;
        let kept = filter_record_batch(batch, &BooleanArray::from(held));
        let kept = kept.map_err(|error| Failure::internal(error.to_string()))?;
        shown.push(plan.shown(&kept)?);
    }
    if let Some((_, ahead)) = &plan.read_ahead {
        ahead.record(skipped);
    }
    if left > 0 && most.is_some_and(|most| read >= most) {
        return Ok(Attempt::TooFew);
    }
    if left > 0 && !changed.is_empty() {
        // Locked, so that they cannot change before every attempt.
        for row in changed.into_iter().take(left as usize) {
            Box::pin(lock_rows(context, command, row)).await?;
        }
        return Ok(Attempt::Changed);
    }
    Ok(Attempt::Done(Done {
        affected: 0,
        returning: behind(shown, plan.offset),
        memory: Some(memory),
    }))
}

/// Locks rows of a batch in order until `left` is 0, and returns which rows are locked. Returns `None` if a row has changed
/// since it was read. `SKIP LOCKED` skips such a row instead, and adds a request for its newest version to `changed`.
async fn hold(
    context: &StatementContext,
    command: &Command,
    plan: &LockPlan,
    batch: &RecordBatch,
    left: &mut u64,
    changed: &mut Vec<LockRows>,
) -> Result<Option<Vec<bool>>> {
    let mut held = vec![false; batch.num_rows()];

    let mut from = 0;
    while from < batch.num_rows() && *left > 0 {
        let count = (batch.num_rows() - from).min((*left).min(ROWS_PER_REQUEST as u64) as usize);
        held[from..from + count].fill(true);
        let groups = plan.targets.iter().flat_map(|target| {
            target
                .by_collection(batch, from..from + count)
                .into_iter()
                .map(move |group| (target, group))
        });
        for (target, (collection, positions)) in groups {
            let skips_changed = target.waiting == LockWaiting::Skip && target.lock >= Lock::Share;
            let rows = target.rows(batch, &positions)?;
            let request = |rows| LockRows {
                collection,
                rows,
                lock: target.lock,
                waiting: target.waiting,
            };
            let outcomes = lock_rows(context, command, request(rows)).await?;
            for (at, outcome) in positions.into_iter().zip(outcomes) {
                match outcome {
                    Locked::Held | Locked::Rewritten => {}
                    Locked::Skipped => held[at] = false,
                    Locked::Changed if skips_changed => {
                        let mut newest = target.rows(batch, &[at])?;
                        newest[0].read = None;
                        changed.push(request(newest));
                        held[at] = false;
                    }
                    Locked::Changed => return Ok(None),
                }
            }
        }
        let some = held[from..from + count].iter().filter(|held| **held);
        *left -= some.count() as u64;
        from += count;
    }
    Ok(Some(held))
}

/// Without the first rows.
fn behind(batches: Vec<RecordBatch>, mut offset: u64) -> Vec<RecordBatch> {
    let mut kept = Vec::new();
    for batch in batches {
        let skipped = offset.min(batch.num_rows() as u64) as usize;
        offset -= skipped as u64;
        if skipped < batch.num_rows() {
            kept.push(batch.slice(skipped, batch.num_rows() - skipped));
        }
    }
    kept
}
