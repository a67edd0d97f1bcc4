//! The background job for schedules, and their port to a database. [`nodedb_event::schedule`] decides what runs when.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::{Claimant, Shares};
use nodedb_bridge::cron::timing::Timing;
use nodedb_bridge::cron::{Run, Schedule};
use nodedb_bridge::runtime::Runtime;
use nodedb_control::session::Session;
use nodedb_control::session::compute::only_one;
use nodedb_ddl::locks::check_not_dropped;
use nodedb_event::schedule::{Database, Schedules};
use nodedb_sql::statement::transaction::Modes;
use nodedb_transaction::background::{BackgroundJob, JobContext};
use nodedb_transaction::catalog::consumer::Kind;
use nodedb_transaction::catalog::schedule::{read_run, run_row};
use nodedb_transaction::catalog::system::{SCHEDULE_RUNS, integer, part_key};
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::{Origin, cut};
use nodedb_transaction::node::consumers::State;
use nodedb_transaction::node::space::charge_bookkeeping;
use nodedb_transaction::node::space::system_rows::{self, ROW_BYTES};
use nodedb_transaction::persist::{consumer, parts, store};
use nodedb_types::datetime::format_timestamptz;
use nodedb_types::{CommitTs, Failure, Result, RoleId, SqlState, Value};

/// The background job that starts the due schedules of one database.
pub struct ScheduleJob(Schedules);

impl ScheduleJob {
    /// Returns a function that creates the `ScheduleJob` of each database. All jobs that it creates share one limit on
    /// running schedules.
    pub fn factory() -> impl Fn() -> ScheduleJob + Send {
        let all_runs = Shares::default();
        move || ScheduleJob(Schedules::new(all_runs.clone()))
    }
}

