//! The memory limit of the process, and the parts of it that shared caches and queues may take (B1).

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

/// The limit of a process that has set none, such as one that embeds a node.
const DEFAULT_BYTES: usize = 2 << 30;

static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(DEFAULT_BYTES);
static IS_EXCEEDED: AtomicBool = AtomicBool::new(false);

/// Sets the limit. A server calls it before it starts its node.
pub fn set_limit(bytes: usize) {
    LIMIT_BYTES.store(bytes, Ordering::Relaxed);
}

/// Records whether the process holds more memory than its limit. The thread that watches the process calls it.
pub fn set_exceeded(is_exceeded: bool) {
    IS_EXCEEDED.store(is_exceeded, Ordering::Relaxed);
}

/// Whether the process held more memory than its limit when it was last measured.
pub fn is_exceeded() -> bool {
    IS_EXCEEDED.load(Ordering::Relaxed)
}

/// Returns the limit divided by `divisor`, but a number of bytes within `bounds`.
pub fn part(divisor: usize, bounds: RangeInclusive<usize>) -> usize {
    (LIMIT_BYTES.load(Ordering::Relaxed) / divisor).clamp(*bounds.start(), *bounds.end())
}
