//! Yield points for long computations of low priority.
//!
//! After a thread has called [`begin`], [`yield_point`] yields the processor once per time slice. Long
//! computations call it about every ten microseconds. On all other threads it does nothing.

use std::cell::Cell;
use std::time::{Duration, Instant};

/// How long a yielding thread computes between two yields. Two of them on one
/// processor would otherwise spend most of their time on context switches.
const SLICE: Duration = Duration::from_micros(20);
/// How many iterations a long-running loop should do between two calls of [`yield_point`], which lets other threads
/// run.
pub const ITEMS: usize = 16;

thread_local! {
    /// When the thread last yielded, if it has called `begin`.
    static SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Makes the calling thread yield to other threads during long computations. From now on, its calls of
/// [`yield_point`] yield the CPU once per time slice. Without `begin`, those calls do nothing.
pub fn begin() {
    SINCE.set(Some(Instant::now()));
}

/// Lets other threads run during a long, low-priority computation. It yields the CPU if a time slice has passed
/// since the last yield. It does nothing on a thread that has not called [`begin`].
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
