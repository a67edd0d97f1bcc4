//! The data plane: reactor, I/O, WAL, store, engines.

pub mod backup;
mod chunks;
pub mod core;
pub mod emit;
pub mod index;
pub mod io;
mod offload;
pub mod pace;
pub mod recover;
pub mod set;
pub mod shard;
pub mod store;
pub mod wal;
