//! Links: addresses that read one value without a header, as `<img src>` must.
//!
//! URLs end up in logs, so a link must be worth little. It is the address of the value, the client's token, its database and an
//! expiry, encrypted with AES-256-GCM. The key exists only in the memory of this process, and nothing is stored for a link.
//!
//! [`open`] puts the token back into the request before it is authenticated. So a link has no rights of its own: it ends with
//! its token, and each use has the privileges, policies and budget that the token has then.
//!
//! The nonce is a keyed hash of the content, and the expiry is rounded. So repeated requests get equal links for some minutes,
//! and the browser's cache works.

use std::time::Instant;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use nodedb_transaction::node::principal::Principal;
use nodedb_transaction::random::random;
use nodedb_types::scram::authenticated;
use nodedb_types::{Failure, Result, SqlState};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::address::Address;
use crate::buffers::Counted;
use crate::http::authenticate::{How, RUN_AS_HEADER};
use crate::http::groups::rule::{link_prefix, split_link};
use crate::http::{DATABASE_HEADER, Server, failed, problem, received};
use crate::shared::Listening;

/// The beginning of the path of every link.
pub(in crate::http) const PREFIX: &str = "/v1/links/";

/// A link lasts until the end of the next period.
const PERIOD_SECONDS: u64 = 300;
/// The links of one request.
const LINKS_MAX: usize = 100;
/// Proxies refuse a request line above 8 KiB, and base64 adds a third.
const CONTENT_BYTES_MAX: usize = 6000;
const BODY_BYTES_MAX: usize = 64 << 10;

/// Encrypts and decrypts the links of this process.
pub(in crate::http) struct Links {
    key: LessSafeKey,
    nonce_key: [u8; 32],
    started: Instant,
}

/// What a link holds.
#[derive(Serialize, Deserialize)]
struct Content {
    /// Counted from the start of the process.
    expires_seconds: u64,
    authorization: String,
    database: Option<String>,
    address: String,
}

/// The address of the value that a request's link names.
#[derive(Clone)]
pub(in crate::http) struct Linked(pub String);

impl Links {
    pub(in crate::http) fn new() -> Result<Links> {
        let key = UnboundKey::new(&AES_256_GCM, &random::<32>()?);
        Ok(Links {
            key: LessSafeKey::new(key.expect("the length of an AES-256 key")),
            nonce_key: random()?,
            started: Instant::now(),
        })
    }

