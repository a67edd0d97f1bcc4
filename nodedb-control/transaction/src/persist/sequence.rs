//! Reads sequences at startup and writes their reservations. [`crate::catalog::sequence`] describes the protocol.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::runtime;
use nodedb_types::sequence::Position;
use nodedb_types::{CollectionId, DatabaseId, Result, Value};

use super::scope::Scope;
use super::{boot, store};
use crate::catalog::sequence::{Row, Values, read_sequence};
use crate::catalog::snapshot::NodeSequence;
use crate::catalog::{database, system};
use crate::node::Worker;
use crate::node::space::charge_bookkeeping;
use crate::shutdown;

/// Reads every sequence in `scope` with its stored position. It deletes orphaned rows that an interrupted schema change has
/// left.
pub(super) async fn read(
    worker: &Worker,
    scope: &Scope,
    exists: impl Fn(CollectionId) -> bool,
) -> Result<Vec<(DatabaseId, NodeSequence)>> {
    let mut definitions = Vec::new();
    for row in scope.scan(worker, system::SEQUENCES).await? {
        let sequence = read_sequence(&row)?;
        let has_owner = sequence.owner.is_none_or(|owner| exists(owner.collection));
        if has_owner && !sequence.name.is_temporary() {
            definitions.push((database::of_row(&row)?, sequence))
        } else {
            boot::forget(worker, system::SEQUENCES, &row[0]).await?
        }
    }
    let positions = positions(worker).await?;
    for key in positions.keys() {
        if matches!(scope, Scope::All) && !definitions.iter().any(|(_, s)| s.values == *key) {
            let id = Value::Int8(i64::from(*key));
            boot::forget(worker, system::SEQUENCE_VALUES, &id).await?;
        }
    }
    let with_values = definitions.into_iter().map(|(of, definition)| {
        let values = Values::new(&definition, positions.get(&definition.values).copied());
        let definition = Arc::new(definition);
        (of, NodeSequence { definition, values })
    });
    Ok(with_values.collect())
}

/// The stored reservations, by [`Values::id`].
async fn positions(worker: &Worker) -> Result<BTreeMap<u32, Position>> {
    let rows = store::scan(worker, system::SEQUENCE_VALUES).await?;
    let read = rows.iter().map(|row| {
        let [id, Value::Int8(last_value), Value::Bool(is_called)] = &row[..] else {
            return Err(system::corrupt("sys.sequence_values"));
        };
        let position = Position {
            last_value: *last_value,
            is_called: *is_called,
        };
        Ok((system::integer(id)? as u32, position))
    });
    read.collect()
}

/// Advances a follower's sequences to the positions that the leader has reserved. A reserved position is never behind a
/// value that was handed out.
pub(super) async fn follow(worker: &Worker) -> Result<()> {
    let positions = positions(worker).await?;
    let catalogs = worker.node.catalogs.snapshots();
    for NodeSequence { values, .. } in catalogs.iter().flat_map(|catalog| catalog.all_sequences()) {
        if let Some(position) = positions.get(&values.id) {
            values.set(*position);
        }
    }
    Ok(())
}

/// Whether the sequence values of all calls up to number `call` are durably reserved. If the reservation is running low,
/// this also renews it in the background.
pub(crate) fn is_covered(worker: &Rc<Worker>, sequence: &NodeSequence, call: u64) -> bool {
    let (is_covered, must_renew) = sequence.values.coverage(call);
    if must_renew {
        let (own, sequence) = (worker.clone(), sequence.clone());
        worker.runtime.spawn(Box::pin(async move {
            // After a failure, the statement that needs the reservation reports the error.
            let _ = reserve(&own, &sequence, None).await;
            sequence.values.end_renewal();
        }));
    }
    is_covered
}

/// Waits until the sequence values of all calls up to number `call` are durably reserved.
pub(crate) async fn cover(worker: &Rc<Worker>, sequence: NodeSequence, call: u64) -> Result<()> {
    let own = worker.clone();
    // In its own task: the caller may be dropped, and the core writes the row anyway.
    let task = async move { reserve(&own, &sequence, Some(call)).await };
    runtime::spawn(&*worker.runtime, task)
        .await
        .unwrap_or_else(|| Err(shutdown::terminated()))
}

/// Writes reservations until one covers `call`. Without a call, it writes one.
async fn reserve(worker: &Worker, sequence: &NodeSequence, call: Option<u64>) -> Result<()> {
    let NodeSequence { definition, values } = sequence;
    let mut row = values.row.lock().await;
    while *row != Row::Gone
        && let Some(next) = values.plan(definition, call, worker.runtime.now_ns())
    {
        // One reservation serves all callers, so the owner is charged.
        let owner = worker.catalog.load().claimant(definition.access.owner);
        charge_bookkeeping(&worker.node, owner, 0)?;
        *row = Row::Written;
        store::put(
            worker,
            system::SEQUENCE_VALUES,
            values.row_at(next.position),
        )
        .await?;
        values.written(&next);
        if call.is_none() {
            break;
        }
    }
    Ok(())
}

/// Deletes the reservation of a sequence that was dropped or restarted. After a failure, the next startup deletes it.
pub(super) async fn delete(worker: &Worker, values: &Values) {
    let was = std::mem::replace(&mut *values.row.lock().await, Row::Gone);
    let id = Value::Int8(i64::from(values.id));
    if was == Row::Written {
        let _ = store::delete(worker, system::SEQUENCE_VALUES, &id).await;
    }
}

/// Stores the current position of each sequence at shutdown, after all sessions have ended.
pub fn close(worker: &Worker) -> LocalBoxFuture<'_, ()> {
    Box::pin(async move {
        let catalogs = worker.node.catalogs.snapshots();
        let (mut held, mut rows) = (Vec::new(), Vec::new());
        for NodeSequence { values, .. } in
            catalogs.iter().flat_map(|catalog| catalog.all_sequences())
        {
            let row = values.row.lock().await;
            if *row != Row::Gone
                && let Some(position) = values.release()
            {
                rows.push(values.row_at(position));
                held.push(row);
            }
        }
        if let Err(failure) = store::put_all(worker, system::SEQUENCE_VALUES, &rows).await {
            // The next start goes on behind the reservations.
            tracing::warn!(
                "could not save the positions of sequences, so values will be skipped: {failure}"
            );
        }
    })
}
