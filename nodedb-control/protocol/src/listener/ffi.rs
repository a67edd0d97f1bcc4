//! The system calls of logins that the standard library lacks.

use std::fs::File;
use std::io;
use std::os::fd::FromRawFd;

/// The user of the operating system that runs this process.
pub(super) fn own_user() -> u32 {
    // SAFETY: geteuid takes no arguments, and cannot fail.
    unsafe { libc::geteuid() }
}

/// Opens a netlink socket of the family `sock_diag`, which does not block. Each write is one request to the kernel.
pub(super) fn diagnostics_socket() -> io::Result<File> {
    let kind = libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: socket takes three numbers and no pointers.
    let descriptor = unsafe { libc::socket(libc::AF_NETLINK, kind, libc::NETLINK_SOCK_DIAG) };
    if descriptor < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is open, and nothing else has it.
    Ok(unsafe { File::from_raw_fd(descriptor) })
}
