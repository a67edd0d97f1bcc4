//! Runs a statement whose WITH clause writes, or whose subqueries lock rows.
//!
//! All parts have one command number and one snapshot, so each sees the tables as they were before the statement. They
//! share one pipeline, whose later stages run after the last part. A conflict undoes the whole statement, and it runs
//! again. So does a row that has changed before it could be locked; it keeps its locks.
//!
//! A correlated subquery that locks rows has no turn. The query around it calls it through the channel of routine calls,
//! and these requests are served here, so that they have the statement's snapshot too.

use std::cell::RefCell;
use std::collections::HashSet;
use std::sync::Arc;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, Int64Type};
use futures::StreamExt;
use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::budget::account::Charge;
use nodedb_expr::catalog::VirtualTable;
use nodedb_planner::plan::trigger::Input;
use nodedb_planner::plan::{Plan, merged_twice};
use nodedb_query::PartKind;
use nodedb_types::arrow_map::value_at;
use nodedb_types::value::Record;
use nodedb_types::{CollectionId, DataType, Failure, Result, SqlState, Value};

use super::pipeline::{Form, Pipeline};
use super::staged::{CONFLICT_TRIES, is_unseen_duplicate, try_again};
use super::trigger::row_by_row::Reader;
use super::{Done, autocommit, row_locks};
use crate::execute::read;
use crate::transaction::locks::table;
use crate::transaction::routine_calls::{Invocation, Request, Returned};
use crate::transaction::{Command, StatementContext};

/// A statement that is planned and run as a sequence of parts. Used for data-modifying `WITH` clauses and for
/// row-locking subqueries.
pub trait Parts {
    /// Returns how many sub-statements run before the main statement.
    fn before(&self) -> usize;

    /// Tells how the sub-statement at position `at` runs.
    fn kind(&self, at: usize) -> PartKind;

    /// Returns the tables that a data-modifying `WITH` query writes, over all of its sub-statements.
    fn collections(&self) -> Vec<CollectionId>;

    /// Plans the sub-statement at position `at`, such as a write in a `WITH` clause. `written` holds the rows that the
    /// earlier sub-statements have returned.
    fn plan<'a>(
        &'a self,
        at: usize,
        written: &'a [Arc<dyn VirtualTable>],
    ) -> LocalBoxFuture<'a, Result<Plan>>;

    /// Plans the correlated subquery at position `at` for the outer row with the values `outer`.
    fn plan_correlated<'a>(
        &'a self,
        at: usize,
        outer: Vec<Value>,
        written: &'a [Arc<dyn VirtualTable>],
    ) -> LocalBoxFuture<'a, Result<Plan>>;

    /// Turns the rows that sub-statement number `at` has returned into a virtual table. Pass that table to
    /// [`Parts::plan`], so that later sub-statements can read it.
    fn written(&self, at: usize, rows: Vec<RecordBatch>) -> Result<Arc<dyn VirtualTable>>;

    /// Prepares for a retry of the statement, before its sub-statements are planned again. If safe, it makes the
    /// `nextval` values of the failed attempt available again.
    fn again(&self);
}

/// Runs a statement with a data-modifying `WITH` clause or row-locking subqueries, and returns the result of its last
/// part. All parts run in the caller's transaction, or in one new transaction if there is none.
pub fn run<'a>(
    context: &'a StatementContext,
    parts: &'a dyn Parts,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        if let Some(command) = &context.command {
            return within(context, command, parts).await;
        }
        autocommit::run(
            context,
            context.isolation,
            async |context, command, tries| {
                if tries > 0 {
                    parts.again();
                }
                within(context, command, parts).await
            },
        )
        .await
    })
}

