//! How a connection of PostgreSQL's protocol becomes encrypted.
//!
//! 1. A client may begin with the TLS handshake (`sslnegotiation=direct`, since PostgreSQL 17). It must
//!    name the protocol in it (ALPN), so that a client of another protocol cannot be led to this port.
//! 2. Other clients send an SSLRequest. After the answer `S` they begin the handshake. After `N` they go
//!    on without encryption, or give up.
//! 3. A request for encryption by GSSAPI is always answered `N`. The client may then send an SSLRequest.

use nodedb_transaction::node::activity::Protocol;
use nodedb_types::{Failure, SqlState};

use super::socket::{End, Socket};
use crate::tls::Tls;

fn violation(message: &str) -> End {
    End::Broken(Failure::new(SqlState::ProtocolViolation, message))
}

/// Performs the TLS handshake for a client that starts TLS directly, without sending an SSLRequest first.
pub async fn direct(socket: &mut Socket, tls: Option<&Tls>) -> Result<(), End> {
    socket.stream.open(tls, Protocol::Postgres).await?;
    if socket.stream.lacks_protocol_name() {
        return Err(violation(
            "received direct SSL connection request without ALPN protocol negotiation extension",
        ));
    }
    Ok(())
}

/// Answers a client's request for encryption, and does the TLS handshake if it is accepted. `tls` is `None` if the
/// requested kind of encryption is not available.
pub async fn answer(socket: &mut Socket, tls: Option<&Tls>) -> Result<(), End> {
    if socket.has_input() {
        // Data that arrives before the answer may come from a man in the middle.
        return Err(violation("received unencrypted data after SSL request"));
    }
    // A connection is encrypted once, and a Unix socket never.
    let tls = tls.filter(|_| socket.stream.encryption().is_none() && !socket.stream.is_unix());
    let answer = if tls.is_some() { b"S" } else { b"N" };
    socket.out.extend_from_slice(answer);
    socket.flush().await?;
    match tls {
        Some(tls) => Ok(socket.stream.encrypt(tls, Protocol::Postgres).await?),
        None => Ok(()),
    }
}
