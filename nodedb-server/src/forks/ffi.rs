//! The system calls of forks that the standard library lacks.

use std::fs::File;
use std::io::{Error, ErrorKind};
use std::os::fd::AsRawFd;
use std::process::Child;

/// Makes a range of `to` share the blocks of the same range of `from`. Returns false if that has failed, as it does on a
/// file system without reflinks.
pub(super) fn clone_range(from: &File, to: &File, offset: u64, bytes: u64) -> bool {
    assert!(bytes > 0, "a length of 0 stands for the rest of the file");
    let range = libc::file_clone_range {
        src_fd: from.as_raw_fd().into(),
        src_offset: offset,
        src_length: bytes,
        dest_offset: offset,
    };
    // SAFETY: FICLONERANGE reads one `file_clone_range`, which is of this frame.
    unsafe { libc::ioctl(to.as_raw_fd(), libc::FICLONERANGE, &raw const range) == 0 }
}

/// Lowers the priority of the calling thread, and of the threads that it starts. Unlike a background thread, they keep their
/// short time slices, so that they do not wait for a whole slice of another process after each I/O.
pub(super) fn lower_priority() {
    // Tests use a debug build on a busy machine.
    let steps = if cfg!(debug_assertions) { 0 } else { 10 };
    // SAFETY: nice takes a number and no pointers.
    unsafe { libc::nice(steps) };
}

/// Sends a signal to a process. Do not call this after waiting for the child, because its process id may have been reused.
pub(super) fn signal(child: &Child, signal: libc::c_int) {
    // SAFETY: kill takes two numbers and no pointers.
    unsafe { libc::kill(child.id() as libc::pid_t, signal) };
}

/// Blocks until the pipe at the standard input has no writer, and then ends the process at once. It reads nothing.
pub(super) fn exit_at_hangup() -> ! {
    let mut input = libc::pollfd {
        fd: libc::STDIN_FILENO,
        events: 0,
        revents: 0,
    };
    // SAFETY: the pointer is to one `pollfd` of this frame.
    let mut poll = || unsafe { libc::poll(&raw mut input, 1, -1) };
    while poll() < 0 && Error::last_os_error().kind() == ErrorKind::Interrupted {}
    // SAFETY: _exit takes a number, and runs no code of this process.
    unsafe { libc::_exit(1) }
}
