//! Functions behind `FOR SYSTEM_TIME AS OF` and `diff`.

use std::collections::{BTreeMap, BTreeSet};

use nodedb_types::history::{PENDING_COMMIT, PENDING_US, kept_since_us};
use nodedb_types::json::Json;
use nodedb_types::value::{Array, Element};
use nodedb_types::wall_time::WallTimes;
use nodedb_types::{CommitTs, DataType, Failure, Result, SqlState, Value, text};

use super::{Argument, Function, INT8, Kernel, Returns, row, wrong_arguments};

pub const KEPT_MOMENT: &str = "ndb_kept_moment";
pub const CHANGED_FIELDS: &str = "ndb_changed_fields";
const JSONB: Argument = Argument::Is(DataType::Jsonb);
const TIME: Argument = Argument::Is(DataType::TimestampTz);

/// The first value, unless it is before the second. Fails with 72000 then.
fn kept(values: &[Value]) -> Result<Value> {
    let (at_us, horizon) = match values {
        [Value::TimestampTz(at), Value::TimestampTz(horizon)] => (*at, *horizon),
        [Value::Int8(commit), Value::TimestampTz(horizon)] => {
            (CommitTs((*commit).max(0) as u64).unix_us(), *horizon)
        }
        other => return Err(wrong_arguments(other)),
    };
    if at_us >= horizon {
        // Later ones would be after the end of current versions, or show versions that are not committed.
        return Ok(match values[0] {
            Value::Int8(commit) => Value::Int8(commit.min(PENDING_COMMIT - 1)),
            _ => Value::TimestampTz(at_us.min(PENDING_US - 1)),
        });
    }
    let mut detail = "The table's history begins at ".to_owned();
    text::format(&values[1], &mut detail);
    Err(Failure::new(
        SqlState::SnapshotTooOld,
        "the table's history does not cover the requested point in time",
    )
    .with_detail(detail + "."))
}

/// Converts a wall time to the time of the commit clock, which versions have (T1). The other values are `now()` and the
/// result of [`CLOCK_PERIODS`].
fn commit_time(values: &[Value]) -> Result<Value> {
    let [
        Value::TimestampTz(at_us),
        Value::TimestampTz(now_us),
        Value::Text(periods),
    ] = values
    else {
        return Err(wrong_arguments(values));
    };
    if periods.is_empty() || !(0..PENDING_US).contains(at_us) {
        return Ok(Value::TimestampTz(*at_us));
    }
    let times = WallTimes::parse(periods).ok_or_else(|| wrong_arguments(values))?;
    // The present is not ambiguous, even if the clock has shown this time before.
    let commit = if at_us >= now_us {
        times.in_last_period(*at_us)
    } else {
        times.commit_at(*at_us, *now_us)?
    };
    Ok(Value::TimestampTz(commit.unix_us()))
}

/// See [`commit_time`]. SQL cannot call it: it is in no table.
pub static COMMIT_TIME: Function = row(
    "commit_time",
    &[TIME, TIME, Argument::Is(DataType::Text(None))],
    DataType::TimestampTz,
    commit_time,
    "the time of the commit clock at a wall time",
);

/// The periods of the commit clock as text, or an empty text if it was never ahead. SQL cannot call it: it is in no table.
pub static CLOCK_PERIODS: Function = Function::new(
    "clock_periods",
    &[],
    Returns::Is(DataType::Text(None)),
    Kernel::Stable(|_, environment| {
        let times = Some(environment.sessions.wall_times()).filter(|times| !times.is_plain());
        Ok(Value::Text(
            times.map(|times| times.to_string()).unwrap_or_default(),
        ))
    }),
    "the periods of the commit clock",
);

/// The time of the commit clock from which a history with a retention of so many microseconds is complete. SQL cannot call
/// it: it is in no table.
pub static KEPT_SINCE: Function = Function::new(
    "kept_since",
    &[INT8],
    Returns::Is(DataType::TimestampTz),
    Kernel::Stable(|values, environment| {
        let [Value::Int8(span_us)] = values else {
            return Err(wrong_arguments(values));
        };
        // Not now(): the start of a long transaction is too early.
        let (times, now_us) = (environment.sessions.wall_times(), environment.statement_us);
        Ok(Value::TimestampTz(kept_since_us(&times, *span_us, now_us)))
    }),
    "the beginning of the versions that a retention keeps",
);

fn changed_fields(values: &[Value]) -> Result<Value> {
    let [Value::Jsonb(old), Value::Jsonb(new)] = values else {
        return Err(wrong_arguments(values));
    };
    let members = |object| match Json::parse(object)? {
        Json::Object(members) => Ok(BTreeMap::from_iter(members)),
        _ => Err(Failure::new(
            SqlState::InvalidParameterValue,
            format!("{CHANGED_FIELDS} needs two objects"),
        )),
    };
    let (old, new) = (members(old)?, members(new)?);
    let names: BTreeSet<&String> = old
        .keys()
        .chain(new.keys())
        .filter(|name| old.get(*name) != new.get(*name))
        .collect();
    let names: Vec<Value> = names
        .into_iter()
        .map(|name| Value::Text(name.clone()))
        .collect();
    Ok(Value::Array(Array::new(Element::Text(None), &names)?))
}

/// Returns its constant argument. It is stable, so the argument is evaluated before any row is read, and an error in it
/// does not depend on the rows. SQL cannot call it: it is in no table.
pub static BEFORE_ROWS: Function = Function::new(
    "before_rows",
    &[Argument::Any],
    Returns::Same,
    Kernel::Stable(|values, _| Ok(values[0].clone())),
    "a value that is computed before the statement reads rows",
)
.sees_null();

/// Like [`BEFORE_ROWS`], for an uncorrelated scalar subquery. If the subquery fails, the executor fails the statement at once
/// and not at the first row that needs the value. SQL cannot call it: it is in no table.
pub static SUBQUERY_BEFORE_ROWS: Function = Function::new(
    "before_rows",
    &[Argument::Any],
    Returns::Same,
    Kernel::Row(|values| Ok(values[0].clone())),
    "a subquery that is evaluated before the statement reads rows",
)
.sees_null();

/// Evaluates a moment of `AS OF` only for its error, and returns 0. It is the end of an empty series, which is the right side
/// of an anti join with the history. Planners must run that side first. SQL cannot call it: it is in no table.
pub static CHECK_MOMENT: Function = Function::new(
    "check_moment",
    &[Argument::Any],
    Returns::Is(DataType::Int8),
    Kernel::Row(|_| Ok(Value::Int8(0))),
    "zero, after a moment has been evaluated",
);

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        CHANGED_FIELDS,
        &[JSONB, JSONB],
        DataType::Array(Element::Text(None)),
        changed_fields,
        "the names of the members in which two objects differ, for `diff`",
    ),
    row(
        KEPT_MOMENT,
        &[TIME, TIME],
        DataType::TimestampTz,
        kept,
        "the time of `AS OF`, checked against the start of a history",
    ),
    row(
        KEPT_MOMENT,
        &[INT8, TIME],
        DataType::Int8,
        kept,
        "the same for a commit",
    ),
];
