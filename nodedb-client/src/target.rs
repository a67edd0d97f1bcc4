//! Opens connections to one server, plain or with TLS.
//!
//! The trusted certificates are read once for all connections of a client.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use nodedb_types::{Failure, Result, SqlState, wire};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, Error as TlsError, RootCertStore,
};

use crate::address::{Address, Identity, Trusted};

/// The reading half of a connection to the server.
pub(crate) type Input = Box<dyn AsyncRead + Send + Unpin>;
/// The writing half of a connection to the server. TLS may buffer data until it is flushed.
pub(crate) type Output = Box<dyn AsyncWrite + Send + Unpin>;

/// A function that opens a connection to a node that runs in this process.
pub type Dialer = Arc<dyn Fn() -> Result<DuplexStream> + Send + Sync>;

/// A server's address, with the settings needed to connect to it.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) address: Address,
    /// Whether the session accepts `BEGIN`, `COMMIT` and `ROLLBACK` as statements. See
    /// [`Client::connect_exclusive`](crate::Client::connect_exclusive).
    pub(crate) is_exclusive: bool,
    /// The function that connects to a node of this process. If it is set, the host and the port are not used.
    pub(crate) dialer: Option<Dialer>,
    /// `None` for connections without TLS.
    tls: Option<TlsConnector>,
}

impl Target {
    /// Creates a target for an address. Fails with 22023 if the certificates cannot be read.
    pub(crate) fn new(address: Address) -> Result<Target> {
        let identity = address.identity.as_ref();
        let tls = address.trusted.as_ref();
        let tls = tls
            .map(|trusted| connector(trusted, identity))
            .transpose()?;
        Ok(Target {
            address,
            is_exclusive: false,
            dialer: None,
            tls,
        })
    }

    /// Connects, and verifies the server when the connection has TLS. Fails with 58030, and with 28000 when a
    /// token would be sent in plain text to another machine.
    pub(crate) async fn connect(&self) -> Result<(Input, Output)> {
        if let Some(dial) = &self.dialer {
            let (read, write) = tokio::io::split(dial()?);
            return Ok((Box::new(read), Box::new(write)));
        }
        let Address { host, port, .. } = &self.address;
        let socket = TcpStream::connect((host.as_str(), *port)).await;
        let socket = socket.map_err(|e| {
            self.unreachable(&e)
                .with_hint("Check that the server is running. ndb serve prints its addresses when it is ready.")
        })?;
        socket.set_nodelay(true).map_err(|e| self.unreachable(&e))?;
        if self.tls.is_none() && self.address.has_token() && !is_near(&socket) {
            let message = "cannot send a token to another machine without encryption";
            return Err(Failure::new(SqlState::InvalidAuthorization, message)
                .with_hint("write ndbs://token:TOKEN@HOST:PORT?ca=FILE"));
        }
        let Some(tls) = &self.tls else {
            let (read, write) = socket.into_split();
            return Ok((Box::new(read), Box::new(write)));
        };
        let name = match host.parse::<IpAddr>() {
            Ok(address) => ServerName::from(address),
            Err(_) => ServerName::try_from(host.clone())
                .map_err(|e| self.unreachable(&io::Error::other(e)))?,
        };
        let encrypted = Box::pin(tls.connect(name, socket)).await;
        let (read, write) = tokio::io::split(encrypted.map_err(|e| self.refused(&e))?);
        Ok((Box::new(read), Box::new(write)))
    }

    fn unreachable(&self, error: &io::Error) -> Failure {
        let message = format!("cannot connect to {}: {error}", self.address);
        Failure::new(SqlState::IoError, message)
    }

    /// Why there is no connection with TLS.
    fn refused(&self, error: &io::Error) -> Failure {
        let reason = error.get_ref().and_then(|e| e.downcast_ref::<TlsError>());
        let hint = match reason {
            Some(TlsError::AlertReceived(AlertDescription::NoApplicationProtocol)) => {
                return self.not_native();
            }
            Some(TlsError::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                "Specify the certificate of the server or of its certificate authority with ndbs://HOST:PORT?ca=FILE."
            }
            Some(TlsError::InvalidMessage(_)) => "Without TLS the address is ndb://HOST:PORT.",
            _ => return self.unreachable(error),
        };
        self.unreachable(error).with_hint(hint)
    }

