//! Segment files: their names, sizes and preallocation.
//!
//! A segment is filled with zeros and synced, and its name is made durable, before it gets its
//! first frame. So a commit overwrites existing bytes and costs only the device's flush.
//!
//! A segment takes at most a quarter of the free space and leaves [`LEFT_SEGMENTS`] free, so that a
//! checkpoint finds room. Each core also keeps a **spare** segment. On a full disk it becomes the
//! first segment of a start, or takes the outcomes of decided transactions.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use nodedb_types::CoreId;
use nodedb_types::limits::{WAL_FRAME_BYTES_MAX, WAL_SEGMENT_BYTES_MAX};

use super::codec::ChainId;
use super::reserve::Reserve;
use crate::inventory;
use crate::io::{Create, FileId, IoError, IoErrorKind, IoHandle, OpenMode, Stage};

/// Zeros written at a time: small, so that a commit's write waits behind little.
const ZERO_BYTES: usize = 256 << 10;
/// Free space that segments leave to checkpoints and to the next start, in lengths of the first
/// segment.
const LEFT_SEGMENTS: u64 = 2;

/// The directory, identity and segment sizes of a core's WAL.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The directory that holds the WAL segment files. [`super::open_dir`] returns it.
    pub dir: PathBuf,
    /// The id of the database that the log belongs to. Frames with another id are never read.
    pub database: u64,
    pub chain: ChainId,
    /// The length in bytes of the first WAL segment, which must be a multiple of 4096. It is also the upper limit for the
    /// size of a frame. Each later segment is twice as long as the one before.
    pub first_segment_bytes: u32,
    /// The maximum length of a segment, in bytes.
    pub segment_bytes_max: u32,
    /// The space for new segments on a full disk.
    pub reserve: Option<Arc<Reserve>>,
}

impl WalConfig {
    /// Creates a configuration with the default segment sizes: 1 MiB at first, doubling up to 4 MiB.
    pub fn new(dir: PathBuf, database: u64, chain: ChainId) -> WalConfig {
        WalConfig {
            dir,
            database,
            chain,
            first_segment_bytes: WAL_FRAME_BYTES_MAX as u32,
            segment_bytes_max: WAL_SEGMENT_BYTES_MAX,
            reserve: None,
        }
    }

    /// The maximum size of a frame in this chain, in bytes, including its header.
    pub(super) fn frame_bytes_max(&self) -> usize {
        WAL_FRAME_BYTES_MAX.min(self.first_segment_bytes as usize)
    }

    /// Returns the length in bytes of segment number `segment`.
    pub(super) fn segment_bytes(&self, segment: u32) -> u32 {
        let doublings = segment.min(31);
        let bytes = u64::from(self.first_segment_bytes) << doublings;
        bytes.min(u64::from(self.segment_bytes_max)) as u32
    }

    pub(super) fn segment_path(&self, segment: u32) -> PathBuf {
        self.dir.join(segment_name(self.chain, segment))
    }

    /// Length of segment number `segment` where so many bytes are free; `None` for too few.
    fn fitting_bytes(&self, segment: u32, free: u64) -> Option<u32> {
        let least = self.first_segment_bytes;
        let mut bytes = self.segment_bytes(segment);
        while bytes > least && u64::from(bytes) > free / 4 {
            bytes = (bytes / 2).max(least);
        }
        let left = LEFT_SEGMENTS * u64::from(least);
        (u64::from(bytes) + left <= free).then_some(bytes)
    }

    /// Creates WAL segment number `segment`, ready for frames to be written. The number must be above 0.
    pub(super) async fn prepare(&self, io: &IoHandle, segment: u32) -> Result<Prepared, IoError> {
        assert!(segment > 0, "the first segment has its own preparation");
        let free = io.free_space(&*self.dir).await?;
        let bytes = self.fitting_bytes(segment, free);
        let bytes = bytes.ok_or(IoError::new(IoErrorKind::NoSpace, Stage::Allocate))?;
        assert!(
            bytes as usize >= self.frame_bytes_max(),
            "a segment holds the longest frame"
        );
        let file = self.make_segment(io, segment, bytes).await?;
        Ok(Prepared { file, bytes, free })
    }

