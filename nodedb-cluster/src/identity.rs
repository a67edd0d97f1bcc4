//! Who a node is: its number, and its certificate from the cluster's own authority.
//!
//! Every node has the authority's key, because any of them may lead when another joins. A certificate names the
//! cluster and the node, so TLS alone keeps a node from talking to another one than it meant. Certificates do not
//! expire, so that no clock can split a cluster.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::types::{NodeId, decode, encode, invalid};

pub const FILE: &str = "identity";
/// Begins the small files of the folder: a magic and the version.
const FILE_HEAD: [u8; 6] = *b"NDBI\x01\0";
const TOKEN_PREFIX: &str = "ndb1-";

#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: u64,
    pub node: NodeId,
    /// The certificate of the cluster's certificate authority. All certificates and keys of an identity are in DER.
    pub authority: Vec<u8>,
    authority_key: Vec<u8>,
    certificate: Vec<u8>,
    key: Vec<u8>,
    join_secret: [u8; 16],
}

/// A join token, with which a new node verifies the cluster and is admitted to it.
#[derive(Serialize, Deserialize)]
pub struct Token {
    pub cluster: u64,
    authority_hash: [u8; 20],
    pub secret: [u8; 16],
}

pub fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)?;
    Ok(bytes)
}

fn hash(bytes: &[u8]) -> [u8; 20] {
    let hash = digest(&SHA256, bytes);
    hash.as_ref()[..20].try_into().expect("it has 32 bytes")
}

/// Returns the TLS server name in a node's certificate. With `node` 0, the name matches any member of the cluster, because
/// every certificate also carries that name.
pub fn server_name(cluster: u64, node: NodeId) -> ServerName<'static> {
    let name = format!("node-{node}.cluster-{cluster:016x}.invalid");
    ServerName::try_from(name).expect("it is a host name")
}

fn authority_parameters(cluster: u64) -> CertificateParams {
    let mut parameters = CertificateParams::default();
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let name = format!("NodeDB cluster {cluster:016x}");
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

impl Identity {
    /// Creates the certificate authority of a new cluster, and issues the TLS identity of `node` from it.
    pub fn create(node: NodeId) -> io::Result<Identity> {
        let cluster = u64::from_le_bytes(random()?);
        let key = KeyPair::generate().map_err(invalid)?;
        let authority = authority_parameters(cluster).self_signed(&key);
        let authority = Identity {
            cluster,
            node,
            authority: authority.map_err(invalid)?.der().to_vec(),
            authority_key: key.serialize_der(),
            certificate: Vec::new(),
            key: Vec::new(),
            join_secret: random()?,
        };
        authority.issue(node)
    }

    /// Issues a TLS certificate and key for another node, signed by this cluster's certificate authority.
    pub fn issue(&self, node: NodeId) -> io::Result<Identity> {
        let issue = || {
            let authority_key = KeyPair::try_from(&self.authority_key[..])?;
            let issuer = Issuer::new(authority_parameters(self.cluster), authority_key);
            let names = [node, 0].map(|node| server_name(self.cluster, node).to_str().into_owned());
            let key = KeyPair::generate()?;
            let certificate = CertificateParams::new(names)?.signed_by(&key, &issuer)?;
            Ok::<_, rcgen::Error>((certificate.der().to_vec(), key.serialize_der()))
        };
        let (certificate, key) = issue().map_err(invalid)?;
        Ok(Identity {
            node,
            certificate,
            key,
            ..self.clone()
        })
    }

    pub fn read(dir: &Path) -> io::Result<Identity> {
        read_file(&dir.join(FILE))
    }

    pub fn write(&self, dir: &Path) -> io::Result<()> {
        write_file(&dir.join(FILE), self)
    }

    pub fn token(&self) -> String {
        let token = Token {
            cluster: self.cluster,
            authority_hash: hash(&self.authority),
            secret: self.join_secret,
        };
        let text = URL_SAFE_NO_PAD.encode(encode(&token, Vec::new()));
        format!("{TOKEN_PREFIX}{text}")
    }

    /// Whether a joining node has presented the right secret. It compares hashes, so the timing reveals nothing about the
    /// secret.
    pub fn admits(&self, secret: &[u8; 16]) -> bool {
        hash(secret) == hash(&self.join_secret)
    }

    /// Whether a verified certificate belongs to the member `node` of this cluster.
    pub fn is_of(&self, certificate: &CertificateDer<'_>, node: NodeId) -> bool {
        let name = server_name(self.cluster, node);
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }

    fn chain(&self) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let key = PrivateKeyDer::try_from(self.key.clone()).map_err(invalid)?;
        Ok((vec![self.certificate.clone().into()], key))
    }

    /// Creates the node's TLS acceptor. It also accepts clients without a certificate, which may only ask to join.
    pub fn acceptor(&self) -> io::Result<TlsAcceptor> {
        let roots = roots(&self.authority)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider());
        let clients = clients.allow_unauthenticated().build().map_err(invalid)?;
        let (chain, key) = self.chain()?;
        let config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .and_then(|b| {
                b.with_client_cert_verifier(clients)
                    .with_single_cert(chain, key)
            });
        let mut config = config.map_err(invalid)?;
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config).into())
    }

    pub fn connector(&self) -> io::Result<TlsConnector> {
        connector(&self.authority, Some(self))
    }
}

impl Token {
    pub fn parse(text: &str) -> Option<Token> {
        let text = text.trim().strip_prefix(TOKEN_PREFIX)?;
        decode(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
    }

    /// Creates the TLS connector for a joining node, without a client certificate. The connector trusts the CA certificate
    /// `authority`. Returns `None` if that certificate does not match the join token.
    pub fn connector(&self, authority: &[u8]) -> Option<TlsConnector> {
        let is_own = hash(authority) == self.authority_hash;
        is_own.then(|| connector(authority, None).ok())?
    }
}

#[expect(deprecated, reason = "see the listeners' provider")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn roots(authority: &[u8]) -> io::Result<Arc<RootCertStore>> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.to_vec().into()).map_err(invalid)?;
    Ok(Arc::new(roots))
}

fn connector(authority: &[u8], own: Option<&Identity>) -> io::Result<TlsConnector> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(invalid)?
        .with_root_certificates(roots(authority)?);
    let config = match own.map(Identity::chain).transpose()? {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(invalid)?,
        None => builder.with_no_client_auth(),
    };
    Ok(Arc::new(config).into())
}

/// Replaces a small file atomically. Only its owner may read it.
pub fn write_file<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let mut bytes = encode(value, FILE_HEAD.to_vec());
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    let aside = path.with_extension("new");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&aside)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(aside, path)?;
    File::open(path.parent().expect("it is in a folder"))?.sync_all()
}

pub fn read_file<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    let bytes = fs::read(path)?;
    let checked = bytes.split_last_chunk();
    let checked = checked.filter(|(head, crc)| crc32c::crc32c(head).to_le_bytes() == **crc);
    match checked.and_then(|(head, _)| head.strip_prefix(&FILE_HEAD)) {
        Some(value) => decode(value),
        None => Err(invalid(format!("{} is damaged", path.display()))),
    }
}

/// The name of the file that stores the running node's listening address for other nodes.
pub(crate) const ADDRESS_FILE: &str = "address";
