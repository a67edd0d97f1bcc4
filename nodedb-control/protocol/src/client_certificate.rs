//! Client certificates (mutual TLS): which CAs may sign them, and which user they name.
//!
//! 1. The server asks each client for a certificate in the TLS handshake. A client may decline.
//! 2. A certificate must be valid and signed by one of the configured CAs. Otherwise the handshake fails.
//! 3. The common name of its subject is a user name. `login::demand` asks this user for no password.
//!
//! Revocation lists are not read.

use std::str;
use std::sync::{Arc, PoisonError, RwLock};

use nodedb_types::{Failure, Result, SqlState};
use tokio_rustls::rustls::client::danger::HandshakeSignatureValid;
use tokio_rustls::rustls::crypto::CryptoProvider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, UnixTime};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::{
    DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

/// DER tags of the parts of a name, and of the texts that can be compared with a user's name.
const SET: u8 = 0x31;
const SEQUENCE: u8 = 0x30;
const OBJECT_IDENTIFIER: u8 = 0x06;
const TEXTS: [u8; 3] = [0x0C, 0x13, 0x16];
/// The identifier of the common name: 2.5.4.3.
const COMMON_NAME: [u8; 3] = [0x55, 4, 3];

/// Verifies client certificates against one set of certificate authorities.
pub(super) type Verifier = Arc<dyn ClientCertVerifier>;

/// Creates a verifier of client certificates. `authorities` holds the CA certificates as PEM. Fails with 22023 if they
/// cannot be used.
pub(super) fn verifier(authorities: &[u8], provider: Arc<CryptoProvider>) -> Result<Verifier> {
    let bad = |why: &dyn std::fmt::Display| {
        let message = format!("could not load the client CA certificates: {why}");
        Failure::new(SqlState::InvalidParameterValue, message)
    };
    let mut roots = RootCertStore::empty();
    for authority in CertificateDer::pem_slice_iter(authorities) {
        let authority = authority.map_err(|e| bad(&e))?;
        roots.add(authority).map_err(|e| bad(&e))?;
    }
    if roots.is_empty() {
        return Err(bad(&"the file contains no PEM certificate"));
    }
    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider)
        .allow_unauthenticated()
        .build()
        .map_err(|e| bad(&e))
}

/// The client certificate verifier that TLS handshakes use. It can be replaced while the node runs.
#[derive(Debug)]
pub(super) struct Clients(RwLock<Verifier>);

impl Clients {
    pub fn new(verifier: Verifier) -> Clients {
        Clients(RwLock::new(verifier))
    }

    pub fn replace(&self, verifier: Verifier) {
        let Clients(current) = self;
        *current.write().unwrap_or_else(PoisonError::into_inner) = verifier;
    }

    fn current(&self) -> Verifier {
        let Clients(current) = self;
        let current = current.read().unwrap_or_else(PoisonError::into_inner);
        current.clone()
    }
}

impl ClientCertVerifier for Clients {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // Without a hint a client sends the certificate that it has.
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let current = self.current();
        current.verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let current = self.current();
        current.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let current = self.current();
        current.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().supported_verify_schemes()
    }
}

/// The common name of a verified certificate; `None` when there is none, or more than one.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    // The TLS library reads certificates, but shows the subject only of those in a store of authorities.
    let mut reader = RootCertStore::empty();
    reader.add(certificate.clone()).ok()?;
    let subject = &reader.roots.first()?.subject;
    name_in(subject.as_ref()).map(str::to_owned)
}

/// `subject`: the content of a name (RFC 5280, 4.1.2.4), which is a list of sets of attributes. An attribute is a
/// type and a value.
fn name_in(mut subject: &[u8]) -> Option<&str> {
    let mut found = None;
    while !subject.is_empty() {
        let mut set = element_of(&mut subject, SET)?;
        while !set.is_empty() {
            let mut attribute = element_of(&mut set, SEQUENCE)?;
            if element_of(&mut attribute, OBJECT_IDENTIFIER)? != COMMON_NAME {
                continue;
            }
            let (tag, value) = element(&mut attribute)?;
            if found.is_some() || !TEXTS.contains(&tag) {
                return None;
            }
            found = Some(str::from_utf8(value).ok()?);
        }
    }
    found
}

/// Returns the `SubjectPublicKeyInfo` of a DER certificate of any version.
pub(super) fn public_key(mut certificate: &[u8]) -> Option<&[u8]> {
    let mut signed = element_of(&mut element_of(&mut certificate, SEQUENCE)?, SEQUENCE)?;
    let fields = std::iter::from_fn(|| {
        let (whole, (tag, _)) = (signed, element(&mut signed)?);
        Some((tag, &whole[..whole.len() - signed.len()]))
    });
    // The algorithm, the issuer, the validity and the subject are the sequences before it.
    Some(fields.filter(|(tag, _)| *tag == SEQUENCE).nth(4)?.1)
}

