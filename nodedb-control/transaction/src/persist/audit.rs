//! Seals and verifies the rows of the audit log. [`crate::catalog::audit`] describes the log.
//!
//! One write on shard 0 replaces unsealed rows by sealed ones. A row that belongs to another shard takes three steps,
//! which a later start can repeat:
//!
//! 1. That write stores it with its number negated. It is *in transit*, and statements do not see it.
//! 2. It is put on its shard.
//! 3. It is deleted from shard 0.

use std::collections::HashMap;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use futures::future::LocalBoxFuture;
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{
    Direction, KeyList, Order, Output, OutputColumn, RowWrite, SetExpr, SetQuery, Source,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_bridge::runtime;
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Failure, Result, ShardId, SqlState, Value, key};

use super::store;
use crate::catalog::audit::{COLUMNS, Last, Layout, NUMBER, missing};
use crate::catalog::system::{self, AUDIT, COUNTERS};
use crate::node::Worker;
use crate::shutdown;
use nodedb_dispatch::collect::unexpected;

/// Rows that are sealed at a time: they fit one frame of the log.
const ROWS_AT_A_TIME: usize = 64;

/// Rows that are deleted at a time from a full log.
const REMOVED_AT_A_TIME: u64 = 1024;

/// Unsealed rows have numbers below this, and rows in transit those from here to 0.
const IN_TRANSIT_MIN: i64 = i64::MIN / 2;

/// Rows that are checked at a time.
const CHECKED_AT_A_TIME: i64 = 4096;

/// Time between a commit and the sealing of its rows, nanoseconds. Commits in between are sealed together.
const SEAL_AFTER_NS: u64 = 100_000_000;

/// Pause before another try while the disk is full, nanoseconds.
const SEAL_AGAIN_NS: u64 = 1_000_000_000;

/// All rows, in the order of their numbers.
const ALL: (Direction, Option<u64>) = (Direction::Ascending, None);

/// The key in `sys.counters` of the number before which `REMOVE AUDIT ROWS` has removed the rows.
const REMOVED_BEFORE: &str = "audit rows removed before";

/// Rows with these numbers.
fn numbers(low: Bound<i64>, high: Bound<i64>) -> Source {
    Source::Keys(ordered::Op::Range {
        low: low.map(Value::Int8),
        high: high.map(Value::Int8),
    })
}

fn layout(worker: &Worker) -> Layout {
    worker.node.audit.layout(worker.node.config.shards)
}

/// Gives `take` the first `width` columns of rows, and their commit timestamps. The rows are those of one shard, or
/// else of all. The order and the limit apply to each core.
async fn read(
    worker: &Worker,
    (shard, condition): (Option<ShardId>, Source),
    (direction, limit): (Direction, Option<u64>),
    width: usize,
    mut take: impl FnMut(Vec<Value>, i64) -> Result<()>,
) -> Result<()> {
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    let columns = (0..width).map(OutputColumn::Column);
    let query = Arc::new(SetQuery {
        collection: AUDIT,
        shard,
        set: SetExpr::Source(0),
        sources: vec![condition],
        order: Order::Key(direction),
        limit,
        output: Output::Rows(columns.chain([OutputColumn::Version]).collect()),
        explain: false,
        hints: Default::default(),
    });
    let (dispatcher, op) = (&worker.dispatcher, || Op::Query(query.clone()));
    let readers = match shard {
        Some(shard) => vec![dispatcher.send_to(shard, &statement, op()).await],
        None => dispatcher.broadcast(&statement, |_| op()).await,
    };
    let mut take_frame = |frame: Frame| {
        let Frame::Batch(batch) = &frame else {
            return Err(unexpected(&frame));
        };
        let column = |at| RecordBatch::column(batch, at);
        let versions = column(width).as_primitive::<Int64Type>();
        for at in 0..batch.num_rows() {
            let columns = COLUMNS[..width].iter().enumerate();
            let values = columns.map(|(n, (_, data_type, _))| value_at(column(n), at, data_type));
            take(values.collect::<Result<_>>()?, versions.value(at))?;
        }
        Ok(())
    };
    for reader in readers {
        dispatcher.drain(reader, &mut take_frame).await?;
    }
    Ok(())
}

