//! The write stage for a partitioned table: one write for each leaf that is affected.
//!
//! All of them have the statement's command number and snapshot, so none sees what another has written, and a row that
//! moves is not updated again. They share the statement's pipeline. The statement holds the locks of all
//! leaves that it can reach before it begins ([`super::enter`]).

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::array::{AsArray, RecordBatch};
use arrow::compute::interleave_record_batch;
use arrow::datatypes::Int64Type;
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::batch::arrow_failure;
use nodedb_expr::expr::call;
use nodedb_planner::plan::partition::{PartitionedWrite, Router, Separated};
use nodedb_planner::plan::trigger::Input;
use nodedb_planner::plan::{self, Cost, WritePlan, WriteSource};
use nodedb_types::schema::ReferenceAction;
use nodedb_types::{Collection, Failure, Result, Surrogate, key};

use super::Done;
use super::pipeline::{Form, Pipeline};
use super::trigger::row_by_row::{Reader, fire_before, read_all};
use crate::transaction::{Command, StatementContext};

/// Rows of one batch of `RETURNING`.
const BATCH_ROWS: usize = 1024;

struct Writer<'a> {
    pipeline: &'a mut Pipeline,
    context: &'a StatementContext,
    command: &'a Command,
    table: &'a Collection,
    done: Done,
    /// Of the rows that are returned or moved.
    memory: Charge,
}

pub(super) async fn write(
    pipeline: &mut Pipeline,
    context: &StatementContext,
    command: &Command,
    (table, write): (&Collection, PartitionedWrite),
) -> Result<Done> {
    let command = &command.clone().at_one_snapshot();
    let context = &StatementContext {
        command: Some(command.clone()),
        ..context.clone()
    };
    // Triggers write with higher numbers, and leave what later leaves see.
    let _cursor = command.cursor();
    let memory = Charge::new(context.account());
    let mut writer = Writer {
        pipeline,
        context,
        command,
        table,
        done: Done::default(),
        memory,
    };
    for plan in write.plans {
        let returned = writer.leaf(plan).await?;
        writer.done.returning.extend(returned);
    }
    let mut moved = Vec::new();
    for (leaf, input) in write.updated {
        let (plans, leaving) = writer.separate(&write.router, leaf, input).await?;
        let count: usize = leaving.iter().map(RecordBatch::num_rows).sum();
        writer
            .memory
            .add(leaving.iter().map(RecordBatch::get_array_memory_size).sum())?;
        moved.extend(leaving);
        writer.pipeline.is_updating_partitions = true;
        for plan in plans {
            let moved_rows = &command.transaction.moved_rows;
            let (leaves, first) = (plan.command == plan::Command::Delete, moved_rows.count());
            if leaves {
                mark_leaving(command, &plan)?;
            }
            let before = writer.done.affected;
            let returned = writer.leaf(plan).await?;
            if leaves && writer.done.affected - before != count as u64 {
                let what =
                    "a BEFORE DELETE trigger that keeps a row from moving to another partition";
                return Err(Failure::unsupported(what));
            }
            if leaves {
                moved_rows.lose(command.transaction_ref.command, first);
            }
            writer.done.returning.extend(returned);
        }
        writer.pipeline.is_updating_partitions = false;
    }
    // A row that moves was counted when it was deleted, and is counted again below.
    writer.done.affected -= moved.iter().map(|rows| rows.num_rows() as u64).sum::<u64>();
    match write.inserted {
        Some(input) => {
            let mut input = Reader::new(context, input, write.is_paced)?;
            while let Some((batches, _memory)) = input.next(context).await? {
                writer.insert(write.router.clone(), batches, false).await?;
            }
        }
        None => writer.insert(write.router, moved, true).await?,
    }
    Ok(Done {
        memory: Some(writer.memory),
        ..writer.done
    })
}

/// Notes that the rows which `plan` deletes go to other partitions, so that a locking query does not take them for deleted.
fn mark_leaving(command: &Command, plan: &WritePlan) -> Result<()> {
    let batches = match &plan.source {
        WriteSource::Ready { batches, .. } => batches,
        WriteSource::RowByRow(rows) if let Input::Ready(batches) = &rows.input => batches,
        _ => return Err(Failure::internal("rows that move have not been read")),
    };
    let mut marks = command.transaction.moved_rows.marks.borrow_mut();
    for batch in batches {
        let ids = batch.column(0).as_primitive::<Int64Type>().values();
        for row in ids.iter().filter_map(|id| Surrogate::new(*id as u32)) {
            marks.add(plan.collection.id, row);
        }
    }
    Ok(())
}

