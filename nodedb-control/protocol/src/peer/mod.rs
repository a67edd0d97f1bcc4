//! Connections to peers that are named by their public key: the settings, and the transport if the build has the feature
//! `iroh`.

#[cfg(feature = "iroh")]
mod transport;

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_bridge::reloadable::Reloadable;
use nodedb_control::worker::pool::Pool;
use nodedb_transaction::node::Worker;
use nodedb_types::{Failure, Result};

use crate::outbound::AllowList;

/// Whether this build can connect to peers by their key.
pub const IS_BUILT: bool = cfg!(feature = "iroh");

/// How a node and its peers reach each other. With the default, the node opens no socket for them.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Network {
    /// The UDP port. Without it, the other settings use a free one.
    pub port: Option<u16>,
    /// The URLs of relays. The node stays connected to the nearest, and looks for its peers at all.
    pub relays: Vec<String>,
    /// Whether the node announces itself and looks for its peers on the local network, with mDNS.
    pub uses_lan: bool,
    /// Whether the node does that in the Mainline DHT.
    pub uses_dht: bool,
}

/// What [`start`] needs besides the node.
pub struct Options {
    pub network: Network,
    /// An Ed25519 private key to use instead of the one in the catalog.
    pub private_key: Option<[u8; 32]>,
    /// The private addresses that a lookup may name.
    pub allowed: Reloadable<AllowList>,
    /// If it is set, the node opens no socket, and each pull fails with it.
    pub refusal: Option<Failure>,
    /// The workers that answer pulls.
    pub pool: Pool,
}

/// Dropping it closes the connections and the socket.
pub type Running = Box<dyn Send + Sync>;

/// Gives the node its key and its transport. The node must accept writes. Returns `None` if nothing is left running, as in
/// a build without the transport.
pub fn start(
    worker: Rc<Worker>,
    options: Options,
) -> LocalBoxFuture<'static, Result<Option<Running>>> {
    cfg_select! {
        feature = "iroh" => Box::pin(transport::start(worker, options)),
        _ => {
            drop((worker, options));
            Box::pin(std::future::ready(Ok(None)))
        }
    }
}
