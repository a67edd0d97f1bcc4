//! The Raft thread of a node, and what the server does with it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use nodedb_bridge::clock::{Clock, Snapshots, TimeSource};
use nodedb_bridge::flow::Flow;
use nodedb_bridge::replica::{Difference, NO_MAJORITY, NodeInfo, RaftEnds};
use nodedb_encryption::Key;
use nodedb_types::{CommitTs, Failure, Result, SqlState};
use openraft::{SnapshotPolicy, StepDownPolicy};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot, watch};

use crate::ancestry::Ancestry;
use crate::driver::{Driver, Order};
use crate::groups::{Links, Route};
use crate::identity::{ADDRESS_FILE, Incarnation, random, write_file};
use crate::keepalive::Dial;
use crate::keyring::{Keyring, Trust};
use crate::link::{Faults, Link, SplitEntry};
use crate::machine::Machine;
use crate::raft_log::RaftLog;
use crate::shared::{Cores, Event, Host, LEASE, Profile, Progress, Raft, STATUS_AGE_MAX, Shared};
use crate::transport::{Client, Network};
use crate::types::{NodeId, lock};
use crate::version::too_old;
use crate::wire::{
    self, ClientAddresses, Foreign, Member, Purpose, Request, Response, Rotation, Stream,
};
use crate::{check, greeting, key_delivery, monitor, rotation, serve, snapshot};

/// The interval between heartbeats. Several fit into a lease, so a late one does not end the tenure.
const HEARTBEAT_MS: u64 = 200;
/// How long a node that stops waits for its successor to take over.
const HANDOVER_MAX: Duration = Duration::from_secs(1);
/// How long a read on a follower waits for a leader and for the follower to catch up.
const READ_POINT_MAX: Duration = Duration::from_secs(5);

pub struct ClusterConfig {
    pub data_dir: PathBuf,
    /// The data key, if the directory is encrypted.
    pub key: Option<Key>,
    /// The socket on which this node listens for the other nodes.
    pub listener: std::net::TcpListener,
    pub address: String,
    /// The address of a member, through which a node without data finds the others.
    pub contact: Option<String>,
    pub clients: ClientAddresses,
    /// Bytes of the Raft log that are kept for nodes that are behind.
    pub log_bytes_max: u64,
    pub time: Arc<dyn TimeSource>,
    pub faults: Faults,
    /// The highest cluster version that the node supports.
    pub version_max: u16,
    /// Whether the node must be a read replica. A replica also stays one if this is false.
    pub is_replica: bool,
}

/// The server's handle for controlling the Raft thread. Its methods block. The server calls them from the thread that
/// starts and stops the cores.
pub struct Cluster {
    handle: Handle,
    driver: Option<tokio::task::JoinHandle<()>>,
    stop: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

/// A handle to the cluster for listeners and sessions. It can be used from any runtime.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) runtime: runtime::Handle,
    orders: Arc<Mutex<Option<mpsc::Sender<Order>>>>,
    /// The connection for read points, and the last one with the time at which it was asked for.
    reads: Arc<tokio::sync::Mutex<Reads>>,
    checking: Arc<tokio::sync::Mutex<()>>,
    links: Arc<Links>,
}

/// A connection on which another node relays a client to this one.
pub struct Relayed {
    pub stream: Stream,
    /// The user of the stream must count its bytes here.
    pub flow: Arc<Flow>,
    /// The group of the other node, unless it is this node's. The directory must still admit it.
    pub other_group: Option<Incarnation>,
    /// Completes when the other node stops answering or is removed.
    pub lost: BoxFuture<'static, ()>,
}

#[derive(Default)]
struct Reads {
    client: Option<Client>,
    last: Option<(Instant, CommitTs, u64)>,
}

const REPLACE_HINT: &str =
    "Remove this node from its cluster, and join again with an empty data directory.";

/// Converts an I/O error on a file in the Raft folder ([`crate::FOLDER`]) to a failure.
pub fn failure(error: &io::Error) -> Failure {
    let code = match error.kind() {
        io::ErrorKind::InvalidData => SqlState::DataCorrupted,
        io::ErrorKind::Unsupported => SqlState::FormatVersion,
        io::ErrorKind::StorageFull => SqlState::DiskFull,
        _ => SqlState::IoError,
    };
    let failure = Failure::new(code, format!("cannot use the Raft log: {error}"));
    match code {
        SqlState::DataCorrupted => failure.with_hint(REPLACE_HINT),
        _ => failure,
    }
}

