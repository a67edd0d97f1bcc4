//! The listeners: pgwire, HTTP, the native protocol and line protocol. They connect clients to sessions. `nodedb-redis`
//! uses the same admission, TLS and login.
//!
//! The listener thread accepts connections and passes each to a worker that responds. [`outbound`] is the
//! HTTP client of webhooks and of the exporter of traces ([`otlp`]). In a cluster, nodes [`relay`] their clients
//! to the leader of the right Raft group. [`peer`] connects nodes by their public keys.

mod arrow_stream;
pub mod buffers;
mod client_certificate;
pub mod client_schema;
mod foreign_key;
pub mod http;
pub mod line;
mod listener;
pub mod native;
mod network;
pub mod otlp;
pub mod outbound;
pub mod peer;
pub mod pgwire;
pub mod relayed;
pub mod sql_ports;
pub mod tls;

pub use listener::{admission, handover, login, proxies, relay, shared, stream};

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use crate::listener::local_user::LocalUser;
use crate::stream::Stream;
use nodedb_control::worker::pool::{Pool, Purpose};
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::node::{Node, Worker};

/// Serves one client on a worker, until its connection ends.
pub type Serve = fn(Stream, Rc<Worker>) -> LocalBoxFuture<'static, ()>;

/// Accepts connections until the node stops. Each connection is passed to a worker, which calls `serve` with it. That may
/// be the listener, so `serve` must move the connection before it opens a session ([`handover`]).
pub fn accept(
    listener: TcpListener,
    pool: Pool,
    node: Arc<Node>,
    serve: Serve,
) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let accepting = accept_all(&listener, &pool, &node, serve);
        // The stop closes the socket.
        node.shutdown.unless_begun(accepting, || true).await;
    })
}

/// Accepts the connections of a Unix socket until the node stops. `port` is the number in the socket's name.
pub fn accept_unix(
    listener: UnixListener,
    port: u16,
    pool: Pool,
    node: Arc<Node>,
) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let next = || async { Ok((listener.accept().await?.0.into_std()?, stream::UNIX_CLIENT)) };
        let accepting = async {
            loop {
                let (socket, admission, eviction) = admission::accept(next, &node).await;
                // A refusal closes the connection.
                let _ = pool.submit_as(
                    Purpose::Login,
                    Box::new(move |worker| {
                        Box::pin(async move {
                            if let Ok(socket) = UnixStream::from_std(socket) {
                                let stream = Stream::unix(socket, port, admission.clone());
                                let served = sql_ports::serve(stream, worker, Protocol::Postgres);
                                admission.serve(eviction, served).await;
                            }
                        })
                    }),
                );
            }
        };
        let _: Option<()> = node.shutdown.unless_begun(accepting, || true).await;
    })
}

async fn accept_all(listener: &TcpListener, pool: &Pool, node: &Node, serve: Serve) {
    loop {
        let (stream, admission, eviction) = admission::accept(|| listener.accept(), node).await;
        let user = LocalUser::of(node, &stream);
        let Ok(stream) = stream.into_std() else {
            continue;
        };
        // A refusal closes the connection; there is nothing to say it with yet.
        let _ = pool.submit_as(
            Purpose::Login,
            Box::new(move |worker| {
                Box::pin(async move {
                    if let Ok(stream) = TcpStream::from_std(stream) {
                        let stream = Stream::accepted(stream, user, admission.clone());
                        admission.serve(eviction, serve(stream, worker)).await;
                    }
                })
            }),
        );
    }
}
