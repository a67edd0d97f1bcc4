//! The write stage for statements with `BEFORE` or `INSTEAD OF` triggers, or with routines that must see the earlier rows.
//!
//! All input is read first, and the existing rows in it are locked. So a conflict with another transaction restarts the
//! statement before a row trigger has run. Each row then passes its triggers, and is written with its unique entries before
//! the next one starts: a trigger sees what the statement has done so far.
//!
//! If the input itself calls such a routine, or has effects that a trigger can see, it is *paced* instead: it computes a row
//! only when the one before is written.

use std::collections::HashSet;

use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use futures::{StreamExt, TryFutureExt};
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{
    CommandNumber, Lock, LockRows, LockWaiting, Locked, OnConflict, RowAction, RowWrite,
    changed_by_routine, changed_twice,
};
use nodedb_expr::batch::arrow_failure;
use nodedb_planner::plan::trigger::{
    Candidate, Input, RowByRow, RowSink, Triggers, version_of, without_generated,
};
use nodedb_planner::plan::{
    self, Arbiters, Change, CheckQueries, Folded, Staged, WritePlan, WriteSource, affected_twice,
    merged_twice,
};
use nodedb_query::has_trusted_before_trigger;
use nodedb_types::row::RowView;
use nodedb_types::trigger::{Event, Timing};
use nodedb_types::{Failure, Result, SqlState, Value, budget};

use super::{are_fired, call, invocation};
use crate::execute::read;
use crate::transaction::locks::row::lock_rows;
use crate::transaction::routine_calls::{self, Paced};
use crate::transaction::{Command, StatementContext};
use crate::write::tracked::{Queries, decided, lock_read};
use crate::write::{
    Done, Target, check_queries, check_size, exclusion, foreign_key, staged, sync, unique,
};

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
    /// The rows of a view that have reached its triggers.
    view_rows: u64,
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
        let mut writer = self.writer(context, command, rows.sink);
        let mut input = Reader::new(context, rows.input, rows.is_paced)?;
        while let Some((batches, _memory)) = input.next(context).await? {
            let batches = writer.unchanged(batches)?;
            writer.write(&batches).await?;
        }
        writer.done.memory = Some(writer.memory);
        Ok((writer.done, writer.changes))
    }

    fn writer(
        self,
        context: &'a StatementContext,
        command: &'a Command,
        sink: RowSink,
    ) -> Writer<'a> {
        Writer {
            context,
            command,
            plan: self,
            sink,
            written: HashSet::new(),
            done: Done::default(),
            memory: Charge::new(context.account()),
            changes: Vec::new(),
            view_rows: 0,
        }
    }
}

/// Locks the rows of an `UPDATE` and fires its `BEFORE` row triggers, but writes nothing. Returns the input rows that no
/// trigger has skipped, with their new values, and adds their size to `memory`.
pub(in crate::write) async fn fire_before(
    context: &StatementContext,
    command: &Command,
    plan: WritePlan,
    memory: &mut Charge,
) -> Result<Vec<RecordBatch>> {
    let WriteSource::RowByRow(rows) = plan.source else {
        return Err(Failure::internal("BEFORE triggers of a write in batches"));
    };
    let RowByRow { input, sink, .. } = *rows;
    let triggers = plan.triggers.unwrap_or_default();
    let _in_use = command.transaction.use_tables([plan.collection.id]);
    let write = Write {
        target: Target {
            collection: plan.collection,
            returning: None,
        },
        kind: plan.command,
        triggers: &triggers,
        arbiters: None,
        checks: None,
        watched: &plan.watched,
        statement: command.transaction_ref.command,
    };
    let writer = write.writer(context, command, sink);
    let ((batches, _memory), mut all) = (read_all(context, input).await?, Vec::new());
    let batches = writer.unchanged(batches)?;
    writer.lock(&batches).await?;
    for batch in &batches {
        let mut kept = Vec::new();
        for at in 0..batch.num_rows() {
            context.deadline.check()?;
            let mut row = writer.candidate(batch, at).await?;
            if writer.fire(Timing::Before, &mut row).await? {
                let new = row.new.as_deref();
                memory.add(new.map_or(0, super::row_bytes))?;
                kept.push(budget::scope(|| writer.sink.with_values(batch, at, new))?);
            }
        }
        if let Some(first) = kept.first() {
            all.push(concat_batches(&first.schema(), &kept).map_err(arrow_failure)?);
        }
    }
    Ok(all)
}

