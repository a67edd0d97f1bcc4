//! The write pipeline: the stages of an INSERT, UPDATE, DELETE, MERGE or COPY inside a transaction.
//!
//! | stage | runs | in |
//! |---|---|---|
//! | 1. `BEFORE` statement triggers | once for each table and event | [`Pipeline::write`] |
//! | 2. write, with `BEFORE` row triggers, the history, the outbox and the stamps for peers | for each write: the statement, a part of its WITH clause, or a referential action | [`Pipeline::write`] |
//! | 3. unique | for each write, in their order; at once if routines can see the rows | [`Pipeline::finish`] |
//! | 4. foreign key and portion | the same; referential actions and remainders are new writes, which join the queue | [`Pipeline::finish`] |
//! | 5. model budget, sync and audit | the same | [`Pipeline::finish`] |
//! | 6. `AFTER` triggers | the same, after the checks that are collected so far; a few before stage 4 | [`Pipeline::finish`] |
//! | 7. checks of foreign keys and exclusion constraints | once, when the queue is empty; in a restricted session, new references also before routines see the rows | [`Pipeline::finish`] |
//!
//! [`is_needed`] must know about each stage: other writes pass only stage 2, and may run without a transaction.
//! So must [`needs_only_keys`]: a write that passes only stages 2 to 4 may commit with its rows.
//!
//! The futures of stages that most writes skip are boxed: a future is copied whole, with room for all that it may await.
//!
//! A load streams its rows with their unique entries and reference checks ([`super::load`]), and joins the queue at its end.

use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::CommandNumber;
use nodedb_planner::plan::trigger::Triggers;
use nodedb_planner::plan::{self, Change, Returning, Watched, WritePlan, WriteSource};
use nodedb_types::trigger::{Event, Timing};
use nodedb_types::{Collection, CollectionId, Result, Value};

use super::optimistic::Completed;
use super::tracked::{self, Written};
use super::{
    Done, audit, embedding, exclusion, foreign_key, history, insert_query, portion, staged, sync,
    trigger, unique,
};
use crate::execute::nested::{Replan, Writer};
use crate::transaction::counting::CountedWrite;
use crate::transaction::routine_calls::UncheckedRows;
use crate::transaction::{Command, StatementContext};

/// Whether a write needs the full write pipeline, for example for constraints or triggers. If false, it is enough to write
/// the rows.
pub(super) fn is_needed(plan: &WritePlan) -> bool {
    plan.is_tracked()
        || plan.triggers.is_some()
        || plan.collection.is_audited
        || !matches!(plan.command, plan::Command::Update | plan::Command::Delete)
            && !plan.collection.properties.embeddings.is_empty()
        || calling_returning(plan).is_some()
}

/// Whether a write needs no stage after its rows but those of unique indexes and foreign keys.
fn needs_only_keys(context: &StatementContext, command: &Command, plan: &WritePlan) -> bool {
    let (table, catalog) = (&plan.collection, command.transaction.catalog());
    let mut indexes = catalog.indexes_of(table.id);
    context.routines.is_none()
        && plan.triggers.is_none()
        && plan.portion.is_none()
        && calling_returning(plan).is_none()
        && !table.is_audited
        && !table.properties.takes_part_in_sync()
        && table.properties.versioning.is_none()
        && table.properties.embeddings.is_empty()
        && !foreign_key::are_ignored(context, table)
        && indexes.all(|index| index.properties.exclusion.is_none())
}

/// Whether a write deletes by key from a table that has an open cursor. Control must then see which rows exist.
fn deletes_followed(command: &Command, plan: &WritePlan) -> bool {
    plan.command == plan::Command::Delete
        && matches!(plan.source, WriteSource::Keyed(_))
        && command.transaction.moved_rows.follows(&plan.collection)
}

/// The `RETURNING` clause of a write, if it calls routines.
fn calling_returning(plan: &WritePlan) -> Option<&Arc<Returning>> {
    plan.returning
        .as_ref()
        .filter(|returning| returning.calls.is_some())
}

