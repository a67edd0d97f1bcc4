//! What a shard keeps its rows in: the row log, the location table, the key index.
//!
//! * [`row_log`]: every version of every row, appended; [`fill`]: how full its segments are.
//! * [`location`]: surrogate to newest version.
//! * [`columns`]: rows that have come to rest, column by column, of tables that store them so.
//! * [`key_index`] over [`key_page`]s: key to surrogate.
//! * [`history`]: the versions that old snapshots may still read, and when they may go.
//! * [`ids`]: the surrogates that a table may give out.
//!
//! All of that is plain data of one core; nothing of it logs, waits or replies (see `crate::shard`).
//! What a checkpoint writes and a restart reads back:
//!
//! * [`page_table`]: pages, chunks of locations and segments of rows, shared with a frozen state.
//! * [`buffer_pool`]: which of them are in memory, and how the others come back.
//! * [`extent`]: the room in a shard's file, and what is still needed of it.
//! * [`file`]: the shard's file: roots, and pieces written and read in order.
//! * [`compression`]: pieces that are compressed in the file; [`delta`]: versions of rows in fewer bytes.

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
pub mod row_log;
