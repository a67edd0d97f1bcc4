//! A fair queue that lets the tasks of a core work one at a time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use crate::executor::Signal;

#[derive(Default)]
pub struct Queue {
    next: Cell<u64>,
    current: Cell<u64>,
    /// Tasks that were dropped while they waited.
    left: RefCell<BTreeSet<u64>>,
    moved: Signal,
}

/// A task's place in a first-come, first-served queue that lets a core's tasks work one at a time. Dropping the guard
/// lets the next task continue.
pub struct QueueGuard<'a> {
    queue: &'a Queue,
    number: u64,
}

impl Queue {
    /// Joins the queue, and waits until all tasks that joined earlier have left it.
    pub async fn enter(&self) -> QueueGuard<'_> {
        let number = self.next.replace(self.next.get() + 1);
        let place = QueueGuard {
            queue: self,
            number,
        };
        while self.current.get() != number {
            self.moved.wait().await;
        }
        place
    }
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let queue = self.queue;
        let mut left = queue.left.borrow_mut();
        left.insert(self.number);
        while left.remove(&queue.current.get()) {
            queue.current.set(queue.current.get() + 1);
        }
        drop(left);
        queue.moved.notify();
    }
}
