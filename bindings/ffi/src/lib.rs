//! The C library: a node embedded in the calling process, or a connection to a server. Both go through `nodedb-client`.
//!
//! | module | contains |
//! |---|---|
//! | `ffi` | the exported functions and all unsafe code. `cargo xtask header` makes `include/nodedb.h` of it. |
//! | `process` | the threads and the nodes that connections share, and the check for `fork` |
//! | `handles` | the numbers that C holds in place of pointers |
//! | `connection` | a session, whose requests run as tasks |
//! | `answer` | what a task has received and the caller has not read yet |
//! | `reader` | an answer as text, as JSON and as Arrow batches |
//! | `search` | set queries from JSON |
//!
//! The caller's thread only waits and converts rows. So a wait can time out, and an event loop never has to block.

#![cfg(feature = "library")]

mod answer;
mod connection;
mod ffi;
mod handles;
mod process;
mod reader;
mod search;

use std::sync::{Mutex, MutexGuard, PoisonError};

use nodedb_types::{Failure, SqlState};

/// A panic fails its own call. What the locks guard stays usable.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn invalid(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn cannot(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(SqlState::IoError, format!("cannot {what}: {error}"))
}

/// PostgreSQL's `connection_does_not_exist`.
fn closed() -> Failure {
    Failure::raised("08003", "the connection is closed")
}

fn panicked(payload: &(dyn std::any::Any + Send)) -> Failure {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or(payload.downcast_ref::<&str>().copied());
    Failure::internal(format!("the library has failed: {}", text.unwrap_or("?")))
}
