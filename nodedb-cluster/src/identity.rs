//! Who a node is: its number, and its certificate from the cluster's own authority.
//!
//! Every node has the authority's key, because any of them may lead when another joins. A certificate names the
//! cluster, the group and the node, so TLS alone keeps a node from talking to another one than it meant. Certificates do not
//! expire, so that no clock can split a cluster. [`crate::keyring`] replaces them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nodedb_encryption::Key;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::digest::{SHA256, digest};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore, ServerConfig};

use crate::types::{NodeId, decode, encode, invalid};
use crate::version::Generation;

pub const FILE: &str = "identity";
/// Begins the small files of the folder: a magic and the version.
const FILE_HEAD: [u8; 6] = *b"NDBI\x01\0";
const TOKEN_PREFIX: &str = "ndb1-";
/// A TLS client names the generation of its keys as its application protocol (ALPN): this, and the number.
const GENERATION_PREFIX: &str = "ndb-keys-";
/// A joining node names this generation, which stands for the newest.
pub const ANY_GENERATION: Generation = 0;

/// The number of a Raft group. A cluster begins as group 0.
pub type GroupId = u16;

/// A Raft group with one Raft log. The generation rises when a recovered node replaces a lost group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Incarnation {
    pub group: GroupId,
    pub generation: u32,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: u64,
    /// The keyring stores it, because the encoding of an identity is older than groups.
    #[serde(skip)]
    pub group: Incarnation,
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

/// The hash by which the membership names a certificate.
pub fn fingerprint(certificate: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(hash(certificate))
}

/// The generation of keys that a TLS client asks for with this application protocol.
pub fn generation_of(protocol: &[u8]) -> Option<Generation> {
    let number = str::from_utf8(protocol).ok()?;
    number.strip_prefix(GENERATION_PREFIX)?.parse().ok()
}

/// Returns the TLS server name in a node's certificate. With `node` 0, the name matches any member of the group, because
/// every certificate also carries that name. With the default group too, it matches any node of the cluster.
pub fn server_name(cluster: u64, group: Incarnation, node: NodeId) -> ServerName<'static> {
    let group = match (group.group, group.generation) {
        (0, 0) => String::new(),
        (group, generation) => format!("group-{group}-{generation}."),
    };
    let name = format!("node-{node}.{group}cluster-{cluster:016x}.invalid");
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
        Identity::authority(u64::from_le_bytes(random()?))?.issue(node)
    }

    /// Creates a certificate authority and a join secret for a cluster. The result belongs to no node.
    pub fn authority(cluster: u64) -> io::Result<Identity> {
        let key = KeyPair::generate().map_err(invalid)?;
        let authority = authority_parameters(cluster).self_signed(&key);
        Ok(Identity {
            cluster,
            group: Incarnation::default(),
            node: 0,
            authority: authority.map_err(invalid)?.der().to_vec(),
            authority_key: key.serialize_der(),
            certificate: Vec::new(),
            key: Vec::new(),
            join_secret: random()?,
        })
    }

    /// Issues a TLS certificate and key for another node, signed by this cluster's certificate authority.
    pub fn issue(&self, node: NodeId) -> io::Result<Identity> {
        let issue = || {
            let authority_key = KeyPair::try_from(&self.authority_key[..])?;
            let issuer = Issuer::new(authority_parameters(self.cluster), authority_key);
            let all = [(self.group, node), (self.group, 0), Default::default()];
            let names = all.map(|(group, node)| server_name(self.cluster, group, node));
            let mut names = Vec::from(names.map(|name| name.to_str().into_owned()));
            names.dedup();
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

    /// The certificate authority and the join secret alone, as [`Identity::authority`] has made them.
    pub fn without_node(&self) -> Identity {
        Identity {
            node: 0,
            certificate: Vec::new(),
            key: Vec::new(),
            ..self.clone()
        }
    }

    pub fn fingerprint(&self) -> String {
        fingerprint(&self.certificate)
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

    /// Whether a verified certificate belongs to the member `node` of a group of this cluster.
    pub fn is_of(
        &self,
        certificate: &CertificateDer<'_>,
        group: Incarnation,
        node: NodeId,
    ) -> bool {
        let name = server_name(self.cluster, group, node);
        let parsed = ParsedCertificate::try_from(certificate);
        parsed.is_ok_and(|parsed| verify_server_name(&parsed, &name).is_ok())
    }

    fn chain(&self) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let key = PrivateKeyDer::try_from(self.key.clone()).map_err(invalid)?;
        Ok((vec![self.certificate.clone().into()], key))
    }

    /// Creates the node's settings as a TLS server. It also accepts clients without a certificate, which may only ask to join.
    pub fn server(&self) -> io::Result<Arc<ServerConfig>> {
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
        Ok(Arc::new(config))
    }

    /// Creates the node's TLS connector. `generation` is that of these keys.
    pub fn connector(&self, generation: Generation) -> io::Result<TlsConnector> {
        connector(&self.authority, Some(self), generation)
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
        is_own.then(|| connector(authority, None, ANY_GENERATION).ok())?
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

fn connector(
    authority: &[u8],
    own: Option<&Identity>,
    generation: Generation,
) -> io::Result<TlsConnector> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(invalid)?
        .with_root_certificates(roots(authority)?);
    let mut config = match own.map(Identity::chain).transpose()? {
        Some((chain, key)) => builder.with_client_auth_cert(chain, key).map_err(invalid)?,
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![format!("{GENERATION_PREFIX}{generation}").into_bytes()];
    Ok(Arc::new(config).into())
}

/// Replaces a small file that holds no secret atomically. Only its owner may read it.
pub fn write_file<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    write_sealed(path, None, value)
}

pub fn read_file<T: DeserializeOwned>(path: &Path) -> io::Result<T> {
    read_sealed(path, None)
}

/// A sealed file is bound to its name.
fn context(path: &Path) -> &[u8] {
    path.file_name().unwrap_or_default().as_encoded_bytes()
}

/// Replaces a small file as [`write_file`] does. With the data key of an encrypted directory, the file is sealed (K1).
pub fn write_sealed<T: Serialize>(path: &Path, key: Option<&Key>, value: &T) -> io::Result<()> {
    let mut bytes = encode(value, FILE_HEAD.to_vec());
    bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
    if let Some(key) = key {
        bytes = key.seal(context(path), &bytes, Vec::new());
    }
    let aside = path.with_extension("new");
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(&aside)?;
    file.write_all(&bytes)?;
    file.sync_all()?;
    fs::rename(aside, path)?;
    File::open(path.parent().expect("it is in a folder"))?.sync_all()
}

pub fn read_sealed<T: DeserializeOwned>(path: &Path, key: Option<&Key>) -> io::Result<T> {
    let damaged = || invalid(format!("{} is damaged", path.display()));
    let mut bytes = fs::read(path)?;
    if let Some(key) = key {
        bytes = key.open(context(path), bytes).ok_or_else(damaged)?;
    }
    let checked = bytes.split_last_chunk();
    let checked = checked.filter(|(head, crc)| crc32c::crc32c(head).to_le_bytes() == **crc);
    let value = checked.and_then(|(head, _)| head.strip_prefix(&FILE_HEAD));
    decode(value.ok_or_else(damaged)?)
}

/// The name of the file that stores the running node's listening address for other nodes.
pub(crate) const ADDRESS_FILE: &str = "address";
