//! Reads and writes the catalog on the cores, outside of transactions.
//!
//! The catalog's rows are on shard 0 and are written like any others ([`store`]). At startup, [`boot`] reads them and drops
//! what a crash has left on the cores without a row.

pub mod audit;
pub mod boot;
pub mod census;
pub mod changed;
pub mod consumer;
pub mod cores;
pub mod directory;
pub mod file_sets;
pub mod follower;
pub mod ids;
pub mod lineage;
pub mod parts;
pub mod restored;
mod scope;
pub mod sequence;
pub mod split;
pub mod store;
mod stream_history;
pub mod subscription;
pub mod sync;
pub mod upgrade;
