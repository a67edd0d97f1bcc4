//! Starts and stops the three planes of a node: cores, workers, and the event plane with the background jobs.
//!
//! [`Planes::open`] starts a thread per core and per worker, and lets the cores replay their logs. [`Planes::activate`]
//! reads the catalog and makes the node ready to write. A single node does one after the other. A node of a cluster
//! follows in between.

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nodedb_bridge::clock::{Clock, Snapshots, TimeSource};
use nodedb_bridge::offload::Offload;
use nodedb_bridge::outbound::Outbound;
use nodedb_bridge::port::{EventLog, OpenEventLog};
use nodedb_bridge::replica::{self, RaftEnds, Replica};
use nodedb_bridge::wiring::{self, CoreEnds, Depths, EventEnds, WorkerEnds};
use nodedb_control::session::upgrade;
use nodedb_control::worker::pool::{self, Pool, PoolConfig, Threads};
use nodedb_data::backup::make::Source;
use nodedb_data::core::run::{self, CoreThread, IoChoice, ThreadConfig};
use nodedb_data::core::{CoreConfig, LogWatermarks, ReadOnlyFlag, Shared};
use nodedb_data::emit::log::{EventLogConfig, LogReader};
use nodedb_data::io::uring::probe_uring;
use nodedb_event::EventPlane;
use nodedb_event::scheduler::{Scheduler, SchedulerHandle};
use nodedb_executor::{Executor, ExecutorConfig};
use nodedb_files::bucket::OpenBucket;
use nodedb_files::{FileTables, LakeFiles};
use nodedb_protocol::shared::Listening;
use nodedb_protocol::tls::Tls;
use nodedb_protocol::{login, outbound, peer};
use nodedb_transaction::node::consumers::LogHold;
use nodedb_transaction::node::space;
use nodedb_transaction::node::{NodeConfig, Worker};
use nodedb_transaction::persist::{boot, lineage};
use nodedb_types::lineage::HistoryId;
use nodedb_types::{CoreId, Failure, Result, SqlState, limits, threshold};

use crate::backup::{self, NodeBackups, NodeCores};
use crate::config::{Config, IoSetting};
use crate::data_dir::key::Key;
use crate::data_dir::{DataDir, fork, random_word};
use crate::forks::isolation;
use crate::process::Process;
use crate::processors::{self, Pinning};
use crate::sockets::{Addresses, cannot, near};
use crate::{bucket, jobs, log, memory, temporary};

/// Relational statements that run at a time, each on a thread of its own; more wait.
const QUERIES_MAX: usize = 32;

/// How long a worker without work polls before it parks, nanoseconds, where processors are many.
const SPIN_NS: u64 = 5_000;

/// Pause between two looks at the tenure while the server waits for a worker.
const TENURE_POLL: Duration = Duration::from_millis(20);

/// How long a stop waits for the last step of the wall clock to be stored. A leader may have lost its majority.
const LAST_SAVE_WAIT: Duration = Duration::from_secs(2);

/// The configuration and shared services used to open a node's planes. A cluster node reuses them each time it reopens its
/// planes.
pub(crate) struct Setup {
    pub config: Config,
    pub tls: Option<Tls>,
    pub process: Arc<Process>,
    pub time: Arc<dyn TimeSource>,
    pub is_replica: bool,
}

/// A node's running control, data and event planes.
pub(crate) struct Planes {
    pub node: Arc<nodedb_transaction::node::Node>,
    pub pool: Pool,
    pub layout: Layout,
    /// The database files that a backup or a cluster snapshot copies.
    pub source: Source,
    pub backups: Arc<NodeBackups>,
    /// The ring endpoints through which the Raft thread talks to the cores. `None` outside a cluster.
    pub raft_ends: Option<RaftEnds>,
    pub replica: Option<Arc<Replica>>,
    io: IoChoice,
    /// Until the event plane starts.
    event_ends: Option<EventEnds>,
    events: Option<(EventPlane, SchedulerHandle)>,
    workers: Option<Threads>,
    cores: Vec<CoreThread>,
    /// The transport for peers, if it has a thread.
    peers: Option<peer::Running>,
    /// Sends the last spans when it is dropped, after the cores have ended.
    _traces: Option<nodedb_protocol::otlp::Exporter>,
    data_dir: DataDir,
}