/// Makes the calls of a `RETURNING` clause for the rows of `done`.
async fn call_returning(
    context: &StatementContext,
    returning: &Returning,
    done: &mut Done,
) -> Result<()> {
    let Some(calls) = &returning.calls else {
        return Ok(());
    };
    let port = context.require_routines()?.port(context.nested_role());
    let routines = context.evaluator(Some(port));
    for rows in &mut done.returning {
        *rows = context
            .deadline
            .guard(Box::pin(calls.call(rows, &routines)))
            .await??;
        if let Some(memory) = &mut done.memory {
            memory.add(rows.get_array_memory_size())?;
        }
    }
    Ok(())
}

/// Runs a statement that consists of a single write through all stages of the write pipeline. Does not retry.
/// `is_alone`: the transaction is made for this statement, and commits after it.
pub(super) async fn run(
    context: &StatementContext,
    command: &Command,
    mut plan: WritePlan,
    is_alone: bool,
) -> Result<Done> {
    context.wait_for_sequences().await?;
    if insert_query::can_load(context, &plan)
        && let Some(affected) = Box::pin(insert_query::run(context, &mut plan)).await?
    {
        context.count_write(CountedWrite::load(plan.collection.id), affected);
        return Ok(Done {
            affected,
            ..Done::default()
        });
    }
    if !is_needed(&plan) && !deletes_followed(command, &plan) {
        command
            .transaction
            .deferred
            .note_write(command.transaction_ref.command, &plan.collection);
        let counted = CountedWrite::of(&plan);
        let done = staged::write_in_place(context, command, plan).await;
        return done.inspect(|done| context.count_write(counted, done.affected));
    }
    // Boxed, so that the future of a plain write stays small.
    Box::pin(async move {
        let mut pipeline = Pipeline::default();
        let form = if !plan.is_tracked() {
            Form::InPlace
        } else if is_alone && needs_only_keys(context, command, &plan) {
            Form::Committing
        } else {
            Form::Optimistic
        };
        let done = pipeline.write(context, command, plan, form).await?;
        pipeline.finish(context, command).await?;
        Ok(done)
    })
    .await
}

/// Selects where a write computes new rows from existing ones: on the core, or in the control plane.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    /// The core that owns the row computes the new row from the newest version. Applies to writes by key. The control plane
    /// never sees the values.
    InPlace,
    /// The control plane computes the new rows, from the versions that the statement's snapshot shows.
    Tracked,
    /// Like `Tracked`, for the only write of a statement. Its unique and foreign keys may be enforced with its rows.
    Optimistic,
    /// Like `Optimistic`, for a write that may also be committed with its rows.
    Committing,
}

/// The queue of a statement's writes that still need their constraint checks, sync and audit records, and `AFTER` triggers
/// (stages 3 to 6 of the write pipeline).
#[derive(Default)]
pub(super) struct Pipeline {
    queue: VecDeque<Written>,
    /// The tables and events whose `BEFORE` statement triggers have fired.
    announced: Vec<(CollectionId, Event)>,
    /// The memory of the rows of each write with triggers.
    held: Vec<Charge>,
    /// The written tables, whose definitions no routine may change before all stages have run (D1).
    in_use: BTreeMap<CollectionId, Rc<[CollectionId]>>,
    /// A referential action or a remainder has joined the queue.
    has_nested: bool,
    /// The leaves of an `UPDATE` are being written. A deletion there moves rows to another partition.
    pub is_updating_partitions: bool,
    /// The partitioned table whose leaves are being written, with their changes, if it has transition tables.
    of_partitions: Option<(Arc<Collection>, Vec<Change>)>,
    /// The command of the first write. It identifies the statement in the outbox.
    outbox_statement: Option<CommandNumber>,
    /// Keeps rows that stages 6 and 7 can refuse from granting access.
    unchecked: Option<Rc<UncheckedRows>>,
}

