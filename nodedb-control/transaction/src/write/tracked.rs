//! The write stage for statements whose changes later stages need.
//!
//! Control reads the existing rows, computes the new ones and stages them on their cores. So it knows each row's values
//! before and after the write, in the columns that the plan tracks.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use nodedb_bridge::plan::{
    CommandNumber, Get, Lock, LockRow, LockRows, LockWaiting, Locked, OnConflict, OutputColumn,
    RowAction, RowWrite,
};
use nodedb_planner::plan::trigger::{Input, Triggers};
use nodedb_planner::plan::upsert::{Conflict, QueriedUpdate};
use nodedb_planner::plan::{
    self, Arbiters, Change, CheckQueries, ROW_IDENTITY, Staged, Taken, WritePlan, WriteSource,
};
use nodedb_types::arrow_map::value_at;
use nodedb_types::{Collection, Failure, Index, Result, Value};

use super::optimistic::{self, Completed};
use super::pipeline::Form;
use super::trigger::row_by_row;
use super::{
    Done, Drained, Target, check_queries, check_size, done_of, drain, existing, write_bytes,
};
use crate::execute::read;
use crate::node::activity::now_us;
use crate::transaction::locks::row::lock_rows;
use crate::transaction::{self, Command, StatementContext};

/// The changes that one write has made to one table. They are the input of the later stages of the write pipeline.
pub(super) struct Written {
    pub collection: Arc<Collection>,
    pub command: plan::Command,
    pub affected: u64,
    /// The positions of the table columns whose old and new values are recorded in `changes`, because later stages of the
    /// write, such as constraint checks, need them.
    pub watched: Arc<[usize]>,
    /// For each changed row, its old and new values in the columns that `watched` lists. Empty if `watched` is empty.
    pub changes: Vec<Change>,
    /// The indexes in `changes` at which the second and later writes begin, if several writes to the table were merged into
    /// this one. Writes are merged so that their triggers fire together.
    pub merged_at: Vec<usize>,
    /// For a partitioned table with transition tables: the rows that its partitions have changed, in its own columns.
    pub of_partitions: Vec<Change>,
    /// Whether the table's unique indexes have already been updated for this write, so the pipeline can skip that stage.
    pub is_indexed: bool,
    /// Whether the rows that this write refers to by foreign keys are already locked, so the pipeline can skip that check.
    pub has_locked_referenced: bool,
    /// Set if this write deletes rows that an `UPDATE` moves to another partition: their new values in the columns that
    /// `watched` lists, by their old keys.
    pub moved_to: Option<HashMap<Box<[u8]>, Vec<Value>>>,
    /// The triggers to fire for this write, if any.
    pub triggers: Option<Arc<Triggers>>,
    /// The role as which this write's triggers run. It is set if the write comes from a nested statement, such as the
    /// cascade of a foreign key. `None` means the session's role.
    pub role: Option<nodedb_types::RoleId>,
    /// For an `UPDATE` or `DELETE` with `FOR PORTION OF`: the start and end of the time period that it changes.
    pub portion: Option<Box<[Value; 2]>>,
}

impl Written {
    /// Iterates over the writes that were merged into this one, and yields the row changes of each. The same row may be
    /// changed by more than one of them.
    pub fn steps(&self) -> impl Iterator<Item = &[Change]> {
        let starts = [0].into_iter().chain(self.merged_at.iter().copied());
        let ends = self.merged_at.iter().copied().chain([self.changes.len()]);
        starts
            .zip(ends)
            .map(|(start, end)| &self.changes[start..end])
    }
}

/// Returns [`Written::moved_to`] for the deletion of rows that leave their partition. Its input has their new values.
pub(super) fn moved_to(plan: &WritePlan) -> Result<HashMap<Box<[u8]>, Vec<Value>>> {
    let batches = match &plan.source {
        WriteSource::Ready { batches, .. } => batches,
        WriteSource::RowByRow(rows) if let Input::Ready(batches) = &rows.input => batches,
        _ => return Err(Failure::internal("moved rows without their new values")),
    };
    let mut all = HashMap::new();
    for batch in batches.iter().filter(|_| !plan.watched.is_empty()) {
        for row in 0..batch.num_rows() {
            let value = |at: &usize| {
                let column = batch.column(ROW_IDENTITY.len() + at);
                value_at(column, row, &plan.collection.columns[*at].data_type)
            };
            let values = plan.watched.iter().map(value).collect::<Result<Vec<_>>>()?;
            let key = batch.column(3).as_binary::<i32>().value(row);
            all.insert(Box::<[u8]>::from(key), values);
        }
    }
    Ok(all)
}

