//! A pseudo-terminal, by calls that only libc offers.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Gives the command a new terminal as its streams and its controlling terminal. Returns the other side.
pub fn attach(command: &mut Command) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).custom_flags(libc::O_NOCTTY);
    let master = options.open("/dev/ptmx")?;
    let (fd, mut number) = (master.as_raw_fd(), 0 as libc::c_uint);
    // SAFETY: the descriptor is open.
    checked(unsafe { libc::unlockpt(fd) })?;
    // SAFETY: the call writes one unsigned integer, to a valid place.
    checked(unsafe { libc::ioctl(fd, libc::TIOCGPTN, &raw mut number) })?;
    let slave = options.open(format!("/dev/pts/{number}"))?;
    command
        .stdin(slave.try_clone()?)
        .stdout(slave.try_clone()?)
        .stderr(slave);
    // SAFETY: the function only makes system calls, which is allowed between fork and exec.
    unsafe { command.pre_exec(take_control) };
    Ok(master)
}

fn take_control() -> io::Result<()> {
    // SAFETY: it takes no arguments.
    checked(unsafe { libc::setsid() })?;
    // SAFETY: it takes no pointer.
    checked(unsafe { libc::ioctl(0, libc::TIOCSCTTY, 0) })
}

fn checked(result: libc::c_int) -> io::Result<()> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
