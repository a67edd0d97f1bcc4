//! Changes the limits and flags of the process, by calls that only libc offers.

/// Raises the soft limit on open files to the hard limit. The soft limit is usually 1024 because of `select`, which the
/// server does not use. If the call fails, the limit stays unchanged.
pub fn raise_open_files() {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: `limit` is valid for writes.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } == 0 {
        limit.rlim_cur = limit.rlim_max;
        // SAFETY: `limit` is valid for reads.
        unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) };
    }
}

/// Keeps the memory of this process out of core dumps, and from the debuggers of users other than root (K3).
pub fn forbid_core_dumps() {
    let is_dumpable: libc::c_ulong = 0;
    // SAFETY: this request takes one number and no pointer. It fails only for numbers above 1.
    unsafe { libc::prctl(libc::PR_SET_DUMPABLE, is_dumpable) };
}
