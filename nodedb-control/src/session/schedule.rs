//! The background job that runs schedules.
//!
//! The job starts a task for each schedule that is due soon. The task sleeps until then, and makes one run at a time:
//!
//! 1. A session of the owner begins a transaction and inserts the run's row, whose key is the due time (S2).
//! 2. The statement runs in that transaction, and the row gets its result. So a crash leaves both or neither.
//! 3. After a failure, the row is written by itself. A failed run is not repeated.
//!
//! A procedure that commits also commits the row. So does a statement that cannot run in a transaction, before it begins.
//! If the server stops during such a run, its status stays `started` and it is not repeated.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use futures::future::LocalBoxFuture;
use nodedb_bridge::plan::RowWrite;
use nodedb_bridge::share::{Claimant, Permit, Shares};
use nodedb_sql::parse::{Parsed, Statement};
use nodedb_sql::statement::transaction::Modes;
use nodedb_types::datetime::format_timestamptz;
use nodedb_types::limits::{SCHEDULE_RUNS_MAX, SCHEDULE_RUNS_OF_OWNER_MAX};
use nodedb_types::{CollectionId, CommitTs, Failure, Result, RoleId, SqlState};
use tokio::sync::Semaphore;

use super::Session;
use super::compute::only_one;
use super::execution::Execution;
use crate::background::{BackgroundJob, JobContext};
use crate::catalog::schedule::{Run, Schedule};
use crate::catalog::system::SCHEDULE_RUNS;
use crate::catalog::timing::Timing;
use crate::node::Worker;
use crate::node::activity::{Origin, cut};
use crate::node::consumers::State;
use crate::persist::{consumer, parts, store};

const SECOND_US: i64 = 1_000_000;
/// A task sleeps at most this long. It is longer than the pause of the job, so no run starts late.
const SOON_US: i64 = 3 * SECOND_US / 2;
/// The pause after the row of a run could not be written.
const RETRY_US: i64 = 10 * SECOND_US;
/// The pause of a run whose owner has its share of the node's runs.
const SHARE_WAIT_NS: u64 = 20_000_000;

pub struct Schedules {
    /// Each with when its task is needed next, in microseconds since 1970. The task holds a second reference.
    known: HashMap<CollectionId, (Arc<Schedule>, Arc<AtomicI64>)>,
    /// The runs of all databases (B2).
    all_runs: Shares,
    /// The runs of each owner in this database, which wait in order.
    runs_of: HashMap<RoleId, Arc<Semaphore>>,
}

impl Schedules {
    /// Returns a factory for the background jobs that run schedules, one job per database. The jobs share the node's limit
    /// on schedule runs.
    pub fn factory() -> impl Fn() -> Schedules + Send {
        let all_runs = Shares::default();
        move || Schedules {
            known: HashMap::new(),
            all_runs: all_runs.clone(),
            runs_of: HashMap::new(),
        }
    }
}

fn now_us(worker: &Worker) -> i64 {
    worker.node.clock.time().unix_us()
}

impl BackgroundJob for Schedules {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        let (catalog, now_us) = (context.worker.catalog.load(), now_us(&context.worker));
        let has_task = |due: &Arc<AtomicI64>| Arc::strong_count(due) > 1;
        self.known.retain(|_, (schedule, due)| {
            has_task(due)
                || catalog
                    .schedule(&schedule.name)
                    .is_some_and(|now| Arc::ptr_eq(now, schedule))
        });
        self.runs_of.retain(|_, runs| Arc::strong_count(runs) > 1);
        for schedule in catalog.all_schedules() {
            let (_, due) = self
                .known
                .entry(schedule.id)
                .or_insert_with(|| (schedule.clone(), Arc::default()));
            if has_task(due)
                || due.load(Ordering::Relaxed) > now_us + SOON_US
                || is_paused(&context.worker, schedule)
            {
                continue;
            }
            let own = self.runs_of.entry(schedule.access.owner);
            let own = own.or_insert_with(|| Arc::new(Semaphore::new(SCHEDULE_RUNS_OF_OWNER_MAX)));
            let task = Task {
                context: context.clone(),
                schedule: schedule.clone(),
                own_runs: own.clone(),
                all_runs: self.all_runs.clone(),
            };
            context
                .worker
                .runtime
                .spawn(Box::pin(task.serve(due.clone())));
        }
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Whether a schedule is paused, or is on hold after a restore.
pub(super) fn is_paused(worker: &Worker, schedule: &Schedule) -> bool {
    let (consumers, kind) = (
        &worker.node.sessions.consumers,
        crate::catalog::consumer::Kind::Schedule,
    );
    consumers.of(schedule.id).is_paused() || consumers.held.holds(kind, schedule.id)
}

/// The newest run of a schedule, as of now.
async fn last_run(worker: &Worker, schedule: CollectionId) -> Result<Option<Run>> {
    let snapshot = worker.slot.acquire();
    let statement = worker.system_statement(snapshot.snapshot());
    let row = parts::last(worker, &statement, SCHEDULE_RUNS, schedule).await?;
    row.map(|row| Run::read(&row)).transpose()
}

struct Task {
    context: JobContext,
    schedule: Arc<Schedule>,
    /// A run needs a permit of each.
    own_runs: Arc<Semaphore>,
    all_runs: Shares,
}

impl Task {
    async fn serve(self, due_us: Arc<AtomicI64>) {
        let next_us = self.run_due().await.unwrap_or_else(|failure| {
            if !self.context.must_stop() {
                tracing::warn!(schedule = %self.schedule.name, "could not run a schedule: {failure}");
            }
            now_us(&self.context.worker) + RETRY_US
        });
        due_us.store(next_us, Ordering::Relaxed);
    }

