//! The event plane's thread, and the handle through which control reads streams.
//!
//! While a stream has a reader, the thread sleeps on its eventfd and every commit wakes it. Without readers it polls the
//! rings a few times a second, so the cores pay for no wake-ups. For consumers it sleeps until the first commit, and then
//! polls for as long as commits keep coming.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures::channel::oneshot;
use nodedb_bridge::budget::share::{self, Permit, Shares};
use nodedb_bridge::clock::Clock;
use nodedb_bridge::port::{
    FeedAnswer, FeedPage, FeedRequest, OpenEventLog, ReaderGone, StreamReader, StreamRequest,
    StreamRows, StreamSender, stream_rows,
};
use nodedb_bridge::wake::Wake;
use nodedb_bridge::wiring::EventEnds;
use nodedb_types::limits::{
    CONSUMER_FEEDS_MAX, STACK_BYTES, STREAM_LOG_READERS_MAX, STREAM_READERS_MAX,
};
use nodedb_types::{CommitTs, Failure, Result, SqlState};
use tokio::sync::{Notify, Semaphore, mpsc};

use crate::bus::{Bus, BusLimits};
use crate::live::{self, Router};
use crate::log::LogClient;
use crate::scheduler::{Scheduler, SchedulerHandle};
use crate::shared::{Demand, Shared};
use crate::watch::watch;
use crate::{feed, stream};

/// How often the rings are emptied while nobody reads.
const UNREAD_DRAIN: Duration = Duration::from_millis(250);
/// How often they are emptied while commits keep coming and only consumers read.
const FEED_DRAIN: Duration = Duration::from_millis(2);
/// A consumer that has asked within this time is applying a batch, and will ask again.
const FEED_RECENT_MS: u64 = 2000;

/// The event plane without a thread of its own, so that tests and the simulation can run it step by step.
pub struct Plane {
    shared: Rc<Shared>,
    requests: mpsc::Receiver<Request>,
    readers: Shares,
}

/// What control has asked for.
enum Request {
    Stream(Opened),
    Feed(FeedRequest, FeedAnswer),
}

/// A request to read a change stream. It is queued until the event plane serves it.
pub struct Opened {
    request: StreamRequest,
    to: StreamSender,
    gone: ReaderGone,
    slot: Permit,
}

/// The handle through which change streams are read from the event plane. Clones share the same plane.
#[derive(Clone)]
pub struct Streams {
    opened: mpsc::Sender<Request>,
    readers: Shares,
}

impl StreamReader for Streams {
    fn open(&self, request: StreamRequest) -> Result<StreamRows> {
        let claimant = request.delegate.account.claimant();
        let slot = self.readers.take(claimant, STREAM_READERS_MAX);
        let slot = slot.ok_or_else(full)?;
        let (to, gone, rows) = stream_rows();
        let opened = Opened {
            request,
            to,
            gone,
            slot,
        };
        self.send(Request::Stream(opened)).map(|()| rows)
    }

    fn feed(&self, request: FeedRequest) -> Result<oneshot::Receiver<Result<FeedPage>>> {
        let (answer, page) = oneshot::channel();
        self.send(Request::Feed(request, answer)).map(|()| page)
    }
}

impl Streams {
    fn send(&self, request: Request) -> Result<()> {
        self.opened.try_send(request).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => full(),
            mpsc::error::TrySendError::Closed(_) => {
                Failure::new(SqlState::AdminShutdown, "the server is shutting down")
            }
        })
    }
}

fn full() -> Failure {
    let message = "too many change streams are being read";
    Failure::new(SqlState::TooManyConnections, message)
        .with_detail(share::exceeded(STREAM_READERS_MAX))
}

/// The two ends by which reads are opened.
fn opening() -> (Streams, mpsc::Receiver<Request>) {
    let (opened, requests) = mpsc::channel(STREAM_READERS_MAX + 2 * CONSUMER_FEEDS_MAX);
    let streams = Streams {
        opened,
        readers: Shares::default(),
    };
    (streams, requests)
}

impl Plane {
    /// Creates the event plane after the cores have recovered. Also returns the handle through which the control plane
    /// reads streams.
    pub fn new(ends: EventEnds, clock: Arc<Clock>, log: LogClient) -> (Plane, Streams) {
        let (streams, requests) = opening();
        (Plane::of(ends, clock, log, requests, &streams), streams)
    }

    fn of(
        ends: EventEnds,
        clock: Arc<Clock>,
        log: LogClient,
        requests: mpsc::Receiver<Request>,
        streams: &Streams,
    ) -> Plane {
        Plane {
            shared: Rc::new(Shared {
                bus: RefCell::new(Bus::new(ends, clock, BusLimits::default())),
                news: Notify::new(),
                log,
                permits: Arc::new(Semaphore::new(STREAM_LOG_READERS_MAX)),
                queues: RefCell::default(),
                waiting: Cell::new(0),
                wanted: Notify::new(),
                feed_requests: Cell::new(0),
                feed_requested_at: Cell::new(CommitTs(0)),
                live: Demand::default(),
            }),
            requests,
            readers: streams.readers.clone(),
        }
    }

    /// Returns the state that readers share, so that a test can act as a reader.
    #[cfg(test)]
    pub fn shared(&self) -> Rc<Shared> {
        self.shared.clone()
    }

