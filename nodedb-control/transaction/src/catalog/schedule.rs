//! Schedules in a catalog snapshot, and their runs in `sys.schedule_runs`.
//!
//! The key of a run is its schedule and its due time. A run begins by inserting that row, so it cannot happen twice. The
//! newest row is the position of the schedule, and is never deleted from the history.

use std::sync::Arc;

use nodedb_bridge::cron::{Run, Schedule};
use nodedb_types::{CollectionId, DataType, RelationName, Result, Value};

use super::Snapshot;
use super::object::{Kind, Object};
use super::system::{corrupt, integer, part_key, text};

pub(super) const RUN_COLUMNS: [(&str, DataType, bool); 6] = [
    ("id", DataType::Int8, true),
    ("started_us", DataType::Int8, false),
    ("duration_us", DataType::Int8, false),
    ("status", DataType::Text(None), true),
    ("sqlstate", DataType::Text(None), false),
    ("result", DataType::Text(None), false),
];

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
}

/// Encodes one run of a schedule as a row of `sys.schedule_runs`.
pub fn run_row(run: &Run, schedule: CollectionId) -> Vec<Value> {
    vec![
        part_key(schedule, run.due as u32),
        run.started_us.into(),
        run.duration_us.into(),
        Value::Text(run.status.clone()),
        run.sqlstate.clone().into(),
        run.result.clone().into(),
    ]
}

/// Decodes a row of `sys.schedule_runs`. Fails with XX001 if it is damaged.
pub fn read_run(row: &[Value]) -> Result<Run> {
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
