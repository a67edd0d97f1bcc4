//! Kernels over Rust types, which are written once and run on one row or on whole arrays.
//!
//! An entry of a function table that is made by `typed!` has a body such as `|s: &str, n: i32| Ok(left(s, n))`. The macro
//! makes a row kernel of it, and a fast path that reads Arrow's buffers and builds no [`Value`]. A kernel that prepares a
//! constant argument, such as the unit of `extract`, writes its fast path with [`constant`] and [`each`].
//!
//! A fast path reports no error. It leaves the batch to the row kernel if a row fails, or if the values are large. So the
//! row kernel alone decides the order of errors and the limits on size (P5).

mod operand;
mod output;
#[cfg(test)]
mod tests;

use arrow::array::{Array, ArrayRef, AsArray, NullBufferBuilder};
use arrow::buffer::NullBuffer;
use nodedb_types::{DataType, Result, budget, threshold};

use crate::batch::{Evaluated, nulls_of_any};

pub(super) use operand::{Column, Operand, narrow, operand};
use output::Buffer;
pub(super) use output::{Output, written};

/// The fewest rows for which a fast path is taken.
const ROWS_MIN: usize = 4;
/// The most bytes of text that a fast path reads, and the most that it writes.
const BYTES_MAX: usize = 4 << 20;
/// Rows that are charged to the budget together.
const CHARGED_ROWS: usize = 64;

/// Defines a strict function by its name, argument types, result type, body and summary. The body is written as a closure
/// over [`Operand`]s, and returns a `Result` of an [`Output`]. The function counts as quick.
macro_rules! typed {
    ($name:expr, $arguments:expr, $returns:expr, |$($operand:ident: $of:ty),+| $body:expr, $summary:expr $(,)?) => {
        $crate::function::row(
            $name,
            $arguments,
            $returns,
            |values| {
                let [$($operand),+] = values else {
                    return Err($crate::function::wrong_arguments(values));
                };
                $(let $operand: $of = $crate::function::typed::operand($operand)?;)+
                let result: nodedb_types::Result<_> = $body;
                result.map(|result| $crate::function::typed::Output::into_value(result, &$returns))
            },
            $summary,
        )
        .with_fast_path(|arguments, returns| {
            let [$($operand),+] = arguments else {
                return None;
            };
            $(let $operand = $crate::function::typed::Column::<$of>::new($operand)?;)+
            $crate::function::typed::strict(arguments, returns, |row| {
                $(let $operand: $of = $operand.at(row)?;)+
                $body
            })
        })
        .quick(true)
    };
}
pub(super) use typed;

/// The number of rows of a call. `None` if they are too few for a fast path, or if all arguments are constants.
fn rows_of(arguments: &[Evaluated]) -> Option<usize> {
    let column = arguments.iter().find(|argument| !argument.scalar)?;
    Some(column.array.len()).filter(|rows| *rows >= threshold(ROWS_MIN, 1))
}

/// Returns the argument at the position `at` if it is a constant text, and if the call has enough rows for a fast path.
pub(super) fn constant(arguments: &[Evaluated], at: usize) -> Option<&str> {
    rows_of(arguments)?;
    let argument = arguments.get(at).filter(|argument| argument.scalar)?;
    argument.array.as_string_opt::<i32>()?.iter().next()?
}

/// Computes `kernel` for each value of `argument` that is not NULL.
pub(super) fn each<'a, T: Operand<'a>, O: Output>(
    argument: &'a Evaluated,
    returns: &DataType,
    kernel: impl Fn(T) -> Result<O>,
) -> Option<ArrayRef> {
    let column = Column::<T>::new(argument)?;
    strict(std::slice::from_ref(argument), returns, |row| {
        kernel(column.at(row)?)
    })
}

/// Calls `kernel` with the number of each row in which no argument is NULL. The result of the other rows is NULL.
pub(super) fn strict<O: Output>(
    arguments: &[Evaluated],
    returns: &DataType,
    kernel: impl Fn(usize) -> Result<O>,
) -> Option<ArrayRef> {
    let skipped = nulls_of_any(arguments, rows_of(arguments)?);
    compute(arguments, skipped.as_ref(), returns, kernel)
}

/// Calls `kernel` with the number of each row that is not NULL in `skipped`, and collects the results in an array.
pub(super) fn compute<O: Output>(
    arguments: &[Evaluated],
    skipped: Option<&NullBuffer>,
    returns: &DataType,
    kernel: impl Fn(usize) -> Result<O>,
) -> Option<ArrayRef> {
    let rows = rows_of(arguments)?;
    let bytes: usize = arguments.iter().map(|own| bytes_read(own, rows)).sum();
    if bytes > BYTES_MAX {
        return None;
    }
    let mut buffer = <O::Buffer as Buffer>::with_room(rows, returns);
    let mut nulls = NullBufferBuilder::new(rows);
    for first in (0..rows).step_by(CHARGED_ROWS) {
        let end = rows.min(first + CHARGED_ROWS);
        budget::spend(end - first);
        budget::scan(bytes / rows * (end - first));
        for row in first..end {
            let is_skipped = skipped.is_some_and(|skipped| skipped.is_null(row));
            let is_valid = !is_skipped && kernel(row).ok()?.append_to(&mut buffer)?;
            if !is_valid {
                buffer.push_default();
                nulls.append_n_non_nulls(row - nulls.len());
                nulls.append_null();
            }
        }
    }
    nulls.append_n_non_nulls(rows - nulls.len());
    buffer.into_arrow(nulls.finish(), returns)
}

/// The bytes of varying length that `rows` rows read from an argument.
fn bytes_read(argument: &Evaluated, rows: usize) -> usize {
    let array = &*argument.array;
    let bytes = if let Some(texts) = array.as_string_opt::<i32>() {
        let ends = texts.value_offsets();
        (ends[ends.len() - 1] - ends[0]) as usize
    } else if let Some(numerics) = array.as_binary_opt::<i64>() {
        let ends = numerics.value_offsets();
        (ends[ends.len() - 1] - ends[0]) as usize
    } else {
        0
    };
    if argument.scalar { bytes * rows } else { bytes }
}
