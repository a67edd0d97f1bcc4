//! Draws the ids of new catalog objects from the counters in `sys.counters`. `node::ids` has the rules.

use std::collections::BTreeSet;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::runtime;
use nodedb_types::{Failure, Result, SqlState, Value};

use super::{file_sets, store};
use crate::catalog::system::{self, COUNTERS};
use crate::node::Worker;
use crate::node::ids::{Counter, Drawn};
use crate::shutdown;

/// Allocates `count` consecutive ids. The counter is made durable first, so a crash cannot give an id to two objects. Keep
/// the result until the objects are in a published catalog, or are given up.
pub fn draw(
    worker: &Rc<Worker>,
    counter: Counter,
    count: u32,
) -> LocalBoxFuture<'_, Result<Drawn>> {
    Box::pin(async move {
        let own = worker.clone();
        // In its own task: the caller may be dropped, and the lock must last until the core has written the counter.
        let task = async move { advance(&own, counter, count.max(1)).await };
        let drawn = runtime::spawn(&*worker.runtime, task).await;
        drawn.unwrap_or_else(|| Err(shutdown::terminated()))
    })
}

/// Returns the slots that are in use.
async fn used_slots(worker: &Worker, counter: Counter) -> Result<BTreeSet<u32>> {
    let node = &worker.node;
    // In this order, because an object is published before its reservation ends.
    let mut ids = node.ids.reserved(counter);
    for catalog in node.catalogs.snapshots() {
        counter.add_used(&catalog, &mut ids);
    }
    if counter == Counter::Collection {
        // File sets outlive their table and their tablespace.
        for entry in file_sets::read_all(worker).await? {
            ids.extend([entry.table.0, entry.tablespace.0]);
        }
    }
    Ok(ids.iter().map(|id| id % counter.ring().slots).collect())
}

async fn advance(worker: &Worker, counter: Counter, count: u32) -> Result<Drawn> {
    let (node, ring) = (&worker.node, counter.ring());
    let (key, end) = (Value::Text(ring.name.to_owned()), u64::from(ring.end));
    let mut free_until = node.ids.free_until.lock().await;
    let mut next = match store::get(worker, COUNTERS, &key).await?.as_deref() {
        Some([_, last]) => system::integer(last)?.cast_unsigned() + 1,
        _ => ring.first.into(),
    };
    let known = free_until.get(&counter).copied();
    if known.is_none() && node.ids.is_hurried() {
        next = (next + 2).next_multiple_of(end) - 2;
    }
    // No slot is in use ahead of the first lap.
    let mut until = known.unwrap_or(ring.slots.into());
    if next + u64::from(count) > until {
        let run = ring
            .free_run(next, count, &used_slots(worker, counter).await?)
            .ok_or_else(|| {
                Failure::new(
                    SqlState::ProgramLimitExceeded,
                    format!("no {} id is left", ring.name),
                )
                .with_hint("Drop objects that are not needed.")
            })?;
        (next, until) = (run.start, run.end);
    }
    let last = Value::Int8((next + u64::from(count) - 1).cast_signed());
    store::put(worker, COUNTERS, vec![key, last]).await?;
    free_until.insert(counter, until);
    Ok(node.ids.reserve(counter, (next % end) as u32, count))
}
