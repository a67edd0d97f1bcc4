//! TLS: the certificate that all listeners show, and the settings of a handshake for each protocol.
//!
//! The certificate can be replaced while the node runs. Handshakes use the new one from then on;
//! connections that are open are not affected. Sessions are not resumed, as in PostgreSQL: connections
//! live long, so a cache of sessions would cost memory and save little.
//!
//! Clients may show certificates, too ([`crate::client_certificate`]).

use std::sync::{Arc, PoisonError, RwLock};

use nodedb_transaction::node::activity::Protocol;
use nodedb_types::{Failure, Result, SqlState, wire};
use ring::digest::{Algorithm, SHA256, SHA384, SHA512, digest};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::{self, CryptoProvider};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, ServerConfig};

use crate::client_certificate::{Clients, expiry_us, verifier};

/// The name of PostgreSQL's protocol in a TLS handshake.
pub(crate) const POSTGRES_ALPN: &[u8] = b"postgresql";

/// Identifiers of signatures in a certificate, with the hash functions for them: ECDSA and RSA.
const SIGNATURES: [(&[u8], &Algorithm); 6] = [
    (&[0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, 2], &SHA256),
    (&[0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, 3], &SHA384),
    (&[0x2A, 0x86, 0x48, 0xCE, 0x3D, 4, 3, 4], &SHA512),
    (&[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 11], &SHA256),
    (&[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 12], &SHA384),
    (&[0x2A, 0x86, 0x48, 0x86, 0xF7, 0x0D, 1, 1, 13], &SHA512),
];

/// The TLS configuration of a node. Clones share the certificate.
#[derive(Clone)]
pub struct Tls {
    certificate: Arc<Certificate>,
    /// `None` when clients are not asked for certificates.
    clients: Option<Arc<Clients>>,
    postgres: TlsAcceptor,
    native: TlsAcceptor,
    http: TlsAcceptor,
    resp: TlsAcceptor,
    points: TlsAcceptor,
}

/// The certificate that handshakes use, with its key.
#[derive(Debug)]
struct Certificate(RwLock<Arc<CertifiedKey>>);

impl Certificate {
    fn current(&self) -> Arc<CertifiedKey> {
        let Certificate(current) = self;
        let current = current.read().unwrap_or_else(PoisonError::into_inner);
        current.clone()
    }
}

impl ResolvesServerCert for Certificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl Tls {
    /// Creates a TLS configuration from PEM data. `certificate` is the server's certificate followed by any intermediate
    /// certificates, and `key` is its private key. `authorities` are the CAs for client certificates; without them, clients
    /// are not asked for one. Fails with 22023 if any of this cannot be used.
    pub fn new(certificate: &[u8], key: &[u8], authorities: Option<&[u8]>) -> Result<Tls> {
        let provider = Arc::new(provider());
        let current = read(certificate, key, &provider)?;
        let certificate = Arc::new(Certificate(RwLock::new(Arc::new(current))));
        let verifier = authorities.map(|of| verifier(of, provider.clone()));
        let clients = verifier.transpose()?.map(Clients::new).map(Arc::new);
        let acceptor = |protocol| {
            let acceptor = acceptor(&provider, certificate.clone(), clients.clone(), protocol);
            acceptor.map_err(|e| Failure::internal(format!("TLS cannot be set up: {e}")))
        };
        Ok(Tls {
            postgres: acceptor(Protocol::Postgres)?,
            native: acceptor(Protocol::Native)?,
            http: acceptor(Protocol::Http)?,
            resp: acceptor(Protocol::Resp)?,
            points: acceptor(Protocol::Points)?,
            certificate,
            clients,
        })
    }

    /// Replaces the certificate and the client CAs for future handshakes. On failure, the old ones stay in use.
    pub fn replace(
        &self,
        certificate: &[u8],
        key: &[u8],
        authorities: Option<&[u8]>,
    ) -> Result<()> {
        let provider = Arc::new(provider());
        let new = Arc::new(read(certificate, key, &provider)?);
        if let (Some(clients), Some(authorities)) = (&self.clients, authorities) {
            clients.replace(verifier(authorities, provider)?);
        }
        let Certificate(current) = &*self.certificate;
        *current.write().unwrap_or_else(PoisonError::into_inner) = new;
        Ok(())
    }

