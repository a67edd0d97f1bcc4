//! Writes. [`write()`] chooses one of three paths, and each is atomic.
//!
//! 1. Rows on one core that fit one frame of its log are one [`Op::Write`].
//! 2. Other rows are staged on their cores and committed in two phases. After a conflict the statement runs again at a
//!    new snapshot.
//! 3. In a transaction, the write passes the stages of `pipeline` and waits for locks. A statement gets a transaction
//!    of its own (`autocommit`) for one of the reasons in `path`, or after repeated conflicts.
//!
//! [`key_operation`] and [`batch`] serve protocols without SQL, and [`load`] serves a large COPY or INSERT.

pub mod audit;
mod autocommit;
pub mod batch;
mod check_queries;
mod embedding;
pub mod exclusion;
mod foreign_key;
mod history;
mod insert_query;
mod job;
pub mod key_operation;
pub mod load;
mod new_rows;
mod optimistic;
mod partitions;
mod path;
pub mod peer;
mod pipeline;
mod portion;
pub mod row_locks;
pub mod staged;
pub mod sync;
pub mod topic;
mod tracked;
pub mod trigger;
pub mod unique;
pub mod writable_cte;

use std::rc::Rc;
use std::sync::Arc;

use arrow::array::RecordBatch;
use futures::StreamExt;
use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::plan::{Get, RowAction, RowWrite, StagedRow, WriteBatch};
use nodedb_bridge::request::{Op, Statement};
use nodedb_planner::plan::{
    Arbiters, Change, Command, Folded, Plan, Returning, SinkKind, Staged, Staging, Taken,
    WritePlan, WriteSource, existing_output,
};
use nodedb_types::limits::{SCOPE_FREE_BYTES, STATEMENT_RETRIES_MAX, WAL_FRAME_BYTES_MAX};
use nodedb_types::{CoreId, Failure, Result, ShardId, SqlState, threshold};

use self::path::{Path, Properties};
use crate::execute::compute::{is_large, offload};
use crate::execute::nested::{Replan, Writer};
use crate::execute::read;
use crate::node::Counters;
use crate::node::activity::now_us;
use crate::transaction::counting::CountedWrite;
use crate::transaction::locks::table;
use crate::transaction::{StatementContext, admission, two_phase};

pub use foreign_key::{can_refer, compared, mixes_nulls, not_present};
pub use staged::write_system;
pub use tracked::is_identical;
pub use unique::{Entries, put as put_hidden};

/// Rows of one turn's write: they fit one frame of the log, with their before images beside them.
const ONE_TURN_BYTES_MAX: usize = WAL_FRAME_BYTES_MAX / 2 - 4096;

/// First pause before a statement is tried again, nanoseconds; it doubles with each try.
const BACKOFF_NS: u64 = 500_000;

/// Runs of a statement that meets rows locked by others, before it waits for their locks.
const UNLOCKED_TRIES: u32 = 2;

/// How often a statement with ON CONFLICT is tried again when a key is there at its Prepare that was
/// not when it was looked for.
const CONFLICT_RETRIES_MAX: u32 = 8;

/// The result of a write: the number of affected rows, and the rows of `RETURNING`.
#[derive(Debug, Default)]
pub struct Done {
    pub affected: u64,
    /// The rows that the `RETURNING` clause sends to the client. Its expressions are already evaluated.
    pub returning: Vec<RecordBatch>,
    /// Counts the `RETURNING` rows against the memory limit until it is dropped.
    pub memory: Option<Charge>,
}

/// Runs a write statement. Inside a transaction, the changes stay uncommitted. Otherwise they are committed before this
/// returns. `first` is the plan for the first attempt, and `again` builds a new plan for each retry after a conflict.
pub fn write<'a>(
    context: &'a StatementContext,
    first: WritePlan,
    again: &'a dyn Replan,
) -> LocalBoxFuture<'a, Result<Done>> {
    Box::pin(async move {
        admission::begin_write(context);
        match path::choose(Properties::of(context, &first)) {
            Path::OpenTransaction => {
                enter(context, &first).await?;
                staged::write(context, context.require_command()?, first, again).await
            }
            Path::OwnTransaction(reason) => {
                tracing::trace!(?reason, "a write gets a transaction of its own");
                staged::autocommit(context, first, again).await
            }
            Path::Direct => direct(context, first, again).await,
        }
    })
}

