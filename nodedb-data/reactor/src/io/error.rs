//! Errors of file operations.

use std::fmt;

use nodedb_types::{Failure, SqlState};

/// The kind of an I/O error, by which callers decide how to handle it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoErrorKind {
    NotFound,
    Exists,
    /// The disk is full or the quota is exceeded. The operation is abandoned and may be retried later (W1).
    NoSpace,
    /// The process has run out of file descriptors. The operation had no effect, so the error is handled like a full disk.
    NoDescriptor,
    /// This backend does not have the file open. It was closed already, or it belongs to another backend.
    NotOpen,
    /// Any other error of the operating system.
    Os(i32),
}

/// The kind of file operation that failed. It decides how a full disk is handled: a failed write can be retried, but a
/// failed sync may have lost data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Open,
    Read,
    Write,
    Sync,
    Allocate,
    /// Changing a directory entry: renaming or deleting a file, or creating a directory.
    Name,
    /// Querying a file's name or size.
    Inspect,
    Close,
}

/// The error of a failed file operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IoError {
    pub kind: IoErrorKind,
    pub stage: Stage,
}

impl IoError {
    pub fn new(kind: IoErrorKind, stage: Stage) -> IoError {
        IoError { kind, stage }
    }

    /// Creates an I/O error from an errno, given as a positive number.
    pub fn from_errno(errno: i32, stage: Stage) -> IoError {
        let kind = match errno {
            libc::ENOENT => IoErrorKind::NotFound,
            libc::EEXIST => IoErrorKind::Exists,
            libc::ENOSPC | libc::EDQUOT => IoErrorKind::NoSpace,
            libc::EMFILE | libc::ENFILE => IoErrorKind::NoDescriptor,
            other => IoErrorKind::Os(other),
        };
        IoError { kind, stage }
    }

    pub(super) fn last_os(stage: Stage) -> IoError {
        let errno = std::io::Error::last_os_error()
            .raw_os_error()
            .unwrap_or(libc::EIO);
        IoError::from_errno(errno, stage)
    }

    /// Whether the operation ran out of disk space or file descriptors, and can safely be retried later. Always false for a
    /// failed sync, because the kernel may then have discarded unwritten data.
    pub fn is_no_space(&self) -> bool {
        self.kind == IoErrorKind::NoSpace && self.stage != Stage::Sync
            || self.kind == IoErrorKind::NoDescriptor
    }
}

impl fmt::Display for IoError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stage = match self.stage {
            Stage::Open => "open",
            Stage::Read => "read",
            Stage::Write => "write",
            Stage::Sync => "sync",
            Stage::Allocate => "allocate",
            Stage::Name => "change of a name",
            Stage::Inspect => "look-up",
            Stage::Close => "close",
        };
        write!(f, "{stage} failed: ")?;
        match self.kind {
            IoErrorKind::NotFound => f.write_str("no such file"),
            IoErrorKind::Exists => f.write_str("the file exists already"),
            IoErrorKind::NoSpace => f.write_str("no space left"),
            IoErrorKind::NoDescriptor => f.write_str("too many open files"),
            IoErrorKind::NotOpen => f.write_str("the file is not open"),
            IoErrorKind::Os(errno) => std::io::Error::from_raw_os_error(errno).fmt(f),
        }
    }
}

impl std::error::Error for IoError {}

impl From<IoError> for Failure {
    fn from(error: IoError) -> Failure {
        if error.kind == IoErrorKind::NoDescriptor {
            // Callers try again later after this code.
            Failure::new(SqlState::DiskFull, "too many open files")
                .with_hint("Raise the limit of open files of the server's process.")
        } else if error.is_no_space() {
            Failure::new(SqlState::DiskFull, "the disk is full")
                .with_hint("Free some disk space, for example with DROP, TRUNCATE or a small DELETE, and then VACUUM. The view ndb_space shows what takes it.")
        } else {
            Failure::new(SqlState::IoError, "a file operation failed")
                .with_detail(error.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_is_abandoned_unless_a_sync_reported_it() {
        let write = IoError::from_errno(libc::ENOSPC, Stage::Write);
        let sync = IoError::from_errno(libc::ENOSPC, Stage::Sync);
        assert!(write.is_no_space() && !sync.is_no_space());
        assert_eq!(Failure::from(write).code(), SqlState::DiskFull);
        assert_eq!(Failure::from(sync).code(), SqlState::IoError);
        assert!(IoError::from_errno(libc::EDQUOT, Stage::Allocate).is_no_space());
    }
}
