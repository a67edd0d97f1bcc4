//! The data plane: cores, the write-ahead log, the store, indexes and set queries.

pub mod backup;
mod chunks;
pub mod core;
pub mod emit;
pub mod fields;
pub mod index;
pub mod inventory;
mod large;
mod offload;
pub mod row_set;
pub mod rows;
pub mod salvage;
pub mod set;
pub mod shard;
mod simd;
pub mod store;
pub mod verify;
pub mod wal;

pub use nodedb_reactor::{executor, io, pace};
