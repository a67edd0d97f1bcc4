//! Errors of the write-ahead log.

use std::path::PathBuf;

use nodedb_types::failure::OTHER_FORMAT_HINT;
use nodedb_types::limits::WAL_FRAME_BYTES_MAX;
use nodedb_types::{Failure, SqlState};

use super::codec::{ChainId, Position, VERSION};
use super::segment::segment_name;
use crate::io::IoError;

/// An error in writing or reading the write-ahead log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WalError {
    /// The disk is full. Records that were not yet durable are discarded, and later appends may succeed.
    #[error("no space for the log")]
    NoSpace,
    /// The records of one statement are too large for one WAL frame.
    #[error("the records of one statement take {bytes} bytes")]
    TooLarge { bytes: usize },
    /// The batch of records that waits for the next WAL flush (group commit) is full. Wait for [`super::Wal::room`], and
    /// then append again.
    #[error("the log's open group is full")]
    Full,
    /// A write or sync failed. The log refuses all appends until the restart.
    #[error("the log failed: {0}")]
    Failed(IoError),
    /// Reading, listing or preparing WAL files failed during startup.
    #[error("{0}")]
    Io(#[from] IoError),
    /// The log has the format version of another release.
    #[error("the log in {} has format version {found}; this program reads version {VERSION}", .dir.display())]
    OtherVersion { dir: PathBuf, found: u16 },
    /// The WAL is corrupt: data that had been written durably is no longer valid.
    #[error("chain {chain} is damaged at {position}: {what}")]
    Corrupt {
        chain: ChainId,
        position: Position,
        what: &'static str,
    },
}

impl From<WalError> for Failure {
    fn from(error: WalError) -> Failure {
        match error {
            WalError::NoSpace => Failure::new(SqlState::DiskFull, "the disk is full")
                .with_hint("Free some disk space, for example with DROP, TRUNCATE or a small DELETE, and then VACUUM. The view ndb_space shows what takes it."),
            WalError::TooLarge { bytes } => Failure::new(
                SqlState::ProgramLimitExceeded,
                "the statement changes too much data at once",
            )
            .with_detail(format!(
                "Its log records take {bytes} bytes, the limit is {WAL_FRAME_BYTES_MAX}."
            ))
            .with_hint("Split it into smaller statements."),
            WalError::Full => Failure::new(
                SqlState::ProgramLimitExceeded,
                "too many writes are waiting",
            )
            .retryable(),
            WalError::Failed(cause) => Failure::new(
                SqlState::ReadOnly,
                "the node is read-only after a failed write",
            )
            .with_detail(cause.to_string())
            .with_hint("Restart the server once the disk works again."),
            WalError::Io(error) => error.into(),
            WalError::OtherVersion { .. } => {
                Failure::new(SqlState::FormatVersion, error.to_string())
                    .with_hint(OTHER_FORMAT_HINT)
            }
            WalError::Corrupt {
                chain, position, ..
            } => {
                let file = segment_name(chain, position.segment());
                let message = format!("the log is damaged in wal/{file}");
                Failure::new(SqlState::DataCorrupted, message).with_detail(error.to_string())
            }
        }
    }
}
