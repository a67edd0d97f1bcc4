//! Decides which node of a cluster serves a client of the native protocol.
//!
//! The greeting names the database. With several Raft groups it is read first, and then put back for whichever node
//! serves the client.

use std::io;

use bytes::BytesMut;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::Protocol;
use nodedb_transaction::shutdown::FAREWELL;
use nodedb_types::Failure;
use nodedb_types::database::DEFAULT_DATABASE;
use nodedb_types::wire::{self, HEADER_BYTES, Header, Hello, Kind, Writer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::login::{AUTHENTICATION_TIMEOUT, MESSAGE_BYTES_MAX};
use crate::relay::{self, Destination};
use crate::stream::Stream;

/// Returns true if this node should serve the client itself. Otherwise it relays the connection, and returns false when
/// that has closed.
pub(super) async fn is_served_here(node: &Node, stream: &mut Stream) -> bool {
    if node.has_groups() {
        Box::pin(route_by_database(node, stream)).await
    } else {
        relay::is_served_here(node, stream, Protocol::Native).await
    }
}

async fn route_by_database(node: &Node, stream: &mut Stream) -> bool {
    let routed = async {
        // reason: a client that says nothing holds a connection.
        let greeting = timeout(AUTHENTICATION_TIMEOUT, peek_greeting(stream)).await;
        let greeting = greeting.ok()?.ok()?;
        let destination = match &greeting {
            Some(hello) => {
                Destination::Database(hello.database.as_deref().unwrap_or(DEFAULT_DATABASE))
            }
            // Any leader can say what is wrong with it.
            None => Destination::Group(node.group()),
        };
        Some(relay::route(node, stream, Protocol::Native, destination).await)
    };
    let routed = node.shutdown.unless_begun(routed, || true).await;
    match routed.flatten() {
        Some(Ok(None)) => return true,
        Some(Ok(Some(upstream))) => upstream.carry(node, stream).await,
        // reason: a client that does not read is not waited for any longer. It may be gone already.
        Some(Err(failure)) => drop(timeout(FAREWELL, refuse(stream, &failure)).await),
        None => {}
    }
    false
}

/// Returns the client's greeting, or `None` if its first frame is something else. All bytes stay in the stream.
async fn peek_greeting(stream: &mut Stream) -> io::Result<Option<Hello>> {
    let mut bytes = BytesMut::with_capacity(1 << 10);
    let greeting = loop {
        match bytes.first_chunk::<HEADER_BYTES>().map(Header::decode) {
            Some(Ok(header))
                if header.kind == Kind::Hello && header.length <= MESSAGE_BYTES_MAX =>
            {
                if let Some(payload) = bytes.get(HEADER_BYTES..HEADER_BYTES + header.length) {
                    break Hello::decode(payload).ok();
                }
            }
            Some(_) => break None,
            None => {}
        }
        if stream.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    stream.unread(bytes.freeze());
    Ok(greeting)
}

async fn refuse(stream: &mut Stream, failure: &Failure) -> io::Result<()> {
    let mut writer = Writer::new();
    writer.failure(failure);
    let frame = wire::frame(0, Kind::Failed, &writer.finish()).map_err(io::Error::other)?;
    stream.write_all(&frame).await?;
    stream.shutdown().await
}
