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

/// Columns by name.
pub type Object = serde_json::Map<String, serde_json::Value>;

/// The largest integer that JavaScript holds exactly.
pub const NUMBER_MAX: u64 = (1 << 53) - 1;
/// Changes of one push. A larger transaction is sent in several pushes.
pub const PUSH_CHANGES_MAX: usize = 256;
/// A replica adds no further change to a push of this size.
pub const PUSH_BYTES: usize = 1 << 20;
/// The JSON of one change. A larger one could exceed the limit of a request, and would block all later ones.
pub const CHANGE_BYTES_MAX: usize = 8 << 20;
/// The JSON values in one change, for the same reason.
pub const CHANGE_VALUES_MAX: usize = 1 << 17;
/// Nesting of a JSON value in a message. The parser's limit is 128 for the whole message.
pub const VALUE_DEPTH_MAX: usize = 100;
/// Tables of one pull.
pub const PULL_TABLES_MAX: usize = 64;
/// The longest wait of a pull. Proxies end idle requests after a similar time.
pub const PULL_WAIT_MS_MAX: u32 = 60_000;
/// Digests of one table in a pull.
pub const BUCKETS_MAX: usize = 4096;
/// How far the time of a change may be ahead of the server. Such a change wins all conflicts for this long.
pub const CLOCK_AHEAD_US_MAX: u64 = 300_000_000;
/// The length of a replica's id.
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