    /// SHA-256 of the certificate, in the form of `openssl x509 -fingerprint -sha256`.
    pub fn fingerprint(&self) -> String {
        let current = self.certificate.current();
        let certificate = current.cert.first().map_or(&[][..], |c| c.as_ref());
        let sum = digest(&SHA256, certificate);
        let bytes = sum.as_ref().iter().map(|byte| format!("{byte:02X}"));
        bytes.collect::<Vec<_>>().join(":")
    }

    /// The earliest time at which a certificate of the chain expires, in microseconds since 1970.
    pub(super) fn expiry_us(&self) -> Option<i64> {
        let current = self.certificate.current();
        current.cert.iter().filter_map(|own| expiry_us(own)).min()
    }

    /// Returns the certificate's hash for channel binding (RFC 5929). It uses the hash function of the certificate's
    /// signature, but at least SHA-256. `None` if that function is unknown.
    pub(super) fn certificate_hash(&self) -> Option<Vec<u8>> {
        binding_hash(self.certificate.current().cert.first()?)
    }

    pub(super) fn acceptor(&self, protocol: Protocol) -> &TlsAcceptor {
        match protocol {
            Protocol::Postgres => &self.postgres,
            Protocol::Native => &self.native,
            Protocol::Http => &self.http,
            Protocol::Resp => &self.resp,
            Protocol::Points => &self.points,
        }
    }
}

/// Computes [`Tls::certificate_hash`] for any certificate.
pub(crate) fn binding_hash(certificate: &[u8]) -> Option<Vec<u8>> {
    let has = |id: &[u8]| certificate.windows(id.len()).any(|place| place == id);
    let signed = SIGNATURES.iter().find(|(id, _)| has(id));
    signed.map(|(_, function)| digest(function, certificate).as_ref().to_vec())
}

/// The cryptography of the crate `ring`. It is named here because other crates of the process may bring
/// another provider.
#[expect(
    deprecated,
    reason = "it lacks post-quantum key exchange; the provider that has it takes minutes to compile"
)]
pub fn provider() -> CryptoProvider {
    crypto::ring::default_provider()
}

fn read(certificate: &[u8], key: &[u8], provider: &CryptoProvider) -> Result<CertifiedKey> {
    let bad = |why: String| Failure::new(SqlState::InvalidParameterValue, why);
    let chain = CertificateDer::pem_slice_iter(certificate).collect::<Result<Vec<_>, _>>();
    let chain = chain.map_err(|e| bad(format!("the TLS certificate is not valid PEM: {e}")))?;
    if chain.is_empty() {
        return Err(bad("the file has no TLS certificate".to_owned()));
    }
    let key = PrivateKeyDer::from_pem_slice(key).map_err(|e| {
        bad(format!(
            "the key of the TLS certificate cannot be read: {e}"
        ))
        .with_hint("It must be PEM and must not be encrypted with a password.")
    })?;
    CertifiedKey::from_der(chain, key, provider)
        .map_err(|e| bad(format!("the TLS certificate cannot be used: {e}")))
}

fn acceptor(
    provider: &Arc<CryptoProvider>,
    certificate: Arc<Certificate>,
    clients: Option<Arc<Clients>>,
    protocol: Protocol,
) -> Result<TlsAcceptor, rustls::Error> {
    let config = ServerConfig::builder_with_provider(provider.clone());
    let config = config.with_safe_default_protocol_versions()?;
    let config = match clients {
        Some(clients) => config.with_client_cert_verifier(clients),
        None => config.with_no_client_auth(),
    };
    let mut config = config.with_cert_resolver(certificate);
    // A client that names another protocol is refused. So nobody can redirect a connection from one
    // port to another, which shows the same certificate.
    let names: &[&[u8]] = match protocol {
        Protocol::Postgres => &[POSTGRES_ALPN, wire::ALPN],
        Protocol::Native => &[wire::ALPN, POSTGRES_ALPN],
        Protocol::Http => &[b"http/1.1"],
        Protocol::Resp => &[b"redis"],
        Protocol::Points => &[b"nodedb-points"],
    };
    config.alpn_protocols = names.iter().map(|name| name.to_vec()).collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
