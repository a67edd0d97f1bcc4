//! TLS to a PostgreSQL, with the checks that libpq's `sslmode` asks for. Subscriptions and `ndb import` use it.
//!
//! libpq accepts three kinds of certificates that the web's rules refuse, and PostgreSQL's manual makes all three: one that is
//! its own authority, one that has the host only as its common name, and one of version 1. So they are accepted here too,
//! except that a certificate of version 1 cannot be verified.

use std::sync::Arc;

use nodedb_bridge::outbound::disconnected;
use nodedb_types::replication::connection::{ConnectionString, SslMode};
use nodedb_types::{Failure, Result, SqlState};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::client_certificate::{common_name, expiry_us, public_key};
use crate::tls;

/// The identifier of the extension with a certificate's names (2.5.29.17), as DER.
const ALTERNATIVE_NAMES: [u8; 5] = [0x06, 3, 0x55, 0x1d, 0x11];

pub struct Secured {
    pub stream: TlsStream<TcpStream>,
    /// The hash of the server's certificate, for channel binding.
    pub certificate_hash: Option<Vec<u8>>,
}

/// Starts TLS on a socket whose server has agreed to it. The files are read each time, so new ones need no restart.
pub async fn handshake(
    socket: TcpStream,
    host: &str,
    options: &ConnectionString,
) -> Result<Secured> {
    let name = ServerName::try_from(host.to_owned());
    let name = name.map_err(|_| disconnected("the host name is not valid for TLS"))?;
    let connector = connector(options)?;
    let stream = connector.connect(name, socket).await;
    let stream = stream.map_err(|error| disconnected(format_args!("TLS: {error}")))?;
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let certificate_hash = chain.first().and_then(|own| tls::binding_hash(own));
    Ok(Secured {
        stream,
        certificate_hash,
    })
}

fn certificates(path: &str) -> Vec<CertificateDer<'static>> {
    let read = CertificateDer::pem_file_iter(path).into_iter().flatten();
    read.map_while(Result::ok).collect()
}

fn unreadable(what: &str, keyword: &str) -> Failure {
    let message = format!("no {what} could be read for the connection to the publisher");
    Failure::new(SqlState::InvalidParameterValue, message).with_hint(format!(
        "Set {keyword} to the path of a PEM file on this server."
    ))
}

fn connector(options: &ConnectionString) -> Result<TlsConnector> {
    let provider = tls::provider();
    let mut verifier = Verifier {
        mode: options.ssl_mode,
        trusted: Vec::new(),
        roots: RootCertStore::empty(),
        algorithms: provider.signature_verification_algorithms,
    };
    if options.ssl_mode >= SslMode::VerifyCa {
        verifier.trusted = match &options.root_certificate {
            Some(path) => certificates(path),
            None => rustls_native_certs::load_native_certs().certs,
        };
        verifier
            .roots
            .add_parsable_certificates(verifier.trusted.iter().cloned());
        if verifier.roots.is_empty() {
            return Err(unreadable("root certificate", "sslrootcert"));
        }
    }
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_safe_default_protocol_versions();
    let builder = (builder.map_err(disconnected)?.dangerous())
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &options.identity {
        Some([chain, key]) => {
            let key = PrivateKeyDer::from_pem_file(key).map_err(|_| unreadable("key", "sslkey"))?;
            let config = builder.with_client_auth_cert(certificates(chain), key);
            config.map_err(|_| unreadable("certificate for the key", "sslcert"))?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![tls::POSTGRES_ALPN.to_vec()];
    Ok(Arc::new(config).into())
}

/// Checks as much of the server's certificate as `sslmode` asks for. The server must always have the certificate's key.
#[derive(Debug)]
struct Verifier {
    mode: SslMode,
    trusted: Vec<CertificateDer<'static>>,
    /// The trusted certificates, as authorities.
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

/// Whether a certificate without alternative names has the host as its common name. A `*` stands for the first label.
fn has_common_name(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let mut places = certificate.windows(ALTERNATIVE_NAMES.len());
    let fits = |name: String| match (name.strip_prefix("*."), host.split_once('.')) {
        (Some(domain), Some((_, rest))) => domain.eq_ignore_ascii_case(rest),
        _ => name.eq_ignore_ascii_case(host),
    };
    !places.any(|place| place == ALTERNATIVE_NAMES) && common_name(certificate).is_some_and(fits)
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
        if self.mode < SslMode::VerifyCa {
            return Ok(ServerCertVerified::assertion());
        }
        let (parsed, all) = (
            ParsedCertificate::try_from(certificate)?,
            self.algorithms.all,
        );
        let is_current = |end_us: i64| end_us / 1_000_000 > now.as_secs().cast_signed();
        let is_listed = self.trusted.iter().any(|own| own[..] == certificate[..]);
        if !(is_listed && expiry_us(certificate).is_some_and(is_current)) {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                all,
            )?;
        }
        if self.mode == SslMode::VerifyFull && !has_common_name(certificate, &name.to_str()) {
            verify_server_name(&parsed, name)?;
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
        // The library would refuse to take the key from a certificate of version 1.
        let key = public_key(certificate).ok_or(CertificateError::BadEncoding)?;
        crypto::verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
