//! Chooses the worker for each job, so that no statement keeps a client from logging in or a superuser from cancelling (B2).
//!
//! 1. A job goes to the least loaded control worker that is *responsive*: it has not stalled within the last seconds.
//! 2. A worker *stalls* when one of its polls takes long, or when it leaves a job in its queue for long. In the second case
//!    it is *held* until it looks at its queue again.
//! 3. If no control worker is responsive, a login goes to the listener, and a superuser's session to the reserve worker.
//! 4. A watchdog on the listener routes the jobs of a held worker again.
//!
//! Only waiting jobs move. A session stays on the worker that has opened it.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::TimeSource;
use nodedb_transaction::node::Worker;
use nodedb_transaction::shutdown;
use nodedb_types::limits::{CONNECTIONS_MAX, WORKER_AVOIDED_NS, WORKER_STALL_NS};
use nodedb_types::{Failure, Result, SqlState};
use tokio::sync::{Notify, watch};

/// A job for a worker. It runs to completion on that worker's thread.
pub type Job = Box<dyn FnOnce(Rc<Worker>) -> LocalBoxFuture<'static, ()> + Send>;

/// What a job may do. It decides where the job goes while no control worker is responsive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// It runs no statement on the listener. A connection that logs in there must move to another worker.
    Login,
    /// It runs the statements of a superuser.
    Superuser,
    /// It runs the statements of any role, and waits for a control worker.
    Session,
}

impl Purpose {
    /// The purpose of a job that runs the statements of `claimant`.
    pub fn of(claimant: Claimant) -> Purpose {
        match claimant {
            Claimant::Superuser => Purpose::Superuser,
            _ => Purpose::Session,
        }
    }
}

/// The time of the monotonic clock until which a worker is avoided, or [`HELD`].
#[derive(Default)]
pub struct Avoidance(AtomicU64);

const HELD: u64 = u64::MAX;

impl Avoidance {
    /// Records that the worker has stalled until `now_ns`.
    pub fn note_stall(&self, now_ns: u64) {
        self.0.store(now_ns + WORKER_AVOIDED_NS, Ordering::Relaxed);
    }

    fn until_ns(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    fn is_held(&self) -> bool {
        self.until_ns() == HELD
    }
}

/// The queue and the load of one worker.
pub struct Member {
    /// `None` once the worker has stopped.
    queue: Mutex<Option<VecDeque<Waiting>>>,
    arrived: Notify,
    pub load: Arc<Load>,
    pub avoidance: Arc<Avoidance>,
}

struct Waiting {
    job: Job,
    /// `None` for a job that only this worker may run.
    purpose: Option<Purpose>,
    since_ns: u64,
    busy: Busy,
}

/// Counts sessions and other jobs.
pub struct Load {
    /// The number of sessions and other jobs on this worker.
    jobs: AtomicUsize,
    /// The number of sessions and other jobs on all workers. At a shutdown every worker waits for it to reach 0, because a
    /// job on one worker may be waiting for a commit on another.
    pub all: watch::Sender<usize>,
}

/// Counts a job for as long as it lives, also when it panics.
pub struct Busy(Arc<Load>);

impl Busy {
    fn new(load: &Arc<Load>) -> Busy {
        load.jobs.fetch_add(1, Ordering::Relaxed);
        load.all.send_modify(|all| *all += 1);
        Busy(load.clone())
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.jobs.fetch_sub(1, Ordering::Relaxed);
        self.0.all.send_modify(|all| *all -= 1);
    }
}

impl Member {
    fn new(all: &watch::Sender<usize>) -> Arc<Member> {
        Arc::new(Member {
            queue: Mutex::new(Some(VecDeque::new())),
            arrived: Notify::new(),
            load: Arc::new(Load {
                jobs: AtomicUsize::new(0),
                all: all.clone(),
            }),
            avoidance: Arc::default(),
        })
    }

    fn queue(&self) -> MutexGuard<'_, Option<VecDeque<Waiting>>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn jobs(&self) -> usize {
        self.load.jobs.load(Ordering::Relaxed)
    }

    fn push(&self, job: Job, purpose: Option<Purpose>, since_ns: u64) -> Result<()> {
        let busy = Busy::new(&self.load);
        match &mut *self.queue() {
            None => return Err(shutdown::stopping()),
            Some(queue) if queue.len() >= CONNECTIONS_MAX => {
                let message = "sorry, too many clients already";
                return Err(Failure::new(SqlState::TooManyConnections, message));
            }
            Some(queue) => queue.push_back(Waiting {
                job,
                purpose,
                since_ns,
                busy,
            }),
        }
        self.arrived.notify_one();
        Ok(())
    }

    /// Waits for the worker's next job. Dropping the future loses none.
    pub async fn next(&self, time: &dyn TimeSource) -> (Job, Busy) {
        loop {
            if self.avoidance.is_held() {
                self.avoidance.note_stall(time.monotonic_ns());
            }
            let next = self.queue().as_mut().and_then(VecDeque::pop_front);
            match next {
                Some(waiting) => return (waiting.job, waiting.busy),
                None => self.arrived.notified().await,
            }
        }
    }

    /// Drops the waiting jobs, and refuses further ones.
    pub fn close(&self) {
        let waiting = self.queue().take();
        drop(waiting);
    }
}

