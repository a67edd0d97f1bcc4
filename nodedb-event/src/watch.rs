//! The eventfd by which cores wake the plane, as Tokio watches it.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;

use nodedb_bridge::wake::Wake;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Wraps a thread's wake-up handle so that Tokio can poll its eventfd. The wrapper keeps the eventfd open while it is
/// registered.
pub struct Watched(Arc<Wake>);

impl AsRawFd for Watched {
    fn as_raw_fd(&self) -> RawFd {
        self.0.fd()
    }
}

/// Registers the eventfd of the wake-up handle `wake` with the current Tokio runtime, so that a task can await wake-ups
/// from other threads.
pub fn watch(wake: Arc<Wake>) -> io::Result<AsyncFd<Watched>> {
    // SAFETY: the descriptor stays open and the same for as long as `Watched` lives, and is dropped
    // with the registration.
    let watched = unsafe { AsyncFd::register_with_interest(Watched(wake), Interest::READABLE) };
    watched.map_err(io::Error::from)
}
