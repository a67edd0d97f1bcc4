//! The private folders of in-memory nodes, in a file system that lives in memory and that all users share.
//!
//! A folder has a random name and the mode 0700. Its process holds a lock (flock) on the folder itself, and the kernel releases
//! that lock when the process dies. So a folder without a lock is abandoned, also across PID namespaces, and the next in-memory
//! node of the same user removes it. Links and the folders of other users are never touched, not even by root.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nodedb_types::{Failure, Result, SqlState};

use crate::data_dir::{self, random_word};

/// The file system in memory.
const PARENT: &str = "/dev/shm";
const PREFIX: &str = "nodedb-memory-";
/// The hexadecimal digits after the prefix.
const NAME_DIGITS: usize = 32;
/// How often a folder is made. Another process can take it for abandoned in the moment before it is locked.
const ATTEMPTS_MAX: usize = 100;

/// A locked folder, which is removed when this value is dropped.
pub(super) struct MemoryFolder {
    path: PathBuf,
    lock: File,
}

impl MemoryFolder {
    /// Makes a folder, and removes those that dead processes of this user have left.
    pub(super) fn create() -> Result<MemoryFolder> {
        for _ in 0..ATTEMPTS_MAX {
            let name = format!("{PREFIX}{:016x}{:016x}", random_word()?, random_word()?);
            let path = Path::new(PARENT).join(name);
            let made = MemoryFolder::make(&path).map_err(|e| {
                data_dir::io("cannot make the in-memory database", &path, &e)
                    .with_hint("Mount a tmpfs at /dev/shm, or specify a data directory.")
            })?;
            if let Some(folder) = made {
                // What cannot be removed now is tried again by the next node.
                let _ = folder.remove_abandoned();
                return Ok(folder);
            }
        }
        let message = format!("another process keeps removing new folders in {PARENT}");
        Err(Failure::new(SqlState::IoError, message))
    }

    /// Returns `None` if another process has taken the new folder for abandoned.
    fn make(path: &Path) -> io::Result<Option<MemoryFolder>> {
        DirBuilder::new().mode(0o700).create(path)?;
        let path = path.to_owned();
        Ok(try_lock(&path)?.map(|lock| MemoryFolder { path, lock }))
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.path.join("data")
    }

    fn remove_abandoned(&self) -> io::Result<()> {
        let user = self.lock.metadata()?.uid();
        let is_own = |found: Metadata| found.is_dir() && found.uid() == user;
        for entry in fs::read_dir(PARENT)? {
            let entry = entry?;
            let name = entry.file_name();
            let digits = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
            if digits.is_some_and(|digits| digits.len() == NAME_DIGITS)
                && entry.metadata().is_ok_and(is_own)
                && let Ok(Some(lock)) = try_lock(&entry.path())
                // The name may have passed to another user since the first check.
                && lock.metadata().is_ok_and(is_own)
            {
                let path = entry.path();
                drop(MemoryFolder { path, lock });
            }
        }
        Ok(())
    }
}

impl Drop for MemoryFolder {
    fn drop(&mut self) {
        // This does not follow symbolic links. If it fails, the folder is later removed as an abandoned one.
        let _ = fs::remove_dir_all(&self.path);
    }
}

/// Locks the folder that `path` names. Returns `None` if it is locked already, or has been removed.
fn try_lock(path: &Path) -> io::Result<Option<File>> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW);
    let folder = match options.open(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened?,
    };
    match folder.try_lock() {
        Err(fs::TryLockError::WouldBlock) => return Ok(None),
        locked => locked?,
    }
    let identity = |found: Metadata| (found.dev(), found.ino());
    let named = path.symlink_metadata().ok().map(identity);
    Ok((named == Some(identity(folder.metadata()?))).then_some(folder))
}
