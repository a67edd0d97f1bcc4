//! What the tasks of the Raft thread share, and what they need from the server.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use nodedb_bridge::budget::descriptors::Opening;
use nodedb_bridge::clock::{Clock, Snapshots, TimeSource};
use nodedb_bridge::event::LowMark;
use nodedb_bridge::replica::{NO_MAJORITY, NOT_COMMITTING, Replica};
use nodedb_bridge::wake::Wake;
use nodedb_types::Failure;
use openraft::async_runtime::WatchReceiver;
use openraft::{RaftMetrics, ServerState};
use tokio::sync::{Notify, oneshot, watch};

use crate::ancestry::{Ancestry, OUTDATED};
use crate::departure::Departure;
use crate::identity::{GroupId, Incarnation};
use crate::keyring::{Credential, Trust};
use crate::lag::Backlog;
use crate::link::Checked;
use crate::machine::Machine;
use crate::pool::Pool;
use crate::raft_log::RaftLog;
use crate::snapshot::{Install, SnapshotFiles};
use crate::stall::Stall;
use crate::tunnels::Tunnels;
use crate::types::{NodeId, Position, Types, invalid, lock, version_of};
use crate::version::{Generation, KEY_ROTATION, NodeRecord, OLDEST, Release};
use crate::wire::{ClientAddresses, Foreign, Member, Response, Status};

/// A node that has not answered for so long counts as unreachable.
pub const STATUS_AGE_MAX: Duration = Duration::from_secs(3);
/// A node whose wall clock differs more from the others' does not lead.
const CLOCK_OFFSET_MS_MAX: u64 = 2_000;
/// A node whose disk takes longer for one write does not lead.
const STALL_MAX: Duration = Duration::from_secs(3);
/// A node with a core that takes longer to begin a turn does not lead.
const SILENT_CORE_MAX: Duration = Duration::from_secs(5);
/// A follower whose cores are further behind does not lead.
const LAG_MAX: Duration = Duration::from_secs(5);
/// The leader's lease. A follower votes for no other node for this long after it has heard from its leader.
pub const LEASE: Duration = Duration::from_millis(1000);
pub const LAGGING: &str = "it lags behind the leader";
pub const LOADING: &str = "it is loading its data";

pub type Raft = openraft::Raft<Types, Machine>;

/// An event of the Raft thread that the server must act on.
pub enum Event {
    /// This node has won an election, and may [begin a tenure](crate::Cluster::begin_tenure).
    Elected,
    /// This node has stopped being the leader. The server must restart its cores.
    TenureOver,
    /// An administrator has asked to transfer the leadership to the given node. The server first ends its sessions, and
    /// then steps down.
    HandOver(NodeId),
    /// An administrator has asked to change the superuser's password. The server replies on the oneshot channel once the
    /// change is committed.
    SetPassword(String, oneshot::Sender<Result<(), Failure>>),
    /// A Raft snapshot has arrived from the leader. The server must stop its cores, and then call `Install::run` to replace
    /// its data files with the snapshot.
    Install(Install),
    /// A split has closed its databases. The server first ends its sessions, and then this node's tenure.
    Cut,
    /// This read replica has applied all entries before that of its split. The server must stop its cores and Raft, call
    /// [`Departure::begin`], and start both again.
    Split(Box<Departure>),
    /// The split in which this node has founded its group is done.
    Adopted,
    /// The node must stop, because it was removed from the cluster or its Raft log has failed.
    Failed(Failure),
}

/// A Raft group as the directory lists it.
pub struct ListedGroup {
    pub group: Incarnation,
    pub nodes: Vec<ListedNode>,
}

/// A node as the directory lists it.
pub struct ListedNode {
    pub id: NodeId,
    /// The address at which it listens for other nodes.
    pub address: String,
    pub is_voter: bool,
    /// The newest generation of keys that it has confirmed, with the fingerprint of that certificate.
    pub certificate: Option<(Generation, String)>,
}