    fn now_seconds(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    fn encrypt(&self, content: &Content) -> Result<String> {
        let mut bytes = serde_json::to_vec(content).expect("texts and a number are JSON");
        if bytes.len() > CONTENT_BYTES_MAX {
            return Err(Failure::new(
                SqlState::InvalidParameterValue,
                format!("the token and the address are longer than {CONTENT_BYTES_MAX} bytes"),
            ));
        }
        let hash = authenticated(&self.nonce_key, &bytes);
        let nonce: [u8; NONCE_LEN] = std::array::from_fn(|at| hash[at]);
        self.key
            .seal_in_place_append_tag(
                Nonce::assume_unique_for_key(nonce),
                Aad::empty(),
                &mut bytes,
            )
            .map_err(|_| Failure::internal("a link cannot be encrypted"))?;
        Ok(URL_SAFE_NO_PAD.encode([&nonce[..], &bytes[..]].concat()))
    }

    /// Returns `None` if this process has not made the link, or if the link has expired.
    fn decrypt(&self, link: &str, now_seconds: u64) -> Option<Content> {
        let mut bytes = URL_SAFE_NO_PAD.decode(link).ok()?;
        let (nonce, encrypted) = bytes.split_at_mut_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let plain = self.key.open_in_place(nonce, Aad::empty(), encrypted);
        let content: Content = serde_json::from_slice(plain.ok()?).ok()?;
        (now_seconds < content.expires_seconds).then_some(content)
    }
}

/// Middleware that replaces the credentials of a request for a link with those in the link.
pub(in crate::http) async fn open(
    State(server): State<Server>,
    mut request: Request,
    next: Next,
) -> Response {
    let link = request.uri().path().strip_prefix(PREFIX);
    let is_read = [Method::GET, Method::HEAD].contains(request.method());
    let Some(link) = link.filter(|_| is_read) else {
        return next.run(request).await;
    };
    let decrypt = |(_, link)| server.links.decrypt(link, server.links.now_seconds());
    let content = split_link(link).and_then(decrypt);
    if content.and_then(|own| restore(own, &mut request)).is_none() {
        let message = "the link is invalid or has expired";
        let failure = Failure::new(SqlState::InvalidAuthorization, message)
            .with_hint("Get a new link with POST /v1/links.");
        return failed(&failure);
    }
    next.run(request).await
}

fn restore(content: Content, request: &mut Request) -> Option<()> {
    let headers = request.headers_mut();
    // The holder of a link must not choose its role or its database.
    headers.remove(RUN_AS_HEADER);
    headers.remove(DATABASE_HEADER);
    let authorization = HeaderValue::try_from(content.authorization).ok()?;
    headers.insert(header::AUTHORIZATION, authorization);
    if let Some(database) = content.database {
        headers.insert(DATABASE_HEADER, HeaderValue::try_from(database).ok()?);
    }
    request.extensions_mut().insert(Linked(content.address));
    Some(())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wanted {
    values: Vec<String>,
}

/// Handles `POST /v1/links`. It runs no statement, so its reply tells nothing about the values.
pub(in crate::http) async fn create(
    State(server): State<Server>,
    Extension(principal): Extension<Principal>,
    Extension(how): Extension<How>,
    request: Request,
) -> Response {
    let headers = request.headers();
    let [authorization, database] = ["authorization", DATABASE_HEADER].map(|name| {
        let value = headers.get(name);
        value.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
    });
    let is_of_token = matches!(how, How::Token) && !headers.contains_key(RUN_AS_HEADER);
    let Some(authorization) = authorization.filter(|_| is_of_token) else {
        let failure = Failure::unsupported("a link without a token, or with Run-As")
            .with_hint("Send an access token or a JWT, or request the value itself.");
        return failed(&failure);
    };
    let (wanted, _memory): (Wanted, _) =
        match received::json(request, &server, BODY_BYTES_MAX).await {
            Ok(wanted) => wanted,
            Err((status, failure)) => return problem(status, &failure),
        };
    if wanted.values.len() > LINKS_MAX {
        let message = format!("\"values\" has more than {LINKS_MAX} items");
        return failed(&Failure::new(SqlState::InvalidParameterValue, message));
    }
    let now_seconds = server.links.now_seconds();
    let mut content = Content {
        expires_seconds: (now_seconds / PERIOD_SECONDS + 2) * PERIOD_SECONDS,
        authorization,
        database,
        address: String::new(),
    };
    let expires_in_ms = (content.expires_seconds - now_seconds - 1) * 1000;
    let group = link_prefix(&server.node);
    let links = wanted.values.into_iter().map(|address| {
        Address::parse(&address)?;
        content.address = address;
        Ok(format!(
            "{PREFIX}{group}{}",
            server.links.encrypt(&content)?
        ))
    });
    let body = links.collect::<Result<Vec<String>>>().and_then(|links| {
        let text = format!(
            "{}\n",
            json!({"links": links, "expires_in_ms": expires_in_ms})
        );
        let mut counted = Counted::new(&server.node.shared().buffers.of(principal.claimant()));
        counted.resize(text.len())?;
        Ok(counted.attach(text.into_bytes()))
    });
    match body {
        Ok(body) => ([(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(failure) => failed(&failure),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_ends_with_its_time_and_its_process() {
        let (links, other) = (Links::new().unwrap(), Links::new().unwrap());
        let content = Content {
            expires_seconds: 600,
            authorization: "Bearer secret".to_owned(),
            database: None,
            address: "/v1/values/a/b/c?id=1".to_owned(),
        };
        let link = links.encrypt(&content).unwrap();
        assert_eq!(links.encrypt(&content).unwrap(), link);
        assert_eq!(links.decrypt(&link, 599).unwrap().address, content.address);
        assert!(links.decrypt(&link, 600).is_none());
        assert!(other.decrypt(&link, 0).is_none());
    }
}
