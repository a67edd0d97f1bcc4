//! The write stage for statements with `BEFORE` or `INSTEAD OF` triggers.
//!
//! All input is read first, and the existing rows in it are locked. So a conflict with another transaction restarts the
//! statement before a row trigger has run. Each row then passes its triggers, and is written with its unique entries before
//! the next one starts: a trigger sees what the statement has done so far.

use std::collections::HashSet;

use arrow::array::RecordBatch;
use futures::StreamExt;
use nodedb_bridge::account::Charge;
use nodedb_bridge::plan::{CommandNumber, Lock, RowWrite};
use nodedb_planner::plan::trigger::{
    Candidate, Input, RowByRow, RowSink, Triggers, version_of, without_generated,
};
use nodedb_planner::plan::{
    self, Arbiters, Change, CheckQueries, Folded, Staged, affected_twice, merged_twice,
};
use nodedb_types::trigger::{Event, Timing};
use nodedb_types::{Result, SqlState, Value};

use super::{are_fired, call, invocation};
use crate::execute::read;
use crate::transaction::{Command, StatementContext};
use crate::write::tracked::{decided, lock_read};
use crate::write::{Done, Target, check_queries, check_size, staged, sync, unique};

/// The plan of a write that runs row by row, without its input rows.
pub(in crate::write) struct Write<'a> {
    pub target: Target,
    pub kind: plan::Command,
    pub triggers: &'a Triggers,
    pub arbiters: Option<Arbiters>,
    pub checks: Option<&'a CheckQueries>,
    /// The positions of the table columns whose old and new values the write records for its later stages, such as
    /// constraint checks. If a trigger needs the `OLD` or `NEW` rows, these are all columns.
    pub watched: &'a [usize],
    /// The number that identifies the statement in the sync outbox. Referential actions share it with their statement.
    pub statement: CommandNumber,
}

/// A write in progress.
struct Writer<'a> {
    context: &'a StatementContext,
    command: &'a Command,
    plan: Write<'a>,
    sink: RowSink,
    /// The keys of the rows that it has written. `MERGE` and `ON CONFLICT` must not change them again.
    written: HashSet<Box<[u8]>>,
    done: Done,
    memory: Charge,
    changes: Vec<Change>,
}

impl<'a> Write<'a> {
    /// Writes the rows one by one, firing the `BEFORE` or `INSTEAD OF` triggers for each. The entries of unique indexes are
    /// up to date afterwards.
    pub async fn run(
        self,
        context: &'a StatementContext,
        command: &'a Command,
        rows: RowByRow,
    ) -> Result<(Done, Vec<Change>)> {
        let (batches, _memory) = read_all(context, rows.input).await?;
        let is_instead = self.triggers.are_instead();
        let mut writer = Writer {
            context,
            command,
            plan: self,
            sink: rows.sink,
            written: HashSet::new(),
            done: Done::default(),
            memory: Charge::new(context.account()),
            changes: Vec::new(),
        };
        if !is_instead {
            writer.lock(&batches).await?;
        }
        for batch in &batches {
            for row in 0..batch.num_rows() {
                context.deadline.check()?;
                match is_instead {
                    true => writer.instead(batch, row).await?,
                    false => writer.row(batch, row).await?,
                }
            }
        }
        writer.done.memory = Some(writer.memory);
        Ok((writer.done, writer.changes))
    }
}

/// Reads all input rows of a write into memory. Returns them with their memory charge.
pub(in crate::write) async fn read_all(
    context: &StatementContext,
    input: Input,
) -> Result<(Vec<RecordBatch>, Charge)> {
    let mut memory = Charge::new(context.account());
    let plan = match input {
        Input::Ready(batches) => return Ok((batches, memory)),
        Input::Read(plan) => *plan,
    };
    let (mut stream, mut batches) = (read::start(context.clone(), plan).await?, Vec::new());
    while let Some(batch) = context.deadline.guard(stream.next()).await? {
        let batch = batch?;
        memory.add(batch.get_array_memory_size())?;
        check_size(context, memory.bytes())?;
        batches.push(batch);
    }
    context.wait_for_sequences().await?;
    Ok((batches, memory))
}

