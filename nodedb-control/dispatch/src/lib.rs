//! Sends a worker's requests to the cores and opens their reply streams.
//!
//! A [`Dispatcher`] belongs to one worker thread and owns that worker's ends of the request rings. A full ring, or too
//! many open streams, causes backpressure: the sender waits until a reply arrives or a short time has passed. The
//! dispatcher counts open streams exactly, so the doorbell rings cannot overflow (B1).
//!
//! Cores are woken in batches. A send marks its core, and a task wakes the marked cores after the other ready tasks
//! have run. So statements that arrive together cost one wake-up.
//!
//! If each core has a processor of its own ([`Dispatcher::spread_over`]), the cores of a broadcast are woken on these.
//! The core on the worker's processor is woken last, because it may preempt the worker.
//!
//! [`route`] maps shards to cores, and [`collect`] reads complete replies.

pub mod collect;
pub mod disk_quota;
pub mod route;

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Poll, Waker};

use nodedb_bridge::op::seek::SeekRows;
use nodedb_bridge::reply::memory::ReplyMemory;
use nodedb_bridge::reply::{self, Frame, Gathering, Header, ReplyReader};
use nodedb_bridge::request::{AfterSteps, Op, Request, Statement, Steps};
use nodedb_bridge::runtime::{self, Runtime};
use nodedb_bridge::schedule;
use nodedb_bridge::wake::Wake;
use nodedb_bridge::wiring::WorkerEnds;
use nodedb_types::{CoreId, Failure, limits};

use self::collect::Gathered;
use self::disk_quota::{Disk, Payments, Quota};

/// How long a sender waits before it looks at a full ring again without having been told,
/// nanoseconds.
const FULL_RETRY_NS: u64 = 100_000;

/// Sends a worker's requests to the cores. Clones share the same state, and stay on the worker's thread.
///
/// The second field is the quota that its writes are charged to.
#[derive(Clone)]
pub struct Dispatcher(Rc<Inner>, Arc<Quota>);

struct Inner {
    worker: u16,
    channels: Vec<CoreChannel>,
    /// Streams that may be open towards one core.
    streams_max: usize,
    /// Senders that wait for room.
    waiting: RefCell<Vec<Waker>>,
    /// The task that wakes cores, while no core is owed a wake.
    ringer: Cell<Option<Waker>>,
    /// Counts the runs of the pump that woke a reader.
    news: Cell<u64>,
    /// By core: the processor on which a broadcast wakes it.
    processors: OnceCell<Vec<usize>>,
    /// The emptied answers of earlier seeks, whose buffers go to the cores again.
    spare_answers: RefCell<Vec<SeekRows>>,
    payments: Payments,
    disk: OnceCell<Arc<Disk>>,
    runtime: Rc<dyn Runtime>,
}

/// One core as this worker sees it.
struct CoreChannel {
    requests: RefCell<rtrb::Producer<Request>>,
    wake: Arc<Wake>,
    /// Something was sent since the core was last woken.
    owes_wake: Cell<bool>,
    /// It was sent to others as well.
    is_apart: Cell<bool>,
    streams: RefCell<Streams>,
    reply_memory: ReplyMemory,
}

/// Every stream that may still be open towards a core.
#[derive(Default)]
struct Streams {
    headers: Vec<Arc<Header>>,
    sweep_at: usize,
}

impl Streams {
    /// Removes the closed streams, which only this list still holds, once the list has grown enough.
    fn sweep(&mut self, max: usize) {
        if self.headers.len() >= self.sweep_at.max(64) || self.headers.len() >= max {
            self.headers.retain(|h| Arc::strong_count(h) > 1);
            self.sweep_at = self.headers.len() * 2;
        }
    }
}

impl Dispatcher {
    /// Creates the dispatcher of one worker. `ends` holds the worker's ends of the rings to and from the cores. Only the
    /// request rings are moved out of it, so the caller must still receive what the cores send.
    pub fn of_ends(
        ends: &mut WorkerEnds,
        streams_max: usize,
        runtime: Rc<dyn Runtime>,
    ) -> Dispatcher {
        let requests = std::mem::take(&mut ends.requests);
        assert_eq!(requests.len(), ends.core_wakes.len(), "one wake per core");
        let channels = requests
            .into_iter()
            .zip(ends.core_wakes.clone())
            .zip(ends.reply_memory.clone())
            .map(|((requests, wake), reply_memory)| CoreChannel {
                reply_memory,
                requests: RefCell::new(requests),
                wake,
                owes_wake: Cell::new(false),
                is_apart: Cell::new(false),
                streams: RefCell::default(),
            })
            .collect();
        let inner = Rc::new(Inner {
            worker: ends.worker,
            channels,
            streams_max,
            waiting: RefCell::default(),
            ringer: Cell::default(),
            news: Cell::new(0),
            processors: OnceCell::new(),
            spare_answers: RefCell::default(),
            payments: Payments::default(),
            disk: OnceCell::new(),
            runtime,
        });
        inner.runtime.spawn(Box::pin(ring(Rc::downgrade(&inner))));
        Dispatcher(inner, Arc::default())
    }

