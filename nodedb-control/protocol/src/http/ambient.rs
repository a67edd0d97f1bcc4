//! Drops the credentials that a browser sends by itself from every request of a foreign page (S5).
//!
//! | credential | for a foreign page |
//! |---|---|
//! | client certificate | dropped |
//! | `Authorization: Basic` | dropped, because the browser may have remembered it |
//! | cookies | dropped, except that of the login session which this origin has begun itself |
//!
//! A server without a password has no credential to drop, so the pages of an allowed origin are local clients like any other.
//! But a request that has lost a password or a certificate meant another role, and must not run as the superuser.
//!
//! [`screen`] runs before every route, so handlers need not check a request's origin.

use std::net::SocketAddr;

use axum::extract::{ConnectInfo, Request};
use axum::http::{HeaderMap, HeaderValue, header};
use nodedb_transaction::node::activity::{Origin, Via};

use super::listener::{Certified, HEALTH_PATHS};
use super::{Origins, is_ours, routes, sessions, value};
use crate::login;
use crate::proxies::Proxies;

/// The names under which the server offers its own pages.
pub(super) struct OwnSite<'a> {
    /// The `Host` of the request.
    pub host: Option<&'a str>,
    /// The address of a server that only local clients can reach.
    pub local: Option<SocketAddr>,
    pub proxies: &'a Proxies,
    /// Whether the request is known to use HTTPS. If not, a proxy may have ended TLS, and both schemes count.
    pub is_https: bool,
}

impl OwnSite<'_> {
    /// Whether a URL, or an origin, is one of the server.
    fn has(&self, url: &HeaderValue) -> bool {
        let Some((scheme, rest)) = url.to_str().ok().and_then(|url| url.split_once("://")) else {
            return false;
        };
        // Anyone on the network can forge the plain page of the same host.
        if self.is_https && scheme != "https" {
            return false;
        }
        let from = rest.split('/').next().unwrap_or_default();
        let is_host = Some(from) == self.host;
        match self.local {
            Some(address) => {
                is_ours(scheme, from, address) || is_host && self.proxies.has_host(from)
            }
            None => is_host,
        }
    }

    /// Whether a page of another origin has made the browser send this request. An image or a link comes without `Origin`.
    pub(super) fn is_foreign(&self, headers: &HeaderMap) -> bool {
        let site = headers.get("sec-fetch-site");
        let page = headers.get(header::ORIGIN);
        let page = page.or(headers.get(header::REFERER).filter(|_| site.is_none()));
        site.is_some_and(|site| site != "same-origin" && site != "none")
            || page.is_some_and(|page| !self.has(page))
    }
}

/// Drops the credentials that a browser may have added to the request of a foreign page. Returns false if the request must
/// be refused.
pub(super) fn screen(request: &mut Request, client: Origin, allowed: &Origins) -> bool {
    let (path, page) = (request.uri().path(), request.headers().get(header::ORIGIN));
    let is_accepted = match page {
        Some(page) => allowed.allow(page),
        // A link may lead to the console, and the link to a value is its own credential. The time of any other answer could
        // tell about the data.
        None => {
            routes::is_public(path)
                || HEALTH_PATHS.contains(&path)
                || path.starts_with(value::link::PREFIX)
        }
    };
    let cookies = page.and_then(|page| sessions::cookies_of_page(request.headers(), page));
    let headers = request.headers_mut();
    headers.remove(header::COOKIE);
    headers.extend(cookies.map(|own| (header::COOKIE, own)));
    // A browser never adds these schemes by itself.
    let is_explicit = |value: &HeaderValue| {
        let scheme = value.as_bytes().split(|byte| *byte == b' ').next();
        let scheme = scheme.unwrap_or_default();
        scheme.eq_ignore_ascii_case(b"bearer") || scheme.eq_ignore_ascii_case(b"token")
    };
    let had_password = !headers.get(header::AUTHORIZATION).is_some_and(is_explicit)
        && headers.remove(header::AUTHORIZATION).is_some();
    let known = request.extensions_mut();
    let certified = known.insert(Certified(None));
    let had_certificate = certified.is_some_and(|own| own.0.is_some());
    let via = Via::ForeignPage {
        is_secure: login::check_encrypted(client).is_ok(),
        is_local: login::is_local(client) && !had_password && !had_certificate,
    };
    known.insert(ConnectInfo(Origin { via, ..client }));
    is_accepted
}