/// The Raft thread's interface to the server. No call may block.
pub trait Host: Send + Sync {
    fn tell(&self, event: Event);
    /// Gives the server a client connection that a follower has forwarded. The server must pass it to
    /// [`crate::Handle::accept_relay`], and must close it if `evicted` completes. The connection counts as unauthenticated
    /// until `opening` is dropped.
    fn relay(&self, socket: std::net::TcpStream, opening: Opening, evicted: BoxFuture<'static, ()>);
    /// Returns a reader of the node's data files, for sending them as a Raft snapshot. `None` if the cores are not running.
    fn files(&self) -> Option<Box<dyn SnapshotFiles>>;
    /// Verifies the files of a received snapshot in `folder`. Unlike the other calls, this one blocks.
    fn verify_snapshot(&self, folder: &std::path::Path) -> Result<(), Failure>;
    /// The free bytes on the disk of the data directory.
    fn free_bytes(&self) -> u64;
    /// Whether the shards of `replica` have reached the LSN of any of these WAL records.
    fn has_any(&self, replica: &Replica, records: &[u8]) -> bool;
    /// The other Raft groups that have nodes. `None` unless this node leads, and in group 0 unless it has the directory.
    fn other_groups(&self) -> Option<Vec<ListedGroup>>;
    /// Passes a request to the control plane. `from` is `None` for `ndb cluster`. The answer is `None` if this node does not
    /// serve yet. If the sender is dropped, the request may have had an effect. Dropping the receiver cancels the request.
    fn answer(&self, from: Option<Foreign>, request: Vec<u8>)
    -> oneshot::Receiver<Option<Vec<u8>>>;
    /// Asks the directory how a node gets into another group than this one. `None` means that it must ask again.
    fn place(&self, group: GroupId, applicant: Applicant) -> BoxFuture<'static, Option<Admission>>;
}

/// A node that wants to get into a group.
pub enum Applicant {
    /// It has no data, and listens at this address.
    New { address: String, is_replica: bool },
    /// It has the data of a lost group.
    Recovered,
}

/// What the directory says to an [`Applicant`].
pub enum Admission {
    /// It must ask one of the nodes at these addresses.
    JoinAt(Vec<String>),
    /// It is the first node of this generation of the group. `seeds` become the addresses at which it finds the directory.
    Found {
        generation: u32,
        seeds: Vec<String>,
    },
    Refused(String),
}

/// The state that the Raft thread shares with the node's running cores.
pub struct Cores {
    pub replica: Arc<Replica>,
    pub clock: Arc<Clock>,
    pub snapshots: Arc<Snapshots>,
    pub low: Vec<Arc<LowMark>>,
    pub wakes: Vec<Arc<Wake>>,
}

/// How far this node's running cores have got in applying the Raft log. See [`crate::link::Link`].
#[derive(Default)]
pub struct Progress {
    pub fed: AtomicU64,
    pub applied: watch::Sender<u64>,
    pub closed: AtomicU64,
    /// The committed entries of this node's log that are not applied yet.
    pub backlog: Mutex<Backlog>,
    pub reported: Mutex<Backlog>,
    /// An upper bound on the cluster's commit timestamps. Leaders announce such bounds in their Raft entries, and this is
    /// the highest one that is committed.
    pub ceiling: AtomicU64,
    /// The number of tasks that are waiting for the cores to apply a Raft entry. While it is above 0, the cores' progress
    /// is polled more often.
    pub waiters: AtomicUsize,
    pub wanted: Notify,
    /// The Raft index of the last `CHECK CLUSTER` entry that was delivered to the cores.
    pub check_index: watch::Sender<u64>,
    pub checked: watch::Sender<Checked>,
    /// The last entry that the log has had since before this start. The cores may have applied any entry up to it.
    pub inherited: AtomicU64,
    /// Another membership is committed.
    pub members_changed: Notify,
    /// Whether this node's entries reach a majority while it leads.
    pub stall: Mutex<Stall>,
}

/// The information that this node has about another node.
#[derive(Default)]
pub struct Peer {
    /// The address that the peer gave when it last connected. The membership in the log may have an older address.
    pub address: Option<String>,
    pub status: Option<(Status, Instant)>,
    pub pool: Pool,
    /// The id of the process that runs the peer, and the fingerprints of its certificates, as of the last greeting.
    pub process: Option<u64>,
    pub certificates: BTreeMap<Generation, String>,
    /// Held while a greeting of the peer is checked.
    pub greeting: Arc<tokio::sync::Mutex<()>>,
}

/// This node's view of the cluster: the current leader and the reachable members. Client connections that are relayed to
/// the leader depend on this view.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct View {
    /// The id of the cluster's leader. `None` if the leader is unknown, is unreachable, or is this node.
    pub leader: Option<NodeId>,
    /// The ids of the cluster members that this node can currently reach.
    pub reachable: Vec<NodeId>,
}

