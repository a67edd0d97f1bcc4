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
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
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
/// The keys of a set that are used. A token without a key id is tried with each.
const KEYS_MAX: usize = 32;

/// A public key. Its type decides the algorithm, and a token cannot choose another.
enum Material {
    Rs256 {
        n: Vec<u8>,
        e: Vec<u8>,
    },
    /// An uncompressed point of the curve P-256.
    Es256(Vec<u8>),
}

pub(super) struct Key {
    id: Option<String>,
    material: Material,
}

impl Key {
    /// Returns `None` for a key of another type or purpose.
    fn read(json: &Json) -> Option<Key> {
        let bytes = |name: &str| {
            URL_SAFE_NO_PAD
                .decode(json[name].as_str()?.trim_end_matches('='))
                .ok()
        };
        // Some providers write a sign byte.
        let number = |name: &str| {
            Some(Vec::from_iter(
                bytes(name)?.into_iter().skip_while(|byte| *byte == 0),
            ))
        };
        let material = match json["kty"].as_str()? {
            "RSA" => Material::Rs256 {
                n: number("n")?,
                e: number("e")?,
            },
            "EC" if json["crv"] == "P-256" => {
                Material::Es256([vec![4], bytes("x")?, bytes("y")?].concat())
            }
            _ => return None,
        };
        let key = Key {
            id: json["kid"].as_str().map(str::to_owned),
            material,
        };
        let allows = |name: &str, wanted: &str| json.get(name).is_none_or(|own| own == wanted);
        (allows("use", "sig") && allows("alg", key.algorithm())).then_some(key)
    }

    pub(super) fn algorithm(&self) -> &'static str {
        match self.material {
            Material::Rs256 { .. } => "RS256",
            Material::Es256(_) => "ES256",
        }
    }

    /// Whether a token whose header has this key id can mean the key.
    pub(super) fn is_named(&self, id: Option<&str>) -> bool {
        id.is_none() || self.id.as_deref() == id
    }

    pub(super) fn verifies(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.material {
            Material::Rs256 { n, e } => RsaPublicKeyComponents { n, e }
                .verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
                .is_ok(),
            Material::Es256(point) => UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
                .verify(message, signature)
                .is_ok(),
        }
    }
}

/// Returns the usable keys of a JSON Web Key Set, or `None` if the text is not one.
pub(super) fn parse(text: &[u8]) -> Option<Arc<[Key]>> {
    let set = untrusted_json::parse(text).ok()?;
    let keys = set["keys"].as_array()?.iter().filter_map(Key::read);
    Some(keys.take(KEYS_MAX).collect())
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

    /// Whether the set at `url` has a key for which `fits` returns true. If the cached set has none, it is fetched again.
    /// Fails with 57P03 if there is no set.
    pub(super) async fn has_key(
        &self,
        node: &Node,
        url: &str,
        fits: impl Fn(&Key) -> bool,
    ) -> Result<bool> {
        let cached = self.entry(url);
        let before = lock(&cached.state).clone();
        let is_known = before
            .keys_within(KEPT)
            .is_some_and(|keys| keys.iter().any(&fits));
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
            Some(keys) => Ok(keys.iter().any(fits)),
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
