//! The location and the disk budget of statements' temporary files.
//!
//! They are in the folder `spill` of the data directory. By default they may take a quarter of the disk together. They
//! always leave room for the WAL.

use std::io::{ErrorKind, Result};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use nodedb_executor::{TemporaryFiles, TemporaryFilesConfig};
use nodedb_transaction::node::space::DiskSize;

use crate::config::Config;
use crate::data_dir::fork::is_fork;
use crate::reserve;

pub(crate) const FOLDER: &str = "spill";
/// What is left to each core's log: twice what it takes until a checkpoint.
const LOG_BYTES_PER_CORE: u64 = 128 << 20;

/// Creates the folder for temporary files, or clears the files that a killed server left in it. Returns `None` if the
/// settings forbid temporary files.
pub(crate) fn files(
    config: &Config,
    cores: u16,
    is_encrypted: bool,
) -> Result<Option<TemporaryFiles>> {
    let directory = config.data_dir.join(FOLDER);
    // An existing folder stays: on a full disk it could not be made again.
    match std::fs::DirBuilder::new().mode(0o700).create(&directory) {
        Err(e) if e.kind() == ErrorKind::AlreadyExists => clear(&directory)?,
        made => made?,
    }
    let share = space(&directory)?.total / 4;
    let bytes_max = config.temp_file_limit.unwrap_or(share);
    let files = TemporaryFilesConfig {
        directory,
        bytes_max,
        free_bytes_min: share.min(u64::from(cores) * LOG_BYTES_PER_CORE),
        free_bytes: if is_fork(&config.data_dir) {
            |folder| Ok(space_of_fork(folder)?.free)
        } else {
            |folder| Ok(space(folder)?.free)
        },
        is_encrypted,
    };
    Ok((bytes_max > 0).then(|| TemporaryFiles::new(files)))
}

/// Returns the size of the disk on which a folder lies.
pub(crate) fn space(folder: &Path) -> Result<DiskSize> {
    let found = rustix::fs::statvfs(folder)?;
    Ok(DiskSize {
        total: found.f_blocks.saturating_mul(found.f_frsize),
        free: found.f_bavail.saturating_mul(found.f_frsize),
    })
}

/// Like [`space`], without what forks leave to their source. So a statement in a fork fails before all forks are stopped (B2).
pub(crate) fn space_of_fork(folder: &Path) -> Result<DiskSize> {
    let mut size = space(folder)?;
    size.free = size.free.saturating_sub(reserve::default_bytes(folder));
    Ok(size)
}

/// Removes everything in a folder.
pub(crate) fn clear(folder: &Path) -> Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?
        } else {
            std::fs::remove_file(entry.path())?
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_has_a_size() {
        let disk = space(Path::new("/")).expect("a disk");
        assert!(disk.total > 1 << 20 && disk.free <= disk.total);
        assert!(space(Path::new("/no such folder")).is_err());
    }
}
