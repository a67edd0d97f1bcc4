//! Functions that read sketches ([`crate::sketch`]). The aggregates that build them are in
//! `nodedb-control/executor/src/run/sketch.rs`.

use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{BYTEA, FLOAT8, Function, arguments, row};
use crate::sketch::Sketch;

fn percentile(part: f64, bytes: &[u8]) -> Result<Value> {
    if !(0.0..=1.0).contains(&part) {
        let message = format!("percentile value {part} is not between 0 and 1");
        return Err(Failure::new(SqlState::NumericOutOfRange, message));
    }
    match Sketch::read(bytes)? {
        Sketch::Quantiles(sketch) => Ok(sketch.at(part).map_or(Value::Null, Value::Float8)),
        Sketch::Distinct(_) => Err(other("percentiles", "percentile_agg")),
    }
}

fn count(bytes: &[u8]) -> Result<Value> {
    match Sketch::read(bytes)? {
        Sketch::Distinct(sketch) => Ok(Value::Int8(sketch.count() as i64)),
        Sketch::Quantiles(_) => Err(other("distinct values", "hyperloglog")),
    }
}

fn other(wanted: &str, maker: &str) -> Failure {
    let message = format!("the value is not a summary of {wanted}");
    Failure::new(SqlState::InvalidParameterValue, message)
        .with_hint(format!("Such summaries are made by {maker}."))
}

pub(super) static FUNCTIONS: &[Function] = &[
    row(
        "approx_percentile",
        &[FLOAT8, BYTEA],
        DataType::Float8,
        |v| arguments!(v, Value::Float8(part), Value::Bytea(bytes) => percentile(*part, bytes)),
        "a percentile (from 0 to 1) of the values of percentile_agg, at most 1 % off",
    ),
    row(
        "distinct_count",
        &[BYTEA],
        DataType::Int8,
        |v| arguments!(v, Value::Bytea(bytes) => count(bytes)),
        "about how many different values hyperloglog has met",
    ),
];
