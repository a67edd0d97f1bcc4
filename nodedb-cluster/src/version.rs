//! Cluster versions, which let nodes of two releases work together (R8).
//!
//! A program supports the versions from [`OLDEST`] to [`NEWEST`]. The *active* version is part of the membership in the
//! Raft log, so snapshots carry it, and it cannot change at the same time as the members.
//!
//! 1. Each node reports its highest version in its status ([`Release`]).
//! 2. When all members are healthy and support a higher version, the leader logs the membership with that version.
//! 3. Once that entry is committed, the leader writes the record kinds of the version.
//! 4. From then on a program without the version is refused: at its start, when it joins, and when it gets entries.
//!
//! [`NodeRecord`] and [`Release`] are encoded as text: a value, and then attributes such as `version=4`, separated by
//! spaces. A reader skips unknown attributes, so every release can read the versions of every other.

use std::collections::BTreeMap;
use std::fmt;

use nodedb_types::{Failure, SqlState};
use serde::{Deserialize, Serialize};

/// The first version. Its text has no attributes.
pub(crate) const FIRST: u16 = 3;
/// The lowest cluster version that this program supports.
pub const OLDEST: u16 = 3;
/// The highest cluster version that this program supports.
pub const NEWEST: u16 = 10;

/// The version that introduced Raft entries with compressed WAL records.
pub(crate) const COMPRESSED_ENTRIES: u16 = 4;
/// The version that introduced read replicas. An older leader would make them voters.
pub(crate) const READ_REPLICAS: u16 = 4;
/// The version that introduced the greetings with which nodes compare their pasts.
pub(crate) const ANCESTRY: u16 = 6;
/// The version that introduced receipts for slow requests and for the bytes of relayed clients.
pub(crate) const RECEIPTS: u16 = 6;
/// The version that introduced generations of keys.
pub(crate) const KEY_ROTATION: u16 = 6;
/// The version that introduced several Raft groups in one cluster.
pub const GROUPS: u16 = 9;

/// The number of a set of a cluster's keys. Each rotation raises it.
pub type Generation = u32;

/// The authority and the join secret of a new generation of keys, as text.
#[derive(Clone, PartialEq, Eq)]
pub struct Offer(pub(crate) String);

impl fmt::Debug for Offer {
    /// openraft logs memberships, and this is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hidden)")
    }
}

/// What the membership in the Raft log stores about one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct NodeRecord {
    /// The address at which the other nodes reach the node.
    pub address: String,
    /// The cluster's active version. It is equal in all records of a membership.
    pub version: u16,
    /// Whether the node is a read replica, which never becomes a voter.
    pub is_replica: bool,
    /// The Raft group that this read replica is about to found in a split. Such a node gets no snapshot.
    pub leaves_for: Option<u16>,
    /// The fingerprint of the node's certificate in each generation of keys that is in use.
    pub certificates: BTreeMap<Generation, String>,
    /// The generations that some member has not taken yet. They are equal in all records of a membership.
    pub offers: BTreeMap<Generation, Offer>,
}

impl NodeRecord {
    /// The newest generation of keys that the node has confirmed.
    pub fn key_generation(&self) -> Option<Generation> {
        self.certificates.keys().next_back().copied()
    }
}

impl Default for NodeRecord {
    fn default() -> NodeRecord {
        NodeRecord::from(String::new())
    }
}

impl From<String> for NodeRecord {
    fn from(text: String) -> NodeRecord {
        NodeRecord {
            address: value(&text),
            version: attribute(&text, "version").unwrap_or(FIRST),
            is_replica: attribute(&text, "replica") == Some(1_u16),
            leaves_for: attribute(&text, "split"),
            certificates: by_generation(&text, "certificate.", str::to_owned),
            offers: by_generation(&text, "offer.", |offer| Offer(offer.to_owned())),
        }
    }
}

impl From<NodeRecord> for String {
    fn from(node: NodeRecord) -> String {
        let replica = if node.is_replica { " replica=1" } else { "" };
        let mut text = match node.version {
            FIRST => node.address,
            version => format!("{} version={version}{replica}", node.address),
        };
        if let Some(group) = node.leaves_for {
            text += &format!(" split={group}");
        }
        for (generation, fingerprint) in node.certificates {
            text += &format!(" certificate.{generation}={fingerprint}");
        }
        for (generation, Offer(offer)) in node.offers {
            text += &format!(" offer.{generation}={offer}");
        }
        text
    }
}

/// The versions that a node reports in its status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Release {
    /// The version of the program, such as `0.1.0`.
    pub name: String,
    /// The cluster version whose activation the node knows to be committed.
    pub active: u16,
    /// The highest cluster version that the node supports.
    pub max: u16,
    /// The oldest MVCC snapshot that the node may still use. It is here because only this part of a status can grow.
    pub oldest_snapshot: Option<u64>,
}

impl From<String> for Release {
    fn from(text: String) -> Release {
        Release {
            name: value(&text),
            active: attribute(&text, "active").unwrap_or(FIRST),
            max: attribute(&text, "max").unwrap_or(FIRST),
            oldest_snapshot: attribute(&text, "snapshot"),
        }
    }
}

impl From<Release> for String {
    fn from(own: Release) -> String {
        let text = format!("{} active={} max={}", own.name, own.active, own.max);
        match own.oldest_snapshot {
            Some(oldest) => format!("{text} snapshot={oldest}"),
            None => text,
        }
    }
}

fn value(text: &str) -> String {
    text.split(' ').next().unwrap_or_default().to_owned()
}

fn attribute<T: std::str::FromStr>(text: &str, name: &str) -> Option<T> {
    let mut pairs = text.split(' ').skip(1).filter_map(|a| a.split_once('='));
    pairs.find(|(known, _)| *known == name)?.1.parse().ok()
}

/// Reads the attributes whose name is `prefix` and a generation.
fn by_generation<T>(text: &str, prefix: &str, read: fn(&str) -> T) -> BTreeMap<Generation, T> {
    let one = |attribute: &str| {
        let (generation, value) = attribute.strip_prefix(prefix)?.split_once('=')?;
        Some((generation.parse::<Generation>().ok()?, read(value)))
    };
    text.split(' ').skip(1).filter_map(one).collect()
}

/// The failure (55N01) of a node whose highest version `max` is below the cluster's `active` version.
pub(crate) fn too_old(active: u16, max: u16) -> Failure {
    let message = format!(
        "cluster version {active} is active, and this program supports at most version {max}"
    );
    Failure::new(SqlState::FormatVersion, message)
        .with_hint("Start this node with the release that the other nodes run.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_older_and_newer_releases_are_read() {
        let keys = "a:1 version=6 certificate.1=a certificate.2=b offer.2=c";
        let leaving = "[::1]:1 version=9 replica=1 split=2";
        for text in ["", "a:1", " version=4", leaving, keys] {
            assert_eq!(String::from(NodeRecord::from(text.to_owned())), text);
        }
        let versions = |text: &str| {
            let release = Release::from(text.to_owned());
            (release.active, release.max)
        };
        assert_eq!(versions("0.1.0"), (3, 3));
        assert_eq!(versions("2.0.0 zone=b active=8 max=9 other"), (8, 9));
    }
}
