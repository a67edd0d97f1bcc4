//! The port through which schedules reach a database. `nodedb-services` implements it.

use std::sync::Arc;

use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::cron::{Run, Schedule};
use nodedb_bridge::runtime::Runtime;
use nodedb_types::{Result, RoleId};

/// The interface through which schedules use one database. It provides their definitions and run history, and runs a
/// statement as a role.
pub trait Database: Clone + 'static {
    /// Returns the async runtime of the calling thread, which schedules use to spawn tasks and to sleep.
    fn runtime(&self) -> &dyn Runtime;

    /// The wall clock, in microseconds since 1970.
    fn now_us(&self) -> i64;

    /// Whether the wall clock shows the present time for the first time, and that is after the database's first start.
    fn is_time_new(&self) -> bool;

    /// Whether schedules must not start any more runs, because the background jobs or the node are stopping.
    fn must_stop(&self) -> bool;

    /// Whether the node is shutting down, which cancels running statements.
    fn is_shutting_down(&self) -> bool;

    /// Returns the committed definitions of all schedules.
    fn schedules(&self) -> Vec<Arc<Schedule>>;

    /// Whether `schedule` is still the current definition of its schedule. It is false once the schedule has been changed
    /// or dropped.
    fn is_current(&self, schedule: &Arc<Schedule>) -> bool;

    /// Whether a schedule is paused, or is on hold after a restore.
    fn is_paused(&self, schedule: &Schedule) -> bool;

    /// Reloads a schedule's paused state from storage.
    ///
    /// The state in memory can be stale, because a change of owner pauses the schedule only in storage.
    fn reload_pause(&self, schedule: &Schedule) -> impl Future<Output = Result<()>>;

    /// Returns the claimant (the holder of a fair share of resources) that is charged for the scheduled runs of `role`.
    fn claimant(&self, role: RoleId) -> Claimant;

    /// The newest run in a schedule's history.
    fn last_run(&self, schedule: &Schedule) -> impl Future<Output = Result<Option<Run>>>;

    /// Runs a schedule's statement as the schedule's owner. Does nothing if the run history already has an entry for the
    /// same due time.
    ///
    /// `started` is the history entry for this run, and is written in the statement's transaction. If the statement
    /// succeeds, `succeeded` is called with its command tag, and returns the entry that replaces `started`.
    fn run_as_owner(
        &self,
        schedule: &Schedule,
        started: &Run,
        succeeded: &dyn Fn(&str) -> Run,
    ) -> impl Future<Output = Result<()>>;

    /// Adds a failed or missed run to a schedule's history.
    fn record(&self, schedule: &Schedule, run: &Run) -> impl Future<Output = Result<()>>;

    /// Deletes the runs of a schedule that were due after `due`, in seconds since 1970.
    fn forget_after(&self, schedule: &Schedule, due: i64) -> impl Future<Output = Result<()>>;

    /// Deletes the old runs that exceed the length limit of a schedule's history. If the schedule was dropped, deletes all
    /// its runs.
    fn prune(&self, schedule: &Schedule) -> impl Future<Output = Result<()>>;
}
