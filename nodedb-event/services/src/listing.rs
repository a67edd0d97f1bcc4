//! The rows of `ndb_topics`, `ndb_topic_partitions`, `ndb_consumer_groups`, `ndb_schedules` and `ndb_schedule_runs`.
//!
//! They are read at the snapshot of the calling statement, so a dump gets the positions that belong to its rows. A role
//! sees the offsets of the topics that it may read, and the schedules and groups that it owns.

use std::sync::Arc;

use nodedb_bridge::budget::account::Charge;
use nodedb_bridge::cron::Schedule;
use nodedb_bridge::cron::timing::Timing;
use nodedb_bridge::request::Statement;
use nodedb_control::session::utility::text;
use nodedb_ddl::lake::iceberg;
use nodedb_sql::print;
use nodedb_sql::statement::schedule::Recurrence;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::group::{Position, Source};
use nodedb_transaction::catalog::schedule::read_run;
use nodedb_transaction::catalog::system::{GROUP_POSITIONS, SCHEDULE_RUNS};
use nodedb_transaction::catalog::topic::Topic;
use nodedb_transaction::execute::topic::{may_read, partitions_at};
use nodedb_transaction::node::Worker;
use nodedb_transaction::persist::parts;
use nodedb_types::access::Authority;
use nodedb_types::datetime::{Interval, format_interval};
use nodedb_types::{Result, RoleId, Value};

type Rows = Vec<Vec<Value>>;

pub(crate) struct Listing<'a> {
    pub worker: &'a Worker,
    pub statement: Arc<Statement>,
    pub catalog: Arc<Snapshot>,
    pub who: Arc<Authority>,
    /// The reader's login.
    pub principal: &'a nodedb_transaction::node::principal::Principal,
}

fn interval(micros: i64) -> Interval {
    Interval {
        months: 0,
        days: 0,
        micros,
    }
}

fn duration(micros: Option<i64>) -> Value {
    micros.map_or(Value::Null, |micros| Value::Interval(interval(micros)))
}

fn moment(micros: Option<i64>) -> Value {
    micros.map_or(Value::Null, Value::TimestampTz)
}

fn second(seconds: Option<i64>) -> Value {
    moment(seconds.map(|seconds| seconds * 1_000_000))
}

/// As `CREATE SCHEDULE` says it.
fn recurrence(timing: &Timing) -> String {
    print::text(&match timing {
        Timing::Cron(cron) => Recurrence::Cron {
            expression: cron.expression.clone(),
            zone: Some(cron.zone.name().to_owned()),
        },
        Timing::Every(seconds) => {
            let mut shown = String::new();
            format_interval(interval(seconds * 1_000_000), &mut shown);
            Recurrence::Every(shown)
        }
    })
}

