//! Ordered-set and hypothetical-set aggregates: `percentile_cont(0.5) WITHIN GROUP (ORDER BY x)`.
//!
//! The binder collects the values of a group with `array_agg`, and calls one of these functions with that array and
//! the direct arguments (`bind/aggregate/within_group.rs`).

mod sorted;

use std::cmp::Ordering;

use nodedb_types::{DataType, Failure, Result, SqlState, Value, budget};

use crate::function::compare::order;
use crate::function::datetime::{combine, scaled};
use crate::function::record::internal;
use crate::function::{Argument, Function};
use sorted::Sorted;

/// The aggregates that are called with `WITHIN GROUP`, such as `percentile_cont`. Each entry is a name and a one-line
/// description for the reference documentation.
pub static ORDERED_SETS: [(&str, &str); 7] = [
    ("mode", "the most frequent value"),
    (
        "percentile_cont",
        "the value at a fraction of the order, interpolated",
    ),
    (
        "percentile_disc",
        "the first value at or beyond a fraction of the order",
    ),
    ("rank", "the rank that a further row would have"),
    ("dense_rank", "the same without gaps"),
    (
        "percent_rank",
        "the relative rank that a further row would have",
    ),
    ("cume_dist", "the share of the rows up to a further row"),
];

/// Encodes `ASC` or `DESC` and the NULL order of one sort key in `WITHIN GROUP (ORDER BY …)` as a character.
/// [`FINISH`], which computes such aggregates, takes one character per key in its third argument.
pub fn direction(is_descending: bool, are_nulls_first: bool) -> char {
    char::from(b'0' + u8::from(is_descending) + 2 * u8::from(are_nulls_first))
}

fn compare(a: &[Value], b: &[Value], directions: &[u8]) -> Result<Ordering> {
    budget::tick();
    for ((a, b), direction) in a.iter().zip(b).zip(directions) {
        let (order, is_reversed) = match (a.is_null(), b.is_null()) {
            (false, false) => (order(a, b)?, direction & 1 != 0),
            (a, b) => (a.cmp(&b), direction & 2 != 0),
        };
        if order.is_ne() {
            return Ok(if is_reversed { order.reverse() } else { order });
        }
    }
    Ok(Ordering::Equal)
}

/// Values of one ordered type always have an order.
fn total(a: &[Value], b: &[Value], directions: &[u8]) -> Ordering {
    compare(a, b, directions).unwrap_or(Ordering::Equal)
}

/// The internal function that computes a `WITHIN GROUP` aggregate, such as `percentile_cont(0.5)`, for one group.
///
/// Its arguments are the aggregate's name, an array of the group's values, a string of the `ORDER BY` directions, and
/// the direct arguments (here `0.5`). An empty string of directions means that the array is already sorted.
pub static FINISH: Function = internal("within_group", &[Argument::Any], |values, returns| {
    let [
        Value::Text(name),
        collected,
        Value::Text(directions),
        direct @ ..,
    ] = values
    else {
        return Err(Failure::internal(
            "an ordered-set aggregate without its parts",
        ));
    };
    let collected = match collected {
        Value::Array(all) => Some(all),
        _ => None,
    };
    if name != "mode" && !name.starts_with("percentile") {
        let rows = collected.map_or(Ok(Vec::new()), |all| all.items())?;
        return hypothetical(name, &rows, direct, directions.as_bytes());
    }
    let mut all = Sorted::new(collected, directions.as_bytes())?;
    let interpolates = name == "percentile_cont";
    match (direct, returns) {
        ([], _) => Ok(all.most_frequent()),
        ([Value::Array(fractions)], DataType::Array(element)) if all.count() > 0 => {
            all.sort();
            let at = |fraction: Value| percentile(&mut all, &fraction, interpolates);
            fractions.map(*element, at).map(Value::Array)
        }
        (_, _) => percentile(&mut all, &direct[0], interpolates),
    }
})
.variadic()
.sees_null();

fn percentile(sorted: &mut Sorted, fraction: &Value, interpolates: bool) -> Result<Value> {
    let Value::Float8(fraction) = *fraction else {
        return Ok(Value::Null);
    };
    if !(0.0..=1.0).contains(&fraction) {
        let message = format!("percentile value {fraction} is not between 0 and 1");
        return Err(Failure::new(SqlState::NumericOutOfRange, message));
    }
    if sorted.count() == 0 {
        return Ok(Value::Null);
    }
    if !interpolates {
        let count = (fraction * sorted.count() as f64).ceil() as usize;
        return Ok(sorted.value(count.max(1) - 1));
    }
    let place = fraction * (sorted.count() - 1) as f64;
    let (share, low) = (place.fract(), sorted.value(place as usize));
    if share == 0.0 {
        return Ok(low);
    }
    Ok(match (low, sorted.value(place.ceil() as usize)) {
        (Value::Float8(low), Value::Float8(high)) => Value::Float8(low + share * (high - low)),
        (Value::Interval(low), Value::Interval(high)) => Value::Interval(combine(
            low,
            scaled(combine(high, low, -1)?, |x| x * share)?,
            1,
        )?),
        (low, _) => low,
    })
}

fn hypothetical(name: &str, rows: &[Value], further: &[Value], directions: &[u8]) -> Result<Value> {
    let (mut before, mut equal) = (Vec::new(), 0);
    for row in rows {
        let Value::Record(row) = row else { continue };
        let fields = (0..further.len())
            .map(|at| row.get(at))
            .collect::<Result<Vec<_>>>()?;
        match compare(&fields, further, directions)? {
            Ordering::Less => before.push(fields),
            Ordering::Equal => equal += 1,
            Ordering::Greater => {}
        }
    }
    if name == "dense_rank" {
        before.sort_by(|a, b| total(a, b, directions));
        before.dedup_by(|a, b| total(a, b, directions).is_eq());
    }
    Ok(match name {
        "percent_rank" => Value::Float8(before.len() as f64 / rows.len().max(1) as f64),
        "cume_dist" => Value::Float8((before.len() + equal + 1) as f64 / (rows.len() + 1) as f64),
        _ => Value::Int8(before.len() as i64 + 1),
    })
}
