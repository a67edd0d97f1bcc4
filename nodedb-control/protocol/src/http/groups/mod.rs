//! Passes single requests to other Raft groups. [`rule`] says which group answers a request.
//!
//! A request goes on unchanged, before any middleware has seen it, through a tunnel that introduces its client. So the other
//! group checks its host, origin, proxy headers and credentials as if the client had connected to it. A tunnel belongs to one
//! client connection, and carries its later requests to the same group.
//!
//! A request is sent at most once. If its outcome is unknown, the client's connection is closed (R5).

mod everywhere;
pub(super) mod rule;

use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::Response;
use futures::StreamExt;
use futures::future::{BoxFuture, Either};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::service::Service;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use nodedb_transaction::catalog::directory::GroupId;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::groups::Location;
use nodedb_transaction::shutdown::Stage;
use nodedb_types::Failure;

use super::Origins;
use crate::admission::Admission;
use crate::listener::introduction::Introduction;
use crate::login::lock;
use crate::relay::{self, Destination, Tunnel};
use rule::Target;

/// The tunnels that one client connection keeps between its requests. Beyond this, the one used longest ago is closed.
const IDLE_TUNNELS_MAX: usize = 4;
/// An older tunnel is not used again, because its other end may be about to close it.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// Marks a request whose group cannot be reached. The router answers it with this failure, in the form of its protocol.
#[derive(Clone)]
pub(super) struct Unroutable(pub Failure);

/// The ways of one client connection to the Raft groups.
pub(super) struct Proxy {
    node: Arc<Node>,
    client: Introduction,
    admission: Admission,
    origins: Origins,
    /// Answers the requests of this node's group.
    local: TowerToHyperService<Router>,
    is_from_other_group: bool,
    /// The one that was used last is at the end.
    idle: Mutex<Vec<Idle>>,
}

struct Idle {
    group: GroupId,
    sender: SendRequest<Body>,
    since: Instant,
}

impl Proxy {
    /// Returns the proxy for a connection, or `None` on a node without a cluster.
    pub(super) fn new(
        node: &Arc<Node>,
        stream: &crate::stream::Stream,
        origins: &Origins,
        local: &TowerToHyperService<Router>,
    ) -> Option<Arc<Proxy>> {
        node.cluster()?;
        Some(Arc::new(Proxy {
            node: node.clone(),
            client: stream.introduce(node, nodedb_transaction::node::activity::Protocol::Http),
            admission: stream.admission.clone(),
            origins: origins.clone(),
            local: local.clone(),
            is_from_other_group: stream.is_from_other_group(),
            idle: Mutex::default(),
        }))
    }

    /// Returns where a request must go, or `None` if this node's group answers it now.
    pub(super) fn target_of(&self, request: &Request<Incoming>) -> Option<Target> {
        if !self.node.has_groups() {
            return None;
        }
        let target = rule::target(&self.node, &self.origins, request)?;
        let is_here = match target.destination() {
            Some(destination) => destination.locate(&self.node) == Location::Here,
            // The sender asks the other groups itself.
            None => self.is_from_other_group,
        };
        (!is_here).then_some(target)
    }

