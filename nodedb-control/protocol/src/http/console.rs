//! The files of the console, which `build.rs` compiles in. They hold no data, so they need no login.
//!
//! Files under `/assets/` have a hash in their names and are cached for good. The others are validated at each use, except
//! the page itself: each copy of it has a new nonce, with which the editor adds its style sheet.

use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use nodedb_transaction::random::random;

use super::header_list::items;
use super::{failed, hex};

pub(super) struct File {
    pub path: &'static str,
    hash: u64,
    plain: &'static [u8],
    /// Empty if it would save little.
    gzip: &'static [u8],
}

pub(super) static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

pub(super) const INDEX: &str = "/index.html";

/// Nothing inline, nothing from other hosts, and no frames around it.
const POLICY: &str = "default-src 'none'; script-src 'self'; img-src 'self' data: blob:; font-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; style-src 'self'";
/// Stands for the nonce in the page.
const NONCE: &str = "__CSP_NONCE__";

const ISOLATION: [(&str, &str); 3] = [
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
];

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next().unwrap_or_default() {
        "html" => "text/html; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "ico" => "image/x-icon",
        "woff2" => "font/woff2",
        _ => "application/octet-stream",
    }
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    items(headers, header::ACCEPT_ENCODING).any(|item| {
        let mut parts = item.split(';').map(str::trim);
        let is_gzip = parts
            .next()
            .is_some_and(|name| name.eq_ignore_ascii_case("gzip"));
        is_gzip && parts.all(|part| part.strip_prefix("q=").map(str::parse) != Some(Ok(0.0_f32)))
    })
}

impl File {
    pub(super) fn response(&self, request: &HeaderMap) -> Response {
        match self.path {
            INDEX => (ISOLATION, self.page()).into_response(),
            _ => (ISOLATION, self.constant(request)).into_response(),
        }
    }

    fn page(&self) -> Response {
        let nonce = match random::<16>() {
            Ok(bytes) => hex(&bytes),
            Err(failure) => return failed(&failure),
        };
        let headers = [
            ("content-type", content_type(self.path)),
            (
                "content-security-policy",
                &format!("{POLICY} 'nonce-{nonce}'"),
            ),
        ];
        (
            headers,
            String::from_utf8_lossy(self.plain).replace(NONCE, &nonce),
        )
            .into_response()
    }

    fn constant(&self, request: &HeaderMap) -> Response {
        let is_gzip = !self.gzip.is_empty() && accepts_gzip(request);
        let tag = format!(
            "\"{:016x}{}\"",
            self.hash,
            if is_gzip { "-gzip" } else { "" }
        );
        let caching = if self.path.starts_with("/assets/") {
            "public, max-age=31536000, immutable"
        } else {
            "no-cache"
        };
        let is_cached = items(request, header::IF_NONE_MATCH)
            .any(|known| known.trim_start_matches("W/") == tag);
        let headers = [
            ("content-type", content_type(self.path)),
            ("cache-control", caching),
            ("etag", &tag),
            ("vary", "accept-encoding"),
            ("content-security-policy", POLICY),
        ];
        if is_cached {
            return (StatusCode::NOT_MODIFIED, headers).into_response();
        }
        if !is_gzip {
            return (headers, self.plain).into_response();
        }
        let encoding = [(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"))];
        (headers, encoding, self.gzip).into_response()
    }
}
