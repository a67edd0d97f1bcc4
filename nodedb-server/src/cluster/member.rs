//! The thread that opens, promotes and closes the planes of a node in a cluster.
//!
//! The planes open as a follower. After an election they are promoted in place. When their tenure is over, they are
//! closed and opened again from disk, so nothing that was pending needs undoing. Raft and the sockets outlive them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use futures::future::BoxFuture;
use nodedb_bridge::budget::descriptors::Opening;
use nodedb_bridge::replica::Replica;
use nodedb_cluster::link::SplitEntry;
use nodedb_cluster::{
    Admission, Applicant, ClientAddresses, Cluster, ClusterConfig, Departure, Event, Foreign,
    GroupId, Host, Install, ListedGroup, Origin, SnapshotFiles,
};
use nodedb_control::session::groups::split::{adopt, is_adopted};
use nodedb_control::worker::pool::{Pool, Purpose};
use nodedb_data::backup::make::Source;
use nodedb_data::wal::codec::records_of;
use nodedb_protocol::shared::Listening;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::split::Outcome;
use nodedb_transaction::execute::vacuum;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::cluster::{self, Role};
use nodedb_transaction::persist::{self, follower};
use nodedb_transaction::shutdown::Stage;
use nodedb_types::{DatabaseId, Failure, Result, SqlState};
use tokio::sync::{oneshot, watch};

use super::files::Files;
use super::ports::Port;
use super::{PeerSocket, advertised, groups, split};
use crate::data_dir::DataDir;
use crate::data_dir::key::{DirectoryKey, Key, data_key};
use crate::planes::{self, Planes, Setup};
use crate::planted;
use crate::sockets::{Addresses, Sockets, cannot};

/// Pause between two looks at cores that are being promoted.
const PROMOTION_POLL: Duration = Duration::from_millis(1);
/// Pause between two attempts of a new group's leader to get the outcome of its split.
const ADOPTION_PAUSE: Duration = Duration::from_millis(200);

/// `None` asks the thread to stop.
type Message = Option<Event>;

/// What the Raft thread needs of the planes that are open.
struct OpenPlanes {
    pool: Pool,
    node: Arc<Node>,
    source: Source,
    /// False once the planes are closed. Their files are no longer held then.
    is_open: Arc<AtomicBool>,
}

#[derive(Clone)]
struct Server {
    /// Bounded by its senders: each kind of event is sent once for a set of planes, or on an operator's request.
    messages: Sender<Message>,
    open: Arc<Mutex<Option<OpenPlanes>>>,
    data_dir: PathBuf,
    key: Option<Key>,
}

impl Server {
    fn pool(&self) -> Option<Pool> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.as_ref().map(|open| open.pool.clone())
    }
}

impl Host for Server {
    fn tell(&self, event: Event) {
        // The thread may have stopped.
        let _ = self.messages.send(Some(event));
    }

    fn relay(
        &self,
        socket: std::net::TcpStream,
        opening: Opening,
        evicted: BoxFuture<'static, ()>,
    ) {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(open) = &*open else { return };
        // A refusal closes the connection, and the follower tries again.
        let _ = open.pool.submit_as(
            Purpose::Login,
            Box::new(move |worker| {
                Box::pin(async move {
                    if let Ok(socket) = tokio::net::TcpStream::from_std(socket) {
                        nodedb_protocol::relayed::serve(
                            socket,
                            worker,
                            opening,
                            evicted,
                            nodedb_redis::serve,
                        )
                        .await;
                    }
                })
            }),
        );
    }

    fn files(&self) -> Option<Box<dyn SnapshotFiles>> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        let open = open.as_ref()?;
        Some(Box::new(Files::of(&open.source, open.is_open.clone())))
    }

    fn verify_snapshot(&self, folder: &Path) -> Result<()> {
        crate::verify::snapshot(folder, self.key.as_ref())
    }

    fn free_bytes(&self) -> u64 {
        match rustix::fs::statvfs(&self.data_dir) {
            Ok(disk) if !planted::has_no_room() => disk.f_bavail.saturating_mul(disk.f_frsize),
            _ => 0,
        }
    }

    fn has_any(&self, replica: &Replica, records: &[u8]) -> bool {
        let mut headers = records_of(records).map(|record| record.header);
        headers.any(|header| (1..=replica.durable_lsn(header.shard).0).contains(&header.lsn.0))
    }

    fn other_groups(&self) -> Option<Vec<ListedGroup>> {
        let open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        groups::others(&open.as_ref()?.node)
    }

    fn answer(
        &self,
        from: Option<Foreign>,
        request: Vec<u8>,
    ) -> oneshot::Receiver<Option<Vec<u8>>> {
        groups::answer(self.pool(), from, request)
    }

    fn place(&self, group: GroupId, applicant: Applicant) -> BoxFuture<'static, Option<Admission>> {
        Box::pin(groups::place(self.pool(), group, applicant))
    }
}

