//! Offline sync: the messages, the merge rules, and the state of a replica.
//!
//! Replicas converge through one server. A replica *pushes* its numbered changes, which the server merges field by field,
//! and *pulls* the rows that differ from its copy. This crate does no I/O and reads no clock, so the same code runs in the
//! server, in embedded nodes, and as WebAssembly in a browser.
//!
//! | module | runs in | holds |
//! |---|---|---|
//! | [`message`] | both | the JSON of requests and replies |
//! | [`digest`] | both | hashes of rows, and the difference between a copy and the table |
//! | [`merge`] | the server | the stamps of a row, and what a change does to it |
//! | [`ledger`] | the server | which transactions of a replica are done |
//! | [`replica`] | a client | the copy, the pending changes, and the records that its host stores |
//!
//! Times are microseconds since 1970. Every number of the protocol is at most [`NUMBER_MAX`].

pub mod digest;
pub mod ledger;
pub mod merge;
pub mod message;
pub mod replica;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use message::*;
pub use replica::{Edit, Effects, Refused, Replica, Write};

/// A JSON object that maps column names to values.
pub type Object = serde_json::Map<String, serde_json::Value>;

/// The largest integer that JavaScript holds exactly.
pub const NUMBER_MAX: u64 = (1 << 53) - 1;
/// The maximum number of changes in one push. A larger transaction is sent in several pushes.
pub const PUSH_CHANGES_MAX: usize = 256;
/// The size in bytes at which a replica stops adding changes to a push.
pub const PUSH_BYTES: usize = 1 << 20;
/// The maximum size of one change as JSON, in bytes. A larger change could exceed the request limit and block all later
/// changes.
pub const CHANGE_BYTES_MAX: usize = 8 << 20;
/// The maximum number of JSON values in one change. A larger change could exceed the request limit and block all later
/// changes.
pub const CHANGE_VALUES_MAX: usize = 1 << 17;
/// The maximum nesting depth of a JSON value in a message. The parser's limit is 128 for the whole message.
pub const VALUE_DEPTH_MAX: usize = 100;
/// The maximum number of tables in one pull.
pub const PULL_TABLES_MAX: usize = 64;
/// The longest time that a pull waits for changes, in milliseconds. Proxies end idle requests after a similar time.
pub const PULL_WAIT_MS_MAX: u32 = 60_000;
/// The maximum number of hash buckets, and so of digests, for one table in a pull.
pub const BUCKETS_MAX: usize = 4096;
/// The maximum time in microseconds by which a change's timestamp may be ahead of the server's clock. It limits how long a
/// change from a replica with a fast clock can win all conflicts.
pub const CLOCK_AHEAD_US_MAX: u64 = 300_000_000;
/// The maximum length of a replica's id, in bytes.
pub const REPLICA_ID_BYTES_MAX: usize = 64;

/// A failure, with its SQLSTATE.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Error {
    pub code: &'static str,
    pub message: String,
}

impl Error {
    fn new(code: &'static str, message: impl Into<String>) -> Error {
        Error {
            code,
            message: message.into(),
        }
    }

    fn invalid(message: impl Into<String>) -> Error {
        Error::new("22023", message)
    }
}

impl std::fmt::Display for Error {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str(&self.message)
    }
}

impl std::error::Error for Error {}