/// The numbers of core and worker threads that a node runs, and whether they may busy-wait.
pub(crate) struct Layout {
    processors: u16,
    shards: u16,
    cores: u16,
    workers: u16,
    event_workers: u16,
    /// The processors to which the cores are pinned.
    pinning: Pinning,
}

impl Layout {
    fn of(config: &Config, shards: u16, processors: u16) -> Result<Layout> {
        let cores = config.cores.unwrap_or(processors).max(1);
        if config.cores.is_some() && cores > shards {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!("{cores} cores are more than the {shards} shards of the data directory"),
            ));
        }
        let mut layout = Layout {
            processors,
            shards,
            cores: cores.min(shards),
            workers: (processors / 2).max(1),
            event_workers: (processors / 8).max(1),
            pinning: Pinning::default(),
        };
        if layout.is_roomy() {
            layout.pinning = Pinning::take(layout.cores);
        }
        Ok(layout)
    }

    /// Whether each core and each control worker can have a processor of its own.
    fn is_roomy(&self) -> bool {
        self.processors > self.cores + self.workers
    }

    /// Whether there is a processor for each core and none besides.
    fn is_filled(&self) -> bool {
        self.cores > 1 && self.processors == self.cores
    }
}

impl Planes {
    /// Starts the cores and workers, and returns once the cores have replayed their logs. The catalog is not loaded yet.
    pub fn open(setup: &Setup, data_dir: DataDir) -> Result<Planes> {
        nodedb_services::register();
        let (config, manifest) = (&setup.config, &data_dir.manifest);
        // A fork neither pins a thread nor lets one spin.
        let is_fork = fork::is_fork(&data_dir.path);
        let processors = if is_fork { 1 } else { processors::count() };
        let layout = Layout::of(config, manifest.shards, processors)?;
        let keys =
            backup::Keys::of_node(config.backups.key_file.as_deref(), data_dir.key.as_ref())?;
        let clock = Arc::new(Clock::new(setup.time.clone()));
        clock.set_following(setup.is_replica);
        let all_workers = pool::FIXED_WORKERS + layout.workers + layout.event_workers;
        let snapshots = Snapshots::new(usize::from(all_workers), clock.clone());
        let ledger = crate::lake::ledger(config, &data_dir, &snapshots, setup.is_replica)?;
        let depths = depths(config, layout.cores);
        let no_rings = |e| cannot("cannot set up the rings", &e);
        let (mut core_ends, worker_ends, events) =
            wiring::wire(layout.cores, all_workers, depths).map_err(no_rings)?;
        let raft_ends =
            (setup.is_replica).then(|| replica::wire(&mut core_ends, setup.time.clone()));
        let raft_ends = raft_ends.transpose().map_err(no_rings)?;
        let replica = raft_ends.as_ref().map(|ends| ends.replica.clone());
        let io = io_choice(config.io)?;
        let reserve = crate::reserve::open(&data_dir.path, config.disk_reserve);
        let shared = Shared {
            clock: clock.clone(),
            snapshots: snapshots.clone(),
            reserve: Some(reserve.clone()),
            read_only: ReadOnlyFlag::default(),
            watermarks: LogWatermarks::new(layout.cores),
        };
        backup::retained::open(shared.watermarks.retained(), &data_dir)?;
        let log_hold = hold_log(&core_ends, &shared);
        let offload = Arc::new(Offload::new().map_err(|e| cannot("cannot start a thread", &e))?);
        let mut template = core_template(&data_dir, &layout, config)?;
        template.offload = Some(offload.clone());
        let cores = start_cores(
            &layout,
            io,
            data_dir.data_key(),
            &template,
            core_ends,
            &shared,
        )?;
        backup::retained::report_lost(shared.watermarks.retained(), &data_dir);
        let facts = facts(setup, manifest.shards, manifest.key_seed()?, &layout);
        let executor = executor(config, &data_dir, layout.cores)?;
        let fatal = Box::new(on_unknown_outcome(replica.clone()));
        let node = nodedb_transaction::node::Node::new(facts, clock, Some(executor), fatal);
        // The node was just made, so nobody has plugged anything in.
        let _ = node.offload.set(offload);
        setup.process.attach(&node, &data_dir);
        set_capacities(&node, &data_dir);
        connect_consumers(&node, config, log_hold, is_fork);
        hold_if_restored(&node, &data_dir, template.database);
        let traces = crate::traces::start(&config.traces, &node)?;
        connect_files(&node, ledger, is_fork);
        connect_listeners(&node, setup);
        let (pool, workers) = start_workers(worker_ends, &node, &snapshots, &layout, depths)?;
        let source = Source {
            data_dir: template.data_dir,
            manifest: data_dir.text.clone(),
            key: data_dir.data_key().cloned(),
            database: template.database,
            epoch: template.epoch,
            shards: manifest.shards,
            log_bytes_min: template.checkpoint_log_bytes,
            log_ends: events.log_ends.clone(),
            watermarks: shared.watermarks,
            is_replica: setup.is_replica,
        };
        let backups = NodeBackups::new(
            &config.backups,
            keys,
            source.clone(),
            reserve,
            io,
            NodeCores::new(pool.clone(), &node, replica.clone()),
        )?;
        let backups = Arc::new(backups);
        let _ = node.backups.set(backups.clone());
        setup.process.forks.attach(&node, &backups, &data_dir);
        Ok(Planes {
            source,
            backups,
            node,
            pool,
            layout,
            raft_ends,
            replica,
            io,
            event_ends: Some(events),
            events: None,
            workers: Some(workers),
            cores,
            peers: None,
            _traces: traces,
            data_dir,
        })
    }