/// Whole rows with their numbers, in ascending order.
async fn read_sorted(
    worker: &Worker,
    which: (Option<ShardId>, Source),
    order: (Direction, Option<u64>),
) -> Result<Vec<(i64, Vec<Value>)>> {
    let mut rows = Vec::new();
    read(worker, which, order, COLUMNS.len(), |row, _| {
        rows.push((system::integer(&row[NUMBER])?, row));
        Ok(())
    })
    .await?;
    rows.sort_by_key(|(number, _)| *number);
    Ok(rows)
}

/// The newest sealed row, with its number.
async fn newest(worker: &Worker) -> Result<Option<(i64, Vec<Value>)>> {
    let sealed = (None, numbers(Bound::Excluded(0), Bound::Unbounded));
    let last = (Direction::Descending, Some(1));
    Ok(read_sorted(worker, sealed, last).await?.pop())
}

async fn read_last(worker: &Worker) -> Result<Last> {
    match newest(worker).await? {
        Some((_, row)) => Last::of(&row).ok_or_else(|| system::corrupt("sys.audit")),
        None => Ok(Last::NONE),
    }
}

/// Seals all committed rows of the audit log: numbers them and adds them to the hash chain that makes tampering
/// detectable. The work continues even if the returned future is dropped.
pub fn seal(worker: &Rc<Worker>) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        let own = worker.clone();
        let task = async move { seal_all(&own).await };
        let sealed = runtime::spawn(&*worker.runtime, task).await;
        sealed.unwrap_or_else(|| Err(shutdown::terminated()))
    })
}

async fn seal_all(worker: &Worker) -> Result<()> {
    let mut last = worker.node.audit.last.lock().await;
    let (mut found, mut has_in_transit) = (Vec::new(), false);
    let hidden = numbers(Bound::Unbounded, Bound::Excluded(0));
    let hidden = (Some(ShardId::CATALOG), hidden);
    read(worker, hidden, ALL, 1, |mut row, version| {
        match system::integer(&row[NUMBER])? {
            IN_TRANSIT_MIN.. => has_in_transit = true,
            _ => found.push((version, row.remove(NUMBER))),
        }
        Ok(())
    })
    .await?;
    if has_in_transit {
        deliver(worker).await?;
    }
    if found.is_empty() {
        return Ok(());
    }
    // Those of one commit stay in the order in which they were written.
    found.sort_by_key(|(version, _)| *version);
    // It stays empty after a failed write, whose outcome is not known here.
    let mut next = match last.take() {
        Some(last) => last,
        None => {
            let last = read_last(worker).await?;
            remove_oldest(worker, last.number).await?;
            last
        }
    };
    for part in found.chunks(ROWS_AT_A_TIME) {
        seal_part(worker, part, &mut next).await?;
    }
    *last = Some(next);
    Ok(())
}

/// Seals the rows with these keys as the successors of `last`.
async fn seal_part(worker: &Worker, part: &[(i64, Value)], last: &mut Last) -> Result<()> {
    let (layout, before) = (layout(worker), last.number);
    let now_us = worker.node.clock.time().unix_us();
    let mut unsealed = content(worker, part).await?;
    let (mut writes, mut rows) = (Vec::new(), Vec::new());
    for (_, number) in part {
        let row = unsealed.remove(&key::of(number)?);
        let row = row.ok_or_else(|| system::corrupt("sys.audit"))?;
        writes.push(store::row_delete(number)?);
        let removal = layout.removal_at(last.number + 1, now_us);
        for mut row in removal.into_iter().chain([row]) {
            last.seal(&mut row);
            rows.push((last.number, row));
        }
    }
    // Rows become visible in their order, so none overtakes a row in transit.
    let mut is_in_transit = false;
    for (number, mut row) in rows {
        is_in_transit |= layout.shard_of(number) != ShardId::CATALOG;
        if is_in_transit {
            row[NUMBER] = Value::Int8(-number);
        }
        writes.push(store::row_write(AUDIT, &row)?);
    }
    store::write(worker, AUDIT, writes).await?;
    if is_in_transit {
        deliver(worker).await?;
    }
    let (rows_max, first_kept) = (layout.rows_max(), layout.first_kept(last.number));
    if first_kept > layout.first_kept(before) {
        tracing::warn!(
            first_kept,
            "the audit log is full, and removes its oldest rows"
        );
        remove_oldest(worker, last.number).await?;
    } else if (before + 1..=last.number).any(|number| layout.warns_at(number)) {
        tracing::warn!(
            rows = last.number,
            rows_max,
            "the audit log is nearly full; export its oldest rows before it removes them"
        );
    }
    Ok(())
}

