//! File sets: the rows of a table as Parquet files in one folder, with a list that describes them.
//!
//! The catalog has the checksum of the list. The list has the position, the statistics and the checksum of every column
//! chunk (H5). So a scan never reads a Parquet footer: those are for other engines. `docs/format/file-sets.md` has the bytes.
//!
//! | module | does |
//! |---|---|
//! | [`types`], [`values`] | map SQL types and values to Iceberg's, and back (H4) |
//! | [`list`], [`statistics`] | describe the files |
//! | [`folder`] | reads and writes objects, in a bucket or on this machine |
//! | [`write`] | writes a set |
//! | [`fetch`], [`decode`], [`read`] | scan a set |
//! | [`check`] | verifies a set |

pub(crate) mod check;
mod decode;
mod fetch;
pub(crate) mod folder;
pub(crate) mod list;
pub(crate) mod read;
pub(crate) mod statistics;
#[cfg(test)]
mod tests;
pub(crate) mod types;
mod values;
pub(crate) mod write;
