//! Offers the Raft thread to sessions and listeners, whose crates do not import it.

use std::io;

use futures::future::BoxFuture;
use nodedb_bridge::latency::Latencies;
use nodedb_bridge::replica::{Difference, NodeInfo};
use nodedb_cluster::{Handle, Incarnation};
use nodedb_protocol::relay::{Peers, Sender, Tunnel};
use nodedb_transaction::node::cluster::Raft;
use nodedb_transaction::node::groups::Route;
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

    fn rotate_keys(&self) -> BoxFuture<'_, Result<(u32, Vec<String>)>> {
        Box::pin(async {
            let rotation = self.0.rotate_keys().await?;
            let nodes = rotation.waiting.iter().map(u64::to_string);
            let groups = (rotation.waiting_groups.iter()).map(|group| format!("group {group}"));
            Ok((rotation.generation, nodes.chain(groups).collect()))
        })
    }

    fn certificate_of(&self, node: u64) -> Option<(u32, String)> {
        self.0.certificate_of(node)
    }

    fn keeps_directory(&self) -> bool {
        self.0.keeps_directory()
    }

    fn cluster_id(&self) -> u64 {
        self.0.cluster_id()
    }

    fn group(&self) -> (u16, u32) {
        let own = self.0.group();
        (own.group, own.generation)
    }

    fn ask_group(&self, route: Route, request: Vec<u8>) -> BoxFuture<'_, Result<Vec<u8>>> {
        Box::pin(self.0.ask_group(for_transport(route), request))
    }
}

/// Converts a route of the control plane to that of the Raft thread.
fn for_transport(route: Route) -> nodedb_cluster::Route {
    let group = Incarnation {
        group: route.group,
        generation: route.generation,
    };
    nodedb_cluster::Route {
        group,
        addresses: route.addresses,
    }
}

impl Peers for Port {
    fn leader(&self) -> Option<u64> {
        self.0.leader()
    }

    fn leader_lost(&self, leader: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.0.leader_lost(leader))
    }

    fn dial(&self, node: u64) -> BoxFuture<'_, io::Result<Tunnel>> {
        Box::pin(async move {
            let (stream, flow) = self.0.dial_relay(node).await?;
            Ok(Tunnel::new(stream, flow))
        })
    }

    fn group_leader(&self, route: Route) -> BoxFuture<'_, Result<(u64, String)>> {
        Box::pin(self.0.group_leader(for_transport(route)))
    }

    fn group_nodes(&self, route: Route) -> BoxFuture<'_, Result<Vec<NodeInfo>>> {
        Box::pin(self.0.group_nodes(for_transport(route)))
    }

    fn dial_group(
        &self,
        route: Route,
        node: u64,
        address: String,
    ) -> BoxFuture<'_, io::Result<Tunnel>> {
        Box::pin(async move {
            let group = for_transport(route).group;
            let (stream, flow) = self.0.dial_group(group, node, address).await?;
            Ok(Tunnel::new(stream, flow))
        })
    }

    fn accept(&self, socket: TcpStream) -> BoxFuture<'_, io::Result<(Tunnel, Sender)>> {
        Box::pin(async move {
            let relayed = self.0.accept_relay(socket).await?;
            let sender = Sender {
                other_group: relayed.other_group.map(|own| (own.group, own.generation)),
                lost: relayed.lost,
            };
            Ok((Tunnel::new(relayed.stream, relayed.flow), sender))
        })
    }
}
