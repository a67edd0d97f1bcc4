//! Atomic protocols for waking a thread. In each, neither of two threads may miss what the other
//! has done.
//!
//! The package in `loom/` runs them in every interleaving that the memory model allows: this file is
//! compiled a second time there, over the atomics of `loom`.

use super::atomic::{AtomicBool, AtomicUsize, Ordering, fence};

/// A flag that prevents lost wake-ups between a consumer and a producer. The consumer sets the flag and checks for work
/// once more before it waits. The producer adds work, and then tests and clears the flag. So either the consumer sees the
/// work or the producer sees the flag (Dekker's algorithm).
#[derive(Debug, Default)]
pub(crate) struct Waiting(AtomicBool);

impl Waiting {
    /// Announces that the calling thread is about to wait. It must check for work again before it waits.
    pub(crate) fn announce(&self) {
        self.0.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Clears the flag, because the calling thread no longer waits.
    pub(crate) fn withdraw(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    /// Clears the flag and returns whether the caller must wake the waiting thread. Call it after adding work.
    pub(crate) fn take(&self) -> bool {
        fence(Ordering::SeqCst);

        // The load spares the other side's cache line while it does not wait.
        self.0.load(Ordering::Relaxed) && self.0.swap(false, Ordering::AcqRel)
    }
}

/// A flag that is set while an item is in a notification queue. It keeps the item from being queued twice.
#[derive(Debug, Default)]
pub(crate) struct Queued(AtomicBool);

impl Queued {
    /// Marks the item as queued, and returns whether the caller must push it into the queue. Call it after publishing an
    /// update.
    pub(crate) fn add(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }

    /// Clears the flag after the item was popped from the queue. The caller then sees all updates that were published while
    /// the item was queued. This needs an atomic swap, because a plain store would not give that ordering.
    pub(crate) fn remove(&self) {
        self.0.swap(false, Ordering::AcqRel);
    }
}

/// Counts the unfinished parts of a task, each of which runs on its own thread.
#[derive(Debug)]
pub(crate) struct Countdown(AtomicUsize);

impl Countdown {
    pub(crate) fn new(parts: usize) -> Countdown {
        Countdown(AtomicUsize::new(parts))
    }

    /// Marks one part as done. Returns true for the last part, whose thread then sees the writes of all the others.
    pub(crate) fn one_done(&self) -> bool {
        self.0.fetch_sub(1, Ordering::AcqRel) == 1
    }
}
