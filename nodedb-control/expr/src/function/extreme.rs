//! `GREATEST` and `LEAST`. The binder gives their arguments one type, so they are not in the table of functions.

use std::cmp::Ordering;

use nodedb_types::{Result, Value};

use super::compare::order;
use super::{Argument, Function, Kernel, Returns};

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

const fn of_all(name: &'static str, kernel: Kernel, summary: &'static str) -> Function {
    Function::new(name, &[Argument::Same], Returns::Same, kernel, summary)
        .variadic()
        .sees_null()
}

pub static GREATEST: Function = of_all(
    "greatest",
    Kernel::Row(|values| extreme(values, Ordering::Greater)),
    "the largest value",
);

pub static LEAST: Function = of_all(
    "least",
    Kernel::Row(|values| extreme(values, Ordering::Less)),
    "the smallest value",
);
