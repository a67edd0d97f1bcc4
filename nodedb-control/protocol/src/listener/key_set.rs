//! The public keys of auth providers (RFC 7517), and the cache of those that are fetched from a URL.
//!
//! Anybody can make the server fetch a set, by naming an unknown key. So there is one fetch at a time for each URL, with a
//! pause after it. It runs on a thread of its own, so a client that goes away does not end it. Logins with a known key do not
//! wait for a provider that is down.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nodedb_bridge::outbound::{Request, undelivered};
use nodedb_transaction::node::Node;
use nodedb_transaction::node::registry::Registry;
use nodedb_types::limits::KEY_SET_BYTES_MAX;
use nodedb_types::{Failure, Result, SqlState, untrusted_json};
use ring::signature::{
    self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm,
};
use serde_json::Value as Json;
use tokio::sync::OwnedMutexGuard;

use super::login::lock;

/// A set is fetched again after this time.
const FRESH: Duration = Duration::from_secs(300);
/// A set that cannot be fetched again is used for this time.
const KEPT: Duration = Duration::from_secs(3600);
/// The least time between two fetches of a set.
const PAUSE: Duration = Duration::from_secs(2);
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The keys with which one token is tried. Only a token without a key id can mean many.
const TRIED_KEYS_MAX: usize = 32;

/// The algorithms of RSA keys. A key that names none has the first.
static RSA: [(&str, &RsaParameters); 6] = [
    ("RS256", &signature::RSA_PKCS1_2048_8192_SHA256),
    ("RS384", &signature::RSA_PKCS1_2048_8192_SHA384),
    ("RS512", &signature::RSA_PKCS1_2048_8192_SHA512),
    ("PS256", &signature::RSA_PSS_2048_8192_SHA256),
    ("PS384", &signature::RSA_PSS_2048_8192_SHA384),
    ("PS512", &signature::RSA_PSS_2048_8192_SHA512),
];

/// The algorithms of other keys, each with its curve. The last two are two names of one (RFC 8037, RFC 9864).
static CURVES: [(&str, &str, &dyn VerificationAlgorithm); 4] = [
    ("ES256", "P-256", &signature::ECDSA_P256_SHA256_FIXED),
    ("ES384", "P-384", &signature::ECDSA_P384_SHA384_FIXED),
    ("EdDSA", "Ed25519", &signature::ED25519),
    ("Ed25519", "Ed25519", &signature::ED25519),
];

/// Whether a key of a set can have this algorithm.
pub(super) fn is_supported(algorithm: &str) -> bool {
    RSA.iter().any(|own| own.0 == algorithm) || CURVES.iter().any(|own| own.0 == algorithm)
}

/// A public key. The key decides the algorithm, and a token cannot choose another.
enum Material {
    Rsa {
        algorithm: &'static (&'static str, &'static RsaParameters),
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// The name of a curve, and a point in the form that its algorithm takes.
    Point(String, Vec<u8>),
}

pub(super) struct Key {
    id: Option<String>,
    material: Material,
}

impl Key {
    /// Returns `None` for a key of another type or purpose.
    fn read(json: &Json) -> Option<Key> {
        // Some providers write ordinary Base64, with padding.
        let bytes = |name: &str| {
            let text = json[name].as_str()?.trim_end_matches('=');
            URL_SAFE_NO_PAD
                .decode(text.replace('+', "-").replace('/', "_"))
                .ok()
        };
        // Some write a sign byte, and some leave out the leading zeros of a coordinate.
        let number = |name: &str| {
            Some(Vec::from_iter(
                bytes(name)?.into_iter().skip_while(|byte| *byte == 0),
            ))
        };
        let point = |width: usize| {
            let mut point = vec![4];
            for digits in [number("x")?, number("y")?] {
                point.resize(point.len() + width.checked_sub(digits.len())?, 0);
                point.extend(digits);
            }
            Some(point)
        };
        let allows = |name: &str, wanted: &str| json.get(name).is_none_or(|own| own == wanted);
        let curve = json["crv"].as_str().unwrap_or_default();
        let material = match (json["kty"].as_str()?, curve) {
            ("RSA", _) => Material::Rsa {
                algorithm: RSA.iter().find(|own| allows("alg", own.0))?,
                n: number("n")?,
                e: number("e")?,
            },
            _ if !CURVES
                .iter()
                .any(|own| own.1 == curve && allows("alg", own.0)) =>
            {
                return None;
            }
            ("EC", "P-256") => Material::Point(curve.to_owned(), point(32)?),
            ("EC", "P-384") => Material::Point(curve.to_owned(), point(48)?),
            ("OKP", "Ed25519") => Material::Point(curve.to_owned(), bytes("x")?),
            _ => return None,
        };
        let may_verify = json.get("key_ops").is_none_or(|all| {
            all.as_array()
                .is_some_and(|all| all.iter().any(|own| own == "verify"))
        });
        let id = json["kid"].as_str().map(str::to_owned);
        (allows("use", "sig") && may_verify).then_some(Key { id, material })
    }

