//! A simulated machine: its disk, its clock, and a server that is stepped on one thread.
//!
//! Everything from the session down is the real code: SQL text goes in, rows come out, and between
//! them lie the real catalog, dispatch, coordinator, rings, cores, log and engines. The order in
//! which cores and tasks take their turns is drawn from the seed; the rings hold a few entries, so
//! that the paths for full rings run all the time. Listeners and threads have tests of their own.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::time::Duration;

use nodedb_bridge::clock::{Clock, Snapshots, TimeSource};
use nodedb_bridge::event::WriteEvent;
use nodedb_bridge::port::{EventLog, LogQuery};
use nodedb_bridge::replica::{self, RaftEnds};
use nodedb_bridge::reply::Pump;
use nodedb_bridge::request::Op;
use nodedb_bridge::runtime::Runtime;
use nodedb_bridge::upcall::Upcall;
use nodedb_bridge::wiring::{Depths, EventEnds, wire};
use nodedb_control::session::Session;
use nodedb_control::session::execution::Execution;
use nodedb_data::core::{Core, CoreConfig, Faults, LogWatermarks, Progress, ReadOnlyFlag, Shared};
use nodedb_data::emit::log::{EventLogConfig, LogReader};
use nodedb_data::io::sim::{SimDisk, TearVariant};
use nodedb_data::store::ids::IdSpace;
use nodedb_dispatch::Dispatcher;
use nodedb_event::log::LogServer;
use nodedb_event::scheduler::Scheduler;
use nodedb_event::{LogClient, Plane};
use nodedb_protocol::pgwire::value;
use nodedb_server::{Config, jobs};
use nodedb_transaction::background::JobTask;
use nodedb_transaction::node::activity::Origin;
use nodedb_transaction::node::{Node, NodeConfig, Worker, upcall};
use nodedb_transaction::persist::boot;
use nodedb_types::role::Role;
use nodedb_types::{ActorId, CollectionId, CommitTs, Failure, Value, arrow_map, text};

use crate::tasks::{Tasks, Time};
use crate::workload::random::Random;

/// Steps after which a statement that is not done never will be.
const STEPS_MAX: u64 = 2_000_000;

/// Time that one step takes.
pub const STEP_NS: u64 = 20_000;

const SHARDS: u16 = 4;

/// Rows of texts; `None` is NULL.
pub type Rows = Vec<Vec<Option<String>>>;

/// The power has failed, or the process had to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Down;

/// The machine's disk and what outlives a start of the server.
pub struct Machine {
    pub disk: SimDisk,
    pub faults: Faults,
    /// Row ids are few, so that they return.
    pub space: IdSpace,
    /// Leaves are missing as often as possible.
    pub page_faults: bool,
    /// It is a node of a cluster, and starts as a follower.
    pub is_replica: bool,
    pub time: Arc<Time>,
    starts: u32,
    seed: u64,
    /// What has happened so far, as a hash.
    trace: Rc<RefCell<DefaultHasher>>,
}

impl Machine {
    pub fn new(seed: u64) -> Machine {
        Machine {
            disk: if nodedb_testing::is_encrypted() {
                SimDisk::encrypted(seed)
            } else {
                SimDisk::new(seed)
            },
            faults: Faults::default(),
            space: IdSpace {
                ids_per_range: 16,
                id_ranges: 32,
            },
            time: Arc::default(),
            page_faults: true,
            is_replica: false,
            starts: 0,
            seed,
            trace: Rc::default(),
        }
    }

    /// Two runs of one seed give the same.
    pub fn trace(&self) -> u64 {
        self.trace.borrow().finish()
    }

    /// Starts a server and waits until sessions are let in.
    pub fn start(&mut self, cores: u16) -> Result<Server, Down> {
        let server = self.try_start(cores)?;
        Ok(server.unwrap_or_else(|e| panic!("the server does not start: {e:?}")))
    }

    /// Starts a server, which may find that its disk does not work.
    pub fn try_start(&mut self, cores: u16) -> Result<Result<Server, Failure>, Down> {
        let mut server = match self.recovered(cores)? {
            Ok(server) => server,
            Err(failure) => return Ok(Err(failure)),
        };
        let booted = server.boot()?;
        Ok(booted.map(|()| server))
    }

