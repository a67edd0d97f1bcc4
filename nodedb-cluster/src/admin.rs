//! Creating, joining and changing a cluster. These functions block.
//!
//! [`init`], [`join`] and [`recover`] change a data directory, whose lock the caller holds. The others ask the node
//! that has the directory open, and prove their right with its certificate. `key` is the data key of an encrypted directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nodedb_bridge::replica::NodeInfo;
use nodedb_encryption::Key;
use nodedb_types::{Failure, Result, SqlState};
use openraft::{EntryPayload, Membership};

use crate::identity::{
    self, ADDRESS_FILE, GroupId, Identity, Incarnation, Token, read_file, server_name,
};
use crate::keyring::Keyring;
use crate::link::Blob;
use crate::node::{describe, failure, open_log};
use crate::raft_log;
use crate::serve::replicas_unsupported;
use crate::staging::{self, create_folder};
use crate::types::{Entry, LeaderId, LogId, Members, NodeId, Position, Vote};
use crate::version::{GROUPS, NodeRecord, OLDEST, READ_REPLICAS};
use crate::wire::{
    self, GREETING_BYTES_MAX, Hello, MESSAGE_BYTES_MAX, Purpose, Request, Response, Rotation,
    within,
};
use crate::{FOLDER, LOG_END_FILE, ancestry};

/// How long a request waits for a leader.
const PATIENCE: Duration = Duration::from_secs(15);
/// How long a transfer of the leadership may take, and after how long it is requested again.
const TRANSFER_MAX: Duration = Duration::from_secs(30);
const TRANSFER_AGAIN: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(50);

/// While this file exists, the data of the directory is what the first node of a new group has created for itself.
const FIRST_NODE_FILE: &str = "first-node";

/// Whether a node was interrupted between [`join`] and [`found`]. It may then join again, although it has data.
pub fn is_founding(data_dir: &Path) -> bool {
    data_dir.join(FOLDER).join(FIRST_NODE_FILE).exists()
}

/// Whether a data directory belongs to a cluster.
pub fn is_member(data_dir: &Path) -> bool {
    data_dir.join(FOLDER).join(identity::FILE).exists()
}

fn refused(message: impl Into<String>) -> Failure {
    Failure::new(SqlState::ObjectNotInPrerequisiteState, message)
}

fn identity(data_dir: &Path, key: Option<&Key>) -> Result<Identity> {
    Ok(keyring(data_dir, key)?.newest)
}

/// Returns the id of the cluster that a data directory belongs to. A forced recovery gives it a new one.
pub fn cluster_id(data_dir: &Path, key: Option<&Key>) -> Result<u64> {
    Ok(identity(data_dir, key)?.cluster)
}

fn keyring(data_dir: &Path, key: Option<&Key>) -> Result<Keyring> {
    if !is_member(data_dir) {
        let message = format!(
            "{} is not the data directory of a cluster node",
            data_dir.display()
        );
        return Err(
            refused(message).with_hint("Specify the node's data directory with --data-dir.")
        );
    }
    Keyring::read(&data_dir.join(FOLDER), key).map_err(|error| failure(&error))
}

/// The token with which a node joins the cluster of this data directory.
pub fn token(data_dir: &Path, key: Option<&Key>) -> Result<String> {
    Ok(identity(data_dir, key)?.token())
}

/// Returns the id of the cluster node that owns this data directory.
pub fn node_id(data_dir: &Path, key: Option<&Key>) -> Result<NodeId> {
    Ok(identity(data_dir, key)?.node)
}

/// Returns the Raft group of the cluster node that owns this data directory.
pub fn group(data_dir: &Path, key: Option<&Key>) -> Result<GroupId> {
    Ok(incarnation(data_dir, key)?.group)
}

/// Returns the Raft group of the cluster node that owns this data directory, with the generation of that group.
pub fn incarnation(data_dir: &Path, key: Option<&Key>) -> Result<Incarnation> {
    Ok(identity(data_dir, key)?.group)
}

/// Returns the id of the cluster that a join token is for, or `None` if the token is invalid.
pub fn cluster_of_token(token: &str) -> Option<u64> {
    Token::parse(token).map(|token| token.cluster)
}

/// Fails with 55000 if the token belongs to a different cluster than this data directory.
pub fn check_token(data_dir: &Path, key: Option<&Key>, token: &str) -> Result<()> {
    let own = identity(data_dir, key)?.cluster;
    if cluster_of_token(token).is_none_or(|cluster| cluster == own) {
        return Ok(());
    }
    let message = format!(
        "{} belongs to a different cluster than the join token",
        data_dir.display()
    );
    Err(refused(message).with_hint("Join with an empty data directory, or start without --join."))
}

