//! SCRAM-SHA-256: how a client proves that it knows a password without sending it.
//!
//! Messages and keys are those of RFC 5802 and RFC 7677. A server can bind the exchange to its certificate (RFC
//! 5929, `tls-server-end-point`), so that a man in the middle cannot relay it. What a server keeps of a password is
//! a [`Verifier`], spelled as PostgreSQL stores it. Random bytes come from the caller.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::{Failure, Result, SqlState};

/// The SASL name of the SCRAM mechanism without channel binding.
pub const MECHANISM: &str = "SCRAM-SHA-256";
/// The SASL name of the SCRAM mechanism with channel binding to the server's certificate.
pub const BOUND_MECHANISM: &str = "SCRAM-SHA-256-PLUS";

pub const SALT_BYTES: usize = 16;
pub const NONCE_BYTES: usize = 18;

/// Iterations of a new verifier, as many as PostgreSQL takes.
const ITERATIONS: u32 = 4096;
/// Most iterations, for which one side makes the other compute. Each takes about a microsecond.
const ITERATIONS_MAX: u32 = 1_000_000;

type Key = [u8; 32];

fn keyed(key: &[u8]) -> Hmac<Sha256> {
    Hmac::new_from_slice(key).expect("HMAC takes keys of any length")
}

/// Computes the HMAC-SHA-256 of `message` with `key`.
pub fn authenticated(key: &[u8], message: &[u8]) -> Key {
    keyed(key)
        .chain_update(message)
        .finalize()
        .into_bytes()
        .into()
}

/// Compares two byte strings in constant time, so that the timing does not reveal where they differ.
pub fn is_same(a: &[u8], b: &[u8]) -> bool {
    a.len() == b.len() && a.iter().zip(b).fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

/// PBKDF2 with HMAC-SHA-256, of one block.
fn salted(password: &str, salt: &[u8], iterations: u32) -> Key {
    // A password that cannot be prepared is taken as it is, as PostgreSQL does.
    let prepared = stringprep::saslprep(password).unwrap_or(password.into());
    let keyed = keyed(prepared.as_bytes());
    let next = |message: &[u8]| -> Key {
        let keyed = keyed.clone().chain_update(message);
        keyed.finalize().into_bytes().into()
    };
    let mut last = next(&[salt, &1_u32.to_be_bytes()].concat());
    let mut all = last;
    for _ in 1..iterations {
        last = next(&last);
        all.iter_mut()
            .zip(last)
            .for_each(|(all, last)| *all ^= last);
    }
    all
}

/// The salted password hash that the server stores for SCRAM logins. It lets the server check that a client knows
/// the password. The hash alone is not enough to log in.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier {
    iterations: u32,
    salt: Vec<u8>,
    stored_key: Key,
    server_key: Key,
}

impl Verifier {
    /// Computes the salted hash of `password` that the server stores for SCRAM logins. This takes some milliseconds of
    /// CPU time.
    pub fn new(password: &str, salt: [u8; SALT_BYTES]) -> Verifier {
        Verifier::derived(password, &salt, ITERATIONS)
    }

    fn derived(password: &str, salt: &[u8], iterations: u32) -> Verifier {
        let salted = salted(password, salt, iterations);
        Verifier {
            iterations,
            salt: salt.to_vec(),
            stored_key: Sha256::digest(authenticated(&salted, b"Client Key")).into(),
            server_key: authenticated(&salted, b"Server Key"),
        }
    }

    /// Creates a dummy verifier that matches no password, for a login as an unknown user. The same `seed` always gives the
    /// same verifier, so repeated logins do not reveal whether the user exists.
    pub fn of_nobody(seed: &[u8]) -> Verifier {
        let of = |what: &[u8]| authenticated(seed, what);
        Verifier {
            iterations: ITERATIONS,
            salt: of(b"salt")[..SALT_BYTES].to_vec(),
            stored_key: of(b"stored key"),
            server_key: of(b"server key"),
        }
    }

