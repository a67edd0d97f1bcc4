//! Runs the statements of `CREATE SCHEDULE` at their times.
//!
//! [`Schedules::start_due`] starts a task for each schedule that is due soon. The task sleeps until then, and makes one
//! run at a time through the port [`Database`]:
//!
//! 1. A session of the owner begins a transaction and inserts the run's row, whose key is the due time (S2).
//! 2. The statement runs in that transaction, and the row gets its result. So a crash leaves both or neither.
//! 3. After a failure, the row is written by itself. A failed run is not repeated.
//!
//! A procedure that commits also commits the row. So does a statement that cannot run in a transaction, before it begins.
//! If the server stops during such a run, its status stays `started` and it is not repeated.
//!
//! After the clock was set back, a schedule waits until its last due time has passed. But a clock that was far ahead has
//! skipped the times in between. The schedule then goes on with the next of these times, and forgets its runs of the future.

mod port;

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use nodedb_bridge::budget::log::Author;
use nodedb_bridge::budget::share::{Permit, Shares};
use nodedb_bridge::cron::{Missed, Run, Schedule};
use nodedb_types::limits::{SCHEDULE_RUNS_MAX, SCHEDULE_RUNS_OF_OWNER_MAX};
use nodedb_types::{CollectionId, Result, RoleId, SqlState};
use tokio::sync::Semaphore;

pub use port::Database;

const SECOND_US: i64 = 1_000_000;
/// A task sleeps at most this long. It is longer than the pause of the job, so no run starts late.
const SOON_US: i64 = 3 * SECOND_US / 2;
/// The pause after the row of a run could not be written.
const RETRY_US: i64 = 10 * SECOND_US;
/// A time that is so many seconds after the present comes from a clock that was set back since.
const AHEAD_SECONDS: i64 = 60;
/// The pause of a run whose owner has its share of the node's runs.
const SHARE_WAIT_NS: u64 = 20_000_000;

struct Known {
    schedule: Arc<Schedule>,
    /// When its task is needed next, in microseconds since 1970. The task holds a second reference.
    due_us: Arc<AtomicI64>,
    /// When its last task began. If the clock is set back beyond that, `due_us` is outdated.
    begun_us: i64,
}

/// Tracks the schedules of one database: when each is due next, and whether a task is handling it.
pub struct Schedules {
    known: HashMap<CollectionId, Known>,
    /// The runs of all databases (B2).
    all_runs: Shares,
    /// The runs of each owner in this database, which wait in order.
    runs_of: HashMap<RoleId, Arc<Semaphore>>,
}

impl Schedules {
    /// Creates the scheduling state for one database. `all_runs` limits the concurrent runs of schedules across the node,
    /// so all databases of a node must share it.
    pub fn new(all_runs: Shares) -> Schedules {
        Schedules {
            known: HashMap::new(),
            all_runs,
            runs_of: HashMap::new(),
        }
    }

    /// Starts a task for each schedule that is due soon and does not have a task yet. Call it about once a second.
    pub fn start_due(&mut self, database: &impl Database) {
        let now_us = database.now_us();
        let has_task = |due: &Arc<AtomicI64>| Arc::strong_count(due) > 1;
        self.known
            .retain(|_, own| has_task(&own.due_us) || database.is_current(&own.schedule));
        self.runs_of.retain(|_, runs| Arc::strong_count(runs) > 1);
        for schedule in database.schedules() {
            let known = self.known.entry(schedule.id).or_insert_with(|| Known {
                schedule: schedule.clone(),
                due_us: Arc::default(),
                begun_us: now_us,
            });
            let due = &known.due_us;
            let is_set_back = known.begun_us > now_us + AHEAD_SECONDS * SECOND_US;
            if has_task(due)
                || due.load(Ordering::Relaxed) > now_us + SOON_US && !is_set_back
                || database.is_paused(&schedule)
            {
                continue;
            }
            known.begun_us = now_us;
            let own = self.runs_of.entry(schedule.access.owner);
            let own = own.or_insert_with(|| Arc::new(Semaphore::new(SCHEDULE_RUNS_OF_OWNER_MAX)));
            let task = Task {
                database: database.clone(),
                schedule,
                own_runs: own.clone(),
                all_runs: self.all_runs.clone(),
            };
            database.runtime().spawn(Box::pin(task.serve(due.clone())));
        }
    }
}

struct Task<D> {
    database: D,
    schedule: Arc<Schedule>,
    /// A run needs a permit of each.
    own_runs: Arc<Semaphore>,
    all_runs: Shares,
}