/// Whether two values are identical, not only equal. For example, 1.00 differs from 1.0, and 30 days differ from a month.
pub fn is_identical(old: &Value, new: &Value) -> bool {
    match old {
        Value::Null
        | Value::Int4(_)
        | Value::Int8(_)
        | Value::Text(_)
        | Value::Bytea(_)
        | Value::Jsonb(_) => old == new,
        Value::Vector(old) => {
            let bits = |element: &f32| element.to_bits();
            matches!(new, Value::Vector(new) if old.iter().map(bits).eq(new.iter().map(bits)))
        }
        _ => !new.is_null() && formatted(old) == formatted(new),
    }
}

/// Formats a non-NULL value in the text format.
pub(super) fn formatted(value: &Value) -> String {
    let mut text = String::new();
    nodedb_types::text::format(value, &mut text);
    text
}

/// Writes the rows of a plan. Returns the result, and the old and new values of the columns that the plan tracks.
/// `statement` identifies the statement in the sync outbox. Depending on `form`, later stages may be completed too.
pub(super) async fn write(
    context: &StatementContext,
    command: &Command,
    plan: WritePlan,
    statement: CommandNumber,
    form: Form,
) -> Result<(Done, Vec<Change>, Completed)> {
    let target = Target {
        collection: plan.collection,
        returning: plan.returning,
    };
    let (watched, checks) = (plan.watched, plan.check_queries.as_deref());
    let drained = match plan.source {
        WriteSource::Keyed(mut writes) => {
            let table = target.collection.id;
            writes.retain(|own| {
                !matches!(own.action, RowAction::Rewrite(_))
                    || !command.has_changed(table, &own.key)
            });
            Drained::Writes(writes)
        }
        WriteSource::RowByRow(rows) => {
            let triggers = plan.triggers.unwrap_or_default();
            let write = row_by_row::Write {
                target,
                kind: plan.command,
                triggers: &triggers,
                arbiters: plan.arbiters,
                checks,
                watched: &watched,
                statement,
            };
            let (done, changes) = Box::pin(write.run(context, command, *rows)).await?;
            return Ok((done, changes, Completed::Nothing));
        }
        WriteSource::Read { read, sink } => Box::pin(drain(context, *read, &sink)).await?,
        WriteSource::Ready { batches, sink } => {
            Box::pin(super::fold_all(
                context,
                futures::stream::iter(batches.into_iter().map(Ok)),
                &sink,
            ))
            .await?
        }
        WriteSource::Partitions(_) => return Err(Failure::internal("rows of a partitioned table")),
    };
    let (staged, done, changes) = match drained {
        Drained::Writes(writes) => {
            if let Some(checks) = checks {
                Box::pin(check_queries::proposed(context, checks, &writes)).await?;
            }
            let queries = Queries { context, checks };
            let staged =
                decided(context, &target, &watched, plan.arbiters, queries, writes).await?;
            lock_read(
                context,
                command,
                &target,
                staged.unchanged,
                Lock::NoKeyUpdate,
            )
            .await?;
            let done = done_of(context, staged.affected, staged.returning)?;
            (staged.rows, done, staged.changes)
        }
        Drained::Staged {
            rows,
            done,
            changes,
        } => (rows, done, changes),
    };
    if let Some(checks) = checks {
        Box::pin(check_queries::staged(
            context,
            checks,
            plan.command,
            &staged,
        ))
        .await?;
    }
    command.check_seen(&staged)?;
    command.record_moves(&target.collection, plan.command, &staged);
    let mut completed = Completed::Nothing;
    if matches!(form, Form::Optimistic | Form::Committing) && !changes.is_empty() {
        let (table, may_commit) = ((&*target.collection, &*watched), form == Form::Committing);
        completed =
            optimistic::attempt(context, command, table, &staged, &changes, may_commit).await?;
    }
    if completed == Completed::Nothing {
        super::staged::stage(context, command, &target, staged).await?;
    }
    Ok((done, changes, completed))
}

/// Locks rows that the statement has read, such as those that an upsert has left unchanged. If a row has changed since it
/// was read, fails with an error that makes the statement run again.
pub(super) async fn lock_read(
    context: &StatementContext,
    command: &Command,
    target: &Target,
    rows: Vec<LockRow>,
    lock: Lock,
) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let all = LockRows {
        collection: target.collection.id,
        rows,
        lock,
        waiting: LockWaiting::Wait,
    };
    let locked = Box::pin(lock_rows(context, command, all)).await?;
    if locked.contains(&Locked::Changed) {
        Err(transaction::changed_meanwhile().retryable())
    } else {
        Ok(())
    }
}

