//! Tells failures of the server's state from failures of the work that met them (W4).
//!
//! Work that no client waits for is given up when it fails: a replica discards its transaction, a consumer makes a dead
//! letter. That must not happen for a cause that time or an operator removes.

use nodedb_bridge::budget::account;
use nodedb_ddl::quota;
use nodedb_types::role_budget::Limit;
use nodedb_types::{Failure, SqlState};

/// Whether an error is transient, so that the same work can succeed later. An error that a routine raises is never
/// transient, whatever its SQLSTATE.
pub fn is_transient(failure: &Failure) -> bool {
    use SqlState as S;
    match failure.code() {
        S::SerializationFailure
        | S::DeadlockDetected
        | S::LockNotAvailable
        | S::DiskFull
        | S::TooManyConnections
        | S::ConfigurationLimitExceeded
        | S::AdminShutdown
        | S::CannotConnectNow
        | S::IoError
        | S::DataCorrupted => true,
        S::OutOfMemory => account::is_pool_exhausted(failure) || quota::is_exceeded(failure),
        S::BudgetExceeded => [
            Limit::WrittenBytesPerDay,
            Limit::SystemBytesPerDay,
            Limit::ModelCallsPerMinute,
        ]
        .iter()
        .any(|rate| rate.has_caused(failure)),
        S::ProgramLimitExceeded => quota::is_exceeded(failure),
        S::ObjectNotInPrerequisiteState => is_invalid_index(failure),
        _ => false,
    }
}

/// Whether it comes from [`nodedb_types::Index::invalid`].
fn is_invalid_index(failure: &Failure) -> bool {
    let message = failure.message();
    message.starts_with("index \"") && message.ends_with("\" is invalid")
}
