//! Serves the clients that other nodes relay to this one, each with the listener of its protocol.

use std::io;
use std::pin::pin;
use std::rc::Rc;

use futures::future::{BoxFuture, LocalBoxFuture, select};
use nodedb_bridge::budget::descriptors::Opening;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::cluster::Role;
use nodedb_transaction::node::{Node, Worker};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::admission::{Admission, claimant_of};
use crate::listener::introduction::{ACCEPTED, Introduction};
use crate::listener::round_robin;
use crate::relay::{INTRODUCTION_MAX, PROTOCOLS, Peers, Sender};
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
        let Some(Ok(Ok((mut stream, protocol, sender)))) = accepted else {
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
        // The session of a node that is cut off must not keep its locks.
        let served = pin!(admission.serve(eviction, served));
        select(served, sender.lost).await;
    })
}

async fn accept(
    node: &Node,
    peers: &dyn Peers,
    socket: TcpStream,
) -> io::Result<(Stream, Protocol, Sender)> {
    let cluster = node.cluster();
    let cluster = cluster.filter(|cluster| cluster.is_leading() || node.has_groups());
    let cluster = cluster.ok_or(io::ErrorKind::ConnectionRefused)?;
    let (mut tunnel, sender) = peers.accept(socket).await?;
    if let Some((group, generation)) = sender.other_group
        && !node.catalogs.shared().directory().admits(group, generation)
    {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let mut client = Introduction::receive(&mut tunnel).await?;
    client.is_from_other_group = sender.other_group.is_some();
    let protocol = PROTOCOLS.into_iter().find(|p| p.name() == client.protocol);
    let protocol = protocol.ok_or(io::ErrorKind::InvalidData)?;
    let leads = cluster.is_leading();
    // Only this protocol decides by itself whether a follower may serve its client.
    let follows = client.accepts_follower
        && matches!(protocol, Protocol::Postgres)
        && cluster.role() == Role::Following;
    if !leads && !follows {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    tunnel.write_u8(ACCEPTED).await?;
    tunnel.flush().await?;
    let mut stream = Stream::relayed(tunnel, client);
    if leads {
        stream.require_lease(cluster.replica.clone());
    }
    Ok((stream, protocol, sender))
}
