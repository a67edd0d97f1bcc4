//! IP networks such as `10.0.0.0/8`, for the settings that list addresses.

use std::net::IpAddr;

/// An address and the length of its prefix.
pub(crate) type Network = (IpAddr, u32);

/// Parses a network, or a single address.
pub(crate) fn parse(text: &str) -> Option<Network> {
    let split = text.split_once('/');
    let address: IpAddr = split.map_or(text, |(address, _)| address).parse().ok()?;
    let all = if address.is_ipv4() { 32 } else { 128 };
    let bits = split.map_or(Some(all), |(_, bits)| bits.parse().ok())?;
    (bits <= all).then_some((address, bits))
}

pub(crate) fn contains((network, bits): &Network, address: IpAddr) -> bool {
    match (network, address) {
        (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= *bits,
        (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros() >= *bits,
        _ => false,
    }
}

/// Whether a text has only the characters of a host name.
pub(crate) fn is_host_name(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