impl<D: Database> Task<D> {
    async fn serve(self, due_us: Arc<AtomicI64>) {
        let planned = due_us.load(Ordering::Relaxed) / SECOND_US;
        let next_us = self.run_due(planned).await.unwrap_or_else(|failure| {
            if !self.database.must_stop() {
                Author::of_owner(self.schedule.access.owner).logs(|| {
                    tracing::warn!(
                        schedule = %self.schedule.name,
                        "could not run a schedule: {failure}"
                    );
                });
            }
            self.database.now_us() + RETRY_US
        });
        due_us.store(next_us, Ordering::Relaxed);
    }

    /// Whether the schedule still has this definition, and may run.
    fn goes_on(&self) -> bool {
        let (database, schedule) = (&self.database, &self.schedule);
        database.is_current(schedule) && !database.must_stop() && !database.is_paused(schedule)
    }

    async fn sleep(&self, ns: u64) {
        let runtime = self.database.runtime();
        runtime.sleep_until(runtime.now_ns() + ns).await;
    }

    /// Waits for one of the node's runs. `None` if the schedule has ended meanwhile.
    async fn share(&self) -> Option<Permit> {
        while self.goes_on() {
            let claimant = self.database.claimant(self.schedule.access.owner);
            if let Some(permit) = self.all_runs.take(claimant, SCHEDULE_RUNS_MAX) {
                return Some(permit);
            }
            self.sleep(SHARE_WAIT_NS).await;
        }
        None
    }

    /// Whether the last run or the definition is from a clock that was ahead, and that has skipped the present. With
    /// `missed = 'all'` the skipped times have had their runs.
    fn was_clock_ahead(&self, last: Option<i64>) -> bool {
        let (database, schedule) = (&self.database, &self.schedule);
        let newest = last.unwrap_or(schedule.since).max(schedule.since);
        newest > database.now_us() / SECOND_US + AHEAD_SECONDS
            && schedule.missed != Missed::All
            && database.is_time_new()
    }

    /// Makes the runs that are due now or soon. `planned` is the due time that the last task has found, in seconds since
    /// 1970. Returns the next due time.
    async fn run_due(&self, planned: i64) -> Result<i64> {
        let (database, schedule) = (&self.database, &self.schedule);
        let mut last = database.last_run(schedule).await?.map(|run| run.due);
        // After a wrong clock nothing is made up for, except the run for which this task was started.
        let now = database.now_us() / SECOND_US;
        let is_planned = (now - AHEAD_SECONDS..=now).contains(&planned);
        let begun = if is_planned { planned - 1 } else { now };
        loop {
            let was_ahead = self.was_clock_ahead(last);
            let next = if was_ahead {
                let recent = last.filter(|due| *due <= database.now_us() / SECOND_US);
                schedule.timing.next(recent.unwrap_or(begun).max(begun))
            } else {
                schedule.next(last)
            };
            let Some(next) = next else {
                return Ok(i64::MAX);
            };
            let wait_us = next * SECOND_US - database.now_us();
            if wait_us > SOON_US || !self.goes_on() {
                return Ok(next * SECOND_US);
            }
            if wait_us > 0 {
                self.sleep(wait_us as u64 * 1000).await;
                continue;
            }
            let permits = (self.own_runs.acquire().await, self.share().await);
            database.reload_pause(schedule).await?;
            if permits.1.is_some() && self.goes_on() {
                let (due, is_run) = schedule.choose(next, database.now_us() / SECOND_US);
                if was_ahead {
                    database.forget_after(schedule, due).await?;
                }
                self.handle(due, is_run).await?;
                database.prune(schedule).await?;
                last = Some(due);
            }
        }
    }

    /// Leaves a row for this due time in the history.
    async fn handle(&self, due: i64, is_run: bool) -> Result<()> {
        let (database, schedule) = (&self.database, &self.schedule);
        let run = Run {
            due,
            started_us: is_run.then(|| database.now_us()),
            duration_us: None,
            status: if is_run { "started" } else { "missed" }.to_owned(),
            sqlstate: None,
            result: None,
        };
        if !is_run {
            return database.record(schedule, &run).await;
        }
        let started_ns = database.runtime().now_ns();
        let finished = |status: &str, result: &str| Run {
            duration_us: Some(((database.runtime().now_ns() - started_ns) / 1000) as i64),
            status: status.to_owned(),
            result: Some(result.to_owned()),
            ..run.clone()
        };
        let succeeded = |tag: &str| finished("succeeded", tag);
        let Err(failure) = database.run_as_owner(schedule, &run, &succeeded).await else {
            return Ok(());
        };
        // Nothing is wrong with the run itself, so it stays due.
        if database.is_shutting_down() || failure.code() == SqlState::TooManyConnections {
            return Err(failure);
        }
        let failed = Run {
            sqlstate: Some(failure.sqlstate().to_owned()),
            ..finished("failed", failure.message())
        };
        database.record(schedule, &failed).await
    }
}
