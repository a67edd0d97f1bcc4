//! The memory limit of the process, and the parts of it that shared caches and queues may take (B1).

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The limit of a process that has set none, such as one that embeds a node.
const DEFAULT_BYTES: usize = 2 << 30;

static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(DEFAULT_BYTES);

/// Sets the limit. A server calls it before it starts its node.
pub fn set_limit(bytes: usize) {
    LIMIT_BYTES.store(bytes, Ordering::Relaxed);
}

/// Returns the limit divided by `divisor`, but a number of bytes within `bounds`.
pub fn part(divisor: usize, bounds: RangeInclusive<usize>) -> usize {
    (LIMIT_BYTES.load(Ordering::Relaxed) / divisor).clamp(*bounds.start(), *bounds.end())
}
