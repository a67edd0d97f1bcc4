//! The background job that deletes rows of time series after their retention time.
//!
//! It uses ordinary `DELETE` statements, so indexes, change streams and foreign keys need no special case. Each statement
//! covers a time span with a bounded number of rows, so none holds locks or memory for long. Zone maps skip the columnar
//! rows outside of the span. With a `period`, rows stay until their whole period is too old. They also stay until the
//! table's incremental views have applied them ([`aggregates`]).
//!
//! A referential action evaluates checks that a user wrote, so a deletion can take any time. Each owner therefore has a
//! separate task, and delays only her own tables (B2).
//!
//! A row that cannot be deleted is logged, and does not delay other rows:
//!
//! 1. Rows that a foreign key protects are excluded from the statement.
//! 2. If a statement still fails, on a lock or in a referential action, its span is halved by time and then by key,
//!    until the failing rows are isolated.
//! 3. After a number of failures the job moves to the next table. The pass continues in the next run.

pub mod expiry;
pub mod file_sets;
pub mod history;
pub mod partitions;
mod span;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use futures::lock::{Mutex, OwnedMutexGuard};
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::runtime::until;
use nodedb_control::session::Session;
use nodedb_ddl::table::partition::aging::{time_of, value_of};
use nodedb_ddl::table::{aggregates, timeseries};
use nodedb_sql::build::Sql;
use nodedb_sql::sql;
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::transaction::locks::table;
use nodedb_types::arrow_map::value_at;
use nodedb_types::limits::RETENTION_FAILURES_MAX;
use nodedb_types::schema::ReferenceAction;
use nodedb_types::{Collection, CollectionId, Engine, Failure, Result, RoleId, SqlState, Value};

use span::Span;

/// A table is looked at when a hundredth of its retention has passed, but not more often than this and not less often
/// than the next.
const LEAST_US: i64 = 1_000_000;
const MOST_US: i64 = 60_000_000;
/// Rows that one statement deletes, if their times differ.
const ROWS_AT_A_TIME: i64 = 20_000;
/// The job waits this long for an owner's task before it starts the next owner's.
const OWNER_WAIT_NS: u64 = 1_000_000_000;

/// The deletion of a table's old rows.
struct Pass {
    table: Arc<Collection>,
    /// When the next pass begins, microseconds since 1970.
    due: i64,
    /// Spans that remain to be deleted, the earliest last.
    spans: Vec<Span>,
    /// Old rows that stay, and the last failure.
    kept: i64,
    failure: Option<Failure>,
    /// The number of such rows that was logged last.
    logged: i64,
}

/// The background job that deletes the rows of time series after their retention time.
#[derive(Default)]
pub struct Retention {
    /// The passes over each owner's tables. A task holds the lock while it works on them.
    owners: BTreeMap<RoleId, Arc<Mutex<Passes>>>,
}

type Passes = HashMap<CollectionId, Pass>;

impl BackgroundJob for Retention {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let catalog = context.worker.catalog.load();
            let tables = catalog.all_collections();
            let mut owned: BTreeMap<RoleId, Vec<_>> = BTreeMap::new();
            for table in tables.filter(|table| table.engine == Engine::Timeseries) {
                owned
                    .entry(table.access.owner)
                    .or_default()
                    .push(table.clone());
            }
            self.owners.retain(|owner, _| owned.contains_key(owner));
            for (owner, tables) in owned.into_iter().take_while(|_| !context.must_stop()) {
                let lock = self.owners.entry(owner).or_default();
                let Some(mut passes) = lock.try_lock_owned() else {
                    continue;
                };
                // With another definition the rows of a span may not be too old.
                passes.retain(|id, pass| catalog.collection_by_id(*id) == Some(&pass.table));
                context.spawn(move |context| advance_all(context, passes, tables))?;
                let runtime = &*context.worker.runtime;
                until(runtime, Some(runtime.now_ns() + OWNER_WAIT_NS), lock.lock()).await;
            }
            Ok(())
        })
    }
}

/// Deletes old rows from the tables of one owner, one table after the other.
async fn advance_all(
    context: JobContext,
    mut passes: OwnedMutexGuard<Passes>,
    tables: Vec<Arc<Collection>>,
) {
    let (node, now_ns) = (&context.worker.node, context.worker.runtime.now_ns());
    let loads = node.sessions.consumers.loads.holds(&node.sessions, now_ns);
    for table in tables.iter().take_while(|_| !context.must_stop()) {
        // The foreign keys of a dump come after its rows.
        if loads.contains(table.first_id()) {
            continue;
        }
        let pass = passes.entry(table.id);
        let pass = pass.or_insert_with(|| Pass::new(table.clone()));
        if let Err(failure) = pass.advance(&context).await {
            // For example, the disk is full or the table has changed. The next pass tries again.
            Author::of_owner(table.access.owner).logs(|| {
                tracing::warn!(table = %table.name, "could not delete old rows: {failure}");
            });
            pass.spans.clear();
        }
    }
}

