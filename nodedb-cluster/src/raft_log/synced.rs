//! The file that names the durable end of the log, so that damage to its last records does not pass for a torn write.
//!
//! It is written after each sync and before the acknowledgement, and is never synced itself. After a power loss it may
//! name an earlier end, or none.
//!
//! A data directory has a second such file outside of the log's folder. It shows a folder that is older than the data.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

pub const NAME: &str = "synced";

pub fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.create(true).truncate(false).write(true);
    options.mode(0o600).open(path)
}

/// Records in `file` how far the Raft log is durable. `end` has the segment number in its high 32 bits, and the byte
/// offset within that segment in its low 32 bits.
pub fn write(file: &File, end: u64) -> io::Result<()> {
    let end = end.to_le_bytes();
    let crc = crc32c::crc32c(&end).to_le_bytes();
    file.write_all_at(&[&end[..], &crc].concat(), 0)
}

/// Reads a file that records how far the Raft log is durable. Returns a segment number and a byte offset in
/// that segment, or `None` if the file is missing or invalid.
pub fn read(path: &Path) -> Option<(u32, u32)> {
    let bytes = fs::read(path).ok()?;
    let (end, crc) = bytes.split_first_chunk()?;
    let is_valid = crc == crc32c::crc32c(end).to_le_bytes();
    let end = u64::from_le_bytes(*end);
    is_valid.then_some(((end >> 32) as u32, end as u32))
}
