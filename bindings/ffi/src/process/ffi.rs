//! Keeps signals away from the library's threads, and runs a function when the process exits.

use std::mem::MaybeUninit;

/// Makes `exit` call `last`.
pub fn at_exit(last: extern "C" fn()) {
    // SAFETY: glibc calls the function at the latest when this library is unloaded.
    unsafe { libc::atexit(last) };
}

/// Blocks all signals on this thread, except fault signals such as `SIGSEGV`. The host's signal handlers then run only on
/// the host's threads, and a write to a closed socket fails instead of ending the process with `SIGPIPE`.
pub fn block_signals() {
    let mut set = MaybeUninit::<libc::sigset_t>::zeroed();
    // SAFETY: the pointer is to a set, which this initialises.
    unsafe { libc::sigfillset(set.as_mut_ptr()) };
    let faults = [
        libc::SIGSEGV,
        libc::SIGBUS,
        libc::SIGFPE,
        libc::SIGILL,
        libc::SIGTRAP,
        libc::SIGSYS,
    ];
    for fault in faults {
        // SAFETY: the set is initialised.
        unsafe { libc::sigdelset(set.as_mut_ptr(), fault) };
    }
    // SAFETY: the set is initialised, and the old one is not asked for.
    unsafe { libc::pthread_sigmask(libc::SIG_BLOCK, set.as_ptr(), std::ptr::null_mut()) };
}
