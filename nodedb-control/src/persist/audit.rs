//! Seals and verifies the rows of the audit log. [`crate::catalog::audit`] describes the log.

use std::collections::HashMap;
use std::ops::Bound;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use nodedb_bridge::op::ordered;
use nodedb_bridge::plan::{
    Direction, KeyList, Order, Output, OutputColumn, SetExpr, SetQuery, Source,
};
use nodedb_bridge::reply::Frame;
use nodedb_bridge::request::Op;
use nodedb_types::arrow_map::value_at;
use nodedb_types::audit::BEGINNING;
use nodedb_types::{Result, ShardId, SqlState, Value, key};

use super::store;
use crate::catalog::audit::{COLUMNS, HASH, Last, NUMBER, missing};
use crate::catalog::system::{self, AUDIT};
use crate::dispatch::collect::{broken_off, unexpected};
use crate::node::Worker;
use crate::{runtime, shutdown};

/// Rows that are sealed at a time: they fit one frame of the log.
const ROWS_AT_A_TIME: usize = 64;

/// Rows that are checked at a time.
const CHECKED_AT_A_TIME: i64 = 4096;

/// Time between a commit and the sealing of its rows, nanoseconds. Commits in between are sealed together.
const SEAL_AFTER_NS: u64 = 100_000_000;

/// Pause before another try while the disk is full, nanoseconds.
const SEAL_AGAIN_NS: u64 = 1_000_000_000;

/// Rows with these numbers.
fn numbers(low: Bound<i64>, high: Bound<i64>) -> Source {
    Source::Keys(ordered::Op::Range {
        low: low.map(Value::Int8),
        high: high.map(Value::Int8),
    })
}

fn unsealed() -> Source {
    numbers(Bound::Unbounded, Bound::Excluded(0))
}

/// Gives `take` the first `width` columns of rows, in the order of their numbers, and their commit timestamps,
/// until it returns false.
async fn read(
    worker: &Worker,
    condition: Option<Source>,
    (direction, limit): (Direction, Option<u64>),
    width: usize,
    mut take: impl FnMut(Vec<Value>, i64) -> Result<bool>,
) -> Result<()> {
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    let set = condition.as_ref();
    let columns = (0..width).map(OutputColumn::Column);
    let query = SetQuery {
        collection: AUDIT,
        shard: Some(ShardId::CATALOG),
        set: set.map_or(SetExpr::All, |_| SetExpr::Source(0)),
        sources: condition.into_iter().collect(),
        order: Order::Key(direction),
        limit,
        output: Output::Rows(columns.chain([OutputColumn::Version]).collect()),
        explain: false,
        hints: Default::default(),
    };
    let op = Op::Query(Arc::new(query));
    let mut reader = worker
        .dispatcher
        .send_to(ShardId::CATALOG, &statement, op)
        .await;
    loop {
        let batch = match reader.next().await {
            Some(Frame::Batch(batch)) => batch,
            Some(Frame::End(_)) => return Ok(()),
            Some(Frame::Failed(failure)) => return Err(failure),
            Some(other) => return Err(unexpected(&other)),
            None => return Err(broken_off()),
        };
        let column = |at| RecordBatch::column(&batch, at);
        let versions = column(width).as_primitive::<Int64Type>();
        for at in 0..batch.num_rows() {
            let columns = COLUMNS[..width].iter().enumerate();
            let values = columns.map(|(n, (_, data_type, _))| value_at(column(n), at, data_type));
            if !take(values.collect::<Result<_>>()?, versions.value(at))? {
                return Ok(());
            }
        }
    }
}

async fn read_last(worker: &Worker) -> Result<Last> {
    let mut last = Last::NONE;
    let newest = (Direction::Descending, Some(1));
    read(worker, None, newest, COLUMNS.len(), |row, _| {
        match (&row[NUMBER], &row[HASH]) {
            // There are unsealed rows only.
            (Value::Int8(..0), _) => {}
            (Value::Int8(number), Value::Bytea(hash)) if hash.len() == BEGINNING.len() => {
                last.number = *number;
                last.hash.copy_from_slice(hash);
            }
            _ => return Err(system::corrupt("sys.audit")),
        }
        Ok(true)
    })
    .await?;
    Ok(last)
}