    /// Whether the schedule still has this definition, and may run.
    fn goes_on(&self) -> bool {
        let worker = &self.context.worker;
        let catalog = worker.catalog.load();
        let is_same = catalog
            .schedule(&self.schedule.name)
            .is_some_and(|now| Arc::ptr_eq(now, &self.schedule));
        is_same && !self.context.must_stop() && !is_paused(worker, &self.schedule)
    }

    /// Waits for one of the node's runs. `None` if the schedule has ended meanwhile.
    async fn share(&self) -> Option<Permit> {
        let (worker, owner) = (&self.context.worker, self.schedule.access.owner);
        while self.goes_on() {
            let role = worker.catalog.load().role_by_id(owner);
            let claimant = role.map_or(Claimant::Role(owner), |role| Claimant::of_role(&role));
            if let Some(permit) = self.all_runs.take(claimant, SCHEDULE_RUNS_MAX) {
                return Some(permit);
            }
            let runtime = &worker.runtime;
            runtime.sleep_until(runtime.now_ns() + SHARE_WAIT_NS).await;
        }
        None
    }

    /// Makes the runs that are due now or soon. Returns the next due time.
    async fn run_due(&self) -> Result<i64> {
        let (worker, schedule) = (&self.context.worker, &self.schedule);
        let mut last = last_run(worker, schedule.id).await?.map(|run| run.due);
        while let Some(next) = schedule.next(last) {
            let wait_us = next * SECOND_US - now_us(worker);
            if wait_us > SOON_US || !self.goes_on() {
                return Ok(next * SECOND_US);
            }
            if wait_us > 0 {
                worker
                    .runtime
                    .sleep_until(worker.runtime.now_ns() + wait_us as u64 * 1000)
                    .await;
                continue;
            }
            let permits = (self.own_runs.acquire().await, self.share().await);
            // A change of its owner pauses it in the stored row only.
            consumer::load(worker, schedule.id).await?;
            if permits.1.is_some() && self.goes_on() {
                let (due, is_run) = schedule.choose(next, now_us(worker) / SECOND_US);
                self.handle(due, is_run).await?;
                self.prune().await?;
                last = Some(due);
            }
        }
        Ok(i64::MAX)
    }

    /// Leaves a row for this due time in the history.
    async fn handle(&self, due: i64, is_run: bool) -> Result<()> {
        let (worker, id) = (&self.context.worker, self.schedule.id);
        let mut run = Run {
            due,
            started_us: is_run.then(|| now_us(worker)),
            duration_us: None,
            status: if is_run { "started" } else { "missed" }.to_owned(),
            sqlstate: None,
            result: None,
        };
        if is_run {
            let started_ns = worker.runtime.now_ns();
            let status = worker.node.sessions.consumers.of(id);
            status.update(|progress| {
                progress.state = State::Running;
                progress.position.commit_ts = CommitTs((due as u64 * 1000) << 16);
            });
            let outcome = self.attempt(run.clone(), started_ns).await;
            status.update(|progress| progress.state = State::Waiting);
            status.note(outcome.as_ref().map(|()| 1));
            let Err(failure) = outcome else {
                return Ok(());
            };
            // Nothing is wrong with the run itself, so it stays due.
            if worker.node.shutdown.has_begun() || failure.code() == SqlState::TooManyConnections {
                return Err(failure);
            }
            // Its row would outlive the database.
            crate::ddl::locks::check_not_dropped(worker)?;
            run.sqlstate = Some(failure.sqlstate().to_owned());
            finish(&mut run, worker, started_ns, "failed", failure.message());
        }
        store::put(worker, SCHEDULE_RUNS, run.row(id)).await
    }