    /// A server whose cores have recovered, and whose catalog was not looked at.
    pub fn recovered(&mut self, cores: u16) -> Result<Result<Server, Failure>, Down> {
        self.starts += 1;
        let mut server = self.assemble(cores);
        server.until(|server| {
            server.broken.is_some() || server.cores.iter().all(Core::is_recovered)
        })?;
        if let Some(failure) = server.broken.take() {
            return Ok(Err(failure));
        }
        if !self.is_replica {
            server.begin_events();
        }
        Ok(Ok(server))
    }

    fn assemble(&self, cores: u16) -> Server {
        let depths = Depths {
            requests: 2,
            streams: 64,
            upcalls: 1,
            events: 4,
            ..Depths::default()
        };
        let (mut core_ends, workers, events) = wire(cores, 1, depths).expect("rings");
        let raft_ends = self
            .is_replica
            .then(|| replica::wire(&mut core_ends, self.time.clone()));
        let mut ends = workers.into_iter().next().expect("a worker");
        let clock = Arc::new(Clock::new(self.time.clone()));
        clock.set_following(self.is_replica);
        let snapshots = Snapshots::new(1, clock.clone());
        let shared = Shared {
            clock: clock.clone(),
            snapshots: snapshots.clone(),
            read_only: ReadOnlyFlag::default(),
            watermarks: LogWatermarks::new(cores),
            reserve: None,
        };
        let cores_of = core_ends.into_iter().map(|ends| {
            let config = CoreConfig {
                epoch: self.starts,
                page_faults: self.page_faults,
                checkpoint_units: 400,
                small_segments: true,
                columnar_interval_ns: 10 * STEP_NS,
                load_chunk_bytes_min: 1,
                faults: self.faults,
                space: self.space,
                ..CoreConfig::new(ends.core, cores, SHARDS, PathBuf::from("/"))
            };
            let io = self.disk.backend();
            Core::new(config, ends, io, shared.clone(), Box::new(|| 0))
        });
        let cores_of: Vec<Core> = cores_of.collect();
        let node_config = NodeConfig {
            cores,
            shards: SHARDS,
            key_seed: 7,
            statement_bytes_max: 16 << 20,
            statement_memory_max: 64 << 20,
            statements_memory_max: 256 << 20,
            // Every COPY is a load, and each of its messages a request.
            load_bytes_min: 0,
            settings: Default::default(),
        };
        let over = Arc::new(AtomicBool::new(false));
        let fatal = over.clone();
        let is_alone = !self.is_replica;
        let fatal = Box::new(move |_: &Failure| fatal.store(is_alone, Ordering::Relaxed));
        nodedb_services::register();
        let node = Node::new(node_config, clock, None, fatal);
        let tasks = Tasks::new(self.time.clone());
        let upcalls = std::mem::take(&mut ends.upcalls);
        let dispatcher = Dispatcher::of_ends(&mut ends, depths.streams, tasks.clone());
        let worker = Worker::new(node, dispatcher, snapshots.slot(0));
        let (submit, submitted) = mpsc::sync_channel(16);
        let spawn = Box::new(move |task| {
            let sent = submit.try_send(task);
            sent.map_err(|_| Failure::internal("too many runs of jobs"))
        });
        Server {
            scheduler: jobs::scheduler(
                &Config::default(),
                self.is_replica,
                self.time.clone(),
                spawn,
            ),
            submitted,
            cores: cores_of,
            pump: ends.pump,
            upcalls,
            worker,
            tasks,
            over,
            broken: None,
            log_config: EventLogConfig {
                retained: Arc::new(nodedb_data::wal::retained::RetainedLog::new(0)),
                memory: nodedb_bridge::budget::account::MemoryPool::new(64 << 20),
                data_dir: PathBuf::from("/"),
                database: 0,
                epoch: self.starts,
                log_ends: events.log_ends.clone(),
            },
            event_ends: Some(events),
            events: None,
            raft_ends: raft_ends.map(|ends| ends.expect("rings")),
            beside: None,
            stalls_last_core: false,
            starts_jobs: true,
            disk: self.disk.clone(),
            time: self.time.clone(),
            random: Random::new(self.seed ^ u64::from(self.starts) << 32),
            trace: self.trace.clone(),
        }
    }

