//! The port through which schedules reach a database. `nodedb-services` implements it.

use std::sync::Arc;

use nodedb_bridge::cron::{Run, Schedule};
use nodedb_bridge::runtime::Runtime;
use nodedb_bridge::share::Claimant;
use nodedb_types::{Result, RoleId};

/// One database as its schedules need it: their definitions, their history, and a way to run a statement as a role.
pub trait Database: Clone + 'static {
    /// The tasks and timers of the calling thread.
    fn runtime(&self) -> &dyn Runtime;

    /// The wall clock, in microseconds since 1970.
    fn now_us(&self) -> i64;

    /// Whether no further run may begin, because the background jobs or the node stop.
    fn must_stop(&self) -> bool;

    /// Whether the node is shutting down, which cancels running statements.
    fn is_shutting_down(&self) -> bool;

    /// The committed definitions of all schedules.
    fn schedules(&self) -> Vec<Arc<Schedule>>;

    /// Whether a definition has been neither replaced nor dropped.
    fn is_current(&self, schedule: &Arc<Schedule>) -> bool;

    /// Whether a schedule is paused, or is on hold after a restore.
    fn is_paused(&self, schedule: &Schedule) -> bool;

    /// Reads from storage whether a schedule is paused. A change of its owner pauses it there only.
    fn reload_pause(&self, schedule: &Schedule) -> impl Future<Output = Result<()>>;

    /// The claimant whose fair share the runs of a role count against.
    fn claimant(&self, role: RoleId) -> Claimant;

    /// The newest run in a schedule's history.
    fn last_run(&self, schedule: &Schedule) -> impl Future<Output = Result<Option<Run>>>;

    /// Runs a schedule's statement as its owner, in one transaction with the run's row. The row is first `started`, and
    /// then what `succeeded` makes of the command tag. Does nothing if the history has this due time already.
    fn run_as_owner(
        &self,
        schedule: &Schedule,
        started: &Run,
        succeeded: &dyn Fn(&str) -> Run,
    ) -> impl Future<Output = Result<()>>;

    /// Adds a failed or missed run to a schedule's history.
    fn record(&self, schedule: &Schedule, run: &Run) -> impl Future<Output = Result<()>>;

    /// Deletes the runs beyond the length of a schedule's history, and all runs if the schedule was dropped.
    fn prune(&self, schedule: &Schedule) -> impl Future<Output = Result<()>>;
}
