//! The stored state of a split, in which read replicas become a new Raft group and take databases along (G7).
//!
//! Each group keeps its latest split as an entry of its directory, and copies it to no other group. The new group inherits
//! the entry with its data. `docs/internals/splits.md` has the steps.

use nodedb_types::DatabaseId;
use serde::{Deserialize, Serialize};

use super::directory::GroupId;

/// How long a step of a split waits for the replicas, unless the command says otherwise. It covers a start of a large node.
pub const TIMEOUT_SECONDS: u32 = 60;
/// The longest such time. The databases are closed for that long if the new group never starts.
pub const TIMEOUT_SECONDS_MAX: u32 = 3600;

/// How far a split has come, on one of its two sides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The source serves the databases, but they cannot be dropped or renamed.
    Planned,
    /// The databases are closed, and the replicas found their group.
    Cut,
    /// The databases belong to the new group. This is final.
    Done,
    /// The new group has opened its databases, and the directory routes to it. Each side deletes those of the other.
    Deleting,
    Finished,
    /// The databases stay in the source. This is final. The source removes the new group and its nodes.
    Cancelling,
    Cancelled,
}

impl Stage {
    pub fn name(self) -> &'static str {
        match self {
            Stage::Planned => "planned",
            Stage::Cut => "cut",
            Stage::Done => "done",
            Stage::Deleting => "deleting",
            Stage::Finished => "finished",
            Stage::Cancelling => "cancelling",
            Stage::Cancelled => "cancelled",
        }
    }

    /// Whether no step is left.
    pub fn is_over(self) -> bool {
        matches!(self, Stage::Finished | Stage::Cancelled)
    }

    pub fn outcome(self) -> Outcome {
        match self {
            Stage::Planned | Stage::Cut => Outcome::Pending,
            Stage::Done | Stage::Deleting | Stage::Finished => Outcome::Done,
            Stage::Cancelling | Stage::Cancelled => Outcome::Cancelled,
        }
    }
}

/// What the source's log says about a split.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Pending,
    Done,
    Cancelled,
}

/// What `ndb cluster split` asks for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// The numbers of the read replicas.
    pub nodes: Vec<u64>,
    /// The names of the databases.
    pub databases: Vec<String>,
    pub timeout_seconds: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// A timestamp of the source's commit clock.
    pub id: u64,
    pub source: GroupId,
    /// The generation of the source that has begun it.
    pub generation: u32,
    /// The new group, once group 0 has assigned its number.
    pub group: Option<GroupId>,
    /// The read replicas, in ascending order. They keep their numbers.
    pub nodes: Vec<u64>,
    /// The ids of the databases that move, in ascending order.
    pub databases: Vec<u32>,
    pub timeout_seconds: u32,
    pub stage: Stage,
    /// From [`Stage::Done`] on: the ids of the other side's databases. Only this record lets a group delete them (G5).
    pub discarded: Vec<u32>,
    /// Why the split was cancelled.
    pub reason: Option<String>,
}

impl Split {
    /// The databases that move.
    pub fn moving(&self) -> impl Iterator<Item = DatabaseId> {
        self.databases.iter().copied().map(DatabaseId)
    }
}

/// Marks a group that a split has reserved, and that has no databases yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reservation {
    pub source: GroupId,
    /// The generation of the source that has begun the split.
    pub generation: u32,
    /// The id of the split.
    pub split: u64,
}
