//! Moves long computations of workers and cores to other threads (laws P2 and P5).
//!
//! A worker or a core first runs a computation as a [`budget::attempt`], and most end within it.
//! One that needs more time or memory is aborted and repeated by [`Offload::start`] on a
//! low-priority thread. There it runs until it ends, its memory is refused, or its [`Job`] is
//! dropped.
//!
//! [`Supervisor`] enforces the limits on these threads. A job gets a thread within the share of its account's
//! claimant ([`crate::threads`], B2).

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::oneshot;
use nodedb_types::budget::{self, Demand, Governed, Governor};
use nodedb_types::limits::{
    ATTEMPT_NS_MAX, ATTEMPT_UNITS_MAX, INLINE_NS_MAX, OFFLOAD_THREADS_MAX, SCOPE_FREE_BYTES,
    STACK_BYTES,
};
use nodedb_types::{Failure, Result, SqlState};

use crate::budget::account::{Charge, MemoryAccount};
use crate::budget::heap_limit::{self, Entered, HeapLimit};
use crate::budget::share::Claimant;
use crate::budget::throttle::{QUANTUM_NS, Throttle};
pub use crate::ffi::return_free_stack;
use crate::threads::{self, Threads, Ticket};
use crate::{ffi, schedule};

/// Memory is charged in steps of this size.
const STEP_BYTES: usize = 1 << 20;
/// Before and after a scope of this size free memory goes back to the system. The allocator keeps it for each thread
/// apart, so large scopes on several threads would add up.
const TRIMMED_BYTES_MIN: usize = 16 << 20;
/// Threads that stay when there is nothing to do.
const IDLE_THREADS_MAX: usize = 2;
/// The CPU time of an end user's attempt on a worker, in nanoseconds. It is short, because an attempt cannot pause.
const END_USER_ATTEMPT_NS_MAX: u64 = ATTEMPT_NS_MAX / 8;
/// How often a computation that pauses checks whether it is still wanted, in nanoseconds.
const PAUSE_STEP_NS: u64 = 20_000_000;

thread_local! {
    /// The CPU time that a scope may take on this thread, if the thread serves many statements.
    static INLINE_NS: Cell<u64> = const { Cell::new(INLINE_NS_MAX) };
    /// The CPU time after which an attempt on this thread is abandoned.
    static ATTEMPT_NS: Cell<u64> = const { Cell::new(ATTEMPT_NS_MAX) };
    /// What reviews the task that is being polled, if that runs under [`interruptible`].
    static STEP: RefCell<Option<Rc<Step>>> = const { RefCell::new(None) };
}

/// Sets for whom the calling worker computes from now on. The computations of an end user leave it sooner.
pub fn attempt_for(claimant: Option<Claimant>) {
    ATTEMPT_NS.set(match claimant {
        Some(Claimant::Subject(..)) => END_USER_ATTEMPT_NS_MAX,
        _ => ATTEMPT_NS_MAX,
    });
}

/// Runs `task` with a larger time budget. Each synchronous computation in the task may run `factor` times as long as
/// usual.
pub async fn with_longer_scopes<T>(factor: u64, task: impl Future<Output = T>) -> T {
    struct Restore(u64);
    impl Drop for Restore {
        fn drop(&mut self) {
            INLINE_NS.set(self.0);
        }
    }
    let mut task = std::pin::pin!(task);
    std::future::poll_fn(|cx| {
        let _restore = Restore(INLINE_NS.replace(factor * INLINE_NS_MAX));
        task.as_mut().poll(cx)
    })
    .await
}

/// The limits of the code between two awaits of a task.
struct Step {
    check: Box<dyn Fn() -> Result<()>>,
    factor: Option<u64>,
    /// The thread's CPU time at the first review since the last await.
    started_ns: Cell<Option<u64>>,
}