    /// Whether anyone is reading a change stream, or any live query exists.
    pub fn is_read(&self) -> bool {
        self.readers.total() > 0 || self.shared.live.exists()
    }

    /// Whether any event consumer is active: it has a request for events in progress, or has made one recently.
    pub fn is_consumed(&self) -> bool {
        let (now, last) = (
            self.shared.bus.borrow().now(),
            self.shared.feed_requested_at.get(),
        );
        let is_recent = last.0 > 0 && now.unix_ms() < last.unix_ms() + FEED_RECENT_MS;
        is_recent || self.shared.feed_requests.get() > 0
    }

    /// Drains the cores' event rings. If more commits are now ready to read, wakes the readers and returns true.
    pub fn drain(&self) -> bool {
        self.shared.drain()
    }

    /// Returns a task that serves the next waiting stream request, or `None` if no request is waiting.
    pub fn accept(&mut self) -> Option<impl Future<Output = ()> + 'static + use<>> {
        let opened = self.requests.try_recv().ok()?;
        Some(serve(self.shared.clone(), opened))
    }
}

async fn serve(shared: Rc<Shared>, request: Request) {
    let opened = match request {
        Request::Stream(opened) => opened,
        Request::Feed(request, answer) => return feed::serve(shared, request, answer).await,
    };
    let Opened {
        request,
        to,
        gone,
        slot,
    } = opened;
    stream::serve(shared, request, to, gone).await;
    drop(slot);
}

/// The event plane, running on its own thread.
pub struct EventPlane {
    streams: Streams,
    router: Router,
    runtime: tokio::runtime::Handle,
    threads: Vec<JoinHandle<()>>,
    stop: tokio::sync::watch::Sender<bool>,
}

impl EventPlane {
    /// Starts the event plane on its own thread. Call it after the cores have recovered. Fails if the process is out of
    /// threads or file descriptors.
    pub fn start(ends: EventEnds, clock: Arc<Clock>, open_log: OpenEventLog) -> io::Result<Self> {
        let (log, log_thread) = LogClient::start(open_log)?;
        let (streams, requests) = opening();
        let (router, commands) = Router::new();
        let (stop, stopped) = tokio::sync::watch::channel(false);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let (handle, runtime_handle) = (streams.clone(), runtime.handle().clone());
        let thread = std::thread::Builder::new()
            .name("ndb-event".into())
            // It drops the expressions of readers, which recurses.
            .stack_size(STACK_BYTES)
            .spawn(move || {
                let wake = ends.wake.clone();
                let plane = Plane::of(ends, clock, log, requests, &handle);
                // What the plane waits for must not keep its own queue open.
                drop(handle);
                let tasks = tokio::task::LocalSet::new();
                tasks.spawn_local(live::route(plane.shared.clone(), commands));
                tasks
                    .block_on(&runtime, run(plane, wake, stopped))
                    .expect("the plane can watch its eventfd");
            })?;
        Ok(EventPlane {
            streams,
            router,
            runtime: runtime_handle,
            threads: vec![thread, log_thread],
            stop,
        })
    }

    /// Returns the handle through which the control plane reads change streams.
    pub fn streams(&self) -> Streams {
        self.streams.clone()
    }

    /// Returns the handle through which the control plane registers live queries.
    pub fn router(&self) -> Router {
        self.router.clone()
    }

    /// Moves a scheduler of background jobs to the event plane's thread. Returns the handle that starts and stops it.
    pub fn schedule(&self, scheduler: Scheduler) -> SchedulerHandle {
        SchedulerHandle::spawn(&self.runtime, scheduler)
    }

    /// Stops the event plane: ends all stream reads and joins the threads.
    pub fn stop(self) {
        // Without a receiver the plane has ended already.
        let _ = self.stop.send(true);
        for thread in self.threads {
            // A panic was reported where it happened.
            let _ = thread.join();
        }
    }
}

async fn run(
    mut plane: Plane,
    wake: Arc<Wake>,
    mut stopped: tokio::sync::watch::Receiver<bool>,
) -> io::Result<()> {
    let watched = watch(wake.clone())?;
    loop {
        let has_advanced = plane.drain();
        if has_advanced {
            // The readers that were woken run before the next look.
            tokio::task::yield_now().await;
        }
        let is_consumed = plane.is_consumed();
        let read = plane.is_read() || is_consumed && !has_advanced;
        let pause = if is_consumed {
            FEED_DRAIN
        } else {
            UNREAD_DRAIN
        };
        if read {
            wake.prepare_sleep();
            if plane.shared.bus.borrow().has_news() {
                wake.awake();
                continue;
            }
        }
        tokio::select! {
            ready = watched.readable(), if read => {
                // Readiness is cleared before the counter, so a wake between the two is seen.
                ready?.clear_ready();
            }
            // reason: nobody waits for events, so cores need not wake the plane; it empties their
            // rings now and then.
            () = tokio::time::sleep(pause), if !read => {}
            () = plane.shared.live.begun(), if !read => {}
            opened = plane.requests.recv() => {
                if let Some(opened) = opened {
                    // A read must not begin in a window that the next drain discards.
                    plane.drain();
                    tokio::task::spawn_local(serve(plane.shared.clone(), opened));
                    // A consumer's request counts from its first poll.
                    tokio::task::yield_now().await;
                }
            }
            _ = stopped.changed() => return Ok(()),
        }
        if read {
            wake.awake();
            wake.drain();
        }
    }
}