impl Pipeline {
    /// Runs the first two stages of a write statement: fires its `BEFORE` triggers and writes its rows.
    pub async fn write(
        &mut self,
        context: &StatementContext,
        command: &Command,
        plan: WritePlan,
        form: Form,
    ) -> Result<Done> {
        let (collection, watched) = (plan.collection.clone(), plan.watched.clone());
        let (kind, counted) = (plan.command, CountedWrite::of(&plan));
        // Such a write makes the calls of its `RETURNING` after each row.
        let is_row_by_row = matches!(plan.source, WriteSource::RowByRow(_));
        let returning = calling_returning(&plan).filter(|_| !is_row_by_row).cloned();
        let portion = plan.portion.clone();
        let is_move = self.is_updating_partitions && kind == plan::Command::Delete;
        let moved_to = is_move.then(|| tracked::moved_to(&plan)).transpose()?;
        self.guard_table(context, command, &plan);
        let triggers = plan
            .triggers
            .clone()
            .filter(|_| trigger::are_fired(context));
        if let Some(triggers) = &triggers {
            Box::pin(self.announce(context, &collection, triggers)).await?;
        }
        if plan.arbiters.is_some() && !self.queue.is_empty() {
            Box::pin(self.index_earlier(context, command, &collection)).await?;
        }
        let number = command.transaction_ref.command;
        let statement = *self.outbox_statement.get_or_insert(number);
        let mut is_indexed = is_row_by_row;
        let is_tracked = is_indexed || deletes_followed(command, &plan);
        let form = if is_tracked { Form::Tracked } else { form };
        let (mut done, changes, completed) = match (&plan.source, form) {
            (WriteSource::Partitions(_), _) | (_, Form::InPlace) => {
                let done = match plan.source {
                    WriteSource::Partitions(write) => {
                        Box::pin(super::partitions::write(
                            self,
                            context,
                            command,
                            (&collection, *write),
                        ))
                        .await?
                    }
                    _ => staged::write_in_place(context, command, plan).await?,
                };
                (done, Vec::new(), Completed::Nothing)
            }
            _ => tracked::write(context, command, plan, statement, form).await?,
        };
        context.count_write(counted, done.affected);
        if completed == Completed::Commit {
            return Ok(done);
        }
        if let Some(routines) = context.routines.as_ref().filter(|_| done.affected > 0) {
            routines.note_written();
        }
        let of_partitions = self.collect(&collection, &changes)?;
        if !is_indexed && collection.properties.versioning.is_some() {
            Box::pin(history::record(context, command, &collection, &changes)).await?;
        }
        if !is_indexed && sync::is_recorded_at_once(&collection) {
            let added = sync::record_at_once(context, command, statement, &collection, &changes);
            Box::pin(added).await?;
        }
        is_indexed |= completed != Completed::Nothing;
        if !is_indexed && context.routines.is_some() {
            unique::update_all(context, command, (&collection, &watched), &changes).await?;
            is_indexed = true;
        }
        if context.routines.is_some() && !is_row_by_row && completed != Completed::References {
            let written = (&collection, &watched[..]);
            foreign_key::check_before_routines(context, command, written, &changes).await?;
        }
        if triggers.is_some() {
            self.hold(&changes)?;
        }
        if let Some(returning) = &returning {
            call_returning(context, returning, &mut done).await?;
        }
        self.enqueue(Written {
            collection,
            command: kind,
            affected: done.affected,
            watched,
            changes,
            merged_at: Vec::new(),
            of_partitions,
            is_indexed,
            has_locked_referenced: completed == Completed::References,
            moved_to,
            triggers,
            role: context.nested_role(),
            portion,
        });
        Ok(done)
    }

    /// Protects the table of a write from the routines that the statement calls.
    fn guard_table(&mut self, context: &StatementContext, command: &Command, plan: &WritePlan) {
        let (Some(routines), table) = (&context.routines, &plan.collection) else {
            return;
        };
        let entry = self.in_use.entry(table.id);
        entry.or_insert_with(|| command.transaction.use_tables([table.id]));
        let is_checked_later = || {
            plan.triggers.iter().any(|own| own.any_is_after())
                || (command.transaction.catalog().indexes_of(table.id))
                    .any(|index| index.properties.exclusion.is_some())
        };
        if context.info.inputs.is_restricted && is_checked_later() {
            self.unchecked = Some(routines.check_later(command, table));
        }
    }

    /// Returns the values in `columns` of the rows that the statement has inserted into a table, as far as they wait for the
    /// later stages. The write must track these columns.
    pub fn inserted(&self, table: CollectionId, columns: &[usize]) -> Vec<Vec<Value>> {
        let mut all = Vec::new();
        for written in &self.queue {
            if written.collection.id == table && written.command == plan::Command::Insert {
                let rows = written.changes.iter().filter_map(|own| own.after.as_ref());
                all.extend(rows.map(|row| row.of(&written.watched, columns)));
            }
        }
        all
    }