async fn within(context: &StatementContext, command: &Command, parts: &dyn Parts) -> Result<Done> {
    for collection in parts.collections() {
        table::enter_planned(context, collection).await?;
    }
    let (mut context, mut command) = (context.clone(), command.clone());
    let (mut tries, mut conflicts) = (0, 0);
    loop {
        context.deadline.check()?;
        let mut arbiters = Vec::new();
        // It also keeps what the parts see: what follows from their writes has higher numbers.
        let undo_point = command.cursor();
        let done = attempt(&context, &command, parts, &mut arbiters).await;
        // An ON CONFLICT may meet a key that has come since its snapshot.
        let came_between = |failure: &Failure| {
            !arbiters.is_empty()
                && !command.transaction_ref.keeps_snapshot
                && failure.code() == SqlState::UniqueViolation
        };
        let failure = match done {
            Err(failure) if came_between(&failure) && conflicts < CONFLICT_TRIES => {
                conflicts += 1;
                failure
            }
            Err(failure) if is_unseen_duplicate(&failure) => {
                return Err(command.unseen_duplicate(failure, &arbiters));
            }
            Err(failure) if failure.retry() => failure,
            other => return other,
        };
        tries += 1;
        try_again(&mut context, &mut command, undo_point, tries, failure).await?;
        parts.again();
    }
}

async fn attempt(
    context: &StatementContext,
    command: &Command,
    parts: &dyn Parts,
    arbiters: &mut Vec<String>,
) -> Result<Done> {
    let command = &command.clone().at_one_snapshot();
    let mut own = context.clone();
    own.command = Some(command.clone());
    let mut requests = None;
    if (0..parts.before()).any(|at| parts.kind(at) == PartKind::Correlated) {
        let (calls, queue) = context.require_routines()?.intercepted();
        (own.routines, requests) = (Some(calls), Some(queue));
    }
    let attempt = &Attempt {
        context: &own,
        command,
        parts,
        written: RefCell::default(),
    };
    let work = Box::pin(attempt.run(arbiters));
    let Some(requests) = requests else {
        return work.await;
    };
    let session = context.require_routines()?;
    // A subquery can call another one, so requests overlap.
    let served = requests.for_each_concurrent(None, move |request: Request| async move {
        let first = request.calls.first();
        match first.and_then(|call| call.callee.locking_part()) {
            Some(at) => {
                let rows = attempt.lock_for_each(at, request.calls).await;
                // The query may have ended meanwhile.
                let _ = request.answer.send(rows);
            }
            None => session.forward(request).await,
        }
    });
    match select(work, Box::pin(served)).await {
        Either::Left((done, _)) => done,
        Either::Right(((), work)) => work.await,
    }
}

/// One run of a statement's parts.
struct Attempt<'a> {
    context: &'a StatementContext,
    command: &'a Command,
    parts: &'a dyn Parts,
    /// The rows of each part that has had its turn.
    written: RefCell<Vec<Arc<dyn VirtualTable>>>,
}