/// Opens the Raft log of a data directory. If a crash interrupted the installation of a Raft snapshot, this also
/// finishes the installation.
pub fn open_log(data_dir: &Path, key: Option<&Key>) -> io::Result<RaftLog> {
    let log = RaftLog::open(
        &data_dir.join(crate::FOLDER),
        &data_dir.join(crate::LOG_END_FILE),
        key,
    )?;
    snapshot::complete(data_dir, &log)?;
    Ok(log)
}

fn raft_config() -> openraft::Config {
    let lease_ms = LEASE.as_millis() as u64;
    openraft::Config {
        cluster_name: "nodedb".to_owned(),
        heartbeat_interval: HEARTBEAT_MS,
        heartbeat_min_interval: Some(HEARTBEAT_MS / 2),
        election_timeout_min: lease_ms / 2,
        election_timeout_max: lease_ms,
        quorum_loss_probe_interval: Some(2 * lease_ms),
        enable_pre_vote: Some(true),
        // The monitor turns elections on, saves snapshots and truncates the log.
        enable_elect: false,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX / 2,
        // Only the driver transfers the lead, after it has ended the lease.
        removed_leader_step_down: StepDownPolicy::Never,
        enable_leader_restore: Some(false),
        // An outdated follower gets its lost entries again. It does not vote meanwhile (R9).
        allow_log_reversion: Some(true),
        backoff: Some("50ms 100ms 200ms".to_owned()),
        ..openraft::Config::default()
    }
}

fn open(config: &ClusterConfig, host: Box<dyn Host>) -> io::Result<Shared> {
    let dir = config.data_dir.join(crate::FOLDER);
    let keyring = Keyring::read(&dir, config.key.as_ref())?;
    let log = open_log(&config.data_dir, config.key.as_ref())?;
    let saved = log.marks().saved;
    if saved.log_id.is_none() && config.data_dir.join("manifest").try_exists()? {
        return Err(crate::types::invalid("its files are missing"));
    }
    keyring.check(&saved.members)?;
    let (cluster, node) = (keyring.newest.cluster, keyring.newest.node);
    let group = keyring.home.group;
    let ancestry = Ancestry::open(&dir, &keyring.newest, &log)?;
    let progress = Progress::default();
    let inherited = log.last_log_id().map_or(0, |id| id.index);
    progress.inherited.store(inherited, Ordering::SeqCst);
    // A full disk must not prevent a start. Only `ndb cluster` reads this.
    let _ = write_file(&dir.join(ADDRESS_FILE), &config.address);
    Ok(Shared {
        view: Default::default(),
        trust: watch::Sender::new(Arc::new(Trust::new(keyring, saved.members.clone())?)),
        ancestry,
        profile: Profile {
            cluster,
            group,
            node,
            process: u64::from_le_bytes(random()?),
            started: Instant::now(),
            address: config.address.clone(),
            clients: config.clients.clone(),
            version_max: config.version_max,
        },
        data_dir: config.data_dir.clone(),
        time: config.time.clone(),
        host,
        faults: config.faults,
        log,
        raft: OnceLock::new(),
        committed: watch::Sender::new(saved.clone()),
        resumable: Mutex::new(saved),
        cores: Mutex::default(),
        progress,
        tunnels: Default::default(),
        keepalives: Default::default(),
        peers: Mutex::default(),
        snapshots: snapshot::Transfers::new(&config.data_dir),
        handed_over: Mutex::default(),
        changing: Default::default(),
    })
}

/// Fails if the Raft log needs a higher cluster version than the node supports, or gives the node another role.
fn check_log(shared: &Shared, config: &ClusterConfig) -> Result<()> {
    if shared.log.version() > config.version_max {
        return Err(too_old(shared.log.version(), config.version_max));
    }
    let members = shared.log.marks().saved.members;
    if config.is_replica
        && members
            .get_node(&shared.id())
            .is_some_and(|own| !own.is_replica)
    {
        let message = format!(
            "node {} is a voter, and cannot become a read replica",
            shared.id()
        );
        return Err(Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
            .with_hint("Start without --no-vote, or remove the node and join with an empty data directory."));
    }
    Ok(())
}