    /// Gets the response to a request from its target. An error must close the client's connection.
    pub(super) fn answer(
        self: Arc<Self>,
        target: Target,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, io::Result<Response>> {
        Box::pin(async move {
            let request = request.map(Body::new);
            match target.destination() {
                Some(destination) => self.ask(destination, request).await,
                None => everywhere::answer(&self, request).await,
            }
        })
    }

    async fn ask(&self, to: Destination<'_>, mut request: Request) -> io::Result<Response> {
        loop {
            let idle = |group| self.take_idle(group);
            let (group, mut sender, is_new) =
                match relay::route_request(&self.node, &self.client, to, idle).await {
                    Ok(Some((group, Either::Left(sender)))) => (group, sender, false),
                    Ok(Some((group, Either::Right(tunnel)))) => {
                        (group, self.drive(tunnel).await?, true)
                    }
                    routed => {
                        if let Err(failure) = routed {
                            request.extensions_mut().insert(Unroutable(failure));
                        }
                        let Ok(response) = self.local.call(request).await;
                        return Ok(response);
                    }
                };
            match sender.ready().await {
                Ok(()) => {}
                Err(error) if is_new => return Err(io::Error::other(error)),
                Err(_) => continue,
            }
            let counted = self.admission.defer_eviction();
            let counted = counted.ok_or(io::ErrorKind::ConnectionAborted)?;
            let upgrade = request.extensions().get::<OnUpgrade>().cloned();
            let mut response = match sender.try_send_request(request).await {
                Ok(response) => response,
                Err(mut error) => match error.take_message().filter(|_| !is_new) {
                    // The tunnel was closed before any byte of the request was written.
                    Some(unsent) => {
                        request = unsent;
                        continue;
                    }
                    None => return Err(io::Error::other(error.into_error())),
                },
            };
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                let client = upgrade.ok_or(io::ErrorKind::InvalidData)?;
                self.carry(client, hyper::upgrade::on(&mut response));
                return Ok(response.map(|_| Body::empty()));
            }
            self.put_idle(group, sender);
            return Ok(self.streamed(response, counted));
        }
    }

    fn take_idle(&self, group: GroupId) -> Option<SendRequest<Body>> {
        let mut all = lock(&self.idle);
        all.retain(|idle| !idle.sender.is_closed() && idle.since.elapsed() < IDLE_MAX);
        let at = all.iter().position(|idle| idle.group == group)?;
        Some(all.remove(at).sender)
    }

    fn put_idle(&self, group: GroupId, sender: SendRequest<Body>) {
        let (mut all, since) = (lock(&self.idle), Instant::now());
        if all.len() == IDLE_TUNNELS_MAX {
            all.remove(0);
        }
        all.push(Idle {
            group,
            sender,
            since,
        });
    }

    /// Starts the task that speaks HTTP through a tunnel. It closes the tunnel when a response is dropped before its end, so
    /// the statement of a client that has gone stops.
    async fn drive(&self, tunnel: Tunnel) -> io::Result<SendRequest<Body>> {
        let begun = http1::handshake(TokioIo::new(tunnel)).await;
        let (sender, connection) = begun.map_err(io::Error::other)?;
        let node = self.node.clone();
        tokio::spawn(self.admission.clone().scheduled(Box::pin(async move {
            let driven = connection.with_upgrades();
            // Its failure is also that of the request.
            let _ = node.shutdown.unless_begun(driven, || false).await;
        })));
        Ok(sender)
    }

    /// Starts the task that copies the bytes of a WebSocket, once both connections are upgraded.
    fn carry(&self, client: OnUpgrade, server: OnUpgrade) {
        let (node, address) = (self.node.clone(), self.client.client);
        tokio::spawn(self.admission.clone().scheduled(Box::pin(async move {
            if let Ok((client, server)) = tokio::try_join!(client, server) {
                relay::carry(&node, address, TokioIo::new(client), TokioIo::new(server)).await;
            }
        })));
    }

    /// Passes the body of a response on as it arrives, and keeps `guard` until its end.
    fn streamed(&self, response: Response<Incoming>, guard: impl Send + 'static) -> Response {
        let kind = response.headers().get(header::CONTENT_TYPE);
        let is_endless = kind.is_some_and(|kind| kind == "text/event-stream");
        let node = self.node.clone();
        // Events would keep this node from stopping. Their client connects again.
        let stopped = async move {
            let _guard = guard;
            if is_endless {
                node.shutdown.reached(Stage::Stopping).await;
            } else {
                std::future::pending::<()>().await;
            }
        };
        response
            .map(|body| Body::from_stream(Body::new(body).into_data_stream().take_until(stopped)))
    }
}
