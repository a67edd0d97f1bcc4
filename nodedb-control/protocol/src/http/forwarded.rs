//! Finds the client of a request that a trusted proxy has forwarded.
//!
//! Each proxy appends the address of its own client to `X-Forwarded-For`, after whatever that client has sent. So the list
//! is read from its end, and only as far as trusted proxies have written it. `Forwarded` and `X-Real-IP` are never used,
//! because most proxies pass them on unchanged.

use std::net::{IpAddr, SocketAddr};

use axum::http::HeaderMap;
use nodedb_transaction::node::activity::{Origin, Via};

use crate::proxies::Proxies;

const ADDRESSES: &str = "x-forwarded-for";
const SCHEMES: &str = "x-forwarded-proto";

/// Whether a request has a header that proxies add. The proxy need not be trusted.
pub(super) fn is_forwarded(headers: &HeaderMap) -> bool {
    let names = ["forwarded", "via", "x-real-ip", ADDRESSES, SCHEMES];
    names.iter().any(|name| headers.contains_key(*name))
}

/// The items of a header that is a list, over all its lines. An item that is not UTF-8 is empty.
fn items<'a>(
    headers: &'a HeaderMap,
    name: &'static str,
) -> impl DoubleEndedIterator<Item = &'a str> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b','));
    items.map(|item| std::str::from_utf8(item).unwrap_or_default().trim())
}

fn is_encrypted(scheme: &str) -> bool {
    scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("wss")
}

/// Whether the client is known to have used HTTPS. It is false behind a proxy that ends TLS and does not say so.
pub(super) fn is_https(client: Origin, headers: &HeaderMap) -> bool {
    match items(headers, SCHEMES).next() {
        // This claim only makes the checks stricter, so it counts from any proxy.
        Some(scheme) if is_encrypted(scheme) => true,
        Some(_) if matches!(client.via, Via::Proxy { .. }) => false,
        _ => client.encryption.is_some(),
    }
}

/// Returns the origin of a request that a trusted proxy has forwarded, or `None` for any other request. `connection` is
/// the origin of the request's connection.
pub(super) fn origin(proxies: &Proxies, connection: Origin, headers: &HeaderMap) -> Option<Origin> {
    let mut client = connection
        .client
        .filter(|peer| proxies.trusts(peer.ip()) && is_forwarded(headers))?;
    for item in items(headers, ADDRESSES).rev() {
        let without_port = item.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0));
        match without_port.or_else(|_| item.parse()) {
            Ok(earlier) if proxies.trusts(client.ip()) => client = earlier,
            _ => break,
        }
    }
    // The first scheme is the client's. A client that forges it exposes only its own password.
    let is_secure = items(headers, SCHEMES).next().is_none_or(is_encrypted)
        || client.ip().to_canonical().is_loopback();
    Some(Origin {
        client: Some(client),
        via: Via::Proxy { is_secure },
        ..connection
    })
}
