//! A client's connection, plain or encrypted.
//!
//! Every connection begins plain. A client of PostgreSQL's protocol may ask for TLS with a message
//! ([`Stream::encrypt`]). A client of any protocol may begin with the TLS handshake on the same port: its
//! first bytes differ from those of a plain connection ([`Stream::open`]).
//!
//! On the leader of a cluster, a connection checks the lease after each read. So every request is served by a node that
//! has led at some moment after the request arrived, whatever its protocol (R4). Nothing is written after the tenure:
//! an error could be taken for the outcome of a write (R5).

use std::io::{self, IoSlice};
use std::mem;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use nodedb_bridge::budget::descriptors;
use nodedb_bridge::budget::log::Author;
use nodedb_bridge::replica::Replica;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::{Encryption, Origin, Protocol, Via};
use nodedb_types::wire;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::rustls::{CipherSuite, ProtocolVersion};
use tokio_rustls::server::TlsStream;

use super::introduction::Introduction;
use super::local_user::LocalUser;
use crate::admission::Admission;
use crate::client_certificate::common_name;
use crate::proxies::Proxies;
use crate::relay::Tunnel;
use crate::shared::Listening;
use crate::tls::{POSTGRES_ALPN, Tls};

/// How long a handshake may take. A client that stops in the middle of it would hold a socket without
/// being a session.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The address that stands for the clients of a Unix socket.
pub(crate) const UNIX_CLIENT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

pub struct Stream {
    transport: Transport,
    /// Bytes that were read and put back.
    unread: Bytes,
    /// The leader whose lease it checks.
    lease: Option<Arc<Replica>>,
    has_read: bool,
    /// The timer of a write that waits for the client, if that wait is limited.
    stalled: Option<Pin<Box<tokio::time::Sleep>>>,
    /// The address of a TCP client. It is read once, because a socket that was reset no longer has it.
    peer: Option<SocketAddr>,
    user: LocalUser,
    pub admission: Admission,
}

enum Transport {
    Plain(TcpStream),
    /// A Unix socket, and the port in its name. It is never encrypted.
    Unix(UnixStream, u16),
    /// On the heap, because it is much larger than a plain connection.
    Tls(Box<Encrypted>),
    /// Through another node.
    Relayed(Box<(Tunnel, Introduction)>),
    /// From the process that embeds the node.
    InProcess(DuplexStream),
    /// A handshake has failed, or was not waited for.
    Closed,
}

struct Encrypted {
    stream: TlsStream<TcpStream>,
    certificate_hash: Option<Vec<u8>>,
}

impl From<DuplexStream> for Stream {
    fn from(pipe: DuplexStream) -> Stream {
        Stream::over(Transport::InProcess(pipe))
    }
}

/// Calls a method of whichever connection it is.
macro_rules! on_transport {
    ($stream:expr, $method:ident($($argument:expr),*), $closed:expr) => {
        match &mut $stream.transport {
            Transport::Plain(socket) => Pin::new(socket).$method($($argument),*),
            Transport::Unix(socket, _) => Pin::new(socket).$method($($argument),*),
            Transport::Tls(tls) => Pin::new(&mut tls.stream).$method($($argument),*),
            Transport::Relayed(relayed) => Pin::new(&mut relayed.0).$method($($argument),*),
            Transport::InProcess(pipe) => Pin::new(pipe).$method($($argument),*),
            Transport::Closed => Poll::Ready($closed),
        }
    };
}

impl Stream {
    fn over(transport: Transport) -> Stream {
        Stream {
            transport,
            unread: Bytes::new(),
            lease: None,
            has_read: false,
            stalled: None,
            peer: None,
            user: LocalUser::Other,
            admission: Admission::default(),
        }
    }

    pub(crate) fn accepted(socket: TcpStream, user: LocalUser, admission: Admission) -> Stream {
        // Small answers must not wait for one another.
        let _ = socket.set_nodelay(true);
        Stream {
            admission,
            user,
            peer: socket.peer_addr().ok(),
            ..Stream::over(Transport::Plain(socket))
        }
    }