/// The port at which the node last listened for other nodes.
pub fn last_port(data_dir: &Path) -> Option<u16> {
    let address: String = read_file(&data_dir.join(FOLDER).join(ADDRESS_FILE)).ok()?;
    address.rsplit_once(':')?.1.parse().ok()
}

/// Replaces what an interrupted attempt has left. The identity is written last.
fn new_folder(data_dir: &Path) -> io::Result<std::path::PathBuf> {
    let dir = data_dir.join(FOLDER);
    if dir.try_exists()? {
        for entry in fs::read_dir(&dir)?.collect::<io::Result<Vec<_>>>()? {
            if entry.file_name() != FIRST_NODE_FILE {
                staging::remove(&entry.path())?;
            }
        }
        File::open(&dir)?.sync_all()?;
    }
    staging::remove(&data_dir.join(LOG_END_FILE))?;
    create_folder(&dir)?;
    File::open(data_dir)?.sync_all()?;
    Ok(dir)
}

/// A cluster of one node. It logs its address when it leads.
fn alone(node: NodeId, version: u16) -> Membership<NodeId, NodeRecord> {
    let record = NodeRecord {
        version,
        ..NodeRecord::default()
    };
    let nodes = BTreeMap::from([(node, record)]);
    Membership::new(vec![BTreeSet::from([node])], nodes).expect("the voter is a node")
}

/// Creates a new cluster with this data directory as node 1, and returns the join token. Fails with 55000 if the directory
/// already belongs to a cluster. `version` becomes the active cluster version.
pub fn init(data_dir: &Path, key: Option<&Key>, version: u16) -> Result<String> {
    if is_member(data_dir) {
        let message = format!("{} already belongs to a cluster", data_dir.display());
        return Err(refused(message).with_hint("Run ndb cluster token to print its join token."));
    }
    let identity = Identity::create(1).map_err(|error| failure(&error))?;
    let token = identity.token();
    begin(data_dir, key, &Keyring::first(identity, 0), version).map(|()| token)
}

/// The keys with which a node begins a group, or a new generation of one.
pub struct Founding(Keyring);

impl Founding {
    /// Makes new keys, with which `node` begins a generation of group 0 that keeps its directory. No node of the cluster's
    /// past can reach it.
    pub fn without_other_groups(cluster: u64, generation: u32, node: NodeId) -> Result<Founding> {
        let group = Incarnation {
            group: 0,
            generation,
        };
        let first = Identity::authority(cluster).map(|authority| Keyring::first(authority, 0));
        let keyring = first.and_then(|first| first.for_group(group, node, Vec::new()));
        let mut keyring = keyring.map_err(|error| failure(&error))?;
        keyring.home.keeps_directory = true;
        Ok(Founding(keyring))
    }

    /// The generation of the group.
    pub fn generation(&self) -> u32 {
        self.0.home.group.generation
    }
}

/// Makes a data directory the only node of the group that it was admitted to. A member of an earlier generation keeps its
/// Raft log, as in [`recover`].
pub fn found(data_dir: &Path, key: Option<&Key>, founding: Founding) -> Result<()> {
    if is_member(data_dir) {
        continue_alone(data_dir, key, founding.0)
    } else {
        begin(data_dir, key, &founding.0, GROUPS)
    }
}

/// Gives a data directory a new Raft log, with itself as node 1.
fn begin(data_dir: &Path, key: Option<&Key>, keyring: &Keyring, version: u16) -> Result<()> {
    assert!(!is_member(data_dir), "a member keeps its log");
    let create = || {
        let dir = new_folder(data_dir)?;
        let log = open_log(data_dir, key)?;
        // The data is the snapshot at entry 1. That entry is in no log, so every other node begins with a snapshot.
        let leader = LeaderId {
            term: 1,
            node_id: 1,
        };
        let log_id = Some(LogId::new(leader, 1));
        let saved = Position {
            log_id,
            members: Arc::new(Members::new(log_id, alone(1, version))),
            last_node: 1,
            ..Position::default()
        };
        let (vote, purged) = (Some(Vote::new(1, 1)), log_id);
        let first = raft_log::Marks {
            vote,
            purged,
            saved,
        };
        log.change_marks(|marks| *marks = first).block()?;
        log.close();
        ancestry::reset(&dir, &keyring.newest)?;
        keyring.write(&dir, key)?;
        staging::remove(&dir.join(FIRST_NODE_FILE))
    };
    create().map_err(|error| failure(&error))
}

