//! The port through which the control plane writes, reads and deletes file sets, and writes Iceberg's metadata.
//!
//! Unless a method says otherwise it blocks, so a worker must offload it (O1). It fails with 58030 if the store cannot be
//! reached, and with XX001 if a file is missing or damaged.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::Result;
use nodedb_types::file_set::{Field, FileSet};

use super::Pieces;
use super::pruning::Pruning;

/// Is told the size of each read from a store before it is sent. A failure ends the scan.
pub type CountBytes = Arc<dyn Fn(u64) -> Result<()> + Send + Sync>;

pub trait FileSets: Send + Sync {
    /// Checks that `location` is an `s3://` or `file://` URL, and returns it without a slash at its end. Does not block.
    fn normalize(&self, location: &str) -> Result<String>;

    /// Creates the folder `location` so that the operating system's group can read it and its future files. Other folders
    /// are created by their first file, and are private.
    fn create_shared(&self, location: &str) -> Result<()>;

    /// Lets the group read the folder `location` and its files, or makes them private. The folder need not exist.
    fn set_modes(&self, location: &str, group_reads: bool) -> Result<()>;

    /// Begins a file set in the folder `location`, which must be unused. An encrypted set gets a key of its own.
    /// Does not block.
    fn create(
        &self,
        location: &str,
        fields: Vec<Field>,
        is_encrypted: bool,
    ) -> Result<Box<dyn FileSetWriter>>;

    /// Returns the rows of a set with the columns `fields`, in the order in which they were written. Rows for which
    /// `pruning` does not hold may be left out. Its positions refer to `fields`. Nothing is read before the first piece is
    /// asked for, so only the iterator blocks. The first two pieces may be empty: they only send requests, so that a caller
    /// can begin to read several sets at once.
    fn read(
        &self,
        set: &FileSet,
        fields: Vec<Field>,
        pruning: Pruning,
        count: CountBytes,
    ) -> Pieces;

    /// Checks that all files of a set exist and have their sizes. With `reads_all` it also verifies every checksum.
    fn check(&self, set: &FileSet, reads_all: bool) -> Result<()>;

    /// Deletes everything below the folder `location`, which need not exist.
    fn remove(&self, location: &str) -> Result<()>;

    /// Writes the manifests and the metadata file of an Iceberg table's new snapshot into the unused folder `location`.
    fn write_snapshot(&self, location: &str, snapshot: &IcebergSnapshot)
    -> Result<IcebergMetadata>;

    /// Returns the bytes that this node has fetched from tablespaces, and those that it has written to them. Does not block.
    fn transferred_bytes(&self) -> (u64, u64);
}

/// Writes rows to a new file set. Files that it leaves when it is dropped must be deleted with [`FileSets::remove`].
pub trait FileSetWriter: Send {
    /// Adds rows whose columns are the set's fields, with the Arrow types of `nodedb_types::arrow_map`. Fails with 22003,
    /// and names the column and the value, if Iceberg cannot hold a value exactly (H4).
    fn write(&mut self, batch: &RecordBatch) -> Result<()>;

    /// Completes the files, reads them back and checks them (O3).
    fn finish(self: Box<Self>) -> Result<FileSet>;
}

/// The contents of an Iceberg table at one refresh.
#[derive(Clone, Debug)]
pub struct IcebergSnapshot {
    /// Identifies the table for as long as it is published.
    pub table_uuid: u128,
    /// The number of the refresh, which ascends. It is the snapshot's id and sequence number, and its tag is `r<number>`.
    pub number: u64,
    /// The time of the refresh, in milliseconds since 1970.
    pub time_ms: i64,
    pub fields: Vec<Field>,
    /// One set for each partition. Their field ids are those of `fields`. A column that a set lacks is NULL in its rows.
    pub sets: Vec<FileSet>,
    /// The [`IcebergMetadata::entry`] of the earlier snapshots that are retained, oldest first.
    pub earlier: Vec<String>,
}

/// The result of writing a snapshot.
#[derive(Clone, Debug)]
pub struct IcebergMetadata {
    /// The URL of the metadata file.
    pub location: String,
    /// The contents of the metadata file, as JSON.
    pub text: String,
    /// What the metadata of later snapshots must say about this one, with its schema.
    pub entry: String,
}
