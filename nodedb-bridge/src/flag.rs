//! Atomic protocols for waking a thread. In each, neither of two threads may miss what the other
//! has done.
//!
//! The package in `loom/` runs them in every interleaving that the memory model allows: this file is
//! compiled a second time there, over the atomics of `loom`.

use super::atomic::{AtomicBool, AtomicUsize, Ordering, fence};

/// One side waits for work, the other brings it. The side that waits announces itself and looks
/// once more for work before it waits; the side that brings work takes the announcement afterwards.
/// One of them sees the other (Dekker's algorithm), so a wake is never lost.
#[derive(Debug, Default)]
pub(crate) struct Waiting(AtomicBool);

impl Waiting {
    /// Announces the calling thread. It must look for work again before it waits.
    pub(crate) fn announce(&self) {
        self.0.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// The calling thread waits no more.
    pub(crate) fn withdraw(&self) {
        self.0.store(false, Ordering::Relaxed);
    }

    /// After work was brought: whether the caller has to wake the other side.
    pub(crate) fn take(&self) -> bool {
        fence(Ordering::SeqCst);
        self.take_early()
    }

    /// As [`Waiting::take`], before any work was brought. The caller takes it again afterwards.
    pub(crate) fn take_early(&self) -> bool {
        // The load spares the other side's cache line while it does not wait.
        self.0.load(Ordering::Relaxed) && self.0.swap(false, Ordering::AcqRel)
    }
}

/// Whether something is in a queue of news, so that it is there at most once.
#[derive(Debug, Default)]
pub(crate) struct Queued(AtomicBool);

impl Queued {
    /// After the news: whether the caller has to put it into the queue.
    pub(crate) fn add(&self) -> bool {
        !self.0.swap(true, Ordering::AcqRel)
    }

    /// Taken from the queue. All news that were added without queueing are visible afterwards,
    /// which needs an exchange: a plain store would not order them.
    pub(crate) fn remove(&self) {
        self.0.swap(false, Ordering::AcqRel);
    }
}

/// Counts down parts of one work, each done by a thread of its own.
#[derive(Debug)]
pub(crate) struct Countdown(AtomicUsize);

impl Countdown {
    pub(crate) fn new(parts: usize) -> Countdown {
        Countdown(AtomicUsize::new(parts))
    }

    /// One part is done. True for the last, which sees what all the others did.
    pub(crate) fn one_done(&self) -> bool {
        self.0.fetch_sub(1, Ordering::AcqRel) == 1
    }
}
