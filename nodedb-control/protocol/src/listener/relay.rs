//! Brings a follower's clients to the leader.
//!
//! The follower ends the client's TLS, and carries its bytes over a connection between the nodes. That begins with an
//! [`Introduction`]: who the client is, and how it has connected. The leader then serves it like a client of its own.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, Either, select};
use nodedb_bridge::budget::descriptors;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::shutdown::FAREWELL;
use nodedb_types::{Failure, Result, SqlState};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

pub use super::tunnel::Tunnel;
use crate::admission::Admission;
use crate::proxies::Proxies;
use crate::shared::Listening;
use crate::stream::Stream;

/// How long a new connection waits for a leader, and the pause between two looks.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(5);
const LEADER_POLL: Duration = Duration::from_millis(20);
/// The time within which a follower must send the [`Introduction`] of a relayed client.
pub(crate) const INTRODUCTION_MAX: Duration = Duration::from_secs(5);
const BUFFER_BYTES: usize = 16 << 10;
/// The byte that the leader sends to a follower to accept a relayed client. A node that is not the leader closes the
/// connection instead.
pub(crate) const ACCEPTED: u8 = 1;

pub(crate) const PROTOCOLS: [Protocol; 5] = [
    Protocol::Postgres,
    Protocol::Native,
    Protocol::Http,
    Protocol::Resp,
    Protocol::Points,
];

/// The interface through which listeners reach the other nodes of the cluster. The server implements it.
pub trait Peers: Send + Sync {
    /// Returns the node id of the cluster's leader. Returns `None` if this node is the leader, or no leader is reachable.
    fn leader(&self) -> Option<u64>;
    /// Completes when the node `leader` is no longer the cluster's leader, or can no longer be reached.
    fn leader_lost(&self, leader: u64) -> BoxFuture<'_, ()>;
    /// Completes when `node` stops answering or is removed from the cluster.
    fn node_lost(&self, node: u64) -> BoxFuture<'_, ()>;
    fn dial(&self, node: u64) -> BoxFuture<'_, io::Result<Tunnel>>;
    /// Accepts a TLS connection that another node has opened to relay a client. Returns the connection and that node's id.
    fn accept(&self, socket: TcpStream) -> BoxFuture<'_, io::Result<(Tunnel, u64)>>;
}

/// The first message of a relayed connection, in which a follower tells the leader who the client is and how it has
/// connected.
#[derive(Serialize, Deserialize)]
pub struct Introduction {
    pub(crate) protocol: String,
    pub(crate) client: Option<SocketAddr>,
    /// The address at which the client connected to the follower.
    pub(crate) server: Option<SocketAddr>,
    /// The numeric codes of the client's TLS version and cipher suite, if its connection is encrypted.
    pub(crate) encryption: Option<(u16, u16)>,
    pub(crate) certified: Option<String>,
    pub(crate) certificate_hash: Option<Vec<u8>>,
    /// Whether the client has connected to a Unix socket. Older releases do not send this field and the next.
    #[serde(default)]
    pub(crate) is_unix: bool,
    /// The follower's trusted proxies and host names.
    #[serde(default)]
    pub(crate) proxies: Proxies,
}

/// A follower's open connection to the leader, ready to relay one client's bytes.
pub struct Upstream {
    tunnel: Tunnel,
    leader: u64,
}

/// Decides which node serves a client whose TLS handshake is done. Returns a connection to the leader, or `None` if this
/// node serves the client. Fails with 57P03 if the cluster has had no leader for 5 s.
pub async fn route(
    node: &Node,
    stream: &mut Stream,
    protocol: Protocol,
) -> Result<Option<Upstream>> {
    let Some((cluster, peers)) = node.cluster().zip(node.shared().peers.get()) else {
        return Ok(None);
    };
    let deadline = Instant::now() + LEADER_WAIT_MAX;
    while !stream.is_relayed() {
        if cluster.is_leading() {
            stream.require_lease(cluster.replica.clone());
            break;
        }
        if let Some(leader) = peers.leader() {
            // reason: a leader that is stopped or cut off does not answer.
            let introduced = pin!(timeout_at(
                deadline,
                introduce(node, &**peers, leader, stream, protocol)
            ));
            if let Either::Left((Ok(Ok(tunnel)), _)) =
                select(introduced, peers.leader_lost(leader)).await
            {
                stream.admission.hand_over();
                return Ok(Some(Upstream { tunnel, leader }));
            }
        }
        if Instant::now() >= deadline {
            return Err(no_leader());
        }
        // reason: an elected node takes clients a moment later, and does not tell the others.
        sleep(LEADER_POLL).await;
    }
    Ok(None)
}

