//! openraft's types as this crate uses them.

use std::io;
use std::sync::Arc;

use openraft::type_config::alias::{
    EntryOf, LeaderIdOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf,
};
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Serialize};

use crate::link::{Body, Command, Sequence};
use crate::version::{COMPRESSED_ENTRIES, FIRST, GROUPS, NodeRecord};

openraft::declare_raft_types!(
    /// The type configuration for openraft. A node has a numeric id, and the address at which the others reach it.
    pub Types: D = Command, R = (), NodeId = NodeId, Node = NodeRecord
);

/// The id of a cluster node. Ids begin at 1 and are never reused.
pub type NodeId = u64;
pub type Entry = EntryOf<Types>;
pub type LeaderId = LeaderIdOf<Types>;
pub type LogId = LogIdOf<Types>;
pub type Members = StoredMembershipOf<Types>;
pub type Vote = VoteOf<Types>;

/// A position in the Raft log, with the cluster's metadata as of that entry, such as its members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Position {
    /// The id of the Raft log entry at this position. `None` on a node that has just joined the cluster and has no data
    /// yet.
    pub log_id: Option<LogId>,
    pub members: Arc<Members>,
    /// The highest node id that was ever assigned.
    pub last_node: NodeId,
    pub sequence: Sequence,
}

impl Position {
    /// Returns the index of the Raft log entry, or 0 if there is none.
    pub fn index(&self) -> u64 {
        self.log_id.map_or(0, |id| id.index)
    }

    /// Checks that `entry` can directly follow this position. It must have the next index, and the same or a higher term.
    /// Otherwise this fails with `InvalidData`. It does not panic, because entries come from disk or the network.
    pub fn check_next(&self, entry: &Entry) -> io::Result<()> {
        let index = self.index() + 1;
        if entry.log_id.index != index {
            return Err(invalid(format!("entry {index} of the Raft log is missing")));
        }
        let term = entry.log_id.leader_id.term;
        if self.log_id.is_some_and(|last| term < last.leader_id.term) {
            return Err(invalid(format!(
                "entry {index} of the Raft log has a lower term than the entry before it"
            )));
        }
        Ok(())
    }

    /// Advances this position to `entry`, the next entry of the Raft log, and applies any membership change in it. The
    /// field `sequence` is left for the caller to update.
    pub fn advance(&mut self, entry: &Entry) {
        self.log_id = Some(entry.log_id);
        if let EntryPayload::Membership(members) = &entry.payload {
            let ids = members.nodes().map(|(id, _)| *id);
            self.last_node = ids.fold(self.last_node, NodeId::max);
            self.members = Arc::new(Members::new(self.log_id, members.clone()));
        }
    }

    /// Whether the node was once a member and has been removed.
    pub fn is_removed(&self, node: NodeId) -> bool {
        node <= self.last_node && self.members.get_node(&node).is_none()
    }

    /// The cluster version that is active at this position.
    pub fn version(&self) -> u16 {
        version_of(self.members.membership())
    }

    pub fn meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> {
            last_log_id: self.log_id,
            last_membership: (*self.members).clone(),
        }
    }
}

/// Returns the cluster version that a membership activates.
pub fn version_of(members: &Membership<NodeId, NodeRecord>) -> u16 {
    let versions = members.nodes().map(|(_, node)| node.version);
    versions.fold(FIRST, u16::max)
}

/// Returns the cluster version that a node must support in order to store `entry`.
pub fn version_needed(entry: &Entry) -> u16 {
    match &entry.payload {
        EntryPayload::Membership(members) => version_of(members),
        EntryPayload::Normal(Command::Step { body, .. }) => match body {
            Body::Records(_) | Body::Check => FIRST,
            Body::Compressed(_) => COMPRESSED_ENTRIES,
            Body::Split(_) => GROUPS,
        },
        EntryPayload::Normal(Command::Begin { .. }) | EntryPayload::Blank => FIRST,
    }
}

/// Serializes `value` with the `postcard` crate, appends the bytes to `out`, and returns `out`.
pub fn encode<T: Serialize>(value: &T, mut out: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, &mut out).expect("all sequences have a length");
    out
}

pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(invalid)
}

/// Creates the I/O error for data that is corrupt or is not in the cluster's format. `what` describes the problem.
pub fn invalid(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// Locks a mutex and ignores poisoning. Use it only if no holder can leave the data half changed.
pub fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
