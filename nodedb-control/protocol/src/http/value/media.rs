//! The reply that carries a value: its media type, its `ETag`, and the headers that keep it from running as a page.
//!
//! Any user may have stored the value, and it is served from the console's origin. So no client chooses the media type. It
//! follows from the first bytes, and is never one that can hold a script, such as HTML or SVG.

use axum::body::Bytes;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};

use crate::http::header_list::items;

/// Applies if a browser opens the value as a page: it gets an origin of its own, and no scripts.
const POLICY: &str = "sandbox; default-src 'none'; frame-ancestors 'none'";

pub(super) const TEXT: &str = "text/plain; charset=utf-8";

/// Returns the media type of a `bytea` value.
pub(super) fn type_of(bytes: &[u8]) -> &'static str {
    let has = |at: usize, mark: &[u8]| bytes.get(at..).is_some_and(|rest| rest.starts_with(mark));
    if has(0, b"\x89PNG\r\n\x1a\n") {
        "image/png"
    } else if has(0, b"\xff\xd8\xff") {
        "image/jpeg"
    } else if has(0, b"GIF87a") || has(0, b"GIF89a") {
        "image/gif"
    } else if has(0, b"RIFF") && has(8, b"WEBP") {
        "image/webp"
    } else if has(4, b"ftypavif") || has(4, b"ftypavis") {
        "image/avif"
    } else if has(0, b"%PDF-") {
        "application/pdf"
    } else {
        "application/octet-stream"
    }
}

/// Builds the reply to a request for a value. `hash` is that of `bytes`.
pub(super) fn response(
    request: &HeaderMap,
    media_type: &'static str,
    bytes: Bytes,
    hash: u128,
) -> Response {
    let tag = format!("\"{hash:032x}\"");
    let is_cached = items(request, header::IF_NONE_MATCH)
        .any(|known| known == "*" || known.trim_start_matches("W/") == tag);
    let disposition = if media_type.starts_with("application/") {
        "attachment; filename=download"
    } else {
        "inline"
    };
    let headers = [
        ("content-type", media_type),
        ("content-disposition", disposition),
        ("content-security-policy", POLICY),
        // A browser asks again before each use, so a change of the privileges applies at once.
        ("cache-control", "private, no-cache"),
        ("etag", tag.as_str()),
    ];
    if is_cached {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else {
        (headers, bytes).into_response()
    }
}