    /// Parses a stored password hash in PostgreSQL's format,
    /// `SCRAM-SHA-256$<iterations>:<salt>$<stored key>:<server key>`. `None` if the text is not a valid one.
    pub fn parse(text: &str) -> Option<Verifier> {
        let (mechanism, rest) = text.split_once('$')?;
        let (salt, keys) = rest.split_once('$')?;
        let (iterations, salt) = salt.split_once(':')?;
        let (stored_key, server_key) = keys.split_once(':')?;
        let iterations = iterations.parse().ok();
        let iterations = iterations.filter(|n| (1..=ITERATIONS_MAX).contains(n))?;
        (mechanism == MECHANISM).then_some(Verifier {
            iterations,
            salt: STANDARD.decode(salt).ok()?,
            stored_key: key(stored_key)?,
            server_key: key(server_key)?,
        })
    }

    /// Returns a hash that tells this verifier from others. Unlike the salt, it has a fixed size.
    pub fn fingerprint(&self) -> [u8; 32] {
        self.stored_key
    }

    /// Whether checking a password takes longer than with a verifier that the server has computed.
    pub fn is_costly(&self) -> bool {
        self.iterations > ITERATIONS
    }

    /// Whether `password` is the one that this SCRAM verifier was derived from. The check hashes the password, which
    /// takes some milliseconds of CPU time.
    pub fn fits(&self, password: &str) -> bool {
        let given = Verifier::derived(password, &self.salt, self.iterations);
        is_same(&given.stored_key, &self.stored_key)
    }
}

impl fmt::Display for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = |bytes: &[u8]| STANDARD.encode(bytes);
        let (salt, iterations) = (encoded(&self.salt), self.iterations);
        let (stored, server) = (encoded(&self.stored_key), encoded(&self.server_key));
        write!(f, "{MECHANISM}${iterations}:{salt}${stored}:{server}")
    }
}

impl fmt::Debug for Verifier {
    /// Logs must not have it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

fn key(text: &str) -> Option<Key> {
    STANDARD.decode(text).ok()?.try_into().ok()
}

fn malformed() -> Failure {
    Failure::new(SqlState::ProtocolViolation, "malformed SCRAM message")
}

/// The value of the next attribute, which has to be this one.
fn attribute<'a>(fields: &mut impl Iterator<Item = &'a str>, name: &str) -> Result<&'a str> {
    let field = fields.next().and_then(|field| field.strip_prefix(name));
    let value = field.and_then(|field| field.strip_prefix('='));
    value.ok_or_else(malformed)
}

/// The server side of a SCRAM exchange.
pub struct Exchange {
    verifier: Verifier,
    /// What the client says of channel binding, with the data of it.
    binding: Vec<u8>,
    first: String,
    challenge: String,
}

impl Exchange {
    /// Starts the server's side of a SCRAM login. `first` is the client's first message, and `verifier` is the user's
    /// stored password hash. `certificate` is the hash of the server's TLS certificate, for channel binding. Fails with
    /// 08P01 for a malformed message.
    pub fn begin(
        first: &str,
        verifier: Verifier,
        nonce: [u8; NONCE_BYTES],
        certificate: Option<&[u8]>,
    ) -> Result<Exchange> {
        let mut parts = first.splitn(3, ',');
        let mut part = || parts.next().ok_or_else(malformed);
        let (flag, identity, bare) = (part()?, part()?, part()?);
        let data = match (flag, certificate) {
            ("n", _) | ("y", None) => &[][..],
            ("p=tls-server-end-point", Some(certificate)) => certificate,
            ("y", Some(_)) => {
                let message = "SCRAM channel binding negotiation failed";
                return Err(
                    Failure::new(SqlState::InvalidAuthorization, message).with_detail(
                        "An attacker may have changed the mechanisms that the server offers.",
                    ),
                );
            }
            _ => return Err(Failure::unsupported("this kind of channel binding")),
        };
        if !identity.is_empty() {
            return Err(Failure::unsupported("an authorization identity"));
        }
        let mut fields = bare.split(',');
        // The user is known from before.
        attribute(&mut fields, "n")?;
        let theirs = attribute(&mut fields, "r")?;
        if theirs.is_empty() || !theirs.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(malformed());
        }
        let (ours, salt) = (STANDARD.encode(nonce), STANDARD.encode(&verifier.salt));
        Ok(Exchange {
            binding: [format!("{flag},,").as_bytes(), data].concat(),
            first: bare.to_owned(),
            challenge: format!("r={theirs}{ours},s={salt},i={}", verifier.iterations),
            verifier,
        })
    }

    /// Returns the SCRAM challenge, which the server sends in reply to the client's first login message.
    pub fn challenge(&self) -> &str {
        &self.challenge
    }

    /// Verifies the proof in the client's last message, and returns the server's final message. `None` if the password is
    /// wrong.
    pub fn finish(&self, last: &str) -> Result<Option<String>> {
        let (message, proof) = last.rsplit_once(",p=").ok_or_else(malformed)?;
        let mut fields = message.split(',');
        let binding = attribute(&mut fields, "c")?;
        let nonce = attribute(&mut fields, "r")?;
        let known = attribute(&mut self.challenge.split(','), "r")?;
        if binding != STANDARD.encode(&self.binding) || nonce != known {
            return Err(malformed());
        }
        let mut client_key = key(proof).ok_or_else(malformed)?;
        let whole = format!("{},{},{message}", self.first, self.challenge);
        let signature = authenticated(&self.verifier.stored_key, whole.as_bytes());
        client_key
            .iter_mut()
            .zip(signature)
            .for_each(|(key, s)| *key ^= s);
        let stored: Key = Sha256::digest(client_key).into();
        let signature = || authenticated(&self.verifier.server_key, whole.as_bytes());
        let is_known = is_same(&stored, &self.verifier.stored_key);
        Ok(is_known.then(|| format!("v={}", STANDARD.encode(signature()))))
    }
}