    /// The power fails now, if it has not, and comes back.
    pub fn restart(&self, variant: TearVariant) {
        self.disk.crash_now();
        self.disk.restart(variant);
    }
}

/// A running server.
pub struct Server {
    /// Stopped, unless a test starts it.
    pub scheduler: Scheduler,
    submitted: mpsc::Receiver<JobTask>,
    cores: Vec<Core>,
    pump: Pump,
    upcalls: Vec<rtrb::Consumer<Upcall>>,
    pub worker: Rc<Worker>,
    tasks: Rc<Tasks>,
    /// The process must end: an outcome is unknown.
    over: Arc<AtomicBool>,
    /// A core could not recover.
    broken: Option<Failure>,
    /// Takes a turn now and then, so the cores' rings are often full: writers must not care.
    events: Option<(Plane, LogServer)>,
    log_config: EventLogConfig,
    /// For a link, on a node of a cluster.
    pub raft_ends: Option<RaftEnds>,
    /// Steps the rest of a cluster.
    pub beside: Option<Box<dyn FnMut()>>,
    pub stalls_last_core: bool,
    /// Whether the scheduler starts the background jobs that are due.
    pub starts_jobs: bool,
    /// Until the plane begins.
    event_ends: Option<EventEnds>,
    disk: SimDisk,
    time: Arc<Time>,
    random: Random,
    trace: Rc<RefCell<DefaultHasher>>,
}

impl Server {
    /// Reads the catalog and puts right what a schema change has left; sessions may come then.
    pub fn boot(&mut self) -> Result<Result<(), Failure>, Down> {
        let worker = self.worker.clone();
        self.run(async move { boot::boot(&worker).await })
    }

    /// What the cores keep of the log for the streams of their collections, each difference once.
    pub fn emitting(&mut self) -> Result<BTreeSet<(CollectionId, Option<u64>)>, Down> {
        let worker = self.worker.clone();
        self.run(async move {
            let statement = worker.system_statement(worker.node.clock.now());
            let ask = |_| Op::Report;
            let mut all = BTreeSet::new();
            for reader in worker.dispatcher.broadcast(&statement, ask).await {
                let report = worker.dispatcher.report(reader).await.expect("a report");
                let kept = report.emitting.into_iter();
                all.extend(kept.map(|(id, bytes)| (id, bytes.map(NonZeroU64::get))));
            }
            all
        })
    }

    /// The actors of a table's events, as the WAL has them. The table needs a change stream.
    pub fn actors(&self, table: &str) -> Vec<ActorId> {
        let events = self.events(self.collection(table), self.worker.node.clock.next());
        events.iter().map(|event| event.actor).collect()
    }

    pub fn collection(&self, table: &str) -> CollectionId {
        let catalog = self.worker.catalog.load();
        catalog.collection(&table.into()).expect("the table").id
    }

    /// The events of a collection in the WAL.
    pub fn events(&self, collection: CollectionId, before: CommitTs) -> Vec<WriteEvent> {
        let mut query = LogQuery {
            collections: [collection].into(),
            from: None,
            since: CommitTs(0),
            before,
            until: CommitTs(u64::MAX),
            retention_bytes: 1 << 30,
            bytes_max: 1 << 20,
        };
        let config = self.log_config.clone();
        let mut log = LogReader::open(config, self.disk.backend()).expect("the WAL opens");
        let mut events = Vec::new();
        loop {
            let page = log.page(&query).expect("a page");
            events.extend(page.batches.into_iter().flat_map(|batch| batch.events));
            match page.next {
                _ if page.again => {}
                None => return events,
                next => query.from = next,
            }
        }
    }

    /// How many WAL appends the cores have applied before an earlier one.
    pub fn overtakers(&self) -> u64 {
        self.cores.iter().map(Core::overtakers).sum()
    }

    /// Asks all cores for checkpoints.
    pub fn checkpoint(&self) {
        self.cores.iter().for_each(Core::checkpoint);
    }

