//! Finds the Raft group that serves a client, and opens a tunnel to it.
//!
//! Each node on the way asks its own copy of the directory, and serves a database only if its group's log says so (G2).
//! So an old copy costs a hop. Group 0 decides about a name that a copy lacks. A cluster of one group runs nothing here
//! but [`Node::has_groups`].

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use nodedb_bridge::replica::NodeInfo;
use nodedb_transaction::catalog::directory::GroupId;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::groups::{Location, Route, no_answer};
use nodedb_transaction::random::random;
use nodedb_types::{Failure, Result, SqlState};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout, timeout_at};

use super::introduction::Introduction;
use super::login::lock;
use super::tunnel::{Peers, Tunnel};
use crate::shared::Listening;

/// The most tunnels that carry one client. The longest right way leads to the own leader, to group 0, and to the
/// database's group. Copies of the directory that contradict each other would otherwise pass a client around forever.
const HOPS_MAX: u8 = 3;
/// How long a node of another group may take to accept a client, or to handle a cancel request.
const NODE_WAIT_MAX: Duration = Duration::from_secs(3);
/// For so long the state of a group's nodes serves to choose a follower.
const NODES_AGE_MAX: Duration = Duration::from_secs(2);
/// The bits of a cancel key's first byte that hold the lowest bits of the session's group.
const CANCEL_GROUP_MASK: u8 = 0b11_1111;
/// The reply of a node to another group's cancel request, if it has the session. Clients never see it.
pub(crate) const CANCELLED: u8 = 1;

/// What a client needs.
#[derive(Clone, Copy)]
pub enum Destination<'a> {
    /// The leader of the group that serves the database of this name.
    Database(&'a str),
    /// A follower of the group that serves the database of this name, or else its leader.
    Follower(&'a str),
    /// The leader of this group.
    Group(GroupId),
}

/// What this node has learned about the nodes of other groups. Finding that out takes handshakes on the Raft thread, which
/// clients must not be able to flood. So one client at a time asks, and the others wait for its result.
#[derive(Default)]
pub(crate) struct KnownNodes(Mutex<BTreeMap<GroupId, Arc<Known>>>);

#[derive(Default)]
struct Known {
    /// The id and the address of the leader, until it refuses a client.
    leader: tokio::sync::Mutex<Option<(u64, String)>>,
    /// All nodes, with the time of that answer.
    nodes: tokio::sync::Mutex<Option<(Instant, Vec<NodeInfo>)>>,
}

impl Known {
    /// The nodes that may take a client, in the order in which they are tried. There are none if the group does not answer.
    async fn candidates(
        &self,
        peers: &dyn Peers,
        route: Route,
        accepts_follower: bool,
    ) -> Vec<(u64, String)> {
        if accepts_follower {
            let mut known = self.nodes.lock().await;
            known.take_if(|(at, _)| at.elapsed() > NODES_AGE_MAX);
            if known.is_none() {
                let nodes = peers.group_nodes(route).await.unwrap_or_default();
                *known = Some((Instant::now(), nodes));
            }
            return (known.as_ref()).map_or_else(Vec::new, |(_, nodes)| for_reads(nodes));
        }
        let mut known = self.leader.lock().await;
        if known.is_none() {
            *known = peers.group_leader(route).await.ok();
        }
        Vec::from_iter(known.clone())
    }
}

/// The ids of all other groups that have nodes.
pub(crate) fn others(node: &Node) -> Vec<GroupId> {
    let catalog = node.routing_catalog();
    let all = catalog.directory().groups.values();
    all.filter(|group| group.id != node.group() && !group.nodes.is_empty())
        .map(|group| group.id)
        .collect()
}

impl Destination<'_> {
    /// The group that has to serve the client, as far as this node knows.
    pub(crate) fn locate(self, node: &Node) -> Location {
        let group = match self {
            _ if !node.has_groups() => return Location::Here,
            Destination::Group(group) => group,
            Destination::Database(name) | Destination::Follower(name) => {
                match node.locate_named(name) {
                    Some(location) => return location,
                    None => 0,
                }
            }
        };
        if group == node.group() {
            Location::Here
        } else {
            Location::Group(group)
        }
    }

    /// Whether this node's directory has the destination, and the addresses of its `group`. If not, a follower lets
    /// its leader decide, whose copy is newer.
    pub(super) fn is_known(self, node: &Node, group: GroupId) -> bool {
        let is_named = match self {
            Destination::Database(name) | Destination::Follower(name) => {
                node.locate_named(name).is_some()
            }
            Destination::Group(_) => true,
        };
        is_named && others(node).contains(&group)
    }
}

