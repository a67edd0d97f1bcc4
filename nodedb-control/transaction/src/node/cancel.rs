//! Stops a statement on a cancel request or at its deadline.
//!
//! A [`Cancel`] belongs to a session. Any thread may raise it, or terminate the session with it. A statement waits
//! through [`Deadline::guard`], which fails with 57014; dropping the reply readers then stops the work on the cores. A
//! write that has been sent is never abandoned, because its outcome would be unknown. So writes check the deadline
//! before they send.
//!
//! A [`Shield`] delays all of that while a session runs a call that its client must not stop (S4).

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::Poll;

use nodedb_bridge::budget::account::{MemoryAccount, MemoryPool};
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::budget::write_meter::WriteMeter;
use nodedb_bridge::examined::Examined;
use nodedb_bridge::runtime::Runtime;
use nodedb_bridge::trace::Parent;
use nodedb_types::{Failure, Result, SqlState, budget};
use tokio::sync::Notify;

use super::Node;
use crate::shutdown::{self, FAREWELL};

/// A session's cancel flag.
#[derive(Default)]
pub struct Cancel {
    raised: AtomicBool,
    /// Wakes all that wait for one of the flags. A statement may have several tasks, as a schema change has.
    waiters: Notify,
    terminated: AtomicBool,
    /// Why the session was terminated, unless an administrator did it.
    reason: OnceLock<Failure>,
    is_stopping: AtomicBool,
    /// The flag of the task that serves the session's client.
    task: OnceLock<Arc<Cancel>>,
    /// What the running statement has fetched from a tablespace, with the statements that are nested in it.
    pub(crate) cold_bytes: std::sync::atomic::AtomicU64,
    /// Whether a [`Shield`] keeps the flags from waking anybody.
    is_shielded: AtomicBool,
    /// The flag of the shielded call that is running.
    call: Mutex<Option<Arc<Cancel>>>,
    /// Whether this is the flag of a shielded call.
    pub(crate) is_of_call: bool,
}

/// Keeps a cancel request, a timeout, a termination and a disconnection from abandoning a call. They take effect when the
/// shield is dropped.
pub struct Shield {
    session: Arc<Cancel>,
    task: Option<Arc<Cancel>>,
    /// The flag for the deadline of the call. Only [`Cancel::with_call`] reaches it.
    pub call: Arc<Cancel>,
}

impl Shield {
    /// Shields a session and the calling task.
    pub fn new(session: &Arc<Cancel>) -> Shield {
        let call = Arc::new(Cancel {
            cold_bytes: session.cold_bytes.load(Ordering::Relaxed).into(),
            is_of_call: true,
            ..Cancel::default()
        });
        *session.call() = Some(call.clone());
        let shield = Shield {
            session: session.clone(),
            task: TASK.try_with(Arc::clone).ok(),
            call,
        };
        shield.set(true);
        shield
    }

    fn set(&self, is_shielded: bool) {
        for flag in self.task.iter().chain([&self.session]) {
            flag.is_shielded.store(is_shielded, Ordering::SeqCst);
            flag.waiters.notify_waiters();
        }
    }
}

impl Drop for Shield {
    fn drop(&mut self) {
        let cold_bytes = self.call.cold_bytes.load(Ordering::Relaxed);
        self.session.cold_bytes.store(cold_bytes, Ordering::Relaxed);
        *self.session.call() = None;
        self.set(false);
    }
}

/// Whether the calling task runs a call under a [`Shield`].
pub fn is_task_shielded() -> bool {
    TASK.try_with(|task| task.is_shielded()).unwrap_or(false)
}

/// Awaits `end`, and then the end of the calling task's [`Shield`]. A listener must wrap each event in this at which it
/// drops a running statement, such as a disconnection.
pub async fn after_shield<T>(end: impl Future<Output = T>) -> T {
    let output = end.await;
    if let Ok(task) = TASK.try_with(Arc::clone) {
        task.until(&AtomicBool::new(true)).await;
    }
    output
}

tokio::task_local! {
    static TASK: Arc<Cancel>;
}