/// Runs a write without a transaction. After repeated conflicts it gets one, in which it waits for locks.
async fn direct(context: &StatementContext, first: WritePlan, again: &dyn Replan) -> Result<Done> {
    let mut context = context.clone();
    let shared = table::enter_planned(&context, first.collection.table_id()).await?;
    context.shared = shared.map(|held| Rc::new(held) as _);
    let takes_conflicts = first.takes_conflicts();
    // With ON CONFLICT a key is there already only if it came since it was looked for, or if the
    // statement itself changes another row's key to it.
    let mut conflicts = 0;
    let mut came_between = |failure: &Failure| {
        let is_conflict = takes_conflicts && failure.code() == SqlState::UniqueViolation;
        conflicts += u32::from(is_conflict);
        is_conflict && conflicts <= CONFLICT_RETRIES_MAX
    };
    let mut plan = first;
    let mut tries = 0;
    loop {
        context.deadline.check()?;
        let counted = CountedWrite::of(&plan);
        let failure = match attempt(&context, plan).await {
            Err(failure) if failure.retry() && tries < STATEMENT_RETRIES_MAX => failure,
            Err(failure) if came_between(&failure) => failure,
            other => return other.inspect(|done| context.count_write(counted, done.affected)),
        };
        // A changed schema is the session's to deal with: it binds the statement again.
        if context.stale() || failure.needs_new_plan() {
            return Err(failure);
        }
        tries += 1;
        Counters::add(&context.worker.node.counters.retries, 1);
        Box::pin(pause(&context, tries)).await?;
        plan = again.plan().await?;
        if tries >= UNLOCKED_TRIES && failure.code() == SqlState::SerializationFailure {
            context.shared = None;
            return staged::autocommit(&context, plan, again).await;
        }
    }
}

/// Takes the shared locks of the tables that a write in a transaction can change. If the catalog has changed, it fails so
/// that the session binds the statement again. So it must not be called inside a loop that only plans again.
async fn enter(context: &StatementContext, plan: &WritePlan) -> Result<()> {
    table::enter_planned(context, plan.collection.table_id()).await?;
    if let WriteSource::Partitions(write) = &plan.source {
        for leaf in write.leaves() {
            table::enter_planned(context, leaf).await?;
        }
    }
    Ok(())
}

/// A `Writer` that runs each nested write as a complete statement, with its own retries and constraint checks.
pub struct WholeStatement;

impl Writer for WholeStatement {
    async fn run(
        &mut self,
        context: &StatementContext,
        first: WritePlan,
        again: &dyn Replan,
    ) -> Result<()> {
        write(context, first, again).await.map(drop)
    }
}

/// Exponential backoff. The session id adds jitter.
async fn pause(context: &StatementContext, tries: u32) -> Result<()> {
    let spread = context.session.0 % 7 + 1;
    let ns = (BACKOFF_NS << tries.min(8)) * (8 + spread) / 16;
    let at = context.worker.runtime.now_ns() + ns;
    let sleep = context.worker.runtime.sleep_until(at);
    context.deadline.guard(sleep).await
}

async fn attempt(context: &StatementContext, mut plan: WritePlan) -> Result<Done> {
    context.wait_for_sequences().await?;
    if insert_query::can_load(context, &plan)
        && let Some(affected) = Box::pin(insert_query::run(context, &mut plan)).await?
    {
        return Ok(Done {
            affected,
            ..Done::default()
        });
    }
    match plan.source {
        WriteSource::Keyed(rows) => {
            keyed(
                context,
                Target {
                    collection: plan.collection,
                    returning: plan.returning,
                },
                rows,
            )
            .await
        }
        WriteSource::RowByRow(_) | WriteSource::Ready { .. } | WriteSource::Partitions(_) => Err(
            Failure::internal("a tracked write outside of a transaction"),
        ),
        WriteSource::Read { read, sink } => {
            let target = Target {
                collection: plan.collection,
                returning: plan.returning,
            };
            // On the heap like all that is longer than a write by key, which most writes are: their
            // future is moved, and should have no room for the others.
            Box::pin(from_read(context, target, *read, &sink)).await
        }
    }
}

/// The table that a write changes, and its `RETURNING` clause.
pub struct Target {
    collection: Arc<nodedb_types::Collection>,
    returning: Option<Arc<nodedb_planner::plan::Returning>>,
}

/// What a write has read.
enum Drained {
    /// Writes by full key, each key once.
    Writes(Vec<RowWrite>),
    Staged {
        rows: Vec<StagedRow>,
        /// What the client is told once they are written.
        done: Done,
        changes: Vec<Change>,
    },
}

async fn from_read(
    context: &StatementContext,
    target: Target,
    plan: Plan,
    sink: &Arc<nodedb_planner::plan::Sink>,
) -> Result<Done> {
    match drain(context, plan, sink).await? {
        Drained::Writes(writes) => keyed(context, target, writes).await,
        Drained::Staged { rows, done, .. } => {
            commit(context, &target, rows).await?;
            Ok(done)
        }
    }
}

/// Reads all that a write is made from.
async fn drain(
    context: &StatementContext,
    plan: Plan,
    sink: &Arc<nodedb_planner::plan::Sink>,
) -> Result<Drained> {
    fold_all(context, read::start(context.clone(), plan).await?, sink).await
}