    /// Ends all sessions where they stand.
    pub fn end_tasks(&self) {
        self.tasks.clear();
    }

    /// Lets the cores stop in good order, for so many steps.
    pub fn wind_down(&mut self, steps: u64) {
        for step in 0..steps {
            if step == steps / 4 {
                self.cores.iter_mut().for_each(Core::stop_accepting);
            }
            self.step();
        }
    }

    /// One turn of some core or of some task.
    pub fn step(&mut self) {
        self.beside.iter_mut().for_each(|step| step());
        self.time.0.fetch_add(STEP_NS, Ordering::Relaxed);
        let turn = self.random.below(self.cores.len() as u64 + 2) as usize;
        let is_stalled = self.stalls_last_core && turn + 1 == self.cores.len();
        match self.cores.get_mut(turn) {
            Some(_) if is_stalled => {}
            Some(core) => {
                let now = self.time.monotonic_ns();
                if let Progress::Broken(failure) = core.step(now) {
                    assert!(!core.is_recovered(), "core {turn} is broken: {failure:?}");
                    self.broken = Some(failure);
                }
            }
            None => {
                if self.pump.run() > 0 {
                    self.worker.dispatcher.on_news();
                }
                for ring in &mut self.upcalls {
                    while let Ok(call) = ring.pop() {
                        upcall::answer(&self.worker, call);
                    }
                }
                self.step_events();
                self.step_jobs();
                while self.tasks.step(&mut self.random) {}
            }
        }
        (turn, self.disk.operations()).hash(&mut *self.trace.borrow_mut());
    }

    /// The plane begins behind what the recovery has concluded.
    pub fn begin_events(&mut self) {
        let ends = self.event_ends.take().expect("it begins once");
        let config = self.log_config.clone();
        let disk = self.disk.clone();
        let (client, log) = LogClient::beside(Box::new(move || {
            let log = LogReader::open(config.clone(), disk.backend())?;
            Ok(Box::new(log) as Box<dyn EventLog>)
        }));
        let node = &self.worker.node;
        let (plane, streams) = Plane::new(ends, node.clock.clone(), client);
        // The node was just made, so nobody has plugged anything in.
        let _ = node.streams.set(Arc::new(streams));
        self.events = Some((plane, log));
    }

    fn step_events(&mut self) {
        let Some((plane, log)) = &mut self.events else {
            return;
        };
        while let Some(read) = plane.accept() {
            self.tasks.spawn(Box::pin(read));
        }
        if plane.is_read() || plane.is_consumed() || self.random.below(8) == 0 {
            plane.drain();
        }
        log.step();
    }

    fn step_jobs(&mut self) {
        if self.starts_jobs {
            self.scheduler.poll(&mut Context::from_waker(Waker::noop()));
        }
        for task in self.submitted.try_iter() {
            self.tasks.spawn(task(self.worker.clone()));
        }
    }

    /// Skips time, and steps until the background jobs that are then due have ended.
    pub fn run_jobs_after(&mut self, time: Duration) -> Result<(), Down> {
        // Skipped time must not count as the duration of a run.
        self.until(|server| server.scheduler.is_idle())?;
        self.time
            .0
            .fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
        self.step_jobs();
        self.until(|server| server.scheduler.is_idle())
    }

    /// Steps until `done`.
    pub fn until(&mut self, mut done: impl FnMut(&Server) -> bool) -> Result<(), Down> {
        for _ in 0..STEPS_MAX {
            if self.disk.halted() || self.over.load(Ordering::Relaxed) {
                return Err(Down);
            }
            if done(self) {
                return Ok(());
            }
            self.step();
        }
        panic!("nothing comes of it");
    }

