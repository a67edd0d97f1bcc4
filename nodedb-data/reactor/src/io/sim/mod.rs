//! A simulated disk: deterministic, seeded, and able to lose power between any two operations.
//!
//! A [`SimDisk`] is the machine's disk and outlives crashes; each core of each run has its own
//! [`SimIo`] on it. The disk keeps what is durable apart from what a crash may take: writes since
//! the file's last sync, and names since the last sync of their directory. Operations take effect
//! when they complete, and complete in an order drawn from the seed, some of them later than the
//! core looks ([`SimDisk::stall`] makes all of them late).
//!
//! **Crashing.** Every operation that changes the disk has a number, counted from 1 over all runs.
//! [`SimDisk::crash_at`] names the one during which power is lost: that operation may leave traces
//! (a write is among the unsynced ones), but neither it nor any later one completes, and nothing is
//! acknowledged any more. The harness sees [`SimDisk::halted`], drops the run, and calls
//! [`SimDisk::restart`] with the variant of what the medium is found to hold. A write with `sync`
//! counts twice: the write and the sync.
//!
//! **Faults.** An error at the n-th operation; a sync that failed once fails for that file until
//! the restart, and what it should have made durable stays at the mercy of the next crash; a
//! capacity that makes writes fail part-way; a bit flipped at rest.

mod disk;
mod rng;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::encrypted::{EncryptedIo, Key};
use super::{Completion, FileId, Io, IoOp, Mapping, Token};
use crate::executor;
use disk::{Disk, Opened};

pub use disk::SECTOR;
pub use rng::Rng;

/// Selects which unsynced writes and directory changes survive a simulated crash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TearVariant {
    /// The simulated crash loses every change that was not synced.
    LoseUnsynced,
    /// A random subset of the unsynced sectors and directory changes survives the simulated crash. This models torn and
    /// reordered writes.
    Subset,
    /// All unsynced changes survive the simulated crash, except that the last write is cut off at a random sector.
    TearLast,
}

impl TearVariant {
    pub const ALL: [TearVariant; 3] = [
        TearVariant::LoseUnsynced,
        TearVariant::Subset,
        TearVariant::TearLast,
    ];
}

/// A fault that a test injects into one operation of the simulated disk, chosen by the operation's number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The operation fails with EIO. If it is a sync, every later sync of that file also fails until the restart.
    Eio,
    /// The operation reports a full disk. A write fails after half of its bytes were written.
    NoSpace,
    /// A sync reports success but makes nothing durable. It is used to prove that the crash tests notice lost writes.
    LostSync,
}

/// A simulated disk. Everything that runs on the simulated machine shares it.
#[derive(Clone)]
pub struct SimDisk {
    disk: Rc<RefCell<Disk>>,
    key: Option<Key>,
}

impl SimDisk {
    /// Creates an empty simulated disk. It is deterministic: the same seed and the same operations give the same results.
    pub fn new(seed: u64) -> SimDisk {
        SimDisk {
            disk: Rc::new(RefCell::new(Disk::new(seed))),
            key: None,
        }
    }

    /// Creates an empty simulated disk on which [`SimDisk::backend`] encrypts, with a fixed key.
    pub fn encrypted(seed: u64) -> SimDisk {
        SimDisk {
            key: Key::from_bytes(&[1; 32]),
            ..SimDisk::new(seed)
        }
    }

    /// Creates the backend of one core as [`SimDisk::io`] does, with encryption if the disk has it.
    pub fn backend(&self) -> Box<dyn Io> {
        EncryptedIo::wrap(Box::new(self.io()), self.key.as_ref())
    }

    /// Creates an I/O backend through which one core uses the simulated disk. The backend works until the next
    /// [`SimDisk::restart`].
    pub fn io(&self) -> SimIo {
        executor::simulate();
        let run = self.disk.borrow().run;
        SimIo {
            disk: Rc::clone(&self.disk),
            run,
            queue: Vec::new(),
            files: Vec::new(),
        }
    }

    /// The number of operations that have changed the disk so far.
    pub fn operations(&self) -> u64 {
        self.disk.borrow().operations
    }

    /// Schedules a simulated power failure during the `number`-th operation that changes the disk, counting from 1.
    /// [`SimDisk::operations`] returns the count so far.
    pub fn crash_at(&self, number: u64) {
        self.disk.borrow_mut().crash_at = Some(number);
    }

    /// Simulates a power failure at once.
    pub fn crash_now(&self) {
        self.disk.borrow_mut().halted = true;
    }

    /// Whether the simulated machine has lost power. It stays halted until [`SimDisk::restart`].
    pub fn halted(&self) -> bool {
        self.disk.borrow().halted
    }

    /// Restarts the simulated machine. `variant` decides which unsynced changes survive. Injected faults are cleared, and
    /// [`SimIo`]s from before the restart no longer work.
    pub fn restart(&self, variant: TearVariant) {
        self.disk.borrow_mut().restart(variant);
    }

