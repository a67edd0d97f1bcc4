//! Verifies the JSON Web Token of an end user (RFC 7519, with the advice of RFC 8725).
//!
//! Before the signature is verified, the issuer and the audience only select providers. A provider's key decides the
//! algorithm. Keys and URLs in the token's header are never used.
//!
//! Anybody can send a token, and a JSON tree can take a hundred times the memory of its text. So no tree is built until the
//! signature is verified (B2).

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nodedb_sql::statement::end_user::Keys;
use nodedb_transaction::catalog::Snapshot;
use nodedb_transaction::catalog::object::AuthProvider;
use nodedb_transaction::node::Node;
use nodedb_transaction::node::activity::now_us;
use nodedb_transaction::node::principal::{Basis, Credential, Principal, Restricted};
use nodedb_types::limits::{JWT_BYTES_MAX, SUBJECT_BYTES_MAX};
use nodedb_types::role::{Right, Role, Subject};
use nodedb_types::{DatabaseId, Failure, Result, SqlState, budget, json, untrusted_json};
use ring::hmac;
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;
use serde_json::value::RawValue;

use super::key_set::{self, Signed};
use crate::shared::Listening;

/// How far the clock of a provider may be ahead of the server's, in seconds.
const CLOCK_SKEW_SECONDS: f64 = 30.0;

// The details of refusals that the REST API tells apart.
pub(crate) const MALFORMED: &str = "The token is malformed or too long.";
pub(crate) const NO_PROVIDER: &str =
    "No auth provider of the database has this issuer and audience.";
pub(crate) const WRONG_KEY: &str =
    "The signature or its algorithm fits no key of the auth provider.";
pub(crate) const MISSING_CLAIMS: &str = "The token needs valid claims exp and sub.";
pub(crate) const EXPIRED: &str = "The token has expired.";
pub(crate) const NOT_YET_VALID: &str = "The token is not valid yet.";

fn refused(why: impl Into<String>) -> Failure {
    Failure::new(SqlState::InvalidPassword, "token authentication failed").with_detail(why)
}

fn malformed() -> Failure {
    refused(MALFORMED)
}

/// The claims of a token.
struct Payload {
    json: Json,
    /// The claims as a `jsonb`. `json` is parsed from this text, so SQL sees what was checked.
    text: String,
}

impl Payload {
    fn parse(bytes: &[u8]) -> Option<Payload> {
        let written = std::str::from_utf8(bytes).ok()?;
        let text = budget::scope(|| json::canonical(written)).ok()?;
        let json = untrusted_json::parse(&text).ok().filter(Json::is_object)?;
        Some(Payload { json, text })
    }

    fn subject(&self) -> Option<Subject> {
        let name = self.json["sub"].as_str()?;
        let is_valid =
            (1..=SUBJECT_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control);
        is_valid.then(|| Subject::new(self.json["iss"].as_str().unwrap_or_default(), name))
    }

    fn principal(self, role: Arc<Role>, expires_us: i64, basis: Basis) -> Principal {
        let terms = Restricted {
            restriction: Default::default(),
            subject: self.subject(),
            claims: Some(self.text),
            expires_us,
            basis,
        };
        Principal {
            role,
            credential: Credential::EndUser,
            restricted: Some(Arc::new(terms)),
        }
    }
}

/// The members of a token's header that are used.
#[derive(Deserialize)]
struct Header<'a> {
    #[serde(borrow)]
    alg: Option<&'a RawValue>,
    #[serde(borrow)]
    kid: Option<&'a RawValue>,
    /// Whether it lists extensions that a reader must understand.
    #[serde(default, rename = "crit", deserialize_with = "is_present")]
    is_critical: bool,
}

fn is_present<'de, D: Deserializer<'de>>(member: D) -> std::result::Result<bool, D::Error> {
    IgnoredAny::deserialize(member).map(|_| true)
}

/// The claims that select the providers of a token.
#[derive(Deserialize)]
struct Selectors<'a> {
    iss: Option<String>,
    #[serde(borrow)]
    aud: Option<&'a RawValue>,
}

