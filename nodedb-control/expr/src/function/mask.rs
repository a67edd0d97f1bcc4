//! The functions behind column masks. SQL cannot call them: they are in no table.
//!
//! The planner knows nothing about [`MASK`], so it derives no range and no order of the plain column from a mask.

use nodedb_types::{Failure, SqlState, Value};

use super::{Argument, Function, TEXT_TYPE, row};

/// The function `mask(column name, expression)`. Its value and its type are those of the expression. The evaluator
/// returns NULL for a row for which the expression fails, because the error could show the plain value (S1).
pub static MASK: Function = row(
    "mask",
    &[Argument::Any; 2],
    TEXT_TYPE,
    |values| Ok(values[1].clone()),
    "the value of a column mask",
)
.sees_null();

/// The function `refuse_mask(value, is_refused, message, detail)`. It returns the value, or fails with 42501.
pub static REFUSE_MASK: Function = row(
    "refuse_mask",
    &[Argument::Any; 4],
    TEXT_TYPE,
    |values| match values {
        [
            _,
            Value::Bool(true),
            Value::Text(message),
            Value::Text(detail),
        ] => {
            let failure = Failure::new(SqlState::InsufficientPrivilege, message.clone());
            Err(failure.with_detail(detail.clone()))
        }
        _ => Ok(values[0].clone()),
    },
    "a value that is written to a masked column",
)
.sees_null();
