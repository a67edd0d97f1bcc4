//! Writes to a partitioned table, whose rows are divided among its leaves while the statement runs.

use std::sync::Arc;

use arrow::array::RecordBatch;
use nodedb_types::{CollectionId, Result};

use super::WritePlan;
use super::trigger::Input;

/// One execution of a write to a partitioned table. Its steps run in the order of these fields, at one snapshot.
pub struct PartitionedWrite {
    pub plans: Vec<WritePlan>,
    /// Leaves with the rows that an `UPDATE` finds there, for [`Router::separate`].
    pub updated: Vec<(usize, Input)>,
    /// For [`Router::route`], with the rows that are moved.
    pub inserted: Option<Input>,
    pub router: Arc<dyn Router>,
}

impl PartitionedWrite {
    /// The leaves that it can change.
    pub fn leaves(&self) -> Vec<CollectionId> {
        match self.inserted.is_some() || !self.updated.is_empty() {
            true => self.router.leaves(),
            false => self.plans.iter().map(|plan| plan.collection.id).collect(),
        }
    }
}

/// The insertion into one leaf.
pub struct Routed {
    pub plan: WritePlan,
    /// The positions of its rows among all that were routed.
    pub positions: Vec<usize>,
}

/// Divides rows among the leaves of a partitioned table, and plans their writes. The binder implements it.
pub trait Router: Send + Sync {
    /// All leaves of the table.
    fn leaves(&self) -> Vec<CollectionId>;

    /// The constraints of all leaves for which the write has an `ON CONFLICT`.
    fn takes_conflicts_of(&self) -> Vec<String>;

    /// Plans the insertion of rows that have the columns of the partitioned table. Fails with 23514 for a row that no
    /// partition takes.
    fn route(&self, batches: &[RecordBatch]) -> Result<Vec<Routed>>;

    /// Divides what an `UPDATE` has read in a leaf. Returns the deletion of the rows that leave it and the update of the
    /// others, as far as there are any, and the new values of the first for [`Router::route`].
    fn separate(
        &self,
        at: usize,
        batches: &[RecordBatch],
    ) -> Result<(Vec<WritePlan>, Vec<RecordBatch>)>;
}
