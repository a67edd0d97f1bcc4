//! Charges the CPU time and the memory of a worker's running task to the session that it serves (B2).
//!
//! A task may be in the middle of a commit, so it pauses only where it asks for that itself.

use std::cell::RefCell;
use std::sync::{Arc, Weak};

use super::account::MemoryPool;
use super::heap_limit::{Entered, HeapLimit};
use super::throttle::Throttle;
use crate::schedule::thread_cpu_ns;

thread_local! {
    static RUNNING: RefCell<Running> = RefCell::default();
}

/// Who pays for a task. The references are weak, because a task may outlive its session. The node pays then.
#[derive(Clone, Default)]
pub struct Payer {
    pool: Weak<MemoryPool>,
    throttle: Weak<Throttle>,
    heap: Weak<HeapLimit>,
}

#[derive(Default)]
struct Running {
    payer: Payer,
    /// The payer's throttle, and the thread's CPU time when it began to pay, in nanoseconds.
    cpu: Option<(Arc<Throttle>, u64)>,
    heap: Option<Entered>,
}

/// Charges the work so far to the current payer, and returns that payer. `next` pays from now on.
fn switch(next: Payer) -> Payer {
    RUNNING.with_borrow_mut(|running| {
        if let Some((throttle, from_ns)) = running.cpu.take() {
            throttle.charge(thread_cpu_ns() - from_ns);
        }
        drop(running.heap.take());
        running.cpu = next.throttle.upgrade().map(|own| (own, thread_cpu_ns()));
        running.heap = next.heap.upgrade().map(HeapLimit::enter);
        std::mem::replace(&mut running.payer, next)
    })
}

impl Payer {
    /// Returns the payer of the running task.
    pub fn current() -> Payer {
        RUNNING.with_borrow(|running| running.payer.clone())
    }

    /// Runs one poll of a task at this payer's cost. If the task calls [`charge_to`], that replaces `self`.
    pub fn pay_for<T>(&mut self, poll: impl FnOnce() -> T) -> T {
        struct Leave<'a>(&'a mut Payer);
        impl Drop for Leave<'_> {
            fn drop(&mut self) {
                *self.0 = switch(Payer::default());
            }
        }
        switch(std::mem::take(self));
        let _leave = Leave(self);
        poll()
    }

    /// The pool for the memory of the task's computations, or `None` if the node pays.
    pub fn pool(&self) -> Option<Arc<MemoryPool>> {
        self.pool.upgrade()
    }

    /// The nanoseconds until the payer has CPU time again, or `None` if it has some now.
    pub fn pause_ns(&self) -> Option<u64> {
        let throttle = self.throttle.upgrade()?;
        throttle
            .paused_until_ns()?
            .checked_sub(throttle.time.monotonic_ns())
    }
}

/// Makes the session that owns `pool` the payer of the running task.
pub fn charge_to(pool: &Arc<MemoryPool>) {
    let is_new = RUNNING.with_borrow(|running| running.payer.pool.as_ptr() != Arc::as_ptr(pool));
    // A long poll of many statements must see its own CPU time.
    if is_new || pool.throttle().is_some() {
        switch(Payer {
            pool: Arc::downgrade(pool),
            throttle: pool.throttle().map(Arc::downgrade).unwrap_or_default(),
            heap: pool.heap_limit().clone(),
        });
    }
}