/// Reads the input of a write: all at once, or row by row if it is paced.
pub(in crate::write) enum Reader {
    Whole(Option<Input>),
    /// Reads row by row. The charge is for the memory that the write needs to keep track of the rows read so far.
    Paced(Box<Paced>, Charge),
}

impl Reader {
    pub fn new(context: &StatementContext, input: Input, is_paced: bool) -> Result<Reader> {
        let plan = match input {
            Input::Read(plan) if is_paced => plan,
            input => return Ok(Reader::Whole(Some(input))),
        };
        // An input that calls only functions such as `nextval` has no channel.
        let session = context.routines.clone();
        let session = session.unwrap_or_else(|| routine_calls::channel().0);
        let rows = session.paced(|calls| {
            let context = StatementContext {
                routines: Some(calls),
                ..context.clone()
            };
            read::start(context, *plan)
                .try_flatten_stream()
                .boxed_local()
        });
        Ok(Reader::Paced(
            Box::new(rows),
            Charge::new(context.account()),
        ))
    }

    /// Returns the next rows with their memory charge. The caller must have written the earlier ones.
    pub async fn next(
        &mut self,
        context: &StatementContext,
    ) -> Result<Option<(Vec<RecordBatch>, Charge)>> {
        let (rows, memory) = match self {
            Reader::Paced(rows, memory) => (rows, memory),
            Reader::Whole(input) => match input.take() {
                Some(input) => return read_all(context, input).await.map(Some),
                None => return Ok(None),
            },
        };
        let Some(batch) = context.deadline.guard(Box::pin(rows.next())).await?? else {
            return Ok(None);
        };
        // A row may be a slice of a larger batch.
        let columns = batch.columns().iter();
        memory.add(
            columns
                .map(|own| own.to_data().get_slice_memory_size().unwrap_or(0))
                .sum(),
        )?;
        check_size(context, memory.bytes())?;
        context.wait_for_sequences().await?;
        Ok(Some((vec![batch], Charge::new(context.account()))))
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
    fn unchanged(&self, batches: Vec<RecordBatch>) -> Result<Vec<RecordBatch>> {
        let unchanged = |rows| crate::write::unchanged(self.context, &self.sink.sink, rows);
        batches.into_iter().map(unchanged).collect()
    }

    async fn write(&mut self, batches: &[RecordBatch]) -> Result<()> {
        let is_instead = self.plan.triggers.are_instead();
        if !is_instead && self.plan.triggers.is_row_by_row() {
            self.lock(batches).await?;
        }
        for batch in batches {
            for row in 0..batch.num_rows() {
                self.context.deadline.check()?;
                if is_instead {
                    self.instead(batch, row).await?
                } else {
                    self.row(batch, row).await?
                }
            }
        }
        Ok(())
    }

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

    /// Returns a row for its `BEFORE` triggers. Fails with 27000 or 21000 if a routine or another part of the statement
    /// has changed it. They would get an outdated `OLD`, and if they skipped the row, no write would notice.
    async fn candidate(&self, batch: &RecordBatch, at: usize) -> Result<Candidate> {
        let row = self.sink.candidate(batch, at)?;
        let numbers = self.context.writes_as(self.command);
        let has_called = numbers.first < numbers.command;
        let first = (self.plan.triggers.of(Timing::Before, true, row.event)).next();
        let may_be_changed = first.is_some() && (has_called || self.command.has_parts());
        if let Some(read) = self.sink.version(batch, at)?.filter(|_| may_be_changed) {
            let rows = LockRows {
                collection: self.plan.target.collection.id,
                rows: vec![read],
                lock: Lock::NoKeyUpdate,
                waiting: LockWaiting::Wait,
            };
            if Box::pin(lock_rows(self.context, self.command, rows)).await? == [Locked::Rewritten] {
                return Err(if has_called {
                    // PostgreSQL speaks of an update here, also for a deletion.
                    changed_by_routine(false)
                } else {
                    changed_twice()
                });
            }
        }
        Ok(row)
    }

    /// Fires the row triggers of one timing, each with the row that the one before has returned. False if one skips the row.
    async fn fire(&self, timing: Timing, row: &mut Candidate) -> Result<bool> {
        let table = &self.plan.target.collection;
        if let Some(new) = row.new.as_deref().filter(|_| self.sink.domains.is_some()) {
            let routines = self.context.rules_of(table);
            let checked = Box::pin(self.sink.check_domains(new, &routines));
            self.context.deadline.guard(checked).await??;
        }
        for trigger in self
            .plan
            .triggers
            .of(timing, true, row.event)
            .filter(|_| are_fired(self.context))
        {
            let (old, new) = (row.old.as_deref(), row.new.as_deref());
            if !self
                .context
                .fires(trigger, (old, new), self.context.nested_role())
                .await?
            {
                continue;
            }
            let mut invocation = invocation(table, trigger, self.context.nested_role());
            if let Some(data) = &mut invocation.trigger {
                (data.old, data.new) = (row.old.clone(), row.new.clone());
                data.is_second_row = self.view_rows == 2;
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
        self.view_rows += 1;
        if !self.fire(Timing::InsteadOf, &mut row).await? {
            return Ok(());
        }
        let (sink, batch) = (self.sink.clone(), batch.clone());
        let returned = move || sink.returned(&batch, at, row.new.as_deref());
        let returning = self.compute(returned).await?;
        self.count(1, returning).await
    }

    async fn row(&mut self, batch: &RecordBatch, at: usize) -> Result<()> {
        let existing = self.sink.version(batch, at)?;
        if existing
            .as_ref()
            .is_some_and(|row| self.written.contains(&row.key))
        {
            // A row that joins several times is changed once.
            return match self.plan.kind {
                plan::Command::Merge => Err(merged_twice()),
                _ => Ok(()),
            };
        }
        let mut new = None;
        if self.plan.triggers.is_row_by_row() {
            let mut row = self.candidate(batch, at).await?;
            if !self.fire(Timing::Before, &mut row).await? {
                return Ok(());
            }
            new = row.new;
        }
        let row = budget::scope(|| self.sink.with_values(batch, at, new.as_deref()))?;
        let written = match self.context.fold(&self.sink.sink, row.clone()).await {
            // The statement's own command finds out if a trigger has changed the row since it was read.
            Ok(Folded::Staged(staged)) if existing.is_some() => {
                self.stage(self.context, staged).await
            }
            Ok(Folded::Staged(staged)) => self.stage(&self.next_command(), staged).await,
            Ok(Folded::Writes(writes)) => self.insert(writes).await,
            Err(failure) => Err(failure),
        };
        if self.may_tell_hidden_values(&written) {
            let (event, new) = (self.sink.event(&row, 0), self.sink.new_values(&row, 0)?);
            Box::pin(self.check_access(event, new)).await?;
        }
        written
    }

    /// Whether the session is restricted, and a trigger or a rule can look up values that it could not read otherwise.
    fn looks_up(&self) -> bool {
        self.context.info.inputs.is_restricted && {
            let catalog = self.command.transaction.catalog();
            let routine = |id| catalog.routine_by_id(id).cloned();
            self.sink.sink.checks.calls_routines()
                || has_trusted_before_trigger(&self.plan.target.collection, routine)
        }
    }

    /// Whether a row was refused by a constraint or a limit, after values were looked up for it. Which of them has refused
    /// it can depend on those values.
    fn may_tell_hidden_values(&self, written: &Result<()>) -> bool {
        let is_refusal =
            |own: &Failure| matches!(own.sqlstate().get(..2), Some("22" | "23" | "54"));
        written.as_ref().is_err_and(is_refusal) && self.looks_up()
    }

    /// Checks the policies and the references of a row that a constraint has refused. Their errors must come first, or the
    /// constraint would tell about a row that the client may not refer to (S1).
    async fn check_access(&self, event: Event, mut new: Vec<Value>) -> Result<()> {
        if event == Event::Delete {
            return Ok(());
        }
        let (context, table) = (self.next_command(), &self.plan.target.collection);
        let routines = context.rules_of(table);
        let generated = self.sink.fill_generated(&mut new, &routines);
        context.deadline.guard(generated).await??;
        if let Some(checks) = self.plan.checks {
            check_queries::unwritten(self.context, checks, event, &new).await?;
        }
        foreign_key::check_unwritten(&context, table, new).await
    }

    /// Checks the references of a row that `ON CONFLICT` may keep from being inserted. What a trigger has written or looked
    /// up by a forged reference would otherwise stay, or reach the update (S1).
    async fn check_proposed(&self, context: &StatementContext, write: &RowWrite) -> Result<()> {
        let (table, mut write) = (&self.plan.target.collection, write.clone());
        let RowAction::Insert { row, on_conflict } = &mut write.action else {
            return Ok(());
        };
        let mut arbiters = self.plan.arbiters.as_ref().map(|own| Arbiters {
            queried: None,
            ..own.clone()
        });
        let mut is_upsert = false;
        for action in arbiters
            .iter_mut()
            .map(|own| &mut own.on_conflict)
            .chain([on_conflict])
        {
            if !matches!(action, OnConflict::Fail) {
                (*action, is_upsert) = (OnConflict::Nothing, true);
            }
        }
        if !is_upsert {
            return Ok(());
        }
        let (row, columns) = (RowView::new(row)?, table.columns.iter().enumerate());
        let values = columns.map(|(at, column)| Ok(row.column(at, &column.data_type)?.to_owned()));
        let values = values.collect::<Result<_>>()?;
        let target = Target {
            collection: table.clone(),
            returning: None,
        };
        let inserted = decided(
            context,
            &target,
            &[],
            arbiters,
            self.queries(None),
            vec![write],
        )
        .await?;
        let may_be_excluded = self
            .plan
            .arbiters
            .iter()
            .any(|own| !own.exclusions.is_empty());
        if inserted.rows.is_empty() || may_be_excluded {
            foreign_key::check_unwritten(context, table, values).await
        } else {
            Ok(())
        }
    }

    fn queries<'q>(&'q self, checks: Option<&'q CheckQueries>) -> Queries<'q> {
        let context = self.context;
        Queries { context, checks }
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
            check_queries::proposed(self.context, checks, &writes).await?;
        }
        if !table.references.is_empty() && self.looks_up() {
            for write in &writes {
                Box::pin(self.check_proposed(&context, write)).await?;
            }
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
            self.queries(checks),
            writes.clone(),
        )
        .await?;
        let (command, unchanged) = (
            context.require_command()?,
            std::mem::take(&mut staged.unchanged),
        );
        let proposed = staged
            .changes
            .first()
            .and_then(|change| change.after.as_ref());
        if let (Some(arbiters), Some(row)) = (&self.plan.arbiters, proposed) {
            for index in arbiters.exclusions.iter() {
                let row = (row, self.plan.watched);
                if Box::pin(exclusion::excludes(&context, table, index, row)).await? {
                    return Ok(());
                }
            }
        }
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

    /// One row of an `ON CONFLICT DO UPDATE` with `BEFORE UPDATE` triggers, or with rules that call routines. `staged`:
    /// what it would do without them.
    async fn upsert(
        &mut self,
        context: &StatementContext,
        mut staged: Staged,
        writes: Vec<RowWrite>,
    ) -> Result<()> {
        let (old, new, row) = match (staged.changes.pop(), staged.rows.into_iter().next()) {
            (
                Some(Change {
                    before: Some(old),
                    after: Some(new),
                }),
                Some(row),
            ) => (old, new, row),
            (Some(_), _) => return self.stage_resolved(context, context, writes).await,
            (None, _) => return Ok(()),
        };
        let (command, target) = (context.require_command()?, &self.plan.target);
        let read = version_of(row).into_iter().collect();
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
        let refused = context.info.inputs.is_restricted.then(|| new.clone());
        let write = if sink.sink.checks.calls_routines() {
            let routines = context.rules_of(&target.collection);
            let upserted = Box::pin(sink.upserted_calling(&key, &old, new, &routines));
            context.deadline.guard(upserted).await?
        } else {
            self.compute(move || sink.upserted(&key, &old, new.clone()))
                .await
        };
        let written = match write {
            Ok(write) => {
                self.stage_resolved(context, self.context, vec![write])
                    .await
            }
            Err(failure) => Err(failure),
        };
        if let Some(new) = refused.filter(|_| self.may_tell_hidden_values(&written)) {
            Box::pin(self.check_access(Event::Update, new)).await?;
        }
        written
    }

    /// Writes the outcome of an upsert with the command of `writer`. That of `reader` has found the conflict, and reads the
    /// same versions again.
    async fn stage_resolved(
        &mut self,
        reader: &StatementContext,
        writer: &StatementContext,
        writes: Vec<RowWrite>,
    ) -> Result<()> {
        let arbiters = self.plan.arbiters.as_ref().map(Arbiters::resolved);
        let (target, watched) = (&self.plan.target, self.plan.watched);
        let staged = decided(
            reader,
            target,
            watched,
            arbiters,
            self.queries(None),
            writes,
        )
        .await?;
        self.stage(writer, staged).await
    }

    /// Writes one row, its unique entries, its versions and its entry in the outbox.
    async fn stage(&mut self, context: &StatementContext, staged: Staged) -> Result<()> {
        let command = context.require_command()?;
        if let Some(checks) = self.plan.checks {
            check_queries::staged(self.context, checks, self.plan.kind, &staged.rows).await?;
        }
        command.check_seen(&staged.rows)?;
        let table = &self.plan.target.collection;
        self.command
            .record_moves(table, self.plan.kind, &staged.rows);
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
        let written = (table, self.plan.watched);
        foreign_key::check_before_routines(context, command, written, &staged.changes).await?;
        Box::pin(crate::write::history::record(
            context,
            command,
            &self.plan.target.collection,
            &staged.changes,
        ))
        .await?;
        Box::pin(sync::record_at_once(
            context,
            command,
            self.plan.statement,
            &self.plan.target.collection,
            &staged.changes,
        ))
        .await?;
        self.changes.extend(staged.changes);
        self.count(staged.affected, staged.returning).await
    }

    /// Counts written rows, and makes the calls of their `RETURNING`.
    async fn count(&mut self, affected: u64, returning: Option<RecordBatch>) -> Result<()> {
        self.done.affected += affected;
        if let Some(routines) = self.context.routines.as_ref().filter(|_| affected > 0) {
            routines.note_written();
        }
        if let Some(mut rows) = returning.filter(|rows| rows.num_rows() > 0) {
            if let Some(calls) = self
                .plan
                .target
                .returning
                .as_ref()
                .and_then(|own| own.calls.as_ref())
            {
                let routines = self
                    .context
                    .require_routines()?
                    .port(self.context.nested_role());
                rows = calls.call(&rows, &*routines).await?;
            }
            self.memory.add(rows.get_array_memory_size())?;
            self.done.returning.push(rows);
        }
        Ok(())
    }
}