/// Moves the rows that are in transit to their shards.
async fn deliver(worker: &Worker) -> Result<()> {
    let in_transit = numbers(Bound::Included(IN_TRANSIT_MIN), Bound::Excluded(0));
    let rows = read_sorted(worker, (Some(ShardId::CATALOG), in_transit), ALL).await?;
    let (layout, mut deletions) = (layout(worker), Vec::new());
    let mut parts: Vec<(ShardId, Vec<_>)> = Vec::new();
    for (negated, mut row) in rows.into_iter().rev() {
        deletions.push(store::row_delete(&row[NUMBER])?);
        row[NUMBER] = Value::Int8(-negated);
        let (shard, put) = (layout.shard_of(-negated), store::row_put(AUDIT, &row)?);
        match parts.last_mut().filter(|(of, _)| *of == shard) {
            Some((_, puts)) => puts.push(put),
            None => parts.push((shard, vec![put])),
        }
    }
    for (shard, puts) in parts {
        store::write_to(worker, shard, AUDIT, puts).await?;
    }
    store::write(worker, AUDIT, deletions).await
}

/// Returns the number of the oldest row that no statement has removed.
async fn removed_before(worker: &Worker) -> Result<i64> {
    let row = store::get(worker, COUNTERS, &Value::Text(REMOVED_BEFORE.to_owned())).await?;
    row.map_or(Ok(1), |row| system::integer(&row[1]))
}

/// Prepares the removal of the rows before `first`. Returns their description for the log, and the write to
/// `sys.counters` that must commit with it. Returns `None` if they are removed already.
///
/// Fails with 22023 if no row would be left, and with XX001 if the removal would hide a break of the chain.
pub fn plan_removal(
    worker: &Rc<Worker>,
    first: i64,
) -> LocalBoxFuture<'_, Result<Option<(String, RowWrite)>>> {
    Box::pin(async move {
        seal(worker).await?;
        let (last, problem) = check(worker).await?;
        if first > last.number.max(1) {
            return Err(match problem {
                Some(problem) => Failure::new(
                    SqlState::DataCorrupted,
                    format!("the audit log is damaged: {problem}"),
                ),
                None => Failure::new(
                    SqlState::InvalidParameterValue,
                    format!("the audit log has no row {first}"),
                )
                .with_hint("Give the number of the oldest row to keep."),
            });
        }
        let oldest = layout(worker)
            .first_kept(last.number)
            .max(removed_before(worker).await?);
        if first <= oldest {
            return Ok(None);
        }
        let before = (
            None,
            numbers(Bound::Included(first - 1), Bound::Excluded(first)),
        );
        let end = read_sorted(worker, before, ALL)
            .await?
            .pop()
            .and_then(|(_, row)| Last::of(&row));
        let write = store::row_put(
            COUNTERS,
            &[Value::Text(REMOVED_BEFORE.to_owned()), Value::Int8(first)],
        )?;
        Ok(end.map(|end| (end.describe_removal(oldest), write)))
    })
}

/// Deletes the rows whose removal is committed. After a crash, the first sealing does that.
pub fn finish_removal(worker: &Rc<Worker>) -> LocalBoxFuture<'_, Result<()>> {
    Box::pin(async move {
        seal(worker).await?;
        remove_oldest(worker, 0).await
    })
}

/// Deletes the rows that a log no longer keeps whose newest row is `last`.
async fn remove_oldest(worker: &Worker, last: i64) -> Result<()> {
    let first_kept = layout(worker)
        .first_kept(last)
        .max(removed_before(worker).await?);
    if first_kept == 1 {
        return Ok(());
    }
    for shard in (0..worker.node.config.shards).map(ShardId) {
        loop {
            let old = numbers(Bound::Excluded(0), Bound::Excluded(first_kept));
            let some = (Direction::Ascending, Some(REMOVED_AT_A_TIME));
            let mut deletions = Vec::new();
            read(worker, (Some(shard), old), some, 1, |row, _| {
                deletions.push(store::row_delete(&row[NUMBER])?);
                Ok(())
            })
            .await?;
            if deletions.is_empty() {
                break;
            }
            store::write_to(worker, shard, AUDIT, deletions).await?;
        }
    }
    Ok(())
}

