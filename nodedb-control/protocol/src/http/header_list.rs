//! Reads headers whose value is a list.

use axum::http::{HeaderMap, header};

/// Returns the items between the commas of all headers with this name.
pub(super) fn items(headers: &HeaderMap, name: header::HeaderName) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter();
    let lines = lines.filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim)
}