    /// Runs a future on the worker to its end.
    pub fn run<T: 'static>(
        &mut self,
        future: impl Future<Output = T> + 'static,
    ) -> Result<T, Down> {
        let output = Rc::new(Cell::new(None));
        let filled = Rc::new(Cell::new(false));
        let (into, done) = (output.clone(), filled.clone());
        self.spawn(async move {
            into.set(Some(future.await));
            done.set(true);
        });
        self.until(|_| filled.get())?;
        Ok(output.take().expect("the task is done"))
    }

    pub fn spawn(&self, future: impl Future<Output = ()> + 'static) {
        self.tasks.spawn(Box::pin(future));
    }

    /// A client's session.
    pub fn connect(&self) -> Client {
        let session = Session::new(
            &self.worker,
            Default::default(),
            &Role::owner(),
            [],
            Vec::new(),
        );
        Client {
            session: session.expect("a session"),
            lines_at_a_time: 1,
            trace: self.trace.clone(),
        }
    }

    /// One statement on a session of its own, or several with `;` at the ends of their lines.
    pub fn sql(&mut self, sql: &str) -> Result<Result<Rows, Failure>, Down> {
        let mut client = self.connect();
        let sql = sql.to_owned();
        self.run(async move { client.sql(&sql).await })
    }

    /// One statement that must succeed.
    pub fn rows(&mut self, sql: &str) -> Result<Rows, Down> {
        let rows = self.sql(sql)?;
        Ok(rows.unwrap_or_else(|e| panic!("{sql}: {e:?}")))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Tasks hold the worker, and the worker its runtime.
        self.tasks.clear();
    }
}

/// A session and its client in one.
pub struct Client {
    session: Session,
    /// Of the data of a COPY.
    pub lines_at_a_time: usize,
    trace: Rc<RefCell<DefaultHasher>>,
}

impl Client {
    /// Connects to a database as a remote client does.
    pub fn in_database(worker: &Rc<Worker>, name: &str) -> Result<Client, Failure> {
        let origin = Origin {
            client: Some(([127, 0, 0, 1], 1).into()),
            ..Origin::default()
        };
        Ok(Client {
            session: Session::new(
                &worker.in_database(name)?,
                origin,
                &Role::owner(),
                [],
                Vec::new(),
            )?,
            lines_at_a_time: 1,
            trace: Rc::default(),
        })
    }

    /// One statement, or several with `;` at the ends of their lines: until one fails.
    pub async fn sql(&mut self, sql: &str) -> Result<Rows, Failure> {
        let mut answer = Ok(Rows::new());
        for statement in sql.split(";\n") {
            answer = self.answer(statement).await;
            if answer.is_err() {
                break;
            }
        }
        let mut trace = self.trace.borrow_mut();
        match &answer {
            Ok(rows) => rows.hash(&mut *trace),
            Err(failure) => failure.message().hash(&mut *trace),
        }
        answer
    }

    /// A COPY whose data is sent some lines at a time.
    async fn copy(&self, sql: &str, data: &str) -> Result<Execution, Failure> {
        let statement = self.session.parse(sql).await?.remove(0);
        let copy = self.session.copy_in(&statement, value::decode_encoded)?;
        let mut copy = copy.expect("a COPY");
        let lines: Vec<&str> = data.split_inclusive('\n').collect();
        for some in lines.chunks(self.lines_at_a_time) {
            if let Err(failure) = copy.feed(some.concat().as_bytes()).await {
                return Err(copy.give_up(failure).await);
            }
        }
        copy.finish().await
    }

    async fn answer(&mut self, sql: &str) -> Result<Rows, Failure> {
        let mut execution = match sql.split_once(" FROM STDIN\n") {
            Some((copy, data)) => self.copy(&format!("{copy} FROM STDIN"), data).await?,
            None => {
                let Some(prepared) = self.session.prepare_text(sql, &[])? else {
                    return Ok(Vec::new());
                };
                self.session.run(&prepared, &Arc::default()).await?
            }
        };
        let batches = execution.collect().await?;
        let columns = execution.columns.clone().unwrap_or_else(|| [].into());
        let mut rows = Vec::new();
        for batch in batches {
            for row in 0..batch.num_rows() {
                let mut cells = Vec::new();
                for (i, column) in columns.iter().enumerate() {
                    let value = arrow_map::value_at(batch.column(i), row, &column.data_type)?;
                    cells.push(shown(&value));
                }
                rows.push(cells);
            }
        }
        Ok(rows)
    }
}

fn shown(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        value => {
            let mut out = String::new();
            text::format(value, &mut out);
            Some(out)
        }
    }
}
