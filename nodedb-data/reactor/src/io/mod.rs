//! Asynchronous file I/O of a core: one trait shaped like io_uring, three backends.
//!
//! A core never blocks on a file (P2). It hands an [`IoOp`] with a token to an [`Io`] and later
//! reaps [`Completion`]s; when nothing is left to do it parks in [`Io::wait`], which returns on a
//! completion, on a write to the core's eventfd (the rings' wake-up) or on a timeout, so disk and
//! rings share one wait. Futures on the core do not see tokens: they use [`IoHandle`], whose
//! operations are awaited and which matches completions to them.
//!
//! * [`uring::UringIo`]: io_uring, the usual one; [`probe_uring`] says whether the host allows it.
//! * [`threads::ThreadIo`]: a few threads, for hosts where io_uring is forbidden.
//! * [`sim::SimDisk`]: a simulated disk that can be crashed between any two operations.
//!
//! [`encrypted::EncryptedIo`] wraps any of them for an encrypted data directory.
//!
//! Rules all backends keep:
//! * Operations in flight together are unordered. For an order, await the first.
//! * A write is whole or an error; a read stops short only at the end of the file.
//! * Buffers are owned by the operation while it is in flight and come back with the completion,
//!   on errors too, so dropping a future never frees memory that the kernel still writes to.
//! * A file opened `direct` bypasses the page cache: offsets, lengths and buffers are multiples of
//!   [`buf::ALIGNMENT`].
//! * Nothing is durable before [`IoOp::Sync`]; a new, renamed or removed name is not durable before
//!   [`IoOp::SyncDir`] of its directory.

use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use nodedb_bridge::wake::Wake;

pub mod buf;
pub mod drive;
pub mod encrypted;
mod error;
mod handle;
mod mapped;
mod posix;
pub mod sim;
pub mod threads;
pub mod uring;

pub use buf::AlignedBuf;
pub use error::{IoError, IoErrorKind, Stage};
pub use handle::{IoHandle, PendingIo};
pub use mapped::allow_mappings;
pub use uring::probe_uring;

/// Identifies an I/O operation in flight. The submitter chooses the token, which must be unique among the operations in
/// flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Token(pub u64);

/// Identifies an open file within one I/O backend. A backend never reuses an id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileId(pub u32);

/// Whether opening a file creates it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Create {
    /// The file must exist.
    Never,
    /// The file is created if it is missing.
    IfMissing,
    /// Creates the file, and fails with [`IoErrorKind::Exists`] if it already exists.
    New,
}

/// How a file is opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenMode {
    pub write: bool,
    pub create: Create,
    /// Bypass the page cache, where the file system can.
    pub direct: bool,
}

impl OpenMode {
    /// Read an existing file through the page cache.
    pub const READ: OpenMode = OpenMode {
        write: false,
        create: Create::Never,
        direct: false,
    };
    /// Read and write an existing file.
    pub const WRITE: OpenMode = OpenMode {
        write: true,
        create: Create::Never,
        direct: false,
    };
    /// Create a file that does not exist yet.
    pub const CREATE_NEW: OpenMode = OpenMode {
        write: true,
        create: Create::New,
        direct: false,
    };

    /// Returns this mode with direct I/O, which bypasses the page cache.
    #[must_use]
    pub const fn direct(mut self) -> OpenMode {
        self.direct = true;
        self
    }
}

/// One file I/O operation. Paths are absolute or relative to the process's working directory. Offsets and lengths are in
/// bytes.
#[derive(Debug)]
pub enum IoOp {
    /// Opens a file. Yields [`IoValue::File`].
    Open {
        path: PathBuf,
        mode: OpenMode,
    },
    /// Reads from `offset` until the buffer is full. Yields the number of bytes read as [`IoValue::Bytes`], which is
    /// smaller at the end of the file.
    Read {
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
    },
    /// Writes the whole buffer to the file. If `sync` is set, the file's data is durable once the operation completes.
    Write {
        file: FileId,
        offset: u64,
        buf: AlignedBuf,
        sync: bool,
    },
    /// Makes the completed writes of the file durable (fdatasync).
    Sync {
        file: FileId,
    },
    /// Syncs a directory, which makes its entries durable.
    SyncDir {
        path: PathBuf,
    },
    /// Reserves disk space for the first `len` bytes of the file, and extends the file to that length.
    Allocate {
        file: FileId,
        len: u64,
    },
    /// Returns the disk space of a byte range to the file system (punches a hole). The range then reads as zeros, and the
    /// file keeps its length.
    Release {
        file: FileId,
        offset: u64,
        len: u64,
    },
    /// Renames a file, and replaces `to` if it exists.
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    Unlink {
        path: PathBuf,
    },
    /// Makes one directory, mode 0700.
    CreateDir {
        path: PathBuf,
    },
    /// Lists the names in a directory, in ascending order, as [`IoValue::Names`]. Use it only at start-up, because it can
    /// block the core: io_uring cannot list a directory asynchronously.
    ListDir {
        path: PathBuf,
    },
    /// Gets the length of a file. Yields [`IoValue::Bytes`].
    Size {
        file: FileId,
    },
    /// Gets the free disk space that this process may use, on the file system that holds a directory. Yields
    /// [`IoValue::Bytes`]. If the file system does not report its free space, the value is the largest possible number.
    FreeSpace {
        path: PathBuf,
    },
    Close {
        file: FileId,
    },
}