/// A handle for submitting jobs to the workers. Clones refer to the same workers.
#[derive(Clone)]
pub struct Pool(pub(super) Arc<Members>);

pub(super) struct Members {
    pub listener: Arc<Member>,
    pub reserve: Arc<Member>,
    pub control: Vec<Arc<Member>>,
    pub event: Vec<Arc<Member>>,
    time: Arc<dyn TimeSource>,
    /// Whether the watchdog will look at the queues again without `submitted`.
    is_watched: AtomicBool,
    submitted: Notify,
}

impl Pool {
    /// Creates the queues of a listener, a reserve worker, and so many control and event workers.
    pub(super) fn new(control: usize, event: usize, time: Arc<dyn TimeSource>) -> Pool {
        let all = watch::Sender::new(0);
        Pool(Arc::new(Members {
            listener: Member::new(&all),
            reserve: Member::new(&all),
            control: (0..control).map(|_| Member::new(&all)).collect(),
            event: (0..event).map(|_| Member::new(&all)).collect(),
            time,
            is_watched: AtomicBool::new(false),
            submitted: Notify::new(),
        }))
    }

    /// Submits a job that may run the statements of any role. Fails as [`Pool::submit_as`] does.
    pub fn submit(&self, job: Job) -> Result<()> {
        self.submit_as(Purpose::Session, job)
    }

    /// Submits a job to the best worker for its purpose. Fails with 53300 if that worker's queue is full, and with 57P01 if
    /// it has stopped.
    pub fn submit_as(&self, purpose: Purpose, job: Job) -> Result<()> {
        let now_ns = self.0.time.monotonic_ns();
        let member = self.choose(purpose, now_ns);
        member.push(job, Some(purpose), now_ns)?;
        if !self.0.is_watched.swap(true, Ordering::SeqCst) {
            self.0.submitted.notify_one();
        }
        Ok(())
    }

    /// Submits a job to the event worker that has the fewest jobs. Fails as [`Pool::submit_as`] does.
    pub fn submit_background(&self, job: Job) -> Result<()> {
        let least = self.0.event.iter().min_by_key(|member| member.jobs());
        let least = least.ok_or_else(|| Failure::internal("a node without event workers"))?;
        least.push(job, None, 0)
    }

    /// Submits a job to the first control worker, which runs the node's startup.
    pub fn submit_to_first(&self, job: Job) -> Result<()> {
        let now_ns = self.0.time.monotonic_ns();
        self.0.control[0].push(job, None, now_ns)
    }

    /// Submits a job to the listener. It must run no statement, and no long computation.
    pub fn submit_to_listener(&self, job: Job) -> Result<()> {
        self.0.listener.push(job, None, 0)
    }

    fn choose(&self, purpose: Purpose, now_ns: u64) -> &Arc<Member> {
        let Members {
            listener,
            reserve,
            control,
            ..
        } = &*self.0;
        let is_avoided = |member: &Member| member.avoidance.until_ns() > now_ns;
        let best = control
            .iter()
            .min_by_key(|own| (own.avoidance.is_held(), is_avoided(own), own.jobs()))
            .expect("a node has a control worker");
        match purpose {
            _ if !is_avoided(best) => best,
            Purpose::Login => listener,
            Purpose::Superuser if !reserve.avoidance.is_held() => reserve,
            Purpose::Superuser | Purpose::Session => best,
        }
    }

    /// The watchdog. It sleeps while no job is submitted, and never returns.
    pub(super) async fn watch(&self) {
        loop {
            self.0.submitted.notified().await;
            loop {
                // reason: a worker that is held cannot report that.
                tokio::time::sleep(Duration::from_nanos(WORKER_STALL_NS / 2)).await;
                self.0.is_watched.store(false, Ordering::SeqCst);
                let mut has_waiting = false;
                for member in self.0.control.iter().chain([&self.0.reserve]) {
                    has_waiting |= self.relieve(member);
                }
                if !has_waiting || self.0.is_watched.swap(true, Ordering::SeqCst) {
                    break;
                }
            }
        }
    }

    /// Routes the jobs of a worker again if it is held. Returns whether any job was waiting for it.
    fn relieve(&self, member: &Arc<Member>) -> bool {
        let now_ns = self.0.time.monotonic_ns();
        let mut locked = member.queue();
        let Some(queue) = locked.as_mut().filter(|queue| !queue.is_empty()) else {
            return false;
        };
        if now_ns < queue[0].since_ns + WORKER_STALL_NS {
            return true;
        }
        member.avoidance.0.store(HELD, Ordering::Relaxed);
        member.arrived.notify_one();
        let mut moved = Vec::new();
        for waiting in std::mem::take(queue) {
            let target = waiting.purpose.map(|purpose| self.choose(purpose, now_ns));
            // Another held worker is no better.
            match target.filter(|other| !Arc::ptr_eq(other, member) && !other.avoidance.is_held()) {
                Some(target) => moved.push((target, waiting)),
                None => queue.push_back(waiting),
            }
        }
        drop(locked);
        for (target, waiting) in moved {
            // A refusal drops the job, which closes its connection or fails its request.
            let _ = target.push(waiting.job, waiting.purpose, now_ns);
        }
        true
    }
}
