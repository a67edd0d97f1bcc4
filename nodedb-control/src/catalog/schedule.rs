//! Schedules as data: their definition, and their runs in `sys.schedule_runs`.
//!
//! The key of a run is its schedule and its due time. A run begins by inserting that row, so it cannot happen twice. The
//! newest row is the position of the schedule, and is never deleted from the history.

use std::sync::Arc;

use nodedb_sql::name;
use nodedb_types::access::Access;
use nodedb_types::limits::SCHEDULE_GRACE_SECONDS;
use nodedb_types::{CollectionId, DataType, RelationName, Result, Value};
use sqlparser::ast::ObjectName;

use super::Snapshot;
use super::object::{Kind, Object};
use super::system::{corrupt, integer, part_key, text};
use super::timing::Timing;

pub(super) const RUN_COLUMNS: [(&str, DataType, bool); 6] = [
    ("id", DataType::Int8, true),
    ("started_us", DataType::Int8, false),
    ("duration_us", DataType::Int8, false),
    ("status", DataType::Text(None), true),
    ("sqlstate", DataType::Text(None), false),
    ("result", DataType::Text(None), false),
];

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

    /// Applies the schedule's policy for missed runs once the due time `next` has passed. Returns the due time to handle at
    /// `now`, and whether to run the statement for that time.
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

impl Snapshot {
    pub fn all_schedules(&self) -> impl Iterator<Item = &Arc<Schedule>> {
        self.objects_of(Kind::Schedule)
            .filter_map(|object| match object {
                Object::Schedule(schedule) => Some(schedule),
                _ => None,
            })
    }

    pub fn schedule(&self, name: &RelationName) -> Option<&Arc<Schedule>> {
        match self.object(Kind::Schedule, name)? {
            Object::Schedule(schedule) => Some(schedule),
            _ => None,
        }
    }

    /// Resolves a schedule's name as written in a statement, whether or not the schedule exists.
    pub fn schedule_name(&self, written: &ObjectName) -> Result<RelationName> {
        let (schema, name) = name::relation(written)?;
        self.check_uses(schema.as_deref())?;
        Ok(self.path().find(schema.as_deref(), &name, |name| {
            self.schedule(name).is_some()
        }))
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

impl Run {
    pub fn row(&self, schedule: CollectionId) -> Vec<Value> {
        vec![
            part_key(schedule, self.due as u32),
            self.started_us.into(),
            self.duration_us.into(),
            Value::Text(self.status.clone()),
            self.sqlstate.clone().into(),
            self.result.clone().into(),
        ]
    }

    pub fn read(row: &[Value]) -> Result<Run> {
        let [key, started_us, duration_us, status, sqlstate, result] = row else {
            return Err(corrupt("sys.schedule_runs"));
        };
        Ok(Run {
            due: i64::from(integer(key)? as u32),
            started_us: integer(started_us).ok(),
            duration_us: integer(duration_us).ok(),
            status: text(status)?.to_owned(),
            sqlstate: text(sqlstate).ok().map(str::to_owned),
            result: text(result).ok().map(str::to_owned),
        })
    }
}