    /// Runs `task` on the first control plane worker, and blocks until it has the result. In a cluster, fails if this node
    /// stops being the leader in the meantime.
    pub fn run<T, F>(&self, task: impl FnOnce(Rc<Worker>) -> F + Send + 'static) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let (sender, result) = mpsc::channel();
        self.pool.submit_to_first(Box::new(move |worker| {
            // The receiver may have stopped waiting.
            Box::pin(async move { drop(sender.send(task(worker).await)) })
        }))?;
        loop {
            match result.recv_timeout(TENURE_POLL) {
                Ok(result) => return result,
                Err(RecvTimeoutError::Timeout) if !self.is_tenure_over() => {}
                Err(_) => {
                    return Err(Failure::internal("the control plane exited during startup"));
                }
            }
        }
    }

    pub fn is_tenure_over(&self) -> bool {
        self.replica
            .as_ref()
            .is_some_and(|replica| replica.is_over())
    }

    /// Starts the event plane, loads the catalog and begins a history (H1). The cores must already accept writes.
    pub fn activate(&mut self, config: &Config) -> Result<()> {
        let ends = self.event_ends.take().expect("planes are activated once");
        let (node, source) = (&self.node, &self.source);
        let (from, newest) = source.watermarks.branch_point(source.shards);
        let previous = newest.max(self.backups.until());
        node.clock.begin(previous);
        self.backups.copies.begin();
        crate::lake::connect_copies(node, self.backups.copies.clone());
        let kept = match backup::undone::read(&self.data_dir.path) {
            Some(backup::undone::END_OF_LOG) => Some(previous),
            kept => kept,
        };
        let id = match &self.replica {
            Some(replica) => replica.history(),
            None => HistoryId(random_word()?),
        };
        let log = EventLogConfig {
            data_dir: source.data_dir.clone(),
            database: source.database,
            epoch: source.epoch,
            log_ends: source.log_ends.clone(),
            retained: source.watermarks.retained().clone(),
            memory: node.memory.clone(),
        };
        let log = open_log(log, self.io, source.key.clone());
        let events = EventPlane::start(ends, node.clock.clone(), log)
            .map_err(|e| cannot("cannot start the event plane", &e))?;
        // Only this function sets them.
        let _ = node.streams.set(Arc::new(events.streams()));
        let _ = node.live.router.set(Arc::new(events.router()));
        let origin = nodedb_transaction::node::sync::Origin {
            directory: source.database
                ^ crate::data_dir::birth(&self.data_dir.path.join("manifest"))?,
            history: id.0,
            run: random_word()?,
        };
        let _ = node.sync.origin.set(origin);
        let jobs = events.schedule(scheduler(config, node, self.pool.clone()));
        self.events = Some((events, jobs));
        let losses = self.backups.losses.clone();
        let is_stored = self.run(async move |worker| {
            boot::boot(&worker).await?;
            lineage::begin(&worker, id, from, losses, kept).await?;
            upgrade::convert(&worker).await?;
            // Nothing keeps a node from starting (N1). A background job tries again.
            if let Err(failure) = lineage::save(&worker).await {
                tracing::warn!(
                    detail = failure.message(),
                    "the history of this start is not stored yet"
                );
                return Ok(false);
            }
            Ok(true)
        })?;
        if is_stored {
            backup::losses::remove(&self.data_dir.path);
            backup::undone::remove(&self.data_dir.path);
        }
        self.start_peers(config)
    }

