//! The settings `lock_timeout` and `deadlock_timeout` as one value.

/// How long a statement waits for a lock before it looks for a deadlock, unless the session says it.
const DEADLOCK_AFTER_NS: u64 = 100_000_000;

/// How long statements wait for locks.
#[derive(Clone, Copy, Debug)]
pub struct LockTimeouts {
    /// The time after which a lock wait fails with 55P03, in nanoseconds.
    pub lock_timeout_ns: Option<u64>,
    /// The time after which a lock wait checks for a deadlock, in nanoseconds. `None` disables the check.
    pub deadlock_after_ns: Option<u64>,
    /// Whether a long wait terminates the restricted sessions that hold the lock. It is set for background jobs.
    pub preempts: bool,
}

impl Default for LockTimeouts {
    fn default() -> LockTimeouts {
        LockTimeouts {
            lock_timeout_ns: None,
            deadlock_after_ns: Some(DEADLOCK_AFTER_NS),
            preempts: false,
        }
    }
}