    /// Returns a handle to this dispatcher whose writes are charged to `quota`.
    pub fn with_quota(&self, quota: Arc<Quota>) -> Dispatcher {
        Dispatcher(self.0.clone(), quota)
    }

    /// Makes this dispatcher charge the writes of roles to `disk`. Only the first call has an effect.
    pub fn share_disk(&self, disk: Arc<Disk>) {
        self.0.disk.get_or_init(|| disk);
    }

    pub fn quota(&self) -> &Arc<Quota> {
        &self.1
    }

    /// Assigns a CPU to each core thread. A request to all cores then wakes each thread on its own CPU. Does nothing
    /// unless `processors` has exactly one entry per core.
    pub fn spread_over(&self, processors: Vec<usize>) {
        if processors.len() == self.0.channels.len() {
            // The first call counts.
            let _ = self.0.processors.set(processors);
        }
    }

    /// What is sent next is for several cores.
    fn keep_apart(&self) {
        if self.0.channels.len() > 1 {
            self.0
                .channels
                .iter()
                .for_each(|channel| channel.is_apart.set(true));
        }
    }

    pub fn cores(&self) -> u16 {
        self.0.channels.len() as u16
    }

    pub fn all_cores(&self) -> impl Iterator<Item = CoreId> + use<> {
        (0..self.cores()).map(CoreId)
    }

    pub fn runtime(&self) -> &Rc<dyn Runtime> {
        &self.0.runtime
    }

    /// Sends a request and opens its reply stream. Waits while the core's ring is full.
    pub async fn send(&self, core: CoreId, statement: &Arc<Statement>, mut op: Op) -> ReplyReader {
        if !self.admits_at_once(statement, &mut op)
            && let Err(failure) = Box::pin(self.admit(statement, &mut op)).await
        {
            return self.refused(core, failure);
        }
        self.send_within(core, statement, op, None).await
    }

    /// Works like [`Dispatcher::send`] for [`Op::Steps`]. Each step is charged as a request of its own would be.
    pub async fn send_steps(
        &self,
        core: CoreId,
        statement: &Arc<Statement>,
        mut steps: Steps,
    ) -> ReplyReader {
        for op in &mut steps.ops {
            if !self.admits_at_once(statement, op)
                && let Err(failure) = Box::pin(self.admit(statement, op)).await
            {
                return self.refused(core, failure);
            }
        }
        // The frames before the vote are a flush earlier, and need not wake the reader.
        let gathering = matches!(steps.then, AfterSteps::Prepare(_)).then(|| Gathering::new(1));
        self.send_within(core, statement, Op::Steps(steps), gathering.as_ref())
            .await
    }

    /// Returns the reply to a request that is not sent.
    fn refused(&self, core: CoreId, failure: Failure) -> ReplyReader {
        let wake = self.0.channels[core.0 as usize].wake.clone();
        let (mut writer, reader) = reply::open(limits::REPLY_CREDITS, self.0.worker, wake, None);
        let sent = writer.try_send(Frame::Failed(failure));
        assert!(sent.is_ok(), "a new stream has credit");
        reader
    }

    async fn send_within(
        &self,
        core: CoreId,
        statement: &Arc<Statement>,
        mut op: Op,
        gathering: Option<&Arc<Gathering>>,
    ) -> ReplyReader {
        loop {
            op = match self.try_send_within(core, statement, op, gathering) {
                Ok(reader) => return reader,
                Err(op) => op,
            };
            self.room().await;
        }
    }

    /// Sends a request without waiting. Returns `op` as the error if the core's ring is full or too many reply streams are
    /// open.
    // The op is handed back on a path that is rare, so its size does not matter.
    #[allow(clippy::result_large_err)]
    pub fn try_send(
        &self,
        core: CoreId,
        statement: &Arc<Statement>,
        op: Op,
    ) -> Result<ReplyReader, Op> {
        self.try_send_within(core, statement, op, None)
    }