    /// Whether a token whose header has this key id can mean the key.
    fn is_named(&self, id: Option<&str>) -> bool {
        id.is_none() || self.id.is_none() || self.id.as_deref() == id
    }

    /// Returns whether the key has made the signature, or `None` if it has another algorithm.
    fn verifies(&self, token: &Signed<'_>) -> Option<bool> {
        let verified = match &self.material {
            Material::Rsa { algorithm, .. } if algorithm.0 != token.algorithm => return None,
            Material::Rsa { algorithm, n, e } => {
                RsaPublicKeyComponents { n, e }.verify(algorithm.1, token.message, token.signature)
            }
            Material::Point(curve, point) => {
                let mut all = CURVES.iter();
                let own = all.find(|own| own.0 == token.algorithm && own.1 == curve.as_str())?;
                UnparsedPublicKey::new(own.2, point).verify(token.message, token.signature)
            }
        };
        Some(verified.is_ok())
    }
}

/// The signature of a token, with what its header says about the key.
pub(super) struct Signed<'a> {
    pub algorithm: &'a str,
    pub key_id: Option<&'a str>,
    pub message: &'a [u8],
    pub signature: &'a [u8],
}

impl Signed<'_> {
    /// Whether one of `keys` has made the signature.
    pub(super) fn is_by(&self, keys: &[Key]) -> bool {
        let named = keys.iter().filter(|key| key.is_named(self.key_id));
        let tried = named.filter_map(|key| key.verifies(self));
        tried.take(TRIED_KEYS_MAX).any(|is_right| is_right)
    }
}

/// Returns the usable keys of a JSON Web Key Set, or `None` if the text is not one.
pub(super) fn parse(text: &[u8]) -> Option<Arc<[Key]>> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let set = untrusted_json::parse(text).ok()?;
    let keys = set["keys"].as_array()?.iter().filter_map(Key::read);
    Some(keys.collect())
}

/// The fetched key sets by their URLs.
#[derive(Default)]
pub(super) struct KeySets(Mutex<HashMap<String, Arc<Cached>>>);

#[derive(Default)]
struct Cached {
    state: Mutex<State>,
    /// Held during a fetch.
    fetching: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone, Default)]
struct State {
    fetched: Option<(Instant, Arc<[Key]>)>,
    /// When the last fetch ended.
    tried: Option<Instant>,
    has_failed: bool,
}

impl State {
    fn keys_within(&self, age: Duration) -> Option<&[Key]> {
        let (at, keys) = self.fetched.as_ref()?;
        (at.elapsed() < age).then_some(keys)
    }
}

impl KeySets {
    fn entry(&self, url: &str) -> Arc<Cached> {
        let mut all = lock(&self.0);
        if !all.contains_key(url) {
            all.retain(|_, other| {
                lock(&other.state)
                    .tried
                    .is_none_or(|at| at.elapsed() < KEPT)
            });
        }
        all.entry(url.to_owned()).or_default().clone()
    }

    /// Whether the set at `url` has the key that has signed a token. If the cached set has none, it is fetched again.
    /// Fails with 57P03 if there is no set.
    pub(super) async fn has_key(&self, node: &Node, url: &str, token: &Signed<'_>) -> Result<bool> {
        let cached = self.entry(url);
        let before = lock(&cached.state).clone();
        let is_known = before
            .keys_within(KEPT)
            .is_some_and(|keys| token.is_by(keys));
        if is_known && before.keys_within(FRESH).is_some() {
            return Ok(true);
        }
        if let Ok(guard) = cached.fetching.clone().try_lock_owned() {
            refresh(cached.clone(), node.sessions.clone(), url.to_owned(), guard);
        }
        if is_known && before.has_failed {
            return Ok(true);
        }
        drop(cached.fetching.lock().await);
        let now = lock(&cached.state).clone();
        match now.keys_within(KEPT) {
            Some(_) if now.tried == before.tried => Ok(is_known),
            Some(keys) => Ok(token.is_by(keys)),
            None => Err(Failure::new(
                SqlState::CannotConnectNow,
                "the keys of the auth provider could not be fetched",
            )
            .with_hint("The server's log has the reason.")),
        }
    }
}

