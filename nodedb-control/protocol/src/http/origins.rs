//! Cross-origin resource sharing (CORS): the sites whose pages may use the HTTP interface.
//!
//! There is no wildcard. On a server without a password, a request without credentials is the superuser's.
//!
//! Browsers may send credentials only for login sessions. [`super::ambient`] drops all but the session's cookie.

use std::str::FromStr;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use nodedb_bridge::reloadable::Reloadable;

use super::{rest, sessions};

/// Seconds for which a browser may keep the answer to a preflight request.
const PREFLIGHT_SECONDS: &str = "600";

/// The headers that a page can read of a response of the REST API. They are those of PostgREST.
const EXPOSED_BY_REST: &str = "Content-Encoding, Content-Location, Content-Range, Content-Type, Date, Location, Server, \
                               Transfer-Encoding, Range-Unit";

/// The origins that CORS allows, in the form that browsers send, such as `https://app.example.com`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Origins(Reloadable<Vec<String>>);

impl FromStr for Origins {
    type Err = String;

    /// Reads a list that is separated by commas.
    fn from_str(list: &str) -> Result<Origins, String> {
        let all = list.split(',').map(str::trim).filter(|one| !one.is_empty());
        let all: Vec<String> = all.map(normalized).collect::<Result<_, _>>()?;
        Ok(Origins(all.into()))
    }
}

/// In lower case, and without a default port.
fn normalized(written: &str) -> Result<String, String> {
    let origin = written.trim_end_matches('/').to_ascii_lowercase();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-._:[]".contains(c);
    let default_port = match origin.split_once("://") {
        Some((_, host)) if host.is_empty() || !host.chars().all(is_plain) => None,
        Some(("http", _)) => Some(":80"),
        Some(("https", _)) => Some(":443"),
        _ => None,
    };
    let default_port = default_port
        .ok_or_else(|| format!("\"{written}\" is not an origin such as https://app.example.com"))?;
    Ok(origin
        .strip_suffix(default_port)
        .unwrap_or(&origin)
        .to_owned())
}

impl Origins {
    /// Replaces the list with that of `new`, also for all clones.
    pub fn replace(&self, new: &Origins) {
        self.0.set(new.0.get());
    }

    /// Returns the `Origin` header of a request, if it is one of these origins.
    pub(super) fn of_request<'a>(&self, headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
        headers
            .get(header::ORIGIN)
            .filter(|origin| self.allow(origin))
    }

    pub(super) fn allow(&self, origin: &HeaderValue) -> bool {
        self.0.get().iter().any(|allowed| origin == allowed)
    }
}

/// Answers a preflight request for the REST API as PostgREST does. `asked` lists the headers that the page wants to send.
fn rest_preflight(asked: Option<&HeaderValue>) -> Response {
    let asked = asked.and_then(|all| all.to_str().ok()).unwrap_or_default();
    let asked = asked.split(',').map(str::trim);
    let asked = asked.filter(|own| !own.is_empty() && !own.eq_ignore_ascii_case("authorization"));
    let names = ["Authorization"].into_iter().chain(asked);
    let names = names.chain(["Accept", "Accept-Language", "Content-Language"]);
    let allowed = [
        (
            header::ACCESS_CONTROL_ALLOW_METHODS,
            "GET, POST, PATCH, PUT, DELETE, OPTIONS, HEAD",
        ),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            &Vec::from_iter(names).join(", "),
        ),
        (header::ACCESS_CONTROL_MAX_AGE, "86400"),
    ];
    (allowed, ()).into_response()
}

/// Middleware that implements CORS for the allowed origins. It answers their preflight requests, which carry no
/// credentials, and adds the headers that let their pages read all replies.
pub(super) async fn share(
    State(origins): State<Origins>,
    request: Request,
    next: Next,
) -> Response {
    let headers = request.headers();
    let Some(origin) = origins.of_request(headers).cloned() else {
        return next.run(request).await;
    };
    let is_preflight = request.method() == Method::OPTIONS
        && headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD);
    let asked = headers
        .get(header::ACCESS_CONTROL_REQUEST_HEADERS)
        .filter(|_| is_preflight)
        .cloned();
    let has_session = headers.contains_key(sessions::HEADER)
        || asked
            .as_ref()
            .is_some_and(|all| all.to_str().is_ok_and(|all| all.contains(sessions::HEADER)));
    let is_of_session = has_session || request.uri().path() == sessions::PATH;
    let is_rest = rest::has(request.uri().path());
    let mut response = if is_preflight && is_rest {
        rest_preflight(asked.as_ref())
    } else if is_preflight {
        let allowed = [
            (
                header::ACCESS_CONTROL_ALLOW_METHODS,
                "GET, POST, PUT, DELETE",
            ),
            // The wildcard does not cover Authorization.
            (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
            (header::ACCESS_CONTROL_MAX_AGE, PREFLIGHT_SECONDS),
        ];
        (StatusCode::NO_CONTENT, allowed).into_response()
    } else {
        next.run(request).await
    };
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(
        header::ACCESS_CONTROL_EXPOSE_HEADERS,
        HeaderValue::from_static(match (is_rest, is_of_session) {
            (true, _) => EXPOSED_BY_REST,
            (false, true) => "retry-after",
            (false, false) => "*",
        }),
    );
    if is_of_session {
        headers.insert(
            header::ACCESS_CONTROL_ALLOW_CREDENTIALS,
            HeaderValue::from_static("true"),
        );
        // With credentials, a wildcard stands for itself.
        headers.extend(asked.map(|names| (header::ACCESS_CONTROL_ALLOW_HEADERS, names)));
    }
    headers.append(header::VARY, HeaderValue::from_static("origin"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_compared_whole() {
        let origins: Origins = "https://App.example:443/, http://localhost:3000"
            .parse()
            .unwrap();
        let allows = |origin| origins.allow(&HeaderValue::from_static(origin));
        assert!(allows("https://app.example") && allows("http://localhost:3000"));
        for other in [
            "http://app.example",
            "https://app.example.net",
            "http://localhost",
            "null",
        ] {
            assert!(!allows(other), "{other}");
        }
        for wrong in [
            "*",
            "null",
            "app.example",
            "https://*.example",
            "https://a.example/page",
        ] {
            wrong.parse::<Origins>().unwrap_err();
        }
    }
}
