//! Connects to peers and sends them pulls. It dials only if there is no connection to the peer.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use iroh::endpoint::{
    ConnectError, ConnectWithOptsError, ConnectingError, Connection, ConnectionError,
    TransportErrorCode,
};
use iroh::{Endpoint, EndpointAddr, EndpointId, RelayUrl, TransportAddr};
use nodedb_bridge::peer::{Path, PeerAddress, PeerKey, Pulled};
use nodedb_types::{Failure, Result, SqlState};

use super::addresses::Rules;
use super::listener::Listener;
use super::message::{self, DONE, PROTOCOL, UNKNOWN_KEY, unreachable};

/// It includes the lookups.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(15);

/// Held by the one pull that dials a peer.
type Turn = tokio::sync::Mutex<()>;

pub(super) struct Dialer {
    endpoint: Endpoint,
    relays: Vec<RelayUrl>,
    rules: Rules,
    listener: Listener,
    turns: Mutex<HashMap<EndpointId, Weak<Turn>>>,
}

impl Dialer {
    /// Each peer is also looked for at `relays`.
    pub fn new(
        endpoint: Endpoint,
        relays: Vec<RelayUrl>,
        rules: Rules,
        listener: Listener,
    ) -> Dialer {
        Dialer {
            endpoint,
            relays,
            rules,
            listener,
            turns: Mutex::default(),
        }
    }

    fn turn(&self, peer: EndpointId) -> Arc<Turn> {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| turn.strong_count() > 0);
        let turn = turns.get(&peer).and_then(Weak::upgrade).unwrap_or_default();
        turns.insert(peer, Arc::downgrade(&turn));
        turn
    }

    pub async fn pull(
        self: Arc<Self>,
        peer: PeerKey,
        addresses: Vec<PeerAddress>,
        request: Vec<u8>,
        reply_bytes_max: usize,
    ) -> Result<Pulled> {
        let peer = self.check(peer)?;
        let turn = self.turn(peer);
        let dialed = async {
            let _turn = turn.lock().await;
            self.connect(peer, &addresses).await
        };
        let connection = tokio::select! {
            biased;
            connection = self.listener.connections.wait_for(peer) => connection,
            dialed = tokio::time::timeout(CONNECT_TIME_MAX, dialed) => {
                dialed.map_err(|_| unreachable("it has not answered in time"))??
            }
        };
        match exchange(&connection, &request, reply_bytes_max).await {
            Ok(body) => Ok(Pulled {
                body,
                path: path_of(&connection),
            }),
            Err(failure) => Err(connection.close_reason().map_or(failure, closed)),
        }
    }

    fn check(&self, peer: PeerKey) -> Result<EndpointId> {
        let invalid = |message| Failure::new(SqlState::InvalidParameterValue, message);
        match EndpointId::from_bytes(&peer.0) {
            Ok(key) if key == self.endpoint.id() => Err(invalid(
                "the peer has the key of this node; give a copy its own with --peer-key-file",
            )),
            Ok(key) => Ok(key),
            Err(_) => Err(invalid("the peer's key is not an Ed25519 public key")),
        }
    }

    async fn connect(&self, peer: EndpointId, addresses: &[PeerAddress]) -> Result<Connection> {
        let mut known = Vec::from_iter(self.relays.iter().cloned().map(TransportAddr::Relay));
        let mut unresolved = None;
        for address in addresses {
            match address {
                PeerAddress::Socket(socket) => known.push(TransportAddr::Ip(*socket)),
                PeerAddress::Relay(url) => known.push(TransportAddr::Relay(self.rules.trust(url)?)),
                PeerAddress::Host(host, port) => {
                    match tokio::net::lookup_host((host.as_str(), *port)).await {
                        Ok(found) => known.extend(found.map(TransportAddr::Ip)),
                        Err(_) => unresolved = Some(host),
                    }
                }
            }
        }
        let target = EndpointAddr::from_parts(peer, known);
        let connection = self.endpoint.connect(target, PROTOCOL).await;
        let connection = connection.map_err(|error| match error {
            ConnectError::Connect {
                source: ConnectWithOptsError::NoAddress { .. },
                ..
            } => unreachable(match unresolved {
                Some(host) => format!("the host name \"{host}\" cannot be resolved"),
                None => "no address is known for its key".to_owned(),
            }),
            ConnectError::Connection { source, .. }
            | ConnectError::Connecting {
                source: ConnectingError::ConnectionError { source, .. },
                ..
            } => closed(source),
            other => unreachable(format!("{other:#}")),
        })?;
        self.listener.adopt(&connection);
        Ok(connection)
    }
}

async fn exchange(connection: &Connection, request: &[u8], bytes_max: usize) -> Result<Vec<u8>> {
    let (mut outgoing, mut incoming) = connection.open_bi().await.map_err(closed)?;
    // A peer that refuses the request stops reading it, and its reply says why.
    let _ = message::write(&mut outgoing, request).await;
    drop(outgoing);
    let length = message::read_length(&mut incoming, bytes_max).await?;
    message::read_body(&mut incoming, length).await
}

fn path_of(connection: &Connection) -> Path {
    let paths = connection.paths();
    let selected = paths.iter().find(|path| path.is_selected());
    let is_direct = match selected {
        Some(path) => path.is_ip(),
        None => paths.iter().any(|path| path.is_ip()),
    };
    if is_direct { Path::Direct } else { Path::Relay }
}

/// Explains why a connection has ended. The text that the other end has given is left out.
fn closed(reason: ConnectionError) -> Failure {
    let unknown = || {
        let message = "the peer does not know the key of this node";
        Failure::new(SqlState::InvalidAuthorization, message)
            .with_hint("Run CREATE PEER on both nodes.")
    };
    match reason {
        ConnectionError::ApplicationClosed(close) if close.error_code == UNKNOWN_KEY => unknown(),
        ConnectionError::ApplicationClosed(close) if close.error_code == DONE => {
            unreachable("it has closed the connection")
        }
        // During the handshake, QUIC hides the application's code.
        ConnectionError::ConnectionClosed(close)
            if close.error_code == TransportErrorCode::APPLICATION_ERROR =>
        {
            unknown()
        }
        ConnectionError::ApplicationClosed(_) | ConnectionError::ConnectionClosed(_) => {
            unreachable("it has refused the connection")
        }
        other => unreachable(other),
    }
}
