//! The byte stream of a subscription to its publisher: TCP under the allow list, and TLS as libpq's `sslmode` defines it.

use bytes::BytesMut;
use futures::future::LocalBoxFuture;
use nodedb_bridge::outbound::{ByteStream, Incoming, Outgoing, disconnected};
use nodedb_types::replication::connection::{Address, ConnectionString, SslMode};
use nodedb_types::{Result, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};

use super::{Shared, postgres_tls};

/// The message `SSLRequest`: its length and its code.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];
/// The least room for one read.
const READ_BYTES: usize = 64 << 10;

pub(super) async fn connect(
    shared: &Shared,
    address: &Address,
    options: &ConnectionString,
) -> Result<ByteStream> {
    let connected = shared.socket(&address.host, address.port).await;
    let mut socket = connected.map_err(|failure| match failure.code() {
        SqlState::InsufficientPrivilege => failure,
        _ => disconnected(failure.message()),
    })?;
    if options.ssl_mode == SslMode::Disable {
        return Ok(split(socket, None));
    }
    socket.write_all(&SSL_REQUEST).await.map_err(disconnected)?;
    // Only one byte, so that nothing unencrypted can pass for a part of the encrypted stream.
    match socket.read_u8().await.map_err(disconnected)? {
        b'S' => {}
        b'N' if options.ssl_mode == SslMode::Prefer => return Ok(split(socket, None)),
        _ => return Err(disconnected("the server does not accept TLS")),
    }
    let secured = postgres_tls::handshake(socket, &address.host, options).await?;
    Ok(split(secured.stream, secured.certificate_hash))
}

struct Half<T>(T);

fn split(
    stream: impl AsyncRead + AsyncWrite + 'static,
    certificate_hash: Option<Vec<u8>>,
) -> ByteStream {
    let (reading, writing) = tokio::io::split(stream);
    ByteStream {
        incoming: Box::new(Half(reading)),
        outgoing: Box::new(Half(writing)),
        certificate_hash,
    }
}

impl<T: AsyncRead> Incoming for Half<ReadHalf<T>> {
    fn read<'a>(&'a mut self, buffer: &'a mut BytesMut) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            buffer.reserve(READ_BYTES);
            match self.0.read_buf(buffer).await.map_err(disconnected)? {
                0 => Err(disconnected("the server has closed it")),
                _ => Ok(()),
            }
        })
    }
}

impl<T: AsyncWrite> Outgoing for Half<WriteHalf<T>> {
    fn write<'a>(&'a mut self, bytes: &'a [u8]) -> LocalBoxFuture<'a, Result<()>> {
        Box::pin(async move {
            self.0.write_all(bytes).await.map_err(disconnected)?;
            self.0.flush().await.map_err(disconnected)
        })
    }
}