/// Recovers from the loss of a majority by making this node the only member of a new cluster. Returns the new join token.
///
/// All entries in this node's Raft log count as committed. The other nodes of the old cluster can no longer reach this
/// node.
pub fn recover(data_dir: &Path, key: Option<&Key>) -> Result<String> {
    let identity = Identity::create(node_id(data_dir, key)?).map_err(|error| failure(&error))?;
    let token = identity.token();
    continue_alone(data_dir, key, Keyring::first(identity, 0)).map(|()| token)
}

/// Gives a member new keys, and makes it the only voter.
fn continue_alone(data_dir: &Path, key: Option<&Key>, keyring: Keyring) -> Result<()> {
    let node = keyring.newest.node;
    crate::split::complete(data_dir, key).map_err(|error| failure(&error))?;
    let log = open_log(data_dir, key).map_err(|error| failure(&error))?;
    let marks = log.marks();
    let Some(last) = log.last_log_id().max(marks.saved.log_id) else {
        return Err(refused("this node has not received any data"));
    };
    if keyring.home.group != Incarnation::default() && log.version() < GROUPS {
        return Err(refused(
            "this node has never been in a cluster of several groups",
        ));
    }
    let rewrite = || {
        // The identity comes first. Else the old nodes could take the new entry from a node that was interrupted.
        let (dir, keyring) = (data_dir.join(FOLDER), keyring.beginning_at(last.index + 1));
        keyring.write(&dir, key)?;
        let term = marks.vote.map_or(0, |vote| vote.leader_id.term);
        let vote = Vote::new(term.max(last.leader_id.term) + 1, node);
        let is_behind = log.last_log_id() < Some(last);
        log.change_marks(|marks| {
            marks.vote = Some(vote);
            marks.purged = if is_behind { Some(last) } else { marks.purged };
        });
        let entry = Entry {
            log_id: LogId::new(vote.leader_id, last.index + 1),
            payload: EntryPayload::Membership(alone(node, log.version())),
        };
        let (done, durable) = raft_log::durable();
        log.add([entry], done);
        durable.block()?;
        log.close();
        // Until here the node does not start, because its files belong to different clusters.
        ancestry::reset(&dir, &keyring.newest)
    };
    rewrite().map_err(|error| failure(&error))
}

/// Runs on a thread of its own, because the caller may be inside a runtime.
fn block_on<T: Send>(work: impl Future<Output = Result<T>> + Send) -> Result<T> {
    let run = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build().map_err(|e| failure(&e))?;
        runtime.block_on(work)
    };
    let ended = std::thread::scope(|scope| scope.spawn(run).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Asks `first`, and then whom the answers name, until one is final.
async fn until_answered<F: Future<Output = io::Result<Response>>>(
    first: (NodeId, String),
    ask: impl Fn(NodeId, String) -> F,
) -> Result<Response> {
    let (began, mut target) = (Instant::now(), first.clone());
    loop {
        let (node, address) = std::mem::replace(&mut target, first.clone());
        let why = match within(PATIENCE, ask(node, address.clone())).await {
            Ok(Response::Retry(leader)) => {
                target = leader.unwrap_or(target);
                "the cluster has no leader".to_owned()
            }
            Ok(other @ (Response::Refused(_) | Response::Removed)) => {
                return Err(refused(other.unexpected().to_string()));
            }
            Ok(response) => return Ok(response),
            Err(error) => format!("cannot reach the node at {address}: {error}"),
        };
        if began.elapsed() > PATIENCE {
            return Err(Failure::new(SqlState::CannotConnectNow, why));
        }
        // reason: an election takes a while.
        tokio::time::sleep(PAUSE).await;
    }
}

/// Fetches the cluster's CA certificate from a node. Also returns the highest cluster version that both sides support.
async fn fetch_authority(address: &str, version_max: u16) -> io::Result<(Vec<u8>, u16)> {
    let mut version = version_max;
    loop {
        let mut socket = wire::dial(address, Purpose::Authority.at(version)).await?;
        match wire::receive(&mut socket, GREETING_BYTES_MAX).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof && version > OLDEST => {
                version -= 1
            }
            fetched => return fetched.map(|authority| (authority, version)),
        }
    }
}