impl Selectors<'_> {
    fn select(&self, issuer: &str, audience: &str) -> bool {
        let Some(audiences) = self.aud.filter(|_| self.iss.as_deref() == Some(issuer)) else {
            return false;
        };
        let list = serde_json::from_str::<Vec<&RawValue>>(audiences.get());
        let list = list.unwrap_or_else(|_| vec![audiences]);
        list.into_iter()
            .filter_map(string)
            .any(|own| own == audience)
    }
}

/// Decodes the members of a JSON object that `T` names, and skips the others. Returns `None` if one of them occurs twice,
/// because [`Payload`] might read the other one.
fn members<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Option<T> {
    // serde would take an array for the fields of a struct.
    if !json.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    serde_json::from_slice(json).ok()
}

/// Decodes a JSON string. Returns `None` for any other value, without the cost of an error.
fn string(value: &RawValue) -> Option<String> {
    if !value.get().starts_with('"') {
        return None;
    }
    serde_json::from_str(value.get()).ok()
}

/// A token whose signature is not verified yet. It takes no more memory than its text.
struct Unverified<'a> {
    algorithm: String,
    key_id: Option<String>,
    /// The JSON text of the claims.
    claims: Vec<u8>,
    signed: &'a [u8],
    signature: Vec<u8>,
}

impl Unverified<'_> {
    fn parse(text: &str) -> Option<Unverified<'_>> {
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let (signed, signature) = text
            .rsplit_once('.')
            .filter(|_| text.len() <= JWT_BYTES_MAX)?;
        let (header, claims) = signed.split_once('.')?;
        let bytes = decode(header)?;
        let header = members::<Header<'_>>(&bytes).filter(|own| !own.is_critical)?;
        Some(Unverified {
            algorithm: header.alg.and_then(string).unwrap_or_default(),
            key_id: header.kid.and_then(string),
            claims: decode(claims)?,
            signed: signed.as_bytes(),
            signature: decode(signature)?,
        })
    }

    async fn is_signed_with(&self, keys: &Keys, node: &Node) -> Result<bool> {
        let token = Signed {
            algorithm: &self.algorithm,
            key_id: self.key_id.as_deref(),
            message: self.signed,
            signature: &self.signature,
        };
        Ok(match keys {
            Keys::Secret(secret) if token.algorithm == "HS256" => {
                let key = hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes());
                hmac::verify(&key, self.signed, &self.signature).is_ok()
            }
            Keys::Set(set) if set.starts_with('{') => {
                key_set::parse(set.as_bytes()).is_some_and(|all| token.is_by(&all))
            }
            Keys::Set(url) if key_set::is_supported(token.algorithm) => {
                let sets = &node.shared().logins.key_sets;
                sets.has_key(node, url, &token).await?
            }
            _ => false,
        })
    }
}

/// Returns the principal that a token stands for in a database. Fails with 28P01, whose detail has the reason, or with 57P03
/// if the provider's keys cannot be fetched.
pub(super) async fn verify(node: &Node, text: &str, database: DatabaseId) -> Result<Principal> {
    let token = Unverified::parse(text).ok_or_else(malformed)?;
    let selectors: Selectors<'_> = members(&token.claims).ok_or_else(malformed)?;
    let mut failure = refused(NO_PROVIDER);
    let Some(catalog) = node.catalogs.get(database).map(|own| own.load()) else {
        return Err(failure);
    };
    let providers: Vec<_> = catalog
        .auth_providers()
        .filter(|own| selectors.select(&own.issuer, &own.audience))
        .cloned()
        .collect();
    for provider in providers {
        failure = match token.is_signed_with(&provider.keys, node).await {
            Ok(true) if !node.sessions.consumers.held.admits(&provider) => {
                refused("The auth provider of the token is disabled.")
            }
            Ok(true) => {
                let claims = Payload::parse(&token.claims).ok_or_else(malformed)?;
                return admit(node, &catalog, provider, claims);
            }
            Ok(false) => refused(WRONG_KEY),
            Err(failure) => failure,
        };
    }
    Err(failure)
}