impl Pass {
    fn new(table: Arc<Collection>) -> Pass {
        Pass {
            table,
            due: i64::MIN,
            spans: Vec::new(),
            kept: 0,
            failure: None,
            logged: 0,
        }
    }

    /// Begins a pass that is due, or continues one.
    async fn advance(&mut self, context: &JobContext) -> Result<()> {
        let worker = &context.worker;
        let now = worker.node.clock.time().unix_us();
        let (Some(time), Some(retention)) = (
            timeseries::time_column(&self.table),
            timeseries::retention(&self.table)?,
        ) else {
            return Ok(());
        };
        // The wall clock may have been set back.
        if self.spans.is_empty() && now < self.due && self.due <= now + MOST_US {
            return Ok(());
        }
        let mut session = Session::of_owner(worker, Origin::default(), &self.table)?;
        if self.spans.is_empty() {
            let pause = (retention.span() / 100).clamp(i128::from(LEAST_US), i128::from(MOST_US));
            (self.due, self.kept, self.failure) = (now + pause as i64, 0, None);
            let settled = worker.node.clock.settled_us(retention.span());
            let end = self.oldest(&mut session, settled).await?;
            let span = self.released(&mut session, time, end).await?;
            self.spans.extend(span);
        }
        let mut failures = 0;
        while let Some(span) = self.spans.pop() {
            failures += u32::from(!self.delete(&mut session, span).await?);
            if failures >= RETENTION_FAILURES_MAX || context.must_stop() {
                break;
            }
        }
        if self.spans.is_empty() {
            self.log();
        }
        Ok(())
    }

    /// Returns the span of the rows before `end` that no view needs any more. `None` if no row is so old.
    async fn released(
        &self,
        session: &mut Session,
        time: usize,
        end: Value,
    ) -> Result<Option<Span>> {
        let (end_us, span) = (time_of(&end), Span::before(self.table.clone(), time, end));
        if ask(session, span.any(), &span.values()).await?.is_empty() {
            return Ok(None);
        }
        let end_us = end_us.unwrap_or(i64::MIN);
        let end_us = aggregates::release(session.worker(), &self.table, end_us).await?;
        let end = value_of(end_us, self.table.columns[time].data_type);
        Ok((end_us > i64::MIN).then(|| Span::before(self.table.clone(), time, end)))
    }

    /// The oldest time that stays: one moment for all statements, and for rows that come meanwhile.
    async fn oldest(&self, session: &mut Session, now_us: i64) -> Result<Value> {
        let now = [Value::TimestampTz(now_us)];
        let oldest = match timeseries::oldest_kept(&self.table, &sql!("($1::timestamptz)"))? {
            Some(oldest) => ask(session, sql!("SELECT {}", oldest), &now).await?.pop(),
            None => None,
        };
        oldest.ok_or_else(|| Failure::internal("an expression without a value"))
    }

    /// Deletes the rows of a span, or divides it. Returns false when a statement has failed for some of its rows.
    async fn delete(&mut self, session: &mut Session, mut span: Span) -> Result<bool> {
        let summary = ask(session, span.summary(), &span.values()).await?;
        let [Value::Int8(count @ 1..), first, last] = &summary[..] else {
            return Ok(true);
        };
        if *count > ROWS_AT_A_TIME && first != last {
            self.spans.extend(span.halves_in_time(middle(first, last)));
            return Ok(true);
        }
        let catalog = session.catalog();
        let reaching = catalog.references_reaching(&self.table);
        let reaching =
            Vec::from_iter(reaching.map(|(of, key)| (of, catalog.narrowed(key, &self.table))));
        let mut guards = Vec::from_iter(reaching.iter().map(|(of, key)| (*of, key)));
        let mut keys = self.table.key.clone();
        keys.extend(guards.iter().flat_map(|(_, guard)| &guard.to_columns));
        guards.retain(|(_, guard)| {
            use ReferenceAction::{NoAction, Restrict};
            matches!(guard.on_delete, NoAction | Restrict)
        });
        // Old rows that refer to one another can go together, so that is tried first.
        let is_own = |of: &Collection| of.id == self.table.id;
        let has_own = guards.iter().any(|(of, _)| is_own(of));
        guards.retain(|(of, _)| span.heeds_own_references || !is_own(of));
        for (of, _) in &guards {
            session.include(of);
        }
        let failure = match run_deletion(
            session,
            &self.table,
            span.deletion(&guards),
            &span.values(),
        )
        .await
        {
            Ok(()) if guards.is_empty() && span.rows_max.is_none() => return Ok(true),
            Ok(()) => {
                let left = ask(session, span.summary(), &span.values()).await?;
                match left.first() {
                    Some(Value::Int8(left)) if span.rows_max.is_some() && left < count => {
                        self.spans.push(span)
                    }
                    Some(Value::Int8(left)) => self.kept += left,
                    _ => {}
                }
                return Ok(true);
            }
            Err(failure) if is_of_rows(&failure) => failure,
            Err(failure) => return Err(failure),
        };
        let is_referenced = failure.code() == SqlState::ForeignKeyViolation;
        let fewer = Some(span.rows_max.unwrap_or(*count) / 2);
        let fewer = fewer.filter(|rows| *rows > 0 && is_of_size(&failure));
        self.failure = Some(failure);
        if is_referenced && has_own && !span.heeds_own_references {
            span.heeds_own_references = true;
            self.spans.push(span);
        } else if first != last {
            self.spans.extend(span.halves_in_time(middle(first, last)));
        } else {
            match halves_by_key(session, &span, &keys).await? {
                Some(halves) => self.spans.extend(halves),
                None if fewer.is_some() => {
                    span.rows_max = fewer;
                    self.spans.push(span);
                }
                None => self.kept += count,
            }
        }
        Ok(false)
    }

