//! The connection between two nodes that carries one relayed client, and the interface that opens such connections.
//!
//! It counts its bytes, so that the cluster can tell a stuck connection from an idle one (R10).

use std::io::{self, IoSlice};
use std::os::fd::{AsFd, BorrowedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use nodedb_bridge::flow::Flow;
use nodedb_bridge::replica::NodeInfo;
use nodedb_transaction::node::groups::Route;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

/// The interface through which listeners reach the other nodes of the cluster. The server implements it.
pub trait Peers: Send + Sync {
    /// Returns the node id of the leader of this node's group. Returns `None` if this node is the leader, or no leader is
    /// reachable.
    fn leader(&self) -> Option<u64>;
    /// Completes when the node `leader` is no longer the leader of this node's group, or can no longer be reached.
    fn leader_lost(&self, leader: u64) -> BoxFuture<'_, ()>;
    /// Opens a tunnel to a node of this node's group.
    fn dial(&self, node: u64) -> BoxFuture<'_, io::Result<Tunnel>>;
    /// Returns the id and the peer address of another group's leader. Fails with 57P03 after some seconds.
    fn group_leader(&self, route: Route) -> BoxFuture<'_, nodedb_types::Result<(u64, String)>>;
    /// Returns the nodes of another group, as one of them sees them. Fails with 57P03 if none answers.
    fn group_nodes(&self, route: Route) -> BoxFuture<'_, nodedb_types::Result<Vec<NodeInfo>>>;
    /// Opens a tunnel to a node of another group. Reading from it fails once that node has stopped answering.
    fn dial_group(
        &self,
        route: Route,
        node: u64,
        address: String,
    ) -> BoxFuture<'_, io::Result<Tunnel>>;
    /// Accepts a TLS connection that another node has opened to relay a client.
    fn accept(&self, socket: TcpStream) -> BoxFuture<'_, io::Result<(Tunnel, Sender)>>;
}

/// The node that has opened a tunnel.
pub struct Sender {
    /// Its Raft group and that group's generation, unless it belongs to this node's group.
    pub other_group: Option<(u16, u32)>,
    /// Completes when it stops answering or is removed from the cluster.
    pub lost: BoxFuture<'static, ()>,
}

/// A connection between two nodes, with mutual TLS.
pub struct Tunnel {
    stream: TlsStream<TcpStream>,
    flow: Arc<Flow>,
}

impl Tunnel {
    pub fn new(stream: TlsStream<TcpStream>, flow: Arc<Flow>) -> Tunnel {
        Tunnel { stream, flow }
    }

    pub(super) fn socket_mut(&mut self) -> &mut TcpStream {
        self.stream.get_mut().0
    }

    fn counted(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = written {
            self.flow.note_sent(bytes);
        }
        written
    }
}

impl AsFd for Tunnel {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.get_ref().0.as_fd()
    }
}

impl AsyncRead for Tunnel {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.flow.check()?;
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buffer);
        if read.is_pending() {
            self.flow.wait(cx.waker())?;
        } else {
            self.flow.note_received(buffer.filled().len() - before);
        }
        read
    }
}

impl AsyncWrite for Tunnel {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.counted(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.counted(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
