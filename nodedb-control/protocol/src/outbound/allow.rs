//! The addresses that the server may connect to: public ones, and those that `--outbound-allow` names.
//!
//! Without this check a user could reach services that trust the server's machine or network (SSRF).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::network::{self, Network, contains};

/// The private hosts and networks to which the server may open outbound connections.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AllowList {
    names: Vec<String>,
    networks: Vec<Network>,
}

const fn v4(a: u8, b: u8, c: u8, bits: u32) -> Network {
    (IpAddr::V4(Ipv4Addr::new(a, b, c, 0)), bits)
}

const fn v6(a: u16, b: u16, bits: u32) -> Network {
    (IpAddr::V6(Ipv6Addr::new(a, b, 0, 0, 0, 0, 0, 0)), bits)
}

/// IPv6 addresses outside of this network are not public.
const GLOBAL_UNICAST: Network = v6(0x2000, 0, 3);

/// From IANA's registries of special-purpose addresses. The IPv6 ones include those that embed an IPv4 address.
const NOT_PUBLIC: [Network; 16] = [
    v4(0, 0, 0, 8),
    v4(10, 0, 0, 8),
    v4(100, 64, 0, 10),
    v4(127, 0, 0, 8),
    v4(169, 254, 0, 16),
    v4(172, 16, 0, 12),
    v4(192, 0, 0, 24),
    v4(192, 0, 2, 24),
    v4(192, 168, 0, 16),
    v4(198, 18, 0, 15),
    v4(198, 51, 100, 24),
    v4(203, 0, 113, 24),
    v4(224, 0, 0, 3),
    v6(0x2001, 0, 23),
    v6(0x2001, 0xdb8, 32),
    v6(0x2002, 0, 16),
];

impl AllowList {
    /// Reads host names, addresses and networks such as `10.0.0.0/8`, separated by commas.
    pub fn parse(text: &str) -> Result<AllowList, String> {
        let mut list = AllowList::default();
        for entry in text
            .split(',')
            .map(str::trim)
            .filter(|entry| !entry.is_empty())
        {
            let invalid = || format!("\"{entry}\" is not a host name, an address or a network");
            if let Some(network) = network::parse(entry) {
                list.networks.push(network);
            } else if network::is_host_name(entry) {
                list.names.push(entry.to_owned());
            } else {
                return Err(invalid());
            }
        }
        Ok(list)
    }

    /// Whether the server may open an outbound connection to `host` at the IP `address`. A public address is always
    /// allowed. For any other address, the allow list must contain its network or the host name.
    pub fn allows(&self, host: &str, address: IpAddr) -> bool {
        let address = address.to_canonical();
        let is_in = |network: &Network| contains(network, address);
        let is_public =
            (address.is_ipv4() || is_in(&GLOBAL_UNICAST)) && !NOT_PUBLIC.iter().any(is_in);
        is_public
            || self.networks.iter().any(is_in)
            || self
                .names
                .iter()
                .any(|name| name.eq_ignore_ascii_case(host))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_public_and_listed_addresses_are_allowed() {
        let list = AllowList::parse("10.1.0.0/16, ::1, hooks.internal").expect("a list");
        let allows = |host, address: &str| list.allows(host, address.parse().expect("an address"));
        for address in [
            "8.8.8.8",
            "172.32.0.1",
            "2606:4700::1",
            "10.1.2.3",
            "::1",
            "::ffff:10.1.0.1",
        ] {
            assert!(allows("a", address), "{address}");
        }
        for address in [
            "127.0.0.1",
            "0.0.0.0",
            "10.2.0.1",
            "169.254.169.254",
            "255.255.255.255",
            "::",
            "::ffff:127.0.0.1",
            "fd00::1",
            "64:ff9b::7f00:1",
            "2002:7f00:1::",
        ] {
            assert!(!allows("a", address), "{address}");
        }
        assert!(allows("Hooks.Internal", "192.168.0.1"));
        for text in ["10.0.0.0/33", "host/8", "host:80"] {
            assert!(AllowList::parse(text).is_err(), "{text}");
        }
    }
}
