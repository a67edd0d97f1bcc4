//! Serves the clients that other nodes relay to this one, each with the listener of its protocol.

use std::io;
use std::pin::pin;
use std::rc::Rc;

use futures::future::{BoxFuture, LocalBoxFuture, select};
use nodedb_bridge::budget::descriptors::Opening;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::{Node, Worker};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::admission::{Admission, claimant_of};
use crate::listener::round_robin;
use crate::relay::{ACCEPTED, INTRODUCTION_MAX, Introduction, PROTOCOLS, Peers};
use crate::shared::Listening;
use crate::stream::Stream;
use crate::{Serve, line, native, pgwire};

/// Serves a client whose connection another node of the cluster relays to this one. That node must authenticate first.
/// Until it has, `opening` counts the connection against the connection limits, and the connection is closed if the
/// future `evicted` completes. `serve_redis` serves the clients of the Redis engine, which lies above this crate.
pub fn serve(
    socket: TcpStream,
    worker: Rc<Worker>,
    opening: Opening,
    evicted: BoxFuture<'static, ()>,
    serve_redis: Serve,
) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let node = worker.node.clone();
        let peers = node.shared().peers.get().expect("it has a cluster");
        let peer = claimant_of(socket.peer_addr().ok());
        let handshake = Box::pin(accept(&node, &**peers, socket));
        let handshake = round_robin::run(move || Some(peer), handshake);
        // reason: the other node may be gone.
        let accepted = timeout(INTRODUCTION_MAX, handshake);
        let accepted = tokio::select! {
            accepted = node.shutdown.unless_begun(accepted, || true) => accepted,
            () = evicted => None,
        };
        let Some(Ok(Ok((mut stream, protocol, follower)))) = accepted else {
            return;
        };
        drop(opening);
        let (admission, eviction) = Admission::begin(&node, stream.client());
        stream.admission = admission.clone();
        let served: LocalBoxFuture<'_, ()> = match protocol {
            Protocol::Postgres => Box::pin(pgwire::connection::serve(stream, worker)),
            Protocol::Native => Box::pin(native::serve(stream, worker)),
            Protocol::Resp => serve_redis(stream, worker),
            Protocol::Points => line::tcp::serve(stream, worker),
            Protocol::Http => {
                let requests = node.shared().relayed_http.get();
                // A full queue closes the connection.
                if let Some(requests) = requests {
                    let _ = requests.try_send((stream, eviction));
                }
                return;
            }
        };
        // The session of a follower that is cut off must not keep its locks.
        let served = pin!(admission.serve(eviction, served));
        select(served, peers.node_lost(follower)).await;
    })
}

pub(crate) async fn accept(
    node: &Node,
    peers: &dyn Peers,
    socket: TcpStream,
) -> io::Result<(Stream, Protocol, u64)> {
    let cluster = node.cluster().filter(|cluster| cluster.is_leading());
    let cluster = cluster.ok_or(io::ErrorKind::ConnectionRefused)?;
    let (mut tunnel, follower) = peers.accept(socket).await?;
    let mut bytes = vec![0; usize::from(tunnel.read_u16_le().await?)];
    tunnel.read_exact(&mut bytes).await?;
    let introduction: Introduction = serde_json::from_slice(&bytes)?;
    let protocol = PROTOCOLS
        .into_iter()
        .find(|p| p.name() == introduction.protocol);
    let protocol = protocol.ok_or(io::ErrorKind::InvalidData)?;
    tunnel.write_u8(ACCEPTED).await?;
    tunnel.flush().await?;
    let mut stream = Stream::relayed(tunnel, introduction);
    stream.require_lease(cluster.replica.clone());
    Ok((stream, protocol, follower))
}