thread_local! {
    /// The flag that stops the running call of [`Cancel::interruptible`].
    static WATCHED: RefCell<Option<Arc<Cancel>>> = const { RefCell::new(None) };
}

/// Runs a task that may serve a client. If the client's session is terminated, the task gets the grace period [`FAREWELL`]
/// to finish, and is then dropped. This keeps a client that stops reading from holding on to its locks, whatever its
/// protocol (B2).
pub async fn until_terminated(task: impl Future<Output = ()>) {
    let flag = Arc::new(Cancel::default());
    let overdue = async {
        flag.terminated().await;
        // reason: the protocol may tell its client why the session ends.
        tokio::time::sleep(FAREWELL).await;
    };
    futures::future::select(pin!(TASK.scope(flag.clone(), task)), pin!(overdue)).await;
}

impl Cancel {
    /// Links this flag to the calling task, so that terminating the session ends the task. It has an effect only inside
    /// [`until_terminated`].
    pub fn attach_to_task(&self) {
        if let Ok(task) = TASK.try_with(Arc::clone) {
            self.task.get_or_init(|| task);
        }
    }

    /// Runs synchronous code that this flag stops wherever it calls [`budget::tick`]. The code then unwinds.
    pub fn interruptible<T>(self: &Arc<Self>, work: impl FnOnce() -> T) -> Result<T> {
        fn review(_: usize) -> Result<()> {
            WATCHED.with_borrow(|flag| match flag {
                Some(flag) if flag.is_raised() => Err(flag.why()),
                _ => Ok(()),
            })
        }
        WATCHED.set(Some(self.clone()));
        let done = budget::supervise(review, work);
        WATCHED.set(None);
        done
    }

    pub(crate) fn is_shielded(&self) -> bool {
        self.is_shielded.load(Ordering::SeqCst)
    }

    fn call(&self) -> std::sync::MutexGuard<'_, Option<Arc<Cancel>>> {
        self.call.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `stop` to this flag, and to that of a shielded call. It is for administrators and for the node itself.
    pub fn with_call(&self, stop: impl Fn(&Cancel)) {
        stop(self);
        if let Some(call) = &*self.call() {
            stop(call);
        }
    }

    /// Stops the statement that runs now, if there is one.
    pub fn raise(&self) {
        self.raised.store(true, Ordering::SeqCst);
        self.waiters.notify_waiters();
    }

    /// Cancels the running statement because the node is shutting down. Like any cancel, it lets a commit that is under way
    /// finish.
    pub fn raise_for_shutdown(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.raise();
    }

    /// Terminates the session, whether it is idle or running a statement.
    pub fn terminate(&self) {
        self.terminated.store(true, Ordering::SeqCst);
        self.raise();
        if let Some(task) = self.task.get() {
            task.terminate();
        }
    }

    /// Like [`Cancel::terminate`], with the error that the client gets.
    pub fn terminate_for(&self, reason: Failure) {
        self.reason.get_or_init(|| reason);
        self.terminate();
    }

    /// Returns the error for the client of a terminated session.
    pub fn termination(&self) -> Failure {
        let reason = self.reason.get().cloned();
        reason.unwrap_or_else(shutdown::terminated)
    }

    /// Waits until the session is terminated.
    pub fn terminated(&self) -> impl Future<Output = ()> + Send {
        self.until(&self.terminated)
    }

    /// Clears the cancel flag at the start of a statement, so that an earlier cancel request does not affect it.
    pub fn clear(&self) {
        self.raised.store(false, Ordering::SeqCst);
        self.cold_bytes.store(0, Ordering::Relaxed);
        // In this order, so that an end of the session that comes in between is not lost.
        if self.terminated.load(Ordering::SeqCst) {
            self.raised.store(true, Ordering::SeqCst);
        }
    }

    /// What the statement fails with that was stopped.
    fn why(&self) -> Failure {
        if self.terminated.load(Ordering::SeqCst) || self.is_stopping.load(Ordering::SeqCst) {
            self.termination()
        } else {
            Failure::new(
                SqlState::QueryCanceled,
                "canceling statement due to user request",
            )
        }
    }

