//! Accepts HTTP connections, plain or with TLS.
//!
//! Handshakes run concurrently, so a slow or silent client does not delay the next one. They end when the server stops.
//! A connection counts as an opening until one of its requests has logged in ([`admission`]). Its time on the thread counts
//! for the login of its latest request, or else for that request's address ([`round_robin`]).
//!
//! A follower relays a connection as a whole, unless its first request asks about this node. The leader passes single
//! requests on to other Raft groups ([`super::groups`]), and so does a follower that has no leader.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use futures::future::Either;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::groups::Proxy;
use super::rest::escape::Escaping;
use super::{Origins, forwarded};
use crate::admission;
use crate::listener::local_user::LocalUser;
use crate::listener::round_robin;
use crate::login;
use crate::relay::{self, Destination, Upstream};
use crate::shared::Listening;
use crate::stream::Stream;
use nodedb_bridge::budget::descriptors::Eviction;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Protocol;
use nodedb_types::limits::HTTP_HEAD_BYTES_MAX;

/// How long a client may take for the head of a request, and be silent between two requests.
const HEAD_MAX: Duration = Duration::from_secs(60);

/// The user name in the client's TLS certificate, if there is one.
#[derive(Clone)]
pub(super) struct Certified(pub Option<Arc<str>>);

/// The HTTP paths that report on this one node instead of on the database.
pub(super) const NODE_PATHS: [&str; 3] = ["/healthz", "/readyz", "/metrics"];
/// The paths of one node that need no login.
pub(super) const HEALTH_PATHS: [&str; 2] = ["/healthz", "/readyz"];
/// Bytes of a request that tell whether it is for one of them.
const REQUEST_START_BYTES: usize = "HEAD /healthz ".len();
/// Relayed connections that wait for the listener. More are closed.
const RELAYED_MAX: usize = 1024;

/// Specifies which HTTP requests this node accepts on a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// This node is not the leader, so the connection may make only one request. Its path must be one of [`NODE_PATHS`],
    /// unless another Raft group answers it.
    Node,
    /// A connection that a follower relays to this node. It may request any path except [`NODE_PATHS`]. The field is the
    /// address at which the client reached the follower.
    Relayed(SocketAddr),
}

impl Scope {
    /// Returns the address that the client connected to: the follower's for a relayed connection, and otherwise `own`, the
    /// address of this node's listener.
    pub(super) fn address(self, own: SocketAddr) -> SocketAddr {
        match self {
            Scope::Relayed(follower) => follower,
            Scope::All | Scope::Node => own,
        }
    }
}

/// What all connections are served with.
#[derive(Clone)]
pub(super) struct Site {
    service: TowerToHyperService<Router>,
    has_rest: bool,
    origins: Origins,
}

impl Site {
    pub(super) fn new(router: Router, has_rest: bool, origins: Origins) -> Site {
        Site {
            service: TowerToHyperService::new(router),
            has_rest,
            origins,
        }
    }
}

enum Opened {
    Here(Stream, Scope),
    Relayed(Stream, Box<Upstream>),
}

pub(super) struct Listener {
    socket: TcpListener,
    node: Arc<Node>,
    relayed: mpsc::Receiver<(Stream, Eviction)>,
}

impl Listener {
    pub(super) fn new(socket: TcpListener, node: Arc<Node>) -> Listener {
        let (sender, relayed) = mpsc::channel(RELAYED_MAX);
        // A node has one HTTP listener.
        let _ = node.shared().relayed_http.set(sender);
        Listener {
            socket,
            node,
            relayed,
        }
    }

    /// The next connection, of a client or of a follower.
    async fn accept(&mut self) -> (Stream, Eviction) {
        tokio::select! {
            (socket, admission, eviction) = admission::accept(|| self.socket.accept(), &self.node) => {
                let user = LocalUser::of(&self.node, &socket);
                (Stream::accepted(socket, user, admission), eviction)
            }
            Some((mut stream, eviction)) = self.relayed.recv() => {
                stream.adopt();
                (stream, eviction)
            }
        }
    }
}

