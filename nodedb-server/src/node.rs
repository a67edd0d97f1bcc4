//! Starts and stops a node: cores, workers, the event plane, listeners and background jobs.
//!
//! [`Node::open`] locks the data directory, starts a thread per core and per worker, lets the cores replay their logs,
//! and reads the catalog. Only then does it accept clients and start the jobs. [`Node::stop`] does the reverse. Dropping
//! a node stops it.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::mpsc;
use std::thread::available_parallelism;
use std::time::Duration;

use nodedb_bridge::clock::{Clock, Snapshots, TimeSource};
use nodedb_bridge::offload::Offload;
use nodedb_bridge::port::{EventLog, OpenEventLog};
use nodedb_bridge::wiring::{self, CoreEnds, Depths, WorkerEnds};
use nodedb_control::node::consumers::LogHold;
use nodedb_control::node::{NodeConfig, Worker};
use nodedb_control::persist::boot;
use nodedb_control::worker::pool::{self, Pool, PoolConfig, Threads};
use nodedb_data::backup::make::Source;
use nodedb_data::core::run::{self, CoreThread, IoChoice, ThreadConfig};
use nodedb_data::core::{CoreConfig, LogWatermarks, ReadOnlyFlag, Shared};
use nodedb_data::emit::log::{EventLogConfig, LogReader};
use nodedb_data::io::uring::probe_uring;
use nodedb_event::EventPlane;
use nodedb_event::schedule::{Scheduler, SchedulerHandle};
use nodedb_protocol::{http, line, login, native, outbound, pgwire, resp};
use nodedb_query::catalog::Files;
use nodedb_query::{Executor, ExecutorConfig};
use nodedb_types::{CoreId, Failure, Result, SqlState, limits};

use crate::backup::{self, NodeBackups};
use crate::certificate::Certificate;
use crate::config::{Config, IoSetting};
use crate::data_dir::DataDir;
use crate::data_dir::convert::convert;
use crate::jobs;
use crate::log;
use crate::memory;
use crate::temporary;
use crate::time::MachineTime;
use nodedb_protocol::shared::Listening;

/// Relational statements that run at a time, each on a thread of its own; more wait.
const QUERIES_MAX: usize = 32;

/// How long a worker without work polls before it parks, nanoseconds, where processors are many.
const SPIN_NS: u64 = 5_000;

/// Where clients reach a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    pub pg: SocketAddr,
    pub http: SocketAddr,
    pub native: SocketAddr,
    /// `None`: it is off.
    pub resp: Option<SocketAddr>,
    pub points: Option<SocketAddr>,
}

/// A node of this process.
pub struct Node {
    addresses: Addresses,
    own_url: String,
    certificate: Option<Certificate>,
    parts: Option<Parts>,
}

/// In the order in which they are taken apart.
struct Parts {
    jobs: SchedulerHandle,
    workers: Threads,
    /// Ends with the workers that read from it, before the cores whose logs it reads.
    events: EventPlane,
    cores: Vec<CoreThread>,
    _data_dir: DataDir,
}

fn cannot(what: &str, error: &std::io::Error) -> Failure {
    Failure::new(SqlState::IoError, format!("{what}: {error}"))
}

/// How many threads of each kind run, and whether they may spin.
struct Layout {
    processors: u16,
    cores: u16,
    workers: u16,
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
        Ok(Layout {
            processors,
            cores: cores.min(shards),
            workers: (processors / 4).max(1),
        })
    }

    /// Whether each thread can have a processor of its own.
    fn is_roomy(&self) -> bool {
        self.processors > self.cores + self.workers
    }

    /// Whether there is a processor for each core and none besides.
    fn is_filled(&self) -> bool {
        self.cores > 1 && self.processors == self.cores
    }
}

fn processors() -> u16 {
    available_parallelism().map_or(1, |n| n.get().min(usize::from(u16::MAX)) as u16)
}

impl Node {
    /// Opens the data directory, making it if needed, and serves. Returns when clients are let in.
    pub fn open(config: &Config) -> Result<Node> {
        Node::open_with(config, None)
    }

