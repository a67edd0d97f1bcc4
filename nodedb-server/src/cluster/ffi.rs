//! A signal to a child process, which the standard library can only kill.

use std::process::Child;

/// Sends `SIGTERM` to a node's process. Do not call this after waiting for the child, because its process id may have been
/// reused.
pub fn terminate(child: &Child) {
    // SAFETY: kill takes two numbers and no pointers.
    unsafe { libc::kill(child.id() as libc::pid_t, libc::SIGTERM) };
}