/// Hands each batch to the sink.
async fn fold_all(
    context: &StatementContext,
    mut batches: impl futures::Stream<Item = Result<RecordBatch>> + Unpin,
    sink: &Arc<nodedb_planner::plan::Sink>,
) -> Result<Drained> {
    let deadline = context.deadline.clone();
    let mut writes = Vec::new();
    let mut staged = Staged::default();
    let mut returning = Vec::new();
    let account = context.account();
    let (mut held, mut memory) = (Charge::new(account.clone()), Charge::new(account));
    let mut bytes = 0;
    while let Some(batch) = deadline.guard(batches.next()).await? {
        let more = match context
            .fold(sink, unchanged(context, sink, batch?)?)
            .await?
        {
            Folded::Writes(rows) => {
                let more = rows.iter().map(write_bytes).sum();
                writes.extend(rows);
                more
            }
            Folded::Staged(part) => {
                let more = part.rows.iter().map(two_phase::staged_bytes).sum();
                staged.rows.extend(part.rows);
                staged.affected += part.affected;
                staged.changes.extend(part.changes);
                if let Some(rows) = part.returning {
                    memory.add(rows.get_array_memory_size())?;
                    returning.push(rows);
                }
                more
            }
        };
        bytes += more;
        check_size(context, bytes)?;
        held.add(more)?;
    }
    context.wait_for_sequences().await?;
    if !writes.is_empty() {
        return sink.check_distinct(writes).map(Drained::Writes);
    }
    sink.check_once(&staged.rows)?;
    Ok(Drained::Staged {
        rows: staged.rows,
        done: Done {
            affected: staged.affected,
            returning,
            memory: Some(memory),
        },
        changes: staged.changes,
    })
}

/// Returns the input rows of a write without those that an earlier part of its statement has changed. As in PostgreSQL,
/// `UPDATE` and `DELETE` skip them, and `MERGE` and `ON CONFLICT` fail.
fn unchanged(
    context: &StatementContext,
    sink: &nodedb_planner::plan::Sink,
    rows: RecordBatch,
) -> Result<RecordBatch> {
    match (&context.command, &sink.kind) {
        (Some(command), SinkKind::Update | SinkKind::Delete) => {
            command.without_changed(sink.collection.id, rows)
        }
        _ => Ok(rows),
    }
}

/// What the client is told of rows that were staged at once.
fn done_of(
    context: &StatementContext,
    affected: u64,
    returning: Option<RecordBatch>,
) -> Result<Done> {
    let mut memory = Charge::new(context.account());
    if let Some(rows) = &returning {
        memory.add(rows.get_array_memory_size())?;
    }
    Ok(Done {
        affected,
        returning: returning.into_iter().collect(),
        memory: Some(memory),
    })
}

/// Writes by full key.
async fn keyed(context: &StatementContext, target: Target, rows: Vec<RowWrite>) -> Result<Done> {
    if rows.is_empty() {
        return Ok(Done::default());
    }
    let bytes: usize = rows.iter().map(write_bytes).sum();
    check_size(context, bytes)?;
    let core = context.worker.dispatcher.single_core(&rows);
    // A write that one core commits by itself cannot wait for a permit.
    let core = core.filter(|_| !admission::is_large(context, rows.len(), bytes as u64));
    // What RETURNING computes may fail, and then nothing is written.
    let returning = target.returning.as_ref();
    let is_plain =
        returning.is_none_or(|r| r.projection.is_plain() && !r.projection.repeats_columns());
    if let Some(core) = core.filter(|_| is_plain && bytes <= threshold(ONE_TURN_BYTES_MAX, 64)) {
        return one_turn(context, core, target, rows).await;
    }
    if returning.is_none()
        && load::suits(&rows, bytes)
        && Box::pin(load::insert(context, &target.collection, &rows)).await?
    {
        return Ok(Done {
            affected: rows.len() as u64,
            ..Done::default()
        });
    }
    Box::pin(over_cores(context, target, rows)).await
}

/// Writes by full key that one turn of one core does not take.
async fn over_cores(
    context: &StatementContext,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    let (statement, _guard) = context.snapshot();
    let existing = existing(context, &statement, &target, &rows, Vec::new()).await?;
    let staged = stage(context, &target, &[], None, rows, existing).await?;
    let done = done_of(context, staged.affected, staged.returning)?;
    commit(context, &target, staged.rows).await?;
    Ok(done)
}