/// Starts Raft. It also returns the split in which the node has founded its group, unless that is known to be done.
fn start_raft(
    setup: &Setup,
    server: &Server,
    addresses: Addresses,
    peers: &PeerSocket,
) -> Result<(Cluster, Option<Origin>)> {
    let (config, dir) = (&setup.config, &setup.config.data_dir);
    let origin = nodedb_cluster::split::complete(dir, server.key.as_ref())
        .and_then(|()| Origin::read(dir))
        .map_err(|e| cannot("cannot found the group of a split", &e))?;
    let listener = peers.listener.try_clone();
    let settings = ClusterConfig {
        data_dir: dir.clone(),
        key: server.key.clone(),
        listener: listener.map_err(|e| cannot("cannot listen for other nodes", &e))?,
        address: peers.address.clone(),
        contact: config.cluster.join.clone(),
        clients: ClientAddresses {
            pg: advertised(config, addresses.pg)?,
            http: advertised(config, addresses.http)?,
            native: advertised(config, addresses.native)?,
        },
        log_bytes_max: config.cluster.raft_log,
        time: setup.time.clone(),
        faults: planted::of_raft(),
        version_max: super::version_max()?,
        // A split has made it a voter, and it must start with the same options as before.
        is_replica: config.cluster.is_replica && origin.is_none(),
    };
    let cluster = Cluster::start(settings, Box::new(server.clone()))?;
    // A node that was recovered by itself has left the group.
    let group = cluster.handle().group().group;
    let is_open = |own: &Origin| !own.is_confirmed && own.split.group == group;
    let unconfirmed = origin.filter(is_open);
    Ok((cluster, unconfirmed))
}

/// A running node of a cluster.
pub(crate) struct Member {
    pub id: u64,
    pub group: GroupId,
    pub address: String,
    messages: Sender<Message>,
    is_stopping: Arc<AtomicBool>,
    /// The thread drops the sender.
    alive: watch::Receiver<()>,
    thread: JoinHandle<Result<()>>,
}

impl Member {
    /// Starts Raft, and returns once the node is running as a follower. A new node first waits to receive a snapshot of the
    /// cluster's data.
    pub fn start(
        setup: Setup,
        lock: File,
        key: Option<DirectoryKey>,
        sockets: Sockets,
        peers: PeerSocket,
    ) -> Result<Member> {
        let (config, addresses) = (&setup.config, sockets.addresses);
        let (sender, messages) = mpsc::channel();
        let server = Server {
            messages: sender.clone(),
            open: Arc::default(),
            data_dir: config.data_dir.clone(),
            key: data_key(key.as_ref()).cloned(),
        };
        let (password, address) = (planes::superuser_password(config)?, peers.address.clone());
        let (cluster, unconfirmed) = start_raft(&setup, &server, addresses, &peers)?;
        let mut supervisor = Supervisor {
            open: server.open.clone(),
            password,
            cluster,
            unconfirmed,
            routes: None,
            server,
            peers,
            setup,
            sockets: Some(sockets),
            messages,
            is_stopping: Arc::default(),
            lock,
            key,
        };
        // Raft has read the node's identity, so the data key is the right one even if there is no manifest yet.
        if let Some(key) = &supervisor.key {
            key.refresh(&supervisor.setup.config.data_dir);
        }
        let (id, is_stopping) = (
            supervisor.cluster.handle().id(),
            supervisor.is_stopping.clone(),
        );
        let group = supervisor.cluster.handle().group().group;
        tracing::info!(node = id, address, "the node belongs to a cluster");
        while !supervisor.cluster.has_data() {
            match supervisor.messages.recv() {
                Ok(Some(Event::Install(snapshot))) => supervisor.install(snapshot)?,
                Ok(Some(Event::Failed(failure))) => return Err(failure),
                _ => {}
            }
        }
        let planes = supervisor.open()?;
        supervisor.cluster.introduce();
        planes::log_start(&supervisor.setup.config, &planes.layout, addresses);
        let (running, alive) = watch::channel(());
        let thread = std::thread::Builder::new().name("ndb-member".to_owned());
        let thread = thread.spawn(move || {
            let _running = running;
            supervisor.run(planes)
        });
        Ok(Member {
            id,
            group,
            address,
            messages: sender,
            is_stopping,
            alive,
            thread: thread.map_err(|e| cannot("cannot start a thread", &e))?,
        })
    }