    async fn attempt(&self, mut run: Run, started_ns: u64) -> Result<()> {
        let (worker, id) = (&self.context.worker, self.schedule.id);
        let mut session = self.session(run.due)?;
        let parsed = only_one(session.parse_inner(&self.schedule.statement).await?)?;
        let parsed = parsed.ok_or_else(|| Failure::internal("a schedule without a statement"))?;
        let claim = store::row_write(SCHEDULE_RUNS, &run.row(id))?;
        session.begin_block(Modes::default())?;
        let done = async {
            match session
                .write_system(SCHEDULE_RUNS, vec![claim.clone()])
                .await
            {
                Err(failure) if failure.code() == SqlState::UniqueViolation => return Ok(()),
                claimed => claimed?,
            };
            let tag = session.run_scheduled(&parsed, claim).await?;
            finish(&mut run, worker, started_ns, "succeeded", &tag);
            let row = store::row_replace(SCHEDULE_RUNS, &run.row(id))?;
            session.write_system(SCHEDULE_RUNS, vec![row]).await?;
            session.commit_block().await
        };
        let done = done.await;
        session.roll_back_block().await;
        done
    }

    fn session(&self, due: i64) -> Result<Session> {
        let (worker, schedule) = (&self.context.worker, &self.schedule);
        let owner = worker.catalog.load().role_by_id(schedule.access.owner);
        let owner = owner.ok_or_else(|| Failure::internal("a schedule without its owner"))?;
        let zone = match &schedule.timing {
            Timing::Cron(cron) => cron.zone.name(),
            Timing::Every(_) => "UTC",
        };
        let (application, mut scheduled_at) =
            (format!("schedule {}", schedule.name), String::new());
        format_timestamptz(due * SECOND_US, &mut scheduled_at);
        let settings = [
            ("application_name", &*application),
            ("client_min_messages", "error"),
            ("search_path", &*schedule.search_path),
            ("timezone", zone),
            ("schedule.scheduled_at", &*scheduled_at),
        ];
        let mut session = Session::new(worker, Origin::default(), &owner, settings, Vec::new())?;
        session.timeout_ns = schedule
            .timeout_us
            .map(|us| (us as u64).saturating_mul(1000));
        Ok(session)
    }

    /// Deletes the runs beyond the history, and all if the schedule was dropped during the run.
    async fn prune(&self) -> Result<()> {
        let (worker, schedule) = (&self.context.worker, &self.schedule);
        let catalog = worker.catalog.load();
        let now = catalog
            .schedule(&schedule.name)
            .filter(|now| now.id == schedule.id);
        let snapshot = worker.slot.acquire();
        let statement = worker.system_statement(snapshot.snapshot());
        let mut keys = parts::keys(worker, &statement, SCHEDULE_RUNS, schedule.id).await?;
        keys.truncate(
            keys.len()
                .saturating_sub(now.map_or(0, |now| now.history as usize)),
        );
        for keys in keys.chunks(parts::ROWS_AT_A_TIME) {
            let rows = keys.iter().map(store::row_delete).collect::<Result<_>>()?;
            store::write(worker, SCHEDULE_RUNS, rows).await?;
        }
        Ok(())
    }
}

fn finish(run: &mut Run, worker: &Worker, started_ns: u64, status: &str, result: &str) {
    run.duration_us = Some(((worker.runtime.now_ns() - started_ns) / 1000) as i64);
    run.status = status.to_owned();
    run.result = Some(cut(result).to_owned());
}

impl Session {
    /// Runs the statement of a schedule after `claim`, the insert of its row. Returns the command tag, in a transaction.
    async fn run_scheduled(&mut self, parsed: &Arc<Parsed>, claim: RowWrite) -> Result<String> {
        let (prepared, none) = (self.prepare(parsed, &[]).await?, Arc::default());
        if !prepared.parameters.is_empty() {
            return Err(Failure::new(
                SqlState::UndefinedParameter,
                "there is no parameter $1",
            ));
        }
        if ["CALL", "DO"].contains(&parsed.syntax.tag) {
            // As an inner statement, it may end the transaction.
            let _running = self.activity().run(&parsed.text, &none);
            let _nested = self.enter_routine(&self.deadline(), None)?;
            self.inner.claim.replace(Some(claim));
            self.inner.pass_commit(true);
            return drain(self.run_inner(&prepared, &none).await?).await;
        }
        let runs_alone = matches!(
            parsed.statement,
            Statement::Maintenance(_) | Statement::Stream(_)
        );
        if runs_alone {
            self.commit_block().await?;
        }
        let tag = drain(self.run(&prepared, &none).await?).await?;
        if runs_alone {
            self.begin_block(Modes::default())?;
        }
        Ok(tag)
    }

    /// Called after a procedure has ended its transaction. If a rollback has undone the row that records the schedule's
    /// run, inserts the row again in the next transaction.
    pub(super) async fn renew_claim(&self, is_committed: bool) -> Result<()> {
        let Some(claim) = self.inner.claim.take().filter(|_| !is_committed) else {
            return Ok(());
        };
        self.inner.claim.replace(Some(claim.clone()));
        self.write_system(SCHEDULE_RUNS, vec![claim])
            .await
            .map(drop)
    }
}

/// Discards the rows of a statement, and returns its tag.
async fn drain(mut execution: Execution) -> Result<String> {
    let mut rows = 0;
    while let Some(batch) = execution.next().await? {
        rows += batch.num_rows() as u64;
    }
    Ok(execution.tag.text(rows))
}
