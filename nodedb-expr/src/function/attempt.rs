//! The function that encloses a part of a row policy that can fail. SQL cannot call it: it is in no table.

use nodedb_types::Failure;

use super::{Argument, Function, Kernel, Returns};

/// The function `try(expression)`. Its value and its type are those of the expression. It is NULL for a row for which the
/// expression fails with an error that [`is_caught`] accepts.
pub static TRY: Function = Function::new(
    "try",
    &[Argument::Any],
    Returns::Same,
    Kernel::Row(|values| Ok(values[0].clone())),
    "the value of an expression, or NULL if it fails",
)
.sees_null();

/// Whether [`TRY`] turns this error into NULL. It does not catch conflicts, limits on resources, cancellations and failures
/// of the server. An error that a routine raises is caught, whatever its SQLSTATE.
pub fn is_caught(failure: &Failure) -> bool {
    const NOT_CAUGHT: [&str; 8] = ["08", "40", "53", "55", "57", "58", "72", "XX"];
    !failure.retry() && !NOT_CAUGHT.contains(&&failure.code().code()[..2])
}