/// Starts a fetch, unless the last one has just ended. `guard` is released when the result is stored.
fn refresh(cached: Arc<Cached>, registry: Arc<Registry>, url: String, guard: OwnedMutexGuard<()>) {
    if lock(&cached.state)
        .tried
        .is_some_and(|at| at.elapsed() < PAUSE)
    {
        return;
    }
    let work = move || {
        let keys = fetch(&registry, &url);
        let (mut state, now) = (lock(&cached.state), Instant::now());
        (state.tried, state.has_failed) = (Some(now), keys.is_err());
        match keys {
            Ok(keys) => state.fetched = Some((now, keys)),
            Err(failure) => tracing::warn!(
                url,
                error = failure.message(),
                "could not fetch the keys of an auth provider"
            ),
        }
        drop(guard);
    };
    // Without a thread this login fails, and the next one tries again.
    let _ = std::thread::Builder::new()
        .name("key-set".to_owned())
        .spawn(work);
}

fn fetch(registry: &Registry, url: &str) -> Result<Arc<[Key]>> {
    let mut client = registry.consumers.outbound()?.client();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let runtime = runtime.map_err(|error| undelivered(error.to_string()))?;
    let request = Request {
        url,
        headers: &[],
        body: None,
        answer_bytes_max: Some(KEY_SET_BYTES_MAX),
    };
    let answer = runtime.block_on(async {
        // reason: a provider that does not answer must not hold logins.
        tokio::time::timeout(FETCH_TIMEOUT, client.send(&request)).await
    });
    // The lookup of the host's name may still run.
    runtime.shutdown_background();
    let answer = answer.map_err(|_| undelivered("the request has timed out"))??;
    let keys = parse(&answer.body).filter(|_| answer.status == 200);
    keys.ok_or_else(|| {
        undelivered(format!(
            "the answer with status {} is not a key set",
            answer.status
        ))
    })
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    const MESSAGE: &[u8] = b"header.claims";

    fn accepts(keys: &[Json], algorithm: &str, key_id: Option<&str>, signature: &[u8]) -> bool {
        let keys = parse(json!({ "keys": keys }).to_string().as_bytes()).expect("a key set");
        let token = Signed {
            algorithm,
            key_id,
            message: MESSAGE,
            signature,
        };
        token.is_by(&keys)
    }

    #[test]
    fn a_key_counts_only_for_its_purpose() {
        let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("a seed");
        let signature = pair.sign(MESSAGE);
        let with = |name: &str, value: Json| {
            let x = URL_SAFE_NO_PAD.encode(pair.public_key());
            let mut key = json!({"kty": "OKP", "crv": "Ed25519", "x": x});
            key[name] = value;
            key
        };
        for (name, value, is_usable) in [
            ("kid", json!("one"), true),
            ("kid", json!("two"), false),
            ("alg", json!("Ed25519"), true),
            ("alg", json!("ES256"), false),
            ("use", json!("enc"), false),
            ("key_ops", json!(["sign", "verify"]), true),
            ("key_ops", json!(["wrapKey"]), false),
            ("key_ops", json!([]), false),
            ("key_ops", json!("verify"), false),
        ] {
            let keys = [with(name, value)];
            let is_accepted = accepts(&keys, "EdDSA", Some("one"), signature.as_ref());
            assert_eq!(is_accepted, is_usable, "{keys:?}");
            assert!(!accepts(&keys, "ES256", None, signature.as_ref()));
        }
        let many = Vec::from_iter((0..100).map(|id| with("kid", json!(id.to_string()))));
        assert!(accepts(&many, "EdDSA", Some("99"), signature.as_ref()));
    }

    #[test]
    fn a_coordinate_may_have_a_sign_byte() {
        let (algorithm, random) = (
            &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
            SystemRandom::new(),
        );
        let pair = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("a key");
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pair.as_ref(), &random).expect("a key");
        let (x, y) = pair.public_key().as_ref()[1..].split_at(48);
        let x = base64::engine::general_purpose::STANDARD.encode([&[0_u8][..], x].concat());
        let key = json!({"kty": "EC", "crv": "P-384", "x": x, "y": URL_SAFE_NO_PAD.encode(y)});
        let signature = pair.sign(&random, MESSAGE).expect("a signature");
        assert!(accepts(&[key], "ES384", None, signature.as_ref()));
    }
}