    pub async fn has_ended(&self) {
        // Nothing is ever sent.
        let _ = self.alive.clone().changed().await;
    }

    pub fn stop(self) -> Result<()> {
        self.is_stopping.store(true, Ordering::Relaxed);
        // The thread may have stopped by itself.
        let _ = self.messages.send(None);
        let panicked = |_| Err(Failure::internal("the cluster thread panicked"));
        self.thread.join().unwrap_or_else(panicked)
    }
}

/// Why planes are closed.
enum Closing {
    TenureOver,
    HandOver(Option<u64>),
    Split(Box<Departure>),
    Install(Install),
    Stop,
    Failed(Failure),
}

struct Supervisor {
    setup: Setup,
    cluster: Cluster,
    /// The split in which this node has founded its group, until it is known to be done.
    unconfirmed: Option<Origin>,
    /// The directory of the planes that were closed last, if the cluster has several groups.
    routes: Option<Arc<Snapshot>>,
    server: Server,
    peers: PeerSocket,
    open: Arc<Mutex<Option<OpenPlanes>>>,
    /// `None` once the node stops.
    sockets: Option<Sockets>,
    /// For a superuser that has none when this node first leads.
    password: Option<String>,
    messages: Receiver<Message>,
    is_stopping: Arc<AtomicBool>,
    lock: File,
    key: Option<DirectoryKey>,
}

impl Supervisor {
    fn run(mut self, mut planes: Planes) -> Result<()> {
        loop {
            let why = self.serve(&mut planes);
            self.close(planes, &why)?;
            let mut next = Some(why);
            // What the closed planes were told last is of no use to new ones.
            while let Some(why) = next.take().or_else(|| self.pending()) {
                match why {
                    Closing::Stop => return Ok(()),
                    Closing::Failed(failure) => return Err(failure),
                    Closing::Install(snapshot) => self.install(snapshot)?,
                    Closing::Split(departure) => next = self.found(&departure)?,
                    Closing::TenureOver | Closing::HandOver(_) => {}
                }
            }
            planes = self.open()?;
        }
    }

    fn pending(&self) -> Option<Closing> {
        self.messages.try_iter().find_map(closing)
    }

    /// Restarts Raft as a voter of the new group of a split. Returns whether the node must stop instead.
    fn found(&mut self, departure: &Departure) -> Result<Option<Closing>> {
        self.cluster.stop();
        split::reached("stopped");
        let begun = departure.begin(&self.setup.config.data_dir);
        begun.map_err(|e| cannot("cannot found the group of a split", &e))?;
        split::reached("founding");
        // What the source has told this node last no longer concerns it.
        if self.messages.try_iter().any(|message| message.is_none()) {
            return Ok(Some(Closing::Stop));
        }
        let sockets = self.sockets.as_ref().expect("the node has not stopped");
        (self.cluster, self.unconfirmed) =
            start_raft(&self.setup, &self.server, sockets.addresses, &self.peers)?;
        let group = self.cluster.handle().group().group;
        tracing::info!(group, "this node has founded a new group");
        Ok(None)
    }

    /// Logs the entry of a split whose databases are closed. Nothing else runs yet, so no transaction is in doubt there.
    fn log_split(&self, planes: &Planes) -> Result<()> {
        if self.cluster.handle().leaving().is_empty() {
            return Ok(());
        }
        let stored = planes.run(async |worker| persist::split::read(&worker).await)?;
        if let Some(cut) = stored.filter(|own| own.stage == split::Stage::Cut)
            && let Some(group) = cut.group
        {
            self.cluster.log_split(SplitEntry { id: cut.id, group });
            split::reached("logged");
        }
        Ok(())
    }