    pub fn is_terminated(&self) -> bool {
        self.terminated.load(Ordering::SeqCst)
    }

    pub fn is_raised(&self) -> bool {
        self.raised.load(Ordering::SeqCst)
    }

    /// Waits until one of the flags is set, and no [`Shield`] delays it.
    async fn until(&self, flag: &AtomicBool) {
        loop {
            // It gets every notification from here on, also before it is polled.
            let changed = self.waiters.notified();
            if flag.load(Ordering::SeqCst) && !self.is_shielded() {
                return;
            }
            changed.await;
        }
    }
}

/// The cancel flag, the timeout and the memory pool of a statement.
#[derive(Clone)]
pub struct Deadline {
    pub cancel: Arc<Cancel>,
    /// The time at which the statement times out, in nanoseconds of the monotonic clock.
    pub deadline_ns: Option<u64>,
    pub runtime: Rc<dyn Runtime>,
    /// The pool that the statement's memory is charged to. Normally it is the pool of the statement's role. A query that
    /// the client can pause, such as a cursor, may use only part of that pool. `None` means the node-wide pool.
    pub pool: Option<Arc<MemoryPool>>,
    /// The tracing span of the statement, which is the parent of the spans of its steps. `None` if it is not traced.
    pub trace: Option<Arc<Parent>>,
    /// The counter of the rows that the statement examines. `None` if it is not measured.
    pub examined: Option<Arc<Examined>>,
}

impl Deadline {
    /// Creates a memory account for the statement.
    pub fn account(&self, node: &Node) -> Arc<MemoryAccount> {
        let account = node.account_in(self.pool.as_ref().unwrap_or(&node.memory));
        Arc::new(account.counting(self.examined.clone()))
    }

    /// The limits that the budget of the statement's login puts on its writes, if there are any.
    pub fn write_meter(&self) -> Option<&Arc<WriteMeter>> {
        self.pool.as_ref()?.write_meter()
    }

    /// Waits while the statement's login has used up its CPU time. Fails as [`Deadline::guard`] does. The caller must hold
    /// no locks but those of its transaction.
    pub async fn pace(&self) -> Result<()> {
        let throttle = self.pool.as_ref().and_then(|pool| pool.throttle());
        match throttle.and_then(|own| own.paused_until_ns()) {
            Some(ns) => self.guard(self.runtime.sleep_until(ns)).await,
            None => Ok(()),
        }
    }

    /// Lets the worker's other tasks run, and then waits like [`Deadline::pace`]. Long loops of a statement call it.
    pub async fn yield_now(&self) -> Result<()> {
        self.runtime.yield_now().await;
        self.pace().await
    }

    /// Returns whose fair share of memory and threads the statement uses. Normally that is the role that logged in.
    pub fn claimant(&self) -> Claimant {
        (self.pool.as_ref()).map_or(Claimant::Superuser, |pool| pool.claimant())
    }

    /// Awaits `work` unless the statement is cancelled or out of time first (57014).
    pub async fn guard<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let mut work = pin!(work);
        let mut raised = pin!(self.cancel.until(&self.cancel.raised));
        let mut alarm = self.deadline_ns.map(|ns| self.runtime.sleep_until(ns));
        poll_fn(|cx| {
            if let Poll::Ready(output) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(output));
            }
            if raised.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(self.cancel.why()));
            }
            // The end of a shield wakes `raised`.
            let late = !self.cancel.is_shielded()
                && (alarm.as_mut()).is_some_and(|a| a.as_mut().poll(cx).is_ready());
            if late {
                Poll::Ready(Err(timed_out()))
            } else {
                Poll::Pending
            }
        })
        .await
    }

    /// Fails if the statement was cancelled or is out of time.
    pub fn check(&self) -> Result<()> {
        if self.cancel.is_raised() {
            return Err(self.cancel.why());
        }
        match self.deadline_ns {
            Some(ns) if self.runtime.now_ns() >= ns => Err(timed_out()),
            _ => Ok(()),
        }
    }
}

pub fn timed_out() -> Failure {
    Failure::new(
        SqlState::QueryCanceled,
        "canceling statement due to statement timeout",
    )
}