/// Decides on writes by key from the rows that are there.
async fn stage(
    context: &StatementContext,
    target: &Target,
    watched: &[usize],
    arbiters: Option<(Arbiters, Vec<Taken>)>,
    writes: Vec<RowWrite>,
    existing: Vec<RecordBatch>,
) -> Result<Staged> {
    let (collection, returning) = (target.collection.clone(), target.returning.clone());
    let (now_us, watched) = (now_us(&context.worker.node.clock), watched.to_vec());
    let computes = arbiters.is_some()
        || writes.iter().any(RowWrite::reads)
        || returning.as_ref().is_some_and(|r| !r.projection.is_plain());
    let has_large = existing.iter().any(is_large)
        || writes
            .iter()
            .any(|write| write_bytes(write) > SCOPE_FREE_BYTES);
    let cost = Returning::cost_of_write(returning.as_deref());
    let stage = move |writes| {
        let staging = Staging {
            collection: &collection,
            now_us,
            returning: returning.as_deref(),
            watched: &watched,
            arbiters: arbiters.as_ref().map(|(all, taken)| (all, taken.clone())),
        };
        staging.stage(writes, &existing)
    };
    if has_large {
        return Box::pin(offload(&context.worker, &context.deadline, move || {
            stage(writes)
        }))
        .await;
    }
    if !computes {
        return stage(writes);
    }
    context
        .computer()
        .run(cost, move || stage(writes.clone()))
        .await
}

async fn one_turn(
    context: &StatementContext,
    core: CoreId,
    target: Target,
    rows: Vec<RowWrite>,
) -> Result<Done> {
    let dispatcher = &context.worker.dispatcher;
    let statement = context.write_statement();
    let op = Op::Write(WriteBatch {
        collection: target.collection.id,
        rows,
        returning: target.returning.as_ref().map(|r| r.output.clone()),
    });
    // Not given up once it is sent: what became of it must be known. The core ends it at its
    // deadline if it has not begun by then.
    let reader = dispatcher.send(core, &statement, op).await;
    let under_way = table::UnderWay::new(context, &statement);
    let written = dispatcher.written(reader).await;
    under_way.end();
    let (batches, affected) = written?;
    if affected > 0 {
        context.commits.record();
    }
    let returning = match &target.returning {
        None => Vec::new(),
        Some(returning) => batches
            .iter()
            .map(|batch| returning.projection.apply(batch))
            .collect::<Result<_>>()?,
    };
    Ok(Done {
        affected,
        returning,
        memory: None,
    })
}

/// The rows that are there already under the keys of `writes` and under others. Plain inserts need not know them:
/// that their keys are free is checked when they are prepared.
async fn existing(
    context: &StatementContext,
    statement: &Arc<Statement>,
    target: &Target,
    writes: &[RowWrite],
    others: Vec<(ShardId, Box<[u8]>)>,
) -> Result<Vec<RecordBatch>> {
    let mut keys: Vec<_> = writes
        .iter()
        .filter(|write| {
            !matches!(
                write.action,
                RowAction::Insert {
                    on_conflict: nodedb_bridge::plan::OnConflict::Fail,
                    ..
                }
            )
        })
        .map(|write| (write.shard, write.key.clone()))
        .collect();
    if !others.is_empty() {
        keys.extend(others);
        keys.sort_unstable();
        keys.dedup();
    }
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let get = Get {
        collection: target.collection.id,
        keys,
        filter: None,
        output: existing_output(&target.collection),
    };
    let fetch = Box::pin(read::fetch(context, statement, get));
    context.deadline.guard(fetch).await?
}

/// Commits staged rows.
async fn commit(context: &StatementContext, target: &Target, rows: Vec<StagedRow>) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let task = two_phase::commit(context.clone(), target.collection.id, rows);
    two_phase::unhindered(context, task).await
}

pub fn write_bytes(write: &RowWrite) -> usize {
    let row = match &write.action {
        RowAction::Insert { row, .. } | RowAction::Put { row } => row.len(),
        RowAction::Rewrite(_) => 0,
    };
    write.key.len() + row + 64
}

const TOO_LARGE: &str = "the statement writes more than";

fn check_size(context: &StatementContext, bytes: usize) -> Result<()> {
    let max = context.worker.node.config.statement_bytes_max;
    if bytes <= max {
        return Ok(());
    }
    Err(Failure::new(
        SqlState::ProgramLimitExceeded,
        format!("{TOO_LARGE} {max} bytes"),
    )
    .with_hint("Split the statement. Each part is atomic."))
}

/// Whether a statement has failed because all its rows together are too large.
pub fn is_too_large(failure: &Failure) -> bool {
    failure.code() == SqlState::ProgramLimitExceeded && failure.message().starts_with(TOO_LARGE)
}

/// Returns the keyword of a command as its command tag shows it, such as `INSERT`.
pub fn word(command: Command) -> &'static str {
    match command {
        Command::Select => "SELECT",
        Command::Insert => "INSERT",
        Command::Update => "UPDATE",
        Command::Delete => "DELETE",
        Command::Merge => "MERGE",
        Command::Copy => "COPY",
    }
}