    /// Waits until the source of a split has given this new group its databases (G2). Returns false if the tenure or the
    /// node ends before, and fails if the split was cancelled.
    fn adopt(&self, planes: &Planes) -> Result<bool> {
        while let Some(origin) = (self.unconfirmed.as_ref()).filter(|_| !is_adopted(&planes.node)) {
            if planes.is_tenure_over() || self.is_stopping.load(Ordering::Relaxed) {
                return Ok(false);
            }
            split::reached("ready");
            let (source, id) = (split::route_to_source(origin), origin.split.id);
            match planes.run(move |worker| adopt(worker, source, id)) {
                Ok(Outcome::Done) => break,
                Ok(Outcome::Cancelled) => return Err(split::cancelled(origin)),
                Err(failure) if failure.code() != SqlState::DiskFull => return Err(failure),
                // reason: the source is electing a leader, or is cut off.
                _ => std::thread::sleep(ADOPTION_PAUSE),
            }
        }
        Ok(true)
    }

    /// Notes that this node's group has opened its databases, and starts the archive. It begins with a full backup.
    fn confirm(&mut self, planes: &Planes) -> Result<()> {
        let Some(origin) = self.unconfirmed.take() else {
            return Ok(());
        };
        // After a failure, the next start finds the same in the catalog.
        let _ = origin.confirm(&self.setup.config.data_dir);
        (planes.backups).start_archive(Some(self.cluster.handle().id()))
    }

