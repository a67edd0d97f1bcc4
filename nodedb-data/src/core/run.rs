//! The thread that runs a core.
//!
//! It steps the core while there is work. Otherwise it parks in the I/O backend's wait, which a
//! finished I/O or a ring's wake-up ends. With enough processors it spins briefly before it parks.
//! An idle core uses no CPU.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use nodedb_bridge::budget::account::MemoryAccount;
use nodedb_bridge::offload::Supervisor;
use nodedb_bridge::schedule;
use nodedb_bridge::wake::Wake;
use nodedb_bridge::wiring::CoreEnds;
use nodedb_types::Failure;
use nodedb_types::limits::{CORE_BUFFER_BYTES, STACK_BYTES};

use super::ffi::{pin_to, thread_cpu_ns};
use super::{Core, CoreConfig, Progress, Shared, panicked};
use crate::executor::message_of;
use crate::io::Io;
use crate::io::encrypted::{EncryptedIo, Key};
use crate::io::threads::ThreadIo;
use crate::io::uring::UringIo;

/// How long a core spins before it parks, where it may.
const SPIN_NS: u64 = 20_000;
/// How long a busy core works before it offers a shared processor to others, unless it has answered.
const OFFER_AFTER_NS: u64 = 50_000;
/// Longest time that a stopping core waits for its last writes.
const DRAIN_NS: u64 = 2_000_000_000;

/// The I/O backend that a core uses for its files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoChoice {
    Uring,
    Threads,
}

/// The settings of the thread that runs a core.
#[derive(Clone, Debug)]
pub struct ThreadConfig {
    pub io: IoChoice,
    /// The data key of an encrypted data directory.
    pub key: Option<Key>,
    /// The number of the CPU to pin the thread to. When idle, a pinned thread spins briefly before it sleeps. `None` unless
    /// the machine has a CPU for each data plane thread and each control worker, plus one more.
    pub pin_to: Option<usize>,
}

/// A handle to the thread that runs one core of the data plane.
pub struct CoreThread {
    thread: JoinHandle<Result<(), Failure>>,
    stop: Arc<AtomicBool>,
    ready: Arc<AtomicBool>,
    wake: Arc<Wake>,
}

impl CoreThread {
    /// Starts the thread of a core. The thread calls `notify` once, when the core is ready for requests or has stopped
    /// during startup.
    ///
    /// If the core fails after startup, the thread calls `broken`. Requests to the core then get no answer, and the process
    /// must end.
    pub fn start(
        config: CoreConfig,
        thread: ThreadConfig,
        ends: CoreEnds,
        shared: Shared,
        notify: impl FnOnce() + Send + 'static,
        broken: impl FnOnce(&Failure) + Send + 'static,
    ) -> std::io::Result<CoreThread> {
        let stop = Arc::new(AtomicBool::new(false));
        let ready = Arc::new(AtomicBool::new(false));
        let wake = ends.wake.clone();
        let (stopped, is_ready) = (stop.clone(), ready.clone());
        // reason: this is the core's own thread, started before its first turn.
        let thread = std::thread::Builder::new()
            .name(format!("ndb-core-{}", config.core))
            .stack_size(STACK_BYTES)
            .spawn(move || {
                let account = || Arc::new(MemoryAccount::new(CORE_BUFFER_BYTES));
                let offloads = config.offload.is_some();
                let _governed = offloads.then(|| Supervisor::of_shared_thread(account));
                let mut notify = Some(notify);
                let on_ready = || {
                    is_ready.store(true, Ordering::Release);
                    if let Some(notify) = notify.take() {
                        notify();
                    }
                };
                // Tasks are guarded one by one; what a turn does besides must not panic either.
                let run = || run(config, &thread, ends, shared, &stopped, on_ready);
                let ended = catch_unwind(AssertUnwindSafe(run))
                    .unwrap_or_else(|panic| Err(panicked(&message_of(&*panic))));
                if let Err(failure) = &ended
                    && is_ready.load(Ordering::Acquire)
                {
                    broken(failure);
                }
                if let Some(notify) = notify.take() {
                    notify();
                }
                ended
            })?;
        Ok(CoreThread {
            thread,
            stop,
            ready,
            wake,
        })
    }

    /// Whether the core has finished recovery and accepts requests.
    pub fn is_ready(&self) -> bool {
        self.ready.load(Ordering::Acquire)
    }

