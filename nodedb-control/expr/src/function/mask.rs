//! The function that encloses the expression of a column mask. SQL cannot call it: it is in no table.
//!
//! The planner knows nothing about the function, so it derives no range and no order of the plain column from a mask.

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