/// Rows by the bytes of their keys.
async fn content(
    worker: &Worker,
    numbers: &[(i64, Value)],
) -> Result<HashMap<Vec<u8>, Vec<Value>>> {
    let keys = numbers.iter();
    let keys = keys.map(|(_, number)| Ok((ShardId::CATALOG, key::of(number)?.into())));
    let keys = KeyList::of_bytes(keys.collect::<Result<Vec<_>>>()?, worker.node.config.shards);
    let mut rows = HashMap::new();
    let keys = (Some(ShardId::CATALOG), Source::KeyList(Arc::new(keys)));
    read(worker, keys, ALL, COLUMNS.len(), |row, _| {
        rows.insert(key::of(&row[NUMBER])?, row);
        Ok(())
    })
    .await?;
    Ok(rows)
}

/// Schedules a background task that seals the new rows of the audit log: it adds them to the hash chain that makes
/// tampering detectable. Does nothing if the task is already scheduled.
pub fn seal_soon(worker: &Rc<Worker>) {
    if worker.node.audit.is_due.swap(true, Ordering::SeqCst) {
        return;
    }
    let worker = worker.clone();
    let runtime = worker.runtime.clone();
    runtime.spawn(Box::pin(async move {
        let mut pause_ns = SEAL_AFTER_NS;
        loop {
            let at = worker.runtime.now_ns() + pause_ns;
            worker.runtime.sleep_until(at).await;
            // A later commit needs another task.
            worker.node.audit.is_due.store(false, Ordering::SeqCst);
            let Err(failure) = seal_all(&worker).await else {
                return;
            };
            if failure.code() != SqlState::DiskFull {
                tracing::warn!("rows of the audit log are not sealed yet: {failure}");
                return;
            }
            if worker.node.audit.is_due.swap(true, Ordering::SeqCst) {
                return;
            }
            pause_ns = SEAL_AGAIN_NS;
        }
    }));
}

/// Seals the remaining audit log rows (adds them to the hash chain) at shutdown, after all sessions have ended.
pub fn close(worker: &Worker) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        if let Err(failure) = seal_all(worker).await {
            // The next start does it.
            tracing::warn!("rows of the audit log are not sealed yet: {failure}");
        }
    })
}

/// Verifies the audit log by recomputing all hashes. Returns the last valid row. If an invalid row follows it, a
/// description of the problem is returned too.
pub fn check(worker: &Worker) -> LocalBoxFuture<'_, Result<(Last, Option<String>)>> {
    Box::pin(async move {
        let newest_number =
            async || Result::Ok(newest(worker).await?.map_or(0, |(number, _)| number));
        let (layout, mut last) = (layout(worker), Last::NONE);
        let mut end = newest_number().await?;
        // The oldest row after `REMOVE AUDIT ROWS`, until the record of that removal is found.
        let (removed_before, mut unconfirmed) = (removed_before(worker).await?, None::<Vec<Value>>);
        // Cores hold the numbers of the rows that they put in order.
        while last.number < end {
            let first = layout
                .first_kept(end)
                .max(removed_before)
                .max(last.number + 1);
            let part = numbers(
                Bound::Included(first),
                Bound::Excluded(first + CHECKED_AT_A_TIME),
            );
            let rows = read_sorted(worker, (None, part), ALL).await?;
            let now = newest_number().await?;
            if layout.first_kept(now) > first {
                // A full log may have removed some of them meanwhile.
                end = now;
                continue;
            }
            let mut rows = rows.iter().map(|(_, row)| row).peekable();
            if rows.peek().is_none() {
                return Ok((last, Some(missing(first))));
            }
            if first > last.number + 1 {
                // The predecessor of the oldest row was removed, so the chain starts at that row's hash.
                let row = rows.next();
                unconfirmed = row.filter(|_| first == removed_before).cloned();
                match row.and_then(|row| Last::of(row)) {
                    Some(oldest) if oldest.number == first => last = oldest,
                    _ => return Ok((last, Some(missing(first)))),
                }
            }
            for row in rows {
                if let Some(problem) = last.follow(row) {
                    return Ok((last, Some(problem)));
                }
                if let Some(mut removed) =
                    Last::removed_by(row).filter(|own| own.number + 1 == removed_before)
                    && let Some(problem) = unconfirmed
                        .take()
                        .and_then(|oldest| removed.follow(&oldest))
                {
                    return Ok((removed, Some(problem)));
                }
            }
        }
        Ok(match unconfirmed {
            Some(_) => (Last::NONE, Some(missing(removed_before - 1))),
            None => (last, None),
        })
    })
}
