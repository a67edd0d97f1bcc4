//! Offers the Raft thread to sessions and listeners, whose crates do not import it.

use std::io;

use futures::future::BoxFuture;
use nodedb_bridge::latency::Latencies;
use nodedb_bridge::replica::{Difference, NodeInfo};
use nodedb_cluster::Handle;
use nodedb_protocol::relay::{Peers, Tunnel};
use nodedb_transaction::node::cluster::Raft;
use nodedb_types::{CommitTs, Result};
use tokio::net::TcpStream;

#[derive(Clone)]
pub(super) struct Port(pub Handle);

impl Raft for Port {
    fn id(&self) -> u64 {
        self.0.id()
    }

    fn term(&self) -> u64 {
        self.0.term()
    }

    fn nodes(&self) -> Vec<NodeInfo> {
        self.0.nodes()
    }

    fn oldest_snapshots(&self) -> Vec<Option<CommitTs>> {
        self.0.oldest_snapshots()
    }

    fn closed(&self) -> CommitTs {
        self.0.closed()
    }

    fn log_syncs(&self) -> Latencies {
        self.0.log_syncs()
    }

    fn ceiling(&self) -> CommitTs {
        self.0.ceiling()
    }

    fn read_point(&self) -> BoxFuture<'_, Result<CommitTs>> {
        Box::pin(self.0.read_point())
    }

    fn purge_log(&self) -> BoxFuture<'_, bool> {
        Box::pin(self.0.purge_log())
    }

    fn check(&self) -> BoxFuture<'_, Result<Vec<Difference>>> {
        Box::pin(self.0.check())
    }

    fn rotate_keys(&self) -> BoxFuture<'_, Result<(u32, Vec<u64>)>> {
        Box::pin(async {
            let rotation = self.0.rotate_keys().await?;
            Ok((rotation.generation, rotation.waiting))
        })
    }
}

impl Peers for Port {
    fn leader(&self) -> Option<u64> {
        self.0.leader()
    }

    fn leader_lost(&self, leader: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.0.leader_lost(leader))
    }

    fn node_lost(&self, node: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.0.node_lost(node))
    }

    fn dial(&self, node: u64) -> BoxFuture<'_, io::Result<Tunnel>> {
        Box::pin(async move {
            let (stream, flow) = self.0.dial_relay(node).await?;
            Ok(Tunnel::new(stream, flow))
        })
    }

    fn accept(&self, socket: TcpStream) -> BoxFuture<'_, io::Result<(Tunnel, u64)>> {
        Box::pin(async move {
            let (stream, flow, node) = self.0.accept_relay(socket).await?;
            Ok((Tunnel::new(stream, flow), node))
        })
    }
}