fn review_step(_: usize) -> Result<()> {
    let Some(step) = STEP.with_borrow(Clone::clone) else {
        return Ok(());
    };
    (step.check)()?;
    let Some(factor) = step.factor else {
        return Ok(());
    };
    let (now_ns, most_ns) = (schedule::thread_cpu_ns(), factor * INLINE_NS.get());
    let started_ns = step.started_ns.get().unwrap_or(now_ns);
    step.started_ns.set(Some(started_ns));
    if now_ns - started_ns <= most_ns {
        return Ok(());
    }
    let failure = Failure::new(
        SqlState::StatementTooComplex,
        "the statement is too complex",
    );
    let ms = most_ns / 1_000_000;
    Err(failure.with_detail(format!("One of its steps needs more than {ms} ms.")))
}

/// Runs `task` so that its code can be interrupted between two awaits too, wherever it calls [`budget::tick`] or enters a
/// scope (P5). It ends with the error of `check`, or with 54001 if it computes for longer than `factor` scopes may without
/// an await.
pub async fn interruptible<T>(
    check: Box<dyn Fn() -> Result<()>>,
    factor: Option<u64>,
    task: impl Future<Output = Result<T>>,
) -> Result<T> {
    struct Restore(Option<Rc<Step>>);
    impl Drop for Restore {
        fn drop(&mut self) {
            STEP.set(self.0.take());
        }
    }
    let step = Rc::new(Step {
        check,
        factor,
        started_ns: Cell::new(None),
    });
    let mut task = std::pin::pin!(task);
    std::future::poll_fn(|cx| {
        let _restore = Restore(STEP.replace(Some(step.clone())));
        step.started_ns.set(None);
        let polled = budget::supervise(review_step, || task.as_mut().poll(cx));
        polled.unwrap_or_else(|failure| std::task::Poll::Ready(Err(failure)))
    })
    .await
}

/// Tells a computation on another thread that its result is no longer wanted.
#[derive(Clone, Debug, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn raise(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    /// Fails with 57014 if the computation was told to stop.
    pub fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) {
            Err(Failure::new(
                SqlState::QueryCanceled,
                "canceling statement because its result is no longer needed",
            ))
        } else {
            Ok(())
        }
    }
}

/// Stops and throttles a computation that has a thread of its own.
pub struct Pacer {
    stop: Stop,
    throttle: Option<Arc<Throttle>>,
    /// The thread's CPU time at the last charge.
    charged_ns: Cell<u64>,
    /// The time of the monotonic clock at which the next charge is due.
    due_ns: Cell<u64>,
}

impl Pacer {
    /// Creates the pacer of the calling thread.
    pub fn new(stop: Stop, throttle: Option<&Arc<Throttle>>) -> Rc<Pacer> {
        let start = |own: &Arc<Throttle>| {
            (
                schedule::thread_cpu_ns(),
                own.time.monotonic_ns() + QUANTUM_NS,
            )
        };
        let (charged_ns, due_ns) = throttle.map(start).unwrap_or_default();
        Rc::new(Pacer {
            stop,
            throttle: throttle.cloned(),
            charged_ns: Cell::new(charged_ns),
            due_ns: Cell::new(due_ns),
        })
    }

    /// Fails with 57014 if the computation was told to stop. Sleeps while its CPU time is used up, so the caller must hold
    /// no lock that other statements need.
    pub fn check(&self) -> Result<()> {
        if let Some(throttle) = &self.throttle
            && throttle.time.monotonic_ns() >= self.due_ns.get()
        {
            let until_ns = self.charge().unwrap_or(0);
            while let Some(left_ns @ 1..) = until_ns.checked_sub(throttle.time.monotonic_ns()) {
                self.stop.check()?;
                // reason: the pause leaves the processor to other clients.
                std::thread::sleep(Duration::from_nanos(left_ns.min(PAUSE_STEP_NS)));
            }
            self.due_ns.set(throttle.time.monotonic_ns() + QUANTUM_NS);
        }
        self.stop.check()
    }

    fn charge(&self) -> Option<u64> {
        let (throttle, cpu_ns) = (self.throttle.as_ref()?, schedule::thread_cpu_ns());
        throttle.charge(cpu_ns - self.charged_ns.replace(cpu_ns))
    }
}

