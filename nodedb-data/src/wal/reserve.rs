//! The disk reserve: space that is held back so that a full disk can be freed by SQL (decision 0065).
//!
//! The reserve consists of [`PIECES`] preallocated files without content. All cores share it.
//!
//! 1. The files are created once free space is no longer ample.
//! 2. Work that frees space has an [`Allowance`]. When it finds the disk full, it deletes one file and tries again.
//! 3. While a file is missing the reserve is *short*, and writes without an allowance are refused.
//! 4. The files are created again as space becomes free.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use crate::executor::next_turn;
use crate::io::{Create, IoError, IoErrorKind, IoHandle, OpenMode};

/// The number of files of a complete reserve.
pub const PIECES: usize = 8;
/// The free bytes that refilling leaves. The WAL needs as many to create a segment.
pub const MARGIN_BYTES: u64 = 3 << 20;
/// No reserve is created while more than this is free, and more than [`AMPLE_RESERVES`] times its size.
const AMPLE_BYTES: u64 = 2 << 30;
const AMPLE_RESERVES: u64 = 8;
const FOLDER: &str = "reserve";

/// How much of the disk reserve some work may use, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Allowance {
    /// Writes that add or change rows.
    Nothing,
    /// Deletions of rows, and the node's own bookkeeping.
    Deletion,
    /// Checkpoints, which turn deletions into free space.
    Checkpoint,
    /// Checkpoints of a follower. It cannot refuse writes, so its Raft log may have used the file for checkpoints.
    FollowerCheckpoint,
    /// Schema changes and decided commits. So `DROP` still works after a `DELETE` that was too large.
    Everything,
}

impl Allowance {
    /// The number of files that are left to higher allowances.
    fn pieces_left(self) -> usize {
        match self {
            Allowance::Nothing => PIECES,
            Allowance::Deletion => 3,
            Allowance::Checkpoint => 2,
            Allowance::FollowerCheckpoint => 1,
            Allowance::Everything => 0,
        }
    }
}

/// The disk reserve of a data directory.
#[derive(Debug)]
pub struct Reserve {
    data_dir: PathBuf,
    /// The length of each file. 0 turns the reserve off.
    pub piece_bytes: u64,
    /// The files with lower numbers exist.
    pieces: AtomicUsize,
    is_short: AtomicBool,
    is_changing: AtomicBool,
    free_bytes: AtomicU64,
    /// The number of [`FreeSpaceGuard`]s, and the free bytes of the disk when the last one was made.
    claims: AtomicUsize,
    claimed_bytes: AtomicU64,
}

/// Keeps the space that was freed for a checkpoint from going back into the reserve, until it is dropped.
pub struct FreeSpaceGuard<'a>(&'a AtomicUsize);

impl Drop for FreeSpaceGuard<'_> {
    fn drop(&mut self) {
        assert!(self.0.fetch_sub(1, SeqCst) > 0, "the claim was counted");
    }
}

/// The exclusive right to create or delete files of the reserve.
struct Changing<'a>(&'a AtomicBool);

impl Drop for Changing<'_> {
    fn drop(&mut self) {
        assert!(self.0.swap(false, SeqCst), "one task changes the reserve");
    }
}

/// Returns the path of the reserve's file with this number.
pub fn piece_path(data_dir: &Path, number: usize) -> PathBuf {
    assert!(number < PIECES, "the reserve has this file");
    data_dir.join(FOLDER).join(number.to_string())
}

impl Reserve {
    /// Describes a reserve whose first `pieces` files exist.
    pub fn new(data_dir: PathBuf, piece_bytes: u64, pieces: usize) -> Reserve {
        assert!(pieces <= PIECES, "the reserve has no more files");
        Reserve {
            data_dir,
            piece_bytes,
            pieces: AtomicUsize::new(pieces),
            is_short: AtomicBool::new((1..PIECES).contains(&pieces)),
            is_changing: AtomicBool::new(false),
            free_bytes: AtomicU64::new(u64::MAX),
            claims: AtomicUsize::new(0),
            claimed_bytes: AtomicU64::new(0),
        }
    }

    /// Whether the disk lacks space for the whole reserve.
    pub fn is_short(&self) -> bool {
        self.is_short.load(SeqCst)
    }

    /// Whether the reserve exists or should exist.
    pub fn is_needed(&self) -> bool {
        self.has_piece_for(Allowance::Everything) || self.is_short()
    }

