//! DataFusion's errors as failures with a SQLSTATE, and back.

use datafusion_common::DataFusionError;
use nodedb_types::{Failure, SqlState};

use super::temporary::of_io;

/// Wraps a failure in a DataFusion error, so that it can pass through DataFusion.
pub(super) fn wrap(failure: Failure) -> DataFusionError {
    DataFusionError::External(Box::new(failure))
}

/// Converts a DataFusion error to a failure. DataFusion's own errors are classified by their kind, not by their text.
pub(super) fn unwrap(error: DataFusionError) -> Failure {
    match error.find_root() {
        DataFusionError::External(inner) => match inner.downcast_ref::<Failure>() {
            Some(failure) => failure.clone(),
            None => Failure::internal(format!("relational executor: {inner}")),
        },
        DataFusionError::ResourcesExhausted(_) => {
            Failure::new(SqlState::OutOfMemory, "out of memory")
                .with_detail("The statement has reached its memory limit.")
                .with_hint("Fetch or group fewer rows at a time, or raise the memory limit.")
        }
        DataFusionError::NotImplemented(what) => {
            Failure::unsupported("this combination of relational operators")
                .with_detail(what.clone())
        }
        DataFusionError::ArrowError(inner, _) => match &**inner {
            arrow::error::ArrowError::ExternalError(inner) => {
                match inner.downcast_ref::<Failure>() {
                    Some(failure) => failure.clone(),
                    None => Failure::internal(format!("relational executor: {inner}")),
                }
            }
            arrow::error::ArrowError::IoError(_, inner) => of_io(inner),
            arrow::error::ArrowError::DivideByZero => {
                Failure::new(SqlState::DivisionByZero, "division by zero")
            }
            arrow::error::ArrowError::ArithmeticOverflow(_) => {
                Failure::new(SqlState::NumericOutOfRange, "value out of range")
            }
            other => Failure::internal(format!("relational executor: {other}")),
        },
        DataFusionError::IoError(inner) => of_io(inner),
        DataFusionError::Execution(text) if text.contains("more than one row") => Failure::new(
            SqlState::CardinalityViolation,
            "more than one row returned by a subquery used as an expression",
        ),
        // What it does not plan or compute is a limit of ours, not a fault.
        DataFusionError::Plan(what) | DataFusionError::Execution(what) => {
            Failure::unsupported("this combination of relational operators")
                .with_detail(what.clone())
        }
        DataFusionError::SchemaError(what, _) => {
            Failure::unsupported("this combination of relational operators")
                .with_detail(what.to_string())
        }
        other => Failure::internal(format!("relational executor: {other}")),
    }
}
