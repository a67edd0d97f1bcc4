//! Low-priority threads whose places are divided into fair shares (B2).
//!
//! Each job runs on a thread of its own, and needs a *place* for that. Places are divided by [`crate::budget::share`]. Besides its
//! share, a claimant that has no place gets one, and superusers get an eighth more than there is. A job without a place
//! waits behind the earlier jobs of its own claimant only.
//!
//! Submitting a job starts no thread, so a core may do it. There is always an idle thread, and the thread that takes a
//! job starts the threads for the next ones.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nodedb_types::limits::{STACK_BYTES, WAITING_JOBS_MAX};

use crate::budget::share::{Claimant, Holdings, lock};
use crate::{ffi, schedule};

thread_local! {
    static AFTER_JOB: RefCell<Vec<fn()>> = const { RefCell::new(Vec::new()) };
}

/// Calls `clean` when the calling thread has finished its job. It is for a thread's cache that holds something large, for which
/// nobody pays afterwards. It is never called on a thread that belongs to no pool.
pub fn after_job(clean: fn()) {
    AFTER_JOB.with_borrow_mut(|all| {
        if !all.iter().any(|known| std::ptr::fn_addr_eq(*known, clean)) {
            all.push(clean);
        }
    });
}

/// How long a thread waits for its next job before it ends. The last one stays.
const IDLE: Duration = Duration::from_secs(10);

/// The configuration of a thread pool. `S` is the state that each thread keeps between its jobs.
pub struct Config<S> {
    pub name: &'static str,
    pub places: usize,
    /// The maximum number of idle threads. A thread exits after its job if this many are already idle.
    pub idle_max: usize,
    pub local: fn() -> io::Result<S>,
}

type Work<S> = Box<dyn FnOnce(&S, Place) + Send>;

/// A pool of threads. They end when it is dropped and their jobs have ended.
pub struct Threads<S>(Arc<Pool<S>>);

struct Pool<S> {
    config: Config<S>,
    state: Mutex<State<S>>,
    has_work: Condvar,
}

struct State<S> {
    places: Holdings,
    /// Jobs that have a place and no thread yet.
    ready: VecDeque<(Claimant, Work<S>)>,
    /// Jobs without a place, by claimant and number.
    waiting: BTreeMap<Claimant, BTreeMap<u64, Work<S>>>,
    queued: Holdings,
    last_number: u64,
    /// Threads without a job, with those that are starting.
    idle: usize,
    is_closed: bool,
}

/// The pool as tickets and places see it.
trait Scheduler: Send + Sync {
    fn withdraw(&self, claimant: Claimant, number: u64);
    fn vacate(&self, claimant: Claimant);
    fn occupy(&self, claimant: Claimant);
}

/// A handle to a submitted job. Dropping it removes the job if it is still queued.
pub struct Ticket(Option<(Arc<dyn Scheduler>, Claimant, u64)>);

impl Drop for Ticket {
    fn drop(&mut self) {
        if let Some((pool, claimant, number)) = &self.0 {
            pool.withdraw(*claimant, *number);
        }
    }
}

/// The slot in the thread pool that a running job occupies.
#[derive(Clone)]
pub struct Place {
    pool: Arc<dyn Scheduler>,
    pub claimant: Claimant,
    absences: Arc<AtomicUsize>,
}

/// A guard that frees a job's slot in the thread pool while the job waits. Dropping the guard retakes the slot at once,
/// even if that exceeds the job's fair share.
pub struct Absence(Place);

impl Place {
    /// Releases the job's slot in the thread pool until the returned guard is dropped. Use it while the job waits for other
    /// work that may also need a slot. The caller must limit the number of jobs that wait like this.
    pub fn step_aside(&self) -> Absence {
        if self.absences.fetch_add(1, Ordering::Relaxed) == 0 {
            self.pool.vacate(self.claimant);
        }
        Absence(self.clone())
    }
}

impl Drop for Absence {
    fn drop(&mut self) {
        let Absence(place) = self;
        if place.absences.fetch_sub(1, Ordering::Relaxed) == 1 {
            place.pool.occupy(place.claimant);
        }
    }
}

