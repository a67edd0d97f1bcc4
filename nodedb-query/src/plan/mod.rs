//! Plans as control runs them.
//!
//! [`crate::bind`] makes a [`crate::Bound`] from a statement; [`crate::Bound::instantiate`] fills in
//! parameters and folds `now()` and the like, and gives one of these. Get, Set and Write name what
//! the cores are asked; a relational plan is run by [`crate::Executor`], which asks the cores through
//! [`crate::Scans`].

mod check;
mod lock;
mod merge;
mod projection;
mod stage;
pub mod trigger;
mod write;

use std::sync::Arc;

use nodedb_bridge::plan::{Get, SetQuery};
use nodedb_types::Collection;

use crate::catalog::{Sequences, SessionInfo, Sessions, VirtualTable};

pub use crate::bind::{PartitionedWrite, Routed, Router};
pub use crate::executor::RelationalPlan;
pub use check::{CheckQueries, Checked, CheckedRows};
pub(crate) use check::{CheckQuery, Violation};
pub use lock::{LockPlan, LockTarget};
pub use merge::{Merge, MergeKey};
pub use projection::{Cost, Projection};
pub use stage::{Arbiters, Change, Staging, Taken, Watched, existing_output};
pub use write::{
    Command, Folded, Returning, Sink, Staged, WritePlan, WriteSource, affected_twice, merged_twice,
};
pub(crate) use write::{
    ROW_IDENTITY, SinkKind, check_not_null, distinct, failing_row, insert_row, shard_of, types,
};

/// What a statement's values may depend on besides its parameters.
#[derive(Clone)]
pub struct Environment {
    /// Microseconds since 1970-01-01 UTC: `now()` of the whole statement.
    pub now_us: i64,
    /// When the statement began. In a transaction that is later than `now()`.
    pub statement_us: i64,
    /// Seed of `random()` in this statement.
    pub random_seed: u64,
    /// Seed of the key hash and number of shards, as the data directory's manifest says.
    pub key_seed: u64,
    pub shards: u16,
    /// Gives hidden row ids: each call others, never given before in this data directory.
    pub row_ids: RowIds,
    pub session: Arc<SessionInfo>,
    /// Those of the node.
    pub sessions: Arc<dyn Sessions>,
    /// For a statement that calls functions of sequences; see [`crate::Bound::calls_sequences`].
    pub sequences: Option<Arc<dyn Sequences>>,
    /// What the earlier parts of the statement have returned so far, in their order.
    pub written: Vec<Arc<dyn VirtualTable>>,
    /// The number of trigger functions that the statement runs inside.
    pub trigger_depth: usize,
}

/// A source of hidden row ids; the commit clock is one. It gives the first of so many neighbouring ones.
pub type RowIds = Arc<dyn Fn(u64) -> u64 + Send + Sync>;

/// A statement ready to run.
pub enum Plan {
    Get(GetPlan),
    Set(SetPlan),
    Relational(Box<RelationalPlan>),
    Write(Box<WritePlan>),
    Lock(Box<LockPlan>),
}

impl Plan {
    /// What of it the relational executor runs.
    pub fn into_relational(self) -> Option<RelationalPlan> {
        match self {
            Plan::Get(_) | Plan::Set(_) => None,
            Plan::Relational(plan) => Some(*plan),
            Plan::Lock(lock) => lock.read(lock.limit).ok()?.into_relational(),
            Plan::Write(write) => match write.source {
                WriteSource::Keyed(_) | WriteSource::Ready { .. } | WriteSource::Partitions(_) => {
                    None
                }
                WriteSource::Read { read, .. } => read.into_relational(),
                WriteSource::RowByRow(rows) => match rows.input {
                    trigger::Input::Ready(_) => None,
                    trigger::Input::Read(read) => read.into_relational(),
                },
            },
        }
    }
}

/// Rows by full key: split `get.keys` by core, concatenate what comes back in the order of the
/// keys (any order will do when there is no single key), then project.
pub struct GetPlan {
    pub collection: Arc<Collection>,
    pub get: Get,
    pub projection: Arc<Projection>,
}

/// A set query to every core: merge by `merge`, drop `offset` rows, take `limit`, project. With
/// [`nodedb_bridge::plan::Output::Count`] the counts are added up and given to
/// [`Projection::apply_count`] instead.
pub struct SetPlan {
    pub collection: Arc<Collection>,
    pub query: Arc<SetQuery>,
    /// Over the columns of the query's output, in this order; `None` when any order will do.
    pub merge: Option<Merge>,
    pub offset: u64,
    pub limit: Option<u64>,
    pub projection: Arc<Projection>,
}
