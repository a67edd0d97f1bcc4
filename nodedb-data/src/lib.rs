//! The data plane: cores, I/O, the write-ahead log, the store, indexes and set queries.

pub mod backup;
mod chunks;
pub mod core;
pub mod emit;
pub mod executor;
pub mod fields;
pub mod index;
pub mod inventory;
pub mod io;
mod large;
mod offload;
pub mod pace;
pub mod row_set;
pub mod rows;
pub mod salvage;
pub mod set;
pub mod shard;
mod simd;
pub mod store;
pub mod verify;
pub mod wal;