/// Seals the rows of all commits so far. A caller that goes away does not stop it.
pub async fn seal(worker: &Rc<Worker>) -> Result<()> {
    let own = worker.clone();
    let task = async move { seal_all(&own).await };
    let sealed = runtime::spawn(&*worker.runtime, task).await;
    sealed.unwrap_or_else(|| Err(shutdown::terminated()))
}

async fn seal_all(worker: &Worker) -> Result<()> {
    let mut last = worker.node.audit.last.lock().await;
    let mut found = Vec::new();
    let all = (Direction::Ascending, None);
    read(worker, Some(unsealed()), all, 1, |mut row, version| {
        found.push((version, row.remove(NUMBER)));
        Ok(true)
    })
    .await?;
    if found.is_empty() {
        return Ok(());
    }
    // Those of one commit stay in the order in which they were written.
    found.sort_by_key(|(version, _)| *version);
    let mut next = match *last {
        Some(last) => last,
        None => read_last(worker).await?,
    };
    // What becomes of a write that fails is not known here.
    *last = None;
    for part in found.chunks(ROWS_AT_A_TIME) {
        let mut rows = content(worker, part).await?;
        let mut writes = Vec::new();
        for (_, number) in part {
            let row = rows.remove(&key::of(number)?);
            let mut row = row.ok_or_else(|| system::corrupt("sys.audit"))?;
            next.seal(&mut row);
            writes.push(store::row_delete(number)?);
            writes.push(store::row_write(AUDIT, &row)?);
        }
        store::write(worker, AUDIT, writes).await?;
    }
    *last = Some(next);
    Ok(())
}

/// Rows by the bytes of their keys.
async fn content(
    worker: &Worker,
    numbers: &[(i64, Value)],
) -> Result<HashMap<Vec<u8>, Vec<Value>>> {
    let keys = numbers.iter();
    let keys = keys.map(|(_, number)| Ok((ShardId::CATALOG, key::of(number)?.into())));
    let keys = KeyList::of_bytes(keys.collect::<Result<Vec<_>>>()?, worker.node.facts.shards);
    let mut rows = HashMap::new();
    let (keys, all) = (
        Source::KeyList(Arc::new(keys)),
        (Direction::Ascending, None),
    );
    read(worker, Some(keys), all, COLUMNS.len(), |row, _| {
        rows.insert(key::of(&row[NUMBER])?, row);
        Ok(true)
    })
    .await?;
    Ok(rows)
}

/// Seals in the background, soon. Calls in the meantime are for the same task.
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

/// Seals the remaining audit rows at shutdown, after all sessions have ended.
pub async fn close(worker: &Worker) {
    if let Err(failure) = seal_all(worker).await {
        // The next start does it.
        tracing::warn!("rows of the audit log are not sealed yet: {failure}");
    }
}

/// Computes all hashes again. Gives the last row that is right, and what is wrong with the one behind it.
pub async fn check(worker: &Worker) -> Result<(Last, Option<String>)> {
    let (mut last, mut end) = (Last::NONE, 0);
    let newest = (Direction::Descending, Some(1));
    read(worker, None, newest, 1, |row, _| {
        end = system::integer(&row[NUMBER])?;
        Ok(true)
    })
    .await?;
    // Cores hold the numbers of the rows that they put in order.
    while last.number < end {
        let (before, mut problem) = (last.number, None);
        let part = numbers(
            Bound::Excluded(before),
            Bound::Included(before + CHECKED_AT_A_TIME),
        );
        let all = (Direction::Ascending, None);
        read(worker, Some(part), all, COLUMNS.len(), |row, _| {
            problem = last.follow(&row);
            Ok(problem.is_none())
        })
        .await?;
        if last.number == before && problem.is_none() {
            problem = Some(missing(before + 1));
        }
        if problem.is_some() {
            return Ok((last, problem));
        }
    }
    Ok((last, None))
}