/// What a node tells the other nodes about itself. It is fixed while the node runs.
pub struct Profile {
    pub cluster: u64,
    pub group: Incarnation,
    pub node: NodeId,
    /// A random id of this process.
    pub process: u64,
    pub started: Instant,
    /// The address at which the other nodes reach this one.
    pub address: String,
    pub clients: ClientAddresses,
    /// The highest cluster version that this node supports.
    pub version_max: u16,
}

pub struct Shared {
    pub view: watch::Sender<View>,
    pub trust: watch::Sender<Arc<Trust>>,
    pub ancestry: Ancestry,
    pub profile: Profile,
    pub data_dir: PathBuf,
    pub time: Arc<dyn TimeSource>,
    pub host: Box<dyn Host>,
    pub faults: crate::link::Faults,
    pub log: RaftLog,
    pub raft: OnceLock<Raft>,
    /// The position of the last committed Raft entry. The position's `sequence` field is not kept up to date.
    pub committed: watch::Sender<Position>,
    /// The Raft log position from which the cores resume if they are restarted. All later entries must then be delivered to
    /// them.
    pub resumable: Mutex<Position>,
    pub cores: Mutex<Option<Arc<Cores>>>,
    pub progress: Progress,
    pub peers: Mutex<BTreeMap<NodeId, Peer>>,
    pub tunnels: Tunnels,
    pub keepalives: crate::keepalive::Keepalives,
    pub snapshots: crate::snapshot::Transfers,
    /// The Raft term and the time at which this node last asked another node to take over as leader.
    pub handed_over: Mutex<Option<(u64, Instant)>>,
    /// A lock that is held during a membership change.
    pub changing: tokio::sync::Mutex<()>,
}

impl Shared {
    pub fn id(&self) -> NodeId {
        self.profile.node
    }

    pub fn raft(&self) -> &Raft {
        self.raft.get().expect("Raft starts before all tasks")
    }

    pub fn metrics<T>(&self, look: impl FnOnce(&RaftMetrics<Types>) -> T) -> T {
        look(&self.raft().metrics().borrow_watched())
    }

    /// Whether Raft has elected this node as leader. The node may not yet have begun its tenure, in which it accepts
    /// writes.
    pub fn is_elected(&self) -> bool {
        self.metrics(|metrics| metrics.state == ServerState::Leader)
    }

    /// Whether the node has data. It is false on a node that has joined and waits for its first snapshot.
    pub fn has_data(&self) -> bool {
        lock(&self.resumable).log_id.is_some()
    }

    pub fn cores(&self) -> Option<Arc<Cores>> {
        lock(&self.cores).clone()
    }

    /// Returns the cores' shared state if this node is the active leader, or else `None`. Active means that all cores
    /// accept writes and the node holds the leader's lease.
    pub fn leading(&self) -> Option<Arc<Cores>> {
        let cores = self.cores()?;
        (cores.replica.is_promoted() && cores.replica.holds_lease()).then_some(cores)
    }

    pub fn address_of(&self, node: NodeId) -> Option<String> {
        if node == self.id() {
            return Some(self.profile.address.clone());
        }
        let given = lock(&self.peers).get(&node).and_then(|p| p.address.clone());
        given.or_else(|| {
            self.metrics(|m| Some(m.membership_config.get_node(&node)?.address.clone()))
        })
    }