/// How an upsert runs its subqueries and those of its policies.
pub(super) struct Queries<'a> {
    /// The statement's own context, which does not see what the statement has written.
    pub context: &'a StatementContext,
    pub checks: Option<&'a CheckQueries>,
}

/// Computes the rows that result from a list of writes by key, ready to be sent to the cores. It first reads the existing
/// rows with those keys.
pub(super) async fn decided(
    context: &StatementContext,
    target: &Target,
    watched: &[usize],
    arbiters: Option<Arbiters>,
    queries: Queries<'_>,
    writes: Vec<RowWrite>,
) -> Result<Staged> {
    check_size(context, writes.iter().map(write_bytes).sum())?;
    let has_on_conflict = writes.first().is_some_and(|write| matches!(&write.action, RowAction::Insert { on_conflict, .. } if !matches!(on_conflict, OnConflict::Fail)));
    let (statement, _guard) = if has_on_conflict || arbiters.is_some() {
        // A row that an earlier part or a routine of this statement has deleted is no conflict.
        let command = context.command.as_ref().map(Command::for_conflicts);
        StatementContext {
            command,
            ..context.clone()
        }
        .snapshot()
    } else {
        context.snapshot()
    };
    let mut others = Vec::new();
    let taken = match &arbiters {
        None => None,
        Some(arbiters) => {
            let entries = arbiters.entries(&target.collection, &writes)?;
            let mut all: Vec<Taken> = Vec::new();
            for (index, entries) in arbiters.indexes.iter().zip(entries) {
                let taken = taken(context, &statement, &target.collection, index, entries);
                let taken = Box::pin(taken).await?;
                others.extend(taken.values().cloned());
                all.push(taken);
            }
            Some((arbiters, all))
        }
    };
    let place = |key: &[u8]| context.shard_of(&target.collection, key);
    let others = others.into_iter().map(|key| (place(&key), key));
    let existing = existing(context, &statement, target, &writes, others.collect()).await?;
    if let Some(checks) = queries.checks {
        Box::pin(check_queries::conflicting(
            queries.context,
            checks,
            &existing,
        ))
        .await?;
    }
    let arbiters = taken.map(|(arbiters, taken)| (arbiters.clone(), taken));
    if let Some((all, taken)) = &arbiters
        && let Some(update) = &all.queried
    {
        let staging = plan::Staging {
            collection: &target.collection,
            now_us: now_us(&context.worker.node.clock),
            returning: None,
            watched,
            arbiters: Some((all, taken.clone())),
        };
        Box::pin(compute_updates(
            queries.context,
            update,
            staging.conflicts(&writes, &existing)?,
        ))
        .await?;
    }
    super::stage(context, target, watched, arbiters, writes, existing).await
}

/// Runs the query that gives `ON CONFLICT DO UPDATE` its new values.
async fn compute_updates(
    context: &StatementContext,
    update: &QueriedUpdate,
    conflicts: Vec<Conflict>,
) -> Result<()> {
    if conflicts.is_empty() {
        return Ok(());
    }
    let result = read::collect(context.clone(), update.plan(&conflicts)?).await?;
    context.wait_for_sequences().await?;
    update.store(&conflicts, &result)
}

/// The keys of the rows that have these entries in a unique index. Fails with 40001 if it finds an entry at a snapshot from
/// before the end of the index's build. The entries lag behind the rows then, so that row may have other values.
async fn taken(
    context: &StatementContext,
    statement: &Arc<nodedb_bridge::request::Statement>,
    collection: &Collection,
    index: &Index,
    entries: Vec<Box<[u8]>>,
) -> Result<Taken> {
    let Some(unique) = index.entries(collection) else {
        return Err(Failure::internal("an arbiter that is not unique"));
    };
    let keys = entries
        .into_iter()
        .map(|key| (context.shard_of(&unique, &key), key));
    let get = Get {
        collection: unique.id,
        keys: keys.collect(),
        filter: None,
        output: [
            OutputColumn::Key,
            OutputColumn::Column(unique.columns.len() - 1),
        ]
        .into(),
    };
    let batches = read::fetch(context, statement, get).await?;
    let bytes = |batch: &RecordBatch, column: usize, row: usize| -> Box<[u8]> {
        batch.column(column).as_binary::<i32>().value(row).into()
    };
    let of_batch = |batch| {
        let rows = 0..RecordBatch::num_rows(batch);
        rows.map(move |row| (bytes(batch, 0, row), bytes(batch, 1, row)))
    };
    let found: Taken = batches.iter().flat_map(of_batch).collect();
    if !found.is_empty() {
        let catalog = context.worker.catalog.load();
        if catalog.is_filled_after(unique.id, statement.snapshot) {
            return Err(transaction::changed_meanwhile());
        }
    }
    Ok(found)
}
