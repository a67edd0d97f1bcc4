//! Opens connections to one server, plain or with TLS.
//!
//! The trusted certificates are read once for all connections of a client.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;

use nodedb_types::{Failure, Result, SqlState, wire};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{
    AlertDescription, CertificateError, ClientConfig, Error as TlsError, RootCertStore,
};

use crate::address::{Address, Identity, Trusted};
use crate::verifier::AnyName;

/// The message of PostgreSQL's protocol that asks for TLS: its length and its code.
const TLS_REQUEST: [u32; 2] = [8, 80_877_103];

/// The protocol for which a connection is opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Native,
    Postgres,
}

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
    protocol: Protocol,
}

impl Target {
    /// Creates a target for an address. Fails with 22023 if the certificates cannot be read.
    pub(crate) fn new(address: Address, protocol: Protocol) -> Result<Target> {
        if address.options.is_some() && protocol == Protocol::Native {
            return Err(Failure::unsupported(
                "the URL parameter \"options\" with the native protocol",
            )
            .with_hint("Change the settings with SET."));
        }
        let identity = address.identity.as_ref();
        let tls = address.trusted.as_ref();
        let tls = tls
            .map(|trusted| connector(trusted, identity, protocol))
            .transpose()?;
        Ok(Target {
            address,
            is_exclusive: false,
            dialer: None,
            tls,
            protocol,
        })
    }

    /// Connects, and verifies the server when the connection has TLS. Fails with 58030, and with 28000 when a
    /// token would be sent to another machine that is not verified.
    pub(crate) async fn connect(&self) -> Result<(Input, Output)> {
        if let Some(dial) = &self.dialer {
            let (read, write) = tokio::io::split(dial()?);
            return Ok((Box::new(read), Box::new(write)));
        }
        let Address { host, port, .. } = &self.address;
        let absent = |error: io::Error| {
            self.unreachable(&error)
                .with_hint("Check that the server is running. ndb serve prints its addresses when it is ready.")
        };
        if let Some(path) = self.address.socket() {
            let (read, write) = UnixStream::connect(path)
                .await
                .map_err(absent)?
                .into_split();
            return Ok((Box::new(read), Box::new(write)));
        }
        let mut socket = TcpStream::connect((host.as_str(), *port))
            .await
            .map_err(absent)?;
        socket.set_nodelay(true).map_err(|e| self.unreachable(&e))?;
        let lack = match self.address.trusted {
            None => Some("encryption"),
            Some(Trusted::Anyone) => Some("verifying its certificate"),
            Some(_) => None,
        };
        if let Some(lack) = lack.filter(|_| self.address.has_token() && !is_near(&socket)) {
            let message = format!("cannot send a token to another machine without {lack}");
            return Err(Failure::new(SqlState::InvalidAuthorization, message)
                .with_hint("write ndbs://token:TOKEN@HOST:PORT?ca=FILE"));
        }
        let tls = self.negotiate(&mut socket).await;
        let Some(tls) = tls.map_err(|e| self.unreachable(&e))? else {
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

    /// Returns the connector if a TLS handshake must follow. In PostgreSQL's protocol the server is asked first.
    async fn negotiate(&self, socket: &mut TcpStream) -> io::Result<Option<&TlsConnector>> {
        let is_optional = self.address.is_tls_optional;
        let tls = self
            .tls
            .as_ref()
            .filter(|_| !(is_optional && is_near(socket)));
        if tls.is_none() || self.protocol == Protocol::Native {
            return Ok(tls);
        }
        socket
            .write_all(TLS_REQUEST.map(u32::to_be_bytes).as_flattened())
            .await?;
        match socket.read_u8().await? {
            b'S' => Ok(tls),
            b'N' if is_optional => Ok(None),
            _ => Err(io::Error::other("the server does not offer TLS")),
        }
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

fn connector(
    trusted: &Trusted,
    identity: Option<&Identity>,
    protocol: Protocol,
) -> Result<TlsConnector> {
    let config = ClientConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .map_err(|e| Failure::internal(format!("TLS cannot be set up: {e}")))?;
    let any_name = |roots| {
        let algorithms = provider().signature_verification_algorithms;
        let verifier = Arc::new(AnyName { roots, algorithms });
        config
            .clone()
            .dangerous()
            .with_custom_certificate_verifier(verifier)
    };
    let config = match trusted {
        Trusted::System => config.with_root_certificates(system_roots()?),
        Trusted::File(path) => config.with_root_certificates(roots_of(path)?),
        Trusted::FileForAnyName(path) => any_name(Some(roots_of(path)?)),
        Trusted::Anyone => any_name(None),
    };
    let mut config = match identity {
        Some(Identity { certificate, key }) => config
            .with_client_auth_cert(certificates_of(certificate)?, key_of(key)?)
            .map_err(|e| unreadable("the certificate", certificate, &e))?,
        None => config.with_no_client_auth(),
    };
    config.alpn_protocols = vec![match protocol {
        Protocol::Native => wire::ALPN.to_vec(),
        Protocol::Postgres => b"postgresql".to_vec(),
    }];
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
