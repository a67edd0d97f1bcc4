//! The threads of the workers, and how work is handed to them.
//!
//! *Control workers* answer clients. *Event workers* run background jobs and consumers, at the priority of queries, so that
//! a busy consumer takes no time from clients. Both kinds have their own rings to the cores, and can run sessions.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use futures::future::{Either, LocalBoxFuture, select};
use nodedb_bridge::budget::payer::Payer;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::Snapshots;
use nodedb_bridge::offload::Supervisor;
use nodedb_bridge::schedule;
use nodedb_bridge::wiring::WorkerEnds;
use nodedb_transaction::node::{Node, Worker, cancel, upcall};
use nodedb_transaction::persist::{audit, sequence};
use nodedb_transaction::shutdown::{self, FAREWELL, GRACE, Stage};
use nodedb_types::limits::CONNECTIONS_MAX;
use nodedb_types::{Failure, Result, SqlState};
use tokio::runtime::LocalOptions;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{STACK_BYTES, TokioRuntime, pump};
use nodedb_dispatch::Dispatcher;

thread_local! {
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling thread is a worker. Many sessions share it, so it must not block.
pub fn is_worker_thread() -> bool {
    IS_WORKER.get()
}

/// A job for a worker. It runs to completion on that worker's thread.
pub type Job = Box<dyn FnOnce(Rc<Worker>) -> LocalBoxFuture<'static, ()> + Send>;

/// The settings that control how workers communicate with the cores.
#[derive(Clone, Copy, Debug)]
pub struct PoolConfig {
    /// The maximum number of reply streams that a worker may have open with one core. It is also the capacity of the ring
    /// through which the core signals replies (the doorbell ring).
    pub streams_max: usize,
    /// How long an idle worker polls for replies from the data plane before it sleeps, in nanoseconds. It is 0 on machines
    /// with few CPUs.
    pub spin_ns: u64,
    /// Whether a request that goes to all data plane threads wakes each of them on a different CPU. Set when the machine
    /// has exactly as many CPUs as data plane threads.
    pub spreads: bool,
    /// How many of the worker threads run background jobs and consumers instead of answering clients. `start` gives this
    /// task to the last workers in its list.
    pub event_workers: usize,
}

struct Member {
    jobs: mpsc::Sender<(Job, Busy)>,
    load: Arc<Load>,
}

/// Counts sessions and other jobs.
struct Load {
    /// The number of sessions and other jobs on this worker.
    jobs: AtomicUsize,
    /// The number of sessions and other jobs on all workers. At a shutdown every worker waits for it to reach 0, because a
    /// job on one worker may be waiting for a commit on another.
    all: watch::Sender<usize>,
}

/// Counts a job for as long as it lives, also when it panics.
struct Busy(Arc<Load>);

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

/// A handle for submitting jobs to the workers. Clones refer to the same workers.
#[derive(Clone)]
pub struct Pool {
    control: Arc<[Member]>,
    event: Arc<[Member]>,
}

/// The kind of a worker, with its end of a channel that closes when all workers but the first have ended.
enum Duty {
    /// The first control worker. It answers the cores' upcalls and makes the node's last writes, so it ends last.
    First(mpsc::Receiver<Infallible>),
    Control(mpsc::Sender<Infallible>),
    Event(mpsc::Sender<Infallible>),
}

/// The threads of the workers, which are joined when the pool shuts down.
pub struct Threads {
    threads: Vec<JoinHandle<()>>,
    node: Arc<Node>,
}

/// Starts the control and event worker threads, one per element of `ends`. An element holds one worker's ends of the
/// rings to the cores. The last `config.event_workers` threads are event workers. Panics if that is all of them.
pub fn start(
    ends: Vec<WorkerEnds>,
    node: &Arc<Node>,
    snapshots: &Arc<Snapshots>,
    config: PoolConfig,
) -> io::Result<(Pool, Threads)> {
    let mut members = Vec::new();
    let mut threads = Vec::new();
    assert!(config.event_workers < ends.len(), "no control worker");
    let control_workers = ends.len() - config.event_workers;
    let (running, ended) = mpsc::channel(1);
    let mut ended = Some(ended);
    let all = watch::Sender::new(0);
    for (index, ends) in ends.into_iter().enumerate() {
        let (tx, jobs) = mpsc::channel(CONNECTIONS_MAX);
        let load = Arc::new(Load {
            jobs: AtomicUsize::new(0),
            all: all.clone(),
        });
        members.push(Member {
            jobs: tx,
            load: load.clone(),
        });
        let (duty, name) = match (ended.take(), index.checked_sub(control_workers)) {
            (Some(ended), _) => (Duty::First(ended), "ndb-control-0".to_owned()),
            (None, None) => (
                Duty::Control(running.clone()),
                format!("ndb-control-{index}"),
            ),
            (None, Some(own)) => (Duty::Event(running.clone()), format!("ndb-services-{own}")),
        };
        let (node, snapshots) = (node.clone(), snapshots.clone());
        let body = move || run(ends, node, &snapshots, config, jobs, load, duty);
        let thread = std::thread::Builder::new()
            .name(name)
            .stack_size(STACK_BYTES)
            .spawn(body)?;
        threads.push(thread);
    }
    let node = node.clone();
    let event = members.split_off(control_workers).into();
    let control = members.into();
    Ok((Pool { control, event }, Threads { threads, node }))
}

impl Pool {
    /// Submits a job to the control worker that has the fewest jobs. Fails with 53300 if its queue is full, and with 57P01
    /// if it has stopped.
    pub fn submit(&self, job: Job) -> Result<()> {
        Pool::submit_to_least_busy(&self.control, job)
    }

    /// Submits a job to the event worker that has the fewest jobs. Fails with 53300 if its queue is full, and with 57P01 if
    /// it has stopped.
    pub fn submit_background(&self, job: Job) -> Result<()> {
        Pool::submit_to_least_busy(&self.event, job)
    }

    /// Submits a job to the first control worker, which runs the listeners and the node's startup.
    pub fn submit_to_first(&self, job: Job) -> Result<()> {
        Pool::submit_to(&self.control[0], job)
    }

    fn submit_to_least_busy(members: &[Member], job: Job) -> Result<()> {
        let least = members
            .iter()
            .min_by_key(|member| member.load.jobs.load(Ordering::Relaxed))
            .ok_or_else(|| Failure::internal("a node without workers"))?;
        Pool::submit_to(least, job)
    }

    fn submit_to(member: &Member, job: Job) -> Result<()> {
        let busy = Busy::new(&member.load);
        member
            .jobs
            .try_send((job, busy))
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => Failure::new(
                    SqlState::TooManyConnections,
                    "sorry, too many clients already",
                ),
                mpsc::error::TrySendError::Closed(_) => shutdown::stopping(),
            })
    }
}

