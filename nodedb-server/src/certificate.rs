//! Loads the TLS certificate, or creates a self-signed one.
//!
//! Without `--tls-cert` the certificate is in the folder `tls` of the data directory. The first start creates it:
//! self-signed, for the machine's names, and without expiry. So every client can use TLS, and one with a copy of
//! `tls/cert.pem` can verify the server. An embedded node has no certificate ([`Config::has_tls`]).
//!
//! `--tls-client-ca` names a file with the CAs that may sign client certificates.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::Write;
use std::net::{IpAddr, UdpSocket};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nodedb_protocol::tls::Tls;
use nodedb_types::{Failure, Result, SqlState};
use rcgen::{CertificateParams, DnType, KeyPair};

use crate::config::Config;
use crate::data_dir::{self, random_word};

/// The TLS certificate that the server is using, and the files that it was loaded from.
pub(crate) struct Certificate {
    files: Files,
    pub(crate) tls: Tls,
}

/// All are PEM.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
    /// The file with the certificate authorities that sign client certificates.
    authorities: Option<PathBuf>,
}

impl Files {
    /// Returns `None` if the settings name no certificate.
    fn configured(config: &Config) -> Option<Files> {
        Some(Files {
            certificate: config.tls_cert.clone()?,
            key: config.tls_key.clone()?,
            authorities: config.tls_client_ca.clone(),
        })
    }

    /// Reads them and hands them to `with`, whose failure gets the names of the files.
    fn read<T>(&self, with: impl FnOnce(&[u8], &[u8], Option<&[u8]>) -> Result<T>) -> Result<T> {
        let read = |path: &Path| fs::read(path).map_err(|e| data_dir::io("cannot read", path, &e));
        let (certificate, key) = (read(&self.certificate)?, read(&self.key)?);
        let authorities = self.authorities.as_deref().map(read).transpose()?;
        with(&certificate, &key, authorities.as_deref()).map_err(|failure| {
            let (certificate, key) = (self.certificate.display(), self.key.display());
            let mut detail = format!("The certificate is in {certificate}, its key in {key}.");
            if let Some(file) = &self.authorities {
                let authorities = format!(" The client CA certificates are in {}.", file.display());
                detail.push_str(&authorities);
            }
            failure.with_detail(detail)
        })
    }
}

/// Fails if a server could not use the files that `--tls-cert`, `--tls-key` and `--tls-client-ca` name.
pub fn check_certificate(config: &Config) -> Result<()> {
    Files::configured(config).map_or(Ok(()), |files| files.read(Tls::new).map(drop))
}

impl Certificate {
    /// Loads the configured TLS certificate, or else the one in the data directory, which is created if it is missing.
    /// Returns `None` if the node has no TLS.
    pub(crate) fn open(config: &Config, data_dir: &Path) -> Result<Option<Certificate>> {
        if !config.has_tls {
            return Ok(None);
        }
        let files = match Files::configured(config) {
            Some(files) => files,
            None => {
                let folder = data_dir.join("tls");
                if !folder.exists()
                    && let Err(failure) = make(&folder, config)
                {
                    // A server must start on a full disk.
                    if failure.code() != SqlState::DiskFull {
                        return Err(failure);
                    }
                    tracing::warn!("TLS is disabled until the next start: {failure}");
                    return Ok(None);
                }
                Files {
                    certificate: folder.join("cert.pem"),
                    key: folder.join("key.pem"),
                    authorities: config.tls_client_ca.clone(),
                }
            }
        };
        let tls = files.read(Tls::new)?;
        let certificate = Certificate { files, tls };
        certificate.log("TLS certificate");
        Ok(Some(certificate))
    }

    /// Reloads the certificate files for future connections. If the new certificate cannot be used, keeps the old one,
    /// logs the reason and returns false.
    pub(crate) fn reload(&self) -> bool {
        let replace = |new: &[u8], key: &[u8], authorities: Option<&[u8]>| {
            self.tls.replace(new, key, authorities)
        };
        let outcome = self.files.read(replace);
        match &outcome {
            Ok(()) => self.log("the TLS certificate was reloaded"),
            Err(failure) => {
                let detail = failure.detail();
                tracing::error!(detail, "the old TLS certificate stays in use: {failure}");
            }
        }
        outcome.is_ok()
    }

