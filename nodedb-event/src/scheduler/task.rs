//! The Tokio task that polls a [`Scheduler`] in the server.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};

use super::Scheduler;

/// Starts and stops a scheduler that runs on the event plane's thread. Dropping the handle ends the scheduler.
pub struct SchedulerHandle {
    is_started: watch::Sender<bool>,
}

impl SchedulerHandle {
    pub(crate) fn spawn(runtime: &Handle, scheduler: Scheduler) -> SchedulerHandle {
        let (is_started, requests) = watch::channel(false);
        runtime.spawn(run(scheduler, requests));
        SchedulerHandle { is_started }
    }

    /// Starts the scheduler; see [`Scheduler::start`].
    pub fn start(&self) {
        self.is_started.send_replace(true);
    }

    /// Stops the scheduler without waiting for running work; see [`Scheduler::stop`].
    pub fn stop(&self) {
        self.is_started.send_replace(false);
    }
}

async fn run(mut scheduler: Scheduler, mut is_started: watch::Receiver<bool>) {
    loop {
        if *is_started.borrow_and_update() {
            scheduler.start();
        } else {
            scheduler.stop();
        }
        tokio::select! {
            biased;
            changed = is_started.changed() => {
                if changed.is_err() {
                    return scheduler.stop();
                }
            }
            () = keep_polling(&mut scheduler) => {}
        }
    }
}

/// Polls whenever an entry is due or a run has ended. Never completes.
async fn keep_polling(scheduler: &mut Scheduler) {
    // reason: this is the one timer of all background jobs.
    let mut timer = pin!(tokio::time::sleep(Duration::ZERO));
    poll_fn(|cx| {
        if let Some(wait) = scheduler.poll(cx) {
            timer.as_mut().reset(Instant::now() + wait);
            if timer.as_mut().poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        Poll::Pending
    })
    .await
}