    /// Simulates a kill of the process. Operations in flight are lost, and all completed changes stay, whether synced or
    /// not.
    pub fn kill(&self) {
        self.disk.borrow_mut().new_run();
    }

    /// Injects `fault` into the `number`-th operation that changes the simulated disk, counting from 1.
    pub fn fail_at(&self, number: u64, fault: Fault) {
        self.disk.borrow_mut().faults.insert(number, fault);
    }

    /// Makes the `nth` read from now fail with EIO. A value of 1 means the next read.
    pub fn fail_read(&self, nth: u64) {
        let mut disk = self.disk.borrow_mut();
        disk.failing_read = Some(disk.reads + nth);
    }

    /// Limits the total size of the disk's files, in bytes. `None` means no limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.disk.borrow_mut().capacity = bytes;
    }

    /// Stalls the simulated disk: the next `reaps` calls of `Io::reap` find no finished operation.
    pub fn stall(&self, reaps: u64) {
        self.disk.borrow_mut().stalled = reaps;
    }

    /// Flips one bit of a file, durably. False when the file has no such byte.
    pub fn flip_bit(&self, path: impl AsRef<Path>, byte: u64, bit: u8) -> bool {
        self.disk.borrow_mut().flip_bit(path.as_ref(), byte, bit)
    }

    /// Returns the present content of a file, or `None` if it does not exist.
    pub fn content(&self, path: impl AsRef<Path>) -> Option<Vec<u8>> {
        self.disk.borrow().content(path.as_ref())
    }

    /// Durably replaces a file by one with this content, or removes it for `None`.
    pub fn replace(&self, path: impl AsRef<Path>, content: Option<&[u8]>) {
        self.disk.borrow_mut().replace(path.as_ref(), content);
    }

    /// Files that exist now, with their lengths, in ascending order.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        self.disk.borrow().list_files()
    }
}

/// The I/O backend through which one core uses a [`SimDisk`].
pub struct SimIo {
    disk: Rc<RefCell<Disk>>,
    /// The run of the machine that it belongs to.
    run: u64,
    queue: Vec<Queued>,
    /// Inode of each open file by its [`FileId`]; None after it was closed.
    files: Vec<Option<Opened>>,
}

struct Queued {
    token: Token,
    op: IoOp,
    /// The write half of a synced write has been done.
    written: bool,
}

impl SimIo {
    /// Runs queued operation `index`, or its next half. None when it goes on or power was lost.
    fn run_one(&mut self, index: usize) -> Option<Completion> {
        let disk = &mut *self.disk.borrow_mut();
        let Queued { op, written, .. } = &mut self.queue[index];
        let result = match op {
            IoOp::Write {
                file, sync: true, ..
            } if *written => disk.sync(&self.files, *file)?,
            _ => disk.execute(op, &mut self.files)?,
        };
        if let (IoOp::Write { sync: true, .. }, Ok(_), false) = (&op, &result, *written) {
            *written = true;
            return None;
        }
        let Queued { token, op, .. } = self.queue.swap_remove(index);
        Some(Completion {
            token,
            result,
            buf: op.take_buf(),
        })
    }
}

impl Io for SimIo {
    fn submit(&mut self, token: Token, op: IoOp) {
        self.queue.push(Queued {
            token,
            op,
            written: false,
        });
    }

    fn reap(&mut self, out: &mut Vec<Completion>) -> usize {
        let before = out.len();
        let steps = {
            let disk = &mut *self.disk.borrow_mut();
            if disk.stalled > 0 {
                disk.stalled -= 1;
                return 0;
            }
            disk.rng.below(self.queue.len() as u64 + 1)
        };
        for _ in 0..steps {
            if self.queue.is_empty() || self.halted() {
                break;
            }
            let index = self.disk.borrow_mut().rng.below(self.queue.len() as u64) as usize;
            out.extend(self.run_one(index));
        }
        out.len() - before
    }

    /// Simulated time does not pass here: the caller looks again, and some operation completes
    /// sooner or later.
    fn wait(&mut self, _timeout: Option<Duration>) {}

    fn map(&self, file: FileId, _: usize) -> Box<dyn Mapping> {
        Box::new(SimMapping {
            disk: Rc::clone(&self.disk),
            run: self.run,
            file: self.files[file.0 as usize].expect("the file is open"),
        })
    }

    fn in_flight(&self) -> usize {
        self.queue.len()
    }

    fn halted(&self) -> bool {
        let disk = self.disk.borrow();
        disk.halted || disk.run != self.run
    }
}

/// A mapped file of a [`SimDisk`]. Each word is an unsynced write, and is not counted as an operation.
struct SimMapping {
    disk: Rc<RefCell<Disk>>,
    run: u64,
    file: Opened,
}

impl Mapping for SimMapping {
    fn store(&self, offset: usize, word: u64) {
        let disk = &mut *self.disk.borrow_mut();
        if !disk.halted && disk.run == self.run {
            disk.store(self.file, offset, word);
        }
    }
}

#[cfg(test)]
mod tests;