    /// Creates the first segment of the WAL chain. Unlike later segments, it may use up all free disk space.
    pub(super) async fn prepare_first(&self, io: &IoHandle) -> Result<FileId, IoError> {
        self.make_segment(io, 0, self.first_segment_bytes).await
    }

    async fn make_segment(
        &self,
        io: &IoHandle,
        segment: u32,
        bytes: u32,
    ) -> Result<FileId, IoError> {
        let path = self.segment_path(segment);
        let file = self.make(io, path.clone(), Create::New, bytes).await?;
        inventory::add(io, &path).await?;
        Ok(file)
    }

    /// Creates the spare WAL segment that the core keeps for a full disk, unless it already exists.
    pub(super) async fn prepare_spare(&self, io: &IoHandle) -> Result<(), IoError> {
        let bytes = self.first_segment_bytes;
        if let Some(file) = self.open_spare(io).await? {
            return io.close(file).await;
        }
        // One of another length was not made to its end.
        let path = self.spare_path();
        let file = self.make(io, path, Create::IfMissing, bytes).await?;
        io.close(file).await
    }

    /// Renames the spare segment to segment number `segment`. Returns `None` if there is no spare, or no disk space for the
    /// rename.
    pub(super) async fn take_spare(
        &self,
        io: &IoHandle,
        segment: u32,
    ) -> Result<Option<FileId>, IoError> {
        let file = match self.open_spare(io).await {
            Ok(Some(file)) => file,
            Err(error) if !error.is_no_space() => return Err(error),
            Ok(None) | Err(_) => return Ok(None),
        };
        match io
            .rename(self.spare_path(), self.segment_path(segment))
            .await
        {
            Ok(()) => match io.sync_dir(&*self.dir).await {
                // Without a descriptor for the folder, the new name cannot be made durable.
                Err(error) if error.is_no_space() => {
                    io.close(file).await?;
                    let renamed = io.rename(self.segment_path(segment), self.spare_path());
                    renamed.await.map(|()| None)
                }
                Err(error) => Err(error),
                Ok(()) => {
                    inventory::add(io, &self.segment_path(segment)).await?;
                    Ok(Some(file))
                }
            },
            Err(error) if error.is_no_space() => {
                io.close(file).await?;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// The spare segment, if it was made to its end: its content is zeros then.
    async fn open_spare(&self, io: &IoHandle) -> Result<Option<FileId>, IoError> {
        let mode = OpenMode::WRITE.direct();
        let file = match io.open(self.spare_path(), mode).await {
            Ok(file) => file,
            Err(error) if error.kind == IoErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        if io.size(file).await? == u64::from(self.first_segment_bytes) {
            return Ok(Some(file));
        }
        io.close(file).await?;
        Ok(None)
    }

    fn spare_path(&self) -> PathBuf {
        self.dir.join(spare_name(self.chain.core))
    }

    /// Makes a file of zeros whose name is durable. What a failure left is removed again.
    async fn make(
        &self,
        io: &IoHandle,
        path: PathBuf,
        create: Create,
        bytes: u32,
    ) -> Result<FileId, IoError> {
        let mode = OpenMode {
            create,
            ..OpenMode::CREATE_NEW
        };
        let file = io.open(&*path, mode.direct()).await?;
        match fill(io, file, &self.dir, bytes).await {
            Ok(()) => Ok(file),
            Err(error) => {
                // Nothing durable depends on the file yet. If it cannot be removed either, the
                // next try finds its name taken and says so.
                io.close(file).await?;
                io.unlink(path).await?;
                Err(error)
            }
        }
    }
}

/// A segment that is ready for frames.
pub(super) struct Prepared {
    pub(super) file: FileId,
    /// The length of the segment, in bytes.
    pub(super) bytes: u32,
    /// The free disk space before the segment was created, in bytes.
    pub(super) free: u64,
}

async fn fill(io: &IoHandle, file: FileId, dir: &Path, bytes: u32) -> Result<(), IoError> {
    match io.allocate(file, u64::from(bytes)).await {
        Err(IoError {
            kind: IoErrorKind::Os(libc::EOPNOTSUPP),
            ..
        }) => {}
        result => result?,
    }
    let mut buf = io.buffer(ZERO_BYTES);
    buf.fill(0);
    let mut offset = 0;
    while offset < bytes as usize {
        buf.set_len(ZERO_BYTES.min(bytes as usize - offset));
        let (result, back) = io.write(file, offset as u64, buf).await;
        buf = back;
        if let Err(error) = result {
            io.recycle(buf);
            return Err(error);
        }
        offset += buf.len();
    }
    io.recycle(buf);
    io.sync(file).await?;
    io.sync_dir(dir).await
}

/// Returns the file name of WAL segment number `segment`. `chain` identifies the core and the server run that write it.
pub fn segment_name(chain: ChainId, segment: u32) -> String {
    format!(
        "wal-{:08}-{:05}-{segment:08}.log",
        chain.epoch, chain.core.0
    )
}

/// Returns the file name of the spare WAL segment that a core keeps for a full disk.
pub fn spare_name(core: CoreId) -> String {
    format!("spare-{:05}.log", core.0)
}

/// Parses the name of a segment file into its chain and segment number. Returns `None` for other files.
pub fn parse_segment_name(name: &str) -> Option<(ChainId, u32)> {
    let mut parts = name.strip_prefix("wal-")?.strip_suffix(".log")?.split('-');
    let (epoch, core, segment) = (parts.next()?, parts.next()?, parts.next()?);
    let chain = ChainId {
        epoch: epoch.parse().ok()?,
        core: CoreId(core.parse().ok()?),
    };
    let segment = segment.parse().ok()?;
    // Only the one way of writing each number is a name of ours.
    (parts.next().is_none() && segment_name(chain, segment) == name).then_some((chain, segment))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_back_and_others_are_not() {
        let chain = ChainId {
            epoch: 12,
            core: CoreId(3),
        };
        let name = segment_name(chain, 7);
        assert_eq!(name, "wal-00000012-00003-00000007.log");
        assert_eq!(parse_segment_name(&name), Some((chain, 7)));
        let big = segment_name(
            ChainId {
                epoch: u32::MAX,
                core: CoreId(u16::MAX),
            },
            u32::MAX,
        );
        assert!(parse_segment_name(&big).is_some());
        for other in [
            "wal-12-3-7.log",
            "wal-00000012-00003-00000007.tmp",
            "wal-00000012-00003-00000007-1.log",
            "wal-+0000012-00003-00000007.log",
            "wal-00000012-99999-00000007.log",
            "manifest",
            "",
        ] {
            assert_eq!(parse_segment_name(other), None, "{other}");
        }
    }

    #[test]
    fn segments_double_up_to_the_limit() {
        let chain = ChainId {
            epoch: 1,
            core: CoreId(0),
        };
        let config = WalConfig::new(PathBuf::new(), 1, chain);
        let sizes: Vec<u32> = (0..8)
            .map(|segment| config.segment_bytes(segment) >> 20)
            .collect();
        assert_eq!(sizes, [1, 2, 4, 4, 4, 4, 4, 4]);
        assert_eq!(config.segment_bytes(u32::MAX), 4 << 20);
        let fitting = |free: u64| config.fitting_bytes(9, free << 20).map(|bytes| bytes >> 20);
        let sizes = [u64::MAX >> 20, 16, 15, 7, 4, 3, 2, 0].map(fitting);
        let expected = [4, 4, 2, 1, 1, 1].map(Some);
        assert_eq!(sizes[..6], expected);
        assert_eq!(sizes[6..], [None, None]);
    }
}
