//! Sync between peers: each row is a state-based CRDT, and a node merges the rows that it pulls from any other.
//!
//! | module | holds |
//! |---|---|
//! | `row` | the state of a row as peers exchange it, and its merge |
//! | `stamps` | the part of that state which a node stores beside the row, and what a local write does to it |
//! | `message` | the request of a pull, and its reply |
//!
//! The merge is commutative, associative and idempotent. So nodes that have received the same writes have the same rows.

mod message;
mod row;
mod stamps;
#[cfg(test)]
mod tests;

pub use message::{Column, Digests, Offered, Reply, Request, Wanted};
pub use row::{Cell, Counter, Loss, Plain, Row, Stamp, Tally};
pub use stamps::{Addition, Stamps, Write};

/// Identifies the copy of a table in which a write was made.
pub type Writer = u64;

/// The most writers of one row. Each takes room in the row's stamps for good.
pub const WRITERS_MAX: usize = 1024;
/// The most buckets in the digests of one pull, for all of its tables together.
pub const BUCKETS_MAX: usize = 1 << 19;
/// The maximum size of a pull's request in bytes. The digests take at most half of it.
pub const REQUEST_BYTES_MAX: usize = 32 * BUCKETS_MAX;

/// Returns the largest sum that one writer may add to a counter whose column holds values up to `value_max`. The sums of
/// all writers then fit into the column together.
pub fn sum_max(value_max: i128) -> i128 {
    value_max / (WRITERS_MAX as i128 + 1)
}