    pub(crate) fn unix(socket: UnixStream, port: u16, admission: Admission) -> Stream {
        Stream {
            admission,
            user: LocalUser::with_id(socket.peer_cred().ok().map(|own| own.uid())),
            ..Stream::over(Transport::Unix(socket, port))
        }
    }

    pub(crate) fn relayed(tunnel: Tunnel, introduction: Introduction) -> Stream {
        Stream::over(Transport::Relayed(Box::new((tunnel, introduction))))
    }

    /// Makes the calling thread watch the socket, so that the connection no longer depends on the thread that it came from.
    /// If that fails, the other thread goes on watching it.
    pub(crate) fn adopt(&mut self) {
        fn duplicate(socket: &impl AsFd) -> io::Result<OwnedFd> {
            descriptors::check(socket.as_fd().try_clone_to_owned()?)
        }
        let socket = match &mut self.transport {
            Transport::Plain(socket) => socket,
            Transport::Tls(tls) => tls.stream.get_mut().0,
            Transport::Relayed(relayed) => relayed.0.socket_mut(),
            Transport::Unix(socket, _) => {
                let own = duplicate(&*socket).and_then(|fd| UnixStream::from_std(fd.into()));
                if let Ok(own) = own {
                    *socket = own;
                }
                return;
            }
            Transport::InProcess(_) | Transport::Closed => return,
        };
        if let Ok(own) = duplicate(&*socket).and_then(|fd| TcpStream::from_std(fd.into())) {
            *socket = own;
        }
    }

    pub(crate) fn is_relayed(&self) -> bool {
        self.introduction().is_some()
    }

    /// Whether a node of another Raft group has relayed the client to this one.
    pub(crate) fn is_from_other_group(&self) -> bool {
        self.introduction()
            .is_some_and(|known| known.is_from_other_group)
    }

    /// Describes the client for the node to which this one relays it.
    pub(crate) fn introduce(&self, node: &Node, protocol: Protocol) -> Introduction {
        let hops = self.introduction().map_or(0, |known| known.hops);
        Introduction {
            protocol: protocol.name().to_owned(),
            client: self.client(),
            server: self.server(),
            encryption: self.encryption_numbers(),
            certified: self.certified(),
            certificate_hash: self.certificate_hash().map(<[u8]>::to_vec),
            is_unix: self.is_unix(),
            is_other_user: self.is_other_user(),
            proxies: Proxies::clone(&self.proxies(node)),
            hops: hops.saturating_add(1),
            accepts_follower: false,
            is_from_other_group: false,
        }
    }

    fn introduction(&self) -> Option<&Introduction> {
        match &self.transport {
            Transport::Relayed(relayed) => Some(&relayed.1),
            _ => None,
        }
    }

    fn socket(&self) -> Option<&TcpStream> {
        match &self.transport {
            Transport::Plain(socket) => Some(socket),
            Transport::Tls(tls) => Some(tls.stream.get_ref().0),
            _ => None,
        }
    }

    /// The client's address.
    pub fn client(&self) -> Option<SocketAddr> {
        match &self.transport {
            Transport::Relayed(relayed) => relayed.1.client,
            Transport::Unix(..) => Some(UNIX_CLIENT),
            _ => self.peer,
        }
    }

    /// The address that the client has connected to.
    pub(crate) fn server(&self) -> Option<SocketAddr> {
        match &self.transport {
            Transport::Relayed(relayed) => relayed.1.server,
            Transport::Unix(_, port) => Some(SocketAddr::new(UNIX_CLIENT.ip(), *port)),
            _ => self.socket()?.local_addr().ok(),
        }
    }

    /// Whether the client has connected to a Unix socket, of this node or of the follower that relays it.
    pub(crate) fn is_unix(&self) -> bool {
        matches!(self.transport, Transport::Unix(..))
            || self.introduction().is_some_and(|known| known.is_unix)
    }

    /// See [`Origin::is_other_user`]. For a relayed client, the node that has accepted its connection decides.
    fn is_other_user(&self) -> bool {
        self.introduction()
            .map_or(self.user == LocalUser::Other, |known| known.is_other_user)
    }

