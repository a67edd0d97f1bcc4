//! Accepts connections from peers and answers their pulls. It serves nothing else.
//!
//! 1. Until its handshake ends, a connection is unauthenticated. It takes one of [`HANDSHAKES_MAX`] slots, for at
//!    most [`HANDSHAKE_TIME_MAX`]. Once half of them are taken, a sender must first prove its address.
//! 2. If no peer has its key, the connection is closed before iroh sends this machine's addresses over it.
//! 3. Otherwise each of its streams is a pull, which a worker answers. Large messages count against the memory for
//!    messages.
//! 4. It is closed when its peer is dropped or disabled.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::channel::oneshot;
use iroh::endpoint::{Connection, Incoming, IncomingAddr, RecvStream, SendStream, VarInt};
use iroh::{Endpoint, EndpointId};
use nodedb_bridge::peer::PeerKey;
use nodedb_control::worker::pool::Pool;
use nodedb_services::sync::peer::{REQUEST_BYTES_MAX, answer_key, knows};
use nodedb_transaction::node::Node;
use nodedb_transaction::shutdown::{Stage, stopping};
use nodedb_types::Result;
use tokio::task::JoinSet;

use super::connections::Connections;
use super::message::{self, UNKNOWN_KEY};
use super::{WINDOW_BYTES, every};
use crate::buffers::Counted;
use crate::shared::Listening;

const HANDSHAKES_MAX: usize = 64;
const HANDSHAKES_PER_SOURCE_MAX: usize = 8;
const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(10);
/// A peer has one pull open for each database that it shares.
const PULLS_PER_CONNECTION_MAX: u32 = 256;
/// How often the keys of open connections are checked. Each pull checks its key too.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Whose share of the handshakes a connection takes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    /// An IPv4 address, or an IPv6 network of 64 bits.
    Address(IpAddr),
    /// A peer behind a relay, which has checked its key.
    Peer(EndpointId),
    /// All others. Keys cost nothing, so they have one share.
    Strangers,
}

#[derive(Clone)]
pub(super) struct Listener {
    pub node: Arc<Node>,
    pub pool: Pool,
    pub connections: Connections,
}

impl Listener {
    fn knows(&self, key: EndpointId) -> bool {
        knows(&self.node, PeerKey(*key.as_bytes()))
    }

    fn source(&self, incoming: &Incoming) -> Source {
        match incoming.remote_addr() {
            IncomingAddr::Ip(socket) => Source::Address(match socket.ip().to_canonical() {
                IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
                address => address,
            }),
            IncomingAddr::Relay { endpoint_id, .. } if self.knows(endpoint_id) => {
                Source::Peer(endpoint_id)
            }
            _ => Source::Strangers,
        }
    }

    /// Accepts connections until the endpoint is closed.
    pub async fn run(self, endpoint: Endpoint) {
        let mut handshakes = JoinSet::new();
        let mut sources = HashMap::<tokio::task::Id, Source>::new();
        let mut checks = every(CHECK_EVERY);
        loop {
            tokio::select! {
                incoming = endpoint.accept() => {
                    let Some(incoming) = incoming else { return };
                    let source = self.source(&incoming);
                    if let Some(incoming) = admit(incoming, source, &sources) {
                        let task = handshakes.spawn(self.clone().handshake(incoming));
                        sources.insert(task.id(), source);
                    }
                }
                Some(ended) = handshakes.join_next_with_id() => {
                    let (task, connection) = ended.unwrap_or_else(|error| (error.id(), None));
                    sources.remove(&task);
                    if let Some(connection) = connection {
                        self.adopt(&connection);
                    }
                }
                _ = checks.tick() => self.connections.retain(|key| self.knows(key)),
            }
        }
    }

    /// Answers the pulls on a connection to a peer until it is closed, and lets this node's pulls use it.
    pub fn adopt(&self, connection: &Connection) {
        self.connections.add(connection);
        tokio::spawn(self.clone().serve(connection.clone()));
    }