    /// Logs the number of old rows that stay, when it has changed.
    fn log(&mut self) {
        if std::mem::replace(&mut self.logged, self.kept) == self.kept || self.kept == 0 {
            return;
        }
        let reason = self.failure.as_ref();
        let reason = reason.map_or("a foreign key refers to them", Failure::message);
        let (table, rows) = (&self.table.name, self.kept);
        Author::of_owner(self.table.access.owner).logs(|| {
            tracing::warn!(%table, rows, reason, "some old rows cannot be deleted");
        });
    }
}

/// Runs a `DELETE` in a transaction that locks the table first. The retention may have been changed since the pass
/// began.
async fn run_deletion(
    session: &mut Session,
    table: &Arc<Collection>,
    deletion: Sql,
    parameters: &[Value],
) -> Result<()> {
    session.begin_block(Modes::default())?;
    let deleted = async {
        let context = session.statement_context([].into(), &session.deadline());
        table::share(&context, table.id).await?;
        if session.catalog().collection_by_id(table.id) != Some(table) {
            return Err(nodedb_control::session::maintenance::table_changed());
        }
        ask(session, deletion, parameters).await
    };
    match deleted.await {
        Ok(_) => session.commit_block().await,
        Err(failure) => {
            session.roll_back_block().await;
            Err(failure)
        }
    }
}

/// Whether a deletion has failed because its rows are too large together.
fn is_of_size(failure: &Failure) -> bool {
    [SqlState::OutOfMemory, SqlState::ProgramLimitExceeded].contains(&failure.code())
}

/// Whether a deletion of fewer rows may succeed.
fn is_of_rows(failure: &Failure) -> bool {
    use SqlState::{DeadlockDetected, LockNotAvailable, ReadOnly};
    failure.is_catchable() && failure.code() != ReadOnly
        || is_of_size(failure)
        || [DeadlockDetected, LockNotAvailable].contains(&failure.code())
}

/// Halves a span by the first of these columns in which its rows differ.
async fn halves_by_key(
    session: &mut Session,
    span: &Span,
    columns: &[usize],
) -> Result<Option<[Span; 2]>> {
    for column in columns {
        let mut values = ask(session, span.distinct(*column), &span.values()).await?;
        if values.len() > 1 {
            // It is not the last one, and so not NULL.
            let pivot = values.swap_remove((values.len() - 1) / 2);
            return Ok(Some(span.halves(*column, pivot)));
        }
    }
    Ok(None)
}

/// The time halfway between two different ones; it is before `last`.
fn middle(first: &Value, last: &Value) -> Value {
    match (first, last) {
        (Value::Date(a), Value::Date(b)) => Value::Date(a.midpoint(b - 1)),
        (Value::Timestamp(a), Value::Timestamp(b)) => Value::Timestamp(a.midpoint(b - 1)),
        (Value::TimestampTz(a), Value::TimestampTz(b)) => Value::TimestampTz(a.midpoint(b - 1)),
        _ => first.clone(),
    }
}

/// Runs a statement; returns the values of its rows, one row after the other.
async fn ask(session: &mut Session, statement: Sql, parameters: &[Value]) -> Result<Vec<Value>> {
    let mut execution = session.run_built(&statement, parameters).await?;
    let columns = execution.columns.clone().unwrap_or_default();
    let mut values = Vec::new();
    while let Some(batch) = execution.next().await? {
        for row in 0..batch.num_rows() {
            for (array, column) in batch.columns().iter().zip(columns.iter()) {
                values.push(value_at(array, row, &column.data_type)?);
            }
        }
    }
    Ok(values)
}
