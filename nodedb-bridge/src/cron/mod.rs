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
    /// Only the latest missed run is executed.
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
    /// The number of runs that are kept; at least one.
    pub history: u32,
    pub search_path: String,
    /// The SQL statement to run. Its names are resolved at each run, like those in the body of a function.
    pub statement: String,
}

impl Schedule {
    /// Returns the first due time after `last`, the due time of the previous run.
    pub fn next(&self, last: Option<i64>) -> Option<i64> {
        self.timing.next(last.unwrap_or(self.since).max(self.since))
    }

    /// Applies the schedule's policy for missed runs. `next` is the next due time, which has already passed at `now`.
    /// Returns the due time to handle, and whether to run the statement for it.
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
    /// `started`, `succeeded`, `failed` or `missed`.
    pub status: String,
    pub sqlstate: Option<String>,
    /// The command tag, or the message of the error.
    pub result: Option<String>,
}
