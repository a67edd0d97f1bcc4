//! Pulls from peers that are named by their public key. `nodedb-protocol` implements the transport.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use futures::future::LocalBoxFuture;
use nodedb_types::{Failure, Result, SqlState};

/// A node's Ed25519 public key. Its text form is 64 hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerKey(pub [u8; 32]);

impl FromStr for PeerKey {
    type Err = Failure;

    /// Fails with 22023 unless the text is 64 hexadecimal digits.
    fn from_str(text: &str) -> Result<PeerKey> {
        let digits: Option<Vec<u32>> = text.chars().map(|digit| digit.to_digit(16)).collect();
        match digits {
            Some(digits) if digits.len() == 64 => Ok(PeerKey(std::array::from_fn(|at| {
                (digits[2 * at] * 16 + digits[2 * at + 1]) as u8
            }))),
            _ => Err(Failure::new(
                SqlState::InvalidParameterValue,
                "a peer's key must be 64 hexadecimal digits",
            )
            .with_hint("Run SELECT ndb_peer_key() on the peer.")),
        }
    }
}

impl fmt::Display for PeerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// How the packets of a connection to a peer travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Path {
    Direct,
    Relay,
}

impl Path {
    /// Returns `direct` or `relay`.
    pub fn name(self) -> &'static str {
        match self {
            Path::Direct => "direct",
            Path::Relay => "relay",
        }
    }
}

/// A place where a peer may be found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerAddress {
    /// The peer's UDP port: `192.0.2.7:7654`.
    Socket(SocketAddr),
    /// The peer's host and UDP port. The name is resolved for each new connection: `shop.example.com:7654`.
    Host(String, u16),
    /// The URL of the peer's relay: `https://relay.example.com`.
    Relay(String),
}

impl PeerAddress {
    /// Parses addresses that are separated by commas. An empty text has none. Fails with 22023 if one is malformed.
    pub fn parse_list(text: &str) -> Result<Vec<PeerAddress>> {
        let items = text.split(',').map(str::trim);
        items
            .filter(|item| !item.is_empty())
            .map(|item| {
                PeerAddress::parse(item).ok_or_else(|| {
                    Failure::new(
                        SqlState::InvalidParameterValue,
                        format!("\"{item}\" is not the address of a peer"),
                    )
                    .with_hint("Write host:port, or the URL of the peer's relay.")
                })
            })
            .collect()
    }

    fn parse(text: &str) -> Option<PeerAddress> {
        if let Some(rest) = (text.strip_prefix("https://")).or_else(|| text.strip_prefix("http://"))
        {
            return (!rest.is_empty()).then(|| PeerAddress::Relay(text.to_owned()));
        }
        if let Ok(socket) = text.parse::<SocketAddr>() {
            return (socket.port() != 0).then_some(PeerAddress::Socket(socket));
        }
        let (host, port) = text.rsplit_once(':')?;
        let port = port.parse().ok().filter(|port| *port != 0)?;
        let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
        (!host.is_empty() && host.bytes().all(is_name))
            .then(|| PeerAddress::Host(host.to_owned(), port))
    }
}

pub struct Pull<'a> {
    pub peer: PeerKey,
    /// Where to look for the peer, besides this node's relay and lookups. A superuser has named these addresses, so they
    /// may be private.
    pub addresses: &'a [PeerAddress],
    /// The request. The transport does not look into it.
    pub body: &'a [u8],
    /// The maximum size of the reply in bytes. A longer reply fails the pull.
    pub reply_bytes_max: usize,
}

pub struct Pulled {
    pub body: Vec<u8>,
    /// The path that was in use when the reply had arrived.
    pub path: Path,
}

/// This node's end of the connections to its peers.
pub trait PeerTransport: Send + Sync {
    /// Returns this node's public key.
    fn key(&self) -> Result<PeerKey>;

    /// Sends a request to a peer and returns its reply. Pulls from one peer share a connection, and may run at the same
    /// time. Only connecting has a timeout, and dropping the future cancels the pull.
    ///
    /// Fails with 08006 if the peer cannot be reached, with 28000 if it does not know this node's key, with 55000 if no
    /// setting turns the transport on, and with 0A000 if the build lacks it.
    fn pull<'a>(&'a self, pull: Pull<'a>) -> LocalBoxFuture<'a, Result<Pulled>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_printed_as_it_is_parsed() {
        let key = PeerKey(std::array::from_fn(|at| at as u8 * 8));
        assert_eq!(key.to_string().parse::<PeerKey>().unwrap(), key);
        for text in ["", "ab", &"g".repeat(64), &"é".repeat(32), &"a".repeat(65)] {
            assert!(text.parse::<PeerKey>().is_err(), "{text}");
        }
    }

    #[test]
    fn addresses_are_sockets_hosts_or_relays() {
        assert_eq!(
            PeerAddress::parse_list("[::1]:7, shop:8,https://relay").unwrap(),
            [
                PeerAddress::Socket("[::1]:7".parse().unwrap()),
                PeerAddress::Host("shop".to_owned(), 8),
                PeerAddress::Relay("https://relay".to_owned()),
            ]
        );
        for text in ["shop", "shop:0", ":7", "a b:7", "ftp://shop:7", "http://"] {
            assert!(PeerAddress::parse_list(text).is_err(), "{text}");
        }
    }
}
