//! The messages of a pull. Each pull has a bidirectional QUIC stream, with one message in each direction.
//!
//! | at | size | field |
//! |---:|---:|---|
//! | 0 | 1 | 0 for a request or a reply, 1 for an error |
//! | 1 | 4 | the length of the body, little-endian |
//! | 5 | | the body. That of an error is its SQLSTATE, then its message in UTF-8. |
//!
//! The version is in [`PROTOCOL`], and QUIC authenticates every byte.

use iroh::endpoint::VarInt;
use nodedb_types::{Failure, Result, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The name of the protocol in the TLS handshake (ALPN).
pub(super) const PROTOCOL: &[u8] = b"nodedb/peer/1";

/// The code with which a connection is closed that is no longer needed.
pub(super) const DONE: VarInt = VarInt::from_u32(0);
/// The code with which a connection is closed if no peer has its key.
pub(super) const UNKNOWN_KEY: VarInt = VarInt::from_u32(1);

const BODY: u8 = 0;
const ERROR: u8 = 1;
/// A longer error is cut short.
const ERROR_BYTES_MAX: usize = 4096;
const SQLSTATE_BYTES: usize = 5;

/// Creates the 08006 error for a connection that cannot be made, or has ended.
pub(super) fn unreachable(cause: impl std::fmt::Display) -> Failure {
    let message = format!("the peer cannot be reached: {cause}");
    Failure::new(SqlState::ConnectionFailure, message)
}

fn malformed() -> Failure {
    Failure::new(
        SqlState::ProtocolViolation,
        "the peer's message is malformed",
    )
}

fn too_large(bytes: usize) -> Failure {
    let message = format!("a message of {bytes} bytes is too large for a pull");
    Failure::new(SqlState::ProgramLimitExceeded, message)
}

pub(super) async fn write(stream: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> Result<()> {
    write_kind(stream, BODY, body).await
}

pub(super) async fn write_error(
    stream: &mut (impl AsyncWrite + Unpin),
    failure: &Failure,
) -> Result<()> {
    let text = [failure.sqlstate(), failure.message()].concat();
    let end = text.floor_char_boundary(ERROR_BYTES_MAX);
    write_kind(stream, ERROR, &text.as_bytes()[..end]).await
}

async fn write_kind(stream: &mut (impl AsyncWrite + Unpin), kind: u8, body: &[u8]) -> Result<()> {
    let length = u32::try_from(body.len()).map_err(|_| too_large(body.len()))?;
    let [a, b, c, d] = length.to_le_bytes();
    for part in [&[kind, a, b, c, d], body] {
        stream.write_all(part).await.map_err(unreachable)?;
    }
    stream.shutdown().await.map_err(unreachable)
}

/// Reads the header of a message, and returns the length of its body. If the message is an error, it fails with that error.
pub(super) async fn read_length(
    stream: &mut (impl AsyncRead + Unpin),
    bytes_max: usize,
) -> Result<usize> {
    let kind = stream.read_u8().await.map_err(unreachable)?;
    let length = stream.read_u32_le().await.map_err(unreachable)? as usize;
    match kind {
        BODY if length <= bytes_max => Ok(length),
        BODY => Err(too_large(length)),
        ERROR if length <= ERROR_BYTES_MAX => {
            let text = String::from_utf8(read_body(stream, length).await?);
            let text = text.map_err(|_| malformed())?.replace('\0', " ");
            let parts = text.split_at_checked(SQLSTATE_BYTES);
            let (code, message) = parts.ok_or_else(malformed)?;
            let message = format!("the peer returned an error: {message}");
            Err(Failure::received(code, message))
        }
        _ => Err(malformed()),
    }
}

/// Reads a body. Memory is allocated as its bytes arrive.
pub(super) async fn read_body(
    stream: &mut (impl AsyncRead + Unpin),
    length: usize,
) -> Result<Vec<u8>> {
    let (mut body, mut rest) = (Vec::new(), stream.take(length as u64));
    rest.read_to_end(&mut body).await.map_err(unreachable)?;
    if body.len() < length {
        return Err(unreachable("its message has ended early"));
    }
    Ok(body)
}
