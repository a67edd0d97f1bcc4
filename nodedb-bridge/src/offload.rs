//! Moves long computations of workers and cores to other threads (laws P2 and P5).
//!
//! A worker or a core first runs a computation as a [`budget::attempt`], and most end within it.
//! One that needs more time or memory is aborted and repeated by [`Offload::start`] on a
//! low-priority thread. There it runs until it ends, its memory is refused, or its [`Job`] is
//! dropped.
//!
//! [`Supervisor`] enforces the limits on these threads. Submitting a job never blocks and starts no
//! thread, so a core may do it: the thread that takes a job starts the thread that waits for the
//! next.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use futures::channel::oneshot;
use nodedb_types::budget::{self, Demand, Governed, Governor};
use nodedb_types::limits::{
    ATTEMPT_NS_MAX, ATTEMPT_UNITS_MAX, INLINE_NS_MAX, OFFLOAD_THREADS_MAX, OFFLOAD_WAITING_MAX,
    SCOPE_FREE_BYTES, STACK_BYTES,
};
use nodedb_types::{Failure, Result, SqlState};

use crate::account::{Charge, MemoryAccount};
pub use crate::ffi::return_free_stack;
use crate::{ffi, schedule};

/// Memory is charged in steps of this size.
const STEP_BYTES: usize = 1 << 20;
/// Before and after a scope of this size free memory goes back to the system. The allocator keeps it for each thread
/// apart, so large scopes on several threads would add up.
const TRIMMED_BYTES_MIN: usize = 16 << 20;
/// Threads that stay when there is nothing to do.
const IDLE_THREADS_MAX: usize = 2;

/// Tells a computation on another thread that its result is no longer wanted.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Fails with 57014 once it is raised.
    pub fn check(&self) -> Result<()> {
        match self.0.load(Ordering::Relaxed) {
            false => Ok(()),
            true => Err(Failure::new(
                SqlState::QueryCanceled,
                "canceling statement because its result is no longer needed",
            )),
        }
    }
}

/// Holds the scopes of one thread to their limits.
pub struct Supervisor {
    /// `None` on a thread that serves many statements, where a scope has a fixed amount of CPU time.
    stop: Option<Stop>,
    account: Box<dyn Fn() -> Arc<MemoryAccount>>,
    /// What the current scope holds beyond [`SCOPE_FREE_BYTES`], at its peak.
    charge: RefCell<Option<Charge>>,
    /// The thread's CPU time at the first review of the current scope.
    started_ns: Cell<Option<u64>>,
    /// Where the stack stood when the thread got this supervisor.
    stack_base: usize,
}

/// An address near the top of the calling thread's stack, which grows downwards.
fn stack_position() -> usize {
    let marker = 0u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

impl Supervisor {
    /// Governs the calling thread while it works for one statement.
    pub fn of_statement(stop: Stop, account: Arc<MemoryAccount>) -> Governed {
        Supervisor::govern(Some(stop), Box::new(move || account.clone()))
    }

    /// Governs a worker or a core. `account` returns the account for one large scope.
    pub fn of_shared_thread(account: impl Fn() -> Arc<MemoryAccount> + 'static) -> Governed {
        Supervisor::govern(None, Box::new(account))
    }

    fn govern(stop: Option<Stop>, account: Box<dyn Fn() -> Arc<MemoryAccount>>) -> Governed {
        budget::govern(Rc::new(Supervisor {
            stop,
            account,
            charge: RefCell::new(None),
            started_ns: Cell::new(None),
            stack_base: stack_position(),
        }))
    }

    fn check_time(&self, demand: Demand) -> Result<()> {
        let now_ns = schedule::thread_cpu_ns();
        let started_ns = self.started_ns.get().unwrap_or(now_ns);
        self.started_ns.set(Some(started_ns));
        let spent_ns = now_ns - started_ns;
        let is_large = demand.units > ATTEMPT_UNITS_MAX || demand.bytes > SCOPE_FREE_BYTES;
        if spent_ns > INLINE_NS_MAX || demand.is_attempt && (is_large || spent_ns > ATTEMPT_NS_MAX)
        {
            let ms = INLINE_NS_MAX / 1_000_000;
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                "the statement is too complex",
            )
            .with_detail(format!("One of its steps needs more than {ms} ms."))
            .with_hint("Simplify its expressions, or compute them in a query."));
        }
        Ok(())
    }
}

impl Governor for Supervisor {
    fn review(&self, mut demand: Demand) -> Result<usize> {
        // Recursion takes memory too.
        let stack_bytes = self.stack_base.saturating_sub(stack_position());
        demand.bytes = demand.bytes.saturating_add(stack_bytes);
        match &self.stop {
            Some(stop) => stop.check()?,
            None => self.check_time(demand)?,
        }
        let Some(wanted) = demand.bytes.checked_sub(SCOPE_FREE_BYTES) else {
            return Ok(SCOPE_FREE_BYTES);
        };
        let mut charge = self.charge.borrow_mut();
        let charge = charge.get_or_insert_with(|| Charge::new((self.account)()));
        let more = wanted.saturating_sub(charge.bytes()).min(usize::MAX / 4);
        let was_small = charge.bytes() < TRIMMED_BYTES_MIN;
        charge.add(more.next_multiple_of(STEP_BYTES))?;
        if was_small && charge.bytes() >= TRIMMED_BYTES_MIN {
            ffi::return_free_memory();
        }
        Ok(SCOPE_FREE_BYTES + charge.bytes())
    }