    /// Starts the transport for peers. A fork gets one that refuses every pull (F3).
    fn start_peers(&mut self, config: &Config) -> Result<()> {
        let is_fork = fork::is_fork(&self.data_dir.path);
        let options = peer::Options {
            network: config.peers.network.clone(),
            private_key: config.peers.private_key()?,
            allowed: config.consumers.outbound_allow.clone(),
            refusal: is_fork.then(|| fork::refusal("connect to a peer")),
            pool: self.pool.clone(),
        };
        self.peers = self.run(move |worker| peer::start(worker, options))?;
        Ok(())
    }

    pub fn set_superuser_password(&self, password: String) -> Result<()> {
        self.run(async |worker| login::set_password(&worker, password).await)
    }

    pub fn start_jobs(&self) {
        self.events.iter().for_each(|(_, jobs)| jobs.start());
    }

    /// Stops the background jobs and ends the sessions. Commits that are in progress may still finish.
    pub fn stop_sessions(&mut self) {
        self.events.iter().for_each(|(_, jobs)| jobs.stop());
        if let Some(workers) = self.workers.take() {
            self.save_clock();
            workers.stop();
        }
        self.peers = None;
    }

    /// Stores a step of the wall clock that the background job has not seen yet (T1). If that fails, the next start finds
    /// the periods as after a crash.
    fn save_clock(&self) {
        if self.is_tenure_over() || !self.node.lineage.is_outdated(&self.node.clock) {
            return;
        }
        let (sender, saved) = mpsc::channel();
        let submitted = self
            .pool
            .submit_to_first(Box::new(move |worker: Rc<Worker>| {
                // The receiver may have stopped waiting.
                Box::pin(async move { drop(sender.send(lineage::save(&worker).await)) })
            }));
        if submitted.is_ok() {
            let _ = saved.recv_timeout(LAST_SAVE_WAIT);
        }
    }

    /// Stops the planes: ends the sessions, and lets the cores finish their pending work.
    pub fn stop(mut self) -> Result<()> {
        self.stop_sessions();
        // It ends after the workers that read from it, and before the cores whose logs it reads.
        if let Some((events, _)) = self.events {
            events.stop();
        }
        let ends: Vec<Result<()>> = self.cores.into_iter().map(CoreThread::stop).collect();
        // A node of a cluster may be about to follow again, which must not wait for the store (O1).
        self.backups
            .stop_archive(self.replica.is_none() && ends.iter().all(Result::is_ok));
        self.backups.copies.end();
        ends.into_iter().collect()
    }
}

/// Tells the node how many row ids and how much disk it has, and what an index costs in memory.
fn set_capacities(node: &Arc<nodedb_transaction::node::Node>, data_dir: &DataDir) {
    let manifest = &data_dir.manifest;
    let row_ids = u64::from(manifest.extent_ids) * u64::from(manifest.extents);
    let _ = node.audit.row_ids.set(row_ids);
    let _ = node.space.data_dir.set(data_dir.path.clone());
    if crate::data_dir::fork::is_fork(&data_dir.path) {
        space::divide_disk(node, |folder| temporary::space_of_fork(folder).ok());
    } else {
        space::divide_disk(node, |folder| temporary::space(folder).ok());
    }
    node.ids.set_hurried(crate::planted::has_few_ids());
    node.footprints
        .measure_with(nodedb_data::index::empty_bytes);
}

/// Holds back all log until control knows the positions of its consumers.
fn hold_log(cores: &[CoreEnds], shared: &Shared) -> LogHold {
    let needed_from = shared.watermarks.retained().consumers_from().clone();
    needed_from.store(0, std::sync::atomic::Ordering::Relaxed);
    LogHold {
        logged: cores[0].logged.clone(),
        needed_from,
        consumed: shared.watermarks.retained().consumed().clone(),
    }
}

/// Returns what a node does when it cannot tell whether a commit is durable.
fn on_unknown_outcome(tenure: Option<Arc<Replica>>) -> impl Fn(&Failure) + Send + Sync {
    move |failure: &Failure| {
        // After a tenure nobody reads these cores any more, and the next leader knows the outcome.
        if !tenure.as_ref().is_some_and(|replica| replica.is_over()) {
            end_process("the outcome of a commit is unknown", failure);
        }
    }
}

