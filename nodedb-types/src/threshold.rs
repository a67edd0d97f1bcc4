//! Sizes at which the server takes another path for large input, and the switch that lowers all of them.
//!
//! A result must not depend on the path (C1), but most tests have little data. So a debug build can lower every threshold,
//! and then takes the paths for large data with a few rows. A release build ignores the switch.
//!
//! A limit, beyond which a statement fails, is no threshold. Neither is a size that a disk format depends on.

use std::sync::atomic::{AtomicBool, Ordering};

static ARE_LOW: AtomicBool = AtomicBool::new(false);

/// Lowers all size thresholds in the process, so that tests reach the code paths for large input with little data. Call it
/// before a node starts.
pub fn lower_thresholds() {
    ARE_LOW.store(true, Ordering::Relaxed);
}

/// Returns the size at which the caller should switch to its code path for large input. This is normally `usual`.
/// In a debug build it is `low` after [`lower_thresholds`], so that tests reach that path with little data.
#[inline]
pub fn threshold<T>(usual: T, low: T) -> T {
    if cfg!(debug_assertions) && ARE_LOW.load(Ordering::Relaxed) {
        low
    } else {
        usual
    }
}