    fn release(&self) {
        self.started_ns.set(None);
        let Some(charge) = self.charge.take() else {
            return;
        };
        return_free_stack();
        if charge.bytes() >= TRIMMED_BYTES_MIN {
            ffi::return_free_memory();
        }
    }
}

type Work = Box<dyn FnOnce() + Send>;

/// The threads of one node. They end when all clones are dropped and their jobs have ended.
#[derive(Clone, Debug)]
pub struct Offload {
    jobs: SyncSender<Work>,
}

struct Threads {
    jobs: Mutex<Receiver<Work>>,
    count: AtomicUsize,
    idle: AtomicUsize,
}

impl Offload {
    /// Starts the first thread.
    pub fn new() -> std::io::Result<Offload> {
        let (jobs, queue) = sync_channel(OFFLOAD_WAITING_MAX);
        let threads = Arc::new(Threads {
            jobs: Mutex::new(queue),
            count: AtomicUsize::new(0),
            idle: AtomicUsize::new(0),
        });
        // The others inherit the priority.
        threads.spawn(schedule::low_priority)?;
        Ok(Offload { jobs })
    }

    /// Runs `work` in a scope whose memory is charged to `account`. Fails with 53300 when too many jobs wait.
    pub fn start<T: Send + 'static>(
        &self,
        account: Arc<MemoryAccount>,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<Job<T>> {
        let (done, result) = oneshot::channel();
        let stop = Stop::default();
        let job = Job {
            result,
            stop: stop.clone(),
        };
        let work = Box::new(move || {
            if !done.is_canceled() {
                let _governed = Supervisor::of_statement(stop, account);
                // The job may have been dropped meanwhile.
                let _ = done.send(budget::scope(work));
            }
        });
        self.jobs.try_send(work).map_err(|_| {
            let message = "too many long computations are running at a time";
            Failure::new(SqlState::TooManyConnections, message)
        })?;
        Ok(job)
    }

    /// Drops a value on one of the threads. Freeing tens of megabytes takes milliseconds.
    pub fn discard(&self, value: impl Send + 'static) {
        // If too many jobs wait, it is dropped here.
        let _ = self.jobs.try_send(Box::new(move || drop(value)));
    }
}

impl Threads {
    fn spawn(self: &Arc<Self>, prepare: fn()) -> std::io::Result<()> {
        self.count.fetch_add(1, Ordering::SeqCst);
        self.idle.fetch_add(1, Ordering::SeqCst);
        let threads = self.clone();
        let thread = std::thread::Builder::new().name("offload".to_owned());
        let started = thread.stack_size(STACK_BYTES).spawn(move || {
            prepare();
            threads.serve();
            threads.count.fetch_sub(1, Ordering::SeqCst);
        });
        started.map(drop).inspect_err(|_| {
            self.count.fetch_sub(1, Ordering::SeqCst);
            self.idle.fetch_sub(1, Ordering::SeqCst);
        })
    }

    fn serve(self: &Arc<Self>) {
        while let Some(work) = self.next() {
            if self.idle.fetch_sub(1, Ordering::SeqCst) == 1
                && self.count.load(Ordering::SeqCst) < OFFLOAD_THREADS_MAX
            {
                // Without a new thread the next job waits for this one.
                let _ = self.spawn(|| ());
            }
            // A panic was reported where it happened; the job fails with XX000.
            let _ = catch_unwind(AssertUnwindSafe(work));
            return_free_stack();
            if self.idle.load(Ordering::SeqCst) >= IDLE_THREADS_MAX {
                return;
            }
            self.idle.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn next(&self) -> Option<Work> {
        let jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.recv().ok()
    }
}

/// The result of an offloaded computation. Dropping it stops the computation.
pub struct Job<T> {
    result: oneshot::Receiver<Result<T>>,
    stop: Stop,
}

fn broke_off<T>(_: oneshot::Canceled) -> Result<T> {
    Err(Failure::internal("an offloaded computation was aborted"))
}

impl<T> Job<T> {
    /// The result if it is there, for a core, which other threads cannot wake.
    pub fn try_take(&mut self) -> Option<Result<T>> {
        let result = self.result.try_recv().transpose()?;
        Some(result.unwrap_or_else(broke_off))
    }
}

impl<T> Future for Job<T> {
    type Output = Result<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let result = Pin::new(&mut self.result).poll(cx);
        result.map(|result| result.unwrap_or_else(broke_off))
    }
}

impl<T> Drop for Job<T> {
    fn drop(&mut self) {
        self.stop.raise();
    }
}
