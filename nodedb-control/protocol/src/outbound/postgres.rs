//! The byte stream of a subscription to its publisher: TCP under the allow list, and TLS as libpq's `sslmode` defines it.

use std::sync::Arc;

use bytes::BytesMut;
use futures::future::LocalBoxFuture;
use nodedb_bridge::outbound::{ByteStream, Incoming, Outgoing, disconnected};
use nodedb_types::replication::connection::{Address, ConnectionString, SslMode};
use nodedb_types::{Failure, Result, SqlState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use super::Shared;
use crate::tls;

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
    let name = ServerName::try_from(address.host.clone());
    let name = name.map_err(|_| disconnected("the host name is not valid for TLS"))?;
    let secured = connector(options)?.connect(name, socket).await;
    let secured = secured.map_err(|error| disconnected(format_args!("TLS: {error}")))?;
    let chain = secured.get_ref().1.peer_certificates().unwrap_or_default();
    let hash = chain.first().and_then(|own| tls::binding_hash(own));
    Ok(split(secured, hash))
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

/// The authorities are read for each connection, so a new file needs no restart.
fn roots(path: Option<&str>) -> Result<RootCertStore> {
    let certificates = match path {
        Some(path) => {
            let read = CertificateDer::pem_file_iter(path).into_iter().flatten();
            read.map_while(Result::ok).collect()
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        let message = "no root certificate could be read for the connection to the publisher";
        return Err(Failure::new(SqlState::InvalidParameterValue, message)
            .with_hint("Set sslrootcert to the path of a PEM file on this server."));
    }
    Ok(roots)
}

fn connector(options: &ConnectionString) -> Result<TlsConnector> {
    let (provider, path) = (tls::provider(), options.root_certificate.as_deref());
    let checks_chain = options.ssl_mode >= SslMode::VerifyCa;
    let verifier = Verifier {
        roots: checks_chain.then(|| roots(path)).transpose()?,
        checks_name: options.ssl_mode == SslMode::VerifyFull,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions();
    let mut config = (builder.map_err(disconnected)?.dangerous())
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = vec![tls::POSTGRES_ALPN.to_vec()];
    Ok(Arc::new(config).into())
}

/// Checks as much of the server's certificate as `sslmode` asks for. The server must always have the certificate's key.
#[derive(Debug)]
struct Verifier {
    roots: Option<RootCertStore>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if let Some(roots) = &self.roots {
            let (parsed, all) = (
                ParsedCertificate::try_from(certificate)?,
                self.algorithms.all,
            );
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
            if self.checks_name {
                verify_server_name(&parsed, name)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