impl BackgroundJob for ScheduleJob {
    fn run<'a>(&'a mut self, context: &'a JobContext) -> LocalBoxFuture<'a, Result<()>> {
        self.0.start_due(&JobDatabase(context.clone()));
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Whether a schedule is paused, is on hold after a restore, or is in a database that allows no connections.
pub(crate) fn is_paused(worker: &Worker, schedule: &Schedule) -> bool {
    let consumers = &worker.node.sessions.consumers;
    let catalog = worker.node.catalogs.shared();
    let database = catalog.database_by_id(worker.database());
    database.is_some_and(|own| !own.allows_connections)
        || consumers.of(schedule.id).is_paused()
        || consumers.held.holds(Kind::Schedule, schedule.id)
}

#[derive(Clone)]
struct JobDatabase(JobContext);

impl Database for JobDatabase {
    fn runtime(&self) -> &dyn Runtime {
        &*self.0.worker.runtime
    }

    fn now_us(&self) -> i64 {
        self.0.worker.node.clock.time().unix_us()
    }

    fn is_time_new(&self) -> bool {
        let (times, now_us) = (self.0.worker.node.clock.wall_times(), self.now_us());
        times.0.first().is_some_and(|own| own.start_us < now_us)
            && times.commit_at(now_us, now_us).is_ok()
    }

    fn must_stop(&self) -> bool {
        self.0.must_stop()
    }

    fn is_shutting_down(&self) -> bool {
        self.0.worker.node.shutdown.has_begun()
    }

    fn schedules(&self) -> Vec<Arc<Schedule>> {
        let catalog = self.0.worker.catalog.load();
        catalog.all_schedules().cloned().collect()
    }

    fn is_current(&self, schedule: &Arc<Schedule>) -> bool {
        let catalog = self.0.worker.catalog.load();
        let now = catalog.schedule(&schedule.name);
        now.is_some_and(|now| Arc::ptr_eq(now, schedule))
    }

    fn is_paused(&self, schedule: &Schedule) -> bool {
        is_paused(&self.0.worker, schedule)
    }

    async fn reload_pause(&self, schedule: &Schedule) -> Result<()> {
        consumer::load(&self.0.worker, schedule.id).await.map(drop)
    }

    fn claimant(&self, role: RoleId) -> Claimant {
        self.0.worker.catalog.load().claimant(role)
    }

    async fn last_run(&self, schedule: &Schedule) -> Result<Option<Run>> {
        let worker = &self.0.worker;
        let snapshot = worker.slot.acquire();
        let statement = worker.system_statement(snapshot.snapshot());
        let row = parts::last(worker, &statement, SCHEDULE_RUNS, schedule.id).await?;
        row.map(|row| read_run(&row)).transpose()
    }

    async fn run_as_owner(
        &self,
        schedule: &Schedule,
        started: &Run,
        succeeded: &dyn Fn(&str) -> Run,
    ) -> Result<()> {
        let status = self.0.worker.node.sessions.consumers.of(schedule.id);
        status.update(|progress| {
            progress.state = State::Running;
            progress.position.commit_ts = CommitTs((started.due as u64 * 1000) << 16);
        });
        let outcome = attempt(&self.0.worker, schedule, started, succeeded).await;
        status.update(|progress| progress.state = State::Waiting);
        status.note(outcome.as_ref().map(|()| 1));
        outcome
    }

    async fn record(&self, schedule: &Schedule, run: &Run) -> Result<()> {
        // The row would outlive a dropped database.
        check_not_dropped(&self.0.worker)?;
        let bytes = run.result.as_deref().map_or(0, |result| cut(result).len());
        let owner = self.claimant(schedule.access.owner);
        charge_bookkeeping(&self.0.worker.node, owner, bytes)?;
        system_rows::admit(&self.0.worker, owner, SCHEDULE_RUNS, ROW_BYTES + bytes).await?;
        store::put(&self.0.worker, SCHEDULE_RUNS, row(schedule, run.clone())).await
    }

    async fn forget_after(&self, schedule: &Schedule, due: i64) -> Result<()> {
        let (worker, last) = (&self.0.worker, integer(&part_key(schedule.id, due as u32))?);
        let snapshot = worker.slot.acquire();
        let statement = worker.system_statement(snapshot.snapshot());
        let mut keys = parts::keys(worker, &statement, SCHEDULE_RUNS, schedule.id).await?;
        keys.retain(|key| integer(key).is_ok_and(|own| own > last));
        delete_runs(worker, &keys).await
    }

    async fn prune(&self, schedule: &Schedule) -> Result<()> {
        let worker = &self.0.worker;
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
        delete_runs(worker, &keys).await
    }
}

async fn delete_runs(worker: &Worker, keys: &[Value]) -> Result<()> {
    for keys in keys.chunks(parts::ROWS_AT_A_TIME) {
        let rows = keys.iter().map(store::row_delete).collect::<Result<_>>()?;
        store::write(worker, SCHEDULE_RUNS, rows).await?;
    }
    Ok(())
}

/// The row of a run, with its result cut to the length of a statement's text in `pg_stat_activity`.
fn row(schedule: &Schedule, mut run: Run) -> Vec<Value> {
    run.result = run.result.map(|result| cut(&result).to_owned());
    run_row(&run, schedule.id)
}

async fn attempt(
    worker: &Rc<Worker>,
    schedule: &Schedule,
    started: &Run,
    succeeded: &dyn Fn(&str) -> Run,
) -> Result<()> {
    let mut session = owner_session(worker, schedule, started.due)?;
    let parsed = only_one(session.parse_inner(&schedule.statement).await?)?;
    let parsed = parsed.ok_or_else(|| Failure::internal("a schedule without a statement"))?;
    let claim = store::row_write(SCHEDULE_RUNS, &row(schedule, started.clone()))?;
    system_rows::admit(worker, session.claimant(), SCHEDULE_RUNS, ROW_BYTES).await?;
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
        let row = store::row_replace(SCHEDULE_RUNS, &row(schedule, succeeded(&tag)))?;
        session.write_system(SCHEDULE_RUNS, vec![row]).await?;
        session.commit_block().await
    };
    let done = done.await;
    session.roll_back_block().await;
    done
}

/// A session of the owner, with the settings of the run that is due at `due`.
fn owner_session(worker: &Rc<Worker>, schedule: &Schedule, due: i64) -> Result<Session> {
    let owner = worker.catalog.load().role_by_id(schedule.access.owner);
    let owner = owner.ok_or_else(|| Failure::internal("a schedule without its owner"))?;
    let zone = match &schedule.timing {
        Timing::Cron(cron) => cron.zone.name(),
        Timing::Every(_) => "UTC",
    };
    let (application, mut scheduled_at) = (format!("schedule {}", schedule.name), String::new());
    format_timestamptz(due * 1_000_000, &mut scheduled_at);
    let settings = [
        ("application_name", &*application),
        ("client_min_messages", "error"),
        ("search_path", &*schedule.search_path),
        ("timezone", zone),
        ("schedule.scheduled_at", &*scheduled_at),
    ];
    let mut session = Session::new(worker, Origin::default(), &owner, settings, Vec::new())?;
    session.set_background();
    session.set_timeout_ns(
        schedule
            .timeout_us
            .map(|us| (us as u64).saturating_mul(1000)),
    );
    Ok(session)
}