/// Checks the claims of a token that `provider` has signed.
fn admit(
    node: &Node,
    catalog: &Snapshot,
    provider: Arc<AuthProvider>,
    claims: Payload,
) -> Result<Principal> {
    let (json, now) = (&claims.json, now_us(&node.clock) as f64 / 1e6);
    let (Some(expires), Some(_)) = (json["exp"].as_f64(), claims.subject()) else {
        return Err(refused(MISSING_CLAIMS));
    };
    if expires <= now {
        return Err(refused(EXPIRED));
    }
    if json.get("nbf").is_some_and(|from| {
        from.as_f64()
            .is_none_or(|from| from > now + CLOCK_SKEW_SECONDS)
    }) {
        return Err(refused(NOT_YET_VALID));
    }
    let mut listed = provider
        .roles
        .iter()
        .filter_map(|id| catalog.role_by_id(*id));
    let role = match json.get(&provider.role_claim) {
        None => listed.next(),
        // Most providers list a user's roles or groups, also those of other applications.
        Some(Json::Array(names)) if provider.role_claim != "role" => {
            let weakest = listed.next();
            let is_named = |role: &Arc<Role>| names.iter().any(|name| *name == *role.name);
            listed.rfind(is_named).or(weakest)
        }
        Some(name) => listed.find(|role| *name == *role.name),
    };
    let role = role
        .ok_or_else(|| refused("The token names a role that its auth provider does not list."))?;
    let basis = Basis::Provider(catalog.database_id(), provider);
    let principal = claims.principal(role, (expires * 1e6) as i64, basis);
    principal.check(node).map(|()| principal)
}

/// Returns the principal that the HTTP header `Run-As` describes. Fails with 42501 unless `by` is a superuser.
pub(crate) fn run_as(node: &Node, by: &Principal, header: &[u8]) -> Result<Principal> {
    if by.is_restricted() || !by.role.has(Right::Superuser) {
        return Err(Failure::new(
            SqlState::InsufficientPrivilege,
            "must be superuser to use Run-As",
        ));
    }
    let read = || {
        let claims = Payload::parse(header)
            .filter(|own| own.json.get("sub").is_some() == own.subject().is_some())?;
        let role = node.catalogs.shared().role(claims.json["role"].as_str()?)?;
        Some(claims.principal(role, i64::MAX, Basis::Superuser(by.role.id)))
    };
    let principal = read().ok_or_else(|| {
        Failure::new(SqlState::InvalidParameterValue, "invalid Run-As header")
            .with_hint("Send claims that name an existing role, such as {\"role\": \"app_user\", \"sub\": \"ada\"}.")
    })?;
    principal.check(node).map(|()| principal)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(header: &str, claims: &str) -> String {
        [header, claims, "signature"]
            .map(|part| URL_SAFE_NO_PAD.encode(part))
            .join(".")
    }

    #[test]
    fn other_members_are_not_parsed_before_the_signature() {
        // No tree can hold this value: it is too deep, and its number is too large.
        let value = format!("{}1e999999{}", "[".repeat(1000), "]".repeat(1000));
        let header = format!(r#"{{"x": {value}, "alg": "RS256", "kid": "k"}}"#);
        let claims = format!(r#"{{"x": {value}, "iss": "i", "aud": [{value}, "a"]}}"#);
        let text = token(&header, &claims);
        let token = Unverified::parse(&text).expect("a token");
        assert_eq!(token.algorithm, "RS256");
        assert_eq!(token.key_id.as_deref(), Some("k"));
        let selectors: Selectors<'_> = members(&token.claims).expect("an object");
        assert!(selectors.select("i", "a"));
        assert!(!selectors.select("i", "b") && !selectors.select("j", "a"));
    }

    #[test]
    fn ambiguous_tokens_are_malformed() {
        for header in [r#"{"crit": null}"#, r#"["HS256", "k"]"#] {
            let text = token(header, "{}");
            assert!(Unverified::parse(&text).is_none(), "{header}");
        }
        for claims in [r#"{"iss": "i", "\u0069ss": "j"}"#, r#"["i", "a"]"#] {
            let selectors: Option<Selectors<'_>> = members(claims.as_bytes());
            assert!(selectors.is_none(), "{claims}");
        }
    }
}