    /// The same with what reads files as tables.
    pub fn open_with(config: &Config, files: Option<Arc<dyn Files>>) -> Result<Node> {
        let processors = processors();
        let mut data_dir = DataDir::open(
            &config.data_dir,
            config.shards,
            processors,
            [random_word()?, random_word()?],
        )?;
        convert(&mut data_dir)?;
        let manifest = &data_dir.manifest;
        let layout = Layout::of(config, manifest.shards, processors)?;
        let sockets = Sockets::bind(config)?;
        let certificate = Certificate::open(config, &data_dir.path)?;
        let time: Arc<dyn TimeSource> = Arc::new(MachineTime::new());
        let clock = Arc::new(Clock::new(time));
        let snapshots = Snapshots::new(usize::from(layout.workers), clock.clone());
        let depths = Depths::default();
        let (core_ends, worker_ends, events) =
            wiring::wire(layout.cores, layout.workers, depths)
                .map_err(|e| cannot("cannot set up the rings", &e))?;
        let io = io_choice(config.io)?;
        let shared = Shared {
            clock: clock.clone(),
            snapshots: snapshots.clone(),
            read_only: ReadOnlyFlag::default(),
            watermarks: LogWatermarks::after_backup(layout.cores, backup::mark(&data_dir.path)?),
        };
        let log_hold = hold_log(&core_ends, &shared);
        let offload = Arc::new(Offload::new().map_err(|e| cannot("cannot start a thread", &e))?);
        let mut template = core_template(&data_dir, &layout, config)?;
        template.offload = Some(offload.clone());
        let cores = start_cores(&layout, io, &template, core_ends, &shared)?;
        let facts = facts(config, manifest.shards, manifest.key_seed()?, &layout);
        let executor = executor(config, layout.cores)?;
        let backups = NodeBackups {
            source: Source {
                data_dir: template.data_dir.clone(),
                manifest: data_dir.text.clone(),
                database: template.database,
                epoch: template.epoch,
                shards: manifest.shards,
                log_bytes_min: template.checkpoint_log_bytes,
                log_ends: events.log_ends.clone(),
                watermarks: shared.watermarks.clone(),
            },
            io,
        };
        let log = EventLogConfig {
            data_dir: template.data_dir.clone(),
            database: template.database,
            epoch: template.epoch,
            log_ends: events.log_ends.clone(),
        };
        let events = EventPlane::start(events, clock.clone(), open_log(log, io))
            .map_err(|e| cannot("cannot start the event plane", &e))?;
        let unknown =
            |failure: &Failure| end_process("the outcome of a commit is unknown", failure);
        let node = nodedb_control::node::Node::new(facts, clock, Some(executor), Box::new(unknown));
        // The node was just made, so nobody has plugged anything in.
        let _ = node.offload.set(offload);
        connect_consumers(&node, config, log_hold);
        let _ = node.streams.set(Arc::new(events.streams()));
        let _ = node.live.router.set(Arc::new(events.router()));
        let _ = node.backups.set(Box::new(backups));
        if let Some(files) = files {
            let _ = node.files.set(files);
        }
        if let Some(certificate) = &certificate {
            let _ = node.shared().tls.set(certificate.tls.clone());
        }
        let (pool, workers) = start_workers(worker_ends, &node, &snapshots, &layout, depths)?;
        let password = config.superuser_password.as_ref();
        let served = password.map_or(Ok(()), |file| set_password(&pool, file));
        let served = served.and_then(|()| check_listen(config, &node));
        let served = served.and_then(|()| sockets.serve(&pool, &node));
        let served = served.and_then(|addresses| Ok((addresses, node.shared().logins.pass()?)));
        let parts = Parts {
            jobs: events.schedule(scheduler(config, &node, pool)),
            workers,
            events,
            cores,
            _data_dir: data_dir,
        };
        match served {
            Ok((addresses, pass)) => {
                parts.jobs.start();
                log_start(config, &layout, addresses);
                Ok(Node {
                    addresses,
                    own_url: format!("ndb://{}?pass={pass}", addresses.native),
                    certificate,
                    parts: Some(parts),
                })
            }
            Err(failure) => {
                parts.stop()?;
                Err(failure)
            }
        }
    }

    /// By which this process reaches the node, whatever passwords there are.
    pub fn own_url(&self) -> &str {
        &self.own_url
    }

    pub fn addresses(&self) -> Addresses {
        self.addresses
    }

    /// Reads the certificate for TLS again, for connections from now on. When that fails, the old one
    /// stays in use and the log says why.
    pub fn reload_certificate(&self) {
        if let Some(certificate) = &self.certificate {
            certificate.reload();
        }
    }