    fn install(&self, snapshot: Install) -> Result<()> {
        crate::backup::forget(&self.setup.config.data_dir)?;
        // The inventory describes the files that are about to be replaced. The next start makes one of the new files.
        crate::data_dir::remove_inventory(&self.setup.config.data_dir)?;
        let installed = snapshot.run();
        installed.map_err(|e| cannot("cannot install the snapshot", &e))?;
        // The snapshot includes the changes that damaged tables have skipped here.
        match std::fs::remove_dir_all(
            self.setup
                .config
                .data_dir
                .join(nodedb_data::shard::set_aside::FOLDER),
        ) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(cannot("cannot remove the folder set-aside", &e))
            }
            _ => Ok(()),
        }
    }

    /// Opens the planes as a follower.
    fn open(&mut self) -> Result<Planes> {
        let config = &self.setup.config;
        let data_dir = DataDir::under_lock(
            &config.data_dir,
            self.key.clone(),
            config.shards,
            &self.lock,
        )?;
        let mut planes = Planes::open(&self.setup, data_dir)?;
        if let Err(failure) = super::require_identity(&config.data_dir, planes.source.key.as_ref())
            .and_then(|_| crate::lake::detect_copy(&planes.node, &config.data_dir))
        {
            return planes.stop().and(Err(failure));
        }
        let ends = planes.raft_ends.take().expect("the planes are a replica");
        let (node, port) = (&planes.node, Port(self.cluster.handle().clone()));
        let known = cluster::Cluster::new(Box::new(port.clone()), ends.replica.clone());
        // The planes were just made.
        let _ = node.sessions.cluster.set(Arc::new(known));
        let _ = node.shared().peers.set(Box::new(port));
        if let Some(routes) = self.routes.take() {
            let _ = node.groups.earlier.set(routes);
        }
        let (raft, messages) = (self.cluster.handle().clone(), self.server.messages.clone());
        let _ = (node.groups.splits.splitter).set(Box::new(split::Port { raft, messages }));
        // A follower cannot know yet whether the superuser has a password, so it asks every client for one.
        let is_on_network = !config.listen.is_loopback();
        node.is_on_network.store(is_on_network, Ordering::Relaxed);
        let attached = node.ledger.setup().and_then(|setup| {
            (self.cluster).attach(ends, node.clock.clone(), setup.snapshots.clone())
        });
        if let Err(failure) = attached {
            return planes.stop().and(Err(failure));
        }
        *self.open.lock().unwrap_or_else(PoisonError::into_inner) = Some(OpenPlanes {
            pool: planes.pool.clone(),
            node: node.clone(),
            source: planes.source.clone(),
            is_open: Arc::new(AtomicBool::new(true)),
        });
        let (unconfirmed, messages) = (self.unconfirmed.clone(), self.server.messages.clone());
        planes.run(async move |worker| {
            let runtime = worker.runtime.clone();
            if let Some(origin) = unconfirmed {
                runtime.spawn(Box::pin(split::watch(worker.clone(), origin, messages)));
            }
            runtime.spawn(vacuum::follow_requests(worker.clone()));
            runtime.spawn(follower::follow(worker));
            Ok(())
        })?;
        let sockets = self.sockets.as_ref().expect("the node has not stopped");
        sockets.serve(&planes.pool, node)?;
        if self.unconfirmed.is_none() {
            (planes.backups).start_archive(Some(self.cluster.handle().id()))?;
        }
        Ok(planes)
    }

    /// Returns when the planes must be closed.
    fn serve(&mut self, planes: &mut Planes) -> Closing {
        loop {
            match self.messages.recv().unwrap_or(None) {
                Some(Event::Elected) => match self.promote(planes) {
                    Err(failure) if !planes.is_tenure_over() => return Closing::Failed(failure),
                    _ => {}
                },
                Some(Event::SetPassword(password, done)) => {
                    let is_leading = planes
                        .node
                        .cluster()
                        .is_some_and(|known| known.is_leading());
                    // Without an answer the operator's command asks again.
                    if is_leading {
                        let _ = done.send(planes.set_superuser_password(password));
                    }
                }
                Some(Event::Adopted) => {
                    if let Err(failure) = self.confirm(planes) {
                        return Closing::Failed(failure);
                    }
                }
                other => return closing(other).expect("the others close the planes"),
            }
        }
    }

    /// Ends the start of the planes, as a single node does after its replay.
    fn promote(&mut self, planes: &mut Planes) -> Result<()> {
        let known = planes.node.cluster().expect("it was set").clone();
        let follows = known.clone();
        planes.run(async move |worker| {
            follower::stop_following(&worker, &follows).await;
            Ok(())
        })?;
        self.cluster.begin_tenure();
        while !known.replica.is_promoted() {
            if known.replica.is_over() || self.is_stopping.load(Ordering::Relaxed) {
                return Ok(());
            }
            // reason: cores publish their progress without a wake-up.
            std::thread::sleep(PROMOTION_POLL);
        }
        let config = &self.setup.config;
        self.log_split(planes)?;
        planes.activate(config)?;
        if !self.adopt(planes)? {
            return Ok(());
        }
        // An election may come long after the start, and must not undo a change of the password.
        let has_none = planes.node.catalogs.shared().owner().password.is_none();
        // The other groups get the password from the directory.
        let has_roles = planes.node.group() == 0 && planes.node.has_directory();
        if let Some(password) = self.password.clone().filter(|_| has_none && has_roles) {
            planes.set_superuser_password(password)?;
        }
        self.password = None;
        match planes::check_listen(config, &planes.node) {
            Err(_) if !has_roles => {}
            Err(failure) if known.raft.nodes().len() == 1 => return Err(failure),
            // That is no reason to stop a cluster.
            Err(_) => tracing::warn!(
                "this leader listens on a network address, so the superuser cannot log in until you set a password with ndb cluster passwd"
            ),
            Ok(()) => {}
        }
        known.advance(Role::Leading);
        planes.start_jobs();
        tracing::info!(term = known.raft.term(), "this node leads");
        Ok(())
    }

    fn close(&mut self, mut planes: Planes, why: &Closing) -> Result<()> {
        let open = self
            .open
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(open) = open {
            open.is_open.store(false, Ordering::SeqCst);
        }
        if matches!(why, Closing::Stop | Closing::Failed(_)) {
            self.sockets = None;
        }
        match why {
            // Commits under way finish while this node still leads.
            Closing::HandOver(to) => {
                planes.stop_sessions();
                self.cluster.hand_over(*to);
            }
            Closing::Stop => {
                planes.stop_sessions();
                self.cluster.hand_over(None);
            }
            Closing::TenureOver | Closing::Install(_) | Closing::Split(_) | Closing::Failed(_) => {}
        }
        let routes = || {
            planes
                .node
                .routing_catalog()
                .empty_beside(DatabaseId::DEFAULT)
        };
        self.routes = planes.node.has_groups().then(routes).map(Arc::new);
        self.cluster.detach();
        planes.node.shutdown.advance(Stage::Over);
        planes.stop()
    }
}

fn closing(message: Message) -> Option<Closing> {
    Some(match message {
        None => Closing::Stop,
        Some(Event::Elected | Event::SetPassword(..) | Event::Adopted) => return None,
        Some(Event::TenureOver) => Closing::TenureOver,
        Some(Event::HandOver(to)) => Closing::HandOver(Some(to)),
        Some(Event::Cut) => Closing::HandOver(None),
        Some(Event::Split(departure)) => Closing::Split(departure),
        Some(Event::Install(snapshot)) => Closing::Install(snapshot),
        Some(Event::Failed(failure)) => Closing::Failed(failure),
    })
}
