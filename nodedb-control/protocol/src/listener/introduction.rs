//! The first message in a tunnel: who the client is, and how it has connected.
//!
//! The node that has accepted the client's connection writes it from the socket and the TLS session. Later nodes pass it on
//! unchanged, apart from the count of hops. Only a node of the cluster can open a tunnel, and the client's bytes follow the
//! message. So no client can choose its address, its certificate or the proxies that are trusted.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;

use nodedb_bridge::budget::descriptors;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::tunnel::Tunnel;
use crate::proxies::Proxies;

/// The byte with which a node accepts a relayed client. A node that cannot serve it closes the connection instead.
pub(crate) const ACCEPTED: u8 = 1;

/// Tells the receiver of a relayed connection who the client is and how it has connected.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Introduction {
    pub protocol: String,
    pub client: Option<SocketAddr>,
    /// The address at which the client connected to the first node.
    pub server: Option<SocketAddr>,
    /// The numeric codes of the client's TLS version and cipher suite, if its connection is encrypted.
    pub encryption: Option<(u16, u16)>,
    pub certified: Option<String>,
    pub certificate_hash: Option<Vec<u8>>,
    /// Whether the client has connected to a Unix socket. Older releases do not send this field and the following ones.
    #[serde(default)]
    pub is_unix: bool,
    /// Whether the client is not known to be root, or the user of the operating system that runs the first node.
    #[serde(default)]
    pub is_other_user: bool,
    /// The first node's trusted proxies and host names.
    #[serde(default)]
    pub proxies: Proxies,
    /// The tunnels between the client and the receiver, with this one.
    #[serde(default)]
    pub hops: u8,
    /// Whether the receiver may be a follower.
    #[serde(default)]
    pub accepts_follower: bool,
    /// Whether the sender belongs to another Raft group. The receiver takes that from the sender's certificate.
    #[serde(skip)]
    pub is_from_other_group: bool,
}

impl Introduction {
    /// Sends the message through a new tunnel, and returns the tunnel when its other end has accepted the client.
    pub(super) async fn send(&self, mut tunnel: Tunnel) -> io::Result<Tunnel> {
        descriptors::check(tunnel.as_fd())?;
        let message = serde_json::to_vec(self)?;
        let length = u16::try_from(message.len()).map_err(io::Error::other)?;
        tunnel
            .write_all(&[&length.to_le_bytes(), &message[..]].concat())
            .await?;
        tunnel.flush().await?;
        match tunnel.read_u8().await? {
            ACCEPTED => Ok(tunnel),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub(crate) async fn receive(tunnel: &mut Tunnel) -> io::Result<Introduction> {
        let mut message = vec![0; usize::from(tunnel.read_u16_le().await?)];
        tunnel.read_exact(&mut message).await?;
        Ok(serde_json::from_slice(&message)?)
    }
}
