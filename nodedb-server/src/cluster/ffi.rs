//! A signal to a child process, which the standard library can only kill.

use std::process::Child;

/// Asks a node to stop. The child must not have been waited for, or its id may be another process's.
pub fn terminate(child: &Child) {
    // SAFETY: kill takes two numbers and no pointers.
    unsafe { libc::kill(child.id() as libc::pid_t, libc::SIGTERM) };
}