    /// Ends sessions, lets cores finish what they have begun, and gives the lock back.
    pub fn stop(mut self) -> Result<()> {
        match self.parts.take() {
            Some(parts) => parts.stop(),
            None => Ok(()),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(parts) = self.parts.take() {
            // A caller that needs the outcome uses `stop`.
            let _ = parts.stop();
        }
    }
}

impl Parts {
    fn stop(self) -> Result<()> {
        tracing::info!("the server stops");
        self.jobs.stop();
        self.workers.stop();
        self.events.stop();
        let ends: Vec<Result<()>> = self.cores.into_iter().map(CoreThread::stop).collect();
        let end: Result<()> = ends.into_iter().collect();
        match &end {
            Ok(()) => tracing::info!("the server has stopped"),
            Err(failure) => tracing::error!("the server has stopped: {failure}"),
        }
        end
    }
}

/// Holds back all log until control knows the positions of its consumers.
fn hold_log(cores: &[CoreEnds], shared: &Shared) -> LogHold {
    let needed_from = shared.watermarks.consumers_from().clone();
    needed_from.store(0, std::sync::atomic::Ordering::Relaxed);
    LogHold {
        logged: cores[0].logged.clone(),
        needed_from,
    }
}

fn connect_consumers(node: &nodedb_control::node::Node, config: &Config, log_hold: LogHold) {
    let http = outbound::Http::new(config.consumers.outbound_allow.clone());
    // The node was just made, so nothing is set yet.
    let _ = node.sessions.consumers.log.set(log_hold);
    let _ = node.sessions.consumers.outbound.set(Box::new(http));
}

fn log_start(config: &Config, layout: &Layout, addresses: Addresses) {
    let settings: Vec<String> = config
        .given
        .iter()
        .map(|(name, value)| format!("{name} = {value}"))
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
    for (variable, similar) in &config.ignored {
        tracing::warn!(
            variable,
            similar,
            "an environment variable is not a setting and was ignored"
        );
    }
    let (pg, http, native) = (addresses.pg, addresses.http, addresses.native);
    tracing::info!(
        "connect with psql -h {} -p {} -U nodedb -d nodedb, ndb sql --url ndb://{}, or http://{}",
        near(pg).ip(),
        pg.port(),
        near(native),
        near(http)
    );
}

/// An address by which this machine reaches a socket that listens on all.
fn near(address: SocketAddr) -> SocketAddr {
    let ip = match address {
        SocketAddr::V4(v4) if v4.ip().is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        SocketAddr::V6(v6) if v6.ip().is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        known => known.ip(),
    };
    SocketAddr::new(ip, address.port())
}

/// Ends the process where going on could only make things worse. What was acknowledged is in the
/// log, and the next start finds there what became of the rest.
fn end_process(why: &str, failure: &Failure) {
    // Where nobody has begun a log, as in a test, it begins here.
    let _ = log::start(&log::LogConfig::default());
    let detail = failure.detail();
    tracing::error!(detail, "the server stops at once, {why}: {failure}");
    log::flush();
    std::process::abort();
}

pub(crate) fn random_word() -> Result<u64> {
    nodedb_control::random::random().map(u64::from_le_bytes)
}

fn facts(config: &Config, shards: u16, key_seed: u64, layout: &Layout) -> NodeConfig {
    // A quarter of the node's memory is the most that one statement may hold.
    let memory = usize::try_from(memory::of_node(config) / 4).unwrap_or(usize::MAX);
    NodeConfig {
        cores: layout.cores,
        shards,
        key_seed,
        statement_bytes_max: limits::STATEMENT_BYTES_MAX.min(memory),
        statement_memory_max: (4 * limits::STATEMENT_BYTES_MAX).min(memory),
        statements_memory_max: memory,
        load_bytes_min: limits::LOAD_BYTES_MIN,
        logging: config.logging,
    }
}

/// Threads for relational plans.
fn executor(config: &Config, cores: u16) -> Result<Executor> {
    let files = temporary::files(config, cores)
        .map_err(|e| cannot("cannot use the folder for temporary files", &e))?;
    let config = ExecutorConfig {
        threads: usize::from((processors() / 2).clamp(1, 16)),
        queries_max: QUERIES_MAX,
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
fn open_log(config: EventLogConfig, io: IoChoice) -> OpenEventLog {
    Box::new(move || {
        let io = run::open_io(io, None)?;
        let log = LogReader::open(config.clone(), io)?;
        Ok(Box::new(log) as Box<dyn EventLog>)
    })
}

/// The settings that all cores share.
fn core_template(data_dir: &DataDir, layout: &Layout, settings: &Config) -> Result<CoreConfig> {
    let manifest = &data_dir.manifest;
    let mut config = CoreConfig::new(
        CoreId(0),
        layout.cores,
        manifest.shards,
        data_dir.path.clone(),
    );
    config.database = manifest.database_id()?;
    config.space = manifest.space();
    config.epoch = next_epoch(&data_dir.path.join("wal"))?;
    if let Some(bytes) = settings.checkpoint_log {
        config.checkpoint_log_bytes = bytes;
    }
    if let Some(bytes) = settings.backup_log {
        config.backup_log_bytes = bytes;
    }
    // Statements have a quarter, and the process needs some for itself. The rest is for data.
    let memory = usize::try_from(memory::of_node(settings)).unwrap_or(usize::MAX);
    let of_core =
        (memory / 4 * 3).saturating_sub(limits::PROCESS_BYTES) / usize::from(layout.cores);
    config.data_bytes_max = of_core.saturating_sub(limits::CORE_BUFFER_BYTES);
    config.buffer_pool_bytes_max =
        (config.data_bytes_max / 3 * 2).max(limits::BUFFER_POOL_BYTES_MIN);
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
            pin_to: layout.is_roomy().then_some(usize::from(core.0)),
        };
        let tx = tx.clone();
        let notify = move || {
            // The receiver waits for every core.
            let _ = tx.send(());
        };
        let broken = move |failure: &Failure| {
            end_process(&format!("core {core} cannot go on"), failure);
        };
        let started = CoreThread::start(config, thread, ends, shared.clone(), notify, broken);
        threads.push(started.map_err(|e| cannot("cannot start a core", &e))?);
    }
    for _ in &threads {
        rx.recv()
            .map_err(|_| Failure::internal("a core ended before it began"))?;
    }
    if threads.iter().all(CoreThread::is_ready) {
        return Ok(threads);
    }
    // One of them says why it ended.
    let ends: Vec<Result<()>> = threads.into_iter().map(CoreThread::stop).collect();
    let end: Result<()> = ends.into_iter().collect();
    Err(end
        .err()
        .unwrap_or_else(|| Failure::internal("a core ended before it began")))
}

fn start_workers(
    ends: Vec<WorkerEnds>,
    node: &Arc<nodedb_control::node::Node>,
    snapshots: &Arc<Snapshots>,
    layout: &Layout,
    depths: Depths,
) -> Result<(Pool, Threads)> {
    let config = PoolConfig {
        streams_max: depths.streams,
        spin_ns: if layout.is_roomy() { SPIN_NS } else { 0 },
        spreads: layout.is_filled(),
    };
    let (pool, threads) = pool::start(ends, node, snapshots, config)
        .map_err(|e| cannot("cannot start the control plane", &e))?;
    let (tx, rx) = mpsc::channel();
    pool.submit_to_first(Box::new(move |worker| {
        Box::pin(async move {
            // The receiver waits below.
            let _ = tx.send(boot::boot(&worker).await);
        })
    }))?;
    let booted = rx.recv().unwrap_or_else(|_| {
        Err(Failure::internal(
            "the control plane ended while it started",
        ))
    });
    match booted {
        Ok(()) => Ok((pool, threads)),
        Err(failure) => {
            threads.stop();
            Err(failure)
        }
    }
}

/// Background jobs run on the first worker.
fn scheduler(config: &Config, node: &nodedb_control::node::Node, pool: Pool) -> Scheduler {
    let spawn = Box::new(move |task| pool.submit_to_first(task));
    jobs::scheduler(config, node.clock.time().clone(), spawn)
}

/// Fails with 28000 when others than this machine could use the node as they like, or listen.
fn check_listen(config: &Config, node: &nodedb_control::node::Node) -> Result<()> {
    if config.listen.is_loopback() {
        return Ok(());
    }
    let refused = |why: &str| {
        let message = format!("refusing to listen on {}: {why}", config.listen);
        Err(Failure::new(SqlState::InvalidAuthorization, message))
    };
    if node.shared().tls.get().is_none() {
        return refused("connections would not be encrypted")
            .map_err(|f| f.with_hint("Give a certificate with --tls-cert and --tls-key."));
    }
    match node.catalog.load().owner().password.is_some() {
        true => {
            node.is_on_network
                .store(true, std::sync::atomic::Ordering::Relaxed);
            Ok(())
        }
        false => refused("the superuser has no password").map_err(|f| {
            f.with_hint(
                "Start it on 127.0.0.1 and run ndb passwd, or give --superuser-password-file.",
            )
        }),
    }
}

/// Gives the superuser the password that the first line of a file says.
fn set_password(pool: &Pool, file: &Path) -> Result<()> {
    let text = std::fs::read_to_string(file);
    let text = text.map_err(|e| cannot(&format!("cannot read {}", file.display()), &e))?;
    let password = text.lines().next().unwrap_or_default().to_owned();
    if password.is_empty() {
        let message = format!("{} has no password in its first line", file.display());
        return Err(Failure::new(SqlState::InvalidParameterValue, message));
    }
    let (told, telling) = std::sync::mpsc::channel();
    pool.submit_to_first(Box::new(move |worker| {
        Box::pin(async move {
            // The receiver waits below.
            let _ = told.send(login::set_password(&worker, password).await);
        })
    }))?;
    let set = telling.recv();
    set.unwrap_or_else(|_| {
        Err(Failure::internal(
            "the control plane ended while it started",
        ))
    })
}

/// Sockets that are bound and not yet served, so that a port in use is found before anything else
/// is done.
struct Sockets {
    pg: TcpListener,
    http: TcpListener,
    native: TcpListener,
    resp: Option<TcpListener>,
    points: Option<TcpListener>,
    replies_kept: Duration,
    origins: http::Origins,
}

impl Sockets {
    fn bind(config: &Config) -> Result<Sockets> {
        let bind = |port: u16, flag: &str| -> Result<TcpListener> {
            let address = SocketAddr::new(config.listen, port);
            let socket = TcpListener::bind(address).map_err(|e| {
                cannot(&format!("cannot listen on {address}"), &e).with_hint(format!(
                    "Choose another port with {flag}. Port 0 picks a free one."
                ))
            })?;
            socket
                .set_nonblocking(true)
                .map_err(|e| cannot("cannot set up a socket", &e))?;
            Ok(socket)
        };
        Ok(Sockets {
            pg: bind(config.pg_port, "--pg-port")?,
            http: bind(config.http_port, "--http-port")?,
            native: bind(config.native_port, "--native-port")?,
            resp: config
                .resp_port
                .map(|port| bind(port, "--resp-port"))
                .transpose()?,
            points: config
                .points_port
                .map(|port| bind(port, "--points-port"))
                .transpose()?,
            replies_kept: config.reply_retention,
            origins: config.http_allow_origin.clone(),
        })
    }