    /// The leader with its address, if it is known and is another node.
    pub fn other_leader(&self) -> Option<(NodeId, String)> {
        let leader = self.metrics(|metrics| metrics.current_leader);
        let leader = leader.filter(|leader| *leader != self.id())?;
        Some((leader, self.address_of(leader)?))
    }

    /// The cluster version of the newest membership in this node's log, which may not be committed yet.
    pub fn logged_version(&self) -> u16 {
        let logged = self.metrics(|metrics| version_of(metrics.membership_config.membership()));
        logged.max(OLDEST)
    }

    /// The voters of the newest membership in this node's log. There are two sets during a change.
    pub fn voters(&self) -> Vec<BTreeSet<NodeId>> {
        self.metrics(|metrics| metrics.membership_config.get_joint_config().clone())
    }

    /// The members that leave in a split, by the newest membership in this node's log.
    pub fn leaving(&self) -> Vec<NodeId> {
        self.metrics(|metrics| {
            let all = metrics.membership_config.nodes();
            let marked = all.filter(|(_, record)| record.leaves_for.is_some());
            marked.map(|(node, _)| *node).collect()
        })
    }

    pub fn trust(&self) -> Arc<Trust> {
        self.trust.borrow().clone()
    }

    /// Fails if a connection that was opened with this certificate may not be used any more (R11).
    pub fn check_credential(&self, shown: &Credential) -> io::Result<()> {
        let is_removed = self.committed.borrow().is_removed(shown.node);
        if is_removed || !self.trust().keeps(shown, Instant::now()) {
            Err(not_of(shown.node))
        } else {
            Ok(())
        }
    }

    /// Waits until [`Shared::check_credential`] fails, and returns its error.
    pub async fn until_revoked(&self, shown: &Credential) -> io::Error {
        let mut trust = self.trust.subscribe();
        loop {
            if let Err(error) = self.check_credential(shown) {
                return error;
            }
            trust.changed().await.expect("the sender is borrowed");
        }
    }

    /// Returns the answer to a command of `ndb cluster` that this node must not run now. Only the leader runs commands, and
    /// only for a certificate that the committed membership names (R11).
    ///
    /// [`Trust::accepts`] is not enough. It accepts unknown nodes, and it follows a new membership only after a write to disk.
    pub fn command_refusal(&self, shown: &Credential) -> Option<Response> {
        if self.leading().is_none() {
            return Some(Response::Retry(self.other_leader()));
        }
        let (members, node) = (self.committed.borrow().members.clone(), shown.node);
        let Some(record) = members.get_node(&node) else {
            let why = format!("node {node} is not a member of the cluster");
            return Some(Response::Refused(why));
        };
        match record.certificates.get(&shown.generation) {
            Some(logged) if *logged == shown.fingerprint => None,
            Some(_) => Some(Response::Refused(not_of(node).to_string())),
            // These versions have no fingerprints, and cannot replace their keys.
            None if record.version < KEY_ROTATION => None,
            // The node's newest fingerprint is logged in a moment. The command reads its keys again for each attempt.
            None => Some(Response::Retry(None)),
        }
    }

    /// Maps the recent statuses of the other nodes, each with its age. Read replicas are left out, because they must not
    /// affect which node leads.
    fn peer_statuses<T>(&self, map: impl Fn(&Status, Duration) -> T) -> Vec<T> {
        let members = self.committed.borrow().members.clone();
        let peers = lock(&self.peers);
        let counts = |id: &NodeId| members.get_node(id).is_none_or(|node| !node.is_replica);
        let answers = peers
            .iter()
            .filter_map(|(id, peer)| peer.status.as_ref().filter(|_| counts(id)));
        let recent = answers.filter(|(_, at)| at.elapsed() < STATUS_AGE_MAX);
        recent
            .map(|(status, at)| map(status, at.elapsed()))
            .collect()
    }

