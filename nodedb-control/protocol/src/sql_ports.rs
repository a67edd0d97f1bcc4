//! Serves PostgreSQL's protocol and the native protocol on the same socket. So one URL works for every `ndb` command,
//! whichever protocol the command speaks.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use nodedb_transaction::node::Worker;
use nodedb_transaction::node::activity::Protocol;

use crate::login::AUTHENTICATION_TIMEOUT;
use crate::shared::Listening;
use crate::stream::Stream;
use crate::{native, pgwire};

/// Serves one client with the protocol that it begins with. A client that is not recognized gets its error in the `usual`
/// protocol of the socket.
pub fn serve(
    mut stream: Stream,
    worker: Rc<Worker>,
    usual: Protocol,
) -> LocalBoxFuture<'static, ()> {
    Box::pin(async move {
        let detected = stream.detect(worker.node.shared().tls.get(), usual);
        // reason: a client that says nothing holds a connection.
        let detected = tokio::time::timeout(AUTHENTICATION_TIMEOUT, detected);
        let protocol = match worker.node.shutdown.unless_begun(detected, || true).await {
            Some(Ok(Ok(protocol))) => protocol,
            Some(_) => return,
            // The protocol tells the client that the node stops.
            None => usual,
        };
        match protocol {
            Protocol::Native => Box::pin(native::serve(stream, worker)).await,
            _ => Box::pin(pgwire::connection::serve(stream, worker)).await,
        }
    })
}