async fn start_tasks(shared: &Arc<Shared>, config: ClusterConfig) -> io::Result<()> {
    let settings = Arc::new(raft_config().validate().map_err(io::Error::other)?);
    let (network, machine) = (Network(shared.clone()), Machine(shared.clone()));
    let raft = Raft::new(shared.id(), settings, network, shared.log.clone(), machine);
    let raft = raft.await.map_err(io::Error::other)?;
    shared.raft.get_or_init(|| raft);
    config.listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(config.listener)?;
    tokio::spawn(serve::accept(shared.clone(), listener));
    tokio::spawn(monitor::run(shared.clone(), config.log_bytes_max));
    tokio::spawn(monitor::watch_tunnels(shared.clone()));
    tokio::spawn(greeting::keep_ancestry(shared.clone()));
    tokio::spawn(greeting::announce(shared.clone(), config.contact));
    tokio::spawn(rotation::follow(shared.clone()));
    if shared.profile.group.group == 0 {
        tokio::spawn(key_delivery::run(shared.clone()));
    }
    Ok(())
}

impl Cluster {
    /// Starts Raft for a data directory that [`crate::admin::init`] or [`crate::admin::join`] has prepared. Fails with XX001 if its
    /// log is damaged, and with 55N01 if it needs a higher cluster version.
    pub fn start(config: ClusterConfig, host: Box<dyn Host>) -> Result<Cluster> {
        let shared = Arc::new(open(&config, host).map_err(|error| failure(&error))?);
        check_log(&shared, &config)?;
        let start = || {
            let mut builder = runtime::Builder::new_current_thread();
            let runtime = builder.enable_all().thread_name("ndb-raft-files").build()?;
            runtime.block_on(start_tasks(&shared, config))?;
            let handle = Handle {
                shared: shared.clone(),
                runtime: runtime.handle().clone(),
                orders: Arc::default(),
                reads: Arc::default(),
                checking: Arc::default(),
                links: Arc::default(),
            };
            let (stop, stopped) = oneshot::channel();
            let thread = std::thread::Builder::new().name("ndb-raft".to_owned());
            let thread = thread.spawn(move || {
                nodedb_bridge::schedule::prompt();
                // The sender says it by being dropped. Raft's tasks end with the runtime, as in a crash.
                let _ = runtime.block_on(stopped);
                runtime.shutdown_timeout(HANDOVER_MAX);
                shared.log.close();
                // A failure only loses what this node has seen of the others in its last seconds.
                let _ = shared.ancestry.save();
            })?;
            Ok(Cluster {
                handle,
                driver: None,
                stop: Some((stop, thread)),
            })
        };
        start().map_err(|error| failure(&error))
    }

    pub fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Whether the node has data. It is false on a node that has joined and waits for its first snapshot.
    pub fn has_data(&self) -> bool {
        self.handle.shared.has_data()
    }

    /// Waits up to two seconds until the other nodes have seen this start. They then recognize any earlier copy of this
    /// node (R9).
    pub fn introduce(&self) {
        let (runtime, shared) = (&self.handle.runtime, self.handle.shared.clone());
        // A panic was reported where it happened.
        let _ = futures::executor::block_on(runtime.spawn(greeting::introduce(shared)));
    }

