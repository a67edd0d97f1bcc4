//! Errors as values. An incremental view uses them to find the rows for which its query fails, in one pass.

use nodedb_types::{Failure, SqlState, Value};

use super::{Argument, Function, TEXT_TYPE, row};

/// The bytes of a message that [`describe`] keeps. A message can quote a value of any length.
const MESSAGE_BYTES_MAX: usize = 512;

/// The function `error_of(expression)`. It returns NULL for a row for which the expression succeeds, and otherwise the
/// failure as [`describe`] writes it. SQL text cannot call it.
pub static ERROR_OF: Function = row(
    "error_of",
    &[Argument::Any],
    TEXT_TYPE,
    |_| Ok(Value::Null),
    "the error of an expression",
)
.sees_null();

/// Whether a failure of an expression or an aggregate belongs to its input. The others end the whole statement.
pub fn is_caught(failure: &Failure) -> bool {
    use SqlState::{AdminShutdown, OutOfMemory, QueryCanceled};
    ![AdminShutdown, OutOfMemory, QueryCanceled].contains(&failure.code())
}

/// Returns the SQLSTATE of a failure, a space, and the start of its message.
pub fn describe(failure: &Failure) -> String {
    let message = failure.message();
    let message = &message[..message.floor_char_boundary(MESSAGE_BYTES_MAX)];
    format!("{} {message}", failure.sqlstate())
}