/// The result of a successful I/O operation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum IoValue {
    Unit,
    File(FileId),
    Bytes(u64),
    Names(Vec<String>),
}

/// The outcome of one finished I/O operation.
#[derive(Debug)]
pub struct Completion {
    pub token: Token,
    pub result: Result<IoValue, IoError>,
    /// The buffer that was submitted with a read or write, handed back to the caller. `None` for other operations.
    pub buf: Option<AlignedBuf>,
}

/// The beginning of an open file, to which words are written at once and without an operation.
pub trait Mapping {
    /// Writes 8 little-endian bytes at `offset`, a multiple of 8. They survive the end of the process, and are durable
    /// after the next sync of the file. A failure is not reported, and leaves the earlier word.
    fn store(&self, offset: usize, word: u64);
}

/// A core's access to files. Owned by one thread and used from it alone.
pub trait Io {
    /// Starts an I/O operation. The backend may delay it until the next call of [`Io::reap`] or [`Io::wait`].
    fn submit(&mut self, token: Token, op: IoOp);

    /// Submits queued operations to the kernel and appends finished operations to `out`, without blocking. Returns how many
    /// were appended.
    fn reap(&mut self, out: &mut Vec<Completion>) -> usize;

    /// Blocks until an I/O operation finishes, another thread wakes the core through its eventfd, or `timeout` passes. It
    /// resets the eventfd. It may return early, so the caller must check whether there is work.
    fn wait(&mut self, timeout: Option<Duration>);

    /// The number of submitted I/O operations whose results `reap` has not returned yet.
    fn in_flight(&self) -> usize;

    /// Maps the first `bytes` bytes of a file that is open for writing and has that length. Use it only at start-up.
    fn map(&self, file: FileId, bytes: usize) -> Box<dyn Mapping>;

    /// True when no operation will ever complete again: the simulated machine has lost power.
    fn halted(&self) -> bool {
        false
    }
}

impl IoOp {
    /// The open file that the operation names.
    fn file(&self) -> Option<FileId> {
        match self {
            IoOp::Read { file, .. }
            | IoOp::Write { file, .. }
            | IoOp::Sync { file }
            | IoOp::Allocate { file, .. }
            | IoOp::Release { file, .. }
            | IoOp::Size { file }
            | IoOp::Close { file } => Some(*file),
            IoOp::Open { .. }
            | IoOp::SyncDir { .. }
            | IoOp::Rename { .. }
            | IoOp::Unlink { .. }
            | IoOp::CreateDir { .. }
            | IoOp::ListDir { .. }
            | IoOp::FreeSpace { .. } => None,
        }
    }

    /// The buffer of a read or write that is given up before it ran.
    fn take_buf(self) -> Option<AlignedBuf> {
        match self {
            IoOp::Read { buf, .. } | IoOp::Write { buf, .. } => Some(buf),
            _ => None,
        }
    }

    /// The stage at which an operation without stages of its own fails.
    fn stage(&self) -> Stage {
        match self {
            IoOp::Open { .. } => Stage::Open,
            IoOp::Read { .. } => Stage::Read,
            IoOp::Write { .. } => Stage::Write,
            IoOp::Sync { .. } | IoOp::SyncDir { .. } => Stage::Sync,
            IoOp::Allocate { .. } | IoOp::Release { .. } => Stage::Allocate,
            IoOp::Rename { .. } | IoOp::Unlink { .. } | IoOp::CreateDir { .. } => Stage::Name,
            IoOp::ListDir { .. } | IoOp::Size { .. } | IoOp::FreeSpace { .. } => Stage::Inspect,
            IoOp::Close { .. } => Stage::Close,
        }
    }
}

/// Starts each backend for the real disk that this host allows, so that a test can run on all of them. Panics if one fails.
pub fn backends(wake: Option<&Arc<Wake>>) -> Vec<(&'static str, Rc<IoHandle>)> {
    let threads = threads::ThreadIo::new(wake.cloned()).expect("I/O threads start");
    let mut all = vec![("threads", IoHandle::new(Box::new(threads)))];
    match probe_uring() {
        Ok(()) => {
            let uring = uring::UringIo::new(wake.cloned()).expect("the probe has passed");
            all.push(("uring", IoHandle::new(Box::new(uring))));
        }
        Err(error) => eprintln!("io_uring is not tested here: {error}"),
    }
    all
}

#[cfg(test)]
mod tests;