    // As above.
    #[allow(clippy::result_large_err)]
    fn try_send_within(
        &self,
        core: CoreId,
        statement: &Arc<Statement>,
        op: Op,
        gathering: Option<&Arc<Gathering>>,
    ) -> Result<ReplyReader, Op> {
        let channel = &self.0.channels[core.0 as usize];
        let mut streams = channel.streams.borrow_mut();
        streams.sweep(self.0.streams_max);
        let mut requests = channel.requests.borrow_mut();
        if streams.headers.len() >= self.0.streams_max || requests.is_full() {
            return Err(op);
        }
        let (mut writer, mut reader) = reply::open(
            limits::REPLY_CREDITS,
            self.0.worker,
            channel.wake.clone(),
            gathering.cloned(),
        );
        // Other requests end without a client's help, so they cannot pile up.
        if matches!(op, Op::Query(_)) && gathering.is_none() {
            match channel.reply_memory.admit(statement.account.claimant()) {
                Ok(Some(meter)) => writer.meter(&mut reader, meter),
                Ok(None) => {}
                Err(failure) => {
                    let sent = writer.try_send(Frame::Failed(failure));
                    assert!(sent.is_ok(), "a new stream has credit");
                    return Ok(reader);
                }
            }
        }
        streams.headers.push(writer.header().clone());
        let pushed = requests.push(Request {
            statement: statement.clone(),
            op,
            reply: writer,
        });
        assert!(pushed.is_ok(), "the ring had a slot and has one producer");
        // If the core was marked already, the waking task is scheduled.
        if !channel.owes_wake.replace(true)
            && let Some(ringer) = self.0.ringer.take()
        {
            ringer.wake();
        }
        Ok(reader)
    }

    /// Sends one request to each core, and returns the reply readers in core order.
    pub async fn broadcast(
        &self,
        statement: &Arc<Statement>,
        mut op: impl FnMut(CoreId) -> Op,
    ) -> Vec<ReplyReader> {
        let mut readers = Vec::with_capacity(self.0.channels.len());
        self.keep_apart();
        for core in self.all_cores() {
            readers.push(self.send(core, statement, op(core)).await);
        }
        readers
    }

    /// Sends one request to each core, and returns the reply streams as a group. The task that reads the group is woken
    /// once for all replies, not once per core.
    pub async fn gather(
        &self,
        statement: &Arc<Statement>,
        mut op: impl FnMut(CoreId) -> Op,
    ) -> Gathered {
        let gathering = Gathering::new(self.0.channels.len());
        self.keep_apart();
        let mut readers = Vec::with_capacity(self.0.channels.len());
        for core in self.all_cores() {
            let sent = self.send_within(core, statement, op(core), Some(&gathering));
            readers.push(sent.await);
        }
        Gathered::new(readers)
    }

    /// Wakes the tasks that wait to send a request to a core, because its ring was full or all reply streams were in use.
    /// The worker calls this after it has processed new replies from the cores, since there may be room again.
    pub fn on_news(&self) {
        self.0.news.set(self.0.news.get() + 1);
        for waker in self.0.waiting.take() {
            waker.wake();
        }
    }

    /// Waits until there may be room again.
    async fn room(&self) {
        let seen = self.0.news.get();
        let told = poll_fn(|cx| {
            if self.0.news.get() != seen {
                return Poll::Ready(());
            }
            self.0.waiting.borrow_mut().push(cx.waker().clone());
            Poll::Pending
        });
        let deadline = self.0.runtime.now_ns() + FULL_RETRY_NS;
        let _ = runtime::until(&*self.0.runtime, Some(deadline), told).await;
    }
}

impl Inner {
    /// Wakes the cores that are owed a wake.
    fn wake_cores(&self) {
        let Some(processors) = self.processors.get() else {
            for channel in &self.channels {
                if channel.owes_wake.replace(false) {
                    channel.wake.notify();
                }
            }
            return;
        };
        let here = schedule::here();
        for is_here in [false, true] {
            for (channel, own) in self.channels.iter().zip(processors) {
                if (Some(*own) == here) == is_here && channel.owes_wake.replace(false) {
                    let apart = channel.is_apart.replace(false).then_some(*own);
                    channel.wake.notify_on(apart, processors);
                }
            }
        }
    }
}

/// Wakes the cores that are owed a wake, whenever there are some; ends with the dispatcher.
async fn ring(inner: Weak<Inner>) {
    poll_fn(|cx| {
        let Some(inner) = inner.upgrade() else {
            return Poll::Ready(());
        };
        inner.wake_cores();
        inner.ringer.set(Some(cx.waker().clone()));
        Poll::Pending
    })
    .await;
}