    pub fn has_piece_for(&self, allowance: Allowance) -> bool {
        self.pieces.load(SeqCst) > allowance.pieces_left()
    }

    /// The free bytes of the disk at the last call of [`Reserve::refill`].
    pub fn free_bytes(&self) -> u64 {
        self.free_bytes.load(SeqCst)
    }

    async fn begin_change(&self) -> Changing<'_> {
        while self.is_changing.swap(true, SeqCst) {
            next_turn().await;
        }
        Changing(&self.is_changing)
    }

    /// Frees one file's space, if the allowance allows it. Returns whether there is now more free space.
    pub async fn take(&self, io: &IoHandle, allowance: Allowance) -> bool {
        let seen = self.pieces.load(SeqCst);
        let _changing = self.begin_change().await;
        self.delete_piece(io, allowance, seen).await
    }

    /// Frees space like [`Reserve::take`], and keeps [`Reserve::refill`] from using what is free then.
    pub async fn claim(&self, io: &IoHandle, allowance: Allowance) -> FreeSpaceGuard<'_> {
        let seen = self.pieces.load(SeqCst);
        let _changing = self.begin_change().await;
        self.delete_piece(io, allowance, seen).await;
        let free = io.free_space(&*self.data_dir).await;
        self.claimed_bytes.store(free.unwrap_or(0), SeqCst);
        self.claims.fetch_add(1, SeqCst);
        FreeSpaceGuard(&self.claims)
    }

    /// `seen` is the number of files before the caller waited for the right to change them.
    async fn delete_piece(&self, io: &IoHandle, allowance: Allowance, seen: usize) -> bool {
        let pieces = self.pieces.load(SeqCst);
        // Cores find the disk full at the same moment, and one file may do for all of them.
        if pieces < seen || !self.has_piece_for(allowance) {
            return pieces < seen;
        }
        self.is_short.store(true, SeqCst);
        // An operator may have deleted the file. The caller then finds no space, and takes the next one.
        let _ = io.unlink(piece_path(&self.data_dir, pieces - 1)).await;
        // Some file systems reuse blocks only after the deletion is durable.
        let _ = io.sync_dir(self.data_dir.join(FOLDER)).await;
        self.pieces.store(pieces - 1, SeqCst);
        true
    }

    /// Creates the missing files if there is space for all of them. With `in_part`, it creates as many as fit.
    pub async fn refill(&self, io: &IoHandle, in_part: bool) {
        let _changing = self.begin_change().await;
        let Ok(free) = io.free_space(&*self.data_dir).await else {
            return;
        };
        self.free_bytes.store(free, SeqCst);
        let ample = self
            .piece_bytes
            .saturating_mul(PIECES as u64 * AMPLE_RESERVES);
        if self.piece_bytes == 0 || !self.is_needed() && free > ample.max(AMPLE_BYTES) {
            return;
        }
        let first = self.pieces.load(SeqCst);
        let claimed = match self.claims.load(SeqCst) {
            0 => 0,
            _ => self.claimed_bytes.load(SeqCst),
        };
        let fitting = free.saturating_sub(MARGIN_BYTES.max(claimed)) / self.piece_bytes;
        let end = first + fitting.min((PIECES - first) as u64) as usize;
        for number in (first..end).filter(|_| in_part || end == PIECES) {
            match self.create(io, number).await {
                Ok(()) => self.pieces.store(number + 1, SeqCst),
                Err(error) if error.is_no_space() => break,
                // A file system that cannot preallocate has no reserve.
                Err(_) => return self.is_short.store(false, SeqCst),
            }
        }
        self.is_short
            .store(self.pieces.load(SeqCst) < PIECES, SeqCst);
    }

    async fn create(&self, io: &IoHandle, number: usize) -> Result<(), IoError> {
        match io.create_dir(self.data_dir.join(FOLDER)).await {
            Err(error) if error.kind != IoErrorKind::Exists => return Err(error),
            _ => {}
        }
        let path = piece_path(&self.data_dir, number);
        let mode = OpenMode {
            create: Create::IfMissing,
            ..OpenMode::WRITE
        };
        let file = io.open(&*path, mode).await?;
        let allocated = io.allocate(file, self.piece_bytes).await;
        io.close(file).await?;
        if allocated.is_err() {
            io.unlink(path).await?;
        }
        allocated
    }
}