    /// The median of the wall clocks of this node and the reachable nodes that are not read replicas, in milliseconds
    /// since 1970. With two nodes it is the earlier clock.
    pub fn cluster_time_ms(&self) -> u64 {
        let mut all = self.peer_statuses(|status, age| status.wall_ms + age.as_millis() as u64);
        all.push(self.time.unix_ms());
        all.sort_unstable();
        all[(all.len() - 1) / 2]
    }

    /// How far the cores are behind the entries that the cluster has committed.
    fn lag(&self) -> Duration {
        let (applied, now) = (*self.progress.applied.borrow(), Instant::now());
        let lag = |backlog: &Mutex<Backlog>| lock(backlog).lag(applied, now);
        lag(&self.progress.backlog).max(lag(&self.progress.reported))
    }

    /// Returns why this node is unfit to be the leader, such as a full disk or a wrong clock (R6). `None` if it is fit.
    pub fn problem(&self) -> Option<&'static str> {
        if let Some(problem) = self.snapshots.problem() {
            return Some(problem);
        }
        let Some(cores) = self.cores() else {
            return Some(LOADING);
        };
        if self.ancestry.is_outdated() {
            return Some(OUTDATED);
        }
        let now_ns = self.time.monotonic_ns();
        let (mut is_full, mut busy_for) = (self.log.is_disk_full(), self.log.busy_for());
        for core in &cores.replica.cores {
            is_full |= core.is_disk_full.load(Ordering::Relaxed);
            if let since_ns @ 1.. = core.flushing_since_ns.load(Ordering::Relaxed) {
                busy_for = busy_for.max(Duration::from_nanos(now_ns.saturating_sub(since_ns)));
            }
        }
        if is_full {
            Some("its disk is full")
        } else if busy_for > STALL_MAX {
            Some("its disk is stalled")
        } else if Duration::from_nanos(cores.replica.unanswered_ns()) > SILENT_CORE_MAX {
            Some("one of its cores hangs")
        } else if self.lacks_a_table(&cores) {
            Some("a table is damaged or set aside here, and another node has it")
        } else if self.time.unix_ms().abs_diff(self.cluster_time_ms()) > CLOCK_OFFSET_MS_MAX {
            Some("its clock differs from those of the other nodes")
        } else if !cores.replica.is_promoted() && self.lag() > LAG_MAX {
            // A leader keeps the lead while it applies a large commit. Its followers have the same work.
            Some(LAGGING)
        } else if lock(&self.progress.stall).is_problem() {
            Some(NOT_COMMITTING)
        } else {
            None
        }
    }

    /// Whether a table is damaged here and not on some reachable node. One that all nodes lack is no reason to move the lead.
    fn lacks_a_table(&self, cores: &Cores) -> bool {
        let has_more = |other: &Vec<u32>| {
            (cores.replica.set_aside.all_damaged()).any(|own| !other.contains(&own.0))
        };
        self.peer_statuses(|status, _| status.set_aside.as_ref().is_some_and(has_more))
            .contains(&true)
    }

    /// Whether Raft still counts this node as the leader, although no majority has answered within the lease.
    pub fn has_lost_majority(&self) -> bool {
        self.metrics(|metrics| {
            let age = metrics
                .last_quorum_acked
                .map(|at| openraft::Instant::elapsed(&*at));
            metrics.state == ServerState::Leader
                && metrics.membership_config.voter_ids().ne([metrics.id])
                && age > Some(LEASE)
        })
    }

    pub fn status(&self) -> Status {
        let set_aside = |cores: Arc<Cores>| {
            let ids = cores.replica.set_aside.all_damaged().map(|id| id.0);
            ids.collect()
        };
        // A borrow inside the struct expression would last until its end. `lag` borrows `applied` again, which deadlocks
        // if a writer waits between the two.
        let committed = self.committed.borrow().index();
        let applied = *self.progress.applied.borrow();
        let active = self.committed.borrow().version();
        let cut_off = self.has_lost_majority().then_some(NO_MAJORITY);
        Status {
            clients: self.profile.clients.clone(),
            problem: cut_off.or_else(|| self.problem()).map(str::to_owned),
            set_aside: self.cores().map(set_aside),
            committed,
            applied,
            lag_ms: self.lag().as_millis() as u64,
            wall_ms: self.time.unix_ms(),
            release: Release {
                name: env!("CARGO_PKG_VERSION").to_owned(),
                active,
                max: self.profile.version_max,
                oldest_snapshot: self.cores().map(|cores| cores.snapshots.oldest().0),
            },
        }
    }

    /// Returns all members of the cluster, sorted by node id.
    pub fn members(&self) -> Vec<Member> {
        let (members, leader) = self.metrics(|m| (m.membership_config.clone(), m.current_leader));
        let member = |(&id, logged): (&NodeId, &NodeRecord)| {
            let answer = if id == self.id() {
                Some((self.status(), Instant::now()))
            } else {
                lock(&self.peers).get(&id).and_then(|p| p.status.clone())
            };
            Member {
                id,
                record: NodeRecord {
                    address: self.address_of(id).unwrap_or_default(),
                    ..logged.clone()
                },
                is_voter: members.voter_ids().any(|voter| voter == id),
                is_leader: leader == Some(id),
                is_reachable: answer.iter().any(|(_, at)| at.elapsed() < STATUS_AGE_MAX),
                status: answer.map(|(status, _)| status),
            }
        };
        members.nodes().map(member).collect()
    }

    /// Returns the members as users see them. On the leader, a new voter counts as a learner until its promotion has
    /// committed. Until then the cluster still needs a majority of the earlier voters.
    pub fn shown_members(&self) -> Vec<Member> {
        let mut members = self.members();
        if self.is_elected() {
            let committed = self.metrics(|m| m.committed_membership_config.clone());
            let sets = committed.get_joint_config();
            for member in &mut members {
                member.is_voter &= sets.iter().all(|voters| voters.contains(&member.id));
            }
        }
        assert!(members.is_sorted_by_key(|m| m.id), "members are sorted");
        members
    }

    /// Recomputes which node leads and which members are reachable, and publishes that in [`Shared::view`].
    pub fn refresh_view(&self) {
        let members = self
            .members()
            .into_iter()
            .filter(|member| member.is_reachable);
        let mut view = View::default();
        for member in members {
            view.reachable.push(member.id);
            if member.is_leader && member.id != self.id() {
                view.leader = Some(member.id);
            }
        }
        let change = |known: &mut View| std::mem::replace(known, view.clone()) != view;
        self.view.send_if_modified(change);
    }

    /// Returns the other voting node that could take over as leader soonest, if there is one.
    pub fn successor(&self) -> Option<NodeId> {
        let members = self.members().into_iter();
        let fit = members.filter(|m| m.id != self.id() && m.is_voter && m.is_healthy());
        // A node that has stopped in the last second still counts as reachable, but has missed heartbeats.
        let is_recent = |id: NodeId| {
            let acked = self.metrics(|m| *m.heartbeat.as_ref()?.get(&id)?);
            acked.is_some_and(|at| openraft::Instant::elapsed(&*at) < Duration::from_millis(400))
        };
        let best = fit.max_by_key(|m| (is_recent(m.id), m.status.as_ref().map(|s| s.applied)));
        best.map(|member| member.id)
    }
}

/// The error for a peer whose certificate does not prove that it is `node`.
pub fn not_of(node: NodeId) -> io::Error {
    invalid(format!(
        "the peer's certificate does not belong to node {node}"
    ))
}

impl Member {
    /// Returns the reason why this member should not lead, if this node knows one.
    pub fn problem(&self) -> Option<&str> {
        match self.status.as_ref().filter(|_| self.is_reachable) {
            Some(status) => status.problem.as_deref(),
            None => Some("it does not answer"),
        }
    }

    /// Whether the member has joined to become a voter, and is not one yet.
    pub fn is_learner(&self) -> bool {
        !self.is_voter && !self.record.is_replica
    }

    pub fn is_healthy(&self) -> bool {
        self.problem().is_none()
    }
}
