//! Yield points for long computations of low priority.
//!
//! After a thread has called [`begin`], [`yield_point`] yields the processor once per time slice. Long
//! computations call it about every ten microseconds. On all other threads it does nothing.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a yielding thread computes between two yields. Two of them on one
/// processor would otherwise spend most of their time on context switches.
const SLICE: Duration = Duration::from_micros(20);
/// The number of items that a loop processes between two calls of [`yield_point`].
pub const ITEMS: usize = 16;

thread_local! {
    /// When the thread last yielded, if it has called `begin`.
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Enables [`yield_point`] on the calling thread. Without this call, yield points do nothing.
pub fn begin() {
    SINCE.set(Some(Instant::now()));
}

/// Yields the processor if the calling thread has called [`begin`] and has used up its time slice.
pub fn yield_point() {
    if SINCE.get().is_some_and(|since| since.elapsed() >= SLICE) {
        std::thread::yield_now();
        SINCE.set(Some(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_thread_that_has_begun_yields_and_not_too_often() {
        yield_point();
        assert_eq!(SINCE.get(), None);
        begin();
        let long_ago = Instant::now()
            .checked_sub(SLICE)
            .expect("the machine is up");
        SINCE.set(Some(long_ago));
        yield_point();
        assert!(SINCE.get() > Some(long_ago));
        let ahead = Instant::now() + Duration::from_secs(3600);
        SINCE.set(Some(ahead));
        yield_point();
        assert_eq!(SINCE.get(), Some(ahead));
    }
}