pub fn no_leader() -> Failure {
    Failure::new(SqlState::CannotConnectNow, "the cluster has no leader").with_hint(
        "A majority of the cluster's nodes must be running and able to reach each other.",
    )
}

async fn introduce(
    node: &Node,
    peers: &dyn Peers,
    leader: u64,
    stream: &Stream,
    protocol: Protocol,
) -> io::Result<Tunnel> {
    let introduction = serde_json::to_vec(&Introduction {
        protocol: protocol.name().to_owned(),
        client: stream.client(),
        server: stream.server(),
        encryption: stream.encryption_numbers(),
        certified: stream.certified(),
        certificate_hash: stream.certificate_hash().map(<[u8]>::to_vec),
        is_unix: stream.is_unix(),
        proxies: Proxies::clone(&stream.proxies(node)),
    })?;
    let length = u16::try_from(introduction.len()).map_err(io::Error::other)?;
    let mut tunnel = peers.dial(leader).await?;
    descriptors::check(tunnel.as_fd())?;
    tunnel
        .write_all(&[&length.to_le_bytes(), &introduction[..]].concat())
        .await?;
    tunnel.flush().await?;
    match tunnel.read_u8().await? {
        ACCEPTED => Ok(tunnel),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

impl Upstream {
    /// Relays bytes between the client and the leader, until the leader disconnects or becomes unreachable. If this
    /// node shuts down, the client's pending request is still answered. The tunnel is then half-closed, and the leader
    /// ends the session (57P01 over pgwire).
    pub fn carry<'a>(self, node: &'a Node, stream: &'a mut Stream) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let peers = node.shared().peers.get().expect("it has a cluster");
            let client = stream.client();
            let (mut from_client, mut to_client) = tokio::io::split(stream);
            let (mut from_leader, mut to_leader) = tokio::io::split(self.tunnel);
            let is_answered = AtomicBool::new(true);
            let requests = async {
                let sending = copy(
                    &mut from_client,
                    &mut to_leader,
                    &is_answered,
                    false,
                    std::future::pending,
                );
                let is_idle = || is_answered.load(Ordering::Relaxed);
                let closed = match node.shutdown.unless_begun(sending, is_idle).await {
                    Some(closed) => closed,
                    None => to_leader.shutdown().await,
                };
                // A client may close its half and still read.
                if closed.is_ok() {
                    std::future::pending::<()>().await;
                }
            };
            let carried = async {
                tokio::select! {
                    biased;
                    _ = copy(&mut from_leader, &mut to_client, &is_answered, true, || evicted_if_stalled(node, client)) => {}
                    () = requests => {}
                    () = peers.leader_lost(self.leader) => {}
                }
            };
            node.shutdown.unless_begun(carried, || false).await;
        })
    }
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

/// Returns true if this node should serve the client itself. Otherwise it relays the connection to the cluster's
/// leader, and returns false when the connection has closed. If there is no leader, it returns false without telling
/// the client, so use it only for protocols that cannot report that error.
pub async fn is_served_here(node: &Node, stream: &mut Stream, protocol: Protocol) -> bool {
    if node.cluster().is_none() {
        return true;
    }
    let routed = Box::pin(route(node, stream, protocol));
    match node.shutdown.unless_begun(routed, || true).await {
        Some(Ok(None)) => return true,
        Some(Ok(Some(upstream))) => upstream.carry(node, stream).await,
        Some(Err(_)) | None => {}
    }
    false
}
