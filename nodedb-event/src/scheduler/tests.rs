//! The scheduler on a clock that the test moves, with a control plane that only records submissions.

use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::task::Waker;

use futures::channel::oneshot;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Fake {
    now_ns: AtomicU64,
    is_full: AtomicBool,
    submitted: Mutex<Vec<Submitted>>,
}

struct Submitted {
    work: Work,
    stop: Arc<AtomicBool>,
    done: oneshot::Sender<Result<()>>,
}

impl TimeSource for Fake {
    fn unix_ms(&self) -> u64 {
        0
    }

    fn monotonic_ns(&self) -> u64 {
        self.now_ns.load(Ordering::Relaxed)
    }
}

impl Submit for Fake {
    fn submit(&self, work: Work, stop: Arc<AtomicBool>) -> Result<Completion> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(Failure::new(SqlState::TooManyConnections, "full"));
        }
        let (done, completion) = oneshot::channel();
        let mut submitted = self.submitted.lock().expect("no panic");
        submitted.push(Submitted { work, stop, done });
        Ok(completion)
    }
}

struct Stepped {
    fake: Arc<Fake>,
    scheduler: Scheduler,
    /// What the last poll returned.
    wait: Option<Duration>,
}

impl Stepped {
    fn started(list: &[(&'static str, Cadence)]) -> Stepped {
        let fake = Arc::new(Fake::default());
        let list = list
            .iter()
            .map(|(name, cadence)| (Work::Job(name), *cadence));
        let mut stepped = Stepped {
            scheduler: Scheduler::new(fake.clone(), fake.clone(), list),
            fake,
            wait: None,
        };
        assert!(stepped.after(SECOND).is_empty(), "it is not started yet");
        stepped.scheduler.start();
        stepped
    }

    /// Moves the clock, polls, and returns what was submitted.
    fn after(&mut self, time: Duration) -> Vec<Submitted> {
        let ns = time.as_nanos() as u64;
        self.fake.now_ns.fetch_add(ns, Ordering::Relaxed);
        self.wait = self.scheduler.poll(&mut Context::from_waker(Waker::noop()));
        std::mem::take(&mut *self.fake.submitted.lock().expect("no panic"))
    }

    fn one_after(&mut self, time: Duration) -> Submitted {
        let mut submitted = self.after(time);
        assert_eq!(submitted.len(), 1);
        submitted.remove(0)
    }

    /// Ends a run after some time, and returns the wait that follows.
    fn end(&mut self, run: Submitted, time: Duration, outcome: Result<()>) -> Option<Duration> {
        run.done.send(outcome).expect("the scheduler waits");
        assert!(self.after(time).is_empty());
        self.wait
    }
}

#[test]
fn the_pause_counts_from_the_end_of_a_run() {
    let mut stepped = Stepped::started(&[("a", Cadence::pausing(3 * SECOND))]);
    let run = stepped.one_after(Duration::ZERO);
    assert!(
        stepped.after(100 * SECOND).is_empty(),
        "runs do not overlap"
    );
    assert_eq!(stepped.wait, None);
    assert_eq!(stepped.end(run, SECOND, Ok(())), Some(3 * SECOND));
    assert!(stepped.after(2 * SECOND).is_empty());
    stepped.one_after(SECOND);
}

#[test]
fn a_throttled_job_pauses_longer_after_a_slow_run() {
    let mut stepped = Stepped::started(&[("a", Cadence::pausing(SECOND).throttled(50))]);
    let run = stepped.one_after(Duration::ZERO);
    assert_eq!(stepped.end(run, SECOND / 100, Ok(())), Some(SECOND));
    let run = stepped.one_after(SECOND);
    assert_eq!(stepped.end(run, 2 * SECOND, Ok(())), Some(100 * SECOND));
}

#[test]
fn a_job_that_hangs_delays_no_other() {
    let cadence = Cadence::pausing(SECOND);
    let mut stepped = Stepped::started(&[("hangs", cadence), ("b", cadence)]);
    let mut runs = stepped.after(Duration::ZERO);
    assert_eq!(stepped.end(runs.remove(1), SECOND, Ok(())), Some(SECOND));
    assert_eq!(stepped.one_after(SECOND).work, Work::Job("b"));
}

#[test]
fn failed_lost_and_rejected_runs_are_repeated() {
    let mut stepped = Stepped::started(&[("a", Cadence::pausing(SECOND))]);
    let run = stepped.one_after(Duration::ZERO);
    let failed = Err(Failure::new(SqlState::DiskFull, "full"));
    assert_eq!(stepped.end(run, SECOND, failed), Some(SECOND));
    drop(stepped.one_after(SECOND));
    assert!(stepped.after(Duration::ZERO).is_empty());
    stepped.fake.is_full.store(true, Ordering::Relaxed);
    assert!(stepped.after(SECOND).is_empty());
    assert_eq!(stepped.wait, Some(SECOND));
    stepped.fake.is_full.store(false, Ordering::Relaxed);
    stepped.one_after(SECOND);
}

#[test]
fn a_stop_interrupts_the_run_and_a_start_resumes_after_its_end() {
    let mut stepped = Stepped::started(&[("a", Cadence::pausing(60 * SECOND))]);
    let run = stepped.one_after(Duration::ZERO);
    stepped.scheduler.stop();
    stepped.scheduler.start();
    assert!(run.stop.load(Ordering::Relaxed));
    assert!(stepped.after(SECOND).is_empty() && !stepped.scheduler.is_idle());
    run.done.send(Ok(())).expect("the scheduler waits");
    let run = stepped.one_after(Duration::ZERO);
    assert!(!run.stop.load(Ordering::Relaxed));

    stepped.scheduler.stop();
    assert_eq!(stepped.end(run, SECOND, Ok(())), None);
    assert!(stepped.after(600 * SECOND).is_empty() && stepped.scheduler.is_idle());
}