fn connect_listeners(node: &Arc<nodedb_transaction::node::Node>, setup: &Setup) {
    // The node was just made, so nothing is set yet.
    let _ = node.shared().proxies.set(setup.config.proxies.clone());
    if let Some(tls) = &setup.tls {
        let _ = node.shared().tls.set(tls.clone());
    }
}

/// Holds the jobs and the auth providers of a restored copy. A follower does so too, because it logs end users in.
fn hold_if_restored(node: &nodedb_transaction::node::Node, data_dir: &DataDir, database: u64) {
    if data_dir.manifest.restored {
        node.sessions.consumers.held.hold(database);
    }
}

/// Gives a node its access to files and tablespaces. A fork reaches no bucket, and writes no such file (F3).
fn connect_files(
    node: &nodedb_transaction::node::Node,
    ledger: nodedb_transaction::node::ledger::Setup,
    is_fork: bool,
) {
    let _ = node.ledger.setup.set(ledger);
    let buckets: OpenBucket = if is_fork {
        isolation::no_bucket
    } else {
        bucket::for_files::open
    };
    let mut lake_files = LakeFiles::new(buckets);
    lake_files.writes_wrong_bounds = crate::planted::writes_wrong_bounds();
    lake_files.refusal = is_fork.then(|| fork::refusal("write to a tablespace"));
    let mut files = FileTables::new(buckets);
    files.refusal = is_fork.then(|| fork::refusal("write a file"));
    // The node was just made, so nothing is set yet.
    let _ = node.files.set(Arc::new(files));
    let _ = node.file_sets.set(Arc::new(lake_files));
}

/// Gives a node its clients for other servers, and its local models. The clients of a fork refuse every request (F3).
fn connect_consumers(
    node: &nodedb_transaction::node::Node,
    config: &Config,
    log_hold: LogHold,
    is_fork: bool,
) {
    let http = outbound::Http::new(config.consumers.outbound_allow.clone());
    // The node was just made, so nothing is set yet.
    let _ = node.sessions.consumers.log.set(log_hold);
    let (folder, memory) = (
        config.data_dir.join("models"),
        crate::memory::of_node(config) as usize,
    );
    let hub = (!is_fork).then(|| http.clone());
    let models = crate::local_models::Models::new(hub, folder, memory);
    let _ = node.sessions.consumers.local_models.set(Box::new(models));
    let clients: Box<dyn Outbound> = if is_fork {
        Box::new(isolation::Isolated(http))
    } else {
        Box::new(http)
    };
    let _ = node.sessions.consumers.outbound.set(clients);
}

pub(crate) fn log_start(config: &Config, layout: &Layout, addresses: Addresses) {
    let settings: Vec<String> = config
        .given
        .iter()
        .map(|given| format!("{} = {}", given.name, given.value))
        .collect();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        pg = %addresses.pg,
        http = %addresses.http,
        native = %addresses.native,
        resp = addresses.resp.map(|resp| resp.to_string()),
        points = addresses.points.map(|points| points.to_string()),
        data_dir = %config.data_dir.display(),
        cores = layout.cores,
        workers = layout.workers,
        memory = memory::of_node(config),
        settings = settings.join(", "),
        "the server has started"
    );
    if config.cores.is_none()
        && let Some(detail) = processors::unused(layout.processors, layout.shards)
    {
        tracing::warn!(
            detail,
            hint = processors::UNUSED_ADVICE,
            "this machine has more processors than the data directory has shards"
        );
    }
    for (variable, similar) in &config.ignored {
        tracing::warn!(
            variable,
            similar,
            "an environment variable is not a setting and was ignored"
        );
    }
    let (pg, native) = (addresses.pg, addresses.native);
    tracing::info!(
        "connect with psql -h {} -p {} -U nodedb -d nodedb, ndb sql --url ndb://{}, or the console at {}",
        near(pg).ip(),
        pg.port(),
        near(native),
        addresses.console()
    );
}

/// Ends the process where going on could only make things worse. What was acknowledged is in the
/// log, and the next start finds there what became of the rest.
fn end_process(why: &str, failure: &Failure) {
    // Where nobody has begun a log, as in a test, it begins here.
    let _ = log::start(&log::LogConfig::default());
    let detail = failure.detail();
    tracing::error!(
        detail,
        "the server is stopping immediately, {why}: {failure}"
    );
    log::flush();
    std::process::abort();
}

