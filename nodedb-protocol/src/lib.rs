//! The listeners: pgwire, HTTP, the native protocol, RESP and line protocol. They connect clients to sessions.
//!
//! A task on the first worker accepts connections and passes each to the least loaded worker. [`outbound`] is the
//! HTTP client of webhooks and of the exporter of traces ([`otlp`]). [`text_file`] reads CSV and NDJSON. In a cluster, followers [`relay`] their clients to the leader.

pub mod buffers;
mod client_certificate;
pub mod client_schema;
pub mod http;
pub mod line;
mod listener;
pub mod native;
pub mod otlp;
pub mod outbound;
pub mod pgwire;
pub mod relayed;
pub mod resp;
pub mod text_file;
pub mod tls;

use listener::admission;
pub use listener::{login, relay, shared, stream};

use std::rc::Rc;
use std::sync::Arc;

use tokio::net::{TcpListener, TcpStream};

use crate::stream::Stream;
use nodedb_control::node::{Node, Worker};
use nodedb_control::worker::pool::Pool;

/// Accepts connections until the node stops. Each connection is passed to a worker, which calls `serve` with it.
pub async fn accept<F, W>(listener: TcpListener, pool: Pool, node: Arc<Node>, serve: F)
where
    F: Fn(Stream, Rc<Worker>) -> W + Clone + Send + 'static,
    W: Future<Output = ()> + 'static,
{
    let accepting = accept_all(&listener, &pool, &node, serve);
    // The stop closes the socket.
    node.shutdown.unless_begun(accepting, || true).await;
}

async fn accept_all<F, W>(listener: &TcpListener, pool: &Pool, node: &Node, serve: F)
where
    F: Fn(Stream, Rc<Worker>) -> W + Clone + Send + 'static,
    W: Future<Output = ()> + 'static,
{
    loop {
        let (stream, admission, eviction) = admission::accept(listener, node).await;
        let Ok(stream) = stream.into_std() else {
            continue;
        };
        let serve = serve.clone();
        // A refusal closes the connection; there is nothing to say it with yet.
        let _ = pool.submit(Box::new(move |worker| {
            Box::pin(async move {
                if let Ok(stream) = TcpStream::from_std(stream) {
                    let stream = Stream::accepted(stream, admission);
                    admission::unless_evicted(eviction, std::pin::pin!(serve(stream, worker)))
                        .await;
                }
            })
        }));
    }
}