impl Writer<'_> {
    /// Locks the existing rows of the input in the versions that were read.
    async fn lock(&self, batches: &[RecordBatch]) -> Result<()> {
        let (mut updated, mut deleted) = (Vec::new(), Vec::new());
        for batch in batches {
            for row in 0..batch.num_rows() {
                match self.sink.event(batch, row) {
                    Event::Delete => deleted.extend(self.sink.version(batch, row)?),
                    _ => updated.extend(self.sink.version(batch, row)?),
                }
            }
        }
        lock_read(
            self.context,
            self.command,
            &self.plan.target,
            deleted,
            Lock::Update,
        )
        .await?;
        lock_read(
            self.context,
            self.command,
            &self.plan.target,
            updated,
            Lock::NoKeyUpdate,
        )
        .await
    }

    /// Fires the row triggers of one timing, each with the row that the one before has returned. False if one skips the row.
    async fn fire(&self, timing: Timing, row: &mut Candidate) -> Result<bool> {
        let table = &self.plan.target.collection;
        for trigger in self
            .plan
            .triggers
            .of(timing, true, row.event)
            .filter(|_| are_fired(self.context))
        {
            let (old, new) = (row.old.as_deref(), row.new.as_deref());
            if !self.context.computer().fires(trigger, old, new).await? {
                continue;
            }
            let mut invocation = invocation(table, trigger, self.context.nested_role());
            if let Some(data) = &mut invocation.trigger {
                (data.old, data.new) = (row.old.clone(), row.new.clone());
            }
            let Some(mut returned) = call(self.context, invocation).await? else {
                return Ok(false);
            };
            if let Some(new) = &mut row.new {
                if let Some(at) = table.point_id() {
                    returned[at] = std::mem::replace(&mut new[at], Value::Null);
                }
                *new = without_generated(table, returned);
            }
        }
        Ok(true)
    }

    /// Evaluates checks, generated columns or `RETURNING`, which can take any time.
    async fn compute<T: Send + 'static>(
        &self,
        work: impl Fn() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.context.computer().run(self.sink.cost(), work).await
    }

    /// A row of a view, which its triggers write.
    async fn instead(&mut self, batch: &RecordBatch, at: usize) -> Result<()> {
        let mut row = self.sink.candidate(batch, at)?;
        if !self.fire(Timing::InsteadOf, &mut row).await? {
            return Ok(());
        }
        let (sink, batch) = (self.sink.clone(), batch.clone());
        let returned = move || sink.returned(&batch, at, row.new.as_deref());
        let returning = self.compute(returned).await?;
        self.count(1, returning)
    }

    async fn row(&mut self, batch: &RecordBatch, at: usize) -> Result<()> {
        let existing = self.sink.version(batch, at)?;
        if existing
            .as_ref()
            .is_some_and(|row| self.written.contains(&row.key))
        {
            return Err(merged_twice());
        }
        let mut row = self.sink.candidate(batch, at)?;
        if !self.fire(Timing::Before, &mut row).await? {
            return Ok(());
        }
        let (sink, batch) = (self.sink.clone(), batch.clone());
        let fold = move || sink.fold(&batch, at, row.new.as_deref());
        match self.compute(fold).await? {
            // The statement's own command finds out if a trigger has changed the row since it was read.
            Folded::Staged(staged) if existing.is_some() => self.stage(self.context, staged).await,
            Folded::Staged(staged) => self.stage(&self.next_command(), staged).await,
            Folded::Writes(writes) => self.insert(writes).await,
        }
    }

    /// A context that sees all that the statement and its triggers have written.
    fn next_command(&self) -> StatementContext {
        StatementContext {
            command: Some(self.command.again()),
            ..self.context.clone()
        }
    }

    /// One row of an INSERT, which `ON CONFLICT` may turn into an update.
    async fn insert(&mut self, writes: Vec<RowWrite>) -> Result<()> {
        let (context, table) = (self.next_command(), &self.plan.target.collection);
        let (is_unchecked, checks) = (self.sink.leaves_upserts_unchecked(), self.plan.checks);
        if let Some(checks) = checks {
            check_queries::proposed(&context, checks, &writes).await?;
        }
        // RETURNING must not see a row that triggers and checks have not passed.
        let returning = self.plan.target.returning.clone().filter(|_| !is_unchecked);
        let first = Target {
            collection: table.clone(),
            returning,
        };
        let mut staged = decided(
            &context,
            &first,
            self.plan.watched,
            self.plan.arbiters.clone(),
            checks,
            writes.clone(),
        )
        .await?;
        let (command, unchanged) = (
            context.require_command()?,
            std::mem::take(&mut staged.unchanged),
        );
        let old = staged
            .changes
            .first()
            .and_then(|change| change.before.as_ref());
        let is_update = old.is_some();
        let mut met = old
            .map(|row| &row.key)
            .into_iter()
            .chain(unchanged.iter().map(|row| &row.key));
        if met.any(|key| self.written.contains(key)) {
            return Err(affected_twice());
        }
        lock_read(
            &context,
            command,
            &self.plan.target,
            unchanged,
            Lock::NoKeyUpdate,
        )
        .await?;
        match (is_update, is_unchecked) {
            (false, false) => self.stage(&context, staged).await,
            // The statement's own command finds out if a trigger has written the row.
            (true, false) => match self.stage(self.context, staged).await {
                Err(failure) if failure.code() == SqlState::TriggeredDataChangeViolation => {
                    Err(affected_twice())
                }
                other => other,
            },
            (_, true) => self.upsert(&context, staged, writes).await,
        }
    }

    /// One row of an `ON CONFLICT DO UPDATE` with `BEFORE UPDATE` triggers. `staged`: what it would do without them.
    async fn upsert(
        &mut self,
        context: &StatementContext,
        mut staged: Staged,
        writes: Vec<RowWrite>,
    ) -> Result<()> {
        let (target, watched) = (&self.plan.target, self.plan.watched);
        let (writes, writer) = match (staged.changes.pop(), staged.rows.pop()) {
            (
                Some(Change {
                    before: Some(old),
                    after: Some(new),
                }),
                Some(row),
            ) => {
                let (command, read) = (
                    context.require_command()?,
                    version_of(row).into_iter().collect(),
                );
                lock_read(context, command, target, read, Lock::NoKeyUpdate).await?;
                let mut row = Candidate {
                    event: Event::Update,
                    old: Some(old.values),
                    new: Some(without_generated(&target.collection, new.values)),
                };
                if !self.fire(Timing::Before, &mut row).await? {
                    return Ok(());
                }
                let (sink, key) = (self.sink.clone(), old.key);
                let (old, new) = (row.old.unwrap_or_default(), row.new.unwrap_or_default());
                let upserted = move || sink.upserted(&key, &old, new.clone());
                let write = self.compute(upserted).await?;
                (vec![write], self.context)
            }
            (Some(_), _) => (writes, context),
            (None, _) => return Ok(()),
        };
        // The same command reads the same versions again.
        let staged = decided(context, target, watched, None, None, writes).await?;
        self.stage(writer, staged).await
    }

    /// Writes one row, its unique entries, its versions and its entry in the outbox.
    async fn stage(&mut self, context: &StatementContext, staged: Staged) -> Result<()> {
        let command = context.require_command()?;
        if let Some(checks) = self.plan.checks {
            check_queries::staged(context, checks, self.plan.kind, &staged.rows).await?;
        }
        command.check_seen(&staged.rows)?;
        let keys = staged.rows.iter().map(|row| row.key.clone());
        self.written.extend(keys);
        staged::stage(context, command, &self.plan.target, staged.rows).await?;
        unique::update_all(
            context,
            command,
            (&self.plan.target.collection, self.plan.watched),
            &staged.changes,
        )
        .await?;
        Box::pin(crate::write::history::record(
            context,
            command,
            &self.plan.target.collection,
            &staged.changes,
        ))
        .await?;
        Box::pin(sync::add_to_outbox(
            context,
            command,
            self.plan.statement,
            &self.plan.target.collection,
            &staged.changes,
        ))
        .await?;
        self.changes.extend(staged.changes);
        self.count(staged.affected, staged.returning)
    }

    fn count(&mut self, affected: u64, returning: Option<RecordBatch>) -> Result<()> {
        self.done.affected += affected;
        if let Some(rows) = returning.filter(|rows| rows.num_rows() > 0) {
            self.memory.add(rows.get_array_memory_size())?;
            self.done.returning.push(rows);
        }
        Ok(())
    }
}
