//! What functions and triggers learn of a request, and what they add to its response. Both travel in settings.
//!
//! The author of a function need not be trusted with the credentials of its callers, or with the origin of the console. So
//! a function sees no credentials, and cannot set the headers that protect a response or delimit it.

use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use nodedb_control::session::Session;
use nodedb_query::restricted::{RESPONSE_HEADERS, RESPONSE_STATUS};
use nodedb_types::untrusted_json;
use serde_json::{Map, Value as Json};

use super::error::{Error, Result, is_status};
use super::request::Request;
use crate::http::sessions;

type Headers = Vec<(HeaderName, HeaderValue)>;

const CREDENTIALS: [&str; 5] = [
    "apikey",
    "authorization",
    "cookie",
    "proxy-authorization",
    sessions::HEADER,
];

/// How the names of the headers begin that only the server sets.
const RESERVED: [&str; 11] = [
    "access-control-",
    "alt-svc",
    "clear-site-data",
    "connection",
    "content-length",
    "content-security-policy",
    "service-worker-allowed",
    "strict-transport-security",
    "transfer-encoding",
    "upgrade",
    "x-content-type-options",
];

/// The most headers that a function can set.
const HEADERS_MAX: usize = 100;

/// Puts the method, the path, the headers and the cookies of a request into the settings `request.*`.
pub(super) fn describe(session: &mut Session, request: &Request) -> Result<()> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    let headers = request.headers.iter();
    let headers: Map<String, Json> = headers
        .filter(|(name, _)| !CREDENTIALS.contains(&name.as_str()))
        .map(|(name, value)| (name.to_string(), text(value.as_bytes()).into()))
        .collect();
    let cookies: Map<String, Json> = sessions::cookies(&request.headers)
        .map(text)
        .filter(|cookie| !cookie.starts_with(sessions::COOKIE))
        .filter_map(|cookie| (cookie.split_once('=')).map(|(k, v)| (k.to_owned(), v.into())))
        .collect();
    for (name, value) in [
        ("request.method", request.method.to_string()),
        ("request.path", request.path()),
        ("request.headers", Json::from(headers).to_string()),
        ("request.cookies", Json::from(cookies).to_string()),
    ] {
        session.settings.set(name, &value)?;
    }
    Ok(())
}

/// Reads the members of a JSON object as headers. Returns `None` if one is invalid or reserved.
pub(super) fn headers(object: &Json) -> Option<Headers> {
    let header = |(name, value): (&String, &Json)| {
        let (name, value) = (HeaderName::try_from(name).ok()?, value.as_str()?);
        let is_reserved = RESERVED.iter().any(|own| name.as_str().starts_with(own))
            || name == header::SET_COOKIE && value.contains(sessions::COOKIE);
        let value = HeaderValue::try_from(value).ok()?;
        (!is_reserved).then_some((name, value))
    };
    let members = object.as_object().filter(|own| own.len() <= HEADERS_MAX)?;
    members.iter().map(header).collect()
}

/// Adds `new` to `headers`, in place of those with the same names.
pub(super) fn replace(headers: &mut HeaderMap, new: Headers) {
    headers.extend(HeaderMap::from_iter(new));
}

fn setting(session: &Session, name: &str) -> Option<String> {
    let value = session.settings.get(name).ok();
    value.filter(|own| !own.is_empty())
}

/// The headers in the setting `response.headers`. Fails with PGRST111 if it is malformed.
pub(super) fn chosen_headers(session: &Session) -> Result<Headers> {
    let Some(text) = setting(session, RESPONSE_HEADERS) else {
        return Ok(Vec::new());
    };
    let json = untrusted_json::parse(text).unwrap_or_default();
    let one = |object| headers(object).filter(|own| own.len() == 1)?.pop();
    let list = json.as_array().filter(|own| own.len() <= HEADERS_MAX);
    list.and_then(|list| list.iter().map(one).collect())
        .ok_or_else(|| {
            let message = "response.headers guc must be a JSON array composed of objects with a single key and a string value";
            Error::new(500, "PGRST111", message)
        })
}

/// The status in the setting `response.status`. Fails with PGRST112 if it is none.
pub(super) fn chosen_status(session: &Session) -> Result<Option<StatusCode>> {
    let status = |text: String| {
        let number = text.parse().ok().filter(is_status);
        let status = number.and_then(|own| StatusCode::from_u16(own).ok());
        let message = "response.status guc must be a valid status code";
        status.ok_or_else(|| Error::new(500, "PGRST112", message))
    };
    setting(session, RESPONSE_STATUS).map(status).transpose()
}
