//! Sync between peers: each row is a state-based CRDT, and a node merges the rows that it pulls from any other.
//!
//! | module | holds |
//! |---|---|
//! | `vector` | the stamp of a write, and version vectors |
//! | `row` | the state of a row as peers exchange it, and its merge |
//! | `tallies` | the sums of a counter, and their compaction |
//! | `stamps` | the part of that state which a node stores beside the row, and what a local write does to it |
//! | `columns` | which columns of one name are not the same column |
//! | `message` | the request of a pull, and its reply |
//!
//! The merge is commutative and idempotent, and nodes that pull from each other reach one state. It is also associative, unless
//! a deletion has seen only some of the inserts of a key.

mod columns;
mod message;
mod row;
mod stamps;
mod tallies;
#[cfg(test)]
mod tests;
mod vector;

pub use columns::FormerName;
pub use message::{Column, Digests, Erased, Offered, Reply, Request, Wanted};
pub use row::{Cell, Counter, Loss, Plain, Row};
pub use stamps::{Addition, Stamps, Write};
pub use tallies::{RUNS_KEPT, RUNS_KEPT_UNSYNCED, Tally, writer_id};
pub use vector::{Stamp, Vector};

/// Identifies the copy of a table in which a write was made, and the run of its node. See [`writer_id`].
pub type Writer = u64;

/// The most nodes that can add to one counter of one row.
pub const WRITERS_MAX: usize = 1024;
/// The most buckets in the digests of one pull, for all of its tables together.
pub const BUCKETS_MAX: usize = 1 << 19;
/// The maximum size of a pull's request in bytes. The digests take at most half of it.
pub const REQUEST_BYTES_MAX: usize = 32 * BUCKETS_MAX;

/// Returns the largest sum that one node may add to a counter whose column holds values up to `value_max`. The sums of
/// all nodes then fit into the column together.
pub fn sum_max(value_max: i128) -> i128 {
    value_max / (WRITERS_MAX as i128 + 1)
}