/// Presents a join token to the node at `address`, and returns the final answer. `hello` makes the request from the token's
/// secret and the cluster version of the connection, or else the refusal.
fn apply(
    (address, token): (&str, &str),
    version_max: u16,
    hello: impl Fn([u8; 16], u16) -> Result<Hello, String> + Sync,
) -> Result<Response> {
    let token = Token::parse(token).ok_or_else(|| {
        Failure::new(SqlState::InvalidParameterValue, "the join token is invalid")
            .with_hint("Run ndb cluster token on any node of the cluster to print the token.")
    })?;
    let (token, hello) = (&token, &hello);
    let ask = |_, address: String| async move {
        let fetch = fetch_authority(&address, version_max);
        // The node that was named as the leader may be gone.
        let (authority, version) = within(wire::CONNECT_MAX, fetch).await?;
        let Some(connector) = token.connector(&authority) else {
            let why = format!(
                "the join token does not match the cluster at {address}, or its keys have been replaced"
            );
            return Ok(Response::Refused(why));
        };
        let hello = match hello(token.secret, version) {
            Ok(hello) => hello,
            Err(why) => return Ok(Response::Refused(why)),
        };
        let preamble = Purpose::Requests.at(version);
        // The node may be in any group.
        let name = server_name(token.cluster, Incarnation::default(), 0);
        let mut stream = wire::connect(&connector, &address, name, preamble, &hello).await?;
        wire::receive(&mut stream, MESSAGE_BYTES_MAX).await
    };
    block_on(until_answered((0, address.to_owned()), ask))
}

fn groups_unsupported() -> String {
    format!("groups need cluster version {GROUPS}; upgrade all nodes first")
}

/// Joins an empty data directory to a group of a cluster as a new node. `address` is any node of the cluster. `own` describes
/// the new node, with the highest cluster version that it supports. The node receives its data after it is started.
///
/// If it is the first node of its group, no keys are stored. The caller must then create the data, and call [`found`].
pub fn join(
    data_dir: &Path,
    key: Option<&Key>,
    (address, token): (&str, &str),
    group: GroupId,
    own: &NodeRecord,
) -> Result<Option<Founding>> {
    let hello = |secret, version| {
        let (address, is_replica) = (own.address.clone(), own.is_replica);
        match group {
            0 if !is_replica => Ok(Hello::Join { secret, address }),
            0 if version < READ_REPLICAS => Err(replicas_unsupported().unexpected().to_string()),
            0 => Ok(Hello::JoinAsReplica { secret, address }),
            _ if version < GROUPS => Err(groups_unsupported()),
            _ => Ok(Hello::JoinGroup {
                secret,
                address,
                group,
                is_replica,
            }),
        }
    };
    let dir = new_folder(data_dir).map_err(|error| failure(&error))?;
    let keyring = match apply((address, token), own.version, hello)? {
        Response::Joined(identity) => Keyring::first(*identity, 0),
        Response::JoinedWithKeyring(keyring) => *keyring,
        Response::JoinedGroup(keyring, home) => keyring.at_home(home),
        Response::Founded(keyring, home) => {
            identity::write_file(&dir.join(FIRST_NODE_FILE), &())
                .map_err(|error| failure(&error))?;
            return Ok(Some(Founding(keyring.at_home(home))));
        }
        other => return Err(refused(other.unexpected().to_string())),
    };
    keyring.write(&dir, key).map_err(|error| failure(&error))?;
    Ok(None)
}

/// Asks the cluster that has a node at `address` for the keys with which `node` replaces a lost group. From then on the
/// cluster refuses the group's earlier nodes. Fails with 55000 while the group answers.
pub fn replace_group(
    (address, token): (&str, &str),
    group: GroupId,
    node: NodeId,
) -> Result<Founding> {
    let hello = |secret, version| match version {
        GROUPS.. => Ok(Hello::RecoverGroup {
            secret,
            group,
            node,
        }),
        _ => Err(groups_unsupported()),
    };
    match apply((address, token), GROUPS, hello)? {
        Response::Founded(keyring, home) => Ok(Founding(keyring.at_home(home))),
        other => Err(refused(other.unexpected().to_string())),
    }
}

/// How often a request may arrive, if its answer is lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Delivery {
    /// It is sent again.
    AtLeastOnce,
    /// It fails, because a second one would have another effect.
    AtMostOnce,
}

/// Sends a request to the control plane of the leader of this data directory's group, and returns the answer.
pub fn command(
    data_dir: &Path,
    key: Option<&Key>,
    request: Vec<u8>,
    delivery: Delivery,
) -> Result<Vec<u8>> {
    // An older node would not understand the request.
    let is_old = |node: &NodeInfo| node.max_version.is_some_and(|max| max < GROUPS);
    if status(data_dir, key)?.iter().any(is_old) {
        return Err(refused(groups_unsupported()));
    }
    match send(
        data_dir,
        key,
        &Request::Group(Blob(request.into())),
        delivery,
    )? {
        Response::Group(answer) => Ok(answer.0.into()),
        other => Err(refused(other.unexpected().to_string())),
    }
}

