//! The options `period`, `cold_after` and `retention` of a table that is partitioned by ranges of time.
//!
//! [`steps`] finds the changes that are due, and [`crate::statement::partitions`] makes them.
//!
//! Times are microseconds since 1970 in UTC, also those of a key that is a date.

use std::sync::Arc;

use nodedb_expr::function::datetime::add_interval;
use nodedb_expr::function::time_bucket::Width;
use nodedb_expr::partition::key_types;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::node::Node;
use nodedb_types::datetime::{DAY_US, Interval, civil_from_days};
use nodedb_types::partition::{Bound, Limit, Strategy};
use nodedb_types::{
    Collection, CollectionId, DataType, Engine, Failure, RelationName, Result, SqlState, Value,
};

use crate::table::constraint;
use crate::table::timeseries::{self, PERIOD, RETENTION};

/// The name of the option that says at which age a partition moves to the tablespace.
pub const COLD_AFTER: &str = "cold_after";
pub const OPTIONS: [&str; 3] = [COLD_AFTER, PERIOD, RETENTION];

const SECOND_US: i64 = 1_000_000;
/// The periods that have their partitions in advance, counting the current one.
const PERIODS_AHEAD: usize = 3;

/// A range of times, without its end.
pub type Span = (i64, i64);

/// One change of the partitions of a table.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    Create(Span),
    Drop(CollectionId),
    /// Moves a leaf to the tablespace, unless it is empty.
    Move(CollectionId),
}

impl Step {
    /// The command tag of the statement that it runs.
    pub fn tag(self) -> &'static str {
        match self {
            Step::Create(_) => "CREATE TABLE",
            Step::Drop(_) => "DROP TABLE",
            Step::Move(_) => "ALTER TABLE",
        }
    }
}

/// If a table is partitioned by ranges of one date or timestamp column, returns the position of that column.
pub fn time_key(table: &Collection) -> Option<usize> {
    let partitioning = table.properties.partitioning.as_ref()?;
    let (Strategy::Range, [at]) = (partitioning.strategy, &partitioning.key[..]) else {
        return None;
    };
    let column = &table.columns[*at];
    let is_time = matches!(
        column.data_type.unrounded(),
        DataType::Date | DataType::Timestamp | DataType::TimestampTz
    );
    (is_time && !column.is_hidden).then_some(*at)
}

fn first_option(table: &Collection) -> Option<&str> {
    let mut names = table.options.iter().map(|(name, _)| &**name);
    names.find(|name| OPTIONS.contains(name))
}

/// Whether the table is partitioned, and has one of the options.
pub fn is_aging(table: &Collection) -> bool {
    table.is_partitioned() && first_option(table).is_some()
}

pub fn cold_after(table: &Collection) -> Result<Option<Interval>> {
    timeseries::interval(table, COLD_AFTER)
}

fn width(table: &Collection) -> Result<Option<Width>> {
    timeseries::period(table)?.map(Width::of).transpose()
}

/// The failure for a value that is not allowed (22023).
pub(crate) fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message.into())
}

/// Validates the options against the definition of a table. A time series has its own `period` and `retention`.
pub fn check(table: &Collection) -> Result<()> {
    let has_own = table.engine == Engine::Timeseries || table.is_topic();
    let Some(name) = first_option(table).filter(|_| !has_own) else {
        return Ok(());
    };
    let Some(key) = time_key(table) else {
        let hint = "It needs a table that is partitioned by ranges of one date or timestamp column";
        let hint = match name {
            COLD_AFTER => format!("{hint}."),
            _ => format!("{hint}, or the engine timeseries."),
        };
        return Err(invalid(format!("unrecognized parameter \"{name}\"")).with_hint(hint));
    };
    if table.name.is_temporary() {
        let what = format!("the option {name} on a temporary table");
        return Err(Failure::unsupported(what));
    }
    timeseries::retention(table)?;
    cold_after(table)?;
    let (unit, units) = match table.columns[key].data_type {
        DataType::Date => (DAY_US, "days"),
        _ => (SECOND_US, "seconds"),
    };
    match width(table)? {
        Some(Width::Micros(micros)) if micros % unit != 0 => Err(invalid(format!(
            "the period must be a whole number of {units}"
        ))),
        _ => Ok(()),
    }
}

/// Returns `None` for NULL. Infinite values become the least or the greatest time.
pub fn time_of(value: &Value) -> Option<i64> {
    match value {
        Value::Date(days) => Some(i64::from(*days).saturating_mul(DAY_US)),
        Value::Timestamp(micros) | Value::TimestampTz(micros) => Some(*micros),
        _ => None,
    }
}

/// Converts a time to a value of a date or timestamp column.
pub fn value_of(time: i64, data_type: DataType) -> Value {
    match data_type.unrounded() {
        DataType::Date => Value::Date(time.div_euclid(DAY_US) as i32),
        DataType::Timestamp => Value::Timestamp(time),
        _ => Value::TimestampTz(time),
    }
}