    fn log(&self, message: &str) {
        let file = self.files.certificate.display();
        let sha256 = self.tls.fingerprint();
        tracing::info!(%file, sha256, "{message}");
    }
}

/// Makes the folder with a new certificate and its key. Both are there afterwards, or neither.
fn make(folder: &Path, config: &Config) -> Result<()> {
    // With a number, so that clients do not take the certificate of one server for that of another.
    let name = format!("NodeDB {:016x}", random_word()?);
    let mut names = names(config.listen);
    names.extend_from_slice(config.proxies.get().host_names());
    let made = self_signed(name, names);
    let (certificate, key) =
        made.map_err(|e| Failure::internal(format!("cannot make a TLS certificate: {e}")))?;
    let aside = folder.with_extension("new");
    let write = || -> std::io::Result<()> {
        if aside.exists() {
            // A start was interrupted.
            fs::remove_dir_all(&aside)?;
        }
        DirBuilder::new().mode(0o700).create(&aside)?;
        for (name, text) in [("cert.pem", certificate), ("key.pem", key)] {
            let mut options = OpenOptions::new();
            let options = options.write(true).create_new(true).mode(0o600);
            let mut file = options.open(aside.join(name))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
        }
        File::open(&aside)?.sync_all()?;
        fs::rename(&aside, folder)
    };
    write().map_err(|e| data_dir::io("cannot write the TLS certificate to", folder, &e))?;
    data_dir::sync_parent(folder)
}

/// A certificate for a server with these names, and its key, as PEM.
fn self_signed(name: String, names: Vec<String>) -> Result<(String, String), rcgen::Error> {
    let mut parameters = CertificateParams::new(names)?;
    parameters.distinguished_name.push(DnType::CommonName, name);
    let key = KeyPair::generate()?;
    let certificate = parameters.self_signed(&key)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

/// What clients may call this server.
fn names(listen: IpAddr) -> Vec<String> {
    let mut names = ["localhost", "127.0.0.1", "::1"]
        .map(str::to_owned)
        .to_vec();
    // Nothing is sent: the system only says from which address it would.
    for (own, far) in [("0.0.0.0:0", "192.0.2.1:9"), ("[::]:0", "[2001:db8::1]:9")] {
        let socket = UdpSocket::bind(own);
        let address = socket.and_then(|socket| {
            socket.connect(far)?;
            socket.local_addr()
        });
        names.extend(address.map(|address| address.ip().to_string()));
    }
    if !listen.is_unspecified() {
        names.push(listen.to_string());
    }
    // Without a name of its own the machine is known by its addresses.
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim().to_ascii_lowercase();
    if !host.is_empty()
        && host
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
    {
        names.push(host);
    }
    names.sort();
    names.dedup();
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_and_its_key_belong_together() {
        let made = |name: &str| self_signed(name.to_owned(), names([127, 0, 0, 1].into()));
        let (certificate, key) = made("a").expect("a certificate");
        let (other, other_key) = made("b").expect("another");
        let tls = Tls::new(certificate.as_bytes(), key.as_bytes(), None).expect("they fit");
        let first = tls.fingerprint();
        assert_eq!(first.len(), 32 * 3 - 1);
        for (certificate, key) in [(&other, &key), (&key, &key), (&other, &other)] {
            let failure = tls.replace(certificate.as_bytes(), key.as_bytes(), None);
            let code = failure.expect_err("they do not fit").code();
            assert_eq!(code, SqlState::InvalidParameterValue);
        }
        let authorities = Some(&b"no certificate"[..]);
        let failure = Tls::new(certificate.as_bytes(), key.as_bytes(), authorities).err();
        let code = failure.expect("there is no authority").code();
        assert_eq!(code, SqlState::InvalidParameterValue);
        assert_eq!(tls.fingerprint(), first);
        let replaced = tls.replace(other.as_bytes(), other_key.as_bytes(), None);
        replaced.expect("they fit");
        assert_ne!(tls.fingerprint(), first);
    }
}