fn ask(data_dir: &Path, key: Option<&Key>, request: &Request) -> Result<Response> {
    send(data_dir, key, request, Delivery::AtLeastOnce)
}

fn send(
    data_dir: &Path,
    key: Option<&Key>,
    request: &Request,
    delivery: Delivery,
) -> Result<Response> {
    let identity = &identity(data_dir, key)?;
    let not_running = |_| refused(format!("the node of {} is not running", data_dir.display()));
    let address: String =
        read_file(&data_dir.join(FOLDER).join(ADDRESS_FILE)).map_err(not_running)?;
    std::net::TcpStream::connect(&address).map_err(not_running)?;
    let ask = |node, address: String| async move {
        // The node may take new keys between two attempts.
        let keyring = Keyring::read(&data_dir.join(FOLDER), key)?;
        let connector = keyring.newest.connector(keyring.generation)?;
        let hello = Hello::Member {
            node: identity.node,
            address: None,
        };
        let preamble = Purpose::Requests.at(OLDEST);
        let name = server_name(identity.cluster, identity.group, node);
        let mut stream = wire::connect(&connector, &address, name, preamble, &hello).await?;
        match wire::ask(&mut stream, request).await {
            Err(error) if delivery == Delivery::AtMostOnce => Ok(Response::Refused(format!(
                "the connection to the leader was lost, so the command may have taken effect: {error}"
            ))),
            answered => answered,
        }
    };
    block_on(until_answered((identity.node, address), ask))
}

/// Returns the cluster's members as the node of this data directory knows them. It works without a leader.
pub fn status(data_dir: &Path, key: Option<&Key>) -> Result<Vec<NodeInfo>> {
    match ask(data_dir, key, &Request::Nodes)? {
        Response::Nodes(members) => Ok(describe(members)),
        other => Err(refused(other.unexpected().to_string())),
    }
}

/// Permanently removes a node from the cluster. Fails with 55000 unless a majority of the remaining nodes is reachable.
pub fn remove(data_dir: &Path, key: Option<&Key>, node: NodeId) -> Result<()> {
    ask(data_dir, key, &Request::Remove(node)).map(drop)
}

/// Replaces the cluster's certificate authority, all node certificates and the join token.
pub fn rotate_keys(data_dir: &Path, key: Option<&Key>) -> Result<Rotation> {
    let rotation = ask(data_dir, key, &Request::RotateKeys)?.into_rotation();
    rotation.map_err(|other| refused(other.unexpected().to_string()))
}

/// Sets the superuser's password, without requiring the old one.
pub fn set_password(data_dir: &Path, key: Option<&Key>, password: String) -> Result<()> {
    ask(data_dir, key, &Request::SetPassword(password)).map(drop)
}

/// Transfers the leadership to the node `to`, or else to the most suitable other node. Returns the new leader.
pub fn transfer(data_dir: &Path, key: Option<&Key>, to: Option<NodeId>) -> Result<NodeId> {
    let leader = || {
        let leader = status(data_dir, key)?
            .into_iter()
            .find(|n| n.role == "leader");
        Result::Ok(leader.map(|node| node.id))
    };
    let (before, began) = (leader()?, Instant::now());
    ask(data_dir, key, &Request::Transfer(to))?;
    let (mut asked, mut refusal) = (Instant::now(), None);
    while began.elapsed() < TRANSFER_MAX {
        match leader()? {
            Some(now) if Some(now) == to || to.is_none() && Some(now) != before => return Ok(now),
            // A transfer only starts an election. If the successor is slow, another node wins it.
            Some(_) if asked.elapsed() >= TRANSFER_AGAIN => {
                refusal = ask(data_dir, key, &Request::Transfer(to)).err();
                asked = Instant::now();
            }
            // reason: an election takes a while.
            _ => std::thread::sleep(PAUSE),
        }
    }
    if let Some(refusal) = refusal {
        return Err(refusal);
    }
    let message = "leadership was not transferred";
    let detail = match leader()? {
        Some(node) => format!("Node {node} is the leader."),
        None => "The cluster has no leader.".to_owned(),
    };
    Err(Failure::new(SqlState::CannotConnectNow, message)
        .with_detail(detail)
        .with_hint("Run ndb cluster status to see the problems of each node."))
}
