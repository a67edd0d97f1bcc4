//! `sum`, `avg`, `min` and `max` of intervals.
//!
//! A state has the count of rows and the months, days and microseconds of an interval.

use std::cmp::Ordering;

use nodedb_types::datetime::Interval;
use nodedb_types::{Failure, Result, Value};

use super::{AggregateKind, Fold};
use crate::function::datetime::{combine, scaled};

type State = (i64, Interval);

macro_rules! fold {
    ($name:literal, $merge:expr, $finish:expr) => {
        Fold {
            name: $name,
            initial: &[
                Value::Int8(0),
                Value::Int4(0),
                Value::Int4(0),
                Value::Int8(0),
            ],
            transition: |state, arguments| match arguments {
                [Value::Interval(interval)] => add(state, (1, *interval), $merge),
                _ => Err(wrong_types()),
            },
            combine: |state, later| add(state, read(later)?, $merge),
            finish: |state| match read(state)? {
                (0, _) => Ok(Value::Null),
                state => $finish(state).map(Value::Interval),
            },
        }
    };
}

static SUM: Fold = fold!("sum", |a, b| combine(a, b, 1), interval);
static AVG: Fold = fold!("avg", |a, b| combine(a, b, 1), mean);
static MIN: Fold = fold!("min", |a, b| extreme(a, b, Ordering::Less), interval);
static MAX: Fold = fold!("max", |a, b| extreme(a, b, Ordering::Greater), interval);

impl AggregateKind {
    /// Returns the implementation of this aggregate for an argument of type `interval`.
    pub fn of_intervals(self) -> AggregateKind {
        AggregateKind::Fold(match self {
            AggregateKind::Sum => &SUM,
            AggregateKind::Avg => &AVG,
            AggregateKind::Min => &MIN,
            AggregateKind::Max => &MAX,
            other => return other,
        })
    }
}

fn wrong_types() -> Failure {
    Failure::internal("an aggregate of intervals met other values")
}

fn read(state: &[Value]) -> Result<State> {
    let [
        Value::Int8(count),
        Value::Int4(months),
        Value::Int4(days),
        Value::Int8(micros),
    ] = *state
    else {
        return Err(wrong_types());
    };
    Ok((
        count,
        Interval {
            months,
            days,
            micros,
        },
    ))
}

fn add(
    state: &mut [Value],
    later: State,
    merge: fn(Interval, Interval) -> Result<Interval>,
) -> Result<()> {
    let (count, merged) = match (read(state)?, later) {
        ((0, _), only) | (only, (0, _)) => only,
        ((count, own), (more, later)) => (count + more, merge(own, later)?),
    };
    let Interval {
        months,
        days,
        micros,
    } = merged;
    state.clone_from_slice(&[count.into(), months.into(), days.into(), micros.into()]);
    Ok(())
}

/// Of equal intervals, such as `1 day` and `24:00:00`, the later one is kept.
fn extreme(own: Interval, later: Interval, wanted: Ordering) -> Result<Interval> {
    Ok(if own.cmp(&later) == wanted {
        own
    } else {
        later
    })
}

fn interval((_, interval): State) -> Result<Interval> {
    Ok(interval)
}

fn mean((count, sum): State) -> Result<Interval> {
    scaled(sum, |part| part / count as f64)
}