    /// The trusted proxies and host names of the node that the client has connected to.
    pub(crate) fn proxies(&self, node: &Node) -> Arc<Proxies> {
        match self.introduction() {
            Some(introduction) => Arc::new(introduction.proxies.clone()),
            None => node.shared().proxies.get_or_init(Default::default).get(),
        }
    }

    /// Describes the connection as it is now, for logins and sessions.
    pub fn origin(&self, node: &Node, protocol: Protocol) -> Origin {
        let client = self.client();
        let remote = client
            .map(|client| client.ip().to_canonical())
            .filter(|ip| !ip.is_loopback());
        let via = match remote {
            Some(peer) if self.proxies(node).trusts(peer) => Via::Proxy { is_secure: true },
            None if self.is_unix() => Via::UnixSocket,
            _ => Via::Direct,
        };
        Origin {
            database: None,
            protocol,
            client,
            server: self.server(),
            encryption: self.encryption(),
            via,
            is_other_user: self.is_other_user(),
        }
    }

    /// Makes the connection check the leader's lease after each read, so that it works only while `replica` is the leader.
    pub(crate) fn require_lease(&mut self, replica: Arc<Replica>) {
        self.lease = Some(replica);
    }

    /// Whether the connection checks the lease.
    pub(crate) fn has_lease(&self) -> bool {
        self.lease.is_some()
    }

    /// Pushes bytes back into the stream, so that the next reads return them again.
    pub fn unread(&mut self, bytes: Bytes) {
        self.unread = if self.unread.is_empty() {
            bytes
        } else {
            [&bytes[..], &self.unread[..]].concat().into()
        };
    }

    /// Whether anything was read since the last call.
    pub(crate) fn take_has_read(&mut self) -> bool {
        mem::take(&mut self.has_read)
    }

    fn check_tenure(&self) -> io::Result<()> {
        if self.lease.as_ref().is_some_and(|replica| replica.is_over()) {
            Err(io::ErrorKind::ConnectionAborted.into())
        } else {
            Ok(())
        }
    }