/// Does the handshake, and finds out who serves the client. `None` when that fails.
async fn open(node: &Node, mut stream: Stream) -> Option<Opened> {
    if stream.is_relayed() {
        let follower = stream.server()?;
        return Some(Opened::Here(stream, Scope::Relayed(follower)));
    }
    let tls = node.shared().tls.get();
    stream.open(tls, Protocol::Http).await.ok()?;
    if node.cluster().is_some_and(|cluster| !cluster.is_leading()) {
        let mut start = vec![0; REQUEST_START_BYTES];
        stream.read_exact(&mut start).await.ok()?;
        let target = start.split(|byte| b" ?".contains(byte)).nth(1);
        let is_about_node = NODE_PATHS
            .iter()
            .any(|path| target == Some(path.as_bytes()));
        stream.unread(start.into());
        if is_about_node {
            return Some(Opened::Here(stream, Scope::Node));
        }
    }
    // A long outage of this group must not delay each request for the others.
    let lacks_leader = &node.shared().lacks_leader;
    if lacks_leader.load(Ordering::Relaxed)
        && node.has_groups()
        && node.cluster().is_some_and(|cluster| !cluster.is_leading())
        && (node.shared().peers.get()).is_some_and(|peers| peers.leader().is_none())
    {
        return Some(Opened::Here(stream, Scope::Node));
    }
    let own_leader = Destination::Group(node.group());
    let routed = relay::route(node, &mut stream, Protocol::Http, own_leader).await;
    lacks_leader.store(routed.is_err(), Ordering::Relaxed);
    Some(match routed {
        Ok(None) => Opened::Here(stream, Scope::All),
        Ok(Some(upstream)) => Opened::Relayed(stream, Box::new(upstream)),
        Err(_) => Opened::Here(stream, Scope::Node),
    })
}

/// Serves HTTP connections until `stopped` completes. It then waits until all running requests are answered.
pub(super) async fn serve(mut listener: Listener, site: Site, stopped: impl Future<Output = ()>) {
    let mut connections = JoinSet::new();
    let (stop, stopping) = watch::channel(());
    let mut stopped = pin!(stopped);
    loop {
        let (stream, eviction) = tokio::select! {
            () = &mut stopped => break,
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let (node, site, stopping) = (listener.node.clone(), site.clone(), stopping.clone());
        connections.spawn(async move {
            let admission = stream.admission.clone();
            let served = pin!(connection(&node, stream, site, stopping));
            admission.serve(eviction, served).await;
        });
    }
    drop((listener, stop));
    while connections.join_next().await.is_some() {}
}

/// Serves one connection. The sender of `stopping` is dropped when the node stops.
async fn connection(
    node: &Arc<Node>,
    stream: Stream,
    site: Site,
    mut stopping: watch::Receiver<()>,
) {
    // reason: a client that says nothing holds a connection.
    let opened = tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, Box::pin(open(node, stream)));
    let opened = tokio::select! {
        opened = opened => opened.ok().flatten(),
        _ = stopping.changed() => None,
    };
    let (stream, scope) = match opened {
        Some(Opened::Here(stream, scope)) => (stream, scope),
        Some(Opened::Relayed(mut stream, upstream)) => {
            return upstream.carry(node, &mut stream).await;
        }
        None => return,
    };
    let origin = stream.origin(node, Protocol::Http);
    let admission = stream.admission.clone();
    let proxies = stream.proxies(node);
    // The certificate of a proxy does not identify its clients, whichever headers it adds.
    let is_proxy = origin.client.is_some_and(|peer| proxies.trusts(peer.ip()));
    let certified = Certified(stream.certified().filter(|_| !is_proxy).map(Arc::from));
    let proxy = Proxy::new(node, &stream, &site.origins, &site.service);
    let (service, has_rest) = (site.service, site.has_rest);
    let answer = service_fn(move |mut request: Request<Incoming>| {
        let origin = forwarded::origin(&proxies, origin, request.headers()).unwrap_or(origin);
        admission.schedule_as(Some(admission::claimant_of_origin(origin)));
        request.extensions_mut().insert(ConnectInfo(origin));
        request.extensions_mut().insert(certified.clone());
        request.extensions_mut().insert(proxies.clone());
        request.extensions_mut().insert(admission.clone());
        request.extensions_mut().insert(scope);
        let target = proxy.as_ref().and_then(|proxy| proxy.target_of(&request));
        let response = match proxy.as_ref().zip(target) {
            Some((proxy, target)) => Either::Right(proxy.clone().answer(target, request)),
            None => Either::Left(service.call(request)),
        };
        async move {
            round_robin::yield_after_slice().await;
            match response {
                Either::Left(local) => local.await.map_err(|never| match never {}),
                Either::Right(proxied) => proxied.await,
            }
        }
    });
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .keep_alive(scope != Scope::Node)
        .max_buf_size(HTTP_HEAD_BYTES_MAX)
        .header_read_timeout(HEAD_MAX);
    let stream = TokioIo::new(Escaping::new(stream, has_rest));
    let connection = builder.serve_connection(stream, answer);
    let mut connection = pin!(connection.with_upgrades());
    let ended = tokio::select! {
        _ = &mut connection => true,
        _ = stopping.changed() => false,
    };
    if !ended {
        connection.as_mut().graceful_shutdown();
        // The client may go before it has the answer.
        let _ = connection.await;
    }
}