/// The memory of all statements together, in bytes.
fn statements_memory(config: &Config) -> usize {
    usize::try_from(memory::of_node(config) / 4).unwrap_or(usize::MAX)
}

fn depths(config: &Config, cores: u16) -> Depths {
    let of_core = statements_memory(config) / usize::from(cores);
    Depths {
        reply_bytes: of_core.max(limits::REPLY_MEMORY_BYTES_MIN),
        ..Depths::default()
    }
}

fn facts(setup: &Setup, shards: u16, key_seed: u64, layout: &Layout) -> NodeConfig {
    let config = &setup.config;
    let memory = statements_memory(config);
    NodeConfig {
        cores: layout.cores,
        shards,
        key_seed,
        statement_bytes_max: limits::STATEMENT_BYTES_MAX.min(memory),
        statement_memory_max: (4 * limits::STATEMENT_BYTES_MAX).min(memory),
        statements_memory_max: memory,
        load_bytes_min: threshold(limits::LOAD_BYTES_MIN, 1),
        settings: setup.process.settings.clone(),
    }
}

/// Threads for relational plans.
fn executor(config: &Config, data_dir: &DataDir, cores: u16) -> Result<Executor> {
    let files = temporary::files(config, cores, data_dir.key.is_some())
        .map_err(|e| cannot("cannot use the folder for temporary files", &e))?;
    let config = ExecutorConfig {
        threads: usize::from((processors::count() / 2).clamp(1, 16)),
        queries_max: QUERIES_MAX,
        processors: usize::from(processors::count()),
        temporary_files: files,
    };
    Executor::new(config).map_err(|e| cannot("cannot start the executor", &e))
}

fn io_choice(setting: IoSetting) -> Result<IoChoice> {
    match (setting, probe_uring()) {
        (IoSetting::Threads, _) => Ok(IoChoice::Threads),
        (IoSetting::Uring | IoSetting::Auto, Ok(())) => Ok(IoChoice::Uring),
        (IoSetting::Uring, Err(e)) => Err(cannot("io_uring cannot be used here", &e)
            .with_hint("Run with --io auto or --io threads.")),
        (IoSetting::Auto, Err(e)) => {
            tracing::warn!("io_uring cannot be used here ({e}); using threads");
            Ok(IoChoice::Threads)
        }
    }
}

/// How the event plane opens the logs: with files of its own, on its own thread.
fn open_log(config: EventLogConfig, io: IoChoice, key: Option<Key>) -> OpenEventLog {
    Box::new(move || {
        let io = run::open_io(io, key.as_ref(), None)?;
        let log = LogReader::open(config.clone(), io)?;
        Ok(Box::new(log) as Box<dyn EventLog>)
    })
}

/// The settings that all cores share.
fn core_template(data_dir: &DataDir, layout: &Layout, settings: &Config) -> Result<CoreConfig> {
    crate::planted::apply_thresholds();
    let manifest = &data_dir.manifest;
    let mut config = CoreConfig::new(
        CoreId(0),
        layout.cores,
        manifest.shards,
        data_dir.path.clone(),
    );
    config.database = manifest.database_id()?;
    config.space = manifest.space();
    config.faults = crate::planted::of_cores();
    config.epoch = next_epoch(&data_dir.path.join("wal"))?;
    if let Some(bytes) = settings.checkpoint_log {
        config.checkpoint_log_bytes = bytes;
    }
    if let Some(bytes) = settings.backup_log {
        config.backup_log_bytes = bytes;
    }
    config.data_bytes_max = memory::of_data(settings, layout.cores);
    config.buffer_pool_bytes_max = memory::of_buffer_pool(settings, layout.cores);
    config.fixed_bytes_max = config
        .data_bytes_max
        .saturating_sub(limits::BUFFER_POOL_BYTES_MIN)
        .max(limits::INDEX_BYTES_MIN);
    Ok(config)
}

/// The number of this start: above that of every log there is.
fn next_epoch(wal: &Path) -> Result<u32> {
    let unreadable = |e: &std::io::Error| cannot("cannot read the folder of the log", e);
    let names = match std::fs::read_dir(wal) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        Err(e) => return Err(unreadable(&e)),
        Ok(entries) => entries
            .map(|entry| entry.map(|e| e.file_name().to_string_lossy().into_owned()))
            .collect::<std::io::Result<Vec<_>>>()
            .map_err(|e| unreadable(&e))?,
    };
    Ok(nodedb_data::wal::epoch_after(&names))
}

