//! Chooses the size of the disk reserve, and finds the files that an earlier start has made for it.

use std::path::Path;
use std::sync::Arc;

use nodedb_data::wal::reserve::{PIECES, Reserve, piece_path};

/// By default the reserve is this part of the file system, within the limits below.
const DISK_PART: u64 = 16;
const DEFAULT_BYTES_MIN: u64 = 16 << 20;
const DEFAULT_BYTES_MAX: u64 = 512 << 20;
/// The default never exceeds this part of the file system.
const SMALL_DISK_PART: u64 = 4;

/// The default size of the reserve on the file system that holds `data_dir`.
pub fn default_bytes(data_dir: &Path) -> u64 {
    let disk =
        rustix::fs::statvfs(data_dir).map_or(0, |disk| disk.f_blocks.saturating_mul(disk.f_frsize));
    (disk / DISK_PART)
        .clamp(DEFAULT_BYTES_MIN, DEFAULT_BYTES_MAX)
        .min(disk / SMALL_DISK_PART)
}

/// Opens the reserve of a data directory. `bytes` is the setting `disk_reserve`. Files of another size are removed.
pub fn open(data_dir: &Path, bytes: Option<u64>) -> Arc<Reserve> {
    let piece_bytes = bytes.unwrap_or_else(|| default_bytes(data_dir)) / PIECES as u64;
    let is_whole = |number: &usize| {
        let found = piece_path(data_dir, *number).metadata();
        piece_bytes > 0 && found.is_ok_and(|found| found.len() == piece_bytes)
    };
    let pieces = (0..PIECES).take_while(is_whole).count();
    for number in pieces..PIECES {
        // Usually it does not exist.
        let _ = std::fs::remove_file(piece_path(data_dir, number));
    }
    Arc::new(Reserve::new(data_dir.to_owned(), piece_bytes, pieces))
}
