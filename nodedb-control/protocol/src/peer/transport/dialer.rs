//! Connects to peers and sends them pulls. All pulls from one peer share a connection, which is closed when it is idle.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use iroh::endpoint::{
    ConnectError, ConnectWithOptsError, ConnectingError, Connection, ConnectionError,
    TransportErrorCode, VarInt,
};
use iroh::{Endpoint, EndpointAddr, EndpointId, RelayUrl, TransportAddr};
use nodedb_bridge::peer::{Path, PeerAddress, PeerKey, Pulled};
use nodedb_types::{Failure, Result, SqlState};

use super::addresses::Rules;
use super::message::{self, DONE, PROTOCOL, UNKNOWN_KEY, unreachable};
use super::{WINDOW_BYTES, every};

/// It includes the lookups.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(15);
/// A connection without a pull is closed after one or two of these.
const IDLE_CHECK_EVERY: Duration = Duration::from_secs(30);

/// Each running pull holds a reference. The lock is held while connecting.
type Shared = Arc<tokio::sync::Mutex<Option<Connection>>>;

#[derive(Default)]
struct Cached {
    connection: Shared,
    /// Whether no pull has begun or run since the last check.
    is_idle: bool,
}

pub(super) struct Dialer {
    endpoint: Endpoint,
    relays: Vec<RelayUrl>,
    rules: Rules,
    cache: Mutex<HashMap<EndpointId, Cached>>,
}

impl Dialer {
    /// Each peer is also looked for at `relays`.
    pub fn new(endpoint: Endpoint, relays: Vec<RelayUrl>, rules: Rules) -> Dialer {
        Dialer {
            endpoint,
            relays,
            rules,
            cache: Mutex::default(),
        }
    }

    fn cache(&self) -> MutexGuard<'_, HashMap<EndpointId, Cached>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn close_idle_connections(self: Arc<Self>) {
        let mut checks = every(IDLE_CHECK_EVERY);
        loop {
            checks.tick().await;
            // Dropping the last handle of a connection closes it.
            self.cache().retain(|_, cached| {
                let is_unused = Arc::strong_count(&cached.connection) == 1;
                !(std::mem::replace(&mut cached.is_idle, is_unused) && is_unused)
            });
        }
    }

    pub async fn pull(
        self: Arc<Self>,
        peer: PeerKey,
        addresses: Vec<PeerAddress>,
        request: Vec<u8>,
        reply_bytes_max: usize,
    ) -> Result<Pulled> {
        let peer = self.check(peer)?;
        let shared = {
            let mut cache = self.cache();
            let cached = cache.entry(peer).or_default();
            cached.is_idle = false;
            cached.connection.clone()
        };
        let connecting = async {
            let mut place = shared.lock().await;
            match place.clone().filter(|old| old.close_reason().is_none()) {
                Some(connection) => Result::Ok(connection),
                None => Ok(place.insert(self.connect(peer, &addresses).await?).clone()),
            }
        };
        let connection = tokio::time::timeout(CONNECT_TIME_MAX, connecting).await;
        let connection = connection.map_err(|_| unreachable("it has not answered in time"))??;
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
        connection.set_receive_window(VarInt::from_u32(WINDOW_BYTES));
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
    match selected.or_else(|| paths.iter().next()) {
        Some(path) if path.is_relay() => Path::Relay,
        _ => Path::Direct,
    }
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