/// The client side of a SCRAM exchange.
pub struct Proof {
    password: String,
    first: String,
    /// The hash of the server's TLS certificate, if the exchange is bound to it.
    certificate: Option<Vec<u8>>,
}

impl Proof {
    pub fn new(password: &str, nonce: [u8; NONCE_BYTES]) -> Proof {
        Proof {
            password: password.to_owned(),
            first: format!("n=,r={}", STANDARD.encode(nonce)),
            certificate: None,
        }
    }

    /// Binds the exchange to the hash of the server's TLS certificate, for [`BOUND_MECHANISM`].
    #[must_use]
    pub fn bound_to(mut self, certificate: Option<Vec<u8>>) -> Proof {
        self.certificate = certificate;
        self
    }

    fn header(&self) -> &'static str {
        match self.certificate {
            Some(_) => "p=tls-server-end-point,,",
            None => "n,,",
        }
    }

    /// The client's first SCRAM message.
    pub fn first(&self) -> String {
        format!("{}{}", self.header(), self.first)
    }

    /// Answers the server's SCRAM challenge. Returns `(message to send, expected reply)`. The caller must compare the
    /// server's reply with the expected one, to verify that the server knows the password too.
    pub fn answer(&self, challenge: &str) -> Result<(String, String)> {
        let mut fields = challenge.split(',');
        let nonce = attribute(&mut fields, "r")?;
        let salt = STANDARD.decode(attribute(&mut fields, "s")?);
        let salt = salt.map_err(|_| malformed())?;
        let iterations = attribute(&mut fields, "i")?.parse().unwrap_or(0);
        let own = attribute(&mut self.first.split(',').skip(1), "r")?;
        let is_longer = nonce.len() > own.len() && nonce.starts_with(own);
        if !is_longer || !(1..=ITERATIONS_MAX).contains(&iterations) {
            return Err(malformed());
        }
        let salted = salted(&self.password, &salt, iterations);
        let mut client_key = authenticated(&salted, b"Client Key");
        let stored_key = Sha256::digest(client_key);
        let certificate = self.certificate.as_deref().unwrap_or_default();
        let binding = STANDARD.encode([self.header().as_bytes(), certificate].concat());
        let message = format!("c={binding},r={nonce}");
        let whole = format!("{},{challenge},{message}", self.first);
        let signature = authenticated(&stored_key, whole.as_bytes());
        client_key
            .iter_mut()
            .zip(signature)
            .for_each(|(key, s)| *key ^= s);
        let server_key = authenticated(&salted, b"Server Key");
        let expected = authenticated(&server_key, whole.as_bytes());
        Ok((
            format!("{message},p={}", STANDARD.encode(client_key)),
            format!("v={}", STANDARD.encode(expected)),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677, section 3.
    #[test]
    fn the_example_of_the_specification() {
        let salt = STANDARD.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
        let verifier = Verifier::derived("pencil", &salt, 4096);
        let mut exchange = Exchange {
            verifier,
            binding: b"n,,".to_vec(),
            first: "n=user,r=rOprNGfwEbeRWgbNEkqO".to_owned(),
            challenge: "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                        s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
                .to_owned(),
        };
        let last = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,\
                    p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        let answer = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";
        assert_eq!(exchange.finish(last), Ok(Some(answer.to_owned())));
        exchange.verifier = Verifier::derived("pencils", &salt, 4096);
        assert_eq!(exchange.finish(last), Ok(None));
    }

    #[test]
    fn both_sides_understand_each_other() {
        let verifier = Verifier::new("Grüße, pass=word", [7; SALT_BYTES]);
        let kept = Verifier::parse(&verifier.to_string()).expect("it is read back");
        assert_eq!(kept, verifier);
        assert!(kept.fits("Grüße, pass=word") && !kept.fits("Grüße"));
        for (password, is_right) in [("Grüße, pass=word", true), ("other", false)] {
            let proof = Proof::new(password, [1; NONCE_BYTES]);
            let exchange = Exchange::begin(&proof.first(), kept.clone(), [2; NONCE_BYTES], None);
            let exchange = exchange.expect("a first message");
            let (last, expected) = proof.answer(exchange.challenge()).expect("an answer");
            let answer = exchange.finish(&last).expect("a last message");
            assert_eq!(answer, is_right.then_some(expected));
        }
    }

    #[test]
    fn a_bound_proof_fits_only_its_certificate() {
        let verifier = Verifier::new("word", [7; SALT_BYTES]);
        let proof = Proof::new("word", [1; NONCE_BYTES]).bound_to(Some(b"own".to_vec()));
        for (certificate, fits) in [(&b"own"[..], true), (&b"other"[..], false)] {
            let nonce = [2; NONCE_BYTES];
            let begun = Exchange::begin(&proof.first(), verifier.clone(), nonce, Some(certificate));
            let exchange = begun.expect("a first message");
            let (last, expected) = proof.answer(exchange.challenge()).expect("an answer");
            assert_eq!(exchange.finish(&last) == Ok(Some(expected)), fits);
        }
    }

    #[test]
    fn what_is_no_message_is_refused() {
        let verifier = Verifier::of_nobody(b"seed");
        assert_eq!(verifier, Verifier::of_nobody(b"seed"));
        let begin = |first| Exchange::begin(first, verifier.clone(), [0; NONCE_BYTES], None);
        for first in [
            "",
            "n",
            "n,,",
            "n,,n=",
            "n,,n=,r=",
            "n,,n=,r=a b",
            "n,,r=abc",
            "x,,n=,r=a",
        ] {
            assert!(begin(first).is_err(), "{first}");
        }
        assert!(begin("p=tls-unique,,n=,r=abc").is_err());
        assert!(begin("n,a=root,n=,r=abc").is_err());
        let bound =
            |first| Exchange::begin(first, verifier.clone(), [0; NONCE_BYTES], Some(b"hash"));
        assert!(bound("p=tls-server-end-point,,n=,r=abc").is_ok() && bound("n,,n=,r=abc").is_ok());
        assert!(bound("y,,n=,r=abc").is_err() && bound("p=tls-unique,,n=,r=abc").is_err());
        let exchange = begin("y,,n=,r=abc").expect("a first message");
        for last in [
            "",
            "c=biws,r=abc",
            "c=biws,r=abc,p=AAAA",
            "c=eSws,r=abc,p=AAAA",
        ] {
            assert!(exchange.finish(last).is_err(), "{last}");
        }
        for text in [
            "",
            "md5abc",
            "SCRAM-SHA-256$0:AA==$AA==:AA==",
            "SCRAM-SHA-256$4096:AA==",
        ] {
            assert_eq!(Verifier::parse(text), None, "{text}");
        }
    }
}
