//! A client's connection, plain or encrypted.
//!
//! Every connection begins plain. A client of PostgreSQL's protocol may ask for TLS with a message
//! ([`Stream::encrypt`]). A client of any protocol may begin with the TLS handshake on the same port: its
//! first bytes differ from those of a plain connection ([`Stream::open`]).

use std::io::{self, IoSlice};
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::rustls::ProtocolVersion;
use tokio_rustls::server::TlsStream;

use crate::client_certificate::common_name;
use crate::tls::Tls;
use nodedb_control::node::activity::{Encryption, Protocol};

/// How long a handshake may take. A client that stops in the middle of it would hold a socket without
/// being a session.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

pub enum Stream {
    Plain(TcpStream),
    /// On the heap, because it is much larger than a plain connection.
    Tls(Box<Encrypted>),
    /// A handshake has failed, or was not waited for.
    Closed,
}

pub struct Encrypted {
    stream: TlsStream<TcpStream>,
    certificate_hash: Option<Vec<u8>>,
}

impl From<TcpStream> for Stream {
    fn from(socket: TcpStream) -> Stream {
        Stream::Plain(socket)
    }
}

impl Stream {
    /// Waits for the client's first bytes, and does the TLS handshake if the client begins with one.
    /// Without `tls` it returns at once.
    pub async fn open(&mut self, tls: Option<&Tls>, protocol: Protocol) -> io::Result<()> {
        let (Stream::Plain(socket), Some(tls)) = (&*self, tls) else {
            return Ok(());
        };
        let mut first = [0; 3];
        let read = socket.peek(&mut first).await?;
        // A TLS record: a handshake message, and the version 3.1 or later. A start-up message of
        // PostgreSQL's begins with 0, a request over HTTP with a letter, and a native greeting that
        // begins so would have more than 64 KiB.
        match first[..read] {
            [0x16] | [0x16, 3] | [0x16, 3, 1..=4] => self.encrypt(tls, protocol).await,
            _ => Ok(()),
        }
    }

    /// Does the TLS handshake, as the server. When it fails, the connection is closed and the reason is
    /// logged.
    pub async fn encrypt(&mut self, tls: &Tls, protocol: Protocol) -> io::Result<()> {
        let socket = match mem::replace(self, Stream::Closed) {
            Stream::Plain(socket) => socket,
            other => {
                *self = other;
                return Ok(());
            }
        };
        let client = socket.peer_addr().ok().map(|address| address.to_string());
        // On the heap: the futures of plain connections should have no room for it.
        let certificate_hash = tls.certificate_hash();
        let handshake = Box::pin(tls.acceptor(protocol).accept(socket));
        let done = match tokio::time::timeout(HANDSHAKE_MAX, handshake).await {
            Ok(done) => done,
            Err(_) => Err(io::ErrorKind::TimedOut.into()),
        };
        match done {
            Ok(stream) => {
                *self = Stream::Tls(Box::new(Encrypted {
                    stream,
                    certificate_hash,
                }));
                Ok(())
            }
            Err(error) => {
                let protocol = protocol.name();
                tracing::info!(client, protocol, "the TLS handshake failed: {error}");
                Err(error)
            }
        }
    }

    /// How the connection is encrypted; `None` when it is not.
    pub fn encryption(&self) -> Option<Encryption> {
        let Stream::Tls(stream) = self else {
            return None;
        };
        let (_, connection) = stream.stream.get_ref();
        Some(Encryption {
            version: match connection.protocol_version()? {
                ProtocolVersion::TLSv1_2 => "TLSv1.2",
                _ => "TLSv1.3",
            },
            cipher: connection.negotiated_cipher_suite()?.suite().as_str()?,
        })
    }

    /// The hash of the server's certificate to which a login can be bound (RFC 5929).
    pub fn certificate_hash(&self) -> Option<&[u8]> {
        match self {
            Stream::Tls(stream) => stream.certificate_hash.as_deref(),
            Stream::Plain(_) | Stream::Closed => None,
        }
    }

    /// The user that the client's certificate names.
    pub fn certified(&self) -> Option<String> {
        let Stream::Tls(stream) = self else {
            return None;
        };
        let (_, connection) = stream.stream.get_ref();
        common_name(connection.peer_certificates()?.first()?)
    }

    /// Whether the client has named its protocol in the TLS handshake (ALPN).
    pub fn has_named_protocol(&self) -> bool {
        match self {
            Stream::Tls(stream) => stream.stream.get_ref().1.alpn_protocol().is_some(),
            Stream::Plain(_) | Stream::Closed => false,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_read(cx, buffer),
            Stream::Tls(stream) => Pin::new(&mut stream.stream).poll_read(cx, buffer),
            Stream::Closed => Poll::Ready(Ok(())),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_write(cx, bytes),
            Stream::Tls(stream) => Pin::new(&mut stream.stream).poll_write(cx, bytes),
            Stream::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_write_vectored(cx, pieces),
            Stream::Tls(stream) => Pin::new(&mut stream.stream).poll_write_vectored(cx, pieces),
            Stream::Closed => Poll::Ready(Err(io::ErrorKind::BrokenPipe.into())),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(&mut stream.stream).poll_flush(cx),
            Stream::Closed => Poll::Ready(Ok(())),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(socket) => Pin::new(socket).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(&mut stream.stream).poll_shutdown(cx),
            Stream::Closed => Poll::Ready(Ok(())),
        }
    }
}
