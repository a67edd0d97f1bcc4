//! A non-blocking `flock`.

use std::os::fd::RawFd;

/// Tries to lock an open file exclusively, without waiting. Returns false if the lock is already held elsewhere.
pub(super) fn lock_exclusive(fd: RawFd) -> bool {
    // SAFETY: flock takes a descriptor and a flag, no pointers; a bad descriptor is an error.
    unsafe { libc::flock(fd, libc::LOCK_EX | libc::LOCK_NB) == 0 }
}