fn start_cores(
    layout: &Layout,
    io: IoChoice,
    key: Option<&Key>,
    template: &CoreConfig,
    ends: Vec<CoreEnds>,
    shared: &Shared,
) -> Result<Vec<CoreThread>> {
    let (tx, rx) = mpsc::channel();
    let mut threads = Vec::new();
    for ends in ends {
        let core = ends.core;
        let config = CoreConfig {
            core,
            ..template.clone()
        };
        let thread = ThreadConfig {
            io,
            key: key.cloned(),
            pin_to: layout.pinning.of_core(core.0),
        };
        let tx = tx.clone();
        let notify = move || {
            // The receiver waits for every core.
            let _ = tx.send(());
        };
        let broken = move |failure: &Failure| {
            end_process(&format!("core {core} failed"), failure);
        };
        let started = CoreThread::start(config, thread, ends, shared.clone(), notify, broken);
        threads.push(started.map_err(|e| cannot("cannot start a core", &e))?);
    }
    for _ in &threads {
        rx.recv()
            .map_err(|_| Failure::internal("a core exited during startup"))?;
    }
    if threads.iter().all(CoreThread::is_ready) {
        return Ok(threads);
    }
    // One of them says why it ended.
    let ends: Vec<Result<()>> = threads.into_iter().map(CoreThread::stop).collect();
    let end: Result<()> = ends.into_iter().collect();
    Err(end
        .err()
        .unwrap_or_else(|| Failure::internal("a core exited during startup")))
}

fn start_workers(
    ends: Vec<WorkerEnds>,
    node: &Arc<nodedb_transaction::node::Node>,
    snapshots: &Arc<Snapshots>,
    layout: &Layout,
    depths: Depths,
) -> Result<(Pool, Threads)> {
    let config = PoolConfig {
        streams_max: depths.streams,
        spin_ns: if layout.is_roomy() { SPIN_NS } else { 0 },
        spreads: layout.is_filled(),
        event_workers: usize::from(layout.event_workers),
    };
    pool::start(ends, node, snapshots, config)
        .map_err(|e| cannot("cannot start the control plane", &e))
}

/// Background jobs run on the event workers.
fn scheduler(config: &Config, node: &nodedb_transaction::node::Node, pool: Pool) -> Scheduler {
    let spawn = Box::new(move |task| pool.submit_background(task));
    jobs::scheduler(
        config,
        node.cluster().is_some(),
        node.clock.time().clone(),
        spawn,
    )
}

/// Fails with 28000 if the node would listen on a non-loopback address without TLS or without a superuser password.
pub(crate) fn check_listen(config: &Config, node: &nodedb_transaction::node::Node) -> Result<()> {
    if config.listen.is_loopback() {
        // A node on a network trusts no client.
        node.is_on_network.fetch_or(
            config.requires_passwords,
            std::sync::atomic::Ordering::Relaxed,
        );
        return Ok(());
    }
    let refused = |why: &str| {
        let message = format!("refusing to listen on {}: {why}", config.listen);
        Err(Failure::new(SqlState::InvalidAuthorization, message))
    };
    if node.shared().tls.get().is_none() {
        return refused("connections would not be encrypted")
            .map_err(|f| f.with_hint("Specify a certificate with --tls-cert and --tls-key."));
    }
    if node.shared().logins.has_superuser_password(node) {
        node.is_on_network
            .store(true, std::sync::atomic::Ordering::Relaxed);
        Ok(())
    } else {
        refused("the superuser has no password").map_err(|f| {
            f.with_hint(
                "Start the server on 127.0.0.1 and run ndb passwd, or specify --superuser-password-file.",
            )
        })
    }
}

/// Reads the superuser's password from the first line of `--superuser-password-file`. Returns `None` if that option is not
/// set.
pub fn superuser_password(config: &Config) -> Result<Option<String>> {
    let Some(file) = &config.superuser_password else {
        return Ok(None);
    };
    let text = std::fs::read_to_string(file);
    let text = text.map_err(|e| cannot(&format!("cannot read {}", file.display()), &e))?;
    let password = text.lines().next().unwrap_or_default().to_owned();
    if password.is_empty() {
        let message = format!("{} has no password in its first line", file.display());
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    Ok(Some(password))
}