impl Writer<'_> {
    /// Runs the write of a leaf, and gives the rows that it returns.
    async fn leaf(&mut self, plan: WritePlan) -> Result<Vec<RecordBatch>> {
        self.context.deadline.check()?;

        let done = Box::pin(
            self.pipeline
                .write(self.context, self.command, plan, Form::Tracked),
        )
        .await?;
        self.done.affected += done.affected;
        self.memory.add(
            done.returning
                .iter()
                .map(RecordBatch::get_array_memory_size)
                .sum(),
        )?;
        Ok(done.returning)
    }

    /// Reads the rows that an `UPDATE` changes in a leaf. Returns the writes of the leaf, and the rows that leave it.
    async fn separate(
        &mut self,
        router: &Arc<dyn Router>,
        leaf: usize,
        input: Input,
    ) -> Result<(Vec<WritePlan>, Vec<RecordBatch>)> {
        let (mut batches, _memory) = read_all(self.context, input).await?;
        let mut have_fired = false;
        loop {
            let keyed = self.with_keys(&**router, Some(leaf), batches).await?;
            let (router, computer) = (router.clone(), self.context.computer());
            let separate = move || router.separate(leaf, &keyed, have_fired);
            let plan = match computer.run(Cost::Unknown, separate).await? {
                Separated::Planned { plans, moved } => return Ok((plans, moved)),
                Separated::AfterTriggers(plan) => *plan,
            };
            batches = Box::pin(fire_before(
                self.context,
                self.command,
                plan,
                &mut self.memory,
            ))
            .await?;
            have_fired = true;
        }
    }

    /// Appends the values of the partition keys that call routines. See [`Router::calling_keys`].
    async fn with_keys(
        &self,
        router: &dyn Router,
        leaf: Option<usize>,
        mut batches: Vec<RecordBatch>,
    ) -> Result<Vec<RecordBatch>> {
        let keys = router.calling_keys(leaf)?;
        for batch in batches.iter_mut().filter(|_| !keys.is_empty()) {
            let routines = self.context.rules_of(self.table);
            let values = Box::pin(call::evaluate_all(&keys, batch, &routines));
            let values = self.context.deadline.guard(values).await??;
            let columns = batch.columns().iter().cloned().chain(values);
            let wider =
                RecordBatch::try_from_iter_with_nullable(columns.map(|own| ("", own, true)));
            *batch = wider.map_err(arrow_failure)?;
        }
        Ok(batches)
    }

    /// `RETURNING` gives the rows in the order of `batches`, on which drivers rely.
    /// `are_moved` says that they have left other partitions.
    async fn insert(
        &mut self,
        router: Arc<dyn Router>,
        batches: Vec<RecordBatch>,
        are_moved: bool,
    ) -> Result<()> {
        let batches = self.with_keys(&*router, None, batches).await?;
        let (mut returned, mut order) = (Vec::new(), Vec::new());
        for routed in self
            .context
            .computer()
            .run(Cost::Unknown, move || router.route(&batches))
            .await?
        {
            let mut positions = routed.positions.into_iter();
            let leaf = routed.plan.collection.id;
            let cascaded = if are_moved {
                cascaded_keys(self.command, &routed.plan)?
            } else {
                Vec::new()
            };
            let written = self.leaf(routed.plan).await?;
            for (columns, mut keys) in cascaded {
                for values in self.pipeline.inserted(leaf, &columns) {
                    keys.remove(&key::of_all(&values)?);
                }
                if !keys.is_empty() {
                    let what = "ON UPDATE CASCADE of a key that a BEFORE INSERT trigger of its new partition changes";
                    return Err(Failure::unsupported(what));
                }
            }
            for rows in written {
                order.extend(
                    (0..rows.num_rows()).map(|row| (positions.next(), (returned.len(), row))),
                );
                returned.push(rows);
            }
        }
        order.sort_unstable();
        let all: Vec<&RecordBatch> = returned.iter().collect();
        for part in order.chunks(BATCH_ROWS) {
            let rows =
                interleave_record_batch(&all, &Vec::from_iter(part.iter().map(|(_, row)| *row)));
            self.done
                .returning
                .push(rows.map_err(|error| Failure::internal(error.to_string()))?);
        }
        Ok(())
    }
}

/// The columns that a foreign key refers to, and encoded values of them.
type Keys = (Vec<usize>, BTreeSet<Vec<u8>>);

/// Returns the keys that `ON UPDATE CASCADE` takes from the rows that `plan` moves into a partition, if triggers can
/// still change these rows.
fn cascaded_keys(command: &Command, plan: &WritePlan) -> Result<Vec<Keys>> {
    let (table, mut all) = (&plan.collection, Vec::new());
    let WriteSource::RowByRow(rows) = &plan.source else {
        return Ok(all);
    };
    let (Input::Ready(batches), true) = (&rows.input, plan.watched.len() == table.columns.len())
    else {
        return Ok(all);
    };
    let catalog = command.transaction.catalog();
    for (_, reference) in catalog.references_reaching(table) {
        if reference.to == table.id || reference.on_update != ReferenceAction::Cascade {
            continue;
        }
        let (columns, mut keys) = (
            catalog.narrowed(reference, table).to_columns,
            BTreeSet::new(),
        );
        for batch in batches {
            for row in 0..batch.num_rows() {
                if let Some(new) = rows.sink.candidate(batch, row)?.new {
                    keys.insert(key::of_all(columns.iter().map(|at| &new[*at]))?);
                }
            }
        }
        all.push((columns, keys));
    }
    Ok(all)
}