impl Threads {
    /// Ends all sessions in the stages that [`nodedb_transaction::shutdown`] describes, and joins the worker threads.
    pub fn stop(self) {
        self.node.shutdown.advance(Stage::Stopping);
        for thread in self.threads {
            // A panic was reported where it happened.
            let _ = thread.join();
        }
    }
}

fn run(
    mut ends: WorkerEnds,
    node: Arc<Node>,
    snapshots: &Arc<Snapshots>,
    config: PoolConfig,
    mut jobs: mpsc::Receiver<(Job, Busy)>,
    load: Arc<Load>,
    duty: Duty,
) {
    IS_WORKER.set(true);
    let is_event_worker = matches!(duty, Duty::Event(_));
    let (ended, _running) = match duty {
        Duty::First(ended) => (Some(ended), None),
        Duty::Control(running) | Duty::Event(running) => (None, Some(running)),
    };
    if is_event_worker {
        schedule::low_priority();
    } else {
        schedule::prompt();
    }
    let of_node = node.clone();
    let offloads = node.offload.get().is_some();
    let account = move || match Payer::current().pool() {
        Some(pool) => Arc::new(of_node.account_in(&pool)),
        None => of_node.account(Claimant::Superuser),
    };
    let _governed = offloads.then(|| Supervisor::of_shared_thread(account));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build_local(LocalOptions::default())
        .expect("a worker needs its runtime");
    runtime.block_on(async move {
        // The histogram tells how long clients wait, so it leaves the event workers out.
        let polls = if is_event_worker {
            Arc::default()
        } else {
            node.polls.clone()
        };
        let tasks = TokioRuntime::new(node.clock.time().clone(), polls);
        let (index, upcalls) = (ends.worker, std::mem::take(&mut ends.upcalls));
        let dispatcher = Dispatcher::of_ends(&mut ends, config.streams_max, tasks);
        if config.spreads && !is_event_worker {
            dispatcher.spread_over(schedule::processors());
        }
        let slot = snapshots.slot(index as usize);
        let worker = Worker::new(node.clone(), dispatcher.clone(), slot);
        let asked = worker.clone();
        let pump = pump(
            ends.pump,
            upcalls,
            dispatcher,
            if is_event_worker { 0 } else { config.spin_ns },
            move |call| {
                upcall::answer(&asked, call);
            },
        );
        tokio::task::spawn_local(async move {
            pump.await.expect("a worker can watch its eventfd");
        });
        let mut stopping = pin!(stop(&node, &load));
        loop {
            tokio::select! {
                job = jobs.recv() => {
                    let Some((job, busy)) = job else {
                        // The listeners have closed; the sessions are still to be told.
                        (&mut stopping).await;
                        break;
                    };
                    let work = job(worker.clone());
                    worker.runtime.spawn(Box::pin(async move {
                        let _busy = busy;
                        cancel::until_terminated(work).await;
                    }));
                }
                () = &mut stopping => break,
            }
        }
        let Some(mut ended) = ended else {
            return;
        };
        drop(jobs);
        ended.recv().await;
        // No session is left anywhere.
        if node.cluster().is_none_or(|cluster| cluster.is_leading()) {
            let close = async {
                sequence::close(&worker).await;
                audit::close(&worker).await;
            };
            // reason: a disk that does not answer must not keep the node from stopping.
            let _ = timeout(FAREWELL, close).await;
        }
    });
}

/// Waits until the node has stopped: until all jobs have ended, or their time is over.
async fn stop(node: &Node, load: &Load) {
    let shutdown = &node.shutdown;
    shutdown.reached(Stage::Stopping).await;
    let none_left = async {
        // It fails only without a sender, and `load` has one.
        let _ = load.all.subscribe().wait_for(|all| *all == 0).await;
    };
    let mut none_left = pin!(none_left);
    // reason: a statement may run for long, and a client may not read.
    let over = pin!(timeout(GRACE, shutdown.reached(Stage::Over)));
    if let Either::Right(_) = select(&mut none_left, over).await {
        if let Some(cluster) = node.cluster().filter(|cluster| cluster.is_leading()) {
            node.sessions.cancel_for_shutdown();
            // reason: as above.
            if timeout(FAREWELL / 4, &mut none_left).await.is_ok() {
                return;
            }
            // The next leader may complete a commit that is under way, so its client must get no error.
            cluster.replica.end();
        }
        shutdown.advance(Stage::Over);
        // reason: as above; what was not said by then is not said.
        let _ = timeout(FAREWELL, &mut none_left).await;
    }
}
