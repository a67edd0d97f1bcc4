//! Wakes a sleeping thread. If the thread is awake, this costs one atomic operation.
//!
//! The consumer announces that it sleeps, checks its rings again, and waits on an eventfd. The
//! producer pushes, and writes the eventfd only if it takes the announcement ([`Waiting`]).

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, AtomicUsize, Ordering};

use crate::flag::Waiting;
use crate::schedule;

/// A handle with which other threads wake one sleeping thread, called its owner. The owner sleeps by waiting for the
/// eventfd [`Wake::fd`] to become readable.
#[derive(Debug)]
pub struct Wake {
    sleeping: Waiting,
    /// The sleeping thread, if it may be moved to another processor; else 0.
    owner: AtomicI32,
    /// The processor that it was last kept on, or [`ANYWHERE`].
    kept_on: AtomicUsize,
    event: OwnedFd,
}

/// No processor's number.
const ANYWHERE: usize = usize::MAX;

impl Wake {
    /// Creates a wake-up handle. Fails when the process is out of file descriptors.
    pub fn new() -> io::Result<Arc<Wake>> {
        // SAFETY: eventfd takes no pointers.
        let fd = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor was just made and nobody else owns it.
        let event = unsafe { OwnedFd::from_raw_fd(fd) };
        Ok(Arc::new(Wake {
            sleeping: Waiting::default(),
            owner: AtomicI32::new(0),
            kept_on: AtomicUsize::new(ANYWHERE),
            event,
        }))
    }

    /// Wakes the owning thread if it sleeps. A producer calls this after it has pushed to a ring.
    pub fn notify(&self) {
        if self.sleeping.take() {
            self.force();
        }
    }

    /// Wakes the owning thread like [`Wake::notify`]. If the thread was asleep and allows being moved, it is also pinned to
    /// `processor`. With `None`, it may run on any processor in `all`. Changing the affinity costs a system call.
    pub fn notify_on(&self, processor: Option<usize>, all: &[usize]) {
        if self.sleeping.take() {
            self.place(processor, all);
            self.force();
        }
    }

    fn place(&self, processor: Option<usize>, all: &[usize]) {
        let wanted = processor.unwrap_or(ANYWHERE);
        let owner = self.owner.load(Ordering::Relaxed);
        if owner != 0 && self.kept_on.swap(wanted, Ordering::Relaxed) != wanted {
            schedule::keep(owner, processor.as_ref().map_or(all, std::slice::from_ref));
        }
    }

    /// Registers the calling thread as the one that this handle wakes. Other threads may then change its CPU affinity when
    /// they wake it.
    pub fn may_be_moved(&self) {
        self.owner.store(schedule::this_thread(), Ordering::Relaxed);
    }

    /// Sends a wake-up through the eventfd, without first checking whether this handle's thread is asleep.
    pub fn force(&self) {
        let one: u64 = 1;
        // SAFETY: eight readable bytes are handed to write, as an eventfd takes them.
        let n = unsafe { libc::write(self.event.as_raw_fd(), (&raw const one).cast(), 8) };
        // A full counter means that a wake is pending already.
        debug_assert!(n == 8 || io::Error::last_os_error().kind() == io::ErrorKind::WouldBlock);
    }

    /// Announces that the owning thread is about to sleep. It must then check all its rings once more, and wait only if
    /// they are empty. Otherwise it calls [`Wake::awake`].
    pub fn prepare_sleep(&self) {
        self.sleeping.announce();
    }

    /// Announces that the owning thread is awake. A concurrent wake-up may still arrive, which only makes the next wait
    /// return early.
    pub fn awake(&self) {
        self.sleeping.withdraw();
    }

    /// Clears pending wake-ups by reading this handle's eventfd. It does not block.
    pub fn drain(&self) {
        let mut count: u64 = 0;
        // SAFETY: eight writable bytes are handed to read; the descriptor does not block.
        unsafe { libc::read(self.event.as_raw_fd(), (&raw mut count).cast(), 8) };
    }

    /// The eventfd, which becomes readable when the owning thread is woken.
    pub fn fd(&self) -> RawFd {
        self.event.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sleeper_is_moved_and_let_go() {
        std::thread::spawn(|| {
            let wake = Wake::new().unwrap();
            let all = schedule::processors();
            let Some(last) = all.last().copied() else {
                return; // The host does not tell.
            };
            wake.may_be_moved();
            wake.notify_on(Some(last), &all);
            assert_eq!(schedule::processors(), all, "it does not sleep");
            for processor in [Some(last), Some(last), None] {
                wake.prepare_sleep();
                wake.notify_on(processor, &all);
                let now = schedule::processors();
                // A host may refuse it.
                assert!(now == all || processor.is_some_and(|one| now == [one]));
            }
            assert_eq!(schedule::processors(), all);
        })
        .join()
        .expect("no panic");
    }
}
