//! Every interleaving of the protocols in `flag.rs`, by `loom`.

mod atomic {
    pub(super) use loom::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
}

#[path = "../src/flag.rs"]
mod flag;

use loom::sync::Arc;
use loom::thread;

use atomic::{AtomicUsize, Ordering};
use flag::{Countdown, Queued, Waiting};

/// A queue of which only the lengths count, with the orders that a ring uses.
#[derive(Default)]
struct Ring {
    pushed: AtomicUsize,
    popped: AtomicUsize,
}

impl Ring {
    const SIZE: usize = 1;

    fn push(&self) -> bool {
        let pushed = self.pushed.load(Ordering::Relaxed);
        let has_room = pushed - self.popped.load(Ordering::Acquire) < Ring::SIZE;
        if has_room {
            self.pushed.store(pushed + 1, Ordering::Release);
        }
        has_room
    }

    fn pop(&self) -> bool {
        let popped = self.popped.load(Ordering::Relaxed);
        let has_some = self.pushed.load(Ordering::Acquire) > popped;
        if has_some {
            self.popped.store(popped + 1, Ordering::Release);
        }
        has_some
    }
}

#[derive(Default)]
struct Shared {
    ring: Ring,
    waiting: Waiting,
    /// The eventfd. The kernel's lock orders what was done before a write ahead of its read.
    woken: AtomicUsize,
}

impl Shared {
    fn wake(&self) {
        if self.waiting.take() {
            self.woken.fetch_add(1, Ordering::Release);
        }
    }
}

#[test]
fn a_sleeper_sees_the_request_or_is_woken() {
    loom::model(|| {
        let shared = Arc::new(Shared::default());
        let core = {
            let shared = shared.clone();
            thread::spawn(move || {
                shared.waiting.announce();
                let found = shared.ring.pop();
                if found {
                    shared.waiting.withdraw();
                }
                found
            })
        };
        assert!(shared.ring.push());
        shared.wake();
        let found = core.join().expect("no panic");
        assert!(found || shared.woken.load(Ordering::Relaxed) == 1);
    });
}

#[test]
fn a_writer_without_credit_finds_room_or_is_woken() {
    loom::model(|| {
        let shared = Arc::new(Shared::default());
        assert!(shared.ring.push());
        let reader = {
            let shared = shared.clone();
            thread::spawn(move || {
                assert!(shared.ring.pop());
                shared.wake();
            })
        };
        let sent = shared.ring.push() || {
            shared.waiting.announce();
            shared.ring.push()
        };
        reader.join().expect("no panic");
        assert!(sent || shared.woken.load(Ordering::Relaxed) == 1);
    });
}

#[test]
fn news_of_a_stream_that_is_queued_already_are_seen() {
    const FRAMES: usize = 2;
    loom::model(|| {
        let frames = Arc::new(AtomicUsize::new(0));
        let queued = Arc::new(Queued::default());
        let bell = Arc::new(AtomicUsize::new(0));
        let core = {
            let (frames, queued, bell) = (frames.clone(), queued.clone(), bell.clone());
            thread::spawn(move || {
                for sent in 1..=FRAMES {
                    // Relaxed: only the flag may be what makes it visible.
                    frames.store(sent, Ordering::Relaxed);
                    if queued.add() {
                        bell.fetch_add(1, Ordering::Release);
                    }
                }
            })
        };
        let (mut heard, mut read) = (0, 0);
        let mut listen = || {
            if bell.load(Ordering::Acquire) > heard {
                heard += 1;
                queued.remove();
                read = frames.load(Ordering::Relaxed);
            }
            heard
        };
        listen();
        let heard = listen();
        core.join().expect("no panic");
        // What is still in the queue will be heard later.
        assert!(bell.load(Ordering::Relaxed) > heard || read == FRAMES);
    });
}

#[test]
fn the_last_of_several_streams_to_end_sees_all_frames() {
    loom::model(|| {
        let left = Arc::new(Countdown::new(2));
        let frames = Arc::new([AtomicUsize::new(0), AtomicUsize::new(0)]);
        let end = |stream: usize| {
            let (left, frames) = (left.clone(), frames.clone());
            move || {
                frames[stream].store(1, Ordering::Relaxed);
                let is_last = left.one_done();
                if is_last {
                    assert!(frames.iter().all(|f| f.load(Ordering::Relaxed) == 1));
                }
                is_last
            }
        };
        let other = thread::spawn(end(0));
        let told = usize::from(end(1)()) + usize::from(other.join().expect("no panic"));
        assert_eq!(told, 1);
    });
}