    /// Charges the memory of rows that triggers will get.
    fn hold(&mut self, changes: &[Change]) -> Result<()> {
        let Some(memory) = self.held.last_mut() else {
            return Ok(());
        };
        let rows = changes
            .iter()
            .flat_map(|change| [&change.before, &change.after]);
        memory.add(
            rows.flatten()
                .map(|row| trigger::row_bytes(&row.values))
                .sum(),
        )
    }

    /// Keeps the changes of a partition for the transition tables of the table that the statement names. Returns them all
    /// when `table` is that table, whose write ends last.
    fn collect(&mut self, table: &Collection, changes: &[Change]) -> Result<Vec<Change>> {
        let Some((root, mut all)) = self.of_partitions.take() else {
            return Ok(Vec::new());
        };
        if root.id == table.id {
            return Ok(all);
        }
        let positions = nodedb_expr::partition::positions(&root, table)?;
        let of_root = |row: &Watched| Watched {
            key: row.key.clone(),
            values: (positions.iter())
                .map(|at| {
                    at.and_then(|at| row.values.get(at).cloned())
                        .unwrap_or(Value::Null)
                })
                .collect(),
        };
        all.extend(changes.iter().map(|change| Change {
            before: change.before.as_ref().map(of_root),
            after: change.after.as_ref().map(of_root),
        }));
        self.of_partitions = Some((root, all));
        self.hold(changes).map(|()| Vec::new())
    }