    /// Returns the connection if its other end has proved that it has the key of a peer.
    async fn handshake(self, incoming: Incoming) -> Option<Connection> {
        // No data is read from this early connection. It only shows the key before iroh takes the connection over, which
        // happens when `completed` is polled after the handshake. This thread runs QUIC too, so nothing comes in between.
        let early = incoming.accept().ok()?.into_0rtt();
        let mut completed = pin!(early.handshake_completed());
        let checked = std::future::poll_fn(|context| match early.remote_id() {
            Ok(key) if !self.knows(key) => {
                tracing::debug!(%key, "a connection with an unknown key was refused");
                early.close(UNKNOWN_KEY, b"");
                Poll::Ready(None)
            }
            _ => completed.as_mut().poll(context).map(Result::ok),
        });
        let connection = tokio::time::timeout(HANDSHAKE_TIME_MAX, checked).await;
        connection.ok().flatten()
    }

    async fn serve(self, connection: Connection) {
        connection.set_receive_window(VarInt::from_u32(WINDOW_BYTES));
        connection.set_max_concurrent_bi_streams(VarInt::from_u32(PULLS_PER_CONNECTION_MAX));
        let key = PeerKey(*connection.remote_id().as_bytes());
        let mut pulls = JoinSet::new();
        loop {
            tokio::select! {
                streams = connection.accept_bi() => {
                    let Ok((outgoing, incoming)) = streams else { return };
                    pulls.spawn(self.clone().pull(key, outgoing, incoming));
                }
                Some(_) = pulls.join_next() => {}
            }
        }
    }

    async fn pull(self, key: PeerKey, mut outgoing: SendStream, incoming: RecvStream) {
        let mut memory = Counted::new(&self.node.shared().buffers);
        let reply = tokio::select! {
            reply = self.reply(key, incoming, &mut memory) => reply,
            _ = outgoing.stopped() => return,
        };
        // The peer may be gone.
        let _ = match reply {
            Ok(reply) => message::write(&mut outgoing, &reply).await,
            Err(failure) => message::write_error(&mut outgoing, &failure).await,
        };
    }

    async fn reply(
        &self,
        key: PeerKey,
        mut incoming: RecvStream,
        memory: &mut Counted,
    ) -> Result<Vec<u8>> {
        let length = message::read_length(&mut incoming, REQUEST_BYTES_MAX).await?;
        memory.resize(length)?;
        let request = message::read_body(&mut incoming, length).await?;
        let (mut sender, reply) = oneshot::channel();
        self.pool.submit(Box::new(move |worker| {
            Box::pin(async move {
                let reply = tokio::select! {
                    reply = answer_key(worker.clone(), key, request) => reply,
                    () = sender.cancellation() => return,
                    () = worker.node.shutdown.reached(Stage::Stopping) => Err(stopping()),
                };
                // The peer may be gone.
                let _ = sender.send(reply);
            })
        }))?;
        let reply = reply.await.map_err(|_| stopping())??;
        memory.resize(reply.len())?;
        Ok(reply)
    }
}

/// Returns the connection if its handshake may begin. `sources` has those of the running handshakes.
fn admit(
    incoming: Incoming,
    source: Source,
    sources: &HashMap<tokio::task::Id, Source>,
) -> Option<Incoming> {
    let (all, own) = (
        sources.len(),
        sources.values().filter(|other| **other == source).count(),
    );
    let is_proved = !matches!(source, Source::Address(_)) || incoming.remote_addr_validated();
    if all >= HANDSHAKES_MAX || own >= HANDSHAKES_PER_SOURCE_MAX {
        incoming.ignore();
    } else if !is_proved && (all >= HANDSHAKES_MAX / 2 || own >= HANDSHAKES_PER_SOURCE_MAX / 2) {
        // A failure refuses the connection.
        let _ = incoming.retry();
    } else {
        return Some(incoming);
    }
    None
}