impl Listing<'_> {
    fn role(&self, id: RoleId) -> Value {
        self.catalog
            .role_by_id(id)
            .map_or(Value::Null, |role| text(&*role.name))
    }

    pub async fn topics(&self) -> Result<Rows> {
        let mut rows = Vec::new();
        for table in self.catalog.all_collections() {
            let Some(topic) = Topic::of(table) else {
                continue;
            };
            let mut sizes = [Value::Null, Value::Null];
            if may_read(&self.catalog, &self.who, table).is_ok() {
                let all = partitions_at(self.worker, &self.statement, table).await?;
                let messages: i64 = all
                    .iter()
                    .map(|partition| partition.next - partition.first)
                    .sum();
                sizes =
                    [messages, all.iter().map(|partition| partition.bytes).sum()].map(Value::Int8);
            }
            let mut row = vec![
                text(table.name.schema()),
                text(&*table.name),
                Value::Int4(topic.partitions.into()),
                topic.retention.map_or(Value::Null, Value::Interval),
                topic.retention_bytes.map(|bytes| bytes as i64).into(),
            ];
            row.extend(sizes);
            rows.push(row);
        }
        Ok(rows)
    }

    pub async fn partitions(&self) -> Result<Rows> {
        let topics = self
            .catalog
            .all_collections()
            .filter(|table| table.is_topic());
        let mut rows = Vec::new();
        for table in topics.filter(|table| may_read(&self.catalog, &self.who, table).is_ok()) {
            for (at, partition) in
                (0..).zip(partitions_at(self.worker, &self.statement, table).await?)
            {
                let mut row = vec![
                    text(table.name.schema()),
                    text(&*table.name),
                    Value::Int4(at),
                ];
                row.extend([partition.first, partition.next, partition.bytes].map(Value::Int8));
                rows.push(row);
            }
        }
        Ok(rows)
    }

    /// The rows of `ndb_iceberg_tables`. A role sees the tables that the REST catalog would show it.
    pub async fn iceberg_tables(&self) -> Result<Rows> {
        let current = iceberg::state::current(self.worker).await?;
        let tables = iceberg::option::readable(&self.catalog, &self.who);
        let rows = tables.into_iter().map(|(name, table)| {
            let own = current.get(&table.first_id());
            vec![
                text(table.name.schema()),
                text(&*table.name),
                text(name),
                own.map(|own| iceberg::state::tag(own.number)).into(),
                moment(own.map(|own| own.time_us)),
                own.map(|own| own.rows as i64).into(),
                own.map(|own| own.bytes as i64).into(),
                own.map(|own| own.location.clone()).into(),
            ]
        });
        Ok(rows.collect())
    }

    pub async fn groups(&self) -> Result<Rows> {
        let (catalog, mut rows) = (&self.catalog, Vec::new());
        for group in catalog
            .all_groups()
            .filter(|group| group.access.is_owned_by(&self.who))
        {
            let (mut source, mut ends) = ([text("stream"), Value::Null, Value::Null], Vec::new());
            match group.source {
                Source::Topic(id) if let Some(table) = catalog.collection_by_id(id) => {
                    source = [text("topic"), text(table.name.schema()), text(&*table.name)];
                    if may_read(catalog, &self.who, table).is_ok() {
                        ends = partitions_at(self.worker, &self.statement, table).await?;
                    }
                }
                Source::Topic(_) => continue,
                Source::Stream(id) => {
                    source[2] = catalog
                        .all_streams()
                        .find(|s| s.id == id)
                        .map(|s| s.name.clone())
                        .into();
                }
            }
            let positions =
                parts::rows(self.worker, &self.statement, GROUP_POSITIONS, group.id).await?;
            for (at, position) in positions.iter().enumerate() {
                let (position, mut row) = (Position::read(position)?, vec![text(&*group.name)]);
                row.extend(source.clone());
                row.extend([
                    self.role(group.access.owner),
                    Value::Int4(at as i32),
                    Value::Int8(position.next),
                    ends.get(at)
                        .map(|end| (end.next - position.next).max(0))
                        .into(),
                    moment(Some(position.moved_us).filter(|moved| *moved > 0)),
                ]);
                rows.push(row);
            }
        }
        Ok(rows)
    }

    fn own_schedules(&self) -> impl Iterator<Item = &Arc<Schedule>> {
        self.catalog
            .all_schedules()
            .filter(|schedule| schedule.access.is_owned_by(&self.who))
    }

    pub async fn schedules(&self) -> Result<Rows> {
        let mut rows = Vec::new();
        for schedule in self.own_schedules() {
            let last =
                parts::last(self.worker, &self.statement, SCHEDULE_RUNS, schedule.id).await?;
            let last = last.map(|row| read_run(&row)).transpose()?;
            let due = last.as_ref().map(|run| run.due);
            let is_paused = super::schedule::is_paused(self.worker, schedule);
            rows.push(vec![
                text(schedule.name.schema()),
                text(&*schedule.name),
                self.role(schedule.access.owner),
                text(recurrence(&schedule.timing)),
                text(schedule.missed.name()),
                duration(schedule.timeout_us),
                Value::Int4(schedule.history as i32),
                text(&*schedule.search_path),
                second(schedule.next(due).filter(|_| !is_paused)),
                second(due),
                last.map(|run| run.status).into(),
                text(&*schedule.statement),
            ]);
        }
        Ok(rows)
    }

    pub async fn runs(&self) -> Result<Rows> {
        let (mut rows, mut memory) = (Vec::new(), Charge::new(self.statement.account.clone()));
        for schedule in self.own_schedules() {
            for row in parts::rows(self.worker, &self.statement, SCHEDULE_RUNS, schedule.id).await?
            {
                let run = read_run(&row)?;
                memory.add(16 * size_of::<Value>() + run.result.as_ref().map_or(0, String::len))?;
                rows.push(vec![
                    text(schedule.name.schema()),
                    text(&*schedule.name),
                    second(Some(run.due)),
                    moment(run.started_us),
                    duration(run.duration_us),
                    text(run.status),
                    run.sqlstate.into(),
                    run.result.into(),
                ]);
            }
        }
        Ok(rows)
    }
}