impl Drop for Pacer {
    fn drop(&mut self) {
        self.charge();
    }
}

/// Enforces time and memory limits on the computations of one thread.
pub struct Supervisor {
    /// `None` on a thread that serves many statements, where a scope has a fixed amount of CPU time.
    pacer: Option<Rc<Pacer>>,
    account: Box<dyn Fn() -> Arc<MemoryAccount>>,
    /// What the current scope holds beyond [`SCOPE_FREE_BYTES`], at its peak.
    charge: RefCell<Option<Charge>>,
    /// The thread's CPU time at the first review of the current scope.
    started_ns: Cell<Option<u64>>,
    /// Where the stack stood when the thread got this supervisor.
    stack_base: usize,
    _heap: Option<Entered>,
}

/// An address near the top of the calling thread's stack, which grows downwards.
fn stack_position() -> usize {
    let marker = 0u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

impl Supervisor {
    /// Supervises the computations of the calling thread, which works for a single statement. Their memory is charged to
    /// `account`, and `pacer` stops and throttles them.
    pub fn of_statement(pacer: Rc<Pacer>, account: Arc<MemoryAccount>) -> Governed {
        let heap = account.heap_limit().map(HeapLimit::enter);
        Supervisor::govern(Some(pacer), heap, Box::new(move || account.clone()))
    }

    /// Enforces time and memory limits on computations that run on the calling thread. It is for threads that many
    /// statements share: control workers and cores. `account` supplies the memory account to charge when a computation
    /// grows large.
    pub fn of_shared_thread(account: impl Fn() -> Arc<MemoryAccount> + 'static) -> Governed {
        Supervisor::govern(None, None, Box::new(account))
    }

    fn govern(
        pacer: Option<Rc<Pacer>>,
        _heap: Option<Entered>,
        account: Box<dyn Fn() -> Arc<MemoryAccount>>,
    ) -> Governed {
        budget::govern(Rc::new(Supervisor {
            pacer,
            account,
            charge: RefCell::new(None),
            started_ns: Cell::new(None),
            stack_base: stack_position(),
            _heap,
        }))
    }

    fn check_time(&self, demand: Demand) -> Result<()> {
        let now_ns = schedule::thread_cpu_ns();
        let started_ns = self.started_ns.get().unwrap_or(now_ns);
        self.started_ns.set(Some(started_ns));
        let spent_ns = now_ns - started_ns;
        let is_large = demand.units > ATTEMPT_UNITS_MAX || demand.bytes > SCOPE_FREE_BYTES;
        if spent_ns > INLINE_NS.get()
            || demand.is_attempt && (is_large || spent_ns > ATTEMPT_NS.get())
        {
            let ms = INLINE_NS.get() / 1_000_000;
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
        // An overflow would abort the process. The other half is room for the calls until the next review.
        if stack_bytes > STACK_BYTES / 2 {
            return Err(Failure::new(
                SqlState::StatementTooComplex,
                "stack depth limit exceeded",
            ));
        }
        demand.bytes = demand.bytes.saturating_add(stack_bytes);
        match &self.pacer {
            Some(pacer) => pacer.check()?,
            None => self.check_time(demand)?,
        }
        let Some(wanted) = demand.bytes.checked_sub(SCOPE_FREE_BYTES) else {
            return heap_limit::check().map(|()| SCOPE_FREE_BYTES);
        };
        let mut charge = self.charge.borrow_mut();
        let charge = charge.get_or_insert_with(|| Charge::new((self.account)()));
        let more = wanted.saturating_sub(charge.bytes()).min(usize::MAX / 4);
        let was_small = charge.bytes() < TRIMMED_BYTES_MIN;
        charge.add(more.next_multiple_of(STEP_BYTES))?;
        heap_limit::check()?;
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

/// A node's pool of threads for long computations. The threads end when all clones are dropped and their jobs have
/// finished.
#[derive(Clone)]
pub struct Offload(Arc<Threads<()>>);

impl std::fmt::Debug for Offload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Offload")
    }
}

impl Offload {
    /// Creates the pool and starts its first thread.
    pub fn new() -> std::io::Result<Offload> {
        Offload::named("offload", OFFLOAD_THREADS_MAX)
    }

    /// Creates a separate thread pool for one kind of long computation. `name` names its threads, and `places` is the
    /// number of jobs that may run at once.
    pub fn named(name: &'static str, places: usize) -> std::io::Result<Offload> {
        let threads = Threads::new(threads::Config {
            name,
            places,
            idle_max: IDLE_THREADS_MAX,
            local: || Ok(()),
        })?;
        Ok(Offload(Arc::new(threads)))
    }

    /// Starts `work` on an offload thread, and charges its memory to `account`. Fails with 53300 if too many jobs are
    /// waiting.
    pub fn start<T: Send + 'static>(
        &self,
        account: Arc<MemoryAccount>,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<Job<T>> {
        let (done, result) = oneshot::channel();
        let (stop, claimant) = (Stop::default(), account.claimant());
        let own_stop = stop.clone();
        let ticket = self.0.submit(claimant, move |(), _| {
            if !done.is_canceled() {
                let _governed =
                    Supervisor::of_statement(Pacer::new(own_stop, account.throttle()), account);
                // The job may have been dropped meanwhile.
                let _ = done.send(budget::scope(work));
            }
        });
        let _ticket = ticket.ok_or_else(|| {
            let message = "too many long computations are running at a time";
            Failure::new(SqlState::TooManyConnections, message)
        })?;
        Ok(Job {
            result,
            stop,
            _ticket,
        })
    }

    /// Drops a large value on one of the pool's threads. This keeps the caller from stalling, because freeing tens of
    /// megabytes takes milliseconds.
    pub fn discard(&self, value: impl Send + 'static) {
        self.0.discard(value);
    }
}

/// Lets a task outside a client's session run computations for that client. They run on the offload threads, and are
/// charged to the client's memory account.
#[derive(Clone, Debug)]
pub struct Delegate {
    /// The thread pool that runs the client's long computations. `None` in simulation tests, where they run on the calling
    /// thread.
    pub threads: Option<Arc<Offload>>,
    pub account: Arc<MemoryAccount>,
}

impl Delegate {
    /// Runs `work` on the thread pool for long computations, and charges its memory to the client's account. Fails as
    /// [`Offload::start`] does. Dropping the future stops the work.
    pub async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        match self.threads {
            Some(threads) => threads.start(self.account, work)?.await,
            None => budget::scope(work),
        }
    }
}

/// A handle for getting the result of a long computation that runs on another thread. Dropping the handle stops the
/// computation.
pub struct Job<T> {
    result: oneshot::Receiver<Result<T>>,
    stop: Stop,
    _ticket: Ticket,
}

fn broke_off<T>(_: oneshot::Canceled) -> Result<T> {
    Err(Failure::internal("an offloaded computation was aborted"))
}

impl<T> Job<T> {
    /// Returns the result if it is ready, without waiting. Cores poll this, because other threads cannot wake them.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a task that never awaits, and returns the SQLSTATE that ends it.
    fn end_of_loop(check: fn() -> Result<()>, factor: Option<u64>) -> SqlState {
        let endless = async {
            budget::ticking(0..u64::MAX).for_each(drop);
            Ok(())
        };
        let task = interruptible(Box::new(check), factor, endless);
        let outcome = futures::FutureExt::now_or_never(task).expect("never waits");
        outcome.expect_err("is interrupted").code()
    }

    #[test]
    fn a_step_without_an_await_is_cancelled_and_limited() {
        let cancelled = || Err(Failure::new(SqlState::QueryCanceled, "cancelled"));
        assert_eq!(end_of_loop(cancelled, None), SqlState::QueryCanceled);
        assert_eq!(
            end_of_loop(|| Ok(()), Some(0)),
            SqlState::StatementTooComplex
        );
    }
}
