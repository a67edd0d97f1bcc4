//! Accepts HTTP connections, plain or with TLS.
//!
//! Handshakes run concurrently, so a slow or silent client does not delay the next one. They end when the server stops.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::login;
use crate::shared::Listening;
use crate::stream::Stream;
use nodedb_control::node::Node;
use nodedb_control::node::activity::{Origin, Protocol};

/// How long a client may take for the head of a request, and be silent between two requests.
const HEAD_MAX: Duration = Duration::from_secs(60);

/// The user that the certificate of a connection's client names.
#[derive(Clone)]
pub(super) struct Certified(pub Option<Arc<str>>);

pub(super) struct Listener {
    socket: TcpListener,
    node: Arc<Node>,
    /// Connections whose client has not sent its first bytes or has not finished its handshake. `None`
    /// when that has failed.
    opening: FuturesUnordered<BoxFuture<'static, Option<(Stream, SocketAddr)>>>,
}

impl Listener {
    pub(super) fn new(socket: TcpListener, node: Arc<Node>) -> Listener {
        Listener {
            socket,
            node,
            opening: FuturesUnordered::new(),
        }
    }
}

impl Listener {
    /// The next connection whose client has sent something.
    async fn accept(&mut self) -> (Stream, SocketAddr) {
        loop {
            tokio::select! {
                (socket, client) = accept(&self.socket) => {
                    // An event must not wait for the acknowledgement of the one before it.
                    let _ = socket.set_nodelay(true);
                    let node = self.node.clone();
                    self.opening.push(Box::pin(async move {
                        let _opening = node.shared().logins.opening(Some(client)).ok()?;
                        let mut stream = Stream::from(socket);
                        let opened = stream.open(node.shared().tls.get(), Protocol::Http);
                        // reason: a client that says nothing holds a connection.
                        tokio::time::timeout(login::AUTHENTICATION_TIMEOUT, opened).await.ok()?.ok()?;
                        Some((stream, client))
                    }));
                }
                Some(opened) = self.opening.next() => {
                    if let Some(opened) = opened {
                        return opened;
                    }
                }
            }
        }
    }
}

/// Serves connections until `stopped`, and then until each request has its answer.
pub(super) async fn serve(
    mut listener: Listener,
    router: Router,
    stopped: impl Future<Output = ()>,
) {
    let service = TowerToHyperService::new(router);
    let mut connections = JoinSet::new();
    let (stop, stopping) = watch::channel(());
    let mut stopped = pin!(stopped);
    loop {
        let (stream, client) = tokio::select! {
            () = &mut stopped => break,
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let origin = Origin {
            protocol: Protocol::Http,
            client: Some(client),
            encryption: stream.encryption(),
        };
        let certified = Certified(stream.certified().map(Arc::from));
        let service = service.clone();
        let answer = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(origin));
            request.extensions_mut().insert(certified.clone());
            service.call(request)
        });
        let mut stopping = stopping.clone();
        connections.spawn(async move {
            let mut builder = http1::Builder::new();
            builder
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_MAX);
            let connection = builder.serve_connection(TokioIo::new(stream), answer);
            let mut connection = pin!(connection.with_upgrades());
            let ended = tokio::select! {
                _ = &mut connection => true,
                // The sender says it by going.
                _ = stopping.changed() => false,
            };
            if !ended {
                connection.as_mut().graceful_shutdown();
                // The client may go before it has the answer.
                let _ = connection.await;
            }
        });
    }
    drop((listener, stop));
    while connections.join_next().await.is_some() {}
}

async fn accept(socket: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match socket.accept().await {
            Ok(accepted) => return accepted,
            // reason: out of file descriptors, or a client that is gone already; nothing tells when one is
            // free again.
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}
