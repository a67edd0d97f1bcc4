//! The transition function and the final functions of `avg(float8)` and its relatives, for `CREATE AGGREGATE`.
//!
//! The state is the count, the sum, and the sum of squared deviations from the mean (Youngs and Cramer, 1971).

use nodedb_types::value::{Array, Element};
use nodedb_types::{DataType, Failure, Result, SqlState, Value};

use super::{Argument, Function, row, wrong_arguments};

const FLOAT: DataType = DataType::Float8;
const STATE: DataType = DataType::Array(Element::Float8);
const OF_STATE: &[Argument] = &[Argument::Is(STATE)];

#[rustfmt::skip]
pub(super) static FUNCTIONS: &[Function] = &[
    row("float8_accum", &[Argument::Is(STATE), Argument::Is(FLOAT)], STATE, accumulate, "adds a number to the state of an average"),
    row("float8_avg", OF_STATE, FLOAT, |v| finish(v, 1.0, |[count, sum, _]| sum / count), "the average of a state of `float8_accum`"),
    row("float8_var_pop", OF_STATE, FLOAT, |v| finish(v, 1.0, |[count, _, squares]| squares / count), "the population variance of a state of `float8_accum`"),
    row("float8_var_samp", OF_STATE, FLOAT, |v| finish(v, 2.0, |[count, _, squares]| squares / (count - 1.0)), "the sample variance of a state of `float8_accum`"),
    row("float8_stddev_pop", OF_STATE, FLOAT, |v| finish(v, 1.0, |[count, _, squares]| (squares / count).sqrt()), "the population standard deviation of a state of `float8_accum`"),
    row("float8_stddev_samp", OF_STATE, FLOAT, |v| finish(v, 2.0, |[count, _, squares]| (squares / (count - 1.0)).sqrt()), "the sample standard deviation of a state of `float8_accum`"),
];

fn state(values: &[Value]) -> Result<[f64; 3]> {
    let Some(Value::Array(array)) = values.first() else {
        return Err(wrong_arguments(values));
    };
    match array.items()?[..] {
        [
            Value::Float8(count),
            Value::Float8(sum),
            Value::Float8(squares),
        ] => Ok([count, sum, squares]),
        _ => Err(Failure::new(
            SqlState::InvalidParameterValue,
            "expected 3-element float8 array",
        )),
    }
}

fn accumulate(values: &[Value]) -> Result<Value> {
    let ([before, sum, mut squares], Some(&Value::Float8(value))) = (state(values)?, values.get(1))
    else {
        return Err(wrong_arguments(values));
    };
    let (count, sum) = (before + 1.0, sum + value);
    if before > 0.0 {
        squares += (value * count - sum).powi(2) / (count * before);
    } else if !value.is_finite() {
        squares = f64::NAN;
    }
    Array::new(Element::Float8, &[count, sum, squares].map(Value::Float8)).map(Value::Array)
}

/// The result is NULL for fewer than `least` numbers.
fn finish(values: &[Value], least: f64, result: fn([f64; 3]) -> f64) -> Result<Value> {
    let state = state(values)?;
    Ok(if state[0] < least {
        Value::Null
    } else {
        Value::Float8(result(state))
    })
}
