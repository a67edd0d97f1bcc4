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

use crate::identity::{self, ADDRESS_FILE, Identity, Token, read_file, server_name};
use crate::keyring::Keyring;
use crate::node::{describe, failure, open_log};
use crate::raft_log;
use crate::serve::replicas_unsupported;
use crate::staging::{self, create_folder};
use crate::types::{Entry, LeaderId, LogId, Members, NodeId, Position, Vote};
use crate::version::{NodeRecord, OLDEST, READ_REPLICAS};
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

/// Fails with 55000 if the token belongs to a different cluster than this data directory.
pub fn check_token(data_dir: &Path, key: Option<&Key>, token: &str) -> Result<()> {
    let own = identity(data_dir, key)?.cluster;
    if Token::parse(token).is_none_or(|token| token.cluster == own) {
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
        fs::remove_dir_all(&dir)?;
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
        let identity = Identity::create(1)?;
        ancestry::reset(&dir, &identity)?;
        let token = identity.token();
        Keyring::first(identity, 0).write(&dir, key).map(|()| token)
    };
    create().map_err(|error| failure(&error))
}

/// Recovers from the loss of a majority by making this node the only member of a new cluster. Returns the new join token.
///
/// All entries in this node's Raft log count as committed. The other nodes of the old cluster can no longer reach this
/// node.
pub fn recover(data_dir: &Path, key: Option<&Key>) -> Result<String> {
    let node = identity(data_dir, key)?.node;
    let log = open_log(data_dir, key).map_err(|error| failure(&error))?;
    let marks = log.marks();
    let Some(last) = log.last_log_id().max(marks.saved.log_id) else {
        return Err(refused("this node has not received any data"));
    };
    let rewrite = || {
        // The identity comes first. Else the old nodes could take the new entry from a node that was interrupted.
        let identity = Identity::create(node)?;
        let dir = data_dir.join(FOLDER);
        Keyring::first(identity.clone(), last.index + 1).write(&dir, key)?;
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
        ancestry::reset(&dir, &identity)?;
        Ok(identity.token())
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

/// Joins an empty data directory to a cluster as a new node. `address` is an existing member. `own` describes the new node,
/// with the highest cluster version that it supports. The node receives its data after it is started.
pub fn join(
    data_dir: &Path,
    key: Option<&Key>,
    address: &str,
    token: &str,
    own: &NodeRecord,
) -> Result<()> {
    let token = Token::parse(token).ok_or_else(|| {
        Failure::new(SqlState::InvalidParameterValue, "the join token is invalid")
            .with_hint("Run ndb cluster token on any node of the cluster to print the token.")
    })?;
    let token = &token;
    let ask = |node, address: String| async move {
        let fetch = fetch_authority(&address, own.version);
        // The node that was named as the leader may be gone.
        let (authority, version) = within(wire::CONNECT_MAX, fetch).await?;
        let Some(connector) = token.connector(&authority) else {
            let why = format!(
                "the join token does not match the cluster at {address}, or its keys have been replaced"
            );
            return Ok(Response::Refused(why));
        };
        let (secret, own_address) = (token.secret, own.address.clone());
        let hello = if !own.is_replica {
            Hello::Join {
                secret,
                address: own_address,
            }
        } else if version < READ_REPLICAS {
            return Ok(replicas_unsupported());
        } else {
            Hello::JoinAsReplica {
                secret,
                address: own_address,
            }
        };
        let preamble = Purpose::Requests.at(version);
        let name = server_name(token.cluster, node);
        let mut stream = wire::connect(&connector, &address, name, preamble, &hello).await?;
        wire::receive(&mut stream, MESSAGE_BYTES_MAX).await
    };
    let dir = new_folder(data_dir).map_err(|error| failure(&error))?;
    let keyring = match block_on(until_answered((0, address.to_owned()), ask))? {
        Response::Joined(identity) => Keyring::first(*identity, 0),
        Response::JoinedWithKeyring(keyring) => *keyring,
        other => return Err(refused(other.unexpected().to_string())),
    };
    keyring.write(&dir, key).map_err(|error| failure(&error))
}

fn ask(data_dir: &Path, key: Option<&Key>, request: &Request) -> Result<Response> {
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
        let name = server_name(identity.cluster, node);
        let mut stream = wire::connect(&connector, &address, name, preamble, &hello).await?;
        wire::ask(&mut stream, request).await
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
    match ask(data_dir, key, &Request::RotateKeys)? {
        Response::Rotated(rotation) => Ok(rotation),
        other => Err(refused(other.unexpected().to_string())),
    }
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
