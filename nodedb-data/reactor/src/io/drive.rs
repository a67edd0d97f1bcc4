//! Runs futures over an [`IoHandle`] on the calling thread, outside a core.
//!
//! Start-up, tools and tests use it. It polls all futures whenever one may be ready, which suits
//! only a handful. A core has its own executor.

use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::IoHandle;

/// A background future for `run_with`. It is polled while that function's `main` future runs, and is dropped when
/// `main` ends.
pub type Background = Pin<Box<dyn Future<Output = ()>>>;

/// Set by any waker of the futures that are driven.
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs `main` to completion on the calling thread. Returns `None` if the simulated disk loses power first.
pub fn run<T>(io: &IoHandle, main: impl Future<Output = T>) -> Option<T> {
    run_with(io, main, Vec::new())
}

/// Runs `main` to completion, and polls the `background` futures until then.
pub fn run_with<T>(
    io: &IoHandle,
    main: impl Future<Output = T>,
    mut background: Vec<Background>,
) -> Option<T> {
    let mut main = pin!(main);
    let woken = Arc::new(Woken(AtomicBool::new(false)));
    let waker = Waker::from(Arc::clone(&woken));
    let mut context = Context::from_waker(&waker);
    loop {
        woken.0.store(false, Ordering::Relaxed);
        if let Poll::Ready(value) = main.as_mut().poll(&mut context) {
            return Some(value);
        }
        background.retain_mut(|task| task.as_mut().poll(&mut context).is_pending());
        while io.poll() == 0 && !woken.0.load(Ordering::Relaxed) && !io.halted() {
            assert!(
                io.in_flight() > 0,
                "nothing is in flight and every future waits"
            );
            io.wait(None);
        }
        if io.halted() {
            return None;
        }
    }
}