    /// Waits for the client's first bytes, and does the TLS handshake if the client begins with one.
    /// Without `tls` it returns at once.
    pub async fn open(&mut self, tls: Option<&Tls>, protocol: Protocol) -> io::Result<()> {
        let (Transport::Plain(socket), Some(tls)) = (&self.transport, tls) else {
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

    /// Opens the connection as [`Stream::open`] does, and returns whether the client speaks PostgreSQL's protocol or the
    /// native one. Returns `usual` unless the TLS handshake or the client's first packet shows that.
    pub(crate) async fn detect(
        &mut self,
        tls: Option<&Tls>,
        usual: Protocol,
    ) -> io::Result<Protocol> {
        self.open(tls, usual).await?;
        let mut first = [0; wire::HEADER_BYTES + 4];
        let read = match &mut self.transport {
            Transport::Plain(socket) => socket.peek(&mut first).await?,
            Transport::Unix(socket, _) => {
                let read = socket.read(&mut first).await?;
                self.unread = Bytes::copy_from_slice(&first[..read]);
                read
            }
            Transport::Tls(tls) => {
                return Ok(match tls.stream.get_ref().1.alpn_protocol() {
                    Some(wire::ALPN) => Protocol::Native,
                    Some(POSTGRES_ALPN) => Protocol::Postgres,
                    _ => usual,
                });
            }
            _ => 0,
        };
        Ok(match first[..read] {
            // A big-endian length, and then the major version 3, or 1234 for a special request.
            [0, 0, _, _, 0, 3, ..] | [0, 0, _, _, 0x04, 0xD2, ..] => Protocol::Postgres,
            _ if first.ends_with(&wire::MAGIC.to_le_bytes()) => Protocol::Native,
            _ => usual,
        })
    }

    /// Does the TLS handshake, as the server. When it fails, the connection is closed and the reason is
    /// logged.
    pub async fn encrypt(&mut self, tls: &Tls, protocol: Protocol) -> io::Result<()> {
        let socket = match mem::replace(&mut self.transport, Transport::Closed) {
            Transport::Plain(socket) => socket,
            other => {
                self.transport = other;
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
                self.transport = Transport::Tls(Box::new(Encrypted {
                    stream,
                    certificate_hash,
                }));
                Ok(())
            }
            Err(error) => {
                let protocol = protocol.name();
                Author::of_client(self.peer)
                    .logs(|| tracing::info!(client, protocol, "the TLS handshake failed: {error}"));
                Err(error)
            }
        }
    }

    /// Returns the numeric codes of the client's TLS version and cipher suite, or `None` if its connection is not
    /// encrypted.
    fn encryption_numbers(&self) -> Option<(u16, u16)> {
        let Transport::Tls(stream) = &self.transport else {
            return self.introduction()?.encryption;
        };
        let (_, connection) = stream.stream.get_ref();
        let suite = connection.negotiated_cipher_suite()?.suite();
        Some((connection.protocol_version()?.into(), suite.into()))
    }

    /// How the client's connection is encrypted; `None` when it is not.
    pub fn encryption(&self) -> Option<Encryption> {
        let (version, cipher) = self.encryption_numbers()?;
        Some(Encryption {
            version: match ProtocolVersion::from(version) {
                ProtocolVersion::TLSv1_2 => "TLSv1.2",
                _ => "TLSv1.3",
            },
            cipher: CipherSuite::from(cipher).as_str()?,
        })
    }

    /// Returns the hash of the server's TLS certificate, for channel binding during login (RFC 5929).
    pub fn certificate_hash(&self) -> Option<&[u8]> {
        match &self.transport {
            Transport::Tls(stream) => stream.certificate_hash.as_deref(),
            _ => self.introduction()?.certificate_hash.as_deref(),
        }
    }

    /// Returns the user name in the client's TLS certificate, if it has presented one.
    pub fn certified(&self) -> Option<String> {
        let Transport::Tls(stream) = &self.transport else {
            return self.introduction()?.certified.clone();
        };
        let (_, connection) = stream.stream.get_ref();
        common_name(connection.peer_certificates()?.first()?)
    }

    /// Whether the client has begun with a TLS handshake that does not name its protocol (ALPN).
    pub fn lacks_protocol_name(&self) -> bool {
        match &self.transport {
            Transport::Tls(stream) => stream.stream.get_ref().1.alpn_protocol().is_none(),
            _ => false,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let stream = self.get_mut();
        let before = buffer.filled().len();
        if stream.unread.is_empty() {
            ready!(on_transport!(stream, poll_read(cx, buffer), Ok(())))?;
        } else {
            let count = stream.unread.len().min(buffer.remaining());
            buffer.put_slice(&stream.unread[..count]);
            stream.unread.advance(count);
        }
        stream.has_read = true;
        if stream
            .lease
            .as_ref()
            .is_some_and(|lease| !lease.holds_lease())
        {
            buffer.set_filled(before);
            stream.transport = Transport::Closed;
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Poll::Ready(Ok(()))
    }
}

impl Stream {
    /// Passes on the outcome of a write, but fails one that has waited for longer than [`Admission::write_timeout`].
    fn limit_wait(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<usize>>,
    ) -> Poll<io::Result<usize>> {
        let (Poll::Pending, Some(timeout)) = (&written, self.admission.write_timeout()) else {
            self.stalled = None;
            return written;
        };
        // reason: a client that does not read holds the memory of its reply.
        let start = || Box::pin(tokio::time::sleep(timeout));
        let timer = self.stalled.get_or_insert_with(start).as_mut();
        timer.poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check_tenure()?;
        let stream = self.get_mut();
        let written = on_transport!(
            stream,
            poll_write(cx, bytes),
            Err(io::ErrorKind::BrokenPipe.into())
        );
        stream.limit_wait(cx, written)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_tenure()?;
        let stream = self.get_mut();
        let written = on_transport!(
            stream,
            poll_write_vectored(cx, pieces),
            Err(io::ErrorKind::BrokenPipe.into())
        );
        stream.limit_wait(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_transport!(self.get_mut(), poll_flush(cx), Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        on_transport!(self.get_mut(), poll_shutdown(cx), Ok(()))
    }
}