    /// Lets clients in.
    fn serve(self, pool: &Pool, node: &Arc<nodedb_control::node::Node>) -> Result<Addresses> {
        let local = |socket: &TcpListener| {
            let address = socket.local_addr();
            address.map_err(|e| cannot("cannot read a socket's address", &e))
        };
        let addresses = Addresses {
            pg: local(&self.pg)?,
            http: local(&self.http)?,
            native: local(&self.native)?,
            resp: self.resp.as_ref().map(local).transpose()?,
            points: self.points.as_ref().map(local).transpose()?,
        };
        accept(self.pg, pool, node, |stream, worker| async move {
            if let Ok(secret) = nodedb_control::random::random() {
                pgwire::connection::serve(stream, worker, secret).await;
            }
        })?;
        accept(self.native, pool, node, native::serve)?;
        if let Some(socket) = self.resp {
            accept(socket, pool, node, resp::serve)?;
        }
        if let Some(socket) = self.points {
            accept(socket, pool, node, line::tcp::serve)?;
        }
        let (http, serving, node) = (self.http, pool.clone(), node.clone());
        let (replies_kept, origins) = (self.replies_kept, self.origins);
        pool.submit_to_first(Box::new(move |_| {
            Box::pin(async move {
                let listener = tokio::net::TcpListener::from_std(http)
                    .expect("the worker's runtime can watch a socket");
                // It ends when the node stops.
                let _ = http::serve(listener, serving, node, replies_kept, origins).await;
            })
        }))?;
        Ok(addresses)
    }
}

/// Accepts the connections of a socket on the first worker, until the node stops.
fn accept<F, W>(
    socket: TcpListener,
    pool: &Pool,
    node: &Arc<nodedb_control::node::Node>,
    serve: F,
) -> Result<()>
where
    F: Fn(tokio::net::TcpStream, Rc<Worker>) -> W + Clone + Send + 'static,
    W: Future<Output = ()> + 'static,
{
    let (workers, node) = (pool.clone(), node.clone());
    pool.submit_to_first(Box::new(move |_| {
        Box::pin(async move {
            let listener = tokio::net::TcpListener::from_std(socket)
                .expect("the worker's runtime can watch a socket");
            nodedb_protocol::accept(listener, workers, node, serve).await;
        })
    }))
}
