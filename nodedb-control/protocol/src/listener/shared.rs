//! What the listeners of one node share.

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use nodedb_bridge::budget::descriptors::Eviction;
use nodedb_bridge::budget::share::Claimant;
use nodedb_bridge::reloadable::Reloadable;
use nodedb_transaction::node::Node;
use nodedb_types::role::Role;
use tokio::sync::mpsc;

use super::groups::KnownNodes;
use crate::admission::Connections;
use crate::buffers::Buffers;
use crate::login::Logins;
use crate::proxies::Proxies;
use crate::relay::Peers;
use crate::stream::Stream;
use crate::tls::Tls;

/// The state that all protocol listeners of a node share. It is created on first use and lives as long as the node.
pub struct Shared {
    /// The memory budget for the large messages that connections hold.
    pub buffers: Arc<Buffers>,
    pub(crate) connections: Connections,
    pub logins: Logins,
    /// The shared state of the Redis engine. Its concrete type is private to `nodedb-redis`.
    pub resp: OnceLock<Box<dyn Any + Send + Sync>>,
    /// The TLS configuration, which the server sets if it has a certificate. Without it, clients cannot use TLS.
    pub tls: OnceLock<Tls>,
    /// The trusted proxies and the host names. The server sets them before it accepts clients.
    pub proxies: OnceLock<Reloadable<Proxies>>,
    /// The interface to the other nodes of the cluster. The server sets it if this node belongs to a cluster.
    pub peers: OnceLock<Box<dyn Peers>>,
    /// The channel that passes connections relayed by followers to the HTTP listener.
    pub(crate) relayed_http: OnceLock<mpsc::Sender<(Stream, Eviction)>>,
    pub(crate) known_nodes: KnownNodes,
    /// Whether the latest HTTP connection has waited in vain for a leader of this node's group.
    pub(crate) lacks_leader: AtomicBool,
    pub(crate) samples: SampleCounts,
}

/// The samples of Prometheus's remote writes and reads since the start, for the node's metrics.
#[derive(Default)]
pub(crate) struct SampleCounts {
    pub written: AtomicU64,
    pub read: AtomicU64,
    pub duplicates: AtomicU64,
    pub histograms: AtomicU64,
    pub exemplars: AtomicU64,
    pub invalid_labels: AtomicU64,
    pub invalid_timestamps: AtomicU64,
    pub expired: AtomicU64,
    pub conflicts: AtomicU64,
    /// Requests, not samples.
    pub refused_writes: AtomicU64,
}

impl Shared {
    /// Returns a handle to `role`'s share of the memory budget for large messages.
    pub fn buffers_of(&self, role: &Role) -> Arc<Buffers> {
        self.buffers.of(Claimant::of_role(role))
    }
}

/// An extension trait that gives access to the state which a node's listeners share.
pub trait Listening {
    fn shared(&self) -> &Shared;
}

impl Listening for Node {
    fn shared(&self) -> &Shared {
        let shared = self.listeners.get_or_init(|| {
            Box::new(Shared {
                buffers: Buffers::new(self.memory.limit()),
                connections: Connections::default(),
                logins: Logins::default(),
                resp: OnceLock::new(),
                tls: OnceLock::new(),
                proxies: OnceLock::new(),
                peers: OnceLock::new(),
                relayed_http: OnceLock::new(),
                known_nodes: KnownNodes::default(),
                lacks_leader: AtomicBool::new(false),
                samples: SampleCounts::default(),
            })
        });
        shared.downcast_ref().expect("only this function sets it")
    }
}
