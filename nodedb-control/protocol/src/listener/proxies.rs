//! The proxies that a node trusts, and the host names under which they offer it.
//!
//! A trusted proxy may connect without TLS, and may name the client of an HTTP request. The lists of the node that accepted
//! the connection apply: a follower sends its lists to the leader with each client that it relays.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::network::{self, Network};

/// The maximum length of each list as text. Both lists must fit into the introduction of a relayed client.
const LIST_BYTES_MAX: usize = 8 << 10;

/// The settings `trusted_proxies` and `host_names`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proxies {
    trusted: Vec<Network>,
    host_names: Vec<String>,
}

/// Parses the entries of a list that is separated by commas. `expected` describes an entry, for the error.
fn parse_list<T>(
    list: &str,
    expected: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Vec<T>, String> {
    if list.len() > LIST_BYTES_MAX {
        return Err(format!("the list is longer than {LIST_BYTES_MAX} bytes"));
    }
    let entries = list
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty());
    entries
        .map(|entry| parse(entry).ok_or_else(|| format!("\"{entry}\" is not {expected}")))
        .collect()
}

impl Proxies {
    /// Sets the trusted proxies from a list of addresses and networks, separated by commas.
    pub fn set_trusted(&mut self, list: &str) -> Result<(), String> {
        self.trusted = parse_list(list, "an address or a network", network::parse)?;
        Ok(())
    }

    /// Sets the host names from a list that is separated by commas.
    pub fn set_host_names(&mut self, list: &str) -> Result<(), String> {
        let name = |name: &str| network::is_host_name(name).then(|| name.to_ascii_lowercase());
        self.host_names = parse_list(list, "a host name without a port", name)?;
        Ok(())
    }

    /// The host names, in lower case.
    pub fn host_names(&self) -> &[String] {
        &self.host_names
    }

    pub(crate) fn trusts(&self, address: IpAddr) -> bool {
        self.trusted
            .iter()
            .any(|known| network::contains(known, address.to_canonical()))
    }

    /// Whether the value of a `Host` header is one of the host names, with any port.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        let (name, port) = host.split_once(':').unwrap_or((host, "80"));
        port.parse::<u16>().is_ok()
            && self
                .host_names
                .iter()
                .any(|known| known.eq_ignore_ascii_case(name))
    }
}