/// Returns when a DER certificate expires, in microseconds since 1970 (RFC 5280, 4.1.2.5).
pub(super) fn expiry_us(mut certificate: &[u8]) -> Option<i64> {
    let mut signed = element_of(&mut element_of(&mut certificate, SEQUENCE)?, SEQUENCE)?;
    // The algorithm and the issuer are the only sequences before the validity.
    let fields = std::iter::from_fn(|| element(&mut signed));
    let (_, mut validity) = fields.filter(|(tag, _)| *tag == SEQUENCE).nth(2)?;
    let (_not_before, (_, not_after)) = (element(&mut validity)?, element(&mut validity)?);
    let digits = str::from_utf8(not_after).ok()?.strip_suffix('Z')?;
    let (date, time) = digits.split_at_checked(digits.len().checked_sub(6)?)?;
    let century = match date.len() {
        6 if date < "50" => "20",
        6 => "19",
        _ => "",
    };
    nodedb_types::datetime::parse_timestamp(&format!("{century}{date} {time}")).ok()
}

/// Takes the first element off a DER encoding; gives its content if it has this tag.
fn element_of<'a>(rest: &mut &'a [u8], wanted: u8) -> Option<&'a [u8]> {
    let (tag, content) = element(rest)?;
    (tag == wanted).then_some(content)
}

/// Takes the first element off a DER encoding; gives its tag and content.
fn element<'a>(rest: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let (&tag, after) = rest.split_first()?;
    let (&first, after) = after.split_first()?;
    let (length, after) = match first {
        ..=0x7F => (usize::from(first), after),
        // The length itself follows, in one or two bytes.
        0x81 | 0x82 => {
            let (digits, after) = after.split_at_checked(usize::from(first - 0x80))?;
            let length = digits
                .iter()
                .fold(0, |sum, digit| sum << 8 | usize::from(*digit));
            (length, after)
        }
        _ => return None,
    };
    let (content, after) = after.split_at_checked(length)?;
    *rest = after;
    Some((tag, content))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(tag: u8, content: &[u8]) -> Vec<u8> {
        let length = content.len();
        let mut bytes = match length {
            ..0x80 => vec![tag, length as u8],
            0x80..0x100 => vec![tag, 0x81, length as u8],
            _ => vec![tag, 0x82, (length >> 8) as u8, length as u8],
        };
        bytes.extend(content);
        bytes
    }

    /// A set of one attribute.
    fn part(kind: u8, tag: u8, value: &str) -> Vec<u8> {
        let kind = encoded(OBJECT_IDENTIFIER, &[0x55, 4, kind]);
        let both = [kind, encoded(tag, value.as_bytes())].concat();
        encoded(SET, &encoded(SEQUENCE, &both))
    }

    #[test]
    fn a_subject_has_one_common_name() {
        let (country, name) = (part(6, 0x13, "GB"), part(3, 0x0C, "ada"));
        let long = "x".repeat(300);
        for (subject, expected) in [
            (name.clone(), Some("ada")),
            ([country.clone(), name.clone()].concat(), Some("ada")),
            ([name.clone(), country.clone()].concat(), Some("ada")),
            (part(3, 0x13, &long[..200]), Some(&long[..200])),
            (part(3, 0x0C, &long), Some(&*long)),
            (part(3, 0x0C, "Grüße"), Some("Grüße")),
            (Vec::new(), None),
            (country, None),
            ([name.clone(), part(3, 0x0C, "eve")].concat(), None),
            // A text of 16 bits for each character.
            (part(3, 0x1E, "ada"), None),
        ] {
            assert_eq!(name_in(&subject), expected, "{subject:?}");
        }
    }

    #[test]
    fn a_malformed_subject_has_no_name() {
        let name = part(3, 0x0C, "ada");
        for end in 1..name.len() {
            assert_eq!(name_in(&name[..end]), None, "{end}");
        }
        // No value changes into a panic.
        for at in 0..name.len() {
            for byte in 0..=u8::MAX {
                let mut other = name.clone();
                other[at] = byte;
                name_in(&other);
            }
        }
        let not_text = encoded(TEXTS[0], &[0xFF]);
        let both = [encoded(OBJECT_IDENTIFIER, &COMMON_NAME), not_text].concat();
        assert_eq!(name_in(&encoded(SET, &encoded(SEQUENCE, &both))), None);
    }
}
