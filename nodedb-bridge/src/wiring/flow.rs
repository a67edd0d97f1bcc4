//! The bytes that have passed one end of a relayed client's connection between two nodes.
//!
//! The listener that uses the connection counts them. The Raft thread compares the counts of both ends, and breaks a
//! connection whose bytes do not arrive (R10).

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Waker;

use futures::task::AtomicWaker;

#[derive(Default)]
pub struct Flow {
    sent: AtomicU64,
    received: AtomicU64,
    /// A read has found no bytes since the last [`Flow::take_starved`].
    is_starved: AtomicBool,
    is_broken: AtomicBool,
    reader: AtomicWaker,
}

impl Flow {
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    pub fn note_sent(&self, bytes: usize) {
        self.sent.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    pub fn note_received(&self, bytes: usize) {
        self.received.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Notes that a read has found no bytes. Fails if the connection is broken.
    pub fn wait(&self, reader: &Waker) -> io::Result<()> {
        self.reader.register(reader);
        self.is_starved.store(true, Ordering::Relaxed);
        self.check()
    }

    /// Fails if the connection is broken.
    pub fn check(&self) -> io::Result<()> {
        if self.is_broken.load(Ordering::SeqCst) {
            Err(io::ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
    }

    /// Whether a read has found no bytes since the last call. It wakes the reader, which tries again if it still waits.
    pub fn take_starved(&self) -> bool {
        let was_starved = self.is_starved.swap(false, Ordering::Relaxed);
        self.reader.wake();
        was_starved
    }

    /// Makes every further read fail.
    pub fn break_off(&self) {
        self.is_broken.store(true, Ordering::SeqCst);
        self.reader.wake();
    }
}
