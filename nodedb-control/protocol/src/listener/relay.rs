//! Brings a client to the node that serves it: the leader of this node's Raft group, or a node of another group.
//!
//! The first node ends the client's TLS, and carries its bytes through a tunnel. That begins with an [`Introduction`]: who
//! the client is, and how it has connected. The receiver then treats it like a client of its own, and may relay it again.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use nodedb_transaction::catalog::directory::GroupId;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::groups::Location;
use nodedb_transaction::shutdown::FAREWELL;
use nodedb_types::{Failure, Result, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};

use super::groups;
pub use super::groups::Destination;
use super::introduction::Introduction;
pub use super::tunnel::{Peers, Sender, Tunnel};
use crate::admission::Admission;
use crate::shared::Listening;
use crate::stream::Stream;

/// How long a new connection waits for a leader, and the pause between two looks.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
const LEADER_POLL: Duration = Duration::from_millis(20);
/// The pause between two attempts to reach another group. Each may cost both nodes a TLS handshake.
const GROUP_POLL: Duration = Duration::from_millis(100);
/// The time within which a node must send the [`Introduction`] of a relayed client.
pub(crate) const INTRODUCTION_MAX: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 16 << 10;

pub(crate) const PROTOCOLS: [Protocol; 5] = [
    Protocol::Postgres,
    Protocol::Native,
    Protocol::Http,
    Protocol::Resp,
    Protocol::Points,
];

/// An open tunnel, ready to relay one client's bytes.
pub struct Upstream {
    tunnel: Tunnel,
    /// The node at its other end, if that is the leader of this node's group.
    leader: Option<u64>,
}

/// Decides which node serves a client whose TLS handshake is done. Returns a tunnel towards that node, or `None` if it is
/// this node. Fails with 57P03 if the destination's group has had no leader for 5 s.
pub async fn route(
    node: &Node,
    stream: &mut Stream,
    protocol: Protocol,
    destination: Destination<'_>,
) -> Result<Option<Upstream>> {
    let Some((cluster, peers)) = node.cluster().zip(node.shared().peers.get()) else {
        return Ok(None);
    };
    let deadline = Instant::now() + LEADER_WAIT_MAX;
    let upstream = loop {
        let leads = stream.has_lease() || cluster.is_leading();
        let leader = if leads { None } else { peers.leader() };
        let is_late = Instant::now() >= deadline;
        let (failure, pause) = match (destination.locate(node), leader) {
            (Location::Group(group), _)
                if leader.is_none() || destination.is_known(node, group) =>
            {
                let mut client = stream.introduce(node, protocol);
                client.accepts_follower = matches!(destination, Destination::Follower(_));
                match Box::pin(groups::open(node, group, &client, deadline)).await {
                    Ok(tunnel) => break Upstream::of_other_group(tunnel),
                    Err(failure) => (failure, GROUP_POLL),
                }
            }
            // A database that stays closed refuses the session, and says why.
            (location, _) if leads && (location == Location::Here || is_late) => {
                if location != Location::Here {
                    node.check_directory()?;
                }
                stream.require_lease(cluster.replica.clone());
                return Ok(None);
            }
            (_, Some(leader)) => {
                let client = stream.introduce(node, protocol);
                groups::check_hops(&client)?;
                let introduced = async { client.send(peers.dial(leader).await?).await };
                // reason: a leader that is stopped or cut off does not answer.
                let introduced = pin!(timeout_at(deadline, introduced));
                if let Either::Left((Ok(Ok(tunnel)), _)) =
                    select(introduced, peers.leader_lost(leader)).await
                {
                    let leader = Some(leader);
                    break Upstream { tunnel, leader };
                }
                (no_leader(), LEADER_POLL)
            }
            (_, None) if leads => {
                // reason: a database is closed for a moment while it moves to another group.
                sleep(LEADER_POLL).await;
                continue;
            }
            (_, None) => (no_leader(), LEADER_POLL),
        };
        if Instant::now() >= deadline {
            return Err(failure);
        }
        // reason: an elected node takes clients a moment later, and does not tell the others.
        sleep(pause).await;
    };
    match upstream.leader {
        Some(_) => stream.admission.hand_over(),
        None => stream.admission.count_relayed(node),
    }
    Ok(Some(upstream))
}

