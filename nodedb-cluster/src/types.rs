//! openraft's types as this crate uses them.

use std::io;
use std::sync::Arc;

use openraft::type_config::alias::{
    EntryOf, LeaderIdOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf,
};
use openraft::{BasicNode, EntryPayload};
use serde::{Deserialize, Serialize};

use crate::link::{Command, Sequence};

openraft::declare_raft_types!(
    /// The type configuration for openraft. A node has a numeric id, and the address at which the others reach it.
    pub Types: D = Command, R = (), NodeId = NodeId, Node = BasicNode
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
    /// The id of the log entry. `None` on a node that has joined and has no data yet.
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

    /// Fails with `InvalidData` unless `entry` can follow this position: it has the next index, and no earlier term. Entries
    /// come from the disk and from other nodes, so this is not an assertion.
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

    /// Advances the position to `entry`, the next entry of the log. The caller must update `sequence`.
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

    pub fn meta(&self) -> SnapshotMetaOf<Types> {
        SnapshotMetaOf::<Types> {
            last_log_id: self.log_id,
            last_membership: (*self.members).clone(),
        }
    }
}

/// Appends a value in postcard's encoding.
pub fn encode<T: Serialize>(value: &T, out: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, out).expect("all sequences have a length")
}

pub fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(invalid)
}

/// The error for bytes that are damaged, or that another program has sent.
pub fn invalid(what: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what.to_string())
}

/// Locks a mutex and ignores poisoning. Use it only if no holder can leave the data half changed.
pub fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex
        .lock()
        .unwrap_or_else(std::sync::PoisonError::into_inner)
}
