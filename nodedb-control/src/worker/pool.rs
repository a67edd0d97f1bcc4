//! The threads of the workers. All have their own rings to the cores. [`Pool`] hands work to them.
//!
//! | thread | runs |
//! |---|---|
//! | the *listener* | accepts connections, speaks HTTP, and answers the cores' upcalls. It runs no statement, so it always responds. |
//! | the *reserve worker* | the sessions of superusers that begin while no control worker is responsive |
//! | *control workers* | the sessions of clients |
//! | *event workers* | background jobs and consumers, at the priority of queries, so that they take no time from clients |

use std::cell::{Cell, OnceCell};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;

use futures::future::{Either, select};
use nodedb_bridge::budget::payer::Payer;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::clock::Snapshots;
use nodedb_bridge::offload::Supervisor;
use nodedb_bridge::schedule;
use nodedb_bridge::wiring::WorkerEnds;
use nodedb_transaction::node::{Node, Worker, cancel, upcall};
use nodedb_transaction::persist::{audit, sequence};
use nodedb_transaction::shutdown::{FAREWELL, GRACE, Stage};
use tokio::runtime::LocalOptions;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub use super::routing::{Job, Pool, Purpose};
use super::routing::{Load, Member};
use super::{STACK_BYTES, TokioRuntime, pump};
use nodedb_dispatch::Dispatcher;

/// The workers that every node has besides its control and event workers: the listener and the reserve worker.
pub const FIXED_WORKERS: u16 = 2;

thread_local! {
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
    static OF_LISTENER: OnceCell<Pool> = const { OnceCell::new() };
}

/// Whether the calling thread is a worker. Many sessions share it, so it must not block.
pub fn is_worker_thread() -> bool {
    IS_WORKER.get()
}

/// Returns the pool if the calling thread is the listener. The caller must then open its session on another worker.
pub fn of_listener() -> Option<Pool> {
    OF_LISTENER.with(|pool| pool.get().cloned())
}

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

/// The kind of a worker, with its end of a channel that closes when all workers but the listener have ended.
enum Duty {
    /// It answers the cores' upcalls and makes the node's last writes, so it ends last.
    Listener(Pool, mpsc::Receiver<!>),
    /// A control worker, or the reserve worker.
    Control(mpsc::Sender<!>),
    Event(mpsc::Sender<!>),
}

/// Closes a worker's queue when it is dropped, also after a panic.
struct Serving(Arc<Member>);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// The threads of the workers, which are joined when the pool shuts down.
pub struct Threads {
    threads: Vec<JoinHandle<()>>,
    node: Arc<Node>,
}

/// Starts the worker threads, one per element of `ends`. An element holds one worker's ends of the rings to the cores. The
/// first [`FIXED_WORKERS`] are the listener and the reserve worker, and the last `config.event_workers` are event workers.
/// Panics if that is all of them.
pub fn start(
    ends: Vec<WorkerEnds>,
    node: &Arc<Node>,
    snapshots: &Arc<Snapshots>,
    config: PoolConfig,
) -> io::Result<(Pool, Threads)> {
    let others = usize::from(FIXED_WORKERS) + config.event_workers;
    assert!(others < ends.len(), "no control worker");
    let time = node.clock.time().clone();
    let pool = Pool::new(ends.len() - others, config.event_workers, time);
    let (running, ended) = mpsc::channel(1);
    let (listener, reserve) = (pool.0.listener.clone(), pool.0.reserve.clone());
    let mut workers = vec![
        (
            "ndb-listener".to_owned(),
            listener,
            Duty::Listener(pool.clone(), ended),
        ),
        (
            "ndb-reserve".to_owned(),
            reserve,
            Duty::Control(running.clone()),
        ),
    ];
    for (index, member) in pool.0.control.iter().enumerate() {
        let duty = Duty::Control(running.clone());
        workers.push((format!("ndb-control-{index}"), member.clone(), duty));
    }
    for (index, member) in pool.0.event.iter().enumerate() {
        let duty = Duty::Event(running.clone());
        workers.push((format!("ndb-services-{index}"), member.clone(), duty));
    }
    let mut threads = Vec::new();
    for (ends, (name, member, duty)) in ends.into_iter().zip(workers) {
        let (node, snapshots, serving) = (node.clone(), snapshots.clone(), Serving(member));
        let body = move || run(ends, node, &snapshots, config, serving, duty);
        let thread = std::thread::Builder::new()
            .name(name)
            .stack_size(STACK_BYTES)
            .spawn(body)?;
        threads.push(thread);
    }
    let node = node.clone();
    Ok((pool, Threads { threads, node }))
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
    serving: Serving,
    duty: Duty,
) {
    IS_WORKER.set(true);
    let is_event_worker = matches!(duty, Duty::Event(_));
    let (ended, _running) = match duty {
        Duty::Listener(pool, ended) => {
            OF_LISTENER.with(|own| drop(own.set(pool)));
            (Some(ended), None)
        }
        Duty::Control(running) | Duty::Event(running) => (None, Some(running)),
    };
    let runs_clients = !is_event_worker && ended.is_none();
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
        let (member, time) = (serving.0.clone(), node.clock.time().clone());
        let tasks = TokioRuntime::new(time.clone(), polls, member.avoidance.clone());
        let (index, upcalls) = (ends.worker, std::mem::take(&mut ends.upcalls));
        let dispatcher = Dispatcher::of_ends(&mut ends, config.streams_max, tasks);
        if config.spreads && runs_clients {
            dispatcher.spread_over(schedule::processors());
        }
        let slot = snapshots.slot(index as usize);
        let worker = Worker::new(node.clone(), dispatcher.clone(), slot);
        let asked = worker.clone();
        let pump = pump(
            ends.pump,
            upcalls,
            dispatcher,
            if runs_clients { config.spin_ns } else { 0 },
            move |call| {
                upcall::answer(&asked, call);
            },
        );
        tokio::task::spawn_local(async move {
            pump.await.expect("a worker can watch its eventfd");
        });
        if let Some(pool) = of_listener() {
            tokio::task::spawn_local(async move { pool.watch().await });
        }
        let mut stopping = pin!(stop(&node, &member.load));
        loop {
            tokio::select! {
                (job, busy) = member.next(&*time) => {
                    let work = job(worker.clone());
                    worker.runtime.spawn(Box::pin(async move {
                        let _busy = busy;
                        cancel::until_terminated(work).await;
                    }));
                }
                () = &mut stopping => break,
            }
        }
        drop(serving);
        let Some(mut ended) = ended else {
            return;
        };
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
