//! The storage structures of a shard.
//!
//! * [`row_log`]: every version of every row, append-only; [`fill`]: the live bytes of its
//!   segments.
//! * [`location`]: from a surrogate to its newest version.
//! * [`columns`]: columnar storage.
//! * [`key_index`] over [`key_page`]: from a key to its surrogate.
//! * [`prefix_filter`]: which prefixes the key index or an ordered index lacks.
//! * [`history`]: old versions and tombstones that snapshots may still read.
//! * [`ids`]: the allocation of surrogates.
//!
//! These are plain data of one core. They do not log, wait or reply (see `crate::shard`). The
//! layers below them are:
//!
//! * [`page_table`]: numbered pages with copy-on-write snapshots.
//! * [`buffer_pool`]: eviction and page misses.
//! * [`extent`]: the allocation of blocks in a shard's file.
//! * [`file`]: reading and writing roots and extents.
//! * [`compression`] and [`delta`]: the encodings of extents on disk.

pub mod buffer_pool;
#[cfg(test)]
mod buffer_pool_tests;
pub mod columns;
mod compression;
mod delta;
pub mod extent;
pub mod file;
pub mod fill;
pub mod history;
pub mod ids;
pub mod key_index;
pub mod key_page;
pub mod location;
pub mod node;
pub mod page_table;
pub mod prefix_filter;
pub mod row_log;