/// Like [`route`], for one request of a connection that stays on this node. Returns the group that serves the request and a
/// tunnel to it, or `None` if that is this node's group. `idle` may offer a tunnel to a group that is open already.
pub(crate) async fn route_request<T>(
    node: &Node,
    client: &Introduction,
    destination: Destination<'_>,
    mut idle: impl FnMut(GroupId) -> Option<T>,
) -> Result<Option<(GroupId, Either<T, Tunnel>)>> {
    let deadline = Instant::now() + LEADER_WAIT_MAX;
    loop {
        match destination.locate(node) {
            Location::Group(group) => {
                if let Some(open) = idle(group) {
                    return Ok(Some((group, Either::Left(open))));
                }
                match groups::open(node, group, client, deadline).await {
                    Ok(tunnel) => return Ok(Some((group, Either::Right(tunnel)))),
                    Err(failure) if Instant::now() >= deadline => return Err(failure),
                    Err(_) => {}
                }
            }
            Location::Unavailable if Instant::now() < deadline => {}
            Location::Here | Location::Unavailable => return Ok(None),
        }
        // reason: as in `route`.
        sleep(GROUP_POLL).await;
    }
}

pub fn no_leader() -> Failure {
    Failure::new(SqlState::CannotConnectNow, "the cluster has no leader").with_hint(
        "A majority of the cluster's nodes must be running and able to reach each other.",
    )
}

impl Upstream {
    fn of_other_group(tunnel: Tunnel) -> Upstream {
        let leader = None;
        Upstream { tunnel, leader }
    }

    /// Relays bytes between the client and the tunnel, until the other node disconnects or becomes unreachable. If this
    /// node shuts down, the client's pending request is still answered. The tunnel is then half-closed, and the other node
    /// ends the session (57P01 over pgwire).
    pub fn carry<'a>(self, node: &'a Node, stream: &'a mut Stream) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let peers = node.shared().peers.get().expect("it has a cluster");
            let carried = carry(node, stream.client(), stream, self.tunnel);
            match self.leader {
                Some(leader) => drop(select(pin!(carried), peers.leader_lost(leader)).await),
                // Keepalives break the tunnel itself.
                None => carried.await,
            }
        })
    }
}

/// Copies bytes in both directions between the connection of a `client` and its `server`, until the server's end is closed.
pub(crate) async fn carry(
    node: &Node,
    address: Option<SocketAddr>,
    client: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    let is_answered = AtomicBool::new(true);
    let requests = async {
        let sending = copy(
            &mut from_client,
            &mut to_server,
            &is_answered,
            false,
            std::future::pending,
        );
        let is_idle = || is_answered.load(Ordering::Relaxed);
        let closed = match node.shutdown.unless_begun(sending, is_idle).await {
            Some(closed) => closed,
            None => to_server.shutdown().await,
        };
        // A client may close its half and still read.
        if closed.is_ok() {
            std::future::pending::<()>().await;
        }
    };
    let carried = async {
        tokio::select! {
            biased;
            _ = copy(&mut from_server, &mut to_client, &is_answered, true, || evicted_if_stalled(node, address)) => {}
            () = requests => {}
        }
    };
    node.shutdown.unless_begun(carried, || false).await;
}

/// Counts a client that does not read as an opening, and completes when that is evicted. The leader may have closed its
/// end long ago, which this node would see only after the client has read all before it.
async fn evicted_if_stalled(node: &Node, client: Option<SocketAddr>) {
    // reason: nothing tells whether the client will read again.
    tokio::time::sleep(FAREWELL).await;
    let (_opening, eviction) = Admission::begin(node, client);
    eviction.happened().await;
}

/// Copies until the end of `from`, and then closes `to`. After each piece it stores `is_answer`. It fails if a write takes
/// longer than the future of `give_up`.
async fn copy<F: Future<Output = ()>>(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
    is_answered: &AtomicBool,
    is_answer: bool,
    give_up: impl Fn() -> F,
) -> io::Result<()> {
    let mut buffer = Vec::with_capacity(BUFFER_BYTES);
    while from.read_buf(&mut buffer).await? > 0 {
        is_answered.store(false, Ordering::Relaxed);
        let write = async {
            to.write_all(&buffer).await?;
            to.flush().await
        };
        unless(write, give_up()).await?;
        is_answered.store(is_answer, Ordering::Relaxed);
        buffer.clear();
    }
    unless(to.shutdown(), give_up()).await
}

async fn unless(
    write: impl Future<Output = io::Result<()>>,
    give_up: impl Future<Output = ()>,
) -> io::Result<()> {
    match select(pin!(write), pin!(give_up)).await {
        Either::Left((written, _)) => written,
        Either::Right(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

/// Returns true if this node should serve the client itself. Otherwise it relays the connection to the leader of group 0,
/// which has the default database, and returns false when the connection has closed. If there is no leader, it returns false
/// without telling the client, so use it only for protocols that cannot report that error.
pub async fn is_served_here(node: &Node, stream: &mut Stream, protocol: Protocol) -> bool {
    if node.cluster().is_none() {
        return true;
    }
    let routed = Box::pin(route(node, stream, protocol, Destination::Group(0)));
    match node.shutdown.unless_begun(routed, || true).await {
        Some(Ok(None)) => return true,
        Some(Ok(Some(upstream))) => upstream.carry(node, stream).await,
        Some(Err(_)) | None => {}
    }
    false
}
