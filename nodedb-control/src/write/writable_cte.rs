//! Runs a statement whose WITH clause writes, or whose subqueries lock rows.
//!
//! All parts have one command number and one snapshot, so each sees the tables as they were before the statement. They
//! share one pipeline, whose later stages run after the last part. A conflict undoes the whole statement, and it runs
//! again. So does a row that has changed before it could be locked; it keeps its locks.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_bridge::account::Charge;
use nodedb_expr::catalog::VirtualTable;
use nodedb_planner::plan::Plan;
use nodedb_types::{CollectionId, Failure, Result, SqlState};

use super::pipeline::{Form, Pipeline};
use super::staged::{CONFLICT_TRIES, is_unseen_duplicate, try_again};
use super::{Done, autocommit, row_locks};
use crate::execute::read;
use crate::transaction::locks::table;
use crate::transaction::{Command, StatementContext};

/// A statement that is planned and run as a sequence of parts. Used for data-modifying `WITH` clauses and for
/// row-locking subqueries.
pub trait Parts {
    /// Returns how many sub-statements run before the main statement.
    fn before(&self) -> usize;

    /// Whether the rows that the sub-statement at position `at` changes count for the command tag.
    fn is_counted(&self, at: usize) -> bool;

    /// Returns the tables that a data-modifying `WITH` query writes, over all of its sub-statements.
    fn collections(&self) -> Vec<CollectionId>;

    /// Plans the sub-statement at position `at`, such as a write in a `WITH` clause. `written` holds the rows that the
    /// earlier sub-statements have returned.
    fn plan(
        &self,
        at: usize,
        written: &[Arc<dyn VirtualTable>],
    ) -> impl Future<Output = Result<Plan>>;

    /// Turns the rows that sub-statement number `at` has returned into a virtual table. Pass that table to
    /// [`Parts::plan`], so that later sub-statements can read it.
    fn written(&self, at: usize, rows: Vec<RecordBatch>) -> Result<Arc<dyn VirtualTable>>;

    /// Prepares for a retry of the statement, before its sub-statements are planned again. If safe, it makes the
    /// `nextval` values of the failed attempt available again.
    fn again(&self);
}

/// Runs a statement with a data-modifying `WITH` clause or row-locking subqueries, and returns the result of its last
/// part. All parts run in the caller's transaction, or in one new transaction if there is none.
pub async fn run(context: &StatementContext, parts: &impl Parts) -> Result<Done> {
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
}

async fn within(context: &StatementContext, command: &Command, parts: &impl Parts) -> Result<Done> {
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
    parts: &impl Parts,
    arbiters: &mut Vec<String>,
) -> Result<Done> {
    let command = &command.clone().at_one_snapshot();
    let mut context = context.clone();
    context.command = Some(command.clone());
    let context = &context;
    let (mut written, mut pipeline) = (Vec::new(), Pipeline::default());
    // Rows that parts hold for those behind them.
    let mut memory = Vec::new();
    let mut last = Done::default();
    let mut has_only_locked = true;
    for at in 0..=parts.before() {
        let plan = parts.plan(at, &written).await?;
        let is_only_write = has_only_locked && at == parts.before();
        has_only_locked &= matches!(plan, Plan::Lock(_));
        let done = match plan {
            Plan::Write(plan) => {
                arbiters.extend(plan.takes_conflicts_of());
                context.wait_for_sequences().await?;
                let form = match is_only_write && !plan.is_tracked() {
                    true => Form::InPlace,
                    false => Form::Tracked,
                };
                Box::pin(pipeline.write(context, command, *plan, form)).await?
            }
            Plan::Lock(plan) => Box::pin(row_locks::part(context, command, &plan)).await?,
            plan => {
                let rows = read::collect(context.clone(), plan).await?;
                let mut memory = Charge::new(context.account());
                memory.add(rows.iter().map(RecordBatch::get_array_memory_size).sum())?;
                Done {
                    affected: 0,
                    returning: rows,
                    memory: Some(memory),
                }
            }
        };
        if at < parts.before() {
            last.affected += if parts.is_counted(at) {
                done.affected
            } else {
                0
            };
            written.push(parts.written(at, done.returning)?);
            memory.extend(done.memory);
        } else {
            last = Done {
                affected: last.affected + done.affected,
                ..done
            };
        }
    }
    pipeline.finish(context, command).await?;
    Ok(last)
}
