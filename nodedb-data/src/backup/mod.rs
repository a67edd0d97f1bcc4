//! Online backups and point-in-time restore: checkpoints of all shards and the log since.
//!
//! A backup ([`make`]) holds everything that was committed up to one timestamp:
//!
//! 1. Every core checkpoints its shards. From then on no extent that a checkpoint names is
//!    overwritten, and no log is removed.
//! 2. The roots of the shards are read. They are the backup's *base*. Now only their extents stay held, each shard's
//!    until it is copied.
//! 3. The timestamp is taken, and each core waits until its log holds all commits up to it.
//! 4. The log from the base up to there is copied, with the earlier log that change streams retain. Then the shards'
//!    files are checked and copied.
//! 5. The list of files ([`contents`]) is written last.
//!
//! The files go to a folder or a bucket, through the port [`objects::Objects`].
//!
//! A later backup to the same directory is incremental: it copies only the new log. It takes a new
//! base when the log has become long or a part of it is gone. So the directory can be restored to
//! every moment since the first backup, except for gaps in the log.
//!
//! A backup continues only its own ancestor (H1), so one list never has two histories. It is complete only if the
//! stored files that its newest moment needs are whole ([`restorable`]).
//!
//! The log of a backup also holds some later commits. A restore ([`restore`]) cuts it at one
//! timestamp by making the records of later commits void. The result is what a crash at that moment
//! would have left, so an ordinary start recovers it. This needs two rules: every record with an
//! effect has a timestamp, and no record depends on one with a later timestamp.
//!
//! The format is in `docs/format/backup.md`.

pub mod base;
pub mod check;
pub mod contents;
pub(crate) mod file;
pub mod fork;
pub(crate) mod log;
pub mod make;
pub mod mark;
pub mod name;
pub mod objects;
pub mod restorable;
pub mod restore;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use nodedb_types::{Failure, Result, SqlState};

pub use crate::verify::Wanted;

/// Creates the XX001 error for a damaged file of a backup.
pub fn damaged(path: &Path, what: impl std::fmt::Display) -> Failure {
    Failure::new(
        SqlState::DataCorrupted,
        format!("{}: {what}", path.display()),
    )
}

/// Fails with 57014 once the backup has been cancelled.
pub fn check_wanted(cancelled: &AtomicBool) -> Result<()> {
    if cancelled.load(Ordering::Relaxed) {
        Err(Failure::new(
            SqlState::QueryCanceled,
            "canceling the backup due to user request",
        ))
    } else {
        Ok(())
    }
}
