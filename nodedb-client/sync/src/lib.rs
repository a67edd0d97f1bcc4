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
//! | [`peer`] | each peer | sync without a server: the state of a row, its merge, and the messages |
//!
//! Times are microseconds since 1970. Every number of the protocol is at most [`NUMBER_MAX`].

pub mod digest;
pub mod ledger;
pub mod merge;
pub mod message;
pub mod peer;
pub mod replica;
#[cfg(test)]
mod tests;

use serde::Serialize;

pub use message::*;
pub use replica::{Edit, Effects, Refused, Replica, Write};

/// A JSON object that maps column names to values.
pub type Object = serde_json::Map<String, serde_json::Value>;

/// The largest number that the sync protocol uses for sequence numbers, times and hashes. It is JavaScript's
/// `Number.MAX_SAFE_INTEGER`, so that browsers can represent them exactly.
pub const NUMBER_MAX: u64 = (1 << 53) - 1;
/// The maximum number of changes in one push. A larger transaction is sent in several pushes.
pub const PUSH_CHANGES_MAX: usize = 256;
/// A soft limit on the size of a sync push request, in bytes of JSON. Once it is reached, the replica leaves further
/// changes for the next push.
pub const PUSH_BYTES: usize = 1 << 20;
/// The maximum size of one row change of a sync replica, in bytes of JSON. A larger change might never fit into a push
/// request, and would then block all later changes.
pub const CHANGE_BYTES_MAX: usize = 8 << 20;
/// The maximum number of JSON values, including nested ones, in one row change of a sync replica. A larger change might
/// never fit into a push request, and would then block all later changes.
pub const CHANGE_VALUES_MAX: usize = 1 << 17;
/// The maximum nesting depth of a column's JSON value in a sync message. It leaves room for the enclosing message
/// within the JSON parser's limit of 128 levels.
pub const VALUE_DEPTH_MAX: usize = 100;
/// The maximum number of tables that a sync replica can ask for in one pull request.
pub const PULL_TABLES_MAX: usize = 64;
/// The longest time that a pull waits for changes, in milliseconds. Proxies end idle requests after a similar time.
pub const PULL_WAIT_MS_MAX: u32 = 60_000;
/// The maximum number of buckets into which a sync replica groups a table's rows to compare them with the server's. A
/// pull request carries one digest per bucket.
pub const BUCKETS_MAX: usize = 4096;
/// How far a change's timestamp may be ahead of the server's clock, in microseconds. The later timestamp wins a
/// conflict, so this limits the advantage of a replica with a fast clock.
pub const CLOCK_AHEAD_US_MAX: u64 = 300_000_000;
/// The maximum length of a replica's id, in bytes.
pub const REPLICA_ID_BYTES_MAX: usize = 64;

/// An offline sync error: a SQLSTATE and a message.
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
