//! Functions that catch errors. An incremental view finds the rows for which its query fails with [`ERROR_OF`], and a row
//! policy hides them with [`TRY`].

use nodedb_types::{Failure, SqlState, Value};

use super::{Argument, Function, Kernel, Returns, TEXT_TYPE, row};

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

/// The function `try(expression)`. Its value and its type are those of the expression. It is NULL for a row for which the
/// expression fails with an error that [`Failure::is_catchable`] accepts. SQL text cannot call it.
pub static TRY: Function = Function::new(
    "try",
    &[Argument::Any],
    Returns::Same,
    Kernel::Row(|values| Ok(values[0].clone())),
    "the value of an expression, or NULL if it fails",
)
.sees_null();

/// The function `redacted(expression)`. Its value and its type are those of the expression, and its errors pass through
/// [`redact`]. SQL text cannot call it.
pub static REDACTED: Function = Function::new(
    "redacted",
    &[Argument::Any],
    Returns::Same,
    Kernel::Row(|values| Ok(values[0].clone())),
    "the value of an expression, whose errors quote no values",
)
.sees_null();

/// Replaces the message of an error that a row may have caused, because it could quote a hidden value (S1).
pub fn redact(failure: Failure) -> Failure {
    if failure.is_catchable() {
        Failure::new(failure.code(), "the query of a view has failed for a row")
            .with_hint("The owner of the view gets the whole error.")
    } else {
        failure
    }
}