    /// Connects the cores to Raft after they have replayed their WALs. They act as a follower until
    /// [`Cluster::begin_tenure`] is called. Fails with XX001 if the data files are older than the Raft log (R9).
    pub fn attach(
        &mut self,
        ends: RaftEnds,
        clock: Arc<Clock>,
        snapshots: Arc<Snapshots>,
    ) -> Result<()> {
        assert!(self.driver.is_none(), "the last cores were detached");
        assert!(self.has_data(), "the cores start after the first snapshot");
        let shared = self.handle.shared.clone();
        if let Some((shard, has, had)) = shared.ancestry.older_shard(&ends.replica.durable_lsns()) {
            let message = format!(
                "records {} to {had} of shard {shard} are missing from the folders wal and store",
                has + 1
            );
            return Err(Failure::new(SqlState::DataCorrupted, message)
                .with_detail("The data files are older than the Raft log.")
                .with_hint(REPLACE_HINT));
        }
        let position = lock(&shared.resumable).clone();
        shared.progress.applied.send_replace(position.index());
        shared.progress.closed.store(0, Ordering::SeqCst);
        *lock(&shared.cores) = Some(Arc::new(Cores {
            replica: ends.replica.clone(),
            clock: clock.clone(),
            snapshots,
            low: ends.low.clone(),
            wakes: ends.core_wakes.clone(),
        }));
        let mut link = Link::new(ends, clock, position.index(), position.sequence);
        link.faults = shared.faults;
        let (sender, orders) = mpsc::channel(4);
        *lock(&self.handle.orders) = Some(sender);
        self.driver = Some(self.handle.runtime.spawn(async move {
            let driver = Driver::new(shared.clone(), link, position);
            if let Err(error) = driver.run(orders).await {
                shared.host.tell(Event::Failed(failure(&error)));
            }
        }));
        Ok(())
    }

    fn order(&self, order: Order) {
        let orders = lock(&self.handle.orders).clone();
        // A driver that has failed has said so.
        let _ = orders.map(|orders| orders.blocking_send(order));
    }

    /// Proposes the Raft entry that begins this node's tenure as leader. Afterwards, either all cores start to accept
    /// writes, or this node stops leading.
    pub fn begin_tenure(&self) {
        self.order(Order::BeginTenure);
    }

    /// Ends this node's tenure as leader, and asks the node `to` to take over. With `None`, the most suitable node is
    /// asked.
    pub fn hand_over(&self, to: Option<NodeId>) {
        let (done, over) = oneshot::channel();
        self.order(Order::HandOver(to, done));
        // As in `order`.
        let _ = over.blocking_recv();
    }

    /// Proposes the entry at which the replicas of a split leave, after all that the cores have proposed so far. It returns
    /// when that is done, or when the tenure is over.
    pub fn log_split(&self, split: SplitEntry) {
        let (proposed, waited) = oneshot::channel();
        self.order(Order::Split(split, proposed));
        // Nothing is ever sent.
        let _ = waited.blocking_recv();
    }

    /// Disconnects the cores from Raft. If this node leads, its tenure as leader ends.
    pub fn detach(&mut self) {
        let cores = lock(&self.handle.shared.cores).take();
        *lock(&self.handle.orders) = None;
        if let Some(driver) = self.driver.take() {
            // A panic was reported where it happened.
            let _ = futures::executor::block_on(driver);
        }
        if let Some(cores) = cores {
            (self.handle.shared.ancestry).note_lsns(cores.replica.durable_lsns());
        }
    }

