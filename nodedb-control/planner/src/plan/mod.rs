//! Plans as control runs them.
//!
//! `nodedb_query::bind` makes a `nodedb_query::Bound` from a statement; `nodedb_query::Bound::instantiate` fills in
//! parameters and folds `now()` and the like, and gives one of these. Get, Set and Write name what
//! the cores are asked; a relational plan is run by `nodedb_executor::Executor`, which asks the cores through
//! `nodedb_executor::Scans`.

mod calling;
mod check;
pub(crate) mod kept;
pub mod lazy;
mod lock;
mod merge;
pub mod partition;
mod projection;
pub mod relational;
pub mod rewrite;
pub mod row_checks;
pub mod seek;
pub mod small;
mod stage;
pub(crate) mod stamp;
pub mod trigger;
pub mod upsert;
mod write;

use std::sync::Arc;

use nodedb_bridge::plan::{Get, SetQuery};
use nodedb_types::Collection;

use relational::{CachedPlan, RelationalPlan};

pub use check::{CheckQueries, Checked, CheckedRows};
pub use check::{CheckQuery, Violation};
pub(crate) use check::{RowsTable, put_rows};
pub use lock::{LockPlan, LockTarget, ReadAhead};
pub use merge::{Merge, MergeKey};
pub use projection::{Cost, Projection};
pub use stage::{Arbiters, Change, Staging, Taken, Watched, existing_output};
pub use write::{
    Command, Folded, Returning, Sink, Staged, WritePlan, WriteSource, affected_twice, merged_twice,
};
pub use write::{ROW_IDENTITY, SinkKind, distinct, insert_row, shard_of, types};
pub(crate) use write::{check_not_null, failing_row};

/// A statement ready to run.
pub enum Plan {
    Get(GetPlan),
    Set(SetPlan),
    Relational(Box<RelationalPlan>),
    Cached(Box<CachedPlan>),
    Write(Box<WritePlan>),
    Lock(Box<LockPlan>),
}

/// The plan of a read by full primary key. The control plane splits `get.keys` by core, concatenates the replies and
/// applies the projection. Each core returns its rows in the order of its keys, but the order across cores is unspecified.
pub struct GetPlan {
    pub collection: Arc<Collection>,
    pub get: Get,
    pub projection: Arc<Projection>,
}

/// The plan of a single-table query that runs on every core. The control plane merges the replies, and then applies
/// `offset`, `limit` and the projection. For [`nodedb_bridge::plan::Output::Count`], it instead sums the counts and
/// calls [`Projection::apply_count`].
pub struct SetPlan {
    pub collection: Arc<Collection>,
    pub query: Arc<SetQuery>,
    /// The sort keys by which the cores' sorted replies are merged into one result. They refer to the set query's output
    /// columns. `None` if the row order does not matter.
    pub merge: Option<Merge>,
    pub offset: u64,
    pub limit: Option<u64>,
    pub projection: Arc<Projection>,
}
