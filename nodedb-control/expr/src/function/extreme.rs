//! `GREATEST` and `LEAST`. The binder gives their arguments one type, so they are not in the table of functions.

use std::cmp::Ordering;

use arrow::array::ArrayRef;
use nodedb_types::numeric::Numeric;
use nodedb_types::{DataType, Result, Value};

use super::compare::{floats, order};
use super::typed::{Column, Operand, Output, compute};
use super::{Argument, Function, Kernel, Returns};
use crate::batch::Evaluated;

/// The first value that no other one exceeds in the direction of `wanted`; NULL only if all are.
fn extreme(values: &[Value], wanted: Ordering) -> Result<Value> {
    let mut best = &Value::Null;
    for value in values.iter().filter(|value| !value.is_null()) {
        if best.is_null() || order(value, best)? == wanted {
            best = value;
        }
    }
    Ok(best.clone())
}

/// The fast path of [`extreme`], for numbers and times.
fn extremes(arguments: &[Evaluated], returns: &DataType, wanted: Ordering) -> Option<ArrayRef> {
    match returns {
        DataType::Int4 | DataType::Date => {
            best_of(arguments, returns, |a: &i32, b| a.cmp(b) == wanted)
        }
        DataType::Int8 | DataType::Timestamp | DataType::TimestampTz => {
            best_of(arguments, returns, |a: &i64, b| a.cmp(b) == wanted)
        }
        DataType::Float8 => best_of(arguments, returns, |a: &f64, b| floats(*a, *b) == wanted),
        DataType::Numeric(_) => best_of(arguments, returns, |a: &Numeric, b| a.cmp(b) == wanted),
        _ => None,
    }
}

fn best_of<'a, T: Operand<'a> + Output>(
    arguments: &'a [Evaluated],
    returns: &DataType,
    is_better: impl Fn(&T, &T) -> bool,
) -> Option<ArrayRef> {
    /// The budget counts a row as one unit of work.
    const ARGUMENTS_MAX: usize = 16;
    if arguments.len() > ARGUMENTS_MAX {
        return None;
    }
    let columns = arguments.iter().map(Column::<T>::new);
    let columns = columns.collect::<Option<Vec<_>>>()?;
    compute(arguments, None, returns, |row| {
        let mut best: Option<T> = None;
        for column in &columns {
            if let Some(value) = column.get(row)?
                && best.as_ref().is_none_or(|best| is_better(&value, best))
            {
                best = Some(value);
            }
        }
        Ok(best)
    })
}

const fn of_all(name: &'static str, kernel: Kernel, summary: &'static str) -> Function {
    Function::new(name, &[Argument::Same], Returns::Same, kernel, summary)
        .variadic()
        .sees_null()
        .quick(true)
}

pub static GREATEST: Function = of_all(
    "greatest",
    Kernel::Row(|values| extreme(values, Ordering::Greater)),
    "the largest value",
)
.with_fast_path(|a, returns| extremes(a, returns, Ordering::Greater));

pub static LEAST: Function = of_all(
    "least",
    Kernel::Row(|values| extreme(values, Ordering::Less)),
    "the smallest value",
)
.with_fast_path(|a, returns| extremes(a, returns, Ordering::Less));