    /// Lets the core finish its work in progress, and then ends its thread.
    pub fn stop(self) -> Result<(), Failure> {
        self.stop.store(true, Ordering::SeqCst);
        self.wake.force();
        match self.thread.join() {
            Ok(ended) => ended,
            Err(_) => Err(Failure::internal("a core's thread panicked")),
        }
    }
}

fn run(
    config: CoreConfig,
    thread: &ThreadConfig,
    ends: CoreEnds,
    shared: Shared,
    stop: &AtomicBool,
    mut on_ready: impl FnMut(),
) -> Result<(), Failure> {
    schedule::steady();
    let wake = ends.wake.clone();
    match thread.pin_to {
        Some(cpu) => pin_to(cpu),
        None => wake.may_be_moved(),
    }
    let io = open_io(thread.io, thread.key.as_ref(), Some(wake.clone()))?;
    let time = shared.clock.time().clone();
    let mut core = Core::new(config, ends, io, shared, Box::new(thread_cpu_ns));
    core.io().warm();
    let mut told = false;
    let mut idle_since: Option<u64> = None;
    let mut stopping_since: Option<u64> = None;
    let mut working_since: Option<u64> = None;
    loop {
        let now = time.monotonic_ns();
        let progress = core.step(now);
        if !told && core.is_recovered() {
            told = true;
            on_ready();
        }
        if stop.load(Ordering::Relaxed) {
            core.stop_accepting();
            let since = *stopping_since.get_or_insert(now);
            if core.is_drained() || now - since > DRAIN_NS {
                // A cluster node opens the same files again in this process.
                while core.io().in_flight() > 0 && core.is_replica() {
                    core.io().wait(Some(Duration::from_millis(1)));
                    core.io().poll();
                }
                return Ok(());
            }
        }
        let until_ns = match progress {
            Progress::Busy => {
                idle_since = None;
                // An offer is a system call, and many turns are much shorter than their budget.
                let since = *working_since.get_or_insert(now);
                if core.has_answered() || time.monotonic_ns() - since >= OFFER_AFTER_NS {
                    working_since = None;
                    give_way(thread);
                }
                continue;
            }
            Progress::Broken(failure) => return Err(failure),
            Progress::Idle { until_ns, worked } => {
                if worked {
                    idle_since = None;
                }
                working_since = None;
                // Clients that get their answers send more requests, which then need not wake the core.
                if core.has_answered() {
                    give_way(thread);
                    if core.has_news() {
                        continue;
                    }
                }
                until_ns
            }
        };
        if thread.pin_to.is_some() && now - *idle_since.get_or_insert(now) < SPIN_NS {
            std::hint::spin_loop();
            continue;
        }
        idle_since = None;
        wake.prepare_sleep();
        if !core.has_news() && !stop.load(Ordering::SeqCst) {
            let wait = until_ns.map(|at| Duration::from_nanos(at.saturating_sub(now)));
            core.io().wait(wait);
        } else if stopping_since.is_some() {
            // Nothing rings while the last writes are on their way but their completion.
            core.io().wait(Some(Duration::from_millis(1)));
        }
        wake.awake();
    }
}

/// Offers a shared processor to other threads, so that they need not wait for the end of a time slice.
fn give_way(thread: &ThreadConfig) {
    if thread.pin_to.is_none() {
        std::thread::yield_now();
    }
}

/// Opens the chosen I/O backend, which encrypts its files if there is a `key`. A signal on `wake` interrupts the backend's
/// wait for I/O.
pub fn open_io(
    choice: IoChoice,
    key: Option<&Key>,
    wake: Option<Arc<Wake>>,
) -> Result<Box<dyn Io>, Failure> {
    let opened: std::io::Result<Box<dyn Io>> = match choice {
        IoChoice::Uring => UringIo::new(wake).map(|io| Box::new(io) as Box<dyn Io>),
        IoChoice::Threads => ThreadIo::new(wake).map(|io| Box::new(io) as Box<dyn Io>),
    };
    let opened = opened.map(|io| EncryptedIo::wrap(io, key));
    opened.map_err(|error| {
        Failure::new(
            nodedb_types::SqlState::IoError,
            format!("a core's files could not be set up: {error}"),
        )
    })
}