/// Fails with 57P03 if the client has come through too many tunnels for another one.
pub(super) fn check_hops(client: &Introduction) -> Result<()> {
    if client.hops <= HOPS_MAX {
        return Ok(());
    }
    let message = "the groups do not agree yet which of them has the database";
    Err(Failure::new(SqlState::CannotConnectNow, message).with_hint("Connect again."))
}

fn peers(node: &Node) -> &dyn Peers {
    &**node.shared().peers.get().expect("it has a cluster")
}

/// Tries once to hand a client to another group. Fails with 57P03, at the latest at `deadline`.
pub(super) async fn open(
    node: &Node,
    group: GroupId,
    client: &Introduction,
    deadline: Instant,
) -> Result<Tunnel> {
    check_hops(client)?;
    let peers = peers(node);
    let opened = async {
        let route = node.route(group).ok()?;
        let known = (lock(&node.shared().known_nodes.0).entry(group).or_default()).clone();
        let candidates = known.candidates(peers, route.clone(), client.accepts_follower);
        for candidate in candidates.await {
            let (id, address) = candidate.clone();
            let introduced = introduce(peers, route.clone(), id, address, client);
            // reason: a node that is stopped or cut off does not answer.
            if let Ok(Ok(tunnel)) = timeout(NODE_WAIT_MAX, introduced).await {
                return Some(tunnel);
            }
            // The task with the lock is looking for a new leader, or is about to fail in the same way.
            if let Ok(mut leader) = known.leader.try_lock() {
                leader.take_if(|leader| *leader == candidate);
            }
        }
        None
    };
    // reason: a group without a majority has no leader for any length of time.
    let opened = timeout_at(deadline, opened).await;
    opened.ok().flatten().ok_or_else(|| no_answer(group))
}

async fn introduce(
    peers: &dyn Peers,
    route: Route,
    id: u64,
    address: String,
    client: &Introduction,
) -> io::Result<Tunnel> {
    client
        .send(peers.dial_group(route, id, address).await?)
        .await
}

/// Orders the nodes of a group for follower reads: the healthy followers, beginning with a random one, then the leader, and
/// then the others, which may still serve stale reads.
fn for_reads(nodes: &[NodeInfo]) -> Vec<(u64, String)> {
    let (mut nodes, seed) = (Vec::from_iter(nodes), random::<16>().unwrap_or_default());
    nodes.sort_by_key(|node| {
        let rank = match (node.role, &node.problem) {
            ("follower" | "replica", None) => 0,
            ("leader", _) => 1,
            _ => 2,
        };
        (rank, seed[node.id as usize % seed.len()])
    });
    Vec::from_iter(nodes.iter().map(|node| (node.id, node.peer.clone())))
}

/// Puts the node's group into the secret of a cancel key, if there are several groups. A cancel request names no database.
pub(crate) fn mark_cancel_key(node: &Node, secret: &mut [u8]) {
    if node.has_groups() {
        secret[0] = secret[0] & !CANCEL_GROUP_MASK | node.group() as u8 & CANCEL_GROUP_MASK;
    }
}

/// Sends a cancel `request` to the other groups that its `secret` may name. Each of their nodes gets it, because the session
/// may read on a follower. Returns whether one has the session.
pub(crate) async fn cancel(
    node: &Node,
    mut client: Introduction,
    secret: &[u8],
    request: &[u8],
) -> bool {
    client.accepts_follower = true;
    let mark = secret.first().map(|first| first & CANCEL_GROUP_MASK);
    let is_named = |group: &GroupId| Some(*group as u8 & CANCEL_GROUP_MASK) == mark;
    let (catalog, client) = (node.routing_catalog(), &client);
    let mut replies = FuturesUnordered::new();
    for group in others(node).into_iter().filter(is_named) {
        let known = catalog.directory().groups.get(&group);
        let (Some(known), Ok(route)) = (known, node.route(group)) else {
            continue;
        };
        for member in &known.nodes {
            let (route, id, address) = (route.clone(), member.id, member.peer.clone());
            let reply = async move {
                let mut tunnel = introduce(peers(node), route, id, address, client).await?;
                tunnel.write_all(request).await?;
                tunnel.flush().await?;
                tunnel.read_u8().await
            };
            // reason: a node that is stopped or cut off does not answer.
            replies.push(timeout(NODE_WAIT_MAX, reply));
        }
    }
    while let Some(reply) = replies.next().await {
        if matches!(reply, Ok(Ok(CANCELLED))) {
            return true;
        }
    }
    false
}
