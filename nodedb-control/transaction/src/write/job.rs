//! Takes a job from a queue in one request after its read.
//!
//! The usual statement of a queue writes the row that its subquery has locked with `LIMIT 1 … SKIP LOCKED`. Unless workers
//! compete, that is the first row that the subquery reads. So the write is planned for this row, and a [`one_shot`]
//! transaction locks it, writes it and commits. If the row is held or has changed, the statement goes on as any other.

use arrow::array::RecordBatch;
use nodedb_bridge::plan::{LockWaiting, RowAction, WriteBatch};
use nodedb_bridge::request::Op;
use nodedb_planner::plan::{LockPlan, Plan, Returning, WritePlan, WriteSource};
use nodedb_types::Result;

use super::{Done, pipeline, row_locks};
use crate::transaction::counting::CountedWrite;
use crate::transaction::two_phase::one_shot::{self, OneShot};
use crate::transaction::{Command, StatementContext};

/// Whether a statement whose only part has this plan should try [`take`]. Its write may then be planned twice, so it must
/// call no sequence and no routine.
pub(super) fn is_promising(context: &StatementContext, command: &Command, plan: &LockPlan) -> bool {
    let lazy = plan.lazy.take();
    let is_lazy = lazy.is_some();
    plan.lazy.set(lazy);
    let ([target], Some((_, ahead))) = (&plan.targets[..], &plan.read_ahead) else {
        return false;
    };
    !is_lazy
        && ahead.locks_with_write()
        && (plan.limit, plan.offset) == (Some(1), 0)
        && target.waiting == LockWaiting::Skip
        && context.sequences.is_none()
        && context.routines.is_none()
        && one_shot::is_possible(context, command)
}

/// Locks `row`, runs the statement `main` that was planned for it, and commits. Returns `None` if that had no effect, because
/// the row is not free or the statement does more than write it.
pub(super) async fn take(
    context: &StatementContext,
    plan: &LockPlan,
    row: &RecordBatch,
    main: Plan,
) -> Result<Option<Done>> {
    let target = &plan.targets[0];
    let lock = row_locks::request(target, target.collection.id, target.rows(row, &[0])?);
    let shard = lock.rows[0].shard;
    let write = match main {
        Plan::Write(write)
            if write.collection.id == lock.collection
                && only_changes(&write, &lock.rows[0].key) =>
        {
            *write
        }
        _ => {
            plan.read_ahead
                .iter()
                .for_each(|(_, own)| own.note_own_lock());
            return Ok(None);
        }
    };
    let counted = CountedWrite::of(&write);
    let (WriteSource::Keyed(rows), Some(core)) = (
        write.source,
        context.worker.dispatcher.single_core(&[shard]),
    ) else {
        return Ok(None);
    };
    let batch = WriteBatch {
        collection: lock.collection,
        rows,
        returning: write.returning.as_ref().map(|own| own.output.clone()),
    };
    let mut whole = OneShot::new(context, [shard]);
    whole
        .steps
        .insert(core, vec![Op::Lock(lock), Op::Write(batch)]);
    let Some(written) = whole.commit(context).await? else {
        return Ok(None);
    };
    context.count_write(counted, written.rows);
    let mut done = Done {
        affected: written.rows,
        ..Done::default()
    };
    if let Some(returning) = &write.returning {
        for batch in &written.returning {
            done.returning.push(returning.projection.apply(batch)?);
        }
    }
    Ok(Some(done))
}

/// Whether a write only updates or deletes the row with this key, and cannot fail afterwards.
fn only_changes(write: &WritePlan, key: &[u8]) -> bool {
    let WriteSource::Keyed(rows) = &write.source else {
        return false;
    };
    let is_plain = |own: &Returning| own.projection.is_plain() && !own.projection.repeats_columns();
    matches!(&rows[..], [row] if *row.key == *key && matches!(row.action, RowAction::Rewrite(_)))
        && !pipeline::is_needed(write)
        && write.returning.as_deref().is_none_or(is_plain)
}
