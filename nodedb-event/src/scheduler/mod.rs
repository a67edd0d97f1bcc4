//! The scheduler: decides when background work runs.
//!
//! The work itself runs on an event worker, behind the port [`Submit`]. The [`Scheduler`] has no thread and no timer.
//! It reads an injected clock whenever it is polled, so tests and the simulation can step it. In the server, a task of
//! the event plane polls it ([`SchedulerHandle`]).
//!
//! The life cycle of an entry:
//!
//! 1. It is due at once when the scheduler starts.
//! 2. When it is due, it is submitted. It never has two runs at a time, and it does not wait for other entries.
//! 3. When the run has ended, the entry pauses according to its [`Cadence`]. A failure is logged and changes nothing.
//! 4. When the scheduler stops, running work is asked to end early, and nothing more is submitted.

mod task;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use nodedb_bridge::clock::TimeSource;
use nodedb_bridge::port::{Completion, Submit, Work};
use nodedb_types::{Failure, Result, SqlState};

pub use task::SchedulerHandle;

/// How often a background job runs, expressed as the pause between the end of one run and the start of the next.
#[derive(Clone, Copy, Debug)]
pub struct Cadence {
    pause_min: Duration,
    /// The pause is also at least this many times as long as the run.
    pause_factor: u32,
}

impl Cadence {
    /// Creates a cadence with a fixed pause between the runs of a job.
    pub fn pausing(pause: Duration) -> Cadence {
        Cadence {
            pause_min: pause,
            pause_factor: 0,
        }
    }

    /// Returns a cadence in which the pause after each run of the job is also at least `factor` times as long as that run.
    /// So a slow job runs less often.
    #[must_use]
    pub fn throttled(self, factor: u32) -> Cadence {
        Cadence {
            pause_factor: factor,
            ..self
        }
    }

    fn pause_ns(self, run_ns: u64) -> u64 {
        let min_ns = u64::try_from(self.pause_min.as_nanos()).unwrap_or(u64::MAX);
        min_ns.max(run_ns.saturating_mul(u64::from(self.pause_factor)))
    }
}

/// Submits background jobs when they are due. It does nothing until [`Scheduler::start`] is called.
pub struct Scheduler {
    time: Arc<dyn TimeSource>,
    control: Arc<dyn Submit>,
    entries: Vec<Entry>,
    /// Shared with the runs. Each start makes a new flag, so that runs from before a stop still end early.
    stop: Arc<AtomicBool>,
}

struct Entry {
    work: Work,
    cadence: Cadence,
    /// In nanoseconds of the monotonic clock.
    due_ns: u64,
    run: Option<Run>,
}

struct Run {
    started_ns: u64,
    stop: Arc<AtomicBool>,
    completion: Completion,
}

impl Scheduler {
    pub fn new(
        time: Arc<dyn TimeSource>,
        control: Arc<dyn Submit>,
        list: impl IntoIterator<Item = (Work, Cadence)>,
    ) -> Scheduler {
        let entry = |(work, cadence)| Entry {
            work,
            cadence,
            due_ns: 0,
            run: None,
        };
        Scheduler {
            time,
            control,
            entries: list.into_iter().map(entry).collect(),
            stop: Arc::new(AtomicBool::new(true)),
        }
    }

    /// Starts the scheduler and makes every job due at once. Does nothing if it is already started.
    pub fn start(&mut self) {
        if self.is_stopped() {
            self.stop = Arc::default();
            self.entries.iter_mut().for_each(|entry| entry.due_ns = 0);
        }
    }

    /// Stops submitting jobs, and asks running jobs to end early.
    pub fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Whether no job was running when the scheduler was last polled.
    pub fn is_idle(&self) -> bool {
        self.entries.iter().all(|entry| entry.run.is_none())
    }

    /// Collects the jobs that have finished and submits those that are due. Returns the time until the next job is due, if
    /// any is waiting. `cx` is woken when a job finishes.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Option<Duration> {
        let (now_ns, is_stopped) = (self.time.monotonic_ns(), self.is_stopped());
        for entry in &mut self.entries {
            entry.collect(now_ns, cx);
            if !is_stopped && entry.run.is_none() && entry.due_ns <= now_ns {
                entry.submit(&*self.control, &self.stop, now_ns);
                entry.collect(now_ns, cx);
            }
        }
        let waiting = self.entries.iter().filter(|entry| entry.run.is_none());
        let due_ns = waiting.map(|entry| entry.due_ns).min();
        let due_ns = due_ns.filter(|_| !is_stopped)?;
        Some(Duration::from_nanos(due_ns.saturating_sub(now_ns)))
    }

    fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }
}

impl Entry {
    fn submit(&mut self, control: &dyn Submit, stop: &Arc<AtomicBool>, now_ns: u64) {
        match control.submit(self.work.clone(), stop.clone()) {
            Ok(completion) => {
                self.run = Some(Run {
                    started_ns: now_ns,
                    stop: stop.clone(),
                    completion,
                });
            }
            Err(failure) => self.ended(Err(failure), now_ns, now_ns),
        }
    }

    /// Forgets the run if it has ended.
    fn collect(&mut self, now_ns: u64, cx: &mut Context<'_>) {
        let Some(run) = &mut self.run else {
            return;
        };
        let Poll::Ready(outcome) = Pin::new(&mut run.completion).poll(cx) else {
            return;
        };
        // An interrupted run earns no pause: the next start resumes its work.
        if !run.stop.load(Ordering::Relaxed) {
            let outcome = outcome.unwrap_or_else(|_| Err(Failure::internal("its task has ended")));
            let started_ns = run.started_ns;
            self.ended(outcome, started_ns, now_ns);
        }
        self.run = None;
    }

    fn ended(&mut self, outcome: Result<()>, started_ns: u64, now_ns: u64) {
        self.due_ns = now_ns.saturating_add(self.cadence.pause_ns(now_ns - started_ns));
        if let Err(failure) = outcome
            && failure.code() != SqlState::AdminShutdown
        {
            let Work::Job(job) = self.work;
            tracing::warn!(job, "a background job has failed: {failure}");
        }
    }
}