/// Returns the end of the range of a partition of `table`.
pub(crate) fn end_of(
    catalog: &Snapshot,
    table: &Collection,
    partition: CollectionId,
) -> Result<Option<i64>> {
    let mut all = spans(catalog, table)?.into_iter();
    Ok(all.find_map(|((_, end), own)| (own.id == partition).then_some(end)))
}

/// The partitions of a table with their ranges, oldest first. The default partition is left out.
fn spans<'c>(
    catalog: &'c Snapshot,
    table: &Collection,
) -> Result<Vec<(Span, &'c Arc<Collection>)>> {
    let (types, mut all) = (key_types(table), Vec::new());
    let time = |limits: &[Limit<Value>]| match limits {
        [Limit::Min] => Ok(i64::MIN),
        [Limit::Max] => Ok(i64::MAX),
        [Limit::Value(value)] if let Some(time) = time_of(value) => Ok(time),
        _ => Err(Failure::internal("a bound that is no time")),
    };
    for partition in catalog.partitions(table) {
        let bound = partition.bound().map(|own| own.decoded(&types));
        if let Some(Bound::Range(from, to)) = bound.transpose()? {
            all.push(((time(&from)?, time(&to)?), partition));
        }
    }
    all.sort_by_key(|(span, _)| *span);
    Ok(all)
}

/// The periods from the one that has the time `from` on, as long as they begin before `to`, and at most `count`.
pub(crate) fn periods(table: &Collection, (from, to): Span, count: usize) -> Result<Vec<Span>> {
    let Some(period) = timeseries::period(table)? else {
        return Ok(Vec::new());
    };
    let (mut start, mut all) = (Width::of(period)?.start(from, None)?, Vec::new());
    while start < to && all.len() < count {
        let end = add_interval(start, period, 1)?;
        all.push((start, end));
        start = end;
    }
    Ok(all)
}

/// The parts of `periods` that no partition covers.
pub(crate) fn gaps(
    catalog: &Snapshot,
    table: &Collection,
    periods: Vec<Span>,
) -> Result<Vec<Span>> {
    let (taken, mut all) = (spans(catalog, table)?, Vec::new());
    for (mut start, end) in periods {
        let first = taken.partition_point(|((_, to), _)| *to <= start);
        for ((from, to), _) in taken[first..].iter().take_while(|(own, _)| own.0 < end) {
            all.extend((start < *from).then_some((start, *from)));
            start = *to;
        }
        all.extend((start < end).then_some((start, end)));
    }
    Ok(all)
}

/// The parts of the current and the next periods that have no partition.
pub(crate) fn upcoming(catalog: &Snapshot, table: &Collection, node: &Node) -> Result<Vec<Span>> {
    let from_now = (node.clock.time().unix_us(), i64::MAX);
    gaps(catalog, table, periods(table, from_now, PERIODS_AHEAD)?)
}

/// The newest time that has this age. Nothing has an age that reaches beyond the range of timestamps.
fn horizon(node: &Node, age: Option<Interval>) -> Option<i64> {
    let age = age?;
    add_interval(node.clock.settled_us(age.span()), age, -1).ok()
}

/// Returns the steps that are due for a table, the most urgent first.
pub fn steps(catalog: &Snapshot, table: &Collection, node: &Node) -> Result<Vec<Step>> {
    if !is_aging(table) {
        return Ok(Vec::new());
    }
    let created = upcoming(catalog, table, node)?;
    let mut all = Vec::from_iter(created.into_iter().map(Step::Create));
    let mut kept = horizon(node, timeseries::retention(table)?);
    // As in a time series, rows stay until their whole period is too old.
    if let Some(width) = width(table)? {
        kept = kept.and_then(|time| width.start(time, None).ok());
    }
    let local = horizon(node, cold_after(table)?);
    for ((_, end), partition) in spans(catalog, table)? {
        if Some(end) <= kept {
            all.push(Step::Drop(partition.id));
        } else if Some(end) <= local {
            let mut leaves = catalog.descendants(partition);
            leaves.push(partition);
            leaves.retain(|own| !own.is_partitioned() && !own.is_cold());
            all.extend(leaves.iter().map(|own| Step::Move(own.id)));
        }
    }
    Ok(all)
}

/// The name of a partition that begins at `start`. A number is added if another relation has it, unless that is a table
/// which may have been detached, or may be about to be attached. Its rows must not be overlooked.
pub(crate) fn new_name(catalog: &Snapshot, table: &Collection, start: i64) -> RelationName {
    let (year, month, day) = civil_from_days(start.div_euclid(DAY_US));
    let mut label = format!("{year:04}{month:02}{day:02}");
    if let seconds @ 1.. = start.rem_euclid(DAY_US) / SECOND_US {
        let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
        label += &format!("_{hour:02}{minute:02}{second:02}");
    }
    let is_taken = |name: &str| {
        let name = table.name.beside(name);
        let is_loose =
            |own: &Arc<Collection>| own.bound().is_none() && own.access.owner == table.access.owner;
        (catalog.has_relation(&name) || catalog.user_type(&name).is_some())
            && !catalog.collection(&name).is_some_and(is_loose)
    };
    let name = constraint::free_name(&table.name, "", &label, is_taken);
    table.name.beside(name)
}