impl<S> State<S> {
    fn has_place(&self, claimant: Claimant, places: usize) -> bool {
        let own = self.places.of(claimant);
        let is_guaranteed = match claimant {
            Claimant::Superuser => own < places.div_ceil(8),
            _ if self.places.of_group(claimant) == 0 => self.places.groups() < 2 * places,
            _ => own == 0 && self.places.claimants() < 2 * places,
        };
        // The guaranteed places of one role's end users must not use up the shares of other roles.
        let excess = self.places.excess_of_others(claimant, places);
        is_guaranteed || self.places.allows(claimant, places + excess)
    }

    fn make_ready(&mut self, claimant: Claimant, work: Work<S>) {
        self.places.add(claimant);
        self.ready.push_back((claimant, work));
    }

    fn take_waiting(&mut self, claimant: Claimant, number: u64) -> Option<Work<S>> {
        let own = self.waiting.get_mut(&claimant)?;
        let work = own.remove(&number)?;
        if own.is_empty() {
            self.waiting.remove(&claimant);
        }
        self.queued.remove(claimant);
        Some(work)
    }

    /// Frees a place, and gives places to waiting jobs: first to the claimants that have the fewest.
    fn vacate(&mut self, claimant: Claimant, places: usize) {
        self.places.remove(claimant);
        loop {
            let firsts = self.waiting.iter().filter_map(|(claimant, jobs)| {
                let held = (self.places.of_group(*claimant), self.places.of(*claimant));
                Some((held, *jobs.keys().next()?, *claimant))
            });
            let next = firsts.filter(|first| self.has_place(first.2, places)).min();
            let Some((_, number, claimant)) = next else {
                return;
            };
            let work = self.take_waiting(claimant, number).expect("it waits");
            self.make_ready(claimant, work);
        }
    }
}

impl<S: Send + 'static> Threads<S> {
    /// Creates the pool and starts its first thread.
    pub fn new(config: Config<S>) -> io::Result<Threads<S>> {
        let pool = Arc::new(Pool {
            config,
            state: Mutex::new(State {
                places: Holdings::default(),
                ready: VecDeque::new(),
                waiting: BTreeMap::new(),
                queued: Holdings::default(),
                last_number: 0,
                idle: 1,
                is_closed: false,
            }),
            has_work: Condvar::new(),
        });
        // The others inherit the priority.
        pool.spawn(schedule::low_priority)?;
        Ok(Threads(pool))
    }

    /// Runs `work` as soon as the claimant gets a slot in the pool. Returns `None` if the claimant has too many queued
    /// jobs.
    pub fn submit(
        &self,
        claimant: Claimant,
        work: impl FnOnce(&S, Place) + Send + 'static,
    ) -> Option<Ticket> {
        let (pool, work) = (&self.0, Box::new(work));
        let mut state = lock(&pool.state);
        if state.has_place(claimant, pool.config.places) {
            state.make_ready(claimant, work);
            drop(state);
            pool.has_work.notify_one();
            return Some(Ticket(None));
        }
        if !state.queued.allows(claimant, WAITING_JOBS_MAX) {
            // `work` may hold tickets, which take the lock when they are dropped.
            drop(state);
            return None;
        }
        state.queued.add(claimant);
        state.last_number += 1;
        let number = state.last_number;
        let own = state.waiting.entry(claimant).or_default();
        own.insert(number, work);
        Some(Ticket(Some((pool.clone(), claimant, number))))
    }

    /// Returns how many optional jobs the claimant may start. They stay within its share, and within `running_max` jobs of
    /// all claimants and half of the places. `None` means that optional jobs must end, because others need their places.
    pub fn spare_places(&self, claimant: Claimant, running_max: usize) -> Option<usize> {
        let (state, places) = (lock(&self.0.state), self.0.config.places);
        let running_max = running_max.min(places / 2);
        let free = running_max.checked_sub(state.places.total())?;
        let own = free.min(state.places.room(claimant, places));
        state.waiting.is_empty().then_some(own)
    }

    /// Drops `value` on one of the pool's threads, so that the caller does not spend time freeing it. If the pool cannot
    /// take the job, the value is dropped on the calling thread.
    pub fn discard(&self, value: impl Send + 'static) {
        drop(self.submit(Claimant::Superuser, move |_, _| drop(value)));
    }
}