impl Attempt<'_> {
    async fn plan(&self, at: usize) -> Result<Plan> {
        let written = self.written.borrow().clone();
        self.parts.plan(at, &written).await
    }

    async fn run(&self, arbiters: &mut Vec<String>) -> Result<Done> {
        let (parts, mut pipeline) = (self.parts, Pipeline::default());
        // Rows that parts hold for those behind them.
        let mut memory = Vec::new();
        let (mut affected, mut has_only_locked) = (0, true);
        for at in 0..parts.before() {
            let done = match parts.kind(at) {
                PartKind::Correlated | PartKind::Paced => Done::default(),
                _ => {
                    let plan = self.plan(at).await?;
                    has_only_locked &= matches!(plan, Plan::Lock(_));
                    self.part(plan, &mut pipeline, arbiters, false).await?
                }
            };
            if parts.kind(at) == PartKind::Counted {
                affected += done.affected;
            }
            let rows = parts.written(at, done.returning)?;
            self.written.borrow_mut().push(rows);
            memory.extend(done.memory);
        }
        // Its steps have run without rows by now, which has fired their statement triggers.
        if let Some(at) = (0..parts.before()).find(|at| parts.kind(*at) == PartKind::Paced) {
            affected += Box::pin(self.paced(at, &mut pipeline)).await?;
        }
        let plan = self.plan(parts.before()).await?;
        let mut last = self
            .part(plan, &mut pipeline, arbiters, has_only_locked)
            .await?;
        last.affected += affected;
        pipeline.finish(self.context, self.command).await?;
        Ok(last)
    }

    /// Runs one part. `is_only_write`: the statement has no other write.
    async fn part(
        &self,
        plan: Plan,
        pipeline: &mut Pipeline,
        arbiters: &mut Vec<String>,
        is_only_write: bool,
    ) -> Result<Done> {
        let (context, command) = (self.context, self.command);
        match plan {
            Plan::Write(plan) => {
                arbiters.extend(plan.takes_conflicts_of());
                context.wait_for_sequences().await?;
                let form = if is_only_write && !plan.is_tracked() {
                    Form::InPlace
                } else {
                    Form::Tracked
                };
                Box::pin(pipeline.write(context, command, *plan, form)).await
            }
            Plan::Lock(plan) => Box::pin(row_locks::part(context, command, &plan)).await,
            plan => {
                let rows = read::collect(context.clone(), plan).await?;
                let mut memory = Charge::new(context.account());
                memory.add(rows.iter().map(RecordBatch::get_array_memory_size).sum())?;
                Ok(Done {
                    affected: 0,
                    returning: rows,
                    memory: Some(memory),
                })
            }
        }
    }

    /// Reads the rows of the paced part `at`, and runs the step of each. Returns the number of changed rows.
    async fn paced(&self, at: usize, pipeline: &mut Pipeline) -> Result<u64> {
        let (context, parts) = (self.context, self.parts);
        let later = at..parts.before();
        let steps = Vec::from_iter(later.filter(|at| parts.kind(*at) == PartKind::Counted));
        let input = Input::Read(Box::new(self.plan(at).await?));
        let mut input = Reader::new(context, input, true)?;
        let (mut changed, mut affected) = (HashSet::new(), 0);
        while let Some((batches, _memory)) = input.next(context).await? {
            for batch in &batches {
                let last = &batch.columns()[batch.num_columns() - 3..];
                for row in 0..batch.num_rows() {
                    context.deadline.check()?;
                    if last[0].is_valid(row) {
                        let key = last[0].as_binary::<i32>().value(row).to_vec();
                        if !changed.insert((key, last[1].as_primitive::<Int64Type>().value(row))) {
                            return Err(merged_twice());
                        }
                    }
                    let rows = parts.written(at, vec![batch.slice(row, 1)])?;
                    self.written.borrow_mut()[at] = rows;
                    let step = last[2].as_primitive::<Int32Type>().value(row);
                    let plan = self.plan(steps[step as usize]).await?;
                    let done = self.part(plan, pipeline, &mut Vec::new(), false).await?;
                    affected += done.affected;
                }
            }
        }
        Ok(affected)
    }

    /// Runs the correlated subquery `at` for each call. Returns the rows that it has locked, as row values.
    async fn lock_for_each(&self, at: usize, calls: Vec<Invocation>) -> Result<Vec<Returned>> {
        let mut results = Vec::new();
        for call in calls {
            let written = self.written.borrow().clone();
            let plan = self.parts.plan_correlated(at, call.arguments, &written);
            let (Plan::Lock(plan), DataType::Record(of)) = (plan.await?, call.callee.returns)
            else {
                return Err(Failure::internal("a call of a part that locks no rows"));
            };
            let done = Box::pin(row_locks::part(self.context, self.command, &plan)).await?;
            let (fields, mut rows) = (of.fields().unwrap_or_default(), Vec::new());
            for batch in &done.returning {
                for row in 0..batch.num_rows() {
                    let cells = batch.columns().iter().zip(fields.iter());
                    let values = cells.map(|(cells, field)| value_at(cells, row, &field.data_type));
                    let values = values.collect::<Result<Vec<_>>>()?;
                    rows.push(Value::Record(Record::new(of, &values)?));
                }
            }
            results.push(Returned::Set(rows));
        }
        Ok(results)
    }
}
