//! Schedules as data: their definition, their due times and their runs. Control stores them, and the event plane runs them.

pub mod timing;

use nodedb_types::access::Access;
use nodedb_types::limits::SCHEDULE_GRACE_SECONDS;
use nodedb_types::{CollectionId, RelationName};

use timing::Timing;

/// The policy for scheduled runs that could not start in time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Missed {
    Skip,
    /// If a schedule has missed several runs, it catches up by executing only the latest one.
    Once,
    All,
}

impl Missed {
    pub fn name(self) -> &'static str {
        match self {
            Missed::Skip => "skip",
            Missed::Once => "once",
            Missed::All => "all",
        }
    }

    pub fn named(name: &str) -> Option<Missed> {
        let mut all = [Missed::Skip, Missed::Once, Missed::All].into_iter();
        all.find(|missed| missed.name().eq_ignore_ascii_case(name))
    }
}

#[derive(Clone, PartialEq, Debug)]
pub struct Schedule {
    pub id: CollectionId,
    pub name: RelationName,
    pub access: Access,
    pub timing: Timing,
    /// The time at which the schedule's timing was last set, in seconds since 1970. Runs are due only after this time.
    pub since: i64,
    pub missed: Missed,
    pub timeout_us: Option<i64>,
    /// How many past runs of this schedule are kept in `sys.schedule_runs`. It is at least 1.
    pub history: u32,
    pub search_path: String,
    /// The SQL statement to run. Object names in the statement are resolved again at each run.
    pub statement: String,
}

impl Schedule {
    /// Returns when the schedule is next due, in seconds since 1970. `last` is when its previous run was due, or `None` if
    /// it has not run yet.
    pub fn next(&self, last: Option<i64>) -> Option<i64> {
        self.timing.next(last.unwrap_or(self.since).max(self.since))
    }

    /// Applies the schedule's policy for missed runs. `next` is the due time of the oldest outstanding run. Returns the due
    /// time of the run to handle now, and whether to execute that run (true) or skip it (false).
    pub fn choose(&self, next: i64, now: i64) -> (i64, bool) {
        if self.missed == Missed::All {
            return (next, true);
        }
        let latest = self.timing.latest(next, now);
        (
            latest,
            self.missed == Missed::Once || now - latest < SCHEDULE_GRACE_SECONDS,
        )
    }
}

/// One run of a schedule, as a row of `sys.schedule_runs`.
#[derive(Clone, PartialEq, Debug)]
pub struct Run {
    /// The time at which the run was due, in seconds since 1970.
    pub due: i64,
    pub started_us: Option<i64>,
    pub duration_us: Option<i64>,
    /// The state of this run of the schedule: `started`, `succeeded`, `failed` or `missed`.
    pub status: String,
    pub sqlstate: Option<String>,
    /// The outcome of the scheduled statement: its command tag (such as `DELETE 3`) if it succeeded, or the error message
    /// if it failed.
    pub result: Option<String>,
}