impl<S> Drop for Threads<S> {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.has_work.notify_all();
    }
}

impl<S: Send + 'static> Pool<S> {
    /// Starts a thread that is already counted as idle.
    fn spawn(self: &Arc<Self>, prepare: fn()) -> io::Result<()> {
        let (pool, local) = (self.clone(), (self.config.local)()?);
        let thread = std::thread::Builder::new().name(self.config.name.to_owned());
        thread.stack_size(STACK_BYTES).spawn(move || {
            prepare();
            pool.serve(&local);
        })?;
        Ok(())
    }

    fn serve(self: &Arc<Self>, local: &S) {
        let mut state = lock(&self.state);
        while let Some((claimant, work)) = self.next(state) {
            let place = Place {
                pool: self.clone(),
                claimant,
                absences: Arc::default(),
            };
            let absences = place.absences.clone();
            // A panic was reported where it happened, and the job's reader sees that its result is missing.
            let _ = catch_unwind(AssertUnwindSafe(|| work(local, place)));
            AFTER_JOB.take().into_iter().for_each(|clean| clean());
            ffi::return_free_stack();
            state = lock(&self.state);
            if absences.fetch_add(1, Ordering::Relaxed) == 0 {
                state.vacate(claimant, self.config.places);
            }
            if state.ready.is_empty() && state.idle >= self.config.idle_max {
                return;
            }
            state.idle += 1;
        }
    }

    /// Waits for a job. `None` tells the thread to end.
    fn next(self: &Arc<Self>, mut state: MutexGuard<'_, State<S>>) -> Option<(Claimant, Work<S>)> {
        let mut is_overdue = false;
        while state.ready.is_empty() {
            if state.is_closed || is_overdue && state.idle > 1 {
                state.idle -= 1;
                return None;
            }
            let waited = self.has_work.wait_timeout(state, IDLE);
            let waited = waited.unwrap_or_else(PoisonError::into_inner);
            (state, is_overdue) = (waited.0, waited.1.timed_out());
        }
        let job = state.ready.pop_front();
        state.idle -= 1;
        let ready = state.ready.len();
        let missing = (ready + 1).saturating_sub(state.idle);
        state.idle += missing;
        drop(state);
        (0..ready).for_each(|_| self.has_work.notify_one());
        for _ in 0..missing {
            // Without a new thread the next job waits for one that is busy.
            if self.spawn(|| ()).is_err() {
                lock(&self.state).idle -= 1;
            }
        }
        job
    }
}

impl<S> Scheduler for Pool<S> {
    fn withdraw(&self, claimant: Claimant, number: u64) {
        let work = lock(&self.state).take_waiting(claimant, number);
        drop(work);
    }

    fn vacate(&self, claimant: Claimant) {
        let mut state = lock(&self.state);
        state.vacate(claimant, self.config.places);
        let has_work = !state.ready.is_empty();
        drop(state);
        if has_work {
            self.has_work.notify_one();
        }
    }

    fn occupy(&self, claimant: Claimant) {
        lock(&self.state).places.add(claimant);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};

    use nodedb_types::RoleId;

    use super::*;

    #[test]
    fn optional_jobs_get_only_places_that_nobody_needs() {
        let config = Config {
            name: "test",
            places: 8,
            idle_max: 1,
            local: || Ok(()),
        };
        let (threads, role) = (
            Threads::new(config).expect("threads"),
            Claimant::Role(RoleId(7)),
        );
        let start = || -> Sender<()> {
            let (end, ended) = channel();
            let job = move |_: &(), _: Place| while ended.recv().is_ok() {};
            threads.submit(role, job).expect("a place");
            end
        };
        let mut running = vec![start()];
        assert_eq!(threads.spare_places(role, 2), Some(1));
        assert_eq!(threads.spare_places(role, usize::MAX), Some(3));
        running.push(start());
        assert_eq!(threads.spare_places(role, 2), Some(0));
        running.push(start());
        assert_eq!(threads.spare_places(role, 2), None);
        drop(running);
    }
}