    /// Runs stage 3 for the earlier writes of a table, so that an `ON CONFLICT` finds their unique entries.
    async fn index_earlier(
        &mut self,
        context: &StatementContext,
        command: &Command,
        table: &Arc<Collection>,
    ) -> Result<()> {
        for earlier in &mut self.queue {
            if earlier.collection.id == table.id
                && !std::mem::replace(&mut earlier.is_indexed, true)
            {
                unique::update_all(
                    context,
                    command,
                    (table, &earlier.watched),
                    &earlier.changes,
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Stage 1.
    async fn announce(
        &mut self,
        context: &StatementContext,
        table: &Arc<Collection>,
        triggers: &Triggers,
    ) -> Result<()> {
        self.held.push(Charge::new(context.account()));
        if table.is_partitioned() && triggers.have_transition_tables() {
            self.of_partitions = Some((table.clone(), Vec::new()));
        }
        for event in &triggers.events {
            if !self.announced.contains(&(table.id, *event)) {
                self.announced.push((table.id, *event));
                trigger::for_statement(
                    context,
                    table,
                    triggers,
                    (Timing::Before, *event),
                    &Default::default(),
                    context.nested_role(),
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Writes that fire the same triggers become one, so that these see all rows in their transition tables.
    fn enqueue(&mut self, written: Written) {
        if written.triggers.is_none() {
            return self.queue.push_back(written);
        }
        match self.queue.iter_mut().find(|waiting| {
            trigger::fire_alike(waiting, &written)
                && (waiting.role, &waiting.portion, waiting.moved_to.is_some())
                    == (written.role, &written.portion, written.moved_to.is_some())
        }) {
            Some(waiting) => {
                waiting.affected += written.affected;
                waiting.has_locked_referenced &= written.has_locked_referenced;
                waiting.merged_at.push(waiting.changes.len());
                waiting.changes.extend(written.changes);
                waiting.of_partitions.extend(written.of_partitions);
                if let Some(all) = &mut waiting.moved_to {
                    all.extend(written.moved_to.into_iter().flatten());
                }
            }
            None => self.queue.push_back(written),
        }
    }

    /// Creates a write pipeline for the work that remains after a bulk load, such as writing the audit log. The load has
    /// already written its rows and their unique index entries. `rows` is the number of rows.
    pub fn after_load(table: &Arc<Collection>, kind: plan::Command, rows: u64) -> Pipeline {
        let written = Written {
            collection: table.clone(),
            command: kind,
            affected: rows,
            watched: [].into(),
            changes: Vec::new(),
            merged_at: Vec::new(),
            of_partitions: Vec::new(),
            is_indexed: true,
            has_locked_referenced: true,
            moved_to: None,
            triggers: None,
            role: None,
            portion: None,
        };
        Pipeline {
            queue: [written].into(),
            ..Pipeline::default()
        }
    }

    /// Completes a statement whose rows have been written, by running stages 3 to 7 of the write pipeline: unique indexes,
    /// foreign keys, offline sync and the audit log, `AFTER` triggers, and the final constraint checks.
    pub async fn finish(mut self, context: &StatementContext, command: &Command) -> Result<()> {
        let (mut checks, mut exclusions) = (Vec::new(), Vec::new());
        let mut actions = foreign_key::Actions::default();
        let mut postponed = trigger::Postponed::default();
        while let Some(written) = self.queue.pop_front() {
            let table = &written.collection;
            command
                .transaction
                .deferred
                .note_write(command.transaction_ref.command, table);
            // Triggers may have written since the statement began, and the checks must see that.
            let context = &*context.after_routines();
            let command = context.command.as_ref().unwrap_or(command);
            if !written.is_indexed {
                unique::update_all(
                    context,
                    command,
                    (table, &written.watched),
                    &written.changes,
                )
                .await?;
            }
            let early = trigger::with_early(command, &written);
            if let Some(triggers) = early {
                Box::pin(trigger::before_references(
                    context,
                    command,
                    (&written, triggers),
                ))
                .await?;
            }
            let later = early.map(|_| context.after_routines());
            let context = later.as_deref().unwrap_or(context);
            let command = context.command.as_ref().unwrap_or(command);
            if !written.changes.is_empty()
                && !written
                    .triggers
                    .as_deref()
                    .is_some_and(Triggers::are_instead)
            {
                // A pulled row that conflicts is left out, which only an immediate check allows.
                let is_pulled = sync::is_pulled(context, table);
                exclusions.extend(exclusion::checks(command, &written, is_pulled));
                for changes in written.steps().filter(|_| !is_pulled) {
                    foreign_key::enforce(
                        context,
                        command,
                        &written,
                        changes,
                        &mut checks,
                        &mut actions,
                        &mut self,
                    )
                    .await?;
                }
            }
            embedding::charge(context, &written)?;
            if table.properties.takes_part_in_sync() {
                Box::pin(sync::record(context, command, &written)).await?;
            }
            if let Some(ends) = &written.portion {
                Box::pin(portion::insert_remainders(
                    context, command, &written, ends, &mut self,
                ))
                .await?;
            }
            if table.is_audited && written.affected > 0 {
                let entry =
                    audit::written(context, command, table, written.command, written.affected);
                Box::pin(entry).await?;
            }
            if let Some(triggers) = &written.triggers {
                self.check(context, command, &mut exclusions, &mut checks)
                    .await?;
                let fired = (&written, &**triggers);
                Box::pin(trigger::after(
                    context,
                    command,
                    fired,
                    &self.queue,
                    &mut postponed,
                ))
                .await?;
            }
        }
        let context = &*context.after_routines();
        let command = context.command.as_ref().unwrap_or(command);
        self.check(context, command, &mut exclusions, &mut checks)
            .await
    }

    /// Runs or defers the checks that are collected so far.
    async fn check(
        &self,
        context: &StatementContext,
        command: &Command,
        exclusions: &mut Vec<exclusion::Check>,
        references: &mut Vec<foreign_key::Check>,
    ) -> Result<()> {
        for check in exclusions.drain(..) {
            Box::pin(exclusion::check_or_defer(context, command, check)).await?;
        }
        for check in references.drain(..) {
            Box::pin(foreign_key::check_or_defer(
                context,
                command,
                check,
                self.has_nested,
            ))
            .await?;
        }
        Ok(())
    }
}

/// A nested write joins the queue of the outer statement. After a conflict, the outer statement runs again.
impl Writer for Pipeline {
    async fn run(
        &mut self,
        context: &StatementContext,
        first: WritePlan,
        _again: &dyn Replan,
    ) -> Result<()> {
        self.has_nested = true;
        let command = context.require_command()?;
        command.transaction.deferred.replay.has_cascaded.set(true);
        let written = self.write(context, command, first, Form::Tracked);
        Box::pin(written).await.map(drop)
    }
}