    /// Stops Raft and closes its log. Dropping the value does that too.
    pub fn stop(&mut self) {
        self.detach();
        // The successor may need this node's vote, and its last entries.
        let (shared, began) = (&self.handle.shared, Instant::now());
        while lock(&shared.handed_over).is_some_and(|(_, at)| at.elapsed() < 3 * HANDOVER_MAX)
            && shared.other_leader().is_none()
            && began.elapsed() < HANDOVER_MAX
        {
            // reason: the node stops, and this thread has nothing else to do.
            std::thread::sleep(Duration::from_millis(5));
        }
        if let Some((stop, thread)) = self.stop.take() {
            drop(stop);
            // As above.
            let _ = thread.join();
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Counts a task that waits for the cores.
struct Waiting<'a>(&'a Shared);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.progress.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

fn unavailable(why: impl std::fmt::Display) -> Failure {
    Failure::new(SqlState::CannotConnectNow, why.to_string())
}

impl Handle {
    pub fn id(&self) -> NodeId {
        self.shared.id()
    }

    /// Returns the cluster's members, with the latest information that this node has about each.
    pub fn nodes(&self) -> Vec<NodeInfo> {
        describe(self.shared.shown_members())
    }

    /// Returns the oldest MVCC snapshot that each other node may still use. It is `None` unless the node has just reported it.
    pub fn oldest_snapshots(&self) -> Vec<Option<CommitTs>> {
        let oldest = |member: Member| {
            let status = member.status.filter(|_| member.is_reachable)?;
            status.release.oldest_snapshot.map(CommitTs)
        };
        let members = self.shared.members().into_iter();
        let others = members.filter(|member| member.id != self.id());
        others.map(oldest).collect()
    }

    /// Returns the id of the cluster's leader. Returns `None` if the leader is unknown, is unreachable, or is this node.
    pub fn leader(&self) -> Option<NodeId> {
        self.shared.view.borrow().leader
    }

    /// Waits until the node `leader` stops being the leader or becomes unreachable, as reported by [`Handle::leader`].
    pub async fn leader_lost(&self, leader: NodeId) {
        let mut view = self.shared.view.subscribe();
        // The sender lives as long as `self`.
        let _ = view.wait_for(|view| view.leader != Some(leader)).await;
    }

    /// Waits until a node that has just connected stops answering or is removed.
    ///
    /// The connection counts as an answer, so the wait lasts at least three seconds. If the node has restarted, the last
    /// answer of its old process may expire before the new process gives its first one.
    async fn node_lost(&self, node: NodeId) {
        // reason: an answer is valid for this long.
        tokio::time::sleep(STATUS_AGE_MAX).await;
        let mut view = self.shared.view.subscribe();
        // As above.
        let _ = view.wait_for(|view| !view.reachable.contains(&node)).await;
    }

    /// Raft's term. Each election raises it.
    pub fn term(&self) -> u64 {
        self.shared.metrics(|metrics| metrics.current_term)
    }

    /// The newest timestamp up to which this follower has applied all commits.
    pub fn closed(&self) -> CommitTs {
        CommitTs(self.shared.progress.closed.load(Ordering::SeqCst))
    }

    /// Returns how long this node's writes to the Raft log have taken, each with its sync.
    pub fn log_syncs(&self) -> nodedb_bridge::latency::Latencies {
        self.shared.log.syncs()
    }

    /// Returns an upper bound on the cluster's commit timestamps. It covers the Raft entries committed since this node
    /// started.
    pub fn ceiling(&self) -> CommitTs {
        CommitTs(self.shared.progress.ceiling.load(Ordering::SeqCst))
    }

    /// Opens a connection to the leader, over which this follower relays the traffic of one client. The caller
    /// must count its bytes in the flow.
    pub async fn dial_relay(&self, leader: NodeId) -> io::Result<(Stream, Arc<Flow>)> {
        let stream = self.shared.connect(leader, Purpose::Relay).await?;
        let flow = self.shared.tunnels.watch(leader, &stream)?;
        Ok((stream, flow))
    }

    /// Accepts a connection on which another node relays one of its clients (see [`Handle::dial_relay`] and
    /// [`Handle::dial_group`]). Fails unless that node is a reachable member, or belongs to another group.
    pub async fn accept_relay(&self, socket: TcpStream) -> io::Result<Relayed> {
        let shared = &self.shared;
        let greeted = wire::within(wire::CONNECT_MAX, serve::greet(shared, socket)).await?;
        let stream = greeted.stream;
        let foreign = (greeted.foreign).filter(|from| from.group.group != self.group().group);
        let (flow, lost) = if let Some(from) = foreign {
            (shared.keepalives).watch(&self.runtime, from, &stream, None)?
        } else {
            let shown = greeted.credential.filter(|shown| {
                shared.trust().accepts(shown)
                    && shared.view.borrow().reachable.contains(&shown.node)
            });
            let (own, node) = (
                self.clone(),
                shown.ok_or(io::ErrorKind::PermissionDenied)?.node,
            );
            let lost: BoxFuture<'static, ()> = Box::pin(async move { own.node_lost(node).await });
            (shared.tunnels.watch(node, &stream)?, lost)
        };
        Ok(Relayed {
            stream,
            flow,
            other_group: foreign.map(|from| from.group),
            lost,
        })
    }

    /// Replaces the cluster's keys. Fails with 55000 if that is not possible now, and with 57P03 unless this node leads.
    pub async fn rotate_keys(&self) -> Result<Rotation> {
        let shared = self.shared.clone();
        let rotate = async move {
            loop {
                match rotation::rotate(&shared, None).await {
                    Ok(Response::Retry(_)) if shared.leading().is_some() => {}
                    answered => return answered,
                }
                // reason: another change of the members is about to end.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let answered = self.runtime.spawn(rotate).await.map_err(unavailable)?;
        let rotation = answered.map_err(unavailable)?.into_rotation();
        rotation.map_err(|other| match *other {
            Response::Refused(why) => Failure::new(SqlState::ObjectNotInPrerequisiteState, why),
            other => unavailable(other.unexpected()),
        })
    }

    /// Waits until this follower has applied every commit that was acknowledged before the call. Returns a timestamp at
    /// which all these commits are visible. Fails with 57P03 after 5 seconds.
    pub async fn read_point(&self) -> Result<CommitTs> {
        let (own, asked) = (self.clone(), Instant::now());
        let wait = async move {
            let (timestamp, index) = own.ask_read_point(asked).await;
            let progress = &own.shared.progress;
            progress.waiters.fetch_add(1, Ordering::Relaxed);
            let _waiting = Waiting(&own.shared);
            progress.wanted.notify_one();
            let mut applied = progress.applied.subscribe();
            let reached = applied.wait_for(|applied| *applied >= index).await;
            reached.map(|_| timestamp).map_err(io::Error::other)
        };
        let task = self.runtime.spawn(wire::within(READ_POINT_MAX, wait));
        let late = || unavailable("this follower cannot reach a leader, or is too far behind it");
        task.await.ok().and_then(Result::ok).ok_or_else(late)
    }

    /// One request serves all callers that were waiting when it was sent.
    async fn ask_read_point(&self, asked: Instant) -> (CommitTs, u64) {
        let reads = &mut *self.reads.lock().await;
        loop {
            if let Some((_, timestamp, index)) = reads.last.filter(|(sent, ..)| *sent > asked) {
                return (timestamp, index);
            }
            if let Some((leader, _)) = self.shared.other_leader() {
                reads.client.take_if(|client| client.target != leader);
                let client =
                    (reads.client).get_or_insert_with(|| Client::new(&self.shared, leader));
                let sent = Instant::now();
                if let Ok(Response::ReadPoint { timestamp, index }) =
                    client.ask(Request::ReadPoint).await
                {
                    reads.last = Some((sent, CommitTs(timestamp), index));
                    continue;
                }
            }
            // reason: there is no leader yet.
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Begins a new segment of the Raft log, and waits until the periodic truncation has removed the earlier ones.
    /// Returns false if they are still needed after a while.
    pub async fn purge_log(&self) -> bool {
        const PURGE_WAIT_MAX: Duration = Duration::from_secs(15);
        let log = self.shared.log.clone();
        let purged = async move {
            let first = log.switch_segment();
            while log.oldest_segment() < first {
                // reason: the truncation is periodic work.
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            // The writer removes the files before it confirms a later record.
            log.change_marks(|_| {}).wait().await
        };
        let in_time = async move { wire::within(PURGE_WAIT_MAX, purged).await.is_ok() };
        self.runtime.spawn(in_time).await.unwrap_or(false)
    }

    /// Runs `CHECK CLUSTER` on the leader: compares every other node's rows with its own, and returns the differences.
    /// Commits wait while the leader hashes its rows.
    pub async fn check(&self) -> Result<Vec<Difference>> {
        let own = self.clone();
        let check = async move {
            let _alone = own.checking.lock().await;
            let mut index = own.shared.progress.check_index.subscribe();
            let orders = lock(&own.orders).clone();
            let orders = orders.ok_or(io::ErrorKind::NotConnected)?;
            orders
                .send(Order::Check)
                .await
                .map_err(|_| io::ErrorKind::NotConnected)?;
            drop(orders);
            let logged = async { index.changed().await.map_err(io::Error::other) };
            wire::within(READ_POINT_MAX, logged).await?;
            let index = *index.borrow();
            check::compare(&own.shared, index).await
        };
        let checked = self.runtime.spawn(check).await.map_err(unavailable)?;
        checked.map_err(|error| unavailable(format!("the cluster was not checked: {error}")))
    }
}

/// Ends a task when its caller stops waiting.
struct Abort(tokio::task::AbortHandle);

impl Drop for Abort {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The other Raft groups of the cluster.
impl Handle {
    /// The id of the cluster, which all its groups share.
    pub fn cluster_id(&self) -> u64 {
        self.shared.profile.cluster
    }

    /// The Raft group of this node.
    pub fn group(&self) -> Incarnation {
        self.shared.profile.group
    }

    /// The newest generation of keys that a member of this group has confirmed, with the fingerprint of that certificate.
    pub fn certificate_of(&self, node: NodeId) -> Option<(u32, String)> {
        let members = self.shared.committed.borrow().members.clone();
        let (generation, fingerprint) = members.get_node(&node)?.certificates.last_key_value()?;
        Some((*generation, fingerprint.clone()))
    }

    /// Whether this is a group 0 that was recovered without another group, and so takes the directory from its own data.
    pub fn keeps_directory(&self) -> bool {
        self.shared.trust().keyring.home.keeps_directory
    }

    /// Runs work on the Raft thread, whose runtime has the connections.
    async fn with_links<T: Send + 'static, F>(
        &self,
        work: impl FnOnce(Arc<Shared>, Arc<Links>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let task = (self.runtime).spawn(work(self.shared.clone(), self.links.clone()));
        let _abort = Abort(task.abort_handle());
        task.await.map_err(unavailable)?
    }

    /// Sends a request to the control plane of a group's leader, and returns the answer. Fails with 57P03 if the request
    /// was not delivered within 5 seconds, and with 40003 if the answer was lost. Dropping the future cancels the request.
    pub async fn ask_group(&self, route: Route, request: Vec<u8>) -> Result<Vec<u8>> {
        let ask = |shared: Arc<Shared>, links: Arc<Links>| async move {
            links.ask(&shared, &route, request).await
        };
        self.with_links(ask).await
    }

    /// Returns the id and the address of a group's leader. Fails with 57P03 if none answers within 5 seconds.
    pub async fn group_leader(&self, route: Route) -> Result<(NodeId, String)> {
        let find = |shared: Arc<Shared>, links: Arc<Links>| async move {
            links.leader(&shared, &route).await
        };
        self.with_links(find).await
    }

    /// Returns the members of a group, as the first of its nodes that answers knows them. Fails with 57P03 if none does.
    pub async fn group_nodes(&self, route: Route) -> Result<Vec<NodeInfo>> {
        let ask = |shared: Arc<Shared>, _| async move {
            crate::groups::members(&shared, &route).await.map(describe)
        };
        self.with_links(ask).await
    }

    /// Opens a connection for one relayed client to a node of another group. The caller must count its bytes in the flow,
    /// which breaks when that node stops answering.
    pub async fn dial_group(
        &self,
        group: Incarnation,
        node: NodeId,
        address: String,
    ) -> io::Result<(Stream, Arc<Flow>)> {
        let shared = self.shared.clone();
        let stream = (shared.dial_group(group, node, &address, Purpose::Relay)).await?;
        let dial: Dial = Box::new(move || {
            let (shared, address) = (shared.clone(), address.clone());
            Box::pin(
                async move { (shared.dial_group(group, node, &address, Purpose::Requests)).await },
            )
        });
        let (keepalives, to) = (&self.shared.keepalives, Foreign { group, node });
        let (flow, _) = keepalives.watch(&self.runtime, to, &stream, Some(dial))?;
        Ok((stream, flow))
    }
}

/// Converts the cluster's members to the form that is shown to users.
pub fn describe(members: Vec<Member>) -> Vec<NodeInfo> {
    let node = |member: Member| {
        let status = member.status.as_ref();
        let recent = status.filter(|_| member.is_reachable);
        NodeInfo {
            id: member.id,
            role: match (member.is_leader, member.is_voter) {
                (true, _) if member.problem() != Some(NO_MAJORITY) => "leader",
                (_, true) => "follower",
                _ if member.record.is_replica => "replica",
                _ => "learner",
            },
            pg: status.map(|status| status.clients.pg.clone()),
            http: status.map(|status| status.clients.http.clone()),
            native: status.map(|status| status.clients.native.clone()),
            lag_entries: recent.map(|status| status.committed.saturating_sub(status.applied)),
            lag_seconds: recent.map(|status| status.lag_ms as f64 / 1000.0),
            problem: member.problem().map(str::to_owned),
            version: status.map(|status| status.release.name.clone()),
            active_version: status.map(|status| status.release.active),
            max_version: status.map(|status| status.release.max),
            key_generation: member.record.key_generation(),
            peer: member.record.address,
        }
    };
    members.into_iter().map(node).collect()
}