    /// Returns the error for a connection that ended before the server's greeting arrived. With TLS 1.3, this is how a
    /// client learns that its certificate was refused.
    pub(crate) fn not_greeted(&self, why: Failure) -> Failure {
        match &self.address.identity {
            Some(identity) => why.with_hint(format!(
                "The server may not accept the certificate in {}.",
                identity.certificate.display()
            )),
            None => self.not_native(),
        }
    }

    /// Returns the error for a server that answered with something other than the native protocol's greeting.
    pub(crate) fn not_native(&self) -> Failure {
        Failure::new(
            SqlState::ProtocolViolation,
            format!("{} does not speak NodeDB's native protocol", self.address),
        )
        .with_hint("Use the port that ndb serve prints after \"native=\".")
    }
}

/// Whether the server is on this machine.
fn is_near(socket: &TcpStream) -> bool {
    let server = socket.peer_addr().map(|server| server.ip().to_canonical());
    server.is_ok_and(|server| server.is_loopback())
}

/// The cryptography of the crate `ring`. It is named here because other crates of the process may bring
/// another provider.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange; the provider that has it takes minutes to compile"
)]
fn provider() -> CryptoProvider {
    crypto::ring::default_provider()
}

fn connector(trusted: &Trusted, identity: Option<&Identity>) -> Result<TlsConnector> {
    let roots = match trusted {
        Trusted::System => system_roots()?,
        Trusted::File(path) => roots_of(path)?,
    };
    let config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|e| Failure::internal(format!("TLS cannot be set up: {e}")))?;
    let config = config.with_root_certificates(roots);
    let mut config = match identity {
        Some(Identity { certificate, key }) => config
            .with_client_auth_cert(certificates_of(certificate)?, key_of(key)?)
            .map_err(|e| unreadable("the certificate", certificate, &e))?,
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![wire::ALPN.to_owned()];
    Ok(TlsConnector::from(Arc::new(config)))
}

fn system_roots() -> Result<RootCertStore> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    // Some systems have very old ones, which are not valid by today's rules.
    roots.add_parsable_certificates(found.certs);
    if roots.is_empty() {
        let why = found.errors.first().map(ToString::to_string);
        let failure = Failure::new(
            SqlState::IoError,
            "no trusted root certificates found on this system",
        )
        .with_hint("Specify the server's certificate with ndbs://HOST:PORT?ca=FILE.");
        return Err(match why {
            Some(why) => failure.with_detail(why),
            None => failure,
        });
    }
    Ok(roots)
}

fn unreadable(what: &str, path: &Path, why: &dyn std::fmt::Display) -> Failure {
    let message = format!("cannot read {what} from {}: {why}", path.display());
    Failure::new(SqlState::InvalidParameterValue, message)
}

fn roots_of(path: &Path) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates_of(path)? {
        let added = roots.add(certificate);
        added.map_err(|e| unreadable("certificates", path, &e))?;
    }
    Ok(roots)
}

/// At least one.
fn certificates_of(path: &Path) -> Result<Vec<CertificateDer<'static>>> {
    let bad = |why: &dyn std::fmt::Display| unreadable("certificates", path, why);
    let text = std::fs::read(path).map_err(|e| bad(&e))?;
    let all = CertificateDer::pem_slice_iter(&text).collect::<Result<Vec<_>, _>>();
    match all.map_err(|e| bad(&e))? {
        none if none.is_empty() => Err(bad(&"no PEM data found")),
        all => Ok(all),
    }
}

fn key_of(path: &Path) -> Result<PrivateKeyDer<'static>> {
    let bad = |why: &dyn std::fmt::Display| unreadable("a key", path, why);
    let text = std::fs::read(path).map_err(|e| bad(&e))?;
    PrivateKeyDer::from_pem_slice(&text).map_err(|e| bad(&e))
}
